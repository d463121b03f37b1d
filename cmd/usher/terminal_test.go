package main

import (
	"io"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/ushercluster/usher/agent/api"
)

func TestColourOnlyOnATerminal(t *testing.T) {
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
			f.terminal.out = tt.terminal
			for k, v := range tt.vars {
				f.vars[k] = v
			}
			runCommand(t, f, api, "node", "list")
			if got := strings.Contains(f.out.String(), "\x1b["); got != tt.want {
				t.Errorf("coloured %v, want %v", got, tt.want)
			}
		})
	}
}

func TestConfirm(t *testing.T) {
	for in, want := range map[string]int{"y\n": exitDone, "yes\n": exitDone, "n\n": exitFailed, "\n": exitFailed, "": exitFailed} {
		f, api := newFixture(t), newFakeAPI(t)
		api.fill()
		f.terminal.in, f.stdin, f.vars["USHER_ADDRESS"] = true, strings.NewReader(in), api.URL
		code, _, err := f.do("node", "remove", "bi-1")
		if removed := strings.Contains(api.requests(), http.MethodDelete); code != want || removed != (want == exitDone) {
			t.Errorf("answer %q: exit %d, removed %v\n%s", in, code, removed, err)
		}
	}
}

// An application's first grant asks for confirmation, and lists the documents that become inaccessible.
func TestFirstGrantAsks(t *testing.T) {
	for _, c := range []struct {
		in    string
		flags []string
		code  int
		asks  string // the expected question, or "" for none
	}{
		{"n\n", nil, exitFailed, "everyone except group:a. Until you add more grants, no one can open the documents sales."},
		{"y\n", nil, exitDone, "first grant of application default"},
		{"", []string{"--yes"}, exitDone, ""},
	} {
		f, server := newFixture(t), newFakeAPI(t)
		server.fill()
		server.on("GET /v1/grants", api.List[api.Grant]{})
		f.terminal.in, f.stdin, f.vars["USHER_ADDRESS"] = true, strings.NewReader(c.in), server.URL
		code, _, err := f.do(append([]string{"grant", "add", "--document", "Finance*", "--to", "group:a"}, c.flags...)...)
		if put := strings.Contains(server.requests(), http.MethodPut); code != c.code || put != (code == exitDone) || !strings.Contains(err, c.asks) || (c.asks == "") != (err == "") {
			t.Errorf("%+v: exit %d, written %v\n%s", c, code, put, err)
		}
	}
}

// An interrupt ends a question, and the prompt for a secret.
func TestInterruptEndsTheWaitForStandardInput(t *testing.T) {
	file := filepath.Join(t.TempDir(), "file")
	if err := os.WriteFile(file, nil, 0o600); err != nil {
		t.Fatal(err)
	}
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
				f.stdin, f.terminal.in = in, true
				f.signal = make(chan os.Signal, 1)
				f.signals = f.signal
				f.signal <- os.Interrupt
				code, _, err := f.do(line...)
				if code != exitFailed || !strings.HasSuffix(err, "usher: interrupted\n") {
					t.Errorf("exit %d: %s", code, err)
				}
			})
		})
	}
}
