package admin

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// listTurnedAway collects from all doors the users who were denied a session.
func listTurnedAway(c *call) (api.List[api.TurnedAway], error) {
	limit, err := c.limitOr(api.MaxPage)
	if err != nil {
		return api.List[api.TurnedAway]{}, err
	}
	v, err := c.read()
	if err != nil {
		return api.List[api.TurnedAway]{}, err
	}
	nodes := c.clusterState(v).sessionNodes()
	return c.s.turnedAway.answer(c, func(c *call, partial *progress[api.TurnedAway]) api.List[api.TurnedAway] {
		query := func(ctx context.Context, n api.Ref) ([]api.TurnedAway, error) {
			part, err := c.turnedAwayOn(ctx, n.ID)
			part.Items = slices.Clone(part.Items)
			for i := range part.Items {
				part.Items[i].Node = n
			}
			return part.Items, err
		}
		return gatherParts(c, refsOf(v, nodes), partial, query, topOfParts(limit, func(a, b *api.TurnedAway) int {
			return cmp.Or(b.Last.Compare(a.Last), cmp.Compare(a.Node.Name, b.Node.Name), cmp.Compare(a.User, b.User))
		}))
	})
}

func (c *call) turnedAwayOn(ctx context.Context, id peer.ID) (api.List[api.TurnedAway], error) {
	if id == c.self() {
		return internalTurnedAway(c, api.Nothing{})
	}
	return c.s.cfg.Peers.TurnedAway(ctx, id)
}

func internalTurnedAway(c *call, _ api.Nothing) (api.List[api.TurnedAway], error) {
	return api.List[api.TurnedAway]{Items: list(c.s.cfg.TurnedAway())}, nil
}

// listSeatDays counts the seats of users by the day on which they were taken.
func listSeatDays(c *call) (api.List[api.SeatDay], error) {
	v, err := c.read()
	if err != nil {
		return api.List[api.SeatDay]{}, err
	}
	return api.List[api.SeatDay]{Items: seatDays(v)}, nil
}

func seatDays(v fsm.View) []api.SeatDay {
	taken := map[api.SeatDay]int{}
	for a := range v.Assignments() {
		if a.Released == 0 && !a.Gone {
			taken[api.SeatDay{Day: a.Since.Time().UTC().Format(time.DateOnly), Kind: string(a.Kind)}]++
		}
	}
	out := make([]api.SeatDay, 0, len(taken))
	for day, n := range taken {
		day.Taken = n
		out = append(out, day)
	}
	slices.SortFunc(out, func(a, b api.SeatDay) int { return cmp.Or(cmp.Compare(b.Day, a.Day), cmp.Compare(a.Kind, b.Kind)) })
	return out
}
