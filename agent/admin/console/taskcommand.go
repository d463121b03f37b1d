package console

import (
	"maps"
	"slices"
	"strconv"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/scheduler/taskspec"
)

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
	number("attempts", t.Attempts, usual.Attempts)
	duration("attempt-timeout", t.Timeout, usual.Timeout)
	duration("catch-up", t.CatchUp, usual.CatchUp)
	text("overlap", t.Overlap)
	text("missed", t.Missed)
	text("label", t.Labels...)
	text("writes", t.Writes...)
	return command(words...)
}
