package apps

import (
	"net/http"
	"slices"
	"time"

	"github.com/ushercluster/usher/agent/admin/access"
	"github.com/ushercluster/usher/agent/admin/files"
	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/cadence"
	appengine "github.com/ushercluster/usher/agent/engine/apps"
	"github.com/ushercluster/usher/agent/library"
	"github.com/ushercluster/usher/fsm"
)

// This file has the requests that change both an app's code and its data. A caller who may replace the code can also change the
// data, so the requests need no further scope.

const (
	engineWait = 10 * time.Second // for the engines to notice that an app's code has changed
	exitGrace  = 30 * time.Second // for its processes to exit
	exitWait   = 10 * time.Second // for what an app without a home has saved at its exit to be published
)

func (h *Service) rollBackApp(c *rest.Call, f appFolder) (publication, error) {
	var in api.RollbackSpec
	if err := c.DecodeLarge(&in, rest.MaxBody); err != nil {
		return nil, err
	}
	if in.Revision != f.newest {
		return nil, overtaken(f.name)
	}
	code, err := f.rollBackTo(codeFor(in, f.view.Deployments(f.name)))
	if err == nil {
		code, err = h.keepingHistory(c, f, code)
	}

	// An earlier version's data: false predates the data, so it is no consent.
	if keeps, _ := h.declaredData(c, f.name, code); err == nil && !in.Detach && !keeps && h.hasData(c, f) {
		c.Caution(api.Caution{
			Kind: api.CodeDetachesData, Ask: api.AskAlways, Next: "deploy those files with that line, or confirm with usher app rollback --yes",
			Text: "the earlier version lacks data: true, so app " + f.name + " would no longer see what it has saved; " +
				"that stays in its data folder, and returns with the line",
		})
	}
	if err == nil {
		err = h.requireConsent(c, f, code)
	}
	if err != nil || !in.Data {
		return func(report files.ProgressFunc) (api.Published, error) { return h.switchCode(c, f, code, report) }, err
	}
	d, _ := f.deployment(in.To) // Without To, it has no data.
	if d.Data.Files == 0 || h.dataLibrary(c) != api.AppDataLibrary {
		return nil, rest.NewProblem(http.StatusConflict, api.CodeConflict,
			"the deployment has no recorded data in library "+api.AppDataLibrary, "roll back without the data")
	}
	now := folderIn(f.view, api.AppDataLibrary, f.name)
	if now.library == nil || !library.HasOneWriter(f.view, now.library.ID(), f.name) {
		return nil, rest.NewProblem(http.StatusConflict, api.CodeConflict,
			"app "+f.name+" cannot be stopped for a restore, because its data does not have one writer",
			"an administrator runs usher library set "+api.AppDataLibrary+" --mode folder --one-writer '*'").
			With(api.Action{Command: "library set", Name: api.AppDataLibrary})
	}
	data, err := now.filesAt(d.Data)
	if err == nil {
		err = recordDeployment(c, f.view, fsm.RecordDeployment{App: f.name, Revision: f.newest, Keep: in.To})
	}
	return func(report files.ProgressFunc) (api.Published, error) {
		return h.replaceAll(c, f, now.library, code, data, report)
	}, err
}

func (h *Service) removeApp(c *rest.Call, f appFolder) (publication, error) {
	var in api.AppRemoval
	if err := c.DecodeLarge(&in, rest.MaxBody); err != nil {
		return nil, err
	}
	remove, err := h.removeFiles(c, f, in)
	if in.KeepData {
		return remove, err
	}

	// Rights and a script's history may be left of an app whose files are gone.
	held := access.HoldingsOf(f.view, f.view, access.Holder{App: f.name}, c.Now())
	hasRights := hasRightsToEnd(c, f, held)
	_, hasHistory := f.keptHistory()
	hasRemains := hasRights || hasHistory
	if err != nil && (c.ProblemOf(err).Code != api.CodeNotFound || !hasRemains) {
		return nil, err
	}

	return func(report files.ProgressFunc) (out api.Published, err error) {
		if remove != nil {
			out, err = remove(report)
		}
		if err == nil && hasHistory {
			_, err = h.Publish(c, f.library, []fsm.FileChange{{Path: f.keptPath(), Deleted: true}}, report)
		}
		if err == nil && hasRights {
			err = endRights(c, f.name, held, &out)
		}
		nameTokens(c, f, held.Tokens.API) // The response to a failure has no cautions.
		return out, err
	}, nil
}

func (h *Service) removeFiles(c *rest.Call, f appFolder, in api.AppRemoval) (_ publication, err error) {
	// Data may be left of an app whose code is gone.
	if data := folderIn(f.view, h.dataLibrary(c), f.name); !in.KeepData && slices.ContainsFunc(data.rows, isPresent) {
		if name, path := data.library.Name, f.name+"/*"; name != api.AppDataLibrary && !c.Caller.Scope.IncludesFile(name, path) {
			return nil, rest.OutOfScope(c.Caller.Scope, name+"/"+path)
		}
		return func(report files.ProgressFunc) (api.Published, error) {
			return h.replaceAll(c, f, data.library, nil, nil, report)
		}, nil
	}
	if !slices.ContainsFunc(f.rows, isPresent) {
		p := rest.NotFound("there is no app %q", f.name)
		p.Next = "run usher app list to see the names"
		return nil, p
	}

	var spared []fsm.FileChange
	if in.KeepData {
		spared, err = h.sparedHistory(c, f)
	}
	return func(report files.ProgressFunc) (api.Published, error) {
		out, err := h.replaceCode(c, f, spared, false, report)
		if err == nil {
			_ = h.awaitEngines(c, f.name, out.At, true) // An engine that has missed this stops the app after its last user.
		}
		return out, err
	}, err
}

// switchCode is replaceCode for a deployment or rollback, which records the app's data as it is published at that moment. An app with
// data: true has to stop for its new code anyway, so switchCode stops it first, and the record has all that it has saved.
func (h *Service) switchCode(c *rest.Call, f appFolder, want []fsm.FileChange, report files.ProgressFunc) (out api.Published, err error) {
	var row *fsm.Library
	if keeps, _ := h.declaredData(c, f.name, f.serving()); keeps && len(f.changesTo(want)) > 0 {
		row = f.view.Library(h.dataLibrary(c))
	}
	if row != nil {
		refused := h.whileStopped(c, row, []string{f.name}, report, func() error {
			if out, err = h.replaceCode(c, f, want, false, report); err == nil && c.Backend().View().Home(row.ID(), f.name) != nil {
				_ = h.awaitEngines(c, f.name, out.At, false) // Otherwise the previous version starts once more.
			}
			return nil
		})
		if refused == nil {
			return out, err
		}
		// The new code may be what corrects that.
		c.Log().Warn().Err(refused).Str("app", f.name).Msg("cannot stop an app for a deployment, so its recorded data is incomplete")
		c.RestartTimeout()
		out, err = h.replaceCode(c, f, want, false, report)
		out.Warning = "app " + f.name + " could not be stopped first, so a rollback with its data would lack what it has not published; " +
			"see usher library status " + row.Name
		return out, err
	}
	return h.replaceCode(c, f, want, false, report)
}

// hasData reports whether an app has data: true, or had that when it was removed without its data.
func (h *Service) hasData(c *rest.Call, f appFolder) bool {
	serving := f.serving()
	if len(serving) == 0 {
		data := f.view.Library(h.dataLibrary(c))
		return data != nil && isPresent(f.view.File(data.ID(), f.name+"/"+appengine.DeployedFile))
	}
	keeps, _ := h.declaredData(c, f.name, serving)
	return keeps
}

// replaceAll stops an app, and replaces first its code and then its data in the library row. The change of the code records the data that
// is about to go.
func (h *Service) replaceAll(
	c *rest.Call, f appFolder, row *fsm.Library, code, data []fsm.FileChange, report files.ProgressFunc,
) (api.Published, error) {
	var out api.Published
	err := h.whileStopped(c, row, []string{f.name}, report, func() (err error) {
		if out, err = h.replaceCode(c, f, code, code != nil, report); err != nil {
			return err
		}
		// A replaced version must not start on the restored data. A removal need not fail for that, because it leaves nothing to damage.
		if err = h.awaitEngines(c, f.name, out.At, true); err == nil || code == nil {
			if !library.HasOneWriter(f.view, row.ID(), f.name) && cadence.Sleep(c.Ctx, exitWait) == nil {
				c.RestartTimeout()
			}
			err = h.whileStopped(c, row, []string{f.name}, report, func() error { // An app that was idle may have started in the meantime.
				for part := range slices.Chunk(folderIn(c.Backend().View(), row.Name, f.name).changesTo(data), fsm.MaxPublished) {
					if _, err := h.Publish(c, row, part, report); err != nil {
						return err
					}
				}
				return nil
			})
		}
		if err != nil {
			p := c.ProblemOf(err)
			return rest.NewProblem(p.Status, p.Code, "the app's code was changed, but not all of its data: "+p.Detail, "repeat the command")
		}
		return nil
	})
	return out, err
}

// awaitEngines waits until the running engines have the code that an app has from a revision on. With drop, they run no other.
func (h *Service) awaitEngines(c *rest.Call, app string, revision uint64, drop bool) error {
	defer c.RestartTimeout()
	limit := engineWait
	if drop {
		limit += exitGrace
	}
	for began := time.Now(); ; {
		c.RestartTimeout()
		late := h.scanApp(c, app, revision, drop)
		if len(late) == 0 {
			return nil
		} else if time.Since(began) >= limit || cadence.Sleep(c.Ctx, time.Second) != nil {
			return rest.NewProblem(http.StatusConflict, api.CodeConflict,
				"the engine on "+late[0].Name+" has not received the code, or has not been restarted since an upgrade", "")
		}
	}
}

// codeFor returns the deployment whose files a rollback restores. The data of a failed deployment goes with the code that was serving,
// because the failed code could damage it again.
func codeFor(in api.RollbackSpec, all []fsm.Deployment) int {
	i := slices.IndexFunc(all, func(d fsm.Deployment) bool { return d.Number == in.To })
	if i < 0 || !in.Data {
		return in.To
	}
	for _, d := range all[i:] {
		if d.Result != fsm.DeploymentFailed {
			return d.Number
		}
	}
	return in.To
}
