package agent

import (
	"context"
	"math"
	"net"

	"github.com/ushercluster/usher/agent/admin/doctor/probe"
	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/door"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
	"github.com/ushercluster/usher/transport"
)

// doorConfig connects the door to its listeners, the engines, the other doors and the replicated state.
func (a *Agent) doorConfig(r *running, usersTLS *doorTLS) door.Config {
	n := a.node
	local := make([]door.Engine, len(a.engines.engines))
	for i, e := range a.engines.engines {
		local[i] = e
	}
	return door.Config{
		Self: n.Self, Users: a.listeners.door, Local: local, Redirect: a.listeners.redirect,
		TLS:           usersTLS.config(),
		ProxyProtocol: a.cfg.Door.ProxyProtocol, Descriptors: maxOpenFiles(),
		Peers: door.Peers{
			Listener:  a.port.Listen(transport.ProtoSession),
			RejectNew: func() { a.port.RejectNew(transport.ProtoSession) },
			Remote:    func(c net.Conn) peer.ID { id, _ := remoteID(c); return id },
			Dial:      a.nodes.DialFunc(transport.ProtoSession),
			Trunks:    a.port.Listen(transport.ProtoTrunk), DialTrunk: a.nodes.DialFunc(transport.ProtoTrunk),
		},
		Directory: r.projection.Directory, Settings: r.projection.Settings, Keys: r.cookieKeys.Keys, Rules: r.projection, Identify: r.projection.Identify,
		PassKeys: r.passKeys.Keys, SignOuts: r.projection.SignOuts,
		SignOut: func(ctx context.Context, user string, pass uint64) error {
			_, err := n.Propose(ctx, &fsm.EndPass{Node: n.Self, User: user, Pass: pass})
			return err
		},
		LogOut: func(ctx context.Context, of uint64) error {
			_, err := n.Propose(ctx, &fsm.LogOut{Node: n.Self, Of: of})
			return err
		},
		Portal: &door.PortalSource{Documents: r.projection.PortalDocuments, Reloads: r.projection.PortalReloads, Sessions: sessionsOf(a.calls)},
		Record: r.accesses.Add,
		Member: func(ctx context.Context, m door.Membership) error { return seatMember(ctx, n, m) },
		Admit:  func(ctx context.Context, o door.Opening) error { return admitSession(ctx, n.View(), r.seats, o) },
		Over: func(id door.SessionID, engine peer.EngineID, unused bool) {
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
