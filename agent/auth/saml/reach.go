package saml

import (
	"context"
	"fmt"
	"net/http"
	"net/url"
	"sync/atomic"

	"github.com/ushercluster/usher/agent/auth/account"
	"github.com/ushercluster/usher/agent/auth/internal/discovery"
)

// reachability decides whether signed-in users can be sent to the provider for a recheck. With SAML only browsers have to reach
// the provider, so a failed probe can also mean that this node is behind a firewall. Rechecks must not stop in that case.
type reachability struct {
	probes   *discovery.Cache[struct{}]
	reached  atomic.Bool // a probe has received a response at least once
	signedIn atomic.Bool // a browser has brought a valid response at least once
}

// check returns an error if the provider seems to be down. It waits for a second at most.
func (r *reachability) check(ctx context.Context) error {
	_, err := r.probes.Soon(ctx)
	if r.signedIn.Load() && !r.reached.Load() {
		return nil
	}
	return err
}

// noteSignIn uses the first sign-in, at which the provider is known to be up, to find out whether probes reach it.
func (r *reachability) noteSignIn(ctx context.Context) {
	if !r.signedIn.Swap(true) {
		_, _ = r.probes.Soon(ctx) // a probe that gets a response sets reached
	}
}

// probe checks that the provider's sign-in page responds.
func (p *Provider) probe(ctx context.Context, _ struct{}) (struct{}, error) {
	m, err := p.known(ctx)
	if err != nil {
		return struct{}{}, err
	}
	if hostOf(m.at) == hostOf(p.cfg.MetadataURL) { // loading the metadata is the probe
		p.reach.reached.Store(true)
		return struct{}{}, nil
	}
	if err := p.head(ctx, m.at); err != nil {
		return struct{}{}, account.Fail(account.Unreachable, "the provider's sign-in page does not respond: %.512s", err)
	}
	return struct{}{}, nil
}

// head accepts any response but a gateway's error, because providers respond to a request without SAMLRequest with 400, 405 or 500.
func (p *Provider) head(ctx context.Context, address string) error {
	r, err := http.NewRequestWithContext(ctx, http.MethodHead, address, nil)
	if err != nil {
		return err
	}
	resp, err := p.client.Do(r)
	if err != nil {
		return err
	}
	_ = resp.Body.Close() // there is no body
	if resp.StatusCode >= http.StatusBadGateway {
		return fmt.Errorf("its status is %s", resp.Status)
	}
	p.reach.reached.Store(true)
	return nil
}

func hostOf(address string) string {
	u, err := url.Parse(address)
	if err != nil {
		return ""
	}
	return u.Host
}
