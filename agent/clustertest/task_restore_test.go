package clustertest

import (
	"bytes"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/cluster/setup"
	"github.com/ushercluster/usher/agent/scheduler"
)

// The old cluster runs two tasks after its snapshot: one by its schedule, and one that was waiting. The new cluster repeats
// neither of them until an operator decides, and runs the task that was not due yet.
func TestRestoreHoldsWhatItWouldRepeat(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 1)
		ctx, client := t.Context(), c.Node(1).API()
		must := func(_ any, err error) {
			t.Helper()
			if err != nil {
				t.Fatal(err)
			}
		}
		due := time.Now().UTC().Truncate(time.Second).Add(10 * time.Second)
		for name, trigger := range map[string]string{"bill": "once " + due.Format(time.RFC3339), "later": "once " + due.Add(20*time.Second).Format(time.RFC3339), "mail": "external"} {
			must(client.PutTask(ctx, name, api.TaskSpec{Document: "sales", Triggers: []string{trigger}}))
		}
		must(client.Drain(ctx, "n1", api.StateChange{}))
		mail, err := client.RunTask(ctx, "mail")
		must(nil, err)
		var backup bytes.Buffer
		must(nil, client.Snapshot(ctx, &backup))
		must(client.Activate(ctx, "n1", api.StateChange{}))
		time.Sleep(15 * time.Second)
		c.Node(1).Crash()

		m := c.Add()
		r, err := setup.Restore(ctx, m.Config, setup.RestoreOptions{From: &backup, Key: c.Recovery, By: "root", Now: time.Now})
		must(nil, err)
		if d := cmp.Diff([]scheduler.Repeat{{Task: "bill", Due: due}, {Task: "mail", Open: []string{mail.ID}}}, r.Held); d != "" {
			t.Errorf("held (-want +got):\n%s", d)
		}
		m.Start()
		m.WaitReady()
		client = m.API()
		expect := func(warned bool, ran ...string) {
			t.Helper()
			l, err := client.Occurrences(ctx, api.OccurrenceFilter{State: "succeeded"})
			must(nil, err)
			var got []string
			for _, o := range l.Items {
				got = append(got, o.Task)
			}
			all, err := client.Warnings(ctx)
			must(nil, err)
			if !slices.Equal(got, ran) || warned != slices.ContainsFunc(all.Items, func(w api.Warning) bool { return w.Code == api.WarnTasksHeld }) {
				t.Errorf("%q ran, want %q; warnings: %v", got, ran, all.Items)
			}
		}
		time.Sleep(20 * time.Second)
		expect(true, "later")
		must(client.ResumeTask(ctx, "bill"))
		must(client.ResumeTask(ctx, "mail"))
		time.Sleep(5 * time.Second)
		expect(false, "later", "mail")
	})
}
