package main

import (
	"cmp"
	"context"
	"slices"
	"strconv"
	"strings"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm/peer"
)

const maxPriority = 1_000_000

func (p *program) ruleCommand() *cli.Command {
	return &cli.Command{
		Name: "rule", Usage: "control where sessions are placed and where tasks run",
		Description: "See docs/rules.md for the syntax of conditions.",
		Subcommands: []*cli.Command{
			{
				Name: "add", Usage: "create a rule for new sessions or new runs of tasks", ArgsUsage: "[NAME]",
				Description: "For example:\n  usher rule add --resource 'App_*' --condition 'node.is_central == false'\n  usher rule add batch --action run --resource 'nightly*' --condition \"'batch' in node.tags\"\nWithout NAME the rule is named after its resource.",
				Flags: []cli.Flag{
					stringFlag("action", "ACTION", "open: which engines may take new sessions; run: which nodes may run tasks (default open)"),
					withDefault(stringFlag("resource", "PATTERN", "documents that the rule applies to, or task names with --action run; * and ? are wildcards"), "*"),
					stringFlag("condition", "EXPRESSION", "condition that an engine or node must meet, such as \"'fast' in node.tags\""),
					inRange(intFlag("priority", "if several rules apply, those with the lowest number decide (default 100)"), 0, maxPriority),
					stringFlag("comment", "TEXT", "reason to record with the change"),
					boolFlag("replace", "change the rule if it exists"),
					yesFlag(),
				},
				Action: p.action(between(0, 1), (*call).ruleAdd),
			},
			{Name: "list", Usage: "list the rules in order of precedence", Action: p.action(exactly(0), (*call).ruleList)},
			{Name: "show", Usage: "show one rule", ArgsUsage: "NAME", Action: p.action(exactly(1), (*call).ruleShow)},
			{
				Name: "test", Usage: "show which engines a rule allows, or which nodes may run a task; nothing is changed", ArgsUsage: "[NAME]",
				Description: "Give the NAME of a rule, or the --condition of a new one. With only --action run and a --task, all existing rules are tested. Exit code 1 if nothing is allowed.",
				Flags: append([]cli.Flag{
					stringFlag("action", "ACTION", "without NAME: open or run, as in usher rule add (default open)"),
					stringFlag("resource", "PATTERN", "with --condition: documents or tasks that the rule applies to (default *)"),
					stringFlag("condition", "EXPRESSION", "condition that an engine or node must meet"),
					stringFlag("task", "TASK", "name of the task, for rules with the action run"),
				}, requestFlags()...),
				Action: p.action(between(0, 1), (*call).ruleTest),
			},
			{
				Name: "remove", Usage: "delete a rule", ArgsUsage: "NAME",
				Description: "Open sessions stay where they are.",
				Flags:       []cli.Flag{yesFlag()},
				Action:      p.action(exactly(1), (*call).ruleRemove),
			},
		},
	}
}

func (c *call) ruleAdd() error {
	spec := api.RuleSpec{
		Action: c.cli.String("action"), Resource: c.cli.String("resource"), Condition: c.cli.String("condition"), Comment: c.cli.String("comment"),
	}
	if strings.TrimSpace(spec.Condition) == "" {
		return usage("add --condition, such as 'node.is_central == false'", "a rule needs a condition")
	}
	if c.cli.IsSet("priority") {
		n := c.cli.Int("priority")
		spec.Priority = &n
	}
	names := []string{c.arg(0)}
	if names[0] == "" {
		if c.cli.Bool("replace") {
			return usage("usher rule list shows the names", "--replace needs the NAME of a rule")
		}
		names = peer.NamesAfter(spec.Resource, "rule")
	}
	var opts []api.Option
	if !c.cli.Bool("replace") {
		opts = append(opts, api.IfAbsent())
	}
	for _, name := range names {
		r, err := callGuarded(c, func(ctx context.Context, widen api.Option) (api.Rule, error) {
			return c.api.PutRule(ctx, name, spec, append(opts, widen)...)
		})
		switch {
		case err == nil:
			return c.rulePrint(r)
		case !isCode(err, api.CodePrecondition):
			return err
		}
	}
	return failed("change it with --replace, or choose another name", "there is already a rule %s", names[len(names)-1])
}

func (c *call) ruleList() error {
	l, err := listAll(c, c.api.Rules)
	if err != nil {
		return err
	}
	sortRules(l.Items)
	return c.printState(l, l.Meta, func(o *printer) {
		var rows [][]string
		for _, r := range l.Items {
			rows = append(rows, []string{r.Name, strconv.Itoa(r.Priority), r.Action, r.Resource, oneLine(r.Condition), r.Comment})
		}
		o.table([]string{"RULE", "PRIORITY", "ACTION", "RESOURCE", "CONDITION", "COMMENT"}, rows)
	})
}

func oneLine(s string) string { return strings.Join(strings.Fields(s), " ") }

func (c *call) ruleShow() error {
	r, err := invokeWith(c, c.api.Rule, c.arg(0))
	if err != nil {
		return err
	}
	return c.rulePrint(r)
}

func (c *call) rulePrint(r api.Rule) error {
	return c.printState(r, r.Meta, func(o *printer) {
		o.facts(
			"rule", r.Name,
			"action", r.Action,
			"resource", r.Resource,
			"condition", oneLine(r.Condition),
			"priority", strconv.Itoa(r.Priority),
			"comment", r.Comment,
			"by", r.By,
			"changed", c.relativeTime(r.At),
		)
	})
}

func (c *call) ruleTest() error {
	t := api.RuleTest{
		Name: c.arg(0), Action: c.cli.String("action"), Resource: c.cli.String("resource"), Condition: c.cli.String("condition"),
		Task: c.cli.String("task"), RouteQuery: c.routeQuery(),
	}
	switch {
	case t.Name != "" && t.Action+t.Resource+t.Condition != "":
		return usage("omit one of them", "NAME selects a stored rule, so it cannot be combined with --condition, --resource or --action")
	case t.InForce() && t.Action == api.RuleRuns && t.Task == "":
		return usage("specify the NAME of a rule, a --condition, or a --task to test against all rules", "there is nothing to test")
	case t.InForce() && t.Action != api.RuleRuns:
		return usage("usher rule list shows the names", "specify the NAME of a rule, or --condition")
	}
	a, err := invokeWith(c, c.api.TestRule, t)
	if err != nil {
		return err
	}
	if err := c.printResult(a, func(o *printer) { ruleTestPrint(o, t, a) }); err != nil {
		return err
	}
	switch {
	case !a.Fits || slices.ContainsFunc(a.Engines, func(e api.RuleTestEngine) bool { return e.Allowed }):
		return nil
	case a.Action == api.RuleRuns:
		return failed("", "no node is allowed: the task would not be run")
	}
	return failed("", "the rule allows no engine: new sessions would be refused")
}

func ruleTestPrint(o *printer, t api.RuleTest, a api.RuleTested) {
	by := "BY THIS RULE"
	if t.InForce() {
		by = "BY THE RULES"
	}
	switch {
	case a.Fits:
	case t.InForce():
		o.line("No rule applies to this task.")
	case a.Action == api.RuleRuns:
		o.line("The rule does not apply to this task; if it did:")
	default:
		o.line("The rule does not apply to this document; if it did:")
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
		rows = append(rows, []string{nodeName(e.Node), e.Engine.Name(), holds})
	}
	o.table([]string{"NODE", "ENGINE", by}, rows)
}

func (c *call) ruleRemove() error {
	r, err := invokeWith(c, c.api.Rule, c.arg(0))
	if err != nil {
		return err
	}
	if err := c.confirm("remove rule %s (resource %s, condition %s)", r.Name, r.Resource, oneLine(r.Condition)); err != nil {
		return err
	}
	_, err = callGuarded(c, func(ctx context.Context, widen api.Option) (struct{}, error) {
		return struct{}{}, c.api.RemoveRule(ctx, r.Name, widen)
	})
	if err != nil {
		return err
	}
	return c.printResult(r, func(o *printer) { o.line("rule %s is removed", r.Name) })
}

// sortRules sorts rules by precedence, lowest priority number first.
func sortRules(all []api.Rule) {
	slices.SortStableFunc(all, func(a, b api.Rule) int { return cmp.Compare(a.Priority, b.Priority) })
}
