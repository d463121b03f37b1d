package fsm

import (
	"slices"
	"strings"
)

// AppsEngine is the name of the engine that usher init --apps adds.
const AppsEngine = "apps"

// BeforeFirstApp reports whether engine is the engine for apps in a cluster that has never deployed one. That engine is closed as a
// precaution, so it needs no operator's attention, and an application may claim it without consent.
func (v View) BeforeFirstApp(engine string) bool {
	l := v.Library(appsLibrary)
	return engine == AppsEngine && (l == nil || l.Rows == 0)
}

// closeFirstAppsEngine closes the engine for apps when the first node reports it, unless the cluster is prepared for it. Its folder may
// hold the apps of an earlier cluster, which the default application would serve to anyone.
func (t *tx) closeFirstAppsEngine() {
	v := viewOf(t.txn)
	if v.FeatureLevel() < levelAppsClosed || !v.BeforeFirstApp(AppsEngine) {
		return
	}
	known := slices.ContainsFunc(v.Nodes(), func(n *Node) bool { return slices.Contains(n.Engines, AppsEngine) })
	claimed := OwnerOf(v.Owners(), AppsEngine) != nil || v.ApplicationKind() == ServesApps
	if !known && !claimed {
		closed := sortedUnique(append(EngineClosed.In(v), AppsEngine))
		t.putSetting(v.SettingRow(SettingClosed), SettingClosed, strings.Join(closed, ","))
	}
}
