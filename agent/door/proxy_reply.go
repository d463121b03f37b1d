package door

import (
	"bytes"
	"context"
	"errors"
	"io"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ushercluster/usher/agent/door/circuit"
	"github.com/ushercluster/usher/agent/door/page"
	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/agent/door/signin"
	"github.com/ushercluster/usher/agent/wire/http1"
	"github.com/ushercluster/usher/agent/wire/upstream"
)

// reply writes the response to a user or to another door on the slow path.
type reply struct {
	w     http.ResponseWriter
	r     *http.Request
	req   *request // the parsed request; nil if it could not be parsed
	rc    *http.ResponseController
	now   func() time.Time
	idle  time.Duration
	id    func() string // returns the request ID for error pages
	pages page.Renderer
	body  *body // the request body; nil until it has been prepared

	compressors *compressors
	gzip        *compressor // nil unless this response is compressed
	buffers     *copyBuffers
	hsts        string        // value of Strict-Transport-Security; "" for none
	cookies     []string      // Set-Cookie values from the forward authentication service
	cause       error         // why the response was truncated
	streams     *atomic.Int64 // see Door.Streams; nil for a request that is already counted or comes from another door
	// handOver, if set, makes a WebSocket responsible for counting and logging the request.
	handOver func(*proxiedWebSocket)
	// edit applies the door's changes to the headers of the final response.
	edit func(http.Header)
	// notFoundRedirect, if set, is the portal path to redirect to when the engine responds with 404 or 410.
	notFoundRedirect string

	status     int // 0 until the headers have been sent
	bytes      int64
	renewed    time.Time
	broken     bool // the response was truncated, so the connection must be closed
	isCut      bool // the engine, or the way to it, is to blame for a truncated response; see brokeOff
	isStarting bool // see attempt
	handedOver bool // a WebSocket has taken over the request
}

// Sizes of the buffers for copying responses. A response that fits into a large buffer is copied in one piece. The number of large
// buffers is limited, so that slow clients cannot hold much memory.
const (
	copySize       = 32 << 10
	largeCopySize  = 72 << 10 // 64 KiB plus headers
	maxLargeCopies = 128
)

// copyBuffers is a pool of copy buffers. It is safe for concurrent use. newCopyBuffers creates it.
type copyBuffers struct {
	small, large sync.Pool    // of *[]byte
	lent         atomic.Int32 // large buffers in use
}

func newCopyBuffers() *copyBuffers {
	return &copyBuffers{
		small: sync.Pool{New: func() any { b := make([]byte, copySize); return &b }},
		large: sync.Pool{New: func() any { b := make([]byte, largeCopySize); return &b }},
	}
}

// take returns a buffer for copying n bytes, which may be smaller than n. The caller must return it with give.
func (p *copyBuffers) take(n int64) *[]byte {
	if n <= copySize || n > largeCopySize {
		return p.small.Get().(*[]byte)
	}
	if p.lent.Add(1) > maxLargeCopies {
		p.lent.Add(-1)
		return p.small.Get().(*[]byte)
	}
	return p.large.Get().(*[]byte)
}

func (p *copyBuffers) give(b *[]byte) {
	if len(*b) == largeCopySize {
		p.large.Put(b)
		p.lent.Add(-1)
		return
	}
	p.small.Put(b)
}

// newReply returns the reply for a request. req is nil if the request could not be parsed.
func (d *Door) newReply(w http.ResponseWriter, r *http.Request, req *request) *reply {
	p := &reply{
		w: w, r: r, req: req, rc: http.NewResponseController(w), now: d.cfg.Now, id: d.ids.next,
		idle: d.settings().Traffic.BodyIdle, buffers: d.copyBuffers, compressors: &d.compressors, pages: d.settings().pages(),
	}
	if req != nil {
		p.pages = req.set.pages()
		p.id, p.idle = func() string { return string(req.id) }, req.bodyIdle()
		if req.client.secure && req.set.HSTS > 0 {
			p.hsts = string(req.set.appendHSTS(nil))
		}
	}
	return p
}

// informational forwards a 1xx response.
func (p *reply) informational(status int, h http.Header) {
	dropUsher(h)
	maps.DeleteFunc(h, func(name string, _ []string) bool { return changes(p.req.set.Application.Answer, []byte(name)) })
	p.req.addPrefixes(h)
	out := p.w.Header()
	maps.Copy(out, h)
	p.w.WriteHeader(status)
	clear(out) // these headers must not appear in the final response
}

// sendResponse forwards a final response. If the response is truncated, it returns the cause and sets p.broken, unless it has reported
// the error in gRPC trailers.
func (p *reply) sendResponse(resp *upstream.Response) error {
	if p.req.preflight {
		p.sendPreflight(resp)
		return nil
	}
	if p.notFoundRedirect != "" && isNotFound(resp.Status) {
		_ = resp.Body.Close()
		p.redirectToPortal(p.notFoundRedirect)
		return nil
	}
	if p.streams != nil && (resp.ContentLength < 0 || resp.ContentLength >= longTransfer) {
		p.streams.Add(1)
		defer p.streams.Add(-1)
	}
	p.head(resp)
	p.compress(resp)
	p.renew()
	p.status = resp.Status
	p.w.WriteHeader(resp.Status)
	err := p.copy(resp)
	if zerr := p.gzip.end(err == nil); zerr != nil {
		err = &clientError{zerr}
	}
	if cerr := resp.Body.Close(); err == nil {
		err = cerr
	}
	if err != nil {
		isCanceled := errors.Is(err, context.Canceled) // by the client, or because its user has lost access
		p.isCut = !isCanceled && brokeOff(err, isStream(p.req.Method, resp.Header))
		p.broken = !p.endCall(resp, err)
		return err
	}
	for name, values := range resp.Trailer {
		if !isUsherField(name) {
			p.w.Header()[http.TrailerPrefix+name] = values
		}
	}
	p.renewed = time.Time{}
	p.renew() // extend the deadline for the data that net/http still has to flush
	return nil
}

func (p *reply) head(resp *upstream.Response) {
	h := p.w.Header()
	for name, values := range resp.Header {
		if name != "Trailer" {
			h[name] = values
		}
	}
	if _, ok := h["Content-Type"]; !ok {
		h["Content-Type"] = nil // nil keeps net/http from guessing a type
	}
	if resp.ContentLength >= 0 && resp.Status != http.StatusNoContent {
		h["Content-Length"] = []string{strconv.FormatInt(resp.ContentLength, 10)}
	}
	if resp.ContentLength < 0 {
		// Force chunked encoding, because net/http would give a short body a Content-Length and drop its trailers.
		h["Transfer-Encoding"] = []string{"chunked"}
	}
	if p.edit != nil {
		p.edit(h)
	}
	if p.isStarting && p.req.conn.agent != "" {
		h[fieldWaiting] = []string{"1"}
	}
	p.addCookies(h)
	if policy := p.req.enginePolicy(resp.Status); policy != "" {
		h[page.HeaderCSP] = append(slices.Clip(h[page.HeaderCSP]), policy)
	}
	p.setHSTS(h)
	p.closeIfUnread(h)
}

// setHSTS adds Strict-Transport-Security unless the engine has set it.
func (p *reply) setHSTS(h http.Header) {
	if p.hsts != "" && h[fieldHSTS] == nil {
		h[fieldHSTS] = []string{p.hsts}
	}
}

const fieldHSTS = "Strict-Transport-Security"

// appendHSTS appends the value of the Strict-Transport-Security header.
func (s *Settings) appendHSTS(dst []byte) []byte {
	dst = strconv.AppendInt(append(dst, "max-age="...), int64(s.HSTS/time.Second), 10)
	if s.HSTSSubdomains {
		dst = append(dst, "; includeSubDomains"...)
	}
	return dst
}

// closeIfUnread sets Connection: close if a user's request body has not been read completely. Another agent does not need this, and
// would take it as a signal to stop sending, which breaks bidirectional streams.
func (p *reply) closeIfUnread(h http.Header) {
	if p.body != nil && p.body.unread() && (p.req == nil || p.req.conn.agent == "") {
		h["Connection"] = []string{"close"}
	}
}

// copy passes the body on. Like the fast path, it sends what it has, the header section included, whenever it has to wait
// for the engine.
func (p *reply) copy(resp *upstream.Response) error {
	buf := p.buffers.take(copySize)
	defer p.buffers.give(buf)
	pending, werr := true, error(nil)
	resp.BeforeWait = func() error {
		if pending {
			p.body.keepAlive()
			pending, werr = false, p.flushBody()
		}
		return werr
	}
	for {
		n, err := resp.Body.Read(*buf)
		if n > 0 {
			p.renew()
			p.body.keepAlive()
			pending, werr = true, p.writeBody((*buf)[:n])
		}
		switch {
		case werr != nil:
			return &clientError{werr}
		case err == io.EOF:
			return nil
		case err != nil:
			_ = resp.BeforeWait() // The client gets what has arrived; err is the cause to report.
			return err
		}
	}
}

// clientError is an I/O error on the client's connection.
type clientError struct{ err error }

func (e *clientError) Error() string { return "write response: " + e.err.Error() }
func (e *clientError) Unwrap() error { return e.err }

// renew extends the write deadline, at most once every renewEvery.
func (p *reply) renew() {
	now := p.now()
	if p.idle <= 0 || now.Sub(p.renewed) < renewEvery {
		return
	}
	p.renewed = now
	_ = p.rc.SetWriteDeadline(now.Add(p.idle + renewEvery))
}

// page sends an error page. If the headers have already been sent, it marks the response as broken instead.
func (p *reply) page(pr *page.Problem) {
	if p.status != 0 {
		p.broken = true
		return
	}
	p.renew()
	p.addCookies(p.w.Header())
	p.setHSTS(p.w.Header())
	p.closeIfUnread(p.w.Header())
	p.status = pr.Status
	if writeCallStatus(p.w, p.r, pr, p.id()) {
		return
	}
	p.bytes += int64(pr.Write(p.w, p.r, p.id(), p.pages))
}

// refuse tells another door that its request is not served here.
func (p *reply) refuse(f *session.Failure) {
	h := p.w.Header()
	h.Set(session.HeaderRefused, string(f.Refusal))
	if f.Refusal == session.RefusedHung {
		h.Set(session.HeaderRefused, string(session.RefusedUnhealthy))
		h.Set(fieldHung, "1")
	}
	if f.Refusal == session.RefusedDead {
		h.Set(fieldDeadFor, strconv.FormatInt(f.DeadFor.Milliseconds(), 10))
	}
	if f.CircuitOpenFor > 0 {
		h.Set(fieldShutFor, strconv.FormatInt(max(f.CircuitOpenFor.Milliseconds(), 1), 10))
	}
	for field, isSet := range map[string]bool{fieldSilent: f.Silent, fieldClosed: f.Closed, fieldStale: f.Stale, fieldUnread: f.Unread} {
		if isSet {
			h.Set(field, "1")
		}
	}
	writeSeat(h, f.Seat)
	if f.MovedTo != "" {
		h.Set(fieldMovedTo, string(f.MovedTo))
	}
	h["Content-Length"] = []string{"0"}
	p.closeIfUnread(h)
	p.renew()
	p.status = http.StatusServiceUnavailable
	p.w.WriteHeader(p.status)
}

// outcome classifies the failure f for the engine's circuit breaker. It returns Unclear if the client failed to send the request body.
func (p *reply) outcome(f *session.Failure) circuit.Outcome {
	if p.clientFailed() {
		return circuit.Unclear
	}
	return f.Outcome()
}

// clientFailed reports whether the request body was too large, too slow or malformed.
func (p *reply) clientFailed() bool { return p.body != nil && p.body.clientProblem() != nil }

// show sends a page with status 200.
func (p *reply) show(own *page.Page) {
	if p.req != nil && p.req.destination() == signin.ForFrame {
		own = own.ForFrame()
	}
	p.send(http.StatusOK, page.ContentType, p.pages.HTML(own))
}

// send writes a response that the door generates. It keeps Content-Security-Policy and Cache-Control if they are already set.
func (p *reply) send(code int, kind string, body []byte) {
	h := p.w.Header()
	h.Set("Content-Type", kind)
	h.Set("Content-Length", strconv.Itoa(len(body)))
	h.Set("X-Content-Type-Options", "nosniff")
	if h["Cache-Control"] == nil {
		h.Set("Cache-Control", "no-store")
	}
	if h[page.HeaderCSP] == nil {
		h.Set(page.HeaderCSP, p.pages.Policy()+"; "+p.req.pageAncestors())
	}
	p.addCookies(h)
	p.setHSTS(h)
	p.closeIfUnread(h)
	p.renew()
	p.status = code
	p.w.WriteHeader(code)
	if p.r.Method != http.MethodHead {
		n, _ := p.w.Write(body) // the server notices a broken connection
		p.bytes += int64(n)
	}
}

// Status codes of gRPC.
const (
	grpcResourceExhausted = "8"
	grpcUnavailable       = "14"
)

// isGRPC reports whether a content type is that of gRPC. gRPC-Web is not, because it has no trailers.
func isGRPC(contentType string) bool {
	rest, ok := strings.CutPrefix(contentType, "application/grpc")
	return ok && (rest == "" || rest[0] == '+' || rest[0] == ';')
}

// writeCallStatus refuses a gRPC call whose client could not tell from the HTTP status which limit it has hit. It returns
// false, and writes nothing, for other problems and requests.
func writeCallStatus(w http.ResponseWriter, r *http.Request, p *page.Problem, id string) bool {
	if !isGRPC(r.Header.Get("Content-Type")) {
		return false
	}
	status, code := http.StatusOK, grpcResourceExhausted // Some clients ignore the gRPC code unless the status is 200.
	switch p.Status {
	case http.StatusPaymentRequired, http.StatusRequestEntityTooLarge:
	case http.StatusRequestTimeout:
		code = grpcUnavailable
	case http.StatusGatewayTimeout:
		status, code = p.Status, grpcUnavailable // gRPC clients map 504 to UNAVAILABLE anyway.
	default:
		return false
	}
	h := w.Header()
	h.Set(page.HeaderError, p.Code)
	h.Set(page.HeaderRequestID, id)
	h.Set("Content-Type", "application/grpc")
	h.Set("Grpc-Status", code)
	h.Set("Grpc-Message", strings.ReplaceAll(url.PathEscape(p.Title), "%20", " "))
	w.WriteHeader(status)
	return true
}

// endCall ends a gRPC response that a limit has cut short with trailers that name the limit. It returns false for other
// errors and responses.
func (p *reply) endCall(resp *upstream.Response, err error) bool {
	if resp.ContentLength >= 0 || !isGRPC(resp.Header.Get("Content-Type")) || isClientError(err) {
		return false
	}
	var bad *upstream.BadAnswerError
	setting := exceededTimeout(err)
	code, message := grpcUnavailable, "the call was idle for longer than "+setting
	if errors.As(err, &bad) && bad.TooLarge {
		code, message = grpcResourceExhausted, "the engine's trailers are too large"
	} else if setting == "" {
		return false
	}
	p.w.Header().Set(http.TrailerPrefix+"Grpc-Status", code)
	p.w.Header().Set(http.TrailerPrefix+"Grpc-Message", message)
	p.renew()
	return true
}

// isMetadata reports whether header i, whose name has an underscore, is gRPC metadata that may be forwarded.
//
// Engines that read headers from CGI variables treat X_Real_IP as X-Real-IP, and any client can claim to use gRPC. So the name must
// not be another spelling of a header that the door handles, or of another header in the request, which a proxy may have set.
func (r *request) isMetadata(i int) bool {
	kind, _ := r.Get("content-type")
	if r.conn.parent == nil || string(r.Method) != http.MethodPost || !isGRPC(string(kind)) {
		return false
	}
	name := r.Name(i)
	folded := string(foldName(nil, name))
	if fieldOf([]byte(folded)) != otherField || folded == "transfer-encoding" || folded == r.set.User.folded {
		return false
	}
	for j := range r.Len() {
		if other := r.Name(j); sameName(other, folded) && !bytes.Equal(other, name) {
			return false
		}
	}
	return true
}

// keepFromSharedCaches marks a response as private. That is needed if only signed-in users may see it, or if it sets a session
// cookie, which a shared cache would give to other users (RFC 9111 7.3). The browser may still cache it for as long as the engine
// allows.
func keepFromSharedCaches(h http.Header) {
	for name := range h {
		if name != "Cache-Control" && isForCaches([]byte(name)) {
			delete(h, name)
		}
	}
	h["Cache-Control"] = []string{string(appendPrivateDirectives(nil, []byte(strings.Join(h["Cache-Control"], ", "))))}
}

// isForCaches reports whether a header controls caching. A cache that finds a header meant specifically for it ignores
// Cache-Control (RFC 9213; nginx uses X-Accel-Expires).
func isForCaches(name []byte) bool {
	n := len(name)
	// The cheap tests of length and last letter exclude most names.
	return n >= len("edge-control") && (name[n-1]|0x20 == 'l' || name[n-1]|0x20 == 's') && endsForCaches(name)
}

func endsForCaches(name []byte) bool {
	return foldedSuffix(name, cacheControl) ||
		http1.EqualFold(name, "surrogate-control") || http1.EqualFold(name, "edge-control") || http1.EqualFold(name, "x-accel-expires")
}

const cacheControl = "cache-control"

// joinDirectives joins two Cache-Control values. It allocates only if the engine sent several headers.
func joinDirectives(directives, more []byte) []byte {
	if directives == nil {
		return more
	}
	return slices.Concat(directives, []byte(", "), more)
}

// appendPrivate is keepFromSharedCaches for the fast path. directives is the engine's Cache-Control value.
func appendPrivate(dst, directives []byte) []byte {
	switch string(directives) { // shortcuts for the most common values
	case "":
		return append(dst, "Cache-Control: private\r\n"...)
	case "no-store":
		return append(dst, "Cache-Control: no-store\r\n"...)
	}
	return append(appendPrivateDirectives(append(dst, "Cache-Control: "...), directives), '\r', '\n')
}

// appendPrivateDirectives appends the private version of directives, the engine's Cache-Control value.
func appendPrivateDirectives(dst, directives []byte) []byte {
	begin := len(dst)
	dst = append(dst, "private"...)
	for d, rest := cutDirective(directives); len(d) > 0 || len(rest) > 0; d, rest = cutDirective(rest) {
		name, _, _ := bytes.Cut(d, []byte("="))
		switch name = bytes.TrimSpace(name); {
		case http1.EqualFold(name, "no-store"): // no cache stores such a response, so keep the directives as they are
			return append(dst[:begin], directives...)
		// Drop the directives that allow shared caching. The engine's own "private" goes too, because it may list only some headers and
		// leave the rest public.
		case len(d) == 0, http1.EqualFold(name, "public"), http1.EqualFold(name, "private"), http1.EqualFold(name, "s-maxage"):
		default:
			dst = append(append(dst, ", "...), d...)
		}
	}
	return dst
}

// cutDirective splits off the first element of a list that may hold quoted strings.
func cutDirective(list []byte) (d, rest []byte) {
	quoted, escaped := false, false
	for i, c := range list {
		switch {
		case escaped:
			escaped = false
		case c == '\\' && quoted:
			escaped = true
		case c == '"':
			quoted = !quoted
		case c == ',' && !quoted:
			return bytes.TrimSpace(list[:i]), list[i+1:]
		}
	}
	return bytes.TrimSpace(list), nil
}
