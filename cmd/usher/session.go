package main

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/api"
)

func (p *program) sessionCommand() *cli.Command {
	return &cli.Command{
		Name: "session", Usage: "list, show, move and close users' sessions",
		Subcommands: []*cli.Command{
			{
				Name: "list", Usage: "list the sessions",
				Flags: append([]cli.Flag{
					stringFlag("node", "NODE", "filter by node"),
					stringFlag("engine", "ENGINE", "filter by engine"),
					stringFlag("document", "DOCUMENT", "filter by document"),
					stringFlag("user", "USER", "filter by user"),
				}, searchFlags("user, document, node, created, seen or requests", "")...),
				Action: p.action(exactly(0), (*call).sessionList),
			},
			{
				Name: "show", Usage: "show one session", ArgsUsage: "SESSION",
				Description: "SESSION is the session ID that lists, pages and engines show, or at least its first 8 digits.",
				Action:      p.action(exactly(1), (*call).sessionShow),
			},
			{
				Name: "move", Usage: "move a session to another engine", ArgsUsage: "SESSION",
				Description: "SESSION is the session ID, or at least its first 8 digits. The user keeps the session, and reaches the " +
					"new engine with the next request. State in the old engine's memory, such as selections and unsaved work, " +
					"is lost. Without --to, placement.strategy chooses the engine.",
				Flags:  []cli.Flag{stringFlag("to", "NODE[/ENGINE]", "destination: an engine, or the best engine of a node"), yesFlag()},
				Action: p.action(exactly(1), (*call).sessionMove),
			},
			{
				Name: "close", Usage: "end a session", ArgsUsage: "SESSION",
				Description: "SESSION is the session ID, or at least its first 8 digits. The session's data in the engine's memory " +
					"is lost, and the browser gets a new session with its next request.",
				Action: p.action(exactly(1), (*call).sessionClose),
			},
		},
	}
}

func (c *call) sessionList() error {
	f := api.SessionFilter{Node: c.cli.String("node"), Engine: c.cli.String("engine"), Document: c.cli.String("document"), User: c.cli.String("user")}
	l, err := listAll(c, withSearch(c, withFilter(c.api.Sessions, f)))
	if err != nil {
		return err
	}
	if err := c.checkEngine(f.Engine, l); err != nil {
		return err
	}
	return c.printState(l, l.Meta, func(o *printer) {
		o.sessions(c.program, l.Items)
		o.missing(l.Missing)
	})
}

// checkEngine returns an error if the session list is empty because the named engine does not exist.
func (c *call) checkEngine(name string, l api.List[api.Session]) error {
	if name == "" || len(l.Items) > 0 {
		return nil
	}
	engines, err := listAll(c, c.api.Engines)
	if err != nil {
		return err
	}
	var names []string
	for _, e := range engines.Items {
		if e.Name == name || string(e.ID) == name {
			return nil
		}
		names = append(names, e.Name)
	}
	slices.Sort(names)
	next := "no node has an engine"
	if names = slices.Compact(names); len(names) > 0 {
		next = "use one of: " + strings.Join(names, ", ")
	}
	return failed(next, "there is no engine named %q", name)
}

func (o *printer) sessions(p *program, all []api.Session) {
	head := []string{"SESSION", "NODE", "ENGINE", "USER", "CLIENT", "DOCUMENTS", "BEGAN", "SEEN", "IN FLIGHT", "WEBSOCKETS"}
	several := slices.ContainsFunc(all, func(s api.Session) bool { return s.Application != "" && s.Application != "default" })
	if several {
		head = slices.Insert(head, 1, "APPLICATION")
	}
	var rows [][]string
	for _, s := range all {
		row := []string{
			s.ID, nodeName(s.Node), s.Engine.Name(), s.User, s.Client, strings.Join(s.Documents, " "), p.relativeTime(s.Created), p.relativeTime(s.LastSeen),
			fmt.Sprint(s.InFlight), fmt.Sprint(s.WebSockets),
		}
		if several {
			row = slices.Insert(row, 1, s.Application)
		}
		rows = append(rows, row)
	}
	o.table(head, rows)
}

// missing prints the nodes that did not respond, if there are any.
func (o *printer) missing(nodes []api.Ref) {
	if len(nodes) == 0 {
		return
	}
	var names []string
	for _, n := range nodes {
		names = append(names, nodeName(n))
	}
	o.line("\nthe list omits these nodes, which did not respond: %s", strings.Join(names, ", "))
}

func (c *call) sessionShow() error {
	id, err := c.sessionID(c.arg(0))
	if err != nil {
		return err
	}
	s, err := invokeWith(c, c.api.Session, id)
	if err != nil {
		return err
	}
	return c.printResult(s, func(o *printer) {
		o.facts(
			"session", s.ID,
			"node", nodeName(s.Node),
			"application", s.Application,
			"engine", s.Engine.Name(),
			"user", s.User,
			"client", s.Client,
			"documents", strings.Join(s.Documents, " "),
			"moved", c.moveText(s.Moved),
			"door", refName(s.Door, ""),
			"why here", placedText(s.Placed),
			"seat", c.seatText(s.Seat),
			"began", c.relativeTime(s.Created),
			"seen", c.relativeTime(s.LastSeen),
			"requests", fmt.Sprint(s.Requests),
			"in flight", fmt.Sprint(s.InFlight),
			"websockets", fmt.Sprint(s.WebSockets),
		)
	})
}

// moveText describes when, from where and why a session moved. It returns "" if the session has not moved.
func (c *call) moveText(m *api.Move) string {
	if m == nil {
		return ""
	}
	return fmt.Sprintf("%s, from %s on %s: %s", c.relativeTime(m.At), m.From.Name(), nodeName(m.Node), m.Reason)
}

func placedText(p *api.Placed) string {
	if p == nil {
		return ""
	}
	return p.Reason
}

func (c *call) seatText(s *api.SessionSeat) string {
	switch {
	case s == nil:
		return ""
	case s.Since.IsZero():
		return s.Kind
	}
	return s.Kind + ", taken " + c.relativeTime(s.Since)
}

func (c *call) sessionClose() error {
	id, err := c.sessionID(c.arg(0))
	if err != nil {
		return err
	}
	_, err = callAPI(c, func(ctx context.Context) (struct{}, error) { return struct{}{}, c.api.CloseSession(ctx, id) })
	if err != nil {
		return err
	}
	return c.printResult(map[string]string{"id": id, "state": "closed"}, func(o *printer) { o.line("session %s is closed", id) })
}

// sessionMove moves a session after asking for confirmation, because its user may lose work.
func (c *call) sessionMove() error {
	id, err := c.sessionID(c.arg(0))
	if err != nil {
		return err
	}
	s, err := invokeWith(c, c.api.Session, id)
	if err != nil {
		return err
	}
	whose := "the session"
	if s.User != "" {
		whose += " of " + s.User
	}
	if err := c.confirm("move %s away from %s on %s: this ends %s and %s, and the user loses their selections and unsaved work",
		whose, s.Engine.Name(), nodeName(s.Node), plural(s.WebSockets, "open WebSocket"), plural(s.InFlight, "request")); err != nil {
		return err
	}
	m, err := callAPI(c, func(ctx context.Context) (api.MovedSession, error) {
		return c.api.MoveSession(ctx, id, api.SessionMove{To: c.cli.String("to"), From: s.Engine})
	})
	if err != nil {
		return err
	}
	return c.printResult(m, func(o *printer) {
		o.line("session %s is now on engine %s of node %s", id, m.To.Name(), nodeName(m.Node))
	})
}

// Lengths of a session ID, in hex digits. Pages and engines show only the first half.
const (
	sessionDigits    = 32
	minSessionDigits = 8
	maxSessionsShown = 10 // the most IDs that are listed for an ambiguous prefix
)

// sessionID expands a prefix to the full session ID. It fails unless exactly one session matches.
func (c *call) sessionID(word string) (string, error) {
	word = strings.ToLower(word)
	if len(word) < minSessionDigits || len(word) > sessionDigits || strings.Trim(word, "0123456789abcdef") != "" {
		return "", usage("usher session list shows the session IDs", "%q is not a session ID: specify at least %d of its %d digits (0-9, a-f)", word, minSessionDigits, sessionDigits)
	}
	if len(word) == sessionDigits {
		return word, nil
	}
	l, err := listAll(c, withFilter(c.api.Sessions, api.SessionFilter{}))
	if err != nil {
		return "", err
	}
	found := idsWithPrefix(l.Items, word)
	switch {
	case len(found) == 1:
		return found[0], nil
	case len(found) > 1:
		more := ""
		if len(found) > maxSessionsShown {
			found, more = found[:maxSessionsShown], ", ..."
		}
		return "", failed("specify more digits", "several sessions begin with %s: %s%s", word, strings.Join(found, ", "), more)
	case len(l.Missing) > 0:
		var names []string
		for _, n := range l.Missing {
			names = append(names, nodeName(n))
		}
		return "", newFailure(exitUnreachable, fmt.Errorf("no responding node has a session that begins with %s; no response from %s", word, strings.Join(names, ", ")), "try again when these nodes are reachable")
	}
	return "", failed("usher session list shows the session IDs", "there is no session that begins with %s", word)
}

// idsWithPrefix returns the session IDs that have a prefix. It removes duplicates, because two nodes may list a session that has
// just moved.
func idsWithPrefix(all []api.Session, word string) []string {
	var ids []string
	for _, s := range all {
		if strings.HasPrefix(s.ID, word) {
			ids = append(ids, s.ID)
		}
	}
	slices.Sort(ids)
	return slices.Compact(ids)
}
