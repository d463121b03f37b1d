package apps

import (
	"context"
	"fmt"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
	"github.com/ushercluster/usher/cmd/usher/internal/tasks"
)

// This file has what the commands say about an app's script.

// awaitScript follows the run that a deployment has requested, and fails unless that succeeds.
func awaitScript(c *command.Call, name string, done api.Published, remedy string) error {
	fmt.Fprintln(c.Stderr, "running the script of "+output.Printable(name))
	run, err := tasks.Follow(c, done.Run)
	if err != nil {
		return command.ExplainInterrupt(err, "the files are deployed, and the app starts once its script has succeeded",
			"usher app show "+output.ShellQuote(name))
	}
	if run.State == "succeeded" {
		return nil
	}

	// Without an ID, a trial starts nothing. It records the failure, so that rollbacks skip this deployment.
	trials, err := c.Request(func(ctx context.Context) (api.List[api.Trial], error) {
		return c.API.TryApp(ctx, name, api.TrialSpec{Revision: done.At})
	})
	if err != nil {
		return err
	}
	a, err := c.InvokeWith(c.API.App, name)
	if err != nil {
		return err
	}
	out := result{App: name, Revision: done.At, URL: a.URL, OpenTo: a.OpenTo, Nodes: trials.Items, Refresh: a.Refresh}
	if err := c.Print(out, func(*output.Printer) {}); err != nil {
		return err
	}

	users := "the app has no data yet"
	if a.Refresh != nil && !a.Refresh.Served.IsZero() {
		users = "users keep the data of " + output.Time(a.Refresh.Served)
	} else if len(a.Nodes) > 0 && a.Nodes[0].Version != "" {
		users = "the previous version keeps serving"
	}
	return command.Failed(remedy, "%s is deployed, but its script did not succeed: %s; %s", name, run.Error, users)
}

func nextRefresh(r *api.AppRefresh) string {
	switch {
	case r.Paused:
		return "paused"
	case r.Next.IsZero():
		return "never"
	}
	return output.Time(r.Next)
}

func servedData(r *api.AppRefresh) string {
	if r.Served.IsZero() {
		return "none"
	}
	return output.Time(r.Served)
}

func lastRefresh(c *command.Call, r *api.AppRefresh) string {
	text := "none"
	if r.Last != nil {
		text = r.Last.State + " " + c.RelativeTime(r.Last.Ended)
	}
	if r.Waiting {
		text += "; one is waiting"
	} else if r.Running {
		text += "; one is in progress"
	}
	return text
}

// printRefreshes prints a table of the apps that have a script, and what is wrong with them.
func printRefreshes(c *command.Call, o *output.Printer, all ...api.App) {
	var rows [][]string
	var warnings []string
	for _, a := range all {
		r := a.Refresh
		if r == nil {
			continue
		}

		rows = append(rows, []string{a.Name, servedData(r), lastRefresh(c, r), nextRefresh(r), r.Task})
		if r.Last != nil && r.Last.Error != "" {
			warnings = append(warnings, fmt.Sprintf("the last refresh of %s did not succeed: %s", a.Name, r.Last.Error))
		}
		if r.Warning != "" {
			warnings = append(warnings, r.Warning)
		}
	}
	if len(rows) == 0 {
		return
	}

	o.Line("")
	o.Table([]string{"APP", "SERVES DATA OF", "LAST REFRESH", "NEXT REFRESH", "TASK"}, rows)
	o.Warnings(warnings)
}
