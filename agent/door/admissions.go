package door

import (
	"bytes"
	"net/http"
	"sync"

	"github.com/ushercluster/usher/agent/auth/grant"
	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/agent/wire/upstream"
)

// admission records why a user's open WebSocket or event stream was allowed. The door ends the stream if it would now be refused
// because of changed grants, a new sign-in requirement or a sign-out.
type admission struct {
	engine   string // engine name
	unsigned bool   // the user is not signed in and did not have to be
	user     string
	pass     *session.SignIn // nil if the user has no sign-in cookie
	granted  *granted        // nil if the application had no grants
	end      func()          // ends the stream; does not block
}

// granted holds the inputs of a grant check, so that the check can be repeated.
type granted struct {
	application string
	may         *grant.Holder
	asked       grant.Request
}

// admit returns the admission for a request that has become a stream.
func (r *request) admit(engine string, end func()) *admission {
	a := &admission{engine: engine, unsigned: r.signedIn == nil && !r.set.needsSignIn(), end: end}
	if k := r.signedIn; k != nil {
		a.user, a.pass = string(k.name), k.mark
	}
	if r.set.Grants == nil {
		return a
	}
	a.granted = &granted{r.set.Application.Name, r.may, grant.Request{Path: bytes.Clone(r.asked.Path)}}
	for _, name := range r.asked.Documents {
		a.granted.asked.Documents = append(a.granted.asked.Documents, bytes.Clone(name))
	}
	return a
}

// holds reports whether the current settings still allow the stream.
func (a *admission) holds(set *Settings) bool {
	g, now := a.granted, set.OfEngine(a.engine) // the engine may belong to another application by now
	if g != nil {
		now = set.named(g.application)
	}
	switch {
	case now == nil:
		return false
	case now.Grants == nil:
		return !a.unsigned || !now.needsSignIn()
	case g == nil: // The application got its first grant, and what the stream accesses was not recorded. An authorized client reconnects.
		return false
	case g.may.Of() == now.Grants:
		return true
	}
	g.may = g.may.Under(now.Grants)
	return g.may.Judge(&g.asked).By != ""
}

// needsSignIn reports whether all users must sign in. It is false if there are grants, because they may allow anonymous users.
func (s *Settings) needsSignIn() bool { return s.SignIn != nil && !s.SignIn.Open && s.Grants == nil }

// admissions is the set of open streams of this door's users. The zero value is empty.
type admissions struct {
	mu   sync.Mutex
	open map[*admission]struct{}
}

func (l *admissions) add(a *admission) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.open == nil {
		l.open = map[*admission]struct{}{}
	}
	l.open[a] = struct{}{}
}

// remove takes a, which may be nil, out of the set. It never runs concurrently with a.end.
func (l *admissions) remove(a *admission) {
	if a == nil {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.open, a)
}

// review ends the streams that the settings no longer allow.
func (l *admissions) review(set *Settings) {
	l.endIf(func(a *admission) bool { return !a.holds(set) })
}

func (l *admissions) endIf(isOver func(*admission) bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for a := range l.open {
		if isOver(a) {
			a.end()
			delete(l.open, a)
		}
	}
}

// named returns the settings of the named application, or nil if it does not exist.
func (s *Settings) named(application string) *Settings {
	switch {
	case s.applications == nil && application == "":
		return s
	case s.applications == nil:
		return nil
	case application == "":
		return s.applications.rest
	}
	return s.applications.named[application]
}

// isStream reports whether a response is an event stream.
func isStream(method []byte, h http.Header) bool {
	return len(h["Content-Type"]) == 1 && upstream.EventStream(method, []byte(h["Content-Type"][0]))
}

// all returns the settings of every application.
func (s *Settings) all() []*Settings {
	if s.applications == nil {
		return []*Settings{s}
	}
	out := []*Settings{s.applications.rest}
	for _, own := range s.applications.named {
		out = append(out, own)
	}
	return out
}
