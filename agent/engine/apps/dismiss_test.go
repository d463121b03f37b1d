package apps

import (
	"fmt"
	"strings"
	"testing"
	"time"

	meter "github.com/ushercluster/usher/agent/engine/process"

	"github.com/ushercluster/usher/agent/base/testtier"
)

func replacements() map[string]func(w *testServer) {
	return map[string]func(w *testServer){
		"changed code": func(w *testServer) { w.deploy("a/main", "two") },
		"same files":   func(w *testServer) { w.beginTrial("1") },
		"reload":       func(w *testServer) { go w.api("POST", "reload", `{"document": "a", "timeout_seconds": 999}`) },
		"secret":       func(w *testServer) { w.giveSecret("new"); w.get("visitor", "/a/") },
	}
}

func TestAppWithDataServesUntilItsJobHasFinished(t *testing.T) {
	for cause, replace := range replacements() {
		t.Run(cause, func(t *testing.T) {
			withTestServer(t, func(w *testServer) {
				w.restartIsolated()
				w.startSingle("one")
				c := w.socket("ada", "a")
				w.reportWork(1, 2*time.Minute)
				replace(w)

				w.wait(100 * time.Second)
				w.contains(w.page("ben", "/a/"), "one in process 1.")
				w.echo(c)

				w.wait(30 * time.Second)
				w.contains(w.page("ben", "/a/"), "in process 2.")
				w.lacks(w.appLog(), "still working")
				w.equal("starts beside another process", w.overlaps.Load(), 0)
			})
		})
	}
}

func TestEndlessJobHoldsRequestsOnlyInTheLastMinute(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	for cause, replace := range replacements() {
		t.Run(cause, func(t *testing.T) {
			withTestServer(t, func(w *testServer) {
				w.restartIsolated()
				w.startSingle("one")
				c := w.socket("ada", "a")
				w.reportWork(1, time.Hour)
				replace(w)

				w.wait(serveFor - 5*time.Second)
				w.contains(w.page("ben", "/a/"), "one in process 1.")
				w.wait(10 * time.Second)
				w.contains(w.page("ben", "/a/"), "503")
				w.echo(c)

				w.wait(busyGrace - exitGrace - serveFor + fakeStart)
				w.contains(w.page("ben", "/a/"), "in process 2.")
				w.contains(w.api("GET", "documents", ""), "still working")
			})
		})
	}
}

func TestLogNamesAProcessThatDelaysAStopOnce(t *testing.T) {
	works := map[string]func(w *testServer){
		"job":     func(w *testServer) { w.reportWork(1, 2*time.Minute) },
		"request": func(w *testServer) { go w.get("ada", "/a/save?for=2m") },
	}
	for name, work := range works {
		t.Run(name, func(t *testing.T) {
			withTestServer(t, func(w *testServer) {
				notes := func() int { return strings.Count(w.appLog(), "[1] usher: "+waitingText) }
				w.startSingle("one")
				work(w)
				w.wait(10 * time.Second)
				w.equal("notes before a stop", notes(), 0)

				w.deploy("a/main", "two")
				w.wait(10 * time.Second)
				w.equal("notes after ten seconds", notes(), 1)
				w.wait(time.Minute)
				w.equal("notes after a minute", notes(), 1)
			})
		})
	}
}

func TestRequestInProgressHoldsOthersUntilItBecomesAJob(t *testing.T) {
	withTestServer(t, func(w *testServer) {
		w.startSingle("one")
		go w.get("ada", "/a/save?for=20s")
		w.deploy("a/main", "two")
		w.wait(5 * time.Second)
		w.contains(w.page("ben", "/a/"), "503")

		w.reportWork(1, time.Minute)
		w.wait(30 * time.Second)
		w.contains(w.page("ben", "/a/"), "one in process 1.")
	})
}

func TestAppWithDataDeliversTheResultOfAGradioCall(t *testing.T) {
	withTestServer(t, func(w *testServer) {
		w.startSingle("one")
		w.post("program", "/a/gradio_api/call/save")
		w.replace("two")

		w.contains(w.get("program", "/a/gradio_api/call/save/1"), "one in process 1.")
		w.contains(w.post("program", "/a/gradio_api/call/save"), "two in process 2.")
	})
}

func TestAppWithDataFinishesAStreamedSave(t *testing.T) {
	for cause, replace := range replacements() {
		t.Run(cause, func(t *testing.T) {
			withTestServer(t, func(w *testServer) {
				w.restartIsolated()
				w.startSingle("one")
				saved := make(chan string, 1)
				go func() { saved <- w.get("ada", "/a/progress") }()
				w.wait(time.Second)
				replace(w)

				w.contains(w.page("ben", "/a/"), "one in process 1.")
				w.contains(<-saved, "all rows are saved")
				w.wait(30 * time.Second)
				w.contains(w.page("ben", "/a/"), "in process 2.")
			})
		})
	}
}

func TestAppWithDataFinishesADownloadOfKnownLength(t *testing.T) {
	withTestServer(t, func(w *testServer) {
		w.startSingle("one")
		downloaded := make(chan string, 1)
		go func() { downloaded <- w.get("ada", "/a/progress?length") }()
		w.wait(time.Second)
		w.deploy("a/main", "two")

		w.contains(<-downloaded, "all rows are saved")
	})
}

func TestAppWithDataLetsAClientPollForTheResultOfItsJob(t *testing.T) {
	withTestServer(t, func(w *testServer) {
		w.startSingle("one")
		w.post("program", "/a/job")
		w.reportWork(1, 20*time.Second)
		w.deploy("a/main", "two")

		for range 2 {
			w.wait(14 * time.Second)
			w.contains(w.get("program", "/a/"), "one in process 1.")
		}
		w.wait(pollGrace)
		w.contains(w.get("program", "/a/"), "two in process 2.")
	})
}

func TestMemoryLimitEndsTheWaitForRest(t *testing.T) {
	withTestServer(t, func(w *testServer) {
		w.startSingle("like R")
		w.compute(time.Hour)
		w.replace("two")
		w.usage.Store(1, meter.Usage{Bytes: 3 << 30})

		w.wait(2*time.Second + fakeStart)
		w.contains(w.page("ben", "/a/"), "two in process 2.")
		w.contains(w.appLog(), "the wait has ended, because it exceeded its memory limit", "still working")
	})
}

func TestAgentsStopWaitsForAJobAndForHeldRequests(t *testing.T) {
	withTestServer(t, func(w *testServer) {
		stop := func(held bool) string {
			return w.api("POST", "stop", fmt.Sprintf(`{"document": "a", "held": %t}`, held))
		}
		w.startSingle("one")
		c := w.socket("ada", "a")
		w.reportWork(1, 10*time.Second)
		w.contains(stop(true), "serving")
		w.contains(w.page("ben", "/a/"), "process 1.")

		w.wait(11 * time.Second)
		w.contains(stop(false), "waiting")
		w.wait(5 * time.Second)
		w.echo(c)

		w.contains(stop(true), "waiting")
		w.wait(time.Second)
		w.contains(stop(true), "done")
		w.equal("running processes", w.alive.Load(), 0)
	})
}
