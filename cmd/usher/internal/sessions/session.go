// Package sessions implements the commands for sessions, the documents that they use, and the rules that place them.
package sessions

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
	"github.com/ushercluster/usher/fsm/peer"
)

// Commands returns the commands for sessions and their placement.
func Commands(p *command.Program) []*cli.Command {
	return []*cli.Command{sessionCommand(p), documentCommand(p), catalogueCommand(p), ruleCommand(p), routeCommand(p)}
}

func sessionCommand(p *command.Program) *cli.Command {
	return &cli.Command{
		Name: "session", Usage: "list, show, move and close users' sessions",
		Subcommands: []*cli.Command{
			{
				Name: "list", Usage: "list the sessions",
				Flags: append([]cli.Flag{
					command.StringFlag("node", "NODE", "filter by node"),
					command.StringFlag("engine", "ENGINE", "filter by engine"),
					command.AppFlag("filter by app"),
					command.StringFlag("document", "DOCUMENT", "filter by document"),
					command.StringFlag("user", "USER", "filter by user"),
					command.StringFlag("application", "NAME", "filter by application"),
				}, command.SearchFlags("user, document, node, created, seen or requests", "")...),
				Action: p.Action(command.Exactly(0), sessionList),
			},
			{
				Name: "show", Usage: "show one session", ArgsUsage: "SESSION",
				Description: "SESSION is the session ID that lists, pages and engines show, or at least its first 8 digits.",
				Action:      p.Action(command.Exactly(1), sessionShow),
			},
			{
				Name: "move", Usage: "move a session to another engine", ArgsUsage: "SESSION",
				Description: "SESSION is the session ID, or at least its first 8 digits. The user keeps the session, and reaches the " +
					"new engine with the next request. State in the old engine's memory, such as selections and unsaved work, " +
					"is lost unless session.save_every saves it. Without --to, placement.strategy chooses the engine.",
				Flags: []cli.Flag{
					command.StringFlag("to", "NODE[/ENGINE]", "destination: an engine, or the best engine of a node"), command.YesFlag(),
				},
				Action: p.Action(command.Exactly(1), sessionMove),
			},
			{
				Name: "close", Usage: "end a session", ArgsUsage: "SESSION",
				Description: "SESSION is the session ID, or at least its first 8 digits. The session's data in the engine's memory " +
					"is lost, and the browser gets a new session with its next request.",
				Action: p.Action(command.Exactly(1), sessionClose),
			},
		},
	}
}

func sessionList(c *command.Call) error {
	f := api.SessionFilter{
		Node: c.CLI.String("node"), Engine: c.CLI.String("engine"), Document: c.CLI.String("document"), User: c.CLI.String("user"),
		Application: c.CLI.String("application"),
	}
	l, err := c.ListAll(c.WithSearch(command.WithFilter(c.API.Sessions, f)))
	if err != nil {
		return err
	}
	if err := checkEngine(c, f.Engine, l); err != nil {
		return err
	}
	return c.PrintState(l, l.Meta, func(o *output.Printer) {
		printSessions(o, c.Program, l.Items)
		o.Missing(l.Missing)
	})
}

// checkEngine returns an error if the session list is empty because the named engine does not exist.
func checkEngine(c *command.Call, name string, l api.List[api.Session]) error {
	if name == "" || len(l.Items) > 0 {
		return nil
	}
	engines, err := c.ListAll(c.API.Engines)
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
	return command.Failed(next, "there is no engine named %q", name)
}

func printSessions(o *output.Printer, p *command.Program, all []api.Session) {
	head := []string{"SESSION", "NODE", "ENGINE", "USER", "CLIENT", "DOCUMENTS", "BEGAN", "SEEN", "IN FLIGHT", "WEBSOCKETS"}
	several := slices.ContainsFunc(all, func(s api.Session) bool { return s.Application != "" && s.Application != "default" })
	if several {
		head = slices.Insert(head, 1, "APPLICATION")
	}
	var rows [][]string
	for _, s := range all {
		row := []string{
			s.ID, output.NodeName(s.Node), s.Engine.Name(), s.User, s.Client, strings.Join(s.Documents, " "), p.RelativeTime(s.Created),
			p.RelativeTime(s.LastSeen),
			fmt.Sprint(s.InFlight), fmt.Sprint(s.WebSockets),
		}
		if several {
			row = slices.Insert(row, 1, s.Application)
		}
		rows = append(rows, row)
	}
	o.Table(head, rows)
}

func sessionShow(c *command.Call) error {
	id, err := sessionID(c, c.Arg(0))
	if err != nil {
		return err
	}
	s, err := c.InvokeWith(c.API.Session, id)
	if err != nil {
		return err
	}
	return c.Print(s, func(o *output.Printer) {
		o.Facts(
			"session", s.ID,
			"node", output.NodeName(s.Node),
			"application", s.Application,
			"engine", s.Engine.Name(),
			"user", s.User,
			"client", s.Client,
			"documents", strings.Join(s.Documents, " "),
			"moved", moveText(c, s.Moved),
			"state", saveText(s.State),
			"recovery", restoreText(s.State),
			"door", output.RefName(s.Door, ""),
			"why here", placedText(s.Placed),
			"seat", seatText(c, s.Seat),
			"began", c.RelativeTime(s.Created),
			"seen", c.RelativeTime(s.LastSeen),
			"requests", fmt.Sprint(s.Requests),
			"in flight", fmt.Sprint(s.InFlight),
			"websockets", fmt.Sprint(s.WebSockets),
		)
	})
}

// moveText describes when, from where and why a session moved. It returns "" if the session has not moved.
func moveText(c *command.Call, m *api.Move) string {
	if m == nil {
		return ""
	}
	return fmt.Sprintf("%s, from %s on %s: %s", c.RelativeTime(m.At), m.From.Name(), output.NodeName(m.Node), m.Reason)
}

// saveText says whether a session's state is saved. It returns "" if recovery is off.
func saveText(s *api.SessionState) string {
	if s == nil {
		return ""
	}
	return cmp.Or(map[string]string{
		api.StateSaved: fmt.Sprintf("saved, %s, with a copy on %s",
			output.Plural(s.Bytes, "byte"), cmp.Or(s.Keeper, "no other node")),
		api.StateIncomplete:  "saved without some values, which the app could not encode; its log names them",
		api.StateNone:        "not saved: the engine has reported none",
		api.StateTooLarge:    "not saved: it is larger than 32 KiB",
		api.StateUnsupported: "not saved: the engine does not support session recovery",
		api.StateFailed:      "not saved: the call to the engine fails; the node's or the app's log says why",
	}[s.Save], s.Save)
}

// restoreText says what happened to a session's state when the session moved.
func restoreText(s *api.SessionState) string {
	if s == nil {
		return ""
	}
	return cmp.Or(map[string]string{
		api.StateRestored: "the state was restored",
		api.StatePending:  "waiting for the user's next request",
		api.StateNotFound: "started empty: no state was saved, or the node that kept it was lost too",
		api.StateTooLarge: "started empty: the state was larger than 32 KiB",
		api.StateRefused:  "started empty: the engine refused the state",
		api.StateFailed:   "started empty: the call to the engine failed; the node's log says why",
		api.StateDenied:   "started empty: the state belongs to another user or application, or its user has signed out",
	}[s.Restore], s.Restore)
}

func placedText(p *api.Placed) string {
	if p == nil {
		return ""
	}
	return p.Reason
}

func seatText(c *command.Call, s *api.SessionSeat) string {
	switch {
	case s == nil:
		return ""
	case s.Since.IsZero():
		return s.Kind
	}
	return s.Kind + ", taken " + c.RelativeTime(s.Since)
}

func sessionClose(c *command.Call) error {
	id, err := sessionID(c, c.Arg(0))
	if err != nil {
		return err
	}
	if s, err := c.InvokeWith(c.API.Session, id); err == nil { // Closing the session reports any error too.
		c.AnnounceEndingOf([]api.Session{s}, false)
	}
	err = c.Do(func(ctx context.Context) error { return c.API.CloseSession(ctx, id) })
	if err != nil {
		return err
	}
	return c.Print(map[string]string{"id": id, "state": "closed"}, func(o *output.Printer) { o.Line("session %s is closed", id) })
}

// sessionMove moves a session after asking for confirmation, because its user may lose work.
func sessionMove(c *command.Call) error {
	id, err := sessionID(c, c.Arg(0))
	if err != nil {
		return err
	}
	s, err := c.InvokeWith(c.API.Session, id)
	if err != nil {
		return err
	}
	if c.CLI.Bool("yes") { // Otherwise the question has the number.
		c.AnnounceEndingOf([]api.Session{s}, false)
	}
	whose := "the session"
	if s.User != "" {
		whose += " of " + s.User
	}
	effect := "loses their selections and unsaved work"
	if s.State.Saved() {
		effect = "continues with the saved state"
	}
	if err := c.Confirm("move %s away from %s on %s: this ends %s and %s, and the user %s",
		whose, s.Engine.Name(), output.NodeName(s.Node), output.Plural(s.WebSockets, "open WebSocket"),
		output.Plural(s.InFlight, "request"), effect); err != nil {
		return err
	}
	m, err := c.Request(func(ctx context.Context) (api.MovedSession, error) {
		return c.API.MoveSession(ctx, id, api.SessionMove{To: c.CLI.String("to"), From: s.Engine})
	})
	if err != nil {
		return err
	}
	return c.Print(m, func(o *output.Printer) {
		o.Line("session %s is now on engine %s of node %s", id, m.To.Name(), output.NodeName(m.Node))
	})
}

// Lengths of a session ID, in hex digits. Pages and engines show only the first half.
const (
	sessionDigits    = 32
	minSessionDigits = 8
	maxSessionsShown = 10 // the most IDs that are listed for an ambiguous prefix
)

// sessionID expands a prefix to the full session ID. It fails unless exactly one session matches.
func sessionID(c *command.Call, word string) (string, error) {
	word = strings.ToLower(word)
	if len(word) < minSessionDigits || len(word) > sessionDigits || strings.Trim(word, "0123456789abcdef") != "" {
		return "", command.Usage("usher session list shows the session IDs",
			"%q is not a session ID: specify at least %d of its %d digits (0-9, a-f)", word, minSessionDigits, sessionDigits)
	}
	if len(word) == sessionDigits {
		return word, nil
	}
	l, err := c.ListAll(command.WithFilter(c.API.Sessions, api.SessionFilter{}))
	if err != nil {
		return "", err
	}
	found := idsWithPrefix(l.Items, word)
	if len(found) == 0 { // The list leaves out failed nodes, which may only be frozen.
		nodes, _ := c.ListAll(command.AllowStale(c.API.Nodes))
		for _, n := range nodes.Items {
			if ref := (api.Ref{ID: n.ID, Name: n.Name}); n.Status == peer.StatusFailed && !slices.Contains(l.Missing, ref) {
				l.Missing = append(l.Missing, ref)
			}
		}
	}

	switch {
	case len(found) == 1:
		return found[0], nil
	case len(found) > 1:
		more := ""
		if len(found) > maxSessionsShown {
			found, more = found[:maxSessionsShown], ", ..."
		}
		return "", command.Failed("specify more digits", "several sessions begin with %s: %s%s", word, strings.Join(found, ", "), more)
	case len(l.Missing) > 0:
		return "", command.NewFailure(command.ExitUnreachable,
			fmt.Errorf("no responding node has a session that begins with %s; no response from %s",
				word, output.NodeNames(l.Missing, ", ")),
			"try again when these nodes are reachable")
	}
	return "", command.Failed("usher session list shows the session IDs", "there is no session that begins with %s", word)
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
