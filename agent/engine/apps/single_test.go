package apps

import (
	"os"
	"path/filepath"
	"regexp"
	"testing"
	"time"

	"github.com/coder/websocket"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
)

// startSingle starts app a with one process and a folder for data.
func (w *testServer) startSingle(code string) {
	testkit.OK(w, os.MkdirAll(filepath.Join(filepath.Dir(w.o.Dir), "app-data", "a"), 0o700))
	w.deploy("a/main", code, "a/"+settingsFile, "max_processes: 1")
	w.contains(w.returning("ada", "/a/"), "process 1.")
}

func TestProcessesOfASingleAppNeverOverlap(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	for cause, replace := range map[string]func(w *testServer){
		"deployment":     func(w *testServer) { w.deploy("a/more", "x") },
		"higher maximum": func(w *testServer) { w.deploy("a/"+settingsFile, "max_processes: 2") },
		"trial":          func(w *testServer) { w.contains(w.try("a", "1"), "ready") },
		"reload": func(w *testServer) {
			w.contains(w.api("POST", "reload", `{"document": "a", "timeout_seconds": 99}`), "restarted")
		},
		"secret":       func(w *testServer) { w.giveSecret("new") },
		"idle stop":    func(w *testServer) { w.wait(15 * time.Minute) },
		"unload":       func(w *testServer) { w.api("POST", "unload", `{"document": "a"}`) },
		"crash":        func(w *testServer) { go w.get("ada", "/a/crash"); w.wait(time.Minute) },
		"hung process": func(w *testServer) { w.get("ada", "/a/block"); w.wait(hungAfter + 20*time.Second) },
		"removal": func(w *testServer) {
			testkit.OK(w, os.RemoveAll(filepath.Join(w.o.Dir, "a")))
			w.wait(40 * time.Second)
			w.deploy("a/main", "two", "a/"+settingsFile, "max_processes: 1")
		},
	} {
		t.Run(cause, func(t *testing.T) {
			withTestServer(t, func(w *testServer) {
				w.restartIsolated()
				w.startSingle("stops slowly")
				replace(w)
				w.wait(2 * time.Second)
				w.contains(w.get("ben", "/a/"), "200", "process 2.")
				w.equal("starts beside another process", w.overlaps.Load(), 0)
			})
		})
	}
}

func TestSingleAppReturnsToItsPreviousVersionAndStaysThere(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	withTestServer(t, func(w *testServer) {
		w.startSingle("one")
		w.deploy("a/main", "exits")
		w.wait(10 * time.Second)
		w.equal("running processes after the failure, without a request", w.alive.Load(), 1)
		c := w.socket("ada", "a")
		w.wait(time.Hour)
		w.echo(c)
		w.contains(w.get("ben", "/a/"), "one in process 3.")

		// A request during a trial waits for its result, and does not stop it.
		w.deploy("a/main", "hangs")
		w.wait(3 * time.Minute)
		w.trial("a", "1")
		w.wait(10 * time.Second)
		w.contains(w.get("ben", "/a/"), "one in process 7.")
		w.contains(w.try("a", "1"), "failed", "start_timeout")
		w.equal("starts beside another process", w.overlaps.Load(), 0)
	})
}

func TestSingleAppFinishesItsComputationBeforeItSaves(t *testing.T) {
	withTestServer(t, func(w *testServer) {
		w.startSingle("finishes its work")
		testkit.OK(w, w.socket("ada", "a").Write(w.Context(), websocket.MessageText, []byte("2m")))
		w.deploy("a/main", "two")
		w.contains(w.get("ben", "/a/"), "two in process 2.")
		w.contains(w.api("GET", "log?document=a", ""), "saved").lacks("was killed")
		w.lacks(w.api("GET", "documents", ""), "was killed")
	})
}

func TestSingleAppThatHasClosedItsPortGetsTimeToSave(t *testing.T) {
	withTestServer(t, func(w *testServer) {
		w.startSingle("waits for a thread")
		w.deploy("a/main", "two")
		w.contains(w.get("ben", "/a/"), "two in process 2.")
		w.contains(w.api("GET", "log?document=a", ""), "saved").lacks("was killed")
	})
}

func TestKillOfASingleAppIsReportedAfterTheDeployment(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	for code, downtime := range map[string]time.Duration{"ignores the signal": exitGrace, "finishes its work": busyGrace} {
		withTestServer(t, func(w *testServer) {
			if w.startSingle(code); downtime == busyGrace {
				w.get("ada", "/a/block")
			}
			w.deploy("a/main", "two")
			w.wait(downtime + 2*fakeStart)
			w.contains(w.page("ben", "/a/"), "two in process 2.")
			w.contains(w.api("GET", "log?document=a", ""), "was killed")
			w.contains(w.api("GET", "documents", ""), "was killed")
			w.wait(crashWarning)
			w.lacks(w.api("GET", "documents", ""), "was killed")
		})
	}
}

func TestAppWithoutADataFolderKeepsItsPagesDuringADeployment(t *testing.T) {
	withTestServer(t, func(w *testServer) {
		w.deploy("a/main", "one", "a/"+settingsFile, "max_processes: 1")
		c := w.socket("ada", "a")
		w.deploy("a/main", "two")
		w.wait(10 * time.Second)
		w.contains(w.get("ben", "/a/"), "two in")
		w.echo(c)
	})
}

func TestUnitWaitsLongerThanTheEngineWaitsForAnApp(t *testing.T) {
	unit, err := os.ReadFile("../../../scripts/usher-apps.service")
	testkit.OK(t, err)
	limit := 90 * time.Second // systemd's default
	if m := regexp.MustCompile(`(?m)^TimeoutStopSec=(\d+m)in`).FindSubmatch(unit); m != nil {
		limit, _ = time.ParseDuration(string(m[1]))
	}
	if want := busyGrace + exitGrace; limit < want {
		t.Errorf("systemd kills the apps %s after a stop, want at least %s", limit, want)
	}
}
