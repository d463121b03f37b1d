package licenses

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/auth/grant"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
	"github.com/ushercluster/usher/fsm"
)

// seatCommands returns the subcommands that manage license seats.
func seatCommands(p *command.Program) []*cli.Command {
	filters := func() []cli.Flag {
		return []cli.Flag{
			command.StringFlag("user", "NAME", "filter by user"),
			command.StringFlag("kind", "KIND", "filter by kind of seat: named, document, session or usage"),
			command.StringFlag("node", "NODE", "only seats with sessions on this node"),
			command.AppFlag("only seats for this app"),
			command.StringFlag("document", "DOCUMENT", "only seats for this document"),
		}
	}
	return []*cli.Command{
		{
			Name: "seats", Usage: "list the seats in use",
			Description: "For example, to export to a spreadsheet:\n  usher license seats --kind named --output csv >seats.csv\n" +
				"In CSV, text that a spreadsheet would run as a formula is prefixed with '. If any name is not ASCII, the file " +
				"begins with a byte order mark, which Excel needs.",
			Flags: filters(), Action: p.Action(command.Exactly(0), seatList),
		},
		{
			Name: "quarantine", Usage: "list released seats that are not free yet, and when they will be",
			Flags: filters(), Action: p.Action(command.Exactly(0), seatQuarantine),
		},
		{
			Name: "assign", Usage: "assign a named seat or a document seat to a user, or named seats to a group", ArgsUsage: "[USER]",
			Description: "For example:\n  usher license assign 'CORP\\ada' --document sales\n  usher license assign --group finance",
			Flags: []cli.Flag{
				command.AppFlag("assign a seat for this app only"),
				command.StringFlag("document", "DOCUMENT", "assign a seat for this document only"), command.StringFlag("group", "GROUP",
					"give each member of this group a named seat at sign-in, until they leave the group"),
				command.StringFlag("file", "FILE", "assign seats to all users in this file, one on each line, or to none; - is standard input"),
			},
			Action: p.Action(command.Between(0, 1), seatAssign),
		},
		{
			Name: "groups", Usage: "list the groups whose members get named seats",
			Action: p.Action(command.Exactly(0), seatGroups),
		},
		{
			Name: "release", Usage: "release a user's seat, or all seats for a deleted document", ArgsUsage: "[USER]",
			Description: "Open sessions continue. The seat becomes free after a quarantine period: see usher license quarantine. " +
				"Seats for a deleted document become free immediately:\n  usher license release --document sales --deleted\n" +
				"With --group, the group's members stop getting seats and lose those that they got through the group. This " +
				"asks for confirmation.",
			Flags: []cli.Flag{
				command.AppFlag("release the user's seat for this app instead of the named seat"),
				command.StringFlag("document", "DOCUMENT", "release the user's seat for this document instead of the named seat"),
				command.BoolFlag("deleted", "the document was deleted: free all its seats immediately"),
				command.StringFlag("group", "GROUP", "stop assigning seats to this group, and release the seats assigned through it"),
				command.YesFlag(),
			},
			Action: p.Action(command.Between(0, 1), seatRelease),
		},
	}
}

func seatList(c *command.Call) error { return listSeats(c, false) }

func seatQuarantine(c *command.Call) error { return listSeats(c, true) }

func listSeats(c *command.Call, returning bool) error {
	f := api.SeatFilter{
		User: c.CLI.String("user"), Kind: c.CLI.String("kind"), Node: c.CLI.String("node"), Document: c.CLI.String("document"),
		Returning: returning,
	}
	l, err := c.ListAll(command.WithFilter(c.API.Seats, f))
	if err != nil {
		return err
	}
	if c.CLI.String("output") == command.FormatCSV {
		return seatCSV(c, l.Items)
	}
	return c.PrintState(l, l.Meta, func(o *output.Printer) {
		var rows [][]string
		byGroup := slices.ContainsFunc(l.Items, func(s api.Seat) bool { return strings.HasPrefix(s.By, "group:") })
		for _, s := range l.Items {
			rows = append(rows, []string{
				s.Kind, s.User, s.Document, s.Machine, strings.ReplaceAll(s.State, "_", " "), strconv.Itoa(s.Sessions),
				output.NodeNames(s.Nodes, " "), c.RelativeTime(s.Since), freeText(c, s),
			})
			if group, ok := strings.CutPrefix(s.By, "group:"); byGroup && ok {
				rows[len(rows)-1] = append(rows[len(rows)-1], group)
			}
		}
		head := []string{"KIND", "USER", "DOCUMENT", "MACHINE", "STATE", "SESSIONS", "ON", "SINCE", "FREE"}
		if byGroup {
			head = append(head, "BY GROUP")
		}
		o.Table(head, rows)
	})
}

// freeText says when a seat becomes free; "" if that is not known yet.
func freeText(c *command.Call, s api.Seat) string {
	if s.State == api.SeatReleased {
		return "after the last session"
	}
	return c.RelativeTime(s.Free)
}

// seatCSV prints seats for a spreadsheet, with full timestamps.
func seatCSV(c *command.Call, seats []api.Seat) error {
	rows := [][]string{{"kind", "user", "document", "machine", "state", "sessions", "nodes", "by", "since", "free"}}
	stamp := func(t time.Time) string {
		if t.IsZero() {
			return ""
		}
		return t.UTC().Format(time.RFC3339)
	}
	for _, s := range seats {
		rows = append(rows, []string{
			s.Kind, s.User, s.Document, s.Machine, s.State, strconv.Itoa(s.Sessions), output.NodeNames(s.Nodes, " "), s.By, stamp(s.Since),
			stamp(s.Free),
		})
	}
	return output.WriteSpreadsheet(c.Stdout, rows)
}

// groupArg returns the value of --group, or "" if it is not set. It rejects --group together with a user or a document.
func groupArg(c *command.Call) (string, error) {
	// A script's unset variable must not turn a change of document seats into one of named seats.
	if c.CLI.IsSet("document") && strings.TrimSpace(c.CLI.String("document")) == "" {
		return "", command.Usage("name the document, or omit the flag for a named seat", "--document is empty")
	}

	group := c.CLI.String("group")
	if c.CLI.IsSet("group") &&
		(strings.TrimSpace(group) == "" || c.Arg(0) != "" || c.CLI.String("document") != "" || c.CLI.Bool("deleted")) {
		return "", command.Usage("--group applies to the named seats of all members of a group", "specify either a user or --group")
	}
	return group, nil
}

func seatAssignGroup(c *command.Call, group string) error {
	g, err := c.InvokeWith(c.API.PutSeatGroup, group)
	if err != nil {
		return err
	}
	return c.Print(g, func(o *output.Printer) {
		o.Line("members of %s now get a named seat when they sign in, as long as seats are free", g.Group)
		o.Warnings(g.Warnings)
	})
}

func seatReleaseGroup(c *command.Call, group string) error {
	all, err := c.ListAll(c.API.SeatGroups)
	if err != nil {
		return err
	}
	name := grant.Group(group)
	// If the group is unknown, continue anyway: the request below reports that.
	if i := slices.IndexFunc(all.Items, func(g api.SeatGroup) bool { return g.Group == name }); i >= 0 {
		g := all.Items[i]
		if err := c.Confirm("members of %s will get no more seats, and %s will lose theirs (%d in use, until their "+
			"sessions end). Continue", g.Group, output.Plural(g.Users, "user"), g.InUse); err != nil {
			return err
		}
	}
	g, err := c.InvokeWith(c.API.RemoveSeatGroup, group)
	if err != nil {
		return command.WithNextStep(err, api.CodeNotFound, "usher license groups lists the groups")
	}
	return c.Print(g, func(o *output.Printer) {
		o.Line("members of %s get no more seats; %s released: usher license quarantine shows those that are not free yet", g.Group,
			output.Plural(g.Users, "seat"))
	})
}

func seatGroups(c *command.Call) error {
	return c.PrintList(c.API.SeatGroups, []string{"GROUP", "SEATS", "IN USE", "ASSIGNED", "BY"}, func(g api.SeatGroup) []string {
		return []string{g.Group, strconv.Itoa(g.Users), strconv.Itoa(g.InUse), c.RelativeTime(g.At), g.By}
	})
}

func seatAssign(c *command.Call) error {
	switch group, err := groupArg(c); {
	case err != nil:
		return err
	case c.CLI.IsSet("file") && (group != "" || c.Arg(0) != ""):
		return command.Usage("omit USER and --group", "--file names all users who get a seat")
	case c.CLI.IsSet("file"):
		return seatAssignList(c, c.CLI.String("file"))
	case group != "":
		return seatAssignGroup(c, group)
	case c.Arg(0) == "":
		return command.Usage("usher license assign USER, --file FILE or --group GROUP", "specify who gets the seat")
	}
	s, err := c.Request(func(ctx context.Context) (api.Seat, error) {
		return c.API.AssignSeat(ctx, api.SeatSpec{User: c.Arg(0), Document: c.CLI.String("document")})
	})
	if err != nil {
		return err
	}
	return c.Print(s, func(o *output.Printer) { o.Line("%s has a %s", s.User, seatName(s)) })
}

func seatName(s api.Seat) string {
	if s.Document != "" {
		return s.Kind + " seat for " + s.Document
	}
	return s.Kind + " seat"
}

func seatRelease(c *command.Call) error {
	if group, err := groupArg(c); err != nil || group != "" {
		if err != nil {
			return err
		}
		return seatReleaseGroup(c, group)
	}
	user, document := c.Arg(0), c.CLI.String("document")
	if c.CLI.Bool("deleted") {
		if user != "" || document == "" {
			return command.Usage("write usher license release --document DOCUMENT --deleted",
				"--deleted releases all seats for one document, so it needs --document and no USER")
		}
		err := c.Do(func(ctx context.Context) error { return c.API.FreeDocument(ctx, document) })
		if err != nil {
			return err
		}
		return c.Print(struct{}{}, func(o *output.Printer) { o.Line("the seats for %s are free", document) })
	}
	if user == "" {
		return command.Usage("usher license seats shows who has seats",
			"specify the USER whose seat to release, or use --document with --deleted")
	}
	s, err := c.Request(func(ctx context.Context) (api.Seat, error) { return c.API.ReleaseSeat(ctx, user, document) })
	if err != nil {
		return command.WithNextStep(err, api.Code(fsm.CodeState), "usher license quarantine shows when the seat becomes free")
	}
	return c.Print(s, func(o *output.Printer) {
		switch {
		case s.State == api.SeatReleased:
			o.Line("the %s of %s is released, but still used by %s; its quarantine begins when the last session ends", seatName(s),
				s.User, output.Plural(s.Sessions, "session"))
		case s.Free.After(c.Now()):
			o.Line("the %s of %s is released; it becomes free %s", seatName(s), s.User, c.RelativeTime(s.Free))
		default:
			o.Line("the %s of %s is free", seatName(s), s.User)
		}
	})
}

func turnedAway(c *command.Call) error {
	l, err := c.Invoke(c.API.TurnedAway)
	if err != nil {
		return err
	}
	return c.Print(l, func(o *output.Printer) {
		var rows [][]string
		for _, t := range l.Items {
			rows = append(rows, []string{
				t.User, t.Document, output.NodeName(t.Node), fmt.Sprint(t.Count), c.RelativeTime(t.Last), t.Reason,
			})
		}
		o.Table([]string{"USER", "DOCUMENT", "DOOR", "TIMES", "LAST", "REASON"}, rows)
		o.Missing(l.Missing)
	})
}

func seatDays(c *command.Call) error {
	l, err := c.Invoke(c.API.SeatDays)
	if err != nil {
		return err
	}
	return c.Print(l, func(o *output.Printer) {
		var rows [][]string
		for _, d := range l.Items {
			rows = append(rows, []string{d.Day, d.Kind, fmt.Sprint(d.Taken)})
		}
		o.Table([]string{"DAY", "SEAT", "TAKEN"}, rows)
	})
}
