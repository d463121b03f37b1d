package door

import (
	"bytes"
	"encoding/json"
	"html"
	"maps"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/coder/websocket"

	"github.com/ushercluster/usher/agent/auth/oidc"
	"github.com/ushercluster/usher/agent/auth/pass"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/door/page"
	"github.com/ushercluster/usher/agent/door/signin"
)

const (
	intranet        = "https://intranet.example"
	namedAncestors  = "frame-ancestors 'self' https://intranet.example:443"
	framePassCookie = passCookie + crossSuffix
	frameCallPath   = "/usher/" + frameWord
)

func framesOf(t *testing.T, sites ...string) *signin.FrameSettings {
	t.Helper()
	f, err := signin.ParseFrames(sites)
	testkit.OK(t, err)
	return f
}

// framesBubble is signInBubble for an application that the intranet may frame.
func framesBubble(t *testing.T, f func(*signInCluster, *frame)) {
	t.Helper()
	signInBubble(t, 2, func(s *signInCluster) {
		s.changeSignIn(func(c *signin.Settings) { c.Frames = framesOf(t, intranet) })
		fr := s.frame(signInURL)
		defer fr.leave()
		f(s, fr)
	})
}

func (s *signInCluster) changeSignIn(change func(*signin.Settings)) {
	s.change(func(c *Settings) {
		own := *c.SignIn
		change(&own)
		c.SignIn = &own
	})
}

// frame simulates a browser with a frame, which sends only frame cookies, and with windows, which send the other cookies.
type frame struct {
	*browser
	s       *signInCluster
	address string
	windows *multiHostBrowser
}

func (s *signInCluster) frame(address string) *frame {
	f := &frame{browser: s.browser(), s: s, address: address, windows: s.multiHostBrowser()}
	f.host = strings.TrimPrefix(address, "https://")
	return f
}

func (f *frame) leave() { f.closeConnections(); f.windows.leave() }

func (f *frame) send(method, path, body string, fields ...string) answer {
	f.s.t.Helper()
	a, err := f.do(f.s.nodes[0], method, path, body, fields...)
	testkit.OK(f.s.t, err)
	maps.DeleteFunc(f.cookies, func(name, _ string) bool { return !strings.HasSuffix(name, crossSuffix) })
	return a
}

// load sends the request with which the intranet page loads the frame.
func (f *frame) load(path string, fields ...string) answer {
	f.s.t.Helper()
	return f.send("GET", path, "", append(fields, "Accept", "text/html", "Sec-Fetch-Dest", "iframe", "Sec-Fetch-Site", "cross-site",
		"Referer", intranet+"/")...)
}

// follow follows a link inside the frame.
func (f *frame) follow(path string) answer {
	f.s.t.Helper()
	return f.send("GET", path, "", "Accept", "text/html", "Sec-Fetch-Dest", "iframe", "Sec-Fetch-Site", "same-origin")
}

func (f *frame) fetch(method, path, body string) answer {
	f.s.t.Helper()
	return f.send(method, path, body, "Sec-Fetch-Dest", "empty", "Sec-Fetch-Site", "same-origin")
}

// scriptData returns the data that a page passes to its script.
func scriptData(a answer) (data map[string]string) {
	if found := regexp.MustCompile(`data-frame="([^"]*)"`).FindStringSubmatch(a.body); found != nil {
		_ = json.Unmarshal([]byte(html.UnescapeString(found[1])), &data) // on failure, data stays nil
	}
	return data
}

// ask opens the pop-up window and returns its sealed result.
func (f *frame) ask() string {
	f.s.t.Helper()
	a := f.windows.lands(f.address + f.fetch("POST", frameCallPath, "").body)
	if !strings.HasSuffix(a.header.Get(page.HeaderCSP), page.NoAncestors) {
		f.s.t.Errorf("the window's page has the policy %s", a.header.Get(page.HeaderCSP))
	}
	return scriptData(a)["answer"]
}

func (f *frame) take(answer string) answer {
	f.s.t.Helper()
	return f.fetch("POST", frameCallPath, "answer="+url.QueryEscape(answer))
}

func (f *frame) signIn() answer {
	f.s.t.Helper()
	a := f.take(f.ask())
	if a.status != http.StatusOK {
		f.s.t.Fatalf("the frame is not signed in: %d %s", a.status, a.body)
	}
	return a
}

func TestFrameSitesMustBeSpecificSecureOrigins(t *testing.T) {
	f := framesOf(t, "HTTPS://Intranet.example/", "https://*.corp.example:8443", "http://localhost:3000")
	if want := namedAncestors + " https://*.corp.example:8443 http://localhost:3000"; f.Policy != want {
		t.Errorf("the policy is %s, want %s", f.Policy, want)
	}
	for page, want := range map[string]bool{
		intranet + "/a?b": true, "https://a.b.corp.example:8443/": true, "http://localhost:3000": true,
		"http://intranet.example/": false, intranet + ":444/": false, intranet + ".evil.example/": false,
		intranet + "@evil.example/":  false,
		"https://corp.example:8443/": false, "https://evilcorp.example:8443/": false, "null": false, "": false,
	} {
		if f.Allows([]byte(page)) != want {
			t.Errorf("Allows(%q) = %v, want %v", page, !want, want)
		}
	}
	for _, text := range []string{
		"", "*", "https:", "https://*", "https://*.com", "intranet.example", "'self'", "http://intranet.example",
		"ftp://localhost", intranet + "/path",
		intranet + "?a", intranet + ":0", intranet + ":99999", "https://a@b.example", "https://a..example", "https://a.*.example",
		intranet + ";script-src", intranet + " *",
	} {
		if _, err := signin.ParseFrames([]string{text}); err == nil {
			t.Errorf("ParseFrames(%q) succeeded, want an error", text)
		}
	}
	if framesOf(t) != nil {
		t.Error("ParseFrames of an empty list is not nil")
	}
}

// TestFrameSignsInThroughAPopupWindow checks that a frame signs in through a window and keeps its session regardless of
// session.same_site, and that the engine sees none of the sign-in.
func TestFrameSignsInThroughAPopupWindow(t *testing.T) {
	framesBubble(t, func(s *signInCluster, f *frame) {
		s.change(func(c *Settings) { c.Session.SameSite = http.SameSiteStrictMode })
		a := f.load("/doc/sales")
		if a.status != http.StatusUnauthorized || scriptData(a)["call"] != frameCallPath ||
			!strings.HasSuffix(a.header.Get(page.HeaderCSP), namedAncestors) || len(a.header["Set-Cookie"]) > 0 {
			t.Fatalf("an anonymous frame gets %d %v %s, want a 401 sign-in page that the intranet may embed, without cookies",
				a.status, a.header, a.body)
		}
		if a := f.load("/", "Accept-Language", "de"); !strings.Contains(a.body, `lang="de"`) ||
			!strings.Contains(a.body, "<button>Anmelden") {
			t.Errorf("in German: %s, want a German page and button", a.body)
		}
		set := f.signIn().header["Set-Cookie"]
		if last := set[len(set)-1]; !strings.HasPrefix(last, framePassCookie) ||
			!strings.HasSuffix(last, "; Path=/; Max-Age=43200; HttpOnly; Secure; SameSite=None; Partitioned") {
			t.Errorf("the frame keeps %q, want a partitioned sign-in cookie that lasts 12 hours", set)
		}
		f.load("/doc/sales")
		f.follow("/doc/sales/2")
		if a := f.fetch("POST", "/upload", "rows"); a.seen.Hits != 3 || a.seen.Body != "rows" || a.seen.Header["Cookie"] != nil {
			t.Errorf("POST from the frame = %d %s, want the session's third request with its body and no cookies", a.status, a.body)
		}
		if got := s.users(); !slices.Equal(got, []string{"ada"}) {
			t.Errorf("sessions of %q, want only ada's", got)
		}
	})
}

// TestFrameCookieIsValidOnlyForFramesOwnRequests checks for which requests a frame's cookie is valid. Browsers send it with every
// request from the embedding site.
func TestFrameCookieIsValidOnlyForFramesOwnRequests(t *testing.T) {
	framesBubble(t, func(s *signInCluster, f *frame) {
		f.signIn()
		for _, c := range []struct {
			name, method, dest, site, referer string
			want                              int
		}{
			{"its own script", "POST", "empty", "same-origin", "", 200},
			{"its own form", "POST", "iframe", "same-origin", "", 200},
			{"the named site loads it", "GET", "iframe", "cross-site", intranet + "/", 200},
			{"the named site's form", "POST", "iframe", "cross-site", intranet + "/", 401},
			{"the named site's script", "GET", "empty", "cross-site", intranet + "/", 401},
			{"the named site's picture", "GET", "image", "cross-site", intranet + "/", 401},
			{"a neighbour's script", "POST", "empty", "same-site", "https://blog.example.test/", 401},
			{"an advertisement loads it", "GET", "iframe", "cross-site", "https://ads.example/", 401},
			{"a page that hides loads it", "GET", "iframe", "cross-site", "", 401},
			{"a browser that says nothing", "POST", "", "", "", 401},
			{"a form in a window", "POST", "document", "same-origin", "", 401},
			{"a window", "GET", "document", "same-origin", "", 303},
		} {
			for range 3 { // repeat, so that the door caches these cookies for the connection
				f.fetch("GET", "/data", "")
			}
			if a := f.send(c.method, "/data", "", "Sec-Fetch-Dest", c.dest, "Sec-Fetch-Site", c.site,
				"Referer", c.referer); a.status != c.want {
				t.Errorf("%s: %d, want %d", c.name, a.status, c.want)
			}
		}
		for _, nd := range s.nodes {
			nd.engine.on(func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusTeapot) })
		}
		for origin, want := range map[string]int{
			signInURL: http.StatusTeapot, intranet: 401, "http://app.example.test": 401, signInURL + ":444": 401, "": 401,
		} {
			h := f.request(s.nodes[0], "/").Header
			h.Set("Origin", origin)
			_, resp, _ := websocket.Dial(s.t.Context(), "ws://"+s.nodes[0].ip+"/ws",
				&websocket.DialOptions{HTTPClient: f.client, HTTPHeader: h, Host: f.host}) //nolint:bodyclose // Dial handles the body
			if resp == nil || resp.StatusCode != want {
				t.Errorf("WebSocket from %q = %v, want status %d", origin, resp, want)
			}
		}
		s.changeSignIn(func(c *signin.Settings) { c.Frames = nil })
		if a := f.follow("/"); a.status != http.StatusUnauthorized || !strings.Contains(a.body, `target="_top"`) {
			t.Errorf("without allowed sites: %d %s, want 401 with a link for the top window", a.status, a.body)
		}
		if a := f.fetch("POST", frameCallPath, ""); a.status != http.StatusNotFound {
			t.Errorf("the frame's call without allowed sites = %d, want 404", a.status)
		}
	})
}

// TestFrameWithoutRefererIsReloadedBeforeServing checks that without a Referer, the embedding site is verified before the request
// reaches the engine. In an open application, the user would otherwise become anonymous.
func TestFrameWithoutRefererIsReloadedBeforeServing(t *testing.T) {
	framesBubble(t, func(s *signInCluster, f *frame) {
		s.changeSignIn(func(c *signin.Settings) { c.Open = true })
		if a := f.follow("/usher/sign-in"); scriptData(a)["to"] != "/" {
			t.Errorf("the link to sign in: %d %s, want a page that returns to /", a.status, a.body)
		}
		f.signIn()
		a := f.send("GET", "/", "", "Sec-Fetch-Dest", "iframe", "Sec-Fetch-Site", "cross-site")
		if scriptData(a)["again"] == "" || !strings.HasSuffix(a.header.Get(page.HeaderCSP), namedAncestors) || len(s.users()) > 0 {
			t.Errorf("a frame without Referer gets %d %v %s, want a reloading page and no session", a.status, a.header, a.body)
		}
		if a := f.send("POST", "/", "", "Sec-Fetch-Dest", "iframe", "Sec-Fetch-Site", "cross-site"); scriptData(a)["again"] != "" {
			t.Error("a POST got the reloading page")
		}
		if f.follow("/"); !slices.Contains(s.users(), "ada") {
			t.Errorf("sessions of %q, want ada's", s.users())
		}
	})
}

// TestPopupResultIsRedeemedOnceByItsFrame checks that only the script of the requesting frame can redeem the window's result, once
// and within a minute.
func TestPopupResultIsRedeemedOnceByItsFrame(t *testing.T) {
	framesBubble(t, func(s *signInCluster, f *frame) {
		refused := func(what string, a answer) {
			t.Helper()
			if a.status < 400 || len(a.header["Set-Cookie"]) > 0 || scriptData(a)["answer"] != "" {
				t.Errorf("%s: %d %v, want a refusal without cookies", what, a.status, a.header)
			}
		}
		other := s.frame(signInURL)
		defer other.leave()
		text := f.ask()
		refused("a frame without a secret", other.take(text))
		window := other.fetch("POST", frameCallPath, "").body
		refused("a frame with another secret", other.take(text))
		refused("another site sends it", f.send("POST", frameCallPath, "answer="+text, "Sec-Fetch-Site", "cross-site"))
		refused("another site asks", f.send("POST", frameCallPath, "", "Sec-Fetch-Site", "same-site"))
		refused("by GET", f.fetch("GET", frameCallPath, ""))
		refused("nonsense", f.take("nonsense"))
		signedIn := f.windows.at(signInURL)
		for _, dest := range []string{"empty", "iframe"} {
			refused("the window's address for "+dest,
				signedIn.get(s.nodes[0], window, "Sec-Fetch-Dest", dest, "Sec-Fetch-Site", "same-origin"))
		}
		refused("a window without a question", signedIn.get(s.nodes[0], "/usher/"+windowWord+"?ask=abcd", "Accept", "text/html"))
		if a := f.take(text); a.status != http.StatusOK {
			t.Fatalf("the frame itself: %d, want 200", a.status)
		}
		refused("a second time", f.take(text))
		text = f.ask()
		time.Sleep(time.Minute + 2*time.Second)
		refused("too late", f.take(text))
		text = f.ask()
		s.signOut(func(o *pass.SignOuts) { o.Users["ada"] = 1 << 40 })
		refused("after a sign-out", f.take(text))
	})
}

// TestFrameCookieOfSecondaryHostIsValidOnlyThere checks that the window of a frame on a secondary host signs in through the sign-in
// host. The frame's cookie is not valid in a window or on other hosts.
func TestFrameCookieOfSecondaryHostIsValidOnlyThere(t *testing.T) {
	hostsBubble(t, func(s *signInCluster) {
		s.change(func(c *Settings) {
			all := s.settings(signInURL, oidc.Everybody)
			all.Frames = framesOf(t, intranet)
			s.addWiki(c, all)
		})
		f, thief := s.frame(wikiURL), s.frame(wikiURL)
		defer f.leave()
		defer thief.leave()
		text := f.ask()
		thief.cookies[askedCookie] = f.cookies[askedCookie+crossSuffix]
		if a := thief.get(s.nodes[0], "/usher/"+pass.AnswerPath+text, "Accept", "text/html"); a.code != "sign_in_answer" {
			t.Errorf("the frame's result in a window = %d %v, want sign_in_answer", a.status, a.header)
		}
		if f.take(text); f.load("/").status != http.StatusOK {
			t.Fatal("the frame is not signed in")
		}
		thief.cookies = maps.Clone(f.cookies)
		thief.fetch("GET", "/", "")
		if a := thief.send("GET", thief.fetch("POST", frameCallPath, "").body, "", "Accept", "text/html",
			"Sec-Fetch-Site", "same-origin"); a.status != http.StatusSeeOther {
			t.Errorf("opening the pop-up with a frame's cookie = %d, want 303 to sign in", a.status)
		}
		thief.cookies = map[string]string{passCookie: f.cookies[framePassCookie]}
		if a := thief.fetch("GET", "/", ""); a.status != http.StatusUnauthorized {
			t.Errorf("a frame's cookie as an ordinary one = %d, want 401", a.status)
		}
		if f.host = "further.example.test"; f.follow("/").status != http.StatusUnauthorized {
			t.Error("the frame's cookie is valid on another host")
		}
	})
}

// TestFrameAndWindowAreSignedOutTogether checks that a sign-out ends the sign-in of both the frame and the window, and that the
// frame can show the result.
func TestFrameAndWindowAreSignedOutTogether(t *testing.T) {
	framesBubble(t, func(s *signInCluster, f *frame) {
		f.signIn()
		f.load("/")
		if a := f.load("/usher/sign-out"); !strings.Contains(a.body, "Sign out?") ||
			!strings.HasSuffix(a.header.Get(page.HeaderCSP), namedAncestors) {
			t.Errorf("sign-out requested by the embedding site: %v %s, want a confirmation that it may embed", a.header, a.body)
		}
		a := f.follow(f.follow("/usher/sign-out").header.Get("Location"))
		if !strings.HasSuffix(a.header.Get(page.HeaderCSP), namedAncestors) ||
			!strings.Contains(a.body, `target="_blank">Also sign out of corp`) || !strings.Contains(a.body, `"/">Sign in again`) {
			t.Errorf("the signed-out page is %v %s, want it embeddable, with links to the provider and to sign in", a.header, a.body)
		}
		window := f.windows.at(signInURL)
		if a := window.get(s.nodes[0], "/data"); a.status != http.StatusUnauthorized || len(f.cookies) > 0 || len(s.users()) > 0 {
			t.Errorf("the window gets %d, the frame keeps %v, sessions of %q, want 401 and neither cookies nor sessions",
				a.status, f.cookies, s.users())
		}
		f.signIn()
		window.get(s.nodes[0], "/usher/sign-out", "Sec-Fetch-Site", "same-origin")
		if a := f.fetch("GET", "/data", ""); a.status != http.StatusUnauthorized {
			t.Errorf("after a sign-out in the window the frame gets %d, want 401", a.status)
		}
	})
}

func TestNewUserInFrameSignsOutThePreviousOne(t *testing.T) {
	framesBubble(t, func(s *signInCluster, f *frame) {
		f.signIn()
		f.load("/")
		clear(f.windows.at(signInURL).cookies)
		s.provider.User = map[string]any{"sub": "b", "preferred_username": "ben", "groups": []string{"x"}}
		f.signIn()
		if f.load("/"); len(s.outs.Load().Passes) != 1 || !slices.Equal(s.users(), []string{"ben"}) {
			t.Errorf("sign-outs %v, sessions of %q; want one sign-out and only ben's session", s.outs.Load(), s.users())
		}
	})
}

// TestFrameAsksForAClickWhenRecheckIsDue checks that a due recheck makes the frame's next page ask for a click. Script requests
// continue, and so does the frame while the provider is unreachable.
func TestFrameAsksForAClickWhenRecheckIsDue(t *testing.T) {
	testtier.Slow(t, "it simulates 13 hours")
	framesBubble(t, func(s *signInCluster, f *frame) {
		f.signIn()
		asks := func(when string, want bool) {
			t.Helper()
			if a := f.load("/"); strings.Contains(a.body, "Confirm your sign-in") != want || !want && a.status != http.StatusOK {
				t.Errorf("%s: %d %s, want a confirmation: %t", when, a.status, a.body, want)
			}
		}
		time.Sleep(59 * time.Minute)
		asks("before the hour", false)
		session := f.fetch("GET", "/data", "").seen.Header.Get(fieldSession)
		time.Sleep(2 * time.Minute)
		asks("after it", true)
		if a := f.fetch("POST", "/data", ""); a.status != http.StatusOK {
			t.Errorf("a script gets %d, want 200", a.status)
		}
		f.signIn()
		if a := f.load("/"); a.seen.Header.Get(fieldSession) != session || s.provider.Logins != 2 {
			t.Errorf("after %d logins: %d %s, want the same session after 2", s.provider.Logins, a.status, a.body)
		}
		time.Sleep(2 * time.Hour)
		s.down.Store(true)
		f.signIn()
		asks("while the provider is away", false)
		time.Sleep(frameGrace)
		asks("a while later", true)
		time.Sleep(10 * time.Hour)
		if a := f.fetch("GET", "/data", ""); a.status != http.StatusUnauthorized {
			t.Errorf("after sign_in.life: %d, want 401", a.status)
		}
	})
}

// TestEngineResponsesGetFrameAncestorsOnce checks that on every path a response gets frame-ancestors exactly once, in addition to
// the engine's own policy.
func TestEngineResponsesGetFrameAncestorsOnce(t *testing.T) {
	framesBubble(t, func(s *signInCluster, _ *frame) {
		for _, nd := range s.nodes {
			nd.engine.on(func(w http.ResponseWriter, r *http.Request) {
				if r.URL.Path == "/same" {
					w.WriteHeader(http.StatusNotModified)
					return
				}
				w.Header().Set(page.HeaderCSP, "img-src 'self'")
			})
		}
		b := s.browser()
		defer b.closeConnections()
		s.signIn(b, "ada")
		for _, log := range []Access{AccessOff, AccessAll} { // AccessAll forces the slow path
			s.change(func(c *Settings) { c.AccessLog = log })
			for _, nd := range s.nodes {
				if got := b.ok(nd, "/").header[page.HeaderCSP]; !slices.Equal(got, []string{"img-src 'self'", namedAncestors}) {
					t.Errorf("the policies at %s are %q, want the engine's and frame-ancestors", nd.name, got)
				}
				if got := b.get(nd, "/same").header[page.HeaderCSP]; got != nil {
					t.Errorf("304 at %s: %q, want no policy", nd.name, got)
				}
			}
		}
		s.changeSignIn(func(c *signin.Settings) { c.Frames = nil })
		if got := b.ok(s.nodes[0], "/").header[page.HeaderCSP]; len(got) != 1 {
			t.Errorf("without named sites: %q, want only the engine's policy", got)
		}
	})
}

// TestFrameCookieIsLimitedToItsApplicationsPath checks that the frame of an application under a path can sign in through its host's
// pages, and that its cookie is not valid for the rest of the host.
func TestFrameCookieIsLimitedToItsApplicationsPath(t *testing.T) {
	hostsBubble(t, func(s *signInCluster) {
		s.change(func(c *Settings) {
			wiki, own := *c, *c.SignIn
			own.Frames = framesOf(t, intranet)
			wiki.SignIn, wiki.Application = &own, ApplicationSettings{Name: "wiki", Hosts: []string{"app.example.test/wiki/"}}
			c.AddApplications([]*Settings{&wiki}, ownerByName)
		})
		f := s.frame(signInURL)
		defer f.leave()
		f.signIn()
		if wiki, rest := f.load("/wiki/"), f.follow("/"); wiki.status != http.StatusOK || rest.status != http.StatusUnauthorized {
			t.Errorf("the wiki: %d; the rest: %d, want 200 and 401", wiki.status, rest.status)
		}
		if f.follow("/usher/sign-out"); len(s.outs.Load().Passes) != 1 {
			t.Error("the frame's sign-out was not recorded")
		}
	})
}

func TestFrameRequestsAllocateNothing(t *testing.T) {
	testtier.SkipUnderRace(t, "the race detector allocates memory")
	settings := DefaultSettings()
	settings.SignIn = &signin.Settings{Name: "corp", URL: "https://app", Life: time.Hour, Recheck: time.Hour, Frames: framesOf(t, intranet)}
	outs := &pass.SignOuts{}
	p := newPairWith(t, func(c *Config) {
		c.Settings = func() *Settings { return settings }
		c.PassKeys = func() []Key { return keyRing }
		c.SignOuts = func() *pass.SignOuts { return outs }
	})
	ada := &pass.Pass{ID: 1, Host: "app", Provider: "corp", Subject: "1", Name: "ada", At: time.Now()}
	plain, err := ada.EncodeFramed(ada.At)
	testkit.OK(t, err)
	value, err := p.doors[0].passes.Seal(pass.Framed, plain)
	testkit.OK(t, err)
	name := framePassCookie
	for at, where := range []string{"remote", "local"} {
		v := p.visitorWith(t, at, "", "Cookie: "+name+"="+value+"\r\nSec-Fetch-Site: same-origin\r\n")
		v.request = bytes.Replace(v.request, []byte("\r\nCookie: "+name), []byte("; "+name), 1) // browsers send a single Cookie header
		if n := v.allocations(); n > 0 {
			t.Errorf("%s: %v allocations for a request, want none", where, n)
		}
	}
}
