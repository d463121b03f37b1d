package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"software.sslmate.com/src/go-pkcs12"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
)

func TestCertificateThatReplacesAutomaticOnesAsksOnlyOnATerminal(t *testing.T) {
	future := time.Date(2999, 1, 1, 0, 0, 0, 0, time.UTC)
	pair, _ := testkit.Certificate(t, future, "*.example.com")
	pfx, err := pkcs12.Modern.Encode(pair.PrivateKey, pair.Leaf, nil, "")
	testkit.OK(t, err)
	file := filepath.Join(t.TempDir(), "wildcard.pfx")
	testkit.OK(t, os.WriteFile(file, pfx, 0o600))

	for _, tt := range []struct {
		host, typed string
		asks, adds  bool
	}{
		{"www.example.com", "n\n", true, false},
		{"www.example.com", "y\n", true, true},
		{"www.example.com", "", false, true}, // a script
		{"www.example.org", "n\n", false, true},
	} {
		f, server := newFixture(t), newFakeAPI(t)
		public := api.DoorCertificate{Source: api.CertificateFromACME, Hosts: []string{tt.host}, Expires: future}
		server.on("GET /v1/certificates", api.List[api.DoorCertificate]{Items: []api.DoorCertificate{public}})
		server.on("POST /v1/certificates", api.DoorCertificate{})
		f.Vars["USHER_ADDRESS"], f.Terminal.In, f.Stdin = server.URL, tt.typed != "", strings.NewReader(tt.typed)

		_, _, stderr := f.Do("cluster", "certificate", "add", file)
		asks, adds := strings.Contains(stderr, "certificates of "+tt.host), strings.Contains(server.requests(), "POST")
		if asks != tt.asks || adds != tt.adds {
			t.Errorf("%s, typing %q: asks: %t, adds: %t, want %t and %t\n%s", tt.host, tt.typed, asks, adds, tt.asks, tt.adds, stderr)
		}
	}
}
