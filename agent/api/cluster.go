package api

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"time"

	"github.com/ushercluster/usher/fsm/peer"
)

// Status returns the status of the cluster. Without a quorum, the response is marked as stale.
func (c *Client) Status(ctx context.Context, opts ...Option) (Status, error) {
	return c.get[Status](ctx, "/v1/status", opts)
}

// Cluster returns the cluster's ID, name and CA certificates.
func (c *Client) Cluster(ctx context.Context, opts ...Option) (Cluster, error) {
	return c.get[Cluster](ctx, "/v1/cluster", opts)
}

// RenameCluster gives the cluster another name.
func (c *Client) RenameCluster(ctx context.Context, name string, opts ...Option) (Cluster, error) {
	return c.exchange[Cluster](ctx, http.MethodPost, "/v1/cluster/rename", Rename{Name: name}, opts)
}

// Central returns the central node.
func (c *Client) Central(ctx context.Context, opts ...Option) (Central, error) {
	return c.get[Central](ctx, "/v1/central", opts)
}

// MoveCentral makes another voter, given by name or ID, the central node. If to is "", the cluster chooses one. It returns when the
// move is complete.
func (c *Client) MoveCentral(ctx context.Context, to string, opts ...Option) (Central, error) {
	return c.exchange[Central](ctx, http.MethodPost, "/v1/central/move", CentralMove{To: to}, opts)
}

// Whoami returns the caller's identity and permissions.
func (c *Client) Whoami(ctx context.Context, opts ...Option) (Whoami, error) {
	return c.get[Whoami](ctx, "/v1/whoami", opts)
}

// Health checks the node's health, and needs no token. An unhealthy node is reported in Health.Status, not as an error.
func (c *Client) Health(ctx context.Context) (Health, error) {
	ctx, cancel := context.WithTimeout(ctx, CallTimeout)
	defer cancel()
	resp, err := c.send(ctx, http.MethodGet, "/v1/health", nil, newQuery(nil))
	if err != nil {
		return Health{}, err
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK && resp.StatusCode != http.StatusServiceUnavailable {
		return Health{}, c.refusal(resp)
	}
	var h Health
	if err := c.decode(resp, &h); err != nil {
		return Health{}, err
	}
	if h.Status == "" {
		return Health{}, fmt.Errorf("%w at %s: a different service responded", ErrUnreachable, c.where)
	}
	return h, nil
}

// OpenAPI returns the API's OpenAPI document, as JSON.
func (c *Client) OpenAPI(ctx context.Context) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, CallTimeout)
	defer cancel()
	resp, err := c.send(ctx, http.MethodGet, "/v1/openapi.json", nil, newQuery(nil))
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return nil, c.refusal(resp)
	}
	b, err := io.ReadAll(io.LimitReader(resp.Body, MaxAnswer))
	if err != nil {
		return nil, c.unreachable(ctx, err)
	}
	return b, nil
}

// All fetches all pages of a list and concatenates them. The result has the Meta of the first page.
func All[T any](ctx context.Context, list func(context.Context, ...Option) (List[T], error), opts ...Option) (List[T], error) {
	var out List[T]
	cursor := ""
	for {
		page, err := list(ctx, append(opts[:len(opts):len(opts)], Page(MaxPage, cursor))...)
		if err != nil {
			return List[T]{}, err
		}
		if cursor == "" {
			out.Meta, out.Missing, out.Totals = page.Meta, page.Missing, page.Totals
		}
		out.Items = append(out.Items, page.Items...)
		if page.Next == "" {
			return out, nil
		}
		if page.Next == cursor {
			return List[T]{}, errors.New("the list does not end: cursor " + strconv.Quote(cursor) + " leads to itself")
		}
		cursor = page.Next
	}
}

// Status summarizes the state of the cluster.
type Status struct {
	Meta
	Cluster  ClusterRef `json:"cluster"`
	Node     Ref        `json:"node"`    // the responding node
	Version  string     `json:"version"` // usher version of the responding node
	Started  time.Time  `json:"started"`
	Quorum   bool       `json:"quorum"`
	Starting bool       `json:"starting,omitempty"` // the node has just started and has no quorum yet
	Central  *Ref       `json:"central"`            // null if no central node is known
	Index    uint64     `json:"index"`              // the state's revision
	Servers  Servers    `json:"servers"`
	Counts   Counts     `json:"counts"`
	Raft     Raft       `json:"raft"`
	Door     string     `json:"door"` // host:port of the responding node's door
	// OwnCertificates means that this door has certificates of its own, and does not use those that the doors share.
	OwnCertificates bool      `json:"own_certificates,omitempty"`
	API             string    `json:"api"` // TCP address of its admin API; "" if disabled
	Edges           []Edge    `json:"edges,omitempty"`
	NewUsers        *NewUsers `json:"new_users,omitempty"`
	Warnings        []string  `json:"warnings"`         // the warnings that are neither acknowledged nor silenced, as text
	Alarms          []Warning `json:"alarms,omitempty"` // all warnings with details, including acknowledged ones

	// NodesByCPU is a histogram of the live nodes' CPU usage, in ten buckets of 10% each. It is set only if the cluster has at
	// least ManyNodes nodes.
	NodesByCPU []int `json:"nodes_by_cpu,omitempty"`
	// Sites is absent if no node has a site tag.
	Sites []Site `json:"sites,omitempty"`

	// IdleSilences lists the silences that are in force although their warnings do not exist now. Each has only ID, Text and Silenced.
	IdleSilences []Warning `json:"idle_silences,omitempty"`
}

// ManyNodes is the cluster size from which nodes are summarized, because there are too many to inspect individually.
const ManyNodes = 50

// Edge is an entry of the setting edge.addresses. Each node with the tag edge is named in one of its lists.
type Edge struct {
	Address      string   `json:"address"`
	Connected    []string `json:"connected"`
	Disconnected []string `json:"disconnected"`
}

// NewUsers says whether a user could open a new session now.
type NewUsers struct {
	Admitted bool      `json:"admitted"` // at least one door would accept it
	Refused  []Refusal `json:"refused"`  // the doors that would refuse
}

// Refusal gives the reason why a node's door refuses new sessions.
type Refusal struct {
	Node   Ref    `json:"node"`
	Reason string `json:"reason"`
	// Applications lists the applications that Reason is about. It is absent if the cause affects all of them.
	Applications []string `json:"applications,omitempty"`
}

// ClusterRef names the cluster; both are empty on a node without state.
type ClusterRef struct {
	ID   string `json:"id"`
	Name string `json:"name"`
}

// Servers counts the voters, and how many of them the responding node considers reachable.
type Servers struct {
	Voters    int `json:"voters"`
	Reachable int `json:"reachable"`
	// BrokenLinks is the number of pairs of reachable voters in which at least one cannot reach the other.
	BrokenLinks int `json:"broken_links"`
	// Survives is how many more voters may fail, whichever they are, and still leave voters that reach a majority.
	Survives int `json:"survives"`
	// Awaiting is the number of running nodes that are about to become voters.
	Awaiting int `json:"awaiting,omitempty"`
}

// Counts are totals over the cluster as gossip reports them.
type Counts struct {
	Nodes          int `json:"nodes"`
	NodesAlive     int `json:"nodes_alive"`
	Engines        int `json:"engines"`
	EnginesHealthy int `json:"engines_healthy"`
	EnginesFailing int `json:"engines_failing,omitempty"` // those of EnginesHealthy that fail their users
	Sessions       int `json:"sessions"`
	Tasks          int `json:"tasks"`
	TasksPaused    int `json:"tasks_paused"`
	Running        int `json:"running"` // number of task runs that are assigned to a node or have started

	// TasksUnknown means that Tasks, TasksPaused and Running are 0 only because this node does not know them. It started without a
	// quorum, and its cached state does not include tasks.
	TasksUnknown bool `json:"tasks_unknown,omitempty"`
}

// Raft is the responding node's Raft status.
type Raft struct {
	State       string   `json:"state"` // leader, follower, candidate, ...
	Term        uint64   `json:"term"`
	LastIndex   uint64   `json:"last_index"`
	CommitIndex uint64   `json:"commit_index"`
	Applied     uint64   `json:"applied_index"`
	LastContact Duration `json:"last_contact"`
	Voters      []Ref    `json:"voters"`
	Nonvoters   []Ref    `json:"nonvoters"`
}

// Cluster describes the cluster's ID, name and CA certificates.
type Cluster struct {
	Meta
	Row
	ID           string    `json:"id"` // UUID
	Name         string    `json:"name"`
	Born         time.Time `json:"born"`
	FeatureLevel uint32    `json:"feature_level"`
	Fingerprints []string  `json:"fingerprints"` // SHA-256 of the CA certificates, hex; the first one signs
	Authorities  []string  `json:"authorities"`  // the CA certificates, PEM, in the same order

	RecoveryKeyID string `json:"recovery_key_id,omitempty"` // identifies the key that opens new snapshots
}

// Rename is the body of POST /v1/cluster/rename.
type Rename struct {
	Name string `json:"name"`
}

// Central identifies the central node, which is the elected leader and schedules tasks.
type Central struct {
	Meta
	Node   *Ref   `json:"node"` // null if no central node is known
	Term   uint64 `json:"term"`
	Quorum bool   `json:"quorum"`
	// Voters is set only by GET. It is a pointer so that responses can be compared with ==.
	Voters *[]Voter `json:"voters,omitempty"`
}

// Voter describes one voter's part in the quorum.
type Voter struct {
	Ref
	Status peer.Status `json:"status"`
	// LastContact is the time since the voter last heard from the central node, which in turn counts from its last contact with a majority.
	// It is absent if the voter does not say.
	LastContact *Duration `json:"last_contact,omitempty"`
	// Lag is the number of committed entries that the voter has not applied. It is absent if the voter does not say.
	Lag         *uint64 `json:"lag,omitempty"`
	CannotReach []Ref   `json:"cannot_reach"` // running voters to which it cannot connect
}

// CentralMove is the body of POST /v1/central/move. To is a node's name or ID; ""
// lets the cluster choose.
type CentralMove struct {
	To string `json:"to,omitempty"`
}

// Whoami describes the caller's identity and permissions.
type Whoami struct {
	Meta
	Kind    string    `json:"kind"`           // token, user or local
	ID      string    `json:"id"`             // token ID, PROVIDER/NAME of a user, or user name on the socket
	Name    string    `json:"name"`           // name of the token or the user
	Role    string    `json:"role"`           // as in Token
	Rule    string    `json:"rule,omitempty"` // the entry of sign_in.roles that gives a user the role
	Expires time.Time `json:"expires,omitzero"`
	Node    Ref       `json:"node"` // the responding node
	// AgentLevel is the highest feature level that the responding agent supports.
	AgentLevel int `json:"agent_level,omitempty"`

	// Documents, Tags and Tasks are what the token is limited to, as in Token.
	Documents []string `json:"documents,omitempty"`
	Tasks     []string `json:"tasks,omitempty"`
	Tags      []string `json:"tags,omitempty"`
}

// Health is the response for load balancers and monitors. Its HTTP status is 200 if Status is "ok", and 503 otherwise.
type Health struct {
	Meta
	Status string `json:"status"` // ok, no_quorum or no_state

	// NewUsers says whether this node's door would open a new session now: admitted or refused. Reason explains a refusal. Neither
	// affects Status.
	NewUsers string `json:"new_users,omitempty"`
	Reason   string `json:"reason,omitempty"`

	// UnreachableVoters counts the voters that are down or cut off. It does not affect Status.
	UnreachableVoters int `json:"unreachable_voters,omitempty"`

	// UnpublishedFolders counts the library folders, on all nodes, whose saved files do not reach the other nodes.
	UnpublishedFolders int `json:"unpublished_folders,omitempty"`
}

// Values of Health.NewUsers.
const (
	NewUsersAdmitted = "admitted"
	NewUsersRefused  = "refused"
)

// Values of Health.Status.
const (
	HealthOK       = "ok"
	HealthNoQuorum = "no_quorum"
	HealthNoState  = "no_state"
)

// HTTPStatus returns the status code of the response.
func (h Health) HTTPStatus() int {
	if h.Status == HealthOK {
		return http.StatusOK
	}
	return http.StatusServiceUnavailable
}
