package builtin

import (
	"html"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/ushercluster/usher/agent/engine"
)

func TestDocumentKey(t *testing.T) {
	for file, want := range map[string]string{
		"sales.csv": "sales", "Sales 2026.CSV": "Sales 2026", "Umsätze.csv": "Umsätze", "Umsa\u0308tze.Csv": "Umsätze",
		"日本.csv": "日本", "a.b.csv": "a.b", "100 % (1).csv": "100 % (1)", "a&b#c?.csv": "a&b#c?",
	} {
		if got, err := DocumentKey(file); got != want || err != nil {
			t.Errorf("%q: %q, %v", file, got, err)
		}
	}
	for file, want := range map[string]string{
		"sales.txt": "does not end in .csv", "sales": "does not end", ".csv": "begins with a dot", ".a.csv": "begins with a dot",
		"a\nb.csv": "not printable", "a\xff.csv": "not printable", strings.Repeat("ä", 65) + ".csv": "longer than 128 bytes",
		"a;b.csv": "cannot be part of an address", `a\b.csv`: "cannot be part", "a .csv": "cannot be part",
	} {
		if got, err := DocumentKey(file); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: %q, %v", file, got, err)
		}
	}
}

// TestEveryListedDocumentOpens follows each link in the list, and requests the URLs that the page's script uses.
func TestEveryListedDocumentOpens(t *testing.T) {
	s, dir := newServer(t, map[string]string{"sales": "a\n1\n"}, nil)
	files := []string{"Sales 2026.CSV", "Umsa\u0308tze.csv", "100 % (1).csv", "a&b#c?.csv", "sales.CSV", "a+b.csv", "it's \"x\".csv"}
	for _, f := range files {
		putFile(t, dir, f, "a\n2\n3\n")
	}
	list := get(s, "/").Body.String()
	links := regexp.MustCompile(`href="(/doc/[^"]*)"`).FindAllStringSubmatch(list, -1)
	if len(links) != len(files) { // sales.csv and sales.CSV share one key
		t.Fatalf("%d links in\n%s", len(links), list)
	}
	for _, link := range links {
		path := html.UnescapeString(link[1])
		page := get(s, path)
		if !strings.Contains(page.Body.String(), `data-path="`+link[1]+`"`) || page.Code != 200 {
			t.Errorf("%s: %d %s", path, page.Code, page.Body)
		}
		rows := decode[queryResponse](t, get(s, path+"/api/query").Body).Rows
		if key, _ := url.PathUnescape(strings.TrimPrefix(path, "/doc/")); rows != 2 && key != "sales" {
			t.Errorf("%s: %d rows", path, rows)
		}
	}
	for _, key := range []string{"Umsa\u0308tze", "Umsätze", "Sales 2026"} {
		if w := post(s, t.Context(), engine.ReloadRequest{Document: key}); w.Code != 200 {
			t.Errorf("reload of %q: %d %s", key, w.Code, w.Body)
		}
	}
	if loads := s.Counters().Loads; len(loads) != len(files) {
		t.Errorf("documents have several keys: %v", loads)
	}
}

func TestALongListSaysSo(t *testing.T) {
	s, dir := newServer(t, nil, nil)
	for i := range maxDocuments + 2 {
		putFile(t, dir, strings.Repeat("x", i%100+1)+string(rune('a'+i/100))+".csv", "")
	}
	keys, total, err := s.loader.list()
	if err != nil || len(keys) != maxDocuments || total != maxDocuments+2 || !slices.IsSorted(keys) {
		t.Errorf("%d of %d, %v", len(keys), total, err)
	}
	if list := get(s, "/").Body.String(); !strings.Contains(list, "and 2 more") {
		t.Error("the page does not say that there are more")
	}
}
