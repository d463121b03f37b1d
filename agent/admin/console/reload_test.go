package console

import (
	"net/http"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/scripts/browser"
)

// TestPollsHaveAddressesOfTheirOwn checks the cause of slow reloads: Chromium makes a request wait for up to 20 seconds while
// another one for the same address is open.
func TestPollsHaveAddressesOfTheirOwn(t *testing.T) {
	testtier.E2E(t, "needs Chromium")
	c := &changing{}
	pages := New(Config{API: testCluster(), Now: func() time.Time { return now }})
	var seen sync.Map
	var shared atomic.Bool
	polls := make(chan struct{}, 100)
	c.answer(nil, func(w http.ResponseWriter, r *http.Request) {
		_, again := seen.LoadOrStore(r.URL.RequestURI(), true)
		if r.Header.Get(partsHeader) != "" {
			shared.CompareAndSwap(false, again)
			polls <- struct{}{}
		}
		pages.ServeHTTP(w, r)
	})
	url := c.start(t)
	b := browser.Start(t)
	p := b.Open("about:blank")
	for _, address := range []string{"nodes", "nodes?search=bi"} {
		p.Visit(url + address)
		<-polls
		began := time.Now()
		p.Eval("window.before = true; location.reload()")
		p.Until("!window.before && document.querySelector('main[data-live]')")
		t.Logf("%s was reloaded in %s", address, time.Since(began))
		<-polls
	}
	if shared.Load() {
		t.Error("a poll used the address of a page or of another poll")
	}
}

func TestPollIsAnsweredLikeItsPage(t *testing.T) {
	pages := New(Config{API: testCluster(), Now: func() time.Time { return now }})
	has := http.Header{partsHeader: {"head=0"}}
	for page, poll := range map[string]string{"/console/nodes": "?poll=0.123", "/console/sessions?search=a": "&poll=1e-7"} {
		if getPage(t, pages, page+poll, has).Body.String() != getPage(t, pages, page, has).Body.String() {
			t.Errorf("%s: the poll's parameter changes the page", page)
		}
	}
}
