package door

import (
	"bytes"
	"net/http"
	"slices"

	"github.com/ushercluster/usher/agent/door/internal/hostname"
	"github.com/ushercluster/usher/agent/door/page"
)

// AssertionSettings name the headers in which the door sends the user's identity to engines. The door removes these headers from
// incoming requests, in any spelling (see foldName). So neither a client nor a proxy can name a different user to the engine than
// to the door. The zero value sends nothing.
type AssertionSettings struct {
	names  []string // canonical
	folded []string // names, normalized by foldName

	groups     []string // the groups that are disclosed to engines, sorted
	value      func(user []byte, groups string) []byte
	lasting    bool
	publicKeys func() (kind string, text []byte)
}

// Assert returns settings that make the door set the named headers for every identified user. value returns the header value, or
// nothing to omit the headers. It is called for each request (but see Lasting), must be safe for concurrent use, and must not
// allocate for a user it has seen before. publicKeys returns the keys, if any, that the door serves under its own path.
func Assert(names []string, value func(user []byte, groups string) []byte, publicKeys func() (kind string, text []byte)) AssertionSettings {
	s := AssertionSettings{value: value, publicKeys: publicKeys}
	for _, name := range names {
		s.names = append(s.names, http.CanonicalHeaderKey(name))
		s.folded = append(s.folded, string(foldName(nil, []byte(name))))
	}
	return s
}

// WithGroups makes the door pass the value function those of groups that the user belongs to, each followed by a newline. groups
// must be sorted and normalized by grant.Group.
func (s AssertionSettings) WithGroups(groups []string) AssertionSettings {
	s.groups = groups
	return s
}

// Lasting declares that the value depends only on the user and the groups. The door then computes it once per sign-in cookie
// instead of once per request.
func (s AssertionSettings) Lasting() AssertionSettings {
	s.lasting = true
	return s
}

// groupsOf returns the user's groups in the format that WithGroups describes.
func (s *AssertionSettings) groupsOf(in func(group string) bool) string {
	var b []byte
	for _, g := range s.groups {
		if len(b)+len(g) < maxAssertedGroups && in(g) {
			b = append(append(b, g...), '\n')
		}
	}
	return string(b)
}

// maxAssertedGroups keeps the header below the usual server limit of 8 KiB, even as a signed token.
const maxAssertedGroups = 2 << 10

// assertsIn reports whether the door's identity headers overwrite or supersede the named header.
func (s *Settings) assertsIn(name []byte) bool {
	if len(s.Assertion.names) == 0 {
		return false
	}
	return s.User.proxied && sameName(name, s.User.folded) ||
		slices.ContainsFunc(s.Assertion.folded, func(folded string) bool { return sameName(name, folded) })
}

// assertion returns the value of the identity headers. It is empty for anonymous users.
func (r *request) assertion() []byte {
	if len(r.set.Assertion.names) == 0 || len(r.user) == 0 {
		return nil
	}
	switch k := r.signedIn; {
	case k == nil:
		return r.set.Assertion.value(r.user, r.groups)
	case r.set.Assertion.lasting:
		return k.asserted
	default:
		return r.set.Assertion.value(r.user, k.groups)
	}
}

// appendAssertion appends the identity headers on the fast path.
func (r *request) appendAssertion(dst []byte) []byte {
	if value := r.assertion(); len(value) > 0 {
		for _, name := range r.set.Assertion.names {
			dst = append(append(append(append(dst, name...), ": "...), value...), '\r', '\n')
		}
	}
	return dst
}

// assert sets the identity headers on the slow path.
func (r *request) assert(h http.Header) {
	if value := r.assertion(); len(value) > 0 {
		for _, name := range r.set.Assertion.names {
			h[name] = []string{string(value)}
		}
	}
}

// sendPublicKeys serves the public keys with which engines verify the identity headers.
func (x *exchange) sendPublicKeys() {
	if x.r.Method != http.MethodGet && x.r.Method != http.MethodHead {
		x.refuse(page.MethodNotAllowed)
		return
	}
	// The door's own pages are outside of all prefixes, so the host's address also serves the applications at its paths.
	candidates := []*Settings{x.set}
	if all := x.set.applications; all != nil && !x.req.asksForKeysAtPrefix() {
		host := hostname.Normalize(string(x.req.client.host))
		for _, p := range all.paths {
			if hostname.Matches(p.host, host) {
				candidates = append(candidates, p.set)
			}
		}
	}
	for _, s := range candidates {
		if s.Assertion.publicKeys == nil {
			continue
		}
		if kind, text := s.Assertion.publicKeys(); len(text) > 0 {
			x.reply.send(http.StatusOK, kind, text)
			return
		}
	}
	x.refuse(page.NotFound)
}

// asksForKeysAtPrefix reports whether the request is for the keys of an application at a path, such as /grafana/usher/keys. It must
// be called while Path still has the prefix.
func (r *request) asksForKeysAtPrefix() bool {
	if r.set.applications == nil || r.set.Assertion.publicKeys == nil || !bytes.HasSuffix(r.Path, []byte(keysWord)) {
		return false
	}
	p := r.set.applications.pathAt(r.client.host, r.Path)
	return p != nil && string(r.Path[len(p.path)-1:]) == r.set.OwnPath+keysWord
}
