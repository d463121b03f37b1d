package door

import (
	"github.com/ushercluster/usher/agent/door/page"
	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/agent/wire/resume"
	"github.com/ushercluster/usher/fsm/peer"
)

// A page of a deployed Shiny app can replace its WebSocket; see package resume. Only its own engine can take it back, so its attempts
// never open or move a session.

// resumes reports whether the request is such an attempt.
func (x *exchange) resumes() bool {
	asked, _ := resume.Parse(x.r.URL)
	return asked.ID != ""
}

// refuseResume returns the response to an attempt whose session would otherwise move away from e, for the reason why.
func (x *exchange) refuseResume(e peer.EngineID, why session.Refusal) *page.Problem {
	home := x.d.homeOf(x.document)
	homeHasMoved := home != nil && home.Node != "" && home.Node != e.Node()
	if homeHasMoved || why == session.RefusedNotHere {
		return page.PageEnded
	}
	return page.PageUnreachable
}
