package grant

import (
	"fmt"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm"
)

// Summary describes changes of access, with a line for each place at which users are admitted or refused.
func Summary(changes []api.AccessChange) (lines []string) {
	for _, c := range changes {
		place, reserved := placeText(c), ""
		if c.ReservedBy != "" {
			reserved = ", which grant " + c.ReservedBy + " had reserved"
		}

		if len(c.Admits) > 0 {
			lines = append(lines, fmt.Sprintf("newly admitted to %s%s: %s", place, reserved, entriesText(c.Admits, c.Also)))
		}
		if len(c.Refuses) > 0 {
			lines = append(lines, fmt.Sprintf("now refused at %s, unless a grant admits them: %s", place, entriesText(c.Refuses, c.Also)))
		}
	}
	return lines
}

// Openings returns the changes that open what another grant has reserved. Admitting users is the purpose of a grant, so they are no
// side effects.
func Openings(changes []api.AccessChange) (out []api.Widening) {
	for _, c := range changes {
		if c.ReservedBy != "" {
			text := fmt.Sprintf("this opens %s, which grant %s reserves, to %s", placeText(c), c.ReservedBy, entriesText(c.Admits, c.Also))
			out = append(out, api.Widening{Text: text, Named: true})
		}
	}
	return out
}

func placeText(change api.AccessChange) string {
	switch name := change.Document + change.Path; {
	case name == "":
		return "every address that names no document and no granted path"
	case name == "*":
		return "the application"
	case change.Document == "*":
		return change.Path
	case change.Document != "" && change.Path != "":
		return change.Path + " in " + change.Document
	default:
		return name
	}
}

// entriesText lists all entries, because a summary that omits one would hide who is affected.
func entriesText(entries []string, also string) string {
	entries = slices.Clone(entries)
	for i, to := range entries {
		switch to {
		case fsm.ToSignedIn:
			entries[i] = "every account"
		case fsm.ToAnyone:
			entries[i] = "anonymous users"
		}
	}

	if also != "" {
		entries = append(entries, "if also "+also)
	}
	return strings.Join(entries, ", ")
}
