//go:build linux

package main

import (
	"bytes"
	"errors"
	"io"
	"os"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/scripts/kit/report"
)

func TestParseAppliesSizeDefaultsAndRejectsBadFlags(t *testing.T) {
	for _, tc := range []struct {
		name string
		args []string
		runs int // 0 means a usage error
		size string
	}{
		{"the smallest size", []string{"--binary", "x"}, 1, "smoke"},
		{"a size", []string{"nightly", "--binary", "x"}, 12, "nightly"},
		{"a seed is one run", []string{"nightly", "--binary", "x", "--seed", "7"}, 1, "nightly"},
		{"a seed with runs", []string{"nightly", "--binary", "x", "--seed", "7", "--runs", "3"}, 3, "nightly"},
		{"faults", []string{"--binary", "x", "--faults", "kill, pause"}, 1, "smoke"},
		{"no such size", []string{"huge", "--binary", "x"}, 0, ""},
		{"no such fault", []string{"--binary", "x", "--faults", "rain"}, 0, ""},
		{"too few nodes", []string{"--binary", "x", "--nodes", "2"}, 0, ""},
		{"words behind", []string{"--binary", "x", "--keep", "more"}, 0, ""},
		{"no such flag", []string{"--binary", "x", "--maybe"}, 0, ""},
	} {
		t.Run(tc.name, func(t *testing.T) {
			o, err := parse(t.Context(), tc.args, io.Discard, io.Discard)
			switch {
			case tc.runs == 0 && !errors.Is(err, report.ErrUsage):
				t.Errorf("parse(%q) = %+v, %v, want a usage error", tc.args, o, err)
			case tc.runs != 0 && (err != nil || o.runs != tc.runs || o.size.Name != tc.size || o.seed == 0):
				t.Errorf("parse(%q) = %d runs of %s with seed %d, %v, want %d of %s with a seed",
					tc.args, o.runs, o.size.Name, o.seed, err, tc.runs, tc.size)
			}
		})
	}
}

// Runs with custom flags neither resume nor modify the saved series.
func TestInterruptedReleaseSeriesResumesOnSameSource(t *testing.T) {
	for _, tc := range []struct {
		name string
		args []string
		done int  // finished runs that are kept
		left bool // whether the saved state remains after the series
	}{
		{"the same", []string{"--tree", "a"}, 2, false},
		{"another tree", []string{"--tree", "b"}, 0, false},
		{"fresh", []string{"--tree", "a", "--fresh"}, 0, false},
		{"a seed", []string{"--tree", "a", "--seed", "41"}, 0, true},
		{"faults", []string{"--tree", "a", "--faults", "kill"}, 0, true},
		{"steps", []string{"--tree", "a", "--steps", "3"}, 0, true},
		{"runs", []string{"--tree", "a", "--runs", "2"}, 0, true},
	} {
		t.Run(tc.name, func(t *testing.T) {
			dir := t.TempDir()
			of := func(args []string) *series {
				o, err := parse(t.Context(), append([]string{"release", "--binary", "x", "--out", dir}, args...), io.Discard, io.Discard)
				testkit.OK(t, err)
				return &series{options: o}
			}
			first := of(nil)
			first.state = state{Tree: "a", Seed: 41, Results: []result{{Seed: 41}, {Seed: 42}}}
			testkit.OK(t, first.save())
			before, err := os.ReadFile(first.file())
			testkit.OK(t, err)
			s := of(tc.args)
			if err := s.resume(); err != nil || len(s.state.Results) != tc.done || tc.done > 0 && s.state.Seed != 41 {
				t.Errorf("resume = %v with the state %+v, want %d results, and seed 41 if any", err, s.state, tc.done)
			}
			if err := errors.Join(s.save(), s.forget()); err != nil {
				t.Error(err)
			}
			if after, err := os.ReadFile(first.file()); tc.left != (err == nil) || tc.left && !bytes.Equal(before, after) {
				t.Errorf("saved state afterwards = %q, %v, want unchanged: %t, or else removed", after, err, tc.left)
			}
		})
	}
}

// TestNewSeriesDoesNotInheritEarlierFailures checks that a new series does not inherit the failures of a completed one.
func TestNewSeriesDoesNotInheritEarlierFailures(t *testing.T) {
	o, err := parse(t.Context(), []string{"release", "--binary", "x", "--out", t.TempDir()}, io.Discard, io.Discard)
	testkit.OK(t, err)
	s := &series{options: o, out: io.Discard, state: state{Tree: o.Tree, Results: make([]result, o.runs)}}
	s.state.Results[7].fail("leaks", "a veth")
	testkit.OK(t, s.save())
	if err := s.run(t.Context()); !errors.Is(err, errFailed) {
		t.Fatalf("run = %v, want errFailed", err)
	}
	if _, err := os.Stat(s.file()); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("Stat of the saved state = %v, want it removed", err)
	}
}

func TestRerunCommandIncludesAllPlanFlags(t *testing.T) {
	args := []string{"nightly", "--binary", "x", "--faults", "kill,pause", "--steps", "3", "--sessions", "9"}
	o, err := parse(t.Context(), args, io.Discard, io.Discard)
	testkit.OK(t, err)
	got := (&series{options: o}).again(result{Seed: 5, Nodes: 5})
	if want := "scripts/lab.sh nightly --seed 5 --nodes 5 --steps 3 --sessions 9 --faults kill,pause"; got != want {
		t.Errorf("rerun command = %s, want %s", got, want)
	}
}

func TestStepMatchesOnlyWholeFaultNames(t *testing.T) {
	s := stepResult{What: "power-cut-all 1s with kill leader 2s"}
	if !s.has("power-cut-all") || !s.has("kill") || s.has("power-cut") || s.has("kill-all") {
		t.Errorf("has matches the wrong faults for %q, want power-cut-all and kill only", s.What)
	}
	if got := most([]time.Duration{1, 3, 2}); got != 3 {
		t.Errorf("most(1ns, 3ns, 2ns) = %s, want 3ns", got)
	}
}
