package autopilot

import (
	"strings"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/placement"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// TestEngineNodeOf checks when the leader considers a node replaceable, and when it considers it ready to replace another.
func TestEngineNodeOf(t *testing.T) {
	const healthy, dead = peer.Healthy, peer.Dead
	now := time.Unix(1_900_000_000, 0)
	for _, c := range []struct {
		name    string
		status  peer.Status
		since   time.Duration
		engine  peer.Health
		started time.Duration
		want    string
	}{
		{"alive", peer.StatusAlive, time.Hour, healthy, time.Hour, "able steady"},
		{"just back", peer.StatusAlive, returnGrace - 1, healthy, time.Hour, "able"},
		{"its engine is dead", peer.StatusAlive, time.Hour, dead, time.Hour, ""},
		{"suspected", peer.StatusSuspect, time.Hour, healthy, time.Hour, ""},
		{"failed", peer.StatusFailed, 0, healthy, time.Hour, "lost"},
		{"stopped", peer.StatusLeft, restartGrace - 1, healthy, time.Hour, "away"},
		{"stopped for long", peer.StatusLeft, restartGrace, healthy, time.Hour, "lost"},
		{"not seen yet", peer.StatusUnknown, 0, healthy, restartGrace - 1, ""},
		{"never seen", peer.StatusUnknown, 0, healthy, restartGrace, "lost"},
	} {
		t.Run(c.name, func(t *testing.T) {
			p := peer.Peer{Status: c.status, Since: now.Add(-c.since), Load: peer.Load{Engines: []peer.EngineLoad{{Health: dead}, {Health: c.engine}}}}
			s := engineNodeOf(&fsm.Node{}, p, now.Add(-c.started), now)
			got := ""
			for _, is := range []struct {
				word string
				so   bool
			}{{"lost", s.Lost}, {"away", s.Restarting}, {"able", s.Ready}, {" steady", s.Stable}} {
				if is.so {
					got += is.word
				}
			}
			if got != c.want {
				t.Errorf("%q, want %q", got, c.want)
			}
		})
	}
}

// TestNextStandbyChange has two nodes that gossip considers lost, one of which still responds.
func TestNextStandbyChange(t *testing.T) {
	active := placement.EngineNode{State: peer.StateActive, Lost: true}
	a, b, c := active, active, placement.EngineNode{ID: "c", Name: "c", State: peer.StateStandby, Ready: true}
	a.ID, a.Name, b.ID, b.Name = "a", "a", "b", "b"
	for _, tt := range []struct {
		name  string
		limit int
		lives string
		want  placement.StandbyChange
	}{
		{"both are lost", 0, "", placement.StandbyChange{Activate: "c", Deactivate: "a"}},
		{"the first lives", 0, "a", placement.StandbyChange{Activate: "c", Deactivate: "b"}},
		{"both live", 0, "ab", placement.StandbyChange{}},
		{"too many, and both live", 1, "ab", placement.StandbyChange{Deactivate: "b", Drain: true}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			lives := func(id peer.ID) bool { return strings.Contains(tt.lives, string(id)) }
			got, ok := nextStandbyChange([]placement.EngineNode{a, b, c}, tt.limit, false, lives)
			if got != tt.want || ok != (tt.want != placement.StandbyChange{}) {
				t.Errorf("%+v, %t, want %+v", got, ok, tt.want)
			}
		})
	}
}
