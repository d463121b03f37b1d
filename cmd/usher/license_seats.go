package main

import (
	"context"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/auth/grant"
	"github.com/ushercluster/usher/fsm"
)

// csvCommands returns the commands that support --output csv.
func csvCommands() []string { return []string{"license seats", "license quarantine", "audit access"} }

// seatCommands returns the subcommands that manage license seats.
func (p *program) seatCommands() []*cli.Command {
	filters := func() []cli.Flag {
		return []cli.Flag{
			stringFlag("user", "NAME", "filter by user"), stringFlag("kind", "KIND", "filter by kind of seat: named, document, session or usage"),
			stringFlag("node", "NODE", "only seats with sessions on this node"), stringFlag("document", "DOCUMENT", "only seats for this document"),
		}
	}
	return []*cli.Command{
		{
			Name: "seats", Usage: "list the seats in use",
			Description: "For example, to export to a spreadsheet:\n  usher license seats --kind named --output csv >seats.csv\n" +
				"In CSV, text that a spreadsheet would run as a formula is prefixed with '. If any name is not ASCII, the file " +
				"begins with a byte order mark, which Excel needs.",
			Flags: filters(), Action: p.action(exactly(0), (*call).seatList),
		},
		{
			Name: "quarantine", Usage: "list released seats that are not free yet, and when they will be",
			Flags: filters(), Action: p.action(exactly(0), (*call).seatQuarantine),
		},
		{
			Name: "assign", Usage: "assign a named seat or a document seat to a user, or named seats to a group", ArgsUsage: "[USER]",
			Description: "For example:\n  usher license assign 'CORP\\ada' --document sales\n  usher license assign --group finance",
			Flags:       []cli.Flag{stringFlag("document", "DOCUMENT", "assign a seat for this document only"), stringFlag("group", "GROUP", "give each member of this group a named seat at sign-in, until they leave the group")},
			Action:      p.action(between(0, 1), (*call).seatAssign),
		},
		{
			Name: "groups", Usage: "list the groups whose members get named seats",
			Action: p.action(exactly(0), (*call).seatGroups),
		},
		{
			Name: "release", Usage: "release a user's seat, or all seats for a deleted document", ArgsUsage: "[USER]",
			Description: "Open sessions continue. The seat becomes free after a quarantine period: see usher license quarantine. " +
				"Seats for a deleted document become free immediately:\n  usher license release --document sales --deleted\n" +
				"With --group, the group's members stop getting seats and lose those that they got through the group. This " +
				"asks for confirmation.",
			Flags:  []cli.Flag{stringFlag("document", "DOCUMENT", "release the user's seat for this document instead of the named seat"), boolFlag("deleted", "the document was deleted: free all its seats immediately"), stringFlag("group", "GROUP", "stop assigning seats to this group, and release the seats assigned through it"), yesFlag()},
			Action: p.action(between(0, 1), (*call).seatRelease),
		},
	}
}

func (c *call) seatList() error { return c.seats(false) }

func (c *call) seatQuarantine() error { return c.seats(true) }

func (c *call) seats(returning bool) error {
	f := api.SeatFilter{
		User: c.cli.String("user"), Kind: c.cli.String("kind"), Node: c.cli.String("node"), Document: c.cli.String("document"), Returning: returning,
	}
	l, err := listAll(c, withFilter(c.api.Seats, f))
	if err != nil {
		return err
	}
	if c.cli.String("output") == formatCSV {
		return c.seatCSV(l.Items)
	}
	return c.printState(l, l.Meta, func(o *printer) {
		var rows [][]string
		byGroup := slices.ContainsFunc(l.Items, func(s api.Seat) bool { return strings.HasPrefix(s.By, "group:") })
		for _, s := range l.Items {
			rows = append(rows, []string{s.Kind, s.User, s.Document, s.Machine, strings.ReplaceAll(s.State, "_", " "), strconv.Itoa(s.Sessions), nodeNames(s.Nodes), c.relativeTime(s.Since), c.freeText(s)})
			if group, ok := strings.CutPrefix(s.By, "group:"); byGroup && ok {
				rows[len(rows)-1] = append(rows[len(rows)-1], group)
			}
		}
		head := []string{"KIND", "USER", "DOCUMENT", "MACHINE", "STATE", "SESSIONS", "ON", "SINCE", "FREE"}
		if byGroup {
			head = append(head, "BY GROUP")
		}
		o.table(head, rows)
	})
}

// freeText says when a seat becomes free; "" if that is not known yet.
func (c *call) freeText(s api.Seat) string {
	if s.State == api.SeatReleased {
		return "after the last session"
	}
	return c.relativeTime(s.Free)
}

func nodeNames(refs []api.Ref) string {
	names := make([]string, 0, len(refs))
	for _, r := range refs {
		names = append(names, nodeName(r))
	}
	return strings.Join(names, " ")
}

// seatCSV prints seats for a spreadsheet, with full timestamps.
func (c *call) seatCSV(seats []api.Seat) error {
	rows := [][]string{{"kind", "user", "document", "machine", "state", "sessions", "nodes", "by", "since", "free"}}
	stamp := func(t time.Time) string {
		if t.IsZero() {
			return ""
		}
		return t.UTC().Format(time.RFC3339)
	}
	for _, s := range seats {
		rows = append(rows, []string{s.Kind, s.User, s.Document, s.Machine, s.State, strconv.Itoa(s.Sessions), nodeNames(s.Nodes), s.By, stamp(s.Since), stamp(s.Free)})
	}
	return writeSpreadsheet(c.stdout, rows)
}

// groupArg returns the value of --group, or "" if it is not set. It rejects --group together with a user or a document.
func (c *call) groupArg() (string, error) {
	group := c.cli.String("group")
	if c.cli.IsSet("group") && (strings.TrimSpace(group) == "" || c.arg(0) != "" || c.cli.String("document") != "" || c.cli.Bool("deleted")) {
		return "", usage("--group applies to the named seats of all members of a group", "specify either a user or --group")
	}
	return group, nil
}

func (c *call) seatAssignGroup(group string) error {
	g, err := invokeWith(c, c.api.PutSeatGroup, group)
	if err != nil {
		return err
	}
	return c.printResult(g, func(o *printer) {
		o.line("members of %s now get a named seat when they sign in, as long as seats are free", g.Group)
		for _, w := range g.Warnings {
			o.line("warning: %s", w)
		}
	})
}

func (c *call) seatReleaseGroup(group string) error {
	all, err := listAll(c, c.api.SeatGroups)
	if err != nil {
		return err
	}
	name := grant.Group(group)
	// an unknown group is reported by the request below
	if i := slices.IndexFunc(all.Items, func(g api.SeatGroup) bool { return g.Group == name }); i >= 0 {
		g := all.Items[i]
		if err := c.confirm("members of %s will get no more seats, and %s will lose theirs (%d in use, until their sessions end). Continue", g.Group, plural(g.Users, "user"), g.InUse); err != nil {
			return err
		}
	}
	g, err := invokeWith(c, c.api.RemoveSeatGroup, group)
	if err != nil {
		return withNextStep(err, api.CodeNotFound, "usher license groups lists the groups")
	}
	return c.printResult(g, func(o *printer) {
		o.line("members of %s get no more seats; %s released: usher license quarantine shows those that are not free yet", g.Group, plural(g.Users, "seat"))
	})
}

func (c *call) seatGroups() error {
	return printList(c, c.api.SeatGroups, []string{"GROUP", "SEATS", "IN USE", "ASSIGNED", "BY"}, func(g api.SeatGroup) []string {
		return []string{g.Group, strconv.Itoa(g.Users), strconv.Itoa(g.InUse), c.relativeTime(g.At), g.By}
	})
}

func (c *call) seatAssign() error {
	switch group, err := c.groupArg(); {
	case err != nil:
		return err
	case group != "":
		return c.seatAssignGroup(group)
	case c.arg(0) == "":
		return usage("usher license assign USER, or --group GROUP", "specify who gets the seat")
	}
	s, err := callAPI(c, func(ctx context.Context) (api.Seat, error) {
		return c.api.AssignSeat(ctx, api.SeatSpec{User: c.arg(0), Document: c.cli.String("document")})
	})
	if err != nil {
		return err
	}
	return c.printResult(s, func(o *printer) { o.line("%s has a %s", s.User, seatName(s)) })
}

func seatName(s api.Seat) string {
	if s.Document != "" {
		return s.Kind + " seat for " + s.Document
	}
	return s.Kind + " seat"
}

func (c *call) seatRelease() error {
	if group, err := c.groupArg(); err != nil || group != "" {
		if err != nil {
			return err
		}
		return c.seatReleaseGroup(group)
	}
	user, document := c.arg(0), c.cli.String("document")
	if c.cli.Bool("deleted") {
		if user != "" || document == "" {
			return usage("write usher license release --document DOCUMENT --deleted", "--deleted releases all seats for one document, so it needs --document and no USER")
		}
		_, err := callAPI(c, func(ctx context.Context) (struct{}, error) { return struct{}{}, c.api.FreeDocument(ctx, document) })
		if err != nil {
			return err
		}
		return c.printResult(struct{}{}, func(o *printer) { o.line("the seats for %s are free", document) })
	}
	if user == "" {
		return usage("usher license seats shows who has seats", "specify the USER whose seat to release, or use --document with --deleted")
	}
	s, err := callAPI(c, func(ctx context.Context) (api.Seat, error) { return c.api.ReleaseSeat(ctx, user, document) })
	if err != nil {
		return withNextStep(err, api.Code(fsm.CodeState), "usher license quarantine shows when the seat becomes free")
	}
	return c.printResult(s, func(o *printer) {
		switch {
		case s.State == api.SeatReleased:
			o.line("the %s of %s is released, but still used by %s; its quarantine begins when the last session ends", seatName(s), s.User, plural(s.Sessions, "session"))
		case s.Free.After(c.now()):
			o.line("the %s of %s is released; it becomes free %s", seatName(s), s.User, c.relativeTime(s.Free))
		default:
			o.line("the %s of %s is free", seatName(s), s.User)
		}
	})
}
