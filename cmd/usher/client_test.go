package main

import (
	"io"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/node/datadir"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/command/commandtest"
)

func TestClientFindsTheLocalAgentsSocket(t *testing.T) {
	for name, args := range map[string][]string{
		"default directory": {"setting", "get", "door.show_node"},
		"own directory":     {"leave", "--yes", "--data-dir"},
	} {
		t.Run(name, func(t *testing.T) {
			f, api := newFixture(t), newFakeAPI(t)
			api.fill()
			dir := filepath.Join(f.Facts.UserDir, "usher")
			if name == "own directory" {
				dir = t.TempDir()
				args = append(args, dir)
			}
			commandtest.SocketAt(t, filepath.Join(dir, datadir.Socket), api)
			code, _, err := f.Do(args...)
			if code != command.ExitDone || api.requests() == "" {
				t.Errorf("%v: exit %d, %s; want exit 0 and a request at the socket", args, code, err)
			}
		})
	}
}

func TestUnreachableAgentErrorNamesAddressAndNextStep(t *testing.T) {
	f, addr := newFixture(t), refusingAddress(t)
	code, out, stderr := f.Do("status", "--address", "http://"+addr)
	if code != command.ExitUnreachable || out != "" || !strings.Contains(stderr, addr) || !strings.Contains(stderr, "\nnext: ") {
		t.Errorf("status: exit %d, %q, %q; want exit %d with the address and a next step", code, out, stderr, command.ExitUnreachable)
	}
}

func TestTokenComesFromFileEnvironmentOrStandardInput(t *testing.T) {
	good := sampleToken(t)
	file := filepath.Join(t.TempDir(), "token")
	testkit.OK(t, os.WriteFile(file, []byte(good+"\n"), 0o600))
	tests := []struct {
		name  string
		args  []string
		vars  map[string]string
		stdin string
		own   bool // write the token to admin.token in the data directory
		want  string
		code  int
		says  string
	}{
		{name: "none", want: ""},
		{name: "environment", vars: map[string]string{"USHER_TOKEN": good}, want: good},
		{name: "file", args: []string{"--token-file", file}, want: good},
		{name: "file beats environment", args: []string{"--token-file", file}, vars: map[string]string{"USHER_TOKEN": "x"}, want: good},
		{name: "stdin", args: []string{"--token-file", "-"}, stdin: good, want: good},
		{name: "not a token", vars: map[string]string{"USHER_TOKEN": "hunter2"}, code: command.ExitDenied, says: "API token in USHER_TOKEN: "},
		{name: "truncated", vars: map[string]string{"USHER_TOKEN": good[:30]}, code: command.ExitDenied, says: "truncated: it has 30 of"},
		{name: "truncated on the way", args: []string{"--token-file", "-"}, stdin: good[:40], code: command.ExitDenied, says: "API token in standard input: "},
		{name: "another file", args: []string{"--token-file", "client_test.go"}, code: command.ExitDenied, says: "over 4096 bytes"},
		{name: "a bad file", args: []string{"--token-file", "testdata/settings.json"}, code: command.ExitDenied, says: "API token in testdata/settings.json: "},
		{name: "no file", args: []string{"--token-file", file + ".absent"}, code: command.ExitDenied, says: "no such file"},
		// The admin token in the data directory must not be sent to an address that the user specified.
		{name: "own token stays here", own: true, want: ""},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			f, api := newFixture(t), newFakeAPI(t)
			got := ""
			api.answers["GET /v1/status"] = func(r *http.Request) answer {
				got = strings.TrimPrefix(r.Header.Get("Authorization"), "Bearer ")
				return answer{status: 200, body: statusOK()}
			}
			maps.Copy(f.Vars, tt.vars)
			f.Stdin = strings.NewReader(tt.stdin)
			if tt.own {
				writeOwnToken(t, f, good)
			}
			code, _, err := f.Do(append([]string{"status", "--output", "json", "--address", api.URL}, tt.args...)...)
			if code != tt.code || got != tt.want {
				t.Errorf("status: exit %d, token %q, %s; want exit %d and token %q", code, got, err, tt.code, tt.want)
			}
			if !strings.Contains(err, tt.says) || tt.code != 0 && !strings.Contains(err, "\nnext: ") {
				t.Errorf("status printed %q, want %q, and a next step if it fails", err, tt.says)
			}
			if strings.Contains(err, "hunter2") {
				t.Error("the error shows the secret")
			}
		})
	}
}

func writeOwnToken(t *testing.T, f *fixture, token string) {
	t.Helper()
	dir := filepath.Join(f.Facts.UserDir, "usher")
	testkit.OK(t, os.MkdirAll(dir, 0o700))
	testkit.OK(t, os.WriteFile(filepath.Join(dir, datadir.AdminToken), []byte(token), 0o600))
}

func TestSavedAdminTokenIsSentToTheLocalAgent(t *testing.T) {
	good := sampleToken(t)
	f, api := newFixture(t), newFakeAPI(t)
	got := ""
	api.answers["GET /v1/status"] = func(r *http.Request) answer {
		got = r.Header.Get("Authorization")
		return answer{status: 200, body: statusOK()}
	}
	writeOwnToken(t, f, good)
	commandtest.SocketAt(t, filepath.Join(f.Facts.UserDir, "usher", datadir.Socket), api)
	if code, _, err := f.Do("status", "--output", "json"); code != 0 || got != "Bearer "+good {
		t.Errorf("status: exit %d, Authorization %q, %s; want exit 0 with the saved token", code, got, err)
	}
}

func TestTimeoutFlagEndsAHangingRequest(t *testing.T) {
	f, api := newFixture(t), newFakeAPI(t)
	release := make(chan struct{})
	api.answers["GET /v1/status"] = func(*http.Request) answer {
		<-release
		return answer{status: 200, body: statusOK()}
	}
	t.Cleanup(func() { close(release) })
	code, _, err := f.Do("status", "--address", api.URL, "--timeout", "20ms")
	if code != command.ExitUnreachable {
		t.Errorf("status --timeout 20ms: exit %d, %s; want exit %d", code, err, command.ExitUnreachable)
	}
}

func TestInterruptCancelsARequest(t *testing.T) {
	f, api := newFixture(t), newFakeAPI(t)
	release := make(chan struct{})
	api.answers["GET /v1/status"] = func(*http.Request) answer {
		f.Signal <- os.Interrupt
		<-release
		return answer{status: 200, body: statusOK()}
	}
	t.Cleanup(func() { close(release) })
	code, _, err := f.Do("status", "--address", api.URL)
	if code != command.ExitFailed || err != "usher: interrupted\n" {
		t.Errorf("interrupted status: exit %d, %s; want a failure that only says so", code, err)
	}
}

func TestInterruptedWaitSaysThatTheWorkContinues(t *testing.T) {
	for _, tt := range []struct {
		line           []string
		at, says, next string
	}{
		{[]string{"ca", "rotate", "--yes"}, "GET /v1/ca", "the rotation continues", "next: run usher ca show"},
		{[]string{"node", "drain", "bi-1"}, "GET /v1/nodes/" + string(id1), "bi-1 is still draining", "usher node activate bi-1"},
		{[]string{"central", "move", "bi-2"}, "POST /v1/central/move", "may still move", "next: usher central show"},
		{[]string{"task", "run", "nightly", "--wait"}, "GET /v1/occurrences/nightly@2030-01-02T02:30:00Z", "the run continues", "usher task cancel nightly@2030-01-02T02:30:00Z"},
	} {
		f, api := newFixture(t), newFakeAPI(t)
		api.fill()
		release := make(chan struct{})
		api.answers[tt.at] = func(*http.Request) answer {
			f.Signal <- os.Interrupt
			<-release
			return answer{status: 200, body: statusOK()}
		}
		t.Cleanup(func() { close(release) })
		code, _, err := f.Do(append(tt.line, "--address", api.URL)...)
		if code != command.ExitFailed || !strings.Contains(err, tt.says) || !strings.Contains(err, tt.next) {
			t.Errorf("interrupted %s: exit %d, %s; want a failure with %q and %q", tt.line, code, err, tt.says, tt.next)
		}
	}
}

func TestOutputHasColorOnlyOnATerminal(t *testing.T) {
	tests := []struct {
		name     string
		terminal bool
		vars     map[string]string
		want     bool
	}{
		{"terminal", true, nil, true},
		{"pipe", false, nil, false},
		{"NO_COLOR", true, map[string]string{"NO_COLOR": "1"}, false},
		{"dumb", true, map[string]string{"TERM": "dumb"}, false},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			f, api := newFixture(t), newFakeAPI(t)
			api.fill()
			f.Terminal.Out = tt.terminal
			maps.Copy(f.Vars, tt.vars)
			runCommand(t, f, api, "node", "list")
			if got := strings.Contains(f.Out.String(), "\x1b["); got != tt.want {
				t.Errorf("node list has color: %v, want %v", got, tt.want)
			}
		})
	}
}

func TestConfirmationPromptAcceptsOnlyYes(t *testing.T) {
	for in, want := range map[string]int{
		"y\n": command.ExitDone, "yes\n": command.ExitDone, "n\n": command.ExitFailed, "\n": command.ExitFailed, "": command.ExitFailed,
	} {
		f, api := newFixture(t), newFakeAPI(t)
		api.fill()
		f.Terminal.In, f.Stdin, f.Vars["USHER_ADDRESS"] = true, strings.NewReader(in), api.URL
		code, _, err := f.Do("node", "remove", "bi-1")
		if removed := strings.Contains(api.requests(), http.MethodDelete); code != want || removed != (want == command.ExitDone) {
			t.Errorf("node remove, typing %q: exit %d, removed: %v, %s; want exit %d", in, code, removed, err, want)
		}
	}
}

// An interrupt ends a command that waits for a confirmation, a secret or a file on standard input.
func TestInterruptEndsTheWaitForStandardInput(t *testing.T) {
	file := filepath.Join(t.TempDir(), "file")
	testkit.OK(t, os.WriteFile(file, nil, 0o600))
	for _, line := range [][]string{
		{"recover"}, // interrupted at its confirmation prompt
		{"status", "--token-file", "-"},
		{"setting", "import", "-"},
		{"join", "10.0.0.1", "--join-token-file", "-", "--advertise", "10.0.0.2"},
		{"snapshot", "inspect", file, "--recovery-key-file", "-"},
		{"snapshot", "restore", file, "--recovery-key-file", "-"},
		{"snapshot", "restore", file, "--recovery-key-file", "-", "--over"},
	} {
		t.Run(strings.Join(line[:min(2, len(line))], " "), func(t *testing.T) {
			f := newFixture(t)
			synctest.Test(t, func(t *testing.T) {
				in, nobody := io.Pipe()
				defer nobody.Close()
				f.Stdin, f.Terminal.In = in, true
				f.Signal = make(chan os.Signal, 1)
				f.Signals = f.Signal
				f.Signal <- os.Interrupt
				code, _, err := f.Do(line...)
				if code != command.ExitFailed || !strings.HasSuffix(err, "usher: interrupted\n") {
					t.Errorf("%v: exit %d, %s; want a failure that says interrupted", line, code, err)
				}
			})
		})
	}
}
