package access

import (
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
	"github.com/ushercluster/usher/cmd/usher/internal/sessions"
	"github.com/ushercluster/usher/fsm"
)

// printSummary says who can open what the grant g names, and whom a change of g has admitted or refused. It prints nothing with
// --output json.
func printSummary(c *command.Call, g api.Grant, changes []api.AccessChange) error {
	err := sessions.PrintAudience(c, g.Application, g.Document, g.Path)
	if err != nil || c.CLI.String("output") == command.FormatJSON {
		return err
	}
	return c.Print(changes, func(o *output.Printer) {
		for _, change := range changes {
			if len(change.Admits) > 0 {
				o.Line("newly admitted to %s: %s", placeText(change), entriesText(change.Admits))
			}
			if len(change.Refuses) > 0 {
				o.Line("now refused at %s, unless a grant admits them: %s", placeText(change), entriesText(change.Refuses))
			}
		}
	})
}

func placeText(change api.AccessChange) string {
	switch name := change.Document + change.Path; name {
	case "":
		return "every address that names no document and no granted path"
	case "*":
		return "the application"
	default:
		return name
	}
}

// entriesText lists all entries, because a summary that omits one would hide who is affected.
func entriesText(entries []string) string {
	entries = slices.Clone(entries)
	for i, to := range entries {
		switch to {
		case fsm.ToSignedIn:
			entries[i] = "every account"
		case fsm.ToAnyone:
			entries[i] = "anonymous users and every account"
		}
	}
	return strings.Join(entries, ", ")
}
