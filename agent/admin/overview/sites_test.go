package overview

import (
	"slices"
	"strings"
	"testing"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm/peer"
)

func TestSiteThatHoldsTheQuorumIsAWarning(t *testing.T) {
	for voters, want := range map[string]string{ // a letter is a voter's site, and "-" is no site
		"---": "", "aaa": "", "abc": "", "aabb-": "",
		"abb": "site b fails", "aabb": "a third site", "a--": "site (untagged) fails", "aaabc": "nodes that are down",
	} {
		var nodes []api.Node
		for _, site := range voters {
			nodes = append(nodes, api.Node{Site: strings.Trim(string(site), "-"), Voter: true})
		}
		got := ""
		for _, w := range SiteWarnings(Sites(nodes)) {
			got += w.Text + w.Next
		}
		if (got == "") != (want == "") || !strings.Contains(got, want) {
			t.Errorf("SiteWarnings for the voters %s = %q, want %q", voters, got, want)
		}
	}
}

func TestSitesIgnoreSessionsOfLostNodes(t *testing.T) {
	got := Sites([]api.Node{
		{Site: "a", Status: peer.StatusAlive, Load: api.NodeLoad{Sessions: 3}},
		{Site: "a", Status: peer.StatusFailed, Load: api.NodeLoad{Sessions: 5}},
	})
	if want := []api.Site{{Name: "a", Nodes: 2, NodesAlive: 1, Sessions: 3}}; !slices.Equal(got, want) {
		t.Errorf("Sites = %+v, want %+v", got, want)
	}
}
