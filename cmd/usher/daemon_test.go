package main

import (
	"io"
	"os"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"
)

// runAgent starts usher agent with a fake node in the current bubble. The channel receives its exit code.
func runAgent(t *testing.T, f *fixture) <-chan int {
	t.Helper()
	f.machine.has, f.machine.runs = true, newFakeRun()
	close(f.machine.runs.ready)
	code, dir := make(chan int, 1), t.TempDir()
	go func() { code <- f.run([]string{"agent", "--data-dir", dir}) }()
	synctest.Wait()
	return code
}

func TestHangupStopsOnlyAnAgentWithATerminal(t *testing.T) {
	for _, terminal := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			f := newFixture(t)
			f.terminal.err = terminal
			code := runAgent(t, f)
			for range 3 { // logrotate sends one every night
				f.signal <- syscall.SIGHUP
				time.Sleep(24 * time.Hour)
			}
			if stopped := len(code) > 0; stopped != terminal {
				t.Fatalf("with terminal %v: stopped %v", terminal, stopped)
			}
			f.signal <- syscall.SIGTERM
			if got := <-code; got != 0 {
				t.Errorf("exit %d: %s", got, &f.err)
			}
		})
	}
}

func TestAgentDoesNotWaitForTheReaderOfItsLog(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFixture(t)
		r, w := io.Pipe()
		defer r.Close()
		f.stderr = w
		code := runAgent(t, f)
		f.signal <- syscall.SIGTERM
		time.Sleep(10 * time.Second)
		if len(code) == 0 {
			t.Error("the agent is blocked by its log")
		}
	})
}

type brokenPipe struct{}

func (brokenPipe) Write([]byte) (int, error) {
	return 0, &os.PathError{Op: "write", Path: "/dev/stdout", Err: syscall.EPIPE}
}

func TestTokenThatCannotBeShownIsRevoked(t *testing.T) {
	for _, tt := range []struct{ command, create, revoke, says string }{
		{"token create ci --role viewer", "POST /v1/tokens", "DELETE /v1/tokens/abcdefgh", "was revoked"},
		{"token rotate oldtoken", "POST /v1/tokens/oldtoken/rotate", "DELETE /v1/tokens/abcdefgh", "oldtoken, expires within 1h"},
		{"join-token create", "POST /v1/join-tokens", "DELETE /v1/join-tokens/abcdefgh", "was revoked"},
		{"user-token create ada", "POST /v1/user-tokens", "DELETE /v1/user-tokens/abcdefgh", "was revoked"},
	} {
		f, api := newFixture(t), newFakeAPI(t)
		f.vars["USHER_ADDRESS"], f.stdout = api.URL, brokenPipe{}
		api.on(tt.create, map[string]string{"id": "abcdefgh"})
		api.on(tt.revoke, map[string]string{"id": "abcdefgh"})
		code, _, err := f.do(strings.Fields(tt.command)...)
		if received := api.requests(); code != exitFailed || !strings.Contains(received, tt.revoke) || !strings.Contains(err, tt.says) {
			t.Errorf("%s: exit %d: %s%s", tt.command, code, err, received)
		}
	}
}
