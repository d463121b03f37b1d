package door

import "time"

// A response can last as long as a WebSocket. When a session ends or the door stops, event streams end immediately, because
// browsers reconnect them automatically. Other responses of a closed session get closeTimeout to finish. When the door stops,
// open-ended responses (see upstream.OpenEnded) get the same time, and all others may use the whole shutdown period.

// endAnswers aborts the overdue responses of closed sessions and, during a shutdown, all event streams.
func (d *Door) endAnswers(now time.Time) {
	d.owner.EndOverdue(now)
	if d.sockets.isClosing() {
		for _, e := range d.owner.Engines {
			e.Pool.End(func(_ uint64, stream bool) bool { return stream })
		}
		// Also end the streams from remote engines to this door's users.
		for _, pool := range d.peers.All() {
			pool.End(func(_ uint64, stream bool) bool { return stream })
		}
	}
}
