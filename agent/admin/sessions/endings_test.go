package sessions

import (
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/admin/internal/statetest"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/projection"
	"github.com/ushercluster/usher/fsm"
)

// While session.max_life is unset, a page lives for 24 hours if it uses a license seat, and otherwise for 30 days.
func TestEndingsOfALifetimeDependOnTheLicense(t *testing.T) {
	const key = string(fsm.SessionMaxLife)
	license := &fsm.ApplyLicense{Text: "x", Terms: []fsm.Term{{Kind: fsm.SeatSession, Count: 5}}, Sealed: []byte("x")}
	set, unset := &fsm.SetSetting{Key: key, Value: "72h"}, &fsm.UnsetSetting{Key: key}
	unrelated := &fsm.SetSetting{Key: string(fsm.DoorShowNode), Value: "true"}

	for name, tt := range map[string]struct {
		given, change []fsm.Command
		ends          bool
	}{
		"unset with a license":    {[]fsm.Command{license, set}, []fsm.Command{unset}, true},
		"unset by a cluster file": {[]fsm.Command{license, set}, []fsm.Command{unrelated, unset}, true},
		"unset without a license": {[]fsm.Command{set}, []fsm.Command{unset}, false},
		"another setting":         {[]fsm.Command{license}, []fsm.Command{unrelated}, false},
	} {
		state := statetest.New()
		state.Seed(t)
		for _, cmd := range tt.given {
			state.Must(t, cmd)
		}

		before := state.FSM.View()
		after, err := stateAfter(before, tt.change)
		testkit.OK(t, err)
		threats := Deps{PageLife: projection.PageLife}.lifeThreats(before, after, fsm.DefaultApplication, state.Now())

		page := api.Session{Created: state.Now().Add(-48 * time.Hour)}
		if ends := len(threats) > 0 && threats[0].hits(page); ends != tt.ends {
			t.Errorf("%s: a page of two days ends: %t, want %t", name, ends, tt.ends)
		}
	}
}
