package console

import (
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/charset"
	"github.com/ushercluster/usher/agent/scheduler/taskspec"
)

// exportTasks returns all tasks as a download, in the format of usher task export.
func exportTasks(v *request) (*pageModel, error) {
	all, err := api.All(v.ctx(), v.api.Tasks)
	if err != nil {
		return nil, err
	}
	f := taskspec.File{Tasks: map[string]api.TaskSpec{}}
	for _, t := range all.Items {
		f.Tasks[t.Name] = t.TaskSpec
	}
	text, err := f.YAML()
	return &pageModel{File: "tasks.yaml", Data: text}, err
}

func importTasksDialog(v *request) (*dialog, error) {
	return &dialog{
		Title: v.T("Import tasks"), Command: command("usher", "task", "import", "tasks.yaml"), Do: v.T("Preview changes"),
		Back:   at("tasks"),
		Fields: importFields(v),
	}, nil
}

func importFields(v *request) []field {
	return []field{
		{
			Name: "file", Label: v.T("File"), Kind: "file", Required: true,
			Help: v.T("Use a file downloaded from the Tasks page. You can review the changes before they are applied."),
		},
		{Name: "remove", Label: v.T("Delete tasks that are not in the file"), Kind: "check"},
	}
}

const (
	shownChanges     = 50  // maximum number of changes listed in the preview
	maxImportChanges = 500 // maximum per import, because the browser waits while they are applied one by one
)

// importTasks previews the changes in an uploaded file, and applies them once the user has confirmed that preview.
func importTasks(v *request, form url.Values) (*pageModel, error) {
	text, err := charset.Text([]byte(form.Get("file")))
	if err != nil {
		return nil, &fieldError{"file", sentence(err.Error())}
	}
	form.Set("file", text) // The preview keeps it in a hidden field, which would corrupt UTF-16.

	v.console.parsing.Lock()
	f, err := taskspec.ParseFile([]byte(text))
	v.console.parsing.Unlock()
	if err != nil {
		return nil, &fieldError{"file", sentence(err.Error())}
	}
	now, err := api.All(v.ctx(), v.api.Tasks)
	if err != nil {
		return nil, err
	}
	all := f.Changes(now.Items, form.Get("remove") != "")
	refused := f.Refuse(all, now.Items, v.console.cfg.ValidateTask)
	var changes []taskspec.Change
	for _, c := range all {
		if c.Does != "keep" {
			changes = append(changes, c)
		}
	}
	seen := digest(changes)
	switch {
	case len(changes) == 0:
		return nil, &fieldError{"file", v.T("Nothing to import: all tasks already match this file.")}
	case len(changes) > maxImportChanges:
		return nil, &fieldError{
			"file", v.T("This file changes %s tasks, but the console can import at most %s. Use the command below.", v.Number(len(changes)),
				v.Number(maxImportChanges)),
		}
	case refused > 0 || form.Get("seen") != seen:
		return v.showChanges(changes, refused, form, seen), nil
	}
	return redirectTo(at("tasks")), v.changeTasks(changes, f)
}

// changeTasks applies the changes one by one. If one fails, the error says how many were applied.
func (v *request) changeTasks(changes []taskspec.Change, f taskspec.File) error {
	key := v.calls.key
	for i, c := range changes {
		if key != "" {
			v.calls.key = key + "-" + strconv.Itoa(i) // each change needs its own idempotency key
		}
		err := v.changeTask(c, f.Tasks[c.Task])
		if p, ok := errors.AsType[*api.Problem](err); ok && i > 0 {
			part := *p
			part.Detail = sentence(c.Task+": "+p.Error()) + " " +
				v.T("%s of %s tasks were changed before this error. Select the file again to continue.", v.Number(i),
					v.Number(len(changes)))
			err = &part
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func (v *request) changeTask(c taskspec.Change, spec api.TaskSpec) error {
	only := api.IfAbsent()
	if c.Etag != "" {
		only = api.IfMatch(c.Etag)
	}
	if c.Does == "remove" {
		return v.api.RemoveTask(v.ctx(), c.Task, only)
	}
	_, err := v.api.PutTask(v.ctx(), c.Task, spec, only)
	return err
}

// showChanges requests confirmation of the changes. If any task is invalid, it lists the errors and requests another file instead.
func (v *request) showChanges(changes []taskspec.Change, refused int, form url.Values, seen string) *pageModel {
	q := &dialog{
		Title: v.Count(len(changes), "Change 1 task?", "Change %s tasks?"), Do: v.T("Import"), Back: at("tasks"),
		Fields: []field{
			{Name: "file", Kind: "hidden", Value: form.Get("file")}, {Name: "remove", Kind: "hidden", Value: form.Get("remove")},
			{Name: "seen", Kind: "hidden", Value: seen},
		},
	}
	if refused > 0 {
		q.Title, q.Do = v.Count(refused, "1 task cannot be imported", "%s tasks cannot be imported"), v.T("Preview changes")
		q.Text, q.Fields = []string{v.T("Nothing was changed. Correct the file and choose it again.")}, importFields(v)
		q.refill(form)
		changes = slices.DeleteFunc(slices.Clone(changes), func(c taskspec.Change) bool { return c.Does != "refuse" })
	}
	for _, c := range changes[:min(len(changes), shownChanges)] {
		q.Preview = append(q.Preview, v.describeChange(c))
	}
	if more := len(changes) - shownChanges; more > 0 {
		q.Preview = append(q.Preview, v.T("and %s more", v.Number(more)))
	}
	return v.dialogModel(q)
}

func (v *request) describeChange(c taskspec.Change) string {
	switch c.Does {
	case "make":
		return v.T("%s will be created", c.Task)
	case "remove":
		return v.T("%s will be deleted", c.Task)
	case "refuse":
		return v.T("%s is invalid: %s", c.Task, c.Fields)
	}
	fields := make([]string, len(c.Differences))
	for i, d := range c.Differences {
		fields[i] = v.T("%s from %s to %s", strings.ReplaceAll(d.Field, "_", " "), cmp.Or(d.Was, v.T("none")), cmp.Or(d.Is, v.T("none")))
	}
	return v.T("%s will be updated: %s", c.Task, strings.Join(fields, "; "))
}

// digest returns a short hash of a value. Forms use it to check that what is applied is what the user reviewed.
func digest(seen any) string {
	text, err := json.Marshal(seen)
	if err != nil {
		panic(err) // callers pass only values that can be marshaled
	}
	sum := sha256.Sum256(text)
	return hex.EncodeToString(sum[:8])
}
