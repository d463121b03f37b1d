package apps

import (
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
	meter "github.com/ushercluster/usher/agent/engine/process"
)

func TestNewTabGetsNewVersionWhileOldTabKeepsItsDownloadsAndUploads(t *testing.T) {
	for _, headers := range [][]string{nil, {"Cache-Control", "max-age=0"}, {"Cache-Control", "no-cache"}} {
		withTestServer(t, func(w *testServer) {
			w.deploy("a/main", "v1")
			first, second := w.socket("ada", "a"), w.socket("ada", "a")
			w.deploy("a/main", "v2")
			w.wait(time.Minute)
			w.contains(w.page("ada", "/a/", headers...), "v2")
			second.CloseNow()
			w.wait(time.Minute)
			w.echo(first)
			send := func(user, method, path string) string { return w.do(method, path, "a file", headerSession, user) }
			w.contains(w.page("ada", "/a/only/1"), "200 process 1")
			w.contains(send("ada", "POST", "/a/only/1"), `200 process 1 got "a file"`)
			w.contains(send("ada", "POST", "/a/only/2"), `200 process 2 got "a file"`)
			w.contains(send("ada", "PUT", "/a/_stcore/upload_file/only/1"), "200 process 1")
			w.contains(send("ada", "PUT", "/a/only/1"), "400")
			w.contains(send("ada", "POST", "/a/only/3"), "404")
			w.contains(send("bob", "POST", "/a/only/1"), "404")
			first.CloseNow()
			w.wait(2 * time.Second)
			w.equal("processes after the old tab has closed", w.alive.Load(), 1)
		})
	}
}

func TestPageWithoutWebSocketGetsNewVersionWhenReloadedOrOpenedAgain(t *testing.T) {
	withTestServer(t, func(w *testServer) {
		w.deploy("a/main", "v1")
		w.visit("ben")
		w.visit("ada")
		w.deploy("a/main", "v2")
		w.wait(time.Minute)
		w.contains(w.page("ben", "/a/"), "v2")
		w.contains(w.page("ada", "/a/", "Referer", "https://apps.example:8443/a/"), "v1")
		w.contains(w.page("ada", "/a/", "Cache-Control", "max-age=0"), "v2")
	})
}

func TestClientsWithoutCookiesAreNotCountedAsUsers(t *testing.T) {
	withTestServer(t, func(w *testServer) {
		w.deploy("a/main", "stateful")
		for i := range 170 {
			w.contains(w.get(fmt.Sprint(i), "/a/"), "process 1.")
			w.contains(w.page(fmt.Sprint("page", i), "/a/"), "process 1.")
		}
		w.get("7", "/a/")
		w.contains(w.putState("moved", "a", "1"), "204")
		w.contains(w.api("GET", "load", ""), `"processes":1,"users":2`)
	})
}

func TestCrashesAreReportedForAnHourOrUntilTheAppIsReplaced(t *testing.T) {
	withTestServer(t, func(w *testServer) {
		w.deploy("a/main", "v1")
		w.get("ada", "/a/crash")
		w.contains(w.api("GET", "documents", ""), `"error":"a process crashed: signal: segmentation fault"`)
		w.get("bob", "/a/")
		w.usage.Store(2, meter.Usage{Bytes: 3 << 30})
		w.wait(59 * time.Minute)
		w.contains(w.api("GET", "documents", ""), "2 processes crashed, the last one: it exceeded its memory limit")
		w.wait(2 * time.Minute)
		w.lacks(w.api("GET", "documents", ""), "error")
		for _, replace := range []func(){
			func() { w.deploy("a/main", "v2") }, func() { w.api("POST", "reload", `{"document": "a", "timeout_seconds": 60}`) },
		} {
			w.get("eve", "/a/crash")
			w.get("eve", "/a/")
			w.contains(w.api("GET", "documents", ""), "a process crashed")
			replace()
			w.wait(20 * time.Second)
			w.lacks(w.api("GET", "documents", ""), "error")
		}
	})
}

func TestAppLogSurvivesRestartOfEngineButNotRemovalOfApp(t *testing.T) {
	withTestServer(t, func(w *testServer) {
		w.deploy("a/main", "v1")
		w.get("ada", "/a/crash")
		w.stop()
		w.open()
		w.wait(time.Minute)
		w.contains(w.api("GET", "log?document=a", ""), "KeyError", "segmentation fault")
		testkit.OK(w, os.RemoveAll(filepath.Join(w.o.Dir, "a")))
		w.wait(time.Minute)
		left, _ := os.ReadDir(filepath.Join(w.o.StateDir, logsDir))
		w.equal("stored logs", len(left), 0)
	})
}

func TestHomeSurvivesRestartOfEngineButNotRemovalOfApp(t *testing.T) {
	withTestServer(t, func(w *testServer) {
		w.deploy("a/main", "v1", "b/main", "v1")
		for _, name := range []string{"a", "b"} {
			testkit.OK(w, os.MkdirAll(filepath.Join(w.o.StateDir, homesDir, name, ".cache"), 0o700))
		}
		w.stop()
		w.open()
		testkit.OK(w, os.RemoveAll(filepath.Join(w.o.Dir, "a")))
		w.wait(time.Minute)
		for name, want := range map[string]bool{"a": false, "b": true} {
			w.equal("the home of "+name+" exists", isDir(filepath.Join(w.o.StateDir, homesDir, name, ".cache")), want)
		}
	})
}

func TestReloadTriesAVersionThatHasFailed(t *testing.T) {
	withTestServer(t, func(w *testServer) {
		reload := func() string { return w.api("POST", "reload", `{"document": "a", "timeout_seconds": 60}`) }
		w.broken.Store(true)
		w.deploy("a/main", "v1")
		w.contains(w.get("ada", "/a/"), "could not start")
		for range 3 {
			w.contains(reload(), "500", "exit status 1")
		}
		w.api("POST", "unload", `{"document": "a"}`)
		w.contains(reload(), "500", "its next user")
		w.contains(w.get("bob", "/a/"), "could not start")
		w.equal("starts", w.starts.Load(), 5)
		w.broken.Store(false)
		w.contains(reload(), "200", "restarted")
		w.contains(w.page("eve", "/a/"), "200 v1")
		w.lacks(w.api("GET", "documents", ""), "error")
	})
}

func TestProbesRarelyRunASlowPage(t *testing.T) {
	withTestServer(t, func(w *testServer) {
		w.deploy("a/main", "slow page")
		w.get("ada", "/a/calls")
		w.wait(5 * time.Second)
		for range 120 {
			w.api("GET", "sessions", "")
			w.wait(4 * time.Second)
		}
		w.equal("pages in 8 minutes: one for the start, two probes and two lists of sessions", w.get("ada", "/a/calls"), "200 5")
	})
}

func TestAppsReachSharedFoldersButNotOtherApps(t *testing.T) {
	if runtime.GOOS == "windows" {
		t.Skip("links need a privilege")
	}
	withTestServer(t, func(w *testServer) {
		w.deploy("a/main", "v1", "b/main", "other", "_shared/utils.R", "shared")
		w.equal("shared file", w.get("ada", "/a/file?name=../_shared/utils.R"), "200 shared")
		w.equal("another app's file", w.get("ada", "/a/file?name=../b/main"), "200 ")
		w.wait(time.Hour)
		w.equal("shared file after a process has stopped", w.get("ada", "/a/file?name=../_shared/utils.R"), "200 shared")
	})
}

func TestOnlyReadOnlyFilesAreSharedAndTheyOutliveTheirVersion(t *testing.T) {
	if runtime.GOOS == "windows" {
		t.Skip("links need a privilege")
	}
	withTestServer(t, func(w *testServer) {
		w.deploy("a/main", "v1", "a/data/x", "rows", "a/data/y", "", "a/data/log", "", "a/b/c.parquet", "",
			"a/"+settingsFile, `read_only: [data/, "*.parquet", "!log"]`)
		w.equal("a shared file", w.get("ada", "/a/file?name=data/x"), "200 rows")
		work := filepath.Join(w.o.StateDir, processesDir, "1", "app")
		for name, want := range map[string]bool{"main": false, "data/x": true, "data/log": false, "b/c.parquet": true} {
			info, err := os.Lstat(filepath.Join(work, name))
			testkit.OK(t, err)
			w.equal(name+" is shared", !info.Mode().IsRegular(), want)
		}
		target, err := filepath.EvalSymlinks(filepath.Join(work, "data/x"))
		testkit.OK(t, err)
		for _, name := range []string{"y", "../b/c.parquet"} {
			_, err := os.Stat(filepath.Join(filepath.Dir(target), name))
			w.equal("finding "+name+" from a resolved link", err, nil)
		}
		testkit.OK(t, os.RemoveAll(filepath.Join(w.o.StateDir, versionsDir)))
		w.equal("a shared file of a deleted version", w.get("ada", "/a/file?name=data/x"), "200 rows")
	})
	_, err := new(Config).parseSettings([]byte(`read_only: ["a["]`))
	(&testServer{T: t}).contains(fmt.Sprint(err), `read_only: "a[" is not a valid pattern`)
}

func TestFilesKeepTheirTimesAndBrowsersStillNoticeChanges(t *testing.T) {
	withTestServer(t, func(w *testServer) {
		at := func(unix int64) string { return time.Unix(unix, 0).UTC().Format(http.TimeFormat) }
		w.deploy("a/main", "v1")
		_, h := w.exchange("GET", "/a/www", "")
		w.equal("time and caching", h.Get("Last-Modified")+" "+h.Get("Cache-Control"), at(1e9)+" no-cache")
		w.contains(w.get("ada", "/a/www", "If-Modified-Since", at(1e9)), "304")
		_, h = w.exchange("GET", "/a/unchanged", "", "If-Modified-Since", at(1e9))
		w.equal("the caching of a 304 without a time", h.Get("Cache-Control"), "no-cache")
		w.contains(w.get("ada", "/a/www", "If-Modified-Since", at(1e9+1)), "200 v1") // as after a rollback
	})
}

func TestStaticAppServesOnlyItsPublicFilesWithoutAProgram(t *testing.T) {
	withTestServer(t, func(w *testServer) {
		w.deploy("a/usher-app.yaml", "kind: static", "a/index.html", "v1", "a/x y/index.html", "below", "a/data/a.csv", "1,2",
			"a/.env", "secret", "a/data/.hidden/a", "secret", "a/data/Usher-App.yaml", "secret", "_shared/a", "secret",
			"b/index.html", "secret", "c/usher-app.yaml", "{kind: static, file: ./report.html}", "c/report.html", "report")
		for path, want := range map[string]string{
			"/a/": "200 v1", "/a/index.html": "200 v1", "/a/x%20y?q": "307 /a/x%20y/?q", "/a/x%20y/": "200 below", "/c/": "200 report",
			"/a/data/a.csv": "200 1,2", "/b/": "502",
		} {
			w.contains(path+" "+w.get("ada", path), path+" "+want)
		}
		for name := range strings.FieldsSeq(`usher-app.yaml USHER-APP.YAML usher-app.yaml/ ./usher-app.yaml /usher-app.yaml .env %2eenv data data/
			data/.hidden/a data/Usher-App.yaml ../_shared/a ..%2f_shared/a missing`) {
			w.contains(name+w.get("ada", "/a/"+name), "404").lacks("secret", "kind")
		}
		w.contains(w.do("POST", "/a/", ""), "405")
		w.contains(w.get("ada", "/a/data/a.csv", "Range", "bytes=2-"), "206 2")
		_, h := w.exchange("GET", "/a/", "")
		w.contains(w.get("ada", "/a/", "If-None-Match", h.Get("Etag")), "304")
		w.contains(w.api("GET", "sessions", ""), "200")

		w.visit("ada")
		w.deploy("a/index.html", "v2")
		w.wait(time.Minute)
		w.contains(w.get("ada", "/a/"), "200 v1")
		w.contains(w.page("ada", "/a/", "If-None-Match", h.Get("Etag")), "200 v2")
		w.equal("programs started", w.starts.Load(), 0)
	})
}
