package cluster

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
)

func warningCommand(p *command.Program) *cli.Command {
	return &cli.Command{
		Name: "warning", Usage: "list, acknowledge, silence and deliver warnings",
		Subcommands: []*cli.Command{
			{Name: "list", Usage: "list all warnings, including acknowledged ones", Action: p.Action(command.Exactly(0), warningList)},
			{
				Name: "acknowledge", Usage: "mark a warning as seen", ArgsUsage: "WARNING",
				Description: "Use this for warnings about past events, such as a failed task run. usher status hides the warning " +
					"until the event happens again. Other warnings clear automatically when their cause is fixed. For example:\n" +
					"  usher warning acknowledge task_failed/nightly --note 'the source was down'",
				Flags:  []cli.Flag{command.StringFlag("note", "TEXT", "note to record with the acknowledgment")},
				Action: p.Action(command.Exactly(1), warningAcknowledge),
			},
			{
				Name: "silence", Usage: "hide a warning from everyone for a period, or until it clears", ArgsUsage: "WARNING",
				Description: "For example:\n  usher warning silence node_failed/n3 --for 2d --reason 'moving to another rack'\n" +
					"usher warning list still shows the warning. Receivers are not notified of it, and its metric usher_warning is 0. " +
					"With --for, you can silence a warning before it appears.",
				Flags: []cli.Flag{
					command.StringFlag("for", "AGE", "how long, such as 8h or 2d, at most 90d (default: until the warning clears)"),
					command.StringFlag("reason", "TEXT", "reason to show to other administrators"),
					command.BoolFlag("end", "end the silence and show the warning again"),
				},
				Action: p.Action(command.Exactly(1), warningSilence),
			},
			{
				Name: "test", Usage: "raise a test warning to check that notifications arrive",
				Description: "During the test, usher status shows a warning and the metric usher_agent_alarm_test is 1 on all nodes. " +
					"Every receiver is notified, whatever its filters. The command waits up to ten seconds to report the deliveries. " +
					"It fails if no receiver was reached, or if there is none and the node's metrics have not been scraped. " +
					"If only some were reached, the exit code is 6.",
				Flags: []cli.Flag{command.DurationInRange(command.DurationFlag("for", "how long, at most 1h (default 10m)"),
					time.Hour), command.BoolFlag("end", "end the test")},
				Action: p.Action(command.Exactly(0), warningTest),
			},
			receiverCommand(p),
		},
	}
}

func warningList(c *command.Call) error {
	l, err := c.ListAll(c.API.Warnings)
	if err != nil {
		return err
	}
	return c.PrintState(l, l.Meta, func(o *output.Printer) {
		// JSON omits the idle silences, because programs take each item for a warning that exists.
		status, _ := c.API.Status(c.Ctx) // The warnings are useful without them.
		all := slices.Concat(l.Items, status.IdleSilences)
		if len(all) == 0 {
			o.Line("nothing needs attention")
			return
		}

		var rows [][]string
		for _, w := range all {
			seen := ""
			if a := w.Acknowledged; a != nil {
				seen = fmt.Sprintf("%s, %s ago", a.By, output.Duration(c.Now().Sub(a.At)))
			}
			rows = append(rows, []string{w.ID, w.Severity, seen, silenceText(c, w.Silenced), w.String()})
		}
		o.Table([]string{"WARNING", "SEVERITY", "ACKNOWLEDGED", "SILENT", "WHAT"}, rows)
	})
}

func warningAcknowledge(c *command.Call) error {
	w, err := c.Request(func(ctx context.Context) (api.Warning, error) {
		return c.API.AcknowledgeWarning(ctx, api.AcknowledgeWarning{ID: c.Arg(0), Note: c.CLI.String("note")})
	})
	if err != nil {
		return err
	}
	return c.Print(w, func(o *output.Printer) { o.Line("acknowledged: %s", w.Text) })
}

// silenceText describes how long a warning stays silenced. It returns "" if the warning is not silenced.
func silenceText(c *command.Call, s *api.Silence) string {
	switch {
	case s == nil:
		return ""
	case s.Until.IsZero():
		return "until it clears"
	}
	return "for " + output.Duration(s.Until.Sub(c.Now()).Round(time.Minute))
}

func warningSilence(c *command.Call) error {
	in := api.SilenceWarning{ID: c.Arg(0), Reason: c.CLI.String("reason"), End: c.CLI.Bool("end")}
	if text := c.CLI.String("for"); text != "" {
		age, err := command.ParseAge("for", text)
		if err != nil {
			return err
		}
		in.For = api.Duration(age)
	}
	w, err := c.InvokeWith(c.API.SilenceWarning, in)
	if err != nil {
		return err
	}
	return c.Print(w, func(o *output.Printer) {
		if w.Silenced == nil {
			o.Line("%s is shown again", w.ID)
			return
		}
		o.Line("silent %s: %s", silenceText(c, w.Silenced), w.Text)
	})
}

func warningTest(c *command.Call) error {
	t, err := c.Request(func(ctx context.Context) (api.AlarmTest, error) {
		return c.API.TestAlarm(ctx, api.TestAlarm{For: api.Duration(c.CLI.Duration("for")), End: c.CLI.Bool("end")})
	})
	if err != nil {
		return err
	}
	err = c.Print(t, func(o *output.Printer) {
		if t.Until.IsZero() {
			o.Line("the test has ended")
			return
		}
		o.Line("a test warning is active until %s; notifications should arrive within a few minutes", output.Time(t.Until))
		for _, d := range t.Deliveries() {
			if d.Delivered {
				o.Line("accepted by %s", d.Receiver)
			} else {
				o.Line("warning: not delivered to %s: %s; the central node keeps trying", d.Receiver, d.Failure)
			}
		}
		if r := t.MetricsRead; r != nil {
			o.Line("the metrics of %s were last scraped %s, from %s", output.NodeName(t.Node), c.RelativeTime(r.At), r.From)
		} else if len(t.Deliveries()) == 0 { // A cluster with receivers may have no Prometheus.
			o.Line("warning: the metrics of %s have not been scraped since it started; next: see docs/operate/monitoring.md#prometheus",
				output.NodeName(t.Node))
		}
	})

	const follow = "run usher warning receiver list to follow the attempts"
	all := t.Deliveries()
	failed := slices.DeleteFunc(slices.Clone(all), func(d api.Delivery) bool { return d.Delivered })
	switch {
	case err != nil, t.Until.IsZero():
		return err
	case len(failed) > 0 && len(failed) < len(all):
		missed := fmt.Errorf("the test warning has not reached %d of %d receivers", len(failed), len(all))
		return command.NewFailure(command.ExitIncomplete, missed, follow)
	case len(failed) > 0:
		return command.Failed(follow, "the test warning has reached no receiver")
	case len(all) == 0 && t.MetricsRead == nil:
		return command.Failed("add one with usher warning receiver add",
			"the test warning has reached nobody, because there is no receiver")
	}
	return nil
}
