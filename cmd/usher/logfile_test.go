package main

import (
	"bytes"
	"errors"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"testing/synctest"

	"github.com/ushercluster/usher/cmd/usher/internal/command"
)

func TestAgentWritesItsLogAndFatalErrorToTheFile(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, path := newFixture(t), filepath.Join(t.TempDir(), "usher.log")
		f.Vars["USHER_LOG_FILE"], f.Terminal.Err = path, true
		code := runAgent(t, f)
		f.machine.runs.Err = errors.New("disk failed")
		f.Signal <- syscall.SIGTERM
		if got := <-code; got != command.ExitFailed || f.Err.String() != "usher: disk failed\n" {
			t.Errorf("agent: exit %d, %s; want a failure that prints only the error", got, &f.Err)
		}
		if log, _ := os.ReadFile(path); !bytes.Contains(log, []byte(`"message":"ready"`)) || !bytes.Contains(log, []byte("disk failed")) {
			t.Errorf("the log file has %s, want the ready message and the error", log)
		}
	})
}
