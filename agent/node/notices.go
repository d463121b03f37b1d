package node

import (
	"maps"
	"slices"
	"sync"
	"time"
)

// noticeLife is how long Set shows a notice.
const noticeLife = time.Minute

// Notices holds the warnings in this node's status about conditions that only this node can detect. The about parameter is a
// notice's key, and a notice replaces an earlier one with the same key. The zero value is ready to use and safe for concurrent use.
type Notices struct {
	mu sync.Mutex
	m  map[string]notice // by key
}

type notice struct {
	text         string
	since, until time.Time
}

// Set shows a notice for one minute from now. A notice with an empty text is not shown, but Age still tracks it.
func (n *Notices) Set(about, text string, now time.Time) {
	n.put(about, text, now, now.Add(noticeLife))
}

// Keep shows a notice until Clear is called.
func (n *Notices) Keep(about, text string, now time.Time) { n.put(about, text, now, time.Time{}) }

func (n *Notices) put(about, text string, now, until time.Time) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.m == nil {
		n.m = map[string]notice{}
	}
	since := now
	if old, ok := n.m[about]; ok && old.active(now) {
		since = old.since
	}
	n.m[about] = notice{text, since, until}
}

// Clear removes a notice.
func (n *Notices) Clear(about string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	delete(n.m, about)
}

// Age returns how long a notice has been active without interruption, or 0 if it is not active.
func (n *Notices) Age(about string, now time.Time) time.Duration {
	n.mu.Lock()
	defer n.mu.Unlock()
	if old, ok := n.m[about]; ok && old.active(now) {
		return now.Sub(old.since)
	}
	return 0
}

func (n notice) active(now time.Time) bool { return n.until.IsZero() || now.Before(n.until) }

// List returns the texts of the active notices, sorted by key.
func (n *Notices) List(now time.Time) []string {
	n.mu.Lock()
	defer n.mu.Unlock()
	out := []string{}
	for _, about := range slices.Sorted(maps.Keys(n.m)) {
		switch m := n.m[about]; {
		case !m.active(now):
			delete(n.m, about)
		case m.text != "":
			out = append(out, m.text)
		}
	}
	return out
}
