package projection

import (
	"context"
	"fmt"
	"net/url"
	"time"

	"github.com/ushercluster/usher/agent/auth/ldap"
	"github.com/ushercluster/usher/agent/base/cadence"
	"github.com/ushercluster/usher/fsm"
)

// directoryConfig is what the state says of a directory.
func directoryConfig(row *fsm.Provider) ldap.Config {
	d := &row.Directory
	return ldap.Config{URLs: d.URLs, BindName: d.BindName, Base: d.Base, Filter: d.Filter, NameClaim: row.NameClaim, Allow: row.Allow, CA: d.CA}
}

const watchEvery = 30 * time.Second

// watchDirectory keeps asking a directory that has failed, until ctx ends.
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

// openDirectory opens the password of its service account, too.
func (p *Projection) openDirectory(v fsm.View, row *fsm.Provider) (*ldap.Directory, error) {
	c := directoryConfig(row)
	var err error
	if c.BindPassword, err = p.providerSecret(v, row); err != nil {
		return nil, err
	}
	c.Dial, c.Now = p.egress.DialContext, p.Now
	return ldap.New(c)
}

// TryDirectory asks a directory for a user, "" for nobody, and tells each step. Without a password the user is only looked up.
func (p *Projection) TryDirectory(ctx context.Context, provider, user, password string, tell func(format string, args ...any)) error {
	v := p.View()
	row := v.Provider(provider)
	switch {
	case row != nil && row.Kind == fsm.ProviderLocal:
		return p.tryOwn(ctx, v, user, password, tell)
	case row != nil && row.Kind == fsm.ProviderSAML:
		return p.trySAML(ctx, v, row, user, tell)
	case row == nil || row.Kind != fsm.ProviderLDAP:
		return fmt.Errorf("there is no directory %.64q", provider)
	}
	d, err := p.openDirectory(v, row)
	if err != nil {
		return err
	}
	if ownUserOf(v, user) != nil {
		tell("a local user has the name %s and signs in instead of the directory's user", user)
	}
	if err := d.Try(ctx, user, password, tell); err != nil {
		return err
	}
	return p.tryKeytab(ctx, v, row, d, tell)
}

// tryKeytab finds out whether browsers have tickets that the keytab opens.
func (p *Projection) tryKeytab(ctx context.Context, v fsm.View, row *fsm.Provider, d *ldap.Directory, tell func(format string, args ...any)) error {
	keys, err := p.keytab(v, row)
	if err != nil || len(keys) == 0 {
		return err
	}
	for i := range keys {
		tell("the keytab has %s", &keys[i])
	}
	u, err := url.Parse(v.Text(signInURL))
	if err != nil || u.Hostname() == "" {
		tell("browsers ask for HTTP/ and the host of %s, which is not set yet", signInURL)
		return nil
	}
	name := "HTTP/" + u.Hostname()
	a, known, err := d.Service(ctx, name)
	switch {
	case err != nil:
		return err
	case !known && !keys.Have(name):
		return fmt.Errorf("the keytab does not fit: browsers ask for %s", name)
	case !known:
		return nil
	case a == nil:
		return fmt.Errorf("no account of the domain has the service name %s, for which browsers ask: add it with setspn -S", name)
	case a.Version != 0 && !keys.HaveVersion(a.Version):
		return fmt.Errorf("the keytab is old: %s has key %d by now. Make a new one", a.DN, a.Version)
	case a.Types != 0 && a.Types&ldap.AES == 0 && keys.OnlyAES():
		return fmt.Errorf("the domain seals tickets for %s by RC4: allow AES for the account, with msDS-SupportedEncryptionTypes 24", a.DN)
	case a.Types == 0 && keys.OnlyAES():
		tell("%s says nothing of AES: some domains seal its tickets by RC4 then. Set its msDS-SupportedEncryptionTypes to 24", a.DN)
	}
	tell("browsers ask for %s, which is %s", name, a.DN)
	return nil
}
