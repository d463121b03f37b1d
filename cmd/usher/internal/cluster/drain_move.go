package cluster

import (
	"context"
	"fmt"
	"slices"
	"sync"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/output"
)

const (
	parallelMoves = 8
	maxMoveTries  = 3 // attempts to move one session; few, because each may interrupt the user
)

// sessionMover moves the sessions of a draining node or engine. A nil sessionMover moves nothing.
type sessionMover struct {
	c      *command.Call
	list   command.Lister[api.Session]
	failed map[string]int // number of failed moves, by session ID
	moved  int
}

// newSessionMover returns nil without --move. It asks for confirmation if users would lose work.
func newSessionMover(c *command.Call) (*sessionMover, error) {
	if !c.CLI.Bool("move") {
		return nil, nil //nolint:nilnil // see sessionMover
	}
	if c.CLI.Bool("detach") {
		return nil, command.Usage("omit --detach, or use --deadline instead of --move", "--move works only while the command waits")
	}
	node, err := nodeOrSelf(c)
	if err != nil {
		return nil, err
	}
	list := command.WithFilter(c.API.Sessions, api.SessionFilter{Node: node, Engine: c.CLI.String("engine")})
	m := &sessionMover{c: c, list: list, failed: map[string]int{}}
	l, err := m.sessions()
	c.AnnounceEndingOf(l.Items, false)
	switch unsaved := slices.DeleteFunc(l.Items, func(s api.Session) bool { return s.State.Saved() }); {
	case err != nil:
	case len(l.Missing) > 0:
		err = command.Failed("check the agent on that machine, or omit --move",
			"node %s does not respond, so its sessions cannot be moved", output.NodeName(l.Missing[0]))
	case len(unsaved) > 0:
		err = c.Confirm("move all sessions, including %s without a saved state, whose unsaved work is lost (see session.save_every)",
			output.Plural(len(unsaved), "session"))
	}
	return m, err
}

// sessions lists the sessions to move. Those of a shared engine stay if only a node drains, because other nodes forward them.
func (m *sessionMover) sessions() (api.List[api.Session], error) {
	l, err := m.c.ListAll(m.list)
	l.Items = slices.DeleteFunc(l.Items, func(s api.Session) bool { return s.Shared && !m.c.CLI.IsSet("engine") })
	return l, err
}

// moveAll tries to move each remaining session once. It reports the sessions that have failed to move too often. The drain then waits for
// those sessions to end.
func (m *sessionMover) moveAll(g *command.Progress) error {
	if m == nil {
		return nil
	}
	l, err := m.sessions()
	if err != nil {
		return err
	}
	left := slices.DeleteFunc(l.Items, func(s api.Session) bool { return m.failed[s.ID] >= maxMoveTries })
	total := m.moved + len(left)
	for some := range slices.Chunk(left, parallelMoves) {
		for i, err := range m.move(some) {
			if err == nil {
				m.moved++
			} else if m.failed[some[i].ID]++; m.failed[some[i].ID] == maxMoveTries {
				g.Done()
				fmt.Fprintln(m.c.Stderr, output.Printable(fmt.Sprintf("warning: session %s stays until it ends: %v", some[i].ID, err)))
			}
		}
		if err := m.c.Ctx.Err(); err != nil {
			return err
		}
		g.Show("moved %d of %s", m.moved, output.Plural(total, "session"))
	}
	return nil
}

// move moves sessions concurrently, and returns the result for each.
func (m *sessionMover) move(sessions []api.Session) []error {
	errs := make([]error, len(sessions))
	var moves sync.WaitGroup
	for i, s := range sessions {
		moves.Go(func() {
			_, errs[i] = m.c.Request(func(ctx context.Context) (api.MovedSession, error) {
				return m.c.API.MoveSession(ctx, s.ID, api.SessionMove{From: s.Engine})
			})
		})
	}
	moves.Wait()
	return errs
}
