package doctor

import (
	"io/fs"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/engine"
	"github.com/ushercluster/usher/fsm/peer"
)

// Facts holds everything collected about a node. A nil field was not collected. If a field's Err is set, it explains why the rest
// of that field is incomplete.
type Facts struct {
	Now time.Time
	// Offline explains why the agent could not be queried. It is empty if the agent collected these facts itself.
	Offline string

	Dir      *Dir
	Identity *Identity
	// Certificates lists the configured certificate files. If it is empty, the report does not mention them.
	Certificates []Certificate
	Ports        []Port
	Address      *Address
	Names        []Name

	Disk   *Disk
	Sync   *Sync
	Files  *Files
	Memory *Memory

	Raft  *Raft
	Sites *Sites // nil if no node has a site tag
	Peers []Peer // the other nodes
	// Stalling names the nodes, including this one, that are running but stall repeatedly.
	Stalling   []string
	SelfStalls bool // this node is among them
	// WrongClocks lists the voters whose clocks deviate from the cluster's time.
	WrongClocks []Clock
	Versions    []Version // one for each node
	Engines     []Engine
	Edges       []Edge
	Libraries   []Library // the replicas on this node

	MissingZones []string // time zones that tasks give to this node's programs, and that the machine lacks

	CrashesShowSecrets bool // the cluster has secrets, and the kernel hands crashes to a socket

	WithoutBackup []string // names of the libraries that no node backs up

	License *License // nil if no license is applied or required
	Users   []Advice // warnings about the settings that identify users
}

// Config is a configuration file.
type Config struct {
	Path string // empty if no file was specified and the default file does not exist
	Err  error  // why the file is invalid or unreadable
}

// Dir describes the data directory. File modes are checked only on systems that use them.
type Dir struct {
	Path  string
	Err   error
	Mode  fs.FileMode
	Loose []File // secret files, or the directory itself, that other users can access
	// HasACL reports that access control lists were checked instead of modes. Readers lists the additional accounts in them.
	HasACL  bool
	Readers []Reader
	// Foreign lists the files that do not belong to Owner, the user who owns the directory.
	Foreign []string
	Owner   string
	// Unfinished reports that usher recover was interrupted just before it finished.
	Unfinished bool
	// Holder is the process ID in the directory's lock file, or 0 if no such process is running.
	Holder int
}

// Reader is a Windows account that can access the data directory or a secret in it.
type Reader struct {
	Path, Name, SID string
	Public          bool // a group of ordinary users
}

// File is a file whose mode is too permissive.
type File struct {
	Path string
	Mode fs.FileMode
}

// Identity describes the node's certificate and the CA certificates.
type Identity struct {
	Err     error
	Joining bool // there is no identity, because a join has begun and not finished
	ID      peer.ID
	Cluster string // the cluster's UUID
	Ends    time.Time
	CAEnds  time.Time // earliest expiration among the CA certificates
}

// Certificate is a certificate file that this node serves to users or operators.
type Certificate struct {
	Name string // name of the check in the report
	Path string
	Key  string // path of the key file, which is read only for the password of a PFX file
	Flag string // the flag that specifies the file
	Ends time.Time
	Err  error
}

// Port is a port of this node.
type Port struct {
	Name string // "cluster port" or "door"
	Addr string // the address that was checked
	Flag string // the flag that changes the address
	Err  error  // the dial error; nil if a process is listening
}

// Address is the address that this node advertises to other nodes.
type Address struct {
	Addr string // host:port; empty if Err is set
	Err  error  // no address could be found
	Here bool   // whether a local network interface has the address
}

// Name is a host name in the configuration, with the result of resolving it.
type Name struct {
	Key  string // the configuration key that contains the name
	Host string
	Err  error
}

// Disk is the file system of the data directory.
type Disk struct {
	Path        string
	Err         error
	Free, Total uint64 // in bytes; Free excludes space reserved for root
}

// Sync holds the measured latency of small synchronous writes.
type Sync struct {
	Path          string
	Err           error
	Median, Worst time.Duration
	Writes        int
}

// Files describes the agent's use of file descriptors.
type Files struct {
	Err   error
	Limit uint64
	Open  int // -1 if unknown
}

// Memory describes the machine's memory and how much of it the agent uses.
type Memory struct {
	Err         error
	Free, Total uint64 // in bytes; Free is available without swapping
	Own         uint64 // the agent's resident set size; 0 if unknown
}

// Raft is this node's view of the Raft cluster.
type Raft struct {
	State       string
	Central     string // name of the leader; empty if there is none
	Quorum      bool
	Voter       bool          // whether this node is a voter
	Voters      []string      // names of all voters
	Unreachable []string      // names of the unreachable voters
	LastContact time.Duration // time since the last contact with the leader; negative if there was none
	Patience    time.Duration // how long this node waits for a silent leader if heartbeats are slow; otherwise zero
	Differing   []string      // names of the nodes whose state differs from this node's
}

// Sites describes the cluster's sites.
type Sites struct {
	Own      string   // this node's site
	Tags     []string // this node's site tags
	All      []api.Site
	Warnings []api.Warning
}

// Peer holds the results of testing connections to and from another node.
type Peer struct {
	Name  string
	Addrs []string // the addresses that were dialed
	Err   error    // error from opening a new connection to the peer

	Queried  bool  // whether the peer was asked to connect back
	QueryErr error // set if the peer did not respond to that request
	BackErr  error // the peer's error from opening a new connection to this node

	Timed  bool          // whether the peer's clock was read
	Offset time.Duration // how far the peer's clock is ahead of the local one
	Within time.Duration // margin of error of Offset
}

// Clock describes a node's clock that deviates from the cluster's time.
type Clock struct {
	Name  string // node name; empty for this node
	Ahead time.Duration
}

// Version is the software version of a node.
type Version struct {
	Node    string
	Version string
	Feature uint32 // feature level, which determines the commands that the node supports
}

// Advice is a warning about a configuration that works but is not recommended.
type Advice struct {
	About string // unique name of the check, in one or two words
	Seen  string
	Next  string // what to do
}

// License describes the cluster's license.
type License struct {
	Standing string   // human-readable status
	Closed   bool     // whether new sessions are refused
	Warnings []string // each one includes what to do
}

// Engine describes one of this node's engines.
type Engine struct {
	Name, URL    string
	Health       peer.Health
	Since        time.Time
	Err          string // error from the last health probe
	ProbeCommand string // a shell command that repeats the health probe
	IsTripped    bool   // this node's circuit breaker for the engine is not closed
	IsBusy       bool   // it is unhealthy only because its probes are late
	Failure      string // how the engine fails its users, as the end of a sentence; empty if it does not

	Driver      string // the driver that reports the load; empty if none does
	Permille    int    // the load that the driver reports
	LoadErr     error  // why a driver has failed, or why a local engine cannot be measured
	DriverFails bool   // LoadErr is a failure, not a hint

	API    string // the result of a test call to the product's own API; empty if the driver makes none
	APIErr error  // why that call failed

	Isolation *engine.Isolation // nil unless the engine runs apps
}

// Library describes this node's replica of a library.
type Library struct {
	Name, Folder string
	Err          error  // error from inspecting the folder
	Problem      string // why replication has stopped; empty if it has not
	// Closed is a path that only its owner can read, or a parent directory that only its owner can traverse. It is empty if there
	// is no such path, or if no engine can be running as a different user.
	Closed         string
	Free, Total    uint64 // space on the folder's file system, in bytes
	SharesDataDisk bool   // whether the data directory is on the same file system
	Bytes          int64  // total size of the current files
	Quota          int64  // 0 means unlimited
	Past           uint64 // bytes of past versions
}

// Unit describes the systemd or Windows service. A nil *Unit means that the machine has neither service manager.
type Unit struct {
	Err      error
	Load     string // loaded, not-found, ...
	Active   string // active, failed, ...
	Result   string // result of the last run: success, exit-code, ...
	File     string // enabled, disabled, ...
	Restarts int
	Limit    uint64 // LimitNOFILE; 0 if unknown
}
