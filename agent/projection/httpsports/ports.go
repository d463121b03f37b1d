// Package httpsports manages the ports on which the door serves the applications with door.https.
package httpsports

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"slices"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/group"
	"github.com/ushercluster/usher/agent/engine/local"
	"github.com/ushercluster/usher/agent/node"
	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/agent/projection"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/transport"
	"github.com/ushercluster/usher/transport/rawio"
)

// rebindEvery is how often a port that cannot be bound is tried again.
const rebindEvery = 5 * time.Second

// portSettings name the ports of Ports, in the order of wanted.
var portSettings = [2]fsm.IntKey{fsm.DoorHTTPSPort, fsm.DoorHTTPPort}

// Config describes the door that the ports belong to.
type Config struct {
	Node            *node.Node
	Network         transport.Network
	Listen          string                 // the door's configured address
	Bound           net.Addr               // the address of the door's listener
	OwnTLS          bool                   // the node configures TLS itself
	OwnCertificates bool                   // with OwnTLS: the door does not use the shared certificates
	Covers          func(host string) bool // whether the door has a certificate for a host, or one is being ordered
}

// Status is the result of an attempt to open the ports.
type Status struct {
	Revision        uint64 // the state for which it was made
	Problems        []string
	OwnCertificates bool // see Config
}

// Ports opens and closes the ports as the replicated state changes. It is safe for concurrent use.
type Ports struct {
	node     *node.Node
	network  transport.Network
	host     string // the door's address, which the ports inherit
	doorPort int
	ownTLS   bool // the node configures TLS itself, and so opens no ports
	ownCerts bool // see Config.OwnCertificates
	status   atomic.Pointer[Status]
	unbound  atomic.Bool            // the last attempt to open the TLS port failed
	lostHost atomic.Value           // string: a sign-in host whose HTTPS was turned off while this agent ran, or ""
	covers   func(host string) bool // whether the door has a certificate for a host, or one is being ordered
}

// New returns Ports that are closed until Run is called.
func New(c Config) *Ports {
	p := &Ports{node: c.Node, network: c.Network, ownTLS: c.OwnTLS, ownCerts: c.OwnCertificates, covers: c.Covers}
	_, port, _ := net.SplitHostPort(c.Bound.String())
	p.host, _, _ = net.SplitHostPort(c.Listen)
	p.doorPort, _ = strconv.Atoi(port)
	return p
}

// Status returns the result of the latest attempt to open the ports, or nil before the first.
func (p *Ports) Status() *Status { return p.status.Load() }

// TLSPort returns the door's own port if it has TLS, and otherwise 0.
func (p *Ports) TLSPort() int {
	if p.ownTLS {
		return p.doorPort
	}
	return 0
}

// wanted returns the TLS port and the plain port that this node must open in a state. 0 means none.
func (p *Ports) wanted(v fsm.View) [2]int {
	secure, plain := v.HTTPSPorts()
	switch {
	case p.ownTLS:
		return [2]int{}
	case plain == p.doorPort: // the door's own port redirects and responds to challenges too
		return [2]int{secure, 0}
	}
	return [2]int{secure, plain}
}

// direct reports whether users depend on this door for HTTPS. They do not if a proxy may serve it, even on this machine's port 443,
// or if the door listens only on loopback, as that of a witness does.
func (p *Ports) direct(v fsm.View) bool {
	return len(fsm.DoorTrustedNetworks.In(v)) == 0 && p.host != "localhost" && !net.ParseIP(p.host).IsLoopback()
}

// Closed reports whether users need the TLS port, which this node cannot open.
func (p *Ports) Closed() bool { return p.unbound.Load() && p.direct(p.node.View()) }

// Refusal returns why users cannot reach an application or its sign-in over HTTPS at this door, or "". It judges the state instead
// of a change, because commands, the console, the cluster file and other programs can all cause this.
func (p *Ports) Refusal() string {
	v := p.node.View()
	if !p.direct(v) {
		return ""
	}
	if p.unbound.Load() {
		return fmt.Sprintf("port %d cannot be opened for HTTPS (see usher status on that node)", fsm.DoorHTTPSPort.In(v))
	}
	for _, host := range v.RedirectedHosts() {
		if !p.covers(host) {
			return "there is no certificate for " + host + ", and none is ordered (see usher cluster certificate add)"
		}
	}
	if host, _ := p.lostHost.Load().(string); host != "" {
		return "sign-in fails because HTTPS is off for " + host + " (see usher application set NAME --https)"
	}
	return ""
}

// checkSignInHost reports a sign-in host for which the doors do not serve HTTPS. served holds the hosts that had it in the previous
// state. Only for those is a failure likely, because a proxy that is not listed as trusted may always have served the others.
func (p *Ports) checkSignInHost(v fsm.View, served []string) {
	const about = "sign-in host"
	host, lost := projection.UnservedSignInHost(v), ""
	switch {
	case host == "" || p.ownTLS || !p.direct(v):
		p.node.Notices.Clear(about)
	case slices.Contains(served, host) || p.lostHost.Load() == host:
		p.node.Notices.Clear(about)
		lost = host
	case p.covers(host): // The certificate suggests that the doors served the host before this agent started.
		p.node.Notices.Keep(about, "HTTPS is off for "+host+", so users can sign in only if a proxy serves it: list that proxy in "+
			string(fsm.DoorTrustedNetworks)+", or run usher application set NAME --https", p.node.Now())
	default:
		p.node.Notices.Clear(about)
	}
	p.lostHost.Store(lost)
}

func (p *Ports) bind(ctx context.Context, port int, key fsm.IntKey) (net.Listener, error) {
	addr := net.JoinHostPort(p.host, strconv.Itoa(port))
	ln, err := p.network.Listen(ctx, "tcp", addr)
	if err != nil {
		return nil, config.ListenError(fmt.Sprintf("port %d", port), addr, "the setting "+string(key), err)
	}
	return rawio.NewListener(ln)
}

// CheckChange returns an error if a new state would open a port that this node cannot bind. Other nodes can only warn afterward. It
// also applies projection.CheckConsoleHost.
func (p *Ports) CheckChange(before, after fsm.View) error {
	if err := projection.CheckConsoleHost(before, after); err != nil {
		return err
	}
	if host := after.ConsoleHost(); host != before.ConsoleHost() && host != "" && p.ownCerts && p.direct(after) && !p.covers(host) {
		return fmt.Errorf("the door of node %s serves its own certificates (--door-cert), and none of them is for %s", p.node.Name(), host)
	}
	old, next := p.wanted(before), p.wanted(after)
	if next != old && next[0] != 0 && next[0] == next[1] {
		return fmt.Errorf("%s and %s would both be %d: choose two ports", fsm.DoorHTTPSPort, fsm.DoorHTTPPort, next[0])
	}
	for i, port := range next {
		if port == 0 || slices.Contains(old[:], port) { // The two ports may change places.
			continue
		}
		if err := local.CheckPortHasNoEngine(after, port, portSettings[i]); err != nil {
			return err
		}
		ln, err := p.bind(context.Background(), port, portSettings[i])
		if err != nil {
			return p.bindProblem(err)
		}
		_ = ln.Close() // nothing was written
	}
	return nil
}

// bindProblem explains why a change was refused. A node that may not open one of the usual ports may not open the other either, so
// the advice covers both.
func (p *Ports) bindProblem(err error) error {
	problem := &api.Problem{Detail: fmt.Sprintf("nothing was changed, because node %s cannot %v", p.node.Name(), err)}
	if errors.Is(err, fs.ErrPermission) {
		problem.Next = fmt.Sprintf("run the agent as the packaged service; or run usher setting set %s 8443 and usher setting set %s %d, "+
			"and try again (a public CA then needs port 443 or 80 forwarded to these)", fsm.DoorHTTPSPort, fsm.DoorHTTPPort, p.doorPort)
		problem.Actions = &[]api.Action{
			{Command: "setting set", Name: string(fsm.DoorHTTPSPort)}, {Command: "setting set", Name: string(fsm.DoorHTTPPort)},
		}
	}
	return problem
}

// Run keeps the wanted ports open until ctx ends. serve must return when its listener is closed.
func (p *Ports) Run(ctx context.Context, opened <-chan struct{}, serve func(ln net.Listener, secure bool) error) error {
	select {
	case <-opened:
	case <-ctx.Done():
	}
	g := group.New(ctx)
	var ports [2]int
	var stops [2]func()
	var served []string
	for g.Context().Err() == nil {
		v := p.node.View()
		wanted, status := p.wanted(v), &Status{Revision: v.Revision(), OwnCertificates: p.ownCerts}
		for i := range ports { // Close first, because the two ports may change places.
			if ports[i] != 0 && ports[i] != wanted[i] {
				stops[i]()
				p.node.Log.Info().Int("port", ports[i]).Msg("closed a port of the door")
				ports[i] = 0
			}
		}
		for i, port := range wanted {
			about := string(portSettings[i])
			if port != ports[i] {
				ln, err := p.bind(g.Context(), port, portSettings[i])
				if err != nil {
					status.Problems = append(status.Problems, "node "+p.node.Name()+" cannot "+err.Error())
					p.node.Notices.Keep(about, status.Problems[len(status.Problems)-1], p.node.Now())
					continue
				}
				keep := context.AfterFunc(g.Context(), func() { _ = ln.Close() })
				ports[i], stops[i] = port, func() { keep(); _ = ln.Close() }
				g.Go(about, func(context.Context) error { return serve(ln, i == 0) })
				p.node.Log.Info().Int("port", port).Msg("opened a port of the door")
			}
			p.node.Notices.Clear(about)
		}
		p.unbound.Store(ports[0] != wanted[0])
		p.checkSignInHost(v, served)
		served = v.HTTPSHosts()
		p.status.Store(status)
		p.await(g.Context(), v, len(status.Problems) > 0)
	}
	return g.Stop()
}

// await blocks until the settings, applications or certificates differ from those in v, ctx ends, or it is time to retry.
func (p *Ports) await(ctx context.Context, v fsm.View, retry bool) {
	const tables = fsm.InSettings | fsm.InApplications | fsm.InCertificates
	var again <-chan time.Time
	if retry {
		again = time.After(rebindEvery)
	}
	for seen := v.LastChange(tables); v.LastChange(tables) == seen; v = p.node.View() {
		select {
		case <-v.Newer():
		case <-again:
			return
		case <-ctx.Done():
			return
		}
	}
}
