// Package apps implements the commands with which an author deploys and examines an app.
package apps

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/cmd/usher/internal/applications"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
)

// Command returns usher app.
func Command(p *command.Program) *cli.Command {
	return &cli.Command{
		Name: "app", Usage: "deploy Shiny, Streamlit and other apps, and read their logs",
		Description: "A token from usher token create NAME --app APP allows all of these commands for one app.",
		Subcommands: []*cli.Command{
			{
				Name: "deploy", Usage: "upload an app, start it on every node, and print its address", ArgsUsage: "DIR",
				Description: "The directory replaces all of the app's files. If the app does not start, or a session fails " +
					"only in the new version, the exit code is 1, and the previous version keeps serving. " +
					"Deploying the same files again restarts the app. For example:\n" +
					"  usher app deploy ./sales\n  usher app deploy ./sales --host apps.example --https    # the cluster's first app",
				Flags: append([]cli.Flag{
					command.StringFlag("name", "APP", "the app's name (default: the directory's)"),
					command.StringFlag("host", "HOST",
						"for the first app: create the library and the application apps, with this host name"),
					command.StringFlag("own-host", "HOST", `serve this app at the root of a host name of its own; "" ends that`),
					command.YesFlag(),
				}, applications.HTTPSFlags()...),
				Action: p.Action(command.Exactly(1), deploy),
			},
			{Name: "list", Usage: "list the apps, and how each node isolates them", Action: p.Action(command.Exactly(0), list)},
			{Name: "show", Usage: "show an app's address, its running versions and its deployments", ArgsUsage: "APP", Action: p.Action(command.Exactly(1), show)},
			{
				Name: "log", Usage: "show the latest output of an app on all nodes", ArgsUsage: "APP",
				Flags: []cli.Flag{
					command.InRange(command.WithDefaultInt(command.IntFlag("lines", "number of lines, up to 1000000"), 100), 1, 1_000_000),
					command.BoolFlag("follow", "keep printing new lines; with --output json, one object on each line"),
				},
				Action: p.Action(command.Exactly(1), log),
			},
			{
				Name: "rollback", Usage: "return to an earlier deployment of an app, and start it", ArgsUsage: "APP",
				Description: "Without --to, this undoes the last deployment, and skips those that have failed. A rollback is itself a " +
					"deployment, so a second one undoes the first, unless that has replaced a failed one.",
				Flags: []cli.Flag{
					command.IntFlag("to", "the deployment's number, as usher app show lists it"),
					command.BoolFlag("data", "with --to: also restore the data that the app had when that deployment was replaced"),
					command.YesFlag(),
				},
				Action: p.Action(command.Exactly(1), rollback),
			},
			{
				Name: "remove", Usage: "delete an app, its data, its secrets and its grants", ArgsUsage: "APP",
				Description: "The libraries keep the past versions of the deleted files for a while; see usher file history.",
				Flags:       []cli.Flag{command.BoolFlag("keep-data", "leave the app's folder in app-data, and its grants"), command.YesFlag()},
				Action:      p.Action(command.Exactly(1), remove),
			},
		},
	}
}

const (
	enableAdvice = "run sudo usher service start --apps there"
	devAdvice    = "development agents run no apps, so try them with usher demo --apps"
)

func areDevAgents(nodes []api.Ref) bool {
	return slices.ContainsFunc(nodes, func(n api.Ref) bool { return slices.Contains(command.DevNames(), n.Name) })
}

func list(c *command.Call) error {
	l, err := c.Invoke(c.API.Apps)
	if err != nil {
		return err
	}
	return c.PrintState(l, l.Meta, func(o *output.Printer) {
		var rows, running, engines [][]string
		var failures []string
		withData := slices.ContainsFunc(l.Items, hasScript)
		for _, a := range l.Items {
			var versions []string
			processes, users, cpu := 0, 0, 0
			for _, n := range a.Nodes {
				processes, users, cpu = processes+n.Processes, users+n.Users, cpu+n.CPUPercent
				if n.Version != "" && !slices.Contains(versions, n.Version) {
					versions = append(versions, n.Version)
				}
			}
			failures = append(failures, failuresOf(a)...)
			// Its own row says enough about an app whose processes are current.
			if slices.ContainsFunc(a.Nodes, hasOutdated) {
				for _, row := range runningRows(c, a, withData) {
					running = append(running, append([]string{a.Name}, row...))
				}
			}

			d := a.Deployments[0]
			rows = append(rows, []string{
				a.Name, strings.Join(versions, " "), fmt.Sprint(processes), fmt.Sprint(users), fmt.Sprint(cpu, "%"),
				c.RelativeTime(d.At), author(d), a.URL, output.Audience(a.OpenTo),
			})
		}
		for _, e := range l.Engines {
			engines = append(engines, []string{output.NodeName(e.Node), e.Isolation})
		}
		o.Table([]string{"APP", "VERSION", "PROCESSES", "USERS", "CPU", "DEPLOYED", "BY", "ADDRESS", "ACCESS"}, rows)
		printRefreshes(c, o, l.Items...)
		o.Line("")
		o.Section(append([]string{"APP"}, runningHead(withData)...), running)
		o.Section([]string{"NODE", "ISOLATION"}, engines)
		if len(l.Without) > 0 {
			o.Line("%s", withoutEngine(l))
		}
		o.Warnings(failures)
		o.Missing(l.Missing)
	})
}

// failuresOf describes what is wrong with an app on each node.
func failuresOf(a api.App) (texts []string) {
	for _, n := range a.Nodes {
		if n.Error != "" {
			texts = append(texts, fmt.Sprintf("%s on %s: %s", a.Name, output.NodeName(n.Node), n.Error))
		}
	}
	return texts
}

func hasOutdated(n api.AppNode) bool {
	return slices.ContainsFunc(n.Running, func(v api.AppVersion) bool { return v.Outdated })
}

func withoutEngine(l api.Apps) string {
	if areDevAgents(l.Without) {
		return devAdvice
	}
	return "no engine for apps is running on " + output.NodeNames(l.Without, ", ") + "; to enable one, " + enableAdvice
}

func log(c *command.Call) error {
	if c.CLI.Bool("follow") {
		return follow(c)
	}
	l, err := readLog(c, c.CLI.Int("lines"))
	if err != nil {
		return err
	}
	return c.Print(l, func(o *output.Printer) {
		for _, line := range l.Items {
			o.Line("%s", logLine(line))
		}
		if len(l.Items) == 0 {
			o.Line("%s has no output yet", c.Arg(0))
		}
		o.Missing(l.Missing)
	})
}

// readLog returns the last lines of an app's log. It reads backward, a page at a time.
func readLog(c *command.Call, lines int) (all api.List[api.DocumentLine], _ error) {
	var pages [][]api.DocumentLine
	var before time.Time
	for lines > 0 {
		size := min(lines, api.MaxPage)
		page, err := c.Request(func(ctx context.Context) (api.List[api.DocumentLine], error) {
			return c.API.AppLog(ctx, c.Arg(0), api.Page(size, ""), api.Before(before))
		})
		if err != nil {
			return all, err
		}

		if before.IsZero() || len(page.Missing) > len(all.Missing) {
			all = page
		}

		pages = append(pages, page.Items)
		if len(page.Items) < size {
			break
		}
		lines, before = lines-size, page.Items[0].Time
	}

	slices.Reverse(pages)
	all.Items = append([]api.DocumentLine{}, slices.Concat(pages...)...)
	return all, nil
}

func logLine(l api.DocumentLine) string {
	return output.Time(l.Time) + " " + output.Printable(output.NodeName(l.Node)+"  "+l.Text)
}

// follow prints the last lines, and then new ones until the command is interrupted.
func follow(c *command.Call) error {
	var seen map[api.Ref]time.Time // by node, because their clocks differ
	var missing []api.Ref
	lines := max(c.CLI.Int("lines"), api.MaxPage)
	err := c.PollUntil(func(*command.Progress) (bool, error) {
		l, err := readLog(c, lines)
		lines = api.MaxPage
		if err != nil {
			return false, err
		}
		if len(l.Missing) > 0 && !slices.Equal(l.Missing, missing) {
			fmt.Fprintf(c.Stderr, "warning: no response from %s\n", output.Printable(output.NodeNames(l.Missing, ", ")))
		}
		missing = l.Missing
		fresh := slices.DeleteFunc(l.Items, func(line api.DocumentLine) bool { return !line.Time.After(seen[line.Node]) })
		skip := 0
		if seen == nil {
			seen, skip = map[api.Ref]time.Time{}, len(fresh)-c.CLI.Int("lines")
		} else if len(fresh) == api.MaxPage {
			fmt.Fprintln(c.Stderr, "warning: the app prints so much that lines may be missing")
		}
		for i, line := range fresh {
			if seen[line.Node] = line.Time; i < skip {
				continue
			} else if c.CLI.String("output") == command.FormatJSON {
				err = c.EmitJSONLine(line)
			} else {
				_, err = fmt.Fprintln(c.Stdout, logLine(line))
			}
		}
		return false, err
	})
	if c.Ctx.Err() != nil { // An interrupt is the regular end.
		return nil
	}
	return err
}
