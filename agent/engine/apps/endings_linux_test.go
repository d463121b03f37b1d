package apps

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/engine"
	meter "github.com/ushercluster/usher/agent/engine/process"
)

// This file lists what ends or replaces a process of an app against what the app may be doing.

// The results of a cell. No work may be lost in silence.
const (
	stops    = "stops"    // the process stops, and nothing is lost
	stays    = "stays"    // the page stays connected
	finishes = "finishes" // the work finishes before the process stops
	follows  = "follows"  // the page gets further output
	frozen   = "frozen"   // the page gets no further output, and is listed as outdated
	keeps    = "keeps"    // the next run starts with the last output
	reported = "reported" // the work ends, and the app's log says why
)

// processCause is something that ends or replaces process 1 of the app a. A cell that begins with "-" says why it needs no test.
type processCause struct {
	name                                              string
	do                                                func(w *scriptServer)
	noUser, openPage, job, writing, live, incremental string
}

func processCauses() []processCause {
	const (
		isOrdered = "- the command counts the open pages and asks; the door ends them"
		isInUse   = "- a process with an open page is not idle"
	)
	return []processCause{
		{"deployment", func(w *scriptServer) { w.change("two") }, stops, stays, finishes, finishes, frozen, keeps},
		{"deployment of the same files", func(w *scriptServer) { w.beginTrial("1") }, stops, stays, finishes, finishes, follows, keeps},
		{"rollback of a failed deployment", rollBack, stops, stays, finishes, finishes, follows, keeps},
		{"changed secret", func(w *scriptServer) { w.putSecret(`"variables":{"P":"Yg=="}`) }, stops, stays, finishes, finishes, follows, keeps},
		{"removed secret", func(w *scriptServer) { w.putSecret(``) }, stops, stays, finishes, finishes, frozen, keeps},
		{
			"withheld secret", func(w *scriptServer) { w.putSecret(`"withheld":"the node is not isolated"`) },
			stops, stays, finishes, finishes, "- no script runs, and the run fails", "- the same",
		},
		{"reload", reload, stops, stays, finishes, finishes, frozen, keeps},
		{
			"idle", func(*scriptServer) {}, stops, stays, finishes,
			"- writes without a user for idle_timeout are taken for a timer, which must not keep an app running", isInUse, keeps,
		},
		{
			"memory", func(w *scriptServer) { w.usage.Store(1, meter.Usage{Bytes: 3 << 30}) },
			reported, reported, reported, reported, "- the page is disconnected, as without live", keeps,
		},
		{"drain", drain, stops, isOrdered, finishes, finishes, isOrdered, keeps},
		{
			"removal", func(w *scriptServer) { testkit.OK(w, os.RemoveAll(filepath.Join(w.o.Dir, "a"))) }, stops, isOrdered, finishes,
			"- the agent first stops an app with data as for a drain, and then deletes the data", isOrdered,
			"- the output is deleted, and the command says so; see TestAppCommandsSayWhatAChangeLoses",
		},
	}
}

func (w *scriptServer) putSecret(fields string) {
	w.contains(w.api("PUT", "secrets", `{"tag":"t","apps":{"a":{`+fields+`}}}`), "204")
}

// change deploys other code, and gives it output if it needs some.
func (w *scriptServer) change(code string) {
	w.deploy("a/main", code)
	if w.published != engine.NoOutput {
		w.refresh(writes("output/x", "first"))
	}
}

func rollBack(w *scriptServer) {
	w.change("exits")
	w.wait(2 * fakeStart)
	w.change("one")
	w.beginTrial("1")
}

func reload(w *scriptServer) {
	go w.api("POST", "reload", `{"document":"a","timeout_seconds":999}`)
	w.wait(2 * fakeStart)
}

func drain(w *scriptServer) {
	for began := time.Now(); time.Since(began) < workFor/2; w.wait(time.Second) {
		w.api("POST", "stop", `{"document":"a","held":true}`)
	}
	go func() {
		for range 60 {
			time.Sleep(time.Second)
			w.api("POST", "stop", `{"document":"a","held":true}`)
		}
	}()
}

const workFor = 40 * time.Second

func (w *scriptServer) hasStopped() bool {
	return w.alive.Load() == 0 || strings.Contains(w.appLog(), "[1] usher: stopped")
}

// start deploys the app a with a secret, and starts process 1 with a single call.
func (w *scriptServer) start(settings string, hasData bool) {
	w.o.Config.Isolate = true
	w.restart()
	w.putSecret(`"variables":{"P":"YQ=="}`)
	if hasData {
		testkit.OK(w, os.MkdirAll(filepath.Join(filepath.Dir(w.o.Dir), "app-data", "a"), 0o700))
		settings += "max_processes: 1\n"
	}

	w.deploy("a/main", "one", "a/r.py", "code", "a/"+settingsFile, settings)
	if strings.Contains(settings, "refresh") {
		w.produce("first")
	}
	w.contains(w.get("program", "/a/"), "in process 1.")
}

func checkNoUser(w *scriptServer, c processCause) string {
	w.start("idle_timeout: 1m\n", false)
	c.do(w)
	w.wait(2 * time.Minute)
	if !w.hasStopped() {
		return "runs on"
	}
	return stops
}

func checkOpenPage(w *scriptServer, c processCause) string {
	w.start("idle_timeout: 1m\n", false)
	page := w.socket("u", "a")
	defer page.CloseNow()

	c.do(w)
	w.wait(2 * time.Minute)
	if w.hasStopped() {
		return "is cut"
	}
	w.echo(page)
	return stays
}

// checkWork returns a check of an app with data, whose work has just begun when the cause arrives.
func checkWork(settings string, begin func(*scriptServer)) func(*scriptServer, processCause) string {
	return func(w *scriptServer, c processCause) string {
		w.start(settings, true)
		ends := time.Now().Add(workFor)
		begin(w)
		w.wait(time.Second)

		c.do(w)
		w.wait(time.Until(ends) - time.Second)
		wasCut := w.hasStopped()
		w.wait(2 * time.Minute)
		if wasCut || strings.Contains(w.appLog(), "still working") {
			return "is cut"
		}
		return finishes
	}
}

func checkLive(w *scriptServer, c processCause) string {
	w.start(liveApp, false)
	page := w.socket("u", "a")
	defer page.CloseNow()

	c.do(w)
	w.wait(2 * fakeStart)
	w.produce("second")
	w.equal("the data of a new user", w.dataOf("new"), "200 second")
	w.contains(w.api("GET", "versions", ""), `"outdated":true`)
	if w.dataOf("u") != "200 second" {
		return frozen
	}
	return follows
}

func checkIncremental(w *scriptServer, c processCause) string {
	w.start("idle_timeout: 1m\nrefresh: {script: r.py, every: 1h, incremental: true}\n", false)
	c.do(w)
	w.wait(2 * time.Minute)
	w.usage.Clear()

	w.contains(w.refresh(writes("output/y", "more")), "succeeded")
	w.wait(10 * time.Second)
	if w.dataOf("new") != "200 first" {
		return "starts over"
	}
	return keeps
}

func TestNoCauseLosesAnAppsWorkInSilence(t *testing.T) {
	testtier.Cluster(t, "starts an engine for each of 57 cases")
	checkJob := checkWork("idle_timeout: 10s\n", func(w *scriptServer) { w.reportWork(1, workFor) })
	checkWriting := checkWork("", func(w *scriptServer) { time.AfterFunc(workFor, saveEverySecond(w.T, w.testServer)) })

	for _, c := range processCauses() {
		for state, cell := range map[string]struct {
			want  string
			check func(*scriptServer, processCause) string
		}{
			"no user": {c.noUser, checkNoUser}, "open page": {c.openPage, checkOpenPage}, "job": {c.job, checkJob},
			"writing": {c.writing, checkWriting}, "live": {c.live, checkLive}, "incremental": {c.incremental, checkIncremental},
		} {
			if strings.HasPrefix(cell.want, "-") {
				continue
			}
			t.Run(c.name+", "+state, func(t *testing.T) {
				t.Parallel()
				withScriptServer(t, func(w *scriptServer) {
					got := cell.check(w, c)
					if strings.Contains(w.appLog(), "[1] usher: stopped: it exceeded its memory limit") && cell.want == reported {
						got = reported
					}
					if got != cell.want {
						t.Errorf("the result is %q, want %q; the log:\n%s", got, cell.want, w.appLog())
					}
				})
			})
		}
	}
}
