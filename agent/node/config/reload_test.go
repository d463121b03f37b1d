package config

import (
	"reflect"
	"slices"
	"testing"
)

// No change may be ignored silently, including one to a key that is added later.
func TestReloadAppliesEachChangedKeyOrListsItAsNeedingRestart(t *testing.T) {
	running := Config{Door: Door{TLSCerts: []string{"a"}}, API: API{TLSCert: "a"}}
	for _, f := range Fields() {
		wanted := running
		if f.set(&wanted, []string{"7s"}) != nil && f.set(&wanted, []string{"true"}) != nil {
			t.Fatalf("%s: no sample value", f.Key)
		}
		next, applied, pending := running.Reloaded(wanted)
		if len(pending) > 0 {
			wanted = running
		}
		if !slices.Equal(slices.Concat(applied, pending), []string{f.Key}) || !reflect.DeepEqual(next, wanted) {
			t.Errorf("%s: Reloaded applied %v, left %v pending and returned %+v, want exactly this key applied or pending",
				f.Key, applied, pending, next)
		}
	}
}

func TestTurningTLSOnOrOffNeedsARestart(t *testing.T) {
	with := Config{Door: Door{TLSCerts: []string{"a"}, TLSKeys: []string{"b"}}, API: API{TLSCert: "a", TLSKey: "b"}}
	for _, c := range [][2]Config{{with, {}}, {{}, with}} {
		if _, applied, pending := c[0].Reloaded(c[1]); len(applied) != 0 || len(pending) != 4 {
			t.Errorf("Reloaded applied %v and left %v pending, want all 4 keys pending", applied, pending)
		}
	}
}

func TestEngineLogsAndQlikHookNeedARestart(t *testing.T) {
	wanted := Config{Engine: Engine{Logs: []string{"a"}, Qlik: Qlik{Hook: "b"}}}
	if _, applied, pending := (Config{}).Reloaded(wanted); len(applied) != 0 || len(pending) != 2 {
		t.Errorf("Reloaded applied %v and left %v pending, want both keys pending", applied, pending)
	}
}
