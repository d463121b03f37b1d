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
)

// publicKeys are what engines can read at a door.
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

// assertionChanges returns the test cases for the settings that pass a user's identity to engines.
func assertionChanges() []change {
	told := func(more ...string) map[string]string {
		all := map[string]string{"user.source": "header", "door.trusted_networks": "10.9.9.0/24"}
		for i := 0; i+1 < len(more); i += 2 {
			all[more[i]] = more[i+1]
		}
		return all
	}
	hears := func(header, name string) func(*bench, *Node) bool {
		return func(b *bench, n *Node) bool {
			s := b.user(n).get("/", "X-Forwarded-User", "ada@corp.example", header, "root")
			return s.Header.Get(header) == name
		}
	}
	grafana := told("engine.identity", "grafana")
	named := maps.Clone(grafana)
	named["engine.identity_name"] = `{domain}\{name}`
	return []change{
		{key: "engine.identity", value: "grafana", with: told(), felt: hears("X-Webauth-User", "ada@corp.example")},
		{key: "engine.identity_name", value: "{name}", with: grafana, felt: hears("X-Webauth-User", "ada")},
		{key: "engine.identity_domains", value: "corp.example=CORP", with: named, felt: hears("X-Webauth-User", `CORP\ada`)},
		{key: "engine.identity_headers", value: "X-Acme-Login", with: told("engine.identity", "headers"), felt: hears("X-Acme-Login", "ada@corp.example")},
		{key: "engine.identity_certificate", value: "2", with: told("engine.identity", "qliksense"), felt: func(b *bench, n *Node) bool {
			return strings.HasPrefix(publicKeys(b.T, n, b.user(n).client), "Certificate 2, whose key signs now")
		}},
	}
}

// TestTokensForEngines checks that all doors sign with the same keys, which are created when needed and deleted afterwards.
func TestTokensForEngines(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 3)
		ctx, client := t.Context(), c.Node(1).API()
		if keys := c.Node(1).Agent.View().Secrets("assertion-"); len(keys) > 0 {
			t.Errorf("a cluster that does not need them has %d keys", len(keys))
		}
		set(t, c.Node(1), "engine.identity", "qliksense")
		spec := api.ApplicationSpec{Hosts: []string{"grafana.example"}, Engines: []string{"grafana*"}, Settings: map[string]string{"engine.identity": "grafana-jwt"}}
		if _, err := client.PutApplication(ctx, "grafana", spec); err != nil {
			t.Fatal(err)
		}
		c.Settle()
		first := ""
		for i := range 3 {
			text := publicKeys(t, c.Node(1+i), c.Browser())
			block, _ := pem.Decode([]byte(text))
			if block == nil {
				t.Fatalf("no certificate: %q", text)
			}
			if _, err := x509.ParseCertificate(block.Bytes); err != nil {
				t.Error(err)
			}
			if first == "" {
				first = text
			}
			if text != first {
				t.Errorf("%s has other keys", c.Node(1+i).Name)
			}
		}
		v := c.Node(2).Agent.View()
		if ring, certified := len(v.Secrets("assertion-key/")), len(v.Secrets("assertion-certificate/")); ring != 1 || certified != 2 {
			t.Errorf("%d keys that are read, %d with a certificate", ring, certified)
		}
		if err := client.RemoveApplication(ctx, "grafana"); err != nil {
			t.Fatal(err)
		}
		c.Eventually(2*time.Second, "removal of the keys that nobody needs", func() bool {
			return len(c.Node(1).Agent.View().Secrets("assertion-key/")) == 0
		})
	})
}
