package pulse

import (
	"bufio"
	"context"
	"errors"
	"io"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ushercluster/usher/agent/base/cadence"
	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/fsm/peer"
)

// link is one connection.
type link struct {
	peer   peer.ID
	conn   net.Conn
	outbox chan frame
	// hangUp ends the link without blocking. conn is closed in a separate goroutine, because closing TLS writes to a peer that may
	// hang.
	hangUp      context.CancelFunc
	established bool // the link is or was in Hub.links; used only by its reading goroutine

	ours, theirs atomic.Bool // whether this end and the other end have set their slow flags; see Pace
}

// send queues a frame without blocking. If the outbox is full, it drops the frame and returns false. Only the write deadline
// decides whether the connection hangs.
func (l *link) send(f frame) bool {
	select {
	case l.outbox <- f:
		return true
	default:
		return false
	}
}

// answer queues a response, and blocks while the outbox is full. This slows down a peer that sends queries faster than we can
// respond.
func (l *link) answer(ctx context.Context, f frame) {
	select {
	case l.outbox <- f:
	case <-ctx.Done():
	}
}

// serve handles a connection until it ends, and reports whether the peer sent any frame.
func (h *Hub) serve(ctx context.Context, wg *sync.WaitGroup, id peer.ID, c net.Conn) bool {
	ctx, cancel := context.WithCancel(ctx)
	l := &link{peer: id, conn: c, outbox: make(chan frame, outboxLength), hangUp: cancel}
	var own sync.WaitGroup
	own.Go(func() {
		<-ctx.Done()
		c.Close()
	})
	own.Go(func() { h.write(ctx, l) })
	err := h.read(ctx, wg, l)
	h.log.Debug().Err(err).Str(logs.Peer, string(id)).Msg("pulse connection ended")
	cancel()
	if l.established {
		h.drop(l)
	}
	own.Wait()
	return l.established
}

// admit makes l the current connection to its node, replacing any older one. It is called on the first frame rather than after the
// dial, because a TLS 1.3 client finishes its handshake before the other side has verified its certificate or recognized it as a
// peer.
func (h *Hub) admit(ctx context.Context, l *link) error {
	h.eventOrder.Lock()
	defer h.eventOrder.Unlock()
	h.mu.Lock()
	if h.ended || ctx.Err() != nil {
		h.mu.Unlock()
		return ErrEnded
	}
	old := h.links[l.peer]
	if old != nil {
		old.hangUp()
	}
	h.links[l.peer] = l
	for _, ch := range h.up[l.peer] {
		close(ch)
	}
	delete(h.up, l.peer)
	h.mu.Unlock()
	l.established = true
	h.metrics.links.Inc()
	if old == nil && h.cfg.Up != nil {
		h.cfg.Up(l.peer)
	}
	return nil
}

// drop undoes admit, and wakes the callers that wait for a response on this connection.
func (h *Hub) drop(l *link) {
	h.eventOrder.Lock()
	defer h.eventOrder.Unlock()
	h.mu.Lock()
	for _, q := range h.waiting {
		q.answer(l, &frame{kind: kindLost})
	}
	last := h.links[l.peer] == l
	if last {
		delete(h.links, l.peer)
	}
	h.mu.Unlock()
	h.metrics.links.Dec()
	if last && h.cfg.Down != nil {
		h.cfg.Down(l.peer)
	}
}

// write sends beats at the link's pace and queued frames immediately. Frames that are queued together are sent in one write.
func (h *Hub) write(ctx context.Context, l *link) {
	defer l.hangUp()
	every, beat := beatEvery, cadence.Next(beatEvery)
	var buf []byte
	next := h.frame(kindBeat)
	for {
		slow := l.ours.Load()
		if now, _ := timing(slow); now != every {
			every, beat = now, cadence.Next(now)
		}
		next.slow = slow
		buf = next.append(buf[:0])
		n := 1 + len(l.outbox) // receiving these cannot block, because only this goroutine reads the outbox
		for range n - 1 {
			next = <-l.outbox
			next.slow = slow
			buf = next.append(buf)
		}
		if l.conn.SetWriteDeadline(time.Now().Add(writeTimeout+h.cfg.ExtraTime())) != nil {
			return
		}
		if _, err := l.conn.Write(buf); err != nil {
			return
		}
		h.metrics.sent.Add(float64(n))
		select {
		case next = <-l.outbox:
		case <-beat:
			next, beat = h.frame(kindBeat), cadence.Next(every)
		case <-ctx.Done():
			return
		}
	}
}

// read handles frames until the connection ends or is silent for too long.
func (h *Hub) read(ctx context.Context, wg *sync.WaitGroup, l *link) error {
	in := bufio.NewReaderSize(l.conn, 8*frameSize)
	var b [frameSize]byte
	var f frame
	for ctx.Err() == nil {
		// Set a deadline only if the next read may block. The deadline is longer if the peer's previous frame had the slow flag.
		if in.Buffered() < frameSize {
			_, lost := timing(f.slow)
			if err := l.conn.SetReadDeadline(time.Now().Add(lost + h.cfg.ExtraTime())); err != nil {
				return err
			}
		}
		if _, err := io.ReadFull(in, b[:]); err != nil {
			return err
		}
		if err := f.parse(b[:]); err != nil {
			h.log.Warn().Err(err).Str(logs.Peer, string(l.peer)).Msg("pulse frame cannot be read")
			return err
		}
		h.metrics.received.Inc()
		paced := l.theirs.Swap(f.slow) != f.slow || !l.established
		if !l.established {
			if err := h.admit(ctx, l); err != nil {
				return err
			}
			// Check the membership again: if the peer was removed just before this link was registered, forgetOthers did not close
			// it.
			if !slices.Contains(h.cfg.Peers(), l.peer) {
				return errNotMember
			}
		}
		if paced && h.cfg.Paced != nil {
			h.cfg.Paced()
		}
		h.record(ctx, l, &f)
		h.handle(ctx, wg, l, &f)
	}
	return ctx.Err()
}

var errNotMember = errors.New("no longer a member of this cluster")

// record stores the sender's state from a frame, unless the connection has been replaced or its node removed.
func (h *Hub) record(ctx context.Context, l *link, f *frame) {
	now := h.cfg.Now()
	beat := Beat{State: f.State, Boot: f.boot, Received: now, Ahead: time.Unix(0, f.clock).Sub(now)}
	h.mu.Lock()
	before, known := h.beats[l.peer]
	// Only beats carry the whole-state checksum, so keep the last one.
	if f.kind != kindBeat {
		beat.Whole = before.Whole
	}
	counts := ctx.Err() == nil
	if counts {
		h.beats[l.peer] = beat
	}
	h.mu.Unlock()
	if counts && known && f.boot > before.Boot && h.cfg.Restarted != nil {
		h.cfg.Restarted(l.peer)
	}
}

// handle acts on a frame. It ignores unknown kinds, which a later version may send.
func (h *Hub) handle(ctx context.Context, wg *sync.WaitGroup, l *link, f *frame) {
	switch f.kind {
	case kindAsk:
		// Read our term only now, so that the response is never older than the query.
		a := h.frame(kindAnswer)
		a.nonce = f.nonce
		l.answer(ctx, a)
	case kindAnswer, kindRevision, kindRefused:
		h.answered(l, f)
	case kindRead:
		h.confirm(ctx, wg, l, f.nonce, f.Revision)
	case kindCrashed:
		if h.cfg.Crashed != nil {
			h.cfg.Crashed(l.peer, f.argNode, f.argTerm, f.State)
		}
	case kindStand:
		if h.cfg.Stand != nil {
			h.cfg.Stand(l.peer, f.argTerm, f.argIndex)
		}
	}
}

// confirm responds to a read request. has is the revision of the requesting node's state.
func (h *Hub) confirm(ctx context.Context, wg *sync.WaitGroup, l *link, nonce, has uint64) {
	refuse := func() {
		f := h.frame(kindRefused)
		f.nonce = nonce
		l.answer(ctx, f)
	}
	if h.cfg.Read == nil {
		refuse()
		return
	}
	select {
	case h.reads <- struct{}{}:
	default: // maxReads confirmations are running already
		refuse()
		return
	}
	wg.Go(func() {
		defer func() { <-h.reads }()
		ctx, cancel := context.WithTimeout(ctx, readTimeout+h.cfg.ExtraTime())
		defer cancel()
		rev, err := h.cfg.Read(ctx)
		if err != nil {
			refuse()
			return
		}
		if has < rev && h.cfg.Behind != nil {
			h.cfg.Behind(l.peer)
		}
		f := h.frame(kindRevision)
		f.nonce, f.argIndex = nonce, rev
		l.answer(ctx, f)
	})
}

// frame returns a frame of kind k with this node's current state.
func (h *Hub) frame(k kind) frame {
	return frame{kind: k, State: h.cfg.State(), boot: h.cfg.Boot, clock: h.cfg.Now().UnixNano()}
}
