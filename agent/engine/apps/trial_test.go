package apps

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"testing/fstest"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/engine"
)

func (w *testServer) trial(app, id string) (t engine.Trial) {
	var report engine.Report
	testkit.OK(w, json.Unmarshal([]byte(w.api("GET", "load", "")[4:]), &report))
	body := encode(engine.TrialRequest{Document: app, ID: id, SecretsTag: report.Apps.SecretsTag})
	testkit.OK(w, json.Unmarshal([]byte(w.api("POST", "trial", string(body))[4:]), &t))
	return t
}

// try polls a trial until it has a result.
func (w *testServer) try(app, id string) string {
	for range 600 {
		if t := w.trial(app, id); t.State != api.TrialWaiting && t.State != api.TrialStarting {
			return fmt.Sprint(t.State, " ", t.Detail, t.Output)
		}
		w.wait(time.Second)
	}
	return "no result"
}

func TestTrialStartsTheFilesThatAreInTheFolderNow(t *testing.T) {
	withTestServer(t, func(w *testServer) {
		w.write("a/main", "one", "b/main", "other")
		w.contains(w.try("a", "1"), "ready")
		w.contains(w.try("a", "1"), "ready")
		w.wait(2 * time.Second)
		w.equal("starts and running processes of an idle app", fmt.Sprint(w.starts.Load(), w.alive.Load()), "1 0")

		// The files change just after a scan, so the engine advances the trial once before it can scan again.
		w.wait(2500 * time.Millisecond)
		w.api("POST", "changed", "{}")
		w.wait(time.Millisecond)
		w.write("a/main", "exits")
		w.contains(w.try("a", "2"), "failed exit status 1", "there is no package").lacks("harmless")
		w.contains(w.get("ada", "/a/"), "one in")
		w.write("a/usher-app.yaml", "kind: unknown")
		w.contains(w.try("a", "3"), `failed usher-app.yaml: this node has no kind "unknown"`)
		w.equal("the trial of a missing app", w.trial("c", "1").State, api.TrialWaiting)
	})
}

func TestTrialRetriesAFailedVersionAndReplacesProcesses(t *testing.T) {
	withTestServer(t, func(w *testServer) {
		w.deploy("a/main", "one")
		w.contains(w.get("ada", "/a/"), "process 1.")
		w.broken.Store(true)
		w.contains(w.try("a", "1"), "failed")
		w.contains(w.get("ben", "/a/"), "process 1.")
		w.broken.Store(false)

		// Two trials share a process, and need no polling.
		w.trial("a", "2")
		w.trial("a", "3")
		w.wait(15 * time.Second)
		w.equal("the trials", w.trial("a", "2").State+" "+w.trial("a", "3").State, "ready ready")
		w.contains(w.get("eve", "/a/"), "process 3.")
		w.equal("starts", w.starts.Load(), 3)
	})
}

func TestTrialThatIsUnloadedIsSkipped(t *testing.T) {
	withTestServer(t, func(w *testServer) {
		w.deploy("a/main", "hangs")
		w.trial("a", "1")
		w.wait(10 * time.Second)
		w.api("POST", "unload", `{"document": "a"}`)
		w.contains(w.try("a", "1"), "skipped")
	})
}

func TestSettingsAreCheckedWithoutTheNodesFile(t *testing.T) {
	for text, want := range map[string]string{
		"": "<nil>", "kind: own\nenvironment: finance\nkeep: 20": "<nil>", "memroy: 1GiB": "memroy", "memory: lots": "not a size",
		"keep: 3\nmax_processes: 2": "keep must be", "title: [": "usher-app.yaml", "kind: own\nfile: ../x": "inside the app's folder",
	} {
		if got := fmt.Sprint(CheckSettings(fstest.MapFS{settingsFile: {Data: []byte(text)}})); !strings.Contains(got, want) {
			t.Errorf("CheckSettings(%q) = %s, want %s", text, got, want)
		}
	}
	for _, name := range []string{"", ".", "..", "_shared", "a/b", "a*", "Usher", "con", "a\n"} {
		if CheckName(name) == nil {
			t.Errorf("CheckName(%q) = nil, want an error", name)
		}
	}
}

func TestTrialWithoutAnIDReportsWhetherTheFilesHaveEverStarted(t *testing.T) {
	withTestServer(t, func(w *testServer) {
		known := func(what, want string) {
			w.Helper()
			before := w.starts.Load()
			w.equal("the state "+what, w.trial("a", "").State, want)
			w.wait(5 * time.Second)
			w.equal("starts "+what, w.starts.Load(), before)
		}
		w.deploy("a/main", "one")
		w.contains(w.try("a", "1"), "ready")
		w.wait(5 * time.Second)
		w.broken.Store(true)
		w.contains(w.try("a", "2"), "failed")
		known("after a failed restart", api.TrialReady)
		w.write("a/main", "two")
		known("of files that the engine has not seen yet", api.TrialWaiting)
		w.deploy()
		known("of an untested version", api.TrialWaiting)
		w.contains(w.try("a", "3"), "failed")
		known("of a failed version", api.TrialFailed)
		w.broken.Store(false)
		w.contains(w.try("a", "4"), "ready")
		known("after a successful retry", api.TrialReady)
		w.deploy("a/usher-app.yaml", "kind: unknown")
		known("of files that are no app", api.TrialFailed)
	})
}
