package devtools_test

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/scripts/kit/browser"
)

func TestUntilWaitsForNextPageDuringNavigation(t *testing.T) {
	testtier.E2E(t, "needs Chromium")
	asked, release := make(chan struct{}, 1), make(chan struct{})
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch r.URL.Path {
		case "/nothing":
			w.WriteHeader(http.StatusNoContent)
		case "/slow":
			fmt.Fprint(w, "<!doctype html><script defer src=/slow.js></script>")
		case "/slow.js":
			asked <- struct{}{}
			select {
			case <-release:
			case <-r.Context().Done():
			}
		default:
			fmt.Fprint(w, "<!doctype html><a href=/link>a</a><a href=/tab target=_blank>b</a><form method=post action=/form></form><iframe></iframe>")
		}
	}))
	t.Cleanup(s.Close)
	b := browser.Start(t)
	p, err := b.Browser.Open()
	testkit.OK(t, err)

	for _, tt := range []struct{ does, want string }{
		{"document.links[0].click()", `"/link"`},
		{"document.forms[0].submit()", `"/form"`},
		{"location.assign('#part')", `"/"`},
		{"location.assign('/nothing')", `"/"`},
		{"frames[0].location.assign('/inner')", `"/"`},
		{"document.links[1].click()", `"/"`},
	} {
		testkit.OK(t, p.Go(s.URL))
		testkit.OK(t, p.Until(time.Minute, "location.pathname === '/'"))
		// The condition itself starts the navigation, so it is sure to run in the page that is being left.
		navigate := "location.pathname === '/' && !window.done && " + tt.does
		testkit.OK(t, p.Until(time.Minute, "("+navigate+", window.done = true, sessionStorage.met = location.pathname)"))
		if got, err := p.Eval("sessionStorage.met"); err != nil || got != tt.want {
			t.Errorf("after %s, Until returned on the page %s (%v), want %s", tt.does, got, err, tt.want)
		}
	}

	testkit.OK(t, p.Go(s.URL+"/slow"))
	<-asked
	if p.Until(100*time.Millisecond, "true") == nil {
		t.Error("Until succeeded on a page whose script is still loading, want a timeout")
	}
	close(release)
	testkit.OK(t, p.Until(time.Minute, "true"))
}
