package run

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/base/supervise"
	"github.com/ushercluster/usher/fsm/peer"
)

// Limits of the configured program list.
const (
	MaxPrograms     = 256     // the most that the cluster accepts from one node
	MaxProgramBytes = 4 << 10 // per entry
)

// Program is a command listed in this node's configuration. Tasks refer to it only by name.
type Program struct {
	Name string   // see peer.ValidName
	Argv []string // an absolute path, and arguments
}

// ParsePrograms parses entries of the form "NAME=/PATH ARGUMENT ARGUMENT". Arguments are separated by spaces. Double quotes
// protect spaces. There are no escape sequences, so that Windows paths can be written as they are.
func ParsePrograms(list []string) ([]Program, error) {
	if len(list) > MaxPrograms {
		return nil, fmt.Errorf("%d programs: list at most %d", len(list), MaxPrograms)
	}
	all := make([]Program, 0, len(list))
	seen := make(map[string]bool, len(list))
	for _, text := range list {
		name, command, ok := strings.Cut(text, "=")
		if !ok || !peer.ValidName(name) {
			return nil, fmt.Errorf("program %.80q: write NAME=/PATH ARGUMENT ..., where NAME consists of a-z, 0-9, '-' and '.'", text)
		}
		if seen[name] {
			return nil, fmt.Errorf("program %s: it is listed twice", name)
		}
		seen[name] = true
		argv, err := parseCommand(command)
		if err != nil {
			return nil, fmt.Errorf("program %s: %w", name, err)
		}
		all = append(all, Program{Name: name, Argv: argv})
	}
	return all, nil
}

func parseCommand(text string) ([]string, error) {
	if len(text) > MaxProgramBytes {
		return nil, fmt.Errorf("the command has %d bytes: use at most %d, or write a script", len(text), MaxProgramBytes)
	}
	if strings.ContainsFunc(text, func(r rune) bool { return r < ' ' || r == 0x7f }) {
		return nil, errors.New("the command contains a control character: separate arguments with spaces")
	}
	argv, err := supervise.SplitWords(text)
	if err != nil {
		return nil, err
	}
	if len(argv) == 0 || !filepath.IsAbs(argv[0]) {
		return nil, errors.New("the command must begin with an absolute path")
	}
	return argv, nil
}

// withQuoteHint explains a failure to start a program whose path was split at its spaces.
func withQuoteHint(err error, argv []string) error {
	for n := 2; n <= len(argv); n++ {
		if path, missing := exec.LookPath(strings.Join(argv[:n], " ")); missing == nil {
			return fmt.Errorf(`%w; put the path in double quotes: "%s"`, err, path)
		}
	}
	return err
}

// stopGrace is how long a program may take to exit after SIGTERM. After the program exits, it is also how long a child that
// still holds the output pipe may stay silent.
const stopGrace = 5 * time.Second

// Exec runs a program until it exits, lets children that filter its output finish, and then kills any remaining children. It
// streams their standard output and standard error to out, ignoring write errors. Any failure, including a nonzero exit code, is
// returned as an *Error.
//
// The program runs as the agent's user in its own process group, in the root directory, with empty standard input. Its environment
// contains only PATH, HOME, USER, LOGNAME, LANG, TZ and env, because the agent's environment may contain secrets. A task's author must
// not control the names in env: LD_PRELOAD or BASH_ENV would allow arbitrary code execution. Windows adds the account's usual variables.
//
// When ctx ends, the program and its children receive SIGTERM and are killed 5 s later, and the error wraps the context's cause. On
// Windows they are killed immediately. On Linux and Windows this covers every descendant, and they are also killed if the agent
// dies. On other systems it covers the program's process group.
//
// The caller may set Grace, Deadline, Tree and Abandoned in o.
func Exec(ctx context.Context, p Program, env map[string]string, out io.Writer, o supervise.Options) error {
	started := false
	fail := func(err error, permanent bool) error {
		return &Error{Message: "program " + p.Name + ": " + err.Error(), Permanent: permanent, Unsent: !started, Err: err}
	}
	if ctx.Err() != nil {
		return fail(context.Cause(ctx), false)
	}
	if err := check(p, env); err != nil {
		return fail(err, true)
	}
	cmd := exec.Command(p.Argv[0], p.Argv[1:]...)
	system, err := systemEnv()
	if err != nil {
		return fail(fmt.Errorf("create its environment: %w", err), false)
	}
	cmd.Dir, cmd.Env = workDir(), environment(system, env)
	o.Grace = cmp.Or(o.Grace, stopGrace)
	o.Linger, o.Started = o.Grace, func(int) { started = true }
	err = supervise.Run(ctx, cmd, out, o)
	if err == nil {
		return nil
	}

	started = started && !errors.As(err, new(supervise.StartError))
	if !started {
		err = withQuoteHint(err, p.Argv)
	}
	return fail(withHomeHint(err, p.Argv), false) // not permanent, because the program may work on another node
}

// withHomeHint explains the failure of a command that names a file in a home directory, which the service cannot enter.
func withHomeHint(err error, argv []string) error {
	for _, word := range argv {
		if !strings.HasPrefix(word, "/home/") && !strings.HasPrefix(word, "/root/") {
			continue
		}
		if _, denied := os.Stat(word); errors.Is(denied, os.ErrPermission) {
			return fmt.Errorf("%w; the agent cannot use home directories, so move %s elsewhere, such as to /usr/local/bin", err, word)
		}
	}
	return err
}

// check rejects a program without a command, and variables that an environment cannot hold.
func check(p Program, env map[string]string) error {
	if len(p.Argv) == 0 {
		return errors.New("it has no command")
	}
	for name, value := range env {
		if name == "" || strings.ContainsAny(name, "=\x00") || strings.Contains(value, "\x00") {
			return fmt.Errorf("environment variable %.40q has an invalid name or value", name)
		}
	}
	return nil
}

// environment returns a program's complete environment. Later entries override earlier ones.
func environment(system []string, env map[string]string) []string {
	all := slices.Concat(system, []string{"LANG=C.UTF-8", zoneVariable + "=UTC"})
	if home := os.Getenv("HOME"); home != "" {
		all = append(all, "HOME="+home)
	}
	for _, name := range slices.Sorted(maps.Keys(env)) {
		all = append(all, name+"="+env[name])
	}
	return all
}
