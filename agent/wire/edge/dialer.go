package edge

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"math"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/base/cadence"
	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/wire/proxyproto"
)

const (
	sparesPerEdge = 16
	// maxExtras limits the spares that are added in a burst, so that all spares together stay within the handshakes that an edge allows
	// from one address.
	maxExtras   = maxHandshakes/4 - sparesPerEdge
	extraPings  = 10 // an unused extra spare closes after this many pings
	redialEvery = time.Second
)

var (
	errNotConnected = errors.New("no connection yet")
	errUnused       = errors.New("the spare is no longer needed")
)

// Dialer keeps a door's spares: idle connections to the edges, each ready to carry one user. It is safe for concurrent use.
type Dialer struct {
	Dial func(ctx context.Context, network, address string) (net.Conn, error)
	// Serve takes over a user's connection, and must not block. The header's source address is valid, but only the edge vouches for it.
	Serve func(net.Conn, proxyproto.Header)
	// Backup reports whether edges should prefer other doors. A backup door stays connected, because only an edge knows whether it has
	// another door to use.
	Backup func() bool
	Log    zerolog.Logger

	running sync.WaitGroup
	mu      sync.Mutex
	secret  string
	links   map[string]*link // by address
	stopped bool
}

// link is a door's state for one edge.
type link struct {
	address     string
	tls         *tls.Config
	users       context.Context    // canceled to close the connections that carry users
	cut, retire context.CancelFunc // cut closes all connections; retire closes only the spares
	turn        chan struct{}      // makes the spares redial one at a time
	extras      chan struct{}      // holds a value for each extra spare

	// Dialer.mu guards the fields below.
	heard time.Time
	err   error // nil while the edge responds
}

// Set connects to exactly these edges. It disconnects the users of other edges, and all users if the secret has changed, because
// that is how operators lock out a compromised edge.
func (d *Dialer) Set(addresses []string, secret string) {
	d.mu.Lock()
	defer d.mu.Unlock()
	links := map[string]*link{}
	for address, l := range d.links {
		if secret == d.secret && slices.Contains(addresses, address) {
			links[address] = l
		} else {
			l.cut()
		}
	}
	d.links, d.secret = links, secret
	for _, address := range addresses {
		if links[address] == nil && !d.stopped {
			links[address] = d.open(address)
		}
	}
}

// open creates the link to an edge and starts dialing its spares.
func (d *Dialer) open(address string) *link {
	users, cut := context.WithCancel(context.Background())
	spares, retire := context.WithCancel(users)
	l := &link{address: address, users: users, cut: cut, retire: retire}
	l.turn, l.extras = make(chan struct{}, 1), make(chan struct{}, maxExtras)
	if l.tls, l.err = tlsConfig(d.secret, roleDoor, roleEdge); l.err != nil {
		return l
	}
	l.err = errNotConnected
	for range sparesPerEdge {
		d.running.Go(func() { d.keepSpare(spares, l) })
	}
	return l
}

// Stop permanently closes the spares, so that the edges send new users to other doors. Users' connections stay open.
func (d *Dialer) Stop() {
	d.mu.Lock()
	d.stopped = true
	for _, l := range d.links {
		l.retire()
	}
	d.mu.Unlock()
	d.running.Wait()
}

// Err returns why the edge at address cannot send users to this door, or nil if it can.
func (d *Dialer) Err(address string) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	if l := d.links[address]; l != nil && !d.stopped {
		return l.err
	}
	return errNotConnected
}

// record updates the status that Err reports for an edge. err is nil if the edge has sent a message, and otherwise says why a spare
// failed. A failure is ignored while other spares still receive pings from that edge.
func (d *Dialer) record(l *link, err error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	switch {
	case err == nil:
		if l.heard = time.Now(); l.err != nil {
			d.Log.Info().Str(logs.Addr, l.address).Msg("edge connected")
		}
	case time.Since(l.heard) < pingTimeout:
		return
	case l.err == nil || errors.Is(l.err, errNotConnected): // log only the start of an outage
		d.Log.Warn().Str(logs.Addr, l.address).Err(err).Msg("cannot connect to an edge")
	}
	l.err = err
}

// keepSpare keeps one spare connected to an edge, by dialing a new one whenever the previous one is given a user or fails.
func (d *Dialer) keepSpare(ctx context.Context, l *link) {
	for ctx.Err() == nil {
		_, err := d.offer(ctx, l, math.MaxInt)
		if err == nil || ctx.Err() != nil {
			continue
		}
		d.record(l, err)
		failed := time.Now()
		l.turn <- struct{}{}
		d.mu.Lock()
		// If another spare has reached the edge while this one waited for its turn, the outage is over, so this one redials at once.
		recovered := l.heard.Sub(failed) >= redialEvery
		d.mu.Unlock()
		if !recovered {
			_ = cadence.Sleep(ctx, redialEvery)
		}
		<-l.turn
	}
}

// grow adds an extra spare, unless there are maxExtras already. The spare is replaced only as long as it is in demand; see offer.
func (d *Dialer) grow(ctx context.Context, l *link) {
	select {
	case l.extras <- struct{}{}:
	default:
		return
	}
	d.running.Go(func() {
		defer func() { <-l.extras }()
		for inDemand := true; inDemand; {
			inDemand, _ = d.offer(ctx, l, extraPings) // The error is ignored, because keepSpare reports failures.
		}
	})
}

// offer dials one spare, and passes it to Serve if it gets a user within maxPings. If a user takes the spare before its second ping,
// the spare is in demand, and offer adds an extra one. During a burst, the number of spares thus doubles with each round trip, until a
// spare waits about a second for its user.
func (d *Dialer) offer(ctx context.Context, l *link, maxPings int) (inDemand bool, err error) {
	dialing, cancel := context.WithTimeout(ctx, stepTimeout)
	defer cancel()
	nc, err := d.Dial(dialing, "tcp", l.address)
	if err != nil {
		return false, err
	}
	c, keep := tls.Client(nc, l.tls), closeWith(ctx, nc)
	pings := 0
	h, err := awaitUser(c, d.Backup, func() bool { d.record(l, nil); pings++; return pings <= maxPings })
	if !keep() { // ctx has ended and closed the spare. The edge gets no confirmation, so it tries another door.
		return false, ctx.Err()
	}
	if err == nil {
		_, err = io.WriteString(c, confirm)
	}
	if err != nil {
		_ = nc.Close()
		return false, err
	}
	_ = c.SetDeadline(time.Time{})
	d.Serve(&userConn{c, closeWith(l.users, nc)}, h)
	if pings <= 1 {
		d.grow(ctx, l)
	}
	return pings <= 1, nil
}

// awaitUser replies to the edge's pings on c until the edge announces a user, and returns the PROXY header with that user's address. It
// calls pinged for each ping, and returns errUnused if the result is false.
func awaitUser(c net.Conn, isBackup, pinged func() bool) (h proxyproto.Header, err error) {
	for first := make([]byte, 1); ; {
		_ = c.SetDeadline(time.Now().Add(stepTimeout))
		if _, err := io.ReadFull(c, first); err != nil {
			return h, err
		}
		if string(first) != ping {
			if h, err = proxyproto.Read(io.MultiReader(strings.NewReader(string(first)), c)); err == nil && !h.Source.IsValid() {
				err = errors.New("the edge sent no address for a user")
			}
			return h, err
		}
		if !pinged() { // The edge gives no user to a spare whose ping is unconfirmed, so closing it now delays no one.
			return h, errUnused
		}
		reply := confirm
		if isBackup() {
			reply = backup
		}
		if _, err := io.WriteString(c, reply); err != nil {
			return h, fmt.Errorf("confirm a ping: %w", err)
		}
	}
}

// userConn is a former spare that now carries a user's connection.
type userConn struct {
	*tls.Conn
	forget func() bool
}

// Close omits TLS's closing alert, which could block. The user's own TLS detects truncation.
func (c *userConn) Close() error {
	c.forget()
	return c.NetConn().Close()
}
