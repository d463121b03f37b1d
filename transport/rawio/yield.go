package rawio

// YieldBackoff decides whether a reader should yield the processor before it tries to read the next message. On a busy machine, the
// message has usually arrived by the time the goroutine runs again, which saves a read that would find nothing. On an idle machine
// yielding is useless, so after each miss YieldBackoff skips it for about twice as long.
type YieldBackoff struct{ skip, remaining uint8 }

const maxSkip = 127

// ShouldYield reports whether to yield now.
func (h *YieldBackoff) ShouldYield() bool {
	if h.remaining > 0 {
		h.remaining--
		return false
	}
	return true
}

// Record takes the outcome of yielding: whether the first read found something.
func (h *YieldBackoff) Record(found bool) {
	if found {
		h.skip = 0
	} else {
		h.skip = min(2*h.skip+1, maxSkip)
	}
	h.remaining = h.skip
}
