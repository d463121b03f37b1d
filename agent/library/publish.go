package library

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/ushercluster/usher/agent/library/content"
	"github.com/ushercluster/usher/agent/library/folder"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// Limits for a publication.
const (
	extraReplicasTimeout = 30 * time.Second // how long to wait for further replicas once the desired number have the content
	stallTimeout         = time.Minute      // stop waiting if no replica has made progress for this long
	stageSize            = 48 << 10         // approximate size of the changes in one command, in bytes
)

// Published is the result of a publication.
type Published struct {
	Revision uint64
	Files    int
	Bytes    int64
	Nodes    []peer.ID  // nodes that have stored the content
	Copies   int        // the library's desired number of replicas
	Open     []OpenFile // files that programs hold open, which delays their installation; at most one for each node
}

// OpenFile is a file that another program holds open, which delays a publication on that node.
type OpenFile struct {
	Node peer.ID
	Path string
}

// ErrFewDisks means that fewer disks stored the files than the library's minimum.
var ErrFewDisks = errors.New("too few disks have the files")

// Progress is the download progress of the slowest replica that a publication is waiting for.
type Progress struct {
	Files, AllFiles int
	Bytes, AllBytes int64
}

// Upload stores content for a publication, which must follow within a day. size is the expected size in bytes, or -1 if it is
// unknown.
func (l *Libraries) Upload(library uint64, from io.Reader, size int64) (fsm.Content, int64, error) {
	r, err := l.awaitReplica(context.Background(), library)
	if err != nil {
		return fsm.Content{}, 0, err
	}
	f := r.folder.Load()
	if f == nil {
		return fsm.Content{}, 0, ErrNotHere
	}

	v := l.cfg.Node.View()
	limited := newQuotaReader(v, cmp.Or(v.LibraryByID(library), &fsm.Library{}), from)
	if err := limited.check(size); err != nil {
		return fsm.Content{}, 0, err
	}

	in, err := f.Create(max(size, 0))
	if err != nil {
		return fsm.Content{}, 0, err
	}
	defer in.Close()
	if err := content.Copy(in, limited); err != nil {
		return fsm.Content{}, 0, err
	}
	f.Retain(in.Named(), r.protect)
	id, n, err := in.Finish()
	return fsm.Content(id), n, err
}

// protect keeps content from being swept for uploadLife.
func (r *replica) protect(id content.ID) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.uploads[id] = r.libs.cfg.Node.Now()
}

// Open opens the given content. It first downloads the content if this node lacks it, as it may for a past version.
func (l *Libraries) Open(ctx context.Context, library uint64, id fsm.Content, size int64) (*os.File, error) {
	r, err := l.awaitReplica(ctx, library)
	if err != nil {
		return nil, err
	}
	f := r.folder.Load()
	if f == nil {
		return nil, ErrNotHere
	}

	file, err := f.Open(content.ID(id))
	if err == nil {
		return file, nil
	}

	if err := r.obtain(ctx, f, []want{{id: content.ID(id), size: size}}); err != nil {
		return nil, err
	}
	return f.Open(content.ID(id))
}

// obtain downloads the content that the folder lacks. It does not protect content, because a version usually refers to it.
func (r *replica) obtain(ctx context.Context, f *folder.Folder, all []want) error {
	return r.download(ctx, f, all, r.sources(r.libs.cfg.Node.View()), new(progress))
}

// Commit proposes the command that makes a publication take effect, on behalf of the user or run that requested it.
type Commit func(context.Context, fsm.Publication) (fsm.Result, error)

// Publish applies changes atomically once enough disks have stored their content, which must already be on this node or another
// replica. It then waits, for at most stateTimeout, until they are installed on this node.
func (l *Libraries) Publish(ctx context.Context, library uint64, changes []fsm.FileChange, commit Commit,
	onProgress func(Progress),
) (Published, error) {
	r, err := l.awaitReplica(ctx, library)
	if err != nil {
		return Published{}, err
	}
	f := r.folder.Load()
	if f == nil {
		return Published{}, ErrNotHere
	}
	p := &publication{r: r, changes: slices.Clone(changes), onProgress: onProgress}
	rand.Read(p.id[:]) //nolint:errcheck // it never fails
	wants := wantsOf(changes)
	for _, w := range wants {
		r.protect(w.id)
	}
	if err := r.obtain(ctx, f, wants); err != nil {
		return Published{}, err
	}
	if err := p.checkSizes(f); err != nil {
		return Published{}, err
	}
	p.wants = wantsOf(p.changes)
	for _, w := range p.wants {
		p.bytes += w.size
	}
	out, err := p.run(ctx, commit)
	if err != nil {
		p.giveUp(context.WithoutCancel(ctx))
		return Published{}, err
	}
	wait, cancel := context.WithTimeout(ctx, stateTimeout)
	defer cancel()
	if err := r.waitFor(wait, out.Revision); err != nil {
		r.log.Warn().Err(err).Uint64("revision", out.Revision).Msg("a publication took effect but is not installed on this node yet")
	} else {
		// The published versions now protect the content from sweeps. After a failure it stays protected, so that the caller can try
		// again.
		for _, w := range wants {
			r.release(w.id)
		}
	}
	if open := r.openFiles(func(p *pending) bool { return p.Revision == out.Revision }); len(open) > 0 {
		out.Open = append(out.Open, OpenFile{l.cfg.Node.Self, open[0]})
	}
	return out, nil
}

func wantsOf(changes []fsm.FileChange) (out []want) {
	for i := range changes {
		if !changes[i].Deleted {
			out = append(out, want{id: content.ID(changes[i].Content), size: changes[i].Size})
		}
	}
	return out
}

// checkSizes fills in missing sizes and rejects wrong ones, with which other replicas could not download the content.
func (p *publication) checkSizes(f *folder.Folder) error {
	for i := range p.changes {
		c := &p.changes[i]
		if c.Deleted {
			continue
		}
		file, err := f.Open(content.ID(c.Content))
		if err != nil {
			return err
		}
		info, err := file.Stat()
		file.Close()
		switch {
		case err != nil:
			return err
		case c.Size == 0:
			c.Size = info.Size()
		case c.Size != info.Size():
			message := fmt.Sprintf("%s: its content has %d bytes, not %d", c.Path, info.Size(), c.Size)
			return &fsm.Error{Code: fsm.CodeInvalid, Message: message}
		}
	}
	return nil
}

// publication is a publication in progress.
type publication struct {
	r          *replica
	id         fsm.PublicationID
	changes    []fsm.FileChange
	wants      []want
	bytes      int64
	open       []OpenFile // files that other nodes have reported as held open by a program
	onProgress func(Progress)
}

// run stages the changes, waits until enough disks have stored their content, and then calls commit.
func (p *publication) run(ctx context.Context, commit Commit) (Published, error) {
	revision, err := p.stage(ctx)
	if err != nil {
		return Published{}, err
	}
	row := p.r.libs.cfg.Node.View().LibraryByID(p.r.id)
	if row == nil {
		return Published{}, errors.New("the library was removed")
	}
	disks, err := p.collect(ctx, revision, row.Copies)
	if err != nil {
		return Published{}, err
	}
	if len(disks) < row.Least {
		return Published{}, fmt.Errorf("%w: %d, but library %s needs %d", ErrFewDisks, len(disks), row.Name, row.Least)
	}
	numbers := make([]uint64, len(disks))
	out := Published{Files: len(p.changes), Bytes: p.bytes, Copies: row.Copies, Open: p.open}
	for i, d := range disks {
		numbers[i] = d.number
		out.Nodes = append(out.Nodes, d.node)
	}
	result, err := commit(ctx, fsm.Publication{ID: p.id, Files: len(p.changes), Disks: numbers})
	if err == nil {
		err = result.Err()
	}
	out.Revision = result.Revision
	return out, err
}

// stage adds the changes to the cluster state as a staged publication. It returns the first revision that contains all of them.
func (p *publication) stage(ctx context.Context) (revision uint64, err error) {
	n := p.r.libs.cfg.Node
	for i, part := range parts(p.changes) {
		res, err := n.Propose(ctx, &fsm.StageFiles{Node: n.Self, Publication: p.id, Library: p.r.id, Part: i, Changes: part})
		if err == nil {
			err = res.Err()
		}
		if err != nil {
			return 0, fmt.Errorf("announce the files: %w", err)
		}
		revision = res.Revision
	}
	return revision, nil
}

// parts splits changes into chunks that each fit into one command.
func parts(all []fsm.FileChange) (out [][]fsm.FileChange) {
	begin, size := 0, 0
	for i := range all {
		n := len(all[i].Path) + 80 // 80 bytes are an estimate for the change's other fields.
		if size+n > stageSize {
			out = append(out, all[begin:i])
			begin, size = i, 0
		}
		size += n
	}
	return append(out, all[begin:])
}

// disk identifies a disk that has stored a publication's content.
type disk struct {
	node   peer.ID
	number uint64
}

// report is a replica's response to an offer: progress, success or failure.
type report struct {
	node  peer.ID
	line  offerLine
	err   error
	ended bool
}

// offerTo offers the publication to one replica and sends reports until the replica has stored the content or failed.
func (p *publication) offerTo(ctx context.Context, o offer, node peer.ID, reports chan<- report) {
	send := func(x report) {
		select {
		case reports <- x:
		case <-ctx.Done():
		}
	}
	l := p.r.libs
	var last offerLine
	var err error
	if node == l.cfg.Node.Self {
		last.Disk, err = p.r.keep(ctx, o, node, new(progress))
	} else {
		last, err = l.client.offer(ctx, node, o, func(line offerLine) { send(report{node: node, line: line}) })
	}
	last.Files, last.Bytes = len(p.wants), p.bytes
	send(report{node: node, line: last, err: err, ended: true})
}

// collect offers the publication to its recipients and returns the disks that stored it. It waits for the desired number of replicas
// as long as they make progress, and then at most 30 seconds for the rest.
func (p *publication) collect(ctx context.Context, revision uint64, copies int) ([]disk, error) {
	var offering sync.WaitGroup
	defer offering.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	l, v := p.r.libs, p.r.libs.cfg.Node.View()
	o := offer{Library: p.r.id, Publication: p.id, Revision: revision}
	reports, open := make(chan report), 0
	self, others := p.r.working(v)
	offered := map[peer.ID]bool{}
	sendOffers := func() {
		for _, node := range recipients(self, others, copies) {
			if !offered[node] {
				offered[node] = true
				open++
				offering.Go(func() { p.offerTo(ctx, o, node, reports) })
			}
		}
	}
	sendOffers()
	var disks []disk
	var errs []error
	limit := make(<-chan time.Time)
	progressOf := map[peer.ID]offerLine{}
	stalled := time.NewTimer(stallTimeout)
	defer stalled.Stop()
	renew := time.NewTicker(fsm.StagedFor / 4)
	defer renew.Stop()
	for open > 0 {
		select {
		case x := <-reports:
			if x.ended || progressOf[x.node] != x.line {
				stalled.Reset(stallTimeout)
			}
			progressOf[x.node] = x.line
			if x.line.Open != "" {
				p.open = append(p.open, OpenFile{x.node, x.line.Open})
			}
			switch {
			case !x.ended: // This is only a progress report, so the replica's result is still awaited.
			case x.err != nil:
				open--
				delete(progressOf, x.node)
				errs = append(errs, x.err)
				p.r.log.Warn().Err(x.err).Str("node_name", nameOf(v, x.node)).Msg("a replica could not store the new files yet")
				// Offer the files to another replica instead, for example to the next gateway of that site.
				others = slices.DeleteFunc(others, func(other location) bool { return other.node == x.node })
				sendOffers()
			default:
				open--
				disks = append(disks, disk{x.node, x.line.Disk})
				if len(disks) == copies {
					limit = time.After(extraReplicasTimeout)
				}
			}
			p.reportProgress(progressOf, copies)
		case <-limit:
			open = 0
		case <-stalled.C:
			open = 0
			errs = append(errs, fmt.Errorf("no replica has made progress for %s", stallTimeout))
		case <-renew.C:
			if _, err := p.renew(ctx); err != nil {
				return nil, err
			}
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		}
	}
	own := func(d disk) int { // The publisher's disk comes first.
		if d.node == l.cfg.Node.Self {
			return 0
		}
		return 1
	}
	// Replicas rely on this order to recognize their own publications; see fileOf.
	slices.SortStableFunc(disks, func(a, b disk) int { return own(a) - own(b) })
	if len(disks) == 0 {
		return nil, fmt.Errorf("no disk has the files: %w", errors.Join(errs...))
	}
	return disks[:min(len(disks), fsm.MaxCopies)], nil
}

// renew keeps the staged publication from expiring.
func (p *publication) renew(ctx context.Context) (fsm.Result, error) {
	n := p.r.libs.cfg.Node
	return n.Propose(ctx, &fsm.StageFiles{Node: n.Self, Publication: p.id, Library: p.r.id, Changes: parts(p.changes)[0]})
}

// reportProgress reports the progress of the slowest replica that the publication still needs.
func (p *publication) reportProgress(progressOf map[peer.ID]offerLine, copies int) {
	if p.onProgress == nil {
		return
	}
	var bytes []int64
	var files []int
	for _, line := range progressOf {
		bytes, files = append(bytes, line.Bytes), append(files, line.Files)
	}
	slices.Sort(bytes)
	slices.Sort(files)
	at := max(0, len(bytes)-copies)
	if len(bytes) > 0 {
		p.onProgress(Progress{Files: files[at], AllFiles: len(p.wants), Bytes: bytes[at], AllBytes: p.bytes})
	}
}

// giveUp asks the cluster to discard the staged publication. It returns true if the cluster has done so, which means that the publication
// can no longer take effect.
func (p *publication) giveUp(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, retryEvery)
	defer cancel()
	n := p.r.libs.cfg.Node
	if _, err := n.Propose(ctx, &fsm.UnstageFiles{Node: n.Self, Publication: p.id}); err != nil {
		p.r.log.Debug().Err(err).Msg("cannot unstage a publication; it has either taken effect or will expire in an hour")
		return false
	}
	return true
}

func nameOf(v fsm.View, id peer.ID) string {
	if n := v.Node(id); n != nil {
		return n.Name
	}
	return string(id)
}

// republishLost runs after the cluster state was restored from a backup. It republishes the versions that this folder has and the
// restored state lacks. A file whose version is superseded (see newerThanState) is instead marked to be set aside.
func (r *replica) republishLost(ctx context.Context, f *folder.Folder) error {
	v := r.libs.cfg.Node.View()
	row := v.LibraryByID(r.id)
	if row == nil {
		return nil
	}
	var found []folder.File
	var replaced []string
	for after := ""; ; {
		all, err := f.Files(after, folder.MaxPut)
		if err != nil {
			return err
		}
		if len(all) == 0 {
			break
		}
		after = all[len(all)-1].Path
		for _, file := range all {
			switch _, is := newerThanState(v, row, file); is {
			case lostInRestore:
				found = append(found, file)
			case superseded:
				replaced = append(replaced, file.Path)
			}
		}
	}
	if err := f.Disown(replaced); err != nil {
		return err
	}
	for some := range slices.Chunk(found, fsm.MaxPublished) {
		if err := r.publishFound(ctx, f, some, false); err != nil {
			return fmt.Errorf("republish the files missing from the restored state: %w", err)
		}
	}
	return nil
}

// publishFound republishes the versions in found that the state still lacks. Other replicas do the same concurrently, so after one
// rejection it checks again and retries. After a second rejection it bisects the list to find the rejected files, which are set
// aside.
func (r *replica) publishFound(ctx context.Context, f *folder.Folder, found []folder.File, refused bool) error {
	v := r.libs.cfg.Node.View()
	row := v.LibraryByID(r.id)
	if row == nil {
		return nil
	}
	p := &publication{r: r}
	var lacked []folder.File
	for _, file := range found {
		c, is := newerThanState(v, row, file)
		// A version that was overwritten locally is skipped, because its content is gone.
		if is == lostInRestore && (file.Deleted || f.Has(file.Content)) {
			p.changes, lacked = append(p.changes, c), append(lacked, file)
		}
	}
	if len(lacked) == 0 {
		return nil
	}
	rand.Read(p.id[:]) //nolint:errcheck // it never fails
	out, err := p.run(ctx, func(ctx context.Context, is fsm.Publication) (fsm.Result, error) {
		return r.libs.cfg.Node.Propose(ctx, &fsm.PublishFound{Node: r.libs.cfg.Node.Self, Library: r.id, Publication: is})
	})
	if err != nil {
		p.giveUp(context.WithoutCancel(ctx))
	}
	// The cluster has decided on the publication. Wait until this node's state includes that decision, because a retry reads the state.
	if out.Revision != 0 {
		if _, err := r.viewAt(ctx, out.Revision); err != nil {
			return err
		}
	}
	var no *fsm.Error
	switch {
	case err == nil:
		return nil
	// The files themselves were not rejected, so splitting the list would not help.
	case out.Revision == 0 || !errors.As(err, &no) || no.Code == fsm.CodeState || no.Code == fsm.CodeExpired:
		return err
	case !refused:
		return r.publishFound(ctx, f, lacked, true)
	case len(lacked) > 1:
		half := len(lacked) / 2
		if err := r.publishFound(ctx, f, lacked[:half], true); err != nil {
			return err
		}
		return r.publishFound(ctx, f, lacked[half:], true)
	}
	r.log.Warn().Err(err).Str("file", lacked[0].Path).Msg("cannot republish a version that is missing from the restored state; " +
		"setting it aside")
	return f.Disown([]string{lacked[0].Path})
}

// restoreStatus says how a local version relates to a cluster state that was restored from a backup.
type restoreStatus int

const (
	known         restoreStatus = iota // the state has this version or a later one
	lostInRestore                      // the version was lost in the restore
	superseded                         // the version was lost in the restore, and users have published another since
)

// newerThanState compares a version in this node's folder with a cluster state that was restored from a backup. If the version was
// published after the backup and must be published again, it returns lostInRestore and the change that does so. With the statuses known
// and superseded, the change is empty. If replicas hold different lost versions of a file, the newest wins, but none replaces a version
// that a user has published since the restore.
func newerThanState(v fsm.View, row *fsm.Library, file folder.File) (fsm.FileChange, restoreStatus) {
	// The version is in the backup, or was published after the restore, so the restore has not lost it.
	if file.Revision <= row.Until || file.Revision >= row.Restored {
		return fsm.FileChange{}, known
	}
	is := v.FileInAnyCase(row.ID(), file.Path)
	now, there := is.Present()
	sameContent := there && now.Content == fsm.Content(file.Content)
	isOlder := now.Revision <= row.Restored || now.Was != 0 && now.Was < file.Revision
	lacksTime := isOlder && now.Changed != modifiedStamp(file)
	needsTouch := sameContent && lacksTime && is.Path == file.Path
	// A user's touch since the restore does not count, because it must not outrank lost content.
	changedSince := now.Origin() > row.Restored || now.Revision > row.Restored && now.Was != 0
	orderIsUnknown := now.Was == 0 || now.Was == file.Revision
	switch {
	// The state already agrees with this disk.
	case !there && file.Deleted, sameContent && !needsTouch:
		return fsm.FileChange{}, known
	// The file may have been deleted since the restore and its row purged, so it must not be brought back.
	case is == nil && row.Cleaned > row.Restored:
		return fsm.FileChange{}, superseded
	// A user has published another version since the restore. Only republished versions have Was. If it is equal, Folder.Follow has
	// lost the order of the two versions, so this one may be the newer.
	case changedSince && orderIsUnknown && !file.Deleted:
		return fsm.FileChange{}, superseded
	// A user's version outranks the lost deletion, or another replica has republished a version that is at least as new.
	case changedSince && (now.Was == 0 || now.Was >= file.Revision):
		return fsm.FileChange{}, known
	}
	c := fsm.FileChange{
		Path: file.Path, Deleted: file.Deleted, Executable: file.Executable, Content: fsm.Content(file.Content), Size: file.Size,
		Changed: fsm.StampOf(file.Changed), If: fsm.Absent, Was: file.Revision,
	}
	if there {
		c.If = fsm.Match(is.Modified)
	}
	if file.Deleted {
		c.Content, c.Size, c.Changed, c.Executable = fsm.Content{}, 0, 0, false
	}
	return c, lostInRestore
}
