package engine

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"math"
	"net"
	"net/http"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/base/charset"
	"github.com/ushercluster/usher/fsm/peer"
	"github.com/ushercluster/usher/transport/rawio"
)

const (
	maxHead = 64 << 10 // of an answer: status line, fields and interim answers together
	maxBody = 64 << 10 // of an answer
)

// request is one request to the engine.
type request struct {
	method string
	target string // origin-form
	host   string // "" is that of the configuration
	body   []byte // nil sends none
	kind   string // of the body; "" is JSON
	secret bool   // send the engine API's secret if one is configured
	accept string // the preferred media type of the response; "" is JSON
	limit  int    // of the response's body; 0 is maxBody

	progress io.Writer // receives progress texts; nil does not request them
}

// response holds the body up to the request's limit; truncated reports that there was more.
type response struct {
	status    int
	header    http.Header
	body      []byte
	truncated bool
}

// roundTrip sends one request on a new connection. It does not use net/http's Transport,
// whose goroutines outlive a cancelled request and whose header limit cannot be shared
// with the body. ctx must have a deadline; when it ends, the connection is closed, which
// is how the engine learns of an abort.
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
	stop := context.AfterFunc(ctx, func() { _ = conn.Close() })
	defer stop()

	if _, err := conn.Write(append(head, c.body...)); err != nil {
		return response{}, fmt.Errorf("write request: %w", contextCause(ctx, err))
	}
	ans, err := readResponse(conn, c)
	if err != nil {
		return response{}, fmt.Errorf("read answer: %w", contextCause(ctx, err))
	}
	return ans, nil
}

// contextCause returns the reason why ctx ended instead of an error that only follows
// from it.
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
		"\r\nUser-Agent: usher\r\nAccept: " + accept + ", */*;q=0.1\r\nConnection: close\r\n")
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
	b.WriteString("\r\n")
	return b.Bytes(), nil
}

// readResponse reads one final response from r, within maxHead and maxBody. A progress
// stream that was requested may have any length and is not kept.
func readResponse(r io.Reader, c request) (response, error) {
	limited := &io.LimitedReader{R: r, N: maxHead}
	br := bufio.NewReader(limited)
	for range 8 { // interim responses
		res, err := http.ReadResponse(br, &http.Request{Method: c.method})
		if err != nil {
			if limited.N <= 0 {
				return response{}, fmt.Errorf("the head is longer than %d bytes", maxHead)
			}
			return response{}, err
		}
		if res.StatusCode/100 == 1 {
			continue
		}
		if c.progress != nil && res.StatusCode == http.StatusOK && mediaType(res.Header) == ProgressType {
			limited.N = math.MaxInt64
			return readStream(res.Body, c.progress) // not closed: that would read it to its end
		}
		limit := cmp.Or(c.limit, maxBody)
		limited.N = int64(limit + limit/16) // plus chunked framing
		return readBody(res, limited, limit)
	}
	return response{}, errors.New("more than 8 interim answers")
}

func readBody(res *http.Response, limited *io.LimitedReader, limit int) (response, error) {
	defer func() { _ = res.Body.Close() }()
	ans := response{status: res.StatusCode, header: res.Header}
	body, err := io.ReadAll(io.LimitReader(res.Body, int64(limit)+1))
	if len(body) > limit {
		ans.body, ans.truncated = body[:limit], true
		return ans, nil
	}
	ans.body = body
	if err != nil && limited.N <= 0 { // our limit, not the engine's fault
		ans.truncated, err = true, nil
	}
	return ans, err
}

// isJSON reports whether the response is declared as JSON. Many engines answer any path
// with their start page, so a 200 alone means nothing.
func (a response) isJSON() bool {
	t := mediaType(a.header)
	return t == "application/json" || strings.HasPrefix(t, "application/") && strings.HasSuffix(t, "+json")
}

// mediaType is the Content-Type without its parameters, in lower case.
func mediaType(h http.Header) string {
	t, _, _ := strings.Cut(h.Get("Content-Type"), ";")
	return strings.ToLower(strings.TrimSpace(t))
}

const (
	// dialTimeout bounds Dial where the caller's context does not. A busy engine
	// may take seconds to accept.
	dialTimeout = 10 * time.Second

	// refusalRetryDelay lies between the two refusals that mean dead.
	refusalRetryDelay = 10 * time.Millisecond
)

// Dial connects to the engine, for https with TLS, whose certificate must name the
// URL's host. The caller owns the connection. The outcome affects the engine's health: a
// refused connection is retried once after 10 ms, and if that is refused too the engine
// is Dead when Dial returns; an accepted one makes a dead engine Unhealthy and triggers a
// probe. Dial takes 10 s at most.
func (e *Engine) Dial(ctx context.Context) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	before, _ := e.Health()
	conn, err := e.connect(ctx)
	if after, _ := e.Health(); before == peer.Dead && after != peer.Dead {
		signal(e.probeNow) // only from here: a probe's own connection must not trigger the next probe
	}
	return conn, err
}

// connect is Dial within the caller's deadline.
func (e *Engine) connect(ctx context.Context) (net.Conn, error) {
	if e.cfg.speaksHTTP2() {
		return e.overHTTP2(ctx)
	}
	return e.openSocket(ctx)
}

// openSocket connects to the engine, with TLS if its URL says so.
func (e *Engine) openSocket(ctx context.Context) (net.Conn, error) {
	conn, err := e.dialOnce(ctx)
	// A dead engine needs no second refusal, which saves each request the delay.
	if health, _ := e.Health(); refused(err) && health != peer.Dead {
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
	tc := tls.Client(rawio.NewConn(conn), e.tls)
	if err := tc.HandshakeContext(ctx); err != nil {
		_ = conn.Close() // not tc: it would try to send an alert
		return nil, fmt.Errorf("tls handshake with engine %s: %w", e.cfg.Name, err)
	}
	return tc, nil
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
	case refused(err):
		e.metrics.dial("refused")
		e.observe(sawRefusal, "connection refused")
	default:
		e.metrics.dial("error")
	}
	return conn, err
}

const maxSecret = 4 << 10

// ReadSecret reads the shared secret of the engine API from a file: one line of
// printable ASCII without spaces (RFC 6750's b68token, generously), 16 to 4,096
// characters, a line break at the end ignored. Errors never hold the secret.
func ReadSecret(path string) (string, error) {
	f, err := os.Open(path)
	if err != nil {
		return "", fmt.Errorf("open engine secret: %w", err)
	}
	defer func() { _ = f.Close() }()
	b, err := io.ReadAll(io.LimitReader(f, 2*(maxSecret+3))) // UTF-16 has two bytes for each
	if err != nil {
		return "", fmt.Errorf("read engine secret: %w", err)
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
