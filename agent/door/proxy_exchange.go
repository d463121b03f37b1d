package door

import (
	"context"
	"errors"
	"net/http"
	"time"

	"github.com/ushercluster/usher/agent/auth/audit"
	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/door/balancer"
	"github.com/ushercluster/usher/agent/door/page"
	"github.com/ushercluster/usher/agent/door/peers"
	"github.com/ushercluster/usher/agent/door/portal"
	"github.com/ushercluster/usher/agent/door/retry"
	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/agent/wire/gzipped"
	"github.com/ushercluster/usher/fsm/peer"
)

// exchange is a user's request on the slow path, which chooses an engine and retries failed attempts, on another engine if
// necessary.
type exchange struct {
	d        *Door
	req      *request
	r        *http.Request // req in the form of net/http, with the body
	set      *Settings
	dir      *peers.Directory
	reply    *reply
	cookies  sessionCookies
	header   http.Header // for the engine, without the claim
	body     *body
	document string
	user     string        // "" for an anonymous user
	engine   peer.EngineID // the engine that responded or was tried last, by its route
	session  session.ID
	cancel   context.CancelFunc // aborts the request; nil if the response cannot be an event stream
	stream   *admission         // set if the response is an event stream
	auth     *authResult        // nil without forward authentication

	past    retry.Record
	binding balancer.Binding // of the current visit to an engine
	history *session.History // set while this node adopts the session from another route
	sentAt  time.Time        // when the current attempt began
	waiting int64            // the memory that the request counts in Door.heldBytes between its attempts
}

// serveUser returns the slow-path handler for a user's request. fastFailure is the fast path's failure, or nil if the fast path was not
// tried.
func (d *Door) serveUser(req *request, fastFailure *session.Failure) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		d.metrics.inFlight.Inc()
		defer d.metrics.inFlight.Dec()
		x := &exchange{
			d: d, req: req, r: r, set: req.set, dir: d.cfg.Directory(), reply: d.newReply(w, r, req),
			document: string(req.document), user: string(req.user),
		}
		x.cookies.x = x
		if r.ContentLength >= longTransfer {
			d.draining.streams.Add(1)
			defer d.draining.streams.Add(-1)
		} else {
			x.reply.streams = &d.draining.streams
		}
		x.reply.handOver = func(g *proxiedWebSocket) {
			x.reply.handedOver = true
			if g.user, g.began = true, req.began; req.logged(x.reply.status, false) {
				g.line = req.accessLine(&result{engine: x.engine, session: x.session}).clone()
			}
			g.warn, g.admission = x.idleWarning(), req.admit(g.of)
		}
		x.run(fastFailure)
		if p := x.reply; !p.handedOver {
			d.recordResult(req, &result{
				status: p.status, bytes: p.bytes, broken: p.broken, isCut: p.isCut, isStarting: p.isStarting,
				code: w.Header().Get(page.HeaderError), engine: x.engine, session: x.session,
			})
		}
		if x.reply.broken {
			panic(http.ErrAbortHandler) // closes the connection without a log line
		}
	}
}

// idleWarning returns a function that logs and counts a WebSocket that is about to time out, or nil if such warnings are disabled.
func (x *exchange) idleWarning() func() {
	left := x.set.Traffic.WebSocketIdleWarning
	if left <= 0 || x.set.Traffic.WebSocketIdle <= left {
		return nil
	}
	d, id, engine := x.d, x.session, x.engine
	return func() {
		d.metrics.idleWarnings.Inc()
		d.log.Info().Str(logs.Session, id.Short()).Str(logs.Engine, string(engine)).Dur("left", left).
			Msg("a WebSocket will soon be closed because its user is idle")
	}
}

// run checks the request and then serves, refuses or forwards it.
func (x *exchange) run(fastFailure *session.Failure) {
	if x.req.refused == problemNetwork {
		x.refuseNetwork()
		return
	}
	if x.req.refused == problemAuthPending && !x.callAuthService() {
		return
	}
	if x.serveOwnPage() {
		return
	}
	if x.req.WebSocket {
		if pr := checkWebSocket(x.r); pr != nil {
			x.refuse(pr)
			return
		}
		if !x.d.checkOrigin(x.req) {
			x.d.log.Info().Str("origin", x.r.Header.Get("Origin")).Bytes("host", x.req.client.host).
				Bytes(fieldLogClient, x.req.client.addr.Text).
				Msg("refused a WebSocket from a page of another site: see door.websocket_origins")
			x.refuse(page.BadOrigin)
			return
		}
	}
	switch x.req.refused {
	case nil:
	case page.SignInRequired:
		if x.signIn() {
			return
		}
		// The grants deny this request, but the denial was postponed in case a recheck with the provider returned new groups. No recheck
		// took place, so send the denial now.
		if x.req.denied != nil {
			x.refuse(x.req.denied)
			return
		}
	default:
		x.refuse(x.req.refused)
		return
	}
	if x.hashHidesHome() {
		x.refuse(page.NameTooLong)
		return
	}
	if x.req.formerPortal {
		x.reply.notFoundRedirect = x.req.portalPath()
	}
	x.header = x.req.header(x.r.Header)
	if x.set.Compress {
		gzipped.RestoreTags(x.header)
	}
	x.addAuthHeaders()
	if x.takeBody() {
		x.forward(fastFailure)
	}
}

// serveOwnPage serves the door's own pages. It returns false if the request is for an engine.
func (x *exchange) serveOwnPage() bool {
	switch x.req.target {
	case toStatus:
		x.d.status(x.reply)
	case toLeave:
		x.leave()
	case toLeft:
		x.reply.show(leftPage)
	case toKeys:
		x.sendPublicKeys()
	case toSignIn:
		x.d.signIn.Serve(signInExchange{x}, x.signInRequest(), x.req.signInPage)
	case toWorker:
		x.reply.send(http.StatusOK, "text/javascript; charset=utf-8", []byte(workerScript))
	case toPortal:
		x.portal()
	case toPortalPath:
		x.reply.redirectToPortal(x.req.portalPath())
	case toPrefix:
		x.redirectToPrefix(http.StatusPermanentRedirect)
	case toMount:
		x.redirectToPrefix(http.StatusFound)
	case toHTTPS:
		x.redirectToHTTPS()
	case toRoot:
		x.serveRoot()
	case toServer:
		x.reply.w.Header().Set("Allow", page.AllowedMethods)
		x.reply.send(http.StatusOK, "text/plain; charset=utf-8", nil)
	case toNotFound:
		if x.req.conn.httpsOnly && !x.set.HTTPS { // An application that this port hides looks like any unknown host.
			hidden := *page.UnknownHost
			hidden.Code = page.NotFound.Code // the released code
			x.refuse(&hidden)
			break
		}
		x.refuse(page.NotFound)
	default:
		return false
	}
	return true
}

// refuse sends an error page and counts it. For a temporary error on an event stream, it closes the connection instead: a browser's
// EventSource reconnects after that, but gives up permanently on any status other than 200.
func (x *exchange) refuse(pr *page.Problem) {
	if pr.Code == codeNotGranted && x.req.asksForIcon() {
		x.reply.page(pr)
		return
	}
	x.d.metrics.refuse(pr.Code)
	if pr.Code == codeNotGranted {
		x.logDenied()
	}
	if turnsAway(pr) && x.turnAway(pr) {
		x.record(audit.Refused, x.user, pr.Code)
	}
	if pr.RetryAfter > 0 && x.r.Method == http.MethodGet && page.Accepts(x.r, "text/event-stream") {
		x.reply.broken = true
		return
	}

	if pr.OffersSessions && x.set.Portal != nil {
		own := *pr
		own.Links = append(own.Links, page.Link{Text: "See your open sessions", To: x.req.portalPath() + string(portal.OpenSessions)})
		pr = &own
	}
	x.reply.page(x.req.offerBasic(pr))
}

// takeBody prepares the request body. If the client fails to send it, takeBody ends the request and returns false.
func (x *exchange) takeBody() bool {
	t := x.set.Traffic
	t.BodyIdle = x.req.bodyIdle()

	var err error
	x.body, err = newBody(x.r, x.reply.rc, t, x.d.cfg.Now, true)
	switch {
	case err == nil:
		x.reply.body = x.body
		return true
	case errors.Is(err, errBodyTooLarge):
		x.refuse(page.BodyTooLarge)
	case errors.Is(err, errBodyStalled):
		x.reply.w.Header().Set("Connection", "close") // The rest of the body would be taken for the next request.
		x.refuse(page.BodyStalled)
	default:
		x.reply.broken = true
	}
	return false
}

// idempotent follows RFC 9110 9.2.2.
func idempotent(method []byte) bool {
	switch string(method) {
	case http.MethodGet, http.MethodHead, http.MethodOptions, http.MethodPut, http.MethodDelete:
		return true
	}
	return false
}
