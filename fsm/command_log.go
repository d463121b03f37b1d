package fsm

import "github.com/ushercluster/usher/fsm/peer"

// ReadLog records in the audit log that a caller read a node's log. It changes nothing else.
type ReadLog struct{ Node peer.ID }

func (*ReadLog) kind() Kind                       { return KindReadLog }
func (c *ReadLog) auditSummary() (string, string) { return string(c.Node), "" }

func (c *ReadLog) apply(t *tx) *Error {
	if get[*Node](t.txn, tableNodes, string(c.Node)) == nil {
		return t.noNode(string(c.Node))
	}
	return nil
}
