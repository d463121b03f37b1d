package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"runtime/debug"
	"strings"
	"time"

	"github.com/rs/zerolog"
	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent"
	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/node/config"
)

func (h *host) agentCommand() *cli.Command {
	demo := stringFlag("demo", "DIR", "run as part of the demo in DIR, and stop when the demo ends")
	demo.Hidden = true
	return &cli.Command{
		Name: "agent", Usage: "run this node's agent",
		Description: "Every flag can also be set in the configuration file or the environment. Flags override the environment, and " +
			"the environment overrides the file. If the machine is not a node yet, use --join to join a cluster. SIGTERM and " +
			"SIGINT stop the agent after open requests have finished; a second signal stops it immediately. SIGHUP stops it " +
			"only if it runs in a terminal.",
		Flags:  append(configFlags(), boolFlag("print-config", "print the effective configuration with the origin of each value, and exit"), demo),
		Action: h.agentRun,
	}
}

func (h *host) agentRun(c *cli.Context) error {
	if err := exactly(0).check(c); err != nil {
		return err
	}
	watch, err := h.connectGuard(c.String("demo"))
	if err != nil {
		return err
	}
	defer watch.Close()
	cfg, origins, file, err := h.configure(c)
	if c.Bool("print-config") && origins != nil {
		return errors.Join(cfg.Print(h.stdout, origins), err)
	}
	if err != nil {
		return err
	}
	if h.terminal.err && origins["log.format"] == "" {
		cfg.Log.Format = string(logs.Console)
	}
	d := h.becomeDaemon()
	h = &host{&d.program, h.machine, h.examiner, h.options}
	ring, names := new(logs.Ring), new(logs.Names)
	log, level, err := h.logger(cfg, names.Writer(h.stderr), names.Writer(ring))
	if err != nil {
		return err
	}
	d.logGaps(log)
	if _, named := h.configFile(c); file != "" && !named {
		log.Info().Str("file", file).Msg("configuration read")
	}
	ctx, release := watch.context(c.Context)
	defer release()
	a, err := runInterruptibly(ctx, func() (runningAgent, error) {
		if err := h.joinIfNew(ctx, cfg, log); err != nil {
			return nil, err
		}
		o := agent.Options{
			Now: h.now, Log: log, Level: level, Names: names, Ring: ring, AccessOut: d.stdout, LogDrops: &d.drops,
			NoDetection: h.options.NoDetection, ReloadDelay: h.options.ReloadDelay, LogBudget: h.options.LogBudget,
			Interrupted: func() bool { return len(h.signals) > 0 }, // the signal stays queued for serve
		}
		return openWhenUnlocked(ctx, c.String("demo") != "", func() (runningAgent, error) { return h.machine.Open(cfg, o) })
	})
	if err != nil {
		return err
	}
	return h.serve(c.Context, a, serveOptions{stop: watch.demoEnded, stopTimeout: cfg.Stop.Timeout + stopGrace, log: log})
}

func (p *program) logger(cfg config.Config, to io.Writer, also ...io.Writer) (zerolog.Logger, *logs.Level, error) {
	l, err := logs.ParseLevel(cfg.Log.Level)
	if err != nil {
		return zerolog.Logger{}, nil, err
	}
	level := logs.NewLevel(l)
	log, err := logs.New(to, logs.Format(cfg.Log.Format), level, p.now, also...)
	return log, level, err
}

// joinIfNew joins the cluster if the data directory has no node yet.
func (h *host) joinIfNew(ctx context.Context, cfg config.Config, log zerolog.Logger) error {
	has, err := h.machine.HasIdentity(cfg.DataDir)
	if has || err != nil {
		return err
	}
	if lost := missingCertificate(cfg.DataDir); lost != "" {
		return permanent("restore the file from a copy of this directory; or run usher join-token create --replace NODE on another "+
			"node, then run usher leave --purge here and join with that token",
			"%s is missing: the node in this directory cannot run without it", lost)
	}
	if len(cfg.Cluster.Join) == 0 {
		return permanent("create a cluster with usher init, or join one with usher agent --join HOST", "there is no node in %s", cfg.DataDir)
	}
	answer, err := h.join(ctx, cfg, func(line string) { log.Info().Str("progress", line).Msg("joining") })
	if err != nil {
		return err
	}
	log.Info().Str("cluster", answer.ClusterName).Strs("warnings", answer.Warnings).Msg("joined")
	return nil
}

// runInterruptibly runs f, which should return when ctx is canceled. If f has not returned stopGrace later, it is abandoned,
// because the process is about to exit. After a cancellation, the context's cause replaces f's error.
func runInterruptibly[T any](ctx context.Context, f func() (T, error)) (T, error) {
	type result struct {
		v   T
		err error
	}
	var r result
	done := make(chan result, 1)
	go func() {
		v, err := f()
		done <- result{v, err}
	}()
	select {
	case r = <-done:
	case <-ctx.Done():
		select {
		case r = <-done:
		case <-time.After(stopGrace):
			r.err = ctx.Err()
		}
	}
	if r.err != nil && ctx.Err() != nil {
		return r.v, context.Cause(ctx)
	}
	return r.v, r.err
}

type serveOptions struct {
	stop        <-chan struct{} // closed when the agent should stop; may be nil
	stopTimeout time.Duration   // time limit for a graceful stop
	log         zerolog.Logger
}

// serve runs the agent until it fails, a signal arrives or s.stop is closed. After a second signal, or if stopping takes longer
// than s.stopTimeout, it returns without waiting for the agent.
func (p *program) serve(parent context.Context, a runningAgent, s serveOptions) error {
	ctx, cancel := context.WithCancel(parent)
	defer cancel()
	if _, set := p.env("GOGC"); !set { // respect an explicit GOGC
		defer tuneGC(func(percent int) { debug.SetGCPercent(percent) }).stop()
	}
	ended := make(chan error, 1)
	go func() { ended <- a.Run(ctx) }()
	n, err := newNotifier(p.env)
	if err != nil {
		s.log.Warn().Err(err).Msg("cannot notify the service manager")
	}
	defer n.Close()
	stopWatchdog := n.startWatchdog(ctx, a.Addrs())
	defer stopWatchdog()

	ready, stopping, readyDeadline := a.Ready(), a.Stopping(), time.After(readyTimeout)
	var stopDeadline <-chan time.Time // fires after stopTimeout; nil until the agent starts to stop
	var signaledAt time.Time
	stop := func() {
		n.send("STOPPING=1")
		cancel()
		stopDeadline = time.After(s.stopTimeout)
	}
	for {
		select {
		case err := <-ended:
			return err
		case <-stopDeadline:
			return failed("the log shows what it was waiting for", "the agent did not stop within %s", s.stopTimeout)
		case <-stopping: // The agent is stopping on its own. Limit that too, because a disk may hang.
			if stopping = nil; stopDeadline == nil {
				stopDeadline = time.After(s.stopTimeout)
			}
		case <-ready:
			ready = nil
			n.send("READY=1\nSTATUS=" + addresses(a.Addrs()))
			s.log.Info().Str("door", a.Addrs().Door).Str("api", a.Addrs().API).Msg("ready")
		case <-readyDeadline:
			if ready != nil {
				// Report readiness even without a quorum: the door serves from the node's saved state, and if the service manager
				// killed the agent now, the cluster could not form.
				n.send("READY=1\nSTATUS=waiting for a quorum")
			}
		case sig := <-p.signals:
			if stopDeadline != nil && time.Since(signaledAt) < repeatedSignalWindow {
				continue
			}
			if stopDeadline != nil {
				return failed("", "stopped immediately by a second signal (%s)", sig)
			}
			s.log.Info().Str("signal", sig.String()).Msg("stopping; a second signal stops at once")
			signaledAt = time.Now()
			stop()
		case <-s.stop:
			s.stop = nil
			if stopDeadline == nil {
				stop()
			}
		}
	}
}

// stopGrace is the extra time that a graceful stop gets after the timeout for open requests.
const stopGrace = 5 * time.Second

// repeatedSignalWindow is the period in which a second signal is ignored as a duplicate. timeout(1) and shells signal a process and
// then its process group.
const repeatedSignalWindow = 500 * time.Millisecond

// readyTimeout is how long the agent waits for a quorum before it tells the service manager that it is ready anyway.
const readyTimeout = 20 * time.Second

func addresses(a agent.Addrs) string {
	parts := []string{"door " + a.Door}
	if a.API != "" {
		parts = append(parts, "admin API "+a.API)
	}
	return fmt.Sprintf("%s, cluster port %s", strings.Join(parts, ", "), a.Advertise)
}
