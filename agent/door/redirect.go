package door

import (
	"net"
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/wire/http1"
	"github.com/ushercluster/usher/agent/wire/serve"
)

// redirectIdle is short: a browser asks here once.
const redirectIdle = 10 * time.Second

// redirector sends users who come in cleartext to the door that speaks TLS. So it does with
// the challenges of ACME's HTTP-01: who answers them follows there, where they are an engine's
// (RFC 8555 8.3). A client of ACME in the agent would have to answer them in this handler.
func (d *Door) redirector() *serve.Server {
	_, port, _ := net.SplitHostPort(d.cfg.Users.Addr().String())
	_, own, _ := net.SplitHostPort(d.cfg.Redirect.Addr().String())
	return serve.New(serve.Handler(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		host := hostOnly(r.Host)
		if host == "" { // HTTP/1.0
			problemHead.write(w, r, d.ids.next(), d.pages(d.settings()))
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
		w.WriteHeader(http.StatusPermanentRedirect) // which keeps method and body (RFC 9110 15.4.9)
	})), serve.Config{
		Begin: d.acceptCleartext, Page: d.malformed, Head: headTimeout, Idle: redirectIdle, Now: d.wall, Log: d.log,
		Buffers: http1.NewBuffers(http1.Limits{Fields: maxHeadFields, Target: maxTargetLen}),
	})
}

// securePort is the port at which a user finds the door that speaks TLS. Who asked port 80 and came to another one was sent
// there by a firewall or balancer, which has 443 for the door then, whatever that listens on.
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

// hostOnly is a Host without its port.
func hostOnly(host string) string {
	if h, _, err := net.SplitHostPort(host); err == nil {
		if strings.Contains(h, ":") {
			return "[" + h + "]"
		}
		return h
	}
	return host
}
