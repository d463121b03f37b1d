package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
)

// unhealthy returns the error with which usher status --check exits, or nil. votersOnly and nodes are the flags --voters and --nodes.
func unhealthy(s api.Status, votersOnly bool, nodes int) error {
	const next = "usher status shows the details"
	voters := fmt.Sprintf("%d of %d voters reachable", s.Servers.Reachable, s.Servers.Voters)
	switch {
	// A node believes in its central node for a moment after that has gone, and gossip notices failures later still.
	case (!s.Quorum || s.Stale) && s.Servers.Reachable > s.Servers.Voters/2:
		return command.NewFailure(command.ExitNoQuorum, errors.New("no quorum: this node has no contact with a central node"), next)
	case !s.Quorum || s.Stale:
		return command.NewFailure(command.ExitNoQuorum, errors.New("no quorum: "+voters), next)
	case s.Counts.NodesAlive < nodes:
		return command.Failed("usher members shows them", "only %d of the expected %d nodes are alive", s.Counts.NodesAlive, nodes)
	case votersOnly && s.Servers.Reachable < s.Servers.Voters:
		return command.Failed(next, "only %s", voters)
	case votersOnly && s.Servers.BrokenLinks > 0:
		return command.Failed("usher central show names them", "some voters cannot reach each other")
	case votersOnly && s.Servers.Awaiting > 0:
		return command.Failed("a node gets its vote when it has caught up", "the cluster is waiting for %s",
			output.Plural(s.Servers.Awaiting, "more voter"))
	case votersOnly:
		return nil
	}

	var critical []string
	for _, w := range s.Alarms {
		if w.Severity == api.SeverityCritical && w.Acknowledged == nil && w.Silenced == nil {
			critical = append(critical, w.Text)
		}
	}
	if len(critical) > 0 {
		return command.Failed("usher warning list says what to do", "%s: %s", output.Plural(len(critical), "critical warning"),
			strings.Join(critical, "; "))
	}
	return nil
}

// checkHealth implements usher status --check and --wait.
func checkHealth(c *command.Call) error {
	s, err := awaitHealth(c)
	if s.Node.ID == "" {
		return err
	}

	printErr := c.Print(s, func(o *output.Printer) {
		if err == nil {
			o.Line("healthy; voters: %s", votersText(s.Servers))
		}
	})
	return cmp.Or(err, printErr)
}

// awaitHealth asks until the cluster is healthy or --wait has elapsed. It returns the last status, which is empty if there was none.
func awaitHealth(c *command.Call) (api.Status, error) {
	g := c.NewProgress()
	defer g.Done()

	wait := c.CLI.Duration("wait")
	timer := time.NewTimer(wait)
	defer timer.Stop()
	for {
		s, err := c.Request(func(ctx context.Context) (api.Status, error) {
			if wait > 0 { // An agent that hangs must not prolong the wait by --timeout.
				var cancel context.CancelFunc
				ctx, cancel = context.WithTimeout(ctx, max(min(wait, 5*time.Second), 2*time.Second))
				defer cancel()
			}
			return c.API.Status(ctx)
		})
		if err == nil {
			err = unhealthy(s, c.CLI.Bool("voters"), c.CLI.Int("nodes"))
		}

		// Waiting helps neither a caller without access nor one who has interrupted the command.
		if err == nil || wait == 0 || c.Explain(err).Code == command.ExitDenied || c.Ctx.Err() != nil {
			return s, err
		}
		g.Show("waiting: %v", err)

		select {
		case <-timer.C:
			return s, err
		case <-c.Ctx.Done():
			return s, c.Ctx.Err()
		case <-time.After(c.Poll / 5):
		}
		if errors.Is(err, api.ErrUnreachable) {
			c.Reconnect()
		}
	}
}

// enginesText says how many engines are healthy, and how many of the others pass their probes but fail their users.
func enginesText(c api.Counts) string {
	text := fmt.Sprintf("%d of %d healthy", c.EnginesHealthy-c.EnginesFailing, c.Engines)
	if c.EnginesFailing > 0 {
		text += fmt.Sprintf(", %d failing", c.EnginesFailing)
	}
	return text
}

// votersText says how many voters are reachable, and how many of them may fail.
func votersText(s api.Servers) string {
	text := fmt.Sprintf("%d of %d reachable", s.Reachable, s.Voters)
	if s.BrokenLinks > 0 {
		text += ", with " + output.Plural(s.BrokenLinks, "broken link")
	}
	return text
}
