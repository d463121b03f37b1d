package admin

import (
	"bytes"
	"context"
	"encoding/json"
	"net/http"
	"net/url"
	"strconv"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/cluster/rpc"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// call holds the state of one API request. Only one goroutine may use it.
type call struct {
	s            *Server
	from         origin
	route        *route
	w            *recorder
	r            *http.Request
	ctx          context.Context // ends with the request or the server; see boundedContext
	caller       caller
	authRevision uint64 // revision of the state that authenticated the caller
	started      time.Time

	bounded context.Context // ctx with callTimeout; nil before boundedContext was called
	cancel  context.CancelFunc

	values            url.Values // the parsed query, cached on first use
	indexDone         bool       // the request has already waited for ?index, which it does only once
	holdsResponseSlot bool       // the request counts toward maxResponding

	view      fsm.View // the state that the response is based on, once it has been read
	viewSet   bool
	stale     bool
	age       time.Duration
	condition precondition
}

// newCall starts a request; finish ends it.
func (s *Server) newCall(from origin, rt *route, w http.ResponseWriter, r *http.Request) *call {
	s.logOmittedRefusals()
	return &call{s: s, from: from, route: rt, w: &recorder{ResponseWriter: w}, r: r, ctx: r.Context(), started: time.Now()}
}

// boundedContext returns a context with callTimeout, for work that has no timeout of its own. The timeout starts on first use, so
// it excludes ?wait. Streams have no timeout.
func (c *call) boundedContext() context.Context {
	if c.bounded == nil {
		c.bounded = c.ctx
		if !c.route.streams {
			c.bounded, c.cancel = context.WithTimeout(c.ctx, callTimeout)
		}
	}
	return c.bounded
}

// restartTimeout restarts the timeout of boundedContext, for work that has several steps.
func (c *call) restartTimeout() {
	if c.cancel != nil {
		c.cancel()
	}
	c.bounded, c.cancel = nil, nil
}

func (c *call) finish() {
	if c.cancel != nil {
		c.cancel()
	}
	c.releaseResponseSlot()
	c.s.stats.observe(c, time.Since(c.started))
}

// recorder remembers the response status.
type recorder struct {
	http.ResponseWriter
	status int
}

// WriteHeader implements http.ResponseWriter.
func (r *recorder) WriteHeader(status int) {
	r.status = status
	r.ResponseWriter.WriteHeader(status)
}

// Unwrap lets http.ResponseController reach the connection.
func (r *recorder) Unwrap() http.ResponseWriter { return r.ResponseWriter }

// answer writes the result of a JSON handler as the response.
func (c *call) answer(out api.Answer, err error) {
	if err != nil {
		c.fail(err)
		return
	}
	m := out.Metadata()
	m.Stale, m.Age = c.stale, api.Duration(c.age.Round(time.Second))
	if row, ok := out.(interface{ RowEtag() string }); ok && row.RowEtag() != "" {
		etag := `"` + row.RowEtag() + `"`
		c.w.Header().Set("ETag", etag)
		if c.unchanged(out, etag) {
			c.w.WriteHeader(http.StatusNotModified)
			return
		}
	}
	status := c.route.status
	if own, ok := out.(interface{ HTTPStatus() int }); ok {
		status = own.HTTPStatus()
	}
	if w, ok := out.(rpc.Body); ok {
		c.send(status, rpc.WireType, w.AppendWire(nil))
		return
	}
	c.writeJSON(status, "application/json", out)
}

// fail writes a problem document.
func (c *call) fail(err error) {
	p := c.problemOf(err)
	c.logRefusal(p)
	if p.Status == http.StatusUnauthorized {
		c.w.Header().Set("WWW-Authenticate", `Bearer realm="usher"`)
	}
	if p.RetryAfter > 0 {
		c.w.Header().Set("Retry-After", strconv.Itoa(p.RetryAfter))
	}
	if c.caller.scope != nil && p.Status == http.StatusNotFound {
		p.Next = "the token is limited to " + c.caller.scope.String()
	}
	c.writeJSON(p.Status, api.ProblemType, p)
}

const writeTimeout = 30 * time.Second

func (c *call) writeJSON(status int, contentType string, body any) {
	var b bytes.Buffer
	enc := json.NewEncoder(&b)
	enc.SetEscapeHTML(false)
	if err := enc.Encode(body); err != nil {
		// The API's types always encode, so this is a bug.
		c.s.log.Error().Err(err).Str(logs.Path, c.route.pattern).Msg("cannot encode response")
		c.w.WriteHeader(http.StatusInternalServerError)
		return
	}
	c.send(status, contentType, b.Bytes())
}

func (c *call) send(status int, contentType string, body []byte) {
	c.setHeaders(contentType)
	c.w.Header().Set("Content-Length", strconv.Itoa(len(body)))
	c.w.WriteHeader(status)
	_, _ = c.w.Write(body) // The client may have disconnected.
}

// setHeaders sets the headers that every response has, except the security headers.
func (c *call) setHeaders(contentType string) {
	c.releaseResponseSlot() // A slow client must not hold the slot.
	h := c.w.Header()
	h.Set("Content-Type", contentType)
	h.Set(api.HeaderIndex, strconv.FormatUint(c.revision(), 10))
	if c.stale {
		h.Set(api.HeaderStale, "true")
		h.Set(api.HeaderAge, strconv.FormatInt(int64(c.age.Round(time.Second)/time.Second), 10))
	}
	_ = http.NewResponseController(c.w).SetWriteDeadline(time.Now().Add(writeTimeout))
}

func (c *call) revision() uint64 {
	if c.viewSet {
		return c.view.Revision()
	}
	return c.s.cfg.Backend.View().Revision()
}

// setView records that the response is based on the state v.
func (c *call) setView(v fsm.View) { c.view, c.viewSet = v, true }

func (c *call) self() peer.ID { return c.s.cfg.Backend.ID() }

func (c *call) now() time.Time { return c.s.cfg.Now() }

func rowOf(m fsm.Meta) api.Row {
	return api.Row{Etag: strconv.FormatUint(m.Modified, 10), Created: m.Created, Modified: m.Modified}
}

// list replaces a nil slice with an empty one, so that it is encoded as [] instead of null. Clients index into these arrays.
func list[T any](in []T) []T {
	if in == nil {
		return []T{}
	}
	return in
}

// refOf returns the ID and name of a node, even if the node was removed.
func refOf(v fsm.View, id peer.ID) api.Ref {
	if n := v.Node(id); n != nil {
		return api.Ref{ID: id, Name: n.Name}
	}
	for _, r := range v.RemovedNodes() {
		if r.ID == id {
			return api.Ref{ID: id, Name: r.Name}
		}
	}
	return api.Ref{ID: id}
}

func refsOf(v fsm.View, ids []peer.ID) []api.Ref {
	out := make([]api.Ref, 0, len(ids))
	for _, id := range ids {
		out = append(out, refOf(v, id))
	}
	return out
}
