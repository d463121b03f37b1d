package resume

import (
	"context"
	"io"
	"sync"
	"time"

	"github.com/coder/websocket"

	"github.com/ushercluster/usher/agent/base/cadence"
)

// beatEvery is the interval of heartbeats and acknowledgments.
const beatEvery = 5 * time.Second

// replyWithin is how long a page's message may wait for the app's reply before it is acknowledged. It must exceed the longest response
// time that doors measure, because they would take the acknowledgment for the reply.
const replyWithin = 6 * time.Second

// page is the engine's end of one tab.
type page struct {
	Session
	id    string
	ctx   context.Context
	end   context.CancelFunc
	toApp chan *appWriter // a link takes it while it is served, so that its successor sees the final count

	mu           sync.Mutex
	changed      sync.Cond
	link         *link // the newest one; nil during a gap
	expiry       *time.Timer
	backlog      backlog
	got          int // messages from the page
	acknowledged int
	asked        time.Time // when the last of them arrived; zero once the app has replied
	beatDue      bool
	closed       websocket.StatusCode // how the app has closed its WebSocket, or 0
}

// update calls f with the lock held, and wakes the goroutines that wait for a change.
func (p *page) update(f func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	f()
	p.changed.Broadcast()
}

// run serves the first link, and returns when the page has ended.
func (p *page) run(first *link) {
	var running sync.WaitGroup
	defer running.Wait()
	running.Go(p.readApp)
	running.Go(func() { p.serve(first, 0) })
	for cadence.Sleep(p.ctx, beatEvery) == nil {
		p.update(func() { p.beatDue = true })
	}
	p.update(func() {
		if l := p.link; l != nil {
			running.Go(func() { _ = l.Close(websocket.StatusNormalClosure, "") })
		}
		p.link = nil
		p.expiry.Stop()
		p.backlog.seek(p.backlog.end())
	})
	_ = p.Socket.Close(websocket.StatusGoingAway, "")
}

// readApp reads during gaps too, because a Python process that cannot send may block its other users.
func (p *page) readApp() {
	code := websocket.CloseStatus(readPieces(p.Socket, p.keep))
	if code < 0 {
		code = websocket.StatusAbnormalClosure
	}
	p.update(func() { p.closed = code })
}

// keep adds a piece to the backlog. If that is full, it waits for the link, or ends a page that has none.
func (p *page) keep(next piece) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	for p.ctx.Err() == nil {
		switch {
		case p.backlog.makeRoom(p.link != nil):
			p.backlog.add(next.encode())
			p.changed.Broadcast()
			return nil
		case p.link == nil:
			p.end()
		default:
			p.changed.Wait()
		}
	}
	return p.ctx.Err()
}

// attach replaces the page's link with one that has received got pieces, unless the next piece is gone.
func (p *page) attach(l *link, got int) (ok bool) {
	var old *link
	p.update(func() {
		if ok = p.ctx.Err() == nil && p.backlog.seek(got); ok {
			old, p.link = p.link, l
			p.expiry.Stop()
		}
	})
	if old != nil {
		old.drop()
	}
	return ok
}

// detach begins a gap, unless l has been replaced.
func (p *page) detach(l *link) {
	l.drop()
	p.update(func() {
		if p.link == l {
			p.link = nil
			p.expiry.Reset(Grace)
		}
	})
}

// serve attaches a link, and returns when it has closed.
func (p *page) serve(l *link, got int) {
	if !p.attach(l, got) { // The page stays, because this may be a late attempt that the script has given up.
		_ = l.Close(websocket.StatusNormalClosure, "messages are missing")
		return
	}
	toApp := <-p.toApp
	defer func() { p.toApp <- toApp }()
	greeting := control{ID: p.id, Grace: Grace.Milliseconds(), Texts: p.Texts}
	p.update(func() { greeting.Got = p.got })

	var writer sync.WaitGroup
	writer.Go(func() { p.writeLink(l, greeting.encode()) })
	if websocket.CloseStatus(p.readLink(l, toApp)) == websocket.StatusNormalClosure {
		p.end()
	}
	p.detach(l)
	writer.Wait()
}

func (p *page) readLink(l *link, toApp *appWriter) error {
	return readPieces(l.Conn, func(next piece) error {
		if l.wire.broken.Load() {
			return io.ErrUnexpectedEOF
		}
		if next.isWhole() && len(next.data) == 0 {
			p.update(func() { p.backlog.forget(l.receipts.echo()) })
			return nil
		}
		p.Received()
		complete := toApp.write(next)
		p.mu.Lock()
		defer p.mu.Unlock()
		if p.asked = time.Now(); complete {
			p.got++
		}
		return nil
	})
}

// writeLink sends a first message, and then all others. A failure needs no handling, because readLink notices it too.
func (p *page) writeLink(l *link, m message) {
	for last := false; m.kind != 0; m, last = p.awaitMessage(l) {
		if l.Write(context.Background(), m.kind, m.data) != nil || last {
			return
		}
	}
}

// awaitMessage returns the next message for a link, or the zero message once that is no longer the page's link.
func (p *page) awaitMessage(l *link) (m message, last bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for ; p.link == l; p.changed.Wait() {
		switch {
		case p.beatDue:
			return p.beat(), false
		case p.backlog.hasUnsent():
			p.asked = time.Time{}
			p.changed.Broadcast()
			return p.backlog.next(), false
		case p.closed != 0:
			p.expiry.Reset(Grace) // in case the script does not close the link
			return control{Got: p.got, End: p.closed}.encode(), true
		}
	}
	return message{}, true
}

// beat returns a heartbeat, with an acknowledgment if one is due. The caller holds the lock.
func (p *page) beat() message {
	p.beatDue = false
	p.link.receipts.beat(p.backlog.sent)
	if p.acknowledged == p.got || time.Since(p.asked) < replyWithin {
		return message{kind: websocket.MessageText}
	}
	p.acknowledged = p.got
	return control{Got: p.got}.encode()
}
