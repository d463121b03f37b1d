package assertion

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/url"
	"slices"
	"strings"
	"unicode"
	"unicode/utf16"
	"unicode/utf8"

	"github.com/ushercluster/usher/fsm"
)

// Values of the setting engine.identity that do not name a product.
const (
	none       = "none"
	ownHeaders = "headers"
)

// product describes how one kind of application expects to receive the user's identity.
type product struct {
	headers []string
	naming  string                                    // default name template
	write   func(name string, groups []string) string // formats the header; nil sends the plain name
	token   func(name string, groups []string) claims // if set, a signed token is sent instead
	groups  bool                                      // the product reads the user's groups
	bearer  bool
	holds   bool // the product is configured with a certificate instead of fetching public keys

	inSession func(query string, cookies []string) bool // see Config.InSession
}

func products() map[string]product {
	return map[string]product{
		"grafana": {headers: []string{"X-WEBAUTH-USER"}, naming: "{user}"},
		"grafana-jwt": {
			headers: []string{"X-JWT-Assertion"}, naming: "{user}",
			token:  func(name string, groups []string) claims { return claims{Subject: name, Groups: groups} },
			groups: true,
		},
		ownHeaders: {naming: "{user}"},
		"qliksense": {
			headers: []string{"Authorization"}, naming: `{domain}\{name}`, token: qlikClaims, bearer: true, holds: true,
			inSession: inQlikSession,
		},
		"qlikview": {headers: []string{"QVUSER"}, naming: "{user}"},
		"shiny":    {headers: []string{"Shiny-Server-Credentials"}, naming: "{user}", write: shinyCredentials, groups: true},
	}
}

func qlikClaims(name string, _ []string) claims {
	directory, user, _ := strings.Cut(name, `\`)
	return claims{UserID: user, UserDirectory: directory}
}

// inQlikSession reports whether a WebSocket handshake names a Qlik Sense session and has its CSRF token. Releases since November 2024
// require that token, and their users report status 403 if such a handshake also has a JWT. All other handshakes keep the JWT, with which
// they can open a session, for example at another proxy after a failover.
func inQlikSession(query string, cookies []string) bool {
	values, _ := url.ParseQuery(query) // The valid parameters are returned despite an error.
	isSession := func(pair string) bool { return strings.HasPrefix(strings.TrimSpace(pair), "X-Qlik-Session") }
	return values.Get("qlik-csrf-token") != "" && slices.ContainsFunc(strings.Split(strings.Join(cookies, ";"), ";"), isSession)
}

// shinyCredentials returns the JSON from which Shiny reads session$user and session$groups. It is pure ASCII, because Python
// decodes headers as Latin-1 and R uses the machine's locale.
func shinyCredentials(name string, groups []string) string {
	b, err := json.Marshal(struct {
		User   string   `json:"user"`
		Groups []string `json:"groups"`
	}{name, groups})
	if err != nil {
		return "" // Encoding strings cannot fail.
	}
	var out strings.Builder
	for _, r := range string(b) {
		if r < 0x80 {
			out.WriteRune(r)
			continue
		}
		for _, unit := range utf16.AppendRune(nil, r) {
			fmt.Fprintf(&out, `\u%04x`, unit)
		}
	}
	return out.String()
}

// Config says how the user's identity is passed to the engines of an application.
type Config struct {
	Headers []string // headers that carry the identity; empty if none is passed

	product     product
	naming      Naming
	audience    string
	certificate uint64
}

// In returns the Config of an application, whose settings v must contain (see fsm.View.For). On error no identity is passed, but
// Headers is still set so that users cannot forge those headers.
func In(v fsm.View, application string) (Config, error) {
	kind := fsm.EngineIdentity.In(v)
	p, ok := products()[kind]
	if !ok {
		return Config{}, nil
	}
	c := Config{Headers: p.headers, product: p, audience: application, certificate: uint64(fsm.EngineIdentityCertificate.In(v))}
	if kind == ownHeaders {
		if c.Headers = fsm.EngineIdentityHeaders.In(v); len(c.Headers) == 0 {
			return c, errors.New("engine.identity is set to headers, but engine.identity_headers is empty")
		}
	}
	template := fsm.EngineIdentityName.In(v)
	if template == "" {
		template = p.naming
	}
	// The only product that holds a certificate is Qlik Sense. It identifies a user by directory and ID, so the name needs both.
	if p.holds && !strings.Contains(template, `\`) {
		return c, fmt.Errorf(`engine.identity_name %q has no user directory, which %s requires: use a template such as CORP\{name}`,
			template, kind)
	}
	naming, err := ParseNaming(template, fsm.EngineIdentityDomains.In(v))
	if err != nil {
		return c, fmt.Errorf("user name for engines: %w", err)
	}
	c.naming = naming
	return c, nil
}

// TellsGroups reports whether the user's groups are passed to engines.
func (c Config) TellsGroups() bool { return c.product.groups }

// InSession reports whether a WebSocket handshake with this raw query and these Cookie headers joins a session that the engine has
// already authenticated, and must therefore be sent without the identity.
func (c Config) InSession(query string, cookies []string) bool {
	return c.product.inSession != nil && c.product.inSession(query, cookies)
}

// Name returns the name that engines receive for a user, or "" if they receive none.
func (c Config) Name(user string) string { return c.naming.Name(user) }

// Needs lists the signing keys that a cluster needs.
type Needs struct {
	Ring         bool     // the rotating keys that engines fetch
	Certificates []uint64 // numbers of the certificates that engines are configured with
}

// NeedsOf returns the signing keys that all applications need together.
func NeedsOf(v fsm.View) Needs {
	var n Needs
	add := func(v fsm.View) {
		switch p := products()[fsm.EngineIdentity.In(v)]; {
		case p.holds:
			n.Certificates = append(n.Certificates, uint64(fsm.EngineIdentityCertificate.In(v)))
		case p.token != nil:
			n.Ring = true
		}
	}
	add(v.For(nil))
	for _, a := range v.Applications() {
		add(v.For(a))
	}
	return n
}

// Naming maps a user's name at the door to the name that engines receive. The zero Naming maps every name to "".
type Naming struct {
	template string
	domains  map[string]string // the engine's name for each domain, by lowercase domain
}

// ParseNaming parses a name template and domain mappings such as corp.example=CORP. In the template, {user} is the full name at the
// door, and {domain} and {name} are the parts of a name such as CORP\ada or ada@CORP.
func ParseNaming(template string, domains []string) (Naming, error) {
	rest := strings.NewReplacer("{user}", "", "{name}", "", "{domain}", "").Replace(template)
	switch {
	case strings.ContainsAny(rest, "{}"):
		return Naming{}, fmt.Errorf("%.64q has an invalid placeholder: use {user}, {name} or {domain}", template)
	case !strings.Contains(template, "{user}") && !strings.Contains(template, "{name}"):
		return Naming{}, fmt.Errorf("%.64q would give all users the same name: include {user} or {name}", template)
	case !printable(template):
		return Naming{}, errors.New("the template has control characters")
	}
	n := Naming{template: template, domains: map[string]string{}}
	for _, text := range domains {
		domain, as, ok := strings.Cut(text, "=")
		domain, as = strings.ToLower(strings.TrimSpace(domain)), strings.TrimSpace(as)
		if !ok || domain == "" || as == "" || !printable(as) {
			return Naming{}, fmt.Errorf("%.64q is not a valid domain mapping: use the form corp.example=CORP", text)
		}
		if _, twice := n.domains[domain]; twice {
			return Naming{}, fmt.Errorf("domain %.64q is mapped twice", domain)
		}
		n.domains[domain] = as
	}
	return n, nil
}

func printable(s string) bool {
	return utf8.ValidString(s) && !strings.ContainsFunc(s, unicode.IsControl)
}

// Name returns the name that engines receive for a user. It returns "" if the user's name lacks a part that the template needs,
// because an incomplete name could belong to another user.
func (n Naming) Name(user string) string {
	domain, name := splitName(user)
	if as, ok := n.domains[strings.ToLower(domain)]; ok {
		domain = as
	}
	parts := map[string]string{"{user}": user, "{name}": name, "{domain}": domain}
	var replace []string
	for _, field := range slices.Sorted(maps.Keys(parts)) {
		if parts[field] == "" && strings.Contains(n.template, field) {
			return ""
		}
		replace = append(replace, field, parts[field])
	}
	return strings.NewReplacer(replace...).Replace(n.template) // A single pass, so that placeholders inside a name are not expanded.
}

// splitName splits CORP\ada or ada@corp.example into its parts. The domain is "" if there is none.
func splitName(user string) (domain, name string) {
	if before, after, ok := strings.Cut(user, `\`); ok {
		return before, after
	}
	if before, after, ok := strings.CutLast(user, "@"); ok {
		return after, before
	}
	return "", user
}
