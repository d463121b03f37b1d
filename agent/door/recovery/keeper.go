package recovery

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/door/peers"
	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/fsm/peer"
)

// Paths of the calls between agents.
const (
	KeepPath = peers.PathPrefix + "/keep"
	FindPath = peers.PathPrefix + "/find"
)

const (
	// maxKeepers limits the nodes that may keep an owner's records. The owner uses the first one that responds, and a session's new
	// owner queries them all.
	maxKeepers = 3
	renewals   = 5 // how often an unchanged record is sent during its life
	maxBatch   = peers.MaxCallBytes * 3 / 4
)

// Records is the request of KeepPath and the response of FindPath.
type Records struct {
	Records []*Record `json:"records"`
	Start   string    `json:"start,omitempty"` // changes when the sender restarts
}

// KeepResponse is the response of KeepPath.
type KeepResponse struct {
	Start string `json:"start"` // changes when the keeper restarts
}

// FindRequest is the request of FindPath.
type FindRequest struct {
	Session session.ID `json:"session"`
}

// ServeKeep stores another node's records.
func (s *Service) ServeKeep(in Records) (KeepResponse, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, r := range in.Records {
		if r == nil || len(r.State) > maxState || !r.Engine.Valid() {
			return KeepResponse{}, errors.New("a record is malformed")
		}
		s.kept.putFrom(in.Start, r, s.cfg.Now())
	}
	return KeepResponse{s.start}, nil
}

// ServeFind returns this node's newest record of a session, if it has one.
func (s *Service) ServeFind(in FindRequest) (Records, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	r := s.kept.get(in.Session)
	if t := s.sessions[in.Session]; t != nil && t.record.newer(r) {
		r = t.record
	}
	if r == nil {
		return Records{}, nil
	}
	return Records{[]*Record{r}, s.start}, nil
}

// keepersOf returns up to maxKeepers live nodes that may keep copies of owner's records, the preferred one first. Nodes in other sites
// come before those in owner's site. Each group is in the order of node IDs, starting after owner's ID and wrapping around.
func keepersOf(owner peer.ID, nodes map[peer.ID]peers.NodeInfo, live func(peer.ID) bool) []peer.ID {
	var ring, far, near []peer.ID
	for id := range nodes {
		if id != owner && live(id) {
			ring = append(ring, id)
		}
	}
	slices.Sort(ring)
	next, _ := slices.BinarySearch(ring, owner)
	info, known := nodes[owner]
	for i, id := range slices.Concat(ring[next:], ring[:next]) {
		switch {
		// The owner was removed, so its site is unknown. Its keeper was either the first node in the ring, or the next one that is
		// in another site than that first node.
		case i == 0 && !known:
			far, info = append(far, id), nodes[id]
		case nodes[id].Site != info.Site:
			far = append(far, id)
		default:
			near = append(near, id)
		}
	}
	return slices.Concat(far, near)[:min(len(ring), maxKeepers)]
}

func (s *Service) keepersOf(owner peer.ID) []peer.ID {
	if dir := s.cfg.Directory(); dir != nil {
		return keepersOf(owner, dir.Nodes, s.live)
	}
	return nil
}

func (s *Service) live(id peer.ID) bool {
	dir := s.cfg.Directory()
	if dir == nil {
		return false
	}
	n, known := dir.Nodes[id]
	return known && !peers.Gone(n.Status) && s.cfg.Reachable(id)
}

// route names a keeper and the node on whose behalf it keeps records.
type route struct{ owner, keeper peer.ID }

// link records what a keeper has received, and when.
type link struct {
	start string
	sent  map[*Record]time.Time
}

// replicateSoon makes sure that a round of replication begins after the call. The caller holds s.mu.
func (s *Service) replicateSoon() {
	// If nothing is left to send, one more round is still needed to clear s.keeper. If a round is already queued, no other is
	// started.
	if (len(s.sessions)+len(s.final) > 0 || s.keeper != "") && !s.queued.Swap(true) {
		s.cfg.Go(func() { s.replicate(s.ctx) })
	}
}

// outgoing returns the records to replicate, by the node whose keeper needs them, and how many of s.final they include. A record that
// came from another node also goes to that node's keeper, because the user's cookie may still name that node.
func (s *Service) outgoing() (byOwner map[peer.ID][]*Record, final int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	all := slices.Clone(s.final)
	for _, t := range s.sessions {
		if t.record != nil {
			all = append(all, t.record)
		}
	}
	byOwner = map[peer.ID][]*Record{}
	for _, r := range all {
		byOwner[s.cfg.Self] = append(byOwner[s.cfg.Self], r)
		if from := r.Engine.Node(); from != s.cfg.Self {
			byOwner[from] = append(byOwner[from], r)
		}
	}
	return byOwner, len(s.final)
}

// replicate sends keepers the records that they lack.
func (s *Service) replicate(ctx context.Context) {
	if !s.sending.acquire(ctx) {
		return
	}
	defer s.sending.release()
	s.queued.Store(false)
	byOwner, final := s.outgoing()
	links, chosen := map[route]*link{}, map[peer.ID]peer.ID{}
	for owner, records := range byOwner {
		for _, keeper := range s.keepersOf(owner) {
			l := s.links[route{owner, keeper}]
			if l == nil {
				l = new(link)
			}
			if links[route{owner, keeper}] = l; keeper == s.cfg.Self || s.sync(ctx, keeper, l, records) {
				chosen[owner] = keeper
				break
			}
		}
	}
	s.links = links
	s.mu.Lock()
	defer s.mu.Unlock()
	// The last records of departed sessions are dropped once a keeper has them, or if there is no other node to send them to.
	if s.keeper = chosen[s.cfg.Self]; s.keeper != "" || len(s.keepersOf(s.cfg.Self)) == 0 {
		s.final = slices.Delete(s.final, 0, final)
	}
}

// sync sends a keeper the records that it lacks or that need renewal, and reports whether that succeeded. It calls the keeper even if no
// record is due, to find out whether the keeper has restarted and lost its records.
func (s *Service) sync(ctx context.Context, keeper peer.ID, l *link, records []*Record) bool {
	var due []*Record
	now, sent := s.cfg.Now(), make(map[*Record]time.Time, len(records))
	for _, r := range records {
		if at, ok := l.sent[r]; ok && now.Sub(at) < r.Life/renewals { // the keeper's copy is far from expiring
			sent[r] = at
		} else {
			due = append(due, r)
		}
	}
	l.sent = sent
	for more := true; more; more = len(due) > 0 {
		batch := firstBatch(due)
		start, err := s.send(ctx, keeper, batch)
		if err != nil {
			s.failures.WithLabelValues("keeper").Inc()
			s.cfg.Log.Debug().Str(logs.Peer, string(keeper)).Err(err).Msg("cannot send session states to their keeper")
			return false
		}
		if due = due[len(batch):]; start != l.start && len(sent) > 0 { // the keeper has restarted and lost everything
			clear(sent)
			due = records
		}
		l.start = start
		for _, r := range batch {
			sent[r] = now
		}
	}
	return true
}

// passOn copies the kept records to another node, so that none of them is the last copy. That would happen to an idle user's record
// after its owner has restarted. Each record goes to its owner, or else to one of the owner's keepers, where find looks for it. A
// record is not sent to an agent again unless that agent has restarted.
func (s *Service) passOn(ctx context.Context) {
	if !s.passing.acquire(ctx) {
		return
	}
	defer s.passing.release()
	byOwner := map[peer.ID][]stored{}
	s.mu.Lock()
	for _, e := range s.kept.byID {
		r := e.Value.(stored)
		byOwner[r.Engine.Node()] = append(byOwner[r.Engine.Node()], r)
	}
	s.mu.Unlock()
	for owner, records := range byOwner {
		for _, node := range append([]peer.ID{owner}, s.keepersOf(owner)...) {
			if node != s.cfg.Self && s.live(node) && s.passTo(ctx, node, records) == nil {
				break
			}
		}
	}
}

// passTo sends a node the records that it has not received since it started.
func (s *Service) passTo(ctx context.Context, node peer.ID, records []stored) error {
	start, err := s.send(ctx, node, nil) // an empty call shows whether the node has restarted
	var due []*Record
	for _, r := range records {
		if err == nil && r.holder != start {
			rest := *r.Record
			rest.Life = r.until.Sub(s.cfg.Now()) // send only the remaining life, or copies would renew each other forever
			due = append(due, &rest)
		}
	}
	for len(due) > 0 {
		batch := firstBatch(due)
		if start, err = s.send(ctx, node, batch); err != nil {
			break
		}
		s.mu.Lock()
		for _, r := range batch {
			s.kept.noteHolder(start, r)
		}
		s.mu.Unlock()
		due = due[len(batch):]
	}
	return err
}

// firstBatch returns the first records that fit into one call.
func firstBatch(records []*Record) []*Record {
	size := 0
	for i, r := range records {
		if size += r.size(); size > maxBatch && i > 0 {
			return records[:i]
		}
	}
	return records
}

func (s *Service) send(ctx context.Context, to peer.ID, records []*Record) (start string, err error) {
	ctx, cancel := context.WithTimeout(ctx, session.CallTimeout)
	defer cancel()
	var out KeepResponse
	err = s.cfg.Call(ctx, to, KeepPath, Records{records, s.start}, &out)
	return out.Start, err
}
