package agent

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"
	"time"

	"github.com/ushercluster/usher/agent/admin"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/certs"
	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/cluster/autopilot"
	"github.com/ushercluster/usher/agent/cluster/consensus"
	"github.com/ushercluster/usher/agent/cluster/consensus/disk"
	"github.com/ushercluster/usher/agent/cluster/member"
	"github.com/ushercluster/usher/agent/cluster/membership"
	"github.com/ushercluster/usher/agent/cluster/rpc"
	"github.com/ushercluster/usher/agent/cluster/snapshot"
	"github.com/ushercluster/usher/agent/door"
	"github.com/ushercluster/usher/agent/door/balancer"
	"github.com/ushercluster/usher/agent/door/circuit"
	"github.com/ushercluster/usher/agent/door/ending"
	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/agent/engine"
	"github.com/ushercluster/usher/agent/library"
	"github.com/ushercluster/usher/agent/library/logarchive"
	"github.com/ushercluster/usher/agent/node"
	"github.com/ushercluster/usher/agent/node/pki"
	"github.com/ushercluster/usher/agent/placement"
	"github.com/ushercluster/usher/agent/placement/document"
	"github.com/ushercluster/usher/agent/projection"
	"github.com/ushercluster/usher/agent/projection/httpsports"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// backend implements admin.Backend, through which the admin API accesses the agent's components.
type backend struct {
	*node.Node
	store      *consensus.Store
	gossip     *membership.Membership
	central    *autopilot.Central
	projection *projection.Projection
	door       *door.Door
	load       *loadReporter
	newcomers  newcomers
	expired    expiredCertificates
	engines    func() []*engine.Engine
	joins      *member.JoinHandler
	calls      *rpc.Client
	snapshot   snapshot.Source
	saver      *snapshot.Saver
	logs       *logarchive.Writer
	addrs      Addrs
	doorDrain  lockedDoorDrain
	awaited    func(fsm.View) int // see drainer.awaited
	obstacle   func() string      // see home.Homes.Obstacle
	version    string
	started    time.Time
	ports      *httpsports.Ports
	files      *library.Libraries
	apiCerts   *certs.Store // nil if the API has no certificate files
	forked     sync.Map     // the IDs of the nodes that NoteFork was called for
}

var _ admin.Backend = (*backend)(nil)

func (b *backend) Read(ctx context.Context) (fsm.View, error)     { return b.store.Read(ctx) }
func (b *backend) ReadHere(ctx context.Context) (fsm.View, error) { return b.store.ReadHere(ctx) }
func (b *backend) ID() peer.ID                                    { return b.Node.Self }
func (b *backend) Peers() []peer.Peer                             { return b.gossip.Peers() }

func (b *backend) Apply(ctx context.Context, p fsm.Proposal) (fsm.Result, error) {
	return b.store.Apply(ctx, p)
}

func (b *backend) ProposeAll(ctx context.Context, ps []fsm.Proposal) []consensus.Outcome {
	return b.store.ProposeAll(ctx, ps)
}

func (b *backend) PushCommit(id peer.ID) { b.store.PushCommit(id) }

func (b *backend) MoveCentral(ctx context.Context, to peer.ID) error { return b.central.Move(ctx, to) }

func (b *backend) LogEnd() (index, term uint64) { return b.store.LogEnd() }

// CommittedEntry implements rest.Backend.
func (b *backend) CommittedEntry(index uint64) disk.Fingerprint { return b.store.CommittedEntry(index) }

func (b *backend) Raft() admin.RaftStatus {
	st := b.store.Status()
	return admin.RaftStatus{
		State: st.State, Leader: st.Leader, Term: st.Term, LastIndex: st.LastIndex, CommitIndex: st.CommitIndex,
		AppliedIndex: st.AppliedIndex, Voters: st.Voters, Nonvoters: st.Nonvoters, Quorum: st.Quorum(),
		LastContact: st.LastContact, Slow: st.Slow, ExtraTime: b.store.ExtraTime(),
	}
}

// NoteFork implements rest.Backend.
func (b *backend) NoteFork(id peer.ID) {
	b.Log.Error().Str(logs.Peer, string(id)).Msg("another node has committed changes that this node lacks")
	b.forked.Store(id, true)
}

// forks returns a notice for each node that has reported a fork and has not been removed since.
func (b *backend) forks() (out []node.Notice) {
	for _, n := range b.View().Nodes() {
		if _, ok := b.forked.Load(n.ID); ok {
			out = append(out, node.Notice{About: "lost changes", Node: n.Name, Critical: true, Text: n.Name + " has stopped, because it has " +
				"committed changes that the running nodes lack: most voters were reset to older copies of their disks. Do not remove it; " +
				"see docs/operate/runbook.md#machines-were-reset-or-cloned"})
		}
	}
	return out
}

func (b *backend) Local() rpc.Local {
	reported := b.Notices.All(b.Now())
	out := rpc.Local{
		Version: b.version, Started: b.started, Door: b.addrs.Door, API: b.addrs.API,
		Engines: []rpc.LocalEngine{},
		Notices: slices.Concat(reported, wrongClocks(b.View(), b.store.WrongClocks()), b.projection.BrokenRules(reported),
			admin.DuplicateLicenseWarnings(b.View(), b.Now()), b.forks(), b.expired.notices(b.newcomers.certs)),
	}
	if ends := b.apiCerts.EndsSoon(); !ends.IsZero() {
		out.Notices = append(out.Notices, node.Notice{About: "API certificate",
			Text: "the certificate of this node's admin API is valid only until " + ends.UTC().Format("2006-01-02 15:04Z") + ": replace its files"})
	}
	out.Warnings, out.Ports = node.Texts(out.Notices), (*rpc.Ports)(b.ports.Status())
	out.BackupDue, out.SavesNoLibraries = b.saver.Overdue(), b.saver.OpenFile == nil
	out.Stalling = b.store.Stalling()
	out.OwnFolders = b.files.OwnFolders()
	out.Refuses, out.Shown = b.newcomers.refused()
	out.Causes = b.newcomers.causes()
	out.Outages = b.newcomers.outages()
	out.SignIn = b.projection.LastSignIn()
	for _, d := range b.store.Differing() {
		out.Differing = append(out.Differing, d.Node)
	}
	var load peer.Load
	if l := b.load.last.Load(); l != nil {
		load = *l
	}
	for _, e := range b.engines() {
		st := e.Status()
		le := rpc.LocalEngine{
			Name: e.Name(), URL: e.Config().URL.String(), Health: st.Health, Since: st.Since, Error: st.Err, Documents: []string{},
			FromCluster: e.Config().FromCluster,
		}
		le.Recent = b.door.Recent(e.Name())
		if c := b.door.Circuit(e.Name()); c.State != circuit.Closed {
			le.Tripped, le.Error = true, "its circuit is "+string(c.State)+" at "+b.Name()+": it did not respond to several requests in a row"
			le.Health = le.Health.Shown(le.Tripped)
		}
		if l, ok := load.Engine(e.Name()); ok {
			le.Sessions, le.InFlight, le.Documents = l.Sessions, l.InFlight, append(le.Documents, l.Documents...)
			if l.Permille >= 0 {
				le.LoadPermille = &l.Permille
			}
		}
		out.Engines = append(out.Engines, le)
	}
	return out
}

// wrongClocks returns a warning for each voter whose clock differs from the cluster's time. ahead says how far each voter's clock is
// ahead of that time, and is negative for a clock that is behind.
func wrongClocks(v fsm.View, ahead map[peer.ID]time.Duration) []node.Notice {
	var out []node.Notice
	for _, n := range v.Nodes() {
		off, direction := ahead[n.ID].Round(time.Second), "ahead of"
		if off < 0 {
			off, direction = -off, "behind"
		}
		if off != 0 {
			out = append(out, node.Notice{About: "clock", Node: n.Name,
				Text: fmt.Sprintf("the clock of %s is %s %s the cluster's time, so the cluster ignores it: set that clock, preferably with NTP",
					n.Name, off, direction)})
		}
	}
	return out
}

func (b *backend) Sessions(f rpc.SessionFilter) []api.Session {
	names := document.NamesIn(b.View())

	var infos []session.Info
	b.door.EachSession(func(s session.Info) {
		isWanted := (f.Engine == "" || s.Engine.Name() == f.Engine) && (f.User == "" || s.User == f.User) &&
			(!f.OpenPages || s.InFlight+s.WebSockets > 0) && (f.Document == "" || slices.Contains(names.Keys(s.Documents), f.Document))
		if isWanted {
			infos = append(infos, s)
		}
	})
	return b.sessionsOf(infos)
}

// sessionsFrom implements admin.Config.SessionsFrom.
func (b *backend) sessionsFrom(id string, n int) (page []api.Session, others int) {
	first, _ := session.ParseID(id) // Without a valid ID, the page begins with the first session.
	infos, others := b.door.SessionsFrom(first, n)
	return b.sessionsOf(infos), others
}

func (b *backend) sessionsOf(infos []session.Info) []api.Session {
	names, node := document.NamesIn(b.View()), api.Ref{ID: b.Node.Self, Name: b.Name()}
	out := make([]api.Session, 0, len(infos))
	for _, s := range infos {
		out = append(out, api.Session{
			ID: s.ID.String(), Engine: s.Engine, Node: node, User: s.User, Client: s.Client, Documents: names.Keys(s.Documents),
			Created: s.Created, LastSeen: s.LastSeen, Requests: s.Requests, InFlight: s.InFlight, WebSockets: s.WebSockets,
			Moved: moveOf(s.Moved),
		})
	}
	return out
}

// describeSession adds the details that are too expensive for session lists: the placement reason, the saved state and the seat.
func (b *backend) describeSession(s *api.Session) {
	id, err := session.ParseID(s.ID)
	if err != nil {
		return
	}
	s.Seat = seatOf(b.View(), fsm.SessionID(id))
	if info, here := b.door.Session(id); here {
		s.Placed, s.State = placedOf(info), b.door.SessionState(info)
		if info.Door != "" {
			s.Door = &api.Ref{ID: info.Door}
		}
	}
}

// turnedAway returns the users to whom this node's door denied a session.
func (b *backend) turnedAway() []api.TurnedAway {
	var out []api.TurnedAway
	for _, t := range b.door.TurnedAway() {
		out = append(out, api.TurnedAway{
			Application: t.Application, User: t.User, Document: t.Document, Reason: t.Reason, Count: t.Count, First: t.First, Last: t.Last,
		})
	}
	return out
}

func moveOf(d *session.Departure) *api.Move {
	if d == nil {
		return nil
	}
	return &api.Move{From: d.From, Node: api.Ref{ID: d.From.Node()}, Reason: string(d.Why), At: d.At}
}

func (b *backend) CloseSession(id string) bool {
	sid, err := session.ParseID(id)
	return err == nil && b.door.CloseSession(sid, ending.Closed)
}

// CloseSharedSessions implements admin.Backend.
func (b *backend) CloseSharedSessions(engine string) { b.door.CloseSharedSessions(engine) }

// MoveSession implements admin.Backend.
func (b *backend) MoveSession(ctx context.Context, id string, m rpc.SessionMove) (out rpc.SessionMoved, err error) {
	sid, err := session.ParseID(id)
	switch {
	case err != nil:
		return out, &admin.SessionStaysError{Text: err.Error(), Gone: true}
	case m.Choose || len(m.Among) != 1:
		out.To, err = b.door.ChooseMove(ctx, sid, m.Among)
	default:
		var open door.Interrupted
		open, err = b.door.MoveSession(ctx, sid, m.Among[0], ending.Moved)
		out.To, out.WebSockets, out.Requests = m.Among[0], open.WebSockets, open.Requests
	}
	if stays, ok := errors.AsType[*door.NotMovedError](err); ok {
		err = &admin.SessionStaysError{Text: stays.Text, Gone: stays.Gone}
	}
	return out, err
}

// RemoveNode removes a node. Unless force is set, it refuses if the remaining voters would have no quorum, because the cluster
// could then accept no changes.
func (b *backend) RemoveNode(ctx context.Context, p fsm.Proposal, force bool) (fsm.Result, error) {
	cmd, ok := p.Command.(*fsm.RemoveNode)
	if !ok {
		return fsm.Result{}, fmt.Errorf("remove node: command %T", p.Command)
	}
	// Require a read that a quorum has confirmed, because the list of voters may be stale otherwise.
	if _, err := b.store.Read(ctx); err != nil {
		return fsm.Result{}, err
	}
	if b.View().Node(cmd.ID) != nil && len(b.View().Nodes()) == 1 { // the state refuses this, so force cannot help
		return fsm.Result{}, &fsm.Error{Code: fsm.CodeState, Message: "this is the last node, which cannot be removed; to destroy the " +
			"cluster with its settings, tasks and tokens, stop the agent and run usher leave --purge"}
	}
	if !force {
		if why := b.central.WhyNeeded(ctx, cmd.ID); why != "" {
			return fsm.Result{}, &fsm.Error{Code: fsm.CodeState, Message: why + "; use --force to remove it anyway"}
		}
	}

	// A failure must not block the removal, because a node is often removed for being broken.
	if err := b.archiveLogsOf(ctx, cmd.ID); err != nil {
		b.Log.Warn().Err(err).Str(logs.Peer, string(cmd.ID)).Msg("cannot archive the last logs of a node before its removal")
	}
	return b.store.Apply(ctx, p)
}

// lastLogsTimeout leaves time for the removal itself, even after a slow check of the node's files.
const lastLogsTimeout = 3 * time.Second

// archiveLogsOf has a running node archive its logs, which it can no longer do once it is removed.
func (b *backend) archiveLogsOf(ctx context.Context, id peer.ID) error {
	ctx, cancel := context.WithTimeout(ctx, lastLogsTimeout)
	defer cancel()

	isAlive := func(p peer.Peer) bool { return p.ID == id && p.Status == peer.StatusAlive }
	switch {
	case !fsm.LogArchive.In(b.View()):
		return nil
	case id == b.Self:
		return b.ArchiveLogs(ctx)
	case slices.ContainsFunc(b.Peers(), isAlive):
		return b.calls.ArchiveLogs(ctx, id)
	}
	return nil
}

func (b *backend) ArchiveLogs(ctx context.Context) error { return b.logs.Flush(ctx) }

func (b *backend) Admit(ctx context.Context, r pki.JoinRequest, via peer.ID) (pki.JoinAnswer, *pki.JoinError) {
	return b.joins.AdmitForwarded(ctx, r, via)
}

func (b *backend) DialBack(ctx context.Context, addr string, nonce []byte) error {
	return pki.CheckDialBack(ctx, b.joins.Network, addr, nonce)
}

// Forget removes from Raft a node whose data was rolled back to an earlier state, so that the node cannot vote until it has caught up.
// The autopilot then adds it again as a non-voter. A follower forwards the call to the leader.
func (b *backend) Forget(ctx context.Context, id peer.ID) error {
	st := b.store.Status()
	if !st.IsLeader {
		if st.Leader == "" {
			return consensus.ErrNoQuorum
		}
		return b.calls.RemoveFromRaft(ctx, st.Leader, id)
	}
	b.Log.Warn().Str(logs.Peer, string(id)).Msg("node was rolled back and loses its vote until it has caught up")
	return b.store.Remove(ctx, id)
}

// Count returns the number of sessions on this node and the revision of the door's directory. The directory is read first, so any
// session that opens too late to be counted was placed using that revision or a newer one.
func (b *backend) Count() api.Count {
	var out api.Count
	if d := b.projection.Directory(); d != nil {
		out.Revision = d.Revision
	}
	if out.Sessions = b.awaited(b.View()); out.Sessions == 0 {
		out.Expired = b.door.ExpiredSessions()
	}
	out.Door, out.Obstacle = b.countDoor(), b.obstacle()
	return out
}

// Explain implements admin.Backend.
func (b *backend) Explain(host string, q api.RouteQuery) (api.RouteView, bool) {
	e, ok := b.door.Explain(host, balancer.FilterRequest{Document: q.Document, User: q.User, Client: q.Client, Path: q.Path})
	if !ok {
		return api.RouteView{}, false
	}
	out := api.RouteView{
		Application: e.Application, Strategy: e.Strategy.Name(), Rules: append([]string{}, e.Rules...), Path: e.Path,
	}
	for _, l := range e.Engines {
		out.Engines = append(out.Engines, api.RouteEngine{
			Engine: l.Engine, Eligible: l.Eligible, Reason: string(l.Reason), Rule: l.Rule,
			Sessions: l.Sessions, Weight: l.Weight, Spare: l.Spare, Score: l.Score, Loaded: l.Loaded, Usage: api.UsageOf(l.Usage),
		})
	}
	return out, true
}

// TestRule implements admin.Backend.
func (b *backend) TestRule(t api.RuleTest) (fits bool, engines []api.RuleTestEngine) {
	return b.projection.TestRule(t)
}

// Snapshot implements admin.Backend.
func (b *backend) Snapshot(w io.Writer, confirmed bool) error { return b.snapshot.Write(w, confirmed) }

// placedOf explains why a session was placed on its engine.
func placedOf(s session.Info) *api.Placed {
	c := s.Choice
	out := &api.Placed{Engines: c.Engines}
	among := fmt.Sprintf("of the %d engines that accepted new sessions at the time", c.Engines)
	switch {
	case s.Moved != nil && s.Moved.Why == session.MovedOnRequest:
		out.Code, out.Reason = api.PlacedRequested, "an operator moved it here"
	case s.Moved != nil && (s.Moved.Why == placement.Overloaded || s.Moved.Why == placement.Failing):
		out.Code, out.Reason = api.PlacedMoved, "its user reloaded the page while the previous engine was overloaded or failing"
	case s.Moved != nil || c.Moved:
		out.Code, out.Reason = api.PlacedMoved, "its previous engine was unavailable or no longer accepted it"
	case c.Adopted:
		out.Code, out.Reason = api.PlacedReturned, "it was already on this engine when the agent started"
	case c.Keyed:
		out.Code, out.Reason = api.PlacedKey, "the key that the client sends belongs to this engine"
	case s.Returning:
		out.Code, out.Reason = api.PlacedReturned, "its user's previous session was on this engine; see session.affinity"
	case c.Engines <= 1:
		out.Code, out.Reason = api.PlacedOnly, "no other engine accepted new sessions at the time"
	case c.ByDocument:
		out.Code, out.Reason = api.PlacedDocument,
			fmt.Sprintf("it was the best engine that had the document in memory (%d %s)", c.Holders, among)
	default:
		out.Code, out.Reason = api.PlacedBest, "placement.strategy chose it as the best "+among
	}
	return out
}

// seatOf returns a session's seat, or nil if it needs none.
func seatOf(v fsm.View, id fsm.SessionID) *api.SessionSeat {
	seat := v.Seat(id)
	if seat == nil {
		return nil
	}
	out := &api.SessionSeat{Kind: string(seat.Kind)}
	document := seat.Document
	if seat.Kind == fsm.SeatNamed {
		document = ""
	}
	if a := v.Assignment(seat.Kind, seat.User, document); a != nil {
		out.Since = a.Since.Time()
	}
	return out
}
