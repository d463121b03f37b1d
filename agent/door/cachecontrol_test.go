package door

import (
	"bytes"
	"net/http"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/base/testtier"
)

func TestKeepFromSharedCaches(t *testing.T) {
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

// TestCachesGetNoSession checks that a response that sets a session cookie is private, and that a publicly cacheable one sets none.
func TestCachesGetNoSession(t *testing.T) {
	bubble(t, 2, func(s *site) {
		for _, nd := range s.nodes {
			nd.engine.on(func(w http.ResponseWriter, _ *http.Request) { w.Header().Set("Cache-Control", "public, max-age=3600") })
		}
		b := s.browser()
		defer b.leaveConnections()
		for i, want := range []string{"private, max-age=3600", "public, max-age=3600", "public, max-age=3600"} {
			a := b.get(s.nodes[i%2], "/logo.png")
			if got := a.header.Get("Cache-Control"); got != want || (a.header["Set-Cookie"] != nil) != (i == 0) {
				t.Errorf("request %d: Cache-Control %q with cookies %q", i, got, a.header["Set-Cookie"])
			}
		}
	})
}

// TestPrivateAnswersAllocateNothing checks that making an engine's Cache-Control header private does not allocate.
func TestPrivateAnswersAllocateNothing(t *testing.T) {
	testtier.SkipUnderRace(t, "the race detector allocates memory")
	settings := DefaultSettings()
	settings.Grants = grants("all * anyone")
	for says, want := range map[string]string{
		"Cache-Control: public, max-age=60, s-maxage=3600\r\nX-Accel-Expires: 60\r\n": "\r\nCache-Control: private, max-age=60\r\n",
		"cache-control: no-cache, no-store\r\n":                                       "\r\nCache-Control: no-cache, no-store\r\n",
	} {
		p := newPairBeside(t, newBareEngineWith(t, says), func(c *Config) { c.Settings = func() *Settings { return settings } })
		for at, where := range []string{"remote", "local"} {
			v := p.visitor(t, at)
			if n := v.allocations(); n > 0 {
				t.Errorf("%s, %q: %v allocations for a request", where, says, n)
			}
			if got := v.visit(); !bytes.Contains(got, []byte(want)) || bytes.Contains(got, []byte("Accel")) {
				t.Errorf("%s: %q", where, got)
			}
		}
	}
}
