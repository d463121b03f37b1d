// Package sessions measures how node failures affect users. Each kind of failure is injected once into a new three-node cluster
// with two thousand sessions. A final case kills two nodes, so that the third must serve without a quorum.
package sessions

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/ushercluster/usher/scripts/kit/report"
	"github.com/ushercluster/usher/scripts/lab/history"
	"github.com/ushercluster/usher/scripts/lab/trial"
)

// Name is the name of the subcommand.
const Name = "sessions"

// The kinds of failure, in the order in which they are measured.
const (
	killed   = "killed"
	silent   = "black-holed"
	stopped  = "stopped"
	noQuorum = "no-quorum"
)

func losses() []string { return []string{killed, silent, stopped, noQuorum} }

type options struct {
	trial.Run
	sessions int
	every    time.Duration // interval between a session's requests or messages
	stretch  time.Duration // how long the last node runs without a quorum
	losses   []string
}

func parse(ctx context.Context, args []string, out, progress io.Writer) (options, error) {
	var o options
	var only string
	var err error
	o.Run, err = trial.Parse(ctx, "lab "+Name, args, out, progress, func(f *flag.FlagSet) {
		f.IntVar(&o.sessions, "sessions", 2000, "sessions at the doors, every fifth with a WebSocket")
		f.DurationVar(&o.every, "every", time.Second, "time between two requests of a session, and between two messages on a WebSocket")
		f.DurationVar(&o.stretch, "stretch", 10*time.Minute, "for how long there is no quorum")
		f.StringVar(&only, "losses", strings.Join(losses(), ","), "only these")
	})
	if err != nil {
		return o, err
	}
	for name := range strings.SplitSeq(only, ",") {
		if !slices.Contains(losses(), name) {
			return o, fmt.Errorf("%w: --losses takes %s", report.ErrUsage, strings.Join(losses(), ","))
		}
		o.losses = append(o.losses, name)
	}
	if o.sessions < 15 || o.every < 100*time.Millisecond || o.stretch < time.Second {
		return o, fmt.Errorf("%w: give --sessions of at least 15, --every of at least 100ms, --stretch of at least 1s", report.ErrUsage)
	}
	return o, nil
}

// moved holds the results for one kind of failure.
type moved struct {
	what string
	history.Moved
}

// measurement collects all results.
type measurement struct {
	options
	moved []moved
	kept  *kept // nil: not measured
}

// Run measures and reports. Its error is report.ErrMissed when a goal was not reached.
func Run(ctx context.Context, args []string, out, progress io.Writer) error {
	o, err := parse(ctx, args, out, progress)
	if err != nil {
		return err
	}
	m := &measurement{options: o}
	for _, what := range m.losses {
		if err := m.once(ctx, what); err != nil {
			return fmt.Errorf("%s: %w", what, err)
		}
	}
	return m.Finish(m.facts(), m.tables(), m.goals()...)
}

var errQuorum = errors.New("there is a quorum, or nobody says that there is none")
