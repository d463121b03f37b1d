package signin

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/auth/account"
	"github.com/ushercluster/usher/agent/auth/pass"
	"github.com/ushercluster/usher/agent/door/internal/hostname"
)

// Settings configure how users sign in at the door. A sealed sign-in cookie then identifies the user.
//
// The provider knows only the sign-in host, which is the host in URL. Users of secondary hosts are redirected there and return with
// a sign-in for their own host.
type Settings struct {
	Provider Provider                          // if nil, users can sign in only with Accounts
	Accounts Accounts                          // if set, users enter a password at the door instead of using Provider
	Tickets  Tickets                           // optional with Accounts: users with a Kerberos ticket need no password
	Name     string                            // name of the provider
	URL      string                            // scheme and host to which the provider sends users back, without a slash at the end
	Hosts    []string                          // secondary hosts, in lowercase; *.example.com matches all subdomains
	Consoles []string                          // URLs of the consoles that sign in here; set only for the sign-in host
	Start    string                            // URL of the applications' start page, or ""; set only for the sign-in host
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
func (s *Settings) Host() string { return hostname.OfOrigin(s.URL) }

// IsSecondary reports whether host is a secondary host. It checks the characters because some proxies forward any Host value, and
// evil.example/.example.com must not match *.example.com.
func (s *Settings) IsSecondary(host string) bool {
	return len(s.Hosts) > 0 && host != s.Host() && strings.Trim(host, "abcdefghijklmnopqrstuvwxyz0123456789-._") == "" &&
		slices.ContainsFunc(s.Hosts, func(h string) bool { return hostname.Matches(h, host) })
}

// Reaches reports whether a sign-in may be transferred from the sign-in host to host. That requires TLS, or both must be loopback
// hosts.
func (s *Settings) Reaches(host string) bool {
	if hostname.IsLoopback(host) {
		return hostname.IsLoopback(s.Host())
	}
	return strings.HasPrefix(s.URL, "https:")
}

// address returns the origin of a secondary host. The scheme and port always come from URL, not from the request.
func (s *Settings) address(host string) string {
	scheme, own, _ := strings.Cut(s.URL, "://")
	if _, port, err := net.SplitHostPort(own); err == nil {
		host = net.JoinHostPort(strings.Trim(host, "[]"), port)
	}
	return scheme + "://" + host
}

// CookieHost returns the host for which a request's sign-in cookie must have been issued: the requested host if it is a secondary
// host, and otherwise the sign-in host.
func (s *Settings) CookieHost(hostRequest string) string {
	if host := hostname.Normalize(hostRequest); s.IsSecondary(host) {
		return host
	}
	return s.Host()
}

// Origin returns the origin for which the sign-in cookie of a request to host is issued.
func (s *Settings) Origin(host string) string { return s.address(s.CookieHost(host)) }

// Accepts reports whether p is a valid sign-in for host.
func (s *Settings) Accepts(p *pass.Pass, host string, outs *pass.SignOuts, now time.Time) bool {
	return p.Host == host && p.Provider == s.Name && now.Before(s.Expiry(p)) && !outs.Ended(p.ID, p.Name, p.Revision) &&
		!outs.LoggedOut(p.Origin(), p.Revision)
}

// strictGrace is how long a user of a strict application has to load a page after a recheck becomes due.
const strictGrace = 10 * time.Minute

// Expiry returns when a sign-in expires.
func (s *Settings) Expiry(p *pass.Pass) time.Time {
	end := p.End(s.Life)
	if soon := p.At.Add(s.Recheck + strictGrace); s.Strict && soon.Before(end) {
		return soon
	}
	return end
}

// Renewal returns the time from which a page load asks for the password first, so that the page is not cut off soon after it has
// opened. With an external provider, rechecks extend the sign-in instead.
func (s *Settings) Renewal(p *pass.Pass) time.Time {
	if s.Accounts == nil {
		return p.End(s.Life)
	}
	return p.End(s.Life).Add(-s.Life / 3)
}

// Provider is an identity provider with its own sign-in page. redirect is the door's callback URL. For errors, see account.Error.
//
// Every Provider is also an AnsweringProvider or a PostingProvider.
type Provider interface {
	// Address returns the URL of the provider's sign-in page.
	Address(ctx context.Context, redirect string, l account.Login) (string, error)
	// AddressSoon is Address for rechecking a signed-in user, who can continue if it fails.
	AddressSoon(ctx context.Context, redirect string, l account.Login) (string, error)
	// SignOutAddress returns the URL for signing out of the provider, or "" if there is none.
	SignOutAddress(ctx context.Context) string
}

// AnsweringProvider returns its response in the callback's query string, as in OpenID Connect.
type AnsweringProvider interface {
	Provider
	Finish(ctx context.Context, redirect string, answer url.Values, l account.Login) (*account.User, error)
}

// LogoutProvider calls a door directly when it has signed a user out.
type LogoutProvider interface {
	ReadLogout(ctx context.Context, token string) (account.Logout, error)
}

// PostingProvider has the browser post its response in a form, as in SAML.
type PostingProvider interface {
	Provider
	Read(ctx context.Context, redirect, response string, l account.Login) (*account.User, error)
	// OwnMetadata returns the metadata that describes this site to the provider.
	OwnMetadata(ctx context.Context, redirect string) ([]byte, error)
}

// FaultReporter is a Provider or Accounts that notices when nobody can sign in.
type FaultReporter interface {
	// Fault returns the cause as a clause that anonymous users may read, or "".
	Fault() string
}

// Programs returns the identity behind a token. Its error is shown to the client. It is safe for concurrent use.
type Programs func(token string) (*Program, error)

// Program is a client that acts on behalf of a user.
type Program struct {
	ID     uint64 // identifies the token in pass.SignOuts; never 0
	User   string
	Groups []string // normalized by grant.Group
	Until  time.Time
}

// FrameSettings list the sites that may embed an application in a frame. ParseFrames creates them.
type FrameSettings struct {
	sites  []frameSite
	Policy string // the frame-ancestors directive that makes browsers refuse other sites
}

// frameSite is an origin with a lowercase host. *.example.com matches all subdomains.
type frameSite struct{ scheme, host, port string }

// ParseFrames parses a list of origins, such as https://intranet.example.com. It returns nil for an empty list.
func ParseFrames(list []string) (*FrameSettings, error) {
	var sites []frameSite
	for _, text := range list {
		s, err := parseFrameSite(text)
		if err != nil {
			return nil, fmt.Errorf("%.64q %w", text, err)
		}
		sites = append(sites, s)
	}
	return newFrames(sites), nil
}

func parseFrameSite(text string) (frameSite, error) {
	u, err := url.Parse(strings.TrimSuffix(strings.ToLower(text), "/"))
	if err != nil || u.String() != u.Scheme+"://"+u.Host {
		return frameSite{}, errNoSite
	}
	s := siteOf(u)
	name, below := strings.CutPrefix(s.host, "*.")
	labels := strings.Split(name, ".")
	if port, err := strconv.ParseUint(s.port, 10, 16); err != nil || port == 0 || slices.Contains(labels, "") ||
		strings.Trim(name, "abcdefghijklmnopqrstuvwxyz0123456789-.") != "" {
		return s, errNoSite
	}
	switch {
	case below && len(labels) < 2:
		return s, errManySites
	case s.scheme != "https" && (s.scheme != "http" || !hostname.IsLoopback(name)):
		return s, errClearSite
	}
	return s, nil
}

var (
	errNoSite = errors.New("is not a valid origin: use https://intranet.example.com or https://*.example.com, " +
		"with an optional port and no path")
	errManySites = errors.New("matches too many sites: name your own domain, as in https://*.example.com")
	errClearSite = errors.New("must use https, or others could impersonate it; only localhost may use http")
)

func siteOf(u *url.URL) frameSite {
	host, port := hostname.Split(u.Host, u.Scheme == "https")
	return frameSite{u.Scheme, host, port}
}

func newFrames(sites []frameSite) *FrameSettings {
	if len(sites) == 0 {
		return nil
	}
	sources := []string{"frame-ancestors", "'self'"}
	for _, s := range sites {
		sources = append(sources, s.scheme+"://"+s.host+":"+s.port)
	}
	return &FrameSettings{sites: sites, Policy: strings.Join(sources, " ")}
}

// With returns settings that allow the sites of both f and other. f may be nil.
func (f *FrameSettings) With(other *FrameSettings) *FrameSettings {
	if f == nil {
		return other
	}
	return newFrames(slices.Concat(f.sites, other.sites))
}

// Allows reports whether a URL belongs to one of the sites.
func (f *FrameSettings) Allows(address []byte) bool {
	u, err := url.Parse(string(address))
	if err != nil {
		return false
	}
	page := siteOf(u)
	return slices.ContainsFunc(f.sites, func(s frameSite) bool {
		return s.scheme == page.scheme && s.port == page.port && hostname.Matches(s.host, page.host)
	})
}
