package qliksense

import (
	"fmt"
	"maps"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm"
)

// DefaultName is the application that the default virtual proxy becomes.
const DefaultName = "sense"

// State holds the cluster's current configuration and the other inputs for planning an import.
type State struct {
	Nodes        []Node
	Applications map[string]api.ApplicationSpec
	Rules        map[string]api.RuleSpec
	Providers    map[string]api.ProviderSpec

	Domain    string                                 // the default virtual proxy's host name; the others get subdomains of it
	Preset    map[string]string                      // recommended settings for Qlik Sense
	ValidName func(string) bool                      // reports whether an application name is valid
	CheckRule func(resource, condition string) error // returns an error if the cluster would reject a rule
}

// The kinds of objects that an import changes, as in Change.What.
const (
	ChangeApplication = "application"
	ChangeProvider    = "provider"
	ChangeRule        = "rule"
)

// Change is one planned change to the cluster. Exactly one of the pointer fields is set.
type Change struct {
	What string `json:"what"` // one of the Change constants
	Name string `json:"name"`
	Now  string `json:"now"` // the current value, or "" if the object does not exist yet
	Then string `json:"then"`

	Application *api.ApplicationSpec `json:"-"`
	Provider    *api.ProviderChange  `json:"-"` // includes the client secret
	Rule        *api.RuleSpec        `json:"-"`
}

// Plan lists the changes and the manual steps that an import requires.
type Plan struct {
	Changes []Change
	Left    []Left
}

// HasProxies reports whether there are virtual proxies, for which the plan needs a domain.
func (e *Export) HasProxies() bool { return len(e.virtualProxies()) > 0 }

// Plan compares the export with the cluster's current state. Once the changes are applied, planning the same export yields no
// changes.
func (e *Export) Plan(now State) Plan {
	p := &planner{Export: e, State: now, out: Plan{Left: slices.Clone(e.left)}, providers: maps.Clone(now.Providers)}
	for _, v := range e.virtualProxies() {
		p.virtualProxy(v)
	}
	p.balance(p.planned)
	return p.out
}

type planner struct {
	*Export
	State
	out       Plan
	providers map[string]api.ProviderSpec // existing and planned providers
	planned   []string                    // names of the planned applications
}

func (p *planner) addManualStep(of, what, instead string) {
	if l := (Left{of, what, instead}); !slices.Contains(p.out.Left, l) {
		p.out.Left = append(p.out.Left, l)
	}
}

// virtualProxy plans the application that replaces a virtual proxy.
func (p *planner) virtualProxy(v record) {
	prefix := strings.Trim(v.text("prefix"), "/")
	of, name := "virtual proxy "+clip(prefix), nameOf(prefix)
	if prefix == "" {
		of, name = "default virtual proxy", DefaultName
	}
	switch {
	case !p.isServed(v):
		p.addManualStep(of, "all of it", "no action needed: it is not linked to any proxy")
		return
	case slices.Contains(p.planned, name):
		p.addManualStep(of, "all of it", "another virtual proxy becomes the application "+name+
			": usher application add OTHER-NAME --preset qliksense")
		return
	case !p.ValidName(name) || name == "default":
		p.addManualStep(of, "all of it", "this is not a valid application name in usher; run usher application add NAME --preset qliksense")
		return
	}
	p.planned = append(p.planned, name)
	spec := api.ApplicationSpec{
		Hosts: []string{hostFor(name, prefix, p.Domain)}, Engines: []string{name + "*"}, Settings: maps.Clone(p.Preset),
	}
	if spec.Settings == nil {
		spec.Settings = map[string]string{}
	}
	switch {
	case prefix == "":
	case strings.ContainsFunc(prefix, func(r rune) bool { return r != '/' && r != '~' && !isToken(string(r)) }):
		p.addManualStep(of, "names of documents", "usher cannot detect document names under this prefix; run usher application set "+name+
			" --setting door.document_patterns=PATTERNS")
	default:
		spec.Settings["door.document_patterns"] = fmt.Sprintf("/%s/sense/app/{document},/%[1]s/app/{document},?appid={document}", prefix)
	}
	p.sessions(v, of, spec.Settings)
	p.users(v, of, name, spec.Settings)
	spec.AnswerHeaders = p.headers(v, of)
	p.engines(v, of, name, prefix)
	hosts := spec.Hosts
	if old, exists := p.Applications[name]; exists {
		hosts = old.Hosts
	}
	p.allowList(v, of, hosts)
	p.application(name, spec)
}

// allowList lists the application's hosts from which the virtual proxy would refuse WebSockets.
func (p *planner) allowList(v record, of string, hosts []string) {
	for _, host := range hosts {
		host, _, _ = strings.Cut(host, "/")
		if !slices.ContainsFunc(v.texts("websocketcrossoriginwhitelist"), func(o string) bool { return strings.EqualFold(o, host) }) {
			p.addManualStep(of, "host allow list", "in the QMC, add "+host+", or Qlik Sense refuses its WebSockets")
		}
	}
}

// nameOf converts text to a form that is valid as an application name, as a tag and as the start of a host name.
func nameOf(prefix string) string {
	return strings.Trim(strings.Map(func(r rune) rune {
		if r == '.' || r >= '0' && r <= '9' || r >= 'a' && r <= 'z' {
			return r
		}
		return '-'
	}, strings.ToLower(prefix)), "-.")
}

// sessions translates a virtual proxy's session and cross-origin settings into out.
func (p *planner) sessions(v record, of string, out map[string]string) {
	if minutes := v.number("sessioninactivitytimeout"); minutes > 0 {
		out["session.idle_timeout"] = fmt.Sprintf("%dm", min(minutes, 7*24*60))
	}
	if i := v.choice("samesiteattributehttps", "No attribute", "None", "Lax", "Strict"); i > 0 {
		out["session.same_site"] = []string{"", "none", "lax", "strict"}[i]
	}
	var origins []string
	for _, o := range v.texts("websocketcrossoriginwhitelist") {
		if u, err := url.Parse(o); err == nil && u.Host != "" {
			o = u.Host
		}
		if host := strings.ToLower(hostOf(o)); !strings.ContainsAny(host, "/ ,@") && host != "" {
			origins = append(origins, host)
		} else {
			p.addManualStep(of, "an entry of the web socket origin white list",
				"this is not a host name; run usher application set NAME --setting door.websocket_origins=HOSTS")
		}
	}
	if len(origins) > 0 {
		slices.Sort(origins)
		out["door.websocket_origins"] = strings.Join(slices.Compact(origins), ",")
	}
	for field, is := range map[string]string{
		"sessionmodulebaseuri": "a session module", "loadbalancingmodulebaseuri": "a load-balancing module",
	} {
		if v.text(field) != "" {
			p.addManualStep(of, is, "usher manages sessions and chooses engines itself; see usher rule add")
		}
	}
}

// users translates a virtual proxy's authentication settings into out, or lists the manual steps.
func (p *planner) users(v record, of, name string, out map[string]string) {
	const signIn = "then usher application set %s --setting user.source=sign-in"
	switch v.choice("anonymousaccessmode", "No anonymous user", "Allow anonymous user", "Always anonymous user") {
	case 1:
		out["sign_in.access"] = "open"
	case 2:
		out["user.source"] = fsm.SourceNone
		return
	}
	method := v.choice("authenticationmethod", "Ticket", "HeaderStaticUserDirectory", "HeaderDynamicUserDirectory", "SAML", "JWT", "OIDC")
	switch method {
	case 0:
		p.addManualStep(of, "Windows and tickets",
			"sign users in with your directory and Kerberos: usher provider add NAME --kind ldap --keytab FILE, "+fmt.Sprintf(signIn, name))
	case 1, 2:
		header := v.text("headerauthenticationheadername")
		if !isToken(header) {
			p.addManualStep(of, "a header that names the user", "the export does not name the header; run usher application set "+name+
				" --setting user.source=header --setting user.header=NAME")
			return
		}
		out["user.source"], out["user.header"] = fsm.SourceHeader, header
		p.addManualStep(of, "header "+clip(header),
			"the header is accepted only from trusted proxies; list them with usher setting set door.trusted_networks NETWORKS")
	case 3:
		p.addManualStep(of, "SAML", "register usher with the identity provider: run usher provider add NAME --saml METADATA --allow WHO, "+
			"give the provider the output of usher provider metadata NAME, "+fmt.Sprintf(signIn, name))
	case 4:
		claim := ""
		if c := v.text("jwtattributeuserid"); isToken(c) {
			claim = " --setting user.jwt_claim=" + c
		}
		p.addManualStep(of, "JWT",
			"copy its certificate to a file on every node, usher setting set user.jwt_keys FILE, then usher application set "+name+
				" --setting user.source=jwt"+claim)
	case 5:
		p.provider(v, of, name)
	default:
		p.addManualStep(of, "authentication", "usher does not support this method; run usher provider add NAME, "+fmt.Sprintf(signIn, name))
	}
	// Methods 1, 2 and 4 use a header or a JWT, which reaches Qlik Sense as before. With any other method, users would have to sign in
	// twice.
	if !slices.Contains([]int{1, 2, 4}, method) {
		p.addManualStep(of, "a second sign-in at Qlik Sense", "once usher signs users in, run usher application set "+name+
			" --identity qliksense; then give the user directory and change the virtual proxy to JWT as in docs/qlik/qliksense.md")
	}
}

func isToken(s string) bool {
	return s != "" && len(s) <= 64 && !strings.ContainsFunc(s, func(r rune) bool {
		return r != '-' && r != '_' && r != '.' && (r < '0' || r > '9') && (r < 'a' || r > 'z') && (r < 'A' || r > 'Z')
	})
}

// provider plans an OpenID Connect provider. Several virtual proxies may share one.
func (p *planner) provider(v record, of, name string) {
	issuer := strings.TrimSuffix(strings.TrimSpace(v.text("oidcconfigurationendpointuri")), "/.well-known/openid-configuration")
	spec := api.ProviderSpec{Issuer: issuer, ClientID: v.text("oidcclientid"), Allow: []string{"everybody"}}
	if u, err := url.Parse(issuer); err != nil || u.Scheme != "https" || u.Host == "" || u.User != nil || spec.ClientID == "" {
		p.addManualStep(of, "OpenID Connect", "the export lacks the provider's https address or the client ID; run usher provider add NAME "+
			"--issuer URL --client-id ID --secret-file FILE --allow WHO")
		return
	}
	for field, to := range map[string]*string{"oidcattributesub": &spec.NameClaim, "oidcattributegroups": &spec.GroupsClaim} {
		if claim := v.text(field); isToken(claim) {
			*to = claim
		}
	}
	for scope := range strings.FieldsSeq(v.text("oidcscope")) {
		if scope != "openid" && isToken(scope) && !slices.Contains(spec.Scopes, scope) {
			spec.Scopes = append(spec.Scopes, scope)
		}
	}
	next := func(provider string) {
		p.addManualStep(of, "sign-in with "+provider, fmt.Sprintf("register the redirect URI https://%s/usher/sign-in/callback with the "+
			"provider. Then run usher setting set sign_in.url https://%[1]s, usher setting set sign_in.provider %s, and usher "+
			"application set %s --setting user.source=sign-in", p.Domain, provider, name))
	}
	for _, known := range slices.Sorted(maps.Keys(p.providers)) {
		if other := p.providers[known]; other.Issuer == spec.Issuer && other.ClientID == spec.ClientID {
			next(known)
			return
		}
	}
	if _, taken := p.providers[name]; taken {
		p.addManualStep(of, "OpenID Connect", "a different provider named "+name+" already exists; see usher provider show "+name)
		return
	}
	if p.providers == nil {
		p.providers = map[string]api.ProviderSpec{}
	}
	p.providers[name] = spec
	secret := v.text("oidcclientsecret")
	if strings.Trim(secret, "*") == "" {
		secret = ""
		p.addManualStep(of, "the client's secret", "the export does not include it; run usher provider set "+name+" --secret-file FILE")
	}
	p.out.Changes = append(p.out.Changes, Change{
		What: ChangeProvider, Name: name, Then: "client " + clip(spec.ClientID) + " at " + clip(spec.Issuer),
		Provider: &api.ProviderChange{ProviderSpec: spec, Secret: secret},
	})
	p.addManualStep(of, "who may sign in",
		"everyone with an account at the provider, as before. To restrict access, run usher provider set "+name+" --allow group:NAME")
	next(name)
}

// headers returns the additional response headers that a virtual proxy sets.
func (p *planner) headers(v record, of string) map[string]string {
	out := map[string]string{}
	for line := range strings.Lines(strings.ReplaceAll(v.text("additionalresponseheaders"), "\r", "\n")) {
		name, value, ok := strings.Cut(strings.TrimSpace(line), ":")
		switch name, value = strings.TrimSpace(name), strings.TrimSpace(value); {
		case name == "" && !ok:
		case !ok || !isToken(name) || value == "" || slices.Contains([]string{
			"connection", "content-length", "transfer-encoding", "upgrade", "set-cookie", "trailer", "date",
		}, strings.ToLower(name)):
			p.addManualStep(of, "additional response header "+clip(name), "usher cannot add this header to responses")
		default:
			out[name] = value
		}
	}
	if len(out) == 0 {
		return nil
	}
	return out
}

// engines adds the manual step of listing the application's engines in their nodes' configuration files.
func (p *planner) engines(v record, of, name, prefix string) {
	all, err := v.records("loadbalancingservernodes")
	if err != nil {
		p.addManualStep(of, "load balancing nodes", "usher cannot read them: "+err.Error())
		return
	}
	where := "on its nodes"
	var names []string
	for _, n := range all {
		if s := n.text("name"); s != "" {
			names = append(names, clip(s))
		}
	}
	if len(names) > 0 {
		where = "on " + strings.Join(names, ", ")
	}
	p.addManualStep(of, "engines",
		fmt.Sprintf("in usher.yaml %s: engines: [%s=https://HOST-OF-QLIK-SENSE]; users then open https://%s/%s", where, name,
			hostFor(name, prefix, p.Domain), prefix))
}

func hostFor(name, prefix, domain string) string {
	if prefix == "" {
		return domain
	}
	return strings.ReplaceAll(name, ".", "-") + "." + domain
}

// application plans to create or update an application. An existing one keeps its hosts, its engines and any settings that the
// export does not define.
func (p *planner) application(name string, spec api.ApplicationSpec) {
	old, exists := p.Applications[name]
	if !exists {
		p.out.Changes = append(p.out.Changes, Change{
			What: ChangeApplication, Name: name,
			Then: "host " + spec.Hosts[0] + ", engines " + spec.Engines[0] + ", " + describe(spec, nil), Application: &spec,
		})
		return
	}
	now := old
	now.Settings, now.AnswerHeaders = merge(old.Settings, spec.Settings), merge(old.AnswerHeaders, spec.AnswerHeaders)
	if then := describe(now, &old); then != "" {
		p.out.Changes = append(p.out.Changes, Change{
			What: ChangeApplication, Name: name, Now: describe(old, &now), Then: then, Application: &now,
		})
	}
}

func merge(old, more map[string]string) map[string]string {
	if len(more) == 0 {
		return old
	}
	out := maps.Clone(old)
	if out == nil {
		out = map[string]string{}
	}
	for key, value := range more {
		if was, ok := out[key]; !ok || !same(was, value) {
			out[key] = value
		}
	}
	return out
}

// same reports whether two setting values are equivalent. Durations are compared by value, because the cluster reformats them.
func same(a, b string) bool {
	if a == b {
		return true
	}
	x, errX := time.ParseDuration(a)
	y, errY := time.ParseDuration(b)
	return errX == nil && errY == nil && x == y
}

// describe lists the settings and response headers of spec. If other is not nil, it lists only those that differ from other's.
func describe(spec api.ApplicationSpec, other *api.ApplicationSpec) string {
	var out []string
	list := func(all, others map[string]string, with string) {
		for _, key := range slices.Sorted(maps.Keys(all)) {
			if was, ok := others[key]; other == nil || !ok || was != all[key] {
				out = append(out, key+with+clip(all[key]))
			}
		}
	}
	if other == nil {
		other = &api.ApplicationSpec{}
	}
	list(spec.Settings, other.Settings, "=")
	list(spec.AnswerHeaders, other.AnswerHeaders, ": ")
	return strings.Join(out, ", ")
}

// balance combines all load-balancing rules into one usher rule per application.
func (p *planner) balance(applications []string) {
	t := &translator{node: func(name string) (string, error) { return p.matchNode(name, p.Nodes) }, tags: map[string]string{}}
	var parts, names []string
	others, broken := 0, false
	for _, r := range p.rules {
		of := "rule " + clip(r.text("name"))
		apps, readable := appsOf(r.text("resourcefilter"))
		switch category := strings.ToLower(r.text("category")); {
		case category == "security", category == "license":
			others++
		case r.isTrue("disabled"), apps == never:
		case category != "" && category != "sync":
			broken = true
			p.addManualStep(of, "category", clip(r.text("category"))+" is not Sync, Security or License")
		case !readable:
			broken = true
			p.addManualStep(of, "resource filter", "usher supports App_* and App_ID, but not "+clip(r.text("resourcefilter")))
		default:
			condition, err := t.condition(r.text("rule"))
			if err != nil {
				broken = true
				p.addManualStep(of, "condition", err.Error())
				continue
			}
			parts, names = append(parts, allOf(apps, condition)), append(names, r.text("name"))
		}
	}
	if others > 0 {
		p.addManualStep("rules", fmt.Sprintf("%d security and license rules", others),
			"keep them in Qlik Sense; usher's grants and seats can only restrict access further")
	}
	whole, err := t.resolve(anyOf(parts...), p.central)
	if err != nil {
		broken = true
		p.addManualStep("rules with node.isCentral", "condition", err.Error())
	}
	switch {
	case broken:
		p.addManualStep("load-balancing rules", "all of them", "each rule adds nodes to those of the others, so usher imports all of them or "+
			"none; change or disable the rules listed above, or write your own with usher rule add")
		return
	case len(parts) == 0:
		return
	case whole == always:
		p.addManualStep("load-balancing rules", "all of them", "no action needed: together they allow every app on every node")
		return
	}
	for _, tag := range slices.Sorted(maps.Keys(t.tags)) {
		p.addManualStep("load-balancing rules", "nodes with "+clip(t.tags[tag]), "give them a tag: usher node set NODE --add-tag "+tag)
	}
	p.addManualStep("load-balancing rules", "apps of one user on several nodes", "a browser stays with one proxy, which chooses an engine "+
		"for each app; to apply the rules there, set up the load-balancing hook as in docs/qlik/qliksense.md#balance-users")
	if len(applications) == 0 {
		p.rule(DefaultName, "*", whole, names)
	}
	for _, name := range applications {
		p.rule(name, name+":*", whole, names)
	}
}

func (p *planner) rule(name, resource, condition string, from []string) {
	if strings.HasPrefix(condition, "(") { // the outer parentheses are redundant
		condition = trimParentheses(condition)
	}
	if resource == "*" {
		condition = "document.key == '' or " + condition
	}
	if err := p.CheckRule(resource, condition); err != nil {
		p.addManualStep("load-balancing rules", "all of them", "usher cannot store them as one rule: "+err.Error())
		return
	}
	old, exists := p.Rules[name]
	if exists && old.Resource == resource && old.Condition == condition {
		return
	}
	comment := "from Qlik Sense: " + strings.Join(from, ", ")
	p.out.Changes = append(p.out.Changes, Change{
		What: ChangeRule, Name: name, Now: old.Condition, Then: resource + ": " + condition,
		Rule: &api.RuleSpec{Resource: resource, Condition: condition, Comment: clip(comment)},
	})
}

// trimParentheses removes the parentheses that enclose a whole condition.
func trimParentheses(s string) string {
	depth := 0
	var in byte
	for i := range len(s) {
		switch c := s[i]; {
		case in != 0:
			if c == in && s[i-1] != '\\' {
				in = 0
			}
		case c == '\'' || c == '"':
			in = c
		case c == '(':
			depth++
		case c == ')':
			if depth--; depth == 0 && i < len(s)-1 {
				return s
			}
		}
	}
	return s[1 : len(s)-1]
}

// appsOf translates a resource filter to a condition, which is false if the filter covers no apps. ok is false if it cannot tell.
func appsOf(filter string) (condition string, ok bool) {
	oneApp, otherType := regexp.MustCompile(`^app_[\w-]+$`), regexp.MustCompile(`^[a-z.]+(_.*|\*)?$`)
	var parts []string
	for one := range strings.SplitSeq(strings.ToLower(filter), ",") {
		switch one = strings.TrimSpace(one); {
		case slices.Contains([]string{"*", "app*", "app_*", "app_"}, one):
			return always, true
		case oneApp.MatchString(one):
			parts = append(parts, "document.key endsWith "+quote(one[len("app_"):]))
		case one == "":
		case strings.HasPrefix(one, "app_"), strings.HasPrefix("app", strings.TrimSuffix(one, "*")), !otherType.MatchString(one):
			return "", false
		}
	}
	return anyOf(parts...), true
}
