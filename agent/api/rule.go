package api

import (
	"context"
	"net/http"
	"strings"
	"time"

	"github.com/ushercluster/usher/fsm/peer"
)

// Actions of a rule, which determine what it controls.
const (
	RuleOpens = "open" // which engines may take the new sessions of some documents
	RuleRuns  = "run"  // which nodes may run some tasks
)

// RuleSpec is the definition of a rule, and the body of PUT /v1/rules/{name}.
type RuleSpec struct {
	Action    string `json:"action,omitempty"`   // open (default): which engines take new sessions; run: which nodes run tasks
	Resource  string `json:"resource"`           // pattern of document keys or task names, with * and ?
	Condition string `json:"condition"`          // an expr-lang/expr expression about an engine or a node
	Priority  *int   `json:"priority,omitempty"` // among matching rules, the lowest number wins; default 100
	Comment   string `json:"comment,omitempty"`
}

// Rule says which engines may take the new sessions of some documents, or which nodes may run some tasks.
type Rule struct {
	Meta
	Row
	Name      string    `json:"name"`
	Action    string    `json:"action"` // open or run
	Resource  string    `json:"resource"`
	Condition string    `json:"condition"`
	Priority  int       `json:"priority"`
	Comment   string    `json:"comment,omitempty"`
	By        string    `json:"by"`
	At        time.Time `json:"at,omitzero"`
}

// OnlyRow marks a response that changes only when its etag does, so that If-None-Match can be used.
func (Rule) OnlyRow() {}

// RuleTest is the body of POST /v1/rules/test. It holds a rule and a request to test it with. If Name is set, the action, resource
// and condition come from that stored rule. A rule with the action run is tested with Task, and Document is the document that the
// task reloads. If such a test has neither Name nor Condition, it uses all stored rules.
type RuleTest struct {
	Name      string `json:"name,omitempty"`
	Action    string `json:"action,omitempty"`   // open (default) or run
	Task      string `json:"task,omitempty"`     // the task's name, for the action run
	Resource  string `json:"resource,omitempty"` // default *
	Condition string `json:"condition,omitempty"`
	RouteQuery
}

// InForce reports whether the test covers all stored rules instead of one rule.
func (t RuleTest) InForce() bool { return t.Name == "" && t.Condition == "" }

// RuleTested is the result of a RuleTest: whether the rule applies to the document or task, and for which engines its condition
// holds.
type RuleTested struct {
	Meta
	Action  string           `json:"action"` // the rule's action: open or run
	Fits    bool             `json:"fits"`   // the rule's resource pattern matches the document or task
	Engines []RuleTestEngine `json:"engines"`
}

// RuleTestEngine is the result of a condition for one engine, or for one node if the task needs no engine.
type RuleTestEngine struct {
	Engine  peer.EngineID `json:"engine,omitempty"`
	Node    Ref           `json:"node"`
	Allowed bool          `json:"allowed"`
	Rule    string        `json:"rule,omitempty"`  // the rule that excludes it, if all stored rules were tested
	Error   string        `json:"error,omitempty"` // why it could not be evaluated
}

// RouteQuery describes a request whose placement is to be explained. Empty fields mean an anonymous user, no document, and so on.
type RouteQuery struct {
	Document string `json:"document,omitempty"`
	User     string `json:"user,omitempty"`
	Client   string `json:"client,omitempty"` // the client's address
	Path     string `json:"path,omitempty"`
}

// Values of RouteEngine.Verdict.
const (
	RouteChosen = "chosen" // the engine has the session, or is the best eligible one
	RouteIn     = "in"     // the engine is eligible
	RouteOut    = "out"    // the engine is not eligible: see RouteEngine.Reason
)

// Route says where a door would send a session, and why.
type Route struct {
	Meta
	Door    Ref    `json:"door"`           // the responding node; other doors may have newer load reports
	Site    string `json:"site,omitempty"` // the door's site
	Session string `json:"session,omitempty"`
	Moved   *Move  `json:"moved,omitempty"` // the last move of the session in Session

	Application string `json:"application"`

	Strategy string `json:"strategy"`
	RouteQuery
	Networks []string      `json:"networks,omitempty"` // the allowed client networks; empty allows all
	Grant    string        `json:"grant,omitempty"`    // the grant that gives the user access, if the application uses grants
	Refused  string        `json:"refused,omitempty"`  // why the user has no access, such as the grant that is needed
	Rules    []string      `json:"rules"`              // the rules that apply to the document; without any, all engines are allowed
	Verdict  string        `json:"verdict"`
	Engines  []RouteEngine `json:"engines"`

	Warnings    []string `json:"warnings,omitempty"`     // ways in which the query may differ from the real user
	MoreEngines int      `json:"more_engines,omitempty"` // number of engines omitted because of the option Page
}

// RouteEngine describes one candidate engine in a Route, or a node that has no engine.
type RouteEngine struct {
	Engine   peer.EngineID `json:"engine,omitempty"`
	Node     Ref           `json:"node"`
	Site     string        `json:"site,omitempty"`
	Verdict  string        `json:"verdict"` // chosen, in or out
	Eligible bool          `json:"-"`
	Reason   string        `json:"reason,omitempty"` // why it is not eligible, such as engine-full or rule
	Rule     string        `json:"rule,omitempty"`   // the rule's name, if Reason is "rule"
	Sessions int           `json:"sessions"`         // as this door counts them
	Weight   int           `json:"weight"`
	Spare    int           `json:"spare_permille"` // 1000 minus the load
	Score    int64         `json:"score"`          // computed by the strategy; lower is better
	Loaded   bool          `json:"loaded"`         // the engine has the document loaded, and its machine has memory to spare
	Usage    Usage         `json:"usage,omitzero"`
}

// RouteView is a door's raw placement data, from which the API builds a Route.
type RouteView struct {
	Application string // "" is the default one
	Strategy    string
	Rules       []string
	Engines     []RouteEngine // eligible engines come first, starting with the best
	Documents   []string      // no longer set
	Path        string        // the requested path as engines see it
}

// Rules lists the rules, sorted by name.
func (c *Client) Rules(ctx context.Context, opts ...Option) (List[Rule], error) {
	return c.get[List[Rule]](ctx, "/v1/rules", opts)
}

// Rule returns one rule.
func (c *Client) Rule(ctx context.Context, name string, opts ...Option) (Rule, error) {
	return c.get[Rule](ctx, "/v1/rules/"+segment(name), opts)
}

// PutRule creates or updates a rule. See IfAbsent and IfMatch.
func (c *Client) PutRule(ctx context.Context, name string, s RuleSpec, opts ...Option) (Rule, error) {
	return c.exchange[Rule](ctx, http.MethodPut, "/v1/rules/"+segment(name), s, opts)
}

// RemoveRule deletes a rule. Sessions that are open stay where they are.
func (c *Client) RemoveRule(ctx context.Context, name string, opts ...Option) error {
	_, err := c.exchange[Nothing](ctx, http.MethodDelete, "/v1/rules/"+segment(name), nil, opts)
	return err
}

// TestRule reports on which engines or nodes a rule's condition holds. It does not store the rule.
func (c *Client) TestRule(ctx context.Context, t RuleTest, opts ...Option) (RuleTested, error) {
	return c.exchange[RuleTested](ctx, http.MethodPost, "/v1/rules/test", t, opts)
}

// AtHost sets the host, and thus the application, for ExplainRoute.
func AtHost(host string) Option { return param("host", host) }

// InGroups sets the user's groups for ExplainRoute.
func InGroups(groups ...string) Option { return param("groups", strings.Join(groups, "\n")) }

// ExplainRoute reports where the responding node's door would place a new session. Given a session ID, it reports where that
// session is and whether it stays there.
func (c *Client) ExplainRoute(ctx context.Context, q RouteQuery, session string, opts ...Option) (Route, error) {
	opts = append(opts, func(r *query) {
		for name, value := range map[string]string{
			"document": q.Document, "user": q.User, "client": q.Client, "path": q.Path, "session": session,
		} {
			if value != "" {
				r.values.Set(name, value)
			}
		}
	})
	return c.get[Route](ctx, "/v1/route", opts)
}
