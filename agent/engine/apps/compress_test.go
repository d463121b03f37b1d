package apps

import (
	"bufio"
	"compress/gzip"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/engine"
	"github.com/ushercluster/usher/agent/wire/gzipped"
)

// script returns a body that is larger than the proxy's buffer, so that it arrives in parts.
func script(user string) string { return strings.Repeat("alert('"+user+"');", 10_000) }

// serveAsset responds with a script for the user. The query sets headers, or changes how the body is sent.
func serveAsset(w http.ResponseWriter, r *http.Request) {
	h, body := w.Header(), script(r.Header.Get(headerSession))
	h.Set("Content-Type", "text/javascript; charset=utf-8")
	h.Set("Etag", `"1"`)
	maps.Copy(h, r.URL.Query())
	switch r.FormValue("as") {
	case "stream":
		io.WriteString(w, "first\n")
		w.(http.Flusher).Flush()
		<-r.Context().Done()
	case "truncated":
		h.Set("Content-Length", strconv.Itoa(len(body)+1))
		io.WriteString(w, body)
	default:
		http.ServeContent(w, r, "", time.Time{}, strings.NewReader(body))
	}
}

// asset requests a path as a browser does. It returns a summary of the response's headers, and its decompressed body.
func (w *testServer) asset(method, user, path string, headers ...string) (summary, body string) {
	w.Helper()
	text, h := w.exchange(method, path, "", append([]string{headerSession, user, "Accept-Encoding", "br, gzip"}, headers...)...)
	status, body, _ := strings.Cut(text, " ")
	if h.Get("Content-Encoding") == "gzip" {
		w.equal("Content-Length", h.Get("Content-Length"), len(body))
		r, err := gzip.NewReader(strings.NewReader(body))
		testkit.OK(w, err)
		plain, err := io.ReadAll(r)
		testkit.OK(w, err)
		body = string(plain)
	}
	return fmt.Sprint(status, " ", h["Content-Encoding"], h["Vary"], h["Etag"], h["Accept-Ranges"]), body
}

func TestOnlyScriptsAndStylesAreCompressed(t *testing.T) {
	const (
		compressed = `200 [gzip] [Accept-Encoding] [W/"1-usher-gzip"] [none]`
		varies     = `200 [] [Accept-Encoding] ["1"] [bytes]`
		untouched  = `200 [] [] ["1"] [bytes]`
		marked     = `W/"1-usher-gzip"`
	)
	withTestServer(t, func(w *testServer) {
		w.deploy("a/main", "one")
		whole := script("ada")
		for _, tt := range []struct {
			method, query string
			headers       []string
			want, body    string
		}{
			{"GET", "", nil, compressed, whole},
			{"GET", "Content-Type=Text/CSS", nil, compressed, whole},
			{"GET", "Content-Type=application/javascript", nil, compressed, whole},
			{"GET", "Vary=Cookie", nil, `200 [gzip] [Cookie Accept-Encoding] [W/"1-usher-gzip"] [none]`, whole},
			{"GET", "Content-Type=text/html", nil, untouched, whole},
			{"GET", "Content-Type=application/json", nil, untouched, whole},
			{"GET", "Cache-Control=no-transform", nil, untouched, whole},
			{"GET", "Cache-Control=no-store", nil, untouched, whole},
			{"GET", "Content-Digest=x", nil, untouched, whole},
			{"GET", "Content-Encoding=br", nil, `200 [br] [] ["1"] [bytes]`, whole},
			{"GET", "", []string{engine.HeaderCompress, engine.CompressOff}, untouched, whole},
			{"GET", "", []string{"Accept-Encoding", "identity"}, varies, whole},
			{"GET", "", []string{"Accept-Encoding", "gzip;q=0"}, varies, whole},
			{"HEAD", "", nil, varies, ""},
			{"POST", "", nil, varies, whole},
			{"GET", "", []string{"Range", "bytes=0-4095"}, `206 [] [] ["1"] [bytes]`, whole[:4096]},
			{"GET", "", []string{"Range", "bytes=0-4095", "If-Range", marked}, compressed, whole},
			{"GET", "", []string{"If-None-Match", marked}, `304 [] [Accept-Encoding] [W/"1-usher-gzip"] []`, ""},
			{"GET", "", []string{"If-None-Match", `"1"`}, `304 [] [] ["1"] []`, ""},
			{"GET", "Vary=Cookie&Etag=W/%221%22", []string{"If-None-Match", `W/"1"`}, `304 [] [Cookie Accept-Encoding] [W/"1"] []`, ""},
			{"GET", "", []string{"If-None-Match", `W/"0-usher-gzip"`}, compressed, whole},
			{"GET", "", []string{"If-Match", marked}, compressed, whole},
		} {
			if got, body := w.asset(tt.method, "ada", "/a/asset?"+tt.query, tt.headers...); got != tt.want || body != tt.body {
				t.Errorf("%s ?%s %q = %s with %d bytes, want %s with %d", tt.method, tt.query, tt.headers, got, len(body), tt.want, len(tt.body))
			}
		}
	})
}

func TestStaticAppsScriptsAreCompressed(t *testing.T) {
	withTestServer(t, func(w *testServer) {
		text := script("all")
		w.deploy("a/usher-app.yaml", "kind: static", "a/index.html", text, "a/a.js", text, "a/small.js", "1")
		for name, want := range map[string]string{"a.js": "200 [gzip]", "index.html": "200 []", "small.js": "200 []"} {
			got, body := w.asset("GET", "ada", "/a/"+name)
			w.contains(got, want)
			w.equal(name+" is complete", body == text || body == "1", true)
		}
	})
}

func TestUsersGetTheirOwnScriptFromTheSameURL(t *testing.T) {
	withTestServer(t, func(w *testServer) {
		w.deploy("a/main", "one")
		got := together(8, func(user string) string {
			summary, body := w.asset("GET", user, "/a/asset")
			return fmt.Sprint(summary[:10], body == script(user))
		})
		w.equal("responses", got, map[string]int{"200 [gzip]true": 8})
	})
}

func TestStreamedScriptIsNotHeldBack(t *testing.T) {
	withTestServer(t, func(w *testServer) {
		w.deploy("a/main", "one")
		resp, err := w.client.Do(&http.Request{
			URL:    &url.URL{Scheme: "http", Host: "10.0.0.1:80", Path: "/a/asset", RawQuery: "as=stream"},
			Header: http.Header{"Accept-Encoding": {"gzip"}},
		})
		testkit.OK(w, err)
		defer resp.Body.Close()
		line, _ := bufio.NewReader(resp.Body).ReadString('\n')
		w.equal("the first line", line, "first\n")
	})
}

func TestTruncatedScriptFails(t *testing.T) {
	withTestServer(t, func(w *testServer) {
		w.deploy("a/main", "one")
		w.contains(w.get("ada", "/a/asset?as=truncated", "Accept-Encoding", "gzip"), "EOF").lacks("200")
	})
}

func TestScriptsBeyondTheMemoryLimitAreSentUncompressed(t *testing.T) {
	var c gzipped.Assets
	begin := func(size int) (w *assetWriter, heldBack bool) {
		r := httptest.NewRequest("GET", "/", nil)
		r.Header.Set("Accept-Encoding", "gzip")
		w = newAssetWriter(&c, httptest.NewRecorder(), r)
		w.Header().Set("Content-Type", "text/css")
		w.Header().Set("Content-Length", strconv.Itoa(size))
		w.WriteHeader(http.StatusOK)
		return w, w.body != nil
	}
	if _, held := begin(maxAsset + 1); held {
		t.Error("a style above maxAsset is held back, want it passed on")
	}
	var last *assetWriter
	for range gzipped.MaxHeld / maxAsset {
		last, _ = begin(maxAsset)
	}
	if _, held := begin(2000); held {
		t.Error("a style beyond gzipped.MaxHeld is held back, want it passed on")
	}
	last.close()
	if _, held := begin(maxAsset); !held {
		t.Error("a style is passed on after another response has ended, want it held back")
	}
}
