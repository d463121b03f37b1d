package main

import (
	"context"
	"fmt"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/api"
)

func (p *program) warningCommand() *cli.Command {
	return &cli.Command{
		Name: "warning", Usage: "list, acknowledge and silence warnings",
		Subcommands: []*cli.Command{
			{Name: "list", Usage: "list all warnings, including acknowledged ones", Action: p.action(exactly(0), (*call).warningList)},
			{
				Name: "acknowledge", Usage: "mark a warning as seen", ArgsUsage: "WARNING",
				Description: "Use this for warnings about past events, such as a failed task run. usher status hides the warning " +
					"until the event happens again. Other warnings clear automatically when their cause is fixed. For example:\n" +
					"  usher warning acknowledge task_failed/nightly --note 'the source was down'",
				Flags:  []cli.Flag{stringFlag("note", "TEXT", "note to record with the acknowledgment")},
				Action: p.action(exactly(1), (*call).warningAcknowledge),
			},
			{
				Name: "silence", Usage: "hide a warning from everyone for a period, or until it clears", ArgsUsage: "WARNING",
				Description: "For example:\n  usher warning silence node_failed/n3 --for 2d --reason 'moving to another rack'\n" +
					"usher warning list still shows the warning. Prometheus is not affected, so silence its alert in " +
					"Alertmanager.",
				Flags: []cli.Flag{
					stringFlag("for", "AGE", "how long, such as 8h or 2d, at most 90d (default: until the warning clears)"),
					stringFlag("reason", "TEXT", "reason to show to other administrators"), boolFlag("end", "end the silence and show the warning again"),
				},
				Action: p.action(exactly(1), (*call).warningSilence),
			},
			{
				Name: "test", Usage: "raise a test alert to check that notifications arrive",
				Description: "During the test, usher status shows a warning and the metric usher_agent_alarm_test is 1 on all nodes. " +
					"See docs/monitoring.md for the alerting rule.",
				Flags:  []cli.Flag{durationInRange(durationFlag("for", "how long, at most 1h (default 10m)"), time.Hour), boolFlag("end", "end the test")},
				Action: p.action(exactly(0), (*call).warningTest),
			},
		},
	}
}

func (c *call) warningList() error {
	l, err := listAll(c, c.api.Warnings)
	if err != nil {
		return err
	}
	return c.printState(l, l.Meta, func(o *printer) {
		if len(l.Items) == 0 {
			o.line("nothing needs attention")
			return
		}
		var rows [][]string
		for _, w := range l.Items {
			seen := ""
			if a := w.Acknowledged; a != nil {
				seen = fmt.Sprintf("%s, %s ago", a.By, formatDuration(c.now().Sub(a.At)))
			}
			rows = append(rows, []string{w.ID, w.Severity, seen, c.silenceText(w.Silenced), w.String()})
		}
		o.table([]string{"WARNING", "SEVERITY", "ACKNOWLEDGED", "SILENT", "WHAT"}, rows)
	})
}

func (c *call) warningAcknowledge() error {
	w, err := callAPI(c, func(ctx context.Context) (api.Warning, error) {
		return c.api.AcknowledgeWarning(ctx, api.AcknowledgeWarning{ID: c.arg(0), Note: c.cli.String("note")})
	})
	if err != nil {
		return err
	}
	return c.printResult(w, func(o *printer) { o.line("acknowledged: %s", w.Text) })
}

// silenceText describes how long a warning stays silenced. It returns "" if the warning is not silenced.
func (c *call) silenceText(s *api.Silence) string {
	switch {
	case s == nil:
		return ""
	case s.Until.IsZero():
		return "until it clears"
	}
	return "for " + formatDuration(s.Until.Sub(c.now()).Round(time.Minute))
}

func (c *call) warningSilence() error {
	in := api.SilenceWarning{ID: c.arg(0), Reason: c.cli.String("reason"), End: c.cli.Bool("end")}
	if text := c.cli.String("for"); text != "" {
		age, err := parseAge("for", text)
		if err != nil {
			return err
		}
		in.For = api.Duration(age)
	}
	w, err := invokeWith(c, c.api.SilenceWarning, in)
	if err != nil {
		return err
	}
	return c.printResult(w, func(o *printer) {
		if w.Silenced == nil {
			o.line("%s is shown again", w.ID)
			return
		}
		o.line("silent %s: %s", c.silenceText(w.Silenced), w.Text)
	})
}

func (c *call) warningTest() error {
	t, err := callAPI(c, func(ctx context.Context) (api.AlarmTest, error) {
		return c.api.TestAlarm(ctx, api.TestAlarm{For: api.Duration(c.cli.Duration("for")), End: c.cli.Bool("end")})
	})
	if err != nil {
		return err
	}
	return c.printResult(t, func(o *printer) {
		if t.Until.IsZero() {
			o.line("the test has ended")
			return
		}
		o.line("a test alert is active until %s; notifications should arrive within a few minutes", formatTime(t.Until))
		if r := t.MetricsRead; r != nil {
			o.line("the metrics of %s were last scraped %s, from %s", nodeName(t.Node), c.relativeTime(r.At), r.From)
			return
		}
		o.line("warning: the metrics of %s have not been scraped since it started; next: see docs/monitoring.md to set up Prometheus", nodeName(t.Node))
	})
}
