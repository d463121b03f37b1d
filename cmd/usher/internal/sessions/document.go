package sessions

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
)

func documentCommand(p *command.Program) *cli.Command {
	return &cli.Command{
		Name: "document", Usage: "list and show documents",
		Subcommands: []*cli.Command{
			{
				Name: "list", Usage: "list the documents that engines offer or that tasks reload",
				Action: p.Action(command.Exactly(0), documentList),
			},
			{
				Name: "show", Usage: "show which engines have loaded a document, and its sessions", ArgsUsage: "DOCUMENT",
				Action: p.Action(command.Exactly(1), documentShow),
			},
			{
				Name: "log", Usage: "show the latest output of a document on all nodes", ArgsUsage: "DOCUMENT",
				Description: "This needs an engine that keeps a log for each document. For a deployed app, use usher app log.",
				Flags:       []cli.Flag{command.WithDefaultInt(command.IntFlag("lines", "number of lines, 1 to 1000"), 100)},
				Action:      p.Action(command.Exactly(1), documentLog),
			},
		},
	}
}

func documentList(c *command.Call) error {
	l, err := c.ListAll(c.API.Documents)
	if err != nil {
		return err
	}
	return c.PrintState(l, l.Meta, func(o *output.Printer) {
		head := []string{"DOCUMENT", "HELD BY ENGINES", "TASKS"}
		if slices.ContainsFunc(l.Items, func(d api.Document) bool { return d.Title != "" }) {
			head = append(head, "PROCESSES", "USERS", "MEMORY", "VERSION")
		}
		var rows [][]string
		var failures []string
		for _, d := range l.Items {
			row := []string{d.Key, fmt.Sprint(len(d.Engines)), strings.Join(d.Tasks, " "), "", "", "", strings.Join(d.Versions, " ")}
			if d.Processes > 0 || d.Bytes > 0 {
				copy(row[3:], []string{fmt.Sprint(d.Processes), fmt.Sprint(d.Users), output.Bytes(uint64(max(d.Bytes, 0)))})
			}
			if rows = append(rows, row[:len(head)]); d.Error != "" {
				failures = append(failures, d.Key+": "+d.Error)
			}
		}
		o.Table(head, rows)
		o.Warnings(failures)
		o.Missing(l.Missing)
	})
}

func documentLog(c *command.Call) error {
	lines := c.CLI.Int("lines")
	if lines < 1 || lines > api.MaxPage {
		return command.Usage("use --lines 1 to 1000", "--lines %d is out of range", lines)
	}
	l, err := c.Request(func(ctx context.Context) (api.List[api.DocumentLine], error) {
		return c.API.DocumentLog(ctx, c.Arg(0), api.Page(lines, ""))
	})
	if err != nil {
		return err
	}
	return c.Print(l, func(o *output.Printer) {
		for _, line := range l.Items {
			text := output.Printable(strings.ReplaceAll(line.Text, "\t", "    "))
			o.Line("%s %s  %s", line.Time.UTC().Format("2006-01-02 15:04:05Z"), output.NodeName(line.Node), text)
		}
		if len(l.Items) == 0 {
			o.Line("%s has no output yet", c.Arg(0))
		}
		o.Missing(l.Missing)
	})
}

func documentShow(c *command.Call) error {
	d, err := c.InvokeWith(c.API.Document, c.Arg(0))
	if err != nil {
		return err
	}
	return c.PrintState(d, d.Meta, func(o *output.Printer) {
		var engines []string
		for _, e := range d.Engines {
			engines = append(engines, string(e))
		}
		o.Facts(
			"document", d.Key,
			"title", d.Title,
			"version", strings.Join(d.Versions, " "),
			"error", d.Error,
			"held by", strings.Join(engines, " "),
			"tasks", strings.Join(d.Tasks, " "),
			"sessions", fmt.Sprint(len(d.Sessions)),
		)
		if len(d.Sessions) > 0 {
			o.Line("")
			printSessions(o, c.Program, d.Sessions)
		}
		o.Missing(d.Missing)
	})
}
