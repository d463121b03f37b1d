package sessions

import (
	"fmt"

	"github.com/ushercluster/usher/agent/auth/grant"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
)

// The functions in this file comment on a command that has succeeded, so they do not fail if a request does.

// knownApplications returns the cluster's applications, or none if they cannot be read.
func knownApplications(c *command.Call) grant.Applications {
	all, _ := c.Invoke(c.API.ApplicationAccess)
	return grant.ApplicationsIn(all.Items)
}

// warnOfDefault says that a command has gone to the unused default application, and prints the right command for each alternative. It
// does nothing without alternatives.
func warnOfDefault(c *command.Call, alternatives []string, right func(quoted string) string) {
	if len(alternatives) > 0 {
		c.Warn("this has no effect, because it refers to application default, which has no engine; name the application:")
	}
	for _, one := range alternatives[:min(len(alternatives), 10)] {
		fmt.Fprintln(c.Stderr, "  "+output.Printable(right(output.ShellQuote(one))))
	}
}
