package service

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/base/charset"
	"github.com/ushercluster/usher/agent/base/durable"
	"github.com/ushercluster/usher/agent/base/hint"
	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/demo"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
)

const virtualAccount = `NT SERVICE\` + Name

// system is the part of Windows that an installation changes. Every operation can be repeated.
type system interface {
	io.Closer
	programFiles() string
	// protect creates dir or restricts access to it. The service gets the rights in mask.
	protect(dir string, mask uint32) error
	// register creates or updates the service. If account is empty, an existing service keeps its account.
	register(program, account, password string) error
	unregister() error
	start(context.Context) error
	stop(context.Context) error
	firewall(ctx context.Context, args ...string) error
	editPath(edit func(string) string) error
}

// Start starts the installed Windows service, unless it is running.
func Start(ctx context.Context) error {
	sys, err := connect()
	if err != nil {
		return err
	}
	defer sys.Close()
	return sys.start(ctx)
}

// Command returns usher service.
func Command(p *command.Program) *cli.Command { return commandFor(p, connect) }

func commandFor(p *command.Program, connect func() (system, error)) *cli.Command {
	action := func(do func(*installer, context.Context) error) cli.ActionFunc {
		return func(c *cli.Context) error {
			if err := command.Exactly(0).Check(c); err != nil {
				return err
			}
			sys, err := connect()
			if err != nil {
				return err
			}
			defer sys.Close()
			ctx, cancel := p.UntilSignal(c.Context)
			defer cancel()
			return do(&installer{p, c, sys}, ctx)
		}
	}
	return &cli.Command{Name: "service", Usage: "install or remove the Windows service", Subcommands: []*cli.Command{{
		Name: "install", Usage: "install or update the Windows service",
		Description: `Copies usher to Program Files, creates %ProgramData%\usher, registers the service and opens the door's port in ` +
			"the firewall. If this machine is a node, it then starts or restarts the service. Run it again to upgrade, or after " +
			"changing a port; the account and the allowed addresses are kept unless you specify them.",
		Flags: []cli.Flag{
			command.StringFlag("account", "NAME", `account to run as, such as CORP\usher$; at first `+virtualAccount),
			command.StringFlag("password-file", "FILE", "file that holds the account's password, - for standard input"),
			command.RepeatedFlag("cluster-from", "ADDRESS", "open the cluster port to this IP address or network; may be repeated"),
			command.BoolFlag("no-firewall", "do not change the firewall"),
			command.BoolFlag("no-start", "leave the service stopped"),
			command.BoolFlag("yes", `move a node from %AppData%\usher without asking`),
		},
		Action: action((*installer).install),
	}, {
		Name: "uninstall", Usage: "stop and remove the Windows service",
		Description: `Also removes the firewall rules. The program and %ProgramData%\usher are kept, and the node stays a member of ` +
			"its cluster unless you run usher leave first.",
		Action: action((*installer).uninstall),
	}}}
}

type installer struct {
	*command.Program
	cli *cli.Context
	sys system
}

// result is what the commands print as JSON.
type result struct {
	Program  string   `json:"program,omitempty"`
	Home     string   `json:"home"`
	Running  bool     `json:"running"`
	Warnings []string `json:"warnings,omitempty"`
}

func (r *result) warn(err error) {
	if err != nil {
		r.Warnings = append(r.Warnings, err.Error())
	}
}

// install installs or updates the Windows service. It checks its input and registers the service first, so that a failure in those steps
// does not stop a running agent.
func (in *installer) install(ctx context.Context) error {
	peers, err := parsePeers(in.cli.StringSlice("cluster-from"))
	if err != nil {
		return err
	}
	password, err := in.password(ctx)
	if err != nil {
		return err
	}
	cfg, err := in.prepareHome()
	if err != nil {
		return err
	}
	r := &result{Program: installedProgram(in.Executable, in.sys.programFiles()), Home: in.Facts.Home}
	if err := in.sys.register(r.Program, in.cli.String("account"), password); err != nil {
		return err
	}
	if !in.cli.Bool("no-firewall") {
		r.warn(in.openPorts(ctx, doorRule, "", cfg.Door.Listen, cfg.Door.Redirect))
		r.warn(in.openPorts(ctx, clusterRule, peers, cfg.Cluster.Bind))
		r.warn(in.openPorts(ctx, gossipRule, peers, cfg.Cluster.Bind))
	}
	r.warn(in.sys.editPath(func(path string) string { return withDir(path, filepath.Dir(r.Program)) }))
	r.warn(in.adoptOldNode(ctx, cfg.DataDir))
	if err := in.restart(ctx, cfg, r); err != nil {
		return err
	}
	return in.Emit(in.cli, r, func(o *output.Printer) {
		o.Facts("program", r.Program, "configuration", in.DefaultConfig, "data", cfg.DataDir, "log", cfg.Log.File)
		o.Warnings(r.Warnings)
		switch {
		case r.Running:
			o.Line("\nThe service is running.")
		case config.HasNode(cfg.DataDir):
			o.Line("\nnext: Start-Service usher")
		default:
			o.Line("\nnext: edit the configuration, run usher init or usher join in a new PowerShell, then Start-Service usher")
		}
	})
}

// restart replaces the program while the service is stopped. If that fails, it starts the old program again.
func (in *installer) restart(ctx context.Context, cfg config.Config, r *result) error {
	if err := in.stop(ctx); err != nil {
		return err
	}
	copyErr := copyProgram(in.Executable, r.Program)
	if in.cli.Bool("no-start") || !config.HasNode(cfg.DataDir) {
		return copyErr
	}
	g := in.NewProgress()
	defer g.Done()
	g.Show("starting the service")
	if err := in.sys.start(ctx); err != nil {
		return cmp.Or(copyErr, command.Failed("check the account and the log: "+hint.For(true).Log,
			"the service is installed, but did not start: %w", err))
	}
	r.Running = true
	return copyErr
}

func (in *installer) stop(ctx context.Context) error {
	g := in.NewProgress()
	defer g.Done()
	g.Show("waiting for any running service to stop")
	if err := in.sys.stop(ctx); err != nil {
		return command.Failed("run Stop-Service usher, then try again", "stop the service: %w", err)
	}
	return nil
}

func (in *installer) uninstall(ctx context.Context) error {
	if err := in.stop(ctx); err != nil {
		return err
	}
	if err := in.sys.unregister(); err != nil {
		return fmt.Errorf("remove the service: %w", err)
	}
	for _, rule := range []string{doorRule, clusterRule, gossipRule} {
		_ = in.sys.firewall(ctx, "delete", "rule", rule) // fails if there is no such rule
	}
	r := &result{Home: in.Facts.Home}
	dir := filepath.Dir(installedProgram(in.Executable, in.sys.programFiles()))
	r.warn(in.sys.editPath(func(path string) string { return withoutDir(path, dir) }))
	return in.Emit(in.cli, r, func(o *output.Printer) {
		o.Line("the service is removed; its configuration and data remain in %s", r.Home)
		o.Warnings(r.Warnings)
	})
}

// needsPassword reports whether an account is neither built in, virtual nor managed.
func needsPassword(account string) bool {
	a := strings.ToUpper(account)
	return a != "" && a != "LOCALSYSTEM" && !strings.HasPrefix(a, `NT SERVICE\`) && !strings.HasPrefix(a, `NT AUTHORITY\`) &&
		!strings.HasSuffix(a, "$")
}

func (in *installer) password(ctx context.Context) (string, error) {
	account, file := in.cli.String("account"), in.cli.String("password-file")
	from := in.StdinReader(ctx)
	switch {
	case !needsPassword(account) && file != "":
		return "", command.Usage("omit it, or name an ordinary account with --account", "--password-file is not needed")
	case !needsPassword(account):
		return "", nil
	case file == "" && in.Terminal.In:
		return in.AskSecret(ctx, "password of "+account)
	case file == "":
		return "", command.Usage("add --password-file FILE; the name of a managed account ends in $", "%s needs a password", account)
	case file != "-":
		f, err := os.Open(file)
		if err != nil {
			return "", command.Usage("specify a readable file", "--password-file: %w", err)
		}
		defer f.Close()
		from = f
	}
	b, readErr := io.ReadAll(io.LimitReader(from, 4<<10))
	text, err := charset.Decode(b) // PowerShell writes UTF-16
	if text = strings.TrimRight(text, "\r\n"); err != nil || text == "" || strings.Contains(text, "\n") {
		return "", cmp.Or(readErr, command.Usage("put the password on a single line", "--password-file %s holds no password", file))
	}
	return text, readErr
}

// installedProgram returns the file that the service runs. It is always under Program Files, where users cannot replace it.
func installedProgram(running, programFiles string) string {
	if rel, err := filepath.Rel(programFiles, running); err == nil && filepath.IsLocal(rel) {
		return running
	}
	return filepath.Join(programFiles, Name, "usher.exe")
}

// copyProgram copies the executable at from to the path to. It first renames any existing file there, because Windows can rename a
// running program but cannot overwrite it.
func copyProgram(from, to string) error {
	if from == to {
		return nil
	}
	fresh, old := to+".new", to+".old"
	_ = os.Remove(fresh) // left by an interrupted installation
	//nolint:gosec // Windows ignores the mode
	err := cmp.Or(os.MkdirAll(filepath.Dir(to), 0o755), demo.CopyProgram(from, fresh))
	if err == nil {
		if err = durable.Rename(to, old); err == nil || errors.Is(err, fs.ErrNotExist) {
			if err = durable.Rename(fresh, to); err != nil {
				_ = os.Rename(old, to)
			}
		}
	}
	if err != nil {
		return command.Failed("close other usher commands and check the disk, then try again", "install %s: %w", to, err)
	}
	// This fails if the old program is still running, which only leaves the file behind.
	_ = os.Remove(old)
	return nil
}

// withDir returns a PATH value that contains dir.
func withDir(path, dir string) string {
	if withoutDir(path, dir) != path {
		return path
	}
	return strings.TrimSuffix(path, ";") + ";" + dir
}

func withoutDir(path, dir string) string {
	same := func(entry string) bool { return strings.EqualFold(strings.TrimSuffix(entry, `\`), dir) }
	return strings.Join(slices.DeleteFunc(strings.Split(path, ";"), same), ";")
}
