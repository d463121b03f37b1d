package fsm

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/hashicorp/go-memdb"

	"github.com/ushercluster/usher/fsm/peer"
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

// The values of Provider.Kind. The zero value is OpenID Connect.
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
// the provider now admits fewer or other users. at is the revision at which the provider authenticated the user. passes are the sign-in
// cookie IDs under which the sign-in may have been revoked.
func (v View) SignInEnded(provider, user string, at uint64, passes ...uint64) bool {
	row := v.Provider(provider)
	if row == nil || at < row.Since || SignInProvider.In(v) != provider {
		return true
	}
	// Switching to another provider and back must not revive the earlier sign-ins.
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
	return refuse(CodeLimit, "%d users have signed out within a week, which is the limit", MaxSignOuts)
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

// signInProvider is the setting that names the provider in use.
const signInProvider = string(SignInProvider)

// PutProvider creates or updates an identity provider. The node that received the request has sealed the secret under the name
// ProviderSecret(Name), and the Kerberos keytab under ProviderKeytab(Name). If either is empty, the stored one is kept.
type PutProvider struct {
	Provider Provider // Meta, Since, By and At are ignored
	KeyID    uint64
	Sealed   []byte
	If       Match

	KeytabKeyID uint64
	Keytab      []byte
	NoKeytab    bool // delete the stored keytab
}

func (*PutProvider) kind() Kind { return KindPutProvider }
func (c *PutProvider) auditSummary() (string, string) {
	return c.Provider.Name, clip(fmt.Sprintf("%s, allows %s", c.Provider.where(), strings.Join(c.Provider.Allow, ",")), 256)
}

func (p *Provider) where() string {
	switch p.Kind {
	case ProviderLDAP:
		return "directory " + strings.Join(p.Directory.URLs, ",")
	case ProviderSAML:
		return "metadata " + cmp.Or(p.Metadata.URL, "of "+p.Issuer)
	case ProviderLocal:
		return "the cluster's own users"
	}
	return "issuer " + p.Issuer + ", client " + p.ClientID
}

func (c *PutProvider) apply(t *tx) *Error {
	row := c.Provider
	if err := row.check(); err != nil {
		return err
	}
	if max(len(c.Sealed), len(c.Keytab)) > MaxSecretBytes+64 {
		return refuse(CodeInvalid, "provider %s: its secret and its keytab are each limited to %d bytes", row.Name, MaxSecretBytes)
	}
	if len(c.Keytab) > 0 && row.Kind != ProviderLDAP {
		return refuse(CodeInvalid, "provider %s: only an LDAP provider can have a keytab", row.Name)
	}
	if len(c.Sealed) > 0 && get[*DataKey](t.txn, tableDataKeys, c.KeyID) == nil ||
		len(c.Keytab) > 0 && get[*DataKey](t.txn, tableDataKeys, c.KeytabKeyID) == nil {
		return refuse(CodeConflict, "a data key has just been replaced: try again")
	}
	old := get[*Provider](t.txn, tableProviders, row.Name)
	var m Meta
	if old != nil {
		m = old.Meta
	} else if count(t.txn, tableProviders) >= MaxProviders {
		return refuse(CodeLimit, "there are %d providers, which is the limit", MaxProviders)
	}
	if err := match(c.If, m, "provider "+row.Name); err != nil {
		return err
	}
	row.Since = t.rev
	if old != nil && old.namesSameUsers(&row) && row.admitsAllOf(old, levelIn(t.txn)) {
		row.Since = old.Since
	}
	row.Meta, row.By, row.At = t.changed(m), t.actor.String(), t.now
	t.put(tableProviders, &row)
	if len(c.Sealed) > 0 {
		t.putSecret(ProviderSecret(row.Name), c.KeyID, c.Sealed)
	}
	if len(c.Keytab) > 0 {
		t.putSecret(ProviderKeytab(row.Name), c.KeytabKeyID, c.Keytab)
	} else if c.NoKeytab || row.Kind != ProviderLDAP {
		t.dropSecret(ProviderKeytab(row.Name))
	}
	return nil
}

// admitsAllOf reports whether p's allow list certainly admits everyone whom old's does.
func (p *Provider) admitsAllOf(old *Provider, level uint32) bool {
	if level < levelKeepSignIns {
		return slices.Equal(p.Allow, old.Allow)
	}
	isDropped := func(entry string) bool { return !slices.Contains(p.Allow, entry) }
	return !isDropped("everybody") || !slices.ContainsFunc(old.Allow, isDropped)
}

// namesSameUsers reports whether both providers know the same users under the same names.
func (p *Provider) namesSameUsers(o *Provider) bool {
	return p.Kind == o.Kind && p.Issuer == o.Issuer && p.ClientID == o.ClientID &&
		p.NameClaim == o.NameClaim && p.GroupsClaim == o.GroupsClaim &&
		p.Directory.findsSameUsers(&o.Directory) && p.Metadata.URL == o.Metadata.URL
}

// findsSameUsers reports whether both configurations find the same users. LDAP servers may be added or removed, as long as at least one
// stays the same.
func (d *Directory) findsSameUsers(o *Directory) bool {
	return d.Base == o.Base && d.Filter == o.Filter &&
		(len(d.URLs) == 0 || slices.ContainsFunc(d.URLs, func(u string) bool { return slices.Contains(o.URLs, u) }))
}

func (p *Provider) check() *Error {
	if err := checkName("name of a provider", p.Name); err != nil {
		return err
	}
	line := func(s string, most int) bool {
		return s != "" && len(s) <= most && utf8.ValidString(s) &&
			!strings.ContainsFunc(s, func(r rune) bool { return r < ' ' || r == 0x7f })
	}
	d := &p.Directory
	if p.Kind != ProviderSAML && p.Metadata != (Metadata{}) {
		return refuse(CodeInvalid, "provider %s: only a SAML provider can have metadata", p.Name)
	}
	switch {
	case p.Kind == ProviderSAML:
		if err := p.checkSAML(line); err != nil {
			return err
		}
	case p.Kind == ProviderLDAP:
		switch {
		case len(d.URLs) == 0 || len(d.URLs) > maxLDAPServers ||
			slices.ContainsFunc(d.URLs, func(s string) bool { return !line(s, maxIssuerBytes) }):
			return refuse(CodeInvalid, "provider %s: an LDAP provider needs 1 to %d addresses of at most %d bytes",
				p.Name, maxLDAPServers, maxIssuerBytes)
		case slices.ContainsFunc([]string{d.BindName, d.Base, d.Filter, p.NameClaim},
			func(s string) bool { return s != "" && !line(s, maxIssuerBytes) }) || len(d.CA) > maxCABytes:
			return refuse(CodeInvalid, "provider %s: names, base and filter have at most %d bytes, and its CA %d",
				p.Name, maxIssuerBytes, maxCABytes)
		case p.Issuer+p.ClientID+p.GroupsClaim != "" || len(p.Scopes) > 0:
			return refuse(CodeInvalid, "provider %s: an LDAP provider cannot have an issuer, client ID, scopes or groups claim", p.Name)
		}
	case p.Kind == ProviderLocal:
		if p.Issuer+p.ClientID+p.NameClaim+p.GroupsClaim+d.BindName+d.Base+d.Filter+d.CA != "" || len(p.Scopes)+len(d.URLs) > 0 {
			return refuse(CodeInvalid, "provider %s: a local provider cannot have an address, client ID or claims", p.Name)
		}
	case p.Kind != ProviderOIDC:
		return refuse(CodeInvalid, "provider %s: there is no kind %q of providers", p.Name, clip(p.Kind, 64))
	case len(d.URLs) > 0 || d.BindName+d.Base+d.Filter+d.CA != "":
		return refuse(CodeInvalid, "provider %s: only an LDAP provider can have directory options", p.Name)
	case !line(p.Issuer, maxIssuerBytes):
		return refuse(CodeInvalid, "provider %s: the issuer must be a URL of at most %d bytes", p.Name, maxIssuerBytes)
	case !line(p.ClientID, maxIssuerBytes):
		return refuse(CodeInvalid, "provider %s: specify this cluster's client ID, in at most %d bytes",
			p.Name, maxIssuerBytes)
	case !line(p.NameClaim, MaxNameBytes), p.GroupsClaim != "" && !line(p.GroupsClaim, MaxNameBytes):
		return refuse(CodeInvalid, "provider %s: specify the user name claim and the groups claim in at most %d bytes", p.Name, MaxNameBytes)
	}
	switch {
	case len(p.Allow) == 0 || len(p.Allow) > maxAllowed ||
		slices.ContainsFunc(p.Allow, func(s string) bool { return !line(s, MaxNameBytes) }):
		return refuse(CodeInvalid, "provider %s: specify who may sign in, with 1 to %d entries", p.Name, maxAllowed)
	case len(p.Scopes) > maxScopes ||
		slices.ContainsFunc(p.Scopes, func(s string) bool { return !line(s, MaxNameBytes) || strings.Contains(s, " ") }):
		return refuse(CodeInvalid, "provider %s: it can have at most %d scopes, without spaces", p.Name, maxScopes)
	}
	p.Scopes, p.Allow = sortedUnique(p.Scopes), sortedUnique(p.Allow)
	return nil
}

func (p *Provider) checkSAML(line func(s string, most int) bool) *Error {
	m, d := &p.Metadata, &p.Directory
	switch {
	case (m.URL == "") == (m.Text == "") || m.URL != "" && !line(m.URL, maxIssuerBytes) ||
		len(m.Text) > maxMetadata || !utf8.ValidString(m.Text):
		return refuse(CodeInvalid, "provider %s: specify either a metadata URL or metadata of at most %d bytes", p.Name, maxMetadata)
	case slices.ContainsFunc([]string{p.Issuer, p.ClientID, p.NameClaim, p.GroupsClaim}, func(s string) bool {
		return s != "" && !line(s, maxIssuerBytes)
	}):
		return refuse(CodeInvalid, "provider %s: names and attributes have at most %d bytes", p.Name, maxIssuerBytes)
	case len(p.Scopes)+len(d.URLs) > 0 || d.BindName+d.Base+d.Filter+d.CA != "":
		return refuse(CodeInvalid, "provider %s: a SAML provider cannot have scopes or directory options", p.Name)
	}
	return nil
}

func (p *Provider) auditFields() []auditField {
	return []auditField{
		{"issuer", p.Issuer}, {"client_id", p.ClientID}, {"scopes", strings.Join(p.Scopes, ",")}, {"name_claim", p.NameClaim},
		{"groups_claim", p.GroupsClaim}, {"allow", strings.Join(p.Allow, ",")}, {"kind", p.Kind}, {"urls", strings.Join(p.Directory.URLs, ",")},
		{"bind_name", p.Directory.BindName}, {"base_dn", p.Directory.Base}, {"filter", p.Directory.Filter}, {"ca", p.Directory.CA},
		{"metadata_url", p.Metadata.URL}, {"metadata", p.Metadata.Text},
	}
}

var _ auditedRow = (*Provider)(nil)

// RemoveProvider deletes an identity provider and its secrets, unless it is in use.
type RemoveProvider struct {
	Name string
	If   Match
}

func (*RemoveProvider) kind() Kind                       { return KindRemoveProvider }
func (c *RemoveProvider) auditSummary() (string, string) { return c.Name, "" }

func (c *RemoveProvider) apply(t *tx) *Error {
	old := get[*Provider](t.txn, tableProviders, c.Name)
	if old == nil {
		return refuse(CodeNotFound, "there is no provider %q", clip(c.Name, 64))
	}
	if err := match(c.If, old.Meta, "provider "+c.Name); err != nil {
		return err
	}
	if SignInProvider.In(viewOf(t.txn)) == c.Name {
		return refuse(CodeState, "provider %s is in use; unset %s first", c.Name, signInProvider)
	}
	t.del(tableProviders, old)
	t.dropSecret(ProviderSecret(c.Name))
	t.dropSecret(ProviderKeytab(c.Name))
	return nil
}

// SignOutUser ends all sign-ins of a user.
type SignOutUser struct{ User string }

func (*SignOutUser) kind() Kind                       { return KindSignOutUser }
func (c *SignOutUser) auditSummary() (string, string) { return clip(c.User, 256), "" }

func (c *SignOutUser) apply(t *tx) *Error { return t.signOut(c.User, 0) }

// EndPass revokes one sign-in cookie, because the user has signed out in that browser.
type EndPass struct {
	Node peer.ID // the node whose door received the request
	User string
	Pass uint64
}

func (*EndPass) kind() Kind                       { return KindEndPass }
func (c *EndPass) auditSummary() (string, string) { return clip(c.User, 256), "" }

// Sender implements NodeCommand.
func (c *EndPass) Sender() string { return string(c.Node) }

func (c *EndPass) apply(t *tx) *Error {
	if c.Pass == 0 {
		return refuse(CodeInvalid, "the sign-out does not specify which sign-in to end")
	}
	return t.signOut(c.User, c.Pass)
}

// LogOut ends the sign-ins that an identity provider has reported to a door as logged out.
type LogOut struct {
	Node peer.ID // the node whose door received the request
	Of   uint64  // see Logout
}

func (*LogOut) kind() Kind                       { return KindLogOut }
func (c *LogOut) auditSummary() (string, string) { return fmt.Sprintf("%016x", c.Of), "" }

// Sender implements NodeCommand.
func (c *LogOut) Sender() string { return string(c.Node) }

func (c *LogOut) apply(t *tx) *Error {
	if c.Of == 0 {
		return refuse(CodeInvalid, "the logout does not specify a user or session")
	}
	var m Meta
	if old := get[*Logout](t.txn, tableLogouts, string(bigEndian(c.Of))); old != nil {
		m = old.Meta
	} else if !forgetOld(t, tableLogouts, MaxSignOuts, func(l *Logout) bool { return l.At.Add(LongestSignIn) <= t.now }) {
		return refuse(CodeLimit, "the provider has signed out %d users within a week, which is the limit", MaxSignOuts)
	}
	t.put(tableLogouts, &Logout{Meta: t.changed(m), Of: c.Of, At: t.now})
	return nil
}

// signOut ends one sign-in of a user, or all of them if pass is 0.
func (t *tx) signOut(user string, pass uint64) *Error {
	if user == "" || len(user) > maxUserBytes || !utf8.ValidString(user) {
		return refuse(CodeInvalid, "name the user in 1 to %d bytes of UTF-8", maxUserBytes)
	}
	row := SignOuts{User: user}
	if old := signOutsOf(t.txn, user); old != nil {
		row = *old
	} else if err := t.makeRoomForSignOut(); err != nil {
		return err
	}
	if pass == 0 || len(row.Passes) >= maxSignOuts {
		row.Before, row.Passes = t.rev, nil
	} else if !slices.Contains(row.Passes, pass) {
		row.Passes = append(slices.Clone(row.Passes), pass)
	}
	row.Meta, row.At = t.changed(row.Meta), t.now
	t.put(tableSignOuts, &row)
	return nil
}
