//go:build linux

package local

import (
	"errors"
	"strings"
	"testing"
	"time"
)

func TestJudge(t *testing.T) {
	for name, c := range map[string]struct {
		change func(*outcome)
		want   string // part of the error; "" for none
	}{
		"even":                         {func(*outcome) {}, ""},
		"just under the limit":         {func(o *outcome) { o.held = []int{1099, 1000, 1000, 1000, 901} }, ""},
		"at the limit":                 {func(o *outcome) { o.held = []int{1100, 1000, 1000, 1000, 900} }, "must stay under 1.10"},
		"at the limit on the way":      {func(o *outcome) { o.way[1] = limit }, "must stay under 1.10"},
		"over it in the first second":  {func(o *outcome) { o.way[0] = 1.2 }, ""},
		"sessions nobody asked for":    {func(o *outcome) { o.held[0]++ }, "5001 sessions"},
		"not served":                   {func(o *outcome) { o.failed = errors.New("503") }, "503"},
		"slow cold start":              {func(o *outcome) { o.cold = []time.Duration{coldStart} }, ""},
		"too slow a cold start":        {func(o *outcome) { o.cold = []time.Duration{coldStart + 1} }, "too busy"},
		"users come late":              {func(o *outcome) { o.came = within + late + 1 }, "too busy"},
		"users wait, and are rejected": {func(o *outcome) { o.took, o.failed = []time.Duration{late + 1}, errors.New("503") }, "too busy"},
	} {
		o := outcome{held: []int{1000, 1010, 990, 1000, 1000}, way: []float64{1.08, 1.05}, came: within, took: []time.Duration{20 * time.Millisecond}}
		c.change(&o)
		if err := o.judge(); c.want == "" && err != nil || c.want != "" && (err == nil || !strings.Contains(err.Error(), c.want)) {
			t.Errorf("%s: %v, want %q", name, err, c.want)
		}
	}
}
