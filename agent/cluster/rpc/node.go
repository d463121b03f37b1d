package rpc

import (
	"context"
	"errors"
	"net/http"
	"net/url"
	"strconv"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/auth/account"
	"github.com/ushercluster/usher/agent/auth/audit"
	"github.com/ushercluster/usher/agent/node"
	"github.com/ushercluster/usher/agent/node/stats"
	"github.com/ushercluster/usher/fsm/peer"
)

// ClockPath is the route that responds with a ClockAnswer.
const ClockPath = "/v1/internal/clock"

// ClockAnswer is a node's wall clock.
type ClockAnswer struct {
	api.Meta
	Now time.Time `json:"now"`
}

// ReachAnswer is the result of a node's attempt to open a new connection to the caller.
type ReachAnswer struct {
	api.Meta
	Error string `json:"error,omitempty"` // empty on success
}

// clockTries is how many times a clock is queried. The fastest response gives the most accurate result.
const clockTries = 3

// Clock returns how far a node's wall clock is ahead of ours, and the maximum error of that estimate. Like NTP (RFC 5905), it
// compares the node's time with the midpoint of the round trip.
func (c *Client) Clock(ctx context.Context, node peer.ID, now func() time.Time) (ahead, within time.Duration, err error) {
	found := false
	for range clockTries {
		var out ClockAnswer
		before := now()
		err = c.Call(ctx, node, http.MethodGet, ClockPath, nil, &out)
		after := now()
		if err != nil {
			break
		}
		half := after.Sub(before) / 2
		if !found || half < within {
			found, within, ahead = true, half, out.Now.Sub(before.Round(0).Add(half))
		}
	}
	if found {
		return ahead, within, nil
	}
	return 0, 0, err
}

// Reach asks a node to open a new connection to this one. back is the error of that attempt, and err the error of the call itself.
func (c *Client) Reach(ctx context.Context, node peer.ID) (back, err error) {
	var out ReachAnswer
	if err := c.Call(ctx, node, http.MethodPost, "/v1/internal/reach", nil, &out); err != nil {
		return nil, err
	}
	if out.Error != "" {
		return errors.New(out.Error), nil
	}
	return nil, nil
}

// Local is the status that only a node itself knows. It is the response to GET /v1/internal/local.
type Local struct {
	api.Meta
	Version  string        `json:"version"`
	Started  time.Time     `json:"started"`
	Door     string        `json:"door"`
	API      string        `json:"api"`
	Engines  []LocalEngine `json:"engines"`
	Warnings []string      `json:"warnings"` // the texts of Notices
	Notices  []node.Notice `json:"-"`

	Refuses   string      `json:"refuses,omitempty"` // why the door refuses all new users
	Shown     peer.Causes `json:"-"`                 // the causes that Refuses describes
	Outages   []Outage    `json:"-"`
	Causes    []Cause     `json:"-"`
	Differing []peer.ID   `json:"differing,omitempty"` // nodes whose replicated state differs from this node's
	Stalling  []peer.ID   `json:"-"`                   // see consensus.Store.Stalling
	Count     *api.Count  `json:"count,omitempty"`
	Progress  *Progress   `json:"progress,omitempty"`
	BackupDue time.Time   `json:"backup_due,omitzero"` // set if the scheduled backup is overdue
	// SavesNoLibraries means that the node has no snapshot_dir.
	SavesNoLibraries bool `json:"saves_no_libraries,omitempty"`
	// OwnFolders names the libraries for which the node's configuration has a folder.
	OwnFolders []string `json:"own_folders,omitempty"`

	SignIn *account.Attempt `json:"sign_in,omitempty"` // the latest response from the active identity provider
	Ports  *Ports           `json:"ports,omitempty"`   // nil while the node is starting
}

// Progress says how well a node keeps up with Raft.
type Progress struct {
	Applied     uint64        `json:"applied"`
	LastContact time.Duration `json:"last_contact"` // see consensus.Status
}

// Outage describes an application none of whose engines accepts new sessions, as the node's door sees it.
type Outage struct {
	Application string
	Reason      string
	Summary     string // Reason without the counts of engines
	Causes      peer.Causes
	Unreported  bool // none of the engines' nodes has reported since this agent started
	// OnlyCause means that no other application has engines, and that the door has no other reason to refuse new users.
	OnlyCause bool
}

// Cause is a reason for which a door refuses new users, whether or not it is the one in Local.Refuses.
type Cause struct {
	Reason  string
	Causes  peer.Causes // the first is part of a warning's ID, and any others make it worse
	IsLocal bool        // other doors may not have it
}

// Ports is the result of a node's latest attempt to open the ports for the applications with door.https.
type Ports struct {
	Revision uint64   `json:"revision"` // the state for which it was made
	Problems []string `json:"problems,omitempty"`
	// OwnCertificates means that the door does not use the shared certificates.
	OwnCertificates bool `json:"own_certificates,omitempty"`
}

// LocalEngine is the status of an engine as seen by its own node.
type LocalEngine struct {
	Name         string       `json:"name"`
	URL          string       `json:"url"`
	Health       peer.Health  `json:"health"`
	Since        time.Time    `json:"since,omitzero"`
	Error        string       `json:"error,omitempty"`
	Sessions     int          `json:"sessions"`
	InFlight     int          `json:"in_flight"`
	LoadPermille *int         `json:"load_permille"` // null if the engine reports no load
	Documents    []string     `json:"documents"`
	FromCluster  bool         `json:"from_cluster,omitempty"` // see engine.Config.FromCluster
	Tripped      bool         `json:"tripped,omitempty"`      // see peer.EngineLoad.Tripped
	Recent       *stats.Count `json:"recent,omitempty"`       // nil if the node has no such engine
}

// EngineTrial asks a node to connect to the URLs that an application is about to define as engines.
type EngineTrial struct {
	URLs  []string            `json:"urls"`
	Trust map[int]EngineTrust `json:"trust,omitempty"` // by index in URLs; the node also verifies the certificates of these
}

// EngineTrust has an application's settings for the certificate of one of its engines.
type EngineTrust struct {
	Engine      string   `json:"engine"`
	Authorities []string `json:"authorities,omitempty"`
	Names       []string `json:"names,omitempty"`
}

// EngineTrialResult is the response to an EngineTrial.
type EngineTrialResult struct {
	api.Meta
	Declines bool       `json:"declines,omitempty"` // the node runs no such engines, and has tried nothing
	URLs     []TriedURL `json:"urls"`               // in the order of the request
}

// TriedURL is the outcome for one URL of an EngineTrial.
type TriedURL struct {
	Problem string   `json:"problem,omitempty"` // names the node; empty if the URL accepts connections
	Refused bool     `json:"refused,omitempty"` // the node would never use this URL
	Rivals  []string `json:"rivals,omitempty"`  // the addresses of its name, if they seem to be several machines
}

// Local returns a node's local status.
func (c *Client) Local(ctx context.Context, node peer.ID) (Local, error) {
	return c.ask[Local](ctx, node, http.MethodGet, "/v1/internal/local", nil)
}

// Log returns the latest lines of a node's log. query is the query string of GET /v1/nodes/{id}/log.
func (c *Client) Log(ctx context.Context, node peer.ID, query string) (api.NodeLog, error) {
	return c.ask[api.NodeLog](ctx, node, http.MethodGet, "/v1/internal/log?"+query, nil)
}

// Doctor runs the diagnostic checks on a node.
func (c *Client) Doctor(ctx context.Context, node peer.ID) (api.Doctor, error) {
	return c.ask[api.Doctor](ctx, node, http.MethodPost, "/v1/internal/doctor", nil)
}

// Installation has a node check its installed binary.
func (c *Client) Installation(ctx context.Context, node peer.ID) (api.Installation, error) {
	return c.ask[api.Installation](ctx, node, http.MethodPost, "/v1/internal/installation", nil)
}

// SavedSnapshots lists a node's automatic snapshots.
func (c *Client) SavedSnapshots(ctx context.Context, node peer.ID) (api.List[api.SavedSnapshot], error) {
	return c.ask[api.List[api.SavedSnapshot]](ctx, node, http.MethodGet, "/v1/internal/snapshots", nil)
}

// TurnedAway lists the users to whom a node's door denied a session.
func (c *Client) TurnedAway(ctx context.Context, node peer.ID) (api.List[api.TurnedAway], error) {
	return c.ask[api.List[api.TurnedAway]](ctx, node, http.MethodGet, "/v1/internal/turned-away", nil)
}

// Output reads the output of a task attempt that ran on another node.
func (c *Client) Output(ctx context.Context, node peer.ID, fence uint64, from int64) (api.OutputPage, error) {
	q := url.Values{"fence": {strconv.FormatUint(fence, 10)}, "from": {strconv.FormatInt(from, 10)}}
	return c.ask[api.OutputPage](ctx, node, http.MethodGet, "/v1/internal/output?"+q.Encode(), nil)
}

// FiguresQuery selects statistics. The zero value selects all cluster-wide statistics that the node has.
type FiguresQuery struct {
	Own   bool // return the node's own statistics instead of the cluster's
	Since time.Time
	Step  time.Duration
	Nodes bool // include each node's session counts

	Application string // return only the responses of the node's door to this application's users
}

// Figures returns a node's statistics for the last day.
func (c *Client) Figures(ctx context.Context, node peer.ID, q FiguresQuery) (api.Figures, error) {
	values := url.Values{}
	if q.Own {
		values.Set("own", "true")
	}
	if q.Nodes {
		values.Set("nodes", "true")
	}
	if q.Application != "" {
		values.Set("application", q.Application)
	}
	if !q.Since.IsZero() {
		values.Set("since", q.Since.Format(time.RFC3339))
	}
	if q.Step > 0 {
		values.Set("step", q.Step.String())
	}
	return c.ask[api.Figures](ctx, node, http.MethodGet, "/v1/internal/figures?"+values.Encode(), nil)
}

// Accesses searches a node's access audit log, which records sign-ins, opened documents and denials.
func (c *Client) Accesses(ctx context.Context, node peer.ID, q audit.Query) (api.FoundAccesses, error) {
	values := url.Values{"kind": {string(q.Kind)}, "user": {q.User}, "document": {q.Document}, "limit": {strconv.Itoa(q.Most)}}
	for name, at := range map[string]time.Time{"since": q.Since, "before": q.Before} {
		if !at.IsZero() {
			values.Set(name, at.UTC().Format(time.RFC3339Nano))
		}
	}
	return c.ask[api.FoundAccesses](ctx, node, http.MethodGet, "/v1/internal/access?"+values.Encode(), nil)
}

// CloseSession ends a session on a node. It returns false if the node has no such session.
func (c *Client) CloseSession(ctx context.Context, node peer.ID, id string) (bool, error) {
	err := c.Call(ctx, node, http.MethodDelete, "/v1/internal/sessions/"+url.PathEscape(id), nil, new(api.Nothing))
	if p, ok := errors.AsType[*api.Problem](err); ok && p.Code == api.CodeNotFound {
		return false, nil
	}
	return err == nil, err
}

// CloseSharedSessions ends all sessions of a shared engine that a node knows.
func (c *Client) CloseSharedSessions(ctx context.Context, node peer.ID, engine string) error {
	return c.Call(ctx, node, http.MethodDelete, "/v1/internal/engines/"+url.PathEscape(engine)+"/sessions", nil, new(api.Nothing))
}

// Sessions returns up to limit of a node's sessions, starting after cursor.
func (c *Client) Sessions(ctx context.Context, node peer.ID, of SessionFilter, limit int, cursor string) (api.List[api.Session], error) {
	values := url.Values{"limit": {strconv.Itoa(limit)}}
	for key, v := range map[string]string{
		"application": of.Application, "engine": of.Engine, "document": of.Document, "user": of.User,
		"search": of.Search, "sort": of.Sort, "before": of.Before, "cursor": cursor,
	} {
		if v != "" {
			values.Set(key, v)
		}
	}
	if of.OpenPages {
		values.Set("open_pages", "true")
	}

	return c.ask[api.List[api.Session]](ctx, node, http.MethodGet, "/v1/internal/sessions?"+values.Encode(), nil)
}

// SessionFilter selects sessions on a node. Empty fields match all sessions.
type SessionFilter struct {
	Engine   string // the engine's name
	Document string
	User     string

	OpenPages bool // only the sessions that have some

	Application  string
	Search, Sort string // as in the API
	Before       string // a cursor; rows from there on are counted but not returned
}

// SessionMove is a request to move a session to another engine. If Choose is set, it only selects the target and closes nothing.
type SessionMove struct {
	Among  []peer.EngineID `json:"among,omitempty"` // the allowed targets; if empty, any other engine
	Choose bool            `json:"choose,omitempty"`
}

// SessionMoved holds a moved session's target engine and the numbers of WebSockets and requests that it had open.
type SessionMoved struct {
	api.Meta
	To         peer.EngineID `json:"to"`
	WebSockets int           `json:"websockets"`
	Requests   int           `json:"requests"`
}

// MoveSession asks the node that owns a session to move it.
func (c *Client) MoveSession(ctx context.Context, node peer.ID, id string, m SessionMove) (SessionMoved, error) {
	return c.ask[SessionMoved](ctx, node, http.MethodPost, "/v1/internal/sessions/"+url.PathEscape(id)+"/move", m)
}
