package fsm

import (
	"fmt"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/ushercluster/usher/fsm/peer"
)

// levelSchedules is the feature level from which changing Task.NotWhile restarts the schedule, and a failed run withdraws the
// task's earlier success from all-of triggers.
const levelSchedules = 10

// PutTask creates or updates a task. The scheduler validates the cron expression and the time zone before the command is proposed,
// because the state must not depend on the version of a parser or of the time zone database.
type PutTask struct {
	Task Task // Meta, Cursor and By are ignored
	If   Match
}

func (*PutTask) kind() Kind { return KindPutTask }
func (c *PutTask) auditSummary() (string, string) {
	return c.Task.Name, clip(c.Task.Work()+", "+c.Task.When(), 256)
}

// level returns the feature level that the task's name and fields require.
func (c *PutTask) level() uint32 {
	t := &c.Task
	old := Task{ // the fields that exist below levelRuns
		Meta: t.Meta, Name: t.Name, Document: t.Document, Engine: t.Engine, Tag: t.Tag, Cron: t.Cron, Every: t.Every, Zone: t.Zone,
		Start: t.Start, Attempts: t.Attempts, Timeout: t.Timeout, CatchUp: t.CatchUp, Paused: t.Paused, Reason: t.Reason, Cursor: t.Cursor, By: t.By,
	}
	if !peer.ValidName(t.Name) {
		return levelNames
	}
	if !reflect.DeepEqual(*t, old) {
		return levelRuns
	}
	return 0
}

func (c *PutTask) apply(t *tx) *Error { return t.putTask(&c.Task, c.If, nil) }

// putTask creates or updates a task and records which files it writes. If writes is empty, it writes only its document.
func (t *tx) putTask(is *Task, only Match, writes []string) *Error {
	if cluster := t.cluster(); cluster == nil || cluster.FeatureLevel < levelNames {
		if err := checkName("task name", is.Name); err != nil {
			return err
		}
	}
	if err := checkTask(is); err != nil {
		return err
	}
	old := get[*Task](t.txn, tableTasks, is.Name)
	var m Meta
	if old != nil {
		m = old.Meta
	} else if count(t.txn, tableTasks) >= MaxTasks {
		return refuse(CodeLimit, "there are %d tasks, the limit", MaxTasks)
	}
	if err := match(only, m, "task "+is.Name); err != nil {
		return err
	}
	if err := t.checkUpstream(is); err != nil {
		return err
	}
	for _, name := range is.Call.Secrets() {
		if get[*Secret](t.txn, tableSecrets, TaskSecret(name)) == nil {
			return refuse(CodeInvalid, "task %s sends secret %s, which there is not: usher secret set %s", is.Name, name, name)
		}
	}
	row := *is
	row.Meta, row.By = t.changed(m), t.actor.String()
	row.Triggers = slices.Clone(row.Triggers)
	for i := range row.Triggers {
		row.Triggers[i].Met = old.met(&row.Triggers[i])
	}
	row.Cursor = t.now
	if row.Start == 0 {
		row.Start = t.now
	}
	if old != nil {
		row.Paused, row.Reason = old.Paused, old.Reason
		row.Cursor = max(old.Cursor, t.now)
		if is.Start == 0 {
			row.Start = old.Start
		}
		if sameSchedule(old, &row) && (levelIn(t.txn) < levelSchedules || slices.Equal(old.NotWhile, row.NotWhile)) {
			row.Cursor = old.Cursor
		}
	}
	t.put(tableTasks, &row)
	t.putWrites(row.Name, writes)
	t.updateContinuous(old, &row)
	return nil
}

// met returns the success times recorded by the task's all-of trigger that has the same text as g.
func (t *Task) met(g *Trigger) []Stamp {
	if t == nil || g.Kind != TriggerAllOf {
		return nil
	}
	for i := range t.Triggers {
		if t.Triggers[i].String() == g.String() {
			return t.Triggers[i].Met
		}
	}
	return nil
}

// sameSchedule reports whether two versions of a task are due at the same times. A changed schedule starts now and does not catch
// up on earlier times.
func sameSchedule(a, b *Task) bool {
	return a.Cron == b.Cron && a.Every == b.Every && a.Zone == b.Zone && a.Start == b.Start && slices.Equal(a.times(), b.times())
}

// times returns the texts of the task's time-based triggers.
func (t *Task) times() []string {
	var out []string
	for i := range t.Triggers {
		if t.Triggers[i].Timed() {
			out = append(out, t.Triggers[i].String())
		}
	}
	return out
}

// RemoveTask deletes a task. What has not been started yet is recorded as
// skipped; what is running may finish; the history stays.
type RemoveTask struct {
	Name string
	If   Match
}

func (*RemoveTask) kind() Kind                       { return KindRemoveTask }
func (c *RemoveTask) auditSummary() (string, string) { return c.Name, "" }

func (c *RemoveTask) apply(t *tx) *Error {
	old := get[*Task](t.txn, tableTasks, c.Name)
	if old == nil {
		return noTask(c.Name)
	}
	if err := match(c.If, old.Meta, "task "+c.Name); err != nil {
		return err
	}
	if after := t.downstream(c.Name); len(after) > 0 {
		return refuse(CodeState, "task %s: others wait for it: %s; change or remove them first", c.Name, clip(strings.Join(after, ", "), 256))
	}
	t.del(tableTasks, old)
	if files := t.taskFiles(c.Name); files != nil {
		t.del(tableTaskFiles, files)
	}
	for _, o := range openOf(t.txn, c.Name) {
		if o.State != OccurrenceStarted {
			t.end(o, OccurrenceSkipped, "the task was removed")
		}
	}
	return nil
}

// PauseTask pauses or resumes a task. Runs that fall due during the pause are not made up later.
type PauseTask struct {
	Name   string
	Paused bool
	Reason string
	If     Match
}

func (*PauseTask) kind() Kind { return KindPauseTask }
func (c *PauseTask) auditSummary() (string, string) {
	if c.Paused {
		return c.Name, clip("paused: "+c.Reason, 256)
	}
	return c.Name, "resumed"
}

func (c *PauseTask) apply(t *tx) *Error {
	old := get[*Task](t.txn, tableTasks, c.Name)
	if old == nil {
		return noTask(c.Name)
	}
	if err := match(c.If, old.Meta, "task "+c.Name); err != nil {
		return err
	}
	if len(c.Reason) > 4*MaxNameBytes {
		return refuse(CodeInvalid, "reason: at most %d bytes", 4*MaxNameBytes)
	}
	row := *old
	row.Modified, row.Paused, row.Reason = t.rev, c.Paused, c.Reason
	if old.Paused && !c.Paused {
		row.Cursor = max(row.Cursor, t.now)
	}
	t.put(tableTasks, &row)
	return nil
}

// RequestRun requests an immediate run outside the schedule. The new occurrence has the command's revision in Asked.
type RequestRun struct {
	Task string

	// The fields below require feature level 5.
	External bool   // fire the task's external trigger, which must be active
	Values   []Pair // named parameters for the run
}

func (*RequestRun) kind() Kind { return KindRequestRun }
func (c *RequestRun) auditSummary() (string, string) {
	if c.External {
		return c.Task, "from outside"
	}
	return c.Task, "by hand"
}

func (c *RequestRun) level() uint32 {
	if c.External || len(c.Values) > 0 {
		return levelRuns
	}
	return 0
}

const (
	// maxRequested is the maximum number of pending manual runs per task.
	maxRequested = 10
	// maxValues and maxValueBytes limit the parameters of a run.
	maxValues     = 32
	maxValueBytes = 4 << 10
)

func (c *RequestRun) apply(t *tx) *Error { return c.request(t, Place{}) }

// request creates the occurrence. If only is not zero, the run is pinned to that place.
func (c *RequestRun) request(t *tx, only Place) *Error {
	task := get[*Task](t.txn, tableTasks, c.Task)
	if task == nil {
		return noTask(c.Task)
	}
	if err := c.check(t, task); err != nil {
		return err
	}
	waiting := 0
	for _, o := range openOf(t.txn, c.Task) {
		if o.Manual && o.State == OccurrencePending && (o.Cause == CauseTime || o.Cause == CauseExternal) && o.Of == 0 {
			waiting++
		}
	}
	if waiting >= maxRequested {
		return refuse(CodeLimit, "task %s has %d requested runs waiting, the limit", c.Task, waiting)
	}
	o := t.newUnscheduled(c.Task, t.now)
	o.Only = only
	if o.Values = c.Values; c.External {
		o.Cause, o.By = CauseExternal, t.actor.String()
	}
	t.put(tableOccurrences, o)
	return nil
}

func (c *RequestRun) check(t *tx, task *Task) *Error {
	size := 0
	for i, v := range c.Values {
		if !valueName.MatchString(v.Key) || slices.ContainsFunc(c.Values[:i], func(o Pair) bool { return o.Key == v.Key }) {
			return refuse(CodeInvalid, "value %q: name each once, with a-z, 0-9 and _, beginning with a letter", clip(v.Key, 64))
		}
		if !utf8.ValidString(v.Value) || strings.ContainsRune(v.Value, 0) {
			return refuse(CodeInvalid, "value %s is no text: it is not UTF-8, or has a zero byte", v.Key)
		}
		size += len(v.Key) + len(v.Value)
	}
	if len(c.Values) > maxValues || size > maxValueBytes {
		return refuse(CodeInvalid, "a run gets at most %d values of %d bytes together", maxValues, maxValueBytes)
	}
	if !c.External {
		return nil
	}
	if !slices.ContainsFunc(task.Triggers, func(g Trigger) bool { return g.Kind == TriggerExternal && task.isActive(&g, t.now) }) {
		return refuse(CodeState, "task %s has no external trigger that is in force", task.Name)
	}
	if paused := SchedulerPause.In(viewOf(t.txn)); task.Paused || paused != "" {
		return refuse(CodeState, "task %s is paused: %s", task.Name, clip(task.Reason+paused, 256))
	}
	return nil
}

// RequestRunAt requests an immediate run on a specific node or engine.
type RequestRunAt struct {
	Task   string
	Values []Pair
	Only   Place // names an engine if and only if the task reloads a document
}

func (*RequestRunAt) kind() Kind { return KindRequestRunAt }
func (c *RequestRunAt) auditSummary() (string, string) {
	return c.Task, clip(fmt.Sprintf("by hand, on node %s", c.Only.Node), 256)
}

func (c *RequestRunAt) apply(t *tx) *Error {
	task := get[*Task](t.txn, tableTasks, c.Task)
	switch {
	case task == nil:
		return noTask(c.Task)
	case get[*Node](t.txn, tableNodes, string(c.Only.Node)) == nil:
		return t.noNode(string(c.Only.Node))
	case task.Spread != SpreadOne:
		return refuse(CodeState, "task %s runs on all places: leave out the node", task.Name)
	case (c.Only.Engine == "") == (task.Action == ActionReload):
		return refuse(CodeInvalid, "task %s: an engine belongs to reloads, and to them alone", task.Name)
	}
	return (&RequestRun{Task: c.Task, Values: c.Values}).request(t, c.Only)
}

var valueName = regexp.MustCompile(`^[a-z][a-z0-9_]{0,62}$`)

func noTask(name string) *Error {
	return refuse(CodeNotFound, "there is no task %q", clip(name, 64))
}
