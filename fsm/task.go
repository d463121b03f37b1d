package fsm

import (
	"fmt"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/hashicorp/go-msgpack/v2/codec"

	"github.com/ushercluster/usher/fsm/peer"
)

// Task is a scheduled job.
type Task struct {
	Meta
	Name     string
	Document string        // the document to reload
	Engine   string        // name of the engine that runs it; "" for any
	Tag      string        // tag of the nodes that may run it; "" for any
	Cron     string        // cron expression; mutually exclusive with Every
	Every    time.Duration // an interval counted from Start
	Zone     string        // IANA time zone of Cron; "" is UTC
	Start    Stamp         // the earliest due time, and the origin of Every
	Attempts int           // maximum attempts per occurrence, at least 1
	Timeout  time.Duration // per attempt
	CatchUp  time.Duration // an occurrence that is overdue by more than this is recorded as missed
	Paused   bool
	Reason   string // why it is paused
	Cursor   Stamp  // the latest due time that has a record
	By       string
	Overlap  Overlap
	Missed   Missed

	// The fields below were added at feature level 5.
	Triggers []Trigger
	Action   Action
	Call     Call   // for ActionHTTP
	Program  string // for ActionExec: the name of a program that nodes offer
	Spread   Spread
	Priority int // lower goes first, 1 to 1000; 0 is DefaultPriority
	Labels   []string
	NotWhile []Window

	// From feature level 16:
	RetryDelay time.Duration // the pause between attempts; 0 for one that begins short and doubles
}

// CodecEncodeSelf implements codec.Selfer.
func (t *Task) CodecEncodeSelf(e *codec.Encoder) { packGrown(e, t, "NotWhile") }

// CodecDecodeSelf implements codec.Selfer.
func (t *Task) CodecDecodeSelf(d *codec.Decoder) {
	type plain Task
	d.MustDecode((*plain)(t))
}

// MaxRetryDelay is the longest Task.RetryDelay.
const MaxRetryDelay = 24 * time.Hour

// DefaultPriority is the priority of a task that specifies none.
const DefaultPriority = 100

// Rank returns the task's effective priority.
func (t *Task) Rank() int {
	if t.Priority == 0 {
		return DefaultPriority
	}
	return t.Priority
}

// Action is what a task does.
type Action string

// A task reloads a document, sends an HTTP request or runs a program.
const (
	ActionReload Action = ""     // an engine reloads Document
	ActionHTTP   Action = "http" // Call is sent
	ActionExec   Action = "exec" // Program is run
)

// Call is an HTTP request. Values of headers may hold ${secret:NAME}.
type Call struct {
	Method string
	URL    string
	Header []Pair
	Body   string
	Status []int // status codes that mean success; empty for 200 to 299
}

// Spread specifies whether a task runs in one Place or in all eligible ones. A place is a node, or an engine if the task needs one.
type Spread string

// With SpreadInTurn and SpreadAtOnce, each place gets its own occurrence.
const (
	SpreadOne    Spread = ""        // only in the best place
	SpreadInTurn Spread = "in-turn" // in every place, sequentially
	SpreadAtOnce Spread = "at-once" // in every place, in parallel
)

// Overlap specifies what happens if a task falls due while an earlier run of it is unfinished.
type Overlap string

// By default, a run that falls due during another is skipped.
const (
	OverlapSkip   Overlap = ""                // the new run is skipped
	OverlapQueue  Overlap = "queue-one"       // the latest new run waits
	OverlapAllow  Overlap = "allow"           // both run, up to MaxOverlap at a time
	OverlapCancel Overlap = "cancel-previous" // the earlier run is canceled
)

// MaxOverlap is how many occurrences of one task may run at a time with OverlapAllow.
const MaxOverlap = 10

// Missed specifies what happens to runs that fell due while no node could run them. Runs overdue by more than Task.CatchUp are
// always recorded as missed.
type Missed string

// By default, only the latest of the missed runs is made up.
const (
	MissedLatest Missed = ""        // the latest one is run
	MissedAll    Missed = "run-all" // the latest ten are run, the earliest first
	MissedSkip   Missed = "skip"    // none is run
)

// When describes the task's schedule and triggers. The text is also stored in audit rows.
func (t *Task) When() string {
	var out []string
	if t.Cron != "" {
		out = append(out, "cron "+t.Cron)
	}
	if t.Every > 0 {
		out = append(out, "every "+shortDuration(t.Every))
	}
	for i := range t.Triggers {
		out = append(out, t.Triggers[i].unquoted())
	}
	return strings.Join(out, "; ")
}

// Work describes the task's action. The text is also stored in audit rows.
func (t *Task) Work() string {
	switch t.Action {
	case ActionHTTP:
		return t.Call.Method + " " + t.Call.URL
	case ActionExec:
		return "program " + t.Program
	}
	return "document " + t.Document
}

// CheckTask validates a task independently of the state. It does not check that the tasks and secrets that it refers to exist, and
// it does not parse cron expressions or time zones.
func CheckTask(k *Task) error {
	if err := checkTask(k); err != nil {
		return err
	}
	return nil
}

func checkTask(k *Task) *Error {
	if err := checkTaskName(k.Name); err != nil {
		return err
	}
	if err := checkWork(k); err != nil {
		return err
	}
	if err := checkLists(k); err != nil {
		return err
	}
	switch {
	case k.Cron != "" && k.Every != 0, k.Cron == "" && k.Every == 0 && len(k.Triggers) == 0:
		return refuse(CodeInvalid, "task %s: give either a cron expression or an interval, or triggers", k.Name)
	case k.Every != 0 && k.Every < time.Second:
		return refuse(CodeInvalid, "task %s: the interval must be at least 1s", k.Name)
	case len(k.Cron) > 2*MaxNameBytes || len(k.Zone) > MaxNameBytes:
		return refuse(CodeInvalid, "task %s: the cron expression or time zone is too long", k.Name)
	case k.Attempts < 1 || k.Attempts > 100:
		return refuse(CodeInvalid, "task %s: attempts %d: use 1 to 100", k.Name, k.Attempts)
	case k.RetryDelay != 0 && (k.RetryDelay < time.Second || k.RetryDelay > MaxRetryDelay):
		return refuse(CodeInvalid, "task %s: retry delay %s: use 1s to 24h", k.Name, k.RetryDelay)
	case k.Timeout < time.Second || k.Timeout > 7*24*time.Hour:
		return refuse(CodeInvalid, "task %s: timeout %s: use 1s to 168h", k.Name, k.Timeout)
	case k.CatchUp < time.Second || k.CatchUp > 30*24*time.Hour:
		return refuse(CodeInvalid, "task %s: catch-up %s: use 1s to 720h", k.Name, k.CatchUp)
	case k.Priority < 0 || k.Priority > 1000:
		return refuse(CodeInvalid, "task %s: priority %d: use 1 to 1000; the lowest goes first", k.Name, k.Priority)
	}
	switch k.Overlap {
	case OverlapSkip, OverlapQueue, OverlapAllow, OverlapCancel:
	default:
		return refuse(CodeInvalid, "task %s: overlap %q: use skip, queue-one, allow or cancel-previous",
			k.Name, clip(string(k.Overlap), 32))
	}
	switch k.Missed {
	case MissedLatest, MissedAll, MissedSkip:
	default:
		return refuse(CodeInvalid, "task %s: missed %q: use run-latest, run-all or skip", k.Name, clip(string(k.Missed), 32))
	}
	switch k.Spread {
	case SpreadOne, SpreadInTurn, SpreadAtOnce:
	default:
		return refuse(CodeInvalid, "task %s: spread %q: use one, in-turn or at-once", k.Name, clip(string(k.Spread), 32))
	}
	for _, s := range append([]string{k.Engine, k.Tag}, k.Labels...) {
		if s != "" && !peer.ValidName(s) {
			return refuse(CodeInvalid, "task %s: %q is not a valid name for an engine, a tag or a label: use a-z, 0-9, - and .", k.Name, clip(s, 64))
		}
	}
	return nil
}

// checkWork validates the task's action.
func checkWork(k *Task) *Error {
	switch {
	case k.Action != ActionReload && k.Action != ActionHTTP && k.Action != ActionExec:
		return refuse(CodeInvalid, "task %s: action %q: use reload, http or exec", k.Name, clip(string(k.Action), 32))
	case k.Action == ActionReload && (k.Document == "" || len(k.Document) > 2*MaxNameBytes):
		return refuse(CodeInvalid, "task %s: name a document of at most %d bytes", k.Name, 2*MaxNameBytes)
	case k.Action != ActionReload && k.Document+k.Engine != "":
		return refuse(CodeInvalid, "task %s: only a reload task can have a document or an engine", k.Name)
	case (k.Action == ActionHTTP) != (k.Call.URL != ""):
		return refuse(CodeInvalid, "task %s: a URL is required for an HTTP task, and not allowed for other tasks", k.Name)
	case (k.Action == ActionExec) != (k.Program != "") || k.Program != "" && !peer.ValidName(k.Program):
		return refuse(CodeInvalid, "task %s: a program's name consists of up to 63 of a-z, 0-9, '-' and '.', and begins and ends with a "+
			"letter or digit; use the name under programs: in the nodes' usher.yaml", k.Name)
	}
	if n := k.Call.size(); n > maxCallBytes {
		return refuse(CodeInvalid, "task %s: the call has %d bytes, at most %d are possible", k.Name, n, maxCallBytes)
	}
	return nil
}

const maxCallBytes = 16 << 10

func (c *Call) size() int {
	n := len(c.Method) + len(c.URL) + len(c.Body) + 8*len(c.Status)
	for _, h := range c.Header {
		n += len(h.Key) + len(h.Value) + 4
	}
	return n
}

// secretName finds ${secret:NAME}.
var secretName = regexp.MustCompile(`\$\{secret:([a-z0-9.-]{1,63})\}`)

// Secrets returns the names of the secrets that the request's headers refer to.
func (c *Call) Secrets() []string {
	var out []string
	for _, h := range c.Header {
		for _, m := range secretName.FindAllStringSubmatch(h.Value, -1) {
			out = append(out, m[1])
		}
	}
	return out
}

// ExpandSecrets replaces each ${secret:NAME} in a header's value by what secret returns for NAME.
func ExpandSecrets(value string, secret func(name string) (string, error)) (string, error) {
	var err error
	out := secretName.ReplaceAllStringFunc(value, func(ref string) string {
		s, e := secret(secretName.FindStringSubmatch(ref)[1])
		if e != nil && err == nil {
			err = e
		}
		return s
	})
	return out, err
}

const maxLabels = 32

// checkLists validates the task's triggers and windows, and the number of its labels.
func checkLists(k *Task) *Error {
	if len(k.Triggers) > maxTriggers || len(k.NotWhile) > maxWindows || len(k.Labels) > maxLabels {
		return refuse(CodeInvalid, "task %s: it can have at most %d triggers, %d windows and %d labels",
			k.Name, maxTriggers, maxWindows, maxLabels)
	}
	continuous := 0
	for i := range k.Triggers {
		if err := k.Triggers[i].check(); err != nil {
			return refuse(CodeInvalid, "task %s: trigger %s: %s", k.Name, clip(k.Triggers[i].unquoted(), 128), err)
		}
		if k.Triggers[i].Kind == TriggerContinuous {
			continuous++
		}
	}
	if continuous > 1 {
		return refuse(CodeInvalid, "task %s: it can have only one continuous trigger", k.Name)
	}
	for _, w := range k.NotWhile {
		if err := w.check(); err != nil {
			return refuse(CodeInvalid, "task %s: %s", k.Name, err)
		}
	}
	return nil
}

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
		Start: t.Start, Attempts: t.Attempts, Timeout: t.Timeout, CatchUp: t.CatchUp,
		Paused: t.Paused, Reason: t.Reason, Cursor: t.Cursor, By: t.By,
	}
	if t.RetryDelay != 0 {
		return LevelRetries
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

// atLevel returns a task without the fields that the cluster's feature level lacks. Released nodes ignore them, so all nodes must.
func (t *tx) atLevel(task Task) *Task {
	if levelIn(t.txn) < LevelRetries {
		task.RetryDelay = 0
	}
	return &task
}

// putTask creates or updates a task and records which files it writes. If writes is empty, it writes only its document.
func (t *tx) putTask(is *Task, only Match, writes []string) *Error {
	is = t.atLevel(*is)
	if cluster := t.cluster(); cluster == nil || cluster.FeatureLevel < levelNames {
		if err := checkName("task name", is.Name); err != nil {
			return err
		}
	}
	if err := checkTask(is); err != nil {
		return err
	}
	if err := t.checkUnowned(is.Name); err != nil {
		return err
	}
	old := get[*Task](t.txn, tableTasks, is.Name)
	var m Meta
	if old != nil {
		m = old.Meta
	} else if !t.deferred && count(t.txn, tableTasks) >= MaxTasks {
		return refuse(CodeLimit, "there are %d tasks, which is the limit", MaxTasks)
	}
	if err := match(only, m, "task "+is.Name); err != nil {
		return err
	}
	if err := t.checkUpstream(is); err != nil {
		return err
	}
	for _, name := range is.Call.Secrets() {
		if get[*Secret](t.txn, tableSecrets, TaskSecret(name)) == nil {
			return refuse(CodeInvalid, "task %s sends secret %s, which does not exist: usher secret set %s", is.Name, name, name)
		}
	}
	t.storeTask(is, writes)
	return nil
}

// storeTask writes a task that has passed validation.
func (t *tx) storeTask(is *Task, writes []string) {
	old := get[*Task](t.txn, tableTasks, is.Name)
	var m Meta
	if old != nil {
		m = old.Meta
	}

	row := *is
	row.Meta, row.By = t.changed(m), t.actor.String()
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
		// An unchanged schedule keeps its cursor, so that an edit does not drop the runs that are overdue.
		if sameSchedule(old, &row) && (levelIn(t.txn) < levelSchedules || slices.Equal(old.NotWhile, row.NotWhile)) {
			row.Cursor = old.Cursor
		}
	}

	row.Triggers = slices.Clone(row.Triggers)
	for i, g := range row.Triggers {
		row.Triggers[i] = t.withProgress(g, &row, old)
	}
	t.put(tableTasks, &row)
	t.putWrites(row.Name, writes)
	t.updateContinuous(old, &row)
	t.noteEdit(old, &row)
}

// runProgramsOnce gives one attempt to the programs that have the former default. That cannot be told from a choice, but a missing retry
// raises a warning, and a repeated booking does not. Only a retry delay shows that retries are wanted.
func (t *tx) runProgramsOnce() {
	const formerDefault = 3
	for _, old := range all[*Task](t.txn, tableTasks) {
		if old.Action == ActionExec && old.Attempts == formerDefault && old.RetryDelay == 0 {
			row := *old
			row.Modified, row.Attempts = t.rev, 1
			t.put(tableTasks, &row)
		}
	}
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

// RemoveTask deletes a task. Runs that have not started are recorded as skipped, runs in progress may finish, and the history is kept.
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
	if err := t.checkUnowned(c.Name); err != nil {
		return err
	}
	if after := t.downstream(c.Name); len(after) > 0 {
		return refuse(CodeState, "task %s: other tasks depend on it: %s; change or remove them first",
			c.Name, clip(strings.Join(after, ", "), 256))
	}
	t.deleteTask(old)
	return nil
}

func (t *tx) deleteTask(old *Task) {
	t.del(tableTasks, old)
	if files := t.taskFiles(old.Name); files != nil {
		t.del(tableTaskFiles, files)
	}
	if failures := get[*Failures](t.txn, tableFailures, old.Name); failures != nil {
		t.del(tableFailures, failures)
	}
	for _, o := range openOf(t.txn, old.Name) {
		if o.State != OccurrenceStarted {
			t.end(o, OccurrenceSkipped, "the task was removed")
		}
	}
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

	// The due times of a pause have no records, so only its end shows that successes may be missing.
	if old.Paused && !c.Paused {
		t.disturb(c.Name)
	}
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
		// Only runs that a caller has requested count toward the limit, and not those of triggers or the parts of a spread.
		if o.Manual && o.State == OccurrencePending && (o.Cause == CauseTime || o.Cause == CauseExternal) && o.Of == 0 {
			waiting++
		}
	}
	if waiting >= maxRequested {
		return refuse(CodeLimit, "task %s has %d requested runs waiting, which is the limit", c.Task, waiting)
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
			return refuse(CodeInvalid, "value %q: each name must be unique and consist of a-z, 0-9 and _, beginning with a letter", clip(v.Key, 64))
		}
		if !utf8.ValidString(v.Value) || strings.ContainsRune(v.Value, 0) {
			return refuse(CodeInvalid, "value %s must be UTF-8 text without zero bytes", v.Key)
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
		return refuse(CodeState, "task %s has no active external trigger", task.Name)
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
		return refuse(CodeState, "task %s runs on all eligible nodes or engines: leave out the node", task.Name)
	case (c.Only.Engine == "") == (task.Action == ActionReload):
		return refuse(CodeInvalid, "task %s: an engine is required for a reload, and not allowed for other tasks", task.Name)
	}
	if err := t.checkNotAwaited(task, c.Only.Node); err != nil {
		return err
	}
	return (&RequestRun{Task: c.Task, Values: c.Values}).request(t, c.Only)
}

var valueName = regexp.MustCompile(`^[a-z][a-z0-9_]{0,62}$`)

func noTask(name string) *Error {
	return refuse(CodeNotFound, "there is no task %q", clip(name, 64))
}
