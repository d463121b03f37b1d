package fsm

import (
	"strings"

	"github.com/ushercluster/usher/fsm/peer"
)

// MoveSession records in the audit log that a caller moved a session to another engine. It changes nothing else, because sessions
// are not part of the state.
type MoveSession struct {
	Session string // the first half of the ID, as in logs; the full ID is a credential
	User    string // empty if the user is anonymous
	From    string // NODE/ENGINE, using the node's name
	To      string // same format as From
}

func (*MoveSession) kind() Kind { return KindMoveSession }

func (c *MoveSession) auditSummary() (string, string) {
	who := ""
	if c.User != "" {
		who = "of " + clip(c.User, maxUserBytes) + " "
	}
	return clip(c.Session, maxSessionName), who + "from " + clip(c.From, maxEngineName) + " to " + clip(c.To, maxEngineName)
}

// Limits on MoveSession.
const (
	maxSessionName = 32
	maxEngineName  = 2*63 + 1
)

func (c *MoveSession) apply(*tx) *Error {
	if !peer.ValidName(c.Session) || len(c.Session) > maxSessionName || len(c.User) > maxUserBytes {
		return refuse(CodeInvalid, "name the session in 1 to %d digits, and its user in at most %d bytes", maxSessionName, maxUserBytes)
	}
	for _, name := range []string{c.From, c.To} {
		if node, engine, _ := strings.Cut(name, "/"); !peer.ValidName(node) || !peer.ValidName(engine) {
			return refuse(CodeInvalid, "%q is no engine: use NODE/ENGINE", clip(name, 64))
		}
	}
	return nil
}
