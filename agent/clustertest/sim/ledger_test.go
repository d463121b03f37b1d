package sim

import (
	"encoding/binary"
	"fmt"
	"sync"

	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// ledger records the responses that visitors received about their sessions. It is safe for concurrent use.
type ledger struct {
	mu        sync.Mutex
	records   []sessionRecord
	open      map[int]bool // sessions that have not ended
	unchecked []result     // not yet compared with the committed log
	counts    map[string]int
}

// sessionRecord is the lifetime of one session, from its first command to its last.
type sessionRecord struct {
	id    fsm.SessionID
	node  peer.ID
	since uint64 // revision from which the session has a seat on node; 0 while that is unknown
	gone  uint64 // revision from which the session has no seat; 0 if it has not ended
}

// result is the result that a visitor received for a command.
type result struct {
	revision uint64
	command
}

func newLedger() *ledger { return &ledger{open: map[int]bool{}, counts: map[string]int{}} }

// addSession registers a new session and returns its number.
func (b *ledger) addSession(random uint64) int {
	b.mu.Lock()
	defer b.mu.Unlock()
	n := len(b.records)
	var s sessionRecord
	binary.BigEndian.PutUint64(s.id[:], random)
	binary.BigEndian.PutUint64(s.id[8:], uint64(n))
	b.records = append(b.records, s)
	b.open[n] = true
	return n
}

func (b *ledger) id(n int) fsm.SessionID {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.records[n].id
}

func (b *ledger) ids(all []seatedSession) (out []fsm.SessionID) {
	for _, s := range all {
		out = append(out, b.id(s.n))
	}
	return out
}

// seated records that sessions have seats on their nodes from a revision on.
func (b *ledger) seated(rev uint64, all ...seatedSession) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, s := range all {
		b.records[s.n].node, b.records[s.n].since = s.node, rev
	}
}

// leaving records that sessions are about to leave their seats or nodes.
func (b *ledger) leaving(all ...seatedSession) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, s := range all {
		b.records[s.n].since = 0
	}
}

// gone records that sessions have no seat from a revision on.
func (b *ledger) gone(rev uint64, all ...seatedSession) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, s := range all {
		b.records[s.n].gone = rev
		delete(b.open, s.n)
	}
}

func (b *ledger) count(what string, n int) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.counts[what] += n
}

func (b *ledger) addResult(a result) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.unchecked = append(b.unchecked, a)
}

// takeResults removes and returns the results that have not been checked.
func (b *ledger) takeResults() []result {
	b.mu.Lock()
	defer b.mu.Unlock()
	all := b.unchecked
	b.unchecked = nil
	return all
}

// contradictions lists the seats in v that contradict the recorded responses. v is older than the ledger, so entries that have changed
// since are either marked as uncertain or have a later revision.
func (b *ledger) contradictions(v fsm.View) (out []string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	rev := v.Revision()
	for s := range v.Seats() {
		n := int(binary.BigEndian.Uint64(s.Session[8:]))
		if gone := b.records[n].gone; gone != 0 && gone <= rev {
			out = append(out, fmt.Sprintf("session %d has a %s seat, and had none from revision %d on", n, s.Kind, gone))
		}
	}
	for n := range b.open {
		s := &b.records[n]
		if s.since == 0 || s.since > rev {
			continue
		}
		switch seat := v.Seat(s.id); {
		case seat == nil:
			out = append(out, fmt.Sprintf("session %d has no seat, and got one at revision %d", n, s.since))
		case seat.Node != s.node:
			out = append(out,
				fmt.Sprintf("the seat of session %d is on %s, and was moved to %s at revision %d", n, seat.Node, s.node, s.since))
		}
	}
	return out
}
