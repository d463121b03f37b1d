package sessions

import (
	"context"
	"fmt"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/auth/grant"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
	"github.com/ushercluster/usher/fsm"
)

// The functions in this file comment on a command that has succeeded, so they do not fail if a request does.

// KnownApplications returns the cluster's applications, or none if they cannot be read.
func KnownApplications(c *command.Call) grant.Applications {
	all, _ := command.Invoke(c, c.API.ApplicationAccess)
	return grant.ApplicationsIn(all.Items)
}

// WarnOfDefault says that a command has gone to the unused default application, and prints the right command for each alternative. It
// does nothing without alternatives.
func WarnOfDefault(c *command.Call, alternatives []string, right func(quoted string) string) {
	if len(alternatives) > 0 {
		c.Warn("this has no effect, because it refers to application default, which has no engine; name the application:")
	}
	for _, one := range alternatives[:min(len(alternatives), 10)] {
		fmt.Fprintln(c.Stderr, "  "+output.Printable(right(output.ShellQuote(one))))
	}
}

// PrintAudience says who can open a document or a path of an application, or the application if both are empty. It prints nothing with
// --output json.
func PrintAudience(c *command.Call, application, document, path string) error {
	if c.CLI.String("output") == command.FormatJSON {
		return nil
	}
	what := "application " + application
	if document == "*" {
		document = "" // Most applications have no documents, and their pages open with any grant.
	} else if document != "" && application == fsm.AppsEngine {
		what = "app " + document
	} else if document+path != "" {
		what = document + path + " in " + what
	}
	a, err := command.Request(c, func(ctx context.Context) (api.Audience, error) {
		return c.API.Audience(ctx, application, document, path)
	})
	if err == nil {
		return c.Print(a, func(o *output.Printer) { o.Line("who can open %s: %s", what, output.Audience(&a)) })
	}
	c.Warn("cannot tell who can open %s now (%v); check with usher route explain", what, err)
	return nil
}
