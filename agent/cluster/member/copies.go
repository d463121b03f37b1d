package member

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/cadence"
	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/cluster/consensus"
	"github.com/ushercluster/usher/agent/cluster/consensus/disk"
	"github.com/ushercluster/usher/agent/cluster/rpc"
	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/fsm/peer"
	"github.com/ushercluster/usher/transport"
)

// ErrClone means that another running agent has this node's identity. It is permanent, because a copy that kept restarting would take
// over as soon as the original restarts.
var ErrClone = config.Permanent(errors.New("this data directory is a copy of a node that is running"))

// checkOriginal returns ErrClone if an agent with this node's certificate responds at one of the node's recorded addresses. This agent
// cannot be mistaken for it, because its port serves no protocol yet.
func (g *RollbackGuard) checkOriginal(ctx context.Context, records map[peer.ID]rpc.Boot) error {
	var addrs []string
	if own := g.View().Node(g.Self); own != nil {
		addrs = append(addrs, own.Addr)
	}
	if _, from := newestBoot(records); from != "" {
		addrs = append(addrs, records[from].Addr)
	}
	for _, addr := range slices.Compact(addrs) {
		if addr == "" || addr == g.Port.Addr().String() {
			continue
		}
		ctx, cancel := context.WithTimeout(ctx, rollbackQueryTimeout)
		conn, err := g.Port.Dial(ctx, transport.Target{ID: g.Self, Addr: addr}, transport.ProtoAPI)
		cancel()
		if err == nil {
			conn.Close()
			return fmt.Errorf("%w: %s responds at %s", ErrClone, g.Name(), addr)
		}
	}
	return nil
}

// compareHistories returns consensus.ErrForked if another node has committed a different entry than this one at the same index. This
// node must then stay out, because it would either lose its own entries or win an election and erase the other node's.
func (g *RollbackGuard) compareHistories(records map[peer.ID]rpc.Boot) error {
	for id, b := range records {
		if err := g.compareEntry(id, b.Committed); err != nil {
			return errors.Join(err, g.Stores.SetVerdict(disk.Forked))
		}
	}
	return nil
}

func (g *RollbackGuard) compareEntry(id peer.ID, theirs disk.Fingerprint) error {
	own, other := g.Stores.CommittedEntry(theirs.Index), g.View().Node(id)
	if own.Index != theirs.Index || own == theirs || other == nil {
		return nil
	}
	return fmt.Errorf("%w: the log of %s differs at index %d", consensus.ErrForked, other.Name, own.Index)
}

const watchHistoriesEvery = 5 * time.Second

// WatchHistories stops this node if its state differs from another's because their logs do. The warning about different states
// would otherwise have the operator replace the node in the minority, which is the intact one.
func (g *RollbackGuard) WatchHistories(ctx context.Context, store *consensus.Store) error {
	compared := map[peer.ID]bool{}
	for {
		select {
		case <-cadence.Next(watchHistoriesEvery):
		case <-ctx.Done():
			return nil
		}
		for _, d := range store.Differing() {
			if compared[d.Node] {
				continue
			}
			err := g.compareAt(ctx, d.Node, store.Handovers())
			if errors.Is(err, consensus.ErrForked) {
				store.StopForked(err)
				return nil
			}
			compared[d.Node] = err == nil
		}
	}
}

// compareAt compares the committed entries at some indexes with another node's.
func (g *RollbackGuard) compareAt(ctx context.Context, id peer.ID, indexes []uint64) error {
	for _, index := range indexes {
		ctx, cancel := context.WithTimeout(ctx, rollbackQueryTimeout)
		b, err := g.Calls.Boot(ctx, id, index)
		cancel()
		if err == nil {
			err = g.compareEntry(id, b.Committed)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// AnnounceFork tells other nodes if this one stops because of a fork. They would otherwise take it for failed, and advise removing the
// only intact copy.
func (g *RollbackGuard) AnnounceFork(ctx context.Context, cause error) {
	if !errors.Is(cause, consensus.ErrForked) {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, 3*rollbackQueryTimeout)
	defer cancel()
	var wg sync.WaitGroup
	for _, n := range witnesses(g.View().Nodes(), g.Self) {
		wg.Go(func() {
			if err := g.Calls.ReportFork(ctx, n.ID); err != nil {
				g.Log.Debug().Err(err).Str(logs.Peer, string(n.ID)).Msg("cannot report the fork")
			}
		})
	}
	wg.Wait()
}

// announceRollback tells every node that calls this one that it was rolled back, until stop is called. Otherwise usher recover would
// take its open port for a voter.
func (g *RollbackGuard) announceRollback() (stop func()) {
	server := &http.Server{
		ReadTimeout: rollbackQueryTimeout, WriteTimeout: rollbackQueryTimeout, ErrorLog: logs.Std(g.Log, zerolog.DebugLevel),
		Handler: http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Connection", "close")
			w.WriteHeader(http.StatusServiceUnavailable)
			// A failed write concerns only the caller.
			_ = json.NewEncoder(w).Encode(api.Problem{
				Status: http.StatusServiceUnavailable, Code: rpc.CodeRolledBack, Detail: "the data directory of " + g.Name() + " was rolled back",
			})
		}),
	}
	ln := g.Port.Listen(transport.ProtoAPI)
	var served sync.WaitGroup
	served.Go(func() { _ = server.Serve(ln) }) // it always ends with an error when it is closed
	return func() {
		server.Close()
		served.Wait()
	}
}
