// Package migrate implements usher import, which applies the plans that the packages qlikview and qliksense derive from those
// products' configurations.
package migrate

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/charset"
	"github.com/ushercluster/usher/agent/base/durable"
	"github.com/ushercluster/usher/agent/base/hint"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/files"
	"github.com/ushercluster/usher/cmd/usher/internal/migrate/qlikview"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// Command returns usher import.
func Command(p *command.Program) *cli.Command {
	return &cli.Command{
		Name: "import", Usage: "import the configuration of QlikView or Qlik Sense",
		Subcommands: []*cli.Command{{
			Name: "qlikview", Usage: "import a cluster's configuration from QlikView's web server, or its tasks",
			Description: "Shows the changes and asks for confirmation. Anything that cannot be imported is listed with its line " +
				"number and what to do instead. You can run the import again, for example after more machines have joined. See " +
				"docs/qlik/migration.md.",
			Flags: []cli.Flag{
				command.StringFlag("config", "FILE", "the web server's config.xml"),
				command.StringFlag("cluster", "NAME", "which cluster to import, if the file has several"),
				&cli.StringSliceFlag{Name: "scan", Usage: "`PATH` also list the file shares (\\\\server\\share) mentioned in this file, " +
					"or in the scripts, logs and settings in this directory; may be repeated"},
				command.StringFlag("tasks", "DIR", "instead of --config, import the tasks saved in this directory; they arrive paused"),
				command.StringFlag("zone", "ZONE", "time zone of the tasks' triggers, such as Europe/Berlin"), engineFlag(),
				command.BoolFlag("dry-run", "only show what would be changed"),
				command.YesFlag(),
			},
			Action: p.Action(command.Exactly(0), importQlikView),
		}, importSenseCommand(p)},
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

func importQlikView(c *command.Call) error {
	if c.CLI.IsSet("tasks") {
		return importQlikViewTasks(c)
	}
	file := c.CLI.String("config")
	from, named, err := readQlikView(c, file)
	if err != nil {
		return err
	}
	scanned, err := scanShares(c, c.CLI.StringSlice("scan"))
	if err != nil {
		return err
	}
	shares := []qlikview.Share{}
	for _, v := range named {
		shares = append(shares, qlikview.Share{File: file, Line: v.Line, Path: v.Text})
	}
	shares = append(shares, scanned...)
	now, err := importState(c, from.Authentication.UsesHeader())
	if err != nil {
		return err
	}
	if err := adviseShares(c, shares); err != nil {
		return err
	}
	plan := from.Plan(now)
	out := qlikViewResult{
		File: file, DryRun: c.CLI.Bool("dry-run"), Shares: shares,
		Changes: append([]qlikview.Change{}, plan.Changes...), Missing: append([]qlikview.Missing{}, plan.Missing...),
		Left: append([]qlikview.Left{}, plan.Left...),
	}
	if !out.DryRun && len(out.Changes) > 0 {
		if err := importChanges(c, now.Cluster, out.Changes); err != nil {
			return err
		}
	}
	return c.Print(out, func(o *output.Printer) { printImportResult(o, out) })
}

// readQlikView parses the configuration file and returns the selected cluster and the file shares that the file refers to.
func readQlikView(c *command.Call, path string) (qlikview.Cluster, []qlikview.Value, error) {
	if path == "" {
		return qlikview.Cluster{}, nil, command.Usage(`it is usually in C:\ProgramData\QlikTech\WebServer`, "--config FILE is missing")
	}
	text, err := durable.ReadStart(path, qlikview.MaxSize+1)
	if err != nil {
		return qlikview.Cluster{}, nil, command.Failed("specify a copy of the web server's config.xml", "read configuration: %w", err)
	}
	cfg, err := qlikview.Parse(text)
	if err != nil {
		return qlikview.Cluster{}, nil, command.Failed("nothing was changed; correct the file, or copy it again from the web server",
			"%s: %w", path, err)
	}
	from, err := cfg.Pick(c.CLI.String("cluster"))
	if err != nil {
		return from, nil, command.Usage("select one of them with --cluster", "%s: %w", path, err)
	}
	return from, cfg.Shares, nil
}

// mustBeAdmin returns an error unless the caller is an admin, so that an import does not fail halfway for lack of permission.
func mustBeAdmin(c *command.Call) error {
	who, err := c.Invoke(c.API.Whoami)
	if err != nil {
		return err
	}
	if !fsm.Role(who.Role).Includes(fsm.RoleAdmin) {
		return command.NewFailure(command.ExitDenied, fmt.Errorf("this command requires the role admin, but you have the role %s",
			who.Role), "use "+hint.Local().Privileged+" on a node, or an admin's token")
	}
	return nil
}

// importState fetches the cluster's current configuration. If users is true, it includes the settings that identify users.
func importState(c *command.Call, users bool) (qlikview.State, error) {
	s := qlikview.State{ValidName: peer.ValidName}
	if err := mustBeAdmin(c); err != nil {
		return s, err
	}
	row, err := c.Invoke(c.API.Cluster)
	if err != nil {
		return s, err
	}
	strategy, err := c.InvokeWith(c.API.Setting, qlikview.StrategyKey)
	if err != nil {
		return s, err
	}
	ignoreCase, err := c.InvokeWith(c.API.Setting, qlikview.IgnoreCaseKey)
	if err != nil {
		return s, err
	}
	s.IgnoreCase = ignoreCase.Value
	if users {
		for _, one := range []struct {
			key string
			to  *string
		}{{qlikview.UserSourceKey, &s.UserSource}, {qlikview.UserHeaderKey, &s.UserHeader}} {
			known, err := c.InvokeWith(c.API.Setting, one.key)
			if err != nil {
				return s, err
			}
			*one.to = known.Value
		}
	}
	nodes, err := c.ListAll(c.API.Nodes)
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
func importChanges(c *command.Call, cluster string, all []qlikview.Change) error {
	if !c.CLI.Bool("yes") {
		preview := &output.Printer{}
		printImportTable(preview, all)
		fmt.Fprint(c.Stderr, preview.String())
	}
	if err := c.Confirm("apply these changes to cluster %s", cluster); err != nil {
		return err
	}
	for i, ch := range all {
		if err := c.Do(func(ctx context.Context) error { return importChange(ctx, c, ch) }); err != nil {
			return fmt.Errorf("%d of %s applied (run the command again to continue); %s %s: %w", i, output.Plural(len(all), "change"),
				ch.What, ch.Name, err)
		}
		if c.CLI.String("output") == command.FormatJSON {
			continue // JSON output lists all changes at the end
		}
		if err := c.Print(nil, func(o *output.Printer) {
			o.Line("%s is now %s (was %s)", output.OneLine(ch.What+" "+ch.Name), ch.Then, ch.Now)
		}); err != nil {
			return err
		}
	}
	return nil
}

func importChange(ctx context.Context, c *command.Call, ch qlikview.Change) error {
	var err error
	switch ch.What {
	case qlikview.ChangeName:
		_, err = c.API.RenameCluster(ctx, ch.Then)
	case qlikview.ChangeSetting:
		_, err = c.API.SetSetting(ctx, ch.Name, ch.Then)
	case qlikview.ChangeWeight:
		var weight int
		if weight, err = strconv.Atoi(ch.Then); err == nil {
			_, err = c.API.UpdateNode(ctx, ch.Name, api.NodeUpdate{Weight: &weight})
		}
	}
	return err
}

// printImportResult prints what was changed, or would be.
func printImportResult(o *output.Printer, a qlikViewResult) {
	switch {
	case len(a.Changes) == 0:
		o.Line("nothing is left to change")
	case a.DryRun:
		printImportTable(o, a.Changes)
		o.Line("nothing was changed: this was a dry run")
	}
	if len(a.Missing) > 0 {
		o.Line("\nthese machines are not nodes yet; join each with a token from usher join-token create, then " +
			"run this import again:")
		var rows [][]string
		for _, m := range a.Missing {
			rows = append(rows, []string{strconv.Itoa(m.Line), m.Machine, m.Run})
		}
		o.Table([]string{"LINE", "MACHINE", "RUN THERE"}, rows)
	}
	if len(a.Left) > 0 {
		o.Line("\nnot imported:")
		var rows [][]string
		for _, l := range a.Left {
			rows = append(rows, []string{strconv.Itoa(l.Line), l.Machine, l.What, l.Instead})
		}
		o.Table([]string{"LINE", "MACHINE", "WHAT", "INSTEAD"}, rows)
	}
	printShares(o, a.Shares)
}

func printImportTable(o *output.Printer, all []qlikview.Change) {
	var rows [][]string
	for _, ch := range all {
		rows = append(rows, []string{strconv.Itoa(ch.Line), ch.What, ch.Name, ch.Now, ch.Then})
	}
	o.Table([]string{"LINE", "WHAT", "NAME", "NOW", "THEN"}, rows)
}

// scriptExtensions returns the extensions of the files that are scanned for share paths: load scripts, reload logs and configuration files.
func scriptExtensions() []string {
	return []string{".qvs", ".txt", ".log", ".ini", ".xml", ".config", ".bat", ".cmd", ".ps1", ".vbs"}
}

// scanShares finds share paths in the named files, and in the scripts under the named directories.
func scanShares(c *command.Call, names []string) ([]qlikview.Share, error) {
	var out []qlikview.Share
	for _, name := range names {
		err := filepath.WalkDir(name, func(file string, d fs.DirEntry, err error) error {
			switch {
			case err != nil:
				return files.Unreadable(err)
			case c.Ctx.Err() != nil:
				return c.Ctx.Err()
				// A file that the user named is always scanned. Within a directory, only scripts are.
			case file != name && (!d.Type().IsRegular() || !slices.Contains(scriptExtensions(), strings.ToLower(filepath.Ext(file)))):
				return nil
			case d.IsDir():
				return nil
			}
			found, err := sharesOf(file)
			if err != nil {
				fmt.Fprintf(c.Stderr, "not searched: %s\n", output.Printable(err.Error()))
			}
			out = append(out, found...)
			return nil
		})
		if err != nil {
			return nil, err
		}
	}
	return out, nil
}

// sharesOf returns the distinct share paths that a file mentions.
func sharesOf(name string) ([]qlikview.Share, error) {
	f, err := os.Open(name)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	encoding, err := charset.Detect(f)
	if err != nil {
		return nil, fmt.Errorf("read %s: %w", name, err)
	}
	if _, err := f.Seek(0, io.SeekStart); err != nil {
		return nil, fmt.Errorf("read %s: %w", name, err)
	}
	var out []qlikview.Share
	seen := map[string]bool{}
	lines := bufio.NewReader(encoding.Reader(f))
	for n := 1; ; {
		line, more, err := lines.ReadLine()
		if errors.Is(err, io.EOF) {
			return out, nil
		} else if err != nil {
			return out, fmt.Errorf("read %s: %w", name, err)
		}
		for _, path := range qlikview.SharesIn(string(line)) {
			if key := strings.ToLower(path); !seen[key] {
				seen[key] = true
				out = append(out, qlikview.Share{File: name, Line: n, Path: path})
			}
		}
		if !more {
			n++
		}
	}
}

// adviseShares fills in the library path that should replace each share path.
func adviseShares(c *command.Call, all []qlikview.Share) error {
	if len(all) == 0 {
		return nil
	}
	l, err := c.ListAll(c.API.Libraries)
	if err != nil {
		return err
	}
	var libraries []qlikview.Library
	for _, one := range l.Items {
		folder, same := files.FolderOf(one)
		libraries = append(libraries, qlikview.Library{Name: one.Name, Folder: folder, Same: same})
	}
	for i := range all {
		all[i].Instead = qlikview.InsteadOf(all[i].Path, libraries)
	}
	return nil
}

func printShares(o *output.Printer, all []qlikview.Share) {
	if len(all) == 0 {
		return
	}
	o.Line("\nreferences to file shares:")
	var rows [][]string
	for _, s := range all[:min(len(all), files.MaxListed)] {
		rows = append(rows, []string{s.File, strconv.Itoa(s.Line), s.Path, s.Instead})
	}
	o.Table([]string{"FILE", "LINE", "NAMES", "WRITE INSTEAD"}, rows)
	if more := len(all) - files.MaxListed; more > 0 {
		o.Line("and %d more; --output json lists them all", more)
	}
}
