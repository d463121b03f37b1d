// Package clusterfile serves the routes that treat the cluster's configuration as one YAML file.
//
//	file --parse--> entries --plan--> commands, tried on an fsm.Draft --> one transaction
//	                                               |
//	state ------------------compare----------------+--> the difference that the operator sees
//
// The difference compares two states, not the file with a state, so defaults and spellings never appear as changes, and side effects
// always do. The rules are those of the routes, because rest.Call.Judge applies them to the commands. To add a kind of
// object to the file, list it in kinds.
package clusterfile

import (
	"errors"
	"net/http"

	"github.com/ushercluster/usher/agent/admin/access"
	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/auth/password"
	"github.com/ushercluster/usher/agent/base/yamlfile"
	"github.com/ushercluster/usher/fsm"
)

// Deps holds the dependencies of this package. All are required, and admin.Config describes them.
type Deps struct {
	Access       access.Deps
	ValidateRule func(resource, condition string) error
	ValidateTask func(fsm.Task) error
}

type handlers struct {
	Deps
	passwords *password.Hasher // separate from the door's hasher, so that a file with many users does not delay sign-ins
}

// Routes returns the routes of this package.
func Routes(d Deps) []rest.Route {
	h := &handlers{d, password.New(1, d.Access.Rand)}
	return []rest.Route{
		rest.ShowRoute("/v1/cluster/export", fsm.RoleAdmin, "Export the configuration as YAML, with references instead of secrets", export),
		rest.WriteRoute(http.MethodPost, "/v1/cluster/apply", fsm.KindCommitTransaction,
			"Compare the configuration with a file, and make all changes at once", h.apply, rest.WithMaxBody(api.MaxClusterFile*3/2)),
	}
}

func export(_ *rest.Call, v fsm.View) (api.ClusterFile, error) {
	text, err := Export(v)
	return api.ClusterFile{YAML: string(text)}, err
}

// apply succeeds without changes if another caller has just made the same ones, as when every node applies one file.
func (h *handlers) apply(c *rest.Call, in api.ClusterApply) (api.ClusterPlan, error) {
	out, err := h.applyOnce(c, in)
	if !out.Applied || !isConflict(err) {
		return out, err
	}
	in.DryRun = true
	if again, failed := h.applyOnce(c, in); failed == nil && len(again.Changes) == 0 {
		return again, nil
	}
	return out, err
}

func isConflict(err error) bool {
	p, ok := errors.AsType[*api.Problem](err)
	return ok && p.Code == api.CodeConflict || fsm.IsCode(err, fsm.CodeConflict)
}

func (h *handlers) applyOnce(c *rest.Call, in api.ClusterApply) (api.ClusterPlan, error) {
	v, err := c.Read()
	if err != nil {
		return api.ClusterPlan{}, err
	}
	p := h.newPlanner(c, v, in)
	out, err := p.plan()
	if fault, ok := errors.AsType[*yamlfile.Error](err); ok {
		problem := rest.Invalid(fault.Error(), fault.Next)
		if fault.Line > 0 {
			problem.Cause = fault.What
		}
		err = problem
	}
	switch {
	case err != nil || len(out.Changes) == 0:
		return out, err
	case in.DryRun:
		out.Files = p.verdict.Files
		out.Ends = c.Endings(p.commands...)
		return out, nil
	case in.Version != "" && in.Version != out.Version:
		return out, rest.NewProblem(http.StatusConflict, api.CodeConflict,
			"the configuration was changed after it was compared, so nothing was applied", "try again to see the new difference")
	}
	out.Applied = true
	return out, c.ProposeTransaction(v, p.commands, p.verdict)
}
