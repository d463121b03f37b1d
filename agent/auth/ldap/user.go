package ldap

import (
	"context"
	"encoding/hex"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	wire "github.com/go-ldap/ldap/v3"

	"github.com/ushercluster/usher/agent/auth/account"
)

// namePlaceholder is the placeholder in a filter for the name that the user entered.
const namePlaceholder = "{name}"

const maxName = 256

// insert substitutes a name into a filter. It escapes every byte (RFC 4515 3), so that none is interpreted as filter syntax.
func insert(filter, name string) string {
	return strings.ReplaceAll(filter, namePlaceholder, escape(name))
}

func escape(value string) string {
	const digits = "0123456789abcdef"
	b := make([]byte, 0, 3*len(value))
	for i := range len(value) {
		b = append(b, '\\', digits[value[i]>>4], digits[value[i]&15])
	}
	return string(b)
}

// filter returns the user search filter, with namePlaceholder in place of the name.
func (s *session) filter() string {
	switch {
	case s.d.cfg.Filter != "":
		return s.d.cfg.Filter
	case s.active:
		return "(&(objectCategory=person)(objectClass=user)(|(sAMAccountName={name})(userPrincipalName={name})))"
	}
	return "(uid={name})"
}

func (s *session) nameClaim() string {
	switch {
	case s.d.cfg.NameClaim != "":
		return s.d.cfg.NameClaim
	case s.active:
		return "sAMAccountName"
	}
	return "uid"
}

// SignIn authenticates a user by name and password. Before it checks the password, it calls try with the account's subject, even if
// the account does not exist. An error from try aborts the sign-in. try is called again if a server fails and the password is sent
// to the next one.
func (d *Directory) SignIn(ctx context.Context, name, password string, try func(subject string) error) (*account.User, error) {
	if password == "" {
		return nil, account.Fail(account.Wrong, "the password is empty")
	}
	return d.withSession(ctx, func(string, ...any) {}, func(s *session) (*account.User, error) {
		e, err := s.find(name)
		if err != nil {
			return nil, err
		}
		subject := account.Nobody(name)
		if e != nil {
			subject = subjectOf(e)
		}
		if err := try(subject); err != nil {
			return nil, err
		}
		if e == nil {
			return nil, account.Fail(account.Wrong, "there is no such user") // The name is omitted, because it may be a mistyped password.
		}
		if err := s.checkPassword(e.DN, password); err != nil {
			return nil, err
		}
		return s.admit(e)
	})
}

// UserBySubject looks up a signed-in user by the account's permanent ID, because the groups may have changed or the account may have been
// disabled. It returns account.ErrWithheld if only a password can show the latter.
func (d *Directory) UserBySubject(ctx context.Context, subject string) (*account.User, error) {
	return d.withSession(ctx, func(string, ...any) {}, func(s *session) (*account.User, error) {
		e, err := s.bySubject(subject)
		if err != nil {
			return nil, err
		}
		if e == nil {
			return nil, account.Fail(account.NotAllowed, "the user %.256q is no longer in the directory", subject)
		}
		return s.admitWithoutPassword(e)
	})
}

// UserByPrincipal looks up the user whom a Kerberos ticket names. It admits only users who could also sign in with a password.
func (d *Directory) UserByPrincipal(ctx context.Context, name, realm string) (*account.User, error) {
	return d.withSession(ctx, func(string, ...any) {}, func(s *session) (*account.User, error) {
		if own := realmOf(s.root); s.active && !strings.EqualFold(own, realm) {
			return nil, account.Fail(account.NotAllowed, "the ticket is from the domain %.128q, "+
				"but the directory holds the users of %.128q", realm, own)
		}
		attribute := "uid"
		if s.active {
			attribute = "sAMAccountName"
		}

		filter := "(&(" + attribute + "=" + escape(name) + ")" + strings.ReplaceAll(s.filter(), namePlaceholder, "*") + ")"
		found, err := s.candidates(s.base, wire.ScopeWholeSubtree, filter)
		if err != nil {
			return nil, err
		}

		// A global catalog also holds the user's namesakes in other domains.
		e, err := only(slices.DeleteFunc(found, func(e *wire.Entry) bool { return s.active && !strings.EqualFold(realmOf(e.DN), realm) }))
		switch {
		case err != nil:
			return nil, err
		case e == nil:
			return nil, account.Fail(account.NotAllowed, "the ticket's user %.256q was not found in the directory", name)
		case locked(e):
			return nil, account.Fail(account.Locked, "%.256q is locked", e.DN)
		}
		return s.admitWithoutPassword(e) // A ticket stays valid for hours after its account has been disabled.
	})
}

// realmOf converts a name such as dc=corp,dc=example to its Kerberos realm, CORP.EXAMPLE.
func realmOf(dn string) string {
	var parts []string
	parsed, err := wire.ParseDN(dn)
	if err != nil {
		return ""
	}
	for _, r := range parsed.RDNs {
		if a := r.Attributes[0]; strings.EqualFold(a.Type, "dc") {
			parts = append(parts, strings.ToUpper(a.Value))
		}
	}
	return strings.Join(parts, ".")
}

// ServiceAccount is the account whose key encrypts the tickets for a service.
type ServiceAccount struct {
	DN      string
	Version int // key version; 0 if unknown
	Types   int // value of msDS-SupportedEncryptionTypes; 0 if unknown
}

// AES is the mask of the AES bits in ServiceAccount.Types ([MS-KILE] 2.2.7).
const AES = 8 + 16

// Service returns the account for a service such as HTTP/bi.corp.example, or nil if there is none. known is false unless the
// directory is Active Directory, because no other directory has this information.
func (d *Directory) Service(ctx context.Context, name string) (a *ServiceAccount, known bool, err error) {
	_, err = d.withSession(ctx, func(string, ...any) {}, func(s *session) (*account.User, error) {
		if known = s.active; !known {
			return nil, nil
		}
		found, err := s.search(s.root, wire.ScopeWholeSubtree, 2, "(servicePrincipalName="+escape(name)+")",
			[]string{"msDS-KeyVersionNumber", "msDS-SupportedEncryptionTypes"})
		switch {
		case wire.IsErrorWithCode(err, wire.LDAPResultSizeLimitExceeded), err == nil && len(found) > 1:
			return nil, account.Fail(account.Unreachable, "several accounts have the service name %.256q, "+
				"so the domain issues no tickets for it: list them with setspn -X", name)
		case err != nil:
			return nil, account.Fail(account.Unreachable, "cannot search the directory below %.256q: %s", s.root, explain(err))
		case len(found) == 1:
			version, _ := strconv.Atoi(found[0].GetEqualFoldAttributeValue("msDS-KeyVersionNumber"))
			types, _ := strconv.Atoi(found[0].GetEqualFoldAttributeValue("msDS-SupportedEncryptionTypes"))
			a = &ServiceAccount{DN: found[0].DN, Version: version, Types: types}
		}
		return nil, nil
	})
	return a, known, err
}

// Try tests the directory and describes each step to trace. It looks up a user if name is set, and checks the password if that is
// set too.
func (d *Directory) Try(ctx context.Context, name, password string, trace func(format string, args ...any)) error {
	_, err := d.withSession(ctx, trace, func(s *session) (*account.User, error) {
		if err := s.checkBase(); err != nil {
			return nil, err
		}
		if err := s.checkGroupNames(); err != nil {
			return nil, err
		}
		if name == "" {
			return nil, s.checkSample()
		}
		e, err := s.find(name)
		if err != nil {
			return nil, err
		}
		if e == nil {
			return nil, account.Fail(account.Wrong, "no user matches %s", strings.ReplaceAll(s.filter(), namePlaceholder,
				fmt.Sprintf("%.256s", name)))
		}
		trace("%s is %s", name, e.DN)
		if password != "" {
			if err := s.checkPassword(e.DN, password); err != nil {
				return nil, err
			}
			trace("the password is correct")
		}
		u, err := s.admit(e)
		if err != nil {
			return nil, err
		}
		trace("the user's name in usher is %s, and sign-in is allowed by %s", u.Name, u.By)
		return u, s.checkControl(e)
	})
	return err
}

// checkBase returns an error unless the service account can search the directory.
func (s *session) checkBase() error {
	if _, err := s.search(s.base, wire.ScopeBaseObject, 1, "(objectClass=*)", nil); err != nil {
		return account.Fail(account.Unreachable, "cannot search the directory below %.256q: %s", s.base, explain(err))
	}
	return nil
}

// find returns the one user who matches the entered name, or nil if there is none.
func (s *session) find(name string) (*wire.Entry, error) {
	name = strings.TrimSpace(name)
	domain, user, hasDomain := strings.Cut(name, `\`) // CORP\ada
	if hasDomain = hasDomain && s.active; hasDomain {
		name = user
	}
	if name == "" || len(name) > maxName || !utf8.ValidString(name) || strings.ContainsFunc(name, unicode.IsControl) {
		return nil, nil
	}
	if !hasDomain {
		return s.one(s.base, wire.ScopeWholeSubtree, insert(s.filter(), name))
	}

	found, err := s.candidates(s.base, wire.ScopeWholeSubtree, insert(s.filter(), name))
	if err != nil {
		return nil, err
	}

	// OTHER\ada is a different person, so her password must not be tried on the ada of this domain.
	var inDomain []*wire.Entry
	for _, e := range found {
		realm := realmOf(e.DN)
		short, err := s.netBIOSName(realm)
		if err != nil {
			return nil, err
		}
		if strings.EqualFold(domain, short) || strings.EqualFold(domain, realm) {
			inDomain = append(inDomain, e)
		}
	}
	return only(inDomain)
}

// netBIOSName returns the short name of a domain. If the service account may not read it, it returns the first label of the DNS
// name, which is the default.
func (s *session) netBIOSName(realm string) (string, error) {
	if s.config != "" {
		found, err := s.search("CN=Partitions,"+s.config, wire.ScopeSingleLevel, 1,
			"(&(dnsRoot="+escape(realm)+")(nETBIOSName=*))", []string{"nETBIOSName"})
		if isServerFailure(err) {
			return "", account.Fail(account.Unreachable, "the name of the domain %.128q cannot be read: %s", realm, explain(err))
		}
		if len(found) > 0 {
			return found[0].GetEqualFoldAttributeValue("nETBIOSName"), nil
		}
	}
	label, _, _ := strings.Cut(realm, ".")
	return label, nil
}

// Prefixes of subjects, which identify an account permanently. The distinguished name is used only if the directory has no unique
// ID.
const (
	byGUID = "guid:"
	byUUID = "uuid:"
	byDN   = "dn:"
)

func subjectOf(e *wire.Entry) string {
	if guid := e.GetEqualFoldRawAttributeValue("objectGUID"); len(guid) > 0 {
		return byGUID + hex.EncodeToString(guid)
	}
	if uuid := e.GetEqualFoldAttributeValue("entryUUID"); uuid != "" { // RFC 4530
		return byUUID + uuid
	}
	return byDN + e.DN
}

// bySubject returns the user with the given subject, provided that the user filter still matches them.
func (s *session) bySubject(subject string) (*wire.Entry, error) {
	still := strings.ReplaceAll(s.filter(), namePlaceholder, "*")
	if guid, ok := strings.CutPrefix(subject, byGUID); ok {
		b, err := hex.DecodeString(guid)
		if err != nil {
			return nil, nil
		}
		return s.one(s.base, wire.ScopeWholeSubtree, "(&(objectGUID="+escape(string(b))+")"+still+")")
	}
	if uuid, ok := strings.CutPrefix(subject, byUUID); ok {
		return s.one(s.base, wire.ScopeWholeSubtree, "(&(entryUUID="+escape(uuid)+")"+still+")")
	}
	if dn, ok := strings.CutPrefix(subject, byDN); ok && contains(s.base, dn) {
		return s.one(dn, wire.ScopeBaseObject, still)
	}
	return nil, nil
}

func (s *session) userAttributes() []string {
	return []string{
		s.nameClaim(), "objectGUID", "entryUUID", "memberOf", "uid", "mail", "displayName", "cn",
		"userPrincipalName", "objectSid", "primaryGroupID", "gidNumber",
		"userAccountControl", "accountExpires", "nsAccountLock", "pwdAccountLockedTime", computedControl,
	}
}

// one returns the account that matches a filter, or nil if there is none.
func (s *session) one(base string, scope int, filter string) (*wire.Entry, error) {
	found, err := s.candidates(base, scope, filter)
	if err != nil {
		return nil, err
	}
	return only(found)
}

// candidates returns all accounts that match a filter for one user. In a forest, each domain can have one.
func (s *session) candidates(base string, scope int, filter string) ([]*wire.Entry, error) {
	found, err := s.search(base, scope, maxAccounts, filter, s.userAttributes())
	switch {
	case wire.IsErrorWithCode(err, wire.LDAPResultNoSuchObject) && scope == wire.ScopeBaseObject:
		return nil, nil
	case wire.IsErrorWithCode(err, wire.LDAPResultSizeLimitExceeded):
		return nil, errSeveralAccounts
	case err != nil:
		return nil, account.Fail(account.Unreachable, "cannot search the directory below %.256q: %s", base, explain(err))
	}
	return found, nil
}

var errSeveralAccounts = account.Fail(account.NotAllowed,
	"more than one account matches the name: use a filter on an attribute that is unique")

// only returns the single account in found, or nil if there is none.
func only(found []*wire.Entry) (*wire.Entry, error) {
	switch len(found) {
	case 0:
		return nil, nil
	case 1:
		return found[0], nil
	}
	return nil, errSeveralAccounts
}

func (s *session) search(base string, scope, limit int, filter string, attributes []string) ([]*wire.Entry, error) {
	q := wire.NewSearchRequest(base, scope, wire.NeverDerefAliases, limit, 5, false, filter, attributes, nil)
	q.EnforceSizeLimit = true
	r, err := s.conn.Search(q)
	if r == nil {
		return nil, err
	}
	return r.Entries, err
}

// admit returns the User for an entry if they may sign in, and if no other account would have the same name in usher.
func (s *session) admit(e *wire.Entry) (*account.User, error) {
	u, err := s.identify(e)
	if err != nil {
		return nil, err
	}
	if err := s.checkNamesakes(e, u.Name); err != nil {
		return nil, err
	}
	return u, nil
}

// admitWithoutPassword is admit for a user whose password the directory has not just accepted, and who may therefore be disabled.
// With account.ErrWithheld it also returns the user, so that the caller can still refuse the name.
func (s *session) admitWithoutPassword(e *wire.Entry) (*account.User, error) {
	u, err := s.admit(e)
	if err != nil {
		return nil, err
	}
	return u, s.checkControl(e)
}

// identify builds the User for an entry, and checks that the account is enabled and may sign in. Unlike admit, it does not look for
// other accounts with the same name.
func (s *session) identify(e *wire.Entry) (*account.User, error) {
	names := e.GetEqualFoldAttributeValues(s.nameClaim())
	if len(names) == 0 {
		return nil, account.Fail(account.NotAllowed, "%.256q has no attribute %s for the user name, or the service account may not read it",
			e.DN, s.nameClaim())
	}
	if why := closed(e, s.d.cfg.Now()); why != "" {
		return nil, account.Fail(account.Disabled, "%.256q %s", e.DN, why)
	}
	// Min makes the choice among several names stable.
	u := &account.User{Subject: subjectOf(e), Name: slices.Min(names), Claims: map[string]string{}}
	groups, err := s.groupsOf(e)
	if err != nil {
		return nil, account.Fail(account.Unreachable, "the groups of %.256q cannot be read: %s", e.DN, explain(err))
	}
	s.trace("groups: %s", describe(groups))
	for _, g := range groups {
		u.Groups = append(u.Groups, g.name, g.dn)
	}
	u.Groups = slices.Compact(u.Groups) // A group without a short name has its distinguished name twice.
	for name, attributes := range map[string][]string{
		"email": {"mail"}, "name": {"displayName", "cn"}, "preferred_username": {"userPrincipalName", s.nameClaim()},
	} {
		for _, a := range attributes {
			if v := e.GetEqualFoldAttributeValue(a); v != "" {
				u.Claims[name] = v
				break
			}
		}
	}
	for _, allow := range s.d.cfg.Allow {
		name, isGroup := strings.CutPrefix(allow, "group:")
		if allow == account.Everybody || isGroup && slices.ContainsFunc(groups, func(g group) bool { return g.is(name) }) {
			u.By = allow
			return u, nil
		}
	}
	return nil, &account.Error{
		Kind: account.NotAllowed, User: u.Name,
		Text: fmt.Sprintf("%.256q is not allowed to sign in: the provider allows %s; the user is in %s", u.Name,
			strings.Join(s.d.cfg.Allow, ", "), describe(groups)),
	}
}

// closed explains why an account is disabled or expired, or returns "". It ignores lockouts caused by wrong passwords, because
// anyone could use those to sign a user out.
func closed(e *wire.Entry, now time.Time) string {
	const disabled, never = 2, math.MaxInt64 // the flag ADS_UF_ACCOUNTDISABLE, and the accountExpires value for "never"
	control, _ := strconv.ParseInt(e.GetEqualFoldAttributeValue("userAccountControl"), 10, 64)
	expires, _ := strconv.ParseInt(e.GetEqualFoldAttributeValue("accountExpires"), 10, 64)
	switch {
	case control&disabled != 0, strings.EqualFold(e.GetEqualFoldAttributeValue("nsAccountLock"), "true"),
		e.GetEqualFoldAttributeValue("pwdAccountLockedTime") == "000001010000Z": // This value means permanently locked.
		return "is disabled"
	case expires > 0 && expires != never && !now.Before(fileTime(expires)):
		return "has expired"
	}
	return ""
}

// computedControl is the attribute with the bits of userAccountControl that the server computes.
const computedControl = "msDS-User-Account-Control-Computed"

// locked reports whether an account is currently locked because of wrong passwords.
func locked(e *wire.Entry) bool {
	const lockout = 16 // the flag UF_LOCKOUT, which marks a locked account
	control, _ := strconv.ParseInt(e.GetEqualFoldAttributeValue(computedControl), 10, 64)
	return control&lockout != 0 || e.GetEqualFoldAttributeValue("pwdAccountLockedTime") != ""
}

// fileTime converts a Windows timestamp, which counts units of 100 ns since 1601.
func fileTime(t int64) time.Time { return time.Unix(t/1e7-11_644_473_600, 0) }
