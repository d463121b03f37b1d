package door

import (
	"fmt"
	"net/http"

	"github.com/ushercluster/usher/agent/auth/grant"
	"github.com/ushercluster/usher/agent/door/page"
	"github.com/ushercluster/usher/agent/door/signin"
)

// If an application has grants, the entry door authorizes every request, on both the fast and the slow path. The owner trusts that
// decision; see readAgent.

const codeNotGranted = "not_granted"

// judge checks the request against the application's grants and records any denial in r.
func (d *Door) judge(r *request) {
	if !r.readAsked() {
		r.refused = page.AmbiguousURL
		return
	}
	known := len(r.user) > 0
	switch {
	case r.may != nil: // already set from the sign-in cookie
	case known:
		r.may = r.conn.holder(r.set.Grants, r.user)
	case r.refused != nil: // the user may still be identified later
		return
	default:
		r.may = r.set.Grants.Nobody()
	}
	a := r.may.Judge(&r.asked)
	if a.Document != nil && len(r.asked.Documents) > 1 {
		r.document = r.documentKey(a.Document) // report the document that was denied
	}
	switch {
	case a.By != "":
	case !known && r.set.SignIn != nil:
		r.refused = page.SignInRequired
	case r.refused != nil: // recheck with the provider first, which may return new groups
		r.denied = r.notGranted(a)
	default:
		r.refused = r.notGranted(a)
	}
}

// holder returns the grants of a user identified by a header or token. Such users have no groups. The connection caches the last
// result.
func (c *clientConn) holder(set *grant.Set, user []byte) *grant.Holder {
	c = c.memory()
	c.mu.Lock()
	defer c.mu.Unlock()
	if h := c.granted; h == nil || h.Of() != set || h.User() != string(user) {
		c.granted = set.Holder(string(user), nil)
	}
	return c.granted
}

// notGranted returns an error page that names the user, the denied resource and what to do next.
func (r *request) notGranted(a grant.Answer) *page.Problem {
	what := "this application"
	switch {
	case a.Document != nil:
		what = fmt.Sprintf("the document “%.128s”", a.Document)
	case a.Path:
		what = "this address"
	}
	who := "You are not signed in"
	if len(r.user) > 0 {
		who = "You are signed in as " + string(r.user)
	}
	var links []page.Link
	if r.set.SignIn != nil {
		links = []page.Link{{Text: "Sign out and use another account", To: r.set.OwnPath + signin.SignOutPath}}
	}
	return &page.Problem{
		Status: http.StatusForbidden, Code: codeNotGranted, Heading: "Access denied", Links: links,
		Title: who + " and do not have access to " + what + ".\nContact your administrator to request access.",
	}
}

// logDenied logs which user was denied access to what.
func (x *exchange) logDenied() {
	e := x.d.log.Info().Str(fieldLogUser, x.user).Bytes(fieldLogClient, x.req.client.addr.Text).Str("path", unescapedPath(x.req.Path))
	if len(x.req.asked.Documents) > 0 {
		names := make([]string, len(x.req.asked.Documents))
		for i, name := range x.req.asked.Documents {
			names[i] = string(name)
		}
		e = e.Strs("documents", names)
	}
	e.Msg("no grant allows this request: run usher route explain to see what is missing")
}

// renamesPath reports whether some frameworks use this header instead of the path in the request line.
func renamesPath(name []byte) bool {
	return sameName(name, "x-original-url") || sameName(name, "x-rewrite-url")
}
