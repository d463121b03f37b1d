package egress

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/netip"
	"net/url"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"
)

// The cluster's settings for a proxy.
const (
	ProxySetting    = "egress.proxy"
	BypassSetting   = "egress.proxy_bypass"   //nolint:gosec // the setting's name
	PasswordSetting = "egress.proxy_password" //nolint:gosec // the setting's name
)

// Proxy says which requests go through an HTTP proxy. The zero value sends none there.
type Proxy struct {
	URL    *url.URL // nil: there is no proxy
	Bypass Bypass
	Err    error // why the proxy cannot be used; requests that need it fail instead of going around it
}

// ParseProxy reads the address of a proxy; nil for an empty text. Errors do not quote the text, which may hold a password.
func ParseProxy(text string) (*url.URL, error) {
	if text == "" {
		return nil, nil
	}
	bad := errors.New("write the proxy's address like http://proxy.example.com:3128, or with https://")
	u, err := url.Parse(text)
	if err != nil || u.Scheme != "http" && u.Scheme != "https" || u.Hostname() == "" ||
		strings.Trim(u.Path, "/")+u.RawQuery+u.Fragment != "" {
		return nil, bad
	}
	if port, err := strconv.ParseUint(u.Port(), 10, 16); u.Port() != "" && (err != nil || port == 0) {
		return nil, bad
	}
	if _, ok := u.User.Password(); ok {
		return nil, errors.New("every viewer can read this setting: leave out the password, and put it into " + PasswordSetting)
	}
	return u, nil
}

// Bypass lists what is reached without the proxy.
type Bypass struct {
	domains  []string // each with a leading dot
	networks []netip.Prefix
}

// ParseBypass reads networks, addresses and domains. A domain includes its subdomains, and may begin with "." or "*.".
func ParseBypass(list []string) (Bypass, error) {
	var b Bypass
	for _, text := range list {
		domain := strings.Trim(strings.TrimPrefix(strings.ToLower(text), "*."), ".")
		if a, err := netip.ParseAddr(text); err == nil {
			b.networks = append(b.networks, netip.PrefixFrom(plain(a), plain(a).BitLen()))
		} else if p, err := netip.ParsePrefix(text); err == nil {
			b.networks = append(b.networks, p)
		} else if isName(domain) {
			b.domains = append(b.domains, "."+domain)
		} else {
			return Bypass{}, fmt.Errorf("%.64q is neither a domain nor a network: write corp.example or 10.0.0.0/8, without a port", text)
		}
	}
	return b, nil
}

// isName reports whether a lowercase host is a DNS name. Resolvers treat 2130706433, 127.1 and 0x7f000001 as addresses.
func isName(host string) bool {
	last := host[strings.LastIndexByte(host, '.')+1:]
	return strings.Trim(host, "abcdefghijklmnopqrstuvwxyz0123456789-_.") == "" &&
		strings.Trim(last, "0123456789") != "" && !strings.HasPrefix(last, "0x")
}

func (b Bypass) hasName(host string) bool {
	matches := func(domain string) bool { return strings.HasSuffix("."+host, domain) }
	return matches(".localhost") || slices.ContainsFunc(b.domains, matches)
}

func (b Bypass) hasAddr(a netip.Addr) bool {
	return plain(a).IsLoopback() || slices.ContainsFunc(b.networks, func(p netip.Prefix) bool { return p.Contains(plain(a)) })
}

// UseProxy replaces the proxy for later requests, and reports whether it differs from the previous one.
func (g *Guard) UseProxy(p Proxy) bool { return !reflect.DeepEqual(g.proxy.Swap(&p), &p) }

// Transport returns the transport for requests to configured URLs. It connects through the guard, uses the proxy set by UseProxy,
// and keeps no idle connections. If no proxy is set and fallback is not nil, fallback chooses one.
func (g *Guard) Transport(fallback func(*http.Request) (*url.URL, error)) *http.Transport {
	return &http.Transport{
		Proxy: func(r *http.Request) (*url.URL, error) {
			if err := g.Check(r.URL.Hostname()); err != nil { // Otherwise the proxy would connect to the forbidden address.
				return nil, err
			}
			switch p := g.proxy.Load(); {
			case p.URL != nil || p.Err != nil:
				return g.proxyFor(r.Context(), p, r.URL.Hostname())
			case fallback != nil:
				return fallback(r)
			}
			return nil, nil
		},
		OnProxyConnectResponse: func(_ context.Context, proxy *url.URL, _ *http.Request, res *http.Response) error {
			if res.StatusCode != http.StatusOK {
				return fmt.Errorf("the proxy %s answered %d %s", proxy.Host, res.StatusCode, http.StatusText(res.StatusCode))
			}
			return nil
		},
		DialContext: g.DialContext, TLSHandshakeTimeout: 10 * time.Second, DisableKeepAlives: true,
	}
}

// proxyFor returns the proxy for a host, or nil for a direct connection. The proxy chooses among a name's addresses, so none
// of them may be forbidden. A name that this machine cannot resolve is left to the proxy: such networks often have no
// public DNS.
func (g *Guard) proxyFor(ctx context.Context, p *Proxy, host string) (*url.URL, error) {
	found := []string{host}
	if _, err := netip.ParseAddr(host); err != nil {
		name := strings.TrimSuffix(strings.ToLower(host), ".")
		if p.Bypass.hasName(name) {
			return nil, nil
		}
		if !isName(name) {
			return nil, fmt.Errorf("%.64q is not sent to the proxy: write an IP address in its usual form, and a name in ASCII", host)
		}
		ctx, cancel := context.WithTimeout(ctx, tryTime)
		defer cancel()
		found, _ = g.nw.LookupHost(ctx, host)
	}
	direct := false
	for _, text := range found {
		a, err := netip.ParseAddr(text)
		if err == nil {
			err = g.check(host, a)
		}
		if err != nil {
			return nil, err
		}
		direct = direct || p.Bypass.hasAddr(a)
	}
	if direct {
		return nil, nil
	}
	return p.URL, p.Err
}
