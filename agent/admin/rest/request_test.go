package rest

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"
	"unicode/utf16"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/admin/internal/statetest"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/cluster/rpc"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

func TestAgentsMaySendUnknownFields(t *testing.T) {
	var in rpc.DialBackRequest
	err := DecodeJSON([]byte(`{"addr": "a:1", "nonce": "AQ==", "newer_field": {"a": [1]}}`), &in, false)
	if err != nil || in.Addr != "a:1" || len(in.Nonce) != 1 {
		t.Errorf("DecodeJSON with an unknown field = %+v, %v; want the known fields set", in, err)
	}
	if err := DecodeJSON([]byte(`{"Addr": "b:1"}`), &in, false); err == nil {
		t.Error("DecodeJSON accepted Addr for addr, want an error")
	}
}

func TestMisspelledNameGetsASuggestion(t *testing.T) {
	known := []string{"every", "cron", "zone"}
	got := []string{
		suggest("evry", known), suggest("ZONE", known), suggest("qqqqqq", known), suggest("x", nil),
		suggest(strings.Repeat("a", 100), known),
	}
	want := []string{
		"did you mean every?", "did you mean zone?", "valid names are: every, cron, zone", "leave it out",
		"valid names are: every, cron, zone",
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("suggest differs (-want +got):\n%s", diff)
	}
}

func TestBodyIsConvertedToUTF8OrRejected(t *testing.T) {
	const body = `{"user": "J\u00f6rg \ud83d\ude00 \\ud83d 😀 ö"}`
	var little strings.Builder
	for _, u := range utf16.Encode([]rune("\uFEFF" + body)) {
		little.Write([]byte{byte(u), byte(u >> 8)})
	}
	for name, in := range map[string]string{"plain": body, "with a mark": "\uFEFF" + body, "UTF-16": little.String()} {
		if got, err := utf8Body([]byte(in)); err != nil || string(got) != body {
			t.Errorf("utf8Body(%s) = %q, %v; want %q", name, got, err, body)
		}
	}
	for in, want := range map[string]string{
		"":                             "must be a JSON object",
		"{\n\"user\": \"J\xf6rg\"}":    "line 2 of the body is not UTF-8",
		`{"user": "\ud83d"}`:           `\ud83d, which is half of a surrogate pair`,
		`{"user": "\ud83d\u0041"}`:     `\ud83d, which is half`,
		`{"user": "\uDE00\uD83D"}`:     `\uDE00, which is half`,
		`{"user": "\\\ud83dabcdefgh"}`: `\ud83d, which is half`,
	} {
		if err := DecodeJSON([]byte(in), new(map[string]string), true); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("DecodeJSON(%q) = %v, want an error with %q", in, err, want)
		}
	}
}

func TestInvalidBase64ErrorNamesTheField(t *testing.T) {
	err := DecodeJSON([]byte(`{"nonce": "?"}`), new(rpc.DialBackRequest), true)
	if got := fmt.Sprint(err); !strings.Contains(got, "the field nonce is invalid") {
		t.Errorf("DecodeJSON = %s, want it to name the field", got)
	}
}

func TestAgentsValuesAreReadAsTheyWereWritten(t *testing.T) {
	type body struct {
		Wait time.Duration `json:"wait"`
		Hash [2]byte       `json:"hash"`
	}
	var got body
	testkit.OK(t, DecodeJSON([]byte(`{"newer": 1, "wait": 1000000000, "hash": [1, 2]}`), &got, false))
	if want := (body{time.Second, [2]byte{1, 2}}); got != want {
		t.Errorf("DecodeJSON = %+v, want %+v", got, want)
	}
}

func TestInvalidTimeErrorHidesGoLayout(t *testing.T) {
	var into api.TaskSpec
	err := DecodeJSON([]byte(`{"document": "a", "start": "31.01.2030"}`), &into, true)
	if got := fmt.Sprint(err); !strings.Contains(got, "31.01.2030 is not a time") || strings.Contains(got, "2006") {
		t.Errorf("DecodeJSON = %s, want \"is not a time\" without Go's layout", got)
	}
}

// Every page size yields the same rows in the same order, each exactly once, even if many rows have equal values in the sort
// column.
func TestFindReturnsSameRowsForEveryPageSize(t *testing.T) {
	rows := make([]int, 50)
	for i := range rows {
		rows[i] = i - 25
	}
	f := Finder[int]{
		Key:    func(i int) string { return NumberKey(int64(i)) },
		Text:   func(i int) string { return fmt.Sprintf("Row %d", i) },
		States: func(i int, in func(string)) { in([]string{"even", "odd"}[i&1]) },
		Columns: map[string]func(int) string{
			"third": func(i int) string { return NumberKey(int64(i / 3)) },
			"text":  func(i int) string { return strings.Repeat("a", (i+25)%4) },
		},
	}
	for _, q := range []FindRequest{
		{}, {Column: "third"}, {Column: "third", descending: true}, {Column: "text"}, {Column: "text", descending: true},
		{State: "odd", Column: "text"}, {Words: []string{"row", "2"}},
	} {
		q.Limit = 1000
		whole, err := Find(q, rows, f, func(i int) int { return i })
		testkit.OK(t, err)
		if n := whole.Totals.Rows; n != len(whole.Items) ||
			whole.Totals.All != whole.Totals.States["odd"]+whole.Totals.States["even"] || n == 0 {
			t.Errorf("Find(%+v) = %d rows with the totals %+v, want totals that add up", q, len(whole.Items), whole.Totals)
		}
		if q.Column == "text" {
			lengths := func(a, b int) int { return (a+25)%4 - (b+25)%4 }
			if q.descending {
				lengths = func(a, b int) int { return (b+25)%4 - (a+25)%4 }
			}
			if !slices.IsSortedFunc(whole.Items, lengths) {
				t.Errorf("Find(%+v) = %v, want the rows sorted by text", q, whole.Items)
			}
		}
		for _, limit := range []int{1, 7} {
			var got []int
			w := q
			for w.Limit = limit; ; {
				page, err := Find(w, rows, f, func(i int) int { return i })
				testkit.OK(t, err)
				if got = append(got, page.Items...); page.Next == "" {
					break
				}
				last := page.Items[len(page.Items)-1]
				w.After = SortKey(w, f, last)
			}
			if !slices.Equal(got, whole.Items) {
				t.Errorf("Find(%+v) in pages of %d = %v, want %v", q, limit, got, whole.Items)
			}
		}
	}
}

func TestTopNEqualsSortingAndTruncating(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	for range 500 {
		f := TopN[int]{Limit: 1 + random.IntN(8), Compare: func(a, b int) int { return a - b }}
		var all []int
		for range random.IntN(60) {
			all = append(all, random.IntN(40))
			f.Add(all[len(all)-1])
		}
		if want := slices.Sorted(slices.Values(all))[:min(len(all), f.Limit)]; !slices.Equal(f.Sorted(), want) {
			t.Fatalf("the top %d of %v = %v, want %v", f.Limit, all, f.Sorted(), want)
		}
	}
}

func TestChangedTablesListsWhatACommandModified(t *testing.T) {
	tr := statetest.New()
	tr.Seed(t)
	weight := 7
	due := fsm.StampOf(statetest.Epoch().Add(time.Hour))
	id := fsm.OccurrenceID{Task: "sales", Due: due}
	join := tr.FSM.View().JoinTokens()[0].ID
	cases := []struct {
		name string
		cmd  func() fsm.Command
		want []string
	}{
		{"rename", func() fsm.Command { return &fsm.RenameCluster{Name: "b"} }, []string{"cluster"}},
		{"set", func() fsm.Command { return &fsm.SetSetting{Key: "log.level", Value: "warn"} }, []string{"settings"}},
		{"set again", func() fsm.Command { return &fsm.SetSetting{Key: "log.level", Value: "debug"} }, []string{"settings"}},
		{"unset", func() fsm.Command { return &fsm.UnsetSetting{Key: "log.level"} }, []string{"settings"}},
		{"update node", func() fsm.Command { return &fsm.UpdateNode{ID: statetest.N1, Weight: &weight} }, []string{"nodes"}},
		{"node state", func() fsm.Command { return &fsm.SetNodeState{ID: statetest.N1, State: peer.StateDraining} }, []string{"nodes"}},
		{"revoke join token", func() fsm.Command { return &fsm.RevokeJoinToken{ID: join} }, []string{"join_tokens"}},
		{"skip", func() fsm.Command {
			tr.Advance(due.Time().Sub(tr.Now()) + time.Second)
			return &fsm.SkipOccurrence{OccurrenceID: id, State: fsm.OccurrenceMissed}
		}, []string{"occurrences"}},
		{"run", func() fsm.Command { return &fsm.RequestRun{Task: "sales"} }, []string{"occurrences"}},
		{"pause", func() fsm.Command { return &fsm.PauseTask{Name: "sales", Paused: true} }, []string{"tasks"}},
		{"remove task", func() fsm.Command { return &fsm.RemoveTask{Name: "sales"} }, []string{"tasks", "occurrences"}},
		{"remove node", func() fsm.Command { return &fsm.RemoveNode{ID: statetest.N3} }, []string{"nodes"}},
	}
	for _, c := range cases {
		old := tr.FSM.View()
		tr.Must(t, c.cmd())
		if diff := cmp.Diff(c.want, changedTables(old.Revision(), tr.FSM.View())); diff != "" {
			t.Errorf("changedTables after %s differs (-want +got):\n%s", c.name, diff)
		}
	}
	old := tr.FSM.View()
	root := fsm.Actor{Kind: fsm.ActorLocal, ID: "root"}
	_, err := tr.Apply(fsm.Proposal{Actor: root, Command: &fsm.RenameCluster{Name: "c"}})
	testkit.OK(t, err)
	if diff := cmp.Diff([]string{"cluster", "audit"}, changedTables(old.Revision(), tr.FSM.View())); diff != "" {
		t.Errorf("changedTables after an audited command differs (-want +got):\n%s", diff)
	}
}
