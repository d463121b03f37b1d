package door

import (
	"net/http"
	"strings"
	"testing"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/placement/document"
)

// documentOf returns the document that the patterns find in a request.
func documentOf(tb testing.TB, target string, h http.Header, ps ...Pattern) string {
	tb.Helper()
	r := newHeadReader("10.1.1.1")
	r.settings.Session.Documents = ps
	return string(r.read(tb, "GET "+target+" HTTP/1.1\r\nHost: a\r\n"+fieldLines(h)+"\r\n").document)
}

func TestPatternsFindTheDocumentInARequest(t *testing.T) {
	cases := []struct {
		pattern string
		target  string
		header  http.Header
		want    string
	}{
		{"/doc/{document}", "/doc/sales", nil, "sales"},
		{"/doc/{document}", "/doc/sales/sheet/1?x=y", nil, "sales"},
		{"/doc/{document}/...", "/doc/sales/sheet", nil, "sales"},
		{"/doc/{document}...", "/doc/public/q%201.ipynb?x=y", nil, "public/q 1.ipynb"},
		{"/doc/{document}...", "/doc/public/", nil, "public"},
		{"/doc/{document}...", "/doc/", nil, ""},
		{"/doc/{document}", "/doc/", nil, ""},
		{"/doc/{document}", "/doc", nil, ""},
		{"/doc/{document}", "/docs/sales", nil, ""},
		{"/doc/{document}", "/x/doc/sales", nil, ""},
		{"/doc/{document}", "/doc/a%2Fb%20c", nil, "a/b c"},
		{"/*/app/{document}", "/eu/app/sales", nil, "sales"},
		{"/{document}/view", "/sales/view", nil, "sales"},
		{"/{document}/view", "/sales/edit", nil, ""},
		{"?app={document}", "/hub?x=1&app=sales%20eu&app=2", nil, "sales eu"},
		{"?app={document}", "/hub?application=sales", nil, ""},
		{"?app={document}", "/hub?%61pp=sales", nil, "sales"},
		{"?app={document}", "/hub?app=%zz&app=ok", nil, "ok"},
		{"X-Doc: {document}", "/", http.Header{"X-Doc": {" sales "}}, "sales"},
		{"x-doc:{document}", "/", http.Header{"X-Doc": {"sales"}}, "sales"},
		{"Host: {document}", "/", nil, ""},
		{"/doc/{document}", "/doc/a%2Fb|c", nil, "a/b|c"},
	}
	for _, c := range cases {
		t.Run(c.pattern+" "+c.target, func(t *testing.T) {
			p, err := ParsePattern(c.pattern)
			testkit.OK(t, err)
			if got := documentOf(t, c.target, c.header, p); got != c.want {
				t.Errorf("document %q, want %q", got, c.want)
			}
		})
	}
}

func TestCaseInsensitiveNamesYieldOneDocument(t *testing.T) {
	read := func(pattern, target string, names document.Names) string {
		p, err := ParsePattern(pattern)
		testkit.OK(t, err)
		r := newHeadReader("10.1.1.1")
		r.settings.Session.Documents, r.settings.Session.Names = []Pattern{p.In(names)}, names
		return string(r.read(t, "GET "+target+" HTTP/1.1\r\nHost: a\r\n\r\n").document)
	}
	for _, c := range []struct{ pattern, target, ignored, counts string }{
		{"?document={document}", "/?document=Sales%2FOpp.qvw", "sales/opp.qvw", "Sales/Opp.qvw"},
		{"?document={document}", "/?Document=sales%5COPP.qvw&DOCUMENT=x", "sales/opp.qvw", ""},
		{"?Document={document}", "/?document=a+b", "a b", ""},
		{"/Doc/{document}/view", "/doc/SALES/View", "sales", ""},
		{"/doc/{document}", "/doc/" + strings.Repeat("%C3%89", 50), strings.Repeat("é", 50), strings.Repeat("É", 50)},
	} {
		if got := read(c.pattern, c.target, document.Names{IgnoreCase: true}); got != c.ignored {
			t.Errorf("the document in %s, ignoring case = %q, want %q", c.target, got, c.ignored)
		}
		if got := read(c.pattern, c.target, document.Names{}); got != c.counts {
			t.Errorf("the document in %s, respecting case = %q, want %q", c.target, got, c.counts)
		}
	}
	a, b := strings.Repeat("x", 200), strings.Repeat("X", 200)
	a, b = read("/doc/{document}", "/doc/"+a, document.Names{IgnoreCase: true}),
		read("/doc/{document}", "/doc/"+b, document.Names{IgnoreCase: true})
	if a != b || !strings.HasPrefix(a, "sha256-") {
		t.Errorf("long names gave the keys %q and %q, want the same hash", a, b)
	}
}

func TestFirstPatternWinsAndLongNamesAreHashed(t *testing.T) {
	a, _ := ParsePattern("?app={document}")
	b, _ := ParsePattern("/doc/{document}")
	if got := documentOf(t, "/doc/one?app=two", nil, a, b); got != "two" {
		t.Errorf("the first pattern gave %q, want two", got)
	}
	if got := documentOf(t, "/doc/"+strings.Repeat("x", 4000), nil, b); len(got) > maxDocumentKey || !strings.HasPrefix(got, "sha256-") {
		t.Errorf("a long key became %q, want a hash", got)
	}
}

func TestInvalidPatternsAreRejected(t *testing.T) {
	for _, s := range []string{
		"", "doc", "/doc", "/doc/{document}/{document}", "/doc//{document}", "/doc/x{document}", "/doc/{id}/{document}",
		"/do*c/{document}", "?{document}", "?=x{document}", "?a&b={document}", "X Doc: {document}", ": {document}", "{document}",
		"X-Doc: a {document}",
	} {
		if p, err := ParsePattern(s); err == nil {
			t.Errorf("ParsePattern(%q) = %q, want an error", s, p)
		}
	}
}

func TestDefaultPatternFindsDocumentUnderDoc(t *testing.T) {
	p := DefaultSettings().Session.Documents
	if len(p) != 1 || p[0].String() != "/doc/{document}" {
		t.Fatalf("default patterns: %v, want /doc/{document}", p)
	}
	if got := documentOf(t, "/doc/sales/x", nil, p...); got != "sales" {
		t.Errorf("document %q, want sales", got)
	}
}

func FuzzPattern(f *testing.F) {
	for _, s := range []string{"/doc/{document}/...", "/doc/{document}...", "?app={document}", "X-Doc: {document}", "/*/{document}/x"} {
		f.Add(s, "/doc/a/x?app=b")
	}
	f.Fuzz(func(t *testing.T, s, target string) {
		p, err := ParsePattern(s)
		if err != nil {
			return
		}
		again, err := ParsePattern(p.String())
		if err != nil || again.String() != p.String() {
			t.Fatalf("%q is written %q, which reads as %q, %v", s, p, again, err)
		}
		if parse("GET "+target+" HTTP/1.1\r\nHost: a\r\n\r\n") != nil {
			if key := documentOf(t, target, nil, p); len(key) > maxDocumentKey {
				t.Fatalf("key of %d bytes, want at most maxDocumentKey", len(key))
			}
		}
	})
}
