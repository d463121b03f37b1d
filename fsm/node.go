package fsm

import (
	"bytes"
	"fmt"
	"slices"
	"strings"

	"github.com/ushercluster/usher/fsm/peer"
	"github.com/ushercluster/usher/fsm/unicode15"
)

// Node is a member of the cluster. The row exists whether or not the node is running.
type Node struct {
	Meta
	ID           peer.ID
	Name         string
	Class        peer.Class
	Addr         string // cluster port, host:port
	Door         string // door, host:port, as users on the same network reach it
	State        peer.State
	StateUntil   Stamp // a drain's deadline; zero for none
	StateReason  string
	Weight       int // 1 to 1000, 100 by default
	Priority     int // nodes on standby with lower values are promoted first
	Tags         []string
	PublicName   string // the name users may reach this door by
	SealKey      []byte // HPKE public key
	KeyHash      []byte // SHA-256 of the certificate's public key
	FeatureLevel uint32
	Version      string
	Boot         uint64 // number of times that the agent has started
	Nonce        []byte // random value from that start, used to detect a rolled-back data directory
	Joined       Stamp
	Engines      []string // names, sorted

	// The fields below were added at feature level 5.
	Programs []string // names of the programs that tasks may run on the node, sorted
	Slots    int      // concurrent task runs, derived from the number of cores
}

// Removed records a removed node, whose ID can never join again.
type Removed struct {
	Meta
	ID   peer.ID
	Name string
	At   Stamp
}

// Node returns a node, or nil.
func (v View) Node(id peer.ID) *Node { return get[*Node](v.txn, tableNodes, string(id)) }

// Nodes returns all members, sorted by ID.
func (v View) Nodes() []*Node { return all[*Node](v.txn, tableNodes) }

// FindNode returns the node with the given name, ID, or unique ID prefix of at least four characters, or nil.
func (v View) FindNode(s string) *Node {
	if n := v.Node(peer.ID(s)); n != nil {
		return n
	}
	raw, err := v.txn.First(tableNodes, indexName, unicode15.ToLower(s))
	if err != nil {
		panic(err)
	}
	if n, ok := raw.(*Node); ok {
		return n
	}
	var found *Node
	for _, n := range v.Nodes() {
		if len(s) >= 4 && strings.HasPrefix(string(n.ID), s) {
			if found != nil {
				return nil
			}
			found = n
		}
	}
	return found
}

// Removed reports whether the node was removed from the cluster.
func (v View) Removed(id peer.ID) bool {
	return get[*Removed](v.txn, tableRemoved, string(id)) != nil
}

// RemovedNodes returns all nodes that were removed.
func (v View) RemovedNodes() []*Removed { return all[*Removed](v.txn, tableRemoved) }

// AdmitNode adds a node that presents a join token. Its certificate is signed after the command is committed. A retry with the same
// public key succeeds again, so a lost response does no harm.
type AdmitNode struct {
	TokenID string
	Node    Node
	Wraps   []KeyWrap // the data keys, sealed for the new node
}

// KeyWrap is one data key wrapped for one node.
type KeyWrap struct {
	KeyID uint64
	Wrap  Wrap
}

func (*AdmitNode) kind() Kind { return KindAdmitNode }
func (c *AdmitNode) auditSummary() (string, string) {
	return c.Node.Name, fmt.Sprintf("id %s, address %s, join token %s", c.Node.ID, c.Node.Addr, c.TokenID)
}

func (c *AdmitNode) apply(t *tx) *Error {
	if err := checkNode(&c.Node); err != nil {
		return err
	}
	tok := get[*JoinToken](t.txn, tableJoinTokens, c.TokenID)
	known := get[*Node](t.txn, tableNodes, string(c.Node.ID))
	again := isJoinRetry(tok, known, c.Node.KeyHash)
	if err := usable(tok, c.TokenID, again, t.now); err != nil {
		return err
	}
	if get[*Removed](t.txn, tableRemoved, string(c.Node.ID)) != nil {
		return refuse(CodeRemoved, "node %s was removed from the cluster: delete its data directory and join again", c.Node.ID)
	}
	row := c.Node
	row.Meta, row.State, row.Joined = t.fresh(), peer.StateActive, t.now
	if known != nil {
		if !bytes.Equal(known.KeyHash, row.KeyHash) {
			return refuse(CodeExists, "node ID %s is taken by another key", row.ID)
		}
		row = rejoined(known, &row, t.rev)
	}
	holder := t.nodeByName(row.Name)
	replaced := holder != nil && holder.ID != row.ID
	if replaced && !unicode15.EqualFold(tok.Replace, holder.Name) {
		return refuse(CodeExists, "the name %q is taken by node %s: choose another with --name; only if that node is lost "+
			"permanently, create a join token with --replace %s",
			row.Name, holder.ID, row.Name)
	}
	if known == nil && !replaced && count(t.txn, tableNodes) >= MaxNodes {
		return refuse(CodeLimit, "the cluster has %d nodes, its limit", MaxNodes)
	}
	if replaced {
		row.Weight, row.Priority, row.Tags, row.PublicName = holder.Weight, holder.Priority, holder.Tags, holder.PublicName
		t.inheritStandby(&row, t.atRest(holder))
		t.removeNode(holder)
	} else if known == nil {
		t.inheritFormer(&row)
	}
	t.put(tableNodes, &row)
	if !again {
		t.useJoinToken(tok, row.KeyHash)
	}
	for _, w := range c.Wraps {
		t.putWrap(w.KeyID, Wrap{Node: row.ID, Sealed: w.Wrap.Sealed})
	}
	return nil
}

// rejoined returns the row for a member that joins again. It keeps the values that operators have set.
func rejoined(known, joining *Node, rev uint64) Node {
	row := *known
	row.Modified = rev
	row.Name, row.Addr, row.Door = joining.Name, joining.Addr, joining.Door
	row.SealKey, row.FeatureLevel, row.Version = joining.SealKey, joining.FeatureLevel, joining.Version
	row.Boot, row.Nonce, row.Engines = joining.Boot, joining.Nonce, joining.Engines
	return row
}

// isJoinRetry reports whether a join is a retry after a lost response, with the same node, key and token as before. The node must still
// be a member, so that a removed node cannot return with its old token and a machine cannot use the token for a second ID.
func isJoinRetry(tok *JoinToken, known *Node, keyHash []byte) bool {
	return tok != nil && known != nil && bytes.Equal(known.KeyHash, keyHash) && usedBy(tok, keyHash)
}

// usable returns an error if the join token cannot be used now. again is true if the join is a retry.
func usable(tok *JoinToken, id string, again bool, now Stamp) *Error {
	switch {
	case tok == nil:
		return refuse(CodeNotFound, "join token %s is unknown here: make a new one with: usher join-token create", id)
	case tok.Revoked != 0:
		return refuse(CodeRevoked, "join token %s was revoked: make a new one with: usher join-token create", id)
	case again:
		return nil
	case tok.Expires != 0 && now >= tok.Expires:
		return refuse(CodeExpired, "join token %s expired at %s: make a new one with: usher join-token create",
			id, tok.Expires.Time().Format("2006-01-02 15:04:05Z07:00"))
	case len(tok.UsedBy) >= tok.Uses:
		return refuse(CodeExhausted, "join token %s is used up (%d of %d): make a new one with: usher join-token create",
			id, len(tok.UsedBy), tok.Uses)
	case tok.SuspendedWith != 0:
		return refuse(CodeRevoked, "join token %s is suspended, because its creator is disabled: make a new one with: usher join-token create", id)
	}
	return nil
}

// CheckJoinToken returns the error, if any, with which AdmitNode would reject the token.
func (v View) CheckJoinToken(id string, node peer.ID, keyHash []byte, now Stamp) error {
	tok := v.JoinToken(id)
	if err := usable(tok, id, isJoinRetry(tok, v.Node(node), keyHash), now); err != nil {
		return err
	}
	return nil
}

// ReportNode updates a node's facts about itself. Its agent sends it at each start and whenever one of them changes.
type ReportNode struct {
	ID           peer.ID
	Addr         string
	Door         string
	Version      string
	FeatureLevel uint32
	Boot         uint64
	Nonce        []byte
	Engines      []string
	PublicName   string // from the node's configuration; if empty, the value set by operators is kept
}

func (*ReportNode) kind() Kind                       { return KindReportNode }
func (c *ReportNode) auditSummary() (string, string) { return string(c.ID), "address " + c.Addr }

// Sender implements NodeCommand.
func (c *ReportNode) Sender() string { return string(c.ID) }

func (c *ReportNode) apply(t *tx) *Error {
	old := get[*Node](t.txn, tableNodes, string(c.ID))
	if old == nil {
		return t.noNode(string(c.ID))
	}
	if c.Boot < old.Boot || c.Boot == old.Boot && !bytes.Equal(c.Nonce, old.Nonce) {
		return refuse(CodeConflict, "node %s reports start %d, but start %d is recorded: its data directory was rolled back",
			c.ID, c.Boot, old.Boot)
	}
	row := *old
	row.Modified = t.rev
	row.Addr, row.Door, row.Version = c.Addr, c.Door, c.Version
	row.FeatureLevel, row.Boot, row.Nonce = c.FeatureLevel, c.Boot, c.Nonce
	row.Engines = sortedUnique(c.Engines)
	if c.PublicName != "" {
		row.PublicName = c.PublicName
	}
	if err := checkNode(&row); err != nil {
		return err
	}
	// A node that gets its first engines starts to count toward the license's node limit. It goes on standby if it exceeds that.
	if row.Serves() && len(old.Engines) == 0 && t.checkNodeLimit(&row, nil) != nil {
		row.State, row.StateReason = peer.StateStandby, ReasonLicense
	}
	if slices.Contains(row.Engines, AppsEngine) && !slices.Contains(old.Engines, AppsEngine) {
		t.closeFirstAppsEngine()
	}
	t.put(tableNodes, &row)
	return nil
}

// UpdateNode changes a node's operator-controlled fields. Nil fields are left unchanged.
type UpdateNode struct {
	ID         peer.ID
	If         Match
	Weight     *int
	Priority   *int
	Tags       *[]string
	PublicName *string
}

func (*UpdateNode) kind() Kind { return KindUpdateNode }
func (c *UpdateNode) auditSummary() (string, string) {
	var d []string
	if c.Weight != nil {
		d = append(d, fmt.Sprintf("weight %d", *c.Weight))
	}
	if c.Priority != nil {
		d = append(d, fmt.Sprintf("priority %d", *c.Priority))
	}
	if c.Tags != nil {
		d = append(d, "tags "+strings.Join(*c.Tags, ","))
	}
	if c.PublicName != nil {
		d = append(d, "public name "+*c.PublicName)
	}
	return string(c.ID), strings.Join(d, "; ")
}

func (c *UpdateNode) apply(t *tx) *Error {
	old := get[*Node](t.txn, tableNodes, string(c.ID))
	if old == nil {
		return t.noNode(string(c.ID))
	}
	if err := match(c.If, old.Meta, "node "+old.Name); err != nil {
		return err
	}
	row := *old
	row.Modified = t.rev
	if c.Weight != nil {
		row.Weight = *c.Weight
	}
	if c.Priority != nil {
		row.Priority = *c.Priority
	}
	if c.Tags != nil {
		row.Tags = sortedUnique(*c.Tags)
	}
	if c.PublicName != nil {
		row.PublicName = *c.PublicName
	}
	if err := checkNode(&row); err != nil {
		return err
	}
	t.put(tableNodes, &row)
	return nil
}

// SetNodeState makes a node active, draining or standby.
type SetNodeState struct {
	ID     peer.ID
	If     Match
	State  peer.State
	Until  Stamp // a drain's deadline
	Reason string
}

func (*SetNodeState) kind() Kind                       { return KindSetNodeState }
func (c *SetNodeState) auditSummary() (string, string) { return string(c.ID), string(c.State) }

func (c *SetNodeState) apply(t *tx) *Error {
	if !c.State.Valid() {
		return refuse(CodeInvalid, "node state %q: use active, draining or standby", clip(string(c.State), 32))
	}
	if len(c.Reason) > 4*MaxNameBytes {
		return refuse(CodeInvalid, "reason: at most %d bytes", 4*MaxNameBytes)
	}
	if t.actor.Audited() && (c.Reason == ReasonLicense || c.Reason == ReasonReplaced || c.Reason == ReasonDrained) {
		return refuse(CodeInvalid, "the reason %q is reserved for automatic state changes; use a different text", c.Reason)
	}
	old := get[*Node](t.txn, tableNodes, string(c.ID))
	if old == nil {
		return t.noNode(string(c.ID))
	}
	if err := match(c.If, old.Meta, "node "+old.Name); err != nil {
		return err
	}
	if c.State == peer.StateActive && old.State != peer.StateActive {
		if err := t.checkNodeLimit(old, nil); err != nil {
			return err
		}
	}
	row := *old
	row.Modified, row.State, row.StateUntil, row.StateReason = t.rev, c.State, c.Until, c.Reason
	t.put(tableNodes, &row)
	t.endDrain(c.ID)
	return nil
}

// RemoveNode removes a node from the cluster permanently.
type RemoveNode struct{ ID peer.ID }

func (*RemoveNode) kind() Kind                       { return KindRemoveNode }
func (c *RemoveNode) auditSummary() (string, string) { return string(c.ID), "" }

func (c *RemoveNode) apply(t *tx) *Error {
	old := get[*Node](t.txn, tableNodes, string(c.ID))
	if old == nil {
		return t.noNode(string(c.ID))
	}
	if count(t.txn, tableNodes) == 1 {
		return refuse(CodeState, "node %s is the last one of the cluster", old.Name)
	}
	t.removeNode(old)
	return nil
}

func (t *tx) noNode(id string) *Error {
	if get[*Removed](t.txn, tableRemoved, id) != nil {
		return refuse(CodeRemoved, "node %s was removed from the cluster", clip(id, 32))
	}
	return refuse(CodeNotFound, "there is no node %s", clip(id, 32))
}

// removeNode deletes the row, remembers the identity as removed and drops its
// copies of the data keys.
func (t *tx) removeNode(n *Node) {
	t.del(tableNodes, n)
	t.endDrain(n.ID)
	t.dropEngines(n.ID)
	t.dropReplicas(n.ID)
	for _, i := range viewOf(t.txn).InterruptionsOn(n.ID) {
		t.del(tableInterruptions, i)
	}
	if c := get[*Credential](t.txn, tableCredentials, string(n.ID)); c != nil {
		t.del(tableCredentials, c)
	}
	t.put(tableRemoved, &Removed{Meta: t.fresh(), ID: n.ID, Name: n.Name, At: t.now})
	for _, k := range all[*DataKey](t.txn, tableDataKeys) {
		row := *k
		row.Modified = t.rev
		row.Wraps = slices.DeleteFunc(slices.Clone(k.Wraps), func(w Wrap) bool { return w.Node == n.ID })
		t.put(tableDataKeys, &row)
	}
}

func checkNode(n *Node) *Error {
	if !n.ID.Valid() {
		return refuse(CodeInvalid, "node ID %q is malformed", clip(string(n.ID), 32))
	}
	if err := checkName("node name", n.Name); err != nil {
		return err
	}
	if n.Class != peer.ClassServer && n.Class != peer.ClassEdge {
		return refuse(CodeInvalid, "node class %q is unknown", clip(string(n.Class), 32))
	}
	if n.Weight < 1 || n.Weight > 1000 {
		return refuse(CodeInvalid, "weight %d: use 1 to 1000 (100 is normal)", n.Weight)
	}
	if n.Priority < 0 || n.Priority > 1000 {
		return refuse(CodeInvalid, "priority %d: use 0 to 1000 (lower is promoted first)", n.Priority)
	}
	if len(n.Tags) > 32 || len(n.Engines) > MaxEngines {
		return refuse(CodeInvalid, "node %s: at most 32 tags and 16 engines", n.Name)
	}
	for _, s := range slices.Concat(n.Tags, n.Engines) {
		if !peer.ValidName(s) {
			return refuse(CodeInvalid, "%q cannot be a tag or an engine's name: use a-z, 0-9, '-' and '.'", clip(s, 64))
		}
	}
	for _, s := range []string{n.Addr, n.Door, n.PublicName, n.Version} {
		if len(s) > 2*MaxNameBytes {
			return refuse(CodeInvalid, "node %s: an address or name is over %d bytes", n.Name, 2*MaxNameBytes)
		}
	}
	return nil
}

// OfferWork records how many tasks a node can run at once, and which programs it offers.
type OfferWork struct {
	ID       peer.ID
	Slots    int      // concurrent runs, derived from the number of cores
	Programs []string // names of the programs that the node's configuration allows tasks to run
}

// Limits on OfferWork.
const (
	MaxSlots    = 1024
	MaxPrograms = 256
)

func (*OfferWork) kind() Kind { return KindOfferWork }

func (c *OfferWork) auditSummary() (string, string) { return string(c.ID), "" }

// Sender implements NodeCommand.
func (c *OfferWork) Sender() string { return string(c.ID) }

func (c *OfferWork) apply(t *tx) *Error {
	old := get[*Node](t.txn, tableNodes, string(c.ID))
	if old == nil {
		return t.noNode(string(c.ID))
	}
	if c.Slots < 1 || c.Slots > MaxSlots {
		return refuse(CodeInvalid, "node %s: %d runs at a time: use 1 to %d", c.ID, c.Slots, MaxSlots)
	}
	if len(c.Programs) > MaxPrograms || slices.ContainsFunc(c.Programs, func(s string) bool { return !peer.ValidName(s) }) {
		return refuse(CodeInvalid, "node %s: it offers more than %d programs, or one with an invalid name", c.ID, MaxPrograms)
	}
	row := *old
	row.Modified, row.Slots, row.Programs = t.rev, c.Slots, sortedUnique(c.Programs)
	t.put(tableNodes, &row)
	return nil
}
