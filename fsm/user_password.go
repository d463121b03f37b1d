package fsm

import "github.com/ushercluster/usher/fsm/peer"

// ChangePassword stores the password that a local user has chosen, and ends all of the user's sign-ins.
type ChangePassword struct {
	Node peer.ID // the node whose door has checked the current password
	User string
	Hash string
	If   Match // the user's row when that password was checked, so that the change cannot undo an administrator's
}

func (*ChangePassword) kind() Kind                       { return KindChangePassword }
func (c *ChangePassword) auditSummary() (string, string) { return clip(c.User, 256), "" }

// Sender implements NodeCommand.
func (c *ChangePassword) Sender() string { return string(c.Node) }

func (c *ChangePassword) apply(t *tx) *Error {
	old := get[*User](t.txn, tableUsers, c.User)
	if old == nil || c.Hash == "" {
		return refuse(CodeInvalid, "changing a password needs a local user and a hash")
	}
	return (&PutUser{User: User{Name: old.Name, Groups: old.Groups, Hash: c.Hash}, If: c.If}).apply(t)
}
