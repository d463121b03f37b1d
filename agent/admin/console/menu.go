package console

import (
	"strings"

	"github.com/ushercluster/usher/agent/api"
)

// entry leads to a page from the menu.
type entry struct {
	Name, Href string
	Here       bool
	Mark       string // why to look there
	Bad        bool
}

// Menu has the pages that the caller may see, in groups.
func (v *visit) Menu() [][]entry {
	type place struct{ name, page, needs string }
	groups := [][]place{
		{{v.T("Home"), "", ""}, {v.T("Sessions"), "sessions", ""}, {v.T("Documents"), "documents", ""}, {v.T("Nodes"), "nodes", ""}, {v.T("Tasks"), "tasks", ""}},
		{{v.T("License"), "license", ""}, {v.T("Users"), "people", ""}, {v.T("Applications"), "applications", ""}, {v.T("Portal"), "portal", ""}, {v.T("Libraries"), "libraries", ""}, {v.T("Rules"), "rules", ""}, {v.T("Settings"), "settings", ""}},
		{{v.T("Alarms"), "alarms", ""}, {v.T("Audit log"), "audit", "operator"}, {v.T("Credentials"), "access", "admin"}, {v.T("Resilience"), "safety", ""}},
	}
	if v.Partial() { // the API has nothing else for them
		groups = [][]place{groups[0][1:]}
	}
	marks := v.marks()
	here, _, _ := strings.Cut(strings.TrimPrefix(v.r.URL.Path, root), "/")
	var out [][]entry
	for _, g := range groups {
		var all []entry
		for _, p := range g {
			if v.May(p.needs) {
				m := marks[p.page]
				all = append(all, entry{p.name, root + p.page, p.page == here, m.Text, m.Colour == "bad"})
			}
		}
		if len(all) > 0 {
			out = append(out, all)
		}
	}
	return out
}

// marks say at which pages somebody has to look.
func (v *visit) marks() map[string]mark {
	var failed, away int
	license := false
	for _, w := range v.Alarms {
		switch w.Code {
		case api.WarnTaskFailed, api.WarnTaskImpossible:
			failed++
		case api.WarnNodeFailed, api.WarnNodeSilent:
			away++
		case api.WarnLicense:
			license = true
		}
	}
	out := map[string]mark{}
	if failed > 0 {
		out["tasks"] = mark{Colour: "bad", Text: v.T("%d failed", failed)}
	}
	if away > 0 {
		out["nodes"] = mark{Colour: "bad", Text: v.T("%d down", away)}
	}
	if license {
		out["license"] = mark{Text: v.T("warning")}
	}
	return out
}
