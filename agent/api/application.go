package api

import (
	"context"
	"net/http"
	"strings"
	"time"

	"github.com/ushercluster/usher/fsm/peer"
)

// ApplicationSpec is the definition of an application, and the body of PUT /v1/applications/{name}.
type ApplicationSpec struct {
	// Hosts are host names without ports. *.example.com matches all subdomains, and bi.example.com/wiki/ matches only that path.
	Hosts   []string `json:"hosts"`
	Engines []string `json:"engines"` // patterns of engine names, with * and ?
	// Maintenance, if not empty, is shown to users instead of the application. Its first line is the heading.
	Maintenance string `json:"maintenance,omitempty"`
	Seats       bool   `json:"seats,omitempty"` // its sessions use license seats
	// RequestHeaders replace headers in requests to engines. An empty value removes the header.
	RequestHeaders map[string]string `json:"request_headers,omitempty"`
	// AnswerHeaders replace headers in responses to users. An empty value removes the header.
	AnswerHeaders map[string]string `json:"answer_headers,omitempty"`
	Settings      map[string]string `json:"settings,omitempty"` // overrides of cluster settings

	// EngineURLs define engines that every selected node runs, such as http://127.0.0.1:3000. They are named after the application,
	// and their names are added to Engines. A PUT that has none of these three fields keeps their values. A URL that is not on loopback
	// defines a shared engine, unless exactly one node and no tag is selected; see Engine.Shared.
	EngineURLs []string `json:"engine_urls,omitzero"`
	// EngineNodes and EngineTags select the nodes with one of these names or tags. If both are empty, all nodes are selected.
	EngineNodes []string `json:"engine_nodes,omitempty"`
	EngineTags  []string `json:"engine_tags,omitempty"`
}

// Codes (409) with which a change of an application's engine URLs or nodes is refused, unless the request accepts them: see Accept.
const (
	CodeEngineUnreachable Code = "engine_unreachable" // no selected node can connect to one of the URLs
	CodeExceedsLicense    Code = "exceeds_license"    // more nodes would have engines than the license allows
)

// Accept makes PutApplication store an application despite the problems with these codes.
func Accept(codes ...Code) Option {
	texts := make([]string, len(codes))
	for i, code := range codes {
		texts[i] = string(code)
	}
	return param("accept", strings.Join(texts, ","))
}

// EngineCheck is the result of a node's attempt to connect to one of an application's engine URLs.
type EngineCheck struct {
	Engine  peer.EngineID `json:"engine"`
	Node    Ref           `json:"node"`
	URL     string        `json:"url"`
	Problem string        `json:"problem,omitempty"` // names the node; empty if the URL accepts connections
}

// Application is a web application with hosts, engines and settings of its own.
type Application struct {
	Meta
	Row
	Name string `json:"name"`
	ApplicationSpec
	EngineIDs []peer.EngineID `json:"engine_ids"` // the engines that currently belong to it
	By        string          `json:"by"`
	At        time.Time       `json:"at,omitzero"`
	// EngineNames holds the name of the engine for each of EngineURLs.
	EngineNames []string `json:"engine_names,omitempty"`
	// HostProblems describes what prevents users from reaching the application, as seen by the responding node. Lists omit it.
	HostProblems []string `json:"host_problems,omitempty"`
	// Advice has the same problems with their actions.
	Advice []Advice `json:"advice,omitempty"`
	// NeedsHTTPS means that no one can open the application until it has door.https, because users must sign in. Lists omit it.
	NeedsHTTPS bool `json:"needs_https,omitempty"`
	// EngineChecks is set only in the response to a PUT that changes the engine URLs or their nodes.
	EngineChecks []EngineCheck `json:"engine_checks,omitempty"`
}

// ApplicationStatus is the current state of an application.
type ApplicationStatus struct {
	Name     string `json:"name"`
	URL      string `json:"url,omitempty"` // absent if no host name is known
	Access   string `json:"access"`        // who is admitted: open, signed-in or granted
	Engines  int    `json:"engines"`
	Healthy  int    `json:"healthy"`           // number of engines whose Condition is healthy
	Failing  int    `json:"failing,omitempty"` // number of those that pass their probes, but fail their users
	Busy     int    `json:"busy,omitempty"`    // number of those whose probes are late
	Sessions int    `json:"sessions"`

	// Only Client.ApplicationAccess sets these fields.
	OpenTo *Audience `json:"open_to,omitempty"`
	Unused bool      `json:"unused,omitempty"` // this is the default application, it has no engine, and another one exists
}

// ApplicationStatus lists the state of all applications, with the default one last.
// It leaves OpenTo and Unused unset, because programs compare the items with ==.
func (c *Client) ApplicationStatus(ctx context.Context, opts ...Option) (List[ApplicationStatus], error) {
	all, err := c.ApplicationAccess(ctx, opts...)
	for i := range all.Items {
		all.Items[i].OpenTo, all.Items[i].Unused = nil, false
	}
	return all, err
}

// ApplicationAccess is like ApplicationStatus, but also says who can open each application.
func (c *Client) ApplicationAccess(ctx context.Context, opts ...Option) (List[ApplicationStatus], error) {
	return c.get[List[ApplicationStatus]](ctx, "/v1/application-status", opts)
}

// AssertedUser describes how a user is identified to the engines of an application.
type AssertedUser struct {
	Meta
	Application string   `json:"application"`
	User        string   `json:"user"`              // the name that doors use
	Name        string   `json:"name,omitempty"`    // the name that engines receive; "" if they receive none
	Headers     []string `json:"headers,omitempty"` // the headers that carry the name
	Problem     string   `json:"problem,omitempty"` // why engines receive no name
}

// Applications lists all applications except the default one, sorted by name.
func (c *Client) Applications(ctx context.Context, opts ...Option) (List[Application], error) {
	return c.get[List[Application]](ctx, "/v1/applications", opts)
}

// Application returns one application.
func (c *Client) Application(ctx context.Context, name string, opts ...Option) (Application, error) {
	return c.get[Application](ctx, "/v1/applications/"+segment(name), opts)
}

// AssertedUser returns the name that an application's engines would receive for a user. It also works for the default application.
func (c *Client) AssertedUser(ctx context.Context, application, user string, opts ...Option) (AssertedUser, error) {
	return c.get[AssertedUser](ctx, "/v1/applications/"+segment(application)+"/user", append(opts, param("name", user)))
}

// PutApplication creates or updates an application. See IfAbsent and IfMatch.
func (c *Client) PutApplication(ctx context.Context, name string, s ApplicationSpec, opts ...Option) (Application, error) {
	return c.exchange[Application](ctx, http.MethodPut, "/v1/applications/"+segment(name), s, append([]Option{engineConsent(ctx)}, opts...))
}

// RemoveApplication removes an application. Its hosts and engines move to the default application, but engines that would become
// accessible to more users are closed: see the setting engine.closed.
func (c *Client) RemoveApplication(ctx context.Context, name string, opts ...Option) error {
	_, err := c.exchange[Nothing](ctx, http.MethodDelete, "/v1/applications/"+segment(name), nil, opts)
	return err
}
