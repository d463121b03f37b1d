package fsm

import (
	"crypto/sha256"
	"slices"

	"github.com/ushercluster/usher/fsm/peer"
)

// Authority is the singleton row that tracks the replacement of the cluster's CA. The first replacement creates it.
type Authority struct {
	Meta
	Phase CAPhase
	Since Stamp
	By    string // the actor that wrote the row
}

// CAPhase is a step of replacing the CA.
type CAPhase string

// The phases of a CA replacement. In all but the first and the last, nodes may trust both the old and the new CA.
const (
	CAAsked  CAPhase = "asked"  // a replacement was requested
	CATrust  CAPhase = "trust"  // nodes start trusting the new CA; the old one still signs
	CAIssue  CAPhase = "issue"  // the new CA signs, and issues a certificate to every node
	CARetire CAPhase = "retire" // nodes stop trusting the old CA
	CADone   CAPhase = "done"
)

// Credential describes a node's certificate and trusted CAs, as reported by the node.
type Credential struct {
	Meta
	ID     peer.ID
	Issuer []byte   // SHA-256 of the CA certificate that signed the node's certificate
	Trusts [][]byte // SHA-256 of CA certificates
	From   Stamp    // start of the certificate's validity
	Until  Stamp    // end of the certificate's validity
}

// Authority returns the progress of the latest CA replacement, or nil if there has been none.
func (v View) Authority() *Authority {
	return get[*Authority](v.txn, tableAuthority, tableAuthority)
}

// Credential returns the certificate details that a node last reported, or nil.
func (v View) Credential(id peer.ID) *Credential {
	return get[*Credential](v.txn, tableCredentials, string(id))
}

// The CA is replaced without downtime. ReplaceCA requests the replacement. The leader then advances through the phases with
// PutAuthority, each time after all nodes have reported with ReportCredential that they are ready:
//
//	asked ---> trust -----------> issue ------------> retire ---------> done
//	           roots: old, new    roots: new, old     roots: new
//	           nodes trust both   nodes renew their   nodes trust
//	                              certificates        only the new CA

// MaxRoots is the maximum number of CAs trusted at the same time.
const MaxRoots = 2

// revokeJoinTokens revokes all join tokens. Only the joiner checks the CA that a token names, so a token that has leaked
// would otherwise still admit a node. Expired and used-up ones are included, because they allow a join to be repeated.
func (t *tx) revokeJoinTokens() {
	if levelIn(t.txn) < levelRotation {
		return
	}
	for _, old := range all[*JoinToken](t.txn, tableJoinTokens) {
		if old.Revoked == 0 {
			row := *old
			row.Modified, row.Revoked = t.rev, t.now
			t.put(tableJoinTokens, &row)
		}
	}
}

// ReplaceCA starts the replacement of the cluster's CA.
type ReplaceCA struct{}

func (*ReplaceCA) kind() Kind                     { return KindReplaceCA }
func (*ReplaceCA) auditSummary() (string, string) { return "ca", "" }

func (*ReplaceCA) apply(t *tx) *Error {
	old := get[*Authority](t.txn, tableAuthority, tableAuthority)
	var m Meta
	if old != nil {
		if old.Phase != CADone {
			return refuse(CodeState, "the CA is being replaced already, since %s", old.Since.Time().Format("2006-01-02T15:04:05Z07:00"))
		}
		m = old.Meta
	}
	t.put(tableAuthority, &Authority{Meta: t.changed(m), Phase: CAAsked, Since: t.now, By: t.actor.String()})
	t.revokeJoinTokens()
	// Stop accepting the cluster secret too, because it could be used to get new join tokens.
	if key := string(ClusterAcceptSecret); levelIn(t.txn) >= levelSecretRevoked {
		t.putSetting(get[*Setting](t.txn, tableSettings, key), key, "false")
	}
	return nil
}

// PutAuthority performs one step of a CA replacement. It sets the phase and the trusted CAs, of which the first signs certificates,
// and it stores or deletes their sealed keys.
type PutAuthority struct {
	Phase  CAPhase
	Roots  [][]byte
	Keys   []Secret // sealed CA keys to store
	Remove []string // names of secrets to delete
	If     Match    // condition on the Authority row
}

func (*PutAuthority) kind() Kind                       { return KindPutAuthority }
func (c *PutAuthority) auditSummary() (string, string) { return "ca", string(c.Phase) }

func (c *PutAuthority) apply(t *tx) *Error {
	old, cluster := get[*Authority](t.txn, tableAuthority, tableAuthority), t.cluster()
	if old == nil || cluster == nil {
		return refuse(CodeNotFound, "no CA replacement is in progress")
	}
	if err := match(c.If, old.Meta, "the CA's row"); err != nil {
		return err
	}
	if len(c.Roots) == 0 || len(c.Roots) > MaxRoots {
		return refuse(CodeInvalid, "%d CAs: use 1 to %d", len(c.Roots), MaxRoots)
	}
	for _, s := range c.Keys {
		if s.Name == "" || len(s.Sealed) == 0 || get[*DataKey](t.txn, tableDataKeys, s.KeyID) == nil {
			return refuse(CodeInvalid, "a CA's key is not sealed under a data key of the state")
		}
	}
	for _, name := range c.Remove {
		if s := get[*Secret](t.txn, tableSecrets, name); s != nil {
			t.del(tableSecrets, s)
		}
	}
	for _, s := range c.Keys {
		t.putSecret(s.Name, s.KeyID, s.Sealed)
	}
	row := *cluster
	row.Modified, row.Roots = t.rev, c.Roots
	t.put(tableCluster, &row)
	if c.Phase == CAIssue { // Revoke the join tokens created since ReplaceCA, because they name the old CA too.
		t.revokeJoinTokens()
	}
	next := *old
	next.Modified, next.Phase, next.Since = t.rev, c.Phase, t.now
	t.put(tableAuthority, &next)
	return nil
}

// ReportCredential records which certificate a node presents and which CAs it trusts.
type ReportCredential struct {
	ID     peer.ID
	Issuer []byte
	Trusts [][]byte
	From   Stamp
	Until  Stamp
}

func (*ReportCredential) kind() Kind                       { return KindReportCredential }
func (c *ReportCredential) auditSummary() (string, string) { return string(c.ID), "" }

// Sender implements NodeCommand.
func (c *ReportCredential) Sender() string { return string(c.ID) }

func (c *ReportCredential) apply(t *tx) *Error {
	if get[*Node](t.txn, tableNodes, string(c.ID)) == nil {
		return t.noNode(string(c.ID))
	}
	if len(c.Issuer) != 32 || len(c.Trusts) > 2*MaxRoots {
		return refuse(CodeInvalid, "the credential of node %s is malformed", c.ID)
	}
	for _, sum := range c.Trusts {
		if len(sum) != 32 {
			return refuse(CodeInvalid, "the credential of node %s is malformed", c.ID)
		}
	}
	var m Meta
	if old := get[*Credential](t.txn, tableCredentials, string(c.ID)); old != nil {
		m = old.Meta
	}
	t.put(tableCredentials, &Credential{Meta: t.changed(m), ID: c.ID, Issuer: c.Issuer, Trusts: c.Trusts, From: c.From, Until: c.Until})
	return nil
}

// CAWaits returns the nodes that are not ready for the next phase of a CA replacement, or nil if none is in progress. An
// unreachable node blocks the replacement until it returns or is removed.
func (v View) CAWaits() []*Node {
	row, cluster := v.Authority(), v.Cluster()
	if row == nil || cluster == nil || len(cluster.Roots) == 0 {
		return nil
	}
	var ready func(*Credential) bool
	trusts := func(c *Credential) bool { // the node trusts exactly the cluster's roots
		return len(c.Trusts) == len(cluster.Roots) && !slices.ContainsFunc(cluster.Roots, func(root []byte) bool {
			sum := sha256.Sum256(root)
			return !slices.ContainsFunc(c.Trusts, func(t []byte) bool { return string(t) == string(sum[:]) })
		})
	}
	switch row.Phase {
	case CATrust, CARetire:
		ready = trusts
	case CAIssue:
		sum := sha256.Sum256(cluster.Roots[0])
		ready = func(c *Credential) bool { return trusts(c) && string(c.Issuer) == string(sum[:]) }
	default:
		return nil
	}
	var out []*Node
	for _, n := range v.Nodes() {
		if c := v.Credential(n.ID); c == nil || !ready(c) {
			out = append(out, n)
		}
	}
	return out
}
