package qlik

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/base/charset"
	"github.com/ushercluster/usher/agent/base/hint"
	"github.com/ushercluster/usher/agent/engine"
)

const (
	maxResponse   = 1 << 20
	maxHeader     = 64 << 10
	maxCredential = 64 << 10
	callTimeout   = time.Minute
)

// failure is an error with one of the engine package's reload codes. Any other error means engine.CodeUnreachable.
type failure struct {
	code string
	line int // in the load script; 0 if unknown
	text string
}

func (f *failure) Error() string { return f.text }

func fail(code, format string, args ...any) error {
	return &failure{code: code, text: engine.SingleLine(fmt.Sprintf(format, args...))}
}

func codeOf(err error) string {
	if f, ok := errors.AsType[*failure](err); ok {
		return f.code
	}
	return engine.CodeUnreachable
}

// unexpected returns the error for a response that the driver does not understand.
func unexpected(call string, why any) error {
	return hint.With(fail(engine.CodeBadAnswer, "unexpected response to %s: %.300s", call, fmt.Sprint(why)),
		"check the address and the product's version")
}

// readCredential reads a text file in any encoding that Windows writes. key names it in the node's configuration.
func readCredential(path, key string) (text string, err error) {
	defer func() {
		if err != nil {
			err = hint.With(fail(engine.CodeNotOffered, "cannot read the credentials: %v", err), "check "+key+" in this node's configuration")
		}
	}()
	info, err := os.Stat(path)
	if err != nil {
		return "", err
	}
	if !info.Mode().IsRegular() || info.Size() > maxCredential {
		return "", fmt.Errorf("%s is not a file of at most %d bytes", path, maxCredential)
	}
	b, err := os.ReadFile(path)
	if err != nil {
		return "", err
	}
	text, err = charset.Decode(b)
	if text = strings.TrimRight(text, "\r\n"); err != nil || text == "" {
		return "", fmt.Errorf("%s is empty, or is neither UTF-8 nor UTF-16", path)
	}
	return text, nil
}

// newTransport returns a transport that uses no proxy. It has one connection at a time, because NTLM authenticates connections.
func newTransport(dial engine.DialFunc, c *tls.Config) *http.Transport {
	return &http.Transport{
		DialContext: dial, TLSClientConfig: c, TLSHandshakeTimeout: callTimeout, MaxConnsPerHost: 1, MaxResponseHeaderBytes: maxHeader,
	}
}

type response struct {
	status int
	header http.Header
	body   []byte
}

func (r response) denied() bool {
	return r.status == http.StatusUnauthorized || r.status == http.StatusForbidden
}

// roundTrip sends a request and reads the whole response. It does not follow redirects, which could lead the credentials elsewhere.
func roundTrip(ctx context.Context, t *http.Transport, method, url string, header http.Header, body []byte) (response, error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, method, url, bytes.NewReader(body))
	if err != nil {
		return response{}, err
	}
	req.Header = header.Clone()
	resp, err := t.RoundTrip(req)
	if err != nil {
		return response{}, connectionError(ctx, req.URL.Host, err)
	}
	defer resp.Body.Close()
	b, err := io.ReadAll(io.LimitReader(resp.Body, maxResponse+1))
	switch {
	case err != nil:
		return response{}, connectionError(ctx, req.URL.Host, err)
	case len(b) > maxResponse:
		return response{}, unexpected(req.URL.Path, "it is longer than 1 MiB")
	}
	return response{resp.StatusCode, resp.Header, b}, nil
}

// connectionError explains why a call to addr got no complete response.
func connectionError(ctx context.Context, addr string, err error) error {
	if bad, ok := errors.AsType[*tls.CertificateVerificationError](err); ok {
		return hint.With(fail(engine.CodeDenied, "the certificate of %s is not trusted: %v", addr, bad.Err),
			"check root.pem and engine.qlik_server_name for Qlik Sense, or engine.ca for QlikView")
	}
	// The service has sent a TLS alert, so it has rejected the handshake.
	if op, ok := errors.AsType[*net.OpError](err); ok && op.Op == "remote error" {
		return hint.With(fail(engine.CodeDenied, "%s rejected the connection: %v", addr, op.Err), "export the certificates again")
	}
	switch {
	case errors.Is(context.Cause(ctx), context.DeadlineExceeded):
		err = errors.New("timed out")
	case ctx.Err() != nil:
		err = context.Cause(ctx)
	default:
		err = errors.New(engine.SingleLine(err.Error())) // Reduce the error to one line, because it may quote the response.
	}
	return hint.With(fmt.Errorf("no response from %s: %w", addr, err), "check that the Qlik service is running and reachable")
}
