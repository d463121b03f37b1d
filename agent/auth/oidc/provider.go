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

// User is an authenticated user.
type User = account.User

// Login holds the values that the caller passes to both Address and Finish.
type Login = account.Login

// Error describes a failed sign-in.
type Error = account.Error

// Kind classifies an Error.
type Kind = account.Kind

// The kinds of Error that this package returns. Package account describes them.
const (
	Unreachable = account.Unreachable
	Refused     = account.Refused
	Unbelieved  = account.Unbelieved
	NotAllowed  = account.NotAllowed

	Everybody = account.Everybody
)

func fail(kind Kind, format string, args ...any) error { return account.Fail(kind, format, args...) }

// Config describes a provider and this cluster's registration with it.
type Config struct {
	Issuer      string // the provider's URL, exactly as in its tokens
	ClientID    string
	Secret      string   // "" for a public client
	Scopes      []string // in addition to openid
	NameClaim   string   // the claim that names the user
	GroupsClaim string   // where to find the user's groups; "" for none
	Allow       []string // see account.CheckAllow
	Client      *http.Client
	Now         func() time.Time
}

// Provider is a client for one identity provider. It is safe for concurrent use.
type Provider struct {
	cfg    Config
	client *http.Client

	metadata *discovery.Cache[*metadata]
	last     atomic.Pointer[attempt]
	down     atomic.Pointer[attempt] // the last failure to begin a sign-in; nil once one has begun

	suspect atomic.Pointer[attempt] // the last attempt with a fault; nil after a success
	failed  atomic.Pointer[attempt] // like suspect, but set only if the fault concerns all users

	userInfoHasGroups atomic.Bool // the userinfo endpoint has supplied groups that an ID token lacked
}

// metadata is a provider's discovery document (OpenID Connect Discovery 1.0, RFC 9207).
type metadata struct {
	provider    *oidc.Provider
	raw         string
	NamesIssuer bool     `json:"authorization_response_iss_parameter_supported"`
	AuthMethods []string `json:"token_endpoint_auth_methods_supported"`
	SignOut     string   `json:"end_session_endpoint"`
	Keys        string   `json:"jwks_uri"`
	Revocation  string   `json:"revocation_endpoint"`
}

// New returns a Provider. It sends no requests yet.
func New(cfg Config) *Provider {
	p := &Provider{cfg: cfg, client: discovery.Client(cfg.Client)}
	p.metadata = discovery.New("the provider at "+cfg.Issuer, cfg.Now, p.loadMetadata)
	return p
}

// CheckIssuer validates a provider's URL. The connection must be secure, because an impostor could sign in as any user.
func CheckIssuer(issuer string) error {
	u, err := url.Parse(issuer)
	switch {
	case err != nil || u.Host == "" || u.User != nil || u.RawQuery != "" || u.Fragment != "":
		return fmt.Errorf("%.128q is not a valid issuer URL: use the issuer from the provider's tokens, such as https://login.example.com",
			issuer)
	case strings.Contains(issuer, anyTenant):
		return errors.New(tenantAdvice(issuer))
	case !discovery.IsSafe(u):
		return fmt.Errorf("%.128q must use https or be on this machine, "+
			"because an attacker who intercepts the connection could sign in as any user", issuer)
	}
	return nil
}

// anyTenant is the placeholder in the issuer of Microsoft Entra ID's endpoints for all tenants (common and organizations).
const anyTenant = "{tenantid}"

func tenantAdvice(issuer string) string {
	return fmt.Sprintf("%.128q stands for all tenants of Microsoft Entra ID: use the issuer %.128s, with the directory (tenant) ID from the app registration",
		issuer, strings.ReplaceAll(issuer, anyTenant, "TENANT-ID"))
}

// loadMetadata fetches the discovery document. If it is unchanged, former is returned, because that has the signing keys cached.
func (p *Provider) loadMetadata(ctx context.Context, former *metadata) (*metadata, error) {
	found, err := oidc.NewProvider(oidc.ClientContext(ctx, p.client), p.cfg.Issuer)
	if other, ok := errors.AsType[*oidc.IssuerMismatchError](err); ok {
		if strings.Contains(other.Discovered, anyTenant) {
			return nil, fail(Unreachable, "%s", tenantAdvice(other.Discovered))
		}
		return nil, fail(Unreachable, "the provider at %s calls itself %.128q: use exactly that as the issuer", p.cfg.Issuer,
			other.Discovered)
	}
	if err != nil {
		return nil, fail(Unreachable, "cannot load the configuration of the provider at %s (/.well-known/openid-configuration): %.512s",
			p.cfg.Issuer, err)
	}
	a := &metadata{provider: found}
	var raw rawJSON
	if err := errors.Join(found.Claims(a), found.Claims(&raw)); err != nil {
		return nil, fail(Unreachable, "cannot parse the configuration of the provider at %s: %.512s", p.cfg.Issuer, err)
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
			return nil, fail(Unreachable, "the provider at %s has its %s at %.128q, which is neither https nor on this machine",
				p.cfg.Issuer, name, address)
		}
	}
	return a, nil
}

// rawJSON is an unparsed JSON document.
type rawJSON []byte

// UnmarshalJSON implements json.Unmarshaler.
func (r *rawJSON) UnmarshalJSON(b []byte) error { *r = slices.Clone(b); return nil }

// oauth returns this cluster's OAuth client configuration with the given redirect URI.
func (p *Provider) oauth(a *metadata, redirect string) *oauth2.Config {
	c := &oauth2.Config{
		ClientID: p.cfg.ClientID, ClientSecret: p.cfg.Secret, Endpoint: a.provider.Endpoint(), RedirectURL: redirect,
		Scopes: append([]string{oidc.ScopeOpenID}, p.cfg.Scopes...),
	}
	// Set the style explicitly, because detecting it by trial could use up the authorization code.
	c.Endpoint.AuthStyle = oauth2.AuthStyleInHeader
	if p.cfg.Secret == "" || len(a.AuthMethods) > 0 && !slices.Contains(a.AuthMethods, "client_secret_basic") {
		c.Endpoint.AuthStyle = oauth2.AuthStyleInParams
	}
	return c
}

// Address returns the URL to which the browser is redirected to sign in.
func (p *Provider) Address(ctx context.Context, redirect string, l Login) (string, error) {
	a, err := p.metadata.Get(ctx)
	if err == nil {
		p.down.Store(nil)
	} else if !errors.Is(ctx.Err(), context.Canceled) { // Ignore the failure if the browser has disconnected.
		p.down.Store(&attempt{at: p.cfg.Now(), fault: "the provider's configuration cannot be loaded"})
	}
	// Google has no sign-out page for applications, and would otherwise keep using the account that the browser used before.
	if p.cfg.Issuer == googleIssuer {
		return p.address(a, err, redirect, l, oauth2.SetAuthURLParam("prompt", "select_account"))
	}
	return p.address(a, err, redirect, l)
}

// AddressSoon is like Address but gives up quickly. It is for rechecking a user who is still signed in and can continue without the
// provider.
func (p *Provider) AddressSoon(ctx context.Context, redirect string, l Login) (string, error) {
	a, err := p.metadata.Soon(ctx)
	return p.address(a, err, redirect, l)
}

func (p *Provider) address(a *metadata, err error, redirect string, l Login, options ...oauth2.AuthCodeOption) (string, error) {
	if err != nil {
		return "", err
	}
	if l.Silent {
		options = append(options, oauth2.SetAuthURLParam("prompt", "none"))
	}
	options = append(options, oidc.Nonce(l.Nonce), oauth2.S256ChallengeOption(l.Verifier))
	return p.oauth(a, redirect).AuthCodeURL(l.State, options...), nil
}

// SignOutAddress returns the URL of the provider's sign-out page, or "" if it has none or is unreachable.
func (p *Provider) SignOutAddress(ctx context.Context) string {
	a, err := p.metadata.Get(ctx)
	if err != nil {
		return ""
	}
	return a.signOutWith("client_id", p.cfg.ClientID)
}

// signOutWith returns the URL of the sign-out page with one more parameter, or "" if there is no such page.
func (a *metadata) signOutWith(name, value string) string {
	u, err := url.Parse(a.SignOut)
	if err != nil || !discovery.IsSafe(u) {
		return ""
	}
	q := u.Query()
	q.Set(name, value)
	u.RawQuery = q.Encode()
	return u.String()
}

// SignOutNeedsToken reports whether the sign-out page rejects a request without an ID token, as Okta's does. Okta is recognized by the
// page's path, because its customers may use their own domains.
func (p *Provider) SignOutNeedsToken(ctx context.Context) bool {
	a, err := p.metadata.Get(ctx)
	return err == nil && strings.Contains(a.SignOut, "/oauth2/") && strings.HasSuffix(a.SignOut, "/v1/logout")
}

// FinishSignOut is like Finish, but signs no user in. It returns the URL of the sign-out page with the new ID token, which it does
// not verify, because only the provider reads it.
func (p *Provider) FinishSignOut(ctx context.Context, redirect string, response url.Values, l Login) (string, error) {
	a, err := p.metadata.Get(ctx)
	if err != nil {
		return "", err
	}
	_, idToken, err := p.redeem(ctx, a, redirect, response, l, &attempt{})
	if err != nil {
		return "", err
	}
	if to := a.signOutWith("id_token_hint", idToken); to != "" {
		return to, nil
	}
	return "", fail(Unreachable, "the provider at %s has no sign-out page", p.cfg.Issuer)
}

// ScopeWarnings names each standard scope that the configuration depends on but does not request (OpenID Connect Core 5.4).
// They are not errors, because some providers send the claims anyway.
func ScopeWarnings(cfg Config) []string {
	var out []string
	need := func(scope, claim string) {
		if !slices.Contains(cfg.Scopes, scope) {
			out = append(out, fmt.Sprintf("the scope %s is not requested, so the provider may not send the claim %s that users need to sign in; "+
				"--scope replaces the whole list, so use --scope %s",
				scope, claim, strings.Join(append(slices.Clone(cfg.Scopes), scope), " --scope ")))
			cfg.Scopes = append(slices.Clone(cfg.Scopes), scope)
		}
	}
	if slices.Contains([]string{"preferred_username", "nickname", "name", "given_name", "family_name"}, cfg.NameClaim) {
		need("profile", cfg.NameClaim)
	}
	if cfg.needsEmail() {
		need("email", "email")
	}
	return out
}

// needsEmail reports whether users are named or admitted by their e-mail address.
func (cfg *Config) needsEmail() bool { return cfg.NameClaim == "email" || cfg.allows("domain:") }

// allows reports whether an entry of Allow has the given prefix.
func (cfg *Config) allows(prefix string) bool {
	return slices.ContainsFunc(cfg.Allow, func(s string) bool { return strings.HasPrefix(s, prefix) })
}

// logoutAge is how long a logout token is accepted, regardless of its own expiry. Anyone who has the token can replay it to sign
// the user out again.
const logoutAge = 10 * time.Minute

// ReadLogout verifies the token with which the provider announces a sign-out (OpenID Connect Back-Channel Logout 1.0, 2.6).
func (p *Provider) ReadLogout(ctx context.Context, token string) (account.Logout, error) {
	a, err := p.metadata.Get(ctx)
	if err != nil {
		return account.Logout{}, err
	}
	t, err := p.verifier(a).VerifyLogout(oidc.ClientContext(ctx, p.client), token)
	if err != nil {
		return account.Logout{}, tokenError("logout token", err)
	}
	if p.cfg.Now().Sub(t.IssuedAt).Abs() > logoutAge {
		return account.Logout{}, fail(Unbelieved, "the logout token was issued at %s: it is too old, or a clock is wrong",
			t.IssuedAt.UTC().Format(time.RFC3339))
	}
	return account.Logout{Subject: t.Subject, Session: t.SessionID}, nil
}
