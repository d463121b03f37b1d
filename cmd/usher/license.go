package main

import (
	"context"
	"fmt"
	"io"
	"os"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/license"
	"github.com/ushercluster/usher/agent/node/pki"
)

// licenseCommands returns the subcommands that manage the license itself, as opposed to its seats.
func (p *program) licenseCommands() []*cli.Command {
	return []*cli.Command{
		{
			Name: "apply", Usage: "apply a license file on every node", ArgsUsage: "FILE",
			Description: "Shows what the license changes. If you would lose something, such as an active node, the command asks for " +
				"confirmation. Applying the same license again changes nothing. For example:\n" +
				"  usher license apply site.lef --serial '1600 0123' --control-file control.txt\n" +
				"The serial number and the control number are stored but not checked, and the control number is encrypted. If " +
				"FILE is -, the license is read from standard input. See docs/licensing.md for the format.",
			Flags:  append(licenseFileFlags(), yesFlag()),
			Action: p.action(exactly(1), (*call).licenseApply),
		},
		{
			Name: "check", Usage: "show what a license file would change, without applying it", ArgsUsage: "FILE",
			Description: "Anything that you would lose is marked LOST. The exit code is 1 only if the file would be rejected.",
			Flags:       licenseFileFlags(),
			Action:      p.action(exactly(1), (*call).licenseCheck),
		},
		{Name: "show", Usage: "show the license and how much of it is in use", Action: p.action(exactly(0), (*call).licenseShow)},
		{
			Name: "history", Usage: "show the licenses that were applied",
			Flags: []cli.Flag{limitFlag()}, Action: p.action(exactly(0), (*call).licenseHistory),
		},
		{
			Name: "turned-away", Usage: "list the users who were denied a session in the last day, and why",
			Action: p.action(exactly(0), (*call).turnedAway),
		},
		{
			Name: "days", Usage: "show how many of the seats now held were taken on each day",
			Action: p.action(exactly(0), (*call).seatDays),
		},
		{
			Name: "export", Usage: "print the license file as it was applied",
			Description: "For example:\n  usher license export >site.lef\n" +
				"--output json also includes the serial number and, if you have the role license, the control number.",
			Action: p.action(exactly(0), (*call).licenseExport),
		},
		{
			Name: "remove", Usage: "remove the license",
			Description: "Without a license there are no limits. However, if license.required is set, no sessions can be opened.",
			Flags:       []cli.Flag{yesFlag()}, Action: p.action(exactly(0), (*call).licenseRemove),
		},
	}
}

// licenseFileFlags returns the flags for a license's serial number and control number.
func licenseFileFlags() []cli.Flag {
	return []cli.Flag{
		stringFlag("serial", "TEXT", "the license's serial number"),
		stringFlag("control", "TEXT", "the license's control number; other users can see it in the process list"),
		stringFlag("control-file", "FILE", "read the control number from this file"),
	}
}

// licenseSpec reads the license from the command line and its files.
func (c *call) licenseSpec() (api.LicenseSpec, error) {
	s := api.LicenseSpec{Serial: c.cli.String("serial"), Control: c.cli.String("control")}
	if file := c.cli.String("control-file"); file != "" {
		if s.Control != "" || file == "-" && c.arg(0) == "-" {
			return s, usage("omit one of them", "--control-file cannot be combined with --control, or share standard input with FILE")
		}
		var err error
		if s.Control, err = pki.ReadSecret(file, "", c.stdinReader(c.ctx)); err != nil {
			return s, failed("specify the file that contains the control number", "control number: %w", err)
		}
	}
	b, err := c.readLicense(c.ctx, c.arg(0))
	if err != nil {
		return s, err
	}
	// JSON encoding would alter invalid UTF-8, so report it here
	if s.Text, err = license.Text(b); err == nil && !utf8.ValidString(s.Text) {
		_, err = license.Parse(b)
	}
	if err != nil {
		return s, failed("save the file as plain text in UTF-8, or request a new copy", "%s cannot be read, and nothing was changed:\n%w", c.arg(0), err)
	}
	return s, nil
}

func (c *call) licenseCheck() error {
	s, err := c.licenseSpec()
	if err != nil {
		return err
	}
	a, err := invokeWith(c, c.api.CheckLicense, s)
	if err != nil {
		return err
	}
	return c.printResult(a, func(o *printer) {
		o.licenseChange(a, "WOULD BE")
		o.losses(a.Losses)
		o.notes(a.License.Notes)
	})
}

func (c *call) licenseApply() error {
	s, err := c.licenseSpec()
	if err != nil {
		return err
	}
	check, err := invokeWith(c, c.api.CheckLicense, s)
	if err != nil {
		return err
	}
	a := check
	if !check.Same {
		if err := c.confirmLosses(check.Losses); err != nil {
			return err
		}
		based := api.IfAbsent()
		if check.Etag != "" {
			based = api.IfMatch(check.Etag)
		}
		a, err = invokeWith(c, c.api.ApplyLicense, s, based)
		if err != nil {
			return err
		}
	}
	return c.printResult(a, func(o *printer) {
		o.licenseChange(a, "IS")
		o.notes(a.License.Notes)
		if !a.Same {
			o.line("the license is applied")
		}
	})
}

// confirmLosses lists what a new license would take away, if anything, and asks for confirmation.
func (c *call) confirmLosses(losses []string) error {
	if len(losses) == 0 {
		return nil
	}
	o := &printer{}
	o.losses(losses)
	fmt.Fprint(c.stderr, o.String())
	return c.confirm("apply the license anyway")
}

// licenseChange shows the differences between the current license and another.
func (o *printer) licenseChange(a api.LicenseChange, is string) {
	if a.Same {
		o.line("this license has already been applied: nothing changes")
		return
	}
	var rows [][]string
	for _, ch := range a.Changes {
		rows = append(rows, []string{ch.Field, ch.Before, ch.After})
	}
	if len(rows) == 0 {
		o.line("the file differs, but its terms are the same")
		return
	}
	o.table([]string{"WHAT", "WAS", is}, rows)
}

func (o *printer) losses(losses []string) {
	for _, l := range losses {
		o.line("LOST: %s", l)
	}
}

func (o *printer) notes(notes []string) {
	for _, n := range notes {
		o.line("note: %s", n)
	}
}

func (c *call) licenseRemove() error {
	l, err := invoke(c, c.api.License)
	if err != nil {
		return err
	}
	if l.Standing == noLicense {
		return failed("", "there is no license")
	}
	if err := c.confirm("remove the license%s, applied %s by %s", serial(l.Serial), c.relativeTime(l.At), l.By); err != nil {
		return err
	}
	l, err = invoke(c, c.api.RemoveLicense, api.IfMatch(l.Etag))
	if err != nil {
		return err
	}
	return c.printResult(l, func(o *printer) {
		o.line("the license is removed")
		o.notes(l.Notes)
	})
}

func serial(s string) string {
	if s == "" {
		return ""
	}
	return " " + s
}

func (c *call) licenseExport() error {
	f, err := invoke(c, c.api.LicenseFile)
	if err != nil {
		return err
	}
	return c.printResult(f, func(o *printer) { o.WriteString(f.Text) }) // printed verbatim, so that it can be saved to a file
}

func (p *program) licenseCommand() *cli.Command {
	return &cli.Command{
		Name: "license", Usage: "apply licenses, assign and release seats, sign license files",
		Subcommands: append(append(p.licenseCommands(), p.seatCommands()...), p.licenseKeygenCommand(), p.licenseSignCommand()),
	}
}

// readLicense reads a license file, or standard input if path is "-". It stops one byte past the size limit, so that the parser can
// detect an oversized file.
func (p *program) readLicense(ctx context.Context, path string) ([]byte, error) {
	in := p.stdinReader(ctx)
	if path != "-" {
		f, err := os.Open(path)
		if err != nil {
			return nil, failed("specify a readable license file", "read license: %w", err)
		}
		defer f.Close()
		in = f
	}
	b, err := io.ReadAll(io.LimitReader(in, license.MaxBytes+1))
	if err != nil {
		return nil, fmt.Errorf("read license: %w", err)
	}
	return b, nil
}

func (c *call) licenseShow() error {
	l, err := invoke(c, c.api.License)
	if err != nil {
		return err
	}
	now := ""
	if l.Standing == noLicense && c.cli.String("output") == formatTable {
		if now, err = c.currentUse(); err != nil {
			return err
		}
	}
	return c.printState(l, l.Meta, func(o *printer) {
		if l.Standing == noLicense {
			if !l.Limited {
				o.line("there is no license, so no limits apply")
			}
			o.line("%s", now)
		} else {
			c.licenseFacts(o, l)
		}
		o.notes(l.Notes)
	})
}

// noLicense is the value of api.License.Standing when no license is applied.
const noLicense = "none"

// currentUse counts sessions and users, to help choose a license.
func (c *call) currentUse() (string, error) {
	l, err := listAll(c, withFilter(c.api.Sessions, api.SessionFilter{}))
	if err != nil {
		return "", err
	}
	users := map[string]bool{}
	for _, s := range l.Items {
		if s.User != "" {
			users[s.User] = true
		}
	}
	text := fmt.Sprintf("now: %s, %s", plural(len(l.Items), "session"), plural(len(users), "known user"))
	for _, n := range l.Missing {
		text += "; no response from " + nodeName(n)
	}
	return text, nil
}

func (c *call) licenseFacts(o *printer, l api.License) {
	signer := "no one (the file is unsigned)"
	if l.Signer != "" {
		signer = l.Signer
	}
	nodes := fmt.Sprintf("%d active, %d allowed", l.Nodes.Active, l.Nodes.Limit)
	if l.Nodes.Limit == 0 {
		nodes = fmt.Sprintf("%d active, no limit", l.Nodes.Active)
	}
	o.facts("license", strings.ReplaceAll(l.Standing, "_", " "), "begins", formatMinute(l.Begins), "next end", formatMinute(l.Ends), "ends", formatMinute(l.Until),
		"serial", l.Serial, "signed by", signer, "applied", c.relativeTime(l.At)+" by "+l.By, "nodes", nodes)
	o.line("")
	var rows [][]string
	for _, t := range l.Terms {
		rows = append(rows, []string{t.Kind, strconv.Itoa(t.Count), formatMinute(t.From), formatMinute(t.Until), yesNo(t.Valid), t.Attribute})
	}
	o.section([]string{"GRANTS", "NUMBER", "FROM", "UNTIL", "NOW", "ATTRIBUTE"}, rows)
	rows = nil
	for _, s := range l.Seats {
		rows = append(rows, []string{s.Kind, strconv.Itoa(s.Owned), strconv.Itoa(s.Taken), strconv.Itoa(s.Returning), strconv.Itoa(s.Leased), strconv.Itoa(s.Free)})
	}
	o.section([]string{"SEATS", "OWNED", "TAKEN", "OF THEM COMING BACK", "KEPT BY NODES", "FREE"}, rows)
	rows = nil
	for _, n := range l.Nodes.Standby {
		rows = append(rows, []string{nodeName(n.Node), n.Reason})
	}
	o.section([]string{"ON STANDBY", "BECAUSE"}, rows)
	rows = nil
	for _, line := range l.Unknown {
		rows = append(rows, []string{line})
	}
	o.section([]string{"LINES THAT ARE KEPT AND COUNT NOTHING"}, rows)
}

// section prints a table followed by a blank line. It prints nothing if there are no rows.
func (o *printer) section(head []string, rows [][]string) {
	if len(rows) > 0 {
		o.table(head, rows)
		o.line("")
	}
}

// formatMinute formats t in UTC to the minute, or returns "" for the zero time. Times are absolute, like the dates in license
// files.
func formatMinute(t time.Time) string {
	if t.IsZero() {
		return ""
	}
	return t.UTC().Format("2006-01-02 15:04Z")
}

func (c *call) licenseHistory() error {
	l, err := newestItems(c, c.cli.Int("limit"), c.api.LicenseHistory)
	if err != nil {
		return err
	}
	return c.printState(l, l.Meta, func(o *printer) {
		var rows [][]string
		for _, e := range l.Items {
			terms := []string{}
			for _, t := range e.Terms {
				terms = append(terms, fmt.Sprintf("%s %d", t.Kind, t.Count))
			}
			if e.Removed {
				terms = []string{"removed"}
			}
			rows = append(rows, []string{strconv.FormatUint(e.Number, 10), formatMinute(e.At), e.By, e.Serial, strings.Join(terms, ", "), formatMinute(e.Until)})
		}
		o.table([]string{"NUMBER", "APPLIED", "BY", "SERIAL", "GRANTS", "UNTIL"}, rows)
	})
}
