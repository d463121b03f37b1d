// Package tasklist converts the tasks of QlikView and Qlik Sense to usher's. The packages qlikview and qliksense read their products'
// exports into a list of Task values, and Convert plans the import. A task or trigger without an exact equivalent is left out and
// listed.
package tasklist

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"
	"unicode"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/scheduler"
	"github.com/ushercluster/usher/agent/scheduler/taskspec"
	"github.com/ushercluster/usher/fsm"
)

// Label marks all imported tasks. A second label holds Qlik's ID, by which a later import recognizes the task.
const Label = "qlik"

// NoTrigger is the trigger of a task that only an operator can start. The cluster requires at least one trigger.
const NoTrigger = "external off"

// Task is a task in Qlik.
type Task struct {
	ID, Name string
	Document string
	Attempts int
	Timeout  time.Duration
	Disabled bool
	Triggers []Trigger
	External bool   // it has a trigger through which other systems can start it
	Note     string // what to do or check if it is imported
	Err      error  // why the task cannot be imported, and what to do instead
}

// Trigger is a trigger in Qlik. It has either a schedule or events.
type Trigger struct {
	Name     string
	Disabled bool
	Schedule *Schedule
	Events   []Event
	Within   time.Duration // the time in which several events must occur
	Note     string        // what to check if it is imported
	Err      error         // why the trigger cannot be imported
}

// Event is the end of another task's run.
type Event struct {
	TaskID string
	Failed bool
}

// Cluster describes the cluster that receives the tasks.
type Cluster struct {
	Tasks  []api.Task
	Engine string // name of the engines that run the reloads
	Now    time.Time
}

// Change is a task to create.
type Change struct {
	Name string `json:"name"`
	api.TaskSpec
	Etag string `json:"-"` // set if an earlier import created the task without its triggers
}

// Left is an item that needs manual work or review.
type Left struct {
	Of      string `json:"of"` // what it belongs to, such as a task
	What    string `json:"what"`
	Instead string `json:"instead"`
}

// Convert returns the tasks to create, each after the tasks that start it, and the manual steps.
func Convert(tasks []Task, to Cluster) ([]Change, []Left) {
	p := &planner{Cluster: to, tasks: map[string]*entry{}, taken: map[string]bool{}}
	for _, t := range tasks {
		p.tasks[strings.ToLower(t.ID)] = &entry{Task: t}
	}
	for _, t := range to.Tasks {
		p.taken[t.Name] = true
		for _, label := range t.Labels {
			if id, ok := strings.CutPrefix(label, Label+"-"); ok && p.tasks[id] != nil {
				p.tasks[id].existing = &t
			}
		}
	}
	byName := func(a, b *entry) int { return cmp.Or(cmp.Compare(a.Name, b.Name), cmp.Compare(a.ID, b.ID)) }
	for _, t := range slices.SortedFunc(maps.Values(p.tasks), byName) {
		p.plan(t)
	}
	return p.changes, slices.Concat(p.left, p.disable)
}

type planner struct {
	Cluster
	tasks   map[string]*entry // by lowercase ID
	taken   map[string]bool   // task names
	changes []Change
	left    []Left
	disable []Left // listed last, because nearly every task has such a step
}

type entry struct {
	Task
	existing      *api.Task // the result of an earlier import
	name          string    // in usher
	gap           string    // what must happen before usher sees all runs of this task; "" if nothing
	started, done bool      // whether planning this task has begun and has finished; used to detect cycles
}

// Describe names the task in a manual step.
func (t Task) Describe() string { return fmt.Sprintf("task %.128s", cmp.Or(t.Name, t.ID)) }

func (p *planner) list(t *entry, what, instead string) {
	p.left = append(p.left, Left{t.Describe(), what, instead})
}

func (p *planner) plan(t *entry) {
	if t.started {
		return
	}
	t.started, t.name = true, p.nameOf(t)
	spec := taskspec.WithDefaults(api.TaskSpec{
		Document: t.Document, Engine: p.Engine, Attempts: t.Attempts, Timeout: api.Duration(min(t.Timeout, Day)),
		Labels: []string{Label, Label + "-" + strings.ToLower(t.ID)}, Triggers: []string{NoTrigger},
	})
	if t.Err = cmp.Or(t.Err, validate(t.name, spec)); t.Err != nil {
		p.list(t, "all of it", "not imported: "+t.Err.Error())
		return
	}
	p.taken[t.name] = true
	if t.Timeout > Day {
		p.list(t, "timeout of "+t.Timeout.String(), "usher cancels a reload after 24 hours; leave the task in Qlik if it needs longer")
	}
	if t.Note != "" {
		p.list(t, "all of it", t.Note)
	}
	if t.hasOtherCallers() {
		t.gap = "all callers of " + t.Describe() + " start it in usher"
	}
	spec = p.withTriggers(t, spec)
	t.done = true
	switch old := t.existing; {
	case old == nil:
		p.changes = append(p.changes, Change{Name: t.name, TaskSpec: spec})
	case hasNoTrigger(old.TaskSpec) && !hasNoTrigger(spec):
		completed := old.TaskSpec
		completed.Triggers, completed.Zone, completed.NotWhile = spec.Triggers, spec.Zone, spec.NotWhile
		p.changes = append(p.changes, Change{Name: t.name, TaskSpec: completed, Etag: old.Etag})
	default:
		file := taskspec.File{Tasks: map[string]api.TaskSpec{t.name: spec}}
		if fields := file.Changes([]api.Task{*old}, false)[0].Fields; fields != "" {
			p.list(t, "imported earlier", "it was kept; to make it match the export, change "+fields)
		}
	}
}

// hasOtherCallers reports whether people or other systems may start the task in Qlik. It assumes so for a task without an enabled
// trigger, because nothing else would start that task.
func (t Task) hasOtherCallers() bool {
	return !t.Disabled && (t.External || !slices.ContainsFunc(t.Triggers, func(g Trigger) bool { return !g.Disabled }))
}

func hasNoTrigger(t api.TaskSpec) bool {
	return t.Cron == "" && t.Every == 0 && slices.Equal(t.Triggers, []string{NoTrigger})
}

// nameOf returns a valid, unused name for the task. Qlik allows duplicates and more characters than usher.
func (p *planner) nameOf(t *entry) string {
	if t.existing != nil {
		return t.existing.Name
	}
	words := strings.FieldsFunc(strings.ReplaceAll(t.Name, `"`, "'"), func(r rune) bool { return r == ' ' || !unicode.IsPrint(r) })
	base := cmp.Or(taskspec.Name(strings.TrimLeft(strings.Join(words, " "), "-. ")), "task")
	for n, suffix := 2, ""; ; n++ {
		name := strings.TrimSpace(strings.ToValidUTF8(base[:min(len(base), fsm.MaxNameBytes-len(suffix))], "")) + suffix
		if !p.taken[name] {
			return name
		}
		suffix = fmt.Sprintf(" (%d)", n)
	}
}

// withTriggers adds the triggers that usher can express to spec, and lists the others.
func (p *planner) withTriggers(t *entry, spec api.TaskSpec) api.TaskSpec {
	var enabled, disabled []Trigger
	for _, g := range t.Triggers {
		if g.Disabled {
			disabled = append(disabled, g)
		} else {
			enabled = append(enabled, g)
		}
	}
	var imported []string
	step := "disable in Qlik, then resume the task in usher"
	// Add the enabled triggers first, so that a disabled one is left out if their time zones or windows conflict.
	for _, g := range slices.Concat(enabled, disabled) {
		g.Disabled = g.Disabled || t.Disabled
		next, err := p.addTrigger(spec, g)
		if err = cmp.Or(err, validate(t.name, next)); err != nil {
			p.list(t, fmt.Sprintf("trigger %.64s", g.Name), "not imported: "+err.Error())
			if !g.Disabled {
				t.gap = "you have replaced the missing trigger of " + t.Describe()
			}
			continue
		}
		if g.Note != "" {
			p.list(t, fmt.Sprintf("trigger %.64s", g.Name), g.Note)
		}
		if spec = next; !g.Disabled {
			imported = append(imported, fmt.Sprintf("trigger %.64s", g.Name))
			if gap := p.gapBefore(g); gap != "" {
				t.gap = gap
				step = "keep in Qlik until " + gap + "; runs that Qlik starts trigger nothing in usher"
			}
		}
	}
	if imported != nil && (t.existing == nil || t.existing.Paused || hasNoTrigger(t.existing.TaskSpec)) {
		p.disable = append(p.disable, Left{t.Describe(), strings.Join(imported, ", "), step})
	}
	return spec
}

// gapBefore returns what must happen before usher sees all runs of the tasks that g waits for, or "" if it already sees them. If several
// tasks have such a condition, it returns the first. It also adds a manual step for each awaited task that people or other systems may
// start in Qlik.
func (p *planner) gapBefore(g Trigger) (gap string) {
	for _, e := range g.Events {
		before := p.tasks[strings.ToLower(e.TaskID)]
		callers := Left{before.Describe(), "its callers", "if people or other systems start it in Qlik, the tasks after it do not run in " +
			"usher; have them use usher task run, or give it an external trigger as in docs/serve/tasks.md"}
		if before.hasOtherCallers() && !slices.Contains(p.left, callers) {
			p.left = append(p.left, callers)
		}
		gap = cmp.Or(gap, before.gap)
	}
	return gap
}

func (p *planner) addTrigger(spec api.TaskSpec, g Trigger) (api.TaskSpec, error) {
	when, err := p.timingOf(g)
	switch {
	case err != nil:
		return spec, err
	case hasNoTrigger(spec):
		spec.Triggers, spec.NotWhile = nil, when.windows
	case !slices.Equal(spec.NotWhile, when.windows):
		return spec, errors.New("it excludes other times than the task's first trigger, and blackout windows apply to a whole task")
	case spec.Zone != "" && when.zone != "" && spec.Zone != when.zone:
		return spec, fmt.Errorf("it uses the time zone %s, and another trigger of the task uses %s", when.zone, spec.Zone)
	}
	spec.Zone, spec.Triggers = cmp.Or(spec.Zone, when.zone), slices.Clone(spec.Triggers)
	for _, one := range when.triggers {
		if one.Off = g.Disabled; !slices.Contains(spec.Triggers, one.String()) {
			spec.Triggers = append(spec.Triggers, one.String())
		}
	}
	return spec, nil
}

func (p *planner) timingOf(g Trigger) (timing, error) {
	switch {
	case g.Err != nil:
		return timing{}, g.Err
	case g.Schedule != nil:
		return g.Schedule.convert(p.Now)
	case len(g.Events) == 0:
		return timing{}, errors.New("it waits for no task")
	}
	out := fsm.Trigger{Kind: fsm.TriggerAfter, On: fsm.OccurrenceSucceeded}
	for _, e := range g.Events {
		name, err := p.upstream(e.TaskID)
		if err != nil {
			return timing{}, err
		}
		if out.Tasks = append(out.Tasks, name); e.Failed {
			out.On = fsm.OccurrenceFailed
		}
	}
	if len(out.Tasks) > 1 {
		if out.On == fsm.OccurrenceFailed {
			return timing{}, errors.New("it combines a failure with other events, and all-of waits only for successes")
		}
		out = fsm.Trigger{Kind: fsm.TriggerAllOf, Tasks: slices.Sorted(slices.Values(out.Tasks)), Every: g.Within}
	}
	return timing{triggers: []fsm.Trigger{out}}, nil
}

// upstream plans a task that another one waits for, and returns its name in usher.
func (p *planner) upstream(id string) (string, error) {
	t := p.tasks[strings.ToLower(id)]
	if t == nil {
		return "", fmt.Errorf("it waits for the task with the ID %.64q, which is not in the export", id)
	}
	switch p.plan(t); {
	case t.Err != nil:
		return "", fmt.Errorf("it waits for %s, which is not imported", t.Describe())
	case !t.done:
		return "", fmt.Errorf("it waits for %s, which forms a cycle with this task", t.Describe())
	}
	return t.name, nil
}

// validate returns the reason for which the cluster would reject a task.
func validate(name string, spec api.TaskSpec) error {
	row, err := taskspec.Row(name, spec)
	if err == nil {
		err = cmp.Or(fsm.CheckTask(&row), scheduler.Validate(row))
	}
	if err != nil {
		return errors.New(taskspec.Reason(name, err))
	}
	return nil
}
