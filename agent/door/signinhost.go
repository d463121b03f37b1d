package door

import (
	"net"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/auth/pass"
)

// SignInSettings are in place of UserSettings where the door has its users sign in. Who is signed in, a sealed cookie says:
// the pass.
//
// The provider knows one host, that in URL. Users of others are sent there with a question, and come back with a pass for theirs:
// askhost.go and answerhost.go.
type SignInSettings struct {
	Provider Provider                          // nil: there is none, and nobody can sign in unless there are Accounts
	Accounts Accounts                          // in place of Provider: users type a password at the door; nil: they do not
	Tickets  Tickets                           // beside Accounts: who has a ticket types none; nil: nobody has
	Name     string                            // of the provider
	URL      string                            // scheme and host to which the provider sends users back, without a slash at the end
	Hosts    []string                          // others at which users sign in and stay, in lower case; *.example.com is every name below that one
	Consoles []string                          // likewise administrators' consoles, by address; of Settings.Gate alone
	Frames   *FrameSettings                    // sites whose pages may show the application; nil: none is named
	Open     bool                              // who is not signed in may come in, too
	Life     time.Duration                     // of a pass
	Recheck  time.Duration                     // after so long a user's next page passes by the provider
	Strict   bool                              // and soon after that the pass ends
	Programs Programs                          // who may come without a pass; nil: nobody
	Named    func(name string) (string, error) // the one spelling of a user's name
	Groups   map[string]bool                   // that grants and sign_in.roles name, as grant.Group has them
}

// hostName is the name in a Host field, as cookies know it: without port, in lower case.
func hostName(host string) string {
	return strings.ToLower(strings.TrimSuffix(hostOnly(host), "."))
}

// Host is that in URL, in lower case and without the port, which cookies do not know.
func (s *SignInSettings) Host() string { return hostOfAddress(s.URL) }

func hostOfAddress(address string) string {
	_, host, _ := strings.Cut(address, "://")
	return hostName(host)
}

// isFurther reports whether users sign in at a host by way of that in URL. Some proxies pass on what anybody writes for a host:
// evil.example/.example.com is none below example.com.
func (s *SignInSettings) isFurther(host string) bool {
	return len(s.Hosts) > 0 && host != s.Host() && strings.Trim(host, "abcdefghijklmnopqrstuvwxyz0123456789-._") == "" && slices.ContainsFunc(s.Hosts, func(h string) bool { return fitsHost(h, host) })
}

// fitsHost reports whether a host is the one that is meant, or below it.
func fitsHost(pattern, host string) bool {
	below, all := strings.CutPrefix(pattern, "*")
	return pattern == host || all && len(host) > len(below) && strings.HasSuffix(host, below)
}

// Reaches reports whether a pass may go from URL to a host: over TLS, or within this machine.
func (s *SignInSettings) Reaches(host string) bool {
	if isLoopbackName(host) {
		return isLoopbackName(s.Host())
	}
	return strings.HasPrefix(s.URL, "https:")
}

// isLoopbackName knows the names of RFC 6761 6.3, too.
func isLoopbackName(host string) bool {
	a, err := netip.ParseAddr(strings.Trim(host, "[]"))
	return host == "localhost" || strings.HasSuffix(host, ".localhost") || err == nil && a.IsLoopback()
}

// address is that of a further host. Scheme and port are those of URL, whatever the browser or a proxy say.
func (s *SignInSettings) address(host string) string {
	scheme, own, _ := strings.Cut(s.URL, "://")
	if _, port, err := net.SplitHostPort(own); err == nil {
		host = net.JoinHostPort(strings.Trim(host, "[]"), port)
	}
	return scheme + "://" + host
}

// passHost is the host for which the pass of a request must be: its own, or where its user is sent to stay.
func (s *SignInSettings) passHost(asked string) string {
	if host := hostName(asked); s.isFurther(host) {
		return host
	}
	return s.Host()
}

// counts reports whether a pass says who is signed in at that host.
func (s *SignInSettings) counts(p *pass.Pass, host string, outs *pass.SignOuts, now time.Time) bool {
	return p.Host == host && p.Provider == s.Name && now.Before(s.end(p)) && !outs.Ended(p.ID, p.Name, p.Revision) && !outs.LoggedOut(p.Origin(), p.Revision)
}

// strictGrace is how long a user of a strict application has to open a page once the provider is to be asked again.
const strictGrace = 10 * time.Minute

// end is when a pass stops counting unless it is signed out.
func (s *SignInSettings) end(p *pass.Pass) time.Time {
	end := p.End(s.Life)
	if soon := p.At.Add(s.Recheck + strictGrace); s.Strict && soon.Before(end) {
		return soon
	}
	return end
}

// cookieKind is that of the cookies of sign-ins. Over TLS no other host can plant one. It goes by the settings, not by the
// request, so that it does not matter what a proxy tells of the connection.
func (s *SignInSettings) cookieKind() cookieKind {
	if strings.HasPrefix(s.URL, "https:") {
		return hostCookie
	}
	return plainCookie
}

// private reports whether only some users may see what engines answer.
func (s *Settings) private() bool {
	return s.Grants != nil || s.SignIn != nil && !s.SignIn.Open || s.User.service != nil
}

// ClosedSettings returns settings that refuse every user as not ready. They stand in for settings that cannot be used, because the
// defaults would let everybody in.
func ClosedSettings() *Settings {
	s := DefaultSettings()
	s.Application.closed = problemNotReady
	return s
}

// areUnusable reports whether s is from ClosedSettings.
func (s *Settings) areUnusable() bool { return s.Application.closed == problemNotReady }

// ofHost are the settings of the application at a host.
func (s *Settings) ofHost(host string) *Settings {
	if s.applications == nil {
		return s
	}
	return s.applications.find(host)
}

// pagesSignIn are the settings by which the door's own pages sign users in; nil: there are no such pages at this host.
func (r *request) pagesSignIn() *SignInSettings {
	host := hostName(string(r.client.host))
	g, own := r.set.Gate, r.set.signInAtHost(host, r.set.SignIn)
	if g != nil && (own == nil && r.set.Application.Name == "" || host == g.Host()) {
		return g
	}
	return own
}
