package scheduler

import (
	"strings"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/fsm"
)

func TestSecondTaskWaitsForALongOneOnlyIfTheyShareASlot(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	for _, tt := range []struct {
		tasks, settings, want string
	}{
		{"call call", "parallel_commands=64", "0s"},
		{"reload call", "parallel_commands=1", "0s"},
		{"call reload", "parallel_commands=1", "0s"},
		{"reload reload", "parallel_commands=64", "31m0s"},
		{"call call", "parallel_commands=1", "31m0s"},
		{"reload call", "parallel_commands=64 parallel=1", "31m0s"},
		{"call call", "", "31m0s"},
		{"call call", "queue_limit=30m", "waited 30m0s: all eligible nodes are busy; see scheduler.parallel_commands"},
		{"call call", "queue_limit=30m parallel=1", "waited 30m0s: all eligible nodes are busy; see scheduler.parallel"},
	} {
		t.Run(tt.tasks+" "+tt.settings, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				c := newClusterAt(t, 1, fsm.StartLevel)
				c.nodes[0].work = busyFor(32 * time.Minute)
				for setting := range strings.FieldsSeq(tt.settings) {
					key, value, _ := strings.Cut(setting, "=")
					c.must(&fsm.SetSetting{Key: "scheduler." + key, Value: value})
				}
				c.lead(c.nodes[0])
				for i, action := range strings.Fields(tt.tasks) {
					task := one([]string{"first", "second"}[i])
					if task.CatchUp = 12 * time.Hour; action == "call" {
						task.Document, task.Action, task.Call = "", fsm.ActionHTTP, fsm.Call{Method: "GET", URL: "http://app.test/"}
					}
					c.put(task)
					time.Sleep(time.Minute)
				}
				time.Sleep(35 * time.Minute)
				o := c.only("second")
				got := strings.TrimPrefix(o.Error, errBusy.Error()+"; ")
				if o.Started != 0 {
					got = time.Duration(o.Started - o.Due).Round(time.Second).String()
				}
				if got != tt.want {
					t.Errorf("the second task's wait or error is %q, want %q", got, tt.want)
				}
			})
		})
	}
}

func TestReloadThatWaitsForAnAppsUsersDelaysNoOtherTask(t *testing.T) {
	for hasData, want := range map[bool]int{true: 1, false: 0} {
		bubble(t, func(t *testing.T) {
			c := newClusterAt(t, 1, fsm.StartLevel)
			c.nodes[0].work = busyFor(32 * time.Minute)
			library := c.must(&fsm.PutLibrary{Name: "apps", Mode: fsm.ModePublish, Copies: 1, Least: 1}).Revision
			disk := c.must(&fsm.ReportCarrier{Node: nodeName(0), Library: library, Disk: make([]byte, 16), Folder: "/apps"}).Revision
			c.must(&fsm.PublishFiles{Library: "apps", Publication: c.staged(library, []uint64{disk}, "sales/app.R")})
			data := c.must(&fsm.PutOneWriterLibrary{
				Library: fsm.PutLibrary{Name: "app-data", Mode: fsm.ModeFolder, Copies: 1, Least: 1}, Patterns: []string{"*"},
			}).Revision
			c.must(&fsm.ReportCarrier{Node: nodeName(0), Library: data, Disk: []byte("the disk of data"), Folder: "/app-data"})
			if hasData {
				c.must(&fsm.ClaimHome{HomeRequest: fsm.HomeRequest{Node: nodeName(0), Library: data, Document: "sales"}})
			}
			c.lead(c.nodes[0])
			for _, name := range []string{"sales", "other"} {
				task := one(name)
				task.Document = name
				c.put(task)
				time.Sleep(time.Minute)
			}
			if app, other := len(c.launches("sales")), len(c.launches("other")); app != 1 || other != want {
				t.Errorf("with data = %t: the reload has started %d times and the other task %d times, want 1 and %d", hasData, app, other, want)
			}
		})
	}
}
