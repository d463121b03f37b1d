package clustertest

import (
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/fsm"
)

// license applies a license and waits until all nodes have it.
func (c *Cluster) license(text string) {
	c.T.Helper()
	_, err := c.Up()[0].API().ApplyLicense(c.T.Context(), api.LicenseSpec{Text: text, Serial: "1234", Control: "5678"})
	testkit.OK(c.T, err)
	c.WaitSame()
}

// newClusterWithNamedUsers returns a cluster of three that trusts the names of namedUser, and also admits anonymous users.
func newClusterWithNamedUsers(t *testing.T) *Cluster {
	c := New(t, 3)
	set(t, c.Node(1), "sign_in.access", "open")
	set(t, c.Node(1), "user.source", "header")
	set(t, c.Node(1), "door.trusted_networks", "10.9.9.9/32")
	set(t, c.Node(1), "door.show_node", "true")
	c.Settle()
	return c
}

func (c *Cluster) seatsTaken() int {
	return c.WaitCentral().Agent.View().SeatCount(fsm.StampOf(time.Now())).Session
}

// Users arrive at three doors within a second, and the central node dies meanwhile. As many are admitted as there are seats, the
// others see why they are refused, and each user who leaves makes room for one.
func TestExactlyTwentyOfTwoHundredUsersGetSeats(t *testing.T) {
	t.Parallel()
	const users, owned = 200, 20
	synctest.Test(t, func(t *testing.T) {
		c := newClusterWithNamedUsers(t)
		c.license(fmt.Sprintf("NUMBER_OF_CLUSTER_NODES;3\nSESSION_CALS;%d", owned))
		var mu sync.Mutex
		var arrivals sync.WaitGroup
		in, out := map[string]browser{}, map[string]browser{} // by name
		var refusal string
		doors := c.Up()

		// The users arrive, and the central node crashes halfway.
		for i := range users {
			arrivals.Go(func() {
				time.Sleep(time.Duration(i) * 5 * time.Millisecond)
				name := fmt.Sprintf("user-%d", i)
				b := c.namedUser(name)
				r := b.At(doors[i%3]).Get("/doc/sales")
				for next := i + 1; r.err != nil; next++ { // a browser whose door died goes to another one
					r = b.At(doors[next%3]).Get("/doc/sales")
				}
				mu.Lock()
				defer mu.Unlock()
				switch r.status {
				case http.StatusOK:
					in[name] = b
				case http.StatusPaymentRequired:
					out[name], refusal = b, r.text
				default:
					t.Errorf("GET as %s: %v, want 200 or 402: %s", name, r, r.text)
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
		if !strings.Contains(refusal, "20 session seats") {
			t.Errorf("the refusal is %s, want it to name the 20 session seats", refusal)
		}

		// The admitted users keep their seats.
		time.Sleep(3 * time.Second)
		live := c.Up()[0]
		for _, b := range in {
			b.mustGet(http.StatusOK, live) // this includes the users whose sessions were on the crashed node
		}
		time.Sleep(15 * time.Minute) // the least time for which a seat is held
		if got := c.seatsTaken(); got != owned {
			t.Fatalf("%d seats are taken after a quarter of an hour, want %d", got, owned)
		}

		// Each user who leaves makes room for exactly one.
		leaving, waiting := slices.Collect(maps.Keys(in)), slices.Collect(maps.Values(out))
		for i, name := range leaving[:5] {
			waiting[i].mustGet(http.StatusPaymentRequired, live)
			c.endSessionOf(name)
			time.Sleep(time.Second)
			waiting[i].mustGet(http.StatusOK, live)
			if got := c.seatsTaken(); got != owned {
				t.Fatalf("%d seats are taken, want %d", got, owned)
			}
		}
	})
}

// TestFirstLicenseAppliesAtEveryDoorAtOnce checks that no door opens a session without a seat once the first license is applied.
func TestFirstLicenseAppliesAtEveryDoorAtOnce(t *testing.T) {
	t.Parallel()
	for at := range 3 {
		synctest.Test(t, func(t *testing.T) {
			c := newClusterWithNamedUsers(t)
			c.Net.SetDelay(time.Millisecond)
			license := api.LicenseSpec{Text: "NUMBER_OF_CLUSTER_NODES;3\nSESSION_CALS;1", Serial: "1234", Control: "5678"}
			c.succeeds(c.Node(at+1).API().ApplyLicense(t.Context(), license))
			in := 0
			for i, door := range c.Up() {
				r := c.namedUser(fmt.Sprintf("user-%d", i)).At(door).Get("/doc/sales")
				testkit.OK(t, r.err)
				if r.status == http.StatusOK {
					in++
				}
			}
			if in != 1 {
				t.Errorf("with the license applied at %s, %d users were admitted, want 1", c.Node(at+1).Name, in)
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
		c.T.Fatalf("sessions of %s: %v, %v; want at least one", user, list.Items, err)
	}
	for _, s := range list.Items {
		testkit.OK(c.T, client.CloseSession(c.T.Context(), s.ID))
	}
}

// TestIsolatedNodeAdmitsOnlyAssignedAndLeasedSeats checks that a node that is cut off admits users with their own seats, and others up
// to its leased seats, for the duration of license.grace.
func TestIsolatedNodeAdmitsOnlyAssignedAndLeasedSeats(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newClusterWithNamedUsers(t)
		set(t, c.Node(1), "license.assign", "none")
		c.license("NUMBER_OF_CLUSTER_NODES;3\nNAMED_CALS;5\nSESSION_CALS;32")
		_, err := c.Node(1).API().AssignSeat(t.Context(), api.SeatSpec{User: "ann"})
		testkit.OK(t, err)
		inside := c.namedUser("inside")
		// The session must be on n1. If it were elsewhere, the isolated door would hold it for a minute; see ADR 0107.
		c.setStates("active", "draining", "draining")
		inside.mustGet(http.StatusOK, c.Node(1))
		c.setStates("active", "active", "active")
		alone := c.Node(1)
		others := c.Up()[1:]
		cut := func() {
			c.WaitSame()
			for _, n := range others {
				c.Net.Cut(alone.Host, n.Host)
			}
			time.Sleep(20 * time.Second)
		}

		// Without license.grace, the node admits only users who already have a seat.
		cut()
		inside.mustGet(http.StatusOK, alone)
		c.namedUser("ann").mustGet(http.StatusOK, alone)
		ben := c.namedUser("ben")
		if page := ben.mustGet(http.StatusServiceUnavailable, alone).text; !strings.Contains(page, "cannot reach the rest of its cluster") {
			t.Errorf("the refusal is %s, want it to say that the node is cut off", page)
		}
		ben.mustGet(http.StatusOK, others[0])
		c.Net.HealAll()
		time.Sleep(10 * time.Second)

		// With license.grace, the isolated node also hands out the seats that it has leased, and reports them later.
		set(t, c.Node(1), "license.grace", "3m")
		time.Sleep(3 * time.Minute)
		cut()
		leased := alone.Agent.View().SeatLease(alone.ID())
		if leased == nil || leased.Session < 3 || leased.Session > 8 {
			t.Fatalf("the node has leased %+v, want about a sixth of what is free", leased)
		}
		for i := range leased.Session {
			c.namedUser(fmt.Sprintf("guest-%d", i)).mustGet(http.StatusOK, alone)
		}
		c.namedUser("eve").mustGet(http.StatusServiceUnavailable, alone)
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

		// The lease ends with the grace period.
		cut()
		time.Sleep(3 * time.Minute)
		c.namedUser("fay").mustGet(http.StatusServiceUnavailable, alone)
		if l := others[0].Agent.View().SeatLease(alone.ID()); l != nil && l.Until > fsm.StampOf(time.Now()) {
			t.Errorf("after the grace period, the lease is %+v, want it expired", l)
		}
		c.Net.HealAll()
	})
}

func TestNamedSeatFollowsItsSession(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newClusterWithNamedUsers(t)
		set(t, c.Node(1), "session.scope", "document")
		set(t, c.Node(1), "door.document_patterns", "?doc={document}")
		c.license("NUMBER_OF_CLUSTER_NODES;3\nNAMED_CALS;2")
		c.Settle()
		newBrowser := func() browser { return c.NewBrowser(c.Node(1)) }
		open := func(want int, b browser, user, address, document string) {
			t.Helper()
			if r := b.Get("/?doc="+document, "X-Forwarded-User", user, "X-Forwarded-For", address); r.status != want {
				t.Errorf("%s opens %s from %s: %v, want %d", user, document, address, r, want)
			}
		}

		// The seat moves with the browser that has the session, and no other address may use it.
		laptop := newBrowser()
		open(http.StatusOK, laptop, "ada", "192.0.2.1", "a")
		open(http.StatusPaymentRequired, newBrowser(), "ada", "198.51.100.7", "a")
		for _, document := range []string{"a", "b", "c", "d", "e"} { // some of them open on other nodes
			open(http.StatusOK, laptop, "ada", "198.51.100.7", document)
		}
		time.Sleep(15 * time.Second)
		open(http.StatusOK, newBrowser(), "ada", "198.51.100.7", "f")
		open(http.StatusPaymentRequired, newBrowser(), "ada", "192.0.2.1", "g")

		// An IPv6 network of 64 bits is one machine.
		bens := newBrowser()
		open(http.StatusOK, bens, "ben", "2001:db8:0:1::1", "a")
		open(http.StatusOK, newBrowser(), "ben", "2001:db8:0:1::2", "b")
		open(http.StatusPaymentRequired, newBrowser(), "ben", "2001:db8:0:2::1", "c")
		open(http.StatusPaymentRequired, bens, "ada", "2001:db8:0:1::1", "h") // another user's cookie proves nothing
	})
}
