package demo

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"time"

	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
	"github.com/ushercluster/usher/cmd/usher/internal/platform"
)

// The commands that a demo prints must work without usher on the PATH. They cannot name the running
// executable, because go run keeps it in a temporary directory or in the build cache, which can be cleaned at any
// time. So each demo keeps the program in a directory of its own, which demo env puts on the PATH:
//
//	DIR/bin/usher      a hard link to the executable, or a copy
//	DIR/bin/demo.path  names DIR, so that this program finds its demo whatever TMPDIR is
//
// The directory stays on that PATH after the demo has removed it. In a shared temporary directory another user
// could then create it again and fill it with programs. In that case DIR/bin is a link into the user's cache directory.
const (
	demoBin      = "bin"
	demoPathName = "demo.path"
)

// installExecutable links or copies the running executable into the demo's bin directory, and sets d.program to the new path.
func (d *demo) installExecutable() error {
	bin, err := makeDemoBin(d.dir, d.p.CacheDir)
	if err != nil {
		return fmt.Errorf("create the demo's bin directory: %w", err)
	}
	d.program = filepath.Join(bin, "usher")
	if d.p.Facts.Windows {
		d.program += ".exe"
	}
	// Windows may refuse to remove a hard link to a running program.
	if d.p.Facts.Windows || os.Link(d.p.Executable, d.program) != nil {
		err = CopyProgram(d.p.Executable, d.program)
	}
	// The file system is mounted with noexec, so use a symbolic link to the original program instead.
	if err == nil && !isRunnable(d.program) {
		err = errors.Join(os.Remove(d.program), os.Symlink(d.p.Executable, d.program))
	}
	if err == nil {
		err = os.WriteFile(filepath.Join(bin, demoPathName), []byte(d.dir), 0o600)
	}
	if err != nil {
		return fmt.Errorf("copy the executable for the demo: %w", err)
	}
	return nil
}

// makeDemoBin creates the bin directory for the demo in dir, and returns its path.
func makeDemoBin(dir, cache string) (string, error) {
	bin := filepath.Join(dir, demoBin)
	// Prefer the user's cache directory to a shared temporary directory. There, another user could recreate the bin directory after the
	// demo has ended, while it is still on this user's PATH.
	if temp, err := os.Stat(filepath.Dir(dir)); err == nil && platform.WritableByOthers(temp) && filepath.IsAbs(cache) {
		private := filepath.Join(cache, filepath.Base(dir))
		// The link comes first, so that removeDemo finds the directory even if this process is killed here.
		if os.Symlink(private, bin) == nil && os.MkdirAll(private, 0o700) == nil {
			return private, nil
		}
		_ = os.Remove(bin) // There is no usable cache directory. If the link cannot be removed, Mkdir reports it.
	}
	return bin, os.Mkdir(bin, 0o700)
}

// removeLinkedBin removes the directory that makeDemoBin made outside of dir, if there is one.
func removeLinkedBin(dir string) error {
	if private, err := os.Readlink(filepath.Join(dir, demoBin)); err == nil && filepath.Base(private) == filepath.Base(dir) {
		return os.RemoveAll(private)
	}
	return nil
}

// CopyProgram copies an executable to a new file that only this user can access.
func CopyProgram(from, to string) error {
	in, err := os.Open(from)
	if err != nil {
		return err
	}
	defer in.Close()
	out, err := os.OpenFile(to, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o700) //nolint:gosec // a program must be executable
	if err != nil {
		return err
	}
	_, err = io.Copy(out, in)
	return errors.Join(err, out.Close())
}

func isRunnable(path string) bool {
	_, err := exec.LookPath(path)
	return err == nil
}

// ownDemo returns the directory of the demo whose bin directory holds this executable, or "" if there is no such demo.
func ownDemo(p *command.Program) string {
	dir, _ := os.ReadFile(filepath.Join(filepath.Dir(p.Executable), demoPathName))
	return string(dir)
}

// isOnPath reports whether the command usher already runs this executable.
func isOnPath(p *command.Program) bool {
	path, err := exec.LookPath("usher")
	if err != nil {
		return false
	}
	found, err := os.Stat(path)
	if err != nil {
		return false
	}
	self, err := os.Stat(p.Executable)
	return err == nil && os.SameFile(found, self)
}

// isGoRun reports whether the executable is in one of the two places where go run puts it: its work directory or the
// build cache.
func isGoRun(p *command.Program) bool {
	return regexp.MustCompile(`/(go-build\d+/b\d+/exe|[0-9a-f]{64}-d)/[^/]+$`).MatchString(filepath.ToSlash(p.Executable))
}

// untilOrphaned returns a context that is canceled when the parent process exits, which it detects by a change in the result of
// parent (os.Getppid, except in tests). The caller must call the returned function.
func untilOrphaned(ctx context.Context, parent func() int) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	first, done := parent(), make(chan struct{})
	go func() {
		defer close(done)
		defer cancel()
		t := time.NewTicker(demoPoll)
		defer t.Stop()
		for parent() == first {
			select {
			case <-t.C:
			case <-ctx.Done():
				return
			}
		}
	}()
	return ctx, func() {
		cancel()
		<-done
	}
}

// quote quotes s as one word for the user's shell: PowerShell on Windows, and a POSIX shell elsewhere.
func quote(p *command.Program, s string) string {
	if !p.Facts.Windows {
		return output.ShellQuote(s)
	}
	if output.ShellQuote(s) == s && !strings.ContainsAny(s, "@,") {
		return s
	}
	return powerShellQuote(s)
}

// powerShellQuote returns s as a PowerShell string literal. It also escapes typographic quotes, which would end the literal.
func powerShellQuote(s string) string {
	return "'" + strings.NewReplacer("'", "''", "‘", "‘‘", "’", "’’", "‚", "‚‚", "‛", "‛‛").Replace(s) + "'"
}

// command returns the line with which the user runs the demo's program with these arguments.
func (d *demo) command(args ...string) string {
	line := quote(d.p, d.program)
	if d.p.Facts.Windows {
		line = "& " + line // without &, PowerShell treats a quoted path as a string
	}
	for _, a := range args {
		line += " " + quote(d.p, a)
	}
	return line
}
