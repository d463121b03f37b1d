package console

import (
	"errors"
	"net/http"
	"net/url"
	"strings"
	"unicode/utf8"

	"github.com/ushercluster/usher/agent/api"
)

// signInPage is for who has no pass yet, or no longer.
type signInPage struct {
	*visit
	To       string // the page to go on with
	Provider string // with which users can sign in here, too: the API has a page for that at /console/sign-in
	Problem  string
}

// Login is what a terminal asks for, where the sign-in is for one.
func (p *signInPage) Login() string {
	to, err := url.Parse(p.To)
	if err != nil || to.Query().Get("login") == "" {
		return ""
	}
	return "?" + url.Values{"login": {to.Query().Get("login")}}.Encode()
}

func (c *console) serveSignIn(w http.ResponseWriter, r *http.Request) {
	v := c.begin(w, r)
	v.showSignIn(w, http.StatusOK, v.Query("to"), "")
}

func (v *visit) showSignIn(w http.ResponseWriter, status int, to, problem string) {
	offer, _ := v.api.SignInOffer(v.ctx()) // without one there is the token
	v.write(w, status, "sign-in", &signInPage{v, to, offer.Provider, problem})
}

// maxKeptForm bounds a form that is read although its sender is not signed in.
const maxKeptForm = 256 << 10

// keptFormPage holds a form that was sent after the sign-in had ended.
type keptFormPage struct {
	*visit
	Action string
	Form   url.Values // nil if it could not be kept
}

// keepForm returns a form to a browser whose sign-in has ended, so that it can be sent again. The user signs in from another
// tab, because a sign-in at a provider leaves this site. Forms of other sites never get here: see New.
func (v *visit) keepForm(w http.ResponseWriter) {
	v.r.Body = http.MaxBytesReader(w, v.r.Body, maxKeptForm)
	form, err := readForm(w, v.r)
	// A hidden field would alter the bytes of a file.
	intact := err == nil && (v.r.MultipartForm == nil || len(v.r.MultipartForm.File) == 0)
	for _, values := range form {
		intact = intact && utf8.ValidString(strings.Join(values, " "))
	}
	if !intact {
		form = nil
	}
	v.write(w, http.StatusForbidden, "kept-form", &keptFormPage{v, v.r.URL.EscapedPath(), form})
}

func (c *console) signIn(w http.ResponseWriter, r *http.Request) {
	v := c.begin(w, r)
	form, err := readForm(w, r)
	if err == nil {
		_, err = v.api.SignIn(v.ctx(), strings.TrimSpace(form.Get("token")))
	}
	if err == nil {
		to := form.Get("to")
		if !strings.HasPrefix(to, root) {
			to = root
		}
		http.Redirect(w, r, to, http.StatusSeeOther)
		return
	}
	p := &api.Problem{Status: http.StatusBadGateway, Detail: err.Error()}
	errors.As(err, &p)
	v.showSignIn(w, p.Status, form.Get("to"), sentence(p.Detail))
}

func (c *console) signOut(w http.ResponseWriter, r *http.Request) {
	v := c.begin(w, r)
	var p *api.Problem
	if err := v.api.SignOut(v.ctx()); err != nil && !(errors.As(err, &p) && p.Code == api.CodeUnauthenticated) {
		v.fail(w, err)
		return
	}
	http.Redirect(w, r, at("enter"), http.StatusSeeOther)
}

func askSignOutEverywhere(v *visit) (*question, error) {
	q := &question{
		Title: v.T("Sign out all browsers?"), Text: []string{v.T("All browsers that signed in with the token %s will be signed out, including this one. The token remains valid.", v.Name())},
		Command: command("usher", "token", "sign-out", v.Me.ID), Do: v.T("Sign out everywhere"), Leave: v.T("Stay signed in"), Back: root,
	}
	if v.Me.Kind == "user" {
		q.Text = []string{v.T("%s will be signed out of the console and all applications in every browser. Unsaved work will be lost.", v.Name())}
		q.Command = command("usher", "user", "sign-out", v.Me.Name)
	}
	return q, nil
}

func signOutEverywhere(v *visit, _ url.Values) (*sheet, error) {
	var err error
	if v.Me.Kind == "user" {
		err = v.api.SignOutUser(v.ctx(), v.Me.Name)
	} else {
		_, err = v.api.SignOutToken(v.ctx(), v.Me.ID)
	}
	if err != nil {
		return nil, err
	}
	v.calls.key = ""
	return goTo(at("enter")), v.api.SignOut(v.ctx())
}

// Name is what the caller is called.
func (v *visit) Name() string {
	if v.Me.Name != "" {
		return v.Me.Name
	}
	return v.Me.ID
}
