package safeguard

import (
	"strings"
	"testing"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/locale"
	"github.com/ushercluster/usher/agent/engine/apps"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// expectCaution checks that there is one caution with a text, or none if want is empty.
func expectCaution(t *testing.T, name string, got []api.Caution, want string) {
	t.Helper()
	if want == "" && len(got) > 0 || want != "" && (len(got) != 1 || !strings.Contains(got[0].Text, want)) {
		t.Errorf("%s: the cautions are %v, want %q", name, got, want)
	}
}

func TestOnlyProgramsThatAffectPeoplesChangesGetANote(t *testing.T) {
	libraries := []*fsm.Library{{Name: "output"}, {Name: "share"}}
	expectCaution(t, "without a writable library", effectOnPeople(locale.Locale{}, "load", nil, libraries), "")

	libraries[1].Mode = fsm.ModeFolder
	for writes, want := range map[string]string{
		"": "shares one node", "output/* share/a": "nothing is taken back", "output/*": "", "direct": "", "none": "",
	} {
		expectCaution(t, "--writes "+writes, effectOnPeople(locale.Locale{}, "load", strings.Fields(writes), libraries), want)
	}
}

func TestDrainNamesTheApplicationsThatLoseTheirLastEngine(t *testing.T) {
	engine := func(name string) api.Engine { return api.Engine{Name: name, Application: name, Health: peer.Healthy} }
	shared := engine("crm")
	shared.Shared = true
	cluster := func(change func(second *api.Node)) []api.Node {
		nodes := []api.Node{
			{ID: "n1", Engines: []api.Engine{engine("wiki"), shared}, Forwards: []string{"crm"}},
			{ID: "n2", Engines: []api.Engine{engine("wiki"), engine("pay")}, Forwards: []string{"crm"}},
		}
		for i := range nodes {
			nodes[i].State, nodes[i].Status = peer.StateActive, peer.StatusAlive
		}
		change(&nodes[1])
		return nodes
	}
	same := func(*api.Node) {}

	for name, tt := range map[string]struct {
		change       func(second *api.Node)
		node         peer.ID
		engine, want string
	}{
		"every application has another engine": {same, "n1", "", ""},
		"one application is only there":        {same, "n2", "", "active: pay"},
		"another engine of that node":          {same, "n2", "wiki", ""},
		"the only engine":                      {same, "n2", "pay", "active: pay"},
		"a shared engine has no other route":   {func(n *api.Node) { n.Forwards = nil }, "n1", "", "active: crm"},
		"a shared engine itself":               {same, "n2", "crm", "active: crm"},
		"the other node has failed":            {func(n *api.Node) { n.Status = peer.StatusFailed }, "n1", "", "active: crm, wiki"},
		"the other engine is unhealthy":        {func(n *api.Node) { n.Engines[0].Health = peer.Unhealthy }, "n1", "", "active: wiki"},
		"the other engine is draining":         {func(n *api.Node) { n.Engines[0].State = peer.StateDraining }, "n1", "", "active: wiki"},
		"the node is draining already":         {func(n *api.Node) { n.State = peer.StateDraining }, "n2", "", ""},
	} {
		expectCaution(t, name, LastEngines(locale.Locale{}, cluster(tt.change), tt.node, tt.engine, false), tt.want)
	}

	expectCaution(t, "with a scope", LastEngines(locale.Locale{}, cluster(same), "n2", "", true), "an application loses")
}

func TestFirstWorkingUploadOfAnAppAsksNothing(t *testing.T) {
	earlier, next := []api.Deployment{{By: "token:ci"}}, apps.Identity{Kind: "static", File: "index.html"}
	if got := ReplacedApp(locale.Locale{}, "site", earlier, "token:ci", apps.Identity{}, next); got != nil {
		t.Errorf("the cautions are %v, want none", got)
	}
}

func TestOnlyAnotherAuthorsDifferentProjectStopsAScript(t *testing.T) {
	sales := apps.Identity{Title: "Sales", Kind: "streamlit", File: "app.py"}
	retitled := apps.Identity{Title: "Salaries", Kind: "streamlit", File: "app.py"}
	rewritten := apps.Identity{Title: "Sales", Kind: "shiny", File: "app.R"}

	for name, tt := range map[string]struct {
		by   []string // the latest first
		next apps.Identity
		want string
	}{
		"another author and title":     {[]string{"token:other"}, retitled, api.AskAlways},
		"another author and kind":      {[]string{"token:other", "local:root"}, rewritten, api.AskAlways},
		"a pipeline changes its title": {[]string{"token:ci"}, retitled, api.AskPerson},
		"a pipeline changes its kind":  {[]string{"token:ci"}, rewritten, api.AskPerson},
		"a pipeline has a new token":   {[]string{"token:other"}, sales, api.AskPerson},
		"a pipeline was rolled back":   {[]string{"local:root", "token:ci"}, retitled, api.AskPerson},
		"the last author is unknown":   {[]string{""}, retitled, api.AskPerson},
	} {
		var earlier []api.Deployment
		for _, by := range tt.by {
			earlier = append(earlier, api.Deployment{By: by})
		}

		got := ReplacedApp(locale.Locale{}, "dashboard", earlier, "token:ci", sales, tt.next)
		if len(got) != 1 || got[0].Ask != tt.want {
			t.Errorf("%s: the cautions are %v, want one that asks %q", name, got, tt.want)
		}
	}
}
