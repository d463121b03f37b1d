package scheduler

import (
	"context"
	"slices"

	"github.com/ushercluster/usher/agent/placement/document"
	"github.com/ushercluster/usher/fsm"
)

// An engine aborts a reload when it gets one of the same document with a higher fencing token, and refuses one with a lower token.
// Such reloads therefore run in turn, in the order of their claims.

// TurnReason returns what a started reload is waiting for, or "".
func TurnReason(v fsm.View, o *fsm.Occurrence) string {
	if other := reloadBefore(v, o); other != nil {
		return "task " + other.Task + " reloads the same document first"
	}
	return ""
}

// reloadBefore returns an attempt that must end before o may reload its document, or nil. It may be on another node if the engine is
// shared.
func reloadBefore(v fsm.View, o *fsm.Occurrence) *fsm.Occurrence {
	names := document.NamesIn(v)
	documentOf := func(o *fsm.Occurrence) string {
		if t := v.Task(o.Task); t != nil && v.RefreshedApp(t.Name) == "" {
			return names.Key(t.Document)
		}
		return ""
	}

	mine := documentOf(o)
	if mine == "" {
		return nil
	}

	open := v.OpenOccurrences()
	i := slices.IndexFunc(open, func(other *fsm.Occurrence) bool {
		isEarlier := other.State != fsm.OccurrencePending && other.Fence < o.Fence
		if !isEarlier || other.Engine != o.Engine {
			return false
		}
		return documentOf(other) == mine && (other.Node == o.Node || v.IsShared(o.Engine))
	})
	if i < 0 {
		return nil
	}
	return open[i]
}

// awaitTurn waits until no earlier attempt reloads the job's document on its engine. The error is the cause of ctx.
func (j *job) awaitTurn(ctx context.Context) error {
	for checked := uint64(0); ; {
		v := j.cfg.Store.View()
		if changed := v.LastChange(fsm.InOccurrences | fsm.InTasks); changed > checked {
			if o := v.Occurrence(j.id); o == nil || reloadBefore(v, o) == nil {
				return nil
			}
			checked = changed
		}

		select {
		case <-v.Newer():
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}
