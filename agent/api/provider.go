package api

import (
	"context"
	"net/http"
	"time"
)

// ProviderSpec is the definition of an identity provider. Issuer, ClientID, Scopes and GroupsClaim have their OpenID Connect
// meanings.
type ProviderSpec struct {
	Kind        string   `json:"kind,omitempty"`         // ldap, saml or local; absent for OpenID Connect
	Issuer      string   `json:"issuer"`                 // the provider's URL, as it appears in its tokens
	ClientID    string   `json:"client_id"`              // this cluster's ID at the provider
	Allow       []string `json:"allow"`                  // who may sign in: domain:corp.example, group:NAME or everybody
	Scopes      []string `json:"scopes,omitempty"`       // requested in addition to openid; email and profile by default
	NameClaim   string   `json:"name_claim,omitempty"`   // the claim that names the user; preferred_username by default
	GroupsClaim string   `json:"groups_claim,omitempty"` // the claim with the user's groups; groups by default

	NoGroupsClaim bool `json:"no_groups_claim,omitempty"` // if set, an empty groups_claim disables groups

	// The following fields apply to an LDAP directory, where name_claim is an attribute. Omitted values are discovered from the
	// directory.

	URLs     []string `json:"urls,omitempty"`      // ldaps://, or ldap:// with StartTLS; tried in this order
	BindName string   `json:"bind_name,omitempty"` // the account used for searches; the provider's secret is its password
	BaseDN   string   `json:"base_dn,omitempty"`   // the subtree that contains the users
	Filter   string   `json:"filter,omitempty"`    // search filter for one user; {name} stands for the typed name
	CA       string   `json:"ca,omitempty"`        // PEM certificates of the CAs that sign the directory's certificates

	// A SAML provider needs one of the following two fields. Its issuer and client_id are entity IDs, and are optional.

	MetadataURL string `json:"metadata_url,omitempty"` // where the provider publishes its metadata
	MetadataXML string `json:"metadata,omitempty"`     // the metadata itself; unneeded parts are not stored
}

// ProviderChange is the body of PUT /v1/providers/{name}.
type ProviderChange struct {
	ProviderSpec
	Secret string `json:"secret,omitempty"` // the client secret; "" keeps the current one

	// Keytab is a directory's Kerberos keytab, which lets browsers in the domain sign in without a password. If it is absent, the
	// current one is kept.
	Keytab    []byte `json:"keytab,omitempty"`
	KeytabRC4 bool   `json:"keytab_rc4,omitempty"` // also accept the keytab's weak RC4 keys
	NoKeytab  bool   `json:"no_keytab,omitempty"`  // remove the current keytab
}

// Provider is an identity provider, which signs users in.
type Provider struct {
	Meta
	Row
	Name string `json:"name"`
	ProviderSpec
	HasSecret bool      `json:"has_secret"`
	HasKeytab bool      `json:"has_keytab,omitempty"`
	InUse     bool      `json:"in_use"`             // the setting sign_in.provider selects it
	Callback  string    `json:"callback,omitempty"` // the URL to which it must redirect users; absent until sign_in.url is set
	Warnings  []string  `json:"warnings,omitempty"` // settings that probably keep users from signing in
	By        string    `json:"by"`
	At        time.Time `json:"at,omitzero"`

	// LocalUsers names the local users who can sign in, whatever Allow says. It is set for a local provider and for a directory in use.
	LocalUsers []string `json:"local_users,omitempty"`
	// JWTIssuers names the issuers whose tokens sign_in.jwt admits, whatever Allow says. It is set for the provider in use.
	JWTIssuers []string `json:"jwt_issuers,omitempty"`
}

// ProviderTestUser is the optional body of POST /v1/providers/{name}/test. It names a user to look up in a directory.
type ProviderTestUser struct {
	User     string `json:"user,omitempty"`
	Password string `json:"password,omitempty"` // tried once; without one the user is only looked up
}

// ProviderTest is the result of testing an identity provider.
type ProviderTest struct {
	Meta
	OK       bool   `json:"ok"`
	Problem  string `json:"problem,omitempty"`
	Callback string `json:"callback,omitempty"`
	// HostProblems describes what prevents users from reaching some hosts, as seen by the responding node. It also includes other
	// warnings.
	HostProblems []string `json:"host_problems,omitempty"`
	Steps        []string `json:"steps,omitempty"` // the results of the test's steps, in order
}

// ProviderUse is the body of POST /v1/providers/{name}/use.
type ProviderUse struct {
	URL string `json:"url,omitempty"` // for sign_in.url; the default is its present value, or else the only host with door.https
}

// ProviderInUse describes how users sign in after UseProvider.
type ProviderInUse struct {
	Meta
	Name     string   `json:"name"`
	URL      string   `json:"url"`
	Callback string   `json:"callback,omitempty"` // the URL to register with the provider, if it has its own sign-in page
	Warnings []string `json:"warnings,omitempty"` // about applications that stay open, or that users cannot open
	Actions  []Action `json:"actions,omitempty"`  // the steps that Warnings suggest

	// StartPage is the address of an application at which users sign in. It is absent if only the default application has a sign-in.
	StartPage string `json:"start_page,omitempty"`
}

// UseProvider tests a provider, and sets sign_in.provider, sign_in.url and user.source in one change. It changes nothing if no one could
// then sign in.
func (c *Client) UseProvider(ctx context.Context, name string, in ProviderUse, opts ...Option) (ProviderInUse, error) {
	return c.exchange[ProviderInUse](ctx, http.MethodPost, "/v1/providers/"+segment(name)+"/use", in, opts)
}

// ProviderMetadata describes this cluster to a SAML provider.
type ProviderMetadata struct {
	Meta
	XML      string `json:"xml"`
	EntityID string `json:"entity_id"` // the cluster's entity ID
	Callback string `json:"callback"`  // the URL to which the provider sends users back
	Address  string `json:"address"`   // the URL where the doors serve the XML once the provider is in use
}

// ProviderMetadata returns the cluster's metadata for a SAML provider.
func (c *Client) ProviderMetadata(ctx context.Context, name string, opts ...Option) (ProviderMetadata, error) {
	return c.get[ProviderMetadata](ctx, "/v1/providers/"+segment(name)+"/metadata", opts)
}

// Providers lists the identity providers, sorted by name.
func (c *Client) Providers(ctx context.Context, opts ...Option) (List[Provider], error) {
	return c.get[List[Provider]](ctx, "/v1/providers", opts)
}

// Provider returns one identity provider.
func (c *Client) Provider(ctx context.Context, name string, opts ...Option) (Provider, error) {
	return c.get[Provider](ctx, "/v1/providers/"+segment(name), opts)
}

// PutProvider creates or updates an identity provider. See IfAbsent and IfMatch.
func (c *Client) PutProvider(ctx context.Context, name string, p ProviderChange, opts ...Option) (Provider, error) {
	return c.exchange[Provider](ctx, http.MethodPut, "/v1/providers/"+segment(name), p, opts)
}

// RemoveProvider removes an identity provider that is not in use.
func (c *Client) RemoveProvider(ctx context.Context, name string, opts ...Option) error {
	_, err := c.exchange[Nothing](ctx, http.MethodDelete, "/v1/providers/"+segment(name), nil, opts)
	return err
}

// TestProvider makes the responding node check whether an identity provider recognizes this cluster.
func (c *Client) TestProvider(ctx context.Context, name string, opts ...Option) (ProviderTest, error) {
	return c.exchange[ProviderTest](ctx, http.MethodPost, "/v1/providers/"+segment(name)+"/test", nil, opts)
}

// TestProviderWith is like TestProvider, but also looks up a user.
func (c *Client) TestProviderWith(ctx context.Context, name string, u ProviderTestUser, opts ...Option) (ProviderTest, error) {
	return c.exchange[ProviderTest](ctx, http.MethodPost, "/v1/providers/"+segment(name)+"/test", u, opts)
}

// SignOutUser ends all sign-ins of a user, with their sessions.
func (c *Client) SignOutUser(ctx context.Context, user string, opts ...Option) error {
	_, err := c.exchange[Nothing](ctx, http.MethodPost, "/v1/users/"+segment(user)+"/sign-out", nil, opts)
	return err
}
