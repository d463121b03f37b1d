package main

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/agent/node/datadir"
	"github.com/ushercluster/usher/agent/node/pki"
)

// connect returns a client for the admin API. If the user gave neither an address nor a token, it prefers the saved login to the
// local agent.
func (p *program) connect(ctx context.Context, c *cli.Context) (*api.Client, error) {
	if p.address(c) == "" && !p.hasToken(c) {
		switch l, err := p.savedLogin(); {
		case err != nil:
			return nil, err
		case l != nil && l.isValid(p.now()):
			return p.client(ctx, c, l.Address, false)
		case l != nil: // Do not fall back to the local agent: it may belong to another cluster, or grant more rights.
			return nil, newFailure(
				exitDenied, fmt.Errorf("your login at %s has expired", printable(l.Address)),
				"usher login "+printable(l.Address)+", or usher logout to use the agent on this machine",
			)
		}
	}
	return p.connectLocal(ctx, c)
}

// connectLocal is like connect, but never takes the address from a saved login. It is for commands that act on this machine.
func (p *program) connectLocal(ctx context.Context, c *cli.Context) (*api.Client, error) {
	if address := p.address(c); address != "" {
		return p.client(ctx, c, address, false)
	}
	return p.client(ctx, c, p.localAddress(c), true)
}

// client returns a client for address. local reports that the address is the local agent's, and was not given by the user.
func (p *program) client(ctx context.Context, c *cli.Context, address string, local bool) (*api.Client, error) {
	token, err := p.token(ctx, c, local)
	if err != nil {
		return nil, err
	}
	if token == "" && !local && !isSocket(address) {
		if l, err := p.validLogin(); err != nil {
			return nil, err
		} else if l != nil && l.Address == strings.TrimSuffix(address, "/") {
			token = l.Token
		}
	}
	client, err := api.NewClient(api.ClientConfig{Address: address, Token: token, UserAgent: "usher/" + p.build.Version})
	if err != nil {
		return nil, newFailure(exitUsage, err, "set --address or USHER_ADDRESS to unix:/path, http://host:port or https://host:port")
	}
	return client, nil
}

// address returns the value of --address or USHER_ADDRESS, or "" if neither is set.
func (p *program) address(c *cli.Context) string {
	if a := c.String("address"); a != "" {
		return a
	}
	a, _ := p.env("USHER_ADDRESS")
	return a
}

// localAddress returns the address of the local agent's admin API: its Unix socket if that exists, and otherwise its TCP address.
func (p *program) localAddress(c *cli.Context) string {
	cfg := p.localConfig(c)
	system := p.systemSocket
	if path := findSocket(cfg.API.Socket, filepath.Join(cfg.DataDir, datadir.Socket), system); path != "" {
		return "unix:" + path
	}
	if _, err := os.Stat(system); errors.Is(err, fs.ErrPermission) && !p.hasToken(c) {
		return "unix:" + system // the permission error suggests sudo, whereas TCP would ask for a token
	}
	if address := listenAddress(cfg); address != "" {
		return address
	}
	return "http://" + net.JoinHostPort("127.0.0.1", config.DefaultAPIPort)
}

// findSocket returns the first path that is a socket, or "" if none is.
func findSocket(paths ...string) string {
	for _, path := range paths {
		if info, err := os.Stat(path); err == nil && info.Mode()&os.ModeSocket != 0 {
			return path
		}
	}
	return ""
}

// hasToken reports whether the caller gave a token.
func (p *program) hasToken(c *cli.Context) bool {
	value, _ := p.env("USHER_TOKEN")
	return value != "" || c.String("token-file") != ""
}

// listenAddress returns the URL of the admin API that cfg configures, or "" if the API does not listen on TCP.
func listenAddress(cfg config.Config) string {
	switch {
	case cfg.API.Listen == "":
		return ""
	case cfg.API.TLSCert != "":
		return "https://" + cfg.API.Listen
	}
	return "http://" + cfg.API.Listen
}

// token returns the caller's API token, or "" if there is none (a socket needs none). It falls back to the admin token in the data
// directory only if local is true, meaning that the request goes to the local agent: that token must not be sent anywhere else unless
// its owner asks for it.
func (p *program) token(ctx context.Context, c *cli.Context, local bool) (string, error) {
	value, _ := p.env("USHER_TOKEN")
	where := "USHER_TOKEN"
	switch file := c.String("token-file"); file {
	case "":
	case "-":
		where = "standard input"
	default:
		where = file
	}
	text, err := pki.ReadSecret(c.String("token-file"), value, p.stdinReader(ctx))
	if errors.Is(err, pki.ErrNoSecret) {
		if !local {
			return "", nil
		}
		where = filepath.Join(p.localConfig(c).DataDir, datadir.AdminToken)
		text, err = pki.ReadSecret(where, "", nil)
		if err != nil {
			return "", nil // missing or not readable
		}
	}
	if err != nil {
		return "", newFailure(exitDenied, fmt.Errorf("API token: %w", err), "pass a file that contains an API token with --token-file, or set USHER_TOKEN")
	}
	if _, err := pki.ParseAPIToken(text); err != nil {
		return "", newFailure(exitDenied, fmt.Errorf("API token in %s: %w", where, err), "copy the token again, or create one on a node with usher token create")
	}
	return text, nil
}

// action adapts a command that uses the admin API to the flag library. It checks the number of arguments, connects, and calls do
// with a context that an interrupt cancels.
func (p *program) action(want arity, do func(*call) error) cli.ActionFunc {
	return p.actionWith(p.connect, want, do)
}

// localAction is like action, but does not connect to the cluster of a saved login. It is for commands that act on this machine.
func (p *program) localAction(want arity, do func(*call) error) cli.ActionFunc {
	return p.actionWith(p.connectLocal, want, do)
}

func (p *program) actionWith(connect func(context.Context, *cli.Context) (*api.Client, error), want arity, do func(*call) error) cli.ActionFunc {
	return func(c *cli.Context) error {
		if err := want.check(c); err != nil {
			return err
		}
		ctx, cancel := p.untilSignal(c.Context)
		defer cancel()
		client, err := connect(ctx, c)
		if err != nil {
			return err
		}
		defer client.Close()
		return do(&call{program: p, cli: c, api: client, ctx: ctx})
	}
}

// call holds the state of one running command that uses the admin API.
type call struct {
	*program
	cli *cli.Context
	api *api.Client
	ctx context.Context // canceled by an interrupt
}

// withTimeout derives a context that expires after --timeout.
func (c *call) withTimeout() (context.Context, context.CancelFunc) {
	return context.WithTimeout(c.ctx, c.cli.Duration("timeout"))
}

// callAPI makes one API request, limited by --timeout.
func callAPI[T any](c *call, f func(context.Context) (T, error)) (T, error) {
	ctx, cancel := c.withTimeout()
	defer cancel()
	return f(ctx)
}

// invoke calls a client method that has no arguments, limited by --timeout.
func invoke[T any](c *call, method func(context.Context, ...api.Option) (T, error), opts ...api.Option) (T, error) {
	return callAPI(c, func(ctx context.Context) (T, error) { return method(ctx, opts...) })
}

// invokeWith calls a client method that has one argument, limited by --timeout.
func invokeWith[A, T any](c *call, method func(context.Context, A, ...api.Option) (T, error), arg A, opts ...api.Option) (T, error) {
	return callAPI(c, func(ctx context.Context) (T, error) { return method(ctx, arg, opts...) })
}

// untilSignal derives a context that the first signal cancels.
func (p *program) untilSignal(parent context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(parent)
	done := make(chan struct{})
	go func() {
		defer close(done)
		select {
		case <-p.signals:
			cancel()
		case <-ctx.Done():
		}
	}()
	return ctx, func() {
		cancel()
		<-done
	}
}

// lister is a client method that lists a collection.
type lister[T any] func(context.Context, ...api.Option) (api.List[T], error)

// listAll fetches all pages of a collection. Items is never nil, so that an empty collection is [] in JSON.
func listAll[T any](c *call, list lister[T]) (api.List[T], error) {
	return callAPI(c, func(ctx context.Context) (api.List[T], error) {
		l, err := api.All(ctx, list)
		if l.Items == nil {
			l.Items = []T{}
		}
		return l, err
	})
}

// withFilter turns a list method with a filter into a lister.
func withFilter[F, T any](list func(context.Context, F, ...api.Option) (api.List[T], error), f F) lister[T] {
	return func(ctx context.Context, opts ...api.Option) (api.List[T], error) { return list(ctx, f, opts...) }
}

// withOption returns a lister that adds o to every request.
func withOption[T any](list lister[T], o api.Option) lister[T] {
	return func(ctx context.Context, opts ...api.Option) (api.List[T], error) {
		return list(ctx, append(opts[:len(opts):len(opts)], o)...)
	}
}

// newestItems fetches the first n items of a list that is sorted newest first.
func newestItems[T any](c *call, n int, list lister[T]) (api.List[T], error) {
	return callAPI(c, func(ctx context.Context) (api.List[T], error) {
		l, err := list(ctx, api.Page(n, ""))
		if l.Items == nil {
			l.Items = []T{}
		}
		return l, err
	})
}

// pollUntil calls check at the polling interval until it returns true or an error, or the command is interrupted.
func (c *call) pollUntil(check func(*progress) (over bool, err error)) error {
	g := c.newProgress()
	defer g.done()
	t := time.NewTicker(c.poll)
	defer t.Stop()
	for {
		over, err := check(g)
		if over || err != nil {
			return err
		}
		select {
		case <-t.C:
		case <-c.ctx.Done():
			return c.ctx.Err()
		}
	}
}

// explainInterrupt returns err, unless it is a cancellation. In that case it returns an error that tells the user that the
// operation continues in the cluster.
func explainInterrupt(err error, continues, next string) error {
	if errors.Is(err, context.Canceled) {
		return newFailure(exitFailed, errors.New("interrupted: "+continues), next)
	}
	return err
}

func isSocket(address string) bool { return strings.HasPrefix(address, "unix:") }

// connectTo connects to the agent that cfg configures, unless the user gave an address.
func (p *program) connectTo(ctx context.Context, c *cli.Context, cfg config.Config) (*api.Client, error) {
	if p.address(c) != "" {
		return p.connectLocal(ctx, c)
	}
	if path := findSocket(cfg.API.Socket, filepath.Join(cfg.DataDir, datadir.Socket)); path != "" {
		return p.client(ctx, c, "unix:"+path, true)
	}
	if address := listenAddress(cfg); address != "" {
		return p.client(ctx, c, address, true)
	}
	return p.connectLocal(ctx, c)
}

// isCode reports whether err is an API error with the given code.
func isCode(err error, code api.Code) bool {
	var p *api.Problem
	return errors.As(err, &p) && p.Code == code
}

func (c *call) arg(n int) string { return c.cli.Args().Get(n) }
