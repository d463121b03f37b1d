package access

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
)

func userShow(c *command.Call) error {
	u, err := c.Request(func(ctx context.Context) (api.UserAccess, error) {
		return c.API.UserAccess(ctx, c.Arg(0), api.InGroups(userGroups(c)...))
	})
	if err != nil {
		return err
	}

	state := "not a local user"
	if u.Local {
		state = userState(u.Disabled)
	}
	if !u.LockedUntil.IsZero() {
		state += ", but locked after wrong passwords; the lock ends " + c.RelativeTime(u.LockedUntil) + ", or with usher user password"
	}

	return c.PrintState(u, u.Meta, func(o *output.Printer) {
		o.Facts("user", u.Name, "state", state, "groups", cmp.Or(strings.Join(u.Groups, ", "), "none"), "role", cmp.Or(u.Role, "none"),
			"role from", u.Rule, "named in", strings.Join(u.Grants, ", "))
		printPart(o, "can open nothing", []string{"APPLICATION", "DOCUMENT OR PATH", "ACCESS"}, u.Places, placeRow)
		printPart(o, "no seat", []string{"SEAT", "DOCUMENT", "STATE", "SINCE"}, u.Seats, func(s api.Seat) []string {
			return []string{s.Kind, s.Document, strings.ReplaceAll(s.State, "_", " "), c.RelativeTime(s.Since)}
		})
		printPart(o, "no open session", []string{"SESSION", "APPLICATION", "DOCUMENTS", "CLIENT", "SEEN"}, u.Sessions, func(s api.Session) []string {
			return []string{s.ID, s.Application, strings.Join(s.Documents, " "), s.Client, c.RelativeTime(s.LastSeen)}
		})
		if u.Tokens != nil {
			printPart(o, "no token", []string{"TOKEN", "KIND", "FOR", "STATE", "EXPIRES", "BY"}, tokenRows(c, u.Tokens), slices.Clone)
		}

		o.Missing(u.Missing)
		o.Warnings(u.Notes)
	})
}

// printPart prints a blank line, and then a table or the text for none.
func printPart[T any](o *output.Printer, none string, head []string, items []T, row func(T) []string) {
	o.Line("")
	if len(items) == 0 {
		o.Line("%s", none)
		return
	}

	var rows [][]string
	for _, item := range items {
		rows = append(rows, row(item))
	}
	o.Table(head, rows)
}

func placeRow(p api.UserPlace) []string {
	access := "open without a grant"
	switch {
	case !p.Open:
		access = "reserved for others"
	case p.Grant != "":
		access = "open by grant " + p.Grant
	}
	if p.Open && p.Limited {
		access += ", unless a rule or setting refuses"
	}
	return []string{p.Application, cmp.Or(p.Document, p.Path, "*"), access}
}

func tokenRows(c *command.Call, held *api.HeldTokens) (rows [][]string) {
	for _, t := range held.API {
		rows = append(rows, []string{t.ID, "API", t.Name + " (" + t.Role + ")", t.State, expiryOf(c, t), t.By})
	}
	for _, t := range held.User {
		scope := t.User + " in " + t.Application + " (groups: " + cmp.Or(strings.Join(t.Groups, ", "), "none") + ")"
		rows = append(rows, []string{t.ID, "user", scope, t.State, c.RelativeTime(t.Expires), t.By})
	}
	for _, t := range held.Join {
		rows = append(rows, []string{t.ID, "join", cmp.Or(t.Replace, "new nodes"), t.State, c.RelativeTime(t.Expires), t.By})
	}
	return rows
}
