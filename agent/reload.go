package agent

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/certs"
	"github.com/ushercluster/usher/agent/base/group"
	"github.com/ushercluster/usher/agent/engine/local"
	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/agent/scheduler/run"
	"github.com/ushercluster/usher/fsm"
)

// Keys of the notices about the last reload.
const (
	noticeReloadFailed = "configuration invalid"
	noticeNeedsRestart = "configuration pending"
)

type reloadResult struct {
	api.ConfigReload
	err error
}

// Config returns the configuration in effect, including the changes that Reload has applied.
func (a *Agent) Config() config.Config { return *a.effective.Load() }

// Reload calls Options.ReadConfig and applies the changed engines, programs and certificate paths: all of them, or none if it
// returns an error. It reports the outcome in the log and in the node's warnings. If the agent is still starting, Reload waits.
func (a *Agent) Reload(ctx context.Context) (api.ConfigReload, error) {
	done := make(chan reloadResult, 1)
	select {
	case a.reloads <- done:
	case <-a.stopping:
		return api.ConfigReload{}, errors.New("the agent is stopping")
	case <-ctx.Done():
		return api.ConfigReload{}, ctx.Err()
	}
	select {
	case r := <-done:
		return r.ConfigReload, r.err
	case <-ctx.Done():
		return api.ConfigReload{}, fmt.Errorf("the reload is still in progress: %w", ctx.Err())
	}
}

// serveReloads performs one reload at a time, and between them follows the engines that applications define. New engines run in g.
func (a *Agent) serveReloads(ctx context.Context, r *running, g *group.Group) error {
	changed := make(chan struct{}, 1)
	g.Go("report of engines and programs", r.whenOpen(func(ctx context.Context) error { return a.reportWorkloads(ctx, r, changed) }))
	var applications []*fsm.Application
	var self *fsm.Node
	var certificates []string
	var libraries []uint64
	// Until the projection opens, the state may be one from the cluster's history, whose engines must not be contacted.
	for opening, report := r.projection.Opened(), false; ; {
		v := a.node.View()
		all, row := v.Applications(), v.Node(a.node.Self)
		inherited := slices.Concat(fsm.EngineCertificateAuthorities.In(v), fsm.EngineCertificateNames.In(v))
		isSame := row == self && slices.Equal(all, applications) && slices.Equal(inherited, certificates)
		served := servedLibraries(v)
		if opening == nil && (!isSame || !slices.Equal(served, libraries)) {
			applications, self, certificates, libraries = all, row, inherited, served
			if engines, differ := a.engines.PrepareForApplications(ctx, a.Config()); differ {
				a.useEngines(r, g, engines)
				report = true
			}
		}
		if opening == nil && self != nil && self.Boot >= a.guard.Boot.Number { // the state has caught up with this start
			r.door.EnginesComplete()
		}
		// This is the only sender, so the send cannot block. One pending signal covers any number of changes.
		if report && len(changed) == 0 {
			changed <- struct{}{}
		}
		report = false
		select {
		case done := <-a.reloads:
			result, err := a.reload(ctx, r, g)
			a.announceReload(result, err)
			report = len(result.Applied) > 0 || self != nil && !slices.Equal(a.engines.Names(), self.Engines)
			done <- reloadResult{result, err}
		case <-opening:
			opening = nil
		case <-v.Newer():
		case <-ctx.Done():
			return nil
		}
	}
}

// reload reads the configuration again and applies the changed engines, programs and certificates. It returns what was applied and what
// needs a restart. All steps that can fail come first, so an error leaves the running configuration in effect.
func (a *Agent) reload(ctx context.Context, r *running, g *group.Group) (api.ConfigReload, error) {
	wanted, err := a.opts.ReadConfig()
	if err != nil {
		return api.ConfigReload{}, err
	}
	next, applied, pending := a.Config().Reloaded(wanted)
	programs, err := run.LoadPrograms(next.Programs, a.node.Log)
	if err != nil {
		return api.ConfigReload{}, err
	}
	useCertificates, err := a.prepareCertificates(next)
	if err != nil {
		return api.ConfigReload{}, err
	}
	engines, err := a.engines.Prepare(ctx, next)
	if err != nil {
		return api.ConfigReload{}, err
	}
	if err := useCertificates(); err != nil {
		return api.ConfigReload{}, errors.Join(err, engines.Without(a.engines.List()).Close())
	}

	kept := workloadNames(next)
	gone := slices.DeleteFunc(workloadNames(a.Config()), func(name string) bool { return slices.Contains(kept, name) })
	a.effective.Store(&next)
	a.runner.UsePrograms(programs)
	a.useEngines(r, g, engines)
	return api.ConfigReload{Applied: applied, NeedsRestart: pending, Removed: gone}, nil
}

// workloadNames lists the engines and programs of a valid configuration.
func workloadNames(cfg config.Config) (names []string) {
	if cfg.HasEngines() {
		engines, _ := local.Configs(cfg)
		for _, e := range engines {
			names = append(names, "engine "+e.Name)
		}
	}
	programs, _ := run.ParsePrograms(cfg.Programs)
	for _, p := range programs {
		names = append(names, "program "+p.Name)
	}
	return names
}

// prepareCertificates checks the certificate files of cfg, and returns a function that puts them to use. That function fails only
// if a file has been damaged in between.
func (a *Agent) prepareCertificates(cfg config.Config) (use func() error, err error) {
	l, apiFiles := a.listeners, []certs.Files{{Cert: cfg.API.TLSCert, Key: cfg.API.TLSKey}}
	if _, err := openDoorCertificates(cfg.Door, a.node); err != nil {
		return nil, err
	}
	if l.apiCerts != nil {
		if _, err := certs.Open(apiFiles, a.node.Now, zerolog.Nop()); err != nil {
			return nil, fmt.Errorf("certificate of the admin API (--api-cert, --api-key): %w", err)
		}
	}
	return func() (err error) {
		if l.doorCerts != nil {
			err = l.doorCerts.Replace(certs.Pairs(cfg.Door.TLSCerts, cfg.Door.TLSKeys))
		}
		if l.apiCerts != nil && err == nil {
			err = l.apiCerts.Replace(apiFiles)
		}
		return err
	}, nil
}

// announceReload logs the outcome of a reload, and keeps a warning for as long as the agent differs from its configuration.
func (a *Agent) announceReload(result api.ConfigReload, err error) {
	n := a.node
	if err != nil {
		reason := newScrubber(a.Config(), n.View()).Bytes([]byte(err.Error()))
		n.Log.Error().Bytes(zerolog.ErrorFieldName, reason).Msg("cannot reload the configuration; the previous one stays in effect")
		// The error may quote the file, which viewers of warnings are not allowed to read.
		n.Notices.Keep(noticeReloadFailed, "the configuration of "+n.Name()+" could not be reloaded, so the previous one stays in effect "+
			"and a restart may fail: run usher node reload there to see why", n.Now())
		return
	}
	n.Notices.Clear(noticeReloadFailed)
	n.Log.Info().Strs("applied", result.Applied).Msg("configuration reloaded")
	if len(result.Removed) > 0 {
		n.Log.Warn().Strs("removed", result.Removed).Msg("the reload removed engines or programs")
	}
	if len(result.NeedsRestart) == 0 {
		n.Notices.Clear(noticeNeedsRestart)
		return
	}
	n.Log.Warn().Strs("keys", result.NeedsRestart).Msg("some changes of the configuration need a restart")
	n.Notices.Keep(noticeNeedsRestart, "restart the agent of "+n.Name()+" to apply "+strings.Join(result.NeedsRestart, ", "), n.Now())
}

// reportWorkloads keeps the engines and programs in the node table up to date. It waits for a quorum in the background, so that a
// reload does not have to.
func (a *Agent) reportWorkloads(ctx context.Context, r *running, changed <-chan struct{}) error {
	for {
		if err := a.runner.Offer(ctx); err != nil {
			return err
		}
		// Wait for a.ready first. Otherwise the report that reportStart sends could overwrite this newer one.
		for _, event := range []<-chan struct{}{a.ready, changed} {
			select {
			case <-event:
			case <-ctx.Done():
				return nil
			}
		}
		report := a.nodeReport(r)
		report.PublicName = "" // An empty name keeps the one that an operator may have set since the start.
		if err := a.guard.ReportStart(ctx, r.store, report, func() {}); err != nil {
			return err
		}
	}
}
