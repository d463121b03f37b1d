package clustertest

import (
	"net/http"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm"
)

// licenseCases returns the test cases for the settings of licenses and seats.
func licenseCases() []settingCase {
	const key = "usher-license-signer-O2onvM62pC1io6jQKm8Nc2UyFXcd4kOmOsBIoYtZ2ik"
	check := func(c *clusterWithEngines, n *Node, text string) (api.LicenseChange, error) {
		return c.apis[n.Name].CheckLicense(c.T.Context(), api.LicenseSpec{Text: text})
	}
	return []settingCase{
		{key: "license.aliases", value: "PLACES=session", inEffect: func(c *clusterWithEngines, n *Node) bool {
			got, err := check(c, n, "PLACES;5")
			return err == nil && got.License.Limited
		}},
		{key: "license.trusted_keys", value: key, inEffect: func(c *clusterWithEngines, n *Node) bool {
			_, err := check(c, n, "SESSION_CALS;5")
			return problemCode(err) == string(api.CodeInvalid)
		}},
		{key: "license.required", value: "true", inEffect: func(c *clusterWithEngines, n *Node) bool {
			_, why := n.Agent.View().SeatFor(fsm.SeatRequest{Node: n.Agent.ID()}, 0)
			return why != nil
		}},
		{key: "license.assign", value: "none", begin: applyLicense("NAMED_CALS;5\nSESSION_CALS;5"),
			end: (*clusterWithEngines).removeLicense, inEffect: func(c *clusterWithEngines, n *Node) bool {
				kind, why := n.Agent.View().SeatFor(fsm.SeatRequest{Node: n.Agent.ID(), User: "ada"}, 0)
				return why == nil && kind == fsm.SeatSession
			}},
		{
			key: "license.one_machine", value: "false", begin: applyLicense("NAMED_CALS;50"), end: (*clusterWithEngines).removeLicense,
			inEffect: admitsSecondMachine, requires: map[string]string{"user.source": "header", "door.trusted_networks": "10.9.9.0/24"},
		},
		{key: "license.grace", value: "1h", begin: applyLicense("SESSION_CALS;40"), end: (*clusterWithEngines).removeLicense,
			inEffect: func(c *clusterWithEngines, n *Node) bool {
				time.Sleep(10 * time.Second) // each node checks its lease every few seconds
				return n.Agent.View().SeatLease(n.Agent.ID()) != nil
			}},
	}
}

// applyLicense returns a function that applies a license under which all nodes may be active.
func applyLicense(seats string) func(*clusterWithEngines) {
	return func(c *clusterWithEngines) {
		at, client := c.randomAPI()
		if _, err := client.ApplyLicense(c.T.Context(), api.LicenseSpec{Text: "NUMBER_OF_CLUSTER_NODES;9\n" + seats}); err != nil {
			c.T.Fatalf("apply a license on %s: %v", at, err)
		}
		c.Settle()
	}
}

func (c *clusterWithEngines) removeLicense() {
	at, api := c.randomAPI()
	if _, err := api.RemoveLicense(c.T.Context()); err != nil {
		c.T.Fatalf("remove the license on %s: %v", at, err)
	}
}

// admitsSecondMachine reports whether a user who has a session gets another one from elsewhere.
func admitsSecondMachine(c *clusterWithEngines, n *Node) bool {
	who := c.uniqueName("user")
	here := c.NewBrowser(n).Get("/", "X-Forwarded-User", who, "X-Forwarded-For", "203.0.113.1")
	there := c.NewBrowser(c.next(n)).Get("/", "X-Forwarded-User", who, "X-Forwarded-For", "203.0.113.2")
	if here.status != http.StatusOK {
		c.T.Errorf("%s: the first session of %s gets status %d, want 200", c.step, who, here.status)
	}
	return there.status == http.StatusOK
}
