// Package detection measures the trade-offs of leader failure detection in the laboratory. It measures the write outage for each
// kind of failure and election timeout, with and without crash detection. It also counts how often a slow leader is needlessly
// replaced, and tests leaders that crash repeatedly.
package detection

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/ushercluster/usher/scripts/lab/trial"
	"github.com/ushercluster/usher/scripts/report"
)

// Name is the name of the subcommand.
const Name = "detection"

// Parts of the measurement, in their order.
const (
	partAlarms = "alarms"
	partLosses = "losses"
	partLoops  = "loops"
)

func parts() []string { return []string{partAlarms, partLosses, partLoops} }

type options struct {
	trial.Run
	timeouts []time.Duration
	repeats  int
	stretch  time.Duration // duration of each false alarm and crash loop test
	parts    []string
}

func parse(ctx context.Context, args []string, out, progress io.Writer) (options, error) {
	var o options
	var timeouts, only string
	var err error
	o.Run, err = trial.Parse(ctx, "lab "+Name, args, out, progress, func(f *flag.FlagSet) {
		f.StringVar(&timeouts, "timeouts", "250ms,400ms,500ms,1s", "comma-separated election timeouts")
		f.IntVar(&o.repeats, "repeats", 3, "number of failures of each kind per cluster")
		f.DurationVar(&o.stretch, "stretch", time.Minute, "duration of each false alarm and crash loop test")
		f.StringVar(&only, "parts", strings.Join(parts(), ","), "only these parts")
	})
	if err != nil {
		return o, err
	}
	for text := range strings.SplitSeq(timeouts, ",") {
		d, err := time.ParseDuration(text)
		if err != nil || d < 50*time.Millisecond || d > time.Minute {
			return o, fmt.Errorf("%w: --timeouts takes durations of 50ms to 1m, such as 250ms,1s", report.ErrUsage)
		}
		o.timeouts = append(o.timeouts, d)
	}
	for part := range strings.SplitSeq(only, ",") {
		if !slices.Contains(parts(), part) {
			return o, fmt.Errorf("%w: --parts takes %s", report.ErrUsage, strings.Join(parts(), ","))
		}
		o.parts = append(o.parts, part)
	}
	if o.repeats < 1 || o.stretch < time.Second {
		return o, fmt.Errorf("%w: give --repeats of at least 1 and --stretch of at least 1s", report.ErrUsage)
	}
	return o, nil
}

func (o options) has(part string) bool { return slices.Contains(o.parts, part) }

// how is one configuration under comparison: an election timeout, with or without crash detection.
type how struct {
	Election time.Duration
	Detects  bool
}

func (h how) String() string {
	return fmt.Sprintf("election timeout %s, detection %s", h.Election, onOff(h.Detects))
}

func onOff(on bool) string {
	if on {
		return "on"
	}
	return "off"
}

// measurement collects all results.
type measurement struct {
	options

	outages []outage
	alarms  []alarm
	loops   []crashes
	acked   int
	unknown int
	wrong   []string // violated guarantees
	skipped []string
}

// Run measures and reports. Its error is report.ErrMissed when a goal was not reached.
func Run(ctx context.Context, args []string, out, progress io.Writer) error {
	o, err := parse(ctx, args, out, progress)
	if err != nil {
		return err
	}
	m := &measurement{options: o}
	if err := m.all(ctx); err != nil {
		return err
	}
	err = m.Finish(m.facts(), m.tables(), m.goals()...)
	if len(m.wrong) > 0 {
		return errors.Join(errors.New("a promise was not kept; the report says which"), err)
	}
	return err
}

func (m *measurement) all(ctx context.Context) error {
	for _, election := range m.timeouts {
		for _, detects := range []bool{true, false} {
			h := how{election, detects}
			if !m.has(partAlarms) && !m.has(partLosses) {
				continue
			}
			err := m.on(ctx, clusterConfig{how: h, nodes: 3, disks: true}, func(c *stage) error {
				if m.has(partAlarms) {
					if err := c.falseAlarms(ctx); err != nil {
						return err
					}
				}
				if m.has(partLosses) {
					return c.losses(ctx)
				}
				return nil
			})
			if err != nil {
				return fmt.Errorf("%s: %w", h, err)
			}
		}
	}
	if !m.has(partLoops) {
		return nil
	}
	for _, same := range []bool{false, true} {
		cfg := clusterConfig{how: how{defaultElection, true}, nodes: 5, named: "-crash-loop"}
		if same {
			cfg.named = "-crash-loop-same"
		}
		if err := m.on(ctx, cfg, func(c *stage) error { return c.crashLoop(ctx, same) }); err != nil {
			return fmt.Errorf("crash loop: %w", err)
		}
	}
	return nil
}

// on starts a cluster, calls do, and checks for lost writes.
func (m *measurement) on(ctx context.Context, cfg clusterConfig, do func(*stage) error) (err error) {
	dir, err := m.Place(cfg.String())
	if err != nil {
		return err
	}
	wrong := len(m.wrong)
	c, err := openCluster(ctx, m, cfg)
	if err != nil {
		return err
	}
	defer func() {
		keep := err != nil || len(m.wrong) > wrong || m.Keep
		if keep {
			err = errors.Join(err, c.w.KeepLogs(dir))
			m.Say("logs: %s", dir)
		}
		err = errors.Join(err, c.close())
		if !keep {
			err = errors.Join(err, os.RemoveAll(dir))
		}
	}()
	if err := do(c); err != nil {
		return err
	}
	return c.finish(ctx)
}

func (m *measurement) fail(format string, args ...any) {
	line := fmt.Sprintf(format, args...)
	m.Say("WRONG: %s", line)
	m.wrong = append(m.wrong, line)
}

func (m *measurement) skip(what string, why error) {
	line := fmt.Sprintf("%s: %v", what, why)
	if !slices.Contains(m.skipped, line) {
		m.Say("SKIPPED: %s", line)
		m.skipped = append(m.skipped, line)
	}
}
