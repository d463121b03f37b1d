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
	x.result.isStarting = resp.Status >= http.StatusInternalServerError && resp.Find("x-usher-waiting", 0) >= 0
	if x.engine != nil {
		x.engine.NoteResponse(resp.Status)
		x.attempt.status, x.attempt.isStarting = resp.Status, x.result.isStarting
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
		x.c.EndAfter()
		if x.c.Revive() { // the wait timed out, so the client is still there to receive a 408
			x.cause = nil
			x.c.Handle(x.r.Request, http.HandlerFunc(x.refuseStalled))
		}
		return false
	}
}

func (x *fastPath) refuseStalled(w http.ResponseWriter, r *http.Request) {
	p := x.d.newReply(w, r, x.r)
	x.d.metrics.refuse(page.BodyStalled.Code)
	p.page(page.BodyStalled)
	x.result.status, x.result.bytes, x.result.code = p.status, p.bytes, page.BodyStalled.Code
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

	b := x.appendOwnFields(x.appendResponseHead(buffer[:0], resp), resp)
	if x.r.compresses() {
		b = x.compress(b, resp)
	}
	x.form = x.formOf(framing)
	x.out = x.appendFraming(b, resp)
	err := x.copy(w)
	_ = x.gzip.end(false) // A whole body has already ended its stream.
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
