package main

import (
	"maps"
	"net/http"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm"
)

// TestCommandsAskBeforeWidening checks that commands always report when they widen access, ask for confirmation on a terminal, and
// require --yes in scripts only for side effects.
func TestCommandsAskBeforeWidening(t *testing.T) {
	for _, c := range []struct {
		line, request, typed string // typed is "" without a terminal
		named, made          bool
	}{
		{"setting unset door.trusted_networks", "DELETE /v1/settings/door.trusted_networks", "", true, true},
		{"setting unset door.trusted_networks", "DELETE /v1/settings/door.trusted_networks", "n\n", true, false},
		{"setting unset door.trusted_networks", "DELETE /v1/settings/door.trusted_networks", "y\n", true, true},
		{"setting set door.document_patterns /x/{document}", "PUT /v1/settings/door.document_patterns", "", false, false},
		{"setting set door.document_patterns /x/{document} --yes", "PUT /v1/settings/door.document_patterns", "", false, true},
		{"setting import - --reset --yes", "POST /v1/settings/import", "", false, true},
		{"application add wiki --host a --engines *", "PUT /v1/applications/wiki", "", false, false},
		{"application set grafana --prefix /a/", "PUT /v1/applications/grafana", "", false, false},
		{"application set grafana --unset session.scope", "PUT /v1/applications/grafana", "", true, true},
		{"application remove grafana --yes", "DELETE /v1/applications/grafana", "", false, true},
		{"grant set finance --path /a", "PUT /v1/grants/finance", "", false, false},
		{"grant remove finance --yes", "DELETE /v1/grants/finance", "", false, true},
		{"rule add app --replace --condition true", "PUT /v1/rules/app", "n\n", true, false},
		{"rule remove app --yes", "DELETE /v1/rules/app", "", true, true},
	} {
		f, server, made := newFixture(t), newFakeAPI(t), false
		server.fill()
		server.answers[c.request] = func(r *http.Request) answer {
			if r.Header.Get(api.HeaderWiden) == api.WidenNever {
				return answer{status: 409, body: &api.Problem{Code: api.CodeWidensAccess, Widens: &[]api.Widening{{Text: "hr opens", Named: c.named}}}}
			}
			made = true
			return answer{status: 200, body: struct{}{}}
		}
		f.vars["USHER_ADDRESS"], f.terminal.in, f.stdin = server.URL, c.typed != "", strings.NewReader(c.typed+"settings: {}")
		code, _, stderr := f.do(strings.Fields(c.line)...)
		server.requests() // taking the server's lock makes it safe to read made
		if made != c.made || (code == exitDone) != c.made || !strings.Contains(stderr, "warning: hr opens") {
			t.Errorf("%+v: made %v, exit %d, %s", c, made, code, stderr)
		}
	}
}

func TestGrantOfAWholeApplication(t *testing.T) {
	f, server := newFixture(t), newFakeAPI(t)
	server.on("PUT /v1/grants/hr", api.Grant{})
	if got := runCommand(t, f, server, "grant", "add", "--application", "hr", "--to", "user:ada", "--yes"); !strings.Contains(got, `PUT /v1/grants/hr If-None-Match: * {"application":"hr","document":"*"`) {
		t.Error(got)
	}
	if got := runCommand(t, f, server, "grant", "add", "--application", "hr", "--document", "", "--to", "user:ada", "--yes"); !strings.Contains(got, "exit 2") {
		t.Errorf("an empty pattern: %s", got)
	}
}

func TestSnapshotListNamesFailures(t *testing.T) {
	f, server := newFixture(t), newFakeAPI(t)
	server.on("GET /v1/snapshots", api.List[api.SavedSnapshot]{Missing: []api.Ref{ref(id1, "bi-1")}, Failures: []string{"bi-1: permission denied"}})
	if got := runCommand(t, f, server, "snapshot", "list"); !strings.Contains(got, "exit 6") || !strings.Contains(got, "bi-1: permission denied") || strings.Contains(got, "did not respond") {
		t.Error(got)
	}
}

// TestPresetsAtAPrefix checks the paths that the door uses for a preset, even if they already begin with the application's prefix.
func TestPresetsAtAPrefix(t *testing.T) {
	v := fsm.New(fsm.Options{}).View()
	for name, preset := range applicationPresets() {
		spec := api.ApplicationSpec{Hosts: []string{"a"}, Settings: preset}
		for _, prefix := range []string{"/wiki", "/lab", "/api", "/d", "/superset", "/health", ""} {
			before := spec
			spec.Hosts, spec.Settings = []string{strings.TrimSuffix("a"+prefix+"/", "a/")}, maps.Clone(spec.Settings)
			movePresets(before, &spec, "")
			a := &fsm.Application{Hosts: spec.Hosts, Settings: []fsm.Pair{{Key: settingPatterns, Value: spec.Settings[settingPatterns]}, {Key: settingProbe, Value: spec.Settings[settingProbe]}}}
			got := strings.Join(append(v.DocumentPatterns(a), v.HealthProbe(a)), ",")
			want := strings.ReplaceAll(","+strings.TrimPrefix(preset[settingPatterns]+","+preset[settingProbe], ","), ",/", ","+prefix+"/")[1:]
			if got != want {
				t.Errorf("%s at %s: got %s, want %s", name, prefix, got, want)
			}
		}
	}
}

func TestPresetsSeeTheirProducts(t *testing.T) {
	for name, wants := range map[string][]string{
		"grafana": {"/d-solo/{document}", "/render/d-solo/{document}", "/api/dashboards/uid/{document}"}, "jupyter": {"/lab/tree/{document}..."},
		"qlikview": {"/QvAjaxZfc/QvsStatus.aspx 200"}, "shiny": {"/usher-health"},
	} {
		p := applicationPresets()[name]
		for _, want := range wants {
			if !strings.Contains(","+p[settingPatterns]+","+p[settingProbe]+",", ","+want+",") {
				t.Errorf("%s lacks %s", name, want)
			}
		}
	}
}

// TestRestoreKeepsWhatProtects checks the settings that restore --over leaves as they are.
func TestRestoreKeepsWhatProtects(t *testing.T) {
	then, err := fsm.New(fsm.Options{}).View().Preview(&fsm.InitCluster{
		UUID: "1", Name: "prod", Node: fsm.Node{ID: "aaaaaaaaaaaaaaaa", Name: "bi-1", Class: "server", Weight: 100, FeatureLevel: fsm.FeatureLevel},
		JoinToken: fsm.JoinToken{ID: "jjjjjjjj"}, Token: fsm.Token{ID: "tttttttt"}, DataKey: fsm.DataKey{ID: 1},
	}, &fsm.SealSetting{Key: "user.jwt_secret", KeyID: 1, Sealed: []byte("x")}, &fsm.SetSetting{Key: "log.level", Value: "debug"},
		&fsm.SetSetting{Key: "scheduler.pause", Value: "then"}, &fsm.SetSetting{Key: "sign_in.provider", Value: "old"})
	if err != nil {
		t.Fatal(err)
	}
	var now []api.Setting
	for key, value := range map[string]string{"sign_in.access": "granted", "engine.closed": "hr*", "sign_in.provider": "new", "door.show_node": "true"} {
		now = append(now, api.Setting{Key: key, Value: value, Source: api.SourceCluster})
	}
	out, values := restoredSettings(now, then, []omission{{"provider", "old", onlyInFile}})
	if diff := cmp.Diff(map[string]string{"log.level": "debug", "sign_in.access": "granted", "engine.closed": "hr*", "sign_in.provider": "new"}, values); diff != "" {
		t.Errorf("imported (-want +got):\n%s", diff)
	}
	var left []string
	for _, l := range out.LeftOut {
		left = append(left, l.Name)
	}
	if got := strings.Join(left, " "); got != "engine.closed scheduler.pause sign_in.access sign_in.provider user.jwt_secret" || len(out.Changes) != 2 {
		t.Errorf("left out: %s; changes: %+v", got, out.Changes)
	}
}
