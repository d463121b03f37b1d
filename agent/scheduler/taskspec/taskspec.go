// Package taskspec converts between the task definitions that operators write and the rows stored in the cluster state. The admin
// API and usher task import both use it, so they interpret tasks identically.
package taskspec

import (
	"cmp"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"
	"unicode"

	"golang.org/x/text/unicode/norm"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm"
)

// Defaults for the fields that a task leaves out.
const (
	defaultAttempts = 3
	defaultTimeout  = time.Hour
	defaultCatchUp  = time.Hour

	// Words for defaults that the state stores as "".
	overlapSkip  = "skip"
	missedLatest = "run-latest"
	spreadOne    = "one"
)

// Name returns the canonical form of a task name: trimmed and normalized to NFC.
func Name(s string) string { return norm.NFC.String(strings.TrimSpace(s)) }

// Writes returns the canonical form of a task's write patterns: trimmed, normalized to NFC, sorted and without duplicates.
func Writes(patterns []string) []string {
	var out []string
	for _, p := range patterns {
		out = append(out, norm.NFC.String(strings.TrimSpace(p)))
	}
	slices.Sort(out)
	return slices.Compact(out)
}

// RunsOnce reports whether work that has begun is not repeated by default, because a second attempt would do it again. That holds for
// programs, and for calls with the method POST or PATCH.
func RunsOnce(action fsm.Action, method string) bool {
	return action == fsm.ActionExec || method == http.MethodPost || method == http.MethodPatch
}

func runsOnce(t api.TaskSpec) bool {
	return t.Program != "" || t.HTTP != nil && RunsOnce(fsm.ActionHTTP, t.HTTP.Method)
}

// ForEdit returns a stored task without its attempts if they are the default of work that may be repeated. An edit that makes it a
// program or a POST then does not keep attempts that no one has asked for.
func ForEdit(t api.TaskSpec) api.TaskSpec {
	if t.Attempts == defaultAttempts && !runsOnce(t) {
		t.Attempts = 0
	}
	return t
}

// WithDefaults fills in the defaults and writes every value as the API shows it, so that two specs
// of the same task are equal.
func WithDefaults(t api.TaskSpec) api.TaskSpec {
	t.Start = t.Start.UTC()
	t.Writes = Writes(t.Writes)
	t.Triggers, t.NotWhile = slices.Clone(t.Triggers), slices.Clone(t.NotWhile)
	for i, text := range t.Triggers {
		// An invalid trigger is left unchanged, so that Row can report it.
		if g, err := fsm.ParseTrigger(norm.NFC.String(text)); err == nil {
			t.Triggers[i] = g.String()
		}
	}
	for i, text := range t.NotWhile {
		if w, err := fsm.ParseWindow(text); err == nil {
			t.NotWhile[i] = w.String()
		}
	}
	if runsOnce(t) {
		t.Attempts = cmp.Or(t.Attempts, 1)
	}
	t.Attempts = cmp.Or(t.Attempts, defaultAttempts)
	if t.Timeout == 0 {
		t.Timeout = api.Duration(defaultTimeout)
	}
	if t.CatchUp == 0 {
		t.CatchUp = api.Duration(defaultCatchUp)
	}
	if t.Overlap == overlapSkip {
		t.Overlap = ""
	}
	if t.Missed == missedLatest {
		t.Missed = ""
	}
	if t.Spread == spreadOne {
		t.Spread = ""
	}
	if t.Priority == fsm.DefaultPriority {
		t.Priority = 0
	}
	if t.HTTP != nil && t.HTTP.Method == "" {
		call := *t.HTTP
		call.Method, t.HTTP = http.MethodGet, &call
	}
	return t
}

// Upstream returns the tasks whose completion triggers this one. Triggers that cannot be parsed are ignored.
func Upstream(t api.TaskSpec) []string {
	var row fsm.Task
	for _, text := range t.Triggers {
		if g, err := fsm.ParseTrigger(text); err == nil {
			row.Triggers = append(row.Triggers, g)
		}
	}
	return row.Upstream()
}

// Row converts a spec to the task's row in the state, which holds every field except Writes. It returns an error for an invalid
// spec.
func Row(name string, t api.TaskSpec) (fsm.Task, error) {
	t = WithDefaults(t)
	row := fsm.Task{
		Name: Name(name), Document: t.Document, Engine: t.Engine, Tag: t.Tag, Cron: t.Cron, Every: t.Every.D(), Zone: t.Zone,
		Start: fsm.StampOf(t.Start), Attempts: t.Attempts, Timeout: t.Timeout.D(), CatchUp: t.CatchUp.D(),
		Overlap: fsm.Overlap(t.Overlap), Missed: fsm.Missed(t.Missed),
		Program: t.Program, Spread: fsm.Spread(t.Spread), Priority: t.Priority, Labels: t.Labels, RetryDelay: t.RetryDelay.D(),
	}
	for _, text := range t.Triggers {
		g, err := fsm.ParseTrigger(text)
		if err != nil && strings.HasPrefix(strings.TrimSpace(text), string(fsm.TriggerAfter)) && !strings.Contains(text, `"`) {
			return row, fmt.Errorf(`%w; put a task name that contains spaces in double quotation marks: after "Sales Reload"`, err)
		}
		if err != nil {
			return row, err
		}
		row.Triggers = append(row.Triggers, g)
	}
	for _, text := range t.NotWhile {
		w, err := fsm.ParseWindow(text)
		if err != nil {
			return row, err
		}
		row.NotWhile = append(row.NotWhile, w)
	}
	switch y := t.Start.UTC().Year(); {
	case !t.Start.IsZero() && (y < 1970 || y > 2200):
		return row, fmt.Errorf("task %.64s: start: use a year from 1970 to 2200", name)
		// IANA names begin with a capital. Other names, such as localtime, refer to files that differ between machines.
	case t.Zone != "" && (t.Zone[0] < 'A' || t.Zone[0] > 'Z'):
		return row, fmt.Errorf("task %.64s: zone %.64q: use an IANA name such as Europe/Berlin, or UTC", name, t.Zone)
	case strings.ContainsFunc(t.Document, unicode.IsControl):
		return row, fmt.Errorf("task %.64s: the document's name contains a control character", name)
	case t.HTTP != nil && t.Program != "", t.Document != "" && (t.HTTP != nil || t.Program != ""):
		return row, errors.New("a task has exactly one action: it reloads a document, calls a URL, or runs a program")
	case t.HTTP != nil:
		row.Action = fsm.ActionHTTP
		call := t.HTTP
		row.Call = fsm.Call{Method: call.Method, URL: call.URL, Header: fsm.PairsOf(call.Header), Body: call.Body, Status: call.Status}
	case t.Program != "":
		row.Action = fsm.ActionExec
	}
	return row, nil
}

// Of converts rows of the state back to a spec. files is what the task writes, or nil.
func Of(t *fsm.Task, files *fsm.TaskFiles) api.TaskSpec {
	out := api.TaskSpec{
		Document: t.Document, Engine: t.Engine, Tag: t.Tag, Cron: t.Cron, Every: api.Duration(t.Every), Zone: t.Zone,
		Start: t.Start.Time(), Attempts: t.Attempts, Timeout: api.Duration(t.Timeout), CatchUp: api.Duration(t.CatchUp),
		Overlap: string(t.Overlap), Missed: string(t.Missed), Program: t.Program, Spread: string(t.Spread),
		Priority: t.Priority, Labels: t.Labels, RetryDelay: api.Duration(t.RetryDelay),
	}
	if files != nil {
		out.Writes = files.Writes
	}
	for i := range t.Triggers {
		out.Triggers = append(out.Triggers, t.Triggers[i].String())
	}
	for _, w := range t.NotWhile {
		out.NotWhile = append(out.NotWhile, w.String())
	}
	if t.Action == fsm.ActionHTTP {
		out.HTTP = &api.HTTPCall{
			Method: t.Call.Method, URL: t.Call.URL, Header: fsm.ValuesOf(t.Call.Header), Body: t.Call.Body, Status: t.Call.Status,
		}
	}
	return out
}

// Reason returns the message of an error in a task without the task's name in front, for callers that name the task themselves.
func Reason(task string, err error) string { return strings.TrimPrefix(err.Error(), "task "+task+": ") }
