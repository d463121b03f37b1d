package fsm

import (
	"fmt"
	"strings"
	"time"
)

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
		return refuse(CodeInvalid, "the note of a token is one line of at most %d bytes", MaxNameBytes)
	case row.Expires <= t.now || row.Expires > t.now.Add(LongestUserToken):
		return refuse(CodeInvalid, "the token of a user ends within a year from now")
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
	return refuse(CodeLimit, "users have %d tokens, the limit: revoke some, which makes room after an hour", MaxUserTokens)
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
