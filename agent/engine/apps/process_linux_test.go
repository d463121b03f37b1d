package apps

import (
	"bufio"
	"io"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"
	"time"
)

// openReal opens a server that runs shell scripts as real processes.
func openReal(w *world) *Server {
	var err error
	w.o.Environ = os.Environ()
	w.o.Config, err = ParseConfig([]byte(`kinds: {sh: {file: main, command: "sh {file} {port}"}, shiny-r: {interpreter: /absent/R}}`))
	w.must(err)
	s, err := Open(w.o)
	w.must(err)
	w.Cleanup(func() { s.Close() })
	return s
}

func TestRealFailures(t *testing.T) {
	t.Parallel()
	w := &world{T: t, o: Options{Dir: t.TempDir()}}
	w.write("a/app.R", "", "b/main", "echo no database >&2; exit 3", "c/usher-app.yaml", "memory: 12MiB",
		"c/main", `sh -c 'x=$(yes 0123456789abcdef | head -c 16000000); sleep 1000; :' & wait`)
	s := openReal(w)
	for i, want := range []string{"install it", "exit status 3: no database", "memory limit of 12 MiB"} {
		got := httptest.NewRecorder()
		s.ServeHTTP(got, httptest.NewRequest("GET", "/"+"abc"[i:i+1]+"/", nil))
		w.has(got.Body.String(), "could not start")
		w.has(s.documents().Documents[i].Error, want)
	}
}

// The app and its orphan hold a pipe, which ends only when both have.
func TestNoProcessOutlivesAKilledEngine(t *testing.T) {
	const variable = "TEST_APPS_DIR"
	if dir := os.Getenv(variable); dir != "" {
		openReal(&world{T: t, o: Options{Dir: dir + "/apps", StateDir: dir + "/state"}})
		io.Copy(io.Discard, os.Stdin)
		return
	}
	t.Parallel()
	w := &world{T: t, o: Options{Dir: t.TempDir()}}
	w.write("apps/a/usher-app.yaml", "keep: 1",
		"apps/a/main", `trap "" TERM HUP; exec >"$TEST_APPS_DIR/pipe"; (sleep 1000 &); echo running; sleep 1000`)
	w.must(syscall.Mkfifo(filepath.Join(w.o.Dir, "pipe"), 0o600))
	engine := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+t.Name()+"$")
	engine.Env = append(os.Environ(), variable+"="+w.o.Dir)
	engine.StdinPipe()
	w.must(engine.Start())
	pipe, err := os.Open(filepath.Join(w.o.Dir, "pipe"))
	w.must(err)
	defer pipe.Close()
	line, _ := bufio.NewReader(pipe).ReadString('\n')
	w.equal("output", line, "running\n")
	engine.Process.Kill()
	engine.Wait()
	w.must(pipe.SetReadDeadline(time.Now().Add(time.Minute))) // guards against a hang
	_, err = io.ReadAll(pipe)
	w.must(err)
}
