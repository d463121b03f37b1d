//go:build linux

package door

import (
	"fmt"
	"slices"

	"github.com/ushercluster/usher/scripts/kit/report"
)

// kind is the type of traffic in a workload.
type kind string

const (
	requests    kind = "requests"    // sequential requests on keep-alive connections
	connections kind = "connections" // a new connection for each request
	messages    kind = "messages"    // echoed over WebSockets
	idle        kind = "idle"        // idle WebSockets
	overH2      kind = "http2"       // requests, one after the other on each connection
	day         kind = "day"         // see day.go
)

// users says how the users of a workload differ from those who all keep their sessions.
type users string

const (
	oneHasReturned users = "returned" // another one has just come back after the end of a session
	newUsers       users = "new"      // every request opens a session
)

// proxySetup is the configuration that a workload needs. Workloads with equal setups run one after another against the same process. Those
// that measure memory get a new process.
type proxySetup struct {
	TLS      bool
	Agents   int  // number of usher agents
	Files    bool // the proxy serves the responses from files itself
	Log      bool // every request is logged
	Compress bool
	SignIn   bool   // usher's users sign in, and need a grant
	Own      string // if set, only workloads with the same value share the process
}

// work is one workload: a kind of traffic, its sizes, and the proxy setup that it needs.
type work struct {
	name  string
	group string // optional name that selects several workloads at once
	kind  kind
	path  string
	body  int // bytes of the request's body
	size  int // bytes of the response's body
	setup proxySetup
	many  int  // overrides the number of connections from the command line
	few   bool // only a few of the connections have a request in flight
	users users
	// mayCost, if set, is the goal as a multiple of the plain workload, which is then measured in turns with this one.
	mayCost float64
}

const (
	kib = 1 << 10
	mib = 1 << 20

	messageBytes = 100 // of a WebSocket message
	memorySetup  = "memory"
	linearGroup  = "linear"
	filesGroup   = "files"
	costsGroup   = "costs"
	dayName      = "day"
	fewName      = "linear-64"
	manyName     = "linear-4000"
	quietName    = "linear-4000-quiet" // many connections, but few active at a time
	getName      = "get-1k"

	documentPath = "/doc/sales" // path prefix that is used when grants are enabled
	userPath     = "/user"
	userField    = "x-forwarded-user" // the header that gives the engine the user's name
)

// works lists the workloads in the order in which they are measured and reported.
var works = [...]work{
	{name: dayName, kind: day, setup: proxySetup{TLS: true, Agents: 1, Log: true, Compress: true, SignIn: true}},
	{name: getName, kind: requests, path: "/bytes/1024", size: kib, setup: plain},
	{name: "get-64k", kind: requests, path: "/bytes/65536", size: 64 * kib, setup: plain},
	{name: "get-10m", kind: requests, path: "/bytes/10485760", size: 10 * mib, setup: plain},
	{name: "post-1k", kind: requests, path: "/bytes/2", body: kib, size: 2, setup: plain},
	{name: "post-1m", kind: requests, path: "/bytes/2", body: mib, size: 2, setup: plain},
	{name: "chunked", kind: requests, path: "/chunked/16384", size: 16 * kib, setup: plain},
	{name: "new-connection", kind: connections, path: "/bytes/1024", size: kib, setup: plain},
	{name: "websocket", kind: messages, path: "/echo", setup: plain},
	{name: "idle-websocket", kind: idle, path: "/echo", setup: proxySetup{Agents: 1, Own: memorySetup}},
	{name: "idle-websocket-tls", kind: idle, path: "/echo", setup: proxySetup{TLS: true, Agents: 1, Own: memorySetup}},
	{name: "tls-handshake", kind: connections, path: "/bytes/1024", size: kib, setup: secret},
	{name: "tls-keep-alive", kind: requests, path: "/bytes/1024", size: kib, setup: secret},
	{name: "http2", kind: overH2, path: "/bytes/1024", size: kib, setup: secret},
	{name: fewName, group: linearGroup, kind: requests, path: "/bytes/1024", size: kib, many: 64, setup: linear},
	{name: manyName, group: linearGroup, kind: requests, path: "/bytes/1024", size: kib, many: 4000, setup: linear},
	{name: quietName, group: linearGroup, kind: requests, path: "/bytes/1024", size: kib, many: 4000, few: true, setup: linear},
	{name: "forwarded", kind: requests, path: "/bytes/1024", size: kib, setup: proxySetup{Agents: 2}, mayCost: 2.2},
	{name: "returned", group: costsGroup, kind: requests, path: "/bytes/1024", size: kib, setup: returning, users: oneHasReturned, mayCost: 1},
	{name: "logged", group: costsGroup, kind: requests, path: "/bytes/1024", size: kib, setup: logged, mayCost: 1.2},
	{name: "image", group: costsGroup, kind: requests, path: "/image/1024", size: kib, setup: compressed, mayCost: 1.2},
	{name: "opening", group: costsGroup, kind: requests, path: "/bytes/1024", size: kib, setup: opening, users: newUsers, mayCost: 5},
	{name: "file-1k", group: filesGroup, kind: requests, path: "/1k.bin", size: kib, setup: smallFiles, mayCost: 2},
	{name: "file-10m", group: filesGroup, kind: requests, path: "/10m.bin", size: 10 * mib, setup: files},
}

// Setups that several workloads share.
var (
	plain  = proxySetup{Agents: 1}
	secret = proxySetup{TLS: true, Agents: 1}
	linear = proxySetup{Agents: 1, Own: "linear"}
	files  = proxySetup{Agents: 1, Files: true}
)

// Setups of the workloads that are compared with the plain one.
var (
	returning  = proxySetup{Agents: 1, Own: "returned"}
	opening    = proxySetup{Agents: 1, Own: "opening"}
	logged     = proxySetup{Agents: 1, Log: true}
	compressed = proxySetup{Agents: 1, Compress: true}
	smallFiles = proxySetup{Agents: 1, Files: true, Own: "small"}
)

// compares reports whether the workload is also measured on a peer.
func (w work) compares(peer string) bool {
	switch {
	case w.setup.Files:
		return peer == nginxName
	case w.setup.Agents > 1: // an equally long chain
		return peer == haproxyName
	case w.kind == day:
		return peer != caddyName
	}
	return w.group != costsGroup
}

// memory reports whether the workload measures memory instead of CPU time.
func (w work) memory() bool { return w.kind == idle }

// chooseWorks returns the named workloads in their standard order, or all if names is empty. For --signed-in, that leaves out
// the workloads that have their own users or files.
func chooseWorks(names []string, signedIn bool) ([]work, error) {
	if len(names) == 0 {
		hasOwn := func(w work) bool { return w.kind == day || w.users != "" || w.setup.Files }
		return slices.DeleteFunc(slices.Clone(works[:]), func(w work) bool { return signedIn && hasOwn(w) }), nil
	}
	var out []work
	for _, w := range works {
		if slices.Contains(names, w.name) || w.group != "" && slices.Contains(names, w.group) {
			out = append(out, w)
		}
	}
	for _, name := range names {
		if !slices.ContainsFunc(works[:], func(w work) bool { return w.name == name || w.group == name }) {
			return nil, fmt.Errorf("%w: unknown workload %q", report.ErrUsage, name)
		}
	}
	return out, nil
}

// groupBySetup groups workloads by proxy setup, in order of first appearance.
func groupBySetup(all []work) [][]work {
	var out [][]work
	at := map[proxySetup]int{}
	for _, w := range all {
		i, ok := at[w.setup]
		if !ok {
			i = len(out)
			at[w.setup] = i
			out = append(out, nil)
		}
		out[i] = append(out[i], w)
	}
	return out
}
