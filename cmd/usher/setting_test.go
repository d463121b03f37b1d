package main

import (
	"encoding/json"
	"net/http"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/api"
)

func TestSettingChanges(t *testing.T) {
	set := func(key, value, source string, modified uint64) api.Setting {
		return api.Setting{Key: key, Value: value, Source: source, Row: api.Row{Modified: modified}}
	}
	before := byKey([]api.Setting{set("a", "1", "default", 0), set("b", "2", "cluster", 5), set("c", "3", "cluster", 6)})
	now := byKey([]api.Setting{set("c", "0", "default", 0), set("a", "9", "cluster", 7), set("b", "2", "cluster", 5)})
	var got []string
	for _, ch := range settingChanges(before, now, nil) {
		got = append(got, ch.Key+":"+ch.Old+">"+ch.Value)
	}
	if s := strings.Join(got, " "); s != "a:1>9 c:3>0" {
		t.Errorf("got %s", s)
	}
	if got := settingChanges(before, now, []string{"b"}); len(got) != 0 {
		t.Errorf("another key: %v", got)
	}
	if got := settingChanges(nil, now, nil); len(got) != 0 {
		t.Errorf("the first answer is no change: %v", got)
	}
}

// watchSettings runs the watch against an API whose first setting changes once, and
// interrupts it when that has been seen.
func watchSettings(t *testing.T, args ...string) (code int, out, err string) {
	t.Helper()
	f, api := newFixture(t), newFakeAPI(t)
	later := settings()
	later.Items[0].Value, later.Items[0].By, later.Items[0].At, later.Items[0].Modified = "false", "token:abc", testNow(), 9
	received := 0
	api.answers["GET /v1/settings"] = func(*http.Request) answer {
		received++
		if received == 1 {
			return answer{status: 200, body: settings()}
		}
		if received == 3 {
			f.signal <- os.Interrupt // the user presses Ctrl-C
		}
		return answer{status: 200, body: later, header: map[string]string{"X-Usher-Index": "813"}}
	}
	f.vars["USHER_ADDRESS"] = api.URL
	return f.do(append([]string{"setting", "watch"}, args...)...)
}

// An unset setting has no row, so its author must come from the history.
func TestSettingWatchShowsWhoUnset(t *testing.T) {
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
			f.signal <- os.Interrupt
		}
		return answer{status: 200, body: unset, header: map[string]string{"X-Usher-Index": "813"}}
	}
	client.on("GET /v1/settings/door.show_node/history", api.List[api.Audit]{Items: []api.Audit{
		{Revision: 814, At: testNow(), Actor: "token:later", Action: "setting.set"},
		{Revision: 813, At: ago(time.Second), Actor: "token:nobody", Action: "setting.unset", Code: "denied"},
		{Revision: 813, At: ago(time.Second), Actor: "local:root", Action: "setting.unset"},
		{Revision: 700, At: ago(time.Hour), Actor: "token:abc", Action: "setting.set"},
	}})
	f.vars["USHER_ADDRESS"] = client.URL
	code, out, err := f.do("setting", "watch")
	if want := "03:04:04Z  door.show_node  true -> false by local:root (default)\n"; code != exitDone || out != want {
		t.Errorf("exit %d\ngot  %q\nwant %q\n%s", code, out, want, err)
	}
}

func TestSettingWatch(t *testing.T) {
	code, out, err := watchSettings(t, "door.show_node")
	if want := "03:04:05Z  door.show_node  true -> false by token:abc\n"; code != exitDone || out != want || err != "" {
		t.Errorf("exit %d\ngot  %q\nwant %q\n%s", code, out, want, err)
	}
	code, out, err = watchSettings(t, "--output", "json")
	var ch settingChange
	if jsonErr := json.Unmarshal([]byte(out), &ch); code != exitDone || jsonErr != nil || strings.Count(out, "\n") != 1 || ch.Old != "true" {
		t.Errorf("exit %d, %v: %s%s", code, jsonErr, out, err)
	}
	if code, _, err := watchSettings(t, "no.such"); code != exitFailed || !strings.Contains(err, "no.such") {
		t.Errorf("exit %d: %s", code, err)
	}
}

// Values are taken as written, not as YAML would interpret them.
func TestSettingsAsTyped(t *testing.T) {
	s, err := parseSettings([]byte("settings: {a: 010, b: 2022-11-28, c: yes, d: '5', e: 1_000, f: 1.10, g: &x 0x1F, h: *x}"))
	want := map[string]string{"a": "010", "b": "2022-11-28", "c": "yes", "d": "5", "e": "1_000", "f": "1.10", "g": "0x1F", "h": "0x1F"}
	if diff := cmp.Diff(want, s.Settings); diff != "" || err != nil {
		t.Errorf("%v (-want +got):\n%s", err, diff)
	}
}

// Errors in a settings file are described in terms of the file, not of Go.
func TestSettingsOfAnotherShape(t *testing.T) {
	for text, want := range map[string]string{
		"a: 1":                         `line 1: "a" is not a key of an export`,
		"settings: {a: b}\nsetings: 1": `line 2: "setings" is not a key of an export`,
		"[a, b]":                       "line 1: keys and values are expected here",
		"a":                            "line 1: keys and values are expected here",
		"settings: {}\nsettings: {}":   "line 2: settings is given in line 1 already",
		"settings: {}\n---\nsettings:": "line 2: a second document begins here",
		"settings: [a]":                "the key settings is missing",
		"# nothing":                    "the file is empty",
		"null":                         "the file is empty",
		"settings: {}\nreset: true":    "",
	} {
		_, err := parseSettings([]byte(text))
		if want == "" && err != nil || want != "" && (err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "type")) {
			t.Errorf("%q: %v", text, err)
		}
	}
}
