package migrate

import (
	"context"
	"fmt"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/durable"
	"github.com/ushercluster/usher/agent/engine/presets"
	"github.com/ushercluster/usher/agent/placement/rules"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/migrate/qliksense"
	"github.com/ushercluster/usher/cmd/usher/internal/migrate/tasklist"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
	"github.com/ushercluster/usher/fsm/peer"
)

func importSenseCommand(p *command.Program) *cli.Command {
	return &cli.Command{
		Name: "qliksense", Usage: "import virtual proxies, load-balancing rules and tasks exported from Qlik Sense", ArgsUsage: "FILE...",
		Description: "Shows what would change and what cannot be imported; --yes applies the changes. Each FILE is the repository's " +
			"response to /qrs/TYPE/full, where TYPE is virtualproxyconfig, systemrule, proxyservice, servernodeconfiguration, " +
			"reloadtask, externalprogramtask, schemaevent or compositeevent. Tasks arrive paused. For example:\n" +
			"  usher import qliksense *.json --domain bi.example.com\n" +
			"You can run the import more than once. See docs/qlik/migration.md.",
		Flags: []cli.Flag{
			command.StringFlag("domain", "HOST",
				"host name that users will visit: the default virtual proxy becomes an application at HOST, and one named "+
					"sales at sales.HOST"), engineFlag(), command.YesFlag(),
		},
		Action: p.Action(command.Between(1, maxImportFiles), importSense),
	}
}

const maxImportFiles = 100

// senseResult is what import qliksense prints as JSON.
type senseResult struct {
	DryRun  bool               `json:"dry_run"` // nothing was changed
	Changes []qliksense.Change `json:"changes"`
	Tasks   []tasklist.Change  `json:"tasks,omitempty"`
	Left    []tasklist.Left    `json:"left"` // items that need manual work or review
}

func importSense(c *command.Call) error {
	var export qliksense.Export
	for _, path := range c.CLI.Args().Slice() {
		if err := addSenseFile(&export, path); err != nil {
			return err
		}
	}
	domain := c.CLI.String("domain")
	switch {
	case domain != "" && !peer.ValidName(domain):
		return command.Usage("write it as in --domain bi.example.com", "--domain: %s is not a lowercase host name", domain)
	case domain == "" && export.HasProxies():
		return command.Usage("with --domain bi.example.com the virtual proxy sales becomes an application at sales.bi.example.com",
			"--domain is missing: the import gives each virtual proxy its own host name")
	}
	now, err := senseState(c)
	if err != nil {
		return err
	}
	now.Domain = domain
	plan := export.Plan(now)
	tasks, left, err := planTasks(c, export.Tasks(c.Now()))
	if err != nil {
		return err
	}
	out := senseResult{
		DryRun: !c.CLI.Bool("yes"), Changes: append([]qliksense.Change{}, plan.Changes...), Tasks: tasks, Left: []tasklist.Left{},
	}
	for _, l := range plan.Left {
		out.Left = append(out.Left, tasklist.Left(l))
	}
	if len(tasks) > 0 {
		out.Left = append(out.Left, qliksense.ReloadNodes(), qliksense.Impersonation())
	}
	out.Left = append(out.Left, left...)
	if !out.DryRun {
		for i, ch := range out.Changes {
			if err := c.Do(func(ctx context.Context) error { return senseChange(ctx, c, ch) }); err != nil {
				return fmt.Errorf("%d of %s applied (run the command again to continue); %s %s: %w", i,
					output.Plural(len(out.Changes), "change"), ch.What, ch.Name, err)
			}
		}
		if err := createTasks(c, tasks); err != nil {
			return err
		}
	}
	return c.Print(out, func(o *output.Printer) { printSenseResult(o, out) })
}

func addSenseFile(export *qliksense.Export, path string) error {
	text, err := durable.ReadStart(path, qliksense.MaxSize+1)
	if err != nil {
		return command.Failed("specify files that were exported from the Qlik Sense repository", "read export: %w", err)
	}
	if err := export.Add(text); err != nil {
		return command.Failed("nothing was changed; docs/qlik/migration.md shows how to save the files", "%s: %w", path, err)
	}
	return nil
}

// senseState fetches the cluster's current nodes, applications, rules and providers.
func senseState(c *command.Call) (qliksense.State, error) {
	s := qliksense.State{
		ValidName: peer.ValidName, CheckRule: rules.Check, Preset: presets.All()["qliksense"],
		Applications: map[string]api.ApplicationSpec{}, Rules: map[string]api.RuleSpec{}, Providers: map[string]api.ProviderSpec{},
	}
	if err := mustBeAdmin(c); err != nil {
		return s, err
	}
	nodes, err := c.ListAll(c.API.Nodes)
	if err != nil {
		return s, err
	}
	for _, n := range nodes.Items {
		s.Nodes = append(s.Nodes, qliksense.Node{Name: n.Name, Addresses: []string{n.ClusterAddr, n.Door, n.PublicName}})
	}
	applications, err := c.ListAll(c.API.Applications)
	if err != nil {
		return s, err
	}
	for _, a := range applications.Items {
		s.Applications[a.Name] = a.ApplicationSpec
	}
	all, err := c.ListAll(c.API.Rules)
	if err != nil {
		return s, err
	}
	for _, r := range all.Items {
		s.Rules[r.Name] = api.RuleSpec{Resource: r.Resource, Condition: r.Condition}
	}
	providers, err := c.ListAll(c.API.Providers)
	if err != nil {
		return s, err
	}
	for _, p := range providers.Items {
		s.Providers[p.Name] = p.ProviderSpec
	}
	return s, nil
}

func senseChange(ctx context.Context, c *command.Call, ch qliksense.Change) error {
	var err error
	switch {
	case ch.Application != nil:
		_, err = c.API.PutApplication(ctx, ch.Name, *ch.Application)
	case ch.Provider != nil:
		_, err = c.API.PutProvider(ctx, ch.Name, *ch.Provider, api.IfAbsent())
	case ch.Rule != nil:
		_, err = c.API.PutRule(ctx, ch.Name, *ch.Rule)
	}
	return err
}

func printSenseResult(o *output.Printer, a senseResult) {
	var rows [][]string
	for _, ch := range a.Changes {
		rows = append(rows, []string{ch.What, ch.Name, ch.Now, ch.Then})
	}
	printPlan(o, append(rows, taskRows(a.Tasks)...), a.Left, a.DryRun, "add --yes")
}

// printPlan prints the changes and the manual steps. toApply says how to turn a dry run into a real one.
func printPlan(o *output.Printer, changes [][]string, left []tasklist.Left, dryRun bool, toApply string) {
	if len(changes) == 0 {
		o.Line("nothing is left to change")
	} else {
		o.Table([]string{"WHAT", "NAME", "NOW", "THEN"}, changes)
		if dryRun {
			o.Line("nothing was changed; %s to apply these changes", toApply)
		} else {
			o.Line("%s applied", output.Plural(len(changes), "change"))
		}
	}
	if len(left) == 0 {
		return
	}
	o.Line("\nmanual steps:")
	var rows [][]string
	for _, l := range left {
		rows = append(rows, []string{l.Of, l.What, l.Instead})
	}
	o.Table([]string{"OF", "WHAT", "DO"}, rows)
}
