package agent

import (
	"context"
	"fmt"
	"slices"

	"github.com/ushercluster/usher/agent/base/excerpt"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// This file delays services until the replicated state is fit for them. See docs/dev/state.md.

// whenOpen delays a service until the door has a state to serve from, which implies fsm.StartLevel. Before that, the state is empty or
// a part of the cluster's history, and acting on it could delete or overwrite what the current state keeps.
func (r *running) whenOpen(s service) service { return after(r.projection.Opened(), s) }

// atStartLevel delays a service until the cached or the live state has fsm.StartLevel. Only package fsm knows the rules of lower levels.
func (r *running) atStartLevel(s service) service { return after(r.hasStartLevel, s) }

func after(event <-chan struct{}, s service) service {
	return func(ctx context.Context) error {
		select {
		case <-event:
			return s(ctx)
		case <-ctx.Done():
			return nil
		}
	}
}

// awaitStartLevel closes r.hasStartLevel when the state has reached fsm.StartLevel. Until then, it says what the cluster waits for, in
// the log and in this node's status.
func (a *Agent) awaitStartLevel(ctx context.Context, r *running) error {
	const about = "feature level"
	n, said := a.node, ""

	for v := n.View(); v.FeatureLevel() < fsm.StartLevel; v = n.View() {
		// A node without a cache replays the history, whose old levels say nothing about the cluster of today.
		self := v.Node(n.Self)
		isPresent := r.store.HadCache() || self != nil && self.Boot >= a.guard.Boot.Number

		if text := startLevelText(v.FeatureLevel(), v.Nodes(), n.Self); isPresent && text != said {
			said = text
			n.Log.Warn().Str("reason", text).Msg("waiting for the cluster's feature level to rise")
			n.Notices.KeepCritical(about, text, n.Now())
		}

		select {
		case <-v.Newer():
		case <-ctx.Done():
			return nil
		}
	}

	n.Notices.Clear(about)
	close(r.hasStartLevel)
	return nil
}

// startLevelText says what keeps a cluster at a level below fsm.StartLevel, and what the operator can do about it.
func startLevelText(level uint32, nodes []*fsm.Node, self peer.ID) string {
	// Without a quorum, this node cannot record its own level, so its row may be outdated.
	var missing []string
	for _, n := range nodes {
		if n.Class == peer.ClassServer && n.ID != self && n.FeatureLevel < fsm.StartLevel {
			missing = append(missing, n.Name)
		}
	}
	slices.Sort(missing)

	text := fmt.Sprintf("this node serves no users until the feature level has risen from %d to %d; ", level, fsm.StartLevel)
	if len(missing) == 0 {
		return text + "that waits for the central node to save a snapshot, and usher status on that node says if it cannot"
	}
	return text + "that waits for " + excerpt.List(missing, 10, ", ") +
		"; start each with this version, or run usher node remove if its machine is gone"
}
