package night

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/scripts/kit/cluster"
	"github.com/ushercluster/usher/scripts/lab/world"
)

// visitor simulates a browser that sends its cookies to any door.
type visitor struct{ cookies map[string]string }

// request sends a query to n's door, keeps the cookies, and requires a 200.
func (v *visitor) request(ctx context.Context, n *world.Node) error {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+n.Door+"/doc/"+world.Document+"/api/query?limit=1", nil)
	if err != nil {
		return err
	}
	req.Close = true
	for name, value := range v.cookies {
		req.AddCookie(&http.Cookie{Name: name, Value: value})
	}
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return fmt.Errorf("the door of %s: %w", n.Name, err)
	}
	defer resp.Body.Close()
	for _, c := range resp.Cookies() {
		v.cookies[c.Name] = c.Value
	}
	if resp.StatusCode != http.StatusOK {
		return fmt.Errorf("the door of %s answers %s", n.Name, resp.Status)
	}
	return nil
}

// doors sends a request from every visitor, with its existing cookies, spread over the given nodes.
func (s *rehearsal) doors(ctx context.Context, nodes ...*world.Node) error {
	for i, v := range s.visitors {
		if err := v.request(ctx, nodes[i%len(nodes)]); err != nil {
			return err
		}
	}
	return nil
}

// servesWithin waits up to limit for the nodes' doors to serve all visitors.
func (s *rehearsal) servesWithin(ctx context.Context, limit time.Duration, nodes ...*world.Node) error {
	return cluster.Until(ctx, limit, "the doors serve", func(ctx context.Context) error { return s.doors(ctx, nodes...) })
}

// collect reads the settings, tasks, tokens and runs that the ledger may refer to.
func collect(ctx context.Context, c *api.Client) (found, error) {
	f := found{aSetting: {}, aTask: {}, aToken: {}, aRun: {}}
	settings, err := c.Settings(ctx, api.Page(1000, ""))
	if err != nil {
		return nil, err
	}
	for _, i := range settings.Items {
		f[aSetting][i.Key] = row{i.Value, i.Modified}
	}
	err = errors.Join(
		each(ctx, c.Tasks, func(t api.Task) { f[aTask][t.Name] = row{t.Every.String(), t.Modified} }),
		each(ctx, c.Tokens, func(t api.Token) { f[aToken][t.Name] = row{t.Role, t.Created} }),
		each(ctx, func(ctx context.Context, o ...api.Option) (api.List[api.Occurrence], error) {
			return c.Occurrences(ctx, api.OccurrenceFilter{Task: byHand}, o...)
		}, func(o api.Occurrence) {
			if o.Manual {
				f[aRun][o.ID] = row{"manual", o.Created}
			}
		}),
	)
	return f, err
}

// each calls do for every item on every page of a list.
func each[T any](ctx context.Context, page func(context.Context, ...api.Option) (api.List[T], error), do func(T)) error {
	for cursor := ""; ; {
		list, err := page(ctx, api.Page(1000, cursor))
		if err != nil {
			return err
		}
		for _, item := range list.Items {
			do(item)
		}
		if cursor = list.Next; cursor == "" {
			return nil
		}
	}
}

// The numbers of valid and of lost tokens to test. Few lost ones are tested, because repeated failures block the client's address
// for a while.
const (
	goodTried = 12
	badTried  = 2
)

// tokens checks that acknowledged API tokens work, and that those announced as lost do not.
func (s *rehearsal) tokens(ctx context.Context, n *world.Node, tries []try) error {
	good, bad := 0, 0
	for i := len(tries) - 1; i >= 0; i-- { // the newest first
		t := tries[i]
		lost := s.said.Revision != 0 && t.Revision > s.said.Revision
		count, most := &good, goodTried
		if lost {
			count, most = &bad, badTried
		}
		if t.Kind != aToken || !t.OK || *count >= most {
			continue
		}
		*count++
		err := whoami(ctx, n, t.Secret)
		var p *api.Problem
		switch {
		case lost && err == nil:
			return fmt.Errorf("a token that was announced as lost still works: %s", t)
		case lost && (!errors.As(err, &p) || p.Status != http.StatusUnauthorized), !lost && err != nil:
			return fmt.Errorf("%s: %w", t, err)
		}
	}
	if s.alsoGood != "" {
		if err := whoami(ctx, n, s.alsoGood); err != nil {
			return fmt.Errorf("the admin token that was printed: %w", err)
		}
	}
	if err := whoami(ctx, n, s.w.Token); err != nil {
		return fmt.Errorf("the first admin's token: %w", err)
	}
	return nil
}

func whoami(ctx context.Context, n *world.Node, token string) error {
	c, err := n.As(token)
	if err != nil {
		return err
	}
	defer c.Close()
	who, err := c.Whoami(ctx)
	if err == nil && who.Kind != "token" {
		err = fmt.Errorf("whoami = %s %s, want a token", who.Kind, who.ID)
	}
	return err
}
