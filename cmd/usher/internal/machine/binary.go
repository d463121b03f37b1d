package machine

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/excerpt"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
)

// underSystemd reports whether systemd has started this very process as a service, and not merely the terminal that it runs in.
func underSystemd(p *command.Program) bool {
	if pid, ok := p.Env("SYSTEMD_EXEC_PID"); ok { // since systemd 248
		return pid == strconv.Itoa(os.Getpid())
	}
	_, invoked := p.Env("INVOCATION_ID")
	return invoked && os.Getppid() == 1
}

// binary implements restart.Binary for the running process.
type binary struct {
	path       string
	started    os.FileInfo // nil if the file could not be read
	args       []string
	supervised bool
}

func newBinary(p *command.Program) *binary {
	started, _ := os.Stat(p.Executable) // without it, a replacement goes unnoticed
	return &binary{path: p.Executable, started: started, args: os.Args[1:], supervised: underSystemd(p)}
}

// Replaced implements restart.Binary. A running program cannot be overwritten, so an installation always creates another file.
func (b *binary) Replaced() bool {
	now, err := os.Stat(b.path)
	return err == nil && b.started != nil && !os.SameFile(now, b.started)
}

// Inspect implements restart.Binary.
func (b *binary) Inspect(ctx context.Context) api.Installation {
	if !b.supervised {
		return api.Installation{Problem: "systemd does not manage its agent, so nothing would start it again"}
	}
	ctx, cancel := context.WithTimeout(ctx, 7*time.Second)
	defer cancel()
	var build command.Build
	version, err := b.run(ctx, "version", "--output", "json")
	if err == nil {
		err = json.Unmarshal(version, &build)
	}
	if err != nil {
		return api.Installation{Problem: fmt.Sprintf("%s does not run: %v", b.path, err)}
	}
	out := api.Installation{Version: build.Version, FeatureLevel: build.FeatureLevel}
	if _, err := b.run(ctx, append(slices.Clone(b.args), "--print-config")...); err != nil {
		out.Problem = fmt.Sprintf("the installed version rejects its configuration: %v", err)
	}
	return out
}

// run returns the standard output of the installed binary. Its error has the beginning of the binary's standard error.
func (b *binary) run(ctx context.Context, args ...string) ([]byte, error) {
	out, err := exec.CommandContext(ctx, b.path, args...).Output()
	if failed, ok := errors.AsType[*exec.ExitError](err); ok && len(bytes.TrimSpace(failed.Stderr)) > 0 {
		err = errors.New(excerpt.Of(strings.Join(strings.Fields(string(failed.Stderr)), " "), 400))
	}
	return out, err
}

// plannedRestart returns the result of a process that exits for usher node restart. With status 0, a unit with Restart=on-failure would
// leave it stopped.
func plannedRestart() error {
	return command.NewFailure(command.ExitRestart, errors.New("exiting for a planned restart"), "systemd starts the service again")
}
