package ldap

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"net/url"
	"strings"
	"sync/atomic"
	"time"

	wire "github.com/go-ldap/ldap/v3"

	"github.com/ushercluster/usher/agent/auth/account"
)

const (
	connectTime      = 4 * time.Second // for each step until a server has accepted the service account
	responseTime     = 6 * time.Second // for each later request; servers are asked to end a search after five seconds
	totalTime        = 12 * time.Second
	maxResponseBytes = 8 << 20 // bytes from a server in one connection
)

// Config describes a directory.
type Config struct {
	URLs         []string // ldaps://dc1.corp.example, or ldap:// with StartTLS; tried in this order
	BindName     string   // the service account's bind name; "" searches anonymously
	BindPassword string
	Base         string   // base DN for searches; "" uses the directory's default
	Filter       string   // user filter, with {name} for the entered name; "" uses the usual attributes
	NameClaim    string   // attribute with the user's name; "" means sAMAccountName or uid
	Allow        []string // see CheckAllow
	Groups       []string // groups that are named elsewhere, such as in grants; Try checks that they are unambiguous
	CA           string   // CA certificates for the LDAP servers, in PEM; "" uses the system's roots
	Dial         func(ctx context.Context, network, address string) (net.Conn, error)
	Now          func() time.Time
}

// Directory signs users in. It is safe for concurrent use.
type Directory struct {
	cfg   Config
	roots *x509.CertPool

	first   atomic.Int32 // index of the URL that is tried first
	failing atomic.Bool  // the last lookup has failed
	down    atomic.Bool  // Watch has confirmed the failure
	service serviceAccount
}

// New returns a Directory. It does not connect yet.
func New(cfg Config) (*Directory, error) {
	d := &Directory{cfg: cfg}
	for range cfg.URLs {
		d.service.turns = append(d.service.turns, make(chan struct{}, 1))
	}
	if cfg.CA != "" {
		d.roots = x509.NewCertPool()
		if !d.roots.AppendCertsFromPEM([]byte(cfg.CA)) {
			return nil, errors.New("the directory's CA is not a PEM certificate")
		}
	}
	return d, Check(cfg)
}

// Check validates a directory's configuration.
func Check(cfg Config) error {
	var errs []error
	if len(cfg.URLs) == 0 {
		errs = append(errs, errors.New("a directory needs an address, such as ldaps://dc1.corp.example"))
	}
	for _, address := range cfg.URLs {
		if _, err := parse(address); err != nil {
			errs = append(errs, err)
		}
	}
	if cfg.CA != "" && !x509.NewCertPool().AppendCertsFromPEM([]byte(cfg.CA)) {
		errs = append(errs, errors.New("the directory's CA must be a file of PEM certificates"))
	}
	if cfg.Base != "" {
		if _, err := wire.ParseDN(cfg.Base); err != nil {
			errs = append(errs, fmt.Errorf("%.128q is not a distinguished name: use a base DN such as dc=corp,dc=example", cfg.Base))
		}
	}
	if cfg.Filter != "" {
		if _, err := wire.CompileFilter(insert(cfg.Filter, "a")); err != nil || !strings.Contains(cfg.Filter, namePlaceholder) {
			errs = append(errs, fmt.Errorf("%.128q is not a valid user filter: use one such as (mail=%s), "+
				"where %[2]s stands for the name that the user enters", cfg.Filter, namePlaceholder))
		}
	}
	for _, allow := range cfg.Allow {
		errs = append(errs, CheckAllow(allow))
	}
	return errors.Join(errs...)
}

// CheckAllow validates an entry of the allow list: everybody or group:NAME. It rejects domain: entries, because a directory has
// only one domain.
func CheckAllow(text string) error {
	if strings.HasPrefix(text, "domain:") {
		return fmt.Errorf("%.128q is not supported for a directory: use group:NAME, or everybody to allow all accounts", text)
	}
	return account.CheckAllow(text)
}

// server is the parsed URL of an LDAP server.
type server struct {
	text, host, address string
	tls, clear          bool // TLS from the start, or no TLS at all; neither means StartTLS
}

func parse(text string) (server, error) {
	u, err := url.Parse(text)
	if err != nil || u.Scheme != "ldaps" && u.Scheme != "ldap" || u.Hostname() == "" || u.User != nil ||
		strings.Trim(u.Path, "/") != "" || u.RawQuery != "" || u.Fragment != "" {
		return server{}, fmt.Errorf("%.128q is not a valid LDAP URL: use ldaps://dc1.corp.example, "+
			"or ldap:// for a server that supports StartTLS", text)
	}
	a, err := netip.ParseAddr(u.Hostname())
	loopback := u.Hostname() == "localhost" || err == nil && a.IsLoopback()
	port := "389"
	if u.Scheme == "ldaps" {
		port = "636"
	}
	return server{
		text, u.Hostname(), net.JoinHostPort(u.Hostname(), cmp.Or(u.Port(), port)), u.Scheme == "ldaps", u.Scheme == "ldap" && loopback,
	}, nil
}

// withSession runs f in a session with the first server that responds. It describes each step to trace.
func (d *Directory) withSession(ctx context.Context, trace func(string, ...any),
	f func(*session) (*account.User, error),
) (*account.User, error) {
	ctx, cancel := context.WithTimeout(ctx, totalTime)
	defer cancel()
	u, err := d.tryServers(ctx, trace, f)
	d.failing.Store(isUnreachable(err))
	if !isUnreachable(err) {
		d.down.Store(false)
	}
	return u, err
}

// Watch checks the directory if the last lookup has failed. The check involves no user, so that neither what a visitor types nor
// a single broken account causes a Fault. Call it at least once a minute: it also retries a refused service account.
func (d *Directory) Watch(ctx context.Context) {
	if d.failing.Load() {
		_, err := d.withSession(ctx, func(string, ...any) {}, func(s *session) (*account.User, error) { return nil, s.checkBase() })
		d.down.Store(err != nil)
	}
}

// Fault says why users cannot sign in, as a clause that anonymous users may read. It returns "" if no such fault is known.
func (d *Directory) Fault() string {
	if !d.down.Load() {
		return ""
	}
	return "the directory does not respond, or refuses the service account"
}

func isUnreachable(err error) bool {
	e, ok := errors.AsType[*account.Error](err)
	return ok && e.Kind == account.Unreachable
}

// tryServers runs f, and restarts it on the next server whenever one fails at any step. A failed server moves to the end of the
// order even if there is no time left to try another, so that the next lookup skips it.
func (d *Directory) tryServers(ctx context.Context, trace func(string, ...any),
	f func(*session) (*account.User, error),
) (*account.User, error) {
	if err := d.service.refusal(d.cfg.Now()); err != nil {
		return nil, err
	}
	var failed []string
	first, n := int(d.first.Load()), len(d.cfg.URLs)
	// The first server is always tried, so that there is an error to return even if ctx has ended.
	for i := 0; i < n && (i == 0 || ctx.Err() == nil); i++ {
		at, timeout := (first+i)%n, connectTime
		if until, _ := ctx.Deadline(); i < n-1 {
			timeout = min(timeout, time.Until(until)/2)
		}
		s, err := d.connect(ctx, at, timeout, trace)
		if err == nil {
			var u *account.User
			u, err = f(s)
			s.close()
			if !isUnreachable(err) {
				return u, err
			}
		}
		if refused := d.service.refusal(d.cfg.Now()); refused != nil { // Stop, because the other servers would reject the password too.
			return nil, refused
		}
		if !errors.Is(ctx.Err(), context.Canceled) {
			d.first.CompareAndSwap(int32(at), int32((at+1)%n)) //nolint:gosec // the list of servers is short
		}
		trace("%s: %s", d.cfg.URLs[at], explain(err))
		failed = append(failed, d.cfg.URLs[at]+": "+explain(err))
	}
	return nil, account.Fail(account.Unreachable, "none of the directory's servers can be used: %.1024s", strings.Join(failed, "; "))
}

// connect opens a session with one server and binds as the service account. timeout limits each step.
func (d *Directory) connect(ctx context.Context, at int, timeout time.Duration, trace func(string, ...any)) (*session, error) {
	s, err := d.open(ctx, d.cfg.URLs[at], timeout)
	if err != nil {
		return nil, err
	}
	s.trace = trace
	trace("%s responds%s", d.cfg.URLs[at], s.secured)
	if err = s.firstBind(ctx, at, timeout); err == nil {
		err = s.begin()
	}
	if err != nil {
		s.close()
		return nil, err
	}
	s.raw.timeout.Store(int64(responseTime))
	return s, nil
}

// open connects to one server, with TLS unless it is on this machine.
func (d *Directory) open(ctx context.Context, address string, timeout time.Duration) (*session, error) {
	to, err := parse(address)
	if err != nil {
		return nil, err
	}
	dialCtx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	nc, err := d.cfg.Dial(dialCtx, "tcp", to.address)
	if err != nil {
		return nil, err
	}
	raw := &limited{Conn: nc, left: maxResponseBytes}
	raw.timeout.Store(int64(timeout))
	nc = raw
	config := &tls.Config{ServerName: to.host, RootCAs: d.roots, MinVersion: tls.VersionTLS12, Time: d.cfg.Now}
	if to.tls {
		c := tls.Client(nc, config)
		if err := c.HandshakeContext(dialCtx); err != nil {
			_ = raw.Close()
			return nil, fmt.Errorf("no TLS: %w", err)
		}
		nc = c
	}
	s := &session{d: d, raw: raw, conn: wire.NewConn(nc, to.tls), secured: " over TLS"}
	s.stop = context.AfterFunc(ctx, func() { _ = raw.Close() })
	s.conn.Start()
	switch {
	case to.clear:
		s.secured = " without TLS, on this machine"
	case !to.tls:
		if err := s.conn.StartTLS(config); err != nil {
			s.close()
			return nil, fmt.Errorf("StartTLS failed, and passwords are never sent unencrypted: %w", err)
		}
		s.secured = " over StartTLS"
	}
	return s, nil
}

// limited ends a connection whose server sends too much, or takes too long to respond.
type limited struct {
	net.Conn
	left    int
	timeout atomic.Int64 // how long the server may take to respond to a request, as a time.Duration
}

func (l *limited) Write(p []byte) (int, error) {
	// Ignore the error: if the connection does not support deadlines, the context still ends it.
	_ = l.SetDeadline(time.Now().Add(time.Duration(l.timeout.Load())))
	return l.Conn.Write(p)
}

var errTooMuch = errors.New("the directory sent more than 8 MiB")

func (l *limited) Read(p []byte) (int, error) {
	if l.left <= 0 {
		_ = l.Close() // Close now, because a TLS shutdown could block.
		return 0, errTooMuch
	}
	n, err := l.Conn.Read(p[:min(len(p), l.left)])
	l.left -= n
	return n, err
}
