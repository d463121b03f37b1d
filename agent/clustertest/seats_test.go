package clustertest

import (
	"fmt"
	"io"
	"net/http"
	"net/http/cookiejar"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm"
)

// license applies a license and waits until all nodes have it.
func (c *Cluster) license(text string) {
	c.T.Helper()
	if _, err := c.Up()[0].API().ApplyLicense(c.T.Context(), api.LicenseSpec{Text: text, Serial: "1234", Control: "5678"}); err != nil {
		c.T.Fatal(err)
	}
	c.WaitSame()
}

// visitor is a user with a name and a browser.
type visitor struct {
	c       *Cluster
	name    string // empty for an anonymous user
	cookies []*http.Cookie
	page    string // the last one
}

// comes requests a page at a door and keeps the cookies. It returns an error only if the connection fails.
func (v *visitor) comes(at *Node) (int, error) {
	req, err := http.NewRequestWithContext(v.c.T.Context(), http.MethodGet, at.Door()+"/doc/sales", nil)
	if err != nil {
		return 0, err
	}
	if v.name != "" {
		req.Header.Set("X-Forwarded-User", v.name)
	}
	for _, k := range v.cookies {
		req.AddCookie(k)
	}
	browser := v.c.Browser()
	defer browser.CloseIdleConnections()
	resp, err := browser.Do(req)
	if err != nil {
		return 0, err
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if err != nil {
		return 0, err
	}
	v.page = string(body)
	if set := resp.Cookies(); len(set) > 0 {
		v.cookies = set
	}
	return resp.StatusCode, nil
}

func (v *visitor) must(want int, at *Node) {
	v.c.T.Helper()
	if got, err := v.comes(at); err != nil || got != want {
		v.c.T.Fatalf("%q at %s: status %d, %v, want %d: %s", v.name, at.Name, got, err, want, v.page)
	}
}

// knownUsers is a cluster in which the test names its users.
func knownUsers(t *testing.T) *Cluster {
	c := New(t, 3)
	set(t, c.Node(1), "user.source", "header")
	set(t, c.Node(1), "door.trusted_networks", "10.9.9.9/32")
	set(t, c.Node(1), "door.show_node", "true")
	c.Settle()
	return c
}

func (c *Cluster) seatsTaken() int {
	return c.WaitCentral().Agent.View().SeatCount(fsm.StampOf(time.Now())).Session
}

// TestTwentySeatsForTwoHundred: users arrive at three doors within a second, and the central node dies
// meanwhile. As many get in as there are seats, the others are told so, and each who leaves lets one in.
func TestTwentySeatsForTwoHundred(t *testing.T) {
	t.Parallel()
	const users, owned = 200, 20
	synctest.Test(t, func(t *testing.T) {
		c := knownUsers(t)
		c.license(fmt.Sprintf("NUMBER_OF_CLUSTER_NODES;3\nSESSION_CALS;%d", owned))
		var mu sync.Mutex
		var arrivals sync.WaitGroup
		in, out := map[*visitor]bool{}, map[*visitor]bool{}
		doors := c.Up()
		for i := range users {
			arrivals.Go(func() {
				time.Sleep(time.Duration(i) * 5 * time.Millisecond)
				v := &visitor{c: c, name: fmt.Sprintf("user-%d", i)}
				status, err := v.comes(doors[i%3])
				for next := i + 1; err != nil; next++ { // a browser whose server died goes to another one
					status, err = v.comes(doors[next%3])
				}
				mu.Lock()
				defer mu.Unlock()
				switch status {
				case http.StatusOK:
					in[v] = true
				case http.StatusPaymentRequired:
					out[v] = true
				default:
					t.Errorf("%s: status %d: %s", v.name, status, v.page)
				}
			})
		}
		time.Sleep(500 * time.Millisecond)
		dead := c.WaitCentral()
		dead.Crash()
		arrivals.Wait()
		if len(in) != owned || len(out) != users-owned {
			t.Fatalf("%d users are in and %d were refused, want %d and %d", len(in), len(out), owned, users-owned)
		}
		for v := range out {
			if !strings.Contains(v.page, "20 session seats") {
				t.Errorf("the page does not say what is used up: %s", v.page)
			}
			break
		}
		time.Sleep(3 * time.Second)
		live := c.Up()[0]
		for v := range in {
			v.must(http.StatusOK, live) // those of the dead node keep their seats, too
		}
		time.Sleep(15 * time.Minute) // the least time for which a seat is held
		if got := c.seatsTaken(); got != owned {
			t.Fatalf("%d seats are taken after a quarter of an hour, want %d", got, owned)
		}
		waiting := func() *visitor {
			for v := range out {
				return v
			}
			return nil
		}
		left := 0
		for v := range in {
			if left++; left > 5 {
				break
			}
			waiting().must(http.StatusPaymentRequired, live)
			c.endSessionOf(v.name)
			time.Sleep(time.Second)
			next := waiting()
			next.must(http.StatusOK, live)
			delete(out, next)
			if got := c.seatsTaken(); got != owned {
				t.Fatalf("%d seats are taken, want %d", got, owned)
			}
		}
	})
}

// TestFirstLicenseCountsAtOnce checks that no door opens a session without a seat once the first license is applied.
func TestFirstLicenseCountsAtOnce(t *testing.T) {
	t.Parallel()
	for at := range 3 {
		synctest.Test(t, func(t *testing.T) {
			c := knownUsers(t)
			c.Net.SetDelay(time.Millisecond)
			if _, err := c.Node(at+1).API().ApplyLicense(t.Context(), api.LicenseSpec{Text: "NUMBER_OF_CLUSTER_NODES;3\nSESSION_CALS;1", Serial: "1234", Control: "5678"}); err != nil {
				t.Fatal(err)
			}
			in := 0
			for i, door := range c.Up() {
				v := &visitor{c: c, name: fmt.Sprintf("user-%d", i)}
				if status, err := v.comes(door); err != nil {
					t.Fatal(err)
				} else if status == http.StatusOK {
					in++
				}
			}
			if in != 1 {
				t.Errorf("applied at %s: %d users are in on one seat", c.Node(at+1).Name, in)
			}
		})
	}
}

// endSessionOf ends the sessions of a user, as an operator does.
func (c *Cluster) endSessionOf(user string) {
	c.T.Helper()
	client := c.Up()[0].API()
	list, err := client.Sessions(c.T.Context(), api.SessionFilter{User: user})
	if err != nil || len(list.Items) == 0 {
		c.T.Fatalf("sessions of %s: %v, %v", user, list.Items, err)
	}
	for _, s := range list.Items {
		if err := client.CloseSession(c.T.Context(), s.ID); err != nil {
			c.T.Fatal(err)
		}
	}
}

// TestSeatsWithoutAMajority checks that a node that is cut off admits users with their own seats, and others up to its leased
// seats, for the duration of license.grace.
func TestSeatsWithoutAMajority(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := knownUsers(t)
		set(t, c.Node(1), "license.assign", "none")
		c.license("NUMBER_OF_CLUSTER_NODES;3\nNAMED_CALS;5\nSESSION_CALS;32")
		if _, err := c.Node(1).API().AssignSeat(t.Context(), api.SeatSpec{User: "ann"}); err != nil {
			t.Fatal(err)
		}
		who := func(name string) *visitor { return &visitor{c: c, name: name} }
		inside := who("inside")
		inside.must(http.StatusOK, c.Node(1))
		alone := c.Node(1)
		others := c.Up()[1:]
		cut := func() {
			c.WaitSame()
			for _, n := range others {
				c.Net.Cut(alone.Host, n.Host)
			}
			time.Sleep(20 * time.Second)
		}
		cut()
		inside.must(http.StatusOK, alone)
		who("ann").must(http.StatusOK, alone)
		ben := who("ben")
		ben.must(http.StatusServiceUnavailable, alone)
		if !strings.Contains(ben.page, "cannot reach the rest of its cluster") {
			t.Errorf("the page says %s", ben.page)
		}
		ben.must(http.StatusOK, others[0])
		c.Net.HealAll()
		time.Sleep(10 * time.Second)

		set(t, c.Node(1), "license.grace", "3m")
		time.Sleep(3 * time.Minute)
		cut()
		leased := alone.Agent.View().SeatLease(alone.ID())
		if leased == nil || leased.Session < 3 || leased.Session > 8 {
			t.Fatalf("the node has leased %+v, want about a sixth of what is free", leased)
		}
		for i := range leased.Session {
			who(fmt.Sprintf("guest-%d", i)).must(http.StatusOK, alone)
		}
		who("eve").must(http.StatusServiceUnavailable, alone)
		c.Net.HealAll()
		c.Eventually(time.Minute, "seats for those who were let in", func() bool {
			seated := 0
			for s := range others[0].Agent.View().Seats() {
				if strings.HasPrefix(s.User, "guest-") {
					seated++
				}
			}
			return seated == leased.Session
		})
		cut()
		time.Sleep(3 * time.Minute)
		who("fay").must(http.StatusServiceUnavailable, alone)
		if l := others[0].Agent.View().SeatLease(alone.ID()); l != nil && l.Until > fsm.StampOf(time.Now()) {
			t.Errorf("the lease of a lost node still holds: %+v", l)
		}
		c.Net.HealAll()
	})
}

func TestNamedSeatFollowsItsSession(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := knownUsers(t)
		set(t, c.Node(1), "session.scope", "document")
		set(t, c.Node(1), "door.document_patterns", "?doc={document}")
		c.license("NUMBER_OF_CLUSTER_NODES;3\nNAMED_CALS;2")
		c.Settle()
		browser := func() *http.Client {
			b := c.Browser()
			b.Jar, _ = cookiejar.New(nil)
			return b
		}
		open := func(want int, b *http.Client, user, address, document string) {
			t.Helper()
			defer b.CloseIdleConnections()
			req, _ := http.NewRequestWithContext(t.Context(), http.MethodGet, c.Node(1).Door()+"/?doc="+document, nil)
			req.Header = http.Header{"X-Forwarded-User": {user}, "X-Forwarded-For": {address}}
			resp, err := b.Do(req)
			if err != nil {
				t.Fatal(err)
			}
			if resp.Body.Close(); resp.StatusCode != want {
				t.Errorf("%s opens %s from %s: status %d, want %d", user, document, address, resp.StatusCode, want)
			}
		}
		laptop := browser()
		open(http.StatusOK, laptop, "ada", "192.0.2.1", "a")
		open(http.StatusPaymentRequired, browser(), "ada", "198.51.100.7", "a")
		for _, document := range []string{"a", "b", "c", "d", "e"} { // some of them open on other nodes
			open(http.StatusOK, laptop, "ada", "198.51.100.7", document)
		}
		time.Sleep(15 * time.Second)
		open(http.StatusOK, browser(), "ada", "198.51.100.7", "f")
		open(http.StatusPaymentRequired, browser(), "ada", "192.0.2.1", "g")

		bens := browser()
		open(http.StatusOK, bens, "ben", "2001:db8:0:1::1", "a")
		open(http.StatusOK, browser(), "ben", "2001:db8:0:1::2", "b")
		open(http.StatusPaymentRequired, browser(), "ben", "2001:db8:0:2::1", "c")
		open(http.StatusPaymentRequired, bens, "ada", "2001:db8:0:1::1", "h") // another user's cookie proves nothing
	})
}
