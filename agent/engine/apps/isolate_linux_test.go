package apps

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/coder/websocket"
	"golang.org/x/sys/unix"

	"github.com/ushercluster/usher/agent/base/sandbox"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/engine"
	meter "github.com/ushercluster/usher/agent/engine/process"
)

// attempt performs an action of the probing app.
func attempt(action, target string) error {
	n, _ := strconv.Atoi(target)
	loopback := &unix.SockaddrInet4{Port: n, Addr: [4]byte{127, 0, 0, 1}}
	withSocket := func(protocol int, use func(fd int) error) error {
		fd, err := unix.Socket(unix.AF_INET, unix.SOCK_STREAM, protocol)
		if err != nil {
			return err
		}
		defer unix.Close(fd)
		return use(fd)
	}
	var err error
	switch action {
	case "read":
		_, err = os.ReadFile(target)
	case "list":
		_, err = os.ReadDir(target)
	case "write":
		err = os.WriteFile(os.ExpandEnv(target), nil, 0o600)
	case "rename":
		err = os.Rename(os.ExpandEnv(target), "renamed")
	case "link":
		err = os.Link(target, "linked")
	case "truncate":
		err = os.Truncate(target, 0)
	case "signal":
		err = syscall.Kill(n, syscall.SIGCONT)
	case "limit":
		err = unix.Prlimit(n, unix.RLIMIT_CORE, &unix.Rlimit{}, nil)
	case "connect":
		err = withSocket(0, func(fd int) error { return unix.Connect(fd, loopback) })
	case "bind": // The address differs from that of the port's owner, so that only a rule can make this fail.
		err = withSocket(0, func(fd int) error { return unix.Bind(fd, &unix.SockaddrInet4{Port: n, Addr: [4]byte{127, 0, 0, 2}}) })
	case "mptcp":
		err = withSocket(unix.IPPROTO_MPTCP, func(fd int) error { return unix.Connect(fd, loopback) })
	case "fastopen":
		err = withSocket(0, func(fd int) error { return unix.Sendto(fd, []byte("\n"), unix.MSG_FASTOPEN, loopback) })
	case "fastopen-message":
		err = withSocket(0, func(fd int) error { return unix.Sendmsg(fd, []byte("\n"), nil, loopback, unix.MSG_FASTOPEN) })
	case "upper-layer": // The kernel rejects the empty name with EINVAL, so only the filter returns ENOENT.
		err = withSocket(0, func(fd int) error { return unix.SetsockoptString(fd, unix.IPPROTO_TCP, unix.TCP_ULP, "") })
		if !errors.Is(err, unix.ENOENT) {
			err = nil
		}
	case "serve-socket":
		_, err = net.Listen("unix", target)
	case "socket":
		_, err = net.Dial("unix", target)
	case "run":
		err = exec.Command("sh", "-c", target).Run()
	default:
		panic(action)
	}
	return err
}

// TestProbingApp is no test. It is the app that the tests below deploy.
func TestProbingApp(t *testing.T) {
	if os.Getenv("USHER_APP") == "" {
		return
	}
	t.Fatal(http.ListenAndServe("127.0.0.1:"+flag.Arg(0), http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if action := r.FormValue("action"); action != "" {
			fmt.Fprint(w, attempt(action, r.FormValue("target")))
		} else {
			fmt.Fprint(w, os.Getpid())
		}
	})))
}

// olderKernel uses only an earlier version of Landlock.
type olderKernel struct {
	localSystem
	abi int
}

func (k *olderKernel) landlock() (int, error) { return k.abi, nil }

func needLandlock(t *testing.T, abi int) {
	if has, err := sandbox.Version(); has < abi {
		t.Skipf("this system has version %d of Landlock, not %d: %v", has, abi, err)
	}
}

// serveReal serves real processes on a real port, and returns a function that requests a path.
func (w *testServer) serveReal(config string) (s *Server, get func(path string) string) {
	var err error
	srv := httptest.NewUnstartedServer(nil)
	w.o.Port = portOf(srv.Listener.Addr().String())
	w.o.Config, err = ParseConfig([]byte(config))
	testkit.OK(w, err)
	s, err = Open(w.o)
	testkit.OK(w, err)
	srv.Config.Handler = s
	srv.Start()
	w.Cleanup(func() { s.Close(); srv.Close() })
	w.client = srv.Client()
	return s, func(path string) string { return w.fetch(srv.URL + path) }
}

func portOf(addr string) int {
	port, _ := strconv.Atoi(addr[strings.LastIndex(addr, ":")+1:])
	return port
}

// Version 0 stands for an engine without isolation, and shows that each attempt would succeed.
func TestAppIsDeniedExactlyWhatTheReportedRulesCover(t *testing.T) {
	t.Parallel()
	for _, abi := range []int{0, sandbox.ABIFiles, sandbox.ABITruncation, sandbox.ABIPorts, sandbox.ABISignals, sandbox.ABISockets} {
		t.Run(fmt.Sprint("version ", abi), func(t *testing.T) {
			t.Parallel()
			needLandlock(t, abi)
			probeIsolation(t, abi)
		})
	}
}

func probeIsolation(t *testing.T, abi int) {
	root, err := os.MkdirTemp("", "") // The path of a Unix socket must be short.
	testkit.OK(t, err)
	t.Cleanup(func() { os.RemoveAll(root) })
	at := func(name string) string { return filepath.Join(root, name) }
	w := &testServer{T: t, o: Options{Dir: at("apps"), StateDir: at("state"), Environ: append(os.Environ(), "HOME="+root)}}
	w.o.system = &olderKernel{abi: abi}
	w.write("a/main", "", "b/main", "", "_shared/code", "", "../app-data/a/x", "", "../app-data/b/x", "", "../for-a/x", "", "../for-b/x", "",
		"../out/x", "")
	database, closed := httptest.NewServer(nil), httptest.NewServer(nil)
	defer database.Close()
	defer closed.Close()
	program, err := os.Executable()
	testkit.OK(t, err)
	s, get := w.serveReal(fmt.Sprintf(`{isolate: %t, closed_ports: %d, access: {"[a]*": {read: %s, write: %s}, b: {read: %s}},
  kinds: {probe: {file: main, interpreter: %q, command: "x -test.run=^TestProbingApp$ {port}"}}}`,
		abi > 0, portOf(closed.URL), at("for-a"), at("out"), at("for-b"), program))
	s.await(t.Context(), func() bool { return len(s.apps) == 2 && !s.apps["a"].updating && !s.apps["b"].updating })
	try := func(app, action string, target any) string {
		return get("/" + app + "/?" + url.Values{"action": {action}, "target": {fmt.Sprint(target)}}.Encode())
	}
	get("/a/")
	pid := get("/b/")
	var a, b *process
	s.locked(func() { a, b = s.apps["a"].processes[0], s.apps["b"].processes[0] })
	copyOfB, abstract := at(fmt.Sprint("state/", processesDir, "/", b.number, "/app")), "@"+root
	w.equal("b's sockets", try("b", "serve-socket", "socket")+try("b", "serve-socket", abstract), "<nil><nil>")

	const files, allowed = engine.RuleFiles, "no rule"
	for _, tt := range []struct {
		rule, action string
		target       any
	}{
		{files, "read", copyOfB + "/main"},
		{files, "write", copyOfB + "/new"},
		{files, "link", copyOfB + "/main"},
		{files, "read", b.version.dir + "/main"},
		{files, "write", a.version.dir + "/new"},
		{files, "write", "../new"},
		{files, "read", at("apps/b/main")},
		{files, "read", at("app-data/b/x")},
		{files, "list", at("state")},
		{files, "list", "/dev/shm"},
		{files, "read", at("for-b/x")},
		{files, "write", at("for-a/x")},
		{files, "write", at("apps/_shared/code")},
		{files, "read", "/proc/" + pid + "/environ"},
		{files, "read", "/proc/" + pid + "/cwd/main"},
		{files, "read", fmt.Sprint("/proc/", b.pid, "/environ")}, // b's supervisor
		{files, "read", fmt.Sprint("/proc/", os.Getpid(), "/environ")},
		{files, "run", "cat " + at("apps/b/main")},
		{files, "limit", pid},
		{files, "upper-layer", ""},
		{files, "mptcp", portOf(b.addr)},
		{files, "fastopen", portOf(b.addr)},
		{files, "fastopen-message", portOf(b.addr)},
		{engine.RuleTruncation, "truncate", at("app-data/b/x")},
		{engine.RulePorts, "connect", portOf(b.addr)},
		{engine.RulePorts, "bind", portOf(b.addr)},
		{engine.RulePorts, "connect", w.o.Port},
		{engine.RulePorts, "connect", portOf(closed.URL)},
		{engine.RuleSignals, "signal", pid},
		{engine.RuleSignals, "signal", a.pid}, // its own supervisor
		{engine.RuleSignals, "signal", os.Getpid()},
		{engine.RuleSignals, "socket", abstract},
		{engine.RuleSockets, "socket", copyOfB + "/socket"},

		{allowed, "write", "new"},
		{allowed, "write", "$HOME/new"},
		{allowed, "write", "$TMPDIR/new"},
		{allowed, "rename", "$TMPDIR/new"},
		{allowed, "write", "$USHER_APP_DATA/new"},
		{allowed, "write", at("out/x")},
		{allowed, "read", at("for-a/x")},
		{allowed, "read", at("apps/_shared/code")},
		{allowed, "read", "/proc/self/environ"},
		{allowed, "connect", portOf(database.URL)},
		{allowed, "connect", portOf(a.addr)},
		{allowed, "bind", 0},
		{allowed, "limit", 0},
		{allowed, "serve-socket", "socket"},
		{allowed, "socket", "socket"},
		{allowed, "run", "sleep 1000 & kill $! && echo >/dev/null"},
	} {
		got, denied := try("a", tt.action, tt.target), s.isolation.Has(tt.rule)
		optional := tt.action == "mptcp" || strings.HasPrefix(tt.action, "fastopen") // A kernel may have these turned off.
		if (got != "<nil>") != denied && (denied || !optional) {
			t.Errorf("%s %v with the rules %s: got %s, want denied: %t", tt.action, tt.target, s.isolation, got, denied)
		}
	}
	w.equal("b's process afterward", get("/b/"), pid)
}

func TestIsolationRefusesFilesThatEveryAppCouldRead(t *testing.T) {
	for _, o := range []Options{{Dir: "/opt/apps"}, {StateDir: "/usr/local/state"}, {SecretFile: "/etc/engine.secret"}} {
		s := &Server{o: o}
		s.o.Config, s.o.system = &Config{Isolate: true, Data: "/srv/data"}, &olderKernel{abi: sandbox.ABIFiles}
		(&testServer{T: t}).contains(fmt.Sprint(s.prepareIsolation()), "cannot hide "+o.Dir+o.StateDir+o.SecretFile)
	}
}

// kernelWithUser runs the engine as the given user.
type kernelWithUser struct {
	olderKernel
	id int
}

func (k *kernelWithUser) userID() int { return k.id }

func TestIsolationIsReportedAsIncompleteForRoot(t *testing.T) {
	for id, isRoot := range map[int]bool{0: true, 1<<31 - 2: false} {
		s := &Server{o: Options{Dir: "/z/apps", StateDir: "/x/state", Config: &Config{Isolate: true}}}
		s.o.system = &kernelWithUser{olderKernel{abi: sandbox.ABISockets}, id}
		testkit.OK(t, s.prepareIsolation())
		(&testServer{T: t}).containsIf(isRoot, s.isolation.String(), "services")
	}
}

func TestAccessCannotExposeTheEnginesStateOrSecret(t *testing.T) {
	for dir, want := range map[string]string{"/x": "/x contains /x/state", "/y": "/y contains /y/secret", "/z": "<nil>"} {
		s := &Server{o: Options{Dir: "/z/apps", StateDir: "/x/state", SecretFile: "/y/secret", system: &olderKernel{abi: sandbox.ABIFiles}}}
		s.o.Config = &Config{Isolate: true, Access: map[string]access{"a": {Read: []string{dir}}}}
		(&testServer{T: t}).contains(fmt.Sprint(s.prepareIsolation()), want)
	}
}

// Root can write a read-only file unless Landlock denies that, so without those rules it must get a copy.
func TestProcessCannotChangeAReadOnlyFileOfOtherProcesses(t *testing.T) {
	t.Parallel()
	for _, abi := range []int{0, sandbox.ABIFiles, sandbox.ABITruncation} {
		t.Run(fmt.Sprint("version ", abi), func(t *testing.T) {
			t.Parallel()
			needLandlock(t, abi)
			w := &testServer{T: t, o: Options{Dir: t.TempDir(), StateDir: t.TempDir(), Environ: os.Environ()}}
			w.o.system = &olderKernel{abi: abi}
			w.write("a/main", "", "a/data/big", "rows", "a/"+settingsFile, "read_only: data")
			program, err := os.Executable()
			testkit.OK(t, err)
			s, get := w.serveReal(fmt.Sprintf(
				`{isolate: %t, kinds: {probe: {file: main, interpreter: %q, command: "x -test.run=^TestProbingApp$ {port}"}}}`, abi > 0, program))
			s.await(t.Context(), func() bool { return len(s.apps) == 1 && !s.apps["a"].updating })
			try := func(action, target string) string {
				return get("/a/?" + url.Values{"action": {action}, "target": {target}}.Encode())
			}
			w.equal("reading", try("run", "grep rows data/big"), "<nil>")
			w.equal("shared", try("run", "test -L data/big") == "<nil>", abi == sandbox.ABITruncation || os.Geteuid() != 0)
			try("write", "data/big")
			try("truncate", "data/big")
			if abi >= sandbox.ABITruncation {
				try("run", "chmod u+w data/big; echo more >>data/big; ln -L data/big own && echo more >>own")
			}
			var stored string
			s.locked(func() { stored = s.apps["a"].newest().dir })
			text, err := os.ReadFile(stored + "/data/big")
			w.equal("what the next process gets", fmt.Sprint(string(text), err), "rows<nil>")
		})
	}
}

func TestInterpreterDoesNotExposeTheEnginesFiles(t *testing.T) {
	w := &testServer{T: t}
	s := &Server{o: Options{Dir: "/x/home/apps", StateDir: "/x/state", Config: &Config{}}}
	for dir, want := range map[string]string{"/x/conda/bin": "[/x/conda]", "/x/home/bin": "[/x/home/bin]", "/x/home": "[]", "": "[]"} {
		w.equal("installation of "+dir, s.installation(dir), want)
	}
}

func TestMissingRulesAreNamedWithWhatTheyNeed(t *testing.T) {
	w := &testServer{T: t}
	c, _ := ParseConfig(nil)
	usual := ports{32768, 60999}
	w.equal("Debian 12", c.describeIsolation(2, nil, usual),
		"files; missing: truncation (needs Linux 6.2), ports (needs Linux 6.7), signals (needs Linux 6.12), sockets (needs Linux 7.1)")
	w.equal("a new kernel", c.describeIsolation(10, nil, usual), "files, truncation, ports, signals, sockets")
	w.equal("Windows", c.describeIsolation(0, errors.New("needs Linux"), ports{}), "no rules; missing: all (needs Linux)")
	w.contains(c.describeIsolation(10, nil, ports{1024, 65535}).String(), "missing: ports (needs a range of ports outside")
}

func TestIsolatedProcessKeepsItsPortUntilItHasExited(t *testing.T) {
	withTestServer(t, func(w *testServer) {
		w.contains(w.api("GET", "load", ""), `"isolation":{"on":false}`)
		w.stop()
		w.o.Config.Isolate, w.o.Config.Ports = true, ports{2000, 2000}
		w.open()
		w.contains(w.api("GET", "load", ""), `"isolation":{"on":true,"rules":["files",`)
		w.deploy("a/main", "stops slowly", "b/main", "v1")
		w.contains(w.get("ada", "/a/"), "200")
		w.api("POST", "unload", `{"document": "a"}`)
		w.contains(w.get("ada", "/b/")+w.api("GET", "documents", ""), "no port from 2000 to 2000 is free")
		w.wait(2 * time.Minute)
		w.contains(w.get("ada", "/b/"), "200 v1")
	})
}

func TestAppCannotRaiseTheNodesCeilings(t *testing.T) {
	withTestServer(t, func(w *testServer) {
		w.stop()
		c, err := ParseConfig([]byte("ceilings: {memory: 1GiB, max_processes: 2, keep: 0}"))
		testkit.OK(w, err)
		w.o.Config.Ceilings = c.Ceilings
		w.open()
		w.deploy("a/main", "v1", "a/usher-app.yaml", "{memory: 8GiB, max_processes: 9, keep: 5, users_per_process: 1}")
		w.wait(time.Minute)
		w.equal("processes without users", w.alive.Load(), 0)
		together(5, func(user string) string { return w.get(user, "/a/") })
		w.equal("processes for five users", w.alive.Load(), 2)
		w.contains(w.api("GET", "log?document=a", ""), "ceilings lower the app's settings to memory=1024MiB max_processes=2 keep=0")
		w.usage.Store(1, meter.Usage{Bytes: 1<<30 + 1})
		w.wait(2 * time.Second)
		w.contains(w.api("GET", "log?document=a", ""), "limit of 1024 MiB; raise ceilings.memory")
	})
}

func TestInvalidIsolationKeysAreRejected(t *testing.T) {
	for text, want := range map[string]string{
		"ports: 9-8": "range of ports", "closed_ports: [80, 70000]": "range of ports", "access: {a: {read: data}}": "absolute path",
		`access: {"[": {}}`: "pattern", "ceilings: {max_processes: 0}": "at least 1", "ceilings: {keep: -1}": "at least 0",
	} {
		_, err := ParseConfig([]byte(text))
		(&testServer{T: t}).contains(fmt.Sprint(err), want)
	}
}

// Each app also starts workers, which need ports or shared memory.
func TestRealShinyAndStreamlitRunInIsolation(t *testing.T) {
	testtier.E2E(t, "needs Shiny for R and Python, and Streamlit")
	needLandlock(t, sandbox.ABIFiles)
	const pool = `import multiprocessing
pool = multiprocessing.get_context("fork").Pool(1)
total = pool.apply(sum, [[40, 2]])
pool.close()
pool.join()
`
	for name, tt := range map[string]struct {
		file, code string
		check      []string
	}{
		"shiny-r":      {"app.R", "parallel::stopCluster(parallel::makeCluster(1))\n" + appInR, []string{"Rscript", "-e", "library(shiny)"}},
		"shiny-python": {"app.py", pool + appInPython, []string{"python3", "-c", "import shiny.bookmark"}},
		"streamlit":    {"app.py", pool + "import streamlit as s\ns.text(f'total {total}')", []string{"python3", "-c", "import streamlit"}},
	} {
		t.Run(name, func(t *testing.T) {
			needProgram(t, tt.check...)
			w := &testServer{T: t, o: Options{Dir: t.TempDir(), StateDir: t.TempDir(), Environ: append(os.Environ(), "EXIT_FILE=/dev/null")}}
			w.write("a/"+tt.file, tt.code)
			s, get := w.serveReal("isolate: true")
			s.await(t.Context(), func() bool { return s.apps["a"] != nil && !s.apps["a"].updating })
			defer func() { t.Log(s.apps["a"].log.last(50)) }()
			address := fmt.Sprintf("http://127.0.0.1:%d/a/", w.o.Port)
			if name != "streamlit" {
				w.contains(get("/a/"+w.bookmark(address, "Ada")), `value="Ada"`)
				return
			}
			ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute) // The timeout keeps the test from hanging.
			defer cancel()
			c, _, err := websocket.Dial(ctx, address+"_stcore/stream", &websocket.DialOptions{Subprotocols: []string{"streamlit"}})
			testkit.OK(t, err)
			defer c.CloseNow()
			testkit.OK(t, c.Write(ctx, websocket.MessageBinary, []byte{11<<3 | 2, 0})) // a BackMsg with an empty rerun_script
			for message := []byte{}; !strings.Contains(string(message), "total 42"); {
				_, message, err = c.Read(ctx)
				testkit.OK(t, err)
			}
		})
	}
}

func needProgram(t *testing.T, command ...string) {
	if err := exec.CommandContext(t.Context(), command[0], command[1:]...).Run(); err != nil {
		t.Skipf("%q: %v", command, err)
	}
}
