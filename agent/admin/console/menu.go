package console

import (
	"strings"

	"github.com/ushercluster/usher/agent/api"
)

// entry is a menu item.
type entry struct {
	Name, Href string
	Here       bool
	Badge      string // badge text, if the page needs attention
	Bad        bool
}

// Menu returns the menu items that the caller may see, in groups.
func (v *request) Menu() [][]entry {
	type place struct{ name, page, needs string }
	groups := [][]place{
		{{v.T("Home"), "", ""}, {v.T("Sessions"), "sessions", ""}, {v.T("Documents"), "documents", ""}, {v.T("Nodes"), "nodes", ""}, {v.T("Tasks"), "tasks", ""}},
		{{v.T("License"), "license", ""}, {v.T("Users"), "people", ""}, {v.T("Applications"), "applications", ""}, {v.T("Portal"), "portal", ""}, {v.T("Libraries"), "libraries", ""}, {v.T("Rules"), "rules", ""}, {v.T("Settings"), "settings", ""}},
		{{v.T("Alarms"), "alarms", ""}, {v.T("Audit log"), "audit", "operator"}, {v.T("Credentials"), "access", "admin"}, {v.T("Resilience"), "safety", ""}},
	}
	if v.Scoped() { // the API denies all other pages to a scoped token
		groups = [][]place{groups[0][1:]}
	}
	badges := v.badges()
	here, _, _ := strings.Cut(strings.TrimPrefix(v.r.URL.Path, root), "/")
	var out [][]entry
	for _, g := range groups {
		var all []entry
		for _, p := range g {
			if v.May(p.needs) {
				m := badges[p.page]
				all = append(all, entry{p.name, root + p.page, p.page == here, m.Text, m.Class == "bad"})
			}
		}
		if len(all) > 0 {
			out = append(out, all)
		}
	}
	return out
}

// badges returns the menu badges of the pages that need attention, keyed by page.
func (v *request) badges() map[string]badge {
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
	out := map[string]badge{}
	if failed > 0 {
		out["tasks"] = badge{Class: "bad", Text: v.T("%d failed", failed)}
	}
	if away > 0 {
		out["nodes"] = badge{Class: "bad", Text: v.T("%d down", away)}
	}
	if license {
		out["license"] = badge{Text: v.T("warning")}
	}
	return out
}
