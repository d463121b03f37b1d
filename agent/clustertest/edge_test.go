package clustertest

import (
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/wire/edge"
	"github.com/ushercluster/usher/transport"
)

const (
	edgeSecret = "canary-of-the-edge-0123456789abcdef"
	edgeUsers  = "192.0.2.10:443"
	edgeInside = "192.0.2.10:14749"
)

func (c *Cluster) startEdge() (stop func()) {
	host, e := c.Net.Host("edge", "192.0.2.10"), &edge.Server{Secret: edgeSecret}
	ctx, cancel := context.WithCancel(c.T.Context())
	e.Users, _ = host.Listen(ctx, "tcp", edgeUsers)
	e.Inside, _ = host.Listen(ctx, "tcp", edgeInside)
	var running sync.WaitGroup
	running.Go(func() { _ = e.Run(ctx) })
	c.T.Cleanup(running.Wait)
	set(c.T, c.Node(1), "edge.addresses", edgeInside)
	return cancel
}

func (n *Node) tagForEdge(tags ...string) {
	tags = append([]string{}, tags...)
	_, err := n.API().UpdateNode(n.c.T.Context(), n.Name, api.NodeUpdate{Tags: &tags})
	testkit.OK(n.c.T, err)
}

// connectEdge starts an edge, and waits until the first node is connected to it.
func (c *Cluster) connectEdge() {
	c.startEdge()
	set(c.T, c.Node(1), "edge.secret", edgeSecret)
	c.Node(1).tagForEdge("edge")
	c.Eventually(time.Minute, "a door at the edge", func() bool {
		status, _ := c.fetchAt(edgeUsers, "https://any.example/")
		return status > 0
	})
}

// fetchAt requests a URL at addr. The status is 0 if there is no response.
func (c *Cluster) fetchAt(addr, url string) (status int, body string) {
	tr := &http.Transport{
		DialContext: func(ctx context.Context, network, _ string) (net.Conn, error) {
			return c.User.DialContext(ctx, network, addr)
		},
		TLSClientConfig: &tls.Config{InsecureSkipVerify: true}, DisableKeepAlives: true,
	}
	r, _ := http.NewRequestWithContext(c.T.Context(), http.MethodGet, url, nil)
	resp, err := tr.RoundTrip(r)
	if err != nil {
		return 0, ""
	}
	defer resp.Body.Close()
	b, _ := io.ReadAll(resp.Body)
	return resp.StatusCode, resp.Header.Get("Location") + string(b)
}

// TestEdgeSetupMistakesAreReported makes each mistake of a setup, and checks what the operator and a user see.
func TestEdgeSetupMistakesAreReported(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 3, func(n *Node) {
			if n.Name != "n3" {
				sharedCertificates(n)
			}
		})
		stop, n1 := c.startEdge(), c.Node(1)
		for _, step := range []struct {
			do                  func()
			node, doctor, doors string
			status              int
		}{
			{func() {}, "n1", "does not have the tag", "[] []", 0},
			{func() { c.Node(3).tagForEdge("edge") }, "n3", "has no TLS", "[] [n3]", 0},
			{func() { n1.tagForEdge("edge") }, "n1", "edge.secret is not set", "[] [n1 n3]", 0},
			{func() { set(t, n1, "edge.secret", edgeSecret+"x") }, "n1", "different secrets", "[] [n1 n3]", 0},
			{func() { set(t, n1, "edge.secret", edgeSecret) }, "n1", "connected", "[n1] [n3]", 404},
			{func() { set(t, n1, "edge.serves", "true") }, "n1", "connected", "[n1] [n3]", 200},
			{func() { n1.tagForEdge() }, "n1", "does not have the tag", "[] [n3]", 0},
			{func() { c.Node(2).tagForEdge("edge") }, "n2", "connected", "[n2] [n3]", 200},
			{stop, "n2", "refused", "[] [n2 n3]", 0},
		} {
			step.do()
			time.Sleep(6 * time.Second)
			client := c.Node(3).API()
			s, err := client.Status(t.Context())
			warned := slices.ContainsFunc(s.Alarms, func(w api.Warning) bool {
				return w.ID == "edge_unreachable/"+edgeInside && w.Severity == api.SeverityCritical
			})
			if err != nil || fmt.Sprint(s.Edges[0].Connected, s.Edges[0].Disconnected) != step.doors || warned != (step.status == 0) {
				t.Errorf("step %q: edges %v, warnings %q, %v; want the connected and disconnected doors %s",
					step.doctor, s.Edges, s.Warnings, err, step.doors)
			}
			report, err := client.DoctorOf(t.Context(), step.node)
			if !slices.ContainsFunc(report.Checks, func(l api.Line) bool {
				return l.Check == "edge "+edgeInside && strings.Contains(l.Seen, step.doctor)
			}) {
				t.Errorf("the doctor has no line about the edge with %q: %+v, %v", step.doctor, report, err)
			}
			if got, _ := c.fetchAt(edgeUsers, "https://bi.example/doc/sales"); got != step.status {
				t.Errorf("%s: status %d, want %d", step.doctor, got, step.status)
			}
		}
	})
}

func TestEdgePublishesNoApplicationByDefault(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 1, sharedCertificates)
		c.connectEdge()
		ctx, client := t.Context(), c.Node(1).API()
		set(t, c.Node(1), "edge.serves", "true")
		_, err := client.PutApplication(ctx, "hr", api.ApplicationSpec{Hosts: []string{"hr.example"}, Engines: []string{"builtin"}})
		testkit.OK(t, err)
		c.Settle()
		if got, _ := c.fetchAt(edgeUsers, "https://hr.example/doc/sales"); got != http.StatusNotFound {
			t.Errorf("GET at a new application through the edge: status %d, want 404", got)
		}
		testkit.OK(t, client.RemoveApplication(ctx, "hr"))
		time.Sleep(time.Second)
		if got, body := c.fetchAt(edgeUsers, "https://hr.example/doc/sales"); !strings.Contains(body, "No application is served") {
			t.Errorf("GET at a removed application through the edge: %d %s, want the page for an unknown address", got, body)
		}
	})
}

func TestEdgeAdmitsNoOneWhoBypassesTheIdentifyingProxy(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 1, sharedCertificates)
		set(t, c.Node(1), "user.source", "header")
		set(t, c.Node(1), "edge.serves", "true")
		c.connectEdge()
		c.Settle()

		if got, body := c.fetchAt(edgeUsers, "https://bi.example/doc/sales"); got != http.StatusForbidden {
			t.Errorf("GET through the edge: %d %s, want 403", got, body)
		}
	})
}

func TestEdgeCanReachNoServiceButTheDoor(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 1, sharedCertificates)
		set(t, c.Node(1), "edge.serves", "true")
		c.connectEdge()
		for _, path := range []string{"/v1/health", "/console/", "/.well-known/usher/load"} {
			if got, body := c.fetchAt(edgeUsers, "https://10.0.0.1:14748"+path); got != http.StatusNotFound {
				t.Errorf("GET %s through the edge: %d %s, want 404", path, got, body)
			}
		}
		for _, protocol := range []transport.Proto{transport.ProtoJoin, transport.ProtoRaft, transport.ProtoSession} {
			nc, _ := c.User.DialContext(t.Context(), "tcp", edgeUsers)
			err := tls.Client(nc, &tls.Config{
				InsecureSkipVerify: true, NextProtos: []string{string(protocol)},
			}).HandshakeContext(t.Context())
			if _ = nc.Close(); !strings.Contains(fmt.Sprint(err), "no application protocol") {
				t.Errorf("handshake for %s through the edge: %v, want \"no application protocol\"", protocol, err)
			}
		}
	})
}

func TestACMEValidatesThroughTheEdge(t *testing.T) {
	t.Setenv("PEBBLE_VA_NOSLEEP", "1")
	t.Setenv("PEBBLE_WFE_NONCEREJECT", "0")
	p := newPebble(t, 1, "tls-alpn-01", 3600)
	p.viaEdge.Store(true)
	p.connectEdge()
	p.setACME("hosts", "bi.example")
	if leaf := p.awaitLeaf("bi.example", p.root, nil); !leaf.Equal(p.verifiedLeaf(edgeUsers, "bi.example", p.root)) {
		t.Error("the edge serves another certificate than the door, want the same")
	}
}
