package clustertest

import (
	"crypto/x509"
	"encoding/pem"
	"io"
	"maps"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
)

// publicKeys returns the keys that a door publishes for engines.
func publicKeys(t *testing.T, n *Node, client *http.Client) string {
	t.Helper()
	resp, err := client.Get(n.Door() + "/usher/keys")
	if err != nil {
		t.Error(err)
		return ""
	}
	defer resp.Body.Close()
	b, _ := io.ReadAll(resp.Body)
	return string(b)
}

// assertionCases returns the test cases for the settings that pass a user's identity to engines.
func assertionCases() []settingCase {
	withUser := func(more ...string) map[string]string {
		all := map[string]string{"user.source": "header", "door.trusted_networks": "10.9.9.0/24"}
		for i := 0; i+1 < len(more); i += 2 {
			all[more[i]] = more[i+1]
		}
		return all
	}
	receives := func(header, name string) func(*clusterWithEngines, *Node) bool {
		return func(c *clusterWithEngines, n *Node) bool {
			s := c.NewBrowser(n).Get("/", "X-Forwarded-User", "ada@corp.example", header, "root")
			return s.Header.Get(header) == name
		}
	}
	grafana := withUser("engine.identity", "grafana")
	named := maps.Clone(grafana)
	named["engine.identity_name"] = `{domain}\{name}`
	return []settingCase{
		{key: "engine.identity", value: "grafana", requires: withUser(), inEffect: receives("X-Webauth-User", "ada@corp.example")},
		{key: "engine.identity_name", value: "{name}", requires: grafana, inEffect: receives("X-Webauth-User", "ada")},
		{key: "engine.identity_domains", value: "corp.example=CORP", requires: named, inEffect: receives("X-Webauth-User", `CORP\ada`)},
		{key: "engine.identity_headers", value: "X-Acme-Login", requires: withUser("engine.identity",
			"headers"), inEffect: receives("X-Acme-Login", "ada@corp.example")},
		{key: "engine.identity_certificate", value: "2", requires: withUser("engine.identity", "qliksense"),
			inEffect: func(c *clusterWithEngines, n *Node) bool {
				return strings.HasPrefix(publicKeys(c.T, n, c.NewBrowser(n).client), "Certificate 2, whose key signs now")
			}},
	}
}

func TestDoorsPublishSameSigningKeysWhileAnApplicationNeedsThem(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 3)
		ctx, client := t.Context(), c.Node(1).API()
		if keys := c.Node(1).Agent.View().Secrets("assertion-"); len(keys) > 0 {
			t.Errorf("before any application needs them, the cluster has %d signing keys, want 0", len(keys))
		}

		// Two applications need keys, and all doors publish the same ones.
		set(t, c.Node(1), "engine.identity", "qliksense")
		spec := api.ApplicationSpec{
			Hosts: []string{"grafana.example"}, Engines: []string{"grafana*"},
			Settings: map[string]string{"engine.identity": "grafana-jwt"},
		}
		_, err := client.PutApplication(ctx, "grafana", spec)
		testkit.OK(t, err)
		c.Settle()
		first := ""
		for i := range 3 {
			text := publicKeys(t, c.Node(1+i), c.Browser())
			block, _ := pem.Decode([]byte(text))
			if block == nil {
				t.Fatalf("GET /usher/keys = %q, want a certificate", text)
			}
			if _, err := x509.ParseCertificate(block.Bytes); err != nil {
				t.Error(err)
			}
			if first == "" {
				first = text
			}
			if text != first {
				t.Errorf("%s publishes other keys than n1, want the same", c.Node(1+i).Name)
			}
		}
		v := c.Node(2).Agent.View()
		if ring, certified := len(v.Secrets("assertion-key/")), len(v.Secrets("assertion-certificate/")); ring != 1 || certified != 2 {
			t.Errorf("the state has %d keys in the key set and %d with a certificate, want 1 and 2", ring, certified)
		}

		// The key set is deleted with the application that needs it.
		testkit.OK(t, client.RemoveApplication(ctx, "grafana"))
		c.Eventually(2*time.Second, "removal of the unused keys", func() bool {
			return len(c.Node(1).Agent.View().Secrets("assertion-key/")) == 0
		})
	})
}
