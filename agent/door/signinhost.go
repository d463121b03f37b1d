package door

import (
	"net"
	"slices"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/auth/pass"
	"github.com/ushercluster/usher/agent/door/internal/hostname"
	"github.com/ushercluster/usher/agent/door/page"
)

// SignInSettings configure how users sign in at the door. A sealed sign-in cookie then identifies the user.
//
// The provider knows only the sign-in host, which is the host in URL. Users of secondary hosts are redirected there and return with
// a sign-in for their own host.
type SignInSettings struct {
	Provider Provider                          // if nil, users can sign in only with Accounts
	Accounts Accounts                          // if set, users enter a password at the door instead of using Provider
	Tickets  Tickets                           // optional with Accounts: users with a Kerberos ticket need no password
	Name     string                            // name of the provider
	URL      string                            // scheme and host to which the provider sends users back, without a slash at the end
	Hosts    []string                          // secondary hosts, in lowercase; *.example.com matches all subdomains
	Consoles []string                          // URLs of the consoles that sign in here; set only for the sign-in host
	Frames   *FrameSettings                    // sites that may embed the application, or nil
	Open     bool                              // anonymous users are allowed too
	Life     time.Duration                     // lifetime of a sign-in cookie
	Recheck  time.Duration                     // after this long, the next page load rechecks the user with the provider
	Strict   bool                              // the sign-in expires soon after a missed recheck
	Programs Programs                          // verifies the tokens of programs; nil allows none
	Named    func(name string) (string, error) // normalizes a user name
	Groups   map[string]bool                   // the groups that grants and sign_in.roles refer to, normalized by grant.Group
}

// Host returns the sign-in host, in lowercase and without the port, which cookies ignore.
func (s *SignInSettings) Host() string { return hostname.OfOrigin(s.URL) }

// isFurther reports whether host is a secondary host. It checks the characters because some proxies forward any Host value, and
// evil.example/.example.com must not match *.example.com.
func (s *SignInSettings) isFurther(host string) bool {
	return len(s.Hosts) > 0 && host != s.Host() && strings.Trim(host, "abcdefghijklmnopqrstuvwxyz0123456789-._") == "" && slices.ContainsFunc(s.Hosts, func(h string) bool { return hostname.Matches(h, host) })
}

// Reaches reports whether a sign-in may be transferred from the sign-in host to host. That requires TLS, or both must be loopback
// hosts.
func (s *SignInSettings) Reaches(host string) bool {
	if hostname.IsLoopback(host) {
		return hostname.IsLoopback(s.Host())
	}
	return strings.HasPrefix(s.URL, "https:")
}

// address returns the origin of a secondary host. The scheme and port always come from URL, not from the request.
func (s *SignInSettings) address(host string) string {
	scheme, own, _ := strings.Cut(s.URL, "://")
	if _, port, err := net.SplitHostPort(own); err == nil {
		host = net.JoinHostPort(strings.Trim(host, "[]"), port)
	}
	return scheme + "://" + host
}

// passHost returns the host for which a request's sign-in cookie must have been issued: the requested host if it is a secondary
// host, and otherwise the sign-in host.
func (s *SignInSettings) passHost(asked string) string {
	if host := hostname.Normalize(asked); s.isFurther(host) {
		return host
	}
	return s.Host()
}

// counts reports whether p is a valid sign-in for host.
func (s *SignInSettings) counts(p *pass.Pass, host string, outs *pass.SignOuts, now time.Time) bool {
	return p.Host == host && p.Provider == s.Name && now.Before(s.end(p)) && !outs.Ended(p.ID, p.Name, p.Revision) && !outs.LoggedOut(p.Origin(), p.Revision)
}

// strictGrace is how long a user of a strict application has to load a page after a recheck becomes due.
const strictGrace = 10 * time.Minute

// end returns when a sign-in expires.
func (s *SignInSettings) end(p *pass.Pass) time.Time {
	end := p.End(s.Life)
	if soon := p.At.Add(s.Recheck + strictGrace); s.Strict && soon.Before(end) {
		return soon
	}
	return end
}

// cookieKind returns the kind of the sign-in cookies. Over TLS, no other host can plant them. The kind depends on the settings
// rather than the request, so what a proxy reports about the connection does not matter.
func (s *SignInSettings) cookieKind() cookieKind {
	if strings.HasPrefix(s.URL, "https:") {
		return hostCookie
	}
	return plainCookie
}

// private reports whether the engines' responses are restricted to certain users.
func (s *Settings) private() bool {
	return s.Grants != nil || s.SignIn != nil && !s.SignIn.Open || s.User.service != nil
}

// ClosedSettings returns settings that refuse every user as not ready. They stand in for settings that cannot be used, because the
// defaults would let everybody in.
func ClosedSettings() *Settings {
	s := DefaultSettings()
	s.Application.closed = page.NotReady
	return s
}

// areUnusable reports whether s is from ClosedSettings.
func (s *Settings) areUnusable() bool { return s.Application.closed == page.NotReady }

// ofHost returns the settings of the application at a host.
func (s *Settings) ofHost(host string) *Settings {
	if s.applications == nil {
		return s
	}
	return s.applications.find(host)
}

// pagesSignIn returns the settings for the sign-in pages on the request's host, or nil if the host has no such pages.
func (r *request) pagesSignIn() *SignInSettings {
	host := hostname.Normalize(string(r.client.host))
	g, own := r.set.Gate, r.set.signInAtHost(host, r.set.SignIn)
	if g != nil && (own == nil && r.set.Application.Name == "" || host == g.Host()) {
		return g
	}
	return own
}
