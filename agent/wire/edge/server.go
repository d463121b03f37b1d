package edge

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/base/cadence"
	"github.com/ushercluster/usher/agent/base/clientaddr"
	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/wire/http1"
)

const (
	// doorSilence is how long a door may stay silent after a missed ping, while another one responds, before its users are disconnected.
	doorSilence = 10 * time.Second
	// linkSilence replaces doorSilence if no other door shows that the network works. It is a minute, and the time to reconnect.
	linkSilence = time.Minute + 15*time.Second
	// steadyGap is the longest pause between the responses of a door that counts as responding throughout.
	steadyGap    = pingEvery + pingTimeout
	stallTimeout = 10 * time.Minute // how long either side may read nothing while data is waiting
	// backupDelay is how long a user waits for a regular door before a backup door may be used. All spares of a regular door may be in
	// use for a round trip.
	backupDelay   = 250 * time.Millisecond
	burstDelay    = 3 * time.Second // replaces backupDelay while a regular door is known to respond
	acceptPause   = 100 * time.Millisecond
	maxHandshakes = 1024 // unauthenticated connections to the inside port; one address gets a quarter
)

// Server is an edge. It only accepts connections, and never dials.
type Server struct {
	Users, Inside net.Listener
	Redirect      net.Listener // optional: redirects plain HTTP to Users
	Secret        string
	Limits        clientaddr.Limits // for Users and Redirect together
	// Balancers, if set, are the only networks that may connect to Users and Redirect, and must send PROXY protocol headers.
	Balancers []netip.Prefix
	Log       zerolog.Logger

	tls     *tls.Config
	spares  chan *spare  // between its pings, each spare of a regular door is offered on this channel
	backups chan *spare  // like spares, for backup doors
	regular atomic.Int64 // when a regular (non-backup) door last responded, in Unix nanoseconds
	damper  logs.Damper
	running sync.WaitGroup

	mu    sync.Mutex
	doors map[netip.Addr]*door
}

// door tracks whether the doors at one IP address still respond.
type door struct {
	ctx   context.Context // ends when the door is considered lost
	lose  context.CancelFunc
	heard time.Time
	since time.Time // from when it has responded without a pause of steadyGap
}

// spare is an authenticated connection from a door.
type spare struct {
	*tls.Conn
	door   *door
	backup bool
}

// Run serves until ctx ends or a listener is closed. It then closes all listeners and connections.
func (s *Server) Run(ctx context.Context) (err error) {
	if s.tls, err = tlsConfig(s.Secret, roleEdge, roleDoor); err != nil {
		return err
	}
	s.spares, s.backups, s.doors = make(chan *spare), make(chan *spare), map[netip.Addr]*door{}
	run, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	var users, handshakes clientaddr.Counter
	inside := clientaddr.Limits{All: maxHandshakes, PerAddr: maxHandshakes / 4}
	s.running.Go(func() { fail(s.accept(run, s.Inside, &handshakes, inside, s.serveDoor)) })
	limits, serveUser, redirect := s.Limits, s.serveUser, s.redirect
	// All users share the balancer's address, so the limit per address is applied to the source in the PROXY header instead.
	if len(s.Balancers) > 0 {
		sources := new(clientaddr.Counter)
		limits.PerAddr, serveUser, redirect = 0, s.behindBalancer(sources, serveUser), s.behindBalancer(sources, redirect)
	}
	s.running.Go(func() { fail(s.accept(run, s.Users, &users, limits, serveUser)) })
	if s.Redirect != nil {
		s.running.Go(func() { fail(s.accept(run, s.Redirect, &users, limits, redirect)) })
	}
	s.running.Wait()
	if ctx.Err() == nil {
		return context.Cause(run)
	}
	return nil
}

// accept accepts connections from l, and closes those that exceed limits. For each of the others, it sets a deadline of stepTimeout and
// calls serve in a new goroutine. serve must close the connection.
func (s *Server) accept(
	ctx context.Context, l net.Listener, open *clientaddr.Counter, limits clientaddr.Limits, serve func(context.Context, net.Conn),
) error {
	defer closeWith(ctx, l)()
	for {
		c, err := l.Accept()
		if err != nil {
			if errors.Is(err, net.ErrClosed) || cadence.Sleep(ctx, acceptPause) != nil {
				return fmt.Errorf("accept connections: %w", err)
			}
			s.warn("cannot accept a connection", l.Addr(), err) // Descriptors have probably run out for a moment, so try again.
			continue
		}
		from := clientaddr.Key(addrOf(c.RemoteAddr()).Addr())
		if err := open.Enter(from, limits); err != nil {
			s.warn("connection refused", c.RemoteAddr(), err)
			_ = c.Close()
			continue
		}
		s.running.Go(func() {
			defer open.Leave(from)
			defer closeWith(ctx, c)()
			_ = c.SetDeadline(time.Now().Add(stepTimeout))
			serve(ctx, c)
		})
	}
}

// warn logs a warning. It limits the rate of each message, because unauthenticated clients can cause them.
func (s *Server) warn(message string, a net.Addr, err error) {
	if show, hidden := s.damper.See(message, time.Now()); show {
		s.Log.Warn().Stringer(logs.Addr, a).Err(err).Uint64("repeated", hidden).Msg(message)
	}
}

// serveDoor authenticates a door's connection, and then pings it until a user takes it.
func (s *Server) serveDoor(ctx context.Context, nc net.Conn) {
	c := &spare{Conn: tls.Server(nc, s.tls)}
	if err := c.HandshakeContext(ctx); err != nil {
		s.warn("handshake on the inside port failed; if this is a door, compare edge.secret with the secret file", nc.RemoteAddr(), err)
		_ = nc.Close()
		return
	}
	// The pings run in a new goroutine, so that serveDoor returns and the connection stops counting toward maxHandshakes.
	s.running.Go(func() {
		for s.send(ctx, c, ping) {
			offers := s.spares
			if c.backup {
				offers = s.backups
			}
			select {
			case offers <- c:
				return
			case <-time.After(pingEvery):
			case <-ctx.Done():
			}
		}
	})
}

// send sends a message and reports whether the door has confirmed it. If not, it closes the spare.
func (s *Server) send(ctx context.Context, c *spare, message string) bool {
	var reply [1]byte
	_ = c.SetDeadline(time.Now().Add(pingTimeout))
	_, err := io.WriteString(c, message)
	if err == nil {
		_, err = io.ReadFull(c, reply[:])
	}
	if message == ping { // only the reply to a ping says whether the door is a backup
		c.backup = string(reply[:]) == backup
	}
	if err == nil && (string(reply[:]) == confirm || string(reply[:]) == backup) && ctx.Err() == nil {
		if !c.backup {
			s.regular.Store(time.Now().UnixNano())
		}
		c.door = s.heard(ctx, addrOf(c.RemoteAddr()).Addr())
		return true
	}
	_ = c.NetConn().Close()
	// Only a timeout suggests that the door is lost. A door that shuts down closes its spares, and its users must stay connected.
	if errors.Is(err, os.ErrDeadlineExceeded) {
		s.running.Go(func() { s.loseIfSilent(ctx, addrOf(c.RemoteAddr()).Addr()) })
	}
	return false
}

// heard records that a door has responded, and returns that door.
func (s *Server) heard(ctx context.Context, at netip.Addr) *door {
	s.mu.Lock()
	defer s.mu.Unlock()
	d := s.doors[at]
	if d == nil {
		d = new(door)
		d.ctx, d.lose = context.WithCancel(ctx)
		s.doors[at] = d
	}
	if time.Since(d.heard) > stepTimeout {
		s.Log.Info().Stringer(logs.Addr, at).Msg("door connected")
	}
	if time.Since(d.heard) > steadyGap {
		d.since = time.Now()
	}
	d.heard = time.Now()
	return d
}

// loseIfSilent disconnects the users of a door whose machine has disappeared. TCP would keep them waiting for up to 15 minutes.
func (s *Server) loseIfSilent(ctx context.Context, at netip.Addr) {
	wait := doorSilence
	for cadence.Sleep(ctx, wait) == nil && s.judge(at) {
		wait = pingEvery
	}
}

// judge disconnects the users of a door if it is lost. It returns true if the door is silent, but not lost yet.
func (s *Server) judge(at netip.Addr) (isUndecided bool) {
	s.mu.Lock()
	defer s.mu.Unlock()

	now := time.Now()
	d := s.doors[at]
	if d == nil || now.Sub(d.heard) < doorSilence {
		return false
	}
	if !d.isLost(s.doors, now) {
		return true
	}

	s.Log.Warn().Stringer(logs.Addr, at).Msg("door does not respond; closing its connections")
	d.lose()
	delete(s.doors, at)
	return false
}

// isLost reports whether a door that has been silent for doorSilence must be given up. If all doors are silent, the link to them may be
// down, and their connections would survive that (ADR 0107). When it returns, each door gets doorSilence to reconnect.
func (d *door) isLost(all map[netip.Addr]*door, now time.Time) bool {
	for _, other := range all {
		isWitness := now.Sub(other.heard) <= steadyGap && now.Sub(other.since) >= doorSilence
		if isWitness {
			return true
		}
	}
	return now.Sub(d.heard) >= linkSilence
}

// serveUser waits for the user's first byte before it takes a spare, so that port scans and health checks cost the doors nothing.
func (s *Server) serveUser(ctx context.Context, user net.Conn) {
	defer user.Close()
	var first [1]byte
	if _, err := io.ReadFull(user, first[:]); err != nil {
		return
	}
	c := s.takeSpare(ctx, user)
	if c == nil {
		return
	}
	defer c.NetConn().Close()
	defer closeWith(c.door.ctx, c.NetConn())()
	_, _ = user.SetDeadline(time.Time{}), c.SetDeadline(time.Time{}) // The door enforces the idle timeouts.
	var upload sync.WaitGroup
	upload.Go(func() {
		pipe(c, io.MultiReader(strings.NewReader(string(first[:])), user))
		_, _ = io.Copy(io.Discard, user) // Unread data would cause a reset, and the user would lose the response.
	})
	pipe(user, c)
	_ = c.NetConn().Close()
	_ = user.SetReadDeadline(time.Now().Add(stepTimeout))
	upload.Wait()
}

// takeSpare returns the connection of a door that has accepted the user, or nil.
func (s *Server) takeSpare(ctx context.Context, user net.Conn) *spare {
	var backups chan *spare // nil, and thus never ready, until backup doors may be used
	for began, waited, late := time.Now(), time.After(backupDelay), time.After(stepTimeout); ; {
		var c *spare
		select {
		case c = <-s.spares:
		case c = <-backups:
		case <-waited:
			// A burst that uses up a regular door's spares must not spill over to a door that is failing or about to stop.
			if time.Since(time.Unix(0, s.regular.Load())) < pingEvery+backupDelay && time.Since(began) < burstDelay {
				waited = time.After(backupDelay)
			} else {
				backups = s.backups
			}
			continue
		case <-late:
			s.warn("no door is available for a user; see usher status in the cluster", user.RemoteAddr(), nil)
			return nil
		case <-ctx.Done():
			return nil
		}
		if s.send(ctx, c, proxyHeader(user.RemoteAddr(), user.LocalAddr())) {
			return c
		}
	}
}

// pipe copies until either side fails or src ends, and then closes dst for writing.
func pipe(dst net.Conn, src io.Reader) {
	buf := make([]byte, 16<<10) // one TLS record
	for {
		n, err := src.Read(buf)
		_ = dst.SetWriteDeadline(time.Now().Add(stallTimeout))
		if _, failed := dst.Write(buf[:n]); failed != nil || err != nil {
			break
		}
	}
	_ = closeWrite(dst)
}

func closeWrite(c net.Conn) error {
	if w, ok := c.(interface{ CloseWrite() error }); ok {
		return w.CloseWrite()
	}
	return nil
}

// redirect reads one plain HTTP request and redirects it to the same URL with HTTPS. An invalid request gets a 400.
func (s *Server) redirect(_ context.Context, c net.Conn) {
	defer c.Close()
	r := http1.NewReader(c, http1.NewBuffers(http1.Limits{}))
	defer r.Release()
	head := "400 Bad Request"
	if q, err := r.ReadRequest(); err == nil && len(q.Host) > 0 && q.Path[0] == '/' {
		host := secureHost(string(q.Host), addrOf(s.Redirect.Addr()).Port(), addrOf(s.Users.Addr()).Port())
		head = "308 Permanent Redirect\r\nLocation: https://" + host + string(q.AppendTarget(nil))
	}
	pipe(c, strings.NewReader("HTTP/1.1 "+head+"\r\nCache-Control: no-store\r\nConnection: close\r\nContent-Length: 0\r\n\r\n"))
	_, _ = io.Copy(io.Discard, c) // Closing with unread data would cause a reset, so read until the deadline.
}

// secureHost returns the host and port for a redirect to HTTPS, given the request's Host header and the edge's plain and secure ports.
// If a request for port 80 arrives on another port, a firewall maps the ports, and that firewall is assumed to map 443 too.
func secureHost(host string, plain, secure uint16) string {
	asked := "80"
	if _, port, err := net.SplitHostPort(host); err == nil {
		host, asked = strings.TrimSuffix(host, ":"+port), port
	}
	if secure == 443 || asked == "80" && plain != 80 {
		return host
	}
	return host + ":" + strconv.Itoa(int(secure))
}
