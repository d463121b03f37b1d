package resume

import "sync/atomic"

// Limits of what is kept for pages, in bytes.
const (
	maxPage  = 8 << 20
	maxTotal = 256 << 20
	reserve  = 2 * pieceSize // what a page may keep even if the others have used up maxTotal
	overhead = 64            // for each piece
)

// backlog holds the pieces that a page may still need. They are numbered from 0. It is not safe for concurrent use.
type backlog struct {
	total *atomic.Int64 // the bytes of all backlogs

	pieces []message
	first  int // the number of pieces[0]
	sent   int // the number of the next piece to send

	bytes, unsentBytes int64
}

func (m message) cost() int64 { return int64(cap(m.data)) + overhead }

func (b *backlog) end() int { return b.first + len(b.pieces) }

func (b *backlog) hasUnsent() bool { return b.sent < b.end() }

func (b *backlog) add(m message) {
	b.pieces = append(b.pieces, m)
	b.bytes += m.cost()
	b.unsentBytes += m.cost()
	b.total.Add(m.cost())
}

// next returns the first unsent piece, and counts it as sent.
func (b *backlog) next() message {
	m := b.pieces[b.sent-b.first]
	b.sent++
	b.unsentBytes -= m.cost()
	return m
}

// forget drops the sent pieces before number n.
func (b *backlog) forget(n int) {
	for ; b.first < min(n, b.sent); b.first++ {
		b.bytes -= b.pieces[0].cost()
		b.total.Add(-b.pieces[0].cost())
		b.pieces[0] = message{}
		b.pieces = b.pieces[1:]
	}
	if len(b.pieces) == 0 {
		b.pieces = nil
	}
}

// seek continues after the got pieces that the page has received. It returns false if that would leave a gap.
func (b *backlog) seek(got int) bool {
	if got < b.first || got > b.end() {
		return false
	}
	b.sent = got
	b.forget(got)
	b.unsentBytes = b.bytes
	return true
}

func (b *backlog) isFull() bool {
	return b.bytes >= maxPage || b.bytes >= reserve && b.total.Load() >= maxTotal
}

// makeRoom reports whether a piece may be added. If necessary, it drops pieces that have been sent. They have probably arrived, and
// otherwise seek fails.
func (b *backlog) makeRoom(linked bool) bool {
	// On a slow link, let the app wait rather than drop what is still on its way.
	if linked && b.unsentBytes >= maxPage/2 {
		return false
	}
	for b.isFull() && b.first < b.sent {
		b.forget(b.first + 1)
	}
	return !b.isFull()
}

// receipts tells from the echoes of a link's heartbeats which pieces have arrived. It follows one heartbeat at a time, so that it needs
// no memory for a page that echoes none.
type receipts struct {
	beats, echoes int
	followed      int // the number of a heartbeat
	sent          int // the number of pieces before it
}

func (r *receipts) beat(sent int) {
	if r.beats++; r.echoes >= r.followed {
		r.followed, r.sent = r.beats, sent
	}
}

// echo returns the number of pieces that an echo confirms, or 0.
func (r *receipts) echo() int {
	if r.echoes++; r.echoes == r.followed {
		return r.sent
	}
	return 0
}
