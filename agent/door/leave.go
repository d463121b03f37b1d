package door

import (
	"context"
	"net/http"
	"sync"

	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/door/page"
	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/fsm/peer"
)

var (
	leavePage = &page.Page{Heading: "End this session?", Text: "Any unsaved work in the application will be lost.", Button: "End the session"}
	leftPage  = &page.Page{Heading: "Your session has ended", Links: []page.Link{{Text: "Start again", To: "/"}}}
)

// leave ends the browser's sessions, deletes their cookies and redirects to a confirmation page. Redirecting to the application
// would immediately open a new session and take a seat. Other sites must not end a user's sessions, so the request must be
// same-origin; any other GET is asked to confirm.
func (x *exchange) leave() {
	if !x.comesFromHere(leavePage) {
		return
	}
	x.endSessions()
	x.reply.w.Header().Set("Location", x.set.OwnPath+leftWord)
	x.reply.send(http.StatusSeeOther, "text/plain; charset=utf-8", []byte("The session has ended.\n"))
}

// comesFromHere reports whether the request is same-origin. If not, it responds with the confirmation page question for a GET, and
// otherwise with an error.
func (x *exchange) comesFromHere(question *page.Page) bool {
	from, _ := x.req.initiator()
	switch x.r.Method {
	case http.MethodPost:
		if from != sameOriginInitiator && from != unnamedInitiator {
			x.refuse(page.CrossSite)
			return false
		}
	case http.MethodGet:
		if from != sameOriginInitiator {
			x.reply.show(question)
			return false
		}
	default:
		x.refuse(page.MethodNotAllowed)
		return false
	}
	return true
}

// endSessions ends the browser's sessions and deletes their cookies.
func (x *exchange) endSessions() {
	byNode := map[peer.ID][]session.ID{}
	for _, t := range x.cookies.tokens() {
		byNode[t.Engine.Node()] = append(byNode[t.Engine.Node()], t.Session)
	}
	x.end(x.r.Context(), byNode)
	h := x.reply.w.Header()
	x.cookies.clearAll(h)
	if x.set.Session.Scope == ScopeDocument {
		readCookies(x.req.otherCookies(), "").clearStale(h, func(string) bool { return false }, "", x.req.takesHostCookies(), maxHeadFields)
	}
}

// end asks the owners to end the sessions. If a call fails, those sessions expire when they have been idle long enough.
func (x *exchange) end(ctx context.Context, byNode map[peer.ID][]session.ID) {
	var calls sync.WaitGroup
	for node, ids := range byNode {
		calls.Go(func() {
			if err := x.d.endAt(ctx, node, ids[:min(len(ids), maxEnds)]); err != nil {
				x.d.log.Debug().Str(logs.Peer, string(node)).Err(err).Msg("cannot ask the owner to end a session")
			}
		})
	}
	calls.Wait()
}
