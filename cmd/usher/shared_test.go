package main

import (
	"encoding/base64"
	"encoding/pem"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/cmd/usher/internal/command/commandtest"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

func TestServersWithoutAnAgentAreManagedByTheirNames(t *testing.T) {
	tlsServer := httptest.NewTLSServer(nil)
	tlsServer.Close()
	root, ca := tlsServer.Certificate().Raw, filepath.Join(t.TempDir(), "ca.pem")
	commandtest.PutFile(t, ca, string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: root})), 0o600)
	id := peer.MakeEngineID(id1, "far-2")
	far := api.Application{Name: "far", EngineNames: []string{"far", "far-2"}, ApplicationSpec: api.ApplicationSpec{
		Hosts: []string{"far.example"}, EngineURLs: []string{"https://a.example", "https://b.example"},
	}}
	for line, want := range map[string]string{
		"node set --engine far-2 --weight 7":                     "far-2 has the weight 7",
		"node set --engine near --weight 7":                      `no server without an agent is named "near"`,
		"node drain --engine far-2 --deadline 1s":                "with 2 sessions left, idle since",
		"node set --weight 7":                                    "exit 2",
		"application set far --remove-engine far-2":              `"engine_urls":["https://a.example"]`,
		"application set far --remove-engine https://a.example/": `"engine_urls":["https://b.example"]`,
		"application set far --remove-engine far-3":              `defines no engine "far-3"`,
		"application set far --engine-tls-name far-2=b.internal": `"engine.certificate_names":"far-2=b.internal"`,
		"application set far --engine-ca " + ca:                  base64.StdEncoding.EncodeToString(root),
		"application set far --engine-ca testdata/password.txt":  "give the certificate of the CA",
	} {
		f, server := newFixture(t), newFakeAPI(t)
		server.fill()
		server.on("GET /v1/cluster", api.Cluster{FeatureLevel: fsm.FeatureLevel})
		shared := api.Engine{ID: id, Name: "far-2", Node: ref(id1, "bi-1"), Shared: true, Weight: 7}
		shared.State, shared.Sessions, shared.AbsentSessions = peer.StateDraining, 2, 2
		server.on("POST /v1/engines/"+string(id)+"/drain", shared)
		server.on("GET /v1/engines/"+string(id), shared)
		now := f.Now()
		f.Now = func() time.Time { now = now.Add(time.Second); return now }
		server.on("GET /v1/engines", api.List[api.Engine]{Items: []api.Engine{{Name: "near"}, shared}})
		server.on("PATCH /v1/engines/"+string(id), shared)
		server.on("GET /v1/applications/far", far)
		server.on("PUT /v1/applications/far", far)
		expectParts(t, line, runCommand(t, f, server, strings.Fields(line)...), []string{want}, nil)
	}
}
