package grant

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/auth/user"
	"github.com/ushercluster/usher/fsm"
)

// SettingRoles is the setting that gives cluster roles to the users and groups of an identity provider.
const SettingRoles = "sign_in.roles"

// Operator is an entry of SettingRoles:
//
//	[PROVIDER/]group:NAME=ROLE
//	[PROVIDER/]user:NAME=ROLE
//	local:NAME=ROLE
type Operator struct {
	Text     string // the original entry
	Provider string // "" matches any provider
	IsGroup  bool   // Name is a group's name, normalized with Group
	IsLocal  bool   // Name is a local user's name, and matches no user of a provider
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
	o.IsLocal = kind == fsm.LocalRoleKind
	knownKind := o.IsGroup || o.IsLocal || of == "user"
	switch {
	case !knownKind, name == "", named && provider == "":
		return o, fmt.Errorf("%s: %.128q is not a valid entry: use group:NAME=ROLE or user:NAME=ROLE, such as group:bi-admins=admin; "+
			"in a group's distinguished name, write each comma as %%2C", SettingRoles, text)
	case !o.Role.Valid():
		return o, fmt.Errorf("%s: %.128q: there is no role %.32q: use one of %s", SettingRoles, text, o.Role, RoleNames())
	}

	if o.IsGroup {
		// A comma would end the entry. Only distinguished names are decoded, so that any other name keeps its meaning.
		if strings.Contains(name, "=") {
			name = strings.NewReplacer("%2C", ",", "%2c", ",").Replace(name)
		}
		o.Name = Group(name)
	}
	return o, nil
}

// DroppedRoles returns the entries of SettingRoles that only the first state has.
func DroppedRoles(before, after fsm.View) []string {
	kept := fsm.SignInRoles.In(after)
	return slices.DeleteFunc(fsm.SignInRoles.In(before), func(entry string) bool { return slices.Contains(kept, entry) })
}

// RoleNames lists the roles for a message.
func RoleNames() string {
	var names []string
	for _, r := range fsm.Roles() {
		names = append(names, string(r))
	}
	return strings.Join(names, ", ")
}

// Account is what the entries of SettingRoles are matched against.
type Account struct {
	Provider, Name string
	In             func(group string) bool // not used for a local user, whose current groups are known
	Local          *fsm.User               // nil for a provider's user
}

// RoleOf returns an account's role and the entry that grants it. The most powerful matching role wins, and the first entry wins a
// tie. If no entry matches, the role is "".
func RoleOf(v fsm.View, a Account) (role fsm.Role, by string) {
	all, _ := Operators(fsm.TextKey(fsm.SignInRoles).In(v))
	if a.Local != nil {
		a.In = MemberOf(a.Local.Groups)
	}
	ignoreCase := fsm.UserIgnoreCase.In(v)
	for _, o := range all {
		if o.matches(a, ignoreCase) && rank(o.Role) > rank(role) {
			role, by = o.Role, o.Text
		}
	}
	return role, by
}

func (o Operator) matches(a Account, ignoreCase bool) bool {
	switch {
	case o.Provider != "" && o.Provider != a.Provider:
		return false
	case o.IsGroup:
		return a.In(o.Name)
	case o.IsLocal:
		return a.Local != nil && a.Local.Name == o.Name
	}
	return user.Canonical(o.Name, ignoreCase) == a.Name
}

// rank returns the number of roles that r includes.
func rank(r fsm.Role) (n int) {
	for _, other := range fsm.Roles() {
		if r.Includes(other) {
			n++
		}
	}
	return n
}
