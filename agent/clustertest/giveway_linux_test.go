package clustertest

import (
	"slices"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
)

// startsOnlyOn makes the app fail on all other nodes, or everywhere for nil.
func (s *appDataCluster) startsOnlyOn(fit *Node) {
	for n, e := range s.savers {
		e.mu.Lock()
		e.unfit = n != fit
		e.mu.Unlock()
	}
}

// reloadFor requests the app every few seconds until it responds. It returns the app's list, or "", and the homes in their order.
func (s *appDataCluster) reloadFor(door *Node, limit time.Duration) (list string, homes []string) {
	for began := time.Now(); list == "" && time.Since(began) < limit; time.Sleep(3 * time.Second) {
		list = s.user.At(door).Get("/doc/sales").header.Get("List")
		l, err := door.API().Library(s.T.Context(), api.AppDataLibrary)
		testkit.OK(s.T, err)
		for _, home := range l.Homes {
			homes = append(homes, home.Node.Name)
		}
	}
	return list, slices.Compact(homes)
}

func TestAppReturnsToTheOnlyNodeThatStartsItAndDoesNotWanderMeanwhile(t *testing.T) {
	withSavingApp(t, func(t *testing.T, s *appDataCluster) {
		fit := s.add(s.Node(1), "x")
		door := s.besides(fit)
		s.startsOnlyOn(fit)
		fit.Stop()
		if list, homes := s.reloadFor(door, 150*time.Second); list != "" || len(homes) != 2 {
			t.Errorf("while it starts nowhere, the app has the list %q and the homes %q; want none, and each node once", list, homes)
		}
		fit.Start()
		fit.WaitReady()
		list, _ := s.reloadFor(door, 20*time.Second)
		s.equal("the list after the node's return", list, "xx")
	})
}

func TestHomeTakesItsAppBackIfNoOtherNodeMayHaveIt(t *testing.T) {
	withSavingApp(t, func(t *testing.T, s *appDataCluster) {
		s.succeeds(s.admin.PutRule(t.Context(), "pin", api.RuleSpec{Resource: "sales", Condition: `node.name == "n1"`}))
		s.Settle()
		s.startsOnlyOn(nil)
		s.reloadFor(s.Node(2), time.Second)
		time.Sleep(15 * time.Second)
		s.startsOnlyOn(s.Node(1))
		list, _ := s.reloadFor(s.Node(2), 20*time.Second)
		s.equal("the list once the app can start", list, "x")
	})
}
