package main

import (
	"context"
	"fmt"
	"io"
	"os"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/placement/rules"
	"github.com/ushercluster/usher/cmd/usher/internal/migrate/qliksense"
	"github.com/ushercluster/usher/fsm/peer"
)

func (p *program) importSenseCommand() *cli.Command {
	return &cli.Command{
		Name: "qliksense", Usage: "import virtual proxies and load-balancing rules exported from Qlik Sense", ArgsUsage: "FILE...",
		Description: "Shows what would change and what cannot be imported; --yes applies the changes. Each FILE is the repository's " +
			"response to /qrs/virtualproxyconfig/full, /qrs/systemrule/full or /qrs/proxyservice/full. For example:\n" +
			"  usher import qliksense *.json --domain bi.example.com\n" +
			"You can run the import more than once. See docs/migration.md.",
		Flags:  []cli.Flag{stringFlag("domain", "HOST", "host name that users will visit: the default virtual proxy becomes an application at HOST, and one named sales at sales.HOST"), yesFlag()},
		Action: p.action(between(1, maxImportFiles), (*call).importSense),
	}
}

const maxImportFiles = 100

// senseResult is what import qliksense prints as JSON.
type senseResult struct {
	DryRun  bool               `json:"dry_run"` // nothing was changed
	Changes []qliksense.Change `json:"changes"`
	Left    []qliksense.Left   `json:"left"` // items that need manual work or review
}

func (c *call) importSense() error {
	var export qliksense.Export
	for _, path := range c.cli.Args().Slice() {
		if err := addSenseFile(&export, path); err != nil {
			return err
		}
	}
	domain := c.cli.String("domain")
	switch {
	case domain != "" && !peer.ValidName(domain):
		return usage("write it as in --domain bi.example.com", "--domain: %s is not a lowercase host name", domain)
	case domain == "" && export.HasProxies():
		return usage("with --domain bi.example.com the virtual proxy sales becomes an application at sales.bi.example.com", "--domain is missing: the import gives each virtual proxy its own host name")
	}
	now, err := c.senseState()
	if err != nil {
		return err
	}
	now.Domain = domain
	plan := export.Plan(now)
	out := senseResult{DryRun: !c.cli.Bool("yes"), Changes: append([]qliksense.Change{}, plan.Changes...), Left: append([]qliksense.Left{}, plan.Left...)}
	if !out.DryRun {
		for i, ch := range out.Changes {
			if _, err := callGuarded(c, func(ctx context.Context, widen api.Option) (struct{}, error) {
				return struct{}{}, c.senseChange(ctx, ch, widen)
			}); err != nil {
				return fmt.Errorf("%d of %s applied (run the command again to continue); %s %s: %w", i, plural(len(out.Changes), "change"), ch.What, ch.Name, err)
			}
		}
	}
	return c.printResult(out, func(o *printer) { o.printSenseResult(out) })
}

func addSenseFile(export *qliksense.Export, path string) error {
	f, err := os.Open(path)
	if err != nil {
		return failed("specify files that were exported from the Qlik Sense repository", "read export: %w", err)
	}
	defer f.Close()
	text, err := io.ReadAll(io.LimitReader(f, qliksense.MaxSize+1))
	if err != nil {
		return fmt.Errorf("read export: %w", err)
	}
	if err := export.Add(text); err != nil {
		return failed("nothing was changed; docs/migration.md shows how to save the files", "%s: %w", path, err)
	}
	return nil
}

// senseState fetches the cluster's current nodes, applications, rules and providers.
func (c *call) senseState() (qliksense.State, error) {
	s := qliksense.State{
		ValidName: peer.ValidName, CheckRule: rules.Check, Preset: applicationPresets()["qliksense"],
		Applications: map[string]api.ApplicationSpec{}, Rules: map[string]api.RuleSpec{}, Providers: map[string]api.ProviderSpec{},
	}
	if err := c.mustBeAdmin(); err != nil {
		return s, err
	}
	nodes, err := listAll(c, c.api.Nodes)
	if err != nil {
		return s, err
	}
	for _, n := range nodes.Items {
		s.Nodes = append(s.Nodes, qliksense.Node{Name: n.Name, Addresses: []string{n.ClusterAddr, n.Door, n.PublicName}})
	}
	applications, err := listAll(c, c.api.Applications)
	if err != nil {
		return s, err
	}
	for _, a := range applications.Items {
		s.Applications[a.Name] = a.ApplicationSpec
	}
	all, err := listAll(c, c.api.Rules)
	if err != nil {
		return s, err
	}
	for _, r := range all.Items {
		s.Rules[r.Name] = api.RuleSpec{Resource: r.Resource, Condition: r.Condition}
	}
	providers, err := listAll(c, c.api.Providers)
	if err != nil {
		return s, err
	}
	for _, p := range providers.Items {
		s.Providers[p.Name] = p.ProviderSpec
	}
	return s, nil
}

func (c *call) senseChange(ctx context.Context, ch qliksense.Change, widen api.Option) error {
	var err error
	switch {
	case ch.Application != nil:
		_, err = c.api.PutApplication(ctx, ch.Name, *ch.Application, widen)
	case ch.Provider != nil:
		_, err = c.api.PutProvider(ctx, ch.Name, *ch.Provider, api.IfAbsent())
	case ch.Rule != nil:
		_, err = c.api.PutRule(ctx, ch.Name, *ch.Rule, widen)
	}
	return err
}

func (o *printer) printSenseResult(a senseResult) {
	if len(a.Changes) == 0 {
		o.line("nothing is left to change")
	} else {
		var rows [][]string
		for _, ch := range a.Changes {
			rows = append(rows, []string{ch.What, ch.Name, ch.Now, ch.Then})
		}
		o.table([]string{"WHAT", "NAME", "NOW", "THEN"}, rows)
		if a.DryRun {
			o.line("nothing was changed; add --yes to apply these changes")
		} else {
			o.line("%s applied", plural(len(a.Changes), "change"))
		}
	}
	if len(a.Left) == 0 {
		return
	}
	o.line("\nmanual steps:")
	var rows [][]string
	for _, l := range a.Left {
		rows = append(rows, []string{l.Of, l.What, l.Instead})
	}
	o.table([]string{"OF", "WHAT", "DO"}, rows)
}
