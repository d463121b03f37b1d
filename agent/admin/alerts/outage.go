package alerts

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/ushercluster/usher/agent/admin/fanout"
	"github.com/ushercluster/usher/agent/admin/overview"
	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/durable"
	"github.com/ushercluster/usher/fsm"
)

const (
	outageAfter  = 30 * time.Second
	longElection = 15 * time.Second
	keepers      = 3 // number of nodes that keep the record of an outage; the first of them notifies the receivers
	reportPath   = "/v1/internal/alerts"
)

// report holds the warnings and the outage that only one node knows of.
type report struct {
	api.Meta
	Warnings []api.Warning `json:"warnings,omitempty"`
	Quorum   bool          `json:"quorum"`
	Outage   fsm.Alert     `json:"outage,omitzero"`
	Elapsed  time.Duration `json:"elapsed,omitempty"` // time since the outage began; unlike a timestamp, it needs no synchronized clocks
}

func (h *Service) report() report {
	s := h.Overview.State(h.Backend.View())
	out := report{Warnings: s.LocalWarnings(), Quorum: s.Raft.Quorum}
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.outage.Key != "" && (out.Quorum || !h.restored) {
		out.Outage, out.Elapsed = h.outage, time.Duration(s.Now-h.outage.Since)
	}
	return out
}

// liveNodes returns this node and those that gossip sees, in an order on which all nodes agree.
func liveNodes(s overview.State) (out []api.Ref) {
	for _, n := range s.View.Nodes() {
		if n.ID == s.Self || s.Peers.Of(n.ID).Status.Running() {
			out = append(out, api.Ref{ID: n.ID, Name: n.Name})
		}
	}
	return out
}

// poll asks the given nodes for their reports. The result is keyed by node name, and omits the nodes that did not respond.
func (h *Service) poll(ctx context.Context, nodes []api.Ref) map[string]report {
	out := map[string]report{}
	fanout.Each(ctx, nodes, func(ctx context.Context, n api.Ref) {
		var r report
		if n.ID == h.Backend.ID() {
			r = h.report()
		} else if h.Peers.Call(ctx, n.ID, http.MethodGet, reportPath, nil, &r) != nil {
			return
		}
		h.mu.Lock()
		defer h.mu.Unlock()
		// If this node had a leader throughout the outage, the reporting node was merely cut off, which node_failed has already
		// reported. Then only the receivers that were told of the outage need to learn of its end.
		r.Outage.OnlyTold = time.Since(h.contact) < longElection && time.Since(h.steady) > r.Elapsed-longElection
		out[n.Name] = r
	})
	return out
}

// Watch notifies the receivers if this node's part of the cluster has no leader. It runs on every node until ctx ends.
func (h *Service) Watch(ctx context.Context) error {
	h.restore()
	var wg sync.WaitGroup
	senders := lanes{}
	// without is the time without a quorum. It is counted in ticks, so that the time during which the machine was suspended is not
	// mistaken for an outage.
	var without time.Duration
	every(ctx, tick, func() {
		v := h.Backend.View()
		if h.Backend.Raft().Quorum {
			without = 0
			h.noteQuorum(v)
		} else if without += tick; without > outageAfter && len(v.ActiveReceivers()) > 0 && h.agreeOnOutage(ctx, h.Overview.State(v)) {
			senders.start(&wg, v.Receivers(), func(name string, l *lane) { h.announce(ctx, v, v.Receiver(name), l) })
		}
	})
	wg.Wait()
	return nil
}

// noteQuorum records that this node is in contact with a leader now. It discards this node's record of a lost quorum once the
// replicated state has an alert for that outage, or if there are no receivers to notify.
func (h *Service) noteQuorum(v fsm.View) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if time.Since(h.contact) >= longElection {
		h.steady = time.Now()
	}
	h.contact = time.Now()
	if h.outage.Key != "" && v.Cluster() != nil && (len(v.Receivers()) == 0 || openAlerts(v)[h.outage.Key] != nil) {
		h.keep(fsm.Alert{})
	}
}

// agreeOnOutage runs while this node has no leader. The first few live nodes each keep a record of the outage. If this node is one of
// them, it merges their records into its own. It reports whether this node must notify the receivers, which is the job of the first
// of those nodes that responds, unless the warning is silenced.
func (h *Service) agreeOnOutage(ctx context.Context, s overview.State) (sends bool) {
	nodes := liveNodes(s)
	nodes = nodes[:min(len(nodes), keepers)]
	rank := slices.IndexFunc(nodes, func(n api.Ref) bool { return n.ID == s.Self })
	if rank < 0 {
		return false
	}
	reports := h.poll(ctx, nodes)
	h.mu.Lock()
	defer h.mu.Unlock()
	outage := h.outage
	// After a restart, the saved outage may have ended while this node was down, so this may be a new one. Notify all receivers
	// again, because a duplicate is better than silence.
	if h.restored {
		outage.Told = nil
	}
	for _, r := range reports {
		switch {
		// The other node has a leader, which will report this node as unreachable, so this node sends nothing.
		case r.Quorum:
			return false
		case r.Outage.Since > outage.Since:
			outage = r.Outage
		case r.Outage.Since == outage.Since:
			outage.Told = union(outage.Told, r.Outage.Told)
		}
	}
	// The first keeper that responds is the sender, so that receivers get one message.
	sends = !slices.ContainsFunc(nodes[:rank], func(n api.Ref) bool { _, responded := reports[n.Name]; return responded })
	if sends && outage.Key == "" {
		outage = newOutage(s, s.Now.Add(-time.Since(h.contact)))
	}
	h.keep(outage)
	return sends && s.View.Silence(api.WarnNoQuorum, s.Now) == nil
}

func newOutage(s overview.State, since fsm.Stamp) fsm.Alert {
	text := "no quorum: node " + rest.RefOf(s.View, s.Self).Name + " has no contact with a central node"
	var missing []string
	for _, id := range s.Raft.Voters {
		if id != s.Self && !s.Alive(id) {
			missing = append(missing, rest.RefOf(s.View, id).Name)
		}
	}
	slices.Sort(missing)
	if len(missing) > 0 {
		text += ", and cannot reach " + strings.Join(missing, ", ")
	}
	a := alertOf(overview.ClusterWarning(api.WarnNoQuorum, "see docs/operate/runbook.md#there-is-no-central-node", "%s", text)[0])
	a.Key, a.Since = fmt.Sprintf("%s/%d", a.Key, since), since
	return a
}

// announce tells the receiver r that the cluster has lost its quorum. It does nothing if r has already been told, if r's filters
// exclude the alert, or if the next attempt is not due yet.
func (h *Service) announce(ctx context.Context, v fsm.View, r *fsm.Receiver, l *lane) {
	h.mu.Lock()
	a := h.outage
	h.mu.Unlock()
	due := a.Key != "" && !slices.Contains(a.Told, r.Name) && wants(r, &a) && !time.Now().Before(l.next)
	if !due || h.attempt(ctx, v, r, l, []change{{Alert: &a}}) != "" {
		return
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.outage.Key == a.Key {
		a.Told = union(h.outage.Told, []string{r.Name})
		h.keep(a)
	}
}

// keep replaces this node's record of a lost quorum with the given alert. It also saves the record to disk, because nodes are often
// restarted to regain the quorum. An empty alert deletes the record. h.mu must be held.
func (h *Service) keep(a fsm.Alert) {
	same := a.Key == h.outage.Key && slices.Equal(a.Told, h.outage.Told)
	if h.outage, h.restored = a, false; same {
		return
	}
	b, err := json.Marshal(a)
	if a.Key == "" {
		err = durable.Remove(h.OutageFile)
	} else if err == nil {
		err = durable.WriteFile(h.OutageFile, b)
	}
	if err != nil {
		h.Log.Warn().Err(err).Msg("cannot save the record of a lost quorum")
	}
}

func (h *Service) restore() {
	h.mu.Lock()
	defer h.mu.Unlock()
	b, err := os.ReadFile(h.OutageFile)
	if err == nil {
		err = json.Unmarshal(b, &h.outage)
	}
	if h.restored = err == nil; err != nil && !errors.Is(err, fs.ErrNotExist) {
		h.Log.Warn().Err(err).Msg("cannot read the record of a lost quorum, so its end may not be reported")
	}
}
