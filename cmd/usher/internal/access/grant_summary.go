package access

import (
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/auth/grant"
	"github.com/ushercluster/usher/cmd/usher/internal/applications"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
)

// printSummary says who can open what the grant g names, and whom a change of g has admitted or refused. It prints nothing with
// --output json.
func printSummary(c *command.Call, g api.Grant, changes []api.AccessChange) error {
	if c.CLI.String("output") == command.FormatJSON {
		return nil
	}

	// The audience of a pattern that misses its requests would suggest that the grant works.
	if !g.NoMatch {
		if err := applications.PrintAudience(c, g.Application, g.Document, g.Path); err != nil {
			return err
		}
	}

	return c.Print(changes, func(o *output.Printer) {
		for _, line := range grant.Summary(changes) {
			o.Line("%s", line)
		}
	})
}
