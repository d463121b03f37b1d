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
		switch refused := entriesText(c.Refuses, c.Also); {
		case NamesAllUsers(c.Refuses): // Calling them all refused would read like a lockout.
			lines = append(lines, fmt.Sprintf("only users with a grant can now open %s, which was open to: %s", place, refused))
		case len(c.Refuses) > 0:
			lines = append(lines, fmt.Sprintf("now refused at %s, unless a grant admits them: %s", place, refused))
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

// NamesAllUsers reports whether entries of fsm.Grant.To include every user who has signed in.
func NamesAllUsers(entries []string) bool {
	return slices.Contains(entries, fsm.ToSignedIn) || slices.Contains(entries, fsm.ToAnyone)
}

// entriesText lists all entries, because a summary that omits one would hide who is affected. It spells them as users type them.
func entriesText(entries []string, also string) string {
	text := strings.Join(entries, ", ")
	if also != "" {
		text += ", if also " + also
	}
	return text
}
