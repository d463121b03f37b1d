package consensus

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/base/durable"
	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/node/datadir"
	"github.com/ushercluster/usher/fsm"
)

// Raft replays its log only up to the commit index that it learns from a leader, so a node has no live state until there is a
// leader. state.cache holds the state that doors, handshakes and address lookups need until then.

const (
	cacheInterval = 10 * time.Second // minimum interval between writes for changes that are not urgent
	cacheSoon     = time.Second      // minimum interval between writes for changes that doors need
	cacheFirst    = 250 * time.Millisecond
)

// CachedView reads state.cache, which the agent needs before Raft is opened. It returns false if there is no readable cache.
func CachedView(path string, log zerolog.Logger) (fsm.View, bool) {
	if v := readCache(path, log); v != nil {
		return *v, true
	}
	return fsm.View{}, false
}

// HadCache reports whether the store found a state.cache from a time when this node had caught up. A cache that records no
// start of this node was written while the node replayed history, and is good only for finding the other nodes.
func (s *Store) HadCache() bool { return s.cached != nil && s.bootIn(*s.cached) > 0 }

// bootIn returns the number of this node's latest start in v, or 0.
func (s *Store) bootIn(v fsm.View) uint64 {
	if self := v.Node(s.cfg.Self); self != nil {
		return self.Boot
	}
	return 0
}

// readCache returns the cached view, or nil. A corrupt cache is not an error, because the live state will replace it; the file is
// renamed and kept for inspection.
func readCache(path string, log zerolog.Logger) *fsm.View {
	if path == "" {
		return nil
	}
	b, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err == nil {
		var v fsm.View
		if v, err = fsm.ReadCache(bytes.NewReader(b)); err == nil {
			return &v
		}
	}
	log.Warn().Err(err).Str(logs.Path, path).Msg("state cache cannot be read and is set aside")
	_ = durable.Move(path, filepath.Join(filepath.Dir(path), datadir.DamagedCache)) // on failure, the next write replaces it
	return nil
}

// doorRows is a fingerprint of the rows that doors and handshakes need. It changes when they do.
type doorRows struct {
	settings, nodes, secrets, applications int // row counts, which reveal deletions that would not change modified
	modified                               uint64
}

func doorRowsOf(v fsm.View) doorRows {
	settings, nodes, secrets := v.SettingRows(), v.Nodes(), v.Secrets("")
	b := doorRows{settings: len(settings), nodes: len(nodes), secrets: len(secrets)}
	for _, r := range settings {
		b.modified = max(b.modified, r.Modified)
	}
	for _, r := range nodes {
		b.modified = max(b.modified, r.Modified)
	}
	for _, r := range v.Applications() {
		b.applications, b.modified = b.applications+1, max(b.modified, r.Modified)
	}
	for _, r := range secrets {
		b.modified = max(b.modified, r.Modified)
	}
	return b
}

// keepCache writes the cache a second after a change that doors need, at most every ten seconds for other changes, and once more at
// shutdown. The first write happens as soon as there is any state, so that a node that is killed right after joining still knows
// the other nodes when it restarts.
func (s *Store) keepCache() {
	for v := s.cfg.FSM.View(); v.Cluster() == nil; v = s.cfg.FSM.View() {
		select {
		case <-v.Newer():
		case <-s.stop:
			return
		}
	}
	var (
		written uint64    // the revision that is in the file
		known   doorRows  // fingerprint at the last write attempt
		at      time.Time // time of the last write attempt
		took    time.Duration
	)
	for wait, ended := cacheFirst, false; !ended; wait = max(cacheSoon, 20*took) { // write a large cache less often
		t := time.NewTimer(wait)
		select {
		case <-t.C:
		case <-s.stop:
			ended = true
		}
		t.Stop()
		v := s.cfg.FSM.View()
		now := doorRowsOf(v)
		// While the log is replayed, the live state is older than the cache and must not replace it.
		old := s.cached != nil && v.Revision() < s.cached.Revision()
		if boot := s.bootIn(v); !s.HadCache() && boot > 0 && boot < s.cfg.Pulse.Boot {
			// This state predates the node's current start. If it were cached, the next start would mistake it for the current state.
			old = true
		}
		urgent := ended || now != known
		if v.Cluster() != nil && !old && v.Revision() != written && (urgent || time.Since(at) >= cacheInterval) {
			at = time.Now()
			if err := writeCache(s.cfg.Cache, v); err != nil {
				s.log.Error().Func(logs.Notify("state cache")).Err(err).Msg("cannot write the state cache")
			} else {
				written = v.Revision()
			}
			known, took = now, time.Since(at)
		}
		if ended || v.Revision() != written {
			continue
		}
		select { // the cache is current, so wait for a change
		case <-v.Newer():
		case <-s.stop: // run the loop once more, to write any last change before shutdown
		}
	}
}

func writeCache(path string, v fsm.View) error {
	f, err := os.CreateTemp(filepath.Dir(path), datadir.CacheTemp+"*") // 0600
	if err != nil {
		return fmt.Errorf("write state cache: %w", err)
	}
	defer os.Remove(f.Name())
	err = v.WriteCache(f)
	if err == nil {
		err = f.Sync()
	}
	if err := errors.Join(err, f.Close()); err != nil {
		return fmt.Errorf("write state cache: %w", err)
	}
	if err := durable.Move(f.Name(), path); err != nil {
		return fmt.Errorf("write state cache: %w", err)
	}
	return nil
}
