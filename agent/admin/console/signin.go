package console

import (
	"errors"
	"net/http"
	"net/url"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/ushercluster/usher/agent/api"
)

// signInPage is shown to users without a valid sign-in cookie.
type signInPage struct {
	*view
	To       string // the page to open after signing in
	Provider string // the provider for single sign-on, which the API serves at /console/sign-in
	Problem  string
}

// Return returns the query string that carries the requested page through single sign-on, or "" if there is none.
func (p *signInPage) Return() string {
	if p.To == "" {
		return ""
	}
	return "?" + url.Values{"to": {p.To}}.Encode()
}

func (c *console) serveSignIn(w http.ResponseWriter, r *http.Request) {
	v := c.begin(w, r)
	v.showSignIn(w, http.StatusOK, v.Query("to"), "")
}

func (v *request) showSignIn(w http.ResponseWriter, status int, to, problem string) {
	offer, _ := v.api.SignInOffer(v.ctx()) // on error, the page still offers sign-in with a token
	v.write(w, status, "sign-in", &signInPage{&v.view, to, offer.Provider, problem})
}

// maxKeptForm is the size limit, in bytes, of a form whose sender is not signed in.
const maxKeptForm = 256 << 10

// keptFormPage holds a form that was submitted after the sign-in had expired.
type keptFormPage struct {
	*view
	Action string
	Form   url.Values // nil if it could not be kept
}

// keepForm returns a submitted form to a browser whose sign-in has expired, so that the user can submit it again. The user signs in
// from another tab, because single sign-on navigates away from this site. Cross-site forms never get here; see New.
func (v *request) keepForm(w http.ResponseWriter) {
	v.r.Body = http.MaxBytesReader(w, v.r.Body, maxKeptForm)
	form, err := readForm(w, v.r)
	// Do not keep a form with an uploaded file, because a hidden field would alter the file's bytes.
	intact := err == nil && (v.r.MultipartForm == nil || len(v.r.MultipartForm.File) == 0)
	for _, values := range form {
		intact = intact && utf8.ValidString(strings.Join(values, " "))
	}
	if !intact {
		form = nil
	}
	v.write(w, http.StatusForbidden, "kept-form", &keptFormPage{&v.view, v.r.URL.EscapedPath(), v.withoutSecrets(form)})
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

func signOutEverywhereDialog(v *request) (*dialog, error) {
	q := &dialog{
		Title: v.T("Sign out all browsers?"),
		Text: []string{v.T("All browsers that signed in with the token %s will be signed out, including this one. "+
			"The token remains valid.", v.Name())},
		Command: command("usher", "token", "sign-out", v.Me.ID), Do: v.T("Sign out everywhere"), CancelLabel: v.T("Stay signed in"),
		Back: root,
	}
	if v.Me.Kind == "user" {
		q.Text = []string{v.T("%s will be signed out of the console and all applications in every browser. Unsaved work will be lost.",
			v.Name())}
		q.Command = command("usher", "user", "sign-out", v.Me.Name)
	}
	return q, nil
}

func signOutEverywhere(v *request, _ url.Values) (*pageModel, error) {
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
	return redirectTo(at("enter")), v.api.SignOut(v.ctx())
}

// Name returns the caller's display name.
func (v *view) Name() string {
	if v.Me.Name != "" {
		return v.Me.Name
	}
	return v.Me.ID
}

// linkPage shows the identity that a sign-in link grants. The user must press a button to sign in, so that a program that merely
// fetches the link does not use it up.
type linkPage struct {
	*view
	Who api.Whoami
}

func (c *console) serveLink(w http.ResponseWriter, r *http.Request) {
	v := c.begin(w, r)
	who, err := v.api.SignInLinkOwner(v.ctx(), r.PathValue("code"))
	if err != nil {
		v.showSignIn(w, http.StatusNotFound, "", sentence(err.Error()))
		return
	}
	v.write(w, http.StatusOK, "link", &linkPage{&v.view, who})
}

func (c *console) useLink(w http.ResponseWriter, r *http.Request) {
	v := c.begin(w, r)
	if _, err := v.api.UseSignInLink(v.ctx(), r.PathValue("code")); err != nil {
		v.showSignIn(w, http.StatusNotFound, "", sentence(err.Error()))
		return
	}
	http.Redirect(w, r, root, http.StatusSeeOther)
}

// terminalDialog asks the user to authorize a terminal. usher login prints a URL for this form that contains the hash of its secret,
// the machine's name and its start time.
func terminalDialog(v *request) (*dialog, error) {
	if v.Me.Kind != "user" {
		return nil, &api.Problem{
			Status: http.StatusForbidden, Code: api.CodeDenied, Detail: v.T("You cannot authorize a terminal while signed in with a token"),
			Next: v.T("Sign out, then sign in with your company account."),
		}
	}
	login := v.r.FormValue("login")
	about := strings.SplitN(login, ",", 3)
	if len(about) != 3 {
		return nil, &api.Problem{
			Status: http.StatusBadRequest, Code: api.CodeInvalid, Detail: v.T("This URL is incomplete"),
			Next: v.T("Copy the entire URL that usher login prints."),
		}
	}
	started, _ := time.Parse(time.RFC3339, about[2]) // an invalid time is left out of the text
	return &dialog{
		Title: v.T("Authorize the terminal on %s to act as you for 8 hours?", about[1]),
		Text: []string{v.T("The request was made at %s. Authorize it only if you just ran usher login on that machine yourself.",
			v.When(started))},
		Fields: []field{{Name: "login", Kind: "hidden", Value: login}}, Do: v.T("Authorize"), Danger: true, Back: root,
	}, nil
}

func grantTerminal(v *request, form url.Values) (*pageModel, error) {
	hash, _, _ := strings.Cut(form.Get("login"), ",")
	grant, err := v.api.GrantTerminal(v.ctx(), hash)
	return v.secret(v.T("Authorization code"), v.T("Copy this code and paste it at the usher login prompt."), root, grant.Text), err
}
