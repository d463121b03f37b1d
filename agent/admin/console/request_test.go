package console

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"reflect"
	"strings"
	"testing"

	"golang.org/x/net/html"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
)

// The API must see the same credentials as if the browser had called it directly.
func TestAPICallsCarryOnlyTheBrowsersCredentials(t *testing.T) {
	site := func(site, mode, dest string) http.Header {
		return http.Header{"Sec-Fetch-Site": {site}, "Sec-Fetch-Mode": {mode}, "Sec-Fetch-Dest": {dest}}
	}
	for name, c := range map[string]struct {
		method string
		header http.Header
		pass   bool
	}{
		"our own page":             {"GET", site("same-origin", "navigate", "document"), true},
		"typed, or a bookmark":     {"GET", site("none", "navigate", "document"), true},
		"an older browser":         {"GET", http.Header{}, true},
		"a link in an alarm":       {"GET", site("cross-site", "navigate", "document"), true},
		"a frame of another site":  {"GET", site("cross-site", "navigate", "iframe"), false},
		"a script of another site": {"GET", site("cross-site", "cors", "empty"), false},
		"a form of another site":   {"POST", site("cross-site", "navigate", "document"), false},
		"a page of the door here":  {"GET", site("same-site", "no-cors", "image"), false},
	} {
		t.Run(name, func(t *testing.T) {
			r := httptest.NewRequestWithContext(t.Context(), c.method, "http://bi1:14748/console/nodes", http.NoBody)
			r.Header = c.header
			r.Header.Set("Cookie", "usher00=pass")
			r.Header.Set("Authorization", "Bearer of-somebody-else")
			r.RemoteAddr = "10.1.2.3:4567"
			var got *http.Request
			calls := &apiTransport{browser: r, api: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				got = r
				w.Header().Set("Set-Cookie", "usher00=fresh")
				_, _ = w.Write([]byte(`{}`))
			})}
			fresh := ""
			calls.cookies = func(line string) { fresh += line }
			client, err := api.NewClient(api.ClientConfig{Address: "http://localhost", Transport: calls})
			testkit.OK(t, err)
			_, err = client.Whoami(t.Context())
			testkit.OK(t, err)
			if has := got.Header.Get("Cookie") != ""; has != c.pass {
				t.Errorf("the API got the cookie: %v, want %v", has, c.pass)
			}
			if got.Header.Get("Authorization") != "" || got.RemoteAddr != r.RemoteAddr ||
				got.Host != "bi1:14748" || fresh != "usher00=fresh" {
				t.Errorf("the API got a call from %s to %s with %v, and the browser got the cookie %q; "+
					"want the browser's address and host, no Authorization, and the fresh cookie",
					got.RemoteAddr, got.Host, got.Header, fresh)
			}
		})
	}
}

// After a change, the redirect must show the setting and its undo button, even though the list is paginated.
func TestSettingChangeRedirectsToThatSetting(t *testing.T) {
	f := testCluster().with(fakeAPI{
		"PUT /v1/settings/session.idle_timeout": api.Setting{}, "DELETE /v1/settings/session.idle_timeout": api.Setting{},
	})
	for _, do := range []string{"set", "unset"} {
		got := visitPage(t, f, "POST", "/console/settings/session.idle_timeout/"+do, "value=45m")
		const want = "/console/settings?done=1&open=session.idle_timeout&search=session.idle_timeout"
		if to := got.Header().Get("Location"); to != want {
			t.Errorf("POST %s = %d to %s, want a redirect to %s", do, got.Code, to, want)
		}
	}
}

func TestResubmittedFormKeepsItsIdempotencyKey(t *testing.T) {
	var keys []string
	f := testCluster().with(fakeAPI{"POST /v1/tasks/stock/run": func(r *http.Request) any {
		keys = append(keys, r.Header.Get(api.HeaderIdempotency))
		if len(keys) == 1 {
			return &api.Problem{Status: http.StatusGatewayTimeout, Code: api.CodeUnknownOutcome, Detail: "it was sent", MaybeDone: true}
		}
		return api.Occurrence{}
	}})
	first := visitPage(t, f, "POST", "/console/tasks/stock/run", "key=one")
	if page := first.Body.String(); first.Code != http.StatusGatewayTimeout || !strings.Contains(page, `name="key" value="one"`) ||
		!strings.Contains(page, "will not be applied twice") {
		t.Errorf("POST with an unknown outcome = %d, want 504 and the form with the same key: %s", first.Code, page)
	}
	second := visitPage(t, f, "POST", "/console/tasks/stock/run", "key=one")
	if to := second.Header().Get("Location"); second.Code != http.StatusSeeOther || to != "/console/tasks/stock?done=started" {
		t.Errorf("the second POST = %d to %s, want 303 to the task", second.Code, to)
	}
	if !reflect.DeepEqual(keys, []string{"one", "one"}) {
		t.Errorf("the API got the keys %q, want \"one\" twice", keys)
	}
}

func TestAnonymousUserIsRedirectedToSignInAndBack(t *testing.T) {
	f := fakeAPI{
		"GET /v1/whoami": &api.Problem{Status: http.StatusUnauthorized, Code: api.CodeUnauthenticated}, "POST /v1/sign-in": api.Whoami{},
	}
	for address, want := range map[string]string{
		"/console/": "/console/enter", "/console/nodes?sort=name": "/console/enter?to=%2Fconsole%2Fnodes%3Fsort%3Dname",
	} {
		if got := visitPage(t, f, "GET", address, ""); got.Code != http.StatusSeeOther || got.Header().Get("Location") != want {
			t.Errorf("GET %s = %d to %s, want 303 to %s", address, got.Code, got.Header().Get("Location"), want)
		}
	}
	for to, want := range map[string]string{
		"/console/nodes": "/console/nodes", "": "/console/", "//evil.example": "/console/", "https://evil.example/console/": "/console/",
	} {
		if got := visitPage(t, f, "POST", "/console/enter", "token=x&to="+to); got.Header().Get("Location") != want {
			t.Errorf("signing in with to=%q redirects to %s, want %s", to, got.Header().Get("Location"), want)
		}
	}
}

// No string in an API response may add elements or attributes to a page.
func FuzzTextsStayTexts(f *testing.F) {
	testtier.Cluster(f, "takes more than a second")
	for _, text := range []string{
		`<img src=x onerror=alert(1)>`, `"><script>alert(1)</script>`, `' onmouseover='alert(1)`, `</svg></title></style>`,
		`javascript:alert(1)`, `{{.}}`, "\x00<b>", `&lt;b&gt;`, `-->`, `../..`,
	} {
		f.Add(text)
	}
	browser, plain := newPageClient(), map[int]string{}
	f.Fuzz(func(t *testing.T, text string) {
		if text == "" {
			return
		}
		for i, v := range views {
			if v.method != "GET" || v.status != 200 {
				continue
			}
			if plain[i] == "" {
				plain[i] = browser.elements(t, v.api(), v.address, "plain")
			}
			want, got := plain[i], browser.elements(t, v.api(), v.address, text)
			if want != got {
				t.Errorf("%s: with the text %q the page has the elements\n%s\nwant\n%s", v.name, text, got, want)
			}
		}
	})
}

// elements replaces every string in the API's responses with text, renders a page, and returns its element and attribute names.
func (b *pageClient) elements(t *testing.T, f fakeAPI, address, text string) string {
	for key, answer := range f {
		if key != "GET /v1/whoami" { // changing the caller would change the page's structure
			v := reflect.New(reflect.TypeOf(answer)).Elem()
			v.Set(reflect.ValueOf(answer))
			fill(v, text)
			f[key] = v.Interface()
		}
	}
	var out strings.Builder
	for z := html.NewTokenizer(b.visit(t, f, "GET", address, "").Body); z.Next() != html.ErrorToken; {
		if k := z.Token(); k.Type == html.StartTagToken || k.Type == html.SelfClosingTagToken {
			out.WriteString(k.Data)
			for _, a := range k.Attr {
				out.WriteString(" " + a.Key)
				if (a.Key == "href" || a.Key == "action") && !strings.HasPrefix(a.Val, "/") && !strings.HasPrefix(a.Val, "#") {
					t.Errorf("<%s> points to %q, want a local URL", k.Data, a.Val)
				}
			}
			out.WriteString("\n")
		}
	}
	return out.String()
}

// fill sets every string in v to text. It copies shared data before modifying it.
func fill(v reflect.Value, text string) {
	switch v.Kind() {
	case reflect.String:
		v.SetString(text)
	case reflect.Pointer:
		if !v.IsNil() {
			own := reflect.New(v.Type().Elem())
			own.Elem().Set(v.Elem())
			fill(own.Elem(), text)
			v.Set(own)
		}
	case reflect.Slice:
		own := reflect.MakeSlice(v.Type(), v.Len(), v.Len())
		reflect.Copy(own, v)
		for i := range own.Len() {
			fill(own.Index(i), text)
		}
		v.Set(own)
	case reflect.Struct:
		for _, field := range v.Fields() {
			if field.CanSet() {
				fill(field, text)
			}
		}
	}
}

func TestLDAPProviderFormKeepsTheFieldsThatItDoesNotShow(t *testing.T) {
	var got api.ProviderChange
	f := testCluster().with(fakeAPI{"PUT /v1/providers/staff": func(r *http.Request) any {
		if err := json.NewDecoder(r.Body).Decode(&got); err != nil {
			t.Error(err)
		}
		return api.Provider{}
	}})
	w := visitPage(t, f, "POST", "/console/providers/staff/edit", "etag=8&urls=ldaps://dc2.corp.example&allow=group:staff")
	if w.Code != http.StatusSeeOther || got.Kind != "ldap" || got.CA != "PEM" ||
		!reflect.DeepEqual(got.URLs, []string{"ldaps://dc2.corp.example"}) || got.BindName != "" {
		t.Errorf("POST = %d and saved %+v, want 303 with the kind and CA kept, the new URL and no bind name", w.Code, got)
	}
}
