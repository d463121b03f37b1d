package apps

import (
	"fmt"
	"slices"
	"time"

	"github.com/ushercluster/usher/agent/api"
)

// This file decides who stays on an outdated process, and how many such processes an app may have. Nothing in it does I/O or reads the
// clock. See ADR 0121.

const (
	pollGrace   = 30 * time.Second // how long after its job a client may still ask for the result
	clientLimit = 5 * time.Minute  // how long a client without a page may stay on an outdated process
	maxOutdated = 16               // outdated processes of an app, unless two generations of max_processes are more
)

// outdatedFor returns how long a process has been outdated, or zero.
func (p *process) outdatedFor(now time.Time) time.Duration {
	if p.outdatedAt.IsZero() {
		return 0
	}
	return now.Sub(p.outdatedAt)
}

// isOutdatedClient reports whether a session has an outdated process, and no page that depends on it.
func (u *session) isOutdatedClient() bool {
	return u.process != nil && u.process.outdated && !u.hasPage
}

// awaitsResult reports whether a session may still ask its process for the result of a call or a job.
func (u *session) awaitsResult(now time.Time) bool {
	if u.gradio.hasBegun { // Its requests show exactly when it has its results, and its own calls count as jobs.
		return u.gradio.isUnfinished()
	}
	return !u.hasPage && now.Sub(u.process.reported) < pollGrace
}

// stays reports whether an outdated client keeps its process at its next call.
func (u *session) stays(now time.Time) bool {
	isConnected := u.feeds[u.process] > 0 // As for a page, the process may have state for it.
	return (isConnected || u.awaitsResult(now)) && u.process.outdatedFor(now) < clientLimit
}

// isUser reports whether a session counts as a user of its process. A client that will leave at its next call does not.
func (u *session) isUser(now time.Time) bool {
	if !u.isOutdatedClient() {
		return u.active(now)
	}

	isCalling := u.open > 0 || now.Sub(u.used) < quietFor // It may download a result next.
	return u.active(now) && (isCalling || u.stays(now))
}

// hasPoller reports whether a client would come back to an outdated process, even one that has made only a single call so far.
func (a *app) hasPoller(p *process, now time.Time) bool {
	for _, u := range a.sessions {
		if u.process == p && u.isOutdatedClient() && u.stays(now) {
			return true
		}
	}
	return false
}

// hasOnlyOldData reports whether an outdated process has the app's current code and secrets, as after a reload or a run of its script.
func (a *app) hasOnlyOldData(p *process) bool {
	serving := a.serving()
	return !p.renewed && serving != nil && serving.codeID() == p.version.codeID()
}

// hasClients reports whether a client that an outdated process has served is still using the app, even if its calls go elsewhere by now.
// It may have started work that shows no sign.
func (a *app) hasClients(p *process, now time.Time) bool {
	for _, u := range a.sessions {
		if u.process == p && u.active(now) {
			return true
		}
	}
	return slices.ContainsFunc(p.leftBy, func(u *session) bool { return u.active(now) })
}

// connectedClients counts the clients that stay on outdated processes because of an open event stream.
func (a *app) connectedClients() (n int) {
	for _, u := range a.sessions {
		if u.isOutdatedClient() && u.feeds[u.process] > 0 {
			n++
		}
	}
	return n
}

// pages counts the open pages of a process. A page without a WebSocket counts for as long as its user does.
func (a *app) pages(p *process, now time.Time) (n int) {
	for _, u := range a.sessions {
		n += u.sockets[p]

		isPlainPage := u.hasPage && !u.socket
		if isPlainPage && u.process == p && u.active(now) {
			n++
		}
	}
	return n
}

// outdatedPages counts the open pages of all outdated processes.
func (a *app) outdatedPages(now time.Time) (n int) {
	for _, p := range a.processes {
		if p.outdated {
			n += a.pages(p, now)
		}
	}
	return n
}

// limitOutdated ends outdated processes if the app has too many: first those that rest and have no pages, and then the oldest of any kind.
func (a *app) limitOutdated(now time.Time) {
	limit := maxOutdated
	for _, p := range a.processes {
		limit = max(limit, 2*p.version.MaxProcesses)
	}

	all := where(a.processes, func(p *process) bool { return p.outdated })
	if len(all) <= limit {
		return
	}

	isNeeded := func(p *process) bool { return p.open > 0 || p.works(now) || a.pages(p, now) > 0 }
	resting := where(all, func(p *process) bool { return !isNeeded(p) })
	for _, p := range slices.Concat(resting, where(all, isNeeded))[:len(all)-limit] {
		const text = "%w, because the app has more than %d outdated processes; open pages that end with it: %d"
		a.end(p, fmt.Errorf(text, errUnused, limit, a.pages(p, now)), now)
	}
}

// running describes the versions that have a process, newest first. A process that is stopping counts as outdated.
func (a *app) running(now time.Time) (all []api.AppVersion) {
	stopping := where(a.launched, func(p *process) bool { return p.ended != nil })
	users := a.users(now)
	for _, u := range a.sessions {
		for p := range u.sockets {
			if p != u.process { // The user has opened another version in a further tab.
				users[p]++
			}
		}
	}

	for _, p := range where(slices.Concat(a.processes, stopping), func(p *process) bool { return p.ready }) {
		outdated := p.outdated || p.ended != nil
		runs := p.runs()
		i := slices.IndexFunc(all, func(v api.AppVersion) bool { return v.Version == runs.id && v.Outdated == outdated })
		if i < 0 {
			i = len(all)
			all = append(all, api.AppVersion{Version: runs.id, Outdated: outdated, Started: p.started.UTC(), Data: runs.output.Began})
		}

		all[i].Alone = p.version.single
		all[i].Processes++
		all[i].Users += users[p]
	}

	slices.SortStableFunc(all, func(x, y api.AppVersion) int { return y.Started.Compare(x.Started) })
	return all
}
