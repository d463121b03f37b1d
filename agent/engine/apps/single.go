package apps

import (
	"cmp"
	"slices"
	"time"
)

// An app with max_processes: 1 and a folder for data may read that data when it starts and write it when it exits, so its processes
// must not overlap. Nothing in this file does I/O or reads the clock. See ADR 0085.

// excludes reports whether processes of two versions must not run at the same time.
func (v *version) excludes(other *version) bool { return v.single || other.single }

// launch reports whether p may run its program now, and records it if so. It dismisses the processes that p replaces and cannot run
// beside. If p is itself being replaced, it waits, because it is needed if the other process fails to start.
func (a *app) launch(p *process, now time.Time) bool {
	if p.ended != nil {
		return false
	}

	rival := func(q *process) bool { return p.version.excludes(q.version) }
	replaced := where(a.processes, func(q *process) bool {
		return rival(q) && cmp.Or(slices.Index(a.versions, q.version)-slices.Index(a.versions, p.version), q.number-p.number) < 0
	})
	a.dismiss(replaced, now)
	a.interrupted = a.interrupted || slices.ContainsFunc(replaced, func(q *process) bool { return q.ready && q.ended != nil })

	p.queued = slices.ContainsFunc(a.launched, rival)
	if p.queued {
		return false
	}
	a.launched = append(a.launched, p)
	return true
}
