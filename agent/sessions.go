package agent

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/ushercluster/usher/agent/auth/grant"
	"github.com/ushercluster/usher/agent/base/certs"
	"github.com/ushercluster/usher/agent/cluster/rpc"
	"github.com/ushercluster/usher/agent/door"
	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/agent/door/signin"
	"github.com/ushercluster/usher/agent/license/seats"
	"github.com/ushercluster/usher/agent/node"
	"github.com/ushercluster/usher/agent/placement/document"
	"github.com/ushercluster/usher/agent/projection/httpsports"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// admitSession requests a seat for a session that the door is opening, if its application uses seats.
func admitSession(ctx context.Context, v fsm.View, allocator *seats.Allocator, o session.Opening) error {
	if !v.TakesSeats(o.Engine.Name()) {
		return nil
	}
	wanted := seats.Session{ID: fsm.SessionID(o.Session), Engine: o.Engine.Name(), User: o.User, Document: o.Document, Machine: o.Client}
	for _, id := range o.Siblings {
		wanted.Siblings = append(wanted.Siblings, fsm.SessionID(id))
	}
	var err error
	switch {
	case o.AskOnly && o.Known && v.Seat(wanted.ID) != nil: // The session already has its seat.
	case o.AskOnly:
		err = allocator.Check(ctx, wanted)
	default:
		err = allocator.Admit(ctx, wanted, o.Known)
	}
	if none, ok := errors.AsType[*seats.Refusal](err); ok {
		return &session.NoSeat{Text: none.Text, Free: none.Free, Away: none.Unreachable, Cause: none.Cause}
	}
	return err
}

// seatMember assigns or revokes a user's group-based seat if the user's group membership requires a change.
func seatMember(ctx context.Context, n *node.Node, m signin.Membership) error {
	v := n.View()
	c := v.SeatChange(m.User, m.In)
	if m.Opens {
		c = v.SeatOnOpening(m.User, m.In, fsm.StampOf(n.Now()))
	}
	if c == nil {
		return nil
	}
	c.Node = n.Self
	_, err := n.Propose(ctx, c)
	return err
}

// seatedSessions appends the door's sessions that use seats.
func seatedSessions(out []seats.Session, d *door.Door, v fsm.View) []seats.Session {
	names, takesSeats := document.NamesIn(v), map[peer.EngineID]bool{}
	d.EachSession(func(s session.Info) {
		if _, isKnown := takesSeats[s.Engine]; !isKnown {
			takesSeats[s.Engine] = v.TakesSeats(s.Engine.Name())
		}
		if takesSeats[s.Engine] && !s.Hosted {
			out = append(out, seats.Session{
				ID: fsm.SessionID(s.ID), Engine: s.Engine.Name(), User: s.User,
				Document: names.Key(s.First), Machine: s.Client, Seen: s.LastSeen, Busy: s.InFlight+s.WebSockets > 0,
			})
		}
	})
	return out
}

// lostSince reports whether a node is down, and since when. The time is never earlier than this agent's start or the time when the
// node joined.
func lostSince(v fsm.View, p peer.Peer, started time.Time) (time.Time, bool) {
	if p.Status.Running() {
		return time.Time{}, false
	}
	since := p.Since
	if since.Before(started) {
		since = started
	}
	if n := v.Node(p.ID); n != nil && since.Before(n.Joined.Time()) {
		since = n.Joined.Time()
	}
	return since, true
}

// newcomers determines whether this node's door would open a session for a new user.
type newcomers struct {
	*node.Node
	door  *door.Door
	certs *certs.Store // the door's certificate files; nil if there are none
	ports *httpsports.Ports

	allocator *seats.Allocator
}

func (n newcomers) gauge() prometheus.Collector {
	return prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "usher_agent_new_users_refused",
		Help: "1 while this node's door refuses all new sessions for at least one application; usher status shows why.",
	}, func() float64 {
		if why, _ := n.refused(); why != "" && n.View().ExpectsUsers() {
			return 1
		}
		return 0
	})
}

// refused returns the reason why all new users are refused, and the causes that it describes. It returns "" if some may be admitted.
func (n newcomers) refused() (why string, causes peer.Causes) {
	why, causes = n.door.Refuses()

	// If the node is stopping, that reason takes precedence over an expired certificate, because the scheduler must see it.
	if n.certs != nil && !slices.Contains(causes, peer.CauseStopping) {
		if ended := n.certs.Ended(); !ended.IsZero() {
			return "the door's certificate expired at " + ended.UTC().Format("2006-01-02 15:04Z"), peer.Causes{peer.CauseCertificate}
		}
	}

	if why == "" {
		why, causes = n.refusedByCluster()
	}
	return why, causes
}

// refusedByCluster returns why the cluster's configuration or license refuses new users, or "".
func (n newcomers) refusedByCluster() (why string, causes peer.Causes) {
	if why := n.ports.Refusal(); why != "" {
		return why, peer.Causes{peer.CauseHTTPS}
	}
	if why, causes := grant.Refusal(n.View()); why != "" {
		return why, causes
	}

	license := n.seats()
	return license.Reason, license.Causes
}

// seats returns why the license refuses new users, or a zero Cause.
func (n newcomers) seats() rpc.Cause {
	v, now := n.View(), fsm.StampOf(n.Now())
	why := v.NewcomersRefused(now, n.allocator.Refused())
	if why == "" {
		return rpc.Cause{}
	}

	causes := peer.Causes{peer.CauseSeats}
	if v.SeatsClosed(now) != nil {
		causes = append(causes, peer.CauseLicense)
	}
	return rpc.Cause{Reason: why, Causes: causes}
}

// causes lists the reasons to refuse new users that have no critical warning of their own.
func (n newcomers) causes() []rpc.Cause {
	all := []rpc.Cause{
		{Causes: peer.Causes{peer.CauseSettings}, Reason: n.door.SettingsFault(), IsLocal: true},
		{Causes: peer.Causes{peer.CauseSignIn}, Reason: n.door.SignInFault(), IsLocal: true},
		{Causes: peer.Causes{peer.CauseHTTPS}, Reason: n.ports.Refusal(), IsLocal: true},
		{Causes: peer.Causes{peer.CauseClosed}, Reason: grant.AllClosed(n.View())},
		n.seats(),
	}
	return slices.DeleteFunc(all, func(c rpc.Cause) bool { return c.Reason == "" })
}

// expiredCertificates names each of the door's certificate files once several have expired. certificate_ends has one ID for all of them, so
// an old one would hide the next.
type expiredCertificates struct{ areNamed atomic.Bool }

func (e *expiredCertificates) notices(store *certs.Store) (out []node.Notice) {
	hosts := store.ExpiredHosts()

	// The last one keeps its notice, or receivers would take it for renewed.
	areNamed := len(hosts) > 1 || len(hosts) == 1 && e.areNamed.Load()
	e.areNamed.Store(areNamed)
	if !areNamed {
		return nil
	}

	for _, host := range hosts {
		text := "the door certificate for " + host + " has expired: replace its files"
		out = append(out, node.Notice{About: "certificate " + host, Text: text, Critical: true})
	}
	return out
}

// outages lists the applications that have lost their last open engine.
func (n newcomers) outages() (out []rpc.Outage) {
	all, applications := n.door.Outages()
	for _, o := range all {
		out = append(out, rpc.Outage{
			Application: cmp.Or(o.Application, fsm.DefaultApplication), Reason: o.Reason, Summary: o.Summary, Causes: o.Causes,
			Unreported: o.Unreported, OnlyCause: applications == 1 && !n.refusedDespiteEngines(),
		})
	}
	return out
}

// refusedDespiteEngines reports whether the door would refuse new users even if every application had an open engine.
func (n newcomers) refusedDespiteEngines() bool {
	hasExpired := n.certs != nil && !n.certs.Ended().IsZero()
	byCluster, _ := n.refusedByCluster()
	return hasExpired || n.door.SignInFault() != "" || byCluster != ""
}
