package portal

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/url"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/net/html"

	"github.com/ushercluster/usher/agent/base/locale"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/door/branding"
)

// now is the fixed current time of all tests.
var now = time.Date(2027, 3, 16, 8, 42, 0, 0, time.UTC)

const hostile = `"><script>alert(1)</script><img src=x onerror=alert(2)>{{.}}`

// documents returns some Finance and Sales documents, and one with hostile texts.
func documents() []*Document {
	png := []byte("\x89PNG\r\n\x1a\n...")
	doc := func(key, title, text, category string) *Document {
		address, path := Address{before: "/doc/"}.Of(key)
		return &Document{
			Key: key, Name: key, Title: title, Text: text, Category: category, Address: address,
			GrantDocument: []byte(key), GrantPath: []byte(path),
		}
	}
	all := []*Document{
		doc("sales", "Sales today", "What was sold since midnight", "Sales"),
		doc("finance/plan 2027", "Plan 2027", "", "Finance"),
		doc("finance/year", "Annual report", "Profit & loss", "Finance"),
		doc("people", "", "", ""), doc("evil", hostile, hostile, hostile),
	}
	all[0].Picture = png
	return all
}

// visit returns a request from a browser in the Berlin time zone.
func visit(page Page, query, language, user string) *Visit {
	q, err := url.ParseQuery(query)
	if err != nil {
		panic(err)
	}
	r := httptest.NewRequest(http.MethodGet, "/", nil)
	r.Header.Set("Accept-Language", language)
	r.AddCookie(&http.Cookie{Name: locale.ZoneCookie, Value: "Europe/Berlin"})
	v := &Visit{
		Locale: locale.InLanguageOf(r, now), Page: page, Query: q, Form: q, User: user, Look: &branding.Look{},
		CanSignOut: user != "", CanSignIn: true, MustSignIn: true,
	}
	v.May = func(d *Document) bool {
		switch user {
		case "ada":
			return true
		case "ben":
			return d.Category == "Sales"
		case "cleo":
			return d.Category == "Finance"
		}
		return false
	}
	v.Reloads = func(d *Document) Reload {
		if d.Key != "sales" {
			return Reload{}
		}
		return Reload{Last: now.Add(-3 * time.Hour), Next: now.Add(20 * time.Hour)}
	}
	v.Sessions = func() []Session {
		return []Session{
			{ID: "1", Documents: []string{"sales", "people"}, Opened: now.Add(-30 * time.Hour), Used: now.Add(-time.Minute), Here: true},
			{ID: "2", Documents: []string{"secret"}, Opened: now.Add(-time.Hour)},
		}
	}
	v.EndSession = func(Session) bool { return true }
	return v
}

func answer(t testing.TB, l *List, v *Visit) *Answer {
	t.Helper()
	p, err := New()
	testkit.OK(t, err)
	a, err := p.Answer(l, v)
	testkit.OK(t, err)
	return a
}

// version matches the content hash in the URLs of the style sheet and the script, which must not affect golden files.
var version = regexp.MustCompile(`(portal\.(?:css|js)\?v)=[0-9a-f]{8}[-0-9a-f]*`)

func TestPortalRendersAccessibleDocumentAndSessionPagesInBothLanguages(t *testing.T) {
	marks := marks{
		favorites: []mark{markOf("ada", "people")},
		recents:   []mark{markOf("ada", "sales"), markOf("ada", "finance/year"), markOf("ben", "evil")},
	}
	for _, p := range []struct {
		name, query, language, user string
		page                        Page
	}{
		{"start", "", "en", "ada", Documents},
		{"start-german", "", "de-AT,en;q=0.5", "ada", Documents},
		{"found", "search=PLAN+fin&category=Finance", "en", "ada", Documents},
		{"nothing-found", "search=moon", "de", "ada", Documents},
		{"nothing", "", "de", "eve", Documents},
		{"sessions", "", "en", "ada", OpenSessions},
		{"sessions-german", "", "de", "ben", OpenSessions},
	} {
		t.Run(p.name, func(t *testing.T) {
			v := visit(p.page, p.query, p.language, p.user)
			v.Marks = marks.String()
			v.Look = &branding.Look{
				Title: "Corp BI", Notice: "Closed on <Sunday>", Colour: "#1a6b8c", Logo: "data:image/png;base64,iVBORw0KGgo=",
			}
			a := answer(t, NewList(documents()), v)
			if a.Status != http.StatusOK {
				t.Fatalf("Answer = %+v, want status 200", a)
			}
			checkPage(t, string(a.Body))
			testkit.Golden(t, filepath.Join("testdata", p.name+".html"), version.ReplaceAllString(string(a.Body), "$1"))
		})
	}
}

// checkPage checks that a page is accessible to screen readers and that no text was interpreted as markup.
func checkPage(t *testing.T, text string) {
	t.Helper()
	doc, err := html.Parse(strings.NewReader(text))
	testkit.OK(t, err)
	ids, level := map[string]bool{}, 0
	for n := range doc.Descendants() {
		if n.Type != html.ElementNode {
			continue
		}
		at := map[string]string{}
		for _, a := range n.Attr {
			if at[a.Key] = a.Val; strings.HasPrefix(a.Key, "on") || a.Key == "style" {
				t.Errorf("<%s> has %s, want no inline scripts or styles", n.Data, a.Key)
			}
		}
		if at["id"] != "" && ids[at["id"]] {
			t.Errorf("two elements have the id %s, want unique ids", at["id"])
		}
		ids[at["id"]] = true
		switch n.Data {
		case "h1", "h2", "h3":
			if now := int(n.Data[1] - '0'); now > level+1 {
				t.Errorf("%s follows h%d, want no skipped heading level", n.Data, level)
			}
			level = int(n.Data[1] - '0')
		case "script":
			if !strings.HasPrefix(at["src"], "portal.js?v=") {
				t.Errorf("the page has the script %v, want only portal.js", at)
			}
		case "img":
			if !strings.HasPrefix(at["src"], "picture?document=") && !strings.HasPrefix(at["src"], "data:image/png;") {
				t.Errorf("the page has the image %v, want only documents' images and the logo", at)
			}
		case "ul":
			if at["role"] != "list" { // without the role, browsers do not treat a list without bullets as a list
				t.Errorf("<ul> has the role %q, want list", at["role"])
			}
		case "a", "button":
			if strings.TrimSpace(textOf(n)) == "" {
				t.Errorf("<%s> %v has no text, want a name for screen readers", n.Data, at)
			}
		}
	}
}

func textOf(n *html.Node) string {
	var b strings.Builder
	for c := range n.Descendants() {
		if c.Type == html.TextNode {
			b.WriteString(c.Data)
		}
	}
	return b.String()
}

// A document that the user may not open leaves no trace: no title, count, category, image or redirect.
func TestDeniedDocumentsLeaveNoTrace(t *testing.T) {
	l := NewList(documents())
	for user, sees := range map[string][]string{
		"ada":  {"sales", "finance/plan 2027", "finance/year", "people", "evil"},
		"ben":  {"sales"},
		"cleo": {"finance/plan 2027", "finance/year"},
		"eve":  nil,
	} {
		for _, query := range []string{"all=1", "search=a", "category=Finance", "category=Sales", "search=report", "page=9"} {
			page := string(answer(t, l, visit(Documents, query, "en", user)).Body)
			for _, d := range l.all {
				mentioned := strings.Contains(page, html.EscapeString(d.Title)) || strings.Contains(page, url.QueryEscape(d.Key))
				if mentioned && !slices.Contains(sees, d.Key) {
					t.Errorf("%s's page for %q mentions %s, want it hidden", user, query, d.Key)
				}
			}
			if user == "ben" && (strings.Contains(page, "(2)") || strings.Contains(page, "2 documents")) {
				t.Errorf("ben's page for %q counts two documents, want only his own", query)
			}
		}
		for _, d := range append(l.all, &Document{Key: "none"}) {
			query := "document=" + url.QueryEscape(d.Key)
			may := slices.Contains(sees, d.Key)
			a := answer(t, l, visit(Open, query, "en", user))
			if (a.Location == d.Address && a.Marks != "") != may || !may && (a.Location != "./" || a.Marks != "") {
				t.Errorf("%s opens %s: %+v, want allowed = %v", user, d.Key, a, may)
			}
			if a := answer(t, l, visit(Picture, query, "en", user)); (a.Status == http.StatusOK) != (may && d.Picture != nil) {
				t.Errorf("%s requests the image of %s: status %d, want 200 only for an allowed image", user, d.Key, a.Status)
			}
			if a := answer(t, l, visit(Mark, query, "en", user)); (a.Marks != "") != may {
				t.Errorf("%s marks %s: %+v, want allowed = %v", user, d.Key, a, may)
			}
		}
	}
}

func TestPortalRedirectsIfUserHasOneDocumentOrMustSignIn(t *testing.T) {
	l := NewList(documents())
	public := func(d *Document) bool { return d.Key == "sales" }
	for _, c := range []struct {
		name, query, user string
		page              Page
		may               func(*Document) bool
		want              Answer
	}{
		{"one document", "", "ben", Documents, nil, Answer{Status: 303, Location: "/doc/sales"}},
		{"one document, and the list is wanted", "all=1", "ben", Documents, nil, Answer{Status: 200}},
		{"not signed in", "", "", Documents, nil, Answer{SignIn: true}},
		{"not signed in, and one is for anyone", "", "", Documents, public, Answer{Status: 200}},
		{"wants to sign in", "sign-in=1", "", Documents, public, Answer{SignIn: true}},
		{"has signed in", "sign-in=1", "ada", Documents, nil, Answer{Status: 200}},
		{"a link from a colleague", "document=sales", "", Open, nil, Answer{SignIn: true}},
		{"sessions of an anonymous user", "", "", OpenSessions, nil, Answer{SignIn: true}},
		{"ends one", "session=2", "ada", End, nil, Answer{Status: 303, Location: "sessions"}},
		{"marks one within a search", "document=people&back=search%3Da%26page%3D2", "ada", Mark, nil,
			Answer{Status: 303, Location: "./?page=2&search=a#d-" + markOf("ada", "people").String()}},
	} {
		v := visit(c.page, c.query, "en", c.user)
		if c.may != nil {
			v.May = c.may
		}
		got := answer(t, l, v)
		if got.Status != c.want.Status || got.Location != c.want.Location || got.SignIn != c.want.SignIn {
			t.Errorf("%s: status %d to %q, sign in %v; want %+v", c.name, got.Status, got.Location, got.SignIn, c.want)
		}
	}
}

func TestUserCanEndOnlyListedSessions(t *testing.T) {
	for id, want := range map[string]string{"1": "1", "2": "2", "3": "", "": ""} {
		v, ended := visit(End, "session="+id, "en", "ada"), ""
		v.EndSession = func(s Session) bool { ended = s.ID; return true }
		if answer(t, NewList(nil), v); ended != want {
			t.Errorf("a request to end session %q ended %q, want %q", id, ended, want)
		}
	}
	v := visit(End, "session=1", "en", "ada")
	v.EndSession = func(Session) bool { return false }
	a := answer(t, NewList(documents()), v)
	checkPage(t, string(a.Body))
	if a.Status != http.StatusServiceUnavailable || !strings.Contains(string(a.Body), "Please try again") ||
		!strings.Contains(string(a.Body), `value="1"`) {
		t.Errorf("ending an unreachable session = %d %s, want 503 with a hint and the session still listed", a.Status, a.Body)
	}
}

func TestSearchAndSortIgnoreCaseAndAccents(t *testing.T) {
	l := NewList([]*Document{
		{Key: "z", Name: "Zahlen"}, {Key: "u", Name: "u", Title: "\u00dcbersicht"},
		{Key: "a", Name: "a", Title: " "}, {Key: "v", Name: "Vertrieb", Text: "Caf\u00e9s"},
	})
	var order []string
	for d := range l.All() {
		order = append(order, d.Title)
	}
	if got := strings.Join(order, " "); got != "a \u00dcbersicht Vertrieb Zahlen" {
		t.Errorf("titles are sorted as %s, want a \u00dcbersicht Vertrieb Zahlen", got)
	}
	for search, want := range map[string]string{
		"ubersicht": "u", "U\u0308BER": "u", "cafe": "v", "CAF\u00c9 vert": "v", "z\u00e4hl": "z", "cafe zahl": "",
	} {
		v := visit(Documents, "search="+url.QueryEscape(search), "de", "ada")
		found := ""
		for _, d := range choose(l, v, marks{}).Found {
			found += d.Key
		}
		if found != want {
			t.Errorf("%q finds %q, want %q", search, found, want)
		}
	}
}

func TestLongCategoryListIsCollapsed(t *testing.T) {
	for n, want := range map[int]bool{shownCategories: false, shownCategories + 1: true} {
		all := documents()[:1]
		for i := range n - 1 {
			all = append(all, &Document{Key: fmt.Sprint(i), Name: fmt.Sprint(i), Category: fmt.Sprint("Department ", i)})
		}
		page := string(answer(t, NewList(all), visit(Documents, "", "en", "ada")).Body)
		if checkPage(t, page); strings.Contains(page, "<details><summary>Categories") != want {
			t.Errorf("%d categories: collapsed = %v, want %v", n, !want, want)
		}
	}
}

func TestChosenCategoryStaysVisibleIfASearchFindsNothingInIt(t *testing.T) {
	list := NewList([]*Document{{Key: "a", Name: "a", Category: "Finance"}, {Key: "b", Name: "b", Category: "Sales"}})
	for category, want := range map[string]bool{"Finance": true, "Invented": false} {
		page := string(answer(t, list, visit(Documents, "search=zzz&category="+category, "en", "ada")).Body)
		if strings.Contains(page, `aria-current="true"><span lang="">`+category) != want {
			t.Errorf("the category %s is shown: %v, want %v", category, !want, want)
		}
	}
}

func TestFavoritesAndRecentsFitIntoOneCookie(t *testing.T) {
	var m marks
	for i := range 2 * maxFavorites {
		m.toggle(markOf("ada", fmt.Sprint(i)))
		m.opened(markOf("ada", fmt.Sprint(i)))
	}
	m.opened(m.recents[2])
	if len(m.String()) > 3500 || len(m.favorites) != maxFavorites || len(m.recents) != maxRecents ||
		m.recents[0] != markOf("ada", fmt.Sprint(2*maxFavorites-3)) {
		t.Errorf("the cookie has %d bytes and the recents %v, want at most 3500 and full lists, newest first", len(m.String()), m.recents)
	}
	if back := readMarks(m.String()); !slices.Equal(back.favorites, m.favorites) || !slices.Equal(back.recents, m.recents) {
		t.Errorf("readMarks = %+v, want %+v", back, m)
	}
	if m.toggle(m.favorites[0]); len(m.favorites) != maxFavorites-1 {
		t.Errorf("after toggling a favorite, %d are left, want %d", len(m.favorites), maxFavorites-1)
	}
	for _, bad := range []string{"", ".", "x", "????????.!!!!!!!!", strings.Repeat("a", 10_000)} {
		if got := readMarks(bad); len(got.recents) > 0 || len(got.favorites) > maxFavorites {
			t.Errorf("readMarks(%.20q) = %+v, want no recents and at most %d favorites", bad, got, maxFavorites)
		}
	}
}

func TestURLTemplatesAreValidatedAndEscapeNames(t *testing.T) {
	for text, want := range map[string]string{
		"/doc/{document}":                       "/doc/a%2Fb%20%C3%A4&c",
		"/x.htm?host=Q&document={document}&y=1": "/x.htm?host=Q&document=a%2Fb%20%C3%A4%26c&y=1",
		"/{document}/start":                     "/a%2Fb%20%C3%A4&c/start",
		"/tree/{document}...":                   "/tree/a/b%20%C3%A4&c",
		"":                                      "", "/doc": "", "doc/{document}": "",
		"//evil.example/{document}": "", "/{document}/{document}": "",
		"/a b/{document}": "", "/#/{document}": "", `/\{document}`: "", "/{x}/{document}": "",
	} {
		a, err := ParseAddress(text)
		if (err == nil) != (want != "") {
			t.Errorf("ParseAddress(%q) = %v, want accepted = %v", text, err, want != "")
		} else if got, _ := a.Of("a/b ä&c"); err == nil && got != want {
			t.Errorf("%q: %s, want %s", text, got, want)
		}
	}
}

// BenchmarkDocuments renders the page for a user who may open 5,000 documents and has 200 favorites.
func BenchmarkDocuments(b *testing.B) {
	var all []*Document
	var m marks
	for i := range 5_000 {
		d := &Document{
			Key: fmt.Sprint("document-", i), Name: fmt.Sprint("document-", i), Title: fmt.Sprint("Document number ", i),
			Text: "What somebody has written about it", Category: fmt.Sprint("Category ", i%40), Address: "/doc/x",
		}
		if all = append(all, d); i%25 == 0 {
			m.toggle(markOf("ada", d.Key))
		}
	}
	l := NewList(all)
	p, err := New()
	testkit.OK(b, err)
	for _, query := range []string{"", "search=number+7"} {
		b.Run("?"+query, func(b *testing.B) {
			v := visit(Documents, query, "de", "ada")
			v.Marks = m.String()
			b.ReportAllocs()
			for b.Loop() {
				if a, err := p.Answer(l, v); err != nil || len(a.Body) < 10_000 {
					b.Fatalf("Answer = %v, want a page of at least 10,000 bytes", err)
				}
			}
		})
	}
}

// FuzzAddress checks that no pattern and no document's name make a link that leads to another host.
func FuzzAddress(f *testing.F) {
	for _, pattern := range []string{"/doc/{document}", "/{document}...", "/x.htm?document={document}&y=1", "/{document}/start"} {
		f.Add(pattern, "a/b ä&c")
		f.Add(pattern, "//other.example/x")
	}
	f.Fuzz(func(t *testing.T, pattern, name string) {
		a, err := ParseAddress(pattern)
		if err != nil || name == "" { // skip empty names, because every document has a name
			return
		}
		address, _ := a.Of(name)
		if !strings.HasPrefix(address, "/") || strings.HasPrefix(address, "//") || strings.Contains(address, `\`) {
			t.Fatalf("%q with %q is %q, which browsers do not read as a path", pattern, name, address)
		}
		if u, err := url.Parse(address); err == nil && u.Host != "" {
			t.Fatalf("%q with %q leads to %s, want the same host", pattern, name, u.Host)
		}
	})
}
