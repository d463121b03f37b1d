package engine

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"math"
	"net"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/base/charset"
	"github.com/ushercluster/usher/agent/base/durable"
	"github.com/ushercluster/usher/fsm/peer"
	"github.com/ushercluster/usher/transport/rawio"
)

const (
	maxHead = 64 << 10 // total size limit of a response's status line, headers and interim responses
	maxBody = 64 << 10 // size limit of a response body
)

// request is one request to the engine.
type request struct {
	method string
	target string // origin-form
	host   string // empty means the configured host
	body   []byte // nil sends none
	kind   string // content type of the body; empty means JSON
	secret bool   // send the engine API's secret if one is configured
	accept string // the preferred media type of the response; "" is JSON
	limit  int    // size limit of the response body; 0 means maxBody

	header   http.Header // further headers
	progress io.Writer   // receives progress texts; nil does not request them
}

// response holds the body up to the request's limit; truncated reports that there was more.
type response struct {
	status    int
	header    http.Header
	body      []byte
	truncated bool
}

var errReadResponse = errors.New("read response")

// roundTrip sends one request on a new connection. It avoids net/http's Transport, whose goroutines outlive a canceled request and
// whose header limit cannot be shared with the body. ctx must have a deadline. When ctx ends, the connection is closed, which
// signals the abort to the engine.
func (e *Engine) roundTrip(ctx context.Context, c request) (response, error) {
	head, err := e.requestHead(c)
	if err != nil {
		return response{}, err
	}
	conn, err := e.connect(ctx)
	if err != nil {
		return response{}, err
	}
	defer func() { _ = conn.Close() }()
	return exchange(ctx, conn, head, c)
}

// exchange writes a request and reads its response. It closes conn if ctx ends first.
func exchange(ctx context.Context, conn net.Conn, head []byte, c request) (response, error) {
	stop := context.AfterFunc(ctx, func() { _ = conn.Close() })
	defer stop()

	if _, err := conn.Write(append(head, c.body...)); err != nil {
		return response{}, fmt.Errorf("write request: %w", contextCause(ctx, err))
	}
	resp, err := readResponse(conn, c)
	if err != nil {
		return response{}, fmt.Errorf("%w: %w", errReadResponse, contextCause(ctx, err))
	}
	return resp, nil
}

// contextCause returns the cause of ctx if it has ended, because err is then only a consequence. Otherwise it returns err.
func contextCause(ctx context.Context, err error) error {
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	return err
}

func (e *Engine) requestHead(c request) ([]byte, error) {
	host := cmp.Or(c.host, e.cfg.HostHeader, e.cfg.URL.Host)
	accept := cmp.Or(c.accept, "application/json")
	if c.progress != nil {
		accept += ", " + ProgressType
	}
	var b bytes.Buffer
	b.WriteString(c.method + " " + c.target + " HTTP/1.1\r\nHost: " + host +
		"\r\nUser-Agent: " + UserAgent + "\r\nAccept: " + accept + ", */*;q=0.1\r\nConnection: close\r\n")
	if c.secret && e.cfg.API.SecretFile != "" {
		s, err := ReadSecret(e.cfg.API.SecretFile)
		if err != nil {
			return nil, err
		}
		b.WriteString("Authorization: Bearer " + s + "\r\n")
	}
	if c.body != nil {
		b.WriteString("Content-Type: " + cmp.Or(c.kind, "application/json") + "\r\nContent-Length: " + strconv.Itoa(len(c.body)) + "\r\n")
	}
	_ = c.header.Write(&b) // a buffer does not fail
	b.WriteString("\r\n")
	return b.Bytes(), nil
}

// readResponse reads one final response from r, within maxHead and the request's body limit. If the request asked for progress, the
// stream may have any length, because only its last line is kept.
func readResponse(r io.Reader, c request) (response, error) {
	limited := &io.LimitedReader{R: r, N: maxHead}
	br := bufio.NewReader(limited)
	for range 8 { // Skip a limited number of interim (1xx) responses.
		res, err := http.ReadResponse(br, &http.Request{Method: c.method})
		if err != nil {
			if limited.N <= 0 {
				return response{}, fmt.Errorf("the header section is longer than %d bytes", maxHead)
			}
			return response{}, err
		}
		if res.StatusCode/100 == 1 {
			continue
		}
		if c.progress != nil && res.StatusCode == http.StatusOK && mediaType(res.Header) == ProgressType {
			limited.N = math.MaxInt64
			return readStream(res.Body, c.progress) // The body is not closed, because closing would read it to the end.
		}
		limit := cmp.Or(c.limit, maxBody)
		limited.N = int64(limit + limit/16) // Allow extra bytes for the framing of chunks.
		return readBody(res, limited, limit)
	}
	return response{}, errors.New("more than 8 interim responses")
}

func readBody(res *http.Response, limited *io.LimitedReader, limit int) (response, error) {
	defer func() { _ = res.Body.Close() }()
	resp := response{status: res.StatusCode, header: res.Header}
	body, err := io.ReadAll(io.LimitReader(res.Body, int64(limit)+1))
	if len(body) > limit {
		resp.body, resp.truncated = body[:limit], true
		return resp, nil
	}
	resp.body = body
	if err != nil && limited.N <= 0 { // The agent's own limit has cut the body off, so this is not the engine's error.
		resp.truncated, err = true, nil
	}
	return resp, err
}

// isJSON reports whether the response is declared as JSON. Many engines respond to any path with their start page, so status 200 alone
// means nothing.
func (a response) isJSON() bool {
	t := mediaType(a.header)
	return t == "application/json" || strings.HasPrefix(t, "application/") && strings.HasSuffix(t, "+json")
}

// mediaType returns the Content-Type without its parameters, in lower case.
func mediaType(h http.Header) string {
	t, _, _ := strings.Cut(h.Get("Content-Type"), ";")
	return strings.ToLower(strings.TrimSpace(t))
}

const (
	// dialTimeout limits Dial if the caller's context has no earlier deadline. A busy engine may take seconds to accept.
	dialTimeout = 10 * time.Second

	// refusalRetryDelay is the delay between the two refused connections that mark an engine as dead.
	refusalRetryDelay = 10 * time.Millisecond
)

// Dial connects to the engine, taking at most 10 s. For https it uses TLS and verifies the certificate; see Trust. The
// caller owns the connection.
//
// The outcome affects the engine's health. A refused connection is retried once after 10 ms; if that is refused too, the engine is
// Dead when Dial returns. An accepted connection makes a dead engine Unhealthy and triggers a probe.
func (e *Engine) Dial(ctx context.Context) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	before, _ := e.Health()
	conn, err := e.connect(ctx)
	if after, _ := e.Health(); (before == peer.Dead) != (after == peer.Dead) {
		// The engine is back or may be restarting, so probe it now. If connect did this, a probe's own connection would trigger the next
		// probe.
		signal(e.probeNow)
	}
	return conn, err
}

// connect is like Dial, but relies on the caller's deadline and does not trigger a probe.
func (e *Engine) connect(ctx context.Context) (net.Conn, error) {
	if e.cfg.speaksHTTP2() {
		return e.overHTTP2(ctx)
	}
	return e.openSocket(ctx)
}

// openSocket connects to the engine, with TLS if its URL says so.
func (e *Engine) openSocket(ctx context.Context) (net.Conn, error) {
	conn, err := e.dialOnce(ctx)
	// Skip the retry if the engine is already dead, so that requests are not delayed.
	if health, _ := e.Health(); Refused(err) && health != peer.Dead {
		select {
		case <-time.After(refusalRetryDelay):
			conn, err = e.dialOnce(ctx)
		case <-ctx.Done():
		}
	}
	if err != nil {
		return nil, fmt.Errorf("dial engine %s: %w", e.cfg.Name, err)
	}
	if e.tls == nil {
		return conn, nil
	}
	tc, chains, err := e.trust.Handshake(ctx, rawio.NewConn(conn), e.tls)
	if err != nil {
		_ = conn.Close() // Closing tc would try to send an alert.
		return nil, fmt.Errorf("tls handshake with engine %s: %w", e.cfg.Name, ExplainHandshake(err, e.cfg.FromCluster))
	}

	e.mu.Lock()
	e.certificateEnds = endsSoon(chains, e.now())
	e.mu.Unlock()
	return tc, nil
}

// certificateWarning is how long before its expiry an engine's certificate draws a warning.
const certificateWarning = 14 * 24 * time.Hour

// endsSoon returns when the last of the verified chains expires, or the zero time if that is not soon. A certificate with a short life
// is renewed by a program, so only the last quarter of its life counts as soon.
func endsSoon(chains [][]*x509.Certificate, now time.Time) (ends time.Time) {
	for _, chain := range chains {
		first := slices.MinFunc(chain, func(a, b *x509.Certificate) int { return a.NotAfter.Compare(b.NotAfter) })
		if first.NotAfter.Sub(now) > min(certificateWarning, first.NotAfter.Sub(first.NotBefore)/4) {
			return time.Time{}
		}
		if first.NotAfter.After(ends) {
			ends = first.NotAfter
		}
	}
	return ends
}

// ExplainHandshake adds the remedy to an error of a TLS handshake with an engine. fromCluster means that an application defines it.
func ExplainHandshake(err error, fromCluster bool) error {
	switch mismatch, otherName := errors.AsType[x509.HostnameError](err); {
	case otherName && len(mismatch.Certificate.DNSNames)+len(mismatch.Certificate.IPAddresses) == 0:
		return fmt.Errorf("%w; give this certificate itself to --engine-ca, or give the server one with a subject alternative name", err)
	case otherName && fromCluster:
		return fmt.Errorf("%w; to expect one of its names, give its application --engine-tls-name", err)
	case otherName:
		return fmt.Errorf("%w; to expect one of its names, set engine.tls_names", err)
	case fromCluster && errors.As(err, new(x509.UnknownAuthorityError)):
		return fmt.Errorf("%w; to trust its CA, give its application --engine-ca", err)
	}
	return err
}

func (e *Engine) dialOnce(ctx context.Context) (net.Conn, error) {
	conn, err := e.dial(ctx, "tcp", e.cfg.URL.Host)
	switch {
	case err == nil:
		e.metrics.dial("ok")
		addr := addrIfLocal(conn)
		e.mu.Lock()
		e.localAddr = addr
		e.mu.Unlock()
		e.observe(sawConnection, "")

		if p, _ := ctx.Value(probeConnKey{}).(*probeConn); p != nil && p.Conn == nil && !addr.IsValid() {
			p.Conn = conn
			return p, nil
		}
	case Refused(err):
		e.metrics.dial("refused")
		e.observe(sawRefusal, "connection refused")
	default:
		e.metrics.dial("error")
	}
	return conn, err
}

const maxSecret = 4 << 10

// ReadSecret reads the engine API's shared secret from a file. The secret is one line of 16 to 4,096 printable ASCII characters
// without spaces, a superset of RFC 6750's token syntax. A trailing line break is ignored. Errors never contain the secret.
func ReadSecret(path string) (string, error) {
	b, err := durable.ReadStart(path, 2*(maxSecret+3)) // UTF-16 uses two bytes per character
	if err != nil {
		return "", fmt.Errorf("open engine secret: %w", err)
	}
	text, err := charset.Decode(b)
	if err != nil {
		return "", fmt.Errorf("engine secret in %s: %w", path, err)
	}
	text = strings.TrimRight(text, "\r\n")
	if len(text) < 16 || len(text) > maxSecret {
		return "", fmt.Errorf("engine secret in %s: it must be 16 to %d characters long", path, maxSecret)
	}
	if strings.ContainsFunc(text, func(c rune) bool { return c <= ' ' || c >= 0x7f }) {
		return "", fmt.Errorf("engine secret in %s: %w", path, errSecretForm)
	}
	return text, nil
}

var errSecretForm = errors.New("it must be one line of printable ASCII without spaces")
