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

// cacheWriter keeps state.cache up to date. It never replaces the file with an older state. Only its goroutine uses it.
type cacheWriter struct {
	local *replica
	path  string
	boot  uint64 // the number of this start of the node

	written uint64        // the revision that is in the file
	known   doorRows      // fingerprint at the last write attempt
	at      time.Time     // time of the last write attempt
	took    time.Duration // its duration
}

// run writes the cache a second after a change that doors need, at most every ten seconds for other changes, and once more at
// shutdown. The first write happens as soon as there is any state, so that a node that is killed right after joining still knows
// the other nodes when it restarts.
func (w *cacheWriter) run() {
	state, stop := w.local.state, w.local.life.stop
	for v := state.View(); v.Cluster() == nil; v = state.View() {
		select {
		case <-v.Newer():
		case <-stop:
			return
		}
	}

	for wait, ended := cacheFirst, false; !ended; wait = max(cacheSoon, 20*w.took) { // write a large cache less often
		select {
		case <-time.After(wait):
		case <-stop:
			ended = true
		}

		v := state.View()
		w.writeIfDue(v, ended)
		if ended || v.Revision() != w.written {
			continue
		}

		select { // the cache is current, so wait for a change
		case <-v.Newer():
		case <-stop: // run the loop once more, to write any last change before shutdown
		}
	}
}

// writeIfDue writes v if it has changes that doors need, if the last write was long ago, or if this is the last chance.
func (w *cacheWriter) writeIfDue(v fsm.View, isLast bool) {
	rows := doorRowsOf(v)
	isDue := isLast || rows != w.known || time.Since(w.at) >= cacheInterval
	if !isDue || v.Revision() == w.written || w.isOutdated(v) {
		return
	}

	w.at = time.Now()
	if err := writeCache(w.path, v); err != nil {
		w.local.log.Error().Func(logs.Notify("state cache")).Err(err).Msg("cannot write the state cache")
	} else {
		w.written = v.Revision()
	}
	w.known, w.took = rows, time.Since(w.at)
}

// isOutdated reports whether the live state v is still being replayed from the log.
func (w *cacheWriter) isOutdated(v fsm.View) bool {
	// If a state from before the node's current start were cached, the next start would mistake it for the current state.
	boot := w.local.bootIn(v)
	predatesStart := !w.local.HadCache() && boot > 0 && boot < w.boot
	return v.Cluster() == nil || w.local.isBehindCache(v) || predatesStart
}

func writeCache(path string, v fsm.View) error {
	temp := filepath.Join(filepath.Dir(path), datadir.CacheTemp+"new")
	if err := durable.Replace(path, temp, func(f *os.File) error { return v.WriteCache(f) }); err != nil {
		return fmt.Errorf("write state cache: %w", err)
	}
	return nil
}
