package door

import (
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"

	"github.com/ushercluster/usher/agent/door/circuit"
	"github.com/ushercluster/usher/agent/door/page"
	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/agent/wire/http1"
	"github.com/ushercluster/usher/agent/wire/serve"
	"github.com/ushercluster/usher/agent/wire/upstream"
)

// maxInterim limits the 1xx responses to one request.
const maxInterim = 32

// gatherSize is how much of a response is buffered before it is written: 16 KiB of body, plus headers or chunk framing.
const gatherSize = 17 << 10

// gatherSlack is how far the last read can exceed gatherSize. It is allocated up front, because growing the buffer would double the
// memory held for slow clients.
const gatherSlack = 9 << 10

// forward sends the request to the engine or owner and copies the response back. It returns false if the slow path must take over.
func (x *fastPath) forward(head func(*fastPath, []byte) []byte) bool {
	x.sent = head(x, x.sent[:0])
	x.head = len(x.sent)
	if !x.takeBody() {
		return true
	}
	w := x.pool.Borrow(idempotent(x.r.Method))
	if w == nil { // no idle connection is available, and only the slow path dials
		return x.fallBack(nil)
	}
	limit := x.r.set.Traffic.HeadTimeout
	if x.row == nil { // Wait longer for a remote engine, so that its owner times out first and reports the slow engine.
		limit += ownerGrace
		w.Hold(x.r.set.hold(), isSafe(x.r.Method))
		if hasSpare := len(x.d.routes()[x.binding.Engine.Name()]) > 1; hasSpare && isSafe(x.r.Method) {
			w.Movable()
		}
	} else {
		w.For(x.binding.Session.Tag())
	}
	x.c.Attach(w)
	if !x.c.Await(serve.Ticks(limit)) {
		_, _ = w.Failed(x.d.life.ctx, errCutShort, false) // the client has disconnected
		return x.ended(nil)
	}

	done := x.exchange(w, serve.Ticks(limit))
	if x.engine != nil {
		x.attempt.failure, x.attempt.isCut, x.attempt.session = x.failure, x.result.isCut, x.binding.Session
		recordAttempt(x.engine, x.r, &x.attempt)
	}
	return done
}

// exchange is the part of forward that uses the connection w. limit is the time for the response to begin, in ticks.
func (x *fastPath) exchange(w *upstream.BorrowedConn, limit int64) bool {
	resp, n, err := x.awaitHead(w, limit)
	if n < len(x.sent) {
		x.c.Detach(0)
		// The request counts as sent only if its whole header section was written, because an engine cannot act on less.
		return x.failed(w, err, n >= x.head)
	}
	if err == nil {
		err = w.Answered()
	}
	if err != nil {
		x.c.Detach(0)
		done := x.failed(w, err, true)
		if f := x.failure; f != nil {
			x.recordOutcome(f.Outcome(), x.r.source())
			if x.row != nil {
				x.d.reportEngine(x.engine.ID, f.Err)
			}
		}
		return done
	}
	x.recordOutcome(circuit.Answered, circuit.Source{})
	if x.engine != nil {
		x.engine.NoteResponse(resp.Status)
		x.attempt.status = resp.Status
		x.attempt.isStarting = resp.Status >= http.StatusInternalServerError && resp.Find("x-usher-waiting", 0) >= 0
	}
	// Only another agent may refuse a request, so the same response from a local engine is not treated as a refusal.
	if x.row == nil && refuses(resp) {
		return x.refused(w, resp)
	}
	x.sendResponse(w, resp)
	return true
}

// recordOutcome reports the outcome to the circuit breaker if the engine is local.
func (x *fastPath) recordOutcome(out circuit.Outcome, who circuit.Source) {
	if x.row != nil {
		x.replied = out == circuit.Answered
		x.d.owner.RecordOutcome(x.engine, x.permit, who, out)
	}
}

var errCutShort = errors.New("the client has disconnected")

// takeBody appends a small request body to x.sent. If the body does not arrive, it ends the request and returns false.
func (x *fastPath) takeBody() bool {
	if x.r.ContentLength <= 0 {
		return true
	}
	r := x.c.Reader()
	for {
		x.c.Work(serve.Ticks(x.r.bodyIdle()))
		p, err := r.ReadBody()
		x.sent = append(x.sent, p...)
		switch {
		case err == nil && !r.BodyDone():
			continue
		case err == nil, errors.Is(err, io.EOF):
			return true
		}
		x.c.Work(0)
		x.cause = &clientError{err}
		if x.c.Revive() { // the wait timed out, so the client is still there to receive a 408
			x.cause = nil
			x.c.Fail(&http1.Error{Status: http.StatusRequestTimeout, Reason: page.BodyStalledReason})
			x.result.status = http.StatusRequestTimeout
		}
		x.c.EndAfter()
		return false
	}
}

// awaitHead sends the request in x.sent and reads the response's header section, each within limit ticks. The time is measured as work
// of the engine if that is local.
func (x *fastPath) awaitHead(w *upstream.BorrowedConn, limit int64) (resp *http1.Response, written int, err error) {
	x.sentAt = x.r.began
	if x.engine != nil {
		// Start the clock only now, because the time that the client took to send the body is not the engine's work.
		if x.r.ContentLength > 0 {
			x.sentAt = x.d.cfg.Now()
		}
		x.engine.Work.Begin(x.sentAt.UnixNano())
	}
	if written, err = w.Send(x.sent); err == nil {
		if len(w.Reader().Buffered()) == 0 { // Otherwise Send has already waited for the response, and must not extend the limit.
			x.c.Await(limit)
		}
		resp, err = x.readHead(w)
	}
	if x.engine != nil {
		now := x.d.cfg.Now()
		x.attempt.took = now.Sub(x.sentAt)
		x.engine.Work.End(x.sentAt.UnixNano(), now.UnixNano())
	}
	return resp, written, err
}

// readHead returns the header section of the final response and forwards any 1xx responses before it.
func (x *fastPath) readHead(w *upstream.BorrowedConn) (*http1.Response, error) {
	for range maxInterim {
		resp, err := w.Reader().ReadResponse(x.r.Method)
		switch {
		case err != nil:
			return nil, err
		case resp.Status >= 200:
			return resp, nil
		case resp.Status == http.StatusSwitchingProtocols:
			return nil, &http1.Error{Status: http.StatusBadGateway, Reason: "switched protocols without an upgrade request"}
		case x.r.Minor == 0: // HTTP/1.0 has no 1xx responses
			continue
		}
		b := x.appendResponseHead(x.sent[len(x.sent):], resp) // keep the request in x.sent for a retry
		if err := x.write(http1.AppendEnd(b)); err != nil {
			return nil, err
		}
	}
	return nil, &http1.Error{Status: http.StatusBadGateway, Reason: "too many informational responses"}
}

// failed handles an error that occurred before the response headers arrived. sent means that the engine may have received the
// request.
func (x *fastPath) failed(w *upstream.BorrowedConn, err error, sent bool) bool {
	if _, ok := errors.AsType[*clientError](err); ok {
		_, _ = w.Failed(x.d.life.ctx, err, sent) // the client has disconnected
		return x.ended(err)
	}
	reason, stale := w.Failed(x.d.life.ctx, err, sent)
	if x.c.Revive() { // the wait timed out
		return x.fallBack(&session.Failure{
			Final: page.EngineTimeout, Sent: true, Err: fmt.Errorf("%w: %w", &upstream.TimeoutError{Phase: upstream.PhaseHead}, reason),
		})
	}
	if x.c.Over() {
		return x.ended(&clientError{reason})
	}
	if x.row != nil && sent {
		reason = w.AsClosed(reason, x.sentAt, stale && idempotent(x.r.Method))
	}
	return x.fallBackFrom(reason, stale)
}

// ended closes the connection of a client that disconnected before the response arrived.
func (x *fastPath) ended(err error) bool {
	x.cause, x.attempt.isAbandoned = err, true
	x.c.Cut()
	return true
}

// refuses reports whether an agent's response is a refusal.
func refuses(resp *http1.Response) bool {
	return resp.Status == http.StatusServiceUnavailable && resp.Find("x-usher-refused", 0) >= 0
}

// refused hands a request that the owner has refused to the slow path.
func (x *fastPath) refused(w *upstream.BorrowedConn, resp *http1.Response) bool {
	h := http.Header{}
	for i := range resp.Len() {
		h.Add(string(resp.Name(i)), string(resp.Value(i)))
	}
	f := refusalOf(&upstream.Response{Status: resp.Status, Header: h})
	keep := resp.KeepAlive && w.Reader().BodyDone() && len(w.Reader().Buffered()) == 0
	if x.c.Detach(0) && keep {
		w.Return()
	} else {
		w.Drop()
	}
	return x.fallBack(f)
}

// sendResponse forwards the response to the client.
func (x *fastPath) sendResponse(w *upstream.BorrowedConn, resp *http1.Response) {
	var stream *admission
	isEventStream := false
	framing := resp.Framing(x.r.Method)
	x.result.status = resp.Status
	if x.opens && opens(resp.Status) {
		x.recordOpening()
	}
	keep := resp.KeepAlive && framing.Kind != http1.UntilClose
	// Only the owner's error code is recorded. An engine cannot forge it, because the owner strips the header from engine responses.
	if code, ok := resp.Get("x-usher-error"); ok && x.row == nil {
		x.result.code = string(code)
	}
	// NTLM and Negotiate authenticate the connection to the engine, so it must not be lent to another client afterward.
	if authenticatesConnection(resp) {
		x.r.conn.setPin(x.pool, w.Keep())
	}
	unsized := framing.Kind != http1.Sized && framing.Kind != http1.NoBody
	if x.r.conn.agent == "" && (unsized || framing.Length >= longTransfer) {
		x.d.draining.streams.Add(1)
		defer x.d.draining.streams.Add(-1)
	}
	// A response without a length may last indefinitely, so shutdowns and changes of access must be able to end it.
	if unsized {
		kind, _ := resp.Get("content-type")
		if upstream.OpenEnded(x.r.Method, kind, resp.Find("content-disposition", 0) >= 0) {
			w.OpenEnded()
		}
		if isEventStream = upstream.EventStream(x.r.Method, kind); isEventStream {
			w.Streams()
			if x.r.conn.agent == "" {
				stream = x.d.openStream(x.r, x.party(), w.Cut)
			}
		}
	}

	buffer := gatherBuffers.Get().(*[gatherSize + gatherSlack]byte)
	defer gatherBuffers.Put(buffer)

	form := x.form(framing)
	b := x.appendResponseHead(buffer[:0], resp)
	x.out = x.appendFraming(b, resp, form)
	err := x.copy(w, form)
	if !x.c.Detach(serve.Ticks(x.r.bodyIdle())) && err == nil {
		err = errCutShort
	}
	isLate := x.c.Late()
	if isLate {
		err = x.late()
	}
	// The door also closes w if the client leaves or its session ends. The read then fails through no fault of the engine.
	x.result.isCut = brokeOff(err, isEventStream) && (isLate || !w.WasEnded())
	x.d.closeStream(stream, err) // before w is released, because the stream may cut it until then
	// Release the upstream connection before writing the last bytes, because the client may be slow.
	if err == nil && keep && len(w.Reader().Buffered()) == 0 {
		w.Return()
	} else {
		w.Drop()
	}
	// Send even a truncated response. A client that receives nothing may assume that an idle connection died, and repeat the
	// request.
	if werr := x.writeEnd(); err == nil {
		err = werr
	}
	if err != nil {
		x.cause = err
		x.c.Cut()
	}
}

// late returns the error for a response that hit an idle timeout. The error blames the engine if the door was waiting for more of the
// body, and otherwise the client.
func (x *fastPath) late() error {
	if x.pausing {
		return &upstream.TimeoutError{Phase: upstream.PhaseBody}
	}
	return &clientError{os.ErrDeadlineExceeded}
}

// bodyForm is the framing of the response body sent to the client.
type bodyForm uint8

const (
	bodyAsIs    bodyForm = iota // with Content-Length, or no body
	bodyChunked                 // chunked by the door
	bodyToClose                 // ended by closing the connection
)

// form chooses the framing as net/http does.
func (x *fastPath) form(f http1.Framing) bodyForm {
	switch {
	case f.Kind == http1.NoBody, f.Kind == http1.Sized:
		return bodyAsIs
	case x.r.Minor > 0:
		return bodyChunked
	}
	x.c.EndAfter()
	return bodyToClose
}

// appendResponseHead appends the status line and the headers of the response.
func (x *fastPath) appendResponseHead(dst []byte, resp *http1.Response) []byte {
	dst, _ = http1.AppendStatusLine(dst, resp.Status, http.StatusText(resp.Status)) // the parser has validated the status
	f := &resp.Fields
	edits := x.r.set.Application.Answer // the configured header changes, which both the owner and the entry door apply
	private, translates := x.keepsPrivate(), x.r.translatesPaths()
	rewrites := x.r.set.Rewrite != nil || translates
	x.caching = nil
	for i := range f.Len() {
		if f.HopByHop(i) {
			continue
		}
		name := f.Name(i)
		switch len(name) { // comparing lengths first spares most headers the comparison of names
		case 7:
			if http1.EqualFold(name, "trailer") {
				continue
			}
		case 10:
			// An engine must not set the cookies of sign-in or the console.
			if http1.EqualFold(name, "set-cookie") && setsReserved(f.Value(i)) {
				continue
			}
		case 13:
			if private && http1.EqualFold(name, cacheControl) {
				x.caching = joinDirectives(x.caching, f.Value(i))
				continue
			}
			// Forward the owner's error code. The owner has stripped any such header that the engine sent.
			if x.row == nil && http1.EqualFold(name, "x-usher-error") {
				dst = f.AppendTo(dst, i)
				continue
			}
		case 14:
			if http1.EqualFold(name, "content-length") { // skip it here, because appendFraming writes it
				continue
			}
		}
		// Drop the headers that are not meant for users, and those that appendFraming supersedes.
		if proxyAuth(name) || foldedPrefix(name, "x-usher-") ||
			len(edits) > 0 && changes(edits, name) || private && isForCaches(name) {
			continue
		}
		if rewrites && (namesAddress(name) || translates && isLink(name)) {
			if out, ok := x.appendRewritten(dst, name, f.Value(i), f.Find("set-cookie", 0) >= 0); ok {
				dst = out
				continue
			}
		}
		dst = f.AppendTo(dst, i)
	}
	return dst
}

// keepsPrivate reports whether this door must mark the response as private. Only the entry door does so.
func (x *fastPath) keepsPrivate() bool { return x.r.conn.agent == "" && x.r.set.private() }

// appendFraming appends the framing headers and the door's own headers, and ends the header section.
func (x *fastPath) appendFraming(dst []byte, resp *http1.Response, form bodyForm) []byte {
	switch {
	case form == bodyChunked:
		dst = append(dst, "Transfer-Encoding: chunked\r\n"...)
	case form == bodyAsIs && resp.ContentLength >= 0 && resp.Status != http.StatusNoContent: // a 204 has no length (RFC 9110 8.6)
		dst = http1.AppendLength(dst, resp.ContentLength)
	}
	dst = appendChanges(dst, x.r.set.Application.Answer)
	if policy := x.r.enginePolicy(resp.Status); policy != "" {
		dst = append(append(append(dst, page.HeaderCSP+": "...), policy...), '\r', '\n')
	}
	if x.keepsPrivate() {
		dst = appendPrivate(dst, x.caching)
	}
	if resp.Find("date", 0) < 0 {
		dst = x.d.date.Append(dst, x.d.wall())
	}
	if x.r.set.ShowNode && x.r.conn.agent == "" {
		dst = append(append(dst, fieldNode+": "...), x.nodeName...)
		dst = append(dst, '\r', '\n')
	}
	if x.r.client.secure && x.r.set.HSTS > 0 && resp.Find("strict-transport-security", 0) < 0 {
		dst = append(x.r.set.appendHSTS(append(dst, fieldHSTS+": "...)), '\r', '\n')
	}
	switch {
	case x.c.LastAnswer():
		dst = append(dst, "Connection: close\r\n"...)
	case x.r.Minor == 0: // an HTTP/1.0 client would otherwise assume that the connection closes
		dst = append(dst, "Connection: keep-alive\r\n"...)
	}
	return http1.AppendEnd(dst)
}

// authenticatesConnection reports whether a response offers connection-based authentication (NTLM or Negotiate).
func authenticatesConnection(resp *http1.Response) bool {
	name := ""
	switch resp.Status {
	case http.StatusUnauthorized:
		name = "www-authenticate"
	case http.StatusProxyAuthRequired:
		name = "proxy-authenticate"
	default:
		return false
	}
	for i := resp.Find(name, 0); i >= 0; i = resp.Find(name, i+1) {
		if connectionAuth(resp.Value(i)) {
			return true
		}
	}
	return false
}

func isClientError(err error) bool {
	var c *clientError
	return errors.As(err, &c) || errors.Is(err, errCutShort)
}

func isNotSent(err error) bool {
	var e *upstream.NotSentError
	return errors.As(err, &e)
}
