package api

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"
)

// LibrarySpec is the definition of a library, and the body of PUT /v1/libraries/{name}.
type LibrarySpec struct {
	// Mode is "publish" (the default) if files change only through usher, or "folder" if writes to a replica's folder also change
	// them.
	Mode   string   `json:"mode,omitempty"`
	Copies *int     `json:"copies,omitempty"` // number of replicas that a change waits for; default 2
	Least  *int     `json:"least,omitempty"`  // a change fails with fewer replicas than this; default 1
	Quota  int64    `json:"quota,omitempty"`  // limit on the total bytes of the current files; 0 for none
	Tags   []string `json:"tags,omitempty"`   // tags of the nodes that get a replica; by default, all nodes with an engine
	Ignore []string `json:"ignore,omitempty"` // patterns of paths that are never added to the library
	// OneWriter lists patterns of files that only the home node of their document may write. It needs the mode "folder".
	OneWriter []string `json:"one_writer,omitempty"`
	// KeepDeleted is how long deleted files keep their past versions, or 0 for no limit. If it is omitted, a new library gets 30 days,
	// and an existing one keeps its value.
	KeepDeleted *Duration `json:"keep_deleted,omitempty"`
}

// Library is a folder that is replicated across nodes.
type Library struct {
	Meta
	Row
	Name   string   `json:"name"`
	Mode   string   `json:"mode"` // "publish" or "folder"
	Copies int      `json:"copies"`
	Least  int      `json:"least"`
	Quota  int64    `json:"quota,omitempty"`
	Tags   []string `json:"tags"`
	Ignore []string `json:"ignore"`
	Files  int      `json:"files"` // number of current files
	Bytes  int64    `json:"bytes"`
	Latest uint64   `json:"latest,omitempty"` // revision of the latest change of a file
	// Restored is the revision at which the state was restored from a snapshot or recovered. Files published before then may be
	// missing.
	Restored uint64    `json:"restored,omitempty"`
	By       string    `json:"by"`
	At       time.Time `json:"at,omitzero"`
	Carriers []Carrier `json:"carriers"`
	// Whole counts the replicas that have all files, and Behind counts the others. Both include replicas that FewCarriers omits.
	Whole  int `json:"whole,omitempty"`
	Behind int `json:"behind,omitempty"`
	Down   int `json:"down,omitempty"` // how many of those in Behind are on unreachable nodes

	// Deleted counts the deleted files whose past versions are kept. They count toward the cluster's limit on files.
	Deleted     int      `json:"deleted,omitempty"`
	KeepDeleted Duration `json:"keep_deleted,omitempty"` // how long they are kept; 0 for no limit

	OneWriter []string `json:"one_writer,omitempty"`
	Homes     []Home   `json:"homes,omitempty"` // the homes of the documents that are in use
}

// Home is the node that serves a document's sessions. Only this node may publish the document's files that match
// LibrarySpec.OneWriter.
type Home struct {
	Document string    `json:"document"`
	Node     Ref       `json:"node"`
	Fence    uint64    `json:"fence"`          // the revision from which the node may publish the document's files
	Next     Ref       `json:"next,omitzero"`  // the node to which the home is moving
	Lost     bool      `json:"lost,omitempty"` // the node is down, so the next session moves the home
	Since    time.Time `json:"since"`
}

// FewCarriers limits how many replicas are listed per library. It prefers the responding node, and then replicas that are behind.
func FewCarriers(most int) Option { return param("carriers", strconv.Itoa(most)) }

// Percentages of a library's quota at which a warning appears and at which it becomes critical.
const (
	QuotaWarning = 80
	QuotaUrgent  = 95
)

// QuotaUsed returns the percentage of a quota that is in use, or 0 if there is no quota.
func QuotaUsed(bytes, quota int64) int {
	if quota <= 0 {
		return 0
	}
	return int(float64(bytes) / float64(quota) * 100)
}

// Codes of warnings about one replica of a library.
const (
	WarnLibraryUnpublished = "library_unpublished" // a replica's folder has changes that other nodes do not get
	WarnLibraryBehind      = "library_behind"      // a replica does not get the changes of other nodes
	WarnLibrarySetAside    = "library_set_aside"   // saved files were set aside after a conflict
	WarnLibraryEmptied     = "library_emptied"     // most files were deleted during a run whose task does not say that it is direct
	WarnLibraryOldInput    = "library_old_input"   // a run began although its node lacked current files
)

// Codes of warnings about the files that match LibrarySpec.OneWriter.
const (
	WarnLibraryHomeLost = "library_home_lost" // a document continued on another node from its last published files
	WarnLibraryScope    = "library_scope"     // an application uses homes, but has one session per browser
)

// Carrier describes one node's replica of a library.
type Carrier struct {
	Node     Ref       `json:"node"`
	Folder   string    `json:"folder"`         // "" if the node has no folder yet, or has not taken it over
	Complete bool      `json:"complete"`       // the node is reachable, and its last report said that it has all files
	Down     bool      `json:"down,omitempty"` // the node is unreachable
	Missing  int       `json:"missing"`        // number of files missing in that report
	Problem  string    `json:"problem,omitempty"`
	Warning  string    `json:"warning,omitempty"` // files that are not published, out of date or set aside
	At       time.Time `json:"at,omitzero"`       // time of the node's last report
}

// File is a version of a file in a library.
type File struct {
	Meta
	Row
	Library    string    `json:"library"`
	Path       string    `json:"path"`
	Revision   uint64    `json:"revision"` // identifies the version
	Deleted    bool      `json:"deleted,omitempty"`
	Executable bool      `json:"executable,omitempty"`
	Open       bool      `json:"open,omitempty"`    // the file matches OneWriter, and was open when it was copied
	Content    string    `json:"content,omitempty"` // ID of the content
	Size       int64     `json:"size"`
	Changed    time.Time `json:"changed,omitzero"` // the file's modification time
	At         time.Time `json:"at"`               // when it was published
	By         string    `json:"by"`
	Run        uint64    `json:"run,omitempty"` // fence of the run that wrote it: see Occurrence.Fence
	Nodes      []Ref     `json:"nodes"`         // the nodes that had it when it was published

	// Gone is set only with AsOf. The version from that time is no longer kept, so only Library and Path are valid.
	Gone bool `json:"gone,omitempty"`
	// TimeGone is set in such a listing if the history has the content from then, but only with an earlier modification time.
	TimeGone bool `json:"time_gone,omitempty"`
}

// Entry is a file or a subfolder in a library folder. A subfolder's entry summarizes all files below it.
type Entry struct {
	Path     string    `json:"path"` // ends with a slash for a folder
	Folder   bool      `json:"folder,omitempty"`
	Files    int       `json:"files"` // 1 for a file, or the number of files below a folder
	Size     int64     `json:"size"`  // total size in bytes
	At       time.Time `json:"at"`    // when the file, or a folder's newest file, was published
	By       string    `json:"by"`
	Revision uint64    `json:"revision"`
	Deleted  bool      `json:"deleted,omitempty"`
}

// FileVersions is the response to GET /v1/libraries/{name}/files/{path}. It lists the newest version first.
type FileVersions struct {
	Meta
	Items []File         `json:"items"`
	Aside []ConflictFile `json:"aside,omitempty"` // versions that reachable nodes have set aside after a conflict
}

// FileChange is a change to one path in a library. Exactly one of Content, From and Delete must be set.
type FileChange struct {
	Path       string     `json:"path"`
	Content    string     `json:"content,omitempty"` // content ID of an upload, or of any version in the library
	Size       int64      `json:"size,omitempty"`    // size of the upload
	From       string     `json:"from,omitempty"`    // PATH or PATH@REVISION whose content and modification time are copied
	Delete     bool       `json:"delete,omitempty"`
	Executable bool       `json:"executable,omitempty"`
	Changed    *time.Time `json:"changed,omitempty"` // modification time; defaults to now
	Etag       string     `json:"etag,omitempty"`    // the etag that the file must have; "*" if it must not exist

	// KeepDirectory applies to a deletion. If a task declares the file, its directory stays even if it becomes empty.
	KeepDirectory bool `json:"keep_directory,omitempty"`
}

// FileChanges is the body of POST /v1/libraries/{name}/changes. The changes are applied atomically.
type FileChanges struct {
	Changes []FileChange `json:"changes"`
}

// Published is the result of a successful change to a library.
type Published struct {
	Meta
	Files  int    `json:"files"`
	Bytes  int64  `json:"bytes"`
	Nodes  []Ref  `json:"nodes"`  // the nodes that have stored the files
	Copies int    `json:"copies"` // the desired number of replicas; if Nodes has fewer, the rest are still behind
	At     uint64 `json:"revision"`

	Open    []OpenFile `json:"open,omitempty"`    // files that delay the change on their nodes
	Held    []HeldFile `json:"held,omitempty"`    // for each node that holds the change back, one of its files
	Warning string     `json:"warning,omitempty"` // why an app's recorded data is incomplete, or why a removed app's grants stay
	Run     string     `json:"run,omitempty"`     // for a deployment or rollback: the ID of the run of the app's script

	Grants []string `json:"grants,omitempty"` // for the removal of an app: the names of the grants that were deleted with it
}

// HeldFile is a library file that a node holds back until a task's run there has ended.
type HeldFile struct {
	Node Ref    `json:"node"`
	Path string `json:"path"`
	Task string `json:"task"`
	// Revision is that of the version which the node has not installed. It is absent for a change on the node that is not published.
	Revision uint64 `json:"revision,omitempty"`
}

// OpenFile is a library file that another program holds open on a Windows node.
type OpenFile struct {
	Node Ref    `json:"node"`
	Path string `json:"path"`
}

// FileProgress is the progress of the replication that a change is waiting for.
type FileProgress struct {
	Files    int   `json:"files"`
	AllFiles int   `json:"all_files"`
	Bytes    int64 `json:"bytes"`
	AllBytes int64 `json:"all_bytes"`
}

// PublishLine is one line of the response to POST /v1/libraries/{name}/changes?progress.
type PublishLine struct {
	Progress  *FileProgress `json:"progress,omitempty"`
	Published *Published    `json:"published,omitempty"` // the last line, on success
	Problem   *Problem      `json:"problem,omitempty"`   // the last line, on failure
}

// Upload identifies uploaded content. A change can refer to it for one day, while the node that received the upload is up.
type Upload struct {
	Meta
	Content string `json:"content"`
	Size    int64  `json:"size"`
}

// CleanSpec is the body of POST /v1/libraries/{name}/clean.
type CleanSpec struct {
	Older Duration `json:"older"` // delete versions that were replaced longer ago than this
	Dry   bool     `json:"dry_run,omitempty"`
}

// Cleaned counts the old versions that were deleted, or that a dry run would delete.
type Cleaned struct {
	Meta
	Versions int   `json:"versions"`
	Bytes    int64 `json:"bytes"` // upper bound on the space freed in each replica
}

// LibraryFolder holds details of the responding node's replica that other nodes do not know.
type LibraryFolder struct {
	Meta
	Folder  string      `json:"folder"`
	Missing []string    `json:"missing"` // the first 1,000 paths whose content has not arrived yet
	Aside   []AsideFile `json:"aside"`   // files that were moved out of the way of library files, newest first
	Problem string      `json:"problem,omitempty"`
	Cause   string      `json:"cause,omitempty"` // Problem without its advice
	Free    int64       `json:"free"`            // free disk space in bytes

	// These fields apply only to Windows.
	Open []string `json:"open,omitempty"` // files that other programs hold open, each of which delays a change
	Long []string `json:"long,omitempty"` // the first 1,000 files whose full paths have 260 characters or more

	// The remaining fields apply only to libraries in folder mode.
	Refused []RefusedFile `json:"refused"`        // files in the folder that cannot be added to the library
	Gone    int           `json:"gone,omitempty"` // number of deleted files, if there are so many that they need confirmation
}

// RefusedFile is a file in a replica's folder that cannot be added to the library.
type RefusedFile struct {
	Path string `json:"path"`
	Why  string `json:"why"`
}

// ConfirmSpec is the body of POST /v1/libraries/{name}/confirm. See Client.ConfirmFolder.
type ConfirmSpec struct {
	PutBack bool `json:"put_back,omitempty"` // restore the missing files, instead of deleting them from the library
}

// AsideFile is a file that another program wrote to a replica's folder, and that usher has moved out of the way.
type AsideFile struct {
	Path string    `json:"path"`
	Kept string    `json:"kept"` // where it is now
	At   time.Time `json:"at"`
	Size int64     `json:"size"`
}

// ConflictFile is a saved version of a file that a node has set aside, because another version came first.
type ConflictFile struct {
	Node Ref       `json:"node"`
	Kept string    `json:"kept"` // where it is, below the library's folder on that node
	At   time.Time `json:"at"`
	Size int64     `json:"size"`
}

// filePath escapes a path for use in a URL, but keeps its slashes.
func filePath(path string) string {
	parts := strings.Split(path, "/")
	for i, p := range parts {
		parts[i] = segment(p)
	}
	return strings.Join(parts, "/")
}

// Libraries lists the libraries, sorted by name.
func (c *Client) Libraries(ctx context.Context, opts ...Option) (List[Library], error) {
	return c.get[List[Library]](ctx, "/v1/libraries", opts)
}

// Library returns one library.
func (c *Client) Library(ctx context.Context, name string, opts ...Option) (Library, error) {
	return c.get[Library](ctx, "/v1/libraries/"+segment(name), opts)
}

// PutLibrary creates or updates a library. See IfAbsent and IfMatch.
func (c *Client) PutLibrary(ctx context.Context, name string, s LibrarySpec, opts ...Option) (Library, error) {
	return c.exchange[Library](ctx, http.MethodPut, "/v1/libraries/"+segment(name), s, opts)
}

// RemoveLibrary removes a library. Its files stay in the folders on the nodes.
func (c *Client) RemoveLibrary(ctx context.Context, name string, opts ...Option) error {
	_, err := c.exchange[Nothing](ctx, http.MethodDelete, "/v1/libraries/"+segment(name), nil, opts)
	return err
}

// Below selects the files whose paths have a prefix.
func Below(prefix string) Option { return param("prefix", prefix) }

// WithDeleted lists deleted files, too.
func WithDeleted() Option { return param("deleted", "true") }

// Files lists a library's files, sorted without regard to case.
func (c *Client) Files(ctx context.Context, library string, opts ...Option) (List[File], error) {
	return c.get[List[File]](ctx, "/v1/libraries/"+segment(library)+"/files", opts)
}

// Browse lists a folder of a library, or its root if folder is "". With Search, it lists the matching files at any depth.
func (c *Client) Browse(ctx context.Context, library, folder string, opts ...Option) (List[Entry], error) {
	if folder != "" {
		opts = append(opts[:len(opts):len(opts)], param("folder", folder))
	}
	return c.get[List[Entry]](ctx, "/v1/libraries/"+segment(library)+"/browse", opts)
}

// WithPast includes old versions of files, which have no etag.
func WithPast() Option { return param("past", "true") }

// AsOf lists the files as they were at a time. The request fails with CodeConflict if files that were deleted since have been purged.
func AsOf(at time.Time) Option { return param("at", at.UTC().Format(time.RFC3339Nano)) }

// MissingFiles lists the file versions whose content is on no reachable node. List.Missing names the replicas that did not respond.
func (c *Client) MissingFiles(ctx context.Context, library string, opts ...Option) (List[File], error) {
	return c.get[List[File]](ctx, "/v1/libraries/"+segment(library)+"/missing", opts)
}

// UnpublishedFiles lists the paths that have changes in a replica's folder which the library lacks, up to 1,000 for each replica.
// List.Missing names the replicas that did not respond.
func (c *Client) UnpublishedFiles(ctx context.Context, library string, opts ...Option) (List[string], error) {
	return c.get[List[string]](ctx, "/v1/libraries/"+segment(library)+"/unpublished", opts)
}

// HeldFiles lists the files that nodes hold back for task runs, up to 1,000 for each node.
func (c *Client) HeldFiles(ctx context.Context, library string, opts ...Option) (List[HeldFile], error) {
	return c.get[List[HeldFile]](ctx, "/v1/libraries/"+segment(library)+"/held", opts)
}

// FileVersions returns a file's versions, newest first.
func (c *Client) FileVersions(ctx context.Context, library, path string, opts ...Option) (FileVersions, error) {
	return c.get[FileVersions](ctx, "/v1/libraries/"+segment(library)+"/files/"+filePath(path), opts)
}

// FileFolder returns details of the responding node's replica of a library.
func (c *Client) FileFolder(ctx context.Context, library string, opts ...Option) (LibraryFolder, error) {
	return c.get[LibraryFolder](ctx, "/v1/libraries/"+segment(library)+"/folder", opts)
}

// ConfirmFolder allows the responding node to take over a folder that it has declined to use, or to delete from the library the
// files that have disappeared from its folder.
func (c *Client) ConfirmFolder(ctx context.Context, library string, s ConfirmSpec) error {
	_, err := c.exchange[Nothing](ctx, http.MethodPost, "/v1/libraries/"+segment(library)+"/confirm", s, nil)
	return err
}

// CleanLibrary deletes old versions of files.
func (c *Client) CleanLibrary(ctx context.Context, library string, s CleanSpec) (Cleaned, error) {
	return c.exchange[Cleaned](ctx, http.MethodPost, "/v1/libraries/"+segment(library)+"/clean", s, nil)
}

// OpenFile downloads a file and returns its content and size. Revision 0 means the current version. The caller must close the
// reader.
func (c *Client) OpenFile(ctx context.Context, library, path string, revision uint64) (io.ReadCloser, int64, error) {
	target := "/v1/libraries/" + segment(library) + "/content/" + filePath(path)
	if revision != 0 {
		target += "?revision=" + strconv.FormatUint(revision, 10)
	}
	resp, err := c.stream(ctx, http.MethodGet, target, "", nil, -1)
	if err != nil {
		return nil, 0, err
	}
	return resp.Body, resp.ContentLength, nil
}

// MaxTransfers is how many files a client can transfer concurrently while still reusing its connections.
const MaxTransfers = 4

// Upload sends content to the responding node for a later change. size is -1 if it is unknown. Upload does not close body.
func (c *Client) Upload(ctx context.Context, library string, body io.Reader, size int64) (Upload, error) {
	var out Upload
	resp, err := c.stream(ctx, http.MethodPost, "/v1/libraries/"+segment(library)+"/uploads", "application/octet-stream", body, size)
	if err != nil {
		return out, err
	}
	defer resp.Body.Close()
	return out, c.decode(resp, &out)
}

// HeaderRestore says, with any value, that a change brings files back. An app that it creates is then not made read-only like a new one.
const HeaderRestore = "X-Usher-Restore"

type restoreKey struct{}

// Restoring returns a context with which ChangeFiles sends HeaderRestore.
func Restoring(ctx context.Context) context.Context {
	return context.WithValue(ctx, restoreKey{}, true)
}

// ChangeFiles applies changes atomically. It reports progress to the callback, which may be nil.
func (c *Client) ChangeFiles(ctx context.Context, library string, changes []FileChange, tell func(FileProgress)) (Published, error) {
	var opts []Option
	if ctx.Value(restoreKey{}) != nil {
		opts = append(opts, func(q *query) { q.header.Set(HeaderRestore, "true") })
	}

	path := "/v1/libraries/" + segment(library) + "/changes?" + url.Values{"progress": {""}}.Encode()
	return c.publish(ctx, path, FileChanges{changes}, tell, opts...)
}

// publish posts a request whose response is a stream of PublishLine.
func (c *Client) publish(ctx context.Context, path string, in any, tell func(FileProgress), opts ...Option) (Published, error) {
	b, err := encodeRequest(in)
	if err != nil {
		return Published{}, err
	}

	if accepted, _ := consentIn(ctx); accepted.Has(CodeDiscardsOutput) || ctx.Value(discardKey{}) != nil {
		route, query, _ := strings.Cut(path, "?")
		path = route + "?" + strings.TrimPrefix(query+"&"+ParamDiscardOutput, "&")
	}
	resp, err := c.stream(ctx, http.MethodPost, path, "application/json", bytes.NewReader(b), int64(len(b)), opts...)
	if err != nil {
		return Published{}, err
	}
	defer resp.Body.Close()
	for lines := json.NewDecoder(resp.Body); ; {
		var line PublishLine
		if err := lines.Decode(&line); err != nil {
			return Published{}, fmt.Errorf("%w at %s: the response ended early, and the changes may have taken effect: %w",
				ErrUnreachable, c.where, err)
		}
		switch {
		case line.Problem != nil:
			return Published{}, line.Problem
		case line.Published != nil:
			c.passCautions(&line.Published.Meta)
			return *line.Published, nil
		case line.Progress != nil && tell != nil:
			tell(*line.Progress)
		}
	}
}

// askFirst is the body size from which the client sends Expect: 100-continue, because the node may lack the disk space.
const askFirst = 1 << 20

func setBody(req *http.Request, body io.Reader, size int64) {
	switch {
	case size == 0:
		req.Body, req.GetBody, req.ContentLength = http.NoBody, nil, 0
		return
	case size < 0 || size >= askFirst:
		req.Header.Set("Expect", "100-continue")
	}
	req.Body, req.ContentLength = io.NopCloser(body), size
	if s, ok := body.(io.Seeker); ok { // This lets net/http resend the body if a reused connection was closed.
		req.GetBody = func() (io.ReadCloser, error) {
			_, err := s.Seek(0, io.SeekStart)
			return io.NopCloser(body), err
		}
	}
}

// stream sends a request with a body of any size. Only ctx limits its duration. Of the options, only headers apply.
func (c *Client) stream(
	ctx context.Context, method, path, contentType string, body io.Reader, size int64, opts ...Option,
) (*http.Response, error) {
	req, err := http.NewRequestWithContext(ctx, method, c.base+path, body)
	if err != nil {
		return nil, fmt.Errorf("make request: %w", err)
	}
	req.Header = newQuery(opts).header
	addConsent(req)
	if body != nil {
		setBody(req, body, size)
	}
	req.Header.Set("User-Agent", c.agent)
	if contentType != "" {
		req.Header.Set("Content-Type", contentType)
	}
	if c.token != "" {
		req.Header.Set("Authorization", "Bearer "+c.token)
	}
	resp, err := c.http.Do(req)
	if err != nil {
		return nil, c.unreachable(ctx, err)
	}
	if resp.StatusCode >= 300 {
		defer resp.Body.Close()
		return nil, c.refusal(resp)
	}
	return resp, nil
}

// AppDataLibrary is the name of the library in which apps keep their data, unless their nodes specify another one.
const AppDataLibrary = "app-data"
