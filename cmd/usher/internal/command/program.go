// Package command is the framework for usher's commands. A Program parses the command line, runs the selected command, and turns
// its error into a message, a next step and an exit code. A command that uses the admin API receives a Call, which holds the client
// and prints results as text or JSON.
package command

import (
	"context"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"runtime"
	"runtime/debug"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/rs/zerolog"
	"github.com/urfave/cli/v2"
	"golang.org/x/term"

	"github.com/ushercluster/usher/agent/base/acl"
	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/agent/node/datadir"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
	"github.com/ushercluster/usher/fsm"
)

// Program holds everything that a command takes from its environment, so that tests can replace it.
type Program struct {
	Tree         func() []*cli.Command // builds the commands, in the order of the help
	ExplainLocal func(error) *Failure  // explains errors of the local node, and returns nil for others; may be nil

	Stdin          io.Reader
	Stdout, Stderr io.Writer
	Terminal       Terminals
	Env            func(key string) (string, bool)
	Facts          config.Facts
	Now            func() time.Time
	Signals        <-chan os.Signal
	Catch          func(os.Signal) // installs a signal handler that does nothing; may be nil
	daemon         *Daemon         // see BecomeDaemon; nil for other commands
	cautioned      []string        // see caution
	announced      bool            // see Call.AnnounceEnding
	Executable     string          // path of this binary, which the demo runs as its agents
	Build          Build
	Poll           time.Duration // interval of PollUntil
	DefaultConfig  string        // path of the installed configuration file
	HomeErr        error         // why Facts.Home must not be used, or nil
	systemSocket   string        // where an installed agent listens
	ConfigDir      string        // the user's configuration directory, or ""
	CacheDir       string        // the user's cache directory, or ""
	DevDir         DevDir        // where this user's development agents are
	Umask          os.FileMode   // the original umask, which applies to downloaded files

	// Dial replaces the operating system's network for the admin API, except with HTTPS. It may be nil.
	Dial func(ctx context.Context, network, address string) (net.Conn, error)
}

// Terminals records which of the standard streams are terminals.
type Terminals struct {
	In, Out, Err bool
	readSecret   func(context.Context) (string, error) // reads a line from standard input without echo
	width        int                                   // width of standard output in columns, or 0 if unknown
}

const (
	defaultPoll = time.Second
	minTimeout  = 10 * time.Millisecond
)

// SystemProgram returns a program that uses the real operating system.
func SystemProgram(signals <-chan os.Signal) *Program {
	executable, err := os.Executable()
	if err != nil {
		executable = os.Args[0] // only the demo needs the path, and it reports an error if the path is wrong
	}
	configDir, _ := os.UserConfigDir()
	cacheDir, _ := os.UserCacheDir()
	width, _, _ := term.GetSize(int(os.Stdout.Fd())) // 0 if standard output is not a terminal
	p := &Program{
		Stdin: os.Stdin, Stdout: os.Stdout, Stderr: os.Stderr,
		Terminal: Terminals{
			In:  term.IsTerminal(int(os.Stdin.Fd())),
			Out: term.IsTerminal(int(os.Stdout.Fd())),
			Err: term.IsTerminal(int(os.Stderr.Fd())), width: width, readSecret: readHidden,
		},
		Env: os.LookupEnv, Facts: systemFacts(os.LookupEnv), Now: time.Now, Signals: signals,
		Executable: executable, Build: readBuild(), Poll: defaultPoll,
		DefaultConfig: defaultConfigFile(), ConfigDir: configDir, CacheDir: cacheDir, DevDir: systemDevDir(),
		systemSocket: filepath.Join(config.SystemRuntimeDir, datadir.Socket),
	}
	if home := acl.Home(); home != "" {
		p.useHome(home, acl.CheckOwner(home))
	}
	return p
}

// readHidden reads a line from the terminal without echoing it.
func readHidden(ctx context.Context) (string, error) {
	type result struct {
		text []byte
		err  error
	}
	fd := int(os.Stdin.Fd())
	before, err := term.GetState(fd)
	if err != nil {
		return "", err
	}
	got := make(chan result, 1)
	go func() { // a read from a terminal cannot be canceled, so it runs in a goroutine that can be abandoned
		text, err := term.ReadPassword(fd)
		got <- result{text, err}
	}()
	select {
	case r := <-got:
		return string(r.text), r.err
	case <-ctx.Done():
		_ = term.Restore(fd, before) // turn echo back on
		return "", errInterrupted
	}
}

// systemFacts returns the properties of this machine that configuration defaults depend on. Unknown ones stay empty, and validation
// then asks the user for a value.
func systemFacts(env func(string) (string, bool)) config.Facts {
	f := config.Facts{Windows: runtime.GOOS == "windows", Root: os.Geteuid() == 0 || acl.Privileged()}
	f.Hostname, _ = os.Hostname()
	f.StateDir, _ = env("STATE_DIRECTORY")
	f.RuntimeDir, _ = env("RUNTIME_DIRECTORY")
	home, _ := os.UserHomeDir()
	xdg, _ := env("XDG_DATA_HOME")
	switch {
	case f.Windows:
		f.UserDir, _ = os.UserConfigDir()
	case filepath.IsAbs(xdg):
		f.UserDir = xdg
	case home == "":
	case runtime.GOOS == "darwin":
		f.UserDir = filepath.Join(home, "Library", "Application Support")
	default:
		f.UserDir = filepath.Join(home, ".local", "share")
	}
	return f
}

// Run executes a command line without the program's name and returns the exit code.
func (p *Program) Run(args []string) int {
	if len(args) == 0 {
		_, err := io.WriteString(p.Stdout, overviewText())
		return p.report(err)
	}
	l, err := ParseLine(p.Globals(), p.Commands(), args)
	if err == nil && l.help {
		_, err = io.WriteString(p.Stdout, helpText(p.Globals(), p.Commands(), l.path))
		return p.report(err)
	}
	if err != nil {
		return p.report(err)
	}

	for _, text := range l.warnings {
		fmt.Fprintln(p.Stderr, "warning: "+text)
	}

	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	return p.Finish(p.app().RunContext(ctx, l.Argv()))
}

// Finish prints a command's error, flushes a daemon's output, and returns the exit code.
func (p *Program) Finish(err error) int {
	if d := p.daemon; d != nil {
		p.daemon = nil
		defer d.close()
		return d.report(err)
	}
	return p.report(err)
}

// app configures the flag library. Its help, suggestions and error output are turned off, because this package provides its own.
func (p *Program) app() *cli.App {
	return &cli.App{
		Name: "usher", Flags: p.Globals(), Commands: p.Commands(),
		HideHelp: true, HideHelpCommand: true, HideVersion: true,
		Reader: p.Stdin, Writer: p.Stdout, ErrWriter: p.Stderr,
		DisableSliceFlagSeparator: true,
		OnUsageError:              flagError,
		ExitErrHandler:            func(*cli.Context, error) {}, // the caller reports errors
		Before:                    checkGlobals,
	}
}

// Commands lists every command in the order of the help.
func (p *Program) Commands() []*cli.Command {
	all := append(p.Tree(), Group("Other commands", p.versionCommand(), p.completionCommand(), p.docsCommand())...)
	for _, c := range all {
		finish(c, "usher "+c.Name)
		c.HelpName = c.Name // the flag library prepends the program's name
	}
	return all
}

// finish applies the common options to c and its subcommands. name is the command's full name.
func finish(c *cli.Command, name string) {
	c.HideHelp, c.HideHelpCommand, c.OnUsageError, c.HelpName = true, true, flagError, name
	for _, sub := range c.Subcommands {
		finish(sub, name+" "+sub.Name)
	}
	if c.Action == nil {
		c.Action = func(*cli.Context) error { return missingCommand(c) }
	}
}

// Globals returns the flags that may appear anywhere on the command line.
func (p *Program) Globals() []cli.Flag {
	return []cli.Flag{
		StringFlag("address", "ADDRESS",
			"address of the admin API: unix:/path, http://host:port or https://host:port; by default the local agent's [$USHER_ADDRESS]"),
		StringFlag("token-file", "FILE", "file that holds the API token, - for standard input [$USHER_TOKEN holds the token itself]"),
		WithDefault(StringFlag("output", "FORMAT",
			"output format: table or json; license seats, license quarantine and audit access also support csv. The short forms "+
				"are -o FORMAT and --json"), FormatTable),
		&cli.DurationFlag{Name: "timeout", Usage: "`DURATION` time limit for each request to the admin API", Value: 15 * time.Second},
	}
}

// checkGlobals validates the global flags.
func checkGlobals(c *cli.Context) error {
	switch f := c.String("output"); f {
	case FormatTable, FormatJSON:
	case FormatCSV:
		if args := c.Args().Slice(); !slices.Contains(csvCommands(), strings.Join(args[:min(2, len(args))], " ")) {
			names := csvCommands()
			last := len(names) - 1
			return Usage("use --output json", "only usher %s and usher %s print CSV", strings.Join(names[:last], ", usher "), names[last])
		}
	default:
		return Usage("use --output table or --output json", "--output %q is not a valid format", f)
	}
	if d := c.Duration("timeout"); d < minTimeout {
		return Usage("use a duration such as --timeout 10s, at least "+minTimeout.String(), "--timeout %s is too short", d)
	}
	return nil
}

// csvCommands returns the commands that support --output csv.
func csvCommands() []string { return []string{"license seats", "license quarantine", "audit access"} }

// Build describes the binary.
type Build struct {
	Version  string `json:"version"`
	Commit   string `json:"commit"`
	Go       string `json:"go"`
	Platform string `json:"platform"`
	// FeatureLevel is the newest feature level that the binary supports.
	FeatureLevel uint32 `json:"feature_level,omitempty"`
}

// devVersion names the builds that lead to the next release. Raise it after each release.
const devVersion = "0.13.0-dev"

// versionOf returns the version to report for the one that the go command recorded. Without a tag, the go command makes up
// v0.0.0-TIME-COMMIT, which would seem older than every release.
func versionOf(recorded string) string {
	if rest, untagged := strings.CutPrefix(recorded, "v0.0.0-"); untagged {
		_, commit, _ := strings.Cut(rest, "-")
		return devVersion + "+" + strings.ReplaceAll(commit, "+", ".")
	}
	if recorded == "" || recorded == "(devel)" {
		return devVersion
	}
	return recorded
}

// readBuild reads what the go command put into the binary.
func readBuild() Build {
	b := Build{Version: devVersion, Go: runtime.Version(), Platform: runtime.GOOS + "/" + runtime.GOARCH}
	b.FeatureLevel = fsm.FeatureLevel
	info, ok := debug.ReadBuildInfo()
	if !ok {
		return b
	}
	b.Version = versionOf(info.Main.Version)
	for _, s := range info.Settings {
		if s.Key == "vcs.revision" {
			b.Commit = s.Value
		}
	}
	return b
}

func (p *Program) versionCommand() *cli.Command {
	return &cli.Command{
		Name: "version", Usage: "print the version",
		Action: func(c *cli.Context) error {
			return p.Emit(c, p.Build, func(o *output.Printer) {
				o.Line("usher %s (%s, %s)", p.Build.Version, p.Build.Go, p.Build.Platform)
			})
		},
	}
}

// flushTimeout is how long an exiting daemon waits for each of its output streams to be read.
const flushTimeout = 2 * time.Second

// Daemon is a long-running program that keeps running regardless of what happens to the process that started it.
type Daemon struct {
	Program
	out, err *logs.Queue
	log      *logs.Queue // writes to file; both are nil without OpenLog
	file     *logs.File
	Drops    logs.Drops
	Hangups  chan struct{} // holds a value if SIGHUP has arrived since the last receive
	ended    chan struct{}
}

// BecomeDaemon returns the program that a long-running command should use from now on. Its output is queued, so that a reader that
// stalls or exits cannot block it. Unless standard error is a terminal, SIGHUP requests a reload, so it goes to Hangups
// instead of Signals. The queues are flushed when the command returns.
func (p *Program) BecomeDaemon() *Daemon {
	d := p.BecomeDisposableDaemon()

	// Only the log's destination matters: a shell leaves the other streams on its terminal, even for a job that should outlive it.
	if !p.Terminal.Err {
		// Under nohup the signal is ignored, and programs started by tasks would inherit that. A handler is not inherited.
		p.Survive(syscall.SIGHUP)
		d.Signals = divertHangups(p.Signals, d.Hangups, d.ended)
	}
	return d
}

// BecomeDisposableDaemon is BecomeDaemon for a command that SIGHUP stops wherever its log goes.
func (p *Program) BecomeDisposableDaemon() *Daemon {
	d := &Daemon{Program: *p, Hangups: make(chan struct{}, 1), ended: make(chan struct{})}
	p.daemon = d
	p.Survive(syscall.SIGPIPE)
	d.out, d.err = logs.NewQueue(p.Stdout, &d.Drops), logs.NewQueue(p.Stderr, &d.Drops)
	d.Stdout, d.Stderr = d.out, d.err
	return d
}

func (d *Daemon) close() {
	close(d.ended)
	d.out.Close(flushTimeout)
	d.err.Close(flushTimeout)
	if d.log != nil {
		d.log.Close(flushTimeout)
		_ = d.file.Close()
	}
}

// OpenLog returns a queued writer for a log file, which is closed when the command returns.
func (d *Daemon) OpenLog(path string) (_ io.Writer, err error) {
	if d.file, err = logs.OpenFile(path); err != nil {
		return nil, err
	}
	d.log = logs.NewQueue(d.file, &d.Drops)
	return d.log, nil
}

// LogGaps makes the daemon log a warning whenever it has dropped log lines. It must be called before the first line is logged.
func (d *Daemon) LogGaps(log zerolog.Logger) {
	report := func(n uint64) {
		log.Warn().Uint64("lines", n).Msg("log lines were dropped because they could not be written")
	}
	d.out.Resumed, d.err.Resumed = report, report
	if d.log != nil {
		d.log.Resumed = report
	}
}

// divertHangups reports SIGHUP on hangups and forwards all other signals, until ended is closed.
func divertHangups(signals <-chan os.Signal, hangups chan<- struct{}, ended <-chan struct{}) <-chan os.Signal {
	out := make(chan os.Signal, cap(signals))
	go func() {
		for {
			select {
			case sig := <-signals:
				if sig != syscall.SIGHUP && len(out) < cap(out) {
					out <- sig
				} else if sig == syscall.SIGHUP && len(hangups) == 0 {
					hangups <- struct{}{}
				}
			case <-ended:
				return
			}
		}
	}()
	return out
}

// Survive keeps a signal from killing the process. After SIGPIPE, a write to a closed standard output returns an error instead.
func (p *Program) Survive(sig os.Signal) {
	if p.Catch != nil {
		p.Catch(sig)
	}
}
