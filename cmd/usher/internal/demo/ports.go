package demo

import (
	"fmt"
	"net"
	"runtime"
	"strconv"

	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
)

// nodePorts holds the ports of one agent.
type nodePorts struct{ door, api, cluster int }

func (p nodePorts) list() []int { return []int{p.door, p.api, p.cluster} }

// portsIn returns the ports that a configuration file sets. They are 0 if it cannot be read.
func portsIn(file string) nodePorts {
	layer, _ := config.ReadFile(file)
	return portsOf(layer)
}

func portsOf(layer config.Layer) nodePorts {
	cfg, _, _ := config.Merge(layer)
	port := func(address string) int {
		_, text, _ := net.SplitHostPort(address)
		n, _ := strconv.Atoi(text)
		return n
	}
	return nodePorts{door: port(cfg.Door.Listen), api: port(cfg.API.Listen), cluster: port(cfg.Cluster.Bind)}
}

// A demo allots ten ports to each node, of which the node uses up to four. The demo listens on the first node's tenth port to reserve
// the whole block.
const (
	demoBase  = 18080
	demoBlock = 100 // distance to the next default base
	demoTries = 20

	portsPerNode = 10
	portDoor     = 0
	portAPI      = 1
	portCluster  = 2
	portEngine   = 3
	portClaim    = 9
)

// claimPorts finds a free block of ports and reserves it by listening on a port that no agent uses, so that two demos that start
// together get different blocks. If the user requested a base port, only that block is tried.
func claimPorts(nodes, requested int) (base int, claim net.Listener, err error) {
	if requested != 0 {
		if requested < 1024 || requested+nodes*portsPerNode > 65535 {
			return 0, nil, command.Usage("use --port-base 1024 to 65000", "--port-base %d is out of range", requested)
		}
		claim, busy := claimBlock(nodes, requested)
		if busy != 0 {
			return 0, nil, command.Failed("choose another --port-base, or omit the flag", "port %d is in use by another program", busy)
		}
		return requested, claim, nil
	}
	for i := range demoTries {
		base := demoBase + i*demoBlock
		if claim, busy := claimBlock(nodes, base); busy == 0 {
			return base, claim, nil
		}
	}
	return 0, nil, command.Failed("choose a free block with --port-base", "no free block of ports was found from %d to %d", demoBase,
		demoBase+demoTries*demoBlock)
}

// claimBlock reserves the block at base and returns the listener that holds it. If a port is in use, it returns nil and that port.
func claimBlock(nodes, base int) (net.Listener, int) {
	claim, err := net.Listen("tcp", loopbackAddr(base+portClaim))
	if err != nil {
		return nil, base + portClaim
	}
	if busy := busyPort(nodes, base); busy != 0 {
		_ = claim.Close()
		return nil, busy
	}
	return claim, 0
}

// busyPort returns the first port of the block that is in use; 0 if all are free.
func busyPort(nodes, base int) int {
	for i := range nodes {
		for _, offset := range []int{portDoor, portAPI, portCluster, portEngine} {
			if port := base + i*portsPerNode + offset; !isPortFree(port) {
				return port
			}
		}
	}
	return 0
}

func isPortFree(port int) bool {
	ln, err := net.Listen("tcp", loopbackAddr(port))
	if err != nil {
		return false
	}
	_ = ln.Close()
	if runtime.GOOS == "linux" {
		return true
	}
	// Other systems let a listener on loopback take the traffic of a program that listens on all addresses.
	c, err := net.DialTimeout("tcp", loopbackAddr(port), demoPoll)
	if err == nil {
		_ = c.Close()
	}
	return err != nil
}

func loopbackAddr(port int) string { return net.JoinHostPort("127.0.0.1", strconv.Itoa(port)) }

func loopbackURL(port int) string { return fmt.Sprintf("http://%s", loopbackAddr(port)) }
