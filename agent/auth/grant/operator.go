package grant

import (
	"errors"
	"fmt"
	"strings"

	"github.com/ushercluster/usher/fsm"
)

// SettingRoles is the setting that gives cluster roles to the users and groups of an identity provider.
const SettingRoles = "sign_in.roles"

// Operator is an entry of SettingRoles:
//
//	[PROVIDER/]group:NAME=ROLE
//	[PROVIDER/]user:NAME=ROLE
type Operator struct {
	Text     string // the original entry
	Provider string // "" matches any provider
	IsGroup  bool   // Name is a group's name, normalized with Group
	Name     string
	Role     fsm.Role
}

// Operators parses a canonical value of SettingRoles. It returns the valid entries, and an error that describes the invalid ones.
func Operators(value string) ([]Operator, error) {
	var out []Operator
	var errs []error
	for text := range strings.SplitSeq(value, ",") {
		if text == "" {
			continue
		}
		o, err := parseOperator(text)
		if err != nil {
			errs = append(errs, err)
			continue
		}
		out = append(out, o)
	}
	return out, errors.Join(errs...)
}

func parseOperator(text string) (Operator, error) {
	at := max(strings.LastIndexByte(text, '='), 0) // Names may also contain "=".
	kind, name, _ := strings.Cut(text[:at], ":")
	provider, of, named := strings.Cut(kind, "/")
	if !named {
		provider, of = "", kind
	}
	o := Operator{Text: text, Provider: provider, IsGroup: of == "group", Name: name, Role: fsm.Role(strings.TrimPrefix(text[at:], "="))}
	switch {
	case !o.IsGroup && of != "user", name == "", named && provider == "":
		return o, fmt.Errorf("%s: %.128q is not a valid entry: use group:NAME=ROLE or user:NAME=ROLE, such as group:bi-admins=admin", SettingRoles, text)
	case !o.Role.Valid():
		return o, fmt.Errorf("%s: %.128q: there is no role %.32q: use one of %s", SettingRoles, text, o.Role, roleNames())
	}
	if o.IsGroup {
		o.Name = Group(name)
	}
	return o, nil
}

func roleNames() string {
	var names []string
	for _, r := range fsm.Roles() {
		names = append(names, string(r))
	}
	return strings.Join(names, ", ")
}
