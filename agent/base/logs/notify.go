package logs

import (
	"context"

	"github.com/rs/zerolog"
)

type aboutKey struct{}

// Notify marks a log line about a problem for which there is no other warning, as in log.Error().Func(logs.Notify("state cache")).
// The agent shows the line's message, without its fields, as a notice in its status. about names the problem; see node.Notice.
func Notify(about string) func(*zerolog.Event) {
	return func(e *zerolog.Event) { e.Ctx(context.WithValue(context.Background(), aboutKey{}, about)) }
}

// OnNotify returns a logger that calls f for each line that Notify has marked.
func OnNotify(l zerolog.Logger, f func(about, message string)) zerolog.Logger {
	return l.Hook(zerolog.HookFunc(func(e *zerolog.Event, _ zerolog.Level, message string) {
		if about, marked := e.GetCtx().Value(aboutKey{}).(string); marked {
			f(about, message)
		}
	}))
}
