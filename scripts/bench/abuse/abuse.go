//go:build linux

// Package abuse measures how abusive clients affect the door's honest users.
//
// For each kind of abuse it starts a new agent with the built-in engine. Honest users send requests on a fixed schedule, regardless
// of the responses. Latency is measured from the time a request was due, so a stall shows in every request that it delays. The
// honest users, the abusers and the control's CPU burner are child processes of this program:
//
//	honest users --.
//	               +--> agent (door, built-in engine)
//	abusers -------'
//
//	phases: warm-up | alone | abuse | after | control
//
// Unlike real attackers, these abusers share the agent's machine. To separate that effect, the control phase runs a process that
// only burns as much CPU time as the abusers used. The 99th percentile during the abuse is compared with the larger of those in the
// alone and control phases.
//
// A crowd, which is an abuse by many connections, uses an engine with precomputed responses. It is evaluated while all its
// connections are open; ramp-up and ramp-down are reported separately.
//
// A run fails if the 99th percentile more than doubles, resident memory grows by more than 200 MiB, an honest request fails, or the
// abuse did not actually take place.
package abuse

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/ushercluster/usher/scripts/kit/report"
)

// options configures the driver and its experiments.
type options struct {
	usher    string        // path of the binary
	time     time.Duration // duration of each phase
	warmUp   time.Duration
	count    int     // slow clients, or starved streams
	users    int     // number of honest users
	rate     float64 // total honest requests per second
	cpu      float64 // fraction of one core that the abusers may use
	strength float64 // multiplies the rates of abuse
}

// Run runs the benchmark, or one of its child processes if args is "honest TASK", "abusers TASK", "burner TASK" or "engine
// ADDRESS".
func Run(ctx context.Context, args []string, out, progress io.Writer) error {
	if len(args) == 2 {
		switch args[0] {
		case "honest":
			return runHonest(args[1], os.Stdin, out)
		case "abusers":
			return runAbusers(args[1], os.Stdin, out)
		case "engine":
			return runEngine(ctx, args[1])
		case "burner":
			return burn(args[1], os.Stdin)
		}
	}
	d := &driver{}
	var only string
	var err error
	d.Run, err = report.Parse(ctx, "abuse", args, out, progress, func(f *flag.FlagSet) {
		f.StringVar(&only, "only", "*", "comma-separated kinds of abuse; * is a wildcard")
		f.DurationVar(&d.time, "for", 20*time.Second, "how long each phase takes")
		f.DurationVar(&d.warmUp, "warm-up", 3*time.Second, "unmeasured time before the first phase")
		f.IntVar(&d.count, "count", 1000, "number of slow clients or starved streams")
		f.IntVar(&d.users, "users", 50, "honest users, each with a connection and a session")
		f.Float64Var(&d.rate, "rate", 500, "total honest requests per second")
		f.Float64Var(&d.cpu, "cpu", 0.25, "fraction of one core that the abusers may use")
		f.Float64Var(&d.strength, "strength", 1, "multiplier for the rate of abuse")
	})
	if err != nil {
		return err
	}
	if d.kinds, err = choose(only); err != nil {
		return err
	}
	if d.time < time.Second || d.count < 1 || d.users < 1 || !(d.rate > 0) || !(d.cpu > 0) || !(d.strength > 0) {
		return fmt.Errorf("%w: give --for of at least 1s, and numbers above 0", report.ErrUsage)
	}
	d.usher = d.Binary
	if d.dir, err = os.MkdirTemp("", "usher-abuse-"); err != nil {
		return fmt.Errorf("make a directory: %w", err)
	}
	all, err := d.all(ctx)
	if err := errors.Join(err, os.RemoveAll(d.dir)); err != nil {
		return err
	}
	return d.Finish([]string{
		"one agent for each kind of abuse; the built-in engine, or one with fixed responses for a crowd",
		fmt.Sprintf("%d honest users, %.0f requests a second, sent when they are due; phases of %s", d.users, d.rate, d.time),
		fmt.Sprintf("abusers use at most %.0f %% of one core; the control burns the same CPU time", 100*d.cpu),
		"ratio: the 99th percentile during the abuse, divided by the larger of alone and control",
	}, tables(all), goals(all)...)
}

// choose returns the kinds that match one of the comma-separated patterns.
func choose(only string) ([]kind, error) {
	var out []kind
	for _, k := range kinds {
		if slices.ContainsFunc(strings.Split(only, ","), func(pattern string) bool { is, _ := path.Match(pattern, k.Name); return is }) {
			out = append(out, k)
		}
	}
	if len(out) == 0 {
		return nil, fmt.Errorf("%w: there is no abuse called %s", report.ErrUsage, only)
	}
	return out, nil
}

// kind describes one way to abuse the door, and its intensity.
type kind struct {
	Name string
	What string // description for the report
	TLS  bool   // whether the door uses TLS
	H2   bool
	Many int     // each connection's share of --count; if 0, the constant few sets the number of connections
	Rate float64 // actions per second over all connections
	Act  string  // the unit of Rate, such as "frames"
	Hold bool    // the abuse consists of holding resources, not of a high rate
	From int     // number of source addresses; 0 means one

	Crowd bool // --count counts connections, each with Many streams; separate limits apply
}

// few is the number of connections that a flood uses.
const few = 20

// streamsEach is the number of streams per HTTP/2 connection, which is the door's limit.
const streamsEach = 100

// kinds lists all kinds of abuse. Those that hold resources ramp up slowly, so that their start is not itself a flood of large
// responses or handshakes.
var kinds = [...]kind{
	{Name: "rapid-reset", What: "requests that are reset once the door has started on them",
		TLS: true, H2: true, Rate: 2000, Act: "resets"},
	{Name: "continuation", What: "endless headers in CONTINUATION frames", TLS: true, H2: true, Rate: 20000, Act: "frames"},
	{Name: "header-bomb", What: "200 KiB of headers", TLS: true, H2: true, Rate: 200, Act: "heads"},
	{Name: "hpack-bomb", What: "16 KiB of headers that decompress to 60 MiB", TLS: true, H2: true, Rate: 500, Act: "heads"},
	{Name: "ping", What: "PING frames", TLS: true, H2: true, Rate: 20000, Act: "frames"},
	{Name: "ping-deaf", What: "PING frames whose replies are never read", TLS: true, H2: true, Rate: 20000, Act: "frames"},
	{Name: "settings", What: "SETTINGS frames", TLS: true, H2: true, Rate: 20000, Act: "frames"},
	{Name: "empty-data", What: "DATA frames without data", TLS: true, H2: true, Rate: 20000, Act: "frames"},
	{Name: "window-zero", What: "requests for large responses with a zero window",
		TLS: true, H2: true, Many: streamsEach, Rate: 200, Act: "streams", Hold: true},
	{Name: "window-tiny", What: "large responses read one byte at a time",
		TLS: true, H2: true, Many: streamsEach, Rate: 200, Act: "streams", Hold: true},
	{Name: "many-streams", What: "ten streams in each connection, and every other connection reads a byte at a time",
		TLS: true, H2: true, Many: 10, Rate: 400, Act: "streams", Hold: true, From: 50, Crowd: true},
	{Name: "slow-body-h2", What: "bodies of a byte a second, many in a connection",
		TLS: true, H2: true, Many: streamsEach, Rate: 200, Act: "streams", Hold: true},
	{Name: "slow-head", What: "headers sent at one byte a second", Many: 1, Rate: 100, Act: "connections", Hold: true},
	{Name: "slow-body", What: "bodies of a byte a second", Many: 1, Rate: 100, Act: "connections", Hold: true},
	{Name: "slow-reader", What: "large responses read slowly", Many: 1, Rate: 100, Act: "connections", Hold: true},
	{Name: "slow-head-tls", What: "as slow-head", TLS: true, Many: 1, Rate: 100, Act: "connections", Hold: true},
	{Name: "slow-body-tls", What: "as slow-body", TLS: true, Many: 1, Rate: 100, Act: "connections", Hold: true},
	{Name: "slow-reader-tls", What: "as slow-reader", TLS: true, Many: 1, Rate: 100, Act: "connections", Hold: true},
}

// connections returns the number of connections that the abusers keep open.
func (k kind) connections(count int) int {
	switch {
	case k.Many == 0:
		return min(few, count)
	case k.Crowd:
		return count
	}
	return max(1, count/k.Many)
}

// each returns the number of streams that each connection holds open.
func (k kind) each(count int) int {
	if k.Crowd {
		return k.Many
	}
	return max(1, min(k.Many, count))
}

// all returns the number of actions after which all abusers are considered to have started.
func (k kind) all(count int) int { return k.connections(count) * k.each(count) }

// needed returns the minimum number of actions or attempts for the results to be meaningful.
func (k kind) needed(count int) int { return max(1, k.all(count)*9/10) }
