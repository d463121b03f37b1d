package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"net/url"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/ushercluster/usher/agent/cluster/rpc"
	"github.com/ushercluster/usher/agent/engine"
	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// Applications can define engines by URL. A selected node runs them like those in its configuration, and replaces them as a reload
// does. It reads them from its cached state at a start, so it needs no quorum.

const noticeClusterEngines = "cluster engines"

// clusterEngines returns the engines that applications define for a node with the configuration cfg and the engines own, and
// describes those that it cannot run.
func clusterEngines(v fsm.View, self peer.ID, cfg config.Config, own []engine.Config) (out []engine.Config, problems []string) {
	if !cfg.TakesClusterEngines() {
		return nil, nil
	}
	// Older applications come first, so that a new one cannot take the place of their engines on a full node.
	all, row := v.Applications(), v.Node(self)
	slices.SortStableFunc(all, func(a, b *fsm.Application) int { return cmp.Compare(a.Created, b.Created) })
	for _, a := range all {
		for _, name := range a.EngineNames {
			if !a.Selects(row) || slices.ContainsFunc(own, func(e engine.Config) bool { return e.Name == name }) {
				continue
			}
			switch u, err := engine.ParseURL(a.EngineURL(name)); {
			case err != nil:
				problems = append(problems, fmt.Sprintf("%s (%v)", name, err))
			case len(own)+len(out) >= fsm.MaxEngines:
				problems = append(problems, fmt.Sprintf("%s (a node can have at most %d engines)", name, fsm.MaxEngines))
			default:
				out = append(out, engine.Config{Name: name, URL: u, FromCluster: true})
			}
		}
	}
	return out, problems
}

// followApplications makes the local engines match the applications in the node's state. New engines run in g. It reports whether it
// has changed any.
func (a *Agent) followApplications(ctx context.Context, r *running, g *group) bool {
	next, err := a.engines.prepare(ctx, a.Config())
	if err != nil {
		a.node.Log.Warn().Err(err).Msg("cannot update the engines that applications define")
		// The error may quote the configuration, which viewers of warnings are not allowed to read.
		a.node.Notices.Keep(noticeClusterEngines, a.node.Name()+" cannot update the engines that applications define: "+
			"run usher node reload there to see why", a.node.Now())
		return false
	}
	if slices.Equal(next, a.engines.list()) {
		return false
	}
	a.useEngines(r, g, next)
	return true
}

// dialClusterEngine connects to an engine that an application defines. Unlike the machine's owner, the cluster may not choose every
// address. This is checked for each connection, because names and the set of nodes change after an application has been stored.
func (a *Agent) dialClusterEngine(ctx context.Context, network, addr string) (net.Conn, error) {
	// Check a literal address first, so that it is refused even while nothing listens there.
	if to, err := netip.ParseAddrPort(strings.Replace(addr, "localhost:", "127.0.0.1:", 1)); err == nil {
		if err := a.checkEngineAddress(to, to.Addr().IsLoopback()); err != nil {
			return nil, err
		}
	}
	conn, err := a.egress.DialContext(ctx, network, addr)
	if err != nil {
		return nil, err
	}
	to := addrPortOf(conn.RemoteAddr())
	if err := a.checkEngineAddress(to, to.Addr().IsLoopback() || to.Addr() == addrPortOf(conn.LocalAddr()).Addr()); err != nil {
		return nil, errors.Join(err, conn.Close())
	}
	return conn, nil
}

// reservedError means that an application's engine URL leads to a part of usher itself.
type reservedError struct {
	addr netip.AddrPort
	what string
}

func (e *reservedError) Error() string {
	return fmt.Sprintf("%s is %s, which an engine URL must not name", e.addr, e.what)
}

// checkEngineAddress returns a *reservedError if usher itself listens at an address. local says whether it is on this machine.
func (a *Agent) checkEngineAddress(to netip.AddrPort, local bool) error {
	to = netip.AddrPortFrom(to.Addr().Unmap().WithZone(""), to.Port())
	for what, at := range a.ownAddresses() {
		if at.Port() == to.Port() && (at.Addr() == to.Addr() || local && at.Addr().IsUnspecified()) {
			return &reservedError{to, what}
		}
	}
	// The apps engine trusts the door to enforce its application's grants, so a second way to it would bypass them.
	if local && to.Port() == engine.AppsPort || slices.ContainsFunc(a.engines.list(), func(e *localEngine) bool {
		u := e.Config().URL
		return !e.spec.FromCluster && (e.spec.Builtin || e.Status().Listing.Hash != 0) && u.Port() == fmt.Sprint(to.Port()) &&
			(u.Host == to.String() || local && engine.IsLoopback(u))
	}) {
		return &reservedError{to, "the address of the apps engine or of another engine that runs documents"}
	}
	v, text, port := a.node.View(), to.String(), int(to.Port())
	secure, plain := v.HTTPSPorts()
	if !local && slices.ContainsFunc(v.Nodes(), func(n *fsm.Node) bool {
		return n.Addr == text || n.Door == text || (port == secure || port == plain) && doorHost(n) == to.Addr().String()
	}) {
		return &reservedError{to, "the door or cluster port of a node"}
	}
	return nil
}

func doorHost(n *fsm.Node) string {
	host, _, _ := net.SplitHostPort(n.Door) // A node without a door has no host.
	return host
}

// checkPortHasNoEngine returns an error if an application has an engine at a port of a node. checkEngineAddress would cut off that
// engine as soon as the setting key gives the port to the doors.
func checkPortHasNoEngine(v fsm.View, port int, key fsm.IntKey) error {
	for _, a := range v.Applications() {
		for _, text := range a.EngineURLs {
			u, err := engine.ParseURL(text)
			if err == nil && u.Port() == fmt.Sprint(port) &&
				(engine.IsLoopback(u) || slices.ContainsFunc(v.Nodes(), func(n *fsm.Node) bool { return doorHost(n) == u.Hostname() })) {
				return fmt.Errorf("nothing was changed, because the doors would need port %d, where application %s has its engine %s: "+
					"move that engine, or choose another port with the setting %s", port, a.Name, text, key)
			}
		}
	}
	return nil
}

// ownAddresses returns the addresses of the agent's TCP listeners, by their descriptions.
func (a *Agent) ownAddresses() map[string]netip.AddrPort {
	l, out := &a.listeners, map[string]netip.AddrPort{"the cluster port": addrPortOf(a.port.Addr())}
	for what, ln := range map[string]net.Listener{
		"the door": l.door, "the door's redirect": l.redirect, "the Qlik Sense hook": l.qlikHook, "the DNS server": l.dns,
		"the admin API": l.api,
	} {
		if ln != nil {
			out[what] = addrPortOf(ln.Addr())
		}
	}
	if secure, plain := a.node.View().HTTPSPorts(); secure != 0 && a.cfg.Door.TLS == "" && len(a.cfg.Door.TLSCerts) == 0 {
		for what, port := range map[string]int{"the door's port for HTTPS": secure, "the door's port for HTTP": plain} {
			out[what] = netip.AddrPortFrom(out["the door"].Addr(), uint16(port)) //nolint:gosec // the settings allow only ports
		}
	}
	return out
}

func addrPortOf(addr net.Addr) netip.AddrPort {
	at, _ := netip.ParseAddrPort(addr.String()) // Every TCP address has this form.
	return netip.AddrPortFrom(at.Addr().Unmap().WithZone(""), at.Port())
}

// engineTrialTimeout is less than the time for which another node waits for tryEngines.
const engineTrialTimeout = 1500 * time.Millisecond

// tryEngines connects to engine URLs before an application stores them. It sends nothing on the connections.
func (a *Agent) tryEngines(ctx context.Context, q rpc.EngineTrial) rpc.EngineTrialResult {
	if !a.Config().TakesClusterEngines() {
		return rpc.EngineTrialResult{Declines: true}
	}
	ctx, cancel := context.WithTimeout(ctx, engineTrialTimeout)
	defer cancel()
	out := rpc.EngineTrialResult{URLs: make([]rpc.TriedURL, len(q.URLs))}
	var all sync.WaitGroup
	for i, text := range q.URLs {
		all.Go(func() {
			u, err := engine.ParseURL(text)
			if err != nil {
				out.URLs[i] = rpc.TriedURL{Problem: a.node.Name() + ": " + err.Error(), Refused: true}
				return
			}
			out.URLs[i] = a.tryEngine(ctx, u)
		})
	}
	all.Wait()
	return out
}

func (a *Agent) tryEngine(ctx context.Context, u *url.URL) rpc.TriedURL {
	conn, err := a.dialClusterEngine(ctx, "tcp", u.Host)
	if err == nil {
		_ = conn.Close() // Nothing was written.
		return rpc.TriedURL{}
	}
	if reserved, ok := errors.AsType[*reservedError](err); ok {
		return rpc.TriedURL{Problem: fmt.Sprintf("on %s, %v", a.node.Name(), reserved), Refused: true}
	}
	if engine.Refused(err) && engine.IsLoopback(u) {
		return rpc.TriedURL{Problem: fmt.Sprintf("nothing listens on %s at port %s", a.node.Name(), u.Port())}
	}
	return rpc.TriedURL{Problem: fmt.Sprintf("%s cannot connect to %s: %v", a.node.Name(), u.Host, err)}
}
