package detection

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/ushercluster/usher/scripts/lab/world"
)

func times(ms ...int) []time.Duration {
	var out []time.Duration
	for _, n := range ms {
		out = append(out, time.Duration(n)*time.Millisecond)
	}
	return out
}

func TestGoals(t *testing.T) {
	byDefault := how{defaultElection, true}
	for name, tc := range map[string]struct {
		m      measurement
		missed []string // prefixes of goal names
	}{
		"kills at their goals": {measurement{outages: []outage{{byDefault, "killed", times(60, 30, 250), 0}}}, nil},
		"kills are slow":       {measurement{outages: []outage{{byDefault, "killed", times(61, 61, 251), 0}}}, []string{"leader killed, 400ms, median", "leader killed, 400ms, worst"}},
		"hangs at their goals": {measurement{outages: []outage{{byDefault, "hung (SIGSTOP)", times(1200, 1100, 2500), 0}}}, nil},
		"one never ended":      {measurement{outages: []outage{{byDefault, "black-holed", times(1000, 1000), 1}}}, []string{"leader black-holed, 400ms, worst"}},
		"none ever ended":      {measurement{outages: []outage{{byDefault, "black-holed", nil, 3}}}, []string{"leader black-holed, 400ms, median", "leader black-holed, 400ms, worst"}},
		"others have no goal":  {measurement{outages: []outage{{how{defaultElection, false}, "killed", times(2000), 0}, {how{time.Second, true}, "killed", times(2000), 0}}}, nil},
		"nor have hung disks":  {measurement{outages: []outage{{byDefault, "hung disk", times(20000), 0}}}, nil},
		"detection is damped":  {measurement{loops: []crashes{{what: "the current leader", most: 1}}}, nil},
		"it is not":            {measurement{loops: []crashes{{what: "the current leader", most: 2}}}, []string{"elections by detection"}},
		"a lost write":         {measurement{wrong: []string{"it is gone"}}, []string{"promises"}},
	} {
		t.Run(name, func(t *testing.T) {
			var missed []string
			for _, g := range tc.m.goals() {
				if g.Verdict() == "MISSED" {
					missed = append(missed, g.Name)
				}
			}
			if !slices.EqualFunc(missed, tc.missed, strings.HasPrefix) {
				t.Errorf("%q, want %q", missed, tc.missed)
			}
		})
	}
}

func TestRecoveryTable(t *testing.T) {
	h := how{250 * time.Millisecond, true}
	m := measurement{
		options: options{timeouts: []time.Duration{h.Election}},
		outages: []outage{{h, "killed", times(20, 40, 30), 0}, {h, "hung disk", times(9000), 2}},
		alarms:  []alarm{{how: h, what: slowDisks, elections: 2}, {how: how{h.Election, false}, what: underQuota}},
	}
	want := [][]string{
		{"250ms", "on", "30 / 40", "-", "-", "9000 / 9000, 2 over 30s", "-", "2"},
		{"250ms", "off", "-", "-", "-", "-", "0", "-"},
	}
	if got := m.recoveryTable().Rows; !slices.EqualFunc(got, want, slices.Equal[[]string]) {
		t.Errorf("%q", got)
	}
}

func at(s float64) time.Time { return time.Unix(1000, 0).Add(time.Duration(s * float64(time.Second))) }

func gone(node string, term uint64, s float64) world.Line {
	return world.Line{Node: node, Term: term, At: at(s), Message: world.Gone}
}

func leads(node string, term uint64, s float64) world.Line {
	return world.Line{Node: node, Term: term, At: at(s), Message: world.Leads}
}

func TestElectionsOf(t *testing.T) {
	for name, tc := range map[string]struct {
		lines         []world.Line
		all, detected int
	}{
		"none":                            {nil, 0, 0},
		"one of five says so":             {[]world.Line{gone("n1", 3, 1), leads("n2", 4, 2)}, 1, 0},
		"two of five":                     {[]world.Line{gone("n1", 3, 1), gone("n2", 3, 1), leads("n2", 4, 2)}, 1, 0},
		"three of five":                   {[]world.Line{gone("n1", 3, 1), gone("n2", 3, 1), gone("n3", 3, 1), leads("n2", 4, 1.1)}, 1, 1},
		"four of five are one":            {[]world.Line{gone("n1", 3, 1), gone("n2", 3, 1), gone("n3", 3, 1), gone("n4", 3, 1), leads("n2", 4, 1.1)}, 1, 1},
		"the same one several times":      {[]world.Line{gone("n1", 3, 1), gone("n1", 3, 2), gone("n1", 3, 3)}, 0, 0},
		"three of different terms":        {[]world.Line{gone("n1", 3, 1), gone("n2", 4, 1), gone("n3", 5, 1)}, 0, 0},
		"logs that come one by one":       {[]world.Line{leads("n2", 4, 1.1), gone("n3", 3, 1), gone("n1", 3, 1), gone("n2", 3, 1)}, 1, 1},
		"what was before does not count":  {[]world.Line{gone("n1", 3, -3), gone("n2", 3, -2), gone("n3", 3, -1), leads("n2", 4, -1)}, 0, 0},
		"a term that is led is led once":  {[]world.Line{leads("n2", 4, 1), leads("n2", 4, 2)}, 1, 0},
		"two elections, one by detection": {[]world.Line{gone("n1", 3, 1), gone("n2", 3, 1), gone("n3", 3, 1), leads("n2", 4, 1.1), leads("n1", 5, 4)}, 2, 1},
	} {
		t.Run(name, func(t *testing.T) {
			if e := electionsOf(tc.lines, 5, at(0)); e.All != tc.all || len(e.Detected) != tc.detected {
				t.Errorf("%+v, want %d and %d", e, tc.all, tc.detected)
			}
		})
	}
}

func TestMostWithin(t *testing.T) {
	for name, tc := range map[string]struct {
		times []float64
		want  int
	}{
		"none":                   {nil, 0},
		"one":                    {[]float64{3}, 1},
		"just far enough":        {[]float64{3, 13}, 1},
		"nearly":                 {[]float64{3, 12.999}, 2},
		"a window in the middle": {[]float64{0, 11, 14, 20, 32}, 3},
	} {
		var times []time.Time
		for _, s := range tc.times {
			times = append(times, at(s))
		}
		if got := mostWithin(times, 10*time.Second); got != tc.want {
			t.Errorf("%s: %d, want %d", name, got, tc.want)
		}
	}
}
