package main

import (
	"bytes"
	"encoding/json"
	"net/http"
	"regexp"
	"strings"
	"testing"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
)

// failAllEngines changes every response as if each healthy engine failed its users.
func (a *fakeAPI) failAllEngines(t *testing.T) {
	for request, respond := range a.answers {
		a.answers[request] = func(r *http.Request) answer {
			as := respond(r)
			switch as.body.(type) {
			case []byte, *api.Problem:
				return as
			}

			body, err := json.Marshal(as.body)
			testkit.OK(t, err)
			body = bytes.ReplaceAll(body, []byte(`"health":"healthy"`), []byte(`"health":"healthy","failing":true`))
			body = regexp.MustCompile(`"engines_healthy":(\d+)`).ReplaceAll(body, []byte(`$0,"engines_failing":$1`))
			as.body = regexp.MustCompile(`"healthy":(\d+)`).ReplaceAll(body, []byte(`"healthy":0,"failing":$1`))
			return as
		}
	}
}

func TestNoCommandCallsAFailingEngineHealthy(t *testing.T) {
	testtier.Cluster(t, "runs every command")
	claim := regexp.MustCompile(`(?m)  healthy\b|[1-9] of \d healthy|  [1-9]/\d  |  available\b`)

	marked := 0
	for _, line := range commandLines("") {
		f, server := newFixture(t), newFakeAPI(t)
		server.fill()
		server.on("GET /v1/application-status", api.List[api.ApplicationStatus]{Items: []api.ApplicationStatus{
			{Name: "grafana", Engines: 2, Healthy: 2}, {Name: "default", Engines: 1, Healthy: 1},
		}})
		server.failAllEngines(t)
		runCommand(t, f, server, line.args...)

		out := f.Out.String()
		if found := claim.FindString(out); found != "" {
			t.Errorf("usher %s prints %q although all engines fail:\n%s", strings.Join(line.args, " "), found, out)
		}
		if strings.Contains(out, "failing") {
			marked++
		}
	}
	if marked < 4 {
		t.Errorf("%d commands mark the failing engines, want at least the status, the lists and the node", marked)
	}
}

func TestWeightOfZeroPointsToADrain(t *testing.T) {
	got := runCommand(t, newFixture(t), newFakeAPI(t), "node", "set", "bi-1", "--weight", "0")
	expectParts(t, "node set --weight 0", got, []string{"exit 2", "usher node drain"}, nil)
}
