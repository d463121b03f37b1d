package taskspec

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"go.yaml.in/yaml/v3"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/yamlfile"
	"github.com/ushercluster/usher/fsm"
)

// File is the format of usher task export and import.
type File struct {
	Tasks map[string]api.TaskSpec `json:"tasks"`
}

// YAML encodes the file as YAML, with the same keys and values as the API's JSON.
func (f File) YAML() ([]byte, error) {
	text, err := json.Marshal(f)
	if err != nil {
		return nil, err
	}
	var same any
	if err := json.Unmarshal(text, &same); err != nil {
		return nil, err
	}
	return yaml.Marshal(quoteBreaks(same))
}

// quoteBreaks marks the strings of a decoded JSON value that have line breaks, so that they are written in double quotation
// marks. The YAML encoder would write them as blocks, which cannot hold every kind of leading white space.
func quoteBreaks(value any) any {
	switch v := value.(type) {
	case map[string]any:
		for key := range v {
			v[key] = quoteBreaks(v[key])
		}
	case []any:
		for i := range v {
			v[i] = quoteBreaks(v[i])
		}
	case string:
		if strings.ContainsAny(v, "\n\r\u0085\u2028\u2029") {
			return &yaml.Node{Kind: yaml.ScalarNode, Style: yaml.DoubleQuotedStyle, Value: v}
		}
	}
	return value
}

// ParseFile parses a task file in YAML or JSON. Unknown keys are errors.
func ParseFile(text []byte) (File, error) {
	f := File{Tasks: map[string]api.TaskSpec{}}
	whole, err := yamlfile.ReadExport(text)
	if err != nil {
		return f, err
	}
	if whole == nil {
		return f, errors.New("the file is empty: an export without tasks is {tasks: {}}")
	}
	keys, err := yamlfile.Pairs(whole)
	if err != nil {
		return f, err
	}
	if len(keys) != 1 || keys[0].Key != "tasks" || yamlfile.IsNull(keys[0].Value) {
		return f, errors.New("the file must have a single top-level key, tasks, that contains the tasks")
	}
	tasks, err := yamlfile.Pairs(keys[0].Value)
	if err != nil {
		return f, err
	}
	if len(tasks) > fsm.MaxTasks {
		return f, fmt.Errorf("the file has %d tasks, but a cluster holds at most %d", len(tasks), fsm.MaxTasks)
	}
	for _, t := range tasks {
		var spec api.TaskSpec
		if err := yamlfile.Decode(t.Value, &spec, "tasks."+t.Key, Zone(t.Value)); err != nil {
			return f, err
		}
		if spec.Document == "" && spec.HTTP == nil && spec.Program == "" {
			return f, fmt.Errorf("line %d: task %.64s does nothing: it needs a document, http or a program", t.Line, t.Key)
		}
		f.Tasks[t.Key] = WithDefaults(spec)
	}
	return f, nil
}

// Zone returns the time zone in which a task's times are interpreted. It falls back to UTC without an error, because malformed
// keys and unknown zones are reported later.
func Zone(task *yaml.Node) *time.Location {
	keys, _ := yamlfile.Pairs(task)
	for _, k := range keys {
		if !strings.EqualFold(k.Key, "zone") {
			continue
		}
		if zone, err := time.LoadLocation(k.Value.Value); err == nil {
			return zone
		}
	}
	return time.UTC
}

// Change describes what an import does with one task.
type Change struct {
	Task   string `json:"task"`
	Does   string `json:"does"`             // make, change, remove, keep or refuse
	Fields string `json:"fields,omitempty"` // the changed fields, or why it is refused

	Next []time.Time `json:"next,omitempty"` // first due times of a newly created task

	Etag        string       `json:"-"` // etag of the existing task
	Differences []Difference `json:"-"` // Fields in structured form
}

// Difference is a field whose value changes.
type Difference struct{ Field, Was, Is string } // an empty value means unset

// Changes returns the changes that make the existing tasks match the file. Tasks that are not in the file are removed only if
// remove is true.
func (f File) Changes(now []api.Task, remove bool) []Change {
	known := map[string]api.Task{}
	for _, t := range now {
		known[t.Name] = t
	}
	out := []Change{}
	for _, name := range InOrder(f.Tasks) {
		old, ok := known[name]
		if !ok {
			out = append(out, Change{Task: name, Does: "make"})
			continue
		}
		change := Change{Task: name, Does: "keep", Etag: old.Etag, Differences: differences(old.TaskSpec, f.Tasks[name])}
		if len(change.Differences) > 0 {
			change.Does, change.Fields = "change", inLine(change.Differences)
		}
		out = append(out, change)
	}
	if !remove {
		return out
	}
	gone := map[string]api.TaskSpec{}
	for name, t := range known {
		if _, ok := f.Tasks[name]; !ok && t.App == "" {
			gone[name] = t.TaskSpec
		}
	}
	// Remove dependent tasks before the tasks that they wait for.
	for _, name := range slices.Backward(InOrder(gone)) {
		out = append(out, Change{Task: name, Does: "remove", Etag: known[name].Etag})
	}
	return out
}

// InOrder returns the task names in dependency order: each task follows the tasks that trigger it.
func InOrder(tasks map[string]api.TaskSpec) []string {
	var out []string
	seen := map[string]bool{}
	var add func(name string)
	add = func(name string) {
		spec, ok := tasks[name]
		if !ok || seen[name] {
			return
		}
		seen[name] = true
		for _, up := range Upstream(spec) {
			add(up)
		}
		out = append(out, name)
	}
	for _, name := range slices.Sorted(maps.Keys(tasks)) {
		add(name)
	}
	return out
}

// differences returns the changed fields, sorted by name. If next has no start time, the old one is kept.
func differences(old, next api.TaskSpec) []Difference {
	if next.Start.IsZero() {
		next.Start = old.Start
	}
	a, b := Fields(old), Fields(next)
	keys := maps.Clone(a)
	maps.Copy(keys, b)
	var out []Difference
	for _, key := range slices.Sorted(maps.Keys(keys)) {
		if was, is := a[key], b[key]; was != is {
			out = append(out, Difference{key, was, is})
		}
	}
	return out
}

func inLine(all []Difference) string {
	out := make([]string, len(all))
	for i, d := range all {
		out[i] = fmt.Sprintf("%s: %s -> %s", d.Field, cmp.Or(d.Was, "-"), cmp.Or(d.Is, "-"))
	}
	return strings.Join(out, "; ")
}

// Fields returns a task's non-empty fields as text, keyed by their JSON names.
func Fields(t api.TaskSpec) map[string]string {
	fields := map[string]any{}
	if text, err := json.Marshal(t); err == nil { // marshaling a spec does not fail
		_ = json.Unmarshal(text, &fields)
	}
	out := map[string]string{}
	for key, value := range fields {
		switch v := value.(type) {
		case string:
			out[key] = v
		case []any:
			out[key] = strings.Trim(fmt.Sprintf("%q", v), "[]")
		default:
			text, _ := json.Marshal(v)
			out[key] = string(text)
		}
	}
	return out
}

// Refuse marks the changes that the cluster would reject, records the reasons, and returns their number. valid performs the checks
// that the state machine does not.
func (f File) Refuse(changes []Change, now []api.Task, valid func(fsm.Task) error) int {
	after := map[string]api.TaskSpec{} // the tasks after the import
	for _, t := range now {
		after[t.Name] = t.TaskSpec
	}
	before := maps.Clone(after)
	for _, ch := range changes {
		if ch.Does == "remove" {
			delete(after, ch.Task)
		} else {
			after[ch.Task] = f.Tasks[ch.Task]
		}
	}
	n, there, free := 0, len(now), startable(after)
	for i := range changes {
		ch := &changes[i]
		if ch.Does != "make" && ch.Does != "change" {
			continue
		}
		why := ""
		if !free[ch.Task] {
			if path := fsm.FindCycle(ch.Task, func(name string) []string { return Upstream(after[name]) }); path != nil {
				why = fsm.CycleMessage(path)
			}
		}
		for _, up := range Upstream(f.Tasks[ch.Task]) {
			_, listed := before[up]
			// If the task already waits for an unlisted task, that task exists but is outside the token's scope, so it is not
			// missing.
			hidden := !listed && slices.Contains(Upstream(before[ch.Task]), up)
			if _, ok := after[up]; !ok && !hidden {
				why = "it waits for task " + up + ", which does not exist"
			}
		}
		if err := checkTask(ch.Task, f.Tasks[ch.Task], valid); err != nil {
			why = Reason(ch.Task, err)
		}
		if ch.Does == "make" {
			if there++; there > fsm.MaxTasks {
				why = fmt.Sprintf("a cluster can have at most %d tasks, and an import adds tasks before it removes any", fsm.MaxTasks)
			}
		}
		if why != "" {
			ch.Does, ch.Fields = "refuse", why
			n++
		}
	}
	return n
}

// startable maps each task's name to true if the task is known not to depend on a cycle of triggers. Searching for a cycle from
// every task would be too slow for long chains.
func startable(tasks map[string]api.TaskSpec) map[string]bool {
	free := map[string]bool{}
	for _, name := range InOrder(tasks) {
		free[name] = !slices.ContainsFunc(Upstream(tasks[name]), func(up string) bool {
			_, there := tasks[up]
			return there && !free[up]
		})
	}
	return free
}

// checkTask finds the first reason for which every cluster would refuse the task. It does not check
// whether the tasks and secrets that it refers to exist.
func checkTask(name string, t api.TaskSpec, valid func(fsm.Task) error) error {
	row, err := Row(name, t)
	if err == nil {
		err = fsm.CheckTask(&row)
	}
	if err == nil {
		err = fsm.CheckWrites(&row, Writes(t.Writes))
	}
	if err == nil {
		err = valid(row)
	}
	return err
}
