package clustertest

import (
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/coder/websocket"

	"github.com/ushercluster/usher/agent/base/testtier"
)

// resident is a user with a session and an open WebSocket.
type resident struct {
	user
	owner *Node
	ws    *websocket.Conn
}

func (r resident) String() string {
	return fmt.Sprintf("the session on %s at the door of %s", r.owner.Name, r.door.Name)
}

// residents returns a user for every pair of a door and an owner.
func (b *bench) residents() []resident {
	var all []resident
	for _, door := range b.nodes {
		b.openOwn()
		for _, owner := range b.nodes {
			r := resident{user: b.own[owner.Name].through(door), owner: owner}
			if r.ws, _ = r.dial(); r.ws == nil {
				b.T.FailNow()
			}
			r.client.Timeout = time.Minute
			b.T.Cleanup(func() { _ = r.ws.CloseNow() })
			all = append(all, r)
		}
	}
	return all
}

// work sends messages and requests until the given time, and checks that the session's engine answers every one.
func (r resident) work(wg *sync.WaitGroup, fault string, until time.Time) {
	const interval = 700 * time.Millisecond
	messages := int(time.Until(until) / interval)
	wg.Go(func() {
		for i := 0; i < messages && r.ws.Write(r.t.Context(), websocket.MessageText, []byte(strconv.Itoa(i))) == nil; i++ {
			time.Sleep(interval)
		}
	})
	wg.Go(func() {
		for i := range messages {
			if _, got, err := r.ws.Read(r.t.Context()); err != nil || string(got) != strconv.Itoa(i) {
				r.t.Errorf("%s: %v received %q, %v, want message %d", fault, r, got, err, i)
				return
			}
		}
	})
	for _, method := range []string{http.MethodGet, http.MethodPost} {
		wg.Go(func() {
			for ; time.Now().Before(until); time.Sleep(interval) {
				if s := r.ask(method, "/", ""); s.Node != r.owner.Name || s.session() != r.session {
					r.t.Errorf("%s: %s of %v got %d %s from %q, %v, want its engine's response", fault, method, r, s.status,
						s.header.Get("X-Usher-Error"), s.Node, s.err)
					return
				}
			}
		})
	}
}

// To the other nodes, a paused node looks like an isolated one. Package peers tests what the paused door itself concludes.
func TestHiccupsCostNothing(t *testing.T) {
	t.Parallel()
	for _, length := range []time.Duration{time.Second, 3 * time.Second, 9 * time.Second} {
		t.Run(length.String(), func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				b := newBench(t, 3)
				all := b.residents()
				for i := range testtier.Size(1, 3) {
					n := b.Central()
					for range i {
						n = b.next(n)
					}
					next, last := b.next(n).Host, b.next(b.next(n)).Host
					for _, f := range []struct {
						name  string
						begin func()
					}{
						{"is isolated", func() { b.Net.Isolate(n.Host) }},
						{"cannot send", func() { b.Net.CutOneWay(n.Host, next); b.Net.CutOneWay(n.Host, last) }},
						{"cannot receive", func() { b.Net.CutOneWay(next, n.Host); b.Net.CutOneWay(last, n.Host) }},
						{"loses a link", func() { b.Net.Cut(n.Host, next) }},
						{"cannot send on a link", func() { b.Net.CutOneWay(n.Host, next) }},
						{"cannot receive on a link", func() { b.Net.CutOneWay(next, n.Host) }},
					} {
						var wg sync.WaitGroup
						for _, r := range all {
							r.work(&wg, n.Name+" "+f.name, time.Now().Add(length+5*time.Second))
						}
						time.Sleep(time.Second)
						f.begin()
						time.Sleep(length)
						b.Net.HealAll()
						if wg.Wait(); t.Failed() {
							return
						}
						b.Settle()
					}
				}
			})
		})
	}
}

func TestSessionsOfALostOwnerMoveOnceAndOnTime(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		name, key, value string
		crash            bool
		earliest, latest time.Duration
	}{
		{name: "crash", crash: true, latest: 2 * time.Second},
		{name: "silence", earliest: 10 * time.Second, latest: 12 * time.Second},
		{name: "no hold", key: "session.hold", value: "0s", earliest: 800 * time.Millisecond, latest: 2 * time.Second},
		{name: "long hold", key: "session.hold", value: "40s", earliest: 40 * time.Second, latest: 42 * time.Second},
		{name: "long node.fail_after", key: "node.fail_after", value: "30s", earliest: 29 * time.Second, latest: 50 * time.Second},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				b := newBench(t, 3)
				if c.key != "" {
					b.set(c.key, c.value)
				}
				all, victim, began := b.residents(), b.Node(2), time.Now()
				if c.crash {
					b.labs[victim.Name].down()
					victim.Crash()
				} else {
					b.Net.Isolate(victim.Host)
				}
				onTime := func(r resident, what string) {
					if took := time.Since(began); took < c.earliest || took > c.latest {
						t.Errorf("%v: %s after %v, want %v to %v", r, what, took, c.earliest, c.latest)
					}
				}
				var wg sync.WaitGroup
				targets := make([]string, len(all))
				for i, r := range all {
					switch {
					case r.door == victim:
					case r.owner != victim:
						r.work(&wg, c.name, began.Add(c.latest))
					default:
						wg.Go(func() {
							_, _, _ = r.ws.Read(t.Context())
							onTime(r, "the WebSocket closed")
						})
						wg.Go(func() {
							s := r.get("/")
							onTime(r, "the request ended")
							if targets[i] = s.Node; s.status != http.StatusOK || s.Node == victim.Name {
								t.Errorf("%v: status %d from %q, want 200 from another node", r, s.status, s.Node)
							}
						})
					}
				}
				wg.Wait()
				if b.Net.HealAll(); c.crash {
					b.labs[victim.Name].up()
					victim.Start()
					victim.WaitReady()
				}
				b.Settle()
				for i, r := range all {
					for _, door := range b.nodes {
						if targets[i] == "" {
							break
						}
						if s := r.through(door).get("/"); s.Node != targets[i] {
							t.Errorf("%v moved to %s, and then to %q at the door of %s", r, targets[i], s.Node, door.Name)
						}
					}
				}
			})
		})
	}
}

// Nothing records where a session with a client key is, so its node must stay the first choice although it is now on standby.
func TestHeldSessionsOutlastAReplacement(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		outage time.Duration
		stay   bool
	}{"back in time": {15 * time.Second, true}, "back too late": {35 * time.Second, false}} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				b := newBench(t, 3)
				b.set("session.hold", "20s")
				b.set("door.client_key_header", "X-Key")
				b.license("NUMBER_OF_CLUSTER_NODES;2")
				door, victim := b.Node(1), b.Node(2)
				become(b.Cluster, door, 10*time.Second, "n1 active, n2 active, n3 standby (license)")
				b.Settle()
				owners := func() []string {
					var wg sync.WaitGroup
					nodes := make([]string, 24)
					for i := range nodes {
						wg.Go(func() { nodes[i] = b.user(door).get("/", "X-Key", strconv.Itoa(i)).Node })
					}
					wg.Wait()
					return nodes
				}
				before := owners()
				b.Settle()
				b.Net.Isolate(victim.Host)
				back := time.Now().Add(c.outage)
				time.AfterFunc(c.outage, b.Net.HealAll)
				become(b.Cluster, door, 12*time.Second, "n1 active, n2 standby (replaced), n3 active")
				time.Sleep(time.Second)
				during := owners()
				if slices.Contains(during, "") || slices.Contains(during, victim.Name) != c.stay || c.stay && !slices.Equal(during, before) {
					t.Errorf("the keys were on %q, and on %q after the replacement; want them to stay: %t", before, during, c.stay)
				}
				time.Sleep(time.Until(back) + 5*time.Second)
				b.Settle()
				after := owners()
				for i, node := range before {
					if (c.stay || node == victim.Name) && after[i] != during[i] {
						t.Errorf("after %s returned, key %d went from %s to %q, want it to stay", victim.Name, i, during[i], after[i])
					}
				}
			})
		})
	}
}
