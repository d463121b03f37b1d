//go:build linux

package main

import (
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/base/cadence"
	"github.com/ushercluster/usher/scripts/kit/cluster"
	"github.com/ushercluster/usher/scripts/kit/report"
)

// idleCost is what one node has used during a measurement. TestIdleCost in agent/clustertest writes the same fields.
type idleCost struct {
	Name                string
	Central             bool
	CPU                 float64 // seconds
	Memory, Connections float64 // at the end
	Bytes, Messages     float64 // sent to other nodes
}

// scaling measures clusters of several sizes.
type scaling struct {
	*report.Run
	settle, time time.Duration

	together, group, trials int // see formation
	consul, against         string
	parts                   []string // those of scaleParts to run
}

// scaleParts are the values of --only. The part restart includes form.
var scaleParts = []string{"idle", "three", "form", "restart"}

func (s *scaling) runs(part string) bool { return slices.Contains(s.parts, part) }

// scale shows how the cost of an idle node grows with its cluster, and how fast a large cluster forms.
func scale(ctx context.Context, args []string, out, progress io.Writer) (err error) {
	var s scaling
	var only string
	agents, simulated := []int{3, 10, 30}, []int{100}
	sizes := func(to *[]int) func(string) error {
		return func(list string) (err error) {
			if *to = nil; list != "none" {
				*to, err = report.Numbers(list, 2, 1000)
			}
			return err
		}
	}
	if s.Run, err = report.Parse(ctx, "scale", args, out, progress, func(f *flag.FlagSet) {
		f.StringVar(&only, "only", strings.Join(scaleParts, ","), "the parts to run")
		f.Func("nodes", "sizes of clusters of real agents, or none (default 3,10,30)", sizes(&agents))
		f.Func("simulated", "sizes of clusters in fake time, or none (default 100)", sizes(&simulated))
		f.IntVar(&s.together, "together", 60, "number of agents that start together")
		f.IntVar(&s.group, "group", 0, "start them in groups of this size instead, without Consul")
		f.IntVar(&s.trials, "trials", 5, "how often they start")
		f.StringVar(&s.consul, "consul", "consul", "Consul binary to compare with; skipped if it is not installed")
		f.StringVar(&s.against, "against", "", "another usher binary that forms clusters in turn")
		f.DurationVar(&s.settle, "settle", time.Minute, "pause between the forming of a cluster and its measurement")
		f.DurationVar(&s.time, "time", 30*time.Second, "how long each measurement takes")
	}); err != nil {
		return err
	}
	if s.time < time.Second {
		return fmt.Errorf("%w: --time is at least 1s", report.ErrUsage)
	}
	if s.together <= consulServers || s.trials < 1 || s.group < 0 {
		return fmt.Errorf("%w: --together is above %d, and --trials and --group are positive", report.ErrUsage, consulServers)
	}
	s.parts = strings.Split(only, ",")
	if slices.ContainsFunc(s.parts, func(part string) bool { return !slices.Contains(scaleParts, part) }) {
		return fmt.Errorf("%w: --only takes a list of %s", report.ErrUsage, strings.Join(scaleParts, ", "))
	}
	if !s.runs("idle") {
		agents, simulated = nil, nil
	}

	table := report.Table{Left: 1, Head: costHead("nodes")}
	for i, n := range slices.Concat(agents, simulated) {
		name, measure := fmt.Sprint(n), s.ofAgents
		if i >= len(agents) {
			name, measure = name+", fake time", s.inFakeTime
		}
		s.Say("nodes: %s", name)
		var costs []idleCost
		if costs, err = measure(ctx, n); err != nil {
			break // the smaller sizes are still reported
		}
		table.Rows = append(table.Rows, costRow(name, costs, s.time.Seconds()))
	}
	var all results
	if err == nil && only != "idle" {
		all, err = s.formation(ctx)
	}
	if len(table.Rows) > 0 {
		all.facts = append(all.facts, fmt.Sprintf("idle for %s; each cell shows the central node / the median of the others", s.time))
		all.tables = append(all.tables, table)
	}
	return errors.Join(err, s.Finish(all.facts, all.tables, all.goals...))
}

func costHead(first string) []string {
	return []string{first, "% of a core", "private memory, MB", "connections", "KB/s sent", "messages/s"}
}

func costRow(name string, costs []idleCost, seconds float64) []string {
	cell := func(digits int, of func(idleCost) float64) string {
		central := map[bool][]float64{}
		for _, c := range costs {
			central[c.Central] = append(central[c.Central], of(c))
		}
		return fmt.Sprintf("%.*f / %.*f", digits, report.Median(central[true]), digits, report.Median(central[false]))
	}
	return []string{
		name,
		cell(1, func(c idleCost) float64 { return 100 * c.CPU / seconds }),
		cell(0, func(c idleCost) float64 { return c.Memory / 1e6 }),
		cell(0, func(c idleCost) float64 { return c.Connections }),
		cell(1, func(c idleCost) float64 { return c.Bytes / 1e3 / seconds }),
		cell(0, func(c idleCost) float64 { return c.Messages / seconds }),
	}
}

func (s *scaling) ofAgents(ctx context.Context, n int) (costs []idleCost, err error) {
	cfg := cluster.Config{Binary: s.Binary, Nodes: n, Engines: slices.Repeat([]string{"builtin"}, n)}
	err = onCluster(ctx, cfg, func(c *cluster.Cluster) error {
		costs, err = s.idleCosts(ctx, c)
		return err
	})
	return costs, err
}

// idleCosts lets a cluster settle, and returns what each agent uses afterwards.
func (s *scaling) idleCosts(ctx context.Context, c *cluster.Cluster) (costs []idleCost, err error) {
	if err := cadence.Sleep(ctx, s.settle); err != nil {
		return nil, err
	}
	central, err := c.Leader(ctx)
	if err != nil {
		return nil, err
	}
	end, seen := time.Now().Add(s.time), map[string]string{}
	before, err := usedSoFar(ctx, c, seen)
	// Poll repeatedly, so that the traffic of most connections that close before the end is counted too.
	for err == nil && time.Now().Before(end) {
		if err = cadence.Sleep(ctx, min(2*time.Second, time.Until(end))); err == nil {
			costs, err = usedSoFar(ctx, c, seen)
		}
	}
	if err != nil {
		return nil, err
	}
	for i := range costs {
		now, was := &costs[i], before[i]
		now.Central, now.CPU, now.Bytes, now.Messages = i == central, now.CPU-was.CPU, now.Bytes-was.Bytes, now.Messages-was.Messages
	}
	if now, err := c.Leader(ctx); err != nil || now != central {
		return nil, errors.Join(errors.New("another node became the leader meanwhile"), err)
	}
	return costs, nil
}

// usedSoFar returns each agent's totals according to the kernel. seen keeps the last line that ss printed for each socket.
func usedSoFar(ctx context.Context, c *cluster.Cluster, seen map[string]string) ([]idleCost, error) {
	costs, byPID := make([]idleCost, len(c.Agents)), map[float64]*idleCost{}
	var ports []string
	for i, a := range c.Agents {
		cpu, err := cluster.CPUTime(ctx, a.PID())
		private, lost := cluster.Memory(a.PID(), "RssAnon")
		if err := errors.Join(err, lost); err != nil {
			return nil, fmt.Errorf("%s: %w", a.Name, err)
		}
		costs[i], byPID[float64(a.PID())] = idleCost{CPU: cpu.Seconds(), Memory: private}, &costs[i]
		ports = append(ports, "src "+a.Addr, "dst "+a.Addr)
	}
	text, err := exec.CommandContext(ctx, "ss", "-tinpHO", "state", "established", strings.Join(ports, " or ")).Output()
	if err != nil {
		return nil, fmt.Errorf("list the connections with ss, from iproute2: %w", err)
	}
	for line := range strings.Lines(string(text)) {
		if cost, f := byPID[numberAfter(line, "pid=")], strings.Fields(line); cost != nil && len(f) > 3 {
			cost.Connections++
			seen[f[2]+" "+f[3]] = line
		}
	}
	for _, line := range seen {
		cost := byPID[numberAfter(line, "pid=")]
		cost.Bytes += numberAfter(line, " bytes_sent:")
		cost.Messages += numberAfter(line, " data_segs_out:")
	}
	return costs, nil
}

// numberAfter returns the number that follows label in a line printed by ss. It returns 0 if the label is missing, because ss omits
// counters that are zero.
func numberAfter(line, label string) (n float64) {
	_, rest, _ := strings.Cut(line, label)
	_, _ = fmt.Sscan(rest, &n)
	return n
}

// inFakeTime returns what each node of a simulated idle cluster of n nodes costs. It runs TestIdleCost, because only tests have fake
// time. The nodes share one process, so a CPU profile is used to divide the CPU time among them.
func (s *scaling) inFakeTime(ctx context.Context, n int) (costs []idleCost, err error) {
	err = inDirectory(func(dir string) error {
		test := exec.CommandContext(ctx, "go", "test", "./agent/clustertest", "-v", "-count=1", "-timeout=0", "-run=^TestIdleCost$",
			fmt.Sprint("-idle.nodes=", n), fmt.Sprint("-idle.settle=", s.settle), fmt.Sprint("-idle.time=", s.time), "-idle.out="+dir)
		test.Stdout, test.Stderr, test.Env = s.Progress, s.Progress, append(os.Environ(), "TMPDIR="+dir, "CGO_ENABLED=0")
		if err := test.Run(); err != nil {
			return fmt.Errorf("simulate %d nodes: %w", n, err)
		}
		text, err := os.ReadFile(filepath.Join(dir, "costs.json"))
		if err = errors.Join(err, json.Unmarshal(text, &costs)); err != nil {
			return err
		}
		tags, err := exec.CommandContext(ctx, "go", "tool", "pprof", "-tags", "-unit=ms", filepath.Join(dir, "cpu.prof")).CombinedOutput()
		if err != nil {
			return fmt.Errorf("read the profile: %w: %s", err, tags)
		}
		return attributeCPU(costs, string(tags))
	})
	return costs, err
}

// attributeCPU corrects the CPU times in costs, which start as equal shares of the process's total. Each node gets the time that tags,
// the output of pprof -tags, lists for it, plus an equal share of the remainder, such as garbage collection.
func attributeCPU(costs []idleCost, tags string) error {
	own, total := map[string]float64{}, 0.0
	for _, m := range regexp.MustCompile(`([\d.]+)ms \(.*\): (n\d+)`).FindAllStringSubmatch(tags, -1) {
		ms, _ := strconv.ParseFloat(m[1], 64) // the pattern has checked it
		own[m[2]], total = ms/1e3, total+ms/1e3
	}
	if total == 0 {
		return fmt.Errorf("the profile has no samples of any node; raise --time: %s", tags)
	}
	for i := range costs {
		costs[i].CPU += own[costs[i].Name] - total/float64(len(costs))
	}
	return nil
}
