package fault

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/ushercluster/usher/agent/base/cadence"
	"github.com/ushercluster/usher/scripts/kit/cluster"
	"github.com/ushercluster/usher/scripts/lab/history"
	"github.com/ushercluster/usher/scripts/lab/world"
)

// delay routes the victim's connections with other nodes through a relay that adds latency. Existing connections are reset, because
// NAT applies only to new ones.
type delay struct {
	Env
	relay *relay
	on    bool
}

func (f *delay) table() string { return fmt.Sprintf("lab_%x", f.Use.Pick) }

func (f *delay) Healthy(ctx context.Context) error {
	if o := f.someOther(); !f.Victim.Reaches(ctx, o, probeWithin) {
		return fmt.Errorf("%s does not reach %s", f.Victim.Name, o.Name)
	}
	return nil
}

func (f *delay) Inject(ctx context.Context) (err error) {
	f.Lost(f.Victim, history.LossShaky) // connections break when the fault starts and when it ends
	if f.relay, err = openRelay(f.Victim, f.between(20*time.Millisecond, 200*time.Millisecond)); err != nil {
		return err
	}
	others := addresses(f.others())
	port := f.relay.port()
	if err := f.Victim.Rules(ctx, "ip", f.table(), fmt.Sprintf(`chain out {
type nat hook output priority -100
meta mark %d accept
ip daddr { %s } tcp dport 14747 redirect to :%d
}
chain in {
type nat hook prerouting priority -100
ip saddr { %s } tcp dport 14747 redirect to :%d
}`, relayMark, others, port, others, port)); err != nil {
		f.relay.close()
		return err
	}
	f.on = true
	return f.breakOld(ctx)
}

// breakOld resets the connections that existed before the relay.
func (f *delay) breakOld(ctx context.Context) error {
	c := newCut(f.Env, both)
	c.Use.Pick++ // a different Pick gives these rules an nftables table of their own
	c.what = "meta l4proto tcp tcp flags & (rst | syn) == 0 reject with tcp reset"
	err := c.apply(ctx)
	_ = cadence.Sleep(ctx, 300*time.Millisecond)
	return errors.Join(err, c.Heal(context.WithoutCancel(ctx)))
}

func (f *delay) Verify(ctx context.Context) error {
	return cluster.Until(ctx, 5*time.Second, "the relay carries something", func(context.Context) error {
		if f.relay.carried.Load() == 0 {
			return errors.New("it has carried nothing")
		}
		return nil
	})
}

// Heal closes the relayed connections before it removes the NAT rules, because the peers would otherwise never see them close.
// Meanwhile the relay accepts new connections and closes them at once, because a refused connection would look like a crash.
func (f *delay) Heal(ctx context.Context) error {
	if !f.on {
		return nil
	}
	f.on = false
	f.relay.drop()
	_ = cadence.Sleep(ctx, 200*time.Millisecond)
	err := f.Victim.RemoveRules(ctx, "ip", f.table())
	f.relay.close()
	return err
}

const (
	relayMark   = 0x75 // marks the relay's own packets, so that they are not redirected again
	relayDial   = 3 * time.Second
	relayChunk  = 16 << 10
	relayChunks = 256 // maximum chunks in flight in each direction
	origDst     = 80  // SO_ORIGINAL_DST of linux/netfilter_ipv4.h
)

// relay accepts the connections that NAT rules redirect to it, and forwards their data after a delay.
type relay struct {
	node    *world.Node
	delay   time.Duration
	ln      net.Listener
	carried atomic.Int64 // bytes

	mu    sync.Mutex
	conns map[net.Conn]bool // nil: closed
	wg    sync.WaitGroup
}

func openRelay(n *world.Node, delay time.Duration) (*relay, error) {
	r := &relay{node: n, delay: delay, conns: map[net.Conn]bool{}}
	err := n.Here(func() (err error) {
		r.ln, err = net.Listen("tcp4", "0.0.0.0:0")
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("open relay: %w", err)
	}
	r.wg.Go(r.accept)
	return r, nil
}

func (r *relay) port() int { return r.ln.Addr().(*net.TCPAddr).Port }

func (r *relay) accept() {
	for {
		c, err := r.ln.Accept()
		if err != nil {
			return // the listener was closed
		}
		if r.track(c) {
			r.wg.Go(func() { r.serve(c) })
		}
	}
}

// track registers a connection, so that close ends it. If the relay is already closed, it closes c and returns false.
func (r *relay) track(c net.Conn) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.conns == nil {
		c.Close()
		return false
	}
	r.conns[c] = true
	return true
}

func (r *relay) serve(c net.Conn) {
	defer c.Close()
	to, err := originalTo(c)
	if err != nil {
		return
	}
	var out net.Conn
	err = r.node.Here(func() (err error) {
		d := net.Dialer{Timeout: relayDial, Control: func(_, _ string, raw syscall.RawConn) error {
			var failed error
			mark := func(fd uintptr) { failed = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_MARK, relayMark) }
			if err := raw.Control(mark); err != nil {
				return err
			}
			return failed
		}}
		out, err = d.Dial("tcp4", to.String())
		return err
	})
	if err != nil || !r.track(out) {
		return // the client sees a broken connection
	}
	defer out.Close()
	var wg sync.WaitGroup
	wg.Go(func() { r.pass(c, out) })
	wg.Go(func() { r.pass(out, c) })
	wg.Wait()
}

// originalTo returns the connection's destination before NAT.
func originalTo(c net.Conn) (netip.AddrPort, error) {
	raw, err := c.(*net.TCPConn).SyscallConn()
	if err != nil {
		return netip.AddrPort{}, err
	}
	var got *unix.IPv6Mreq // used only as a buffer for a struct sockaddr_in
	var failed error
	if err := raw.Control(func(fd uintptr) { got, failed = unix.GetsockoptIPv6Mreq(int(fd), unix.SOL_IP, origDst) }); err != nil {
		return netip.AddrPort{}, err
	}
	if failed != nil {
		return netip.AddrPort{}, failed
	}
	b := got.Multiaddr
	return netip.AddrPortFrom(netip.AddrFrom4([4]byte(b[4:8])), binary.BigEndian.Uint16(b[2:4])), nil
}

type chunk struct {
	due  time.Time
	data []byte
}

// pass copies data in one direction, and closes both connections when it is done.
func (r *relay) pass(from, to net.Conn) {
	queue := make(chan chunk, relayChunks)
	var wg sync.WaitGroup
	wg.Go(func() {
		broken := false
		for c := range queue {
			// The queue must still be drained, or the reader could block on it.
			if broken {
				continue
			}
			time.Sleep(time.Until(c.due))
			n, err := to.Write(c.data)
			r.carried.Add(int64(n))
			if broken = err != nil; broken {
				from.Close()
			}
		}
	})
	for {
		buf := make([]byte, relayChunk)
		n, err := from.Read(buf)
		if n > 0 {
			queue <- chunk{time.Now().Add(r.delay), buf[:n]}
		}
		if err != nil {
			break
		}
	}
	close(queue)
	wg.Wait()
	to.Close()
	from.Close()
}

// drop closes all connections, and makes the relay close new ones immediately.
func (r *relay) drop() {
	r.mu.Lock()
	defer r.mu.Unlock()
	for c := range r.conns {
		c.Close()
	}
	r.conns = nil
}

func (r *relay) close() {
	r.ln.Close()
	r.drop()
	r.wg.Wait()
}
