package door

import (
	"net/http"
	"strings"

	"github.com/ushercluster/usher/agent/auth/grant"
	"github.com/ushercluster/usher/agent/door/balancer"
	"github.com/ushercluster/usher/agent/door/page"
	"github.com/ushercluster/usher/agent/wire/http1"
)

// Decision is what a door does with a request before it looks for an engine.
type Decision struct {
	grant.Answer
	Access  grant.Request // what the request has asked for; empty without grants
	Refused *page.Problem // nil if the user is admitted

	Ambiguous bool // the address is accepted only because its spelling cannot matter
}

// Decide authorizes a hypothetical request in the same way as a real one. target is the encoded path and query as engines see them.
// document, unless it is "", is named in another way, such as by a header. user and in are as for grant.Set.Holder.
func (s *Settings) Decide(target, document, user string, in func(group string) bool) Decision {
	r := s.requestFor(target)
	r.user = []byte(user)
	addDocument := func() bool { return r.addDocument([]byte(document)) }
	switch {
	case user == "" && s.needsSignIn():
		return Decision{Refused: page.SignInRequired}
	case user == "" && s.User.Required:
		return Decision{Refused: s.User.refuseAnonymous()}
	case s.Grants == nil:
		return Decision{}
	case len(s.Session.Documents) > 0 && !addDocument() && !r.readLoosely(nil, addDocument): // Without patterns, no request names a document.
		return Decision{Refused: page.AmbiguousURL}
	}
	r.grants = s.Grants.Holder(user, in)
	answer := r.authorize(nil)
	return Decision{Answer: answer, Access: r.access, Refused: r.refused, Ambiguous: r.ambiguous}
}

// Reading is how a door interprets an address.
type Reading struct {
	Application string        // "" is the default one
	Target      string        // the encoded path and query as engines see them
	Access      grant.Request // what grants are checked against
}

// Read interprets a hypothetical GET in the same way as a real one. s holds the settings of all applications. For document, see Decide.
// It returns false if the door responds itself, or finds the address ambiguous.
func (s *Settings) Read(host, target, document string) (Reading, bool) {
	r := s.requestFor(target)
	r.Method = []byte(http.MethodGet)
	r.client.host = []byte(host)
	r.chooseApplication()
	if new(Door).targetOf(r) != toEngine {
		return Reading{}, false
	}

	if !r.addDocument([]byte(document)) || !r.readAccess() {
		return Reading{}, false
	}
	target = strings.TrimSuffix(string(r.Path)+"?"+string(r.Query), "?")
	return Reading{Application: r.set.Application.Name, Target: target, Access: r.access}, true
}

// asRead returns a hypothetical request with the document and the user that the door would find in it.
func (s *Settings) asRead(r balancer.FilterRequest) balancer.FilterRequest {
	if r.Document == "" || len(s.Session.Documents) == 0 {
		read := s.requestFor(r.Path)
		read.readDocument()
		r.Document = string(read.document)
	}
	if s.SignIn == nil && s.User.none() && s.User.service == nil {
		r.User = ""
	}
	return r
}

// requestFor returns a request without headers or a connection for a target that an operator has typed.
func (s *Settings) requestFor(target string) *request {
	path, query, _ := strings.Cut("/"+strings.TrimPrefix(target, "/"), "?")
	if !wellEscaped([]byte(path)) {
		path = strings.ReplaceAll(path, "%", "%25")
	}
	return &request{Request: &http1.Request{Path: []byte(path), Query: []byte(query)}, set: s}
}
