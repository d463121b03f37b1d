package clustertest

import (
	crand "crypto/rand"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/auth/oidc"
	"github.com/ushercluster/usher/agent/auth/oidc/oidctest"
	"github.com/ushercluster/usher/agent/auth/pass"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/node/pki"
	"github.com/ushercluster/usher/agent/node/vault"
)

const (
	registered = "http://localhost:8080" // the one address that the provider knows
	wikiHost   = "http://wiki.localhost:8080"
	furtherURL = "http://bi.localhost:8080" // of the application default
	consoleURL = "http://localhost:14748"
)

// signInSite has three doors, behind which another node has an engine for each of two hosts. Engines answer with the user's name.
type signInSite struct {
	*Cluster
	provider *oidctest.Provider
	whose    sync.Mutex     // serializes visits to the provider
	up       [3]atomic.Bool // doors to which a balancer leads
	dice     dice
	cuts     atomic.Int32 // answers that were lost
}

func newSignInSite(t *testing.T) *signInSite {
	s := &signInSite{provider: oidctest.New("http://127.0.0.1:5556", "usher", "secret", registered+"/usher/sign-in/callback")}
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
	ctx, client := t.Context(), s.Node(1).API()
	spec := api.ProviderChange{ProviderSpec: api.ProviderSpec{Issuer: s.provider.Issuer, ClientID: "usher", Allow: []string{oidc.Everybody}}, Secret: "secret"}
	if _, err := client.PutProvider(ctx, "corp", spec); err != nil {
		t.Fatal(err)
	}
	if _, err := client.PutApplication(ctx, "wiki", api.ApplicationSpec{Hosts: []string{"wiki.localhost"}, Engines: []string{"wiki"}}); err != nil {
		t.Fatal(err)
	}
	for _, setting := range [][2]string{
		{"sign_in.url", registered}, {"sign_in.provider", "corp"}, {"sign_in.hosts", "bi.localhost"}, {"sign_in.consoles", consoleURL},
		{"engine.identity", "grafana"}, {"user.source", "sign-in"},
	} {
		set(t, s.Node(1), setting[0], setting[1])
	}
	for i := range s.up {
		s.open(i)
	}
	s.Settle()
	return s
}

func listen(t *testing.T, n *Node, addr string, h http.Handler) {
	t.Helper()
	ln, err := n.Host.Listen(t.Context(), "tcp", addr)
	if err != nil {
		t.Fatal(err)
	}
	server := &http.Server{Handler: h}
	go func() { _ = server.Serve(ln) }() // ends with Close
	t.Cleanup(func() { _ = server.Close() })
}

// open starts the provider on a door's loopback, and lets users reach that door.
func (s *signInSite) open(door int) {
	s.T.Helper()
	listen(s.T, s.Node(door+1), "127.0.0.1:5556", s.provider)
	s.up[door].Store(true)
}

// kill ends a door, and starts it again.
func (s *signInSite) kill(door int) {
	s.T.Helper()
	s.up[door].Store(false)
	n := s.Node(door + 1)
	n.Crash()
	n.Start()
	s.Settle()
	s.open(door)
}

// door returns a random running door other than not.
func (s *signInSite) door(not int) int {
	for {
		if i := s.dice.intN(len(s.up)); i != not && s.up[i].Load() {
			return i
		}
	}
}

// person has one browser. The provider asks for the password once.
type person struct {
	s       *signInSite
	name    string
	cookies map[string]map[string]string // by host
	asked   int                          // number of visits to the provider
	steps   int                          // number of responses from doors
	cut     int                          // index of the response that is lost when its door is killed, or -1
}

// get fetches an address from a door, and retries once if the response is lost.
func (p *person) get(address string) (status int, body, to string, err error) {
	at := -1
	for range 2 {
		at = p.s.door(at)
		if status, body, to, err = p.once(at, address); err == nil {
			return status, body, to, nil
		}
		p.s.cuts.Add(1)
	}
	return 0, "", "", err
}

func (p *person) once(door int, address string) (status int, body, to string, err error) {
	u, err := url.Parse(address)
	if err != nil {
		return 0, "", "", err
	}
	r, err := http.NewRequestWithContext(p.s.T.Context(), http.MethodGet, p.s.Node(door+1).Door()+strings.TrimPrefix(address, "http://"+u.Host), nil)
	if err != nil {
		return 0, "", "", err
	}
	r.Host = u.Host
	r.Header.Set("Accept", "text/html")
	if p.cookies[u.Host] == nil {
		p.cookies[u.Host] = map[string]string{}
	}
	for name, value := range p.cookies[u.Host] {
		r.AddCookie(&http.Cookie{Name: name, Value: value})
	}
	resp, err := p.s.Browser().Do(r)
	if err != nil {
		return 0, "", "", err
	}
	b, err := io.ReadAll(resp.Body)
	_ = resp.Body.Close()
	if err != nil {
		return 0, "", "", err
	}
	if p.steps++; p.steps == p.cut {
		p.s.kill(door)
		return 0, "", "", io.ErrUnexpectedEOF
	}
	for _, c := range resp.Cookies() {
		if p.cookies[u.Host][c.Name] = c.Value; c.MaxAge < 0 {
			delete(p.cookies[u.Host], c.Name)
		}
	}
	if to = resp.Header.Get("Location"); to == "" {
		to = strings.TrimPrefix(resp.Header.Get("Refresh"), "0; url=")
	}
	return resp.StatusCode, string(b), to, nil
}

// open loads a page and follows its redirects. It returns an error for anything that a user should not see.
func (p *person) open(address string) error {
	at := address
	for range 20 {
		status, body, to, err := p.get(at)
		switch {
		case err != nil:
			return fmt.Errorf("%s is cut twice: %w", at, err)
		case to == "" && (status != http.StatusOK || body != p.name || at != address):
			return fmt.Errorf("%s wants to %s, and sees at %s: %d %s", p.name, address, at, status, body)
		case to == "":
			return nil
		}
		if at = to; strings.HasPrefix(to, p.s.provider.Issuer) {
			at = p.visitProvider(to)
		}
	}
	return fmt.Errorf("%s wants to %s, and goes in circles at %s", p.name, address, at)
}

func (p *person) visitProvider(to string) string {
	p.s.whose.Lock()
	defer p.s.whose.Unlock()
	p.asked++
	p.s.provider.Lock()
	p.s.provider.User = map[string]any{"sub": "id of " + p.name, "preferred_username": p.name, "groups": []string{"finance"}}
	p.s.provider.Unlock()
	w := httptest.NewRecorder()
	p.s.provider.ServeHTTP(w, httptest.NewRequest(http.MethodGet, to, nil))
	return w.Header().Get("Location")
}

func (s *signInSite) person(name string) *person {
	return &person{s: s, name: name, cookies: map[string]map[string]string{}}
}

// TestConsoleAsksWhoSignedIn checks that a console in sign_in.consoles receives the user's identity and groups, and that users can
// sign in at the default application's additional hosts.
func TestConsoleAsksWhoSignedIn(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newSignInSite(t)
		p := s.person("ada")
		for _, address := range []string{furtherURL + "/doc/sales", registered + "/doc/sales"} {
			if err := p.open(address); err != nil {
				t.Error(err)
			}
		}
		n := s.Node(2)
		dir, err := pki.OpenDir(n.Config.DataDir)
		if err != nil {
			t.Fatal(err)
		}
		own, err := dir.Load()
		if err != nil {
			t.Fatal(err)
		}
		ring := vault.NewRing(vault.New(n.ID(), own.SealKey), vault.PassKeyPrefix, zerolog.Nop())
		ring.Refresh(n.Agent.View(), time.Now())
		console := pass.NewSealer(ring.Keys, time.Now, crand.Reader)
		secret := []byte("in the browser")
		question, err := console.SealAsk(&pass.Ask{Secret: pass.HashSecret(secret), Address: consoleURL, Path: "/console/"})
		if err != nil {
			t.Fatal(err)
		}
		ask := func() string {
			_, _, to, err := p.get(registered + "/usher/" + pass.AskPath + question)
			if err != nil {
				t.Fatal(err)
			}
			return to
		}
		text, ok := strings.CutPrefix(ask(), consoleURL+pass.ConsoleAnswerPath)
		if !ok {
			t.Fatal("the console has no answer")
		}
		if a, err := console.OpenAnswer(text); err != nil || !a.For(secret, consoleURL, time.Now()) || a.Pass.Name != "ada" || !a.Pass.In("finance") {
			t.Errorf("the console hears %+v, %v", a, err)
		}
		for key, value := range map[string]string{"sign_in.consoles": "", "sign_in.hosts": ""} {
			set(t, s.Node(1), key, value)
		}
		s.Settle()
		if to := ask(); to != "" {
			t.Errorf("a console that is no longer in sign_in.consoles hears %s", to)
		}
		if err := p.open(furtherURL + "/doc/sales"); err == nil {
			t.Error("users sign in at a name that is no longer in sign_in.hosts")
		}
	})
}

// TestSignInWhileDoorsDie signs many users in at two hosts, only one of which is registered with the provider, and kills a door at
// each step of a sign-in. No user may see an error or get another's identity. Only users who lost a response revisit the provider,
// which needs no password by then.
func TestSignInWhileDoorsDie(t *testing.T) {
	t.Parallel()
	users := testtier.Size(100, 1000)
	synctest.Test(t, func(t *testing.T) {
		s := newSignInSite(t)
		var all sync.WaitGroup
		asked := atomic.Int32{}
		for i := range users {
			all.Go(func() {
				time.Sleep(time.Duration(i) * testtier.Size(150*time.Millisecond, 50*time.Millisecond))
				p := s.person(fmt.Sprint("user", i))
				for _, address := range []string{wikiHost + "/doc/sales?x=1", registered + "/doc/sales"} {
					if err := p.open(address); err != nil {
						t.Error(err)
					}
				}
				asked.Add(int32(p.asked))
			})
		}
		const steps = 6 // question, provider, its answer, question again, answer, page; then the other host
		for cut := 1; cut <= steps+1; cut++ {
			p := s.person(fmt.Sprint("unlucky", cut))
			p.cut = cut
			for _, address := range []string{wikiHost + "/doc/sales?x=1", registered + "/doc/sales"} {
				if err := p.open(address); err != nil {
					t.Errorf("answer %d is lost: %v", cut, err)
				}
			}
			if p.asked > 2 || p.steps < cut {
				t.Errorf("answer %d is lost: the provider is asked %d times in %d steps", cut, p.asked, p.steps)
			}
		}
		all.Wait()
		if n, cuts := asked.Load(), s.cuts.Load(); int(n-cuts) > users {
			t.Errorf("the provider is asked %d times for %d users, who have lost %d answers", n, users, cuts)
		}
		t.Logf("%d answers were lost, and the provider was asked %d times", s.cuts.Load(), asked.Load())
	})
}
