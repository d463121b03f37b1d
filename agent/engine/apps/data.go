package apps

import (
	"encoding/json"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/doclock"
	"github.com/ushercluster/usher/agent/engine"
	"github.com/ushercluster/usher/fsm"
)

// The agent decides where an app with data runs, and lets calls through only on that node, the app's home. So the app's first process
// starts only for a call. From that call until its last process has exited, the engine holds the app's lock, which keeps the agent from
// installing other versions of its files, and from releasing the home. See ADR 0096.

// keepsData reports whether an app runs in its data folder.
func (s settings) keepsData() bool { return s.Data != nil && *s.Data && !s.static }

// DeclaredData reports whether the text of a usher-app.yaml has data: true, and whether it has that key at all.
func DeclaredData(text []byte) (keeps, says bool) {
	var s settings
	valid := decode(text, &s, "app") == nil && s.checkRefresh() == nil
	return valid && s.keepsData(), !valid || s.Data != nil // No engine runs an invalid version.
}

func (s *Server) dataFolder(a *app) string { return filepath.Join(s.dataDir(), a.name) }

// lock takes an app's lock, and returns false while the agent is installing its files. The caller holds s.mu; the system call never waits.
func (s *Server) lock(a *app) bool {
	a.locked = a.locked || doclock.Share(s.locks, fsm.FoldPath(a.name))
	return a.locked
}

// enter records a call that has passed the agent's check of the home, and reports whether processes may start. The caller holds s.mu.
func (s *Server) enter(a *app) bool {
	a.unloaded = false
	return s.lock(a)
}

// mayStart reports whether a process may start without such a call. The caller holds s.mu.
func (s *Server) mayStart(a *app) bool {
	needsHome := s.locks != nil && (a.hasFolder || slices.ContainsFunc(a.versions, func(v *version) bool { return v.keepsData() }))
	return !a.unloaded && !s.scanned.IsZero() && (a.locked || !needsHome && s.lock(a))
}

// settleLock makes sure that an app has its lock exactly while it has a process or is about to get one. The caller holds s.mu.
func (s *Server) settleLock(a *app) {
	if a.alive > 0 || slices.ContainsFunc(a.trials, func(t *trial) bool { return t.State == api.TrialStarting }) {
		s.lock(a) // The library may have got its locks after the process started.
	} else if a.locked {
		doclock.Release(s.locks, fsm.FoldPath(a.name))
		a.locked = false
	}
}

// appCall returns the handler of a call about one app. act is called with s.mu held.
func (s *Server) appCall(act func(*app) any) apiCall {
	return func(r *http.Request) (result any) {
		var req engine.UnloadRequest
		if err := json.NewDecoder(r.Body).Decode(&req); err != nil {
			return problem(http.StatusBadRequest, engine.CodeBadRequest, err.Error())
		}
		s.update(func() {
			if a := s.document(req.Document); a == nil {
				result = unknownApp()
			} else {
				result = act(a)
			}
		})
		return result
	}
}

// postUnload stops an app's processes, so that the agent can publish or replace its data.
func (s *Server) postUnload(a *app) any {
	s.pages.EndDetached(a.name)
	a.unload(time.Now())
	s.adjust(a, time.Now())
	if a.alive > 0 {
		return problem(http.StatusConflict, engine.CodeFailed, "the app's processes have not exited yet")
	}
	return nil
}

// postStart starts the processes that an app keeps.
func (s *Server) postStart(a *app) any {
	s.enter(a)
	s.adjust(a, time.Now())
	return nil
}

// postRepair makes the scanner repair the modes in an app's data folder.
func (s *Server) postRepair(a *app) any {
	a.repaired = false
	s.requestScan()
	return nil
}

// scanData finds the library's locks and the apps' data folders.
func (c *scanner) scanData() {
	locks, name := c.locks, doclock.Path(c.dataDir()) // Only this goroutine changes c.locks.
	was, _ := locks.Stat()
	if is, _ := os.Stat(name); !os.SameFile(was, is) {
		locks, _ = os.Open(name) // The old file has been deleted. The garbage collector closes it once no start uses it.
	}
	found := map[*app]bool{}
	for _, a := range c.allApps() {
		found[a] = isDir(c.dataFolder(a))
	}
	c.locked(func() {
		for a, has := range found {
			a.hasFolder, a.locked = has, a.locked && locks == c.locks
			for _, p := range a.processes {
				p.outdated = p.outdated || has && p.lacksFolder
			}
			a.outdate(0)
		}
		c.locks = locks
	})
}

func (s *Server) allApps() (all []*app) {
	s.locked(func() { all = slices.Collect(maps.Values(s.apps)) })
	return all
}

// repairData repairs the folders for which the agent has asked. Each is also repaired once after the engine's start, because its process
// may have been killed. A file of another user cannot be repaired, so this work is limited to a twentieth of the time.
func (c *scanner) repairData() {
	began := time.Now()
	if began.Before(c.repairAt) {
		return
	}
	for _, a := range c.allApps() {
		var done bool
		c.locked(func() { done, a.repaired = a.repaired, true })
		if !done {
			c.repair(a)
		}
	}
	c.repairAt = began.Add(20 * time.Since(began))
}

// repair gives the agent access to an app's data, if that is in a library.
func (s *Server) repair(a *app) {
	if isDir(filepath.Join(s.dataDir(), fsm.OwnFolder)) {
		shareWithGroup(s.dataDir(), a.name)
	}
}
