package apps

import (
	"io"
	"math"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/admin/files"
	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/api"
	appengine "github.com/ushercluster/usher/agent/engine/apps"
	"github.com/ushercluster/usher/agent/scheduler/run"
	"github.com/ushercluster/usher/fsm"
)

// Any change of an app's usher-app.yaml also changes the task that runs its script, whichever request makes it. See ADR 0122.

// planRefreshes returns what changes mean for the tasks of apps. It adds the deletion of the output that no script renews any longer.
func (h *Service) planRefreshes(c *rest.Call, row *fsm.Library, changes []fsm.FileChange) ([]fsm.Refresh, []fsm.FileChange, error) {
	if row.Name != api.AppsLibrary {
		return nil, changes, nil
	}

	v := c.Backend().View()
	var all []fsm.Refresh
	for _, change := range changes {
		app, file, _ := strings.Cut(change.Path, "/")
		if file != appSettings || appengine.CheckName(app) != nil {
			continue
		}

		r, err := h.refreshIn(c, row, app, change, changes)
		if err != nil {
			return nil, nil, err
		}
		if r.IsOff() && v.RefreshTask(app) == nil {
			continue
		}
		all = append(all, r)

		output := app + "/" + fsm.OutputFile
		isChanged := slices.ContainsFunc(changes, func(c fsm.FileChange) bool { return c.Path == output })
		if r.IsOff() && isPresent(v.AppOutput(app)) && !isChanged {
			changes = append(slices.Clip(changes), fsm.FileChange{Path: output, Deleted: true})
		}
	}
	return all, changes, h.checkHistories(c, changes)
}

// refreshIn returns the schedule that settings, which is one of changes, gives an app.
func (h *Service) refreshIn(
	c *rest.Call, row *fsm.Library, app string, settings fsm.FileChange, changes []fsm.FileChange,
) (fsm.Refresh, error) {
	v, off := c.Backend().View(), fsm.Refresh{App: app}
	if settings.Deleted {
		return off, nil
	}

	text, err := h.readSettings(c, row, settings)
	if err != nil {
		return off, err
	}

	exists := func(name string) bool {
		if i := slices.IndexFunc(changes, func(c fsm.FileChange) bool { return c.Path == app+"/"+name }); i >= 0 {
			return !changes[i].Deleted
		}
		return isPresent(v.File(row.ID(), app+"/"+name))
	}
	declared, mentioned, err := appengine.DeclaredRefresh(text, exists)
	if !mentioned && (err == nil || v.RefreshTask(app) == nil) { // The engines report other mistakes, unless one would end a schedule.
		return off, nil
	}

	var r fsm.Refresh
	if err == nil {
		r, err = run.RefreshOf(app, declared)
	}
	if err != nil {
		return off, rest.Invalid("app "+app+": "+err.Error(), "correct the file; nothing was changed")
	}
	if r.IsOff() {
		return off, nil
	}

	r.Engine = h.refreshEngine(c)
	return r, nil
}

func (h *Service) readSettings(c *rest.Call, row *fsm.Library, settings fsm.FileChange) ([]byte, error) {
	file, err := h.Files.Open(c.Ctx, row.ID(), settings.Content, settings.Size)
	if err != nil {
		return nil, files.ProblemOf(c, row, err)
	}
	defer file.Close()
	return io.ReadAll(io.LimitReader(file, 4<<20))
}

func isOutput(path string) bool {
	_, name, _ := strings.Cut(path, "/")
	return name == fsm.OutputFile
}

// withLastOutput completes the files of a deployment with the last output of its script, if the history still has that.
func (f appFolder) withLastOutput(code []fsm.FileChange, revision uint64) []fsm.FileChange {
	code = slices.DeleteFunc(code, func(c fsm.FileChange) bool { return isOutput(c.Path) })
	row := f.view.AppOutput(f.name)
	if row == nil {
		return code
	}

	replaced := uint64(math.MaxUint64)
	for _, d := range f.view.Deployments(f.name) {
		if d.Code.Revision > revision {
			replaced = d.Code.Revision
		}
	}

	for _, x := range row.Versions() {
		if !x.Deleted && revision <= x.Revision && x.Revision < replaced {
			return append(code, changeTo(row.Path, x))
		}
	}
	return code
}

// refreshAgain runs the script of an app whose files are deployed unchanged.
func (f appFolder) refreshAgain(c *rest.Call) (api.Published, error) {
	out := api.Published{At: f.newest, Nodes: []api.Ref{}}
	task := f.view.RefreshTask(f.name)
	if task == nil {
		return out, nil
	}

	res, err := c.Propose(&fsm.RequestRun{Task: task.Name})
	if err != nil {
		return out, err
	}
	out.Run = requestedRefresh(c.View, f.name, res.Revision)
	return out, nil
}

// requestedRefresh returns the ID of the run of an app's script that the command with a revision has requested, or "".
func requestedRefresh(v fsm.View, app string, revision uint64) string {
	for o := range v.LatestOccurrences(fsm.RefreshPrefix + app) {
		if o.Asked == revision {
			return o.ID().String()
		}
	}
	return ""
}
