package builtin

import (
	"context"
	"crypto/sha256"
	"crypto/subtle"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/ushercluster/usher/agent/base/cadence"
	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/engine"
)

const maxAPIBody = 64 << 10

// Reasons why a reload ends early.
var (
	errSuperseded    = errors.New("a reload with a higher fencing token took its place")
	errStale         = errors.New("a higher fencing token was seen for this document")
	errRunning       = errors.New("the document is already being reloaded")
	errReloadTimeout = errors.New("the reload took longer than its timeout")
)

// requireAgent wraps h so that only the agent can call it. It checks the shared secret if one is configured, and otherwise applies
// engine.CheckCaller.
func (s *Server) requireAgent(h http.HandlerFunc) http.HandlerFunc {
	if s.o.SecretFile != "" {
		return s.requireSecret(h)
	}
	user := engine.UnknownUser
	if s.o.InAgent {
		user = os.Geteuid()
	}
	return func(w http.ResponseWriter, r *http.Request) {
		if err := engine.CheckCaller(r, user); err != nil {
			s.writeProblem(w, engine.Problem{Status: http.StatusUnauthorized, Code: engine.CodeDenied, Detail: err.Error()})
			return
		}
		h(w, r)
	}
}

// requireSecret checks the shared secret if one is configured.
func (s *Server) requireSecret(h http.HandlerFunc) http.HandlerFunc {
	if s.o.SecretFile == "" {
		return h
	}
	return func(w http.ResponseWriter, r *http.Request) {
		want, err := engine.ReadSecret(s.o.SecretFile)
		if err != nil {
			s.log.Error().Err(err).Msg("engine secret unreadable")
			s.writeProblem(w, engine.Problem{Status: http.StatusInternalServerError, Code: engine.CodeFailed})
			return
		}
		got, _ := strings.CutPrefix(r.Header.Get("Authorization"), "Bearer ")
		a, b := sha256.Sum256([]byte(got)), sha256.Sum256([]byte(want)) // hashing gives both values the same length
		if subtle.ConstantTimeCompare(a[:], b[:]) != 1 {
			w.Header().Set("WWW-Authenticate", "Bearer")
			s.writeProblem(w, engine.Problem{Status: http.StatusUnauthorized, Code: engine.CodeDenied,
				Detail: "the engine API requires the shared secret"})
			return
		}
		h(w, r)
	}
}

func (s *Server) serveLoadReport(w http.ResponseWriter, _ *http.Request) {
	n, _ := s.sessions.count()
	rep := engine.Report{Version: 1, Sessions: n, Documents: []engine.DocumentReport{}}
	for _, d := range s.loader.loaded() {
		if len(rep.Documents) < engine.MaxReportDocuments {
			rep.Documents = append(rep.Documents, engine.DocumentReport{Key: d.key, Bytes: d.current().Bytes})
		}
	}
	s.writeJSON(w, rep)
}

func (s *Server) serveReload(w http.ResponseWriter, r *http.Request) {
	release, ok := s.life.hold()
	if !ok {
		s.writeError(w, "", errClosed)
		return
	}
	defer release()
	req, err := readReload(w, r)
	if err != nil {
		s.writeProblem(w, engine.Problem{Status: http.StatusBadRequest, Code: engine.CodeBadRequest, Detail: err.Error()})
		return
	}
	// A reload may outlast the server's write timeout, so remove it if there is one.
	// (net/http itself removes the read timeout.)
	_ = http.NewResponseController(w).SetWriteDeadline(time.Time{})

	ctx, cancel := context.WithCancelCause(r.Context())
	defer cancel(nil)
	defer context.AfterFunc(s.life.ctx, func() { cancel(errClosed) })()
	start := s.o.Now()
	p := newProgress(w, r)
	t, err := s.reloadDocument(ctx, cancel, req, p)
	w = p.finish(w)
	if err != nil {
		s.writeReloadError(w, req, err)
		return
	}
	took := s.o.Now().Sub(start)
	s.log.Info().Str(logs.Document, req.Document).Str(logs.Task, req.Task).Int("rows", t.Rows).
		Int64(logs.Duration, took.Milliseconds()).Msg("document reloaded")
	s.writeJSON(w, engine.ReloadResult{Rows: int64(t.Rows), DurationMS: took.Milliseconds(),
		Message: fmt.Sprintf("%d rows, %d columns", t.Rows, len(t.Columns))})
}

func readReload(w http.ResponseWriter, r *http.Request) (engine.ReloadRequest, error) {
	var req engine.ReloadRequest
	if err := readBody(w, r, &req); err != nil {
		return req, err
	}
	return req, req.Validate()
}

func readBody(w http.ResponseWriter, r *http.Request, to any) error {
	body, err := io.ReadAll(http.MaxBytesReader(w, r.Body, maxAPIBody))
	if err != nil {
		return err
	}
	return json.Unmarshal(body, to)
}

// serveChanged handles a notification of changed files. It rereads the affected documents before users request them.
func (s *Server) serveChanged(w http.ResponseWriter, r *http.Request) {
	var c engine.FilesChanged
	if err := readBody(w, r, &c); err != nil {
		s.writeProblem(w, engine.Problem{Status: http.StatusBadRequest, Code: engine.CodeBadRequest, Detail: err.Error()})
		return
	}
	if filepath.Clean(c.Folder) == s.loader.dir && !s.life.start(s.refresh) {
		s.writeError(w, "", errClosed)
		return
	}
	w.WriteHeader(http.StatusNoContent)
}

// refresh rereads the documents whose files were replaced, and forgets those that were deleted.
func (s *Server) refresh(ctx context.Context) {
	s.loader.refresh(ctx)
	s.reloads.forget(s.loader.forgetDeleted())
}

// writeReloadError responds to a reload that did not succeed.
func (s *Server) writeReloadError(w http.ResponseWriter, req engine.ReloadRequest, err error) {
	p := engine.Problem{Detail: err.Error()}
	switch {
	case errors.Is(err, errStale), errors.Is(err, errSuperseded):
		p.Status, p.Code = http.StatusConflict, engine.CodeStaleFence
	case errors.Is(err, errRunning):
		p.Status, p.Code = http.StatusConflict, engine.CodeRunning
	case errors.Is(err, errReloadTimeout):
		p.Status, p.Code = http.StatusGatewayTimeout, engine.CodeTimeout
	case errors.Is(err, context.Canceled): // the client is gone
		p.Status, p.Code = http.StatusServiceUnavailable, engine.CodeAborted
	default:
		s.writeError(w, req.Document, err)
		return
	}
	s.writeProblem(w, p)
}

// runningReload is a reload in progress.
type runningReload struct {
	fence  uint64
	cancel context.CancelCauseFunc
	done   chan struct{}
}

// reloadDocument reloads a document, unless document.claim refuses because of another reload, and records the outcome in the counters.
// cancel must cancel ctx; a reload with a higher fencing token calls it to take over. The progress stream p starts only when the reload
// does, so a refused call gets a plain response.
func (s *Server) reloadDocument(ctx context.Context, cancel context.CancelCauseFunc, req engine.ReloadRequest,
	p *progress) (*Table, error) {
	d, err := s.loader.document(req.Document)
	if err != nil {
		return nil, err
	}
	attempt := Attempt{Document: req.Document, Task: req.Task, Occurrence: req.Occurrence, Attempt: req.Attempt}
	run := &runningReload{fence: req.Fence, cancel: cancel, done: make(chan struct{})}
	if err := d.claim(ctx, run); err != nil {
		s.reloads.record(attempt, req.Fence, reloadRefused, errorCode(err))
		return nil, err
	}
	s.reloads.record(attempt, req.Fence, reloadStarted, "running")
	ctx, stop := context.WithTimeoutCause(ctx, req.Timeout(), errReloadTimeout)
	defer stop()
	t, err := s.readForReload(ctx, d.key, p)
	if err == nil {
		err = d.publish(ctx, run, t)
	}
	if err == nil {
		s.loader.replaced(d.key, t)
	}
	if err != nil {
		s.reloads.record(attempt, req.Fence, reloadFailed, errorCode(err))
	} else {
		s.reloads.record(attempt, req.Fence, reloadFinished, "ok")
	}
	d.releaseClaim(run) // Release the claim only after recording, so that waiting reloads see the outcome.
	if err != nil {
		return nil, err
	}
	return t, nil
}

// readForReload reads the document; it takes at least ReloadDelay.
func (s *Server) readForReload(ctx context.Context, key string, p *progress) (*Table, error) {
	file, info, err := s.loader.stat(key)
	if err != nil {
		return nil, err
	}
	p.startStream(ctx, file, info.Size())
	if s.o.ReloadDelay != nil {
		if cadence.Sleep(ctx, s.o.ReloadDelay(key)) != nil {
			return nil, context.Cause(ctx)
		}
	}
	t, _, err := s.loader.read(ctx, key, p)
	return t, err
}

// claim makes run the only reload of d. The first rule that applies decides:
//
//   - a token lower than the highest seen is stale
//   - a token higher than that of the running reload aborts it and takes over
//   - while one runs, any other call is refused, even with the same token: otherwise one
//     connection could abort another's reload
//
// A call without a token (0) is never stale, and never takes over.
func (d *document) claim(ctx context.Context, run *runningReload) error {
	for {
		other, err := d.tryClaim(run)
		if other == nil {
			return err
		}
		select {
		case <-other.done:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// tryClaim tries to make run the document's reload. If it had to cancel another reload, it returns that one, and the caller must
// wait for it and try again.
func (d *document) tryClaim(run *runningReload) (*runningReload, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if run.fence != 0 && run.fence < d.fence {
		return nil, errStale
	}
	other := d.running
	if other != nil && run.fence <= other.fence {
		return nil, errRunning
	}
	d.fence = max(d.fence, run.fence)
	if other != nil {
		other.cancel(errSuperseded)
		return other, nil
	}
	d.running = run
	return nil, nil
}

// publish makes t the document's data, unless run was canceled in the meantime. The lock makes the check and the swap atomic.
func (d *document) publish(ctx context.Context, run *runningReload, t *Table) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	if run.fence != 0 && run.fence < d.fence {
		return errSuperseded
	}
	d.table, d.failed = t, nil
	return nil
}

func (d *document) releaseClaim(run *runningReload) {
	d.mu.Lock()
	d.running = nil
	d.mu.Unlock()
	close(run.done)
}

// errorCode returns the label of an error in the counters.
func errorCode(err error) string {
	var ce *CSVError
	switch {
	case errors.Is(err, errStale), errors.Is(err, errSuperseded):
		return engine.CodeStaleFence
	case errors.Is(err, errRunning):
		return engine.CodeRunning
	case errors.Is(err, errReloadTimeout):
		return engine.CodeTimeout
	case errors.Is(err, context.Canceled), errors.Is(err, errClosed):
		return engine.CodeAborted
	case errors.As(err, &ce), errors.Is(err, errTooBig), errors.Is(err, errChanged):
		return engine.CodeMalformed
	case errors.Is(err, ErrNoDocument):
		return engine.CodeUnknown
	}
	return engine.CodeFailed
}

const (
	progressInterval = time.Second

	// lineTimeout is how long a line may wait for a client that does not read; then the
	// connection is closed, which ends the reload.
	lineTimeout = 10 * time.Second
)

// progress streams a reload's progress to the client: once at the beginning and then every
// second. The reload only records its position, so a slow client does not delay it. A nil
// progress sends nothing.
type progress struct {
	w    http.ResponseWriter // owned by run from startStream to finish
	size int64               // file size in bytes

	cancel context.CancelFunc // nil until startStream
	done   chan struct{}      // closed when run has ended

	mu    sync.Mutex
	step  string
	rows  int
	bytes int64
}

// newProgress returns nil if the client does not accept a progress stream.
func newProgress(w http.ResponseWriter, r *http.Request) *progress {
	for _, accept := range r.Header.Values("Accept") {
		for t := range strings.SplitSeq(accept, ",") {
			t, _, _ = strings.Cut(t, ";")
			if strings.EqualFold(strings.TrimSpace(t), engine.ProgressType) {
				return &progress{w: w, step: "waiting"}
			}
		}
	}
	return nil
}

// startStream sends the response's header and the first line. From here on an error can only
// be the last line.
func (p *progress) startStream(ctx context.Context, file string, size int64) {
	if p == nil {
		return
	}
	ctx, p.cancel = context.WithCancel(ctx)
	p.size, p.done = size, make(chan struct{})
	h := p.w.Header()
	h.Set("Content-Type", engine.ProgressType)
	h.Set("Connection", "close") // Do not reuse the connection, so that the last line's write deadline cannot affect another request.
	p.w.WriteHeader(http.StatusOK)
	go p.run(ctx, fmt.Sprintf("reading %s, %s", file, sizeText(size)))
}

func (p *progress) run(ctx context.Context, first string) {
	defer close(p.done)
	p.writeLine(first)
	tick := time.NewTicker(progressInterval)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
			p.writeLine(p.text())
		}
	}
}

// writeLine writes one line. If that fails, net/http cancels the request's context, which
// ends the reload.
func (p *progress) writeLine(text string) {
	b, _ := json.Marshal(map[string]string{"progress": text}) // encoding strings cannot fail
	_, _ = lineWriter{p.w}.Write(append(b, '\n'))
	_ = http.NewResponseController(p.w).Flush()
}

// finish waits for the last progress line and returns the writer for the result: w itself if
// no stream was started.
func (p *progress) finish(w http.ResponseWriter) http.ResponseWriter {
	if p == nil || p.cancel == nil {
		return w
	}
	p.cancel()
	<-p.done
	return lineWriter{w}
}

// stepReporter returns the function through which a step reports its position in the file;
// nil if the client does not want progress.
func (p *progress) stepReporter(step string) func(rows int, bytes int64) {
	if p == nil {
		return nil
	}
	return func(rows int, bytes int64) {
		p.mu.Lock()
		p.step, p.rows, p.bytes = step, rows, bytes
		p.mu.Unlock()
	}
}

func (p *progress) text() string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return fmt.Sprintf("%s: %d rows, %d %% of the file", p.step, p.rows, min(100*p.bytes/max(p.size, 1), 100))
}

// sizeText formats a file's size. It rounds up, so that only an empty file is 0 kB.
func sizeText(n int64) string {
	if n < 1e6 {
		return fmt.Sprintf("%d kB", (n+999)/1e3)
	}
	return fmt.Sprintf("%d MB", (n+999_999)/1e6)
}

// lineWriter writes to a response whose header has already been sent. It can ignore WriteHeader because a problem document includes
// its status.
type lineWriter struct{ http.ResponseWriter }

// WriteHeader implements http.ResponseWriter.
func (lineWriter) WriteHeader(int) {}

// Write implements http.ResponseWriter.
func (l lineWriter) Write(b []byte) (int, error) {
	_ = http.NewResponseController(l.ResponseWriter).SetWriteDeadline(time.Now().Add(lineTimeout))
	return l.ResponseWriter.Write(b)
}
