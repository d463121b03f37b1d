package door

import (
	"bytes"
	"net/http"
	"sync"

	"github.com/ushercluster/usher/agent/auth/grant"
	"github.com/ushercluster/usher/agent/wire/upstream"
)

// admission is a WebSocket or an event stream of a user who is at this door. It ends when grants, the need to sign in or a sign-out
// would keep it out.
type admission struct {
	engine   string // its name
	unsigned bool   // its user is not signed in, and did not have to be
	user     string
	pass     *passMark // nil: the user has none
	granted  *granted  // nil: there were no grants
	end      func()    // does not block
}

// granted is who has asked the grants of an application for what.
type granted struct {
	application string
	may         *grant.Holder
	asked       grant.Request
}

// admit notes what the request was let in for.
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

// holds judges it by the present settings.
func (a *admission) holds(set *Settings) bool {
	g, now := a.granted, set.OfEngine(a.engine) // which may have changed hands
	if g != nil {
		now = set.named(g.application)
	}
	switch {
	case now == nil:
		return false
	case now.Grants == nil:
		return !a.unsigned || !now.needsSignIn()
	case g == nil: // the first grant: nobody has noted what it is for. It comes again if it may
		return false
	case g.may.Of() == now.Grants:
		return true
	}
	g.may = g.may.Under(now.Grants)
	return g.may.Judge(&g.asked).By != ""
}

// needsSignIn reports whether nobody comes in without. Grants may let in anyone.
func (s *Settings) needsSignIn() bool { return s.SignIn != nil && !s.SignIn.Open && s.Grants == nil }

// admissions are those that are open for the users of this door. The zero value is empty.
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

// remove has returned before anybody calls end, or after. It takes nil, too.
func (l *admissions) remove(a *admission) {
	if a == nil {
		return
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.open, a)
}

// review ends those that do not hold any more.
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

// named are the settings of an application; nil when there is none of that name.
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

// isStream reports whether an answer to a user is an event stream.
func isStream(method []byte, h http.Header) bool {
	return len(h["Content-Type"]) == 1 && upstream.EventStream(method, []byte(h["Content-Type"][0]))
}

// all are the settings of all applications.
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

// endOpen ends the WebSockets and event streams of the sessions that isOver chooses. The sessions stay.
func (d *Door) endOpen(isOver func(*row) bool) {
	var over []SessionID
	var open []socket
	d.owner.table.each(func(r *row) {
		if r.inFlight > 0 && isOver(r) {
			over, open = append(over, r.id), append(open, r.sockets...)
		}
	})
	closeSockets(open, closeServiceRestart)
	d.endStreams(over)
}
