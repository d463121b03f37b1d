package autopilot

import (
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/fsm"
)

// TestOldSpellings checks that the current settings determine which names are no longer canonical.
func TestOldSpellings(t *testing.T) {
	f, last := fsm.New(fsm.Options{}), byte(0)
	do := func(commands ...fsm.Command) {
		t.Helper()
		for _, c := range commands {
			b, err := fsm.Encode(c)
			if err != nil {
				t.Fatal(err)
			}
			last++
			entry, err := fsm.EncodeEntry(fsm.Entry{Now: fsm.Stamp(last), Items: []fsm.Item{{ID: fsm.CommandID{last}, Command: b}}})
			if err != nil {
				t.Fatal(err)
			}
			if res, err := f.Apply(entry); err != nil || res[0].Code != "" {
				t.Fatalf("%T: %+v, %v", c, res, err)
			}
		}
	}
	first := &fsm.InitCluster{UUID: "u", Name: "c", Node: voterRow(0), JoinToken: fsm.JoinToken{ID: "jjjj", Uses: 9}, Token: fsm.Token{ID: "tttt"}, DataKey: fsm.DataKey{ID: 1}}
	first.Node.FeatureLevel = fsm.FeatureLevel
	do(first, &fsm.ApplyLicense{Text: "t", Terms: []fsm.Term{{Kind: fsm.SeatNamed, Count: 9}, {Kind: fsm.SeatDocument, Count: 9}}, KeyID: 1, Sealed: []byte("s")})
	for _, name := range []string{"ada", " Ada", "Zoe\u0308"} {
		do(&fsm.AssignSeat{Kind: fsm.SeatNamed, User: name})
	}
	do(&fsm.AssignSeat{Kind: fsm.SeatDocument, User: "ada", Document: `Sales\Opp.qvw`}, &fsm.AssignSeat{Kind: fsm.SeatDocument, User: "ben", Document: `Sales\Opp.qvw`})

	collect := func(want *fsm.MergeSeats) {
		t.Helper()
		if diff := cmp.Diff(want, oldSpellings(f.View())); diff != "" {
			t.Errorf("(-want +got):\n%s", diff)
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
