package door

import (
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/door/balancer"
	"github.com/ushercluster/usher/agent/door/ending"
	"github.com/ushercluster/usher/agent/door/page"
	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/agent/placement"
	"github.com/ushercluster/usher/fsm/peer"
)

// The lifetimes of the affinity tests.
const (
	testIdle     = 20 * time.Second
	testMaxLife  = 70 * time.Second
	testAffinity = 3 * time.Minute
	testHold     = 10 * time.Second
	keyHeader    = "Mcp-Session-Id"
)

// affinityBubble runs f with n doors that keep their traces on disk. An engine's response names the engine and
// the session, and issues a key if the path is /init/KEY.
func affinityBubble(t *testing.T, n int, f func(s *testCluster)) {
	t.Helper()
	dir := t.TempDir()
	bubbleWith(t, n, func(nd *node, c *Config) {
		c.Traces.Path = filepath.Join(dir, nd.name)
		c.Rand = &seqReader{n: 2*nd.ip[len(nd.ip)-1] + 1, c: uint64(time.Now().UnixNano())} // a restarted door must not repeat its IDs
	}, func(s *testCluster) {
		s.keepsWork.Store(true)
		s.byHeader()
		s.change(func(c *Settings) {
			c.Session.IdleTimeout, c.Session.MaxLife, c.Session.Affinity = testIdle, testMaxLife, testAffinity
			c.Session.ClientKeyHeader, c.Place.Hold = keyHeader, testHold
		})
		for _, nd := range s.nodes {
			nd.engine.on(func(w http.ResponseWriter, r *http.Request) {
				if key, ok := strings.CutPrefix(r.URL.Path, "/init/"); ok {
					w.Header().Set(keyHeader, key)
				}
				if r.URL.Path == "/missing" {
					w.WriteHeader(http.StatusNotFound)
				}
				_, _ = io.Copy(io.Discard, r.Body)
				_, _ = fmt.Fprint(w, nd.name, " ", r.Header.Get(fieldSession))
			})
		}
		f(s)
	})
}

// stopAgent stops a node's agent and leaves its engine running. A crash writes nothing more to the disk.
func (s *testCluster) stopAgent(nd *node, crash bool) {
	path := nd.door.cfg.Traces.Path
	before, _ := os.ReadFile(path) // there may be no file yet
	if !crash {
		testkit.OK(s.t, nd.door.Shutdown(context.Background()))
	}
	nd.cancel()
	<-nd.done
	if nd.cancel = nil; crash {
		testkit.OK(s.t, os.WriteFile(path, before, 0o600))
		return
	}
	s.gossip(nd, peer.StatusLeft)
}

func (s *testCluster) startAgent(nd *node) {
	s.start(nd)
	s.gossip(nd, peer.StatusAlive)
}

// visitor is a browser or a program whose requests may run concurrently.
type visitor struct {
	name    string
	user    string
	key     string // sent in keyHeader
	program bool   // it keeps no cookies

	mu  sync.Mutex
	jar map[string]*http.Cookie
}

// visit is what a visitor saw.
type visit struct {
	status          int
	problem         string // the code of the door's error page
	engine, session string
}

func (v *visitor) send(s *testCluster, door *node, method, path string, body io.Reader) visit {
	r, err := http.NewRequest(method, "http://"+door.ip+path, body)
	testkit.OK(s.t, err)
	if v.user != "" {
		r.Header.Set("X-Remote-User", v.user)
	}
	v.mu.Lock()
	if v.key != "" {
		r.Header.Set(keyHeader, v.key)
	}
	for _, c := range v.jar {
		if c.Expires.IsZero() || time.Now().Before(c.Expires) {
			r.AddCookie(c)
		}
	}
	v.mu.Unlock()
	tr := &http.Transport{DialContext: s.users.DialContext}
	defer tr.CloseIdleConnections()
	resp, err := tr.RoundTrip(r)
	if err != nil {
		return visit{engine: err.Error()}
	}
	defer resp.Body.Close()
	v.keep(resp)
	text, _ := io.ReadAll(resp.Body) // a short body fails the comparison
	out := visit{status: resp.StatusCode, problem: resp.Header.Get(page.HeaderError)}
	out.engine, out.session, _ = strings.Cut(string(text), " ")
	return out
}

// keep stores the cookies or the key of a response.
func (v *visitor) keep(resp *http.Response) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if key := resp.Header.Get(keyHeader); key != "" {
		v.key = key
	}
	if v.jar == nil {
		v.jar = map[string]*http.Cookie{}
	}
	for _, c := range resp.Cookies() {
		if c.MaxAge > 0 {
			c.Expires = time.Now().Add(time.Duration(c.MaxAge) * time.Second)
		}
		if v.jar[c.Name] = c; v.program || c.MaxAge < 0 {
			delete(v.jar, c.Name)
		}
	}
}

// restartBrowser forgets the cookies that have no expiry.
func (v *visitor) restartBrowser() {
	for name, c := range v.jar {
		if c.Expires.IsZero() {
			delete(v.jar, name)
		}
	}
}

// modelClient is a visitor and the model's knowledge of its work.
type modelClient struct {
	visitor
	issued bool // its engine issues its key

	on           *node // where its work is; nil if any engine will do
	session      string
	opened, used time.Time
	reopens      bool        // its next request needs a new session
	newDevice    bool        // only its user's name leads to its work
	devices      []time.Time // when its user began to use each
}

type affinityModel struct {
	*testCluster
	rng       *rand.Rand
	clients   []*modelClient
	holders   map[string]string // the client of each session
	drained   *node
	ruledOut  *node
	saturated *node
	losesNode bool // a node is silent for longer than the hold
	history   []string
	kept      int // requests that needed a new session and had to reach the same engine
}

// TestUsersReachTheirWork checks the promise of affinity: every change of a client's engine has a documented reason, and affinity
// gives no client a session that it would otherwise be refused.
func TestUsersReachTheirWork(t *testing.T) {
	for seed := range testtier.Size(4, 100) {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			affinityBubble(t, 4, func(s *testCluster) {
				m := &affinityModel{testCluster: s, rng: rand.New(rand.NewPCG(uint64(seed), 78)), holders: map[string]string{}}
				m.run()
			})
		})
	}
}

func (m *affinityModel) run() {
	for i := range 3 {
		n := fmt.Sprint(i)
		m.clients = append(m.clients,
			&modelClient{visitor: visitor{name: "browser" + n}},
			&modelClient{visitor: visitor{name: "user" + n, user: "user" + n}},
			&modelClient{visitor: visitor{name: "key" + n, key: "key" + n, program: true}},
			&modelClient{visitor: visitor{name: "issued" + n, program: true}, issued: true})
	}
	steps := []func(){
		m.wait, m.wait, m.wait, m.restartBrowsers, m.changeDevice, m.restartAgent, m.restartAgent, m.toggleDrain, m.toggleDrain,
		m.toggleRule, m.toggleSaturation, m.closeSession, m.cutLink, m.pauseNode, m.loseNode,
	}
	for range 30 {
		time.Sleep(time.Millisecond) // a real clock would advance too
		steps[m.rng.IntN(len(steps))]()
		m.visitAll(m.nodes, m.some)
		if m.t.Failed() {
			m.t.Log("\n" + strings.Join(m.history, "\n"))
			return
		}
	}
	if m.kept == 0 {
		m.t.Error("no client had to return to its engine in a new session, want a run that tests affinity")
	}
}

func (m *affinityModel) note(format string, args ...any) {
	m.history = append(m.history, time.Now().Format("04:05.0 ")+fmt.Sprintf(format, args...))
}

func (m *affinityModel) some(*modelClient) bool { return m.rng.IntN(3) > 0 }
func (m *affinityModel) anyNode() *node         { return m.nodes[m.rng.IntN(len(m.nodes))] }

// visitAll lets the chosen clients send their requests at the same time, and checks the results.
func (m *affinityModel) visitAll(doors []*node, chosen func(*modelClient) bool) {
	m.startVisits(doors, chosen)()
}

// startVisits starts the requests of the chosen clients, several for each, at random doors. The result waits for them and checks them.
func (m *affinityModel) startVisits(doors []*node, chosen func(*modelClient) bool) (check func()) {
	var running sync.WaitGroup
	seen, ended := map[*modelClient][]visit{}, map[*modelClient][]time.Time{}
	for _, c := range m.clients {
		if !chosen(c) {
			continue
		}
		n, method, path := 1+m.rng.IntN(3), http.MethodGet, "/"
		switch {
		case c.issued && c.key == "":
			n, method, path = 1, http.MethodPost, "/init/"+c.name
		// Like any balancer with cookies, doors cannot tell that concurrent requests without a usable one belong together.
		case !c.program && m.mayChange(c, time.Now().Add(2*testHold)) != "":
			n = 1
		}
		visits, times := make([]visit, n), make([]time.Time, n)
		for i := range visits {
			door := doors[m.rng.IntN(len(doors))]
			running.Go(func() {
				if visits[i] = c.send(m.testCluster, door, method, path, nil); n == 1 && !c.program {
					visits[i] = c.send(m.testCluster, door, method, path, nil) // a page needs more than one request
				}
				times[i] = time.Now()
			})
		}
		seen[c], ended[c] = visits, times
	}
	return func() {
		running.Wait()
		for _, c := range m.clients {
			if visits := seen[c]; visits != nil {
				m.check(c, visits, slices.MaxFunc(ended[c], time.Time.Compare))
			}
		}
	}
}

// mayReopen reports whether the client's session may have ended by the given time.
func (c *modelClient) mayReopen(at time.Time) bool {
	return c.reopens || at.Sub(c.used) >= testIdle-testHold || at.Sub(c.opened) >= testMaxLife-testHold
}

// mayChange returns the reason why the client may reach another engine at the given time, or "".
func (m *affinityModel) mayChange(c *modelClient, at time.Time) string {
	switch {
	case c.on == nil:
		return "it has no work"
	case at.Sub(c.used) >= testAffinity-testHold:
		return "the affinity time has passed"
	case c.mayReopen(at) && (c.on == m.drained || c.on == m.ruledOut):
		return "its engine takes no new sessions"
	case c.newDevice && c.on == m.saturated:
		return "its engine is saturated"
	case c.newDevice && len(c.devices) >= 4 && time.Since(c.devices[len(c.devices)-4]) <= 2*testIdle:
		return "its account has more devices than one person"
	}
	return ""
}

func (m *affinityModel) check(c *modelClient, visits []visit, now time.Time) {
	first := visits[0]
	m.note("%s: %v", c.name, visits)

	// The request for a key is a POST. If the door has sent it to the lost node, it must not send it to another one.
	asksForKey := c.issued && c.key == ""
	if asksForKey && m.losesNode && first.problem == page.ConnectionLost.Code {
		return
	}

	for _, v := range visits {
		if v.status != http.StatusOK || v.engine != first.engine {
			m.t.Errorf("%s got %v, want status 200 from one engine", c.name, visits)
			return
		}
		if holder := m.holders[v.session]; holder != "" && holder != c.name {
			m.t.Errorf("%s got the session of %s", c.name, holder)
		}
		m.holders[v.session] = c.name
	}
	on := m.named(first.engine)
	if m.mayChange(c, now) == "" {
		if on != c.on {
			m.t.Errorf("%s reached %s, want %s, which has its work", c.name, on.name, c.on.name)
		}
		if c.mayReopen(now) {
			m.kept++
		}
	}
	certainlyNew := c.on == nil && !c.program || c.reopens || c.on != nil && (on != c.on || now.Sub(c.used) > 5*testIdle)
	replaces := on == c.on && !c.program && now.Sub(c.used) <= 5*testIdle // the browser may replace a session that is still open
	if certainlyNew && !replaces && (on == m.drained || on == m.ruledOut) {
		m.t.Errorf("%s opened a session on %s, which takes no new ones", c.name, on.name)
	}
	if on != c.on || c.reopens || now.Sub(c.used) > 5*testIdle {
		c.opened = now
	}
	c.on, c.session, c.used, c.reopens, c.newDevice = on, first.session, now, false, false
}

func (m *affinityModel) wait() {
	d := []time.Duration{2 * time.Second, 8 * time.Second, 30 * time.Second, 50 * time.Second, 2 * time.Minute}[m.rng.IntN(5)]
	m.note("wait %v", d)
	time.Sleep(d)
}

func (m *affinityModel) restartBrowsers() {
	time.Sleep(2 * time.Second) // the sessions have passed their trial
	for _, c := range m.clients {
		if !c.program && m.some(c) {
			m.note("%s restarts", c.name)
			c.restartBrowser()
			c.reopens, c.newDevice = true, false
		}
	}
}

func (m *affinityModel) changeDevice() {
	for _, c := range m.clients {
		if c.user != "" && m.some(c) {
			m.note("%s changes its device", c.name)
			c.jar, c.reopens, c.newDevice = nil, true, true
			c.devices = append(c.devices, time.Now())
		}
	}
	m.visitAll(m.nodes, func(c *modelClient) bool { return c.newDevice })
}

// forget notes that the chosen clients on a node have lost their claim to it.
func (m *affinityModel) forget(nd *node, chosen func(*modelClient) bool) {
	for _, c := range m.clients {
		if c.on == nd && chosen(c) {
			c.on, c.reopens = nil, false
		}
	}
}

func (m *affinityModel) restartAgent() {
	nd, crash, down := m.anyNode(), m.rng.IntN(2) == 0, time.Duration(500+m.rng.IntN(7000))*time.Millisecond
	m.note("%s restarts for %v, crash %t", nd.name, down, crash)
	time.Sleep(2 * time.Second) // a crash may forget the last second
	m.stopAgent(nd, crash)
	chosen := m.choose()
	if nd == m.drained {
		m.forget(nd, chosen)
	}
	check := m.startVisits(m.others(nd), chosen)
	time.Sleep(down)
	m.startAgent(nd)
	check()
	m.settle(nd == m.drained)
}

// choose draws some clients once, and returns the test for them.
func (m *affinityModel) choose() func(*modelClient) bool {
	chosen := slices.DeleteFunc(slices.Clone(m.clients), func(c *modelClient) bool { return !m.some(c) })
	return func(c *modelClient) bool { return slices.Contains(chosen, c) }
}

// settle waits until all doors reach each other again, and after moves also until they have forgotten where keys were.
func (m *affinityModel) settle(moved bool) {
	if time.Sleep(5 * time.Second); moved {
		time.Sleep(time.Minute)
	}
}

func (m *affinityModel) toggleDrain() {
	if m.drained != nil {
		m.note("%s is activated", m.drained.name)
		m.operator(m.drained, peer.StateActive)
		m.drained = nil
		return
	}
	m.drained = m.anyNode()
	m.note("%s drains", m.drained.name)
	m.operator(m.drained, peer.StateDraining)
}

func (m *affinityModel) toggleRule() {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.ruledOut != nil {
		m.note("the rule is removed")
		m.ruledOut, m.narrow = nil, nil
		return
	}
	nd := m.anyNode()
	m.note("a rule excludes %s", nd.name)
	m.ruledOut, m.narrow = nd, func(_ balancer.FilterRequest, cs []placement.Candidate) ([]placement.Candidate, string) {
		return slices.DeleteFunc(slices.Clone(cs), func(c placement.Candidate) bool { return c.Engine == nd.engine.id }), "rule"
	}
}

func (m *affinityModel) toggleSaturation() {
	m.mu.Lock()
	if m.saturated != nil {
		m.saturated.signals = placement.Signals{}
	}
	m.saturated = m.anyNode()
	m.saturated.signals = placement.Signals{Blocked: true}
	m.mu.Unlock()
	m.note("only %s is saturated", m.saturated.name)
	m.settle(false)
}

func (m *affinityModel) closeSession() {
	c := m.clients[m.rng.IntN(len(m.clients))]
	if c.on == nil {
		return
	}
	nd := c.on
	for _, s := range nd.door.Sessions(func(s session.Info) bool { return m.holders[s.ID.Short()] == c.name }) {
		m.note("%s is closed", c.name)
		nd.door.CloseSession(s.ID, ending.Closed)
		c.on = nil
	}
}

// cutLink separates two nodes, whose requests must then be relayed.
func (m *affinityModel) cutLink() {
	a := m.anyNode()
	b := m.others(a)[m.rng.IntN(len(m.nodes)-1)]
	m.note("%s and %s are cut apart", a.name, b.name)
	m.net.Cut(a.host, b.host)
	m.visitAll(m.nodes, func(c *modelClient) bool { return m.mayChange(c, time.Now().Add(2*testHold)) == "" && m.some(c) })
	m.net.HealAll()
	m.settle(false)
}

// isolate cuts a node off from the others, while some clients send requests to their doors.
func (m *affinityModel) isolate(nd *node, d time.Duration, chosen func(*modelClient) bool) {
	m.note("%s is silent for %v", nd.name, d)
	m.net.Isolate(nd.host)
	check := m.startVisits(m.others(nd), chosen)
	time.Sleep(min(d, 5*time.Second))
	if d > 5*time.Second {
		m.gossip(nd, peer.StatusFailed)
		time.Sleep(d - 5*time.Second)
	}
	m.net.HealAll()
	m.gossip(nd, peer.StatusAlive)
	check()
}

func (m *affinityModel) pauseNode() {
	m.isolate(m.anyNode(), time.Duration(1+m.rng.IntN(7))*time.Second, func(c *modelClient) bool {
		return m.mayChange(c, time.Now().Add(2*testHold)) == "" && m.some(c)
	})
	m.settle(false)
}

// loseNode keeps a node away for longer than the hold. Only the clients that need it meanwhile lose their work.
func (m *affinityModel) loseNode() {
	nd, chosen := m.anyNode(), m.choose()
	m.forget(nd, chosen)

	m.losesNode = true
	m.isolate(nd, 3*testHold, chosen)
	m.losesNode = false

	m.settle(true)
}
