package files

import (
	"cmp"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/excerpt"
	"github.com/ushercluster/usher/agent/library"
	"github.com/ushercluster/usher/agent/library/content"
	"github.com/ushercluster/usher/agent/library/folder"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

func listFiles(c *rest.Call) (api.List[api.File], error) {
	w, err := c.ParsePage()
	if err != nil {
		return api.List[api.File]{}, err
	}
	deleted, err := c.BoolParam("deleted")
	if err != nil {
		return api.List[api.File]{}, err
	}
	past, err := c.BoolParam("past")
	if err != nil {
		return api.List[api.File]{}, err
	}
	v, err := c.Read()
	if err != nil {
		return api.List[api.File]{}, err
	}
	row, err := FindLibrary(v, c.Request.PathValue("name"))
	if err != nil {
		return api.List[api.File]{}, err
	}
	at, err := listedTime(c, v, row, past || deleted)
	if err != nil {
		return api.List[api.File]{}, err
	}
	out, last := api.List[api.File]{Items: []api.File{}}, ""
	for f := range v.FilesBelow(row.ID(), library.PathOf(row.Name, c.Param("prefix")), w.After) {
		if !c.Caller.Scope.IncludesFile(row.Name, f.Path) {
			continue
		}
		some := listedVersions(v, row, f, at, past, deleted)
		if len(some) == 0 {
			continue
		}
		if len(out.Items) >= w.Limit { // The limit is checked only between files, so that all versions of a file stay on one page.
			out.Next = rest.CursorOf(last)
			break
		}
		last = f.Path
		out.Items = append(out.Items, some...)
	}
	return out, nil
}

// listedTime returns the parameter at, or zero if there is none. It fails if the library may have had files then that have left no trace.
func listedTime(c *rest.Call, v fsm.View, row *fsm.Library, others bool) (time.Time, error) {
	at, err := c.TimeParam("at")
	switch purged := v.Retention(row).Purged.Time(); {
	case err != nil || at.IsZero():
		return at, err
	case others:
		return at, rest.Invalid("the parameter at cannot be combined with past or deleted", "")
	case at.Before(row.At.Time()):
		return at, rest.Invalid("library "+row.Name+" did not exist yet at that time", "")
	case at.Before(purged):
		return at, rest.NewProblem(http.StatusConflict, api.CodeConflict,
			"library "+row.Name+" no longer has the files that were deleted until "+purged.Add(time.Second).UTC().Format(time.RFC3339),
			"choose a later time, or restore a backup with usher library restore --replace")
	case at.After(v.At()): // Nothing has changed since, and a stamp cannot hold every time.
		return v.At(), nil
	}
	return at, nil
}

// listedVersions returns the entries of one file in a listing.
func listedVersions(v fsm.View, row *fsm.Library, f *fsm.File, at time.Time, past, deleted bool) (out []api.File) {
	if !at.IsZero() {
		switch version, known := f.VersionAt(fsm.StampOf(at)); {
		case !known:
			return []api.File{{Library: row.Name, Path: f.Path, Gone: true, Nodes: []api.Ref{}}}
		case !version.Deleted:
			then := fileOf(v, row, f, version)
			then.TimeGone = version.Until != 0 && version.Until <= fsm.StampOf(at)
			return []api.File{then}
		}
		return nil
	}
	if version, there := f.Present(); !there && deleted {
		out = append(out, fileOf(v, row, f, version))
	}
	for _, version := range versionsOf(f, past) {
		out = append(out, fileOf(v, row, f, version))
	}
	return out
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
		Library: l.Name, Path: f.Path, Revision: version.Revision, Deleted: version.Deleted,
		Executable: version.Executable, Open: version.Open,
		Size:    version.Size,
		Changed: version.Changed.Time(), At: version.At.Time(), By: version.By, Run: version.Fence, Nodes: []api.Ref{},
	}
	if !version.Deleted {
		out.Content = content.ID(version.Content).String()
	}
	if version.Revision == f.Modified {
		out.Row = rest.RowOf(f.Meta)
	}
	for _, c := range v.Carriers(l.ID()) {
		if slices.Contains(version.Disks, c.Number) {
			out.Nodes = append(out.Nodes, rest.RefOf(v, c.Node))
		}
	}
	return out
}

// fileIn returns the file in the request path. A file outside the caller's scope is reported as not found.
func fileIn(c *rest.Call, v fsm.View) (*fsm.Library, *fsm.File, error) {
	row, err := FindLibrary(v, c.Request.PathValue("name"))
	if err != nil {
		return nil, nil, err
	}
	path := library.PathOf(row.Name, c.Request.PathValue("path"))
	f := v.File(row.ID(), path)
	if f == nil || !c.Caller.Scope.IncludesFile(row.Name, path) {
		p := rest.NotFound("there is no file %q in library %s", excerpt.Of(path, 256), row.Name)
		if as := v.FileInAnyCase(row.ID(), path); as != nil && c.Caller.Scope.IncludesFile(row.Name, as.Path) {
			p.Next = "did you mean " + as.Path + "?"
		}
		return row, nil, p
	}
	return row, f, nil
}

func (h *handlers) showFile(c *rest.Call, v fsm.View) (api.FileVersions, error) {
	row, f, err := fileIn(c, v)
	if err != nil {
		return api.FileVersions{}, err
	}
	out := api.FileVersions{Items: []api.File{}}
	for _, version := range f.Versions() {
		out.Items = append(out.Items, fileOf(v, row, f, version))
	}
	for node, all := range h.Files.SetAside(c.Ctx, row.ID(), f.Path) {
		for _, a := range all {
			out.Aside = append(out.Aside, api.ConflictFile{Node: rest.RefOf(v, node), Kept: a.Kept, At: a.At, Size: a.Size})
		}
	}
	slices.SortFunc(out.Aside, func(a, b api.ConflictFile) int { return cmp.Or(b.At.Compare(a.At), cmp.Compare(a.Kept, b.Kept)) })
	return out, nil
}

// browseLibrary lists the files and subfolders in a folder of a library, with totals for each subfolder. A search instead lists the
// matching files at any depth.
func browseLibrary(c *rest.Call) (api.List[api.Entry], error) {
	q, err := c.ParseFind()
	if err != nil {
		return api.List[api.Entry]{}, err
	}
	deleted, err := c.BoolParam("deleted")
	if err != nil {
		return api.List[api.Entry]{}, err
	}
	v, err := c.Read()
	if err != nil {
		return api.List[api.Entry]{}, err
	}
	row, err := FindLibrary(v, c.Request.PathValue("name"))
	if err != nil {
		return api.List[api.Entry]{}, err
	}
	dir := library.PathOf(row.Name, strings.Trim(c.Param("folder"), "/"))
	if dir != "" {
		dir += "/"
	}
	var all []*api.Entry
	for f := range v.FilesBelow(row.ID(), dir, "") {
		if !q.Matches(nameBelow(f.Path, len(dir))) { // Filter first, to avoid decoding the file's versions.
			continue
		}
		version, there := f.Present()
		if !there && !deleted || !c.Caller.Scope.IncludesFile(row.Name, f.Path) {
			continue
		}
		one := api.Entry{
			Path: f.Path, Files: 1, Size: version.Size, At: version.At.Time(), By: version.By, Revision: version.Revision, Deleted: !there,
		}
		if below, _, is := strings.Cut(f.Path[len(dir):], "/"); is && len(q.Words) == 0 {
			one.Path, one.Folder, one.Deleted = f.Path[:len(dir)+len(below)+1], true, false
		}
		if folder.IsDirEntry(f.Path) { // A directory entry makes its folder visible, but is not a file.
			if !one.Folder {
				continue
			}
			one.Files = 0
		}
		// The files of a folder are adjacent, so only the previous entry can be the folder to which this file is added.
		if n := len(all); one.Folder && n > 0 && samePath(all[n-1].Path, one.Path) {
			of := all[n-1]
			of.Files, of.Size = of.Files+one.Files, of.Size+one.Size
			if one.At.After(of.At) {
				of.At, of.By, of.Revision = one.At, one.By, one.Revision
			}
			continue
		}
		all = append(all, new(one))
	}
	return rest.Find(q, all, entryFinder(len(dir)), func(e *api.Entry) api.Entry { return *e })
}

func samePath(a, b string) bool { return a == b || fsm.FoldPath(a) == fsm.FoldPath(b) }

// nameBelow returns what follows the first n bytes of a library's path, which are a folder, with the names that its writer has chosen.
func nameBelow(path string, n int) string {
	original := folder.Original(path)
	for range strings.Count(path[:n], "/") {
		_, original, _ = strings.Cut(original, "/")
	}
	return original
}

func entryFinder(dir int) rest.Finder[*api.Entry] {
	name := func(e *api.Entry) string { // folders first
		if e.Folder {
			return "0" + fsm.FoldPath(folder.Original(e.Path))
		}
		return "1" + fsm.FoldPath(folder.Original(e.Path))
	}
	return rest.Finder[*api.Entry]{
		Key: func(e *api.Entry) string { return fsm.FoldPath(e.Path) }, Text: func(e *api.Entry) string { return nameBelow(e.Path, dir) },
		States: func(*api.Entry, func(string)) {},
		Columns: map[string]func(*api.Entry) string{
			"name": name, "size": func(e *api.Entry) string { return rest.NumberKey(e.Size) }, "published": func(e *api.Entry) string {
				return rest.TimeKey(e.At)
			},
		},
	}
}

const (
	missingBatch = 1_000  // number of versions in one query to the nodes
	missingPage  = 20_000 // number of versions checked per page, even if few of them are missing
)

// listMissingFiles lists the file versions that no reachable node has. They are lost unless an unreachable node or a backup has
// them.
func (h *handlers) listMissingFiles(c *rest.Call) (api.List[api.File], error) {
	w, err := c.ParsePage()
	if err != nil {
		return api.List[api.File]{}, err
	}
	past, err := c.BoolParam("past")
	if err != nil {
		return api.List[api.File]{}, err
	}
	v, err := c.Read()
	if err != nil {
		return api.List[api.File]{}, err
	}
	row, err := FindLibrary(v, c.Request.PathValue("name"))
	if err != nil {
		return api.List[api.File]{}, err
	}
	s := missingSearch{c: c, files: h.Files, view: v, row: row, out: api.List[api.File]{Items: []api.File{}}}
	last, seen := "", 0
	for f := range v.FilesBelow(row.ID(), "", w.After) {
		if !c.Caller.Scope.IncludesFile(row.Name, f.Path) {
			continue
		}
		if len(s.out.Items) >= w.Limit || seen >= missingPage {
			s.out.Next = rest.CursorOf(last)
			break
		}
		last = f.Path
		for _, version := range versionsOf(f, past) {
			s.batch = append(s.batch, fileVersion{f, version})
			seen++
		}
		if len(s.batch) >= missingBatch {
			if err := s.flush(); err != nil {
				return s.out, err
			}
		}
	}
	err = s.flush()
	s.cut(w.Limit)
	return s.out, err
}

// missingSearch checks in batches which file versions no node has.
type missingSearch struct {
	files Files
	c     *rest.Call
	view  fsm.View
	row   *fsm.Library
	batch []fileVersion
	out   api.List[api.File]
}

type fileVersion struct {
	file    *fsm.File
	version fsm.Version
}

// flush queries the nodes about the current batch, adds the missing versions to the result, and empties the batch.
func (s *missingSearch) flush() error {
	if len(s.batch) == 0 {
		return nil
	}
	contents := make([]fsm.Content, len(s.batch))
	for i := range s.batch {
		contents[i] = s.batch[i].version.Content
	}
	missing, silent, err := s.files.Missing(s.c.Ctx, s.row.ID(), contents)
	if err != nil {
		return ProblemOf(s.c, s.row, err)
	}
	for _, b := range s.batch {
		if missing[b.version.Content] {
			s.out.Items = append(s.out.Items, fileOf(s.view, s.row, b.file, b.version))
		}
	}
	s.batch = s.batch[:0]
	s.addSilent(silent)
	return nil
}

func (s *missingSearch) addSilent(nodes []peer.ID) {
	for _, id := range nodes {
		if r := rest.RefOf(s.view, id); !slices.Contains(s.out.Missing, r) {
			s.out.Missing = append(s.out.Missing, r)
		}
	}
	slices.SortFunc(s.out.Missing, func(a, b api.Ref) int { return cmp.Compare(a.Name, b.Name) })
}

// cut truncates the page at limit, but keeps the versions of one file together.
func (s *missingSearch) cut(limit int) {
	all := s.out.Items
	for limit < len(all) && all[limit].Path == all[limit-1].Path {
		limit++
	}
	if limit < len(all) {
		s.out.Items, s.out.Next = all[:limit], rest.CursorOf(all[limit-1].Path)
	}
}
