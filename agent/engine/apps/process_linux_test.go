package apps

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
)

// openReal opens a server that runs shell scripts as real processes.
func openReal(w *testServer) *Server {
	var err error
	w.o.Environ = os.Environ()
	w.o.Config, err = ParseConfig([]byte(`kinds: {sh: {file: main, command: "sh {file} {port}"}, shiny-r: {interpreter: /absent/R},
  interrupted: {file: gentle, command: "sh {file} {port}", stop_signal: SIGINT}}`))
	testkit.OK(w, err)
	s, err := Open(w.o)
	testkit.OK(w, err)
	w.Cleanup(func() { s.Close() })
	return s
}

func TestRealProcessStartFailuresAreExplained(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	t.Parallel()
	w := &testServer{T: t, o: Options{Dir: t.TempDir()}}
	w.write("a/app.R", "", "b/main", "echo no database >&2; exit 3", "c/usher-app.yaml", "memory: 12MiB",
		"c/main", `sh -c 'x=$(yes 0123456789abcdef | head -c 16000000); sleep 1000; :' & wait`)
	s := openReal(w)
	for i, want := range []string{"install it", "exit status 3", "memory limit of 12 MiB"} {
		got := httptest.NewRecorder()
		s.ServeHTTP(got, httptest.NewRequest("GET", "/"+"abc"[i:i+1]+"/", nil))
		w.contains(got.Body.String(), "could not start")
		w.contains(s.documents().Documents[i].Error, want)
	}
}

func TestStoppingAppGetsItsSignalAndGracePeriod(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	t.Parallel()
	w := &testServer{T: t, o: Options{Dir: filepath.Join(t.TempDir(), "apps")}}
	pipe, saved := filepath.Join(w.o.Dir, "..", "pipe"), filepath.Join(w.o.Dir, "..", "saved")
	testkit.OK(w, syscall.Mkfifo(pipe, 0o600))
	w.write("a/usher-app.yaml", "keep: 1",
		"a/gentle", `trap 'read votes <"`+pipe+`"; echo $votes >"`+saved+`"; exit' INT; echo running; while :; do sleep 1; done`)
	s := openReal(w)
	var a *app
	s.await(t.Context(), func() bool { a = s.apps["a"]; return a != nil })
	awaitLine := func(text string) {
		for limit := time.Now().Add(time.Minute); !strings.Contains(fmt.Sprint(a.log.last(10)), text); time.Sleep(10 * time.Millisecond) {
			if time.Now().After(limit) { // Give up after a minute, so that the test cannot hang.
				t.Fatalf("the log has %v, want %q", a.log.last(10), text)
			}
		}
	}
	awaitLine("running")
	s.locked(s.cancel)
	awaitLine("still exiting")
	votes, err := os.OpenFile(pipe, os.O_RDWR, 0)
	testkit.OK(w, err)
	defer votes.Close()
	votes.WriteString("7\n")
	testkit.OK(w, s.Close())
	got, _ := os.ReadFile(saved)
	w.equal("file saved at the exit", string(got), "7\n")
}

func TestProcessOverMemoryLimitGetsShortGracePeriod(t *testing.T) {
	o := (&Server{o: Options{Config: &Config{}}}).supervision(&process{version: &version{}}, &output{log: &appLog{}})
	for cause, want := range map[error]time.Duration{errUnused: 20 * time.Second, errMemory: 2 * time.Second} {
		(&testServer{T: t}).equal("time to exit after "+cause.Error(), o.Grace+o.Overdue(cause), want)
	}
	o = (&Server{o: Options{Config: &Config{}}}).supervision(&process{version: &version{single: true}, ready: true}, &output{log: &appLog{}})
	(&testServer{T: t}).equal("time to save data after "+errMemory.Error(), o.Grace+o.Overdue(errMemory), 20*time.Second)
}

func TestShinyBookmarksSurviveRestartWithCustomCommand(t *testing.T) {
	for _, replicated := range []bool{false, true} {
		withTestServer(t, func(w *testServer) {
			data := filepath.Join(w.o.Dir, "..", "app-data", "a")
			if replicated {
				testkit.OK(w, os.MkdirAll(data, 0o700))
			}
			w.deploy("a/main", "v1", "a/app.py", "import shiny", "a/usher-app.yaml", "kind: shiny-python")
			w.get("ada", "/a/write?name=shiny_bookmarks/1")
			w.stop()
			w.open()
			w.contains(w.get("ada", "/a/file?name=shiny_bookmarks/1"), "200 written")
			_, err := os.Stat(filepath.Join(data, "shiny_bookmarks", "1"))
			w.equal("the bookmark is in the app's data", err == nil, replicated)
			w.wait(2 * time.Minute)
			w.containsIf(!replicated, w.api("GET", "documents", ""), "discards")
		})
	}
}

func TestDataInTheHomeOfAnAppIsReported(t *testing.T) {
	for name, isData := range map[string]bool{".cache/a": false, ".local/share/pins/a": true, "notes.txt": true} {
		for _, hasDataFolder := range []bool{true, false} {
			withTestServer(t, func(w *testServer) {
				if hasDataFolder {
					testkit.OK(w, os.MkdirAll(filepath.Join(w.o.Dir, "..", "app-data", "a"), 0o700))
				}
				w.deploy("a/main", "v1")
				file := filepath.Join(w.o.StateDir, homesDir, "a", name)
				testkit.OK(w, os.MkdirAll(filepath.Dir(file), 0o700))
				testkit.OK(w, os.WriteFile(file, nil, 0o600))
				w.wait(2 * time.Minute)
				w.containsIf(isData, w.api("GET", "documents", ""), "discards")
			})
		}
	}
}

func TestAgentUserIsInferredFromLibraryOwner(t *testing.T) {
	t.Parallel()
	w := &testServer{T: t, o: Options{Dir: t.TempDir()}}
	s := openReal(w)
	w.equal("user without a library", s.agentUser(), -1)
	w.write(".usher/index.db", "")
	w.equal("user with a library", s.agentUser(), os.Geteuid())
	testkit.OK(w, os.RemoveAll(filepath.Join(w.o.Dir, ".usher")))
	w.equal("user after the library has gone", s.agentUser(), os.Geteuid())
}

func TestSharedMemoryOfForkedWorkersCountsOnce(t *testing.T) {
	t.Parallel()
	w := &testServer{T: t}
	cmd := exec.CommandContext(t.Context(), "sh", "-c",
		`exec 3<&0; x=$(yes 0123456789abcdef | head -c 8000000); for i in $(seq 30); do read y <&3 & done; echo; wait`)
	in, _ := cmd.StdinPipe()
	out, _ := cmd.StdoutPipe()
	testkit.OK(w, cmd.Start())
	defer cmd.Wait()
	defer in.Close()
	_, err := out.Read(make([]byte, 1))
	testkit.OK(w, err)
	pid := cmd.Process.Pid
	if got := new(localSystem).Measure(t.Context(), []int{pid})[pid].Bytes; got < 4e6 || got > 120e6 {
		t.Errorf("Measure of 30 workers that share 8 MB = %d bytes, want 4 to 120 MB", got)
	}
}

// The test checks the permission bits instead of removing the directories, because root could remove them anyway.
func TestReadOnlyDirectoriesAreMadeRemovableWithoutFollowingLinks(t *testing.T) {
	w := &testServer{T: t, o: Options{Dir: t.TempDir()}}
	w.write("copy/cache/x", "", "outside/x", "")
	at := func(name string) string { return filepath.Join(w.o.Dir, name) }
	testkit.OK(w, errors.Join(os.Symlink(at("outside"), at("copy/link")), os.Chmod(at("outside"), 0o750), os.Chmod(at("copy/cache"), 0)))
	unlock(at("copy"))
	for name, want := range map[string]os.FileMode{"copy/cache": 0o700, "outside": 0o750} {
		info, err := os.Stat(at(name))
		testkit.OK(w, err)
		w.equal(name, info.Mode().Perm(), want)
	}
}

func TestScanSkipsSpecialFilesAndRejectsReservedNames(t *testing.T) {
	withTestServer(t, func(w *testServer) {
		w.wait(0)
		w.write("a/main", "v1", "README", "", "notes/x", "")
		at := func(name string) string { return filepath.Join(w.o.Dir, name) }
		testkit.OK(w, errors.Join(os.Symlink("nowhere", at("dangling")), os.Symlink(".", at("a/loop")), syscall.Mkfifo(at("a/pipe"), 0o600),
			os.Mkdir(at("empty"), 0o700)))
		w.deploy("usher/main", "v1", "Usher/main", "v1", "b.Well-Known/main", "v1", "a;b/main", "v1")
		w.contains(w.get("ada", "/a/"), "200 v1")
		list := w.api("GET", "documents", "")
		w.contains(list, "no app found").lacks("dangling", "empty", "README")
		w.equal("names that no request can reach", strings.Count(list, "rename the folder"), 4)
	})
}

// The app and its orphaned child both hold a pipe open, so the pipe reaches EOF only when both have exited.
func TestNoProcessOutlivesAKilledEngine(t *testing.T) {
	const variable = "TEST_APPS_DIR"
	if dir := os.Getenv(variable); dir != "" {
		openReal(&testServer{T: t, o: Options{Dir: dir + "/apps", StateDir: dir + "/state"}})
		io.Copy(io.Discard, os.Stdin)
		return
	}
	testtier.Cluster(t, "is among the slowest tests of its package")
	t.Parallel()
	w := &testServer{T: t, o: Options{Dir: t.TempDir()}}
	w.write("apps/a/usher-app.yaml", "keep: 1",
		"apps/a/main", `trap "" TERM HUP; exec >"$TEST_APPS_DIR/pipe"; (sleep 1000 &); echo running; sleep 1000`)
	testkit.OK(w, syscall.Mkfifo(filepath.Join(w.o.Dir, "pipe"), 0o600))
	engine := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+t.Name()+"$")
	engine.Env = append(os.Environ(), variable+"="+w.o.Dir)
	engine.StdinPipe()
	testkit.OK(w, engine.Start())
	pipe, err := os.Open(filepath.Join(w.o.Dir, "pipe"))
	testkit.OK(w, err)
	defer pipe.Close()
	line, _ := bufio.NewReader(pipe).ReadString('\n')
	w.equal("output", line, "running\n")
	engine.Process.Kill()
	engine.Wait()
	testkit.OK(w, pipe.SetReadDeadline(time.Now().Add(time.Minute))) // The deadline keeps the test from hanging.
	_, err = io.ReadAll(pipe)
	testkit.OK(w, err)
}
