package session

import (
	"maps"
	"slices"
)

// Documents returns the documents of all local sessions, including closed ones that still have requests in progress.
func (o *Owner) Documents() []string {
	all := map[string]bool{}
	add := func(r *Session) {
		for _, d := range r.documents {
			all[d] = true
		}
	}
	o.table.each(add)
	o.closing.mu.Lock()
	defer o.closing.mu.Unlock()
	for r := range o.closing.by {
		s := o.table.shard(r.ID)
		s.mu.Lock()
		if r.inFlight > 0 {
			add(r)
		}
		s.mu.Unlock()
	}
	return slices.Collect(maps.Keys(all))
}

// Departed returns the failure for a request whose session has ended here or was moved away, or nil.
func (o *Owner) Departed(c Claim) *Failure {
	if to := o.table.successor(location{c.Session, o.Engines()[c.Engine]}, c.arrival()); to != "" {
		return movedOn(to)
	}
	s := o.table.shard(c.Session)
	s.mu.Lock()
	defer s.mu.Unlock()
	r := s.rows[c.Session]
	if c.Open == "" && (r != nil && r.closing || r == nil && o.table.hasEnded(s, c.Session, o.cfg.Now().UnixNano())) {
		return Refuse(RefusedEnded)
	}
	return nil
}
