// Package cluster serves the routes for operating the cluster itself: nodes, engines, the CA, settings, the audit log, snapshots,
// statistics and diagnostics.
package cluster

import (
	"context"
	"crypto/sha256"
	"crypto/x509"
	"encoding/hex"
	"encoding/pem"
	"errors"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/admin/fanout"
	"github.com/ushercluster/usher/agent/admin/overview"
	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/excerpt"
	"github.com/ushercluster/usher/agent/cluster/consensus"
	"github.com/ushercluster/usher/agent/cluster/rpc"
	"github.com/ushercluster/usher/agent/library/logarchive"
	"github.com/ushercluster/usher/agent/node/stats"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// Deps holds the dependencies of this package. All are required. admin.Config describes those that the agent provides.
type Deps struct {
	Overview        *overview.Service
	Statistics      *stats.Keeper
	Debug           Debug
	ValidateSetting func(key, value string) error
	GuardRemoval    func(*rest.Call, fsm.Command) error // see removal.Checker.GuardNode
	Seal            func(name string, plain []byte) (keyID uint64, sealed []byte, err error)
	Open            func(name string) ([]byte, error)
	SavedSnapshots  func() ([]api.SavedSnapshot, error)
	ArchivedAudit   func(from, below uint64, each func(*fsm.Audit) error) error
	Files           logarchive.Opener
}

type handlers struct {
	Deps
	snapshots fanout.Cache[api.SavedSnapshot]
	figures   fanout.Cache[api.Figures]
}

// Routes returns the routes of this package.
func Routes(d Deps) []rest.Route {
	h := &handlers{Deps: d}
	return slices.Concat(h.clusterRoutes(), h.statisticsRoutes(), h.authorityRoutes(), h.auditRoutes(), h.nodeRoutes(), h.settingRoutes(),
		h.snapshotRoutes(), h.doctorRoutes(), h.debugRoutes(), h.peerRoutes(), h.certificateRoutes(), h.restartRoutes())
}

func (h *handlers) clusterRoutes() []rest.Route {
	return []rest.Route{
		rest.ShowRoute("/v1/cluster", fsm.RoleViewer, "Show the cluster's ID, name and CA certificates",
			showCluster, rest.WithTables(fsm.InCluster)),
		rest.WriteRoute(http.MethodPost, "/v1/cluster/rename", fsm.KindRenameCluster, "Rename the cluster", renameCluster),
		rest.ShowRoute("/v1/central", fsm.RoleViewer, "Show the central node and the voters", h.showCentral, rest.WithFallback, rest.WithStatus),
		rest.ActionRoute(http.MethodPost, "/v1/central/move", fsm.RoleOperator, "Make another voter the central node",
			moveCentral, rest.WithOptionalBody, rest.WithAnyLevel),
	}
}

func (h *handlers) authorityRoutes() []rest.Route {
	return []rest.Route{
		rest.ShowRoute("/v1/ca", fsm.RoleViewer, "Show the cluster's CA, the nodes' certificates, and the progress of a CA replacement",
			showAuthority, rest.WithTables(fsm.InAuthority|fsm.InCluster|fsm.InNodes)),
		rest.WriteRoute(http.MethodPost, "/v1/ca/rotate", fsm.KindReplaceCA, "Replace the CA in three phases, without interruption",
			h.rotateAuthority),
	}
}

func showCluster(_ *rest.Call, v fsm.View) (api.Cluster, error) {
	return clusterOf(v)
}

func clusterOf(v fsm.View) (api.Cluster, error) {
	row := v.Cluster()
	if row == nil {
		return api.Cluster{}, fsm.ErrNoState
	}
	out := api.Cluster{
		Row: rest.RowOf(row.Meta), ID: row.UUID, Name: row.Name, Born: row.Born.Time(),
		FeatureLevel: row.FeatureLevel, Fingerprints: make([]string, 0, len(row.Roots)), Authorities: make([]string, 0, len(row.Roots)),
		RecoveryKeyID: fsm.RecoveryKeyID(row.RecoveryPublic),
	}
	for _, der := range row.Roots {
		sum := sha256.Sum256(der)
		out.Fingerprints = append(out.Fingerprints, hex.EncodeToString(sum[:]))
		out.Authorities = append(out.Authorities, string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})))
	}
	return out, nil
}

func renameCluster(c *rest.Call, in api.Rename) (api.Cluster, error) {
	if _, err := c.Propose(&fsm.RenameCluster{Name: in.Name}); err != nil {
		return api.Cluster{}, err
	}
	return clusterOf(c.View)
}

func (h *handlers) showCentral(c *rest.Call, v fsm.View) (api.Central, error) {
	s := h.Overview.State(v)
	voters := []api.Voter{}
	var reachable []api.Ref
	for _, n := range s.Nodes() {
		if !n.Voter {
			continue
		}

		voter := api.Voter{Ref: api.Ref{ID: n.ID, Name: n.Name}, Status: n.Status, CannotReach: rest.NonNil(n.CannotReach)}
		voters = append(voters, voter)

		isCutOff := slices.Contains(s.Peers.Of(s.Self).Load.BrokenLinks, n.ID)
		if n.Status == peer.StatusAlive && !isCutOff {
			reachable = append(reachable, voter.Ref)
		}
	}

	fanout.Each(c.BoundedContext(), reachable, func(ctx context.Context, n api.Ref) {
		progress := progressOf(s.Raft)
		if n.ID != s.Self {
			local, _ := c.Peers().Local(ctx, n.ID) // An error leaves the progress unknown.
			progress = local.Progress
		}
		if progress == nil {
			return
		}

		voter := &voters[slices.IndexFunc(voters, func(v api.Voter) bool { return v.ID == n.ID })]
		voter.Lag = new(max(s.Raft.CommitIndex, progress.Applied) - progress.Applied)
		if progress.LastContact >= 0 {
			voter.LastContact = new(api.Duration(progress.LastContact.Round(time.Millisecond)))
		}
	})

	out := centralOf(c, v)
	out.Voters = &voters
	return out, nil
}

func progressOf(r rest.RaftStatus) *rpc.Progress {
	return &rpc.Progress{Applied: r.AppliedIndex, LastContact: r.LastContact}
}

func centralOf(c *rest.Call, v fsm.View) api.Central {
	r := c.Backend().Raft()
	out := api.Central{Term: r.Term, Quorum: r.Quorum}
	if r.Leader != "" {
		ref := rest.RefOf(v, r.Leader)
		out.Node = &ref
	}
	return out
}

func moveCentral(c *rest.Call, in api.CentralMove) (api.Central, error) {
	b := c.Backend()
	before := b.Raft().Leader
	to := peer.ID("")
	if in.To != "" {
		n, err := rest.FindNode(b.View(), in.To)
		if err != nil {
			return api.Central{}, err
		}
		to = n.ID
	}
	for try := 1; ; try++ {
		if err := moveProblem(b.MoveCentral(c.ContextWithCredential(), to)); err != nil {
			return api.Central{}, err
		}
		if awaitLeader(c, before, to) {
			break
		}
		if try == moveTries { // A try fails if a third node wins the election, so give up only after several.
			return api.Central{}, rest.NewProblem(http.StatusConflict, api.CodeConflict, "the chosen node did not become the central node",
				"see usher central show, and try again")
		}
	}
	c.SetView(b.View())
	return centralOf(c, c.View), nil
}

// moveProblem converts the error of a failed move of the central role to a problem with status 409. It returns err unchanged if err
// is nil or already has a more specific problem code.
func moveProblem(err error) error {
	var refused *fsm.Error
	var p *api.Problem
	if err == nil || errors.As(err, &refused) || errors.As(err, &p) || errors.Is(err, consensus.ErrNoQuorum) ||
		errors.Is(err, context.DeadlineExceeded) || errors.Is(err, context.Canceled) {
		return err
	}
	return rest.NewProblem(http.StatusConflict, api.CodeConflict, err.Error(), "see usher central show, and try again")
}

const moveTries = 3

// awaitLeader waits until this node sees the node to as the leader or, if to is empty, any node other than before. It returns false
// on timeout.
func awaitLeader(c *rest.Call, before, to peer.ID) bool {
	ctx, cancel := context.WithTimeout(c.BoundedContext(), rest.CatchUpTimeout/moveTries)
	defer cancel()
	t := time.NewTicker(10 * time.Millisecond)
	defer t.Stop()
	for {
		now := c.Backend().Raft().Leader
		if now != "" && (now == to || to == "" && now != before) {
			return true
		}
		select {
		case <-t.C:
		case <-ctx.Done():
			return false
		}
	}
}

func showAuthority(_ *rest.Call, v fsm.View) (api.Authority, error) {
	return authorityOf(v)
}

func (h *handlers) rotateAuthority(c *rest.Call, _ api.Nothing) (api.Authority, error) {
	if err := checkRotation(h.Overview.State(c.Backend().View())); err != nil {
		return api.Authority{}, err
	}
	if _, err := c.Propose(&fsm.ReplaceCA{}); err != nil {
		return api.Authority{}, err
	}
	return authorityOf(c.View)
}

// checkRotation refuses to begin a replacement of the CA that would wait for nodes which are known to be down.
func checkRotation(s overview.State) error {
	if row := s.View.Authority(); row != nil && row.Phase != fsm.CADone || !s.Raft.Quorum {
		return nil // A replacement is running or there is no quorum, so let the proposal fail with that more relevant error.
	}
	var down []string
	for _, n := range s.Nodes() {
		if n.Status == peer.StatusFailed || n.Status == peer.StatusLeft {
			down = append(down, n.Name)
		}
	}
	if len(down) == 0 {
		return nil
	}
	return rest.NewProblem(http.StatusConflict, api.Code(fsm.CodeState),
		"the certificate authority cannot be replaced while nodes are down: "+excerpt.Of(strings.Join(down, ", "), 256),
		"start them, or remove those that are lost with usher node remove")
}

func authorityOf(v fsm.View) (api.Authority, error) {
	cluster := v.Cluster()
	if cluster == nil {
		return api.Authority{}, fsm.ErrNoState
	}
	out := api.Authority{Phase: string(fsm.CADone), Waits: []api.Ref{}, Roots: []api.Root{}, Members: []api.Certificate{}}
	if row := v.Authority(); row != nil {
		out.Row, out.Phase, out.Since = rest.RowOf(row.Meta), string(row.Phase), row.Since.Time()
	}
	for i, der := range cluster.Roots {
		sum := sha256.Sum256(der)
		root := api.Root{Fingerprint: hex.EncodeToString(sum[:]), Signs: i == 0}
		if cert, err := x509.ParseCertificate(der); err == nil { // A damaged certificate is shown without dates.
			root.From, root.Until = cert.NotBefore, cert.NotAfter
		}
		out.Roots = append(out.Roots, root)
	}
	for _, n := range v.CAWaits() {
		out.Waits = append(out.Waits, api.Ref{ID: n.ID, Name: n.Name})
	}
	for _, n := range v.Nodes() {
		if cr := v.Credential(n.ID); cr != nil {
			out.Members = append(out.Members, api.Certificate{
				Node: api.Ref{ID: n.ID, Name: n.Name}, Issuer: hex.EncodeToString(cr.Issuer), From: cr.From.Time(), Until: cr.Until.Time(),
			})
		} else {
			out.Unknown = append(out.Unknown, api.Ref{ID: n.ID, Name: n.Name})
		}
	}
	slices.SortFunc(out.Members, func(a, b api.Certificate) int { return a.Until.Compare(b.Until) })
	return out, nil
}
