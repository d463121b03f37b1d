package apps

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// This file holds an app's state and the decisions about it. Nothing in it does I/O or reads the clock.

const (
	blockedAfter = 2 * time.Second  // a process that ignores a probe for this long gets no new sessions
	hungAfter    = 5 * time.Minute  // a process that ignores a probe for this long may lose its sessions
	socketGrace  = 30 * time.Second // a user counts for this long after the page's WebSocket has closed
	requestGrace = 5 * time.Minute  // a user whose page has no WebSocket counts for this long after the last request
	forgetAfter  = time.Hour        // an unused session is forgotten after this time, or after idle_timeout if that is longer
	firstRetry   = 10 * time.Second // pause after a failed start; it doubles up to 32 times this value
	crashWarning = time.Hour        // a crash is reported for this long
	failedFor    = 10 * time.Minute // how long after its retry was due a failed start still counts for cannotStart
	maxVersions  = 4

	computingFor = 10 * time.Second // a process counts as computing for this long after it has used the CPU
	overtime     = time.Hour        // how long after its idle_timeout a busy process may run if it is outdated or only blocked
)

const killedText = "a process did not exit in time and was killed, so any data that it saves at exit is lost"

// Reasons why a request gets no process, or why a process ends.
var (
	errNoApp    = errors.New("there is no such app")
	errStarting = errors.New("the app is starting")
	errBusy     = errors.New("the app is busy")
	errProbing  = fmt.Errorf("%w, or has not responded to a probe yet", errBusy)
	errNoStart  = errors.New("the app did not start")
	errMemory   = errors.New("it exceeded its memory limit")
	errUnused   = errors.New("it is no longer needed")
)

type app struct {
	name string
	log  appLog

	exchanging sync.Mutex // held while its processes get new output, and taken before Server.mu; see finishStart

	versions []*version // oldest first; those before the last one that started are dropped
	awaiting *version   // the newest code, while it lacks the output of its script; see receive
	script   *process   // the run of that script, if there is one
	problem  string     // why the folder's content is not the newest version
	files    []file     // what the last scan has found in the folder
	updating bool       // the folder has changed, and has not been copied yet
	removed  bool       // the folder is gone

	processes  []*process // oldest first, without those that are stopping
	sessions   map[string]*session
	used       time.Time // when the app last received a request
	crashed    time.Time
	crashes    int   // since the last deployment or reload, or the last hour without one
	crashCause error // of the last crash
	alive      int   // number of processes, including those that are stopping
	unloaded   bool  // the agent has unloaded the app, so no process starts before the next request

	locked    bool // the engine holds the app's lock
	hasFolder bool // it has a data folder
	repaired  bool // the agent has not been denied access to that folder since its last repair
	wrote     bool // this node has files that it has written, which are not replicated
	usesHome  bool // its log has named the data in its HOME; only the scanner uses this

	refused atomic.Pointer[refusal] // the latest of any of its processes, or nil; the lock does not guard this

	launched    []*process // those whose program runs, including those that are stopping
	interrupted bool       // launch has stopped a process that was ready, and no other is ready yet
	killed      time.Time  // when a process was last stopped before it had finished its work or its exit
	killText    string     // which of these it was

	stopBegan     time.Time // when the current planned stop was first requested
	stopRequested time.Time // when it was last requested; see requestStop

	size        int64       // the memory of its largest process, when it last had one that was ready
	cores       float64     // how many cores its processes use, averaged like Server.load
	blocks      []time.Time // when the last blocks ended
	spreadUntil time.Time   // until when it counts as often blocked

	fence   uint64   // the highest fencing token of any reload; reloads with a lower one are refused
	reload  *process // the process that the last reload started
	trials  []*trial
	skipped string // the ID of the last trial that ran elsewhere
}

// version is a complete copy of an app's folder. The copy, its id and its settings never change.
type version struct {
	id, dir string
	settings
	packages *packages // nil if the version uses only what the node has
	single   bool      // at its last start, it had max_processes: 1 and a folder for data
	worked   bool      // one of its processes has become ready

	sessionFails bool // its last check of a session has failed; see failedSuffix

	failure  string // why the last start failed; empty if it did not
	failures int    // consecutive failed starts
	retryAt  time.Time
}

type process struct {
	app     *app
	version *version
	number  int
	secret  string // protects the process's API for session state
	stop    context.CancelCauseFunc
	dir     string // its own directory in processesDir

	lacksFolder bool   // it has started without a data folder, and could not use one that is created later
	kept        string // names the deployed files that it does not run with, because the app has changed them
	large       bool   // it has come close to its memory limit
	wrote       bool   // it has written into its copy; only the scanner uses this

	addr     string // does not change once the process is ready
	port     int    // the port of addr, if the process is isolated
	pid      int
	ready    bool
	outdated bool
	ended    error // why it has stopped or is stopping
	used     time.Time
	open     int // requests in progress
	bytes    int64
	seconds  float64 // CPU time at the last measurement

	unanswered int // requests to which it has not begun to respond, in an app with data even if their clients have left

	progressing int // responses that it is still streaming; see countBody

	share    float64   // the CPU seconds between the last two measurements
	computed time.Time // when it last used the CPU noticeably
	awaited  time.Time // when a request last waited because the process did not respond
	stopped  time.Time // when its five minutes for a stop began; set once, before its signal

	started    time.Time
	outdatedAt time.Time // when adjust first found it outdated
	renewed    bool      // the app's secrets or its address have changed since it started
	reports    bool      // its launcher reports work; see readReports
	reported   time.Time // when that was last so
	saves      bool      // it has just written to its data; see readSaves

	leftBy []*session // the clients that have moved to a newer process; see hasClients

	delayNoted time.Time // the beginning of the last stop for which noteDelays has named it

	queued    bool                    // its program waits for another one to exit
	dismissed time.Time               // when the stop began, if dismiss has ended it
	signal    context.CancelCauseFunc // ends the wait for its rest; nil until its program starts

	atRoot   bool     // its app had a host of its own when it started
	warning  string   // about the check of its first session
	compared *process // the process in which that check was repeated

	killAt time.Time // the end of its grace, if it did not exit at once; only the goroutine of Server.run uses it

	probeNow   chan struct{} // see requestProbe
	probed     time.Time     // when the first probe without a response was requested; zero if there is none
	answered   time.Time     // when it last responded to a probe
	probeCost  time.Duration // see probeInterval
	probeEvery time.Duration // the result of probeInterval; 0 until it has responded to a probe
	active     time.Time     // when it last received data or computed
	received   atomic.Bool   // it has received data since the last measurement; the lock does not guard this

	modified atomic.Pointer[map[int64]bool] // the Unix times of the files in its copy; the lock does not guard this
	public   map[string]bool                // the paths that a static app serves

	refused atomic.Pointer[refusal] // its latest, or nil; the lock does not guard this

	follows  *version // the later version whose output it has got, or nil; see runs
	frozen   bool     // it gets no further output; see freeze
	isReload bool     // a reload has started it, rather than a deployment's trial
	live     liveCopy

	cursor    string    // the cursor to pass in the next GET sessions to this process
	pollAfter time.Time // if the process does not offer GET sessions, when to try again
	pollError string    // why GET sessions failed the last time
}

// session is one of the door's sessions in one app.
type session struct {
	id       string
	process  *process         // nil if it has none
	placed   time.Time        // when it began to wait for its process
	detour   bool             // it waits for a start although a running process has a place for it
	served   bool             // its process has received a request from it
	open     int              // requests in progress, including WebSockets
	socket   bool             // it has used a WebSocket
	sockets  map[*process]int // open WebSockets
	requests int              // the number of its requests, up to 2
	single   bool             // it has made only one request, which has been served
	used     time.Time
	failure  error // the error that the session's next page load should show

	hasPage bool // it has loaded a page, opened a WebSocket, or made a request from a page
	submits bool // it has submitted a form, and is following the redirects

	feeds  map[*process]int // open event streams; see isFeed
	gradio gradioCalls

	state     json.RawMessage // for session recovery; nil if there is none
	saved     uint64          // the value of Server.saves at the last change of its state, which cursors are compared with
	holder    *process        // the process that has been given the saved state; any other one needs a restore first
	restoring bool
	problem   string // see engine.SessionState
	unsaved   bool   // its state is not being saved, because its process fails to respond to GET sessions
}

// active reports whether a session counts as a user. A client that ignores cookies gets a new session for each request, so a session
// must come back to count.
func (u *session) active(now time.Time) bool {
	return u.open > 0 || !u.single && (now.Sub(u.used) < socketGrace || !u.socket && now.Sub(u.used) < requestGrace)
}

// leaves reports whether a session that loads a page should move to another process. It should if its process is hung, or if its process
// is outdated and the request is not part of an open page, as a download is. reload and inside say whether the browser is reloading a
// page, and whether the request comes from one of the app's pages.
func (u *session) leaves(reload, inside bool, now time.Time) bool {
	if u.process == nil {
		return false
	}
	// A new tab moves the session if the other tabs have WebSockets, by which their process can still be found, or nothing in progress.
	newTab := !inside && (u.socket || u.open == 0)
	closed := !u.active(now) || u.socket && u.open == 0
	fresh := reload || newTab || closed
	replaced := u.process.outdated && (fresh || u.process.version.static)
	return replaced || u.process.silent(now, hungAfter)
}

func (p *process) silent(now time.Time, d time.Duration) bool {
	return p.ready && !p.probed.IsZero() && now.Sub(p.probed) >= d
}

func (p *process) computes(now time.Time) bool { return now.Sub(p.computed) < computingFor }

func (p *process) isHung(now time.Time) bool { return p.silent(now, hungAfter) && !p.computes(now) }

// works reports whether a process shows a sign of work at this moment, even if it has no users.
func (p *process) works(now time.Time) bool {
	hasJob := p.reports || p.unanswered > 0
	isComputing := now.Sub(p.computed) < quietFor || p.silent(now, blockedAfter)
	return p.ready && (hasJob || isComputing)
}

// busy is like works, but bridges longer pauses in a computation.
func (p *process) busy(now time.Time) bool { return p.works(now) || p.ready && p.computes(now) }

// overran reports whether a process has had all the time that work without users gets. Only a current one may compute without a limit.
func (p *process) overran(now time.Time) bool {
	limit := time.Duration(p.version.IdleTimeout) + overtime
	if p.outdated {
		return min(now.Sub(p.used), p.outdatedFor(now)) >= limit
	}
	return min(now.Sub(p.used), now.Sub(p.started)) >= limit && !p.computes(now)
}

func (a *app) session(id string, now time.Time) *session {
	if a.sessions[id] == nil {
		a.sessions[id] = &session{id: id, used: now, sockets: map[*process]int{}, feeds: map[*process]int{}}
	}
	return a.sessions[id]
}

// users counts the users of each process.
func (a *app) users(now time.Time) map[*process]int {
	n := map[*process]int{}
	for _, u := range a.sessions {
		if u.isUser(now) {
			n[u.process]++
		}
	}
	return n
}

// current returns the processes of a version that accept new sessions.
func (a *app) current(v *version) []*process {
	return slices.DeleteFunc(slices.Clone(a.processes), func(p *process) bool { return p.runs() != v || p.outdated })
}

func (a *app) newest() *version { return a.versions[len(a.versions)-1] }

// serving returns the version for new sessions: the running one, or else the newest that has not failed. It prefers a version
// whose packages are ready, so that users do not wait for a build. It may return nil.
func (a *app) serving() (unbuilt *version) {
	for _, p := range a.processes {
		if p.ready && !p.outdated {
			return p.runs()
		}
	}
	for _, v := range slices.Backward(a.versions) {
		if v.failure == "" && !v.unbuilt() {
			return v
		} else if v.failure == "" {
			unbuilt = cmp.Or(unbuilt, v)
		}
	}
	return unbuilt
}

// candidate returns the version for new sessions or, if all versions have failed, the one whose retry is due first. It returns nil if the
// app has no versions.
func (a *app) candidate() *version {
	if v := a.serving(); v != nil || len(a.versions) == 0 {
		return v
	}
	return slices.MinFunc(a.versions, func(x, y *version) int { return x.retryAt.Compare(y.retryAt) })
}

// cannotStart reports whether all versions have failed, one of them recently. An app with data then moves to another node. The result
// expires, because the cause may be gone, and only the app's home can find that out.
func (a *app) cannotStart(now time.Time) bool {
	return a.serving() == nil && slices.ContainsFunc(a.versions, func(v *version) bool { return now.Sub(v.retryAt) < failedFor })
}

// wanted returns a version to start without a request, or nil: a new version of a running app, or one that lacks warm processes or
// a spare. room is the result of spareBytes.
func (a *app) wanted(now time.Time, room int64) *version {
	v := a.candidate()
	// Start nothing just after a crash, or while another start is in progress.
	if v == nil || a.unloaded || now.Sub(a.crashed) < firstRetry ||
		slices.ContainsFunc(a.current(a.newest()), func(p *process) bool { return !p.ready }) {
		return nil
	}
	running := len(a.current(v))
	n := a.newest()
	disrupts := n.failure != "" && n.excludes(v) // Each retry would stop the version that works.
	isDue := !n.unbuilt() && !disrupts && !now.Before(n.retryAt)
	replaces := n != v && (running > 0 || n.Keep > 0)
	if isDue && (replaces || a.hasUntriedOutput()) {
		return n
	}

	resumes := a.interrupted && running == 0 && v.failure == ""
	if resumes || running < v.Keep && !now.Before(v.retryAt) || a.wantsSpare(v, now, room) {
		return v
	}
	return nil
}

// unused returns the processes to stop. room is the result of spareBytes.
func (a *app) unused(now time.Time, room int64) (out []*process) {
	v := a.serving()
	users, left := a.users(now), a.current(v)
	for _, p := range slices.Backward(a.processes) {
		idle := now.Sub(p.used) >= time.Duration(p.version.IdleTimeout)
		others := func() []*process { return where(left, func(q *process) bool { return q != p }) }
		blocksUser := p.silent(now, hungAfter) && now.Sub(p.awaited) < blockedAfter
		isDeserted := p.outdated && users[p] == 0
		switch {
		case !p.ready || p.open > 0: // A process that is starting or serving a request keeps running.
		case blocksUser:
			out, left = append(out, p), others()
		case isDeserted && a.hasPoller(p, now):
		// Data can be renewed every minute, so such a process stops at its first rest, or timers would keep many of them running.
		case isDeserted && a.hasOnlyOldData(p) && !p.works(now):
			out = append(out, p)
		case p.busy(now) && !p.overran(now):
		case p.outdated && idle, isDeserted && !a.hasClients(p, now):
			out = append(out, p)
		case p.outdated:
		// An idle process stays if a spare would have to replace it at once.
		case idle && len(left) > p.version.Keep && (room <= 0 || !a.nearlyFull(v, others(), users, now)):
			out, left = append(out, p), others()
		}
	}
	return out
}

// unload dismisses the processes that have no requests, even those that the app wants to keep.
func (a *app) unload(now time.Time) {
	a.unloaded = true
	a.dismiss(where(a.processes, func(p *process) bool { return p.open == 0 }), now)
}

// add makes v the newest version. The oldest one is always kept, because it may be the only one that starts.
func (a *app) add(v *version) {
	a.versions = append(a.versions, v)
	if len(a.versions) > maxVersions {
		failed := slices.IndexFunc(a.versions[1:], func(v *version) bool { return v.failure != "" })
		i := 1 + max(failed, 0)
		a.versions = slices.Delete(a.versions, i, i+1)
	}
	a.outdate(0)
}

// outdate marks a process as outdated if the app no longer keeps its version, or if it runs the oldest kept version and the process's
// number is lower than before. It ends the outdated processes that are not ready yet.
func (a *app) outdate(before int) {
	for _, p := range slices.Clone(a.processes) {
		i := slices.Index(a.versions, p.runs())
		if p.outdated = p.outdated || i < 0 || i == 0 && p.number < before; p.outdated && !p.ready {
			a.end(p, errUnused, time.Time{})
		}
	}
}

// started records that a process is ready, which completes a deployment or reload.
func (a *app) started(p *process) {
	p.ready = true
	a.accept(p)
}

// accept makes the version that has started in a process the one that serves.
func (a *app) accept(p *process) {
	v := p.version
	v.failure, v.failures, v.retryAt = "", 0, time.Time{}
	a.interrupted, v.worked = false, true
	replaces := a.versions[0] != v
	// Drop the older versions. outdate then ends their processes that are still starting.
	a.versions = a.versions[slices.Index(a.versions, v):]
	if p == a.reload || replaces {
		a.crashes = 0
	}
	if p.isReload {
		a.freeze(p.number)
	}
	if p == a.reload {
		a.outdate(p.number)
	} else {
		a.outdate(0)
	}
}

// end stops a process and releases its sessions, so that no request reaches it while it exits.
func (a *app) end(p *process, why error, now time.Time) {
	if p.ended != nil {
		return
	}
	p.ended = why
	p.stop(why)
	a.processes = slices.DeleteFunc(a.processes, func(q *process) bool { return q == p })
	var failure error
	switch v := p.version; {
	case errors.Is(why, errUnused): // A regular stop is not a failure, so there is nothing to record.
	case p.ready: // The process had started, so this is a crash, which is reported to its sessions.
		if now.Sub(a.crashed) >= crashWarning {
			a.crashes = 0
		}
		a.crashes, a.crashed, a.crashCause, failure = a.crashes+1, now, why, why
	default: // a failed start, which users see only if no earlier version can serve them
		v.failure, v.retryAt = fmt.Sprintf("version %s did not start: %v", v.id, why), now.Add(firstRetry<<min(v.failures, 5))
		// The oldest version may be the one that has worked, so it gets another attempt if that is due.
		if v.failures++; a.serving() == nil && (len(a.versions) == 0 || now.Before(a.versions[0].retryAt)) {
			failure = errNoStart
		} else if a.serving() == v && p != a.reload {
			const text = "version %s runs, but another process did not start: %v; if it cannot run twice, set max_processes: 1"
			v.failure = fmt.Sprintf(text, v.id, why)
		}
	}
	for _, u := range a.sessions {
		if u.process == p {
			u.process, u.failure = nil, failure
			u.gradio = gradioCalls{}
		}
	}
}

// crashReport describes the recent crashes, or a later kill, which outlasts the deployment that caused it, or else a process
// that may soon be killed for its memory. It returns "" if there are none.
func (a *app) crashReport(now time.Time) string {
	switch {
	case now.Sub(a.killed) < crashWarning && a.killed.After(a.crashed):
		return a.killText
	case a.crashes == 0 || now.Sub(a.crashed) >= crashWarning:
		if large := where(a.processes, func(p *process) bool { return p.large }); len(large) > 0 {
			return "a process has reached 80% of its memory limit " + large[0].version.memoryAdvice()
		}
		return ""
	case a.crashes == 1:
		return fmt.Sprintf("a process crashed: %v", a.crashCause)
	}
	return fmt.Sprintf("%d processes crashed, the last one: %v", a.crashes, a.crashCause)
}

// forget drops unused sessions, because the door does not report when they end. It also drops failures that are too old to show.
func (a *app) forget(now time.Time) {
	for id, u := range a.sessions {
		limit := forgetAfter
		if u.process != nil {
			limit = max(limit, time.Duration(u.process.version.IdleTimeout))
		}
		if u.open == 0 && now.Sub(u.used) > limit {
			delete(a.sessions, id)
		} else if u.open == 0 && now.Sub(u.used) > requestGrace {
			u.failure = nil
		}
	}
}
