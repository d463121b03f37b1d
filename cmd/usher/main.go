// Command usher is the whole product in one binary: the agent that runs beside
// session servers, the commands that operate a cluster of them, and a
// demo that needs nothing else.
//
// There is a file for each command. They hold flags, printing and exit codes, and no
// logic. Everything that a command takes from its surroundings is a field of
// program, so that tests can hand it something else:
//
//	parseLine  command line -> command, flags, arguments (pure)
//	program    runs the command: admin API (client.go) or package agent (machine.go)
//	explain    error -> exit code, what, next step
package main

import (
	"context"
	"io"
	"os"
	"os/signal"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"time"

	"github.com/urfave/cli/v2"
	"golang.org/x/term"

	"github.com/ushercluster/usher/agent"
	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/agent/node/datadir"
)

func main() {
	umask := restrictUmask() // before any file is created, because some dependencies use mode 0644
	signals := make(chan os.Signal, 4)
	signal.Notify(signals, stopSignals()...)
	p := systemHost(signals)
	p.umask = umask
	// Unlike signal.Ignore, a handler is not inherited by the programs that tasks start.
	p.catch = func(sig os.Signal) { signal.Notify(make(chan os.Signal, 1), sig) }
	os.Exit(p.run(os.Args[1:]))
}

// systemHost returns the program for the real machine, with all commands.
func systemHost(signals <-chan os.Signal) *host {
	h := newHost(systemProgram(signals))
	h.now = wallClock(h.env)
	h.options = agent.Options{NoDetection: noDetection(h.env), ReloadDelay: reloadDelay(h.env), LogBudget: logBudget}
	addCommands(h)
	return h
}

// addCommands gives the program the commands of all subjects, grouped and ordered as usher --help lists them.
func addCommands(h *host) {
	p := h.program
	p.explainLocal = explainNodeError
	p.tree = func() []*cli.Command {
		return slices.Concat(
			group("Get started", p.demoCommand(h.machine.Init), p.importCommand()),
			group("Set up and run a node", machineCommands(h)...),
			group("Operate the cluster", clusterCommands(p)...),
			group("Serve applications", sessionCommands(p)...),
			group("Control access", append(accessCommands(p), p.licenseCommand())...),
			group("Schedule tasks", taskCommands(p)...),
			group("Replicate files", fileCommands(p)...),
			group("Diagnose, back up and recover", append(repairCommands(h), h.snapshotCommand())...),
		)
	}
}

// machineCommands returns the commands that set up, run and remove the local node.
func machineCommands(h *host) []*cli.Command {
	return []*cli.Command{h.initCommand(), h.joinTokenCommand(), h.joinCommand(), h.agentCommand(), h.engineCommand(), h.validateCommand(), h.leaveCommand()}
}

// repairCommands returns the commands that diagnose and recover the local node.
func repairCommands(h *host) []*cli.Command {
	return []*cli.Command{h.doctorCommand(), h.debugCommand(), h.recoverCommand()}
}

// clusterCommands returns the commands that operate a cluster.
func clusterCommands(p *program) []*cli.Command {
	return []*cli.Command{p.statusCommand(), p.consoleCommand(), p.warningCommand(), p.nodeCommand(), p.settingCommand(), p.auditCommand(), p.centralCommand(), p.clusterCommand(), p.caCommand()}
}

// sessionCommands returns the commands for applications, sessions and their placement.
func sessionCommands(p *program) []*cli.Command {
	return []*cli.Command{p.applicationCommand(), p.sessionCommand(), p.documentCommand(), p.catalogueCommand(), p.ruleCommand(), p.routeCommand()}
}

// accessCommands returns the commands for sign-in, grants and tokens.
func accessCommands(p *program) []*cli.Command {
	return []*cli.Command{p.providerCommand(), p.userCommand(), p.grantCommand(), p.userTokenCommand(), p.tokenCommand(), p.loginCommand(), p.logoutCommand(), p.whoamiCommand()}
}

// taskCommands returns the commands for tasks and their secrets.
func taskCommands(p *program) []*cli.Command {
	return []*cli.Command{p.taskCommand(), p.secretCommand()}
}

// fileCommands returns the commands for libraries and their files.
func fileCommands(p *program) []*cli.Command {
	return []*cli.Command{p.libraryCommand(), p.fileCommand()}
}

// program holds everything that a command takes from its environment, so that tests can replace it.
type program struct {
	tree         func() []*cli.Command // builds the commands, in the order of the help
	explainLocal func(error) *failure  // explains errors of the local node, and returns nil for others; may be nil

	stdin          io.Reader
	stdout, stderr io.Writer
	terminal       terminals
	env            func(key string) (string, bool)
	facts          config.Facts
	now            func() time.Time
	signals        <-chan os.Signal
	catch          func(os.Signal) // installs a signal handler that does nothing; may be nil
	daemon         *daemon         // see becomeDaemon; nil for other commands
	executable     string          // path of this binary, which the demo runs as its agents
	build          build
	poll           time.Duration // interval of pollUntil
	defaultConfig  string        // path of the installed configuration file
	systemSocket   string        // where an installed agent listens
	configDir      string        // the user's configuration directory, or ""
	cacheDir       string        // the user's cache directory, or ""
	umask          os.FileMode   // the original umask, which applies to downloaded files
}

// terminals records which of the standard streams are terminals.
type terminals struct {
	in, out, err bool
	readSecret   func(context.Context) (string, error) // reads a line from standard input without echo
	width        int                                   // width of standard output in columns, or 0 if unknown
}

const (
	defaultPoll = time.Second
	minTimeout  = 10 * time.Millisecond
)

// systemProgram returns a program that uses the real operating system.
func systemProgram(signals <-chan os.Signal) *program {
	executable, err := os.Executable()
	if err != nil {
		executable = os.Args[0] // only the demo needs the path, and it reports a wrong one
	}
	configDir, _ := os.UserConfigDir()
	cacheDir, _ := os.UserCacheDir()
	width, _, _ := term.GetSize(int(os.Stdout.Fd())) // 0 if standard output is not a terminal
	return &program{
		stdin: os.Stdin, stdout: os.Stdout, stderr: os.Stderr,
		terminal: terminals{
			in:  term.IsTerminal(int(os.Stdin.Fd())),
			out: term.IsTerminal(int(os.Stdout.Fd())),
			err: term.IsTerminal(int(os.Stderr.Fd())), width: width, readSecret: readHidden,
		},
		env: os.LookupEnv, facts: systemFacts(os.LookupEnv), now: time.Now, signals: signals,
		executable: executable, build: readBuild(), poll: defaultPoll,
		defaultConfig: defaultConfigFile, configDir: configDir, cacheDir: cacheDir,
		systemSocket: filepath.Join(config.SystemRuntimeDir, datadir.Socket),
	}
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
	go func() { // a read from a terminal cannot be canceled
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
	f := config.Facts{Windows: runtime.GOOS == "windows", Root: os.Geteuid() == 0}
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

// run executes a command line without the program's name and returns the exit code.
func (p *program) run(args []string) int {
	l, err := parseLine(p.globals(), p.commands(), args)
	if err == nil && l.help {
		_, err = io.WriteString(p.stdout, helpText(p.globals(), p.commands(), l.path))
		return p.report(err)
	}
	if err != nil {
		return p.report(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	err = p.app().RunContext(ctx, l.argv())
	if d := p.daemon; d != nil {
		p.daemon = nil
		defer d.close()
		return d.report(err)
	}
	return p.report(err)
}

// app configures the flag library. Its help, suggestions and error output are turned off, because this package provides its own.
func (p *program) app() *cli.App {
	return &cli.App{
		Name: "usher", Flags: p.globals(), Commands: p.commands(),
		HideHelp: true, HideHelpCommand: true, HideVersion: true,
		Reader: p.stdin, Writer: p.stdout, ErrWriter: p.stderr,
		DisableSliceFlagSeparator: true,
		OnUsageError:              flagError,
		ExitErrHandler:            func(*cli.Context, error) {}, // the caller reports errors
		Before:                    checkGlobals,
	}
}

// commands lists every command in the order of the help.
func (p *program) commands() []*cli.Command {
	all := append(p.tree(), group("Other commands", p.versionCommand(), p.completionCommand(), p.docsCommand())...)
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

// globals returns the flags that may appear anywhere on the command line.
func (p *program) globals() []cli.Flag {
	return []cli.Flag{
		stringFlag("address", "ADDRESS", "address of the admin API: unix:/path, http://host:port or https://host:port; by default the local agent's [$USHER_ADDRESS]"),
		stringFlag("token-file", "FILE", "file that holds the API token, - for standard input [$USHER_TOKEN holds the token itself]"),
		withDefault(stringFlag("output", "FORMAT", "output format: table or json; license seats, license quarantine and audit access also support csv"), formatTable),
		&cli.DurationFlag{Name: "timeout", Usage: "`DURATION` time limit for each request to the admin API", Value: 15 * time.Second},
	}
}

// checkGlobals validates the global flags.
func checkGlobals(c *cli.Context) error {
	switch f := c.String("output"); f {
	case formatTable, formatJSON:
	case formatCSV:
		if args := c.Args().Slice(); !slices.Contains(csvCommands(), strings.Join(args[:min(2, len(args))], " ")) {
			names := csvCommands()
			last := len(names) - 1
			return usage("use --output json", "only usher %s and usher %s print CSV", strings.Join(names[:last], ", usher "), names[last])
		}
	default:
		return usage("use --output table or --output json", "--output %q is not a valid format", f)
	}
	if d := c.Duration("timeout"); d < minTimeout {
		return usage("use a duration such as --timeout 10s, at least "+minTimeout.String(), "--timeout %s is too short", d)
	}
	return nil
}
