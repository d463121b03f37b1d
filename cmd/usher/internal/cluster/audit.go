package cluster

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
)

func auditCommand(p *command.Program) *cli.Command {
	return &cli.Command{
		Name: "audit", Usage: "show, export and verify the audit log",
		Subcommands: []*cli.Command{
			{
				Name: "list", Usage: "show the changes that people and programs requested",
				Flags:  append(auditFilters(p), command.BoolFlag("follow", "keep printing new changes, newest last"), command.LimitFlag()),
				Action: p.Action(command.Exactly(0), auditList),
			},
			{
				Name: "export", Usage: "export the whole audit log, one JSON object per line, oldest first",
				Description: "The export includes older entries that exist only in the files of the responding node. If FILE " +
					"contains an earlier export, only newer entries are appended.\n" +
					"  usher audit export --to audit.jsonl --follow",
				Flags: append(auditFilters(p),
					command.WithDefault(command.StringFlag("to", "FILE", "file to append to; - is standard output"), "-"),
					command.BoolFlag("syslog", "send the entries to this machine's syslog instead (RFC 5424, facility authpriv)"),
					command.BoolFlag("follow", "keep exporting new entries, and retry while the agent is down"),
					&cli.Uint64Flag{Name: "after", Usage: "`REVISION` export only the entries after this revision"}),
				Action: p.Action(command.Exactly(0), auditExport),
			},
			{
				Name: "access", Usage: "show who signed in, opened documents, was denied access or was disconnected",
				Description: "For example, to export the last 30 days to a spreadsheet:\n" +
					"  usher audit access --document 'Finance*' --since 30d --output csv >finance.csv\n" +
					fmt.Sprintf("Without --limit, a table shows the latest %d entries, and JSON and CSV contain all of them. The "+
						"exit code is %d if a node that holds entries does not respond.", accessRows, command.ExitIncomplete),
				Flags: []cli.Flag{
					command.StringFlag("user", "NAME", "only this user"),
					command.AppFlag("only this app"),
					command.StringFlag("document", "DOCUMENT", "only this document; a trailing * matches all names with that prefix"),
					command.StringFlag("kind", "KIND", "only this kind of event: opened, signed-in, refused, ended or lost"),
					timeFlag(p, "since",
						"only events since this time (such as 2030-01-02T03:04:05Z) or this long ago (such as 2h or 30d)"),
					timeFlag(p, "until", "only events before this time, in the same format as --since"),
					command.IntFlag("limit", "show at most N events, newest first"),
				},
				Action: p.Action(command.Exactly(0), auditAccess),
			},
			{
				Name: "verify", Usage: "compare the nodes' copies of the audit log",
				Description: fmt.Sprintf("The exit code is %d if the copies differ, and %d if the available copies match but some "+
					"nodes did not respond.", command.ExitFailed, command.ExitIncomplete),
				Action: p.Action(command.Exactly(0), auditVerify),
			},
		},
	}
}

func auditFilters(p *command.Program) []cli.Flag {
	return []cli.Flag{
		timeFlag(p, "since", "only entries after this time (such as 2030-01-02T03:04:05Z) or this long ago (such as 2h)"),
		command.StringFlag("actor", "WHO", "only changes by this actor, such as a token's name, token:ID, user:PROVIDER/NAME or local:USER"),
		command.StringFlag("object", "NAME", "only changes to this setting, node, task, rule or token"),
		command.StringFlag("action", "ACTION", "only this action, such as setting.set"),
	}
}

// timeFlag returns a flag that accepts a timestamp or an age such as 2h.
func timeFlag(p *command.Program, name, help string) cli.Flag {
	f := command.StringFlag(name, "TIME", help)
	f.Action = func(_ *cli.Context, v string) error {
		if _, err := api.ParseSince(v, p.Now()); err != nil {
			return command.Usage("use a time such as 2030-01-02T03:04:05Z, or an age such as 2h", "--%s: %w", name, err)
		}
		return nil
	}
	return f
}

func auditFilter(c *command.Call) api.AuditFilter {
	return api.AuditFilter{
		Since: c.CLI.String("since"), Actor: c.CLI.String("actor"), Target: c.CLI.String("object"), Action: c.CLI.String("action"),
	}
}

func auditList(c *command.Call) error {
	l, err := c.NewestItems(c.CLI.Int("limit"), command.WithFilter(c.API.Audit, auditFilter(c)))
	if err != nil {
		return err
	}
	if c.CLI.Bool("follow") {
		return auditFollow(c, l)
	}
	return c.PrintState(l, l.Meta, func(o *output.Printer) {
		var rows [][]string
		for _, a := range l.Items {
			rows = append(rows, auditCells(a))
		}
		o.Table([]string{"AT", "WHO", "FROM", "VIA", "ACTION", "OBJECT", "CHANGE", "OUTCOME"}, rows)
	})
}

// auditFollow prints l and then new audit entries as they arrive. An interrupt ends it without an error.
func auditFollow(c *command.Call, l api.List[api.Audit]) error {
	f := auditFilter(c)
	f.Since = "" // future entries need no time filter
	for _, a := range slices.Backward(l.Items) {
		if err := printAudit(c, a); err != nil {
			return err
		}
	}
	for after := l.Revision; ; {
		end, err := c.API.ExportAudit(c.Ctx, f, after, func(a api.Audit) error { return printAudit(c, a) }, api.WaitIndex(after, auditWait))
		if errors.Is(err, context.Canceled) {
			return nil
		}
		if err != nil {
			return err
		}
		after = end
	}
}

func printAudit(c *command.Call, a api.Audit) error {
	if c.CLI.String("output") == command.FormatJSON {
		return c.EmitJSONLine(a)
	}
	return c.Print(a, func(o *output.Printer) {
		cells := auditCells(a)
		for i := range cells {
			if cells[i] == "" {
				cells[i] = "-"
			}
		}
		o.Line("%s", strings.Join(cells, "  "))
	})
}

func auditCells(a api.Audit) []string {
	object := a.Target
	if a.Name != "" {
		object = a.Name
	}
	return []string{output.Time(a.At), a.Actor, a.From, output.NodeName(a.Via), a.Action, object, changeText(a), outcomeText(a)}
}

// changeText describes the changes in an audit entry. If the entry records none, it returns what the command requested.
func changeText(a api.Audit) string {
	if len(a.Changes) == 0 {
		return a.Detail
	}
	var out []string
	for _, ch := range a.Changes {
		text := output.QuoteEmpty(ch.After)
		if ch.Before != "" {
			text = ch.Before + " -> " + text
		}
		if ch.Field != "" {
			text = ch.Field + " " + text
		}
		out = append(out, text)
	}
	return strings.Join(out, ", ")
}

func outcomeText(a api.Audit) string {
	if a.Code != "" {
		return a.Code
	}
	return "done"
}

func auditVerify(c *command.Call) error {
	v, err := c.Invoke(c.API.VerifyAudit)
	if err != nil {
		return err
	}
	err = c.PrintState(v, v.Meta, func(o *output.Printer) {
		var rows [][]string
		for _, s := range v.Copies {
			row := []string{output.NodeName(s.Node), s.Result, "", "", "", s.Error}
			if s.Error == "" {
				row[2], row[3], row[4] = fmt.Sprint(s.Rows), fmt.Sprintf("%d to %d", s.First, s.Last), s.SHA256[:min(16, len(s.SHA256))]
			}
			rows = append(rows, row)
		}
		o.Table([]string{"SERVER", "COPY", "ROWS", "REVISIONS", "SHA-256", "ERROR"}, rows)
	})
	if err != nil {
		return err
	}
	return auditVerdict(v)
}

// auditVerdict returns an error unless every node responded with the same audit log.
func auditVerdict(v api.AuditCheck) error {
	var different, missing []string
	for _, s := range v.Copies {
		switch s.Result {
		case api.AuditDifferent:
			different = append(different, output.NodeName(s.Node))
		case api.AuditMissing:
			missing = append(missing, output.NodeName(s.Node))
		}
	}
	switch v.Result {
	case api.AuditDifferent:
		where, after := "", uint64(0)
		if v.Differ > 0 {
			where, after = fmt.Sprintf(" from revision %d on", v.Differ), v.Differ-1
		}
		return command.Failed(fmt.Sprintf("export the entries from these nodes and from another one, and compare them: usher audit "+
			"export --after %d --address ADDRESS", after),
			"the audit log differs on %s%s", strings.Join(different, ", "), where)
	case api.AuditIncomplete:
		return command.NewFailure(command.ExitIncomplete, fmt.Errorf("incomplete: could not get the audit log from %s",
			strings.Join(missing, ", ")), "try again when these nodes are reachable; see usher node list")
	}
	return nil
}

// accessRows is the number of access events in a table if --limit is not set.
const accessRows = 100

func auditAccess(c *command.Call) error {
	f := api.AccessFilter{
		Since: c.CLI.String("since"), Until: c.CLI.String("until"), Kind: c.CLI.String("kind"), User: c.CLI.String("user"),
		Document: c.CLI.String("document"),
	}
	format, limit := c.CLI.String("output"), c.CLI.Int("limit")
	switch {
	case c.CLI.IsSet("limit") && limit < 1:
		return command.Usage("to get all events, omit --limit and use --output json or csv",
			"--limit %d is too small: the minimum is 1", limit)
	case limit == 0 && format == command.FormatTable:
		limit = accessRows
	}
	l, err := accesses(c, f, limit)
	if err != nil {
		return err
	}
	if format == command.FormatCSV {
		err = accessCSV(c, l.Items)
	} else {
		err = c.PrintState(l, l.Meta, func(o *output.Printer) {
			var rows [][]string
			for _, a := range l.Items {
				reason := a.Reason
				if a.Explanation != "" {
					reason += ": " + a.Explanation
				}
				where := a.Document
				if where == "" && a.Kind == api.AccessEnded && a.Application != "" {
					where = "application " + a.Application
				}
				rows = append(rows, []string{output.Time(a.At), a.Kind, a.User, where, a.Client, output.NodeName(a.Node), reason})
			}
			o.Table([]string{"AT", "WHAT", "USER", "DOCUMENT", "FROM", "DOOR", "REASON"}, rows)
			if l.Next != "" {
				o.Line("\nThere are more events. Raise --limit, or pass the last time shown to --until.")
			}
		})
	}
	if err == nil && len(l.Missing) > 0 {
		return command.NewFailure(command.ExitIncomplete, fmt.Errorf("incomplete: no response from %s", output.NodeNames(l.Missing, " ")),
			"try again when these nodes are reachable; see usher node list")
	}
	return err
}

// accesses fetches up to limit of the newest access events, page by page. A limit of 0 fetches all of them.
func accesses(c *command.Call, f api.AccessFilter, limit int) (api.List[api.Access], error) {
	out := api.List[api.Access]{Items: []api.Access{}}
	for cursor := ""; ; cursor = out.Next {
		page := api.MaxPage
		if limit > 0 {
			page = min(page, limit-len(out.Items))
		}
		l, err := c.InvokeWith(c.API.Accesses, f, api.Page(page, cursor))
		if err != nil {
			return out, err
		}
		if cursor == "" {
			out.Meta = l.Meta
		}
		for _, n := range l.Missing {
			if !slices.Contains(out.Missing, n) {
				out.Missing = append(out.Missing, n)
			}
		}
		out.Items = append(out.Items, l.Items...)
		// A cursor that does not advance would repeat the same page forever.
		if out.Next = l.Next; l.Next == "" || l.Next == cursor || limit > 0 && len(out.Items) >= limit {
			return out, nil
		}
	}
}

// accessCSV prints access events as CSV for a spreadsheet.
func accessCSV(c *command.Call, all []api.Access) error {
	rows := [][]string{{"at", "what", "user", "document", "application", "client", "node", "session", "reason"}}
	for _, a := range all {
		rows = append(rows, []string{
			a.At.UTC().Format(time.RFC3339), a.Kind, a.User, a.Document, a.Application, a.Client,
			output.NodeName(a.Node), a.Session, a.Reason,
		})
	}
	return output.WriteSpreadsheet(c.Stdout, rows)
}
