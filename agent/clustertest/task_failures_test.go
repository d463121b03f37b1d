package clustertest

import (
	"cmp"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"io"
	"net"
	"net/http"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/fsm"
)

// Behaviors of the programs that jobServer stands for.
const (
	succeeds    = "succeeds"
	failsAlways = "fails"
	failsOnce   = "fails-once"
	failsOnN2   = "fails-on-n2"
	hangs       = "hangs"
	failsIfBad  = "fails-if-bad" // fails if its value begins with "bad", until that is repaired
)

// jobServer responds to the calls of tasks at /BEHAVIOR/TASK, and records what it did. The body is the run's value.
type jobServer struct {
	n2 string // its address

	mu       sync.Mutex
	calls    map[string][]jobCall // by task, in the order in which they began
	repaired bool
}

type jobCall struct {
	node, value string
	at          time.Time
	ok          bool
}

const jobAddress = "10.8.1.1"

func newJobServer(c *Cluster) *jobServer {
	j := &jobServer{n2: c.Node(2).Host.IP(), calls: map[string][]jobCall{}}
	ln, err := c.Net.Host("jobs", jobAddress).Listen(c.T.Context(), "tcp", jobAddress+":80")
	testkit.OK(c.T, err)

	s := &http.Server{Handler: j}
	go s.Serve(ln)
	c.T.Cleanup(func() { s.Close() })
	return j
}

func jobOf(behavior, task string) *api.HTTPCall {
	return &api.HTTPCall{Method: http.MethodPost, URL: "http://" + jobAddress + "/" + behavior + "/" + task, Body: "${value:file}"}
}

func (j *jobServer) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	behavior, task, _ := strings.Cut(r.URL.Path[1:], "/")
	node, _, _ := net.SplitHostPort(r.RemoteAddr)
	value, _ := io.ReadAll(r.Body)

	j.mu.Lock()
	ok := map[string]bool{
		succeeds: true, failsOnce: len(j.calls[task]) > 0, failsOnN2: node != j.n2,
		failsIfBad: j.repaired || !strings.HasPrefix(string(value), "bad"),
	}[behavior]
	j.calls[task] = append(j.calls[task], jobCall{node, string(value), time.Now(), ok})
	j.mu.Unlock()

	if behavior == hangs {
		<-r.Context().Done()
	}
	if !ok {
		w.WriteHeader(http.StatusServiceUnavailable)
	}
}

func (j *jobServer) callsOf(task string) []jobCall {
	j.mu.Lock()
	defer j.mu.Unlock()
	return slices.Clone(j.calls[task])
}

// alertsOf returns what the receiver got about a task's failures.
func (p *webhook) alertsOf(task string) []api.Alert {
	p.mu.Lock()
	defer p.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(p.got), func(a api.Alert) bool { return a.Warning.ID != "task_failed/"+task })
}

// constantsOf returns the values of the constants of a type in package fsm, so that a new one is tested without a change here.
func constantsOf(t *testing.T, typeName string) (values []string) {
	t.Helper()
	paths, err := filepath.Glob("../../fsm/*.go")
	testkit.OK(t, err)

	for _, path := range paths {
		file, err := parser.ParseFile(token.NewFileSet(), path, nil, parser.SkipObjectResolution)
		testkit.OK(t, err)
		for node := range ast.Preorder(file) {
			spec, ok := node.(*ast.ValueSpec)
			if !ok || fmt.Sprint(spec.Type) != typeName || len(spec.Values) == 0 {
				continue
			}
			if literal, ok := spec.Values[0].(*ast.BasicLit); ok {
				value, err := strconv.Unquote(literal.Value)
				testkit.OK(t, err)
				values = append(values, value)
			}
		}
	}

	if len(values) < 3 {
		t.Fatalf("fsm.%s has the constants %q, want at least three", typeName, values)
	}
	return values
}

// Each task of the combinations is due this often.
const (
	jobRounds = 4
	jobEvery  = 5 * time.Second
)

// triggerOf returns a trigger that fires a few times from start on. The test starts the tasks up and up2, and the external runs.
func triggerOf(t *testing.T, kind string, start time.Time) string {
	from := start.Format(time.RFC3339)
	until := func(d time.Duration) string { return " from " + from + " until " + start.Add(d).Format(time.RFC3339) }

	trigger := map[fsm.TriggerKind]string{
		fsm.TriggerCron:       "cron * * * * *" + until(90*time.Second),
		fsm.TriggerEvery:      "every 5s" + until(jobRounds*jobEvery),
		fsm.TriggerOnce:       "once " + from,
		fsm.TriggerContinuous: "continuous 5s" + until(jobRounds*jobEvery),
		fsm.TriggerAfter:      "after up",
		fsm.TriggerAllOf:      "all-of up up2 within 1h",
		fsm.TriggerExternal:   "external",
	}[fsm.TriggerKind(kind)]
	if trigger == "" {
		t.Fatalf("the test cannot fire the trigger %q; add it to triggerOf", kind)
	}
	return trigger
}

// combinations returns a task for each combination of the options and behaviors, by a name that lists them.
func combinations(t *testing.T, trigger string) map[string]api.TaskSpec {
	all := map[string]api.TaskSpec{}
	overlaps, spreads, policies := constantsOf(t, "Overlap"), constantsOf(t, "Spread"), constantsOf(t, "Missed")
	for _, overlap := range overlaps {
		for _, spread := range spreads {
			for _, missed := range policies {
				for _, attempts := range []int{1, 3} {
					for _, behavior := range []string{succeeds, failsAlways, failsOnce, failsOnN2, hangs} {
						name := fmt.Sprintf("%s.%s.%s.%s.%d", behavior, cmp.Or(overlap, "skip"), cmp.Or(spread, "one"), cmp.Or(missed, "latest"), attempts)
						all[name] = api.TaskSpec{
							HTTP: jobOf(behavior, name), Triggers: []string{trigger}, Timeout: api.Duration(7 * time.Second),
							Overlap: overlap, Spread: spread, Missed: missed, Attempts: attempts,
						}
					}
				}
			}
		}
	}
	return all
}

// verdict is what an operator who has watched only the programs would want to hear.
type verdict struct {
	failed bool      // some work has used up its attempts
	stands bool      // the last attempt of some work was unsuccessful
	by     time.Time // the alert must not be dated later; zero for no limit
}

func judge(spec api.TaskSpec, calls []jobCall) (v verdict) {
	inARow := map[[2]string]int{} // unsuccessful calls, by the work that they were for
	for _, call := range calls {
		work := [2]string{call.value, ""}
		if spec.Spread != "" {
			work[1] = call.node
		}
		if call.ok {
			delete(inARow, work)
			continue
		}

		inARow[work]++
		v.failed = v.failed || inARow[work] >= spec.Attempts
		// This many calls mean that a third run has begun. A task that cancels its runs must not hide that none has succeeded.
		if spec.Overlap == string(fsm.OverlapCancel) && inARow[work] > 2*spec.Attempts && v.by.IsZero() {
			v.by = call.at
		}
	}

	v.stands = len(inARow) > 0
	return v
}

// complaint compares a task's alerts with a verdict. It returns "" if they agree.
func (v verdict) complaint(alerts []api.Alert) string {
	for i, a := range alerts {
		if want := []string{api.AlertBegan, api.AlertEnded}[i%2]; a.State != want {
			return "want beginnings and ends in turn"
		}
	}

	switch isOpen := len(alerts)%2 == 1; {
	case v.failed != (len(alerts) > 0):
		return fmt.Sprintf("want an alert: %t", v.failed)
	case v.stands != isOpen:
		return fmt.Sprintf("want the alert to remain open: %t", v.stands)
	case !v.by.IsZero() && alerts[0].At.After(v.by):
		return "want the alert by " + v.by.String()
	}
	return ""
}

func TestEveryCombinationOfOptionsAlertsAsItsProgramsDid(t *testing.T) {
	t.Parallel()
	for _, kind := range constantsOf(t, "TriggerKind") {
		t.Run(kind, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				c := New(t, 3)
				ctx, client := t.Context(), c.WaitCentral().API()
				jobs, receiver := newJobServer(c), newWebhook(c, "chat", "10.8.0.1")
				set(t, c.Node(1), "scheduler.parallel", "1024")

				start := time.Now().Add(70 * time.Second).Truncate(time.Minute).UTC()
				for _, name := range []string{"up", "up2"} {
					c.succeeds(client.PutTask(ctx, name, api.TaskSpec{HTTP: jobOf(succeeds, name), Triggers: []string{"external"}}))
				}
				tasks := combinations(t, triggerOf(t, kind, start))
				for name, spec := range tasks {
					c.succeeds(client.PutTask(ctx, name, spec))
				}

				for round := range jobRounds {
					time.Sleep(time.Until(start.Add(time.Duration(round) * jobEvery)))
					c.succeeds(client.RunTask(ctx, "up"))
					c.succeeds(client.RunTask(ctx, "up2"))
					for name := range tasks {
						if kind == string(fsm.TriggerExternal) {
							c.succeeds(client.TriggerTask(ctx, name, map[string]string{"file": fmt.Sprint(round)}))
						}
					}
				}

				c.Eventually(9*time.Minute, "the end of all runs", func() bool {
					time.Sleep(time.Minute)
					return len(c.Node(1).Agent.View().OpenOccurrences()) == 0
				})
				time.Sleep(4 * time.Minute) // An alert ends after a minute or two, and receivers get one message in 30 seconds.

				for name, spec := range tasks {
					calls, alerts := jobs.callsOf(name), receiver.alertsOf(name)
					v := judge(spec, calls)
					if why := v.complaint(alerts); why != "" || len(calls) == 0 {
						t.Errorf("%s: after %d calls, the receiver has %d messages; %s", name, len(calls), len(alerts), why)
					}
				}
			})
		})
	}
}

func TestFailedPartOfASpreadRunIsNamedEverywhere(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 3)
		ctx, client := t.Context(), c.Node(1).API()
		newJobServer(c)
		spec := api.TaskSpec{HTTP: jobOf(failsOnN2, "sync"), Triggers: []string{"external"}, Spread: "at-once", Attempts: 1}
		c.succeeds(client.PutTask(ctx, "sync", spec))

		c.succeeds(client.RunTask(ctx, "sync"))
		time.Sleep(5 * time.Second)

		if w := warningsOf(c.Node(1))["task_failed/sync"]; !strings.Contains(w.Text, "failed on n2 (") {
			t.Errorf("the warning is %q, want it to name n2", w.Text)
		}
		list, err := client.Tasks(ctx, api.InState("failed"))
		testkit.OK(t, err)
		if len(list.Items) != 1 {
			t.Fatalf("%d tasks are listed as failed, want 1", len(list.Items))
		}
		if task := list.Items[0]; task.Last.State != "failed" || task.Last.Node.Name != "n2" || task.Failed.Runs[0].ID != task.Last.ID {
			t.Errorf("the last run is %+v, and the failures are %+v; want the part on n2 in both", task.Last, task.Failed)
		}
	})
}

func TestNewlyFailedValuesAlertAgainAtMostEvery15Minutes(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 3)
		ctx, client := t.Context(), c.Node(1).API()
		jobs, receiver := newJobServer(c), newWebhook(c, "chat", "10.8.0.1")
		c.succeeds(client.PutTask(ctx, "import", api.TaskSpec{HTTP: jobOf(failsIfBad, "import"), Triggers: []string{"external"}, Attempts: 1}))
		trigger := func(files ...string) {
			for _, file := range files {
				c.succeeds(client.TriggerTask(ctx, "import", map[string]string{"file": file}))
			}
		}
		wantAfter := func(d time.Duration, states ...string) {
			t.Helper()
			time.Sleep(d)
			receiver.wantStates("task_failed/import", states...)
		}

		// A second file waits for its turn, and a third counts from the second one's message.
		trigger("bad1", "good")
		wantAfter(time.Minute, "began")
		trigger("bad2", "good")
		wantAfter(13*time.Minute, "began")
		wantAfter(2*time.Minute, "began", "began")
		trigger("bad3")
		wantAfter(13*time.Minute, "began", "began")
		wantAfter(2*time.Minute, "began", "began", "began")

		// The same values are no news, and neither receivers nor warnings get them.
		trigger("bad1", "bad3")
		wantAfter(16*time.Minute, "began", "began", "began")
		if w := warningsOf(c.Node(1))["task_failed/import"]; !strings.HasSuffix(w.Text, ": 2") || strings.Contains(w.Text, "bad") {
			t.Errorf("the warning is %q, want it to count two other runs, without their values", w.Text)
		}

		// One file is repaired, and an acknowledgment ends the rest.
		jobs.mu.Lock()
		jobs.repaired = true
		jobs.mu.Unlock()
		trigger("bad1")
		time.Sleep(time.Second)
		if task, err := client.Task(ctx, "import"); err != nil || task.Failed == nil || len(task.Failed.Runs) != 2 {
			t.Errorf("the failures are %+v (%v), want those of two files", task.Failed, err)
		}
		if w, err := client.AcknowledgeWarning(ctx, api.AcknowledgeWarning{ID: "task_failed/import"}); err != nil || w.Acknowledged == nil {
			t.Errorf("AcknowledgeWarning = %+v, %v; want the acknowledged warning", w, err)
		}
		wantAfter(2*time.Minute, "began", "began", "began", "ended")
	})
}

func TestHungDiskIsReportedAsADiskAndGetsNoRuns(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 3)
		central := c.WaitCentral()
		hung := c.nodes[slices.IndexFunc(c.nodes, func(n *Node) bool { return n != central })]
		ctx, client := t.Context(), central.API()
		set(t, central, "scheduler.parallel", "1")

		hung.DiskStall.Store(int64(time.Minute))
		set(t, central, "session.scope", "document")
		time.Sleep(25 * time.Second)

		var about []string
		for _, w := range warningsOf(central) {
			if w.Object.Name == hung.Name {
				about = append(about, w.Text+"; "+w.Next)
			}
		}
		if len(about) != 1 || !strings.Contains(about[0], "its disk does not respond") || strings.Contains(about[0], "firewall") {
			t.Errorf("the warnings about %s are %q, want one about its disk", hung.Name, about)
		}

		// The third run finds the two healthy nodes busy.
		newJobServer(c)
		for _, name := range []string{"a", "b", "c"} {
			spec := api.TaskSpec{HTTP: jobOf(hangs, name), Triggers: []string{"external"}, Attempts: 1, Timeout: api.Duration(10 * time.Second)}
			c.succeeds(client.PutTask(ctx, name, spec))
			c.succeeds(client.RunTask(ctx, name))
		}
		time.Sleep(2 * time.Second)
		if runs := central.Agent.View().RunsOn(hung.ID()); len(runs) > 0 {
			t.Errorf("%s has got the run %s, want none", hung.Name, runs[0].ID())
		}

		time.Sleep(time.Minute)
		for id := range warningsOf(central) {
			if strings.HasSuffix(id, "/"+hung.Name) {
				t.Errorf("the warning %s remains, want none once the disk responds", id)
			}
		}
	})
}
