package admin

import (
	"strings"

	"golang.org/x/text/unicode/norm"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/library/folder"
	"github.com/ushercluster/usher/fsm"
)

// browseLibrary lists the files and subfolders in a folder of a library, with totals for each subfolder. A search instead lists the
// matching files at any depth.
func browseLibrary(c *call) (api.List[api.Entry], error) {
	q, err := c.parseFind()
	if err != nil {
		return api.List[api.Entry]{}, err
	}
	deleted, err := c.boolParam("deleted")
	if err != nil {
		return api.List[api.Entry]{}, err
	}
	v, err := c.read()
	if err != nil {
		return api.List[api.Entry]{}, err
	}
	row, err := libraryIn(v, c.r.PathValue("name"))
	if err != nil {
		return api.List[api.Entry]{}, err
	}
	dir := strings.Trim(norm.NFC.String(c.param("folder")), "/")
	if dir != "" {
		dir += "/"
	}
	var all []*api.Entry
	for f := range v.FilesBelow(row.ID(), dir, "") {
		if !q.matches(f.Path[len(dir):]) { // Filter first, to avoid decoding the file's versions.
			continue
		}
		version, there := f.Present()
		if !there && !deleted || !c.caller.scope.includesFile(row.Name, f.Path) {
			continue
		}
		one := api.Entry{Path: f.Path, Files: 1, Size: version.Size, At: version.At.Time(), By: version.By, Revision: version.Revision, Deleted: !there}
		if below, _, is := strings.Cut(f.Path[len(dir):], "/"); is && len(q.words) == 0 {
			one.Path, one.Folder, one.Deleted = f.Path[:len(dir)+len(below)+1], true, false
		}
		if folder.IsDirEntry(f.Path) { // A directory entry makes its folder visible, but is not a file.
			if !one.Folder {
				continue
			}
			one.Files = 0
		}
		if n := len(all); one.Folder && n > 0 && samePath(all[n-1].Path, one.Path) { // The files of a folder are adjacent.
			of := all[n-1]
			of.Files, of.Size = of.Files+one.Files, of.Size+one.Size
			if one.At.After(of.At) {
				of.At, of.By, of.Revision = one.At, one.By, one.Revision
			}
			continue
		}
		all = append(all, new(one))
	}
	return find(q, all, entryFinder(len(dir)), func(e *api.Entry) api.Entry { return *e })
}

func samePath(a, b string) bool { return a == b || fsm.FoldPath(a) == fsm.FoldPath(b) }

func entryFinder(folder int) finder[*api.Entry] {
	name := func(e *api.Entry) string { // folders first
		if e.Folder {
			return "0" + fsm.FoldPath(e.Path)
		}
		return "1" + fsm.FoldPath(e.Path)
	}
	return finder[*api.Entry]{
		key: func(e *api.Entry) string { return fsm.FoldPath(e.Path) }, text: func(e *api.Entry) string { return e.Path[folder:] }, states: func(*api.Entry, func(string)) {},
		columns: map[string]func(*api.Entry) string{
			"name": name, "size": func(e *api.Entry) string { return numberKey(e.Size) }, "published": func(e *api.Entry) string { return timeKey(e.At) },
		},
	}
}
