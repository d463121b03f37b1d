package api

import (
	"context"
	"net/http"
	"strings"
	"time"

	"github.com/ushercluster/usher/fsm/peer"
)

// What a rule is about.
const (
	RuleOpens = "open" // which engines may take the new sessions of some documents
	RuleRuns  = "run"  // which nodes may run some tasks
)

// RuleSpec is what an operator says of a rule: the body of PUT /v1/rules/{name}.
type RuleSpec struct {
	Action    string `json:"action,omitempty"`   // open (default): which engines take new sessions; run: which nodes run tasks
	Resource  string `json:"resource"`           // pattern of documents' keys, or of tasks' names, with * and ?
	Condition string `json:"condition"`          // on an engine or a node, in the language of expr-lang/expr
	Priority  *int   `json:"priority,omitempty"` // the lowest number that fits decides; default 100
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

// OnlyRow says that the document changes with its etag alone.
func (Rule) OnlyRow() {}

// RuleTest is the body of POST /v1/rules/test: a rule, stored or not, and a request. With
// Name the action, the resource and the condition are those of the stored rule. A rule with the
// action run is asked about a task, and the document is what that reloads; with neither Name nor
// Condition all those in force are.
type RuleTest struct {
	Name      string `json:"name,omitempty"`
	Action    string `json:"action,omitempty"`   // open (default) or run
	Task      string `json:"task,omitempty"`     // name, with action run
	Resource  string `json:"resource,omitempty"` // default *
	Condition string `json:"condition,omitempty"`
	RouteQuery
}

// InForce reports whether the rules in force are asked, not one.
func (t RuleTest) InForce() bool { return t.Name == "" && t.Condition == "" }

// RuleTested is the answer: whether the rule is for that document or task, and on which engines
// its condition holds.
type RuleTested struct {
	Meta
	Action  string           `json:"action"` // of the rule: open or run
	Fits    bool             `json:"fits"`   // the resource fits the document or the task
	Engines []RuleTestEngine `json:"engines"`
}

// RuleTestEngine is what a condition says of one engine, or of a node for a task that needs none.
type RuleTestEngine struct {
	Engine  peer.EngineID `json:"engine,omitempty"`
	Node    Ref           `json:"node"`
	Allowed bool          `json:"allowed"`
	Rule    string        `json:"rule,omitempty"`  // that does not allow it, when those in force are asked
	Error   string        `json:"error,omitempty"` // why it could not be evaluated
}

// RouteQuery is a request for which a way is looked for; empty fields are nobody and
// nothing.
type RouteQuery struct {
	Document string `json:"document,omitempty"`
	User     string `json:"user,omitempty"`
	Client   string `json:"client,omitempty"` // address
	Path     string `json:"path,omitempty"`
}

// What becomes of an engine when a way is explained.
const (
	RouteChosen = "chosen" // the session is there, or it is the best of those that may take it
	RouteIn     = "in"     // it may take the session
	RouteOut    = "out"    // it may not, for Reason
)

// Route says where a door would send a session, and why.
type Route struct {
	Meta
	Door    Ref    `json:"door"` // the node whose door was asked; another may know newer loads
	Session string `json:"session,omitempty"`
	Moved   *Move  `json:"moved,omitempty"` // of that session

	Application string `json:"application"`

	Strategy string `json:"strategy"`
	RouteQuery
	Networks []string      `json:"networks,omitempty"` // from which users may come; none: from all
	Grant    string        `json:"grant,omitempty"`    // that lets the user in, where the application has grants
	Refused  string        `json:"refused,omitempty"`  // why no grant does, and which one would
	Rules    []string      `json:"rules"`              // that decide on the document; none: every engine is allowed
	Verdict  string        `json:"verdict"`
	Engines  []RouteEngine `json:"engines"`

	MoreEngines int `json:"more_engines,omitempty"` // that Page has left out
}

// RouteEngine is one engine on the way, or a node without one.
type RouteEngine struct {
	Engine   peer.EngineID `json:"engine,omitempty"`
	Node     Ref           `json:"node"`
	Verdict  string        `json:"verdict"` // chosen, in or out
	Eligible bool          `json:"-"`
	Reason   string        `json:"reason,omitempty"` // why it is out, such as engine-full, or rule
	Rule     string        `json:"rule,omitempty"`   // with reason rule
	Sessions int           `json:"sessions"`         // as this door counts them
	Weight   int           `json:"weight"`
	Spare    int           `json:"spare_permille"` // 1000 minus the load
	Score    int64         `json:"score"`          // by the strategy; less is better
	Loaded   bool          `json:"loaded"`         // it holds the document, and its machine has memory to spare
	Usage    Usage         `json:"usage,omitzero"`
}

// RouteView is what a door knows of a way.
type RouteView struct {
	Application string // "" is the default one
	Strategy    string
	Rules       []string
	Engines     []RouteEngine // those that may take the session first, the best at the top
	Documents   []string      // that the path names, as grants have them
}

// Rules lists the rules, by name.
func (c *Client) Rules(ctx context.Context, opts ...Option) (List[Rule], error) {
	return get[List[Rule]](ctx, c, "/v1/rules", opts)
}

// Rule is one rule.
func (c *Client) Rule(ctx context.Context, name string, opts ...Option) (Rule, error) {
	return get[Rule](ctx, c, "/v1/rules/"+segment(name), opts)
}

// PutRule makes or changes a rule; see IfAbsent and IfMatch.
func (c *Client) PutRule(ctx context.Context, name string, s RuleSpec, opts ...Option) (Rule, error) {
	return exchange[Rule](ctx, c, http.MethodPut, "/v1/rules/"+segment(name), s, opts)
}

// RemoveRule deletes a rule. Sessions that are open stay where they are.
func (c *Client) RemoveRule(ctx context.Context, name string, opts ...Option) error {
	_, err := exchange[Nothing](ctx, c, http.MethodDelete, "/v1/rules/"+segment(name), nil, opts)
	return err
}

// TestRule says on which engines or nodes a rule holds, without storing it.
func (c *Client) TestRule(ctx context.Context, t RuleTest, opts ...Option) (RuleTested, error) {
	return exchange[RuleTested](ctx, c, http.MethodPost, "/v1/rules/test", t, opts)
}

// AtHost names the host that a request for a way is for, and with it the application.
func AtHost(host string) Option { return param("host", host) }

// InGroups names the groups of the user whom a request for a way is for.
func InGroups(groups ...string) Option { return param("groups", strings.Join(groups, "\n")) }

// ExplainRoute says where the door of the node that is asked would send a session; with
// an ID, where that session is and stays.
func (c *Client) ExplainRoute(ctx context.Context, q RouteQuery, session string, opts ...Option) (Route, error) {
	opts = append(opts, func(r *query) {
		for name, value := range map[string]string{"document": q.Document, "user": q.User, "client": q.Client, "path": q.Path, "session": session} {
			if value != "" {
				r.values.Set(name, value)
			}
		}
	})
	return get[Route](ctx, c, "/v1/route", opts)
}
