package main

import (
	"encoding/json"
	"path/filepath"
	"strings"
	"testing"

	"github.com/ushercluster/usher/agent/api"
)

func TestImportSenseGolden(t *testing.T) {
	none := func(*fakeAPI) {}
	proxies, balancing := "testdata/qliksense-proxies.json", "testdata/qliksense-rules.json"
	for _, tt := range []errorCase{
		{"dry-run", []string{proxies, balancing, "--domain", "bi.example.com"}, none},
		{"made", []string{proxies, balancing, "--domain", "bi.example.com", "--yes"}, none},
		{"rules-alone", []string{balancing}, none},
		{"no-domain", []string{proxies}, none},
		{"bad-domain", []string{proxies, "--domain", "https://bi.example.com"}, none},
		{"other-file", []string{"testdata/settings.json", "--yes"}, none},
		{"absent", []string{"testdata/absent.json"}, none},
		{"denied", []string{balancing}, func(a *fakeAPI) { a.on("GET /v1/whoami", api.Whoami{Kind: "token", Role: "operator"}) }},
		{"half-way", []string{proxies, "--domain", "bi.example.com", "--yes"}, func(a *fakeAPI) {
			a.on("PUT /v1/applications/hdr", refused(503, api.CodeNoQuorum, "no quorum: 1 of 3 servers reachable", ""))
		}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			f, a := newFixture(t), newFakeAPI(t)
			importable(a)
			a.on("GET /v1/applications", api.List[api.Application]{Items: []api.Application{}})
			a.on("GET /v1/rules", api.List[api.Rule]{Items: []api.Rule{}})
			a.on("GET /v1/providers", api.List[api.Provider]{Items: []api.Provider{}})
			for _, name := range []string{"sense", "hdr", "sales-emea", "jwt"} {
				a.on("PUT /v1/applications/"+name, api.Application{Name: name})
				a.on("PUT /v1/rules/"+name, api.Rule{Name: name})
				a.on("PUT /v1/providers/"+name, api.Provider{Name: name})
			}
			tt.fill(a)
			args := append([]string{"import", "qliksense"}, tt.args...)
			asText := runCommand(t, f, a, args...)
			programs := runCommand(t, f, a, append(args, "--output", "json")...)
			if out := f.out.String(); out != "" && !json.Valid([]byte(out)) {
				t.Errorf("--output json printed no JSON:\n%s", out)
			}
			// the request must contain the secret, which the cluster encrypts
			shown := strings.ReplaceAll(asText+programs, `"secret":"canary"`, `"secret":"..."`)
			if strings.Contains(shown, "canary") {
				t.Error("a secret is shown")
			}
			golden(t, filepath.Join("import", "sense-"+tt.name+".txt"), strings.ReplaceAll(asText+"\n"+programs, "canary", "..."))
		})
	}
}
