package projection

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/auth/account"
	"github.com/ushercluster/usher/agent/auth/ldap"
	"github.com/ushercluster/usher/agent/auth/saml"
	"github.com/ushercluster/usher/agent/base/cadence"
	"github.com/ushercluster/usher/fsm"
)

// directoryConfig returns the LDAP configuration of a provider, without its password.
func directoryConfig(row *fsm.Provider) ldap.Config {
	d := &row.Directory
	return ldap.Config{
		URLs: d.URLs, BindName: d.BindName, Base: d.Base, Filter: d.Filter, NameClaim: row.NameClaim, Allow: row.Allow, CA: d.CA,
	}
}

const watchEvery = 30 * time.Second

// watchDirectory periodically retries an LDAP directory that has failed, until ctx ends.
func (p *Projection) watchDirectory(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-cadence.Next(watchEvery):
		}
		if d := p.watched.Load(); d != nil {
			d.Watch(ctx)
		}
	}
}

// openDirectory returns a client for an LDAP provider. It decrypts the service account's password. groups is ldap.Config.Groups.
func (p *Projection) openDirectory(v fsm.View, row *fsm.Provider, groups ...string) (*ldap.Directory, error) {
	c := directoryConfig(row)
	var err error
	if c.BindPassword, err = p.providerSecret(v, row); err != nil {
		return nil, err
	}
	c.Groups, c.Dial, c.Now = groups, p.egress.DialContext, p.Now
	return ldap.New(c)
}

// TryDirectory tests an LDAP, local or SAML provider and reports each step through the callback. If user is not empty, it looks up
// that user, and if password is not empty, it also checks the password.
func (p *Projection) TryDirectory(
	ctx context.Context, v fsm.View, provider, user, password string, report func(format string, args ...any),
) error {
	row := v.Provider(provider)
	switch {
	case row != nil && row.Kind == fsm.ProviderLocal:
		return p.tryLocal(ctx, v, user, password, report)
	case row != nil && row.Kind == fsm.ProviderSAML:
		return p.trySAML(ctx, v, row, user, report)
	case row == nil || row.Kind != fsm.ProviderLDAP:
		return fmt.Errorf("there is no LDAP provider %.64q", provider)
	}

	inputs := grantInputsIn(v)
	d, err := p.openDirectory(v, row, slices.Sorted(maps.Keys(inputs.groupsNamed()))...)
	if err != nil {
		return err
	}
	if findLocalUser(v, user) != nil {
		report("a local user has the name %s and signs in instead of the directory's user", user)
	}

	err = d.Try(ctx, user, password, report)
	if err != nil && !errors.Is(err, account.ErrWithheld) {
		return err
	}
	return cmp.Or(p.tryKeytab(ctx, v, row, d, report), err)
}

// tryKeytab checks whether the keytab can decrypt the Kerberos tickets that browsers will send.
func (p *Projection) tryKeytab(
	ctx context.Context, v fsm.View, row *fsm.Provider, d *ldap.Directory, report func(format string, args ...any),
) error {
	keys, err := p.keytab(v, row)
	if err != nil || len(keys) == 0 {
		return err
	}
	for i := range keys {
		report("the keytab contains %s", &keys[i])
	}
	u, err := url.Parse(fsm.SignInURL.In(v))
	if err != nil || u.Hostname() == "" {
		report("browsers request tickets for HTTP/ followed by the host in %s, which is not set yet", signInURL)
		return nil
	}
	name := "HTTP/" + u.Hostname()
	a, known, err := d.Service(ctx, name)
	switch {
	case err != nil:
		return err
	case !known && !keys.Have(name):
		return fmt.Errorf("the keytab has no key for %s, the service name that browsers request", name)
	case !known:
		return nil
	case a == nil:
		return fmt.Errorf("no account in the domain has the service name %s, which browsers request; add it with setspn -S", name)
	case a.Version != 0 && !keys.HaveVersion(a.Version):
		return fmt.Errorf("the keytab is outdated: %s now has key version %d; create a new keytab", a.DN, a.Version)
	case a.Types != 0 && a.Types&ldap.AES == 0 && keys.OnlyAES():
		return fmt.Errorf("the domain encrypts tickets for %s with RC4; enable AES for the account by setting msDS-SupportedEncryptionTypes to 24", a.DN)
	case a.Types == 0 && keys.OnlyAES():
		report("%s does not enable AES explicitly, so some domains encrypt its tickets with RC4; set its msDS-SupportedEncryptionTypes to 24", a.DN)
	}
	report("browsers request tickets for %s, which belongs to %s", name, a.DN)
	return nil
}

// samlConfig returns the SAML configuration of a provider, without its key.
func samlConfig(row *fsm.Provider) saml.Config {
	return saml.Config{
		MetadataURL: row.Metadata.URL, Metadata: row.Metadata.Text, EntityID: row.Issuer, ClientID: row.ClientID,
		NameClaim: row.NameClaim, GroupsClaim: row.GroupsClaim,
		Allow: row.Allow,
	}
}

// openSAML returns a client for a SAML provider. It decrypts the key with which the cluster authenticates to the provider.
func (p *Projection) openSAML(v fsm.View, row *fsm.Provider) (*saml.Provider, error) {
	c := samlConfig(row)
	key, err := p.providerSecret(v, row)
	if err != nil {
		return nil, err
	}
	c.Key, c.Client, c.Now = []byte(key), guardedClient(p.egress), p.Now
	return saml.New(c), nil
}

// validateSAML validates a SAML provider and strips the unused parts of its metadata, which is 100 KiB for AD FS.
func validateSAML(row *fsm.Provider) error {
	if err := saml.Check(samlConfig(row)); err != nil || row.Metadata.Text == "" {
		return err
	}
	var err error
	row.Metadata.Text, row.Issuer, err = saml.Shorten(row.Metadata.Text, row.Issuer)
	return err
}

// callbackIn returns the URL to which identity providers redirect users, or "" if sign_in.url is not set.
func callbackIn(v fsm.View) string {
	at := strings.TrimSuffix(fsm.SignInURL.In(v), "/")
	if at == "" {
		return ""
	}
	return at + fsm.DoorOwnPath.In(v) + "sign-in/callback"
}

var errNoURL = fmt.Errorf("there is no sign-in address; set %s to a URL such as https://bi.example.com", signInURL)

// ProviderMetadata returns the cluster's own SAML metadata, for configuring the named identity provider.
func (p *Projection) ProviderMetadata(ctx context.Context, name string) (api.ProviderMetadata, error) {
	v := p.View()
	row, callback := v.Provider(name), callbackIn(v)
	switch {
	case row == nil || row.Kind != fsm.ProviderSAML:
		return api.ProviderMetadata{}, fmt.Errorf("there is no SAML provider %.64q", name)
	case callback == "":
		return api.ProviderMetadata{}, errNoURL
	}
	s, err := p.openSAML(v, row)
	if err != nil {
		return api.ProviderMetadata{}, err
	}
	text, err := s.OwnMetadata(ctx, callback)
	return api.ProviderMetadata{
		XML: string(text), EntityID: s.EntityID(callback), Callback: callback,
		Address: strings.TrimSuffix(callback, "callback") + "metadata",
	}, err
}

// trySAML implements TryDirectory for a SAML provider by describing its metadata.
func (p *Projection) trySAML(
	ctx context.Context, v fsm.View, row *fsm.Provider, user string, report func(format string, args ...any),
) error {
	callback := callbackIn(v)
	if user != "" {
		return errors.New("a SAML provider cannot look up users; only LDAP and local providers can")
	}
	if callback == "" {
		return errNoURL
	}
	s, err := p.openSAML(v, row)
	if err != nil {
		return err
	}
	if err := s.Describe(ctx, report); err != nil {
		return err
	}
	report("register this cluster with the provider as %s; run usher provider metadata %s for the other details",
		s.EntityID(callback), row.Name)
	return nil
}
