package agent

import (
	"context"
	"crypto/ecdsa"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"math"
	"net"
	"net/http"
	"net/netip"
	"path/filepath"
	"slices"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/ushercluster/usher/agent/admin/doctor/probe"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/auth/audit"
	"github.com/ushercluster/usher/agent/base/certs"
	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/cluster/doorcerts"
	"github.com/ushercluster/usher/agent/cluster/rpc"
	"github.com/ushercluster/usher/agent/door"
	"github.com/ushercluster/usher/agent/door/affinity"
	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/agent/door/signin"
	"github.com/ushercluster/usher/agent/node"
	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/agent/node/datadir"
	"github.com/ushercluster/usher/agent/node/pki"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
	"github.com/ushercluster/usher/transport"
)

// doorConfig connects the door to its listeners, the engines, the other doors and the replicated state.
func (a *Agent) doorConfig(r *running, usersTLS *doorTLS) door.Config {
	n := a.node
	a.port.MarkDistant(func(other peer.ID) bool { return r.projection.Directory().SitesDiffer(n.Self, other) })
	return door.Config{
		Self: n.Self, Users: a.listeners.door, Local: doorEngines(a.engines.List()), Redirect: a.listeners.redirect,
		TLS: usersTLS.config(), HTTPS: usersTLS.serving(usersTLS.shared.Get), Challenge: usersTLS.shared.HTTPChallenge,
		ProxyProtocol: a.cfg.Door.ProxyProtocol, Descriptors: maxOpenFiles(), DialEdge: a.egress.DialContext, HTTPSClosed: r.ports.Closed,
		Roots:   usersTLS.roots,
		Console: func(w http.ResponseWriter, req *http.Request, stop <-chan struct{}) { r.admin.ServeDoor(w, req, stop) },
		Peers: door.Peers{
			Listener:  a.port.Listen(transport.ProtoSession),
			RejectNew: func() { a.port.RejectNew(transport.ProtoSession) },
			Remote:    func(c net.Conn) peer.ID { id, _ := remoteID(c); return id },
			Dial:      a.nodes.DialFunc(transport.ProtoSession),
			Trunks:    a.port.Listen(transport.ProtoTrunk), DialTrunk: a.nodes.DialFunc(transport.ProtoTrunk),
		},
		Directory: r.projection.Directory, Settings: r.projection.Settings, Keys: r.cookieKeys.Keys, Rules: r.projection,
		Identify: r.projection.Identify, Homes: r.homes, Starting: r.projection.Starting(),
		DrainAdmits: func(e peer.EngineID) bool { return r.drain.admits(e) },
		PassKeys:    r.passKeys.Keys, SignOuts: r.projection.SignOuts,
		SignOut: func(ctx context.Context, user string, pass uint64) error {
			_, err := n.Propose(ctx, &fsm.EndPass{Node: n.Self, User: user, Pass: pass})
			return err
		},
		LogOut: func(ctx context.Context, of uint64) error {
			_, err := n.Propose(ctx, &fsm.LogOut{Node: n.Self, Of: of})
			return err
		},
		Portal: &door.PortalSource{Documents: r.projection.PortalDocuments, Reloads: r.projection.PortalReloads,
			Sessions: sessionsOf(a.calls), HasSeat: func(id session.ID) bool { return n.View().Seat(fsm.SessionID(id)) != nil }},
		Record: r.accesses.Add, MoreEngines: true,
		Traces: affinity.File{
			Path: filepath.Join(a.cfg.DataDir, datadir.Affinity), Key: a.own.SealKey.Derive("usher affinity"), Notice: noticeAbout(n, "affinity"),
		},
		Member: func(ctx context.Context, m signin.Membership) error { return seatMember(ctx, n, m) },
		Admit:  func(ctx context.Context, o session.Opening) error { return admitSession(ctx, n.View(), r.seats, o) },
		Over: func(id session.ID, engine peer.EngineID, unused bool) {
			// Also look for the seat itself, because the session may still hold one after its application has stopped using seats.
			if v := n.View(); v.TakesSeats(engine.Name()) || v.Seat(fsm.SessionID(id)) != nil {
				r.seats.SessionEnded(fsm.SessionID(id), unused)
			}
		},
		Now: n.Now, Log: logs.For(n.Log, "door"), AccessLog: logs.For(n.Log, "access"), AccessOut: a.opts.AccessOut, Registerer: a.registry,
	}
}

// maxOpenFiles returns the process's limit on open files and connections, or 0 if it is unlimited or unknown.
func maxOpenFiles() int {
	f := probe.Files()
	if f.Err != nil || f.Limit > math.MaxInt32 {
		return 0
	}
	return int(f.Limit)
}

// accessConfig configures the node's access audit log, which records who opened which document.
func accessConfig(n *node.Node, dataDir string) audit.Config {
	return audit.Config{
		Dir: filepath.Join(dataDir, datadir.Access),
		Limits: func() audit.Limits {
			v := n.View()
			return audit.Limits{Keep: fsm.AuditAccessKeep.In(v), Size: fsm.AuditAccessSize.In(v)}
		},
		Now: n.Now, Log: logs.For(n.Log, "access record"),
		Notice: noticeAbout(n, "access audit log"),
	}
}

// noticeAbout returns a function that keeps its text as the node's notice about a subject, or clears that notice if the text is empty.
func noticeAbout(n *node.Node, subject string) func(text string) {
	return func(text string) {
		if text == "" {
			n.Notices.Clear(subject)
			return
		}
		n.Notices.Keep(subject, text, n.Now())
	}
}

// sessionsOf returns a function that queries another node for a user's sessions. It serves the portal page on which users end their
// own sessions.
func sessionsOf(calls *rpc.Client) func(context.Context, peer.ID, door.SessionQuery) ([]session.Info, error) {
	return func(ctx context.Context, node peer.ID, q door.SessionQuery) ([]session.Info, error) {
		f := rpc.SessionFilter{User: q.User}
		if q.User == "" {
			f.Search = q.ID.String()
		}
		found, err := calls.Sessions(ctx, node, f, api.MaxPage, "")
		if err != nil {
			return nil, err
		}
		var out []session.Info
		for _, s := range found.Items {
			id, err := session.ParseID(s.ID)
			// The search may find other sessions too, so compare the ID here.
			if err != nil || q.User == "" && id != q.ID {
				continue
			}
			out = append(out, session.Info{
				ID: id, Engine: s.Engine, Created: s.Created, LastSeen: s.LastSeen, Documents: s.Documents, User: s.User,
			})
		}
		return out, nil
	}
}

// openDoorCertificates loads the door's certificate files. It returns nil if none are configured.
func openDoorCertificates(cfg config.Door, n *node.Node) (*certs.Store, error) {
	if len(cfg.TLSCerts) == 0 {
		return nil, nil //nolint:nilnil // see above
	}
	s, err := certs.Open(certs.Pairs(cfg.TLSCerts, cfg.TLSKeys), n.Now, logs.For(n.Log, "door"))
	if err != nil {
		return nil, config.Permanent(fmt.Errorf("certificate of the door (--door-cert, --door-key): %w", err))
	}
	return s, nil
}

// doorTLS provides the TLS configuration for users' connections to the door.
type doorTLS struct {
	mode     string       // see config.Door.TLS
	certs    *certs.Store // the configured certificate files; nil if there are none
	internal *certs.Issued
	shared   *doorcerts.Server
}

func (a *Agent) newDoorTLS(r *running) *doorTLS {
	internal := a.internalCertificate("door", a.cfg.Door.PublicName, a.cfg.Door.Listen, a.advertise)
	shared := &doorcerts.Server{Node: a.node, Vault: a.vault, Read: r.store.Read, Fallback: internal.Get}
	return &doorTLS{mode: a.cfg.Door.TLS, certs: a.listeners.doorCerts, internal: internal, shared: shared}
}

func (d *doorTLS) gauge() prometheus.Collector {
	return prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "usher_door_certificate_end_timestamp_seconds",
		Help: "Earliest expiry among the door's certificates, from files or shared, in Unix seconds; 0 if it has none.",
	}, func() float64 {
		ends := d.certs.Ends()
		if port, _ := d.shared.View().HTTPSPorts(); d.mode == config.TLSCluster || port != 0 && d.covers() == nil {
			ends = doorcerts.PlanOf(d.shared.View()).Ends(d.shared.Now())
		}
		return float64(max(ends.Unix(), 0))
	})
}

// config returns the door's TLS configuration, or nil if the door serves plain HTTP. Every door with TLS responds to challenges, so
// that a cluster can obtain its certificates before the doors switch to them.
func (d *doorTLS) config() *tls.Config {
	var get doorcerts.Getter
	switch {
	case d.mode == config.TLSCluster:
		get = d.shared.Get
	case d.mode == config.TLSInternal:
		get = d.internal.Get
	case d.certs != nil:
		get = d.certs.Get
	default:
		return nil
	}
	return d.serving(get)
}

// hasOwnCertificates reports whether the door serves TLS without the shared certificates.
func (d *doorTLS) hasOwnCertificates() bool { return d.mode != config.TLSCluster && d.covers() != nil }

// roots implements door.Config.Roots.
func (d *doorTLS) roots(host string) []*x509.Certificate {
	if d.hasOwnCertificates() {
		return nil
	}
	return d.shared.Roots(host)
}

// serving returns a TLS configuration whose certificates come from get.
func (d *doorTLS) serving(get doorcerts.Getter) *tls.Config {
	return &tls.Config{
		GetCertificate: d.shared.WithChallenges(get), NextProtos: []string{doorcerts.Protocol},
		MinVersion: tls.VersionTLS12, CipherSuites: doorSuites(), Time: d.shared.Now,
	}
}

// covers returns a function that reports whether the door has a certificate for a host, or nil without TLS. With the cluster's
// internal CA, every host counts as covered. See projection.Config.Certificate.
func (d *doorTLS) covers() func(host string) bool {
	switch {
	case d.mode == config.TLSCluster:
		return d.shared.Covers
	case d.mode == config.TLSInternal:
		return func(string) bool { return true }
	case d.certs != nil:
		return d.certs.Covers
	}
	return nil
}

// doorSuites returns the door's TLS 1.2 cipher suites: Go's defaults without the CBC suites. TLS 1.3 has no CBC suites.
func doorSuites() []uint16 {
	return []uint16{
		tls.TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256, tls.TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,
		tls.TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384, tls.TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384,
		tls.TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256, tls.TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256,
	}
}

// internalLife is the lifetime of a door or API certificate signed by the cluster's CA.
const internalLife = 30 * 24 * time.Hour

// internalCertificate returns a certificate from the cluster's CA for the IP addresses among hosts, which may have ports. The
// certificate is issued again after usher ca rotate has replaced the CA.
func (a *Agent) internalCertificate(component string, hosts ...string) *certs.Issued {
	n, secrets := a.node, a.vault
	issued := certs.NewIssued(func(pub *ecdsa.PublicKey) ([][]byte, error) {
		ca, err := secrets.CA(n.View())
		if err != nil {
			return nil, err
		}
		leaf, err := ca.IssueDoor(pub, pki.DoorSubject{Node: n.Name(), Addresses: addressesAmong(hosts)}, n.Now(), internalLife)
		return [][]byte{leaf, ca.CertDER()}, err
	}, n.Now, logs.For(n.Log, component))
	issued.Signer = func() []byte {
		if c := n.View().Cluster(); c != nil && len(c.Roots) > 0 {
			return c.Roots[0]
		}
		return nil
	}
	return issued
}

func addressesAmong(hosts []string) []netip.Addr {
	var out []netip.Addr
	for _, host := range hosts {
		if bare, _, err := net.SplitHostPort(host); err == nil {
			host = bare
		}
		if ip, err := netip.ParseAddr(host); err == nil && !ip.IsUnspecified() && !slices.Contains(out, ip.Unmap().WithZone("")) {
			out = append(out, ip.Unmap().WithZone(""))
		}
	}
	return out
}
