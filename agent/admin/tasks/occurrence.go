package tasks

import (
	"cmp"
	"context"
	"errors"
	"io/fs"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/excerpt"
	"github.com/ushercluster/usher/agent/base/hint"
	"github.com/ushercluster/usher/agent/library/logarchive"
	"github.com/ushercluster/usher/agent/scheduler"
	"github.com/ushercluster/usher/agent/scheduler/taskspec"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// stateOpen selects the occurrences that are not terminal.
const stateOpen = "open"

func listOccurrences(c *rest.Call) (api.List[api.Occurrence], error) {
	return occurrences(c, c.Param("task"))
}

func listTaskOccurrences(c *rest.Call) (api.List[api.Occurrence], error) {
	return occurrences(c, taskName(c))
}

// occurrences lists the occurrences of one task, or of all, latest due first.
func occurrences(c *rest.Call, task string) (api.List[api.Occurrence], error) {
	w, err := c.ParsePage()
	if err != nil {
		return api.List[api.Occurrence]{}, err
	}
	wanted, err := parseOccurrenceFilter(c)
	if err != nil {
		return api.List[api.Occurrence]{}, err
	}
	v, err := c.Read()
	if err != nil {
		return api.List[api.Occurrence]{}, err
	}
	inside := func(o *fsm.Occurrence) bool { return c.Caller.Scope.IncludesTask(v, v.Task(o.Task)) }
	// A removed task still has its history. A task outside the scope gets the same error as an unknown one.
	if task != "" && (v.Task(task) == nil && len(v.Occurrences(task)) == 0 || !c.Caller.Scope.IncludesTask(v, v.Task(task))) {
		return api.List[api.Occurrence]{}, rest.NotFound("there is no task %q", excerpt.Of(task, 64))
	}
	rows := rest.InScope(c.Caller.Scope, occurrenceRows(v, task, wanted), inside)
	return rest.ListOf(w, rows, occurrenceKey, func(o *fsm.Occurrence) api.Occurrence { return occurrenceOf(v, o) }), nil
}

// occurrenceFilter selects occurrences by state and time.
type occurrenceFilter struct {
	states []fsm.OccurrenceState // empty matches all states
	since  fsm.Stamp
}

// parseOccurrenceFilter reads the filter from the query.
func parseOccurrenceFilter(c *rest.Call) (occurrenceFilter, error) {
	var w occurrenceFilter
	open := []fsm.OccurrenceState{fsm.OccurrencePending, fsm.OccurrenceClaimed, fsm.OccurrenceStarted}
	ended := []fsm.OccurrenceState{
		fsm.OccurrenceSucceeded, fsm.OccurrenceFailed, fsm.OccurrenceCancelled, fsm.OccurrenceLost, fsm.OccurrenceMissed,
		fsm.OccurrenceSkipped,
	}
	if text := c.Param("state"); text != "" {
		for word := range strings.SplitSeq(text, ",") {
			state := fsm.OccurrenceState(word)
			switch {
			case word == stateOpen:
				w.states = append(w.states, open...)
			case slices.Contains(open, state), slices.Contains(ended, state):
				w.states = append(w.states, state)
			default:
				return w, rest.InvalidParameter("state", text, "use open, or some of pending, claimed, started, succeeded, failed, "+
					"cancelled, lost, missed, skipped, separated by commas")
			}
		}
	}
	since, err := c.SinceParam()
	if err != nil {
		return w, err
	}
	w.since = fsm.StampOf(since)
	return w, nil
}

// onlyOpen reports whether the filter excludes all terminal states.
func (w occurrenceFilter) onlyOpen() bool {
	return len(w.states) > 0 && !slices.ContainsFunc(w.states, fsm.OccurrenceState.Terminal)
}

func (w occurrenceFilter) matches(o *fsm.Occurrence) bool {
	return o.Due >= w.since && (len(w.states) == 0 || slices.Contains(w.states, o.State))
}

func occurrenceRows(v fsm.View, task string, w occurrenceFilter) []*fsm.Occurrence {
	var rows []*fsm.Occurrence
	switch {
	case task != "":
		rows = v.Occurrences(task)
	case w.onlyOpen():
		rows = v.OpenOccurrences()
	default:
		for _, t := range v.Tasks() {
			rows = append(rows, v.Occurrences(t.Name)...)
		}
	}
	rows = slices.DeleteFunc(rows, func(o *fsm.Occurrence) bool { return !w.matches(o) })
	slices.SortFunc(rows, func(a, b *fsm.Occurrence) int { // This is the order of occurrenceKey.
		return cmp.Or(cmp.Compare(max(0, b.Due), max(0, a.Due)), strings.Compare(a.Task, b.Task))
	})
	return rows
}

// occurrenceKey returns a key that sorts occurrences by descending due time.
func occurrenceKey(o *fsm.Occurrence) string {
	down := strconv.FormatUint(1<<63-uint64(max(0, o.Due)), 10)
	return strings.Repeat("0", 20-len(down)) + down + "@" + o.Task
}

func (h *handlers) showOccurrence(c *rest.Call) (api.Occurrence, error) {
	id, err := requestedOccurrence(c)
	if err != nil {
		return api.Occurrence{}, err
	}
	v, err := c.Read()
	if err != nil {
		return api.Occurrence{}, err
	}
	return h.occurrenceIn(c, v, id)
}

// requestedOccurrence parses the occurrence ID in the request path.
func requestedOccurrence(c *rest.Call) (fsm.OccurrenceID, error) {
	id, ok := parseOccurrenceID(c.Request.PathValue("id"))
	if !ok {
		return id, rest.Malformed("the ID of an occurrence must have the form TASK@DUE", "for example, sales@2026-01-31T06:00:00Z")
	}
	return id, nil
}

func (h *handlers) cancelOccurrence(c *rest.Call, in api.Cancel) (api.Occurrence, error) {
	id, err := requestedOccurrence(c)
	if err != nil {
		return api.Occurrence{}, err
	}
	if _, err := c.Propose(&fsm.CancelOccurrence{OccurrenceID: id, Reason: in.Reason}); err != nil {
		return api.Occurrence{}, err
	}
	return h.occurrenceIn(c, c.View, id)
}

func (h *handlers) occurrenceIn(c *rest.Call, v fsm.View, id fsm.OccurrenceID) (api.Occurrence, error) {
	row := v.Occurrence(id)
	if row == nil || !c.Caller.Scope.IncludesTask(v, v.Task(id.Task)) {
		return api.Occurrence{}, rest.UnknownOccurrence(id.Task)
	}
	out := occurrenceOf(v, row)
	if t := v.Task(id.Task); t != nil && row.State == fsm.OccurrencePending {
		out.Waits = h.WaitReason(v, t, row)
	} else if row.State == fsm.OccurrenceStarted {
		out.Waits = scheduler.TurnReason(v, row)
	}
	return out, nil
}

func parseOccurrenceID(s string) (fsm.OccurrenceID, bool) {
	task, due, _ := strings.CutLast(s, "@")
	t, err := time.Parse(time.RFC3339Nano, due)
	isValidTime := err == nil && t.Year() >= 1970 && t.Year() <= 2200
	if task == "" || !isValidTime {
		return fsm.OccurrenceID{}, false
	}
	return fsm.OccurrenceID{Task: taskspec.Name(task), Due: fsm.StampOf(t)}, true
}

func occurrenceOf(v fsm.View, o *fsm.Occurrence) api.Occurrence {
	out := api.Occurrence{
		Row: rest.RowOf(o.Meta), ID: fsm.OccurrenceID{Task: o.Task, Due: o.Due}.String(),
		Task: o.Task, Due: o.Due.Time(), Manual: o.Manual, State: string(o.State), Attempt: o.Attempt,
		Fence: o.Fence, Engine: o.Engine, Asked: o.Created.Time(), Claimed: o.Claimed.Time(),
		Started: o.Started.Time(), Renewed: o.Renewed.Time(), Ended: o.Ended.Time(),
		Rows: o.Rows, Took: api.Duration(o.Took), Error: o.DisplayError(), Output: o.Output, Cancel: o.Cancel,
	}
	if o.State != fsm.OccurrenceStarted {
		out.Retry = o.Retry.Time()
	}
	if o.Node != "" {
		ref := rest.RefOf(v, o.Node)
		out.Node = &ref
	}
	out.Cause, out.By, out.Values = string(o.Cause), o.By, fsm.ValuesOf(o.Values)
	if o.Of != 0 {
		out.Of = fsm.OccurrenceID{Task: o.Task, Due: o.Of}.String()
	}
	if o.Only != (fsm.Place{}) {
		out.Only = &api.Place{Node: rest.RefOf(v, o.Only.Node), Engine: o.Only.Engine}
	}
	for _, a := range o.History {
		out.History = append(out.History, api.Attempt{
			Number: a.Number, Node: a.Node, Name: rest.RefOf(v, a.Node).Name, Fence: a.Fence, Started: a.Started.Time(),
			Ended: a.Ended.Time(),
			State: string(a.State), Error: a.Error,
		})
	}
	return out
}

// showOutput fetches the output of an attempt from the node that ran it, or else from the archive. The default is the last attempt.
func (h *handlers) showOutput(c *rest.Call) (api.Output, error) {
	id, err := requestedOccurrence(c)
	if err != nil {
		return api.Output{}, err
	}
	from, err := c.IntParam("from", 1<<62)
	if err != nil {
		return api.Output{}, err
	}
	v, err := c.Read()
	if err != nil {
		return api.Output{}, err
	}
	if _, err := h.occurrenceIn(c, v, id); err != nil {
		return api.Output{}, err
	}
	o := v.Occurrence(id)
	if err := checkScriptOutput(c.Caller, v, o); err != nil {
		return api.Output{}, err
	}
	number, node, fence := o.Attempt, o.Node, o.Fence
	if wanted, err := c.IntParam("attempt", 100); err != nil {
		return api.Output{}, err
	} else if wanted > 0 && wanted != int64(number) {
		i := slices.IndexFunc(o.History, func(a fsm.Attempt) bool { return a.Number == int(wanted) })
		if i < 0 {
			return api.Output{}, rest.NotFound("%s has no attempt %d", id, wanted)
		}
		number, node, fence = o.History[i].Number, o.History[i].Node, o.History[i].Fence
	}
	out := api.Output{Attempt: number, From: from, Next: from, Done: o.State.Terminal()}
	if node == "" || o.Started == 0 && len(o.History) == 0 {
		return out, nil // nothing has run yet
	}
	page, err := h.outputOn(c, v, node, fence, from)
	if err != nil {
		files := logarchive.List(v, rest.RefOf(v, node), logarchive.Tasks)
		archived, failed := logarchive.Output(c.BoundedContext(), h.Files, files, o, fence, from)
		if failed != nil {
			return api.Output{}, err
		}
		page, out.Partial = archived, !archived.Done
	}
	out.Node, out.Text, out.From, out.Next = rest.RefOf(v, node), strings.ToValidUTF8(string(page.Text), "\uFFFD"), page.From, page.Next
	out.Done = (page.Done || out.Partial) && (o.State.Terminal() || number != o.Attempt)
	return out, nil
}

// checkScriptOutput protects what an app's script has printed like the app's log.
func checkScriptOutput(who rest.Caller, v fsm.View, o *fsm.Occurrence) error {
	app, hasPrefix := strings.CutPrefix(o.Task, fsm.RefreshPrefix)
	mayBeRemovedScript := hasPrefix && v.Task(o.Task) == nil && o.Engine != "" // The history outlasts the task.
	if v.RefreshedApp(o.Task) == "" && !mayBeRemovedScript {
		return nil
	}

	hasRole := who.Role.Includes(fsm.RoleAuthor) || who.Role == fsm.RoleOperator
	if hasRole && who.Scope.IncludesApp(app) {
		return nil
	}
	return rest.NewProblem(http.StatusForbidden, api.CodeDenied, "only the app's authors and operators can read the output of its script",
		"use a token from usher token create NAME --app "+hint.POSIX().Quote(app))
}

// outputOn reads what an attempt printed on a node. Output that is no longer kept reads as empty.
func (h *handlers) outputOn(c *rest.Call, v fsm.View, node peer.ID, fence uint64, from int64) (api.OutputPage, error) {
	const next = "usher task explain shows how the run ended"
	name := cmp.Or(rest.RefOf(v, node).Name, node.Short())
	switch {
	case node == c.Self():
		return h.output(fence, from)
	case v.Node(node) == nil:
		return api.OutputPage{}, rest.NewProblem(http.StatusGone, api.CodeRemoved,
			"the output was on node "+name+", which was removed from the cluster", next)
	}
	ctx, cancel := context.WithTimeout(c.BoundedContext(), rest.PeerTimeout)
	defer cancel()
	page, err := c.Peers().Output(ctx, node, fence, from)
	var p *api.Problem
	if err == nil || errors.As(err, &p) {
		return page, err
	}
	return page, rest.NewProblem(http.StatusBadGateway, api.CodeUnreachable, "the output is on node "+name+", which does not respond",
		"try again when it is back; "+next)
}

func (h *handlers) output(fence uint64, from int64) (api.OutputPage, error) {
	page, err := h.Output(fence, from)
	if errors.Is(err, fs.ErrNotExist) {
		return api.OutputPage{From: from, Next: from, Done: true}, nil
	}
	return page, err
}

func (h *handlers) internalOutput(c *rest.Call, _ api.Nothing) (api.OutputPage, error) {
	fence, err := strconv.ParseUint(c.Param("fence"), 10, 64)
	if err != nil {
		return api.OutputPage{}, rest.InvalidParameter("fence", c.Param("fence"), "use the fence of an attempt")
	}
	from, err := c.IntParam("from", 1<<62)
	if err != nil {
		return api.OutputPage{}, err
	}
	return h.output(fence, from)
}
