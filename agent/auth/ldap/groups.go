package ldap

import (
	"encoding/binary"
	"fmt"
	"slices"
	"strconv"
	"strings"

	wire "github.com/go-ldap/ldap/v3"
)

const (
	maxGroups        = 1000 // per user
	maxDepth         = 10   // levels of nested groups
	filtersPerSearch = 50   // how many filters are combined into one search for groups
)

// group is a group that a user belongs to, directly or through another group.
type group struct{ name, dn string }

// is reports whether name is the group's short or distinguished name, ignoring case. A distinguished name tells apart groups with
// the same name in different organizational units.
func (g group) is(name string) bool {
	if strings.EqualFold(name, g.name) {
		return true
	}
	a, err := wire.ParseDN(name)
	b, bad := wire.ParseDN(g.dn)
	return err == nil && bad == nil && a.EqualFold(b)
}

func describe(groups []group) string {
	if len(groups) == 0 {
		return "no group"
	}
	var names []string
	for _, g := range groups {
		names = append(names, g.name)
	}
	return fmt.Sprintf("%.1024s", strings.Join(names, ", "))
}

// groupsOf returns the groups of a user, including those that they are in through other groups.
func (s *session) groupsOf(e *wire.Entry) ([]group, error) {
	if s.active {
		groups, err := s.securityGroups(e)
		if err != nil {
			return nil, err
		}
		return s.qualify(groups)
	}
	var direct []group
	for _, dn := range e.GetEqualFoldAttributeValues("memberOf") {
		direct = append(direct, groupAt(dn))
	}
	// Also search for groups that list the user, because memberOf usually covers only one kind of group.
	filters := []string{membersOf(e.DN)}
	for _, uid := range e.GetEqualFoldAttributeValues("uid") {
		filters = append(filters, "(memberUid="+escape(uid)+")") // POSIX groups list their members by uid (RFC 2307).
	}
	// Find the user's primary group by its number, because that group need not list its members.
	if gid := e.GetEqualFoldAttributeValue("gidNumber"); gid != "" {
		filters = append(filters, "(&(objectClass=posixGroup)(gidNumber="+escape(gid)+"))")
	}
	found, err := s.findGroups(filters)
	if err != nil {
		return nil, err
	}
	return s.withParents(append(direct, found...))
}

// securityGroups returns the groups that Windows puts into a user's token: they include the primary group and exclude distribution
// lists. If the service account may not read tokenGroups, it finds the same groups step by step.
func (s *session) securityGroups(e *wire.Entry) ([]group, error) {
	found, err := s.search(e.DN, wire.ScopeBaseObject, 1, "(objectClass=*)", []string{"tokenGroups"})
	if isServerFailure(err) {
		return nil, err
	}
	var filters []string
	for _, user := range found {
		for _, sid := range user.GetEqualFoldRawAttributeValues("tokenGroups") {
			filters = append(filters, "(objectSid="+escape(string(sid))+")")
		}
	}
	if len(filters) > 0 {
		return s.findGroups(filters[:min(len(filters), maxGroups)])
	}
	s.trace("the service account cannot read tokenGroups, so groups are searched step by step")
	direct, err := s.findGroups([]string{membersOf(e.DN) + primaryGroupOf(e)})
	if err != nil {
		return nil, err
	}
	return s.withParents(direct)
}

// primaryGroupOf returns a search filter for the user's primary group, or "" if that group is unknown. The group's SID is the user's
// SID with the last number replaced by primaryGroupID.
func primaryGroupOf(e *wire.Entry) string {
	sid := e.GetEqualFoldRawAttributeValue("objectSid")
	rid, err := strconv.ParseUint(e.GetEqualFoldAttributeValue("primaryGroupID"), 10, 32)
	if err != nil || len(sid) < 4 {
		return ""
	}
	return "(objectSid=" + escape(string(binary.LittleEndian.AppendUint32(slices.Clone(sid[:len(sid)-4]), uint32(rid)))) + ")"
}

// findGroups returns the groups that match any of the filters.
func (s *session) findGroups(filters []string) ([]group, error) {
	var all []group
	for some := range slices.Chunk(filters, filtersPerSearch) {
		found, err := s.search(s.root, wire.ScopeWholeSubtree, maxGroups,
			"(|"+strings.Join(some, "")+")", []string{"sAMAccountName", "groupType"})
		if err != nil && !wire.IsErrorWithCode(err, wire.LDAPResultSizeLimitExceeded) {
			return nil, err
		}
		all = append(all, s.groupsIn(found)...)
	}
	return all, nil
}

// withParents returns the given groups together with all groups that contain them, directly or indirectly.
func (s *session) withParents(next []group) ([]group, error) {
	var all []group
	known := map[string]bool{}
	for depth := 0; depth < maxDepth && len(next) > 0; depth++ {
		var filters []string
		for _, g := range next {
			if key := strings.ToLower(g.dn); !known[key] && len(all) < maxGroups {
				known[key] = true
				filters, all = append(filters, membersOf(g.dn)), append(all, g)
			}
		}
		var err error
		if next, err = s.findGroups(filters); err != nil {
			return nil, err
		}
	}
	return all, nil
}

// membersOf returns filters for the groups that have dn as a member (RFC 4519 2.17, 2.40).
func membersOf(dn string) string {
	return "(member=" + escape(dn) + ")(uniqueMember=" + escape(dn) + ")"
}

// groupsIn converts search results to groups. It leaves out Active Directory's distribution lists.
func (s *session) groupsIn(found []*wire.Entry) []group {
	const securityEnabled = 1 << 31 // the bit of groupType that marks a security group
	var out []group
	for _, e := range found {
		kind, err := strconv.ParseInt(e.GetEqualFoldAttributeValue("groupType"), 10, 64)
		if s.active && err == nil && kind&securityEnabled == 0 {
			continue
		}
		g := groupAt(e.DN)
		// In Active Directory, prefer the account name, because it is unique within a domain.
		if name := e.GetEqualFoldAttributeValue("sAMAccountName"); s.active && name != "" {
			g.name = name
		}
		out = append(out, g)
	}
	return out
}

// groupAt returns the group at dn, named after the first component of dn.
func groupAt(dn string) group {
	g := group{dn, dn}
	if parsed, err := wire.ParseDN(dn); err == nil && len(parsed.RDNs) > 0 {
		g.name = parsed.RDNs[0].Attributes[0].Value
	}
	return g
}
