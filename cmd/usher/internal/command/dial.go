package command

import (
	"cmp"
	"context"
	"errors"
	"net"
	"net/http"
	"net/url"
	"strings"
	"sync"
	"time"

	"golang.org/x/net/http/httpproxy"

	"github.com/ushercluster/usher/agent/api"
)

const (
	dialTimeout = 9 * time.Second
	headStart   = 250 * time.Millisecond // of each address before the next one is tried too
	probeTime   = 3 * time.Second
	directTime  = 5 * time.Second // to connect before a proxy is used instead
)

// dialHealthy returns an api.ClientConfig.Dial for a host name that may lead to several nodes. It asks them for their health first,
// without a credential, because a node that hangs or is cut off from the others still accepts connections.
func dialHealthy(cfg api.ClientConfig) func(ctx context.Context, network, address string) (net.Conn, error) {
	dialer := &net.Dialer{Timeout: dialTimeout}
	return func(ctx context.Context, network, address string) (net.Conn, error) {
		host, port, _ := net.SplitHostPort(address)
		all, _ := net.DefaultResolver.LookupHost(ctx, host) // The dial below reports any error.
		if len(all) < 2 {
			return dialer.DialContext(ctx, network, address)
		}
		best := chooseNode(ctx, all, func(ctx context.Context, ip string) (api.Health, error) {
			client, err := api.NewClient(api.ClientConfig{
				Address: cfg.Address, TLS: cfg.TLS, UserAgent: cfg.UserAgent,
				Dial: func(context.Context, string, string) (net.Conn, error) {
					return dialer.DialContext(ctx, network, net.JoinHostPort(ip, port))
				},
			})
			if err != nil {
				return api.Health{}, err
			}
			defer client.Close()
			return client.Health(ctx)
		})
		return dialer.DialContext(ctx, network, net.JoinHostPort(cmp.Or(best, host), port))
	}
}

// fallbackProxy returns an api.ClientConfig.Proxy that follows HTTPS_PROXY and NO_PROXY, or nil if they name no proxy for address. It
// uses the proxy only if dial fails, because many machines set one that cannot reach their cluster.
func (p *Program) fallbackProxy(address string, dial func(network, address string) (net.Conn, error)) func(*http.Request) (*url.URL, error) {
	variable := func(name string) string {
		upper, _ := p.Env(name)
		lower, _ := p.Env(strings.ToLower(name))
		return cmp.Or(upper, lower)
	}
	u, err := url.Parse(address)
	if err != nil { // api.NewClient reports that.
		return nil
	}
	proxy, _ := (&httpproxy.Config{HTTPSProxy: variable("HTTPS_PROXY"), NoProxy: variable("NO_PROXY")}).ProxyFunc()(u)
	if proxy == nil {
		return nil
	}
	choose := sync.OnceValue(func() *url.URL {
		conn, err := dial("tcp", net.JoinHostPort(u.Hostname(), cmp.Or(u.Port(), "443")))
		if err != nil {
			return proxy
		}
		_ = conn.Close() // Nothing was sent.
		return nil
	})
	return func(*http.Request) (*url.URL, error) { return choose(), nil }
}

// chooseNode returns the first address that proves healthy. Failing that, it returns one whose server can say what is wrong, or "".
func chooseNode(ctx context.Context, all []string, probe func(context.Context, string) (api.Health, error)) (best string) {
	var probes sync.WaitGroup
	defer probes.Wait()
	ctx, cancel := context.WithTimeout(ctx, probeTime+time.Duration(len(all))*headStart)
	defer cancel()
	type result struct {
		address string
		health  api.Health
		err     error
	}
	results, started := make(chan result, len(all)), 0
	for ended := 0; ended < len(all); {
		var next <-chan time.Time
		if started < len(all) {
			address := all[started]
			probes.Go(func() {
				health, err := probe(ctx, address)
				results <- result{address, health, err}
			})
			started, next = started+1, time.After(headStart)
		}
		select {
		case <-next:
		case r := <-results:
			ended++
			_, failed := errors.AsType[*net.OpError](r.err)
			switch {
			case r.health.Status == api.HealthOK:
				return r.address
			case r.health.Status == api.HealthNoQuorum, best == "" && !failed && ctx.Err() == nil: // An untrusted certificate, for example, is a response.
				best = r.address
			}
		}
	}
	return best
}
