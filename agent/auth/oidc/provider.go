package oidc

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/coreos/go-oidc/v3/oidc"
	"golang.org/x/oauth2"

	"github.com/ushercluster/usher/agent/auth/account"
	"github.com/ushercluster/usher/agent/auth/internal/discovery"
)

// User is who signs in, or may not, in the words of all providers.
type User = account.User

// Login is what the caller brings to both ends.
type Login = account.Login

// Error is why nobody does.
type Error = account.Error

// Kind is that of an Error.
type Kind = account.Kind

// See package account.
const (
	Unreachable = account.Unreachable
	Refused     = account.Refused
	Unbelieved  = account.Unbelieved
	NotAllowed  = account.NotAllowed

	Everybody = account.Everybody
)

func fail(kind Kind, format string, args ...any) error { return account.Fail(kind, format, args...) }

// Config describes a provider as it knows this cluster.
type Config struct {
	Issuer      string // its URL, as its tokens name it
	ClientID    string
	Secret      string   // "" for a public client
	Scopes      []string // beside openid
	NameClaim   string   // the claim that names the user
	GroupsClaim string   // and their groups; "" for none
	Allow       []string // see account.CheckAllow
	Client      *http.Client
	Now         func() time.Time
}

// Provider is one provider. It is safe for concurrent use.
type Provider struct {
	cfg    Config
	client *http.Client

	about *discovery.Inquiry[*about]
	last  atomic.Pointer[attempt]
	down  atomic.Pointer[attempt] // the last failure to begin a sign-in; nil once one has begun

	suspect atomic.Pointer[attempt] // the last one with a fault; nil after a successful one
	failed  atomic.Pointer[attempt] // the same, if the fault concerns all users

	userInfoHasGroups atomic.Bool // the userinfo endpoint has supplied groups that an ID token lacked
}

// about is what a provider says of itself (OpenID Connect Discovery 1.0, RFC 9207).
type about struct {
	provider    *oidc.Provider
	raw         string
	NamesIssuer bool     `json:"authorization_response_iss_parameter_supported"`
	AuthMethods []string `json:"token_endpoint_auth_methods_supported"`
	SignOut     string   `json:"end_session_endpoint"`
	Keys        string   `json:"jwks_uri"`
	Revocation  string   `json:"revocation_endpoint"`
}

// New makes a Provider. It asks nobody yet.
func New(cfg Config) *Provider {
	p := &Provider{cfg: cfg, client: discovery.Client(cfg.Client)}
	p.about = discovery.New("the provider at "+cfg.Issuer, cfg.Now, p.ask)
	return p
}

// CheckIssuer checks the address of a provider: whoever answers there can sign in as anybody.
func CheckIssuer(issuer string) error {
	u, err := url.Parse(issuer)
	switch {
	case err != nil || u.Host == "" || u.User != nil || u.RawQuery != "" || u.Fragment != "":
		return fmt.Errorf("%.128q is no address of a provider: write it as its tokens do, such as https://login.example.com", issuer)
	case strings.Contains(issuer, anyTenant):
		return errors.New(tenantAdvice(issuer))
	case !discovery.IsSafe(u):
		return fmt.Errorf("%.128q: whoever answers there can sign in as anybody, so it must be https, or on this machine", issuer)
	}
	return nil
}

// anyTenant is the placeholder in the issuer of Microsoft Entra ID's endpoints for all tenants (common and organizations).
const anyTenant = "{tenantid}"

func tenantAdvice(issuer string) string {
	return fmt.Sprintf("%.128q stands for all tenants of Microsoft Entra ID: use the issuer %.128s, with the directory (tenant) ID from the app registration",
		issuer, strings.ReplaceAll(issuer, anyTenant, "TENANT-ID"))
}

// ask is what the provider says of itself. The former answer stays if it is the same, because it has read the keys.
func (p *Provider) ask(ctx context.Context, former *about) (*about, error) {
	found, err := oidc.NewProvider(oidc.ClientContext(ctx, p.client), p.cfg.Issuer)
	var other *oidc.IssuerMismatchError
	if errors.As(err, &other) {
		if strings.Contains(other.Discovered, anyTenant) {
			return nil, fail(Unreachable, "%s", tenantAdvice(other.Discovered))
		}
		return nil, fail(Unreachable, "the provider at %s calls itself %.128q: use that as the issuer, to the last letter", p.cfg.Issuer, other.Discovered)
	}
	if err != nil {
		return nil, fail(Unreachable, "the provider at %s says nothing of itself (/.well-known/openid-configuration): %.512s", p.cfg.Issuer, err)
	}
	a := &about{provider: found}
	var raw rawJSON
	if err := errors.Join(found.Claims(a), found.Claims(&raw)); err != nil {
		return nil, fail(Unreachable, "what the provider at %s says of itself cannot be read: %.512s", p.cfg.Issuer, err)
	}
	if a.raw = string(raw); former != nil && former.raw == a.raw {
		return former, nil
	}
	end := found.Endpoint()
	addresses := map[string]string{"authorization_endpoint": end.AuthURL, "token_endpoint": end.TokenURL, "jwks_uri": a.Keys}
	if info := found.UserInfoEndpoint(); info != "" { // not every provider has one
		addresses["userinfo_endpoint"] = info
	}
	for name, address := range addresses {
		if u, err := url.Parse(address); err != nil || !discovery.IsSafe(u) {
			return nil, fail(Unreachable, "the provider at %s has its %s at %.128q, which is neither https nor on this machine", p.cfg.Issuer, name, address)
		}
	}
	return a, nil
}

// rawJSON is a document as it came.
type rawJSON []byte

// UnmarshalJSON implements json.Unmarshaler.
func (r *rawJSON) UnmarshalJSON(b []byte) error { *r = slices.Clone(b); return nil }

// client is this cluster as the provider knows it. redirect is where it sends browsers back to.
func (p *Provider) oauth(a *about, redirect string) *oauth2.Config {
	c := &oauth2.Config{
		ClientID: p.cfg.ClientID, ClientSecret: p.cfg.Secret, Endpoint: a.provider.Endpoint(), RedirectURL: redirect,
		Scopes: append([]string{oidc.ScopeOpenID}, p.cfg.Scopes...),
	}
	// To find out by trying would spend the code.
	c.Endpoint.AuthStyle = oauth2.AuthStyleInHeader
	if p.cfg.Secret == "" || len(a.AuthMethods) > 0 && !slices.Contains(a.AuthMethods, "client_secret_basic") {
		c.Endpoint.AuthStyle = oauth2.AuthStyleInParams
	}
	return c
}

// Address is where the browser goes to sign in.
func (p *Provider) Address(ctx context.Context, redirect string, l Login) (string, error) {
	a, err := p.about.Answer(ctx)
	if err == nil {
		p.down.Store(nil)
	} else if !errors.Is(ctx.Err(), context.Canceled) { // otherwise the browser has left
		p.down.Store(&attempt{at: p.cfg.Now(), fault: "the provider's configuration cannot be loaded"})
	}
	return p.address(a, err, redirect, l)
}

// AddressSoon is Address for a user who is signed in still, and can go on without it.
func (p *Provider) AddressSoon(ctx context.Context, redirect string, l Login) (string, error) {
	a, err := p.about.Soon(ctx)
	return p.address(a, err, redirect, l)
}

func (p *Provider) address(a *about, err error, redirect string, l Login) (string, error) {
	if err != nil {
		return "", err
	}
	return p.oauth(a, redirect).AuthCodeURL(l.State, oidc.Nonce(l.Nonce), oauth2.S256ChallengeOption(l.Verifier)), nil
}

// SignOutAddress is where a user signs out of the provider, too; "" when it has no such page, or is not to be reached.
func (p *Provider) SignOutAddress(ctx context.Context) string {
	a, err := p.about.Answer(ctx)
	if err != nil {
		return ""
	}
	u, err := url.Parse(a.SignOut)
	if err != nil || !discovery.IsSafe(u) {
		return ""
	}
	q := u.Query()
	q.Set("client_id", p.cfg.ClientID)
	u.RawQuery = q.Encode()
	return u.String()
}
