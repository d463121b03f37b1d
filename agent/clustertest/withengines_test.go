package clustertest

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm/peer"
)

// logLines records what an agent logs.
type logLines struct {
	mu  sync.Mutex
	all []string
}

// Write implements io.Writer; zerolog writes a line at a time.
func (l *logLines) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.all = append(l.all, string(bytes.TrimSpace(p)))
	return len(p), nil
}

func (l *logLines) len() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(l.all)
}

// has reports whether a line after the first n holds all the parts.
func (l *logLines) has(n int, parts ...string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
next:
	for _, line := range l.all[n:] {
		for _, p := range parts {
			if !strings.Contains(line, p) {
				continue next
			}
		}
		return true
	}
	return false
}

// clusterWithEngines is a cluster in which every node has a fakeEngine and a recorded log.
type clusterWithEngines struct {
	*Cluster

	// These maps are keyed by node name.
	engines map[string]*fakeEngine
	logs    map[string]*logLines
	access  map[string]*logLines // access logs in the combined log format
	apis    map[string]*api.Client
	ids     map[string]peer.EngineID
	own     map[string]browser // a user at each door whose session is on that node's own engine

	keep   map[string]bool // IDs of sessions that are kept between checks
	random sharedRandom
	serial atomic.Int64 // for uniqueName
	step   string       // context for error messages; set between checks
}

func newClusterWithEngines(t *testing.T, n int, options ...func(*Node)) *clusterWithEngines {
	c := &clusterWithEngines{
		engines: map[string]*fakeEngine{}, logs: map[string]*logLines{}, access: map[string]*logLines{}, apis: map[string]*api.Client{},
		ids: map[string]peer.EngineID{},
	}
	c.Cluster = New(t, n, func(n *Node) {
		c.engines[n.Name], c.logs[n.Name] = newFakeEngine(t, n), &logLines{}
		c.access[n.Name] = &logLines{}
		n.Log, n.Access = c.logs[n.Name], c.access[n.Name]
		n.Config.API.Listen = n.Host.IP() + ":14748"
		for _, option := range options {
			option(n)
		}
	})
	for _, n := range c.Up() {
		c.apis[n.Name] = n.API()
		c.ids[n.Name] = peer.MakeEngineID(n.ID(), "fake")
	}
	return c
}

// sharedRandom returns the same pseudorandom sequence in every run. It is safe for concurrent use.
type sharedRandom struct{ calls atomic.Uint64 }

func (d *sharedRandom) intN(n int) int { return rand.New(rand.NewPCG(1, d.calls.Add(1))).IntN(n) }

// randomAPI returns the name of a random node, and a client of its API.
func (c *clusterWithEngines) randomAPI() (string, *api.Client) {
	n := c.nodes[c.random.intN(len(c.nodes))]
	return n.Name, c.apis[n.Name]
}

func (c *clusterWithEngines) set(key, value string) (at string) {
	c.T.Helper()
	at, api := c.randomAPI()
	if _, err := api.SetSetting(c.T.Context(), key, value); err != nil {
		c.T.Fatalf("set %s = %s on %s: %v", key, value, at, err)
	}
	return at
}

func (c *clusterWithEngines) unset(key string) (at string) {
	c.T.Helper()
	at, api := c.randomAPI()
	if _, err := api.UnsetSetting(c.T.Context(), key); err != nil {
		c.T.Fatalf("unset %s on %s: %v", key, at, err)
	}
	return at
}

// sessions lists the sessions of the whole cluster through a node's API.
func (c *clusterWithEngines) sessions(n *Node, f api.SessionFilter) []api.Session {
	out, err := c.apis[n.Name].Sessions(c.T.Context(), f)
	if err != nil || len(out.Missing) > 0 {
		c.T.Errorf("list sessions on %s: %v, missing %v; want a complete list", n.Name, err, out.Missing)
	}
	return out.Items
}

// keepSessions exempts the current sessions from closeSessions.
func (c *clusterWithEngines) keepSessions() {
	c.keep = map[string]bool{}
	for _, s := range c.sessions(c.nodes[0], api.SessionFilter{}) {
		c.keep[s.ID] = true
	}
}

// closeSessions closes the sessions that a check has opened.
func (c *clusterWithEngines) closeSessions() {
	at, client := c.randomAPI()
	for _, s := range c.sessions(c.nodes[0], api.SessionFilter{}) {
		if c.keep[s.ID] {
			continue
		}
		if err := client.CloseSession(c.T.Context(), s.ID); err != nil && problemCode(err) != string(api.CodeNotFound) {
			c.T.Errorf("close session on %s: %v", at, err)
		}
	}
}

// engine returns the node's own view of its engine.
func (c *clusterWithEngines) engine(n *Node) api.Engine {
	e, err := c.apis[n.Name].Engine(c.T.Context(), c.ids[n.Name])
	if err != nil {
		c.T.Errorf("engine of %s: %v", n.Name, err)
	}
	return e
}

// openOwnSessions gives each node a user at its door whose session is on the node's own engine. It drains the other nodes while
// it opens each session.
func (c *clusterWithEngines) openOwnSessions() {
	c.own = map[string]browser{}
	for i, n := range c.nodes {
		c.drain(n, false)
		for j, other := range c.nodes {
			if j == i-1 || i == 0 && j > 0 {
				c.drain(other, true) // the first round drains all other nodes; later rounds need to drain only the previous one
			}
		}
		time.Sleep(200 * time.Millisecond)
		u := c.NewBrowser(n)
		s := u.Get("/")
		if s.Node != n.Name {
			c.T.Fatalf("%s: while the others drain, a new session at %s is on %q with status %d, want it on that node",
				c.step, n.Name, s.Node, s.status)
		}
		u.session = s.session()
		c.own[n.Name] = u
	}
	for _, n := range c.nodes {
		c.drain(n, false)
	}
	time.Sleep(200 * time.Millisecond)
}

// drain drains a node, or activates it again.
func (c *clusterWithEngines) drain(n *Node, on bool) {
	c.T.Helper()
	at, client := c.randomAPI()
	change := client.Activate
	if on {
		change = client.Drain
	}
	if _, err := change(c.T.Context(), n.Name, api.StateChange{}); err != nil {
		c.T.Fatalf("drain %s: %t, on %s: %v", n.Name, on, at, err)
	}
}

// next returns the node after n.
func (c *clusterWithEngines) next(n *Node) *Node {
	for i, m := range c.nodes {
		if m == n {
			return c.nodes[(i+1)%len(c.nodes)]
		}
	}
	return n
}

// within is like Eventually, but may be called from any goroutine.
func (c *clusterWithEngines) within(limit time.Duration, what string, cond func() bool) {
	for end := time.Now().Add(limit); !cond(); time.Sleep(20 * time.Millisecond) {
		if time.Now().After(end) {
			c.T.Errorf("timed out after %v waiting for: %s", limit, what)
			return
		}
	}
}

// uniqueName returns a unique name.
func (c *clusterWithEngines) uniqueName(kind string) string {
	return fmt.Sprintf("%s-%d", kind, c.serial.Add(1))
}
