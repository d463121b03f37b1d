package scheduler

import (
	"cmp"
	"errors"
	"fmt"
	"slices"

	"github.com/ushercluster/usher/fsm"
)

// errBusy means that every node that can run a task is full. The others wrap it, and name the setting to raise.
var (
	errBusy         = errors.New("all eligible nodes are busy")
	errBusyTasks    = fmt.Errorf("%w; see %s", errBusy, fsm.SchedulerParallel)
	errBusyCommands = fmt.Errorf("%w; see %s", errBusy, fsm.SchedulerParallelCommands)
)

// slotLimits holds the settings that limit a node's concurrent attempts. A command is a program or a URL call.
type slotLimits struct {
	Parallel int // for all tasks together; 0 uses each node's own limit
	Commands int // if Parallel is 0, commands have this many slots of their own; 0 makes them share the node's
}

func slotLimitsIn(v fsm.View) slotLimits {
	return slotLimits{Parallel: int(fsm.SchedulerParallel.In(v)), Commands: int(fsm.SchedulerParallelCommands.In(v))}
}

// freesSlot reports whether a task's attempts give up their slot once they are claimed. The reload of a running app with data does,
// because it may wait an hour for the app's users, and then only replaces one process with another.
func freesSlot(v fsm.View, task string) bool {
	t := v.Task(task)
	if t == nil || !reloadsApp(v, t) {
		return false
	}
	// The home is in the library for data, whose name each node can configure.
	return slices.ContainsFunc(v.Libraries(), func(l *fsm.Library) bool { return v.Home(l.ID(), t.Document) != nil })
}

// slotUse counts a node's attempts.
type slotUse struct{ reloads, commands int }

// plus returns u with n more attempts on an engine. Only reloads have one.
func (u slotUse) plus(n int, engine string) slotUse {
	if engine == "" {
		u.commands += n
	} else {
		u.reloads += n
	}
	return u
}

func (u slotUse) total() int { return u.reloads + u.commands }

// allows reports whether a node can start an attempt of t. own is the limit that the node derives from its cores.
func (l slotLimits) allows(t *fsm.Task, used slotUse, own int) bool {
	switch {
	case l.Parallel > 0 || l.Commands == 0:
		return used.total() < cmp.Or(l.Parallel, own, 1)
	case t.Action == fsm.ActionReload:
		return used.reloads < cmp.Or(own, 1)
	}
	return used.commands < l.Commands
}

// busyError returns the error for a task that finds no free slot.
func (l slotLimits) busyError(t *fsm.Task) error {
	if l.Parallel > 0 || t.Action == fsm.ActionReload {
		return errBusyTasks
	}
	return errBusyCommands
}

// fullNodeError is errBusy for a program that must run on its group's node.
type fullNodeError struct {
	node string
	slotLimits
}

func (e fullNodeError) Error() string {
	setting := fsm.SchedulerParallelCommands
	if e.Parallel > 0 { // It overrides the other setting.
		setting = fsm.SchedulerParallel
	}
	return fmt.Sprintf("direct programs use one node at a time, and node %s has no free slot; see %s", e.node, setting)
}

func (fullNodeError) Unwrap() error { return errBusy }
