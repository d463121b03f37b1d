package fsm

import (
	"time"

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
}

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

// Actions.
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

// The values of Spread. Each place gets its own occurrence.
const (
	SpreadOne    Spread = ""        // only in the best place
	SpreadInTurn Spread = "in-turn" // in every place, sequentially
	SpreadAtOnce Spread = "at-once" // in every place, in parallel
)

// Overlap specifies what happens if a task falls due while an earlier run of it is unfinished.
type Overlap string

// Ways to deal with runs that overlap.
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

// Ways to deal with missed runs.
const (
	MissedLatest Missed = ""        // the latest one is run
	MissedAll    Missed = "run-all" // the latest ten are run, the earliest first
	MissedSkip   Missed = "skip"    // none is run
)

// RuleAction is the kind of placement that a rule controls.
type RuleAction string

// The values of RuleAction.
const (
	RuleOpen RuleAction = ""    // which engines may take the new sessions of some documents
	RuleRun  RuleAction = "run" // which nodes may run some tasks
)

// OccurrenceState is the state of an occurrence.
type OccurrenceState string

// States of an occurrence; the last six are terminal.
const (
	OccurrencePending   OccurrenceState = "pending" // requested, or waiting for a retry
	OccurrenceClaimed   OccurrenceState = "claimed" // assigned to a node
	OccurrenceStarted   OccurrenceState = "started" // the node has committed to launching the work
	OccurrenceSucceeded OccurrenceState = "succeeded"
	OccurrenceFailed    OccurrenceState = "failed"
	OccurrenceLost      OccurrenceState = "lost"    // the node vanished and no attempts are left
	OccurrenceMissed    OccurrenceState = "missed"  // no node could run it in time
	OccurrenceSkipped   OccurrenceState = "skipped" // the previous run was still in progress, or the task was removed
	OccurrenceCancelled OccurrenceState = "cancelled"
)

// Terminal reports whether nothing more will happen to the occurrence.
func (s OccurrenceState) Terminal() bool {
	switch s {
	case OccurrencePending, OccurrenceClaimed, OccurrenceStarted:
		return false
	}
	return true
}

// Failed reports whether the occurrence failed, was lost or was missed.
func (s OccurrenceState) Failed() bool {
	return s == OccurrenceFailed || s == OccurrenceLost || s == OccurrenceMissed
}

// Occurrence is one scheduled or requested run of a task, including all its attempts.
type Occurrence struct {
	Meta
	Task    string
	Due     Stamp // scheduled time
	Manual  bool  // not created by the task's schedule; see Cause
	State   OccurrenceState
	Attempt int    // number of the current or last attempt, starting at 1
	Fence   uint64 // revision of the current claim: the fencing token
	Node    peer.ID
	Engine  string
	Created Stamp
	Claimed Stamp
	Started Stamp
	Renewed Stamp // last acknowledged renewal of the lease
	Ended   Stamp
	Retry   Stamp // earliest time at which a pending occurrence can be claimed
	Rows    int64
	Took    time.Duration // duration of the work in the last attempt
	Error   string
	Output  string    // at most MaxOutputBytes
	History []Attempt // earlier attempts
	Cancel  string    // the reason for canceling; empty if not canceled

	Cause  Cause
	By     string // the caller or the upstream occurrence that triggered it
	Values []Pair // parameters from the request
	Of     Stamp  // for a spread task, the due time of the first occurrence in the group; otherwise zero
	Only   Place  // where it must run; the zero Place is anywhere
	Asked  uint64 // revision of the command that created it, if Manual is set
}

// Place is where a task runs: a node, or an engine on a node.
type Place struct {
	Node   peer.ID
	Engine string // engine name; empty if the task needs no engine
}

// Cause is what triggered an occurrence.
type Cause string

// The values of Cause. CauseTime together with Occurrence.Manual means a manually requested run.
const (
	CauseTime       Cause = ""
	CauseContinuous Cause = "continuous"
	CauseAfter      Cause = "after"
	CauseAllOf      Cause = "all-of"
	CauseExternal   Cause = "external"
)

// ID returns the occurrence's identifier.
func (o *Occurrence) ID() OccurrenceID { return OccurrenceID{Task: o.Task, Due: o.Due} }

// Attempt is a finished attempt of an occurrence.
type Attempt struct {
	Number  int
	Node    peer.ID
	Fence   uint64
	Started Stamp // zero: claimed, never started
	Ended   Stamp
	State   OccurrenceState
	Error   string
}
