package clustertest

import (
	"fmt"
	"math/rand/v2"
	"net/http"
	"net/http/cookiejar"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
)

// TestUsersKeepTheirSharedServerWhateverHappensToNodes is the model of affinity for servers without an agent. Each seed applies every
// fault once, in a random order and to random nodes.
func TestUsersKeepTheirSharedServerWhateverHappensToNodes(t *testing.T) {
	for seed := range uint64(testtier.Size(2, 40)) {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				m := &sharedModel{sharedCluster: newSharedCluster(t, 2+int(seed%2), 3), rng: rand.New(rand.NewPCG(seed, 107))}
				m.run()
			})
		})
	}
}

// The ways in which a client of the model is recognized.
const (
	byCookie        = "cookie"
	byLastingCookie = "lasting cookie"
	byName          = "user name"
	byChosenKey     = "chosen key"
	byIssuedKey     = "issued key"
)

type sharedClient struct {
	browser
	kind, name string
	server     string // where its work is
	devices    int
}

type sharedModel struct {
	*sharedCluster
	rng     *rand.Rand
	clients []*sharedClient
}

func (m *sharedModel) run() {
	set(m.T, m.Node(1), "door.trusted_networks", "10.9.9.9/32")
	m.spec.Settings = map[string]string{
		"user.source": "header", "sign_in.access": "open", "door.client_key_query": "key", "session.idle_timeout": "30s",
	}
	if m.rng.IntN(4) > 0 { // Without this header, requests take the fast path.
		m.spec.Settings["door.client_key_header"] = issuedKeyHeader
	}
	m.share()
	m.addClients(m.Up())
	faults := []func(*Node){m.kill, m.powerOff, m.freeze, m.drain, m.restart, m.cutFromServer, m.split, m.restartAll, m.replace}
	for _, i := range m.rng.Perm(len(faults)) {
		m.addClients(m.Up())
		time.Sleep(100 * time.Millisecond) // A crash loses the traces that are still on their way.
		faults[i](m.anyOf(m.Up()))
		m.visit("right after the fault", m.Up())
		m.Settle()
		m.awaitRoutes()
		time.Sleep(3 * time.Second) // The nodes exchange the traces that they have missed.
		if m.T.Failed() {
			return
		}
	}
	m.checkCounts()
}

// checkCounts compares each server's count with its clients, first while all work, and then after all have left.
func (m *sharedModel) checkCounts() {
	time.Sleep(time.Minute) // Clients that have lost their cookies leave their earlier sessions behind.
	want := map[string]int{}
	for _, c := range m.clients {
		want[c.server]++
		for range 2 {
			c.door = m.anyOf(m.Up())
			m.request(c, "at the end")
		}
	}

	for _, wait := range []time.Duration{4 * time.Second, time.Minute} {
		time.Sleep(wait)
		for _, e := range m.enginesAt(m.anyOf(m.Up())) {
			if e.Sessions != want[e.Name] {
				m.T.Errorf("after %v, %s has %d sessions, want %d", wait, e.Name, e.Sessions, want[e.Name])
			}
		}
		clear(want)
	}
}

// keepingPages opens a WebSocket at another node than n, and returns a function that checks that it has survived.
func (m *sharedModel) keepingPages(n *Node) (check func()) {
	b := m.user(m.anyOf(m.except(n)))
	b.Get("/")
	ws, _ := b.dialEcho()
	return func() {
		defer ws.CloseNow()
		if !echoes(m.T, ws) {
			m.T.Errorf("a WebSocket at %s has ended with %s, want it open", b.door.Name, n.Name)
		}
	}
}

func (m *sharedModel) anyOf(nodes []*Node) *Node { return nodes[m.rng.IntN(len(nodes))] }

func (m *sharedModel) except(n *Node) []*Node {
	return slices.DeleteFunc(m.Up(), func(other *Node) bool { return other == n })
}

// addClients lets one client of each kind begin its work.
func (m *sharedModel) addClients(doors []*Node) {
	for _, kind := range []string{byCookie, byLastingCookie, byName, byChosenKey, byIssuedKey} {
		c := &sharedClient{browser: m.user(m.anyOf(doors)), kind: kind, name: fmt.Sprint("client", len(m.clients))}
		switch kind {
		case byName:
			c.browser = c.With("X-Forwarded-User", c.name)
		case byChosenKey:
			c.browser = c.IgnoringNewCookies()
		case byIssuedKey:
			if m.spec.Settings["door.client_key_header"] == "" {
				continue
			}
			c.browser = c.IgnoringNewCookies()
			c.server = c.Get("/issue/" + c.name).Node
			c.browser = c.With(issuedKeyHeader, c.name)
		}
		m.request(c, "at the beginning")
		m.clients = append(m.clients, c)
	}
}

// visit lets about half of the clients work at the same time. The others stay idle, so that their sessions may expire.
func (m *sharedModel) visit(when string, doors []*Node) {
	m.T.Log(time.Now().Format("04:05"), when)
	var requests sync.WaitGroup
	for _, c := range m.clients {
		if m.rng.IntN(2) == 0 {
			continue
		}
		c.door = m.anyOf(doors)
		c.forgetCookies()
		requests.Go(func() { m.request(c, when) })
	}
	requests.Wait()
}

// forgetCookies leaves the client only with what its kind relies on.
func (c *sharedClient) forgetCookies() {
	var kept []*http.Cookie
	switch {
	case c.kind == byLastingCookie:
		kept = slices.DeleteFunc(c.jar.all(), func(k *http.Cookie) bool { return !strings.HasSuffix(k.Name, "-last") })
	case c.kind == byName && c.devices < 2: // With more devices, the name would count as a shared account.
		c.devices++
	default:
		return
	}
	c.jar.cookies, _ = cookiejar.New(nil)
	c.jar.cookies.SetCookies(c.jar.url("/"), kept)
}

func (m *sharedModel) request(c *sharedClient, when string) {
	path := "/"
	if c.kind == byChosenKey {
		path = "/?key=" + c.name
	}
	for range 2 { // A page needs more than one request.
		got := c.Get(path)
		if c.server == "" {
			c.server = got.Node
		}
		if got.status != http.StatusOK || got.Node != c.server {
			m.T.Errorf("%s, %s (%s) at %s got %v from %q, want the response of %s", when, c.name, c.kind, c.door.Name, got, got.Node, c.server)
		}
	}
}

// workWithout serves old and new clients while a node is unavailable, also after its sessions' hold has ended.
func (m *sharedModel) workWithout(n *Node, why string) {
	m.visit(n.Name+" "+why, m.except(n))
	m.addClients(m.except(n))
	time.Sleep(time.Duration(m.rng.IntN(15)) * time.Second)
	m.visit(n.Name+" still "+why, m.except(n))
}

func (m *sharedModel) start(n *Node) {
	n.Start()
	n.WaitReady()
}

func (m *sharedModel) kill(n *Node) {
	defer m.keepingPages(n)()
	n.Crash()
	m.workWithout(n, "is killed")
	m.start(n)
}

func (m *sharedModel) powerOff(n *Node) {
	defer m.keepingPages(n)()
	m.Net.Isolate(n.Host)
	m.workWithout(n, "has no power")
	n.Crash()
	m.start(n)
}

func (m *sharedModel) freeze(n *Node) {
	defer m.keepingPages(n)()
	m.Net.Isolate(n.Host)
	m.workWithout(n, "is frozen")
	m.Net.HealAll()
}

func (m *sharedModel) restart(n *Node) {
	defer m.keepingPages(n)()
	n.Stop()
	m.workWithout(n, "is stopped")
	m.start(n)
}

// restartAll stops every node, and starts one of them without a quorum.
func (m *sharedModel) restartAll(first *Node) {
	others := m.except(first)
	for _, n := range m.Up() {
		n.Stop()
	}
	first.Start()
	time.Sleep(3 * time.Second)
	m.visit("only "+first.Name+" has started", m.Up())
	for _, n := range others {
		m.start(n)
	}
}

func (m *sharedModel) drain(n *Node) {
	m.succeeds(n.API().Drain(m.T.Context(), n.Name, api.StateChange{Deadline: api.Duration(time.Second)}))
	time.Sleep(3 * time.Second)
	m.visit(n.Name+" is drained", m.Up())
	m.addClients(m.Up())
	m.succeeds(n.API().Activate(m.T.Context(), n.Name, api.StateChange{}))
}

func (m *sharedModel) cutFromServer(n *Node) {
	server := m.servers[m.rng.IntN(len(m.servers))]
	m.Net.Cut(n.Host, server.node.Host)
	for _, state := range []string{"unhealthy", "dead"} { // Requests that take this route hang until its probes have failed.
		time.Sleep(17 * time.Second)
		m.visit(n.Name+" alone finds "+server.node.Name+" "+state, m.Up())
	}
	m.Net.HealAll()
}

func (m *sharedModel) split(n *Node) {
	defer m.keepingPages(n)()
	for _, other := range m.except(n) {
		m.Net.Cut(n.Host, other.Host)
	}
	m.visit(n.Name+" is split off", m.Up())
	time.Sleep(15 * time.Second)
	m.visit(n.Name+" is still split off", m.Up())
	m.addClients(m.Up())
	m.Net.HealAll()
	m.Settle() // The larger side does not ask the smaller one for its new clients before this.
}

// replace adds a node, and removes another.
func (m *sharedModel) replace(n *Node) {
	added := m.Add()
	m.JoinNode(added)
	m.Settle()
	m.awaitRoutes()
	time.Sleep(15 * time.Second) // The new node becomes eligible to vote.
	m.Settle()
	testkit.OK(m.T, m.WaitCentral().API().RemoveNode(m.T.Context(), n.Name, false))
	m.visit(n.Name+" is removed", m.except(n))
	n.Crash()
}
