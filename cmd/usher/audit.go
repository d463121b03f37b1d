package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/api"
)

func (p *program) auditCommand() *cli.Command {
	return &cli.Command{
		Name: "audit", Usage: "show, export and verify the audit log",
		Subcommands: []*cli.Command{
			{
				Name: "list", Usage: "show the changes that people and programs requested",
				Flags:  append(p.auditFilters(), boolFlag("follow", "keep printing new changes, newest last"), limitFlag()),
				Action: p.action(exactly(0), (*call).auditList),
			},
			{
				Name: "export", Usage: "export the whole audit log, one JSON object per line, oldest first",
				Description: "The export includes older entries that exist only in the files of the responding node. If FILE " +
					"contains an earlier export, only newer entries are appended.\n" +
					"  usher audit export --to audit.jsonl --follow",
				Flags: append(p.auditFilters(),
					withDefault(stringFlag("to", "FILE", "file to append to; - is standard output"), "-"),
					boolFlag("syslog", "send the entries to this machine's syslog instead (RFC 5424, facility authpriv)"),
					boolFlag("follow", "keep exporting new entries, and retry while the agent is down"),
					&cli.Uint64Flag{Name: "after", Usage: "`REVISION` export only the entries after this revision"}),
				Action: p.action(exactly(0), (*call).auditExport),
			},
			{
				Name: "access", Usage: "show who signed in, opened documents or was denied access",
				Description: "For example, to export the last 30 days to a spreadsheet:\n" +
					"  usher audit access --document 'Finance*' --since 30d --output csv >finance.csv\n" +
					fmt.Sprintf("Without --limit, a table shows the latest %d entries, and JSON and CSV contain all of them. The "+
						"exit code is %d if a node that holds entries does not respond.", accessRows, exitIncomplete),
				Flags: []cli.Flag{
					stringFlag("user", "NAME", "only this user"), stringFlag("document", "DOCUMENT", "only this document; a trailing * matches all names with that prefix"),
					stringFlag("kind", "KIND", "only this kind of event: opened, signed-in, refused or lost"),
					p.timeFlag("since", "only events since this time (such as 2030-01-02T03:04:05Z) or this long ago (such as 2h or 30d)"), p.timeFlag("until", "only events before this time, in the same format as --since"),
					intFlag("limit", "show at most N events, newest first"),
				},
				Action: p.action(exactly(0), (*call).auditAccess),
			},
			{
				Name: "verify", Usage: "compare the nodes' copies of the audit log",
				Description: fmt.Sprintf("The exit code is %d if the copies differ, and %d if the available copies match but some nodes did not respond.", exitFailed, exitIncomplete),
				Action:      p.action(exactly(0), (*call).auditVerify),
			},
		},
	}
}

func (p *program) auditFilters() []cli.Flag {
	return []cli.Flag{
		p.timeFlag("since", "only entries after this time (such as 2030-01-02T03:04:05Z) or this long ago (such as 2h)"),
		stringFlag("actor", "WHO", "only changes by this actor, such as token:ID, user:PROVIDER/NAME or local:USER"),
		stringFlag("object", "NAME", "only changes to this setting, node, task, rule or token"), stringFlag("action", "ACTION", "only this action, such as setting.set"),
	}
}

// timeFlag returns a flag that accepts a timestamp or an age such as 2h.
func (p *program) timeFlag(name, help string) cli.Flag {
	f := stringFlag(name, "TIME", help)
	f.Action = func(_ *cli.Context, v string) error {
		if _, err := api.ParseSince(v, p.now()); err != nil {
			return usage("use a time such as 2030-01-02T03:04:05Z, or an age such as 2h", "--%s: %w", name, err)
		}
		return nil
	}
	return f
}

func (c *call) auditFilter() api.AuditFilter {
	return api.AuditFilter{Since: c.cli.String("since"), Actor: c.cli.String("actor"), Target: c.cli.String("object"), Action: c.cli.String("action")}
}

func (c *call) auditList() error {
	l, err := newestItems(c, c.cli.Int("limit"), withFilter(c.api.Audit, c.auditFilter()))
	if err != nil {
		return err
	}
	if c.cli.Bool("follow") {
		return c.auditFollow(l)
	}
	return c.printState(l, l.Meta, func(o *printer) {
		var rows [][]string
		for _, a := range l.Items {
			rows = append(rows, auditCells(a))
		}
		o.table([]string{"AT", "WHO", "FROM", "VIA", "ACTION", "OBJECT", "CHANGE", "OUTCOME"}, rows)
	})
}

// auditFollow prints l and then new audit entries as they arrive. An interrupt ends it without an error.
func (c *call) auditFollow(l api.List[api.Audit]) error {
	f := c.auditFilter()
	f.Since = "" // future entries need no time filter
	for _, a := range slices.Backward(l.Items) {
		if err := c.printAudit(a); err != nil {
			return err
		}
	}
	for after := l.Revision; ; {
		end, err := c.api.ExportAudit(c.ctx, f, after, c.printAudit, api.WaitIndex(after, auditWait))
		if errors.Is(err, context.Canceled) {
			return nil
		}
		if err != nil {
			return err
		}
		after = end
	}
}

func (c *call) printAudit(a api.Audit) error {
	if c.cli.String("output") == formatJSON {
		return c.emitJSONLine(a)
	}
	return c.printResult(a, func(o *printer) {
		cells := auditCells(a)
		for i := range cells {
			if cells[i] == "" {
				cells[i] = "-"
			}
		}
		o.line("%s", strings.Join(cells, "  "))
	})
}

func auditCells(a api.Audit) []string {
	object := a.Target
	if a.Name != "" {
		object = a.Name
	}
	return []string{formatTime(a.At), a.Actor, a.From, nodeName(a.Via), a.Action, object, changeText(a), outcomeText(a)}
}

// changeText describes the changes in an audit entry. If the entry records none, it returns what the command requested.
func changeText(a api.Audit) string {
	if len(a.Changes) == 0 {
		return a.Detail
	}
	var out []string
	for _, ch := range a.Changes {
		text := quoteEmpty(ch.After)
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

func (c *call) auditVerify() error {
	v, err := invoke(c, c.api.VerifyAudit)
	if err != nil {
		return err
	}
	err = c.printState(v, v.Meta, func(o *printer) {
		var rows [][]string
		for _, s := range v.Copies {
			row := []string{nodeName(s.Node), s.Result, "", "", "", s.Error}
			if s.Error == "" {
				row[2], row[3], row[4] = fmt.Sprint(s.Rows), fmt.Sprintf("%d to %d", s.First, s.Last), s.SHA256[:min(16, len(s.SHA256))]
			}
			rows = append(rows, row)
		}
		o.table([]string{"SERVER", "COPY", "ROWS", "REVISIONS", "SHA-256", "ERROR"}, rows)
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
			different = append(different, nodeName(s.Node))
		case api.AuditMissing:
			missing = append(missing, nodeName(s.Node))
		}
	}
	switch v.Result {
	case api.AuditDifferent:
		where, after := "", uint64(0)
		if v.Differ > 0 {
			where, after = fmt.Sprintf(" from revision %d on", v.Differ), v.Differ-1
		}
		return failed(fmt.Sprintf("export the entries from these nodes and from another one, and compare them: usher audit export --after %d --address ADDRESS", after),
			"the audit log differs on %s%s", strings.Join(different, ", "), where)
	case api.AuditIncomplete:
		return newFailure(exitIncomplete, fmt.Errorf("incomplete: could not get the audit log from %s", strings.Join(missing, ", ")), "try again when these nodes are reachable; see usher node list")
	}
	return nil
}
