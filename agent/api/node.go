package api

import (
	"context"
	"net/http"
	"strings"
	"time"

	"github.com/ushercluster/usher/fsm/peer"
)

// Node describes a member of the cluster. It combines the stored data, the gossip status and the last load report.
type Node struct {
	Meta
	Row
	ID          peer.ID    `json:"id"`
	Name        string     `json:"name"`
	Class       peer.Class `json:"class"`
	ClusterAddr string     `json:"cluster_addr"`
	Door        string     `json:"door"`
	PublicName  string     `json:"public_name"`
	Version     string     `json:"version"`
	Boot        uint64     `json:"boot"` // how many times the node has started
	Joined      time.Time  `json:"joined,omitzero"`

	State       peer.State      `json:"state"` // the state that an operator has set
	StateUntil  time.Time       `json:"state_until,omitzero"`
	StateReason string          `json:"state_reason,omitempty"`
	StateThen   peer.State      `json:"state_then,omitempty"` // the state that follows a drain
	Restart     *PlannedRestart `json:"restart,omitempty"`
	Weight      int             `json:"weight"`
	Priority    int             `json:"priority"`
	Tags        []string        `json:"tags"`
	Site        string          `json:"site,omitempty"`     // from the tag site.NAME
	Programs    []string        `json:"programs,omitempty"` // the programs that it offers to tasks

	Status  peer.Status `json:"status"` // the gossip status, which may be inaccurate
	Since   time.Time   `json:"since,omitzero"`
	Central bool        `json:"central"`
	Voter   bool        `json:"voter"`
	Self    bool        `json:"self"` // this is the responding node
	Role    string      `json:"role"` // see RoleOf
	// CannotReach lists the running voters to which this voter cannot connect.
	CannotReach []Ref `json:"cannot_reach,omitempty"`

	Load    NodeLoad `json:"load"`
	Engines []Engine `json:"engines"`
	// Forwards names the shared engines to which the node is a route. Engines has only those that it owns.
	Forwards []string `json:"forwards,omitempty"`
	// DaySessions is the peak number of sessions for every ten minutes of the last 24 hours, with Unknown for gaps. It is set only
	// with the option WithDay.
	DaySessions []int `json:"day_sessions,omitempty"`
	// Count is set only with the option Counted, and only if the node responded.
	Count *Count `json:"count,omitempty"`
	// Runs are the IDs of the runs of tasks that are in progress on the node. Lists of nodes omit them. A run that the
	// caller's token may not see is HiddenRun.
	Runs []string `json:"runs,omitempty"`
	// Homes is the number of documents whose files only this node may write. A drain waits for them. Lists of nodes omit it.
	Homes int `json:"homes,omitempty"`
}

// StatusStopped is what commands and filters call peer.StatusLeft.
const StatusStopped = "stopped"

// RoleOf returns a node's role: central, voter, non-voter or edge.
func RoleOf(n Node) string {
	switch {
	case n.Central:
		return "central"
	case n.Voter:
		return "voter"
	case n.Class == peer.ClassServer:
		return "non-voter"
	}
	return string(n.Class)
}

// NodesWith selects the nodes that have a status, a role and all of some tags. status may list several, separated by commas. Empty
// values select any. The central node is a voter too.
func NodesWith(status peer.Status, role string, tags ...string) Option {
	return Options(param("status", string(status)), param("role", role), param("tag", strings.Join(tags, ",")))
}

// HiddenRun replaces the ID of a run that is outside the caller's scope.
const HiddenRun = "(hidden)"

// Count is the current number of sessions, obtained directly from a node.
type Count struct {
	Sessions int `json:"sessions"`
	// Revision is the revision of the state that the node's door is using. If the node was drained at or before this revision, it
	// opens sessions only for users who return while the drain still waits.
	Revision uint64 `json:"revision"`
	// Door describes the users who are connected through the node's door.
	Door *DoorCount `json:"door,omitempty"`
	// Expired is the number of expired sessions whose users would still return to this node. It is set only if Sessions is 0.
	Expired int `json:"expired,omitempty"`
	// Obstacle names an app that keeps serving on the draining node because its data cannot be published, and gives the reason.
	Obstacle string `json:"obstacle,omitempty"`
}

// DoorCount describes the users who are connected through a node's door, or through any door to its engines. Stopping
// the node disconnects them.
type DoorCount struct {
	Streams int `json:"streams"` // open WebSockets, responses without a length, and uploads and downloads from 1 MiB
	// Wait is how much longer an operator's drain waits at most, for the streams to end and for load balancers, edges and DNS to
	// send users to other doors. It is zero if the drain is not waiting for the door.
	Wait Duration `json:"wait,omitzero"`
}

// NodeLoad is a node's last load report. It travels by gossip, so it is at least a second old.
type NodeLoad struct {
	ReportAge     Duration `json:"report_age,omitzero"` // absent if there is no report
	CPUPermille   int      `json:"cpu_permille"`
	MemFreeBytes  uint64   `json:"mem_free_bytes"`
	MemTotalBytes uint64   `json:"mem_total_bytes"`
	Sessions      int      `json:"sessions"`
	InFlight      int      `json:"in_flight"`
}

// NodeUpdate is the body of PATCH /v1/nodes/{id}. Absent fields are left unchanged.
type NodeUpdate struct {
	Weight     *int      `json:"weight,omitempty"`   // 1 to 1000, 100 is normal
	Priority   *int      `json:"priority,omitempty"` // 0 to 1000, lower is promoted first
	Tags       *[]string `json:"tags,omitempty"`
	PublicName *string   `json:"public_name,omitempty"`
}

// StateChange is the body of POST /v1/nodes/{id}/drain, activate and standby.
type StateChange struct {
	// Deadline is how long a drain waits for sessions to end. Zero means no limit. It applies only to a drain.
	Deadline Duration `json:"deadline,omitzero"`
	Reason   string   `json:"reason,omitempty"`
	// Then is the state that a draining node enters when its last session has ended. The only allowed value is standby.
	Then peer.State `json:"then,omitempty"`
	// UntilRestart ends the drain once the node has started again and its engines are healthy. It needs feature level 12.
	UntilRestart bool `json:"until_restart,omitempty"`
	// AbandonWork lets the direct programs and apps that wait for a lost node go on without its unpublished work. It applies only to
	// standby, and needs feature level 16.
	AbandonWork bool `json:"abandon_work,omitempty"`
}

// Engine is an application server behind an agent. Only that agent knows URL, Since and Error, so GET /v1/engines/{node}/{engine}
// queries it.
type Engine struct {
	Meta
	Row                        // version of the engine's state and weight; empty while they have their defaults
	ID           peer.EngineID `json:"id"` // NODE-ID/NAME
	Name         string        `json:"name"`
	Node         Ref           `json:"node"`
	NodeState    peer.State    `json:"node_state"`
	Health       peer.Health   `json:"health"`            // "" when nothing was reported
	Failing      bool          `json:"failing,omitempty"` // it is healthy, but has the warning engine_failing
	Busy         bool          `json:"busy,omitempty"`    // it is unhealthy only because it responds too slowly to its probes
	Sessions     int           `json:"sessions"`
	InFlight     int           `json:"in_flight"`
	LoadPermille *int          `json:"load_permille"` // the load that the engine reports; null if it reports none
	Documents    []string      `json:"documents"`     // the documents that the engine holds in memory
	ReportAge    Duration      `json:"report_age,omitzero"`

	// The following fields are set by an operator for this engine. If the node is not active, its state takes precedence.
	State       peer.State `json:"state,omitempty"` // active or draining
	StateReason string     `json:"state_reason,omitempty"`
	Weight      int        `json:"weight,omitempty"` // relative to the node's other engines: 1 to 1000, default 100

	URL   string    `json:"url,omitempty"`
	Since time.Time `json:"since,omitzero"` // when Health last changed
	Error string    `json:"error,omitempty"`

	Runs []string `json:"runs,omitempty"` // like Node.Runs: the reloads in progress on this engine

	Usage Usage `json:"usage,omitzero"`

	Application string `json:"application,omitempty"` // "(closed)" if the setting engine.closed matches it
	Origin      string `json:"origin,omitempty"`      // OriginFile or OriginCluster

	// Shared means that the engine is a server without an agent, to which several nodes can forward. It is listed once, and Node is its
	// present owner. Routes for one engine accept it under any node.
	Shared    bool  `json:"shared,omitempty"`
	ReachedBy []Ref `json:"reached_by,omitempty"` // if Shared: the running nodes whose probes it passes
	// AbsentSessions counts those of a shared engine's Sessions whose node has stopped. They cannot be listed or moved until
	// their next request.
	AbsentSessions int `json:"absent_sessions,omitempty"`
	// SameServer names the active shared engines of other applications that have this one's URL. Lists omit it.
	SameServer []string `json:"same_server,omitempty"`

	// Recent describes the requests of the last five minutes. Lists have it only with details.
	Recent *Responses `json:"recent,omitempty"`
}

// The results of Engine.Condition, besides the other values of peer.Health.
const (
	ConditionHealthy = string(peer.Healthy)
	ConditionFailing = "failing"
	ConditionBusy    = "busy"
	ConditionUnknown = "unknown"
)

// Condition returns the word that describes the engine's health to people. Unlike Health, it considers what its users get.
func (e Engine) Condition() string {
	switch {
	case e.Health == "":
		return ConditionUnknown
	case e.Failing:
		return ConditionFailing
	case e.Busy:
		return ConditionBusy
	}
	return string(e.Health)
}

// Responses describes the requests that an engine has received, as counted by the nodes that have forwarded them.
type Responses struct {
	Requests int      `json:"requests"`
	Errors   int      `json:"errors"` // a status of 500 or higher, no complete response, or a page that its user gave up after ten seconds
	Median   Duration `json:"median"` // of the time until a response begins
	P95      Duration `json:"p95"`
	Missing  []string `json:"missing,omitempty"` // the names of the nodes that supplied no counts
}

// IsKnown reports whether r has requests, or is complete without any. r may be nil.
func (r *Responses) IsKnown() bool { return r != nil && (r.Requests > 0 || len(r.Missing) == 0) }

// Values of Engine.Origin.
const (
	OriginFile    = "file"    // the node's configuration lists the engine
	OriginCluster = "cluster" // an application's engine URL defines it
)

// OfApplication limits a list of engines to those of one application.
func OfApplication(name string) Option { return param("application", name) }

// WithDetails adds to a list of engines what only their own agents know.
func WithDetails() Option { return param("details", "true") }

// Usage is the load of an engine as placement sees it. It is zero if the engine's agent has not reported any.
type Usage struct {
	Permille  int         `json:"permille"`  // 0 to 1000
	Signal    peer.Signal `json:"signal"`    // the signal that determined the load
	Saturated bool        `json:"saturated"` // the engine gets new sessions only if no other engine takes them
}

// UsageOf converts the usage in a load report.
func UsageOf(u peer.Usage) Usage {
	if !u.Measured() {
		return Usage{}
	}
	return Usage{Permille: u.Permille(), Signal: u.Signal, Saturated: u.Saturated}
}

// Session binds one browser to one engine. The engine's agent tracks it.
type Session struct {
	Meta
	ID         string        `json:"id"`
	Engine     peer.EngineID `json:"engine"`
	Node       Ref           `json:"node"`
	User       string        `json:"user"`
	Client     string        `json:"client"` // the client's address
	Documents  []string      `json:"documents"`
	Created    time.Time     `json:"created"`
	LastSeen   time.Time     `json:"last_seen"`
	Requests   uint64        `json:"requests"` // number of completed requests
	InFlight   int           `json:"in_flight"`
	WebSockets int           `json:"websockets"`
	// Moved describes the session's last move. It is nil if the session has not moved since its agent started.
	Moved *Move `json:"moved,omitempty"`
	// State is nil unless session.save_every is set.
	State *SessionState `json:"state,omitempty"`

	Application string `json:"application"`      // the application of its engine
	Shared      bool   `json:"shared,omitempty"` // see Engine.Shared; the session then outlasts its node

	Seat   *SessionSeat `json:"seat,omitempty"`   // its license seat; nil if it needs none
	Door   *Ref         `json:"door,omitempty"`   // the node whose door received it; nil if unknown
	Placed *Placed      `json:"placed,omitempty"` // why it is on its engine; nil if unknown, such as after a restart
}

// SessionSeat is the seat that a session has.
type SessionSeat struct {
	Kind  string    `json:"kind"`           // as in SeatUse
	Since time.Time `json:"since,omitzero"` // when the seat was assigned, if it belongs to the user
}

// Placed explains why a session's engine was chosen, at its start or its last move.
type Placed struct {
	Code    string `json:"code"`    // one of the codes below
	Reason  string `json:"reason"`  // the explanation as a sentence
	Engines int    `json:"engines"` // number of eligible engines
}

// Values of Placed.Code, which say why an engine was chosen.
const (
	PlacedOnly     = "only"     // no other engine could take the session
	PlacedDocument = "document" // the engine was the best of those that had the document loaded
	PlacedBest     = "best"     // the engine was the best of all eligible ones
	PlacedKey      = "key"      // the key that the client sent belongs to this engine
	PlacedReturned = "returned" // the user was on this engine before
	PlacedMoved    = "moved"    // the previous engine was lost, overloaded or failing

	PlacedRequested = "requested" // an operator moved the session
)

// EngineUpdate is the body of PATCH /v1/engines/{node}/{engine}. Absent fields are left unchanged.
type EngineUpdate struct {
	Weight *int `json:"weight,omitempty"` // 1 to 1000, 100 is normal
}

// Move describes a session's move from another engine.
type Move struct {
	From   peer.EngineID `json:"from"`
	Node   Ref           `json:"node"`   // the node of that engine
	Reason string        `json:"reason"` // such as node-lost or engine-dead; on-request if an operator moved it
	At     time.Time     `json:"at"`
}

// Document is something that users open in an engine. It lists the engines that have it loaded and the tasks that reload it. The
// response for a single document also lists its sessions.
type Document struct {
	Meta
	Key      string          `json:"key"`
	Engines  []peer.EngineID `json:"engines"`
	Nodes    []Ref           `json:"nodes,omitempty"` // the nodes of the engines; absent for a scoped token
	Tasks    []string        `json:"tasks"`
	Reloaded time.Time       `json:"reloaded,omitzero"`  // the last successful reload within each task's last 100 runs, if any
	Sessions []Session       `json:"sessions,omitempty"` // at most 1000
	Open     int             `json:"open,omitempty"`     // total number of sessions, if known
	Missing  []Ref           `json:"missing,omitempty"`  // nodes that did not respond

	// The following fields are set for engines that list their documents, such as usher engine --apps. Numbers are totals.
	Title     string   `json:"title,omitempty"`
	Processes int      `json:"processes,omitempty"`
	Users     int      `json:"users,omitempty"`
	Bytes     int64    `json:"bytes,omitempty"`    // memory in use
	Versions  []string `json:"versions,omitempty"` // the versions that new users get; several while the engines differ
	Error     string   `json:"error,omitempty"`    // why the newest version cannot be served
}

// DocumentLine is a line of a document's output.
type DocumentLine struct {
	Time time.Time `json:"time"`
	Node Ref       `json:"node"`
	Text string    `json:"text"`
}

// DocumentLog returns the last lines of a document's output on all nodes, oldest first. The option Page sets the number of lines.
func (c *Client) DocumentLog(ctx context.Context, key string, opts ...Option) (List[DocumentLine], error) {
	return c.get[List[DocumentLine]](ctx, "/v1/documents/"+segment(key)+"/log", opts)
}

// WithDay adds Node.DaySessions to a list of nodes.
func WithDay() Option { return param("day", "true") }

// Nodes lists the members of the cluster, sorted by name.
func (c *Client) Nodes(ctx context.Context, opts ...Option) (List[Node], error) {
	return c.get[List[Node]](ctx, "/v1/nodes", opts)
}

// Node returns the node with the given name, ID or unambiguous ID prefix.
func (c *Client) Node(ctx context.Context, node string, opts ...Option) (Node, error) {
	return c.get[Node](ctx, "/v1/nodes/"+segment(node), opts)
}

// UpdateNode changes a node's weight, priority, tags or public name.
func (c *Client) UpdateNode(ctx context.Context, node string, u NodeUpdate, opts ...Option) (Node, error) {
	return c.exchange[Node](ctx, http.MethodPatch, "/v1/nodes/"+segment(node), u, opts)
}

// Drain stops new sessions on a node, but lets existing ones continue. It returns when the change is committed, without waiting for
// the sessions to end.
func (c *Client) Drain(ctx context.Context, node string, s StateChange, opts ...Option) (Node, error) {
	return c.exchange[Node](ctx, http.MethodPost, "/v1/nodes/"+segment(node)+"/drain", s, opts)
}

// Activate lets a node take sessions.
func (c *Client) Activate(ctx context.Context, node string, s StateChange, opts ...Option) (Node, error) {
	return c.exchange[Node](ctx, http.MethodPost, "/v1/nodes/"+segment(node)+"/activate", s, opts)
}

// Standby puts a node on standby, where it gets no sessions until it is promoted.
func (c *Client) Standby(ctx context.Context, node string, s StateChange, opts ...Option) (Node, error) {
	return c.exchange[Node](ctx, http.MethodPost, "/v1/nodes/"+segment(node)+"/standby", s, opts)
}

// RemoveNode permanently removes a node from the cluster. Unless force is set, it fails if the remaining voters would have no
// quorum, or if the node is up and has files that no other node has; see HeaderFiles.
func (c *Client) RemoveNode(ctx context.Context, node string, force bool, opts ...Option) error {
	if force {
		opts = append(opts, func(q *query) { q.values.Set("force", "") })
	}
	_, err := c.exchange[Nothing](ctx, http.MethodDelete, "/v1/nodes/"+segment(node), nil, opts)
	return err
}

// Engines lists the engines of all nodes.
func (c *Client) Engines(ctx context.Context, opts ...Option) (List[Engine], error) {
	return c.get[List[Engine]](ctx, "/v1/engines", opts)
}

// Engine returns one engine, with details from its own agent.
func (c *Client) Engine(ctx context.Context, id peer.EngineID, opts ...Option) (Engine, error) {
	return c.get[Engine](ctx, enginePath(id), opts)
}

// DrainEngine stops new sessions on one engine, but lets existing ones continue. Only s.Reason may be set.
func (c *Client) DrainEngine(ctx context.Context, id peer.EngineID, s StateChange, opts ...Option) (Engine, error) {
	return c.exchange[Engine](ctx, http.MethodPost, enginePath(id)+"/drain", s, opts)
}

// CloseEngineSessions ends all sessions of a shared engine that is draining, including Engine.AbsentSessions.
func (c *Client) CloseEngineSessions(ctx context.Context, id peer.EngineID, opts ...Option) error {
	_, err := c.exchange[Nothing](ctx, http.MethodDelete, enginePath(id)+"/sessions", nil, opts)
	return err
}

// ActivateEngine lets a drained engine take sessions again.
func (c *Client) ActivateEngine(ctx context.Context, id peer.EngineID, s StateChange, opts ...Option) (Engine, error) {
	return c.exchange[Engine](ctx, http.MethodPost, enginePath(id)+"/activate", s, opts)
}

// UpdateEngine changes an engine's weight.
func (c *Client) UpdateEngine(ctx context.Context, id peer.EngineID, u EngineUpdate, opts ...Option) (Engine, error) {
	return c.exchange[Engine](ctx, http.MethodPatch, enginePath(id), u, opts)
}

func enginePath(id peer.EngineID) string {
	return "/v1/engines/" + segment(string(id.Node())) + "/" + segment(id.Name())
}

// SessionFilter narrows a list of sessions; empty fields match all.
type SessionFilter struct {
	Node     string // name or ID
	Engine   string // name of the engine on its node, or NODE-ID/NAME
	Document string
	User     string

	Application string
}

// Soon makes a request that collects data from all nodes return quickly with what is known so far, regardless of the cluster's
// size. It applies to such lists and to Document. List.Gathering and List.Renewing show that nodes are still being queried, and
// Meta.Age is the age of the list.
func Soon() Option { return param("soon", "true") }

// Sessions lists sessions, sorted by ID. List.Missing names the nodes that did not respond.
func (c *Client) Sessions(ctx context.Context, f SessionFilter, opts ...Option) (List[Session], error) {
	opts = append(opts, param("node", f.Node), param("engine", f.Engine), param("document", f.Document), param("user", f.User))
	return c.get[List[Session]](ctx, "/v1/sessions", append(opts, param("application", f.Application)))
}

// Session returns one session.
func (c *Client) Session(ctx context.Context, id string, opts ...Option) (Session, error) {
	return c.get[Session](ctx, "/v1/sessions/"+segment(id), opts)
}

// CloseSession ends a session: its browser begins a new one at its next request.
func (c *Client) CloseSession(ctx context.Context, id string, opts ...Option) error {
	_, err := c.exchange[Nothing](ctx, http.MethodDelete, "/v1/sessions/"+segment(id), nil, opts)
	return err
}

// Documents lists the documents that engines have loaded or tasks reload, sorted by key.
func (c *Client) Documents(ctx context.Context, opts ...Option) (List[Document], error) {
	return c.get[List[Document]](ctx, "/v1/documents", opts)
}

// Document returns one document with its sessions.
func (c *Client) Document(ctx context.Context, key string, opts ...Option) (Document, error) {
	return c.get[Document](ctx, "/v1/documents/"+segment(key), opts)
}

// OwnSessions counts the sessions that depend on the node. Those of shared engines do not, if another node reaches them.
func (n *Node) OwnSessions() int {
	own := n.Load.Sessions
	for _, e := range n.Engines {
		if len(e.ReachedBy) > 1 {
			own -= e.Sessions
		}
	}
	return own
}
