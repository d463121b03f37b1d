package member

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"sync"

	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/api"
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
		if own := g.Stores.CommittedEntry(b.Committed.Index); own.Index == b.Committed.Index && own != b.Committed {
			err := fmt.Errorf("%w: the log of %s differs at index %d", consensus.ErrForked, g.View().Node(id).Name, own.Index)
			return errors.Join(err, g.Stores.SetVerdict(disk.Forked))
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
