package apps

import (
	"net/http"
	"slices"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/cadence"
	"github.com/ushercluster/usher/agent/engine"
	"github.com/ushercluster/usher/agent/wire/resume"
)

// The engine exits for a planned restart, and systemd starts it again with the installed binary.

const retireEvery = time.Minute

func unmanaged() engine.Problem {
	return problem(http.StatusConflict, engine.CodeNotOffered, "systemd does not manage this engine, so nothing would start it again")
}

func (s *Server) postExit(*http.Request) any {
	if s.o.Exit == nil {
		return unmanaged()
	}
	s.o.Log.Info().Msg("exiting for a planned restart")
	s.o.Exit()
	return nil
}

// postRetire makes the engine exit as soon as nobody would notice.
func (s *Server) postRetire(*http.Request) any {
	if s.o.Exit == nil {
		return unmanaged()
	}
	s.locked(func() {
		if !s.retiring && s.ctx.Err() == nil {
			s.retiring = true
			s.running.Go(s.retire)
		}
	})
	return nil
}

func (s *Server) retire() {
	for !s.mayRetire() {
		if cadence.Sleep(s.ctx, retireEvery) != nil {
			return
		}
	}
	s.postExit(nil)
}

func (s *Server) mayRetire() bool {
	// No operator watches this restart, and the other nodes may have the same file.
	if err := s.o.CheckConfig(); err != nil {
		s.o.Log.Warn().Err(err).Msg("the planned restart waits, because the engine could not start with its file")
		return false
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, k := range s.packages {
		if k.stop != nil {
			return false
		}
	}
	for _, a := range s.apps {
		if a.inUse(time.Now()) {
			return false
		}
	}
	return true
}

// inUse reports whether an app has users or is being deployed.
func (a *app) inUse(now time.Time) bool {
	mayReconnect := now.Sub(a.used) < resume.Grace // The agent's own restart has closed all connections.
	starts := slices.ContainsFunc(a.processes, func(p *process) bool { return !p.ready })
	isTried := slices.ContainsFunc(a.trials, func(t *trial) bool { return t.State == api.TrialStarting || now.Sub(t.asked) < retireEvery })
	isDeployed := a.updating || starts || isTried
	isChanging := isDeployed || a.script != nil
	return mayReconnect || isChanging || a.hasWork(now)
}

// hasWork reports whether an app has users, or a process that is busy.
func (a *app) hasWork(now time.Time) bool {
	return len(a.users(now)) > 0 || slices.ContainsFunc(a.processes, func(p *process) bool { return p.busy(now) })
}
