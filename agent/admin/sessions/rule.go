package sessions

import (
	"cmp"
	"fmt"
	"net/http"

	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/excerpt"
	"github.com/ushercluster/usher/fsm"
)

func (h *handlers) ruleRoutes() []rest.Route {
	return []rest.Route{
		rest.ListRoute("/v1/rules", fsm.RoleViewer, "List the rules for placing sessions and running tasks",
			listRules, rest.WithTables(fsm.InRules)),
		rest.ShowRoute("/v1/rules/{name}", fsm.RoleViewer, "Show a rule", showRule, rest.WithTables(fsm.InRules)),
		rest.WriteRoute(http.MethodPut, "/v1/rules/{name}", fsm.KindPutRule, "Create or update a rule", h.putRule, rest.WithCondition),
		rest.WriteRoute(http.MethodDelete, "/v1/rules/{name}", fsm.KindRemoveRule, "Delete a rule; open sessions are not affected",
			removeRule, rest.WithCondition),
		rest.ActionRoute(http.MethodPost, "/v1/rules/test", fsm.RoleViewer,
			"Test which engines a rule allows, or on which nodes a task may run", h.testRule),
		rest.ReadRoute("/v1/route", fsm.RoleViewer, "Explain where this node's door would place a session", h.explainRoute,
			rest.WithFallback, rest.WithQuery("document", "key of the document"), rest.WithQuery("user", "name of the user"),
			rest.WithQuery("groups", "groups of the user, one per line"), rest.WithQuery("client", "address of the client"),
			rest.WithQuery("path", "path of the request"), rest.WithQuery("host", "host of the request, which selects the application"),
			rest.WithQuery("session", "ID of a session that is open"),
			rest.WithQuery("limit", "maximum number of engines, eligible ones first: 1 to 1000; all by default")),
	}
}

const defaultRulePriority = 100

// actionOf converts a rule's action from its API name to the stored value.
func actionOf(word string) fsm.RuleAction {
	if word == api.RuleOpens {
		return fsm.RuleOpen
	}
	return fsm.RuleAction(word)
}

// actionWord is the reverse of actionOf.
func actionWord(a fsm.RuleAction) string { return cmp.Or(string(a), api.RuleOpens) }

func listRules(_ *rest.Call, v fsm.View, w rest.PageRequest) (api.List[api.Rule], error) {
	return rest.ListOf(w, v.Rules(), func(r *fsm.Rule) string { return r.Name }, ruleOf), nil
}

func showRule(c *rest.Call, v fsm.View) (api.Rule, error) {
	return ruleIn(v, c.Request.PathValue("name"))
}

func ruleIn(v fsm.View, name string) (api.Rule, error) {
	row := v.Rule(name)
	if row == nil {
		return api.Rule{}, rest.NotFound("there is no rule %q", excerpt.Of(name, 64))
	}
	return ruleOf(row), nil
}

func ruleOf(r *fsm.Rule) api.Rule {
	return api.Rule{
		Row: rest.RowOf(r.Meta), Name: r.Name, Action: actionWord(r.Action), Resource: r.Resource, Condition: r.Condition,
		Priority: r.Priority,
		Comment:  r.Comment, By: r.By, At: r.At.Time(),
	}
}

// RuleRow converts the definition of a rule to its row.
func RuleRow(name string, in api.RuleSpec) fsm.Rule {
	row := fsm.Rule{
		Name: name, Action: actionOf(in.Action), Resource: in.Resource, Condition: in.Condition, Comment: in.Comment,
		Priority: defaultRulePriority,
	}
	if in.Priority != nil {
		row.Priority = *in.Priority
	}
	return row
}

func (h *handlers) putRule(c *rest.Call, in api.RuleSpec) (api.Rule, error) {
	name := c.Request.PathValue("name")
	if err := h.checkRule(in.Resource, in.Condition); err != nil {
		return api.Rule{}, err
	}
	if _, err := c.Propose(&fsm.PutRule{Rule: RuleRow(name, in), If: c.Condition.Match}); err != nil {
		return api.Rule{}, err
	}
	return ruleIn(c.View, name)
}

// checkRule compiles a rule, so that a typo never reaches a door. The error marks the position of the mistake.
func (h *handlers) checkRule(resource, condition string) error {
	err := h.ValidateRule(resource, condition)
	if err == nil {
		return nil
	}
	if m, ok := err.(interface{ Marked() string }); ok && m.Marked() != "" { //nolint:errorlint // the error is never wrapped
		return rest.Invalid(err.Error(), "correct the condition at the marked position:\n"+m.Marked())
	}

	const page = "docs/reference/sessions.md#conditions"
	return rest.Invalid(err.Error(), "see "+page+" for the syntax of conditions").With(api.Action{Page: page})
}

func removeRule(c *rest.Call, _ api.Nothing) (api.Nothing, error) {
	_, err := c.Propose(&fsm.RemoveRule{Name: c.Request.PathValue("name"), If: c.Condition.Match})
	return api.Nothing{}, err
}

// testRule says for which engines or nodes a rule holds, without storing it.
func (h *handlers) testRule(c *rest.Call, in api.RuleTest) (api.RuleTested, error) {
	v := c.Backend().View()
	if err := completeTest(v, &in); err != nil {
		return api.RuleTested{}, err
	}
	if err := checkTest(in); err != nil {
		return api.RuleTested{}, err
	}
	if !in.InForce() {
		if err := h.checkRule(in.Resource, in.Condition); err != nil {
			return api.RuleTested{}, err
		}
	}
	fits, engines := c.Backend().TestRule(in)
	for i := range engines {
		engines[i].Node = rest.RefOf(v, engines[i].Node.ID)
	}
	return api.RuleTested{Action: in.Action, Fits: fits, Engines: rest.NonNil(engines)}, nil
}

// completeTest fills in the action, resource and condition of a rule test from the stored rule that the test names, if any. It then
// gives an empty action or resource its default.
func completeTest(v fsm.View, in *api.RuleTest) error {
	switch {
	case in.Name != "" && in.Action+in.Resource+in.Condition != "":
		return rest.Invalid("name selects a stored rule, so it cannot be combined with action, resource or condition",
			"give one or the other")
	case in.Name != "":
		row, err := ruleIn(v, in.Name)
		if err != nil {
			return err
		}
		in.Action, in.Resource, in.Condition = row.Action, row.Resource, row.Condition
	}
	in.Action = cmp.Or(in.Action, api.RuleOpens)
	in.Resource = cmp.Or(in.Resource, "*")
	return nil
}

// checkTest refuses contradictory fields.
func checkTest(t api.RuleTest) error {
	request := t.RouteQuery
	request.Document = ""
	switch {
	case t.Action != api.RuleOpens && t.Action != api.RuleRuns:
		return rest.Invalid(fmt.Sprintf("action %q is unknown", excerpt.Of(t.Action, 32)), "use open or run")
	case t.Action == api.RuleOpens && t.Task != "":
		return rest.Invalid("a rule with the action open applies to sessions, not to tasks",
			"leave task out, or test a rule with the action run")
	case t.Action == api.RuleRuns && request != (api.RouteQuery{}):
		return rest.Invalid("a rule with the action run applies to tasks, which have no user", "leave user, client and path out")
	case t.InForce() && (t.Action == api.RuleOpens || t.Task == ""):
		return rest.Invalid("there is no rule to test",
			"specify a rule's name or a condition; with the action run, specify only a task to test all rules")
	}
	return nil
}
