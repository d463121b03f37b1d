package admin

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/text/unicode/norm"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/library"
	"github.com/ushercluster/usher/agent/library/content"
	"github.com/ushercluster/usher/agent/library/folder"
	"github.com/ushercluster/usher/agent/placement/rules"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// Files gives access to this node's library replicas.
type Files interface {
	Upload(library uint64, from io.Reader, size int64) (fsm.Content, int64, error)
	Open(ctx context.Context, library uint64, id fsm.Content, size int64) (*os.File, error)
	Publish(ctx context.Context, library uint64, changes []fsm.FileChange, commit library.Commit, report func(library.Progress)) (library.Published, error)
	Confirm(library string, putBack bool) error
	Status(library uint64) (library.Status, error)
	Missing(ctx context.Context, library uint64, all []fsm.Content) (missing map[fsm.Content]bool, silent []peer.ID, err error)
	SetAside(ctx context.Context, library uint64, path string) map[peer.ID][]folder.Aside
}

func libraryRoutes() []route {
	const tables = fsm.InLibraries | fsm.InFiles | fsm.InNodes
	const one = "/v1/libraries/{name}"
	few := withQuery("carriers", "maximum number of replicas to show per library, preferring the responding node and replicas that are behind; all by default")
	return []route{
		readRoute("/v1/libraries", fsm.RoleViewer, "List the libraries", listLibraries, withFallback, withTables(tables), withPages, few),
		readRoute(one, fsm.RoleViewer, "Show a library and the state of its replicas", showLibrary, withFallback, withTables(tables), few),
		writeRoute(http.MethodPut, one, fsm.KindPutLibrary, "Create or update a library", putLibrary, withCondition, withOptionalBody),
		writeRoute(http.MethodDelete, one, fsm.KindRemoveLibrary, "Remove a library; its files stay in the folders", removeLibrary, withCondition),
		writeRoute(http.MethodPost, one+"/clean", fsm.KindCleanFiles, "Delete old versions of files", cleanLibrary),
		actionRoute(http.MethodPost, one+"/confirm", fsm.RoleAdmin, "Confirm that this node may take over a folder, or that files missing from it may be deleted", confirmFolder, withOptionalBody),
		readRoute(one+"/folder", fsm.RoleOperator, "Show the missing and set-aside files of this node's replica", showFolder, withFallback),
		readRoute(one+"/files", fsm.RoleViewer, "List the files of a library", listFiles, withScope, withFallback, withTables(tables), withPages,
			withQuery("prefix", "only files whose paths have this prefix"), withQuery("deleted", "include deleted files"),
			withQuery("past", "include old versions, each listed after the version that replaced it")),
		readRoute(one+"/browse", fsm.RoleViewer, "List the files and subfolders in a folder of a library", browseLibrary, withScope, withFallback, withTables(tables), withFind("name", "size", "published"),
			withQuery("folder", "path of the folder; a search also covers all subfolders"), withQuery("deleted", "include deleted files")),
		readRoute(one+"/missing", fsm.RoleViewer, "List the file versions whose content is on no reachable node", listMissingFiles, withScope, withFallback, withTables(tables), withPages,
			withQuery("past", "include old versions")),
		readRoute(one+"/files/{path...}", fsm.RoleViewer, "List the versions of a file, newest first", showFile, withScope, withFallback, withTables(tables)),
		fileRoute(http.MethodGet, one+"/content/{path...}", "Download a file", serveFile, withQuery("revision", "revision of an old version to download instead of the current one")),
		fileRoute(http.MethodPut, one+"/content/{path...}", "Create or replace a file with the request body", putFile, withCondition),
		fileRoute(http.MethodDelete, one+"/content/{path...}", "Delete a file; its old versions are kept for a while", deleteFile, withCondition),
		fileRoute(http.MethodPost, one+"/uploads", "Upload content for a later change", uploadFile),
		fileRoute(http.MethodPost, one+"/changes", "Change several files atomically", changeFiles, withQuery("progress", "stream the progress as JSON lines")),
	}
}

// fileRoute returns a route that transfers files. Its bodies have no size limit, and it does not time out while data is flowing.
func fileRoute(method, pattern, summary string, handle func(*call), as ...attribute) route {
	r := route{method: method, pattern: pattern, access: access{role: fsm.RoleAuthor, scoped: true}, summary: summary, status: http.StatusOK, handle: handle}
	if method != http.MethodGet {
		r.kind = fsm.KindPublishFiles
	}
	return r.with(as)
}

func listLibraries(c *call) (api.List[api.Library], error) {
	w, err := c.parsePage()
	if err != nil {
		return api.List[api.Library]{}, err
	}
	limit, err := c.intParam("carriers", fsm.MaxNodes)
	if err != nil {
		return api.List[api.Library]{}, err
	}
	v, err := c.read()
	if err != nil {
		return api.List[api.Library]{}, err
	}
	alive := c.alive()
	return listOf(w, v.Libraries(), func(l *fsm.Library) string { return l.Name }, func(l *fsm.Library) api.Library {
		return limitReplicas(libraryOf(v, l, alive), int(limit), c.self())
	}), nil
}

func showLibrary(c *call) (api.Library, error) {
	limit, err := c.intParam("carriers", fsm.MaxNodes)
	if err != nil {
		return api.Library{}, err
	}
	v, err := c.read()
	if err != nil {
		return api.Library{}, err
	}
	row, err := libraryIn(v, c.r.PathValue("name"))
	if err != nil {
		return api.Library{}, err
	}
	return limitReplicas(libraryOf(v, row, c.alive()), int(limit), c.self()), nil
}

func libraryIn(v fsm.View, name string) (*fsm.Library, error) {
	if row := v.Library(name); row != nil {
		return row, nil
	}
	p := notFound("there is no library %q", truncate(name, 64))
	p.Next = "run usher library list to see the names"
	return nil, p
}

// library returns the library in the request path. If the local state lacks it, as can happen just after a start, it tries a
// linearizable read.
func (c *call) library() (*fsm.Library, error) {
	name := c.r.PathValue("name")
	if row := c.s.cfg.Backend.View().Library(name); row != nil {
		return row, nil
	}
	v, err := c.read()
	if err != nil {
		return nil, err
	}
	return libraryIn(v, name)
}

// alive returns the set of nodes that gossip considers alive or suspect.
func (c *call) alive() map[peer.ID]bool {
	out := map[peer.ID]bool{c.self(): true}
	for _, p := range c.s.cfg.Backend.Peers() {
		out[p.ID] = out[p.ID] || p.Status == peer.StatusAlive || p.Status == peer.StatusSuspect
	}
	return out
}

func libraryOf(v fsm.View, l *fsm.Library, alive map[peer.ID]bool) api.Library {
	out := api.Library{
		Row: rowOf(l.Meta), Name: l.Name, Mode: l.Mode, Copies: l.Copies, Least: l.Least, Quota: l.Quota, Tags: list(l.Nodes), Ignore: list(l.Ignore),
		Files: l.Files, Bytes: l.Bytes, Latest: l.Latest, Restored: l.Restored, By: l.By, At: l.At.Time(), Carriers: []api.Carrier{},
	}
	reported := map[peer.ID]bool{}
	for _, c := range v.Carriers(l.ID()) {
		reported[c.Node] = true
		// A node reports missing files immediately, but confirms that it is complete only occasionally.
		n := api.Carrier{Node: refOf(v, c.Node), Folder: c.Folder, Complete: c.Missing == 0 && c.Stopped() == "", Missing: c.Missing, Problem: c.Stopped(), At: c.At.Time()}
		var texts []string
		for _, w := range c.Warnings() {
			texts = append(texts, w.Text)
		}
		n.Warning = strings.Join(texts, "; ")
		if !alive[c.Node] && c.Complete < l.Latest {
			n.Complete, n.Problem = false, cmp.Or(n.Problem, "the node is unreachable and lacks the latest changes")
		}
		out.Carriers = append(out.Carriers, n)
	}
	for _, n := range v.Nodes() {
		if library.Carries(l, n, false) && !reported[n.ID] {
			soon := api.Carrier{Node: api.Ref{ID: n.ID, Name: n.Name}}
			if !alive[n.ID] {
				soon.Problem = "the node is unreachable"
			}
			out.Carriers = append(out.Carriers, soon)
		}
	}
	slices.SortFunc(out.Carriers, byReplicaName)
	for i := range out.Carriers {
		if out.Carriers[i].Complete {
			out.Whole++
		} else {
			out.Behind++
		}
	}
	return out
}

func byReplicaName(a, b api.Carrier) int { return byName(a.Node, b.Node) }

// limitReplicas limits the number of replicas in l. It prefers this node, and then replicas that are behind. A limit of 0 keeps
// all.
func limitReplicas(l api.Library, limit int, self peer.ID) api.Library {
	if limit == 0 || len(l.Carriers) <= limit {
		return l
	}
	var own, behind, whole []api.Carrier
	for _, c := range l.Carriers {
		switch {
		case c.Node.ID == self:
			own = append(own, c)
		case !c.Complete && len(behind) < limit:
			behind = append(behind, c)
		case c.Complete && len(whole) < limit:
			whole = append(whole, c)
		}
	}
	l.Carriers = slices.Concat(own, behind, whole)[:limit]
	slices.SortFunc(l.Carriers, byReplicaName)
	return l
}

func putLibrary(c *call, in api.LibrarySpec) (api.Library, error) {
	name := c.r.PathValue("name")
	cmd := &fsm.PutLibrary{Name: name, Mode: in.Mode, Copies: 2, Least: 1, Quota: in.Quota, Nodes: in.Tags, Ignore: in.Ignore, If: c.condition.match}
	if in.Copies != nil {
		cmd.Copies = *in.Copies
	}
	if in.Least != nil {
		cmd.Least = *in.Least
	}
	if _, err := c.propose(cmd); err != nil {
		return api.Library{}, err
	}
	row, err := libraryIn(c.view, name)
	if err != nil {
		return api.Library{}, err
	}
	return libraryOf(c.view, row, c.alive()), nil
}

func removeLibrary(c *call, _ api.Nothing) (api.Nothing, error) {
	v, err := c.read()
	if err != nil {
		return api.Nothing{}, err
	}
	name := c.r.PathValue("name")
	for _, t := range v.Tasks() {
		files := v.TaskFiles(t.Name)
		if v.Library(name) != nil && files != nil && slices.ContainsFunc(files.Writes, func(w string) bool { return strings.HasPrefix(w, name+"/") }) {
			return api.Nothing{}, problem(http.StatusConflict, api.CodeConflict,
				fmt.Sprintf("cannot remove library %s: task %s writes to it", name, t.Name), "remove the task first, or change its --writes")
		}
	}
	_, err = c.propose(&fsm.RemoveLibrary{Name: name, If: c.condition.match})
	return api.Nothing{}, err
}

// cleanSize is how many files one command cleans.
const cleanSize = 500

func cleanLibrary(c *call, in api.CleanSpec) (api.Cleaned, error) {
	v, err := c.read()
	if err != nil {
		return api.Cleaned{}, err
	}
	row, err := libraryIn(v, c.r.PathValue("name"))
	if err != nil {
		return api.Cleaned{}, err
	}
	if in.Older < 0 {
		return api.Cleaned{}, invalid("the field older must not be negative", "")
	}
	before := fsm.StampOf(c.now().Add(-time.Duration(in.Older)))
	var out api.Cleaned
	var paths []string
	send := func() error {
		if len(paths) == 0 || in.Dry {
			return nil
		}
		c.restartTimeout()
		_, err := c.propose(&fsm.CleanFiles{Library: row.Name, Paths: paths, Before: before})
		paths = nil
		return err
	}
	size := 0
	for f := range v.FilesBelow(row.ID(), "", "") {
		all := f.Versions()
		gone := all[len(fsm.CleanVersions(all, before)):]
		if len(gone) == 0 {
			continue
		}
		for _, past := range gone {
			out.Versions++
			out.Bytes += past.Size
		}
		paths, size = append(paths, f.Path), size+len(f.Path)+3
		if len(paths) == cleanSize || size > fsm.MaxCommandBytes/2 {
			if err := send(); err != nil {
				return out, err
			}
			size = 0
		}
	}
	return out, send()
}

func confirmFolder(c *call, in api.ConfirmSpec) (api.Nothing, error) {
	row, err := c.library()
	if err != nil {
		return api.Nothing{}, err
	}
	return api.Nothing{}, c.filesProblem(row, c.s.cfg.Files.Confirm(row.Name, in.PutBack))
}

func showFolder(c *call) (api.LibraryFolder, error) {
	v, err := c.read()
	if err != nil {
		return api.LibraryFolder{}, err
	}
	row, err := libraryIn(v, c.r.PathValue("name"))
	if err != nil {
		return api.LibraryFolder{}, err
	}
	s, err := c.s.cfg.Files.Status(row.ID())
	if err != nil {
		return api.LibraryFolder{}, c.filesProblem(row, err)
	}
	out := api.LibraryFolder{Folder: s.Folder, Missing: list(s.Missing), Aside: []api.AsideFile{}, Problem: s.Problem, Free: s.Free, Refused: []api.RefusedFile{}, Gone: s.Gone}
	for _, a := range s.Aside {
		out.Aside = append(out.Aside, api.AsideFile{Path: a.Path, Kept: a.Kept, At: a.At, Size: a.Size})
	}
	for _, f := range s.Refused {
		out.Refused = append(out.Refused, api.RefusedFile(f))
	}
	return out, nil
}

func matchesAny(patterns []string, text string) bool {
	return slices.ContainsFunc(patterns, func(p string) bool { return rules.Matches(p, text) })
}

// includesFile reports whether a file is in scope. The token's document patterns are matched against LIBRARY/PATH.
func (s *scope) includesFile(library, path string) bool {
	return s == nil || len(s.Tags)+len(s.Tasks) == 0 && matchesAny(s.Documents, library+"/"+path)
}

func listFiles(c *call) (api.List[api.File], error) {
	w, err := c.parsePage()
	if err != nil {
		return api.List[api.File]{}, err
	}
	deleted, err := c.boolParam("deleted")
	if err != nil {
		return api.List[api.File]{}, err
	}
	past, err := c.boolParam("past")
	if err != nil {
		return api.List[api.File]{}, err
	}
	v, err := c.read()
	if err != nil {
		return api.List[api.File]{}, err
	}
	row, err := libraryIn(v, c.r.PathValue("name"))
	if err != nil {
		return api.List[api.File]{}, err
	}
	out, last := api.List[api.File]{Items: []api.File{}}, ""
	for f := range v.FilesBelow(row.ID(), norm.NFC.String(c.param("prefix")), w.after) {
		if !c.caller.scope.includesFile(row.Name, f.Path) {
			continue
		}
		some := versionsOf(f, past)
		if version, there := f.Present(); !there && deleted {
			some = append([]fsm.Version{version}, some...)
		}
		if len(some) == 0 {
			continue
		}
		if len(out.Items) >= w.limit { // The versions of one file stay on the same page.
			out.Next = cursorOf(last)
			break
		}
		last = f.Path
		for _, version := range some {
			out.Items = append(out.Items, fileOf(v, row, f, version))
		}
	}
	return out, nil
}

// versionsOf returns the current version of a file and, if past is set, its old versions. Deletions are omitted.
func versionsOf(f *fsm.File, past bool) []fsm.Version {
	if !past {
		if version, there := f.Present(); there {
			return []fsm.Version{version}
		}
		return nil
	}
	return slices.DeleteFunc(f.Versions(), func(v fsm.Version) bool { return v.Deleted })
}

func fileOf(v fsm.View, l *fsm.Library, f *fsm.File, version fsm.Version) api.File {
	out := api.File{
		Library: l.Name, Path: f.Path, Revision: version.Revision, Deleted: version.Deleted, Executable: version.Executable, Size: version.Size,
		Changed: version.Changed.Time(), At: version.At.Time(), By: version.By, Run: version.Fence, Nodes: []api.Ref{},
	}
	if !version.Deleted {
		out.Content = content.ID(version.Content).String()
	}
	if version.Revision == f.Modified {
		out.Row = rowOf(f.Meta)
	}
	for _, c := range v.Carriers(l.ID()) {
		if slices.Contains(version.Disks, c.Number) {
			out.Nodes = append(out.Nodes, refOf(v, c.Node))
		}
	}
	return out
}

// fileIn returns the file in the request path. A file outside the caller's scope is reported as not found.
func (c *call) fileIn(v fsm.View) (*fsm.Library, *fsm.File, error) {
	row, err := libraryIn(v, c.r.PathValue("name"))
	if err != nil {
		return nil, nil, err
	}
	path := norm.NFC.String(c.r.PathValue("path"))
	f := v.File(row.ID(), path)
	if f == nil || !c.caller.scope.includesFile(row.Name, path) {
		p := notFound("there is no file %q in library %s", truncate(path, 256), row.Name)
		if as := v.FileInAnyCase(row.ID(), path); as != nil && c.caller.scope.includesFile(row.Name, as.Path) {
			p.Next = "did you mean " + as.Path + "?"
		}
		return row, nil, p
	}
	return row, f, nil
}

func showFile(c *call) (api.FileVersions, error) {
	v, err := c.read()
	if err != nil {
		return api.FileVersions{}, err
	}
	row, f, err := c.fileIn(v)
	if err != nil {
		return api.FileVersions{}, err
	}
	out := api.FileVersions{Items: []api.File{}}
	for _, version := range f.Versions() {
		out.Items = append(out.Items, fileOf(v, row, f, version))
	}
	for node, all := range c.s.cfg.Files.SetAside(c.ctx, row.ID(), f.Path) {
		for _, a := range all {
			out.Aside = append(out.Aside, api.ConflictFile{Node: refOf(v, node), Kept: a.Kept, At: a.At, Size: a.Size})
		}
	}
	slices.SortFunc(out.Aside, func(a, b api.ConflictFile) int { return cmp.Or(b.At.Compare(a.At), cmp.Compare(a.Kept, b.Kept)) })
	return out, nil
}

// serveFile sends a file as a download, so that a browser never renders it with the console's origin.
func serveFile(c *call) {
	v, err := c.read()
	if err != nil {
		c.fail(err)
		return
	}
	row, f, err := c.fileIn(v)
	if err != nil {
		c.fail(err)
		return
	}
	version, err := versionOf(f, c.param("revision"))
	if err != nil {
		c.fail(err)
		return
	}
	file, err := c.s.cfg.Files.Open(c.ctx, row.ID(), version.Content, version.Size)
	if err != nil {
		c.fail(c.filesProblem(row, err))
		return
	}
	defer file.Close()
	c.setHeaders("application/octet-stream")
	h := c.w.Header()
	h.Set("Content-Disposition", "attachment")
	h.Set("Content-Security-Policy", "sandbox; default-src 'none'")
	h.Set("X-Content-Type-Options", "nosniff")
	h.Set("ETag", `"`+strconv.FormatUint(version.Revision, 10)+`"`)
	http.ServeContent(slowWriter{c.w, &streamWriter{c: c}}, c.r, "", version.Changed.Time(), file)
}

// slowWriter lets a response take any amount of time, as long as the client keeps reading.
type slowWriter struct {
	http.ResponseWriter
	stream *streamWriter
}

// Write implements io.Writer.
func (w slowWriter) Write(b []byte) (int, error) { return w.stream.Write(b) }

// versionOf returns the version of a file with the given revision, or the current version if revision is "".
func versionOf(f *fsm.File, revision string) (fsm.Version, error) {
	if revision == "" {
		if version, there := f.Present(); there {
			return version, nil
		}
		return fsm.Version{}, notFound("%s was deleted", f.Path)
	}
	for _, version := range f.Versions() {
		if strconv.FormatUint(version.Revision, 10) == revision && !version.Deleted {
			return version, nil
		}
	}
	return fsm.Version{}, notFound("%s has no version %s", f.Path, truncate(revision, 32))
}

// filesProblem converts an error of the local replica to a problem with advice.
func (c *call) filesProblem(row *fsm.Library, err error) error {
	if err == nil {
		return nil
	}
	var full *folder.SpaceError
	switch {
	case errors.As(err, &full):
		return problem(http.StatusInsufficientStorage, api.CodeNoSpace, err.Error(), "")
	case errors.Is(err, library.ErrNotHere):
		return problem(http.StatusMisdirectedRequest, api.CodeNotCarrier, err.Error(), replicaAdvice(c.s.cfg.Backend.View(), row))
	case errors.Is(err, library.ErrNobodyHas):
		return problem(http.StatusServiceUnavailable, api.CodeUnreachable, err.Error(), "start the nodes that had the file; usher file history lists them")
	case errors.Is(err, library.ErrFewDisks):
		return problem(http.StatusServiceUnavailable, api.CodeUnreachable, err.Error(), "start more nodes that have a replica: usher library status "+row.Name)
	}
	return err
}

// replicaAdvice returns advice that names nodes with a working replica of the library.
func replicaAdvice(v fsm.View, row *fsm.Library) string {
	var names []string
	for _, c := range v.Carriers(row.ID()) {
		if c.Stopped() == "" {
			names = append(names, refOf(v, c.Node).Name)
		}
	}
	slices.Sort(names)
	if len(names) == 0 {
		return "no node has a replica yet: usher library status " + row.Name
	}
	return "use a node that has a replica: " + strings.Join(names[:min(len(names), 5)], ", ")
}

// uploadReader reads a request body of any size. It times out only if the client stops sending.
type uploadReader struct{ c *call }

// Read implements io.Reader.
func (u uploadReader) Read(b []byte) (int, error) {
	_ = http.NewResponseController(u.c.w).SetReadDeadline(time.Now().Add(bodyTimeout))
	return u.c.r.Body.Read(b)
}

func (c *call) upload(row *fsm.Library) (fsm.Content, int64, error) {
	id, size, err := c.s.cfg.Files.Upload(row.ID(), uploadReader{c}, c.r.ContentLength)
	c.clearReadDeadline()
	if err != nil {
		return id, size, c.filesProblem(row, err)
	}
	return id, size, nil
}

func uploadFile(c *call) {
	row, err := c.library()
	if err != nil {
		c.fail(err)
		return
	}
	id, size, err := c.upload(row)
	c.answer(&api.Upload{Content: content.ID(id).String(), Size: size}, err)
}

// target returns the library and path for a change to one file. It rejects a path outside the caller's scope before the body is
// uploaded.
func (c *call) target() (*fsm.Library, string, error) {
	row, err := c.library()
	if err != nil {
		return nil, "", err
	}
	path := norm.NFC.String(c.r.PathValue("path"))
	if err := fsm.CheckPath(path); err != nil {
		return nil, "", err
	}
	if !c.caller.scope.includesFile(row.Name, path) {
		return nil, "", outOfScope(c.caller.scope, row.Name+"/"+truncate(path, 256))
	}
	return row, path, nil
}

func putFile(c *call) {
	row, path, err := c.target()
	if err != nil {
		c.fail(err)
		return
	}
	id, size, err := c.upload(row)
	if err != nil {
		c.fail(err)
		return
	}
	change := fsm.FileChange{Path: path, Content: id, Size: size, Changed: fsm.StampOf(c.now()), If: c.condition.match}
	out, err := c.publish(row, []fsm.FileChange{change}, nil)
	c.answer(&out, err)
}

func deleteFile(c *call) {
	row, path, err := c.target()
	if err != nil {
		c.fail(err)
		return
	}
	out, err := c.publish(row, []fsm.FileChange{{Path: path, Deleted: true, If: c.condition.match}}, nil)
	c.answer(&out, err)
}

// publish applies file changes on behalf of the caller.
func (c *call) publish(row *fsm.Library, changes []fsm.FileChange, report func(library.Progress)) (api.Published, error) {
	for i := range changes {
		if err := ignored(row, changes[i].Path); err != nil {
			return api.Published{}, err
		}
	}
	commit := func(_ context.Context, p fsm.Publication) (fsm.Result, error) {
		c.restartTimeout() // Waiting for the replicas may have used up the timeout.
		return c.propose(&fsm.PublishFiles{Library: row.Name, Publication: p})
	}
	out, err := c.s.cfg.Files.Publish(c.ctx, row.ID(), changes, commit, report)
	if err != nil {
		return api.Published{}, c.filesProblem(row, err)
	}
	return api.Published{Files: out.Files, Bytes: out.Bytes, Nodes: refsOf(c.view, out.Nodes), Copies: out.Copies, At: out.Revision}, nil
}

func ignored(row *fsm.Library, path string) error {
	if rules.Ignores(row.Ignore, path) {
		return invalid(fmt.Sprintf("library %s ignores the file %s", row.Name, truncate(path, 256)), "usher library show lists its ignore patterns")
	}
	return nil
}

func changeFiles(c *call) {
	lines, err := c.boolParam("progress")
	if err != nil {
		c.fail(err)
		return
	}
	var in api.FileChanges
	if err := c.decodeLarge(&in, maxChangesBody); err != nil {
		c.fail(err)
		return
	}
	row, changes, err := c.changesOf(in)
	if err != nil {
		c.fail(err)
		return
	}
	if !lines {
		out, err := c.publish(row, changes, nil)
		c.answer(&out, err)
		return
	}
	c.publishWithProgress(row, changes)
}

// maxChangesBody is large enough for fsm.MaxPublished changes.
const maxChangesBody = 16 << 20

// publishWithProgress streams the progress as JSON lines. The HTTP status is sent before the outcome is known.
func (c *call) publishWithProgress(row *fsm.Library, changes []fsm.FileChange) {
	c.setHeaders("application/x-ndjson")
	lines := lineWriter{c, json.NewEncoder(&streamWriter{c: c})}
	out, err := c.publish(row, changes, func(p library.Progress) {
		lines.write(api.PublishLine{Progress: &api.FileProgress{Files: p.Files, AllFiles: p.AllFiles, Bytes: p.Bytes, AllBytes: p.AllBytes}})
	})
	if err != nil {
		p := c.problemOf(err)
		c.logRefusal(p)
		lines.write(api.PublishLine{Problem: p})
		return
	}
	lines.write(api.PublishLine{Published: &out})
}

// lineWriter flushes each line immediately. It ignores write errors, because publishing continues if the client disconnects.
type lineWriter struct {
	c   *call
	enc *json.Encoder
}

func (w lineWriter) write(line api.PublishLine) {
	if w.enc.Encode(line) == nil {
		_ = http.NewResponseController(w.c.w).Flush()
	}
}

// changesOf validates the requested changes and converts them for the state machine.
func (c *call) changesOf(in api.FileChanges) (*fsm.Library, []fsm.FileChange, error) {
	v, err := c.read()
	if err != nil {
		return nil, nil, err
	}
	row, err := libraryIn(v, c.r.PathValue("name"))
	if err != nil {
		return nil, nil, err
	}
	if len(in.Changes) == 0 || len(in.Changes) > fsm.MaxPublished {
		return nil, nil, invalid(fmt.Sprintf("the request has %d changes, but must have 1 to %d", len(in.Changes), fsm.MaxPublished), "")
	}
	out := make([]fsm.FileChange, len(in.Changes))
	for i, change := range in.Changes {
		if out[i], err = c.changeOf(v, row, change); err != nil {
			return nil, nil, err
		}
	}
	return row, out, nil
}

func (c *call) changeOf(v fsm.View, row *fsm.Library, in api.FileChange) (fsm.FileChange, error) {
	out := fsm.FileChange{Path: norm.NFC.String(in.Path), Deleted: in.Delete, Executable: in.Executable, Size: in.Size}
	if err := fsm.CheckPath(out.Path); err != nil {
		return out, err
	}
	if !c.caller.scope.includesFile(row.Name, out.Path) {
		return out, outOfScope(c.caller.scope, row.Name+"/"+truncate(out.Path, 256))
	}
	switch rev, err := strconv.ParseUint(in.Etag, 10, 64); {
	case in.Etag == "*":
		out.If = fsm.Absent
	case in.Etag != "" && (err != nil || rev == 0):
		return out, invalid(fmt.Sprintf("%s: %q is not an etag", out.Path, truncate(in.Etag, 64)), "use the file's etag, or *")
	default:
		out.If = fsm.Match(rev)
	}
	given := 0
	for _, is := range []bool{in.Delete, in.Content != "", in.From != ""} {
		if is {
			given++
		}
	}
	if given != 1 {
		return out, invalid(out.Path+": specify exactly one of content, from and delete", "")
	}
	if in.Delete {
		return out, nil
	}
	if out.Changed = fsm.StampOf(c.now()); in.Changed != nil {
		out.Changed = fsm.StampOf(*in.Changed)
	}
	if in.From != "" {
		from, err := c.sourceOf(v, row, in.From)
		out.Content, out.Size, out.Executable, out.Changed = from.Content, from.Size, from.Executable, from.Changed
		return out, err
	}
	id, err := content.Parse(in.Content)
	if err != nil {
		return out, invalid(out.Path+": "+err.Error(), "use the content ID that the upload returned")
	}
	out.Content = fsm.Content(id)
	return out, nil
}

// sourceOf returns the version that PATH or PATH@REVISION refers to.
func (c *call) sourceOf(v fsm.View, row *fsm.Library, from string) (fsm.Version, error) {
	path, revision := norm.NFC.String(from), ""
	f := v.File(row.ID(), path)
	if i := strings.LastIndexByte(path, '@'); f == nil && i > 0 && i < len(path)-1 {
		path, revision = path[:i], path[i+1:]
		f = v.File(row.ID(), path)
	}
	if f == nil || !c.caller.scope.includesFile(row.Name, f.Path) {
		return fsm.Version{}, notFound("there is no file %q in library %s", truncate(from, 256), row.Name)
	}
	return versionOf(f, revision)
}
