package door

import (
	"bytes"
	_ "embed" // for go:embed
	"encoding/json"
	"net/http"
	"strconv"

	"github.com/ushercluster/usher/agent/door/balancer"
	"github.com/ushercluster/usher/agent/door/page"
	"github.com/ushercluster/usher/agent/door/signin"
	"github.com/ushercluster/usher/fsm/peer"
)

//go:embed status.html
var statusHTML string

// statusPage is the content of the status page. It has enough for load balancers and users, and nothing that helps an attacker.
type statusPage struct {
	Status  string `json:"status"` // "ok", "stopping", "not_ready" or "no_engine"
	Node    string `json:"node"`
	Engines int    `json:"engines"`
	Healthy int    `json:"engines_healthy"`
	Busy    int    `json:"engines_busy,omitempty"` // engines that are slow but not down
	Open    int    `json:"engines_open"`           // engines that accept new sessions, as far as this door knows
	Stale   bool   `json:"stale"`                  // this door's view of the cluster is outdated
	// Note explains why new users are refused although Status is "ok".
	Note string `json:"note,omitempty"`
}

// readStatus returns the status page and its HTTP status, from local knowledge only.
//
// The status stays 200 if all engines are draining, full or busy, and Note explains the situation. With 503, a load balancer would
// remove all doors and cut off the users who have sessions.
func (d *Door) readStatus() (statusPage, int) {
	p := statusPage{Status: "ok", Node: d.nodeName(d.cfg.Self)}
	if dir := d.cfg.Directory(); dir != nil {
		p.Stale = dir.Stale
		set := d.settings()
		all := d.balancer.Engines(dir, set.forBalancer(), "")
		for _, c := range all {
			switch {
			case c.Status != peer.StatusAlive:
			case c.Health == peer.Healthy:
				p.Healthy++
			case c.Busy && c.Health == peer.Unhealthy:
				p.Busy++
			}
		}
		p.Engines, p.Open, p.Note = len(all), balancer.CountOpen(all), set.availability(all, true)
	}
	switch {
	case !d.life.serving.Load():
		p.Status = "stopping"
	case p.Healthy+p.Busy == 0:
		p.Status = "no_engine"
	case d.settings().areUnusable(): // it refuses even users who have a session
		p.Status = "not_ready"
	default:
		return p, http.StatusOK
	}
	return p, http.StatusServiceUnavailable
}

// status serves the status page as JSON or HTML.
func (d *Door) status(p *reply) {
	if p.r.Method != http.MethodGet && p.r.Method != http.MethodHead {
		p.page(page.MethodNotAllowed)
		return
	}
	s, code := d.readStatus()
	var body bytes.Buffer
	kind := page.ContentType
	if page.WantsJSON(p.r) {
		kind = "application/json"
		_ = json.NewEncoder(&body).Encode(s) // a struct of plain values cannot fail
	} else if err := d.statusPage.Execute(&body, s); err != nil {
		p.page(page.Internal)
		return
	}
	p.send(code, kind, body.Bytes())
}

// show sends a page with status 200.
func (p *reply) show(own *page.Page) {
	if p.req != nil && p.req.wants() == signin.ForFrame {
		own = own.ForFrame()
	}
	p.send(http.StatusOK, page.ContentType, p.pages.HTML(own))
}

// send writes a response that the door generates. It keeps Content-Security-Policy and Cache-Control if they are already set.
func (p *reply) send(code int, kind string, body []byte) {
	h := p.w.Header()
	h.Set("Content-Type", kind)
	h.Set("Content-Length", strconv.Itoa(len(body)))
	h.Set("X-Content-Type-Options", "nosniff")
	if h["Cache-Control"] == nil {
		h.Set("Cache-Control", "no-store")
	}
	if h[page.HeaderCSP] == nil {
		h.Set(page.HeaderCSP, p.pages.Policy()+"; "+p.req.pageAncestors())
	}
	p.addCookies(h)
	p.setHSTS(h)
	p.closeIfUnread(h)
	p.renew()
	p.status = code
	p.w.WriteHeader(code)
	if p.r.Method != http.MethodHead {
		n, _ := p.w.Write(body) // the server notices a broken connection
		p.bytes += int64(n)
	}
}
