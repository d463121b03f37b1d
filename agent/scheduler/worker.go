package scheduler

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/base/cadence"
	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/base/supervise"
	"github.com/ushercluster/usher/agent/scheduler/taskspec"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// cachedPoll is how often a worker checks for live state while it has only the cached one.
const cachedPoll = time.Second

// worker runs the attempts that are claimed for this node.
//
// A fence identifies an attempt. The worker remembers its job until the view shows that the attempt is over,
// because the view may lag behind: a started attempt without a job was left behind by an earlier process.
type worker struct {
	*Scheduler
	jobs      map[uint64]*job // the jobs of this process, by their attempt's fencing token
	done      chan struct{}   // signals that at least one job has ended
	running   sync.WaitGroup
	recordCtx context.Context // for recording outcomes; ends Config.StopTimeout after Run's context
}

func newWorker(s *Scheduler) *worker {
	return &worker{Scheduler: s, jobs: map[uint64]*job{}, done: make(chan struct{}, 1)}
}

func (w *worker) run(ctx context.Context) error {
	late, end := context.WithCancel(context.WithoutCancel(ctx))
	defer end()
	w.recordCtx = late
	for ctx.Err() == nil {
		view := w.cfg.Store.View()
		var poll <-chan time.Time
		if view.Cached() {
			poll = time.After(cachedPoll)
		} else {
			w.reconcile(ctx, view)
		}
		select {
		case <-view.Newer():
		case <-w.done:
		case <-poll:
		case <-ctx.Done():
		}
	}
	return w.waitForJobs(end)
}

// waitForJobs waits for the canceled jobs to return. After Config.StopTimeout it also cancels their attempts to record their
// outcomes. That time begins again while a direct run publishes its changes.
func (w *worker) waitForJobs(end context.CancelFunc) error {
	all := make(chan struct{})
	go func() {
		w.running.Wait()
		close(all)
	}()

	for deadline := time.Now().Add(w.cfg.StopTimeout); time.Now().Before(deadline); {
		select {
		case <-all:
			return nil
		case <-time.After(min(time.Second, time.Until(deadline))):
		}
		if w.Flushes() {
			deadline = time.Now().Add(w.cfg.StopTimeout)
		}
	}

	end()
	select {
	case <-all:
		return nil
	case <-time.After(time.Second):
		return fmt.Errorf("stop scheduler: %w within %s", ErrStuck, w.cfg.StopTimeout)
	}
}

// reconcile starts, cancels and forgets jobs according to the state.
func (w *worker) reconcile(ctx context.Context, view fsm.View) {
	mine := view.RunsOn(w.cfg.Self)
	slices.SortFunc(mine, func(a, b *fsm.Occurrence) int { return cmp.Compare(a.Fence, b.Fence) })
	limits := slotLimitsIn(view)
	used := w.forgetEnded(view, mine)
	for _, o := range mine {
		if j := w.jobs[o.Fence]; j != nil {
			if o.Cancel != "" {
				j.stop(errCanceled)
			}
			continue
		}
		task := view.Task(o.Task)
		switch {
		// The attempt is started, but this process has no job for it. An earlier process left it behind, so abandon it.
		case o.State == fsm.OccurrenceStarted:
			w.startJob(ctx, w.newJob(view, o, task), func(j *job, _ context.Context) jobState { return j.abandon() })
		case task != nil && limits.allows(task, used, w.cfg.Slots) && w.mayStart(view, task, o):
			used = used.plus(1, o.Engine)
			w.startJob(ctx, w.newJob(view, o, task), (*job).run)
		}
	}
}

// mayStart reports whether this node should start an attempt that the central node has assigned to it (a claim). The central node
// may have decided just before a pause, drain or shutdown, or before it knew the node's programs. A claim that is not started
// expires, and does not count as an attempt.
func (w *worker) mayStart(v fsm.View, t *fsm.Task, o *fsm.Occurrence) bool {
	select {
	case <-w.cfg.Stopping:
		return false
	default:
	}
	if w.cfg.Leaving != nil && w.cfg.Leaving() {
		return false
	}
	// Do not start a claim that was committed after the node stopped being active. An earlier claim is still started.
	if n := v.Node(w.cfg.Self); n != nil && n.State != peer.StateActive && n.Modified < o.Fence && !keepsOwnTasks(v.Restart(n.ID)) {
		isEarlier := func(other *fsm.Occurrence) bool { return outlastsDrain(n, other) }
		if !v.HasGroup(t) || !slices.ContainsFunc(v.RunsOn(n.ID), isEarlier) {
			return false
		}
	}
	why, since := pauseOfAll(v)
	if pauseHolds(t, o, why != "", since) {
		return false
	}
	return t.Program == "" || w.cfg.Programs != nil && slices.Contains(w.cfg.Programs(), t.Program)
}

// forgetEnded removes jobs that have ended and whose attempts are over in the view. It returns the slots that the
// others occupy.
func (w *worker) forgetEnded(view fsm.View, mine []*fsm.Occurrence) slotUse {
	held := make(map[uint64]fsm.OccurrenceState, len(mine))
	for _, o := range mine {
		held[o.Fence] = o.State
	}
	var running slotUse
	for fence, j := range w.jobs {
		if j.state == jobRunning {
			select {
			case j.state = <-j.ended:
			default:
				if !freesSlot(view, j.Task) {
					running = running.plus(1, j.Engine)
				}
				continue
			}
		}
		state, open := held[fence]
		// Also forget a job whose start was refused because an earlier process had started the attempt, so that reconcile abandons
		// that attempt.
		if !open || j.state == jobRefused && state == fsm.OccurrenceStarted {
			delete(w.jobs, fence)
		}
	}
	return running
}

func (w *worker) newJob(v fsm.View, o *fsm.Occurrence, t *fsm.Task) *job {
	j := &job{Scheduler: w.Scheduler, recordCtx: w.recordCtx, id: o.ID(), ended: make(chan jobState, 1), Job: Job{
		Task: o.Task, Due: o.Due.Time(), Attempt: o.Attempt, Fence: o.Fence, Engine: o.Engine, Lease: new(supervise.Deadline),
		Processes: new(supervise.Tree),
	}}
	if t != nil {
		j.Document, j.Timeout, j.Zone = t.Document, t.Timeout, ZoneOf(v, t)
		j.Action, j.Call, j.Program, j.Values = t.Action, t.Call, t.Program, o.Values
		j.Files, j.Earlier, j.Dependent = filesOf(v, t), earlierRuns(v, t), isDependent(o)
		j.App = v.RefreshedApp(t.Name)
		j.Patience = patienceOf(t, o, v.At())
	}
	j.log = w.log.With().Str(logs.Task, j.Task).Time(logs.Due, j.Due).Int(logs.Attempt, j.Attempt).Str(logs.Engine, j.Engine).Logger()
	return j
}

// patienceOf returns the Job.Patience of a run's current attempt. All attempts share the task's catch-up time, and the task's own
// delay between them does not use it up.
func patienceOf(t *fsm.Task, o *fsm.Occurrence, now time.Time) time.Duration {
	started := slices.DeleteFunc(slices.Clone(o.History), func(a fsm.Attempt) bool { return a.Started == 0 })
	if len(started) > 0 {
		delays := time.Duration(len(started)) * t.RetryDelay
		return min(t.CatchUp, t.CatchUp+delays-now.Sub(started[0].Started.Time()))
	}

	// The retry goes to another node if there is one, where the files may be ready. But they may be ready here before it is due.
	if t.Attempts > 1 || taskspec.RunsOnce(t.Action, t.Call.Method) {
		return min(t.RetryDelay, t.CatchUp)
	}
	return t.CatchUp
}

// startJob runs a job in a goroutine.
func (w *worker) startJob(ctx context.Context, j *job, work func(*job, context.Context) jobState) {
	w.jobs[j.Fence] = j
	ctx, j.stop = context.WithCancelCause(ctx)
	w.running.Go(func() {
		defer j.stop(nil)
		j.ended <- work(j, ctx)
		select {
		case w.done <- struct{}{}:
		default:
		}
	})
}

// Causes that end a job's context.
var (
	errStopped      = errors.New("the node was stopped")
	errLeaseExpired = errors.New("the lease could not be renewed in time")
	errLeaseLost    = errors.New("the lease was lost")
	errTimeout      = errors.New("the run took longer than the task's timeout")
	errCanceled     = errors.New("it was cancelled")
)

const (
	restarted = "the node restarted during the run"
	tooLate   = "the run was not launched, because the cluster confirmed its start too late"

	// timeoutGrace is how long a run may take to report its own timeout.
	timeoutGrace = 10 * time.Second
	// A command with an unknown outcome is retried after a delay that doubles.
	minRetryDelay = 100 * time.Millisecond
	maxRetryDelay = 5 * time.Second
	// renewRetryDelay follows a renewal that failed.
	renewRetryDelay = time.Second
	// extendAfter is when a lease is first extended. It spares short runs a command.
	extendAfter = time.Second
)

// job is an attempt that this process handles.
type job struct {
	*Scheduler
	Job
	id        fsm.OccurrenceID
	log       zerolog.Logger
	recordCtx context.Context // for recording the end; outlives the run by Config.StopTimeout
	stop      context.CancelCauseFunc
	ended     chan jobState // receives the final state when the job's goroutine finishes
	state     jobState
}

// jobState is the progress of a job.
type jobState int

const (
	jobRunning jobState = iota
	jobDone             // the outcome was recorded, or another node has taken over
	jobRefused          // the start was refused: the claim is out of date
)

// run starts the attempt, runs it under its lease, and records how it ended.
func (j *job) run(ctx context.Context) jobState {
	sent := time.Now() // leases count elapsed time, whatever the wall clock does
	ends := sent.Add(fsm.LeaseAbort + fsm.LeaseGrace)
	err := j.propose(ctx, &fsm.StartOccurrence{OccurrenceID: j.id, Fence: j.Fence, Node: j.cfg.Self})
	switch {
	case refusal(err) != nil:
		j.log.Debug().Err(err).Msg("claim is out of date")
		return jobRefused
	case err != nil, ctx.Err() != nil:
		// The start may have been committed, so try to record the end. If it was not, the state rejects this record.
		// An unconfirmed start may also be that of an earlier process, which may have sent the call.
		return j.recordEnd(Outcome{Err: stopCause(ctx), Unsent: err == nil})
	case !time.Now().Before(ends): // the lease ran out before the work could begin
		return j.recordEnd(Outcome{Err: errors.New(tooLate), Unsent: true})
	}
	if j.Attempt == 1 {
		j.metrics.lateness.WithLabelValues("start").Observe(j.cfg.Now().Sub(j.Due).Seconds())
	}
	out, published := j.launch(ctx, sent, ends)
	if published {
		return jobDone
	}
	return j.recordEnd(out)
}

// stopCause returns why a job's context has ended: the run was canceled, or the node is stopping.
func stopCause(ctx context.Context) error {
	if errors.Is(context.Cause(ctx), errCanceled) {
		return errCanceled
	}
	return errStopped
}

// abandon records the failure of an attempt that this node had started before its agent restarted.
func (j *job) abandon() jobState {
	return j.recordEnd(Outcome{Err: errors.New(restarted), unpublished: true})
}

// launch runs the job while its lease is valid, and publishes the files that it wrote. sent is when the start was proposed, and
// ends when its lease ends. If published is true, the attempt's outcome has already been recorded together with the files.
func (j *job) launch(node context.Context, sent, ends time.Time) (out Outcome, published bool) {
	j.metrics.running.Inc()
	defer j.metrics.running.Dec()
	ctx, cancel := context.WithCancelCause(context.WithoutCancel(node))
	defer context.AfterFunc(node, func() { cancel(stopCause(node)) })()
	renewing, endLease := context.WithCancel(ctx)
	kept := make(chan struct{})
	j.Lease.Set(ends) // The work may begin before renewLease does.
	go func() {
		defer close(kept)
		j.renewLease(renewing, cancel, sent, ends)
	}()
	defer func() {
		endLease()
		cancel(nil)
		<-kept
	}()

	// The attempt's timeout begins only with its work, so waiting cannot use it up.
	if err := j.awaitTurn(ctx); err != nil {
		return Outcome{Err: err}, false
	}
	if j.cfg.Files == nil {
		return j.work(ctx, endLease), false
	}
	files, err := j.cfg.Files(ctx, j.Job)
	if err != nil {
		return Outcome{Err: causeOf(ctx, err), Unsent: true}, false
	}
	if files == nil {
		return j.work(ctx, endLease), false
	}
	j.Output, _ = files.(OutputStore)

	flushing, release := j.flushContext(ctx)
	defer release()
	out, published = j.publish(flushing, files, j.work(ctx, endLease), endLease)
	left, _ := files.(interface{ LeftChanges() bool })
	out.unpublished = flushing.Err() != nil || left != nil && left.LeftChanges()

	// The work of a direct run may have succeeded, but a canceled run must not start its dependents.
	if j.Files.Direct && out.Err == nil && errors.Is(context.Cause(ctx), errCanceled) {
		out.Err = errCanceled
	}

	if note := files.Close(errors.Is(context.Cause(ctx), errStopped)); note != "" {
		out.Output = j.withNote(note, out.Output)
	}

	if run, ok := files.(interface{ ForbidsRetry() bool }); ok && out.Err != nil && run.ForbidsRetry() {
		out.Permanent = true
	}
	return out, published
}

// publish publishes the files of work that has ended with out. Its results are those of launch.
func (j *job) publish(ctx context.Context, files FileChanges, out Outcome, endLease func()) (_ Outcome, published bool) {
	// The file may be incomplete. A retry would repeat the program's other effects, and end in the same way.
	if i := slices.IndexFunc(out.LeftOpen, files.NeedsComplete); i >= 0 && out.Err == nil {
		out.Err, out.Permanent = fmt.Errorf("a background process was killed while it had %s open", out.LeftOpen[i]), true
	}
	if out.Err == nil {
		j.awaitQuorum(ctx)
	}
	// A failed run is flushed too. Otherwise its files could be published after its retry's have been written, and displace them.
	note, err := files.Flush(ctx, out.Err == nil, hasDependents(j.cfg.Store.View(), j.Task))
	if note != "" {
		if out.Err == nil {
			j.log.Warn().Str("files", note).Msg("a run has succeeded, but some of its files need attention")
		}
		out.Output = j.withNote(note, out.Output)
	}
	if err != nil {
		out = j.unpublished(out, causeOf(ctx, err))
	}
	if out.Err != nil {
		return out, false
	}
	err = files.Publish(ctx, func(_ context.Context, all []fsm.RunFiles) (fsm.Result, error) {
		res, err := j.recordPublished(out, all)
		if published = err == nil; published {
			endLease()
		}
		return res, err
	})
	if err != nil && !published {
		out = j.unpublished(out, causeOf(ctx, err))
	}
	return out, published
}

// unpublished returns the outcome of work that has succeeded, but whose files are not published. The output says why, because it would
// otherwise show only a success.
func (j *job) unpublished(o Outcome, err error) Outcome {
	var fault interface{ Permanent() bool }
	// A retry would repeat a successful program's other effects, even if only the agent's stop has interrupted the publication.
	isSuccess := o.Err == nil && j.Action == fsm.ActionExec
	o.Permanent = isSuccess || errors.As(err, &fault) && fault.Permanent()
	o.Err, o.Output = err, j.withNote(err.Error(), o.Output)
	return o
}

// withNote returns output with a note before it, for the occurrence's row. It also adds the note to the output that this node stores,
// because that is what operators read.
func (j *job) withNote(note, output string) string {
	if j.cfg.Note != nil {
		j.cfg.Note(j.Fence, note)
	}
	return note + "\n" + output
}

// causeOf returns the cause of ctx if it has ended, which is more informative than the resulting error. Otherwise it returns err.
func causeOf(ctx context.Context, err error) error {
	if cause := context.Cause(ctx); cause != nil {
		return cause
	}
	return err
}

// work calls Config.Run with the task's timeout. If Run does not return in time, lease renewal stops too, so that the cluster need
// not wait for it.
func (j *job) work(ctx context.Context, endLease func()) Outcome {
	ctx, expire := context.WithTimeoutCause(ctx, j.Timeout+timeoutGrace, errTimeout)
	defer expire()
	defer context.AfterFunc(ctx, endLease)()
	began := time.Now()
	out := j.cfg.Run(ctx, j.Job)
	if out.Took <= 0 {
		out.Took = time.Since(began)
	}
	// A canceled run fails because of the cancellation, whatever error it reports.
	if out.Err != nil && context.Cause(ctx) != nil {
		out.Err, out.Permanent = context.Cause(ctx), false
	}
	return out
}

// renewLease renews the lease until ctx ends. It cancels the work when the last acknowledged renewal
// was sent fsm.LeaseAbort ago, plus its extension, or when the lease is lost.
func (j *job) renewLease(ctx context.Context, cancel context.CancelCauseFunc, sent, deadline time.Time) {
	// Abort the run from a timer, because that fires even while a renewal hangs.
	abort := time.AfterFunc(time.Until(deadline), func() { cancel(errLeaseExpired) })
	defer abort.Stop()
	moveDeadline := func(to time.Time) {
		deadline = to
		abort.Reset(time.Until(to))
		j.Lease.Set(to)
	}
	pause := renewalPause(time.Since(sent))
	// A longer lease never follows a shorter one, because the shorter one's renewal might arrive late and end it.
	toTimeout := j.inEveryQuorum()
	if toTimeout {
		pause = min(pause, extendAfter)
	}
	for cadence.Sleep(ctx, pause) == nil {
		at := time.Now()
		by := fsm.LeaseGrace
		if toTimeout = toTimeout && j.inEveryQuorum(); toTimeout {
			by = max(by, j.Timeout-at.Sub(sent))
		}
		renewal := &fsm.ExtendLease{OccurrenceID: j.id, Fence: j.Fence, Node: j.cfg.Self, By: by}
		lasts := fsm.LeaseAbort + by
		if at.Add(lasts).Before(deadline) { // A shorter lease may take effect even if it is not acknowledged.
			moveDeadline(at.Add(lasts))
		}
		_, err := j.apply(ctx, fsm.Proposal{Known: j.cfg.Store.View().Revision(), Command: renewal})
		switch {
		case err == nil:
			j.metrics.renewals.WithLabelValues("ok").Inc()
			moveDeadline(at.Add(lasts))
			pause = renewalPause(time.Since(at))
		case refusal(err) != nil:
			j.metrics.renewals.WithLabelValues("refused").Inc()
			cancel(errLeaseLost)
			return
		case ctx.Err() != nil:
			return
		default:
			j.metrics.renewals.WithLabelValues("failed").Inc()
			j.log.Warn().Err(err).Msg("lease not renewed")
			pause = renewRetryDelay
		}
	}
}

// inEveryQuorum reports whether the job should survive any loss of the quorum, because no other node could take it over then.
func (j *job) inEveryQuorum() bool { return j.cfg.InEveryQuorum != nil && j.cfg.InEveryQuorum() }

// awaitQuorum keeps the output of a job that has outlived the quorum until it can be published. The lease ends ctx.
func (j *job) awaitQuorum(ctx context.Context) {
	for j.cfg.HasQuorum != nil && !j.cfg.HasQuorum() {
		if cadence.Sleep(ctx, renewRetryDelay) != nil {
			return
		}
	}
}

// renewalPause returns the pause before the next renewal, given how long the last one took. After a slow renewal, the next one starts
// early, so that it may take longer still.
func renewalPause(took time.Duration) time.Duration {
	return max(fsm.LeaseRenew-4*took, 0)
}

// recordEnd records the attempt's outcome. It retries until the command is committed or rejected, or the stop timeout expires.
func (j *job) recordEnd(o Outcome) jobState {
	c := &fsm.FinishOccurrence{
		OccurrenceID: j.id, Fence: j.Fence, Node: j.cfg.Self, Succeeded: o.Err == nil, Permanent: o.Permanent,
		Rows: o.Rows, Took: o.Took, Output: truncateOutput(o.Output),
	}
	// Other tasks have several attempts by default, so fewer are their owner's choice.
	c.Unsent = o.Unsent && taskspec.RunsOnce(j.Action, j.Call.Method)
	c.Unpublished = o.unpublished && j.Files.Direct

	result := "succeeded"
	if o.Err != nil {
		c.Error, result = truncateOutput(o.Err.Error()), "failed"
	}
	if errors.Is(o.Err, errCanceled) {
		result = "cancelled"
	}
	// The attempt no longer belongs to this node, so the state would reject its outcome.
	if errors.Is(o.Err, errLeaseLost) {
		j.log.Warn().Msg("lease was lost, work aborted")
		return jobDone
	}
	if _, err := j.proposeEnd(c, result); err == nil {
		j.logEnd(o, result)
	}
	return jobDone
}

// recordPublished records that the attempt has succeeded, together with what it wrote.
func (j *job) recordPublished(o Outcome, files []fsm.RunFiles) (fsm.Result, error) {
	const result = "succeeded"
	output := truncateOutput(o.Output)
	if few := replicationWarning(j.cfg.Store.View(), files); few != "" {
		output = truncateOutput(j.withNote(few, output))
	}
	res, err := j.proposeEnd(&fsm.PublishRun{
		OccurrenceID: j.id, Fence: j.Fence, Node: j.cfg.Self, Rows: o.Rows, Took: o.Took, Output: output, Files: files,
	}, result)
	if err == nil {
		j.logEnd(o, result)
	}
	return res, err
}

func (j *job) proposeEnd(c fsm.Command, result string) (fsm.Result, error) {
	res, err := j.proposeResult(j.recordCtx, c)
	switch {
	case refusal(err) != nil:
		j.log.Warn().Err(err).Str("result", result).Msg("end of attempt refused")
	case err != nil:
		j.log.Warn().Err(err).Str("result", result).Msg("end of attempt not recorded")
	}
	return res, err
}

func (j *job) logEnd(o Outcome, result string) {
	j.metrics.ended.WithLabelValues(result).Inc()
	event := j.log.Info()
	if o.Err != nil {
		event = j.log.Warn().Err(o.Err)
	}
	event.Str("result", result).Int64("took_ms", o.Took.Milliseconds()).Msg("attempt ended")
}

// propose retries a command with the same ID until its outcome is known. The error is a refusal, or means
// that ctx ended with the outcome unknown.
func (j *job) propose(ctx context.Context, c fsm.Command) error {
	_, err := j.proposeResult(ctx, c)
	return err
}

func (j *job) proposeResult(ctx context.Context, c fsm.Command) (fsm.Result, error) {
	p := fsm.Proposal{Known: j.cfg.Store.View().Revision(), Command: c}
	_, _ = rand.Read(p.ID[:]) // never fails, see crypto/rand
	for pause := minRetryDelay; ; pause = min(2*pause, maxRetryDelay) {
		res, err := j.apply(ctx, p)
		if err == nil || refusal(err) != nil {
			return res, err
		}
		if cadence.Sleep(ctx, pause) != nil {
			return res, err
		}
	}
}

// truncateOutput shortens a text to the limit of an occurrence's row.
func truncateOutput(s string) string {
	if len(s) > fsm.MaxOutputBytes {
		s = s[:fsm.MaxOutputBytes]
	}
	return strings.ToValidUTF8(s, "")
}
