package resume

import (
	"context"
	"crypto/rand"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"github.com/coder/websocket"
)

// Owner says whose a page is. A page's ID grants nothing to anyone else.
type Owner struct{ App, Session, User string }

// Session is a Shiny session that has just been opened.
type Session struct {
	Owner
	Socket   *websocket.Conn // to the app
	Texts    Texts
	Received func() // called whenever the app is sent data
}

// Pages holds the pages of an engine. It is safe for concurrent use, and the zero value is ready to use.
type Pages struct {
	all   sync.Map // a *page for each ID
	bytes atomic.Int64
}

// Hold accepts r as the first link of a new page. It returns when the page has ended, and has then closed the app's WebSocket.
// The page also ends with ctx.
func (ps *Pages) Hold(ctx context.Context, w http.ResponseWriter, r *http.Request, s Session) {
	l, err := accept(w, r)
	if err != nil {
		_ = s.Socket.CloseNow()
		return
	}
	p := &page{Session: s, id: rand.Text(), toApp: make(chan *appWriter, 1), backlog: backlog{total: &ps.bytes}}
	p.toApp <- &appWriter{app: s.Socket}
	p.changed.L = &p.mu
	p.ctx, p.end = context.WithCancel(ctx)
	p.expiry = time.AfterFunc(Grace, p.end)
	ps.all.Store(p.id, p)
	defer ps.all.Delete(p.id)
	p.run(l)
}

// Resume makes r the link of a held page, and returns when that link has closed. A GET without an upgrade only asks whether
// the page exists, because browsers do not tell a script why a WebSocket was refused. A POST ends the page.
func (ps *Pages) Resume(w http.ResponseWriter, r *http.Request, by Owner, asked Request) {
	found, _ := ps.all.Load(asked.ID)
	w.Header().Set("Cache-Control", "no-store")
	switch p, known := found.(*page); {
	case !known || p.Owner != by || p.ctx.Err() != nil:
		w.WriteHeader(http.StatusGone)
	case r.Method == http.MethodPost:
		p.end()
		w.WriteHeader(http.StatusNoContent)
	case r.Header.Get("Upgrade") == "":
		w.WriteHeader(http.StatusNoContent)
	default:
		if l, err := accept(w, r); err == nil {
			p.serve(l, asked.Got)
		}
	}
}

// EndDetached ends the pages of an app that have no link. It does not wait.
func (ps *Pages) EndDetached(app string) {
	for _, found := range ps.all.Range {
		if p := found.(*page); p.App == app {
			p.update(func() {
				if p.link == nil {
					p.end()
				}
			})
		}
	}
}
