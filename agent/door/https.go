package door

import (
	"bytes"
	"errors"
	"net"
	"net/http"
	"strconv"
	"strings"

	"github.com/ushercluster/usher/agent/door/internal/hostname"
	"github.com/ushercluster/usher/agent/door/page"
	"github.com/ushercluster/usher/agent/wire/serve"
)

// A door without TLS of its own gets two more ports while an application has door.https. They may be open to networks from which
// the door's own port is not, so they reach only those applications (see request.reaches). Both feed the same server as that port,
// and therefore have its limits, its PROXY protocol and its shutdown.

// ServePort serves the applications with door.https on ln, with Config.HTTPS if secure is true. It returns nil when ln is closed or
// the door stops. Closing ln does not end the connections that it has accepted.
func (d *Door) ServePort(ln net.Listener, secure bool) error {
	l := listener{Listener: ln, httpsOnly: true}
	if secure {
		l.tls = d.tlsConfig(d.cfg.HTTPS)
	}
	if err := d.servers.users.Serve(l); !errors.Is(err, serve.ErrClosed) && !errors.Is(err, net.ErrClosed) {
		return err
	}
	return nil
}

// needsHTTPS reports whether a request must not be served as it is, because the user has not connected with TLS.
func (r *request) needsHTTPS() bool {
	switch {
	case r.client.secure || r.conn.edge || !r.set.HTTPS && !r.conn.httpsOnly:
		return false
	case r.target == toStatus || r.target == toServer || r.target == toKeys: // load balancers and engines follow no redirects
		return false
	case r.target == toRoot: // Users need the root before they can use HTTPS.
		return false
	case r.set.HTTPSPending && !r.conn.httpsOnly && !bytes.HasPrefix(r.wholePath(), []byte(challengePath)):
		return false
	}
	// A challenge is about a host, even if only one of its paths has door.https.
	return r.set.HTTPS || r.neededByReached() || bytes.HasPrefix(r.wholePath(), []byte(challengePath))
}

// redirectToHTTPS responds to a request for which needsHTTPS is true.
func (x *exchange) redirectToHTTPS() {
	host, h := string(x.req.client.host), x.reply.w.Header()
	if response := x.d.challengeResponse(x.r, host); response != "" {
		x.reply.send(http.StatusOK, "application/octet-stream", []byte(response))
		return
	}
	if !x.set.HTTPS && strings.HasPrefix(x.r.RequestURI, challengePath) {
		x.refuse(page.NotFound)
		return
	}
	_, own, _ := net.SplitHostPort(x.req.conn.LocalAddr().String())
	h.Set("Location", x.set.secureOrigin(host, own, strconv.Itoa(x.set.HTTPSPort))+x.r.RequestURI)
	h.Set("Cache-Control", "no-store")
	x.reply.send(http.StatusPermanentRedirect, "text/plain; charset=utf-8", nil)
}

// secureOrigin returns where to send a plain request for host that has arrived on the port own, if TLS is on the port secure.
func (s *Settings) secureOrigin(host, own, secure string) string {
	port, name := securePort(host, own, secure), hostname.StripPort(host)
	if s.PublicPort > 0 {
		port = strconv.Itoa(s.PublicPort)
	}
	if port != "443" {
		name = net.JoinHostPort(strings.Trim(name, "[]"), port)
	}
	return "https://" + name
}
