package tunnel

import (
	"crypto/rand"
	"errors"
	"io"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ushercluster/usher/transport"
)

// Errors that end a tunnel, told apart with errors.Is. A *FrameError means that an
// end broke the framing.
var (
	ErrIdle   = errors.New("the client sent no message within the idle timeout")
	ErrGrace  = errors.New("aborted at the end of the grace period")
	ErrClosed = errors.New("aborted because all tunnels were closed")
)

// Config describes a WebSocket whose handshake is complete. Only the connections are required.
type Config struct {
	Client, Server net.Conn // the tunnel clears their deadlines and closes them
	ClientBuffered []byte   // already read from Client after the request; not modified
	ServerBuffered []byte   // already read from Server after the response; not modified

	// Ping is the interval for pinging a silent client, or 0 for no pings. The client need not respond, because many
	// libraries do so only while their program reads. If its machine is gone, TCP fails to deliver the pings.
	Ping        time.Duration
	IdleTimeout time.Duration // maximum time without a message from the client; 0 for no limit
	// WarnBefore is how long before the idle timeout Warn is called. It is ignored unless it lies between 0 and IdleTimeout.
	WarnBefore time.Duration
	// Patience is how long an end may accept no data, or may take to close after the other end has. It is at least 30 s.
	Patience time.Duration

	// Resumable says that the ends follow package resume: empty messages are heartbeats, and only CloseNormal ends the page.
	Resumable bool

	// Warn, if set, is called once per idle period when the idle timeout is near. It runs in a goroutine of the group.
	Warn func()
	// End is called once, in a goroutine of the group, after the tunnel has ended and both connections are closed. The error is nil
	// after an orderly close or an acknowledged Shutdown. Otherwise it is ErrIdle, ErrGrace, ErrClosed, a *FrameError or
	// a socket error.
	End func(Stats, error)
	// Observer, if set, receives the engine's response times. It may be a ScriptObserver.
	Observer Observer
}

// Observer follows the messages of tunnels. Many tunnels may call it concurrently, and it must not block.
type Observer interface {
	// Replied is called for the first data frame from the server after a message from the client. requestAt is the time of the client's
	// latest message. previous is the time of the previous reply, or of the tunnel's start. Times are Unix nanoseconds.
	Replied(previous, requestAt, now int64)
}

// counters count the forwarded traffic, including frame headers but not the tunnel's own control frames and their pongs.
type counters struct {
	BytesToServer, BytesToClient, FramesToServer, FramesToClient atomic.Int64
}

// Stats is a reading of the counters of one tunnel.
type Stats struct {
	BytesToServer, BytesToClient, FramesToServer, FramesToClient int64
}

// Tunnel is one relayed WebSocket. Its exported methods are safe for concurrent use. The others are for the goroutines that run it.
type Tunnel struct {
	now       func() time.Time
	end       func(Stats, error)
	warn      func()
	observer  Observer
	scripts   ScriptObserver // observer, if it is one
	counters  counters
	up, down  lane // to the server, to the client
	lifecycle lifecycle

	marker       [8]byte       // in the payload of our pings
	pings        atomic.Uint32 // number of pings written or about to be
	resumable    bool
	shutdownDone bool         // takeShutdown has returned shutdown; guarded by mu
	lastRead     atomic.Int64 // when the client last sent anything, in Unix nanoseconds
	user         atomic.Int64 // when the client last sent message data
	requestAt    atomic.Int64 // time of the client's latest message if it has no reply yet; otherwise 0
	replied      int64        // time of the last reply; only the lane to the client uses it

	hangup atomic.Pointer[Hangup] // nil until the WebSocket begins to end; the zero value if that was not the server's doing

	mu       sync.Mutex
	shutdown *closing // arguments of the first call of Shutdown
	wake     func()   // triggers a call of step; nil until begin

	server transport.Socket // guarded by mu
}

// Server returns the connection to the server. An event loop may have taken over its descriptor, and closed Config.Server.
func (t *Tunnel) Server() transport.Socket {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.server
}

type closing struct {
	code  uint16
	grace time.Duration
}

func newTunnel(cfg *Config, now func() time.Time) *Tunnel {
	t := &Tunnel{now: now, end: cfg.End, observer: cfg.Observer, resumable: cfg.Resumable, lifecycle: newLifecycle(cfg)}
	t.scripts, _ = cfg.Observer.(ScriptObserver)
	t.server = transport.SocketOf(cfg.Server)
	t.up = lane{t: t, fromClient: true}
	t.down = lane{t: t}
	_, _ = rand.Read(t.marker[:]) // never fails
	return t
}

// Stats returns the traffic that the tunnel has forwarded so far.
func (t *Tunnel) Stats() Stats {
	c := &t.counters
	return Stats{BytesToServer: c.BytesToServer.Load(), BytesToClient: c.BytesToClient.Load(),
		FramesToServer: c.FramesToServer.Load(), FramesToClient: c.FramesToClient.Load()}
}

// SawClose reports whether either end has sent a close frame.
func (t *Tunnel) SawClose() bool { return t.up.sawClose.Load() || t.down.sawClose.Load() }

// Shutdown asks both ends to close with the given code (RFC 6455 7.4). A code that must not be sent is replaced with 1001. Each end
// gets a close frame after its current frame, and nothing after that. The connections are closed once both ends have responded or
// grace has passed. Shutdown does not wait, and only its first call has an effect.
func (t *Tunnel) Shutdown(code uint16, grace time.Duration) {
	if code < 1000 || code >= 5000 || 1004 <= code && code <= 1006 || code == 1015 { // RFC 6455 7.4 reserves these codes
		code = closeGoingAway
	}
	t.mu.Lock()
	if t.shutdown == nil {
		t.shutdown = &closing{code, grace}
	}
	t.mu.Unlock()
	t.nudge()
}

// begin records the tunnel's start time. wake must trigger a call of step.
func (t *Tunnel) begin(wake func()) {
	now := t.now().UnixNano()
	t.lastRead.Store(now)
	t.user.Store(now)
	t.replied = now
	t.mu.Lock()
	t.wake = wake
	t.mu.Unlock()
}

// noteData is called for each piece of a data frame, before the piece is passed on.
func (t *Tunnel) noteData(fromClient bool, now int64) {
	switch {
	case fromClient:
		t.user.Store(now)
		t.requestAt.Store(now)
	case t.observer != nil && t.requestAt.Load() != 0:
		t.observer.Replied(t.replied, t.requestAt.Swap(0), now)
		t.replied = now
	}
}

// nudge wakes the goroutine that runs the tunnel, so that it checks whether a ping or a close is due.
func (t *Tunnel) nudge() {
	t.mu.Lock()
	wake := t.wake
	t.mu.Unlock()
	if wake != nil {
		wake()
	}
}

// takeShutdown returns a pending Shutdown request once, and otherwise nil.
func (t *Tunnel) takeShutdown() *closing {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.shutdownDone || t.shutdown == nil {
		return nil
	}
	t.shutdownDone = true
	return t.shutdown
}

// step carries out the lifecycle's due actions by requesting control frames from the lanes. It returns the latest time for the next
// call, or zero for no limit. If over is true, the tunnel has ended with lifecycle.err.
func (t *Tunnel) step() (next time.Time, over bool) {
	now := t.now()
	if c := t.takeShutdown(); c != nil {
		t.lifecycle.close(*c, nil, ErrGrace, now)
		t.sendClose(c.code)
	}
	for {
		v, next := t.lifecycle.next(t.activity(), now)
		switch v {
		case isOver:
			return now, true
		case pingClient:
			t.down.want(&t.down.wantPing, 1)
		case warnIdle:
			t.warn()
		case closeIdle:
			if t.resumable {
				t.sendClose(CloseNormal)
			} else {
				t.sendClose(closeGoingAway)
			}
		case wait:
			return next, false
		}
	}
}

// laneEnded records that a lane has ended with err, which is io.EOF for a clean end. It returns an error if the whole tunnel must
// end at once.
func (t *Tunnel) laneEnded(l *lane, err error) error {
	l.over = true
	if l.fromClient {
		t.excuseServer()
	} else {
		t.noteHangup(CloseAbnormal)
	}

	if t.broken(err) {
		return err
	}
	// A socket reports its error only once. If the opposite lane's write has received it, this lane saw a clean end, so return the
	// write's error instead.
	if failure := t.opposite(l).failure.Load(); failure != nil && t.broken(*failure) {
		return *failure
	}
	return nil
}

func (t *Tunnel) opposite(l *lane) *lane {
	if l == &t.up {
		return &t.down
	}
	return &t.up
}

// bothEnded reports whether both lanes have ended.
func (t *Tunnel) bothEnded() bool { return t.up.over && t.down.over }

// broken reports whether a lane's final error counts as a failure of the tunnel. An abrupt disconnect is fine once closing has
// begun or the other side has gone.
func (t *Tunnel) broken(err error) bool {
	var frame *FrameError
	switch {
	case errors.Is(err, io.EOF):
		return false
	case errors.As(err, &frame), errors.Is(err, os.ErrDeadlineExceeded):
		return true
	}
	return !t.lifecycle.closing && !t.bothEnded() && !t.SawClose()
}

func (t *Tunnel) sendClose(code uint16) {
	t.excuseServer()
	t.down.want(&t.down.wantClose, uint32(code))
	t.up.want(&t.up.wantClose, uint32(code))
}

func (t *Tunnel) activity() activity {
	v := activity{lastRead: time.Unix(0, t.lastRead.Load()), user: time.Unix(0, t.user.Load()),
		clientClosed: t.up.sawClose.Load(), serverClosed: t.down.sawClose.Load(), halfClosed: t.up.over || t.down.over,
		forwarded: t.counters.BytesToServer.Load() + t.counters.BytesToClient.Load()}
	for _, l := range [2]*lane{&t.up, &t.down} {
		v.abandoned = v.abandoned || l.over && !l.sawClose.Load() && t.opposite(l).failure.Load() != nil
	}
	return v
}
