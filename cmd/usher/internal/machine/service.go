package machine

import (
	"context"
	"io"
	"os"
	"path/filepath"
	"runtime/debug"
	"time"

	"github.com/rs/zerolog"
	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/base/hint"
	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/cluster/setup"
	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/service"
)

// agentAction runs the agent, directly, for development, or as a Windows service.
func (h *Host) agentAction(c *cli.Context) error {
	if c.Bool("dev") {
		return h.devRun(c)
	}
	if !c.Bool("service") {
		return h.agentRun(c)
	}
	return service.Run(func(l service.Link) (int, string) {
		h.service, h.Signals, h.Facts = &l, l.Signals, h.Facts.OfService()
		h.Stdout, h.Stderr, h.Terminal, h.Node = io.Discard, io.Discard, command.Terminals{}, serviceNode{h.Node}
		if h.HomeErr == nil {
			h.enterHome(c)
		}
		err := h.agentRun(c)
		if code := h.Finish(err); code != command.ExitDone {
			f := h.Explain(err)
			return code, f.Error() + "\n" + f.Next
		}
		return command.ExitDone, ""
	})
}

// serviceNode is the Node that a Windows service uses. It refuses to create a cluster, because a service has no standard output on which
// to show the new recovery key.
type serviceNode struct{ Node }

func (serviceNode) Init(context.Context, config.Config, string, func() time.Time) (setup.InitResult, error) {
	return setup.InitResult{}, command.Permanent("run usher init, then Start-Service usher", "a service cannot show a new recovery key")
}

// enterHome changes to the service's home directory. A service has no standard error, so enterHome also makes panics, and errors that
// prevent the log from being configured, go to files. If that fails, the event log still records the exit.
func (h *Host) enterHome(c *cli.Context) {
	_ = os.Chdir(h.Facts.Home) // otherwise relative paths are in System32
	path := h.Facts.ServiceLog()
	if f, err := os.OpenFile(filepath.Join(filepath.Dir(path), "crash.log"), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600); err == nil {
		_ = debug.SetCrashOutput(f, debug.CrashOptions{})
		_ = f.Close()
	}
	if _, _, _, invalid := configure(h.Program, c); invalid != nil {
		if f, err := logs.OpenFile(path); err == nil {
			log, _ := logs.New(f, logs.JSON, new(logs.Level), h.Now) // the format is valid
			h.logExit(log, invalid)
			_ = f.Close()
		}
	}
}

// logExit adds the reason for the agent's exit to a log file, which does not receive standard error.
func (h *Host) logExit(log zerolog.Logger, err error) {
	if err == nil {
		return
	}
	if f := h.Explain(err); f.Code != command.ExitRestart {
		log.WithLevel(zerolog.FatalLevel).Err(f).Str("next", f.Next).Int("code", f.Code).Msg("agent exits")
	}
}

// logWriters returns where the log goes in its configured format, and where it goes as JSON.
func (h *Host) logWriters(d *command.Daemon, cfg config.Log, ring *logs.Ring) (to, asJSON io.Writer, err error) {
	to, asJSON = d.Stderr, ring
	if cfg.File != "" {
		if to, err = d.OpenLog(cfg.File); err != nil {
			return nil, nil, command.Failed("set log.file to a file that the agent's account can write", "open the log: %w",
				hint.ReadOnly(err, filepath.Dir(cfg.File)))
		}
	}
	if h.service != nil {
		// Access records go to the same destination as the log, as they do in systemd's journal.
		d.Stdout, asJSON = to, io.MultiWriter(ring, h.service.Errors)
	}
	return to, asJSON, nil
}
