package egress

import (
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"net/url"
	"strings"
	"testing"

	"github.com/ushercluster/usher/agent/base/testkit"
)

// names is a fake network that resolves host names from a table, and refuses to dial any address but that of the test's listener.
type names struct {
	hosts    map[string][]string
	listener string
}

func (n names) LookupHost(_ context.Context, host string) ([]string, error) {
	if found, ok := n.hosts[host]; ok {
		return found, nil
	}
	return nil, &net.DNSError{Err: "no such host", Name: host, IsNotFound: true}
}

func (n names) DialContext(ctx context.Context, network, addr string) (net.Conn, error) {
	if addr != n.listener {
		return nil, errors.New("the test has no listener at " + addr)
	}
	return new(net.Dialer).DialContext(ctx, network, addr)
}

// The test only asks which proxy a request would use. It makes no connection.
func TestRequestsAreProxiedSentDirectlyOrRefused(t *testing.T) {
	g := New(names{hosts: map[string][]string{
		"public.example": {"192.0.2.1"}, "inner.example": {"10.1.2.3"}, "self.example": {"127.0.0.1"},
		"mixed.example": {"192.0.2.1", "224.0.0.1"},
	}})
	proxy, fallback := &url.URL{Scheme: "http", Host: "proxy:3128"}, &url.URL{Scheme: "http", Host: "fallback:3128"}
	choose := func(fallback func(*http.Request) (*url.URL, error), host string) string {
		u, err := g.Transport(fallback).Proxy(&http.Request{URL: &url.URL{Scheme: "http", Host: host}})
		switch {
		case err != nil:
			return "refused"
		case u == nil:
			return "direct"
		}
		return u.Hostname()
	}
	expect := func(host, want string) {
		t.Helper()
		if got := choose(http.ProxyURL(fallback), host); got != want {
			t.Errorf("the route to %s is %s, want %s", host, got, want)
		}
	}
	if got := choose(nil, "public.example"); got != "direct" {
		t.Errorf("the route without a proxy is %s, want direct", got)
	}
	expect("public.example", "fallback")
	expect("224.0.0.1", "refused")

	bypass, err := ParseBypass([]string{"*.Corp.example", "10.0.0.0/8", "2001:db8::1"})
	testkit.OK(t, err)
	g.UseProxy(Proxy{URL: proxy, Bypass: bypass})
	for want, hosts := range map[string][]string{
		"proxy":   {"public.example", "unresolved.example", "192.0.2.1", "notcorp.example"},
		"direct":  {"corp.example", "a.CORP.example.:8443", "inner.example", "10.9.9.9", "[2001:db8::1]", "localhost", "127.0.0.2", "[::1]", "self.example"},
		"refused": {"224.0.0.1", "[::ffff:224.0.0.1]", "mixed.example", "3758096385", "0xE0000001", "224.1", "224.0.0.1.", "0340.0.0.1", "２２４.0.0.１"},
	} {
		for _, host := range hosts {
			expect(host, want)
		}
	}
	g.Allow([]netip.Prefix{netip.MustParsePrefix("224.0.0.0/24")})
	expect("mixed.example", "proxy")

	g.UseProxy(Proxy{URL: proxy, Bypass: bypass, Err: errors.New("no password")})
	expect("public.example", "refused")
	expect("corp.example", "direct")
}

func TestProxyGetsRequestsAndItsRefusalIsReported(t *testing.T) {
	proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodConnect {
			w.WriteHeader(http.StatusProxyAuthRequired)
			return
		}
		io.WriteString(w, r.RequestURI)
	}))
	defer proxy.Close()
	u, err := ParseProxy(proxy.URL)
	testkit.OK(t, err)
	g := New(names{listener: u.Host})
	g.UseProxy(Proxy{URL: u})
	client := &http.Client{Transport: g.Transport(nil)}
	res, err := client.Get("http://site.example/a")
	testkit.OK(t, err)
	defer res.Body.Close()
	if got, _ := io.ReadAll(res.Body); string(got) != "http://site.example/a" {
		t.Errorf("the proxy was asked for %q, want http://site.example/a", got)
	}
	if _, err := client.Get("https://site.example/a"); err == nil || !strings.Contains(err.Error(), "the proxy "+u.Host+" answered 407") {
		t.Errorf("Get through a refused tunnel = %v, want an error that names the proxy and 407", err)
	}
}

func TestInvalidProxySettingsAreRejected(t *testing.T) {
	for _, text := range []string{
		"proxy:3128", "socks5://proxy", "http://", "http://proxy:0", "http://proxy:70000",
		"http://proxy/proxy.pac", "http://ada:hunter2@proxy", "http://ada:hunter2%@proxy",
	} {
		if _, err := ParseProxy(text); err == nil || strings.Contains(err.Error(), "hunter2") {
			t.Errorf("ParseProxy(%s) = %v, want an error without the password", text, err)
		}
	}
	for _, text := range []string{"*", ".", "corp.example:443", "http://corp.example", "10.0.0.0/33", "10.*", "10.0.0"} {
		if _, err := ParseBypass([]string{text}); err == nil {
			t.Errorf("ParseBypass(%s) succeeded, want an error", text)
		}
	}
}

func FuzzProxySettings(f *testing.F) {
	for _, text := range []string{"http://ada@proxy:3128", "https://[::1]/", "*.corp.example", "10.0.0.0/8"} {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		if u, _ := ParseProxy(text); u != nil {
			if _, password := u.User.Password(); password || u.Hostname() == "" {
				t.Errorf("ParseProxy(%q) succeeded, want an error for a password or a missing host", text)
			}
		}
		if b, err := ParseBypass([]string{text}); err == nil && len(b.domains)+len(b.networks) != 1 {
			t.Errorf("ParseBypass(%q) = %v, want one entry", text, b)
		}
	})
}
