package apps

import (
	"context"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/coder/websocket"

	"github.com/ushercluster/usher/agent/base/cadence"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	meter "github.com/ushercluster/usher/agent/engine/process"
)

// compute blocks the process of app a for d, and closes the page that has asked for it.
func (w *testServer) compute(d time.Duration) {
	c := w.socket("ada", "a")
	testkit.OK(w, c.Write(w.Context(), websocket.MessageText, []byte(d.String())))
	w.wait(time.Second)
	c.CloseNow()
}

// burn makes process 1 use a third of a core for d without blocking it.
func (w *testServer) burn(d time.Duration) {
	go func() {
		for i := 1; i <= int(d.Seconds()) && cadence.Sleep(w.Context(), time.Second) == nil; i++ {
			w.usage.Store(1, meter.Usage{Seconds: float64(i) / 3})
		}
	}()
	w.wait(3 * time.Second)
}

// abandon sends a request to app a, and leaves after a second.
func (w *testServer) abandon(path string) {
	ctx, cancel := context.WithTimeout(w.Context(), time.Second)
	defer cancel()
	req, _ := http.NewRequestWithContext(ctx, "POST", "http://10.0.0.1:80/a/"+path, nil)
	req.Header.Set(headerSession, "ada")
	if resp, err := w.client.Do(req); err == nil {
		resp.Body.Close()
	}
	w.wait(time.Second)
}

func TestPlannedStopWaitsUntilAnAppWithDataIsAtRest(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	works := map[string]func(w *testServer){
		"a request":             func(w *testServer) { go w.get("ada", "/a/save?for=2m"); w.wait(time.Second) },
		"an abandoned request":  func(w *testServer) { w.abandon("save?for=2m") },
		"a computation":         func(w *testServer) { w.compute(2 * time.Minute) },
		"a background computer": func(w *testServer) { w.burn(2 * time.Minute) },
		"a launcher's report": func(w *testServer) {
			marker := filepath.Join(w.o.StateDir, processesDir, "1", "tmp", workingFile)
			testkit.OK(w, os.WriteFile(marker, nil, 0o600))
			time.AfterFunc(2*time.Minute, func() { os.Remove(marker) })
		},
	}
	stops := map[string]func(w *testServer){
		"deployment": func(w *testServer) { w.deploy("a/main", "two") },
		"reload":     func(w *testServer) { go w.api("POST", "reload", `{"document": "a", "timeout_seconds": 999}`) },
		"drain": func(w *testServer) {
			go func() {
				for range 130 {
					w.api("POST", "unload", `{"document": "a"}`)
					time.Sleep(time.Second)
				}
			}()
		},
	}
	for work, begin := range works {
		for cause, stop := range stops {
			t.Run(work+", "+cause, func(t *testing.T) {
				withTestServer(t, func(w *testServer) {
					w.startSingle("like R")
					begin(w)
					stop(w)
					w.wait(100 * time.Second)
					w.lacks(w.api("GET", "log?document=a", ""), "stopped")
					w.wait(35 * time.Second)
					w.contains(w.api("GET", "log?document=a", ""), "[1] usher: stopped").lacks("was cut", "still working")
				})
			})
		}
	}
}

func TestPlannedStopDoesNotWaitForPagesOrStreams(t *testing.T) {
	withTestServer(t, func(w *testServer) {
		w.startSingle("like R")
		go w.get("ada", "/a/stream")
		c := w.socket("ada", "a")
		go func() {
			for c.Write(w.Context(), websocket.MessageText, []byte("poll")) == nil {
				c.Read(w.Context())
				time.Sleep(100 * time.Millisecond)
			}
		}()
		w.deploy("a/main", "two")
		w.wait(chattyFor + 2*fakeStart)
		w.contains(w.page("ben", "/a/"), "two in process 2.")
		w.lacks(w.api("GET", "documents", ""), "still working")
	})
}

func TestStopOfABusyProcessIsReported(t *testing.T) {
	withTestServer(t, func(w *testServer) {
		w.startSingle("like R")
		w.compute(time.Hour)
		w.deploy("a/main", "two")
		w.wait(busyGrace - exitGrace)
		w.contains(w.api("GET", "log?document=a", ""), "was cut", "still working")
		w.contains(w.api("GET", "documents", ""), "still working")
	})
}

func TestProcessThatWorksIsNotUnused(t *testing.T) {
	testtier.Cluster(t, "takes more than a second")
	for name, test := range map[string]struct {
		settings string
		work     func(w *testServer)
		lasts    time.Duration
		warns    bool
	}{
		"blocked and kept": {"{keep: 1, idle_timeout: 24h}", func(w *testServer) { w.compute(time.Hour) }, 0, false},
		"blocked":          {"idle_timeout: 1m", func(w *testServer) { w.compute(7 * time.Minute) }, 7 * time.Minute, false},
		"in a child":       {"idle_timeout: 1m", func(w *testServer) { w.burn(70 * time.Minute) }, 70 * time.Minute, false},
		"deadlocked":       {"idle_timeout: 1m", func(w *testServer) { w.compute(99 * time.Hour) }, time.Minute + overtime, true},
		"outdated": {"idle_timeout: 1m", func(w *testServer) {
			w.burn(2 * time.Hour)
			w.deploy("a/main", "two")
		}, time.Minute + overtime, true},
	} {
		t.Run(name, func(t *testing.T) {
			withTestServer(t, func(w *testServer) {
				w.deploy("a/main", "like R", "a/"+settingsFile, test.settings)
				w.returning("ada", "/a/")
				test.work(w)
				w.wait(max(test.lasts, 7*time.Minute) - 30*time.Second)
				w.lacks(w.api("GET", "log?document=a", ""), "[1] usher: stopped")
				if w.wait(time.Minute); test.lasts > 0 {
					w.contains(w.api("GET", "log?document=a", ""), "[1] usher: stopped")
					w.containsIf(test.warns, w.api("GET", "documents", ""), "still working")
				}
			})
		})
	}
}

func TestScheduledReloadWaitsForThePagesOfAnAppWithData(t *testing.T) {
	waits := map[time.Duration]time.Duration{10 * time.Minute: 10*time.Minute + socketGrace, time.Hour: 53 * time.Minute}
	for closedAfter, begins := range waits {
		withTestServer(t, func(w *testServer) {
			w.startSingle("one")
			c, began := w.socket("ada", "a"), time.Now()
			defer time.AfterFunc(closedAfter, func() { c.CloseNow() }).Stop()
			w.contains(w.api("POST", "reload", `{"document": "a", "task": "load", "timeout_seconds": 3600}`), "restarted")
			w.equal(fmt.Sprint("wait for a page that closes after ", closedAfter), time.Since(began).Truncate(socketGrace), begins)
		})
	}
}

func TestLoadReportSaysWhichAppUsesTheCPU(t *testing.T) {
	withTestServer(t, func(w *testServer) {
		w.startSingle("like R")
		w.wait(time.Second / 2) // The usage must not change at the moment of a measurement.
		w.burn(2 * time.Minute)
		w.wait(time.Minute)
		w.contains(w.api("GET", "load", ""), `"cpu_percent":33`)
		w.wait(2 * time.Minute)
		w.lacks(w.api("GET", "load", ""), "cpu_percent")
	})
}

func TestAppWithDataIsNotAtRestWhileItChangesThatData(t *testing.T) {
	for name, test := range map[string]struct {
		file, settings string
		waits          bool
	}{
		"its rows":             {"rows.csv", "max_processes: 1", true},
		"a log":                {"app.log", "max_processes: 1", false},
		"beside its successor": {"rows.csv", "max_processes: 2", false},
	} {
		t.Run(name, func(t *testing.T) {
			withTestServer(t, func(w *testServer) {
				file := filepath.Join(filepath.Dir(w.o.Dir), "app-data", "a", test.file)
				testkit.OK(t, os.MkdirAll(filepath.Dir(file), 0o700))
				w.deploy("a/main", "one", "a/"+settingsFile, test.settings)
				w.get("program", "/a/")

				testkit.OK(t, os.WriteFile(file, []byte("row"), 0o600))
				for i := range 30 {
					testkit.OK(t, os.Chtimes(file, time.Now(), time.Now())) // A write would set the real time.
					if i == 1 {
						w.write("a/main", "two")
						w.api("POST", "changed", "{}")
					}
					w.wait(1500 * time.Millisecond)
				}
				if hasStopped := strings.Contains(w.appLog(), "[1] usher: stopped"); hasStopped == test.waits {
					t.Errorf("the process has stopped during the changes: %t, want %t", hasStopped, !test.waits)
				}

				w.wait(2 * quietFor)
				w.contains(w.appLog(), "[1] usher: stopped").lacks("still working")
			})
		})
	}
}

// saveEverySecond acts as a timer in the app a that writes to its data, until stop is called.
func saveEverySecond(t *testing.T, w *testServer) (stop func()) {
	t.Helper()
	file := filepath.Join(filepath.Dir(w.o.Dir), "app-data", "a", "rows.csv")
	testkit.OK(t, os.MkdirAll(filepath.Dir(file), 0o700))
	testkit.OK(t, os.WriteFile(file, []byte("row"), 0o600))

	done := make(chan struct{})
	go func() {
		for {
			_ = os.Chtimes(file, time.Now(), time.Now()) // A write would set the real time.
			select {
			case <-time.After(time.Second):
			case <-done:
				return
			}
		}
	}()
	return func() { close(done) }
}

func TestAppWhoseTimerKeepsSavingServesUntilItIsReplacedAfterAMinute(t *testing.T) {
	withTestServer(t, func(w *testServer) {
		defer saveEverySecond(t, w)()
		w.deploy("a/main", "one", "a/"+settingsFile, "max_processes: 1")
		w.get("program", "/a/")

		w.write("a/main", "two")
		w.api("POST", "changed", "{}")
		for began := time.Now(); time.Since(began) < saveFor+3*saveHold; w.wait(time.Second) {
			asked := time.Now()
			if got := w.get("program", "/a/"); !strings.HasPrefix(got, "200") || time.Since(asked) > 2*saveHold {
				t.Fatalf("after %v, a request got %q in %v, want a response within seconds", asked.Sub(began), got, time.Since(asked))
			}
		}
		w.contains(w.appLog(), "[1] usher: stopped", "still working")
	})
}

func TestTimerThatKeepsSavingDoesNotDelayTheStopOfAnIdleProcess(t *testing.T) {
	withTestServer(t, func(w *testServer) {
		defer saveEverySecond(t, w)()
		w.deploy("a/main", "one", "a/"+settingsFile, "max_processes: 1\nidle_timeout: 1m")
		w.get("program", "/a/")

		w.wait(time.Minute + 3*time.Second)
		w.contains(w.appLog(), "[1] usher: stopped").lacks("still working")
	})
}

func TestTimerThatKeepsSavingDelaysTheStopOfTheEngineOnlyBySeconds(t *testing.T) {
	withTestServer(t, func(w *testServer) {
		defer saveEverySecond(t, w)()
		w.deploy("a/main", "one", "a/"+settingsFile, "max_processes: 1")
		w.get("program", "/a/")

		began := time.Now()
		w.stop()
		if took := time.Since(began); took < saveHold || took > 2*saveHold {
			t.Errorf("the engine stopped after %v, want %v to %v", took, saveHold, 2*saveHold)
		}
		w.open()
	})
}
