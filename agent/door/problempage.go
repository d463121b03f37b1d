package door

import (
	"cmp"
	"encoding/json"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"
)

// content returns the response body in the format that the client accepts: HTML, a JSON problem document (RFC 9457) or plain text.
func (p *problem) content(r *http.Request, id string, m pageMaker) (kind string, body []byte) {
	switch {
	case accepts(r, "text/html"):
		return htmlKind, m.html(p.page(id))
	case wantsJSON(r):
		b, err := json.Marshal(struct {
			Title     string `json:"title"`
			Status    int    `json:"status"`
			Code      string `json:"code"`
			RequestID string `json:"request_id"`
		}{p.Title, p.Status, p.Code, id})
		if err == nil {
			return "application/problem+json", append(b, '\n')
		}
	}
	return "text/plain; charset=utf-8", []byte(p.Title + "\nRequest " + id + "\n")
}

// htmlKind is the Content-Type of pages.
const htmlKind = "text/html; charset=utf-8"

// page returns the HTML form of the problem.
func (p *problem) page(id string) *page {
	out := &page{Heading: http.StatusText(p.Status), Text: p.Title, Links: p.links, Foot: "Request " + id}
	switch {
	case p.own:
		out.Heading, out.Text, _ = strings.Cut(p.Title, "\n")
		out.SiteWords, out.Foot = true, id
	case p.heading != "":
		out.Heading = p.heading
	case p.Status == http.StatusPaymentRequired:
		out.Heading = "No license seat" // "Payment Required" would mislead users
	}
	if p.retry > 0 && !p.own {
		out.Links = append(slices.Clip(out.Links), link{Text: "Try again"})
	}
	return out
}

// allowed lists the methods that the door forwards.
const allowed = "GET, HEAD, POST, PUT, PATCH, DELETE, OPTIONS"

// write sends the problem and returns the length of the body.
func (p *problem) write(w http.ResponseWriter, r *http.Request, id string, m pageMaker) int {
	h := w.Header()
	h.Set(fieldError, p.Code)
	h.Set(fieldRequestID, id)
	h.Set("Cache-Control", "no-store")
	h.Set("X-Content-Type-Options", "nosniff")
	if p.retry > 0 {
		h.Set("Retry-After", strconv.Itoa(int((p.retry+time.Second-1)/time.Second)))
	}
	switch {
	case p.Status == http.StatusMethodNotAllowed: // RFC 9110 15.5.6
		h.Set("Allow", cmp.Or(p.allow, allowed))
	case p == problemToken: // RFC 9110 15.5.2 and RFC 6750 3.1
		h.Set("WWW-Authenticate", `Bearer error="invalid_token"`)
	case p.Status == http.StatusUnauthorized:
		h.Set("WWW-Authenticate", "Bearer")
	case p == problemVersion: // RFC 6455 4.4 and RFC 9110 15.5.22
		h.Set("Sec-WebSocket-Version", "13")
		h.Set("Upgrade", "websocket")
		h.Set("Connection", "Upgrade")
	}
	kind, body := p.content(r, id, m)
	if kind == htmlKind {
		h.Set(fieldPolicy, m.policy())
	}
	h.Set("Content-Type", kind)
	h.Set("Content-Length", strconv.Itoa(len(body)))
	w.WriteHeader(p.Status)
	if r.Method != http.MethodHead {
		_, _ = w.Write(body) // the server notices a broken connection
	}
	return len(body)
}

// wantsJSON reports whether the client accepts JSON but not HTML.
func wantsJSON(r *http.Request) bool { return accepts(r, "json") && !accepts(r, "text/html") }

// accepts reports whether the Accept headers contain the lowercase word.
func accepts(r *http.Request, word string) bool {
	return strings.Contains(strings.ToLower(strings.Join(r.Header["Accept"], ",")), word)
}
