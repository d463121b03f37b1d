package door

import (
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/wire/http1"
)

// initiator says what caused a request, as far as the browser tells.
type initiator uint8

const (
	unnamedInitiator    initiator = iota // nobody says: a program, which is its user's own, or a link in cleartext
	sameOriginInitiator                  // a page of this host and port, or the user's own hand
	sameSiteInitiator                    // a page of this host on another port, or of a host of the same site
	crossSiteInitiator                   // any other page, also one that hides where it is from
)

// initiator finds out what caused the request, and the host of the page if it is told. Browsers say so in
// Sec-Fetch-Site (Fetch Metadata), but over cleartext only in Origin, which every handshake of a WebSocket has
// (RFC 6455 4.1), or in Referer. This host is the one that the user typed, if a trusted proxy tells it.
func (r *request) initiator() (from initiator, host string) {
	page, told := r.Get("origin")
	if len(page) == 0 && !r.WebSocket {
		page, told = r.Get("referer")
	}
	u, err := url.Parse(string(page))
	if err == nil {
		host = hostOnly(u.Host)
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
	case strings.EqualFold(host, hostOnly(string(r.client.host))), strings.EqualFold(host, hostOnly(string(r.Host))):
		return sameSiteInitiator, host
	}
	return crossSiteInitiator, host
}

// knownOrigin reports whether the page that caused a request may speak for the user: it is of this site and this
// application, or of a host that the settings name, or no page did it.
func (r *request) knownOrigin() bool {
	from, host := r.initiator()
	if from < sameSiteInitiator || host != "" && r.set.WebSocketOrigins.names(host) {
		return true
	}
	return from == sameSiteInitiator && r.ofApplication(host)
}

// ofApplication reports whether the pages of a host are of the application that the request is for. Those of another one
// are foreign, though browsers send the user's cookies with what they do if both are below one domain.
func (r *request) ofApplication(host string) bool {
	return r.set.applications == nil || host != "" && r.set.applications.at([]byte(host)) == r.set
}

// OriginSettings say which pages may open WebSockets. Browsers let every page do so, with the user's cookies, and leave
// it to the server to look where the page is from. The zero value takes those of this host alone.
type OriginSettings struct {
	any   bool
	hosts []string // in lower case; "*.example.com" is every name below that
}

// ParseOrigins reads a list of hosts, or origins with scheme and port, of which the host counts; "*" is any.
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
		host = hostOnly(host)
		if bare := strings.TrimPrefix(host, "*."); bare == "" || strings.ContainsAny(bare, "*/?#@ ") {
			return OriginSettings{}, fmt.Errorf("%.64q is no host: write app.example.com, *.example.com, or * for any", text)
		}
		s.hosts = append(s.hosts, host)
	}
	return s, nil
}

// names reports whether a host is in the list.
func (s *OriginSettings) names(host string) bool {
	host = strings.ToLower(host)
	return slices.ContainsFunc(s.hosts, func(h string) bool { return fitsHost(h, host) })
}

// checkOrigin reports whether a page may open this WebSocket. Where a proxy rewrites Host and does not tell what the
// user typed, the page's own host cannot be known; but then a session cookie shows that the page is of this site,
// because browsers do not send that with what others cause.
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
