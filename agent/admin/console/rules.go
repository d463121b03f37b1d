package console

import (
	"net/url"
	"slices"
	"strconv"
	"strings"

	"github.com/ushercluster/usher/agent/api"
)

// ruleList builds the page that lists the placement rules for sessions and tasks.
func ruleList(v *request) (*pageModel, error) {
	all, err := v.api.Rules(v.ctx(), api.Page(api.MaxPage, ""))
	if err != nil {
		return nil, err
	}
	slices.SortStableFunc(all.Items, func(a, b api.Rule) int { return a.Priority - b.Priority })
	opens := table{
		Title: v.T("New sessions"), Note: v.T("which engines may accept them"), Of: v.T("Rule"),
		Head: []string{v.T("Documents"), v.T("Condition"), v.T("Priority")}, None: v.T("No rules. Any engine may accept any session."),
	}
	runs := table{
		Title: v.T("Tasks"), Note: v.T("which nodes may run them"), Of: v.T("Rule"),
		Head: []string{v.T("Tasks"), v.T("Condition"), v.T("Priority")}, None: v.T("No rules. Any node may run any task."),
	}
	for _, r := range all.Items {
		t := &opens
		if r.Action == api.RuleRuns {
			t = &runs
		}
		t.Rows = append(t.Rows, row{
			Name: r.Name, More: r.Comment,
			Cells: []cell{{Text: r.Resource, Code: true}, {Text: r.Condition, Code: true}, {Text: strconv.Itoa(r.Priority)}},
			Buttons: v.buttons(
				button{Name: v.T("Edit"), Href: at("rules", r.Name, "edit"), Needs: "admin", Class: "quiet"},
				button{Name: v.T("Delete"), Href: at("rules", r.Name, "delete"), Needs: "admin", Class: "quiet"},
			),
		})
	}
	return v.tables(&pageModel{
		Title: v.T("Rules"), Lead: v.T("If several rules match, those with the lowest priority number apply. Open sessions are not moved."),
		Buttons: v.buttons(
			button{Name: v.T("Test routing"), Href: at("route"), Page: true},
			button{Name: v.T("New rule"), Href: at("new-rule"), Needs: "admin", Class: "main"},
		),
	}, opens, runs), nil
}

func ruleDialog(v *request) (*dialog, error) {
	q := &dialog{
		Title: v.T("New rule"), Command: command("usher", "rule", "add", "--resource", "PATTERN", "--condition", "EXPRESSION"),
		Do: v.T("Save"), Try: v.T("Test"), Back: at("rules"),
		Fields: []field{
			{Name: "name", Label: v.T("Name"), Required: true},
			{
				Name: "action", Label: v.T("Controls"), Kind: "select",
				Options: []option{{api.RuleOpens, v.T("which engines accept new sessions")}, {api.RuleRuns, v.T("which nodes run tasks")}},
			},
			{
				Name: "resource", Label: v.T("Applies to documents or tasks"), Value: "*", Code: true, Offer: offerKeys,
				Help: v.T("You can use the wildcards * and ?."),
			},
			{
				Name: "condition", Label: v.T("Condition"), Kind: "area", Hint: "'fast' in node.tags",
				Help: v.T("An expression that the engine or node must satisfy, e.g. 'fast' in node.tags."),
			},
			{Name: "priority", Label: v.T("Priority"), Kind: "number", Value: "100"},
			{Name: "comment", Label: v.T("Comment")},
			{Name: "document", Label: v.T("Document or task to test with"), Offer: offerKeys},
			{Name: "user", Label: v.T("User to test with")},
		},
	}
	name := v.r.PathValue("rule")
	if name == "" {
		return q, nil
	}
	r, err := v.api.Rule(v.ctx(), name)
	if err != nil {
		return nil, err
	}
	q.Title = v.T("Edit the rule %s", name)
	q.Command = command("usher", "rule", "add", name, "--replace", // Repeat every field, because --replace resets any that is omitted.
		"--action", r.Action, "--resource", r.Resource, "--priority", strconv.Itoa(r.Priority),
		"--comment", r.Comment, "--condition", "EXPRESSION")
	q.Fields[0] = field{Name: "etag", Kind: "hidden", Value: r.Etag}
	for i, value := range []string{r.Action, r.Resource, r.Condition, strconv.Itoa(r.Priority), r.Comment} {
		q.Fields[i+1].Value = value
	}
	return q, nil
}

func putRule(v *request, form url.Values) (*pageModel, error) {
	if form.Get("try") != "" {
		return v.tryRule(form)
	}
	priority, err := number(v, form, "priority")
	if err != nil {
		return nil, err
	}
	name, only := v.r.PathValue("rule"), api.IfMatch(form.Get("etag"))
	var was api.Rule
	if name == "" {
		name, only = strings.TrimSpace(form.Get("name")), api.IfAbsent()
	} else if was, err = v.api.Rule(v.ctx(), name); err != nil {
		return nil, err
	}
	_, err = v.api.PutRule(v.ctx(), name, api.RuleSpec{
		Action: form.Get("action"), Resource: form.Get("resource"), Condition: edited(was.Condition, form.Get("condition")),
		Priority: &priority, Comment: form.Get("comment"),
	}, only)
	return redirectTo(at("rules")), err
}

// tryRule previews which engines or nodes a rule would allow, without saving it.
func (v *request) tryRule(form url.Values) (*pageModel, error) {
	test := api.RuleTest{
		Action: form.Get("action"), Resource: form.Get("resource"), Condition: strings.TrimSpace(form.Get("condition")),
		RouteQuery: api.RouteQuery{User: form.Get("user")},
	}
	if test.Document = form.Get("document"); test.Action == api.RuleRuns {
		test.Task, test.Document = test.Document, ""
	}
	got, err := v.api.TestRule(v.ctx(), test)
	if err != nil {
		return nil, err
	}
	q, err := ruleDialog(v)
	if err != nil {
		return nil, err
	}
	var yes, no []string
	for _, e := range got.Engines {
		name := e.Node.Name
		if e.Engine != "" {
			name += "/" + e.Engine.Name()
		}
		switch {
		case e.Error != "":
			q.Preview = append(q.Preview, name+": "+e.Error)
		case e.Allowed:
			yes = append(yes, name)
		default:
			no = append(no, name)
		}
	}
	if !got.Fits {
		q.Preview = append(q.Preview, v.T("The pattern does not match, so this rule would not apply."))
	}
	if len(yes) > 0 {
		q.Preview = append(q.Preview, v.T("Allowed: %s.", v.Some(yes)))
	}
	if len(no) > 0 {
		q.Preview = append(q.Preview, v.T("Not allowed: %s.", v.Some(no)))
	}
	q.refill(form)
	return v.dialogModel(q), nil
}

func deleteRuleDialog(v *request) (*dialog, error) {
	name := v.r.PathValue("rule")
	return &dialog{
		Title:   v.T("Delete the rule %s?", name),
		Text:    []string{v.T("Open sessions are not moved. The remaining rules apply to new sessions.")},
		Command: command("usher", "rule", "remove", name), Do: v.T("Delete"), Danger: true, Back: at("rules"),
	}, nil
}

func deleteRule(v *request, _ url.Values) (*pageModel, error) {
	return redirectTo(at("rules")), v.api.RemoveRule(v.ctx(), v.r.PathValue("rule"))
}

// routePage shows where a new session would be placed, and why.
type routePage struct {
	*view
	Host  string
	Route api.Route
	All   int // total number of engines; Route may list only the first ones
}

func route(v *request) (*pageModel, error) {
	p := &routePage{view: &v.view, Host: v.Query("host")}
	opts := []api.Option{api.Page(pageSize, "")}
	if p.Host != "" {
		opts = append(opts, api.AtHost(p.Host))
	}
	var err error
	query := api.RouteQuery{Document: v.Query("document"), User: v.Query("user"), Client: v.Query("client"), Path: v.Query("path")}
	p.Route, err = v.api.ExplainRoute(v.ctx(), query, "", opts...)
	if err != nil {
		return nil, err
	}
	title := v.T("A new session would be refused")
	for _, e := range p.Route.Engines {
		if e.Verdict == api.RouteChosen {
			title = v.T("A new session would go to %s", e.Node.Name)
		}
	}
	p.All = len(p.Route.Engines) + p.Route.MoreEngines
	lead := v.T("Simulated at the door of %s. No session is opened.", p.Route.Door.Name)
	if p.Route.Refused != "" {
		lead += " " + sentence(p.Route.Refused)
	}
	return &pageModel{
		Title: title, Lead: lead,
		Up: &link{v.T("Rules"), at("rules")}, Parts: []string{"route"}, Data: p,
	}, nil
}

// EngineVerdict returns the badge that shows whether placement selected, considered or excluded an engine.
func (p *routePage) EngineVerdict(e api.RouteEngine) badge {
	switch e.Verdict {
	case api.RouteChosen:
		return badge{"on", "ok", p.T("selected")}
	case api.RouteIn:
		return badge{"", "on", p.T("eligible")}
	}
	return badge{"", "off", p.T("excluded")}
}
