package door

import (
	"bytes"
	"context"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/ushercluster/usher/agent/base/locale"
	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/door/portal"
	"github.com/ushercluster/usher/fsm/peer"
)

// PortalSettings are where users find their documents. The page is at Settings.OwnPath.
type PortalSettings struct {
	AtRoot bool // / leads there, too
}

// PortalSource has what the portal shows and the door does not know. Its functions are safe for concurrent use.
type PortalSource struct {
	Documents func(application string) *portal.List // of the default one by ""; nil: not known yet
	Reloads   func(*portal.Document) portal.Reload
	Sessions  func(ctx context.Context, node peer.ID, q SessionQuery) ([]SessionInfo, error) // of the engines beside another node
}

// SessionQuery asks for the sessions of a user, or without one for that of an ID.
type SessionQuery struct {
	User string
	ID   SessionID
}

const (
	sessionsTime = 2 * time.Second // for all nodes to say which sessions a user has
	sessionsAsks = 32              // nodes at a time
	marksLife    = 365 * 24 * time.Hour
)

// portalTarget is where a path leads that is not below the door's own one, where there is a portal.
func (r *request) portalTarget(p []byte) target {
	own := r.set.OwnPath[:len(r.set.OwnPath)-1]
	switch {
	case string(r.Method) != http.MethodGet || r.WebSocket:
	case len(p) == len(own) && foldedPrefix(p, own), r.set.Portal.AtRoot && len(p) == 1 && len(r.Query) == 0:
		return toPortalPath
	case isFormerPortal(p) && r.wants() == aPage:
		r.formerPortal, r.needsSlowPath = true, true
	}
	return toEngine
}

// isFormerPortal knows where QlikView's AccessPoint and Qlik Sense's hub are. An engine may still have them.
func isFormerPortal(p []byte) bool {
	return slices.ContainsFunc([]string{"/qlikview", "/qlikview/", "/qlikview/index.htm", "/qvajaxzfc/accesspoint.aspx", "/hub", "/hub/"}, func(known string) bool {
		return len(p) == len(known) && foldedPrefix(p, known)
	})
}

// readPortalPage reports whether a word below the door's own path is a page of the portal.
func (r *request) readPortalPage(word []byte) bool {
	for _, page := range portal.Pages() {
		if bytes.EqualFold(word, []byte(page)) {
			r.page = page
			return true
		}
	}
	return false
}

// readGranted finds what was granted to whoever comes to the portal, if there are grants.
func (r *request) readGranted() {
	switch {
	case r.set.Grants == nil || r.may != nil: // by a pass
	case len(r.user) > 0:
		r.may = r.conn.holder(r.set.Grants, r.user)
	default:
		r.may = r.set.Grants.Nobody()
	}
}

// mayOpen reports whether the door would let the user open a document at its address.
func (r *request) mayOpen(d *portal.Document) bool {
	if r.may == nil {
		return true
	}
	path, _, _ := strings.Cut(d.Address, "?")
	if hidesSlash([]byte(path)) || !r.readsPlainly(d.GrantDocument) || !r.readsPlainly(d.GrantPath) {
		return false
	}
	r.asked.Documents, r.asked.Path = append(r.asked.Documents[:0], d.GrantDocument), d.GrantPath
	return r.may.Judge(&r.asked).By != ""
}

// portal answers a request for the page with a user's documents, or for what belongs to it.
func (x *exchange) portal() {
	page := x.req.page
	if !page.Public() && x.req.refused != nil {
		if x.req.refused != problemSignIn {
			x.refuse(x.req.refused)
			return
		}
		if x.signIn() {
			return
		}
	}
	v := x.portalVisit()
	if v == nil {
		return
	}
	var list *portal.List
	if !page.Public() {
		if list = x.d.cfg.Portal.Documents(x.set.Application.Name); list == nil {
			x.refuse(problemNotReady)
			return
		}
	}
	a, err := x.d.portal.Answer(list, v)
	switch {
	case err != nil:
		x.d.log.Error().Err(err).Msg("page not made")
		x.refuse(problemInternal)
	case a.SignIn:
		x.signIn()
	default:
		x.sendPortal(a)
	}
}

// portalVisit is the request as the portal understands it; nil when it has been refused.
func (x *exchange) portalVisit() *portal.Visit {
	signIn := x.set.SignIn
	if x.req.may != nil && x.req.page == portal.Documents {
		x.req.may = x.req.may.ForMany()
	}
	v := &portal.Visit{
		Locale: locale.InLanguageOf(x.r, x.d.wall()), Page: x.req.page, Look: &x.set.Look,
		User: x.user, CanSignIn: signIn != nil && x.user == "", CanSignOut: signIn != nil && x.user != "", MustSignIn: signIn != nil && !signIn.Open,
		May: x.req.mayOpen, Reloads: x.d.cfg.Portal.Reloads, Sessions: x.userSessions, EndSession: x.endSession,
	}
	if marks, err := x.r.Cookie(portal.MarksCookie); err == nil {
		v.Marks = marks.Value
	}
	v.Query, _ = url.ParseQuery(string(x.req.Query)) // without what is malformed
	switch from, _ := x.req.initiator(); {
	case x.r.Method != http.MethodPost && x.r.Method != http.MethodGet && x.r.Method != http.MethodHead, (x.r.Method == http.MethodPost) != v.Page.Changes():
		x.refuse(problemMethod)
		return nil
	case v.Page.Changes() && from != sameOriginInitiator && from != unnamedInitiator:
		x.refuse(problemCrossSite)
		return nil
	case v.Page.Changes():
		if !x.takeBody() {
			return nil
		}
		if x.body.small == nil { // no form of ours is that long, or without a length
			x.refuse(problemTooLarge)
			return nil
		}
		v.Form, _ = url.ParseQuery(string(x.body.small)) // likewise
	}
	return v
}

func (x *exchange) sendPortal(a *portal.Answer) {
	h := x.reply.w.Header()
	h.Set(fieldPolicy, portal.Policy)
	if a.Keep {
		h.Set("Cache-Control", "private, max-age=31536000, immutable")
	}
	if a.Location != "" {
		h.Set("Location", a.Location)
	}
	if a.Marks != "" {
		k := http.Cookie{Name: portal.MarksCookie, Value: a.Marks, Path: x.set.OwnPath, MaxAge: int(marksLife / time.Second), HttpOnly: true, Secure: x.req.client.secure, SameSite: http.SameSiteLaxMode}
		h.Add("Set-Cookie", k.String())
	}
	x.reply.setHSTS(h)
	x.reply.send(a.Status, a.Type, a.Body)
}

// userSessions are the open ones of whoever asks, in this application: on all nodes if it is known who that is, otherwise those
// of the browser. What a node does not tell in time is missing.
func (x *exchange) userSessions() []portal.Session {
	here, asks := map[SessionID]bool{}, map[peer.ID][]SessionQuery{}
	for _, t := range x.cookies.tokens() {
		here[t.Session] = true
		if x.user == "" {
			asks[t.Engine.Node()] = append(asks[t.Engine.Node()], SessionQuery{ID: t.Session})
		}
	}
	if x.user != "" {
		for node := range nodesWithEngines(x.dir) {
			asks[node] = []SessionQuery{{User: x.user}}
		}
	}
	var out []portal.Session
	for _, s := range x.d.findSessions(x.r.Context(), x.dir, asks) {
		if s.User == x.user && (x.user != "" || here[s.ID]) && x.set.has(s.Engine) {
			out = append(out, portal.Session{ID: string(s.Engine) + " " + s.ID.String(), Documents: s.Documents, Opened: s.Created, Used: s.LastSeen, Here: here[s.ID]})
		}
	}
	slices.SortFunc(out, func(a, b portal.Session) int { return b.Opened.Compare(a.Opened) })
	return out
}

// findSessions asks the nodes that have engines.
func (d *Door) findSessions(ctx context.Context, dir *Directory, asks map[peer.ID][]SessionQuery) []SessionInfo {
	ctx, cancel := context.WithTimeout(ctx, sessionsTime)
	defer cancel()
	var mu sync.Mutex
	var out []SessionInfo
	var calls sync.WaitGroup
	slots := make(chan struct{}, sessionsAsks)
	for node, queries := range asks {
		if node != d.cfg.Self && d.isLost(dir, node) {
			continue
		}
		slots <- struct{}{}
		calls.Go(func() {
			defer func() { <-slots }()
			for _, q := range queries {
				found, err := d.sessionsAt(ctx, node, q)
				if err != nil {
					d.log.Debug().Str(logs.Peer, string(node)).Err(err).Msg("a node has not said which sessions a user has")
					return
				}
				mu.Lock()
				out = append(out, found...)
				mu.Unlock()
			}
		})
	}
	calls.Wait()
	return out
}

func (d *Door) sessionsAt(ctx context.Context, node peer.ID, q SessionQuery) ([]SessionInfo, error) {
	if node != d.cfg.Self {
		return d.cfg.Portal.Sessions(ctx, node, q)
	}
	return d.Sessions(func(s SessionInfo) bool { return q.User != "" && s.User == q.User || q.User == "" && s.ID == q.ID }), nil
}

// endSession ends one of userSessions.
func (x *exchange) endSession(s portal.Session) bool {
	engine, text, _ := strings.Cut(s.ID, " ")
	id, err := ParseSessionID(text)
	if err == nil {
		err = x.d.endAt(x.r.Context(), peer.EngineID(engine).Node(), []SessionID{id})
	}
	if err != nil {
		x.d.log.Info().Str(logs.Session, id.Short()).Err(err).Msg("a session that its user wants to end goes on")
	}
	return err == nil
}

// leadToPortal is for whoever asks for it at another path.
func (p *reply) leadToPortal(path string) {
	h := p.w.Header()
	h.Set("Location", path)
	p.setHSTS(h)
	p.send(http.StatusSeeOther, "text/plain; charset=utf-8", nil)
}
