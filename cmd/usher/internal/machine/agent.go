package machine

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"runtime/debug"
	"slices"
	"strings"
	"time"

	"github.com/rs/zerolog"
	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent"
	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/cluster/setup"
	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/demo"
	"github.com/ushercluster/usher/cmd/usher/internal/service"
)

func (h *Host) agentCommand() *cli.Command {
	demo := command.StringFlag("demo", "DIR", "run as part of the demo in DIR, and stop when the demo ends")
	demo.Hidden = true
	return &cli.Command{
		Name: "agent", Usage: "run this node's agent",
		Description: "Every flag can also be set in the configuration file or the environment. Flags override the environment, and " +
			"the environment overrides the file. If the machine is not a node yet, use --join to join a cluster. SIGTERM and " +
			"SIGINT stop the agent after open requests have finished, and SIGTERM also moves the apps with data to other nodes; " +
			"a second signal stops it immediately. SIGHUP reloads the " +
			"configuration, as usher node reload does, but stops the agent with --dev, or if standard error is a terminal. " +
			"With --dev, the agent needs no setup. It uses a temporary directory, free ports on loopback and the built-in engine, and " +
			"forms a cluster only with this user's other development agents. Ctrl-C removes it and its data.",
		Flags: slices.Concat(
			[]cli.Flag{command.BoolFlag("dev", "run a disposable development agent; add others with --dev --join 127.0.0.1")},
			command.ConfigFlags(),
			[]cli.Flag{
				command.BoolFlag("print-config", "print the effective configuration with the origin of each value, and exit"), demo,
				command.BoolFlag("service", "run under the Windows service manager; see usher service install"),
			},
		),
		Action: h.agentAction,
	}
}

func (h *Host) agentRun(c *cli.Context) (err error) {
	if err := command.Exactly(0).Check(c); err != nil {
		return err
	}
	watch, err := demo.ConnectGuard(h.Program, c.String("demo"))
	if err != nil {
		return err
	}
	defer watch.Close()
	cfg, origins, file, err := configure(h.Program, c)
	if c.Bool("print-config") && origins != nil {
		return errors.Join(cfg.Print(h.Stdout, origins), err)
	}
	if err != nil {
		return err
	}
	cfg.Log.Format = h.agentLogFormat(cfg.Log, origins)
	unqueued := h.Stdout
	d := h.BecomeDaemon()
	daemon := *h
	h, daemon.Program = &daemon, &d.Program
	ring, names := new(logs.Ring), new(logs.Names)
	to, asJSON, err := h.logWriters(d, cfg.Log, ring)
	if err != nil {
		return err
	}
	log, level, err := newLogger(h.Program, cfg, names.Writer(to), names.Writer(asJSON))
	if err != nil {
		return err
	}
	if cfg.Log.File != "" {
		defer func() { h.logExit(log, err) }()
	}
	d.LogGaps(log)
	if _, named := h.ConfigFile(c); file != "" && !named {
		log.Info().Str("file", file).Msg("configuration read")
	}
	ctx, release := watch.Context(c.Context)
	defer release()
	a, err := runInterruptibly(ctx, func() (RunningAgent, error) {
		if err := h.joinIfNew(ctx, cfg, c.IsSet("join"), log, unqueued); err != nil {
			return nil, err
		}
		o := agent.Options{
			Now: h.Now, Log: log, Level: level, Names: names, Ring: ring, AccessOut: d.Stdout, LogDrops: &d.Drops,
			ReloadDelay: h.Options.ReloadDelay, LogBudget: h.Options.LogBudget,
			// Only look at the channel, so that serve still receives the signal.
			Interrupted: func() bool { return len(h.Signals) > 0 },
			ReadConfig:  h.configReader(c, file),
			Demo:        demo.Describe(h.Program, c.String("demo"), cfg.DataDir),
			DemoEngine:  demo.EngineOf(c.String("demo"), cfg.DataDir),
			Binary:      newBinary(h.Program),
		}
		a, err := openWhenUnlocked(ctx, c.String("demo") != "", func() (RunningAgent, error) { return h.Node.Open(cfg, o) })
		if isCollision(err) {
			err = h.withCollisions(ctx, cfg, err)
		}
		return a, err
	})
	if err != nil {
		return err
	}
	defer reloadOnHangup(c.Context, a, d.Hangups)()
	return serve(c.Context, h.Program, a, serveOptions{
		stop: watch.DemoEnded, stopTimeout: cfg.Stop.Timeout + stopGrace, log: log, service: h.service,
	})
}

// agentLogFormat returns the configured format, or by default a readable one if the log goes to a terminal.
func (h *Host) agentLogFormat(cfg config.Log, origins config.Origins) string {
	if h.Terminal.Err && cfg.File == "" && origins["log.format"] == "" {
		return string(logs.Console)
	}
	return cfg.Format
}

func newLogger(p *command.Program, cfg config.Config, to io.Writer, also ...io.Writer) (zerolog.Logger, *logs.Level, error) {
	l, err := logs.ParseLevel(cfg.Log.Level)
	if err != nil {
		return zerolog.Logger{}, nil, err
	}
	level := logs.NewLevel(l)
	log, err := logs.New(to, logs.Format(cfg.Log.Format), level, p.Now, also...)
	return log, level, err
}

// checkMembership detects that a node is told to join a cluster other than its own. flagged means that the command line says so.
func (h *Host) checkMembership(ctx context.Context, cfg config.Config, flagged bool, log zerolog.Logger) error {
	// A node needs no token, so its file may be gone, or be a pipe that is never written again.
	file := cfg.Cluster.JoinTokenFile
	if info, err := os.Stat(file); file != "" && (err != nil || !info.Mode().IsRegular()) {
		return nil
	}
	token, _ := joinToken(ctx, h.Program, cfg)
	// The token alone proves nothing, because it may date from before a rotation of the CA.
	switch m := h.Node.Compare(ctx, cfg, token, false); {
	case !m.ForeignToken || !m.ForeignAddress:
	case flagged:
		return otherClusterError(cfg, m)
	default: // The file may be older than a restore, and a service that has run with it must keep starting.
		log.Warn().Strs("join", cfg.Cluster.Join).Msg("the join addresses belong to another cluster; to join it, run usher leave --purge")
	}
	return nil
}

// joinIfNew joins the cluster if the data directory has no node yet.
func (h *Host) joinIfNew(ctx context.Context, cfg config.Config, flagged bool, log zerolog.Logger, stdout io.Writer) error {
	has, err := h.Node.HasIdentity(cfg.DataDir)
	if err != nil {
		return err
	}
	if has {
		return h.checkMembership(ctx, cfg, flagged, log)
	}
	if lost := missingCertificate(cfg.DataDir); lost != "" {
		return command.Permanent("restore the file from a copy of this directory; or run usher join-token create --replace NODE on another "+
			"node, then run usher leave --purge here and join with that token",
			"%s is missing: the node in this directory cannot run without it", lost)
	}
	if len(cfg.Cluster.Join) == 0 {
		return command.Permanent("create a cluster with usher init, or join one with usher agent --join HOST; "+devHint,
			"there is no node in %s", cfg.DataDir)
	}
	ctx, cancel := h.UntilSignal(ctx)
	defer cancel()
	o := setup.JoinOptions{Now: h.Now, Progress: func(line string) { log.Info().Str("progress", line).Msg("joining") }}
	if cfg.Cluster.SecretFile == "" {
		o.Token, err = joinToken(ctx, h.Program, cfg)
	}
	// An agent that joined and then failed to start would leave a member behind.
	if err := h.withCollisions(ctx, cfg, err); err != nil {
		return err
	}
	if cfg.Cluster.SecretFile != "" {
		return h.joinOrCreate(ctx, cfg, o, log, stdout)
	}
	answer, err := h.Node.Join(ctx, cfg, o)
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
	service     *service.Link // may be nil
}

// serve runs the agent until it fails, a signal arrives or s.stop is closed. After a second signal, or if stopping takes longer
// than s.stopTimeout, it returns without waiting for the agent. That time begins only once the apps with data have been moved.
func serve(parent context.Context, p *command.Program, a RunningAgent, s serveOptions) error {
	ctx, cancel := context.WithCancelCause(parent)
	defer cancel(nil)
	if _, set := p.Env("GOGC"); !set { // respect an explicit GOGC
		defer tuneGC(func(percent int) { debug.SetGCPercent(percent) }, debug.FreeOSMemory).stop()
	}
	ended := make(chan error, 1)
	go func() { ended <- a.Run(ctx) }()
	n, err := newNotifier(p.Env)
	if err != nil {
		s.log.Warn().Err(err).Msg("cannot notify the service manager")
	}
	defer n.Close()
	if s.service != nil {
		n.windows, n.watchdog = s.service.Notify, service.Watchdog
	}
	stopWatchdog := n.startWatchdog(ctx, a.Addrs())
	defer stopWatchdog()

	ready, stopping, readyDeadline := a.Ready(), a.Stopping(), time.After(readyTimeout)
	var stopDeadline <-chan time.Time // fires after stopTimeout; nil until the agent starts to stop
	var signaledAt time.Time
	stop := func() {
		n.send("STOPPING=1")
		cancel(nil)
		stopDeadline = time.After(s.stopTimeout)
	}
	for {
		var extend <-chan time.Time
		if stopDeadline != nil {
			extend = time.After(time.Second)
		}
		select {
		case err := <-ended:
			if err == nil && ctx.Err() == nil { // Nobody has asked it to stop, so this is a planned restart.
				return plannedRestart()
			}
			return err
		case <-extend:
			if a.Saves() {
				n.send("EXTEND_TIMEOUT_USEC=60000000")
				stopDeadline = time.After(s.stopTimeout)
			}
		case <-stopDeadline:
			return command.Failed("the log shows what it was waiting for", "the agent did not stop within %s", s.stopTimeout)
		// The agent is stopping on its own. Apply the stop timeout to that too, because a disk may hang.
		case <-stopping:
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
				// killed the agent now, the cluster could not form. Nor could it rise to fsm.StartLevel.
				n.send("READY=1\nSTATUS=waiting for a quorum or an upgrade")
			}
		case sig := <-p.Signals:
			if stopDeadline != nil && time.Since(signaledAt) < repeatedSignalWindow {
				continue
			}
			if stopDeadline != nil {
				return command.Failed("", "stopped immediately by a second signal (%s)", sig)
			}
			s.log.Info().Str("signal", sig.String()).Msg("stopping; a second signal stops at once")
			if signaledAt = time.Now(); sig == os.Interrupt { // The unit has RestartKillSignal=SIGINT.
				cancel(agent.ErrRestart)
			}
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

// openWhenUnlocked calls open. For a demo node it retries briefly while the data directory is locked: if the user
// pastes the kill and restart commands together, the killed process may not have exited yet.
func openWhenUnlocked(ctx context.Context, inDemo bool, open func() (RunningAgent, error)) (RunningAgent, error) {
	const lockWait, retryInterval = 3 * time.Second, 100 * time.Millisecond
	giveUp := time.After(lockWait)
	for {
		a, err := open()
		if !IsLocked(err) || !inDemo {
			return a, err
		}
		select {
		case <-time.After(retryInterval):
		case <-giveUp:
			return nil, err
		case <-ctx.Done():
			return nil, err
		}
	}
}
