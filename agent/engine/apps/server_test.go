package apps

import (
	"bytes"
	"encoding/json"
	"fmt"
	"maps"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/engine"
	meter "github.com/ushercluster/usher/agent/engine/process"
)

func TestOnlyRequestedAppsAreStarted(t *testing.T) {
	withTestServer(t, func(w *testServer) {
		var files []string
		for i := range 200 {
			files = append(files, fmt.Sprint(i, "/main"), "v1")
		}
		w.deploy(files...)
		w.equal("listed apps", strings.Count(w.api("GET", "documents", ""), `"version"`), 200)
		w.equal("different responses", len(together(10, func(i string) string { return w.returning(i, "/"+i+"/") })), 10)
		w.deploy("50/main", "v2")
		w.usage.Store(1, meter.Usage{Bytes: 12345, Seconds: 1e6})
		w.wait(time.Second)
		load := w.api("GET", "load", "")
		w.contains(load, `"bytes":12345,"processes":1,"users":1`, `"load_permille":100,`, `"sessions":10`)
		report, err := engine.ParseReport([]byte(load[4:]))
		testkit.OK(w, err)
		w.equal("started and reported", fmt.Sprint(w.starts.Load(), len(report.Documents)), "10 10")
		w.deploy("50/usher-app.yaml", "title: Fifty")
		w.lacks(w.api("GET", "load", ""), report.ListTag)
	})
}

func TestConcurrentFirstUsersAreSpreadOverProcesses(t *testing.T) {
	for settings, want := range map[string][]int{
		"users_per_process: 70": {50}, "": {10, 20, 20}, "{users_per_process: 1, max_processes: 2}": {25, 25},
	} {
		withTestServer(t, func(w *testServer) {
			w.deploy("sales/main", "v1", "sales/usher-app.yaml", settings)
			counts := together(50, func(user string) string {
				first := w.get(user, "/sales/")
				w.contains(w.page(user, "/sales/"), "200 v1", first)
				return first
			})
			w.equal("users of each process", slices.Sorted(maps.Values(counts)), want)
			w.equal("starts", w.starts.Load(), len(want))
		})
	}
}

func TestOnlyPageLoadsGetTheWaitingPageWhileAppStarts(t *testing.T) {
	withTestServer(t, func(w *testServer) {
		w.deploy("a/main", "v1", "a/usher-app.yaml", "title: <b>Sales", "b/main", "v1")
		w.contains(w.page("ada", "/a/"), "503", "Starting &lt;b&gt;Sales", "reload()").lacks("<b>")
		w.contains(w.page("ada", "/a/", "Accept-Language", "de"), "Sales wird gestartet", `lang="de"`)
		w.contains(w.page("ada", "/a/", "Sec-Fetch-Mode", "cors"), "200 v1")
		w.echo(w.socket("ada", "b"))
	})
}

func TestIdleProcessesStop(t *testing.T) {
	withTestServer(t, func(w *testServer) {
		w.deploy("a/main", "v1", "a/usher-app.yaml", "{idle_timeout: 20s, keep: 1, users_per_process: 1}")
		w.wait(time.Minute)
		w.contains(w.page("ada", "/a/"), "200 v1 in process 1.")
		w.get("ada", "/a/")
		w.returning("bob", "/a/")
		c := w.socket("eve", "a")
		w.wait(10 * time.Second)
		w.equal("before the timeout, with the spare", w.alive.Load(), 4)
		w.wait(30 * time.Second)
		w.echo(c)
		w.equal("with a silent WebSocket", w.alive.Load(), 1)
		c.CloseNow()
		w.deploy("a/usher-app.yaml", "idle_timeout: 20s")
		w.wait(21 * time.Second)
		w.equal("without keep", w.alive.Load(), 0)
	})
}

func TestStoppingProcessGetsNoRequests(t *testing.T) {
	withTestServer(t, func(w *testServer) {
		w.deploy("a/main", "stops slowly", "a/usher-app.yaml", "idle_timeout: 5s")
		w.get("ada", "/a/")
		w.wait(7 * time.Second)
		w.contains(w.get("ada", "/a/"), "process 2.")
	})
}

func TestUnloadStopsAlwaysOnProcessUntilNextRequest(t *testing.T) {
	withTestServer(t, func(w *testServer) {
		unload := func() string { return w.api("POST", "unload", `{"document": "A"}`) }
		w.deploy("a/main", "stops slowly", "a/usher-app.yaml", "{keep: 1, idle_timeout: 1s}")
		c := w.socket("ada", "a")
		w.contains(unload(), "409")
		w.echo(c)
		c.CloseNow()
		w.wait(time.Second)
		w.contains(unload(), "409")
		w.wait(30 * time.Second)
		w.contains(unload(), "409")
		w.wait(time.Hour)
		w.contains(unload(), "204")
		w.contains(w.get("ada", "/a/"), "process 2.")
		w.get("ada", "/a/crash")
		w.wait(2 * time.Minute)
		w.equal("starts once keep applies again", w.starts.Load(), 3)
	})
}

func TestBlockedProcessIsAvoidedAndThenReplaced(t *testing.T) {
	withTestServer(t, func(w *testServer) {
		w.deploy("a/main", "v1")
		w.get("ada", "/a/block")
		w.wait(4 * time.Second)
		w.contains(w.get("bob", "/a/"), "process 2.")
		w.contains(w.page("ada", "/a/"), "503", "a is busy")
		w.contains(w.get("ada", "/a/"), "503 a is busy")
		w.wait(time.Minute)
		w.contains(w.page("ada", "/a/"), "process 2.")
		w.equal("processes while nobody waits for the blocked one", w.alive.Load(), 2)
	})
}

func TestDeploymentLeavesOpenPagesOnOldVersion(t *testing.T) {
	withTestServer(t, func(w *testServer) {
		w.deploy("a/main", "v1")
		ada, dev := w.socket("ada", "a"), w.socket("dev", "a")
		w.deploy("a/main", "v2")
		w.wait(time.Minute)
		w.contains(w.visit("bob"), "v2")
		w.contains(w.page("ada", "/a/", "Referer", "https://apps.example:8443/a/"), "v1") // This may be a download.
		w.contains(w.get("ada", "/a/file?name=main"), "v1")
		w.contains(w.page("dev", "/a/", "Cache-Control", "max-age=0"), "v2")
		w.echo(ada)
		ada.CloseNow()
		dev.CloseNow()
		w.deploy("a/main", "v2", "a/__pycache__/x", "", "a/.venv/x", "") // These changes do not count as a new version.
		w.wait(socketGrace)
		copies, _ := os.ReadDir(filepath.Join(w.o.StateDir, versionsDir))
		w.equal("starts, processes and versions", fmt.Sprint(w.starts.Load(), w.alive.Load(), len(copies)), "2 1 1")

		// Removing the folder keeps current users, but admits no new ones.
		testkit.OK(w, os.RemoveAll(filepath.Join(w.o.Dir, "a")))
		w.deploy()
		w.contains(w.get("bob", "/a/"), "v2")
		w.contains(w.page("eve", "/a/"), "404")
		w.contains(w.api("GET", "documents", ""), "[]")
	})
}

func TestFilesThatAnAppWroteIntoItsCopyAreKeptForAWeekWithAWarning(t *testing.T) {
	withTestServer(t, func(w *testServer) {
		kept := func() string {
			all, _ := filepath.Glob(filepath.Join(w.o.StateDir, writtenDir, "*", "*", "*"))
			return fmt.Sprint(all)
		}
		w.deploy("a/main", "v1", "a/votes.txt", "", "a/unchanged", "", "b/main", "v1", "b/"+settingsFile, "data: false", "c/main", "v1")
		for _, path := range []string{"/a/write?name=votes.txt", "/a/write?name=new.csv", "/b/write?name=cache", "/c/write?name=Rplots.pdf"} {
			w.get("ada", path)
		}
		w.wait(2 * writtenEvery)
		w.equal("warnings while the processes run", strings.Count(w.api("GET", "documents", ""), "discards"), 1)
		w.wait(16 * time.Minute)
		w.contains(w.api("GET", "log?document=a", ""), "data: true", writtenDir, ": new.csv, votes.txt\"")
		w.contains(w.api("GET", "log?document=b", ""), "discarding")
		w.contains(kept(), "new.csv", "votes.txt").lacks("unchanged", "cache", "Rplots")

		w.stop()
		time.Sleep(keepWrittenFor - time.Hour)
		w.open()
		w.wait(3 * time.Second)
		w.contains(w.api("GET", "documents", ""), "discards")
		w.stop()
		time.Sleep(2 * time.Hour)
		w.open()
		w.wait(3 * time.Second)
		w.lacks(w.api("GET", "documents", "")+kept(), "discards", "votes")
	})
}

func TestFilesThatAnAppWroteSurviveAKilledEngine(t *testing.T) {
	withTestServer(t, func(w *testServer) {
		w.deploy("a/main", "v1")
		w.get("ada", "/a/write?name=votes.txt")
		processes, saved := filepath.Join(w.o.StateDir, processesDir), w.TempDir()
		testkit.OK(w, os.Rename(filepath.Join(processes, "1"), filepath.Join(saved, "1")))
		w.stop()
		testkit.OK(w, os.Rename(filepath.Join(saved, "1"), filepath.Join(processes, "1")))
		w.open()
		kept, _ := filepath.Glob(filepath.Join(w.o.StateDir, writtenDir, "a", "*", "*"))
		w.contains(fmt.Sprint(kept), "votes.txt").lacks("main")
	})
}

func TestFolderIsNotDeployedWhileLibraryUpdatesIt(t *testing.T) {
	for _, list := range []string{"a\nnew\n", ""} {
		withTestServer(t, func(w *testServer) {
			w.deploy("a/main", "v1", "a/data", "v1")
			w.write(".usher/updating", list)
			testkit.OK(w, os.RemoveAll(filepath.Join(w.o.Dir, "a")))
			w.deploy()
			w.deploy("a/main", "v2", "new/main", "v1")
			w.wait(time.Minute)
			w.contains(w.get("ada", "/a/"), "v1")
			w.contains(w.page("ada", "/new/"), "Starting new")
			w.deploy("a/data", "v2", ".usher/updating", "another\n")
			w.wait(5 * time.Second)
			w.contains(w.get("bob", "/a/file?name=data"), "v2")
			w.equal("starts", w.starts.Load(), 2)
		})
	}
}

func TestDeployFailsIfFolderChangesDuringCopy(t *testing.T) {
	w := &testServer{T: t, o: Options{Dir: t.TempDir(), StateDir: t.TempDir(), Config: &Config{}}}
	w.write("a/main", "v1", "a/data", "v1")
	files, err := listFiles(filepath.Join(w.o.Dir, "a"))
	testkit.OK(w, err)
	w.write("a/data", "v2!")
	w.equal("result", (&scanner{Server: &Server{o: w.o}}).deploy(&app{name: "a"}, &folder{files: files}), errChanged)
}

func TestFailedDeploymentKeepsPreviousVersionServing(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	for _, tt := range []struct{ file, text, want string }{
		{"main", "exits", "exit status 1"},
		{"main", "hangs", "not ready within 8s"},
		{"main", "500", "GET / returned 500"},
		{"usher-app.yaml", "titel: x", "usher-app.yaml: line 1"},
	} {
		for _, before := range []string{"running", "idle", "restarted", "nothing"} {
			t.Run(tt.text+" after "+before, func(t *testing.T) {
				withTestServer(t, func(w *testServer) {
					want := "200 v1"
					w.wait(0)
					if w.write("a/main", "v1", "a/usher-app.yaml", "start_timeout: 8s"); before == "nothing" {
						want = "502 a could not start"
					} else if w.deploy(); before == "running" {
						w.get("ada", "/a/")
					}
					if w.deploy("a/"+tt.file, tt.text); before == "restarted" {
						w.stop()
						w.open()
					}
					w.contains(w.get("bob", "/a/"), want).lacks(tt.want)
					w.wait(10 * time.Second)
					w.contains(w.api("GET", "documents", ""), tt.want)
					w.contains(w.api("GET", "log?document=a", ""), tt.want)
					w.deploy("a/main", "v3", "a/usher-app.yaml", "")
					w.wait(5 * time.Second)
					w.contains(w.get("eve", "/a/"), "v3")
					w.lacks(w.api("GET", "documents", ""), "error")
				})
			})
		}
	}
}

func TestOutputOfFailedStartAppearsOnlyInAppLog(t *testing.T) {
	for code, printed := range map[string]string{"exits": "Execution halted", "500": "KeyError"} {
		withTestServer(t, func(w *testServer) {
			var engineLog bytes.Buffer
			w.stop()
			w.o.Log = zerolog.New(zerolog.SyncWriter(&engineLog))
			w.open()
			w.deploy("a/main", "v1")
			w.get("ada", "/a/")
			w.write("a/main", code)
			reload := w.api("POST", "reload", `{"document": "a", "timeout_seconds": 60}`)
			w.wait(time.Second)
			for _, text := range []string{reload, w.api("GET", "documents", ""), engineLog.String()} {
				w.contains(text, map[string]string{"exits": "exit status 1", "500": "returned 500"}[code]).lacks(printed, "package")
			}
			w.contains(w.api("GET", "log?document=a", ""), printed)
		})
	}
}

func TestWorkingVersionSurvivesManyFailedDeployments(t *testing.T) {
	withTestServer(t, func(w *testServer) {
		w.deploy("a/main", "v1")
		for i := range 2 * maxVersions {
			w.deploy("a/main", "exits", "a/data", fmt.Sprint(i))
		}
		w.contains(w.get("ada", "/a/"), "v1")
		w.equal("starts", w.starts.Load(), maxVersions)
	})
}

func TestDamagedStoredVersionIsReplacedAtRestart(t *testing.T) {
	withTestServer(t, func(w *testServer) {
		w.deploy("a/main", "v1")
		w.stop()
		copies, _ := filepath.Glob(filepath.Join(w.o.StateDir, versionsDir, "*", "main"))
		testkit.OK(w, os.Truncate(copies[0], 0))
		w.open()
		w.contains(w.get("ada", "/a/"), "v1")
	})
}

func TestCyclicYAMLInOneAppsSettingsDoesNotAffectOtherApps(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	withTestServer(t, func(w *testServer) {
		w.deploy("a/main", "v1", "b/main", "v1", "b/"+settingsFile, "kind: &a {k: *a}\n#"+strings.Repeat(" ", maxFileBytes-100))
		w.contains(w.get("ada", "/a/"), "v1")
		w.stop()
		w.open()
		w.wait(3 * time.Second)
		w.contains(w.get("ada", "/a/"), "v1")
		w.contains(w.api("GET", "documents", ""), "refers to a value that contains it")
	})
}

func TestFailedStartsBackOff(t *testing.T) {
	withTestServer(t, func(w *testServer) {
		w.broken.Store(true)
		w.deploy("a/main", "v1", "a/usher-app.yaml", "keep: 1")
		for range 60 {
			w.contains(w.get("ada", "/a/"), "could not start")
			w.wait(time.Second)
		}
		w.equal("starts", w.starts.Load(), 3)
		w.broken.Store(false)
		w.wait(time.Minute)
		w.contains(w.page("ada", "/a/"), "200")
	})
}

func TestUserSeesErrorPageOnceAfterCrashOrMemoryLimit(t *testing.T) {
	withTestServer(t, func(w *testServer) {
		w.deploy("a/main", "v1", "a/usher-app.yaml", "{memory: 1GiB, users_per_process: 2}")
		for _, user := range []string{"ada", "bob", "eve"} {
			w.returning(user, "/a/")
		}
		for bytes, warns := range []bool{false, true} {
			w.usage.Store(1, meter.Usage{Bytes: int64(800+100*bytes) << 20})
			w.wait(time.Second)
			got := w.api("GET", "documents", "")
			w.containsIf(warns, got, "memory")
			w.containsIf(warns, got, "80% of its memory limit of 1024 MiB; raise memory")
		}
		w.usage.Store(1, meter.Usage{Bytes: 1<<30 + 1})
		w.usage.Store(2, meter.Usage{Bytes: 1 << 30})
		w.wait(time.Second)
		w.contains(w.page("eve", "/a/"), "process 2.")
		w.contains(w.page("ada", "/a/"), "502", "more memory")
		w.contains(w.page("ada", "/a/"), "process 2.")
		w.echo(w.socket("bob", "a"))
		w.contains(w.page("eve", "/a/crash"), "502", "a has stopped")
		w.contains(w.page("eve", "/a/"), "process 3.")
		w.contains(w.api("GET", "log?document=A", ""), "memory limit of 1024 MiB", "segmentation fault").lacks("fault: KeyError")
	})
}

func TestReloadRestartsAppAndHonorsFencing(t *testing.T) {
	withTestServer(t, func(w *testServer) {
		reload := func(name string, fence, timeout int) string {
			return w.api("POST", "reload", fmt.Sprintf(`{"document": %q, "fence": %d, "timeout_seconds": %d}`, name, fence, timeout))
		}
		w.deploy("a/main", "v1")
		w.contains(reload("b", 1, 60), "404", engine.CodeUnknown)
		w.contains(reload("a", 1, 60), "200", "not running")
		c := w.socket("ada", "a")
		w.contains(fmt.Sprint(together(2, func(string) string { return reload("a", 2, 60) })), "restarted", engine.CodeRunning)
		w.contains(reload("a", 1, 60), engine.CodeStaleFence)
		w.contains(reload("a", 3, 2), "504")
		w.broken.Store(true)
		w.contains(reload("a", 4, 60), "500", "exit status 1")
		w.broken.Store(false)
		w.contains(w.page("bob", "/a/"), "process 2.")
		w.contains(w.get("ada", "/a/"), "process 1.")
		w.write("a/main", "v2")
		w.contains(reload("a", 5, 60), "restarted")
		w.contains(w.page("eve", "/a/"), "v2")
		w.write("a/main", "hangs", "a/usher-app.yaml", "start_timeout: 30s")
		w.contains(reload("a", 6, 60), "not ready within 30s")
		w.echo(c)
	})
}

func TestPathsAreRoutedRewrittenOrRejected(t *testing.T) {
	withTestServer(t, func(w *testServer) {
		w.deploy("a/main", "v1", "c/main", "v1", "redirect/main", "v1", "销售 1/main", "wide", "_shared/main", "v1")
		for path, want := range map[string]string{
			"/a": "307 ./a/", "/a?x=1": "307 ./a/?x=1", "/%E9%94%80%E5%94%AE%201/": "200 wide",
			"/a/echo/b%2Fc//d?a;b=%zz":                        "200 /echo/b%2Fc//d?a;b=%zz apps.example:8443",
			"/a/redirect?to=/b?c":                             "200 /bi/a/b?c",
			"/a/redirect?to=/bi/a/b":                          "200 /bi/a/b",
			"/a/redirect?to=http://apps.example:8443/b/":      "200 /bi/a/b/",
			"/a/redirect?to=http://apps.example:8443/bi/c/d":  "200 http://apps.example:8443/bi/c/d",
			"/a/redirect?to=http://apps.example:8443/usher/x": "200 http://apps.example:8443/usher/x",
			"/a/redirect?to=http://apps.example:8443/c/":      "200 /bi/a/c/",
			"/a/redirect?to=/bi/c/":                           "200 /bi/a/bi/c/",
			"/a/redirect?to=https://elsewhere.example/signin": "200 https://elsewhere.example/signin",
		} {
			w.contains(w.get("ada", path, headerPrefix, "/bi"), want)
		}
		w.contains(w.get("ada", "/a/redirect?to=http://apps.example:8443/c/"), "200 http://apps.example:8443/c/")
		w.contains(w.get("ada", "/a/redirect?to=http://apps.example:8443/redirect/"), "200 /a/redirect/") // It only adds a slash.
		for _, path := range []string{
			"/", "//a/", "/A/", "/_shared/", "/a%2F/", "/a/../b/", "/a/%2e%2e/b", "/%2Ewell-known/usher/load",
			"/a/.well-known/usher/sessions", "/a//.Well-Known/./usher/sessions", "/a/%2ewell-known%2fusher/x", "/a/%252ewell-known/usher/x",
		} {
			w.contains(path+w.get("ada", path), "404 App not found")
		}
	})
}

func TestAppReceivesVerifiedUserAndItsVariables(t *testing.T) {
	withTestServer(t, func(w *testServer) {
		const ada = `{"user":"ad\u00e4","groups":["sales"]}`
		w.deploy("a/main", "v1", "b/main", "v1", "b/usher-app.yaml", "{kind: other, file: main}")
		w.contains(w.get("s", "/a/echo", headerCredentials, ada, "X-User", "forged", "X-Forwarded-Proto", "https"),
			"X-User:[adä]", ada, "Proto:[https]", "Prefix:[/a]", "Session:[s]", "USHER_APP=a").lacks("forged", "USHER_APP_DATA")
		w.contains(w.get("s", "/a/echo", "X-User", "forged", "X_user", "forged", "Connection", "Upgrade", "Upgrade", "h2c"),
			"200").lacks("forged", "h2c")
		data := filepath.Join(w.o.Dir, "..", "app-data")
		testkit.OK(w, os.MkdirAll(filepath.Join(data, ".usher"), 0o700))
		w.contains(w.get("s", "/b/echo", headerCredentials, ada), "Who:[adä]", "USHER_APP_DATA="+filepath.Join(data, "b"))
	})
}

func TestAPIIsClosedToProgramsThatFetchURLs(t *testing.T) {
	withTestServer(t, func(w *testServer) {
		w.deploy("a/main", "stateful")
		w.get("ada", "/a/state?id=ada&set=4711")
		for _, call := range []string{
			"GET sessions", "PUT sessions/ada", "GET log?document=a", "GET load", "GET documents",
			"POST reload", "POST changed", "POST unload",
		} {
			method, target, _ := strings.Cut(call, " ")
			w.contains(call+w.do(method, engine.DefaultPrefix+target, ""), "401", "only the agent")
		}
		w.contains(w.do("GET", engine.DefaultPrefix+"health", ""), "200")
		w.contains(w.api("GET", "sessions", ""), "4711")
	})
}

func TestEngineAPIRequiresSecretExceptForHealth(t *testing.T) {
	withTestServer(t, func(w *testServer) {
		w.stop()
		w.write("secret", "0123456789abcdef")
		w.o.SecretFile = filepath.Join(w.o.Dir, "secret")
		w.open()
		w.contains(w.api("GET", "health", ""), "200")
		w.contains(w.api("GET", "sessions", "", "Authorization", "Bearer wrong"), "401")
		w.contains(w.api("GET", "sessions", "", "Authorization", "Bearer 0123456789abcdef"), "200")
	})
}

func (w *testServer) putState(user, app, state string) string {
	return w.api("PUT", "sessions/"+user, fmt.Sprintf(`{"id": %q, "state": %s}`, user, state), headerSession, user, headerDocument, app)
}

func TestSessionStatesAreSavedAndRestoredAcrossProcesses(t *testing.T) {
	withTestServer(t, func(w *testServer) {
		w.deploy("a/main", "stateful", "a/usher-app.yaml", "users_per_process: 1", "b/main", "returns HTML")
		w.contains(w.putState("ada", "a", "1"), "204")
		w.equal("first requests", together(5, func(string) string { return w.get("ada", "/a/state") }), map[string]int{"200 1": 5})
		w.contains(w.putState("ada", "a", "2"), "204")
		w.contains(w.api("GET", "sessions", ""), `{"id":"ada","state":2}`)

		// A process cannot report another process's session, and states that cannot be restored are rejected.
		w.get("bob", "/a/state?id=ada&set=666")
		w.get("bob", "/a/state?id=bob&set=3")
		w.get("eve", "/b/")
		w.contains(w.api("GET", "sessions?since=OTHER-99", ""), `{"id":"ada","state":2}`, `{"id":"bob","state":3}`)
		w.contains(w.putState("eve", "b", "1"), "422")
		w.contains(w.putState("eve", "c", "1"), "404")
		w.contains(w.putState("eve", "a", strings.Repeat("1", engine.MaxSessionState+1)), "400")

		// A state survives a crash of its process, unless it is too large.
		w.get("bob", "/a/crash")
		w.contains(w.get("bob", "/a/state"), "200 3")
		w.get("ada", "/a/block")
		w.get("bob", "/a/state?id=bob&set="+strings.Repeat("1", engine.MaxSessionState+1))
		w.contains(w.api("GET", "sessions", ""), `{"id":"ada","state":2}`, `{"id":"bob","state":"`+strings.Repeat("-", 32<<10))
		w.get("bob", "/a/crash")
		w.contains(w.get("bob", "/a/state"), "200 <nil>")
	})
}

func TestFailureToListSessionStatesIsReportedAndLogged(t *testing.T) {
	const failed = `{"id":"ada","state":1,"problem":"failed"}`
	for _, tt := range []struct{ response, want, log string }{
		{"5", `{"id":"ada","state":2}`, ""}, // A number as the response makes bob's state that many MiB large.
		{"33", failed, "too long"},
		{"error", failed, "status 500"},
		{`{"cursor":`, failed, "not valid JSON"},
		{`{"cursor":"c","sessions":[{"id":"ada","state":2,"problem":"incomplete"}]}`, `{"id":"ada","state":2,"problem":"incomplete"}`, ""},
		{"<p>", failed, "no list"},
	} {
		withTestServer(t, func(w *testServer) {
			w.deploy("a/main", "stateful")
			w.get("ada", "/a/state?id=ada&set=1")
			w.api("GET", "sessions", "")
			w.get("bob", "/a/list?as="+url.QueryEscape(tt.response))
			w.contains(w.api("GET", "sessions?check=1", ""), `{"id":"ada","state":1}`)
			w.contains(w.api("GET", "sessions", ""), tt.want)
			if tt.log != "" {
				w.contains(w.api("GET", "log?document=a", ""), "cannot save the states", tt.log)
				w.get("bob", "/a/list?as=")
				w.contains(w.api("GET", "sessions", ""), `{"id":"ada","state":1}`)
			}
		})
	}
}

func TestSessionStateCarriesOverToNewVersion(t *testing.T) {
	withTestServer(t, func(w *testServer) {
		w.deploy("a/main", "stateful")
		w.get("ada", "/a/state?id=ada&set=1")
		w.api("GET", "sessions", "")
		w.deploy("a/main", "stateful v2")
		w.wait(5 * time.Second)
		w.get("ada", "/a/state?id=ada&set=2")
		w.contains(w.page("ada", "/a/", "Cache-Control", "no-cache"), "v2")
		w.contains(w.get("ada", "/a/state"), "200 2")
	})
}

func TestSessionStatesArePaginated(t *testing.T) {
	withTestServer(t, func(w *testServer) {
		w.deploy("a/main", "stateful")
		together(130, func(user string) string { return w.get(user, "/a/state?set=1&id="+user) })
		cursor := ""
		for _, want := range []string{"100 true", "30 false", "0 false"} {
			var page engine.SessionsPage
			testkit.OK(w, json.Unmarshal([]byte(w.api("GET", "sessions?since="+cursor, "")[4:]), &page))
			w.equal("page", fmt.Sprint(len(page.Sessions), page.More), want)
			cursor = page.Cursor
		}
	})
}

func TestAppLogIsSanitizedTruncatedAndThrottled(t *testing.T) {
	withTestServer(t, func(w *testServer) {
		out, began := &output{log: &appLog{}, process: 7}, time.Now()
		fmt.Fprint(out, strings.Repeat("line\n", 3000), strings.Repeat("€", 1e6))
		fmt.Fprint(out, "\n\x1b[31mKeyError\x1b[0m: \a\xff\r\nGET /.well-known/usher/health 404\nbye")
		out.flush()
		w.equal("line with control characters", out.log.last(2)[0].Text, "[7] KeyError:  \ufffd")
		w.equal("lines", len(out.log.last(1e6)), engine.MaxLogLines)
		w.equal("long line", out.log.last(3)[0].Text, "[7] "+strings.Repeat("€", maxLine/3))
		w.equal("delay", time.Since(began).Truncate(time.Second), "3s")
	})
}

func TestProgressBarDoesNotHideTheError(t *testing.T) {
	withTestServer(t, func(w *testServer) {
		out := &output{log: &appLog{}}
		for _, text := range []string{strings.Repeat("loading\r", 500), "OSError: no data\r", "\n"} {
			fmt.Fprint(out, text)
		}
		w.equal("line", out.log.last(1)[0].Text, "[0] OSError: no data")
	})
}
