package stats

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm/peer"
)

func TestKeeper(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began := time.Now().Truncate(time.Minute)
		var theirs Day
		theirs.Put(began.Add(-time.Minute), Values{sessions: 99, nodesAlive: 2})
		asked := 0
		k := NewKeeper(Config{
			Self: "a", Now: time.Now, Members: func() []api.Ref { return members("a", "b") },
			Peers: func() []peer.Peer {
				a, b := node(peer.StatusAlive, 4, 100, peer.Minute{Requests: 5}), node(peer.StatusAlive, 9, 100, peer.Minute{Requests: 7})
				a.ID, b.ID, b.Since = "a", "b", time.Now()
				if s := time.Since(began); s > 80*time.Second && s < 95*time.Second {
					b.Status = peer.StatusFailed
				}
				return []peer.Peer{a, b}
			},
			Runs: func(on peer.ID, minute time.Time) Runs {
				if minute.Second() != 0 {
					t.Errorf("a minute begins at %v", minute)
				}
				return Runs{Running: len(on)}
			},
			Others: func(context.Context) []api.Figures {
				if asked++; asked < 3 {
					return nil
				}
				f := theirs.Figures(time.Time{}, began, 0)
				f.Absences = []api.Absence{{Node: api.Ref{ID: "a"}, From: began.Add(-time.Hour), Until: began}}
				return []api.Figures{f}
			},
		})
		ctx, cancel := context.WithCancel(t.Context())
		done := make(chan error, 1)
		go func() { done <- k.Run(ctx) }()
		time.Sleep(4*time.Minute + 15*time.Second)
		cancel()
		if err := <-done; err != nil {
			t.Error(err)
		}
		all, own := k.Cluster.Figures(began.Add(-time.Minute), time.Now(), 0), k.Own.Figures(began.Add(-time.Minute), time.Now(), 0)
		for name, tt := range map[string]struct{ got, want []int }{
			"sessions":        {all.Sessions, []int{99, 15, 15, 15, 15}},
			"nodes, one away": {all.Nodes, []int{2, 2, 1, 2, 2}},
			"own sessions":    {own.Sessions, []int{-1, 5, 5, 5, 5}},
			"own requests":    {own.Requests, []int{-1, 5, 5, 5, 5}},
			"own runs":        {own.Running, []int{-1, 1, 1, 1, 1}},
		} {
			if !slices.Equal(tt.got, tt.want) {
				t.Errorf("%s: %v, not %v", name, tt.got, tt.want)
			}
		}
		if got := k.Absences.Since(time.Time{}); len(got) != 2 || got[0].Node.ID != "a" || got[1].Until.Sub(got[1].From) != 10*time.Second {
			t.Errorf("away were %+v", got)
		}
		if asked != 3 {
			t.Errorf("others were asked %d times", asked)
		}
	})
}
