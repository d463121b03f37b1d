package door

import (
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/base/testtier"
)

// ntlmEngine is an engine that authenticates connections in three steps, like NTLM (MS-NTHT 2.1): negotiation, challenge and response.
// All later requests on the connection belong to that user, without any header.
type ntlmEngine struct {
	mu    sync.Mutex
	conns map[string]login // the login of each connection, by its remote address
	count int              // number of logins
}

type login struct{ challenge, user string }

// ServeHTTP responds with the name of the connection's user.
func (l *ntlmEngine) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	l.mu.Lock()
	defer l.mu.Unlock()
	is := l.conns[r.RemoteAddr]
	step, rest, _ := strings.Cut(strings.TrimPrefix(r.Header.Get("Authorization"), "NTLM "), ":")
	switch {
	case step == "offer":
		l.count++
		is = login{challenge: fmt.Sprintf("challenge-%d", l.count)}
		l.conns[r.RemoteAddr] = is
		w.Header().Set("WWW-Authenticate", "NTLM "+is.challenge)
		w.WriteHeader(http.StatusUnauthorized)
	case step == "answer":
		challenge, user, _ := strings.Cut(rest, ":")
		if is.challenge == "" || challenge != is.challenge {
			w.WriteHeader(http.StatusForbidden)
			return
		}
		l.conns[r.RemoteAddr] = login{user: user}
		_, _ = io.WriteString(w, user)
	case is.user == "" && r.URL.Path != "/open":
		w.Header().Set("WWW-Authenticate", "NTLM")
		w.WriteHeader(http.StatusUnauthorized)
	default:
		_, _ = io.WriteString(w, is.user)
	}
}

// ntlmUser is a user with one connection to a door.
type ntlmUser struct {
	*browser
	t    *testing.T
	door *node
	name string
	rng  *rand.Rand
}

// ask sends a request and checks that it was served as the caller or anonymously.
func (v *ntlmUser) ask(path string, fields ...string) answer {
	a, err := v.do(v.door, http.MethodGet, path, "", fields...)
	if err != nil {
		v.t.Errorf("request of %s: %v", v.name, err)
		return a
	}
	if a.status == http.StatusOK && a.body != v.name && a.body != "" {
		v.t.Errorf("%s was served as %q", v.name, a.body)
	}
	return a
}

func (v *ntlmUser) pause() { time.Sleep(time.Duration(v.rng.IntN(2000)) * time.Millisecond) }

// logIn performs the three steps. It returns false if the caller abandons the login.
func (v *ntlmUser) logIn() bool {
	if a := v.ask("/"); a.status != http.StatusUnauthorized {
		v.t.Errorf("%s was let in without a login: %d %q", v.name, a.status, a.body)
	}
	v.pause()
	offered := v.ask("/", "Authorization", "NTLM offer:")
	if v.rng.IntN(10) == 0 {
		v.closeConnections()
		return false
	}
	v.pause()
	challenge, ok := strings.CutPrefix(offered.header.Get("WWW-Authenticate"), "NTLM ")
	if !ok {
		v.t.Errorf("%s got no challenge: %d", v.name, offered.status)
		return false
	}
	if a := v.ask("/", "Authorization", "NTLM answer:"+challenge+":"+v.name); a.status != http.StatusOK || a.body != v.name {
		v.t.Errorf("%s could not log in: %d %q", v.name, a.status, a.body)
		return false
	}
	return true
}

// visit simulates one user. Some stay anonymous, some leave during the login, and some return.
func (v *ntlmUser) visit() {
	defer v.closeConnections()
	v.pause()
	for range 1 + v.rng.IntN(2) {
		for v.rng.IntN(4) == 0 {
			if a := v.ask("/open"); a.status != http.StatusOK || a.body != "" {
				v.t.Errorf("%s is authenticated before the login: %d %q", v.name, a.status, a.body)
			}
			v.pause()
		}
		if !v.logIn() {
			continue
		}
		for range 1 + v.rng.IntN(4) {
			v.pause()
			if a := v.ask("/"); a.status != http.StatusOK || a.body != v.name {
				v.t.Errorf("the login of %s is gone: %d %q", v.name, a.status, a.body)
			}
		}
		v.closeConnections() // the login ends with the connection
		v.pause()
		if a := v.ask("/"); a.status != http.StatusUnauthorized {
			v.t.Errorf("%s came over a new connection and was let in: %d %q", v.name, a.status, a.body)
		}
	}
}

// TestNTLMLoginIsNeverSharedBetweenUsers has many users authenticate their connections concurrently at both doors, so that half of the
// requests cross between agents. No request may be served as another user, and a login must last as long as its connection.
func TestNTLMLoginIsNeverSharedBetweenUsers(t *testing.T) {
	users := testtier.Size(100, 1000)
	bubble(t, 2, func(s *testCluster) {
		engines := map[string]*ntlmEngine{}
		for _, n := range s.nodes {
			engines[n.name] = &ntlmEngine{conns: map[string]login{}}
			n.engine.on(engines[n.name].ServeHTTP)
		}
		var callers sync.WaitGroup
		for i := range users {
			v := &ntlmUser{
				browser: s.browser(), t: t, door: s.nodes[i%2], name: fmt.Sprintf("user-%d", i), rng: rand.New(rand.NewPCG(7, uint64(i))),
			}
			callers.Go(v.visit)
		}
		callers.Wait()
		for name, e := range engines {
			e.mu.Lock()
			if e.count < users/4 {
				t.Errorf("%d logins at %s, want at least a quarter of the users", e.count, name)
			}
			e.mu.Unlock()
		}
	})
}
