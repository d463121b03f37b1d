// Package peer defines the types that the agent's packages share to describe a node: its identity, engines, state and load.
//
// It contains only data types and pure functions, and does no I/O. All values are safe to copy. Slices inside a value are never
// modified after the value has been published.
package peer

import (
	"encoding/base32"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"
)

// ID permanently identifies a node. It has 16 lowercase base32 characters (80 random bits). It also serves as the node's
// raft.ServerID and raft.ServerAddress, and as a DNS label in its certificate.
type ID string

const idLen = 16

var idEncoding = base32.NewEncoding("abcdefghijklmnopqrstuvwxyz234567").WithPadding(base32.NoPadding)

// NewID generates an ID from r, which must be a cryptographically secure source.
func NewID(r io.Reader) (ID, error) {
	var b [10]byte
	if _, err := io.ReadFull(r, b[:]); err != nil {
		return "", fmt.Errorf("generate node ID: %w", err)
	}
	return ID(idEncoding.EncodeToString(b[:])), nil
}

// Valid reports whether id has the form that NewID generates: 16 lowercase base32 characters.
func (id ID) Valid() bool {
	if len(id) != idLen {
		return false
	}
	for _, c := range []byte(id) {
		if (c < 'a' || c > 'z') && (c < '2' || c > '7') {
			return false
		}
	}
	return true
}

// Short returns the first eight characters, for display in tables and logs.
func (id ID) Short() string {
	if len(id) > 8 {
		return string(id[:8])
	}
	return string(id)
}

// EngineID identifies an engine as "NODE-ID/NAME". Sessions, load and placement are tracked per engine, not per node.
type EngineID string

// MakeEngineID returns the ID of the named engine on a node.
func MakeEngineID(node ID, name string) EngineID { return EngineID(string(node) + "/" + name) }

// Node returns the node that the engine belongs to.
func (e EngineID) Node() ID {
	node, _, _ := strings.Cut(string(e), "/")
	return ID(node)
}

// Name returns the engine's name on its node.
func (e EngineID) Name() string {
	_, name, _ := strings.Cut(string(e), "/")
	return name
}

// Valid reports whether both the node ID and the engine name are well-formed.
func (e EngineID) Valid() bool {
	node, name, ok := strings.Cut(string(e), "/")
	return ok && ID(node).Valid() && ValidName(name)
}

// ValidName reports whether s can name an engine or a node: 1 to 63 characters of
// a-z, 0-9, '-' and '.', beginning and ending with a letter or digit (RFC 1123).
func ValidName(s string) bool {
	if len(s) == 0 || len(s) > 63 {
		return false
	}
	for i := range len(s) {
		c := s[i]
		alnum := 'a' <= c && c <= 'z' || '0' <= c && c <= '9'
		if !alnum && (i == 0 || i == len(s)-1 || c != '-' && c != '.') {
			return false
		}
	}
	return true
}

// NamesAfter returns candidate names for an unnamed object, such as a rule. The first is derived from pattern, or is otherwise if
// pattern has no usable characters. The rest add a numeric suffix.
func NamesAfter(pattern, otherwise string) []string {
	const most = 100
	base := strings.Map(func(r rune) rune {
		switch {
		case r >= 'A' && r <= 'Z':
			return r + 'a' - 'A'
		case r >= 'a' && r <= 'z', r >= '0' && r <= '9', r == '.':
			return r
		}
		return '-'
	}, pattern)
	if len(base) > 40 {
		base = base[:40]
	}
	if base = strings.Trim(base, "-."); base == "" {
		base = otherwise
	}
	names := []string{base}
	for i := 2; i <= most; i++ {
		names = append(names, fmt.Sprint(base, "-", i))
	}
	return names
}

// DefaultWeight is the weight of a new node, which determines its relative share of sessions.
const DefaultWeight = 100

// Class says what a node may do in the cluster.
type Class string

// A node of class "server" stores the Raft log and may become a voter. Class "edge" is reserved for nodes that run only a door.
const (
	ClassServer Class = "server"
	ClassEdge   Class = "edge"
)

// State is a node's administrative state, which operators set and Raft replicates.
type State string

// The administrative states.
const (
	StateActive   State = "active"   // takes sessions
	StateDraining State = "draining" // keeps its sessions, takes no new ones
	StateStandby  State = "standby"  // takes none until promoted
)

// Valid reports whether s is one of the states above.
func (s State) Valid() bool {
	return s == StateActive || s == StateDraining || s == StateStandby
}

// Status is a node's liveness according to gossip. It is only a hint and is not authoritative.
type Status string

// A node is alive, suspected of having failed, failed, gone after an orderly leave, or not yet seen.
const (
	StatusAlive   Status = "alive"
	StatusSuspect Status = "suspect" // missed a probe; takes no new sessions, keeps its old ones
	StatusFailed  Status = "failed"
	StatusLeft    Status = "left"
	StatusUnknown Status = "unknown" // a member that gossip has not seen since this agent started
)

// Running reports whether a node may still be at work. A suspect one may only be overloaded.
func (s Status) Running() bool { return s == StatusAlive || s == StatusSuspect }

// Health is an engine's health as determined by its local agent.
type Health string

// Only a healthy engine gets new sessions.
const (
	Healthy   Health = "healthy"
	Unhealthy Health = "unhealthy" // failing probes: no new sessions, old ones stay
	Dead      Health = "dead"      // refuses connections: sessions move after engine.fail_after
)

// Peer is one node as gossip sees it now.
type Peer struct {
	ID      ID
	Boot    uint64 // counts the starts of this node; the highest wins
	Name    string
	Addr    string // host:port of the cluster port, as gossiped
	Version string // of the usher binary
	API     string // host:port at which its admin API listens; "" if it has none
	Class   Class
	Status  Status
	Since   time.Time // when Status last changed, by our clock
	Load    Load      // the last report; zero when there has been none
}

// Load is one report of a node about itself. Reports travel by gossip and are
// therefore stale by a second or more when they are read.
type Load struct {
	Seq           uint64    // grows with each report of one boot
	Received      time.Time // by the local clock; not transmitted
	CPUPermille   int       // of all cores, 0 to 1000
	MemFreeBytes  uint64
	MemTotalBytes uint64
	Engines       []EngineLoad // sorted by Name
	Refuses       string       // why the node's door rejects new users; empty if it accepts them
	Causes        Causes       // the causes that Refuses describes
	Minute        Minute       // zero if there was no activity or the node runs an older version

	// CertificateEnds is the expiry of a door certificate that expires soon or has expired. Otherwise it is zero.
	CertificateEnds time.Time
	// Unreachable lists the nodes to which this node cannot replicate, if it is the leader. On other nodes, it lists the leader if
	// the node cannot connect to it. Voters come first, and there are at most MaxUnreachable entries.
	Unreachable []ID
	// BrokenLinks lists the running voters to which this voter cannot connect, at most MaxUnreachable.
	BrokenLinks []ID
	// Edges lists the edges to which the node's door is connected.
	Edges []EdgeID
	// DoorDown means that the status page of the node's door returns 503. Nodes below feature level 11 never set it.
	DoorDown bool
	// DiskHangs means that a write to the node's Raft log has been blocked for over a second. Nodes below feature level 15 never set it.
	DiskHangs bool
}

// RefusesStopping is the value of Load.Refuses while the node shuts down. Nodes of different versions compare it, so it must
// not change.
const RefusesStopping = "the door is stopping"

// MaxUnreachable is the maximum length of Load.Unreachable.
const MaxUnreachable = 16

// Unreachable returns the nodes that live peers report in Load.Unreachable. Gossip's own status is not enough, because a node that
// can dial out but accepts no connections keeps refuting its failure.
func Unreachable(peers []Peer) []ID {
	var out []ID
	for i := range peers {
		if p := &peers[i]; p.Status == StatusAlive || p.Status == StatusSuspect {
			out = append(out, p.Load.Unreachable...)
		}
	}
	return out
}

// Minute holds a node's statistics for the last complete minute.
type Minute struct {
	Requests   int           // user requests served by the node's door
	Failures   int           // requests that got a status of 500 or higher, were broken off, or were given up after a long wait
	Users      int           // distinct users with sessions on the node's engines
	Half, Most time.Duration // 50th and 95th percentiles of the response time
}

// EngineLoad is the part of a load report about one engine.
type EngineLoad struct {
	Name      string
	Health    Health
	Busy      bool     // if Unhealthy: the engine accepts connections but does not respond in time
	Sessions  int      // current sessions, as counted by the engine's node
	InFlight  int      // requests in progress
	Permille  int      // load reported by the engine, 0 to 1000; -1 if it reports none
	Documents []string // held in memory, sorted; at most MaxDocuments
	Usage     Usage
	// ListHash identifies the engine's list of all its documents, which is too long for gossip. It is 0 if the engine has no list.
	ListHash uint64
	NoReload bool // its node lacks the credentials for reloads
	// FromCluster means that an application defines the engine by URL, and not the node's configuration.
	FromCluster bool
	// Builtin means that the engine runs inside the agent, and so stops with it. Nodes below feature level 12 never set it.
	Builtin bool
	// Traced counts the open sessions of a shared engine that the node knows of, including those of other nodes and of stopped agents.
	Traced int
	// CertificateEnds is the expiry of the engine's certificate, in Unix seconds, if that is soon or has passed. Otherwise it is 0.
	CertificateEnds int64
	// Tripped means that the node's circuit breaker for the engine is not closed. Health stays Healthy while a request may try the engine.
	Tripped bool
	// Outcomes covers the requests that this node has passed to the engine, and Sockets the WebSockets.
	Outcomes, Sockets Outcomes
	// Address is the engine's host and port, for warnings. It is set only while the engine is not healthy or has failures.
	Address string
}

// Shown returns the health that people see. Probes may still pass while the engine's circuit breaker has tripped.
func (h Health) Shown(tripped bool) Health {
	if tripped && h == Healthy {
		return Unhealthy
	}
	return h
}

// MaxDocuments limits the documents listed per engine in a report, to keep gossip messages small.
const MaxDocuments = 32

// Engine returns the part of the report about the named engine.
func (l Load) Engine(name string) (EngineLoad, bool) {
	i, ok := slices.BinarySearchFunc(l.Engines, name, func(e EngineLoad, n string) int {
		return strings.Compare(e.Name, n)
	})
	if !ok {
		return EngineLoad{}, false
	}
	return l.Engines[i], true
}
