package config

import (
	"strings"
	"time"
)

// Config is the configuration of one agent. It is a plain value: copy it, do not change its slices.
type Config struct {
	DataDir string // holds identity, Raft log and caches; made with mode 0700
	// SnapshotDir is where this node saves snapshots; "" is snapshots in the data directory.
	SnapshotDir string

	Node    Node
	Cluster Cluster
	Door    Door
	API     API

	// Engines are the node's engines: "URL", "NAME=URL", "builtin", "NAME=builtin"; or only
	// "none", or nothing. See HasEngines.
	Engines []string
	Engine  Engine

	Library Library

	// Programs are the programs that tasks may run here: "NAME=/PATH ARGUMENT ...". Package scheduler/run
	// parses them.
	Programs []string

	Log  Log
	Stop Stop
}

// Node identifies this node.
type Node struct {
	Name string // see peer.ValidName; used when the node joins; later the cluster changes it
}

// Cluster configures the port between nodes, and joining.
type Cluster struct {
	Bind          string   // host:port of the cluster port
	Advertise     string   // what Advertise takes: address, interface or CIDR, with an optional port
	Join          []string // host[:port] of members
	JoinTokenFile string   // "-" is standard input

	// ElectionTimeout is Raft's heartbeat, election and lease timeout.
	ElectionTimeout time.Duration
}

// DoorTLSInternal uses a door certificate of the cluster's CA.
const DoorTLSInternal = "internal"

// Door configures the port for users.
type Door struct {
	Listen     string // host:port
	PublicName string // the host name that users use for this door; "" for none

	TLS      string   // DoorTLSInternal for a certificate of the cluster's CA, or ""
	TLSCerts []string // PEM files, the leaf first; none: no TLS, unless TLS is set
	TLSKeys  []string // PEM files, in the same order
	Redirect string   // host:port that redirects from HTTP to HTTPS; "" for none

	ProxyProtocol bool // users only come through trusted proxies that send PROXY headers
}

// API configures the admin API.
type API struct {
	Listen string // host:port; "" opens no TCP listener
	Socket string // path of the Unix socket; "" opens none
	// SocketGroup is the group whose members are operators on the socket: a name or number; ""
	// for none.
	SocketGroup string
	TLSCert     string   // PEM file, the leaf first; needed beyond loopback
	TLSKey      string   // PEM file
	Names       []string // Host names accepted besides loopback and this node's addresses
}

// Engine is what all engines of this node share.
type Engine struct {
	Health     string   // "/path?query" of an HTTP probe, or "tcp"
	Probes     []string // in place of Health, in full: see engine.ParseProbes
	Processes  []string // processes or systemd units of engines: see engine.ParseProcesses
	CA         string   // PEM file of authorities that sign the engines' certificates, beside the machine's own
	SecretFile string   // secret for the engine API; "" sends none
	Documents  string   // directory of the built-in engine's *.csv files, or "library:NAME"
}

// Library configures where copies of libraries are.
type Library struct {
	Dir     string   // has one folder for each library, by its name; "" is /srv/usher if it exists, else libraries in the data directory
	Folders []string // "NAME=/PATH" of libraries that are elsewhere, and that this node carries in any case
}

// Log configures the log, which always goes to standard error.
type Log struct {
	Level  string // debug, info, warn, error
	Format string // json, console
}

// Stop configures the shutdown.
type Stop struct {
	Timeout time.Duration // for running requests to end
}

// NoEngine is the value for a node without engines, which only stores and forwards.
const NoEngine = "none"

// HasEngines reports whether the node has any engine.
func (c Config) HasEngines() bool {
	return len(c.Engines) > 0 && !(len(c.Engines) == 1 && c.Engines[0] == NoEngine)
}

// HasBuiltin reports whether one of the engines is the built-in one.
func (c Config) HasBuiltin() bool {
	for _, e := range c.Engines {
		if isBuiltin(e) {
			return true
		}
	}
	return false
}

// DocumentsLibrary is the library whose folder has the built-in engine's documents, if it is one.
func (c Config) DocumentsLibrary() (name string, ok bool) {
	return strings.CutPrefix(c.Engine.Documents, "library:")
}

// Default ports.
const (
	DefaultClusterPort = "14747"
	DefaultDoorPort    = "8080"
	DefaultAPIPort     = "14748"
)
