package clustertest

import (
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
)

func TestUnknownHostIsNotReportedAsAnOutage(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 1, func(n *Node) { n.Config.Engines = []string{"wiki=builtin"} })
		for name, engines := range map[string]string{"wiki": "wiki*", "empty": "absent*"} {
			spec := api.ApplicationSpec{Hosts: []string{name + ".example"}, Engines: []string{engines}}
			_, err := c.Node(1).API().PutApplication(t.Context(), name, spec, api.IfAbsent())
			testkit.OK(t, err)
		}
		c.Settle()
		for host, want := range map[string]struct {
			status int
			code   string
		}{
			"wiki.example":  {http.StatusOK, ""},
			"10.0.0.1":      {http.StatusNotFound, "unknown_host"},
			"empty.example": {http.StatusServiceUnavailable, "no_engine"},
		} {
			if status, _, code := ask(t, c, c.Node(1), host, "/doc/sales"); status != want.status || code != want.code {
				t.Errorf("GET at %s: %d %s, want %d %s", host, status, code, want.status, want.code)
			}
		}
	})
}

// A door that has just started knows nothing by gossip of a node that is down.
func TestDefaultApplicationWhoseNodeIsDownIsReportedAsAnOutage(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 2, func(n *Node) {
			if n.Name == "n1" {
				n.Config.Engines = []string{"wiki=builtin"}
			}
		})
		spec := api.ApplicationSpec{Hosts: []string{"wiki.example"}, Engines: []string{"wiki*"}}
		_, err := c.Node(1).API().PutApplication(t.Context(), "wiki", spec, api.IfAbsent())
		testkit.OK(t, err)
		c.Settle()
		c.Node(1).Stop()
		c.Node(2).Stop()
		c.Node(1).Start()
		c.Eventually(time.Minute, "door that serves the wiki", func() bool {
			return c.NewBrowser(c.Node(1)).OnHost("wiki.example").Get("/doc/sales").status == http.StatusOK
		})
		if status, _, code := ask(t, c, c.Node(1), "any.example", "/doc/sales"); status != http.StatusServiceUnavailable {
			t.Errorf("GET at the default application: %d %s, want 503", status, code)
		}
	})
}

func TestPort80ExplainsAnUnknownHost(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 1, twoEngines(t))
		c.putSite("wiki", "wiki.corp.internal", "door.https", "true")
		if status, page := c.fetchAt(c.Node(1).Host.IP()+":80", "http://wiki/"); !strings.Contains(page, "Check the host name") {
			t.Errorf("GET http://wiki/: %d %s, want the advice to check the host name", status, page)
		}
	})
}
