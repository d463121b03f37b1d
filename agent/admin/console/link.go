package console

import (
	"net/http"

	"github.com/ushercluster/usher/agent/api"
)

// linkPage shows the identity that a sign-in link grants. The user must press a button to sign in, so that a program that merely
// fetches the link does not use it up.
type linkPage struct {
	*request
	Who api.Whoami
}

func (c *console) serveLink(w http.ResponseWriter, r *http.Request) {
	v := c.begin(w, r)
	who, err := v.api.SignInLinkOwner(v.ctx(), r.PathValue("code"))
	if err != nil {
		v.showSignIn(w, http.StatusNotFound, "", sentence(err.Error()))
		return
	}
	v.write(w, http.StatusOK, "link", &linkPage{v, who})
}

func (c *console) useLink(w http.ResponseWriter, r *http.Request) {
	v := c.begin(w, r)
	if _, err := v.api.UseSignInLink(v.ctx(), r.PathValue("code")); err != nil {
		v.showSignIn(w, http.StatusNotFound, "", sentence(err.Error()))
		return
	}
	http.Redirect(w, r, root, http.StatusSeeOther)
}
