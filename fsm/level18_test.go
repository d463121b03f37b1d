package fsm

import (
	"path/filepath"
	"testing"
	"time"
)

// TestLevel18CommandsGiveTheirRecordedResults continues from the end of the log of level 17. Level 18 is not released, so -update
// rewrites its files.
//
// For each change of a decision, send the command before toLevel, where the result must be that of level 17, and again after it.
func TestLevel18CommandsGiveTheirRecordedResults(t *testing.T) {
	r := newRecorder(t, filepath.Join("testdata", "level-18"))
	r.next = 1 << 59 // Start above the command IDs that level 17 has used.
	r.restore("../level-17/end.snapshot.gz")
	r.now = r.f.View().At()
	r.laterSettings(18)

	r.toLevel(18)

	r.laterSettings(18)
	r.snapshot("end.snapshot.gz")
	r.keep()
	r.compare()
}

func TestSlowStartEndsAtLevel18UnlessItWasSet(t *testing.T) {
	for value, want := range map[string]time.Duration{"": 0, "30s": 30 * time.Second, "2m": 2 * time.Minute} {
		r := newRecorder(t, "")
		r.ok(initAtLevel(1, 17))
		if got := PlacementSlowStart.In(r.f.View()); got != 30*time.Second {
			t.Errorf("at level 17, the default is %s, want 30s", got)
		}
		if value != "" {
			r.ok(&SetSetting{Key: string(PlacementSlowStart), Value: value})
		}

		r.toLevel(18)
		if got := PlacementSlowStart.In(r.f.View()); got != want {
			t.Errorf("with the stored value %q, the slow start at level 18 is %s, want %s", value, got, want)
		}
	}
}

func TestPrefixMayBeWellKnownFromLevel18(t *testing.T) {
	put := func(host string) *PutApplication {
		return &PutApplication{Application: Application{Name: "a", Hosts: []string{host}, Engines: []string{"a"}}}
	}

	r := newRecorder(t, "")
	r.ok(initAtLevel(1, 17))
	r.no(put("a.example/.well-known/"))

	r.toLevel(18)
	r.ok(put("a.example/.well-known/"))
	r.ok(put("a.example/.well-known/matrix/"))
	for _, prefix := range []string{".git/", ".well-known2/", ".well-known/../", "a/.well-known/"} {
		r.no(put("a.example/" + prefix))
	}
}
