package apps

import (
	"archive/tar"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"testing/fstest"
	"time"

	"github.com/ushercluster/usher/agent/base/cadence"
	"github.com/ushercluster/usher/agent/base/sandbox"
	"github.com/ushercluster/usher/agent/base/supervise"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/engine"
	meter "github.com/ushercluster/usher/agent/engine/process"
	"github.com/ushercluster/usher/agent/library/content"
	"github.com/ushercluster/usher/fsm"
)

const (
	hourly       = "refresh: {script: r.py, every: 1h}\n"
	reportConfig = "kind: static\n" + hourly
	scriptPID    = 9999
)

// scriptServer is a testServer whose scripts are a function.
type scriptServer struct {
	*testServer
	agent  *engine.Engine
	script func(ctx context.Context, dir string, out io.Writer) error

	cmd   *exec.Cmd // of the last script
	rules *sandbox.Rules

	published string // RefreshRequest.LastOutput
}

func withScriptServer(t *testing.T, test func(w *scriptServer)) {
	withTestServer(t, func(inner *testServer) {
		w := &scriptServer{testServer: inner, published: engine.NoOutput}
		w.o.system = w
		w.restart()

		var err error
		w.agent, err = engine.New(engine.Config{
			Name: "apps", URL: &url.URL{Scheme: "http", Host: "10.0.0.1:80"}, Health: engine.Probe{Kind: engine.ProbeTCP},
		}, engine.Options{Dial: w.dial, Timing: engine.DefaultTiming()})
		testkit.OK(w, err)
		test(w)
	})
}

func (w *scriptServer) restart() {
	w.stop()
	w.open()
	w.api("PUT", "secrets", `{"tag":"t"}`)
}

func (w *scriptServer) run(ctx context.Context, cmd *exec.Cmd, out io.Writer, o supervise.Options) error {
	if !strings.HasPrefix(cmd.Args[1], "r.") {
		return w.testServer.run(ctx, cmd, out, o)
	}
	w.cmd = cmd
	w.rules = o.Sandbox
	o.Started(scriptPID)
	return w.script(ctx, cmd.Dir, out)
}

// writes returns a script that writes files, given as names and texts.
func writes(pairs ...string) func(context.Context, string, io.Writer) error {
	return func(_ context.Context, dir string, _ io.Writer) (err error) {
		for i := 0; i < len(pairs); i += 2 {
			name := filepath.Join(dir, pairs[i])
			err = errors.Join(err, os.MkdirAll(filepath.Dir(name), 0o700), os.WriteFile(name, []byte(pairs[i+1]), 0o600))
		}
		return err
	}
}

// refresh does what the agent does for a run of app a. It returns the run's lines and its result.
func (w *scriptServer) refresh(script func(context.Context, string, io.Writer) error) string {
	ctx, cancel := context.WithTimeout(w.Context(), time.Minute)
	defer cancel()

	w.script = script
	var lines, archive bytes.Buffer
	request := engine.RefreshRequest{Document: "a", Zone: "Europe/Berlin", SecretsTag: "t", TimeoutSeconds: 3600, LastOutput: w.published}
	err := w.agent.Refresh(ctx, request, &lines, func(_ engine.RefreshOutput, r io.Reader) error {
		_, err := io.Copy(&archive, r)
		return err
	})
	if err != nil {
		reported, ok := errors.AsType[*engine.RefreshError](err)
		return fmt.Sprintf("%sfailed, permanent=%t: %v", &lines, ok && reported.Permanent, err)
	}

	w.deploy("a/"+fsm.OutputFile, archive.String())
	id, _, err := content.Sum(&archive)
	testkit.OK(w, err)
	w.published = id.String()
	return lines.String() + "succeeded"
}

func TestReportServesOnlyItsOutput(t *testing.T) {
	withScriptServer(t, func(w *scriptServer) {
		w.deploy("a/"+settingsFile, reportConfig, "a/r.py", "code", "a/index.html", "source", "a/output/index.html", "uploaded")
		w.contains(w.page("u", "/a/"), "503", "a has no data yet")

		w.contains(w.refresh(writes("output/index.html", "one", "output/data/x.csv", "x", "output/.hidden", "h", "junk", "j")),
			"discarded, because it is outside of output/: junk", "succeeded")
		w.equal("the page", w.page("u", "/a/"), "200 one")
		w.equal("its data", w.get("u", "/a/data/x.csv"), "200 x")
		for _, private := range []string{"r.py", "junk", ".hidden", originFile, fsm.OutputFile, "output/index.html", "../r.py"} {
			w.contains(w.get("u", "/a/"+private), "404")
		}

		w.refresh(writes("output/index.html", "two"))
		w.equal("the reloaded page", w.page("u", "/a/"), "200 two")
		w.contains(w.get("u", "/a/data/x.csv"), "404")
		w.contains(w.refresh(writes("output/other.html", "x")), "permanent=true", "did not write output/index.html")
		w.contains(w.refresh(writes("output/other.html", "x", "output/index.html", "")), "permanent=true", "left it empty")
	})
}

func TestVersionStartsOnlyWithTheOutputOfItsOwnCodeAlsoAfterARestart(t *testing.T) {
	withScriptServer(t, func(w *scriptServer) {
		w.deploy("a/"+settingsFile, hourly, "a/r.py", "code", "a/main", "one")
		w.contains(w.get("u", "/a/www"), "503", "no data yet")
		w.refresh(writes("output/x", "1"))
		w.equal("the first version", w.get("u", "/a/www"), "200 one")

		w.deploy("a/main", "two")
		w.wait(time.Minute)
		w.equal("the version before the new code has output", w.get("v", "/a/www"), "200 one")
		w.restart()
		w.wait(time.Minute)
		w.equal("the version after a restart", w.get("v", "/a/www"), "200 one")

		w.refresh(writes("output/x", "2"))
		w.wait(time.Minute)
		w.equal("the version with output", w.get("x", "/a/www"), "200 two")
	})
}

func TestIdleAppTriesEachNewOutput(t *testing.T) {
	withScriptServer(t, func(w *scriptServer) {
		w.deploy("a/"+settingsFile, "idle_timeout: 10s\n"+hourly, "a/r.py", "code", "a/main", "one")
		for run := range 3 {
			w.refresh(writes("output/x", fmt.Sprint(run)))
			w.wait(time.Minute)
		}
		w.equal("the processes that have started without a user", w.ports.Load(), 2)
	})
}

func TestRunLeavesOpenPagesOnTheirProcess(t *testing.T) {
	withScriptServer(t, func(w *scriptServer) {
		w.deploy("a/"+settingsFile, hourly, "a/r.py", "code", "a/main", "one")
		w.refresh(writes("output/x", "1"))
		page := w.socket("u", "a")
		defer page.CloseNow()

		w.refresh(writes("output/x", "2"))
		w.wait(time.Minute)
		w.echo(page)
		w.equal("the data of the open page", w.get("u", "/a/file?name=output/x"), "200 1")
		times := regexp.MustCompile(`"data":"[^"]+"`).FindAllString(w.api("GET", "versions", ""), -1)
		w.equal("the different times of the running versions' data", len(slices.Compact(times)), 2)
		w.contains(w.page("u", "/a/count", "Cache-Control", "max-age=0"), "in process 2")
	})
}

func TestOnlyWritesOutsideOfTheOutputAreKept(t *testing.T) {
	withScriptServer(t, func(w *scriptServer) {
		w.deploy("a/"+settingsFile, "idle_timeout: 10s\n"+hourly, "a/r.py", "code", "a/main", "one")
		w.refresh(writes("output/sales.db", "1"))
		w.get("u", "/a/write?name=output/sales.db-shm")
		w.get("u", "/a/write?name=saved.csv")

		w.wait(time.Hour)
		w.contains(w.appLog(), "for a week: saved.csv").lacks("sales.db-shm")
	})
}

func TestUnusableOutputFailsTheRunAndSaysWhy(t *testing.T) {
	inOutput := func(change func(output string) error) func(context.Context, string, io.Writer) error {
		return func(_ context.Context, dir string, _ io.Writer) error { return change(filepath.Join(dir, OutputDir)) }
	}
	withScriptServer(t, func(w *scriptServer) {
		w.o.Config.Ceilings.Output = 1 << 20
		w.deploy("a/"+settingsFile, hourly, "a/r.py", "code", "a/main", "one")

		w.contains(w.refresh(writes("data.csv", "x")), "permanent=true", "r.py wrote nothing into output/", "outside of output/: data.csv")
		w.contains(w.refresh(writes("output/empty", "")), "permanent=true", "wrote nothing")
		w.contains(w.refresh(writes("output/x", strings.Repeat("x", 1<<20+1))), "permanent=true", "larger than 1 MiB", "ceilings.output")
		w.contains(w.refresh(inOutput(os.Remove)), "permanent=true", "removed or replaced")
		if os.Symlink(w.TempDir(), filepath.Join(w.TempDir(), "probe")) == nil { // Windows needs a privilege for links.
			w.contains(w.refresh(inOutput(func(dir string) error { return os.Symlink("../main", dir+"/x") })), "permanent=true", "is a link")
			w.contains(w.refresh(inOutput(func(dir string) error { return errors.Join(os.Remove(dir), os.Symlink(".", dir)) })), "removed or replaced")
		}

		w.contains(w.refresh(func(ctx context.Context, dir string, out io.Writer) error {
			writes("output/x", strings.Repeat("x", 3<<20))(ctx, dir, out)
			return cadence.Sleep(ctx, time.Hour)
		}), "permanent=true", "larger than 1 MiB")
		w.contains(w.refresh(func(context.Context, string, io.Writer) error { return errors.New("exit status 3") }),
			"permanent=false", "r.py failed: exit status 3")
	})
}

func TestScriptRunsAsTheApp(t *testing.T) {
	withScriptServer(t, func(w *scriptServer) {
		w.o.Config.Isolate = true
		w.restart()
		w.api("PUT", "secrets", `{"tag":"t","apps":{"a":{"variables":{"PASSWORD":"c2VzYW1l"}}}}`)
		w.deploy("a/"+settingsFile, "memory: 10MiB\nrefresh: {script: r.R, every: 1h}", "a/r.R", "code", "a/app.R", "one")

		w.contains(w.refresh(func(ctx context.Context, _ string, out io.Writer) error {
			io.WriteString(out, "the password is sesame\n")
			w.usage.Store(scriptPID, meter.Usage{Bytes: 11 << 20})
			return cadence.Sleep(ctx, time.Hour)
		}), "the password is", "r.R exceeded its memory limit of 10 MiB").lacks("sesame")
		w.contains(fmt.Sprint(w.cmd.Args, w.cmd.Env), "[Rscript r.R]", "PASSWORD=sesame", "TZ=Europe/Berlin").lacks("USHER_APP_DATA")
		w.contains(fmt.Sprint(w.rules.Write), w.cmd.Dir).lacks(homesDir, "app-data")
		w.lacks(w.api("GET", "log?document=a", ""), "the password")

		// The next script has the same process ID, and may be measured before it ends.
		w.usage.Delete(scriptPID)
		w.contains(w.refresh(func(context.Context, string, io.Writer) error { return errors.New("no file sesame") }), "no file").lacks("sesame")
	})
}

func TestScriptIsStoppedWhenTheAgentHangsUp(t *testing.T) {
	withScriptServer(t, func(w *scriptServer) {
		w.deploy("a/"+settingsFile, hourly, "a/r.py", "code", "a/main", "one")
		w.contains(w.refresh(func(ctx context.Context, _ string, _ io.Writer) error { return cadence.Sleep(ctx, time.Hour) }), "deadline exceeded")

		w.wait(time.Second)
		left, _ := os.ReadDir(filepath.Join(w.o.StateDir, processesDir))
		w.equal("the folders of scripts", len(left), 0)
	})
}

func TestAppWithOneProcessAndDataIsNotRefreshed(t *testing.T) {
	withScriptServer(t, func(w *scriptServer) {
		w.deploy("a/"+settingsFile, "max_processes: 1\n"+hourly, "a/r.py", "code", "a/main", "one", "../app-data/a/x", "x")
		w.contains(w.refresh(writes("output/x", "1")), "permanent=true", "each run would end its open pages")
	})
}

func TestForeignArchiveWritesNothingAndTheNextRunReplacesIt(t *testing.T) {
	withScriptServer(t, func(w *scriptServer) {
		w.deploy("a/"+settingsFile, reportConfig, "a/r.py", "code")
		code, err := idOf(filepath.Join(w.o.Dir, "a"))
		testkit.OK(w, err)

		for _, entry := range []tar.Header{
			{Name: "output/../r.py"}, {Name: "../outside"}, {Name: "output/x", Typeflag: tar.TypeSymlink, Linkname: "/"}, {Name: "output/index.html"},
		} {
			var b bytes.Buffer
			archive, text := tar.NewWriter(&b), encode(origin{Code: code})
			archive.WriteHeader(&tar.Header{Name: originFile, Size: int64(len(text))})
			archive.Write(text)
			archive.WriteHeader(&tar.Header{Name: "output/index.html"})
			archive.WriteHeader(&entry)
			archive.Close()
			w.deploy("a/"+fsm.OutputFile, b.String())
			w.contains(w.get("u", "/a/"), "no data yet")
		}

		w.refresh(writes("output/index.html", "one"))
		w.equal("the page", w.get("u", "/a/"), "200 one")
	})
}

func TestMistakesInRefreshNameTheFileAndTheKey(t *testing.T) {
	for text, want := range map[string]string{
		"refresh: {every: 1h}":                             "refresh.script is missing",
		"refresh: {script: r.py}":                          "either cron or every",
		"refresh: {script: r.py, every: 1h, cron: x}":      "either cron or every",
		"refresh: {script: r.py, every: 1s}":               "refresh.every is too short",
		"refresh: {script: r.py, evry: 1h}":                "evry",
		"refresh: {script: ../r.py, every: 1h}":            "inside the app's folder",
		"refresh: {script: output/r.py, every: 1h}":        "outside of output/",
		"refresh: {script: report.qmd, every: 1h}":         "must end in .R or .py",
		"refresh: {script: other.py, every: 1h}":           `refresh.script: the app has no file "other.py"`,
		"data: true\nrefresh: {script: ./r.py, every: 1h}": "cannot be combined with data: true",
	} {
		err := CheckSettings(fstest.MapFS{settingsFile: {Data: []byte(text)}, "r.py": {}})
		if err == nil || !strings.HasPrefix(err.Error(), settingsFile) || !strings.Contains(err.Error(), want) {
			t.Errorf("%q gave %v, want an error with the file's name and %q", text, err, want)
		}
	}
}

func TestAppGetsTheEmptyDirectoriesOfItsLatestOutput(t *testing.T) {
	withScriptServer(t, func(w *scriptServer) {
		w.deploy("a/"+settingsFile, hourly, "a/r.py", "code", "a/main", "one")
		w.contains(w.refresh(func(ctx context.Context, dir string, out io.Writer) error {
			return errors.Join(writes("output/data", "1")(ctx, dir, out), os.MkdirAll(filepath.Join(dir, "output/late/2031"), 0o700))
		}), "succeeded")

		w.get("u", "/a/write?name=output/late/2031/a")
		w.contains(w.get("u", "/a/file?name=output/late/2031/a"), "written")

		// Older engines reject any other kind of entry.
		archive, err := os.ReadFile(filepath.Join(w.o.Dir, "a", fsm.OutputFile))
		testkit.OK(w.T, err)
		entries := tar.NewReader(bytes.NewReader(archive))
		for h, err := entries.Next(); err == nil; h, err = entries.Next() {
			w.equal("the type of "+h.Name, h.Typeflag, byte(tar.TypeReg))
		}
	})
}

func TestOpenReportGetsTheNewestOutputAtEveryRequest(t *testing.T) {
	withScriptServer(t, func(w *scriptServer) {
		w.deploy("a/"+settingsFile, reportConfig, "a/r.py", "code")
		w.refresh(writes("output/index.html", "page", "output/v.txt", "1", "output/plot-1.js", "plot"))
		w.page("u", "/a/")
		w.equal("what the page polls first", w.get("u", "/a/v.txt"), "200 1")

		w.refresh(writes("output/index.html", "page", "output/v.txt", "2"))
		w.wait(time.Second)
		w.equal("a file that only the page's own output has", w.get("u", "/a/plot-1.js"), "200 plot")
		w.equal("what the page polls", w.get("u", "/a/v.txt"), "200 2")
	})
}
