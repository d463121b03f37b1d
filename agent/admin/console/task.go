package console

import (
	"cmp"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/api"
)

// taskPage shows one task: its status, its latest run and output, its dependencies and its upcoming runs.
type taskPage struct {
	*view
	Task    api.Task
	Last    *api.Occurrence // the displayed run, including its attempts
	Output  *api.Output
	History []api.Occurrence
	Deleted bool // only the history is left
}

// Limits on the content of a task's page.
const (
	taskTimes   = 5
	taskHistory = 30
	taskOutput  = 16 << 10 // how many bytes from the end of a run's output are shown
)

func task(v *request) (*pageModel, error) {
	name := v.r.PathValue("task")
	t, err := v.api.Task(v.ctx(), name, api.NextTimes(taskTimes), api.LastRuns(api.MaxRuns))
	p := &taskPage{view: &v.view, Task: t, Deleted: hasStatus(err, http.StatusNotFound)}
	if err != nil && !p.Deleted {
		return nil, err
	}

	// This fails for a task that has never existed.
	history, err := v.api.TaskOccurrences(v.ctx(), name, api.Page(taskHistory, ""))
	if err != nil {
		return nil, err
	}
	p.History = history.Items
	if err := p.loadRun(); err != nil {
		return nil, err
	}

	m := &pageModel{
		Title: cmp.Or(t.Name, name), Lead: v.T("This task was deleted. Only its run history is left."), Up: &link{v.T("Tasks"), at("tasks")},
		Parts: []string{"task-causes", "task-run", "task"}, Data: p,
	}
	if p.Deleted {
		m.Buttons = p.buttons(p.cancel()...)
	} else {
		m.Lead, m.Buttons = p.lead(), p.buttons(p.all()...)
	}
	return m, nil
}

// latest returns the task's most relevant run: one in progress, or else the latest one that was not skipped.
func (p *taskPage) latest() *api.Occurrence {
	for _, wanted := range []func(api.Occurrence) bool{
		func(o api.Occurrence) bool { return isRunning(o.State) },
		func(o api.Occurrence) bool { return o.Of != "" && p.Task.Last != nil && o.ID == p.Task.Last.ID }, // a failed part, if there is one
		func(o api.Occurrence) bool { return o.State != "skipped" && !o.Due.After(p.Now) },
	} {
		if i := slices.IndexFunc(p.History, wanted); i >= 0 {
			return &p.History[i]
		}
	}
	return p.Task.Last
}

// loadRun fetches the run to display, with its output. That is the run given by ?run=, or else the latest one.
func (p *taskPage) loadRun() error {
	id := p.Query("run")
	if id == "" {
		latest := p.latest()
		if latest == nil {
			return nil
		}
		id = latest.ID
	}
	o, err := p.api.Occurrence(p.ctx(), id)
	if err != nil {
		return err
	}
	p.Last = &o
	attempt, _ := strconv.Atoi(p.Query("attempt"))
	if o.Started.IsZero() && len(o.History) == 0 {
		return nil
	}
	out, err := p.api.Output(p.ctx(), id, attempt, 0)
	if err != nil {
		return nil //nolint:nilerr // the node is unreachable or has discarded the output; the rest of the page is still useful
	}
	if cut := len(out.Text) - taskOutput; cut > 0 {
		cut += strings.IndexByte(out.Text[cut:len(out.Text)-1], '\n') + 1 // Begin with a whole line, unless there is only one.
		out.Text, out.From = out.Text[cut:], out.From+int64(cut)
	}
	p.Output = &out
	return nil
}

// lead summarizes the task's status and what happens next.
func (p *taskPage) lead() string {
	t, o := p.Task, p.latest()
	var out []string
	switch {
	case t.Error != "":
		return p.T("This task cannot run: %s.", t.Error)
	case o != nil && o.State == "started" && o.Node != nil:
		out = append(out, p.T("This task has been running on %s since %s.", o.Node.Name, p.When(o.Started)), p.left(*o))
	case t.Waits != "":
		out = append(out, p.T("This task is waiting: %s.", t.Waits))
	case len(t.HeldBy) > 0:
		out = append(out, p.T("This task has not started because %s failed.", p.Some(t.HeldBy)))
	case o != nil && isFailure(o.State):
		out = append(out, p.failed(*o), p.afterFailure())
	default:
		out = append(out, p.T("This task %s, %s.", p.Does(t), cmp.Or(p.Starts(t.TaskSpec), p.T("when started manually"))))
	}

	if g := t.Direct; g != nil && g.Node != nil {
		out = append(out, p.T("Direct programs that can run on the same nodes currently use %s.", g.Node.Name))
	}
	if t.Paused {
		out = append(out, p.T("The task is paused."))
	}
	if t.Reason != "" {
		out = append(out, p.T("Reason: %s.", t.Reason))
	}
	return strings.Join(slices.DeleteFunc(out, func(s string) bool { return s == "" }), " ")
}

// left returns a sentence that estimates the run's remaining time.
func (p *taskPage) left(o api.Occurrence) string {
	usual := p.Task.Usual.D()
	switch left := usual - p.Now.Sub(o.Started); {
	case usual == 0:
		return ""
	case left < time.Minute:
		return p.T("It usually takes %s.", p.Took(usual))
	default:
		return p.T("It usually takes %s (about %s remaining).", p.Took(usual), p.Took(left))
	}
}

// failed describes an unsuccessful run and its cause.
func (p *taskPage) failed(o api.Occurrence) string {
	why, _, _ := strings.Cut(strings.TrimSpace(o.Error), "\n")
	text := p.T("The run scheduled for %s failed.", p.When(o.Due))
	switch o.State {
	case "lost":
		text = p.T("The run scheduled for %s was lost when its node failed.", p.When(o.Due))
	case "missed":
		text = p.T("The run scheduled for %s was missed.", p.When(o.Due))
	}
	return strings.TrimSpace(text + " " + sentence(why))
}

// afterFailure says how many tasks are waiting for this one to succeed, and when its next scheduled run is.
func (p *taskPage) afterFailure() string {
	waiting := 0
	for _, l := range p.Task.Chain {
		waiting += b2i(slices.Contains(l.HeldBy, p.Task.Name))
	}
	var out []string
	if waiting > 0 {
		out = append(out, p.Count(waiting, "One dependent task is waiting.", "%s dependent tasks are waiting."))
	}
	if len(p.Task.Next) > 0 {
		out = append(out, p.T("The next run is scheduled for %s, but you can run it sooner.", p.When(p.Task.Next[0])))
	}
	return strings.Join(out, " ")
}

func (p *taskPage) all() []button {
	name, o := p.Task.Name, p.latest()
	out := []button{{Name: p.T("Run now"), Href: at("tasks", name, "run"), Needs: "runner", Class: "main"}}
	if o != nil && isFailure(o.State) {
		out[0].Name = p.T("Run again")
	}
	if len(p.Task.HeldBy) > 0 { // de-emphasize the button, because the failed dependency should run first
		out[0].Class = ""
	}
	out = append(out, p.cancel()...)
	if p.Task.Paused {
		out = append(out, button{Name: p.T("Resume"), Href: at("tasks", name, "resume"), Needs: "scheduler"})
	} else {
		out = append(out, button{Name: p.T("Pause"), Href: at("tasks", name, "pause"), Needs: "scheduler"})
	}

	// Only a deployment changes an app's task, and the app's authors may do everything else.
	if p.Task.App != "" {
		for i := range out {
			if p.May("author") {
				out[i].Needs = "author"
			}
		}
		return append(out, button{Name: p.T("Manage app"), Href: at("apps", p.Task.App), Page: true})
	}
	return append(out, button{Name: p.T("Edit"), Href: at("tasks", name, "edit"), Needs: "scheduler"},
		button{Name: p.T("Delete"), Href: at("tasks", name, "delete"), Needs: "scheduler", Class: "danger"})
}

// cancel returns the button that cancels the displayed run, unless that has ended.
func (p *taskPage) cancel() []button {
	if p.Last == nil || !p.Last.Ended.IsZero() {
		return nil
	}
	return []button{{Name: p.T("Cancel run"), Href: at("runs", p.Last.ID, "cancel"), Needs: "runner"}}
}

// DurationAltText describes the chart of run durations for screen readers.
func (p *taskPage) DurationAltText() string {
	if p.Task.Usual == 0 {
		return p.RunsAltText(p.Task.Runs)
	}
	return p.T("%s; usually %s", p.RunsAltText(p.Task.Runs), p.Took(p.Task.Usual.D()))
}

// ChainSteps returns this task with its predecessors and successors, grouped by step in execution order.
func (p *taskPage) ChainSteps() [][]api.Link {
	if len(p.Task.Chain) == 0 {
		return nil
	}
	own := api.Link{Task: p.Task.Name, Paused: p.Task.Paused, HeldBy: p.Task.HeldBy}
	if o := p.latest(); o != nil {
		own.State, own.At = o.State, o.Due
		if !o.Ended.IsZero() {
			own.At = o.Ended
		}
	}
	all := append(slices.Clone(p.Task.Chain), own)
	slices.SortStableFunc(all, func(a, b api.Link) int { return a.Step - b.Step })
	var out [][]api.Link
	for _, l := range all {
		if n := len(out); n == 0 || out[n-1][0].Step != l.Step {
			out = append(out, nil)
		}
		out[len(out)-1] = append(out[len(out)-1], l)
	}
	return out
}

// LinkBadge returns the status badge of a task in a chain.
func (v *view) LinkBadge(l api.Link) badge {
	switch {
	case len(l.HeldBy) > 0 && !isRunning(l.State) && l.State != "pending":
		return badge{"warn", "wait", v.T("waiting")}
	case l.Paused && !isRunning(l.State):
		return badge{"", "pause", v.T("paused")}
	case l.State == "":
		return badge{"", "off", v.T("never run")}
	}
	return v.RunBadge(api.Occurrence{State: l.State, Started: l.At})
}

// Causes returns the failed tasks that block this one.
func (p *taskPage) Causes() []api.Link {
	return slices.DeleteFunc(slices.Clone(p.Task.Chain), func(l api.Link) bool { return !slices.Contains(p.Task.HeldBy, l.Task) })
}

// CauseButtons returns the buttons that open and rerun a failed dependency.
func (p *taskPage) CauseButtons(l api.Link) []button {
	return p.buttons(
		button{Name: p.T("Details"), Href: at("tasks", l.Task), Page: true},
		button{Name: p.T("Run again"), Href: at("tasks", l.Task, "run"), Needs: "runner", Class: "main"},
	)
}

func isRunning(state string) bool { return state == "started" || state == "claimed" }

// Why describes what triggered a run.
func (v *view) Why(o api.Occurrence) string {
	switch {
	case o.Cause == "after", o.Cause == "all-of":
		by := o.By
		// By is either the ID of the preceding run, as TASK@DUE, or a list of task names. Show only the task of an ID.
		if task, _, _ := strings.CutLast(by, "@"); task != "" {
			by = task
		}
		return v.T("after %s", by)
	case o.Cause == "external":
		return v.T("triggered by %s", v.Who(o.By))
	case o.Cause == "continuous":
		return v.T("continuous")
	case o.Manual && o.By != "":
		return v.T("started by %s", v.Who(o.By))
	case o.Manual:
		return v.T("manual")
	}
	return v.T("schedule")
}

// step is an event in a run's timeline.
type step struct {
	At         time.Time
	Icon       string
	Bad        bool
	What, More string
	Href       string // URL of the attempt's output
}

// Steps returns the timeline of the displayed run, oldest first.
func (p *taskPage) Steps() []step {
	o := p.Last
	due := step{At: o.Due, Icon: "wait", What: p.T("Due")}
	if o.Manual { // a scheduled run needs no explanation
		due.More = p.Why(*o)
	}
	out := []step{due}
	for _, a := range o.History {
		out = append(out, step{
			At: a.Ended, Icon: "bad", Bad: true, What: p.T("Attempt %d %s", a.Number, p.word(a.State)), More: p.onNode(a.Name, a.Error),
			Href: runAt(o.Task, o.ID) + "&attempt=" + strconv.Itoa(a.Number),
		})
	}
	if !o.Claimed.IsZero() && o.Node != nil {
		out = append(out, step{At: o.Claimed, Icon: "run", What: p.T("Assigned to %s", o.Node.Name)})
	}
	switch m := p.RunBadge(*o); {
	case !o.Ended.IsZero():
		more := o.Error
		if more == "" && o.Took > 0 {
			more = p.T("Duration: %s.", p.Took(o.Took.D()))
		}
		out = append(out, step{At: o.Ended, Icon: m.Icon, Bad: m.Class == "bad", What: capital(m.Text), More: more})
	case o.Waits != "":
		out = append(out, step{At: p.Now, Icon: "wait", What: p.T("Waiting"), More: o.Waits})
	case !o.Started.IsZero():
		out = append(out, step{At: o.Started, Icon: "run", What: p.T("Started")})
	}
	// Sort by time, because the run is assigned again for each attempt, so "Assigned" may belong before or after the earlier
	// attempts.
	slices.SortStableFunc(out, func(a, b step) int { return a.At.Compare(b.At) })
	return out
}

func (p *taskPage) onNode(name, text string) string {
	if name == "" {
		return text
	}
	return text + " (" + p.T("on %s", name) + ")"
}

func cancelDialog(v *request) (*dialog, error) {
	o, err := v.api.Occurrence(v.ctx(), v.r.PathValue("run"))
	if err != nil {
		return nil, err
	}
	return &dialog{
		Title:   v.T("Cancel this run of %s?", o.Task),
		Text:    []string{v.T("The run stops within a second and is not retried. Future runs are not affected.")},
		Fields:  []field{{Name: "reason", Label: v.T("Reason")}},
		Command: command("usher", "task", "cancel", o.ID), Do: v.T("Cancel run"), CancelLabel: v.T("Keep running"), Danger: true,
		Back: at("tasks", o.Task),
	}, nil
}

func cancelRun(v *request, form url.Values) (*pageModel, error) {
	o, err := v.api.CancelOccurrence(v.ctx(), v.r.PathValue("run"), form.Get("reason"))
	return redirectTo(at("tasks", o.Task)), err
}
