package main

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net/http"
	"os"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/scripts/kit/cluster"
)

const (
	seatsOwned = 20
	seatsUsers = 200
)

// seatUser is a user who requests a session. It records the outcome.
type seatUser struct {
	name    string
	cookies []*http.Cookie
	status  int
	page    string
}

// openSession tries the doors in turn until one responds, as a browser would after a node has failed.
func (a *seatUser) openSession(ctx context.Context, doors []string) error {
	client := http.Client{Transport: &http.Transport{DisableKeepAlives: true}}
	var last error
	for n := 0; ctx.Err() == nil; n++ {
		req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+doors[n%len(doors)]+"/", http.NoBody)
		if err != nil {
			return err
		}
		req.Header.Set("X-Forwarded-User", a.name)
		for _, c := range a.cookies {
			req.AddCookie(c)
		}
		if last = a.ask(&client, req); last == nil {
			return nil
		}
	}
	return fmt.Errorf("%s: no door answers: %w", a.name, last)
}

func (a *seatUser) ask(client *http.Client, req *http.Request) error {
	resp, err := client.Do(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	page, err := io.ReadAll(resp.Body)
	if err != nil {
		return err
	}
	a.status, a.page = resp.StatusCode, string(page)
	if set := resp.Cookies(); len(set) > 0 {
		a.cookies = set
	}
	return nil
}

// openSeats starts a cluster of three real agents, each with an engine, that share the license's seats.
func openSeats(ctx context.Context, t *testing.T) *cluster.Cluster {
	t.Helper()
	dir, err := os.MkdirTemp("", "s") // a short name, because socket paths are limited to 107 bytes
	testkit.OK(t, err)
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	self, err := os.Executable()
	testkit.OK(t, err)
	u, err := cluster.Open(ctx, cluster.Config{
		Binary: self, Dir: dir, Nodes: 3, Engines: slices.Repeat([]string{"builtin"}, 3), Flags: []string{"--documents", dir},
	})
	testkit.OK(t, err)
	t.Cleanup(func() {
		if err := u.Close(); err != nil {
			t.Error(err)
		}
	})
	testkit.OK(t, u.KnowUsers(ctx, fmt.Sprintf("made for a test\nNUMBER_OF_CLUSTER_NODES;3\nSESSION_CALS;%d\n", seatsOwned)))
	return u
}

// TestSeatLimitHoldsWhenCentralNodeIsKilled has 200 users compete for 20 seats at three doors. Half of them arrive at once. When a given
// number have been admitted, the central node is killed with SIGKILL, and the other half arrive.
//
// If all seats were taken before the kill, exactly 20 users are admitted and 180 are told why they were not. If the kill comes
// earlier, a response may be lost, and its seat stays with an orphaned session for a few minutes. Then fewer users may be admitted,
// but never more, and every admitted user has a seat.
func TestSeatLimitHoldsWhenCentralNodeIsKilled(t *testing.T) {
	testtier.E2E(t, "runs three agents as processes")
	testtier.SkipUnderRace(t, "the agents are so slow that users give up waiting for their seats")
	t.Setenv(stubEnv, "real")
	for name, in := range map[string]int{"all seats are taken": seatsOwned, "half of them are": seatsOwned / 2} {
		t.Run(name, func(t *testing.T) { killAtSeat(t, in) })
	}
}

func killAtSeat(t *testing.T, in int) {
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	var all sync.WaitGroup
	defer func() { cancel(); all.Wait() }()
	u := openSeats(ctx, t)
	central, err := u.Leader(ctx)
	testkit.OK(t, err)
	doors := []string{u.Agents[0].Door, u.Agents[1].Door, u.Agents[2].Door}
	users := make([]*seatUser, seatsUsers)
	entered := make(chan struct{}, seatsUsers)
	arrive := func(from, to int) {
		for i := from; i < to; i++ {
			users[i] = &seatUser{name: fmt.Sprintf("user-%d", i)}
			all.Go(func() {
				if err := users[i].openSession(ctx, append(doors[i%3:3:3], doors[:i%3]...)); err != nil {
					t.Error(err)
				} else if users[i].status == http.StatusOK {
					entered <- struct{}{}
				}
			})
		}
	}
	arrive(0, seatsUsers/2)
	for range in {
		select {
		case <-entered:
		case <-ctx.Done():
			t.Fatalf("timed out waiting for %d users to be admitted", in)
		}
	}
	arrive(seatsUsers/2, seatsUsers)
	testkit.OK(t, u.Agents[central].Kill(ctx))
	all.Wait()
	got := returning(ctx, t, users, slices.Delete(slices.Clone(doors), central, central+1))
	if len(got) > seatsOwned || len(got) < in {
		t.Errorf("%d users were admitted, want %d to %d", len(got), in, seatsOwned)
	}
	checkSeats(ctx, t, u.Agents[(central+1)%3].Client, got)
}

// returning sends another request for each admitted user, and returns their names. The other users must have been denied for lack
// of seats.
func returning(ctx context.Context, t *testing.T, users []*seatUser, live []string) []string {
	t.Helper()
	var in []string
	for _, a := range users {
		switch {
		case a.status == http.StatusPaymentRequired &&
			(strings.Contains(a.page, "seats") || strings.Contains(a.page, "No license seat can be assigned")):
			continue
		case a.status != http.StatusOK:
			t.Errorf("%s got status %d, %s; want 200, or 402 for lack of seats", a.name, a.status, a.page)
			continue
		}
		in = append(in, a.name)
		if err := a.openSession(ctx, live); err != nil || a.status != http.StatusOK {
			t.Errorf("the next request of the admitted %s got status %d, %v; want 200", a.name, a.status, err)
		}
	}
	return in
}

// checkSeats compares the cluster's seats with the admitted users.
func checkSeats(ctx context.Context, t *testing.T, client *api.Client, in []string) {
	t.Helper()
	taken, err := client.Seats(ctx, api.SeatFilter{})
	testkit.OK(t, err)
	if len(taken.Items) > seatsOwned {
		t.Errorf("%d seats are taken, want at most %d", len(taken.Items), seatsOwned)
	}
	for _, name := range in {
		if !slices.ContainsFunc(taken.Items, func(s api.Seat) bool { return s.User == name }) {
			t.Errorf("%s was admitted but has no seat", name)
		}
	}
}

// TestLicenseLimitsActiveNodesAmongRealProcesses runs three agent processes with a license for two, kills an active one with SIGKILL, and
// then reduces the license to one node. It only logs the timings, because the machine may be busy;
// clustertest.TestStandbyReplacesFailedNodeWithinTheLicense enforces them in fake time.
func TestLicenseLimitsActiveNodesAmongRealProcesses(t *testing.T) {
	testtier.E2E(t, "runs three agents as processes")
	k := startDemoProcess(t, "real")
	ready := readReady(t, bufio.NewReader(k.out))
	first, second := ready.Nodes[0], ready.Nodes[1]
	client, err := api.NewClient(api.ClientConfig{Address: second.API, Token: ready.Token})
	testkit.OK(t, err)
	defer client.Close()
	allow := func(nodes int) {
		t.Helper()
		cmd := k.command(t, "real", "license", "apply", "--yes", "-")
		cmd.Env = append(cmd.Env, "USHER_ADDRESS="+second.API, "USHER_TOKEN="+ready.Token)
		cmd.Stdin = strings.NewReader(fmt.Sprintf("NUMBER_OF_CLUSTER_NODES;%d\n", nodes))
		if messages, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("license apply: %v, %s; want exit 0", err, messages)
		}
	}
	timed := func(what string, holds func() bool) {
		t.Helper()
		began := time.Now()
		await(t, what, holds)
		t.Logf("%s after %v", what, time.Since(began).Round(time.Millisecond))
	}
	is := func(want string) func() bool {
		return func() bool {
			all, err := client.Nodes(t.Context(), api.Stale())
			if err != nil {
				return false
			}
			var states []string
			for _, n := range all.Items {
				states = append(states, string(n.State))
			}
			return strings.Join(states, " ") == want
		}
	}

	allow(2)
	timed("license for two: the last of three is on standby", is("active active standby"))

	testkit.OK(t, kill(first.PID))
	stranger := &http.Client{Timeout: time.Second, Transport: &http.Transport{DisableKeepAlives: true}}
	timed("kill -9 of the first: a new session on the third", func() bool {
		resp, err := stranger.Get(second.Door + "/doc/sales")
		if err != nil {
			return false
		}
		resp.Body.Close()
		return resp.StatusCode == http.StatusOK && resp.Header.Get("X-Usher-Node") == ready.Nodes[2].Name
	})

	allow(1)
	timed("license for one: the last one drains", is("standby active draining"))
	testkit.OK(t, k.parent.Process.Signal(os.Interrupt))
	_ = k.parent.Wait() // the error is expected, because the test has killed one of the demo's agents
	k.nothingLeft(t)
}
