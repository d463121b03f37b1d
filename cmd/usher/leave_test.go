package main

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/ushercluster/usher/agent/node/datadir"
	"github.com/ushercluster/usher/agent/node/pki"
)

func TestLeave(t *testing.T) {
	api := newFakeAPI(t)
	api.fill()
	f := newFixture(t)
	f.vars["USHER_ADDRESS"] = api.URL
	t.Run("purge", func(t *testing.T) {
		f.machine.id, f.machine.held = id1, 3 // the agent takes a while to end
		code, out, err := f.do("leave", "--purge", "--yes", "--data-dir", "/data")
		if code != 0 || f.machine.purged != "/data" || !strings.Contains(api.requests(), "DELETE /v1/nodes/"+string(id1)) {
			t.Errorf("exit %d, purged %q: %s%s", code, f.machine.purged, out, err)
		}
	})
	t.Run("the agent that answers is another node", func(t *testing.T) {
		f.machine.id, f.machine.purged = id2, ""
		code, _, err := f.do("leave", "--purge", "--yes")
		if code != exitFailed || f.machine.purged != "" || strings.Contains(api.requests(), "DELETE") {
			t.Errorf("exit %d, purged %q: %s", code, f.machine.purged, err)
		}
	})
	t.Run("without purge", func(t *testing.T) {
		f.machine.purged = ""
		code, _, err := f.do("leave", "--yes")
		if code != 0 || f.machine.purged != "" || !strings.Contains(api.requests(), "DELETE") {
			t.Errorf("exit %d, purged %q: %s", code, f.machine.purged, err)
		}
	})
	t.Run("no agent", func(t *testing.T) {
		f.vars["USHER_ADDRESS"] = "unix:/absent.sock"
		if code, _, _ := f.do("leave", "--yes"); code != exitUnreachable {
			t.Errorf("without purge: exit %d", code)
		}
		if code, _, err := f.do("leave", "--purge", "--yes"); code != exitFailed || !strings.Contains(err, "there is no node in") {
			t.Errorf("no node: exit %d: %s", code, err)
		}
		f.machine.has = true
		if code, _, err := f.do("leave", "--purge"); code != exitUsage || f.machine.purged != "" {
			t.Errorf("not asked: exit %d: %s", code, err)
		}
		if code, _, err := f.do("leave", "--purge", "--yes", "--data-dir", "/data"); code != 0 || f.machine.purged != "/data" {
			t.Errorf("exit %d, purged %q: %s", code, f.machine.purged, err)
		}
	})
	t.Run("the agent does not end", func(t *testing.T) {
		f.machine.held = 1 << 20
		if code, _, err := f.do("leave", "--purge", "--yes"); code != exitFailed || !strings.Contains(err, "next: stop the agent") {
			t.Errorf("exit %d: %s", code, err)
		}
	})
}

// TestPurgeLeavesOtherFiles checks that a purge removes the agent's files, except those marked to stay, and nothing else.
func TestPurgeLeavesOtherFiles(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "data")
	d, err := pki.OpenDir(dir)
	if err != nil {
		t.Fatal(err)
	}
	stay := map[string]bool{"report.csv": true}
	for _, e := range datadir.Entries() {
		name := strings.ReplaceAll(e.Name, "*", "20260102T030405")
		stay[name] = e.Stays
		if err := os.WriteFile(filepath.Join(dir, name), nil, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	if err := os.WriteFile(filepath.Join(dir, "report.csv"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	lock, err := d.Lock()
	if err != nil {
		t.Fatal(err)
	}
	if err := (systemMachine{}).Purge(dir); !isLocked(err) {
		t.Errorf("purged under a running agent: %v", err)
	}
	if err := errors.Join(lock.Close(), systemMachine{}.Purge(dir)); err != nil {
		t.Fatal(err)
	}
	for name, stays := range stay {
		if _, err := os.Stat(filepath.Join(dir, name)); (err == nil) != stays {
			t.Errorf("%s: %v, should it stay: %v", name, err, stays)
		}
	}
	if err := (systemMachine{}).Purge(filepath.Join(dir, "absent")); err != nil {
		t.Error(err)
	}
}
