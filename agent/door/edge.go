package door

import (
	"crypto/tls"
	"net"
	"slices"
	"time"

	"github.com/ushercluster/usher/agent/door/internal/hostname"
	"github.com/ushercluster/usher/agent/wire/edge"
	"github.com/ushercluster/usher/agent/wire/proxyproto"
	"github.com/ushercluster/usher/fsm/peer"
)

// An edge in a DMZ forwards users' TLS connections, and may be compromised. Its connections are therefore never trusted (see
// clientConn.networks), and reach only published applications. The entry door checks both when it reads a request, before it
// chooses a path or an owner.

// Edges returns the door's connections to edges, or nil if the door has no TLS.
func (d *Door) Edges() *edge.Dialer { return d.servers.edges }

func (d *Door) newEdgeDialer() *edge.Dialer {
	config := d.tlsConfig(d.cfg.TLS)
	return &edge.Dialer{Dial: d.cfg.DialEdge, Backup: d.isBackup, Log: d.log, Serve: func(nc net.Conn, h proxyproto.Header) {
		d.servers.users.ServeConn(&clientConn{Conn: tls.Server(nc, config), secure: true, edge: true, proxyHeader: &h})
	}}
}

// isBackup reports whether edges should prefer other doors, because this one may soon be stopped or fails its health check.
func (d *Door) isBackup() bool {
	dir := d.cfg.Directory()
	if dir == nil || d.settings().areUnusable() {
		return true
	}
	own := dir.Nodes[d.cfg.Self]
	return own.DoorDown || own.State != peer.StateActive && !dir.BestAtEdges
}

// leaveEdges makes the edges send new users to other doors.
func (d *Door) leaveEdges() {
	if e := d.servers.edges; e != nil {
		e.Stop()
	}
}

// bodyIdle returns how long the client may neither send its body nor read the response.
func (r *request) bodyIdle() time.Duration {
	// An owner does not know how the user has reached the other door, which enforces the exact limit.
	mayPassEdge := r.conn.edge || r.conn.agent != "" && r.set.Published
	if mayPassEdge && r.set.Traffic.OutlastsOutages {
		return edge.Patience
	}
	return r.set.Traffic.BodyIdle
}

// reaches reports whether the request's connection may be used for an application.
func (r *request) reaches(application *Settings) bool {
	return (!r.conn.edge || application.Published) && (!r.conn.httpsOnly || application.HTTPS)
}

// neededByReached reports whether the request is for one of the door's pages that an application which the connection reaches has on
// another application's host. That is the sign-in host, or a host of which the reached application has only a path.
func (r *request) neededByReached() bool {
	if r.atConsole() { // An edge must not serve even the sign-in pages of this host.
		return false
	}
	if r.target == toStatus && r.conn.httpsOnly { // Load balancers check the port by its address.
		return true
	}
	signsIn := r.target == toSignIn || r.target == toWorker
	if r.set.applications == nil || !signsIn && r.target != toLeave && r.target != toLeft && r.target != toRoot {
		return false
	}
	host := hostname.Normalize(string(r.client.host))
	if g := r.set.Gate; signsIn && g != nil && host == g.Host() {
		return slices.ContainsFunc(r.set.all(), func(s *Settings) bool { return r.reaches(s) && s.SignIn != nil })
	}
	return slices.ContainsFunc(r.set.applications.paths, func(p pathOfHost) bool {
		return r.reaches(p.set) && p.matchesHost(r.client.host) && (!signsIn || p.set.SignIn != nil)
	})
}
