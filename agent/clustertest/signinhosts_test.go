package clustertest

import (
	crand "crypto/rand"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/auth/oidc/oidctest"
	"github.com/ushercluster/usher/agent/auth/pass"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/node/pki"
	"github.com/ushercluster/usher/agent/node/vault"
)

const (
	wikiHost   = "http://wiki.localhost:8080"
	furtherURL = "http://bi.localhost:8080" // an additional host of the default application
	consoleURL = "http://localhost:14748"
)

// signInCluster has three doors, behind which another node has an engine for each of two hosts. Engines respond with the user's name.
type signInCluster struct {
	*Cluster
	provider   *oidctest.Provider
	providerMu sync.Mutex     // serializes visits to the provider
	up         [3]atomic.Bool // whether the simulated load balancer sends users to each door
	random     sharedRandom
	cuts       atomic.Int32 // responses that were lost
}

func newSignInCluster(t *testing.T) *signInCluster {
	s := &signInCluster{}
	engine := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { _, _ = io.WriteString(w, r.Header.Get("X-Webauth-User")) })
	s.Cluster = New(t, 4, func(n *Node) {
		if n.Name != "n4" {
			n.Config.Engines = []string{"none"}
			return
		}
		n.Config.Engines = []string{"bi=http://127.0.0.1:3838", "wiki=http://127.0.0.1:3839"}
		listen(t, n, "127.0.0.1:3838", engine)
		listen(t, n, "127.0.0.1:3839", engine)
	})
	s.succeeds(s.Node(1).API().PutApplication(t.Context(), "wiki", api.ApplicationSpec{
		Hosts: []string{"wiki.localhost"}, Engines: []string{"wiki"},
	}))
	s.provider = s.EnableSignIn("sign_in.hosts", "bi.localhost", "sign_in.consoles", consoleURL, "engine.identity", "grafana")
	for i := range s.up {
		s.up[i].Store(true)
	}
	return s
}

// listen serves h on a node's machine until the test ends or the machine crashes.
func listen(t *testing.T, n *Node, addr string, h http.Handler) {
	t.Helper()
	ln, err := n.Host.Listen(t.Context(), "tcp", addr)
	testkit.OK(t, err)
	server := &http.Server{Handler: h}
	go func() { _ = server.Serve(ln) }() // Serve returns when the cleanup closes the server
	t.Cleanup(func() { _ = server.Close() })
}

// kill crashes a door, and starts it again.
func (s *signInCluster) kill(door int) {
	s.T.Helper()
	s.up[door].Store(false)
	n := s.Node(door + 1)
	n.Crash()
	n.Start()
	s.Settle()
	listen(s.T, n, providerAddr, s.provider)
	s.up[door].Store(true)
}

// door returns a random running door other than not.
func (s *signInCluster) door(not int) int {
	for {
		if i := s.random.intN(len(s.up)); i != not && s.up[i].Load() {
			return i
		}
	}
}

// signInFlow follows one user's redirects through random doors and the provider.
type signInFlow struct {
	s       *signInCluster
	browser browser
	name    string
	asked   int // number of visits to the provider
	steps   int // number of responses from doors
	cut     int // number of the response that is lost when its door is killed, or 0
}

// get fetches an address from a random door, and retries at another one if the response is lost.
func (p *signInFlow) get(address string) (r response) {
	door := -1
	for range 2 {
		door = p.s.door(door)
		if r = p.getAt(door, address); r.err == nil {
			break
		}
		p.s.cuts.Add(1)
	}
	return r
}

func (p *signInFlow) getAt(door int, address string) response {
	host, path, _ := strings.Cut(strings.TrimPrefix(address, "http://"), "/")
	b := p.browser.At(p.s.Node(door + 1)).OnHost(host)
	if p.steps+1 == p.cut { // the cookies are lost with the response
		b = b.IgnoringNewCookies()
	}
	r := b.Navigate("/" + path)
	if r.err != nil {
		return r
	}
	if p.steps++; p.steps == p.cut {
		p.s.kill(door)
		return response{err: io.ErrUnexpectedEOF}
	}
	return r
}

// open loads a page and follows its redirects. It returns an error for anything that a user should not see.
func (p *signInFlow) open(address string) error {
	at := address
	for range 20 {
		r := p.get(at)
		to := r.redirect()
		switch {
		case r.err != nil:
			return fmt.Errorf("GET %s failed at two doors: %w", at, r.err)
		case to == "" && (r.status != http.StatusOK || r.text != p.name || at != address):
			return fmt.Errorf("%s opened %s and ended at %s with %v %q, want 200 and their name", p.name, address, at, r, r.text)
		case to == "":
			return nil
		}
		if at = to; strings.HasPrefix(to, p.s.provider.Issuer) {
			at = p.authorize(to)
		}
	}
	return fmt.Errorf("%s opened %s and is still being redirected after 20 steps, to %s", p.name, address, at)
}

// authorize signs the user in at the provider, and returns where it redirects to.
func (p *signInFlow) authorize(to string) string {
	p.s.providerMu.Lock()
	defer p.s.providerMu.Unlock()
	p.asked++
	p.s.provider.Lock()
	p.s.provider.User = map[string]any{"sub": "id of " + p.name, "preferred_username": p.name, "groups": []string{"finance"}}
	p.s.provider.Unlock()
	return visitProvider(p.s.provider, to).Header().Get("Location")
}

func (s *signInCluster) newFlow(name string) *signInFlow {
	return &signInFlow{s: s, name: name, browser: s.NewBrowser(nil)}
}

// TestOnlyListedConsolesAndHostsLearnTheIdentity checks that a console in sign_in.consoles receives the user's identity and groups, and
// that users can sign in at the default application's additional hosts.
func TestOnlyListedConsolesAndHostsLearnTheIdentity(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newSignInCluster(t)
		p := s.newFlow("ada")
		for _, address := range []string{furtherURL + "/doc/sales", signInURL + "/doc/sales"} {
			if err := p.open(address); err != nil {
				t.Error(err)
			}
		}

		// The test acts as a console, with the keys of a node.
		n := s.Node(2)
		dir, err := pki.OpenDir(n.Config.DataDir)
		testkit.OK(t, err)
		own, err := dir.Load()
		testkit.OK(t, err)
		ring := vault.NewRing(vault.New(n.ID(), own.SealKey), vault.PassKeyPrefix, zerolog.Nop())
		ring.Refresh(n.Agent.View(), time.Now())
		console := pass.NewSealer(ring.Keys, time.Now, crand.Reader)
		secret := []byte("in the browser")
		question, err := console.SealAsk(&pass.Ask{Secret: pass.HashSecret(secret), Address: consoleURL, Path: "/console/"})
		testkit.OK(t, err)
		ask := func() string {
			r := p.get(signInURL + "/usher/" + pass.AskPath + question)
			testkit.OK(t, r.err)
			return r.redirect()
		}
		text, ok := strings.CutPrefix(ask(), consoleURL+pass.ConsoleAnswerPath)
		if !ok {
			t.Fatal("the door did not redirect to the console, want its response there")
		}
		a, err := console.OpenAnswer(text)
		if err != nil || !a.For(secret, consoleURL, time.Now()) || a.Pass.Name != "ada" || !a.Pass.In("finance") {
			t.Errorf("the console received %+v, %v; want ada in the group finance", a, err)
		}

		// Consoles and hosts that are no longer listed get nothing.
		for key, value := range map[string]string{"sign_in.consoles": "", "sign_in.hosts": ""} {
			set(t, s.Node(1), key, value)
		}
		s.Settle()
		if to := ask(); to != "" {
			t.Errorf("a console that is no longer in sign_in.consoles received %s, want nothing", to)
		}
		if err := p.open(furtherURL + "/doc/sales"); err == nil {
			t.Error("the sign-in succeeded at a name that is no longer in sign_in.hosts, want an error")
		}
	})
}

// TestSignInSurvivesDoorCrashAtEveryStep signs many users in at two hosts, only one of which is registered with the provider, and kills
// a door at each step of a sign-in. No user may see an error or get another's identity. Only users who lost a response revisit the
// provider, which needs no password by then.
func TestSignInSurvivesDoorCrashAtEveryStep(t *testing.T) {
	t.Parallel()
	users := testtier.Size(100, 1000)
	synctest.Test(t, func(t *testing.T) {
		s := newSignInCluster(t)
		var all sync.WaitGroup
		asked := atomic.Int32{}
		for i := range users {
			all.Go(func() {
				time.Sleep(time.Duration(i) * testtier.Size(150*time.Millisecond, 50*time.Millisecond))
				p := s.newFlow(fmt.Sprint("user", i))
				for _, address := range []string{wikiHost + "/doc/sales?x=1", signInURL + "/doc/sales"} {
					if err := p.open(address); err != nil {
						t.Error(err)
					}
				}
				asked.Add(int32(p.asked))
			})
		}

		// Meanwhile, one user after another loses the response to one step of the sign-in.
		const steps = 6 // a sign-in has five redirects and the page; one more step is at the other host
		for cut := 1; cut <= steps+1; cut++ {
			p := s.newFlow(fmt.Sprint("unlucky", cut))
			p.cut = cut
			for _, address := range []string{wikiHost + "/doc/sales?x=1", signInURL + "/doc/sales"} {
				if err := p.open(address); err != nil {
					t.Errorf("with response %d lost: %v", cut, err)
				}
			}
			if p.asked > 2 || p.steps < cut {
				t.Errorf("with response %d lost, the provider was visited %d times in %d steps, want at most twice", cut, p.asked, p.steps)
			}
		}
		all.Wait()
		if n, cuts := asked.Load(), s.cuts.Load(); int(n-cuts) > users {
			t.Errorf("the provider was visited %d times by %d users who lost %d responses, want one visit for each user and loss",
				n, users, cuts)
		}
		t.Logf("%d responses were lost, and the provider was visited %d times", s.cuts.Load(), asked.Load())
	})
}
