package main

import (
	"fmt"
	"slices"
	"time"

	"github.com/ushercluster/usher/agent/api"
)

// accessRows is the number of access events in a table if --limit is not set.
const accessRows = 100

func (c *call) auditAccess() error {
	f := api.AccessFilter{
		Since: c.cli.String("since"), Until: c.cli.String("until"), Kind: c.cli.String("kind"), User: c.cli.String("user"), Document: c.cli.String("document"),
	}
	format, limit := c.cli.String("output"), c.cli.Int("limit")
	switch {
	case c.cli.IsSet("limit") && limit < 1:
		return usage("to get all events, omit --limit and use --output json or csv", "--limit %d is too small: the minimum is 1", limit)
	case limit == 0 && format == formatTable:
		limit = accessRows
	}
	l, err := c.accesses(f, limit)
	if err != nil {
		return err
	}
	if format == formatCSV {
		err = c.accessCSV(l.Items)
	} else {
		err = c.printState(l, l.Meta, func(o *printer) {
			var rows [][]string
			for _, a := range l.Items {
				rows = append(rows, []string{formatTime(a.At), a.Kind, a.User, a.Document, a.Client, nodeName(a.Node), a.Reason})
			}
			o.table([]string{"AT", "WHAT", "USER", "DOCUMENT", "FROM", "DOOR", "REASON"}, rows)
			if l.Next != "" {
				o.line("\nThere are more events. Raise --limit, or pass the last time shown to --until.")
			}
		})
	}
	if err == nil && len(l.Missing) > 0 {
		return newFailure(exitIncomplete, fmt.Errorf("incomplete: no response from %s", nodeNames(l.Missing)), "try again when these nodes are reachable; see usher node list")
	}
	return err
}

// accesses fetches up to limit of the newest access events, page by page. A limit of 0 fetches all of them.
func (c *call) accesses(f api.AccessFilter, limit int) (api.List[api.Access], error) {
	out := api.List[api.Access]{Items: []api.Access{}}
	for cursor := ""; ; cursor = out.Next {
		page := api.MaxPage
		if limit > 0 {
			page = min(page, limit-len(out.Items))
		}
		l, err := invokeWith(c, c.api.Accesses, f, api.Page(page, cursor))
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
		if out.Next = l.Next; l.Next == "" || l.Next == cursor || limit > 0 && len(out.Items) >= limit {
			return out, nil
		}
	}
}

// accessCSV prints access events as CSV for a spreadsheet.
func (c *call) accessCSV(all []api.Access) error {
	rows := [][]string{{"at", "what", "user", "document", "application", "client", "node", "session", "reason"}}
	for _, a := range all {
		rows = append(rows, []string{a.At.UTC().Format(time.RFC3339), a.Kind, a.User, a.Document, a.Application, a.Client, nodeName(a.Node), a.Session, a.Reason})
	}
	return writeSpreadsheet(c.stdout, rows)
}
