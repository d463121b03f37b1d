package memnet

// Traffic describes a host's exchanges with other hosts.
type Traffic struct {
	Bytes, Segments int64 // sent so far
	Conns           int   // open now
}

// Traffic returns the host's current counters.
func (h *Host) Traffic() Traffic {
	t := Traffic{Bytes: h.sentBytes.Load(), Segments: h.sentSegments.Load()}
	h.net.mu.Lock()
	defer h.net.mu.Unlock()
	for l := range h.net.links {
		for i, c := range l.ends {
			if c.host == h && l.ends[1-i].host != h {
				l.mu.Lock()
				if !c.closed && !c.killed {
					t.Conns++
				}
				l.mu.Unlock()
			}
		}
	}
	return t
}
