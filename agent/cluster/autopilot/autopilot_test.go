package autopilot

import (
	"context"
	"errors"
	"fmt"
	"net"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/cluster/consensus"
	"github.com/ushercluster/usher/agent/cluster/consensus/disk"
	"github.com/ushercluster/usher/agent/node"
	"github.com/ushercluster/usher/agent/placement"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
	"github.com/ushercluster/usher/transport/memnet"
)

// voters is a cluster of stores on an in-memory network, in fake time. The first store created the cluster and is its leader. All
// are in the node table.
type voters struct {
	net    *memnet.Net
	hosts  map[peer.ID]*memnet.Host
	stores []*consensus.Store
}

func voterID(i int) peer.ID { return peer.ID(fmt.Sprintf("aaaaaaaaaaaaaaa%c", 'b'+i)) }

func voterRow(i int) fsm.Node {
	return fsm.Node{
		ID: voterID(i), Name: fmt.Sprintf("n%d", i), Class: peer.ClassServer, Weight: 100, FeatureLevel: 1, KeyHash: []byte(voterID(i)),
	}
}

func newVoters(t *testing.T, n int) *voters {
	t.Helper()
	v := &voters{net: memnet.New(), hosts: map[peer.ID]*memnet.Host{}}
	for i := range n {
		v.hosts[voterID(i)] = v.net.Host(fmt.Sprintf("n%d", i), fmt.Sprintf("10.0.0.%d", i+1))
	}
	for i := range n {
		v.open(t, i)
	}
	for first := v.stores[0]; !first.Status().IsLeader; {
		time.Sleep(10 * time.Millisecond)
	}
	for i := 1; i < n; i++ {
		row := &fsm.AdmitNode{TokenID: "jjjj", Node: voterRow(i)}
		_, err := v.stores[0].Apply(t.Context(), fsm.Proposal{Command: row})
		testkit.OK(t, err)
		testkit.OK(t, v.stores[0].AddVoter(t.Context(), voterID(i)))
	}
	return v
}

func (v *voters) open(t *testing.T, i int) {
	t.Helper()
	host := v.hosts[voterID(i)]
	stores, err := disk.Open(filepath.Join(t.TempDir(), "raft"), zerolog.Nop())
	testkit.OK(t, err)
	if i == 0 {
		f := fsm.New(fsm.Options{})
		first, err := fsm.Encode(&fsm.InitCluster{
			UUID: "u", Name: "c", Node: voterRow(0), JoinToken: fsm.JoinToken{ID: "jjjj", Uses: fsm.MaxNodes},
			Token: fsm.Token{ID: "tttt"}, DataKey: fsm.DataKey{ID: 1},
		})
		testkit.OK(t, err)
		entry, err := fsm.EncodeEntry(fsm.Entry{Now: 1, Items: []fsm.Item{{ID: fsm.CommandID{1}, Command: first}}})
		testkit.OK(t, err)
		_, err = f.Apply(entry)
		testkit.OK(t, err)
		initial, err := f.Snapshot()
		testkit.OK(t, err)
		testkit.OK(t, stores.Bootstrap(string(voterID(0)), initial))
	}
	ln, err := host.Listen(t.Context(), "tcp", ":14747")
	testkit.OK(t, err)
	pulseLn, err := host.Listen(t.Context(), "tcp", ":14746")
	testkit.OK(t, err)
	dial := func(port string) func(context.Context, peer.ID) (net.Conn, error) {
		return func(ctx context.Context, to peer.ID) (net.Conn, error) {
			return host.DialContext(ctx, "tcp", v.hosts[to].IP()+port)
		}
	}
	s, err := consensus.Open(consensus.Config{
		Self: voterID(i), Stores: stores, FSM: fsm.New(fsm.Options{}), Listener: ln, Dial: dial(":14747"),
		Pulse: consensus.Pulse{Boot: 1, Listener: pulseLn, Remote: v.remote, Dial: dial(":14746")},
		Fatal: func(err error) { t.Error(err) }, Log: zerolog.Nop(),
	})
	testkit.OK(t, err)
	v.stores = append(v.stores, s)
	t.Cleanup(func() {
		ln.Close()
		v.net.Reset(host)
		if err := errors.Join(s.Close(), stores.Close()); err != nil {
			t.Error(err)
		}
	})
}

func (v *voters) remote(c net.Conn) (peer.ID, bool) {
	at, _, _ := net.SplitHostPort(c.RemoteAddr().String())
	for id, h := range v.hosts {
		if h.IP() == at {
			return id, true
		}
	}
	return "", false
}

// TestGossipAloneDoesNotDemoteVoters makes gossip see no nodes for minutes while all voters keep following the leader. A leader that
// trusted gossip would demote them all.
func TestGossipAloneDoesNotDemoteVoters(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		v := newVoters(t, 3)
		n := node.New(voterID(0), fsm.View{}, time.Now, zerolog.Nop())
		a := newAutopilot(Config{Node: n, Store: v.stores[0], Nodes: unseen{}, Started: time.Now()})
		collect := func() (changed bool) {
			t.Helper()
			changed, err := a.moveVoters(t.Context(), a.store.View())
			testkit.OK(t, err)
			return changed
		}
		for began := time.Now(); time.Since(began) < 2*voterGrace; time.Sleep(stepEvery) {
			if collect() || len(a.store.Status().Voters) != 3 {
				t.Fatalf("after %v: voters = %v, want all three and no change", time.Since(began), a.store.Status().Voters)
			}
		}
		if a.isLost(t.Context(), voterID(2)) {
			t.Error("isLost = true for a voter that responds, want false")
		}
		v.net.Isolate(v.hosts[voterID(2)])
		time.Sleep(10 * time.Second)
		if !a.isLost(t.Context(), voterID(2)) {
			t.Error("isLost = false for a voter that neither gossip nor a call reaches, want true")
		}
		if collect() || len(a.store.Status().Voters) != 3 {
			t.Errorf("with one voter isolated: voters = %v, want all three and no change", a.store.Status().Voters)
		}
	})
}

func TestAutopilotActsBetweenTicksOnlyUntilClusterSurvivesAFailure(t *testing.T) {
	for voters, want := range map[int]bool{1: true, 2: true, 3: false, 5: false} {
		synctest.Test(t, func(t *testing.T) {
			store := newVoters(t, voters).stores[0]
			n := node.New(voterID(0), fsm.View{}, time.Now, zerolog.Nop())
			a := newAutopilot(Config{Node: n, Store: store, Nodes: unseen{}, Started: time.Now()})

			if got := len(a.urgentSteps(store.View())) > 0; got != want {
				t.Errorf("with %d voters: has steps between ticks = %v, want %v", voters, got, want)
			}
		})
	}
}

// unseen implements Nodes for a gossip layer that sees no nodes.
type unseen struct{}

func (unseen) Peer(id peer.ID) peer.Peer             { return peer.Peer{ID: id, Status: peer.StatusUnknown} }
func (unseen) Reachable(peer.ID) bool                { return false }
func (unseen) Refused(context.Context, peer.ID) bool { return false }

// TestSeatNamesAreMergedByCurrentCaseSettings checks that the current settings determine which names are no longer canonical.
func TestSeatNamesAreMergedByCurrentCaseSettings(t *testing.T) {
	f, last := fsm.New(fsm.Options{}), byte(0)
	do := func(commands ...fsm.Command) {
		t.Helper()
		for _, c := range commands {
			b, err := fsm.Encode(c)
			testkit.OK(t, err)
			last++
			entry, err := fsm.EncodeEntry(fsm.Entry{Now: fsm.Stamp(last), Items: []fsm.Item{{ID: fsm.CommandID{last}, Command: b}}})
			testkit.OK(t, err)
			if res, err := f.Apply(entry); err != nil || res[0].Code != "" {
				t.Fatalf("Apply(%T) = %+v, %v, want success", c, res, err)
			}
		}
	}
	first := &fsm.InitCluster{
		UUID: "u", Name: "c", Node: voterRow(0), JoinToken: fsm.JoinToken{ID: "jjjj", Uses: 9},
		Token: fsm.Token{ID: "tttt"}, DataKey: fsm.DataKey{ID: 1},
	}
	first.Node.FeatureLevel = fsm.FeatureLevel
	terms := []fsm.Term{{Kind: fsm.SeatNamed, Count: 9}, {Kind: fsm.SeatDocument, Count: 9}}
	do(first, &fsm.ApplyLicense{Text: "t", Terms: terms, KeyID: 1, Sealed: []byte("s")})
	for _, name := range []string{"ada", " Ada", "Zoe\u0308"} {
		do(&fsm.AssignSeat{Kind: fsm.SeatNamed, User: name})
	}
	do(&fsm.AssignSeat{Kind: fsm.SeatDocument, User: "ada", Document: `Sales\Opp.qvw`},
		&fsm.AssignSeat{Kind: fsm.SeatDocument, User: "ben", Document: `Sales\Opp.qvw`})

	collect := func(want *fsm.MergeSeats) {
		t.Helper()
		if diff := cmp.Diff(want, oldSpellings(f.View())); diff != "" {
			t.Errorf("oldSpellings (-want +got):\n%s", diff)
		}
	}
	collect(&fsm.MergeSeats{Users: []fsm.Pair{{Key: " Ada", Value: "Ada"}, {Key: "Zoe\u0308", Value: "Zoë"}}})
	do(&fsm.SetSetting{Key: "user.ignore_case", Value: "true"}, &fsm.SetSetting{Key: "document.ignore_case", Value: "true"})
	want := &fsm.MergeSeats{
		Users:     []fsm.Pair{{Key: " Ada", Value: "ada"}, {Key: "Zoe\u0308", Value: "zoë"}},
		Documents: []fsm.Pair{{Key: `Sales\Opp.qvw`, Value: "sales/opp.qvw"}},
	}
	collect(want)
	do(want)
	collect(nil)
}

// TestGossipStatusDecidesIfNodeIsLostOrReady checks when the leader considers a node replaceable, and when it considers it ready to
// replace another.
func TestGossipStatusDecidesIfNodeIsLostOrReady(t *testing.T) {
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
			load := peer.Load{Engines: []peer.EngineLoad{{Health: dead}, {Health: c.engine}}}
			p := peer.Peer{Status: c.status, Since: now.Add(-c.since), Load: load}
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
				t.Errorf("engineNodeOf = %q, want %q", got, c.want)
			}
		})
	}
}

// TestStandbyDoesNotReplaceNodeThatStillResponds has two nodes that gossip considers lost, one of which still responds.
func TestStandbyDoesNotReplaceNodeThatStillResponds(t *testing.T) {
	active := placement.EngineNode{State: peer.StateActive, Lost: true, Duties: map[placement.Duty]placement.Ability{{}: placement.Unknown}}
	a, b, c := active, active, placement.EngineNode{ID: "c", Name: "c", State: peer.StateStandby, Ready: true}
	c.Duties = map[placement.Duty]placement.Ability{{}: placement.Proven}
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
				t.Errorf("nextStandbyChange = %+v, %t, want %+v", got, ok, tt.want)
			}
		})
	}
}

func TestNodeThatJoinsDuringAStepIsNotTakenForRemoved(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		v := newVoters(t, 1)
		v.hosts[voterID(1)] = v.net.Host("n1", "10.0.0.2")
		store := v.stores[0]
		n := node.New(voterID(0), fsm.View{}, time.Now, zerolog.Nop())
		a := newAutopilot(Config{Node: n, Store: store, Nodes: unseen{}, Started: time.Now()})
		before := store.View()

		_, err := store.Apply(t.Context(), fsm.Proposal{Command: &fsm.AdmitNode{TokenID: "jjjj", Node: voterRow(1)}})
		testkit.OK(t, err)
		testkit.OK(t, store.AddNonvoter(t.Context(), voterID(1)))

		if dropped, err := a.dropRemoved(t.Context(), before); dropped || err != nil {
			t.Errorf("dropRemoved = %v, %v; want the new node to stay", dropped, err)
		}
	})
}
