package api

import (
	"context"
	"net/http"
	"strconv"
	"time"

	"github.com/ushercluster/usher/fsm/peer"
)

// TaskSpec is the definition of a task, and the body of PUT /v1/tasks/{name}. A task either reloads Document, sends the request
// HTTP, or runs Program. It is started by a schedule (Cron or Every), by Triggers, or by both. Absent fields get their defaults.
type TaskSpec struct {
	Document string    `json:"document,omitempty"`
	Engine   string    `json:"engine,omitempty"`  // name; "" for any
	HTTP     *HTTPCall `json:"http,omitempty"`    // an alternative to Document
	Program  string    `json:"program,omitempty"` // an alternative to Document: a program in the nodes' configuration
	Tag      string    `json:"tag,omitempty"`     // only nodes with this tag may run it; "" for any
	Cron     string    `json:"cron,omitempty"`
	Every    Duration  `json:"every,omitzero"`
	Triggers []string  `json:"triggers,omitempty"`  // such as "after load failed": see fsm.ParseTrigger
	Zone     string    `json:"zone,omitempty"`      // IANA time zone of cron expressions; "" is UTC
	Start    time.Time `json:"start,omitzero"`      // the earliest due time, from which Every counts
	NotWhile []string  `json:"not_while,omitempty"` // when it must not run, such as "0 22 * * sat for 6h"
	Attempts int       `json:"attempts,omitempty"`  // default 3, or 1 for programs, POST and PATCH
	Timeout  Duration  `json:"timeout,omitzero"`    // limit for each attempt; default 1h
	CatchUp  Duration  `json:"catch_up,omitzero"`   // a run that is later than this counts as missed; default 1h
	Overlap  string    `json:"overlap,omitempty"`   // if a run is still active: skip (default), queue-one, allow or cancel-previous
	Missed   string    `json:"missed,omitempty"`    // what to do about missed runs: run-latest (default), run-all or skip
	Spread   string    `json:"spread,omitempty"`    // in-turn or at-once to run on every eligible node or engine; by default, on one
	Priority int       `json:"priority,omitempty"`  // 1 to 1000, the lowest goes first; default 100
	Labels   []string  `json:"labels,omitempty"`
	// Writes lists the library files that the task writes, as LIBRARY/PATTERN. The default is the document, if it is in a library.
	// Instead of patterns, it may hold only "direct", for one more writer in writable libraries, or only "none".
	Writes []string `json:"writes,omitempty"`
	// RetryDelay is the pause between attempts, from 1s to 24h. By default, the pause begins at 2s and doubles, up to 5m.
	RetryDelay Duration `json:"retry_delay,omitzero"`
}

// HTTPCall is the request of a task.
type HTTPCall struct {
	Method string            `json:"method,omitempty"` // default GET
	URL    string            `json:"url"`
	Header map[string]string `json:"header,omitempty"` // values may hold ${secret:NAME}
	Body   string            `json:"body,omitempty"`
	Status []int             `json:"status,omitempty"` // status codes that mean success; default 200 to 299
}

// Task is a scheduled job.
type Task struct {
	Meta
	Row
	Name string `json:"name"`
	TaskSpec
	Paused bool        `json:"paused"`
	Reason string      `json:"reason,omitempty"` // why this task, or the whole scheduler, is paused
	By     string      `json:"by"`
	Error  string      `json:"error,omitempty"` // why it cannot be scheduled
	After  []string    `json:"after"`           // upstream tasks, which trigger it when they end
	Starts []string    `json:"starts"`          // downstream tasks, which it triggers when it ends
	HeldBy []string    `json:"held_by"`         // failed tasks that would otherwise have triggered it, directly or indirectly
	Next   []time.Time `json:"next"`            // next due times; empty when paused
	Last   *Occurrence `json:"last"`            // the latest occurrence, or the failed part of its spread run; null if there is none
	Open   int         `json:"open"`            // number of pending, claimed or started occurrences
	Waits  string      `json:"waits,omitempty"` // why a due run has not started; omitted in lists

	// Failed is set while the task needs attention, as the warning task_failed says. Last may be a later run with other values.
	Failed *TaskFailures `json:"failed,omitempty"`

	// Successes lists what the task's all-of triggers hold for its next run. It is omitted in lists.
	Successes []Success `json:"successes,omitempty"`
	// Follows lists the tasks that were due last in the latest undisturbed round of such a trigger, if others were due earlier. Likewise.
	Follows []string `json:"follows,omitempty"`

	// Direct is set for a program that writes directly, and runs on one node together with others like it. It is omitted in lists.
	Direct *DirectGroup `json:"direct,omitempty"`

	App string `json:"app,omitempty"` // the app whose script it runs; only a deployment can change or remove such a task

	InheritedZone string `json:"inherited_zone,omitempty"` // the time zone that a program without one gets from the tasks in After

	// Lists include the following fields only with the option LastRuns.
	Runs  []PastRun `json:"runs,omitempty"` // the most recent finished runs, oldest first
	Usual Duration  `json:"usual,omitzero"` // median duration of the successful runs in Runs

	Chain []Link `json:"chain,omitempty"` // upstream and downstream tasks, sorted by Step; omitted in lists
}

// Success is the latest success of a task that an all-of trigger names, since that trigger last started a run.
type Success struct {
	Trigger string    `json:"trigger"`
	Task    string    `json:"task"`
	At      time.Time `json:"at"`
	ByHand  bool      `json:"by_hand,omitempty"` // a person requested that run, or the first of its chain
}

// DirectGroup describes the direct programs that can run on the same nodes as a task, and so run on one of them.
type DirectGroup struct {
	Node   *Ref `json:"node"`   // null if the next run may go to any eligible node
	Others int  `json:"others"` // number of other tasks in the group
}

// TaskFailures lists the failed runs of a task that no later run has made up for.
type TaskFailures struct {
	Runs    []FailedRun `json:"runs"`              // one for each set of external values, the latest first
	Omitted int         `json:"omitted,omitempty"` // how many more there were
}

// FailedRun summarizes a failure. Its occurrence may have left the history.
type FailedRun struct {
	ID     string            `json:"id"`
	State  string            `json:"state"` // failed, lost or missed; or cancelled, if its successor replaced it as it did the one before
	Ended  time.Time         `json:"ended"`
	Nodes  []string          `json:"nodes,omitempty"`  // for a spread run, the nodes on which it failed
	Values map[string]string `json:"values,omitempty"` // those of an external run
	Error  string            `json:"error,omitempty"`
}

// Link summarizes an upstream or downstream task in Task.Chain.
type Link struct {
	Task   string    `json:"task"`
	Step   int       `json:"step"` // distance in the chain: -1 is directly upstream, 1 directly downstream, and so on
	Paused bool      `json:"paused,omitempty"`
	State  string    `json:"state,omitempty"` // state of its latest occurrence, if any
	At     time.Time `json:"at,omitzero"`     // when that occurrence ended, or was due
	Error  string    `json:"error,omitempty"` // first line of that occurrence's error
	HeldBy []string  `json:"held_by"`         // see Task.HeldBy
}

// MaxLinks limits the number of tasks that Task.Chain lists in each direction.
const MaxLinks = 25

// PastRun summarizes an occurrence that has ended.
type PastRun struct {
	ID    string    `json:"id"`
	State string    `json:"state"`
	Ended time.Time `json:"ended"`
	Took  Duration  `json:"took,omitzero"` // measured from the first attempt's start; zero if it never started
}

// MaxRuns is how many past runs LastRuns may ask for.
const MaxRuns = 30

// TaskPreview says when and where an unsaved task would run. It is the response to POST /v1/tasks/preview.
type TaskPreview struct {
	Meta
	Next  []time.Time `json:"next"`  // due times
	Nodes []Ref       `json:"nodes"` // the nodes that could run it now
}

// Run is the body of POST /v1/tasks/{name}/run and /trigger.
type Run struct {
	Values map[string]string `json:"values,omitempty"` // parameters for the run
	Node   string            `json:"node,omitempty"`   // name or ID of the node that must run it; not allowed for /trigger
}

// Pause is the body of POST /v1/tasks/{name}/pause.
type Pause struct {
	Reason string `json:"reason,omitempty"`
}

// Occurrence is the run of a task for one due time, including all its attempts.
type Occurrence struct {
	Meta
	Row
	ID      string    `json:"id"` // TASK@DUE
	Task    string    `json:"task"`
	Due     time.Time `json:"due"`
	Manual  bool      `json:"manual"` // it was not created by the task's schedule
	State   string    `json:"state"`  // pending, claimed, started, succeeded, failed, cancelled, lost, missed, skipped
	Attempt int       `json:"attempt"`
	Fence   uint64    `json:"fence"`
	Node    *Ref      `json:"node"` // null until a node is assigned
	Engine  string    `json:"engine"`
	Asked   time.Time `json:"asked,omitzero"` // when the occurrence was created
	Claimed time.Time `json:"claimed,omitzero"`
	Started time.Time `json:"started,omitzero"`
	Renewed time.Time `json:"renewed,omitzero"`
	Ended   time.Time `json:"ended,omitzero"`
	Retry   time.Time `json:"retry,omitzero"` // earliest time of the next attempt, if it is pending
	Rows    int64     `json:"rows"`
	Took    Duration  `json:"took,omitzero"`
	Error   string    `json:"error,omitempty"`
	Output  string    `json:"output,omitempty"`
	History []Attempt `json:"history,omitempty"` // earlier attempts
	Cancel  string    `json:"cancel,omitempty"`  // the reason for a requested or completed cancellation
	Waits   string    `json:"waits,omitempty"`   // why it has not started, or cannot end; omitted in lists

	Cause  string            `json:"cause,omitempty"`  // continuous, after, all-of or external; absent if scheduled or run manually
	By     string            `json:"by,omitempty"`     // the run or the caller that started it
	Values map[string]string `json:"values,omitempty"` // the parameters that the caller passed
	Of     string            `json:"of,omitempty"`     // for a task with Spread, the ID of the first occurrence in its group
	Only   *Place            `json:"only,omitempty"`   // where it must run
}

// Place is where a task runs: an engine, or just a node.
type Place struct {
	Node   Ref    `json:"node"`
	Engine string `json:"engine,omitempty"`
}

// Output is a part of what a run printed.
type Output struct {
	Meta
	Attempt int    `json:"attempt"`
	Node    Ref    `json:"node"`
	Text    string `json:"text"`
	From    int64  `json:"from"` // byte offset of Text; output before the last 64 KiB may have been dropped
	Next    int64  `json:"next"` // offset for the next request
	Done    bool   `json:"done"` // nothing more will come
	// Partial means that the node does not respond, and that the archive lacks the end of the output.
	Partial bool `json:"partial,omitempty"`
}

// Cancel is the body of POST /v1/occurrences/{id}/cancel.
type Cancel struct {
	Reason string `json:"reason,omitempty"`
}

// Attempt is one finished attempt to run an occurrence.
type Attempt struct {
	Number  int       `json:"number"`
	Node    peer.ID   `json:"node"`
	Name    string    `json:"name,omitempty"` // the node's name
	Fence   uint64    `json:"fence"`
	Started time.Time `json:"started,omitzero"`
	Ended   time.Time `json:"ended,omitzero"`
	State   string    `json:"state"`
	Error   string    `json:"error,omitempty"`
}

// OutputPage is part of an attempt's output, as stored on the node that ran it. Offsets count from the start of the output,
// including bytes that have been dropped.
type OutputPage struct {
	Meta
	Text []byte `json:"text"`
	From int64  `json:"from"`
	Next int64  `json:"next"`
	Done bool   `json:"done"`
}

// Tasks lists the tasks, sorted by name.
func (c *Client) Tasks(ctx context.Context, opts ...Option) (List[Task], error) {
	return c.get[List[Task]](ctx, "/v1/tasks", opts)
}

// Task returns one task.
func (c *Client) Task(ctx context.Context, name string, opts ...Option) (Task, error) {
	return c.get[Task](ctx, "/v1/tasks/"+segment(name), opts)
}

// NextTimes requests the next n due times of each task. n must be from 1 to 100.
func NextTimes(n int) Option { return param("next", strconv.Itoa(n)) }

// LastRuns requests the last n runs of each task, and its typical duration. n must be from 1 to MaxRuns.
func LastRuns(n int) Option { return param("runs", strconv.Itoa(n)) }

// PreviewTask reports when a task would be due and where it could run, without saving it. It validates the task like PutTask.
func (c *Client) PreviewTask(ctx context.Context, t TaskSpec, opts ...Option) (TaskPreview, error) {
	return c.exchange[TaskPreview](ctx, http.MethodPost, "/v1/tasks/preview", t, opts)
}

// PutTask creates or updates a task.
func (c *Client) PutTask(ctx context.Context, name string, t TaskSpec, opts ...Option) (Task, error) {
	return c.exchange[Task](ctx, http.MethodPut, "/v1/tasks/"+segment(name), t, opts)
}

// RemoveTask deletes a task; its history stays.
func (c *Client) RemoveTask(ctx context.Context, name string, opts ...Option) error {
	_, err := c.exchange[Nothing](ctx, http.MethodDelete, "/v1/tasks/"+segment(name), nil, opts)
	return err
}

// RunTask requests an immediate run and returns the new occurrence.
func (c *Client) RunTask(ctx context.Context, name string, opts ...Option) (Occurrence, error) {
	return c.RunTaskWith(ctx, name, nil, opts...)
}

// RunTaskWith is like RunTask, but passes parameters to the run.
func (c *Client) RunTaskWith(ctx context.Context, name string, values map[string]string, opts ...Option) (Occurrence, error) {
	return c.exchange[Occurrence](ctx, http.MethodPost, "/v1/tasks/"+segment(name)+"/run", Run{Values: values}, opts)
}

// RunTaskOn is like RunTaskWith, but runs the task on the node with the given name or ID.
func (c *Client) RunTaskOn(ctx context.Context, name, node string, values map[string]string, opts ...Option) (Occurrence, error) {
	return c.exchange[Occurrence](ctx, http.MethodPost, "/v1/tasks/"+segment(name)+"/run", Run{Values: values, Node: node}, opts)
}

// TriggerTask starts a task by its external trigger, which must be enabled, and returns the new occurrence.
func (c *Client) TriggerTask(ctx context.Context, name string, values map[string]string, opts ...Option) (Occurrence, error) {
	return c.exchange[Occurrence](ctx, http.MethodPost, "/v1/tasks/"+segment(name)+"/trigger", Run{Values: values}, opts)
}

// Output reads the output of an attempt, starting at a byte offset. Attempt 0 means the last one.
func (c *Client) Output(ctx context.Context, id string, attempt int, from int64, opts ...Option) (Output, error) {
	if attempt > 0 {
		opts = append(opts, param("attempt", strconv.Itoa(attempt)))
	}
	return c.get[Output](ctx, "/v1/occurrences/"+segment(id)+"/output", append(opts, param("from", strconv.FormatInt(from, 10))))
}

// PauseTask pauses a task. Runs that would be due during the pause are not made up later.
func (c *Client) PauseTask(ctx context.Context, name, reason string, opts ...Option) (Task, error) {
	return c.exchange[Task](ctx, http.MethodPost, "/v1/tasks/"+segment(name)+"/pause", Pause{Reason: reason}, opts)
}

// ResumeTask starts a paused task again.
func (c *Client) ResumeTask(ctx context.Context, name string, opts ...Option) (Task, error) {
	return c.exchange[Task](ctx, http.MethodPost, "/v1/tasks/"+segment(name)+"/resume", nil, opts)
}

// TaskOccurrences lists a task's occurrences, latest due time first. It also works for a task that was removed.
func (c *Client) TaskOccurrences(ctx context.Context, name string, opts ...Option) (List[Occurrence], error) {
	return c.get[List[Occurrence]](ctx, "/v1/tasks/"+segment(name)+"/occurrences", opts)
}

// OccurrenceFilter narrows a list of occurrences; empty fields match all.
type OccurrenceFilter struct {
	Task  string
	State string // states, separated by commas; "open" stands for all that are not terminal
	Since string // earliest due time: see ParseSince
}

// Occurrences lists occurrences of all tasks, latest due first.
func (c *Client) Occurrences(ctx context.Context, f OccurrenceFilter, opts ...Option) (List[Occurrence], error) {
	opts = append(opts, param("task", f.Task), param("state", f.State), param("since", f.Since))
	return c.get[List[Occurrence]](ctx, "/v1/occurrences", opts)
}

// Occurrence returns the occurrence with the given ID.
func (c *Client) Occurrence(ctx context.Context, id string, opts ...Option) (Occurrence, error) {
	return c.get[Occurrence](ctx, "/v1/occurrences/"+segment(id), opts)
}

// CancelOccurrence cancels an occurrence that has not ended. If it is running, it ends a moment later, when its node has stopped
// it.
func (c *Client) CancelOccurrence(ctx context.Context, id, reason string, opts ...Option) (Occurrence, error) {
	return c.exchange[Occurrence](ctx, http.MethodPost, "/v1/occurrences/"+segment(id)+"/cancel", Cancel{Reason: reason}, opts)
}
