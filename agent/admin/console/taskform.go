package console

import (
	"cmp"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/scheduler/taskspec"
	"github.com/ushercluster/usher/fsm/peer"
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
	every, attempts, timeout, retryDelay := "", "", "", ""
	if t.Every > 0 {
		every = t.Every.String()
	}
	if taskspec.ForEdit(t.TaskSpec).Attempts > 0 {
		attempts = strconv.Itoa(t.Attempts)
	}
	if t.Timeout > 0 {
		timeout = t.Timeout.String()
	}
	if t.RetryDelay > 0 {
		retryDelay = t.RetryDelay.String()
	}
	q.Fields = []field{
		first,
		{
			Name: "does", Label: v.T("Action"), Kind: "select", Value: does,
			Options: []option{
				{doesReload, v.T("reload a document")}, {doesCall, v.T("call a URL")},
				{doesProgram, v.T("run a program configured on the nodes")},
			},
		},
		{Name: "what", Label: v.T("Document, URL or program"), Value: what, Required: true, Offer: offerDocuments},
		{
			Name: "cron", Label: v.T("Cron schedule (minute, hour, day, month, weekday)"), Value: t.Cron, Code: true, Hint: "0 3 * * 1-5",
			Help: v.T("0 3 * * 1-5 is Monday to Friday at 03:00."),
		},
		{Name: "zone", Label: v.T("Time zone"), Value: t.Zone, Hint: "Europe/Berlin"},
		{Name: "every", Label: v.T("Interval (instead of cron)"), Value: every, Hint: "1h30m"},
		{
			Name: "triggers", Label: v.T("Other triggers"), Kind: "area", Value: strings.Join(t.Triggers, "\n"), Hint: "after nightly",
			Help: v.T("One per line, e.g. after nightly; after nightly failed; external."),
		},
		{
			Name: "writes", Label: v.T("Output files"), Kind: "area", Value: strings.Join(t.Writes, "\n"), Hint: "documents/exports/*",
			Help: v.T("One pattern per line. Enter direct for an importer in a writable library, or none."),
		},
		{Name: "tag", Label: v.T("Required node tag"), Value: t.Tag, Hint: v.T("any node"), Offer: offerTags},
		{Name: "attempts", Label: v.T("Attempts"), Value: attempts, Hint: v.T("3, or 1 for programs, POST and PATCH")},
		{
			Name: "retry_delay", Label: v.T("Delay between attempts"), Value: retryDelay, Hint: "10m",
			Help: v.T("If empty, the delay starts at 2 seconds and doubles."),
		},
		{Name: "timeout", Label: v.T("Timeout per attempt"), Value: timeout, Hint: "1h"},
		{Name: "seen", Kind: "hidden"}, // digest of the schedule that the user has previewed
	}
	q.Fields = slices.Concat(q.Fields, v.advancedFields(t.TaskSpec), v.httpFields(t.HTTP))
	return q, nil
}

// taskSpec applies the submitted form to the task's current definition. A field that the form lacks keeps its value,
// because a page may have been open since before that field existed.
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
			if body := form.Get("body"); body != withLF(call.Body) {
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
	if form.Has("writes") {
		t.Writes = lines(form.Get("writes"))
	}
	if form.Has("not_while") {
		t.Overlap, t.Missed, t.Spread = form.Get("overlap"), form.Get("missed"), form.Get("spread")
		t.NotWhile, t.Labels = lines(form.Get("not_while")), words(form.Get("labels"))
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
	durations := map[string]*api.Duration{"every": &t.Every, "timeout": &t.Timeout, "catch_up": &t.CatchUp, "retry_delay": &t.RetryDelay}
	for name, into := range durations {
		if !form.Has(name) {
			continue
		}
		*into = 0
		if text := strings.TrimSpace(form.Get(name)); text != "" {
			d, err := peer.ParseDuration(text)
			if err != nil {
				return t, &fieldError{name, v.T("Enter a duration such as 90s, 30m or 1h30m.")}
			}
			*into = api.Duration(d)
		}
	}
	return t, nil
}

func putTask(v *request, form url.Values) (*pageModel, error) {
	t, err := v.taskSpec(form)
	if err != nil {
		return nil, err
	}
	name, only := v.r.PathValue("task"), api.IfMatch(form.Get("etag"))
	unseen := false
	if name == "" {
		name, only = strings.TrimSpace(form.Get("name")), api.IfAbsent()
	} else {
		was, err := v.api.Task(v.ctx(), name)
		if err != nil {
			return nil, err
		}
		// Report a concurrent change before the preview, so that the form is merged with it first. Otherwise the preview would use
		// stale values.
		if etag := form.Get("etag"); etag != "" && etag != was.Etag {
			return nil, &api.Problem{
				Status: http.StatusPreconditionFailed, Code: api.CodePrecondition,
				Detail: v.T("Another user has changed this in the meantime. Review the form and submit it again."),
			}
		}
		unseen = form.Get("seen") != timing(t) && timing(was.TaskSpec) != timing(t)
	}
	if try := form.Get("try") != ""; try || unseen {
		return v.previewTask(t, form, !try)
	}

	_, err = v.api.PutTask(v.ctx(), name, t, only)
	return redirectTo(at("tasks", name)), err
}

// timing returns a digest of the fields that determine when a task runs.
func timing(t api.TaskSpec) string {
	t = taskspec.WithDefaults(t)
	// Copying makes nil and empty slices hash the same.
	return digest([]any{t.Cron, t.Zone, t.Every, append([]string{}, t.Triggers...), append([]string{}, t.NotWhile...)})
}

// previewTask shows when and where a task would run, without saving it. saving is true if the user tried to save a changed schedule
// without previewing it.
func (v *request) previewTask(t api.TaskSpec, form url.Values, saving bool) (*pageModel, error) {
	would, err := v.api.PreviewTask(v.ctx(), t, api.NextTimes(taskTimes))
	if err != nil {
		return nil, err
	}
	q, err := taskDialog(v)
	if err != nil {
		return nil, err
	}
	q.refill(form)
	if i := slices.IndexFunc(q.Fields, func(f field) bool { return f.Name == "seen" }); i >= 0 {
		q.Fields[i].Value = timing(t)
	}
	saved := v.r.PathValue("task") // empty for a new task
	q.Command = taskCommand(cmp.Or(saved, strings.TrimSpace(form.Get("name")), "NAME"), t, saved != "")
	if saving {
		q.Text = append(q.Text, v.T("Not saved yet, because this changes the schedule. Review the run times below and save again."))
	}
	if saved != "" {
		if was, err := v.api.Task(v.ctx(), saved, api.NextTimes(taskTimes)); err == nil &&
			!slices.EqualFunc(was.Next, would.Next, time.Time.Equal) {
			q.Preview = append(q.Preview, v.T("Current schedule: %s.", v.times(was.Next)))
		}
	}
	q.Preview = append(q.Preview, v.T("New schedule: %s.", v.times(would.Next)))
	var nodes []string
	for _, n := range would.Nodes {
		nodes = append(nodes, n.Name)
	}
	if len(nodes) == 0 {
		q.Preview = append(q.Preview, v.T("No node is currently eligible to run this task."))
	} else {
		q.Preview = append(q.Preview, v.T("Eligible nodes: %s.", v.Some(nodes)))
	}
	return v.dialogModel(q), nil
}

// times formats a list of run times, and names their time zone, which may differ from the task's.
func (v *request) times(all []time.Time) string {
	if len(all) == 0 {
		return v.T("no scheduled runs")
	}
	out := make([]string, len(all))
	for i, t := range all {
		out[i] = v.When(t)
	}
	return strings.Join(out, ", ") + " (" + v.Zone() + ")"
}

// fact is one name and value in the Configuration section of a task's page.
type fact struct{ Name, Value string }

// Facts returns the task's configuration, omitting options that are not set.
func (p *taskPage) Facts() []fact {
	t := p.Task
	var out []fact
	add := func(name, value string) {
		if value != "" {
			out = append(out, fact{name, value})
		}
	}
	add(p.T("Action"), p.Does(t))
	if t.HTTP != nil {
		add(p.T("HTTP request"), cmp.Or(t.HTTP.Method, "GET")+" "+t.HTTP.URL)
	}
	add(p.T("Trigger"), cmp.Or(p.Starts(t.TaskSpec), p.T("manual")))
	add(p.T("Time zone"), t.Zone)
	add(p.T("Blackout windows"), strings.Join(t.NotWhile, "; "))
	add(p.T("Engine"), t.Engine)
	add(p.T("Required node tag"), t.Tag)
	if t.Spread != "" {
		add(p.T("Runs on"), p.named(p.spreads(), t.Spread))
	}
	if t.Overlap != "" {
		add(p.T("If already running"), p.named(p.overlaps(), t.Overlap))
	}
	if t.Missed != "" {
		add(p.T("Missed runs"), p.named(p.missed(), t.Missed))
	}
	if t.Priority != 0 {
		add(p.T("Priority"), strconv.Itoa(t.Priority))
	}
	add(p.T("Output files"), strings.Join(t.Writes, ", "))
	add(p.T("Labels"), strings.Join(t.Labels, ", "))
	add(p.T("Attempts"), strconv.Itoa(t.Attempts))
	if t.Timeout != 0 {
		add(p.T("Timeout per attempt"), t.Timeout.String())
	}
	if t.RetryDelay != 0 {
		add(p.T("Delay between attempts"), t.RetryDelay.String())
	}
	add(p.T("Changed by"), p.Who(t.By))
	return out
}

// named returns the label of the option with the given value, or the value itself if there is no such option.
func (v *view) named(all []option, value string) string {
	for _, o := range all {
		if o.Value == value {
			return o.Name
		}
	}
	return value
}

// overlaps returns the policies for a run that becomes due while the previous one is unfinished.
func (v *view) overlaps() []option {
	return []option{
		{"", v.T("skip the new run")}, {"queue-one", v.T("queue the latest run")}, {"allow", v.T("run in parallel")},
		{"cancel-previous", v.T("cancel the previous run")},
	}
}

// missed returns the policies for runs that were due while no node could run the task.
func (v *view) missed() []option {
	return []option{{"", v.T("run the latest")}, {"run-all", v.T("run the latest ten")}, {"skip", v.T("skip them")}}
}

func (v *view) spreads() []option {
	return []option{
		{"", v.T("one node or engine")}, {"in-turn", v.T("all eligible nodes or engines, one at a time")},
		{"at-once", v.T("all eligible nodes or engines, in parallel")},
	}
}

// advancedFields returns the collapsible "Advanced options" fields of the task form.
func (v *request) advancedFields(t api.TaskSpec) []field {
	catchUp, priority := "", ""
	if t.CatchUp > 0 && t.CatchUp != taskspec.WithDefaults(api.TaskSpec{}).CatchUp {
		catchUp = t.CatchUp.String()
	}
	if t.Priority != 0 {
		priority = strconv.Itoa(t.Priority)
	}
	return []field{
		{Kind: "fold", Label: v.T("Advanced options")},
		{
			Name: "priority", Label: v.T("Priority"), Value: priority, Hint: "100",
			Help: v.T("From 1 to 1000. When tasks are queued, the lowest number runs first."),
		},
		{Name: "overlap", Label: v.T("If already running"), Kind: "select", Value: t.Overlap, Options: v.overlaps()},
		{Name: "missed", Label: v.T("Missed runs"), Kind: "select", Value: t.Missed, Options: v.missed()},
		{Name: "catch_up", Label: v.T("Catch-up window"), Value: catchUp, Hint: "1h"},
		{
			Name: "not_while", Label: v.T("Blackout windows"), Kind: "area", Value: strings.Join(t.NotWhile, "\n"),
			Help: v.T("One per line, with a cron start time and a duration, e.g. 0 22 * * sat for 6h."),
		},
		{Name: "spread", Label: v.T("Runs on"), Kind: "select", Value: t.Spread, Options: v.spreads()},
		{
			Name: "labels", Label: v.T("Labels"), Value: strings.Join(t.Labels, ", "),
			Help: v.T("Used in searches and rules. Separate labels with commas."),
		},
		{Kind: "end"},
	}
}

// httpFields returns the collapsible "HTTP request" fields of the task form.
func (v *request) httpFields(call *api.HTTPCall) []field {
	if call == nil {
		call = &api.HTTPCall{}
	}
	method := call.Method
	// Leave the default method out of the form. GET is the default only without a body; with one, an empty field means POST.
	if method == "GET" && call.Body == "" {
		method = ""
	}
	return []field{
		{Kind: "fold", Label: v.T("HTTP request")},
		{Name: "method", Label: v.T("Method"), Value: method, Hint: "GET"},
		{
			Name: "header", Label: v.T("Headers"), Kind: "area", Value: headerLines(call.Header),
			Help: v.T("One per line, e.g. Authorization: Bearer ${secret:hook}."),
		},
		{Name: "body", Label: v.T("Body"), Kind: "area", Value: call.Body},
		{Kind: "end"},
	}
}

// taskCommand returns the command line that creates the task, or replaces it if exists is true. It omits default values.
func taskCommand(name string, t api.TaskSpec, exists bool) string {
	words := []string{"usher", "task", "add", name}
	if exists {
		words = append(words, "--replace")
	}
	text := func(flag string, values ...string) {
		for _, value := range values {
			if value != "" {
				words = append(words, "--"+flag, value)
			}
		}
	}
	number := func(flag string, n, usual int) {
		if n != 0 && n != usual {
			text(flag, strconv.Itoa(n))
		}
	}
	duration := func(flag string, d, usual api.Duration) {
		if d != 0 && d != usual {
			text(flag, d.String())
		}
	}
	usual := taskspec.WithDefaults(api.TaskSpec{})
	text("document", t.Document)
	text("program", t.Program)
	if t.HTTP != nil {
		text("url", t.HTTP.URL)
		if t.HTTP.Method != "GET" {
			text("method", t.HTTP.Method)
		}
		for _, header := range slices.Sorted(maps.Keys(t.HTTP.Header)) {
			text("header", header+": "+t.HTTP.Header[header])
		}
		text("body", t.HTTP.Body)
		for _, status := range t.HTTP.Status {
			number("status", status, 0)
		}
	}
	text("cron", t.Cron)
	duration("every", t.Every, 0)
	text("trigger", t.Triggers...)
	if t.Zone != "UTC" {
		text("zone", t.Zone)
	}
	text("not-while", t.NotWhile...)
	text("engine", t.Engine)
	text("tag", t.Tag)
	text("spread", t.Spread)
	number("priority", t.Priority, usual.Priority)
	number("attempts", taskspec.ForEdit(t).Attempts, 0)
	duration("retry-delay", t.RetryDelay, 0)
	duration("attempt-timeout", t.Timeout, usual.Timeout)
	duration("catch-up", t.CatchUp, usual.CatchUp)
	text("overlap", t.Overlap)
	text("missed", t.Missed)
	text("label", t.Labels...)
	text("writes", t.Writes...)
	return command(words...)
}
