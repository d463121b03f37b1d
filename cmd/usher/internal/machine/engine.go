package machine

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"net/http"
	"os"
	"sync/atomic"
	"time"

	"github.com/rs/zerolog"
	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/engine/apps"
	"github.com/ushercluster/usher/agent/engine/builtin"
	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/cmd/usher/internal/applications"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/demo"
	"github.com/ushercluster/usher/cmd/usher/internal/platform"
)

const (
	appsListen = "127.0.0.1:3900"
	appsConfig = "/etc/usher-apps.yaml"
)

func engineCommand(p *command.Program) *cli.Command {
	inDemo := command.StringFlag("demo", "DIR", "run as part of the demo in DIR, and stop when the demo ends")
	inDemo.Hidden = true
	return &cli.Command{
		Name: "engine", Usage: "list the engines, or run a folder of apps or the built-in engine",
		Subcommands: []*cli.Command{applications.EngineListCommand(p)},
		Description: "With --apps, runs the Shiny and Streamlit apps in the folders of a directory on demand, and listens on " + appsListen +
			" by default; see docs/serve/apps.md. " +
			"With --documents, runs a small application server for CSV files, so that you can try usher " +
			"with an engine in a separate process:\n" +
			"  usher engine --documents ./docs &\n  usher agent --engine http://127.0.0.1:8787",
		Flags: []cli.Flag{
			command.StringFlag("apps", "DIR", "directory with one folder for each app"),
			command.StringFlag("apps-config", "FILE", "this node's kinds of apps and environments (default: "+appsConfig+", if it exists)"),
			command.StringFlag("state-dir", "DIR", "where to keep the copies of the apps (default: a temporary directory)"),
			command.StringFlag("documents", "DIR", "directory of CSV files"),
			command.WithDefault(command.StringFlag("listen", "HOST:PORT", "address to listen on"), "127.0.0.1:8787"),
			command.WithDefault(command.StringFlag("name", "NAME", "name shown on the engine's pages"), "builtin"),
			command.StringFlag("secret-file", "FILE", "file that holds the secret for load and reload calls"),
			inDemo,
		},
		Action: p.PlainAction(engineRun),
	}
}

func engineRun(p *command.Program, c *cli.Context) error {
	if err := command.Exactly(0).Check(c); err != nil {
		return err
	}
	open, addr := openBuiltin, c.String("listen")
	switch {
	case (c.String("apps") == "") == (c.String("documents") == ""):
		return command.Usage("give either --apps DIR or --documents DIR", "the engine needs one directory, of apps or of CSV files")
	case c.String("apps") != "":
		if open = openApps; !c.IsSet("listen") {
			addr = appsListen
		}
	case c.IsSet("apps-config") || c.IsSet("state-dir"):
		return command.Usage("omit these flags", "--apps-config and --state-dir work only with --apps")
	}
	d := p.BecomeDaemon()
	p = &d.Program
	log, _, err := newLogger(p, config.Config{Log: config.Log{Level: "info", Format: logFormat(p)}}, p.Stderr)
	if err != nil {
		return err
	}
	d.LogGaps(log)
	ctx, cancel := p.UntilSignal(c.Context)
	defer cancel()
	guard, err := demo.ConnectGuard(p, c.String("demo"))
	if err != nil {
		return err
	}
	defer guard.Close()
	ctx, stop := guard.Context(ctx)
	defer stop()
	// Listen first, so that an engine that is started twice does not touch the files of the running one.
	ln, err := (&net.ListenConfig{}).Listen(ctx, "tcp", addr)
	if platform.PortBusy(err) {
		return command.Failed("stop the program that is using the port, or choose another address with --listen", "open engine: %w", err)
	}
	if err != nil {
		return command.Permanent("choose another address with --listen", "open engine: %w", err)
	}
	defer ln.Close()
	var exit func()
	var restarts atomic.Bool
	if underSystemd(p) {
		exit = func() {
			restarts.Store(true)
			cancel()
		}
	}
	s, err := open(p, c, ln, log, exit)
	if err != nil {
		return err
	}
	if err = errors.Join(serveEngine(ctx, s, ln, log), s.Close()); err == nil && restarts.Load() {
		return plannedRestart()
	}
	return err
}

type engineServer interface {
	http.Handler
	io.Closer
}

func openBuiltin(p *command.Program, c *cli.Context, _ net.Listener, log zerolog.Logger, _ func()) (engineServer, error) {
	s, err := builtin.New(builtin.Options{
		Dir: c.String("documents"), Name: c.String("name"), SecretFile: c.String("secret-file"), Now: p.Now, Log: logs.For(log, "builtin"),
	})
	if err != nil {
		return nil, command.Permanent("check that --documents and --secret-file are readable", "%w", err)
	}
	return s, nil
}

func readAppsConfig(c *cli.Context) (*apps.Config, error) {
	cfg, err := apps.ReadConfig(cmp.Or(c.String("apps-config"), appsConfig))
	if errors.Is(err, fs.ErrNotExist) && c.String("apps-config") == "" {
		return apps.ParseConfig(nil)
	}
	return cfg, err
}

func openApps(p *command.Program, c *cli.Context, ln net.Listener, log zerolog.Logger, exit func()) (engineServer, error) {
	cfg, err := readAppsConfig(c)
	if err != nil {
		return nil, command.Permanent("correct the file; docs/reference/apps.md#the-nodes-file describes it", "%w", err)
	}
	platform.ShareUmask() // Apps inherit it, and R applies it to the files that it copies, which the agent must be able to read.
	s, err := apps.Open(apps.Options{
		Dir: c.String("apps"), StateDir: c.String("state-dir"), SecretFile: c.String("secret-file"), Config: cfg, Environ: os.Environ(),
		Port: ln.Addr().(*net.TCPAddr).Port, Log: logs.For(log, "apps"), Version: p.Build.Version, Exit: exit,
		InDemo: c.String("demo") != "", // The command has failed unless that demo is running.
		CheckConfig: func() error {
			_, err := readAppsConfig(c)
			return err
		},
	})
	if err != nil {
		return nil, command.Permanent("check --apps, --state-dir and --secret-file", "%w", err)
	}
	return s, nil
}

func logFormat(p *command.Program) string {
	if p.Terminal.Err {
		return string(logs.Console)
	}
	return string(logs.JSON)
}

const engineStop = 5 * time.Second

// serveEngine serves until ctx ends. There is no write timeout: reloads and WebSockets are long,
// and have their own limits.
func serveEngine(ctx context.Context, h http.Handler, ln net.Listener, log zerolog.Logger) error {
	srv := &http.Server{
		Handler: h, ReadHeaderTimeout: 5 * time.Second, IdleTimeout: 2 * time.Minute, MaxHeaderBytes: 64 << 10,
		ErrorLog: logs.Std(log, zerolog.DebugLevel),
	}
	log.Info().Str(logs.Addr, ln.Addr().String()).Msg("engine listens")
	ended := make(chan error, 1)
	go func() { ended <- srv.Serve(ln) }()
	select {
	case err := <-ended:
		return fmt.Errorf("serve engine: %w", err)
	case <-ctx.Done():
	}
	stop, cancel := context.WithTimeout(context.WithoutCancel(ctx), engineStop)
	defer cancel()
	if err := srv.Shutdown(stop); err != nil {
		_ = srv.Close() // cuts off the remaining requests
	}
	<-ended //nolint:errcheck // handled above
	return nil
}
