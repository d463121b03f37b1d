package clustertest

import (
	"cmp"
	"encoding/json"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/mail/mailtest"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/node/datadir"
)

// webhook is an alert receiver in the simulated network.
type webhook struct {
	c           *Cluster
	down, hangs atomic.Bool
	refuses     atomic.Pointer[string] // if set, alerts whose body contains this text get status 403
	mu          sync.Mutex
	got         []api.Alert
}

func newWebhook(c *Cluster, name, ip string) *webhook {
	p := &webhook{c: c}
	ln, err := c.Net.Host(name, ip).Listen(c.T.Context(), "tcp", ip+":80")
	testkit.OK(c.T, err)
	s := &http.Server{Handler: p}
	go s.Serve(ln)
	c.T.Cleanup(func() { s.Close() })
	c.succeeds(c.Up()[0].API().PutReceiver(c.T.Context(), name, api.ReceiverChange{Address: "http://" + ip + "/s3cret"}))
	c.WaitSame()
	return p
}

// succeeds ends the test if a call that returns a value and an error has failed.
func (c *Cluster) succeeds(_ any, err error) {
	c.T.Helper()
	testkit.OK(c.T, err)
}

func (p *webhook) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	var n api.Notification
	body, _ := io.ReadAll(r.Body)
	switch err, word := json.Unmarshal(body, &n), p.refuses.Load(); {
	case word != nil && strings.Contains(string(body), *word):
		w.WriteHeader(http.StatusForbidden)
	case err != nil || p.down.Load():
		http.Error(w, r.URL.Path, http.StatusBadGateway)
	case p.hangs.Load():
		<-r.Context().Done()
	default:
		p.mu.Lock()
		defer p.mu.Unlock()
		p.got = append(p.got, n.Alerts...)
	}
}

// wantStates checks the states received for the warnings whose IDs start with prefix.
func (p *webhook) wantStates(prefix string, want ...string) {
	p.c.T.Helper()
	p.mu.Lock()
	defer p.mu.Unlock()
	var got, all []string
	for _, a := range p.got {
		if all = append(all, a.State+" "+a.Warning.ID); strings.HasPrefix(a.Warning.ID, prefix) {
			got = append(got, a.State)
		}
	}
	if !slices.Equal(got, want) {
		p.c.T.Errorf("%s: received %q, want %q; all: %q", prefix, got, want, all)
	}
}

func failTask(c *Cluster, name string) {
	client, ctx := c.WaitCentral().API(), c.T.Context()
	c.succeeds(client.PutTask(ctx, name, api.TaskSpec{Document: "missing", Triggers: []string{"external"}, Attempts: 1}))
	c.succeeds(client.RunTask(ctx, name))
}

func TestAlertsAreDeliveredOnceDespiteLeaderCrash(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		cert, key := filepath.Join(t.TempDir(), "door.crt"), filepath.Join(t.TempDir(), "door.key")
		writeCertificateUntil(t, cert, key, time.Now().Add(48*time.Hour))
		c := New(t, 3, func(n *Node) {
			n.Config.Door.TLSCerts, n.Config.Door.TLSKeys = []string{cert}, []string{key}
			// This API certificate expires soon, which makes the node raise a warning.
			n.Config.API.Listen, n.Config.API.TLSCert, n.Config.API.TLSKey = n.Host.IP()+":14748", cert, key
		})
		slow, down, up := newWebhook(c, "a-slow", "10.8.0.1"), newWebhook(c, "down", "10.8.0.2"), newWebhook(c, "up", "10.8.0.3")

		// A task fails while two of three receivers are unavailable.
		slow.hangs.Store(true)
		down.down.Store(true)
		failTask(c, "nightly")
		time.Sleep(5 * time.Second)
		up.wantStates("task_failed/nightly", "began")

		// The warning ends, and the leader crashes with undelivered alerts.
		central := c.WaitCentral()
		testkit.OK(t, central.API().RemoveTask(t.Context(), "nightly"))
		time.Sleep(40 * time.Second)
		central.Crash()
		time.Sleep(90 * time.Second)

		// The receivers return, and each gets every alert once.
		slow.hangs.Store(false)
		down.down.Store(false)
		time.Sleep(90 * time.Second)
		for _, p := range []*webhook{up, down, slow} {
			p.wantStates("task_failed/nightly", "began", "ended")
			p.wantStates("node_failed/"+central.Name, "began")
			p.wantStates("certificate_ends/", "began", "began", "began")
			p.wantStates("notice/", "began", "began", "began")
			p.wantStates("no_quorum")
		}
	})
}

func TestQuorumLossSendsOneAlertAtStartAndOneAtEnd(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 5)
		up, late, down := newWebhook(c, "up", "10.8.0.1"), newWebhook(c, "late", "10.8.0.2"), newWebhook(c, "down", "10.8.0.3")
		late.down.Store(true)
		down.down.Store(true)

		// Three of five nodes crash. The survivor with the lowest ID sends the alert.
		nodes := slices.SortedFunc(slices.Values(c.Up()), func(a, b *Node) int { return cmp.Compare(a.ID(), b.ID()) })
		for _, n := range nodes[2:] {
			n.Crash()
		}
		time.Sleep(45 * time.Second)
		up.wantStates("", "began")
		nodes[0].Crash() // crash the sender, so that another survivor must deliver the alert to the late receiver
		late.down.Store(false)
		time.Sleep(10 * time.Second)
		late.wantStates("no_quorum", "began")

		// All nodes restart, and the end of the outage is delivered too.
		nodes[1].Crash() // Now no running node remembers the outage; it is recorded only on disk.
		// The two senders meet before the quorum returns. A leader that found only the first one's record would rightly notify
		// the late receiver again.
		nodes[0].Start()
		nodes[1].Start()
		time.Sleep(10 * time.Second)
		nodes[2].Start()
		c.WaitCentral()
		nodes[3].Start()
		nodes[4].Start()
		down.down.Store(false)
		time.Sleep(2 * time.Minute)
		for _, p := range []*webhook{up, late, down} {
			p.wantStates("no_quorum", "began", "ended")
			if len(p.got) != 2 || p.got[0].Episode != p.got[1].Episode {
				t.Errorf("received %+v, want one episode", p.got)
			}
		}
		if _, err := os.Stat(filepath.Join(nodes[1].Config.DataDir, datadir.Outage)); err == nil {
			t.Error("the record of the outage still exists, want it deleted")
		}
	})
}

func TestElectionsAndIsolatedNodesRaiseNoQuorumAlert(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 3)
		p, first := newWebhook(c, "up", "10.8.0.1"), c.WaitCentral()
		first.Crash()
		c.WaitCentral(first)
		first.Start()
		time.Sleep(40 * time.Second)
		p.wantStates("")

		// An isolated node is reported as failed, but its own loss of the quorum is not.
		isolated := c.WaitCentral()
		c.Net.Isolate(isolated.Host)
		time.Sleep(45 * time.Second)
		p.down.Store(true) // Otherwise the isolated node might deliver its own quorum alert just before it reconnects to the other nodes.
		c.Net.HealAll()
		time.Sleep(30 * time.Second)
		p.down.Store(false)
		time.Sleep(2 * time.Minute)
		p.wantStates("node_failed/"+isolated.Name, "began", "ended")
		p.wantStates("no_quorum")
	})
}

func TestAlertsRespectSilences(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 1)
		p, n := newWebhook(c, "up", "10.8.0.1"), c.Node(1)
		silence := func() {
			c.succeeds(n.API().SilenceWarning(t.Context(), api.SilenceWarning{ID: "schedule_paused", For: api.Duration(2 * time.Minute)}))
			time.Sleep(110 * time.Second)
		}
		set(t, n, "scheduler.pause", "maintenance")
		silence()
		p.wantStates("")
		time.Sleep(15 * time.Second)
		silence()
		p.wantStates("schedule_paused", "began")
		added := newWebhook(c, "added", "10.8.0.2")
		time.Sleep(5 * time.Second)
		added.wantStates("schedule_paused", "began")
	})
}

func TestSendingTestAlertReportsResultForEachReceiver(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 1)
		n, ctx := c.Node(1), t.Context()
		down, guarded, up := newWebhook(c, "down", "10.8.0.1"), newWebhook(c, "guarded", "169.254.10.1"), newWebhook(c, "up", "10.8.0.2")
		down.down.Store(true)
		ln, err := c.Net.Host("mail", "10.8.0.3").Listen(ctx, "tcp", "10.8.0.3:587")
		testkit.OK(t, err)
		server := &mailtest.Server{Extensions: []string{"STARTTLS", "AUTH PLAIN"}}
		ca := server.Start(t, ln)
		for key, value := range map[string]string{"server": "smtp://10.8.0.3", "from": "usher@example.com", "user": "u", "password": "p"} {
			set(t, n, "smtp."+key, value)
		}
		spec := api.ReceiverSpec{CA: ca, Severity: api.SeverityCritical}
		c.succeeds(n.API().PutReceiver(ctx, "mail", api.ReceiverChange{Address: "ops@example.com", ReceiverSpec: spec}))
		test := func(failures ...string) {
			t.Helper()
			got, err := n.API().TestAlarm(ctx, api.TestAlarm{})
			if err != nil || !slices.EqualFunc(got.Deliveries(), failures, func(d api.Delivery, want string) bool {
				return d.Delivered == (want == "") && strings.Contains(d.Failure, want) && !strings.Contains(d.Failure, "s3cret")
			}) {
				t.Errorf("deliveries: %+v, %v; want the failures %q", got.Deliveries(), err, failures)
			}
		}

		// The test alert reports the failing receiver and the forbidden address, and is still sent by mail.
		test("502", "(address) is link-local", "", "")
		guarded.wantStates("")
		for _, want := range []string{"AUTH PLAIN AHUAcA==", "FROM:<usher@example.com>", "TO:<ops@example.com>", "WARNING test"} {
			if !strings.Contains(server.Transcript(), want) {
				t.Errorf("%q is missing from the SMTP transcript:\n%s", want, server.Transcript())
			}
		}

		// After both faults are fixed, all deliveries succeed.
		set(t, n, "egress.allow_networks", "169.254.10.1")
		time.Sleep(6 * time.Minute)
		up.wantStates("receiver_failing/", "began")
		down.down.Store(false)
		test("", "", "", "")
		down.wantStates("receiver_failing/")
	})
}

func TestAlertThatReceiverRefusesDoesNotBlockLaterAlerts(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 1)
		picky, closed := newWebhook(c, "picky", "10.8.0.1"), newWebhook(c, "closed", "10.8.0.2")
		picky.refuses.Store(new("payroll"))
		closed.refuses.Store(new(""))
		names := []string{"a", "b", "payroll", "c", "d", "e", "f", "g", "h"}
		for _, name := range names {
			failTask(c, name)
			time.Sleep(2 * time.Second)
		}
		time.Sleep(2 * time.Minute)
		picky.wantStates("task_failed/", slices.Repeat([]string{"began"}, len(names)-1)...)
		testkit.OK(t, c.Node(1).API().RemoveTask(t.Context(), "payroll"))
		closed.refuses.Store(nil)
		time.Sleep(3 * time.Minute)
		picky.wantStates("receiver_failing/picky/", "began", "ended")
		// The receiver named "closed" refused every alert rather than a particular one, so no alert was skipped, and it now gets them
		// all.
		closed.wantStates("task_failed/", append(slices.Repeat([]string{"began"}, len(names)), "ended")...)
		closed.wantStates("receiver_failing/")
	})
}

func TestRejectedMailPasswordIsRarelyRetried(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 1)
		n, ctx := c.Node(1), t.Context()
		ln, err := c.Net.Host("mail", "10.8.0.3").Listen(ctx, "tcp", "10.8.0.3:587")
		testkit.OK(t, err)
		server := &mailtest.Server{Extensions: []string{"STARTTLS", "AUTH PLAIN"}, Replies: map[string]string{"AUTH": "535 no"}}
		spec := api.ReceiverSpec{CA: server.Start(t, ln)}
		for key, value := range map[string]string{"server": "smtp://10.8.0.3", "from": "usher@example.com", "user": "u", "password": "p"} {
			set(t, n, "smtp."+key, value)
		}
		for _, name := range []string{"a", "b"} {
			c.succeeds(n.API().PutReceiver(ctx, name, api.ReceiverChange{Address: name + "@example.com", ReceiverSpec: spec}))
		}
		for i, step := range []struct {
			what string
			do   func()
			wait time.Duration
		}{
			{"an alert", func() { failTask(c, "nightly") }, 14 * time.Minute},
			{"the pause", func() {}, 3 * time.Minute},
			{"a new password", func() { set(t, n, "smtp.password", "q") }, 2 * time.Minute},
			{"a test", func() { c.succeeds(n.API().TestAlarm(ctx, api.TestAlarm{})) }, 0},
		} {
			step.do()
			time.Sleep(step.wait)
			if got := strings.Count(server.Transcript(), "AUTH PLAIN"); got != i+1 {
				t.Errorf("after %s, there were %d sign-ins, want %d", step.what, got, i+1)
			}
		}
	})
}

func TestOnlyAdminsSeeEmailAddressesAndNoOneSeesURLs(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 1, func(n *Node) { n.Config.API.Listen = n.Host.IP() + ":14748" })
		n := c.Node(1)
		token, err := n.API().CreateToken(t.Context(), api.TokenSpec{Name: "night", Role: "operator"})
		testkit.OK(t, err)
		operator, err := api.NewClient(api.ClientConfig{
			Address: "http://" + n.Config.API.Listen, Dial: c.User.DialContext, Token: token.Secret,
		})
		testkit.OK(t, err)
		defer operator.Close()
		for address, want := range map[string]string{"ops@example.com": "ops@example.com", "https://hook.test/secret": ""} {
			forAdmin, err := n.API().PutReceiver(t.Context(), "ops", api.ReceiverChange{Address: address})
			testkit.OK(t, err)
			forOperator, err := operator.Receiver(t.Context(), "ops")
			testkit.OK(t, err)
			if forAdmin.Email != want || forOperator.Email != "" {
				t.Errorf("%s is shown as %q to an admin and %q to an operator, want %q and nothing",
					address, forAdmin.Email, forOperator.Email, want)
			}
		}
	})
}
