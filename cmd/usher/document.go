package main

import (
	"fmt"
	"strings"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/api"
)

func (p *program) documentCommand() *cli.Command {
	return &cli.Command{
		Name: "document", Usage: "list and show documents",
		Subcommands: []*cli.Command{
			{Name: "list", Usage: "list the documents that engines have loaded or that tasks reload", Action: p.action(exactly(0), (*call).documentList)},
			{Name: "show", Usage: "show which engines have loaded a document, and its sessions", ArgsUsage: "DOCUMENT", Action: p.action(exactly(1), (*call).documentShow)},
		},
	}
}

func (c *call) documentList() error {
	return printList(c, c.api.Documents, []string{"DOCUMENT", "HELD BY ENGINES", "TASKS"}, func(d api.Document) []string {
		return []string{d.Key, fmt.Sprint(len(d.Engines)), strings.Join(d.Tasks, " ")}
	})
}

func (c *call) documentShow() error {
	d, err := invokeWith(c, c.api.Document, c.arg(0))
	if err != nil {
		return err
	}
	return c.printState(d, d.Meta, func(o *printer) {
		var engines []string
		for _, e := range d.Engines {
			engines = append(engines, string(e))
		}
		o.facts(
			"document", d.Key,
			"held by", strings.Join(engines, " "),
			"tasks", strings.Join(d.Tasks, " "),
			"sessions", fmt.Sprint(len(d.Sessions)),
		)
		if len(d.Sessions) > 0 {
			o.line("")
			o.sessions(c.program, d.Sessions)
		}
		o.missing(d.Missing)
	})
}
