package door

import (
	"compress/gzip"
	"fmt"
	"io"
	"maps"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/door/signin"
)

// settingCase changes one field of Settings.
type settingCase struct {
	given  func(*Settings) // what the field needs to have an effect; may be nil
	change func(*Settings)
}

func changing(change func(*Settings)) settingCase { return settingCase{change: change} }

func behindProxy(c *Settings) { c.TrustedNetworks = prefixes("10.9.0.0/16") }

func withUser(c *Settings) {
	behindProxy(c)
	c.User = UserHeader("X-Remote-User", true)
}

func logAll(c *Settings) { c.AccessLog = AccessAll }

// asApplication gives the engines to an application with the settings c, changed by f.
func asApplication(f func(*ApplicationSettings)) func(*Settings) {
	return func(c *Settings) {
		own := *c
		own.Application = ApplicationSettings{Name: "own", Hosts: []string{"app", "app/case/"}}
		f(&own.Application)
		c.AddApplications([]*Settings{&own}, func(string) string { return "own" })
	}
}

// appliedSettings returns the fields that change what both paths send, receive or log.
func appliedSettings() map[string]settingCase {
	return map[string]settingCase{
		"User":     {func(c *Settings) { behindProxy(c); logAll(c) }, withUser},
		"SignIn":   changing(func(c *Settings) { c.SignIn = &signin.Settings{Open: true, Frames: &signin.FrameSettings{Policy: "x"}} }),
		"Grants":   changing(func(c *Settings) { c.Grants = grants("all /* anyone") }),
		"Identity": {behindProxy, func(c *Settings) { c.Identity = IdentityHeaders() }},
		"Assertion": {withUser, func(c *Settings) {
			c.Assertion = Assert([]string{"X-Who"}, func(u []byte, _ string) []byte { return u }, nil)
		}},
		"Compress":        changing(func(c *Settings) { c.Compress = true }),
		"Rewrite":         {behindProxy, func(c *Settings) { c.Rewrite = &RewriteSettings{Redirects: true, Cookies: CookiesPartitioned} }},
		"URLHeader":       changing(func(c *Settings) { c.URLHeader = "X-Url" }),
		"ShowNode":        changing(func(c *Settings) { c.ShowNode = true }),
		"AccessLog":       changing(logAll),
		"HSTS":            {behindProxy, func(c *Settings) { c.HSTS = time.Hour }},
		"Redact":          {func(c *Settings) { c.AccessLog, c.AccessFormat = AccessAll, AccessCombined }, func(c *Settings) { c.Redact = []string{"q"} }},
		"EnginePrefix":    changing(func(c *Settings) { c.EnginePrefix = "/inner" }),
		"AccessFormat":    {logAll, func(c *Settings) { c.AccessFormat = AccessCombined }},
		"AccessSample":    {func(c *Settings) { c.AccessLog = AccessSampled }, func(c *Settings) { c.AccessSample = 1 }},
		"HSTSSubdomains":  {func(c *Settings) { behindProxy(c); c.HSTS = time.Hour }, func(c *Settings) { c.HSTSSubdomains = true }},
		"TrustedNetworks": changing(behindProxy),

		"Session.Documents": {logAll, func(c *Settings) {
			c.Session.Documents = []Pattern{{kind: inPath, segments: []string{"case", ""}, at: 1}}
		}},
		"Session.Names": {
			func(c *Settings) {
				c.AccessLog, c.Session.Documents = AccessAll, []Pattern{{kind: inPath, segments: []string{"case", ""}, at: 1}}
			},
			func(c *Settings) { c.Session.Names.IgnoreCase = true },
		},
		"Session.SaveEvery": changing(func(c *Settings) { c.Session.SaveEvery = time.Hour }),

		"Traffic.HeadTimeout": changing(func(c *Settings) { c.Traffic.HeadTimeout = time.Second }),
		"Traffic.AnswerIdle":  changing(func(c *Settings) { c.Traffic.AnswerIdle = time.Second }),
		"Traffic.BodyIdle":    changing(func(c *Settings) { c.Traffic.BodyIdle = time.Second }),

		"Application.StripPrefix": changing(asApplication(func(a *ApplicationSettings) { a.StripPrefix = true })),
		"Application.Request": changing(asApplication(func(a *ApplicationSettings) {
			a.Request = []HeaderChange{ChangeHeader("X-Tenant", "bi"), ChangeHeader("User-Agent", "")}
		})),
		"Application.Answer": {func(c *Settings) { c.Compress = true }, asApplication(func(a *ApplicationSettings) {
			a.Answer = []HeaderChange{ChangeHeader("Server", ""), ChangeHeader("Cache-Control", "no-transform")}
		})},
		"Application.NotFoundPath": changing(asApplication(func(a *ApplicationSettings) { a.NotFoundPath = "/404.html" })),
		"Application.DocumentHosts": changing(asApplication(func(a *ApplicationSettings) {
			a.Hosts, a.DocumentHosts = []string{"other"}, map[string]string{"app": "/inner"}
		})),
	}
}

// excludingSettings returns the fields that send the requests to which they apply to the slow path.
func excludingSettings() map[string]settingCase {
	return map[string]settingCase{
		"Guard":                   changing(func(c *Settings) { c.Guard = NewGuard([]string{"PUT"}, 0, 0) }),
		"AllowNetworks":           changing(func(c *Settings) { c.AllowNetworks = prefixes("192.0.2.0/24") }),
		"OwnPath":                 changing(func(c *Settings) { c.OwnPath = "/case/" }),
		"Session.Scope":           changing(func(c *Settings) { c.Session.Scope = ScopeDocument }),
		"Session.ReloadsMove":     changing(func(c *Settings) { c.Session.ReloadsMove = true }),
		"Session.ClientKeyHeader": changing(func(c *Settings) { c.Session.ClientKeyHeader = "X-Key" }),
		"Traffic.MaxBodyBytes":    changing(func(c *Settings) { c.Traffic.MaxBodyBytes = 1 }),
		"Application.Maintenance": changing(asApplication(func(a *ApplicationSettings) { a.Maintenance = "Soon." })),
	}
}

// unrelatedSettings returns the fields that neither path applies when it forwards a request of an open session, by the reason.
func unrelatedSettings() map[string][]string {
	return map[string][]string{
		"readUser selects the application by it, or a page of the door, or refuses": {
			"Gate", "Portal", "Look", "PassPreflights", "PublicPort", "HTTPS", "HTTPSPending", "HTTPSPort", "HTTP2", "Published",
			"Application.Name", "Application.Hosts", "Application.NamedHosts", "Application.IndexFile", "Application.RedirectRoot",
		},
		"it is about placing, opening or ending a session, or its cookie": {
			"Place", "Session.IdleTimeout", "Session.MaxLife", "Session.SocketLife", "Session.Affinity", "Session.IdleByDocument",
			"Session.LifeByDocument", "Session.SameSite", "Session.LastingCookies", "Session.ClientKeyQuery", "Session.ClientKeyAddress",
		},
		"it is about WebSockets": {
			"WebSocketOrigins", "Session.ServesPages", "Traffic.WebSocketPing", "Traffic.WebSocketIdle", "Traffic.WebSocketIdleWarning",
		},
		"it is about connections or the door's stop": {
			"Traffic.KeepAlive", "Traffic.MaxConnections", "Traffic.MaxConnectionsPerAddress", "ShutdownDelay", "ShutdownGrace",
		},
		"it only changes what request.bodyIdle returns": {"Traffic.OutlastsOutages"},
	}
}

func TestEverySettingIsClassifiedForTheFastPath(t *testing.T) {
	var fields []string
	for f := range reflect.TypeFor[Settings]().Fields() {
		switch {
		case !f.IsExported(): // It is derived from the others.
		case f.Name == "Session", f.Name == "Traffic", f.Name == "Application":
			for inner := range f.Type.Fields() {
				if inner.IsExported() {
					fields = append(fields, f.Name+"."+inner.Name)
				}
			}
		default:
			fields = append(fields, f.Name)
		}
	}

	classified := slices.Concat(slices.Collect(maps.Values(unrelatedSettings()))...)
	classified = slices.AppendSeq(slices.AppendSeq(classified, maps.Keys(appliedSettings())), maps.Keys(excludingSettings()))
	slices.Sort(fields)
	slices.Sort(classified)
	if d := cmp.Diff(fields, classified); d != "" {
		t.Errorf("each field of Settings belongs in one of the three lists (-fields +lists):\n%s", d)
	}
}

// settingExchanges returns requests and responses on which each applied setting has an effect. The last ones stall.
func settingExchanges() (all []rawExchange) {
	const fields = " HTTP/1.1\r\nHost: app\r\nCookie: usher=COOKIE\r\nUser-Agent: x\r\nAccept: text/html\r\nAccept-Encoding: gzip\r\n" +
		"X-Remote-User: ada\r\nX-Forwarded-Proto: https\r\nX-Original-Url: /other\r\nIf-None-Match: \"0\", W/\"1-usher-gzip\"\r\n"
	const get, post = "GET /case/Sales?q=1" + fields + "\r\n", "POST /case/Sales" + fields + "Content-Length: 5\r\n\r\n"
	const head = "Server: x\r\nETag: \"1\"\r\nAccept-Ranges: bytes\r\nCache-Control: public, max-age=9\r\nVary: Cookie\r\nSet-Cookie: a=b\r\n"
	text := strings.Repeat("a page of text. ", 1000)
	sized := func(kind string) string {
		return fmt.Sprintf("HTTP/1.1 200 OK\r\n%sContent-Type: %s\r\nContent-Length: %d\r\n\r\n%s", head, kind, len(text), text)
	}

	for _, c := range [][3]string{
		{"a page", get, sized("text/html")},
		{"a script", get, sized("Text/JavaScript; charset=utf-8")},
		{"an image", get, sized("image/png")},
		{"HEAD", strings.Replace(get, "GET", "HEAD", 1), strings.TrimSuffix(sized("text/html"), text)},
		{"HTTP/1.0", strings.Replace(get, "1.1", "1.0", 1), sized("text/html")},
		{"a POST", post + "hello", sized("application/json")},
		{"chunks", get, "HTTP/1.1 200 OK\r\nContent-Type: text/csv\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nok\r\n0\r\nX-T: 1\r\n\r\n"},
		{"304", get, "HTTP/1.1 304 Not Modified\r\n" + head + "\r\n"},
		{"404", get, "HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\n\r\n"},
		{"a redirect", get, "HTTP/1.1 302 Found\r\nLocation: /inner/next\r\nSet-Cookie: a=b; Path=/inner\r\nContent-Length: 0\r\n\r\n"},
		{"a stalled response", get, "HTTP/1.1 200 OK\r\nContent-Length: 10\r\n\r\nok"},
		{"a stalled request", post + "he", cleanAnswer},
		{"no response", get, ""},
	} {
		all = append(all, rawExchange{name: c[0], request: c[1], answer: c[2]})
	}
	return all
}

// varying matches what differs between two equal exchanges: sessions, times and durations.
var varying = regexp.MustCompile(`[0-9a-f]{16}|\[\d\d/[^]]*]|"duration_ms":\d+`)

// observe returns what the engine, the user and the log get of each exchange, and how many of them have taken the fast path.
func (s *testCluster) observe(owner *node, sc *scripted, cookie string) (seen []string, fast float64) {
	for _, c := range settingExchanges() {
		s.access.Reset()
		s.out.Reset()
		engine, user, closed := s.cross(s.nodes[0], sc, owner.engine, cookie, c)
		synctest.Wait()
		fast += s.fast() - sc.before

		// The paths may end their blocks of compressed data in different places.
		if at := strings.Index(user, "\x1f\x8b"); at >= 0 {
			z, _ := gzip.NewReader(strings.NewReader(user[at:]))
			z.Multistream(false)
			plain, err := io.ReadAll(z)
			user = fmt.Sprintf("%s(%d bytes in gzip, %v)", user[:at], len(plain), err)
		}

		log := ids.ReplaceAllString(s.access.String()+s.out.String(), "x")
		seen = append(seen, varying.ReplaceAllString(fmt.Sprintf("%s\n%s\n%s\nclosed: %t\n%s", c.name, engine, user, closed, log), ""))
	}
	return seen, fast
}

// withSetting calls f with a session on owner, whose user is named if the settings read a name.
func withSetting(t *testing.T, owner int, change func(*Settings), f func(s *testCluster, observe func() ([]string, float64))) {
	bubble(t, 2, func(s *testCluster) {
		s.only(s.nodes[owner])
		s.change(func(c *Settings) {
			c.Place.Circuit.Failures = 0
			change(c)
		})

		b := s.browser()
		b.host = "app"
		b.get(s.nodes[0], "/warm", "X-Remote-User", "ada", "X-Forwarded-Proto", "https")
		b.closeConnections()
		cookie := "none"
		for name, value := range b.cookies {
			cookie += "; " + name + "=" + value
		}

		sc := &scripted{}
		s.nodes[owner].engine.script(t, sc)
		f(s, func() ([]string, float64) { return s.observe(s.nodes[owner], sc, cookie) })
	})
}

func TestBothPathsApplyEachSettingAlike(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	for name, c := range appliedSettings() {
		for owner, where := range []string{"local", "remote"} {
			t.Run(name+"/"+where, func(t *testing.T) {
				given := func(set *Settings) {
					if c.given != nil {
						c.given(set)
					}
				}

				var without []string
				withSetting(t, owner, given, func(_ *testCluster, observe func() ([]string, float64)) { without, _ = observe() })

				withSetting(t, owner, func(set *Settings) { given(set); c.change(set) }, func(s *testCluster, observe func() ([]string, float64)) {
					got, fast := observe()
					s.slowPathOnly.Store(true)
					want, _ := observe()

					if d := cmp.Diff(want, got); d != "" {
						t.Errorf("the paths differ (-slow path +fast path):\n%s", d)
					}
					if slices.Equal(got, without) {
						t.Error("the setting has changed nothing, so its case tests nothing")
					}
					if least := len(got) - 1; fast < float64(least) { // The slow path sends the page for a timeout.
						t.Errorf("%v requests took the fast path, want at least %d", fast, least)
					}
				})
			})
		}
	}
}

func TestSettingThatTheFastPathLacksKeepsRequestsOffIt(t *testing.T) {
	for name, c := range excludingSettings() {
		t.Run(name, func(t *testing.T) {
			bubble(t, 1, func(s *testCluster) {
				b := s.boundTo(s.nodes[0])
				defer b.closeConnections()
				b.host = "app"
				body := map[string]string{"Traffic.MaxBodyBytes": "xx"}[name]
				fast := func() float64 {
					synctest.Wait()
					before := s.fast()
					_, _ = b.do(s.nodes[0], "GET", "/case/status", body, "Accept", "text/html") // It may be refused.
					synctest.Wait()
					return s.fast() - before
				}

				before := fast()
				s.change(c.change)
				if after := fast() + fast(); before != 1 || after != 0 {
					t.Errorf("%v requests took the fast path without the setting and %v with it, want 1 and 0", before, after)
				}
			})
		})
	}
}
