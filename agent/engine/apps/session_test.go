package apps

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/engine"
)

// readyElsewhere lets a fake app start although its page fails.
const readyElsewhere = "ready_path: /count\n"

func TestVersionWhoseSessionFailsDoesNotReplaceOneThatWorks(t *testing.T) {
	for _, running := range []bool{false, true} {
		withTestServer(t, func(w *testServer) {
			w.deploy("a/main", "one", "a/"+settingsFile, readyElsewhere)
			if running {
				w.returning("ada", "/a/")
			}
			w.write("a/main", "page fails")
			w.contains(w.try("a", "1"), "failed a session fails, because GET / returns 500", "check_session: false")
			w.contains(w.get("ben", "/a/"), "200 one in")
			w.contains(w.api("GET", "documents", ""), "did not start: a session fails")

			// The engine retries the version while the working one fails too.
			w.pagesFail.Store(true)
			w.wait(time.Minute)
			w.pagesFail.Store(false)
			w.contains(w.get("eve", "/a/"), "200 one in")

			// The same happens after a restart of the engine.
			w.stop()
			w.pagesFail.Store(true)
			w.open()
			w.contains(w.get("joe", "/a/count"), "200")
			w.wait(time.Minute)
			w.pagesFail.Store(false)
			w.contains(w.get("joe", "/a/"), "200 one in")
			w.contains(w.api("GET", "documents", ""), "did not start: a session fails")

			w.write("a/"+settingsFile, readyElsewhere+"check_session: false")
			w.contains(w.try("a", "2"), "ready")
			w.contains(w.get("kim", "/a/"), "500")
		})
	}
}

func TestVersionWhoseSessionFailsIsDeployedIfNoneWorks(t *testing.T) {
	withTestServer(t, func(w *testServer) {
		for i, code := range []string{"page fails", "page fails too"} {
			w.write("a/main", code, "a/"+settingsFile, readyElsewhere)
			id := fmt.Sprint(i)
			w.contains(w.try("a", id), "ready", "KeyError")
			w.contains(w.trial("a", id).Warning, "GET / returns 500", "no working version")
			w.wait(10 * time.Second)
			w.equal("processes of the idle app", w.alive.Load(), 0)
		}
		w.contains(w.trial("a", "").Warning, "a session fails")
		w.stop()
		w.open()
		w.contains(w.get("ada", "/a/"), "500 page fails too")
		w.wait(5 * time.Second)
		w.contains(w.trial("a", "").Warning, "a session fails")
	})
}

func TestVersionThatCrashesInItsSessionDoesNotReplaceOneThatWorks(t *testing.T) {
	withTestServer(t, func(w *testServer) {
		w.deploy("a/main", "one", "a/"+settingsFile, readyElsewhere)
		w.write("a/main", "page crashes")
		w.contains(w.try("a", "1"), "failed signal: segmentation fault", "check_session: false")
		w.contains(w.get("ada", "/a/"), "200 one in")
	})
}

func TestSessionThatTakesTooLongOnlyWarns(t *testing.T) {
	withTestServer(t, func(w *testServer) {
		w.deploy("a/main", "one", "a/"+settingsFile, readyElsewhere)
		w.write("a/main", "page hangs")
		w.contains(w.try("a", "1"), "ready")
		w.contains(w.trial("a", "1").Warning, "did not finish within 1m")
	})
}

func TestSessionOfAnAppWithDataIsCheckedOnlyOnRequest(t *testing.T) {
	withTestServer(t, func(w *testServer) {
		testkit.OK(w, os.MkdirAll(filepath.Join(w.o.Dir, "../app-data/a"), 0o700))
		deploy := func(id, code, settings string) string {
			w.write("a/main", code, "a/"+settingsFile, readyElsewhere+"max_processes: 1\n"+settings)
			return w.try("a", id) + w.trial("a", id).Warning
		}
		w.contains(deploy("1", "page fails", ""), "ready").lacks("500")
		w.contains(deploy("2", "one", "check_session: true"), "ready").lacks("500")
		w.contains(deploy("3", "page fails", "check_session: true"), "failed a session fails")
		w.contains(w.get("ada", "/a/"), "200 one in")
		w.equal("processes that ran at the same time", w.overlaps.Load(), 0)
	})
}

// sessionPage responds for the fake apps whose page is not like their other paths, and reports whether it did.
func (f *fakeApp) sessionPage(w http.ResponseWriter, r *http.Request) bool {
	switch {
	case r.URL.Path != "/":
		return false
	case f.code == "page crashes":
		time.AfterFunc(time.Second, func() { f.exit(errors.New("signal: segmentation fault")) })
		panic(http.ErrAbortHandler)
	case f.code == "page saves":
		fmt.Fprintln(f.out, "sqlite3.OperationalError: unable to open database file")
		w.WriteHeader(http.StatusInternalServerError)
	case f.code == "page hangs":
		<-r.Context().Done()
	case f.code == "page fails", f.code == "page fails too", f.pagesFail.Load():
		http.Error(w, f.code, http.StatusInternalServerError)
	default:
		return false
	}
	return true
}

func TestAppWithItsOwnHostHasNoPrefixThereAndRedirectsPagesToIt(t *testing.T) {
	withTestServer(t, func(w *testServer) {
		w.o.Config.Kinds["fake"] = kind{File: []string{"main"}, Command: words{"fake", "{port}"}, Variables: map[string]string{"ROOT": "{prefix}/"}}
		w.deploy("a/main", "one")
		w.contains(w.returning("ada", "/a/echo"), "ROOT=/a/", "X-Forwarded-Prefix:[/a]")
		w.visit("ada")
		w.returning("program", "/a/")
		body, _ := json.Marshal(engine.Secrets{Tag: "1", Hosts: map[string]string{"a": "own.example"}})
		w.contains(w.api("PUT", "secrets", string(body)), "204")
		own := []string{"X-Forwarded-Host", "Own.example:8443"}
		w.contains(w.get("ben", "/a/echo", own...), "ROOT=/ ").lacks("X-Forwarded-Prefix")
		w.contains(w.get("ben", "/a/redirect?to=/next", own...), "200 /next")
		w.contains(w.page("eve", "/a/x%20y?z=1"), "307 //own.example:8443/x%20y?z=1")
		w.contains(w.page("eve", "/a"), "307 //own.example:8443/")
		w.contains(w.get("ben", "/a/count"), "307 //own.example:8443/count")
		w.contains(w.get("ada", "/a/count"), "in process 1.") // Open pages finish.
		w.contains(w.get("program", "/a/count"), "307 //own.example:8443/count")
	})
}

func TestOnlyIsolatedProcessesGetTheCallersSecret(t *testing.T) {
	withTestServer(t, func(w *testServer) {
		w.deploy("a/main", "one")
		w.lacks(w.get("ada", "/a/echo"), headerCaller, "CALLER_SECRET")
		w.stop()
		w.o.Config.Isolate = true
		w.open()
		w.contains(w.get("ada", "/a/echo", headerCaller, "forged"), headerCaller+":[", "USHER_APP_CALLER_SECRET=").lacks("forged")
	})
}

func TestDroppedVersionsDoNotServeEvenIfTheNewestFails(t *testing.T) {
	withTestServer(t, func(w *testServer) {
		w.deploy("a/main", "one")
		w.write("a/main", "exits")
		w.contains(w.api("POST", "trial", `{"document": "a", "scan": true}`), engine.TrialScanned)
		w.contains(w.get("ben", "/a/"), "200 one in")
		w.api("POST", "trial", `{"document": "a", "scan": true, "drop": true}`)
		w.contains(w.get("ada", "/a/"), "could not start")
	})
}

func TestDropStopsARemovedAppDespiteItsUsersAndWaitsForItsExit(t *testing.T) {
	withTestServer(t, func(w *testServer) {
		const drop = `{"document": "a", "scan": true, "drop": true}`
		w.deploy("a/main", "stops slowly")
		w.echo(w.socket("ada", "a"))
		testkit.OK(w, os.RemoveAll(filepath.Join(w.o.Dir, "a")))
		w.contains(w.api("POST", "trial", drop), "waiting")
		w.wait(time.Minute)
		w.contains(w.api("POST", "trial", drop), engine.TrialScanned)
		w.equal("processes", w.alive.Load(), 0)
	})
}
