package admin

import (
	"context"
	"errors"
	"io/fs"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// TestOutputOfAnotherNode reads a run's output from another node: one that answers, one that does
// not, and one that was removed.
func TestOutputOfAnotherNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var fence uint64 // set before the first request
		r := newTestCluster(t, func(id peer.ID, c *Config) {
			c.Output = func(of uint64, from int64) (api.OutputPage, error) {
				if id != n2 || of != fence {
					return api.OutputPage{}, fs.ErrNotExist
				}
				return api.OutputPage{Text: []byte("ready\n"[from:]), From: from, Next: 6, Done: true}, nil
			}
		})
		r.tr.must(t, &fsm.RequestRun{Task: "sales"})
		run := r.tr.fsm.View().Occurrences("sales")[0].ID()
		fence = r.tr.must(t, &fsm.ClaimOccurrence{OccurrenceID: run, Attempt: 1, Node: n2, Engine: "main"}).Revision
		r.tr.must(t, &fsm.StartOccurrence{OccurrenceID: run, Fence: fence, Node: n2})
		r.tr.must(t, &fsm.FinishOccurrence{OccurrenceID: run, Fence: fence, Node: n2, Succeeded: true})
		defer r.close()
		c := r.client(n1, r.tok.admin)
		defer c.Close()
		ask := func(from int64) (api.Output, error) { return c.Output(context.Background(), run.String(), 0, from) }
		if out, err := ask(2); err != nil || out.Text != "ady\n" || out.Next != 6 || !out.Done || out.Node.Name != "beta" {
			t.Errorf("%+v, %v", out, err)
		}
		refused := func(code api.Code) {
			t.Helper()
			began := time.Now()
			_, err := ask(0)
			var p *api.Problem
			if !errors.As(err, &p) || p.Code != code || !strings.Contains(p.Detail, "node beta") || time.Since(began) > peerTimeout+100*time.Millisecond {
				t.Errorf("want %s: %v after %s", code, err, time.Since(began))
			}
		}
		r.net.Cut(r.node[n1].host, r.node[n2].host)
		refused(api.CodeUnreachable)
		r.net.HealAll()
		r.tr.must(t, &fsm.RemoveNode{ID: n2})
		refused(api.CodeRemoved)
	})
}

// The response for a single task or run includes the reason why it is waiting.
func TestWaitReasons(t *testing.T) { synctest.Test(t, testWaitReasons) }

func testWaitReasons(t *testing.T) {
	r := newTestCluster(t, func(_ peer.ID, c *Config) {
		c.WaitReason = func(_ fsm.View, t *fsm.Task, o *fsm.Occurrence) string {
			if o == nil {
				return "due, and no node can run " + t.Name
			}
			return "no node can run " + o.ID().String()
		}
	})
	r.tr.must(t, &fsm.RequestRun{Task: "sales"})
	id := r.tr.fsm.View().LastOccurrence("sales").ID()
	c := r.client(n1, r.tok.operator)
	defer c.Close()
	if task, err := c.Task(context.Background(), "sales"); err != nil || task.Waits != "due, and no node can run sales" {
		t.Errorf("%q, %v", task.Waits, err)
	}
	if o, err := c.Occurrence(context.Background(), id.String()); err != nil || o.Waits != "no node can run "+id.String() {
		t.Errorf("%q, %v", o.Waits, err)
	}
	r.tr.must(t, &fsm.CancelOccurrence{OccurrenceID: id})
	if o, err := c.Occurrence(context.Background(), id.String()); err != nil || o.Waits != "" {
		t.Errorf("a run that is over waits: %q, %v", o.Waits, err)
	}
}
