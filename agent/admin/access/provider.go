package access

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/ushercluster/usher/agent/admin/fanout"
	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/auth/account"
	"github.com/ushercluster/usher/agent/auth/grant"
	"github.com/ushercluster/usher/agent/auth/kerberos"
	"github.com/ushercluster/usher/agent/auth/oidc"
	"github.com/ushercluster/usher/agent/base/excerpt"
	"github.com/ushercluster/usher/agent/cluster/rpc"
	"github.com/ushercluster/usher/agent/projection"
	"github.com/ushercluster/usher/fsm"
)

func (h *handlers) providerRoutes() []rest.Route {
	const tables = fsm.InSignIns | fsm.InSettings | fsm.InApplications
	const one = "/v1/providers/{name}"
	return []rest.Route{
		rest.ListRoute("/v1/providers", fsm.RoleViewer, "List the identity providers", listProviders, rest.WithTables(tables)),
		rest.ReadRoute(one, fsm.RoleViewer, "Show an identity provider", showProvider, rest.WithTables(tables)),
		rest.ReadRoute(one+"/metadata", fsm.RoleViewer, "Show the cluster's metadata for a SAML provider", h.showProviderMetadata),
		rest.WriteRoute(http.MethodPut, one, fsm.KindPutProvider,
			"Create or update an identity provider; users must sign in again if it now admits fewer or other users", h.putProvider,
			rest.WithCondition),
		rest.WriteRoute(http.MethodDelete, one, fsm.KindRemoveProvider, "Remove an identity provider that is not in use", removeProvider,
			rest.WithCondition),
		rest.ActionRoute(http.MethodPost, one+"/test", fsm.RoleAdmin, "Test whether an identity provider recognizes this cluster",
			h.testProvider, rest.WithOptionalBody),
		rest.WriteRoute(http.MethodPost, one+"/use", fsm.KindImportSettings,
			"Test an identity provider, and make users sign in with it", h.useProvider, rest.WithOptionalBody),
		rest.WriteRoute(http.MethodPost, "/v1/users/{user}/sign-out", fsm.KindSignOutUser,
			"Sign a user out everywhere, and end the user's sessions; only an admin may sign out others", signOutUser),
	}
}

func listProviders(_ *rest.Call, v fsm.View, w rest.PageRequest) (api.List[api.Provider], error) {
	return rest.ListOf(w, v.Providers(), func(p *fsm.Provider) string { return p.Name }, func(p *fsm.Provider) api.Provider {
		return providerOf(v, p)
	}), nil
}

func showProvider(c *rest.Call) (api.Provider, error) {
	v, err := c.Read()
	if err != nil {
		return api.Provider{}, err
	}
	return providerIn(v, c.Request.PathValue("name"))
}

func providerIn(v fsm.View, name string) (api.Provider, error) {
	if row := v.Provider(name); row != nil {
		return providerOf(v, row), nil
	}
	p := rest.NotFound("there is no provider %q", excerpt.Of(name, 64))
	p.Next = "run usher provider list to see the names"
	return api.Provider{}, p
}

func providerOf(v fsm.View, p *fsm.Provider) api.Provider {
	out := api.Provider{
		Row: rest.RowOf(p.Meta), Name: p.Name, By: p.By, At: p.At.Time(), HasSecret: v.Secret(fsm.ProviderSecret(p.Name)) != nil,
		HasKeytab: v.Secret(fsm.ProviderKeytab(p.Name)) != nil, InUse: fsm.SignInProvider.In(v) == p.Name,
		ProviderSpec: ProviderSpec(p),
	}
	if out.InUse || p.Kind == fsm.ProviderLocal {
		out.LocalUsers = grant.LocalUsers(v)
	}
	if out.InUse {
		out.JWTIssuers = projection.JWTIssuers(v)
	}
	if p.Kind == fsm.ProviderOIDC {
		out.Warnings = oidc.ScopeWarnings(oidc.Config{Scopes: p.Scopes, NameClaim: p.NameClaim, Allow: p.Allow})
	}
	if at := fsm.SignInURL.In(v); at != "" && hasOwnPage(p.Kind) {
		out.Callback = strings.TrimSuffix(at, "/") + fsm.DoorOwnPath.In(v) + "sign-in/callback"
	}
	return out
}

// ProviderSpec returns the definition of a stored provider.
func ProviderSpec(p *fsm.Provider) api.ProviderSpec {
	return api.ProviderSpec{
		Issuer: p.Issuer, ClientID: p.ClientID, Allow: p.Allow, Scopes: p.Scopes, NameClaim: p.NameClaim, GroupsClaim: p.GroupsClaim,
		Kind: p.Kind, URLs: p.Directory.URLs, BindName: p.Directory.BindName, BaseDN: p.Directory.Base, Filter: p.Directory.Filter,
		CA:          p.Directory.CA,
		MetadataURL: p.Metadata.URL, MetadataXML: p.Metadata.Text,
		NoGroupsClaim: hasOwnPage(p.Kind) && p.GroupsClaim == "",
	}
}

// hasOwnPage reports whether providers of the given kind sign users in on the provider's own web page, and then send the user's
// attributes to usher.
func hasOwnPage(kind string) bool { return kind == fsm.ProviderOIDC || kind == fsm.ProviderSAML }

func (h *handlers) putProvider(c *rest.Call, in api.ProviderChange) (api.Provider, error) {
	name := c.Request.PathValue("name")
	cmd, err := h.ProviderCommand(c, name, in)
	if err != nil {
		return api.Provider{}, err
	}
	if _, err := c.Propose(cmd); err != nil {
		return api.Provider{}, err
	}
	return providerIn(c.View, name)
}

// ProviderCommand validates a provider, seals its secrets, and returns the command that stores it.
func (d Deps) ProviderCommand(c *rest.Call, name string, in api.ProviderChange) (*fsm.PutProvider, error) {
	row := fsm.Provider{
		Name: name, Kind: in.Kind, Issuer: in.Issuer, ClientID: in.ClientID, Allow: in.Allow, Scopes: in.Scopes, NameClaim: in.NameClaim,
		GroupsClaim: in.GroupsClaim,
		Directory:   fsm.Directory{URLs: in.URLs, BindName: in.BindName, Base: in.BaseDN, Filter: in.Filter, CA: in.CA},
		Metadata:    fsm.Metadata{URL: in.MetadataURL, Text: in.MetadataXML},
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
			return nil, rest.Invalid(fmt.Sprintf("provider %s allows a group, but has no claim that names groups", name),
				"name one with --groups-claim, or change --allow")
		}
	}
	if row.Kind == fsm.ProviderLocal && len(row.Allow) == 0 {
		row.Allow = []string{account.Everybody}
	}
	if err := d.ValidateProvider(&row); err != nil {
		return nil, rest.Invalid(err.Error(), "")
	}
	cmd := &fsm.PutProvider{Provider: row, If: c.Condition.Match, NoKeytab: in.NoKeytab}
	if row.Kind == fsm.ProviderSAML && in.Secret != "" {
		return nil, rest.Invalid("a SAML provider takes no secret, because the cluster generates a key for it", "")
	}
	v := c.Backend().View()
	old := v.Provider(name)
	stored := old != nil && v.Secret(fsm.ProviderSecret(name)) != nil
	// The stored secret may be a SAML key or a directory's password, which must not be sent to a provider of another kind.
	if stored && old.Kind != row.Kind && SendsSecret(row.Kind) && in.Secret == "" {
		return nil, rest.Invalid(fmt.Sprintf("provider %s cannot keep its secret, because its kind changes", name),
			"give it a new secret, or add a provider with another name")
	}
	if row.Kind == fsm.ProviderSAML && (!stored || old.Kind != row.Kind) {
		key, err := d.NewProviderKey()
		if err != nil {
			return nil, err
		}
		if cmd.KeyID, cmd.Sealed, err = d.Seal(fsm.ProviderSecret(name), key); err != nil {
			return nil, err
		}
	}
	if in.Secret != "" {
		if len(in.Secret) > fsm.MaxSecretBytes || strings.ContainsAny(in.Secret, "\r\n\x00") {
			return nil, rest.Invalid(fmt.Sprintf("a provider's secret must be one line of at most %d bytes", fsm.MaxSecretBytes),
				"")
		}
		var err error
		if cmd.KeyID, cmd.Sealed, err = d.Seal(fsm.ProviderSecret(name), []byte(in.Secret)); err != nil {
			return nil, err
		}
	}
	if len(in.Keytab) > 0 {
		if err := d.sealKeytab(c, cmd, in); err != nil {
			return nil, err
		}
	}
	return cmd, nil
}

// SendsSecret reports whether the cluster sends a secret to providers of a kind.
func SendsSecret(kind string) bool { return kind == fsm.ProviderOIDC || kind == fsm.ProviderLDAP }

func (h *handlers) showProviderMetadata(c *rest.Call) (api.ProviderMetadata, error) {
	p, err := showProvider(c)
	switch {
	case err != nil:
		return api.ProviderMetadata{}, err
	case p.Kind != fsm.ProviderSAML:
		return api.ProviderMetadata{}, rest.Invalid(fmt.Sprintf("provider %s does not use SAML, so it needs no metadata", p.Name), "")
	}
	out, err := h.ProviderMetadata(c.Ctx, p.Name)
	if err != nil {
		return api.ProviderMetadata{}, rest.NewProblem(http.StatusConflict, api.CodeConflict, err.Error(), "")
	}
	return out, nil
}

// sealKeytab encrypts the usable keys of a keytab and adds them to cmd. The keys of the previous keytab stay valid for a while.
func (d Deps) sealKeytab(c *rest.Call, cmd *fsm.PutProvider, in api.ProviderChange) error {
	keys, err := kerberos.ReadKeytab(in.Keytab, in.KeytabRC4)
	if err != nil {
		return rest.Invalid(err.Error(), "")
	}
	name := fsm.ProviderKeytab(cmd.Provider.Name)
	if c.Backend().View().Secret(name) != nil && !in.NoKeytab {
		b, err := d.Open(name)
		if err != nil {
			return err
		}
		former, err := kerberos.DecodeKeys(b)
		if err != nil {
			return err
		}
		keys = keys.After(former, c.Now())
	}
	b, err := keys.Encode()
	if err != nil {
		return err
	}
	if len(b) > fsm.MaxSecretBytes {
		return rest.Invalid(fmt.Sprintf("the keytab has too many keys for web services (%d); create one for the host of sign_in.url only",
			len(keys)), "")
	}
	cmd.KeytabKeyID, cmd.Keytab, err = d.Seal(name, b)
	return err
}

func removeProvider(c *rest.Call, _ api.Nothing) (api.Nothing, error) {
	_, err := c.Propose(&fsm.RemoveProvider{Name: c.Request.PathValue("name"), If: c.Condition.Match})
	return api.Nothing{}, err
}

func (h *handlers) testProvider(c *rest.Call, in api.ProviderTestUser) (api.ProviderTest, error) {
	p, err := providerIn(c.Backend().View(), c.Request.PathValue("name"))
	if err != nil {
		return api.ProviderTest{}, err
	}

	test, err := h.tryProvider(c, c.Backend().View(), p, in)
	out := test.ProviderTest
	out.HostProblems = append(out.HostProblems, p.Warnings...)
	if out.OK && hasOwnPage(p.Kind) {
		attempts, silent := lastSignIns(c, p)
		addLastSignIns(&out, p.Name, attempts, silent)
	}
	return out, err
}

// providerTest is the result of tryProvider.
type providerTest struct {
	api.ProviderTest
	isUsable bool // users can sign in, although the test may have failed
}

// tryProvider checks what this node can find out about a provider without a browser.
func (h *handlers) tryProvider(c *rest.Call, v fsm.View, p api.Provider, in api.ProviderTestUser) (providerTest, error) {
	if p.Kind == fsm.ProviderOIDC && in.User != "" {
		return providerTest{}, rest.Invalid(fmt.Sprintf("provider %s cannot look up a user; only a directory can be "+
			"tested with a user name", p.Name), "")
	}

	var failure error
	out := api.ProviderTest{Callback: p.Callback}
	out.HostProblems, _ = rest.Flatten(h.HostProblems(v, nil))
	if p.Kind == fsm.ProviderOIDC {
		out.Callback, failure = h.TryProvider(c.Ctx, v, p.Name)
	} else {
		failure = h.TryDirectory(c.Ctx, v, p.Name, in.User, in.Password, func(format string, args ...any) {
			out.Steps = append(out.Steps, fmt.Sprintf(format, args...))
		})
	}

	out.OK = failure == nil
	if !out.OK {
		out.Problem = failure.Error()
	}
	return providerTest{out, out.OK || errors.Is(failure, account.ErrWithheld)}, nil
}

func signOutUser(c *rest.Call, _ api.Nothing) (api.Nothing, error) {
	v := c.Backend().View()
	name := rest.CanonicalUser(v, c.Request.PathValue("user"))
	if c.Caller.Role == fsm.RoleAdmin { // Others may not list tokens.
		warn(c, keptTokens(c.Locale(), tokensOf(v, name, c.Now()), name, nil)...)
	}

	_, err := c.Propose(&fsm.SignOutUser{User: name})
	return api.Nothing{}, err
}

// nodeAttempt is the last response of a provider at one node.
type nodeAttempt struct {
	node string
	*account.Attempt
}

// lastSignIns asks all nodes for the provider's last response, because a load balancer chooses the door at which a sign-in ends.
// It also returns the names of the nodes that did not respond.
func lastSignIns(c *rest.Call, p api.Provider) (attempts []nodeAttempt, silent []string) {
	if !p.InUse {
		return nil, nil
	}
	v := c.Backend().View()
	var nodes []api.Ref
	for _, n := range v.Nodes() {
		nodes = append(nodes, rest.RefOf(v, n.ID))
	}
	var mu sync.Mutex
	fanout.Each(c.BoundedContext(), nodes, func(ctx context.Context, n api.Ref) {
		var local rpc.Local
		var err error
		if n.ID == c.Self() {
			local = c.Backend().Local()
		} else {
			local, err = c.Peers().Local(ctx, n.ID)
		}
		mu.Lock()
		defer mu.Unlock()
		if err != nil {
			silent = append(silent, n.Name)
		} else if local.SignIn != nil && local.SignIn.Provider == p.Name {
			attempts = append(attempts, nodeAttempt{n.Name, local.SignIn})
		}
	})
	return attempts, silent
}

// addLastSignIns adds the provider's last responses to a test. The newest one decides the result. An older failure at another node
// is only a warning, because the operator may have fixed its cause since.
func addLastSignIns(out *api.ProviderTest, provider string, attempts []nodeAttempt, silent []string) {
	slices.Sort(silent)
	if len(silent) > 0 {
		out.HostProblems = append(out.HostProblems,
			"sign-ins at these nodes are not included, because they do not respond: "+strings.Join(silent, ", "))
	}
	if len(attempts) == 0 {
		out.Steps = append(out.Steps,
			fmt.Sprintf("no node has received a response from it yet: with sign_in.provider %s, sign in at %s, then test again",
				provider, strings.TrimSuffix(out.Callback, "/callback")))
		return
	}
	slices.SortFunc(attempts, func(a, b nodeAttempt) int { return cmp.Or(cmp.Compare(a.Age, b.Age), cmp.Compare(a.node, b.node)) })
	last := attempts[0]
	out.Steps = append(out.Steps, fmt.Sprintf("its last response reached node %s %s ago", last.node, last.Age.Round(time.Second)))
	out.Steps = append(out.Steps, last.Steps...)
	if last.Problem != "" {
		out.OK, out.Problem = false, "the last sign-in failed: "+last.Problem+"; once that is fixed, sign in and test again"
	}
	for _, a := range attempts[1:] {
		if a.Problem != "" && a.Problem != last.Problem {
			out.HostProblems = append(out.HostProblems,
				fmt.Sprintf("the last sign-in at node %s failed %s ago: %s", a.node, a.Age.Round(time.Second), a.Problem))
		}
	}
}
