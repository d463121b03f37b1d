package placement

import (
	"bufio"
	"bytes"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/fsm/peer"
)

// The script testdata/voters.script is a list of commands, one a line, against
// one cluster; after each come the voters wanted and the steps that lead there,
// which testdata/voters.txt records.
//
//	new            an empty cluster
//	add ID...      live nodes, non-voters, one after the other
//	die ID...      nodes stop
//	live ID...     they come back
//	remove ID...   they are taken out of the cluster, as by the operator
//	lead ID        that one leads
//	behind ID...   these do not catch up until they are named by "caught"
//	caught ID...
func TestVotersArePromotedAndDemotedAsNodesJoinFailAndReturn(t *testing.T) {
	script, err := os.ReadFile("testdata/voters.script")
	testkit.OK(t, err)
	var out bytes.Buffer
	v := &voterModel{behind: map[peer.ID]bool{}}
	lines := bufio.NewScanner(bytes.NewReader(script))
	for lines.Scan() {
		line := strings.TrimSpace(lines.Text())
		if line == "" || strings.HasPrefix(line, "#") {
			fmt.Fprintln(&out, line)
			continue
		}
		v.do(t, strings.Fields(line))
		fmt.Fprintf(&out, "%s\n    want %v%s\n", line, Voters(v.servers), v.settle(t))
	}
	testkit.Golden(t, "testdata/voters.txt", out.Bytes())
}

func TestOnlyASingleVoterPromotesTwoNodesWithoutWaiting(t *testing.T) {
	ids := func(list string) (out []peer.ID) {
		for id := range strings.FieldsSeq(list) {
			out = append(out, peer.ID(id))
		}
		return out
	}
	for name, tc := range map[string]struct{ current, want, ready, first string }{
		"both are ready":          {"b", "a b c", "a b c", "a c"},
		"one is behind":           {"b", "a b c", "a b", ""},
		"only one has joined":     {"a", "a b", "a b", ""},
		"four are ready":          {"a", "a b c d e", "a b c d e", "b c"},
		"two of four are ready":   {"a", "a b c d e", "c e", "c e"},
		"a ready one is unwanted": {"a", "a b c", "b d", ""},
		"two voters":              {"a b", "a b c d e", "c d e", ""},
		"three voters":            {"a b c", "a b c d e", "d e", ""},
	} {
		got := FirstVoters(ids(tc.current), ids(tc.want), func(id peer.ID) bool { return slices.Contains(ids(tc.ready), id) })
		if !slices.Equal(got, ids(tc.first)) {
			t.Errorf("%s: FirstVoters = %v, want %v", name, got, ids(tc.first))
		}
	}
}

// voterModel is a cluster to which voter changes are applied at once.
type voterModel struct {
	servers []Server
	behind  map[peer.ID]bool
	clock   time.Time
}

func (v *voterModel) do(t *testing.T, f []string) {
	if f[0] == "new" {
		*v = voterModel{behind: map[peer.ID]bool{}}
		return
	}
	for _, id := range f[1:] {
		v.clock = v.clock.Add(time.Second)
		i := slices.IndexFunc(v.servers, func(s Server) bool { return s.ID == peer.ID(id) })
		switch f[0] {
		case "add":
			v.servers = append(v.servers, Server{ID: peer.ID(id), Alive: true, Since: v.clock})
		case "die", "live":
			v.servers[i].Alive, v.servers[i].Since, v.servers[i].Leader = f[0] == "live", v.clock, false
		case "remove":
			v.servers = slices.Delete(v.servers, i, i+1)
		case "lead":
			for j := range v.servers {
				v.servers[j].Leader = j == i
			}
		case "behind":
			v.behind[peer.ID(id)] = true
		case "caught":
			delete(v.behind, peer.ID(id))
		default:
			t.Fatalf("unknown command %q", f[0])
		}
	}
}

func (v *voterModel) voters() []peer.ID {
	var ids []peer.ID
	for _, s := range v.servers {
		if s.Voter {
			ids = append(ids, s.ID)
		}
	}
	slices.Sort(ids)
	return ids
}

// settle applies voter changes until none is left, recomputing the desired voters after each.
func (v *voterModel) settle(t *testing.T) string {
	var steps strings.Builder
	for n := 0; ; n++ {
		c, ok := NextVoterChange(v.voters(), Voters(v.servers), func(id peer.ID) bool { return !v.behind[id] })
		if !ok {
			return steps.String()
		}
		if n > 20 {
			t.Fatalf("the changes go on after %s, want them to settle", steps.String())
		}
		i := slices.IndexFunc(v.servers, func(s Server) bool { return s.ID == c.ID })
		v.servers[i].Voter = c.Promote
		verb := "demote"
		if c.Promote {
			verb = "promote"
		}
		fmt.Fprintf(&steps, ", %s %s", verb, c.ID)
	}
}

// Starting from random clusters, the changes must also never replace a live voter.
func TestVoterChangesSettleAndKeepTheQuorum(t *testing.T) {
	rng := rand.New(rand.NewPCG(3, 4))
	for range 3000 {
		v := &voterModel{behind: map[peer.ID]bool{}}
		for i := range 1 + rng.IntN(8) {
			v.servers = append(v.servers, Server{
				ID: peer.ID(fmt.Sprint(i)), Alive: rng.IntN(3) > 0, Voter: rng.IntN(2) == 0,
				Since: time.Time{}.Add(time.Duration(rng.IntN(5)) * time.Second),
			})
		}
		for n := 0; ; n++ {
			before := slices.Clone(v.servers)
			want := Voters(v.servers)
			for _, id := range want {
				newcomer := !slices.ContainsFunc(before, func(s Server) bool { return s.ID == id && s.Voter })
				dropped := slices.ContainsFunc(before, func(s Server) bool { return s.Voter && s.Alive && !slices.Contains(want, s.ID) })
				if newcomer && dropped {
					t.Fatalf("Voters(%+v) = %v replaces a live voter with %s, want it kept", before, want, id)
				}
			}
			c, ok := NextVoterChange(v.voters(), want, func(peer.ID) bool { return true })
			if !ok {
				break
			}
			if n > 20 {
				t.Fatalf("the changes from %+v never end, want them to settle", before)
			}
			i := slices.IndexFunc(v.servers, func(s Server) bool { return s.ID == c.ID })
			v.servers[i].Voter = c.Promote
			if majority(before) && !majority(v.servers) {
				t.Fatalf("%+v takes the majority away from %+v, want the quorum kept", c, before)
			}
		}
	}
}

func majority(servers []Server) bool {
	voters, live := 0, 0
	for _, s := range servers {
		if s.Voter {
			voters++
			if s.Alive {
				live++
			}
		}
	}
	return 2*live > voters
}
