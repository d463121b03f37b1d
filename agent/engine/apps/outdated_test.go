package apps

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	meter "github.com/ushercluster/usher/agent/engine/process"
)

// reportWork does what the launcher of a process does during a job that takes d.
func (w *testServer) reportWork(process int, d time.Duration) {
	marker := filepath.Join(w.o.StateDir, processesDir, strconv.Itoa(process), "tmp", workingFile)
	testkit.OK(w, os.WriteFile(marker, nil, 0o600))
	timer := time.AfterFunc(d, func() { os.Remove(marker) })
	w.Cleanup(func() { timer.Stop() })
}

// replace deploys a new version of app a, and waits until it is ready.
func (w *testServer) replace(code string) {
	w.deploy("a/main", code)
	w.wait(fakeStart + time.Second)
}

// beginTrial returns once a trial of app a has a process.
func (w *testServer) beginTrial(id string) {
	for w.trial("a", id).Version == "" {
		w.wait(time.Second)
	}
}

func (w *testServer) appLog() string { return w.api("GET", "log?document=a&lines=1000", "") }

func (w *testServer) post(user, path string) string {
	defer time.Sleep(time.Millisecond) // See get.
	return w.do("POST", path, "", headerSession, user)
}

func TestClientWithoutAPageGetsTheNewProcessAtItsNextCall(t *testing.T) {
	for cause, change := range map[string]func(w *testServer){
		"deployment": func(w *testServer) { w.replace("two") },
		"trial":      func(w *testServer) { w.try("a", "1") },
		"reload":     func(w *testServer) { w.api("POST", "reload", `{"document": "a", "timeout_seconds": 99}`) },
		"secret":     func(w *testServer) { w.giveSecret("new") },
	} {
		t.Run(cause, func(t *testing.T) {
			withTestServer(t, func(w *testServer) {
				w.restartIsolated()
				w.deploy("a/main", "one")
				w.returning("program", "/a/")
				w.get("program", "/a/items/", "Referer", "https://apps.example/a/items") // It follows a redirect.
				w.visit("ada")
				w.socket("ben", "a")
				w.get("moved here", "/a/data", "Referer", "https://apps.example/a/", "User-Agent", "Mozilla/5.0")
				w.get("moved here", "/a/data")

				change(w)
				w.contains(w.get("program", "/a/"), "process 2.")
				for _, user := range []string{"ada", "ben", "moved here"} {
					w.contains(user+": "+w.get(user, "/a/data"), "process 1.")
				}
			})
		})
	}
}

func TestFormKeepsItsProcessThroughRedirectsUntilAReload(t *testing.T) {
	withTestServer(t, func(w *testServer) {
		w.deploy("a/main", "one")
		w.visit("ada")
		w.replace("two")

		// Chromium sends these headers with a form, with its redirects, and with a reload.
		headers := []string{headerSession, "ada", "Accept", "text/html", "Referer", "https://apps.example/a/", "Cache-Control", "max-age=0"}
		w.do("POST", "/a/redirect?to=next", "", headers...)
		w.do("GET", "/a/redirect?to=last", "", headers...)
		w.contains(w.do("GET", "/a/last", "", headers...), "one in process 1.")
		w.contains(w.do("GET", "/a/last", "", headers...), "two in process 2.")
	})
}

func TestClientStaysWhileItMayBePollingAJob(t *testing.T) {
	for job, stays := range map[time.Duration]time.Duration{time.Minute: time.Minute + pollGrace, time.Hour: clientLimit + 5*time.Second} {
		withTestServer(t, func(w *testServer) {
			w.deploy("a/main", "one")
			w.post("program", "/a/job")
			w.reportWork(1, job)
			w.replace("two")

			w.wait(stays - 15*time.Second)
			w.contains(w.get("program", "/a/"), "process 1.")
			w.wait(15 * time.Second)
			w.contains(w.get("program", "/a/"), "process 2.")
		})
	}
}

func TestCallOfGradioFinishesWhereItBegan(t *testing.T) {
	for name, steps := range map[string][]string{
		"curl":      {"POST call/save", "GET call/save/1"},
		"two calls": {"POST call/save", "POST call/save", "GET call/save/1", "POST call/save", "GET call/save/2", "GET call/save/3"},
		"files":     {"POST upload", "POST queue/join", "POST queue/join", "GET queue/data", "GET file=/tmp/x"},
	} {
		t.Run(name, func(t *testing.T) {
			withTestServer(t, func(w *testServer) {
				call := func(step string) string {
					defer time.Sleep(time.Millisecond)
					var method, path string
					fmt.Sscan(step, &method, &path)
					return step + ": " + w.do(method, "/a/ui/gradio_api/"+path, "", headerSession, "program")
				}
				w.deploy("a/main", "one")
				call(steps[0])
				w.reportWork(1, time.Minute) // The calls of other clients must not keep this one.
				w.replace("two")

				for _, step := range steps[1:] {
					w.contains(call(step), "process 1.")
				}
				w.contains(call(steps[0]), "process 2.")
			})
		})
	}
}

func TestOnlyNewDataStopsAProcessAtItsFirstRest(t *testing.T) {
	for cause, test := range map[string]struct {
		change func(w *testServer)
		stops  bool
	}{
		"deployment": {func(w *testServer) { w.deploy("a/main", "two") }, false},
		"secret":     {func(w *testServer) { w.giveSecret("new") }, false},
		"reload":     {func(w *testServer) { w.api("POST", "reload", `{"document": "a", "timeout_seconds": 99}`) }, true},
	} {
		t.Run(cause, func(t *testing.T) {
			withTestServer(t, func(w *testServer) {
				w.restartIsolated()
				w.deploy("a/main", "one")
				w.get("program", "/a/")
				for i := range 12 { // The work pauses for five seconds at a time.
					if i == 2 {
						test.change(w)
					}
					w.usage.Store(1, meter.Usage{Seconds: 0.4 * float64(i+1)})
					w.wait(5 * time.Second)
				}
				w.containsIf(test.stops, w.appLog(), "[1] usher: stopped")

				w.wait(computingFor)
				w.contains(w.appLog(), "[1] usher: stopped").lacks("still working")
			})
		})
	}
}

func TestDeploymentKeepsAProcessWhileItsClientsUseTheApp(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	for name, test := range map[string]struct{ polls, keeps time.Duration }{
		"the client is silent":   {0, requestGrace},
		"it polls for a while":   {3 * time.Minute, 3*time.Minute + requestGrace},
		"it polls until the end": {15 * time.Minute, 15 * time.Minute}, // idle_timeout
	} {
		t.Run(name, func(t *testing.T) {
			withTestServer(t, func(w *testServer) {
				w.deploy("a/main", "one")
				w.returning("program", "/a/")
				began := time.Now()
				w.replace("two")

				for time.Since(began) < test.keeps-20*time.Second {
					if time.Since(began) < test.polls {
						w.contains(w.get("program", "/a/"), "process 2.")
					}
					w.wait(5 * time.Second)
				}
				w.lacks(w.appLog(), "[1] usher: stopped")
				w.wait(30 * time.Second)
				w.contains(w.appLog(), "[1] usher: stopped")
			})
		})
	}
}

func TestClientWithAnEventStreamKeepsItsProcessForAWhile(t *testing.T) {
	withTestServer(t, func(w *testServer) {
		w.deploy("a/main", "one")
		go w.do("GET", "/a/stream", "", headerSession, "program")
		w.returning("other", "/a/")
		w.write("a/main", "two")
		w.try("a", "1")
		w.equal("programs on older versions", w.trial("a", "1").OlderClients, 1)

		w.wait(clientLimit - 15*time.Second)
		w.contains(w.get("program", "/a/"), "process 1.")
		w.contains(w.get("other", "/a/"), "process 2.")
		w.wait(20 * time.Second)
		w.contains(w.get("program", "/a/"), "process 2.")
	})
}

func TestRestingProcessWithoutPagesEndsFirstAtTheLimit(t *testing.T) {
	withTestServer(t, func(w *testServer) {
		w.deploy("a/main", "one")
		w.socket("ada", "a")
		for i := range maxOutdated + 1 {
			w.replace(fmt.Sprint("version ", i))
			w.returning(fmt.Sprint("program", i), "/a/")
		}

		w.wait(2 * time.Second)
		w.contains(w.appLog(), "[2] usher: stopped", "open pages that end with it: 0").lacks("[1] usher: stopped", "[3] usher: stopped")
	})
}

func TestJobInTheBackgroundKeepsAProcessWithoutData(t *testing.T) {
	for cause, stop := range map[string]func(w *testServer){
		"deployment":   func(w *testServer) { w.replace("two") },
		"idle timeout": func(*testServer) {},
	} {
		t.Run(cause, func(t *testing.T) {
			withTestServer(t, func(w *testServer) {
				w.deploy("a/main", "one", "a/"+settingsFile, "idle_timeout: 1m")
				w.beginTrial("1") // No request has set the app's idle time.
				w.reportWork(1, 10*time.Minute)
				w.try("a", "1")
				stop(w)

				w.wait(9 * time.Minute)
				w.lacks(w.appLog(), "[1] usher: stopped", "[1] usher: waiting")
				w.wait(2 * time.Minute)
				w.contains(w.appLog(), "[1] usher: stopped").lacks("still working")
			})
		})
	}
}

func TestQuickDeploymentsWithoutVisitorsRaiseNoWarning(t *testing.T) {
	withTestServer(t, func(w *testServer) {
		w.deploy("a/main", "one")
		w.beginTrial("1")
		w.burn(30 * time.Second)
		w.try("a", "1")
		w.try("a", "2")

		w.wait(time.Minute)
		w.lacks(w.api("GET", "documents", ""), "still working")
	})
}

func TestKillOfAProcessWithoutDataIsReported(t *testing.T) {
	withTestServer(t, func(w *testServer) {
		w.deploy("a/main", "ignores the signal")
		w.get("program", "/a/")
		w.replace("two")

		w.wait(exitGrace + 5*time.Second)
		w.contains(w.api("GET", "documents", ""), "was killed")
	})
}

func TestOldestPagesEndBeyondTheLimitOnOutdatedProcesses(t *testing.T) {
	withTestServer(t, func(w *testServer) {
		w.deploy("a/main", "one")
		for i := range maxOutdated {
			w.socket(fmt.Sprint("user", i), "a")
			w.try("a", strconv.Itoa(i))
		}
		w.wait(2 * time.Second)
		w.lacks(w.appLog(), "stopped")

		w.socket("ada", "a")
		go w.get("user0", "/a/save?for=1h")
		w.try("a", "last")
		w.wait(2 * time.Second)
		w.contains(w.appLog(), "[1] usher: stopped", "has more than 16 outdated processes; open pages that end with it: 1").lacks("[2] usher: stopped")
		w.contains(w.api("GET", "documents", ""), "still working")
	})
}

func TestEngineListsItsRunningVersionsAndTheirPages(t *testing.T) {
	withTestServer(t, func(w *testServer) {
		w.deploy("a/main", "one")
		began := time.Now()
		w.socket("ada", "a")
		w.socket("ada", "a")
		w.visit("ben")
		w.returning("program", "/a/")

		w.write("a/main", "two")
		w.try("a", "1")
		w.page("ada", "/a/") // a third tab
		w.equal("pages on older versions", w.trial("a", "1").OlderPages, 3)

		var byApp map[string][]api.AppVersion
		testkit.OK(w, json.Unmarshal([]byte(w.api("GET", "versions", "")[4:]), &byApp))
		var got []string
		for _, v := range byApp["a"] {
			got = append(got, fmt.Sprint(v.Outdated, v.Processes, v.Users, v.Started.Equal(began)))
		}
		w.equal("outdated, processes, users, and whether it started first", got, "[false 1 1 false true 1 2 true]")
	})
}
