//go:build linux

package door

import (
	"errors"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/ushercluster/usher/scripts/kit/report"
)

// busy is the utilization of the load's core above which the load generator, not the proxy, limits throughput.
const busy = 0.9

// sample is the result of one measurement. The load generator sends it to the driver as JSON.
type sample struct {
	Requests float64       // requests completed, or WebSockets opened
	Window   time.Duration // duration of the measurement
	CPU      time.Duration // of all processes of the proxy
	LoadCore float64       // utilization of the load's core, by all processes
	Others   float64       // utilization of the proxy's core by other processes; ticks are coarse, so it can be below zero
	Bytes    float64       // growth of the proxy's memory
	Received float64       // bytes of response bodies, in a day
	Fast     float64       // the share of usher's requests that took the fast path, in a day
}

// with combines two samples into one.
func (s sample) with(o sample) sample {
	share := 1.0 // o's fraction of the combined duration
	if all := s.Window + o.Window; all > 0 {
		share = o.Window.Seconds() / all.Seconds()
	}
	return sample{
		Requests: s.Requests + o.Requests, Window: s.Window + o.Window, CPU: s.CPU + o.CPU, Bytes: s.Bytes + o.Bytes,
		Received: s.Received + o.Received,
		LoadCore: s.LoadCore*(1-share) + o.LoadCore*share, Others: s.Others*(1-share) + o.Others*share,
	}
}

// check returns an error if s cannot be a right result of the workload.
func (w work) check(s sample) error {
	switch {
	case s.Requests <= 0:
		return errors.New("no request was completed")
	case w.figure(s) <= 0:
		return fmt.Errorf("%.0f %s each cannot be right", w.figure(s), w.unit())
	}
	return nil
}

// throughput formats the request rate. It is marked as a lower bound if the load's core was saturated.
func (s sample) throughput() string {
	switch {
	case s.Window == 0:
		return "-"
	case s.LoadCore > busy:
		return fmt.Sprintf(">= %.0f", s.Requests/s.Window.Seconds())
	}
	return fmt.Sprintf("%.0f", s.Requests/s.Window.Seconds())
}

// figure returns the value by which proxies are compared: CPU microseconds per request, or bytes per WebSocket.
func (w work) figure(s sample) float64 {
	if w.memory() {
		return s.Bytes / s.Requests
	}
	return float64(s.CPU) / float64(time.Microsecond) / s.Requests
}

func (w work) unit() string {
	if w.memory() {
		return "bytes"
	}
	return "CPU µs"
}

// results are the samples of all rounds, by proxy and work.
type results map[[2]string][]sample

func (r results) add(proxy, work string, s sample) {
	r[[2]string{proxy, work}] = append(r[[2]string{proxy, work}], s)
}

// figures returns a proxy's result for a workload in each round.
func (r results) figures(proxy string, w work) []float64 {
	var out []float64
	for _, s := range r[[2]string{proxy, w.name}] {
		out = append(out, w.figure(s))
	}
	return out
}

// maxOthers is the share of the proxy's core that other processes may use. Beyond it, they evict the proxy's caches.
const maxOthers = 0.2

// undisturbed returns a goal that is missed if other processes have shared the core of any proxy in most rounds of a workload.
func (d *driver) undisturbed() report.Goal {
	g := report.Goal{Name: "use of the proxy's core by other processes", Limit: 100 * maxOthers, Unit: " %"}
	for key, all := range d.results {
		// A proxy that splices large bodies leaves work to interrupts, which the kernel does not count as that of its process.
		if slices.ContainsFunc(d.works, func(w work) bool { return w.name == key[1] && w.body+w.size >= mib }) {
			continue
		}

		var shares []float64
		for _, s := range all {
			shares = append(shares, 100*s.Others)
		}
		if share := report.Median(shares); share > g.Value {
			g.Value, g.Note = share, "most for "+key[0]+" in "+key[1]
		}
	}
	return g
}

// tables returns a table of the medians and each round's result.
func (d *driver) tables() []report.Table {
	t := report.Table{Left: 2, Head: []string{"work", "proxy", "each", "", "spread", "usher / it", "a second", "all rounds"}}
	for _, w := range d.works {
		ours := d.results.figures(usherName, w)
		for _, p := range d.proxiesFor(w) {
			all := d.results.figures(p.name, w)
			if len(all) == 0 {
				continue
			}
			format, ratio, rounds := "%.2f", "-", []string{}
			if w.memory() {
				format = "%.0f"
			}
			for _, f := range all {
				rounds = append(rounds, fmt.Sprintf(format, f))
			}
			if p.name != usherName {
				ratio = fmt.Sprintf("%.2f", report.Median(ratios(ours, all)))
			}
			t.Rows = append(t.Rows, []string{
				w.name, p.name, fmt.Sprintf(format, report.Median(all)), w.unit(), spread(all), ratio,
				d.results[[2]string{p.name, w.name}][0].throughput(), strings.Join(rounds, " "),
			})
		}
	}
	return append([]report.Table{t}, d.dayTable()...)
}

// dayTable returns how well each proxy has compressed in a day, and which paths usher's requests have taken.
func (d *driver) dayTable() []report.Table {
	t := report.Table{Left: 1, Head: []string{dayName, "bytes a response", "fast path", "slow path"}}
	for _, p := range d.proxies {
		var sizes, shares []float64
		for _, s := range d.results[[2]string{p.name, dayName}] {
			sizes, shares = append(sizes, s.Received/s.Requests), append(shares, 100*s.Fast)
		}
		if len(sizes) == 0 {
			continue
		}

		row := []string{p.name, fmt.Sprintf("%.0f", report.Median(sizes)), "-", "-"}
		if fast := report.Median(shares); p.ours() {
			row[2], row[3] = fmt.Sprintf("%.1f %%", fast), fmt.Sprintf("%.1f %%", 100-fast)
		}
		t.Rows = append(t.Rows, row)
	}

	if len(t.Rows) == 0 {
		return nil
	}
	return []report.Table{t}
}

// spread formats how far the minimum and maximum are from the median, in percent.
func spread(all []float64) string {
	median := report.Median(all)
	return fmt.Sprintf("%+.0f to %+.0f %%", 100*(slices.Min(all)/median-1), 100*(slices.Max(all)/median-1))
}

// near is the factor by which a result may exceed its goal. Even a quiet machine cannot measure more precisely.
const near = 1.03

// wanted lists usher's maximum cost for each workload, as a multiple of HAProxy's and nginx's. It must never cost more than Caddy.
var wanted = []struct {
	work           string
	haproxy, nginx float64
}{
	{getName, 1.05, 1}, {"post-1m", 1, 1}, {"get-64k", 0.65, 0.85}, {"get-10m", 0.75, 0.6}, {"websocket", 1, 0.9},
	{"idle-websocket", 0.3, 0.07}, {"idle-websocket-tls", 0.8, 0.7}, {"new-connection", 1.05, 1.05},
	{"tls-handshake", 0.8, 0.95}, {"tls-keep-alive", 0.9, 0.95}, {"http2", 0.95, 1.15},
}

// goals returns the goals of the selected workloads.
func (d *driver) goals() []report.Goal {
	var out []report.Goal
	add := func(name string, limit float64, ours, theirs []float64) {
		g := report.Goal{Name: name, Limit: near * limit, Unit: " x", Skipped: "not measured"}
		if all := ratios(ours, theirs); len(all) > 0 {
			g.Value, g.Skipped = report.Median(all), ""
			g.Note = fmt.Sprintf("%g with 3 %% tolerance; rounds %.2f to %.2f", limit, slices.Min(all), slices.Max(all))
		}
		out = append(out, g)
	}
	for _, w := range d.works {
		ours := d.results.figures(usherName, w)
		for _, g := range wanted {
			if g.work == w.name {
				add(w.name+" against haproxy", g.haproxy, ours, d.results.figures(haproxyName, w))
				add(w.name+" against nginx", g.nginx, ours, d.results.figures(nginxName, w))
				add(w.name+" against caddy", 1, ours, d.results.figures(caddyName, w))
			}
		}
		if w.mayCost > 0 {
			add(w.name+" against "+getName, w.mayCost, ours, d.results.figures(plainName, w))
		}
		switch w.name {
		case dayName:
			add(w.name+" against haproxy", 1, ours, d.results.figures(haproxyName, w))
			add(w.name+" against nginx", 1, ours, d.results.figures(nginxName, w))
		case "file-10m":
			add(w.name+" against nginx", 2, ours, d.results.figures(nginxName, w))
		case manyName:
			add(w.name+" against nginx", 1.15, ours, d.results.figures(nginxName, w))
			add(w.name+" against "+fewName, 1.2, ours, d.results.figures(usherName, work{name: fewName}))
		}
	}
	return out
}

// ratios divides ours by theirs round by round, which cancels noise that affects both.
func ratios(ours, theirs []float64) (out []float64) {
	for i := range min(len(ours), len(theirs)) {
		out = append(out, ours[i]/theirs[i])
	}
	return out
}

// goalsOfPair returns the goal for the overhead of sign-in and grants.
func (d *driver) goalsOfPair() []report.Goal {
	if !d.signedIn || !slices.ContainsFunc(d.works, func(w work) bool { return w.name == getName }) {
		return nil
	}
	get := work{name: getName}
	all := ratios(d.results.figures(signedName, get), d.results.figures(usherName, get))
	return []report.Goal{{Name: getName + " signed in against anonymous", Limit: 1.03, Unit: " x", Value: report.Median(all)}}
}

// compared returns the table for a comparison of two usher instances.
func (d *driver) compared() report.Table {
	one, other := d.proxies[0].name, d.proxies[1].name
	t := report.Table{Left: 1, Head: []string{"work", "each", one, other, one + " / " + other, "95 % interval", "all rounds"}}
	for _, w := range d.works {
		ours, theirs := d.results.figures(one, w), d.results.figures(other, w)
		ratios := ratios(ours, theirs)
		var rounds []string
		for _, r := range ratios {
			rounds = append(rounds, fmt.Sprintf("%.3f", r))
		}
		between := "- (six rounds are needed)"
		if low, high, ok := interval(ratios); ok {
			between = fmt.Sprintf("%.3f to %.3f", low, high)
		}
		t.Rows = append(t.Rows, []string{
			w.name, w.unit(), fmt.Sprintf("%.2f", report.Median(ours)), fmt.Sprintf("%.2f", report.Median(theirs)),
			fmt.Sprintf("%.3f", report.Median(ratios)), between, strings.Join(rounds, " "),
		})
	}
	return t
}

// interval returns a distribution-free confidence interval of at least 95 % for the median. Each value is equally likely to be
// above or below the true median, so the number below it is binomial. ok is false if there are fewer than six values.
func interval(values []float64) (low, high float64, ok bool) {
	sorted, n := slices.Sorted(slices.Values(values)), float64(len(values))
	outside, next := 0.0, math.Pow(0.5, n) // the probabilities that fewer than k, and exactly k, values are below the median
	k := 0
	for ; k < len(sorted)/2 && 2*(outside+next) <= 0.05; k++ {
		outside += next
		next *= (n - float64(k)) / (float64(k) + 1)
	}
	if k == 0 {
		return 0, 0, false
	}
	return sorted[k-1], sorted[len(sorted)-k], true
}
