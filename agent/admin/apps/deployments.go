package apps

import (
	"cmp"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/api"
	appengine "github.com/ushercluster/usher/agent/engine/apps"
	"github.com/ushercluster/usher/fsm"
)

// The state records an app's deployments from feature level 12. Earlier ones are inferred from the histories of its files. See ADR 0099.

// deploymentsOf returns at most limit of an app's deployments, newest first. It returns nil if there is no such app.
func deploymentsOf(v fsm.View, app string, limit int) (out []api.Deployment) {
	rows, recorded, inferred := appFolderIn(v, app).rows, v.Deployments(app), map[uint64]api.Deployment{}
	if appengine.CheckName(app) != nil || !slices.ContainsFunc(rows, isPresent) {
		return nil
	}
	for _, d := range recorded {
		one := api.Deployment{Number: d.Number, Revision: d.Code.Revision, At: d.Code.At.Time(), By: d.By, Result: d.Result}
		if d.Data.Files > 0 {
			one.Data = d.Data.At.Time()
		}
		out = append(out, one)
	}
	for _, row := range rows {
		for _, x := range row.Versions() {
			if n := len(out); n == 0 || n == out[0].Number && x.Revision < out[n-1].Revision { // No record has been dropped yet.
				inferred[x.Revision] = api.Deployment{Revision: x.Revision, At: x.At.Time(), By: x.By}
			}
		}
	}
	out = append(out, slices.SortedFunc(maps.Values(inferred), func(a, b api.Deployment) int { return cmp.Compare(b.Revision, a.Revision) })...)
	out = out[:min(len(out), limit)]
	for i, d := range out {
		if id, ok := strings.CutPrefix(d.By, "token:"); ok && v.Token(id) != nil {
			out[i].ByName = v.Token(id).Name
		}
	}
	isRemoval := func(d api.Deployment) bool {
		return d.Number == 0 && v.FilesAt(v.Library(api.AppsLibrary), app, d.Revision) == nil
	}
	if i := slices.IndexFunc(out, isRemoval); i > 0 { // What precedes it belongs to an earlier app of this name.
		return out[:i]
	}
	return out
}

// recordDeployment proposes r in this node's name, unless the cluster knows this already.
func recordDeployment(c *rest.Call, v fsm.View, r fsm.RecordDeployment) error {
	all := v.Deployments(r.App)
	known := len(all) > 0 && r.Keep == 0 && (r.Result == "" || all[0].Result == r.Result || all[0].Result == fsm.DeploymentStarted)
	if known {
		return nil
	}
	r.Node = string(c.Self())
	_, err := c.AwaitApplied(c.Backend().Apply(c.BoundedContext(), asNode(c.Self(), &r)))
	return err
}

// rollBackTo returns the files of the recorded deployment with a number, or for 0, those that undo the newest deployment.
func (f appFolder) rollBackTo(number int) ([]fsm.FileChange, error) {
	all := f.view.Deployments(f.name)
	if number != 0 {
		d, err := f.deployment(number)
		if err != nil {
			return nil, err
		}
		return f.codeAt(d.Code)
	}
	if len(all) < 2 {
		return f.previous()
	}
	for _, d := range all[1:] {
		if want, err := f.codeAt(d.Code); d.Result != fsm.DeploymentFailed && (err != nil || len(f.changesTo(want)) > 0) {
			return want, err
		}
	}
	return f.codeAt(all[1].Code)
}

// codeAt returns the files that a rollback to a deployment publishes.
func (f appFolder) codeAt(at fsm.Checkpoint) ([]fsm.FileChange, error) {
	code, err := f.filesAt(at)
	if err != nil {
		return nil, err
	}
	return f.withLastOutput(code, at.Revision), nil
}

// serving returns the files of the latest deployment that has not failed, or else the present ones.
func (f appFolder) serving() []fsm.FileChange {
	for _, d := range f.view.Deployments(f.name) {
		if d.Result != fsm.DeploymentFailed {
			return f.view.FilesAt(f.library, f.name, d.Code.Revision)
		}
	}
	return f.present()
}

func (f appFolder) deployment(number int) (fsm.Deployment, error) {
	for _, d := range f.view.Deployments(f.name) {
		if d.Number == number {
			return d, nil
		}
	}
	p := rest.NotFound("app %s has no recorded deployment %d", f.name, number)
	p.Next = "usher app show " + f.name + " lists the deployments that are kept"
	return fsm.Deployment{}, p
}

// filesAt returns the files that the folder had at a checkpoint.
func (f appFolder) filesAt(at fsm.Checkpoint) ([]fsm.FileChange, error) {
	want := f.view.FilesAt(f.library, f.name, at.Revision)
	if len(want) != at.Files {
		return nil, rest.NewProblem(http.StatusConflict, api.CodeConflict,
			fmt.Sprintf("%d of the files that %s had then have expired, or usher library clean has deleted them", at.Files-len(want), f.name),
			"choose a later deployment, or use your own copy or a backup; nothing was changed")
	}
	return want, nil
}
