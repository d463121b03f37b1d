package door

import (
	"compress/gzip"
	"io"
	"maps"
	"net/http"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ushercluster/usher/agent/wire/upstream"
)

// reply is the way back to whoever asked: a user, or the door of another agent.
type reply struct {
	w     http.ResponseWriter
	r     *http.Request
	req   *request // the same as the door read it; nil when it could not
	rc    *http.ResponseController
	now   func() time.Time
	idle  time.Duration
	id    func() string // of the request, for pages
	pages pageMaker
	body  *body // of the request; nil while it is not taken

	compressors *compressors // nil: nothing is compressed
	gzip        *gzip.Writer // for the body of this answer; nil: it goes as it is
	markedTag   bool         // If-None-Match had the ETag of a compressed response
	buffers     *copyBuffers
	hsts        string   // told to the browser; "" for nothing
	cookies     []string // Set-Cookie fields of a service that was asked about the request
	// handOver lets a WebSocket take over what is counted and logged of the request; nil when
	// nothing is.
	handOver func(*proxiedWebSocket)
	// edit adds what is ours to the head of the final answer.
	edit func(http.Header)
	// ifNothing is the path of the portal, where users go on if the engine has nothing here; "": they get its answer.
	ifNothing string

	status     int // 0 until a head was sent
	bytes      int64
	renewed    time.Time
	broken     bool // the answer was cut short: the connection must be closed
	handedOver bool // to a WebSocket
}

// Sizes of the buffers that answers are copied by. An answer that fits a large buffer is copied in
// one piece, but only so many at a time: clients that read slowly must not hold much memory.
const (
	copySize       = 32 << 10
	largeCopySize  = 72 << 10 // 64 KiB behind a head
	maxLargeCopies = 128
)

// copyBuffers lends these buffers. It is safe for concurrent use; make one with newCopyBuffers.
type copyBuffers struct {
	small, large sync.Pool    // of *[]byte
	lent         atomic.Int32 // wholes
}

func newCopyBuffers() *copyBuffers {
	return &copyBuffers{
		small: sync.Pool{New: func() any { b := make([]byte, copySize); return &b }},
		large: sync.Pool{New: func() any { b := make([]byte, largeCopySize); return &b }},
	}
}

// take lends memory for n bytes, or less. Give it back.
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

// newReply makes the way back. req is nil for a request that could not be read.
func (d *Door) newReply(w http.ResponseWriter, r *http.Request, req *request) *reply {
	p := &reply{
		w: w, r: r, req: req, rc: http.NewResponseController(w), now: d.cfg.Now, id: d.ids.next,
		idle: d.settings().Traffic.BodyIdle, buffers: d.copyBuffers, pages: d.pages(d.settings()),
	}
	if req != nil {
		p.pages = d.pages(req.set)
		p.id, p.idle = func() string { return string(req.id) }, req.set.Traffic.BodyIdle
		if req.set.Compress && req.conn.agent == "" && req.acceptsGzip() {
			p.compressors = &d.compressors
		}
	}
	return p
}

// informational passes a 1xx answer on.
func (p *reply) informational(status int, h http.Header) {
	dropUsher(h)
	maps.DeleteFunc(h, func(name string, _ []string) bool { return changes(p.req.set.Application.Answer, []byte(name)) })
	p.req.addPrefixes(h)
	out := p.w.Header()
	for name, values := range h {
		out[name] = values
	}
	p.w.WriteHeader(status)
	clear(out)
}

// answer passes a final answer on. An error says why it was cut short; it has been
// noted in broken, unless the client was told in the trailers of its gRPC call.
func (p *reply) answer(resp *upstream.Response) error {
	if p.ifNothing != "" && holdsNothing(resp.Status) {
		_ = resp.Body.Close()
		p.leadToPortal(p.ifNothing)
		return nil
	}
	p.head(resp)
	p.compress(resp)
	p.renew()
	p.status = resp.Status
	p.w.WriteHeader(resp.Status)
	err := p.copy(resp)
	if zerr := p.endBody(err == nil); zerr != nil {
		err = &clientError{zerr}
	}
	if cerr := resp.Body.Close(); err == nil {
		err = cerr
	}
	if err != nil {
		p.broken = !p.endCall(resp, err)
		return err
	}
	for name, values := range resp.Trailer {
		if !isUsherField(name) {
			p.w.Header()[http.TrailerPrefix+name] = values
		}
	}
	p.renewed = time.Time{}
	p.renew() // for what net/http still has to flush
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
		h["Content-Type"] = nil // net/http would guess one
	}
	if resp.ContentLength >= 0 && resp.Status != http.StatusNoContent {
		h["Content-Length"] = []string{strconv.FormatInt(resp.ContentLength, 10)}
	}
	if resp.ContentLength < 0 {
		h["Transfer-Encoding"] = []string{"chunked"} // A short body would get a length, and lose its trailers.
	}
	if p.edit != nil {
		p.edit(h)
	}
	p.addCookies(h)
	if policy := p.req.enginePolicy(resp.Status); policy != "" {
		h[fieldPolicy] = append(slices.Clip(h[fieldPolicy]), policy)
	}
	p.setHSTS(h)
	p.closeIfUnread(h)
}

// setHSTS tells browsers to come by TLS only, unless the engine says so itself.
func (p *reply) setHSTS(h http.Header) {
	if p.hsts != "" && h[fieldHSTS] == nil {
		h[fieldHSTS] = []string{p.hsts}
	}
}

const fieldHSTS = "Strict-Transport-Security"

// appendHSTS appends what tells browsers to come by TLS only.
func (s *Settings) appendHSTS(dst []byte) []byte {
	dst = strconv.AppendInt(append(dst, "max-age="...), int64(s.HSTS/time.Second), 10)
	if s.HSTSSubdomains {
		dst = append(dst, "; includeSubDomains"...)
	}
	return dst
}

// closeIfUnread makes this the connection's last answer if the request is not read whole. Another agent knows by itself
// whether it has sent all, and takes this for a wish that it stops: a call may stream both ways.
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

// clientError is a failure to write to whoever asked.
type clientError struct{ err error }

func (e *clientError) Error() string { return "write answer: " + e.err.Error() }
func (e *clientError) Unwrap() error { return e.err }

// renew moves the deadline for writing, coarsely.
func (p *reply) renew() {
	now := p.now()
	if p.idle <= 0 || now.Sub(p.renewed) < renewEvery {
		return
	}
	p.renewed = now
	_ = p.rc.SetWriteDeadline(now.Add(p.idle + renewEvery))
}

// page sends a problem, unless a head was sent already.
func (p *reply) page(pr *problem) {
	if p.status != 0 {
		p.broken = true
		return
	}
	p.renew()
	p.addCookies(p.w.Header())
	p.setHSTS(p.w.Header())
	p.closeIfUnread(p.w.Header())
	p.status = pr.Status
	if pr.writeCallStatus(p.w, p.r, p.id()) {
		return
	}
	p.bytes += int64(pr.write(p.w, p.r, p.id(), p.pages))
}

// refuse tells another door that its request is not served here.
func (p *reply) refuse(f *failure) {
	h := p.w.Header()
	h.Set(fieldRefused, string(f.refused))
	if f.refused == refusedDead {
		h.Set(fieldDeadFor, strconv.FormatInt(f.deadFor.Milliseconds(), 10))
	}
	if f.circuitOpenFor > 0 {
		h.Set(fieldShutFor, strconv.FormatInt(max(f.circuitOpenFor.Milliseconds(), 1), 10))
	}
	writeSeat(h, f.seat)
	if f.movedTo != "" {
		h.Set(fieldMovedTo, string(f.movedTo))
	}
	h["Content-Length"] = []string{"0"}
	p.closeIfUnread(h)
	p.renew()
	p.status = http.StatusServiceUnavailable
	p.w.WriteHeader(p.status)
}
