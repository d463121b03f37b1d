package door

import (
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/door/internal/hostname"
	"github.com/ushercluster/usher/agent/wire/http1"
)

// initiator is what caused a request, according to the browser.
type initiator uint8

const (
	unnamedInitiator    initiator = iota // not stated: a non-browser client, or a link followed over cleartext
	sameOriginInitiator                  // a page of this host and port, or a direct action by the user
	sameSiteInitiator                    // a page of this host on another port, or of a host of the same site
	crossSiteInitiator                   // any other page, including one that hides its origin
)

// initiator returns what caused the request and, if known, the host of that page. Browsers send this in Sec-Fetch-Site (Fetch
// Metadata). Over cleartext they send only Referer or Origin, which every WebSocket handshake has (RFC 6455 4.1). Behind a trusted
// proxy, the page is compared with the host that the user typed.
func (r *request) initiator() (from initiator, host string) {
	page, told := r.Get("origin")
	if len(page) == 0 && !r.WebSocket {
		page, told = r.Get("referer")
	}
	u, err := url.Parse(string(page))
	if err == nil {
		host = hostname.StripPort(u.Host)
	}
	site, _ := r.Get("sec-fetch-site")
	switch {
	case http1.EqualFold(site, "same-origin"), http1.EqualFold(site, "none"):
		return sameOriginInitiator, host
	case http1.EqualFold(site, "cross-site"):
		return crossSiteInitiator, host
	case len(site) > 0:
		return sameSiteInitiator, host
	case !told:
		return unnamedInitiator, ""
	case host == "":
		return crossSiteInitiator, ""
	case strings.EqualFold(u.Host, string(r.client.host)):
		return sameOriginInitiator, host
	case strings.EqualFold(host, hostname.StripPort(string(r.client.host))), strings.EqualFold(host, hostname.StripPort(string(r.Host))):
		return sameSiteInitiator, host
	}
	return crossSiteInitiator, host
}

// knownOrigin reports whether the request may act for the user. It may if no page caused it, or if the page belongs to this site
// and application or to a host that the settings list.
func (r *request) knownOrigin() bool {
	from, host := r.initiator()
	if from < sameSiteInitiator || host != "" && r.set.WebSocketOrigins.names(host) {
		return true
	}
	return from == sameSiteInitiator && r.ofApplication(host)
}

// ofApplication reports whether host belongs to the requested application. Pages of other applications are untrusted, although
// browsers send the user's cookies with their requests if both share a domain.
func (r *request) ofApplication(host string) bool {
	return r.set.applications == nil || host != "" && r.set.applications.at([]byte(host)) == r.set
}

// OriginSettings list the pages that may open WebSockets. Browsers let any page open one with the user's cookies, so the server
// must check the origin. The zero value allows only this host.
type OriginSettings struct {
	any   bool
	hosts []string // lowercase; "*.example.com" matches all subdomains
}

// ParseOrigins parses a list of hosts or origins. It ignores schemes and ports. "*" allows any host.
func ParseOrigins(list []string) (OriginSettings, error) {
	var s OriginSettings
	for _, text := range list {
		if text == "*" {
			s.any = true
			continue
		}
		host := strings.ToLower(text)
		if _, rest, ok := strings.Cut(host, "://"); ok {
			host = rest
		}
		host = hostname.StripPort(host)
		if bare := strings.TrimPrefix(host, "*."); bare == "" || strings.ContainsAny(bare, "*/?#@ ") {
			return OriginSettings{}, fmt.Errorf("%.64q is not a valid host: use app.example.com, *.example.com, or * for any", text)
		}
		s.hosts = append(s.hosts, host)
	}
	return s, nil
}

// names reports whether a host is in the list.
func (s *OriginSettings) names(host string) bool {
	host = strings.ToLower(host)
	return slices.ContainsFunc(s.hosts, func(h string) bool { return hostname.Matches(h, host) })
}

// checkOrigin reports whether the requesting page may open a WebSocket. If a proxy rewrites Host without forwarding the original,
// the origin cannot be compared. A valid session cookie then proves that the page is same-site, because browsers do not send it
// with cross-site requests.
func (d *Door) checkOrigin(r *request) bool {
	if r.set.WebSocketOrigins.any || r.knownOrigin() {
		return true
	}
	if _, host := r.initiator(); r.set.Session.SameSite == http.SameSiteNoneMode || !r.ofApplication(host) {
		return false
	}
	return slices.ContainsFunc(r.cookies, func(c sessionCookie) bool {
		if c.kind == crossCookie || !r.believes(c.kind) {
			return false
		}
		_, err := r.conn.token(d.sealer, string(c.name), c.value)
		return err == nil
	})
}
