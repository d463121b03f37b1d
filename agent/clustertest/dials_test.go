package clustertest

import (
	"bufio"
	"context"
	"flag"
	"fmt"
	"maps"
	"net"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
)

// dialCounts counts the agents' connection attempts by protocol, and those that reached the handshake.
type dialCounts struct{ all, handshakes map[string]int }

// countDials sums the dials in the agents' metrics.
func (c *Cluster) countDials(nodes []*Node) dialCounts {
	c.T.Helper()
	out := dialCounts{map[string]int{}, map[string]int{}}
	for _, n := range nodes {
		client := &http.Client{Transport: &http.Transport{DisableKeepAlives: true,
			DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
				return n.Host.DialContext(ctx, "unix", n.Config.API.Socket)
			}}}
		resp, err := client.Get("http://localhost/metrics")
		if err != nil {
			c.T.Fatalf("metrics of %s: %v", n.Name, err)
		}
		for lines := bufio.NewScanner(resp.Body); lines.Scan(); {
			labels, ok := strings.CutPrefix(lines.Text(), `usher_port_dials_total{proto="usher/`)
			if !ok {
				continue
			}
			labels, value, _ := strings.Cut(labels, "} ")
			proto, result, _ := strings.Cut(labels, `/1",result=`)
			count, err := strconv.Atoi(value)
			testkit.OK(c.T, err)
			switch result {
			case `"ok"`, `"refused"`:
				out.handshakes[proto] += count
				out.all[proto] += count
			case `"unreachable"`:
				out.all[proto] += count
			}
		}
		resp.Body.Close()
	}
	return out
}

// since subtracts what was counted before.
func (d dialCounts) since(before dialCounts) dialCounts {
	for proto, n := range before.all {
		d.all[proto] -= n
		d.handshakes[proto] -= before.handshakes[proto]
	}
	return d
}

func sum(of map[string]int) (n int) {
	for _, v := range of {
		n += v
	}
	return n
}

func (d dialCounts) String() string {
	var by []string
	for _, proto := range slices.Sorted(maps.Keys(d.all)) {
		by = append(by, fmt.Sprintf("%s %d/%d", proto, d.all[proto], d.handshakes[proto]))
	}
	return fmt.Sprintf("%d dials, %d handshakes (%s)", sum(d.all), sum(d.handshakes), strings.Join(by, ", "))
}

// scaleCounts enables all measurements of TestSilentNodesCauseFewConnectionAttempts, which then takes minutes.
var scaleCounts = flag.Bool("scale", false, "count the dials of thirty agents when one dies, and when all start, too")

// TestSilentNodesCauseFewConnectionAttempts limits the connection attempts among thirty agents under user load, when machines go silent
// and when all start together. Without rate limits and separate witnesses, eight silent nodes would cause 13,000 dials and 4,800
// handshakes. The default tier runs ten agents.
func TestSilentNodesCauseFewConnectionAttempts(t *testing.T) {
	t.Parallel()
	const watched = 12 * time.Second
	size, silent := testtier.Size(10, 30), testtier.Size(3, 8)
	// Ten agents make about 235 dials and 140 handshakes, and thirty about 1,600 and 1,000. The counts vary by a tenth with the order
	// in which goroutines run, so the limits are half as high again.
	mostDials, mostHandshakes := testtier.Size(350, 2500), testtier.Size(210, 1500)
	synctest.Test(t, func(t *testing.T) {
		c := New(t, size)
		set(t, c.Node(1), "door.show_node", "true")
		c.Net.SetDelay(time.Millisecond)
		c.Settle()
		stay := slices.Clone(c.nodes)
		silence := func(n int) dialCounts {
			gone := stay[len(stay)-n:]
			stay = stay[:len(stay)-n]
			cookies := sessionsOn(t, c, gone)
			before := c.countDials(stay)
			var users sync.WaitGroup
			for _, n := range gone {
				c.Net.Isolate(n.Host)
				for _, at := range stay {
					users.Go(func() { get(t, c.Browser(), at.Door()+"/doc/sales", cookies[n.Name]...) })
				}
			}
			time.Sleep(watched)
			made := c.countDials(stay).since(before)
			t.Logf("%d fall silent: %v", n, made)
			users.Wait()
			return made
		}
		if *scaleCounts {
			silence(1)
		}
		if made := silence(silent); sum(made.all) > mostDials || sum(made.handshakes) > mostHandshakes {
			t.Errorf("with %d silent machines, the others made %v; want at most %d dials and %d handshakes",
				silent, made, mostDials, mostHandshakes)
		}
		// Skip this part with thirty agents unless it is requested, because it then takes minutes.
		if *scaleCounts || size < 30 {
			up := c.Up()
			for _, n := range up {
				n.Crash()
			}
			c.Net.HealAll()
			for _, n := range up {
				n.Start()
			}
			time.Sleep(watched)
			t.Logf("all start: %v", c.countDials(up))
			c.Settle()
			c.WaitSame()
		}
	})
}

// sessionsOn opens sessions until each of the nodes has one, and returns their cookies.
func sessionsOn(t *testing.T, c *Cluster, nodes []*Node) map[string][]*http.Cookie {
	t.Helper()
	out := map[string][]*http.Cookie{}
	for range 100 * len(c.nodes) {
		if !slices.ContainsFunc(nodes, func(n *Node) bool { return out[n.Name] == nil }) {
			return out
		}
		node, cookies := session(t, c, c.Node(1))
		out[node] = cookies
	}
	t.Fatalf("some of %d nodes got no session, want one on each", len(nodes))
	return nil
}

// TestLeaderlessAgentsQueryFewPeers checks that an agent without a leader asks only a few peers whether it was removed. If all asked all,
// a large cluster would have no CPU left for its election.
func TestLeaderlessAgentsQueryFewPeers(t *testing.T) {
	testtier.Slow(t, "it runs nine agents")
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 9)
		central := c.WaitCentral()
		gone := []*Node{central}
		for _, n := range c.nodes {
			if len(gone) < 3 && n != central && slices.Contains(central.Agent.Status().Voters, n.ID()) {
				gone = append(gone, n)
			}
		}
		for _, n := range gone {
			n.Crash()
		}
		time.Sleep(10 * time.Second)
		before := c.countDials(c.Up())
		time.Sleep(30 * time.Second)
		made := c.countDials(c.Up()).since(before)
		if n := made.handshakes["join"]; n == 0 || n > 120 {
			t.Errorf("six agents without a leader asked %d times in half a minute, want at most twice in three seconds each", n)
		}
		for _, n := range gone {
			n.Start()
		}
	})
}
