package recovery

import (
	"bytes"
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/auth/pass"
	"github.com/ushercluster/usher/agent/door/affinity"
	"github.com/ushercluster/usher/agent/door/circuit"
	"github.com/ushercluster/usher/agent/door/ending"
	"github.com/ushercluster/usher/agent/door/peers"
	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/agent/placement"
	"github.com/ushercluster/usher/agent/wire/upstream"
	"github.com/ushercluster/usher/fsm/peer"
)

// fakeCluster is a cluster of services with real session tables. Tests change it only while all goroutines are idle.
type fakeCluster struct {
	*testing.T
	nodes  map[peer.ID]*machine
	limits session.Limits
	outs   *pass.SignOuts
}

// machine is a node with one engine.
type machine struct {
	session.Engine // nil; it supplies the methods that recovery does not call
	w              *fakeCluster
	id             peer.ID
	service        *Service
	down, refuses  bool
	health         peer.Health
	delay          time.Duration // how long calls from other nodes take
	pollErr        error
	silentUntil    time.Time // the engine does not respond to restart checks until then

	mu                sync.Mutex
	states            map[string]string
	changes           []string
	polls, puts, sent int
	checks            int
	start, problem    string // the prefix of the engine's cursors, and the problem that it reports with each state
	document          string // the document that the last restore named
}

func nodeID(letter rune) peer.ID { return peer.ID(strings.Repeat(string(letter), 16)) }

func (m *machine) Name() string                     { return "app" }
func (m *machine) MaxSessions() int                 { return 0 }
func (m *machine) Health() (peer.Health, time.Time) { return m.health, time.Now() }

func (m *machine) SessionStates(_ context.Context, since string, each func(string, []byte, string)) (string, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.polls++; m.pollErr != nil {
		return since, m.pollErr
	}
	n, _ := strconv.Atoi(strings.TrimPrefix(since, m.start))
	for _, id := range m.changes[min(n, len(m.changes)):] {
		each(id, append([]byte(nil), m.states[id]...), m.problem)
	}
	return m.start + strconv.Itoa(len(m.changes)), nil
}

func (m *machine) SessionsCursor(ctx context.Context, _ string) (string, error) {
	select {
	case <-time.After(time.Until(m.silentUntil)):
	case <-ctx.Done():
		return "", ctx.Err()
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	m.checks++
	return m.start + "0", nil
}

// restartEngine loses all states without a change of health.
func (m *machine) restartEngine() {
	m.states, m.changes, m.start = map[string]string{}, nil, m.start+"x-"
}

func (m *machine) RestoreSession(_ context.Context, id string, state []byte, h http.Header) (bool, error) {
	time.Sleep(100 * time.Millisecond)
	m.mu.Lock()
	defer m.mu.Unlock()
	m.document = h.Get("X-Usher-Document")
	if m.puts++; !m.refuses {
		m.states[id] = string(state)
	}
	return !m.refuses, nil
}

// startAgent gives the machine an empty session table and service.
func (m *machine) startAgent() {
	w := m.w
	limits := func(string) session.Limits { return w.limits }
	owner := session.NewOwner(session.Config{
		Self: m.id, Engines: []session.Engine{m}, Limits: limits, Now: time.Now, Wall: time.Now,
		Traces:       affinity.Open(affinity.Config{Now: time.Now, Wall: time.Now}),
		NewPool:      func(session.Engine) *upstream.Pool { return upstream.NewPool(upstream.Config{}) },
		Circuit:      func() circuit.Settings { return circuit.Settings{} },
		State:        func(peer.EngineID) peer.State { return peer.StateActive },
		Alternatives: func(peer.EngineID, string) session.Choice { return session.Choice{} },
	})
	m.service = New(w.Context(), Config{
		Self: m.id, Owner: owner, Limits: limits, Directory: w.directory, Call: w.call, Now: time.Now,
		SignOuts:  func() *pass.SignOuts { return w.outs },
		Reachable: func(id peer.ID) bool { return !w.nodes[id].down },
		Go:        func(f func()) bool { go f(); return true },
	})
}

func (w *fakeCluster) directory() *peers.Directory {
	dir := &peers.Directory{Nodes: map[peer.ID]peers.NodeInfo{}}
	for id := range w.nodes {
		dir.Nodes[id] = peers.NodeInfo{Name: string(id[:1]), Status: peer.StatusAlive}
	}
	return dir
}

func (w *fakeCluster) call(ctx context.Context, node peer.ID, _ string, in, out any) (err error) {
	m := w.nodes[node]
	select {
	case <-time.After(m.delay):
	case <-ctx.Done():
		return ctx.Err()
	}
	if q, ok := in.(FindRequest); ok {
		*out.(*Records), err = m.service.ServeFind(q)
		return err
	}
	var got Records
	if b, err := json.Marshal(in); err != nil || len(b) > peers.MaxCallBytes || json.Unmarshal(b, &got) != nil {
		w.Errorf("a call has %d bytes, %v; want valid JSON of at most %d", len(b), err, peers.MaxCallBytes)
	}
	m.mu.Lock()
	m.sent += len(got.Records)
	m.mu.Unlock()
	*out.(*KeepResponse), err = m.service.ServeKeep(got)
	return err
}

func (w *fakeCluster) node(letter rune) *machine { return w.nodes[nodeID(letter)] }

func (w *fakeCluster) run(d time.Duration) {
	for range d / time.Second {
		for _, m := range w.nodes {
			if !m.down {
				m.service.Tick(time.Second)
			}
		}
		synctest.Sleep(time.Second)
	}
}

func ada() session.Claim {
	return session.Claim{Session: session.ID{1}, Engine: "app", User: "ada", SignIn: session.SignIn{ID: 7, Revision: 1}}
}

// moved returns the claim for ada's session after it has left the lost node from.
func moved(from *machine, moves uint16) session.Claim {
	c := ada()
	c.Open, c.Moves, c.Left = session.OpenMove, moves, session.Move{From: peer.MakeEngineID(from.id, "app"), Why: placement.NodeLost}
	return c
}

// request returns the state that the engine has when the request reaches it.
func (m *machine) request(c session.Claim) string {
	l, f := m.service.cfg.Owner.BeginRequest(m.w.Context(), c)
	if f != nil {
		return string(f.Refusal)
	}
	defer l.End()
	if err := m.service.Restore(m.w.Context(), l.Session, c, http.Header{}); err != nil {
		return err.Error()
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.states[c.Session.Short()]
}

func (m *machine) want(c session.Claim, state, outcome string) {
	m.w.Helper()
	if got, is := m.request(c), m.service.Describe(c.Session, "app"); got != state || is.Restore != outcome {
		m.w.Errorf("the engine has %.20q and the outcome is %q, want %.20q and %q", got, is.Restore, state, outcome)
	}
}

// write changes ada's state in the engine.
func (m *machine) write(state string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.states[ada().Session.Short()], m.changes = state, append(m.changes, ada().Session.Short())
}

// move moves ada's session as an operator does.
func (m *machine) move(to *machine) error {
	r, c, _ := m.service.cfg.Owner.PrepareMove(ada().Session)
	release, err := m.service.Depart(m.w.Context(), r, to.id, ending.Moved)
	defer release()
	if c.Engine, c.Attempt = "app", 1; err == nil && to.service.cfg.Owner.Take(m.w.Context(), c) == nil {
		m.service.cfg.Owner.HandOver(r, peer.MakeEngineID(to.id, "app"), ending.Moved)
	}
	return err
}

func (m *machine) mustMove(to *machine) {
	m.w.Helper()
	if err := m.move(to); err != nil {
		m.w.Fatal(err)
	}
}

func (w *fakeCluster) wantErased() {
	w.Helper()
	for _, m := range w.nodes {
		if r := m.service.kept.get(ada().Session); r != nil && r.State != nil {
			w.Errorf("node %s still has the state, want it erased", m.id)
		}
	}
}

// scenarios runs each function on the nodes a to h. ada's state "1" is saved on a, whose keeper is b. f is none of a's keepers.
func scenarios(t *testing.T, all map[string]func(w *fakeCluster, a, b, f *machine)) {
	t.Helper()
	for name, scenario := range all {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				limits := session.Limits{SaveEvery: time.Second, IdleTimeout: time.Minute}
				w := &fakeCluster{t, map[peer.ID]*machine{}, limits, &pass.SignOuts{}}
				for _, letter := range "abcdefgh" {
					m := &machine{w: w, id: nodeID(letter), health: peer.Healthy, states: map[string]string{}, start: "x-"}
					m.startAgent()
					w.nodes[m.id] = m
				}
				a, c := w.node('a'), ada()
				c.Open = session.OpenNew
				a.request(c)
				a.write("1")
				w.run(time.Second)
				scenario(w, a, w.node('b'), w.node('f'))
			})
		})
	}
}

func TestSessionStateSurvivesLossOfItsOwner(t *testing.T) {
	// Each fault precedes the loss of the owner.
	all := map[string]func(w *fakeCluster, a, b, f *machine){}
	for name, fault := range map[string]func(w *fakeCluster, keeper *machine){
		"the loss of the owner":              func(*fakeCluster, *machine) {},
		"a keeper's restart without changes": func(w *fakeCluster, b *machine) { b.startAgent(); w.run(time.Second) },
		"a lost keeper":                      func(w *fakeCluster, b *machine) { b.down = true; w.run(time.Second) },
		"a keeper that has just come back":   func(w *fakeCluster, b *machine) { b.down = true; w.run(time.Second); b.startAgent(); b.down = false },
		"a slow keeper":                      func(_ *fakeCluster, b *machine) { b.delay = 3 * time.Second },
		"a hanging keeper":                   func(w *fakeCluster, b *machine) { b.startAgent(); b.delay = time.Hour; w.run(3 * time.Second) },
		"a long time without changes":        func(w *fakeCluster, _ *machine) { w.run(3 * time.Minute) },
		"no idle timeout":                    func(w *fakeCluster, _ *machine) { w.limits.IdleTimeout = 0; w.run(3 * time.Second) },
		"an application claims the engine":   func(w *fakeCluster, _ *machine) { w.limits.Application = "wiki"; w.run(time.Second) },
		"the longest idle timeout":           func(w *fakeCluster, _ *machine) { w.limits.IdleTimeout = 168 * time.Hour; w.run(3 * time.Second) },
	} {
		all[name] = func(w *fakeCluster, a, b, f *machine) {
			fault(w, b)
			a.down = true
			f.want(moved(a, 1), "1", api.StateRestored)
		}
	}
	scenarios(t, all)
}

func TestEngineRestartIsDetectedFromChangedPollCursor(t *testing.T) {
	scenarios(t, map[string]func(w *fakeCluster, a, b, f *machine){
		"to a poll": func(w *fakeCluster, a, _, _ *machine) {
			a.restartEngine()
			w.run(time.Second)
			a.want(ada(), "1", api.StateRestored)
		},
		"an engine that keeps its states gets no older one": func(w *fakeCluster, a, _, _ *machine) {
			a.restartEngine()
			a.write("2")
			w.run(time.Second)
			a.want(ada(), "2", "")
		},
		"cursors that never repeat cause no restore": func(w *fakeCluster, a, _, f *machine) {
			for i := range 3 {
				a.start += "y"
				a.write(strconv.Itoa(i))
				w.run(2 * time.Second)
			}
			a.want(ada(), "2", "")
			f.want(moved(a, 1), "2", api.StateRestored)
		},
		"cursors that never repeat are not checked": func(w *fakeCluster, a, _, _ *machine) {
			for range 3 {
				a.start += "y"
				w.run(time.Second)
			}
			if a.check(); a.checks != 0 {
				w.Errorf("there are %d checks while each cursor differs, want none", a.checks)
			}
			w.run(time.Second)
			if a.check(); a.checks != 1 {
				w.Errorf("there are %d checks after a cursor has repeated, want 1", a.checks)
			}
		},
		"an engine that starts slowly behind an open port": func(w *fakeCluster, a, _, _ *machine) {
			a.restartEngine()
			a.silentUntil = time.Now().Add(21 * time.Second)
			a.check()
			a.want(ada(), "1", api.StateRestored)
		},
		"a check that hangs is waited for once": func(w *fakeCluster, a, _, _ *machine) {
			a.silentUntil = time.Now().Add(time.Hour)
			if first, second := a.check(), a.check(); first != 30*time.Second || second != 2*time.Second {
				w.Errorf("the checks take %v and %v, want 30s and 2s", first, second)
			}
		},
		"an engine that serves others is not waited for": func(w *fakeCluster, a, _, _ *machine) {
			a.silentUntil = time.Now().Add(time.Hour)
			l, _ := a.service.cfg.Owner.BeginRequest(w.Context(), ada())
			time.AfterFunc(time.Second, func() { l.Responded(false); l.End() })
			if got := a.check(); got != 2*time.Second {
				w.Errorf("the check takes %v, want 2s", got)
			}
		},
		"waiting requests share a check": func(w *fakeCluster, a, _, _ *machine) {
			a.restartEngine()
			e := a.service.cfg.Owner.Engines()["app"]
			a.service.sources[e].checking.acquire(w.Context())
			var requests sync.WaitGroup
			for range 10 {
				requests.Go(func() { a.service.CheckRestart(w.Context(), e); a.want(ada(), "1", api.StateRestored) })
			}
			synctest.Wait()
			a.service.sources[e].checking.release()
			if requests.Wait(); a.checks != 1 || a.puts != 1 {
				w.Errorf("10 requests cause %d checks and %d restores, want 1 of each", a.checks, a.puts)
			}
		},
	})
}

// check calls CheckRestart for the machine's engine, and returns how long the call took.
func (m *machine) check() time.Duration {
	began := time.Now()
	m.service.CheckRestart(m.w.Context(), m.service.cfg.Owner.Engines()["app"])
	return time.Since(began)
}

// crash restarts a node's agent and engine after the given time.
func (m *machine) crash(down time.Duration) {
	m.down = true
	m.w.run(down)
	m.restartEngine()
	m.startAgent()
	m.down = false
	m.w.run(2 * time.Second)
}

func TestStateOfIdleSessionSurvivesRollingRestart(t *testing.T) {
	all := map[string]func(w *fakeCluster, a, b, f *machine){
		"the keeper stops at once": func(w *fakeCluster, a, b, _ *machine) {
			a.restartEngine()
			a.startAgent()
			b.service.Flush(w.Context())
			b.startAgent()
			a.want(ada(), "1", api.StateRestored)
		},
		"the owner stays down": func(w *fakeCluster, a, b, f *machine) {
			a.down = true
			w.run(time.Second)
			b.crash(0)
			w.node('c').crash(0)
			f.want(moved(a, 1), "1", api.StateRestored)
		},
		"copies do not keep each other alive": func(w *fakeCluster, a, b, _ *machine) {
			for range 20 {
				a.crash(0)
				b.crash(0)
			}
			w.wantErased()
		},
		"a copy is sent once": func(w *fakeCluster, a, b, _ *machine) {
			a.crash(0)
			if w.run(10 * time.Second); a.sent != 1 || b.sent != 1 {
				w.Errorf("the owner received %d records and the keeper %d, want 1 each", a.sent, b.sent)
			}
		},
	}
	for _, order := range []string{"abcdefgh", "hgfedcba", "abab", "acbd"} {
		for _, down := range []time.Duration{0, 3 * time.Second} {
			all[fmt.Sprint(order, " down for ", down)] = func(w *fakeCluster, a, _, _ *machine) {
				for _, letter := range order {
					w.node(letter).crash(down)
				}
				a.want(ada(), "1", api.StateRestored)
			}
		}
	}
	scenarios(t, all)
}

func TestDescribeReportsIncompleteAndFailedSaves(t *testing.T) {
	scenarios(t, map[string]func(w *fakeCluster, a, b, f *machine){
		"until it ends": func(w *fakeCluster, a, _, f *machine) {
			for _, tt := range [][2]string{{"incomplete", "incomplete"}, {"", "saved"}, {"private", "saved"}, {"failed", "failed"}} {
				a.problem = tt[0]
				a.write("1")
				w.run(time.Second)
				if got := a.service.Describe(ada().Session, "app").Save; got != tt[1] {
					w.Errorf("the problem %q is shown as %q, want %q", tt[0], got, tt[1])
				}
			}
			f.want(moved(a, 1), "1", api.StateRestored)
		},
	})
}

func TestRestoreNamesDocumentAsEngineKnowsIt(t *testing.T) {
	all := map[string]func(w *fakeCluster, a, b, f *machine){}
	for _, tt := range []struct{ application, first, requested, want string }{
		{"apps", "", "apps:sales", "sales"}, {"apps", "apps:sales", "", "sales"}, {"apps", "apps:sales", "apps:apps:a b", "apps%3Aa+b"},
		{"apps", "", "", ""}, {"", "", "apps:sales", "apps%3Asales"}, {"", "", ":sales", "%3Asales"},
	} {
		all[fmt.Sprint(tt)] = func(w *fakeCluster, a, _, f *machine) {
			c := ada()
			w.limits.Application, c.Document = tt.application, tt.first
			a.request(c)
			a.mustMove(f)
			c = moved(a, 1)
			c.Document = tt.requested
			if f.want(c, "1", api.StateRestored); f.document != tt.want {
				w.Errorf("the engine gets the document %q, want %q", f.document, tt.want)
			}
		}
	}
	scenarios(t, all)
}

func TestNewestOfSeveralSavedStatesIsRestored(t *testing.T) {
	scenarios(t, map[string]func(w *fakeCluster, a, b, f *machine){
		"the keeper takes over and is lost too": func(w *fakeCluster, a, b, f *machine) {
			a.down = true
			b.want(moved(a, 1), "1", api.StateRestored)
			w.run(time.Second)
			b.down = true
			f.want(moved(b, 2), "1", api.StateRestored)
		},
		"a former owner keeps saving, and gets the session back": func(w *fakeCluster, a, _, f *machine) {
			f.want(moved(a, 1), "1", api.StateRestored)
			f.write("2")
			w.run(time.Second)
			a.write("stale")
			w.run(time.Second)
			f.down = true
			a.want(moved(f, 2), "2", api.StateRestored)
		},
		"the user never arrives on the new engine": func(w *fakeCluster, a, _, f *machine) {
			h := w.node('h')
			h.request(moved(a, 1))
			w.run(20 * time.Second)
			a.write("2")
			w.run(time.Second)
			f.want(moved(a, 1), "2", api.StateRestored)
		},
		"the first new engine fails too": func(w *fakeCluster, a, _, f *machine) {
			c := moved(w.node('e'), 2)
			a.down, c.CookieNode = true, a.id
			f.want(c, "1", api.StateRestored)
		},
		"only the agent restarts": func(w *fakeCluster, a, _, f *machine) {
			a.write("2")
			a.startAgent()
			a.want(ada(), "2", "")
			w.run(time.Second)
			a.down = true
			f.want(moved(a, 1), "2", api.StateRestored)
		},
		"the machine restarts": func(_ *fakeCluster, a, _, _ *machine) {
			a.states, a.changes = map[string]string{}, nil
			a.startAgent()
			a.want(ada(), "1", api.StateRestored)
		},
		"only the engine restarts": func(w *fakeCluster, a, _, _ *machine) {
			a.states, a.changes, a.health = map[string]string{}, nil, peer.Dead
			w.run(time.Second)
			a.health = peer.Healthy
			a.want(ada(), "1", api.StateRestored)
		},
		"the agent stops": func(w *fakeCluster, a, _, f *machine) {
			a.write("2")
			a.service.Flush(w.Context())
			a.down = true
			f.want(moved(a, 1), "2", api.StateRestored)
		},
		"concurrent requests wait for one restore": func(w *fakeCluster, a, _, f *machine) {
			var requests sync.WaitGroup
			for range 6 {
				requests.Go(func() { f.want(moved(a, 1), "1", api.StateRestored) })
			}
			synctest.Wait()
			o := f.service.cfg.Owner
			r, _ := o.EnterKnown(ada().Session, o.Engines()["app"], 0, session.ClientAddr{}, []byte("ada"), nil, session.SignInRef{})
			if r != nil {
				w.Error("EnterKnown admits a request during the restore, want nil")
			}
			requests.Wait()
			f.write("2")
			if f.want(moved(a, 1), "2", api.StateRestored); f.puts != 1 {
				w.Errorf("the requests cause %d restores, want 1", f.puts)
			}
		},
	})
}

func TestPlannedMoveCarriesTheLatestState(t *testing.T) {
	scenarios(t, map[string]func(w *fakeCluster, a, b, f *machine){
		"a request finishes, and a new one waits": func(w *fakeCluster, a, _, f *machine) {
			l, _ := a.service.cfg.Owner.BeginRequest(w.Context(), ada())
			late := make(chan string, 1)
			time.AfterFunc(time.Second/2, func() { late <- a.request(ada()) })
			time.AfterFunc(time.Second, func() { a.write("2"); l.End() })
			if a.mustMove(f); <-late != string(session.RefusedMoved) {
				w.Error("a request reached the old engine during the move, want it redirected")
			}
			a.down = true
			f.want(moved(a, 1), "2", api.StateRestored)
		},
		"the user is idle while several nodes are maintained": func(w *fakeCluster, a, b, f *machine) {
			g, e := w.node('g'), w.node('e')
			a.write("2")
			a.mustMove(f)
			f.mustMove(g)
			a.down = true
			b.startAgent()
			f.startAgent()
			w.run(time.Second)
			e.want(moved(a, 1), "2", api.StateRestored)
			w.run(confirmAfter)
			e.request(ada())
			g.service.cfg.Owner.End(ada().Session, ending.Moved) // simulate the expiry of the unused copy of the session on g
			w.run(2 * time.Second)
			e.down = true
			b.want(moved(e, 2), "2", api.StateRestored)
		},
		"the state cannot be saved": func(w *fakeCluster, a, _, f *machine) {
			if a.pollErr = errors.New("status 500"); a.move(f) == nil {
				w.Error("the move succeeded although the state could not be saved, want an error")
			}
			a.want(ada(), "1", "")
			a.health = peer.Unhealthy
			a.mustMove(f)
			f.want(moved(a, 1), "1", api.StateRestored)
		},
	})
}

func TestStateIsNeverRestoredForAnotherUserOrSession(t *testing.T) {
	scenarios(t, map[string]func(w *fakeCluster, a, b, f *machine){
		"another session with the same short ID": func(_ *fakeCluster, a, _, f *machine) {
			c := moved(a, 1)
			c.Session[15]++
			f.want(c, "", api.StateNotFound)
		},
		"another user": func(w *fakeCluster, a, _, f *machine) {
			c := moved(a, 1)
			c.User = "bob"
			f.want(c, ErrOtherUser.Error(), api.StatePending)
			w.run(2 * time.Second)
			f.want(moved(a, 1), "1", api.StateRestored)
		},
		"an anonymous request comes first": func(_ *fakeCluster, a, _, f *machine) {
			c := moved(a, 1)
			c.User, c.SignIn = "", session.SignIn{}
			f.want(c, ErrOtherUser.Error(), api.StatePending)
			c.User = "ada"
			f.want(c, "1", api.StateRestored)
		},
		"another application": func(w *fakeCluster, a, _, f *machine) {
			w.limits.Application = "wiki"
			f.want(moved(a, 1), "", api.StateDenied)
		},
		"a new sign-in after a sign-out": func(w *fakeCluster, a, _, f *machine) {
			a.down, w.outs = true, &pass.SignOuts{Users: map[string]uint64{"ada": 5}}
			c := moved(a, 1)
			c.SignIn = session.SignIn{ID: 8, Revision: 6}
			f.want(c, "", api.StateDenied)
			w.run(time.Second)
			w.wantErased()
		},
	})
}

func TestUnusableStateIsNotRestored(t *testing.T) {
	scenarios(t, map[string]func(w *fakeCluster, a, b, f *machine){
		"too large": func(w *fakeCluster, a, b, f *machine) {
			largest := strings.Repeat("<", maxState)
			a.write(largest)
			w.run(time.Second)
			b.want(moved(a, 1), largest, api.StateRestored)
			b.write(largest + "<")
			if w.run(time.Second); b.service.Describe(ada().Session, "app").Save != api.StateTooLarge {
				w.Error("Describe does not report an oversized state before the move, want too_large")
			}
			f.want(moved(b, 2), "", api.StateTooLarge)
		},
		"refused": func(_ *fakeCluster, a, _, f *machine) { f.refuses = true; f.want(moved(a, 1), "", api.StateRefused) },
		"owner and keeper are lost": func(_ *fakeCluster, a, b, f *machine) {
			a.down, b.down = true, true
			f.want(moved(a, 1), "", api.StateNotFound)
		},
		"discarded": func(w *fakeCluster, a, _, _ *machine) { a.write(""); w.run(time.Second); w.wantErased() },
		"ended": func(w *fakeCluster, a, _, _ *machine) {
			a.service.cfg.Owner.End(ada().Session, ending.Moved)
			w.run(time.Second)
			w.wantErased()
		},
		"timed out": func(w *fakeCluster, a, _, _ *machine) { a.down = true; w.run(80 * time.Second); w.wantErased() },
	})
}

func TestRecoveryMakesNoUnnecessaryCalls(t *testing.T) {
	scenarios(t, map[string]func(w *fakeCluster, a, b, f *machine){
		"an unchanged state is sent once": func(w *fakeCluster, a, b, f *machine) {
			w.limits.SaveEvery = 5 * time.Second
			a.write("1")
			if w.run(10 * time.Second); a.polls != 3 || b.sent != 1 || f.polls != 0 {
				w.Errorf("%d polls, %d records, %d polls of an engine without sessions, want 3, 1 and 0", a.polls, b.sent, f.polls)
			}
		},
		"turned off": func(w *fakeCluster, a, _, f *machine) {
			w.limits.SaveEvery = 0
			w.run(5 * time.Second)
			if w.wantErased(); a.polls != 1 || f.request(moved(a, 1)) != "" || a.service.Describe(ada().Session, "app") != nil {
				w.Error("recovery still polls, restores or describes after it was turned off, want it inactive")
			}
		},
	})
}

func TestKeepersAreNextNodesWithOtherSitesFirst(t *testing.T) {
	// The sites are those of the nodes a, b, c and so on. "-" is a lost node, and "?" a removed one.
	for _, tt := range []struct{ sites, owner, want string }{
		{"1", "a", "[]"}, {"11111", "d", "[e a b]"}, {"1-111", "a", "[c d e]"}, {"11112", "a", "[e b c]"}, {"?1112", "a", "[b e c]"},
	} {
		nodes := map[peer.ID]peers.NodeInfo{}
		for i, site := range tt.sites {
			if site != '?' {
				nodes[peer.ID("abcde"[i:i+1])] = peers.NodeInfo{Site: string(site)}
			}
		}
		if got := keepersOf(peer.ID(tt.owner), nodes, func(id peer.ID) bool { return nodes[id].Site != "-" }); fmt.Sprint(got) != tt.want {
			t.Errorf("keepersOf(%s) with the sites %s = %v, want %s", tt.owner, tt.sites, got, tt.want)
		}
	}
}

func TestFullStoreEvictsOldestRecords(t *testing.T) {
	var s store
	state := make([]byte, maxStore/100)
	for i := range byte(110) {
		s.put(&Record{Session: session.ID{i}, State: state}, time.Time{})
	}
	if s.bytes > maxStore || s.evicted != 11 || s.get(session.ID{10}) != nil || s.get(session.ID{11}) == nil {
		t.Errorf("the store has %d bytes and evicted %d records, want at most %d and the 11 oldest", s.bytes, s.evicted, maxStore)
	}
}

func TestBatchOfRecordsStaysWithinCallSizeLimit(t *testing.T) {
	const most = math.MaxUint64
	for _, size := range []int{1, 1000, 24000, maxState} {
		var all []*Record
		for range 200 {
			all = append(all, &Record{
				Session: session.ID(bytes.Repeat([]byte{255}, 16)), Application: strings.Repeat("a", 128), User: make([]byte, 256),
				SignIn: session.SignIn{ID: most, Revision: most, Until: math.MaxInt64, Origin: pass.Origin{Subject: most, Session: most}},
				Engine: peer.MakeEngineID(nodeID('a'), strings.Repeat("e", 63)), Moves: math.MaxInt32, Sequence: math.MaxInt64,
				Life: math.MaxInt64, Problem: api.StateIncomplete, State: make([]byte, size),
			})
		}
		if b, err := json.Marshal(Records{firstBatch(all), rand.Text()}); err != nil || len(b) > peers.MaxCallBytes {
			t.Errorf("states of %d bytes: the call has %d bytes, %v; want at most %d", size, len(b), err, peers.MaxCallBytes)
		}
	}
}
