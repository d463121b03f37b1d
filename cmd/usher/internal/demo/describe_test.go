package demo

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/engine/builtin"
)

func TestElectionIsListedAmongTheRunsUntilItIsTooOld(t *testing.T) {
	var runs []api.Occurrence
	for due := int64(240); due > 0; due -= 30 {
		runs = append(runs, api.Occurrence{Due: time.Unix(due, 0), State: "succeeded"})
	}

	for elected, want := range map[int64]string{
		250: "250* 240 210 180 150 120 90",
		200: "240 210 200* 180 150 120 90",
		40:  "240 210 180 150 120 90 60",
	} {
		var got []string
		for _, e := range eventsOf(runs, []builtin.DemoEvent{{At: time.Unix(elected, 0), Node: "*"}}) {
			got = append(got, fmt.Sprint(e.At.Unix())+e.Node)
		}
		if strings.Join(got, " ") != want {
			t.Errorf("with an election at %d, the events are %v, want %s", elected, got, want)
		}
	}
}

func TestSeatsOfEndedSessionsAreNotInUse(t *testing.T) {
	license := api.License{Standing: "valid", Seats: []api.SeatUse{
		{Kind: "session", Owned: 5, Taken: 4, Returning: 3}, {Kind: "usage", Owned: 9},
	}}
	got := replicaOf(license, api.Setting{Value: "30m", Source: api.SourceDefault})
	if want := (builtin.DemoReplica{License: "valid", Seats: 5, InUse: 1, Held: 3, Setting: "30m"}); *got != want {
		t.Errorf("replicaOf = %+v, want %+v", *got, want)
	}
}

func TestDemoLicenseIsAPlainFile(t *testing.T) {
	code, out, err := envFixture(t).Do("demo", "license")
	if want := "NUMBER_OF_CLUSTER_NODES;9\nSESSION_CALS;5\n"; code != 0 || out != want {
		t.Errorf("demo license: exit %d, %q%s; want %q", code, out, err, want)
	}
}
