package apps

import (
	"math/rand/v2"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

func TestHomeKeepsPagesAndServesUntilAJobHasFinished(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	// Each of these is repeated every second, and reports whether the app has stopped.
	for cause, stop := range map[string]func(d *dataModel, m *machine) bool{
		"pause": func(d *dataModel, m *machine) bool {
			done, _ := m.homes.Pause(d.library(), "a")
			return done
		},
		"drain": func(d *dataModel, m *machine) bool {
			if d.View().Node(m.id).State == peer.StateActive {
				d.must(&fsm.SetNodeState{ID: m.id, State: peer.StateDraining, Until: fsm.StampOf(time.Now().Add(time.Millisecond))})
			} else if !m.homes.KeepsSessions("apps:a") {
				m.Displace(t.Context(), "", false)
			}
			return len(d.View().HomesOn(m.id)) == 0
		},
	} {
		t.Run(cause, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				d := newDataModel(t, rand.New(rand.NewPCG(1, 1)))
				d.planned = true
				d.add(d.machines[0])
				m := d.machine(d.View().Home(d.library(), "a").Node)
				response, closed := m.request("hold"), make(chan struct{})
				d.tabs.Go(func() { response(); close(closed) })
				time.Sleep(10 * time.Second)

				m.apps.reportWork(int(m.apps.ports.Load()), 20*time.Second)
				for range 15 {
					stop(d, m)
					time.Sleep(time.Second)
				}
				select {
				case <-closed:
					t.Error("the page was disconnected during the job, want it to stay")
				default:
				}
				if _, ok := m.request("list")(); !ok {
					t.Error("a request was refused during the job, want it served")
				}

				for limit := time.Now().Add(time.Minute); !stop(d, m); time.Sleep(time.Second) {
					if time.Now().After(limit) {
						t.Fatal("the app has not stopped a minute after its job")
					}
				}
			})
		})
	}
}
