package access

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/auth/grant"
	"github.com/ushercluster/usher/agent/projection"
	"github.com/ushercluster/usher/fsm"
)

// Changes lists who gains and who loses access to an application between two states, and where. It builds example requests for every
// affected pattern and for its overlaps with the others, and lets the door decide each in both states. So every statement is true for
// some request. The first state must be a stored one, which has the apps and the tokens.
func Changes(before, after fsm.View, application string) []api.AccessChange {
	c := &comparison{stored: before, changed: changedPlaces(before, after, application), claims: map[claim]grant.Pattern{}}
	c.affectsAll = accessSettings(before, application) != accessSettings(after, application)
	if len(c.changed) == 0 && !c.affectsAll {
		return nil
	}

	c.old = siteOf(before, application, before)
	c.next = siteOf(after, application, before)
	if c.old == nil || c.next == nil || c.next.Unused {
		return nil
	}

	c.probe(c.next)
	if c.affectsAll { // The patterns may have had other addresses until now.
		c.probe(c.old)
	}
	return c.summary()
}

// changedPlaces returns the patterns of the grants that differ between two states.
func changedPlaces(before, after fsm.View, application string) map[grant.Place]bool {
	out := map[grant.Place]bool{}
	for _, g := range slices.Concat(before.GrantsOf(application), after.GrantsOf(application)) {
		old, next := before.Grant(g.Name), after.Grant(g.Name)
		isInBoth := old != nil && next != nil
		isKept := isInBoth && old.Application == next.Application && grant.PlaceOf(old) == grant.PlaceOf(next)
		if !isKept || old.Reach != next.Reach || !slices.Equal(old.To, next.To) {
			out[grant.PlaceOf(g)] = true
		}
	}
	return out
}

// accessSettings returns a text that differs between two states if the same grants may decide differently in them.
func accessSettings(v fsm.View, application string) string {
	a := v.Application(application)
	v = v.For(a)
	return fmt.Sprint(v.Access(a), fsm.UserSource.In(v), v.Prefixes(a), v.DocumentPatterns(a), a.DocumentHosts(),
		projection.GrantNames(v).Document("A"), projection.GrantNames(v).User("A"))
}

// maxPairs limits the overlaps of a document and a path that are probed on one site. If paths apply in all documents, every pair
// overlaps, and deciding them all would take minutes.
const maxPairs = fsm.MaxGrants

// comparison collects the differences between two states of a site.
type comparison struct {
	old, next  *site
	stored     fsm.View
	changed    map[grant.Place]bool
	affectsAll bool                    // a setting has changed, so unchanged patterns are affected too
	claims     map[claim]grant.Pattern // with the normalized place

	// These fields describe the site that is being probed.
	spots map[grant.Place][]projection.Spot
	pairs int                  // see maxPairs
	early map[grant.Place]bool // paths in apps that are not deployed yet, of which only openings are reported
}

// claim says that the users who match an entry, and also another one unless that is "", are newly admitted or refused at a place.
type claim struct {
	place       grant.Place
	entry, also string
	admits      bool
}

// patterns returns the patterns of both states as a site reads them. It omits those that miss their requests there, because a statement
// about them would be taken for one about these requests. It keeps the unchanged paths of apps that are not deployed yet, and records
// them in c.early, because a wider grant must not open them silently.
func (c *comparison) patterns(s *site) (documents, paths []grant.Pattern) {
	documents = []grant.Pattern{grant.Everywhere().In(s.Names)}
	seen := map[grant.Place]bool{grant.Everywhere(): true}
	c.early = map[grant.Place]bool{}

	for _, g := range slices.Concat(c.old.grants, c.next.grants) {
		switch place := grant.PlaceOf(g); {
		case seen[place] || s.wrongPattern(g) != "":
		case s.missingApp(g) != "":
			c.early[place] = true
			if !c.changed[place] {
				paths = append(paths, place.In(s.Names))
			}
		case place.Path != "":
			paths = append(paths, place.In(s.Names))
		default:
			documents = append(documents, place.In(s.Names))
		}
		seen[grant.PlaceOf(g)] = true
	}
	return documents, paths
}

// probe compares the decisions on example requests for the addresses of one of the two sites.
func (c *comparison) probe(s *site) {
	documents, paths := c.patterns(s)
	c.pairs = 0
	c.spots = map[grant.Place][]projection.Spot{}
	for _, p := range slices.Concat(documents, paths) {
		c.spots[p.Place] = s.spots(p)
	}

	for _, p := range paths {
		c.probePattern(s, p, paths, documents)
	}
	for _, d := range documents {
		c.probePattern(s, d, documents, paths)
	}

	// Any change of a grant can affect the addresses that no grant names.
	for _, at := range s.visits(pathSpots("/", "/*")) {
		if len(at.Access.Documents) == 0 && !c.isReserved(at) {
			c.compare(grant.Pattern{}, "", at.Address)
		}
	}
}

// isReserved reports whether a request needs a grant for its path in either state.
func (c *comparison) isReserved(at visit) bool {
	reserves := func(s *site) bool { return s.Grants() != nil && s.Grants().Reserves(&at.Access) }
	return reserves(c.old) || reserves(c.next)
}

// probePattern compares a pattern, if it is affected, and its overlap with each other one of its kind.
func (c *comparison) probePattern(s *site, affected grant.Pattern, sameKind, otherKind []grant.Pattern) {
	if !c.affectsAll && !c.changed[affected.Place] {
		return
	}

	for _, p := range sameKind {
		overlaps := affected.Overlaps(p)
		if len(overlaps) == 0 || p.Encloses(affected) { // In the second case, the affected pattern's own examples are in both.
			continue
		}

		var spots []projection.Spot
		for _, both := range overlaps {
			spots = append(spots, s.spots(both.In(s.Names))...)
		}
		own := s.visits(spots)
		c.compareIn(p, "", own, sameKind)

		// A request can need a grant of each kind. The change may then affect only the users of the other one. But examples that need
		// only one kind have shown everyone who is affected, unless a setting has changed what requests need.
		needsBoth := func(at visit) bool {
			return !p.Contains(&at.Access) || len(at.Access.Documents) > 0 && c.isReserved(at)
		}
		if !c.affectsAll && len(own) > 0 && !slices.ContainsFunc(own, needsBoth) {
			continue
		}
		c.compareAcross(s, p, spots, sameKind, otherKind)
	}
}

// compareAcross compares the parts of some spots of p that are in the patterns of the other kind. Beyond maxPairs, each pattern still
// gets two of these, so that it is named if the change opens it.
func (c *comparison) compareAcross(s *site, p grant.Pattern, spots []projection.Spot, sameKind, otherKind []grant.Pattern) {
	limit := max(maxPairs, c.pairs+2)
	for _, other := range otherKind {
		var both []projection.Spot
		for _, spot := range spots {
			both = append(both, spot.Within(c.spots[other.Place])...)
		}
		if len(both) == 0 || c.early[other.Place] {
			continue
		}

		c.compareIn(p, other.Path, s.visits(both), sameKind)
		c.pairs++
		if c.pairs == limit {
			return
		}
	}
}

// compareIn compares the examples that are in a pattern. If a narrower pattern has changed too, the difference belongs to that one.
// For path, see compare.
func (c *comparison) compareIn(p grant.Pattern, path string, examples []visit, sameKind []grant.Pattern) {
	for _, at := range examples {
		isCause := func(other grant.Pattern) bool {
			return c.changed[other.Place] && other.Contains(&at.Access) && p.Encloses(other)
		}
		if p.Contains(&at.Access) && !slices.ContainsFunc(sameKind, isCause) {
			c.compare(p, path, at.Address)
		}
	}
}

// compare records whom the doors treat differently at an address. path, unless it is "", limits the claims about a document to that part.
func (c *comparison) compare(p grant.Pattern, path string, address projection.Address) {
	before, reached := c.old.visit(address)
	after, reaches := c.next.visit(address)
	if !reached || !reaches { // Grants do not decide whether an address leads to the application.
		return
	}

	place := grant.Place{Document: p.Document, Path: cmp.Or(p.Path, path)}
	old := audience{before, before.admitted()}
	next := audience{after, after.admitted()}

	c.addClaims(p, claim{place: place, admits: true}, next, old)
	if !c.early[p.Place] { // No one loses an app that does not exist.
		c.addClaims(p, claim{place: place}, old, next)
	}
}

// audience is a visit together with the result of its method admitted.
type audience struct {
	visit
	lists [][]string
}

// includes reports whether the grants admit a user who matches one entry, or two.
func (a audience) includes(entries []string) bool {
	refuses := func(list []string) bool {
		return !slices.ContainsFunc(entries, func(entry string) bool { return grant.Includes(list, entry) })
	}
	return !slices.ContainsFunc(a.lists, refuses)
}

// addClaims completes k with the users whom the door admits to one visit and refuses at the other, and records it for each.
func (c *comparison) addClaims(p grant.Pattern, k claim, one, other audience) {
	add := func(entry, also string) bool {
		k.entry = entry
		k.also = also
		_, isKnown := c.claims[k]
		holds := isKnown || c.onlyAdmits(one, other, entry, also)
		if holds {
			c.claims[k] = p
		}
		return holds
	}

	add(fsm.ToAnyone, "")
	if (one.site.KnowsUsers() || other.site.KnowsUsers()) && add(fsm.ToSignedIn, "") {
		return // That includes every user and group.
	}
	for _, entries := range candidates(one.lists, other.lists) {
		add(entries[0], entries[1])
	}
}

// onlyAdmits reports whether the door admits a user to one visit and refuses the user at the other. also may be "".
func (c *comparison) onlyAdmits(one, other audience, entry, also string) bool {
	// A decision reads all grants, so the door is asked only if they can make a difference.
	entries := []string{entry, cmp.Or(also, entry)}
	if !one.includes(entries) || !c.affectsAll && other.includes(entries) {
		return false
	}
	p, exists := personOf(entry, also)
	if !exists || !one.admits(p) || other.admits(p) {
		return false
	}

	// A local user may be unaffected because of their groups. A token in their name has its own.
	hasToken := slices.ContainsFunc(c.stored.UserTokens(), func(t *fsm.UserToken) bool { return t.User == p.name && t.Revoked == 0 })
	inOne, inOther := one.site.known(p), other.site.known(p)
	isSame := slices.Equal(inOne.groups, p.groups) && slices.Equal(inOther.groups, p.groups)
	if hasToken || isSame {
		return true
	}
	return one.admits(inOne) && !other.admits(inOther)
}

// candidates returns the least that users need to satisfy some lists of entries: one entry that is in all of them, or else one of the
// first and one of the last. It omits what satisfies the other lists too, which saves most decisions.
func candidates(lists, others [][]string) (out [][2]string) {
	if len(lists) == 0 {
		return nil
	}
	first, last := lists[0], lists[len(lists)-1]

	for _, a := range first {
		if slices.Contains(last, a) {
			out = append(out, [2]string{a})
			continue
		}
		for _, b := range grant.Outside(last, first) {
			out = append(out, [2]string{a, b})
		}
	}

	return slices.DeleteFunc(out, func(entries [2]string) bool {
		misses := func(list []string) bool {
			return !slices.Contains(list, entries[0]) && !slices.Contains(list, entries[1])
		}
		isEveryone := entries[0] == fsm.ToAnyone || entries[0] == fsm.ToSignedIn // The caller has tried these.
		return isEveryone || len(others) > 0 && !slices.ContainsFunc(others, misses)
	})
}

// isImplied reports whether another claim says the same for more users, or for a wider place. A gain at a narrower pattern is never
// implied by one at a wider pattern, because the operator must learn what else a grant opens.
func (c *comparison) isImplied(k claim) bool {
	mayBeWider := !k.admits || k.place == grant.Place{}
	for other, pattern := range c.claims {
		forAccounts := other.entry == fsm.ToSignedIn && k.entry != fsm.ToAnyone
		forEntry := other.entry == k.entry || other.entry == k.also
		needsNoMore := other.also == "" || other.also == k.also
		hasUsers := (forAccounts || forEntry) && needsNoMore
		if other == k || other.admits != k.admits || !hasUsers {
			continue
		}

		isWhole := other.place == pattern.Place // It is not limited to a path in a document.
		hasPlace := other.place == k.place || other.place == c.claims[k].Place
		hasPath := k.place.Path != "" && other.place == grant.Place{Path: k.place.Path}
		isWider := mayBeWider && isWhole && pattern.Encloses(c.claims[k])
		if hasPlace || hasPath || isWider {
			return true
		}
	}
	return false
}

// summary groups the claims by place.
func (c *comparison) summary() (out []api.AccessChange) {
	claims := slices.SortedFunc(maps.Keys(c.claims), func(a, b claim) int { // Descending order puts the unnamed addresses last.
		return cmp.Or(strings.Compare(b.place.Document, a.place.Document), strings.Compare(b.place.Path, a.place.Path),
			strings.Compare(a.also, b.also), strings.Compare(a.entry, b.entry))
	})
	claims = slices.DeleteFunc(claims, c.isImplied)

	for i, k := range claims {
		if i == 0 || claims[i-1].place != k.place || claims[i-1].also != k.also {
			out = append(out, api.AccessChange{Document: k.place.Document, Path: k.place.Path, Also: k.also})
		}
		if change := &out[len(out)-1]; k.admits {
			change.Admits = append(change.Admits, k.entry)
			change.ReservedBy = c.reservedBy(c.claims[k].Place)
		} else {
			change.Refuses = append(change.Refuses, k.entry)
		}
	}
	return out
}

// reservedBy returns the name of a grant for a part of the application whose pattern the change does not name, or "".
func (c *comparison) reservedBy(place grant.Place) string {
	i := slices.IndexFunc(c.old.grants, func(g *fsm.Grant) bool { return grant.PlaceOf(g) == place })
	if i < 0 || c.changed[place] || place == grant.Everywhere() {
		return ""
	}
	return c.old.grants[i].Name
}
