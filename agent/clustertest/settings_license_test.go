package clustertest

import (
	"net/http"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm"
)

// licenseChanges are the settings of licenses and seats.
func licenseChanges() []change {
	const key = "usher-license-signer-O2onvM62pC1io6jQKm8Nc2UyFXcd4kOmOsBIoYtZ2ik"
	check := func(b *bench, n *Node, text string) (api.LicenseChange, error) {
		return b.apis[n.Name].CheckLicense(b.T.Context(), api.LicenseSpec{Text: text})
	}
	return []change{
		{key: "license.aliases", value: "PLACES=session", felt: func(b *bench, n *Node) bool {
			c, err := check(b, n, "PLACES;5")
			return err == nil && c.License.Limited
		}},
		{key: "license.trusted_keys", value: key, felt: func(b *bench, n *Node) bool {
			_, err := check(b, n, "SESSION_CALS;5")
			return problemCode(err) == string(api.CodeInvalid)
		}},
		{key: "license.required", value: "true", felt: func(b *bench, n *Node) bool {
			_, why := n.Agent.View().SeatFor(fsm.SeatRequest{Node: n.Agent.ID()}, 0)
			return why != nil
		}},
		{key: "license.assign", value: "none", begin: licensed("NAMED_CALS;5\nSESSION_CALS;5"), end: (*bench).unlicensed, felt: func(b *bench, n *Node) bool {
			kind, why := n.Agent.View().SeatFor(fsm.SeatRequest{Node: n.Agent.ID(), User: "ada"}, 0)
			return why == nil && kind == fsm.SeatSession
		}},
		{
			key: "license.one_machine", value: "false", begin: licensed("NAMED_CALS;50"), end: (*bench).unlicensed, felt: comesFromTwoMachines,
			with: map[string]string{"user.source": "header", "door.trusted_networks": "10.9.9.0/24"},
		},
		{key: "license.grace", value: "1h", begin: licensed("SESSION_CALS;40"), end: (*bench).unlicensed, felt: func(b *bench, n *Node) bool {
			time.Sleep(10 * time.Second) // it looks every few seconds
			return n.Agent.View().SeatLease(n.Agent.ID()) != nil
		}},
	}
}

// licensed puts a license in force that lets all nodes be active.
func licensed(seats string) func(*bench) {
	return func(b *bench) {
		at, client := b.random()
		if _, err := client.ApplyLicense(b.T.Context(), api.LicenseSpec{Text: "NUMBER_OF_CLUSTER_NODES;9\n" + seats}); err != nil {
			b.T.Fatalf("apply a license on %s: %v", at, err)
		}
		b.Settle()
	}
}

func (b *bench) unlicensed() {
	at, api := b.random()
	if _, err := api.RemoveLicense(b.T.Context()); err != nil {
		b.T.Fatalf("remove the license on %s: %v", at, err)
	}
}

// comesFromTwoMachines reports whether a user who has a session gets another one from elsewhere.
func comesFromTwoMachines(b *bench, n *Node) bool {
	who := b.name("user")
	here := b.user(n).get("/", "X-Forwarded-User", who, "X-Forwarded-For", "203.0.113.1")
	there := b.user(b.next(n)).get("/", "X-Forwarded-User", who, "X-Forwarded-For", "203.0.113.2")
	if here.status != http.StatusOK {
		b.T.Errorf("%s: the first session of %s gets status %d", b.doing, who, here.status)
	}
	return there.status == http.StatusOK
}
