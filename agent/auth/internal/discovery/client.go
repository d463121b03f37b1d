package discovery

import (
	"io"
	"net/http"
	"net/netip"
	"net/url"
	"time"
)

const (
	timeout     = 10 * time.Second // for one request to a provider
	maxResponse = 1 << 20
)

// Client returns a copy of c with a timeout of ten seconds that reads at most 1 MiB of each response.
func Client(c *http.Client) *http.Client {
	out := *c
	if out.Transport == nil {
		out.Transport = http.DefaultTransport
	}
	out.Transport, out.Timeout = limited{out.Transport}, timeout
	return &out
}

type limited struct{ http.RoundTripper }

func (l limited) RoundTrip(r *http.Request) (*http.Response, error) {
	resp, err := l.RoundTripper.RoundTrip(r)
	if err == nil {
		resp.Body = struct {
			io.Reader
			io.Closer
		}{io.LimitReader(resp.Body, maxResponse), resp.Body}
	}
	return resp, err
}

// IsSafe reports whether traffic to u is safe from interception: it uses HTTPS or stays on this machine.
func IsSafe(u *url.URL) bool {
	if u.Scheme == "https" {
		return u.Host != ""
	}
	a, err := netip.ParseAddr(u.Hostname())
	return u.Scheme == "http" && (u.Hostname() == "localhost" || err == nil && a.IsLoopback())
}
