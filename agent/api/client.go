package api

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"mime"
	"net"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/ushercluster/usher/agent/base/ipc"
)

// Limits on the duration of a client's calls and the size of responses.
const (
	// CallTimeout limits a call whose context has no deadline. The wait time of WaitIndex is added to it.
	CallTimeout = 30 * time.Second

	// MaxAnswer is the maximum number of bytes that are read from a response.
	MaxAnswer = 64 << 20

	maxError    = 64 << 10
	dialTimeout = 9 * time.Second
)

// ErrUnreachable means that no admin API responded at the address. The request may or may not have arrived. The wrapping error has
// the details.
var ErrUnreachable = errors.New("no response from the admin API")

// ClientConfig holds the address and the credentials of a Client.
type ClientConfig struct {
	// Address is "unix:/path/to/socket", "http(s)://host:port" or, on Windows, `\\.\pipe\name`.
	Address string
	// Token is an API token; on a socket it may be empty.
	Token string
	// TLS configures HTTPS connections. If it is nil, the system's root certificates are trusted.
	TLS *tls.Config
	// Dial opens connections, with the network "unix" or "tcp". A named pipe counts as "unix". It may be nil.
	Dial func(ctx context.Context, network, addr string) (net.Conn, error)
	// Proxy is as in http.Transport. If it returns a proxy, Dial is not used for that connection. It may be nil.
	Proxy func(*http.Request) (*url.URL, error)
	// Transport, if set, is used instead of Dial. It is meant for callers inside the agent's own process.
	Transport http.RoundTripper
	// UserAgent identifies the program. The default is "usher".
	UserAgent string
	// Announce, if set, is called with a warning before a change that ends open pages is made; see HeaderAnnounce.
	Announce func(warning string)
	// Warn, if set, is called with each of Meta.Cautions after a change or a preview.
	Warn func(Caution)
}

// Client calls the admin API. It is safe for concurrent use. Errors are a
// *Problem when the API refused, or wrap ErrUnreachable.
type Client struct {
	base  string // scheme://host
	where string // the configured address, for error messages
	token string
	agent string
	http  *http.Client

	// These are pointers, so that clients stay comparable.
	announce *func(string)
	warn     *func(Caution)

	fallback *atomic.Pointer[Problem] // see WithFallback; nil without one
}

// NewClient validates the address and returns a client. It does not connect until the first call.
func NewClient(cfg ClientConfig) (*Client, error) {
	base, network, addr, err := parseAddress(cfg.Address)
	if err != nil {
		return nil, err
	}
	c := &Client{base: base, where: cfg.Address, token: cfg.Token, agent: cfg.UserAgent, http: &http.Client{
		Transport: cfg.Transport,
		// Do not follow redirects, which could send the token to another server.
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}}
	if cfg.Announce != nil {
		c.announce = &cfg.Announce
	}
	if cfg.Warn != nil {
		c.warn = &cfg.Warn
	}
	if c.agent == "" {
		c.agent = "usher"
	}
	if cfg.Transport != nil {
		return c, nil
	}
	dial := cfg.Dial
	if dial == nil {
		dial = ipc.Dial
	}
	if cfg.Dial == nil && network == "tcp" { // The dialer divides this time among the host's addresses, so a dead node is skipped.
		dial = (&net.Dialer{Timeout: dialTimeout}).DialContext
	}
	c.http.Transport = &http.Transport{
		DialContext: func(ctx context.Context, _, to string) (net.Conn, error) {
			if cfg.Proxy != nil && to != addr {
				return (&net.Dialer{Timeout: dialTimeout}).DialContext(ctx, "tcp", to)
			}
			return dial(ctx, network, addr)
		},
		Proxy:                  cfg.Proxy,
		TLSClientConfig:        cfg.TLS,
		TLSHandshakeTimeout:    10 * time.Second,
		MaxResponseHeaderBytes: 64 << 10,
		IdleConnTimeout:        30 * time.Second,
		MaxIdleConnsPerHost:    MaxTransfers, // Several files are transferred concurrently.
		ExpectContinueTimeout:  time.Second,
		DisableCompression:     true,
	}
	return c, nil
}

// Close closes idle connections. It does not interrupt calls in progress.
func (c *Client) Close() { c.http.CloseIdleConnections() }

// Address returns the configured address of the API.
func (c *Client) Address() string { return c.where }

func parseAddress(s string) (base, network, addr string, err error) {
	if path, ok := strings.CutPrefix(s, "unix:"); ok || ipc.IsPipe(s) {
		path = strings.TrimPrefix(path, "//")
		if path == "" {
			return "", "", "", fmt.Errorf("admin address %q: specify the socket's path, as in unix:/run/usher/usher.sock", s)
		}
		return "http://localhost", "unix", path, nil
	}
	u, err := url.Parse(s)
	if err != nil || u.Scheme != "http" && u.Scheme != "https" || u.Hostname() == "" || u.User != nil ||
		strings.Trim(u.Path, "/") != "" || u.RawQuery != "" || u.Fragment != "" {
		return "", "", "", fmt.Errorf("admin address %q: use unix:/path, http://host:port or https://host:port", s)
	}
	port := u.Port()
	if port == "" {
		port = map[string]string{"http": "80", "https": "443"}[u.Scheme]
	}
	return u.Scheme + "://" + u.Host, "tcp", net.JoinHostPort(u.Hostname(), port), nil
}

// Answer is the body of an API response: a pointer to a type that embeds Meta.
type Answer interface{ Metadata() *Meta }

// call makes one request. in and out may be nil.
func (c *Client) call(ctx context.Context, method, path string, in any, out Answer, opts []Option) error {
	q := newQuery(opts)
	if _, ok := ctx.Deadline(); !ok {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, CallTimeout+q.wait)
		defer cancel()
	}
	if c.fallback != nil && method == http.MethodGet {
		return c.readOrFallBack(ctx, path, out, q)
	}
	if c.announce != nil && method != http.MethodGet {
		q.header.Set(HeaderAnnounce, "true")
		err := c.callOnce(ctx, method, path, in, out, q)
		p, refused := errors.AsType[*Problem](err)
		if !refused || p.Code != CodeEndsPages {
			return err
		}
		(*c.announce)(p.Detail)
		q = newQuery(opts)
	}
	return c.callOnce(ctx, method, path, in, out, q)
}

// WithFallback returns a client that repeats a read with Stale if it fails for want of a quorum. From then on, it sends all reads that way,
// and cause returns that first failure. Changes never fall back.
func (c *Client) WithFallback() (_ *Client, cause func() *Problem) {
	own := *c
	own.fallback = new(atomic.Pointer[Problem])
	return &own, own.fallback.Load
}

func (c *Client) readOrFallBack(ctx context.Context, path string, out Answer, q query) error {
	if c.fallback.Load() == nil {
		err := c.callOnce(ctx, http.MethodGet, path, nil, out, q)
		p, refused := errors.AsType[*Problem](err)
		if !refused || p.Code != CodeNoQuorum {
			return err
		}
		c.fallback.Store(p)
	}

	Stale()(&q)
	return c.callOnce(ctx, http.MethodGet, path, nil, out, q)
}

func (c *Client) callOnce(ctx context.Context, method, path string, in any, out Answer, q query) error {
	resp, err := c.send(ctx, method, path, in, q)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	if resp.StatusCode >= 300 {
		return c.refusal(resp)
	}
	return c.decode(resp, out)
}

func (c *Client) send(ctx context.Context, method, path string, in any, q query) (*http.Response, error) {
	var body io.Reader
	if in != nil {
		b, err := encodeRequest(in)
		if err != nil {
			return nil, err
		}
		body = bytes.NewReader(b)
	}
	target := c.base + path
	if len(q.values) > 0 {
		target += "?" + q.values.Encode()
	}
	req, err := http.NewRequestWithContext(ctx, method, target, body)
	if err != nil {
		return nil, fmt.Errorf("make request: %w", err)
	}
	req.Header = q.header
	addConsent(req)
	req.Header.Set("User-Agent", c.agent)
	req.Header.Set("Accept", "application/json, "+ProblemType+", text/event-stream")
	if in != nil {
		req.Header.Set("Content-Type", "application/json")
	}
	if c.token != "" {
		req.Header.Set("Authorization", "Bearer "+c.token)
	}
	resp, err := c.http.Do(req)
	if err != nil {
		return nil, c.unreachable(ctx, err)
	}
	return resp, nil
}

// unreachable wraps a transport error in ErrUnreachable, unless the caller canceled ctx.
func (c *Client) unreachable(ctx context.Context, err error) error {
	if errors.Is(ctx.Err(), context.Canceled) {
		return ctx.Err()
	}
	if ue, ok := errors.AsType[*url.Error](err); ok {
		err = ue.Err // Omit the URL, which is meaningless for a socket.
	}
	return fmt.Errorf("%w at %s: %w", ErrUnreachable, c.where, err)
}

func (c *Client) decode(resp *http.Response, out Answer) error {
	if out == nil && c.warn == nil {
		return nil
	}
	if out == nil {
		out = &Nothing{}
	}

	if err := json.NewDecoder(io.LimitReader(resp.Body, MaxAnswer)).Decode(out); err != nil {
		return fmt.Errorf("%w at %s: cannot decode what was received: %w", ErrUnreachable, c.where, err)
	}
	m := out.Metadata()
	m.Revision = headerNumber(resp.Header, HeaderIndex)
	if resp.Header.Get(HeaderStale) == "true" {
		m.Stale = true
		m.Age = Duration(time.Duration(headerNumber(resp.Header, HeaderAge)) * time.Second)
	}

	c.passCautions(m)
	return nil
}

// passCautions calls ClientConfig.Warn.
func (c *Client) passCautions(m *Meta) {
	if c.warn != nil && m.Cautions != nil {
		for _, caution := range *m.Cautions {
			(*c.warn)(caution)
		}
	}
}

// refusal returns the problem document in an error response.
func (c *Client) refusal(resp *http.Response) error {
	p := new(Problem)
	mt, _, _ := mime.ParseMediaType(resp.Header.Get("Content-Type"))
	err := json.NewDecoder(io.LimitReader(resp.Body, maxError)).Decode(p)
	// Not every error response is a problem document. A failed health check, for example, is not.
	if mt != ProblemType || err != nil || p.Code == "" {
		return fmt.Errorf("%w at %s: a different service responded with %s", ErrUnreachable, c.where, resp.Status)
	}
	// A door's own error pages are problem documents too. Those that ask for a retry hold for the API as well.
	if resp.Header.Get("X-Usher-Error") != "" && resp.Header.Get("Retry-After") == "" {
		return fmt.Errorf("%w at %s: a door responded instead: %.200q", ErrUnreachable, c.where, p.Title)
	}
	p.Revision = headerNumber(resp.Header, HeaderIndex)
	p.RetryAfter = int(headerNumber(resp.Header, "Retry-After"))
	return p
}

func headerNumber(h http.Header, key string) uint64 {
	n, err := strconv.ParseUint(h.Get(key), 10, 63)
	if err != nil {
		return 0 // The header is absent or malformed.
	}
	return n
}

// segment escapes one path segment. It also escapes "." and "..", which would be treated as relative paths.
func segment(s string) string {
	if s == "." || s == ".." {
		return strings.ReplaceAll(s, ".", "%2E")
	}
	return url.PathEscape(s)
}

// answerPointer is a pointer to a T into which a response can be decoded.
type answerPointer[T any] interface {
	*T
	Answer
}

func (c *Client) get[T any, P answerPointer[T]](ctx context.Context, path string, opts []Option) (T, error) {
	return c.exchange[T, P](ctx, http.MethodGet, path, nil, opts)
}

func (c *Client) exchange[T any, P answerPointer[T]](ctx context.Context, method, path string, in any, opts []Option) (T, error) {
	var out T
	err := c.call(ctx, method, path, in, P(&out), opts)
	return out, err
}
