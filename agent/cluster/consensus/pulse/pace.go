package pulse

import (
	"time"

	"github.com/ushercluster/usher/fsm/peer"
)

// A frame with the slow flag announces that the sender's next beat may take SlowBeat. The receiver then waits for SlowSilence.
const (
	SlowBeat    = 5 * time.Second
	SlowSilence = 15 * time.Second
)

// Pace holds the slow flags of both ends of a connection. A new connection has neither.
type Pace struct{ Ours, Theirs bool }

// Paces returns the flags of all open connections.
func (h *Hub) Paces() map[peer.ID]Pace {
	h.mu.Lock()
	defer h.mu.Unlock()
	out := make(map[peer.ID]Pace, len(h.links))
	for id, l := range h.links {
		out[id] = Pace{l.ours.Load(), l.theirs.Load()}
	}
	return out
}

// SetSlow sets our flag on the connection to a node, if there is one, and sends a change immediately.
func (h *Hub) SetSlow(id peer.ID, slow bool) {
	h.mu.Lock()
	l := h.links[id]
	h.mu.Unlock()
	if l != nil && l.ours.Swap(slow) != slow {
		// If the outbox is full, this beat is dropped. That is harmless, because the queued frames will carry the new flag.
		l.send(h.frame(kindBeat))
	}
}

// timing returns the interval between beats, and the silence after which a connection is lost.
func timing(slow bool) (beat, lost time.Duration) {
	if slow {
		return SlowBeat, SlowSilence
	}
	return beatEvery, silence
}
