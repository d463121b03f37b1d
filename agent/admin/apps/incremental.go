package apps

import (
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/api"
	appengine "github.com/ushercluster/usher/agent/engine/apps"
	"github.com/ushercluster/usher/fsm"
)

// The output of an incremental script is its user's only history, so no request discards it as a side effect. See ADR 0122.

// checkHistories refuses changes in the library of apps that end an incremental script or delete its output, unless the caller consents.
func (h *Service) checkHistories(c *rest.Call, changes []fsm.FileChange) error {
	if c.Accepts(api.CodeDiscardsOutput) {
		return nil
	}

	v := c.Backend().View()
	for _, change := range changes {
		app, file, _ := strings.Cut(change.Path, "/")
		output, hasOutput := v.AppOutput(app).Present()
		isOtherFile := func(x fsm.FileChange) bool { return strings.HasPrefix(x.Path, app+"/") && !isOutput(x.Path) }

		// Replacing only the output is a restore. Together with other files, it is a side effect, as of copying another app's folder.
		replacesOutput := file == fsm.OutputFile && change.Content != output.Content && slices.ContainsFunc(changes, isOtherFile)
		losesOutput := file == fsm.OutputFile && change.Deleted || replacesOutput
		if file != appSettings && !losesOutput || !hasOutput {
			continue
		}

		f := appFolderIn(v, app)
		was, err := h.isIncremental(c, f, f.present())
		if err != nil {
			return err
		}
		if !was || f.isRemovedBy(changes) { // The removal of a whole app includes its output.
			continue
		}

		stays, err := h.isIncremental(c, f, []fsm.FileChange{change})
		if err != nil {
			return err
		}
		if !stays {
			c.Caution(discardsOutput(app, losesOutput))
			return c.RequireConsent()
		}
	}
	return nil
}

func discardsOutput(app string, isOutput bool) api.Caution {
	cause := "the new " + appSettings + " lacks refresh.incremental"
	if isOutput {
		cause = "this deletes or replaces " + fsm.OutputFile
	}
	return api.Caution{
		Kind: api.CodeDiscardsOutput, Ask: api.AskAlways,
		Text: cause + ", so app " + app + " would lose the output that its script has collected",
		Next: "nothing was changed; if you want this, confirm it in a current usher command, or add ?" + api.ParamDiscardOutput +
			" to the request",
	}
}

// isIncremental reports whether some files of an app include settings with refresh.incremental.
func (h *Service) isIncremental(c *rest.Call, f appFolder, code []fsm.FileChange) (bool, error) {
	i := slices.IndexFunc(code, func(x fsm.FileChange) bool { return x.Path == f.name+"/"+appSettings && !x.Deleted })
	if i < 0 {
		return false, nil
	}

	text, err := h.readSettings(c, f.library, code[i])
	declared, _, _ := appengine.DeclaredRefresh(text, func(string) bool { return true }) // refreshIn refuses invalid settings.
	return declared != nil && declared.Incremental, err
}

// present returns the files that the folder has now.
func (f appFolder) present() []fsm.FileChange {
	return f.view.FilesAt(f.library, f.name, f.view.Revision())
}

// isRemovedBy reports whether changes delete all of an app's code, and bring no other.
func (f appFolder) isRemovedBy(changes []fsm.FileChange) bool {
	left := len(f.changesTo(nil))
	for _, change := range changes {
		if !strings.HasPrefix(change.Path, f.name+"/") || isOutput(change.Path) {
			continue
		}
		if !change.Deleted {
			return false
		}
		left--
	}
	return left <= 0
}

// keepingHistory returns the files of a rollback without their earlier output, if the app's script is incremental before and after it.
func (h *Service) keepingHistory(c *rest.Call, f appFolder, code []fsm.FileChange) ([]fsm.FileChange, error) {
	if f.view.RefreshTask(f.name) == nil {
		return code, nil
	}

	for _, version := range [][]fsm.FileChange{f.present(), code} {
		if is, err := h.isIncremental(c, f, version); !is {
			return code, err
		}
	}
	return slices.DeleteFunc(code, func(x fsm.FileChange) bool { return isOutput(x.Path) }), nil
}

// keptPath returns where the output of an app's script waits after a removal without its data.
func (f appFolder) keptPath() string { return api.KeptOutputs + f.name + "/output.tar" }

// keptHistory returns the file at keptPath. That of a name with another capitalization belongs to another app.
func (f appFolder) keptHistory() (_ fsm.Version, isKept bool) {
	row := f.view.File(f.library.ID(), f.keptPath())
	x, isThere := row.Present()
	return x, isThere && row.Path == f.keptPath()
}

// sparedHistory returns the changes that move the output of an incremental script to keptPath.
func (h *Service) sparedHistory(c *rest.Call, f appFolder) ([]fsm.FileChange, error) {
	row := f.view.AppOutput(f.name)
	output, hasOutput := row.Present()
	isIncremental, err := h.isIncremental(c, f, f.present())
	if !hasOutput || !isIncremental {
		return nil, err
	}

	// The condition fails if a run publishes more in the meantime.
	return []fsm.FileChange{changeTo(f.keptPath(), output), {Path: row.Path, Deleted: true, If: fsm.Match(row.Modified)}}, nil
}

// resumedHistory returns the changes that move the output at keptPath back, if code has an incremental script without one.
func (h *Service) resumedHistory(c *rest.Call, f appFolder, code []fsm.FileChange) ([]fsm.FileChange, error) {
	kept, isKept := f.keptHistory()
	if !isKept || isPresent(f.view.AppOutput(f.name)) {
		return nil, nil
	}

	if isIncremental, err := h.isIncremental(c, f, code); !isIncremental {
		return nil, err
	}
	return []fsm.FileChange{changeTo(f.name+"/"+fsm.OutputFile, kept), {Path: f.keptPath(), Deleted: true}}, nil
}
