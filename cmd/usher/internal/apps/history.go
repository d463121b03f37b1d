package apps

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
)

// author returns who has made a deployment, with the name of their token.
func author(d api.Deployment) string {
	if d.ByName != "" {
		return d.ByName + " (" + d.By + ")"
	}
	return d.By
}

func hasScript(a api.App) bool { return a.Refresh != nil }

func runningHead(withData bool) []string {
	head := []string{"VERSION", "NODE", "STATE", "PROCESSES", "USERS", "STARTED"}
	if withData {
		head = append(head, "DATA OF")
	}
	return head
}

// runningRows describes the versions of an app that run on each node.
func runningRows(c *command.Call, a api.App, withData bool) (rows [][]string) {
	for _, n := range a.Nodes {
		for _, v := range n.Running {
			state := "current"
			if v.Outdated {
				state = "outdated"
			}

			row := []string{
				v.Version, output.NodeName(n.Node), state, strconv.Itoa(v.Processes), strconv.Itoa(v.Users), c.RelativeTime(v.Started),
			}
			if withData {
				row = append(row, timeOrEmpty(v.Data))
			}
			rows = append(rows, row)
		}
	}
	return rows
}

func timeOrEmpty(t time.Time) string {
	if t.IsZero() {
		return ""
	}
	return output.Time(t)
}

func show(c *command.Call) error {
	a, err := c.InvokeWith(c.API.App, c.Arg(0))
	if err != nil {
		return err
	}
	return c.PrintState(a, a.Meta, func(o *output.Printer) {
		var rows [][]string
		for _, d := range a.Deployments {
			row := []string{"", output.Time(d.At), author(d), cmp.Or(d.Result, "unknown"), timeOrEmpty(d.Data)}
			if d.Number != 0 {
				row[0] = strconv.Itoa(d.Number)
			}
			rows = append(rows, row)
		}
		o.Facts("app", a.Name, "address", a.URL, "access", output.Audience(a.OpenTo))
		o.Line("")
		o.Section(runningHead(hasScript(a)), runningRows(c, a, hasScript(a)))
		o.Table([]string{"NUMBER", "DEPLOYED", "BY", "RESULT", "DATA AS OF"}, rows)
		printRefreshes(c, o, a)
		o.Warnings(failuresOf(a))
		o.Missing(a.Missing)
	})
}

func rollback(c *command.Call) error {
	a, err := c.InvokeWith(c.API.App, c.Arg(0))
	if err != nil {
		return err
	}
	last, list := a.Deployments[0], "usher app show "+output.ShellQuote(a.Name)
	spec := api.RollbackSpec{Revision: last.Revision, To: c.CLI.Int("to"), Data: c.CLI.Bool("data")}
	i := slices.IndexFunc(a.Deployments, func(d api.Deployment) bool { return d.Number == spec.To && d.Number != 0 })
	switch {
	case spec.Data && !c.CLI.IsSet("to"):
		return command.Usage(list+" lists the numbers", "--data needs --to NUMBER")
	case c.CLI.IsSet("to") && i < 0:
		return command.Failed(list+" lists the numbers", "%s has no recorded deployment %d", a.Name, spec.To)
	case spec.Data && a.Deployments[i].Data.IsZero():
		return command.Failed("omit --data", "no data was recorded for deployment %d of %s; that happens when another one replaces it", spec.To, a.Name)
	case spec.Data:
		noteEarlierData(c, a.Deployments, i)
		announceStop(c, a)
		err = c.Confirm("stop %s, and replace its data with that of %s", a.Name, output.Time(a.Deployments[i].Data))
	}
	if err != nil {
		return err
	}
	done, err := c.Guarded(func(ctx context.Context) (api.Published, error) { return c.API.RollBackAppTo(ctx, a.Name, spec, nil) })
	if done.Warning != "" {
		warn(c, done.Warning)
	}
	switch {
	case err != nil:
		return err
	case spec.Data:
		fmt.Fprintf(c.Stderr, "restored the data of deployment %d, with the files that served it; %s lists the data from before\n",
			spec.To, list)
	case spec.To != 0:
		fmt.Fprintf(c.Stderr, "restored the files of deployment %d\n", spec.To)
	case done.Files == 0:
		return command.Failed("deploy the earlier version from your own copy", "the last deployment of %s changed no file's content", a.Name)
	default:
		fmt.Fprintf(c.Stderr, "undid the deployment of %s by %s\n", output.Time(last.At), output.Printable(author(last)))
	}
	if last.Number == 0 { // Another rollback would only return to the files that this one has replaced.
		return start(c, a.Name, done.At, "deploy a working version from your own copy, because a rollback goes back only one step")
	}
	return start(c, a.Name, done.At, "choose another deployment with --to, from those that "+list+" lists")
}

// noteEarlierData points to the data from before a failed deployment, which may have damaged that of all[i].
func noteEarlierData(c *command.Call, all []api.Deployment, i int) {
	if i == 0 {
		return
	}
	if next := all[i-1]; !next.Data.IsZero() && next.Data.Before(all[i].Data) {
		warn(c, fmt.Sprintf("this data is from after the failed deployment %d; --to %[1]d --data restores that from before it", next.Number))
	}
}
