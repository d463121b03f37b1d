package main

import (
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"
	"unicode/utf8"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/cmd/usher/internal/cluster"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/command/commandtest"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// watchSettings runs usher setting watch against an API whose first setting changes once. It interrupts the command after the command has
// seen that change.
func watchSettings(t *testing.T, args ...string) (code int, out, err string) {
	t.Helper()
	f, api := newFixture(t), newFakeAPI(t)
	later := settings()
	later.Items[0].Value, later.Items[0].By, later.Items[0].At, later.Items[0].Modified = "false", "token:abc", commandtest.Now(), 9
	received := 0
	api.answers["GET /v1/settings"] = func(*http.Request) answer {
		received++
		if received == 1 {
			return answer{status: 200, body: settings()}
		}
		if received == 3 {
			f.Signal <- os.Interrupt // the user presses Ctrl-C
		}
		return answer{status: 200, body: later, header: map[string]string{"X-Usher-Index": "813"}}
	}
	f.Vars["USHER_ADDRESS"] = api.URL
	return f.Do(append([]string{"setting", "watch"}, args...)...)
}

// A setting is reset to its default while usher setting watch runs. The list of settings does not say who reset it, so the command must
// find that user in the setting's history.
func TestSettingWatchShowsWhoUnsetASetting(t *testing.T) {
	f, client := newFixture(t), newFakeAPI(t)
	unset := settings()
	unset.Items[0].Value, unset.Items[0].Source = "false", api.SourceDefault
	received := 0
	client.answers["GET /v1/settings"] = func(*http.Request) answer {
		received++
		if received == 1 {
			return answer{status: 200, body: settings()}
		}
		if received == 3 {
			f.Signal <- os.Interrupt
		}
		return answer{status: 200, body: unset, header: map[string]string{"X-Usher-Index": "813"}}
	}
	client.on("GET /v1/settings/door.show_node/history", api.List[api.Audit]{Items: []api.Audit{
		{Revision: 814, At: commandtest.Now(), Actor: "token:later", Action: "setting.set"},
		{Revision: 813, At: commandtest.Ago(time.Second), Actor: "token:nobody", Action: "setting.unset", Code: "denied"},
		{Revision: 813, At: commandtest.Ago(time.Second), Actor: "local:root", Action: "setting.unset"},
		{Revision: 700, At: commandtest.Ago(time.Hour), Actor: "token:abc", Action: "setting.set"},
	}})
	f.Vars["USHER_ADDRESS"] = client.URL
	code, out, err := f.Do("setting", "watch")
	if want := "03:04:04Z  door.show_node  true -> false by local:root (default)\n"; code != command.ExitDone || out != want {
		t.Errorf("setting watch: exit %d\ngot  %q\nwant %q\n%s", code, out, want, err)
	}
}

func TestSettingWatchPrintsEachChange(t *testing.T) {
	code, out, err := watchSettings(t, "door.show_node")
	if want := "03:04:05Z  door.show_node  true -> false by token:abc\n"; code != command.ExitDone || out != want || err != "" {
		t.Errorf("setting watch: exit %d\ngot  %q\nwant %q\n%s", code, out, want, err)
	}
	code, out, err = watchSettings(t, "--output", "json")
	var ch cluster.SettingChange
	jsonErr := json.Unmarshal([]byte(out), &ch)
	if code != command.ExitDone || jsonErr != nil || strings.Count(out, "\n") != 1 || ch.Old != "true" {
		t.Errorf("setting watch as JSON: exit %d, %v, %s%s; want one line with the old value true", code, jsonErr, out, err)
	}
	if code, _, err := watchSettings(t, "no.such"); code != command.ExitFailed || !strings.Contains(err, "no.such") {
		t.Errorf("setting watch no.such: exit %d, %s; want a failure that names the key", code, err)
	}
}

func TestSettingListLinesFitTheReadableWidth(t *testing.T) {
	f, api := newFixture(t), newFakeAPI(t)
	api.fill()
	f.Vars["USHER_ADDRESS"] = api.URL
	code, out, err := f.Do("setting", "list", "--long")
	if code != 0 {
		t.Fatalf("setting list: exit %d, %s; want exit 0", code, err)
	}
	for line := range strings.Lines(out) {
		if utf8.RuneCountInString(line) > output.ReadableWidth+1 {
			t.Errorf("setting list printed %d columns, want at most %d: %s", utf8.RuneCountInString(line)-1, output.ReadableWidth, line)
		}
	}
}

func TestDailyStatusTakesMinimumAndMaximumFromSingleMinutes(t *testing.T) {
	f, server := newFixture(t), newFakeAPI(t)
	f.Vars["USHER_ADDRESS"] = server.URL
	server.answers["GET /v1/figures"] = func(r *http.Request) answer {
		if r.URL.Query().Has("step") {
			return answer{
				status: 200,
				body:   api.Figures{Step: api.Duration(30 * time.Minute), Nodes: []int{2}, Sessions: []int{9}, Requests: []int{60}},
			}
		}
		return answer{
			status: 200,
			body: api.Figures{
				Step: api.Duration(time.Minute), Nodes: []int{3, 2, 3}, Sessions: []int{1, 9, 4}, Requests: []int{10, 20, 30},
			},
		}
	}
	_, out, err := f.Do("status", "--day")
	for _, want := range []string{`nodes alive +\S +2 +3 +3\n`, `sessions +\S +1 +9 +4\n`, `requests +\S +60 +60 +60\n`} {
		if !regexp.MustCompile(want).MatchString(out) {
			t.Errorf("status --day lacks a row that matches %q:\n%s%s", want, out, err)
		}
	}
}

func TestSettingListFiltersByPrefix(t *testing.T) {
	f, server := newFixture(t), newFakeAPI(t)
	f.Vars["USHER_ADDRESS"] = server.URL
	server.on("GET /v1/settings", api.List[api.Setting]{Items: []api.Setting{
		{Key: "door.max_body", Type: "size", Value: "1099511627776", Accepts: "a size", Source: "default", Help: "largest body"},
		{Key: "door.max_head", Type: "size", Value: "1025", Source: "cluster"},
		{Key: "session.limit", Type: "int", Value: "1024", Source: "default"},
	}})
	for _, tt := range []struct {
		args     string
		code     int
		has, not []string
	}{
		{"", 0, []string{"1TiB", "1025", "1024"}, []string{"largest body"}},
		{"door.", 0, []string{"1TiB", "a size", "largest body"}, []string{"session.limit", "1099511627776"}},
		{"--long", 0, []string{"session.limit", "largest body"}, nil},
		{"door. --output json", 0, []string{`"value": "1099511627776"`}, []string{"session.limit"}},
		{"dor", command.ExitFailed, []string{`no setting begins with "dor"`}, nil},
	} {
		code, out, err := f.Do(strings.Fields("setting list " + tt.args)...)
		wrong := code != tt.code
		for _, text := range tt.has {
			wrong = wrong || !strings.Contains(out+err, text)
		}
		for _, text := range tt.not {
			wrong = wrong || strings.Contains(out, text)
		}
		if wrong {
			t.Errorf("setting list %s: exit %d:\n%s%s\nwant exit %d, with %q and without %q",
				tt.args, code, out, err, tt.code, tt.has, tt.not)
		}
	}
}

// A node goes from draining to standby between two polls, so usher node drain never sees a count of zero sessions. The command must still
// report success.
func TestDrainSucceedsIfNodeIsAlreadyOnStandby(t *testing.T) {
	f, client := newFixture(t), newFakeAPI(t)
	client.fill()
	replaced := node1()
	replaced.State, replaced.StateReason, replaced.Modified = peer.StateStandby, fsm.ReasonDrained, drainedAt+1
	client.on("GET /v1/nodes/"+string(id1), drained(&api.Count{Sessions: 1, Revision: drainedAt}), replaced)
	want := "bi-1 is drained after 0s: no session is left, and is on standby now\n"
	if code, out, err := f.Do("--address", client.URL, "node", "drain", "bi-1"); code != 0 || out != want {
		t.Errorf("node drain: exit %d, %q, %q; want exit 0 and %q", code, out, err, want)
	}
}

func TestDrainWaitsForTheDoorAndSaysWhatRemains(t *testing.T) {
	node := func(door *api.DoorCount, state peer.State) api.Node {
		n := drained(&api.Count{Revision: drainedAt})
		if n.Count.Door = door; state == peer.StateStandby {
			n.State, n.StateReason, n.Modified = state, fsm.ReasonDrained, drainedAt+1
		}
		return n
	}
	const draining, standby, wait = peer.StateDraining, peer.StateStandby, api.Duration(time.Minute)
	three, two := &api.DoorCount{Streams: 3, Wait: wait}, &api.DoorCount{Streams: 2}
	for _, tt := range []struct {
		polls            []any
		progress, result string
	}{
		{[]any{node(three, draining), node(two, draining)}, "waiting for 3 open pages", "still connected: 2 open pages"},
		{[]any{node(three, standby), node(two, standby)}, "waiting for 3 open pages", "still connected: 2 open pages"},
		{[]any{node(&api.DoorCount{Wait: wait}, draining), node(two, draining)}, "waiting until new connections go", "still connected: 2"},
	} {
		f, client := newFixture(t), newFakeAPI(t)
		client.fill()
		client.on("GET /v1/nodes/"+string(id1), tt.polls...)
		code, out, err := f.Do("--address", client.URL, "node", "drain", "bi-1")
		if code != 0 || !strings.Contains(err, tt.progress) || !strings.Contains(out, tt.result) {
			t.Errorf("node drain exited with %d and printed %q, then %q; want 0, %q and %q", code, err, out, tt.progress, tt.result)
		}
	}
}

func TestDrainMovesSessions(t *testing.T) {
	const move = "POST /v1/sessions/" + sid1 + "/move"
	saved, full := &api.SessionState{Save: api.StateSaved}, refused(409, api.CodeConflict, "bi-2/shiny is full", "")
	for _, tt := range []struct {
		state         *api.SessionState
		flag          string
		response      any
		listed, moves int
		want          string
	}{
		{saved, "", api.MovedSession{}, 2, 1, "moved 1 of 1 session"},
		{nil, "--yes", api.MovedSession{}, 2, 1, "moved 1 of 1 session"},
		{nil, "", nil, 2, 0, "1 session without a saved state"},
		{saved, "--detach", nil, 2, 0, "omit --detach"},
		{saved, "", full, 9, 3, "bi-2/shiny is full"},
	} {
		f, client := newFixture(t), newFakeAPI(t)
		client.fill()
		one := api.List[api.Session]{Items: []api.Session{{ID: sid1, State: tt.state}}}
		busy, idle := drained(&api.Count{Sessions: 1, Revision: drainedAt}), drained(&api.Count{Revision: drainedAt})
		client.on("GET /v1/sessions", append(slices.Repeat([]any{one}, tt.listed), api.List[api.Session]{})...)
		client.on("GET /v1/nodes/"+string(id1), busy, busy, busy, busy, idle)
		client.on(move, tt.response)
		code, _, err := f.Do(strings.Fields("--address " + client.URL + " node drain bi-1 --move " + tt.flag)...)
		sent, drains := client.requests(), tt.moves > 0
		if (code == 0) != drains || strings.Contains(sent, "/drain") != drains ||
			strings.Count(sent, move) != tt.moves || !strings.Contains(err, tt.want) {
			t.Errorf("node drain --move %s: exit %d\n%s%s\nwant %q and %d moves", tt.flag, code, err, sent, tt.want, tt.moves)
		}
	}
}

func TestSessionShowSaysWhyTheStateWasNotRestored(t *testing.T) {
	for outcome, want := range map[string]string{
		api.StateTooLarge: "the state was larger than 32 KiB", api.StateRefused: "the engine refused",
	} {
		f, client := newFixture(t), newFakeAPI(t)
		client.on("GET /v1/sessions/"+sid1, api.Session{ID: sid1, State: &api.SessionState{Save: api.StateNone, Restore: outcome}})
		if _, out, err := f.Do("--address", client.URL, "session", "show", sid1); !strings.Contains(out, "started empty: "+want) {
			t.Errorf("session show after the restore outcome %s:\n%s%s\nwant %q", outcome, out, err, want)
		}
	}
}

func TestDrainWaitsForRunningTasks(t *testing.T) {
	const settledPolls = 4 // the minimum number of times that a draining engine is polled
	const run = "nightly@2030-01-02T02:30:00Z"
	busy, idle := drained(&api.Count{Revision: drainedAt}), drained(&api.Count{Revision: drainedAt})
	busy.Runs = []string{run}
	engine := api.Engine{ID: peer.MakeEngineID(id1, "shiny"), Name: "shiny", State: peer.StateDraining}
	reloading := engine
	reloading.Runs = busy.Runs
	for _, tt := range []struct {
		name, poll string
		flags      []string
		answers    []any
		overdue    bool
	}{
		{"node", "/v1/nodes/" + string(id1), nil, []any{busy, busy, idle}, false},
		{"deadline", "/v1/nodes/" + string(id1), []string{"--deadline", "30m"}, []any{busy}, true},
		{"engine", "/v1/engines/" + string(engine.ID), []string{"--engine", "shiny"}, append(slices.Repeat([]any{reloading}, 2*settledPolls), engine), false},
	} {
		f, client := newFixture(t), newFakeAPI(t)
		client.fill()
		client.on("POST /v1/engines/bi-1/shiny/drain", engine)
		client.on("GET "+tt.poll, tt.answers...)
		now := commandtest.Now()
		f.Now = func() time.Time { now = now.Add(time.Minute); return now }
		code, out, err := f.Do(append([]string{"--address", client.URL, "node", "drain", "bi-1"}, tt.flags...)...)
		if code != 0 || !strings.Contains(err, "1 run left ("+run+")") || strings.Contains(out, "still running: "+run) != tt.overdue {
			t.Errorf("node drain (%s): exit %d\n%s%s\nwant a wait for the run, and overdue: %v", tt.name, code, err, out, tt.overdue)
		}
		if polls := strings.Count(client.requests(), "GET "+tt.poll); polls < max(2, len(tt.answers)) {
			t.Errorf("node drain (%s) ended after %d polls, want at least %d", tt.name, polls, max(2, len(tt.answers)))
		}
	}
}

// rowsFrom returns an export response with entries of the given revisions, complete up to revision end. If end is 0, the response
// is truncated.
func rowsFrom(t *testing.T, end uint64, revisions ...uint64) answer {
	t.Helper()
	text := lines(t, revisions...)
	if end > 0 {
		text += fmt.Sprintf(`{"end":%d}`+"\n", end)
	}
	return answer{status: 200, body: []byte(text)}
}

// lines returns audit entries of the given revisions in export format.
func lines(t *testing.T, revisions ...uint64) string {
	t.Helper()
	var b strings.Builder
	enc := json.NewEncoder(&b)
	enc.SetEscapeHTML(false)
	for _, rev := range revisions {
		testkit.OK(t, enc.Encode(api.Audit{Revision: rev, At: commandtest.Now(), Actor: "token:<a>", Result: api.AuditDone}))
	}
	return b.String()
}

func TestAuditExportResumesAfterTheLastCompleteEntry(t *testing.T) {
	whole := lines(t, 3, 5)
	for name, c := range map[string]struct {
		before string // the file's initial content, or "-" if it does not exist
		after  int
		want   string
	}{
		"a new file": {"-", 0, lines(t, 9)}, "an empty one": {"", 0, lines(t, 9)}, "some rows": {whole, 5, whole + lines(t, 9)},
		"a torn row": {whole + lines(t, 7)[:40], 5, whole + lines(t, 9)}, "a torn row alone": {lines(t, 7)[:40], 0, lines(t, 9)},
		"a few bytes of a row": {whole + `{"rev`, 5, whole + lines(t, 9)},
		"something else":       {"root:x:0:0\n", -1, "root:x:0:0\n"}, "something else, torn": {whole + "root", -1, whole + "root"},
		"much": {strings.Repeat(whole, 5000), 5, strings.Repeat(whole, 5000) + lines(t, 9)},
	} {
		t.Run(name, func(t *testing.T) {
			f, api := newFixture(t), newFakeAPI(t)
			api.on("GET /v1/audit/export", rowsFrom(t, 12, 9))
			path := filepath.Join(t.TempDir(), "audit.jsonl")
			if c.before != "-" {
				testkit.OK(t, os.WriteFile(path, []byte(c.before), 0o600))
			}
			got := runCommand(t, f, api, "audit", "export", "--to", path)
			if received := fmt.Sprintf("after=%d\n", c.after); c.after >= 0 != strings.Contains(got, received) {
				t.Errorf("audit export:\n%s\nwant a request with %q: %v", got, received, c.after >= 0)
			}
			if b, err := os.ReadFile(path); err != nil || string(b) != c.want {
				t.Errorf("after audit export, the file holds %.200q (%v), want %.200q", b, err, c.want)
			}
		})
	}
}

// While usher audit export --follow runs, one response is cut short and the next request fails for lack of a quorum. The command must
// resume after the last entry that it printed. It stops only when its token is revoked.
func TestAuditExportFollowLosesAndRepeatsNoEntry(t *testing.T) {
	f, client := newFixture(t), newFakeAPI(t)
	client.on("GET /v1/audit/export", rowsFrom(t, 3, 1, 2), rowsFrom(t, 0, 5), refused(503,
		api.CodeNoQuorum, "no quorum", ""), rowsFrom(t, 9, 6),
		refused(403, api.CodeDenied, "the token was revoked", ""))
	got := runCommand(t, f, client, "audit", "export", "--follow", "--since", "2h")
	if f.Out.String() != lines(t, 1, 2, 5, 6) || !strings.Contains(got, "exit 5") {
		t.Errorf("audit export --follow:\n%s\nwant the entries 1, 2, 5 and 6, then exit 5", got)
	}
	for _, received := range []string{
		"after=0&since=2h\n", "after=3&index=3&wait=55s\n", "after=5&index=5&wait=55s\n", "after=9&index=9&wait=55s\n",
	} {
		if !strings.Contains(got, received) {
			t.Errorf("audit export --follow sent no request with %q", received)
		}
	}
}

func TestInterruptedAuditExportSaysWhereToResume(t *testing.T) {
	f, api := newFixture(t), newFakeAPI(t)
	api.on("GET /v1/audit/export", rowsFrom(t, 3, 1))
	f.Signal <- syscall.SIGTERM
	got := runCommand(t, f, api, "audit", "export", "--follow")
	if !strings.Contains(got, "exit 0") || !strings.Contains(got, "to continue: --after ") {
		t.Errorf("interrupted audit export:\n%s\nwant exit 0 and the value for --after", got)
	}
}

func TestAuditListFollowPrintsNewEntriesUntilAccessIsDenied(t *testing.T) {
	f, client := newFixture(t), newFakeAPI(t)
	client.fill()
	client.on("GET /v1/audit/export", rowsFrom(t, 900, 850), refused(403, api.CodeDenied, "the token was revoked", ""))
	commandtest.Golden(t, filepath.Join("commands", "audit-follow.txt"),
		runCommand(t, f, client, "audit", "list", "--follow", "--limit", "3"))
}
