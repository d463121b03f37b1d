package admin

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

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/scheduler/taskspec"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// stateOpen selects the occurrences that are not terminal.
const stateOpen = "open"

func listOccurrences(c *call) (api.List[api.Occurrence], error) {
	return c.occurrences(c.param("task"))
}

func listTaskOccurrences(c *call) (api.List[api.Occurrence], error) {
	return c.occurrences(c.taskName())
}

// occurrences lists the occurrences of one task, or of all, latest due first.
func (c *call) occurrences(task string) (api.List[api.Occurrence], error) {
	w, err := c.parsePage()
	if err != nil {
		return api.List[api.Occurrence]{}, err
	}
	wanted, err := c.parseOccurrenceFilter()
	if err != nil {
		return api.List[api.Occurrence]{}, err
	}
	v, err := c.read()
	if err != nil {
		return api.List[api.Occurrence]{}, err
	}
	inside := func(o *fsm.Occurrence) bool { return c.caller.scope.includesTask(v, v.Task(o.Task)) }
	if task != "" && (v.Task(task) == nil && len(v.Occurrences(task)) == 0 || !c.caller.scope.includesTask(v, v.Task(task))) {
		return api.List[api.Occurrence]{}, notFound("there is no task %q", truncate(task, 64))
	}
	rows := inScope(c.caller.scope, occurrenceRows(v, task, wanted), inside)
	return listOf(w, rows, occurrenceKey, func(o *fsm.Occurrence) api.Occurrence { return occurrenceOf(v, o) }), nil
}

// occurrenceFilter selects occurrences by state and time.
type occurrenceFilter struct {
	states []fsm.OccurrenceState // empty matches all states
	since  fsm.Stamp
}

// parseOccurrenceFilter reads the filter from the query.
func (c *call) parseOccurrenceFilter() (occurrenceFilter, error) {
	var w occurrenceFilter
	open := []fsm.OccurrenceState{fsm.OccurrencePending, fsm.OccurrenceClaimed, fsm.OccurrenceStarted}
	ended := []fsm.OccurrenceState{
		fsm.OccurrenceSucceeded, fsm.OccurrenceFailed, fsm.OccurrenceCancelled, fsm.OccurrenceLost, fsm.OccurrenceMissed, fsm.OccurrenceSkipped,
	}
	if text := c.param("state"); text != "" {
		for word := range strings.SplitSeq(text, ",") {
			state := fsm.OccurrenceState(word)
			switch {
			case word == stateOpen:
				w.states = append(w.states, open...)
			case slices.Contains(open, state), slices.Contains(ended, state):
				w.states = append(w.states, state)
			default:
				return w, invalidParameter("state", text, "use open, or some of pending, claimed, started, succeeded, failed, cancelled, lost, missed, skipped, separated by commas")
			}
		}
	}
	since, err := c.sinceParam()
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
	slices.SortFunc(rows, func(a, b *fsm.Occurrence) int { return strings.Compare(occurrenceKey(a), occurrenceKey(b)) })
	return rows
}

// occurrenceKey returns a key that sorts occurrences by descending due time.
func occurrenceKey(o *fsm.Occurrence) string {
	down := strconv.FormatUint(1<<63-uint64(max(0, o.Due)), 10)
	return strings.Repeat("0", 20-len(down)) + down + "@" + o.Task
}

func showOccurrence(c *call) (api.Occurrence, error) {
	id, err := c.occurrenceID()
	if err != nil {
		return api.Occurrence{}, err
	}
	v, err := c.read()
	if err != nil {
		return api.Occurrence{}, err
	}
	return c.occurrenceIn(v, id)
}

// occurrenceID parses the occurrence ID in the request path.
func (c *call) occurrenceID() (fsm.OccurrenceID, error) {
	id, ok := parseOccurrenceID(c.r.PathValue("id"))
	if !ok {
		return id, malformed("the ID of an occurrence must have the form TASK@DUE", "for example, sales@2026-01-31T06:00:00Z")
	}
	return id, nil
}

func cancelOccurrence(c *call, in api.Cancel) (api.Occurrence, error) {
	id, err := c.occurrenceID()
	if err != nil {
		return api.Occurrence{}, err
	}
	if _, err := c.propose(&fsm.CancelOccurrence{OccurrenceID: id, Reason: in.Reason}); err != nil {
		return api.Occurrence{}, err
	}
	return c.occurrenceIn(c.view, id)
}

func (c *call) occurrenceIn(v fsm.View, id fsm.OccurrenceID) (api.Occurrence, error) {
	row := v.Occurrence(id)
	if row == nil || !c.caller.scope.includesTask(v, v.Task(id.Task)) {
		return api.Occurrence{}, unknownOccurrence(id.Task)
	}
	out := occurrenceOf(v, row)
	if t := v.Task(id.Task); t != nil && row.State == fsm.OccurrencePending {
		out.Waits = c.s.cfg.WaitReason(v, t, row)
	}
	return out, nil
}

func unknownOccurrence(task string) *api.Problem {
	return notFound("task %s has no occurrence due at that time", truncate(task, 64))
}

// occurrenceID is how the API names an occurrence: TASK@DUE.
func occurrenceID(id fsm.OccurrenceID) string { return id.String() }

func parseOccurrenceID(s string) (fsm.OccurrenceID, bool) {
	at := strings.LastIndexByte(s, '@')
	if at < 1 {
		return fsm.OccurrenceID{}, false
	}
	t, err := time.Parse(time.RFC3339Nano, s[at+1:])
	if err != nil || t.Year() < 1970 || t.Year() > 2200 {
		return fsm.OccurrenceID{}, false
	}
	return fsm.OccurrenceID{Task: taskspec.Name(s[:at]), Due: fsm.StampOf(t)}, true
}

func occurrenceOf(v fsm.View, o *fsm.Occurrence) api.Occurrence {
	out := api.Occurrence{
		Row: rowOf(o.Meta), ID: occurrenceID(fsm.OccurrenceID{Task: o.Task, Due: o.Due}),
		Task: o.Task, Due: o.Due.Time(), Manual: o.Manual, State: string(o.State), Attempt: o.Attempt,
		Fence: o.Fence, Engine: o.Engine, Asked: o.Created.Time(), Claimed: o.Claimed.Time(),
		Started: o.Started.Time(), Renewed: o.Renewed.Time(), Ended: o.Ended.Time(), Retry: o.Retry.Time(),
		Rows: o.Rows, Took: api.Duration(o.Took), Error: o.Error, Output: o.Output, Cancel: o.Cancel,
	}
	if o.Node != "" {
		ref := refOf(v, o.Node)
		out.Node = &ref
	}
	out.Cause, out.By, out.Values = string(o.Cause), o.By, fsm.ValuesOf(o.Values)
	if o.Of != 0 {
		out.Of = occurrenceID(fsm.OccurrenceID{Task: o.Task, Due: o.Of})
	}
	if o.Only != (fsm.Place{}) {
		out.Only = &api.Place{Node: refOf(v, o.Only.Node), Engine: o.Only.Engine}
	}
	for _, a := range o.History {
		out.History = append(out.History, api.Attempt{
			Number: a.Number, Node: a.Node, Name: refOf(v, a.Node).Name, Fence: a.Fence, Started: a.Started.Time(), Ended: a.Ended.Time(),
			State: string(a.State), Error: a.Error,
		})
	}
	return out
}

// showOutput fetches the output of an attempt from the node that ran it. The default is the last attempt.
func showOutput(c *call) (api.Output, error) {
	id, err := c.occurrenceID()
	if err != nil {
		return api.Output{}, err
	}
	from, err := c.intParam("from", 1<<62)
	if err != nil {
		return api.Output{}, err
	}
	v, err := c.read()
	if err != nil {
		return api.Output{}, err
	}
	if _, err := c.occurrenceIn(v, id); err != nil {
		return api.Output{}, err
	}
	o := v.Occurrence(id)
	number, node, fence := o.Attempt, o.Node, o.Fence
	if wanted, err := c.intParam("attempt", 100); err != nil {
		return api.Output{}, err
	} else if wanted > 0 && wanted != int64(number) {
		i := slices.IndexFunc(o.History, func(a fsm.Attempt) bool { return a.Number == int(wanted) })
		if i < 0 {
			return api.Output{}, notFound("%s has no attempt %d", id, wanted)
		}
		number, node, fence = o.History[i].Number, o.History[i].Node, o.History[i].Fence
	}
	out := api.Output{Attempt: number, From: from, Next: from, Done: o.State.Terminal()}
	if node == "" || o.Started == 0 && len(o.History) == 0 {
		return out, nil // nothing has run yet
	}
	page, err := c.outputOn(v, node, fence, from)
	if err != nil {
		return api.Output{}, err
	}
	out.Node, out.Text, out.From, out.Next = refOf(v, node), strings.ToValidUTF8(string(page.Text), "\uFFFD"), page.From, page.Next
	out.Done = page.Done && (o.State.Terminal() || number != o.Attempt)
	return out, nil
}

// outputOn reads what an attempt printed on a node. Output that is no longer kept reads as empty.
func (c *call) outputOn(v fsm.View, node peer.ID, fence uint64, from int64) (api.OutputPage, error) {
	const next = "usher task explain shows how the run ended"
	name := cmp.Or(refOf(v, node).Name, node.Short())
	switch {
	case node == c.self():
		return c.s.output(fence, from)
	case v.Node(node) == nil:
		return api.OutputPage{}, problem(http.StatusGone, api.CodeRemoved, "the output was on node "+name+", which was removed from the cluster", next)
	}
	ctx, cancel := context.WithTimeout(c.boundedContext(), peerTimeout)
	defer cancel()
	page, err := c.s.cfg.Peers.Output(ctx, node, fence, from)
	var p *api.Problem
	if err == nil || errors.As(err, &p) {
		return page, err
	}
	return page, problem(http.StatusBadGateway, api.CodeUnreachable, "the output is on node "+name+", which does not respond", "try again when it is back; "+next)
}

func (s *Server) output(fence uint64, from int64) (api.OutputPage, error) {
	page, err := s.cfg.Output(fence, from)
	if errors.Is(err, fs.ErrNotExist) {
		return api.OutputPage{From: from, Next: from, Done: true}, nil
	}
	return page, err
}

func internalOutput(c *call, _ api.Nothing) (api.OutputPage, error) {
	fence, err := strconv.ParseUint(c.param("fence"), 10, 64)
	if err != nil {
		return api.OutputPage{}, invalidParameter("fence", c.param("fence"), "use the fence of an attempt")
	}
	from, err := c.intParam("from", 1<<62)
	if err != nil {
		return api.OutputPage{}, err
	}
	return c.s.output(fence, from)
}
