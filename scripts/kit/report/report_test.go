package report

import (
	"errors"
	"math"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/base/testkit"
)

func TestGoalIsMissedOnlyBeyondItsLimit(t *testing.T) {
	for name, tc := range map[string]struct {
		goal Goal
		want string
	}{
		"enough":             {Goal{Value: 1.4, Limit: 1.3, AtLeast: true}, "reached"},
		"exactly enough":     {Goal{Value: 1.3, Limit: 1.3, AtLeast: true}, "reached"},
		"too little":         {Goal{Value: 1.29, Limit: 1.3, AtLeast: true}, "MISSED"},
		"little":             {Goal{Value: 0.8, Limit: 0.9}, "reached"},
		"exactly the most":   {Goal{Value: 0.9, Limit: 0.9}, "reached"},
		"too much":           {Goal{Value: 0.91, Limit: 0.9}, "MISSED"},
		"no number":          {Goal{Value: math.NaN(), Limit: 0.9}, "MISSED"},
		"nothing to compare": {Goal{Value: 0, Limit: 1.3, AtLeast: true, Skipped: "no etcd"}, "skipped"},
	} {
		t.Run(name, func(t *testing.T) {
			if got := tc.goal.Verdict(); got != tc.want {
				t.Errorf("Verdict() = %s, want %s", got, tc.want)
			}
			err := Judge([]Goal{{Value: 1, Limit: 1}, tc.goal})
			if errors.Is(err, ErrMissed) != (tc.want == "MISSED") {
				t.Errorf("Judge() = %v for the verdict %s, want ErrMissed only for MISSED", err, tc.want)
			}
		})
	}
}

func TestTableAlignsColumnsInTextAndMarkdown(t *testing.T) {
	table := GoalTable([]Goal{
		{Name: "writes", Value: 1.5, Limit: 1.3, AtLeast: true, Unit: " x", Note: "of 3"},
		{Name: "reads", Limit: 0.55, Unit: " x", Skipped: "no etcd"},
	})
	for name, tc := range map[string]struct {
		markdown bool
		want     string
	}{
		"terminal": {false, "" +
			"goal    measured     wanted  verdict\n" +
			"writes    1.50 x  >= 1.30 x  reached     of 3\n" +
			"reads          -  <= 0.55 x  skipped  no etcd\n\n"},
		"markdown": {true, "" +
			"| goal   | measured |    wanted | verdict |         |\n" +
			"| ------ | -------: | --------: | ------: | ------: |\n" +
			"| writes |   1.50 x | >= 1.30 x | reached |    of 3 |\n" +
			"| reads  |        - | <= 0.55 x | skipped | no etcd |\n\n"},
	} {
		t.Run(name, func(t *testing.T) {
			var out strings.Builder
			table.Print(&out, tc.markdown)
			if diff := cmp.Diff(tc.want, out.String()); diff != "" {
				t.Errorf("Print() (-want +got):\n%s", diff)
			}
		})
	}
}

func TestPercentileUsesNearestRank(t *testing.T) {
	hundred := make([]time.Duration, 100)
	for i := range hundred {
		hundred[i] = time.Duration(i + 1)
	}
	for name, tc := range map[string]struct {
		sorted []time.Duration
		p      float64
		want   time.Duration
	}{
		"of nothing":          {nil, 0.5, 0},
		"of one":              {[]time.Duration{7}, 0.99, 7},
		"half of two":         {[]time.Duration{1, 2}, 0.5, 1},
		"half of three":       {[]time.Duration{1, 2, 3}, 0.5, 2},
		"the 50th of hundred": {hundred, 0.50, 50},
		"the 95th of hundred": {hundred, 0.95, 95},
		"the 99th of hundred": {hundred, 0.99, 99},
		"nothing is below":    {hundred, 0, 1},
		"all":                 {hundred, 1, 100},
	} {
		t.Run(name, func(t *testing.T) {
			if got := Percentile(tc.sorted, tc.p); got != tc.want {
				t.Errorf("Percentile(%v) = %d, want %d", tc.p, got, tc.want)
			}
		})
	}
}

func TestMedianTakesUpperMiddleAndKeepsInput(t *testing.T) {
	values := []float64{3, 1, 2, 4}
	if got := Median(values); got != 3 {
		t.Errorf("Median(3, 1, 2, 4) = %v, want 3", got)
	}
	if diff := cmp.Diff([]float64{3, 1, 2, 4}, values); diff != "" {
		t.Errorf("Median changed its input (-want +got):\n%s", diff)
	}
	if got := Median([]int{5, 9, 1}); got != 5 {
		t.Errorf("Median(5, 9, 1) = %d, want 5", got)
	}
	if got := Median[int](nil); got != 0 {
		t.Errorf("Median(nil) = %d, want 0", got)
	}
}

func TestOutputWritesFactsBeforeTables(t *testing.T) {
	table := Table{Head: []string{"a", "b"}, Left: 1, Rows: [][]string{{"x", "1"}}}
	for _, c := range []struct {
		o    Output
		want string
	}{
		{Output{}, "a machine\n\na  b\nx  1\n\n"},
		{Output{Markdown: true}, "- a machine\n\n| a   |   b |\n| --- | --: |\n| x   |   1 |\n\n"},
	} {
		var out strings.Builder
		testkit.OK(t, c.o.Write(&out, []string{"a machine"}, []Table{table}))
		if diff := cmp.Diff(c.want, out.String()); diff != "" {
			t.Errorf("%+v.Write() (-want +got):\n%s", c.o, diff)
		}
	}
}
