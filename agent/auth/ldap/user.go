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

// nameMark stands in a filter for what a user has typed.
const nameMark = "{name}"

const maxName = 256

// insert puts a name into a filter, each byte escaped (RFC 4515 3), so that none of it is read as a part of the filter.
func insert(filter, name string) string {
	return strings.ReplaceAll(filter, nameMark, escape(name))
}

func escape(value string) string {
	const digits = "0123456789abcdef"
	b := make([]byte, 0, 3*len(value))
	for i := range len(value) {
		b = append(b, '\\', digits[value[i]>>4], digits[value[i]&15])
	}
	return string(b)
}

// filter finds users, with nameMark for the name.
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

// SignIn signs a user in by name and password. Before the password is tried, try hears of the account, also of one that is not
// there: an error of it ends the login. It is called again if a server fails and the password is sent to the next one.
func (d *Directory) SignIn(ctx context.Context, name, password string, try func(subject string) error) (*account.User, error) {
	if password == "" {
		return nil, account.Fail(account.Wrong, "there is no password")
	}
	return d.look(ctx, func(string, ...any) {}, func(s *session) (*account.User, error) {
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
			return nil, account.Fail(account.Wrong, "there is no such user") // some type their password there
		}
		if err := s.checkPassword(e.DN, password); err != nil {
			return nil, err
		}
		return s.admit(e)
	})
}

// Again looks up a user who has signed in before, without a password: the groups may be others now, and the account closed.
func (d *Directory) Again(ctx context.Context, subject string) (*account.User, error) {
	return d.look(ctx, func(string, ...any) {}, func(s *session) (*account.User, error) {
		e, err := s.bySubject(subject)
		if err != nil {
			return nil, err
		}
		if e == nil {
			return nil, account.Fail(account.NotAllowed, "the directory has the user %.256q no longer", subject)
		}
		return s.admit(e)
	})
}

// Known finds a user whom the domain itself has named, by a Kerberos ticket. It admits nobody whom a password would not.
func (d *Directory) Known(ctx context.Context, name, realm string) (*account.User, error) {
	return d.look(ctx, func(string, ...any) {}, func(s *session) (*account.User, error) {
		if own := realmOf(s.root); s.active && !strings.EqualFold(own, realm) {
			return nil, account.Fail(account.NotAllowed, "the ticket is of the domain %.128q, and the directory has the users of %.128q", realm, own)
		}
		attribute := "uid"
		if s.active {
			attribute = "sAMAccountName"
		}
		e, err := s.one(s.base, wire.ScopeWholeSubtree, "(&("+attribute+"="+escape(name)+")"+strings.ReplaceAll(s.filter(), nameMark, "*")+")")
		switch {
		case err != nil:
			return nil, err
		case e == nil:
			return nil, account.Fail(account.NotAllowed, "the domain has a user %.256q, whom the directory does not find", name)
		case locked(e):
			return nil, account.Fail(account.Locked, "%.256q is locked", e.DN)
		}
		return s.admit(e)
	})
}

// realmOf is how Kerberos calls the domain dc=corp,dc=example: CORP.EXAMPLE.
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

// ServiceAccount is to whom tickets for a service are sealed.
type ServiceAccount struct {
	DN      string
	Version int // of its key; 0: the directory does not say
	Types   int // of encryption, as msDS-SupportedEncryptionTypes has them; 0: it does not say
}

// AES are the bits of ServiceAccount.Types that stand for it ([MS-KILE] 2.2.7).
const AES = 8 + 16

// Service finds the account of a service such as HTTP/bi.corp.example; nil for none. Only Active Directory knows them: known tells.
func (d *Directory) Service(ctx context.Context, name string) (a *ServiceAccount, known bool, err error) {
	_, err = d.look(ctx, func(string, ...any) {}, func(s *session) (*account.User, error) {
		if known = s.active; !known {
			return nil, nil
		}
		found, err := s.search(s.root, wire.ScopeWholeSubtree, 2, "(servicePrincipalName="+escape(name)+")", []string{"msDS-KeyVersionNumber", "msDS-SupportedEncryptionTypes"})
		switch {
		case wire.IsErrorWithCode(err, wire.LDAPResultSizeLimitExceeded), err == nil && len(found) > 1:
			return nil, account.Fail(account.Unreachable, "several accounts have the service name %.256q, so that the domain gives no tickets for it: setspn -X lists them", name)
		case err != nil:
			return nil, account.Fail(account.Unreachable, "the directory does not search below %.256q: %s", s.root, explain(err))
		case len(found) == 1:
			version, _ := strconv.Atoi(found[0].GetEqualFoldAttributeValue("msDS-KeyVersionNumber"))
			types, _ := strconv.Atoi(found[0].GetEqualFoldAttributeValue("msDS-SupportedEncryptionTypes"))
			a = &ServiceAccount{DN: found[0].DN, Version: version, Types: types}
		}
		return nil, nil
	})
	return a, known, err
}

// Try tells step by step what it finds. name may be "", and without a password none is tried.
func (d *Directory) Try(ctx context.Context, name, password string, tell func(format string, args ...any)) error {
	_, err := d.look(ctx, tell, func(s *session) (*account.User, error) {
		if name == "" {
			if _, err := s.search(s.base, wire.ScopeBaseObject, 1, "(objectClass=*)", nil); err != nil {
				return nil, account.Fail(account.Unreachable, "the directory does not search below %.256q: %s", s.base, explain(err))
			}
			return nil, nil
		}
		e, err := s.find(name)
		if err != nil {
			return nil, err
		}
		if e == nil {
			return nil, account.Fail(account.Wrong, "no user fits %s", strings.ReplaceAll(s.filter(), nameMark, fmt.Sprintf("%.256s", name)))
		}
		tell("%s is %s", name, e.DN)
		if password != "" {
			if err := s.checkPassword(e.DN, password); err != nil {
				return nil, err
			}
			tell("the password is right")
		}
		u, err := s.admit(e)
		if err == nil {
			tell("usher calls the user %s, who may come in by %s", u.Name, u.By)
		}
		return u, err
	})
	return err
}

// find is the one user who fits what somebody has typed; nil for none.
func (s *session) find(name string) (*wire.Entry, error) {
	name = strings.TrimSpace(name)
	domain, user, hasDomain := strings.Cut(name, `\`) // CORP\ada
	if hasDomain = hasDomain && s.active; hasDomain {
		name = user
	}
	if name == "" || len(name) > maxName || !utf8.ValidString(name) || strings.ContainsFunc(name, unicode.IsControl) {
		return nil, nil
	}
	e, err := s.one(s.base, wire.ScopeWholeSubtree, insert(s.filter(), name))
	if e == nil || !hasDomain {
		return e, err
	}
	realm := realmOf(e.DN)
	short, err := s.netBIOSName(realm)
	if err != nil || !strings.EqualFold(domain, short) && !strings.EqualFold(domain, realm) {
		return nil, err
	}
	return e, nil
}

// netBIOSName returns the short name of a domain. If the service account may not read it, it returns the first label of the DNS
// name, which is the default.
func (s *session) netBIOSName(realm string) (string, error) {
	if s.config != "" {
		found, err := s.search("CN=Partitions,"+s.config, wire.ScopeSingleLevel, 1, "(&(dnsRoot="+escape(realm)+")(nETBIOSName=*))", []string{"nETBIOSName"})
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

// Subjects name an account for good. Directories without such a number have only its distinguished name.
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

// bySubject is the user whom subjectOf has named, if the filter still finds them.
func (s *session) bySubject(subject string) (*wire.Entry, error) {
	still := strings.ReplaceAll(s.filter(), nameMark, "*")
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

func (s *session) one(base string, scope int, filter string) (*wire.Entry, error) {
	found, err := s.search(base, scope, 2, filter, []string{
		s.nameClaim(), "objectGUID", "entryUUID", "memberOf", "uid", "mail", "displayName", "cn", "userPrincipalName", "objectSid", "primaryGroupID", "gidNumber",
		"userAccountControl", "accountExpires", "nsAccountLock", "pwdAccountLockedTime", computedControl,
	})
	switch {
	case wire.IsErrorWithCode(err, wire.LDAPResultNoSuchObject) && scope == wire.ScopeBaseObject:
		return nil, nil
	case wire.IsErrorWithCode(err, wire.LDAPResultSizeLimitExceeded), err == nil && len(found) > 1:
		return nil, account.Fail(account.NotAllowed, "more than one account fits the name, and nobody can tell who is meant: name one attribute in the filter that each has alone")
	case err != nil:
		return nil, account.Fail(account.Unreachable, "the directory does not search below %.256q: %s", base, explain(err))
	case len(found) == 0:
		return nil, nil
	}
	return found[0], nil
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

// admit names a user, and checks that they may come in.
func (s *session) admit(e *wire.Entry) (*account.User, error) {
	names := e.GetEqualFoldAttributeValues(s.nameClaim())
	if len(names) == 0 {
		return nil, account.Fail(account.NotAllowed, "%.256q has no attribute %s, which is to name the user, or the service account may not read it", e.DN, s.nameClaim())
	}
	if why := closed(e, s.d.cfg.Now()); why != "" {
		return nil, account.Fail(account.Disabled, "%.256q %s", e.DN, why)
	}
	u := &account.User{Subject: subjectOf(e), Name: slices.Min(names), Claims: map[string]string{}} // of several always the same
	groups, err := s.groupsOf(e)
	if err != nil {
		return nil, account.Fail(account.Unreachable, "the groups of %.256q cannot be read: %s", e.DN, explain(err))
	}
	s.tell("groups: %s", describe(groups))
	for _, g := range groups {
		u.Groups = append(u.Groups, g.name, g.dn)
	}
	for name, attributes := range map[string][]string{"email": {"mail"}, "name": {"displayName", "cn"}, "preferred_username": {"userPrincipalName", s.nameClaim()}} {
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
		Text: fmt.Sprintf("%.256q may not come in: the provider allows %s; the user is in %s", u.Name, strings.Join(s.d.cfg.Allow, ", "), describe(groups)),
	}
}

// closed says why an account may not be used, whatever its password; "" when it may. A lock after wrong passwords is no reason:
// anybody could sign a user out by it.
func closed(e *wire.Entry, now time.Time) string {
	const disabled, never = 2, math.MaxInt64 // ADS_UF_ACCOUNTDISABLE
	control, _ := strconv.ParseInt(e.GetEqualFoldAttributeValue("userAccountControl"), 10, 64)
	expires, _ := strconv.ParseInt(e.GetEqualFoldAttributeValue("accountExpires"), 10, 64)
	switch {
	case control&disabled != 0, strings.EqualFold(e.GetEqualFoldAttributeValue("nsAccountLock"), "true"),
		e.GetEqualFoldAttributeValue("pwdAccountLockedTime") == "000001010000Z": // for good
		return "is disabled"
	case expires > 0 && expires != never && !now.Before(fileTime(expires)):
		return "has expired"
	}
	return ""
}

// computedControl has the bits of userAccountControl that change by themselves.
const computedControl = "msDS-User-Account-Control-Computed"

// locked reports whether the directory takes no password for an account now, because of wrong ones.
func locked(e *wire.Entry) bool {
	const lockout = 16 // UF_LOCKOUT
	control, _ := strconv.ParseInt(e.GetEqualFoldAttributeValue(computedControl), 10, 64)
	return control&lockout != 0 || e.GetEqualFoldAttributeValue("pwdAccountLockedTime") != ""
}

// fileTime reads a time of Windows: 100 ns since 1601.
func fileTime(t int64) time.Time { return time.Unix(t/1e7-11_644_473_600, 0) }
