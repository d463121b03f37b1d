package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"time"

	"github.com/rs/zerolog"
	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/engine/builtin"
	"github.com/ushercluster/usher/agent/node/config"
)

func (p *program) engineCommand() *cli.Command {
	return &cli.Command{
		Name: "engine", Usage: "run only the built-in engine",
		Description: "Runs a small application server for CSV files, so that you can try usher with an engine in a separate process:\n" +
			"  usher engine --documents ./docs &\n  usher agent --engine http://127.0.0.1:8787",
		Flags: []cli.Flag{
			stringFlag("documents", "DIR", "directory of CSV files"),
			withDefault(stringFlag("listen", "HOST:PORT", "address to listen on"), "127.0.0.1:8787"),
			withDefault(stringFlag("name", "NAME", "name shown on the engine's pages"), "builtin"),
			stringFlag("secret-file", "FILE", "file that holds the secret for load and reload calls"),
		},
		Action: p.engineRun,
	}
}

func (p *program) engineRun(c *cli.Context) error {
	if err := exactly(0).check(c); err != nil {
		return err
	}
	if c.String("documents") == "" {
		return usage("add --documents DIR", "the engine needs a directory of CSV files")
	}
	d := p.becomeDaemon()
	p = &d.program
	log, _, err := p.logger(config.Config{Log: config.Log{Level: "info", Format: p.logFormat()}}, p.stderr)
	if err != nil {
		return err
	}
	d.logGaps(log)
	s, err := builtin.New(builtin.Options{
		Dir: c.String("documents"), Name: c.String("name"), SecretFile: c.String("secret-file"), Now: p.now, Log: logs.For(log, "builtin"),
	})
	if err != nil {
		return permanent("check that --documents and --secret-file are readable", "%w", err)
	}
	ctx, cancel := p.untilSignal(c.Context)
	defer cancel()
	return errors.Join(serveEngine(ctx, s, c.String("listen"), log), s.Close())
}

func (p *program) logFormat() string {
	if p.terminal.err {
		return string(logs.Console)
	}
	return string(logs.JSON)
}

const engineStop = 5 * time.Second

// serveEngine serves until ctx ends. There is no write timeout: reloads and WebSockets are long,
// and have their own limits.
func serveEngine(ctx context.Context, h http.Handler, addr string, log zerolog.Logger) error {
	ln, err := (&net.ListenConfig{}).Listen(ctx, "tcp", addr)
	if portBusy(err) {
		return failed("stop the program that is using the port, or choose another address with --listen", "open engine: %w", err)
	}
	if err != nil {
		return permanent("choose another address with --listen", "open engine: %w", err)
	}
	srv := &http.Server{
		Handler: h, ReadHeaderTimeout: 5 * time.Second, IdleTimeout: 2 * time.Minute, MaxHeaderBytes: 64 << 10,
		ErrorLog: logs.Std(log, zerolog.DebugLevel),
	}
	log.Info().Str(logs.Addr, ln.Addr().String()).Msg("engine listens")
	ended := make(chan error, 1)
	go func() { ended <- srv.Serve(ln) }()
	select {
	case err = <-ended:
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
