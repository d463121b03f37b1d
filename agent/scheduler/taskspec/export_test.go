package taskspec_test

import (
	"math/rand/v2"
	"strings"
	"testing"
	"unicode/utf8"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/scheduler/taskspec"
	"github.com/ushercluster/usher/fsm"
)

// awkward are pieces of text that mean something in YAML.
var awkward = []string{
	"\t", "\n", "\r\n", " ", "a", "#", ": ", "- ", "|", ">", "'", `"`, `\`, "{", "[", "&", "*", "!", "%", "@", "~", "<<", "=", "?", "---", "...",
	"\tindented\nline", "\nafter a break", "null", "yes", "010", "1e3", "2030-01-31", "\x00", "\x1b", "\x7f", "\u0085", "\u00a0", "\u2028", "\ufeff", "\ufffd", "é", "😀", strings.Repeat("long ", 30),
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
		t.Fatalf("%q: %v", text, err)
	}
	again, err := taskspec.ParseFile(file)
	if d := cmp.Diff(f, again); err != nil || d != "" {
		t.Fatalf("%q: %v (-exported +imported):\n%s\n%s", text, err, d, file)
	}
}

func TestImportOfAnyExportChangesNothing(t *testing.T) {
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

func TestZoneOfTheMachineIsRefused(t *testing.T) {
	for zone, ok := range map[string]bool{"": true, "UTC": true, "Europe/Berlin": true, "localtime": false, "posixrules": false, "./localtime": false, "right/UTC": false} {
		if _, err := taskspec.Row("t", api.TaskSpec{Document: "d", Cron: "@daily", Zone: zone}); (err == nil) != ok {
			t.Errorf("zone %q: %v", zone, err)
		}
	}
}

// A token with a scope does not see the task that its own task follows.
func TestImportKeepsAHiddenUpstream(t *testing.T) {
	old := taskspec.WithDefaults(api.TaskSpec{Document: "sales", Triggers: []string{"after hidden"}})
	now := []api.Task{{Name: "t", TaskSpec: old}}
	for trigger, want := range map[string]int{"after hidden": 0, "after other": 1} {
		f := taskspec.File{Tasks: map[string]api.TaskSpec{"t": taskspec.WithDefaults(api.TaskSpec{Document: "sales", Attempts: 5, Triggers: []string{trigger}})}}
		if got := f.Refuse(f.Changes(now, false), now, func(fsm.Task) error { return nil }); got != want {
			t.Errorf("%s: %d tasks are refused, want %d", trigger, got, want)
		}
	}
}
