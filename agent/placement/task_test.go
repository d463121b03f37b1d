package placement

import (
	"errors"
	"strings"
	"testing"

	"github.com/ushercluster/usher/fsm/peer"
)

func worker(id string) Worker {
	return Worker{
		ID: peer.ID(id), Class: peer.ClassServer, State: peer.StateActive, Status: peer.StatusAlive,
		Tags: []string{"all"},
		Load: peer.Load{Engines: []peer.EngineLoad{
			{Name: "e1", Health: peer.Healthy}, {Name: "e2", Health: peer.Healthy, Documents: []string{"a", "sales"}},
		}},
	}
}

func TestTaskGoesToLeastBusyEligibleNode(t *testing.T) {
	cases := []struct {
		name   string
		need   TaskNeeds
		change func(ws []Worker) // of nodes a, b, c
		want   string            // node/engine, or part of the error
	}{
		{"lowest ID of equals", TaskNeeds{}, func([]Worker) {}, "a/e1"},
		{"fewest running", TaskNeeds{}, func(ws []Worker) { ws[0].Running, ws[1].Running = 1, 1 }, "c/e1"},
		{"then lowest load", TaskNeeds{NoEngine: true}, func(ws []Worker) { ws[0].Load.CPUPermille, ws[2].Load.CPUPermille = 2, 1 }, "b/"},
		{"running before load", TaskNeeds{}, func(ws []Worker) { ws[0].Load.CPUPermille, ws[1].Running, ws[2].Running = 999, 1, 1 }, "a/e1"},
		{"the engine's load", TaskNeeds{Engine: "e1"},
			func(ws []Worker) { ws[0].Load.Engines[0].Usage.Busy, ws[1].Load.Engines[0].Usage.Pressure = 700, 300 }, "c/e1"},
		{"the less loaded engine of a node", TaskNeeds{}, func(ws []Worker) { ws[0].Load.Engines[0].Usage.Pressure = 700 }, "a/e2"},
		{"a busy engine before a saturated one", TaskNeeds{Only: "a"}, func(ws []Worker) {
			ws[0].Load.Engines[0].Usage.Saturated, ws[0].Load.Engines[1].Usage.Busy = true, 1000
		}, "a/e2"},
		{"saturation before running", TaskNeeds{Engine: "e1"}, func(ws []Worker) {
			ws[0].Load.Engines[0].Usage.Saturated, ws[1].Running, ws[2].Running = true, 2, 1
		}, "c/e1"},
		{"all saturated", TaskNeeds{Only: "a", Engine: "e1"}, func(ws []Worker) { ws[0].Load.Engines[0].Usage.Saturated = true }, "a/e1"},
		{"a program avoids a machine without memory, but not a blocked engine", TaskNeeds{NoEngine: true}, func(ws []Worker) {
			ws[0].Load.Engines[0].Usage = peer.Usage{Saturated: true, Signal: peer.SignalMemory}
			ws[1].Load.Engines[0].Usage = peer.Usage{Saturated: true, Signal: peer.SignalProbe}
		}, "b/"},
		{"not an engine that cannot reload", TaskNeeds{Document: "sales"}, func(ws []Worker) { ws[0].Load.Engines[1].NoReload = true }, "a/e1"},
		{"none can reload", TaskNeeds{Only: "a", Engine: "e1"}, func(ws []Worker) { ws[0].Load.Engines[0].NoReload = true },
			`engine "e1" cannot reload`},
		{"engine by name", TaskNeeds{Engine: "e2"}, func([]Worker) {}, "a/e2"},
		{"not an application's engine", TaskNeeds{Document: "sales", Reserved: map[string]string{"e2": "bi"}}, func([]Worker) {}, "a/e1"},
		{"unless it is named", TaskNeeds{Engine: "e2", Reserved: map[string]string{"e2": "bi"}}, func([]Worker) {}, "a/e2"},
		{"none: all are applications'", TaskNeeds{Reserved: map[string]string{"e1": "bi", "e2": "bi"}}, func([]Worker) {},
			`a: engine "e2" belongs to application bi, and the task does not name it`},
		{"engine that holds the document", TaskNeeds{Document: "sales"}, func([]Worker) {}, "a/e2"},
		{"unhealthy engine passed over", TaskNeeds{}, func(ws []Worker) { ws[0].Load.Engines[0].Health = peer.Unhealthy }, "a/e2"},
		{"node without that engine", TaskNeeds{Engine: "e1"}, func(ws []Worker) { ws[0].Load.Engines = ws[0].Load.Engines[1:] }, "b/e1"},
		{"dead engine", TaskNeeds{Engine: "e1"}, func(ws []Worker) { ws[0].Load.Engines[0].Health = peer.Dead }, "b/e1"},
		{"draining", TaskNeeds{}, func(ws []Worker) { ws[0].State = peer.StateDraining }, "b/e1"},
		{"stopping", TaskNeeds{}, func(ws []Worker) { ws[0].Load.Refuses = "the door is stopping" }, "b/e1"}, // as released versions report it
		{"refuses users for another reason", TaskNeeds{}, func(ws []Worker) { ws[0].Load.Refuses = "no license" }, "a/e1"},
		{"suspect", TaskNeeds{}, func(ws []Worker) { ws[0].Status = peer.StatusSuspect }, "b/e1"},
		{"edge", TaskNeeds{}, func(ws []Worker) { ws[0].Class = peer.ClassEdge }, "b/e1"},
		{"tag", TaskNeeds{Tag: "gpu"}, func(ws []Worker) { ws[2].Tags = []string{"gpu"} }, "c/e1"},
		{"tried", TaskNeeds{Exclude: []peer.ID{"a", "b"}}, func([]Worker) {}, "c/e1"},
		{"none: the nearest reason", TaskNeeds{Engine: "e3"}, func(ws []Worker) { ws[0].State = peer.StateDraining }, `b: has no engine "e3"`},
		{"none: all draining", TaskNeeds{}, func(ws []Worker) {
			for i := range ws {
				ws[i].State = peer.StateDraining
			}
		}, "a: is draining"},
	}
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			ws := []Worker{worker("a"), worker("b"), worker("c")}
			c.change(ws)
			got, err := PickPlace(c.need, ws)
			if err != nil {
				if !errors.Is(err, ErrNoWorker) || !strings.Contains(err.Error(), c.want) {
					t.Fatalf("error %q, want %q", err, c.want)
				}
				return
			}
			if s := string(got.Node) + "/" + got.Engine; s != c.want {
				t.Errorf("runs on %s, want %s", s, c.want)
			}
		})
	}
	if _, err := PickPlace(TaskNeeds{}, nil); !errors.Is(err, ErrNoWorker) {
		t.Errorf("PickPlace without nodes = %v, want ErrNoWorker", err)
	}
}

func TestTaskThatRunsEverywhereWaitsForStoppingNode(t *testing.T) {
	ws := []Worker{worker("a"), worker("b")}
	ws[0].Load.Refuses = peer.RefusesStopping
	if all, err := AllPlaces(TaskNeeds{NoEngine: true}, ws); err != nil || len(all) != 2 {
		t.Errorf("the places are %v, %v; want both nodes", all, err)
	}
	if place, err := PickPlace(TaskNeeds{NoEngine: true, Only: "a"}, ws); err == nil || !strings.Contains(err.Error(), "a: is stopping") {
		t.Errorf("got %v, %v; want the run to wait", place, err)
	}
}
