package console

import (
	"cmp"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/scheduler/taskspec"
)

func putTask(v *request, form url.Values) (*pageModel, error) {
	t, err := v.taskSpec(form)
	if err != nil {
		return nil, err
	}
	name, only := v.r.PathValue("task"), api.IfMatch(form.Get("etag"))
	unseen := false
	if name == "" {
		name, only = strings.TrimSpace(form.Get("name")), api.IfAbsent()
	} else {
		was, err := v.api.Task(v.ctx(), name)
		if err != nil {
			return nil, err
		}
		if etag := form.Get("etag"); etag != "" && etag != was.Etag { // merge the form first, or the preview would use stale values
			return nil, &api.Problem{Status: http.StatusPreconditionFailed, Code: api.CodePrecondition, Detail: v.T("Another user has changed this task in the meantime. Review the form and save again.")}
		}
		unseen = form.Get("seen") != timing(t) && timing(was.TaskSpec) != timing(t)
	}
	if try := form.Get("try") != ""; try || unseen {
		return v.previewTask(t, form, !try)
	}
	_, err = v.api.PutTask(v.ctx(), name, t, only)
	return redirectTo(at("tasks", name)), err
}

// timing returns a digest of the fields that determine when a task runs.
func timing(t api.TaskSpec) string {
	t = taskspec.WithDefaults(t)
	// Copying makes nil and empty slices hash the same.
	return digest([]any{t.Cron, t.Zone, t.Every, append([]string{}, t.Triggers...), append([]string{}, t.NotWhile...)})
}

// previewTask shows when and where a task would run, without saving it. saving is true if the user tried to save a changed schedule
// without previewing it.
func (v *request) previewTask(t api.TaskSpec, form url.Values, saving bool) (*pageModel, error) {
	would, err := v.api.PreviewTask(v.ctx(), t, api.NextTimes(taskTimes))
	if err != nil {
		return nil, err
	}
	q, err := taskDialog(v)
	if err != nil {
		return nil, err
	}
	q.refill(form)
	if i := slices.IndexFunc(q.Fields, func(f field) bool { return f.Name == "seen" }); i >= 0 {
		q.Fields[i].Value = timing(t)
	}
	saved := v.r.PathValue("task") // empty for a new task
	q.Command = taskCommand(cmp.Or(saved, strings.TrimSpace(form.Get("name")), "NAME"), t, saved != "")
	if saving {
		q.Text = append(q.Text, v.T("Not saved yet, because this changes the schedule. Review the run times below and save again."))
	}
	if saved != "" {
		if was, err := v.api.Task(v.ctx(), saved, api.NextTimes(taskTimes)); err == nil && !slices.EqualFunc(was.Next, would.Next, time.Time.Equal) {
			q.Preview = append(q.Preview, v.T("Current schedule: %s.", v.times(was.Next)))
		}
	}
	q.Preview = append(q.Preview, v.T("New schedule: %s.", v.times(would.Next)))
	var nodes []string
	for _, n := range would.Nodes {
		nodes = append(nodes, n.Name)
	}
	if len(nodes) == 0 {
		q.Preview = append(q.Preview, v.T("No node is currently eligible to run this task."))
	} else {
		q.Preview = append(q.Preview, v.T("Eligible nodes: %s.", v.Some(nodes)))
	}
	return v.dialogModel(q), nil
}

// times formats a list of run times.
func (v *request) times(all []time.Time) string {
	if len(all) == 0 {
		return v.T("no scheduled runs")
	}
	out := make([]string, len(all))
	for i, t := range all {
		out[i] = v.When(t)
	}
	return strings.Join(out, ", ")
}
