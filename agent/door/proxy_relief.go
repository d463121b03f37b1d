package door

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/ushercluster/usher/agent/base/cadence"
	"github.com/ushercluster/usher/agent/base/locale"
	"github.com/ushercluster/usher/agent/door/balancer"
	"github.com/ushercluster/usher/agent/door/ending"
	"github.com/ushercluster/usher/agent/door/page"
	"github.com/ushercluster/usher/agent/door/peers"
	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/agent/placement"
	"github.com/ushercluster/usher/fsm/peer"
)

// Shiny and Streamlit discard a page's work when it is reloaded, so the user may as well continue on a better engine (ADR 0181). No open
// page may move. But a browser asks for the new page before it closes the old one, so the door first lets that close:
//
//	reload ─► short page ─► the old WebSocket closes ─► second reload ─► move
//	                        it is another tab's and stays open ─► second reload ─► stay

// pageCloseWait is how long the second reload waits for the old page's WebSocket to close.
const pageCloseWait = 500 * time.Millisecond

// relieve moves the session of a page load away from an overloaded or failing engine, if it has nothing open. It returns true if it
// has responded with the short page instead. Whatever goes wrong, the session only stays.
func (x *exchange) relieve(ctx context.Context, b balancer.Binding) (hasResponded bool) {
	why, targets := x.reliefFor(b)
	if len(targets) == 0 {
		return false
	}

	// More than one thing is open, so one of them is not the page that is being reloaded.
	q := reliefQuery{Session: b.Session.String(), Engine: b.Engine.Name(), User: x.user}
	routes := x.directory().Routes.All(b.Engine)
	found := x.askRelief(ctx, routes, q, reliefCount)
	if !found.IsHere || found.Open > 1 {
		return false
	}

	// A download or a form must never get the short page, and without TLS, only the header of a reload tells them apart. One node gives
	// the turns for all routes.
	step := reliefContinue
	if found.Open == 0 || x.req.isReload() {
		step = reliefBegin
	}
	owner := cmp.Or(x.directory().Routes.Owner(q.Engine), b.Engine)
	switch turn := x.askRelief(ctx, []peer.EngineID{owner}, q, step).Turn; {
	case turn == session.NoTurn:
		return false
	case turn == session.FirstTurn && found.Open > 0:
		x.sendReloadPage()
		return true
	}

	found = x.askRelief(ctx, routes, q, reliefAwait)
	if !found.IsHere || found.Open > 0 {
		return false
	}

	engine, err := x.d.balancer.ChooseMove(ctx, x.placeRequest(b.Session, b.Issued, session.OpenMove, nil), b.Engine, targets)
	if err != nil {
		return false
	}

	x.askRelief(context.WithoutCancel(ctx), routes, q, reliefLetGo)
	x.moveTo(b, engine, why)
	return false
}

// reliefFor returns why the session should leave its engine with this request, and where it may go.
func (x *exchange) reliefFor(b balancer.Binding) (placement.Reason, []peer.EngineID) {
	// Shiny keeps a bookmark's state in a folder of the server.
	namesBookmark := strings.Contains(x.r.URL.RawQuery, "_state_id_=")
	hasCookie := b.Open == "" && !b.Keyed()
	if !x.req.mayBeRelieved() || !hasCookie || namesBookmark {
		return "", nil
	}

	dir := x.directory()
	own := slices.IndexFunc(dir.Engines, func(c placement.Candidate) bool { return dir.Routes.Same(c.Engine, b.Engine) })
	if own < 0 || !x.set.has(b.Engine) {
		return "", nil
	}
	return placement.Relief(dir.Engines[own].Load.Usage, x.d.alternativesTo(b.Engine, x.document, x.set))
}

func (r *request) mayBeRelieved() bool { return r.set.Session.ReloadsMove && r.loadsPage() }

// isReload reports whether the user has asked for the page that the tab already shows.
func (r *request) isReload() bool {
	control, _ := r.Get("cache-control")
	return string(control) == "max-age=0" || string(control) == "no-cache"
}

// sendReloadPage sends a page that only reloads itself, which keeps the address, its fragment and the history.
func (x *exchange) sendReloadPage() {
	l := locale.InLanguageOf(x.r, x.d.wall())
	p := &page.Page{
		Language: l.Language, Heading: l.T("Reloading the page"), Script: "location.reload()",
		Links: []page.Link{{Text: l.T("Continue")}}, // A proxy in front may forbid the script.
	}

	// It may be embedded wherever the application is, because it has nothing to steal.
	x.reply.w.Header().Set(page.HeaderCSP, x.reply.pages.ScriptPolicy(p))
	x.reply.send(http.StatusOK, page.ContentType, x.reply.pages.HTML(p))
}

// moveTo records a move, which this request and the session's others at this door then follow.
func (x *exchange) moveTo(b balancer.Binding, engine peer.EngineID, why placement.Reason) {
	to := b
	to.Engine, to.Open, to.Moves = engine, session.OpenMove, b.Moves+1
	to.Left, to.MovedFrom = session.Move{From: b.Engine, Why: why}, x.d.nodeName(b.Engine.Node())

	// If another request is already moving the session, that one decides.
	_, _ = x.d.moves.Do(b, x.d.cfg.Now(), false, func() (balancer.Binding, *page.Problem) {
		x.session, x.engine = b.Session, b.Engine
		x.d.recordMove(session.Ending{Party: *x.party(), What: session.EndedByMove, Why: ending.EngineOverloaded}, engine, why)
		return to, nil
	})
}

// reliefPath is the control call with which a user's door learns from the session's owners whether it may move.
const reliefPath = peers.PathPrefix + "/relief"

// reliefStep is what a reliefQuery asks for. The values are part of the protocol between agents.
type reliefStep string

const (
	reliefCount    reliefStep = "count"    // what the session has open
	reliefAwait    reliefStep = "await"    // the same, once that is nothing or pageCloseWait has passed
	reliefBegin    reliefStep = "begin"    // the request's turn
	reliefContinue reliefStep = "continue" // the same, but the request may not begin an attempt
	reliefLetGo    reliefStep = "let-go"   // the session has moved
)

type reliefQuery struct {
	Session string     `json:"session"`
	Engine  string     `json:"engine"`
	User    string     `json:"user,omitempty"`
	Step    reliefStep `json:"step"`
}

type reliefResponse struct {
	Open   int          `json:"open,omitempty"`
	IsHere bool         `json:"here,omitempty"`
	Turn   session.Turn `json:"turn,omitempty"`
}

// askRelief returns the sum of the responses of an engine's routes, each of which may carry some of the session's pages. If one of them
// fails, it returns the zero value, with which the session stays.
func (x *exchange) askRelief(ctx context.Context, routes []peer.EngineID, q reliefQuery, step reliefStep) (sum reliefResponse) {
	ctx, cancel := context.WithTimeout(ctx, 2*pageCloseWait)
	defer cancel()
	q.Step = step

	responses, errs := make([]reliefResponse, len(routes)), make([]error, len(routes))
	var calls sync.WaitGroup
	for i, route := range routes {
		switch node := route.Node(); {
		case node == x.d.cfg.Self:
			calls.Go(func() { responses[i], errs[i] = x.d.serveRelief(q) })
		case x.d.peers.IsLost(x.dir, node): // Its pages have ended.
		case x.d.peers.Avoids(x.dir, node): // It may still serve another door, and a call would only delay the page.
			errs[i] = errors.New("the route does not respond")
		default:
			calls.Go(func() { errs[i] = x.d.peers.Call(ctx, node, reliefPath, q, &responses[i]) })
		}
	}
	calls.Wait()
	if errors.Join(errs...) != nil {
		return reliefResponse{}
	}

	for _, r := range responses {
		sum = reliefResponse{Open: sum.Open + r.Open, IsHere: sum.IsHere || r.IsHere, Turn: max(sum.Turn, r.Turn)}
	}
	return sum
}

func (d *Door) serveRelief(q reliefQuery) (out reliefResponse, err error) {
	id, err := session.ParseID(q.Session)
	e := d.owner.Engines()[q.Engine]
	if err != nil || e == nil {
		return out, err
	}

	switch q.Step {
	case reliefBegin, reliefContinue:
		out.Turn = e.Turns.Take(id, d.cfg.Now(), q.Step == reliefBegin)
	case reliefLetGo:
		d.owner.LetGo(id, e)
	case reliefCount, reliefAwait:
		const pause = 10 * time.Millisecond
		for until := d.cfg.Now().Add(pageCloseWait); err == nil; err = cadence.Sleep(d.life.ctx, pause) {
			out.Open, out.IsHere = d.owner.CountOpen(id, e, q.User)
			if out.Open == 0 || q.Step == reliefCount || !d.cfg.Now().Before(until) {
				break
			}
		}
	}
	return out, err
}
