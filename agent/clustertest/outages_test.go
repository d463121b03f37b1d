package clustertest

import (
	"net/http"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/auth/ldap/ldaptest"
)

// pagedWithin covers the detection of a fault or its end, the tracker's wait, and the pause between two messages.
const pagedWithin = 2 * time.Minute

// newPager returns a receiver of critical warnings.
func newPager(c *Cluster) *webhook {
	p := newWebhook(c, "pager", "10.8.0.1")
	critical := api.ReceiverChange{ReceiverSpec: api.ReceiverSpec{Severity: api.SeverityCritical}}
	c.succeeds(c.Up()[0].API().PutReceiver(c.T.Context(), "pager", critical))
	return p
}

// newTwoApplications returns a cluster in which n4 serves the application wiki, n5 serves hr, and the voters have no engines.
func newTwoApplications(t *testing.T) (c *Cluster, wiki, hr *fakeEngine) {
	c = New(t, 5, func(n *Node) {
		switch n.Name {
		case "n4":
			wiki = newFakeEngine(t, n)
			n.Config.Engines = []string{"wiki=http://" + wiki.addr()}
		case "n5":
			hr = newFakeEngine(t, n)
			n.Config.Engines = []string{"hr=http://" + hr.addr()}
		default:
			n.Config.Engines = []string{"none"}
		}
	})
	for _, name := range []string{"wiki", "hr"} {
		spec := api.ApplicationSpec{Hosts: []string{name + ".example"}, Engines: []string{name}}
		c.succeeds(c.Node(1).API().PutApplication(t.Context(), name, spec))
	}
	c.Settle()
	return c, wiki, hr
}

func TestEachApplicationsOutageAndRecoveryIsPaged(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, wiki, hr := newTwoApplications(t)
		p := newPager(c)

		// A quick restart pages nobody.
		wiki.down()
		time.Sleep(10 * time.Second)
		wiki.up()
		time.Sleep(pagedWithin)
		p.wantStates("")

		wiki.down()
		time.Sleep(pagedWithin)
		p.wantStates("application_unavailable/wiki", "began")
		p.wantStates("application_unavailable/hr")

		hr.down()
		time.Sleep(pagedWithin)
		p.wantStates("application_unavailable/hr", "began")

		wiki.up()
		time.Sleep(pagedWithin)
		p.wantStates("application_unavailable/wiki", "began", "ended")
		p.wantStates("application_unavailable/hr", "began")

		// Maintenance is no outage.
		spec := api.ApplicationSpec{Hosts: []string{"hr.example"}, Engines: []string{"hr"}, Maintenance: "Later."}
		c.succeeds(c.Node(1).API().PutApplication(t.Context(), "hr", spec))
		time.Sleep(pagedWithin)
		p.wantStates("application_unavailable/hr", "began", "ended")
		p.wantStates("new_users_refused", "began", "ended")
	})
}

// Agents that start while a node is down have no report of its engines.
func TestOutageOfAnUnreportedApplicationIsPagedOnlyAfterTheTimeForAReboot(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, _, _ := newTwoApplications(t)
		p := newPager(c)
		restartAllBut := func(down *Node) {
			for _, n := range c.Up() {
				n.Stop()
			}
			for _, n := range c.nodes {
				if n != down {
					n.Start()
				}
			}
			c.WaitCentral()
		}

		restartAllBut(c.Node(4))
		time.Sleep(9 * time.Minute)
		p.wantStates("application_unavailable")
		time.Sleep(time.Minute + pagedWithin)
		p.wantStates("application_unavailable/wiki", "began")

		// Another start does not announce a recovery.
		restartAllBut(c.Node(4))
		time.Sleep(pagedWithin)
		p.wantStates("application_unavailable", "began")
	})
}

func TestOnlyApplicationPagesOnceForEachCause(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newClusterWithEngines(t, 1)
		p, engine, client := newPager(c.Cluster), c.engines["n1"], c.apis["n1"]
		outage := func() {
			engine.down()
			time.Sleep(pagedWithin)
			engine.up()
			time.Sleep(2 * pagedWithin)
		}

		outage()
		p.wantStates("new_users_refused", "began", "ended")
		p.wantStates("application_unavailable")

		// The only seat is taken, so new_users_refused stands.
		c.license("NUMBER_OF_CLUSTER_NODES;1\nSESSION_CALS;1")
		c.Settle()
		user := c.NewBrowser(c.Node(1))
		for range 2 { // A client that never returns its cookie does not keep a seat.
			if r := user.Get("/doc/sales"); r.status != http.StatusOK {
				t.Fatalf("GET: %v, want 200", r)
			}
		}
		time.Sleep(pagedWithin)
		p.wantStates("new_users_refused", "began", "ended", "began")
		outage()
		p.wantStates("application_unavailable/default", "began", "ended")

		// Seats become free just when the engine fails, so the alert about them never ends.
		c.succeeds(client.ApplyLicense(t.Context(), api.LicenseSpec{Text: "NUMBER_OF_CLUSTER_NODES;1\nSESSION_CALS;9"}))
		engine.down()
		time.Sleep(pagedWithin)
		p.wantStates("new_users_refused", "began", "ended", "began")
		p.wantStates("application_unavailable/default", "began", "ended", "began")
	})
}

func TestNodeThatDoesNotReturnFromItsRestartIsReported(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 5)
		p, client, ctx := newWebhook(c, "up", "10.8.0.1"), c.Node(1).API(), t.Context()
		c.succeeds(client.Drain(ctx, "n4", api.StateChange{UntilRestart: true}))
		c.succeeds(client.Drain(ctx, "n5", api.StateChange{}))
		c.Node(4).Stop()
		c.Node(5).Stop()

		// Restarts of the other nodes neither shorten nor extend the wait.
		time.Sleep(5 * time.Minute)
		for _, n := range c.Up() {
			n.Stop()
			n.Start()
			c.WaitCentral()
			time.Sleep(time.Minute)
		}
		time.Sleep(time.Minute)
		p.wantStates("node_failed")
		time.Sleep(time.Minute + pagedWithin)
		p.wantStates("node_failed/n4", "began")

		c.Node(4).Start()
		time.Sleep(pagedWithin)
		p.wantStates("node_failed/n4", "began", "ended")
		p.wantStates("node_failed/n5")
	})
}

func TestNamedSeatsNeedIdentifiedUsersOnlyWhereSeatsAreTaken(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newClusterWithEngines(t, 1)
		c.license("NUMBER_OF_CLUSTER_NODES;1\nNAMED_CALS;5")

		for _, takesSeats := range []bool{true, false} {
			spec := api.ApplicationSpec{Hosts: []string{"wiki.example"}, Engines: []string{"fake"}, Seats: takesSeats}
			c.succeeds(c.apis["n1"].PutApplication(t.Context(), "wiki", spec, api.Widen(api.WidenAllow)))
			c.Settle()
			if w, got := warningsOf(c.Node(1))[api.WarnNewUsersRefused]; got != takesSeats {
				t.Errorf("an anonymous application with seats %t: the warning is %+v, want one only with seats", takesSeats, w)
			}
		}
	})
}

func TestFirstApplicationPagesOnceBeforeItsEngineRuns(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 1, func(n *Node) { n.Config.Engines = nil })
		p := newPager(c)
		time.Sleep(pagedWithin)
		p.wantStates("new_users_refused") // So far, the cluster only schedules.

		spec := api.ApplicationSpec{Hosts: []string{"wiki.example"}, EngineURLs: []string{"http://127.0.0.1:3000"}}
		c.succeeds(c.Node(1).API().PutApplication(t.Context(), "wiki", spec, api.Accept(api.CodeEngineUnreachable)))
		time.Sleep(pagedWithin)
		p.wantStates("new_users_refused", "began")
		p.wantStates("application_unavailable")
	})
}

func TestOutageOfOneApplicationHidesNoOtherCause(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, wiki, _ := newTwoApplications(t)
		client := c.Node(1).API()
		spec := api.ApplicationSpec{Hosts: []string{"hr.example"}, Engines: []string{"hr"}, Seats: true}
		c.succeeds(client.PutApplication(t.Context(), "hr", spec))
		c.succeeds(client.ApplyLicense(t.Context(), api.LicenseSpec{Text: "NUMBER_OF_CLUSTER_NODES;5\nSESSION_CALS;1"}))
		p := newPager(c)
		wiki.down()
		time.Sleep(pagedWithin)

		user := c.NewBrowser(c.Node(1)).OnHost("hr.example")
		for range 2 { // A client that never returns its cookie does not keep a seat.
			user.Get("/")
		}
		time.Sleep(pagedWithin)
		p.wantStates("new_users_refused/cause/seats", "began")

		// The seats now have the common ID too, but receivers know that one only for the outage.
		wiki.up()
		time.Sleep(pagedWithin)
		p.wantStates("new_users_refused/cause/seats", "began")

		c.succeeds(client.ApplyLicense(t.Context(), api.LicenseSpec{Text: "NUMBER_OF_CLUSTER_NODES;5\nSESSION_CALS;9"}))
		time.Sleep(2 * pagedWithin)
		p.wantStates("new_users_refused/cause/seats", "began", "ended")
	})
}

func TestOnlyASilenceThatWasSetInAdvanceCoversALaterCause(t *testing.T) {
	t.Parallel()
	for _, silence := range []struct {
		duration time.Duration
		isEarly  bool
		want     []string
	}{{4 * pagedWithin, true, nil}, {4 * pagedWithin, false, []string{"began"}}, {0, false, []string{"began"}}} {
		synctest.Test(t, func(t *testing.T) {
			c, wiki, _ := newTwoApplications(t)
			client := c.Node(1).API()
			spec := api.ApplicationSpec{Hosts: []string{"hr.example"}, Engines: []string{"hr"}, Seats: true}
			c.succeeds(client.PutApplication(t.Context(), "hr", spec))
			c.succeeds(client.ApplyLicense(t.Context(), api.LicenseSpec{Text: "NUMBER_OF_CLUSTER_NODES;5\nSESSION_CALS;1"}))
			p := newPager(c)
			in := api.SilenceWarning{ID: api.WarnNewUsersRefused, For: api.Duration(silence.duration)}
			if silence.isEarly {
				c.succeeds(client.SilenceWarning(t.Context(), in))
			}
			wiki.down()
			time.Sleep(pagedWithin)
			if !silence.isEarly {
				c.succeeds(client.SilenceWarning(t.Context(), in))
			}

			user := c.NewBrowser(c.Node(1)).OnHost("hr.example")
			for range 2 { // A client that never returns its cookie does not keep a seat.
				user.Get("/")
			}
			time.Sleep(2 * pagedWithin)
			p.wantStates("new_users_refused/cause/seats", silence.want...)

			time.Sleep(3 * pagedWithin) // The timed silence ends.
			p.wantStates("new_users_refused/cause/seats", "began")
		})
	}
}

// Only the door at which a user has tried to sign in knows of the failure, and that need not be the central node.
func TestFailingSignInAtOneDoorIsPagedDuringAnotherOutage(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var engines []*fakeEngine
		c := New(t, 3, func(n *Node) { engines = append(engines, newFakeEngine(t, n)) })
		directory := startDirectory(t, c)
		spec := api.ProviderChange{Secret: ldaptest.ServicePassword, ProviderSpec: api.ProviderSpec{
			Kind: "ldap", URLs: []string{"ldap://127.0.0.1"}, BindName: ldaptest.ServiceName, Allow: []string{"everybody"},
		}}
		c.succeeds(c.Node(1).API().PutProvider(t.Context(), "corp", spec))
		c.requireSignIn()
		p := newPager(c)
		for _, e := range engines {
			e.down()
		}
		time.Sleep(pagedWithin)

		door := c.Up()[0]
		if door == c.WaitCentral() {
			door = c.Up()[1]
		}
		directory.Lock(func() { directory.Deaf = true })
		ada := c.NewBrowser(door)
		ada.client.Timeout = time.Minute
		ada.submitPassword(ada.passwordForm(), "ada", "ada pass")
		time.Sleep(2 * pagedWithin)
		p.wantStates("notice/"+door.Name+"/refused+sign-in", "began")
	})
}

// fill limits every engine to one session, and opens one at the host.
func (c *Cluster) fill(host string) {
	c.succeeds(c.Node(1).API().SetSetting(c.T.Context(), "engine.max_sessions", "1"))
	c.Settle()
	user := c.NewBrowser(c.Node(1)).OnHost(host)
	for range 2 { // A client that never returns its cookie does not keep a session.
		if r := user.Get("/"); r.status != http.StatusOK {
			c.T.Fatalf("GET: %v, want 200", r)
		}
	}
}

func TestFullApplicationIsPagedAgainWhenItsEnginesDie(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, wiki, _ := newTwoApplications(t)
		p := newPager(c)
		c.fill("wiki.example")
		time.Sleep(pagedWithin)
		p.wantStates("application_unavailable/wiki", "began")

		wiki.down()
		time.Sleep(pagedWithin)
		p.wantStates("application_unavailable/wiki", "began", "began")

		// The next central node knows what the receivers were told.
		central := c.WaitCentral()
		central.Stop()
		central.Start()
		time.Sleep(2 * pagedWithin)
		p.wantStates("application_unavailable/wiki", "began", "began")
		p.wantStates("new_users_refused", "began")
	})
}

func TestOnlyApplicationThatIsFullIsPagedAgainWhenItsEnginesDie(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		silence func(*Cluster)
		isEarly bool
		want    []string
	}{
		"without a silence":           {silence: func(*Cluster) {}, want: []string{"began"}},
		"silenced while it is full":   {silence: silenceRefusals, want: []string{"began"}},
		"silenced before it was full": {silence: silenceRefusals, isEarly: true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := newClusterWithEngines(t, 1)
				p := newPager(cluster.Cluster)
				if c.isEarly {
					c.silence(cluster.Cluster)
				}
				cluster.fill("apps.example")
				time.Sleep(pagedWithin)
				if !c.isEarly {
					p.wantStates("new_users_refused", "began")
					c.silence(cluster.Cluster)
				}

				cluster.engines["n1"].down()
				time.Sleep(pagedWithin)
				p.wantStates("application_unavailable/default", c.want...)
				if w := warningsOf(cluster.Node(1))[api.WarnNewUsersRefused]; w.ID == "" || (w.Silenced != nil) != c.isEarly {
					t.Errorf("the warning is %+v, want one that only an early silence covers", w)
				}
			})
		})
	}
}

func silenceRefusals(c *Cluster) {
	c.succeeds(c.Node(1).API().SilenceWarning(c.T.Context(), api.SilenceWarning{ID: api.WarnNewUsersRefused, For: api.Duration(time.Hour)}))
}

func TestExpiredLicenseIsPagedAlthoughSeatsHadRunOut(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, wiki, _ := newTwoApplications(t)
		client := c.Node(1).API()
		spec := api.ApplicationSpec{Hosts: []string{"hr.example"}, Engines: []string{"hr"}, Seats: true}
		c.succeeds(client.PutApplication(t.Context(), "hr", spec))
		until := time.Now().Add(3 * pagedWithin).UTC().Format(time.RFC3339)
		c.succeeds(client.ApplyLicense(t.Context(), api.LicenseSpec{Text: "NUMBER_OF_CLUSTER_NODES;5\nSESSION_CALS;1\nTIMELIMIT;VALUE;;" + until}))
		p := newPager(c)
		wiki.down()
		time.Sleep(pagedWithin)

		user := c.NewBrowser(c.Node(1)).OnHost("hr.example")
		for range 2 { // A client that never returns its cookie does not keep a seat.
			user.Get("/")
		}
		time.Sleep(pagedWithin)
		p.wantStates("new_users_refused/cause/seats", "began")

		time.Sleep(2 * pagedWithin)
		p.wantStates("new_users_refused/cause/seats", "began", "began")
	})
}
