package clustertest

import (
	"bytes"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/cluster/setup"
	"github.com/ushercluster/usher/agent/scheduler"
	"github.com/ushercluster/usher/fsm/peer"
)

// reloadingOnSecond returns a cluster whose second node has just begun a reload of 40 s, and the ID of that run.
func reloadingOnSecond(t *testing.T) (*Cluster, string) {
	t.Helper()
	c := New(t, 2, func(n *Node) { n.Delay = func(string) time.Duration { return 40 * time.Second } })
	client := c.Node(1).API()
	spec := api.TaskSpec{Document: "sales", Triggers: []string{"external"}, Timeout: api.Duration(25 * time.Hour)}
	c.succeeds(client.PutTask(t.Context(), "long", spec))
	o, err := client.RunTaskOn(t.Context(), "long", "n2", nil)
	testkit.OK(t, err)
	time.Sleep(time.Second)
	return c, o.ID
}

func TestDrainWaitsForRuns(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct {
		change  api.StateChange
		replace bool          // the first node is on standby, and takes over
		lasts   time.Duration // how long the drain takes
	}{
		"then standby": {api.StateChange{Then: peer.StateStandby}, false, 39 * time.Second},
		"deadline":     {api.StateChange{Then: peer.StateStandby, Deadline: api.Duration(10 * time.Second)}, false, 10 * time.Second},
		"replaced":     {api.StateChange{}, true, 39 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c, run := reloadingOnSecond(t)
				ctx, client := t.Context(), c.Node(1).API()
				if tt.replace {
					_, err := client.Standby(ctx, "n1", api.StateChange{})
					testkit.OK(t, err)
				}
				_, err := client.Drain(ctx, "n2", tt.change)
				testkit.OK(t, err)
				time.Sleep(tt.lasts - 2*time.Second)
				if n, err := client.Node(ctx, "n2"); err != nil || n.State != peer.StateDraining || !slices.Equal(n.Runs, []string{run}) {
					t.Errorf("during the run the node is %s with the runs %q, %v; want draining with that run", n.State, n.Runs, err)
				}
				e, err := client.Engine(ctx, peer.MakeEngineID(c.Node(2).ID(), "builtin"))
				if err != nil || !slices.Equal(e.Runs, []string{run}) {
					t.Errorf("the engine has the runs %q, %v; want %s", e.Runs, err, run)
				}
				time.Sleep(8 * time.Second)
				if state, _ := stateOf(t, c.Node(1), "n2"); state != peer.StateStandby {
					t.Errorf("after the drain the node is %s, want standby", state)
				}
				if o, err := client.Occurrence(ctx, run); err != nil || o.Attempt != 1 || o.Error != "" {
					t.Errorf("the run: attempt %d, %q, %v; want the first attempt without an error", o.Attempt, o.Error, err)
				}
			})
		})
	}
}

// A stopping node would abort a new run when it exits, which uses up one of the run's attempts.
func TestStoppingNodeGetsNoRuns(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 3, func(n *Node) { n.Delay = func(string) time.Duration { return 40 * time.Second } })
		ctx, client := t.Context(), c.Node(1).API()
		set(t, c.Node(1), "scheduler.parallel", "3")
		set(t, c.Node(1), "door.shutdown_delay", "10s")
		time.Sleep(time.Second)
		c.Node(3).cancel()
		<-c.Node(3).Agent.Stopping()
		spec := api.TaskSpec{Document: "sales", Triggers: []string{"external"}}
		_, err := client.PutTask(ctx, "early", spec)
		testkit.OK(t, err)
		// Request a run on n3 before gossip has told the central node that n3 is stopping.
		early, err := client.RunTaskOn(ctx, "early", "n3", nil)
		testkit.OK(t, err)
		time.Sleep(3 * time.Second)
		if o, err := client.Occurrence(ctx, early.ID); err != nil || !o.Started.IsZero() {
			t.Errorf("the run that was requested on the stopping node is %s, %v; want it not started", o.State, err)
		}

		var runs []string
		// Together with the early run, these make six runs, so an even spread would give n3 two of them.
		for _, name := range []string{"a", "b", "c", "d", "e"} {
			_, err := client.PutTask(ctx, name, spec)
			testkit.OK(t, err)
			o, err := client.RunTaskOn(ctx, name, "", nil)
			testkit.OK(t, err)
			runs = append(runs, o.ID)
		}
		time.Sleep(time.Second)
		for _, run := range runs {
			if o, err := client.Occurrence(ctx, run); err != nil || o.Node == nil || o.Node.Name == "n3" {
				t.Errorf("%s is %s on %v, %v; want it on another node than n3", run, o.State, o.Node, err)
			}
		}
		c.Node(3).Stop()
	})
}

// The old cluster runs two tasks after its snapshot: one by its schedule, and one that was waiting. The new cluster repeats
// neither of them until an operator decides, and runs the task that was not due yet.
func TestRestorePausesTasksThatMayHaveRunSinceSnapshot(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 1)
		ctx, client := t.Context(), c.Node(1).API()

		// Take a snapshot, let two tasks run, and lose the cluster.
		due := time.Now().UTC().Truncate(time.Second).Add(10 * time.Second)
		for name, trigger := range map[string]string{
			"bill": "once " + due.Format(time.RFC3339), "later": "once " + due.Add(20*time.Second).Format(time.RFC3339), "mail": "external",
		} {
			c.succeeds(client.PutTask(ctx, name, api.TaskSpec{Document: "sales", Triggers: []string{trigger}}))
		}
		c.succeeds(client.Drain(ctx, "n1", api.StateChange{}))
		mail, err := client.RunTask(ctx, "mail")
		testkit.OK(t, err)
		var backup bytes.Buffer
		testkit.OK(t, client.Snapshot(ctx, &backup))
		c.succeeds(client.Activate(ctx, "n1", api.StateChange{}))
		time.Sleep(15 * time.Second)
		c.Node(1).Crash()

		// The restore pauses both tasks, and they stay paused until an operator resumes them.
		m := c.Add()
		r, err := setup.Restore(ctx, m.Config, setup.RestoreOptions{From: &backup, Key: c.Recovery, By: "root", Now: time.Now})
		testkit.OK(t, err)
		if d := cmp.Diff([]scheduler.Repeat{{Task: "bill", Due: due}, {Task: "mail", Open: []string{mail.ID}}}, r.Held); d != "" {
			t.Errorf("held (-want +got):\n%s", d)
		}
		m.Start()
		m.WaitReady()
		client = m.API()
		expect := func(warned bool, ran ...string) {
			t.Helper()
			l, err := client.Occurrences(ctx, api.OccurrenceFilter{State: "succeeded"})
			testkit.OK(t, err)
			var got []string
			for _, o := range l.Items {
				got = append(got, o.Task)
			}
			all, err := client.Warnings(ctx)
			testkit.OK(t, err)
			if !slices.Equal(got, ran) || warned != slices.ContainsFunc(all.Items, func(w api.Warning) bool {
				return w.Code == api.WarnTasksHeld
			}) {
				t.Errorf("%q ran, want %q; warnings: %v", got, ran, all.Items)
			}
		}
		time.Sleep(20 * time.Second)
		expect(true, "later")
		c.succeeds(client.ResumeTask(ctx, "bill"))
		c.succeeds(client.ResumeTask(ctx, "mail"))
		time.Sleep(5 * time.Second)
		expect(false, "later", "mail")
	})
}

func TestRunSurvivesARebootOfTheOtherOfTwoNodes(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 2, func(n *Node) { n.Delay = func(string) time.Duration { return 2 * time.Minute } })
		c.WaitVoters(2)
		client := c.Node(2).API()
		c.succeeds(client.PutTask(t.Context(), "long", api.TaskSpec{Document: "sales", Triggers: []string{"external"}}))
		o, err := client.RunTaskOn(t.Context(), "long", "n2", nil)
		testkit.OK(t, err)
		time.Sleep(3 * time.Second)
		c.Node(1).Stop()
		time.Sleep(90 * time.Second)
		c.Node(1).Start()
		time.Sleep(40 * time.Second)
		if o, err = client.Occurrence(t.Context(), o.ID); err != nil || o.State != "succeeded" || o.Attempt != 1 {
			t.Errorf("the run is %s at attempt %d, %v; want a success of the first", o.State, o.Attempt, err)
		}
	})
}

func TestNewClusterCallsURLsSideBySideAndExplainsTheirTimeouts(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 1)
		address, client := c.Node(1).Host.IP()+":8888", c.Node(1).API()
		listen(t, c.Node(1), address, http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() }))
		for i := range 65 {
			c.succeeds(client.PutTask(t.Context(), fmt.Sprint("t", i), api.TaskSpec{
				HTTP: &api.HTTPCall{URL: "http://" + address}, Triggers: []string{"external"}, Attempts: 1, Timeout: api.Duration(20 * time.Second),
			}))
			c.succeeds(client.RunTask(t.Context(), fmt.Sprint("t", i)))
		}
		time.Sleep(25 * time.Second)
		failed, err := client.Occurrences(t.Context(), api.OccurrenceFilter{State: "failed"})
		if testkit.OK(t, err); len(failed.Items) != 64 {
			t.Fatalf("%d calls have timed out together, want 64", len(failed.Items))
		}
		if text := failed.Items[0].Error; !strings.Contains(text, "--attempts 1") {
			t.Errorf("the error is %q, want it to name --attempts 1", text)
		}
	})
}
