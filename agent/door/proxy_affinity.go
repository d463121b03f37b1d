package door

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/base64"
	"net/http"
	"slices"
	"time"

	"github.com/ushercluster/usher/agent/auth/cookie"
	"github.com/ushercluster/usher/agent/door/affinity"
	"github.com/ushercluster/usher/agent/door/balancer"
	"github.com/ushercluster/usher/agent/door/page"
	"github.com/ushercluster/usher/agent/door/peers"
	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/fsm/peer"
)

// A user's work lives in the engine, and outlasts the session. So a browser that needs a new session gets it on the engine of its
// previous one, for as long as that session's trace applies. Only the engine is inherited: the new session has its own ID and seat.

// previous names a browser's previous session. The zero value stands for none.
type previous struct {
	name affinity.Name
	at   peer.EngineID // only the node is known if it comes from the lasting cookie, or only the name if the engine is shared
	user bool          // it was the session of the request's user, and not an anonymous one from before the user was identified
}

func (x *exchange) previousOf(b balancer.Binding) previous {
	return previous{affinity.OfSession(b.Session), b.Engine, b.User == cookie.UserOf(x.req.user)}
}

// formerEngine returns the engine that has the work of the request's browser or user. It may wait for that engine's owner.
func (x *exchange) formerEngine(ctx context.Context, p previous, tried []peer.EngineID) (balancer.Former, *page.Problem) {
	if x.directory() == nil {
		return balancer.Former{}, nil
	}
	// The user's own work on another device comes before a session in which the browser may only have shown a landing page.
	if !p.user {
		if f := x.engineOfUser(ctx, tried); f.Engine != "" {
			return f, nil
		}
	}
	if p.at != "" {
		end, ok := x.beginWait()
		defer end()
		if !ok {
			return balancer.Former{}, page.OwnerUnreachable
		}
		s := x.search(tried)
		s.Name, s.Replace, s.Only = p.name, p.user, func(node peer.ID) bool { return node == p.at.Node() || p.at.Node() == "" }
		found, pr := x.d.balancer.Find(ctx, s)
		// A cookie that names a link is forged: anyone can compute the name of a user's link.
		if f := balancer.FormerOf(found); pr != nil || f.Engine != "" && found.Session == "" {
			if pr == nil && s.Replace && found.Open {
				f.Trace = session.TraceReplaced
			}
			return f, pr
		}
		if found == nil && x.lacksRoute(p.at.Name()) { // The trace may be on the other side of a partition.
			return balancer.Former{Engine: x.dir.Routes.Owner(p.at.Name()), IsUnconfirmed: true}, nil
		}
	}
	if p.user {
		return x.engineOfUser(ctx, tried), nil
	}
	return balancer.Former{}, nil
}

// engineOfUser returns the engine of the user's latest session. It waits for no missing owner, because every new user would wait too.
func (x *exchange) engineOfUser(ctx context.Context, tried []peer.EngineID) balancer.Former {
	if x.user == "" || x.set.Session.Affinity == 0 {
		return balancer.Former{}
	}
	s := x.search(tried)
	s.Name, s.Hold = affinity.OfUser(x.set.Application.Name, x.cookies.scoped(x.document), x.user), nil
	found, _ := x.d.balancer.Find(ctx, s) // placement reports the only possible problem, that the door is not ready
	f := balancer.FormerOf(found)
	f.UnlessOverloaded = true
	return f
}

// search returns a search, without a name, that waits for missing owners as their open sessions do.
func (x *exchange) search(tried []peer.EngineID) balancer.Search {
	return balancer.Search{
		App: x.set.forBalancer(), Exclude: tried, Limit: x.longestWait(x.set.hold()),
		Hold: func(e peer.EngineID) peers.Hold { return x.d.holdAt(e, x.set, x.document) },
	}
}

// The cookie NAME-last outlasts the browser, and leads to the trace of its last session. It holds the trace's name, and a hash of that
// name with the owner and the user. It needs no seal, and so no key that lasts as long as it does: it opens no session, reveals
// nothing, and finds a trace only for a client that was told its name.

const ownerHashLen = 8

// ownerHash uses the node in at, or else the name. A shared engine has only that, because the cookie must outlast every node.
func ownerHash(name affinity.Name, at peer.EngineID, user string) []byte {
	owner := cmp.Or(string(at.Node()), string(at)+"/")
	sum := sha256.Sum256(slices.Concat(name[:], []byte(owner), []byte(user)))
	return sum[:ownerHashLen]
}

func (sc *sessionCookies) lastName() string { return sc.x.set.sessionCookie() + lastSuffix }

// lastSameSite is never strict, because a user who follows a link from another site must reach the same engine too.
func (sc *sessionCookies) lastSameSite() http.SameSite {
	if sc.x.set.Session.SameSite == http.SameSiteNoneMode {
		return http.SameSiteNoneMode
	}
	return http.SameSiteLaxMode
}

// setLast sets the cookie that leads to b's trace. In document scope, the sessions are on many engines, so there is none.
func (sc *sessionCookies) setLast(h http.Header, b balancer.Binding) {
	x, set, kind := sc.x, &sc.x.set.Session, plainCookie
	if set.Affinity == 0 || set.Scope != ScopeBrowser || x.directory() == nil {
		return
	}
	if x.req.takesHostCookies() {
		kind = hostCookie
	}
	name, at := affinity.OfSession(b.Session), b.Engine
	if x.dir.Routes.Has(at.Name()) {
		at = peer.MakeEngineID("", at.Name())
	}
	value := base64.RawURLEncoding.EncodeToString(slices.Concat(name[:], ownerHash(name, at, x.user)))
	life := x.set.limitsOf(b.Engine.Name()).TraceLives().Link
	life = max(life, set.SocketLife+set.Affinity)
	h.Add("Set-Cookie", setCookieField(kind, sc.lastSameSite(), sc.lastName(), value, int(life/time.Second)))
}

func (sc *sessionCookies) clearLast(h http.Header) {
	for _, c := range sc.x.req.cookies {
		if c.kind == reservedCookie && bytes.HasSuffix(c.name, []byte(lastSuffix)) {
			h.Add("Set-Cookie", setCookieField(c.as, sc.lastSameSite(), string(c.name), "", -1))
		}
	}
}

// previous returns the last session of a browser that has no valid session cookie.
func (sc *sessionCookies) previous() previous {
	x := sc.x
	if p := sc.readLast(hostCookie); p.at != "" {
		return p
	}
	// Cookies from before the application had HTTPS may have been planted, which does no harm if they only choose the engine.
	for _, c := range x.req.cookies {
		if c.kind != plainCookie || string(c.name) != sc.name() {
			continue
		}
		if t, err := x.d.sealer.Open(sc.name(), string(c.value)); err == nil && !t.Excludes(cookie.UserOf(x.req.user)) {
			return x.previousOf(bindingOf(t))
		}
	}
	return sc.readLast(plainCookie)
}

// readLast decodes the cookie that setLast has set, unless it was set for another user.
func (sc *sessionCookies) readLast(kind cookieKind) previous {
	x := sc.x
	i := slices.IndexFunc(x.req.cookies, func(c sessionCookie) bool { return c.is(sc.lastName(), kind) })
	if i < 0 || x.set.Session.Scope != ScopeBrowser || x.directory() == nil {
		return previous{}
	}
	b, err := base64.RawURLEncoding.DecodeString(string(x.req.cookies[i].value))
	if err != nil || len(b) != len(affinity.Name{})+ownerHashLen {
		return previous{}
	}
	name, hash := affinity.Name(b), b[len(b)-ownerHashLen:]
	var places []peer.EngineID
	for node := range x.dir.Nodes {
		places = append(places, peer.MakeEngineID(node, ""))
	}
	for engine := range x.dir.Routes {
		places = append(places, peer.MakeEngineID("", engine))
	}
	for _, at := range places {
		if own := bytes.Equal(hash, ownerHash(name, at, x.user)); own || bytes.Equal(hash, ownerHash(name, at, "")) {
			return previous{name, at, own}
		}
	}
	return previous{}
}

// traceLives returns for how long the traces of a local engine apply.
func (d *Door) traceLives(engine string) affinity.Lives {
	set := d.settings()
	if set.areUnusable() { // as at a start, when the defaults would let the traces of a longer affinity lapse
		const year = 365 * 24 * time.Hour
		return affinity.Lives{Open: year, Expired: year, Link: year}
	}
	return set.limitsOf(engine).TraceLives()
}

// sweepTraces prunes, copies and saves the traces, without waiting for the network or the disk.
func (d *Door) sweepTraces() {
	d.traces.Prune()
	d.copier.Tick()
	if d.traces.Due() {
		d.spawn(d.traces.Save)
	}
}
