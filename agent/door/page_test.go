package door

import (
	"net/http"
	"strings"
	"testing"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/door/branding"
	"github.com/ushercluster/usher/agent/door/page"
)

// pagesOf requests every kind of page that the door shows and passes each to look.
func pagesOf(s *signInCluster, b *browser, look func(name string, a answer)) {
	at := s.nodes[0]
	html := []string{"Accept", "text/html", "Sec-Fetch-Site", "cross-site"}
	look("This page does not exist", b.get(at, "/usher/other", html...))
	look("Sign in from a new tab", s.post(b, html))
	look("your address", func() answer {
		s.change(func(c *Settings) { c.AllowNetworks = prefixes("192.0.2.0/24") })
		defer s.change(func(c *Settings) { c.AllowNetworks = nil })
		return b.get(at, "/", html...)
	}())
	s.signIn(b, "ada")
	look("End this session?", b.get(at, "/usher/leave", html...))
	look("Your session has ended", b.get(at, "/usher/left", html...))
	look("Sign out?", b.get(at, "/usher/sign-out", html...))
	look("You are signed out", b.get(at, "/usher/signed-out", html...))
}

func (s *signInCluster) post(b *browser, fields []string) answer {
	a, err := b.do(s.nodes[0], http.MethodPost, "/", "a=b", fields...)
	testkit.OK(s.t, err)
	return a
}

const logo = "data:image/png;base64,iVBORw0KGgo="

// TestDoorPagesShowEscapedBranding checks that all pages show the site's title, logo, color and notice, and escape them.
func TestDoorPagesShowEscapedBranding(t *testing.T) {
	for name, c := range map[string]struct {
		look  branding.Look
		parts []string
	}{
		"none": {branding.Look{}, nil},
		"all": {branding.Look{Title: "Beispiel AG", Logo: logo, Colour: "#1a6b8c", Notice: "Hilfe: 4711"}, []string{
			`<img src="` + logo + `" alt="">`, `<span lang="">Beispiel AG</span>`, " · Beispiel AG</title>",
			"--site: #1a6b8c", `<p lang="">Hilfe: 4711</p>`,
		}},
		"hostile": {branding.Look{Title: "</title><script>alert(1)</script>", Notice: "<img src=x onerror=alert(1)>{{.}}",
			Colour: "red}</style><script>"}, []string{
			"&lt;script&gt;alert(1)&lt;/script&gt;", "&lt;img src=x onerror=alert(1)&gt;{{.}}",
		}},
	} {
		t.Run(name, func(t *testing.T) {
			signInBubble(t, 1, func(s *signInCluster) {
				s.change(func(set *Settings) { set.Look = c.look })
				b := s.browser()
				defer b.closeConnections()
				pagesOf(s, b, func(word string, a answer) {
					if !strings.Contains(a.body, word) || a.header.Get("Content-Type") != page.ContentType {
						t.Errorf("the page %q = %d %v, want HTML with that text\n%s", word, a.status, a.header, a.body)
					}
					for _, part := range c.parts {
						if !strings.Contains(a.body, part) {
							t.Errorf("%s lacks %q:\n%s", word, part, a.body)
						}
					}
					if strings.Contains(a.body, "<img") != (c.look.Logo != "") ||
						strings.Contains(a.body, "<script") || strings.Contains(a.body, "<header") != (c.look.Title != "") {
						t.Errorf("%s has a script, or a logo or header that does not match the settings: %v\n%s", word, a.header, a.body)
					}
					if policy := a.header.Get(page.HeaderCSP); !strings.HasPrefix(policy, "default-src 'none'") ||
						!strings.Contains(policy, "img-src data:") {
						t.Errorf("%s: policy %q, want default-src 'none' first, and the icon allowed", word, policy)
					}
				})
			})
		})
	}
}

func TestDoorPagesUseTheApplicationsBranding(t *testing.T) {
	twoApplications(t, func(own *Settings) {
		own.Look = branding.Look{Title: "Grafana", Notice: "Call 4711"}
		own.Application.Maintenance = "Wartung"
	}, func(s *testCluster) {
		s.changeDefault(func(c *Settings) { c.Look.Title = "Cluster" })
		b := s.browser()
		defer b.closeConnections()
		for host, want := range map[string][]string{
			"app.example": {"Cluster"}, "grafana.example": {"Grafana", "Call 4711", "<h1>Wartung</h1>"},
		} {
			path := "/"
			if b.host = host; host == "app.example" {
				path = "/usher/other"
			}
			a := b.get(s.nodes[0], path, "Accept", "text/html")
			for _, part := range want {
				if !strings.Contains(a.body, part) {
					t.Errorf("%s lacks %q:\n%s", host, part, a.body)
				}
			}
			if got := s.current().LookAt(host + ":443").Title; got != want[0] {
				t.Errorf("LookAt(%s).Title = %q, want %q", host, got, want[0])
			}
		}
	})
}
