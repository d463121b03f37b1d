package console

import (
	"context"
	"maps"
	"net/http"
	"net/http/httptest"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/fsm/peer"
)

// blockingAPI returns an API whose long polls block because the state never changes. It counts the requests for the cluster's status.
func blockingAPI(who api.Whoami, renders *atomic.Int64) fakeAPI {
	f := testCluster()
	status := f["GET /v1/status"]
	return f.with(fakeAPI{
		"GET /v1/whoami": func(r *http.Request) any {
			if d, err := time.ParseDuration(r.URL.Query().Get("wait")); err == nil {
				time.Sleep(d)
			}
			return who
		},
		"GET /v1/status": func(*http.Request) any {
			renders.Add(1)
			return status
		},
	})
}

var partOf = regexp.MustCompile(`data-part="([^"]*)" data-version="([^"]*)"`)

// followFor polls a page for the duration d, as a browser does.
func followFor(t *testing.T, h http.Handler, address string, d time.Duration) {
	ctx, cancel := context.WithTimeout(t.Context(), d)
	defer cancel()
	has := map[string]string{"none": "yet"}
	for ctx.Err() == nil {
		r := httptest.NewRequestWithContext(ctx, http.MethodGet, address, http.NoBody)
		var all []string
		for name, version := range has {
			all = append(all, name+"="+version)
		}
		r.Header.Set(partsHeader, strings.Join(all, " "))
		w := httptest.NewRecorder()
		h.ServeHTTP(w, r)
		if ctx.Err() == nil && w.Code != http.StatusOK {
			t.Errorf("polling %s = %d, want 200", address, w.Code)
			return
		}
		for _, p := range partOf.FindAllStringSubmatch(w.Body.String(), -1) {
			has[p[1]] = p[2]
		}
	}
}

// Browsers that see the same content share one rendering, even after the browser whose request rendered it disconnects.
func TestBrowsersShareOneRenderingOfAPage(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	synctest.Test(t, func(t *testing.T) {
		var renders atomic.Int64
		h := New(Config{API: blockingAPI(api.Whoami{Role: "admin"}, &renders)})
		var all sync.WaitGroup
		for i := range 50 {
			all.Go(func() { followFor(t, h, "/console/nodes", time.Duration(i+10)*time.Second) })
		}
		all.Wait()
		if n := renders.Load(); n < 50 || n > 70 {
			t.Errorf("the page was rendered %d times in 60 seconds, want 50 to 70", n)
		}
	})
}

// A browser that has seen a change never receives a shared snapshot from before that change.
func TestPollNeverReturnsAnOlderPage(t *testing.T) {
	t.Run("a change of the state", func(t *testing.T) { noOlderPage(t, "8") })
	t.Run("another change", func(t *testing.T) { noOlderPage(t, "7") })
}

func noOlderPage(t *testing.T, after string) {
	synctest.Test(t, func(t *testing.T) {
		var renders atomic.Int64
		revision := "7"
		f := blockingAPI(api.Whoami{Role: "admin"}, &renders)
		h := New(Config{API: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			f.ServeHTTP(atRevision{w, revision}, r)
		})})
		followFor(t, h, "/console/nodes", 500*time.Millisecond)
		nodes := f["GET /v1/nodes"].(api.List[api.Node])
		nodes.Items = slices.Clone(nodes.Items)
		nodes.Items[0].State = peer.StateDraining
		f["GET /v1/nodes"], revision = nodes, after

		getsNothingOlder(t, h)
	})
}

// A slow rendering of a page starts for one browser. Then a node's state changes, and a second browser loads the page. When the
// second browser polls, it must not receive the outdated result of the slow rendering.
func TestPollIgnoresRenderingThatBeganEarlier(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := blockingAPI(api.Whoami{Role: "admin"}, new(atomic.Int64))
		before := f["GET /v1/nodes"].(api.List[api.Node])
		after := before
		after.Items = slices.Clone(before.Items)
		after.Items[0].State = peer.StateDraining
		var asked atomic.Bool
		f["GET /v1/nodes"] = func(*http.Request) any {
			if asked.Swap(true) {
				return after
			}
			time.Sleep(300 * time.Millisecond)
			return before
		}
		h := New(Config{API: f})
		var other sync.WaitGroup
		defer other.Wait()
		other.Go(func() { followFor(t, h, "/console/nodes", 500*time.Millisecond) })
		time.Sleep(100 * time.Millisecond)
		getsNothingOlder(t, h)
	})
}

// getsNothingOlder loads a page as a browser does after a change, and checks that polling returns no older content.
func getsNothingOlder(t *testing.T, h http.Handler) {
	t.Helper()
	seen := partOf.FindAllStringSubmatch(getPage(t, h, "/console/nodes?done=1", nil).Body.String(), -1)
	has := make([]string, len(seen))
	for i, p := range seen {
		has[i] = p[1] + "=" + p[2]
	}
	news := getPage(t, h, "/console/nodes", http.Header{partsHeader: {strings.Join(has, " ")}})
	if old := partOf.FindAllString(news.Body.String(), -1); news.Code != http.StatusOK || len(old) > 0 {
		t.Errorf("the poll = %d with the parts %q, want 200 and no older parts", news.Code, old)
	}
}

// atRevision overrides the state revision in a response's header.
type atRevision struct {
	http.ResponseWriter
	revision string
}

// WriteHeader implements http.ResponseWriter.
func (a atRevision) WriteHeader(status int) {
	a.Header().Set(api.HeaderIndex, a.revision)
	a.ResponseWriter.WriteHeader(status)
}

// Write implements http.ResponseWriter.
func (a atRevision) Write(b []byte) (int, error) {
	a.Header().Set(api.HeaderIndex, a.revision)
	return a.ResponseWriter.Write(b)
}

// A caller whose token expires soon does not share pages, because the API warns only that caller.
func TestRenderedPageIsSharedOnlyBetweenCallersWhoSeeTheSameContent(t *testing.T) {
	c := &console{cfg: Config{Now: func() time.Time { return now }}}
	audience := func(me api.Whoami) string {
		v := c.begin(httptest.NewRecorder(), httptest.NewRequestWithContext(t.Context(), http.MethodGet, "/console/nodes", http.NoBody))
		v.Me = me
		if shared := v.shared().Me; shared.ID != "" && !v.hasPrivateView() {
			t.Errorf("the shared page shows the caller %s, want no identity", shared.ID)
		}
		return v.audience()
	}
	ada := audience(api.Whoami{Kind: "token", ID: "ada", Role: "admin", Expires: now.Add(365 * 24 * time.Hour)})
	for name, c := range map[string]struct {
		me     api.Whoami
		shared bool
	}{
		"the same role":          {api.Whoami{Kind: "user", ID: "corp/ben", Role: "admin"}, true},
		"another role":           {api.Whoami{Kind: "token", ID: "eve", Role: "viewer"}, false},
		"a token that ends soon": {api.Whoami{Kind: "token", ID: "eve", Role: "admin", Expires: now.Add(time.Hour)}, false},
		"a part of the cluster":  {api.Whoami{Kind: "token", ID: "eve", Role: "admin", Documents: []string{"sales"}}, false},
	} {
		if got := audience(c.me) == ada; got != c.shared {
			t.Errorf("%s: shares the admin's page is %v, want %v", name, got, c.shared)
		}
	}
}

// A browser whose sign-in expires gets no more updates, even if another browser's request renders the page.
func TestSignedOutBrowserGetsNoSharedUpdates(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var renders atomic.Int64
		f := blockingAPI(api.Whoami{Role: "admin"}, &renders)
		began, who := time.Now(), f["GET /v1/whoami"].(func(*http.Request) any)
		f["GET /v1/whoami"] = func(r *http.Request) any {
			if r.Header.Get("Cookie") == "a=short" && time.Since(began) > 3*time.Second {
				return &api.Problem{Status: http.StatusUnauthorized, Code: api.CodeUnauthenticated}
			}
			return who(r)
		}
		h := New(Config{API: f})
		var all sync.WaitGroup
		all.Go(func() { followFor(t, h, "/console/nodes", 10*time.Second) })
		time.Sleep(time.Second)
		parts := partOf.FindAllStringSubmatch(getPage(t, h, "/console/nodes", nil).Body.String(), -1)
		has := make([]string, len(parts))
		for i, p := range parts {
			has[i] = p[1] + "=" + p[2]
		}
		w := getPage(t, h, "/console/nodes", http.Header{partsHeader: {strings.Join(has, " ")}, "Cookie": {"a=short"}})
		if took := time.Since(began); w.Code != http.StatusUnauthorized || took > 5*time.Second {
			t.Errorf("the poll = %d after %s, want 401 within 5s", w.Code, took)
		}
		all.Wait()
	})
}

func getPage(t *testing.T, h http.Handler, address string, header http.Header) *httptest.ResponseRecorder {
	t.Helper()
	r := httptest.NewRequestWithContext(t.Context(), http.MethodGet, address, http.NoBody)
	maps.Copy(r.Header, header)
	w := httptest.NewRecorder()
	h.ServeHTTP(w, r)
	return w
}

// A cached list is refreshed on time and displayed a second later, and the page is not rendered during the refresh. Between
// refreshes, larger clusters render the page less often.
func TestCachedListIsRefreshedOnTime(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	for _, c := range []struct {
		page           string
		nodes, between int
	}{{"sessions", 3, 8}, {"sessions", 1000, 0}, {"sessions?open=any", 1000, 0}} {
		synctest.Test(t, func(t *testing.T) {
			list := &cachedListAPI{fakeAPI: blockingAPI(api.Whoami{Role: "admin"}, new(atomic.Int64)), nodes: c.nodes, done: time.Now()}
			followFor(t, New(Config{API: list}), "/console/"+c.page, 10*(maxFanOutRefresh+gatheringTakes)+time.Second)
			fresh := slices.DeleteFunc(slices.Clone(list.shown), func(age time.Duration) bool { return age > time.Second })
			if list.renewals != 10 || len(fresh) < 11 || slices.Min(list.shown) < 0 || (len(list.shown)-11)/10 != c.between {
				t.Errorf("%+v: %d refreshes, and lists of the ages %v shown; want 10, each shown within a second",
					c, list.renewals, list.shown)
			}
		})
	}
}

func TestChangeIsShownBeforeCachedListIsRefreshed(t *testing.T) {
	for _, after := range []time.Duration{100 * time.Millisecond, 5 * time.Second, maxFanOutRefresh + 100*time.Millisecond} {
		synctest.Test(t, func(t *testing.T) {
			changes := time.Now().Add(after)
			f := testCluster().with(fakeAPI{"GET /v1/whoami": func(r *http.Request) any {
				if d, err := time.ParseDuration(r.URL.Query().Get("wait")); err == nil {
					if r.URL.Query().Get("index") == "7" {
						d = min(d, time.Until(changes))
					}
					time.Sleep(d)
				}
				return api.Whoami{Role: "admin"}
			}})
			list := &cachedListAPI{fakeAPI: f, nodes: 1000, done: time.Now(), changes: changes}
			followFor(t, New(Config{API: list}), "/console/sessions", after+time.Second)
			if list.rendered.Before(changes) {
				t.Errorf("a change after %v was not rendered, want it within a second", after)
			}
		})
	}
}

const gatheringTakes = 600 * time.Millisecond

// cachedListAPI is the API of a cluster in which collecting the sessions is slow. It supports one browser.
type cachedListAPI struct {
	fakeAPI
	nodes   int
	changes time.Time // when the state changes; zero means never

	done      time.Time // when the list's refresh finished or will finish
	renewals  int
	rendered  time.Time       // when the page was last rendered
	rendering bool            // whether the page is being rendered
	shown     []time.Duration // the age of the list at each rendering
}

// ServeHTTP implements http.Handler.
func (k *cachedListAPI) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	f := k.fakeAPI
	switch r.URL.Path {
	case "/v1/status":
		status := testCluster()["GET /v1/status"].(api.Status)
		status.Counts.Nodes = k.nodes
		f, k.rendered, k.rendering = fakeAPI{"GET /v1/status": status}, time.Now(), true
	case "/v1/sessions":
		if time.Since(k.done) >= maxFanOutRefresh {
			k.done = time.Now().Add(gatheringTakes)
			k.renewals++
		}
		if age := time.Since(k.done); age >= 0 {
			w.Header().Set(api.HeaderKept, (maxFanOutRefresh - age).String())
		}
		if k.rendering {
			k.shown, k.rendering = append(k.shown, time.Since(k.done)), false
		}
	}
	answer := httptest.NewRecorder()
	f.ServeHTTP(answer, r)
	maps.Copy(w.Header(), answer.Header())
	if w.Header().Set(api.HeaderIndex, "7"); !k.changes.IsZero() && !time.Now().Before(k.changes) {
		w.Header().Set(api.HeaderIndex, "8")
	}
	w.WriteHeader(answer.Code)
	_, _ = answer.Body.WriteTo(w)
}
