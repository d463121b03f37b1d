package projection

import (
	"slices"
	"testing"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/door"
	"github.com/ushercluster/usher/fsm"
)

func TestQlikSenseKeepsOneSessionPerBrowserUnderLoadedDocumentPlacement(t *testing.T) {
	for _, c := range []struct {
		settings []string
		want     door.Scope
		warns    bool
	}{
		{nil, door.ScopeDocument, false},
		{[]string{"engine.driver", "qlikview", "session.scope", "document"}, door.ScopeDocument, false},
		{[]string{"engine.driver", "qliksense"}, door.ScopeBrowser, false},
		{[]string{"door.document_patterns", "/sales/sense/app/{document},?appid={document}"}, door.ScopeBrowser, false},
		{[]string{"engine.driver", "qliksense", "session.scope", "document"}, door.ScopeDocument, true},
	} {
		v := viewOf(t, append(c.settings, "placement.strategy", "loaded-document")...)
		s, err := doorSettings(v, nil)
		testkit.OK(t, err)
		warns := slices.ContainsFunc(UserWarnings(v), func(w Warning) bool { return w.About == noticeSenseScope })
		if s.Session.Scope != c.want || warns != c.warns {
			t.Errorf("with the settings %q the scope is %s and the warning %t, want %s and %t",
				c.settings, s.Session.Scope, warns, c.want, c.warns)
		}
	}
}

func TestPortalDoesNotListQlikTaskNamesAsDocuments(t *testing.T) {
	commands := []fsm.Command{&fsm.SetSetting{Key: "portal.enabled", Value: "true"}}
	for driver, documents := range map[string][]string{
		"qlikview": {"Reload of Sales.qvw"}, "qliksense": {"task:1234", "5678"}, "auto": {"task:a"},
	} {
		commands = append(commands, &fsm.PutApplication{Application: fsm.Application{
			Name: driver, Hosts: []string{driver + ".example"}, Engines: []string{driver},
			Settings: []fsm.Pair{{Key: "engine.driver", Value: driver}},
		}})
		for _, document := range documents {
			commands = append(commands, &fsm.PutTask{Task: fsm.Task{
				Name: driver + document[len(document)-1:], Document: document, Engine: driver, Cron: "0 3 * * *",
				Attempts: 1, Timeout: 1e12, CatchUp: 1e12,
			}})
		}
	}
	var got []string
	for d := range listDocuments(viewWith(t, commands...), nil, nil).All() {
		if !d.StartPage {
			got = append(got, d.Key)
		}
	}
	if want := []string{"auto:task:a", "qliksense:5678"}; !slices.Equal(slices.Sorted(slices.Values(got)), want) {
		t.Errorf("the portal lists %q, want %q", got, want)
	}
}
