package pki

import (
	"context"
	"fmt"
	"io"
	"net"
	"sync"
	"time"

	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/fsm/peer"
)

const (
	joinReadTimeout   = 10 * time.Second
	joinAnswerTimeout = 20 * time.Second
	joinWriteTimeout  = 5 * time.Second
	maxJoins          = 16 // concurrent joins
	maxContacts       = 64 // the new node discovers the rest by gossip
)

// Admit decides on a well-formed join request: it checks the token, admits the node by
// compare-and-set, and signs the certificate after the commit. The same request may be repeated,
// and must then succeed again. Admit must return when ctx ends, after at most 20 seconds. Up to 16
// goroutines call it concurrently.
type Admit func(ctx context.Context, r JoinRequest, remote net.Addr) (JoinAnswer, *JoinError)

// JoinHandler holds the callbacks of ServeJoins. They must be safe for concurrent use.
type JoinHandler struct {
	Admit   Admit
	Removed func(id peer.ID) bool // reports whether the local state lists the node as removed
	// License returns this cluster's license for comparisons; an error means that it is not
	// available now. If License is nil, licenses are not compared.
	License func() (License, error)
	// OnCompared is called with the outcome after the response has been sent to the other cluster. It must return when ctx ends.
	OnCompared func(ctx context.Context, ours License, other ClusterClaim, v Verdict)
	// SecretFile holds the cluster secret. It is read for each enrollment, so that it can be changed. If it is "", all are refused.
	SecretFile string
	// Enroll creates a join token for a machine that has proved that it has the cluster secret.
	Enroll func(ctx context.Context, e Enrollment) (JoinToken, *JoinError)
}

// ServeJoins handles Join, Enroll, AskRemoved and CompareLicenses requests on ln, whose connections must use TLS with the cluster port's
// certificate. When ctx ends, it closes ln and all connections, waits for their handlers and returns nil. It returns an error if ln
// fails first. A client that sends no valid frame gets no response.
func ServeJoins(ctx context.Context, ln net.Listener, handler JoinHandler, log zerolog.Logger) error {
	s := joinServer{handler: handler, log: log}
	defer s.work.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel() // Cancel first, so that s.work.Wait does not wait for open connections.
	defer closeOnDone(ctx, ln)()
	// Take the slot before accepting, so that joins beyond the limit wait in the listener's backlog.
	slots := make(chan struct{}, maxJoins)
	for {
		select {
		case slots <- struct{}{}:
		case <-ctx.Done():
			return nil
		}
		conn, err := ln.Accept()
		if ctx.Err() != nil {
			if err == nil {
				_ = conn.Close()
			}
			return nil
		}
		if err != nil {
			return fmt.Errorf("accept join: %w", err)
		}
		s.work.Go(func() {
			defer func() { <-slots }()
			s.serve(ctx, conn)
		})
	}
}

// closeOnDone closes c when ctx ends. The returned function cancels this, or waits for a Close that has already started.
func closeOnDone(ctx context.Context, c io.Closer) (release func()) {
	closed := make(chan struct{})
	stop := context.AfterFunc(ctx, func() {
		defer close(closed)
		_ = c.Close()
	})
	return func() {
		if !stop() {
			<-closed
		}
	}
}

type joinServer struct {
	handler  JoinHandler
	log      zerolog.Logger
	failures failureLimiter
	refusals failureLimiter // limits the log lines about enrollments
	work     sync.WaitGroup
}

// serve handles one connection.
func (s *joinServer) serve(ctx context.Context, conn net.Conn) {
	defer conn.Close()
	defer closeOnDone(ctx, conn)()
	log := s.log.With().Stringer(logs.Addr, addrOf(conn)).Logger()

	var o firstFrame
	_ = conn.SetDeadline(time.Now().Add(joinReadTimeout))
	if err := readFrame(conn, &o); err != nil {
		log.Debug().Err(err).Msg("no join request was received")
		return
	}
	if o.CheckRemoved.Valid() {
		s.reply(conn, removedReply{Removed: s.handler.Removed(o.CheckRemoved)}, log)
		return
	}
	if o.License != nil {
		s.compareLicenses(ctx, conn, *o.License, log)
		return
	}
	if o.Enroll != nil {
		s.reply(conn, s.enroll(ctx, conn, o.enrollFrame, log), log)
		return
	}
	r := o.JoinRequest
	if bad := r.check(); bad != nil {
		// The sender is not authenticated, so do not add fields of r to the log.
		log.Debug().Str(logs.Status, string(bad.Code)).Err(bad).Msg("join request is malformed")
		s.reply(conn, joinReply{Error: bad}, log)
		return
	}
	log = log.With().Str(logs.Peer, string(r.NodeID)).Str(logs.NodeName, r.Name).Logger()
	reply := s.admit(ctx, r, conn.RemoteAddr())
	if reply.Error != nil {
		log.Info().Str(logs.Status, string(reply.Error.Code)).Err(reply.Error).Msg("join refused")
	} else {
		log.Info().Msg("join granted")
	}
	s.reply(conn, reply, log)
}

// admit calls the handler with a deadline that expires before the joining machine's own timeout.
func (s *joinServer) admit(ctx context.Context, r JoinRequest, remote net.Addr) joinReply {
	ctx, cancel := context.WithTimeout(ctx, joinAnswerTimeout)
	defer cancel()
	answer, refused := s.handler.Admit(ctx, r, remote)
	if refused != nil {
		return joinReply{Error: refused}
	}
	answer.Contacts = answer.Contacts[:min(len(answer.Contacts), maxContacts)]
	return joinReply{Answer: &answer}
}

// reply sends a response. If it is lost, the joining machine repeats its request with the same key and is admitted again.
func (s *joinServer) reply(conn net.Conn, reply any, log zerolog.Logger) {
	_ = conn.SetDeadline(time.Now().Add(joinWriteTimeout))
	if err := writeFrame(conn, reply); err != nil {
		log.Warn().Err(err).Msg("cannot send the join response")
	}
}

// addrOf is the remote address, or an empty one for connections without any.
func addrOf(conn net.Conn) fmt.Stringer {
	if a := conn.RemoteAddr(); a != nil {
		return a
	}
	return noAddr{}
}

type noAddr struct{}

func (noAddr) String() string { return "" }

// firstFrame is the union of the requests that can start a join connection.
type firstFrame struct {
	removedRequest
	licenseFrame
	enrollFrame
	JoinRequest
}
