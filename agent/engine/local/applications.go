package local

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"net/url"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/ushercluster/usher/agent/base/egress"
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
			if !a.RunsOn(row, v.Library) || slices.ContainsFunc(own, func(e engine.Config) bool { return e.Name == name }) {
				continue
			}
			switch u, err := engine.ParseURL(a.EngineURL(name)); {
			case err != nil:
				problems = append(problems, fmt.Sprintf("%s (%v)", name, err))
			case len(own)+len(out) >= fsm.MaxEngines:
				problems = append(problems, fmt.Sprintf("%s (a node can have at most %d engines)", name, fsm.MaxEngines))
			default:
				out = append(out, engine.Config{Name: name, URL: u, FromCluster: true, Shared: a.Shares(name)})
			}
		}
	}
	return out, problems
}

// markShared handles the engines in the node's configuration that have the name of a shared engine. With the same URL, such an entry is a
// route that may use the node's credentials. With another, it is left out, because doors would take it for the same server.
func markShared(v fsm.View, own []engine.Config) (out []engine.Config, problems []string) {
	for _, e := range own {
		a := fsm.OwnerOf(v.Applications(), e.Name)
		e.Shared = a.Shares(e.Name)
		if e.Shared && (e.Builtin || !engine.SameURL(a.EngineURL(e.Name), e.URL.String())) {
			problems = append(problems, fmt.Sprintf("%s as its configuration has it (rename it there, or give it the application's URL %s)",
				e.Name, a.EngineURL(e.Name)))
			continue
		}
		out = append(out, e)
	}
	return out, problems
}

// PrepareForApplications is like Prepare, after the applications in the node's state have changed. It reports whether the engines
// differ from the current ones. An error becomes a notice, and leaves them as they are.
func (s *Set) PrepareForApplications(ctx context.Context, cfg config.Config) (next List, changed bool) {
	n := s.options.Node
	next, err := s.Prepare(ctx, cfg)
	if err != nil {
		n.Log.Warn().Err(err).Msg("cannot update the engines that applications define")
		// The error may quote the configuration, which viewers of warnings are not allowed to read.
		n.Notices.Keep(noticeClusterEngines, n.Name()+" cannot update the engines that applications define: "+
			"run usher node reload there to see why", n.Now())
		return nil, false
	}
	return next, !slices.Equal(next, s.List())
}

// dialClusterEngine connects to an engine that an application defines. Unlike the machine's owner, the cluster may not choose every
// address. This is checked for each connection, because names and the set of nodes change after an application has been stored.
func (s *Set) dialClusterEngine(ctx context.Context, network, addr string) (net.Conn, error) {
	// Check a literal address first, so that it is refused even while nothing listens there.
	if to, err := netip.ParseAddrPort(strings.Replace(addr, "localhost:", "127.0.0.1:", 1)); err == nil {
		if err := s.checkEngineAddress(to, to.Addr().IsLoopback()); err != nil {
			return nil, err
		}
	}
	conn, err := s.options.Dial(ctx, network, addr)
	if err != nil {
		return nil, err
	}
	to := AddrPortOf(conn.RemoteAddr())
	if err := s.checkEngineAddress(to, to.Addr().IsLoopback() || to.Addr() == AddrPortOf(conn.LocalAddr()).Addr()); err != nil {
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
func (s *Set) checkEngineAddress(to netip.AddrPort, local bool) error {
	to = netip.AddrPortFrom(to.Addr().Unmap().WithZone(""), to.Port())
	for what, at := range s.options.OwnAddresses() {
		if at.Port() == to.Port() && (at.Addr() == to.Addr() || local && at.Addr().IsUnspecified()) {
			return &reservedError{to, what}
		}
	}
	// The apps engine trusts the door to enforce its application's grants, so a second way to it would bypass them.
	if local && to.Port() == engine.AppsPort || slices.ContainsFunc(s.List(), func(e *Engine) bool {
		u := e.Config().URL
		return !e.spec.FromCluster && (e.spec.Builtin || e.Status().Listing.Hash != 0) && u.Port() == fmt.Sprint(to.Port()) &&
			(u.Host == to.String() || local && engine.IsLoopback(u))
	}) {
		return &reservedError{to, "the address of the apps engine or of another engine that runs documents"}
	}
	v, text, port := s.options.Node.View(), to.String(), int(to.Port())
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

// CheckPortHasNoEngine returns an error if an application has an engine at a port of a node. checkEngineAddress would cut off that
// engine as soon as the setting key gives the port to the doors.
func CheckPortHasNoEngine(v fsm.View, port int, key fsm.IntKey) error {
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

// AddrPortOf converts a TCP address to the form of Options.OwnAddresses.
func AddrPortOf(addr net.Addr) netip.AddrPort {
	at, _ := netip.ParseAddrPort(addr.String()) // Every TCP address has this form.
	return netip.AddrPortFrom(at.Addr().Unmap().WithZone(""), at.Port())
}

// engineTrialTimeout is less than the time for which another node waits for Try.
const engineTrialTimeout = 1500 * time.Millisecond

// Trial is the outcome of connecting to one URL.
type Trial struct {
	Problem string   // names the node; empty if the URL accepts connections
	Refused bool     // the node would never use this URL
	Rivals  []string // see egress.Rivals
}

// Try connects to engine URLs before an application stores them. It sends nothing on the connections, except for a TLS
// handshake with the URLs whose index is in trust.
func (s *Set) Try(ctx context.Context, cfg config.Config, urls []string, trust map[int]*Trust) []Trial {
	ctx, cancel := context.WithTimeout(ctx, engineTrialTimeout)
	defer cancel()
	out := make([]Trial, len(urls))
	var all sync.WaitGroup
	for i, text := range urls {
		all.Go(func() {
			u, err := engine.ParseURL(text)
			if err != nil {
				out[i] = Trial{Problem: s.options.Node.Name() + ": " + err.Error(), Refused: true}
				return
			}
			if engine.NamesLibrary(text) { // The node gets its replica only after the change.
				return
			}
			out[i] = s.tryEngine(ctx, cfg, u, trust[i])
			found, _ := s.options.Network.LookupHost(ctx, u.Hostname()) // The dial has reported any failure.
			out[i].Rivals = egress.Rivals(found)
		})
	}
	all.Wait()
	return out
}

// verify makes a TLS handshake as the engine would.
func (s *Set) verify(ctx context.Context, cfg config.Config, conn net.Conn, host string, trust Trust) error {
	roots, err := engineRoots(cfg.Engine.CA)
	if err != nil {
		return err
	}
	spec := engineSpec{Config: engine.Config{Name: trust.Engine}}
	spec.FromCluster = !slices.ContainsFunc(cfg.Engines, func(e string) bool { return strings.HasPrefix(e, trust.Engine+"=") })
	if err := spec.applyNode(cfg); err != nil {
		return err
	}
	if err := spec.applyTrust(trust); err != nil {
		return err
	}
	_, _, err = cmp.Or(spec.applicationRoots, roots).Handshake(ctx, conn, &tls.Config{
		MinVersion: tls.VersionTLS12, ServerName: cmp.Or(spec.TLSName, host), Time: s.options.Node.Now,
	})
	return engine.ExplainHandshake(err, true)
}

func (s *Set) tryEngine(ctx context.Context, cfg config.Config, u *url.URL, trust *Trust) Trial {
	conn, err := s.dialClusterEngine(ctx, "tcp", u.Host)
	if err == nil {
		if trust != nil && u.Scheme == "https" {
			err = s.verify(ctx, cfg, conn, u.Hostname(), *trust)
		}
		_ = conn.Close() // No request was written.
	}
	if err == nil {
		return Trial{}
	}
	if reserved, ok := errors.AsType[*reservedError](err); ok {
		return Trial{Problem: fmt.Sprintf("on %s, %v", s.options.Node.Name(), reserved), Refused: true}
	}
	if engine.Refused(err) && engine.IsLoopback(u) {
		return Trial{Problem: fmt.Sprintf("nothing listens on %s at port %s", s.options.Node.Name(), u.Port())}
	}
	return Trial{Problem: fmt.Sprintf("%s cannot connect to %s: %v", s.options.Node.Name(), u.Host, err)}
}
