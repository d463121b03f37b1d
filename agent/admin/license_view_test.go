package admin

import (
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// TestLicenseLosses checks that previewing and applying a license report the same losses.
func TestLicenseLosses(t *testing.T) {
	const has = "NUMBER_OF_CLUSTER_NODES;3\nNAMED_CALS;5\nSESSION_CALS;5\n"
	for _, tt := range []struct {
		name, before, text string
		want               []string
	}{
		{"more of everything", has, "NUMBER_OF_CLUSTER_NODES;4\nNAMED_CALS;6\nSESSION_CALS;6", []string{}},
		{"fewer that are free", has, "NUMBER_OF_CLUSTER_NODES;3\nNAMED_CALS;3\nSESSION_CALS;1", []string{}},
		{"one node fewer", has, "NUMBER_OF_CLUSTER_NODES;2\nNAMED_CALS;5\nSESSION_CALS;5",
			[]string{"the license allows 2 active nodes, and there are 3: beta goes on standby"}},
		{"a file that does not say how many nodes", has, "NAMED_CALS;5\nSESSION_CALS;5",
			[]string{"the license allows 1 active node, and there are 3: beta, then gamma go on standby"}},
		{"fewer than are taken", has, "NUMBER_OF_CLUSTER_NODES;3\nNAMED_CALS;1\nSESSION_CALS;5",
			[]string{"more seats are in use than the license has (1 named seat): existing ones stay; none is free until 3 are returned"}},
		{"tokens in their place", has, "NUMBER_OF_CLUSTER_NODES;3\nTOKENS;3\nSESSION_CALS;5", []string{}},
		{"a kind gone", has, "NUMBER_OF_CLUSTER_NODES;3\nNAMED_CALS;5", []string{
			"the license only has seats for identified users, but the doors do not identify users: no new session can be opened " +
				"until user.source is set",
			"5 session seats: the license no longer has any"}},
		{"ended", has, has + "TIMELIMIT;2026-02-28", []string{"the license has expired, so no new session can be opened",
			"the license has none of the seats in use (3 named seats): existing ones stay, and nobody else can have one", "5 session seats: the license no longer has any"}},
		{"not begun", has, "NUMBER_OF_CLUSTER_NODES;3;2027-01-01", []string{"the license begins on 2027-01-01 00:00Z, and no new session opens before"}},
		{"the first that counts seats", "NUMBER_OF_CLUSTER_NODES;3", "NUMBER_OF_CLUSTER_NODES;3\nSESSION_CALS;1",
			[]string{"sessions need seats from then on: 4 are open, and the license has 1"}},
	} {
		runInBubble(t, tt.name, func(t *testing.T) {
			r := newTestCluster(t)
			r.tr.must(t, &fsm.UpdateNode{ID: n2, Priority: new(7)})
			r.mustApply(tt.before)
			if strings.Contains(tt.before, "NAMED") {
				for _, user := range []string{"ada", "bob", "cy"} {
					r.tr.must(t, &fsm.AssignSeat{Kind: fsm.SeatNamed, User: user})
				}
			}
			check, err := r.client(n1, r.tok.admin).CheckLicense(t.Context(), api.LicenseSpec{Text: tt.text})
			if err != nil {
				t.Fatal(err)
			}
			if diff := cmp.Diff(tt.want, check.Losses); diff != "" {
				t.Errorf("(-want +got):\n%s", diff)
			}
			if got := r.mustApply(tt.text); !slices.Equal(got.Losses, check.Losses) || !slices.Equal(got.Changes, check.Changes) {
				t.Errorf("applied: %+v\nchecked: %+v", got, check)
			}
		})
	}
}

// TestLicenseWarnings checks that the status and the license show the same warnings, starting 30 days before expiry.
func TestLicenseWarnings(t *testing.T) {
	const nodes = "NUMBER_OF_CLUSTER_NODES;3\n"
	for _, tt := range []struct {
		name, text string
		settings   map[string]string
		want       string // the beginning of the only warning; "" for none
	}{
		{"none", "", nil, ""},
		{"none, and one is required", "", map[string]string{"license.required": "true"}, "there is no license, and without one no session opens"},
		{"31 days", nodes + "TIMELIMIT;2026-03-31", nil, ""},
		{"30 days", nodes + "TIMELIMIT;2026-03-30", nil, "the license ends after 2026-03-30, in 29 days"},
		{"a day", nodes + "TIMELIMIT;2026-03-02T18:00:00Z", nil, "the license ends at 2026-03-02 18:00Z, in a day"},
		{"a part", nodes + "NAMED_CALS;25;;2026-03-10\nSESSION_CALS;3;;2026-03-10\nUSAGE_CALS;1", nil, "a part of the license, 25 named seats and 3 session seats, ends after 2026-03-10, in 9 days"},
		{"fewer follow", nodes + "NAMED_CALS;25;;2026-03-10\nNAMED_CALS;24;2026-03-11\nSESSION_CALS;3", nil, "a part of the license, 25 named seats, ends after 2026-03-10"},
		{"as many follow, for a while", nodes + "NAMED_CALS;25;;2026-03-10\nNAMED_CALS;25;2026-03-11;2026-03-20\nSESSION_CALS;3", nil, "a part of the license, 25 named seats, ends after 2026-03-20"},
		{"a part that goes on", nodes + "NAMED_CALS;25;;2026-03-10\nNAMED_CALS;40;2026-03-11\nSESSION_CALS;3", nil, ""},
		{"a part that is over", nodes + "NAMED_CALS;25;;2026-02-10\nNAMED_CALS;40;2026-02-11;2026-03-10\nSESSION_CALS;3", nil, "a part of the license, 40 named seats, ends after 2026-03-10, in 9 days"},
		{"for users who are known", nodes + "NAMED_CALS;25", map[string]string{"user.source": "header"}, ""},
		{"and nobody is", nodes + "NAMED_CALS;25", nil, "the license only has seats for known users, and the doors know no users"},
		{"expired", nodes + "TIMELIMIT;2026-02-28", nil, "the license has ended"},
		{"early", "NUMBER_OF_CLUSTER_NODES;3;2027-01-01", nil, "the license begins on 2027-01-01 00:00Z"},
		{"too many nodes", "NUMBER_OF_CLUSTER_NODES;2", nil, "the license allows 2 active nodes, and there are 3: those beyond it go on standby"},
	} {
		runInBubble(t, tt.name, func(t *testing.T) {
			r := newTestCluster(t)
			for key, value := range tt.settings {
				r.tr.must(t, &fsm.SetSetting{Key: key, Value: value})
			}
			if tt.text != "" {
				r.mustApply(tt.text)
			}
			c := r.client(n1, r.tok.viewer)
			s, err := c.Status(t.Context())
			if err != nil {
				t.Fatal(err)
			}
			l, err := c.License(t.Context())
			if err != nil {
				t.Fatal(err)
			}
			about := slices.DeleteFunc(s.Warnings, func(w string) bool { return !strings.Contains(w, "license") })
			if len(about) > 1 || (len(about) == 1) != (tt.want != "") || len(about) == 1 && !strings.HasPrefix(about[0], tt.want) {
				t.Errorf("status says %q, want %q", about, tt.want)
			}
			if len(about) == 1 && (len(l.Notes) == 0 || l.Notes[0] != about[0]) {
				t.Errorf("the license says %q", l.Notes)
			}
		})
	}
}

func TestExpiredLicenseHasNoSeatWarnings(t *testing.T) {
	synctest.Test(t, testExpiredLicenseHasNoSeatWarnings)
}

func testExpiredLicenseHasNoSeatWarnings(t *testing.T) {
	r := newTestCluster(t)
	r.mustApply("NUMBER_OF_CLUSTER_NODES;3\nNAMED_CALS;5\nTIMELIMIT;2026-03-02")
	r.tr.must(t, &fsm.AssignSeat{Kind: fsm.SeatNamed, User: "ada"})
	got := LicenseWarnings(r.tr.fsm.View(), time.Date(2026, 3, 3, 0, 0, 0, 0, time.UTC))
	if len(got) != 1 || !strings.HasPrefix(got[0], "the license has ended") {
		t.Errorf("%q", got)
	}
}

func TestLostNodesGoOnStandbyFirst(t *testing.T) { synctest.Test(t, testLostNodesGoOnStandbyFirst) }

func testLostNodesGoOnStandbyFirst(t *testing.T) {
	r := newTestCluster(t)
	s := clusterState{view: r.tr.fsm.View(), peers: peersByID{n1: {Status: peer.StatusFailed}, n3: {Status: peer.StatusSuspect}}}
	if got, want := withLists(s).nodesOverLimitText(1), "the license allows 1 active node, and there are 3: alpha, then gamma go on standby"; got != want {
		t.Errorf("%q, want %q", got, want)
	}
	if got := withLists(s).nodesOverLimitText(3); got != "" {
		t.Error(got)
	}
}
