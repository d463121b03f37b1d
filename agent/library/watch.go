package library

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/text/unicode/norm"

	"github.com/ushercluster/usher/agent/library/content"
	"github.com/ushercluster/usher/agent/library/folder"
	"github.com/ushercluster/usher/agent/placement/rules"
	"github.com/ushercluster/usher/fsm"
)

// Users may write directly to the folders of a library whose mode is "folder". Their changes are published, but the cluster state
// remains authoritative: if another node has changed the same file first, the local file is set aside when that version arrives.
//
// One goroutine scans the folder and decides which changes are due. Worker goroutines copy and publish them, so that a large file
// delays neither small files nor the next scan. The workers report back to the scanning goroutine, which owns all of the watcher's
// state.

// How long a change must stay stable before it is published.
const (
	stableUnknown = 5 * time.Second  // if the system cannot tell whether the file is open for writing
	stableOpen    = 5 * time.Minute  // if the file is open for writing, because some programs keep saved files open
	stableDeleted = 10 * time.Second // for a deletion, because many programs save by deleting and renaming
	stableRenamed = 2 * time.Second  // for a rename, because editors move the old version away before they write the new one

	maxUnstable = time.Minute // a file that keeps changing for this long is published when it is closed, and a log at once
)

// Bounds of the pause between two scans.
const (
	scanMin         = 250 * time.Millisecond
	scanMinNotified = 2 * time.Second  // minimum while idle, if the system announces changes
	scanMaxBusy     = 3 * time.Second  // maximum while changes are pending or announced
	scanMax         = 15 * time.Second // maximum while idle
)

// pauses returns how long to wait after a scan if something is happening, and if nothing is.
func pauses(took time.Duration, notifies bool) (busy, idle time.Duration) {
	least := scanMin
	if notifies {
		least = scanMinNotified
	}
	return min(max(10*took, scanMin), scanMaxBusy), min(max(100*took, least), scanMax)
}

// Deletions need an operator's confirmation if there are at least manyGone of them and they outnumber the remaining files.
const (
	manyGone       = 20
	deletionWindow = 10 * time.Minute // how long published deletions count toward that limit
)

// GoneError means that so many files were deleted from the folder that an operator must confirm the deletion.
type GoneError struct{ Gone, Files int }

func (e *GoneError) Error() string {
	return fmt.Sprintf("%d of %d files are gone from the folder: run usher library confirm to delete them from the library too, or "+
		"add --put-back to restore them", e.Gone, e.Files)
}

// Refused is a file in the folder that the library rejects, with the reason.
type Refused struct{ Path, Why string }

// changes summarizes the changes that users have made to a shared folder. It is guarded by replica.mu.
type changes struct {
	scans       int
	pending     []string // files that are not published yet
	refused     []Refused
	unpublished tally // changes that are overdue or refused
	err         error // why scanning or publishing fails
	gone        *GoneError
	lost        []string        // deletions that are not published
	confirmed   map[string]bool // deletions that an operator has confirmed
	putBack     []string        // deleted files that an operator wants restored
}

// pendingChange tracks an unpublished local change across scans.
type pendingChange struct {
	folder.Change
	first time.Time // when a scan first found the file changed
	since time.Time // when a scan first found the file in its current state
	scans int
	result
	again   time.Time // when to retry
	tries   int
	tried   time.Time // when it was last refused
	against uint64    // the library's latest publication before that attempt
	group   int       // identifies its group in a batch
	with    int       // size of its group when that was refused

	open     bool   // a program had it open for writing when that was last checked
	badName  bool   // the library refuses its name
	movedTo  string // for a deletion, the path that the file seems to have been renamed to
	survives bool   // the file at movedTo has the same size and time, so the deletion needs no confirmation
}

// result is the outcome of an attempt to publish a change.
type result struct {
	idle    bool        // skipped, because a run may write the file or the cluster has a newer version
	refused string      // why the library rejects the change
	taken   folder.File // the file's copy, which the next attempt reuses
}

// watcher publishes the changes that users make to one folder.
type watcher struct {
	r        *replica
	f        *folder.Folder
	from     *folder.Watcher
	seen     map[string]*pendingChange
	skipped  map[string]time.Time // when each path that cannot be replicated was first seen
	limits   uint64               // revision at which the library's limits last changed, or rows were freed
	revision uint64               // revision of the library's latest publication at the last scan
	soonest  time.Time            // time of the next scan if the system announces a change
	latest   time.Time            // time of the next scan otherwise
	deleted  []time.Time          // times of recent deletions that were published without confirmation
	full     time.Time            // the disk was full, so no second copies are made until this time

	ctx     context.Context // context of the workers
	cancel  context.CancelFunc
	sending sync.WaitGroup
	sent    chan batch
	busy    map[string]bool // paths that are being published
	batches int
	pause   time.Duration // current backoff after a failure
	next    time.Time     // when the backoff ends
}

// batch is a set of changes that are published together.
type batch struct {
	all     []*pendingChange
	work    []pendingChange // copies of all, owned by the worker
	results []result
	err     error
}

// Limits for concurrent publishing.
const (
	maxBatches = 4
	sendBytes  = 64 << 20 // maximum size of a batch that holds several groups
)

// watch publishes users' changes whenever the library's mode is "folder", until ctx is canceled.
func (r *replica) watch(ctx context.Context) {
	var w *watcher
	stop := func() {
		if w != nil {
			w.cancel()
			w.sending.Wait()
			w.closeFrom()
			w = nil
		}
	}
	defer stop()
	for pause := scanMin; ; {
		var sent chan batch
		asked := false
		if w != nil {
			sent = w.sent
		}
		select {
		case <-time.After(pause):
		case <-r.wakeWatch:
			asked = true
		case b := <-sent:
			w.settle(b)
			continue
		case <-ctx.Done():
			return
		}
		f := r.synced.Load()
		if f == nil || f != r.folder.Load() || !r.shared.Load() {
			stop()
			pause = retryEvery
			r.noteChanges(nil, 0, nil, 0)
			r.noteUnpublished(nil, nil, nil)
			r.setWatchProblem(nil)
			continue
		}
		if w == nil || w.f != f {
			stop()
			w = newWatcher(ctx, r, f)
		}
		var err error
		if pause, err = w.step(asked); err != nil {
			pause = retryEvery
			r.setWatchProblem(err)
		}
	}
}

func newWatcher(ctx context.Context, r *replica, f *folder.Folder) *watcher {
	w := &watcher{r: r, f: f, seen: map[string]*pendingChange{}, sent: make(chan batch, maxBatches), busy: map[string]bool{}}
	w.ctx, w.cancel = context.WithCancel(ctx)
	return w
}

func (w *watcher) closeFrom() {
	if w.from != nil {
		w.from.Close()
		w.from = nil
	}
}

// step scans the folder if that is due or asked for, makes some second copies, and returns when to call it again.
func (w *watcher) step(asked bool) (pause time.Duration, err error) {
	if w.from == nil {
		if w.from, err = w.f.Watch(); err != nil {
			return 0, err
		}
	}
	if now := time.Now(); asked || !now.Before(w.latest) || !now.Before(w.soonest) && w.from.Notified() {
		due, err := w.scan()
		if err != nil {
			w.closeFrom() // Start over, because the failed scan may have missed changes.
			w.latest = time.Time{}
			return 0, err
		}
		if err := w.begin(due); err != nil {
			return 0, err
		}
	}
	if time.Now().Before(w.full) {
		return scanMin, nil
	}
	if more, err := w.hold(); more || err != nil {
		return 0, err
	}
	return scanMin, nil
}

// hold makes a batch of second copies. If the disk is full, it suspends copying for sweepEvery.
func (w *watcher) hold() (more bool, err error) {
	more, err = w.from.Hold()
	var full *folder.SpaceError
	if errors.As(err, &full) {
		w.full = time.Now().Add(sweepEvery)
		w.r.log.Warn().Err(err).Msg("not enough disk space for second copies; if a user overwrites a file, this node loses its previous version")
		return false, nil
	}
	return more, err
}

// watchNotice returns the key of the notice that shows the replica's warnings.
func (r *replica) watchNotice() string { return "folder of library " + r.name }

// setWatchProblem records why local changes cannot be published. Operators see it as a warning, and the replica still counts as
// healthy.
func (r *replica) setWatchProblem(err error) {
	if err != nil {
		err = fmt.Errorf("local changes to the folder are not published yet: %w", err)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if (err == nil) != (r.changes.err == nil) {
		r.notify()
	}
	r.changes.err = err
}

// watchProblem returns the error that keeps local changes from being published, if any.
func (r *replica) watchProblem() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.changes.gone != nil {
		return r.changes.gone
	}
	return r.changes.err
}

// scan scans the folder, schedules the next scan, and returns the groups of changes that are ready to publish.
func (w *watcher) scan() ([][]*pendingChange, error) {
	scan, err := w.from.Scan(w.ctx)
	if err != nil {
		return nil, err
	}
	v := w.r.libs.cfg.Node.View()
	row := cmp.Or(v.LibraryByID(w.r.id), &fsm.Library{})
	entries := atSharedLevel(v)
	scan.Changes = slices.DeleteFunc(scan.Changes, func(c folder.Change) bool {
		return rules.Ignores(row.Ignore, c.Path) || !c.Gone && (w.f.IsSideFile(c.Path) || !entries && folder.IsDirEntry(c.Path))
	})
	maps.DeleteFunc(scan.Skipped, func(path, _ string) bool {
		return rules.Ignores(row.Ignore, path) || rules.Ignores(row.Ignore, path+"/")
	})
	now := time.Now()
	w.seen = trackChanges(w.seen, scan.Changes, now)
	skipped := map[string]time.Time{}
	for path := range scan.Skipped {
		skipped[path] = cmp.Or(w.skipped[path], now)
	}
	w.skipped = skipped
	w.retrySooner(row)
	w.deleted = slices.DeleteFunc(w.deleted, func(at time.Time) bool { return now.Sub(at) > deletionWindow })
	due := w.r.noteChanges(w.seen, scan.Rest, due(w.seen, now, w.f.Writers), len(w.deleted))
	w.r.noteUnpublished(w.seen, scan.Skipped, w.skipped)
	busy, idle := pauses(scan.Took, scan.Notifies)
	for _, s := range w.seen {
		if !s.idle && s.refused == "" && (!s.Gone || now.Sub(s.since) < 2*stableDeleted) { // A change is pending, so scan again soon.
			idle = busy
			break
		}
	}
	w.soonest, w.latest = time.Now().Add(busy), time.Now().Add(idle)
	return due, nil
}

// retrySooner shortens the backoff of rejected changes if the library has changed, because they may be accepted now. Other
// publications are frequent, so they cause only one retry every few seconds.
func (w *watcher) retrySooner(row *fsm.Library) {
	var resting []*pendingChange
	for _, s := range w.seen {
		if s.tries > 0 {
			resting = append(resting, s)
		}
	}
	limits := max(row.Modified, row.Cleaned)
	for _, s := range resting {
		sooner := s.tried.Add(max(overdue, time.Duration(len(resting))*retryEvery))
		if limits != w.limits {
			s.again, s.tries = time.Time{}, 0
		} else if s.against != row.Latest && sooner.Before(s.again) {
			s.again = sooner
		}
	}
	w.limits, w.revision = limits, row.Latest
}

// trackChanges merges the changes that a scan found with those tracked so far, and returns the new set.
func trackChanges(before map[string]*pendingChange, found []folder.Change, now time.Time) map[string]*pendingChange {
	after := make(map[string]*pendingChange, len(found))
	for _, c := range found {
		s := before[c.Path]
		if s == nil || !s.Same(c) {
			first := now
			if s != nil && s.Gone == c.Gone && s.Base.Revision == c.Base.Revision {
				first = s.first
			}
			s = &pendingChange{Change: c, first: first, since: now}
			if why := checkName(c.Path); why != nil && !c.Gone {
				s.badName, s.refused = true, why.Error()
			}
		}
		s.scans++
		after[c.Path] = s
	}
	return after
}

// due returns the groups whose changes have all been stable for long enough. Groups that were rejected before come last, and so do
// files that have probably only been touched, because there may be thousands of either.
func due(seen map[string]*pendingChange, now time.Time, writers func(path string) folder.Writers) [][]*pendingChange {
	var changed, doubtful [][]*pendingChange
	for _, group := range groups(seen) {
		// A rejected group waits for its backoff to end, unless it has changed since.
		tried := !slices.ContainsFunc(group, func(s *pendingChange) bool { return !now.Before(s.again) || s.with != len(group) })
		switch {
		case tried || slices.ContainsFunc(group, func(s *pendingChange) bool { return !s.lasted(now, writers) }):
		case group[0].tries > 0, len(group) == 1 && group[0].NeedsHash():
			doubtful = append(doubtful, group)
		default:
			changed = append(changed, group)
		}
	}
	return append(changed, doubtful...)
}

func (s *pendingChange) lasted(now time.Time, writers func(path string) folder.Writers) bool {
	lasted, long := now.Sub(s.since), now.Sub(s.first) >= maxUnstable
	switch {
	case s.Gone:
		return s.scans > 1 && (lasted >= stableDeleted || s.movedTo != "" && lasted >= stableRenamed)
	case long && folder.IsLog(s.Path):
		return true
	case s.scans == 1 && !long:
		return false
	}
	who := writers(s.Path)
	s.open = who == folder.SomeWriters
	switch who {
	case folder.SomeWriters:
		return lasted >= stableOpen
	case folder.NoWriters:
		// Wait longer for an empty file, which is often about to be filled, and if timestamps have whole seconds, because another
		// save could get the same timestamp.
		return s.Stat.Size > 0 && cmp.Or(s.Stat.Touched, s.Stat.Changed)%int64(time.Second) != 0 || lasted >= stableUnknown
	}
	return lasted >= stableUnknown
}

// noteChanges updates r.changes after a scan and returns due without the deletions that need confirmation. rest is the number of
// unchanged files, and deleted the number of recently published deletions.
func (r *replica) noteChanges(seen map[string]*pendingChange, rest int, due [][]*pendingChange, deleted int) [][]*pendingChange {
	r.mu.Lock()
	defer r.mu.Unlock()
	c := &r.changes
	c.scans++
	c.pending, c.lost = nil, nil
	for path, s := range seen {
		if s.movedTo != "" { // Count a renamed file as remaining. Scans do not count it until the rename is published.
			rest++
		}
		switch {
		case s.survives:
		case s.Gone:
			c.lost = append(c.lost, path)
		case s.NeedsHash() && s.Was.Touched == 0: // After an upgrade every file is hashed once, and no run should wait for that.
		case !s.idle && s.refused == "":
			c.pending = append(c.pending, path)
		}
	}
	maps.DeleteFunc(c.confirmed, func(path string, _ bool) bool { return seen[path] == nil || !seen[path].Gone || seen[path].survives })
	asked := c.gone != nil
	c.gone = nil
	if n := len(c.lost) - len(c.confirmed) + deleted; len(c.lost) > len(c.confirmed) && n >= manyGone && n > rest {
		c.gone = &GoneError{n, n + rest}
		unconfirmed := func(s *pendingChange) bool { return s.Gone && !s.survives && !c.confirmed[s.Path] }
		due = slices.DeleteFunc(due, func(group []*pendingChange) bool { return slices.ContainsFunc(group, unconfirmed) })
	}
	if asked != (c.gone != nil) {
		r.notify()
	}
	return due
}

// noteUnpublished records the rejected files and counts the overdue ones. since holds the time at which each path in skipped was first
// seen.
func (r *replica) noteUnpublished(seen map[string]*pendingChange, skipped folder.Skipped, since map[string]time.Time) {
	var refused []Refused
	var late tally
	for path, why := range skipped {
		if refused = append(refused, Refused{path, why}); time.Since(since[path]) >= overdue {
			late.add(path, why)
		}
	}
	for path, s := range seen {
		if s.refused != "" && !s.Gone {
			refused = append(refused, Refused{path, s.refused})
		}
		why, limit := s.refused, overdue
		if why == "" && (s.open || s.since != s.first) {
			why, limit = "a program is still writing it", overdueOpen
		}
		if !s.idle && s.movedTo == "" && (s.refused != "" || !s.NeedsHash()) && time.Since(s.first) >= limit {
			late.add(path, why)
		}
	}
	slices.SortFunc(refused, func(a, b Refused) int { return strings.Compare(a.Path, b.Path) })
	r.mu.Lock()
	defer r.mu.Unlock()
	r.changes.refused, r.changes.unpublished = refused[:min(len(refused), maxMissing)], late
}

// begin starts publishing groups of changes while workers are available. The remaining groups are due again at the next scan.
func (w *watcher) begin(due [][]*pendingChange) error {
	if len(due) == 0 || time.Now().Before(w.next) {
		return nil
	}
	if err := w.f.Check(); errors.Is(err, folder.ErrOwnRemoved) { // The run goroutine rebuilds the folder.
		return nil
	} else if err != nil { // Without this check, an unmounted disk would delete every file.
		return err
	}
	var b batch
	bytes := int64(0)
	flush := func() {
		if full := b; len(full.all) > 0 {
			w.batches++
			w.sending.Go(func() {
				full.results, full.err = w.publish(full.work)
				w.sent <- full
			})
		}
		b, bytes = batch{}, 0
	}
	for number, group := range due {
		if slices.ContainsFunc(group, func(s *pendingChange) bool { return w.busy[s.Path] }) {
			continue
		}
		size, alone := int64(0), false
		for _, s := range group {
			size, alone = size+s.Stat.Size, alone || s.tries > 0 // Send a previously rejected group alone, so that it cannot fail others.
		}
		if alone || len(b.all)+len(group) > fsm.MaxPublished || bytes+size > sendBytes {
			flush()
		}
		if w.batches == maxBatches {
			return nil
		}
		for _, s := range group {
			w.busy[s.Path], s.group, s.with, s.against = true, number, len(group), w.revision
			b.all, b.work = append(b.all, s), append(b.work, *s)
		}
		if bytes += size; alone {
			flush()
		}
	}
	flush()
	return nil
}

// Initial and maximum backoff for a change that the library rejects.
const (
	firstBackoff = time.Minute
	maxBackoff   = time.Hour
)

// settle records the results of a finished batch.
func (w *watcher) settle(b batch) {
	w.batches--
	now := time.Now()
	refused := map[int]bool{}
	for i, s := range b.all {
		refused[s.group] = refused[s.group] || b.results[i].refused != ""
	}
	for i, s := range b.all {
		delete(w.busy, s.Path)
		s.result = b.results[i]
		switch {
		case refused[s.group]:
			s.tried, s.again = now, now.Add(min(firstBackoff<<min(s.tries, 10), maxBackoff))
			s.tries++
		case b.err == nil && s.Gone && !s.survives && !s.idle && !w.r.isConfirmed(s.Path):
			w.deleted = append(w.deleted, now)
		}
	}
	if w.pause = min(max(2*w.pause, retryEvery), time.Minute); b.err == nil {
		w.pause = 0
	}
	w.next, w.latest = now.Add(w.pause), w.soonest
	if w.ctx.Err() == nil {
		w.r.setWatchProblem(b.err)
	}
}

func (r *replica) isConfirmed(path string) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.changes.confirmed[path]
}

// publish publishes those changes that are real and still current, and returns a result for each change.
func (w *watcher) publish(all []pendingChange) ([]result, error) {
	results := make([]result, len(all))
	changes := make([]folder.Change, len(all))
	for i := range all {
		changes[i], results[i].taken = all[i].Change, all[i].taken
	}
	same, err := w.f.Verify(changes)
	if err != nil {
		return results, err
	}
	var out []proposal
	left := map[string]bool{}
	for i := range all {
		if same[all[i].Path] {
			continue
		}
		p := proposal{pendingChange: &all[i], result: &results[i]}
		ok, err := w.propose(&p)
		if err != nil {
			return results, err
		}
		if left[p.Path] = !ok; ok {
			out = append(out, p)
		}
	}
	out = without(out, left)
	if len(out) == 0 {
		return results, nil
	}
	if err := w.f.Propose(filesOf(out)); err != nil {
		return results, err
	}
	return results, w.send(out)
}

// without returns the proposals except those for paths, and except the deletions of files that were renamed to one of paths.
func without(all []proposal, paths map[string]bool) []proposal {
	return slices.DeleteFunc(slices.Clone(all), func(p proposal) bool { return paths[p.Path] || paths[p.movedTo] })
}

func filesOf(all []proposal) []folder.File {
	files := make([]folder.File, len(all))
	for i := range all {
		files[i] = all[i].file
	}
	return files
}

// proposal is a local change that has been prepared for publishing.
type proposal struct {
	*pendingChange
	*result
	file   folder.File
	change fsm.FileChange
}

// propose copies the changed file and fills in p. It returns false if the change should not be published now.
func (w *watcher) propose(p *proposal) (ok bool, err error) {
	v := w.r.libs.cfg.Node.View()
	is := v.File(w.r.id, p.Path)
	w.r.runsMu.RLock()
	written := w.r.isWritten(p.Path, nil)
	w.r.runsMu.RUnlock()
	if written || outdated(p.Base, is) {
		p.result.idle = true
		return false, nil
	}
	p.file = folder.File{Path: p.Path, Deleted: true}
	p.change = fsm.FileChange{Path: p.Path, Deleted: true, If: fsm.Absent}
	if _, there := is.Present(); there {
		p.change.If = fsm.Match(is.Modified)
	}
	if p.Gone {
		return true, nil
	}
	if p.file = p.result.taken; p.file.Path == "" || !w.f.Has(p.file.Content) {
		p.file, err = w.f.Take(w.ctx, p.Path, w.r.protect)
	}
	var full *folder.SpaceError
	switch {
	case errors.Is(err, fs.ErrNotExist), errors.Is(err, content.ErrChanged): // The next scan picks it up.
		return false, nil
	case errors.As(err, &full), errors.Is(err, fs.ErrPermission):
		p.result.refused = err.Error()
		return false, nil
	case err != nil:
		return false, err
	case p.file.Taken != p.Stat && !folder.IsLog(p.Path) && w.f.Writers(p.Path) != folder.NoWriters: // another save has begun
		w.r.release(p.file.Content)
		return false, nil
	case p.file.Content == p.Base.Content && p.file.Executable == p.Base.Executable && !p.Base.Deleted: // The change was just reverted.
		w.r.release(p.file.Content)
		return false, nil
	}
	p.result.taken = p.file
	p.change.Deleted = false
	p.change.Content, p.change.Size, p.change.Changed, p.change.Executable = fsm.Content(p.file.Content), p.file.Size, fsm.StampOf(p.file.Changed), p.file.Executable
	return true, nil
}

func checkName(path string) error {
	if err := fsm.CheckPath(path); err != nil {
		return err
	}
	if !norm.NFC.IsNormalString(path) {
		return errors.New("its name contains decomposed accents (not Unicode NFC), as written by macOS: rename it")
	}
	return nil
}

// outdated reports whether the cluster's version of a file has changed since base. If so, it wins over the local change.
func outdated(base folder.File, row *fsm.File) bool {
	is, there := row.Present()
	had := base.Path != "" && !base.Deleted
	return there != had || there && is.Revision != base.Revision
}

// release undoes protect, so that the content can be swept unless a version refers to it.
func (r *replica) release(id content.ID) {
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.uploads, id)
}

// send publishes changes atomically. If the cluster rejects them, it isolates the offending changes and publishes the rest.
func (w *watcher) send(all []proposal) error {
	r := w.r
	p := &publication{r: r}
	rand.Read(p.id[:]) //nolint:errcheck // it never fails
	for i := range all {
		p.changes = append(p.changes, all[i].change)
	}
	p.wants = wantsOf(p.changes)
	for _, want := range p.wants {
		p.bytes += want.size
	}
	out, err := p.run(w.ctx, func(ctx context.Context, is fsm.Publication) (fsm.Result, error) {
		return r.libs.cfg.Node.Propose(ctx, &fsm.PublishFound{Node: r.libs.cfg.Node.Self, Library: r.id, Publication: is})
	})
	if err != nil && p.giveUp(context.WithoutCancel(w.ctx)) { // Withdraw only if it can no longer take effect.
		if err := w.f.Withdraw(filesOf(all)); err != nil {
			return err
		}
	}
	var no *fsm.Error
	if err != nil && (!errors.As(err, &no) || no.Code == fsm.CodeState || no.Code == fsm.CodeExpired) {
		return err
	}
	if out.Revision != 0 {
		if _, err := r.viewAt(w.ctx, out.Revision); err != nil {
			return err
		}
	}
	if err == nil {
		return w.published(all, out.Revision)
	}
	return w.sendFitting(all, no)
}

func (w *watcher) published(all []proposal, revision uint64) error {
	wait, cancel := context.WithTimeout(w.ctx, stateTimeout)
	defer cancel()
	if err := w.r.waitFor(wait, revision); err != nil {
		w.r.log.Debug().Err(err).Msg("local changes were published but are not recorded in this node's index yet")
	}
	for _, p := range all {
		w.r.release(p.file.Content)
	}
	return nil
}

// sendFitting retries a rejected batch without its outdated changes, or in halves, until the rejected groups are isolated.
func (w *watcher) sendFitting(all []proposal, why *fsm.Error) error {
	v := w.r.libs.cfg.Node.View()
	row := v.LibraryByID(w.r.id)
	if row == nil || row.Mode != fsm.ModeFolder { // The watch loop handles this.
		return nil
	}
	var units [][]proposal // groups, whose members are adjacent
	late := map[string]bool{}
	for i, p := range all {
		if i == 0 || p.group != all[i-1].group {
			units = append(units, nil)
		}
		units[len(units)-1] = append(units[len(units)-1], p)
		late[p.Path] = outdated(p.Base, v.File(w.r.id, p.Path))
	}
	var parts [][]proposal
	switch current := without(all, late); {
	case len(current) < len(all):
		parts = [][]proposal{current}
	case len(units) == 1:
		w.r.log.Warn().Err(why).Str("file", all[0].Path).Msg("the library rejected a file that a user put into the folder")
		for _, p := range all {
			p.result.refused = why.Error()
			w.r.release(p.file.Content)
		}
		return nil
	default:
		if why.Code == fsm.CodeLimit { // Sort by growth, deletions first, so that as many as possible fit.
			slices.SortStableFunc(units, func(a, b []proposal) int { return cmp.Compare(growth(a), growth(b)) })
		}
		parts = [][]proposal{slices.Concat(units[:len(units)/2]...), slices.Concat(units[len(units)/2:]...)}
	}
	for _, part := range parts {
		if len(part) == 0 {
			continue
		}
		if err := w.f.Propose(filesOf(part)); err != nil { // send has withdrawn them
			return err
		}
		if err := w.send(part); err != nil {
			return err
		}
	}
	return nil
}

// growth returns by how many bytes changes make the library grow.
func growth(all []proposal) (bytes int64) {
	for _, p := range all {
		bytes += p.file.Size - p.Base.Size
	}
	return bytes
}

// requestScan makes the watcher scan the folder as soon as it can.
func (r *replica) requestScan() {
	select {
	case r.wakeWatch <- struct{}{}:
	default:
	}
}

// resolveMassDeletion applies an operator's decision on a mass deletion: it confirms the deletion, or restores the files if putBack is set.
func (r *replica) resolveMassDeletion(putBack bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	c := &r.changes
	switch {
	case c.gone == nil: // No deletion awaits confirmation.
		return
	case putBack:
		c.putBack = c.lost
	default:
		c.confirmed = map[string]bool{}
		for _, path := range c.lost {
			c.confirmed[path] = true
		}
		r.requestScan()
	}
	r.notify()
}

// bringBack arranges for follow to reinstall the deleted files that an operator wants restored.
func (r *replica) bringBack(f *folder.Folder) error {
	r.mu.Lock()
	paths := r.changes.putBack
	r.changes.putBack = nil
	r.mu.Unlock()
	if len(paths) == 0 {
		return nil
	}
	if err := f.SetComplete(0); err != nil { // Do this first, or a crash would leave the files missing.
		return err
	}
	r.setApplied(0)
	return f.Forget(paths)
}

// publishTimeout is how long a run waits for users' changes to its files to be published.
const publishTimeout = 30 * time.Second

// awaitPublished waits until all local changes to paths that satisfy matches are published, so that a run does not overwrite them.
func (r *replica) awaitPublished(ctx context.Context, matches func(path string) bool) error {
	ctx, cancel := context.WithTimeout(ctx, publishTimeout)
	defer cancel()
	r.mu.Lock()
	begin := r.changes.scans
	r.mu.Unlock()
	for {
		r.mu.Lock()
		// Wait for two scans, because the first may have started before the call.
		looked, at := r.changes.scans > begin+1, slices.IndexFunc(r.changes.pending, matches)
		path := ""
		if at >= 0 {
			path = r.changes.pending[at]
		}
		r.mu.Unlock()
		if looked && at < 0 {
			return nil
		}
		r.requestScan()
		select {
		case <-time.After(scanMin):
		case <-ctx.Done():
			return fmt.Errorf("a local change to the folder is not published yet: %s", path)
		}
	}
}
