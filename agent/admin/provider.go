package admin

import (
	"cmp"
	"fmt"
	"net/http"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/auth/account"
	"github.com/ushercluster/usher/agent/auth/kerberos"
	"github.com/ushercluster/usher/agent/auth/oidc"
	"github.com/ushercluster/usher/fsm"
)

func providerRoutes() []route {
	const tables = fsm.InSignIns | fsm.InSettings
	const one = "/v1/providers/{name}"
	return []route{
		readRoute("/v1/providers", fsm.RoleViewer, "List the identity providers", listProviders, withTables(tables), withPages),
		readRoute(one, fsm.RoleViewer, "Show an identity provider", showProvider, withTables(tables)),
		readRoute(one+"/metadata", fsm.RoleViewer, "Show the cluster's metadata for a SAML provider", showProviderMetadata),
		writeRoute(http.MethodPut, one, fsm.KindPutProvider, "Create or update an identity provider; users must sign in again if it now admits different users", putProvider, withCondition),
		writeRoute(http.MethodDelete, one, fsm.KindRemoveProvider, "Remove an identity provider that is not in use", removeProvider, withCondition),
		actionRoute(http.MethodPost, one+"/test", fsm.RoleAdmin, "Test whether an identity provider recognizes this cluster", testProvider, withOptionalBody),
		writeRoute(http.MethodPost, "/v1/users/{user}/sign-out", fsm.KindSignOutUser, "Sign a user out everywhere, and end the user's sessions", signOutUser),
	}
}

func listProviders(c *call) (api.List[api.Provider], error) {
	w, err := c.parsePage()
	if err != nil {
		return api.List[api.Provider]{}, err
	}
	v, err := c.read()
	if err != nil {
		return api.List[api.Provider]{}, err
	}
	return listOf(w, v.Providers(), func(p *fsm.Provider) string { return p.Name }, func(p *fsm.Provider) api.Provider { return providerOf(v, p) }), nil
}

func showProvider(c *call) (api.Provider, error) {
	v, err := c.read()
	if err != nil {
		return api.Provider{}, err
	}
	return providerIn(v, c.r.PathValue("name"))
}

func providerIn(v fsm.View, name string) (api.Provider, error) {
	if row := v.Provider(name); row != nil {
		return providerOf(v, row), nil
	}
	p := notFound("there is no provider %q", truncate(name, 64))
	p.Next = "run usher provider list to see the names"
	return api.Provider{}, p
}

func providerOf(v fsm.View, p *fsm.Provider) api.Provider {
	out := api.Provider{
		Row: rowOf(p.Meta), Name: p.Name, By: p.By, At: p.At.Time(), HasSecret: v.Secret(fsm.ProviderSecret(p.Name)) != nil, HasKeytab: v.Secret(fsm.ProviderKeytab(p.Name)) != nil, InUse: v.Text("sign_in.provider") == p.Name,
		ProviderSpec: api.ProviderSpec{
			Issuer: p.Issuer, ClientID: p.ClientID, Allow: p.Allow, Scopes: p.Scopes, NameClaim: p.NameClaim, GroupsClaim: p.GroupsClaim,
			Kind: p.Kind, URLs: p.Directory.URLs, BindName: p.Directory.BindName, BaseDN: p.Directory.Base, Filter: p.Directory.Filter, CA: p.Directory.CA,
			MetadataURL: p.Metadata.URL, MetadataXML: p.Metadata.Text,
		},
	}
	if p.Kind == fsm.ProviderOIDC {
		out.Warnings = oidc.ScopeWarnings(oidc.Config{Scopes: p.Scopes, NameClaim: p.NameClaim, Allow: p.Allow})
	}
	out.NoGroupsClaim = hasOwnPage(p.Kind) && p.GroupsClaim == ""
	if at := v.Text("sign_in.url"); at != "" && hasOwnPage(p.Kind) {
		out.Callback = strings.TrimSuffix(at, "/") + v.Text("door.own_path") + "sign-in/callback"
	}
	return out
}

// hasOwnPage reports whether providers of a kind sign users in at a page of their own and then send claims.
func hasOwnPage(kind string) bool { return kind == fsm.ProviderOIDC || kind == fsm.ProviderSAML }

func putProvider(c *call, in api.ProviderChange) (api.Provider, error) {
	name := c.r.PathValue("name")
	row := fsm.Provider{
		Name: name, Kind: in.Kind, Issuer: in.Issuer, ClientID: in.ClientID, Allow: in.Allow, Scopes: in.Scopes, NameClaim: in.NameClaim, GroupsClaim: in.GroupsClaim,
		Directory: fsm.Directory{URLs: in.URLs, BindName: in.BindName, Base: in.BaseDN, Filter: in.Filter, CA: in.CA},
		Metadata:  fsm.Metadata{URL: in.MetadataURL, Text: in.MetadataXML},
	}
	if row.Kind == fsm.ProviderOIDC {
		row.NameClaim = cmp.Or(in.NameClaim, "preferred_username")
		if row.Scopes == nil {
			row.Scopes = []string{"email", "profile"}
		}
	}
	if hasOwnPage(row.Kind) && row.GroupsClaim == "" {
		if !in.NoGroupsClaim {
			row.GroupsClaim = "groups"
		} else if slices.ContainsFunc(row.Allow, func(s string) bool { return strings.HasPrefix(s, "group:") }) {
			return api.Provider{}, invalid(fmt.Sprintf("provider %s allows a group, but has no claim that names groups", name), "name one with --groups-claim, or change --allow")
		}
	}
	if row.Kind == fsm.ProviderLocal && len(row.Allow) == 0 {
		row.Allow = []string{account.Everybody}
	}
	if err := c.s.cfg.ValidateProvider(&row); err != nil {
		return api.Provider{}, invalid(err.Error(), "")
	}
	cmd := &fsm.PutProvider{Provider: row, If: c.condition.match, NoKeytab: in.NoKeytab}
	if row.Kind == fsm.ProviderSAML && in.Secret != "" {
		return api.Provider{}, invalid("a SAML provider takes no secret, because the cluster generates a key for it", "")
	}
	if row.Kind == fsm.ProviderSAML && !c.hasKeyFor(name) {
		key, err := c.s.cfg.NewProviderKey()
		if err != nil {
			return api.Provider{}, err
		}
		if cmd.KeyID, cmd.Sealed, err = c.s.cfg.Seal(fsm.ProviderSecret(name), key); err != nil {
			return api.Provider{}, err
		}
	}
	if in.Secret != "" {
		if len(in.Secret) > fsm.MaxSecretBytes || strings.ContainsAny(in.Secret, "\r\n\x00") {
			return api.Provider{}, invalid(fmt.Sprintf("a provider's secret must be one line of at most %d bytes", fsm.MaxSecretBytes), "")
		}
		var err error
		if cmd.KeyID, cmd.Sealed, err = c.s.cfg.Seal(fsm.ProviderSecret(name), []byte(in.Secret)); err != nil {
			return api.Provider{}, err
		}
	}
	if len(in.Keytab) > 0 {
		if err := c.sealKeytab(cmd, in); err != nil {
			return api.Provider{}, err
		}
	}
	if _, err := c.propose(cmd); err != nil {
		return api.Provider{}, err
	}
	return providerIn(c.view, name)
}

// hasKeyFor reports whether the provider already has a SAML key. The secret of another kind of provider does not qualify.
func (c *call) hasKeyFor(name string) bool {
	v := c.s.cfg.Backend.View()
	old := v.Provider(name)
	return old != nil && old.Kind == fsm.ProviderSAML && v.Secret(fsm.ProviderSecret(name)) != nil
}

func showProviderMetadata(c *call) (api.ProviderMetadata, error) {
	p, err := showProvider(c)
	switch {
	case err != nil:
		return api.ProviderMetadata{}, err
	case p.Kind != fsm.ProviderSAML:
		return api.ProviderMetadata{}, invalid(fmt.Sprintf("provider %s does not use SAML, so it needs no metadata", p.Name), "")
	}
	out, err := c.s.cfg.ProviderMetadata(c.ctx, p.Name)
	if err != nil {
		return api.ProviderMetadata{}, problem(http.StatusConflict, api.CodeConflict, err.Error(), "")
	}
	return out, nil
}

// sealKeytab encrypts the usable keys of a keytab and adds them to cmd. The keys of the previous keytab stay valid for a while.
func (c *call) sealKeytab(cmd *fsm.PutProvider, in api.ProviderChange) error {
	keys, err := kerberos.ReadKeytab(in.Keytab, in.KeytabRC4)
	if err != nil {
		return invalid(err.Error(), "")
	}
	name := fsm.ProviderKeytab(cmd.Provider.Name)
	if c.s.cfg.Backend.View().Secret(name) != nil && !in.NoKeytab {
		b, err := c.s.cfg.Open(name)
		if err != nil {
			return err
		}
		former, err := kerberos.DecodeKeys(b)
		if err != nil {
			return err
		}
		keys = keys.After(former, c.s.cfg.Now())
	}
	b, err := keys.Encode()
	if err != nil {
		return err
	}
	if len(b) > fsm.MaxSecretBytes {
		return invalid(fmt.Sprintf("the keytab has too many keys for web services (%d); create one for the host of sign_in.url only", len(keys)), "")
	}
	cmd.KeytabKeyID, cmd.Keytab, err = c.s.cfg.Seal(name, b)
	return err
}

func removeProvider(c *call, _ api.Nothing) (api.Nothing, error) {
	_, err := c.propose(&fsm.RemoveProvider{Name: c.r.PathValue("name"), If: c.condition.match})
	return api.Nothing{}, err
}

func testProvider(c *call, in api.ProviderTestUser) (api.ProviderTest, error) {
	p, err := providerIn(c.s.cfg.Backend.View(), c.r.PathValue("name"))
	if err != nil {
		return api.ProviderTest{}, err
	}
	out, err := c.tryProvider(p, in)
	out.HostProblems = append(out.HostProblems, p.Warnings...)
	if out.OK && hasOwnPage(p.Kind) {
		attempts, silent := c.lastSignIns(p)
		addLastSignIns(&out, p.Name, attempts, silent)
	}
	return out, err
}

// tryProvider checks what this node can find out about a provider without a browser.
func (c *call) tryProvider(p api.Provider, in api.ProviderTestUser) (api.ProviderTest, error) {
	name := p.Name
	if p.Kind != fsm.ProviderOIDC {
		return c.testDirectory(name, p.Callback, in), nil
	}
	if in.User != "" {
		return api.ProviderTest{}, invalid(fmt.Sprintf("provider %s cannot look up a user; only a directory can be tested with a user name", name), "")
	}
	callback, err := c.s.cfg.TryProvider(c.ctx, name)
	out := api.ProviderTest{Callback: callback, HostProblems: c.s.cfg.HostProblems(c.s.cfg.Backend.View(), nil)}
	if out.OK = err == nil; !out.OK {
		out.Problem = err.Error()
	}
	return out, nil
}

// testDirectory tests a directory or a SAML provider and reports each step.
func (c *call) testDirectory(name, callback string, in api.ProviderTestUser) api.ProviderTest {
	out := api.ProviderTest{Callback: callback, HostProblems: c.s.cfg.HostProblems(c.s.cfg.Backend.View(), nil)}
	err := c.s.cfg.TryDirectory(c.ctx, name, in.User, in.Password, func(format string, args ...any) { out.Steps = append(out.Steps, fmt.Sprintf(format, args...)) })
	if out.OK = err == nil; !out.OK {
		out.Problem = err.Error()
	}
	return out
}

func signOutUser(c *call, _ api.Nothing) (api.Nothing, error) {
	_, err := c.propose(&fsm.SignOutUser{User: canonicalUser(c.s.cfg.Backend.View(), c.r.PathValue("user"))})
	return api.Nothing{}, err
}
