package api

import (
	"context"
	"net/http"
	"time"

	"github.com/ushercluster/usher/fsm/peer"
)

// Node is a member of the cluster: its row, what gossip says of it, and the last
// load report.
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
	Boot        uint64     `json:"boot"` // counts its starts
	Joined      time.Time  `json:"joined,omitzero"`

	State       peer.State `json:"state"` // what the operator wants
	StateUntil  time.Time  `json:"state_until,omitzero"`
	StateReason string     `json:"state_reason,omitempty"`
	StateThen   peer.State `json:"state_then,omitempty"` // of a drain: what follows it
	Weight      int        `json:"weight"`
	Priority    int        `json:"priority"`
	Tags        []string   `json:"tags"`
	Programs    []string   `json:"programs,omitempty"` // that it runs for tasks

	Status  peer.Status `json:"status"` // what gossip says; a hint
	Since   time.Time   `json:"since,omitzero"`
	Central bool        `json:"central"`
	Voter   bool        `json:"voter"`
	Self    bool        `json:"self"` // it is the node that answers

	Load    NodeLoad `json:"load"`
	Engines []Engine `json:"engines"`
	// DaySessions is there with WithDay alone: the most sessions of every ten minutes of the last 24 hours, and Unknown where
	// nothing is known.
	DaySessions []int `json:"day_sessions,omitempty"`
	// Count is there with ?count alone, and when the node itself has answered.
	Count *Count `json:"count,omitempty"`
	// Runs are the IDs of the runs of tasks that are in progress on the node. Lists of nodes omit them. A run that the
	// caller's token may not see is HiddenRun.
	Runs []string `json:"runs,omitempty"`
}

// HiddenRun replaces the ID of a run that is outside the caller's scope.
const HiddenRun = "(hidden)"

// Count is what a node itself says of its sessions at this moment.
type Count struct {
	Sessions int `json:"sessions"`
	// Revision is the state's by which its door opens sessions or refuses them: one
	// that was drained at this revision or before it has no new ones.
	Revision uint64 `json:"revision"`
}

// NodeLoad is a node's last report about itself; by gossip, so a second or more old.
type NodeLoad struct {
	ReportAge     Duration `json:"report_age,omitzero"` // absent when there has been none
	CPUPermille   int      `json:"cpu_permille"`
	MemFreeBytes  uint64   `json:"mem_free_bytes"`
	MemTotalBytes uint64   `json:"mem_total_bytes"`
	Sessions      int      `json:"sessions"`
	InFlight      int      `json:"in_flight"`
}

// NodeUpdate is the body of PATCH /v1/nodes/{id}; what is absent stays.
type NodeUpdate struct {
	Weight     *int      `json:"weight,omitempty"`   // 1 to 1000, 100 is normal
	Priority   *int      `json:"priority,omitempty"` // 0 to 1000, lower is promoted first
	Tags       *[]string `json:"tags,omitempty"`
	PublicName *string   `json:"public_name,omitempty"`
}

// StateChange is the body of POST /v1/nodes/{id}/drain, activate and standby.
type StateChange struct {
	// Deadline is how long from now sessions may take to end; drain only, zero for
	// no end.
	Deadline Duration `json:"deadline,omitzero"`
	Reason   string   `json:"reason,omitempty"`
	// Then is what the node becomes when its last session has gone; drain only, and standby
	// only.
	Then peer.State `json:"then,omitempty"`
}

// Engine is an application server behind an agent. The fields from URL on are
// known to its own agent only: GET /v1/engines/{node}/{name} asks there.
type Engine struct {
	Meta
	Row                        // of what operators want of it; empty while that is the usual
	ID           peer.EngineID `json:"id"` // NODE-ID/NAME
	Name         string        `json:"name"`
	Node         Ref           `json:"node"`
	NodeState    peer.State    `json:"node_state"`
	Health       peer.Health   `json:"health"` // "" when nothing was reported
	Sessions     int           `json:"sessions"`
	InFlight     int           `json:"in_flight"`
	LoadPermille *int          `json:"load_permille"` // the engine's own opinion; null: it has none
	Documents    []string      `json:"documents"`     // held in memory
	ReportAge    Duration      `json:"report_age,omitzero"`

	// What an operator wants of this engine alone; where the node is not active, that counts first.
	State       peer.State `json:"state,omitempty"` // active or draining; "": an older usher answers
	StateReason string     `json:"state_reason,omitempty"`
	Weight      int        `json:"weight,omitempty"` // its share beside the others of the node, 1 to 1000; 100 is normal

	URL   string    `json:"url,omitempty"`
	Since time.Time `json:"since,omitzero"` // when Health last changed
	Error string    `json:"error,omitempty"`

	Runs []string `json:"runs,omitempty"` // like Node.Runs: the reloads in progress on this engine

	Usage Usage `json:"usage,omitzero"`
}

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

// Session is one browser's stay on one engine, as the engine's agent counts it.
type Session struct {
	Meta
	ID         string        `json:"id"`
	Engine     peer.EngineID `json:"engine"`
	Node       Ref           `json:"node"`
	User       string        `json:"user"`
	Client     string        `json:"client"` // address
	Documents  []string      `json:"documents"`
	Created    time.Time     `json:"created"`
	LastSeen   time.Time     `json:"last_seen"`
	Requests   uint64        `json:"requests"` // answered
	InFlight   int           `json:"in_flight"`
	WebSockets int           `json:"websockets"`
	// Moved is the last move of the session; nil when there was none since its agent started.
	Moved *Move `json:"moved,omitempty"`

	Application string `json:"application"` // that its engine belongs to

	Seat   *SessionSeat `json:"seat,omitempty"`   // of the license; nil: it needs none
	Door   *Ref         `json:"door,omitempty"`   // the node whose door it came in at; nil: not known
	Placed *Placed      `json:"placed,omitempty"` // nil: not known, as after a restart of the agent
}

// SessionSeat is the seat that a session has.
type SessionSeat struct {
	Kind  string    `json:"kind"`           // as in SeatUse
	Since time.Time `json:"since,omitzero"` // of a seat that belongs to the user: since when
}

// Placed is why a session came to its engine when it began, or when it last moved.
type Placed struct {
	Code    string `json:"code"`    // one of the codes below
	Reason  string `json:"reason"`  // in a sentence
	Engines int    `json:"engines"` // that could have taken it
}

// Codes of Placed.
const (
	PlacedOnly     = "only"     // no other engine could take it
	PlacedDocument = "document" // the best of those that held the document
	PlacedBest     = "best"     // the best of all that could take it
	PlacedKey      = "key"      // the key that its client sends leads there
	PlacedReturned = "returned" // it was there before, and its cookie said so
	PlacedMoved    = "moved"    // its engine before was gone

	PlacedRequested = "requested" // an operator moved it
)

// EngineUpdate is the body of PATCH /v1/engines/{node}/{engine}; what is absent stays.
type EngineUpdate struct {
	Weight *int `json:"weight,omitempty"` // 1 to 1000, 100 is normal
}

// Move is how a session came to its engine from another one.
type Move struct {
	From   peer.EngineID `json:"from"`
	Node   Ref           `json:"node"`   // of that engine
	Reason string        `json:"reason"` // what was wrong there, such as node-lost or engine-dead; on-request when an operator moved it
	At     time.Time     `json:"at"`
}

// Document is what users open, as far as the cluster knows of it: engines that
// hold it, tasks that reload it, and, when one document is asked for, its sessions.
type Document struct {
	Meta
	Key      string          `json:"key"`
	Engines  []peer.EngineID `json:"engines"`
	Nodes    []Ref           `json:"nodes,omitempty"` // of the engines; absent for a limited token
	Tasks    []string        `json:"tasks"`
	Reloaded time.Time       `json:"reloaded,omitzero"`  // when one of those last succeeded; absent: none did in its last 100 runs
	Sessions []Session       `json:"sessions,omitempty"` // at most 1000
	Open     int             `json:"open,omitempty"`     // how many there are in all, where that is known
	Missing  []Ref           `json:"missing,omitempty"`  // nodes that did not answer
}

// WithDay asks for the sessions of the last day of each node in a list.
func WithDay() Option { return param("day", "true") }

// Nodes lists the members, by name.
func (c *Client) Nodes(ctx context.Context, opts ...Option) (List[Node], error) {
	return get[List[Node]](ctx, c, "/v1/nodes", opts)
}

// Node is one member, by name, ID or an unambiguous beginning of an ID.
func (c *Client) Node(ctx context.Context, node string, opts ...Option) (Node, error) {
	return get[Node](ctx, c, "/v1/nodes/"+segment(node), opts)
}

// UpdateNode changes what operators may set of a node.
func (c *Client) UpdateNode(ctx context.Context, node string, u NodeUpdate, opts ...Option) (Node, error) {
	return exchange[Node](ctx, c, http.MethodPatch, "/v1/nodes/"+segment(node), u, opts)
}

// Drain lets a node keep its sessions and take no new ones. It returns when that
// is agreed, not when the sessions have ended.
func (c *Client) Drain(ctx context.Context, node string, s StateChange, opts ...Option) (Node, error) {
	return exchange[Node](ctx, c, http.MethodPost, "/v1/nodes/"+segment(node)+"/drain", s, opts)
}

// Activate lets a node take sessions.
func (c *Client) Activate(ctx context.Context, node string, s StateChange, opts ...Option) (Node, error) {
	return exchange[Node](ctx, c, http.MethodPost, "/v1/nodes/"+segment(node)+"/activate", s, opts)
}

// Standby lets a node take no sessions until it is promoted.
func (c *Client) Standby(ctx context.Context, node string, s StateChange, opts ...Option) (Node, error) {
	return exchange[Node](ctx, c, http.MethodPost, "/v1/nodes/"+segment(node)+"/standby", s, opts)
}

// RemoveNode takes a node out of the cluster for good. It is refused when the
// voters that remain would be no majority, unless force.
func (c *Client) RemoveNode(ctx context.Context, node string, force bool, opts ...Option) error {
	if force {
		opts = append(opts, func(q *query) { q.values.Set("force", "") })
	}
	_, err := exchange[Nothing](ctx, c, http.MethodDelete, "/v1/nodes/"+segment(node), nil, opts)
	return err
}

// Engines lists the engines of all nodes.
func (c *Client) Engines(ctx context.Context, opts ...Option) (List[Engine], error) {
	return get[List[Engine]](ctx, c, "/v1/engines", opts)
}

// Engine is one engine with what its own agent knows of it.
func (c *Client) Engine(ctx context.Context, id peer.EngineID, opts ...Option) (Engine, error) {
	return get[Engine](ctx, c, enginePath(id), opts)
}

// DrainEngine lets one engine of a node keep its sessions and take no new ones. Of s only the reason counts.
func (c *Client) DrainEngine(ctx context.Context, id peer.EngineID, s StateChange, opts ...Option) (Engine, error) {
	return exchange[Engine](ctx, c, http.MethodPost, enginePath(id)+"/drain", s, opts)
}

// ActivateEngine lets a drained engine take sessions again.
func (c *Client) ActivateEngine(ctx context.Context, id peer.EngineID, s StateChange, opts ...Option) (Engine, error) {
	return exchange[Engine](ctx, c, http.MethodPost, enginePath(id)+"/activate", s, opts)
}

// UpdateEngine changes what operators may set of an engine.
func (c *Client) UpdateEngine(ctx context.Context, id peer.EngineID, u EngineUpdate, opts ...Option) (Engine, error) {
	return exchange[Engine](ctx, c, http.MethodPatch, enginePath(id), u, opts)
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
}

// Soon has a list of which each node has a part, or a document, answer after a moment with what is known by then, however many nodes
// there are: List.Gathering and List.Renewing say that nodes are still being asked, and Meta.Age how old the list is.
func Soon() Option { return param("soon", "true") }

// Sessions lists sessions, by ID. List.Missing names nodes that did not answer.
func (c *Client) Sessions(ctx context.Context, f SessionFilter, opts ...Option) (List[Session], error) {
	opts = append(opts, param("node", f.Node), param("engine", f.Engine), param("document", f.Document), param("user", f.User))
	return get[List[Session]](ctx, c, "/v1/sessions", opts)
}

// Session is one session.
func (c *Client) Session(ctx context.Context, id string, opts ...Option) (Session, error) {
	return get[Session](ctx, c, "/v1/sessions/"+segment(id), opts)
}

// CloseSession ends a session: its browser begins a new one at its next request.
func (c *Client) CloseSession(ctx context.Context, id string, opts ...Option) error {
	_, err := exchange[Nothing](ctx, c, http.MethodDelete, "/v1/sessions/"+segment(id), nil, opts)
	return err
}

// Documents lists the documents that engines hold or tasks reload, by key.
func (c *Client) Documents(ctx context.Context, opts ...Option) (List[Document], error) {
	return get[List[Document]](ctx, c, "/v1/documents", opts)
}

// Document is one document with its sessions.
func (c *Client) Document(ctx context.Context, key string, opts ...Option) (Document, error) {
	return get[Document](ctx, c, "/v1/documents/"+segment(key), opts)
}
