package door

import (
	"crypto/tls"
	"net/http"
	"net/netip"

	"github.com/ushercluster/usher/agent/door/internal/hostname"
	"github.com/ushercluster/usher/agent/door/signin"
)

// The doors can serve the console and the admin API at a host of their own. That host never reaches an engine, so no application's
// script runs in its origin. Each request is checked, because an HTTP/2 connection may carry several hosts. See ADR 0101.

// consoleHost is the console's host, with the settings for its requests.
type consoleHost struct {
	name string
	set  *Settings
}

// AddConsole makes the doors serve Config.Console at a lowercase host, or nowhere if that is "". It takes precedence over every
// application. Call it on the default application's settings, after AddApplications and before any request uses them.
func (s *Settings) AddConsole(host string) {
	if host == "" {
		return
	}
	s.console = &consoleHost{name: host}
	own := *s
	own.HTTPS, own.Published, own.SignIn, own.Portal, own.Grants, own.Guard = true, false, nil, nil, nil, nil
	s.console.set = &own
}

// matches reports whether the value of a Host header names the console. It does not allocate.
func (c *consoleHost) matches(host []byte) bool {
	var buf [maxHost]byte
	return string(lowerHost(&buf, host)) == c.name
}

func (r *request) atConsole() bool { return r.set.console != nil && r.set.console.set == r.set }

// consoleTarget is targetOf for the console's host, which has only a few of the door's own pages.
func (r *request) consoleTarget() target {
	if _, is := r.Get("service-worker"); is { // An application may have left one when this was its host.
		return toWorker
	}
	if !foldedPrefix(r.Path, r.set.OwnPath) {
		return toConsole
	}
	word := r.Path[len(r.set.OwnPath):]
	switch g := r.set.Gate; {
	case string(word) == statusWord:
		return toStatus
	case isRootPage(word):
		return toRoot
	case g != nil && g.Host() == r.set.console.name && signin.Route(word) != "":
		r.signIn, r.signInPage = g, signin.Route(word)
		return toSignIn
	}
	return toNotFound
}

// serveConsole returns the handler for a request to the console. The request stays out of the access log and the applications'
// statistics, because its URL may hold a credential, and it may wait for minutes. The API has its own log and metrics.
func (d *Door) serveConsole(req *request) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		if req.set.HSTS > 0 {
			w.Header().Set("Strict-Transport-Security", string(req.set.appendHSTS(nil)))
		}
		r.Host, r.RemoteAddr = string(req.client.host), netip.AddrPortFrom(req.client.addr.IP, 0).String()
		r.TLS = &tls.ConnectionState{HandshakeComplete: true, ServerName: hostname.Normalize(r.Host)} // needsHTTPS has seen to that
		d.cfg.Console(w, r, d.life.waits.Done())
	}
}
