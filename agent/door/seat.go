package door

import (
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/door/page"
	"github.com/ushercluster/usher/agent/door/session"
)

const (
	// seatRetry is the Retry-After value if it is unknown when a seat will be free.
	seatRetry = time.Minute
	// maxSeatRetry is the largest Retry-After value. The next known release of a seat may be four weeks away, but a user may leave
	// or a new license may be applied sooner.
	maxSeatRetry = 15 * time.Minute
	// maxSeatText limits the length of NoSeat.Text between agents.
	maxSeatText = 1 << 10
)

// problemNoSeat returns the error page for a user who gets no seat. If another node may have one, the status is 503, so that load
// balancers try another door.
func problemNoSeat(e *session.NoSeat) *page.Problem {
	p := *page.NoSeat
	if e != nil && e.Away {
		p = *page.NoQuorum
	}
	p.RetryAfter = seatRetry
	if e != nil {
		p.Title = e.Text
		if e.Free > 0 {
			p.RetryAfter = min(e.Free, maxSeatRetry)
		}
	}
	return &p
}

// fieldSiblings is the header that lists the browser's other sessions between agents.
const fieldSiblings = "X-Usher-Siblings"

// noteSiblings lists the other sessions of a browser that opens one. They prove that it is the machine which already uses its
// user's seat, even if its address has changed.
func (x *exchange) noteSiblings(c *session.Claim) {
	if c.Open != session.OpenNew || c.User == "" {
		return
	}
	var ids []string
	for _, t := range x.cookies.tokens() {
		ids = append(ids, session.ID(t.Session).String())
	}
	c.Siblings = strings.Join(ids, " ")
}

// writeSeat tells another door why there is no seat.
func writeSeat(h http.Header, e *session.NoSeat) {
	if e == nil {
		return
	}
	h.Set(fieldSeat, url.QueryEscape(strings.ToValidUTF8(e.Text[:min(len(e.Text), maxSeatText)], "")))
	if e.Free > 0 {
		h.Set(fieldSeatFree, strconv.FormatInt(max(e.Free.Milliseconds(), 1), 10))
	}
	if e.Away {
		h.Set(fieldSeatAway, "1")
	}
}

// readSeat parses the headers of writeSeat. It returns nil if there is no valid text.
func readSeat(get func(string) string) *session.NoSeat {
	text, err := url.QueryUnescape(get(fieldSeat))
	if err != nil || text == "" || len(text) > maxSeatText {
		return nil
	}
	return &session.NoSeat{Text: text, Free: millis(get(fieldSeatFree)), Away: get(fieldSeatAway) != ""}
}
