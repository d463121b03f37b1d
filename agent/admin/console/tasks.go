package console

import (
	"cmp"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/api"
)

// tasksPage lists the tasks with their last and next runs.
type tasksPage struct {
	*view
	Finder *finder
	Tasks  []api.Task
	Day    *day // nil if there are no statistics
}

func tasks(v *request) (*pageModel, error) {
	list, f, err := find(v, v.api.Tasks, "attention", v.T("Task, document or label"), api.LastRuns(14))
	if err != nil {
		return nil, err
	}
	f.state("failed", v.T("Failed"), true)
	f.state("running", v.T("Running"), false)
	f.state("waiting", v.T("Waiting"), false)
	f.state("paused", v.T("Paused"), false)
	runs, err := v.loadRunChart()
	if err != nil {
		return nil, err
	}
	lead := v.T("Tasks reload documents, call URLs and run programs.")
	if c := v.Cluster.Counts; !v.Scoped() && !c.TasksUnknown {
		lead = v.Count(c.Tasks, "There is one task.", "There are %s tasks.")
		if n := f.counts["failed"]; n > 0 && v.Query("search") == "" {
			lead += " " + v.Count(n, "One failed.", "%s failed.")
		}
		if c.Running > 0 {
			lead += " " + v.Count(c.Running, "One is running.", "%s are running.")
		}
		if c.TasksPaused > 0 {
			lead += " " + v.Count(c.TasksPaused, "One is paused.", "%s are paused.")
		}
	}
	all := button{Name: v.T("Pause all"), Href: at("pause-tasks"), Needs: "admin"}
	if slices.ContainsFunc(v.Cluster.Alarms, func(w api.Warning) bool { return w.Code == api.WarnSchedulePaused }) {
		all = button{Name: v.T("Resume all"), Href: at("resume-tasks"), Needs: "admin"}
		lead = v.T("All tasks are paused.") + " " + lead
	}
	buttons := v.buttons(
		all, button{Name: v.T("Import"), Href: at("import-tasks"), Needs: "scheduler"},
		button{Name: v.T("Download"), Href: at("tasks.yaml"), Page: true},
		button{Name: v.T("New task"), Href: at("new-task"), Needs: "scheduler", Class: "main"},
	)
	return &pageModel{
		Title: v.T("Tasks"), Lead: lead, Buttons: buttons, Parts: []string{"day", "finder", "tasks"}, Data: &tasksPage{&v.view, f, list, runs},
	}, nil
}

// Does returns a short description of a task's action.
func (v *view) Does(t api.Task) string {
	switch {
	case t.App != "":
		return v.T("runs the script of app %s", t.App)
	case t.HTTP != nil:
		host := t.HTTP.URL
		if u, err := url.Parse(t.HTTP.URL); err == nil && u.Host != "" {
			host = u.Host
		}
		return v.T("calls %s", host)
	case t.Program != "":
		return v.T("runs program %s", t.Program)
	}
	return v.T("reloads %s", t.Document)
}

// Starts describes a task's schedule and other triggers.
func (v *view) Starts(t api.TaskSpec) string {
	var out []string
	if t.Cron != "" {
		out = append(out, v.cron(t.Cron)+v.zoneOf(t))
	}
	if t.Every != 0 {
		out = append(out, v.T("every %s", v.Took(t.Every.D())))
	}
	for _, text := range t.Triggers {
		if text = v.trigger(text); strings.HasPrefix(text, "cron ") {
			text += v.zoneOf(t)
		}
		out = append(out, text)
	}
	return strings.Join(out, "; ")
}

// trigger describes a common trigger in words. It returns other triggers unchanged.
func (v *view) trigger(text string) string {
	if other, ok := strings.CutPrefix(text, "after "); ok {
		if other, ok = strings.CutSuffix(other, " succeeded"); ok {
			return v.T("after %s", strings.Trim(other, `"`))
		}
	}
	if text == "external" {
		return v.T("on an external trigger")
	}
	return text
}

// RunBadge returns a run's status badge.
func (v *view) RunBadge(o api.Occurrence) badge {
	switch o.State {
	case "succeeded":
		return badge{"", "ok", v.T("succeeded")}
	case "failed", "lost", "missed":
		return badge{"bad", "bad", v.word(o.State)}
	case "claimed", "started":
		if o.Started.IsZero() {
			return badge{"on", "run", v.T("starting")}
		}
		return badge{"on", "run", v.T("running, %s", v.Took(max(0, v.Now.Sub(o.Started))))}
	case "pending":
		return badge{"warn", "wait", v.T("waiting")}
	}
	return badge{"", "pause", v.word(o.State)} // skipped or canceled
}

// TaskBadge returns a task's status badge, which shows why it will not run, a failure that needs attention, or the state of its
// latest run.
func (v *view) TaskBadge(t api.Task) badge {
	switch {
	case t.Error != "":
		return badge{"bad", "bad", v.T("cannot run")}
	case t.Paused && t.Open == 0:
		return badge{"", "pause", v.T("paused")}
	case t.Open == 0 && len(t.HeldBy) > 0:
		return badge{"warn", "wait", v.T("waiting")}
	case t.Failed != nil:
		return badge{"bad", "bad", v.word(failureState(t.Failed))}
	case t.Last != nil && t.Last.State == "skipped" && t.Open > 0: // The last run was skipped because another is in progress.
		return badge{"on", "run", v.T("running")}
	case t.Last != nil:
		return v.RunBadge(*t.Last)
	}
	return badge{"", "off", v.T("never run")}
}

// TaskNote returns the detail text below the task's status badge.
func (v *view) TaskNote(t api.Task) string {
	switch {
	case t.Error != "":
		return t.Error
	case t.Paused && t.Open == 0:
		return t.Reason
	case t.Open == 0 && len(t.HeldBy) > 0:
		return v.T("%s failed", v.Some(t.HeldBy))
	case t.Failed != nil && len(t.Failed.Runs) > 0:
		return v.FailureNote(t.Failed.Runs[0])
	case t.Last == nil:
		return ""
	case isRunning(t.Last.State) && t.Usual > 0:
		return v.T("about %s", v.Took(t.Usual.D()))
	case t.Last.Error != "":
		return t.Last.Error
	case !t.Last.Ended.IsZero():
		return v.When(t.Last.Ended)
	}
	return ""
}

// NeedsAttention reports whether a task's row is highlighted as a problem.
func (v *view) NeedsAttention(t api.Task) bool {
	return t.Failed != nil || v.TaskBadge(t).Class == "bad"
}

// NextTime describes when a task runs next.
func (v *view) NextTime(t api.Task) string {
	switch {
	case len(t.Next) > 0:
		return v.When(t.Next[0])
	case t.Paused:
		return v.T("paused")
	case len(t.After) > 0:
		return v.T("after %s", strings.Join(t.After, ", "))
	}
	return ""
}

// TaskButtons returns the buttons for a task's row in a list.
func (v *view) TaskButtons(t api.Task) []button {
	return v.buttons(button{Name: v.T("Run"), Href: at("tasks", t.Name, "run"), Needs: "runner", Class: "quiet"})
}

func runDialog(v *request) (*dialog, error) {
	t, err := v.api.Task(v.ctx(), v.r.PathValue("task"))
	if err != nil {
		return nil, err
	}
	q := &dialog{
		Title: v.T("Run %s now?", t.Name), Text: []string{v.T("This task %s. Its schedule is not affected.", v.Does(t))},
		Fields:  append(v.valuesFor(t), v.nodesFor(t)...),
		Command: runCommand(t), Do: v.T("Run now"), Back: at("tasks", t.Name),
	}
	if t.Usual > 0 {
		q.Text = append(q.Text, v.T("It usually takes %s.", v.Took(t.Usual.D())))
	}
	next := slices.DeleteFunc(t.Starts, func(name string) bool {
		return slices.ContainsFunc(t.Chain, func(l api.Link) bool { return l.Task == name && l.Paused })
	})
	if len(next) > 0 {
		q.Text = append(q.Text, v.T("If it succeeds, these tasks run next: %s.", v.Some(next)))
	}
	if t.Open > 0 && t.Overlap == "allow" {
		q.Text = append(q.Text, v.T("A previous run has not finished. The new run does not wait for it."))
	} else if t.Open > 0 {
		q.Text = append(q.Text, v.T("A previous run has not finished. The new run waits for it."))
	}
	return q, nil
}

// nodesFor returns a field for choosing the node that runs the task, or nil unless several nodes are eligible.
func (v *request) nodesFor(t api.Task) []field {
	const most = 50 // with more nodes, the field is a text input instead of a list
	would, err := v.api.PreviewTask(v.ctx(), t.TaskSpec, api.NextTimes(1))
	if err != nil || len(would.Nodes) < 2 {
		return nil // There is nothing to choose: the scheduler picks the node, or reports that none is eligible.
	}
	f := field{Name: "node", Label: v.T("Node"), Value: v.Query("node"), Hint: v.T("least busy node")}
	if len(would.Nodes) <= most {
		f.Kind, f.Options = "select", []option{{"", v.T("least busy node")}}
		for _, n := range would.Nodes {
			f.Options = append(f.Options, option{n.Name, n.Name})
		}
	}
	return []field{f}
}

func run(v *request, form url.Values) (*pageModel, error) {
	name := v.r.PathValue("task")
	values, err := v.repeatedValues(name, form.Get("repeat"))
	if err != nil {
		return nil, err
	}

	if node := strings.TrimSpace(form.Get("node")); node != "" {
		_, err = v.api.RunTaskOn(v.ctx(), name, node, values)
	} else {
		_, err = v.api.RunTaskWith(v.ctx(), name, values)
	}
	return redirectTo(at("tasks", name) + "?done=started"), err // the task's page shows the outcome
}

// HasRuns reports whether any of the tasks has past runs.
func (p *tasksPage) HasRuns() bool {
	for _, t := range p.Tasks {
		if len(t.Runs) > 0 {
			return true
		}
	}
	return false
}

// RunsAltText describes the chart of recent runs for screen readers.
func (v *view) RunsAltText(all []api.PastRun) string {
	failed := 0
	for _, r := range all {
		failed += b2i(isFailure(r.State))
	}
	return v.T("%s, %s failed", v.Count(len(all), "Last run", "Last %s runs"), v.Number(failed))
}

// cron describes a common cron expression in words. It returns other expressions unchanged.
func (v *view) cron(expression string) string {
	f := strings.Fields(expression)
	if len(f) != 5 || f[3] != "*" {
		return expression
	}
	minute, err := strconv.Atoi(f[0])
	if err != nil || minute < 0 || minute > 59 {
		return expression
	}
	if f[1] == "*" && f[2] == "*" && f[4] == "*" {
		return v.T("every hour at :%02d", minute)
	}
	hour, err := strconv.Atoi(f[1])
	if err != nil || hour < 0 || hour > 23 {
		return expression
	}
	at := v.T("at %02d:%02d", hour, minute)
	switch {
	case f[2] == "*" && f[4] == "*":
		return v.T("daily %s", at)
	case f[2] == "*" && (f[4] == "1-5" || strings.EqualFold(f[4], "mon-fri")):
		return v.T("weekdays %s", at)
	case f[2] == "*" && len(f[4]) == 1 && f[4] >= "0" && f[4] <= "7":
		return v.T("%ss %s", v.Weekday(time.Weekday((f[4][0]-'0')%7)), at)
	case f[2] == "L" && f[4] == "*":
		return v.T("last day of the month %s", at)
	}
	return expression
}

// zoneOf returns a suffix that names the time zone of a task's schedule, or "" if the page shows its times in the same zone.
func (v *view) zoneOf(t api.TaskSpec) string {
	if zone := cmp.Or(t.Zone, "UTC"); zone != v.Zone() {
		return " (" + zone + ")"
	}
	return ""
}

func pauseDialog(v *request) (*dialog, error) {
	name := v.r.PathValue("task")
	return &dialog{
		Title: v.T("Pause %s?", name),
		Text: []string{v.T("Scheduled runs are skipped and are not caught up later. " +
			"A run in progress continues, and you can still start the task manually.")},
		Fields:  []field{{Name: "reason", Label: v.T("Reason"), Hint: v.T("Month-end close")}},
		Command: command("usher", "task", "pause", name), Do: v.T("Pause"), Back: at("tasks", name),
	}, nil
}

func pause(v *request, form url.Values) (*pageModel, error) {
	name := v.r.PathValue("task")
	_, err := v.api.PauseTask(v.ctx(), name, form.Get("reason"))
	return redirectTo(at("tasks", name)), err
}

func resumeDialog(v *request) (*dialog, error) {
	name := v.r.PathValue("task")
	return &dialog{
		Title: v.T("Resume %s?", name), Text: []string{v.T("The task will run at its next scheduled time.")},
		Command: command("usher", "task", "resume", name), Do: v.T("Resume"), Back: at("tasks", name),
	}, nil
}

func resume(v *request, _ url.Values) (*pageModel, error) {
	name := v.r.PathValue("task")
	_, err := v.api.ResumeTask(v.ctx(), name)
	return redirectTo(at("tasks", name)), err
}

func deleteTaskDialog(v *request) (*dialog, error) {
	name := v.r.PathValue("task")
	return &dialog{
		Title: v.T("Delete %s?", name), Text: []string{v.T("Runs in progress will finish, and the run history is kept.")},
		Command: command("usher", "task", "remove", name), Do: v.T("Delete"), Danger: true, Back: at("tasks", name),
	}, nil
}

func deleteTask(v *request, _ url.Values) (*pageModel, error) {
	return redirectTo(at("tasks")), v.api.RemoveTask(v.ctx(), v.r.PathValue("task"))
}

// pauseSetting holds the reason why all schedules are paused. If it is empty, tasks run normally.
const pauseSetting = "scheduler.pause"

func pauseAllDialog(v *request) (*dialog, error) {
	return &dialog{
		Title: v.T("Pause all tasks?"),
		Text: []string{v.T("All scheduled runs are skipped until you resume, and are not caught up later. " +
			"Runs in progress continue, and you can still start tasks manually.")},
		Fields:  []field{{Name: "reason", Label: v.T("Reason"), Hint: v.T("Month-end close"), Required: true}},
		Command: command("usher", "task", "pause", "--all", "--reason", "REASON"), Do: v.T("Pause all"), Back: at("tasks"),
	}, nil
}

func pauseAll(v *request, form url.Values) (*pageModel, error) {
	if strings.TrimSpace(form.Get("reason")) == "" { // Require a reason, because an empty one would not pause the scheduler.
		return nil, &fieldError{"reason", v.T("This field is required.")}
	}
	_, err := v.api.SetSetting(v.ctx(), pauseSetting, form.Get("reason"))
	return redirectTo(at("tasks")), err
}

func resumeAllDialog(v *request) (*dialog, error) {
	return &dialog{
		Title:   v.T("Resume all tasks?"),
		Text:    []string{v.T("Tasks will run at their next scheduled times. Individually paused tasks stay paused.")},
		Command: command("usher", "task", "resume", "--all"), Do: v.T("Resume all"), Back: at("tasks"),
	}, nil
}

func resumeAll(v *request, _ url.Values) (*pageModel, error) {
	_, err := v.api.UnsetSetting(v.ctx(), pauseSetting)
	return redirectTo(at("tasks")), err
}
