package main

import (
	"context"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/command/commandtest"
	"github.com/ushercluster/usher/cmd/usher/internal/demo"
)

func TestEndOfDemoStopsAJoiningAgent(t *testing.T) {
	f, dir, joining := newFixture(t), filepath.Join(t.TempDir(), demo.DirPrefix+"1"), make(chan struct{})
	f.Vars["USHER_JOIN_TOKEN"] = "ushj_x"
	f.machine.joining = func(ctx context.Context) error {
		close(joining)
		<-ctx.Done()
		return fmt.Errorf("join: %w", ctx.Err())
	}
	testkit.OK(t, os.Mkdir(dir, 0o700))
	l, err := demo.OpenOrphanGuard(dir)
	testkit.OK(t, err)
	go func() {
		<-joining
		l.Release(0)
	}()
	code, _, stderr := f.Do("agent", "--demo", dir, "--join", "10.0.0.1")
	if code != command.ExitFailed || !strings.Contains(stderr, "usher: the demo ended while this agent was starting\nnext: ") {
		t.Errorf("agent: exit %d, %s; want a failure because the demo ended", code, stderr)
	}
}

func TestAgentJoinsOnlyAtItsFirstStart(t *testing.T) {
	f := newFixture(t)
	f.Vars["USHER_JOIN_TOKEN"] = "ushj_x"
	f.machine.runs = commandtest.NewAgent()
	go func() {
		<-f.machine.runs.Started
		f.Signal <- os.Interrupt
	}()
	code, _, err := f.Do("agent", "--join", "10.0.0.1")
	if code != 0 || len(f.machine.joined) != 1 || f.machine.joined[0].Token != "ushj_x" {
		t.Errorf("agent --join: exit %d, joined %d times, %s; want exit 0 and one join with the token", code, len(f.machine.joined), err)
	}
	for line := range strings.Lines(err) {
		if !strings.HasPrefix(line, "{") {
			t.Errorf("the agent logged %q, want only JSON lines", line)
		}
	}
	f.machine.has, f.machine.runs = true, commandtest.NewAgent()
	go func() {
		<-f.machine.runs.Started
		f.Signal <- os.Interrupt
	}()
	if code, _, err := f.Do("agent", "--join", "10.0.0.1"); code != 0 || len(f.machine.joined) != 1 {
		t.Errorf("agent --join on a member: exit %d, %s; want exit 0 and no second join", code, err)
	}
}

// runAgent starts usher agent with a fake node in the current bubble. The channel receives its exit code.
func runAgent(t *testing.T, f *fixture) <-chan int {
	t.Helper()
	f.machine.has, f.machine.runs = true, commandtest.NewAgent()
	close(f.machine.runs.ReadyChan)
	code, dir := make(chan int, 1), t.TempDir()
	go func() { code <- f.Run([]string{"agent", "--data-dir", dir}) }()
	synctest.Wait()
	return code
}

func TestSIGHUPStopsAnAgentThatLogsToATerminalAndReloadsOthers(t *testing.T) {
	for _, terminal := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			f := newFixture(t)
			f.Terminal.In, f.Terminal.Out, f.Terminal.Err = true, true, terminal
			code := runAgent(t, f)
			for range 3 { // logrotate sends SIGHUP every night
				f.Signal <- syscall.SIGHUP
				time.Sleep(24 * time.Hour)
			}
			if got := f.machine.runs.Reloads.Load(); !terminal && got != 3 {
				t.Errorf("the agent reloaded %d times after SIGHUP, want 3", got)
			}
			if stopped := len(code) > 0; stopped != terminal {
				t.Fatalf("SIGHUP with a terminal: %v: stopped = %v, want %v", terminal, stopped, terminal)
			}
			f.Signal <- syscall.SIGTERM
			if got := <-code; got != 0 {
				t.Errorf("agent after SIGTERM: exit %d, %s; want exit 0", got, &f.Err)
			}
		})
	}
}

func TestAgentIsNotBlockedByAStalledLogReader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		r, w := io.Pipe()
		defer time.Sleep(time.Second) // The log's queue ends a moment after its blocked write has.
		defer r.Close()
		f.Stderr = w
		code := runAgent(t, f)
		f.Signal <- syscall.SIGTERM
		time.Sleep(10 * time.Second)
		if len(code) == 0 {
			t.Error("the agent still runs 10s after SIGTERM, want it to exit although its log is not read")
		}
	})
}

func TestEngineCommandExplainsABusyPort(t *testing.T) {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	testkit.OK(t, err)
	defer ln.Close()
	f := newFixture(t)
	code, _, stderr := f.Do("engine", "--documents", t.TempDir(), "--listen", ln.Addr().String())
	if code != command.ExitFailed ||
		!strings.Contains(stderr, "next: stop the program that is using the port, or choose another address with --listen") {
		t.Errorf("engine on a busy port: exit %d, %s; want a failure that suggests --listen", code, stderr)
	}
}

func TestEngineCommandExitsCleanlyOnInterrupt(t *testing.T) {
	f := newFixture(t)
	f.Signal <- os.Interrupt
	if code, _, err := f.Do("engine", "--documents", t.TempDir(), "--listen", "127.0.0.1:0"); code != 0 {
		t.Errorf("interrupted engine: exit %d, %s; want exit 0", code, err)
	}
}

func TestPrintConfigShowsEachValueWithItsSource(t *testing.T) {
	f := newFixture(t)
	f.Facts.UserDir = "/home/ada/.local/share"
	path := filepath.Join(t.TempDir(), "usher.yaml")
	testkit.OK(t, os.WriteFile(path, []byte("door: {listen: ':80'}\nlog: {level: debug}\n"), 0o600))
	f.Vars["USHER_LOG_LEVEL"] = "warn"
	f.Vars["USHER_ENGINE"] = "http://127.0.0.1:1" // --engine must override this variable
	args := []string{
		"agent", "--print-config", "--config", path, "--engine", "http://127.0.0.1:3838", "--engine", "py=http://127.0.0.1:8888",
	}
	code, out, err := f.Do(args...)
	commandtest.Golden(t, "print-config.txt", strings.ReplaceAll(transcript(args, code, out, err, ""), path, "usher.yaml"))
	if f.machine.cfg.DataDir != "" {
		t.Error("--print-config opened an agent, want none")
	}
	code, out, err = f.Do(append(args, "--door", "nonsense")...)
	if code != command.ExitPermanent || !strings.Contains(out, "listen: nonsense # from --door") ||
		!strings.Contains(err, "is not a valid address") {
		t.Errorf("--print-config with a bad --door: exit %d\n%s%s\nwant the configuration and a permanent error", code, out, err)
	}
}

// A boolean key is set in the file, then overridden by the environment, and then by a flag. The flag works with or without a value.
func TestBooleanKeysComeFromFileEnvironmentAndFlag(t *testing.T) {
	path := filepath.Join(t.TempDir(), "usher.yaml")
	testkit.OK(t, os.WriteFile(path, []byte("door: {proxy_protocol: true}\n"), 0o600))
	for _, c := range []struct {
		name, env, flag, want string
	}{
		{"file", "", "", "proxy_protocol: true # from " + path + ":1"},
		{"environment", "false", "", "proxy_protocol: false # from USHER_DOOR_PROXY_PROTOCOL"},
		{"flag", "false", "--door-proxy-protocol", "proxy_protocol: true # from --door-proxy-protocol"},
		{"flag with a value", "true", "--door-proxy-protocol=false", "proxy_protocol: false # from --door-proxy-protocol"},
		{"neither", "on", "", "\"on\" is neither true nor false"},
	} {
		f := newFixture(t)
		f.Facts.UserDir, f.Vars["USHER_DOOR_PROXY_PROTOCOL"] = "/home/ada/.local/share", c.env
		args := []string{"agent", "--print-config", "--config", path}
		if c.flag != "" {
			args = append(args, c.flag)
		}
		if _, out, err := f.Do(args...); !strings.Contains(out+err, c.want) {
			t.Errorf("--print-config (%s):\n%s%s\nwant %q", c.name, out, err, c.want)
		}
	}
}

func TestValidateChecksEachKindOfFile(t *testing.T) {
	dir := t.TempDir()
	write := func(name, text string) string {
		path := filepath.Join(dir, name)
		testkit.OK(t, os.WriteFile(path, []byte(text), 0o600))
		return path
	}
	tests := []struct {
		path, want string
		code       int
	}{
		{write("good.yaml", "engines: [http://127.0.0.1:3838]\n"), "valid configuration", 0},
		{write("capitals.yaml", "door: {proxy_protocol: True}\nlog: {level: WARN}\n"), "valid configuration", 0},
		{write("bad.yaml", "engines: [http://127.0.0.1:3838, ftp://x]\ndor: 1\n"), "bad.yaml:2: dor: there is no such key", command.ExitPermanent},
		{write("engine.yaml", "engines: [ftp://x]\ndoor: {listen: x}\n"), "engine.yaml:2: door.listen", command.ExitPermanent},
		{write("engine2.yaml", "engines: [ftp://x]\n"), "engine2.yaml:1: engines: engine \"ftp://x\"", command.ExitPermanent},
		{write("good.csv", "a,b\n1,2\n3,4\n"), "valid document with 2 rows", 0},
		{write("Umsätze 2026.CSV", "Monat;Umsatz\n2026.10;1.234\n"), `text, because "1.234" could contain either a decimal point or a thousands separator`, 0},
		{write("a;b.csv", "a\n1\n"), "the engine cannot serve a file with this name: its name contains ;", command.ExitFailed},
		{write("bad.csv", "a,b\n1,2\n3\n"), "bad.csv: line 3", command.ExitFailed},
		{write("tasks.yaml", "# all\ntasks:\n  a: {document: d, every: 1h}\n"), "next: usher task import " + filepath.Join(dir, "tasks.yaml") + " --dry-run checks such a file", command.ExitFailed},
		{write("settings.json", `{"settings": {}}`), "cluster settings", command.ExitFailed},
		{write("site.lef", "1600000000000123\nSample;;;\nPRODUCTLEVEL;50;;\nAB12-CD34-EF56-GH78-JK90\n"), "next: usher license check", command.ExitFailed},
		{write("config.xml", "\uFEFF<?xml version=\"1.0\"?>\n<Config/>"), "next: usher import qlikview --config", command.ExitFailed},
		{filepath.Join(dir, "absent.csv"), "no such file", command.ExitFailed},
		{filepath.Join(dir, "absent.yaml"), "no such file or directory\nnext: specify a readable file\n", command.ExitPermanent},
	}
	for _, tt := range tests {
		t.Run(filepath.Base(tt.path), func(t *testing.T) {
			f := newFixture(t)
			code, out, err := f.Do("validate", tt.path)
			if code != tt.code || !strings.Contains(out+err, tt.want) {
				t.Errorf("validate: exit %d, want %d and %q:\n%s%s", code, tt.code, tt.want, out, err)
			}
		})
	}
}
