package library

import (
	"context"
	"slices"
	"time"

	"github.com/ushercluster/usher/agent/library/content"
	"github.com/ushercluster/usher/agent/library/folder"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// Content enters a site through its gateway, which is the site's working replica with the lowest node ID. Publishers offer files to
// the gateway, and the site's other replicas download them from there. If a gateway fails, or nodes disagree about it, a file is
// merely transferred more than once.

// localOffers is how many replicas in the publisher's site, including its own, store a publication before it takes effect. More
// would only divide the publisher's bandwidth.
const localOffers = 8

// gatewayRetry is the pause before the second and last request to a gateway. When a whole site returns, the gateway may be ready a
// moment later than the other replicas.
const gatewayRetry = 2 * time.Second

// location is a replica's node and site.
type location struct {
	node peer.ID
	site string
}

// working returns this replica, and the other replicas that can store files, sorted by node ID.
func (r *replica) working(v fsm.View) (self location, others []location) {
	id := r.libs.cfg.Node.Self
	for _, c := range v.Carriers(r.id) {
		if c.Node != id && r.libs.cfg.Alive(c.Node) && c.Stopped() == "" {
			others = append(others, location{c.Node, v.Node(c.Node).Site()})
		}
	}
	return location{id, v.Node(id).Site()}, others
}

// recipients returns the nodes to which self offers a publication: itself, some in its own site, the gateway of each other site,
// and as many more as copies requires.
func recipients(self location, others []location, copies int) []peer.ID {
	out, taken := []peer.ID{self.node}, map[string]int{self.site: 1}
	var spare []peer.ID
	for _, o := range others {
		if taken[o.site] == 0 || o.site == self.site && taken[o.site] < max(localOffers, copies) {
			// others is sorted by node ID, so the first replica of another site is its gateway.
			out = append(out, o.node)
			taken[o.site]++
		} else {
			spare = append(spare, o.node)
		}
	}
	return append(out, spare[:min(max(copies-len(out), 0), len(spare))]...)
}

// gatewayOf returns the gateway of self's site, or "" if that is self or no other site has a replica.
func gatewayOf(self location, others []location) peer.ID {
	first := slices.IndexFunc(others, func(o location) bool { return o.site == self.site })
	if first < 0 || self.node < others[first].node || !slices.ContainsFunc(others, func(o location) bool { return o.site != self.site }) {
		return ""
	}
	return others[first].node
}

// fetch downloads published content. It first lets the gateway download it, because after an outage or a slow transfer all
// replicas of a site lack the same files.
func (r *replica) fetch(ctx context.Context, f *folder.Folder, wants []want) error {
	v := r.libs.cfg.Node.View()
	if gateway := gatewayOf(r.working(v)); gateway != "" {
		err := r.awaitGateway(ctx, gateway, v.Revision(), wants)
		if err != nil {
			select {
			case <-time.After(gatewayRetry):
				err = r.awaitGateway(ctx, gateway, v.Revision(), wants)
			case <-ctx.Done():
			}
		}
		if err != nil {
			r.log.Debug().Err(err).Str("node_name", nameOf(v, gateway)).Msg("a replica in this site could not download files for this one")
		}
	}
	return r.fetchInTurn(ctx, f, wants)
}

// wantedContent identifies content in a request to a gateway.
type wantedContent struct {
	ID   content.ID `json:"id"`
	Size int64      `json:"size"`
	Base content.ID `json:"base,omitzero"` // see want
}

// awaitGateway asks the gateway to download content, and waits for as long as it makes progress.
func (r *replica) awaitGateway(ctx context.Context, gateway peer.ID, revision uint64, wants []want) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	stalled := time.AfterFunc(stallTimeout, cancel)
	defer stalled.Stop()
	o := offer{Library: r.id, Revision: revision}
	for _, w := range wants {
		o.Wanted = append(o.Wanted, wantedContent{w.id, w.size, w.base})
	}
	var last offerLine
	_, err := r.libs.client.offer(ctx, gateway, o, func(line offerLine) {
		if line != last {
			last = line
			stalled.Reset(stallTimeout)
		}
	})
	return err
}

// fetchForSite is the gateway's side of awaitGateway. It returns the last line of the response.
func (r *replica) fetchForSite(ctx context.Context, wanted []wantedContent) offerLine {
	f, own := r.folder.Load(), r.libs.cfg.Node.View().Carrier(r.id, r.libs.cfg.Node.Self)
	if f == nil || own == nil {
		return offerLine{Error: ErrNotHere.Error()}
	}
	wants := make([]want, len(wanted))
	for i, w := range wanted {
		wants[i] = want{w.ID, w.Size, w.Base}
	}
	if err := r.fetchInTurn(ctx, f, wants); err != nil {
		return offerLine{Error: err.Error()}
	}
	return offerLine{Disk: own.Number}
}

// fetchInTurn downloads one list at a time, so that content in several lists is transferred once.
func (r *replica) fetchInTurn(ctx context.Context, f *folder.Folder, wants []want) error {
	if wants = missingOf(f, wants); len(wants) == 0 {
		return nil
	}
	select {
	case r.fetching <- struct{}{}:
		defer func() { <-r.fetching }()
		return r.download(ctx, f, wants, r.sources(r.libs.cfg.Node.View()), &r.fetched)
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}
