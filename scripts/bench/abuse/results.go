//go:build linux

package abuse

import (
	"cmp"
	"fmt"
	"time"

	"github.com/ushercluster/usher/scripts/kit/report"
)

// Limits on the latency ratio and the memory growth that an abuse may cause.
const (
	mostRatio  = 2
	mostGrowth = 200 // MiB

	mostRatioOfCrowd  = 1.5
	mostGrowthOfCrowd = 768 // MiB; higher, because the door allows one stream per connection, plus 4,096 more
)

// phase holds the measurements of one phase of an experiment.
type phase struct {
	Latencies latencies
	RSS       uint64  // the agent's peak
	AgentCPU  float64 // in cores
	HonestCPU float64 // in cores, for the honest users' process
}

// result holds the measurements for one kind of abuse.
type result struct {
	Kind      kind
	Alone     phase
	During    phase
	After     phase
	Control   phase
	Coming    latencies     // crowds only: while the connections are being opened
	Staying   latencies     // crowds only: while all are open; During then covers only the ramp-down
	Begun     time.Duration // time until all abusers had started
	Lasted    time.Duration // total duration, including Begun
	AbuserCPU float64       // in cores
	Outcome   outcome
	Needed    int // minimum number of actions
}

// baseline returns the 99th percentile that the abuse is compared with: the larger of the alone and control phases. Using the
// smaller one would blame the agent for delays that it did not cause.
func (r result) baseline() time.Duration { return max(r.Alone.Latencies.P99, r.Control.Latencies.P99) }

// abused returns the honest users' latencies during the period to which the limits apply.
func (r result) abused() latencies {
	if r.Kind.Crowd {
		return r.Staying
	}
	return r.During.Latencies
}

// all returns the honest users' latencies for every period.
func (r result) all() []latencies {
	return []latencies{r.Alone.Latencies, r.Coming, r.Staying, r.During.Latencies, r.After.Latencies, r.Control.Latencies}
}

// ratio returns the factor by which the 99th percentile rose. Without a baseline it is +Inf or NaN, both of which fail the limit.
func (r result) ratio() float64 { return float64(r.abused().P99) / float64(r.baseline()) }

// growth returns by how many MiB the agent's peak memory rose during or after the abuse.
func (r result) growth() float64 {
	most := max(r.During.RSS, r.After.RSS)
	return (float64(most) - float64(r.Alone.RSS)) / (1 << 20)
}

func (r result) failed() (n int) {
	for _, l := range r.all() {
		n += l.Failed
	}
	return n
}

// goals compares the result with its limits.
func (r result) goals() []report.Goal {
	first := ""
	for _, l := range r.all() {
		first = cmp.Or(first, l.Failure)
	}
	ratio, growth := float64(mostRatio), float64(mostGrowth)
	note := fmt.Sprintf("%s, before %s", ms(r.abused().P99), ms(r.baseline()))
	if r.Kind.Crowd {
		ratio, growth = mostRatioOfCrowd, mostGrowthOfCrowd
		rampDown := max(r.During.Latencies.P99, r.After.Latencies.P99)
		note += fmt.Sprintf("; %s during ramp-up, %s during ramp-down", ms(r.Coming.P99), ms(rampDown))
	}
	return []report.Goal{
		{Name: r.Kind.Name + ": 99th percentile", Value: r.ratio(), Limit: ratio, Unit: "×", Note: note},
		{Name: r.Kind.Name + ": memory", Value: r.growth(), Limit: growth, Unit: " MiB"},
		{Name: r.Kind.Name + ": honest requests that failed", Value: float64(r.failed()), Note: first},
		{Name: r.Kind.Name + ": took place", Value: float64(r.Outcome.Acts + r.Outcome.Refused),
			Limit: float64(r.Needed), AtLeast: true, Note: r.Kind.Act},
	}
}

// perSecond returns the rate of abusive actions.
func (r result) perSecond() float64 { return float64(r.Outcome.Acts) / max(r.Lasted.Seconds(), 0.001) }

func (r result) line() string {
	return fmt.Sprintf("p99 %s alone, %s abused, %s after, %s control: %.2f×; memory %+.0f MiB; "+
		"%d %s, abusers took %.2f cores, the agent %.2f (alone %.2f); %s",
		ms(r.Alone.Latencies.P99), ms(r.abused().P99), ms(r.After.Latencies.P99), ms(r.Control.Latencies.P99), r.ratio(), r.growth(),
		r.Outcome.Acts, r.Kind.Act, r.AbuserCPU, r.During.AgentCPU, r.Alone.AgentCPU, r.Outcome.line())
}

func ms(d time.Duration) string { return fmt.Sprintf("%.2f ms", float64(d)/float64(time.Millisecond)) }

func goals(all []result) []report.Goal {
	var out []report.Goal
	for _, r := range all {
		out = append(out, r.goals()...)
	}
	return out
}

// tables returns one table with the honest users' latencies and one with the abusers' outcomes.
func tables(all []result) []report.Table {
	users := report.Table{Left: 1, Head: []string{
		"abuse", "p99 alone", "abused", "after", "control", "ratio", "p50 alone", "abused", "longest", "requests", "failed", "MiB", "grew",
	}}
	done := report.Table{Left: 1, Head: []string{
		"abuse", "done", "a second", "most held", "abusers' cores", "agent's cores", "alone", "outcome",
	}}
	for _, r := range all {
		d := r.abused()
		users.Rows = append(users.Rows, []string{
			r.Kind.Name, ms(r.Alone.Latencies.P99), ms(d.P99), ms(r.After.Latencies.P99), ms(r.Control.Latencies.P99),
			fmt.Sprintf("%.2f", r.ratio()),
			ms(r.Alone.Latencies.P50), ms(d.P50), ms(d.Max), fmt.Sprint(d.Requests), fmt.Sprint(r.failed()),
			fmt.Sprintf("%.0f", float64(r.Alone.RSS)/(1<<20)), fmt.Sprintf("%+.0f", r.growth()),
		})
		done.Rows = append(done.Rows, []string{
			r.Kind.Name, fmt.Sprintf("%d %s", r.Outcome.Acts, r.Kind.Act), fmt.Sprintf("%.0f", r.perSecond()), fmt.Sprint(r.Outcome.Most),
			fmt.Sprintf("%.2f", r.AbuserCPU), fmt.Sprintf("%.2f", r.During.AgentCPU), fmt.Sprintf("%.2f", r.Alone.AgentCPU),
			r.Outcome.line(),
		})
	}
	return []report.Table{users, done}
}
