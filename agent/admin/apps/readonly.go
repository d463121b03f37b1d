package apps

import (
	"maps"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/admin/files"
	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/api"
	appengine "github.com/ushercluster/usher/agent/engine/apps"
	"github.com/ushercluster/usher/fsm"
)

// This file adds appengine.ReadOnlyFile to each deployment, and to each new app that is uploaded as files. See ADR 0139 and 0168.

// readOnlyMarks returns the changes that add that file to the named apps. It returns none while an engine would ignore the file, because
// that engine would start an app now, and might fail to after its own upgrade, when no author is watching.
func (h *Service) readOnlyMarks(c *rest.Call, row *fsm.Library, names ...string) (marks []fsm.FileChange, _ error) {
	if len(names) == 0 || !h.enginesKnowReadOnly(c) {
		return nil, nil
	}

	id, size, err := h.Files.Upload(row.ID(), strings.NewReader(appengine.ReadOnlyContent), int64(len(appengine.ReadOnlyContent)))
	for _, app := range names {
		marks = append(marks, fsm.FileChange{Path: app + "/" + appengine.ReadOnlyFile, Content: id, Size: size, Changed: fsm.StampOf(c.Now())})
	}
	return marks, files.ProblemOf(c, row, err)
}

// withReadOnlyMark returns the files of a deployment with the mark. That replaces the one which a downloaded app has.
func (h *Service) withReadOnlyMark(c *rest.Call, f appFolder, code []fsm.FileChange) ([]fsm.FileChange, error) {
	marks, err := h.readOnlyMarks(c, f.library, f.name)
	isReplaced := func(x fsm.FileChange) bool { return len(marks) > 0 && x.Path == marks[0].Path }
	return append(slices.DeleteFunc(code, isReplaced), marks...), err
}

// MarkNewApps implements files.Apps.
func (h *Service) MarkNewApps(c *rest.Call, row *fsm.Library, changes []fsm.FileChange, copies []string) ([]fsm.FileChange, error) {
	return h.readOnlyMarks(c, row, newApps(c, c.Backend().View(), row, changes, copies)...)
}

// newApps returns the apps that changes create. An app that is moved or restored is not new, and neither is one that brings its mark.
func newApps(c *rest.Call, v fsm.View, row *fsm.Library, changes []fsm.FileChange, copies []string) []string {
	isRestore := c.Request.Header.Get(api.HeaderRestore) != ""
	if row.Name != api.AppsLibrary || isRestore {
		return nil
	}

	uploaded, known := map[string]bool{}, map[string]bool{}
	for _, path := range copies {
		app, _, _ := strings.Cut(path, "/")
		known[app] = true
	}
	for _, change := range changes {
		app, file, _ := strings.Cut(change.Path, "/")
		known[app] = known[app] || file == appengine.ReadOnlyFile
		if file != "" && !change.Deleted {
			uploaded[app] = true
		}
	}

	return slices.DeleteFunc(slices.Sorted(maps.Keys(uploaded)), func(app string) bool {
		mayMark := appengine.CheckName(app) == nil && c.Caller.Scope.IncludesFile(row.Name, app+"/"+appengine.ReadOnlyFile)
		return known[app] || !mayMark || slices.ContainsFunc(appFolderIn(v, app).rows, isPresent)
	})
}
