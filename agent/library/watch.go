package library

import (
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

	"github.com/ushercluster/usher/agent/content"
	"github.com/ushercluster/usher/agent/library/folder"
	"github.com/ushercluster/usher/agent/rules"
	"github.com/ushercluster/usher/fsm"
)

// To the folders of a library of mode folder people may write. What they do is published, and the cluster still decides: a
// change of a file that others have changed meanwhile comes too late, and the file is set aside when their version comes.
//
// One goroutine looks at the folder and decides what is due. Others copy and publish it, so that a large file holds up neither
// small ones nor the next look; they report to the first one, which alone keeps the books.

// How long a change has to last until it is published.
const (
	quiet   = 5 * time.Second  // of a file of which the system does not tell whether somebody writes it
	quieter = 5 * time.Minute  // of one that somebody has open, as some programs keep what they have saved
	goneFor = 10 * time.Second // of a deletion: many programs save by deleting and renaming

	restless = time.Minute // of a file that changes all the time: it is published when nobody has it open
)

// How often a folder is looked at.
const (
	lookLeast = 250 * time.Millisecond
	lookShare = 100 // a look takes at most this part of the time
)

// Many deletions are carried out only if somebody says so: when they are so many, and more than the files that are left.
const (
	manyGone  = 20
	goneCount = 10 * time.Minute // for how long deletions count that were published
)

// GoneError means that somebody has to say whether files that are gone from the folder shall be deleted.
type GoneError struct{ Gone, Files int }

func (e *GoneError) Error() string {
	return fmt.Sprintf("%d of %d files are gone from the folder: usher library confirm deletes them in the library, too, and with --put-back brings them back", e.Gone, e.Files)
}

// Refused is a file in the folder that the library does not take.
type Refused struct{ Path, Why string }

// changes are what a copy knows of what people do to its folder. Those who ask for a look use look, the rest is guarded by
// replica.mu.
type changes struct {
	look      chan struct{}
	looks     int
	pending   []string // files that are not published yet
	refused   []Refused
	err       error // why the folder cannot be looked at, or its changes not be published
	gone      *GoneError
	lost      []string        // deletions that are not published
	confirmed map[string]bool // those of them that an operator wants
	putBack   []string        // those that shall come back
}

// sighting is a change that is seen.
type sighting struct {
	folder.Change
	first time.Time // when the file was seen to differ
	since time.Time // when it was seen so
	looks int
	result
	again time.Time // when it is tried again
	tries int
}

// result is what became of an attempt to publish a change.
type result struct {
	idle    bool        // it is not to be published now
	refused string      // why the library does not take it
	taken   folder.File // its copy, for the next attempt
}

// watcher publishes what people write to one folder.
type watcher struct {
	r       *replica
	f       *folder.Folder
	from    *folder.Watcher
	seen    map[string]*sighting
	deleted []time.Time // deletions that were published of late, and nobody had confirmed
	full    time.Time   // until when there is no use in second copies: there was no room

	ctx     context.Context // of those who publish
	cancel  context.CancelFunc
	sending sync.WaitGroup
	sent    chan batch
	busy    map[string]bool // paths that are being published
	batches int
	pause   time.Duration // after a failure
	next    time.Time     // when publishing goes on after it
}

// batch are changes that are published together.
type batch struct {
	all     []*sighting
	work    []sighting // copies, for who publishes them
	results []result
	err     error
}

// Bounds of what is published at the same time.
const (
	maxBatches = 4
	sendBytes  = 64 << 20 // of several files together
)

// watch publishes what people write to the folder, while the library is of that mode.
func (r *replica) watch(ctx context.Context) {
	var w *watcher
	stop := func() {
		if w != nil {
			w.cancel()
			w.sending.Wait()
			w = nil
		}
	}
	defer stop()
	for pause := lookLeast; ; {
		var sent chan batch
		if w != nil {
			sent = w.sent
		}
		select {
		case <-time.After(pause):
		case <-r.changes.look:
		case b := <-sent:
			w.settle(b)
			continue
		case <-ctx.Done():
			return
		}
		f := r.settled.Load()
		if f == nil || f != r.folder.Load() || !r.shared.Load() {
			stop()
			pause = retryEvery
			r.noteChanges(nil, 0, nil, 0)
			r.setWatchProblem(nil)
			continue
		}
		if w == nil || w.f != f {
			stop()
			w = newWatcher(ctx, r, f)
		}
		var err error
		if pause, err = w.step(); err != nil {
			pause = retryEvery
			r.setWatchProblem(err)
		}
	}
}

func newWatcher(ctx context.Context, r *replica, f *folder.Folder) *watcher {
	w := &watcher{r: r, f: f, seen: map[string]*sighting{}, sent: make(chan batch, maxBatches), busy: map[string]bool{}}
	w.ctx, w.cancel = context.WithCancel(ctx)
	return w
}

// step looks once, begins to publish, and returns when to look again.
func (w *watcher) step() (pause time.Duration, err error) {
	if w.from == nil {
		from, err := w.f.Watch()
		if err != nil {
			return 0, err
		}
		w.from = from
	}
	began := time.Now()
	due, err := w.look()
	if err != nil {
		w.from = nil // it may have missed something
		return 0, err
	}
	took := time.Since(began)
	pause = max(lookLeast, lookShare*took)
	for _, s := range w.seen {
		if !s.Gone && !s.idle && s.refused == "" { // somebody waits for it
			pause = max(lookLeast, 10*took)
			break
		}
	}
	if err := w.begin(due); err != nil || time.Now().Before(w.full) {
		return pause, err
	}
	more, err := w.hold()
	if more {
		pause = lookLeast
	}
	return pause, err
}

// hold keeps second copies, as long as there is room.
func (w *watcher) hold() (more bool, err error) {
	more, err = w.from.Hold()
	var full *folder.SpaceError
	if errors.As(err, &full) {
		w.full = time.Now().Add(sweepEvery)
		w.r.log.Warn().Err(err).Msg("there is no room for second copies: when somebody writes to a file, this node loses its last version")
		return false, nil
	}
	return more, err
}

// watchNotice is the key of the notice about what people do.
func (r *replica) watchNotice() string { return "folder of library " + r.name }

// setWatchProblem tells operators. The copy itself is as good as any: this is no problem of it.
func (r *replica) setWatchProblem(err error) {
	if err != nil {
		err = fmt.Errorf("what people have written to the folder is not published yet: %w", err)
	}
	r.mu.Lock()
	r.changes.err = err
	r.mu.Unlock()
	r.tellWatchProblem()
}

// watchProblem is what keeps changes from being published; nil: nothing.
func (r *replica) watchProblem() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.changes.gone != nil {
		return r.changes.gone
	}
	return r.changes.err
}

func (r *replica) tellWatchProblem() {
	n := r.all.cfg.Node
	if err := r.watchProblem(); err != nil {
		n.Notices.Keep(r.watchNotice(), fmt.Sprintf("library %s: %v", r.name, err), n.Now())
	} else {
		n.Notices.Clear(r.watchNotice())
	}
}

// look finds changes, and returns those that have lasted.
func (w *watcher) look() ([]*sighting, error) {
	look, err := w.from.Look(w.ctx)
	if err != nil {
		return nil, err
	}
	if row := w.r.all.cfg.Node.View().LibraryByID(w.r.id); row != nil {
		look.Changes = slices.DeleteFunc(look.Changes, func(c folder.Change) bool { return rules.Ignores(row.Ignore, c.Path) })
	}
	now := time.Now()
	w.seen = see(w.seen, look.Changes, now)
	w.deleted = slices.DeleteFunc(w.deleted, func(at time.Time) bool { return now.Sub(at) > goneCount })
	due := w.r.noteChanges(w.seen, look.Rest, due(w.seen, now, w.f.Writers), len(w.deleted))
	w.r.noteOdd(look.Odd)
	w.r.tellWatchProblem()
	return due, nil
}

// see brings what is known of changes up to date.
func see(before map[string]*sighting, found []folder.Change, now time.Time) map[string]*sighting {
	after := make(map[string]*sighting, len(found))
	for _, c := range found {
		s := before[c.Path]
		if s == nil || !s.Same(c) {
			first := now
			if s != nil && s.Gone == c.Gone && s.Base.Revision == c.Base.Revision {
				first = s.first
			}
			s = &sighting{Change: c, first: first, since: now}
		}
		s.looks++
		after[c.Path] = s
	}
	return after
}

// due are the changes that have lasted, sorted by path.
func due(seen map[string]*sighting, now time.Time, writers func(path string) folder.Writers) (out []*sighting) {
	for _, s := range seen {
		lasting := s.looks > 1 || !s.Gone && now.Sub(s.first) >= restless
		if lasting && !now.Before(s.again) && s.lasted(now, writers) {
			out = append(out, s)
		}
	}
	slices.SortFunc(out, func(a, b *sighting) int { return strings.Compare(a.Path, b.Path) })
	return out
}

func (s *sighting) lasted(now time.Time, writers func(path string) folder.Writers) bool {
	lasted := now.Sub(s.since)
	if s.Gone {
		return lasted >= goneFor
	}
	switch writers(s.Path) {
	case folder.SomeWriters:
		return lasted >= quieter
	case folder.NoWriters:
		// An empty file is often a beginning. Where times are whole seconds, the next save may have the same.
		return s.Stat.Size > 0 && s.Stat.Changed%int64(time.Second) != 0 || lasted >= quiet
	}
	return lasted >= quiet
}

// noteChanges tells others of the changes, and leaves out deletions that somebody has to confirm. deleted were published of
// late.
func (r *replica) noteChanges(seen map[string]*sighting, rest int, due []*sighting, deleted int) []*sighting {
	r.mu.Lock()
	defer r.mu.Unlock()
	c := &r.changes
	c.looks++
	c.pending, c.refused, c.lost = nil, nil, nil
	for path, s := range seen {
		switch {
		case s.Gone:
			c.lost = append(c.lost, path)
		case s.idle:
		case s.refused != "":
			c.refused = append(c.refused, Refused{path, s.refused})
		default:
			c.pending = append(c.pending, path)
		}
	}
	maps.DeleteFunc(c.confirmed, func(path string, _ bool) bool { return seen[path] == nil || !seen[path].Gone })
	c.gone = nil
	if n := len(c.lost) - len(c.confirmed) + deleted; len(c.lost) > len(c.confirmed) && n >= manyGone && n > rest {
		c.gone = &GoneError{n, n + rest}
		due = slices.DeleteFunc(due, func(s *sighting) bool { return s.Gone && !c.confirmed[s.Path] })
	}
	return due
}

// noteOdd names places that cannot be carried.
func (r *replica) noteOdd(odd folder.Odd) {
	r.mu.Lock()
	defer r.mu.Unlock()
	c := &r.changes
	for path, why := range odd {
		c.refused = append(c.refused, Refused{path, why})
	}
	slices.SortFunc(c.refused, func(a, b Refused) int { return strings.Compare(a.Path, b.Path) })
	c.refused = c.refused[:min(len(c.refused), maxMissing)]
}

// begin has changes published, as far as there is a hand free. The rest is due again at the next look.
func (w *watcher) begin(due []*sighting) error {
	if len(due) == 0 || time.Now().Before(w.next) {
		return nil
	}
	if err := w.f.Check(); err != nil { // else an unmounted disk would delete everything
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
	for _, s := range due {
		if w.busy[s.Path] {
			continue
		}
		if alone := s.tries > 0; alone || len(b.all) == fsm.MaxPublished || len(b.all) > 0 && bytes+s.Stat.Size > sendBytes { // what was refused would take others with it
			flush()
		}
		if w.batches == maxBatches {
			return nil
		}
		w.busy[s.Path] = true
		b.all, b.work, bytes = append(b.all, s), append(b.work, *s), bytes+s.Stat.Size
		if s.tries > 0 {
			flush()
		}
	}
	flush()
	return nil
}

// A change that the library does not take is tried again after a while.
const (
	refuseFor  = time.Minute
	refuseMost = time.Hour
)

// settle notes what became of a batch.
func (w *watcher) settle(b batch) {
	w.batches--
	now := time.Now()
	for i, s := range b.all {
		delete(w.busy, s.Path)
		s.result = b.results[i]
		switch {
		case s.refused != "":
			s.again = now.Add(min(refuseFor<<min(s.tries, 10), refuseMost))
			s.tries++
		case b.err == nil && s.Gone && !s.idle && !w.r.isConfirmed(s.Path):
			w.deleted = append(w.deleted, now)
		}
	}
	if w.pause = min(max(2*w.pause, retryEvery), time.Minute); b.err == nil {
		w.pause = 0
	}
	w.next = now.Add(w.pause)
	if w.ctx.Err() == nil {
		w.r.setWatchProblem(b.err)
	}
}

func (r *replica) isConfirmed(path string) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.changes.confirmed[path]
}

// publish publishes changes, as far as they are the library's.
func (w *watcher) publish(all []sighting) ([]result, error) {
	results := make([]result, len(all))
	var out []proposal
	var files []folder.File
	for i := range all {
		results[i].taken = all[i].taken
		p := proposal{sighting: &all[i], result: &results[i]}
		ok, err := w.propose(&p)
		if err != nil {
			return results, err
		}
		if ok {
			out, files = append(out, p), append(files, p.file)
		}
	}
	if len(out) == 0 {
		return results, nil
	}
	if err := w.f.Propose(files); err != nil {
		return results, err
	}
	return results, w.send(out)
}

// proposal is a change on its way to the cluster.
type proposal struct {
	*sighting
	*result
	file   folder.File
	change fsm.FileChange
}

// propose copies what was written, unless it is not to be published now.
func (w *watcher) propose(p *proposal) (ok bool, err error) {
	v := w.r.all.cfg.Node.View()
	is := v.File(w.r.id, p.Path)
	w.r.writing.RLock()
	written := w.r.isWritten(p.Path, nil)
	w.r.writing.RUnlock()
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
	if why := unfitName(p.Path); why != nil {
		p.result.refused = why.Error()
		return false, nil
	}
	if p.file = p.result.taken; p.file.Path == "" || !w.f.Has(p.file.Content) {
		p.file, err = w.f.Take(w.ctx, p.Path, w.r.protect)
	}
	var full *folder.SpaceError
	switch {
	case errors.Is(err, fs.ErrNotExist), errors.Is(err, content.ErrChanged): // it is seen anew
		return false, nil
	case errors.As(err, &full), errors.Is(err, fs.ErrPermission):
		p.result.refused = err.Error()
		return false, nil
	case err != nil:
		return false, err
	case (p.file.Size != p.Stat.Size || p.file.Changed.UnixNano() != p.Stat.Changed) && w.f.Writers(p.Path) != folder.NoWriters: // another save has begun
		w.r.release(p.file.Content)
		return false, nil
	case p.file.Content == p.Base.Content && p.file.Executable == p.Base.Executable && !p.Base.Deleted: // touched alone
		w.r.release(p.file.Content)
		return false, w.f.Agree(p.file)
	}
	p.result.taken = p.file
	p.change.Deleted = false
	p.change.Content, p.change.Size, p.change.Changed, p.change.Executable = fsm.Content(p.file.Content), p.file.Size, fsm.StampOf(p.file.Changed), p.file.Executable
	return true, nil
}

func unfitName(path string) error {
	if err := fsm.CheckPath(path); err != nil {
		return err
	}
	if !norm.NFC.IsNormalString(path) {
		return errors.New("its name has accents as characters of their own, as macOS writes them: rename it")
	}
	return nil
}

// outdated reports whether the cluster has changed a file since the disk agreed with it on base: its version comes first.
func outdated(base folder.File, row *fsm.File) bool {
	is, there := row.Present()
	had := base.Path != "" && !base.Deleted
	return there != had || there && is.Revision != base.Revision
}

// release lets copies go that were made for a publication, unless a version needs them.
func (r *replica) release(id content.ID) {
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.uploads, id)
}

// send publishes changes together. When the cluster refuses them, those are singled out that it does not take.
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
		return r.all.cfg.Node.Propose(ctx, &fsm.PublishFound{Node: r.all.cfg.Node.Self, Library: r.id, Publication: is})
	})
	if err != nil && p.giveUp(context.WithoutCancel(w.ctx)) { // else it may still take effect
		files := make([]folder.File, len(all))
		for i := range all {
			files[i] = all[i].file
		}
		if err := w.f.Withdraw(files); err != nil {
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
		w.r.log.Debug().Err(err).Msg("what people have written is published, and not adopted here yet")
	}
	for _, p := range all {
		w.r.release(p.file.Content)
	}
	return nil
}

// sendFitting publishes what the cluster does take of changes that it has refused together.
func (w *watcher) sendFitting(all []proposal, why *fsm.Error) error {
	v := w.r.all.cfg.Node.View()
	row := v.LibraryByID(w.r.id)
	if row == nil || row.Mode != fsm.ModeFolder { // the next look sees it
		return nil
	}
	var parts [][]proposal
	switch current := slices.DeleteFunc(slices.Clone(all), func(p proposal) bool { return outdated(p.Base, v.File(w.r.id, p.Path)) }); {
	case len(current) < len(all):
		parts = [][]proposal{current}
	case len(all) == 1:
		w.r.log.Warn().Err(why).Str("file", all[0].Path).Msg("a file that somebody has put into the folder cannot be in the library")
		all[0].result.refused = why.Error()
		w.r.release(all[0].file.Content)
		return nil
	case why.Code == fsm.CodeLimit: // as many as fit, the smallest first; deletions make room
		slices.SortStableFunc(current, func(a, b proposal) int { return int(min(max(a.file.Size-b.file.Size, -1), 1)) })
		parts = [][]proposal{current[:len(current)/2], current[len(current)/2:]}
	default:
		parts = [][]proposal{all[:len(all)/2], all[len(all)/2:]}
	}
	for _, part := range parts {
		if len(part) > 0 {
			if err := w.send(part); err != nil {
				return err
			}
		}
	}
	return nil
}

// answerGone does what an operator wants with many files that are gone.
func (r *replica) answerGone(putBack bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	c := &r.changes
	switch {
	case c.gone == nil: // they are there again
		return
	case putBack:
		c.putBack = c.lost
	default:
		c.confirmed = map[string]bool{}
		for _, path := range c.lost {
			c.confirmed[path] = true
		}
	}
	r.notify()
}

// bringBack has files put in place again that people have deleted.
func (r *replica) bringBack(f *folder.Folder) error {
	r.mu.Lock()
	paths := r.changes.putBack
	r.changes.putBack = nil
	r.mu.Unlock()
	if len(paths) == 0 {
		return nil
	}
	if err := f.SetComplete(0); err != nil { // first: else a crash would leave them away
		return err
	}
	r.setApplied(0)
	return f.Forget(paths)
}

// publishPatience is how long a run waits for what people have written to its files.
const publishPatience = 30 * time.Second

// awaitPublished waits until what people have written to some files is published: else a run would write over it.
func (r *replica) awaitPublished(ctx context.Context, fits func(path string) bool) error {
	ctx, cancel := context.WithTimeout(ctx, publishPatience)
	defer cancel()
	r.mu.Lock()
	begin := r.changes.looks
	r.mu.Unlock()
	for {
		r.mu.Lock()
		looked, at := r.changes.looks > begin+1, slices.IndexFunc(r.changes.pending, fits) // one look may have been under way
		path := ""
		if at >= 0 {
			path = r.changes.pending[at]
		}
		r.mu.Unlock()
		if looked && at < 0 {
			return nil
		}
		select {
		case r.changes.look <- struct{}{}:
		default:
		}
		select {
		case <-time.After(lookLeast):
		case <-ctx.Done():
			return fmt.Errorf("what somebody has written to the folder is not published yet: %s", path)
		}
	}
}
