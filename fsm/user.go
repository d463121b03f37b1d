package fsm

import (
	"slices"
	"strings"
	"unicode/utf8"
)

// Limits on local users.
const (
	MaxUsers      = 1_000
	maxUserGroups = 64
	maxHashBytes  = 256
)

// User is a local user, whose password hash is stored in the cluster.
type User struct {
	Meta
	Name   string // normalized according to the settings
	Groups []string
	Hash   string // Argon2id hash of the password
	By     string // the actor that wrote the row
	At     Stamp
}

// User returns a local user by name, or nil.
func (v View) User(name string) *User { return get[*User](v.txn, tableUsers, name) }

// Users returns all local users, sorted by name.
func (v View) Users() []*User { return all[*User](v.txn, tableUsers) }

// PutUser creates or updates a local user. An empty Hash keeps the current password.
type PutUser struct {
	User User // Meta, By and At are ignored
	If   Match
}

func (*PutUser) kind() Kind { return KindPutUser }
func (c *PutUser) auditSummary() (string, string) {
	return clip(c.User.Name, 256), clip("groups "+strings.Join(c.User.Groups, ","), 256)
}

func (c *PutUser) apply(t *tx) *Error {
	row := c.User
	if err := row.check(); err != nil {
		return err
	}
	old := get[*User](t.txn, tableUsers, row.Name)
	var m Meta
	switch {
	case old != nil:
		m = old.Meta
	case row.Hash == "":
		return refuse(CodeInvalid, "user %s needs a password", row.Name)
	case count(t.txn, tableUsers) >= MaxUsers:
		return refuse(CodeLimit, "there are %d users, the limit: more belong in a directory", MaxUsers)
	}
	if err := match(c.If, m, "user "+row.Name); err != nil {
		return err
	}
	if row.Hash == "" {
		row.Hash = old.Hash
	} else if old != nil { // a password change ends all sign-ins made with the old password
		if err := t.signOut(row.Name, 0); err != nil {
			return err
		}
	}
	row.Meta, row.By, row.At = t.changed(m), t.actor.String(), t.now
	t.put(tableUsers, &row)
	return nil
}

func (u *User) check() *Error {
	line := func(s string, most int) bool {
		return s != "" && len(s) <= most && utf8.ValidString(s) && strings.TrimSpace(s) == s && !strings.ContainsFunc(s, func(r rune) bool { return r < ' ' || r == 0x7f })
	}
	switch {
	case !line(u.Name, maxUserBytes):
		return refuse(CodeInvalid, "the name of a user is one line of 1 to %d bytes", maxUserBytes)
	case len(u.Groups) > maxUserGroups || slices.ContainsFunc(u.Groups, func(s string) bool { return !line(s, MaxNameBytes) }):
		return refuse(CodeInvalid, "user %s: at most %d groups, with names of at most %d bytes", u.Name, maxUserGroups, MaxNameBytes)
	case len(u.Hash) > maxHashBytes || u.Hash != "" && !strings.HasPrefix(u.Hash, "$argon2id$"):
		return refuse(CodeInvalid, "user %s: the password must come as a hash by Argon2id", u.Name)
	}
	u.Groups = sortedUnique(u.Groups)
	return nil
}

func (u *User) auditFields() []auditField {
	return []auditField{{"groups", strings.Join(u.Groups, ",")}}
}

var _ auditedRow = (*User)(nil)

// RemoveUser deletes a local user, signs them out and revokes their tokens.
type RemoveUser struct {
	Name string
	If   Match
}

func (*RemoveUser) kind() Kind                       { return KindRemoveUser }
func (c *RemoveUser) auditSummary() (string, string) { return clip(c.Name, 256), "" }

func (c *RemoveUser) apply(t *tx) *Error {
	old := get[*User](t.txn, tableUsers, c.Name)
	if old == nil {
		return refuse(CodeNotFound, "there is no user %q among the cluster's own", clip(c.Name, 64))
	}
	if err := match(c.If, old.Meta, "user "+c.Name); err != nil {
		return err
	}
	if err := t.signOut(c.Name, 0); err != nil {
		return err
	}
	t.del(tableUsers, old)
	ignoreCase := UserIgnoreCase.In(viewOf(t.txn)) // a token may predate this setting and have a mixed-case name
	t.revokeUserTokens(func(k *UserToken) bool { return k.User == c.Name || ignoreCase && strings.ToLower(k.User) == c.Name })
	return nil
}
