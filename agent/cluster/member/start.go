package member

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	mathrand "math/rand/v2"
	"path/filepath"
	"sync"
	"time"

	"github.com/ushercluster/usher/agent/base/durable"
	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/cluster/consensus"
	"github.com/ushercluster/usher/agent/cluster/consensus/disk"
	"github.com/ushercluster/usher/agent/cluster/rpc"
	"github.com/ushercluster/usher/agent/cluster/setup"
	"github.com/ushercluster/usher/agent/node"
	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/agent/node/datadir"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
	"github.com/ushercluster/usher/transport"
)

// A virtual machine that is reset to an old snapshot comes back with an old Raft log and vote. It could vote twice in one term and
// has lost entries that it acknowledged, so it must not act as a voter. To detect this, each start gets a number and a nonce, which
// are stored both locally and in the node table. Before Raft is opened, the other nodes are queried for their record. On a
// mismatch, the leader removes this node from Raft, the old log is moved aside, and the node replicates the state again from
// scratch. state.cache is checked too: it reveals that raft/ alone was rolled back or deleted, even if no other node responds.
//
// The verdict is stored, because a later start may find no node that knows better, and a majority of such nodes would form a quorum.
// copies.go has the checks for a clone and for a cluster that has forked.
//
// A corrupt log is handled differently: disk.Open rejects it, and an operator decides what to do.

const (
	rollbackQueryTimeout = time.Second // for querying the other nodes in parallel
	rollbackWitnesses    = 16          // nodes queried at most, because each costs a handshake and all nodes may start at once
	giveUpVoteTimeout    = 15 * time.Second
)

// ErrRolledBack means that the cluster has recorded a later start of this node than its data directory has. At the next start, the
// node moves its old state aside and replicates the state from the cluster.
var ErrRolledBack = errors.New("this data directory was rolled back")

// RollbackGuard prevents a node whose data directory was rolled back from acting as a voter.
type RollbackGuard struct {
	*node.Node
	DataDir string
	Calls   *rpc.Client
	Port    *transport.Port
	Stores  *disk.Stores // replaced by empty stores after a rollback
	Boot    disk.Boot    // the last start recorded in the stores
}

// Check detects a clone, a rollback or a fork, and then records this start. It must be called before Raft is opened.
func (g *RollbackGuard) Check(ctx context.Context) error {
	if err := g.Stores.LoadCommitted(); err != nil {
		return err
	}
	verdict, err := g.Stores.Verdict()
	if err != nil {
		return err
	}
	if verdict == disk.Forked {
		return consensus.ErrForked
	}
	records := g.query(ctx)
	if err := g.checkOriginal(ctx, records); err != nil {
		return err
	}
	if err := g.compareBoots(ctx, records, verdict == disk.Outdated); err != nil {
		return err
	}
	if err := g.compareHistories(records); err != nil {
		return err
	}
	next := disk.Boot{Number: g.Boot.Number + 1, Nonce: make([]byte, 16)}
	if _, err := rand.Read(next.Nonce); err != nil {
		return err
	}
	if err := g.Stores.SetBoot(next); err != nil { // must be durable before any other node learns of it
		return err
	}
	g.Boot = next
	return nil
}

// compareBoots compares this node's last start with the records of state.cache and the other nodes. After a rollback, it gives up
// the node's vote and moves the old state aside. known is true if an earlier start has detected the rollback.
func (g *RollbackGuard) compareBoots(ctx context.Context, records map[peer.ID]rpc.Boot, known bool) error {
	record, from := newestBoot(records)
	if own := g.cachedBoot(); own.Number > record.Number {
		record = own
	}
	switch {
	case known:
	case !g.Boot.RolledBack(record.Number, record.Nonce):
		return nil
	case from == "":
		return g.isolatedError(record)
	default:
		if err := g.Stores.SetVerdict(disk.Outdated); err != nil {
			return err
		}
	}
	g.Log.Error().Func(logs.Notify("rollback")).Uint64("recorded_start", record.Number).Uint64("own_start", g.Boot.Number).
		Msg("the data directory was rolled back; moving its state aside and replicating the state from the cluster")
	latest, err := g.giveUpVote(ctx)
	if err != nil {
		return fmt.Errorf("%w, and the other nodes have no quorum to remove this node's vote: start the other voters; if most voters "+
			"were rolled back, run usher recover on one that was not: %w", ErrRolledBack, err)
	}
	if err := g.setStateAside(); err != nil {
		return err
	}
	g.Boot.Number = max(g.Boot.Number, record.Number, latest.Number)
	return nil
}

// cachedBoot returns this node's last start according to state.cache. That is later than the stable store's record only if
// raft/ was rolled back or deleted.
func (g *RollbackGuard) cachedBoot() disk.Boot {
	n := g.View().Node(g.Self)
	if n == nil {
		return disk.Boot{}
	}
	return disk.Boot{Number: n.Boot, Nonce: n.Nonce}
}

// isolatedError returns the error for a rolled-back node that cannot reach any other node. Such a node must not continue, because it
// might vote twice in one term. It returns nil if the mismatch turns out not to be a rollback.
func (g *RollbackGuard) isolatedError(record disk.Boot) error {
	err := fmt.Errorf("%s records start %d of this node, but %s records start %d",
		datadir.Cache, record.Number, datadir.Raft, g.Boot.Number)
	for _, n := range g.View().Nodes() {
		if n.ID != g.Self {
			return fmt.Errorf("%w: %w; no other node responds, so start one of them", ErrRolledBack, err)
		}
	}
	if record.Number == g.Boot.Number {
		// Earlier versions recorded a start in two writes, first the nonce and then the number, so a crash between them causes this
		// mismatch. After a real rollback the number in raft/ would be lower, because this check runs before it is incremented.
		return nil
	}
	err = fmt.Errorf("%w: %w; there is no other node to replicate from, so restore a complete copy of the data directory",
		setup.ErrDamaged, err)
	if g.Boot.Number > 0 {
		err = fmt.Errorf("%w, or remove %s to continue with the older state", err, filepath.Join(g.DataDir, datadir.Cache))
	}
	return config.Permanent(err)
}

// witnesses returns up to rollbackWitnesses other nodes. They are random, so that the next start tries others if all are down.
func witnesses(nodes []*fsm.Node, self peer.ID) (out []*fsm.Node) {
	for _, i := range mathrand.Perm(len(nodes)) {
		if nodes[i].ID != self && len(out) < rollbackWitnesses {
			out = append(out, nodes[i])
		}
	}
	return out
}

// query asks a few other nodes what they know about this one, and returns the responses by node.
func (g *RollbackGuard) query(ctx context.Context) map[peer.ID]rpc.Boot {
	ctx, cancel := context.WithTimeout(ctx, rollbackQueryTimeout)
	defer cancel()
	var mu sync.Mutex
	var wg sync.WaitGroup
	records := map[peer.ID]rpc.Boot{}
	for _, n := range witnesses(g.View().Nodes(), g.Self) {
		wg.Go(func() {
			b, err := g.Calls.Boot(ctx, n.ID, g.Stores.Committed().Index)
			if err != nil {
				g.Log.Debug().Err(err).Str(logs.Peer, string(n.ID)).Msg("cannot ask about earlier starts")
				return
			}
			mu.Lock()
			defer mu.Unlock()
			records[n.ID] = b
		})
	}
	wg.Wait()
	return records
}

// newestBoot returns the latest of the records of this node's last start and the node that sent it, or zero values if there is none.
func newestBoot(records map[peer.ID]rpc.Boot) (newest disk.Boot, from peer.ID) {
	for id, b := range records {
		if b.Number >= newest.Number {
			newest, from = disk.Boot{Number: b.Number, Nonce: b.Nonce}, id
		}
	}
	return newest, from
}

// giveUpVote requests this node's removal from Raft, and retries until the leader has done so or the time is up. It returns the other
// nodes' record of this node's last start.
func (g *RollbackGuard) giveUpVote(ctx context.Context) (disk.Boot, error) {
	ctx, cancel := context.WithTimeout(ctx, giveUpVoteTimeout)
	defer cancel()
	defer g.announceRollback()()
	err := errors.New("no other node responds")
	for {
		if record, via := newestBoot(g.query(ctx)); via != "" {
			if err = g.Calls.RemoveFromRaft(ctx, via, ""); err == nil {
				return record, nil
			}
		}
		select {
		case <-time.After(retryVote):
		case <-ctx.Done():
			return disk.Boot{}, err
		}
	}
}

const retryVote = 250 * time.Millisecond

// setStateAside renames the old log and cache, which keeps them for inspection, and opens empty stores.
func (g *RollbackGuard) setStateAside() error {
	if err := g.Stores.Close(); err != nil {
		return err
	}
	suffix := datadir.RolledBack + g.Now().UTC().Format("20060102T150405")
	for _, name := range []string{datadir.Raft, datadir.Cache} {
		path := filepath.Join(g.DataDir, name)
		if err := durable.Rename(path, path+suffix); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("set old state aside: %w", err)
		}
	}
	stores, err := setup.OpenStores(g.DataDir, logs.For(g.Log, "raft"))
	if err != nil {
		return err
	}
	g.Stores = stores
	return nil
}

const reportRetry = time.Second

// ReportStart records this start (address, version and engines) in the replicated state and then calls ready. It retries until the
// command is committed, because a node may start while the cluster has no quorum.
func (g *RollbackGuard) ReportStart(ctx context.Context, store *consensus.Store, start *fsm.ReportNode, ready func()) error {
	n := g.Node
	report := func() error {
		res, err := n.Propose(ctx, start)
		if err != nil {
			return err
		}
		_, err = store.AwaitRevision(ctx, res.Revision)
		return err
	}
	for {
		err := report()
		switch {
		case err == nil:
			ready()
			return nil
		case fsm.IsCode(err, fsm.CodeRemoved):
			return ErrRemoved
		case fsm.IsCode(err, fsm.CodeConflict):
			err = fmt.Errorf("%w: %w", ErrRolledBack, err)
			if len(n.View().Nodes()) > 1 { // a lone node has nobody to replicate from
				err = errors.Join(err, g.Stores.SetVerdict(disk.Outdated))
			}
			return err
		case ctx.Err() != nil:
			return nil
		}
		n.Log.Debug().Err(err).Msg("cannot report this start yet")
		select {
		case <-time.After(reportRetry):
		case <-ctx.Done():
			return nil
		}
	}
}

const (
	usesEvery   = 5 * time.Minute // minimum interval between reports, and minimum lag of a recorded use that is worth updating
	usesCheck   = time.Minute
	usesTimeout = 5 * time.Second
)

// ReportTokenUses periodically records when each API token was last used on this node. Uses that have not been reported when the node
// stops are lost.
func ReportTokenUses(ctx context.Context, n *node.Node, usesOf func(fsm.View, time.Duration) []fsm.Use) error {
	t := time.NewTicker(usesCheck)
	defer t.Stop()
	var reported time.Time
	for {
		select {
		case <-t.C:
		case <-ctx.Done():
			return nil
		}
		if time.Since(reported) >= usesEvery && sendUses(ctx, n, usesOf) {
			reported = time.Now()
		}
	}
}

// sendUses sends the report if there is anything to report. It returns true if the report was accepted.
func sendUses(ctx context.Context, n *node.Node, usesOf func(fsm.View, time.Duration) []fsm.Use) bool {
	v := n.View()
	if v.Cluster() == nil || v.Cached() {
		return false
	}
	uses := usesOf(v, usesEvery)
	if len(uses) == 0 {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, usesTimeout)
	defer cancel()
	if _, err := n.Propose(ctx, &fsm.NoteUses{Node: n.Self, Uses: uses}); err != nil {
		n.Log.Debug().Err(err).Msg("cannot report token usage yet")
		return false
	}
	return true
}
