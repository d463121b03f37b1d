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
	if i := strings.LastIndexByte(user, '@'); i >= 0 {
		return user[i+1:], user[:i]
	}
	return "", user
}
