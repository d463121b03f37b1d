package files

import (
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/engine/apps"
	"github.com/ushercluster/usher/agent/library/content"
	"github.com/ushercluster/usher/fsm"
)

// This file has what the API adds to the files that a caller deploys.

// additions returns the changes that complete a deployment of files.
func (h *handlers) additions(c *rest.Call, f appFolder, files []fsm.FileChange) ([]fsm.FileChange, error) {
	added, err := h.resumedHistory(c, f, files)

	mark := f.name + "/" + apps.ReadOnlyFile
	isMarked := slices.ContainsFunc(files, func(x fsm.FileChange) bool { return x.Path == mark })
	if f.view.FeatureLevel() >= fsm.LevelReadOnlyApps && !isMarked {
		added = append(added, fsm.FileChange{Path: mark, Content: fsm.Content(content.New().ID()), Changed: fsm.StampOf(c.Now())})
	}
	return added, err
}

// additionsToUpload returns the additions for the apps that an upload creates. An app that exists gets none, because a nightly upload
// of its data must not make it read-only.
func (h *handlers) additionsToUpload(c *rest.Call, row *fsm.Library, changes []fsm.FileChange) (added []fsm.FileChange, _ error) {
	if row.Name != api.AppsLibrary {
		return nil, nil
	}

	byApp := map[string][]fsm.FileChange{}
	for _, change := range changes {
		if app, _, isBelow := strings.Cut(change.Path, "/"); isBelow && !change.Deleted && apps.CheckName(app) == nil {
			byApp[app] = append(byApp[app], change)
		}
	}

	for app, files := range byApp {
		f := appFolderIn(c.Backend().View(), app)
		isNew := !slices.ContainsFunc(f.rows, isPresent) && c.Caller.Scope.IncludesApp(app)
		if !isNew || h.identityOf(c, app, files).Kind == "" { // A library of this name need not hold apps.
			continue
		}

		more, err := h.additions(c, f, files)
		if err != nil {
			return nil, err
		}
		added = append(added, more...)
	}
	return added, nil
}
