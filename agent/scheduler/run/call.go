package run

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptrace"
	"net/url"
	"path"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"

	"github.com/ushercluster/usher/agent/engine"
)

// Limits of an HTTP call.
const (
	MaxURLBytes  = 4 << 10
	MaxHeaders   = 32
	MaxCallBytes = 32 << 10 // URL, headers and body together
	MaxStatuses  = 32
)

// Call is an HTTP request together with the status codes that count as success.
type Call struct {
	Method string // GET, HEAD, POST, PUT, PATCH or DELETE; "" is GET
	URL    string // http or https, without user and password
	Header []Header
	Body   string
	Status []int // successful status codes, from 200 to 599; empty means any 2xx

	Secrets []string // header contents to redact from output and errors
}

// Header is a request header. A name may occur several times.
type Header struct{ Name, Value string }

// Validate returns the first problem in c. The error never includes the URL or a header value, which may contain secrets.
func (c Call) Validate() error {
	if !slices.Contains([]string{"", "GET", "HEAD", "POST", "PUT", "PATCH", "DELETE"}, c.Method) {
		return fmt.Errorf("method %.20q: use GET, HEAD, POST, PUT, PATCH or DELETE", c.Method)
	}
	if _, err := c.parseURL(); err != nil {
		return err
	}
	if len(c.Header) > MaxHeaders {
		return fmt.Errorf("%d headers: use at most %d", len(c.Header), MaxHeaders)
	}
	size := len(c.URL) + len(c.Body)
	for _, h := range c.Header {
		if err := h.validate(); err != nil {
			return err
		}
		size += len(h.Name) + len(h.Value)
	}
	if size > MaxCallBytes {
		return fmt.Errorf("URL, headers and body have %d bytes: use at most %d", size, MaxCallBytes)
	}
	if len(c.Status) > MaxStatuses {
		return fmt.Errorf("%d statuses: use at most %d", len(c.Status), MaxStatuses)
	}
	for _, s := range c.Status {
		if s < 200 || s > 599 {
			return fmt.Errorf("status %d: use 200 to 599", s)
		}
	}
	return nil
}

func (c Call) parseURL() (*url.URL, error) {
	if len(c.URL) > MaxURLBytes {
		return nil, fmt.Errorf("the URL has %d bytes: use at most %d", len(c.URL), MaxURLBytes)
	}
	u, err := url.Parse(c.URL)
	if err != nil { // do not wrap err, because it quotes the URL
		return nil, errors.New("the URL is invalid: use the form https://HOST:PORT/PATH")
	}
	_, portErr := strconv.ParseUint(u.Port(), 10, 16)
	switch {
	case u.Scheme != "http" && u.Scheme != "https":
		return nil, fmt.Errorf("URL scheme %.20q: use http or https", u.Scheme)
	case u.User != nil:
		return nil, errors.New("the URL must not contain a user or password: use a header instead")
	case u.Hostname() == "":
		return nil, errors.New("the URL has no host")
	case u.Port() != "" && portErr != nil || u.Port() == "0":
		return nil, errors.New("the URL's port is invalid: use 1 to 65535")
	case u.Fragment != "":
		return nil, errors.New("the URL contains a fragment (#), which is never sent: remove it")
	case isAgentsCall(u.Path):
		return nil, errors.New("this call of the engine API is only for agents: a task may call health, load, documents, reload and changed")
	}
	return u, nil
}

// isAgentsCall reports whether a server might interpret a decoded path as a call of the engine API that only the agent may make. Calls
// that reveal nothing about users are exempt. An engine cannot tell whether a request comes from a task or from the agent, so it would
// send users' session states to the task.
func isAgentsCall(p string) bool {
	call, ok := strings.CutPrefix(p, engine.DefaultPrefix)
	if ok && slices.Contains([]string{"health", "load", "documents", "reload", "changed"}, call) {
		return false
	}
	// Servers differ in how they normalize a path, so check it both as it is and cleaned.
	p = strings.ReplaceAll(strings.ToLower(p), `\`, "/")
	return strings.Contains(p+" "+path.Clean(p), engine.DefaultPrefix)
}

// reserved lists the headers that control message framing or the connection. Tasks may not set them.
var reserved = []string{
	"Connection", "Content-Length", "Expect", "Host", "Keep-Alive", "Proxy-Connection", "Te", "Trailer", "Transfer-Encoding", "Upgrade",
}

func (h Header) validate() error {
	name := http.CanonicalHeaderKey(h.Name)
	switch {
	case !validToken(h.Name) || len(h.Name) > 128:
		return fmt.Errorf("header %.40q: a name has 1 to 128 letters, digits and '-'", h.Name)
		// With this header, a task could make an app reveal the state of a user's session.
	case strings.EqualFold(strings.ReplaceAll(name, "_", "-"), "X-Usher-Session"):
		return fmt.Errorf("header %s is only for doors: remove it", name)
	case slices.Contains(reserved, name):
		return fmt.Errorf("header %s is set automatically: remove it", name)
	case strings.ContainsFunc(h.Value, func(r rune) bool { return r < ' ' && r != '\t' || r == 0x7f }):
		return fmt.Errorf("header %s: the value contains a control character", name)
	}
	return nil
}

// validToken reports whether s is a valid header name (RFC 9110 5.6.2).
func validToken(s string) bool {
	return s != "" && !strings.ContainsFunc(s, func(r rune) bool {
		alnum := 'a' <= r && r <= 'z' || 'A' <= r && r <= 'Z' || '0' <= r && r <= '9'
		return !alnum && !strings.ContainsRune("!#$%&'*+-.^_`|~", r)
	})
}

// request validates c and converts it to an http.Request.
func (c Call) request(ctx context.Context) (*http.Request, error) {
	if err := c.Validate(); err != nil {
		return nil, err
	}
	req, err := http.NewRequestWithContext(ctx, c.Method, c.URL, strings.NewReader(c.Body))
	if err != nil {
		return nil, err
	}
	for _, h := range c.Header {
		req.Header.Add(h.Name, h.Value)
	}
	if req.Header.Get("User-Agent") == "" {
		req.Header.Set("User-Agent", "usher")
	}
	return req, nil
}

// accepts reports whether a response status counts as success.
func (c Call) accepts(status int) bool {
	if len(c.Status) == 0 {
		return status/100 == 2
	}
	return slices.Contains(c.Status, status)
}

// MaxResponseBytes is the maximum number of bytes read from a response body before the connection is closed.
const MaxResponseBytes = 64 << 10

// Caller makes HTTP calls, each on a new connection. It is safe for concurrent use and keeps no state between calls.
type Caller struct{ transport *http.Transport }

// NewCaller returns a Caller that takes ownership of t and connects through it. The Caller does not follow redirects, so a redirect
// cannot lead to a destination that t would refuse. HTTPS requires TLS 1.2 or later and a certificate that the machine trusts.
func NewCaller(t *http.Transport) *Caller {
	t.TLSClientConfig, t.MaxResponseHeaderBytes = &tls.Config{MinVersion: tls.VersionTLS12}, 64<<10
	t.DisableKeepAlives, t.DisableCompression = true, true
	return &Caller{transport: t}
}

// Do sends a call without retrying. It writes a status line such as "200 OK" to out, and then streams up to MaxResponseBytes of the
// body. Errors from out are ignored. Do returns when the body ends, the limit is reached or ctx ends. ctx should have a deadline,
// because there is no other timeout. The error is an *Error.
func (c *Caller) Do(ctx context.Context, call Call, out io.Writer) error {
	m := newMask(ignoreErrors{out}, call.Secrets)
	defer m.end()
	if err := c.do(ctx, call, m); err != nil {
		err.Message = m.text(err.Message) // redact secrets, because the message may quote the response
		return err
	}
	return nil
}

func (c *Caller) do(ctx context.Context, call Call, out io.Writer) *Error {
	// Nothing of the request is written before there is a connection, which includes the TLS handshake and a proxy's tunnel.
	var connected atomic.Bool
	trace := &httptrace.ClientTrace{GotConn: func(httptrace.GotConnInfo) { connected.Store(true) }}

	req, err := call.request(httptrace.WithClientTrace(ctx, trace))
	if err != nil {
		return &Error{Message: err.Error(), Permanent: true, Err: err}
	}
	res, err := c.transport.RoundTrip(req) // not http.Client: it would follow redirects and show the URL in errors
	if err != nil {
		failure := failed(ctx, "no response", err)
		failure.Unsent = !connected.Load()
		return failure
	}
	defer res.Body.Close()
	err = copyResponse(out, res)
	switch {
	case !call.accepts(res.StatusCode):
		message := "the server returned " + statusText(res.StatusCode)
		if res.StatusCode/100 == 3 && res.Header.Get("Location") != "" {
			message += ", and redirects are not followed"
		}
		return &Error{Message: message, Permanent: permanentStatus(res.StatusCode)}
	case err != nil:
		return failed(ctx, "the response was interrupted", err)
	}
	return nil
}

func copyResponse(out io.Writer, res *http.Response) error {
	_, _ = fmt.Fprintln(out, statusText(res.StatusCode))
	if res.StatusCode == http.StatusProxyAuthRequired || res.Header.Get("X-Squid-Error") != "" {
		return nil // copy nothing, because a proxy's error page may quote the request, including the proxy's password
	}
	n, err := io.Copy(out, io.LimitReader(res.Body, MaxResponseBytes))
	// Report a truncation if the limit was reached, unless the announced length shows that the body has exactly that size.
	if n == MaxResponseBytes && res.ContentLength != n {
		_, _ = fmt.Fprintf(out, "\n(truncated after %d bytes)\n", n)
	}
	return err
}

// statusText formats a status code with its standard text, ignoring the text that the server sent.
func statusText(status int) string {
	if text := http.StatusText(status); text != "" {
		return strconv.Itoa(status) + " " + text
	}
	return strconv.Itoa(status)
}

// permanentStatus reports whether a retry would get the same status, because the request is invalid or the resource has moved
// permanently.
func permanentStatus(status int) bool {
	switch status {
	case http.StatusRequestTimeout, http.StatusTooEarly, http.StatusTooManyRequests:
		return false
	case http.StatusMovedPermanently, http.StatusPermanentRedirect:
		return true
	}
	return status/100 == 4
}

// masked is the replacement for a secret.
const masked = "***"

// mask is a writer that redacts secrets, because a server may echo what it received. It matches secrets literally and does not
// detect other encodings of them. The caller must call end after the last Write.
type mask struct {
	out     io.Writer
	secrets []string // the longest first
	held    []byte   // buffered bytes that may be the start of a secret
}

func newMask(out io.Writer, secrets []string) *mask {
	secrets = slices.DeleteFunc(slices.Clone(secrets), func(s string) bool { return s == "" })
	slices.SortFunc(secrets, func(a, b string) int { return len(b) - len(a) })
	return &mask{out: out, secrets: secrets}
}

// Write implements io.Writer. It returns the underlying writer's error.
func (m *mask) Write(p []byte) (int, error) {
	rest := append(m.held, p...)
	var good []byte
	for len(rest) > 0 && !m.begins(rest) {
		good, rest = m.next(good, rest)
	}
	m.held = slices.Clone(rest)
	_, err := m.out.Write(good)
	return len(p), err
}

// begins reports whether b is an incomplete prefix of a secret, so that more input is needed.
func (m *mask) begins(b []byte) bool {
	return slices.ContainsFunc(m.secrets, func(s string) bool { return len(b) < len(s) && strings.HasPrefix(s, string(b)) })
}

// next consumes one secret or one byte from rest, and appends the redacted form to good.
func (m *mask) next(good, rest []byte) (_, _ []byte) {
	for _, s := range m.secrets {
		if bytes.HasPrefix(rest, []byte(s)) {
			return append(good, masked...), rest[len(s):]
		}
	}
	return append(good, rest[0]), rest[1:]
}

// end flushes the buffered bytes. If four or more of them match the start of a secret, they are redacted as a truncated secret.
func (m *mask) end() {
	var good []byte
	for rest := m.held; len(rest) > 0; {
		if len(rest) >= 4 && m.begins(rest) {
			good = append(good, masked...)
			break
		}
		good, rest = m.next(good, rest)
	}
	m.held = nil
	_, _ = m.out.Write(good)
}

// text returns s with the secrets redacted.
func (m *mask) text(s string) string {
	var b bytes.Buffer
	other := mask{out: &b, secrets: m.secrets}
	_, _ = other.Write([]byte(s))
	other.end()
	return b.String()
}
