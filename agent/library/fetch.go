package library

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"math/rand/v2"
	"net/http"
	"path"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ushercluster/usher/agent/library/content"
	"github.com/ushercluster/usher/agent/library/folder"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// want identifies content that this node needs.
type want struct {
	id   content.ID
	size int64
	base content.ID // another version of the file, whose blocks may be reused; zero if there is none
}

// wantAt returns the want for a version of the file at path. Its base is the version that the folder has there.
func wantAt(f *folder.Folder, path string, id content.ID, size int64) want {
	w := want{id: id, size: size}
	if size > content.BlockSize {
		had, _ := f.Installed(path) //nolint:errcheck // without a base, the whole file is fetched
		w.base = had.Content
	}
	return w
}

// progress counts the files and bytes received. It is safe for concurrent use.
type progress struct {
	files atomic.Int64
	bytes atomic.Int64
}

func (p *progress) line() offerLine {
	return offerLine{Files: int(p.files.Load()), Bytes: p.bytes.Load()}
}

// ErrNobodyHas means that no reachable node has a file's content.
var ErrNobodyHas = errors.New("no reachable node has the file's content")

// download downloads the content that the folder lacks, trying the nodes of from in order.
func (r *replica) download(ctx context.Context, f *folder.Folder, all []want, from []peer.ID, received *progress) error {
	if len(from) == 0 {
		from = []peer.ID{""}
	}
	jobs := make(chan []want)
	var work sync.WaitGroup
	var mu sync.Mutex
	var errs []error
	for range connections {
		work.Go(func() {
			for job := range jobs {
				if err := r.downloadJob(ctx, f, job, from, received); err != nil {
					mu.Lock()
					errs = append(errs, err)
					mu.Unlock()
				}
			}
		})
	}
	for _, job := range split(missingOf(f, all)) {
		jobs <- job
	}
	close(jobs)
	work.Wait()
	return errors.Join(errs[:min(len(errs), 3)]...)
}

// missingOf returns the content that the folder lacks, without duplicates.
func missingOf(f *folder.Folder, all []want) []want {
	seen := map[content.ID]bool{}
	return slices.DeleteFunc(slices.Clone(all), func(w want) bool {
		known := seen[w.id]
		seen[w.id] = true
		return known || f.Has(w.id)
	})
}

// split divides downloads into jobs. Small files are batched, and each large file is a job of its own.
func split(all []want) (jobs [][]want) {
	var batch []want
	bytes := int64(0)
	for _, w := range all {
		if w.size > smallFile {
			jobs = append(jobs, []want{w})
			continue
		}
		if len(batch) == batchFiles || bytes+w.size > batchBytes {
			jobs, batch, bytes = append(jobs, batch), nil, 0
		}
		batch, bytes = append(batch, w), bytes+w.size
	}
	if len(batch) > 0 {
		jobs = append(jobs, batch)
	}
	return jobs
}

// downloadJob tries the nodes of from in order until the folder has all content of job.
func (r *replica) downloadJob(ctx context.Context, f *folder.Folder, job []want, from []peer.ID, received *progress) error {
	var err error
	for _, node := range from {
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		if node == "" { // download passes this placeholder if there is no source.
			break
		}
		if len(job) == 1 {
			err = r.downloadOne(ctx, f, job[0], node, received)
		} else {
			err = r.downloadSmall(ctx, f, job, node, received)
		}
		if job = missingOf(f, job); len(job) == 0 {
			return nil
		}
	}
	switch {
	case err == nil: // There is no source, or the last one lacks some of the files.
		err = ErrNobodyHas
	case ctx.Err() == nil && !isDiskError(err):
		err = fmt.Errorf("%w: %w", ErrNobodyHas, err)
	}
	return fmt.Errorf("%d files: %w", len(job), err)
}

// isDiskError reports whether err comes from storing a file locally rather than from downloading it.
func isDiskError(err error) bool {
	return errors.As(err, new(*folder.SpaceError)) || errors.As(err, new(*fs.PathError))
}

func (r *replica) downloadOne(ctx context.Context, f *folder.Folder, w want, node peer.ID, received *progress) error {
	in, err := f.Receive(ctx, w.id, w.size)
	if in == nil || err != nil {
		return err
	}
	defer in.Close()
	received.bytes.Add(in.Offset())
	if err := r.libs.client.fetch(ctx, node, r.id, in, w, func(n int) { received.bytes.Add(int64(n)) }); err != nil {
		return err
	}
	received.files.Add(1)
	return nil
}

func (r *replica) downloadSmall(ctx context.Context, f *folder.Folder, job []want, node peer.ID, received *progress) error {
	ids := make([]content.ID, len(job))
	for i, w := range job {
		ids[i] = w.id
	}
	var damaged error // One damaged file does not stop the others.
	err := r.libs.client.smallFiles(ctx, node, r.id, ids, func(id content.ID, b []byte) error {
		in, err := f.Receive(ctx, id, int64(len(b)))
		if in == nil || err != nil {
			return err
		}
		defer in.Close()
		if _, err := in.Write(b[min(in.Offset(), int64(len(b))):]); err != nil {
			return err
		}
		switch _, _, err := in.Finish(); {
		case errors.Is(err, folder.ErrDamaged):
			damaged = fmt.Errorf("fetch %s from node %s: %w", id, node, err)
			return nil
		case err != nil:
			return err
		}
		received.files.Add(1)
		received.bytes.Add(int64(len(b)))
		return nil
	})
	return errors.Join(err, damaged)
}

// sources returns the other live nodes that have a replica of the library, in random order but with this site first.
func (r *replica) sources(v fsm.View) []peer.ID {
	var out []peer.ID
	for _, c := range v.Carriers(r.id) {
		if c.Node != r.libs.cfg.Node.Self && r.libs.cfg.Alive(c.Node) {
			out = append(out, c.Node)
		}
	}
	rand.Shuffle(len(out), func(i, j int) { out[i], out[j] = out[j], out[i] })
	site := v.Node(r.libs.cfg.Node.Self).Site()
	var near, far []peer.ID
	for _, id := range out {
		if v.Node(id).Site() == site {
			near = append(near, id)
		} else {
			far = append(far, id)
		}
	}
	return append(near, far...)
}

// fetchAll downloads the content of missing versions until ctx is canceled.
func (r *replica) fetchAll(ctx context.Context) {
	var looked *folder.Folder // the folder that was last checked for missing past versions
	var nextPast time.Time
	pause := time.NewTimer(0)
	defer pause.Stop()
	for {
		select {
		case <-r.wakeFetch:
		case <-pause.C:
		case <-ctx.Done():
			return
		}
		f, all := r.folder.Load(), r.wanted()
		// Pause longer if many files are missing, because checking them is slow.
		pause.Reset(min(retryEvery+time.Duration(len(all))*time.Millisecond, time.Minute))
		if f == nil {
			continue
		}
		rest, errs := r.downloadable(f, all)
		for len(rest) > 0 { // Complete changes are installed while the next batch downloads.
			var part []folder.File
			part, rest = nextBatch(rest, r.libs.inUse())
			if wants := missingOf(f, r.stillWanted(f, part)); len(wants) > 0 {
				if err := r.fetch(ctx, f, wants); err != nil {
					r.log.Debug().Err(err).Int("files", len(wants)).Msg("some files are still missing")
					errs = append(errs, err)
				}
			}
			if ctx.Err() != nil {
				return
			}
			r.noteArrived(f, part)
		}
		r.setFetchErr(errors.Join(errs...))
		// Current versions come first, so past ones are downloaded only while nothing else is missing.
		if len(all) == 0 && r.appliedRevision() > 0 && (r.pastDue.Swap(false) || f != looked || !time.Now().Before(nextPast)) {
			looked, nextPast = f, time.Now().Add(pastEvery)
			if err := r.fetchPast(ctx, f); err != nil {
				nextPast = time.Now().Add(sweepEvery)
				r.log.Debug().Err(err).Msg("some past versions are still missing")
			}
		}
	}
}

// downloadable returns the versions that lack their content, first the publications with a document that is in use. It leaves out those
// that do not fit on the disk, and returns an error for each of them.
func (r *replica) downloadable(f *folder.Folder, all []folder.File) (out []folder.File, errs []error) {
	used, urgent := namesOf(r.libs.inUse()), map[uint64]bool{}
	lacking, wants := map[uint64][]folder.File{}, map[uint64][]want{} // by revision
	for _, file := range all {
		urgent[file.Revision] = urgent[file.Revision] || len(used) > 0 && used.has(file.Path)
		if file.Lacks {
			lacking[file.Revision] = append(lacking[file.Revision], file)
			wants[file.Revision] = append(wants[file.Revision], want{id: file.Content, size: file.Size})
		}
	}
	var later []folder.File
	for _, revision := range slices.Backward(slices.Sorted(maps.Keys(lacking))) {
		if err := checkRoom(f, wants[revision]); err != nil {
			errs = append(errs, err)
		} else if urgent[revision] {
			out = append(out, lacking[revision]...)
		} else {
			later = append(later, lacking[revision]...)
		}
	}
	return append(out, later...), errs
}

// checkRoom fails if the disk has no room for all that the folder lacks of a publication's content.
func checkRoom(f *folder.Folder, all []want) error {
	if len(all) < 2 { // Folder.Receive checks a single file.
		return nil
	}
	sizes := map[content.ID]int64{}
	for _, w := range missingOf(f, all) {
		sizes[w.id] = w.size
	}
	return f.CheckRoom(sizes)
}

// pastEvery is the interval between checks for missing past versions.
const pastEvery = time.Hour

// fetchPast downloads past versions that this disk did not store when they were published, because it is new or its node was
// unreachable. This lets them survive the loss of the disks that first stored them.
func (r *replica) fetchPast(ctx context.Context, f *folder.Folder) error {
	v := r.libs.cfg.Node.View()
	own := v.Carrier(r.id, r.libs.cfg.Node.Self)
	if own == nil {
		return ErrNotHere
	}
	var batch []want
	var errs []error
	fetch := func() (full bool) {
		wants := missingOf(f, batch)
		batch = nil
		if len(wants) == 0 {
			return false
		}
		err := r.fetch(ctx, f, wants)
		ids := make([]content.ID, len(wants))
		for i, w := range wants {
			ids[i] = w.id
		}
		if err = errors.Join(err, f.StorePast(ids)); err != nil {
			errs = append(errs, err)
		}
		return errors.As(err, new(*folder.SpaceError)) || ctx.Err() != nil
	}
	for row := range v.FilesSince(r.id, 0) {
		for _, past := range row.Versions()[1:] {
			if !past.Deleted && !slices.Contains(past.Disks, own.Number) {
				batch = append(batch, wantAt(f, row.Path, content.ID(past.Content), past.Size))
			}
		}
		if len(batch) >= batchFiles && fetch() {
			return errors.Join(errs...)
		}
	}
	fetch()
	return errors.Join(errs[:min(len(errs), 3)]...)
}

// stillWanted returns the content needed by those versions that are still missing and have not been superseded.
func (r *replica) stillWanted(f *folder.Folder, all []folder.File) (out []want) {
	r.mu.Lock()
	all = slices.DeleteFunc(slices.Clone(all), func(file folder.File) bool {
		p := r.missing[file.Path]
		return p == nil || p.Revision != file.Revision
	})
	r.mu.Unlock()
	for _, file := range all {
		out = append(out, wantAt(f, file.Path, file.Content, file.Size))
	}
	return out
}

// setFetchErr records the result of a round of downloads. It wakes the replica when failures begin or end.
func (r *replica) setFetchErr(err error) {
	if full, ok := errors.AsType[*folder.SpaceError](err); ok {
		err = WithCleanAdvice(full, r.libs.cfg.Node.View(), r.id)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if (r.fetchErr == nil) != (err == nil) {
		r.notify()
	}
	r.fetchErr = err
}

// keep downloads the content of a staged publication and stores it durably. It returns this node's disk number.
func (r *replica) keep(ctx context.Context, o offer, publisher peer.ID, received *progress) (uint64, error) {
	v, err := r.viewAt(ctx, o.Revision)
	if err != nil {
		return 0, err
	}
	changes := v.StagedChanges(o.Publication)
	if len(changes) == 0 {
		return 0, errors.New("the publication was abandoned")
	}
	f, own := r.folder.Load(), v.Carrier(r.id, r.libs.cfg.Node.Self)
	if f == nil || own == nil || folder.Disk(own.Disk) != f.Disk() {
		return 0, ErrNotHere
	}
	var wants []want
	var ids []content.ID
	for i := range changes {
		if !changes[i].Deleted {
			wants = append(wants, wantAt(f, changes[i].Path, content.ID(changes[i].Content), changes[i].Size))
			ids = append(ids, content.ID(changes[i].Content))
		}
	}
	if err := checkRoom(f, wants); err != nil {
		return 0, err
	}
	var from []peer.ID
	if publisher != r.libs.cfg.Node.Self {
		from = append(from, publisher)
	}
	var noting sync.WaitGroup
	noting.Go(func() { f.SawRevision(v.Revision()) }) //nolint:errcheck // Keep repeats it and reports the error
	defer noting.Wait()
	for try := 1; ; try++ {
		if err := r.download(ctx, f, wants, from, received); err != nil {
			return 0, err
		}
		noting.Wait()
		err := f.Keep(v.Revision(), ids...)
		if err == nil {
			return own.Number, nil
		}
		if !errors.Is(err, fs.ErrNotExist) || try == 3 { // Retry if a sweep has just removed content that it considered unused.
			return 0, err
		}
	}
}

// stateTimeout limits how long to wait for this node to catch up with a revision.
const stateTimeout = 10 * time.Second

// viewAt waits until this node's state has reached a revision, and returns that state.
func (r *replica) viewAt(ctx context.Context, revision uint64) (fsm.View, error) {
	ctx, cancel := context.WithTimeout(ctx, stateTimeout)
	defer cancel()
	for {
		v := r.libs.cfg.Node.View()
		if v.Revision() >= revision && !v.Cached() {
			return v, nil
		}
		select {
		case <-v.Newer():
		case <-ctx.Done():
			return v, fmt.Errorf("this node's state is at revision %d and has not reached revision %d", v.Revision(), revision)
		}
	}
}

// batchTarget is the target size of a download batch in bytes. After each batch, its files are installed and the documents in use
// are checked again.
const batchTarget = 256 << 20

// batchSize counts the files and bytes in a download batch.
type batchSize struct {
	files int
	bytes int64
}

// add counts a file and reports whether the batch is full. A full batch has at least one file per connection.
func (s *batchSize) add(f folder.File) (full bool) {
	s.files++
	s.bytes += f.Size
	// Large files are downloaded in parallel too, so a batch is full by size only if it has a file for each connection.
	return s.files == batchFiles || s.files >= connections && s.bytes >= batchTarget
}

// nextBatch picks the missing versions to download next: those of documents in use if there are any, otherwise the first ones. It
// may modify all.
func nextBatch(all []folder.File, inUse []string) (batch, rest []folder.File) {
	var size batchSize
	if used := namesOf(inUse); len(used) > 0 {
		picked := map[string]bool{}
		for _, f := range all {
			if !used.has(f.Path) {
				continue
			}
			batch, picked[f.Path] = append(batch, f), true
			if size.add(f) {
				break
			}
		}
		if len(batch) > 0 {
			return batch, slices.DeleteFunc(all, func(f folder.File) bool { return picked[f.Path] })
		}
	}
	for i, f := range all {
		if size.add(f) {
			return all[:i+1], all[i+1:]
		}
	}
	return all, nil
}

func (l *Libraries) inUse() []string {
	if l.cfg.InUse == nil {
		return nil
	}
	return l.cfg.InUse()
}

// documentNames is a set of case-folded base names of documents. Engines refer to a file by an absolute path, a relative path, or
// its name without the extension, so only base names are compared. Files with the same name in other directories match too.
type documentNames map[string]bool

func namesOf(documents []string) documentNames {
	out := documentNames{}
	for _, d := range documents {
		if name := d[strings.LastIndexAny(d, `/\`)+1:]; name != "" {
			out[fsm.FoldPath(name)] = true
		}
	}
	return out
}

func (n documentNames) has(file string) bool {
	name := fsm.FoldPath(path.Base(file))
	return n[name] || n[strings.TrimSuffix(name, path.Ext(name))]
}

// Missing returns those of the given content IDs that neither this node nor any responding node has. silent lists the nodes with a
// replica that did not respond, and that may therefore have the missing content.
func (l *Libraries) Missing(ctx context.Context, library uint64, all []fsm.Content,
) (missing map[fsm.Content]bool, silent []peer.ID, err error) {
	r, err := l.awaitReplica(ctx, library)
	if err != nil {
		return nil, nil, err
	}
	f := r.folder.Load()
	if f == nil {
		return nil, nil, ErrNotHere
	}
	ids := make([]content.ID, len(all))
	for i := range all {
		ids[i] = content.ID(all[i])
	}
	ids = lackedBy(f, ids)
	for _, c := range l.cfg.Node.View().Carriers(library) {
		if len(ids) == 0 || c.Node == l.cfg.Node.Self {
			continue
		}
		err := errors.New("the node is unreachable")
		if l.cfg.Alive(c.Node) {
			ids, err = l.client.lackedBy(ctx, c.Node, library, ids)
		}
		if ctx.Err() != nil {
			return nil, nil, context.Cause(ctx)
		}
		if err != nil {
			r.log.Debug().Err(err).Str("node", string(c.Node)).Msg("cannot query a node for missing files")
			silent = append(silent, c.Node)
		}
	}
	missing = map[fsm.Content]bool{}
	for _, id := range ids {
		missing[fsm.Content(id)] = true
	}
	return missing, silent, nil
}

// lackedBy returns the content IDs that the folder does not have.
func lackedBy(f *folder.Folder, ids []content.ID) []content.ID {
	return slices.DeleteFunc(slices.Clone(ids), f.Has)
}

// lackedBy returns the content IDs that another node does not have. On error it returns all of them.
func (c *client) lackedBy(ctx context.Context, node peer.ID, library uint64, ids []content.ID) ([]content.ID, error) {
	var out []content.ID
	for some := range slices.Chunk(ids, batchFiles) {
		var lacked []content.ID
		if err := c.query(ctx, node, http.MethodPost, fmt.Sprintf("/missing/%d", library), some, &lacked); err != nil {
			return ids, fmt.Errorf("query for missing files: %w", err)
		}
		out = append(out, lacked...)
	}
	return out, nil
}

func (l *Libraries) serveMissing(w http.ResponseWriter, r *http.Request) {
	library, err := strconv.ParseUint(r.PathValue("library"), 10, 64)
	var ids []content.ID
	if err == nil {
		err = json.NewDecoder(io.LimitReader(r.Body, maxRequest)).Decode(&ids)
	}
	if err != nil || len(ids) > batchFiles {
		http.Error(w, "malformed", http.StatusBadRequest)
		return
	}
	c, ok := l.admit(w, r, library)
	if !ok {
		return
	}
	f := c.folder.Load()
	if f == nil {
		http.Error(w, ErrNotHere.Error(), http.StatusNotFound)
		return
	}

	// The caller may be about to leave the cluster with past versions that this node would otherwise fetch only within the hour.
	lacked := lackedBy(f, ids)
	if len(lacked) > 0 {
		c.pastDue.Store(true)
	}
	_ = json.NewEncoder(w).Encode(lacked) // The client detects a truncated response.
}
