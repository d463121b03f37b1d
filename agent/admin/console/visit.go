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

// visit is one request of a browser: who asks, and what all pages show. Templates call its methods. It belongs to one
// goroutine.
type visit struct {
	locale.Locale
	console *console
	r       *http.Request
	calls   *calls
	api     *api.Client

	Me      api.Whoami
	Cluster api.Status    // empty for who may see only a part of the cluster
	Alarms  []api.Warning // that nobody has acknowledged; likewise

	Live   bool               // the page follows the cluster
	nodes  map[peer.ID]string // names, once somebody needs them
	tokens map[string]string  // likewise, by ID
}

// begin makes the visit of a request before it is known who asks.
func (c *console) begin(w http.ResponseWriter, r *http.Request) *visit {
	v := &visit{Locale: locale.InLanguageOf(r, c.cfg.Now()), console: c, r: r}
	v.calls = &calls{api: c.cfg.API, browser: r, cookies: func(line string) { w.Header().Add("Set-Cookie", line) }}
	v.api, _ = api.NewClient(api.ClientConfig{Address: "http://localhost", Transport: v.calls, UserAgent: r.UserAgent()}) // the address is valid
	return v
}

// enter finds out who asks, and how the cluster is.
func (c *console) enter(w http.ResponseWriter, r *http.Request) (*visit, error) {
	v := c.begin(w, r)
	if err := v.recognize(); err != nil {
		return v, err
	}
	return v, v.look()
}

func (v *visit) recognize(opts ...api.Option) (err error) {
	v.Me, err = v.api.Whoami(v.ctx(), opts...)
	return err
}

// look reads how the cluster is. A majority confirms that, if there is one, and with it all that is read afterwards.
func (v *visit) look() error {
	if v.Partial() {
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

func (v *visit) ctx() context.Context { return v.r.Context() }

// Partial reports whether the caller may see only a part of the cluster.
func (v *visit) Partial() bool { return len(v.Me.Documents)+len(v.Me.Tags)+len(v.Me.Tasks) > 0 }

// NoQuorum reports that nothing can be changed, as far as is known.
func (v *visit) NoQuorum() bool { return !v.Partial() && !v.Cluster.Quorum }

// May reports whether the caller's role includes another one; all include "".
func (v *visit) May(role string) bool {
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

// Query is a parameter of the page's address.
func (v *visit) Query(name string) string { return v.r.URL.Query().Get(name) }

// With is the page's address with another value for a parameter; "" leaves it out.
func (v *visit) With(name, value string) string {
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

// fail answers a request that came to nothing.
func (v *visit) fail(w http.ResponseWriter, err error) {
	var p *api.Problem
	if !errors.As(err, &p) {
		p = &api.Problem{Status: http.StatusBadGateway, Detail: err.Error()}
	}
	if p.Code == api.CodeUnauthenticated {
		address := at("enter")
		if v.r.URL.RequestURI() != root { // a form's address shows it again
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
	s := &sheet{Code: p.Status, Title: title, Lead: sentence(p.Detail), Parts: []string{"problem"}, Data: &problemPage{v, p}}
	if v.Me.ID == "" {
		v.write(w, p.Status, "bare", &frame{visit: v, sheet: s})
		return
	}
	v.show(w, s)
}

type problemPage struct {
	*visit
	Problem *api.Problem
}

// Sentence is for templates.
func (v *visit) Sentence(text string) string { return sentence(text) }

// AsOf is when a majority last confirmed what is shown.
func (v *visit) AsOf() time.Time { return v.Now.Add(-v.Cluster.Age.D()) }

// Theme is the one that somebody has chosen in this browser; "": the system's.
func (v *visit) Theme() string {
	if k, err := v.r.Cookie("usher_theme"); err == nil && (k.Value == "light" || k.Value == "dark") {
		return k.Value
	}
	return ""
}

// Style and Script are the addresses of the two files.
func (v *visit) Style() string  { return v.console.style }
func (v *visit) Script() string { return v.console.script }

// sentence makes one of what the API says: its texts begin in lower case and have no full stop. Commands stay as they are, and
// so do names of settings.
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

// capital begins a text with a capital letter.
func capital(text string) string {
	first, size := utf8.DecodeRuneInString(text)
	if size == 0 {
		return ""
	}
	return string(unicode.ToUpper(first)) + text[size:]
}

// serveNothing answers for addresses without a page.
func (c *console) serveNothing(w http.ResponseWriter, r *http.Request) {
	c.begin(w, r).fail(w, &api.Problem{Status: http.StatusNotFound, Code: api.CodeNotFound, Detail: "there is no page at this address"})
}
