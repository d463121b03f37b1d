package fsm

import "slices"

// reaches records what level 14 changes for grants.
func (r *recorder) reaches(raised bool) {
	partners := Grant{Name: "partners", Path: "/partners/*", To: []string{"group:partners"}}
	r.ok(&PutGrant{Grant: partners})
	partners.Reach = ReachPath
	if got := LevelOf(&PutGrant{Grant: partners}); got != LevelReach {
		r.t.Errorf("a grant with a reach needs level %d, want %d", got, LevelReach)
	}
	if !raised {
		return
	}
	r.ok(&PutGrant{Grant: partners})
	r.no(&PutGrant{Grant: Grant{Name: "a", Path: "/a", To: partners.To, Reach: "all"}},
		&PutGrant{Grant: Grant{Name: "a", Document: "a", To: partners.To, Reach: ReachPath}})
}

// firstAppsEngine records when an engine for apps is closed. Before the level rises, a node gets that engine, and the default application
// serves it. It removes the library of apps.
func (r *recorder) firstAppsEngine(raised bool) {
	report := func(node int, wantClosed bool, engines ...string) {
		r.t.Helper()
		n := r.f.View().Nodes()[node]
		r.ok(&ReportNode{ID: n.ID, Addr: n.Addr, Door: n.Door, Version: n.Version, FeatureLevel: n.FeatureLevel, Boot: n.Boot + 1, Engines: engines})
		if got := slices.Contains(EngineClosed.In(r.f.View()), AppsEngine); got != wantClosed {
			r.t.Errorf("after node %d has reported %q, the engine for apps is closed: %v, want %v", node, engines, got, wantClosed)
		}
	}
	report(0, false, AppsEngine)
	if raised {
		r.ok(&RemoveLibrary{Name: appsLibrary})
		report(1, false, AppsEngine)
		report(0, false, "wiki")
		report(1, false, "wiki")
		report(1, true, AppsEngine)
	}
}
