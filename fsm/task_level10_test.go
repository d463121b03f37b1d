package fsm

import (
	"testing"
	"time"
)

// replicaAtLevel returns a cluster of one node at a feature level.
func replicaAtLevel(t *testing.T, level uint32) *replica {
	r, n := newReplica(t), node(1)
	n.FeatureLevel = level
	r.must(&InitCluster{
		UUID: "u", Name: "c", Root: []byte("ca"), Node: n,
		JoinToken: JoinToken{ID: "join", Uses: 1, Hash: make([]byte, 32)},
		Token:     Token{ID: "admin", Name: "admin", Role: RoleAdmin, Hash: make([]byte, 32)},
		DataKey:   DataKey{ID: 1, Wraps: []Wrap{{Node: n.ID, Sealed: []byte("w")}}},
	})
	return r
}

func TestChangedScheduleAppliesFromNow(t *testing.T) {
	changes := []struct {
		name   string
		change func(*Task)
		from   uint32 // the level from which the change restarts the schedule; 0 for never
	}{
		{"quiet time removed", func(k *Task) { k.NotWhile = nil }, 10},
		{"quiet time shortened", func(k *Task) { k.NotWhile = []Window{{Cron: "0 0 * * *", For: time.Hour}} }, 10},
		{"quiet time moved", func(k *Task) { k.NotWhile = []Window{{Cron: "0 12 * * *", For: 6 * time.Hour}} }, 10},
		{"times", func(k *Task) { k.Cron = "30 * * * *" }, 1},
		{"zone", func(k *Task) { k.Zone = "Asia/Tokyo" }, 1},
		{"attempts", func(k *Task) { k.Attempts = 2 }, 0},
	}
	for _, level := range []uint32{9, 10} {
		for _, tt := range changes {
			r, k := replicaAtLevel(t, level), task("t")
			k.Cron, k.NotWhile = "0 * * * *", []Window{{Cron: "0 0 * * *", For: 6 * time.Hour}}
			r.put(k)
			want := r.f.View().Task("t").Cursor
			r.now = r.now.Add(3 * time.Hour)
			tt.change(&k)
			r.put(k)
			if tt.from != 0 && level >= tt.from {
				want = StampOf(r.f.View().At())
			}
			if got := r.f.View().Task("t").Cursor; got != want {
				t.Errorf("level %d, %s: due times count from %s, want %s", level, tt.name, got.Time(), want.Time())
			}
		}
	}
}

func TestAllOfForgetsSuccessAfterFailure(t *testing.T) {
	for _, level := range []uint32{9, 10} {
		for _, missed := range []bool{false, true} {
			r := replicaAtLevel(t, level)
			r.put(task("x", "external"))
			r.put(task("y", "external"))
			r.put(task("sum", "all-of x y within 1h"))
			r.put(task("any", "after x any"))
			run := func(name string, ok bool) {
				r.must(&RequestRun{Task: name})
				r.work(name, ok)
			}
			run("x", true)
			if missed {
				r.must(&RequestRun{Task: "x"})
				r.must(&SkipOccurrence{OccurrenceID: r.f.View().OpenOf("x")[0].ID(), State: OccurrenceMissed})
				r.want("any", "pending after")
			} else {
				run("x", false)
			}
			run("y", true)
			if level == 10 {
				r.want("sum")
				run("x", true)
			}
			r.want("sum", "pending all-of")
		}
	}
}
