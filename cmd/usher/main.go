// Command usher is the whole product in one binary: the agent that runs alongside application servers, the commands that operate a
// cluster, and a self-contained demo.
//
// The packages under internal hold the commands, one package per subject. They are built on internal/command, which parses the
// command line, connects to the admin API and turns errors into exit codes. This package only assembles them, and holds the tests
// that drive the whole program.
package main

import (
	"os"
	"os/signal"
	"slices"
	"syscall"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent"
	"github.com/ushercluster/usher/cmd/usher/internal/access"
	"github.com/ushercluster/usher/cmd/usher/internal/applications"
	"github.com/ushercluster/usher/cmd/usher/internal/apps"
	"github.com/ushercluster/usher/cmd/usher/internal/cluster"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/demo"
	"github.com/ushercluster/usher/cmd/usher/internal/files"
	"github.com/ushercluster/usher/cmd/usher/internal/licenses"
	"github.com/ushercluster/usher/cmd/usher/internal/machine"
	"github.com/ushercluster/usher/cmd/usher/internal/migrate"
	"github.com/ushercluster/usher/cmd/usher/internal/platform"
	"github.com/ushercluster/usher/cmd/usher/internal/sessions"
	"github.com/ushercluster/usher/cmd/usher/internal/snapshots"
	"github.com/ushercluster/usher/cmd/usher/internal/tasks"
)

func main() {
	// Restrict the umask before any file is created, because some dependencies create files with mode 0644.
	umask := platform.RestrictUmask()
	signals := make(chan os.Signal, 4)
	signal.Notify(signals, platform.StopSignals()...)
	p := systemHost(signals)
	p.Umask = umask
	// Unlike signal.Ignore, a handler is not inherited by the programs that tasks start.
	p.Catch = func(sig os.Signal) {
		// A daemon reloads its configuration on SIGHUP, even under nohup, so this signal is delivered instead of discarded.
		if sig == syscall.SIGHUP {
			signal.Notify(signals, sig)
			return
		}
		signal.Notify(make(chan os.Signal, 1), sig)
	}
	os.Exit(p.Run(os.Args[1:]))
}

// systemHost returns the program for the real machine, with all commands.
func systemHost(signals <-chan os.Signal) *machine.Host {
	h := machine.NewHost(command.SystemProgram(signals))
	h.Now = wallClock(h.Env)
	h.Options = agent.Options{ReloadDelay: reloadDelay(h.Env), LogBudget: logBudget}
	addCommands(h)
	return h
}

// addCommands gives the program the commands of all subjects, grouped and ordered as usher --help lists them.
func addCommands(h *machine.Host) {
	p := h.Program
	p.ExplainLocal = machine.Explain
	p.Tree = func() []*cli.Command {
		return slices.Concat(
			command.Group("Get started", demo.Command(p, h.Node.Init)),
			command.Group("Get started", machine.SetupCommands(h)...),
			command.Group("Get started", cluster.StatusCommands(p)...),
			command.Group("Manage this machine", machine.Commands(h)...),
			command.Group("Operate the cluster", cluster.Commands(p)...),
			command.Group("Serve applications", apps.Command(p), applications.Command(p)),
			command.Group("Serve applications", sessions.Commands(p)...),
			command.Group("Control access", append(access.Commands(p), licenses.Command(p))...),
			command.Group("Schedule tasks", tasks.Commands(p)...),
			command.Group("Replicate files", files.Commands(p)...),
			command.Group("Migrate from Qlik", migrate.Command(p)),
			command.Group("Diagnose, back up and recover", append(machine.RepairCommands(h), snapshots.Commands(h)...)...),
		)
	}
}
