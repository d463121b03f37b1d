package door

import (
	"bytes"
	"net/http"
	"slices"
)

// visit is the kind of session that a request without one needs. Sessions and seats are meant for users. Monitors and similar
// clients keep no cookies and would otherwise leave a session behind with every request.
type visit uint8

const (
	stays    visit = iota // a normal session
	looksIn               // a session that ends with the response
	asksOnly              // the same without a seat, because the response has no content
)

// visit returns the kind of session that the request would open. For a transient one, the entry door sets no cookie and the owner
// ends the session.
func (r *request) visit() visit {
	switch string(r.Method) {
	case http.MethodOptions, http.MethodHead: // browsers send CORS preflights without cookies (Fetch, 4.8)
		return asksOnly
	case http.MethodGet:
		switch string(r.Path) { // browsers and crawlers request these automatically
		case "/favicon.ico", "/robots.txt":
			return looksIn
		}
		if agent, ok := r.Get("user-agent"); ok && isMonitor(agent) {
			return looksIn
		}
	}
	if r.fromPageAround() {
		return looksIn
	}
	return stays
}

// fetches reports whether the request is a GET other than a WebSocket handshake.
func (r *request) fetches() bool { return string(r.Method) == http.MethodGet && !r.WebSocket }

// isMonitor reports whether a User-Agent belongs to a well-known monitor or health check. Unknown monitors open a session with each
// request, unless they use /usher/status.
func isMonitor(agent []byte) bool {
	agent = bytes.ToLower(agent)
	return slices.ContainsFunc([]string{
		// Load balancers come first, then monitors.
		"kube-probe", "healthcheck", "health-check", "health check", "health probe", "googlehc", "envoy/hc", "load balancer agent",
		"prometheus", "blackbox", "check_http", "nagios", "icinga", "zabbix", "uptime", "pingdom", "statuscake", "site24x7", "hetrixtools",
		"newrelicpinger", "datadogsynthetics", "checkly", "freshping", "updown.io", "gatus",
	}, func(name string) bool { return bytes.Contains(agent, []byte(name)) })
}

// holdsNothing reports whether a status means that the resource does not exist, so that no session is needed.
func holdsNothing(status int) bool { return status == http.StatusNotFound || status == http.StatusGone }
