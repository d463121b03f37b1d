package qliksense

import (
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"unicode/utf16"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/fsm/peer"
)

func state() State {
	return State{
		Nodes: []Node{
			{Name: "n1", Addresses: []string{"10.0.0.1:14747", "bi-1.corp.example:443"}},
			{Name: "bi-2", Addresses: []string{"10.0.0.2:14747", ""}},
		},
		Domain: "bi.example.com", Preset: map[string]string{"session.scope": "browser"}, ValidName: peer.ValidName,
		CheckRule: func(string, string) error { return nil },
	}
}

func read(t testing.TB, name string) []byte {
	t.Helper()
	b, err := os.ReadFile(filepath.Join("testdata", name))
	testkit.OK(t, err)
	return b
}

func exportOf(t testing.TB, files ...[]byte) *Export {
	t.Helper()
	e := &Export{}
	for _, f := range files {
		testkit.OK(t, e.Add(f))
	}
	return e
}

func words(p Plan) string {
	var b strings.Builder
	for _, c := range p.Changes {
		fmt.Fprintf(&b, "change %s %s: %q -> %s\n", c.What, c.Name, c.Now, c.Then)
	}
	for _, l := range p.Left {
		fmt.Fprintf(&b, "left %s, %s: %s\n", l.Of, l.What, l.Instead)
	}
	return b.String()
}

// carriedOut returns the state after a plan is applied, with durations formatted as the cluster formats them.
func carriedOut(s State, p Plan) State {
	s.Applications, s.Rules, s.Providers = map[string]api.ApplicationSpec{}, map[string]api.RuleSpec{}, map[string]api.ProviderSpec{}
	for _, c := range p.Changes {
		switch {
		case c.Application != nil:
			a := *c.Application
			a.Settings = maps.Clone(a.Settings)
			if a.Settings["session.idle_timeout"] == "480m" {
				a.Settings["session.idle_timeout"] = "8h"
			}
			s.Applications[c.Name] = a
		case c.Rule != nil:
			s.Rules[c.Name] = *c.Rule
		case c.Provider != nil:
			s.Providers[c.Name] = c.Provider.ProviderSpec
		}
	}
	return s
}

// The files in testdata are synthetic, and use the fields in the vendor's reference.
func TestPlanConvertsProxiesAndRulesAndIsIdempotent(t *testing.T) {
	for name, files := range map[string][]string{
		"all": {"proxies.json", "rules.json", "services.json", "nodes.json"}, "rules": {"rules.json"}, "odd": {"odd.json"},
	} {
		t.Run(name, func(t *testing.T) {
			e := &Export{}
			for _, f := range files {
				testkit.OK(t, e.Add(read(t, f)))
			}
			plan := e.Plan(state())
			got := words(plan)
			testkit.Golden(t, filepath.Join("testdata", name+".txt"), got)
			if strings.Contains(got, "canary") {
				t.Error("the plan shows a value that may be a secret")
			}
			if again := e.Plan(carriedOut(state(), plan)); len(again.Changes) > 0 {
				t.Errorf("a second plan has changes, want none: %s", words(again))
			}
		})
	}
}

func TestImportKeepsOtherSettingsOfExistingApplications(t *testing.T) {
	e, s := exportOf(t,
		[]byte(`{"prefix": "hdr", "authenticationMethod": 0, "sessionCookieHeaderName": "x", "sessionInactivityTimeout": 10}`)), state()
	s.Applications = map[string]api.ApplicationSpec{"hdr": {
		Hosts: []string{"other.example"}, Engines: []string{"e*"},
		Settings: map[string]string{"session.idle_timeout": "1h", "placement.strategy": "user"},
	}}
	got := e.Plan(s).Changes
	if len(got) != 1 || got[0].Application.Hosts[0] != "other.example" || got[0].Application.Settings["placement.strategy"] != "user" ||
		got[0].Application.Settings["session.idle_timeout"] != "10m" || !strings.Contains(got[0].Now, "1h") {
		t.Errorf("Plan changes %+v, want only the idle timeout changed from 1h to 10m", got)
	}
}

func TestExportIsReadWhicheverToolSavedIt(t *testing.T) {
	plain := string(read(t, "proxies.json"))
	want := words(exportOf(t, []byte(plain)).Plan(state()))
	wide := func(order binary.AppendByteOrder) string {
		var b []byte
		for _, u := range utf16.Encode([]rune("\uFEFF" + plain)) {
			b = order.AppendUint16(b, u)
		}
		return string(b)
	}
	for name, file := range map[string]string{
		"PowerShell 5, >": wide(binary.LittleEndian), "big end": wide(binary.BigEndian),
		"a mark": "\uFEFF" + plain, "Windows line ends": strings.ReplaceAll(plain, "\n", "\r\n"),
		"ConvertTo-Json of a list":     `{"value": ` + plain + `, "Count": 4}`,
		"curl -i":                      "HTTP/1.1 200 OK\r\nContent-Type: application/json\r\n\r\n" + plain,
		"numbers with a point":         strings.ReplaceAll(plain, `Method": 1`, `Method": 1.0`),
		"entities one after the other": strings.ReplaceAll(strings.Trim(strings.TrimSpace(plain), "[]"), "\n  },\n", "\n  }\n"),
	} {
		if got := words(exportOf(t, []byte(file)).Plan(state())); got != want {
			t.Errorf("plan of a file saved as %q (-want +got):\n%s", name, cmp.Diff(want, got))
		}
	}
	for file, want := range map[string]string{
		"": "empty", " \n": "empty", "<html>": "is a web page", "id;name\n": "not JSON", "[{": "truncated",
		"\n[\n{},\n}": "line 4", "[1]": "not a list", `{"a": 1}`: "no virtual proxies",
		plain[:len(plain)/2]: "truncated", "\xff\xfe[": "is truncated",
	} {
		if err := new(Export).Add([]byte(file)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("Add(%.20q) = %v, want %q", file, err, want)
		}
	}
	cut := exportOf(t, []byte(`{"prefix": "", "authenticationMethod": 0, "loadBalancingServerNodes": ["@{id=1; name=Central; hostName=bi-1.corp.example}"]}`))
	if got := words(cut.Plan(state())); !strings.Contains(got, "on Central") || cut.hosts["central"] != "bi-1.corp.example" {
		t.Errorf("plan after ConvertTo-Json without -Depth = %s, want the node Central recognized", got)
	}
	cut = exportOf(t, []byte(`{"prefix": "", "authenticationMethod": 0, "loadBalancingServerNodes": "System.Object[]"}`))
	if got := words(cut.Plan(state())); !strings.Contains(got, "-Depth 10") {
		t.Errorf("plan of a flattened list = %s, want the advice to use -Depth 10", got)
	}
}

func TestRuleConditionsAreTranslatedOrExplained(t *testing.T) {
	for text, want := range map[string]string{
		`((node.name="Central"))`:                           "node.name == 'n1'",
		`node.IsCentral="true" or !node.iscentral = "true"`: "true",
		`node.iscentral="false" and node.@Dep="A b"`:        "(node.name != 'n1' and 'qlik.dep.a-b' in node.tags)",
		`node.@Consumer="Yes" and node.@Reload!="Yes"`:      "('qlik.consumer.yes' in node.tags and not ('qlik.reload.yes' in node.tags))",
		`node.@a="Ä" or node.@a="Ö"`:                        "a unique tag",
		`!(node.name = "Central" || node.@x != "y")`:        "not (node.name == 'n1' or not ('qlik.x.y' in node.tags))",
		`"Central" = node.name and resource.id = "a'b"`:     `(node.name == 'n1' and document.key endsWith "a'b")`,
		`resource.id matches "[0-7]{1}[a-f]*"`:              "last(split(document.key, ':')) matches '(?i)^(?:[0-7]{1}[a-f]*)$'",
		`resource.resourcetype="App" and node.name="*"`:     "true",
		`node.name="Nowhere"`:                               "no usher node matches Nowhere",
		`resource.name="Sales"`:                             "an app only by its ID",
		`resource.@a=node.@a`:                               "cannot compare",
		`user.IsAnonymous()`:                                "no equivalent of user.IsAnonymous",
		`node.name="a`:                                      "unterminated", `(node.iscentral`: "unclosed",
		``: "no condition", `node.name =`: "incomplete", `node.iscentral node.iscentral`: "cannot parse",
		strings.Repeat("(", 99): "too deeply", `"a"`: "not part of a comparison",
		`node.cpu > "1"`: "no equivalent of node.cpu", `resource.id matches "("`: "regular expression",
	} {
		tr := &translator{tags: map[string]string{}, node: func(name string) (string, error) {
			if name != "Central" {
				return "", errors.New("no usher node matches " + name)
			}
			return "n1", nil
		}}
		got, err := tr.condition(text)
		if err == nil {
			got, err = tr.resolve(got, "Central")
		}
		if err != nil {
			if !strings.Contains(err.Error(), want) {
				t.Errorf("translating %s fails with %v, want %q", text, err, want)
			}
		} else if got != want {
			t.Errorf("translating %s = %s, want %s", text, got, want)
		}
	}
}

func TestQlikCentralNodeIsRequiredOnlyIfRulesDependOnIt(t *testing.T) {
	const rim, central = `{"resourceFilter": "App_*", "rule": "node.isCentral=\"false\""}`, `{"resourceFilter": "*", "rule": "node.iscentral=\"true\""}`
	for file, want := range map[string]string{
		rim: "/qrs/servernodeconfiguration/full", rim + central: "every app on every node",
		rim + string(read(t, "nodes.json")): "node.name != 'n1'",
	} {
		if got := words(exportOf(t, []byte(file)).Plan(state())); !strings.Contains(got, want) || strings.Contains(got, "is_central") {
			t.Errorf("%s: planned %s, want %q", file, got, want)
		}
	}
}

func TestRuleIsNeverDroppedSilently(t *testing.T) {
	const other, none = `{"resourceFilter": "App_1", "rule": "node.name=\"n1\""}`, "imports all of them or none"
	for _, tt := range []struct{ category, filter, want string }{
		{"Sync", "app_*", "or node.name == 'bi-2'"},
		{"sync", "Stream_*, App_5F0C", "endsWith '5f0c' and"},
		{"Sync", "App.Object_*,Stream*", "or document.key endsWith '1' and node.name == 'n1'\n"},
		{"License", "App_5*", "1 security and license rules"},
		{"Sync.", "App_*", none},
		{"Sync", "App_5*", none},
		{"Sync", "App_*.", none},
		{"Sync", "A*", none},
		{"Sync", "\uff21pp_*", none},
	} {
		rule := fmt.Sprintf(`{"category": %q, "resourceFilter": %q, "rule": "node.name=\"bi-2\""}`, tt.category, tt.filter)
		if got := words(exportOf(t, []byte(other+rule)).Plan(state())); !strings.Contains(got, tt.want) {
			t.Errorf("%s: planned %s, want %q", rule, got, tt.want)
		}
	}
}

func FuzzAdd(f *testing.F) {
	for _, name := range []string{"proxies.json", "rules.json", "services.json", "odd.json"} {
		f.Add(read(f, name))
	}
	f.Fuzz(func(t *testing.T, file []byte) {
		var e Export
		if e.Add(file) != nil {
			return
		}
		plan := e.Plan(state())
		if again := e.Plan(carriedOut(state(), plan)); len(again.Changes) > 0 {
			t.Errorf("a second plan of %q has changes, want none: %s", file, words(again))
		}
	})
}
