package routes

import (
	"fmt"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// tableOf returns the routes to the engine e through the nodes a, b and so on, each of which is described by some words.
func tableOf(descriptions ...string) Table {
	var nodes []*fsm.Node
	gossip := map[peer.ID]peer.Peer{}
	for i, description := range descriptions {
		n := &fsm.Node{ID: peer.ID("abc"[i : i+1]), Class: peer.ClassServer, State: peer.StateActive}
		e := peer.EngineLoad{Name: "e", Health: peer.Healthy, FromCluster: true}
		p := peer.Peer{Status: peer.StatusAlive, Load: peer.Load{Received: time.Unix(1, 0)}}
		for word := range strings.FieldsSeq(description) {
			switch word {
			case "failed", "suspect":
				p.Status = peer.Status(word)
			case "dead", "unhealthy":
				e.Health = peer.Health(word)
			case "later":
				p.Load.Received = time.Unix(2, 0)
			case "busy":
				e.Health, e.Busy = peer.Unhealthy, true
			case "draining":
				n.State = peer.StateDraining
			case "stopping":
				p.Load.Refuses = peer.RefusesStopping
			case "no-credentials":
				e.NoReload = true
			case "other-url":
				e.FromCluster = false
			case "loaded":
				e.Sessions, e.Documents, e.Usage.Work = 5, []string{"x"}, peer.Work{Busy: 500, SessionCost: 100}
			}
		}
		p.Load.Engines = []peer.EngineLoad{e}
		if description == "unreported" {
			p = peer.Peer{}
		}
		nodes, gossip[n.ID] = append(nodes, n), p
	}
	engines := []fsm.SharedEngine{{Name: "e", Application: &fsm.Application{EngineURLs: []string{"url"}}}}
	return Build(engines, nodes, func(id peer.ID) peer.Peer { return gossip[id] })
}

func TestLastWorkingRouteHasTheLatestGoodReport(t *testing.T) {
	for _, tt := range []struct {
		routes  []string
		skipped peer.ID
		want    peer.EngineID
	}{
		{[]string{"dead later", "failed", "failed later"}, "", "c/e"},
		{[]string{"dead later", "failed later", "failed"}, "", "b/e"},
		{[]string{"dead later", "failed later", "failed"}, "b", "c/e"},
		{[]string{"dead", "failed unhealthy"}, "", ""},
	} {
		var got peer.EngineID
		if r := tableOf(tt.routes...).LastWorking("e", func(node peer.ID) bool { return node == tt.skipped }); r != nil {
			got = r.Engine
		}
		if got != tt.want {
			t.Errorf("the last working route among %q, without %q, is %q, want %q", tt.routes, tt.skipped, got, tt.want)
		}
	}
}

func TestOwnerIsTheNodeWithTheMildestDrawback(t *testing.T) {
	order := []string{"", "no-credentials", "suspect", "draining", "unhealthy", "dead", "unreported", "failed", "other-url"}
	for i, better := range order {
		for _, worse := range order[i+1:] {
			if got := fmt.Sprint(tableOf(better, worse).Owner("e"), tableOf(worse, better).Owner("e")); got != "a/eb/e" {
				t.Errorf("the owners among %q and %q, in both orders, are %s, want the former both times", better, worse, got)
			}
		}
	}
}

func TestSessionLeavesItsRouteOnlyForABetterOne(t *testing.T) {
	for _, tt := range []struct {
		own, other string
		avoided    peer.ID
		leaves     bool
	}{
		{"", "", "", false}, {"suspect", "", "", false}, {"busy", "", "", false},
		{"", "", "a", true}, {"failed", "draining", "", true}, {"failed", "unreported", "", true}, {"other-url", "", "", true},
		{"failed", "", "b", false}, {"failed", "failed", "", false}, {"failed", "dead", "", false}, {"failed dead", "dead", "", true},
		{"draining", "", "", true}, {"stopping", "", "", true}, {"draining", "draining", "", false}, {"draining", "unhealthy", "", false},
		{"dead", "draining", "", true}, {"unhealthy", "busy", "", true}, {"dead", "unhealthy", "", false},
	} {
		got := tableOf(tt.own, tt.other).Detour("a/e", func(node peer.ID) bool { return node == tt.avoided })
		if leaves := got != nil; leaves != tt.leaves {
			t.Errorf("%+v: the session leaves: %t", tt, leaves)
		}
	}
}

func TestLoadIncludesTheOtherRunningNodes(t *testing.T) {
	own := peer.EngineLoad{Name: "e", Sessions: 1, Documents: []string{"x", "y"}, Usage: peer.Usage{Work: peer.Work{Busy: 200, SessionCost: 7}}}
	want := own
	want.Sessions, want.Usage.Work = 5, peer.Work{Busy: 600, Queue: 100, SessionCost: 100}
	if got := tableOf("loaded", "loaded", "loaded failed").AddOthers("a", own); !reflect.DeepEqual(got, want) {
		t.Errorf("AddOthers = %+v, want %+v", got, want)
	}
}

func TestDoorTakesItsOwnRouteUnlessAnotherDoesBetter(t *testing.T) {
	for _, tt := range []struct {
		own, other string
		takes      bool
	}{
		{"", "", true}, {"busy", "", true}, {"unhealthy", "unhealthy", true}, {"dead", "dead", true}, {"dead", "failed", true},
		{"draining", "", false}, {"stopping", "", false}, {"unreported", "", false}, {"other-url", "", false},
		{"unhealthy", "", false}, {"dead", "unhealthy", false},
	} {
		if takes := tableOf(tt.own, tt.other).Through("a", "e") == "a/e"; takes != tt.takes {
			t.Errorf("%+v: the door takes its route: %t", tt, takes)
		}
	}
}
