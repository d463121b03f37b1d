package api

import "fmt"

// HeaderAnnounce makes the API refuse a change that would end open pages, so that the caller can say so first. Any value will do.
// It also fills in Grant.Ends and ClusterPlan.Ends.
const HeaderAnnounce = "X-Usher-Announce"

// WithEndings sends HeaderAnnounce.
func WithEndings() Option { return func(q *query) { q.header.Set(HeaderAnnounce, "true") } }

// CodeEndsPages (409) means that a request with HeaderAnnounce would end open pages. Nothing was changed.
const CodeEndsPages Code = "ends_pages"

// Endings says how many open pages a change ends.
type Endings struct {
	Pages  int  `json:"pages"`
	AtMost bool `json:"at_most,omitempty"` // some of them may stay
}

func (e Endings) String() string {
	verb, noun := "ends", "open pages"
	if e.Pages == 1 {
		noun = "open page"
	}
	if e.AtMost {
		verb = "may end"
	}
	return fmt.Sprintf("this %s %d %s; unsaved work there will be lost", verb, e.Pages, noun)
}

// OpenPages estimates how many pages the session has open: one for each WebSocket, or else one if it has a stream or another request.
func (s Session) OpenPages() int { return max(s.WebSockets, min(s.InFlight, 1)) }
