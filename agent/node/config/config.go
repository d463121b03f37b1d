package config

import (
	"net"
	"slices"
	"strings"
	"time"
)

// Config is the configuration of one agent. It may be copied, but its slices must not be modified.
type Config struct {
	DataDir string // holds the identity, Raft log and caches; created with mode 0700
	// SnapshotDir is where this node saves snapshots. If it is empty, they go to snapshots/ in the data directory.
	SnapshotDir string

	Node    Node
	Cluster Cluster
	Door    Door
	API     API

	// Engines lists the node's engines as "URL", "NAME=URL", "builtin" or "NAME=builtin". It holds only "none" if the
	// configuration says so explicitly. See HasEngines and TakesClusterEngines.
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
	Name string // see peer.ValidName; used only when the node joins, after which the cluster's record applies
}

// Cluster configures the cluster port and how the node joins.
type Cluster struct {
	Bind          string   // host:port of the cluster port
	Advertise     string   // an address, interface or CIDR network, with an optional port; see Advertise
	Join          []string // host[:port] of members
	JoinTokenFile string   // "-" is standard input
	SecretFile    string   // holds the secret with which machines join without a token; "" for none
	ExtraNetworks []string // networks that may connect in addition to those in the setting cluster.allow_networks
	Bootstrap     string   // name of the node that may create the cluster; "" for none

	// ElectionTimeout is the heartbeat, election and lease timeout. It grows on slow machines, unless FixedElection is set.
	ElectionTimeout time.Duration
	FixedElection   bool // the operator has set ElectionTimeout
}

// Values of Door.TLS and API.TLS.
const (
	TLSInternal = "internal" // a certificate signed by the cluster's CA
	TLSCluster  = "cluster"  // the certificates in the replicated state; only for the door
)

// Door configures the port for users.
type Door struct {
	Listen     string // host:port
	PublicName string // the host name that users use for this door; "" for none
	DNS        string // host:port of the DNS server that lists the doors; "" for none

	TLS      string   // TLSInternal, TLSCluster or ""
	TLSCerts []string // PEM or PFX files; if there are none and TLS is empty, the door serves plain HTTP
	TLSKeys  []string // PEM keys or PFX passwords, in the same order; empty if no PFX file has a password
	Redirect string   // host:port that redirects from HTTP to HTTPS; "" for none

	ProxyProtocol bool // accept users only through trusted proxies that send PROXY headers
}

// API configures the admin API.
type API struct {
	Listen string // host:port; "" opens no TCP listener
	Socket string // path of the Unix socket or named pipe; "" opens none
	// SocketGroup is the name or ID of the group whose members get the operator role on the socket. It may be empty.
	SocketGroup string
	TLS         string   // TLSInternal or ""
	TLSCert     string   // PEM or PFX file
	TLSKey      string   // file with the PEM key or the PFX password
	Names       []string // Host names accepted besides loopback and this node's addresses
}

// HasTLS reports whether the TCP listener uses TLS, which is required unless Listen is a loopback address.
func (a API) HasTLS() bool { return a.TLS != "" || a.TLSCert != "" }

// Engine holds the configuration that this node's engines share.
type Engine struct {
	Health     string   // "/path?query" of an HTTP probe, or "tcp"
	Probes     []string // detailed health checks that override Health; see engine.ParseProbes
	Processes  []string // processes or systemd units of engines: see engine.ParseProcesses
	Logs       []string // patterns of log files to archive; not a setting, so that the API cannot be used to read arbitrary files
	CA         string   // PEM file of CAs for engine certificates, in addition to the system's
	TLSNames   []string // names in engine certificates: see engine.ParseTLSNames
	SecretFile string   // secret for the engine API; "" sends none
	Documents  string   // directory of the built-in engine's *.csv files, or "library:NAME"
	Qlik       Qlik

	IgnoreCluster bool // do not run the engines that applications define
}

// Library configures where library replicas are stored.
type Library struct {
	Dir     string   // holds one folder per library; the default is /srv/usher if it exists, or else libraries/ in the data directory
	Folders []string // "NAME=/PATH" for libraries stored outside Dir; this node always replicates them
}

// Log configures the log.
type Log struct {
	Level  string // debug, info, warn, error
	Format string // json, console
	File   string // rotated by size; "" is standard error
}

// Stop configures the shutdown.
type Stop struct {
	Timeout time.Duration // how long requests in progress may take to finish
}

// NoEngine is the value of Engines for a node without engines, which only stores state and forwards requests.
const NoEngine = "none"

// TakesClusterEngines reports whether the node runs the engines that applications define for it.
func (c Config) TakesClusterEngines() bool {
	return !c.Engine.IgnoreCluster && !slices.Contains(c.Engines, NoEngine)
}

// HasEngines reports whether the configuration lists any engine.
func (c Config) HasEngines() bool {
	return len(c.Engines) > 0 && !(len(c.Engines) == 1 && c.Engines[0] == NoEngine)
}

// HasBuiltin reports whether one of the engines is the built-in one.
func (c Config) HasBuiltin() bool {
	return slices.ContainsFunc(c.Engines, isBuiltin)
}

// DocumentsLibrary returns the library that holds the built-in engine's documents. ok is false if they are in a plain directory.
func (c Config) DocumentsLibrary() (name string, ok bool) {
	return strings.CutPrefix(c.Engine.Documents, "library:")
}

// Default ports.
const (
	DefaultClusterPort = "14747"
	DefaultDoorPort    = "8080"
	DefaultAPIPort     = "14748"
)

// ConsoleURL returns the console's base URL for browsers on this machine, given the admin API's listen address. It returns "" if
// the API has no TCP listener.
func (c Config) ConsoleURL(listen string) string {
	host, port, err := net.SplitHostPort(listen)
	if err != nil {
		return ""
	}
	if ip := net.ParseIP(host); ip == nil || ip.IsUnspecified() {
		host = "127.0.0.1"
	}
	if !c.API.HasTLS() {
		return "http://" + net.JoinHostPort(host, port)
	}
	if len(c.API.Names) > 0 && c.API.TLSCert != "" { // a certificate file is more likely to cover a name than an address
		host = c.API.Names[0]
	}
	return "https://" + net.JoinHostPort(host, port)
}
