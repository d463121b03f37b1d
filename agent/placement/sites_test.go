package placement

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"unicode"

	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/fsm/peer"
)

func TestEachStrategyHasItsOwnTiersBySiteAndSaturation(t *testing.T) {
	saturated := Load{Usage: peer.Usage{Saturated: true}}
	cs := []Candidate{
		{Engine: "F", OtherSite: true, Load: saturated}, {Engine: "N", Load: saturated}, {Engine: "f", OtherSite: true}, {Engine: "n"},
	}
	for s, want := range map[Strategy]string{LeastLoaded{}: "n|f|N|F|", RoundRobin{}: "Nn|Ff|", User{}: "FNfn|"} {
		got := ""
		for _, tier := range Tiers(s, cs) {
			for _, c := range tier {
				got += string(c.Engine)
			}
			got += "|"
		}
		if got != want {
			t.Errorf("%s: Tiers = %s, want %s", s.Name(), got, want)
		}
	}
}

func TestNoVoterIsDemotedUntilThirdSitesNodeHasCaughtUp(t *testing.T) {
	var servers []Server
	for i, site := range "aaaabc" {
		servers = append(servers, Server{ID: peer.ID(fmt.Sprint(i)), Site: string(site), Alive: true, Voter: i < 5, Leader: i == 0})
	}
	if change, ok := NextVoterChange(sortedIDs(servers[:5]), Voters(servers), func(peer.ID) bool { return false }); ok {
		t.Errorf("NextVoterChange = %+v, want no change", change)
	}
}

func TestVotersAreSpreadOverSites(t *testing.T) {
	// Each word is a node. Its letter is the site, in upper case for a voter. It may lead (*), be silent (?) or be dead (-).
	for _, c := range []struct{ name, nodes, want string }{
		{"the witness joins last", "A A A* B B b c", "promote 6, demote 1"},
		{"new voters come from each site in turn", "A* a a b b b c", "promote 1, promote 3, promote 4, promote 6"},
		{"a swap that gains nothing", "A* A A B B b", ""},
		{"a fourth site that gains nothing", "A* A B B C d", ""},
		{"a dead voter is replaced in its site", "A* A a B B- b C", "promote 5, demote 4"},
		{"a dead voter goes before a live one", "A* A A B- B b c", "promote 6, demote 3, promote 5, demote 2"},
		{"no swap while a voter is silent", "A* A A B? B c", ""},
		{"three voters survive any site, five do not", "A* A A B C", "demote 2, demote 1"},
		{"no fewer voters while some are silent", "A* A A B? C?", ""},
		{"a voter falls silent during a swap", "A* A? A B B C", "demote 1"},
		{"dead voters go first", "A* A- A- A- B B C", "demote 3, demote 2"},
		{"a restart keeps three voters", "A* a a B? C", ""},
		{"a lost site returns", "a a a B* B b C", "promote 0, promote 1"},
	} {
		var v voterModel
		for i, word := range strings.Fields(c.nodes) {
			v.servers = append(v.servers, Server{
				ID: peer.ID(fmt.Sprint(i)), Site: strings.ToLower(word[:1]), Voter: unicode.IsUpper(rune(word[0])),
				Leader: word[1:] == "*", Silent: word[1:] == "?", Alive: word[1:] != "-",
			})
		}
		if got := strings.TrimPrefix(v.settle(t), ", "); got != c.want {
			t.Errorf("%s: the changes are %q, want %q", c.name, got, c.want)
		}
	}
}

// From any initial layout, the voter changes must come to an end and keep the quorum and the leader. With three or more sites, the
// quorum must then survive the loss of any one site.
func TestVotersOfRandomClustersEndUpSurvivingLossOfAnySite(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	rng := rand.New(rand.NewPCG(5, 6))
	for range 2000 {
		var v voterModel
		sites := map[string]bool{}
		for i := range 1 + rng.IntN(10) {
			s := Server{ID: peer.ID(fmt.Sprint(i)), Site: fmt.Sprint(rng.IntN(4)), Leader: i == 0}
			s.Alive, s.Voter = s.Leader || rng.IntN(4) > 0, s.Leader || rng.IntN(2) == 0
			v.servers, sites[s.Site] = append(v.servers, s), true
		}
		start := slices.Clone(v.servers)
		for range 20 {
			if c, ok := NextVoterChange(v.voters(), Voters(v.servers), func(peer.ID) bool { return rng.IntN(2) == 0 }); ok {
				v.servers[c.ID[0]-'0'].Voter = c.Promote
			}
			if !v.servers[0].Voter || majority(start) && !majority(v.servers) {
				t.Fatalf("%+v became %+v, want the leader and the quorum kept", start, v.servers)
			}
		}
		v.settle(t)
		for i := range v.servers {
			v.servers[i].Alive = true
		}
		v.settle(t)
		for site := range sites {
			for i := range v.servers {
				v.servers[i].Alive = v.servers[i].Site != site
			}
			if len(sites) >= 3 && !majority(v.servers) {
				t.Fatalf("losing site %s loses the quorum of %+v, want it kept", site, v.servers)
			}
		}
	}
}
