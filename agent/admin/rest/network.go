package rest

import (
	"html"
	"maps"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/excerpt"
	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/fsm"
)

// allowNetworksKey is the setting with the networks that may use the TCP listener.
const allowNetworksKey = "api.allow_networks"

// allowedNetworks caches the parsed setting. It is valid until any setting changes after revision.
type allowedNetworks struct {
	revision uint64
	networks []netip.Prefix // empty allows all networks
}

// networkAllowed reports whether a client at host:port may use the TCP listener or a door. On the listener, loopback always may, so
// that a user of the machine itself can correct the setting. At a door, loopback may be a proxy for anyone.
func (s *Server) networkAllowed(remote string, atDoor bool) bool {
	v := s.cfg.Backend.View()
	a, at := s.allowedNetworks.Load(), v.LastChange(fsm.InSettings)
	if a == nil || a.revision != at {
		a = &allowedNetworks{at, fsm.APIAllowNetworks.In(v)}
		s.allowedNetworks.Store(a)
	}
	return addressAllowed(a.networks, remote, atDoor)
}

// networkAllowed reports whether the request's client is still in an allowed network.
func (c *Call) networkAllowed() bool {
	return c.Origin != OriginTCP || c.s.networkAllowed(c.Request.RemoteAddr, c.AtDoor())
}

func addressAllowed(networks []netip.Prefix, remote string, atDoor bool) bool {
	if len(networks) == 0 {
		return true
	}
	ap, err := netip.ParseAddrPort(remote)
	if err != nil {
		return false
	}
	addr := ap.Addr().Unmap().WithZone("")
	return addr.IsLoopback() && !atDoor || slices.ContainsFunc(networks, func(p netip.Prefix) bool { return p.Contains(addr) })
}

// CheckNoLockout refuses a value that would lock out the caller who sets it.
func (c *Call) CheckNoLockout(key, canon string) error {
	guards := key == allowNetworksKey || key == string(fsm.DoorAllowNetworks) && c.AtDoor()
	if !guards || c.Origin != OriginTCP || addressAllowed(fsm.Networks(canon), c.Request.RemoteAddr, c.AtDoor()) {
		return nil
	}
	host, _, _ := net.SplitHostPort(c.Request.RemoteAddr)
	return Invalid("setting "+key+": "+canon+" would lock you out: you connect from "+host,
		"add "+host+", or set it on a node itself, over its socket")
}

// allowedListener closes connections from networks that are not allowed.
type allowedListener struct {
	net.Listener
	s *Server
}

// Accept implements net.Listener.
func (l allowedListener) Accept() (net.Conn, error) {
	for {
		c, err := l.Listener.Accept()
		if err != nil || l.s.networkAllowed(c.RemoteAddr().String(), false) {
			return c, err
		}
		l.s.log.Debug().Stringer(logs.Addr, c.RemoteAddr()).Msg("closed a connection from outside " + allowNetworksKey)
		_ = c.Close() // The connection is being dropped anyway.
	}
}

// hostSet returns every name that clients may use for a TCP listener.
func hostSet(names []string) map[string]bool {
	out := map[string]bool{"localhost": true, "127.0.0.1": true, "::1": true}
	for _, n := range names {
		if h := hostOf(n); h != "" {
			out[h] = true
		}
	}
	return out
}

// hostOf normalizes a Host header or a configured name, without port.
func hostOf(s string) string {
	host := s
	if h, _, err := net.SplitHostPort(s); err == nil {
		host = h
	}
	host = strings.TrimSuffix(strings.TrimPrefix(host, "["), "]")
	if a, err := netip.ParseAddr(host); err == nil {
		return a.Unmap().String()
	}
	return strings.ToLower(strings.TrimSuffix(host, "."))
}

// contentPolicy is the Content-Security-Policy (CSP 3) of API responses. They are data, so a browser must not load or run anything
// from them, or show them in a frame. The console's pages have their own policy.
const contentPolicy = "default-src 'none'; frame-ancestors 'none'"

// SecurityHeaders returns the headers that are added to every response, except responses to other agents.
func SecurityHeaders() http.Header {
	return http.Header{
		"Cache-Control":                {"no-store"},
		"Content-Security-Policy":      {contentPolicy},
		"Cross-Origin-Opener-Policy":   {"same-origin"},
		"Cross-Origin-Resource-Policy": {"same-origin"},
		"Referrer-Policy":              {"no-referrer"},
		"X-Content-Type-Options":       {"nosniff"},
	}
}

// withSecurityHeaders adds the security headers to every response of next, including errors from the mux and the requestTracker.
// The responses that net/http itself sends to malformed requests lack them.
func withSecurityHeaders(next http.Handler) http.Handler {
	fixed := SecurityHeaders()
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		h := w.Header()
		// Sharing is safe: the slice is at capacity, so append copies it.
		maps.Copy(h, fixed)
		next.ServeHTTP(w, r)
	})
}

// guardTCP checks the client's network, the Host header and the origin, which keeps out web pages
// of other sites.
func (s *Server) guardTCP(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		door := atDoor(r)
		switch allowed := s.networkAllowed(r.RemoteAddr, door); {
		case !allowed && door:
			s.refuseNetwork(w, r)
			return
		case !allowed: // The allowed networks have changed since this connection was accepted, so close it without a response.
			panic(http.ErrAbortHandler)
		}
		if !s.acceptsHost(hostOf(r.Host), door) {
			s.refuseAddress(w, r, NewProblem(http.StatusMisdirectedRequest, api.CodeWrongHost,
				"this admin API does not accept the host name "+excerpt.Of(r.Host, 128),
				"use its address, or configure the name with --api-name"))
			return
		}
		if err := s.crossOrigin.Check(r); err != nil {
			s.refuseAddress(w, r,
				NewProblem(http.StatusForbidden, api.CodeCrossOrigin, "requests from pages of other sites are not allowed", ""))
			return
		}
		next.ServeHTTP(w, r)
	})
}

// refuseAddress refuses a request for its Host or its origin. The usual cause is a reverse proxy, so a browser that wants the
// console gets a page that says what to configure.
func (s *Server) refuseAddress(w http.ResponseWriter, r *http.Request, p *api.Problem) {
	// Programs and API paths get the usual problem document.
	if r.URL.Path != "/" && !strings.HasPrefix(r.URL.Path+"/", ConsolePath) || !strings.Contains(r.Header.Get("Accept"), "text/html") {
		s.refuse(OriginTCP, w, r, p)
		return
	}
	c := s.newCall(OriginTCP, &Route{Pattern: "none"}, w, r)
	defer c.finish()
	c.LogRefusal(p)
	c.SignInPage(p.Status,
		"The console refused this request: "+p.Detail+". If a reverse proxy is in front of the console, it must pass on "+
			"the browser's Host header with its port (nginx: proxy_set_header Host $http_host;), and the agent must be started with that "+
			"host name in --api-name.")
}

// ConsolePath is where the TCP listener serves the console.
const ConsolePath = "/console/"

// SignInPage responds with an HTML page that explains why the user is not signed in.
func (c *Call) SignInPage(status int, text string) {
	c.Send(status, "text/html; charset=utf-8", []byte(`<!doctype html>
<html lang="en">
<meta charset="utf-8">
<meta name="viewport" content="width=device-width">
<title>usher</title>
<h1>Not signed in</h1>
<p>`+html.EscapeString(text)+`</p>
<p><a href="`+ConsolePath+`">Back to the console</a></p>
</html>
`))
}
