package machine

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/rs/zerolog"
	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent"
	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/demo"
)

// devRun implements usher agent --dev. It reads neither a configuration file nor the environment, because both describe a real node.
func (h *Host) devRun(c *cli.Context) error {
	if err := command.Exactly(0).Check(c); err != nil {
		return err
	}
	d := h.BecomeDisposableDaemon()
	ctx, cancel := d.UntilSignal(c.Context)
	dev, err := demo.OpenDevAgent(ctx, &d.Program, c)
	cancel()
	if err != nil {
		return err
	}
	cfg := dev.Config
	ring, names := new(logs.Ring), new(logs.Names)
	to := d.Stderr
	if !c.IsSet("log-level") && !c.IsSet("log-format") {
		to = demo.BriefLog{To: to}
		cfg.Log.Format = string(logs.JSON)
	}
	log, level, err := newLogger(&d.Program, cfg, names.Writer(to), names.Writer(ring))
	if err != nil {
		return errors.Join(err, dev.Close())
	}
	d.LogGaps(log)
	a, err := h.Node.Open(cfg, agent.Options{
		Now: h.Now, Log: log, Level: level, Names: names, Ring: ring, AccessOut: d.Stdout, LogDrops: &d.Drops,
		ReadConfig: func() (config.Config, error) { return cfg, nil },
		Demo:       dev.Describe,
	})
	if err != nil {
		return errors.Join(err, dev.Close())
	}
	running := &devAgent{RunningAgent: a, place: dev, log: log}
	err = serve(c.Context, &d.Program, running, serveOptions{stopTimeout: demo.DevLeaveTimeout + cfg.Stop.Timeout + stopGrace, log: log})
	if isRemoved(err) { // by Ctrl-C, usher leave or usher node remove
		return nil
	}
	return err
}

// devAgent is an agent that leaves its cluster before it stops.
type devAgent struct {
	RunningAgent
	place *demo.DevAgent
	log   zerolog.Logger
}

// Run implements RunningAgent. It closes the place, so that an agent which a second signal abandons counts as killed.
func (a *devAgent) Run(ctx context.Context) error {
	running, stop := context.WithCancel(context.WithoutCancel(ctx))
	defer stop()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	result := make(chan error, 1)
	go func() {
		result <- a.RunningAgent.Run(running)
		stop()
		cancel()
	}()
	failed := a.report(ctx)
	var stays error
	if running.Err() == nil {
		stays = a.place.Leave(running)
	}
	stop()
	err := <-result
	if isRemoved(err) {
		a.place.Removed()
	} else if stays != nil {
		a.log.Info().Err(stays).Msg("the node was not removed") // The error may advise flags that only usher node remove has.
		a.log.Warn().Msg("cannot leave the cluster, because too few agents respond; the next development agent will take this one's place")
	}
	return cmp.Or(errors.Join(failed, a.place.Close()), err)
}

// report announces the agent once it is ready, and then logs the cluster's events until ctx is canceled. Before that, the agent replays
// the cluster's history, whose events would mislead.
func (a *devAgent) report(ctx context.Context) error {
	const hintAfter = 5 * time.Second
	for hint := time.After(hintAfter); ; {
		select {
		case <-hint:
			a.log.Warn().Msg("waiting for a quorum; if other development agents were killed, start them again")
		case <-a.Ready():
			if err := a.place.Announce(ctx); err != nil && ctx.Err() == nil {
				return err
			}
			a.place.LogEvents(ctx, a.log)
			return nil
		case <-ctx.Done():
			return nil
		}
	}
}
