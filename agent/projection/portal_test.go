package projection

import (
	"slices"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/door/portal"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

func TestPortalMergesTasksCatalogueAndEngineReports(t *testing.T) {
	task := func(name, document, engine string) *fsm.PutTask {
		return &fsm.PutTask{Task: fsm.Task{
			Name: name, Document: document, Engine: engine, Cron: "0 3 * * *", Attempts: 1, Timeout: 1e12, CatchUp: 1e12,
		}}
	}
	entry := func(e fsm.CatalogueEntry) *fsm.PutCatalogueEntry { return &fsm.PutCatalogueEntry{Entry: e} }
	wiki := fsm.Application{
		Name: "wiki", Hosts: []string{"wiki.example"}, Engines: []string{"wiki"},
		Settings: []fsm.Pair{{Key: "portal.document_address", Value: "/open?page={document}"}},
	}
	commands := []fsm.Command{
		&fsm.PutApplication{Application: wiki}, &fsm.SetSetting{Key: "document.ignore_case", Value: "true"},
		&fsm.SetSetting{Key: "portal.enabled", Value: "true"},
		task("one", "Sales", ""), task("two", `Eu\Plan`, ""), task("three", "Start", "wiki"),
		entry(fsm.CatalogueEntry{Document: "sales", Title: "Sales today", Category: "Finance"}),
		entry(fsm.CatalogueEntry{Document: "hidden", Hidden: true}), entry(fsm.CatalogueEntry{Document: "wiki:help"}),
		entry(fsm.CatalogueEntry{Document: "removed:", Title: "The tile of a removed application"}),
	}
	v := viewWith(t, commands...)
	load := func(engine string, permille int, documents ...string) peer.Peer {
		return peer.Peer{Load: peer.Load{Engines: []peer.EngineLoad{{Name: engine, Permille: permille, Documents: documents}}}}
	}
	reported := reportedDocuments(v, []peer.Peer{
		load("bi", 10, "hidden", "people"), load("wiki", 0, "help"), load("bi", -1, "what somebody typed"),
	})
	if diff := cmp.Diff([]string{"hidden", "people", "wiki:help"}, reported); diff != "" {
		t.Errorf("reportedDocuments differs (-want +got):\n%s", diff)
	}
	type document struct{ Key, Title, Address, Grants string }
	got := map[string][]document{}
	for d := range listDocuments(v, reported, nil).All() {
		got[d.Application] = append(got[d.Application], document{
			d.Key, d.Title, d.Address, string(d.GrantDocument) + " " + string(d.GrantPath),
		})
	}
	want := map[string][]document{
		"": {
			{"eu/plan", `Eu\Plan`, "/doc/Eu%5CPlan", "eu/plan /doc/eu/plan"}, {"people", "people", "/doc/people", "people /doc/people"},
			{"sales", "Sales today", "/doc/Sales", "sales /doc/sales"},
		},
		"wiki": {{"wiki:help", "help", "/open?page=help", "help /open"}, {"wiki:start", "Start", "/open?page=Start", "start /open"},
			{"wiki:", "wiki", "/", " /"}},
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("listDocuments differs (-want +got):\n%s", diff)
	}
	portalOff := viewWith(t, append(commands, &fsm.SetSetting{Key: "portal.enabled", Value: "false"})...)
	if off := listDocuments(portalOff, reported, nil); slices.Collect(off.All()) != nil {
		t.Errorf("listDocuments with the portal off = %v, want none", off)
	}
}

// TestPortalHidesEntriesOfClosedApplications checks that a protected application's entries do not move to the default application.
func TestPortalHidesEntriesOfClosedApplications(t *testing.T) {
	commands := []fsm.Command{
		&fsm.SetSetting{Key: "portal.enabled", Value: "true"},
		&fsm.PutApplication{Application: fsm.Application{Name: "wiki", Hosts: []string{"wiki.example"}, Engines: []string{"wiki"}}},
	}
	for _, key := range []string{"hr:layoffs", "q1:reported", "sales", "two words:x", "wiki:help"} {
		commands = append(commands, &fsm.PutCatalogueEntry{Entry: fsm.CatalogueEntry{Document: key, Text: "described"}})
	}
	for closed, want := range map[string][]string{
		"":   {"hr:layoffs", "q1:reported", "sales", "two words:x", "wiki:help"},
		"hr": {"q1:reported", "sales", "two words:x", "wiki:help"},
	} {
		v := viewWith(t, append(commands, &fsm.SetSetting{Key: fsm.SettingClosed, Value: closed})...)
		var got []string
		for d := range listDocuments(v, []string{"q1:reported"}, nil).All() {
			if d.Text == "described" {
				got = append(got, d.Key)
			}
		}
		slices.Sort(got)
		if diff := cmp.Diff(want, got); diff != "" {
			t.Errorf("with engine.closed %q the documents differ (-want +got):\n%s", closed, diff)
		}
	}
}

func TestDocumentAddressComesFromSettingOrPatterns(t *testing.T) {
	for _, c := range []struct {
		setting  string
		patterns []string
		want     string
	}{
		{"", []string{"/doc/{document}"}, "/doc/x"}, {"/a?b={document}", []string{"/doc/{document}"}, "/a?b=x"},
		{"", []string{"X-Doc: {document}", "/*/{document}", "?appid={document}"}, "/?appid=x"},
		{"", []string{"/d/{document}/..."}, "/d/x"}, {"", []string{"X-Doc: {document}"}, ""}, {"", nil, ""},
	} {
		a, err := documentAddress(c.setting, c.patterns)
		if err != nil {
			a = portal.Address{}
		}
		if got, _ := a.Of("x"); got != c.want && !(err != nil && c.want == "") {
			t.Errorf("documentAddress(%q, %q) gives %s, want %s", c.setting, c.patterns, got, c.want)
		}
	}
}
