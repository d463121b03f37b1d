package tunnel

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"sync"
	"time"
)

// Sizes of a pump's buffers.
const (
	smallRead = 512 // used while the connection is mostly idle
	chunkSize = 32 << 10
)

// pair runs a tunnel over any two connections. Each lane has a goroutine, its pump, which is the only writer to that lane's
// destination. To send a control frame, the pump's read is interrupted with a deadline in the past.
type pair struct {
	t              *Tunnel
	client, server net.Conn
	chunks         *sync.Pool
	poke           chan struct{}
}

// pump reads src and writes dst.
type pump struct {
	l        *lane
	src, dst net.Conn
	first    []byte
	timeout  time.Duration // for one write
	writeBy  time.Time     // dst's write deadline
	chunks   *sync.Pool    // of *[]byte of chunkSize
	small    [smallRead]byte
}

type pumpEnd struct {
	p   *pump
	err error
}

// run relays frames until the tunnel ends. Canceling ctx aborts it immediately.
func (p *pair) run(ctx context.Context, cfg *Config) error {
	p.poke = make(chan struct{}, 1)
	t := p.t
	defer p.cut()
	for _, nc := range []net.Conn{p.client, p.server} {
		if err := nc.SetDeadline(time.Time{}); err != nil {
			return fmt.Errorf("clear deadlines: %w", err)
		}
	}
	up := &pump{l: &t.up, src: p.client, dst: p.server, first: cfg.ClientBuffered, timeout: cfg.Patience, chunks: p.chunks}
	down := &pump{l: &t.down, src: p.server, dst: p.client, first: cfg.ServerBuffered, timeout: cfg.Patience, chunks: p.chunks}
	ended := make(chan pumpEnd, 2)
	for _, x := range []*pump{up, down} {
		x.l.out, x.l.wake = x, x.wake
	}
	t.begin(p.nudge)
	for _, x := range []*pump{up, down} {
		go func() { ended <- pumpEnd{x, x.run()} }()
	}
	left, err := p.control(ctx, ended)
	p.cut()
	for ; left > 0; left-- {
		<-ended
	}
	return err
}

func (p *pair) nudge() {
	select {
	case p.poke <- struct{}{}:
	default:
	}
}

func (p *pair) cut() {
	_ = p.client.Close() // There is no one to report an error to.
	_ = p.server.Close()
}

// control carries out the lifecycle's actions until the tunnel ends. It returns the number of pumps that are still running.
func (p *pair) control(ctx context.Context, ended <-chan pumpEnd) (left int, err error) {
	timer := time.NewTimer(time.Hour)
	defer timer.Stop()
	// This triggers the first step. A timer that is due at once would too, but many of those can crash the race detector in fake time.
	p.nudge()
	for left = 2; ; {
		select {
		case <-ctx.Done():
			return left, context.Cause(ctx)
		case e := <-ended:
			left--
			if err := p.t.laneEnded(e.p.l, e.err); err != nil {
				return left, err
			}
			halfClose(e.p.dst)
		case <-p.poke:
		case <-timer.C:
		}
		if left == 0 {
			return 0, p.t.lifecycle.err
		}
		next, over := p.t.step()
		if over {
			return left, p.t.lifecycle.err
		}
		if !next.IsZero() {
			timer.Reset(max(next.Sub(p.t.now()), 0))
		}
	}
}

// wake interrupts the pump's read.
func (x *pump) wake() {
	_ = x.src.SetReadDeadline(time.Unix(1, 0)) // If the connection is broken, the pump ends anyway.
}

// run forwards data until src ends (io.EOF) or an error occurs.
func (x *pump) run() error {
	if len(x.first) > 0 {
		if err := x.l.forward(x.first); err != nil {
			return err
		}
		x.first = nil
	}
	var big *[]byte // held only while reads are large
	defer func() {
		if big != nil {
			x.chunks.Put(big)
		}
	}()
	for {
		if err := x.l.serve(); err != nil {
			return err
		}
		buf := x.small[:]
		if big != nil {
			buf = *big
		}
		n, err := x.src.Read(buf)
		if n > 0 {
			if err := x.l.forward(buf[:n]); err != nil {
				return err
			}
		}
		// Borrow a large buffer only while data flows, so that an idle tunnel holds none.
		switch {
		case n >= smallRead && big == nil:
			big = x.chunk()
		case n < smallRead && big != nil:
			x.chunks.Put(big)
			big = nil
		}
		if err == nil {
			continue
		}
		if err := x.woken(err); err != nil {
			return err
		}
	}
}

func (x *pump) chunk() *[]byte {
	if b, ok := x.chunks.Get().(*[]byte); ok {
		return b
	}
	b := make([]byte, chunkSize)
	return &b
}

// woken returns nil if the read was interrupted by wake, and otherwise the lane's final error.
func (x *pump) woken(err error) error {
	if errors.Is(err, os.ErrDeadlineExceeded) {
		err = x.src.SetReadDeadline(time.Time{})
		if err == nil {
			return nil
		}
	}
	return x.l.sourceEnded(err)
}

// slack is how much later than requested a write deadline may be. It avoids resetting the deadline for every write.
const slack = time.Second

// put implements sink.
func (x *pump) put(p []byte) error {
	want := x.l.t.now().Add(x.timeout)
	if x.writeBy.Before(want) {
		x.writeBy = want.Add(slack)
		if err := x.dst.SetWriteDeadline(x.writeBy); err != nil {
			return err
		}
	}
	_, err := x.dst.Write(p)
	return err
}

// halfClose shuts down the sending side of nc, if it supports that.
func halfClose(nc net.Conn) {
	if c, ok := nc.(interface{ CloseWrite() error }); ok {
		_ = c.CloseWrite() // If this fails, the peer has gone.
	}
}

// sourceEnded converts a read error to the lane's final error, which is io.EOF only at a frame boundary.
func (l *lane) sourceEnded(err error) error {
	if errors.Is(err, io.EOF) {
		if l.scan.atBoundary() {
			return io.EOF
		}
		err = io.ErrUnexpectedEOF
	}
	return fmt.Errorf("read from %s: %w", l.name(l.fromClient), err)
}
