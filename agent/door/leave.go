package door

import (
	"context"
	"net/http"
	"sync"

	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/fsm/peer"
)

var (
	leavePage = &page{Heading: "End this session?", Text: "What you have not saved in the application is lost.", Button: "End the session"}
	leftPage  = &page{Heading: "Your session has ended", Links: []link{{Text: "Start again", To: "/"}}}
)

// leave ends the user's sessions at their owners, and takes the cookies back and sends the browser to a page
// that says so: in the application it would get another session at once, and a seat. Other sites must not do that to a user, so the request
// has to show that it comes from here; a GET that does not is asked once more.
func (x *exchange) leave() {
	if !x.comesFromHere(leavePage) {
		return
	}
	x.endSessions()
	x.reply.w.Header().Set("Location", x.set.OwnPath+leftWord)
	x.reply.send(http.StatusSeeOther, "text/plain; charset=utf-8", []byte("The session has ended.\n"))
}

// comesFromHere reports whether a page of this host wants what is asked for. If not, the request has been answered: with a page
// that asks the user where that is of use.
func (x *exchange) comesFromHere(question *page) bool {
	from, _ := x.req.initiator()
	switch x.r.Method {
	case http.MethodPost:
		if from != sameOriginInitiator && from != unnamedInitiator {
			x.refuse(problemCrossSite)
			return false
		}
	case http.MethodGet:
		if from != sameOriginInitiator {
			x.reply.show(question)
			return false
		}
	default:
		x.refuse(problemMethod)
		return false
	}
	return true
}

// endSessions ends those of the browser and takes their cookies back.
func (x *exchange) endSessions() {
	byNode := map[peer.ID][]SessionID{}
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

// end tells the owners. One that does not hear of it lets the session idle out.
func (x *exchange) end(ctx context.Context, byNode map[peer.ID][]SessionID) {
	var calls sync.WaitGroup
	for node, ids := range byNode {
		calls.Go(func() {
			if err := x.d.endAt(ctx, node, ids[:min(len(ids), maxEnds)]); err != nil {
				x.d.log.Debug().Str(logs.Peer, string(node)).Err(err).Msg("owner not told that a session ends")
			}
		})
	}
	calls.Wait()
}
