package tunnel

import (
	"crypto/tls"
	"io"
	"net"
	"runtime"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ushercluster/usher/agent/base/cadence"
	"github.com/ushercluster/usher/transport/rawio"
)

// maxLoops limits the number of event loops, each of which can keep a core busy.
const maxLoops = 4

// checkEvery is how often polled tunnels are checked.
const checkEvery = time.Second

// eventLoops spreads tunnels over event loops, which it starts when the first tunnel comes.
type eventLoops struct {
	mu      sync.Mutex
	loops   []*loop
	next    int
	done    bool // closed, or no loop could be created
	stop    chan struct{}
	running sync.WaitGroup
}

// addTunnel hands a tunnel to a loop. It returns false if a connection has no socket of its own, or a system call fails.
func (k *eventLoops) addTunnel(l *Group, t *Tunnel, cfg *Config) bool {
	user := plain(cfg.Client)
	client, server := ownSocket(user), ownSocket(cfg.Server)
	if client == nil || server == nil {
		return false
	}
	lp := k.loop(l)
	if lp == nil {
		return false
	}
	a, err := duplicate(client)
	if err != nil {
		return false
	}
	b, err := duplicate(server)
	if err != nil {
		_ = unix.Close(a)
		return false
	}
	_ = client.Close() // The loop uses the duplicates from now on.
	_ = server.Close()
	p := &polledTunnel{t: t, loop: lp, timeout: cfg.Patience}
	if cfg.Client != user { // the wrapper is closed when the tunnel ends; see Group.Start
		p.wrapper = cfg.Client
	}
	if s, ok := cfg.Client.(interface{ Detach() io.Closer }); ok {
		p.wrapper = s.Detach()
	}
	p.ends[atClient] = end{p: p, fd: int32(a), from: &t.up}
	p.ends[atServer] = end{p: p, fd: int32(b), from: &t.down}
	p.ends[atClient].takeTLS(user)
	p.ends[atServer].takeTLS(cfg.Server)
	t.up.out, t.down.out = &p.ends[atServer], &p.ends[atClient]

	t.mu.Lock()
	t.server = p
	t.mu.Unlock()

	lp.arrive(arrival{p, [2][]byte{cfg.ClientBuffered, cfg.ServerBuffered}})
	return true
}

// ownSocket returns the socket that nc is, or that nc reads and writes through nothing but TLS. It returns nil for other connections,
// such as those of the cluster port, which must be able to close them at any time.
func ownSocket(nc net.Conn) rawio.Socket {
	if secure, ok := nc.(*tls.Conn); ok {
		below, ok := secure.NetConn().(rawio.Divertible)
		if !ok {
			return nil
		}
		nc = below.NetConn()
	}

	socket, _ := rawio.AsSocket(nc)
	return socket
}

// loop returns the loop for the next tunnel in round-robin order, or nil if none is available.
func (k *eventLoops) loop(l *Group) *loop {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.done {
		return nil
	}
	if k.loops == nil {
		for range min(maxLoops, runtime.GOMAXPROCS(0)) {
			lp, err := newLoop(l)
			if err != nil {
				break
			}
			k.loops = append(k.loops, lp)
		}
		if k.done = len(k.loops) == 0; k.done {
			return nil
		}
		k.stop = make(chan struct{})
		loops, stop := k.loops, k.stop
		k.running.Go(func() { tick(loops, stop) })
		for _, lp := range k.loops {
			k.running.Go(lp.run)
		}
	}
	k.next = (k.next + 1) % len(k.loops)
	return k.loops[k.next]
}

// tick makes the loops check their tunnels periodically, until stop is closed.
func tick(loops []*loop, stop <-chan struct{}) {
	for {
		select {
		case <-stop:
			return
		case <-cadence.Next(checkEvery):
			for _, lp := range loops {
				lp.checkAll()
			}
		}
	}
}

// close aborts all polled tunnels and stops the loops.
func (k *eventLoops) close() {
	k.mu.Lock()
	k.done = true
	loops := k.loops
	k.loops = nil
	k.mu.Unlock()
	if loops == nil {
		return
	}
	close(k.stop)
	for _, lp := range loops {
		lp.close()
	}
	k.running.Wait()
}

// duplicate returns a second descriptor for a socket. Like the original, it is non-blocking.
func duplicate(s rawio.Socket) (fd int, err error) {
	raw, err := s.SyscallConn()
	if err != nil {
		return -1, err
	}
	if cerr := raw.Control(func(own uintptr) {
		fd, err = unix.FcntlInt(own, unix.F_DUPFD_CLOEXEC, 0)
	}); cerr != nil {
		return -1, cerr
	}
	return fd, err
}

// keepAlive makes the kernel detect a dead peer after timeout, even while sent data is unacknowledged.
func keepAlive(nc net.Conn, timeout time.Duration) {
	socket := tcpBelow(nc)
	if socket == nil {
		return
	}
	if tc, ok := socket.(*net.TCPConn); ok { // The others inherit their listener's keep-alive.
		_ = tc.SetKeepAliveConfig(keepAliveConfig())
	}
	raw, err := socket.SyscallConn()
	if err != nil {
		return
	}
	_ = raw.Control(func(fd uintptr) {
		_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, int(timeout.Milliseconds()))
	})
}
