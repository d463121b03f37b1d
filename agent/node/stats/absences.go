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
	// maxEnded are kept, the longest: a node that is cut off for a moment sees a thousand others go.
	maxEnded = 200
	// meetWithin is how long gossip may take to meet a node, when this one has started or that one has joined.
	meetWithin = 30 * time.Second
)

// Absences are the times of the last day in which gossip had given nodes up. The zero value is ready, and safe for concurrent use.
type Absences struct {
	mu    sync.Mutex
	all   []api.Absence         // by when they began
	unmet map[peer.ID]time.Time // members of which gossip knows nothing, since when
}

// Note takes what gossip says now of the cluster's members. An absence ends when its node is back, or no member any more.
func (a *Absences) Note(members []api.Ref, gossip []peer.Peer, now time.Time) {
	a.mu.Lock()
	defer a.mu.Unlock()
	open, met, unmet := map[peer.ID]int{}, make(map[peer.ID]*peer.Peer, len(gossip)), map[peer.ID]time.Time{}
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
			if unmet[n.ID] = cmp.Or(a.unmet[n.ID], now); !known && now.Sub(unmet[n.ID]) >= meetWithin {
				a.all = append(a.all, api.Absence{Node: n, From: unmet[n.ID]})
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
	a.unmet = unmet
	a.tidy(now)
}

// end is no earlier than the beginning, which may be by another node's clock.
func (a *Absences) end(i int, at time.Time) {
	a.all[i].Until = slices.MaxFunc([]time.Time{at, a.all[i].From}, time.Time.Compare)
}

// Fill takes over what others saw before this node started, its own absence too. It believes the one that saw the fewest: who was
// cut off saw all the others go.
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
	a.tidy(now)
}

// Stopped reports whether a node is away because it was stopped.
func (a *Absences) Stopped(id peer.ID) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	return slices.ContainsFunc(a.all, func(x api.Absence) bool { return x.Node.ID == id && x.Stopped && x.Until.IsZero() })
}

// Since are those that had not ended by then.
func (a *Absences) Since(t time.Time) []api.Absence {
	a.mu.Lock()
	defer a.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(a.all), func(x api.Absence) bool { return !lastsTo(x, t) })
}

func (a *Absences) tidy(now time.Time) {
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
