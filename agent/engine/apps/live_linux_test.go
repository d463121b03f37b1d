package apps

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
)

const liveApp = "refresh: {script: r.py, every: 1h, live: true}\n"

// withOpenPage deploys an app whose output/x has the text "first", and keeps a page of the user u open in process 1.
func withOpenPage(t *testing.T, settings string, test func(w *scriptServer)) {
	withScriptServer(t, func(w *scriptServer) {
		w.deploy("a/"+settingsFile, settings, "a/r.py", "code", "a/main", "one")
		w.produce("first")
		page := w.socket("u", "a")
		defer page.CloseNow()

		test(w)
		w.echo(page)
	})
}

// produce makes a run that writes a text into output/x, and waits until its output has been tried.
func (w *scriptServer) produce(text string) {
	w.Helper()
	w.contains(w.refresh(writes("output/x", text)), "succeeded")
	w.wait(10 * time.Second)
}

func (w *scriptServer) dataOf(user string) string { return w.get(user, "/a/file?name=output/x") }

// firstCopy returns the directory of the process that has the open page.
func (w *scriptServer) firstCopy() string {
	all, err := os.ReadDir(filepath.Join(w.o.StateDir, processesDir))
	testkit.OK(w, err)
	w.equal("the number of copies", len(all), 1)
	return filepath.Join(w.o.StateDir, processesDir, all[0].Name())
}

func TestLiveProcessGetsEachOutputAndStaysCurrent(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	for name, settings := range map[string]string{"copied": liveApp, "read-only": liveApp + "read_only: [output]"} {
		t.Run(name, func(t *testing.T) {
			withOpenPage(t, settings, func(w *scriptServer) {
				w.refresh(writes("output/x", "second", "output/gone", "x"))
				w.wait(10 * time.Second)

				for run := range maxOutdated + 2 {
					w.produce(fmt.Sprint(run))
					w.equal("the data of the open page", w.dataOf("u"), fmt.Sprint("200 ", run))
				}
				w.equal("a file of an earlier output", w.get("u", "/a/file?name=output/gone"), "200 ")
				w.contains(w.page("new", "/a/"), "in process 1.")
				w.equal("the running processes", w.alive.Load(), 1)

				_, newest, _ := strings.Cut(w.api("GET", "documents", ""), `"data":`)
				w.contains(w.api("GET", "versions", ""), `"data":`+newest[:20]).lacks("outdated")

				left, _ := filepath.Glob(filepath.Join(w.firstCopy(), "output-*"))
				w.equal("at most the present and the previous output are kept", len(left) <= 3, true)
				info, err := os.Lstat(filepath.Join(w.firstCopy(), copyDir, "output/x"))
				testkit.OK(w, err)
				w.equal("the file is shared", !info.Mode().IsRegular(), name == "read-only")
			})
		})
	}
}

func TestLiveProcessGetsNoOutputThatBreaksTheApp(t *testing.T) {
	withOpenPage(t, liveApp, func(w *scriptServer) {
		w.broken.Store(true)
		w.produce("broken")
		w.equal("the data of the open page", w.dataOf("u"), "200 first")

		w.broken.Store(false)
		w.produce("repaired")
		w.equal("the data after the next run", w.dataOf("u"), "200 repaired")
	})
}

func TestProcessThatKeepsItsOutputOpenGetsNoNewUsers(t *testing.T) {
	for name, tt := range map[string]struct {
		settings string
		openFor  time.Duration
		holds    bool
	}{
		"a database":           {liveApp, time.Hour, true},
		"a read-only database": {liveApp + "read_only: [output]", time.Hour, true},
		"a long read":          {liveApp, fakeStart + 4*time.Second, false},
	} {
		t.Run(name, func(t *testing.T) {
			withOpenPage(t, tt.settings, func(w *scriptServer) {
				file, err := os.Open(filepath.Join(w.firstCopy(), copyDir, "output/x"))
				testkit.OK(w, err)
				defer file.Close()
				w.opened.Store(1, file)
				defer time.AfterFunc(tt.openFor, func() { w.opened.Delete(1) }).Stop()

				for _, text := range []string{"second", "third"} {
					w.produce(text)
					w.equal("a file that the open page reads again", w.dataOf("u"), "200 "+text)
				}
				w.equal("a new user gets another process", !strings.Contains(w.page("new", "/a/"), "in process 1."), tt.holds)
				w.equal("the log says why", strings.Contains(w.appLog(), "keeps output/x of an earlier output open"), tt.holds)
			})
		})
	}
}

func TestProcessThatKeepsAnUnchangedFileOpenStaysCurrent(t *testing.T) {
	withOpenPage(t, liveApp, func(w *scriptServer) {
		file, err := os.Open(filepath.Join(w.firstCopy(), copyDir, "output/x"))
		testkit.OK(w, err)
		defer file.Close()
		w.opened.Store(1, file)

		for run := range 3 {
			w.refresh(writes("output/x", "first", "output/y", fmt.Sprint(run)))
			w.wait(10 * time.Second)
		}
		w.contains(w.page("new", "/a/"), "in process 1.")
		w.equal("the file that changes", w.get("new", "/a/file?name=output/y"), "200 2")
	})
}

func TestLiveOutputFollowsNoLinkOfTheApp(t *testing.T) {
	for _, link := range []string{"output", "output/x"} {
		t.Run(link, func(t *testing.T) {
			withOpenPage(t, liveApp, func(w *scriptServer) {
				elsewhere := w.TempDir()
				testkit.OK(w, os.WriteFile(filepath.Join(elsewhere, "x"), []byte("private"), 0o600))
				planted := filepath.Join(w.firstCopy(), copyDir, link)
				testkit.OK(w, os.RemoveAll(planted))
				testkit.OK(w, os.Symlink(elsewhere+strings.TrimPrefix(link, "output"), planted))

				w.produce("second")
				w.produce("third") // This deletes the replaced output.
				w.equal("the data of the open page", w.dataOf("u"), "200 third")
				text, err := os.ReadFile(filepath.Join(elsewhere, "x"))
				w.equal("the link's target", fmt.Sprint(string(text), err), "private<nil>")
			})
		})
	}
}

func TestProcessThatCannotGetLiveOutputBecomesOutdated(t *testing.T) {
	withOpenPage(t, liveApp, func(w *scriptServer) {
		testkit.OK(w, os.RemoveAll(filepath.Join(w.firstCopy(), copyDir, OutputDir)))
		w.produce("second")

		w.equal("the data of a new user", w.dataOf("new"), "200 second")
		w.contains(w.api("GET", "versions", ""), `"outdated":true`)
		w.contains(w.appLog(), "its open pages keep their data: exchange output/")
	})
}
