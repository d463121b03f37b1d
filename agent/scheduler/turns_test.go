package scheduler

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// fencedEngine reloads a document in a minute. It fails a reload that has a lower fencing token than an earlier one, or overlaps it.
type fencedEngine struct {
	mu     sync.Mutex
	fences map[string]uint64
	busy   map[string]bool
}

func (e *fencedEngine) reload(ctx context.Context, j Job) Outcome {
	document := strings.ToLower(j.Document)
	e.mu.Lock()
	isRefused := e.busy[document] || j.Fence < e.fences[document]
	if !isRefused {
		e.fences[document], e.busy[document] = j.Fence, true
	}
	e.mu.Unlock()
	if isRefused {
		return Outcome{Err: errors.New("stale_fence")}
	}

	out := busyFor(time.Minute)(ctx, j)
	e.mu.Lock()
	defer e.mu.Unlock()
	e.busy[document] = false
	return out
}

// reloadTogether starts a task for each document at once. The nodes' starts are confirmed in a random order.
func reloadTogether(c *cluster, seed uint64, documents []string) {
	e := &fencedEngine{fences: map[string]uint64{}, busy: map[string]bool{}}
	for _, m := range c.nodes {
		m.work = e.reload
	}

	r := rand.New(rand.NewPCG(seed, 0))
	c.fault = func(peer.ID, fsm.Command) fault { return fault{delay: time.Duration(r.IntN(50)) * time.Millisecond} }
	c.must(&fsm.SetSetting{Key: "scheduler.parallel", Value: "14"})
	c.must(&fsm.SetSetting{Key: "document.ignore_case", Value: "true"})
	for i, document := range documents {
		name := fmt.Sprint("t", i)
		c.put(fsm.Task{Name: name, Document: document, Attempts: 1, Timeout: 2 * time.Minute, CatchUp: time.Minute, Triggers: triggers("external")})
		c.must(&fsm.RequestRun{Task: name})
	}
	c.lead(c.nodes[0])
}

func (c *cluster) wantFirstAttemptsSucceeded(tasks int) {
	c.t.Helper()
	for i := range tasks {
		if o := c.only(fmt.Sprint("t", i)); o.State != fsm.OccurrenceSucceeded || o.Attempt != 1 {
			c.t.Errorf("task %s is %s at attempt %d (%s), want it to succeed at the first", o.Task, o.State, o.Attempt, o.Error)
		}
	}
}

// The last reload waits much longer than its timeout.
func TestReloadsOfOneDocumentRunInTurnAndSpendNoAttempt(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	for seed := range uint64(3) {
		bubble(t, func(t *testing.T) {
			c := newCluster(t, 1)
			documents := strings.Fields("stock " + strings.Repeat("sales Sales ", 6))
			reloadTogether(c, seed, documents)

			time.Sleep(30 * time.Second)
			v, waiting := c.truth.View(), 0
			for _, o := range v.OpenOccurrences() {
				if TurnReason(v, o) != "" {
					waiting++
				}
			}
			if waiting != 11 {
				t.Errorf("%d reloads say that they wait, want all but the first of each document, 11", waiting)
			}

			time.Sleep(12 * time.Minute)
			c.wantFirstAttemptsSucceeded(len(documents))
		})
	}
}

func TestReloadWaitsForAnotherNodeOnlyIfTheyShareTheEngine(t *testing.T) {
	for _, shared := range []bool{false, true} {
		bubble(t, func(t *testing.T) {
			c := newState(t, 2, fsm.FeatureLevel)
			if shared {
				urls := []string{"http://server:80"}
				c.must(&fsm.PutApplication{Application: fsm.Application{
					Name: "bi", Hosts: []string{"bi"}, Engines: []string{"bi"}, EngineURLs: urls, SharedURLs: urls, EngineNames: []string{"bi"},
				}})
			}

			for i, name := range []string{"first", "second"} {
				c.put(fsm.Task{Name: name, Document: "sales", Attempts: 1, Timeout: time.Hour, CatchUp: time.Hour, Triggers: triggers("external")})
				c.must(&fsm.RequestRun{Task: name})
				c.must(&fsm.ClaimOccurrence{OccurrenceID: c.only(name).ID(), Attempt: 1, Node: nodeName(i), Engine: "bi"})
			}
			if why := TurnReason(c.truth.View(), c.only("second")); (why != "") != shared {
				t.Errorf("with shared = %v, the second reload waits because %q", shared, why)
			}
		})
	}
}

func TestReloadThatWaitsForItsTurnCanBeCanceled(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := newCluster(t, 1)
		reloadTogether(c, 1, []string{"sales", "sales"})
		time.Sleep(10 * time.Second)

		last := c.only("t0")
		if other := c.only("t1"); other.Fence > last.Fence {
			last = other
		}
		c.must(&fsm.CancelOccurrence{OccurrenceID: last.ID()})
		time.Sleep(time.Second)
		if o := c.only(last.Task); o.State != fsm.OccurrenceCancelled || len(c.launches(last.Task)) > 0 {
			t.Errorf("the waiting reload is %s after %d launches, want it canceled without any", o.State, len(c.launches(last.Task)))
		}
	})
}
