package admin

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/admin/console"
	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/scheduler"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// pastRunsOfFull is the number of past runs per task in a full cluster. The state keeps 50,000 runs in total.
const pastRunsOfFull = 5

// newFullCluster returns a cluster with the maximum number of tasks. They have cron schedules in a time zone. Every tenth task
// triggers the next one, and one in a hundred has failed.
func newFullCluster(b testing.TB) *testCluster {
	r := newTestCluster(b, func(_ peer.ID, c *Config) {
		c.ValidateTask, c.NextDue = scheduler.Validate, scheduler.NewCalendar().Next
		peers := c.Backend.(*fakeBackend).Peers
		c.WaitReason = func(v fsm.View, t *fsm.Task, o *fsm.Occurrence) string {
			return scheduler.WaitReason(v, peers(), nil, c.Now(), t, o)
		}
		c.TaskPlaces = func(v fsm.View, t *fsm.Task) []fsm.Place { return scheduler.Places(v, peers(), nil, c.Now(), t) }
	})
	var puts []fsm.Command
	for i := range fsm.MaxTasks - 1 { // The test cluster starts with one task, so this loop reaches the limit.
		t := fsm.Task{
			Name: fullTask(i), Document: fmt.Sprintf("doc-%d", i%3000), Cron: fmt.Sprintf("%d %d * * *", i%60, i%24),
			Zone: "Europe/Berlin", Attempts: 1, Timeout: time.Hour, CatchUp: time.Hour,
		}
		if i%10 == 1 {
			t.Cron, t.Triggers = "", []fsm.Trigger{{Kind: fsm.TriggerAfter, Tasks: []string{fullTask(i - 1)}, On: fsm.OccurrenceSucceeded}}
		}
		puts = append(puts, &fsm.PutTask{Task: t})
	}
	r.tr.mustAll(b, puts)
	for range pastRunsOfFull {
		r.tr.Advance(4 * time.Hour)
		due := fsm.StampOf(r.tr.Now())
		var starts, ends []fsm.Command
		fence := r.tr.FSM.View().Revision()
		for i := range fsm.MaxTasks - 1 {
			id := fsm.OccurrenceID{Task: fullTask(i), Due: due}
			fence++
			starts = append(starts, &fsm.ClaimOccurrence{OccurrenceID: id, Attempt: 1, Node: n1, Engine: "builtin"},
				&fsm.StartOccurrence{OccurrenceID: id, Fence: fence, Node: n1})
			ends = append(ends,
				&fsm.FinishOccurrence{
					OccurrenceID: id, Fence: fence, Node: n1, Succeeded: i%100 != 7, Error: "no memory", Took: time.Minute,
				})
			fence++
		}
		r.tr.mustAll(b, starts)
		r.tr.Advance(time.Duration(10) * time.Minute)
		r.tr.mustAll(b, ends)
	}
	return r
}

func fullTask(i int) string { return fmt.Sprintf("task-%05d", i) }

// mustAll applies many commands in batches. Each command gets its own revision.
func (tr *sharedState) mustAll(t testing.TB, all []fsm.Command) {
	t.Helper()
	const some = 64
	for len(all) > 0 {
		now := all[:min(some, len(all))]
		all = all[len(now):]
		items := make([]fsm.Item, len(now))
		for i, c := range now {
			text, err := fsm.Encode(c)
			testkit.OK(t, err)
			known := tr.FSM.View().Revision()
			items[i] = fsm.Item{Known: known, Actor: fsm.Actor{Kind: fsm.ActorNode, ID: string(n1)}, Command: text}
			binary.BigEndian.PutUint64(items[i].ID[:], known+uint64(i)+1)
		}
		entry, err := fsm.EncodeEntry(fsm.Entry{Now: fsm.StampOf(tr.Now()), Items: items})
		testkit.OK(t, err)
		results, err := tr.FSM.Apply(entry)
		testkit.OK(t, err)
		for i, r := range results {
			if r.Code != "" {
				t.Fatalf("applying %+v = %v, want success", now[i], r.Err())
			}
		}
	}
}

// BenchmarkFullCluster requests console pages from a cluster with 10,000 tasks. Each should take less than 30 ms.
func BenchmarkFullCluster(b *testing.B) {
	r := newFullCluster(b)
	s := r.node[n1]
	built := make(chan http.Handler, 1)
	r.reconfigure(n1, func(c *Config) {
		c.Console = func(h http.Handler) http.Handler { built <- h; return http.NotFoundHandler() }
	})
	r.do(b.Context(), n1, rest.OriginTCP, request{method: "GET", path: "/console/"})
	handler := <-built
	pages := console.New(console.Config{Now: r.tr.Now, API: http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) {
		q.Header.Set("Authorization", "Bearer "+r.tok.Admin)
		handler.ServeHTTP(w, q)
	})})
	for _, page := range []string{
		"", "tasks", "tasks?sort=next", "tasks?sort=-last", "tasks?search=task-099", "tasks?state=failed",
		"tasks/task-00001", "tasks/task-00007/run", "documents", "alarms", "find?search=task-0777",
		"v1/status", "v1/figures/runs?stale", "v1/tasks?sort=attention&limit=50&stale",
		"v1/tasks?sort=next&limit=5&stale", "v1/occurrences?state=started&limit=5&stale",
	} {
		b.Run(page, func(b *testing.B) {
			began, n := processorTime(), 0
			for b.Loop() {
				n++
				q, w := httptest.NewRequest(http.MethodGet, "/console/"+page, http.NoBody), httptest.NewRecorder()
				serve := pages.ServeHTTP
				if page != "" && page[0] == 'v' {
					q = httptest.NewRequest(http.MethodGet, "/"+page, http.NoBody)
					q.Header.Set("Authorization", "Bearer "+r.tok.Admin)
					serve = handler.ServeHTTP
				}
				q.Host, q.RemoteAddr = s.host.IP(), "127.0.0.1:1"
				if serve(w, q); w.Code != http.StatusOK && w.Code != http.StatusSeeOther {
					b.Fatalf("GET %s = %d %.300s, want 200 or 303", page, w.Code, w.Body)
				}
			}
			b.ReportMetric((processorTime()-began)*1000/float64(n), "cpu-ms/op")
		})
	}
}

// processorTime returns the CPU time of this process in seconds, with a resolution of 10 ms. Unlike wall time, it does not depend
// on the machine's load. It works only on Linux.
func processorTime() float64 {
	text, _ := os.ReadFile("/proc/self/stat")
	f := strings.Fields(string(text[bytes.LastIndexByte(text, ')')+1:]))
	if len(f) < 13 {
		return 0
	}
	user, _ := strconv.ParseFloat(f[11], 64)
	system, _ := strconv.ParseFloat(f[12], 64)
	return (user + system) / 100
}
