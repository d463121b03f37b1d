package fsm

import (
	"slices"
	"time"

	"github.com/hashicorp/go-memdb"
)

// Limits on identity providers and sign-outs.
const (
	MaxProviders   = 8
	MaxSignOuts    = 100_000 // users who signed out recently
	maxSignOuts    = 16      // per user; one more ends all of the user's sign-ins
	maxAllowed     = 64
	maxScopes      = 16
	maxIssuerBytes = 512
	maxLDAPServers = 8 // LDAP servers per provider
	maxCABytes     = 32 << 10
	maxMetadata    = 32 << 10

	// LongestSignIn is the maximum value of sign_in.life. Sign-outs are kept for this long.
	LongestSignIn = 168 * time.Hour
)

// Kinds of providers.
const (
	ProviderOIDC = ""     // OpenID Connect
	ProviderLDAP = "ldap" // an LDAP directory, with the door's sign-in form

	ProviderSAML = "saml"

	// ProviderLocal signs in only local users. They can also sign in through the form of a ProviderLDAP.
	ProviderLocal = "local"
)

// Directory is the configuration of a ProviderLDAP. Empty search parameters are discovered from the directory.
type Directory struct {
	URLs     []string // tried in this order
	BindName string   // the account used for searches; empty for anonymous searches
	Base     string
	Filter   string
	CA       string // PEM; empty to use the nodes' trusted CAs
}

// Metadata is the SAML metadata of a provider. Exactly one of the fields is set.
type Metadata struct {
	URL  string
	Text string
}

// Provider is an identity provider. For SAML, Issuer is set if the metadata is inline or lists several entities, ClientID is set if
// the cluster's entity ID differs from its metadata URL, and an empty NameClaim selects the provider's own name for the user.
type Provider struct {
	Meta
	Name        string
	Issuer      string
	ClientID    string
	Scopes      []string // in addition to openid
	NameClaim   string   // the claim that names the user
	GroupsClaim string   // the claim that lists the user's groups; "" for none
	Allow       []string // who may sign in
	Since       uint64   // sign-ins from before this revision are invalid, because configuration that they relied on changed
	By          string   // the actor that wrote the row
	At          Stamp
	Kind        string
	Directory   Directory
	Metadata    Metadata
}

// Provider returns a provider by name, or nil.
func (v View) Provider(name string) *Provider {
	return get[*Provider](v.txn, tableProviders, name)
}

// Providers returns all identity providers, sorted by name.
func (v View) Providers() []*Provider { return all[*Provider](v.txn, tableProviders) }

// ProviderSecret returns the name of the secret with which the cluster authenticates to a provider.
func ProviderSecret(name string) string { return "provider/" + name }

// ProviderKeytab returns the name of the secret that holds an LDAP provider's Kerberos keytab, which verifies browsers' tickets.
func ProviderKeytab(name string) string { return "keytab/" + name }

// SignOuts records which sign-ins of one user have ended.
type SignOuts struct {
	Meta
	User   string
	Before uint64   // all sign-ins from before this revision have ended
	Passes []uint64 // IDs of individually revoked sign-in cookies
	At     Stamp    // time of the latest sign-out
}

// SignOuts returns the sign-outs of all users, sorted by user name.
func (v View) SignOuts() []*SignOuts { return all[*SignOuts](v.txn, tableSignOuts) }

// Logout records that an identity provider has signed out a user or one of their browser sessions. Matching sign-ins from before
// the row's Modified revision are invalid.
type Logout struct {
	Meta
	Of uint64 // hash of the provider's ID for the user or for the session
	At Stamp
}

// Logouts returns all logouts reported by identity providers.
func (v View) Logouts() []*Logout { return all[*Logout](v.txn, tableLogouts) }

// LoggedOut reports whether the provider signed out any of the given Logout.Of values after revision at.
func (v View) LoggedOut(at uint64, of ...uint64) bool {
	return slices.ContainsFunc(of, func(mark uint64) bool {
		row := get[*Logout](v.txn, tableLogouts, string(bigEndian(mark)))
		return row != nil && at < row.Modified
	})
}

// SignInEnded reports whether a user's sign-in is no longer valid, because the user was signed out, the provider was replaced, or
// the provider now admits different users. at is the revision at which the provider authenticated the user. passes are the sign-in
// cookie IDs under which the sign-in may have been revoked.
func (v View) SignInEnded(provider, user string, at uint64, passes ...uint64) bool {
	row := v.Provider(provider)
	if row == nil || at < row.Since || SignInProvider.In(v) != provider {
		return true
	}
	if set := v.SettingRow(signInProvider); set != nil && at < set.Modified {
		return true
	}
	out := signOutsOf(v.txn, user)
	return out != nil && (at < out.Before || slices.ContainsFunc(passes, func(id uint64) bool { return slices.Contains(out.Passes, id) }))
}

// makeRoomForSignOut deletes sign-outs older than LongestSignIn if the table is full.
func (t *tx) makeRoomForSignOut() *Error {
	if forgetOld(t, tableSignOuts, MaxSignOuts, func(s *SignOuts) bool { return s.At.Add(LongestSignIn) <= t.now }) {
		return nil
	}
	return refuse(CodeLimit, "%d users have signed out within a week, the limit", MaxSignOuts)
}

// forgetOld deletes a table's old rows if the table is full. It reports whether there is room for another row.
func forgetOld[Row any](t *tx, table string, most int, isOld func(*Row) bool) bool {
	if count(t.txn, table) < most {
		return true
	}
	old := slices.DeleteFunc(all[*Row](t.txn, table), func(r *Row) bool { return !isOld(r) })
	for _, r := range old {
		t.del(table, r)
	}
	return len(old) > 0
}

func signOutsOf(txn *memdb.Txn, user string) *SignOuts {
	return get[*SignOuts](txn, tableSignOuts, user)
}
