package sessions

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

const maxPriority = 1_000_000

func ruleCommand(p *command.Program) *cli.Command {
	return &cli.Command{
		Name: "rule", Usage: "control where sessions are placed and where tasks run",
		Description: "See docs/reference/sessions.md#conditions for the syntax of conditions.",
		Subcommands: []*cli.Command{
			{
				Name: "add", Usage: "create a rule for new sessions or new runs of tasks", ArgsUsage: "[NAME]",
				Description: "For example:\n  usher rule add --resource 'apps:sales*' --condition 'node.is_central == false'\n  usher rule " +
					"add batch --action run --resource 'nightly*' --condition \"'batch' in node.tags\"\nWithout NAME the rule is named " +
					"after its resource.",
				Flags:  append(ruleFlags(), command.BoolFlag("replace", "change the rule if it exists")),
				Action: p.Action(command.Between(0, 1), ruleAdd),
			},
			{
				Name: "set", Usage: "change single fields of a rule", ArgsUsage: "NAME", Flags: command.WithoutDefaults(ruleFlags()),
				Action: p.Action(command.Exactly(1), ruleSet),
			},
			{Name: "list", Usage: "list the rules in order of precedence", Action: p.Action(command.Exactly(0), ruleList)},
			{Name: "show", Usage: "show one rule", ArgsUsage: "NAME", Action: p.Action(command.Exactly(1), ruleShow)},
			{
				Name: "test", Usage: "show which engines a rule allows, or which nodes may run a task; nothing is changed",
				ArgsUsage: "[NAME]",
				Description: "Give the NAME of a rule, or the --condition of a new one. With only --action run and a --task, all " +
					"existing rules are tested. Exit code 1 if nothing is allowed.",
				Flags: append([]cli.Flag{
					command.StringFlag("action", "ACTION", "without NAME: open or run, as in usher rule add (default open)"),
					command.StringFlag("resource", "PATTERN", "with --condition: documents or tasks that the rule applies to (default *)"),
					command.StringFlag("condition", "EXPRESSION", "condition that an engine or node must meet"),
					command.StringFlag("task", "TASK", "name of the task, for rules with the action run"),
				}, requestFlags()...),
				Action: p.Action(command.Between(0, 1), ruleTest),
			},
			{
				Name: "remove", Usage: "delete a rule", ArgsUsage: "NAME",
				Description: "Open sessions stay where they are.",
				Flags:       []cli.Flag{command.YesFlag()},
				Action:      p.Action(command.Exactly(1), ruleRemove),
			},
		},
	}
}

func ruleFlags() []cli.Flag {
	return []cli.Flag{
		command.StringFlag("action", "ACTION", "open: which engines may take new sessions; run: which nodes may run tasks (default open)"),
		command.WithDefault(command.StringFlag("resource", "PATTERN",
			"documents that the rule applies to, or task names with --action run; * and ? are wildcards"), "*"),
		command.StringFlag("condition", "EXPRESSION", "condition that an engine or node must meet, such as \"'fast' in node.tags\""),
		command.InRange(command.IntFlag("priority", "if several rules apply, those with the lowest number decide (default 100)"), 0, maxPriority),
		command.StringFlag("comment", "TEXT", "reason to record with the change"),
		command.YesFlag(),
	}
}

// applyRuleFlags changes the fields of spec whose flags are given.
func applyRuleFlags(c *command.Call, spec *api.RuleSpec) error {
	c.SetStrings(map[string]*string{
		"action": &spec.Action, "resource": &spec.Resource, "condition": &spec.Condition, "comment": &spec.Comment,
	})
	if c.CLI.IsSet("priority") {
		spec.Priority = new(c.CLI.Int("priority"))
	}
	if strings.TrimSpace(spec.Condition) == "" {
		return command.Usage("add --condition, such as 'node.is_central == false'", "a rule needs a condition")
	}
	return nil
}

func ruleSet(c *command.Call) error {
	rules := command.NewResource(c, "rule", c.API.Rule, c.API.PutRule, c.API.RemoveRule, rulePrint)
	r, err := rules.Fetch()
	if err != nil {
		return err
	}
	spec := api.RuleSpec{Action: r.Action, Resource: r.Resource, Condition: r.Condition, Priority: &r.Priority, Comment: r.Comment}
	return rules.Set(r.Name, r.Etag, spec, applyRuleFlags)
}

func ruleAdd(c *command.Call) error {
	spec := api.RuleSpec{Resource: c.CLI.String("resource")}
	if err := applyRuleFlags(c, &spec); err != nil {
		return err
	}
	names := []string{c.Arg(0)}
	if names[0] == "" {
		if c.CLI.Bool("replace") {
			return command.Usage("usher rule list shows the names", "--replace needs the NAME of a rule")
		}
		names = peer.NamesAfter(spec.Resource, "rule")
	}
	var opts []api.Option
	if !c.CLI.Bool("replace") {
		opts = append(opts, api.IfAbsent())
	}
	for _, name := range names {
		r, err := c.Request(func(ctx context.Context) (api.Rule, error) {
			return c.API.PutRule(ctx, name, spec, opts...)
		})
		switch {
		case err == nil:
			return rulePrint(c, r)
		case !command.IsCode(err, api.CodePrecondition):
			return err
		}
	}
	return command.Failed("change it with --replace, or choose another name", "there is already a rule %s", names[len(names)-1])
}

func ruleList(c *command.Call) error {
	l, err := c.ListAll(c.API.Rules)
	if err != nil {
		return err
	}
	sortRules(l.Items)
	return c.PrintState(l, l.Meta, func(o *output.Printer) {
		var rows [][]string
		for _, r := range l.Items {
			rows = append(rows, []string{r.Name, strconv.Itoa(r.Priority), r.Action, r.Resource, output.OneLine(r.Condition), r.Comment})
		}
		o.Table([]string{"RULE", "PRIORITY", "ACTION", "RESOURCE", "CONDITION", "COMMENT"}, rows)
	})
}

func ruleShow(c *command.Call) error {
	r, err := c.InvokeWith(c.API.Rule, c.Arg(0))
	if err != nil {
		return err
	}
	if r.Action != api.RuleRuns {
		defer warnOfDefault(c, knownApplications(c).KeysInstead(r.Resource), func(key string) string {
			return "usher rule set " + r.Name + " --resource " + key
		})
	}
	return rulePrint(c, r)
}

func rulePrint(c *command.Call, r api.Rule) error {
	return c.PrintState(r, r.Meta, func(o *output.Printer) {
		o.Facts(
			"rule", r.Name,
			"action", r.Action,
			"resource", r.Resource,
			"condition", output.OneLine(r.Condition),
			"priority", strconv.Itoa(r.Priority),
			"comment", r.Comment,
			"by", r.By,
			"changed", c.RelativeTime(r.At),
		)
	})
}

func ruleTest(c *command.Call) error {
	t := api.RuleTest{
		Name: c.Arg(0), Action: c.CLI.String("action"), Resource: c.CLI.String("resource"), Condition: c.CLI.String("condition"),
		Task: c.CLI.String("task"), RouteQuery: routeQuery(c),
	}
	switch {
	case t.Name != "" && t.Action+t.Resource+t.Condition != "":
		return command.Usage("omit one of them",
			"NAME selects a stored rule, so it cannot be combined with --condition, --resource or --action")
	case t.InForce() && t.Action == api.RuleRuns && t.Task == "":
		return command.Usage("specify the NAME of a rule, a --condition, or a --task to test against all rules", "there is nothing to test")
	case t.InForce() && t.Action != api.RuleRuns:
		return command.Usage("usher rule list shows the names", "specify the NAME of a rule, or --condition")
	}
	a, err := c.InvokeWith(c.API.TestRule, t)
	if err != nil {
		return err
	}
	if err := c.Print(a, func(o *output.Printer) { ruleTestPrint(o, t, a) }); err != nil {
		return err
	}
	switch {
	// The command succeeds if the rule does not apply, or if it allows at least one engine.
	case !a.Fits || slices.ContainsFunc(a.Engines, func(e api.RuleTestEngine) bool { return e.Allowed }):
		return nil
	case a.Action == api.RuleRuns:
		return command.Failed("", "no node is allowed: the task would not be run")
	}
	return command.Failed("", "the rule allows no engine: new sessions would be refused")
}

func ruleTestPrint(o *output.Printer, t api.RuleTest, a api.RuleTested) {
	by := "BY THIS RULE"
	if t.InForce() {
		by = "BY THE RULES"
	}
	switch {
	case a.Fits:
	case t.InForce():
		o.Line("No rule applies to this task.")
	case a.Action == api.RuleRuns:
		o.Line("The rule does not apply to this task; if it did:")
	default:
		o.Line("The rule does not apply to this document; if it did:")
	}
	var rows [][]string
	for _, e := range a.Engines {
		holds := "allowed"
		if !e.Allowed {
			holds = "not allowed"
			if e.Rule != "" {
				holds += " by " + e.Rule
			}
			if e.Error != "" {
				holds += ": " + e.Error
			}
		}
		rows = append(rows, []string{output.NodeName(e.Node), e.Engine.Name(), holds})
	}
	o.Table([]string{"NODE", "ENGINE", by}, rows)
}

func ruleRemove(c *command.Call) error {
	r, err := c.InvokeWith(c.API.Rule, c.Arg(0))
	if err != nil {
		return err
	}
	if err := c.Confirm("remove rule %s (resource %s, condition %s)", r.Name, r.Resource, output.OneLine(r.Condition)); err != nil {
		return err
	}
	if err := c.Do(func(ctx context.Context) error { return c.API.RemoveRule(ctx, r.Name) }); err != nil {
		return err
	}
	return c.Print(r, func(o *output.Printer) { o.Line("rule %s is removed", r.Name) })
}

// sortRules sorts rules by precedence, lowest priority number first.
func sortRules(all []api.Rule) {
	slices.SortStableFunc(all, func(a, b api.Rule) int { return cmp.Compare(a.Priority, b.Priority) })
}

func routeCommand(p *command.Program) *cli.Command {
	return &cli.Command{
		Name: "route", Usage: "explain where sessions are placed",
		Subcommands: []*cli.Command{{
			Name: "explain", Usage: "show where a session would be placed, and why each node is eligible, excluded or chosen",
			Description: "Queries the responding node's door without opening a session. With --session, it shows where that session " +
				"is, and why it stays or moves.",
			Flags: append([]cli.Flag{
				command.StringFlag("session", "ID", "ID of an open session, or a prefix of the ID"),
				command.StringFlag("host", "HOST", "host name of the request, which selects the application"),
				command.RepeatedFlag("group", "GROUP", "group of the user, for grants (default: a local user's own groups)"),
			}, requestFlags()...),
			Action: p.Action(command.Exactly(0), routeExplain),
		}},
	}
}

func routeExplain(c *command.Call) error {
	session := c.CLI.String("session")
	if session != "" {
		id, err := sessionID(c, session)
		if err != nil {
			return err
		}
		session = id
	}
	r, err := c.Request(func(ctx context.Context) (api.Route, error) {
		return c.API.ExplainRoute(ctx, routeQuery(c), session, api.AtHost(c.CLI.String("host")),
			api.InGroups(c.CLI.StringSlice("group")...))
	})
	if err != nil {
		return err
	}
	if r.Application == fsm.DefaultApplication && r.Refused != "" {
		defer warnOfDefault(c, knownApplications(c).KeysInstead(r.Document), func(key string) string {
			return "usher route explain --document " + key + c.RepeatFlags("user", "group", "client", "path")
		})
	}
	return c.PrintState(r, r.Meta, func(o *output.Printer) {
		rules := "none applies: every engine is allowed"
		if len(r.Rules) > 0 {
			rules = strings.Join(r.Rules, ", ")
		}
		verdict := r.Verdict
		if r.Refused != "" && !strings.HasPrefix(verdict, "refused") {
			verdict = "refused; if the request were admitted: " + verdict
		}
		o.Facts("door", output.NodeName(r.Door), "site", r.Site, "application", r.Application, "open to", strings.Join(r.Networks, ", "),
			"granted by", r.Grant, "refused", r.Refused, "strategy", r.Strategy, "rules", rules, "moved", moveText(c, r.Moved),
			"verdict", verdict)
		var rows [][]string
		for _, e := range r.Engines {
			rows = append(rows, routeRow(e))
		}
		head := []string{"NODE", "ENGINE", "VERDICT", "WHY", "SESSIONS", "WEIGHT", "SPARE", "SCORE", "LOADED", "LOAD"}
		o.Table(output.WithColumn(head, rows, 2, "SITE", func(i int) string { return r.Engines[i].Site }))
		o.Warnings(r.Warnings)
	})
}

func routeRow(e api.RouteEngine) []string {
	why := e.Reason
	if e.Rule != "" {
		why = "rule " + e.Rule
	}
	if e.Engine == "" {
		return []string{output.NodeName(e.Node), "", e.Verdict, why, "", "", "", "", "", ""}
	}
	return []string{
		output.NodeName(e.Node), e.Engine.Name(), e.Verdict, why, strconv.Itoa(e.Sessions), strconv.Itoa(e.Weight),
		fmt.Sprintf("%d.%d%%", e.Spare/10, e.Spare%10), strconv.FormatInt(e.Score, 10), output.YesNo(e.Loaded), output.Load(e.Usage),
	}
}

// requestFlags returns the flags that describe a hypothetical request.
func requestFlags() []cli.Flag {
	return []cli.Flag{
		command.AppFlag("the requested app"),
		command.StringFlag("document", "DOCUMENT", "key of the requested document, as APPLICATION:NAME"),
		command.StringFlag("user", "USER", "name of the user"),
		command.StringFlag("client", "ADDRESS", "address that the request comes from"),
		command.StringFlag("path", "PATH", "path of the request"),
	}
}

func routeQuery(c *command.Call) api.RouteQuery {
	return api.RouteQuery{
		Document: c.CLI.String("document"), User: c.CLI.String("user"), Client: c.CLI.String("client"), Path: c.CLI.String("path"),
	}
}
