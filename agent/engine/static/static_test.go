package static

import (
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
)

func TestTypeFollowsTheNameAndCharsetTheContent(t *testing.T) {
	const html, plain, utf8 = "text/html", "text/plain", "; charset=utf-8"
	for _, c := range []struct{ name, start, want string }{
		{"a.html", "<p>ä", html + utf8},
		{"A.HTML", `<meta charset="UTF-8">`, html + utf8},
		{"a.html", `<meta charset="windows-1252">`, html},
		{"a.html", `<META HTTP-EQUIV="Content-Type" CONTENT="text/html; CHARSET=iso-8859-1">`, html},
		{"a.html", "<p>\xe4 and more", html},
		{"a.html", "<title>charset guide</title>ä", html + utf8},
		{"a.html", `<meta charset = 'latin1'>`, html},
		{"a.css", `@charset "latin1";`, "text/css"},
		{"a.js", `charset = "latin1"`, "text/javascript" + utf8},
		{"a.csv", "K\xe4se;1", "text/csv"},
		{"a.txt", strings.Repeat("a", startSize-1) + "\xc3", plain + utf8},
		{"a.R", "<!-- a comment -->", plain + utf8},
		{"page", "<html><script>", plain + utf8},
		{"feed", `<?xml version="1.0"?>`, plain + utf8},
		{"a.ts", "let a = 1", plain + utf8},
		{"a.parquet", "PAR1\x00\x01", "application/octet-stream"},
		{"a.svg", "<svg/>", "image/svg+xml"},
	} {
		if got := contentType(c.name, []byte(c.start)); got != c.want {
			t.Errorf("%s with %.40q has the type %s, want %s", c.name, c.start, got, c.want)
		}
	}
}

func TestSiteRespondsLikeAWebServer(t *testing.T) {
	published := time.Date(2030, 1, 31, 6, 0, 0, 0, time.UTC)
	file := filepath.Join(t.TempDir(), "file")
	testkit.OK(t, os.WriteFile(file, []byte("content"), 0o600))

	site := Site{
		NotFound: NotFoundFile,
		Has:      func(name string) bool { return !strings.HasPrefix(name, "missing") },
		Open: func(string) (io.ReadSeekCloser, Version, error) {
			f, err := os.Open(file)
			return f, Version{Tag: "1", Published: published}, err
		},
	}

	for _, c := range []struct {
		path, header, value string
		status              int
		body                string
	}{
		{"/a", "If-Modified-Since", published.Format(http.TimeFormat), http.StatusNotModified, ""},
		{"/a", "If-Modified-Since", published.Add(-time.Second).Format(http.TimeFormat), http.StatusOK, "content"},
		{"/a", "Range", "bytes=0-2", http.StatusPartialContent, "con"},
		{"/a", "Range", "items=0-2", http.StatusOK, "content"},
		{"/.well-known/security.txt", "", "", http.StatusOK, "content"},
		{"/.well-known/.env", "", "", http.StatusNotFound, "content"},
		{"/.well-known2/a", "", "", http.StatusNotFound, "content"},
		{"/missing", "Range", "bytes=0-2", http.StatusNotFound, "content"},
		{"/missing", "If-None-Match", `"1"`, http.StatusNotFound, "content"},
	} {
		w, r := httptest.NewRecorder(), httptest.NewRequestWithContext(t.Context(), http.MethodGet, c.path, nil)
		r.Header.Set(c.header, c.value)
		testkit.OK(t, site.Serve(w, r, c.path))

		if w.Code != c.status || w.Body.String() != c.body {
			t.Errorf("%s with %s: %s gives %d %q, want %d %q", c.path, c.header, c.value, w.Code, w.Body, c.status, c.body)
		}
	}
}
