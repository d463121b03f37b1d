package sim

import (
	"encoding/binary"
	"fmt"
	"sync"

	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// book records the responses that visitors received about their sessions. It is safe for concurrent use.
type book struct {
	mu     sync.Mutex
	stays  []stay
	here   map[int]bool // stays that are not over
	told   []answer     // that nobody has checked yet
	counts map[string]int
}

// stay is the lifetime of one session, from its first command to its last.
type stay struct {
	id    fsm.SessionID
	node  peer.ID
	since uint64 // revision from which it has a seat on node; 0: nothing is known now
	gone  uint64 // revision from which it has none; 0: that was not said
}

// answer is the result that a visitor received for a command.
type answer struct {
	revision uint64
	command
}

func newBook() *book { return &book{here: map[int]bool{}, counts: map[string]int{}} }

// come registers a new session and returns its number.
func (b *book) come(random uint64) int {
	b.mu.Lock()
	defer b.mu.Unlock()
	n := len(b.stays)
	var s stay
	binary.BigEndian.PutUint64(s.id[:], random)
	binary.BigEndian.PutUint64(s.id[8:], uint64(n))
	b.stays = append(b.stays, s)
	b.here[n] = true
	return n
}

func (b *book) id(n int) fsm.SessionID {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.stays[n].id
}

func (b *book) ids(all []sitting) (out []fsm.SessionID) {
	for _, s := range all {
		out = append(out, b.id(s.n))
	}
	return out
}

// sits says that sessions have seats on their nodes from a revision on.
func (b *book) sits(rev uint64, all ...sitting) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, s := range all {
		b.stays[s.n].node, b.stays[s.n].since = s.node, rev
	}
}

// leaves says that sessions are about to leave their seats or nodes.
func (b *book) leaves(all ...sitting) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, s := range all {
		b.stays[s.n].since = 0
	}
}

// gone says that sessions have no seat from a revision on.
func (b *book) gone(rev uint64, all ...sitting) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, s := range all {
		b.stays[s.n].gone = rev
		delete(b.here, s.n)
	}
}

func (b *book) count(what string, n int) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.counts[what] += n
}

func (b *book) answer(a answer) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.told = append(b.told, a)
}

// answers takes those that nobody has checked.
func (b *book) answers() []answer {
	b.mu.Lock()
	defer b.mu.Unlock()
	all := b.told
	b.told = nil
	return all
}

// wrong lists the seats in v that contradict the recorded responses. v is older than the book, so entries that have changed since
// are either marked as uncertain or have a later revision.
func (b *book) wrong(v fsm.View) (out []string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	rev := v.Revision()
	for s := range v.Seats() {
		n := int(binary.BigEndian.Uint64(s.Session[8:]))
		if gone := b.stays[n].gone; gone != 0 && gone <= rev {
			out = append(out, fmt.Sprintf("session %d has a %s seat, and had none from revision %d on", n, s.Kind, gone))
		}
	}
	for n := range b.here {
		s := &b.stays[n]
		if s.since == 0 || s.since > rev {
			continue
		}
		switch seat := v.Seat(s.id); {
		case seat == nil:
			out = append(out, fmt.Sprintf("session %d has no seat, and got one at revision %d", n, s.since))
		case seat.Node != s.node:
			out = append(out, fmt.Sprintf("the seat of session %d is on %s, and was moved to %s at revision %d", n, seat.Node, s.node, s.since))
		}
	}
	return out
}
