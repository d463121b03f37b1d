package oidc

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
)

// claims maps the names of a user's claims to their JSON values.
type claims map[string]json.RawMessage

// get returns a claim, or nil if it is missing or null. A name with dots that no claim has is a path into nested objects, such as
// realm_access.roles.
func (c claims) get(name string) json.RawMessage {
	if value := c[name]; value != nil && string(value) != "null" {
		return value
	}
	for i := range len(name) {
		var inner claims
		if name[i] == '.' && json.Unmarshal(c[name[:i]], &inner) == nil {
			if value := inner.get(name[i+1:]); value != nil {
				return value
			}
		}
	}
	return nil
}

// text returns a string claim, or "" if it is missing or has another type.
func (c claims) text(name string) string {
	var s string
	if json.Unmarshal(c.get(name), &s) != nil {
		return ""
	}
	return s
}

// isTrue reports whether a claim is true. It also accepts the strings "true" and "1", which some providers send.
func (c claims) isTrue(name string) bool {
	return string(c.get(name)) == "true" || c.text(name) == "true" || c.text(name) == "1"
}

// list returns the names in a claim that is a list or a single value. Each value is a string, a number or an object with a name.
func (c claims) list(name string) []string {
	var values []json.RawMessage
	if json.Unmarshal(c.get(name), &values) != nil {
		values = []json.RawMessage{c.get(name)}
	}
	var names []string
	for _, value := range values {
		var text string
		var number json.Number
		var object claims
		for _, into := range []any{&text, &number, &object} {
			if json.Unmarshal(value, into) == nil {
				break
			}
		}
		if name := cmp.Or(text, number.String(), object.text("name")); name != "" {
			names = append(names, name)
		}
	}
	return names
}

func (c claims) names() string {
	return fmt.Sprintf("%.512s", strings.Join(slices.Sorted(maps.Keys(c)), ", "))
}

// verification returns the name of the claim that says whether the e-mail address is verified. Microsoft Entra ID has its own.
func (c claims) verification() string {
	if c.get("email_verified") == nil {
		return "xms_edov"
	}
	return "email_verified"
}

// verifiedEmail returns the e-mail address if the provider has verified it, else "".
func (c claims) verifiedEmail() string {
	if !c.isTrue(c.verification()) {
		return ""
	}
	return c.text("email")
}

// describesEmail reports whether the claims have an e-mail address and say whether it is verified.
func (c claims) describesEmail() bool {
	return c.get("email") != nil && c.get(c.verification()) != nil
}

// hasOverage reports whether the provider has left out the groups and points to another source, as Microsoft Entra ID does for
// users in many groups.
func (c claims) hasOverage(groups string) bool {
	return groups != "" && c.get(groups) == nil && (c.get("_claim_names."+groups) != nil || groups == "groups" && c.isTrue("hasgroups"))
}

// add adds the claims of the userinfo endpoint that c lacks. An e-mail address and its verification always come from one source.
func (c claims) add(more claims) {
	loser := c
	if c.describesEmail() {
		loser = more
	}
	for _, name := range []string{"email", "email_verified", "xms_edov"} {
		delete(loser, name)
	}
	for name, value := range more {
		if c.get(name) == nil {
			c[name] = value
		}
	}
}
