package command

import (
	"errors"
	"flag"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/node/config"
)

func TestLocalAddressWithoutASocketIsTheDefaultPort(t *testing.T) {
	// The test does not connect, because a real agent may listen on that port.
	p := &Program{Env: func(string) (string, bool) { return "", false }, Facts: config.Facts{UserDir: t.TempDir()}}
	got := p.localAddress(cli.NewContext(cli.NewApp(), flag.NewFlagSet("status", flag.ContinueOnError), nil))
	if want := "http://127.0.0.1:14748"; got != want {
		t.Errorf("localAddress() = %s, want %s", got, want)
	}
}

func TestFullDiskErrorNamesTheFile(t *testing.T) {
	path := filepath.Join(t.TempDir(), "s")
	err := WriteAtomically(path, func(f *os.File) error {
		return fmt.Errorf("write bundle: %w", &fs.PathError{Op: "write", Path: f.Name(), Err: syscall.ENOSPC})
	})
	if want := "write " + path + ": " + syscall.ENOSPC.Error(); err == nil || err.Error() != want || !errors.Is(err, syscall.ENOSPC) {
		t.Errorf("WriteAtomically() = %v, want %s", err, want)
	}
	if left, _ := os.ReadDir(filepath.Dir(path)); len(left) > 0 {
		t.Errorf("WriteAtomically left %v, want no files", left)
	}
}
