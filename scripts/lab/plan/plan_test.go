package plan

import (
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/base/testkit"
)

func TestSameSeedGivesTheSamePlan(t *testing.T) {
	for _, size := range Sizes() {
		a, err := Make(7, size, Kinds(), 2, 0, false)
		testkit.OK(t, err)
		b, _ := Make(7, size, Kinds(), 2, 0, false)
		if d := cmp.Diff(a, b); d != "" {
			t.Errorf("%s: the same seed gave another plan, want the same (-first +second):\n%s", size.Name, d)
		}
		c, _ := Make(8, size, Kinds(), 2, 0, false)
		if cmp.Equal(a.Steps, c.Steps) {
			t.Errorf("%s: seeds 7 and 8 gave the same plan, want different ones", size.Name)
		}
	}
}

func TestOverlappingFaultsEndTogether(t *testing.T) {
	s := Step{Uses: []Use{{Length: 7 * time.Second}, {After: 4 * time.Second, Length: 6 * time.Second}}}
	if a, b := s.Lasts(0), s.Lasts(1); a != 10*time.Second || b != 6*time.Second {
		t.Errorf("Lasts = %v and %v, want 10s and 6s", a, b)
	}
}

func TestPlansStayWithinFaultAndSizeLimits(t *testing.T) {
	for _, size := range Sizes() {
		pairs := 0
		for seed := range uint64(300) {
			run, err := Make(seed, size, Kinds(), int(seed), 0, false)
			testkit.OK(t, err)
			if len(run.Steps) != size.Steps {
				t.Fatalf("%s, seed %d: plan has %d steps, want %d", size.Name, seed, len(run.Steps), size.Steps)
			}
			for _, s := range run.Steps {
				if len(s.Uses) == 2 {
					pairs++
				}
				checkStep(t, size, run, s)
			}
		}
		if (pairs > 0) != (size.Pairs > 0) {
			t.Errorf("%s: %d steps have two faults, want some: %t", size.Name, pairs, size.Pairs > 0)
		}
	}
}

func checkStep(t *testing.T, size Size, run Run, s Step) {
	t.Helper()
	if s.Rest < 0 || s.Rest > size.Rest {
		t.Errorf("%s, seed %d: rest = %s, want 0 to %s", size.Name, run.Seed, s.Rest, size.Rest)
	}
	for i, u := range s.Uses {
		k, ok := KindOf(u.Fault)
		switch {
		case !ok:
			t.Errorf("%s, seed %d: plan has the fault %s, want only known ones", size.Name, run.Seed, u.Fault)
		case u.Length < k.Min || u.Length > max(k.Min, min(k.Max, size.Longest)):
			t.Errorf("%s, seed %d: %s lasts %s, want %s to %s, capped at %s",
				size.Name, run.Seed, u.Fault, u.Length, k.Min, k.Max, size.Longest)
		case k.Alone && len(s.Uses) > 1:
			t.Errorf("%s, seed %d: %s overlaps another fault, want it alone", size.Name, run.Seed, u.Fault)
		case k.Disks && !run.Disks:
			t.Errorf("%s, seed %d: Disks = false, want true for %s", size.Name, run.Seed, u.Fault)
		case k.Long && !size.Long:
			t.Errorf("%s, seed %d: plan has %s, want no long faults in this size", size.Name, run.Seed, u.Fault)
		case i == 1 && u.After > s.Uses[0].Length:
			t.Errorf("%s, seed %d: the second fault begins after the first ends, want them to overlap", size.Name, run.Seed)
		}
	}
}

func TestPlanUsesEveryFaultBeforeRepeatingAny(t *testing.T) {
	size := Size{Name: "all", Nodes: []int{3}, Steps: len(Kinds()), Long: true, Longest: time.Second}
	run, err := Make(3, size, Kinds(), 0, 0, false)
	testkit.OK(t, err)
	seen := map[string]bool{}
	for _, s := range run.Steps {
		seen[s.Uses[0].Fault] = true
	}
	if len(seen) != len(Kinds()) {
		t.Errorf("plan uses %d kinds of fault, want all %d", len(seen), len(Kinds()))
	}
}

func TestExplicitlyChosenFaultIsPlannedEvenIfTheSizeOmitsIt(t *testing.T) {
	size, _ := SizeOf("smoke")
	k, _ := KindOf("membership")
	run, err := Make(1, size, []Kind{k}, 0, 5, true)
	if err != nil || run.Steps[0].Uses[0].Fault != "membership" || run.Nodes != 5 {
		t.Errorf("Make with a chosen fault = %+v, %v, want membership on 5 nodes", run, err)
	}
	if _, err := Make(1, size, []Kind{k}, 0, 5, false); err == nil {
		t.Error("Make of the smoke size with only a long fault succeeded, want an error")
	}
}

func TestRunRequiresTenOperationsPerPlannedSecond(t *testing.T) {
	run := Run{Steps: []Step{{Uses: []Use{{Length: 2 * time.Second}, {After: time.Second, Length: 3 * time.Second}}, Rest: time.Second}}}
	if got := run.Least(); got != 50 {
		t.Errorf("Least = %d, want ten for each of 5 seconds", got)
	}
}

// TestSmokeSizeCoversAllItsListedFaults catches misspelled fault names in the smoke list, which would otherwise be ignored.
func TestSmokeSizeCoversAllItsListedFaults(t *testing.T) {
	size, _ := SizeOf("smoke")
	if got := len(sized(size, Kinds())); got != len(smoke()) || size.Steps < len(smoke()) {
		t.Errorf("smoke size has %d known faults and %d steps, want %d faults and a step for each", got, size.Steps, len(smoke()))
	}
}
