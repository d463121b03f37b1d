package files

import (
	"maps"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/engine/apps"
	"github.com/ushercluster/usher/fsm"
)

// This file adds apps.ReadOnlyFile to each deployment, and to each new app that is uploaded as files. See ADR 0139 and 0168.

// levelNewApps is the feature level from which uploads are marked. Below it, the result would depend on which node gets the request.
const levelNewApps = 17

// readOnlyMarks returns the changes that add that file to the named apps. It returns none while an engine would ignore the file, because
// that engine would start an app now, and might fail to after its own upgrade, when no author is watching.
func (h *handlers) readOnlyMarks(c *rest.Call, row *fsm.Library, names ...string) (marks []fsm.FileChange, _ error) {
	if len(names) == 0 || !h.EnginesKnowReadOnly(c) {
		return nil, nil
	}

	id, size, err := h.Files.Upload(row.ID(), strings.NewReader(apps.ReadOnlyContent), int64(len(apps.ReadOnlyContent)))
	for _, app := range names {
		marks = append(marks, fsm.FileChange{Path: app + "/" + apps.ReadOnlyFile, Content: id, Size: size, Changed: fsm.StampOf(c.Now())})
	}
	return marks, filesProblem(c, row, err)
}

// withReadOnlyMark returns the files of a deployment with the mark. That replaces the one which a downloaded app has.
func (h *handlers) withReadOnlyMark(c *rest.Call, f appFolder, files []fsm.FileChange) ([]fsm.FileChange, error) {
	marks, err := h.readOnlyMarks(c, f.library, f.name)
	isReplaced := func(x fsm.FileChange) bool { return len(marks) > 0 && x.Path == marks[0].Path }
	return append(slices.DeleteFunc(files, isReplaced), marks...), err
}

// publishUploads is like publishKeeping, but also marks the apps that the changes create. copies are the paths of the changes whose content
// comes from another file or version.
func (h *handlers) publishUploads(
	c *rest.Call, row *fsm.Library, changes []fsm.FileChange, named, copies []string, report progressFunc,
) (api.Published, error) {
	marks, err := h.readOnlyMarks(c, row, newApps(c, c.Backend().View(), row, changes, copies)...)

	// A full part of a large upload has no room for them.
	if err == nil && len(marks) > 0 && len(marks)+len(changes) > fsm.MaxPublished {
		_, err = h.publish(c, row, marks, report)
		marks = nil
	}
	if err != nil {
		return api.Published{}, err
	}

	out, err := h.publishKeeping(c, row, append(marks, changes...), named, report)
	if err == nil {
		out.Files, out.Bytes = out.Files-len(marks), out.Bytes-int64(len(marks)*len(apps.ReadOnlyContent))
	}
	return out, err
}

// newApps returns the apps that changes create. An app that is moved or restored is not new, and neither is one that brings its mark.
func newApps(c *rest.Call, v fsm.View, row *fsm.Library, changes []fsm.FileChange, copies []string) []string {
	isRestore := c.Request.Header.Get(api.HeaderRestore) != ""
	if row.Name != api.AppsLibrary || isRestore || v.FeatureLevel() < levelNewApps {
		return nil
	}

	uploaded, known := map[string]bool{}, map[string]bool{}
	for _, path := range copies {
		app, _, _ := strings.Cut(path, "/")
		known[app] = true
	}
	for _, change := range changes {
		app, file, _ := strings.Cut(change.Path, "/")
		known[app] = known[app] || file == apps.ReadOnlyFile
		if file != "" && !change.Deleted {
			uploaded[app] = true
		}
	}

	return slices.DeleteFunc(slices.Sorted(maps.Keys(uploaded)), func(app string) bool {
		mayMark := apps.CheckName(app) == nil && c.Caller.Scope.IncludesFile(row.Name, app+"/"+apps.ReadOnlyFile)
		return known[app] || !mayMark || slices.ContainsFunc(appFolderIn(v, app).rows, isPresent)
	})
}
