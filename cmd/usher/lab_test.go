//go:build lab

package main

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
)

func TestSteppedClockChangesWallTimeButNotDurations(t *testing.T) {
	for _, by := range []time.Duration{time.Second, -time.Second, 3 * time.Hour, -48 * time.Hour, 200 * 24 * time.Hour} {
		before := time.Now()
		after := stepped(before, by)
		if got := after.Round(0).Sub(before.Round(0)); got != by {
			t.Errorf("stepped by %s moved the wall clock by %s, want the same", by, got)
		}
		if got := after.Sub(before); got != 0 {
			t.Errorf("stepped by %s moved the monotonic clock by %s, want 0", by, got)
		}
		if after.Location() != before.Location() {
			t.Errorf("stepped by %s changed the location, want it kept", by)
		}
	}
}

func TestLabClockFollowsItsFile(t *testing.T) {
	file := filepath.Join(t.TempDir(), "clock")
	c := &labClock{file: file}
	start := time.Now()
	for i, step := range []struct {
		text string
		want time.Duration
	}{{"", 0}, {"1h0m0s", time.Hour}, {"nonsense", time.Hour}, {"-90s\n", -90 * time.Second}} {
		testkit.OK(t, os.WriteFile(file, []byte(step.text), 0o600))
		if got := c.offset(start.Add(time.Duration(i) * labClockInterval)); got != step.want {
			t.Errorf("offset with the file %q = %s, want %s", step.text, got, step.want)
		}
	}
}

func TestWallClockWithoutAFileIsTheSystemClock(t *testing.T) {
	now := wallClock(func(string) (string, bool) { return "", false })
	if d := time.Since(now()).Abs(); d > time.Minute {
		t.Errorf("the wall clock is off by %s, want the system's time", d)
	}
}

func TestReloadDelayAppliesOnlyToTheNamedDocument(t *testing.T) {
	of := func(text string) func(string) time.Duration {
		return reloadDelay(func(name string) (string, bool) { return text, name == labReloadVariable })
	}
	if delay := of("stock=3s"); delay == nil || delay("stock") != 3*time.Second || delay("sales") != 0 {
		t.Error("reloadDelay(stock=3s) is wrong, want 3s for stock and 0 for sales")
	}
	for _, text := range []string{"", "3s", "stock=long"} {
		if of(text) != nil {
			t.Errorf("reloadDelay(%q) is not nil, want no delay", text)
		}
	}
}
