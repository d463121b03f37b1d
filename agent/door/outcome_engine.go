package door

import (
	"bytes"
	"errors"
	"hash/crc32"
	"net/http"
	"time"

	"github.com/ushercluster/usher/agent/base/clientaddr"
	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/agent/node/stats"
	"github.com/ushercluster/usher/agent/wire/upstream"
)

// attempt is how one try to get a response from a local engine has ended. Both paths describe it, and recordAttempt alone judges it.
type attempt struct {
	took time.Duration // the wait for the response to begin

	status     int  // 0 if no response began
	isStarting bool // the response is the engine's page for a document that is starting
	isCut      bool // see brokeOff

	failure     *session.Failure // why no response began, unless the client's body was at fault
	isAbandoned bool             // the client left before a response began
	isLastTry   bool             // see session.Claim.IsLastTry
}

// recordAttempt adds an attempt to the figures of its engine, which feed only reports. It does not allocate, except for a failure of an
// anonymous IPv6 client.
func recordAttempt(e *session.LocalEngine, r *request, a *attempt) {
	switch {
	case a.hasFailed(r):
		e.Recent.Requests.RecordFailure(a.took, r.clientHash(), crc32.ChecksumIEEE(r.Path))
	case a.status != 0: // Any other attempt without a response is not counted.
		e.Recent.Requests.Record(a.took)
	}
}

// hasFailed holds for at most one attempt of a request, however many it makes on an engine that closes its connections.
func (a *attempt) hasFailed(r *request) bool {
	f := a.failure
	switch {
	case a.status != 0:
		return a.isCut || a.status >= http.StatusInternalServerError && !a.isStarting
	case a.isAbandoned:
		return r.waitedInVain(a.took)

	// The client's body was at fault, or an operator has ended the request.
	case f == nil, errors.Is(f.Err, upstream.ErrEnded):
		return false

	// The first attempt was not counted. If the engine died on it, this one is merely refused.
	case a.isLastTry:
		return true
	}

	// A refusal says nothing new: the engine is already listed as dead, unhealthy, full or draining. If the entry door repeats the
	// request on a new connection, that attempt decides.
	isRepeated := f.Stale && r.isReplayable() || f.Unread && !r.hasBody()
	return f.Sent && !isRepeated
}

// waitedInVain reports whether a request has failed if its client leaves after this time without a response. Polls and streams wait by
// design, and are often canceled.
func (r *request) waitedInVain(took time.Duration) bool {
	return took >= stats.LongWait && r.loadsPage()
}

func (r *request) hasBody() bool { return r.ContentLength > 0 || r.Chunked }

// isReplayable reports whether the entry door has buffered the body, if there is one.
func (r *request) isReplayable() bool {
	return !r.hasBody() || !r.Chunked && !r.ExpectContinue && r.ContentLength <= maxReplay
}

// brokeOff reports whether the sender of a response is to blame for err, with which the response has ended. err may be nil.
func brokeOff(err error, isEventStream bool) bool {
	if err == nil {
		return false
	}

	// A browser reopens a stream that the door has closed for being idle, and its user notices nothing.
	setting := exceededTimeout(err)
	isIdleStream := isEventStream && setting != ""
	isClientsFault := isClientError(err) || setting == settingBodyIdle || errors.As(err, new(*upstream.BodyError))
	return !isIdleStream && !isClientsFault && !errors.Is(err, upstream.ErrEnded)
}

// clientHash is the Client of source as a number.
func (r *request) clientHash() uint16 {
	name, addr := r.sender()
	switch {
	case len(name) > 0:
	case bytes.IndexByte(addr.Text, ':') < 0: // An IPv4 address is its own key, and parsing it would allocate.
		name = addr.Text
	default:
		name = []byte(clientaddr.Key(addr.Parse()).String())
	}
	return uint16(crc32.ChecksumIEEE(name)) //nolint:gosec // 16 bits tell a few clients apart
}
