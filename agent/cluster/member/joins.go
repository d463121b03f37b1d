package member

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"net"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/cluster/autopilot"
	"github.com/ushercluster/usher/agent/cluster/consensus"
	"github.com/ushercluster/usher/agent/cluster/rpc"
	"github.com/ushercluster/usher/agent/node"
	"github.com/ushercluster/usher/agent/node/pki"
	"github.com/ushercluster/usher/agent/node/vault"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
	"github.com/ushercluster/usher/transport"
)

// maxClockSkew is how far a joining machine's clock may differ from the cluster's time.
const maxClockSkew = 30 * time.Second

// JoinHandler admits new nodes to the cluster.
type JoinHandler struct {
	*node.Node
	Network transport.Network
	Store   *consensus.Store
	Vault   *vault.Vault
	Calls   *rpc.Client
	Central *autopilot.Central
}

// Admit decides a join request if this node is the leader, and otherwise forwards it to the leader. All checks run before the token
// is consumed, and the certificate is signed only after the node has been committed.
func (j *JoinHandler) Admit(ctx context.Context, r pki.JoinRequest, remote net.Addr) (pki.JoinAnswer, *pki.JoinError) {
	if !j.Store.Status().IsLeader {
		return j.forward(ctx, r)
	}
	view, err := j.Store.ReadHere(ctx)
	if err != nil {
		return pki.JoinAnswer{}, joinError(err)
	}
	if refused := j.checkJoin(view, r, j.Store.Now()); refused != nil {
		j.Log.Warn().Str(logs.Addr, remote.String()).Str("token", r.TokenID).Str("code", string(refused.Code)).Msg("join refused")
		return pki.JoinAnswer{}, refused
	}
	requested := r.Name
	if replaced := view.JoinToken(r.TokenID).Replace; replaced != "" {
		r.Name = strings.ToLower(replaced) // a replacement must have the name of the node that it replaces
	}
	warning := pki.CheckDialBack(ctx, j.Network, r.Advertise, r.Nonce)
	answer, err := j.commitNode(ctx, view, r)
	if err != nil {
		return pki.JoinAnswer{}, joinError(err)
	}
	if r.Name != requested {
		answer.Warnings = append(answer.Warnings,
			fmt.Sprintf("the join token replaces %s, so this node has that name instead of %s", r.Name, requested))
	}
	if warning != nil {
		answer.Warnings = append(answer.Warnings,
			warning.Error()+": the other nodes will not reach this one; open the port, or if the address is wrong, "+
				"correct --advertise (cluster.advertise in the configuration file) and restart the agent")
	}
	j.Log.Info().Str(logs.Peer, string(r.NodeID)).Str(logs.NodeName, r.Name).Str(logs.Addr, r.Advertise).Msg("node joined")
	return answer, nil
}

// AdmitForwarded handles a join request that another node forwarded. The joining machine's source address is unknown here,
// but the dial-back check of its advertised address is still made.
func (j *JoinHandler) AdmitForwarded(ctx context.Context, r pki.JoinRequest, via peer.ID) (pki.JoinAnswer, *pki.JoinError) {
	if !j.Store.Status().IsLeader {
		return pki.JoinAnswer{}, joinError(consensus.ErrNotLeader)
	}
	return j.Admit(ctx, r, viaAddr(via))
}

// enrollTokenLife is how long a machine has to use the token that it got for the cluster secret.
const enrollTokenLife = 10 * time.Minute

// Enroll creates a single-use join token for a machine that has the cluster secret. An operator who can put the secret in a node's
// configuration has the same authority as a user of its Unix socket, so the audit log records such a user. Enroll never replaces an
// existing node of the same name, because that node's disk may merely be unmounted.
func (j *JoinHandler) Enroll(ctx context.Context, e pki.Enrollment) (pki.JoinToken, *pki.JoinError) {
	view, err := j.Store.Read(ctx)
	if err != nil {
		return pki.JoinToken{}, joinError(err)
	}
	if !fsm.ClusterAcceptSecret.In(view) {
		const next = "give all nodes a new cluster secret, then run usher setting unset cluster.accept_secret"
		j.Notices.Set("cluster secret", "a machine tries to join with the cluster secret, which is revoked: "+next, j.Now())
		return pki.JoinToken{}, &pki.JoinError{Code: pki.JoinRevoked, Message: "the cluster secret is revoked", Next: next}
	}
	if n := view.FindNode(e.Name); n != nil && n.Name == e.Name && n.ID != e.NodeID {
		return pki.JoinToken{}, &pki.JoinError{Code: pki.JoinNameTaken, Message: "the cluster already has a node named " + n.Name,
			Next: "restore its data directory, or run usher node remove " + n.Name + " on another node"}
	}
	token, err := pki.NewJoinToken(rand.Reader, sha256.Sum256(view.Cluster().Roots[0]))
	if err != nil {
		return pki.JoinToken{}, joinError(err)
	}
	hash := token.Hash()
	_, err = j.Store.Apply(ctx, fsm.Proposal{
		Actor:   fsm.Actor{Kind: fsm.ActorLocal, ID: "cluster-secret", Via: j.Self},
		Command: &fsm.CreateJoinToken{ID: token.ID(), Hash: hash[:], Uses: 1, Expires: fsm.StampOf(j.Store.Now().Add(enrollTokenLife))},
	})
	if err != nil {
		return pki.JoinToken{}, joinError(err)
	}
	return token, nil
}

// viaAddr stands in for the source address of a forwarded join request. It names the forwarding node.
type viaAddr peer.ID

func (v viaAddr) Network() string { return "usher" }
func (v viaAddr) String() string  { return "via " + string(v) }

// checkJoin makes the checks that need no Raft commit. now is the cluster's time, not the local clock's.
func (j *JoinHandler) checkJoin(view fsm.View, r pki.JoinRequest, now time.Time) *pki.JoinError {
	tok := view.JoinToken(r.TokenID)
	if tok == nil || !r.MatchHash(tok.Hash) {
		return &pki.JoinError{Code: pki.JoinBadToken, Message: "the join token is not known to this cluster",
			Next: "create a new one with: usher join-token create"}
	}
	hash, err := r.KeyHash()
	if err != nil {
		return &pki.JoinError{Code: pki.JoinBadRequest, Message: err.Error()}
	}
	// The request's signature does not cover SealKey, so a repeated join must present the key that is stored for the node.
	if n := view.Node(r.NodeID); n != nil && !bytes.Equal(n.SealKey, r.SealKey) {
		return &pki.JoinError{Code: pki.JoinNameTaken, Message: fmt.Sprintf("node ID %s is taken by another key", r.NodeID),
			Next: "delete this machine's data directory and join again"}
	}
	if err := view.CheckJoinToken(r.TokenID, r.NodeID, hash[:], fsm.StampOf(now)); err != nil {
		return joinError(err)
	}
	if off := now.Sub(r.Time).Abs(); off > maxClockSkew {
		return &pki.JoinError{
			Code: pki.JoinClockSkew,
			Message: fmt.Sprintf("this machine's clock differs from the cluster's by %s (at most %s is allowed)", off.Round(time.Second),
				maxClockSkew),
			Next: "set the clock, preferably with NTP, and join again",
		}
	}
	if level := view.FeatureLevel(); r.FeatureLevel < level {
		return &pki.JoinError{
			Code:    pki.JoinUpgrade,
			Message: fmt.Sprintf("the cluster is at feature level %d, but this usher supports only level %d", level, r.FeatureLevel),
			Next:    "install the cluster's version of usher on this machine",
		}
	}
	return nil
}

// commitNode adds the node to the replicated state and signs its certificate.
func (j *JoinHandler) commitNode(ctx context.Context, view fsm.View, r pki.JoinRequest) (pki.JoinAnswer, error) {
	hash, err := r.KeyHash()
	if err != nil {
		return pki.JoinAnswer{}, err
	}
	var wraps []fsm.KeyWrap // edge nodes get no data keys, because they are exposed to attacks
	if r.Class == peer.ClassServer {
		if wraps, err = j.Vault.WrapsFor(view, r.NodeID, r.SealKey); err != nil {
			return pki.JoinAnswer{}, err
		}
	}
	ca, err := j.Vault.CA(view)
	if err != nil {
		return pki.JoinAnswer{}, err
	}
	cmd := &fsm.AdmitNode{
		TokenID: r.TokenID, Wraps: wraps,
		Node: fsm.Node{
			ID: r.NodeID, Name: r.Name, Class: r.Class, Addr: r.Advertise, Door: r.Door, Weight: peer.DefaultWeight,
			SealKey: r.SealKey, KeyHash: hash[:], FeatureLevel: r.FeatureLevel, Version: r.UsherVersion,
		},
	}
	if refused := j.checkReplacement(ctx, consensus.RemovedBy(view, cmd), r.Name); refused != nil {
		return pki.JoinAnswer{}, refused
	}
	if _, err = j.Propose(ctx, cmd); err != nil {
		return pki.JoinAnswer{}, err
	}
	if r.Class == peer.ClassServer {
		if err := j.Store.AddNonvoter(ctx, r.NodeID); err != nil {
			// The join still succeeds, because the autopilot adds the node to Raft at its next check.
			j.Log.Warn().Err(err).Str(logs.Peer, string(r.NodeID)).Msg("cannot add the new node to raft yet")
		}
	}
	id := transport.Identity{Cluster: view.Cluster().UUID, Class: r.Class, ID: r.NodeID}
	leaf, err := ca.Issue(r.CSR, id, j.Store.Now(), pki.CertificateLife)
	if err != nil {
		return pki.JoinAnswer{}, err
	}
	return j.joinAnswer(r, leaf, ca.CertDER()), nil
}

// checkReplacement refuses a join that would expel the node old while it runs, or while the quorum needs it. old is "" if the join
// replaces no node.
func (j *JoinHandler) checkReplacement(ctx context.Context, old peer.ID, name string) *pki.JoinError {
	const otherName = "join under another name, using a token created without --replace"
	if old == "" {
		return nil
	}

	if why := j.Central.WhyNeeded(ctx, old); why != "" {
		return &pki.JoinError{Code: pki.JoinNameTaken, Message: fmt.Sprintf("%s cannot be replaced now: %s", name, why),
			Next: otherName + ", and then remove the old node"}
	}

	// Ask the node itself, because gossip would still report one that was stopped a moment ago.
	if j.Store.Answering(ctx, []peer.ID{old}) == 0 {
		return nil
	}

	replace := "drain and stop it, and join again with the same token"
	if len(j.Store.Status().Voters) <= 2 { // Stopping it would cost the quorum that the join needs.
		replace = "drain it, run usher node remove " + name + ", and join with a token created without --replace"
	}
	return &pki.JoinError{Code: pki.JoinNameTaken, Message: name + " is running, and replacing it would expel it permanently",
		Next: otherName + "; or, to replace " + name + ", " + replace}
}

func (j *JoinHandler) joinAnswer(r pki.JoinRequest, leaf, ca []byte) pki.JoinAnswer {
	view := j.Store.View()
	c := view.Cluster()
	out := pki.JoinAnswer{
		ClusterID: c.UUID, ClusterName: c.Name, Chain: [][]byte{leaf, ca}, Roots: c.Roots, NodeName: r.Name,
	}
	for _, n := range view.Nodes() {
		if n.ID != r.NodeID && n.Addr != "" && len(out.Contacts) < 16 {
			out.Contacts = append(out.Contacts, n.Addr)
		}
	}
	return out
}

// forward sends a join request to the leader.
func (j *JoinHandler) forward(ctx context.Context, r pki.JoinRequest) (pki.JoinAnswer, *pki.JoinError) {
	leader := j.Store.Status().Leader
	if leader == "" || leader == j.Self {
		return pki.JoinAnswer{}, joinError(consensus.ErrNoQuorum)
	}
	answer, err := j.Calls.Join(ctx, leader, r)
	var refused *pki.JoinError
	switch {
	case errors.As(err, &refused):
		return pki.JoinAnswer{}, refused
	case err != nil:
		return pki.JoinAnswer{}, joinError(err)
	}
	return answer, nil
}

// joinError converts err into the error that is sent to the joining machine.
func joinError(err error) *pki.JoinError {
	var refused *pki.JoinError
	code := pki.JoinInternal
	switch {
	case errors.As(err, &refused):
		return refused
	case errors.Is(err, consensus.ErrDenied): // a command that only the leader may propose was forwarded to a new leader
		return &pki.JoinError{Code: pki.JoinNoQuorum, Message: "the central role has just moved", Next: "the join is retried automatically"}
	case fsm.IsCode(err, fsm.CodeExpired):
		code = pki.JoinExpired
	case fsm.IsCode(err, fsm.CodeExhausted):
		code = pki.JoinUsedUp
	case fsm.IsCode(err, fsm.CodeRevoked):
		code = pki.JoinRevoked
	case fsm.IsCode(err, fsm.CodeExists):
		code = pki.JoinNameTaken
	case fsm.IsCode(err, fsm.CodeRemoved):
		code = pki.JoinRemoved
	case fsm.IsCode(err, fsm.CodeInvalid):
		code = pki.JoinBadRequest
	case fsm.IsCode(err, fsm.CodeNotFound):
		code = pki.JoinBadToken
	case errors.Is(err, consensus.ErrNoQuorum), errors.Is(err, consensus.ErrUnknown),
		errors.Is(err, consensus.ErrNotLeader), errors.Is(err, context.DeadlineExceeded):
		return &pki.JoinError{Code: pki.JoinNoQuorum, Message: "the cluster has no quorum now: " + err.Error(),
			Next: "the join is retried automatically"}
	}
	return &pki.JoinError{Code: code, Message: err.Error()}
}
