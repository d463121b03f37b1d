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
)

// proxySetup is the configuration that a workload needs. Workloads with equal setups run one after another against the same process. Those
// that measure memory get a new process.
type proxySetup struct {
	TLS    bool
	Agents int    // number of usher agents
	Files  bool   // the proxy serves the responses from files itself
	Own    string // if set, only workloads with the same value share the process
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
	ours  bool // the workload uses several agents; see proxiesFor
}

const (
	kib = 1 << 10
	mib = 1 << 20

	messageBytes = 100 // of a WebSocket message
	memorySetup  = "memory"
	linearGroup  = "linear"
	filesGroup   = "files"
	fewName      = "linear-64"
	manyName     = "linear-4000"
	quietName    = "linear-4000-quiet" // many connections, but few active at a time
	getName      = "get-1k"
	forwardName  = "forwarded"

	documentPath = "/doc/sales" // path prefix that is used when grants are enabled
	userPath     = "/user"
	userField    = "x-forwarded-user" // the header that gives the engine the user's name
)

// works lists the workloads in the order in which they are measured and reported.
var works = [...]work{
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
	{name: forwardName, kind: requests, path: "/bytes/1024", size: kib, setup: proxySetup{Agents: 2}, ours: true},
	{name: "file-1k", group: filesGroup, kind: requests, path: "/1k.bin", size: kib, setup: files},
	{name: "file-10m", group: filesGroup, kind: requests, path: "/10m.bin", size: 10 * mib, setup: files},
}

// Setups that several workloads share.
var (
	plain  = proxySetup{Agents: 1}
	secret = proxySetup{TLS: true, Agents: 1}
	linear = proxySetup{Agents: 1, Own: "linear"}
	files  = proxySetup{Agents: 1, Files: true}
)

// memory reports whether the workload measures memory instead of CPU time.
func (w work) memory() bool { return w.kind == idle }

// chooseWorks returns the named workloads in their standard order, or all if names is empty. That leaves out files for a pair of ushers,
// because an older one cannot serve them.
func chooseWorks(names []string, isPair bool) ([]work, error) {
	if len(names) == 0 {
		return slices.DeleteFunc(slices.Clone(works[:]), func(w work) bool { return isPair && w.setup.Files }), nil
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
