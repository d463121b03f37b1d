package apps

import (
	"fmt"
	"slices"
	"time"

	"github.com/ushercluster/usher/agent/admin/overview"
	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/excerpt"
	"github.com/ushercluster/usher/agent/engine/inventory"
	"github.com/ushercluster/usher/agent/scheduler"
	"github.com/ushercluster/usher/fsm"
)

// This file reports on the scripts of apps. The time of the served data comes from the engines, which read it in the output itself.

// outputDelay is how long new output may take to reach the users of a node. It allows for an app's default start_timeout.
const outputDelay = 5 * time.Minute

// refreshEngine returns the name of the engines that run the scripts of apps.
func (h *Service) refreshEngine(c *rest.Call) string {
	if engines := h.queryApps(c, c.Backend().View(), appQuery{}).Items; len(engines) > 0 {
		return engines[0].Engine
	}
	return fsm.AppsEngine
}

// servedData is the data that one node gives to the new users of an app.
type servedData struct {
	node    string
	at      time.Time // zero if it has none
	failure string    // what its engine reports about the app
}

// refreshOf describes the script of an app whose nodes are filled in. It returns nil if there is none.
func refreshOf(v fsm.View, a api.App, now time.Time) *api.AppRefresh {
	task := v.RefreshTask(a.Name)
	if task == nil {
		return nil
	}

	out := &api.AppRefresh{
		Task: task.Name, Running: len(v.OpenOf(task.Name)) > 0, Paused: task.Paused || fsm.SchedulerPause.In(v) != "",
		Last: lastRun(v, task.Name),
	}
	hasBegun := func(o *fsm.Occurrence) bool { return o.State != fsm.OccurrencePending }
	out.Waiting = out.Running && !slices.ContainsFunc(v.OpenOf(task.Name), hasBegun)
	if next := scheduler.Next(*task, now, 1); len(next) > 0 && !out.Paused {
		out.Next = next[0]
	}
	if output, there := v.AppOutput(a.Name).Present(); there {
		out.Newest = output.Changed.Time()
	}

	var served []servedData
	for _, n := range a.Nodes {
		served = append(served, servedData{n.Node.Name, n.Data, n.Error})
	}
	out.Served = oldestData(served)
	out.Warning = staleText(v, a.Name, served, now)
	return out
}

func oldestData(served []servedData) (oldest time.Time) {
	for _, s := range served {
		if !s.at.IsZero() && (oldest.IsZero() || s.at.Before(oldest)) {
			oldest = s.at
		}
	}
	return oldest
}

func nodesWithoutData(served []servedData) (nodes []string) {
	for _, s := range served {
		if s.at.IsZero() {
			nodes = append(nodes, s.node)
		}
	}
	return nodes
}

// lastRun returns the run of a task that has ended last, without those that were skipped.
func lastRun(v fsm.View, task string) *api.FinishedRun {
	var last *fsm.Occurrence
	for o := range v.LatestOccurrences(task) {
		isResult := o.State.Terminal() && o.State != fsm.OccurrenceSkipped
		if isResult && (last == nil || o.Ended > last.Ended) {
			last = o
		}
	}
	if last == nil {
		return nil
	}
	return &api.FinishedRun{ID: last.ID().String(), State: string(last.State), Ended: last.Ended.Time(), Error: last.DisplayError()}
}

// staleText says why the users of an app do not get its newest output, or its newest code. It returns "" if they do, or are about to.
func staleText(v fsm.View, app string, served []servedData, now time.Time) string {
	describe := func(at time.Time) string {
		if at.IsZero() {
			return "no data"
		}
		return "the data of " + at.UTC().Format(time.RFC3339)
	}

	if v.AwaitsOutput(app) {
		if len(v.OpenOf(fsm.RefreshPrefix+app)) > 0 {
			return ""
		}

		oldest := oldestData(served)
		text := fmt.Sprintf("the script of app %s has not succeeded since the last deployment, so users get %s", app, describe(oldest))
		if without := nodesWithoutData(served); !oldest.IsZero() && len(without) > 0 {
			text += ", and no data on " + excerpt.List(without, 5, ", ")
		}
		return text
	}

	outputs := v.AppOutput(app).Versions()
	for _, s := range served {
		// Any output that the node has passed over counts, because the newest is always recent if the script runs often.
		passed := outputs
		if i := slices.IndexFunc(outputs, func(x fsm.Version) bool { return !x.Deleted && x.Changed == fsm.StampOf(s.at) }); i >= 0 {
			passed = outputs[:i]
		}
		isOverdue := slices.ContainsFunc(passed, func(x fsm.Version) bool { return now.Sub(x.At.Time()) >= outputDelay })
		if isOverdue || len(passed) > 0 && s.failure != "" {
			return fmt.Sprintf("users of app %s on node %s get %s, although the newest output has %s",
				app, s.node, describe(s.at), describe(outputs[0].Changed.Time()))
		}
	}
	return ""
}

// staleWarning returns the warning about a listed document, if it is an app whose users get outdated data.
func staleWarning(s overview.State, key string, d inventory.Document) []api.Warning {
	task := s.View.RefreshTask(d.Name)
	if task == nil || rest.DocumentKey(s.View, fsm.OwnerOf(s.View.Owners(), task.Engine).DocumentKey(d.Name)) != key {
		return nil
	}

	var served []servedData
	for _, one := range d.Data {
		served = append(served, servedData{rest.RefOf(s.View, one.Node).Name, one.At, one.Error})
	}
	text := staleText(s.View, d.Name, served, s.Now.Time())
	if text == "" {
		return nil
	}
	return []api.Warning{overview.NewWarning(api.WarnAppStale, api.WarningObject{Kind: "document", Name: key}, text,
		"usher app show gives the last result, usher task output the script's lines, and usher app log those of the app")}
}

// trialsWithoutOutput returns the trials of a deployment whose script has not succeeded yet. No engine starts such a version.
func trialsWithoutOutput(v fsm.View, app string, engines []engineApps) []api.Trial {
	task := fsm.RefreshPrefix + app
	trial := api.Trial{State: api.TrialStarting, Output: []string{"waiting for task " + task}}
	if len(v.OpenOf(task)) == 0 {
		trial = api.Trial{State: api.TrialFailed, Detail: "task " + task + " has not succeeded"}
		if last := lastRun(v, task); last != nil && last.Error != "" {
			trial.Detail += ": " + last.Error
		}
	}

	out := []api.Trial{}
	for _, e := range engines {
		trial.Node = e.Node
		out = append(out, trial)
	}
	return out
}
