package fsm

import (
	"slices"
	"strings"

	"github.com/ushercluster/usher/fsm/unicode15"
)

// NoRole makes PutUser remove the user's entry from sign_in.roles.
const NoRole Role = "none"

// LocalRoleKind begins the entries of sign_in.roles that match only a local account, as in local:ada=author.
const LocalRoleKind = "local"

// rolesWith returns the value of sign_in.roles in which a local user has the role of a PutUser command.
func (t *tx) rolesWith(user string, role Role) (string, *Error) {
	v := viewOf(t.txn)
	old := TextKey(SignInRoles).In(v)
	if role == "" || levelIn(t.txn) < LevelLocalRoles { // Older nodes would not decode the field.
		return old, nil
	}
	others := slices.DeleteFunc(splitList(old), func(entry string) bool { return isLocalEntry(entry, user) || v.isEntryByName(entry, user) })
	if role == NoRole {
		return strings.Join(others, ","), nil
	}
	if err := t.checkRole(role); err != nil {
		return "", err
	}
	if strings.Contains(user, ",") {
		return "", refuse(CodeInvalid, "%s cannot name a user with a comma: give the role to one of the user's groups", SignInRoles)
	}
	// The first entry wins among equally powerful roles.
	value := strings.Join(slices.Insert(others, 0, LocalRoleKind+":"+user+"="+string(role)), ",")
	if spec, _ := t.settings().find(string(SignInRoles)); int64(len(value)) > spec.Max {
		return "", refuse(CodeLimit, "%s would exceed %d bytes: give the role to a group, and add the users to it", SignInRoles, spec.Max)
	}
	return t.settings().canonical(levelIn(t.txn), string(SignInRoles), value)
}

// dropUserRole keeps a removed user's role from passing to the next account of that name.
func (t *tx) dropUserRole(user string) {
	if levelIn(t.txn) < LevelLocalRoles {
		return
	}
	t.dropRoles(func(entry string) bool { return isLocalEntry(entry, user) })
}

func (t *tx) dropRoles(chosen func(entry string) bool) {
	entries := splitList(TextKey(SignInRoles).In(viewOf(t.txn)))
	t.putRoles(strings.Join(slices.DeleteFunc(entries, chosen), ","))
}

func (t *tx) putRoles(value string) {
	old := get[*Setting](t.txn, tableSettings, string(SignInRoles))
	switch value {
	case TextKey(SignInRoles).In(viewOf(t.txn)):
	case "":
		t.del(tableSettings, old)
	default:
		t.putSetting(old, string(SignInRoles), value)
	}
}

// holderOf returns an entry of sign_in.roles without its role. A name may contain "=" too.
func holderOf(entry string) string { return entry[:max(strings.LastIndexByte(entry, '='), 0)] }

func isLocalEntry(entry, user string) bool { return holderOf(entry) == LocalRoleKind+":"+user }

// isEntryByName reports whether an entry of the form [PROVIDER/]user:NAME gives a local user a role. If it stayed, it could outrank the
// new role. With a provider that has no password form, the entry belongs to that provider's user instead.
func (v View) isEntryByName(entry, user string) bool {
	provider := SignInProvider.In(v)
	if p := v.Provider(provider); p != nil && p.Kind != ProviderLocal && p.Kind != ProviderLDAP {
		return false
	}

	name, byName := strings.CutPrefix(strings.TrimPrefix(holderOf(entry), provider+"/"), ToUser)
	isUser := name == user || UserIgnoreCase.In(v) && unicode15.ToLower(name) == user
	return byName && isUser
}
