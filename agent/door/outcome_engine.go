package door

import (
	"bytes"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/base/clientaddr"
	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/agent/node/stats"
	"github.com/ushercluster/usher/agent/wire/tunnel"
	"github.com/ushercluster/usher/agent/wire/upstream"
	"github.com/ushercluster/usher/fsm/peer"
)

// attempt is how one try to get a response from a local engine has ended. Both paths describe it, and recordAttempt alone judges it.
type attempt struct {
	took time.Duration // the wait for the response to begin

	// session is set if the client has sent the session's cookie, and is otherwise zero.
	session session.ID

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
	recent := &e.Recent.Requests
	if r.WebSocket {
		recent = &e.Recent.Sockets
	}
	describe := func(fault peer.Fault) stats.Failure {
		return stats.Failure{Took: a.took, Client: r.clientHash(a.session), Path: pathHash(r.Path), Fault: fault}
	}

	switch fault := a.fault(r); {
	case fault != 0:
		recent.RecordFailure(describe(fault))
	case a.status != 0:
		recent.Record(a.took)
	case a.isAbandoned && a.took >= stats.LongWait: // Any other attempt without a response is not counted.
		recent.RecordAbandoned(describe(peer.FaultAbandonedData))
	}
}

// fault returns how the engine has failed the attempt, or 0 if it has not.
func (a *attempt) fault(r *request) peer.Fault {
	// Anyone can ask for a page that does not exist, but the start page must, unless the application is an API.
	lacksStartPage := session.IsRefusal(a.status) && r.asksForStartPage() && !a.mayBeScanner(r)

	switch {
	case isServerError(a.status, a.isStarting), lacksStartPage:
		return peer.Fault(a.status) //nolint:gosec // it has three digits
	case a.status != 0 && a.isCut:
		return peer.FaultCut
	case a.status != 0:
		return 0
	case a.isAbandoned && r.waitedInVain(a.took):
		return peer.FaultAbandoned
	case !a.isAbandoned && a.gotNoResponse(r):
		return peer.FaultNoResponse
	}
	return 0
}

// isServerError reports whether a response is a failure of its engine and its application. The page for a starting document is none.
func isServerError(status int, isStarting bool) bool {
	return status >= http.StatusInternalServerError && !isStarting
}

// gotNoResponse holds for at most one attempt of a request, however many it makes on an engine that closes its connections.
func (a *attempt) gotNoResponse(r *request) bool {
	f := a.failure
	switch {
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

// mayBeScanner reports whether the client is an anonymous program without a cookie.
func (a *attempt) mayBeScanner(r *request) bool {
	user, _ := r.sender()
	return len(user) == 0 && a.session == session.ID{} && !r.loadsPage()
}

// asksForStartPage reports whether a user, and no monitor, asks for the address of the application itself.
func (r *request) asksForStartPage() bool {
	isStart := string(r.Path) == "/" || slices.ContainsFunc(r.set.Application.Hosts, func(host string) bool {
		at := strings.IndexByte(host, '/')
		return at >= 0 && host[at:] == string(r.Path)
	})
	return isStart && r.isPlainGET() && r.sessionNeed() == session.Persistent
}

const (
	// pageStart is how long after its first message a page counts as starting.
	pageStart = 10 * time.Second
	// closeInternalError is the close code of a server that has failed (RFC 6455 7.4.1).
	closeInternalError = 1011
)

// isDeadPage reports whether a hangup shows that the engine could not start a page. Once a page has sent a second message, its user's
// input may be the cause. servesPages is SessionSettings.ServesPages.
func isDeadPage(h tunnel.Hangup, servesPages bool) bool {
	wasStarting := h.Frames <= 1 && h.After <= pageStart

	// Other servers may close a WebSocket once it has served its purpose, even without a close frame. Shiny never does, and does not
	// always report an error as one.
	hasVanished := h.Code == tunnel.CloseAbnormal && h.Replies == 0
	isError := servesPages || h.Code == closeInternalError || hasVanished
	return wasStarting && isError
}

// recordHangup counts a WebSocket to a local engine as failed if its page has died.
func (ws *proxiedWebSocket) recordHangup() {
	e := ws.lease.Engine
	h, hasHungUp := ws.w.Hangup()

	// One broken document says nothing about an engine that isolates it.
	if !hasHungUp || e.IsIsolating() || !isDeadPage(h, ws.d.settings().OfEngine(e.Name()).Session.ServesPages) {
		return
	}

	e.Recent.Sockets.Revoke(stats.Failure{Client: ws.client, Fault: peer.FaultDeadPage})
	ws.lease.RateDeadPage(ws.client)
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

// clientHash identifies the user, or else the session whose cookie has come back, or else the address. So the users behind one address
// count separately, and a scanner, which keeps no cookies, counts once.
func (r *request) clientHash(returned session.ID) uint16 {
	name, addr := r.sender()
	switch {
	case len(name) > 0:
	case returned != session.ID{}:
		return binary.BigEndian.Uint16(returned[:])
	case bytes.IndexByte(addr.Text, ':') < 0: // An IPv4 address is its own key, and parsing it would allocate.
		name = addr.Text
	default:
		name = []byte(clientaddr.Key(addr.Parse()).String())
	}
	return uint16(crc32.ChecksumIEEE(name)) //nolint:gosec // 16 bits tell a few clients apart
}

// pathHash identifies a page, whatever IDs its path contains. It is not 0.
func pathHash(path []byte) (sum uint32) {
	for segment := range bytes.SplitSeq(path, []byte("/")) {
		if !bytes.ContainsAny(segment, "0123456789") {
			sum = crc32.Update(sum, crc32.IEEETable, segment)
		}
	}
	return max(sum, 1)
}
