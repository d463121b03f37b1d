package discovery

import (
	"io"
	"net/http"
	"net/netip"
	"net/url"
	"time"
)

const (
	timeout   = 10 * time.Second // for one answer of a provider
	maxAnswer = 1 << 20
)

// Client is one like c that waits for ten seconds, and reads a MiB at most.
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
		}{io.LimitReader(resp.Body, maxAnswer), resp.Body}
	}
	return resp, err
}

// IsSafe reports whether nobody on the way can read or change what is said at an address.
func IsSafe(u *url.URL) bool {
	if u.Scheme == "https" {
		return u.Host != ""
	}
	a, err := netip.ParseAddr(u.Hostname())
	return u.Scheme == "http" && (u.Hostname() == "localhost" || err == nil && a.IsLoopback())
}
