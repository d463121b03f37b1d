package door

import (
	"slices"

	"github.com/ushercluster/usher/agent/base/locale"
	"github.com/ushercluster/usher/agent/door/page"
	"github.com/ushercluster/usher/agent/placement"
)

// signedInQuery makes the sign-in page confirm an existing sign-in instead of beginning a new one.
const signedInQuery = "done"

// startPath returns where users go after a sign-in for which they named no page. That is the host's start page, unless no engine
// serves it, for example because all engines belong to applications at other hosts.
func (x *exchange) startPath() string {
	if x.dir == nil || slices.ContainsFunc(x.dir.Engines, func(c placement.Candidate) bool { return x.set.has(c.Engine) }) {
		return "/"
	}
	return x.set.OwnPath + signInWord + "?" + signedInQuery
}

// confirmSignIn shows who is signed in, if the request asks for that and has a sign-in cookie. It reports whether it has responded.
func (x *exchange) confirmSignIn() bool {
	k, _ := x.d.passOf(x.req) // without a valid cookie the user signs in again
	if k == nil || string(x.req.Query) != signedInQuery {
		return false
	}
	t := locale.InLanguageOf(x.r, x.d.wall())
	p := &page.Page{Language: t.Language, Heading: t.T("You are signed in"), Text: t.T("You are signed in as %s.", k.pass.Name)}
	if x.set.Portal != nil {
		p.Links = append(p.Links, page.Link{Text: t.T("Continue"), To: x.set.OwnPath})
	}
	p.Links = append(p.Links, page.Link{Text: t.T("Sign out"), To: x.set.OwnPath + signOutWord})
	x.reply.show(p)
	return true
}
