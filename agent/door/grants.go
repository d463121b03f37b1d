package door

import (
	"fmt"
	"net/http"
	"slices"

	"github.com/ushercluster/usher/agent/auth/grant"
)

// Where an application has grants, the door at which users arrive judges each request, whatever way it takes then. The agent
// beside the engine believes that door: see readAgent.

const codeNotGranted = "not_granted"

// judge finds out whether the user may have what the request asks for.
func (d *Door) judge(r *request) {
	if !r.readAsked() {
		r.refused = problemTwoWays
		return
	}
	known := len(r.user) > 0
	switch {
	case r.may != nil: // by a pass
	case known:
		r.may = r.conn.holder(r.set.Grants, r.user)
	case r.refused != nil: // who it is may be known in a moment
		return
	default:
		r.may = r.set.Grants.Nobody()
	}
	a := r.may.Judge(&r.asked)
	if a.Document != nil && len(r.asked.Documents) > 1 {
		r.document = r.documentKey(a.Document) // it is what the refusal is about
	}
	switch {
	case a.By != "":
	case !known && r.set.SignIn != nil:
		r.refused = problemSignIn
	case r.refused != nil: // the provider is asked first, which may know of other groups
		r.denied = r.notGranted(a)
	default:
		r.refused = r.notGranted(a)
	}
}

// holder is what was granted to a user whom a header or a token names: they have no groups. The connection remembers the last one.
func (c *clientConn) holder(set *grant.Set, user []byte) *grant.Holder {
	c = c.memory()
	c.mu.Lock()
	defer c.mu.Unlock()
	if h := c.granted; h == nil || h.Of() != set || h.User() != string(user) {
		c.granted = set.Holder(string(user), nil)
	}
	return c.granted
}

// notGranted tells users who they are here, what they may not have, and what they can do.
func (r *request) notGranted(a grant.Answer) *problem {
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
	var links []link
	if r.set.SignIn != nil {
		links = []link{{Text: "Sign out, to sign in as somebody else", To: r.set.OwnPath + signOutWord}}
	}
	return &problem{
		Status: http.StatusForbidden, Code: codeNotGranted, heading: "You may not open this", links: links,
		Title: who + ", and may not open " + what + ".\nAsk whoever runs this site to grant it to you.",
	}
}

// logDenied tells operators what was refused to whom.
func (x *exchange) logDenied() {
	e := x.d.log.Info().Str(fieldLogUser, x.user).Bytes(fieldLogClient, x.req.client.addr.text).Str("path", unescapedPath(x.req.Path))
	if len(x.req.asked.Documents) > 0 {
		names := make([]string, len(x.req.asked.Documents))
		for i, name := range x.req.asked.Documents {
			names[i] = string(name)
		}
		e = e.Strs("documents", names)
	}
	e.Msg("no grant lets this user in: usher route explain shows what is missing")
}

// groupsFirst are a user's groups as grants compare them, with those at the front that grants or sign_in.roles name: a pass
// has no room for thousands.
func (s *SignInSettings) groupsFirst(names []string) []string {
	out := make([]string, len(names))
	for i, name := range names {
		out[i] = grant.Group(name)
	}
	slices.SortStableFunc(out, func(a, b string) int {
		switch {
		case s.Groups[a] == s.Groups[b]:
			return 0
		case s.Groups[a]:
			return -1
		}
		return 1
	})
	return slices.Compact(out)
}

// renamesPath reports whether a field names another path than the request line: some frameworks go by it.
func renamesPath(name []byte) bool {
	return sameName(name, "x-original-url") || sameName(name, "x-rewrite-url")
}
