package agent

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"sync"
	"time"

	"github.com/ushercluster/usher/agent/base/durable"
	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/cluster/consensus/disk"
	"github.com/ushercluster/usher/agent/cluster/rpc"
	"github.com/ushercluster/usher/agent/cluster/setup"
	"github.com/ushercluster/usher/agent/node"
	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/agent/node/datadir"
	"github.com/ushercluster/usher/fsm/peer"
)

// A virtual machine that was reset to an old snapshot brings back an old Raft log
// and vote. It would vote twice in one term and lose what it had acknowledged, so
// it must not speak as the voter that it was. Each start is therefore counted and
// marked by a nonce, here and in the node table, and before Raft is opened the other
// members are asked what they know. A mismatch: the central node takes the vote
// away, the old log is set aside, and this node follows the cluster anew. state.cache
// is asked too: it shows when raft/ alone went back, or is gone, although nobody answers.
//
// A damaged log is another matter: disk.Open refuses it, and a person decides.

const (
	rollbackAskTimeout = time.Second // for the members' answers, all at once
	giveUpVoteTimeout  = 15 * time.Second
)

// ErrRolledBack means that the cluster knows a later start of this node than its data
// directory does. The next start sets the old state aside and follows the cluster anew.
var ErrRolledBack = errors.New("this data directory was rolled back")

// rollbackGuard keeps a node whose data directory was rolled back from speaking as the voter that it
// was.
type rollbackGuard struct {
	*node.Node
	dataDir string
	calls   *rpc.Client
	stores  *disk.Stores // other ones after check, when the old ones were set aside
	boot    disk.Boot    // the last start that the stores know
}

// check asks the other members, before Raft is opened, and counts this start.
func (g *rollbackGuard) check(ctx context.Context) error {
	if err := g.compareBoots(ctx); err != nil {
		return err
	}
	next := disk.Boot{Number: g.boot.Number + 1, Nonce: make([]byte, 16)}
	if _, err := rand.Read(next.Nonce); err != nil {
		return err
	}
	if err := g.stores.SetBoot(next); err != nil { // before anybody is told of it
		return err
	}
	g.boot = next
	return nil
}

func (g *rollbackGuard) compareBoots(ctx context.Context) error {
	record, from := g.recordedBoot(ctx)
	if own := g.rememberedBoot(); own.Number > record.Number {
		record = own
	}
	if !g.boot.RolledBack(record.Number, record.Nonce) {
		return nil
	}
	if from == "" {
		return g.explainAlone(record)
	}
	g.Log.Error().Uint64("recorded_start", record.Number).Uint64("own_start", g.boot.Number).
		Msg("the data directory was rolled back; its state is set aside and this node follows the cluster anew")
	tctx, cancel := context.WithTimeout(ctx, giveUpVoteTimeout)
	defer cancel()
	if err := g.giveUpVote(tctx, from); err != nil {
		return fmt.Errorf("%w, and there is no majority without it that could take its vote: start the other servers; if there is only one, run usher recover there: %w", ErrRolledBack, err)
	}
	if err := g.setStateAside(); err != nil {
		return err
	}
	g.boot.Number = record.Number
	return nil
}

// rememberedBoot is the last start of this node that its own state.cache knows. It is
// later than that of the stable store only when raft/ was rolled back or taken away.
func (g *rollbackGuard) rememberedBoot() disk.Boot {
	n := g.View().Node(g.Self)
	if n == nil {
		return disk.Boot{}
	}
	return disk.Boot{Number: n.Boot, Nonce: n.Nonce}
}

// explainAlone is the error of a node that was rolled back and reaches no other: it must not go on, because it
// might vote a second time in one term. nil: it was not rolled back.
func (g *rollbackGuard) explainAlone(record disk.Boot) error {
	err := fmt.Errorf("%s knows start %d of this node, and %s knows start %d",
		datadir.Cache, record.Number, datadir.Raft, g.boot.Number)
	for _, n := range g.View().Nodes() {
		if n.ID != g.Self {
			return fmt.Errorf("%w: %w; no other node answers, so start one of them", ErrRolledBack, err)
		}
	}
	if record.Number == g.boot.Number {
		// Earlier versions counted a start in two writes, the nonce before the number, and a
		// crash came between them. Had raft/ gone back, its number would be lower: this is
		// looked at before a start is counted.
		return nil
	}
	err = fmt.Errorf("%w: %w; there is no other node to follow, so put a whole copy of the data directory back", setup.ErrDamaged, err)
	if g.boot.Number > 0 {
		err = fmt.Errorf("%w, or remove %s to go on with the older state", err, filepath.Join(g.dataDir, datadir.Cache))
	}
	return config.Permanent(err)
}

// recordedBoot is the newest start of this node that any member knows, and who
// knew it.
func (g *rollbackGuard) recordedBoot(ctx context.Context) (disk.Boot, peer.ID) {
	ctx, cancel := context.WithTimeout(ctx, rollbackAskTimeout)
	defer cancel()
	var mu sync.Mutex
	var newest disk.Boot
	var from peer.ID
	var wg sync.WaitGroup
	for _, n := range g.View().Nodes() {
		if n.ID == g.Self {
			continue
		}
		wg.Go(func() {
			b, err := g.calls.Boot(ctx, n.ID)
			if err != nil {
				g.Log.Debug().Err(err).Str(logs.Peer, string(n.ID)).Msg("cannot ask about earlier starts")
				return
			}
			mu.Lock()
			defer mu.Unlock()
			if b.Number >= newest.Number {
				newest, from = disk.Boot{Number: b.Number, Nonce: b.Nonce}, n.ID
			}
		})
	}
	wg.Wait()
	return newest, from
}

// giveUpVote asks until a central node has taken this node out of Raft.
func (g *rollbackGuard) giveUpVote(ctx context.Context, via peer.ID) error {
	for {
		err := g.calls.RemoveFromRaft(ctx, via, "")
		if err == nil {
			return nil
		}
		select {
		case <-time.After(retryVote):
		case <-ctx.Done():
			return errors.Join(ctx.Err(), err)
		}
	}
}

const retryVote = 250 * time.Millisecond

// setStateAside moves the old log and cache out of the way, for whoever wants to
// look at them, and opens empty stores.
func (g *rollbackGuard) setStateAside() error {
	if err := g.stores.Close(); err != nil {
		return err
	}
	suffix := datadir.RolledBack + g.Now().UTC().Format("20060102T150405")
	for _, name := range []string{datadir.Raft, datadir.Cache} {
		path := filepath.Join(g.dataDir, name)
		if err := durable.Rename(path, path+suffix); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return fmt.Errorf("set old state aside: %w", err)
		}
	}
	stores, err := setup.OpenStores(g.dataDir, logs.For(g.Log, "raft"))
	if err != nil {
		return err
	}
	g.stores = stores
	return nil
}
