package clustertest

import (
	"net/http"
	"net/http/httptest"
	"slices"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/auth/oidc"
	"github.com/ushercluster/usher/agent/auth/oidc/oidctest"
)

const (
	signInURL    = "http://localhost:8080" // the only address that is registered with the provider
	providerAddr = "127.0.0.1:5556"
)

// EnableSignIn starts a fake OpenID provider, adds it as corp, and requires users to sign in there. settings holds further pairs
// of keys and values.
func (c *Cluster) EnableSignIn(settings ...string) *oidctest.Provider {
	c.T.Helper()
	provider := c.startProvider()
	c.succeeds(c.Node(2).API().PutProvider(c.T.Context(), "corp", providerSpec()))
	c.requireSignIn(settings...)
	return provider
}

// startProvider starts a fake OpenID provider on each machine's loopback address.
func (c *Cluster) startProvider() *oidctest.Provider {
	c.T.Helper()
	provider := oidctest.New("http://"+providerAddr, "usher", "secret", signInURL+"/usher/sign-in/callback")
	for _, n := range c.Up() {
		listen(c.T, n, providerAddr, provider)
	}
	return provider
}

// providerSpec describes the provider of startProvider, and allows all of its users.
func providerSpec() api.ProviderChange {
	spec := api.ProviderSpec{Issuer: "http://" + providerAddr, ClientID: "usher", Allow: []string{oidc.Everybody}}
	return api.ProviderChange{ProviderSpec: spec, Secret: "secret"}
}

// requireSignIn makes users sign in at the provider corp, which must exist, and waits until all doors do so. settings holds
// further pairs of keys and values.
func (c *Cluster) requireSignIn(settings ...string) {
	c.T.Helper()
	all := slices.Concat([]string{"sign_in.url", signInURL, "sign_in.provider", "corp"}, settings, []string{"user.source", "sign-in"})
	for pair := range slices.Chunk(all, 2) {
		set(c.T, c.Node(1), pair[0], pair[1])
	}
	c.Settle()
}

// visitProvider requests an address of the provider. A browser cannot reach it over the network, because it listens on loopback.
func visitProvider(provider http.Handler, address string) *httptest.ResponseRecorder {
	w := httptest.NewRecorder()
	provider.ServeHTTP(w, httptest.NewRequest(http.MethodGet, address, nil))
	return w
}
