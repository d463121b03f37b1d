package apps

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/coder/websocket"
	"google.golang.org/protobuf/encoding/protowire"

	"github.com/ushercluster/usher/agent/base/cadence"
)

// Many frameworks run an app's code only for a user, so a broken version starts like any other. The engine therefore opens one session
// before a new version gets users. See ADR 0098.

const (
	sessionTimeout = time.Minute
	crashWait      = 3 * time.Second
	checkAgent     = "usher-session-check" // the User-Agent of that session, which the launchers know too
	maxMessage     = 64 << 20

	// failedSuffix, after the directory of a version, names an empty file that keeps its sessionFails across a restart of the engine.
	failedSuffix = ".fails"
)

// errSession marks an explicit error of the app. Any other error only means that the check has no result.
var errSession = errors.New("a session fails")

// awaitSession is like awaitReady, but also fails if a session fails in p and not in the version that p would replace.
func (s *Server) awaitSession(ctx context.Context, p *process) error {
	if err := s.awaitReady(ctx, p); err != nil {
		return err
	}
	a, v := p.app, p.version
	hasData, tried, replaces, rejected := v.keepsData() || isDir(s.dataFolder(a)), false, false, false
	s.locked(func() {
		tried = slices.ContainsFunc(a.trials, func(t *trial) bool { return t.process == p })
		replaces = len(a.versions) > 0 && a.versions[0] != v
		rejected = replaces && v.sessionFails && a.versions[0].failure == ""
	})
	if enabled := v.CheckSession == nil && !hasData || v.CheckSession != nil && *v.CheckSession; !enabled || !tried && !replaces {
		return nil
	}
	err := s.openSession(ctx, p)
	failed, warning := errors.Is(err, errSession), ""
	// A crash closes the connection a moment before it is noticed. It ends ctx, and counts as a failed start.
	if err != nil && !failed && cadence.Sleep(ctx, crashWait) != nil {
		if !errors.Is(context.Cause(ctx), errUnused) && s.ctx.Err() == nil {
			a.log.add("usher: the process has ended in the check of a session, which check_session: false in " + settingsFile + " turns off")
		}
		return ctx.Err()
	}
	switch {
	case err == nil:
	// The engine's own retries must not let a rejected version in merely because the working one has a bad moment.
	case rejected && !tried, failed && s.previousWorks(ctx, p, hasData):
		s.noteSession(v, true)
		return err
	case failed:
		warning = err.Error() + "; it is deployed anyway, because there is no working version to keep"
	default:
		warning = "the check of a session has no result: " + oneLine(err.Error(), maxLine)
	}
	if ctx.Err() == nil {
		s.noteSession(v, failed)
		s.locked(func() { p.warning = warning })
	}
	return ctx.Err()
}

// noteSession records the result of a version's check. If the file cannot be changed, only a later engine lacks that result.
func (s *Server) noteSession(v *version, fails bool) {
	s.locked(func() { v.sessionFails = fails })
	if fails {
		_ = os.WriteFile(v.dir+failedSuffix, nil, 0o600)
	} else {
		_ = os.Remove(v.dir + failedSuffix)
	}
}

// recallSession restores what noteSession has recorded about a stored version. replaces says whether the app has an older one.
func (v *version) recallSession(replaces bool) {
	_, err := os.Stat(v.dir + failedSuffix)
	if v.sessionFails = err == nil; v.sessionFails && replaces {
		v.failure = fmt.Sprintf("version %s did not start: %v", v.id, errSession)
	}
}

// previousWorks reports whether p would replace a version in which a session does not fail. It starts that version if the app is idle,
// unless the two would then write the same data. In that case, the version's own check counts.
func (s *Server) previousWorks(ctx context.Context, p *process, hasData bool) (works bool) {
	a, q := p.app, (*process)(nil)
	s.locked(func() {
		switch running := where(a.processes, func(q *process) bool { return q.ready && !q.outdated }); {
		case len(running) > 0:
			q = running[0]
		case p.ended != nil || a.versions[0] == p.version || s.ctx.Err() != nil:
			return
		case hasData:
			works = a.versions[0].failure == "" && !a.versions[0].sessionFails
			return
		default:
			q = s.start(a, a.versions[0])
		}
		p.compared = q
		q.open++ // This keeps it from being stopped as idle.
	})
	if q == nil {
		return works
	}
	defer s.locked(func() { q.open-- })
	if !s.await(ctx, func() bool { works = q.ready; return q.ready || q.ended != nil }) || !works {
		return false
	}
	return q.version.static || !errors.Is(s.openSession(ctx, q), errSession)
}

// openSession does what an anonymous user's browser would do first.
func (s *Server) openSession(ctx context.Context, p *process) error {
	ctx, cancel := context.WithTimeout(ctx, sessionTimeout)
	defer cancel()
	c := checker{s, p}
	page, err := c.get(ctx, "/")
	switch kind := p.version.Kind; {
	case err != nil:
	case kind == "rmarkdown":
		err = c.converse(ctx, "/websocket/", websocket.MessageText, shinyInit, shinyResult(shinyDocument(page)))
	case isShiny(kind):
		err = c.converse(ctx, "/websocket/", websocket.MessageText, shinyInit, shinyResult(""))
	case kind == "streamlit":
		err = c.converse(ctx, "/_stcore/stream", websocket.MessageBinary, streamlitRun, streamlitResult())
	case kind == "dash":
		_, err = c.get(ctx, "/_dash-layout")
	case kind == "voila" && bytes.Contains(page, []byte("There was an error when executing cell")):
		err = fmt.Errorf("%w in a cell of the notebook", errSession)
	}
	if errors.Is(err, context.DeadlineExceeded) {
		return fmt.Errorf("it did not finish within %s", sessionTimeout)
	}
	return err
}

// checker sends the requests of a session to one process.
type checker struct {
	s *Server
	p *process
}

func (c checker) RoundTrip(req *http.Request) (*http.Response, error) {
	req = req.Clone(req.Context())
	req.Header.Set("User-Agent", checkAgent)
	req.Header.Set("Accept", "text/html,*/*")
	c.s.authenticate(req.Header, c.p)
	return c.s.transport.RoundTrip(req)
}

// get returns the beginning of a page. It follows redirects only within the process.
func (c checker) get(ctx context.Context, path string) ([]byte, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+c.p.addr+path, nil)
	if err != nil {
		return nil, err
	}
	resp, err := (&http.Client{Transport: c, CheckRedirect: func(next *http.Request, via []*http.Request) error {
		if next.URL.Scheme != "http" || next.URL.Host != c.p.addr || len(via) > 5 {
			return http.ErrUseLastResponse
		}
		if rest, ok := strings.CutPrefix(next.URL.Path, c.s.o.Config.prefixOf(c.p)+"/"); ok {
			next.URL.Path, next.URL.RawPath = "/"+rest, ""
		}
		return nil
	}}).Do(req)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	if resp.StatusCode == http.StatusInternalServerError {
		return nil, fmt.Errorf("%w, because GET %s returns 500", errSession, path)
	}
	return io.ReadAll(io.LimitReader(resp.Body, maxFileBytes))
}

// converse opens a WebSocket, sends one message, and passes the replies to result until that is done.
func (c checker) converse(ctx context.Context, path string, as websocket.MessageType, send string, result func([]byte) (bool, error)) error {
	//nolint:bodyclose // Dial closes it.
	conn, _, err := websocket.Dial(ctx, "ws://"+c.p.addr+path, &websocket.DialOptions{HTTPClient: withoutRedirects(c)})
	if err != nil {
		return err
	}
	defer func() { _ = conn.CloseNow() }()
	conn.SetReadLimit(maxMessage)
	err = conn.Write(ctx, as, []byte(send))
	for done := false; !done && err == nil; {
		var message []byte
		if _, message, err = conn.Read(ctx); err == nil {
			done, err = result(message)
		}
	}
	switch websocket.CloseStatus(err) {
	case websocket.StatusInternalError:
		return fmt.Errorf("%w in the app's server function", errSession)
	// Shiny also ends a session if an observer fails, which many do only because this session has no inputs.
	case websocket.StatusNormalClosure, websocket.StatusGoingAway:
		return nil
	}
	return err
}

const (
	documentOutput = "__reactivedoc__" // the output into which R Markdown renders a document

	// shinyInit leaves all other outputs hidden, so that they are not computed without their inputs.
	shinyInit = `{"method": "init", "data": {".clientdata_output_` + documentOutput + `_hidden": false, ".clientdata_pixelratio": 1,
		".clientdata_url_protocol": "http:", ".clientdata_url_hostname": "localhost", ".clientdata_url_port": "",
		".clientdata_url_pathname": "/", ".clientdata_url_search": "", ".clientdata_url_hash_initial": "", ".clientdata_url_hash": "",
		".clientdata_singletons": ""}}`
)

// shinyDocument returns the output that holds the document of an R Markdown page, or "" if the page has been rendered in advance.
func shinyDocument(page []byte) string {
	if bytes.Contains(page, []byte(documentOutput)) {
		return documentOutput
	}
	return ""
}

// shinyResult waits until Shiny has sent an output, or any values if output is empty.
func shinyResult(output string) func([]byte) (bool, error) {
	return func(message []byte) (bool, error) {
		var m struct{ Values, Errors json.RawMessage }
		_ = json.Unmarshal(message, &m) // Other messages have neither field.
		if output != "" && bytes.Contains(m.Errors, []byte(output)) {
			return true, fmt.Errorf("%w, because the document cannot be rendered", errSession)
		}
		return m.Values != nil && bytes.Contains(m.Values, []byte(output)), nil
	}
}

// streamlitRun is a BackMsg with an empty rerun_script.
const streamlitRun = "\x5a\x00"

// streamlitResult waits until the script has finished. It has failed if the last thing that it showed is an exception.
func streamlitResult() func([]byte) (bool, error) {
	const delta, scriptFinished, newElement, exception, isWarning = 5, 6, 3, 8, 5 // numbers of fields, from ForwardMsg down
	const compileError, rerun = "\x01", "\x02"
	failed := false
	return func(message []byte) (bool, error) {
		if element := protoField(protoField(message, delta), newElement); element != nil {
			e := protoField(element, exception)
			failed = e != nil && protoField(e, isWarning) == nil
		}
		status := protoField(message, scriptFinished)
		done := status != nil && string(status) != rerun
		if done && (failed || string(status) == compileError) {
			return true, fmt.Errorf("%w with an exception in the script", errSession)
		}
		return done, nil
	}
}

// protoField returns the encoded value of a field in a Protocol Buffers message, without its length, or nil.
func protoField(message []byte, number protowire.Number) []byte {
	for {
		found, kind, size := protowire.ConsumeField(message)
		if size < 0 {
			return nil
		}
		if found == number {
			value := message[protowire.SizeTag(found):size]
			if kind == protowire.BytesType {
				value, _ = protowire.ConsumeBytes(value)
			}
			return value
		}
		message = message[size:]
	}
}
