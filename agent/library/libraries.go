package library

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/ushercluster/usher/agent/base/durable"
	"github.com/ushercluster/usher/agent/library/folder"
	"github.com/ushercluster/usher/agent/node"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// Config is what Libraries need.
type Config struct {
	Node *node.Node
	// Dir is where folders are made, by the names of their libraries. Folders has those that are elsewhere: a node carries
	// their libraries in any case.
	Dir     string
	Folders map[string]string
	// Memory is a file that remembers which folders this node had, so that an unmounted disk is not taken for a new one.
	Memory string

	Dial     func(context.Context, peer.ID) (net.Conn, error) // to the listener of another agent's libraries
	Listener net.Listener
	Remote   func(net.Conn) peer.ID // the authenticated other end
	Alive    func(peer.ID) bool     // as far as gossip knows
	// Changed is called after files of a library were put in place here, or removed. It must return at once.
	Changed func(library string, paths []string)
	// InUse names documents with open sessions, as engines call them: their files are fetched first. It may be nil.
	InUse func() []string

	Registerer prometheus.Registerer
}

// Libraries are this node's copies. They are safe for concurrent use.
type Libraries struct {
	cfg     Config
	client  *client
	metrics *metrics

	mu     sync.Mutex
	copies map[uint64]*replica // by library
	adopt  map[uint64]bool     // folders that an operator confirmed

	memory sync.Mutex // held while Config.Memory is written
	disks  map[uint64]folder.Disk
}

// Open reads what the node remembers. Run does the rest.
func Open(cfg Config) (*Libraries, error) {
	l := &Libraries{
		cfg: cfg, client: newClient(cfg.Dial), metrics: newMetrics(cfg.Registerer),
		copies: map[uint64]*replica{}, disks: map[uint64]folder.Disk{}, adopt: map[uint64]bool{},
	}
	b, err := os.ReadFile(cfg.Memory)
	if errors.Is(err, fs.ErrNotExist) {
		return l, nil
	}
	var disks map[uint64][]byte
	if err == nil {
		err = json.Unmarshal(b, &disks)
	}
	if err != nil {
		cfg.Node.Log.Warn().Err(err).Str("file", cfg.Memory).Msg("it is not known which folders of libraries this node had: an unmounted disk is not recognised until the next start")
	}
	for id, disk := range disks {
		if len(disk) == len(folder.Disk{}) {
			l.disks[id] = folder.Disk(disk)
		}
	}
	return l, nil
}

// remember notes the disk of a library, and forgets it with a zero one.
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
	temp := l.cfg.Memory + ".tmp"
	f, err := os.OpenFile(temp, os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	_, err = f.Write(b)
	if err = errors.Join(err, f.Sync(), f.Close()); err != nil {
		return err
	}
	return durable.Rename(temp, l.cfg.Memory)
}

// disk is the one that this node had for a library; zero: none.
func (l *Libraries) disk(id uint64) folder.Disk {
	l.memory.Lock()
	defer l.memory.Unlock()
	return l.disks[id]
}

const (
	retryEvery = 5 * time.Second // what could not be done
	sweepEvery = 10 * time.Minute
)

// Run keeps the node's copies as the state says, until ctx ends.
func (l *Libraries) Run(ctx context.Context) error {
	defer l.client.Close()
	defer l.closeAll()
	tick := time.NewTicker(retryEvery)
	defer tick.Stop()
	for {
		v := l.cfg.Node.View()
		if !v.Cached() {
			l.follow(ctx, v)
			l.metrics.show(v.Libraries(), l.countMissing())
			l.metrics.showWarnings(v)
		}
		select {
		case <-v.Newer():
		case <-tick.C:
		case <-ctx.Done():
			return nil
		}
	}
}

// follow opens and closes copies, and tells each that there is a newer state.
func (l *Libraries) follow(ctx context.Context, v fsm.View) {
	self := v.Node(l.cfg.Node.Self)
	if self == nil {
		return
	}
	for id, r := range l.carry(ctx, v, self) { // without the lock: to end a copy takes a while
		r.retire(v.LibraryByID(id) == nil)
		if err := l.remember(id, folder.Disk{}); err != nil {
			l.cfg.Node.Log.Warn().Err(err).Msg("a library that is no longer carried is not forgotten")
		}
	}
	l.reportGone(ctx, v, self)
}

// reportGone tells the cluster of copies that this node has no more, those from before its start included. What fails is
// tried again with the next state.
func (l *Libraries) reportGone(ctx context.Context, v fsm.View, self *fsm.Node) {
	ctx, cancel := context.WithTimeout(ctx, retryEvery)
	defer cancel()
	for _, row := range v.Libraries() {
		if _, own := l.cfg.Folders[row.Name]; v.Carrier(row.ID(), self.ID) == nil || Carries(row, self, own) {
			continue
		}
		if _, err := l.cfg.Node.Propose(ctx, &fsm.ReportCarrier{Node: self.ID, Library: row.ID()}); err != nil {
			l.cfg.Node.Log.Debug().Err(err).Msg("the cluster does not know yet that this node has no copy any more")
		}
	}
}

// carry starts the copies that this node has to have, wakes them, and returns those that it has no more.
func (l *Libraries) carry(ctx context.Context, v fsm.View, self *fsm.Node) (over map[uint64]*replica) {
	l.mu.Lock()
	defer l.mu.Unlock()
	carried := map[uint64]bool{}
	for _, row := range v.Libraries() {
		dir, own := l.cfg.Folders[row.Name]
		if !Carries(row, self, own) {
			continue
		}
		if !own {
			dir = filepath.Join(l.cfg.Dir, row.Name)
		}
		carried[row.ID()] = true
		r := l.copies[row.ID()]
		if r == nil {
			r = newReplica(l, row, dir)
			l.copies[row.ID()] = r
			r.start(ctx)
		}
		r.notify()
	}
	over = map[uint64]*replica{}
	for id, r := range l.copies {
		if !carried[id] {
			delete(l.copies, id)
			over[id] = r
		}
	}
	return over
}

// Carries reports whether a node has a copy of a library: it has a folder of its own for it, or an engine and one of the
// library's tags, if there are any.
func Carries(row *fsm.Library, n *fsm.Node, own bool) bool {
	tagged := func(tag string) bool { return slices.Contains(n.Tags, tag) }
	return own || len(n.Engines) > 0 && n.Class == peer.ClassServer && (len(row.Nodes) == 0 || slices.ContainsFunc(row.Nodes, tagged))
}

func (l *Libraries) closeAll() {
	l.mu.Lock()
	all := slices.Collect(maps.Values(l.copies))
	l.mu.Unlock()
	for _, r := range all {
		r.cancel()
	}
	for _, r := range all {
		r.stop()
	}
}

// ErrNotHere means that this node does not carry the library.
var ErrNotHere = errors.New("this node has no copy of the library")

// copyOf is this node's copy of a library, with an open folder.
func (l *Libraries) copyOf(id uint64) (*replica, error) {
	l.mu.Lock()
	r := l.copies[id]
	l.mu.Unlock()
	if r == nil {
		return nil, ErrNotHere
	}
	if r.folder.Load() == nil {
		if why := r.problem(); why != "" {
			return nil, fmt.Errorf("%w: %s", ErrNotHere, why)
		}
		return nil, fmt.Errorf("%w yet", ErrNotHere)
	}
	return r, nil
}

// Confirm takes over a folder that was left alone because it might be somebody else's, or its disk not mounted; or deletes in
// the library, too, what many files are gone from the folder. With putBack these come back.
func (l *Libraries) Confirm(library string, putBack bool) error {
	row := l.cfg.Node.View().Library(library)
	if row == nil {
		return fmt.Errorf("library %s: %w", library, ErrNotHere)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	r := l.copies[row.ID()]
	if r == nil {
		return ErrNotHere
	}
	if r.folder.Load() != nil {
		r.answerGone(putBack)
		return nil
	}
	if !putBack { // else its disk would be taken for another one when it is not mounted some day
		l.adopt[row.ID()] = true
		r.notify()
	}
	return nil
}

// Status is what only this node knows of its copy.
type Status struct {
	Folder  string
	Missing []string // paths whose bytes are on their way, the first 1,000
	Aside   []folder.Aside
	Refused []Refused // files in the folder that the library does not take
	Gone    int       // files that are gone from it, and wait for Confirm
	Problem string
	Free    int64 // bytes that the disk has room for
}

const maxMissing = 1_000 // listed

// Status tells how this node's copy of a library is.
func (l *Libraries) Status(library uint64) (Status, error) {
	l.mu.Lock()
	r := l.copies[library]
	l.mu.Unlock()
	if r == nil {
		return Status{}, ErrNotHere
	}
	out := Status{Folder: r.dir, Problem: r.problem()}
	for _, file := range r.wanted() {
		if len(out.Missing) < maxMissing {
			out.Missing = append(out.Missing, file.Path)
		}
	}
	if err := r.watchProblem(); err != nil && out.Problem == "" {
		out.Problem = err.Error()
	}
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
	out.Free = f.Room()
	var err error
	out.Aside, err = f.Aside()
	return out, err
}
