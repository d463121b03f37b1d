package door

import (
	"bytes"
	"compress/gzip"
	"crypto/sha256"
	"encoding/hex"
	"io"
	"math/rand/v2"
	"net/http"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/wire/gzipped"
)

// TestOnlyCompressibleResponsesAreGzippedOnce checks that compressible responses are gzipped exactly once through any door, and
// that others are unchanged.
func TestOnlyCompressibleResponsesAreGzippedOnce(t *testing.T) {
	text := strings.Repeat("a page of text. ", 1000)
	type fields map[string]string
	for name, c := range map[string]struct {
		accept string
		status int
		fields fields
		text   string
		want   bool
	}{
		"text":               {"gzip", 200, fields{"Content-Type": "text/html; charset=utf-8", "Etag": `"1"`, "Accept-Ranges": "bytes"}, text, true},
		"data":               {"br, gzip;q=0.5", 200, fields{"Content-Type": "application/geo+json", "Vary": "Cookie"}, text, true},
		"a script":           {"gzip", 200, fields{"Content-Type": "text/javascript", "Content-Length": "16000", "Etag": `"1"`}, text, true},
		"an error":           {"gzip", 500, fields{"Content-Type": "text/plain"}, text, true},
		"a browser without":  {"br", 200, fields{"Content-Type": "text/html"}, text, false},
		"one that refuses":   {"gzip;q=0, br", 200, fields{"Content-Type": "text/html"}, text, false},
		"a picture":          {"gzip", 200, fields{"Content-Type": "image/png"}, text, false},
		"compressed already": {"gzip", 200, fields{"Content-Type": "text/html", "Content-Encoding": "br"}, text, false},
		"part of a file":     {"gzip", 206, fields{"Content-Type": "text/html", "Content-Range": "bytes 0-15999/20000"}, text, false},
		"no-transform":       {"gzip", 200, fields{"Content-Type": "text/html", "Cache-Control": "max-age=1, No-Transform"}, text, false},
		"an event stream":    {"gzip", 200, fields{"Content-Type": "text/event-stream"}, text, false},
		"little":             {"gzip", 200, fields{"Content-Type": "text/html", "Content-Length": "16"}, text[:16], false},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, 2, func(s *testCluster) {
				for _, nd := range s.nodes {
					nd.engine.on(func(w http.ResponseWriter, r *http.Request) {
						for k, v := range c.fields {
							w.Header().Set(k, v)
						}
						w.WriteHeader(c.status)
						_, _ = io.WriteString(w, c.text)
					})
				}
				b := s.browser()
				defer b.closeConnections()
				for _, on := range []bool{false, true} {
					s.change(func(set *Settings) { set.Compress = on })
					for i := range 6 {
						a := b.get(s.nodes[i%2], "/", "Accept-Encoding", c.accept)
						body := a.body
						if want := c.want && on; (a.header.Get("Content-Encoding") == "gzip") != want {
							t.Fatalf("compression %v: GET = %d %v, want gzip: %t", on, a.status, a.header, want)
						} else if want {
							z, err := gzip.NewReader(strings.NewReader(a.body))
							testkit.OK(t, err)
							plain, err := io.ReadAll(z)
							if body = string(plain); err != nil || len(a.body) > len(body)/10 {
								t.Errorf("compressed to %d of %d bytes, %v; want at most a tenth", len(a.body), len(body), err)
							}
							if tag := a.header.Get("Etag"); tag != "" && tag != `W/"1-usher-gzip"` ||
								a.header.Get("Accept-Ranges") != "" ||
								!strings.Contains(strings.Join(a.header["Vary"], ","), "Accept-Encoding") {
								t.Errorf("the compressed response has the headers %v, want a marked ETag, no Accept-Ranges and Vary: Accept-Encoding", a.header)
							}
						} else if tag := c.fields["Etag"]; a.header.Get("Etag") != tag {
							t.Errorf("the uncompressed response has the headers %v, want the engine's ETag", a.header)
						}
						if body != c.text || a.status != c.status {
							t.Errorf("compression %v: GET = %d with %d bytes, want the engine's status and body", on, a.status, len(body))
						}
					}
				}
				if n := s.nodes[0].door.compressors.lent.Load(); n != 0 {
					t.Errorf("%d compressors are still in use, want none", n)
				}
			})
		})
	}
}

func TestCompressionDoesNotDelayFlushedData(t *testing.T) {
	bubble(t, 2, func(s *testCluster) {
		s.change(func(set *Settings) { set.Compress = true })
		for _, nd := range s.nodes {
			nd.engine.on(func(w http.ResponseWriter, r *http.Request) {
				w.Header().Set("Content-Type", "application/x-ndjson")
				for i := range 3 {
					_, _ = io.WriteString(w, strconv.Itoa(i)+"\n")
					_ = http.NewResponseController(w).Flush()
					time.Sleep(time.Second)
				}
			})
		}
		b := s.browser()
		defer b.closeConnections()
		for _, nd := range s.nodes {
			r := b.request(nd, "/")
			r.Header.Set("Accept-Encoding", "gzip")
			began := time.Now()
			resp, err := b.client.Do(r)
			testkit.OK(t, err)
			z, err := gzip.NewReader(resp.Body)
			testkit.OK(t, err)
			for i := range 3 {
				var line [2]byte
				if _, err := io.ReadFull(z, line[:]); err != nil || string(line[:]) != strconv.Itoa(i)+"\n" ||
					time.Since(began) > time.Duration(i)*time.Second+time.Second/2 {
					t.Errorf("line %d: %q after %v, %v, want it as soon as the engine flushes it", i, line, time.Since(began), err)
				}
			}
			_, _ = io.Copy(io.Discard, z)
			resp.Body.Close()
		}
	})
}

func TestEachUserGetsTheScriptThatTheEngineSentForThatRequest(t *testing.T) {
	script := func(version string, size int) []byte {
		b := make([]byte, size/2)
		_, _ = rand.NewChaCha8(sha256.Sum256([]byte(version))).Read(b)
		return hex.AppendEncode(nil, b)
	}

	onEveryPath(t, func(s *testCluster, at, owner *node) {
		b := s.severalAt(at, owner, 1)[0]
		defer b.closeConnections()
		s.change(func(set *Settings) { set.Compress = true })
		owner.engine.on(func(w http.ResponseWriter, r *http.Request) {
			size, _ := strconv.Atoi(r.Header.Get("X-Size"))
			w.Header().Set("Content-Type", "text/javascript")
			w.Header().Set("Content-Length", strconv.Itoa(size))
			w.Header().Set("Etag", `"same"`)
			_, _ = w.Write(script(r.Header.Get("X-Version"), size))
		})

		for _, size := range []int{2000, 200_000} {
			for _, version := range []string{"a", "b", "a"} {
				a := b.get(at, "/app.js", "Accept-Encoding", "gzip", "X-Version", version, "X-Size", strconv.Itoa(size))
				z, err := gzip.NewReader(strings.NewReader(a.body))
				testkit.OK(t, err)

				got, err := io.ReadAll(z)
				if want := script(version, size); err != nil || !bytes.Equal(got, want) {
					t.Errorf("version %s of %d bytes: got %d bytes, %v; want those of the engine", version, size, len(got), err)
				} else if a.body != string(at.door.compressors.assets.Compress(want)) {
					t.Errorf("version %s of %d bytes did not come from the door's assets", version, size)
				}
			}
		}

		// With the memory for held responses used up, a script is compressed as it arrives.
		synctest.Wait()
		if !at.door.compressors.assets.Reserve(gzipped.MaxHeld) {
			t.Error("finished responses still count as held back")
		}
		a := b.get(at, "/app.js", "Accept-Encoding", "gzip", "X-Size", "200000")
		if a.header.Get("Content-Encoding") != "gzip" || a.body == string(at.door.compressors.assets.Compress(script("", 200_000))) {
			t.Errorf("beyond the limit, a script has the headers %v, and was held back or not compressed", a.header)
		}
	})
}

func TestNumberOfConcurrentCompressorsIsLimited(t *testing.T) {
	var c compressors
	for range maxCompressors {
		if c.take(io.Discard) == nil {
			t.Fatal("take = nil below the limit, want a compressor")
		}
	}
	if c.take(io.Discard) != nil || c.lent.Load() != maxCompressors {
		t.Error("take exceeded the limit of compressors")
	}
}

func TestPrivateResponseLosesDirectivesForSharedCaches(t *testing.T) {
	for _, c := range []struct {
		name       string
		from, want http.Header
	}{
		{"nothing said: caches may guess", http.Header{}, http.Header{"Cache-Control": {"private"}}},
		{"public", http.Header{"Cache-Control": {"public, max-age=3600"}}, http.Header{"Cache-Control": {"private, max-age=3600"}}},
		{"for shared caches longer", http.Header{"Cache-Control": {"max-age=60", "S-MaxAge=3600, Public"}}, http.Header{"Cache-Control": {"private, max-age=60"}}},
		{"private in part", http.Header{"Cache-Control": {`private="x-a, x-b", max-age=1`}}, http.Header{"Cache-Control": {"private, max-age=1"}}},
		{"with commas in quotes", http.Header{"Cache-Control": {`x="a\", public", ,no-cache="b,c" ,Public`}}, http.Header{"Cache-Control": {`private, x="a\", public", no-cache="b,c"`}}},
		{"to be asked about again", http.Header{"Cache-Control": {"no-cache"}}, http.Header{"Cache-Control": {"private, no-cache"}}},
		{"kept by nobody", http.Header{"Cache-Control": {"no-store"}}, http.Header{"Cache-Control": {"no-store"}}},
		{"for some caches alone", http.Header{"Cache-Control": {"no-store"}, "Cdn-Cache-Control": {"max-age=60"}, "Surrogate-Control": {"max-age=60"}, "X-Accel-Expires": {"60"}}, http.Header{"Cache-Control": {"no-store"}}},
	} {
		keepFromSharedCaches(c.from)
		if diff := cmp.Diff(c.want, c.from); diff != "" {
			t.Errorf("%s (-want +got):\n%s", c.name, diff)
		}
	}
}

func TestResponseWithSessionCookieIsPrivate(t *testing.T) {
	bubble(t, 2, func(s *testCluster) {
		for _, nd := range s.nodes {
			nd.engine.on(func(w http.ResponseWriter, _ *http.Request) { w.Header().Set("Cache-Control", "public, max-age=3600") })
		}
		b := s.browser()
		defer b.closeConnections()
		for i, want := range []string{"private, max-age=3600", "public, max-age=3600", "public, max-age=3600"} {
			a := b.get(s.nodes[i%2], "/logo.png")
			if got := a.header.Get("Cache-Control"); got != want || (a.header["Set-Cookie"] != nil) != (i == 0) {
				t.Errorf("request %d: Cache-Control %q with cookies %q, want %q and a cookie only at first",
					i, got, a.header["Set-Cookie"], want)
			}
		}
	})
}

func TestMakingResponsePrivateAllocatesNothing(t *testing.T) {
	testtier.SkipUnderRace(t, "the race detector allocates memory")
	settings := DefaultSettings()
	settings.Grants = grants("all * anyone")
	for says, want := range map[string]string{
		"Cache-Control: public, max-age=60, s-maxage=3600\r\nX-Accel-Expires: 60\r\n": "\r\nCache-Control: private, max-age=60\r\n",
		"cache-control: no-cache, no-store\r\n":                                       "\r\nCache-Control: no-cache, no-store\r\n",
	} {
		p := newPairWithEngine(t, newBareEngineWith(t, says), func(c *Config) { c.Settings = func() *Settings { return settings } })
		for at, where := range []string{"remote", "local"} {
			v := p.visitor(t, at)
			if n := v.allocations(); n > 0 {
				t.Errorf("%s, %q: %v allocations for a request, want none", where, says, n)
			}
			if got := v.visit(); !bytes.Contains(got, []byte(want)) || bytes.Contains(got, []byte("Accel")) {
				t.Errorf("%s: the response is %q, want %q and no X-Accel-Expires", where, got, want)
			}
		}
	}
}
