package fsm

import (
	"fmt"

	"github.com/hashicorp/go-msgpack/v2/codec"
)

// JoinToken lets a limited number of machines join the cluster. Only the hash of its secret is stored.
type JoinToken struct {
	Meta
	ID      string
	Hash    []byte   // SHA-256; see package pki
	Uses    int      // distinct machines that may use it
	UsedBy  [][]byte // public key hashes of the machines that have used it, in order
	Expires Stamp
	Replace string // name of the node that the joining machine replaces, if any
	Revoked Stamp
	By      string
	Born    Stamp

	// From feature level 17:
	SuspendedWith uint64 // as in Token
}

// CodecEncodeSelf implements codec.Selfer.
func (k *JoinToken) CodecEncodeSelf(e *codec.Encoder) { packGrown(e, k, "Born") }

// CodecDecodeSelf implements codec.Selfer.
func (k *JoinToken) CodecDecodeSelf(d *codec.Decoder) {
	type plain JoinToken
	d.MustDecode((*plain)(k))
}

// JoinToken returns a join token, or nil.
func (v View) JoinToken(id string) *JoinToken {
	return get[*JoinToken](v.txn, tableJoinTokens, id)
}

// JoinTokens returns all join tokens.
func (v View) JoinTokens() []*JoinToken { return all[*JoinToken](v.txn, tableJoinTokens) }

// CreateJoinToken creates a join token. Only its hash is stored.
type CreateJoinToken struct {
	ID      string
	Hash    []byte
	Uses    int
	Expires Stamp
	Replace string
}

func (*CreateJoinToken) kind() Kind { return KindCreateJoinToken }

func (c *CreateJoinToken) auditSummary() (string, string) {
	d := fmt.Sprintf("uses %d, expires %s", c.Uses, c.Expires.Time().Format("2006-01-02T15:04:05Z07:00"))
	if c.Replace != "" {
		d += ", replaces " + c.Replace
	}
	return c.ID, d
}

func (c *CreateJoinToken) apply(t *tx) *Error {
	if err := checkToken(c.ID, c.Hash); err != nil {
		return err
	}
	if c.Uses < 1 || c.Uses > MaxNodes {
		return refuse(CodeInvalid, "uses %d: use 1 to %d", c.Uses, MaxNodes)
	}
	if c.Expires <= t.now {
		return refuse(CodeInvalid, "the join token's expiry must be in the future")
	}
	if get[*JoinToken](t.txn, tableJoinTokens, c.ID) != nil {
		return refuse(CodeExists, "join token %s exists", c.ID)
	}
	if c.Replace != "" {
		if c.Uses != 1 {
			return refuse(CodeInvalid, "a join token that replaces a node must have exactly one use")
		}
		if t.nodeByName(c.Replace) == nil {
			return refuse(CodeNotFound, "there is no node named %q to replace", clip(c.Replace, 64))
		}
	}
	if err := t.makeRoomForJoinToken(); err != nil {
		return err
	}
	t.put(tableJoinTokens, &JoinToken{
		Meta: t.fresh(), ID: c.ID, Hash: c.Hash, Uses: c.Uses, Expires: c.Expires,
		Replace: c.Replace, By: t.actor.String(), Born: t.now,
	})
	return nil
}

// makeRoomForJoinToken deletes one unusable join token if the table is full. It picks the token that expired or was revoked first.
// Failing that, it picks the oldest used-up token; those go last because their machines may still retry a join.
func (t *tx) makeRoomForJoinToken() *Error {
	if count(t.txn, tableJoinTokens) < MaxTokens {
		return nil
	}
	var first *JoinToken
	var when Stamp
	for row := range each[*JoinToken](t.txn, tableJoinTokens) {
		ended := Stamp(0)
		switch {
		case row.Revoked != 0:
			ended = row.Revoked
		case row.Expires <= t.now:
			ended = row.Expires
		case len(row.UsedBy) >= row.Uses:
			ended = t.now + row.Born // sorts after all expired and revoked tokens
		}
		if ended != 0 && (first == nil || ended < when) {
			first, when = row, ended
		}
	}
	if first == nil || t.cluster() == nil || t.cluster().FeatureLevel < levelClock {
		return refuse(CodeLimit, "there are %d join tokens, which is the limit: revoke some", MaxTokens)
	}
	t.del(tableJoinTokens, first)
	return nil
}

// RevokeJoinToken revokes a join token. Nodes that joined with it remain members.
type RevokeJoinToken struct{ ID string }

func (*RevokeJoinToken) kind() Kind { return KindRevokeJoinToken }

func (c *RevokeJoinToken) auditSummary() (string, string) { return c.ID, "" }

func (c *RevokeJoinToken) apply(t *tx) *Error {
	old := get[*JoinToken](t.txn, tableJoinTokens, c.ID)
	if old == nil {
		return refuse(CodeNotFound, "there is no join token %s", clip(c.ID, 32))
	}
	if old.Revoked != 0 {
		return nil
	}
	row := *old
	row.Modified, row.Revoked = t.rev, t.now
	t.put(tableJoinTokens, &row)
	return nil
}

func (t *tx) useJoinToken(old *JoinToken, keyHash []byte) {
	row := *old
	row.Modified = t.rev
	row.UsedBy = append(append([][]byte(nil), old.UsedBy...), keyHash)
	t.put(tableJoinTokens, &row)
}

func usedBy(tok *JoinToken, keyHash []byte) bool {
	for _, h := range tok.UsedBy {
		if string(h) == string(keyHash) {
			return true
		}
	}
	return false
}
