package grant

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"unicode"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm"
)

const (
	settingEdge     = string(fsm.EdgeServes)
	settingAccess   = "sign_in.access"
	settingSource   = "user.source"
	settingProvider = "sign_in.provider"
	settingPatterns = "door.document_patterns"
)

// policy holds the settings and grants that control access to one application in one state.
type policy struct {
	fsm.View                  // with the application's settings
	app      *fsm.Application // nil for the default one
	name     string
	grants   []*fsm.Grant
}

func policyOf(v fsm.View, a *fsm.Application) policy {
	p := policy{View: v.For(a), app: a, name: fsm.DefaultApplication}
	if a != nil {
		p.name = a.Name
	}
	p.grants = v.GrantsOf(p.name)
	return p
}

// granted reports whether access requires a grant.
func (p policy) granted() bool { return p.Access(p.app) == fsm.AccessGranted }

// needsUser reports whether requests without a known user are refused.
func (p policy) needsUser() bool {
	source := fsm.UserSource.In(p.View)
	return source == fsm.SourceForwardAuth || source != fsm.SourceNone && p.Access(p.app) != "open"
}

// publicGrant returns a grant that opens the whole application to anonymous users, or nil.
func (p policy) publicGrant() *fsm.Grant {
	for _, g := range p.grants {
		coversPrefix := func(prefix string) bool { return g.Path != "" && covers(g.Path, prefix+"/*") }
		isWhole := covers(g.Document, "*") || g.Reach == fsm.ReachApplication || slices.ContainsFunc(p.Prefixes(p.app), coversPrefix)
		if isWhole && slices.Contains(g.To, fsm.ToAnyone) {
			return g
		}
	}
	return nil
}

func (p policy) isPublic() bool {
	if p.granted() {
		return p.publicGrant() != nil
	}
	return !p.needsUser()
}

// IsPublic reports whether anonymous users can open an application as a whole.
func IsPublic(v fsm.View, a *fsm.Application) bool { return policyOf(v, a).isPublic() }

// limit is a setting that can keep requests out.
type limit struct {
	key     string
	wider   func(before, after []string) bool
	applies func(policy) bool // is called with the policy before the change; nil means that the limit always applies
}

// clusterLimits returns the limits that apply to the whole cluster.
func clusterLimits() []limit {
	return []limit{
		{"api.allow_networks", moreNetworks, nil}, {"cluster.allow_networks", moreNetworks, nil}, {SettingRoles, gains, nil},
		{"door.identity_headers", gainsUnlessAll, nil},
	}
}

// applicationLimits returns the limits of an application. They include the settings that decide which source is trusted for user
// names. There is no way to tell whether another source admits more users, so every change to those counts as widening.
func applicationLimits() []limit {
	source := func(names ...string) func(policy) bool {
		return func(p policy) bool {
			return slices.Contains(names, fsm.UserSource.In(p.View)) && (p.needsUser() || len(p.rules()) > 0)
		}
	}
	tokens := func(p policy) bool {
		return source(fsm.SourceJWT)(p) || source(fsm.SourceSignIn)(p) && fsm.SignInJWT.In(p.View)
	}
	asserts := func(p policy) bool { return fsm.EngineIdentity.In(p.View) != "none" }
	differs := func(before, after []string) bool { return !slices.Equal(before, after) }
	replaced := func(before, after []string) bool { return len(before) > 0 && gains(before, after) }
	loses := func(before, after []string) bool { return gains(after, before) }
	becomes := func(value string) func(_, _ []string) bool {
		return func(before, after []string) bool { return before[0] != value && after[0] == value }
	}
	return []limit{
		{"door.allow_networks", moreNetworks, nil},
		{"door.methods", func(before, after []string) bool { return len(before) > 0 && (len(after) == 0 || gains(before, after)) }, nil},
		{"door.websocket_origins", gainsUnlessAll, nil},
		{"door.engine_prefix", leavesPath, nil},
		{"door.pass_preflights", becomes("true"), func(p policy) bool { return p.needsUser() || p.granted() }},
		// Removing a trusted network can widen access too: the users behind that proxy then have the proxy's address, which
		// door.allow_networks may allow.
		{"door.trusted_networks", differs, func(p policy) bool { return fsm.TextKey(fsm.DoorAllowNetworks).In(p.View) != "" }},
		{"door.trusted_networks", gains, func(p policy) bool {
			return fsm.TextKey(fsm.DoorAllowNetworks).In(p.View) == "" && source(fsm.SourceHeader)(p)
		}},
		{"user.header", differs, source(fsm.SourceHeader)},
		{"user.ignore_case", becomes("true"), policy.granted},
		{"document.ignore_case", differs, policy.granted},
		{"user.jwt_issuer", differs, tokens}, {"user.jwt_audience", differs, tokens},
		{"user.jwt_claim", differs, tokens}, {"user.jwt_keys", replaced, tokens},
		{"sign_in.jwt", becomes("true"), source(fsm.SourceSignIn)}, {settingProvider, replaced, source(fsm.SourceSignIn)},
		{"user.forward_url", replaced, source(fsm.SourceForwardAuth)}, {"user.forward_hosts", replaced, source(fsm.SourceForwardAuth)},
		// If the door stops writing an identity header itself, users can forge that header, so these changes widen access.
		{"engine.identity", differs, asserts}, {"engine.identity_headers", loses, asserts},
		{"user.forward_headers", loses, source(fsm.SourceForwardAuth)},
	}
}

// Restricts reports whether Widened checks a setting.
func Restricts(key string) bool {
	others := []string{settingAccess, settingSource, settingPatterns, settingEdge, "door.strip_prefix", fsm.SettingClosed}
	return slices.Contains(others, key) ||
		slices.ContainsFunc(slices.Concat(clusterLimits(), applicationLimits()), func(l limit) bool { return l.key == key })
}

func gains(before, after []string) bool {
	return slices.ContainsFunc(after, func(s string) bool { return !slices.Contains(before, s) })
}

// leavesPath reports whether a setting that has named a path no longer names that one, or one below it.
func leavesPath(before, after []string) bool {
	folder := func(path []string) string { return strings.TrimSuffix(strings.Join(path, ""), "/") + "/" }
	return !strings.HasPrefix(folder(after), folder(before))
}

func gainsUnlessAll(before, after []string) bool {
	return !slices.Contains(before, "*") && gains(before, after)
}

// moreNetworks compares lists of networks in which an empty list allows all.
func moreNetworks(before, after []string) bool {
	old := fsm.Networks(strings.Join(before, ","))
	return len(old) > 0 && (len(after) == 0 || slices.ContainsFunc(fsm.Networks(strings.Join(after, ",")), func(n netip.Prefix) bool {
		return !slices.ContainsFunc(old, func(o netip.Prefix) bool { return o.Bits() <= n.Bits() && o.Contains(n.Addr()) })
	}))
}

// Widened lists the ways in which the second state may admit requests that the first one refuses. If in doubt, it reports a widening.
// New grants and new grantees are reported only if they open more than they name, or the whole application to anonymous users, because
// admitting users is their purpose. It sets Widening.Named only for changes that can never be a side effect. For settings that is left to
// the caller, which knows the settings that its request names.
func Widened(before, after fsm.View) []api.Widening {
	out := loosened(clusterLimits(), policyOf(before, nil), policyOf(after, nil))
	var causes []api.Widening
	affected := map[api.Widening][]string{} // one setting often affects all applications
	for _, a := range before.DefaultAndApplications() {
		old := policyOf(before, a)
		if a != nil && after.Application(a.Name) == nil {
			continue
		}
		for _, w := range old.widenedBy(policyOf(after, after.Application(old.name))) {
			if affected[w] = append(affected[w], old.name); len(affected[w]) == 1 {
				causes = append(causes, w)
			}
		}
	}
	for _, w := range causes {
		w.Text = fmt.Sprintf("application %s: %s", strings.Join(affected[w], ", "), w.Text)
		out = append(out, w)
	}
	for _, engine := range Engines(before) {
		if w, ok := handedOver(before, after, engine); ok {
			out = append(out, w)
		}
	}
	return slices.Concat(out, exposedPorts(before, after), liftedRules(before, after), freedNames(before, after))
}

// exposedPorts finds the engine URLs that anonymous users can reach in the second state, on nodes where they could not before.
func exposedPorts(before, after fsm.View) (out []api.Widening) {
	for _, a := range after.Applications() {
		if len(a.EngineURLs) == 0 {
			continue
		}
		p, old := policyOf(after, a), before.Application(a.Name)
		toAnyone := func(g *fsm.Grant) bool { return slices.Contains(g.To, fsm.ToAnyone) }
		if p.needsUser() || p.granted() && !slices.ContainsFunc(p.grants, toAnyone) {
			continue
		}
		moreNodes := slices.ContainsFunc(after.Nodes(), func(n *fsm.Node) bool { return a.Selects(n) && !old.Selects(before.Node(n.ID)) })
		for _, url := range a.EngineURLs {
			if old == nil || moreNodes || !slices.Contains(old.EngineURLs, url) {
				out = append(out, api.Widening{Named: true, Text: fmt.Sprintf(
					"application %s needs no sign-in, so anyone who reaches a door can use %s at %s", a.Name, url, strings.Join(a.Hosts, ", "))})
			}
		}
	}
	return out
}

func loosened(limits []limit, before, after policy) []api.Widening {
	var out []api.Widening
	for _, l := range limits {
		if (l.applies == nil || l.applies(before)) && l.wider(fsm.ListKey(l.key).In(before.View), fsm.ListKey(l.key).In(after.View)) {
			old, next := fsm.TextKey(l.key).In(before.View), fsm.TextKey(l.key).In(after.View)
			effect := "can admit requests that are refused now"
			if dropped := DroppedRoles(before.View, after.View); l.key == SettingRoles && len(dropped) > 0 {
				effect += ", and drops " + strings.Join(dropped, ", ")
			}
			out = append(out, changed(l.key, old, next, effect))
		}
	}
	return out
}

func changed(key, before, after, effect string) api.Widening {
	return api.Widening{Setting: key, Text: fmt.Sprintf("%s changes from %.80q to %.80q, which %s", key, before, after, effect)}
}

// widenedBy compares two policies for the same engines.
func (p policy) widenedBy(next policy) []api.Widening {
	if next.granted() && len(next.grants) == 0 && p.name != next.name {
		return nil // The application that takes over requires grants and has none, so it admits no one.
	}
	out := loosened(applicationLimits(), p, next)
	if !p.Published(p.app) && next.Published(next.app) {
		out = append(out, changed(settingEdge, "false", "true", "admits users who come through an edge"))
	}
	source, nextSource := fsm.UserSource.In(p.View), fsm.UserSource.In(next.View)
	hasGrants := p.granted() && len(next.grants) > 0
	usesNames := hasGrants || len(p.rules()) > 0
	switch {
	// Even without a required user, grants and rules depend on where the names come from.
	case source != nextSource && !p.needsUser() && usesNames:
		out = append(out, changed(settingSource, source, nextSource, "changes whom grants and rules admit"))
	case !p.needsUser(): // Anonymous users are admitted already, so the cases below cannot admit more.
		// A different source of user names may admit more users. The exception is a change to no source while grants are required,
		// because everyone is then anonymous. That exception does not apply to forward-auth, whose service may also refuse requests.
	case source != nextSource && (nextSource != fsm.SourceNone || !p.granted() || source == fsm.SourceForwardAuth):
		out = append(out, changed(settingSource, source, nextSource, "can admit users who are refused now"))
	case !p.granted() && !next.needsUser():
		out = append(out, changed(settingAccess, p.Access(p.app), next.Access(next.app), "admits users who are not signed in"))
	case source == fsm.SourceForwardAuth && p.name != next.name:
		out = append(out, api.Widening{Text: "the forward-auth service applies the rules of another host"})
	}
	switch {
	case p.granted() && !next.granted():
		out = append(out, changed(settingAccess, fsm.AccessGranted, next.Access(next.app), "admits users who have no grant"))
	case p.granted() && p.name != next.name:
		out = append(out, api.Widening{Text: "other grants apply there"})
	case p.granted():
		out = append(out, p.unfencedPaths(next)...)
	}
	if p.name == next.name && next.granted() {
		out = append(out, p.reachedBy(next)...)
		if g := next.publicGrant(); g != nil && !p.isPublic() {
			out = append(out, api.Widening{Named: true, Text: "grant " + g.Name + " admits users who are not signed in"})
		}
	}
	switch {
	case p.name == next.name && next.guardsDocuments():
		out = append(out, p.unseenDocuments(next)...)
	case p.name != next.name && slices.ContainsFunc(p.rules(), namesDocuments):
		out = append(out, api.Widening{Text: "its documents get other names there, so the rules about them no longer apply"})
	}
	return out
}

// guardsDocuments reports whether it matters to grants or rules which document a request names.
func (p policy) guardsDocuments() bool {
	return p.granted() && slices.ContainsFunc(p.grants, func(g *fsm.Grant) bool { return g.Document != "*" }) ||
		slices.ContainsFunc(p.rules(), namesDocuments)
}

// rules returns the rules that can refuse users of the application.
func (p policy) rules() []*fsm.Rule {
	prefix := p.app.DocumentKey("")
	return slices.DeleteFunc(p.Rules(), func(r *fsm.Rule) bool {
		return !canBeginWith(r.Resource, prefix) || !guardsAccess(r)
	})
}

func namesDocuments(r *fsm.Rule) bool { return r.Resource != "*" }

// canBeginWith reports whether a pattern with * and ? may match something that begins with a prefix, in any case.
func canBeginWith(pattern, prefix string) bool {
	pattern, prefix = strings.ToLower(pattern), strings.ToLower(prefix)
	wildcard := strings.IndexAny(pattern, "*?")
	return strings.HasPrefix(pattern, prefix) || wildcard >= 0 && strings.HasPrefix(prefix, pattern[:wildcard])
}

// movedTo rewrites a path pattern from the application's path prefixes under p to its prefixes under the next policy. It returns one
// pattern for each new prefix. If the prefixes are unchanged or the pattern is not a path, it returns just the pattern.
func (p policy) movedTo(next policy, pattern string) []string {
	before, after := p.Prefixes(p.app), next.Prefixes(next.app)
	if pattern[0] != '/' || slices.Equal(before, after) {
		return []string{pattern}
	}
	var out []string
	for _, from := range before {
		if rest, ok := fsm.CutPrefix(pattern, from); ok {
			for _, to := range after {
				out = append(out, to+rest)
			}
		}
	}
	return out
}

// unseenDocuments returns a widening for each document pattern of p that the next policy lacks. The door would no longer recognize
// the documents at those URLs, so grants and rules would not protect them.
func (p policy) unseenDocuments(next policy) []api.Widening {
	unseen := func(want string) bool {
		return !slices.ContainsFunc(next.DocumentPatterns(next.app), func(have string) bool {
			return strings.EqualFold(strings.TrimRight(have, "./"), strings.TrimRight(want, "./"))
		})
	}
	var out []api.Widening
	for _, pattern := range p.DocumentPatterns(p.app) {
		if slices.ContainsFunc(p.movedTo(next, pattern), unseen) {
			out = append(out, api.Widening{
				Text: fmt.Sprintf("%s no longer finds the documents at %s, so grants and rules do not protect them", settingPatterns, pattern),
			})
		}
	}
	return out
}

// unfencedPaths finds paths that would no longer be covered by a grant, and that other users could then open.
func (p policy) unfencedPaths(next policy) []api.Widening {
	kept := map[string]bool{} // Nearly all paths are kept, so this avoids comparing every pair of grants.
	for _, g := range next.grants {
		kept[g.Path] = true
	}
	unfenced := func(path string) bool {
		return !kept[path] && !slices.ContainsFunc(next.grants, func(other *fsm.Grant) bool { return covers(other.Path, path) })
	}
	var out []api.Widening
	for _, g := range p.grants {
		if g.Path == "" || slices.Contains(g.To, fsm.ToAnyone) {
			continue
		}

		// A path that repeats a stripped prefix stays guarded, because the engine may have a folder or an app of that name.
		if NeverMatches(p.View, g) != "" || addressEnd.MatchString(g.Path) {
			continue
		}

		others := func(other *fsm.Grant) bool { return other.Reach != fsm.ReachPath && gains(g.To, other.To) }
		if slices.ContainsFunc(p.movedTo(next, g.Path), unfenced) && slices.ContainsFunc(next.grants, others) {
			out = append(out, api.Widening{
				Text: fmt.Sprintf("grant %s may no longer reserve %s, so users with other grants may be able to open it", g.Name, g.Path),
			})
		}
	}
	return out
}

// covers reports whether a pattern with * and ? matches everything that another one does.
func covers(pattern, other string) bool {
	// The other pattern's * is replaced by a text so long that only a * can match it.
	hardest := []byte(strings.ReplaceAll(strings.ReplaceAll(other, "?", "\x00"), "*", strings.Repeat("\x00", 257)))

	folder, isFolder := strings.CutSuffix(pattern, "/*") // At the door, /a/* also matches /a.
	matchesFolder := isFolder && folder != "" && matches(folder, hardest, false)
	return matchesFolder || matches(pattern, hardest, false)
}

// handedOver reports whether an engine moves to an application that admits more users than its previous one.
func handedOver(before, after fsm.View, engine string) (api.Widening, bool) {
	from, to := policyOf(before, fsm.OwnerOf(before.Owners(), engine)), policyOf(after, fsm.OwnerOf(after.Owners(), engine))
	switch {
	case from.name == to.name || to.name == fsm.ClosedEngines:
		return api.Widening{}, false
	case from.name == fsm.ClosedEngines && to.app != nil && before.BeforeFirstApp(engine):
		return api.Widening{}, false
	case from.name == fsm.ClosedEngines:
		text := fmt.Sprintf("engine %s is closed, and opens to the users of application %s", engine, to.name)
		return api.Widening{
			Setting: fsm.SettingClosed, Text: text,
			Named: fsm.TextKey(fsm.EngineClosed).In(before) == fsm.TextKey(fsm.EngineClosed).In(after),
		}, true
	}
	var reasons []string
	for _, w := range from.widenedBy(to) {
		reasons = append(reasons, w.Text)
	}
	if from.app != nil && from.app.Maintenance != "" {
		reasons = append(reasons, "its maintenance ends")
	}
	dropped := func(h fsm.Pair) bool { return to.app == nil || !slices.Contains(to.app.Request, h) }
	if from.app != nil && slices.ContainsFunc(from.app.Request, dropped) {
		reasons = append(reasons, "users can send the headers that the door sets now")
	}
	// Every application takes its engines from the default one, so that alone is not reported. But a pattern that begins with a
	// wildcard and leaves the default application's grants without any engine is probably mistyped.
	spelled := func(pattern string) bool { return pattern[0] == engine[0] && matches(pattern, []byte(engine), false) }
	named := from.app == nil &&
		(len(from.grants) == 0 || slices.ContainsFunc(to.app.Engines, spelled) || served(after)[fsm.DefaultApplication])
	text := fmt.Sprintf("engine %s moves from application %s to %s: %s", engine, from.name, to.name, strings.Join(reasons, "; "))
	return api.Widening{Text: text, Named: named}, len(reasons) > 0
}

// PatternsToClose returns the patterns that an application has lost in the second state, if their engines would go to an
// application that admits more.
func PatternsToClose(before, after fsm.View, application string) []string {
	a, next := before.Application(application), after.Application(application)
	if a == nil {
		return nil
	}
	exposed := slices.DeleteFunc(Engines(before), func(engine string) bool {
		_, wider := handedOver(before, after, engine)
		return !wider || fsm.OwnerOf(before.Owners(), engine) != a
	})
	return slices.DeleteFunc(slices.Clone(a.Engines), func(pattern string) bool {
		return next != nil && slices.Contains(next.Engines, pattern) ||
			!slices.ContainsFunc(exposed, func(engine string) bool { return matches(pattern, []byte(engine), false) })
	})
}

// guardsAccess reports whether a rule can refuse users, rather than only choose among engines.
func guardsAccess(r *fsm.Rule) bool {
	if r.Action != fsm.RuleOpen {
		return false
	}

	// A regular expression would be ten times slower, and this runs for each rule and application.
	isBetweenWords := func(c rune) bool {
		return c != '_' && (c > unicode.MaxASCII || !unicode.IsLetter(c) && !unicode.IsDigit(c))
	}
	for word := range strings.FieldsFuncSeq(r.Condition, isBetweenWords) {
		if word == "user" || word == "client" || word == "request" {
			return true
		}
	}
	return strings.TrimSpace(r.Condition) == "false"
}

// liftedRules finds rules about users that are removed, changed, or overridden by a rule with a lower priority number.
func liftedRules(before, after fsm.View) []api.Widening {
	rules := after.Rules()
	changed := slices.DeleteFunc(slices.Clone(rules), func(r *fsm.Rule) bool { return before.Rule(r.Name) == r })
	var out []api.Widening
	for _, r := range before.Rules() {
		next, rivals := after.Rule(r.Name), changed
		// An unchanged rule can be newly overridden only by a changed rule, but a changed rule can be overridden by any rule.
		if next != r {
			rivals = rules
		}
		overtakes := func(o *fsm.Rule) bool {
			old := before.Rule(o.Name)
			wasAhead := old != nil && old.Action == o.Action && old.Resource == o.Resource && old.Priority < r.Priority
			isAhead := o.Action == r.Action && o.Priority < next.Priority
			overlaps := covers(o.Resource, r.Resource) || covers(r.Resource, o.Resource)
			return !wasAhead && isAhead && overlaps
		}
		sameDecision := next != nil && next.Action == r.Action && next.Condition == r.Condition
		stillApplies := sameDecision && covers(next.Resource, r.Resource)
		if guardsAccess(r) && (!stillApplies || slices.ContainsFunc(rivals, overtakes)) {
			out = append(out, api.Widening{
				Named: true,
				Text:  fmt.Sprintf("rule %s no longer decides who may open all of %s, which can admit users who are refused now", r.Name, r.Resource),
			})
		}
	}
	return out
}

// freedNames finds removed local users whose grants or role would pass to the directory's user of the same name.
func freedNames(before, after fsm.View) []api.Widening {
	if p := after.Provider(fsm.SignInProvider.In(after)); p == nil || p.Kind != fsm.ProviderLDAP {
		return nil
	}
	var out []api.Widening
	for _, u := range before.Users() {
		if after.User(u.Name) == nil && len(NamedIn(after, u.Name)) > 0 {
			out = append(out, api.Widening{
				Named: true,
				Text:  fmt.Sprintf("grants or %s still name user %s, and pass to the directory's user of that name", SettingRoles, u.Name),
			})
		}
	}
	return out
}
