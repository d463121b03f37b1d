package stats

import (
	"cmp"
	"slices"
	"sync"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm/peer"
)

const (
	// maxEnded is how many ended absences are kept, longest first. A limit is needed because a briefly partitioned node may see a
	// thousand others fail.
	maxEnded = 200
	// discoverWithin is how long gossip may take to discover a node after this node has started or that one has joined.
	discoverWithin = 30 * time.Second
)

// Absences records the periods in the last day during which gossip considered a node down. The zero value is ready to use and safe
// for concurrent use.
type Absences struct {
	mu           sync.Mutex
	all          []api.Absence         // sorted by start time
	undiscovered map[peer.ID]time.Time // members that gossip has not discovered, and since when
}

// Note updates the absences from gossip's current view of the members. An absence ends when its node returns or is removed.
func (a *Absences) Note(members []api.Ref, gossip []peer.Peer, now time.Time) {
	a.mu.Lock()
	defer a.mu.Unlock()
	open, met, undiscovered := map[peer.ID]int{}, make(map[peer.ID]*peer.Peer, len(gossip)), map[peer.ID]time.Time{}
	for i, x := range a.all {
		if x.Until.IsZero() {
			open[x.Node.ID] = i
		}
	}
	for i := range gossip {
		met[gossip[i].ID] = &gossip[i]
	}
	for _, n := range members {
		i, known := open[n.ID]
		delete(open, n.ID)
		switch p := met[n.ID]; {
		case p == nil:
			if undiscovered[n.ID] = cmp.Or(a.undiscovered[n.ID], now); !known && now.Sub(undiscovered[n.ID]) >= discoverWithin {
				a.all = append(a.all, api.Absence{Node: n, From: undiscovered[n.ID]})
			}
		case p.Status == peer.StatusFailed, p.Status == peer.StatusLeft:
			if !known {
				a.all = append(a.all, api.Absence{Node: n, From: p.Since, Stopped: p.Status == peer.StatusLeft})
			}
		case known:
			a.end(i, p.Since)
		}
	}
	for _, i := range open {
		a.end(i, now)
	}
	a.undiscovered = undiscovered
	a.prune(now)
}

// end closes absence i. The end is never before the start, which may come from another node's clock.
func (a *Absences) end(i int, at time.Time) {
	a.all[i].Until = slices.MaxFunc([]time.Time{at, a.all[i].From}, time.Time.Compare)
}

// Fill imports the absences that other nodes recorded before this node started, including its own. It uses the shortest nonempty
// list, because a node that was partitioned has recorded all the others as absent.
func (a *Absences) Fill(others []api.Figures, now time.Time) {
	var theirs []api.Absence
	for _, f := range others {
		if len(f.Absences) > 0 && (theirs == nil || len(f.Absences) < len(theirs)) {
			theirs = f.Absences
		}
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	own := len(a.all)
	for _, x := range theirs {
		same := slices.IndexFunc(a.all[:own], func(y api.Absence) bool {
			return y.Node.ID == x.Node.ID && lastsTo(y, x.From) && lastsTo(x, y.From)
		})
		if same < 0 {
			a.all = append(a.all, x)
		} else if x.From.Before(a.all[same].From) {
			a.all[same].From, a.all[same].Stopped = x.From, x.Stopped
		}
	}
	a.prune(now)
}

// StoppedAt returns when a node that is currently absent shut down gracefully. It returns the zero time for any other node.
func (a *Absences) StoppedAt(id peer.ID) time.Time {
	a.mu.Lock()
	defer a.mu.Unlock()

	for _, x := range a.all {
		if x.Node.ID == id && x.Stopped && x.Until.IsZero() {
			return x.From
		}
	}
	return time.Time{}
}

// Since returns the absences that had not ended before t.
func (a *Absences) Since(t time.Time) []api.Absence {
	a.mu.Lock()
	defer a.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(a.all), func(x api.Absence) bool { return !lastsTo(x, t) })
}

func (a *Absences) prune(now time.Time) {
	var open, ended []api.Absence
	for _, x := range a.all {
		if x.Until.IsZero() {
			open = append(open, x)
		} else if lastsTo(x, now.Add(-24*time.Hour)) {
			ended = append(ended, x)
		}
	}
	slices.SortStableFunc(ended, func(x, y api.Absence) int { return cmp.Compare(y.Until.Sub(y.From), x.Until.Sub(x.From)) })
	a.all = slices.Concat(open, ended[:min(len(ended), maxEnded)])
	slices.SortStableFunc(a.all, func(x, y api.Absence) int { return x.From.Compare(y.From) })
}

func lastsTo(x api.Absence, t time.Time) bool { return x.Until.IsZero() || !x.Until.Before(t) }
