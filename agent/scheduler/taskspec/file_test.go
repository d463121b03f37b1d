package taskspec_test

import (
	"math/rand/v2"
	"reflect"
	"strings"
	"testing"
	"time"
	"unicode/utf8"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/scheduler/run"
	"github.com/ushercluster/usher/agent/scheduler/taskspec"
	"github.com/ushercluster/usher/fsm"
)

func TestReimportingExportedTasksChangesNothing(t *testing.T) {
	f := taskspec.File{Tasks: map[string]api.TaskSpec{
		"a": {Document: "sales", Cron: "*/5 * * * *", Zone: "Europe/Berlin", Tag: "fast",
			Attempts: 1, Timeout: api.Duration(time.Minute), CatchUp: api.Duration(time.Hour), Overlap: "allow",
			RetryDelay: api.Duration(time.Minute)},
		"b": {Document: "yes", Every: api.Duration(90 * time.Second), Start: time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC),
			Attempts: 3, Timeout: api.Duration(time.Hour), CatchUp: api.Duration(time.Hour)},
	}}
	text, err := f.YAML()
	testkit.OK(t, err)
	again, err := taskspec.ParseFile(text)
	if d := cmp.Diff(f, again); d != "" || err != nil {
		t.Errorf("ParseFile of the export: error %v (-want +got):\n%s\n%s", err, d, text)
	}
	now := []api.Task{{Name: "a", TaskSpec: f.Tasks["a"]}, {Name: "b", TaskSpec: f.Tasks["b"]}, {Name: "c"}}
	for _, c := range again.Changes(now, false) {
		if c.Does != "keep" || c.Fields != "" {
			t.Errorf("change = %+v, want keep", c)
		}
	}
	if all := again.Changes(now, true); len(all) != 3 || all[2].Does != "remove" {
		t.Errorf("Changes with removal = %+v, want three, the last a removal", all)
	}
}

func TestEquivalentSpellingsInTaskFileDoNotCountAsChanges(t *testing.T) {
	f, err := taskspec.ParseFile([]byte(`tasks: {a: {
  http: {url: "https://example.com/", header: {Authorization: "Bearer ${secret:hook}"}},
  triggers: [after up  succeeded, every 60m, continuous, "once 2030-01-31T06:00:00+01:00"], not_while: [0 22 * * sat for 360m],
  start: 2029-01-01T00:00:00+01:00, priority: 100, spread: one, overlap: skip, missed: run-latest}}`))
	testkit.OK(t, err)
	now := api.Task{Name: "a", TaskSpec: api.TaskSpec{
		HTTP: &api.HTTPCall{Method: "GET", URL: "https://example.com/",
			Header: map[string]string{"Authorization": "Bearer ${secret:hook}"}},
		Triggers: []string{"after up succeeded", "every 1h", "continuous 1s", "once 2030-01-31T05:00:00Z"},
		NotWhile: []string{"0 22 * * sat for 6h"},
		Start:    time.Date(2028, 12, 31, 23, 0, 0, 0, time.UTC), Attempts: 3,
		Timeout: api.Duration(time.Hour), CatchUp: api.Duration(time.Hour),
	}}
	if all := f.Changes([]api.Task{now}, true); len(all) != 1 || all[0].Does != "keep" {
		t.Errorf("Changes = %+v, want only keep", all)
	}
}

// TestTaskFileKeepsValuesAsTyped checks that values that look like dates or numbers are kept, and that times
// are in the task's zone.
func TestTaskFileKeepsValuesAsTyped(t *testing.T) {
	f, err := taskspec.ParseFile([]byte(`tasks:
  "2030":
    http:
      url: https://example.com/
      header: {X-Api-Version: 2022-11-28, X-Build: 010, X-Rate: 1.10, X-On: yes, X-Flag: true}
      body: 0x1F
      status: [200, "204"]
    zone: Europe/Berlin
    start: 2030-01-31 06:00:00
    every: 1h
    priority: 08
    labels: [2022-11-28, 1_000]
  b:
    document: 2022-11-28
    start: 2030-01-31 06:00:00
    tag: 007
    every: 90m
`))
	want := map[string]api.TaskSpec{
		"2030": {
			HTTP: &api.HTTPCall{
				Method: "GET", URL: "https://example.com/", Body: "0x1F", Status: []int{200, 204},
				Header: map[string]string{"X-Api-Version": "2022-11-28", "X-Build": "010", "X-Rate": "1.10", "X-On": "yes", "X-Flag": "true"},
			},
			Zone: "Europe/Berlin", Start: time.Date(2030, 1, 31, 5, 0, 0, 0, time.UTC), Every: api.Duration(time.Hour),
			Priority: 8, Labels: []string{"2022-11-28", "1_000"},
		},
		"b": {Document: "2022-11-28", Start: time.Date(2030, 1, 31, 6, 0, 0, 0, time.UTC), Tag: "007", Every: api.Duration(90 * time.Minute)},
	}
	for name, spec := range want {
		want[name] = taskspec.WithDefaults(spec)
	}
	if diff := cmp.Diff(want, f.Tasks); diff != "" || err != nil {
		t.Errorf("ParseFile: error %v (-want +got):\n%s", err, diff)
	}
}

func TestEveryTaskFieldSurvivesExportAndImport(t *testing.T) {
	all := api.TaskSpec{
		Document: "d", Engine: "e", Program: "p", Tag: "t", Cron: "* * * * *", Every: 1, Triggers: []string{"x"},
		Zone: "UTC", Start: time.Unix(1e9, 0).UTC(), NotWhile: []string{"x"},
		Attempts: 1, Timeout: 2, CatchUp: 3, Overlap: "allow", Missed: "skip", Spread: "in-turn", Priority: 4,
		Labels: []string{"x"}, Writes: []string{"l/p"}, RetryDelay: 5,
		HTTP: &api.HTTPCall{Method: "PUT", URL: "u", Header: map[string]string{"a": "b"}, Body: "b", Status: []int{1}},
	}
	for v, value := range reflect.ValueOf(all).Fields() {
		if value.IsZero() {
			t.Errorf("field %s is zero in this test, want a value in every field", v.Name)
		}
	}
	text, err := taskspec.File{Tasks: map[string]api.TaskSpec{"a": all}}.YAML()
	testkit.OK(t, err)
	got, err := taskspec.ParseFile(text)
	if diff := cmp.Diff(all, got.Tasks["a"]); diff != "" || err != nil {
		t.Errorf("ParseFile: error %v (-want +got):\n%s", err, diff)
	}
}

func TestParseFileRejectsMalformedTaskFiles(t *testing.T) {
	for text, want := range map[string]string{
		"":                                    "the file is empty",
		"settings: {}":                        "single top-level key",
		"tasks: {}\nx: {}":                    "single top-level key",
		"tasks:":                              "single top-level key",
		"tasks: [1]":                          "line 1: keys and values are expected here",
		"tasks: {a: {document: d, crom: x}}":  `line 1: tasks.a: "crom" is not known`,
		"tasks: {a: {cron: x}}":               "line 1: task a does nothing",
		"tasks: {a: {document: d, every: 5}}": `line 1: tasks.a.every: "5" is not a duration such as 90s or 1h30m`,
		"tasks: {a: 5}":                       "line 1: keys and values",
		"tasks:\n  a:":                        "line 2: task a does nothing",
		"tasks: {a: {document: d}, a: {}}":    "a is already set in line 1",
		"tasks: {a: {document: d, every: 1h}}\n---\ntasks: {b: {document: d}}": "line 2: a second document begins here",
		"tasks: {a: {document: d, priority: 010}}":                             "010 is 10 to some programs and 8 to others",
	} {
		if _, err := taskspec.ParseFile([]byte(text)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("ParseFile(%q) = %v, want %q", text, err, want)
		}
	}
	if f, err := taskspec.ParseFile([]byte("tasks: {}")); err != nil || len(f.Tasks) != 0 {
		t.Errorf("ParseFile of a file without tasks = %+v, %v, want no tasks and no error", f, err)
	}
}

// Tasks that a cluster would refuse are found before anything is changed.
func TestImportFlagsTasksThatClusterWouldReject(t *testing.T) {
	hour := api.Duration(time.Hour)
	hourly := taskspec.WithDefaults(api.TaskSpec{Document: "d", Every: hour})
	now := []api.Task{{Name: "load", TaskSpec: hourly}, {Name: "old", TaskSpec: hourly}}
	for text, want := range map[string]string{
		"{a: {document: d, triggers: [after load]}}":                           "",
		"{a: {document: d, triggers: [after b]}, b: {document: d, every: 1h}}": "",
		"{a: {document: d}}":                         "a: give either a cron expression or an interval, or triggers",
		"{a: {document: d, cron: '99 * * * *'}}":     `a: cron "99 * * * *": minute "99": "99" is outside 0-59`,
		"{-a: {document: d, every: 1h}}":             `-a: task name "-a": begin with a letter`,
		"{a: {http: {url: 'ftp://x'}, every: 1h}}":   `a: URL scheme "ftp"`,
		"{a: {document: d, triggers: [after none]}}": "a: it waits for task none, which does not exist",
		"{a: {document: d, triggers: [after old]}}":  "a: it waits for task old, which does not exist",
		"{load: {document: d, triggers: [after a]}, a: {document: d, triggers: [after load any]}}": "load: the tasks would start each other for ever: ",
		"{a: {document: d, triggers: [after a]}}":                                                  "a: the tasks would start each other for ever: a -> a",
	} {
		f, err := taskspec.ParseFile([]byte("tasks: " + text))
		testkit.OK(t, err)
		if _, ok := f.Tasks["load"]; !ok {
			f.Tasks["load"] = now[0].TaskSpec
		}
		changes := f.Changes(now, true) // removes the task "old"
		n, got := f.Refuse(changes, now, run.Validate), ""
		for _, ch := range changes {
			if ch.Does == "refuse" {
				got += ch.Task + ": " + ch.Fields
			}
		}
		if (n == 0) != (want == "") || !strings.Contains(got, want) {
			t.Errorf("%s: Refuse = %d, with the reasons %q, want %q", text, n, got, want)
		}
	}
}

// awkward are pieces of text that mean something in YAML.
var awkward = []string{
	"\t", "\n", "\r\n", " ", "a", "#", ": ", "- ", "|", ">", "'", `"`, `\`, "{", "[", "&",
	"*", "!", "%", "@", "~", "<<", "=", "?", "---", "...",
	"\tindented\nline", "\nafter a break", "null", "yes", "010", "1e3", "2030-01-31", "\x00", "\x1b", "\x7f",
	"\u0085", "\u00a0", "\u2028", "\ufeff", "\ufffd", "é", "😀", strings.Repeat("long ", 30),
}

// checkExport exports a task that has text in every free-form field, and checks that it imports unchanged.
func checkExport(t *testing.T, text string) {
	spec := taskspec.WithDefaults(api.TaskSpec{
		HTTP:     &api.HTTPCall{URL: "https://example.com/", Body: text, Header: map[string]string{"X-A": text}, Status: []int{200}},
		Triggers: []string{"external"}, Priority: 1000,
	})
	f := taskspec.File{Tasks: map[string]api.TaskSpec{"call": spec}}
	reload := taskspec.WithDefaults(api.TaskSpec{Document: text, Cron: "* * * * *", Writes: []string{"documents/" + text}})
	if row, err := taskspec.Row(text, reload); err == nil && fsm.CheckTask(&row) == nil {
		f.Tasks[row.Name] = reload
	}
	file, err := f.YAML()
	if err != nil {
		t.Fatalf("YAML of a task with %q = %v, want success", text, err)
	}
	again, err := taskspec.ParseFile(file)
	if d := cmp.Diff(f, again); err != nil || d != "" {
		t.Fatalf("%q: %v (-exported +imported):\n%s\n%s", text, err, d, file)
	}
}

func TestImportOfAnyExportChangesNothing(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	for _, text := range awkward {
		checkExport(t, text)
	}
	r := rand.New(rand.NewPCG(1, 2))
	for range testtier.Size(500, 50_000) {
		text := ""
		for range 1 + r.IntN(5) {
			text += awkward[r.IntN(len(awkward))]
		}
		checkExport(t, text)
	}
}

func FuzzExport(f *testing.F) {
	f.Add("\tindented\nline")
	f.Add("\nafter a break")
	f.Fuzz(func(t *testing.T, text string) {
		if utf8.ValidString(text) { // the API accepts only valid UTF-8
			checkExport(t, text)
		}
	})
}

func TestMachineDependentTimeZoneIsRejected(t *testing.T) {
	for zone, ok := range map[string]bool{
		"": true, "UTC": true, "Europe/Berlin": true, "localtime": false, "posixrules": false, "./localtime": false, "right/UTC": false,
	} {
		if _, err := taskspec.Row("t", api.TaskSpec{Document: "d", Cron: "@daily", Zone: zone}); (err == nil) != ok {
			t.Errorf("Row with zone %q = %v, want success: %t", zone, err, ok)
		}
	}
}

// A scoped token may be unable to see the task that triggers one of its own tasks. An import must accept that existing trigger.
func TestImportKeepsTriggerByTaskOutsideTokenScope(t *testing.T) {
	old := taskspec.WithDefaults(api.TaskSpec{Document: "sales", Triggers: []string{"after hidden"}})
	now := []api.Task{{Name: "t", TaskSpec: old}}
	for trigger, want := range map[string]int{"after hidden": 0, "after other": 1} {
		spec := taskspec.WithDefaults(api.TaskSpec{Document: "sales", Attempts: 5, Triggers: []string{trigger}})
		f := taskspec.File{Tasks: map[string]api.TaskSpec{"t": spec}}
		if got := f.Refuse(f.Changes(now, false), now, func(fsm.Task) error { return nil }); got != want {
			t.Errorf("%s: %d tasks are refused, want %d", trigger, got, want)
		}
	}
}

func TestImportAcceptsDirectWritesAndNamesTheRuleForAProgramsName(t *testing.T) {
	for task, want := range map[string]string{
		"{program: export, every: 1h, writes: direct}":           "",
		"{program: export, every: 1h, writes: [direct, data/*]}": `"direct" is not a valid file pattern`,
		"{program: EXPORT, every: 1h}":                           "a-z, 0-9",
	} {
		f, err := taskspec.ParseFile([]byte("tasks: {t: " + task + "}"))
		testkit.OK(t, err)

		changes := f.Changes(nil, false)
		refused := f.Refuse(changes, nil, run.Validate) > 0
		if refused != (want != "") || !strings.Contains(changes[0].Fields, want) {
			t.Errorf("importing %s gives %+v, want the fault %q", task, changes, want)
		}
	}
}

func TestWorkThatMustNotBeRepeatedGetsOneAttemptByDefault(t *testing.T) {
	for task, want := range map[string]int{
		"{http: {url: u, method: POST}}":              1,
		"{http: {url: u, method: PATCH}}":             1,
		"{program: p}":                                1,
		"{program: p, attempts: 3}":                   3,
		"{http: {url: u, method: POST}, attempts: 3}": 3,
		"{http: {url: u, method: PUT}}":               3,
		"{http: {url: u}}":                            3,
		"{document: d}":                               3,
	} {
		f, err := taskspec.ParseFile([]byte("tasks: {t: " + task + "}"))
		testkit.OK(t, err)
		if got := f.Tasks["t"].Attempts; got != want {
			t.Errorf("%s has %d attempts, want %d", task, got, want)
		}
	}
}

func TestEditToPostKeepsOnlyAttemptsThatWereChosen(t *testing.T) {
	for _, c := range []struct {
		method       string
		stored, want int
	}{{"GET", 3, 1}, {"GET", 5, 5}, {"POST", 3, 3}, {"PATCH", 3, 3}} {
		spec := taskspec.ForEdit(api.TaskSpec{HTTP: &api.HTTPCall{Method: c.method}, Attempts: c.stored})
		spec.HTTP.Method = "POST"
		if got := taskspec.WithDefaults(spec).Attempts; got != c.want {
			t.Errorf("a %s with %d attempts has %d as a POST, want %d", c.method, c.stored, got, c.want)
		}
	}
}

func TestEditKeepsAProgramsThreeAttemptsButNotThoseOfAReloadThatBecomesOne(t *testing.T) {
	for want, stored := range map[int]api.TaskSpec{3: {Program: "p", Attempts: 3}, 1: {Document: "d", Attempts: 3}} {
		spec := taskspec.ForEdit(stored)
		spec.Document, spec.Program = "", "q"
		if got := taskspec.WithDefaults(spec).Attempts; got != want {
			t.Errorf("%+v has %d attempts after the edit, want %d", stored, got, want)
		}
	}
}
