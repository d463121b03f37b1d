package main

import (
	"strings"
	"testing"

	"github.com/ushercluster/usher/agent/api"
)

func TestPresetsWorkDuringAnUpgrade(t *testing.T) {
	for level, want := range map[uint32]bool{9: false, 10: true} {
		server := newFakeAPI(t)
		server.fill()
		server.on("GET /v1/cluster", api.Cluster{FeatureLevel: level})
		got := runCommand(t, newFixture(t), server, "application", "set", "grafana", "--preset", "shiny")
		if !strings.Contains(got, "/usher-health") || strings.Contains(got, `"engine.cores":"1"`) != want {
			t.Errorf("at level %d:\n%s", level, got)
		}
	}
}
