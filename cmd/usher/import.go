package main

import (
	"context"
	"fmt"
	"io"
	"os"
	"strconv"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/cmd/usher/internal/migrate/qlikview"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

func (p *program) importCommand() *cli.Command {
	return &cli.Command{
		Name: "import", Usage: "import the configuration of QlikView or Qlik Sense",
		Subcommands: []*cli.Command{{
			Name: "qlikview", Usage: "import a cluster's name, strategy, weights and authentication from QlikView's web server",
			Description: "Shows the changes and asks for confirmation. Anything that cannot be imported is listed with its line " +
				"number and what to do instead. You can run the import again, for example after more machines have joined. See " +
				"docs/migration.md.",
			Flags: []cli.Flag{
				stringFlag("config", "FILE", "the web server's config.xml"),
				stringFlag("cluster", "NAME", "which cluster to import, if the file has several"),
				&cli.StringSliceFlag{Name: "scan", Usage: "`PATH` also list the file shares (\\\\server\\share) mentioned in this file, " +
					"or in the scripts, logs and settings in this directory; may be repeated"},
				boolFlag("dry-run", "only show what would be changed"),
				yesFlag(),
			},
			Action: p.action(exactly(0), (*call).importQlikView),
		}, p.importSenseCommand()},
	}
}

// qlikViewResult is what import prints as JSON.
type qlikViewResult struct {
	File    string             `json:"file"`
	DryRun  bool               `json:"dry_run"` // nothing was changed
	Changes []qlikview.Change  `json:"changes"`
	Missing []qlikview.Missing `json:"missing"` // machines that have not joined the cluster yet
	Left    []qlikview.Left    `json:"left"`    // settings that were not imported
	Shares  []qlikview.Share   `json:"shares"`  // file shares that the files refer to
}

func (c *call) importQlikView() error {
	file := c.cli.String("config")
	from, named, err := c.readQlikView(file)
	if err != nil {
		return err
	}
	scanned, err := c.scanShares(c.cli.StringSlice("scan"))
	if err != nil {
		return err
	}
	shares := []qlikview.Share{}
	for _, v := range named {
		shares = append(shares, qlikview.Share{File: file, Line: v.Line, Path: v.Text})
	}
	shares = append(shares, scanned...)
	now, err := c.importState(from.Authentication.UsesHeader())
	if err != nil {
		return err
	}
	if err := c.adviseShares(shares); err != nil {
		return err
	}
	plan := from.Plan(now)
	out := qlikViewResult{
		File: file, DryRun: c.cli.Bool("dry-run"), Shares: shares,
		Changes: append([]qlikview.Change{}, plan.Changes...), Missing: append([]qlikview.Missing{}, plan.Missing...), Left: append([]qlikview.Left{}, plan.Left...),
	}
	if !out.DryRun && len(out.Changes) > 0 {
		if err := c.importChanges(now.Cluster, out.Changes); err != nil {
			return err
		}
	}
	return c.printResult(out, func(o *printer) { o.importResult(out) })
}

// readQlikView parses the configuration file and returns the selected cluster and the file shares that the file refers to.
func (c *call) readQlikView(path string) (qlikview.Cluster, []qlikview.Value, error) {
	if path == "" {
		return qlikview.Cluster{}, nil, usage(`it is usually in C:\ProgramData\QlikTech\WebServer`, "--config FILE is missing")
	}
	f, err := os.Open(path)
	if err != nil {
		return qlikview.Cluster{}, nil, failed("specify a copy of the web server's config.xml", "read configuration: %w", err)
	}
	defer f.Close()
	text, err := io.ReadAll(io.LimitReader(f, qlikview.MaxSize+1))
	if err != nil {
		return qlikview.Cluster{}, nil, fmt.Errorf("read configuration: %w", err)
	}
	cfg, err := qlikview.Parse(text)
	if err != nil {
		return qlikview.Cluster{}, nil, failed("nothing was changed; correct the file, or copy it again from the web server", "%s: %w", path, err)
	}
	from, err := cfg.Pick(c.cli.String("cluster"))
	if err != nil {
		return from, nil, usage("select one of them with --cluster", "%s: %w", path, err)
	}
	return from, cfg.Shares, nil
}

// mustBeAdmin returns an error unless the caller is an admin, so that an import does not fail halfway for lack of permission.
func (c *call) mustBeAdmin() error {
	who, err := invoke(c, c.api.Whoami)
	if err != nil {
		return err
	}
	if !fsm.Role(who.Role).Includes(fsm.RoleAdmin) {
		return newFailure(exitDenied, fmt.Errorf("this command requires the role admin, but you have the role %s", who.Role), "use sudo on a node, or an admin's token")
	}
	return nil
}

// importState fetches the cluster's current configuration. If users is true, it includes the settings that identify users.
func (c *call) importState(users bool) (qlikview.State, error) {
	s := qlikview.State{ValidName: peer.ValidName}
	if err := c.mustBeAdmin(); err != nil {
		return s, err
	}
	row, err := invoke(c, c.api.Cluster)
	if err != nil {
		return s, err
	}
	strategy, err := invokeWith(c, c.api.Setting, qlikview.StrategyKey)
	if err != nil {
		return s, err
	}
	if row.FeatureLevel >= fsm.LevelOf(&fsm.SetSetting{Key: qlikview.IgnoreCaseKey, Value: "true"}) {
		known, err := invokeWith(c, c.api.Setting, qlikview.IgnoreCaseKey)
		if err != nil {
			return s, err
		}
		s.IgnoreCase = known.Value
	}
	if users {
		for _, one := range []struct {
			key string
			to  *string
		}{{qlikview.UserSourceKey, &s.UserSource}, {qlikview.UserHeaderKey, &s.UserHeader}} {
			known, err := invokeWith(c, c.api.Setting, one.key)
			if err != nil {
				return s, err
			}
			*one.to = known.Value
		}
	}
	nodes, err := listAll(c, c.api.Nodes)
	if err != nil {
		return s, err
	}
	s.Cluster, s.Strategy = row.Name, strategy.Value
	for _, n := range nodes.Items {
		s.Nodes = append(s.Nodes, qlikview.Node{Name: n.Name, Addresses: []string{n.ClusterAddr, n.Door, n.PublicName}, Weight: n.Weight})
		if s.Contact == "" || n.Self { // prefer the responding node, which is known to be up
			s.Contact = n.ClusterAddr
		}
	}
	return s, nil
}

// importChanges asks for confirmation, and then applies the changes one by one.
func (c *call) importChanges(cluster string, all []qlikview.Change) error {
	if !c.cli.Bool("yes") {
		preview := &printer{}
		preview.importTable(all)
		fmt.Fprint(c.stderr, preview.String())
	}
	if err := c.confirm("apply these changes to cluster %s", cluster); err != nil {
		return err
	}
	for i, ch := range all {
		if _, err := callAPI(c, func(ctx context.Context) (struct{}, error) { return struct{}{}, c.importChange(ctx, ch) }); err != nil {
			return fmt.Errorf("%d of %s applied (run the command again to continue); %s %s: %w", i, plural(len(all), "change"), ch.What, ch.Name, err)
		}
		if c.cli.String("output") == formatJSON {
			continue // JSON output lists all changes at the end
		}
		if err := c.printResult(nil, func(o *printer) { o.line("%s is now %s (was %s)", oneLine(ch.What+" "+ch.Name), ch.Then, ch.Now) }); err != nil {
			return err
		}
	}
	return nil
}

func (c *call) importChange(ctx context.Context, ch qlikview.Change) error {
	var err error
	switch ch.What {
	case qlikview.ChangeName:
		_, err = c.api.RenameCluster(ctx, ch.Then)
	case qlikview.ChangeSetting:
		_, err = c.api.SetSetting(ctx, ch.Name, ch.Then)
	case qlikview.ChangeWeight:
		var weight int
		if weight, err = strconv.Atoi(ch.Then); err == nil {
			_, err = c.api.UpdateNode(ctx, ch.Name, api.NodeUpdate{Weight: &weight})
		}
	}
	return err
}

// importResult prints what was changed, or would be.
func (o *printer) importResult(a qlikViewResult) {
	switch {
	case len(a.Changes) == 0:
		o.line("nothing is left to change")
	case a.DryRun:
		o.importTable(a.Changes)
		o.line("nothing was changed: this was a dry run")
	}
	if len(a.Missing) > 0 {
		o.line("\nthese machines are not nodes yet; create a token with usher join-token create --quiet > join.token, join them, then " +
			"run this import again:")
		var rows [][]string
		for _, m := range a.Missing {
			rows = append(rows, []string{strconv.Itoa(m.Line), m.Machine, m.Run})
		}
		o.table([]string{"LINE", "MACHINE", "RUN THERE"}, rows)
	}
	if len(a.Left) > 0 {
		o.line("\nnot imported:")
		var rows [][]string
		for _, l := range a.Left {
			rows = append(rows, []string{strconv.Itoa(l.Line), l.Machine, l.What, l.Instead})
		}
		o.table([]string{"LINE", "MACHINE", "WHAT", "INSTEAD"}, rows)
	}
	o.shares(a.Shares)
}

func (o *printer) importTable(all []qlikview.Change) {
	var rows [][]string
	for _, ch := range all {
		rows = append(rows, []string{strconv.Itoa(ch.Line), ch.What, ch.Name, ch.Now, ch.Then})
	}
	o.table([]string{"LINE", "WHAT", "NAME", "NOW", "THEN"}, rows)
}
