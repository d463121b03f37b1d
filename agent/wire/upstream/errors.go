package upstream

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"time"

	"github.com/ushercluster/usher/transport"
)

// Errors that are told apart with errors.Is.
var (
	// ErrBadField means that the request has an invalid method, target, host, header or length. Nothing was sent.
	ErrBadField = errors.New("the request is not valid HTTP")
	// ErrNoAnswer means that the connection ended before the first byte of a response. The engine may have acted on the request.
	ErrNoAnswer = errors.New("the other end closed the connection without a response")
	// ErrCut means that Pool.CutSilent or Pool.CutMovable ended the exchange. The engine may have acted
	// on the request.
	ErrCut = errors.New("the connection was closed because the other end is not responding")
	// ErrEnded means that Pool.End ended the exchange. The engine may have acted on the request.
	ErrEnded = errors.New("the request was aborted")
	// ErrPoolClosed is inside the NotSentError of a request after Close.
	ErrPoolClosed = errors.New("pool is closed")
	// ErrPinBusy means that a pinned connection is still reading an earlier response.
	ErrPinBusy = errors.New("pinned connection is in use")

	errBodyClosed = errors.New("body was closed")
	errBodyShort  = errors.New("body ended before its content length")
)

// NotSentError means that the engine cannot have acted on the request, or that repeating it is harmless. The request may be sent
// elsewhere, whatever its method, as long as its body has not been consumed.
type NotSentError struct{ Err error }

func (e *NotSentError) Error() string { return "request not sent: " + e.Err.Error() }

// Unwrap returns the cause.
func (e *NotSentError) Unwrap() error { return e.Err }

// ClosedError means that the destination itself closed or reset the connection instead of responding, so it may have died on the request.
type ClosedError struct {
	Err error
	// Stale means that the destination may only have closed an idle connection, and that the request is idempotent.
	Stale bool
	// Unread means that the destination seems to have stopped before it read an idempotent request: it has reset the connection, or closed
	// it without acknowledging the request. A crash on Windows looks the same.
	Unread bool
}

func (e *ClosedError) Error() string { return e.Err.Error() }

// Unwrap returns the cause.
func (e *ClosedError) Unwrap() error { return e.Err }

// staleWithin is how soon after a request the close of an idle connection arrives. A later one shows that the request was being served.
const staleWithin = time.Second

// asClosed returns a ClosedError if the destination has ended an exchange on c with err, and otherwise err. mayResend means that the
// request is idempotent, and that no byte of a response has arrived.
func (c *conn) asClosed(err error, sentAt time.Time, mayResend bool) error {
	_, isClients := errors.AsType[*BodyError](err)
	isClosed := errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) || WasReset(err)
	if !isClosed || isClients {
		return err
	}

	isEarly := mayResend && c.pool.cfg.Now().Sub(sentAt) < staleWithin

	// The kernel's evidence does not age: a request may sit in the queue for as long as a stopping server finishes others.
	// A destination that resets a new connection, but still listens, has not stopped.
	isUnread := mayResend && c.wasUnread && (c.reused || c.pool.isRefusing())
	return &ClosedError{Err: err, Stale: isEarly && c.reused, Unread: isUnread}
}

// noteUnread records what the kernel knows about a failed exchange. It must be called before c is closed.
func (c *conn) noteUnread() {
	acks := transport.SocketOf(c.nc).Watch()
	c.wasUnread = acks.IsKnown && (!acks.IsOpen || acks.IsAwaited)
}

// isRefusing reports whether the destination refuses a new connection.
func (p *Pool) isRefusing() bool {
	c, err := p.dial(context.Background())
	if err == nil {
		c.close()
	}
	return Refused(err) || WasReset(err)
}

// Phase is a part of an exchange that has a time limit of its own.
type Phase string

// The phases of an exchange, in their order.
const (
	PhaseDial Phase = "dial" // always inside a NotSentError
	PhaseSend Phase = "send" // the engine stopped reading for HeadTimeout, or the body's source stalled for BodyIdle
	PhaseHead Phase = "head" // no response headers within HeadTimeout after the request was sent
	PhaseBody Phase = "body" // the response body stalled for AnswerIdle
)

// TimeoutError means that a phase took longer than its limit. It is a net.Error
// and matches os.ErrDeadlineExceeded.
type TimeoutError struct{ Phase Phase }

func (e *TimeoutError) Error() string { return "timeout in phase " + string(e.Phase) }

// Timeout implements net.Error.
func (e *TimeoutError) Timeout() bool { return true }

// Temporary implements net.Error.
func (e *TimeoutError) Temporary() bool { return false }

// Unwrap returns os.ErrDeadlineExceeded.
func (e *TimeoutError) Unwrap() error { return os.ErrDeadlineExceeded }

// BadAnswerError means that the engine's response is not valid HTTP/1.1. Reason is a constant phrase that contains nothing from the
// response, so it is safe for logs and metrics.
type BadAnswerError struct {
	Reason   string
	TooLarge bool // a header or trailer section exceeds its limit
}

func (e *BadAnswerError) Error() string { return "invalid response: " + e.Reason }

// BodyError means that the request's own body could not be read: the client, not
// the engine, is to blame.
type BodyError struct{ Err error }

func (e *BodyError) Error() string { return "read request body: " + e.Err.Error() }

// Unwrap returns the error from Body.Read, or the error for a body that is too short.
func (e *BodyError) Unwrap() error { return e.Err }

func bad(reason string) error { return &BadAnswerError{Reason: reason} }

func badField(what string) error { return fmt.Errorf("%w: %s", ErrBadField, what) }

// isTimeout reports whether a deadline on the socket has passed. It does not use net.Error's Timeout, which is also true for
// ETIMEDOUT, the sign of a dead peer.
func isTimeout(err error) bool { return errors.Is(err, os.ErrDeadlineExceeded) }
