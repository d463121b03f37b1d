package files

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"mime"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/excerpt"
	"github.com/ushercluster/usher/agent/library"
	"github.com/ushercluster/usher/agent/library/content"
	"github.com/ushercluster/usher/agent/library/folder"
	"github.com/ushercluster/usher/fsm"
)

// serveFile sends a file as a download, so that a browser never renders it with the console's origin.
func (h *handlers) serveFile(c *rest.Call) {
	v, err := c.Read()
	if err != nil {
		c.Fail(err)
		return
	}
	row, f, err := fileIn(c, v)
	if err != nil {
		c.Fail(err)
		return
	}
	version, err := versionOf(f, c.Param("revision"))
	if err != nil {
		c.Fail(err)
		return
	}
	file, err := h.Files.Open(c.Ctx, row.ID(), version.Content, version.Size)
	if err != nil {
		c.Fail(ProblemOf(c, row, err))
		return
	}
	defer file.Close()
	c.SetHeaders("application/octet-stream")
	header := c.Writer.Header()
	name := folder.Original(f.Path) // The address may have the escaped name.
	header.Set("Content-Disposition", mime.FormatMediaType("attachment", map[string]string{"filename": name[strings.LastIndex(name, "/")+1:]}))
	header.Set("Content-Security-Policy", "sandbox; default-src 'none'")
	header.Set("X-Content-Type-Options", "nosniff")
	header.Set("ETag", `"`+strconv.FormatUint(version.Revision, 10)+`"`)
	http.ServeContent(slowWriter{c.Writer, &rest.StreamWriter{C: c}}, c.Request, "", version.Changed.Time(), file)
}

// slowWriter lets a response take any amount of time, as long as the client keeps reading.
type slowWriter struct {
	http.ResponseWriter
	stream *rest.StreamWriter
}

// Write implements io.Writer.
func (w slowWriter) Write(b []byte) (int, error) { return w.stream.Write(b) }

// versionOf returns the version of a file with the given revision, or the current version if revision is "".
func versionOf(f *fsm.File, revision string) (fsm.Version, error) {
	if revision == "" {
		if version, there := f.Present(); there {
			return version, nil
		}
		return fsm.Version{}, rest.NotFound("%s was deleted", f.Path)
	}
	for _, version := range f.Versions() {
		if strconv.FormatUint(version.Revision, 10) == revision && !version.Deleted {
			return version, nil
		}
	}
	return fsm.Version{}, rest.NotFound("%s has no version %s", f.Path, excerpt.Of(revision, 32))
}

// ProblemOf converts an error of the local replica to a problem with advice.
func ProblemOf(c *rest.Call, row *fsm.Library, err error) error {
	if err == nil {
		return nil
	}
	var full *folder.SpaceError
	switch {
	case errors.As(err, &full):
		return rest.NewProblem(http.StatusInsufficientStorage, api.CodeNoSpace,
			library.WithCleanAdvice(err, c.Backend().View(), row.ID()).Error(), "")
	case errors.Is(err, library.ErrOpening):
		return rest.NewProblem(http.StatusServiceUnavailable, api.CodeUnreachable,
			"this node is still opening its replica of library "+row.Name, "try again, or use another node")
	case errors.Is(err, library.ErrNotHere):
		return rest.NewProblem(http.StatusMisdirectedRequest, api.CodeNotCarrier, err.Error(), replicaAdvice(c.Backend().View(), row))
	case errors.Is(err, library.ErrNobodyHas):
		return rest.NewProblem(http.StatusServiceUnavailable, api.CodeUnreachable, err.Error(),
			"start the nodes that had the file; usher file history lists them")
	case errors.Is(err, library.ErrFewDisks):
		return rest.NewProblem(http.StatusServiceUnavailable, api.CodeUnreachable, err.Error(),
			"start more nodes that have a replica: usher library status "+row.Name)
	}
	return err
}

// replicaAdvice returns advice that names nodes with a working replica of the library.
func replicaAdvice(v fsm.View, row *fsm.Library) string {
	var names []string
	for _, c := range v.Carriers(row.ID()) {
		if c.Stopped() == "" {
			names = append(names, rest.RefOf(v, c.Node).Name)
		}
	}
	slices.Sort(names)
	if len(names) == 0 {
		return "no node has a replica yet: usher library status " + row.Name
	}
	return "use a node that has a replica: " + strings.Join(names[:min(len(names), 5)], ", ")
}

// uploadReader reads a request body of any size. It times out only if the client stops sending.
type uploadReader struct{ c *rest.Call }

// Read implements io.Reader.
func (u uploadReader) Read(b []byte) (int, error) {
	_ = http.NewResponseController(u.c.Writer).SetReadDeadline(time.Now().Add(rest.BodyTimeout))
	return u.c.Request.Body.Read(b)
}

func (h *handlers) upload(c *rest.Call, row *fsm.Library) (fsm.Content, int64, error) {
	id, size, err := h.Files.Upload(row.ID(), uploadReader{c}, c.Request.ContentLength)
	c.ClearReadDeadline()
	if err != nil {
		return id, size, ProblemOf(c, row, err)
	}
	return id, size, nil
}

func (h *handlers) uploadFile(c *rest.Call) {
	row, err := requestedLibrary(c)
	if err != nil {
		c.Fail(err)
		return
	}
	id, size, err := h.upload(c, row)
	c.Respond(&api.Upload{Content: content.ID(id).String(), Size: size}, err)
}

// targetFile returns the library and path for a change to one file. It rejects a path outside the caller's scope before the body is
// uploaded.
func targetFile(c *rest.Call) (*fsm.Library, string, error) {
	row, err := requestedLibrary(c)
	if err != nil {
		return nil, "", err
	}
	path := library.PathOf(row.Name, c.Request.PathValue("path"))
	if err := fsm.CheckPath(path); err != nil {
		return nil, "", err
	}
	if !c.Caller.Scope.IncludesFile(row.Name, path) {
		return nil, "", rest.OutOfScope(c.Caller.Scope, row.Name+"/"+excerpt.Of(path, 256))
	}
	return row, path, nil
}

func (h *handlers) putFile(c *rest.Call) {
	row, path, err := targetFile(c)
	if err != nil {
		c.Fail(err)
		return
	}
	id, size, err := h.upload(c, row)
	if err != nil {
		c.Fail(err)
		return
	}
	change := fsm.FileChange{Path: path, Content: id, Size: size, Changed: fsm.StampOf(c.Now()), If: c.Condition.Match}
	out, err := h.publishUploads(c, row, []fsm.FileChange{change}, nil, nil, nil)
	c.Respond(&out, err)
}

func (h *handlers) deleteFile(c *rest.Call) {
	row, path, err := targetFile(c)
	if err != nil {
		c.Fail(err)
		return
	}
	out, err := h.publishKeeping(c, row, []fsm.FileChange{{Path: path, Deleted: true, If: c.Condition.Match}}, []string{path}, nil)
	c.Respond(&out, err)
}

// publishUploads is like publishKeeping, but also marks the apps that the changes create. copies are the paths of the changes whose content
// comes from another file or version.
func (h *handlers) publishUploads(
	c *rest.Call, row *fsm.Library, changes []fsm.FileChange, named, copies []string, report ProgressFunc,
) (api.Published, error) {
	marks, err := h.Apps.MarkNewApps(c, row, changes, copies)

	// A full part of a large upload has no room for them.
	if err == nil && len(marks) > 0 && len(marks)+len(changes) > fsm.MaxPublished {
		_, err = h.Apps.Publish(c, row, marks, report)
		marks = nil
	}
	if err != nil {
		return api.Published{}, err
	}

	out, err := h.publishKeeping(c, row, append(marks, changes...), named, report)
	if err != nil {
		return out, err
	}

	for _, mark := range marks {
		out.Files--
		out.Bytes -= mark.Size
	}
	return out, nil
}

// publishKeeping is like Apps.Publish, but keeps the directories of the named files if tasks write there.
func (h *handlers) publishKeeping(
	c *rest.Call, row *fsm.Library, changes []fsm.FileChange, named []string, report ProgressFunc,
) (api.Published, error) {
	entries := library.EntriesToKeep(c.Backend().View(), row, changes, named, c.Now())
	out, err := h.Apps.Publish(c, row, append(entries, changes...), report)
	if err == nil {
		out.Files -= len(entries)
	}
	return out, err
}

// Commit publishes checked changes on behalf of the caller, together with the schedules that they give the scripts of apps.
func Commit(
	c *rest.Call, replicas Files, row *fsm.Library, changes []fsm.FileChange, refreshes []fsm.Refresh, report ProgressFunc,
) (api.Published, error) {
	commit := func(_ context.Context, p fsm.Publication) (fsm.Result, error) {
		c.RestartTimeout() // Waiting for the replicas may have used up the timeout.
		if len(refreshes) > 0 {
			return c.Propose(&fsm.PublishApps{Publication: p, Refreshes: refreshes})
		}
		return c.Propose(&fsm.PublishFiles{Library: row.Name, Publication: p})
	}
	out, err := replicas.Publish(c.Ctx, row.ID(), changes, commit, report)
	if err != nil {
		return api.Published{}, ProblemOf(c, row, err)
	}
	var open []api.OpenFile
	for _, o := range out.Open {
		open = append(open, api.OpenFile{Node: rest.RefOf(c.View, o.Node), Path: o.Path})
	}
	held := heldFiles(c, replicas, c.Backend().View(), row, out.Revision)
	held = slices.DeleteFunc(held, func(f api.HeldFile) bool { return f.Revision != out.Revision })
	return api.Published{
		Files: out.Files, Bytes: out.Bytes, Nodes: rest.RefsOf(c.View, out.Nodes), Copies: out.Copies, At: out.Revision, Open: open,
		Held: slices.CompactFunc(held, func(a, b api.HeldFile) bool { return a.Node == b.Node }),
	}, nil
}

// CheckNotIgnored refuses a path that the library ignores.
func CheckNotIgnored(row *fsm.Library, path string) error {
	if library.Ignores(row.Ignore, path) {
		return rest.Invalid(fmt.Sprintf("library %s ignores the file %s", row.Name, excerpt.Of(path, 256)),
			"usher library show lists its ignore patterns")
	}
	return nil
}

func (h *handlers) changeFiles(c *rest.Call) {
	lines, err := c.BoolParam("progress")
	if err != nil {
		c.Fail(err)
		return
	}
	var in api.FileChanges
	if err := c.DecodeLarge(&in, MaxChangesBody); err != nil {
		c.Fail(err)
		return
	}
	row, changes, err := changesOf(c, in)
	if err != nil {
		c.Fail(err)
		return
	}
	var named, copies []string
	for i, change := range in.Changes {
		if change.Delete && change.KeepDirectory {
			named = append(named, changes[i].Path)
		}
		if change.From != "" {
			copies = append(copies, changes[i].Path)
		}
	}
	if !lines {
		out, err := h.publishUploads(c, row, changes, named, copies, nil)
		c.Respond(&out, err)
		return
	}
	StreamPublication(c, func(report ProgressFunc) (api.Published, error) {
		return h.publishUploads(c, row, changes, named, copies, report)
	})
}

// MaxChangesBody is large enough for fsm.MaxPublished changes.
const MaxChangesBody = 16 << 20

// ProgressFunc receives the progress of a publication. It may be nil.
type ProgressFunc = func(library.Progress)

// StreamPublication calls publish, and streams its progress as JSON lines. The HTTP status is sent before the outcome is known.
func StreamPublication(c *rest.Call, publish func(ProgressFunc) (api.Published, error)) {
	c.SetHeaders("application/x-ndjson")
	lines := lineWriter{c, json.NewEncoder(&rest.StreamWriter{C: c})}
	out, err := publish(func(p library.Progress) {
		lines.write(api.PublishLine{
			Progress: &api.FileProgress{Files: p.Files, AllFiles: p.AllFiles, Bytes: p.Bytes, AllBytes: p.AllBytes},
		})
	})
	if err != nil {
		p := c.ProblemOf(err)
		c.LogRefusal(p)
		lines.write(api.PublishLine{Problem: p})
		return
	}
	out.Cautions = c.Cautions()
	lines.write(api.PublishLine{Published: &out})
}

// lineWriter flushes each line immediately. It ignores write errors, because publishing continues if the client disconnects.
type lineWriter struct {
	c   *rest.Call
	enc *json.Encoder
}

func (w lineWriter) write(line api.PublishLine) {
	if w.enc.Encode(line) == nil {
		_ = http.NewResponseController(w.c.Writer).Flush()
	}
}

// changesOf validates the requested changes and converts them for the state machine.
func changesOf(c *rest.Call, in api.FileChanges) (*fsm.Library, []fsm.FileChange, error) {
	v, err := c.Read()
	if err != nil {
		return nil, nil, err
	}
	row, err := FindLibrary(v, c.Request.PathValue("name"))
	if err != nil {
		return nil, nil, err
	}
	if len(in.Changes) == 0 || len(in.Changes) > fsm.MaxPublished {
		return nil, nil, rest.Invalid(fmt.Sprintf("the request has %d changes, but must have 1 to %d", len(in.Changes), fsm.MaxPublished),
			"")
	}
	out := make([]fsm.FileChange, len(in.Changes))
	for i, change := range in.Changes {
		if out[i], err = ChangeOf(c, v, row, change); err != nil {
			return nil, nil, err
		}
	}
	return row, out, nil
}

// ChangeOf validates a requested change and converts it for the state machine.
func ChangeOf(c *rest.Call, v fsm.View, row *fsm.Library, in api.FileChange) (fsm.FileChange, error) {
	out := fsm.FileChange{Path: library.PathOf(row.Name, in.Path), Deleted: in.Delete, Executable: in.Executable, Size: in.Size}
	if err := fsm.CheckPath(out.Path); err != nil {
		return out, err
	}
	if !c.Caller.Scope.IncludesFile(row.Name, out.Path) {
		return out, rest.OutOfScope(c.Caller.Scope, row.Name+"/"+excerpt.Of(out.Path, 256))
	}
	switch rev, err := strconv.ParseUint(in.Etag, 10, 64); {
	case in.Etag == "*":
		out.If = fsm.Absent
	case in.Etag != "" && (err != nil || rev == 0):
		return out, rest.Invalid(fmt.Sprintf("%s: %q is not an etag", out.Path, excerpt.Of(in.Etag, 64)), "use the file's etag, or *")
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
		return out, rest.Invalid(out.Path+": specify exactly one of content, from and delete", "")
	}
	if in.Delete {
		return out, nil
	}
	if out.Changed = fsm.StampOf(c.Now()); in.Changed != nil {
		out.Changed = fsm.StampOf(*in.Changed)
	}
	if in.From != "" {
		from, err := sourceOf(c, v, row, in.From)
		out.Content, out.Size, out.Executable, out.Changed = from.Content, from.Size, from.Executable, from.Changed
		return out, err
	}
	id, err := content.Parse(in.Content)
	if err != nil {
		return out, rest.Invalid(out.Path+": "+err.Error(), "use the content ID that the upload returned")
	}
	out.Content = fsm.Content(id)
	return out, nil
}

// sourceOf returns the version that PATH or PATH@REVISION refers to.
func sourceOf(c *rest.Call, v fsm.View, row *fsm.Library, from string) (fsm.Version, error) {
	path, revision := library.PathOf(row.Name, from), ""
	f := v.File(row.ID(), path)
	if i := strings.LastIndexByte(from, '@'); f == nil && i > 0 && i < len(from)-1 {
		path, revision = library.PathOf(row.Name, from[:i]), from[i+1:]
		f = v.File(row.ID(), path)
	}
	if f == nil || !c.Caller.Scope.IncludesFile(row.Name, f.Path) {
		return fsm.Version{}, rest.NotFound("there is no file %q in library %s", excerpt.Of(from, 256), row.Name)
	}
	return versionOf(f, revision)
}

// CheckTwins refuses a path if the library has the same name in its escaped or its plain form, because a folder has one file for both.
func CheckTwins(v fsm.View, row *fsm.Library, changes []fsm.FileChange) error {
	for _, change := range changes {
		twin := library.TwinOf(v, row.ID(), change.Path)
		deletes := func(c fsm.FileChange) bool { return c.Deleted && strings.HasPrefix(c.Path+"/", twin+"/") }
		if twin != "" && !change.Deleted && !slices.ContainsFunc(changes, deletes) {
			return rest.NewProblem(http.StatusConflict, api.CodeConflict,
				fmt.Sprintf("cannot write %.256q, because library %s has that name as %.256q", change.Path, row.Name, twin), "use that name")
		}
	}
	return nil
}
