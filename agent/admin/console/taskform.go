package console

import (
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/api"
)

// Values of the Action field in the task form.
const (
	doesReload  = "reload"
	doesCall    = "call"
	doesProgram = "program"
)

// taskDialog builds the form that creates a task, or edits the one named in the URL. Options that the form does not show are
// preserved.
func taskDialog(v *request) (*dialog, error) {
	t := api.Task{TaskSpec: api.TaskSpec{Zone: v.Zone()}}
	q := &dialog{
		Title: v.T("New task"), Command: command("usher", "task", "add", "NAME", "--document", "DOCUMENT", "--cron", "0 3 * * 1-5"),
		Do: v.T("Save"), Try: v.T("Preview schedule"), Back: at("tasks"),
	}
	first := field{Name: "name", Label: v.T("Name"), Required: true}
	if name := v.r.PathValue("task"); name != "" {
		var err error
		if t, err = v.api.Task(v.ctx(), name); err != nil {
			return nil, err
		}
		q.Command = taskCommand(name, t.TaskSpec, true)
		q.Title, q.Back, first = v.T("Edit %s", name), at("tasks", name), field{Name: "etag", Kind: "hidden", Value: t.Etag}
	}
	does, what := doesReload, t.Document
	switch {
	case t.HTTP != nil:
		does, what = doesCall, t.HTTP.URL
	case t.Program != "":
		does, what = doesProgram, t.Program
	}
	every, attempts, timeout := "", "", ""
	if t.Every > 0 {
		every = t.Every.String()
	}
	if t.Attempts > 0 {
		attempts = strconv.Itoa(t.Attempts)
	}
	if t.Timeout > 0 {
		timeout = t.Timeout.String()
	}
	q.Fields = []field{
		first,
		{Name: "does", Label: v.T("Action"), Kind: "select", Value: does, Options: []option{{doesReload, v.T("reload a document")}, {doesCall, v.T("call a URL")}, {doesProgram, v.T("run a program configured on the nodes")}}},
		{Name: "what", Label: v.T("Document, URL or program"), Value: what, Required: true},
		{Name: "cron", Label: v.T("Cron schedule (minute, hour, day, month, weekday)"), Value: t.Cron, Code: true, Hint: "0 3 * * 1-5", Help: v.T("0 3 * * 1-5 is Monday to Friday at 03:00.")},
		{Name: "zone", Label: v.T("Time zone"), Value: t.Zone, Hint: "Europe/Berlin"},
		{Name: "every", Label: v.T("Interval (instead of cron)"), Value: every, Hint: "1h30m"},
		{Name: "triggers", Label: v.T("Other triggers"), Kind: "area", Value: strings.Join(t.Triggers, "\n"), Hint: "after nightly", Help: v.T("One per line, e.g. after nightly; after nightly failed; external.")},
		{Name: "tag", Label: v.T("Required node tag"), Value: t.Tag, Hint: v.T("any node")},
		{Name: "attempts", Label: v.T("Attempts"), Value: attempts, Hint: "3"},
		{Name: "timeout", Label: v.T("Timeout per attempt"), Value: timeout, Hint: "1h"},
		{Name: "seen", Kind: "hidden"}, // digest of the schedule that the user has previewed
	}
	q.Fields = slices.Concat(q.Fields, v.advancedFields(t.TaskSpec), v.httpFields(t.HTTP))
	return q, nil
}

// taskSpec applies the submitted form to the task's current definition. During a rolling upgrade, a form from an older node may
// lack some fields; those keep their values.
func (v *request) taskSpec(form url.Values) (api.TaskSpec, error) {
	t := api.TaskSpec{}
	if name := v.r.PathValue("task"); name != "" {
		now, err := v.api.Task(v.ctx(), name)
		if err != nil {
			return t, err
		}
		t = now.TaskSpec
	}
	call, what := t.HTTP, strings.TrimSpace(form.Get("what"))
	t.Document, t.HTTP, t.Program = "", nil, ""
	switch form.Get("does") {
	case doesCall:
		if call == nil {
			call = &api.HTTPCall{}
		}
		call.URL, t.HTTP = what, call
		if form.Has("header") {
			call.Method = strings.ToUpper(strings.TrimSpace(form.Get("method")))
			if body := withLF(form.Get("body")); body != withLF(call.Body) {
				call.Body = body
			}
			if call.Method == "" && call.Body != "" {
				call.Method = "POST"
			}
			var err error
			if call.Header, err = headers(v, form, "header"); err != nil {
				return t, err
			}
		}
	case doesProgram:
		t.Program = what
	default:
		t.Document = what
	}
	if t.Document == "" {
		t.Engine = ""
	}
	t.Cron, t.Tag, t.Zone = strings.TrimSpace(form.Get("cron")), strings.TrimSpace(form.Get("tag")), strings.TrimSpace(form.Get("zone"))
	t.Triggers = lines(form.Get("triggers"))
	if form.Has("not_while") {
		t.Overlap, t.Missed, t.Spread, t.NotWhile, t.Labels = form.Get("overlap"), form.Get("missed"), form.Get("spread"), lines(form.Get("not_while")), words(form.Get("labels"))
	}
	for name, into := range map[string]*int{"attempts": &t.Attempts, "priority": &t.Priority} {
		if !form.Has(name) {
			continue
		}
		*into = 0
		if strings.TrimSpace(form.Get(name)) != "" {
			n, err := number(v, form, name)
			if err != nil {
				return t, err
			}
			*into = n
		}
	}
	for name, into := range map[string]*api.Duration{"every": &t.Every, "timeout": &t.Timeout, "catch_up": &t.CatchUp} {
		if !form.Has(name) {
			continue
		}
		*into = 0
		if text := strings.TrimSpace(form.Get(name)); text != "" {
			d, err := time.ParseDuration(text)
			if err != nil {
				return t, &fieldError{name, v.T("Enter a duration such as 90s, 30m or 1h30m.")}
			}
			*into = api.Duration(d)
		}
	}
	return t, nil
}
