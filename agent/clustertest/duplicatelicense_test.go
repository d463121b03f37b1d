package clustertest

import (
	"context"
	"crypto/tls"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/node/pki"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
	"github.com/ushercluster/usher/transport"
)

const (
	aLicense       = "NUMBER_OF_CLUSTER_NODES;3\nSESSION_CALS;10\n"
	anotherLicense = "NUMBER_OF_CLUSTER_NODES;3\nSESSION_CALS;11\n"
)

// twins returns the other clusters that a node knows to use its cluster's license, and whether the node's status warns of them.
func twins(n *Node) (names string, warned bool) {
	for _, t := range n.Agent.View().Twins(fsm.StampOf(time.Now())) {
		names += t.Cluster
	}
	st, err := n.API().Status(n.c.T.Context())
	testkit.OK(n.c.T, err)
	return names, strings.Contains(strings.Join(st.Warnings, "\n"), "has used the same license")
}

// awaitTwins waits until every node of a cluster reports the other cluster as its twin, or none if other is nil.
func (c *Cluster) awaitTwins(limit time.Duration, other *Cluster) {
	c.T.Helper()
	want := ""
	if other != nil {
		want = other.Node(1).Agent.View().Cluster().UUID
	}
	same := func() bool {
		for _, n := range c.Up() {
			got, warned := twins(n)
			if got != want || warned != (want != "") || c.metric(n, "usher_agent_license_twins") != float64(min(len(want), 1)) {
				return false
			}
		}
		return true
	}
	for end := time.Now().Add(limit); !same(); time.Sleep(time.Second) {
		if time.Now().After(end) {
			c.T.Fatalf("after %v, some node in the cluster of %s does not report the twin %q", limit, c.Node(1).Name, want)
		}
	}
}

// Two clusters use the same license. Only one of them knows an address in the other cluster, and that address is not the central
// node's. They must still detect the duplicate, and only the younger cluster may refuse new users.
func TestDuplicateLicenseBlocksOnlyTheYoungerCluster(t *testing.T) {
	testtier.Slow(t, "it simulates 20 minutes of two clusters")
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		logs := &logLines{}
		newUserGets := func(c *Cluster, want int) { c.NewBrowser(nil).mustGet(want, c.Node(1)) }
		older := New(t, 1)
		time.Sleep(time.Second)
		younger := older.NewNeighbor(2, func(n *Node) { n.Log = logs })
		for _, c := range []*Cluster{older, younger} {
			c.license(aLicense)
			set(t, c.Node(1), "license.duplicate", "enforce")
		}
		time.Sleep(2 * time.Minute)
		older.awaitTwins(0, nil)
		younger.awaitTwins(0, nil)

		// The clusters find each other. After ten minutes, the younger one refuses new users and keeps its sessions.
		asked := younger.Node(1)
		if younger.Central() == asked {
			asked = younger.Node(2)
		}
		set(t, older.Node(1), "license.peers", asked.Config.Cluster.Bind)
		older.awaitTwins(2*time.Minute, younger)
		younger.awaitTwins(time.Minute, older)
		stays := younger.NewBrowser(nil)
		time.Sleep(8 * time.Minute)
		newUserGets(older, http.StatusOK)
		stays.mustGet(http.StatusOK, younger.Node(1))
		time.Sleep(2 * time.Minute)
		newUserGets(older, http.StatusOK)
		newUserGets(younger, http.StatusPaymentRequired)
		stays.mustGet(http.StatusOK, younger.Node(2))
		time.Sleep(2 * time.Minute)
		for _, parts := range [][]string{
			{`"level":"warn"`, "another cluster has the same license", `"no_new_sessions":false`},
			{`"level":"warn"`, "another cluster has the same license", `"no_new_sessions":true`},
		} {
			if !logs.has(0, parts...) {
				t.Errorf("the log has no line with %q, want one", parts)
			}
		}

		// Another license in either cluster ends the conflict.
		older.license(anotherLicense) // the younger cluster learns of the change when the older one contacts it
		older.awaitTwins(0, nil)
		younger.awaitTwins(2*time.Minute, nil)
		newUserGets(younger, http.StatusOK)

		older.license(aLicense)
		younger.awaitTwins(2*time.Minute, older)
		older.awaitTwins(time.Minute, younger)
		younger.license(anotherLicense) // the older cluster learns of the change when it contacts the younger one
		younger.awaitTwins(0, nil)
		older.awaitTwins(2*time.Minute, nil)
	})
}

// An agent also checks for a duplicate license at a join address that belongs to another cluster.
func TestDuplicateLicenseIsFoundAtJoinAddress(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		one := New(t, 1)
		other := one.NewNeighbor(1, func(n *Node) { n.Config.Cluster.Join = []string{one.Node(1).Host.IP()} })
		one.license(aLicense)
		other.license(aLicense)
		one.awaitTwins(2*time.Minute, other)
		other.awaitTwins(time.Minute, one)
	})
}

// TestRelayCannotFakeDuplicateLicense checks that a man in the middle cannot convince either of two clusters that they share a license.
func TestRelayCannotFakeDuplicateLicense(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		one := New(t, 1)
		other := one.NewNeighbor(1)
		one.license(aLicense)
		other.license(aLicense)
		ln, err := one.User.Listen(t.Context(), "tcp", "10.9.9.9:14747")
		testkit.OK(t, err)
		stranger, err := pki.NewCA(other.Node(1).Agent.View().Cluster().UUID, "test", time.Now())
		testkit.OK(t, err)
		relayed := make(chan int)
		go func() {
			relayed <- relay(ln, issueCertificate(t, stranger), other.Node(1).Config.Cluster.Bind, one.User.DialContext)
		}()
		set(t, one.Node(1), "license.peers", "10.9.9.9")
		time.Sleep(4 * time.Minute)
		one.awaitTwins(0, nil)
		other.awaitTwins(0, nil)
		ln.Close()
		if n := <-relayed; n < 2 {
			t.Errorf("%d exchanges went through the relay, want at least 2", n)
		}
	})
}

func issueCertificate(t *testing.T, ca *pki.CA) tls.Certificate {
	t.Helper()
	dir, err := pki.OpenDir(t.TempDir())
	testkit.OK(t, err)
	p, err := dir.Prepare("", time.Now())
	testkit.OK(t, err)
	csr, err := p.CSR()
	testkit.OK(t, err)
	leaf, err := ca.Issue(csr, transport.Identity{Cluster: ca.Cluster(), Class: peer.ClassServer, ID: p.ID}, time.Now(), time.Hour)
	testkit.OK(t, err)
	return tls.Certificate{Certificate: [][]byte{leaf, ca.CertDER()}, PrivateKey: p.Key}
}

// relay forwards the connections to ln one at a time, and counts those on which both sides sent data.
func relay(ln net.Listener, cert tls.Certificate, to string, dial func(context.Context, string, string) (net.Conn, error)) (n int) {
	alpn := []string{string(transport.ProtoJoin)}
	for {
		c, err := ln.Accept()
		if err != nil {
			return n
		}
		in := tls.Server(c, &tls.Config{Certificates: []tls.Certificate{cert}, NextProtos: alpn})
		raw, err := dial(context.Background(), "tcp", to)
		if err != nil {
			in.Close()
			continue
		}
		out := tls.Client(raw, &tls.Config{InsecureSkipVerify: true, NextProtos: alpn})
		up := make(chan int64)
		go func() {
			sent, _ := io.Copy(out, in)
			out.Close()
			up <- sent
		}()
		back, _ := io.Copy(in, out)
		in.Close()
		if sent := <-up; sent > 0 && back > 0 {
			n++
		}
	}
}
