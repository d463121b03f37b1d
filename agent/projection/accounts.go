package projection

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/ushercluster/usher/agent/auth/account"
	"github.com/ushercluster/usher/agent/auth/kerberos"
	"github.com/ushercluster/usher/agent/auth/ldap"
	"github.com/ushercluster/usher/agent/door/signin"
	"github.com/ushercluster/usher/fsm"
)

// accounts checks the passwords entered in the door's sign-in form, for local users and optionally an LDAP directory. The name of a
// local user is never sent to the directory, so local users can sign in while it is unreachable.
type accounts struct {
	p         *Projection
	directory *ldap.Directory   // nil if the provider has local users instead of an LDAP directory
	service   *kerberos.Service // nil if Kerberos is not configured
}

var (
	_ signin.Accounts        = (*accounts)(nil)
	_ signin.Tickets         = (*accounts)(nil)
	_ signin.FaultReporter   = (*accounts)(nil)
	_ signin.PasswordChanger = (*accounts)(nil)
)

// openAccounts returns the accounts of a local or LDAP provider.
func (p *Projection) openAccounts(v fsm.View, row *fsm.Provider) (*accounts, error) {
	if row.Kind == fsm.ProviderLocal {
		return &accounts{p: p}, nil
	}
	d, err := p.openDirectory(v, row)
	if err != nil {
		return nil, err
	}
	keys, err := p.keytab(v, row)
	if err != nil || len(keys) == 0 {
		return &accounts{p: p, directory: d}, err
	}
	return &accounts{p, d, kerberos.NewService(keys, p.Now)}, nil
}

// keytab returns a provider's Kerberos keys, if it has any.
func (p *Projection) keytab(v fsm.View, row *fsm.Provider) (kerberos.Keys, error) {
	name := fsm.ProviderKeytab(row.Name)
	if v.Secret(name) == nil {
		return nil, nil
	}
	b, err := p.vault.Secret(v, name)
	if err != nil {
		return nil, err
	}
	return kerberos.DecodeKeys(b)
}

// tickets returns the verifier of Kerberos tickets, or nil if Kerberos is not configured.
func (p *Projection) tickets() signin.Tickets {
	if a, ok := p.inputs.accounts.(*accounts); ok && a.service != nil {
		return a
	}
	return nil
}

// findLocalUser returns the local user that a typed name refers to, or nil.
func findLocalUser(v fsm.View, typed string) *fsm.User {
	name, err := nameNormalizer(v)(typed)
	if err != nil {
		return nil
	}
	return v.User(name)
}

// Fault implements signin.FaultReporter.
func (a *accounts) Fault() string {
	if a.directory == nil {
		return ""
	}
	return a.directory.Fault()
}

// SignIn implements signin.Accounts.
func (a *accounts) SignIn(ctx context.Context, name, password string, try func(subject string) error) (*account.User, error) {
	row := findLocalUser(a.p.View(), name)
	if row == nil && a.directory != nil {
		return a.unlessLocal(a.directory.SignIn(ctx, name, password, try))
	}
	if err := a.checkPassword(ctx, name, row, password, try); err != nil {
		return nil, err
	}
	// The check takes a while, in which the user may have been disabled.
	return a.UserBySubject(ctx, account.LocalPrefix+row.Name)
}

// checkPassword checks the password of a local user. If row is nil, the name still goes through try and the check, so that it cannot be
// told from a wrong password.
func (a *accounts) checkPassword(ctx context.Context, name string, row *fsm.User, password string, try func(subject string) error) error {
	subject, hash := account.Nobody(name), ""
	if row != nil {
		subject, hash = GuessedSubject(row), row.Hash
	}
	if err := try(subject); err != nil {
		return err
	}
	right, err := a.p.passwords.Check(ctx, hash, password)
	switch {
	case err != nil:
		return account.Fail(account.Unreachable, "cannot check the password of a local user: %s", err)
	case !right:
		return account.Fail(account.Wrong, "no local user has that name and password")
	}
	return nil
}

// GuessedSubject returns the subject under which the doors count a local user's wrong passwords. It includes the password, so that a new
// one ends the lockout of a user who has forgotten the old one.
func GuessedSubject(u *fsm.User) string { return account.LocalPrefix + u.Name + " " + u.Hash }

// CanChangePassword implements signin.PasswordChanger.
func (a *accounts) CanChangePassword(subject string) bool {
	return a.directory == nil || strings.HasPrefix(subject, account.LocalPrefix)
}

// ChangePassword implements signin.PasswordChanger.
func (a *accounts) ChangePassword(ctx context.Context, subject, current, next string, try func(subject string) error) (uint64, error) {
	row := a.p.View().User(strings.TrimPrefix(subject, account.LocalPrefix))
	if row == nil {
		return 0, account.Fail(account.Wrong, "the local user was removed")
	}
	if err := a.checkPassword(ctx, row.Name, row, current, try); err != nil {
		return 0, err
	}
	hash, err := a.p.passwords.Hash(ctx, next)
	if err != nil {
		return 0, err
	}
	res, err := a.p.Propose(ctx, &fsm.ChangePassword{Node: a.p.Self, User: row.Name, Hash: hash, If: fsm.Match(row.Modified)})
	return res.Revision, err
}

// ByTicket implements signin.Tickets.
func (a *accounts) ByTicket(ctx context.Context, ticket []byte, once func(id string) error) (*account.User, error) {
	t, err := a.service.Open(ticket)
	if err != nil {
		return nil, err
	}
	if err := once(t.ID); err != nil {
		return nil, err
	}
	return a.unlessLocal(a.directory.UserByPrincipal(ctx, t.User, t.Realm))
}

// unlessLocal passes on the result of a directory lookup, but returns a NotAllowed error if the directory's user has the same name as
// a local user. Checking the typed name is not enough, because the directory accepts several spellings. The directory's rejection of
// such a user is replaced too, because the door would apply the rejection to the local user.
func (a *accounts) unlessLocal(u *account.User, err error) (*account.User, error) {
	name := ""
	if u != nil {
		name = u.Name
	} else if refused, ok := errors.AsType[*account.Error](err); ok {
		name = refused.User
	}
	if findLocalUser(a.p.View(), name) != nil {
		return nil, account.Fail(account.NotAllowed,
			"the directory's user %.256q cannot sign in because a local user has that name: remove one of them", name)
	}
	return u, err
}

// UserBySubject implements signin.Accounts.
func (a *accounts) UserBySubject(ctx context.Context, subject string) (*account.User, error) {
	name, own := strings.CutPrefix(subject, account.LocalPrefix)
	switch {
	case !own && a.directory != nil:
		return a.unlessLocal(a.directory.UserBySubject(ctx, subject))
	case own:
		row := a.p.View().User(name)
		if row != nil && row.Disabled {
			return nil, account.Fail(account.Disabled, "local user %.256q is disabled", name)
		}
		if row != nil {
			return userOf(row), nil
		}
	}
	return nil, account.Fail(account.NotAllowed, "local user %.256q does not exist", name)
}

func userOf(row *fsm.User) *account.User {
	return &account.User{
		Subject: account.LocalPrefix + row.Name, Name: row.Name, Groups: row.Groups, By: account.Everybody,
		Claims: map[string]string{"preferred_username": row.Name},
	}
}

// tryLocal implements TryDirectory for local users.
func (p *Projection) tryLocal(ctx context.Context, v fsm.View, user, password string, report func(format string, args ...any)) error {
	report("local users: %d", len(v.Users()))
	if user == "" {
		return nil
	}
	row := findLocalUser(v, user)
	if row == nil {
		return fmt.Errorf("%.256q is not a local user", user)
	}
	if row.Disabled {
		return fmt.Errorf("local user %s is disabled", row.Name)
	}
	report("%s is a local user with these groups: %s", row.Name, cmp.Or(strings.Join(row.Groups, ", "), "none"))
	if password == "" {
		return nil
	}
	if right, err := p.passwords.Check(ctx, row.Hash, password); err != nil || !right {
		return cmp.Or(err, errors.New("the password is wrong"))
	}
	report("the password is correct")
	return nil
}
