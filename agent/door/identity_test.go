package door

import (
	"bytes"
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/rs/zerolog"
)

// TestIdentityFields checks that only the authenticating proxy can send identity headers to an engine.
func TestIdentityFields(t *testing.T) {
	known := []string{
		"X-Forwarded-User", "X-Forwarded-Email", "X-WEBAUTH-USER", "X-WebAuth-Role", "Remote-User", "Remote-Groups", "X-Remote-User",
		"Shiny-Server-Credentials", "RStudio-Connect-Credentials", "X-Auth-Request-User", "X-authentik-username", "X-Pomerium-Claim-Email",
		"Cf-Access-Authenticated-User-Email", "X-Amzn-Oidc-Identity", "X-Goog-Authenticated-User-Email", "X-MS-CLIENT-PRINCIPAL-NAME",
		"MS-ASPNETCORE-WINAUTHTOKEN", "Tailscale-User-Login", "X-Streamlit-User", "X-Qlik-User", "SM-User", "OIDC-Claim-Sub", "X-SSL-Client-S-DN",
	}
	harmless := []string{
		"Accept", "User-Agent", "Referer", "Cache-Control", "Sec-Fetch-Site", "X-Requested-With", "X-CSRF-Token", "X-Auth-Token", "X-User-Id",
		"X-Qlik-Xrfkey", "X-XSRFToken", "Cf-Access-Jwt-Assertion", "X-Scope-Orgid", "If-None-Match", "Remote", "X", "X-", "Re",
	}
	fromProxies := []string{"X-Forwarded-Port", "X-Forwarded-Prefix", "X-Forwarded-Server"}
	for _, c := range []struct {
		name     string
		trusted  bool
		identity IdentitySettings
		user     UserSettings
		sent     []string
		want     bool // the engine sees them
	}{
		{"a stranger's", false, IdentitySettings{Trusted: true}, UserSettings{}, known, false},
		{"a stranger's, in a new cluster", false, IdentityHeaders(), UserSettings{}, known, false},
		{"a stranger's, although named", false, IdentityHeaders(known...), UserSettings{}, known, false},
		{"a stranger's of a name that only the settings know", false, IdentityHeaders("X-Acme-Sso"), UserSettings{}, []string{"X-Acme-Sso", "x.acme.sso"}, false},
		{"a stranger's in the user's header", false, IdentityHeaders(), UserHeader("X-Acme-User", true), []string{"X-Acme-User", "X.Acme.User"}, false},
		{"a stranger's token", false, IdentityHeaders(), UserHeader("X-Auth-Request-Access-Token", false), []string{"X-Auth-Request-Access-Token"}, true},
		{"a stranger's harmless ones", false, IdentityHeaders(), UserSettings{}, harmless, true},
		{"a stranger's word on the proxy", false, IdentityHeaders(), UserSettings{}, fromProxies, false},
		{"a proxy's, as ever", true, IdentitySettings{Trusted: true}, UserSettings{}, append(known, "X.Forwarded.User", "X_Remote_User"), true},
		{"a proxy's, of which nobody says that it writes them", true, IdentityHeaders(), UserSettings{}, known, false},
		{"a proxy's, as the settings name them", true, IdentityHeaders("remote-user", "X-Forwarded-Email"), UserSettings{}, []string{"Remote-User", "X-Forwarded-Email"}, true},
		{"the same in a form that the proxy does not write", true, IdentityHeaders("Remote-User"), UserSettings{}, []string{"Remote_User", "Remote.User"}, false},
		{"a proxy's user", true, IdentityHeaders(), UserHeader("X-Forwarded-User", true), []string{"X-Forwarded-User"}, true},
		{"another form of a proxy's user", true, IdentityHeaders(), UserHeader("X-Acme-User", true), []string{"X.Acme.User", "X_Acme_User"}, false},
		{"a proxy's harmless ones", true, IdentityHeaders(), UserSettings{}, slices.Concat(harmless, fromProxies), true},
		{"a proxy speaks as an agent", true, IdentitySettings{Trusted: true}, UserSettings{}, []string{"X-Usher-Session", "X.Usher.Session", "x_usher_door"}, false},
	} {
		t.Run(c.name, func(t *testing.T) {
			h := newHeadReader("10.1.1.1")
			if h.settings.Identity, h.settings.User = c.identity, c.user; c.trusted {
				h.settings.TrustedNetworks = prefixes("10.0.0.0/8")
			}
			for _, name := range c.sent {
				got := h.read(t, "GET / HTTP/1.1\r\nHost: a\r\n"+name+": root\r\n\r\n").sent(t)
				if _, there := got[http.CanonicalHeaderKey(name)]; there != c.want {
					t.Errorf("%s: the engine sees it %v", name, there)
				}
			}
		})
	}
	// Alternative spellings that PHP, CGI and WSGI treat as the same names.
	h := newHeadReader("10.1.1.1")
	h.settings.Identity = IdentityHeaders()
	for _, name := range slices.Concat(known, fromProxies[:0], []string{"X-Forwarded-For", "X-Real-IP", "X-Usher-Session", "X-Request-Id"}) {
		for _, mark := range []string{".", "_", "~", "+", "!", "|"} {
			form := strings.ReplaceAll(name, "-", mark)
			if got := h.read(t, "GET / HTTP/1.1\r\nHost: a\r\n"+form+": root\r\n\r\n").sent(t); len(got[http.CanonicalHeaderKey(form)]) > 0 {
				t.Errorf("%s: the engine sees it", form)
			}
		}
	}
}

// TestWithheldIsTold checks that a dropped identity header is logged once per change of the settings.
func TestWithheldIsTold(t *testing.T) {
	var log bytes.Buffer
	h := newHeadReader("10.1.1.1")
	h.door.log = zerolog.New(&log)
	for i, c := range []struct {
		trusted bool
		head    string
		want    int // lines
	}{
		{false, "Remote-User: root\r\n", 0}, {true, "Accept: */*\r\nX.Remote.User: root\r\n", 0}, {true, "Accept: */*\r\nRemote-User: ada\r\n", 1}, {true, "", 0},
	} {
		h.settings = DefaultSettings()
		if h.settings.Identity = IdentityHeaders(); c.trusted {
			h.settings.TrustedNetworks = prefixes("10.0.0.0/8")
		}
		for range 3 {
			h.read(t, "GET / HTTP/1.1\r\nHost: a\r\n"+c.head+"\r\n").free()
		}
		if got := strings.Count(log.String(), `"header":"Remote-User"`); got != c.want || strings.Count(log.String(), "\n") != c.want {
			t.Errorf("case %d: %s", i, log.String())
		}
		log.Reset()
	}
}

// TestIdentityInTrailers checks that identity headers are also removed from trailers.
func TestIdentityInTrailers(t *testing.T) {
	bubble(t, 2, func(s *site) {
		for _, nd := range s.nodes {
			nd.engine.on(func(w http.ResponseWriter, r *http.Request) {
				buf := make([]byte, 64)
				for {
					if _, err := r.Body.Read(buf); err != nil {
						break
					}
				}
				if len(r.Trailer) > 0 {
					t.Errorf("the engine sees %v behind the body", r.Trailer)
				}
			})
		}
		for range 4 {
			a, err := s.raw(s.nodes[0], "POST / HTTP/1.1\r\nHost: a\r\nTrailer: Remote-User\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nhi\r\n0\r\nRemote-User: root\r\n\r\n")
			if err != nil || a.status != http.StatusOK {
				t.Fatalf("%d, %v", a.status, err)
			}
		}
	})
}
