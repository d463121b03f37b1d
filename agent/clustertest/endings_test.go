package clustertest

import (
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/base64"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/coder/websocket"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/auth/oidc/oidctest"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/transport/memnet"
)

const (
	pageSecret = "a secret of forty bytes to sign the JWTs"
	tokenHost  = "tokens.example"
)

// pagesCluster has users with open WebSockets. Those of the default application sign in, and those of the application tokens have JWTs.
// Each node's engines run on another machine, which the node knows by name.
type pagesCluster struct {
	*Cluster
	admin     *api.Client
	announced []string
	provider  *oidctest.Provider
	machines  map[string]*memnet.Host // of the engines, by their node's name
	rng       *rand.Rand
	pages     []*openPage
	crashed   *Node // its door could record nothing
}

// openPage is a user's WebSocket.
type openPage struct {
	browser
	user  string
	ws    *websocket.Conn
	owner *Node
	id    string // of its session
	ended atomic.Bool
}

func newPagesCluster(t *testing.T, seed uint64) *pagesCluster {
	s := &pagesCluster{machines: map[string]*memnet.Host{}, rng: rand.New(rand.NewPCG(seed, 0))}
	s.Cluster = New(t, 3, func(n *Node) {
		name := "engines-of-" + n.Name
		s.machines[n.Name] = n.c.Net.Host(name, fmt.Sprint("10.8.0.", len(s.machines)+1))
		newFakeEngine(t, &Node{Name: n.Name, Host: s.machines[n.Name]})
		n.Config.Engines = []string{"fake=http://" + name + ":9000", "tokens=http://" + name + ":9000"}
		n.Config.Engine.Health = "/health"
	})
	var err error
	s.admin, err = api.NewClient(api.ClientConfig{
		Address: "unix:" + s.Node(1).Config.API.Socket, Dial: s.Node(1).Host.DialContext,
		Announce: func(text string) { s.announced = append(s.announced, text) },
	})
	testkit.OK(t, err)
	t.Cleanup(s.admin.Close)
	s.succeeds(s.admin.PutApplication(t.Context(), "tokens", api.ApplicationSpec{
		Hosts: []string{tokenHost}, Engines: []string{"tokens"},
		Settings: map[string]string{"user.source": "jwt", "user.jwt_algorithms": "HS256"},
	}))
	s.provider = s.EnableSignIn("user.jwt_secret", pageSecret, "door.head_timeout", "30s")
	s.allow("group:staff")
	s.grant("staff", "group:staff")
	return s
}

func (s *pagesCluster) set(key, value string) {
	s.succeeds(s.admin.SetSetting(s.T.Context(), key, value))
}

func (s *pagesCluster) unset(key string) { s.succeeds(s.admin.UnsetSetting(s.T.Context(), key)) }

func (s *pagesCluster) allow(entries ...string) {
	spec := providerSpec()
	spec.Allow, spec.GroupsClaim = entries, "groups"
	s.succeeds(s.admin.PutProvider(s.T.Context(), "corp", spec))
}

func (s *pagesCluster) grant(name string, to ...string) {
	s.succeeds(s.admin.PutGrant(s.T.Context(), name, api.GrantSpec{Document: "*", To: to}, api.Widen(api.WidenAllow)))
}

func (s *pagesCluster) anyNode() *Node { return s.Node(1 + s.rng.IntN(3)) }

// signedIn returns the browser of a user who has signed in.
func (s *pagesCluster) signedIn(user string) browser {
	s.provider.Lock()
	s.provider.User = map[string]any{"sub": user, "preferred_username": user, "groups": []string{"staff"}}
	s.provider.Unlock()
	b := s.NewBrowser(nil)
	b.SignIn(s.provider, "/doc/sales")
	return b
}

// withToken returns the browser with a new JWT of the user, which the doors accept for 90 seconds.
func withToken(b browser, user string) browser {
	encode := base64.RawURLEncoding.EncodeToString
	text := encode([]byte(`{"alg":"HS256"}`)) + "." + encode(fmt.Appendf(nil, `{"sub":%q,"exp":%d}`, user, time.Now().Unix()+30))
	mac := hmac.New(sha256.New, []byte(pageSecret))
	mac.Write([]byte(text))
	return b.OnHost(tokenHost).With("User-Agent", "Mozilla/5.0", "Authorization", "Bearer "+text+"."+encode(mac.Sum(nil)))
}

// open opens a session and a WebSocket at a random door. Unless the client reads, it does not respond to pings.
func (s *pagesCluster) open(user string, b browser, reads bool) *openPage {
	p := &openPage{browser: b.At(s.anyNode()), user: user}
	p.mustGet(http.StatusOK, p.door)
	sessions, err := s.admin.Sessions(s.T.Context(), api.SessionFilter{User: user})
	if err != nil || len(sessions.Items) != 1 {
		s.T.Fatalf("the sessions of %s are %v, %v; want one", user, sessions.Items, err)
	}
	p.id = sessions.Items[0].ID
	p.owner = s.nodes[slices.IndexFunc(s.nodes, func(n *Node) bool { return n.Name == sessions.Items[0].Node.Name })]
	p.ws, _, err = p.Dial("/ws")
	testkit.OK(s.T, err)
	s.T.Cleanup(func() { _ = p.ws.CloseNow() })
	if reads {
		go func() {
			_, _, _ = p.ws.Read(context.Background())
			p.ended.Store(true)
		}()
	}
	s.pages = append(s.pages, p)
	return p
}

// reasons returns the distinct reasons that the cluster has recorded for a user, or for all users.
func (s *pagesCluster) reasons(user string) (out []string) {
	l, err := s.admin.Accesses(s.T.Context(), api.AccessFilter{Kind: "ended", User: user})
	if err != nil {
		s.T.Errorf("list the endings: %v", err)
	}
	for _, a := range l.Items {
		out = append(out, a.Reason)
	}
	slices.Sort(out)
	return slices.Compact(out)
}

// inSeededOrder runs a series for each seed, and calls step with its events in an order that the seed decides.
func inSeededOrder[E any](t *testing.T, begin func(*pagesCluster) (events map[string]E, step func(string, E))) {
	for seed := range uint64(testtier.Size(1, 8)) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				s := newPagesCluster(t, seed)
				s.Settle()
				events, step := begin(s)
				names := slices.Sorted(maps.Keys(events))
				s.rng.Shuffle(len(names), func(i, j int) { names[i], names[j] = names[j], names[i] })
				for _, name := range names {
					step(name, events[name])
				}
			})
		})
	}
}

func TestHarmlessEventsEndNoConnection(t *testing.T) {
	t.Parallel()
	inSeededOrder(t, func(s *pagesCluster) (map[string]func(), func(string, func())) {
		t, ctx := s.T, s.T.Context()
		for _, user := range []string{"ada", "ben", "cleo"} {
			s.open(user, s.signedIn(user), true)
		}
		script := s.open("script", withToken(s.NewBrowser(nil), "script"), true)
		renew := func() { withToken(script.browser, "script").mustGet(http.StatusOK, s.anyNode()) }
		events := map[string]func(){
			"another group may sign in": func() { s.allow("group:staff", "group:sales") },
			"grants admit more users":   func() { s.grant("staff", "group:staff", "user:eve"); s.grant("sales", "group:sales") },
			"settings get their current values": func() {
				all, err := s.admin.ExportSettings(ctx, false)
				testkit.OK(t, err)
				for _, key := range slices.Sorted(maps.Keys(all.Settings)) {
					s.set(key, all.Settings[key])
				}
			},
			"a URL crashes": func() {
				for range 30 {
					withToken(s.NewBrowser(s.anyNode()), "eve").Get("/vanish")
				}
			},
			"DNS lookups fail": func() {
				for _, hang := range []bool{true, false} {
					for _, n := range s.nodes {
						n.LookupsHang.Store(hang)
					}
					time.Sleep(20 * time.Second)
					renew()
					time.Sleep(20 * time.Second)
				}
			},
			"the disks stall": func() {
				for _, n := range s.nodes {
					n.DiskStall.Store(int64(15 * time.Second))
				}
				_, _ = s.admin.SetSetting(ctx, "log.level", "info") // It may time out.
				time.Sleep(20 * time.Second)
			},
			"tokens are renewed": func() {
				for range 3 {
					time.Sleep(35 * time.Second)
					renew()
				}
			},
			"a client is silent": func() {
				p := s.open("sleeper", s.signedIn("sleeper"), false)
				for range 2 {
					time.Sleep(40 * time.Second)
					renew()
				}
				_ = p.ws.Write(ctx, websocket.MessageText, []byte("awake")) // Read fails too.
				if _, echo, err := p.ws.Read(ctx); string(echo) != "awake" {
					t.Errorf("a client that was silent got %q, %v; want its echo", echo, err)
				}
			},
		}
		return events, func(name string, event func()) {
			renew()
			event()
			if r := withToken(s.NewBrowser(s.anyNode()), "newcomer").Get("/"); r.status != http.StatusOK {
				t.Errorf("after %q, a new user gets %v, want 200", name, r)
			}
			time.Sleep(3 * time.Second)
			for _, p := range s.pages {
				if p.ended.Swap(false) {
					t.Errorf("after %q, the WebSocket of %s has ended", name, p.user)
				}
			}
			if got := s.reasons(""); len(got)+len(s.announced) > 0 {
				t.Errorf("after %q, the endings %q are recorded and %q announced, want none", name, got, s.announced)
			}
		}
	})
}

// harm is an event that ends the WebSocket of a victim, and perhaps others.
type harm struct {
	reason    string
	announces string // the beginning of the API's warning, with %d for the number of ended pages
	do        func(victim *openPage) (undo func())
}

func (s *pagesCluster) harms() map[string]harm {
	ctx := s.T.Context()
	once := func(do func(*openPage) error) func(*openPage) func() {
		return func(p *openPage) func() { testkit.OK(s.T, do(p)); return func() {} }
	}
	setting := func(key, value string) func(*openPage) func() {
		return func(*openPage) func() { s.set(key, value); return func() { s.unset(key) } }
	}
	cutOff := func(host func(*openPage) *memnet.Host) func(*openPage) func() {
		return func(p *openPage) func() { s.Net.Isolate(host(p)); time.Sleep(40 * time.Second); return s.Net.HealAll }
	}
	return map[string]harm{
		"a session is closed": {"closed", "", once(func(p *openPage) error { return s.admin.CloseSession(ctx, p.id) })},
		"a session is moved": {"moved", "", once(func(p *openPage) error {
			_, err := s.admin.MoveSession(ctx, p.id, api.SessionMove{})
			return err
		})},
		"a user is signed out": {"signed-out", "", once(func(p *openPage) error { return s.admin.SignOutUser(ctx, p.user) })},
		"a token expires":      {"token-expired", "", once(func(*openPage) error { time.Sleep(90 * time.Second); return nil })},
		"a network is denied":  {"network-denied", "this ends %d open page", setting("door.allow_networks", "192.0.2.0/24")},
		"lifetimes shrink":     {"max-life", "this may end %d open page", setting("session.max_life", "1s")},
		"a group may no longer sign in": {"provider-changed", "this ends %d open page", func(*openPage) func() {
			s.allow("group:sales")
			return func() { s.allow("group:sales", "group:staff") }
		}},
		"a grant admits others": {"access-removed", "this may end %d open page", func(*openPage) func() {
			s.grant("staff", "group:sales")
			return func() { s.grant("staff", "group:staff") }
		}},
		"a drain reaches its deadline": {"drained", "this may end %d open page", func(p *openPage) func() {
			s.succeeds(s.admin.Drain(ctx, p.owner.Name, api.StateChange{Deadline: api.Duration(time.Second)}))
			return func() { s.succeeds(s.admin.Activate(ctx, p.owner.Name, api.StateChange{})) }
		}},
		"an agent stops": {"agent-stopped", "", func(p *openPage) func() {
			p.owner.Stop()
			return func() { p.owner.Start(); p.owner.WaitReady() }
		}},
		"an agent crashes": {"node-lost", "", func(p *openPage) func() {
			s.crashed = p.owner
			p.owner.Crash()
			return func() {
				p.owner.Start()
				p.owner.WaitReady()
				listen(s.T, p.owner, providerAddr, s.provider) // The crash has closed all listeners of the machine.
			}
		}},
		"an engine's machine is lost": {"engine-dead", "", cutOff(func(p *openPage) *memnet.Host { return s.machines[p.owner.Name] })},
		"a node is lost": {"node-lost", "", func(p *openPage) func() {
			for _, n := range s.nodes {
				if n != p.owner {
					s.Net.Cut(n.Host, p.owner.Host)
				}
			}
			time.Sleep(20 * time.Second)
			return s.Net.HealAll
		}},
	}
}

func TestEveryHarmfulEventLeavesARecordWithItsReason(t *testing.T) {
	t.Parallel()
	inSeededOrder(t, func(s *pagesCluster) (map[string]harm, func(string, harm)) {
		t, serial := s.T, 0
		return s.harms(), func(name string, h harm) {
			// The last user is the victim, whose door is not on the engine's node.
			for len(s.pages) < 2 || s.pages[len(s.pages)-1].door == s.pages[len(s.pages)-1].owner {
				serial++
				user := fmt.Sprint("user", serial)
				if h.reason == "token-expired" {
					s.open(user, withToken(s.NewBrowser(nil), user), true)
				} else {
					s.open(user, s.signedIn(user), true)
				}
			}
			time.Sleep(2 * time.Second)
			victim := s.pages[len(s.pages)-1]
			undo := h.do(victim)
			time.Sleep(8 * time.Second)
			ended := slices.DeleteFunc(slices.Clone(s.pages), func(p *openPage) bool { return !p.ended.Load() })
			undo()
			s.Settle()
			if !slices.Contains(ended, victim) {
				t.Errorf("after %q, the victim's WebSocket is still open", name)
			}
			for _, p := range ended {
				got := s.reasons(p.user)
				if s.crashed != nil { // A simulated crash cannot keep the agent from writing its own records.
					got = slices.DeleteFunc(got, func(reason string) bool { return reason == "agent-stopped" })
				}
				if p.door != s.crashed && !slices.Equal(got, []string{h.reason}) {
					t.Errorf("after %q, the records of %s say %q, want %s", name, p.user, got, h.reason)
				}
			}
			want := strings.Replace(h.announces, "%d", fmt.Sprint(len(ended)), 1)
			if got := strings.Join(s.announced, "\n"); !strings.HasPrefix(got, want) || want == "" && got != "" {
				t.Errorf("before %q, the API announced %q, want %q", name, got, want)
			}
			for _, p := range s.pages {
				_ = p.ws.CloseNow()
			}
			s.pages, s.announced, s.crashed = nil, nil, nil
		}
	})
}

func TestPreviewsCountThePagesThatAChangeWouldEnd(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newPagesCluster(t, 0)
		s.Settle()
		s.open("ada", s.signedIn("ada"), true)
		g, err := s.admin.Grant(t.Context(), "staff", api.WithEndings())
		testkit.OK(t, err)
		plan, err := s.admin.ApplyCluster(t.Context(), api.ClusterApply{File: []byte("grants: {}\n"), Prune: true, DryRun: true})
		testkit.OK(t, err)
		if g.Ends.Pages != 1 || plan.Ends.Pages != 1 {
			t.Errorf("removing the grant would end %d pages, and pruning it %d; want 1", g.Ends.Pages, plan.Ends.Pages)
		}
	})
}
