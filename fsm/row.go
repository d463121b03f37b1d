package fsm

import (
	"github.com/ushercluster/usher/fsm/peer"
)

// Rows are encoded as arrays in field order: fields are only ever appended.
// A row that has been stored is never changed; commands store a changed copy.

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

// Setting is a value that an operator has set; see Schema for the defaults.
type Setting struct {
	Meta
	Key   string
	Value string // canonical text
	By    string // the actor that wrote the row
	At    Stamp
}

// Node is a member of the cluster, alive or not.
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
	Priority     int // lower is promoted first
	Tags         []string
	PublicName   string // the name users may reach this door by
	SealKey      []byte // HPKE public key
	KeyHash      []byte // SHA-256 of the certificate's public key
	FeatureLevel uint32
	Version      string
	Boot         uint64 // counts starts
	Nonce        []byte // random value from that start, used to detect a rolled-back data directory
	Joined       Stamp
	Engines      []string // names, sorted

	// The fields below were added at feature level 5.
	Programs []string // names of the programs that tasks may run on the node, sorted
	Slots    int      // concurrent task runs, derived from the number of cores
}

// Drain records the state that a draining node enters when its last session ends. It requires feature level 2.
type Drain struct {
	Meta
	ID   peer.ID
	Then peer.State
}

// Removed records a removed node, whose ID can never join again.
type Removed struct {
	Meta
	ID   peer.ID
	Name string
	At   Stamp
}

// JoinToken lets machines join. The secret itself is never stored.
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
}

// Token is an API token. The secret itself is never stored.
type Token struct {
	Meta
	ID      string
	Name    string
	Hash    []byte
	Role    Role
	Expires Stamp // zero: never
	Revoked Stamp
	By      string
	Born    Stamp

	// The fields below were added at feature level 3.
	Documents []string // limits the token to documents that match these patterns (* and ?); empty for all
	Tags      []string // limits the token to nodes with these tags; empty for all
	SignedOut Stamp    // browser sign-ins made with the token before this time are invalid
	Tasks     []string // limits the token to tasks that match these patterns; empty for all (feature level 5)
}

// Scoped reports whether the token is limited to certain documents, nodes or tasks.
func (t *Token) Scoped() bool { return len(t.Documents)+len(t.Tags)+len(t.Tasks) > 0 }

// TokenUse records when an API token was last used, accurate to a few minutes.
type TokenUse struct {
	Meta
	ID   string // of the token
	At   Stamp
	From string // address
	Via  peer.ID
}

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

// DataKey is a key that encrypts secrets. It is stored wrapped (encrypted) separately for each node.
type DataKey struct {
	Meta
	ID    uint64
	Wraps []Wrap // sorted by node
}

// Wrap is a data key encrypted with one node's public key.
type Wrap struct {
	Node   peer.ID
	Sealed []byte
}

// Secret is a value sealed under a data key.
type Secret struct {
	Meta
	Name   string
	KeyID  uint64
	Sealed []byte
	At     Stamp // when the value was set; re-encrypting it with another data key does not change this
}

// Rule restricts which engines may take new sessions for certain documents, or which nodes may run certain tasks.
type Rule struct {
	Meta
	Name      string
	Resource  string // pattern of document keys or task names
	Condition string // in the syntax of package rules
	Priority  int    // the lowest number wins
	Comment   string
	By        string // the actor that wrote the row
	At        Stamp
	Action    RuleAction
}

// Acknowledgement records that an operator has seen a warning.
type Acknowledgement struct {
	Meta
	Warning string // the warning's ID
	By      string // the actor that wrote the row
	At      Stamp
	Note    string
}

// Audit is an audit log entry: one command requested by a person or by a program with a token.
type Audit struct {
	Revision uint64
	At       Stamp
	Actor    string
	Via      peer.ID
	Action   string // name of the command, such as "setting.set"
	Target   string
	Detail   string // never a secret
	Code     Code   // empty on success

	// The fields below were added at feature level 3.
	From    string   // the caller's address; empty for the local socket
	Changes []Change // the command's changes to user-visible rows
}

// Change describes, in human-readable form, one field that a command changed.
type Change struct {
	Field  string // empty if the row has only one value
	Before string // empty if there was no value
	After  string
}
