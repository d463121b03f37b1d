package scheduler

import (
	"testing"
	"time"

	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// styles adds a library, and says how tasks write in it.
func (s *roundBuilder) styles(byTask map[string]writingStyle) *roundBuilder {
	s.files(nil).in.Files.Style = func(t *fsm.Task) writingStyle { return byTask[t.Name] }
	return s
}

func TestPlanSeparatesRunsThatCouldUndoEachOther(t *testing.T) {
	onB := func(o *fsm.Occurrence) { o.Node = "b" }
	roomy := func(in *input) { in.Parallel = 9 }
	// Node a is the less loaded one, and runs the task t.
	round := func(t, u writingStyle) *roundBuilder {
		return roundAt(10).task("t", 10).task("u", 0).open("t", 10, fsm.OccurrenceStarted).
			open("x", 10, fsm.OccurrenceStarted, onB).open("y", 10, fsm.OccurrenceStarted, onB).
			with(roomy).styles(map[string]writingStyle{"t": t, "u": u})
	}
	on := func(node string) []string {
		return []string{"claim u@10 attempt 1 on " + node + "/builtin", "wake at 20s"}
	}

	runPlans(t, []planCase{
		{"free beside reserved", round(writesReserved, writesFreely), on("b")},
		{"reserved beside free", round(writesFreely, writesReserved), on("b")},
		{"free beside free", round(writesFreely, writesFreely), on("a")},
		{"another beside reserved", round(writesReserved, writesElsewhere), on("a")},
		{"there is no other node", round(writesReserved, writesFreely).with(drained(1)), on("a")},
	})
}

func TestPlanRetriesACrashedImporterOnTheNodeWithItsProgress(t *testing.T) {
	round := func(now int, style writingStyle, history ...fsm.Attempt) *roundBuilder {
		retry := func(o *fsm.Occurrence) { o.Manual, o.Attempt, o.History = true, len(history), history }
		return roundAt(now).task("t", 0, func(t *fsm.Task) { t.Every = time.Hour }).open("t", 5, fsm.OccurrencePending, retry).
			styles(map[string]writingStyle{"t": style})
	}
	ended := func(state fsm.OccurrenceState, why string) fsm.Attempt {
		return fsm.Attempt{Node: "a", Started: at(5), Ended: at(10), State: state, Error: why}
	}
	crash := ended(fsm.OccurrenceFailed, restarted)
	lost := ended(fsm.OccurrenceLost, "")
	behind := func(in *input) { in.Files.Libraries[0].Carriers[0].Missing = 1 }
	down := func(in *input) { in.Peers[0].Status = peer.StatusFailed }
	onA := []string{"claim t@5 attempt 2 on a/builtin"}
	onB := []string{"claim t@5 attempt 2 on b/builtin"}

	runPlans(t, []planCase{
		{"it has restarted", round(12, writesFreely, crash), onA},
		{"it is still fetching", round(12, writesFreely, crash).with(behind), onA},
		{"it was lost, and is back", round(12, writesFreely, lost), onA},
		{"it is busy", round(12, writesFreely, crash).with(func(in *input) { in.Claiming = map[fsm.Place]int{{Node: "a"}: 2} }),
			[]string{"wake at 1m5s"}},
		{"gossip does not know of the restart yet", round(12, writesFreely, crash).with(down), []string{"wake at 40s"}},
		{"it does not become healthy", round(40, writesFreely, crash).with(down), onB},
		{"it is not back", round(12, writesFreely, lost).with(down), onB},
		{"the program has failed", round(12, writesFreely, ended(fsm.OccurrenceFailed, "exit status 1")), onB},
		{"its files were undone", round(12, writesReserved, crash), onB},
		{"it has crashed again", round(12, writesFreely, crash, crash), []string{"claim t@5 attempt 3 on b/builtin"}},
	})
}

func TestPlanPrefersNodesWithTheWritableLibrariesForADirectTask(t *testing.T) {
	// Node a would be chosen otherwise.
	round := func(direct bool, nodes ...peer.ID) *roundBuilder {
		s := roundAt(10).task("t", 0).files(nil)
		s.in.Files.Direct = func(*fsm.Task) bool { return direct }
		for _, node := range nodes {
			s.in.Files.Writable = append(s.in.Files.Writable, libraryReplicas{Carriers: []*fsm.Carrier{{Node: node}}})
		}
		return s
	}
	on := func(node string) []string { return []string{"claim t@10 attempt 1 on " + node + "/builtin"} }
	busy := func(in *input) { in.Claiming = map[fsm.Place]int{{Node: "b"}: 2} }

	runPlans(t, []planCase{
		{"one node has the library", round(true, "b"), on("b")},
		{"that node is busy", round(true, "b").with(busy), []string{"wake at 20s"}},
		{"that node is drained", round(true, "b").with(drained(1)), on("a")},
		{"no node has both libraries", round(true, "b", "a"), on("a")},
		{"the task is not direct", round(false, "b"), on("a")},
	})
}
