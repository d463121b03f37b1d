package clustertest

import (
	"fmt"
	"net/http"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent"
	"github.com/ushercluster/usher/agent/api"
)

// arrive sends one new user every 100 ms to the doors in turn, and counts them by the node that responds. Each has its own name if
// named is true.
func (b *bench) arrive(users int, path string, named bool) map[string]int {
	on := map[string]int{}
	for i := range users {
		var fields []string
		if named {
			fields = []string{"X-Forwarded-User", fmt.Sprint("user", i)}
		}
		u := b.user(b.nodes[i%len(b.nodes)])
		s := u.get(path, fields...)
		if s.status == http.StatusFound {
			s = u.get(s.header.Get("Location"), fields...)
		}
		on[s.Node]++
		time.Sleep(100 * time.Millisecond)
	}
	return on
}

// expectFailing checks that every node warns about exactly the given engines.
func (b *bench) expectFailing(when string, want ...string) {
	b.T.Helper()
	time.Sleep(3 * time.Second) // for gossip
	for _, n := range b.Up() {
		s, err := n.API().Status(b.T.Context())
		var got []string
		for _, w := range s.Alarms {
			if w.Code == api.WarnEngineFailing {
				got = append(got, w.ID)
			}
		}
		if err != nil || !slices.Equal(got, want) {
			b.T.Errorf("%s: %s warns of %q (%v), want %q", when, n.Name, got, err, want)
		}
	}
}

func TestEngineThatFailsFastGetsAtMostItsShareAndAWarning(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		name, path string
		status     int64
		named      bool
	}{
		{"500", "/", 500, false},
		{"500 after a redirect", "/start", 500, false},
		{"404", "/", 404, true},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				const users = 240 // It gets 43 with a deviation of 6, so it does not reach a third by chance.
				b := newBench(t, 3)
				b.set("door.trusted_networks", "10.9.9.0/24")
				b.set("user.source", "header")
				for _, n := range b.nodes[1:] {
					n.Machine.Store(&agent.Machine{Cores: 6, CPUPermille: 1000})
				}
				time.Sleep(time.Minute)
				b.labs["n1"].failWith.Store(c.status)
				if on := b.arrive(users, c.path, c.named); on["n1"] > users/3 {
					t.Errorf("users by node: %v, want at most a third on n1", on)
				}
				b.expectFailing("while it fails", "engine_failing/n1/lab")
				b.labs["n1"].failWith.Store(0)
				b.arrive(users, c.path, c.named)
				b.expectFailing("after its recovery")
			})
		})
	}
}

func TestOneUserWithMissingPagesCannotBlameAnEngine(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		b := newBench(t, 3)
		b.arrive(90, "/.well-known/missing", false)
		b.expectFailing("after 90 missing pages")
		if on := b.arrive(90, "/", false); min(on["n1"], on["n2"], on["n3"]) < 20 {
			t.Errorf("other users by node: %v, want about 30 on each", on)
		}
	})
}

// The restarted node's own door is among the three. It has seen all engines for equally long.
func TestRestartedNodeIsNotFlooded(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		b := newBench(t, 3)
		b.set("placement.slow_start", "2m")
		time.Sleep(3 * time.Minute)
		b.Node(3).Stop()
		for i := range 200 {
			b.user(b.nodes[i%2]).get("/")
		}
		time.Sleep(15 * time.Second) // The engines report their sessions, which stop being new.
		b.Node(3).Start()
		b.Node(3).WaitReady()
		b.Settle()
		if on := b.arrive(240, "/", false); on["n3"] == 0 || on["n3"] > 60 { // Its share rises from 5 to 13 %.
			t.Errorf("users by node: %v, want about 20 on n3", on)
		}
	})
}
