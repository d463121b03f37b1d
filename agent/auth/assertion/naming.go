package assertion

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"
)

// Naming makes the name by which engines know a user from the one by which the door does. The zero Naming knows nobody.
type Naming struct {
	template string
	domains  map[string]string // what a domain, in lower case, is called at the engine
}

// ParseNaming reads a template and the names of domains, such as corp.example=CORP. In the template {user} is the name as
// the door has it, and {domain} and {name} are its parts: of CORP\ada and ada@CORP alike.
func ParseNaming(template string, domains []string) (Naming, error) {
	rest := strings.NewReplacer("{user}", "", "{name}", "", "{domain}", "").Replace(template)
	switch {
	case strings.ContainsAny(rest, "{}"):
		return Naming{}, fmt.Errorf("%.64q: between braces is user, name or domain", template)
	case !strings.Contains(template, "{user}") && !strings.Contains(template, "{name}"):
		return Naming{}, fmt.Errorf("%.64q would give all users one name: write {user} or {name}", template)
	case !printable(template):
		return Naming{}, errors.New("the template has control characters")
	}
	n := Naming{template: template, domains: map[string]string{}}
	for _, text := range domains {
		domain, as, ok := strings.Cut(text, "=")
		domain, as = strings.ToLower(strings.TrimSpace(domain)), strings.TrimSpace(as)
		if !ok || domain == "" || as == "" || !printable(as) {
			return Naming{}, fmt.Errorf("%.64q says no name of a domain: write it like corp.example=CORP", text)
		}
		if _, twice := n.domains[domain]; twice {
			return Naming{}, fmt.Errorf("domain %.64q has two names", domain)
		}
		n.domains[domain] = as
	}
	return n, nil
}

func printable(s string) bool {
	return utf8.ValidString(s) && !strings.ContainsFunc(s, unicode.IsControl)
}

// Name is what engines call a user; "" for one who lacks a part that the template has. Half a name could be somebody
// else's.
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
	return strings.NewReplacer(replace...).Replace(n.template) // in one pass: what stands in a name is no field
}

// splitName divides CORP\ada, or ada@corp.example. Without a domain it is "".
func splitName(user string) (domain, name string) {
	if before, after, ok := strings.Cut(user, `\`); ok {
		return before, after
	}
	if i := strings.LastIndexByte(user, '@'); i >= 0 {
		return user[i+1:], user[:i]
	}
	return "", user
}
