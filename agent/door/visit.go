package door

import (
	"bytes"
	"net/http"
	"slices"

	"github.com/ushercluster/usher/agent/door/session"
)

// visit returns the kind of session that the request would open. For a transient one, the entry door sets no cookie and the owner
// ends the session.
func (r *request) visit() session.Need {
	switch string(r.Method) {
	case http.MethodOptions, http.MethodHead: // browsers send CORS preflights without cookies (Fetch, 4.8)
		return session.TransientNoSeat
	case http.MethodGet:
		switch string(r.Path) { // browsers and crawlers request these automatically
		case "/favicon.ico", "/robots.txt":
			return session.Transient
		}
		if agent, ok := r.Get("user-agent"); ok && isMonitor(agent) {
			return session.Transient
		}
	}
	if r.fromPageAround() {
		return session.Transient
	}
	return session.Persistent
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

// noteVisit records in the claim what kind of session the request needs. The entry door and the owner each compute this.
func (r *request) noteVisit(c *session.Claim) {
	if c.Open == session.OpenNew || c.Open == session.OpenKey {
		c.Need, c.PlainGET = r.visit(), r.fetches()
	}
}
