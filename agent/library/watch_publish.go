package library

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"io/fs"
	"maps"
	"slices"
	"time"

	"golang.org/x/text/unicode/norm"

	"github.com/ushercluster/usher/agent/library/content"
	"github.com/ushercluster/usher/agent/library/folder"
	"github.com/ushercluster/usher/fsm"
)

// result is the outcome of an attempt to publish a change.
type result struct {
	idle    bool        // skipped, because the cluster has a newer version
	refused string      // why the library rejects the change
	needs   int64       // if it is refused for lack of space on this disk, the bytes that its copy needs
	noSpace string      // refused, if that is so for any change of its group
	taken   folder.File // the file's copy, which the next attempt reuses
	spoiled bool        // a program wrote to the file during the copy
	stored  bool        // a new copy is on the disk
}

// batch is a set of changes that are published together.
type batch struct {
	all     []*pendingChange
	work    []pendingChange // copies of the changes in the field all, owned by the worker
	results []result
	err     error
}

// Limits for concurrent publishing.
const (
	maxBatches = 4
	sendBytes  = 64 << 20 // maximum size of a batch that holds several groups
)

// begin starts publishing groups of changes while workers are available. The remaining groups are due again at the next scan.
func (w *watcher) begin(due [][]*pendingChange) error {
	if len(due) == 0 || time.Now().Before(w.next) {
		return nil
	}
	// .usher was removed. Publish nothing until the run goroutine has rebuilt the folder.
	if err := w.f.Check(); errors.Is(err, folder.ErrOwnRemoved) {
		return nil
	} else if err != nil {
		// Without this check, an unmounted disk would be published as the deletion of every file.
		return err
	}
	var b batch
	bytes := int64(0)
	flush := func() {
		if full := b; len(full.all) > 0 {
			w.batches++
			w.noteSending()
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
			w.f.ShareChange(&s.Change)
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
	refused, added, noSpace := map[int]bool{}, map[int]int{}, map[int]string{}
	for i, s := range b.all {
		if b.results[i].needs > 0 {
			noSpace[s.group] = b.results[i].refused
		}
		refused[s.group] = refused[s.group] || b.results[i].refused != ""
		if s.survives {
			added[s.group]-- // The file's new name is no new file.
		} else if s.isNew() && !folder.IsDirEntry(s.Path) {
			added[s.group]++
		}
	}
	for i, s := range b.all {
		delete(w.busy, s.Path)
		s.result = b.results[i]
		s.noSpace = noSpace[s.group]
		// The file may have changed meanwhile, and then another pendingChange tracks it.
		// Back off if a copy was wasted, so that a busy file does not keep the disk busy too.
		if is := w.seen[s.Path]; is != nil && (s.spoiled || s.stored && (b.err != nil || refused[s.group])) {
			backoff := min(scanMin<<min(is.wasted.copies, 10), maxUnstable)
			is.wasted = waste{is.wasted.copies + 1, now.Add(backoff), is.wasted.stored || s.stored}
		}
		switch {
		case refused[s.group]:
			s.tried, s.again = now, now.Add(min(firstBackoff<<min(s.tries, 10), maxBackoff))
			s.tries++
		// Count the deletion toward manyGone, so that deleting files one at a time needs confirmation too, unless a new file
		// has taken its place.
		case b.err == nil && s.Gone && !s.survives && !s.isExempt() && !s.idle && !w.r.isConfirmed(s.Path):
			if added[s.group]--; added[s.group] < 0 {
				w.deleted = append(w.deleted, now)
			}
		}
	}
	w.noteSending()
	if w.pause = min(max(2*w.pause, retryEvery), time.Minute); b.err == nil {
		w.pause = 0
	}
	w.next, w.latest = now.Add(w.pause), w.soonest
	if w.ctx.Err() == nil {
		w.r.setWatchProblem(b.err)
	}
}

// publish publishes those changes that are real and still current, and returns a result for each change.
func (w *watcher) publish(all []pendingChange) ([]result, error) {
	results := make([]result, len(all))
	var changes []folder.Change
	for i := range all {
		results[i].taken = all[i].taken
		// A large file with a new modification time has probably changed, so it is hashed only once, while it is copied. After a refusal,
		// for example for lack of space, hashing it in place may still show that there is nothing to publish.
		if all[i].Stat.Size <= content.BlockSize || all[i].NeedsHash() || all[i].tries > 0 {
			changes = append(changes, all[i].Change)
		}
	}
	defer func() { // From here on, a copy is needed only if the cluster state refers to it.
		for i := range results {
			w.r.release(results[i].taken.Content)
		}
	}()
	same, touched, err := w.f.Verify(changes)
	if err != nil {
		return results, err
	}
	var out []proposal
	left, incomplete := map[string]bool{}, map[int]bool{}
	for i := range all {
		if same[all[i].Path] {
			continue
		}
		if file, ok := touched[all[i].Path]; ok {
			results[i].taken = file
		}
		p := proposal{pendingChange: &all[i], result: &results[i]}
		ok, err := w.propose(&p)
		if err != nil {
			return results, err
		}
		if left[p.Path] = !ok; ok {
			out = append(out, p)
		}
		incomplete[p.group] = incomplete[p.group] || results[i].spoiled || results[i].refused != ""
	}
	out = slices.DeleteFunc(without(out, left), func(p proposal) bool { return incomplete[p.group] })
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
	if outdated(p.Base, is) {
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
	p.file, err = w.take(p)
	var full *folder.SpaceError
	switch {
	case errors.Is(err, fs.ErrNotExist): // The file has been deleted since the scan. The next scan finds that deletion.
		return false, nil
	case errors.Is(err, content.ErrChanged), errors.Is(err, folder.ErrJournal):
		p.result.spoiled = true
		return false, nil
	case errors.As(err, &full):
		p.result.refused, p.result.needs = err.Error(), max(full.Size, p.Stat.Size)
		return false, nil
	case errors.Is(err, fs.ErrPermission):
		p.result.refused = "the agent's user cannot read it: " + w.f.AccessAdvice(p.Path)
		return false, nil
	case err != nil:
		return false, err
	case p.file.Taken != p.Stat && !p.file.Closed && !folder.IsLog(p.Path) && w.f.Writers(p.Path) != folder.NoWriters:
		p.result.spoiled = true // A program has begun to save the file again, so the copy may be incomplete.
		w.r.release(p.file.Content)
		return false, nil
	// For example, the file has just been changed back to the published version.
	case isUnchanged(w.f, p.file, p.Base, p.Was):
		w.r.release(p.file.Content)
		return false, w.f.Agree(p.file)
	// Two nodes have touched the file. Installing the other's version shows which time is later.
	case is != nil && is.Modified != p.Base.Revision && sameContent(p.file, p.Base):
		w.r.release(p.file.Content)
		p.result.idle = true
		return false, nil
	}
	p.result.taken = p.file
	p.change.Deleted = false
	p.change.Content, p.change.Size = fsm.Content(p.file.Content), p.file.Size
	p.change.Changed, p.change.Executable = modifiedStamp(p.file), p.file.Executable
	return true, nil
}

// noteSending tells runs which paths are being published.
func (w *watcher) noteSending() {
	w.r.mu.Lock()
	defer w.r.mu.Unlock()
	w.r.changes.sending = slices.Collect(maps.Keys(w.busy))
}

// isUnchanged reports whether a copied file is still the version base, whose file had the metadata was.
func isUnchanged(f *folder.Folder, taken, base folder.File, was folder.Stat) bool {
	return sameContent(taken, base) && !f.IsTouched(base, was, taken.Taken)
}

// sameContent reports whether a file differs from a version at most in its time.
func sameContent(file, base folder.File) bool {
	return file.Content == base.Content && file.Executable == base.Executable && !base.Deleted
}

// take returns the copy that an earlier attempt has left, or makes a new one.
func (w *watcher) take(p *proposal) (folder.File, error) {
	if old := p.result.taken; old.Path != "" {
		w.f.Retain(old.Content, w.r.protect)
		if w.f.Has(old.Content) {
			return old, nil
		}
		w.r.release(old.Content)
	}
	take := w.f.Take
	if p.wasted.copies > 0 { // TakeBusy delays other programs, so use it only after a copy of this file has been wasted.
		take = w.f.TakeBusy
	}
	file, err := take(w.ctx, p.Path, w.r.protect)
	// An earlier, wasted copy is still on the disk. Sweep now, or a busy file would pile up copies.
	if p.result.stored = err == nil; p.result.stored && p.wasted.stored {
		w.r.sweepDue.Store(true)
		w.r.notify()
	}
	return file, err
}

// checkName fails if a library cannot have a file with this path.
func checkName(path string) error {
	if err := fsm.CheckPath(path); err != nil {
		return err
	}
	if !norm.NFC.IsNormalString(path) {
		return errors.New("its name contains decomposed accents (not Unicode NFC), as written by macOS: rename it")
	}
	return nil
}

// outdated reports whether the cluster's version of a file has changed since base in more than its time. If so, it wins over the local
// change.
func outdated(base folder.File, row *fsm.File) bool {
	is, there := row.Present()
	had := base.Path != "" && !base.Deleted
	onlyTouched := is.Continues(base.Revision) && is.Content == fsm.Content(base.Content)
	replaced := is.Revision != base.Revision && !onlyTouched
	return there != had || there && replaced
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
	out, err := p.run(w.ctx, w.commit(all))
	// Withdraw the proposals only if the failed publication can no longer take effect.
	if err != nil && p.giveUp(context.WithoutCancel(w.ctx)) {
		if err := w.f.Withdraw(filesOf(all)); err != nil {
			return err
		}
	}
	var no *fsm.Error
	// The files themselves were not rejected, so splitting the batch would not help.
	if err != nil && (!errors.As(err, &no) || no.Code == fsm.CodeState || no.Code == fsm.CodeExpired) {
		return err
	}
	if out.Revision != 0 {
		if _, err := r.viewAt(w.ctx, out.Revision); err != nil {
			return err
		}
	}
	if err == nil {
		w.awaitRecorded(out.Revision)
		return nil
	}
	return w.sendFitting(all, no)
}

// awaitRecorded waits until this node has applied its own publication.
func (w *watcher) awaitRecorded(revision uint64) {
	wait, cancel := context.WithTimeout(w.ctx, stateTimeout)
	defer cancel()
	if err := w.r.waitFor(wait, revision); err != nil {
		w.r.log.Debug().Err(err).Msg("local changes were published but are not recorded in this node's index yet")
	}
}

// sendFitting retries a rejected batch without its outdated changes, or in halves, until the rejected groups are isolated.
func (w *watcher) sendFitting(all []proposal, why *fsm.Error) error {
	v := w.r.libs.cfg.Node.View()
	row := v.LibraryByID(w.r.id)
	if row == nil || row.Mode != fsm.ModeFolder { // The library is no longer a shared folder, which the watch loop will notice.
		return nil
	}
	var units [][]proposal // the proposals, split by group; the members of a group are adjacent in all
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
	case len(current) < len(all): // Another node has changed some of the files first, so send only the others.
		parts = [][]proposal{current}
	case len(units) == 1:
		w.r.log.Warn().Err(why).Str("file", all[0].Path).Msg("the library rejected a file that a user put into the folder")
		for _, p := range all {
			p.result.refused = why.Error()
		}
		if why.Code == fsm.CodeExists { // Two new names differ only in case. Now that one is published, a whole scan may escape the other.
			w.r.requestScan()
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
		if err := w.f.Propose(filesOf(part)); err != nil { // The failed call of send has withdrawn these proposals, so record them again.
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
