package console

import (
	"strings"
	"testing"

	"github.com/ushercluster/usher/agent/api"
)

func TestSurvives(t *testing.T) {
	library := func(files int, complete ...bool) []api.Library {
		l := api.Library{Name: "documents", Files: files}
		for _, c := range complete {
			l.Whole += b2i(c)
		}
		return []api.Library{l}
	}
	for _, tt := range []struct {
		name              string
		voters, reachable int
		libraries         []api.Library
		want              string
	}{
		{"one server", 1, 1, nil, "would not survive"},
		{"two", 2, 2, nil, "would stop all changes"},
		{"three, of which one is away", 3, 2, nil, "would stop all changes"},
		{"three", 3, 3, nil, "would survive one lost disk"},
		{"five", 5, 5, library(1, true, true, true), "would survive 2 lost disks"},
		{"five, with two copies of files", 5, 5, library(1, true, true), "would survive one lost disk"},
		{"one copy is whole", 3, 3, library(1, true, false), "Files could be lost"},
		{"an empty library", 3, 3, library(0), "would survive one lost disk"},
	} {
		v := &visit{Cluster: api.Status{Servers: api.Servers{Voters: tt.voters, Reachable: tt.reachable}}}
		if got := v.survives(tt.libraries).Title; !strings.Contains(got, tt.want) {
			t.Errorf("%s: %q, want %q", tt.name, got, tt.want)
		}
	}
}
