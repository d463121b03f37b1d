package command

import (
	"cmp"
	"context"
	"errors"
	"net"
	"sync"
	"time"

	"github.com/ushercluster/usher/agent/api"
)

const (
	dialTimeout = 9 * time.Second
	headStart   = 250 * time.Millisecond // of each address before the next one is tried too
	probeTime   = 3 * time.Second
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
