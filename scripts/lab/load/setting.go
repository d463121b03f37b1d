//go:build unix

package load

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/scripts/kit/cluster"
	"github.com/ushercluster/usher/scripts/lab/history"
)

const (
	maxPerKey  = 8 // clients per key; porcupine's search grows with the number of concurrent operations
	staleShare = 3 // every n-th reader reads stale
)

// keysFor returns the number of settings for the clients to share, as few as possible to maximize contention. Unconditional writers
// skip the last one, or no compare-and-set would ever succeed on a slow cluster.
func keysFor(writers, comparers, readers int) (int, error) {
	apart := 0
	if writers > 0 && comparers > 0 {
		apart = 1
	}
	for keys := 1 + apart; keys <= cluster.Keys; keys++ {
		if share(writers, keys-apart)+share(comparers, keys)+share(readers, keys) <= maxPerKey {
			return keys, nil
		}
	}
	return 0, fmt.Errorf("load: too many clients of settings: at most %d on each of %d keys", maxPerKey, cluster.Keys)
}

// share returns the number of clients on the busiest key.
func share(clients, keys int) int { return (clients + keys - 1) / keys }

// prepare enables door.show_node, raises the task history limit, and creates the library and the tasks. It also writes each setting
// once, so that every read matches a recorded write.
func (l *Load) prepare(ctx context.Context) error {
	for _, s := range []struct{ key, value string }{{"door.show_node", "true"}, {"scheduler.history", "100000"}} {
		if err := l.anywhere(ctx, "set "+s.key, func(ctx context.Context, c *api.Client) error {
			_, err := c.SetSetting(ctx, s.key, s.value)
			return err
		}); err != nil {
			return err
		}
	}
	if l.cfg.Sessions > 0 {
		if err := l.doorsSay(ctx); err != nil {
			return err
		}
	}
	if l.cfg.Writers+l.cfg.Comparers+l.cfg.Readers > 0 {
		a := l.newAPIClient(0)
		defer a.close()
		for k := range l.keys {
			for !a.write(cluster.Setting(k), l.value(k), a.route.next(l.cfg.Rec.Now()), 0) {
				if ctx.Err() != nil {
					return fmt.Errorf("give %s its first value: %w", cluster.Setting(k), ctx.Err())
				}
				a.again(false)
			}
		}
	}
	if err := l.makeLibrary(ctx); err != nil {
		return err
	}
	return l.makeTasks(ctx)
}

// doorsSay waits until every door applies door.show_node, which happens shortly after the state changes.
func (l *Load) doorsSay(ctx context.Context) error {
	client := &http.Client{Timeout: l.pace.Patience, Transport: &http.Transport{DisableKeepAlives: true, DialContext: l.cfg.Dial}}
	for _, n := range l.cfg.Nodes {
		for {
			resp, err := client.Get("http://" + n.Door + "/doc/" + url.PathEscape(l.cfg.Document) + "/")
			if err == nil {
				said := l.isNode(resp.Header.Get(nodeHeader))
				resp.Body.Close()
				if said {
					break
				}
			}
			select {
			case <-ctx.Done():
				return fmt.Errorf("the door of %s does not name nodes: %w", n.Name, errors.Join(ctx.Err(), err))
			case <-time.After(20 * time.Millisecond):
			}
		}
	}
	return nil
}

// isNode reports whether name is a node's name. For a moment after it joins, a node goes by its ID instead.
func (l *Load) isNode(name string) bool {
	return slices.ContainsFunc(l.cfg.Nodes, func(n Node) bool { return n.Name == name })
}

// value returns a new, unique value for key k.
func (l *Load) value(k int) string { return cluster.Value(k, l.seq.Add(1)) }

// anywhere calls f with each node's client in turn until it succeeds.
func (l *Load) anywhere(ctx context.Context, what string, f func(context.Context, *api.Client) error) error {
	var last error
	for i := 0; ; i++ {
		c, err := l.client(l.cfg.Nodes[i%len(l.cfg.Nodes)])
		if err != nil {
			return err
		}
		try, cancel := context.WithTimeout(ctx, l.pace.Patience)
		err = f(try, c)
		cancel()
		c.Close()
		if err == nil {
			return nil
		}
		if ctx.Err() == nil {
			last = err
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("%s: %w", what, errors.Join(ctx.Err(), last))
		case <-time.After(50 * time.Millisecond):
		}
	}
}

// client returns a regular API client for a node, for requests that are not part of the load.
func (l *Load) client(n Node) (*api.Client, error) {
	return api.NewClient(api.ClientConfig{Address: address(n.API), Token: n.Token, Dial: l.cfg.Dial})
}

func (l *Load) startSettings() {
	id := 1
	run := func(n int, f func(*apiClient, int)) {
		for i := range n {
			a := l.newAPIClient(id)
			id++
			l.wg.Go(func() {
				defer a.close()
				f(a, i)
			})
		}
	}
	run(l.cfg.Writers, (*apiClient).keepWriting)
	run(l.cfg.Comparers, (*apiClient).keepComparing)
	run(l.cfg.Readers, (*apiClient).keepReading)
}

// keepWriting writes a setting unconditionally until the load stops.
func (a *apiClient) keepWriting(i int) {
	k := i % a.l.keys
	if a.l.cfg.Comparers > 0 {
		k = i % (a.l.keys - 1)
	}
	for a.l.sleep(a.rng, a.l.pace.Setting) {
		node := a.route.next(a.l.cfg.Rec.Now())
		if !a.again(a.write(cluster.Setting(k), a.l.value(k), node, 0)) {
			return
		}
	}
}

// keepComparing repeatedly reads a setting and writes it with compare-and-set.
func (a *apiClient) keepComparing(i int) {
	k := a.l.keys - 1 - i%a.l.keys
	for a.l.sleep(a.rng, a.l.pace.Setting) {
		node := a.route.next(a.l.cfg.Rec.Now())
		seen, ok := a.read(cluster.Setting(k), node, false)
		if ok && a.l.sleep(a.rng, a.l.pace.Setting/8) && seen.Modified != 0 {
			ok = a.write(cluster.Setting(k), a.l.value(k), node, seen.Modified)
		}
		if !a.again(ok) {
			return
		}
	}
}

// keepReading reads from random nodes, including ones that have just failed, which are the most likely to return outdated data. A
// stale reader stays with each node for several reads.
func (a *apiClient) keepReading(i int) {
	key := cluster.Setting(i % a.l.keys)
	stale := i%staleShare == staleShare-1
	for n := 0; a.l.sleep(a.rng, a.l.pace.Setting); n++ {
		node := a.rng.IntN(len(a.l.cfg.Nodes))
		if stale {
			node = (a.id + n/8) % len(a.l.cfg.Nodes)
		}
		if _, ok := a.read(key, node, stale); !ok && !a.l.sleep(a.rng, backoffMin) {
			return
		}
	}
}

// Final returns the nodes' states and the occurrences for history.Input, without the hashes. Call it after Stop, once all faults
// are healed. It waits until the nodes and their folders agree, and adds the runs' publications to the history.
func (l *Load) Final(ctx context.Context) ([]history.NodeState, []history.Occurrence, error) {
	nodes, err := l.settled(ctx)
	if err != nil {
		return nodes, nil, err
	}
	var rows []history.Occurrence
	err = l.anywhere(ctx, "list the occurrences", func(ctx context.Context, c *api.Client) error {
		rows, err = listOccurrences(ctx, c)
		return err
	})
	if err == nil {
		err = l.recordRuns(ctx)
	}
	return nodes, slices.DeleteFunc(rows, func(o history.Occurrence) bool { return o.Task == writer }), err
}

// settled polls the nodes until they agree or Pace.Settle has passed.
func (l *Load) settled(ctx context.Context) ([]history.NodeState, error) {
	var last error
	until := time.Now().Add(l.pace.Settle)
	for {
		var out []history.NodeState
		even := true
		for _, n := range l.cfg.Nodes {
			s, inPlace, err := l.stateOf(ctx, n)
			if err != nil {
				last = err
				even = false
				break
			}
			out = append(out, s)
			even = even && inPlace && s.Revision == out[0].Revision
		}
		// After the time limit, return the states even if they differ, because the history's checks report that.
		if even || len(out) == len(l.cfg.Nodes) && time.Now().After(until) {
			return out, nil
		}
		select {
		case <-ctx.Done():
			return nil, fmt.Errorf("ask for the final states: %w", errors.Join(ctx.Err(), last))
		case <-time.After(50 * time.Millisecond):
		}
	}
}

// stateOf returns a node's state. inPlace reports whether its folder matches that state.
func (l *Load) stateOf(ctx context.Context, n Node) (s history.NodeState, inPlace bool, err error) {
	c, err := l.client(n)
	if err != nil {
		return s, false, err
	}
	defer c.Close()
	ctx, cancel := context.WithTimeout(ctx, l.pace.Patience)
	defer cancel()
	list, err := c.Settings(ctx, api.Stale(), api.Page(1000, ""))
	if err != nil {
		return s, false, fmt.Errorf("ask %s: %w", n.Name, err)
	}
	s = history.NodeState{Name: n.Name, Revision: list.Revision, Settings: map[string]history.Setting{}}
	for _, i := range list.Items {
		s.Settings[i.Key] = history.Setting{Value: i.Value, Revision: i.Modified}
	}
	s.Files, inPlace, err = l.filesOf(ctx, c, n)
	return s, inPlace, err
}
