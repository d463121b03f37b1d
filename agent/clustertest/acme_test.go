package clustertest

import (
	"bytes"
	"crypto/x509"
	"encoding/base64"
	"io"
	"log"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/letsencrypt/pebble/v2/ca"
	"github.com/letsencrypt/pebble/v2/db"
	"github.com/letsencrypt/pebble/v2/va"
	"github.com/letsencrypt/pebble/v2/wfe"
	"github.com/miekg/dns"
	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/transport/memnet"
)

// pebble is a cluster with Let's Encrypt's test CA. The agents reach it on the network in memory, so they cannot contact any other
// CA. It validates over real sockets on loopback, so these tests run in real time.
type pebble struct {
	*Cluster
	root     *x509.Certificate
	store    *db.MemoryStore
	accounts sync.Map     // IDs of the registered accounts
	authzs   sync.Map     // IDs of the authorizations
	blocked  atomic.Int32 // connections to the closed port
	// If hold is set, the CA's next validation signals held and then waits until this channel is closed.
	hold    atomic.Pointer[chan struct{}]
	held    chan struct{}
	viaEdge atomic.Bool // validators connect to the edge instead of the doors
	// If intercept is set, it receives each request first, and reports whether it has responded for the CA.
	intercept atomic.Pointer[func(http.ResponseWriter, *http.Request) bool]
}

// challengePorts are the doors' ports by challenge type.
var challengePorts = map[string]string{"tls-alpn-01": ":8080", "http-01": ":8081"}

// newPebble returns a cluster whose doors are reachable for only one type of challenge. Certificates last for life seconds.
func newPebble(t *testing.T, nodes int, challenge string, life uint64, prepare ...func(*Node)) *pebble {
	t.Helper()
	// A nonzero index keeps Cluster.close from calling synctest.Wait, which works only inside a bubble.
	c := &Cluster{T: t, Net: memnet.New(), log: zerolog.Nop(), prepare: append([]func(*Node){sharedCertificates}, prepare...), index: 1}
	c.User = c.Net.Host("user", "10.9.9.9")
	t.TempDir()
	p := &pebble{Cluster: c.build(nodes), store: db.NewMemoryStore(), held: make(chan struct{}, 1)}

	quiet, mac := log.New(io.Discard, "", 0), bytes.Repeat([]byte{0xfb}, 32)
	testkit.OK(t, p.store.AddExternalAccountKeyByID("ops", base64.RawURLEncoding.EncodeToString(mac)))
	authority := ca.New(quiet, p.store, "", "ecdsa", 0, 1, map[string]ca.Profile{"default": {ValidityPeriod: life}})
	validator := va.New(quiet, p.balance("http-01", challenge), p.balance("tls-alpn-01", challenge), true, p.serveDNS(), p.store)
	front := wfe.New(quiet, p.store, validator, authority, []string{"ca"}, true, true, 0, 0)
	handler := front.Handler()
	p.root = authority.GetRootCert(0).Cert
	root := c.serveDirectory(func(w http.ResponseWriter, r *http.Request) {
		if f := p.intercept.Load(); f != nil && (*f)(w, r) {
			return
		}
		p.preventReuse(r.URL.Path)
		handler.ServeHTTP(w, r)
		if _, id, ok := strings.Cut(w.Header().Get("Location"), "/my-account/"); ok {
			p.accounts.Store(id, true)
		}
	})
	c.setACME("root", root, "eab_id", "ops", "eab_key", base64.StdEncoding.EncodeToString(mac), "email", "ops@example.com",
		"directory", "https://ca/dir")
	return p
}

// preventReuse deactivates earlier authorizations before each order, so that every order needs a challenge. Pebble's own option
// still reuses one in a hundred.
func (p *pebble) preventReuse(path string) {
	if id, ok := strings.CutPrefix(path, "/authZ/"); ok {
		p.authzs.Store(id, true)
	}
	if path != "/order-plz" {
		return
	}
	for id := range p.authzs.Range {
		a := p.store.GetAuthorizationByID(id.(string))
		a.Lock()
		a.Status, a.ExpiresDate = "deactivated", time.Time{}
		a.Unlock()
	}
}

func (p *pebble) listen() net.Listener {
	ln, err := new(net.ListenConfig).Listen(p.T.Context(), "tcp", "127.0.0.1:0")
	testkit.OK(p.T, err)
	p.T.Cleanup(func() { _ = ln.Close() })
	return ln
}

// serveDNS resolves bi.example to loopback, and returns its own address.
func (p *pebble) serveDNS() string {
	ln := p.listen()
	s := &dns.Server{Listener: ln, Handler: dns.HandlerFunc(func(w dns.ResponseWriter, q *dns.Msg) {
		reply := new(dns.Msg).SetReply(q)
		if q.Question[0].Name == "bi.example." {
			record, _ := dns.NewRR("bi.example. A 127.0.0.1")
			reply.Answer = []dns.RR{record}
		}
		_ = w.WriteMsg(reply)
	})}
	go func() { _ = s.ActivateAndServe() }()
	return ln.Addr().String()
}

// balance returns the port of a round-robin load balancer. Pebble validates three times, so each of three doors has to respond.
func (p *pebble) balance(challenge, open string) int {
	ln := p.listen()
	go func() {
		for turn := 0; ; turn++ {
			conn, err := ln.Accept()
			if err != nil {
				return
			}
			if challenge == open {
				go p.forward(conn, challengePorts[challenge], turn)
			} else {
				p.blocked.Add(1)
				_ = conn.Close()
			}
		}
	}()
	return ln.Addr().(*net.TCPAddr).Port
}

func (p *pebble) forward(conn net.Conn, port string, turn int) {
	defer conn.Close()
	if hold := p.hold.Swap(nil); hold != nil {
		p.held <- struct{}{}
		<-*hold
	}
	for i := range p.nodes {
		addr := p.nodes[(turn+i)%len(p.nodes)].Host.IP() + port
		if p.viaEdge.Load() {
			addr = edgeUsers
		}
		if door, err := p.User.DialContext(p.T.Context(), "tcp", addr); err == nil {
			go func() { _, _ = io.Copy(door, conn); _ = door.Close() }()
			_, _ = io.Copy(conn, door)
			return
		}
	}
}

// killDuringChallenge calls start, kills the central node while the CA is validating, and returns that node.
func (p *pebble) killDuringChallenge(start func()) *Node {
	p.T.Helper()
	hold := make(chan struct{})
	defer close(hold)
	p.hold.Store(&hold)
	start()
	select {
	case <-p.held:
	case <-time.After(time.Minute):
		p.T.Fatal("the CA sent no challenge within a minute")
	}
	n := p.WaitCentral()
	n.Crash()
	return n
}

// checkAccount checks that the cluster has registered exactly one account.
func (p *pebble) checkAccount(email string) {
	p.T.Helper()
	var contacts []string
	for id := range p.accounts.Range {
		contacts = append(contacts, p.store.GetAccountByID(id.(string)).Contact...)
	}
	if !slices.Equal(contacts, []string{"mailto:" + email}) {
		p.T.Errorf("the accounts belong to %q, want %s", contacts, email)
	}
}

// eachChallenge runs a subtest for each type of challenge. The subtests mostly wait, so they run concurrently. They use goroutines,
// because t.Setenv forbids t.Parallel.
func eachChallenge(t *testing.T, test func(t *testing.T, challenge string)) {
	t.Helper()
	t.Setenv("PEBBLE_VA_NOSLEEP", "1")
	t.Setenv("PEBBLE_WFE_NONCEREJECT", "0")
	var all sync.WaitGroup
	for challenge := range challengePorts {
		all.Go(func() { t.Run(challenge, func(t *testing.T) { test(t, challenge) }) })
	}
	all.Wait()
}

func TestACMEIssuesAndRenewsCertificates(t *testing.T) {
	eachChallenge(t, func(t *testing.T, challenge string) {
		p := newPebble(t, 1, challenge, 3600)
		client := p.Node(1).API()
		own, _ := p.selfSignedPFX("", time.Hour, "*.own.example")
		_, err := client.AddCertificate(t.Context(), api.CertificateFiles{Certificate: own})
		testkit.OK(t, err)
		// Neither restricted access nor a host without a DNS record may block the order.
		_, err = client.PutApplication(t.Context(), "bi", api.ApplicationSpec{
			Hosts: []string{"absent.example", "bi.example/wiki/", "*.bi.example", "x.own.example"}, Engines: []string{"*"},
			Settings: map[string]string{"door.allow_networks": "192.0.2.0/24", "door.http2": "false"},
		})
		testkit.OK(t, err)
		first := p.awaitLeaf("bi.example", p.root, nil)
		p.awaitWarningText("certificate_failed/absent.example", "; http-01:")
		all, err := client.Certificates(t.Context())
		if err != nil || len(all.Items) != 3 || all.Items[2].State != api.CertificateValid ||
			!all.Items[2].NextOrder.Before(first.NotAfter) {
			t.Errorf("Certificates() = %+v, %v; want three, the last one valid and due for renewal before it expires", all, err)
		}
		res, err := p.Browser().Get("http://" + p.Node(1).Config.Door.Redirect + "/.well-known/acme-challenge/unknown")
		if err != nil || res.Body.Close() != nil || res.StatusCode != http.StatusPermanentRedirect {
			t.Errorf("GET of another client's challenge: %v, %v; want 308", res, err)
		}

		// The external account binding is needed only for the registration, so its key no longer matters.
		p.setACME("eab_key", "used", "email", "new@example.com")
		_, err = client.RenewCertificate(t.Context(), "bi.example")
		testkit.OK(t, err)
		if second := p.awaitLeaf("bi.example", p.root, first); bytes.Equal(first.RawSubjectPublicKeyInfo, second.RawSubjectPublicKeyInfo) {
			t.Error("the renewed certificate has the same key, want a new one")
		}
		if n := p.blocked.Load(); n > 3 {
			t.Errorf("%d connections to the closed port, want at most 3: the renewal must begin with the challenge that works", n)
		}
		p.checkAccount("new@example.com")
	})
}

// refuseACME responds with one of ACME's problem types.
func refuseACME(w http.ResponseWriter, status int, problem, retryAfter string) {
	w.Header().Set("Content-Type", "application/problem+json")
	if retryAfter != "" {
		w.Header().Set("Retry-After", retryAfter)
	}
	w.WriteHeader(status)
	_, _ = io.WriteString(w, `{"type": "urn:ietf:params:acme:error:`+problem+`", "detail": "not now"}`)
}

func TestACMEResumesWithTheChallengeThatALimitPrevented(t *testing.T) {
	t.Setenv("PEBBLE_VA_NOSLEEP", "1")
	t.Setenv("PEBBLE_WFE_NONCEREJECT", "0")
	p := newPebble(t, 1, "http-01", 3600)
	var allowed atomic.Int32 // orders
	limit := func(w http.ResponseWriter, r *http.Request) bool {
		if r.URL.Path != "/order-plz" || allowed.Add(-1) >= 0 {
			return false
		}
		refuseACME(w, http.StatusTooManyRequests, "rateLimited", "720")
		return true
	}
	p.intercept.Store(&limit)
	allowed.Store(1)
	p.setACME("hosts", "bi.example")
	p.awaitWarningText("certificate_failed/bi.example", "http-01: not now")
	allowed.Store(1)
	p.succeeds(p.Node(1).API().RenewCertificate(t.Context(), "bi.example"))
	p.awaitLeaf("bi.example", p.root, nil)
}

func TestACMEOrderContinuesIfARepeatedRequestSucceeds(t *testing.T) {
	t.Setenv("PEBBLE_VA_NOSLEEP", "1")
	t.Setenv("PEBBLE_WFE_NONCEREJECT", "0")
	p := newPebble(t, 1, "tls-alpn-01", 3600)
	var refused atomic.Bool
	once := func(w http.ResponseWriter, r *http.Request) bool {
		if r.Method != http.MethodPost || refused.Swap(true) {
			return false
		}
		refuseACME(w, http.StatusServiceUnavailable, "serverInternal", "7200")
		return true
	}
	p.intercept.Store(&once)
	p.setACME("hosts", "bi.example")
	p.awaitLeaf("bi.example", p.root, nil)
}

func TestACMEOrdersSurviveLeaderCrashes(t *testing.T) {
	testtier.Slow(t, "it waits for renewals in real time")
	eachChallenge(t, func(t *testing.T, challenge string) {
		p := newPebble(t, 3, challenge, 15)
		var leaf *x509.Certificate
		for range 2 { // the first order, then an automatic renewal
			killed := p.killDuringChallenge(func() { p.setACME("hosts", "bi.example") })
			leaf = p.awaitLeaf("bi.example", p.root, leaf)
			killed.Start()
			killed.WaitReady()
			p.awaitLeaf("bi.example", p.root, nil)
		}
		// All three doors must respond to the next challenge, although one of them receives it late.
		central := p.WaitCentral()
		late := p.nodes[(slices.Index(p.nodes, central)+1)%3]
		p.Net.SetLate(central.Host, late.Host, func() time.Duration { return 150 * time.Millisecond })
		p.awaitLeaf("bi.example", p.root, leaf)
		p.checkAccount("ops@example.com")
	})
}
