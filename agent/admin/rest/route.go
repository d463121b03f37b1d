package rest

import (
	"net/http"
	"reflect"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// Route is one row of the route table. The mux, the authorization checks, the OpenAPI document and the tests all derive from that
// table.
type Route struct {
	Method  string
	Pattern string // an http.ServeMux pattern without the method
	Summary string
	access
	Kind   fsm.Kind // the command it proposes; 0 for none
	Status int      // HTTP status on success

	Fallback    bool        // without a quorum, the read falls back to stale data
	wholeState  bool        // it shows tables that a node lacks until it has had a quorum; see fsm.View.Cached
	anyLevel    bool        // it is served below fsm.StartLevel, although it is no GET
	conditional bool        // takes If-Match and If-None-Match
	optional    bool        // the body may be left out
	maxBody     int64       // size limit of the body; 0 means MaxBody
	list        bool        // supports paging with ?limit and ?cursor
	Columns     []string    // columns by which the list can be sorted
	tables      fsm.Tables  // tables whose changes end a wait for ?index
	status      bool        // so does a change of Config.StatusDigest
	Streams     bool        // the response is an endless stream, which has no deadline and its own metrics
	query       []parameter // parameters in addition to the standard ones

	// Elsewhere, if it is set, returns the nodes that can serve a request if this one cannot. A request from a door or the socket is
	// relayed to the first of them that accepts a connection.
	Elsewhere func(*Call) []peer.ID

	In, Out reflect.Type // types of the request and response bodies; nil if there is no JSON body
	handle  func(*Call)  // writes the response
}

// access says who may use a route.
type access struct {
	Role     fsm.Role // the required role; "" only for open and internal routes
	Open     bool     // no credentials are needed
	Internal bool     // only other agents may use it, on the cluster port
	page     bool     // a web page of the console, which is not part of the API
	edges    bool     // an internal route that nodes of class edge may use too
	Local    bool     // on this machine only: on the socket, or over TCP from loopback

	noDoor    bool // it changes the responding node, which a client of the doors cannot choose
	operators bool // operators may use the route, although their role does not include Role
	authors   bool // so may authors, because checkPermission or the handler limits them to the tasks and secrets of their apps
	Scoped    bool // scoped tokens may use the route, because the handler respects their scope
	// RoleFor, if it is set and returns a role for a request, replaces Role and closes the route to scoped tokens.
	RoleFor func(*Call) fsm.Role
}

// parameter is a query parameter.
type parameter struct{ name, help string }

// response constrains the result of a JSON handler to types that embed api.Meta.
type response[T any] interface {
	*T
	api.Answer
}

// An Option changes a route as it is added to the table.
type Option func(*Route)

// WithFallback lets a read return stale data if there is no quorum.
func WithFallback(r *Route) { r.Fallback = true }

// WithWholeState makes a stale read fail while the node has only its cached state, in which the route's tables would seem to be empty.
func WithWholeState(r *Route) { r.wholeState = true }

// WithAnyLevel keeps a route available below fsm.StartLevel, because an operator may need it to let the level rise.
func WithAnyLevel(r *Route) { r.anyLevel = true }

// WithCondition lets a route accept If-Match and If-None-Match.
func WithCondition(r *Route) { r.conditional = true }

// WithOptionalBody lets clients omit the request body.
func WithOptionalBody(r *Route) { r.optional = true }

// WithMaxBody replaces MaxBody as the size limit of the request body.
func WithMaxBody(bytes int64) Option { return func(r *Route) { r.maxBody = bytes } }

// WithPages adds the parameters ?limit and ?cursor.
func WithPages(r *Route) { r.list = true }

// WithScope lets scoped tokens use a route. The handler must respect their scope.
func WithScope(r *Route) { r.Scoped = true }

// WithOperators lets operators use a route in addition to its role.
func WithOperators(r *Route) { r.operators = true }

// WithAuthors lets authors use a route about a task or a secret, if that belongs to one of their apps.
func WithAuthors(r *Route) { r.authors = true }

// WithoutAuth lets anyone use a route, without credentials.
func WithoutAuth(r *Route) { r.Open = true }

// WithLocalOnly restricts a route to callers on the agent's own machine.
func WithLocalOnly(r *Route) { r.Local = true }

// WithoutDoor refuses a route at the doors.
func WithoutDoor(r *Route) { r.noDoor = true }

// WithRelay sets Route.Elsewhere.
func WithRelay(nodes func(*Call) []peer.ID) Option { return func(r *Route) { r.Elsewhere = nodes } }

func withStream(r *Route) { r.Streams = true }

// WithTables declares the tables that the response depends on. ?index waits for changes to them.
func WithTables(t fsm.Tables) Option { return func(r *Route) { r.tables = t } }

// WithStatus lets a change of a node's status or of the quorum end a wait for ?index, although the revision stays the same.
func WithStatus(r *Route) { r.status = true }

// WithCreated makes 201 the status of a successful response.
func WithCreated(r *Route) { r.Status = http.StatusCreated }

// WithQuery adds a query parameter. Public routes reject parameters that are not declared.
func WithQuery(name, help string) Option {
	return func(r *Route) { r.query = append(r.query, parameter{name, help}) }
}

// ReadRoute returns a GET route with a JSON response.
func ReadRoute[Out any, P response[Out]](pattern string, role fsm.Role, summary string, h func(*Call) (Out, error), as ...Option) Route {
	r := Route{
		Method: http.MethodGet, Pattern: pattern, access: access{Role: role}, Summary: summary, Status: http.StatusOK,
		Out: reflect.TypeFor[Out](), tables: fsm.Everything,
		handle: func(c *Call) {
			out, err := h(c)
			c.Respond(P(&out), err)
		},
	}
	return r.with(as)
}

// ShowRoute is like ReadRoute, but passes the result of Call.Read to the handler.
func ShowRoute[Out any, P response[Out]](
	pattern string, role fsm.Role, summary string, h func(*Call, fsm.View) (Out, error), as ...Option,
) Route {
	return ReadRoute[Out, P](pattern, role, summary, func(c *Call) (none Out, err error) {
		v, err := c.Read()
		if err != nil {
			return none, err
		}
		return h(c, v)
	}, as...)
}

// ListRoute is like ShowRoute, but for a list with pages. The handler also gets the requested page.
func ListRoute[T any](pattern string, role fsm.Role, summary string, h listHandler[PageRequest, T], as ...Option) Route {
	return ReadRoute(pattern, role, summary, h.after((*Call).ParsePage), append(as, WithPages)...)
}

// FindRoute is like ShowRoute, but for a searchable list. The options must include WithFind.
func FindRoute[T any](pattern string, role fsm.Role, summary string, h listHandler[FindRequest, T], as ...Option) Route {
	return ReadRoute(pattern, role, summary, h.after((*Call).ParseFind), as...)
}

type listHandler[Q, T any] func(*Call, fsm.View, Q) (api.List[T], error)

// after returns a handler that parses the query, reads the state, and then calls h.
func (h listHandler[Q, T]) after(parse func(*Call) (Q, error)) func(*Call) (api.List[T], error) {
	return func(c *Call) (none api.List[T], err error) {
		q, err := parse(c)
		if err != nil {
			return none, err
		}
		v, err := c.Read()
		if err != nil {
			return none, err
		}
		return h(c, v, q)
	}
}

// WriteRoute returns a route that proposes a command of the given kind and requires that command's role. The request and the
// response are JSON. If In is api.Nothing, the request has no body.
func WriteRoute[In, Out any, P response[Out]](
	method, pattern string, kind fsm.Kind, summary string, h func(*Call, In) (Out, error), as ...Option,
) Route {
	r := Route{
		Method: method, Pattern: pattern, access: access{Role: kind.Role()}, Kind: kind, Summary: summary, Status: http.StatusOK,
		In: reflect.TypeFor[In](), Out: reflect.TypeFor[Out](),
	}
	if r.In == reflect.TypeFor[api.Nothing]() {
		r.In = nil
	}
	r.handle = func(c *Call) {
		var in In
		if err := c.decode(&in); err != nil {
			c.Fail(err)
			return
		}
		out, err := h(c, in)
		c.Respond(P(&out), err)
	}
	return r.with(as)
}

// ActionRoute is like WriteRoute, but takes an explicit role because the route is not tied to a command.
func ActionRoute[In, Out any, P response[Out]](
	method, pattern string, role fsm.Role, summary string, h func(*Call, In) (Out, error), as ...Option,
) Route {
	r := WriteRoute[In, Out, P](method, pattern, 0, summary, h, as...)
	r.Role = role
	return r
}

// RawRoute returns a route whose handler reads the request and writes the response itself.
func RawRoute(method, pattern string, role fsm.Role, summary string, handle func(*Call), as ...Option) Route {
	r := Route{Method: method, Pattern: pattern, access: access{Role: role}, Summary: summary, Status: http.StatusOK, handle: handle}
	return r.with(as)
}

// WebPageRoute returns a web page that needs no credentials. It is served only where the console is.
func WebPageRoute(pattern string, handle func(*Call), as ...Option) Route {
	return Route{Method: http.MethodGet, Pattern: pattern, access: access{Open: true, page: true}, handle: handle}.with(as)
}

// Public reports whether the route is part of the documented API.
func (r *Route) Public() bool { return !r.Internal && !r.page }

func (r Route) with(as []Option) Route {
	for _, a := range as {
		a(&r)
	}
	return r
}

// ownRoutes returns the routes that belong to the server itself.
func ownRoutes() []Route {
	return []Route{
		ReadRoute("/v1/whoami", fsm.RoleViewer, "Show the caller's identity and permissions", Whoami, WithScope),
		RawRoute(http.MethodGet, "/v1/events", fsm.RoleViewer,
			"Stream changes to the state as server-sent events; resume with Last-Event-ID", streamEvents, withStream),
		RawRoute(http.MethodGet, "/v1/openapi.json", fsm.RoleViewer, "Download the OpenAPI description of this API", serveOpenAPI),
		RawRoute(http.MethodGet, "/metrics", fsm.RoleViewer, "Read metrics in the Prometheus text format", serveMetrics),
		InternalRoute(http.MethodPost, "/v1/internal/apply", "Propose commands at the leader", internalApply, withEdges),
		relayRoute(),
	}
}

// InternalRoute returns a route for other agents, which is served only on the cluster port. By default it is closed to edge
// nodes, because they are exposed to attacks.
func InternalRoute[In, Out any, P response[Out]](
	method, pattern, summary string, h func(*Call, In) (Out, error), as ...Option,
) Route {
	r := WriteRoute[In, Out, P](method, pattern, 0, summary, h, as...)
	r.Internal = true
	return r
}

func withEdges(r *Route) { r.edges = true }
