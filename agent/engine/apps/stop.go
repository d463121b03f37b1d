package apps

import (
	"context"
	"errors"
	"net/http"
	"os"
	"path/filepath"
	"time"

	"github.com/ushercluster/usher/agent/base/cadence"
	"github.com/ushercluster/usher/agent/engine"
)

// A stop signal aborts whatever R is doing, and makes Flask drop its requests. So a planned stop of an app with data first waits until the
// process is at rest. It gets no new requests meanwhile. See ADR 0114.
//
//	app.end -> at rest? (at most busyGrace - exitGrace) -> signal -> exitGrace, or the rest of busyGrace -> kill

const (
	restFor   = 250 * time.Millisecond // how long a process must be at rest, because a click reaches its handler only after a moment
	chattyFor = 5 * time.Second        // after this time, messages from open pages no longer prolong the wait
	quietFor  = 2 * time.Second        // how long it must not have computed, because work in the background pauses for the disk or the network

	// workingFile exists in a process's temporary directory while its launcher knows of work that no request shows.
	workingFile = "usher-working"
)

const interruptedText = "a process was stopped while it was still working, so its result may be lost or incomplete"

// isPlanned reports whether a process is stopped for another reason than its own failure.
func isPlanned(cause error) bool {
	return errors.Is(cause, errUnused) || errors.Is(cause, context.Canceled)
}

// untilSignal returns a context that ends when a process may get its stop signal, which is some time after ctx has ended. The caller must
// call exited when the program has ended.
func (s *Server) untilSignal(ctx context.Context, p *process, out *output) (_ context.Context, exited func()) {
	signal, send := context.WithCancelCause(context.WithoutCancel(ctx))
	done := make(chan struct{})
	go func() {
		defer close(done)
		select {
		case <-signal.Done():
			return
		case <-ctx.Done():
		}
		p.stopped = time.Now()
		if isPlanned(context.Cause(ctx)) && s.interrupts(signal, p, out) {
			out.note(interruptedText)
			s.locked(func() { p.app.killed, p.app.killText = time.Now(), interruptedText })
		}
		send(context.Cause(ctx))
	}()
	return signal, func() { send(nil); <-done }
}

// interrupts waits until a process with data is at rest, or ctx ends with its exit. It reports whether a signal now interrupts any work.
func (s *Server) interrupts(ctx context.Context, p *process, out *output) bool {
	var waits, busy bool
	s.locked(func() {
		isHung := p.silent(p.stopped, hungAfter) && !p.computes(p.stopped)
		waits, busy = p.ready && (p.version.single || p.app.hasFolder) && !isHung, p.busy(p.stopped)
	})
	if !waits {
		return busy
	}
	limit, cancel := context.WithTimeout(ctx, busyGrace-exitGrace)
	defer cancel()
	defer time.AfterFunc(blockedAfter, func() { out.note("waiting for the process to finish its work") }).Stop()
	for rested := false; limit.Err() == nil; _ = cadence.Sleep(limit, restFor) {
		atRest := s.isAtRest(limit, p)
		gotMessage := p.received.Swap(false) && time.Since(p.stopped) < chattyFor
		if rested && atRest && !gotMessage {
			return false
		}
		rested = atRest
	}
	return ctx.Err() == nil
}

// isAtRest reports whether a process shows no sign of work. It waits for the response to a probe.
func (s *Server) isAtRest(ctx context.Context, p *process) bool {
	var works bool
	s.locked(func() { works = p.unanswered > 0 || time.Since(p.computed) < quietFor })
	if _, err := os.Lstat(filepath.Join(p.dir, "tmp", workingFile)); works || err == nil {
		return false
	}
	_, _, err := s.call(ctx, p, http.MethodGet, engine.DefaultPrefix+"health", nil, nil)
	return err == nil
}

// finisher counts the requests to which a process has not begun to respond. It lets a request go on after its client has left, because the
// app does too, and only the response shows when it has finished. A drain disconnects all clients before it stops the app.
type finisher struct {
	s    *Server
	p    *process
	next http.RoundTripper
}

func (f finisher) RoundTrip(req *http.Request) (*http.Response, error) {
	type result struct {
		resp *http.Response
		err  error
	}
	client := req.Context()
	ctx, cancel := context.WithCancel(context.WithoutCancel(client))
	done := make(chan result)
	f.s.locked(func() { f.p.unanswered++ })
	go func() { // This ends with the process's connection at the latest.
		resp, err := f.next.RoundTrip(req.WithContext(ctx)) //nolint:bodyclose // The caller closes it, or cancel does.
		f.s.locked(func() { f.p.unanswered-- })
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
