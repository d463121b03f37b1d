package membership

import (
	"context"
	"errors"
	"math/rand/v2"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/ushercluster/usher/agent/base/cadence"
	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/fsm/peer"
)

// Timing and limits of joins.
const (
	joinInterval         = 15 * time.Second
	contactCheckInterval = time.Second            // between checks for new contacts
	joinTimeout          = 5 * time.Second        // for one contact: dial and state exchange
	maxConcurrentJoins   = 4                      // the first successful join discovers most other nodes
	maxSuspectSyncs      = 8                      // concurrent state exchanges with suspect peers
	refuteDelay          = 500 * time.Millisecond // time for a suspect node to learn of the suspicion and refute it
	isolationGrace       = 10 * time.Second       // time for a node that has just joined to start its agent
	recheckDelay         = 3 * time.Second        // time for a refutation to reach all nodes
	newcomerDelay        = 2 * time.Second        // time for gossip to announce a new node in a large cluster
)

// In a large cluster, suspicions may cause a burst of this many state exchanges, and then one per exchangeInterval. An overloaded
// cluster has suspicions all the time, and the handshakes would cause further ones.
const suspicionBurst = 3

// joiner exchanges state with nodes that gossip does not reach.
//
// It keeps retrying contacts that are not live members, because memberlist forgets dead nodes after 30 s, and the two sides of a
// healed partition would then not know each other. It also syncs once with a peer that becomes suspect, because a node sends its
// refutation only a few times, and those messages may be lost on a hung connection.
type joiner struct {
	m            *Membership
	wg           sync.WaitGroup
	suspectSlots chan struct{} // one element for each sync in progress
	rechecked    time.Time     // when recheckSuspects last contacted a peer

	mu          sync.Mutex
	idByContact map[string]peer.ID // the authenticated identity at each address, or ""; newcomers have no entry
	reached     int                // contacts reached in this round
	isolated    bool               // the last round reached no node
	warnAt      time.Time          // when the isolation is to be logged; zero once it has been
	memberAddrs map[string]bool    // the addresses of the members in the peer list that indexed points to
	indexed     *[]peer.Peer
	refilledAt  time.Time // when all of suspicionBurst is available again
}

func newJoiner(m *Membership) *joiner {
	return &joiner{m: m, idByContact: make(map[string]peer.ID), suspectSlots: make(chan struct{}, maxSuspectSyncs)}
}

// run starts a round of joins immediately and then every 15 s. It starts one within a second while no other member is known, or
// when a new contact appears. The latter happens when a node joins, and when this one receives the node table from Raft.
func (j *joiner) run(ctx context.Context) {
	// After a restart no contact is new, and none can be left to gossip.
	if j.m.cfg.Joining() == nil {
		for _, contact := range j.m.cfg.Contacts() {
			j.meet(contact)
		}
	}
	j.awaitState(ctx)
	j.round(ctx)

	rest, waited := joinInterval, time.Duration(0)
	for {
		select {
		case <-cadence.Next(contactCheckInterval):
		case <-ctx.Done():
			return
		}
		rest -= contactCheckInterval
		waited += contactCheckInterval

		newcomers := j.newcomers()
		needsRound := j.isIsolated() || len(newcomers) > 0 && !j.leavesToGossip()
		switch {
		case rest <= 0 || needsRound:
			j.round(ctx)
			rest = joinInterval
		case len(newcomers) == 0:
			waited = 0
		case waited >= newcomerDelay:
			// Gossip may have missed this node. One exchange also brings the other newcomers that its partner knows.
			j.wg.Go(func() { j.try(ctx, newcomers[rand.IntN(len(newcomers))]) })
			waited = 0
		}
		j.recheckSuspects(ctx)
	}
}

// awaitState waits until a joining node has the state, for at most Config.StateWait.
func (j *joiner) awaitState(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, j.m.cfg.StateWait)
	defer cancel()

	for changed := j.m.cfg.Joining(); changed != nil && ctx.Err() == nil; changed = j.m.cfg.Joining() {
		await(ctx, nil, changed)
	}
}

// leavesToGossip reports whether newcomers are left to announce themselves. If every node of a large cluster dialed each of them, the
// handshakes would keep the cluster from forming.
func (j *joiner) leavesToGossip() bool {
	j.mu.Lock()
	defer j.mu.Unlock()

	isConnected := j.reached > 0 || j.m.alive.Load() > 1
	return isConnected && j.m.reports.onRing.Load()
}

// isIsolated reports whether the last round reached no node.
func (j *joiner) isIsolated() bool {
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.isolated
}

// newcomers returns the contacts that have neither been tried nor been members.
func (j *joiner) newcomers() (out []string) {
	for _, contact := range j.m.cfg.Contacts() {
		switch {
		case j.hasMet(contact):
		case j.isMember(contact):
			j.meet(contact)
		default:
			out = append(out, contact)
		}
	}
	return out
}

// meet records that a contact is no newcomer anymore.
func (j *joiner) meet(contact string) {
	j.mu.Lock()
	defer j.mu.Unlock()
	if _, met := j.idByContact[contact]; !met {
		j.idByContact[contact] = ""
	}
}

func (j *joiner) hasMet(contact string) bool {
	j.mu.Lock()
	defer j.mu.Unlock()
	_, met := j.idByContact[contact]
	return met
}

// round tries to join every contact that is not a member, and waits for all attempts.
func (j *joiner) round(ctx context.Context) {
	contacts := slices.Clone(j.m.cfg.Contacts())
	slices.Sort(contacts)
	contacts = slices.Compact(contacts)
	j.startRound(contacts)

	due := slices.DeleteFunc(contacts, j.isMember)
	// Shuffle, so that nodes that start together do not all contact the same node first.
	rand.Shuffle(len(due), func(a, b int) { due[a], due[b] = due[b], due[a] })

	slots := make(chan struct{}, maxConcurrentJoins)
	var wg sync.WaitGroup
	for _, contact := range due {
		slots <- struct{}{} // each slot is released within joinTimeout
		wg.Go(func() {
			defer func() { <-slots }()
			if j.hasMet(contact) || !j.leavesToGossip() {
				j.try(ctx, contact)
			}
		})
	}
	wg.Wait()

	if ctx.Err() == nil {
		j.warnIfIsolated(len(due))
	}
}

// try joins one contact, and counts the result.
func (j *joiner) try(ctx context.Context, contact string) {
	j.meet(contact)
	var err error
	if !j.isMember(contact) { // an earlier join may have discovered it
		err = j.join(ctx, contact)
	}

	if err == nil {
		j.mu.Lock()
		j.reached++
		j.mu.Unlock()
	} else if ctx.Err() == nil {
		j.m.metrics.dialsFailed.WithLabelValues(dialJoin).Inc()
		j.m.log.Debug().Err(err).Str(logs.Addr, contact).Msg("contact not joined")
	}
}

// startRound resets the round's counter and forgets addresses that are no longer among the sorted contacts.
func (j *joiner) startRound(contacts []string) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.reached = 0
	for contact := range j.idByContact {
		if _, ok := slices.BinarySearch(contacts, contact); !ok {
			delete(j.idByContact, contact)
		}
	}
}

// isMember reports whether a contact is this node or an alive member.
func (j *joiner) isMember(contact string) bool {
	if contact == j.m.cfg.Advertise {
		return true
	}
	j.mu.Lock()
	defer j.mu.Unlock()
	if id := j.idByContact[contact]; id != "" {
		return j.alive(id)
	}
	if peers := j.m.peers.Load(); peers != j.indexed {
		j.indexed, j.memberAddrs = peers, make(map[string]bool, len(*peers))
		for _, p := range *peers {
			if j.isJoined(p) {
				j.memberAddrs[p.Addr] = true
			}
		}
	}
	return j.memberAddrs[contact]
}

func (j *joiner) alive(id peer.ID) bool {
	p, ok := j.m.Peer(id)
	return id == j.m.cfg.Self || ok && j.isJoined(p)
}

// isJoined reports whether memberlist is sure to know a peer. It may have forgotten one that keepSuspect holds.
func (j *joiner) isJoined(p peer.Peer) bool {
	mayBeHeld := p.Status == peer.StatusSuspect && j.m.cfg.Delayed(p.ID)
	return p.Status.Running() && !mayBeHeld
}

// join connects to a contact and exchanges state with it, unless it is already a
// member.
func (j *joiner) join(ctx context.Context, contact string) error {
	ctx, cancel := context.WithTimeout(ctx, joinTimeout)
	defer cancel()
	conn, err := j.m.cfg.Dial(ctx, "", contact, true)
	if err != nil {
		return err
	}
	if id, ok := j.m.cfg.PeerOf(conn); ok {
		j.mu.Lock()
		j.idByContact[contact] = id
		j.mu.Unlock()
		j.m.transport.pool.noteContact(id)
		if j.alive(id) {
			return conn.Close()
		}
	}
	if err := j.exchangeState(ctx, conn); err != nil {
		return err
	}
	j.m.log.Info().Str(logs.Addr, contact).Msg("contact joined")
	return nil
}

// exchangeState swaps state with the other side and closes the stream.
func (j *joiner) exchangeState(ctx context.Context, conn net.Conn) error {
	bounded, err := j.m.transport.boundedStream(conn)
	if err != nil {
		return err
	}
	defer bounded.Close()
	defer context.AfterFunc(ctx, func() { bounded.Close() })()
	name := j.m.transport.registerJoin(bounded)
	if _, err := j.m.list.Join([]string{name + "/" + j.m.placeholderAddr()}); err != nil {
		return errors.Join(err, ctx.Err())
	}
	return nil
}

// syncSuspect exchanges state in the background with a peer that has become suspect. If many peers are suspect at once, the network
// is probably at fault, and some are skipped.
func (j *joiner) syncSuspect(ctx context.Context, t transition) {
	p := t.is
	if p.Status != peer.StatusSuspect || !j.m.attendsTo(j.m.Peers(), p.ID) {
		return
	}
	select {
	case j.suspectSlots <- struct{}{}:
	default:
		return
	}
	j.wg.Go(func() {
		defer func() { <-j.suspectSlots }()
		if j.stillSuspect(ctx, p) {
			j.syncWith(ctx, p)
		}
	})
}

// recheckSuspects exchanges state with a healthy peer if a suspicion has lasted for recheckDelay. In a large cluster, most nodes
// do not contact a suspect, so one that misses the refutation would keep its suspicion until memberlist's next periodic exchange.
// To spare an overloaded cluster, each suspicion is rechecked once, and exchanges are at least recheckDelay apart.
func (j *joiner) recheckSuspects(ctx context.Context) {
	now, peers := j.m.cfg.Now(), j.m.Peers()
	isDue := func(p peer.Peer) bool {
		at := p.Since.Add(recheckDelay)
		return p.Status == peer.StatusSuspect && at.After(j.rechecked) && !at.After(now)
	}
	if !j.m.reports.onRing.Load() || now.Sub(j.rechecked) < recheckDelay || !slices.ContainsFunc(peers, isDue) {
		return
	}
	healthy := slices.DeleteFunc(slices.Clone(peers), func(p peer.Peer) bool {
		return p.Status != peer.StatusAlive || p.ID == j.m.cfg.Self
	})
	if len(healthy) > 0 {
		j.rechecked = now
		j.syncWith(ctx, healthy[rand.IntN(len(healthy))])
	}
}

// takeExchange uses up one of the exchanges that suspicions may cause. It returns false if none is left.
func (j *joiner) takeExchange() bool {
	if !j.m.reports.onRing.Load() {
		return true
	}
	j.mu.Lock()
	defer j.mu.Unlock()
	owed := max(time.Until(j.refilledAt), 0) + exchangeInterval
	if owed > suspicionBurst*exchangeInterval {
		return false
	}
	j.refilledAt = time.Now().Add(owed)
	return true
}

// returnExchange undoes takeExchange.
func (j *joiner) returnExchange() {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.refilledAt = j.refilledAt.Add(-exchangeInterval)
}

// syncWith exchanges state with a member because of a suspicion.
func (j *joiner) syncWith(ctx context.Context, p peer.Peer) {
	allowed := j.takeExchange()
	if !allowed {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, joinTimeout)
	defer cancel()
	conn, err := j.m.cfg.Dial(ctx, p.ID, p.Addr, true)
	if err == nil {
		err = j.exchangeState(ctx, conn)
	} else if connectFailed(err) {
		// A node that is cut off needs its exchanges when the network recovers. A handshake that timed out is not refunded, because
		// an overloaded cluster would then start more of them.
		j.returnExchange()
	}
	if err != nil {
		j.m.log.Debug().Err(err).Str(logs.Peer, string(p.ID)).Msg("cannot exchange state with the peer")
	}
}

// connectFailed reports whether a dial failed before it had a TCP connection.
func connectFailed(err error) bool {
	op, ok := errors.AsType[*net.OpError](err)
	return ok && op.Op == "dial"
}

// stillSuspect gives a peer time to refute the suspicion, and reports whether it is still suspect afterwards.
func (j *joiner) stillSuspect(ctx context.Context, p peer.Peer) bool {
	delay := time.NewTimer(refuteDelay)
	defer delay.Stop()
	select {
	case <-delay.C:
	case <-ctx.Done():
		return false
	}
	now, _ := j.m.Peer(p.ID)
	return now.Boot == p.Boot && now.Status == peer.StatusSuspect
}

// warnIfIsolated logs one warning when no node responds, because an operator may have to act.
func (j *joiner) warnIfIsolated(tried int) {
	j.mu.Lock()
	defer j.mu.Unlock()
	isolated := tried > 0 && j.reached == 0 && !slices.ContainsFunc(j.m.Peers(), func(p peer.Peer) bool {
		return p.ID != j.m.cfg.Self && p.Status.Running()
	})
	if isolated && !j.isolated {
		j.warnAt = time.Now().Add(isolationGrace)
	}
	if isDue := !j.warnAt.IsZero() && !time.Now().Before(j.warnAt); isolated && isDue {
		j.warnAt = time.Time{}
		j.m.log.Warn().Int("contacts", tried).Msg("no contact responds and no member is known; will retry; if their addresses have " +
			"changed, restart with --join and a new address")
	}
	j.isolated = isolated
}
