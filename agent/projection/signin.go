package projection

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"net/url"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/auth/account"
	"github.com/ushercluster/usher/agent/auth/grant"
	"github.com/ushercluster/usher/agent/auth/ldap"
	"github.com/ushercluster/usher/agent/auth/oidc"
	"github.com/ushercluster/usher/agent/auth/pass"
	"github.com/ushercluster/usher/agent/auth/user"
	"github.com/ushercluster/usher/agent/door/signin"
	"github.com/ushercluster/usher/agent/placement/document"
	"github.com/ushercluster/usher/fsm"
)

const (
	noticeSignIn = "sign-in"

	signInURL      = string(fsm.SignInURL)
	signInProvider = string(fsm.SignInProvider)
)

// signsIn reports whether the settings in v make users sign in at the door.
func signsIn(v fsm.View) bool { return fsm.UserSource.In(v) == fsm.SourceSignIn }

// applyProvider recreates the identity provider's client if its row has changed. Otherwise it keeps the client and its cached
// metadata.
func (p *Projection) applyProvider(v fsm.View, all []*fsm.Provider) {
	row := v.Provider(fsm.SignInProvider.In(v))
	// A provider whose secret could not be decrypted is tried again, although its row is unchanged.
	if row != p.inputs.opened || !p.canSignIn() {
		p.inputs.opened, p.inputs.provider, p.inputs.accounts = row, nil, nil
		p.watched.Store(nil)
		if row != nil {
			if err := p.openActiveProvider(v, row); err != nil {
				p.Log.Warn().Err(err).Msg("cannot decrypt an identity provider's secret yet")
				p.inputs.applied = false // try again at the next change of the state
			}
		}
	}
	p.inputs.providers = all
	if why := p.signInNotice(v, row); why != "" {
		p.Notices.KeepCritical(noticeSignIn, why, p.Now())
	} else {
		p.Notices.Clear(noticeSignIn)
	}
}

// canSignIn reports whether an identity provider is configured and ready.
func (p *Projection) canSignIn() bool { return p.inputs.provider != nil || p.inputs.accounts != nil }

// openActiveProvider creates the client for the active identity provider, whatever its kind.
func (p *Projection) openActiveProvider(v fsm.View, row *fsm.Provider) error {
	switch row.Kind {
	case fsm.ProviderOIDC:
		provider, err := p.openOIDC(v, row)
		if err == nil {
			p.inputs.provider = provider
		}
		return err
	case fsm.ProviderSAML:
		provider, err := p.openSAML(v, row)
		if err == nil {
			p.inputs.provider = provider
		}
		return err
	}
	all, err := p.openAccounts(v, row)
	if err == nil {
		p.inputs.accounts = all
		p.watched.Store(all.directory)
	}
	return err
}

// openOIDC returns a client for an OpenID Connect provider. It decrypts the client secret.
func (p *Projection) openOIDC(v fsm.View, row *fsm.Provider) (*oidc.Provider, error) {
	secret, err := p.providerSecret(v, row)
	if err != nil {
		return nil, err
	}
	return oidc.New(oidc.Config{
		Issuer: row.Issuer, ClientID: row.ClientID, Secret: secret, Scopes: row.Scopes,
		NameClaim: row.NameClaim, GroupsClaim: row.GroupsClaim,
		Allow: row.Allow, Client: guardedClient(p.egress), Now: p.Now,
	}), nil
}

// providerSecret returns a provider's decrypted secret, or "" if it has none.
func (p *Projection) providerSecret(v fsm.View, row *fsm.Provider) (string, error) {
	name := fsm.ProviderSecret(row.Name)
	if v.Secret(name) == nil {
		return "", nil
	}
	secret, err := p.vault.Secret(v, name)
	return string(secret), err
}

// signInSettings returns the sign-in settings of an application (nil for the default one), or nil if its users do not sign in at
// the door. v must be the application's view.
func (p *Projection) signInSettings(v fsm.View, a *fsm.Application) *signin.Settings {
	if !signsIn(v) {
		return nil
	}
	return p.newSignIn(v, a)
}

// gateSettings returns the sign-in settings of the host to which the provider redirects users, or nil if there is no such host. own
// holds the default application's sign-in settings, if any.
func (p *Projection) gateSettings(v fsm.View, own *signin.Settings) *signin.Settings {
	if fsm.SignInURL.In(v) == "" || !p.canSignIn() {
		return nil
	}
	if own == nil {
		own = p.newSignIn(v, nil)
	}
	own.Consoles = p.consoles(v)
	own.Start = StartPage(v)
	return own
}

func nameNormalizer(v fsm.View) func(string) (string, error) {
	ignoreCase := fsm.UserIgnoreCase.In(v)
	return func(name string) (string, error) {
		name = user.Canonical(name, ignoreCase)
		return name, user.CheckName(name)
	}
}

// SignOuts implements door.Config.SignOuts.
func (p *Projection) SignOuts() *pass.SignOuts { return p.signOuts.Load() }

// refreshSignOuts rebuilds the set of revoked sign-ins if the relevant tables have changed.
func (p *Projection) refreshSignOuts(v fsm.View) {
	at := v.LastChange(fsm.InSignIns | fsm.InSettings)
	if p.signOuts.Load() != nil && at == p.inputs.signOutsAt {
		return
	}
	p.inputs.signOutsAt = at
	name := fsm.SignInProvider.In(v)
	row, tokens := v.Provider(name), v.UserTokens()
	signed := slices.ContainsFunc(appViews(v), func(own appView) bool { return wantsSignedTokens(own.View) })
	// If sign-in was never used, leave the set nil, so that the door can skip the check.
	if len(v.Providers())+len(tokens)+len(v.SignOuts()) == 0 && !signed && p.signOuts.Load() == nil {
		return
	}
	outs := &pass.SignOuts{All: at, Passes: map[uint64]bool{}, Users: map[string]uint64{}, Logouts: map[uint64]uint64{}}
	if row != nil {
		outs.All = row.Since
	}
	// Changing the provider ends all earlier sign-ins, because the same name from the previous provider may be a different person.
	if set := v.SettingRow(signInProvider); set != nil {
		outs.All = max(outs.All, set.Modified)
	}
	for _, s := range v.SignOuts() {
		if s.Before > 0 {
			outs.Users[s.User] = s.Before
		}
		for _, id := range s.Passes {
			outs.Passes[id] = true
		}
	}
	for _, l := range v.Logouts() {
		outs.Logouts[l.Of] = l.Modified
	}
	outs.Tokens = map[uint64]func(string) bool{}
	for _, k := range tokens {
		outs.Tokens[tokenNumber(k)] = grant.MemberOf(k.Groups)
		if k.Revoked != 0 || grant.IsDisabled(v, k.User) {
			outs.Passes[tokenNumber(k)] = true
		}
	}
	if grant.UsesPasswordForm(v) {
		outs.Local = map[string]func(string) bool{}
		for _, u := range v.Users() {
			outs.Local[account.LocalPrefix+u.Name] = grant.MemberOf(u.Groups)
		}
	}
	p.signOuts.Store(outs)
}

// checkSignInURL validates a sign-in address. It requires HTTPS except on localhost, because sign-in cookies are safe only over
// TLS.
func checkSignInURL(text string) error {
	u, err := url.Parse(text)
	if err != nil || !strings.HasPrefix(text, u.Scheme+"://") || u.Host == "" || u.User != nil || u.RawQuery != "" ||
		u.Fragment != "" || u.Path != "" && u.Path != "/" {
		return fmt.Errorf("%.128q: give only the scheme and host, as users type them, such as https://bi.example.com", text)
	}
	a, err := netip.ParseAddr(u.Hostname())
	if u.Scheme != "https" && (u.Scheme != "http" || u.Hostname() != "localhost" && (err != nil || !a.IsLoopback())) {
		return fmt.Errorf("%.128q: sign-in requires https, except on localhost", text)
	}
	return nil
}

// ValidateProvider performs the checks that package fsm cannot: the provider's addresses and its allow list. It also strips the
// unused parts of SAML metadata.
func ValidateProvider(row *fsm.Provider) error {
	switch {
	case row.Kind == fsm.ProviderLDAP:
		return ldap.Check(directoryConfig(row))
	case row.Kind == fsm.ProviderLocal && !slices.Equal(row.Allow, []string{account.Everybody}):
		return errors.New("a local provider always allows all local users; to restrict access, use grants or remove users")
	case row.Kind == fsm.ProviderLocal:
		return nil
	case row.Kind == fsm.ProviderSAML:
		return validateSAML(row)
	}
	errs := []error{oidc.CheckIssuer(row.Issuer)}
	for _, allow := range row.Allow {
		errs = append(errs, account.CheckAllow(allow))
	}
	return errors.Join(errs...)
}

// TryProvider checks that an OpenID Connect provider accepts this cluster as a client. The error is meant for administrators.
// callback is the redirect URL that must be registered with the provider.
func (p *Projection) TryProvider(ctx context.Context, v fsm.View, name string) (callback string, err error) {
	if callback = callbackIn(v); callback == "" {
		return "", errNoURL
	}
	row := v.Provider(name)
	if row == nil {
		return callback, fmt.Errorf("there is no provider %.64q", name)
	}
	provider, err := p.openOIDC(v, row)
	if err != nil {
		return callback, err
	}
	return callback, provider.Try(ctx, callback)
}

// LastSignIn describes the last response that this node received from the provider in use, or returns nil if there was none.
func (p *Projection) LastSignIn() *account.Attempt {
	gate := p.Settings().Gate
	if gate == nil {
		return nil
	}
	var last *account.Attempt
	if provider, ok := gate.Provider.(interface{ LastAttempt() *account.Attempt }); ok {
		if last = provider.LastAttempt(); last != nil {
			last.Provider = gate.Name
		}
	}
	return last
}

// grantInputs caches the compiled grants together with their inputs. The same sets are reused while the inputs are unchanged, so
// that doors do not have to reauthorize open connections.
type grantInputs struct {
	rows        []*fsm.Grant
	names       document.Names
	ignoreCase  bool   // whether user names are compared without regard to case
	operators   string // a value of grant.SettingRoles
	seats       []*fsm.SeatGroup
	identity    []string // see identityGroups
	application map[string]*grant.Set
	groups      map[string]bool // groups named by grants, sign_in.roles, seat groups or engine.identity_groups
}

func grantInputsIn(v fsm.View) grantInputs {
	return grantInputs{
		rows: v.Grants(), names: document.NamesIn(v), ignoreCase: fsm.UserIgnoreCase.In(v),
		operators: fsm.TextKey(fsm.SignInRoles).In(v), seats: v.SeatGroups(), identity: identityGroups(v),
	}
}

// readGrants updates the cached grants if their inputs have changed.
func (p *Projection) readGrants(v fsm.View) {
	now := grantInputsIn(v)
	if old := &p.inputs.grants; old.application != nil && slices.Equal(old.rows, now.rows) &&
		old.names == now.names && old.ignoreCase == now.ignoreCase {
		sameGroups := old.operators == now.operators && slices.Equal(old.seats, now.seats) && slices.Equal(old.identity, now.identity)
		if !sameGroups { // Only the named groups change, not the compiled sets.
			old.operators, old.seats, old.identity, old.groups = now.operators, now.seats, now.identity, now.groupsNamed()
		}
		return
	}
	now.application, now.groups = map[string]*grant.Set{}, now.groupsNamed()
	p.inputs.grants = now
}

// grantsOf returns the compiled grants of an application (nil for the default one), or nil if its access is not controlled by
// grants.
func (p *Projection) grantsOf(v fsm.View, a *fsm.Application) *grant.Set {
	if v.Access(a) != fsm.AccessGranted {
		return nil
	}

	in := &p.inputs.grants
	name := fsm.ApplicationName(a)
	if in.application[name] == nil {
		in.application[name] = grant.New(in.rows, name, GrantNames(v))
	}
	return in.application[name]
}

// identityGroups returns the groups that engine.identity_groups names, in any application.
func identityGroups(v fsm.View) (out []string) {
	for _, a := range v.ApplicationsAndDefault() {
		out = append(out, fsm.EngineIdentityGroups.In(v.For(a))...)
	}
	return out
}

func (in *grantInputs) groupsNamed() map[string]bool {
	out := grant.Groups(in.rows)
	operators, _ := grant.Operators(in.operators)
	for _, o := range operators {
		if o.IsGroup {
			out[o.Name] = true
		}
	}
	for _, g := range in.seats {
		out[g.Group] = true
	}
	for _, name := range in.identity {
		out[grant.Group(name)] = true
	}
	return out
}
