// Package tasks serves the routes for scheduled tasks, including their occurrences and secrets.
package tasks

import (
	"cmp"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/admin/overview"
	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/excerpt"
	"github.com/ushercluster/usher/agent/library/logarchive"
	"github.com/ushercluster/usher/agent/scheduler"
	"github.com/ushercluster/usher/agent/scheduler/taskspec"
	"github.com/ushercluster/usher/fsm"
)

// Deps holds the dependencies of this package. All are required. admin.Config describes those that the agent provides.
type Deps struct {
	Overview     *overview.Service
	Index        *Index
	ValidateTask func(fsm.Task) error
	NextDue      func(task fsm.Task, after time.Time, n int) []time.Time
	WaitReason   func(v fsm.View, t *fsm.Task, o *fsm.Occurrence) string
	TaskPlaces   func(v fsm.View, t *fsm.Task) []fsm.Place
	TaskGroup    func(v fsm.View, t *fsm.Task) *api.DirectGroup
	Output       func(fence uint64, from int64) (api.OutputPage, error)
	Seal         func(name string, plain []byte) (keyID uint64, sealed []byte, err error)
	Files        logarchive.Opener
}

type handlers struct {
	Deps
	ended endedRuns
}

// Routes returns the routes of this package.
func Routes(d Deps) []rest.Route {
	h := &handlers{Deps: d}
	routes := h.taskRoutes()
	for i := range routes {
		rest.WithWholeState(&routes[i])
	}
	return append(routes, h.secretRoutes()...)
}

func (h *handlers) taskRoutes() []rest.Route {
	const runs = fsm.InTasks | fsm.InOccurrences | fsm.InNodes
	const states = "only those in one of these states, separated by commas; open stands for pending, claimed and started"
	const since = "only those due after this time (RFC 3339, or a duration before now such as 2h)"
	nextTimes := rest.WithQuery("next", fmt.Sprintf("number of upcoming due times per task, 1 to %d", maxNext))
	pastRuns := rest.WithQuery("runs", fmt.Sprintf("number of past runs per task, which also adds its typical duration: 0 to %d; by "+
		"default 0 in lists and %d for a single task", api.MaxRuns, runsInShow))
	return []rest.Route{
		rest.FindRoute("/v1/tasks", fsm.RoleViewer, "List the tasks", h.listTasks, rest.WithScope, rest.WithTables(runs),
			rest.WithFind("name", "attention", "last", "next", "took"), nextTimes, pastRuns),
		rest.ShowRoute("/v1/tasks/{name}", fsm.RoleViewer, "Show a task",
			h.showTask, rest.WithScope, rest.WithTables(runs), nextTimes, pastRuns),
		rest.ActionRoute(http.MethodPost, "/v1/tasks/preview", fsm.RoleViewer,
			"Preview when and on which nodes a task would run, without saving it", h.previewTask, rest.WithScope, nextTimes),
		rest.WriteRoute(http.MethodPut, "/v1/tasks/{name}", fsm.KindPutTask, "Create or update a task",
			h.putTask, rest.WithScope, rest.WithCondition),
		rest.WriteRoute(http.MethodDelete, "/v1/tasks/{name}", fsm.KindRemoveTask, "Delete a task, but keep its history",
			removeTask, rest.WithScope, rest.WithCondition),
		rest.WriteRoute(http.MethodPost, "/v1/tasks/{name}/run", fsm.KindRequestRun, "Run a task now",
			h.runTask, rest.WithScope, rest.WithAuthors, rest.WithCreated, rest.WithOptionalBody),
		rest.WriteRoute(http.MethodPost, "/v1/tasks/{name}/trigger", fsm.KindRequestRun, "Start a task by its external trigger",
			triggerTask, rest.WithScope, rest.WithCreated, rest.WithOptionalBody),
		rest.WriteRoute(http.MethodPost, "/v1/tasks/{name}/pause", fsm.KindPauseTask, "Pause a task",
			h.pauseTask, rest.WithScope, rest.WithAuthors, rest.WithCondition, rest.WithOptionalBody),
		rest.WriteRoute(http.MethodPost, "/v1/tasks/{name}/resume", fsm.KindPauseTask, "Resume a paused task",
			h.resumeTask, rest.WithScope, rest.WithAuthors, rest.WithCondition),
		rest.ReadRoute("/v1/tasks/{name}/occurrences", fsm.RoleViewer, "List a task's occurrences, latest due time first",
			listTaskOccurrences, rest.WithScope, rest.WithTables(runs), rest.WithPages, rest.WithQuery("state", states),
			rest.WithQuery("since", since)),
		rest.ReadRoute("/v1/occurrences", fsm.RoleViewer, "List the occurrences of all tasks, latest due time first", listOccurrences,
			rest.WithScope, rest.WithTables(runs), rest.WithPages, rest.WithQuery("task", "only those of this task"),
			rest.WithQuery("state", states), rest.WithQuery("since", since)),
		rest.ReadRoute("/v1/occurrences/{id}", fsm.RoleViewer, "Show an occurrence",
			h.showOccurrence, rest.WithScope, rest.WithTables(runs)),
		rest.ReadRoute("/v1/occurrences/{id}/output", fsm.RoleViewer,
			"Read the output of an occurrence's last attempt from the node that ran it", h.showOutput, rest.WithScope,
			rest.WithTables(runs), rest.WithQuery("from", "skip this many bytes"),
			rest.WithQuery("attempt", "the output of this attempt instead of the last")),
		rest.WriteRoute(http.MethodPost, "/v1/occurrences/{id}/cancel", fsm.KindCancelOccurrence, "Cancel an occurrence that has not ended",
			h.cancelOccurrence, rest.WithScope, rest.WithAuthors, rest.WithOptionalBody),
		rest.ShowRoute("/v1/figures/runs", fsm.RoleViewer, "List the failed and the longest task runs of the last 24 hours, for a chart",
			h.showDayRuns, rest.WithScope, rest.WithTables(fsm.InTasks|fsm.InOccurrences|fsm.InNodes),
			rest.WithQuery("node", "only runs on this node (name or ID)")),
		rest.InternalRoute(http.MethodGet, "/v1/internal/output", "Read the output of an attempt on this node",
			h.internalOutput, rest.WithQuery("fence", ""), rest.WithQuery("from", "")),
	}
}

// How many due times and runs of a task are shown.
const (
	nextInList = 1
	nextInShow = 5
	maxNext    = 100
	runsInShow = 14 // number of past runs
)

// taskName returns the normalized task name in the request path.
func taskName(c *rest.Call) string { return taskspec.Name(c.Request.PathValue("name")) }

func (h *handlers) listTasks(c *rest.Call, v fsm.View, q rest.FindRequest) (api.List[api.Task], error) {
	next, err := nextTimes(c, nextInList)
	if err != nil {
		return api.List[api.Task]{}, err
	}
	runs, err := pastRuns(c, 0)
	if err != nil {
		return api.List[api.Task]{}, err
	}
	failures := failuresIn(v)
	inside := func(t *taskRow) bool { return c.Caller.Scope.IncludesTask(v, t.Task) }
	return rest.Find(q, rest.InScope(c.Caller.Scope, h.Index.of(v), inside), h.taskFinder(c, v, failures), func(t *taskRow) api.Task {
		out := h.taskOf(c, v, t.Task, next, failures)
		addRuns(v, &out, runs)
		return out
	})
}

// nextTimes parses ?next, the number of due times to show for each task. It returns usual if the parameter is absent.
func nextTimes(c *rest.Call, usual int) (int, error) {
	text := c.Param("next")
	if text == "" {
		return usual, nil
	}
	n, err := strconv.Atoi(text)
	if err != nil || n < 1 || n > maxNext {
		return 0, rest.InvalidParameter("next", text, fmt.Sprintf("use 1 to %d", maxNext))
	}
	return n, nil
}

func (h *handlers) showTask(c *rest.Call, v fsm.View) (api.Task, error) {
	return h.taskIn(c, v)
}

// taskIn returns the task in the request path, with all details.
func (h *handlers) taskIn(c *rest.Call, v fsm.View) (api.Task, error) {
	name := taskName(c)
	row := v.Task(name)
	if row == nil || !c.Caller.Scope.IncludesTask(v, row) {
		return api.Task{}, rest.NotFound("there is no task %q", excerpt.Of(name, 64))
	}
	next, err := nextTimes(c, nextInShow)
	if err != nil {
		return api.Task{}, err
	}
	runs, err := pastRuns(c, runsInShow)
	if err != nil {
		return api.Task{}, err
	}

	failures := failuresIn(v)
	out := h.taskOf(c, v, row, next, failures)
	out.Waits = h.WaitReason(v, row, nil)
	out.Direct = h.TaskGroup(v, row)
	addRuns(v, &out, runs)
	addChain(c, v, row, &out, failures)
	return out, nil
}

func (h *handlers) putTask(c *rest.Call, in api.TaskSpec) (api.Task, error) {
	row, err := taskspec.Row(taskName(c), in)
	if err != nil {
		return api.Task{}, rest.Invalid(err.Error(), "")
	}
	if err := h.ValidateTask(row); err != nil {
		return api.Task{}, rest.Invalid(err.Error(), "")
	}

	if writes := taskspec.Writes(in.Writes); len(writes) > 0 {
		return h.changeTask(c, &fsm.PutWritingTask{Task: row, If: c.Condition.Match, Writes: writes})
	}
	return h.changeTask(c, &fsm.PutTask{Task: row, If: c.Condition.Match})
}

func (h *handlers) changeTask(c *rest.Call, cmd fsm.Command) (api.Task, error) {
	if _, err := c.Propose(cmd); err != nil {
		return api.Task{}, err
	}
	return h.taskIn(c, c.View)
}

func removeTask(c *rest.Call, _ api.Nothing) (api.Nothing, error) {
	_, err := c.Propose(&fsm.RemoveTask{Name: taskName(c), If: c.Condition.Match})
	return api.Nothing{}, err
}

func (h *handlers) pauseTask(c *rest.Call, in api.Pause) (api.Task, error) {
	if old := c.Backend().View().Task(taskName(c)); in.Reason == "" && old != nil && old.Reason != fsm.ReasonRestored {
		in.Reason = old.Reason // Keep the reason if the task is already paused.
	}
	return h.changeTask(c, &fsm.PauseTask{Name: taskName(c), Paused: true, Reason: in.Reason, If: c.Condition.Match})
}

func (h *handlers) resumeTask(c *rest.Call, _ api.Nothing) (api.Task, error) {
	return h.changeTask(c, &fsm.PauseTask{Name: taskName(c), If: c.Condition.Match})
}

func (h *handlers) runTask(c *rest.Call, in api.Run) (api.Occurrence, error) {
	if err := checkValues(c, in); err != nil {
		return api.Occurrence{}, err
	}
	if in.Node != "" {
		return h.runTaskOn(c, in)
	}
	return requestRun(c, &fsm.RequestRun{Task: taskName(c), Values: fsm.PairsOf(in.Values)})
}

func triggerTask(c *rest.Call, in api.Run) (api.Occurrence, error) {
	if in.Node != "" {
		return api.Occurrence{}, rest.Invalid("a trigger cannot specify a node", "leave it out")
	}
	return requestRun(c, &fsm.RequestRun{Task: taskName(c), Values: fsm.PairsOf(in.Values), External: true})
}

// checkValues refuses values for the script of an app, which would run without them.
func checkValues(c *rest.Call, in api.Run) error {
	app := c.Backend().View().RefreshedApp(taskName(c))
	if len(in.Values) == 0 || app == "" || !c.Caller.Scope.IncludesApp(app) {
		return nil
	}
	return rest.Invalid("task "+taskName(c)+" runs the script of an app, which gets no values", "leave them out")
}

func requestRun(c *rest.Call, cmd *fsm.RequestRun) (api.Occurrence, error) {
	return requestedRun(c, cmd, cmd.Task)
}

// requestedRun proposes a command that requests a run, and returns the new occurrence, which it finds by the command's revision.
func requestedRun(c *rest.Call, cmd fsm.Command, task string) (api.Occurrence, error) {
	res, err := c.Propose(cmd)
	if err != nil {
		return api.Occurrence{}, err
	}
	for _, o := range c.View.Occurrences(task) {
		if o.Asked == res.Revision {
			return occurrenceOf(c.View, o), nil
		}
	}
	return api.Occurrence{}, rest.NotFound("the run requested at revision %d is no longer in the history of task %s", res.Revision,
		excerpt.Of(task, 64))
}

// nextDue returns the next n due times of a task, or none while it is paused.
func (h *handlers) nextDue(c *rest.Call, v fsm.View, t *fsm.Task, n int) []time.Time {
	if t.Paused || fsm.SchedulerPause.In(v) != "" {
		return nil
	}
	return h.dueTimes(t, c.Now(), n)
}

// dueTimes returns a task's next n due times after the given time, ignoring pauses.
func (h *handlers) dueTimes(t *fsm.Task, after time.Time, n int) []time.Time {
	if cursor := t.Cursor.Time(); cursor.After(after) {
		after = cursor
	}
	return h.NextDue(*t, after, n)
}

// taskOf returns the API representation of a task, with its next n due times.
func (h *handlers) taskOf(c *rest.Call, v fsm.View, t *fsm.Task, n int, failures failures) api.Task {
	out := api.Task{
		Row: rest.RowOf(t.Meta), Name: t.Name,
		TaskSpec: taskspec.Of(t, v.TaskFiles(t.Name)),
		Paused:   t.Paused, Reason: t.Reason, By: t.By, Next: []time.Time{}, After: rest.NonNil(t.Upstream()), Starts: []string{},
		HeldBy: heldBy(c, v, t, failures), App: v.RefreshedApp(t.Name),
	}
	for _, next := range v.TasksAfter(t.Name) {
		if c.Caller.Scope.IncludesTask(v, next) {
			out.Starts = append(out.Starts, next.Name)
		}
	}
	if err := h.ValidateTask(*t); err != nil && !errors.Is(err, taskspec.ErrValueOutsideBody) {
		out.Error = err.Error()
	}
	if all := fsm.SchedulerPause.In(v); all != "" && !t.Paused {
		out.Reason = "all tasks are paused: " + all
	}
	out.Next = rest.NonNil(h.nextDue(c, v, t, n))
	out.Open = len(v.OpenOf(t.Name))
	if t.Zone == "" && t.Action == fsm.ActionExec {
		out.InheritedZone = scheduler.ZoneOf(v, t)
	}
	if last := latestRun(v, t.Name); last != nil {
		o := occurrenceOf(v, last)
		out.Last = &o
	}
	addFailures(v, &out)
	return out
}

// previewTask reports when and where a task would run, without saving it.
func (h *handlers) previewTask(c *rest.Call, in api.TaskSpec) (api.TaskPreview, error) {
	next, err := nextTimes(c, nextInShow)
	if err != nil {
		return api.TaskPreview{}, err
	}
	row, err := taskspec.Row("preview", in)
	if err != nil {
		return api.TaskPreview{}, rest.Invalid(err.Error(), "")
	}
	if err := h.ValidateTask(row); err != nil {
		return api.TaskPreview{}, rest.Invalid(err.Error(), "")
	}
	v := c.Backend().View()
	c.SetView(v)
	// A scoped token may preview only tasks that it could create.
	if s := c.Caller.Scope; s != nil && (row.Action != fsm.ActionReload || !s.IncludesTask(v, &row)) {
		return api.TaskPreview{}, rest.OutOfScope(s, "the new task")
	}
	out := api.TaskPreview{Next: rest.NonNil(h.NextDue(row, c.Now(), next)), Nodes: []api.Ref{}}
	for _, p := range h.TaskPlaces(v, &row) {
		if ref := rest.RefOf(v, p.Node); c.Caller.Scope.MatchesNode(v, p.Node) && !slices.Contains(out.Nodes, ref) {
			out.Nodes = append(out.Nodes, ref)
		}
	}
	slices.SortFunc(out.Nodes, func(a, b api.Ref) int { return cmp.Compare(a.Name, b.Name) })
	return out, nil
}

// runTaskOn requests a run on a specific node. For a reload, it picks the least busy eligible engine on that node.
func (h *handlers) runTaskOn(c *rest.Call, in api.Run) (api.Occurrence, error) {
	v, err := c.Read() // The task may just have been added at another node.
	if err != nil {
		return api.Occurrence{}, err
	}
	n, err := rest.FindNode(v, in.Node)
	if err != nil {
		return api.Occurrence{}, err
	}
	t := v.Task(taskName(c))
	if t == nil || !c.Caller.Scope.IncludesTask(v, t) {
		return api.Occurrence{}, rest.NotFound("there is no task %q", excerpt.Of(taskName(c), 64))
	}
	cmd := &fsm.RequestRunAt{Task: t.Name, Values: fsm.PairsOf(in.Values), Only: fsm.Place{Node: n.ID}}
	here := slices.DeleteFunc(h.TaskPlaces(v, t), func(p fsm.Place) bool { return p.Node != n.ID })
	if len(here) == 0 {
		return api.Occurrence{}, rest.NewProblem(409, api.CodeConflict, fmt.Sprintf("node %s cannot run task %s now", n.Name, t.Name),
			"usher task explain "+t.Name+" shows what the task requires")
	}
	load := h.Overview.State(v).Peers.Of(n.ID).Load
	busy := func(p fsm.Place) int { e, _ := load.Engine(p.Engine); return e.InFlight }
	cmd.Only = slices.MinFunc(here, func(a, b fsm.Place) int { return cmp.Compare(busy(a), busy(b)) })
	return requestedRun(c, cmd, t.Name)
}

func (h *handlers) secretRoutes() []rest.Route {
	return []rest.Route{
		rest.ListRoute("/v1/secrets", fsm.RoleScheduler, "List the secrets for tasks, without their values", listSecrets),
		rest.WriteRoute(http.MethodPut, "/v1/secrets/{name}", fsm.KindSealTaskSecret, "Set a secret for tasks",
			h.putSecret, rest.WithCondition),
		rest.WriteRoute(http.MethodDelete, "/v1/secrets/{name}", fsm.KindForgetTaskSecret, "Delete a secret that no task uses",
			removeSecret, rest.WithCondition),
	}
}

func listSecrets(_ *rest.Call, v fsm.View, w rest.PageRequest) (api.List[api.Secret], error) {
	users := map[string][]string{}
	for _, t := range v.Tasks() {
		for _, name := range t.Call.Secrets() {
			users[name] = append(users[name], t.Name)
		}
	}
	rows := v.Secrets(fsm.TaskSecret(""))
	return rest.ListOf(w, rows, secretName, func(s *fsm.Secret) api.Secret { return secretOf(s, users) }), nil
}

func secretName(s *fsm.Secret) string { return strings.TrimPrefix(s.Name, fsm.TaskSecret("")) }

func secretOf(s *fsm.Secret, users map[string][]string) api.Secret {
	return api.Secret{Row: rest.RowOf(s.Meta), Name: secretName(s), At: s.At.Time(), Tasks: rest.NonNil(users[secretName(s)])}
}

// putSecret encrypts the value before it leaves this node, so the Raft log never contains the plaintext.
func (h *handlers) putSecret(c *rest.Call, in api.SecretValue) (api.Secret, error) {
	name := c.Request.PathValue("name")
	if len(in.Value) == 0 || len(in.Value) > fsm.MaxSecretBytes || strings.ContainsAny(in.Value, "\r\n\x00") {
		return api.Secret{}, rest.Invalid(fmt.Sprintf("a secret must be one line of 1 to %d bytes", fsm.MaxSecretBytes), "")
	}
	keyID, sealed, err := h.Seal(fsm.TaskSecret(name), []byte(in.Value))
	if err != nil {
		return api.Secret{}, err
	}
	if _, err := c.Propose(&fsm.SealTaskSecret{Name: name, KeyID: keyID, Sealed: sealed, If: c.Condition.Match}); err != nil {
		return api.Secret{}, err
	}
	row := c.View.Secret(fsm.TaskSecret(name))
	if row == nil {
		return api.Secret{}, rest.NotFound("secret %s has been removed in the meantime", excerpt.Of(name, 64))
	}
	return secretOf(row, nil), nil
}

func removeSecret(c *rest.Call, _ api.Nothing) (api.Nothing, error) {
	_, err := c.Propose(&fsm.ForgetTaskSecret{Name: c.Request.PathValue("name"), If: c.Condition.Match})
	return api.Nothing{}, err
}
