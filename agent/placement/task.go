package placement

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"slices"

	"github.com/ushercluster/usher/agent/placement/routes"
	"github.com/ushercluster/usher/fsm/peer"
)

// TaskNeeds is what a task needs from the node that runs it.
type TaskNeeds struct {
	Engine   string    // name of the engine; "" for any but those in Reserved
	Tag      string    // required node tag; "" for any
	Document string    // engines that have it in memory are preferred
	Exclude  []peer.ID // nodes that have just refused the task or failed
	Only     peer.ID   // the only acceptable node; "" for any

	// Reserved maps the engines that belong to applications to the application's name. A task runs on such an engine only if it
	// names it, because the same document name means a different document there.
	Reserved map[string]string

	NoEngine     bool   // the task needs no engine
	Program      string // program that the node must offer; "" for none
	BesideEngine bool   // the task needs no engine of its own, but the node must have one
	// BlockedBy returns the name of the rule that forbids the task on a node and engine, or "". engine is empty if the task needs
	// none. BlockedBy is nil if there are no rules.
	BlockedBy func(w *Worker, engine string) string
}

// Worker is a node that can run tasks.
type Worker struct {
	ID      peer.ID
	Name    string // for messages; "" means the ID
	Class   peer.Class
	State   peer.State
	Status  peer.Status
	Tags    []string
	Running int // tasks that are claimed or started there
	Slots   int // the limit that the node derives from its cores
	Load    peer.Load

	Programs []string     // programs that the node offers, sorted
	Routes   routes.Table // of the whole cluster
}

func (w *Worker) hasOwnEngine() bool {
	return slices.ContainsFunc(w.Load.Engines, func(e peer.EngineLoad) bool { return !w.Routes.Has(e.Name) })
}

// Place is where a task runs.
type Place struct {
	Node   peer.ID
	Engine string
}

// ErrNoWorker means that no node can run a task now.
var ErrNoWorker = errors.New("no node can run the task")

// PickPlace chooses the node for a task. The node must be alive, active and not stopping, and have the required tag and a healthy
// matching engine. Among those, it prefers an unsaturated node, then the fewest running tasks, the lowest load, and the lowest
// ID. On that node, it prefers an engine with the document in memory, then the least loaded one. The error wraps ErrNoWorker and
// explains why the closest match cannot run the task.
func PickPlace(n TaskNeeds, workers []Worker) (Place, error) {
	var best *Worker
	var place Place
	why, depth := "there are no nodes", 0
	for i := range workers {
		w := &workers[i]
		engine, reason, d := matchEngine(n, w)
		if reason != "" {
			if d > depth { // report the node that came closest to matching
				why, depth = fmt.Sprintf("%s: %s", cmp.Or(w.Name, string(w.ID)), reason), d
			}
			continue
		}
		if best == nil || comparePlaces(w, engine, best, place.Engine) < 0 {
			best, place = w, Place{Node: w.ID, Engine: engine}
		}
	}
	if best == nil {
		return Place{}, fmt.Errorf("%w (%s)", ErrNoWorker, why)
	}
	return place, nil
}

func comparePlaces(a *Worker, engineA string, b *Worker, engineB string) int {
	loadA, saturatedA := loadAt(a, engineA)
	loadB, saturatedB := loadAt(b, engineB)
	return cmp.Or(compareBools(saturatedA, saturatedB), cmp.Compare(a.Running, b.Running),
		cmp.Compare(loadA, loadB), cmp.Compare(a.ID, b.ID))
}

// loadAt returns the load that a task meets on an engine of w. A task without an engine competes with all engines of the machine
// for its CPU and memory, but is not affected by their other signals.
func loadAt(w *Worker, engine string) (permille int, saturated bool) {
	if e, ok := w.Load.Engine(engine); ok {
		return e.Usage.Permille(), e.Usage.Saturated
	}
	return w.Load.CPUPermille, slices.ContainsFunc(w.Load.Engines, func(e peer.EngineLoad) bool {
		return e.Usage.Saturated && e.Usage.Signal == peer.SignalMemory
	})
}

// compareBools sorts false before true.
func compareBools(a, b bool) int {
	switch {
	case a == b:
		return 0
	case a:
		return 1
	}
	return -1
}

// matchEngine returns the engine of w that can run the task, or why there is none; depth grows with the number of
// conditions that w meets.
func matchEngine(n TaskNeeds, w *Worker) (engine, reason string, depth int) {
	if reason, depth := nodeMismatch(n, w); reason != "" {
		return "", reason, depth
	}
	all, reason, depth := matchingEngines(n, w)
	if reason != "" {
		return "", reason, depth
	}
	// AllPlaces skips this check. A task that runs everywhere thus keeps its run on a stopping node, and that run waits until the node
	// is back.
	if w.Load.Refuses == peer.RefusesStopping {
		// The highest depth makes this the reported reason, because the node meets every other condition.
		return "", "is stopping", math.MaxInt
	}
	if w.Load.DiskHangs { // The node could not learn of its claim.
		return "", "its disk does not respond", math.MaxInt
	}
	return all[0], "", depth
}

// nodeMismatch returns why the task cannot run on w whatever its engines are; "" when it can.
func nodeMismatch(n TaskNeeds, w *Worker) (reason string, depth int) {
	_, offers := slices.BinarySearch(w.Programs, n.Program)
	switch {
	case w.Class != peer.ClassServer:
		return "runs only a door", 1
	case n.Only != "" && n.Only != w.ID:
		return "is not the requested node", 0
	case n.Tag != "" && !slices.Contains(w.Tags, n.Tag):
		return fmt.Sprintf("has no tag %q", n.Tag), 2
	case n.Program != "" && !offers:
		return fmt.Sprintf("offers no program %q", n.Program), 3
	case w.Status != peer.StatusAlive: // A suitable node that is down explains more than one that never was suitable.
		return fmt.Sprintf("is %s", w.Status), 4
	case w.State != peer.StateActive:
		return fmt.Sprintf("is %s", w.State), 5
	case slices.Contains(n.Exclude, w.ID):
		return "was tried already", 5
	case n.BesideEngine && !w.hasOwnEngine():
		return "has no engine", 6
	}
	return "", 0
}

// matchingEngines returns the engines of w that can run the task, first those that have its document in memory, then by load; a single
// empty name if it needs no engine. If there is none, it returns the reason and the depth of the best engine.
func matchingEngines(n TaskNeeds, w *Worker) (names []string, reason string, depth int) {
	allowed := func(engine string) bool {
		if n.BlockedBy == nil {
			return true
		}
		if by := n.BlockedBy(w, engine); by != "" {
			reason, depth = "rule "+by+" does not allow it", 8
			return false
		}
		return true
	}
	if n.NoEngine {
		if !allowed("") {
			return nil, reason, depth
		}
		return []string{""}, "", 9
	}
	reason, depth = "has no engine", 6
	if n.Engine != "" {
		reason = fmt.Sprintf("has no engine %q", n.Engine)
	}
	var able []peer.EngineLoad
	for _, e := range w.Load.Engines {
		switch {
		case n.Engine != "" && e.Name != n.Engine:
		case n.Engine == "" && n.Reserved[e.Name] != "":
			if depth < 7 {
				reason = fmt.Sprintf("engine %q belongs to application %s, and the task does not name it", e.Name, n.Reserved[e.Name])
				depth = 6
			}
		// A run that was planned for a former owner can still reach the engine from there.
		case n.Only == "" && w.Routes.IsSpareWithTag(w.ID, e.Name, n.Tag):
			if depth < 7 {
				reason, depth = fmt.Sprintf("is not the owner of the shared engine %q", e.Name), 6
			}
		case e.NoReload:
			if depth < 7 { // Keep an earlier reason with a higher depth, such as an unhealthy engine, because it is a closer match.
				reason, depth = fmt.Sprintf("engine %q cannot reload without Qlik's credentials; run usher doctor on that node", e.Name), 6
			}
		case e.Health != peer.Healthy:
			if depth < 8 { // Keep the reason that a rule forbids a healthy engine, because that is a closer match.
				reason, depth = fmt.Sprintf("engine %q is %s", e.Name, e.Health), 7
			}
		case allowed(e.Name):
			able = append(able, e)
		}
	}
	slices.SortStableFunc(able, func(a, b peer.EngineLoad) int {
		return cmp.Or(compareBools(hasDocument(&b, n.Document), hasDocument(&a, n.Document)),
			compareBools(a.Usage.Saturated, b.Usage.Saturated), cmp.Compare(a.Usage.Permille(), b.Usage.Permille()))
	})
	for _, e := range able {
		names = append(names, e.Name)
	}
	if len(names) > 0 {
		return names, "", 9
	}
	return nil, reason, depth
}

func hasDocument(e *peer.EngineLoad, document string) bool {
	_, here := slices.BinarySearch(e.Documents, document)
	return here && document != ""
}

// AllPlaces returns the sorted places for a task that runs everywhere. These are the eligible engines that have the document in
// memory or, if there are none, all eligible engines. For a task that needs no engine, they are nodes. The error wraps ErrNoWorker.
func AllPlaces(n TaskNeeds, workers []Worker) ([]Place, error) {
	var able, holding []Place
	for i := range workers {
		w := &workers[i]
		if reason, _ := nodeMismatch(n, w); reason != "" {
			continue
		}
		names, _, _ := matchingEngines(n, w)
		for _, name := range names {
			able = append(able, Place{Node: w.ID, Engine: name})
			// A report that lists the maximum number of documents may be incomplete, so assume that the engine holds this document too.
			if e, _ := w.Load.Engine(name); hasDocument(&e, n.Document) || e.ListHash != 0 && len(e.Documents) == peer.MaxDocuments {
				holding = append(holding, Place{Node: w.ID, Engine: name})
			}
		}
	}
	if len(holding) > 0 {
		able = holding
	}
	if len(able) == 0 {
		_, err := PickPlace(n, workers) // only for its error message
		return nil, err
	}
	slices.SortFunc(able, func(a, b Place) int { return cmp.Or(cmp.Compare(a.Node, b.Node), cmp.Compare(a.Engine, b.Engine)) })
	return able, nil
}
