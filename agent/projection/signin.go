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
	"github.com/ushercluster/usher/agent/auth/ldap"
	"github.com/ushercluster/usher/agent/auth/oidc"
	"github.com/ushercluster/usher/agent/auth/pass"
	"github.com/ushercluster/usher/agent/auth/user"
	"github.com/ushercluster/usher/agent/door"
	"github.com/ushercluster/usher/fsm"
)

const (
	noticeSignIn = "sign-in"

	signInURL      = "sign_in.url"
	signInProvider = "sign_in.provider"
)

// signsIn reports whether the door has users sign in, by the settings of v.
func signsIn(v fsm.View) bool { return v.Text("user.source") == "sign-in" }

// applyProvider makes the provider anew if it has changed; otherwise it keeps what the provider has said of itself.
func (p *Projection) applyProvider(v fsm.View, all []*fsm.Provider) {
	row := v.Provider(v.Text(signInProvider))
	if row != p.inputs.opened || !p.canSignIn() {
		p.inputs.opened, p.inputs.provider, p.inputs.accounts = row, nil, nil
		p.watched.Store(nil)
		if row != nil {
			if err := p.openEither(v, row); err != nil {
				p.Log.Warn().Err(err).Msg("the secret of a provider cannot be opened yet")
				p.inputs.applied = false // with the next change of the state it may
			}
		}
	}
	p.inputs.providers = all
	if why := p.signInNotice(v, row); why != "" {
		p.Notices.Keep(noticeSignIn, why, p.Now())
	} else {
		p.Notices.Clear(noticeSignIn)
	}
}

// canSignIn reports whether there is a provider in use, and it is open.
func (p *Projection) canSignIn() bool { return p.inputs.provider != nil || p.inputs.accounts != nil }

// openEither opens the provider in use, which has a page of its own or takes passwords.
func (p *Projection) openEither(v fsm.View, row *fsm.Provider) error {
	switch row.Kind {
	case fsm.ProviderOIDC:
		provider, err := p.openProvider(v, row)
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

// openProvider opens its secret, too.
func (p *Projection) openProvider(v fsm.View, row *fsm.Provider) (*oidc.Provider, error) {
	secret, err := p.providerSecret(v, row)
	if err != nil {
		return nil, err
	}
	return oidc.New(oidc.Config{
		Issuer: row.Issuer, ClientID: row.ClientID, Secret: secret, Scopes: row.Scopes, NameClaim: row.NameClaim, GroupsClaim: row.GroupsClaim,
		Allow: row.Allow, Client: guardedClient(p.egress), Now: p.Now,
	}), nil
}

// providerSecret is "" for one without.
func (p *Projection) providerSecret(v fsm.View, row *fsm.Provider) (string, error) {
	name := fsm.ProviderSecret(row.Name)
	if v.Secret(name) == nil {
		return "", nil
	}
	secret, err := p.vault.Secret(v, name)
	return string(secret), err
}

// signInSettings are those of an application, which is nil for the default one; nil when its users do not sign in at the door.
// v has its settings.
func (p *Projection) signInSettings(v fsm.View, a *fsm.Application) *door.SignInSettings {
	if !signsIn(v) {
		return nil
	}
	return p.newSignIn(v, a)
}

// gateSettings are those of the host to which the provider sends users back; nil when there is none. own are those of the default
// application.
func (p *Projection) gateSettings(v fsm.View, own *door.SignInSettings) *door.SignInSettings {
	if v.Text(signInURL) == "" || !p.canSignIn() {
		return nil
	}
	if own == nil {
		own = p.newSignIn(v, nil)
	}
	own.Consoles = consoles(v)
	return own
}

func namedBy(v fsm.View) func(string) (string, error) {
	ignoreCase := v.Bool("user.ignore_case")
	return func(name string) (string, error) {
		name = user.Canonical(name, ignoreCase)
		return name, user.CheckName(name)
	}
}

// SignOuts is door.Config.SignOuts.
func (p *Projection) SignOuts() *pass.SignOuts { return p.signOuts.Load() }

// refreshSignOuts gathers the sign-outs of the state if there are new ones.
func (p *Projection) refreshSignOuts(v fsm.View) {
	at := v.LastChange(fsm.InSignIns | fsm.InSettings)
	if p.signOuts.Load() != nil && at == p.inputs.signOutsAt {
		return
	}
	p.inputs.signOutsAt = at
	name := v.Text(signInProvider)
	row, tokens := v.Provider(name), v.UserTokens()
	signed := slices.ContainsFunc(ownViews(v), func(own ownView) bool { return wantsSignedTokens(own.View) })
	if len(v.Providers())+len(tokens) == 0 && !signed && p.signOuts.Load() == nil { // nobody was ever signed in, and nobody has to look
		return
	}
	outs := &pass.SignOuts{All: at, Passes: map[uint64]bool{}, Users: map[string]uint64{}, Logouts: map[uint64]uint64{}}
	if row != nil {
		outs.All = row.Since
	}
	if set := v.SettingRow(signInProvider); set != nil { // who came by another provider may be somebody else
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
	for _, k := range tokens {
		if k.Revoked != 0 {
			outs.Passes[tokenNumber(k)] = true
		}
	}
	p.signOuts.Store(outs)
}

// checkSignInURL checks an address at which people sign in. Their cookies are safe over TLS alone.
func checkSignInURL(text string) error {
	u, err := url.Parse(text)
	if err != nil || !strings.HasPrefix(text, u.Scheme+"://") || u.Host == "" || u.User != nil || u.RawQuery != "" || u.Fragment != "" || u.Path != "" && u.Path != "/" {
		return fmt.Errorf("%.128q: write scheme and host as users type them, such as https://bi.example.com", text)
	}
	a, err := netip.ParseAddr(u.Hostname())
	if u.Scheme != "https" && (u.Scheme != "http" || u.Hostname() != "localhost" && (err != nil || !a.IsLoopback())) {
		return fmt.Errorf("%.128q: users can sign in over https only, except at localhost", text)
	}
	return nil
}

// ValidateProvider checks what the state cannot: the address, and who may come in. It shortens metadata.
func ValidateProvider(row *fsm.Provider) error {
	switch {
	case row.Kind == fsm.ProviderLDAP:
		return ldap.Check(directoryConfig(row))
	case row.Kind == fsm.ProviderLocal && !slices.Equal(row.Allow, []string{account.Everybody}):
		return errors.New("all of the cluster's own users may come in: remove those who may not, or choose with grants")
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

// TryProvider asks a provider whether it knows this cluster. The error says in words what is wrong. callback is the address that
// it has to send users back to.
func (p *Projection) TryProvider(ctx context.Context, name string) (callback string, err error) {
	v := p.View()
	if callback = callbackIn(v); callback == "" {
		return "", errNoURL
	}
	row := v.Provider(name)
	if row == nil {
		return callback, fmt.Errorf("there is no provider %.64q", name)
	}
	provider, err := p.openProvider(v, row)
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
