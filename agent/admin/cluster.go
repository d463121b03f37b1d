package admin

import (
	"context"
	"crypto/sha256"
	"crypto/x509"
	"encoding/hex"
	"encoding/pem"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/cluster/consensus"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

func showCluster(c *call) (api.Cluster, error) {
	v, err := c.read()
	if err != nil {
		return api.Cluster{}, err
	}
	return clusterOf(v)
}

func clusterOf(v fsm.View) (api.Cluster, error) {
	row := v.Cluster()
	if row == nil {
		return api.Cluster{}, fsm.ErrNoState
	}
	out := api.Cluster{
		Row: rowOf(row.Meta), ID: row.UUID, Name: row.Name, Born: row.Born.Time(),
		FeatureLevel: row.FeatureLevel, Fingerprints: make([]string, 0, len(row.Roots)), Authorities: make([]string, 0, len(row.Roots)),
	}
	for _, der := range row.Roots {
		sum := sha256.Sum256(der)
		out.Fingerprints = append(out.Fingerprints, hex.EncodeToString(sum[:]))
		out.Authorities = append(out.Authorities, string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})))
	}
	return out, nil
}

func renameCluster(c *call, in api.Rename) (api.Cluster, error) {
	if _, err := c.propose(&fsm.RenameCluster{Name: in.Name}); err != nil {
		return api.Cluster{}, err
	}
	return clusterOf(c.view)
}

func showCentral(c *call) (api.Central, error) {
	v, err := c.read()
	if err != nil {
		return api.Central{}, err
	}
	return c.centralOf(v), nil
}

func (c *call) centralOf(v fsm.View) api.Central {
	r := c.s.cfg.Backend.Raft()
	out := api.Central{Term: r.Term, Quorum: r.Quorum}
	if r.Leader != "" {
		ref := refOf(v, r.Leader)
		out.Node = &ref
	}
	return out
}

func moveCentral(c *call, in api.CentralMove) (api.Central, error) {
	b := c.s.cfg.Backend
	before := b.Raft().Leader
	to := peer.ID("")
	if in.To != "" {
		n, err := findNode(b.View(), in.To)
		if err != nil {
			return api.Central{}, err
		}
		to = n.ID
	}
	for try := 1; ; try++ {
		if err := moveProblem(b.MoveCentral(c.contextWithCredential(), to)); err != nil {
			return api.Central{}, err
		}
		if c.awaitLeader(before, to) {
			break
		}
		if try == moveTries { // Each try can fail because a third node wins the election.
			return api.Central{}, problem(http.StatusConflict, api.CodeConflict, "the chosen node did not become the central node", "see usher central show, and try again")
		}
	}
	c.setView(b.View())
	return c.centralOf(c.view), nil
}

// moveProblem reports why the central role could not move as a conflict, unless err already has a
// more specific code.
func moveProblem(err error) error {
	var refused *fsm.Error
	var p *api.Problem
	if err == nil || errors.As(err, &refused) || errors.As(err, &p) || errors.Is(err, consensus.ErrNoQuorum) ||
		errors.Is(err, context.DeadlineExceeded) || errors.Is(err, context.Canceled) {
		return err
	}
	return problem(http.StatusConflict, api.CodeConflict, err.Error(), "see usher central show, and try again")
}

const moveTries = 3

// awaitLeader waits until this node sees the node to as the leader or, if to is empty, any node other than before. It returns false
// on timeout.
func (c *call) awaitLeader(before, to peer.ID) bool {
	ctx, cancel := context.WithTimeout(c.boundedContext(), catchUp/moveTries)
	defer cancel()
	t := time.NewTicker(10 * time.Millisecond)
	defer t.Stop()
	for {
		now := c.s.cfg.Backend.Raft().Leader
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

func showAuthority(c *call) (api.Authority, error) {
	v, err := c.read()
	if err != nil {
		return api.Authority{}, err
	}
	return authorityOf(v)
}

func rotateAuthority(c *call, _ api.Nothing) (api.Authority, error) {
	if err := c.clusterState(c.s.cfg.Backend.View()).checkRotation(); err != nil {
		return api.Authority{}, err
	}
	started, err := c.propose(&fsm.ReplaceCA{})
	if err != nil {
		return api.Authority{}, err
	}
	// Below feature level 10, the command leaves join tokens valid. These proposals must not carry the request's
	// Idempotency-Key, which would make them repeats of that command.
	for _, t := range c.view.JoinTokens() {
		if t.Revoked != 0 || t.Created > started.Revision {
			continue
		}
		p := fsm.Proposal{Known: c.view.Revision(), Actor: c.caller.actor(c.self()), Command: &fsm.RevokeJoinToken{ID: t.ID}}
		if _, err := c.awaitApplied(c.s.cfg.Backend.Apply(c.contextWithCredential(), p)); err != nil {
			return api.Authority{}, fmt.Errorf("the replacement has begun, but join token %s could not be revoked: %w", t.ID, err)
		}
	}
	return authorityOf(c.view)
}

// checkRotation refuses to begin a replacement of the CA that would wait for nodes which are known to be down.
func (s clusterState) checkRotation() error {
	if row := s.view.Authority(); row != nil && row.Phase != fsm.CADone || !s.raft.Quorum {
		return nil // The proposal will fail with a more relevant error.
	}
	var down []string
	for _, n := range s.nodes() {
		if n.Status == peer.StatusFailed || n.Status == peer.StatusLeft {
			down = append(down, n.Name)
		}
	}
	if len(down) == 0 {
		return nil
	}
	return problem(http.StatusConflict, api.Code(fsm.CodeState),
		"the certificate authority cannot be replaced while nodes are down: "+truncate(strings.Join(down, ", "), 256),
		"start them, or remove those that are lost with usher node remove")
}

func authorityOf(v fsm.View) (api.Authority, error) {
	cluster := v.Cluster()
	if cluster == nil {
		return api.Authority{}, fsm.ErrNoState
	}
	out := api.Authority{Phase: string(fsm.CADone), Waits: []api.Ref{}, Roots: []api.Root{}, Members: []api.Certificate{}}
	if row := v.Authority(); row != nil {
		out.Row, out.Phase, out.Since = rowOf(row.Meta), string(row.Phase), row.Since.Time()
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
