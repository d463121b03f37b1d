package rest

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"time"

	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/admin/safeguard"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/cluster/rpc"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// Call holds the state of one API request. Only one goroutine may use it.
type Call struct {
	s            *Server
	Origin       Origin
	Route        *Route
	Writer       *recorder // an http.ResponseWriter
	Request      *http.Request
	Ctx          context.Context // ends with the request or the server; see BoundedContext
	Caller       Caller
	authRevision uint64 // revision of the state that authenticated the caller
	started      time.Time

	bounded context.Context // Ctx with callTimeout; nil before BoundedContext was called
	cancel  context.CancelFunc

	values            url.Values // the parsed query, cached on first use
	indexDone         bool       // the request has already waited for ?index, which it does only once
	seenStatus        uint64     // the status digest that the caller knows, if its waits end when that changes; otherwise 0
	holdsResponseSlot bool       // the request counts toward MaxResponding

	View      fsm.View // the state that the response is based on, once it has been read
	viewSet   bool
	Stale     bool          // no quorum has confirmed View
	Age       time.Duration // maximum age of the response's data
	Condition Precondition

	consent    api.Consent       // the kinds of cautions that the caller accepts
	verdict    safeguard.Verdict // see Caution
	hasConsent bool              // RequireConsent has succeeded

	// AccessChanges holds the summaries of the request's command that its handler has computed, by application. One can take seconds, so
	// the prediction of endings reuses them.
	AccessChanges map[string][]api.AccessChange
}

// newCall starts a request; finish ends it.
func (s *Server) newCall(from Origin, rt *Route, w http.ResponseWriter, r *http.Request) *Call {
	s.logOmittedRefusals()
	return &Call{s: s, Origin: from, Route: rt, Writer: &recorder{ResponseWriter: w}, Request: r, Ctx: r.Context(), started: time.Now()}
}

// BoundedContext returns a context with callTimeout, for work that has no timeout of its own. The timeout starts on first use, so
// it excludes ?wait. Streams have no timeout.
func (c *Call) BoundedContext() context.Context {
	if c.bounded == nil {
		c.bounded = c.Ctx
		if !c.Route.Streams {
			c.bounded, c.cancel = context.WithTimeout(c.Ctx, callTimeout)
		}
	}
	return c.bounded
}

// RestartTimeout restarts the timeout of BoundedContext, for work that has several steps.
func (c *Call) RestartTimeout() {
	if c.cancel != nil {
		c.cancel()
	}
	c.bounded, c.cancel = nil, nil
}

func (c *Call) finish() {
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

// Respond writes the result of a JSON handler as the response.
func (c *Call) Respond(out api.Answer, err error) {
	if errors.Is(err, errPreviewed) {
		out, err = &api.Nothing{}, nil
	}
	if err != nil {
		c.Fail(err)
		return
	}

	m := out.Metadata()
	m.Cautions = c.Cautions()
	m.Stale, m.Age = c.Stale, api.Duration(c.Age.Round(time.Second))
	if row, ok := out.(interface{ RowEtag() string }); ok && row.RowEtag() != "" {
		etag := `"` + row.RowEtag() + `"`
		c.Writer.Header().Set("ETag", etag)
		if c.unchanged(out, etag) {
			c.Writer.WriteHeader(http.StatusNotModified)
			return
		}
	}
	status := c.Route.Status
	if own, ok := out.(interface{ HTTPStatus() int }); ok {
		status = own.HTTPStatus()
	}
	if w, ok := out.(rpc.Body); ok {
		c.Send(status, rpc.WireType, w.AppendWire(nil))
		return
	}
	c.writeJSON(status, "application/json", out)
}

// Fail writes a problem document.
func (c *Call) Fail(err error) {
	p := c.ProblemOf(err)
	c.LogRefusal(p)
	if p.Status == http.StatusUnauthorized {
		c.Writer.Header().Set("WWW-Authenticate", `Bearer realm="usher"`)
	}
	if p.RetryAfter > 0 {
		c.Writer.Header().Set("Retry-After", strconv.Itoa(p.RetryAfter))
	}
	// Objects outside the token's scope are reported as not found, so mention the scope as a possible cause.
	if c.Caller.Scope != nil && p.Status == http.StatusNotFound {
		p.Next = "the token is limited to " + c.Caller.Scope.String()
	}
	c.writeJSON(p.Status, api.ProblemType, p)
}

const writeTimeout = 30 * time.Second

func (c *Call) writeJSON(status int, contentType string, body any) {
	var b bytes.Buffer
	enc := json.NewEncoder(&b)
	enc.SetEscapeHTML(false)
	if err := enc.Encode(body); err != nil {
		// The API's types always encode, so this is a bug.
		c.s.log.Error().Err(err).Str(logs.Path, c.Route.Pattern).Msg("cannot encode response")
		c.Writer.WriteHeader(http.StatusInternalServerError)
		return
	}
	c.Send(status, contentType, b.Bytes())
}

// Send writes a complete response.
func (c *Call) Send(status int, contentType string, body []byte) {
	c.SetHeaders(contentType)
	c.Writer.Header().Set("Content-Length", strconv.Itoa(len(body)))
	c.Writer.WriteHeader(status)
	_, _ = c.Writer.Write(body) // A write fails only if the client has disconnected, so the error is ignored.
}

// SetHeaders sets the headers that every response has, except the security headers.
func (c *Call) SetHeaders(contentType string) {
	c.releaseResponseSlot() // Release the slot before writing, so that a slow client does not hold it.
	h := c.Writer.Header()
	h.Set("Content-Type", contentType)
	h.Set(api.HeaderIndex, strconv.FormatUint(c.revision(), 10))
	if c.Stale {
		h.Set(api.HeaderStale, "true")
		h.Set(api.HeaderAge, strconv.FormatInt(int64(c.Age.Round(time.Second)/time.Second), 10))
	}
	_ = http.NewResponseController(c.Writer).SetWriteDeadline(time.Now().Add(writeTimeout))
}

func (c *Call) revision() uint64 {
	if c.viewSet {
		return c.View.Revision()
	}
	return c.s.cfg.Backend.View().Revision()
}

// SetView records that the response is based on the state v.
func (c *Call) SetView(v fsm.View) { c.View, c.viewSet = v, true }

// Self returns this node's ID.
func (c *Call) Self() peer.ID { return c.s.cfg.Backend.ID() }

// Now returns the current time.
func (c *Call) Now() time.Time { return c.s.cfg.Now() }

// Backend returns the interface to the rest of the agent.
func (c *Call) Backend() Backend { return c.s.cfg.Backend }

// Peers returns the client for calls to other nodes.
func (c *Call) Peers() *rpc.Client { return c.s.cfg.Peers }

// Log returns the server's logger.
func (c *Call) Log() *zerolog.Logger { return &c.s.log }

// RowOf returns the etag and the revisions of a stored row.
func RowOf(m fsm.Meta) api.Row {
	return api.Row{Etag: strconv.FormatUint(m.Modified, 10), Created: m.Created, Modified: m.Modified}
}

// NonNil replaces a nil slice with an empty one, so that it is encoded as [] instead of null. Clients index into these arrays.
func NonNil[T any](in []T) []T {
	if in == nil {
		return []T{}
	}
	return in
}

// RefOf returns the ID and name of a node, even if the node was removed.
func RefOf(v fsm.View, id peer.ID) api.Ref {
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

// RefsOf returns the IDs and names of nodes.
func RefsOf(v fsm.View, ids []peer.ID) []api.Ref {
	out := make([]api.Ref, 0, len(ids))
	for _, id := range ids {
		out = append(out, RefOf(v, id))
	}
	return out
}

// StreamWriter renews the write deadline with each write.
type StreamWriter struct {
	C       *Call
	Started bool
}

// Write implements io.Writer.
func (p *StreamWriter) Write(b []byte) (int, error) {
	p.Started = true
	_ = http.NewResponseController(p.C.Writer).SetWriteDeadline(time.Now().Add(writeTimeout))
	return p.C.Writer.Write(b)
}

// ByName compares nodes by name.
func ByName(a, b api.Ref) int { return cmp.Compare(NameKey(a.Name), NameKey(b.Name)) }

// MapOf converts stored pairs to a map.
func MapOf(pairs []fsm.Pair) map[string]string {
	out := make(map[string]string, len(pairs))
	for _, p := range pairs {
		out[p.Key] = p.Value
	}
	return out
}

// PairsOf converts a map to pairs that are sorted by key.
func PairsOf(values map[string]string) []fsm.Pair {
	out := make([]fsm.Pair, 0, len(values))
	for _, key := range slices.Sorted(maps.Keys(values)) {
		out = append(out, fsm.Pair{Key: key, Value: values[key]})
	}
	return out
}
