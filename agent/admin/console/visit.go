package console

import (
	"context"
	"errors"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/locale"
	"github.com/ushercluster/usher/fsm/peer"
)

// request holds the state of one browser request: the caller, and the data that every page shows. Templates call its methods. It is
// not safe for concurrent use.
type request struct {
	locale.Locale
	console *console
	r       *http.Request
	calls   *apiTransport
	api     *api.Client

	Me      api.Whoami
	Cluster api.Status    // empty for callers with a scoped token
	Alarms  []api.Warning // neither acknowledged nor silenced; empty for callers with a scoped token

	Live   bool               // whether the page updates live
	nodes  map[peer.ID]string // cache of node names
	tokens map[string]string  // cache of token names, by ID
}

// begin creates the state for a request without authenticating the caller.
func (c *console) begin(w http.ResponseWriter, r *http.Request) *request {
	v := &request{Locale: locale.InLanguageOf(r, c.cfg.Now()), console: c, r: r}
	v.calls = &apiTransport{api: c.cfg.API, browser: r, cookies: func(line string) { w.Header().Add("Set-Cookie", line) }}
	v.api, _ = api.NewClient(api.ClientConfig{Address: "http://localhost", Transport: v.calls, UserAgent: r.UserAgent()}) // the address is valid
	return v
}

// enter authenticates the caller and loads the cluster's status.
func (c *console) enter(w http.ResponseWriter, r *http.Request) (*request, error) {
	v := c.begin(w, r)
	if err := v.authenticate(); err != nil {
		return v, err
	}
	return v, v.loadStatus()
}

func (v *request) authenticate(opts ...api.Option) (err error) {
	v.Me, err = v.api.Whoami(v.ctx(), opts...)
	return err
}

// loadStatus fetches the cluster's status. If there is a quorum, this read is confirmed by it, so later reads need no confirmation.
func (v *request) loadStatus() error {
	if v.Scoped() {
		return nil
	}
	v.calls.confirmed, v.Now = false, v.console.cfg.Now()
	var err error
	if v.Cluster, err = v.api.Status(v.ctx()); err != nil {
		return err
	}
	v.calls.confirmed, v.Now = true, v.console.cfg.Now()
	v.Alarms = slices.DeleteFunc(slices.Clone(v.Cluster.Alarms), func(w api.Warning) bool { return w.Acknowledged != nil || w.Silenced != nil })
	slices.SortStableFunc(v.Alarms, func(a, b api.Warning) int { return b2i(isBad(b)) - b2i(isBad(a)) })
	return nil
}

func (v *request) ctx() context.Context { return v.r.Context() }

// Scoped reports whether the caller has a scoped token and can therefore see only part of the cluster.
func (v *request) Scoped() bool { return len(v.Me.Documents)+len(v.Me.Tags)+len(v.Me.Tasks) > 0 }

// NoQuorum reports whether the cluster is known to have no quorum, which makes it read-only.
func (v *request) NoQuorum() bool { return !v.Scoped() && !v.Cluster.Quorum }

// May reports whether the caller has the permissions of role. An empty role requires no permissions.
func (v *request) May(role string) bool {
	switch has := v.Me.Role; {
	case role == "" || role == has || has == "admin":
		return true
	case role == "viewer":
		return has != ""
	case role == "runner":
		return has == "operator" || has == "scheduler"
	}
	return false
}

// Query returns a query parameter of the page's URL.
func (v *request) Query(name string) string { return v.r.URL.Query().Get(name) }

// With returns the page's URL with one query parameter replaced. An empty value removes the parameter.
func (v *request) With(name, value string) string {
	q := v.r.URL.Query()
	q.Del("done")
	if q.Set(name, value); value == "" {
		q.Del(name)
	}
	if len(q) == 0 {
		return v.r.URL.EscapedPath()
	}
	return v.r.URL.EscapedPath() + "?" + q.Encode()
}

// fail responds with an error page, or redirects to the sign-in page if the caller is not authenticated.
func (v *request) fail(w http.ResponseWriter, err error) {
	var p *api.Problem
	if !errors.As(err, &p) {
		p = &api.Problem{Status: http.StatusBadGateway, Detail: err.Error()}
	}
	if p.Code == api.CodeUnauthenticated {
		address := at("enter")
		if v.r.URL.RequestURI() != root { // return to this page or form after signing in
			address += "?" + url.Values{"to": {v.r.URL.RequestURI()}}.Encode()
		}
		http.Redirect(w, v.r, address, http.StatusSeeOther)
		return
	}
	title := v.T("This page is unavailable")
	switch p.Code {
	case api.CodeNotFound, api.CodeRemoved:
		title = v.T("Not found")
	case api.CodeDenied:
		title = v.T("Access denied")
	case api.CodeNoQuorum:
		title = v.T("The cluster has no quorum")
	}
	s := &pageModel{Code: p.Status, Title: title, Lead: sentence(p.Detail), Parts: []string{"problem"}, Data: &problemPage{v, p}}
	if v.Me.ID == "" {
		v.write(w, p.Status, "bare", &frame{request: v, pageModel: s})
		return
	}
	v.show(w, s)
}

type problemPage struct {
	*request
	Problem *api.Problem
}

// Sentence makes the sentence function available to templates.
func (v *request) Sentence(text string) string { return sentence(text) }

// AsOf returns the time at which a quorum last confirmed the displayed state.
func (v *request) AsOf() time.Time { return v.Now.Add(-v.Cluster.Age.D()) }

// Theme returns the theme selected in this browser, or "" for the system's theme.
func (v *request) Theme() string {
	if k, err := v.r.Cookie("usher_theme"); err == nil && (k.Value == "light" || k.Value == "dark") {
		return k.Value
	}
	return ""
}

// Style and Script return the URLs of the style sheet and the script.
func (v *request) Style() string  { return v.console.style }
func (v *request) Script() string { return v.console.script }

// sentence turns an API message into a sentence by capitalizing it and adding a period. It leaves commands unchanged and does not
// capitalize setting names.
func sentence(text string) string {
	if strings.HasPrefix(text, "usher ") {
		return text
	}
	if word, _, _ := strings.Cut(text, " "); !strings.Contains(strings.TrimRight(word, "."), ".") {
		text = capital(text)
	}
	if text == "" || strings.HasSuffix(text, ".") {
		return text
	}
	return text + "."
}

// capital capitalizes the first letter of text.
func capital(text string) string {
	first, size := utf8.DecodeRuneInString(text)
	if size == 0 {
		return ""
	}
	return string(unicode.ToUpper(first)) + text[size:]
}

// serveNotFound responds with the "Not found" page.
func (c *console) serveNotFound(w http.ResponseWriter, r *http.Request) {
	c.begin(w, r).fail(w, &api.Problem{Status: http.StatusNotFound, Code: api.CodeNotFound, Detail: "there is no page at this address"})
}
