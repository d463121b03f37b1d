package fsm

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/hashicorp/go-msgpack/v2/codec"

	"github.com/ushercluster/usher/fsm/unicode15"
)

// The values of the setting user.source, which says how doors identify users.
const (
	SourceNone        = "none"
	SourceHeader      = "header"
	SourceJWT         = "jwt"
	SourceSignIn      = "sign-in"
	SourceForwardAuth = "forward-auth"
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

	// From feature level 16:
	Disabled bool // the user cannot sign in, and the user's tokens are invalid
}

// CodecEncodeSelf implements codec.Selfer.
func (u *User) CodecEncodeSelf(e *codec.Encoder) { packGrown(e, u, "At") }

// CodecDecodeSelf implements codec.Selfer.
func (u *User) CodecDecodeSelf(d *codec.Decoder) {
	type plain User
	d.MustDecode((*plain)(u))
}

// User returns a local user by name, or nil.
func (v View) User(name string) *User { return get[*User](v.txn, tableUsers, name) }

// Users returns all local users, sorted by name.
func (v View) Users() []*User { return all[*User](v.txn, tableUsers) }

// PutUser creates or updates a local user. An empty Hash keeps the current password.
type PutUser struct {
	User User // Meta, By, At and Disabled are ignored
	If   Match

	// From feature level 14:
	Role Role // for the user's entry in sign_in.roles; "" keeps the entry

	// From feature level 16:
	Disabled *bool    // nil keeps the user as enabled or disabled
	Suspend  []string // the IDs of API tokens and, from feature level 17, of join tokens that are invalid while the user is disabled

	// From feature level 17. The proposer finds these, because comparing groups needs Unicode's normalization.
	TokenGroups []Pair // the groups that user tokens lose, by the token's ID
}

// CodecEncodeSelf implements codec.Selfer.
func (c *PutUser) CodecEncodeSelf(e *codec.Encoder) { packGrown(e, c, "If") }

// CodecDecodeSelf implements codec.Selfer.
func (c *PutUser) CodecDecodeSelf(d *codec.Decoder) {
	type plain PutUser
	d.MustDecode((*plain)(c))
}

func (*PutUser) kind() Kind { return KindPutUser }
func (c *PutUser) auditSummary() (string, string) {
	return clip(c.User.Name, 256), clip("groups "+strings.Join(c.User.Groups, ","), 256)
}

func (c *PutUser) level() uint32 {
	if len(c.TokenGroups) > 0 {
		return LevelHolders
	}
	if c.Disabled != nil {
		return LevelLeavers
	}
	if c.Role != "" {
		return LevelLocalRoles
	}
	return 0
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
		return refuse(CodeLimit, "there are %d users, which is the limit: use an LDAP directory for more users", MaxUsers)
	}
	if err := match(c.If, m, "user "+row.Name); err != nil {
		return err
	}
	roles, err := t.rolesWith(row.Name, c.Role)
	if err != nil {
		return err
	}

	wasDisabled := old != nil && old.Disabled
	row.Disabled = wasDisabled
	if c.Disabled != nil && levelIn(t.txn) >= LevelLeavers { // Older nodes would not decode the field.
		row.Disabled = *c.Disabled
	}

	// A password change ends all sign-ins made with the old password. Enabling a user must not revive any either.
	if old != nil && (row.Hash != "" || row.Disabled && !wasDisabled) {
		if err := t.signOut(row.Name, 0); err != nil {
			return err
		}
	}
	if row.Hash == "" {
		row.Hash = old.Hash
	}

	row.Meta, row.By, row.At = t.changed(m), t.actor.String(), t.now
	t.put(tableUsers, &row)
	if row.Disabled || wasDisabled {
		t.suspendTokens(&row, c.Suspend)
	}
	if len(c.TokenGroups) > 0 && levelIn(t.txn) >= LevelHolders {
		t.dropTokenGroups(c.TokenGroups)
	}
	if roles != TextKey(SignInRoles).In(viewOf(t.txn)) && len(t.changes) < maxChanges { // The audit log shortens a long setting.
		t.changes = append(t.changes, Change{Field: "role", After: string(c.Role)})
	}
	t.putRoles(roles)
	return nil
}

// suspendTokens suspends the tokens with the given IDs if a user is disabled, and otherwise resumes all that were suspended with them.
func (t *tx) suspendTokens(u *User, ids []string) {
	suspension := func(id string, with uint64) uint64 {
		switch {
		case u.Disabled && with == 0 && slices.Contains(ids, id):
			return u.Created
		case !u.Disabled && with == u.Created:
			return 0
		}
		return with
	}

	for _, old := range all[*Token](t.txn, tableTokens) {
		row := *old
		row.Modified, row.SuspendedWith = t.rev, suspension(old.ID, old.SuspendedWith)
		if u.Disabled {
			row.SignedOut = t.now
		}
		if row.SuspendedWith != old.SuspendedWith {
			t.put(tableTokens, &row)
		}
	}

	for _, old := range all[*JoinToken](t.txn, tableJoinTokens) {
		row := *old
		row.Modified, row.SuspendedWith = t.rev, suspension(old.ID, old.SuspendedWith)
		if row.SuspendedWith != old.SuspendedWith && levelIn(t.txn) >= LevelHolders {
			t.put(tableJoinTokens, &row)
		}
	}
}

// dropTokenGroups takes groups from user tokens; see PutUser.TokenGroups.
func (t *tx) dropTokenGroups(lost []Pair) {
	for _, old := range all[*UserToken](t.txn, tableUserTokens) {
		row := *old
		row.Groups = slices.DeleteFunc(slices.Clone(old.Groups), func(group string) bool { return slices.Contains(lost, Pair{old.ID, group}) })
		if len(row.Groups) < len(old.Groups) {
			row.Meta = t.changed(old.Meta)
			t.put(tableUserTokens, &row)
		}
	}
}

// isTrimmedLine reports whether s is UTF-8, has no ASCII control character, and neither begins nor ends with white space.
func isTrimmedLine(s string) bool {
	hasControl := strings.ContainsFunc(s, func(r rune) bool { return r < ' ' || r == 0x7f })
	return utf8.ValidString(s) && !hasControl && unicode15.TrimSpace(s) == s
}

func (u *User) check() *Error {
	line := func(s string, most int) bool { return s != "" && len(s) <= most && isTrimmedLine(s) }
	switch {
	case !line(u.Name, maxUserBytes):
		return refuse(CodeInvalid, "the name of a user must be one line of 1 to %d bytes", maxUserBytes)
	case len(u.Groups) > maxUserGroups || slices.ContainsFunc(u.Groups, func(s string) bool { return !line(s, MaxNameBytes) }):
		return refuse(CodeInvalid, "user %s: at most %d groups, with names of at most %d bytes", u.Name, maxUserGroups, MaxNameBytes)
	case len(u.Hash) > maxHashBytes || u.Hash != "" && !strings.HasPrefix(u.Hash, "$argon2id$"):
		return refuse(CodeInvalid, "user %s: the password must be an Argon2id hash", u.Name)
	}
	u.Groups = sortedUnique(u.Groups)
	return nil
}

func (u *User) auditFields() []auditField {
	return []auditField{{"groups", strings.Join(u.Groups, ",")}, {"disabled", strconv.FormatBool(u.Disabled)}}
}

var _ auditedRow = (*User)(nil)

// RemoveUser deletes a local user, signs them out, revokes the user tokens in their name and removes their own role.
type RemoveUser struct {
	Name string
	If   Match

	// From feature level 16. The proposer finds these, because comparing names needs Unicode's normalization. Any that are gone are skipped.
	Grantees []Pair   // entries of Grant.To to drop, by application; a grant stays even if it then names nobody
	Roles    []string // entries of sign_in.roles to drop
	KeepRole bool     // keep the user's own entry of sign_in.roles
	Tokens   []string // the IDs of API tokens, further user tokens and, from feature level 17, join tokens to revoke
}

// CodecEncodeSelf implements codec.Selfer.
func (c *RemoveUser) CodecEncodeSelf(e *codec.Encoder) { packGrown(e, c, "If") }

// CodecDecodeSelf implements codec.Selfer.
func (c *RemoveUser) CodecDecodeSelf(d *codec.Decoder) {
	type plain RemoveUser
	d.MustDecode((*plain)(c))
}

func (*RemoveUser) kind() Kind                       { return KindRemoveUser }
func (c *RemoveUser) auditSummary() (string, string) { return clip(c.Name, 256), "" }

func (c *RemoveUser) apply(t *tx) *Error {
	old := get[*User](t.txn, tableUsers, c.Name)
	if old == nil {
		return refuse(CodeNotFound, "there is no user %q among the local users", clip(c.Name, 64))
	}
	if err := match(c.If, old.Meta, "user "+c.Name); err != nil {
		return err
	}
	if err := t.signOut(c.Name, 0); err != nil {
		return err
	}
	t.del(tableUsers, old)
	ignoreCase := UserIgnoreCase.In(viewOf(t.txn)) // A token that was created before this setting was enabled may have a mixed-case name.
	t.revokeUserTokens(func(k *UserToken) bool { return k.User == c.Name || ignoreCase && unicode15.ToLower(k.User) == c.Name })
	if levelIn(t.txn) < LevelLeavers { // Older nodes would not decode the other fields.
		t.dropUserRole(c.Name)
		return nil
	}

	if !c.KeepRole {
		t.dropUserRole(c.Name)
	}
	t.dropRoles(func(entry string) bool { return slices.Contains(c.Roles, entry) })
	t.dropGrantees(c.Grantees)

	t.revokeUserTokens(func(k *UserToken) bool { return slices.Contains(c.Tokens, k.ID) })
	for _, id := range c.Tokens {
		_ = (&RevokeToken{ID: id}).apply(t) // It rejects only an ID that no API token has.
		if levelIn(t.txn) >= LevelHolders {
			_ = (&RevokeJoinToken{ID: id}).apply(t)
		}
	}
	return nil
}

// Limits on user tokens.
const (
	MaxUserTokens    = 1_000
	LongestUserToken = 366 * 24 * time.Hour
)

// UserToken lets a program access one application that requires sign-in, on behalf of a user. A revoked token's row is kept, so
// that doors can end the sessions that it opened.
type UserToken struct {
	Meta
	ID          string
	Hash        []byte
	User        string // normalized according to the settings
	Groups      []string
	Application string
	Note        string // the token's purpose
	Expires     Stamp
	Revoked     Stamp  // zero if not revoked
	By          string // the actor that wrote the row
	Born        Stamp
}

// UserToken returns a user token by ID, or nil.
func (v View) UserToken(id string) *UserToken { return get[*UserToken](v.txn, tableUserTokens, id) }

// UserTokens returns all user tokens, sorted by ID.
func (v View) UserTokens() []*UserToken { return all[*UserToken](v.txn, tableUserTokens) }

// CreateUserToken creates a user token. Only its hash is stored.
type CreateUserToken struct {
	Token UserToken // Meta, Revoked, By and Born are ignored
}

func (*CreateUserToken) kind() Kind { return KindCreateUserToken }
func (c *CreateUserToken) auditSummary() (string, string) {
	k := &c.Token
	return clip(k.ID, 32), clip(fmt.Sprintf("user %s, application %s, groups %s", k.User, k.Application, strings.Join(k.Groups, ",")), 256)
}

func (c *CreateUserToken) apply(t *tx) *Error {
	row, as := c.Token, User{Name: c.Token.User, Groups: c.Token.Groups}
	if err := checkToken(row.ID, row.Hash); err != nil {
		return err
	}
	if err := as.check(); err != nil {
		return err
	}
	switch {
	case !isLine(row.Note, MaxNameBytes):
		return refuse(CodeInvalid, "the note of a token must be one line of at most %d bytes", MaxNameBytes)
	case row.Expires <= t.now || row.Expires > t.now.Add(LongestUserToken):
		return refuse(CodeInvalid, "a user token must expire in the future, and within a year")
	case row.Application != DefaultApplication && get[*Application](t.txn, tableApplications, row.Application) == nil:
		return refuse(CodeNotFound, "there is no application %q", clip(row.Application, 64))
	case get[*UserToken](t.txn, tableUserTokens, row.ID) != nil:
		return refuse(CodeExists, "token %s exists", row.ID)
	}
	if err := t.makeRoomForUserToken(); err != nil {
		return err
	}
	row.Meta, row.Groups, row.Revoked, row.By, row.Born = t.fresh(), as.Groups, 0, t.actor.String(), t.now
	t.put(tableUserTokens, &row)
	return nil
}

// revokedFor is the minimum time that a revoked token's row is kept, so that doors can end its sessions.
const revokedFor = time.Hour

// makeRoomForUserToken deletes expired and revoked tokens if the table is full.
func (t *tx) makeRoomForUserToken() *Error {
	if forgetOld(t, tableUserTokens, MaxUserTokens, func(k *UserToken) bool {
		return k.Expires <= t.now || k.Revoked != 0 && k.Revoked.Add(revokedFor) <= t.now
	}) {
		return nil
	}
	return refuse(CodeLimit, "users have %d tokens, which is the limit: revoke some, which makes room after an hour", MaxUserTokens)
}

// RevokeUserToken revokes a user token immediately.
type RevokeUserToken struct{ ID string }

func (*RevokeUserToken) kind() Kind                       { return KindRevokeUserToken }
func (c *RevokeUserToken) auditSummary() (string, string) { return clip(c.ID, 32), "" }

func (c *RevokeUserToken) apply(t *tx) *Error {
	if get[*UserToken](t.txn, tableUserTokens, c.ID) == nil {
		return refuse(CodeNotFound, "no user has a token %q", clip(c.ID, 32))
	}
	t.revokeUserTokens(func(k *UserToken) bool { return k.ID == c.ID })
	return nil
}

func (t *tx) revokeUserTokens(chosen func(*UserToken) bool) {
	for _, old := range all[*UserToken](t.txn, tableUserTokens) {
		if old.Revoked == 0 && chosen(old) {
			row := *old
			row.Meta, row.Revoked = t.changed(old.Meta), t.now
			t.put(tableUserTokens, &row)
		}
	}
}
