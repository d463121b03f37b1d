package agent

import (
	"context"
	"fmt"
	"net"
	"slices"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/ushercluster/usher/agent/cluster/rpc"
	"github.com/ushercluster/usher/agent/node"
	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/agent/projection"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/transport"
	"github.com/ushercluster/usher/transport/rawio"
)

// rebindEvery is how often a port that cannot be bound is tried again.
const rebindEvery = 5 * time.Second

// portSettings name the ports of httpsPorts, in the order of wanted.
var portSettings = [2]fsm.IntKey{fsm.DoorHTTPSPort, fsm.DoorHTTPPort}

// httpsPorts opens and closes the ports on which the door serves the applications with door.https.
type httpsPorts struct {
	*node.Node
	network  transport.Network
	host     string // the door's address, which the ports inherit
	doorPort int
	ownTLS   bool // the node configures TLS itself, and so opens no ports
	status   atomic.Pointer[rpc.Ports]
	unbound  atomic.Bool            // the last attempt to open the TLS port failed
	lostHost atomic.Value           // string: a sign-in host whose HTTPS was turned off while this agent ran, or ""
	covers   func(host string) bool // whether the door has a certificate for a host, or one is being ordered
}

func (a *Agent) newHTTPSPorts(usersTLS *doorTLS) *httpsPorts {
	p := &httpsPorts{Node: a.node, network: a.opts.Network, ownTLS: usersTLS.config() != nil, covers: usersTLS.covers()}
	if p.covers == nil {
		p.covers = usersTLS.shared.Covers
	}
	_, port, _ := net.SplitHostPort(a.listeners.door.Addr().String())
	p.host, _, _ = net.SplitHostPort(a.cfg.Door.Listen)
	p.doorPort, _ = strconv.Atoi(port)
	return p
}

// tlsPort returns the door's own port if it has TLS, and otherwise 0.
func (p *httpsPorts) tlsPort() int {
	if p.ownTLS {
		return p.doorPort
	}
	return 0
}

// wanted returns the TLS port and the plain port that this node must open in a state. 0 means none.
func (p *httpsPorts) wanted(v fsm.View) [2]int {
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
func (p *httpsPorts) direct(v fsm.View) bool {
	return len(fsm.DoorTrustedNetworks.In(v)) == 0 && p.host != "localhost" && !net.ParseIP(p.host).IsLoopback()
}

// closed reports whether users need the TLS port, which this node cannot open.
func (p *httpsPorts) closed() bool { return p.unbound.Load() && p.direct(p.View()) }

// refusal returns why users cannot reach an application or its sign-in over HTTPS at this door, or "". It judges the state instead
// of a change, because commands, the console, the cluster file and other programs can all cause this.
func (p *httpsPorts) refusal() string {
	v := p.View()
	if !p.direct(v) {
		return ""
	}
	if p.unbound.Load() {
		return fmt.Sprintf("port %d cannot be opened for HTTPS (see usher status on that node)", fsm.DoorHTTPSPort.In(v))
	}
	for _, host := range v.HTTPSHosts() {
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
func (p *httpsPorts) checkSignInHost(v fsm.View, served []string) {
	const about = "sign-in host"
	host, lost := projection.UnservedSignInHost(v), ""
	switch {
	case host == "" || p.ownTLS || !p.direct(v):
		p.Notices.Clear(about)
	case slices.Contains(served, host) || p.lostHost.Load() == host:
		p.Notices.Clear(about)
		lost = host
	case p.covers(host): // The certificate suggests that the doors served the host before this agent started.
		p.Notices.Keep(about, "HTTPS is off for "+host+", so users can sign in only if a proxy serves it: list that proxy in "+
			string(fsm.DoorTrustedNetworks)+", or run usher application set NAME --https", p.Now())
	default:
		p.Notices.Clear(about)
	}
	p.lostHost.Store(lost)
}

func (p *httpsPorts) bind(ctx context.Context, port int, key fsm.IntKey) (net.Listener, error) {
	addr := net.JoinHostPort(p.host, strconv.Itoa(port))
	ln, err := p.network.Listen(ctx, "tcp", addr)
	if err != nil {
		return nil, config.ListenError(fmt.Sprintf("port %d", port), addr, "the setting "+string(key), err)
	}
	return rawio.NewListener(ln)
}

func (r *running) validateApplication(a *fsm.Application) error {
	if err := r.projection.ValidateApplication(a); err != nil || !a.HasSetting(string(fsm.DoorHTTPS)) {
		return err
	}
	return r.ports.check(&fsm.PutApplication{Application: *a})
}

// check is like checkChange, for the effect of one command.
func (p *httpsPorts) check(cmd fsm.Command) error {
	before := p.View()
	after, rejection := before.Preview(cmd)
	if rejection != nil {
		return nil //nolint:nilerr // the state machine reports it
	}
	return p.checkChange(before, after)
}

// checkChange returns an error if a new state would open a port that this node cannot bind. Other nodes can only warn afterward.
func (p *httpsPorts) checkChange(before, after fsm.View) error {
	old, next := p.wanted(before), p.wanted(after)
	if next != old && next[0] != 0 && next[0] == next[1] {
		return fmt.Errorf("%s and %s would both be %d: choose two ports", fsm.DoorHTTPSPort, fsm.DoorHTTPPort, next[0])
	}
	for i, port := range next {
		if port == 0 || slices.Contains(old[:], port) { // The two ports may change places.
			continue
		}
		if err := checkPortHasNoEngine(after, port, portSettings[i]); err != nil {
			return err
		}
		ln, err := p.bind(context.Background(), port, portSettings[i])
		if err != nil {
			return fmt.Errorf("nothing was changed, because node %s cannot %w", p.Name(), err)
		}
		_ = ln.Close() // nothing was written
	}
	return nil
}

// run keeps the wanted ports open until ctx ends. serve must return when its listener is closed.
func (p *httpsPorts) run(ctx context.Context, opened <-chan struct{}, serve func(ln net.Listener, secure bool) error) error {
	select {
	case <-opened:
	case <-ctx.Done():
	}
	g := newGroup(ctx)
	var ports [2]int
	var stops [2]func()
	var served []string
	for g.ctx.Err() == nil {
		v := p.View()
		wanted, status := p.wanted(v), &rpc.Ports{Revision: v.Revision()}
		for i := range ports { // Close first, because the two ports may change places.
			if ports[i] != 0 && ports[i] != wanted[i] {
				stops[i]()
				p.Log.Info().Int("port", ports[i]).Msg("closed a port of the door")
				ports[i] = 0
			}
		}
		for i, port := range wanted {
			about := string(portSettings[i])
			if port != ports[i] {
				ln, err := p.bind(g.ctx, port, portSettings[i])
				if err != nil {
					status.Problems = append(status.Problems, "node "+p.Name()+" cannot "+err.Error())
					p.Notices.Keep(about, status.Problems[len(status.Problems)-1], p.Now())
					continue
				}
				keep := context.AfterFunc(g.ctx, func() { _ = ln.Close() })
				ports[i], stops[i] = port, func() { keep(); _ = ln.Close() }
				g.Go(about, func(context.Context) error { return serve(ln, i == 0) })
				p.Log.Info().Int("port", port).Msg("opened a port of the door")
			}
			p.Notices.Clear(about)
		}
		p.unbound.Store(ports[0] != wanted[0])
		p.checkSignInHost(v, served)
		served = v.HTTPSHosts()
		p.status.Store(status)
		p.await(g.ctx, v, len(status.Problems) > 0)
	}
	return g.stop()
}

// await blocks until the settings, applications or certificates differ from those in v, ctx ends, or it is time to retry.
func (p *httpsPorts) await(ctx context.Context, v fsm.View, retry bool) {
	const tables = fsm.InSettings | fsm.InApplications | fsm.InCertificates
	var again <-chan time.Time
	if retry {
		again = time.After(rebindEvery)
	}
	for seen := v.LastChange(tables); v.LastChange(tables) == seen; v = p.View() {
		select {
		case <-v.Newer():
		case <-again:
			return
		case <-ctx.Done():
			return
		}
	}
}
