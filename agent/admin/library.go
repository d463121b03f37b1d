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

// Files are this node's copies of libraries.
type Files interface {
	Upload(library uint64, from io.Reader, size int64) (fsm.Content, int64, error)
	Open(ctx context.Context, library uint64, id fsm.Content, size int64) (*os.File, error)
	Publish(ctx context.Context, library uint64, changes []fsm.FileChange, commit library.Commit, tell func(library.Progress)) (library.Published, error)
	Confirm(library string, putBack bool) error
	Status(library uint64) (library.Status, error)
	Missing(ctx context.Context, library uint64, all []fsm.Content) (missing map[fsm.Content]bool, silent []peer.ID, err error)
	SetAside(ctx context.Context, library uint64, path string) map[peer.ID][]folder.Aside
}

func libraryRoutes() []route {
	const tables = fsm.InLibraries | fsm.InFiles | fsm.InNodes
	const one = "/v1/libraries/{name}"
	few := withQuery("carriers", "at most so many of a library: the node that answers, then those that are behind; without it all")
	return []route{
		readRoute("/v1/libraries", fsm.RoleViewer, "The libraries", listLibraries, withFallback, withTables(tables), withPages, few),
		readRoute(one, fsm.RoleViewer, "One library, and how far its copies are", showLibrary, withFallback, withTables(tables), few),
		writeRoute(http.MethodPut, one, fsm.KindPutLibrary, "Create or change a library", putLibrary, withCondition, withOptionalBody),
		writeRoute(http.MethodDelete, one, fsm.KindRemoveLibrary, "Remove a library; its files stay in the folders", removeLibrary, withCondition),
		writeRoute(http.MethodPost, one+"/clean", fsm.KindCleanFiles, "Forget past versions of files", cleanLibrary),
		actionRoute(http.MethodPost, one+"/confirm", fsm.RoleAdmin, "Let this node use a folder that it left alone, or delete what is gone from one", confirmFolder, withOptionalBody),
		readRoute(one+"/folder", fsm.RoleOperator, "This node's own copy: what is missing, and what was set aside", showFolder, withFallback),
		readRoute(one+"/files", fsm.RoleViewer, "The files of a library", listFiles, withScope, withFallback, withTables(tables), withPages,
			withQuery("prefix", "only those whose paths begin with this"), withQuery("deleted", "deleted ones, too"),
			withQuery("past", "past versions, too, each behind the one that replaced it")),
		readRoute(one+"/browse", fsm.RoleViewer, "A folder of a library: its files, and its folders with what is below them", browseLibrary, withScope, withFallback, withTables(tables), withFind("name", "size", "published"),
			withQuery("folder", "path of the folder; a search finds files in all folders below it"), withQuery("deleted", "deleted files, too")),
		readRoute(one+"/missing", fsm.RoleViewer, "Versions of files whose bytes no node has that answers", listMissingFiles, withScope, withFallback, withTables(tables), withPages,
			withQuery("past", "past versions, too")),
		readRoute(one+"/files/{path...}", fsm.RoleViewer, "The versions of a file, the newest first", showFile, withScope, withFallback, withTables(tables)),
		fileRoute(http.MethodGet, one+"/content/{path...}", "A file's bytes", serveFile, withQuery("revision", "of a past version, instead of the present one")),
		fileRoute(http.MethodPut, one+"/content/{path...}", "Create or replace a file with the body", putFile, withCondition),
		fileRoute(http.MethodDelete, one+"/content/{path...}", "Delete a file; its past versions stay for a while", deleteFile, withCondition),
		fileRoute(http.MethodPost, one+"/uploads", "Send bytes that a change will use", uploadFile),
		fileRoute(http.MethodPost, one+"/changes", "Change files together, or none of them", changeFiles, withQuery("progress", "answer with lines that say how far it is")),
	}
}

// fileRoute is a route whose bodies are files: they have no limit of size, nor of time while bytes come.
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
	most, err := c.intParam("carriers", fsm.MaxNodes)
	if err != nil {
		return api.List[api.Library]{}, err
	}
	v, err := c.read()
	if err != nil {
		return api.List[api.Library]{}, err
	}
	alive := c.alive()
	return listOf(w, v.Libraries(), func(l *fsm.Library) string { return l.Name }, func(l *fsm.Library) api.Library {
		return withFewCarriers(libraryOf(v, l, alive), int(most), c.self())
	}), nil
}

func showLibrary(c *call) (api.Library, error) {
	most, err := c.intParam("carriers", fsm.MaxNodes)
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
	return withFewCarriers(libraryOf(v, row, c.alive()), int(most), c.self()), nil
}

func libraryIn(v fsm.View, name string) (*fsm.Library, error) {
	if row := v.Library(name); row != nil {
		return row, nil
	}
	p := notFound("there is no library %q", truncate(name, 64))
	p.Next = "usher library list shows the names"
	return nil, p
}

// library is the one that a request names. After a start this node's state may be too old to have it.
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

// alive are the nodes that gossip sees.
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
		// A node says at once when something is missing, and only now and then that nothing is.
		n := api.Carrier{Node: refOf(v, c.Node), Folder: c.Folder, Complete: c.Missing == 0 && c.Stopped() == "", Missing: c.Missing, Problem: c.Stopped(), At: c.At.Time()}
		var texts []string
		for _, w := range c.Warnings() {
			texts = append(texts, w.Text)
		}
		n.Warning = strings.Join(texts, "; ")
		if !alive[c.Node] && c.Complete < l.Latest {
			n.Complete, n.Problem = false, cmp.Or(n.Problem, "the node does not answer, and lacks the latest changes")
		}
		out.Carriers = append(out.Carriers, n)
	}
	for _, n := range v.Nodes() {
		if library.Carries(l, n, false) && !reported[n.ID] {
			soon := api.Carrier{Node: api.Ref{ID: n.ID, Name: n.Name}}
			if !alive[n.ID] {
				soon.Problem = "the node does not answer"
			}
			out.Carriers = append(out.Carriers, soon)
		}
	}
	slices.SortFunc(out.Carriers, byCarrierName)
	for i := range out.Carriers {
		if out.Carriers[i].Complete {
			out.Whole++
		} else {
			out.Behind++
		}
	}
	return out
}

func byCarrierName(a, b api.Carrier) int { return byName(a.Node, b.Node) }

// withFewCarriers keeps this node, then those that are behind, then others. With most 0 it keeps all.
func withFewCarriers(l api.Library, most int, self peer.ID) api.Library {
	if most == 0 || len(l.Carriers) <= most {
		return l
	}
	var own, behind, whole []api.Carrier
	for _, c := range l.Carriers {
		switch {
		case c.Node.ID == self:
			own = append(own, c)
		case !c.Complete && len(behind) < most:
			behind = append(behind, c)
		case c.Complete && len(whole) < most:
			whole = append(whole, c)
		}
	}
	l.Carriers = slices.Concat(own, behind, whole)[:most]
	slices.SortFunc(l.Carriers, byCarrierName)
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
		return api.Cleaned{}, invalid("older cannot be negative", "")
	}
	before := fsm.StampOf(c.now().Add(-time.Duration(in.Older)))
	var out api.Cleaned
	var paths []string
	send := func() error {
		if len(paths) == 0 || in.Dry {
			return nil
		}
		c.renewBound()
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

// includesFile reports whether a file is in scope: the patterns of documents are those of LIBRARY/PATH.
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
		if len(out.Items) >= w.limit { // a file's versions are not torn apart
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

// versionsOf are those versions of a file that have bytes: the present one, and with past the others.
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

// fileIn finds a file of the request that its caller may know of.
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

// serveFile sends a file so that no browser ever shows it as a page of the console.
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

// slowWriter lets an answer take as long as somebody reads it.
type slowWriter struct {
	http.ResponseWriter
	stream *streamWriter
}

// Write implements io.Writer.
func (w slowWriter) Write(b []byte) (int, error) { return w.stream.Write(b) }

// versionOf is a version by its revision; "" is the present one.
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

// filesProblem explains what a node's copy of a library cannot do.
func (c *call) filesProblem(row *fsm.Library, err error) error {
	if err == nil {
		return nil
	}
	var full *folder.SpaceError
	switch {
	case errors.As(err, &full):
		return problem(http.StatusInsufficientStorage, api.CodeNoSpace, err.Error(), "")
	case errors.Is(err, library.ErrNotHere):
		return problem(http.StatusMisdirectedRequest, api.CodeNotCarrier, err.Error(), otherCarriers(c.s.cfg.Backend.View(), row))
	case errors.Is(err, library.ErrNobodyHas):
		return problem(http.StatusServiceUnavailable, api.CodeUnreachable, err.Error(), "start the nodes that had it: usher file history")
	case errors.Is(err, library.ErrFewDisks):
		return problem(http.StatusServiceUnavailable, api.CodeUnreachable, err.Error(), "start more nodes that carry it: usher library status "+row.Name)
	}
	return err
}

// otherCarriers says who has what this node does not.
func otherCarriers(v fsm.View, row *fsm.Library) string {
	var names []string
	for _, c := range v.Carriers(row.ID()) {
		if c.Stopped() == "" {
			names = append(names, refOf(v, c.Node).Name)
		}
	}
	slices.Sort(names)
	if len(names) == 0 {
		return "no node has one yet: usher library status " + row.Name
	}
	return "ask a node that has one: " + strings.Join(names[:min(len(names), 5)], ", ")
}

// uploadReader reads an upload: there is no limit but that something comes.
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

// target is the library and the path of a change to one file. What is out of scope is refused before anything is sent.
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

// publish carries changes out in the caller's name.
func (c *call) publish(row *fsm.Library, changes []fsm.FileChange, tell func(library.Progress)) (api.Published, error) {
	for i := range changes {
		if err := ignored(row, changes[i].Path); err != nil {
			return api.Published{}, err
		}
	}
	commit := func(_ context.Context, p fsm.Publication) (fsm.Result, error) {
		c.renewBound() // waiting for copies may have taken long
		return c.propose(&fsm.PublishFiles{Library: row.Name, Publication: p})
	}
	out, err := c.s.cfg.Files.Publish(c.ctx, row.ID(), changes, commit, tell)
	if err != nil {
		return api.Published{}, c.filesProblem(row, err)
	}
	return api.Published{Files: out.Files, Bytes: out.Bytes, Nodes: refsOf(c.view, out.Nodes), Copies: out.Copies, At: out.Revision}, nil
}

func ignored(row *fsm.Library, path string) error {
	if rules.Ignores(row.Ignore, path) {
		return invalid(fmt.Sprintf("library %s takes no file %s", row.Name, truncate(path, 256)), "see ignore in usher library show")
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

// maxChangesBody has room for fsm.MaxPublished changes.
const maxChangesBody = 16 << 20

// publishWithProgress answers with lines. The status is sent before the outcome is known.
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

// lineWriter sends each line at once. The client may have gone: the changes go on.
type lineWriter struct {
	c   *call
	enc *json.Encoder
}

func (w lineWriter) write(line api.PublishLine) {
	if w.enc.Encode(line) == nil {
		_ = http.NewResponseController(w.c.w).Flush()
	}
}

// changesOf turns what a caller asks for into changes of the state.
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
		return nil, nil, invalid(fmt.Sprintf("%d changes: 1 to %d can take effect together", len(in.Changes), fsm.MaxPublished), "")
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
		return out, invalid(fmt.Sprintf("%s: %q is no etag", out.Path, truncate(in.Etag, 64)), "use the file's etag, or *")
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
		return out, invalid(out.Path+": give one of content, from and delete", "")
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
		return out, invalid(out.Path+": "+err.Error(), "use content of an upload")
	}
	out.Content = fsm.Content(id)
	return out, nil
}

// sourceOf is the version that PATH or PATH@REVISION names.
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

// noFiles is for an agent without libraries.
type noFiles struct{}

func (noFiles) Upload(uint64, io.Reader, int64) (fsm.Content, int64, error) {
	return fsm.Content{}, 0, library.ErrNotHere
}

func (noFiles) Open(context.Context, uint64, fsm.Content, int64) (*os.File, error) {
	return nil, library.ErrNotHere
}

func (noFiles) Publish(context.Context, uint64, []fsm.FileChange, library.Commit, func(library.Progress)) (library.Published, error) {
	return library.Published{}, library.ErrNotHere
}

func (noFiles) Confirm(string, bool) error { return library.ErrNotHere }

func (noFiles) Status(uint64) (library.Status, error) { return library.Status{}, library.ErrNotHere }

func (noFiles) Missing(context.Context, uint64, []fsm.Content) (map[fsm.Content]bool, []peer.ID, error) {
	return nil, nil, library.ErrNotHere
}

func (noFiles) SetAside(context.Context, uint64, string) map[peer.ID][]folder.Aside { return nil }
