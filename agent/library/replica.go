package library

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/base/doclock"
	"github.com/ushercluster/usher/agent/base/hint"
	"github.com/ushercluster/usher/agent/library/content"
	"github.com/ushercluster/usher/agent/library/folder"
	"github.com/ushercluster/usher/fsm"
)

// replica is this node's replica of one library. It has three goroutines: run installs versions, fetchAll downloads missing
// content, and watch publishes local changes.
type replica struct {
	// These fields do not change after start.
	libs      *Libraries
	id        uint64
	born      fsm.Stamp
	name      string
	dir       string
	holdsLogs bool
	log       zerolog.Logger
	wake      chan struct{} // wakes run
	wakeFetch chan struct{} // wakes fetchAll
	fetching  chan struct{} // a lock that fetchInTurn holds during a download
	fetched   progress      // the combined progress of all calls of fetchInTurn
	wakeWatch chan struct{} // makes watch scan at once
	cancel    context.CancelFunc
	done      chan struct{}

	folder         atomic.Pointer[folder.Folder] // nil while it cannot be opened
	synced         atomic.Pointer[folder.Folder] // the folder on which follow last completed
	shared         atomic.Bool                   // the library is a shared folder, to which users may write
	libraryRemoved atomic.Bool                   // the folder must be retired rather than just closed
	sweepDue       atomic.Bool                   // the next sweep must not wait for its interval
	pastDue        atomic.Bool                   // likewise for the next check for missing past versions

	// runsMu is held for reading while versions are installed, and for writing while task runs begin and end. It is locked before mu.
	runsMu sync.RWMutex
	runs   map[uint64]*runFiles // active task runs, by fencing token

	reverting sync.Mutex      // keeps Inspect from approving a file that revertForeign is about to replace; locked before mu
	stale     map[string]bool // guarded by reverting: the case-folded documents whose process has had outdated data

	mu sync.Mutex
	guardedState

	loop loopState
}

// guardedState is the part of a replica that replica.mu guards.
type guardedState struct {
	problemText    string                   // why the folder is not kept up to date
	problemCause   string                   // problemText without its advice
	applied        uint64                   // revision up to which all versions are installed, except those in missing
	appliedChanged chan struct{}            // closed and replaced when the field applied changes, which wakes waitFor
	uploads        map[content.ID]time.Time // content that must not be swept, and since when: see protect
	changes        changes
	times          map[string]documentTimes // by case-folded name
	events         map[string]event         // by the code of their warning

	missing     map[string]*pending // versions that are not installed yet, by path
	worthTrying bool                // missing has changed since the last attempt to install it
	installErr  error               // the last error from installing a version
	fetchErr    error               // why the last round of downloads has left content missing
}

// loopState is the part of a replica that only the run goroutine uses, so it needs no lock.
type loopState struct {
	registered *folder.Folder // the folder for which catchUp has succeeded
	report     attempt        // the last call of sendReport
	republish  attempt        // the last call of republishLost
	statusAt   time.Time      // when the replica's status was last reported
	row        *fsm.Library   // the library as of the last update
	sweptAt    time.Time
	triedAt    time.Time // when installDue last looked for changes to install

	aside   []fsm.CarrierWarning // about the files that were set aside, as of asideAt
	asideAt time.Time
	foreign []string // see sweepForeign; sorted

	runsFolder   *folder.Folder // the folder that cleanUpRuns last checked, at runsAt
	runsAt       time.Time
	recheckUntil map[uint64]time.Time // when to stop rechecking the files of each unfinished run, by fencing token
}

// attempt is the result of the last try of an operation that proposes a command.
type attempt struct {
	err error
	at  time.Time
}

// backingOff reports whether the operation has failed too recently to be retried.
func (a attempt) backingOff() bool { return a.err != nil && time.Since(a.at) < retryEvery }

func newReplica(l *Libraries, row *fsm.Library, dir string) *replica {
	return &replica{
		libs: l, id: row.ID(), born: row.At, name: row.Name, dir: dir, log: l.cfg.Node.Log.With().Str("library", row.Name).Logger(),
		wake: make(chan struct{}, 1), wakeFetch: make(chan struct{}, 1), wakeWatch: make(chan struct{}, 1), done: make(chan struct{}),
		fetching: make(chan struct{}, 1),
		runs:     map[uint64]*runFiles{}, holdsLogs: row.Mode == fsm.ModeLogs, stale: map[string]bool{},
		guardedState: guardedState{
			appliedChanged: make(chan struct{}), uploads: map[content.ID]time.Time{}, missing: map[string]*pending{},
			times: map[string]documentTimes{}, events: map[string]event{},
		},
		loop: loopState{recheckUntil: map[uint64]time.Time{}},
	}
}

func (r *replica) start(ctx context.Context) {
	ctx, r.cancel = context.WithCancel(ctx)
	go func() {
		defer close(r.done)
		var fetches sync.WaitGroup
		fetches.Go(func() { r.fetchAll(ctx) })
		fetches.Go(func() { r.watch(ctx) })
		r.run(ctx)
		fetches.Wait()
		if f := r.folder.Swap(nil); f != nil {
			end := f.Close
			if r.libraryRemoved.Load() {
				end = f.Retire
			}
			if err := end(); err != nil {
				r.log.Warn().Err(err).Msg("cannot close the folder cleanly")
			}
		}
	}()
}

func (r *replica) stop() {
	r.cancel()
	<-r.done
}

// retire stops the replica permanently. Its files stay on the disk, except for archived logs, which would never expire.
func (r *replica) retire(removed bool) {
	r.libraryRemoved.Store(removed)
	r.stop()
	if removed && r.holdsLogs {
		if err := os.RemoveAll(r.dir); err != nil {
			r.log.Warn().Err(err).Msg("cannot delete the archived logs")
		}
	}
	r.libs.cfg.Node.Notices.Clear(r.problemNotice())
	r.libs.cfg.Node.Notices.Clear(r.watchNotice())
}

func (r *replica) notify() {
	select {
	case r.wake <- struct{}{}:
	default:
	}
}

func (r *replica) run(ctx context.Context) {
	tick := time.NewTicker(retryEvery)
	defer tick.Stop()
	for ctx.Err() == nil {
		err := r.update(ctx)
		if ctx.Err() != nil {
			return
		}
		r.setProblem(err)
		if err := r.report(ctx); err != nil {
			r.log.Debug().Err(err).Msg("cannot report the replica's progress to the cluster")
		}
		select {
		case <-r.wake:
		case <-tick.C:
		case <-ctx.Done():
		}
	}
}

// problemNotice returns the key of the notice that says why the replica is not being updated.
func (r *replica) problemNotice() string { return "library " + r.name }

func (r *replica) problem() string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.problemText
}

func (r *replica) setProblem(err error) {
	why, cause := "", ""
	if err != nil {
		why = err.Error()
		cause, _, _ = hint.Split(err)
	}
	r.mu.Lock()
	was := r.problemText
	r.problemText, r.problemCause = why, cause
	r.mu.Unlock()
	notices := r.libs.cfg.Node.Notices
	switch {
	case why == was:
	case why == "":
		r.log.Info().Msg("the folder is kept up to date again")
		notices.Clear(r.problemNotice())
	default:
		r.log.Warn().Str("folder", r.dir).Err(err).Msg("the folder is not kept up to date")
		notices.Keep(r.problemNotice(), fmt.Sprintf("library %s is not kept up to date here: %s", r.name, why), r.libs.cfg.Node.Now())
	}
}

// open returns the folder, opening or reopening it if necessary.
func (r *replica) open(ctx context.Context) (*folder.Folder, error) {
	if f := r.folder.Load(); f != nil {
		err := f.Check()
		if err == nil {
			return f, nil
		}
		// Rebuilding another node's folder would give it a new ID, and both nodes would write to it.
		foreign := fsm.IsCode(r.loop.report.err, fsm.CodeExists)
		// Close the folder without rebuilding it if it is another node's, or if more is wrong than the loss of usher's own files.
		// The latter is the case if the disk was unmounted or the whole folder was removed.
		if foreign || !errors.Is(err, folder.ErrOwnRemoved) {
			r.folder.Store(nil)
			return nil, errors.Join(err, f.Close())
		}
		// A program such as rsync --delete or git clean has removed .usher. Let it finish before rebuilding, because it may be removing
		// the whole folder.
		select {
		case <-time.After(retryEvery):
		case <-ctx.Done():
		}
		r.log.Warn().Err(err).Msg("a program has removed or replaced usher's files in the folder, including this node's past versions")
		r.folder.Store(nil)
		if err := f.Rebuild(); err != nil {
			return nil, fmt.Errorf("restore %s in folder %s: %w", fsm.OwnFolder, r.dir, err)
		}
	}
	l := r.libs
	l.mu.Lock()
	adopt := l.adopt[r.id]
	l.mu.Unlock()
	f, err := r.openAndReport(ctx, folder.Config{
		Dir: r.dir, Library: r.id, Born: int64(r.born), Name: r.name, Disk: l.disk(r.id), Adopt: adopt, Now: l.cfg.Node.Now, Log: r.log,
		Locked: l.cfg.locked, Writers: l.cfg.writers, Space: l.cfg.Space, Document: r.documentOf, Escapes: r.escapes,
		Ignores: r.ignores, Reclaim: l.reclaim,
	})
	switch {
	case errors.Is(err, folder.ErrNotMounted), errors.Is(err, folder.ErrNotEmpty), errors.Is(err, folder.ErrOther):
		return nil, hint.With(err, "to use the folder anyway, run usher library confirm "+r.name)
	case err != nil:
		return nil, hint.ReadOnly(err, r.dir)
	}
	if err := l.remember(r.id, f.Disk()); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	l.mu.Lock()
	delete(l.adopt, r.id)
	l.mu.Unlock()
	r.forget()
	context.AfterFunc(ctx, f.Interrupt)
	r.folder.Store(f)
	return f, nil
}

var (
	errSurvey     = errors.New("the folder is being indexed, because its index was lost or it was just adopted")
	errRecovering = errors.New("the agent is finishing a change that a crash has interrupted")
)

// openAndReport opens a folder. If a change is half installed, it reports that, so that users and tasks go elsewhere.
// The recovery does not wait for the report, which needs a quorum.
func (r *replica) openAndReport(ctx context.Context, cfg folder.Config) (*folder.Folder, error) {
	var reporting sync.WaitGroup
	defer reporting.Wait() // The report uses r.loop, which the caller leaves alone until then.
	cfg.Recovering = func() {
		r.setProblem(errRecovering)
		reporting.Go(func() {
			if err := r.report(ctx); err != nil {
				r.log.Debug().Err(err).Msg("cannot report the recovery to the cluster")
			}
		})
	}
	return r.libs.openFolder(cfg)
}

// isAwaited reports whether task runs wait for the replica. They skip one with a problem that may last.
func (r *replica) isAwaited() bool {
	why := r.problem()
	return why == "" || why == errRecovering.Error()
}

// update brings the folder up to date with the cluster state.
func (r *replica) update(ctx context.Context) error {
	f, err := r.open(ctx)
	if err != nil {
		return err
	}
	if err := r.catchUp(ctx, f); err != nil {
		return err
	}
	v := r.libs.cfg.Node.View()
	row := v.LibraryByID(r.id)
	// Do nothing if the library is gone, or if this node's state is older than the folder and would undo what it has installed.
	if row == nil || v.Revision() < f.Newest() {
		return nil
	}
	r.setMode(row.Mode == fsm.ModeFolder)
	// The row changes without a publication if past versions are deleted, which an operator does to free space now.
	if was := r.loop.row; was != nil && was != row && was.Modified == row.Modified && (was.Latest == row.Latest || was.Cleaned != row.Cleaned) {
		r.sweepDue.CompareAndSwap(false, !r.holdsLogs)
	}
	r.loop.row = row
	if f.Unknown() {
		r.setProblem(errSurvey) // Report the survey as a problem, so that task runs do not wait for this folder meanwhile.
		// Do not index an unpublished journal, because it would then be removed as a stray file and separated from its database.
		matches := func(file folder.File) bool { return !f.IsJournal(file.Path) || v.File(r.id, file.Path) != nil }
		if r.shared.Load() && f.Given() { // Index only files that match the state. The watcher publishes the rest as new.
			matches = func(file folder.File) bool {
				is, there := v.File(r.id, file.Path).Present()
				return there && is.Content == fsm.Content(file.Content)
			}
		}
		if err := f.Survey(ctx, matches); err != nil {
			return fmt.Errorf("index the folder: %w", err)
		}
		if err := f.SetComplete(0); err != nil {
			return err
		}
	}
	if r.shared.Load() != f.Shared() { // The library's mode has changed, so follow must check every file.
		if err := f.Share(r.shared.Load()); err != nil {
			return err
		}
		r.setApplied(0)
	}
	if err := doclock.Enable(r.dir, v.OneWriter(r.id) != nil); err != nil {
		return err
	}
	if err := r.bringBack(f); err != nil {
		return err
	}
	// Sweep even if another step fails, because that step may need the space.
	return errors.Join(r.revertForeign(f), r.follow(ctx, f, row), r.sweep(ctx, f), r.stuck())
}

// forget resets the replica's progress, so that follow checks every file. A reopened folder may not be the same one as before.
func (r *replica) forget() {
	r.setApplied(0)
	r.mu.Lock()
	defer r.mu.Unlock()
	clear(r.missing)
	r.installErr, r.fetchErr = nil, nil
}

// catchUp ensures that this node's state is at least as new as the folder. After a restart the state comes from the last snapshot
// until there is a leader, and a folder with a lost or outdated index cannot tell how new the state must be. So catchUp reports the
// replica to the cluster, which is necessary anyway, and waits until the local state contains that report. Only then is it known which
// history the cluster has, and so whether the revisions in the folder's index apply.
func (r *replica) catchUp(ctx context.Context, f *folder.Folder) error {
	if r.loop.registered == f {
		return nil
	}
	saw := f.Newest()
	res, err := r.sendReport(ctx, r.statusReport(f))
	if err != nil {
		return r.unregistered(err)
	}
	if err := r.libs.remember(r.id, f.Disk()); err != nil { // An earlier rejection may have removed the record.
		return err
	}

	v, err := r.viewAt(ctx, res.Revision)
	if err != nil {
		return err
	}

	if row := v.LibraryByID(r.id); row != nil {
		id := sha256.Sum256(fmt.Append(nil, v.Cluster().UUID, " ", row.Restored)) // A recovery keeps the UUID.
		h := folder.History{ID: binary.BigEndian.Uint64(id[:]), Until: row.Until, Restored: row.Restored, Reached: res.Revision}
		if err := f.Follow(h, saw); err != nil {
			return fmt.Errorf("record the cluster's history in the folder's index: %w", err)
		}
	}
	r.loop.registered = f
	return nil
}

// unregistered returns the problem of a replica whose first report has failed with err.
func (r *replica) unregistered(err error) error {
	err = fmt.Errorf("register this replica with the cluster: %w", err)
	if !fsm.IsCode(err, fsm.CodeExists) {
		return err
	}

	// The folder is another node's. If it stayed on record, an empty one in its place would be taken for an unmounted disk.
	err = hint.With(err, "if this machine is a clone and the folder is its own copy, delete the folder")
	return errors.Join(err, r.libs.remember(r.id, folder.Disk{}))
}

// sendReport proposes a report. After a failure it returns the same error for retryEvery, because a proposal may wake the
// replica, which would cause a busy loop.
func (r *replica) sendReport(ctx context.Context, is fsm.ReportCarrier) (fsm.Result, error) {
	if r.loop.report.backingOff() {
		return fsm.Result{}, r.loop.report.err
	}
	var res fsm.Result
	res, r.loop.report.err = r.libs.cfg.Node.Propose(ctx, &is)
	r.loop.report.at = time.Now()
	return res, r.loop.report.err
}

func (r *replica) appliedRevision() uint64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.applied
}

func (r *replica) setApplied(rev uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if rev != r.applied {
		r.applied = rev
		close(r.appliedChanged)
		r.appliedChanged = make(chan struct{})
	}
}

// waitFor waits until the replica has applied revision rev. Some versions may still be missing then.
func (r *replica) waitFor(ctx context.Context, rev uint64) error {
	for {
		r.mu.Lock()
		applied, moved := r.applied, r.appliedChanged
		r.mu.Unlock()
		if applied >= rev {
			return nil
		}
		var newer <-chan struct{}
		if v := r.libs.cfg.Node.View(); v.Revision() < rev {
			newer = v.Newer()
		} else {
			r.notify() // Not every revision wakes the replica; see affectsReplicas.
		}
		select {
		case <-newer:
		case <-moved:
		case <-r.done:
			return ErrNotHere
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// reportEvery is the minimum interval between routine progress reports.
const reportEvery = time.Minute

// report reports the replica's status to the cluster. Routine progress is rate-limited, but the start and end of a problem are
// reported at once.
func (r *replica) report(ctx context.Context) error {
	n, now, f := r.libs.cfg.Node, r.libs.cfg.Node.Now(), r.folder.Load()
	known := n.View().Carrier(r.id, n.Self)
	var is fsm.ReportCarrier
	var warnings []fsm.CarrierWarning
	defer func() {
		now := n.View().Carrier(r.id, n.Self)
		r.showWarnings(warnings, now != nil && sameCodes(now.Warnings(), warnings))
	}()
	switch {
	case f != nil && f == r.loop.registered:
		is, warnings = r.statusReport(f), r.warnings(f)
		// A replica that has stopped reports only why.
		if is.Problem == "" {
			is.SetWarnings(warnings)
		}
	case f == nil && known != nil: // The folder is no longer available, so repeat the last report with the reason added.
		is = fsm.ReportCarrier{
			Node: n.Self, Library: r.id, Disk: known.Disk, Folder: known.Folder, Complete: known.Complete, Missing: known.Missing,
			Problem: clip(r.problem(), 500),
		}
	default: // The cluster has not registered this replica, or has rejected it.
		return r.reportRefusal(ctx, known)
	}

	// The counts in warnings change with every file. Such a change alone is not worth sending a command each time.
	onlyNumbers := known != nil && len(warnings) > 0 && r.problem() == "" && sameCodes(known.Warnings(), warnings) &&
		now.Sub(r.loop.statusAt) < overdue
		// Most replicas of a large cluster briefly lack each new log file. Reporting that would cost two commands per replica and file.
	lacksLogs := r.holdsLogs && is.Missing > 0 && now.Sub(r.loop.statusAt) < reportEvery
	otherFolder := known == nil || string(known.Disk) != string(is.Disk) || known.Folder != is.Folder
	otherProblems := known == nil || known.Problem != is.Problem || !slices.Equal(known.WarningList, is.WarningList)
	otherMissing := known == nil || (known.Missing == 0) != (is.Missing == 0)
	lostVersions := known != nil && known.Complete > is.Complete // The cluster must stop counting on them.
	notable := otherProblems && !onlyNumbers || otherMissing && !lacksLogs
	urgent := otherFolder || lostVersions || notable
	if !urgent && (known.Complete >= is.Complete || now.Sub(r.loop.statusAt) < reportEvery) {
		return nil
	}

	r.loop.statusAt = now
	_, err := r.sendReport(ctx, is)
	return err
}

// reportRefusal reports a refused folder as a stopped, empty replica, if only this node's configuration says that it has one. The
// scheduler avoids other nodes with a refused folder because it misses their report, but would not miss this one's.
func (r *replica) reportRefusal(ctx context.Context, known *fsm.Carrier) error {
	n := r.libs.cfg.Node
	row := n.View().LibraryByID(r.id)
	self := n.View().Node(n.Self)
	isUnexpected := row != nil && self != nil && !Carries(row, self, false)
	isRefused := r.folder.Load() == nil || fsm.IsCode(r.loop.report.err, fsm.CodeExists)
	if known != nil || !isUnexpected || !isRefused {
		return nil
	}

	disk := sha256.Sum256(fmt.Append(nil, n.Self, " ", r.id)) // It only has to differ from all others.
	_, err := n.Propose(ctx, &fsm.ReportCarrier{
		Node: n.Self, Library: r.id, Disk: disk[:len(folder.Disk{})], Folder: r.dir, Problem: clip(r.problem(), 500),
	})
	return err
}

// statusReport returns the status report for an open folder.
func (r *replica) statusReport(f *folder.Folder) fsm.ReportCarrier {
	disk := f.Disk()
	return fsm.ReportCarrier{
		Node: r.libs.cfg.Node.Self, Library: r.id, Disk: disk[:], Folder: r.dir, Complete: f.Complete(), Missing: r.countMissing(),
		Problem: clip(r.problem(), 500),
	}
}

func clip(s string, n int) string {
	if len(s) <= n {
		return s
	}
	return strings.ToValidUTF8(s[:n], "")
}

// uploadLife is how long uploaded content is kept if it is not published.
const uploadLife = 24 * time.Hour

// sweepSoon makes the run goroutine sweep without waiting for the interval.
func (r *replica) sweepSoon() {
	r.sweepDue.Store(true)
	r.notify()
}

// sweep periodically restores lost and overwritten files and removes content that no version refers to.
func (r *replica) sweep(ctx context.Context, f *folder.Folder) error {
	now := r.libs.cfg.Node.Now()
	if !f.HasRoomForSpares(r.loop.row.Bytes) {
		r.dropSpares(f, nil)
	}
	if !r.sweepDue.Swap(false) && now.Sub(r.loop.sweptAt) < sweepEvery {
		return nil
	}
	r.loop.sweptAt = now
	// Lost files are not put back in a shared folder, because there a missing file is a user's deletion.
	if !r.shared.Load() && r.synced.Load() == f {
		if err := r.putBackLost(ctx, f); err != nil {
			return err
		}
		r.dropSpares(f, declaredIn(r.libs.cfg.Node.View(), r.name))
	}
	if err := f.ExpireUndone(); err != nil {
		r.log.Warn().Err(err).Msg("cannot delete the files of earlier failed runs")
	}
	_, err := f.Sweep(func(unneeded map[content.ID]bool) {
		v := r.libs.cfg.Node.View() // Read under Sweep's lock, so it includes every publication that Keep has confirmed.
		r.mu.Lock()
		for id, at := range r.uploads {
			// Uploaded logs expire early: they are replaced every minute, and keeping them for uploadLife would fill the disk.
			if r.holdsLogs && now.Sub(at) > sweepEvery/2 {
				delete(r.uploads, id)
				continue
			}
			if now.Sub(at) > uploadLife {
				delete(r.uploads, id)
			}
			delete(unneeded, id)
		}
		r.mu.Unlock()
		for part := range v.StagedParts() {
			for i := range part.Changes {
				delete(unneeded, content.ID(part.Changes[i].Content))
			}
		}
		for file := range v.FilesSince(r.id, 0) {
			for _, version := range file.Versions() {
				delete(unneeded, content.ID(version.Content))
			}
		}
	})
	return err
}
