// Package licenses implements usher license, which applies and signs licenses and manages their seats.
package licenses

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
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
)

// licenseCommands returns the subcommands that manage the license itself, as opposed to its seats.
func licenseCommands(p *command.Program) []*cli.Command {
	return []*cli.Command{
		{
			Name: "apply", Usage: "apply a license file on every node", ArgsUsage: "FILE",
			Description: "Shows what the license changes. If you would lose something, such as an active node, the command asks for " +
				"confirmation. Applying the same license again changes nothing. For example:\n" +
				"  usher license apply site.lef --serial '1600 0123' --control-file control.txt\n" +
				"The serial number and the control number are stored but not checked, and the control number is encrypted. If " +
				"FILE is -, the license is read from standard input. See docs/reference/qlik.md#license-files for the format.",
			Flags:  append(licenseFileFlags(), command.YesFlag()),
			Action: p.Action(command.Exactly(1), licenseApply),
		},
		{
			Name: "check", Usage: "show what a license file would change, without applying it", ArgsUsage: "FILE",
			Description: "Anything that you would lose is marked LOST. The exit code is 1 only if the file would be rejected.",
			Flags:       licenseFileFlags(),
			Action:      p.Action(command.Exactly(1), licenseCheck),
		},
		{Name: "show", Usage: "show the license and how much of it is in use", Action: p.Action(command.Exactly(0), licenseShow)},
		{
			Name: "history", Usage: "show the licenses that were applied",
			Flags: []cli.Flag{command.LimitFlag()}, Action: p.Action(command.Exactly(0), licenseHistory),
		},
		{
			Name: "turned-away", Usage: "list the users who were denied a session in the last day, and why",
			Action: p.Action(command.Exactly(0), turnedAway),
		},
		{
			Name: "days", Usage: "show how many of the seats now held were taken on each day",
			Action: p.Action(command.Exactly(0), seatDays),
		},
		{
			Name: "export", Usage: "print the license file as it was applied",
			Description: "For example:\n  usher license export >site.lef\n" +
				"--output json also includes the serial number and, if you have the role license, the control number.",
			Action: p.Action(command.Exactly(0), licenseExport),
		},
		{
			Name: "remove", Usage: "remove the license",
			Description: "Without a license there are no limits. However, if license.required is set, no sessions can be opened.",
			Flags:       []cli.Flag{command.YesFlag()}, Action: p.Action(command.Exactly(0), licenseRemove),
		},
	}
}

// licenseFileFlags returns the flags for a license's serial number and control number.
func licenseFileFlags() []cli.Flag {
	return []cli.Flag{
		command.StringFlag("serial", "TEXT", "the license's serial number"),
		command.StringFlag("control", "TEXT", "the license's control number; other users can see it in the process list"),
		command.StringFlag("control-file", "FILE", "read the control number from this file"),
	}
}

// licenseSpec reads the license from the command line and its files.
func licenseSpec(c *command.Call) (api.LicenseSpec, error) {
	s := api.LicenseSpec{Serial: c.CLI.String("serial"), Control: c.CLI.String("control")}
	if file := c.CLI.String("control-file"); file != "" {
		if s.Control != "" || file == "-" && c.Arg(0) == "-" {
			return s, command.Usage("omit one of them",
				"--control-file cannot be combined with --control, or share standard input with FILE")
		}
		var err error
		if s.Control, err = pki.ReadSecret(file, "", c.StdinReader(c.Ctx)); err != nil {
			return s, command.Failed("specify the file that contains the control number", "control number: %w", err)
		}
	}
	b, err := readLicense(c.Ctx, c.Program, c.Arg(0))
	if err != nil {
		return s, err
	}
	// Sending the text as JSON would alter invalid UTF-8, so the agent could not report it. Parse the file here to get the error.
	if s.Text, err = license.Text(b); err == nil && !utf8.ValidString(s.Text) {
		_, err = license.Parse(b)
	}
	if err != nil {
		return s, command.Failed("save the file as plain text in UTF-8, or request a new copy",
			"%s cannot be read, and nothing was changed:\n%w", c.Arg(0), err)
	}
	return s, nil
}

func licenseCheck(c *command.Call) error {
	s, err := licenseSpec(c)
	if err != nil {
		return err
	}
	a, err := c.InvokeWith(c.API.CheckLicense, s)
	if err != nil {
		return err
	}
	return c.Print(a, func(o *output.Printer) {
		printLicenseChange(o, a, "WOULD BE")
		printLosses(o, a.Losses)
		printUnknown(o, a.License.Unknown)
		printNotes(o, a.License.Notes)
	})
}

func licenseApply(c *command.Call) error {
	s, err := licenseSpec(c)
	if err != nil {
		return err
	}
	check, err := c.InvokeWith(c.API.CheckLicense, s)
	if err != nil {
		return err
	}
	a := check
	if !check.Same {
		if err := confirmLosses(c, check.Losses); err != nil {
			return err
		}
		based := api.IfAbsent()
		if check.Etag != "" {
			based = api.IfMatch(check.Etag)
		}
		a, err = c.InvokeWith(c.API.ApplyLicense, s, based)
		if err != nil {
			return err
		}
	}
	return c.Print(a, func(o *output.Printer) {
		printLicenseChange(o, a, "IS")
		printUnknown(o, a.License.Unknown)
		printNotes(o, a.License.Notes)
		if !a.Same {
			o.Line("the license is applied")
		}
	})
}

// confirmLosses lists what a new license would take away, if anything, and asks for confirmation.
func confirmLosses(c *command.Call, losses []string) error {
	if len(losses) == 0 {
		return nil
	}
	o := &output.Printer{}
	printLosses(o, losses)
	fmt.Fprint(c.Stderr, o.String())
	return c.Confirm("apply the license anyway")
}

// printLicenseChange shows the differences between the current license and another.
func printLicenseChange(o *output.Printer, a api.LicenseChange, is string) {
	if a.Same {
		o.Line("this license has already been applied: nothing changes")
		return
	}
	var rows [][]string
	for _, ch := range a.Changes {
		rows = append(rows, []string{ch.Field, ch.Before, ch.After})
	}
	if len(rows) == 0 {
		o.Line("the file differs, but its terms are the same")
		return
	}
	o.Table([]string{"WHAT", "WAS", is}, rows)
}

func printLosses(o *output.Printer, losses []string) {
	for _, l := range losses {
		o.Line("LOST: %s", l)
	}
}

// printUnknown lists the lines of a license that usher does not recognize, because a misspelled attribute grants nothing.
func printUnknown(o *output.Printer, lines []string) {
	for _, line := range lines {
		o.Line("note: this line is kept, but counts nothing: %s", line)
	}
}

func printNotes(o *output.Printer, notes []string) {
	for _, n := range notes {
		o.Line("note: %s", n)
	}
}

func licenseRemove(c *command.Call) error {
	l, err := c.Invoke(c.API.License)
	if err != nil {
		return err
	}
	if l.Standing == noLicense {
		return command.Failed("", "there is no license")
	}

	_, _ = c.Invoke(c.API.RemoveLicense, api.Preview()) // The removal itself reports any error.
	if err := c.Confirm("remove the license%s, applied %s by %s", serial(l.Serial), c.RelativeTime(l.At), l.By); err != nil {
		return err
	}
	l, err = c.Invoke(c.API.RemoveLicense, api.IfMatch(l.Etag))
	if err != nil {
		return err
	}
	return c.Print(l, func(o *output.Printer) {
		o.Line("the license is removed")
		printNotes(o, l.Notes)
	})
}

func serial(s string) string {
	if s == "" {
		return ""
	}
	return " " + s
}

func licenseExport(c *command.Call) error {
	f, err := c.Invoke(c.API.LicenseFile)
	if err != nil {
		return err
	}
	return c.Print(f, func(o *output.Printer) { o.WriteString(f.Text) }) // printed verbatim, so that it can be saved to a file
}

// Command returns usher license.
func Command(p *command.Program) *cli.Command {
	return &cli.Command{
		Name: "license", Usage: "apply licenses, assign and release seats, sign license files",
		Subcommands: append(append(licenseCommands(p), seatCommands(p)...), licenseKeygenCommand(p), licenseSignCommand(p)),
	}
}

// readLicense reads a license file, or standard input if path is "-". It stops one byte past the size limit, so that the parser can
// detect an oversized file.
func readLicense(ctx context.Context, p *command.Program, path string) ([]byte, error) {
	in := p.StdinReader(ctx)
	if path != "-" {
		f, err := os.Open(path)
		if err != nil {
			return nil, command.Failed("specify a readable license file", "read license: %w", err)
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

func licenseShow(c *command.Call) error {
	l, err := c.Invoke(c.API.License)
	if err != nil {
		return err
	}
	now := ""
	if l.Standing == noLicense && c.CLI.String("output") == command.FormatTable {
		if now, err = currentUse(c); err != nil {
			return err
		}
	}
	return c.PrintState(l, l.Meta, func(o *output.Printer) {
		if l.Standing == noLicense {
			if !l.Limited {
				o.Line("there is no license, so no limits apply")
			}
			o.Line("%s", now)
		} else {
			licenseFacts(c, o, l)
		}
		printNotes(o, l.Notes)
	})
}

// noLicense is the value of api.License.Standing when no license is applied.
const noLicense = "none"

// currentUse counts sessions and users, to help choose a license.
func currentUse(c *command.Call) (string, error) {
	l, err := c.ListAll(command.WithFilter(c.API.Sessions, api.SessionFilter{}))
	if err != nil {
		return "", err
	}
	users := map[string]bool{}
	for _, s := range l.Items {
		if s.User != "" {
			users[s.User] = true
		}
	}
	text := fmt.Sprintf("now: %s, %s", output.Plural(len(l.Items), "session"), output.Plural(len(users), "known user"))
	for _, n := range l.Missing {
		text += "; no response from " + output.NodeName(n)
	}
	return text, nil
}

func licenseFacts(c *command.Call, o *output.Printer, l api.License) {
	signer := "no one (the file is unsigned)"
	if l.Signer != "" {
		signer = l.Signer
	}
	nodes := fmt.Sprintf("%d active, %d allowed", l.Nodes.Active, l.Nodes.Limit)
	if l.Nodes.Limit == 0 {
		nodes = fmt.Sprintf("%d active, no limit", l.Nodes.Active)
	}
	o.Facts("license", strings.ReplaceAll(l.Standing, "_", " "), "begins", formatMinute(l.Begins), "next end", formatMinute(l.Ends),
		"ends", formatMinute(l.Until),
		"serial", l.Serial, "signed by", signer, "applied", c.RelativeTime(l.At)+" by "+l.By, "nodes", nodes)
	o.Line("")
	var rows [][]string
	for _, t := range l.Terms {
		rows = append(rows, []string{
			t.Kind, strconv.Itoa(t.Count), formatMinute(t.From), formatMinute(t.Until), output.YesNo(t.Valid), t.Attribute,
		})
	}
	o.Section([]string{"GRANTS", "NUMBER", "FROM", "UNTIL", "NOW", "ATTRIBUTE"}, rows)
	rows = nil
	for _, s := range l.Seats {
		rows = append(rows, []string{
			s.Kind, strconv.Itoa(s.Owned), strconv.Itoa(s.Taken), strconv.Itoa(s.Returning), strconv.Itoa(s.Leased), strconv.Itoa(s.Free),
		})
	}
	o.Section([]string{"SEATS", "OWNED", "TAKEN", "OF THEM COMING BACK", "KEPT BY NODES", "FREE"}, rows)
	rows = nil
	for _, n := range l.Nodes.Standby {
		rows = append(rows, []string{output.NodeName(n.Node), n.Reason})
	}
	o.Section([]string{"ON STANDBY", "BECAUSE"}, rows)
	rows = nil
	for _, line := range l.Unknown {
		rows = append(rows, []string{line})
	}
	o.Section([]string{"LINES THAT ARE KEPT AND COUNT NOTHING"}, rows)
}

// formatMinute formats t in UTC to the minute, or returns "" for the zero time. Times are absolute, like the dates in license
// files.
func formatMinute(t time.Time) string {
	if t.IsZero() {
		return ""
	}
	return t.UTC().Format("2006-01-02 15:04Z")
}

func licenseHistory(c *command.Call) error {
	l, err := c.NewestItems(c.CLI.Int("limit"), c.API.LicenseHistory)
	if err != nil {
		return err
	}
	return c.PrintState(l, l.Meta, func(o *output.Printer) {
		var rows [][]string
		for _, e := range l.Items {
			terms := []string{}
			for _, t := range e.Terms {
				terms = append(terms, fmt.Sprintf("%s %d", t.Kind, t.Count))
			}
			if e.Removed {
				terms = []string{"removed"}
			}
			rows = append(rows, []string{
				strconv.FormatUint(e.Number, 10), formatMinute(e.At), e.By, e.Serial, strings.Join(terms, ", "), formatMinute(e.Until),
			})
		}
		o.Table([]string{"NUMBER", "APPLIED", "BY", "SERIAL", "GRANTS", "UNTIL"}, rows)
	})
}
