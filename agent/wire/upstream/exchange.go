package upstream

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"time"

	"github.com/ushercluster/usher/agent/wire/http1"
)

// exchange is one request and its response on one connection. It also serves as the Response's Body.
type exchange struct {
	ctx  context.Context // covers the body too; used to recognize a cancellation by the caller
	req  *Request
	c    *conn
	send *sender // nil without a request body
	stop func() bool

	resp     Response
	plan     http1.Framing
	keep     bool  // the connection may carry another exchange
	left     int64 // bytes remaining in a sized body
	chunks   chunkReader
	err      error // returned by all further reads
	finished bool
}

// RoundTrip sends r and returns once it has the headers of the final response. Canceling ctx closes the connection at once, even
// while the body is being read. The possible errors are *NotSentError, *TimeoutError, *BadAnswerError and *BodyError, and, for
// errors.Is, ErrBadField, ErrNoAnswer, ErrCut, ErrEnded, the context's cause and socket errors.
//
// If a pooled connection turns out to have died while idle, the request is retried once on a new one. That requires that none of
// its body has been read, and that it is idempotent or the engine cannot have acted on it. See also Request.ReportsClose.
func (p *Pool) RoundTrip(ctx context.Context, r *Request) (*Response, error) {
	if err := r.check(); err != nil {
		return nil, err
	}
	if !r.Background {
		p.silence.await(p.cfg.Now)
	}
	resp, again, err := p.attempt(ctx, r, r.Fresh)
	if again {
		p.cfg.Metrics.countRetry()
		resp, _, err = p.attempt(ctx, r, true)
	}
	if !r.Background {
		p.silence.done(p.cfg.Now, err == nil)
	}
	p.cfg.Metrics.countExchange(ctx, err)
	return resp, err
}

// attempt sends the request once. again reports that it failed on a stale connection and may be retried.
func (p *Pool) attempt(ctx context.Context, r *Request, fresh bool) (resp *Response, again bool, err error) {
	if ctx.Err() != nil {
		return nil, false, &NotSentError{Err: context.Cause(ctx)}
	}
	pin := r.Pin
	if pin != nil && pin.pool != p {
		pin = nil
	}
	c, err := p.acquire(ctx, r, pin, fresh)
	if err != nil {
		if ctx.Err() != nil {
			err = context.Cause(ctx)
		}
		return nil, false, &NotSentError{Err: err}
	}
	x := &exchange{ctx: ctx, req: r, c: c}
	x.stop = context.AfterFunc(ctx, func() { c.nc.Close() })
	c.setHold(r.Hold, r.Safe)
	c.prepare()
	if r.Movable {
		c.response.CompareAndSwap(awaited, awaitedMovable)
	}
	c.session.Store(r.Session)
	c.stream.Store(false) // Reset this field and the next, because a pinned connection still has the previous exchange's values.
	c.downloadUntil.Store(0)
	if err := x.writeHead(); err != nil {
		x.finish(false)
		return nil, c.reused && !x.ours(err), err // nothing was sent, so any request may be retried
	}
	if r.hasBody() {
		x.send = startSender(c, r)
	}
	sentAt := p.cfg.Now()
	if err = x.readResponse(); err == nil {
		return &x.resp, false, nil
	}

	answered := c.answered()
	c.noteUnread()
	x.finish(false)
	again = !answered && x.stale(err)
	err = x.explain(err, PhaseHead)
	if r.ReportsClose {
		err = c.asClosed(err, sentAt, !answered && r.idempotent())
	}
	_, isClosed := errors.AsType[*ClosedError](err)
	return nil, again && !isClosed, err
}

// ours reports whether this side caused err, by a cancellation, timeout or abort.
func (x *exchange) ours(err error) bool {
	return x.ctx.Err() != nil || isTimeout(err) || x.c.response.Load() == cut || x.c.ended.Load()
}

// stale reports whether a failure without a response looks like the engine closing an idle connection, and the request may be
// retried. The exchange must be finished.
func (x *exchange) stale(err error) bool {
	return x.c.reused && !x.ours(err) && x.req.idempotent() && !x.send.hasRead()
}

// writeHead writes the request's headers and Content, and starts the deadline for the response. An engine cannot act on a partial
// request, so every failure is a NotSentError.
func (x *exchange) writeHead() error {
	c, bufs := x.c, x.c.pool.cfg.Buffers
	c.beginHead()
	c.setHeadBy(headBy(x.req, c.pool))
	b := bufs.head()
	defer bufs.putHead(b)
	*b = append(x.req.appendHead((*b)[:0]), x.req.Content...)
	err := c.armWrite(headTimeout(x.req, c.pool))
	if err == nil {
		_, err = c.raw.Write(*b)
	}
	if err == nil {
		return nil
	}
	return &NotSentError{Err: x.explain(fmt.Errorf("write request headers: %w", err), PhaseSend)}
}

// headBy returns the deadline for the response headers if r has just been sent.
func headBy(r *Request, p *Pool) time.Time {
	return after(headTimeout(r, p), p)
}

// headTimeout returns how long the destination may keep r waiting. It also limits writes, because a destination that is not reading
// yet has not begun to respond either.
func headTimeout(r *Request, p *Pool) time.Duration { return pick(r.HeadTimeout, p.cfg.HeadTimeout) }

// after returns the deadline d from now, or the zero time if d is not positive.
func after(d time.Duration, p *Pool) time.Time {
	if d <= 0 {
		return time.Time{}
	}
	return p.cfg.Now().Add(d)
}

// pick returns the request's own timeout, or def if it has none.
func pick(own, def time.Duration) time.Duration {
	if own != 0 {
		return own
	}
	return def
}

// readResponse reads any interim responses and the final response's headers, and prepares to read the body.
func (x *exchange) readResponse() error {
	bufs := x.c.pool.cfg.Buffers
	b := bufs.head()
	defer bufs.putHead(b)
	for range maxInformational {
		h, grown, err := readHead(x.c.br, (*b)[:0], x.req.Method)
		*b = grown
		switch {
		case err != nil:
			return err
		case h.status == http.StatusSwitchingProtocols:
			return x.upgraded(h)
		case h.status >= 200:
			x.final(h)
			return nil
		}
		x.informational(h)
	}
	return bad("too many interim (1xx) responses")
}

// informational handles an interim (1xx) response.
func (x *exchange) informational(h responseHead) {
	if h.status == http.StatusContinue {
		x.send.proceed()
	}
	if x.req.On1xx != nil {
		RemoveHopByHop(h.header)
		x.req.On1xx(h.status, h.header)
	}
}

// final fills in the Response from the final headers, and prepares to read its body.
func (x *exchange) final(h responseHead) {
	x.plan, x.left, x.keep = h.body, h.body.Length, h.keep
	x.chunks.body.Start(h.body, responseLimits)
	x.c.setBodyIdle(x.req.AnswerIdle)
	if v := h.header["Content-Type"]; len(v) == 1 {
		x.c.stream.Store(EventStream([]byte(x.req.Method), []byte(v[0])))
	}
	if (h.body.Kind == http1.Chunked || h.body.Kind == http1.UntilClose) &&
		OpenEnded([]byte(x.req.Method), []byte(h.header.Get("Content-Type")), h.header["Content-Disposition"] != nil) {
		x.c.markOpenEnded()
	}
	if authenticates(x.req.Header, h) && x.c.pin == nil { // the connection now carries this client's identity; see Pin
		newPin(x.c)
	}
	if !x.c.reused { // the first response is enough to learn the engine's idle timeout
		x.c.keepAlive = keepAliveOf(h.header)
	}
	RemoveHopByHop(h.header)
	x.resp.Status, x.resp.Reason, x.resp.Header = h.status, h.reason, h.header
	x.resp.ContentLength = h.length
	x.resp.Body = x
	x.resp.Pinned = x.c.pin
	if h.status >= 300 || !h.keep {
		// The engine does not want the rest of the body. After a success, sending continues, because the response may be streamed
		// while the request is still in progress.
		x.send.end()
	}
	if h.body.Kind == http1.NoBody {
		x.err = io.EOF
		x.finish(true)
	}
}

// upgraded hands the connection over after a 101.
func (x *exchange) upgraded(h responseHead) error {
	switch {
	case !x.req.Upgrade:
		return bad("unexpected 101 Switching Protocols")
	case !h.websocket || len(h.header["Upgrade"]) != 1:
		return bad("switch to a protocol other than websocket")
	}
	if !x.stop() { // the context has ended, and has already closed the connection
		return context.Cause(x.ctx)
	}
	x.finished, x.err = true, io.EOF
	RemoveHopByHop(h.header)
	x.resp.Status, x.resp.Reason, x.resp.Header = h.status, h.reason, h.header
	x.resp.Body, x.resp.Pinned = http.NoBody, x.c.pin
	var err error
	if x.resp.Conn, x.resp.Buffered, err = x.c.detach(); err != nil {
		x.resp.Conn.Close()
		return fmt.Errorf("clear deadlines after upgrade: %w", err)
	}
	return nil
}

// explain returns the error to report for an exchange that failed with err in the given phase. A cancellation, an abort or a failure to
// send the request body takes precedence, because err is then only its consequence.
func (x *exchange) explain(err error, phase Phase) error {
	var response *BadAnswerError
	switch cause := x.send.failure(); {
	case x.ctx.Err() != nil:
		return fmt.Errorf("request canceled: %w", context.Cause(x.ctx))
	case x.c.ended.Load():
		return ErrEnded
	case cause != nil:
		return cause
	case x.c.response.Load() == cut:
		return ErrCut
	case errors.As(err, &response):
		return response
	// While the request body is being sent, the deadline for the headers serves as its stall timeout, so it is the sending that timed
	// out.
	case isTimeout(err) && phase == PhaseHead && !x.send.isSent():
		return &TimeoutError{Phase: PhaseSend}
	case isTimeout(err):
		return &TimeoutError{Phase: phase}
	case phase == PhaseHead && !x.c.answered():
		return fmt.Errorf("%w: %w", ErrNoAnswer, err)
	case phase == PhaseHead:
		return fmt.Errorf("read response headers: %w", err)
	}
	return err
}
