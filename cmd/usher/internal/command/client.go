package command

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/ipc"
	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/agent/node/datadir"
	"github.com/ushercluster/usher/agent/node/pki"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
)

// connect returns a client for the admin API. If the user gave neither an address nor a token, it prefers the saved login to the
// local agent.
func (p *Program) connect(ctx context.Context, c *cli.Context) (*api.Client, error) {
	if p.Address(c) == "" && !p.HasToken(c) {
		switch l, err := p.SavedLogin(); {
		case err != nil:
			return nil, err
		case l != nil && l.IsValid(p.Now()):
			return p.client(ctx, c, l.Address, false)
		case l != nil: // Do not fall back to the local agent: it may belong to another cluster, or grant more rights.
			return nil, NewFailure(
				ExitDenied, fmt.Errorf("your login at %s has expired", output.Printable(l.Address)),
				"usher login "+output.Printable(l.Address)+", or usher logout to use the agent on this machine",
			)
		}
	}
	return p.connectLocal(ctx, c)
}

// connectLocal is like connect, but never takes the address from a saved login. It is for commands that act on this machine.
func (p *Program) connectLocal(ctx context.Context, c *cli.Context) (*api.Client, error) {
	if address := p.Address(c); address != "" {
		return p.client(ctx, c, address, false)
	}
	if address := p.devAddress(ctx, c); address != "" {
		return p.client(ctx, c, address, false)
	}
	return p.client(ctx, c, p.localAddress(c), true)
}

// client returns a client for address. local reports that the address is the local agent's, and was not given by the user.
func (p *Program) client(ctx context.Context, c *cli.Context, address string, local bool) (*api.Client, error) {
	token, err := p.Token(ctx, c, local)
	if err != nil {
		return nil, err
	}
	// The saved login's token is sent only to the address that it was issued for.
	if token == "" && !local && !IsSocket(address) {
		if l, err := p.validLogin(); err != nil {
			return nil, err
		} else if l != nil && strings.EqualFold(l.Address, strings.TrimSuffix(address, "/")) {
			token = l.Token
		}
	}
	root, err := p.SavedRoot(address)
	if err != nil {
		return nil, err
	}
	client, err := p.NewClient(address, token, root)
	if err != nil {
		return nil, NewFailure(ExitUsage, err, "set --address or USHER_ADDRESS to unix:/path, http://host:port or https://host:port")
	}
	return client, nil
}

// Address returns the value of --address or USHER_ADDRESS, or "" if neither is set.
func (p *Program) Address(c *cli.Context) string {
	if a := c.String("address"); a != "" {
		return a
	}
	a, _ := p.Env("USHER_ADDRESS")
	return a
}

// localAddress returns the address of the local agent's admin API: its Unix socket if that exists, and otherwise its TCP address.
func (p *Program) localAddress(c *cli.Context) string {
	cfg := p.LocalConfig(c)
	system := p.systemSocket
	if path := findSocket(cfg.API.Socket, ipc.Path(cfg.DataDir, datadir.Socket), system); path != "" {
		return ipc.Address(path)
	}
	if errors.Is(ipc.Find(system), fs.ErrPermission) && !p.HasToken(c) {
		// Return the inaccessible socket anyway: its permission error suggests sudo, whereas TCP would ask for a token.
		return ipc.Address(system)
	}
	if address := listenAddress(cfg); address != "" {
		return address
	}
	return "http://" + net.JoinHostPort("127.0.0.1", config.DefaultAPIPort)
}

// findSocket returns the first path that is a socket, or "" if none is.
func findSocket(paths ...string) string {
	for _, path := range paths {
		if ipc.Find(path) == nil {
			return path
		}
	}
	return ""
}

// HasToken reports whether the caller gave a token.
func (p *Program) HasToken(c *cli.Context) bool {
	value, _ := p.Env("USHER_TOKEN")
	return value != "" || c.String("token-file") != ""
}

// listenAddress returns the URL of the admin API that cfg configures, or "" if the API does not listen on TCP.
func listenAddress(cfg config.Config) string {
	address := cfg.API.Listen
	if strings.HasPrefix(address, ":") { // The API listens on all interfaces, and a URL needs a host.
		address = "127.0.0.1" + address
	}

	switch {
	case address == "":
		return ""
	case cfg.API.HasTLS():
		return "https://" + address
	}
	return "http://" + address
}

// Token returns the caller's API token, or "" if there is none (a socket needs none). It falls back to the admin token in the data
// directory only if local is true, meaning that the request goes to the local agent: that token must not be sent anywhere else unless
// its owner asks for it.
func (p *Program) Token(ctx context.Context, c *cli.Context, local bool) (string, error) {
	value, _ := p.Env("USHER_TOKEN")
	where := "USHER_TOKEN"
	switch file := c.String("token-file"); file {
	case "":
	case "-":
		where = "standard input"
	default:
		where = file
	}
	text, err := pki.ReadSecret(c.String("token-file"), value, p.StdinReader(ctx))
	if errors.Is(err, pki.ErrNoSecret) {
		if !local {
			return "", nil
		}
		where = filepath.Join(p.LocalConfig(c).DataDir, datadir.AdminToken)
		text, err = pki.ReadSecret(where, "", nil)
		if err != nil {
			return "", nil // the admin token file is missing or unreadable, so continue without a token
		}
	}
	if err != nil {
		return "", NewFailure(ExitDenied, fmt.Errorf("API token: %w", err),
			"pass a file that contains an API token with --token-file, or set USHER_TOKEN")
	}
	if _, err := pki.ParseAPIToken(text); err != nil {
		return "", NewFailure(ExitDenied, fmt.Errorf("API token in %s: %w", where, err),
			"copy the token again, or create one on a node with usher token create")
	}
	return text, nil
}

// Action adapts a command that uses the admin API to the flag library. It checks the number of arguments, connects, and calls do
// with a context that an interrupt cancels.
func (p *Program) Action(want Arity, do func(*Call) error) cli.ActionFunc {
	return p.actionWith(p.connect, want, do)
}

// LocalAction is like Action, but does not connect to the cluster of a saved login. It is for commands that act on this machine.
func (p *Program) LocalAction(want Arity, do func(*Call) error) cli.ActionFunc {
	return p.actionWith(p.connectLocal, want, do)
}

// PlainAction adapts a command that checks its own arguments and needs no client for the admin API.
func (p *Program) PlainAction(do func(*Program, *cli.Context) error) cli.ActionFunc {
	return func(c *cli.Context) error { return do(p, c) }
}

func (p *Program) actionWith(connect func(context.Context, *cli.Context) (*api.Client, error), want Arity,
	do func(*Call) error,
) cli.ActionFunc {
	return func(c *cli.Context) error {
		if err := want.Check(c); err != nil {
			return err
		}
		ctx, cancel := p.UntilSignal(c.Context)
		defer cancel()
		client, err := connect(ctx, c)
		if err != nil {
			return err
		}
		defer client.Close()
		call := &Call{Program: p, CLI: c, API: client, Ctx: ctx}
		if isReading(c) {
			err = call.read(do)
		} else {
			err = do(call)
		}
		call.Ctx = context.WithoutCancel(ctx) // An interrupted command cleans up too, within --timeout.
		for _, undo := range call.Undo {
			undo()
		}
		if IsCode(err, api.CodeUnauthenticated) && !p.HasToken(c) {
			// The API advises a token from a node, where an author has no account.
			if l, _ := p.SavedLogin(); l != nil && l.Address == client.Address() && strings.HasPrefix(l.Token, api.LoginPrefix) {
				return NewFailure(ExitDenied, fmt.Errorf("your login at %s is no longer valid", output.Printable(l.Address)), "usher login")
			}
		}
		return ExplainConnection(err, client.Address())
	}
}

// Call holds the state of one running command that uses the admin API.
type Call struct {
	*Program
	CLI *cli.Context
	API *api.Client
	Ctx context.Context // canceled by an interrupt

	// Undo reverts the preparations for a change when the command ends. The command clears it once the change is stored.
	Undo []func()

	missing *atomic.Pointer[[]api.Ref] // the nodes that the last incomplete list has omitted; nil unless the command only reads

	confirmed api.Consent // not empty if the command has asked itself; see Confirmed
}

// Reconnect looks for the local agent again, whose socket may have appeared since. It keeps the client if that fails.
func (c *Call) Reconnect() {
	if c.Address(c.CLI) != "" {
		return
	}
	if client, err := c.connect(c.Ctx, c.CLI); err == nil {
		c.API.Close()
		c.API = client
	}
}

// Request makes one API request, limited by --timeout. If that is a change, it is guarded, so f may be called again; see Guarded.
func (c *Call) Request[T any](f func(context.Context) (T, error)) (T, error) {
	out, err := c.Guarded(func(ctx context.Context) (T, error) {
		ctx, cancel := context.WithTimeout(ctx, c.CLI.Duration("timeout"))
		defer cancel()
		return f(ctx)
	})
	if l, ok := any(out).(interface{ Omitted() []api.Ref }); ok && c.missing != nil && len(l.Omitted()) > 0 {
		c.missing.Store(new(l.Omitted()))
	}
	return out, err
}

// Do makes one API request that has no result, limited by --timeout.
func (c *Call) Do(f func(context.Context) error) error {
	_, err := c.Request(func(ctx context.Context) (struct{}, error) { return struct{}{}, f(ctx) })
	return err
}

// Invoke calls a client method that has no arguments, limited by --timeout.
func (c *Call) Invoke[T any](method func(context.Context, ...api.Option) (T, error), opts ...api.Option) (T, error) {
	return c.Request(func(ctx context.Context) (T, error) { return method(ctx, opts...) })
}

// InvokeWith calls a client method that has one argument, limited by --timeout.
func (c *Call) InvokeWith[A, T any](method func(context.Context, A, ...api.Option) (T, error), arg A, opts ...api.Option) (T, error) {
	return c.Request(func(ctx context.Context) (T, error) { return method(ctx, arg, opts...) })
}

// UntilSignal derives a context that the first signal cancels.
func (p *Program) UntilSignal(parent context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(parent)
	done := make(chan struct{})
	go func() {
		defer close(done)
		select {
		case <-p.Signals:
			cancel()
		case <-ctx.Done():
		}
	}()
	return ctx, func() {
		cancel()
		<-done
	}
}

// Lister is a client method that lists a collection.
type Lister[T any] func(context.Context, ...api.Option) (api.List[T], error)

// ListAll fetches all pages of a collection, each within --timeout. Items is never nil, so that an empty collection is [] in JSON.
func (c *Call) ListAll[T any](list Lister[T]) (api.List[T], error) {
	l, err := api.All(c.Ctx, func(_ context.Context, opts ...api.Option) (api.List[T], error) { return c.Invoke(list, opts...) })
	if l.Items == nil {
		l.Items = []T{}
	}
	return l, err
}

// WithFilter turns a list method with a filter into a lister.
func WithFilter[F, T any](list func(context.Context, F, ...api.Option) (api.List[T], error), f F) Lister[T] {
	return func(ctx context.Context, opts ...api.Option) (api.List[T], error) { return list(ctx, f, opts...) }
}

// WithOption returns a lister that adds o to every request.
func WithOption[T any](list Lister[T], o api.Option) Lister[T] {
	return func(ctx context.Context, opts ...api.Option) (api.List[T], error) {
		return list(ctx, append(opts[:len(opts):len(opts)], o)...)
	}
}

// NewestItems fetches the first n items of a list that is sorted newest first.
func (c *Call) NewestItems[T any](n int, list Lister[T]) (api.List[T], error) {
	return c.Request(func(ctx context.Context) (api.List[T], error) {
		l, err := list(ctx, api.Page(n, ""))
		if l.Items == nil {
			l.Items = []T{}
		}
		return l, err
	})
}

// PollUntil calls check at the polling interval until it returns true or an error, or the command is interrupted.
func (c *Call) PollUntil(check func(*Progress) (over bool, err error)) error {
	g := c.NewProgress()
	defer g.Done()
	t := time.NewTicker(c.Poll)
	defer t.Stop()
	for {
		over, err := check(g)
		if over || err != nil {
			return err
		}
		select {
		case <-t.C:
		case <-c.Ctx.Done():
			return c.Ctx.Err()
		}
	}
}

// ExplainInterrupt returns err, unless it is a cancellation. In that case it returns an error that tells the user that the
// operation continues in the cluster.
func ExplainInterrupt(err error, continues, next string) error {
	if errors.Is(err, context.Canceled) {
		return NewFailure(ExitFailed, errors.New("interrupted: "+continues), next)
	}
	return err
}

// IsSocket reports whether an API address refers to a Unix socket or a named pipe.
func IsSocket(address string) bool { return strings.HasPrefix(address, "unix:") || ipc.IsPipe(address) }

// ConnectTo connects to the agent that cfg configures, unless the user gave an address.
func (p *Program) ConnectTo(ctx context.Context, c *cli.Context, cfg config.Config) (*api.Client, error) {
	if p.Address(c) != "" {
		return p.connectLocal(ctx, c)
	}
	if address := p.devAddress(ctx, c); address != "" {
		return p.client(ctx, c, address, false)
	}
	if path := findSocket(cfg.API.Socket, ipc.Path(cfg.DataDir, datadir.Socket)); path != "" {
		return p.client(ctx, c, ipc.Address(path), true)
	}
	if address := listenAddress(cfg); address != "" {
		return p.client(ctx, c, address, true)
	}
	return p.connectLocal(ctx, c)
}

// IsCode reports whether err is an API error with the given code.
func IsCode(err error, code api.Code) bool {
	p, ok := errors.AsType[*api.Problem](err)
	return ok && p.Code == code
}

// Arg returns positional argument n, counted from 0, or "" if there is none.
func (c *Call) Arg(n int) string { return c.CLI.Args().Get(n) }

// AllowStale returns a lister that reads the node's local state, so that it also works without a quorum.
func AllowStale[T any](list Lister[T]) Lister[T] { return WithOption(list, api.Stale()) }

// WithSearch applies --search, --sort and --state to a lister. Unset flags add nothing to the request.
func (c *Call) WithSearch[T any](list Lister[T]) Lister[T] {
	return func(ctx context.Context, opts ...api.Option) (api.List[T], error) {
		return list(ctx, append(opts[:len(opts):len(opts)], api.Search(c.CLI.String("search")), api.Sort(c.CLI.String("sort")),
			api.InState(c.CLI.String("state")))...)
	}
}

// Login holds the address and the token that usher login saves for later commands.
type Login struct {
	Address string    `json:"address"`
	Token   string    `json:"token"`
	Expires time.Time `json:"expires"` // zero for an API token that never expires
}

// IsValid reports whether the login has not expired yet.
func (l *Login) IsValid(now time.Time) bool { return l.Expires.IsZero() || now.Before(l.Expires) }

// LoginFile returns the path of this user's saved login, or "" if the user has no configuration directory.
func (p *Program) LoginFile() string {
	if p.ConfigDir == "" {
		return ""
	}
	return filepath.Join(p.ConfigDir, "usher", "login.json")
}

// SavedLogin returns this user's saved login, even if it has expired, or nil if there is none.
func (p *Program) SavedLogin() (*Login, error) {
	b, err := os.ReadFile(p.LoginFile())
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	l := &Login{}
	if err == nil {
		err = json.Unmarshal(b, l)
	}
	if err != nil {
		return nil, Failed("remove the file, or make it readable", "read login in %s: %w", p.LoginFile(), err)
	}
	return l, nil
}

// validLogin returns this user's saved login, or nil if there is none or it has expired.
func (p *Program) validLogin() (*Login, error) {
	l, err := p.SavedLogin()
	if err != nil || l == nil || !l.IsValid(p.Now()) {
		return nil, err
	}
	return l, nil
}
