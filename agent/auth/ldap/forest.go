package ldap

import (
	"encoding/binary"
	"fmt"
	"slices"
	"strconv"
	"strings"

	wire "github.com/go-ldap/ldap/v3"

	"github.com/ushercluster/usher/agent/auth/account"
)

// This file handles two things that Active Directory does not guarantee: that the service account may read who is disabled, and that a
// name belongs to one user or group.

// maxAccounts limits the searches for accounts.
const maxAccounts = 20

func withheldError(e *wire.Entry) error {
	return fmt.Errorf("%w of %.256q, so users cannot sign in with Kerberos, and must enter their password at every recheck: "+
		"grant it that permission, for example through the group Pre-Windows 2000 Compatible Access", account.ErrWithheld, e.DN)
}

// checkControl returns an error if the directory withholds whether an account is disabled. A global catalog always lacks accountExpires,
// so that attribute shows nothing.
func (s *session) checkControl(e *wire.Entry) error {
	if !s.active || e.GetEqualFoldAttributeValue("userAccountControl") != "" {
		return nil
	}
	return withheldError(e)
}

// checkSample applies checkControl to some accounts that may sign in. One would not do, because the service account may always read its own.
func (s *session) checkSample() error {
	if !s.active {
		return nil
	}

	found, err := s.accounts("(objectCategory=person)(objectClass=user)")
	if err != nil {
		return err
	}

	withheld := slices.DeleteFunc(found, func(e *wire.Entry) bool { return s.checkControl(e) == nil })
	for _, e := range withheld {
		admits, err := s.admits(e)
		if err != nil {
			return err
		}
		if admits {
			return withheldError(e)
		}
	}

	// The sample may lack the few users of a large domain who can sign in.
	if len(withheld) > 0 {
		s.trace("userAccountControl is withheld for %s, who may not sign in; to check it for someone who may, use --user", withheld[0].DN)
	}
	return nil
}

// admits reports whether an account by itself may sign in. It adds nothing to the trace, which is about another user.
func (s *session) admits(e *wire.Entry) (bool, error) {
	silent := *s
	silent.trace = func(string, ...any) {}

	_, err := silent.identify(e)
	if isUnreachable(err) {
		return false, err
	}
	return err == nil, nil
}

// accounts returns some of the users who match both the provider's filter and the given conditions.
func (s *session) accounts(conditions string) ([]*wire.Entry, error) {
	filter := "(&" + conditions + strings.ReplaceAll(s.filter(), namePlaceholder, "*") + ")"
	found, err := s.search(s.base, wire.ScopeWholeSubtree, maxAccounts, filter, s.userAttributes())
	if err != nil && len(found) < maxAccounts {
		return nil, account.Fail(account.Unreachable, "cannot search the directory below %.256q: %s", s.base, explain(err))
	}
	return found, nil
}

// checkNamesakes returns an error if another account could sign in under the same name. A global catalog covers a whole forest, but
// sAMAccountName is unique only within a domain.
func (s *session) checkNamesakes(e *wire.Entry, name string) error {
	if !s.active || !strings.EqualFold(s.nameClaim(), "sAMAccountName") {
		return nil
	}

	found, err := s.accounts("(sAMAccountName=" + escape(name) + ")")
	if err != nil {
		return err
	}
	for _, other := range found {
		if subjectOf(other) == subjectOf(e) {
			continue
		}

		admits, err := s.admits(other)
		if err != nil {
			return err
		}
		if admits {
			return account.Fail(account.NotAllowed, "%.256q and %.256q have the same name, and would be one user: "+
				"give the provider --name-claim userPrincipalName", e.DN, other.DN)
		}
	}
	return nil
}

// groupsNamed returns the security groups that have one of the short names, in all domains that the server covers.
func (s *session) groupsNamed(names []string) ([]group, error) {
	var filters []string
	for _, name := range names {
		filters = append(filters, "(&(objectCategory=group)(sAMAccountName="+escape(name)+"))")
	}

	// A name that is given twice can be in two searches, and its group must not look like two.
	found, err := s.findGroups(filters)
	slices.SortFunc(found, func(a, b group) int { return strings.Compare(a.dn, b.dn) })
	return slices.Compact(found), err
}

// isLocal reports whether a group is in the domain of the base DN.
func (s *session) isLocal(g group) bool { return realmOf(g.dn) == realmOf(s.base) }

// meantBy returns the groups in known that a short name can mean: the one in the domain of the base DN, or else all that have the name.
func (s *session) meantBy(name string, known []group) []group {
	named := slices.DeleteFunc(slices.Clone(known), func(g group) bool { return !strings.EqualFold(g.name, name) })
	if at := slices.IndexFunc(named, s.isLocal); at >= 0 {
		return named[at : at+1]
	}
	return named
}

// qualify returns a user's groups, but names a group by its distinguished name if its short name means another group, or several.
func (s *session) qualify(groups []group) ([]group, error) {
	var foreign []string
	for _, g := range groups {
		if !s.isLocal(g) {
			foreign = append(foreign, g.name)
		}
	}

	known, err := s.groupsNamed(foreign)
	if err != nil {
		return nil, err
	}

	for i, g := range groups {
		meant := s.meantBy(g.name, known)
		ownsName := s.isLocal(g) || len(meant) == 1 && strings.EqualFold(meant[0].dn, g.dn)
		if !ownsName {
			groups[i].name = g.dn
		}
	}
	return groups, nil
}

// checkGroupNames returns an error if the allow list or Config.Groups names a group that can match no one.
func (s *session) checkGroupNames() error {
	if !s.active {
		return nil
	}

	names := slices.Clone(s.d.cfg.Groups)
	for _, allow := range s.d.cfg.Allow {
		if name, isGroup := strings.CutPrefix(allow, "group:"); isGroup {
			names = append(names, name)
		}
	}

	known, err := s.groupsNamed(names)
	if err != nil {
		return account.Fail(account.Unreachable, "cannot search for groups below %.256q: %s", s.root, explain(err))
	}

	for _, name := range names {
		meant := s.meantBy(name, known)
		if len(meant) > 1 {
			return fmt.Errorf("group:%.256s matches no one, because both %.256q and %.256q have that name: use a distinguished name instead",
				name, meant[0].dn, meant[1].dn)
		}

		dn := name
		if len(meant) == 1 {
			dn = meant[0].dn
		}
		if s.lacksMembersOf(dn) {
			return fmt.Errorf("group:%.256s matches no one, because a global catalog has the members of another domain's group only if that is "+
				"universal: make %.256q a universal group, or use a server of its own domain", name, dn)
		}
	}
	return nil
}

// lacksMembersOf reports whether dn is a group that the server lists without its members.
func (s *session) lacksMembersOf(dn string) bool {
	const universal = 1 << 3 // a bit of groupType
	if realm := realmOf(dn); realm == "" || realm == s.realm {
		return false
	}

	found, _ := s.search(dn, wire.ScopeBaseObject, 1, "(objectClass=*)", []string{"groupType", "objectSid"})
	if len(found) == 0 {
		return false
	}
	kind, err := strconv.ParseInt(found[0].GetEqualFoldAttributeValue("groupType"), 10, 64)
	sid := found[0].GetEqualFoldRawAttributeValue("objectSid")
	if err != nil || kind&universal != 0 || len(sid) < 4 {
		return false
	}

	// Users name their primary group themselves, by the last number of its SID.
	members, _ := s.search(s.base, wire.ScopeWholeSubtree, 1, fmt.Sprintf("(primaryGroupID=%d)", binary.LittleEndian.Uint32(sid[len(sid)-4:])), nil)
	return len(members) == 0
}
