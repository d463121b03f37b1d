package console

import (
	"maps"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/excerpt"
)

// failureState returns the state that a task's badge shows for its failures.
func failureState(f *api.TaskFailures) string {
	if len(f.Runs) > 0 && isFailure(f.Runs[0].State) {
		return f.Runs[0].State
	}
	return "failed"
}

// FailureNote gives the nodes, the values and the error of a failed run.
func (v *view) FailureNote(r api.FailedRun) string {
	parts := []string{v.Some(r.Nodes), valuesText(r.Values), r.Error}
	return strings.Join(slices.DeleteFunc(parts, func(s string) bool { return s == "" }), ": ")
}

func valuesText(values map[string]string) string {
	var all []string
	for _, name := range slices.Sorted(maps.Keys(values)) {
		all = append(all, name+"="+excerpt.Of(values[name], 80))
	}
	return strings.Join(all, ", ")
}

// OtherFailures returns the task's failures, unless there is only one, and the page's lead says all about it.
func (p *taskPage) OtherFailures() *api.TaskFailures {
	f, latest := p.Task.Failed, p.latest()
	if f == nil || len(f.Runs) != 1 || f.Omitted > 0 || latest == nil {
		return f
	}

	r := f.Runs[0]
	isInLead := r.ID == latest.ID && isFailure(r.State) && len(r.Nodes)+len(r.Values) == 0
	if isInLead {
		return nil
	}
	return f
}

// valuesFor returns a field for repeating a failed external run, or nil if there is none. A run without its values would not end the
// failure.
func (v *request) valuesFor(t api.Task) []field {
	if t.Failed == nil {
		return nil
	}

	f := field{Name: "repeat", Label: v.T("Values"), Kind: "select"}
	for _, r := range t.Failed.Runs {
		if len(r.Values) > 0 {
			f.Options = append(f.Options, option{r.ID, valuesText(r.Values)})
		}
	}
	if len(f.Options) == 0 {
		return nil
	}

	f.Options = append(f.Options, option{"", v.T("no values")})
	f.Value = t.Failed.Runs[0].ID
	if len(t.Failed.Runs[0].Values) == 0 {
		f.Value = ""
	}
	return []field{f}
}

// runCommand returns the command that starts a run with the values that valuesFor preselects.
func runCommand(t api.Task) string {
	words := []string{"usher", "task", "run", t.Name}
	if t.Failed != nil && len(t.Failed.Runs) > 0 {
		values := t.Failed.Runs[0].Values
		for _, name := range slices.Sorted(maps.Keys(values)) {
			words = append(words, "--value", name+"="+values[name])
		}
	}
	return command(append(words, "--follow")...)
}

// repeatedValues returns the values of the failed run that was chosen in the field of valuesFor. id is empty if none was.
func (v *request) repeatedValues(task, id string) (map[string]string, error) {
	if id == "" {
		return map[string]string{}, nil
	}
	t, err := v.api.Task(v.ctx(), task)
	if err != nil {
		return nil, err
	}

	if t.Failed != nil {
		for _, r := range t.Failed.Runs {
			if r.ID == id {
				return r.Values, nil
			}
		}
	}
	return nil, &fieldError{"repeat", v.T("Select one of the options.")}
}
