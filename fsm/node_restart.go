package fsm

import (
	"github.com/hashicorp/go-msgpack/v2/codec"

	"github.com/ushercluster/usher/fsm/peer"
)

// Restart records that a node is draining for a restart. The row exists until the node has started again and its engines are healthy,
// or until its state is set in another way.
type Restart struct {
	Meta
	ID     peer.ID
	Boot   uint64     // the start that was running when the drain began
	Then   peer.State // the state to which the node returns
	Reason string     // the reason for that state
	Exit   bool       // the agent exits once it is drained, and its supervisor starts it again

	KeepApps bool // the engine for apps keeps running, with its sessions and homes
}

// CodecEncodeSelf implements codec.Selfer.
func (r *Restart) CodecEncodeSelf(e *codec.Encoder) { packGrown(e, r, "Exit") }

// CodecDecodeSelf implements codec.Selfer.
func (r *Restart) CodecDecodeSelf(d *codec.Decoder) {
	type plain Restart
	d.MustDecode((*plain)(r))
}

// KeepsApps reports whether a node drains for a restart during which its apps keep running.
func (v View) KeepsApps(id peer.ID) bool {
	r := v.Restart(id)
	return r != nil && r.KeepApps
}

// Restart returns the planned restart of a node, or nil.
func (v View) Restart(id peer.ID) *Restart { return get[*Restart](v.txn, tableRestarts, string(id)) }

// DrainForRestart drains a node until its next start.
type DrainForRestart struct {
	ID     peer.ID
	If     Match
	Until  Stamp // deadline at which the remaining sessions are moved; zero for none
	Reason string
	Exit   bool // see Restart.Exit
}

func (*DrainForRestart) kind() Kind { return KindDrainForRestart }
func (c *DrainForRestart) auditSummary() (string, string) {
	if c.Exit {
		return string(c.ID), "draining, then restart"
	}
	return string(c.ID), "draining until its next start"
}

func (c *DrainForRestart) apply(t *tx) *Error { return c.plan(t, false) }

func (c *DrainForRestart) plan(t *tx, keepApps bool) *Error {
	old := get[*Node](t.txn, tableNodes, string(c.ID))
	if old == nil {
		return t.noNode(string(c.ID))
	}
	for _, r := range all[*Restart](t.txn, tableRestarts) {
		if c.Exit && r.Exit && r.ID != c.ID { // two agents that exit together could cost the cluster its quorum
			name := get[*Node](t.txn, tableNodes, string(r.ID)).Name
			return refuse(CodeConflict, "node %s is still restarting: wait for it, or end that with: usher node activate %s", name, name)
		}
	}
	row := &Restart{Meta: t.fresh(), ID: c.ID, Boot: old.Boot, Then: old.State, Reason: old.StateReason, Exit: c.Exit, KeepApps: keepApps}
	if earlier := get[*Restart](t.txn, tableRestarts, string(c.ID)); earlier != nil {
		row.Then, row.Reason = earlier.Then, earlier.Reason
	} else if d := get[*Drain](t.txn, tableDrains, string(c.ID)); d != nil {
		row.Then = d.Then
	}
	set := SetNodeState{ID: c.ID, If: c.If, State: peer.StateDraining, Until: c.Until, Reason: c.Reason}
	if err := set.apply(t); err != nil {
		return err
	}
	t.put(tableRestarts, row)
	return nil
}

// RestartAgent is like DrainForRestart with Exit, but the node's apps keep running.
type RestartAgent struct {
	ID     peer.ID
	If     Match
	Until  Stamp
	Reason string
}

func (*RestartAgent) kind() Kind { return KindRestartAgent }
func (c *RestartAgent) auditSummary() (string, string) {
	return string(c.ID), "draining, then restart; its apps keep running"
}

func (c *RestartAgent) apply(t *tx) *Error {
	drain := DrainForRestart{ID: c.ID, If: c.If, Until: c.Until, Reason: c.Reason, Exit: true}
	return drain.plan(t, true)
}

// EndRestart is sent by a node that has started again and whose engines are healthy. Restart is the revision that planned the restart,
// so that the command cannot end a later one.
type EndRestart struct {
	ID      peer.ID
	Restart uint64
}

func (*EndRestart) kind() Kind                       { return KindEndRestart }
func (c *EndRestart) auditSummary() (string, string) { return string(c.ID), "it has restarted" }

// Sender implements NodeCommand.
func (c *EndRestart) Sender() string { return string(c.ID) }

func (c *EndRestart) apply(t *tx) *Error {
	n := get[*Node](t.txn, tableNodes, string(c.ID))
	if n == nil {
		return t.noNode(string(c.ID))
	}
	r := get[*Restart](t.txn, tableRestarts, string(c.ID))
	if r == nil || r.Created != c.Restart || n.Boot <= r.Boot {
		return refuse(CodeConflict, "node %s has not restarted as planned at revision %d", n.Name, c.Restart)
	}
	if r.Then == peer.StateActive && t.checkNodeLimit(n, nil) != nil {
		t.setState(n, peer.StateStandby, ReasonLicense)
		return nil
	}
	t.setState(n, r.Then, r.Reason)
	return nil
}
