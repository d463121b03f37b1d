package apps

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/engine"
)

const (
	maxTrials   = 8  // per app; a caller whose trial was dropped begins it again
	trialOutput = 20 // lines
)

// trial is a request to start an app's newest version, even if the app is idle or that version has failed. Like a reload, it replaces
// the app's other processes if it succeeds. It continues without its caller.
type trial struct {
	id      string
	asked   time.Time
	process *process
	engine.Trial
}

func (s *Server) postTrial(r *http.Request) any {
	var req engine.TrialRequest
	if err := json.NewDecoder(r.Body).Decode(&req); err != nil {
		return problem(http.StatusBadRequest, engine.CodeBadRequest, err.Error())
	}
	switch {
	case req.Elsewhere != "":
		s.locked(func() { cmp.Or(s.apps[req.Document], &app{}).skipTrial(req.Elsewhere) })
		return engine.Trial{State: api.TrialSkipped}
	case req.Scan && !s.awaitScan(r.Context(), req.Document):
		return engine.Trial{State: api.TrialWaiting}
	case req.Scan && req.Drop:
		return s.dropVersions(req.Document)
	case req.Scan:
		return engine.Trial{State: engine.TrialScanned}
	}
	var files []file
	var written []string
	var needsData bool
	if req.ID == "" && CheckName(req.Document) == nil {
		files, _ = listFiles(filepath.Join(s.o.Dir, req.Document)) // The scanner meets the same error, and reports it.
		written, needsData = s.savedFiles(req.Document)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	a := s.apps[req.Document]
	if a == nil || a.removed {
		s.requestScan()
		return engine.Trial{State: api.TrialWaiting, Detail: "the engine has not found the app's folder"}
	}
	if req.ID == "" {
		result := a.knownResult(files)
		result.Written, result.NeedsData = written, needsData
		return result
	}
	if i := slices.IndexFunc(a.trials, func(t *trial) bool { return t.id == req.ID }); i >= 0 {
		result := a.trials[i].withOutput()
		if result.State == api.TrialReady {
			result.OlderPages = a.outdatedPages(time.Now())
			result.OlderClients = a.connectedClients()
		}
		return result
	}
	if req.SecretsTag != s.secrets.Tag {
		return engine.Trial{State: api.TrialWaiting, Detail: "the engine has not received the current secrets"}
	}
	if !s.enter(a) {
		return engine.Trial{State: api.TrialWaiting, Detail: "the agent is installing the app's data"}
	}
	t := &trial{id: req.ID, asked: time.Now(), Trial: engine.Trial{State: api.TrialStarting}}
	a.trials = append(a.trials[max(0, len(a.trials)+1-maxTrials):], t)
	s.requestScan()
	return t.Trial
}

// skipTrial makes the app's retries due, and so ends cannotStart. It does so once for each trial, and not for one that has failed here.
func (a *app) skipTrial(id string) {
	if a.skipped == id || slices.ContainsFunc(a.trials, func(t *trial) bool { return t.id == id }) {
		return
	}
	a.skipped = id
	for _, v := range a.versions {
		v.retryAt = time.Time{}
	}
}

// awaitScan waits until the scanner has copied what an app's folder has now. It returns false if ctx ends first.
func (s *Server) awaitScan(ctx context.Context, name string) bool {
	began := time.Now()
	s.requestScan()
	return s.await(ctx, func() bool { return s.scanned.After(began) && (s.apps[name] == nil || !s.apps[name].updating) })
}

// dropVersions leaves an app only the version that is in its folder now, if any, and stops the processes of the others. They must not
// run on data that is being restored or removed, not even while that version is being built, or if it fails.
func (s *Server) dropVersions(name string) engine.Trial {
	state := engine.TrialScanned
	s.update(func() {
		a := cmp.Or(s.apps[name], &app{})
		a.versions = a.versions[max(len(a.versions)-1, 0):]
		if a.problem != "" || a.awaiting != nil {
			a.versions = nil
		}
		dropped := func(p *process) bool { return !slices.Contains(a.versions, p.runs()) }
		for _, p := range where(a.processes, dropped) {
			a.end(p, errUnused, time.Now())
		}
		if slices.ContainsFunc(a.launched, dropped) {
			state = api.TrialWaiting
		}
	})
	return engine.Trial{State: state}
}

// knownResult reports, without a start, whether the files that the app's folder has now have ever started or have only failed. A version
// that has started once is the oldest one, so its later failures do not count.
func (a *app) knownResult(files []file) engine.Trial {
	failure := a.problem
	if len(a.versions) > 1 {
		failure = cmp.Or(failure, a.newest().failure)
	}
	switch {
	case a.updating || !sameFiles(a.files, files) || a.awaiting != nil:
	case failure != "":
		return engine.Trial{State: api.TrialFailed, Detail: oneLine(failure, maxLine)}
	case len(a.versions) > 0 && a.newest().worked && a.newest().sessionFails:
		return engine.Trial{State: api.TrialReady, Warning: errSession.Error()}
	case len(a.versions) > 0 && a.newest().worked:
		return engine.Trial{State: api.TrialReady}
	}
	return engine.Trial{State: api.TrialWaiting, Detail: "a request without an id starts nothing"}
}

// advanceTrials starts the processes of an app's trials, and records their results. The caller holds the lock.
func (s *Server) advanceTrials(a *app) {
	for _, t := range a.trials {
		switch p := t.process; {
		case t.State != api.TrialStarting, p != nil && !p.ready && p.ended == nil:
		case p != nil && p.ready:
			t.State, t.Detail, t.Warning = api.TrialReady, cmp.Or(p.kept, p.refused.Load().report(), p.version.liveLimit()), p.warning
			t.Folder = s.folderMode(p.version)
		case p != nil && !errors.Is(p.ended, errUnused):
			t.State, t.Detail = api.TrialFailed, oneLine(p.ended.Error(), maxLine)
		case a.unloaded:
			t.State, t.Detail = api.TrialSkipped, "the agent has stopped the app, so that another node can write its data"
		// The trial has no process yet, or a reload or a changed secret has stopped it. Only a scan that began after the request is
		// certain to have seen the caller's files.
		case !s.scanned.After(t.asked) || a.updating || s.ctx.Err() != nil:
		case a.problem == "" && a.awaiting != nil:
			t.State = api.TrialFailed
			t.Detail = "this node has no output that was made by the files in its folder"
		case a.problem != "" || len(a.versions) == 0:
			t.State, t.Detail = api.TrialFailed, cmp.Or(a.problem, errNoApp.Error())
		default:
			t.process, t.Version = s.startingProcess(a), a.newest().id
			a.reload = t.process
		}
	}
}

// startingProcess returns a process of the newest version that is not ready yet, and starts one if there is none.
func (s *Server) startingProcess(a *app) *process {
	for _, p := range slices.Backward(a.current(a.newest())) {
		if !p.ready {
			return p
		}
	}
	return s.start(a, a.newest())
}

var callInR = regexp.MustCompile(`^\[\d+\] +\d+: `)

// withOutput returns the trial's state, with what the app has logged for it unless its process has started without a warning.
func (t *trial) withOutput() engine.Trial {
	out, p := t.Trial, t.process
	if p == nil || t.State == api.TrialReady && t.Warning == "" {
		return out
	}
	from := func(q *process, text string) bool { return strings.HasPrefix(text, fmt.Sprintf("[%d] ", q.number)) }
	for _, line := range p.app.log.last(engine.MaxLogLines) {
		// Leave out the processes that serve users. The lines of a build remain.
		other := slices.ContainsFunc(p.app.processes, func(q *process) bool { return q != p && from(q, line.Text) })
		if other = other || p.compared != nil && from(p.compared, line.Text); !other && (!line.Time.Before(t.asked) || from(p, line.Text)) {
			out.Output = append(out.Output, line.Text)
		}
	}
	if len(out.Output) > trialOutput { // R prints the calls after the error, which they would displace.
		out.Output = slices.DeleteFunc(out.Output, callInR.MatchString)
	}
	out.Output = out.Output[max(0, len(out.Output)-trialOutput):]
	return out
}
