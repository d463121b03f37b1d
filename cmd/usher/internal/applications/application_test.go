package applications

import "testing"

func TestApplicationShowNotesIfPlacementStrategyOverridesSessionScope(t *testing.T) {
	for driver, want := range map[string]bool{"qlikview": true, "qliksense": false} {
		settings := map[string]string{"session.scope": "browser", "placement.strategy": "loaded-document", "engine.driver": driver}
		if got := overridden(settings, "session.scope"); (got != "") != want {
			t.Errorf("with the driver %s: remark %q, want one: %t", driver, got, want)
		}
	}
}
