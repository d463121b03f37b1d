package console

import (
	"maps"
	"net/http"
	"net/http/httptest"
	"net/url"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/net/html"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/fsm/peer"
)

// plainBrowser crawls the console without JavaScript. It visits each URL once, ignoring search and sort parameters.
type plainBrowser struct {
	t     *testing.T
	pages http.Handler
	all   *http.ServeMux // maps a URL to its page or change
	been  map[string]bool
	found map[string]bool // the pages and changes that the browser has reached
	next  []queuedRequest
}

type queuedRequest struct{ method, address, form, from string }

// TestEveryPageAndFormWorksWithoutJavaScript follows every link from the home page and submits every form with its default values.
// That must reach every page and every change.
func TestEveryPageAndFormWorksWithoutJavaScript(t *testing.T) {
	testtier.Cluster(t, "takes more than a second")
	found, want := map[string]bool{}, slices.Concat(slices.Collect(maps.Keys(pages())), slices.Collect(maps.Keys(changes())))
	for _, cluster := range []fakeAPI{testCluster(), pausedCluster()} {
		b := &plainBrowser{t: t, all: http.NewServeMux(), been: map[string]bool{}, found: found}
		b.pages = New(Config{Now: func() time.Time { return now }, API: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if _, known := cluster[r.Method+" "+r.URL.Path]; !known && r.Method != http.MethodGet {
				w.Header().Set("Content-Type", "application/json")
				_, _ = w.Write([]byte("{}"))
				return
			}
			cluster.ServeHTTP(w, r)
		})})
		for _, address := range want {
			b.all.HandleFunc(root+address, func(http.ResponseWriter, *http.Request) {})
		}
		b.next = []queuedRequest{
			{http.MethodGet, root, "", "the browser"},
			{http.MethodGet, root + "?login=hash,laptop,2027-03-16T08:40:00Z", "", "usher login"},
		}
		for len(b.next) > 0 {
			v := b.next[0]
			b.next = b.next[1:]
			b.visit(v)
		}
	}
	slices.Sort(want)
	for _, address := range want {
		if !found[root+address] {
			t.Errorf("no link or form leads to %s, want every page reachable", address)
		}
	}
}

// pausedCluster returns a cluster with paused tasks, drained nodes and engines, and an active test alarm.
func pausedCluster() fakeAPI {
	f := testCluster()
	s := f["GET /v1/status"].(api.Status)
	s.Alarms = append(s.Alarms, api.Warning{ID: "schedule_paused", Code: api.WarnSchedulePaused, Text: "all tasks are paused"},
		api.Warning{ID: "test", Code: api.WarnTest, Text: "this is a test"})
	n := f["GET /v1/nodes/bi1"].(api.Node)
	n.Engines[0].State = peer.StateDraining
	return f.with(fakeAPI{
		"GET /v1/status": s, "GET /v1/warnings": api.List[api.Warning]{Items: s.Alarms},
		"GET /v1/engines/" + string(n.Engines[0].ID): n.Engines[0],
		"GET /v1/documents":                          api.List[api.Document]{Items: []api.Document{{Key: "apps:shop", Title: "shop"}}},
		"GET /v1/secrets":                            api.List[api.Secret]{Items: []api.Secret{{Name: "unused", At: ago(time.Hour)}}},
	})
}

func (b *plainBrowser) visit(v queuedRequest) {
	at, err := url.Parse(v.address)
	if err != nil {
		b.t.Errorf("%s links to %s, want a valid URL: %v", v.from, v.address, err)
		return
	}
	key := v.method + " " + at.EscapedPath() + " " + strings.Join(slices.Sorted(maps.Keys(at.Query())), " ")
	// Skip sign-in, which package admin serves. Also skip "tasks/", a link that appears only because the fake API's response for a
	// run names no task.
	if b.been[key] || !strings.HasPrefix(at.Path, root) || at.Path == root+"sign-in" || at.Path == root+"tasks/" {
		return
	}
	b.been[key] = true
	r := httptest.NewRequestWithContext(b.t.Context(), v.method, v.address, strings.NewReader(v.form))
	r.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	_, pattern := b.all.Handler(r)
	b.found[pattern] = true
	w := httptest.NewRecorder()
	b.pages.ServeHTTP(w, r)
	said := w.Body.String()
	if w.Code == http.StatusMethodNotAllowed || strings.Contains(said, "There is no page at this address") {
		b.t.Errorf("%s leads to %s %s with status %d, want an existing page", v.from, v.method, v.address, w.Code)
	}
	if to := w.Header().Get("Location"); to != "" {
		b.next = append(b.next, queuedRequest{http.MethodGet, to, "", v.address})
	}
	if !strings.HasPrefix(w.Header().Get("Content-Type"), "text/html") {
		return
	}
	page, err := html.Parse(strings.NewReader(said))
	testkit.OK(b.t, err)
	b.read(page, v.address, at, nil)
}

// read collects the links and forms under n. form is the form that encloses n, if any.
func (b *plainBrowser) read(n *html.Node, page string, at *url.URL, form *html.Node) {
	switch n.Data {
	case "a":
		if href := attribute(n, "href"); !strings.HasPrefix(href, "#") {
			b.next = append(b.next, queuedRequest{http.MethodGet, resolve(at, href), "", page})
		}
	case "form":
		form = n
		b.send(n, page, at)
	case "button":
		// The style sheet hides Copy buttons if scripts are disabled.
		if form == nil && !has(n, "hidden") && !has(n, "disabled") && !has(n, "popovertarget") && attribute(n, "data-do") != "copy" {
			b.t.Errorf("%s has the button %v outside a form, want it to work without JavaScript", page, n.Attr)
		}
	}
	for c := range n.ChildNodes() {
		b.read(c, page, at, form)
	}
}

// untouched returns the values that a browser submits for an unedited form, and the number of buttons.
func untouched(form *html.Node) (values url.Values, buttons int) {
	values = url.Values{}
	for n := range form.Descendants() {
		name, value := attribute(n, "name"), attribute(n, "value")
		if value == "" && has(n, "required") {
			value = "x"
		}
		switch {
		case n.Data == "button" && attribute(n, "type") != "button":
			buttons++
		case n.Data == "select":
			for o := range n.Descendants() {
				if o.Data == "option" && (has(o, "selected") || !values.Has(name)) {
					values.Set(name, attribute(o, "value"))
				}
			}
		case n.Data == "textarea" && n.FirstChild != nil:
			value = strings.ReplaceAll(n.FirstChild.Data, "\n", "\r\n")
			fallthrough
		case n.Data == "textarea", n.Data == "input" && (attribute(n, "type") != "checkbox" || has(n, "checked")):
			values.Set(name, value)
		}
	}
	return values, buttons
}

// send submits a form without editing it.
func (b *plainBrowser) send(form *html.Node, page string, at *url.URL) {
	values, buttons := untouched(form)
	to := resolve(at, attribute(form, "action"))
	if !strings.EqualFold(attribute(form, "method"), http.MethodPost) {
		b.next = append(b.next, queuedRequest{http.MethodGet, strings.Split(to, "?")[0] + "?" + values.Encode(), "", page})
		return
	}
	if buttons == 0 {
		b.t.Errorf("%s: the form for %s has no submit button, want one", page, to)
	}
	b.next = append(b.next, queuedRequest{http.MethodPost, to, values.Encode(), page})
}

func resolve(at *url.URL, href string) string {
	to, err := at.Parse(href)
	if err != nil {
		return href
	}
	return to.RequestURI()
}

func attribute(n *html.Node, name string) string {
	for _, a := range n.Attr {
		if a.Key == name {
			return a.Val
		}
	}
	return ""
}

func has(n *html.Node, name string) bool {
	return slices.ContainsFunc(n.Attr, func(a html.Attribute) bool { return a.Key == name })
}
