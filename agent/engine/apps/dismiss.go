package apps

import (
	"slices"
	"time"

	"github.com/ushercluster/usher/agent/engine"
)

// This file decides how long an app with data goes on serving when it has to stop, for its replacement or for the agent. Nothing in it
// does I/O or reads the clock. stop.go has the steps that follow app.end. See ADR 0121.

const (
	serveFor   = busyGrace - time.Minute // after this time, new requests wait in any case, because a busy app rests only without them
	stopLapses = 30 * time.Second        // a stop that is not requested again for this long has been given up

	// Writes to the data may come from requests, from a job that no launcher knows of, or from a timer that never ends. If they outlast
	// saveHold, in which new requests wait, the app serves again. After saveFor, they no longer put the stop off.
	saveHold = 5 * time.Second
	saveFor  = time.Minute
)

// requestStop begins a planned stop of the app, or confirms that it is still wanted.
func (a *app) requestStop(now time.Time) {
	if now.Sub(a.stopRequested) > stopLapses {
		a.stopBegan = now
	}
	a.stopRequested = now
}

// mayPutOff reports whether a requested stop can still wait for a process that gets requests.
func (a *app) mayPutOff(p *process, now time.Time) bool {
	return p.ready && !p.isHung(now) && now.Sub(a.stopBegan) < serveFor
}

// awaitsSave reports whether a requested stop can still wait for a process's writes to its data.
func (a *app) awaitsSave(p *process, now time.Time) bool {
	return p.saves && a.mayPutOff(p, now) && now.Sub(a.stopBegan) < saveFor
}

// servesOn reports whether an app gets new requests although its stop has been requested. Holding them would not shorten work in the
// background or a streamed response, and would keep a client from getting its result.
func (a *app) servesOn(now time.Time) bool {
	for _, u := range a.sessions {
		isClient := u.process != nil && now.Sub(u.used) < pollGrace
		if isClient && u.awaitsResult(now) && a.mayPutOff(u.process, now) {
			return true
		}
	}

	hasJob := func(p *process) bool {
		savesInBackground := a.awaitsSave(p, now) && now.Sub(a.stopBegan) >= saveHold
		works := p.reports || p.progressing > 0
		return savesInBackground || works && a.mayPutOff(p, now)
	}
	return slices.ContainsFunc(a.processes, hasJob)
}

// delaying returns the processes whose work has kept a requested stop waiting for a noticeable time.
func (a *app) delaying(now time.Time) []*process {
	isWanted := now.Sub(a.stopRequested) <= stopLapses
	if !isWanted || a.stopRequested.Sub(a.stopBegan) < blockedAfter {
		return nil
	}

	return where(a.processes, func(p *process) bool {
		works := p.reports || p.progressing > 0 || p.unanswered > 0
		return a.awaitsSave(p, now) || works && a.mayPutOff(p, now)
	})
}

// dismiss ends some processes for a planned stop, unless it is too early for that. The caller repeats it until they have ended.
func (a *app) dismiss(all []*process, now time.Time) {
	if len(all) == 0 {
		return
	}
	a.requestStop(now)

	// An ended process cannot serve again, and a request in progress may yet begin work in the background.
	mayWork := func(p *process) bool { return a.awaitsSave(p, now) || p.unanswered > 0 && a.mayPutOff(p, now) }
	waits := a.servesOn(now) || slices.ContainsFunc(all, mayWork)
	for _, p := range all {
		if !waits || !p.ready {
			p.dismissed = a.stopBegan
			a.end(p, errUnused, now)
		}
	}

	if !waits { // The next stop gets its own five minutes.
		a.stopRequested = time.Time{}
	}
}

// endUnused ends the result of unused. A process with data that a new secret has replaced gets the time for its writes that a deployment
// would give it.
func (a *app) endUnused(all []*process, now time.Time) {
	var renewed []*process
	for _, p := range all {
		hasData := p.version.single || a.hasFolder
		if p.renewed && hasData {
			renewed = append(renewed, p)
		} else {
			a.end(p, errUnused, now)
		}
	}

	// The writes are observed only once a stop has been requested, so the first call cannot decide.
	if len(renewed) > 0 && now.Sub(a.stopRequested) > stopLapses {
		a.requestStop(now)
		return
	}
	a.dismiss(renewed, now)
}

// advanceStop takes the next step of a stop that the agent wants, and returns its state. held says that the agent holds new requests.
func (a *app) advanceStop(held bool, now time.Time) string {
	isReady := func(p *process) bool { return p.ready }
	if ready := where(a.processes, isReady); len(ready) > 0 {
		a.requestStop(now)
		if a.servesOn(now) {
			return engine.StopServing
		}

		if held { // Otherwise the next request would start the app again.
			a.unloaded = true
			a.dismiss(ready, now)
		}
	}

	if slices.ContainsFunc(a.launched, isReady) {
		return engine.StopWaiting
	}
	return engine.StopDone
}

// outgoing returns a ready process that a waiting one replaces and cannot run beside, or nil.
func (a *app) outgoing() *process {
	i := slices.IndexFunc(a.processes, func(p *process) bool { return p.ready })
	if i < 0 || !slices.ContainsFunc(a.processes, func(p *process) bool { return p.queued }) {
		return nil
	}
	return a.processes[i]
}
