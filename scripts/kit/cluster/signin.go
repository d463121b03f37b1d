//go:build unix

package cluster

import (
	"context"
	"crypto/rand"
	"crypto/tls"
	"fmt"
	"net"
	"net/http"
	"net/http/cookiejar"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/auth/oidc"
	"github.com/ushercluster/usher/agent/auth/oidc/oidctest"
)

// Provider is a fake identity provider on loopback. It signs every visitor in as the user in its User field.
type Provider struct {
	*oidctest.Provider
	server *http.Server
}

// SignUsersIn starts a provider and requires sign-in at all doors, with address as sign_in.url. The doors apply the change shortly
// afterwards. The caller must close the provider.
func (c *Cluster) SignUsersIn(ctx context.Context, address string) (*Provider, error) {
	ln, err := new(net.ListenConfig).Listen(ctx, "tcp", "127.0.0.1:0")
	if err != nil {
		return nil, fmt.Errorf("open the provider: %w", err)
	}
	p := &Provider{Provider: oidctest.New("http://"+ln.Addr().String(), "usher", rand.Text(), address+"/usher/sign-in/callback")}
	p.server = &http.Server{Handler: p.Provider, ReadHeaderTimeout: askWithin}
	go func() { _ = p.server.Serve(ln) }() // until Close
	client := c.Agents[0].Client
	spec := api.ProviderSpec{Issuer: p.Issuer, ClientID: p.ClientID, Allow: []string{oidc.Everybody}}
	if _, err := client.PutProvider(ctx, "corp", api.ProviderChange{ProviderSpec: spec, Secret: p.Secret}); err != nil {
		_ = p.Close()
		return nil, fmt.Errorf("add the provider: %w", err)
	}
	for _, s := range [][2]string{{"sign_in.url", address}, {"sign_in.provider", "corp"}, {"user.source", "sign-in"}} {
		if _, err := client.SetSetting(ctx, s[0], s[1]); err != nil {
			_ = p.Close()
			return nil, fmt.Errorf("set %s: %w", s[0], err)
		}
	}
	return p, nil
}

// Close stops the provider. Signed-in users are unaffected.
func (p *Provider) Close() error { return p.server.Close() }

// NewUser returns a client that keeps cookies and follows redirects, like a browser. It connects to door for every host that is not
// an IP address. trust is the TLS configuration, or nil without TLS.
func NewUser(door string, trust *tls.Config) (*http.Client, error) {
	jar, err := cookiejar.New(nil)
	if err != nil {
		return nil, err
	}
	dial := func(ctx context.Context, network, address string) (net.Conn, error) {
		if host, _, err := net.SplitHostPort(address); err != nil || net.ParseIP(host) == nil {
			address = door
		}
		return new(net.Dialer).DialContext(ctx, network, address)
	}
	return &http.Client{Jar: jar, Timeout: 10 * time.Second, Transport: &http.Transport{
		DialContext: dial, TLSClientConfig: trust, ForceAttemptHTTP2: trust != nil && len(trust.NextProtos) > 1,
	}}, nil
}
