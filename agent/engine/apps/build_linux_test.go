package apps

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/base/cadence"
	"github.com/ushercluster/usher/agent/base/supervise"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	meter "github.com/ushercluster/usher/agent/engine/process"
)

const fakeBuild = 20 * time.Second

// buildServer adds a fake uv to a testServer. The text of requirements.txt selects its behavior.
type buildServer struct {
	*testServer
	tools           string
	builds, running atomic.Int32
	minor           atomic.Int32 // of Python's version
	offline, full   atomic.Bool
	certificates    atomic.Bool // the system has some, including the CA of the mirror for "private"
}

func withBuildServer(t *testing.T, test func(w *buildServer)) {
	t.Setenv("PATH", "")
	withTestServer(t, func(base *testServer) {
		w := &buildServer{testServer: base, tools: base.TempDir()}
		for _, name := range []string{"python3", "uv", "Rscript"} {
			testkit.OK(w, os.WriteFile(filepath.Join(w.tools, name), nil, 0o700))
		}
		w.stop()
		var err error
		w.o.Config, err = ParseConfig(fmt.Appendf(nil, `{build: true, packages: {disk: 1MiB, timeout: 10m},
  kinds: {fake: {file: main, command: "python3 {port}", interpreter: %s/python3}, shiny-r: {interpreter: %[1]s/Rscript}}}`, w.tools))
		testkit.OK(w, err)
		w.o.system = w
		w.open()
		test(w)
	})
}

func (w *buildServer) freeBytes(string) (uint64, error) {
	if w.full.Load() {
		return diskReserve - 1, nil
	}
	return diskReserve, nil
}

func (w *buildServer) hasCertificates() bool { return w.certificates.Load() }

func (w *buildServer) run(ctx context.Context, cmd *exec.Cmd, out io.Writer, o supervise.Options) error {
	switch cmd.Args[1] {
	case "--version":
		fmt.Fprintf(out, "Python 3.%d.%d\n", w.minor.Load(), time.Now().Unix())
		return nil
	case "venv", "-I":
		return nil
	case "-e": // This R has no packages.
		return errors.New("exit status 1")
	case "pip":
	default:
		return w.testServer.run(ctx, cmd, out, o)
	}
	pid := 9000 + int(w.builds.Add(1))
	o.Started(pid)
	w.running.Add(1)
	defer w.running.Add(-1)
	takes := fakeBuild
	switch list, _ := os.ReadFile(filepath.Join(cmd.Dir, requirementsFile)); {
	case string(list) == "broken" || w.offline.Load():
		io.WriteString(out, "error: no solution at https://user:password@mirror\n")
		return errors.New("exit status 2")
	case slices.Contains(cmd.Environ(), "UV_SYSTEM_CERTS=true") != (string(list) == "private"):
		return errors.New("unknown issuer")
	case string(list) == "hangs":
		takes = time.Hour
	case string(list) == "large":
		os.WriteFile(filepath.Join(cmd.Dir, "download"), make([]byte, 2<<20), 0o600)
	case string(list) == "greedy":
		w.usage.Store(pid, meter.Usage{Bytes: 5 << 30})
	case string(list) == "fills":
		w.full.Store(true)
		defer w.full.Store(false)
	}
	return cadence.Sleep(ctx, takes)
}

func (w *buildServer) environments() int {
	entries, _ := os.ReadDir(filepath.Join(w.o.StateDir, environmentsDir))
	return len(slices.DeleteFunc(entries, func(e os.DirEntry) bool { return !e.IsDir() }))
}

func TestPackagesAreBuiltOnceAtDeployment(t *testing.T) {
	withBuildServer(t, func(w *buildServer) {
		w.deploy("a/main", "v1", "a/requirements.txt", "one", "b/main", "v1", "b/requirements.txt", "one")
		w.wait(fakeBuild / 2)
		w.equal("builds at a time", w.running.Load(), 1)
		w.wait(2 * fakeBuild)
		w.equal("builds and processes without a user", fmt.Sprint(w.builds.Load(), w.starts.Load()), "2 0")
		w.contains(w.get("ada", "/a/echo"), "VIRTUAL_ENV="+filepath.Join(w.o.StateDir, environmentsDir, environmentPrefix("a")))
		w.deploy("a/main", "v2")
		w.stop()
		w.open()
		w.contains(w.get("ada", "/a/"), "200 v2")
		w.equal("builds after a change of the code and a restart", w.builds.Load(), 2)
		w.minor.Add(1)
		w.contains(w.get("ada", "/b/"), "200 v1")
		w.equal("builds after an upgrade of Python", w.builds.Load(), 3)
	})
}

func TestNodeBuildsNothingUnlessItsFileSaysSo(t *testing.T) {
	withTestServer(t, func(w *testServer) {
		w.deploy("a/main", "v1", "a/requirements.txt", "broken")
		w.contains(w.get("ada", "/a/"), "200 v1")
		w.contains(w.api("GET", "log?document=a", ""), "this node ignores requirements.txt")
	})
}

func TestFailedBuildIsExplainedAndLeavesThePreviousVersionServing(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	for list, want := range map[string]string{
		"broken": "uv failed with exit status 2", "hangs": "more than 10m0s (packages.timeout)", "large": "more than 1 MiB (packages.disk)",
		"greedy": "4096 MiB of memory", "fills": "less than 512 MiB free", "no tool": "lacks the program uv",
	} {
		t.Run(list, func(t *testing.T) {
			withBuildServer(t, func(w *buildServer) {
				w.deploy("a/main", "v1", "a/requirements.txt", "one")
				w.wait(2 * fakeBuild)
				if list == "no tool" {
					testkit.OK(w, os.Remove(filepath.Join(w.tools, "uv")))
				}
				w.deploy("a/main", "v2", "a/requirements.txt", list)
				w.contains(w.get("ada", "/a/"), "200 v1")
				w.wait(11 * time.Minute)
				w.contains(w.get("ben", "/a/"), "200 v1")
				w.contains(w.api("GET", "documents", ""), "did not start: install the packages of requirements.txt: ", want).lacks("password")
				w.contains(w.api("GET", "log?document=a", ""), want)
				w.equal("environments, apart from that of a running build", w.environments()-int(w.running.Load()), 1)
			})
		})
	}
}

func TestMissingRenvIsExplained(t *testing.T) {
	withBuildServer(t, func(w *buildServer) {
		w.deploy("a/app.R", "", "a/renv.lock", "{}", "a/requirements.txt", "for reticulate")
		w.contains(w.get("ada", "/a/"), "could not start")
		w.contains(w.api("GET", "documents", ""), "packages of renv.lock: R on this node lacks the package renv")
	})
}

func TestFirstUserWaitsForBuildBeyondStartTimeout(t *testing.T) {
	withBuildServer(t, func(w *buildServer) {
		w.deploy("a/main", "v1", "a/requirements.txt", "one", "a/usher-app.yaml", "start_timeout: 5s")
		w.contains(w.get("ada", "/a/"), "200 v1")
		w.deploy("b/main", "v1", "b/requirements.txt", "large")
		w.contains(w.get("ada", "/b/"), "could not start")
	})
}

func TestBuildIsRetriedWhenTheMirrorReturns(t *testing.T) {
	withBuildServer(t, func(w *buildServer) {
		w.offline.Store(true)
		w.deploy("a/main", "v1", "a/requirements.txt", "one")
		w.wait(time.Minute)
		w.equal("attempts in a minute", w.builds.Load(), 3)
		w.offline.Store(false)
		w.wait(time.Minute)
		w.lacks(w.api("GET", "documents", ""), "error")
		w.stop()
		w.open()
		w.contains(w.api("GET", "log?document=a", ""), "error: no solution", "the packages are installed")
	})
}

func TestHangingBuildDelaysAnotherAppByAMinuteAndRarelyRunsAgain(t *testing.T) {
	withBuildServer(t, func(w *buildServer) {
		w.deploy("a/main", "v1", "a/requirements.txt", "hangs")
		w.wait(time.Second)
		w.deploy("b/main", "v1", "b/requirements.txt", "one")
		w.contains(w.get("ada", "/b/"), "200 v1")
		w.contains(w.api("GET", "log?document=b", ""), "waiting for another app's packages")
		w.wait(30 * time.Minute)
		w.equal("builds", w.builds.Load(), 2)
	})
}

func TestLaterDeploymentReplacesRunningBuild(t *testing.T) {
	withBuildServer(t, func(w *buildServer) {
		w.deploy("a/main", "v1", "a/requirements.txt", "hangs")
		w.contains(w.page("ada", "/a/"), "503")
		w.deploy("a/main", "v2", "a/requirements.txt", "one")
		w.wait(5 * time.Second)
		w.deploy("a/main", "v3")
		w.contains(w.get("ada", "/a/"), "200 v3")
		w.equal("builds, running ones, and environments", fmt.Sprint(w.builds.Load(), w.running.Load(), w.environments()), "2 0 1")
		w.lacks(w.api("GET", "documents", ""), "error")
	})
}

func TestEnvironmentsAreKeptForProcessesAndOneRollback(t *testing.T) {
	withBuildServer(t, func(w *buildServer) {
		w.deploy("a/main", "v1", "a/requirements.txt", "one")
		c := w.socket("ada", "a")
		deploy := func(list string) {
			w.deploy("a/requirements.txt", list)
			w.wait(time.Minute)
		}
		for _, list := range []string{"two", "three", "four"} {
			deploy(list)
		}
		w.equal("environments with a user on the first", w.environments(), 3)
		w.echo(c)
		c.CloseNow()
		w.wait(time.Minute)
		deploy("three")
		w.equal("builds and environments after a rollback", fmt.Sprint(w.builds.Load(), w.environments()), "4 2")
		testkit.OK(w, os.RemoveAll(filepath.Join(w.o.Dir, "a")))
		w.wait(time.Minute)
		w.equal("environments of a removed app", w.environments(), 0)
	})
}

func TestBuildTrustsTheSystemsCertificatesIfThereAreAny(t *testing.T) {
	withBuildServer(t, func(w *buildServer) {
		w.deploy("a/main", "one", "a/requirements.txt", "public")
		w.contains(w.try("a", "without certificates"), "ready")
		w.certificates.Store(true)
		w.deploy("a/requirements.txt", "private")
		w.contains(w.try("a", "with certificates"), "ready")
		w.stop()
		w.o.Environ = []string{"UV_SYSTEM_CERTS=false"}
		w.open()
		w.deploy("a/requirements.txt", "also public")
		w.contains(w.try("a", "overridden"), "ready")
	})
}

func TestBuildGetsTheLockFileAndWhatItNames(t *testing.T) {
	for _, tt := range []struct{ lock, text, want string }{
		{requirementsFile, "shiny>=1 # via app.py\n", "requirements.txt uv.toml"},
		{requirementsFile, "-r more/a.txt\n./wheels/x.whl; os_name == 'posix'\n-r ../../outside",
			"more/a.txt more/b.txt requirements.txt uv.toml wheels/x.whl"},
		{requirementsFile, "--find-links=wheels\r\n-e ./lib[extra]\r\n", "lib/code.py requirements.txt uv.toml wheels/x.whl"},
		{requirementsFile, "-e .",
			"app.py lib/code.py more/a.txt more/b.txt pyproject.toml renv/cellar/p.tar.gz renv/local/q.tar.gz " +
				"requirements.txt uv.toml wheels/x.whl"},
		{requirementsFile, "\uFEFF./lib", "lib/code.py requirements.txt uv.toml"},
		{requirementsFile, "\xff\xfel\x00i\x00b\x00\r\x00\n\x00", "lib/code.py requirements.txt uv.toml"},
		{uvLock, `source = { virtual = "." }` + "\n" + `source = { editable = "lib" }`, "lib/code.py pyproject.toml uv.lock uv.toml"},
		{uvLock, `source = { registry = "wheels" }`, "pyproject.toml uv.lock uv.toml wheels/x.whl"},
		{renvLock, `{"RemoteUrl": "./lib", "Path": "more/a.txt"}`,
			"lib/code.py more/a.txt renv/cellar/p.tar.gz renv/local/q.tar.gz renv.lock"},
		{renvLock, "{}", "renv/cellar/p.tar.gz renv/local/q.tar.gz renv.lock"},
	} {
		w := &testServer{T: t, o: Options{Dir: t.TempDir()}}
		w.write(tt.lock, tt.text, "app.py", "", "lib/code.py", "", "more/a.txt", "-c b.txt", "more/b.txt", "-r a.txt", "pyproject.toml", "",
			"renv/cellar/p.tar.gz", "", "renv/local/q.tar.gz", "", "uv.toml", "", "wheels/x.whl", "")
		all, err := listFiles(w.o.Dir)
		testkit.OK(w, err)
		var got []string
		for _, f := range buildInputs(w.o.Dir, tt.lock, all) {
			got = append(got, f.path)
		}
		w.equal("inputs of "+tt.text, strings.Join(got, " "), tt.want)
	}
}
