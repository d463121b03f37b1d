package admin

import (
	"context"
	"net/http"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/api"
	record "github.com/ushercluster/usher/agent/auth/audit"
	"github.com/ushercluster/usher/fsm/peer"
)

// TestSessionsSoon checks that ?soon returns a partial list first, and the complete list once it has been collected.
func TestSessionsSoon(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestCluster(t)
		defer r.close()
		r.node[n1].b.sessions = []api.Session{testSession("near", n1), testSession("other", n1)}
		r.node[n2].b.sessions = []api.Session{testSession("far", n2)}
		r.net.Cut(r.node[n1].host, r.node[n2].host)
		c := r.client(n1, r.tok.operator)
		defer c.Close()
		look := func(what string, atMost time.Duration, rows, missing int) time.Duration {
			t.Helper()
			began := time.Now()
			l, err := c.Sessions(context.Background(), api.SessionFilter{}, api.Soon())
			if err != nil || len(l.Items) != rows || len(l.Missing) != missing {
				t.Errorf("%s: %d rows, missing %v, %v; want %d rows, %d missing", what, len(l.Items), l.Missing, err, rows, missing)
			}
			if took := time.Since(began); took > atMost {
				t.Errorf("%s: took %v", what, took)
			}
			return l.Age.D()
		}
		look("while beta is asked", soonAfter, 2, 1)
		time.Sleep(peerTimeout + time.Second)
		if age := look("when beta has not answered", 0, 2, 1); age == 0 || age > peerTimeout {
			t.Errorf("age %v", age)
		}
		kept := func() string {
			return r.admin(request{method: http.MethodGet, path: "/v1/sessions?soon=true"}).header.Get(api.HeaderKept)
		}
		left, err := time.ParseDuration(kept())
		if err != nil {
			t.Fatal(err)
		}
		time.Sleep(left - time.Millisecond)
		if got := kept(); got != "1ms" {
			t.Errorf("just before it is renewed the list is kept for %q", got)
		}
		time.Sleep(time.Millisecond)
		if got := kept(); got != "" {
			t.Errorf("a list that is being renewed is kept for %q", got)
		}
		r.net.HealAll()
		if err := c.CloseSession(context.Background(), "other"); err != nil {
			t.Fatal(err)
		}
		look("after one has ended", soonAfter, 2, 0) // The list includes beta's sessions, but not the ended one.
	})
}

// TestOtherListsSoon checks ?soon on the other lists that are collected from all nodes, including the flags that show a running
// collection.
func TestOtherListsSoon(t *testing.T) {
	type state struct {
		rows, missing       int
		gathering, renewing bool
	}
	for name, ask := range map[string]func(*api.Client, ...api.Option) (state, error){
		"turned away": func(c *api.Client, opts ...api.Option) (state, error) {
			l, err := c.TurnedAway(context.Background(), opts...)
			return state{len(l.Items), len(l.Missing), l.Gathering, l.Renewing}, err
		},
		"snapshots": func(c *api.Client, opts ...api.Option) (state, error) {
			l, err := c.SavedSnapshots(context.Background(), opts...)
			return state{len(l.Items), len(l.Missing), l.Gathering, l.Renewing}, err
		},
		"accesses": func(c *api.Client, opts ...api.Option) (state, error) {
			l, err := c.Accesses(context.Background(), api.AccessFilter{}, opts...)
			return state{len(l.Items), len(l.Missing), l.Gathering, l.Renewing}, err
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := newTestCluster(t, func(id peer.ID, c *Config) {
					rows := func() int { // Only beta is slow and has two rows.
						if id == n2 {
							time.Sleep(time.Second)
							return 2
						}
						return map[peer.ID]int{n1: 1}[id]
					}
					c.TurnedAway = func() []api.TurnedAway { return make([]api.TurnedAway, rows()) }
					c.SavedSnapshots = func() ([]api.SavedSnapshot, error) { return make([]api.SavedSnapshot, rows()), nil }
					c.Accesses = func(record.Query) (record.Found, error) {
						return record.Found{Records: make([]record.Record, rows())}, nil
					}
				})
				defer r.close()
				c := r.client(n1, r.tok.operator)
				defer c.Close()
				look := func(what string, want state, opts ...api.Option) {
					t.Helper()
					if got, err := ask(c, opts...); err != nil || got != want {
						t.Errorf("%s: %+v, %v; want %+v", what, got, err, want)
					}
				}
				look("while beta is asked", state{1, 1, true, false}, api.Soon())
				time.Sleep(peerTimeout)
				look("when it has answered", state{3, 0, false, false}, api.Soon())
				time.Sleep(cacheFor)
				look("while it is asked again", state{3, 0, false, true}, api.Soon())
				look("who waits, for two rows", state{2, 0, false, false}, api.Page(2, ""))
			})
		})
	}
}
