package member

import (
	"context"
	"fmt"
	"time"

	"github.com/ushercluster/usher/agent/cluster/consensus"
	"github.com/ushercluster/usher/agent/node"
	"github.com/ushercluster/usher/fsm"
)

const reportRetry = time.Second

// ReportStart records this start (address, version and engines) in the replicated state and then calls ready. It retries until the
// command is committed, because a node may start while the cluster has no quorum.
func ReportStart(ctx context.Context, n *node.Node, store *consensus.Store, start *fsm.ReportNode, ready func()) error {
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
			return fmt.Errorf("%w: %w", ErrRolledBack, err)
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

// sendUses sends the report if there is anything to report, and says whether it was accepted.
func sendUses(ctx context.Context, n *node.Node, usesOf func(fsm.View, time.Duration) []fsm.Use) bool {
	v := n.View()
	if c := v.Cluster(); c == nil || v.Cached() || c.FeatureLevel < fsm.KindNoteUses.Level() {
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
