package alerts

import (
	"context"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ushercluster/usher/agent/admin/overview"
	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/admin/tasks"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/cadence"
	"github.com/ushercluster/usher/agent/base/excerpt"
	"github.com/ushercluster/usher/fsm"
)

const (
	pollEvery = 10 * time.Second
	// pollPerNode lengthens the polling interval in a large cluster, but not so much that idle connections close.
	pollPerNode = 40 * time.Millisecond
	maxText     = 600
	perCommand  = 12 // alerts per command; this many fit even if all have the maximum size
)

// Lead records and delivers alerts until ctx ends. It runs on the leader, and is idle while there are no receivers.
func (h *Service) Lead(ctx context.Context, propose proposeFunc) error {
	var wg sync.WaitGroup
	var reports atomic.Pointer[map[string]report]
	reports.Store(new(map[string]report))
	wg.Go(func() {
		every(ctx, pollEvery, func() {
			var all map[string]report
			if v := h.Backend.View(); len(v.Receivers()) > 0 {
				all = h.poll(ctx, liveNodes(h.Overview.State(v)))
			}
			reports.Store(&all)
			select {
			case <-time.After(time.Duration(len(all))*pollPerNode - pollEvery):
			case <-ctx.Done():
			}
		})
	})
	t, senders := tracker{}, lanes{}
	every(ctx, tick, func() {
		v := h.Backend.View()
		if len(v.ActiveReceivers()) == 0 {
			return
		}
		s, all, open := h.Overview.State(v), *reports.Load(), openAlerts(v)
		changes := t.step(s.Now, tick, sightings(s, all, open), open, func(a *fsm.Alert) bool { return isHidden(s, all, a) })
		for part := range slices.Chunk(changes, perCommand) {
			h.commit(ctx, propose, &fsm.RecordAlerts{Changes: part})
		}
		senders.start(&wg, v.Receivers(), func(name string, l *lane) { h.deliver(ctx, propose, name, l) })
	})
	wg.Wait()
	return nil
}

// commit proposes a command until it is applied or the leadership ends. It is rejected only if its receiver has been removed.
func (h *Service) commit(ctx context.Context, propose proposeFunc, cmd fsm.Command) {
	for ctx.Err() == nil {
		_, err := propose(ctx, cmd)
		if err == nil || fsm.IsCode(err, fsm.CodeNotFound) || ctx.Err() != nil {
			return
		}
		h.Log.Warn().Err(err).Msg("cannot record alerts; will retry")
		_ = cadence.Sleep(ctx, firstRetry)
	}
}

func openAlerts(v fsm.View) map[string]*fsm.Alert {
	out := map[string]*fsm.Alert{}
	for _, a := range v.Alerts() {
		if a.Ended == 0 {
			out[a.Key] = a
		}
	}
	return out
}

// sightings combines the leader's warnings with the nodes' reports, by key.
func sightings(s overview.State, reports map[string]report, open map[string]*fsm.Alert) map[string]sighting {
	out := map[string]sighting{}
	add := func(w api.Warning, witness string) {
		seen := sightingOf(s, w)
		seen.Witness = witness
		out[seen.Key] = seen
	}

	for _, w := range s.Warnings() {
		switch {
		case overview.IsLocal(w):
		case w.Object.Kind == "engine", w.Object.Kind == "node" && !slices.Contains(aboutAbsence, w.Code):
			node, _, _ := strings.Cut(w.Object.Name, "/")
			add(w, node)
		default:
			add(w, "")
		}
	}

	// An alert stays open for at least endAfter, so a failure that is visible for no longer is reported once, even by two leaders.
	for _, w := range tasks.PassedFailures(s, endAfter) {
		passed := sightingOf(s, w)
		passed.over = true
		passed.newWork = s.View.Failures(w.Object.Name).Last.First

		_, hasOtherFailures := out[passed.Key]
		if !hasOtherFailures || !passed.muted && passed.isNews(open[passed.Key], s.Now) {
			out[passed.Key] = passed
		}
	}

	for node, r := range reports {
		for _, w := range r.Warnings {
			add(w, node)
		}
		if a := r.Outage; a.Key != "" {
			a.Told = union(a.Told, out[a.Key].Told)
			a.OnlyTold = a.OnlyTold || s.View.Silence(a.Warning, s.Now) != nil
			out[a.Key] = sighting{Alert: a, event: true}
		}
	}
	return out
}

func sightingOf(s overview.State, w api.Warning) sighting {
	out := sighting{Alert: alertOf(w), namesOneCause: overview.HasOwnWarningsForCauses(w)}
	out.event = (w.Event || w.Code == api.WarnTest) && out.Since != 0
	out.muted = w.Acknowledged != nil || s.Silence(w) != nil
	out.breaksSilence = !out.muted && s.View.Silence(w.ID, s.Now) != nil
	out.Causes = w.Causes

	if w.Code != api.WarnTaskFailed {
		return out
	}
	if f := s.View.Failures(w.Object.Name); f != nil {
		for _, one := range f.Open {
			out.newWork = max(out.newWork, one.First)
		}
	}
	return out
}

// aboutAbsence lists the warnings about a node that do not come from the node itself.
var aboutAbsence = []string{api.WarnNodeFailed, api.WarnNodeSilent, api.WarnCAWaits}

// isHidden reports whether an alert's warning cannot be observed now, so that its absence does not mean that it is resolved.
func isHidden(s overview.State, reports map[string]report, a *fsm.Alert) bool {
	// A node does not raise this warning about its own replica, so the warning disappears if that node becomes the leader. Treat it
	// as hidden, not resolved, while the replica is still stopped.
	if l := s.View.Library(a.Object); a.Code == api.WarnLibraryBehind && l != nil {
		return slices.ContainsFunc(s.View.Carriers(l.ID()), func(c *fsm.Carrier) bool {
			return c.Stopped() != "" && strings.HasSuffix(a.Warning, "/"+rest.RefOf(s.View, c.Node).Name)
		})
	}
	_, reported := reports[a.Witness]
	return a.Witness != "" && !reported && slices.ContainsFunc(s.Nodes(), func(n api.Node) bool { return n.Name == a.Witness })
}

func alertOf(w api.Warning) fsm.Alert {
	return fsm.Alert{
		Key: w.ID, Since: fsm.StampOf(w.Since), Warning: w.ID, Code: w.Code, Severity: w.Severity,
		Kind: w.Object.Kind, Object: w.Object.Name,
		Text: excerpt.Of(w.Text, maxText), Next: excerpt.Of(w.Next, maxText),
	}
}

func union(a, b []string) []string {
	return slices.Compact(slices.Sorted(slices.Values(slices.Concat(a, b))))
}
