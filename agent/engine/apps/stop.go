package apps

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/base/cadence"
	"github.com/ushercluster/usher/agent/engine"
)

// A stop signal aborts whatever R is doing, and makes Flask drop its requests. So a planned stop of an app with data first waits until the
// process is at rest. It gets no new requests after app.end, but its pages stay connected. See ADR 0121.
//
//	app.dismiss -> app.end -> at rest? (until busyGrace - exitGrace) -> signal -> exitGrace, or the rest of busyGrace -> kill

const (
	restFor   = 250 * time.Millisecond // how long a process must be at rest, because a click reaches its handler only after a moment
	chattyFor = 5 * time.Second        // after this time, messages from open pages no longer prolong the wait
	quietFor  = 2 * time.Second        // how long it must not have computed or saved, because background work pauses for the disk or the network

	// workingFile exists in a process's temporary directory while its launcher knows of work that no request shows.
	workingFile = "usher-working"
)

const (
	waitingText     = "waiting for the process to finish its work"
	interruptedText = "a process was stopped while it was still working, so its result may be lost or incomplete"
)

// noteDelays writes to an app's log which processes delay its stop, once for each stop. The caller holds the lock.
func (a *app) noteDelays(now time.Time) {
	for _, p := range a.delaying(now) {
		if !p.delayNoted.Equal(a.stopBegan) {
			p.delayNoted = a.stopBegan
			a.log.add(fmt.Sprintf("[%d] usher: %s", p.number, waitingText))
		}
	}
}

// isPlanned reports whether a process is stopped for another reason than its own failure.
func isPlanned(cause error) bool {
	return errors.Is(cause, errUnused) || errors.Is(cause, context.Canceled)
}

// untilSignal returns a context that ends when a process may get its stop signal, which is some time after ctx has ended. The caller must
// call exited when the program has ended.
func (s *Server) untilSignal(ctx context.Context, p *process, out *output) (_ context.Context, exited func()) {
	signal, send := context.WithCancelCause(context.WithoutCancel(ctx))
	s.locked(func() { p.signal = send })

	done := make(chan struct{})
	go func() {
		defer close(done)
		select {
		case <-signal.Done():
			return
		case <-ctx.Done():
		}

		s.readReports(p.app)
		s.locked(func() { p.stopped = cmp.Or(p.dismissed, time.Now()) })
		if isPlanned(context.Cause(ctx)) && s.interrupts(signal, p, out) {
			out.note(interruptedText)
			s.locked(func() { p.app.killed, p.app.killText = time.Now(), interruptedText })
		}
		send(context.Cause(ctx))
	}()
	return signal, func() { send(nil); <-done }
}

// interrupts waits until a process with data or a job in the background is at rest, or ctx ends with its exit or an excess of memory. It
// reports whether a signal now interrupts any work.
func (s *Server) interrupts(ctx context.Context, p *process, out *output) bool {
	var waits, works, wasUnused bool
	began := time.Now()
	s.locked(func() {
		hasData := p.version.single || p.app.hasFolder
		hasJob := p.reports && p.open == 0 // The script of an open page may loop forever.
		canFinish := p.ready && !p.isHung(began)
		waits = canFinish && (hasData || hasJob)
		works = p.works(began)
		wasUnused = p.dismissed.IsZero() && errors.Is(p.ended, errUnused)
	})
	if !waits {
		return works
	}

	limit, cancel := context.WithDeadline(ctx, p.stopped.Add(busyGrace-exitGrace))
	defer cancel()
	defer time.AfterFunc(blockedAfter, func() { out.note(waitingText) }).Stop()
	for rested := false; limit.Err() == nil; _ = cadence.Sleep(limit, restFor) {
		// The data is examined only before the first of the probes, because an app may record each request there. A process that is
		// ended as unused gets no time for writes: they come from a timer, or its data is about to be restored or removed.
		isSaving := !rested && !wasUnused && s.changesData(p)

		// The app cannot serve during this wait, so only the writes of the last requests get time here. See awaitsSave for the others.
		isEndless := isSaving && time.Since(began) >= saveHold
		if isEndless && s.isAtRest(limit, p) {
			return true
		}

		atRest := !isSaving && s.isAtRest(limit, p)
		gotMessage := p.received.Swap(false) && time.Since(began) < chattyFor
		if rested && atRest && !gotMessage {
			return false
		}
		rested = atRest
	}

	if errors.Is(context.Cause(ctx), errMemory) {
		out.note("the wait has ended, because " + context.Cause(ctx).Error())
		return true
	}
	return ctx.Err() == nil
}

// reportsWork reports whether the launcher of a process knows of work that no request shows.
func (p *process) reportsWork() bool {
	_, err := os.Lstat(filepath.Join(p.dir, "tmp", workingFile))
	return err == nil
}

// readReports records which of an app's processes report work.
func (s *Server) readReports(a *app) {
	var all []*process
	s.locked(func() { all = slices.Clone(a.launched) })

	for _, p := range all {
		reports := p.reportsWork()
		s.locked(func() {
			p.reports = reports
			if reports {
				p.reported = time.Now()
			}
		})
	}
}

// readSaves records which of an app's processes have just written to its data. It lists that folder, so call it only for a stop.
func (s *Server) readSaves(a *app) {
	var all []*process
	s.locked(func() { all = slices.Clone(a.launched) })

	for _, p := range all {
		saves := s.changesData(p)
		s.locked(func() { p.saves = saves })
	}
}

// isFeed reports whether a client has subscribed to a response, whose body therefore never ends.
func isFeed(method string, resp *http.Response) bool {
	kind, _, _ := strings.Cut(resp.Header.Get("Content-Type"), ";")
	return method == http.MethodGet && (kind == "text/event-stream" || kind == "multipart/x-mixed-replace")
}

// countBody counts a response until end is called: as a feed of its session, or else as work, such as a download or a streamed save.
func (s *Server) countBody(v *visit, resp *http.Response) (end func()) {
	u, p := v.session, v.process
	add := func(n int) {
		switch {
		case isFeed(v.Method, resp):
			u.feeds[p] += n
			if u.feeds[p] == 0 {
				delete(u.feeds, p)
			}
		case resp.StatusCode != http.StatusSwitchingProtocols:
			p.progressing += n
		}
	}

	s.locked(func() { add(1) })
	return func() { s.locked(func() { add(-1) }) }
}

// changesData reports whether a process has just written to a file in its app's data folder. Beside another process, that is not known.
func (s *Server) changesData(p *process) (changes bool) {
	var isAlone bool
	s.locked(func() { isAlone = len(p.app.launched) == 1 })
	if !isAlone {
		return false
	}

	eachFile(s.dataFolder(p.app), func(name string, info fs.FileInfo) {
		// An app may log all the time, and merely reading an SQLite database creates its side files.
		isSideFile := strings.HasSuffix(name, "-shm") || strings.HasSuffix(name, "-wal") && info.Size() == 0
		isData := !isSideFile && !strings.HasSuffix(name, ".log")
		changes = changes || isData && time.Since(info.ModTime()).Abs() < quietFor
	})
	return changes
}

// isAtRest reports whether a process shows no sign of work. It waits for the response to a probe.
func (s *Server) isAtRest(ctx context.Context, p *process) bool {
	var works bool
	s.locked(func() { works = p.unanswered > 0 || p.progressing > 0 || time.Since(p.computed) < quietFor })
	if works || p.reportsWork() {
		return false
	}
	_, _, err := s.call(ctx, p, http.MethodGet, engine.DefaultPrefix+"health", nil, nil)
	return err == nil
}

// postStop advances a stop for which the agent would otherwise have to disconnect the app's pages first. See engine.StopRequest.
func (s *Server) postStop(r *http.Request) any {
	var req engine.StopRequest
	if err := json.NewDecoder(r.Body).Decode(&req); err != nil {
		return problem(http.StatusBadRequest, engine.CodeBadRequest, err.Error())
	}

	var a *app
	var saving bool
	s.locked(func() { a, saving = s.document(req.Document), s.saving })
	if a == nil {
		return unknownApp()
	}
	if saving && req.Held { // The sessions are about to lose their process.
		s.pollAll(r.Context())
	}
	s.readReports(a)
	s.readSaves(a)

	var out engine.Stop
	s.update(func() { out.State = a.advanceStop(req.Held, time.Now()) })
	return out
}

// send passes a request to a process, and counts it until the response begins.
func (s *Server) send(p *process, req *http.Request) (*http.Response, error) {
	s.locked(func() { p.unanswered++ })
	defer s.locked(func() { p.unanswered-- })
	return s.transport.RoundTrip(withDeliveries(req))
}

// finisher lets a request go on after its client has left, because the app does too, and only the response shows when it has finished.
type finisher struct {
	s *Server
	p *process
}

func (f finisher) RoundTrip(req *http.Request) (*http.Response, error) {
	type result struct {
		resp *http.Response
		err  error
	}
	client := req.Context()
	ctx, cancel := context.WithCancel(context.WithoutCancel(client))
	done := make(chan result)
	go func() { // This ends with the process's connection at the latest.
		resp, err := f.s.send(f.p, req.WithContext(ctx)) //nolint:bodyclose // The caller closes it, or cancel does.
		context.AfterFunc(client, cancel)
		select {
		case done <- result{resp, err}:
		case <-client.Done():
		}
	}()
	select {
	case r := <-done:
		return r.resp, r.err
	case <-client.Done():
		time.AfterFunc(busyGrace, cancel) // A poll may never get a response.
		return nil, context.Cause(client)
	}
}
