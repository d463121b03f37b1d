package process

import (
	"context"
	"slices"
	"time"
)

// tree is the processes that listen for an engine, with their descendants.
type tree struct {
	system       System
	members      []member     // parents come before the children that they were found through
	seen         map[int]bool // the processes of the machine that have been examined
	cores        float64
	singleThread bool

	// exited is the CPU time of the members that the previous sample found gone, as far as it had not yet appeared in
	// a parent's Reaped. It has been counted already.
	exited time.Duration
}

type member struct {
	pid      int
	listener bool
	Times
}

func openTree(ctx context.Context, s System, listeners []int) (source, error) {
	t := &tree{system: s}
	for _, pid := range slices.Compact(slices.Sorted(slices.Values(listeners))) {
		if times, ok := s.Times(ctx, pid); ok {
			t.members = append(t.members, member{pid, true, times})
			t.cores = max(t.cores, s.Cores(pid))
			t.singleThread = t.singleThread || slices.ContainsFunc(s.Names(ctx, pid), isInterpreter)
		}
	}
	if len(t.members) == 0 {
		return nil, errUnreadable
	}
	t.adopt(ctx)
	return t, nil
}

// adopt adds the descendants that have started since the previous call, and returns them.
func (t *tree) adopt(ctx context.Context) []member {
	pids, err := t.system.PIDs(ctx)
	if err != nil {
		return nil // the next sample finds them
	}
	seen, children := make(map[int]bool, len(pids)), map[int][]int{}
	for _, m := range t.members {
		seen[m.pid] = true
	}
	for _, pid := range pids {
		if !seen[pid] && !t.seen[pid] {
			parent := t.system.Parent(ctx, pid)
			children[parent] = append(children[parent], pid)
		}
		seen[pid] = true
	}
	t.seen = seen
	known := len(t.members)
	for i := 0; i < len(t.members); i++ { // the list grows
		for _, pid := range children[t.members[i].pid] {
			// On Windows an orphan keeps the ID of its parent, which a younger process may have now.
			if times, ok := t.system.Times(ctx, pid); ok && times.Started >= t.members[i].Started {
				t.members = append(t.members, member{pid, false, times})
			}
		}
	}
	return t.members[known:]
}

func (t *tree) usage(ctx context.Context) (usage, bool) {
	u := usage{cores: t.cores}
	var listeners int
	var listening, reaped, exited time.Duration
	alive := t.members[:0]
	for _, m := range t.members {
		now, ok := t.system.Times(ctx, m.pid)
		if !ok || now.Started != m.Started {
			exited, u.changed = exited+m.Own+m.Reaped, true
			delete(t.seen, m.pid)
			continue
		}
		now.Own, now.Reaped = max(now.Own, m.Own), max(now.Reaped, m.Reaped)
		u.total += now.Own - m.Own
		reaped += now.Reaped - m.Reaped
		if m.listener {
			listeners, listening = listeners+1, listening+now.Own-m.Own
		}
		alive = append(alive, member{m.pid, m.listener, now})
	}
	t.members = alive
	if listeners == 0 {
		return usage{}, false
	}
	if t.singleThread {
		u.perThread = listening / time.Duration(listeners)
	}
	// Reaped covers children that lived only between two samples. But it also jumps by the whole CPU time of a
	// member that exits, in this sample or the next.
	reaped = max(reaped-t.exited, 0)
	u.total += max(reaped-exited, 0)
	t.exited = max(exited-reaped, 0)
	for _, m := range t.adopt(ctx) {
		u.total, u.changed = u.total+m.Own+m.Reaped, true
	}
	return u, true
}
