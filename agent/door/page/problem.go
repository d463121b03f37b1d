package page

import (
	"cmp"
	"encoding/json"
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/base/locale"
	"github.com/ushercluster/usher/agent/wire/http1"
)

// Problem is an error response that the door generates. Code is stable and appears in X-Usher-Error and in the metrics. Title is
// the message for users. Only the HTML form is translated.
type Problem struct {
	Status     int
	Code       string
	Title      string
	RetryAfter time.Duration // Retry-After; 0 for none
	Custom     bool          // Title was written by the administrator, and its first line is the heading

	Allow string // with 405: the Allow header; "" for AllowedMethods

	Heading string // "" for the HTTP status text
	Links   []Link // shown below the text

	// TitleIn translates a Title that contains values, and therefore is not in a catalog. It may be nil.
	TitleIn func(locale.Locale) string

	Reason string // the cause, for operators only; "" if Title states it

	OffersSessions bool // it may help to end another of the user's sessions, so the page links to them
	OffersBasic    bool // with 401: the client may send a user token as the password of Basic authentication
	EnginesDown    bool // with NoEngine: an engine is dead or unhealthy, and so may be restarting
}

// The fixed error responses. They reveal no nodes, addresses or internal errors.
var (
	MethodNotAllowed = &Problem{Status: http.StatusMethodNotAllowed, Code: "method", Title: "This request method is not allowed."}
	targetTooLong    = &Problem{Status: http.StatusRequestURITooLong, Code: "target_too_long", Title: "The URL is longer than 32 KiB."}
	BadRequest       = &Problem{Status: http.StatusBadRequest, Code: "bad_head", Title: "The request is not valid HTTP/1.1."}
	HeadersTooLarge  = &Problem{
		Status: http.StatusRequestHeaderFieldsTooLarge, Code: "too_many_fields",
		Title: "The request has more than 200 headers or more than 60 KiB of headers.",
	}
	Misdirected = &Problem{
		Status: http.StatusMisdirectedRequest, Code: "misdirected",
		Title: "This host requires a separate HTTP/1.1 connection (door.http2).",
	}
	NotFound    = &Problem{Status: http.StatusNotFound, Code: "not_found", Title: "This page does not exist."}
	UnknownHost = &Problem{
		Status: http.StatusNotFound, Code: "unknown_host", Heading: "Unknown address",
		Title: "No application is served at this address. Check the host name and the path, or ask your administrator for the right ones.",
	}
	BadToken = &Problem{
		Status: http.StatusUnauthorized, Code: "bad_token", Title: "Your sign-in is invalid or has expired. Please sign in again.",
	}
	BadHandshake     = &Problem{Status: http.StatusBadRequest, Code: "bad_handshake", Title: "The WebSocket handshake is invalid."}
	WebSocketVersion = &Problem{
		Status: http.StatusUpgradeRequired, Code: "websocket_version", Title: "Only WebSocket version 13 is supported.",
	}
	BodyTooLarge = &Problem{
		Status: http.StatusRequestEntityTooLarge, Code: "body_too_large", Title: "The request body is larger than allowed.",
	}
	BodyStalled = &Problem{
		Status: http.StatusRequestTimeout, Code: "body_stalled", Title: "The request body did not arrive in time (door.body_idle_timeout).",
	}
	NoSeat = &Problem{
		Status: http.StatusPaymentRequired, Code: "no_seat", Title: "No license seat is available for this session.",
	}
	TooManyFromAddress = &Problem{
		Status: http.StatusTooManyRequests, Code: "too_many_requests_of_address",
		Title: "Too many requests from your address are in progress.", RetryAfter: 5 * time.Second,
	}
	CrossSite = &Problem{
		Status: http.StatusForbidden, Code: "cross_site", Title: "This action must be started from the application's own page.",
	}
	BadOrigin = &Problem{
		Status: http.StatusForbidden, Code: "cross_site",
		Title: "A page of another site opened this WebSocket. Its host is not in door.websocket_origins.",
	}

	ConflictingHosts = &Problem{
		Status: http.StatusBadRequest, Code: "two_hosts", Title: "This request names two different sites.",
		Reason: "Host and X-Forwarded-Host select different applications.",
	}
	AmbiguousURL = &Problem{
		Status: http.StatusBadRequest, Code: "two_ways", Heading: "Ambiguous URL",
		Title: "This URL or a document name in it is ambiguous. Remove any double or encoded slashes, dot segments, semicolons and " +
			"double encoding.",
	}

	SignInRequired = &Problem{
		Status: http.StatusUnauthorized, Code: "sign_in", Heading: "Please sign in", Title: "You need to sign in to access this page.",
	}

	NoToken = &Problem{
		Status: http.StatusUnauthorized, Code: "no_user", Heading: "Please sign in", Title: "You need to sign in to access this page.",
		Reason: "The request has no token, and sign_in.access is signed-in.",
	}
	NoUser = &Problem{
		Status: http.StatusForbidden, Code: "no_user", Heading: "Access denied", Title: "You need to sign in to access this page.",
		Reason: "No proxy in door.trusted_networks has named the user in user.header, and sign_in.access is signed-in.",
	}

	UnknownKey = &Problem{
		Status: http.StatusServiceUnavailable, Code: "sign_in_key", Title: "Your sign-in cannot be verified yet. Please try again.",
		RetryAfter: 1 * time.Second,
	}
	NotReady = &Problem{
		Status: http.StatusServiceUnavailable, Code: "not_ready", Title: "The cluster is starting. Please try again.",
		RetryAfter: 2 * time.Second,
	}
	NoEngine = &Problem{
		Status: http.StatusServiceUnavailable, Code: "no_engine",
		Title: "This application cannot take new users right now. Please try again in a few minutes, and tell your administrator " +
			"if that does not help.",
		RetryAfter: 5 * time.Second,
	}
	HomeUnavailable = &Problem{
		Status: http.StatusServiceUnavailable, Code: "home_unavailable",
		Title: "This document's data is not available right now. Please try again.", RetryAfter: 5 * time.Second,
	}
	NameTooLong = &Problem{
		Status: http.StatusRequestURITooLong, Code: "name_too_long",
		Title: "This document cannot be opened, because its name is longer than 128 bytes. Ask your administrator to rename it.",
	}
	EngineUnreachable = &Problem{
		Status: http.StatusServiceUnavailable, Code: "engine_unreachable",
		Title: "The application is too busy or unreachable. Please try again.", RetryAfter: 2 * time.Second,
	}
	PageEnded       = &Problem{Status: http.StatusGone, Code: "page_ended", Title: "This page's session has ended."}
	PageUnreachable = &Problem{
		Status: http.StatusServiceUnavailable, Code: "page_unreachable",
		Title: "The machine that hosts your session is unreachable. Please try again.", RetryAfter: 1 * time.Second,
	}
	OwnerUnreachable = &Problem{
		Status: http.StatusServiceUnavailable, Code: "owner_unreachable",
		Title: "The machine that hosts your session is unreachable. Please try again.", RetryAfter: 1 * time.Second,
	}
	NoQuorum        = &Problem{Status: http.StatusServiceUnavailable, Code: "no_quorum"}
	TooManyRequests = &Problem{
		Status: http.StatusServiceUnavailable, Code: "too_many_requests",
		Title: "Too many requests are in progress. Please try again.", RetryAfter: 5 * time.Second,
	}
	ConnectionLost = &Problem{
		Status: http.StatusBadGateway, Code: "connection_lost", Title: "The connection to the engine was lost before it responded.",
		RetryAfter: 1 * time.Second,
	}
	BadResponse   = &Problem{Status: http.StatusBadGateway, Code: "bad_answer", Title: "The engine's response was not valid HTTP."}
	EngineTimeout = &Problem{
		Status: http.StatusGatewayTimeout, Code: "engine_timeout", Title: "The engine did not respond in time (door.head_timeout).",
	}
	Internal = &Problem{Status: http.StatusInternalServerError, Code: "internal", Title: "An internal error occurred."}
)

// Malformed returns the error page for a malformed request. The reason is a constant phrase that contains no request data.
func Malformed(bad *http1.Error) *Problem {
	of := *BadRequest
	switch bad.Status {
	case http.StatusMethodNotAllowed:
		return MethodNotAllowed
	case http.StatusRequestURITooLong:
		return targetTooLong
	case http.StatusRequestHeaderFieldsTooLarge:
		of = *HeadersTooLarge
	case http.StatusRequestTimeout:
		of.Code = "head_stalled"
	}
	of.Status = bad.Status
	of.Title = "The request is invalid: " + bad.Reason + "."
	return &of
}

// NoEngineAllowed returns the error page for a rule that excludes all engines. It names the rule, so that its author can be
// contacted.
func NoEngineAllowed(by string) *Problem {
	return &Problem{
		Status: http.StatusServiceUnavailable, Code: "no_engine_allowed",
		Title: "The rule " + by + " excludes all engines for this request.", RetryAfter: 30 * time.Second,
		TitleIn: func(l locale.Locale) string {
			return l.T("No server may open this page for you, because of the rule %s. Please tell your administrator.", by)
		},
	}
}

// EngineDead returns the error page shown while a dead engine is given time to restart.
func EngineDead(left time.Duration) *Problem {
	return &Problem{
		Status: http.StatusServiceUnavailable, Code: "engine_dead",
		Title: "The application has stopped and may be restarting. Please try again in a moment.", RetryAfter: max(left, time.Second),
	}
}

// content returns the response body in the format that the client accepts: HTML, a JSON problem document (RFC 9457) or plain text.
func (p *Problem) content(r *http.Request, id string, m Renderer) (kind string, body []byte) {
	switch {
	case Accepts(r, "text/html"):
		return ContentType, m.HTML(p.page(id, locale.InLanguageOf(r, time.Time{})))
	case WantsJSON(r):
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

// page returns the HTML form of the problem. If its title has no translation, the whole page is in English.
func (p *Problem) page(id string, l locale.Locale) *Page {
	if p.Custom {
		heading, text, _ := strings.Cut(p.Title, "\n")
		return &Page{Heading: heading, Text: text, SiteWords: true, Links: p.Links, Foot: id}
	}
	heading, text := l.T("Error %d", p.Status), l.T(p.Title)
	if p.TitleIn != nil {
		text = p.TitleIn(l)
	}
	// If the text has no translation, use English throughout instead of mixing languages.
	if text == p.Title || l.Language == "en" {
		heading, l = http.StatusText(p.Status), locale.Locale{}
	}
	switch {
	case p.Heading != "":
		heading = l.T(p.Heading)
	case p.Status == http.StatusPaymentRequired:
		heading = l.T("No license seat") // "Payment Required" would mislead users
	}
	out := &Page{Language: l.Language, Heading: heading, Text: text, Foot: l.T("Request %s", id)}
	for _, link := range p.Links {
		link.Text = l.T(link.Text)
		out.Links = append(out.Links, link)
	}
	if p.RetryAfter > 0 {
		out.Links = append(out.Links, Link{Text: l.T("Try again")})
	}
	return out
}

// AllowedMethods lists the methods that the door forwards.
const AllowedMethods = "GET, HEAD, POST, PUT, PATCH, DELETE, OPTIONS"

// Write sends the problem and returns the length of the body.
func (p *Problem) Write(w http.ResponseWriter, r *http.Request, id string, m Renderer) int {
	h := w.Header()
	h.Set(HeaderError, p.Code)
	h.Set(HeaderRequestID, id)
	h.Set("Cache-Control", "no-store")
	h.Set("X-Content-Type-Options", "nosniff")
	if p.RetryAfter > 0 {
		h.Set("Retry-After", strconv.Itoa(int((p.RetryAfter+time.Second-1)/time.Second)))
	}
	switch {
	case p.Status == http.StatusMethodNotAllowed: // RFC 9110 15.5.6
		h.Set("Allow", cmp.Or(p.Allow, AllowedMethods))
	case p == BadToken: // RFC 9110 15.5.2 and RFC 6750 3.1
		h.Set("WWW-Authenticate", `Bearer error="invalid_token"`)
	case p.Status == http.StatusUnauthorized:
		h.Set("WWW-Authenticate", "Bearer")
		if p.OffersBasic {
			h.Add("WWW-Authenticate", `Basic realm="usher"`)
		}
	case p == WebSocketVersion: // RFC 6455 4.4 and RFC 9110 15.5.22
		h.Set("Sec-WebSocket-Version", "13")
		h.Set("Upgrade", "websocket")
		h.Set("Connection", "Upgrade")
	}
	kind, body := p.content(r, id, m)
	if kind == ContentType {
		h.Set(HeaderCSP, m.Policy())
	}
	h.Set("Content-Type", kind)
	h.Set("Content-Length", strconv.Itoa(len(body)))
	w.WriteHeader(p.Status)
	if r.Method != http.MethodHead {
		_, _ = w.Write(body) // the server notices a broken connection
	}
	return len(body)
}

// WantsJSON reports whether the client accepts JSON but not HTML.
func WantsJSON(r *http.Request) bool { return Accepts(r, "json") && !Accepts(r, "text/html") }

// Accepts reports whether the Accept headers contain the lowercase word.
func Accepts(r *http.Request, word string) bool {
	return strings.Contains(strings.ToLower(strings.Join(r.Header["Accept"], ",")), word)
}

// CircuitOpen returns the error page for an engine whose circuit breaker is open.
func CircuitOpen(left time.Duration) *Problem {
	return &Problem{
		Status: http.StatusServiceUnavailable, Code: "engine_circuit_open",
		Title: "The application is not responding. Please try again in a moment.", RetryAfter: max(left, time.Second),
	}
}
