package door

import (
	"net"
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/door/internal/hostname"
	"github.com/ushercluster/usher/agent/door/page"
	"github.com/ushercluster/usher/agent/wire/http1"
	"github.com/ushercluster/usher/agent/wire/serve"
)

// redirectIdle is the idle timeout of the redirect server. It is short because browsers send only one request there.
const redirectIdle = 10 * time.Second

// redirector returns the server that redirects cleartext requests to the TLS port. It also redirects ACME HTTP-01 challenges, which
// validators follow to an engine (RFC 8555 8.3). An ACME client inside the agent would have to serve them in this handler.
func (d *Door) redirector() *serve.Server {
	_, port, _ := net.SplitHostPort(d.cfg.Users.Addr().String())
	_, own, _ := net.SplitHostPort(d.cfg.Redirect.Addr().String())
	return serve.New(serve.Handler(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		host := hostname.StripPort(r.Host)
		if host == "" { // HTTP/1.0
			page.BadRequest.Write(w, r, d.ids.next(), d.settings().pages())
			return
		}
		to := securePort(r.Host, own, port)
		if public := d.settings().ofHost(r.Host).PublicPort; public > 0 {
			to = strconv.Itoa(public)
		}
		if to != "443" {
			host = net.JoinHostPort(strings.Trim(host, "[]"), to)
		}
		h := w.Header()
		h.Set("Location", "https://"+host+strings.TrimPrefix(r.RequestURI, "*"))
		h.Set("Cache-Control", "no-store") // the port may change
		h.Set("Content-Length", "0")
		w.WriteHeader(http.StatusPermanentRedirect) // 308 preserves the method and body (RFC 9110 15.4.9)
	})), serve.Config{
		Begin: d.acceptCleartext, Page: d.malformed, Head: headTimeout, Idle: redirectIdle, Now: d.wall, Log: d.log,
		Buffers: http1.NewBuffers(http1.Limits{Fields: maxHeadFields, Target: maxTargetLen}),
	})
}

// securePort returns the TLS port to redirect to. If a request for port 80 arrives on another port, a firewall or load balancer
// maps the ports, and it is assumed to map 443 to the door too.
func securePort(host, own, door string) string {
	asked := "80"
	if _, port, err := net.SplitHostPort(host); err == nil && port != "" {
		asked = port
	}
	if asked == "80" && own != "80" {
		return "443"
	}
	return door
}
