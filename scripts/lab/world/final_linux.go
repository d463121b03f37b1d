package world

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"time"

	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/api"
	raftdisk "github.com/ushercluster/usher/agent/cluster/consensus/disk"
	"github.com/ushercluster/usher/fsm"
)

// askWithin is the timeout of one request to an agent.
const askWithin = 2 * time.Second

// Stored is the state that results from replaying a node's snapshot and its entire log.
type Stored struct {
	Hashes map[uint64]string // state hashes by revision, for the last few log entries
	Last   uint64            // the final revision
}

// lastEntries is the number of final log entries after which the state is hashed. The agents are stopped one by one, so their logs
// may end at different entries.
const lastEntries = 64

// Replay reads the state from the node's disk. Its agent must not run.
func (n *Node) Replay() (_ Stored, err error) {
	s := Stored{Hashes: map[uint64]string{}}
	stores, err := raftdisk.Open(filepath.Join(n.Data(), "raft"), zerolog.Nop())
	if err != nil {
		return s, fmt.Errorf("%s: %w", n.Name, err)
	}
	defer func() { err = errors.Join(err, stores.Close()) }()
	machine := fsm.New(fsm.Options{})
	from, err := restore(stores, machine)
	if err != nil {
		return s, fmt.Errorf("%s: restore snapshot: %w", n.Name, err)
	}
	last, err := stores.Logs.LastIndex()
	if err != nil {
		return s, fmt.Errorf("%s: read the log: %w", n.Name, err)
	}
	for i := from + 1; i <= last; i++ {
		entry, err := entryAt(stores.Logs.GetLog, i)
		if err != nil {
			return s, fmt.Errorf("%s: read entry %d of the log: %w", n.Name, i, err)
		}
		if failed, ok := (fsm.Raft{FSM: machine}).Apply(entry).(error); ok {
			return s, fmt.Errorf("%s: apply entry %d: %w", n.Name, i, failed)
		}
		if i+lastEntries > last {
			v := machine.View()
			s.Hashes[v.Revision()] = v.Hash()
		}
	}
	s.Last = machine.View().Revision()
	s.Hashes[s.Last] = machine.View().Hash()
	return s, nil
}

// Stored stops all agents and replays their disks. at is the latest revision for which every node has a hash.
func (w *World) Stored(ctx context.Context) (all map[string]Stored, at uint64, err error) {
	all = map[string]Stored{}
	common := map[uint64]int{}
	for _, n := range w.Nodes {
		if err := n.Stop(ctx); err != nil {
			return nil, 0, err
		}
	}
	for _, n := range w.Nodes {
		s, err := n.Replay()
		if err != nil {
			return nil, 0, fmt.Errorf("read the state on the disk: %w", err)
		}
		all[n.Name] = s
		for revision := range s.Hashes {
			common[revision]++
		}
	}
	for revision, n := range common {
		if n == len(w.Nodes) {
			at = max(at, revision)
		}
	}
	if at == 0 {
		return nil, 0, errors.New("the states on the disks have no revision in common")
	}
	return all, at, nil
}

// entryAt reads a log entry. It is generic because this package may not import the Raft library's type.
func entryAt[T any](get func(uint64, *T) error, i uint64) (*T, error) {
	entry := new(T)
	return entry, get(i, entry)
}

// restore loads the newest snapshot, if any, and returns the index of its last entry.
func restore(stores *raftdisk.Stores, machine *fsm.FSM) (uint64, error) {
	list, err := stores.Snapshots.List()
	if err != nil || len(list) == 0 {
		return 0, err
	}
	meta, r, err := stores.Snapshots.Open(list[0].ID)
	if err != nil {
		return 0, err
	}
	if err := machine.Restore(io.NopCloser(r)); err != nil {
		return 0, errors.Join(err, r.Close())
	}
	return meta.Index, r.Close()
}

// OpenFiles lists what the descriptors of the node's agent refer to.
func (n *Node) OpenFiles() ([]string, error) {
	dir := fmt.Sprintf("/proc/%d/fd", n.PID())
	entries, err := os.ReadDir(dir)
	if err != nil {
		return nil, fmt.Errorf("list descriptors of %s: %w", n.Name, err)
	}
	var out []string
	for _, e := range entries {
		if target, err := os.Readlink(dir + "/" + e.Name()); err == nil { // otherwise it was closed meanwhile
			out = append(out, target)
		}
	}
	return out, nil
}

// Connections returns the kernel's list of the TCP connections in the node's namespace.
func (n *Node) Connections() ([]byte, error) {
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/net/tcp", n.PID()))
	if err != nil {
		return nil, fmt.Errorf("list connections of %s: %w", n.Name, err)
	}
	return text, nil
}

// Settings returns the node's local copy of all settings.
func (n *Node) Settings(ctx context.Context) (api.List[api.Setting], error) {
	return n.Client.Settings(ctx, api.Stale())
}

// Term returns the node's current Raft term.
func (n *Node) Term(ctx context.Context) (uint64, error) {
	ctx, cancel := context.WithTimeout(ctx, askWithin)
	defer cancel()
	s, err := n.Client.Status(ctx, api.Stale())
	return s.Raft.Term, err
}

// Goroutines returns the number of the agent's goroutines, without the door's idle workers.
func (n *Node) Goroutines(ctx context.Context) (int, error) {
	ctx, cancel := context.WithTimeout(ctx, askWithin)
	defer cancel()
	stacks, err := n.Client.Debug(ctx, api.DebugGoroutines)
	if err != nil {
		return 0, fmt.Errorf("ask %s for its goroutines: %w", n.Name, err)
	}
	return countGoroutines(string(stacks)), nil
}
