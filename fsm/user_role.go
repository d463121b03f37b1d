package fsm

import (
	"slices"
	"strings"
)

// NoRole, as the Role of PutUser, removes the user's entry from sign_in.roles.
const NoRole Role = "none"

// LocalRoleKind begins the entries of sign_in.roles that match only a local account, as in local:ada=author.
const LocalRoleKind = "local"

// setUserRole replaces a local user's entries in sign_in.roles.
func (t *tx) setUserRole(user string, role Role) *Error {
	v := viewOf(t.txn)
	entries := slices.DeleteFunc(splitList(TextKey(SignInRoles).In(v)), func(entry string) bool {
		return isLocalEntry(entry, user) || v.isEntryByName(entry, user)
	})
	if role == NoRole {
		return t.putRoles(entries)
	}
	if err := t.checkRole(role); err != nil {
		return err
	}
	if strings.Contains(user, ",") {
		return refuse(CodeInvalid, "%s cannot name a user with a comma: give the role to one of the user's groups", SignInRoles)
	}
	// The first entry wins among equally powerful roles.
	return t.putRoles(slices.Insert(entries, 0, LocalRoleKind+":"+user+"="+string(role)))
}

// dropUserRole keeps a removed user's role from passing to the next account of that name.
func (t *tx) dropUserRole(user string) *Error {
	if levelIn(t.txn) < LevelLocalRoles {
		return nil
	}
	entries := splitList(TextKey(SignInRoles).In(viewOf(t.txn)))
	return t.putRoles(slices.DeleteFunc(entries, func(entry string) bool { return isLocalEntry(entry, user) }))
}

func (t *tx) putRoles(entries []string) *Error {
	key, value := string(SignInRoles), strings.Join(entries, ",")
	spec, _ := t.settings().find(key)
	switch {
	case value == TextKey(SignInRoles).In(viewOf(t.txn)):
		return nil
	case value == "":
		return (&UnsetSetting{Key: key}).apply(t)
	case int64(len(value)) > spec.Max:
		return refuse(CodeLimit, "%s would exceed %d bytes: give the role to a group, and add the users to it", key, spec.Max)
	}
	return (&SetSetting{Key: key, Value: value}).apply(t)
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
	return byName && (name == user || UserIgnoreCase.In(v) && strings.ToLower(name) == user)
}
