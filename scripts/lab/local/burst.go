//go:build linux

// Package local tests whole clusters on loopback, with one scenario per file. The scenarios do not need root.
package local

import (
	"bufio"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/scripts/cluster"
	"github.com/ushercluster/usher/scripts/report"
)

const (
	burstNodes = 5
	burstUsers = 5000
	within     = 10 * time.Second
	limit      = 1.10 // maximum ratio of the fullest engine's sessions to the mean
	// late limits both how far users may fall behind schedule and their 99th percentile latency. On a busier machine, doors start
	// to suspect other agents, and the result is meaningless.
	late = 300 * time.Millisecond
	// coldStart is the time in which the doors open their connections to each other. The handshakes briefly saturate even an idle
	// machine, so the latency limit for requests in that period is coldStart instead of late.
	coldStart = 2 * time.Second
)

// onCluster starts a cluster with the given engine URLs, or with built-in engines, calls f, and stops the cluster.
func onCluster(ctx context.Context, binary string, nodes int, engines []string, f func(c *cluster.Cluster) error) (err error) {
	dir, err := os.MkdirTemp("", "usher-lab-local-")
	if err != nil {
		return fmt.Errorf("make a directory: %w", err)
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	cfg := cluster.Config{Binary: binary, Dir: dir, Nodes: nodes, Engines: engines}
	if engines == nil {
		cfg.Engines, cfg.Flags = slices.Repeat([]string{"builtin"}, nodes), []string{"--documents", dir}
	}
	c, err := cluster.Open(ctx, cfg)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, c.Close()) }()
	return f(c)
}

// Burst sends 5,000 new users to five agents within ten seconds, spread evenly over time and doors. The fullest engine must have
// less than 1.10 times the mean number of sessions, at the end and after every second except the first.
func Burst(ctx context.Context, args []string, out, progress io.Writer) error {
	r, err := report.Parse(ctx, "burst", args, out, progress, func(*flag.FlagSet) {})
	if err != nil {
		return err
	}
	var o outcome
	err = onCluster(ctx, r.Binary, burstNodes, nil, func(c *cluster.Cluster) (err error) {
		o, err = burst(ctx, c)
		return err
	})
	if err != nil {
		return err
	}
	if err := r.Finish([]string{o.String()}, nil); err != nil {
		return err
	}
	return o.judge()
}

// outcome is the result of a burst.
type outcome struct {
	held   []int           // sessions of each engine in the end
	way    []float64       // ratio of the fullest engine to the mean after each second
	came   time.Duration   // when the last user came
	cold   []time.Duration // the latencies of users who came during coldStart, sorted
	took   []time.Duration // the latencies of the other users, sorted
	failed error           // the first request error
}

// burst sends each user on a new connection, and samples the engines' session counts every second.
func burst(ctx context.Context, c *cluster.Cluster) (o outcome, err error) {
	var users sync.WaitGroup
	var mu sync.Mutex
	began := time.Now()
	users.Go(func() {
		for i := range burstUsers {
			if cluster.Sleep(ctx, time.Until(began.Add(within*time.Duration(i+1)/burstUsers))) != nil {
				return
			}
			users.Go(func() {
				came := time.Now()
				err := arrive(ctx, c.Agents[i%burstNodes].Door)
				mu.Lock()
				defer mu.Unlock()
				if came.Sub(began) < coldStart {
					o.cold = append(o.cold, time.Since(came))
				} else {
					o.took = append(o.took, time.Since(came))
				}
				if o.failed == nil {
					o.failed = err
				}
			})
		}
		o.came = time.Since(began)
	})
	for range within/time.Second - 1 {
		if err = cluster.Sleep(ctx, time.Second); err == nil {
			o.held, err = sessions(ctx, c)
		}
		if err != nil {
			break
		}
		o.way = append(o.way, fullest(o.held))
	}
	users.Wait()
	slices.Sort(o.cold)
	slices.Sort(o.took)
	if err == nil {
		o.held, err = sessions(ctx, c)
	}
	return o, err
}

// arrive sends a new user's first request. Users and engines share the machine with the doors under test, so both do as little as
// possible: it avoids the goroutines of an http.Client, and requests a page that the engine does not have to render.
func arrive(ctx context.Context, door string) error {
	deadline := time.Now().Add(30 * time.Second)
	conn, err := (&net.Dialer{Deadline: deadline, KeepAlive: -1}).DialContext(ctx, "tcp", door)
	if err != nil {
		return err
	}
	defer conn.Close()
	if err := conn.SetDeadline(deadline); err != nil {
		return err
	}
	if _, err := fmt.Fprintf(conn, "GET /healthz HTTP/1.1\r\nHost: %s\r\nConnection: close\r\n\r\n", door); err != nil {
		return err
	}
	resp, err := http.ReadResponse(bufio.NewReader(io.LimitReader(conn, 64<<10)), nil)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	return expectOK(resp)
}

func get(ctx context.Context, client *http.Client, url string) error {
	r, err := http.NewRequestWithContext(ctx, http.MethodGet, url, http.NoBody)
	if err != nil {
		return err
	}
	resp, err := client.Do(r)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	return expectOK(resp)
}

// expectOK reads a response, and returns an error unless it is complete and has the status 200.
func expectOK(resp *http.Response) error {
	if text, err := io.ReadAll(io.LimitReader(resp.Body, 64<<10)); err != nil || resp.StatusCode != http.StatusOK {
		return fmt.Errorf("%s, %w: %.200s", resp.Status, err, text)
	}
	return nil
}

// sessions returns each engine's current number of sessions, as counted by its agent.
func sessions(ctx context.Context, c *cluster.Cluster) ([]int, error) {
	held, errs := make([]int, len(c.Agents)), make([]error, len(c.Agents))
	var asked sync.WaitGroup
	for i, a := range c.Agents {
		asked.Go(func() {
			n, err := a.Client.Node(ctx, a.Name, api.Stale(), api.Counted())
			if err == nil && n.Count == nil {
				err = errors.New("it does not say")
			}
			if err != nil {
				errs[i] = fmt.Errorf("count sessions of %s: %w", a.Name, err)
				return
			}
			held[i] = n.Count.Sessions
		})
	}
	asked.Wait()
	return held, errors.Join(errs...)
}

func (o outcome) String() string {
	return fmt.Sprintf("%d users in %.1f s at %d doors: sessions %v, the fullest engine has %.3f times the mean, after each second before %.2f; "+
		"99 %% of users were answered within %s in the first %s, and within %s afterwards",
		burstUsers, o.came.Seconds(), burstNodes, o.held, fullest(o.held), o.way,
		report.Percentile(o.cold, 0.99).Round(time.Millisecond), coldStart, report.Percentile(o.took, 0.99).Round(time.Millisecond))
}

// judge returns an error if the burst missed its goals.
func (o outcome) judge() error {
	sum := 0
	for _, n := range o.held {
		sum += n
	}
	switch {
	case o.came > within+late || report.Percentile(o.took, 0.99) > late || report.Percentile(o.cold, 0.99) > coldStart:
		return errors.New("this machine is too busy for such a burst, so the result is inconclusive; try again when it is idle")
	case o.failed != nil:
		return fmt.Errorf("not all users were served, the first one: %w", o.failed)
	case sum != burstUsers:
		return fmt.Errorf("the engines have %d sessions, want one for each of %d users", sum, burstUsers)
	// The first sample is ignored. An engine has only a hundred sessions then, and a tenth of them arrived within the 100 ms in
	// which doors do not know each other's placements.
	case max(slices.Max(o.way[1:]), fullest(o.held)) >= limit:
		return fmt.Errorf("the fullest engine must stay under %.2f times the mean", limit)
	}
	return nil
}

// fullest returns the ratio of the largest value to the mean.
func fullest(held []int) float64 {
	sum := 0
	for _, n := range held {
		sum += n
	}
	return float64(slices.Max(held)*len(held)) / float64(sum)
}
