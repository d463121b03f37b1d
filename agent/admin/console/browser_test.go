package console

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/scripts/kit/browser"
)

// liveConsole is a console whose cluster changes while browsers have it open.
type liveConsole struct {
	mu      sync.Mutex
	api     fakeAPI
	instead http.HandlerFunc // if set, handles requests instead of the console
	polls   int              // number of polls received
	posts   []string
}

// setCluster changes the cluster.
func (c *liveConsole) setCluster(f fakeAPI) { c.answer(f, nil) }

func (c *liveConsole) answer(f fakeAPI, instead http.HandlerFunc) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.api, c.instead = f, instead
}

func (c *liveConsole) pollCount() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.polls
}

func (c *liveConsole) start(t *testing.T) string {
	pages := New(Config{Now: func() time.Time { return now }, API: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		c.mu.Lock()
		f := c.api
		c.mu.Unlock()
		f.ServeHTTP(w, r)
	})})
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		c.mu.Lock()
		h := c.instead
		if r.Header.Get(partsHeader) != "" {
			c.polls++
		}
		if r.Method == http.MethodPost {
			c.posts = append(c.posts, r.URL.Path)
		}
		c.mu.Unlock()
		if h == nil {
			h = pages.ServeHTTP
		}
		w.Header().Set("Cache-Control", "no-store") // as the API's server does
		h(w, r)
	}))
	t.Cleanup(func() {
		s.CloseClientConnections()
		s.Close()
	})
	return s.URL + "/console/"
}

func TestScriptUpdatesPagesWithoutLosingUserInput(t *testing.T) {
	testtier.E2E(t, "needs Chromium")
	c := &liveConsole{api: testCluster()}
	url := c.start(t)
	b := browser.Start(t)
	p := b.Open("about:blank")
	settings := func(etag, value string) fakeAPI {
		f := testCluster()
		s := f["GET /v1/settings"].(api.List[api.Setting])
		s.Items[0].Etag, s.Items[0].Value = etag, value
		return f
	}
	signedOut := testCluster().with(fakeAPI{"GET /v1/whoami": &api.Problem{Status: http.StatusUnauthorized, Code: api.CodeUnauthenticated}})
	steps := []struct {
		name string
		do   func(*testing.T)
	}{
		{"parts are replaced and restored", func(t *testing.T) {
			p.Visit(url)
			c.setCluster(noQuorum())
			p.Until("document.querySelector('main > [data-part=no-majority]') && !document.querySelector('[data-part=home]')")
			before := c.pollCount()
			p.Eval("new Promise(done => setTimeout(done, 1000))")
			if n := c.pollCount() - before; n > 3 {
				t.Errorf("the page polled %d times in a second, want at most 3", n)
			}
			c.setCluster(testCluster())
			p.Until("[...document.querySelectorAll('main > [data-part]')].map(e => e.dataset.part).join() === 'head,home-todo,day,home'")
		}},
		{"a search is followed until all nodes have answered", func(*testing.T) {
			c.setCluster(asking())
			p.Visit(url + "audit/access")
			p.Until("document.querySelector('main[data-live]') && !document.querySelector('tbody tr')")
			c.setCluster(testCluster())
			p.Until("document.querySelector('tbody tr') && !document.querySelector('main[data-live]')")
		}},
		{"times follow the browser to another zone", func(*testing.T) {
			for _, zone := range []string{"Asia/Tokyo", "Europe/London", "UTC"} {
				p.Do("Emulation.setTimezoneOverride", map[string]any{"timezoneId": zone}, nil)
				p.Visit(url)
				p.Until("document.documentElement?.dataset.zone === '" + zone + "'")
			}
		}},
		{"duplicate rows keep the focus", func(t *testing.T) { // a moving session is briefly on both engines
			twice := func(requests uint64) fakeAPI {
				f := testCluster()
				l := f["GET /v1/sessions"].(api.List[api.Session])
				l.Items[0].Requests = requests
				l.Items = append(l.Items[:1:1], l.Items...)
				f["GET /v1/sessions"] = l
				return f
			}
			c.setCluster(twice(1))
			p.Visit(url + "sessions")
			p.Eval("window.was = document.querySelector('tbody a'); was.focus()")
			for _, n := range []uint64{7771, 7772} {
				c.setCluster(twice(n))
				p.Until(fmt.Sprintf("document.querySelector('main').textContent.includes('7,%d')", n-7000))
			}
			if p.Eval("document.activeElement === was") != "true" {
				t.Error("the update moved the focus, want it on the same link")
			}
		}},
		{"an edited form keeps its value and etag", func(t *testing.T) {
			c.setCluster(settings("12", "45m"))
			p.Visit(url + "settings?open=session.idle_timeout")
			p.Eval("document.getElementById('val').select()")
			p.Write("20m")
			p.Eval("document.activeElement.blur()")
			c.setCluster(settings("13", "50m"))
			p.Until("document.querySelector('tr.open').textContent.includes('50m')")
			if got := p.Eval("document.getElementById('val').value + document.querySelector('[name=etag]').value"); got != `"20m12"` {
				t.Errorf("the form's value and etag are %s, want 20m and 12, or saving would undo another user's change", got)
			}
			c.setCluster(testCluster())
		}},
		{"a double click opens one dialog and submits it once", func(t *testing.T) {
			p.Visit(url + "nodes/bi1")
			p.Eval("for (let i = 0; i < 2; i++) document.querySelector('main a[data-ask]').click()")
			p.Until("document.querySelector('dialog')")
			p.Eval("new Promise(done => setTimeout(done, 300))")
			if n := p.Eval("document.querySelectorAll('dialog').length"); n != "1" {
				t.Errorf("%s dialogs are open, want 1", n)
			}
			c.setCluster(testCluster().with(fakeAPI{"POST /v1/nodes/bi1/drain": api.Node{}}))
			p.Eval("for (let i = 0; i < 2; i++) document.querySelector('dialog button.main').click()")
			p.Until("document.querySelector('.said')")
			c.mu.Lock()
			defer c.mu.Unlock()
			if len(c.posts) != 1 {
				t.Errorf("the form was posted to %q, want one request", c.posts)
			}
		}},
		{"the back button does not reopen a dialog", func(t *testing.T) {
			p.Eval("setTimeout(() => history.back(), 0)")
			p.Until("!document.querySelector('.said') && document.querySelector('main a[data-ask]')")
			p.Eval("new Promise(done => setTimeout(done, 300))")
			if p.Eval("document.querySelector('dialog')") != "null" {
				t.Error("the submitted dialog is open after going back, want it closed")
			}
		}},
		{"an expired sign-in keeps the input", func(t *testing.T) {
			c.setCluster(testCluster())
			p.Visit(url + "nodes/bi1")
			p.Eval("document.querySelector('main a[data-ask]').click()")
			p.Until("document.activeElement.closest('dialog')")
			p.Write("updates")
			c.setCluster(signedOut)
			p.Until("document.querySelector('.live').textContent === 'Signed out'")
			c.setCluster(testCluster()) // signed in again, in another tab
			p.Until("document.querySelector('.live').textContent === 'Live from bi1'")
			if got := p.Eval("document.querySelector('dialog input').value"); got != `"updates"` {
				t.Errorf("the dialog's input is %s, want \"updates\"", got)
			}
			p.Press("Escape")
			c.setCluster(signedOut)
			p.Until("location.search === '?to=%2Fconsole%2Fnodes%2Fbi1'")
			c.setCluster(testCluster())
		}},
		{"a lost connection is shown and recovers", func(t *testing.T) {
			p.Visit(url + "nodes")
			c.answer(testCluster(), func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) })
			p.Until("document.querySelector('.live').textContent === 'Connection lost' && document.querySelector('main.old')")
			// While offline, the script must forget the version of one part, because the server responds to a poll at once only if
			// a part differs. Otherwise the page would look offline for liveWait after the connection is back.
			if got := p.Eval("document.querySelector('[data-part=state]').dataset.version"); got != `""` {
				t.Errorf("the offline page's state has version %s, want none", got)
			}
			c.setCluster(testCluster())
			p.Until("document.querySelector('.live').textContent === 'Live from bi1' && !document.querySelector('main.old')")
		}},
		{"a link that drops all packets is noticed within a minute", func(t *testing.T) {
			c.answer(testCluster(), func(w http.ResponseWriter, r *http.Request) {
				if r.Header.Get(partsHeader) != "" {
					<-r.Context().Done()
					return
				}
				New(Config{Now: func() time.Time { return now }, API: testCluster()}).ServeHTTP(w, r)
			})
			p.Visit(url + "nodes")

			// Check the limit first, because without one the wait below would only end with the browser's deadline.
			if got := p.Eval(fmt.Sprintf("poll.timeout > %d && poll.timeout < 60000", liveWait.Milliseconds())); got != "true" {
				t.Fatalf("a poll's timeout is %s ms, want more than %s and less than a minute", p.Eval("poll.timeout"), liveWait)
			}
			p.Until("document.querySelector('.live').textContent === 'Connection lost'")
			c.setCluster(testCluster())
			p.Until("document.querySelector('.live').textContent === 'Live from bi1'")
		}},
		{"a proxy's own page causes no busy loop", func(t *testing.T) {
			before := c.pollCount()
			c.answer(testCluster(), func(w http.ResponseWriter, _ *http.Request) {
				w.Header().Set("Content-Type", "text/html")
				fmt.Fprint(w, "<!doctype html><title>Who are you?</title>")
			})
			p.Until("document.querySelector('.live').textContent === 'Connection lost'")
			p.Eval("new Promise(done => setTimeout(done, 1000))")
			if n := c.pollCount() - before; n > 3 {
				t.Errorf("the page polled %d times in a second, want at most 3", n)
			}
			c.setCluster(testCluster())
		}},
		{"an update keeps the chart's cursor", func(t *testing.T) {
			p.Visit(url)
			p.Eval("document.querySelector('.day').focus()")
			p.Press("ArrowLeft")
			at := p.Eval("document.querySelector('.when').textContent")
			f := testCluster()
			day := f["GET /v1/figures"].(api.Figures)
			day.Sessions[len(day.Sessions)-1] = 4321
			c.setCluster(f)
			p.Until("document.querySelector('.lane').dataset.values.endsWith(' 4321')")
			if got := p.Eval("document.querySelector('.when').textContent"); got != at || at == `"now"` {
				t.Errorf("the cursor is at %s after the update, want it still at %s, in the past", got, at)
			}
		}},
		{"new alarms are announced", func(t *testing.T) {
			f := testCluster()
			s := f["GET /v1/status"].(api.Status)
			s.Alarms = append(s.Alarms, api.Warning{
				ID: "new", Code: api.WarnNotice, Severity: api.SeverityWarning, Text: "the disk is full",
			})
			f["GET /v1/status"] = s
			c.setCluster(f)
			p.Until("document.getElementById('heard').textContent === 'The disk is full.'")
			c.setCluster(testCluster())
		}},
		{"a task's output is followed", func(t *testing.T) {
			output := func(lines int) fakeAPI {
				f := testCluster()
				for key := range f {
					if strings.HasPrefix(key, "GET /v1/occurrences/") && strings.HasSuffix(key, "/output") {
						f[key] = api.Output{Attempt: 2, Node: ref("bi3"), Text: strings.Repeat("reading\n", lines) + "the end"}
					}
				}
				return f
			}
			c.setCluster(output(100))
			p.Visit(url + "tasks/orders-daily")
			c.setCluster(output(200))
			p.Until("document.querySelector('.out').textContent.length > 1600")
			if p.Eval("Math.abs(document.querySelector('.out').scrollTop) < 8") != "true" {
				t.Error("the output is scrolled away from its last line, want that line visible")
			}
			c.setCluster(testCluster())
		}},
		{"the server renders the chosen theme", func(t *testing.T) {
			p.Eval("document.querySelector('[data-do=theme]').click()")
			got := p.Eval("fetch(location).then(a => a.text()).then(t => t.includes('<html lang=\"en\" data-theme=\"light\"'))")
			if got != "true" {
				t.Error("the served page lacks data-theme=light, want the chosen theme")
			}
		}},
		{"copying over http from another machine", func(t *testing.T) {
			q := b.Open(strings.Replace(url, "127.0.0.1", "far.example", 1) + "nodes/bi1/drain")
			q.Eval("document.querySelector('[data-do=copy]').click()")
			got := q.Eval("isSecureContext + ' ' + getSelection() + ' ' + document.querySelector('[data-do=copy]').textContent")
			if !strings.HasPrefix(got, `"false usher node drain bi1`) || !strings.HasSuffix(got, `Copied"`) {
				t.Errorf("after Copy the context, selection and label are %s, want false, the command and Copied", got)
			}
		}},
		{"the slash key focuses the search", func(t *testing.T) {
			p.Visit(url + "nodes")
			p.Press("/")
			if got := p.Eval("document.activeElement.id"); got != `"find"` {
				t.Errorf("the focus is on %s, want \"find\"", got)
			}
		}},
	}
	for _, s := range steps {
		t.Run(s.name, func(t *testing.T) {
			b.T = t
			s.do(t)
			for _, wrong := range p.Violations() {
				t.Errorf("the browser reports %s, want no violation of the content security policy", wrong)
			}
		})
	}
}

// TestEveryPageIsAccessible checks every page in the table views, and one dialog, in Chromium at wide and narrow sizes and in both
// themes.
func TestEveryPageIsAccessible(t *testing.T) {
	testtier.E2E(t, "needs Chromium")
	c := &liveConsole{api: testCluster()}
	url := c.start(t)
	b := browser.Start(t)
	p := b.Open(url + "nodes/bi2")
	p.Click(`a[data-ask][href$="/drain"]`, 1)
	p.Until("document.querySelector('dialog[open]')")
	if faults := p.Faults(); faults != "" {
		t.Errorf("the dialog has accessibility faults, want none: %s", faults)
	}
	files := New(Config{API: testCluster()})
	for i, v := range views {
		page := visitPage(t, v.api(), v.method, v.address, v.form).Body.String()
		if !strings.Contains(page, "console.css") {
			continue // a redirect or a download
		}
		c.answer(nil, func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Query().Has("view") {
				_, _ = w.Write([]byte(strings.Replace(page, " data-live>", ">", 1))) // disable live updates
				return
			}
			files.ServeHTTP(w, r)
		})
		p.Visit(url + "?view=" + strconv.Itoa(i))
		if faults := p.Faults(); faults != "" {
			t.Errorf("the page %s has accessibility faults, want none: %s", v.name, faults)
		}
	}
}

// TestEachPollUsesAUniqueURL checks the cause of slow reloads: Chromium makes a request wait for up to 20 seconds while
// another one for the same address is open.
func TestEachPollUsesAUniqueURL(t *testing.T) {
	testtier.E2E(t, "needs Chromium")
	c := &liveConsole{}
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
		t.Error("a poll used the URL of a page or of another poll, want a unique one")
	}
}

func TestPollParameterDoesNotChangeThePage(t *testing.T) {
	pages := New(Config{API: testCluster(), Now: func() time.Time { return now }})
	has := http.Header{partsHeader: {"head=0"}}
	for page, poll := range map[string]string{"/console/nodes": "?poll=0.123", "/console/sessions?search=a": "&poll=1e-7"} {
		if getPage(t, pages, page+poll, has).Body.String() != getPage(t, pages, page, has).Body.String() {
			t.Errorf("GET %s differs with the poll parameter, want the same page", page)
		}
	}
}
