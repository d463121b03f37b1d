package fsm

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/go-msgpack/v2/codec"

	"github.com/ushercluster/usher/fsm/peer"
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
	Retry   Stamp // earliest time at which a pending occurrence can be claimed; for a started one, the end of ExtendLease's extension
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
	Asked  uint64 // if Manual is set, the revision of the command that created it, by which the caller finds its run

	// From feature level 16:
	Origin Stamp `codec:"-"` // for a run that another task has triggered, see ChainDue; otherwise zero

	// From feature level 17:
	ByHand     bool `codec:"-"` // it has an Origin, and the first run of its chain was requested by hand
	Overlapped bool `codec:"-"` // it was skipped because an earlier run had not ended
}

// An occurrence without the newer fields keeps its released encoding. packGrown would do that too, but it would make snapshots twelve
// times slower, because most rows are occurrences.
type (
	releasedOccurrence Occurrence
	grownOccurrence    struct {
		releasedOccurrence
		GrownOrigin Stamp
	}
	level17Occurrence struct {
		grownOccurrence
		GrownByHand     bool
		GrownOverlapped bool
	}
)

// DisplayError returns the text to display for o.Error. It rewords a reason that the state machine stores in its released wording, and
// leaves users' text and programs' output unchanged. A command must never call it.
func (o *Occurrence) DisplayError() string {
	if o.State != OccurrenceSkipped {
		return o.Error
	}
	if rest, ok := strings.CutPrefix(o.Error, "the run that "); ok {
		if by, ok := strings.CutSuffix(rest, " started has not begun"); ok {
			return "an earlier run, triggered by " + by + ", is still waiting to start"
		}
	}
	return o.Error
}

// CodecEncodeSelf implements codec.Selfer.
func (o *Occurrence) CodecEncodeSelf(e *codec.Encoder) {
	switch {
	case o.ByHand || o.Overlapped:
		e.MustEncode(&level17Occurrence{grownOccurrence{releasedOccurrence(*o), o.Origin}, o.ByHand, o.Overlapped})
	case o.Origin != 0:
		e.MustEncode(&grownOccurrence{releasedOccurrence(*o), o.Origin})
	default:
		e.MustEncode((*releasedOccurrence)(o))
	}
}

// CodecDecodeSelf implements codec.Selfer.
func (o *Occurrence) CodecDecodeSelf(d *codec.Decoder) {
	var row level17Occurrence
	d.MustDecode(&row)
	*o = Occurrence(row.releasedOccurrence)
	o.Origin, o.ByHand, o.Overlapped = row.GrownOrigin, row.GrownByHand, row.GrownOverlapped
}

// Place is where a task runs: a node, or an engine on a node.
type Place struct {
	Node   peer.ID
	Engine string // engine name; empty if the task needs no engine
}

// Cause is what triggered an occurrence.
type Cause string

// CauseTime together with Occurrence.Manual means a manually requested run.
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

// An occurrence goes through these states. Each arrow is a compare-and-set command:
//
//	(due) --Claim--> claimed --Start--> started --Finish--> succeeded | failed
//	  |                 |                  |  ^--Renew--|
//	  |                 +------Lose--------+------> pending (attempts left) | lost
//	  +--Skip--> missed | skipped
//
// PublishRun is a successful Finish that also publishes the library files that the run wrote. For a task that runs on all nodes or
// engines, Spread creates one occurrence for each, and they are claimed individually. Cancel ends an occurrence that has not
// started, or asks the worker to stop one that has; both end as "cancelled".
//
// The revision of the claim is the fencing token. Work is launched only after Start is committed, and Start succeeds only for the
// current claim. Each attempt therefore starts at most once, however often the leader changes.

// Timing of the lease of a started attempt. An ExtendLease adds its extension to both limits.
const (
	LeaseRenew = 10 * time.Second // how often the worker renews the lease
	LeaseAbort = 20 * time.Second // the worker aborts this long after it sent the last acknowledged renewal
	LeaseLost  = 45 * time.Second // the leader declares the attempt lost this long after the last renewal
	// retryBase is the delay before the second attempt, unless the task has its own. It doubles with each further attempt, up to retryMax.
	retryBase = 2 * time.Second
	retryMax  = 5 * time.Minute
)

// OccurrenceID identifies an occurrence.
type OccurrenceID struct {
	Task string
	Due  Stamp
}

func (o OccurrenceID) auditSummary() (string, string) {
	return o.Task, "due " + o.Due.Time().Format(time.RFC3339Nano)
}

// ClaimOccurrence assigns an occurrence to a node. It creates the row if none exists for the due time.
type ClaimOccurrence struct {
	OccurrenceID
	Attempt int
	Node    peer.ID
	Engine  string
}

func (*ClaimOccurrence) kind() Kind { return KindClaimOccurrence }

func (c *ClaimOccurrence) apply(t *tx) *Error {
	task := get[*Task](t.txn, tableTasks, c.Task)
	if task == nil {
		return noTask(c.Task)
	}
	if get[*Node](t.txn, tableNodes, string(c.Node)) == nil {
		return t.noNode(string(c.Node))
	}
	row, err := t.claimable(task, c)
	if err != nil {
		return err
	}
	if o := task.BlockedBy(row, openOf(t.txn, c.Task)); o != nil {
		return refuse(CodeState, "task %s: the occurrence due %s is still %s", c.Task, o.Due.Time().Format(time.RFC3339Nano), o.State)
	}
	row.State, row.Attempt, row.Fence = OccurrenceClaimed, c.Attempt, t.rev
	row.Node, row.Engine, row.Claimed = c.Node, c.Engine, t.now
	row.Started, row.Renewed, row.Retry = 0, 0, 0
	t.put(tableOccurrences, row)
	t.moveCursor(task, row)
	return nil
}

// BlockedBy returns a run of the task that must end before row can be claimed, or nil. open lists the task's unfinished
// occurrences. Occurrences created by the same SpreadOccurrence run in parallel or in turn according to Spread, regardless of
// Overlap.
func (t *Task) BlockedBy(row *Occurrence, open []*Occurrence) *Occurrence {
	running, most := 0, 1
	if t.Overlap == OverlapAllow {
		most = MaxOverlap
	}
	for _, o := range open {
		together := o.Of != 0 && o.Of == row.Of
		// Pending runs, the run itself, and the parts of its own spread that run in parallel do not block it.
		if o.State == OccurrencePending || o.Due == row.Due || together && t.Spread == SpreadAtOnce {
			continue
		}
		// A part of the same spread blocks regardless of Overlap, because these parts run in turn.
		if running++; running >= most || together {
			return o
		}
	}
	return nil
}

// claimable returns the row that c may assign to a node: a copy of the pending occurrence, or a new row if the due time has none. It
// rejects c if the occurrence is not pending or not due, or if c names the wrong attempt, node or engine.
func (t *tx) claimable(task *Task, c *ClaimOccurrence) (*Occurrence, *Error) {
	old := t.occurrence(c.Task, c.Due)
	if old == nil {
		if c.Attempt != 1 {
			return nil, refuse(CodeConflict, "task %s: attempt %d of an occurrence that had none", c.Task, c.Attempt)
		}
		return t.dueNow(task, c.Due)
	}
	switch {
	case old.State != OccurrencePending || old.Attempt+1 != c.Attempt:
		return nil, refuse(CodeConflict, "task %s: the occurrence is %s at attempt %d", c.Task, old.State, old.Attempt)
	case t.now < old.Retry, old.Cause == CauseContinuous && t.now < old.Due:
		return nil, refuse(CodeState, "task %s: the next attempt is not due yet", c.Task)
	case old.Only != Place{} && old.Only != Place{c.Node, c.Engine}:
		return nil, refuse(CodeState, "task %s: the occurrence is for node %s, engine %q", c.Task, old.Only.Node, old.Only.Engine)
	}
	row := *old
	row.Modified = t.rev
	return &row, nil
}

// dueNow returns a new row for a due time that has been reached and has no row yet.
func (t *tx) dueNow(task *Task, due Stamp) (*Occurrence, *Error) {
	switch {
	case task.Paused:
		return nil, refuse(CodeState, "task %s is paused", task.Name)
	case due <= task.Cursor:
		return nil, refuse(CodeConflict, "task %s: due times up to %s are already recorded",
			task.Name, task.Cursor.Time().Format(time.RFC3339Nano))
	case due > t.now:
		return nil, refuse(CodeState, "task %s is not due yet", task.Name)
	}
	return &Occurrence{Meta: t.fresh(), Task: task.Name, Due: due, Created: t.now}, nil
}

// StartOccurrence marks an attempt as started. A node commits it before launching the work. From LevelSteadyRuns, the lease
// begins with the extension LeaseGrace.
type StartOccurrence struct {
	OccurrenceID
	Fence uint64
	Node  peer.ID
}

func (*StartOccurrence) kind() Kind { return KindStartOccurrence }

// Sender implements NodeCommand.
func (c *StartOccurrence) Sender() string { return string(c.Node) }

func (c *StartOccurrence) apply(t *tx) *Error {
	row, err := t.checkFence(c.OccurrenceID, c.Fence, c.Node, OccurrenceClaimed)
	if err != nil {
		return err
	}
	row.State, row.Started, row.Renewed = OccurrenceStarted, t.now, t.now
	if levelIn(t.txn) >= LevelSteadyRuns {
		row.Retry = t.now.Add(LeaseGrace)
	}
	t.put(tableOccurrences, row)
	return nil
}

// RenewOccurrence extends the lease of a started attempt.
type RenewOccurrence struct {
	OccurrenceID
	Fence uint64
	Node  peer.ID
}

func (*RenewOccurrence) kind() Kind { return KindRenewOccurrence }

// Sender implements NodeCommand.
func (c *RenewOccurrence) Sender() string { return string(c.Node) }

func (c *RenewOccurrence) apply(t *tx) *Error {
	row, err := t.checkFence(c.OccurrenceID, c.Fence, c.Node, OccurrenceStarted)
	if err != nil {
		return err
	}
	row.Renewed = t.now
	t.put(tableOccurrences, row)
	return nil
}

// FinishOccurrence records how a started attempt ended.
type FinishOccurrence struct {
	OccurrenceID
	Fence     uint64
	Node      peer.ID
	Succeeded bool
	Permanent bool // the failure cannot be fixed by retrying
	Rows      int64
	Took      time.Duration
	Error     string
	Output    string

	// From feature level 16:
	Unsent      bool // the work certainly never began, so it gets UnsentAttempts even if the task has fewer
	Unpublished bool // the node may still have changes of the attempt to publish; see Interruption
}

// UnsentAttempts is how often a call or a program is tried, at least, while it does not reach its server or does not start.
const UnsentAttempts = 3

// CodecEncodeSelf implements codec.Selfer.
func (c *FinishOccurrence) CodecEncodeSelf(e *codec.Encoder) { packGrown(e, c, "Output") }

// CodecDecodeSelf implements codec.Selfer.
func (c *FinishOccurrence) CodecDecodeSelf(d *codec.Decoder) {
	type plain FinishOccurrence
	d.MustDecode((*plain)(c))
}

func (*FinishOccurrence) kind() Kind { return KindFinishOccurrence }

func (c *FinishOccurrence) level() uint32 {
	if c.Unsent || c.Unpublished {
		return LevelRetries
	}
	return 0
}

// Sender implements NodeCommand.
func (c *FinishOccurrence) Sender() string { return string(c.Node) }

func (c *FinishOccurrence) apply(t *tx) *Error {
	row, err := t.checkFence(c.OccurrenceID, c.Fence, c.Node, OccurrenceStarted)
	if err != nil {
		return err
	}
	row.Rows, row.Took = c.Rows, c.Took
	row.Output = clip(c.Output, MaxOutputBytes)
	if c.Unpublished {
		t.interrupt(row)
	}
	if c.Succeeded {
		t.end(row, OccurrenceSucceeded, "")
		return nil
	}
	t.retryOrEnd(row, OccurrenceFailed, clip(c.Error, MaxOutputBytes), c.Permanent, c.Unsent)
	return nil
}

// LoseOccurrence declares a claimed or started attempt lost. For a started attempt, the lease must have expired according to the
// state's clock.
type LoseOccurrence struct {
	OccurrenceID
	Fence  uint64
	Reason string
}

func (*LoseOccurrence) kind() Kind { return KindLoseOccurrence }

func (c *LoseOccurrence) apply(t *tx) *Error {
	old := t.occurrence(c.Task, c.Due)
	if old == nil {
		return noOccurrence(c.OccurrenceID)
	}
	running := old.State == OccurrenceClaimed || old.State == OccurrenceStarted
	if !running || old.Fence != c.Fence {
		return refuse(CodeConflict, "task %s: the occurrence is %s under fence %d", c.Task, old.State, old.Fence)
	}
	member := get[*Node](t.txn, tableNodes, string(old.Node)) != nil
	if old.State == OccurrenceStarted && t.now < old.LostAt(member) {
		return refuse(CodeState, "task %s: the attempt's lease has not run out", c.Task)
	}
	row := *old
	row.Modified = t.rev
	row.Retry = 0
	t.interrupt(old)

	// A node that has started an attempt may have sent its call.
	unsent := old.State == OccurrenceClaimed
	t.retryOrEnd(&row, OccurrenceLost, clip(c.Reason, MaxOutputBytes), false, unsent)
	return nil
}

// SkipOccurrence records that an occurrence did not run. It is missed if no node could run it in time, or skipped if the previous
// run was still in progress.
type SkipOccurrence struct {
	OccurrenceID
	State  OccurrenceState // OccurrenceMissed or OccurrenceSkipped
	Reason string

	// From feature level 17:
	Overlapped bool // as in Occurrence
}

// CodecEncodeSelf implements codec.Selfer.
func (c *SkipOccurrence) CodecEncodeSelf(e *codec.Encoder) { packGrown(e, c, "Reason") }

// CodecDecodeSelf implements codec.Selfer.
func (c *SkipOccurrence) CodecDecodeSelf(d *codec.Decoder) {
	type plain SkipOccurrence
	d.MustDecode((*plain)(c))
}

func (*SkipOccurrence) kind() Kind { return KindSkipOccurrence }

func (c *SkipOccurrence) level() uint32 {
	if c.Overlapped {
		return LevelOverlapField
	}
	return 0
}

func (c *SkipOccurrence) apply(t *tx) *Error {
	if c.State != OccurrenceMissed && c.State != OccurrenceSkipped {
		return refuse(CodeInvalid, "an occurrence cannot be skipped as %q", clip(string(c.State), 32))
	}
	task := get[*Task](t.txn, tableTasks, c.Task)
	if task == nil {
		return noTask(c.Task)
	}
	old := t.occurrence(c.Task, c.Due)
	row := &Occurrence{Meta: t.fresh(), Task: c.Task, Due: c.Due, Created: t.now}
	switch {
	case old == nil && c.Due <= task.Cursor:
		return refuse(CodeConflict, "task %s: due times up to %s are already recorded",
			c.Task, task.Cursor.Time().Format(time.RFC3339Nano))
	case old == nil && c.Due > t.now:
		return refuse(CodeState, "task %s is not due yet", c.Task)
	case old != nil && old.State != OccurrencePending:
		return refuse(CodeConflict, "task %s: the occurrence is %s", c.Task, old.State)
	case old != nil:
		cp := *old
		cp.Modified = t.rev
		row = &cp
	}
	row.Overlapped = c.Overlapped && levelIn(t.txn) >= LevelOverlapField
	t.end(row, c.State, clip(c.Reason, MaxOutputBytes))
	t.moveCursor(task, row)
	return nil
}

// checkFence returns a copy of the occurrence if it has the given fencing token, node and state. The copy's lease has no extension.
func (t *tx) checkFence(id OccurrenceID, fence uint64, node peer.ID, state OccurrenceState) (*Occurrence, *Error) {
	old := t.occurrence(id.Task, id.Due)
	if old == nil {
		return nil, noOccurrence(id)
	}
	if old.State != state || old.Fence != fence || old.Node != node {
		return nil, refuse(CodeConflict, "task %s: the occurrence is %s under fence %d, not %s under fence %d",
			id.Task, old.State, old.Fence, state, fence)
	}
	row := *old
	row.Modified = t.rev
	row.Retry = 0
	return &row, nil
}

// retryOrEnd ends an unsuccessful attempt. It schedules a retry or, if no attempts are left, ends the occurrence in the given
// state. The flags are those of FinishOccurrence.
func (t *tx) retryOrEnd(row *Occurrence, state OccurrenceState, why string, permanent, unsent bool) {
	if row.Cancel != "" {
		t.end(row, OccurrenceCancelled, row.Cancel)
		return
	}
	task := get[*Task](t.txn, tableTasks, row.Task)
	tries := row.tries()
	isSpared := unsent && tries < UnsentAttempts && levelIn(t.txn) >= LevelRetries
	isExhausted := task == nil || tries >= task.Attempts && !isSpared

	// Claims that were lost before they started are not tries, so they have a separate limit.
	if permanent || isExhausted || row.Attempt >= task.Attempts+maxUnstarted {
		t.end(row, state, why)
		return
	}
	row.History = append(slices.Clone(row.History), Attempt{
		Number: row.Attempt, Node: row.Node, Fence: row.Fence, Started: row.Started, Ended: t.now, State: state, Error: clip(why, 256),
	})
	row.State, row.Error, row.Retry = OccurrencePending, why, t.now
	if row.Started != 0 {
		row.Retry = t.now.Add(cmp.Or(task.RetryDelay, min(retryBase<<min(tries-1, 16), retryMax)))
	}
	t.put(tableOccurrences, row)
}

// maxUnstarted limits how many claims of one occurrence may be lost before work starts. Such claims do not count toward
// Task.Attempts.
const maxUnstarted = 10

// tries returns the number of started attempts, including the current one.
func (o *Occurrence) tries() int {
	n := 0
	if o.Started != 0 {
		n++
	}
	for _, a := range o.History {
		if a.Started != 0 {
			n++
		}
	}
	return n
}

// end puts the occurrence in a terminal state, records its result, creates the runs that depend on it, and trims the history.
func (t *tx) end(o *Occurrence, state OccurrenceState, why string) {
	row := *o
	row.Modified, row.State, row.Error, row.Ended = t.rev, state, why, t.now
	t.put(tableOccurrences, &row)
	*t.ended++
	if state == OccurrenceSucceeded {
		t.confirmVersions(&row)
	}
	t.recordResult(&row)
	t.startDependents(&row)
	t.trimHistory(row.Task)
}

func (t *tx) moveCursor(task *Task, o *Occurrence) {
	// The cursor marks how far the schedule has got, so runs outside the schedule do not move it.
	if o.Manual || o.Due <= task.Cursor {
		return
	}
	row := *task // Modified stays unchanged, so that advancing the schedule does not fail a client's compare-and-set
	row.Cursor = o.Due
	t.put(tableTasks, &row)
}

func noOccurrence(id OccurrenceID) *Error {
	return refuse(CodeNotFound, "task %s has no occurrence due %s", clip(id.Task, 64), id.Due.Time().Format(time.RFC3339Nano))
}

// String returns "task@due".
func (o OccurrenceID) String() string {
	return fmt.Sprintf("%s@%s", o.Task, o.Due.Time().Format(time.RFC3339Nano))
}

// CancelOccurrence cancels an unfinished occurrence, without further attempts. It ends immediately if work has not started, and
// otherwise when the worker has stopped.
type CancelOccurrence struct {
	OccurrenceID
	Reason string
	GiveUp bool // abandon a pending retry: the occurrence ends with the outcome of its last attempt
}

func (*CancelOccurrence) kind() Kind { return KindCancelOccurrence }

func (c *CancelOccurrence) apply(t *tx) *Error {
	old := t.occurrence(c.Task, c.Due)
	switch {
	case old == nil:
		return noOccurrence(c.OccurrenceID)
	case old.State.Terminal():
		return refuse(CodeConflict, "task %s: the occurrence is over: %s", c.Task, old.State)
	case c.GiveUp && (old.State != OccurrencePending || len(old.History) == 0):
		return refuse(CodeConflict, "task %s: the occurrence is %s and is not waiting for a retry", c.Task, old.State)
	case len(c.Reason) > 4*MaxNameBytes:
		return refuse(CodeInvalid, "reason: at most %d bytes", 4*MaxNameBytes)
	}
	row := *old
	row.Modified = t.rev
	if row.Cancel = c.Reason; row.Cancel == "" {
		row.Cancel = "cancelled by " + t.actor.String()
	}
	if c.GiveUp {
		t.end(&row, old.History[len(old.History)-1].State, clip(old.Error+"; "+row.Cancel, MaxOutputBytes))
		return nil
	}
	if old.State == OccurrenceStarted {
		t.put(tableOccurrences, &row)
		return nil
	}
	t.end(&row, OccurrenceCancelled, row.Cancel)
	return nil
}

// SpreadOccurrence creates one occurrence per Place for a task that runs on all nodes or engines. It applies to a due time that has
// no row yet, or replaces a pending occurrence. The first occurrence keeps the due time, and the others follow at intervals of one
// nanosecond.
type SpreadOccurrence struct {
	OccurrenceID
	Places []Place
}

// MaxPlaces is the maximum length of SpreadOccurrence.Places.
const MaxPlaces = 256

func (*SpreadOccurrence) kind() Kind { return KindSpreadOccurrence }

func (c *SpreadOccurrence) apply(t *tx) *Error {
	task := get[*Task](t.txn, tableTasks, c.Task)
	if task == nil {
		return noTask(c.Task)
	}
	if err := t.checkPlaces(task, c.Places); err != nil {
		return err
	}
	base := t.occurrence(c.Task, c.Due)
	if base == nil {
		var err *Error
		if base, err = t.dueNow(task, c.Due); err != nil {
			return err
		}
	} else if base.State != OccurrencePending || base.Attempt > 0 || base.Of != 0 {
		return refuse(CodeConflict, "task %s: the occurrence is %s, and cannot be spread", c.Task, base.State)
	}
	due := c.Due
	for i, place := range c.Places {
		row := *base
		if row.Modified = t.rev; i > 0 {
			row.Created = t.now
			row.Meta = t.fresh()
			for due++; t.occurrence(c.Task, due) != nil; {
				due++
			}
		}
		row.Due, row.Of, row.Only, row.State = due, c.Due, place, OccurrencePending
		t.put(tableOccurrences, &row)
		t.moveCursor(task, &row)
		task = get[*Task](t.txn, tableTasks, c.Task)
	}
	return nil
}

func (t *tx) checkPlaces(task *Task, places []Place) *Error {
	maySpread := task.Spread != SpreadOne || task.Action == ActionReload && levelIn(t.txn) >= LevelSteadyRuns // It may reload an app.
	if !maySpread || len(places) == 0 || len(places) > MaxPlaces {
		return refuse(CodeInvalid, "task %s: it cannot run on %d places together", task.Name, len(places))
	}
	for i, p := range places {
		if get[*Node](t.txn, tableNodes, string(p.Node)) == nil {
			return t.noNode(string(p.Node))
		}
		if slices.Contains(places[:i], p) {
			return refuse(CodeInvalid, "task %s: node %s is listed twice", task.Name, p.Node)
		}
	}
	return nil
}

// maxTrim limits how many occurrences one command evicts at a time after a history limit was lowered.
const maxTrim = 100

// trimHistory evicts the oldest occurrences of a task beyond scheduler.history, and of all tasks beyond
// scheduler.history_total and scheduler.history_age.
func (t *tx) trimHistory(task string) {
	// Check the task's history only if the total is over the limit, because otherwise no single task can be.
	if keep := int(SchedulerHistory.In(viewOf(t.txn))); *t.ended > keep {
		ended := slices.DeleteFunc(occurrencesOf(t.txn, task), func(o *Occurrence) bool { return !o.State.Terminal() })
		for i := range min(len(ended)-keep, maxTrim) { // oldest first
			t.evictOccurrence(ended[i])
		}
	}
	over := *t.ended - int(SchedulerHistoryTotal.In(viewOf(t.txn)))
	old := Stamp(0)
	if age := SchedulerHistoryAge.In(viewOf(t.txn)); age > 0 {
		old = t.before(age)
	}
	if over <= 0 && old == 0 {
		return
	}
	most := maxTrim
	if old == 0 {
		most = min(over, maxTrim)
	}
	for i, o := range first(most, scan[*Occurrence](t.txn, tableOccurrences, indexEnded+"_prefix", []byte(nil))) {
		if i >= over && o.Ended >= old {
			break // The total is within the limit now, and all later runs are recent enough to stay.
		}
		t.evictOccurrence(o)
	}
}

// evictOccurrence evicts an occurrence to the archive files. It keeps one that belongs to a spread run still in progress, because the run's
// outcome depends on all of its occurrences.
func (t *tx) evictOccurrence(o *Occurrence) {
	if o.Of != 0 && slices.ContainsFunc(openOf(t.txn, o.Task), func(other *Occurrence) bool { return other.Of == o.Of }) {
		return
	}
	t.del(tableOccurrences, o)
	*t.ended--
	t.evict(Evicted{Occurrence: o})
}
