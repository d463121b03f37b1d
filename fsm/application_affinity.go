package fsm

import (
	"slices"
	"strings"
)

// presetAffinities recognizes the applications that were made from a preset before LevelAffinity, by a part of a setting that a path
// prefix does not change. It belongs to that level, so it must not follow later changes to the presets.
var presetAffinities = []struct{ key, part, affinity, hold string }{
	{"door.document_patterns", "/lab/tree/{document}", "168h", "1m"},
	{"door.document_patterns", "/sense/app/{document}", "30m", ""},
	{"engine.health_probe", "/QvAjaxZfc/QvsStatus.aspx", "30m", ""},
	{"engine.health_probe", "/.well-known/usher/health", "0s", ""},
	{"engine.health_probe", "/usher-health", "0s", ""},
	{"engine.health_probe", "/_stcore/health", "0s", ""},
	{"door.document_patterns", "/d-solo/{document}", "0s", ""},
	{"door.document_patterns", "/superset/dashboard/{document}", "0s", ""},
}

// addAffinities gives the existing applications the affinity of their presets. The others get the default.
func addAffinities(t *tx) {
	clusterHold := get[*Setting](t.txn, tableSettings, string(SessionHold)) != nil
	for _, a := range applicationsIn(t.txn) {
		for _, p := range presetAffinities {
			if value, _ := ownSetting(a.Settings, p.key); !strings.Contains(value, p.part) {
				continue
			}
			row := *a
			row.Meta, row.Settings = t.changed(a.Meta), append(slices.Clone(a.Settings), Pair{string(SessionAffinity), p.affinity})
			if p.hold != "" && !clusterHold && !a.HasSetting(string(SessionHold)) {
				row.Settings = append(row.Settings, Pair{string(SessionHold), p.hold})
			}
			slices.SortFunc(row.Settings, func(x, y Pair) int { return strings.Compare(x.Key, y.Key) })
			t.put(tableApplications, &row)
			break
		}
	}
}
