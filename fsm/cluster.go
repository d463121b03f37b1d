package fsm

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"

	"github.com/ushercluster/usher/fsm/peer"
)

// Cluster is the singleton row that identifies the cluster.
type Cluster struct {
	Meta
	UUID           string
	Name           string
	Roots          [][]byte // DER of the trusted CA certificates; the first one signs
	RecoveryPublic []byte   // public half of the recovery key
	FeatureLevel   uint32   // commands that require a higher level must not be proposed
	Born           Stamp
}

// Cluster returns the cluster's row, or nil if there is no state yet.
func (v View) Cluster() *Cluster { return get[*Cluster](v.txn, tableCluster, "cluster") }

// InitCluster is the first command of a cluster. It stores the cluster's identity, first node, first tokens and sealed secrets.
type InitCluster struct {
	UUID           string
	Name           string
	Root           []byte // DER of the CA certificate
	RecoveryPublic []byte
	Node           Node
	JoinToken      JoinToken
	Token          Token
	DataKey        DataKey
	Secrets        []Secret
}

func (*InitCluster) kind() Kind                       { return KindInitCluster }
func (c *InitCluster) auditSummary() (string, string) { return c.Name, "uuid " + c.UUID }

func (c *InitCluster) apply(t *tx) *Error {
	if t.cluster() != nil {
		return refuse(CodeExists, "the cluster already exists")
	}
	if err := checkNode(&c.Node); err != nil {
		return err
	}
	t.put(tableCluster, &Cluster{
		Meta: t.fresh(), UUID: c.UUID, Name: c.Name, Roots: [][]byte{c.Root},
		RecoveryPublic: c.RecoveryPublic, FeatureLevel: max(1, c.Node.FeatureLevel), Born: t.now,
	})
	n := c.Node
	n.Meta, n.State, n.Joined = t.fresh(), peer.StateActive, t.now
	t.put(tableNodes, &n)
	jt := c.JoinToken
	jt.Meta, jt.Born = t.fresh(), t.now
	t.put(tableJoinTokens, &jt)
	tok := c.Token
	tok.Meta, tok.Born = t.fresh(), t.now
	t.put(tableTokens, &tok)
	dk := c.DataKey
	dk.Meta = t.fresh()
	t.put(tableDataKeys, &dk)
	for _, s := range c.Secrets {
		s.Meta, s.At = t.fresh(), t.now
		t.put(tableSecrets, &s)
	}
	return nil
}

// RenameCluster changes the cluster's name but not its UUID.
type RenameCluster struct{ Name string }

func (*RenameCluster) kind() Kind                       { return KindRenameCluster }
func (c *RenameCluster) auditSummary() (string, string) { return "cluster", "name " + c.Name }

func (c *RenameCluster) apply(t *tx) *Error {
	if err := checkName("cluster name", c.Name); err != nil {
		return err
	}
	old := t.cluster()
	if old == nil {
		return refuse(CodeNotFound, "there is no cluster yet")
	}
	row := *old
	row.Name, row.Modified = c.Name, t.rev
	t.put(tableCluster, &row)
	return nil
}

const recoveryPublicSize = 32

// RecoveryKeyID returns the ID of the recovery key with the given public half. It is not a secret.
func RecoveryKeyID(public []byte) string {
	sum := sha256.Sum256(public)
	return hex.EncodeToString(sum[:8])
}

// ReplaceRecoveryKey sets the key to which later snapshots are encrypted.
type ReplaceRecoveryKey struct {
	Public   []byte
	Replaces string // ID of the current key, so that a delayed request cannot undo a later one
}

func (*ReplaceRecoveryKey) kind() Kind { return KindReplaceRecoveryKey }
func (c *ReplaceRecoveryKey) auditSummary() (string, string) {
	return "recovery key", "from " + clip(c.Replaces, 16) + " to " + RecoveryKeyID(c.Public)
}

func (c *ReplaceRecoveryKey) apply(t *tx) *Error {
	old := t.cluster()
	switch {
	case old == nil:
		return refuse(CodeNotFound, "there is no cluster yet")
	case len(c.Public) != recoveryPublicSize:
		return refuse(CodeInvalid, "the public half of a recovery key has %d bytes, not %d", recoveryPublicSize, len(c.Public))
	case c.Replaces != RecoveryKeyID(old.RecoveryPublic):
		return refuse(CodeConflict, "the current recovery key is %s, not %q", RecoveryKeyID(old.RecoveryPublic), clip(c.Replaces, 16))
	}
	row := *old
	row.RecoveryPublic, row.Modified = c.Public, t.rev
	t.put(tableCluster, &row)
	return nil
}

// RaiseFeatureLevel enables the commands and behavior of a newer feature level, once every node supports it.
type RaiseFeatureLevel struct{ To uint32 }

func (*RaiseFeatureLevel) kind() Kind { return KindRaiseFeatureLevel }
func (c *RaiseFeatureLevel) auditSummary() (string, string) {
	return "cluster", fmt.Sprintf("to %d", c.To)
}

func (c *RaiseFeatureLevel) apply(t *tx) *Error {
	old := t.cluster()
	if old == nil {
		return refuse(CodeNotFound, "there is no cluster yet")
	}
	if c.To <= old.FeatureLevel {
		return refuse(CodeConflict, "the feature level is %d already", old.FeatureLevel)
	}
	for n := range each[*Node](t.txn, tableNodes) {
		if n.Class == peer.ClassServer && n.FeatureLevel < c.To {
			return refuse(CodeFeature, "node %s knows feature level %d only: upgrade it first", n.Name, n.FeatureLevel)
		}
	}
	t.migrate(c.To)
	return nil
}

// migrate raises the cluster to a higher feature level, and converts the rows that the levels in between store differently. Both an
// upgrade and a restore call it, so every such conversion belongs here.
func (t *tx) migrate(to uint32) {
	row := *t.cluster()
	from := row.FeatureLevel
	row.FeatureLevel, row.Modified = to, t.rev
	t.put(tableCluster, &row)

	if from < LevelAffinity && to >= LevelAffinity {
		addAffinities(t)
	}
	if from < LevelFailures && to >= LevelFailures {
		t.storeFailures()
	}
	if from < LevelRunOnce && to >= LevelRunOnce {
		t.runProgramsOnce()
	}
	if from < levelOrder && to >= levelOrder {
		t.disturbIfFailed(t.taskNames()...)
	}
}
