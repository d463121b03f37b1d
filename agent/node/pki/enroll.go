package pki

import (
	"cmp"
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"strings"
	"time"

	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/fsm/peer"
	"github.com/ushercluster/usher/transport"
)

// A machine that was configured before its cluster existed cannot have a join token, which names the CA. It enrolls instead: it
// trades a shared secret for a token. Each side proves that it has the secret by a MAC over its role and the connection's channel
// binding, so a proof can be neither relayed nor reflected.
//
//	machine                          any node
//	  |-- ID, name, proof -------------->|
//	  |<- proof, single-use join token --|

// minClusterSecret is the minimum length of a cluster secret. A host at a join address receives a proof, against which it could
// test guesses offline.
const minClusterSecret = 32

// ClusterSecret is the secret with which machines enroll.
type ClusterSecret struct{ key hidden }

// ReadClusterSecret reads a secret from a file, as ReadSecret does.
func ReadClusterSecret(file string) (ClusterSecret, error) {
	text, err := ReadSecret(file, "", strings.NewReader(""))
	if err != nil {
		return ClusterSecret{}, fmt.Errorf("cluster secret (--cluster-secret-file): %w", err)
	}
	if len(text) < minClusterSecret {
		return ClusterSecret{}, fmt.Errorf("the cluster secret in %s has fewer than %d characters: create one with openssl rand -hex 32",
			file, minClusterSecret)
	}
	return ClusterSecret{hide([]byte(text))}, nil
}

// proofs returns what the machine and the node must present on this connection.
func (s ClusterSecret) proofs(conn net.Conn) (machine, node []byte, err error) {
	binding, err := channelBinding(conn)
	prove := func(role string) []byte {
		mac := hmac.New(sha256.New, s.key.bytes())
		_, _ = mac.Write(append([]byte("usher enroll "+role+"\x00"), binding...))
		return mac.Sum(nil)
	}
	return prove("machine"), prove("node"), err
}

// Enrollment identifies a machine that requests a join token.
type Enrollment struct {
	NodeID peer.ID `json:"node_id"`
	Name   string  `json:"name"`
}

type enrollFrame struct {
	Enroll      *Enrollment `json:"enroll,omitempty"`
	EnrollProof []byte      `json:"enroll_proof,omitempty"`
}

type enrollReply struct {
	Proof []byte     `json:"proof,omitempty"`
	Token string     `json:"token,omitempty"`
	Error *JoinError `json:"error,omitempty"`
}

// ErrNoCluster means that the machine contacted by Enroll does not belong to a cluster yet either. See AnswerNoCluster.
var ErrNoCluster = errors.New("it has no cluster yet")

// noClusterNonce is the value with which AnswerNoCluster says that this machine has no cluster. It is public, so anyone can forge that
// response. The response is meant to prevent accidents, not attacks.
const noClusterNonce = "no cluster"

// AnswerNoCluster listens on bind, and makes Enroll at that address fail with ErrNoCluster until Close is called.
func AnswerNoCluster(ctx context.Context, nw transport.Network, bind string) (*DialBack, error) {
	return answerWith(ctx, nw, bind, []byte(noClusterNonce))
}

// Enroll requests a join token from the node at addr, and returns its text.
func Enroll(ctx context.Context, nw transport.Network, addr string, secret ClusterSecret, e Enrollment) (string, error) {
	dial := func(ctx context.Context, addr string) (net.Conn, error) { return nw.DialContext(ctx, "tcp", addr) }
	// The certificate is not verified, because the node authenticates itself by proving that it has the cluster secret.
	conn, err := dialServer(ctx, dial, addr, nil)
	if err != nil {
		if CheckDialBack(ctx, nw, addr, []byte(noClusterNonce)) == nil {
			return "", ErrNoCluster
		}
		return "", err
	}
	defer conn.Close()
	defer closeOnDone(ctx, conn)()
	return requestToken(conn, secret, e)
}

func requestToken(conn *tls.Conn, secret ClusterSecret, e Enrollment) (string, error) {
	_ = conn.SetDeadline(time.Now().Add(joinReplyTimeout))
	ours, theirs, err := secret.proofs(conn)
	if err != nil {
		return "", err
	}
	if err := writeFrame(conn, enrollFrame{&e, ours}); err != nil {
		return "", err
	}
	var reply enrollReply
	switch err := readFrame(conn, &reply); {
	case err != nil:
		return "", err
	case !hmac.Equal(reply.Proof, theirs):
		return "", errors.New("it belongs to a cluster, but does not have this secret: give all nodes the same --cluster-secret-file")
	case reply.Error != nil:
		return "", reply.Error
	}
	return reply.Token, nil
}

// enroll responds to an enrollment. A caller without the secret gets an empty response.
func (s *joinServer) enroll(ctx context.Context, conn net.Conn, f enrollFrame, log zerolog.Logger) enrollReply {
	refuse := func(err error) enrollReply {
		// Anyone can cause this warning, so its rate is limited.
		if from := addrOf(conn).String(); !s.refusals.exceeded(from, time.Now()) {
			s.refusals.record(from, time.Now())
			log.Warn().Err(err).Msg("enrollment refused")
		}
		return enrollReply{}
	}
	secret, err := ReadClusterSecret(s.handler.SecretFile)
	if err != nil {
		return refuse(err)
	}
	theirs, ours, err := secret.proofs(conn)
	if err != nil || !hmac.Equal(f.EnrollProof, theirs) {
		return refuse(cmp.Or(err, errors.New("the machine has a different cluster secret")))
	}
	ctx, cancel := context.WithTimeout(ctx, joinAnswerTimeout)
	defer cancel()
	token, refused := s.handler.Enroll(ctx, *f.Enroll)
	return enrollReply{Proof: ours, Token: token.Reveal(), Error: refused}
}
