package main

import (
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"testing"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/node/pki"
	"github.com/ushercluster/usher/cmd/usher/internal/command/commandtest"
)

// withOwnLibrary returns a stopped node that has the library docs in its data directory, and that library's folder.
func withOwnLibrary(t *testing.T) (p *packaged, own string) {
	t.Helper()
	p = newPackaged(t, "")
	p.machine.has, p.host.LibraryDir = true, filepath.Join(t.TempDir(), "srv")
	if code, _, said := p.Do("library", "prepare", p.host.LibraryDir, "--group", fmt.Sprint(os.Getgid())); code != 0 {
		t.Skipf("the temporary directory has no ACLs: %s", said)
	}

	own = filepath.Join(p.dir, "libraries", "docs")
	for name, text := range map[string]string{
		"2030/a.csv": "north", ".usher/past/1": "old",
		".usher/library": `{"id": 7, "disk": "010203"}`, "../../libraries.json": `{"7": "AQID"}`,
	} {
		testkit.OK(t, os.MkdirAll(filepath.Dir(filepath.Join(own, name)), 0o700))
		commandtest.PutFile(t, filepath.Join(own, name), text, 0o600)
	}
	return p, own
}

func TestServiceStartMovesLibrariesAndSharesThem(t *testing.T) {
	p, own := withOwnLibrary(t)
	moved := filepath.Join(p.host.LibraryDir, "docs")
	testkit.OK(t, os.Mkdir(moved, 0o700)) // from a start that did not find the files
	p.expect(t, "service start", 0, "moved library docs to "+moved, "<start usher>")

	const dir = fs.ModeDir | fs.ModeSetgid
	testkit.OK(t, os.WriteFile(filepath.Join(moved, "2030/new.csv"), nil, 0o666)) //nolint:gosec // The default ACL limits the mode.
	for name, want := range map[string]fs.FileMode{
		".": dir | 0o770, "2030": dir | 0o770, "2030/a.csv": 0o660, "2030/new.csv": 0o660,
		".usher": dir | 0o710, ".usher/library": 0o600, ".usher/past": dir | 0o700, ".usher/past/1": 0o660,
	} {
		info, err := os.Stat(filepath.Join(moved, name))
		testkit.OK(t, err)
		if info.Mode() != want {
			t.Errorf("%s has the mode %v, want %v", name, info.Mode(), want)
		}
	}
	if _, err := os.Stat(own); err == nil {
		t.Error("the data directory still has the library")
	}
}

func TestServiceStartLeavesALibraryThatItMustNotMove(t *testing.T) {
	for name, tt := range map[string]struct {
		given func(*packaged)
		code  int
		want  string
	}{
		"an agent runs": {func(p *packaged) { p.machine.collisions = []error{&pki.LockedError{}} }, 0, "is running"},
		"the node has another replica": {func(p *packaged) {
			commandtest.PutFile(t, filepath.Join(p.dir, "libraries.json"), `{"7": "BAUG"}`, 0o600)
		}, 0, "is running"},
		"the target has files": {func(p *packaged) {
			testkit.OK(t, os.MkdirAll(filepath.Join(p.host.LibraryDir, "docs", "mine"), 0o700))
		}, 1, "out of the way"},
	} {
		p, own := withOwnLibrary(t)
		tt.given(p)
		p.expect(t, "service start", tt.code, tt.want)
		if _, err := os.Stat(filepath.Join(own, "2030/a.csv")); err != nil {
			t.Errorf("if %s: %v", name, err)
		}
	}
}
