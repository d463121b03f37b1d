package library

import (
	"context"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/ushercluster/usher/agent/base/durable"
	"github.com/ushercluster/usher/agent/base/hint"
	"github.com/ushercluster/usher/agent/base/memo"
	"github.com/ushercluster/usher/agent/library/folder"
	"github.com/ushercluster/usher/agent/node"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// Config holds the dependencies and settings of Libraries.
type Config struct {
	Node *node.Node
	// Dir is the parent directory of the libraries' folders, which are named after the libraries. Folders overrides the location by
	// library name. The node always keeps a replica of a library listed there.
	Dir     string
	Folders map[string]string
	// LogDir is the parent of the folder of archived logs. Unlike Dir, it must be closed to engines.
	LogDir string
	// Memory is the path of a file that records this node's folders, so that an unmounted disk is not mistaken for a new one.
	Memory string

	Dial     func(context.Context, peer.ID) (net.Conn, error) // connects to another agent's Listener
	Listener net.Listener
	Remote   func(net.Conn) peer.ID // returns the authenticated peer
	Alive    func(peer.ID) bool     // reports whether gossip considers a node alive
	// Changed is called after files have been installed or removed on this node. It must not block.
	Changed func(library string, paths []string)
	// InUse returns the engines' names for the documents that have open sessions. Their files are downloaded first. It may be nil.
	InUse func() []string
	// AppData returns the name of the library in which the apps on this node keep their data, or "". It may be nil.
	AppData func() string
	// Note adds a remark to the output of a run that has ended without Run.Close. It may be nil.
	Note func(fence uint64, text string)

	Space      func(dir string) (free, total int64, err error) // see folder.Config.Space
	Registerer prometheus.Registerer

	locked  func(path string) bool        // test hook; see folder.Config.Locked
	writers func(*os.File) folder.Writers // test hook; see folder.Config.Writers

}

// Libraries manages this node's replicas. It is safe for concurrent use.
type Libraries struct {
	cfg     Config
	client  *client
	metrics *metrics
	served  memo.Cache // see OpenServed

	openFolder func(folder.Config) (*folder.Folder, error) // tests replace it

	mu       sync.Mutex
	replicas map[uint64]*replica // by library ID
	adopt    map[uint64]bool     // by library ID: an operator has confirmed that the refused folder may be used

	memory sync.Mutex // held while Config.Memory is written
	disks  map[uint64]folder.Disk
}

// Open creates a Libraries and loads Config.Memory. Replication starts with Run.
func Open(cfg Config) (*Libraries, error) {
	l := &Libraries{
		cfg: cfg, client: newClient(cfg.Dial), metrics: newMetrics(cfg.Registerer), openFolder: folder.Open,
		replicas: map[uint64]*replica{}, disks: map[uint64]folder.Disk{}, adopt: map[uint64]bool{},
	}
	disks, err := readMemory(cfg.Memory)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		cfg.Node.Log.Warn().Err(err).Str("file", cfg.Memory).Msg("cannot read the list of this node's library folders; " +
			"an unmounted disk will not be detected until the next start")
	}
	for id, disk := range disks {
		if len(disk) == len(folder.Disk{}) {
			l.disks[id] = folder.Disk(disk)
		}
	}
	return l, nil
}

// readMemory returns the disk IDs in the file Config.Memory, by library ID.
func readMemory(path string) (disks map[uint64][]byte, err error) {
	b, err := os.ReadFile(path)
	if err == nil {
		err = json.Unmarshal(b, &disks)
	}
	return disks, err
}

// IsRemembered reports whether dir is a folder that a node used when it last ran. memory is the path of its Config.Memory.
func IsRemembered(memory, dir string) bool {
	disks, _ := readMemory(memory) // A node that remembers nothing accepts an empty folder, and fetches the files.
	id, disk, ok := folder.DiskOf(dir)
	return ok && disk == hex.EncodeToString(disks[id])
}

// remember durably records the disk ID of a library's folder. A zero disk deletes the entry.
func (l *Libraries) remember(id uint64, disk folder.Disk) error {
	l.memory.Lock()
	defer l.memory.Unlock()
	if l.disks[id] == disk {
		return nil
	}
	if l.disks[id] = disk; disk == (folder.Disk{}) {
		delete(l.disks, id)
	}
	all := map[uint64][]byte{}
	for id, disk := range l.disks {
		all[id] = disk[:]
	}
	b, err := json.Marshal(all)
	if err != nil {
		return err
	}
	return durable.WriteFile(l.cfg.Memory, b)
}

// disk returns the recorded disk ID of a library's folder, or zero if there is none.
func (l *Libraries) disk(id uint64) folder.Disk {
	l.memory.Lock()
	defer l.memory.Unlock()
	return l.disks[id]
}

const (
	retryEvery = 5 * time.Second // delay before a failed operation is retried
	sweepEvery = 10 * time.Minute
)

// Run keeps this node's replicas in sync with the cluster state until ctx is canceled.
func (l *Libraries) Run(ctx context.Context) error {
	defer l.client.Close()
	defer l.closeAll()

	var interruptions sync.WaitGroup
	defer interruptions.Wait()
	interruptions.Go(func() { l.endInterruptions(ctx) })

	tick := time.NewTicker(retryEvery)
	defer tick.Stop()
	for {
		v := l.cfg.Node.View()
		if !v.Cached() { // The cached state of a starting node lists no files.
			l.follow(ctx, v)
			l.metrics.show(v.Libraries(), l.countMissing())
			l.metrics.showWarnings(v)
		}
		// Wait for a change that concerns the replicas, or for the next tick.
		for now, due := v, false; !due && !affectsReplicas(v, now); now = l.cfg.Node.View() {
			select {
			case <-now.Newer():
			case <-tick.C:
				due = true
			case <-ctx.Done():
				return nil
			}
		}
	}
}

// affectsReplicas reports whether the replicas must be woken for the changes between two states. Changes to seats, sign-ins, settings and
// the audit log do not count. A woken replica checks its folder with dozens of system calls, and doing that whenever a user takes a seat
// would delay the door while a node's sessions move.
func affectsReplicas(before, after fsm.View) bool {
	const tables = fsm.Everything &^ (fsm.InSeats | fsm.InSignIns | fsm.InSettings | fsm.InAudit)
	return before.Cached() != after.Cached() || before.LastChange(tables) != after.LastChange(tables)
}

// follow starts and retires replicas to match v, and notifies each of the new state.
func (l *Libraries) follow(ctx context.Context, v fsm.View) {
	self := v.Node(l.cfg.Node.Self)
	if self == nil {
		return
	}
	for id, r := range l.startReplicas(ctx, v, self) { // Retiring a replica is slow, so it happens without the lock.
		r.retire(v.LibraryByID(id) == nil)
		if err := l.remember(id, folder.Disk{}); err != nil {
			l.cfg.Node.Log.Warn().Err(err).Msg("cannot remove a retired replica from the list of this node's library folders")
		}
	}
	l.reportGone(ctx, v, self)
}

// reportGone reports the replicas that this node no longer keeps, including those dropped before it started. A failed report is
// retried with the next call.
func (l *Libraries) reportGone(ctx context.Context, v fsm.View, self *fsm.Node) {
	ctx, cancel := context.WithTimeout(ctx, retryEvery)
	defer cancel()
	for _, row := range v.Libraries() {
		if _, own := l.cfg.Folders[row.Name]; v.Carrier(row.ID(), self.ID) == nil || Carries(row, self, own) {
			continue
		}
		if _, err := l.cfg.Node.Propose(ctx, &fsm.ReportCarrier{Node: self.ID, Library: row.ID()}); err != nil {
			l.cfg.Node.Log.Debug().Err(err).Msg("cannot report that this node no longer has a replica")
		}
	}
}

// startReplicas starts the replicas that this node should keep and does not have yet, and wakes the existing ones. It removes from
// l.replicas the replicas that the node should no longer keep, and returns them by library ID.
func (l *Libraries) startReplicas(ctx context.Context, v fsm.View, self *fsm.Node) (over map[uint64]*replica) {
	l.mu.Lock()
	defer l.mu.Unlock()
	carried := map[uint64]bool{}
	for _, row := range v.Libraries() {
		dir, own := l.cfg.Folders[row.Name]
		if !Carries(row, self, own) {
			continue
		}
		if row.Mode == fsm.ModeLogs {
			dir = filepath.Join(l.cfg.LogDir, fmt.Sprintf("archive-%d", row.ID()))
		} else if !own {
			dir = filepath.Join(l.cfg.Dir, row.Name)
		}
		carried[row.ID()] = true
		r := l.replicas[row.ID()]
		if r == nil {
			r = newReplica(l, row, dir)
			l.replicas[row.ID()] = r
			r.start(ctx)
		}
		r.notify()
	}
	over = map[uint64]*replica{}
	for id, r := range l.replicas {
		if !carried[id] {
			delete(l.replicas, id)
			over[id] = r
		}
	}
	return over
}

// Carries reports whether node n should keep a replica of a library. It should if it has a folder configured for the library (own).
// Otherwise it must be of class `server`, run an engine, and have one of the library's tags, if the library lists any.
// Every node of class `server` keeps a replica of the archived logs, because a node needs a replica to publish its own logs.
func Carries(row *fsm.Library, n *fsm.Node, own bool) bool {
	if row.Mode == fsm.ModeLogs {
		return n.Class == peer.ClassServer
	}
	tagged := func(tag string) bool { return slices.Contains(n.Tags, tag) }
	eligible := len(n.Engines) > 0 && n.Class == peer.ClassServer
	return own || eligible && (len(row.Nodes) == 0 || slices.ContainsFunc(row.Nodes, tagged))
}

func (l *Libraries) closeAll() {
	l.mu.Lock()
	all := slices.Collect(maps.Values(l.replicas))
	l.mu.Unlock()
	for _, r := range all {
		r.cancel()
	}
	for _, r := range all {
		r.stop()
	}
}

// ErrNotHere means that this node has no replica of the library.
var ErrNotHere = errors.New("this node has no replica of the library")

// replicaOf returns this node's replica of a library. It fails unless the replica's folder is open.
func (l *Libraries) replicaOf(id uint64) (*replica, error) {
	l.mu.Lock()
	r := l.replicas[id]
	l.mu.Unlock()

	switch {
	case r == nil && l.shouldCarry(id):
		return nil, ErrOpening
	case r == nil:
		return nil, ErrNotHere
	case r.folder.Load() != nil:
		return r, nil
	case r.isAwaited():
		return nil, ErrOpening
	}
	return nil, fmt.Errorf("%w: %s", ErrNotHere, r.problem())
}

// Check returns an error that wraps ErrNotHere unless this node's replica of a library is open.
func (l *Libraries) Check(library uint64) error {
	_, err := l.replicaOf(library)
	return err
}

// Confirm applies an operator's decision about a folder. If the folder was refused because it seemed foreign or unmounted, Confirm
// adopts it. If a mass deletion is awaiting confirmation, Confirm publishes it, or restores the files if putBack is set.
func (l *Libraries) Confirm(library string, putBack bool) error {
	row := l.cfg.Node.View().Library(library)
	if row == nil {
		return fmt.Errorf("library %s: %w", library, ErrNotHere)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	r := l.replicas[row.ID()]
	if r == nil {
		return ErrNotHere
	}
	if r.folder.Load() != nil { // The folder was not refused, so the decision can only be about a mass deletion.
		r.resolveMassDeletion(putBack)
		return nil
	}
	if !putBack { // Adopt the folder only if the operator asks for that, because adopting skips the check for an unmounted disk.
		l.adopt[row.ID()] = true
		r.notify()
	}
	return nil
}

// Status holds the details of a replica that only its own node knows.
type Status struct {
	Folder  string
	Missing []string // the first 1,000 paths that are not installed yet
	Open    []string // files that other programs hold open, each of which delays a change
	Long    []string // on Windows, the first 1,000 paths that are too long for many programs
	Aside   []folder.Aside
	Refused []Refused // files in the folder that the library rejects
	Gone    int       // number of deleted files that await Confirm
	Problem string
	Cause   string // Problem without its advice
	Free    int64  // available disk space in bytes
}

const maxMissing = 1_000 // limit for the lists in Status

// Installed reports whether this node's folder of a library has every change up to a revision of the files with a prefix.
func (l *Libraries) Installed(library, revision uint64, prefix string) bool {
	r, err := l.replicaOf(library)
	return err == nil && r.appliedRevision() >= revision &&
		!slices.ContainsFunc(r.wanted(), func(f folder.File) bool { return strings.HasPrefix(f.Path, prefix) })
}

// Status returns the status of this node's replica of a library.
func (l *Libraries) Status(library uint64) (Status, error) {
	l.mu.Lock()
	r := l.replicas[library]
	l.mu.Unlock()
	if r == nil {
		return Status{}, ErrNotHere
	}

	r.mu.Lock()
	out := Status{Folder: r.dir, Problem: r.problemText, Cause: r.problemCause}
	r.mu.Unlock()

	for _, file := range r.wanted() {
		if len(out.Missing) < maxMissing {
			out.Missing = append(out.Missing, file.Path)
		}
	}
	if err := r.watchProblem(); err != nil && out.Problem == "" {
		out.Problem = err.Error()
		out.Cause, _, _ = hint.Split(err)
	}
	if runtime.GOOS == "windows" {
		out.Long = longPaths(l.cfg.Node.View(), library, r.dir)
	}
	out.Open = r.openFiles(func(*pending) bool { return true })
	r.mu.Lock()
	out.Refused = r.changes.refused
	if r.changes.gone != nil {
		out.Gone = r.changes.gone.Gone
	}
	r.mu.Unlock()
	f := r.folder.Load()
	if f == nil {
		return out, nil
	}
	out.Free = f.FreeSpace()
	var err error
	out.Aside, err = f.Aside()
	return out, err
}

// metrics describe the cluster's libraries as this node sees them, and the progress of its own replicas.
type metrics struct {
	files, bytes, quota, missing, warnings *prometheus.GaugeVec
	shown                                  map[string]bool
}

func newMetrics(reg prometheus.Registerer) *metrics {
	gauge := func(name, help string) *prometheus.GaugeVec {
		return prometheus.NewGaugeVec(prometheus.GaugeOpts{Name: "usher_library_" + name, Help: help}, []string{"library"})
	}
	m := &metrics{
		files:   gauge("files", "Number of files in the library, according to this node's state."),
		bytes:   gauge("bytes", "Total size of the library's files in bytes, excluding past versions."),
		quota:   gauge("quota_bytes", "The library's quota in bytes. A library without a quota has no series."),
		missing: gauge("missing_files", "Number of files missing from this node's replica."),
		warnings: gauge("copy_warnings", "Warnings about the library's replicas on all nodes: files that are unpublished, "+
			"out of date or set aside."),
		shown: map[string]bool{},
	}
	if reg != nil {
		reg.MustRegister(m.files, m.bytes, m.quota, m.missing, m.warnings)
	}
	return m
}

// show updates the gauges. It is called for each relevant change and periodically. missing holds the number of missing files for each
// local replica.
func (m *metrics) show(all []*fsm.Library, missing map[uint64]int) {
	gone := m.shown
	m.shown = map[string]bool{}
	for _, l := range all {
		m.shown[l.Name] = true
		delete(gone, l.Name)
		m.files.WithLabelValues(l.Name).Set(float64(l.Files))
		m.bytes.WithLabelValues(l.Name).Set(float64(l.Bytes))
		if l.Quota > 0 {
			m.quota.WithLabelValues(l.Name).Set(float64(l.Quota))
		} else {
			m.quota.DeleteLabelValues(l.Name)
		}
		if n, carried := missing[l.ID()]; carried {
			m.missing.WithLabelValues(l.Name).Set(float64(n))
		} else {
			m.missing.DeleteLabelValues(l.Name)
		}
	}
	for name := range gone {
		for _, v := range []*prometheus.GaugeVec{m.files, m.bytes, m.quota, m.missing, m.warnings} {
			v.DeleteLabelValues(name)
		}
	}
}

// showWarnings counts the warnings that each library's replicas have reported.
func (m *metrics) showWarnings(v fsm.View) {
	for _, l := range v.Libraries() {
		n := 0
		for _, c := range v.Carriers(l.ID()) {
			if n += len(c.Warnings()); c.Stopped() != "" {
				n++
			}
		}
		m.warnings.WithLabelValues(l.Name).Set(float64(n))
	}
}

// countMissing returns the number of missing files for each local replica.
func (l *Libraries) countMissing() map[uint64]int {
	l.mu.Lock()
	defer l.mu.Unlock()
	out := map[uint64]int{}
	for id, r := range l.replicas {
		out[id] = r.countMissing()
	}
	return out
}
