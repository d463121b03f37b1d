package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ushercluster/usher/scripts/kit/report"
	"github.com/ushercluster/usher/scripts/lab/plan"
)

// series executes runs in sequence, and reports on all of them.
type series struct {
	options
	out io.Writer

	state state
}

// state is what a series has done so far. It is kept in a file, so that a long series can be
// interrupted.
type state struct {
	Size    string    `json:"size"`
	Tree    string    `json:"tree"`
	Seed    uint64    `json:"seed"` // of the first run
	Began   time.Time `json:"began"`
	Results []result  `json:"results"`
}

// result is the outcome of one run.
type result struct {
	Seed         uint64          `json:"seed"`
	Nodes        int             `json:"nodes"`
	Ended        time.Time       `json:"ended"`
	Took         time.Duration   `json:"took"`
	Faults       map[string]int  `json:"faults"`
	Steps        []stepResult    `json:"steps"`
	Acknowledged int             `json:"acknowledged"`
	Excused      int             `json:"excused"` // requests that failed because of a loss
	Outages      []time.Duration `json:"outages"` // the write outage after each loss
	Skipped      []string        `json:"skipped,omitempty"`
	Failed       []failure       `json:"failed,omitempty"`
}

// stepResult holds the timings of one step.
type stepResult struct {
	What    string        `json:"what"`
	Took    time.Duration `json:"took"`    // time until the step's faults were healed
	Written time.Duration `json:"written"` // time from the healing to an acknowledged write
	Whole   time.Duration `json:"whole"`   // time until the cluster was fully healthy
}

// failure is a violated guarantee, or an error that aborted a run.
type failure struct {
	What string `json:"what"`
	Why  string `json:"why"`
}

func (r *result) fail(what, why string) { r.Failed = append(r.Failed, failure{what, why}) }

func (r *result) count(fault string) {
	if r.Faults == nil {
		r.Faults = map[string]int{}
	}
	r.Faults[fault]++
}

func (r *result) leaks(err error) {
	if err != nil {
		r.fail("leaks", err.Error())
	}
}

var errFailed = errors.New("a run has failed")

func (s *series) run(ctx context.Context) error {
	if err := os.MkdirAll(s.Dir, 0o755); err != nil {
		return fmt.Errorf("make the directory for what is kept: %w", err)
	}
	if err := s.resume(); err != nil {
		return err
	}
	for i := len(s.state.Results); i < s.runs; i++ {
		r, err := s.once(ctx, i)
		if ctx.Err() != nil {
			return errors.Join(errors.New("interrupted"), err)
		}
		if err != nil {
			return err
		}
		s.state.Results = append(s.state.Results, r)
		if err := s.save(); err != nil {
			return err
		}
	}
	if err := s.report(); err != nil {
		return err
	}
	if err := s.forget(); err != nil {
		return err
	}
	for _, r := range s.state.Results {
		if len(r.Failed) > 0 {
			return errFailed
		}
	}
	return nil
}

// once executes the i-th run. It returns an error only if the laboratory itself fails.
func (s *series) once(ctx context.Context, i int) (result, error) {
	seed := s.state.Seed + uint64(i)
	p, err := plan.Make(seed, s.size, s.kinds, i, s.nodes, s.chosen)
	if err != nil {
		return result{}, fmt.Errorf("%w: %w", report.ErrUsage, err)
	}
	dir, err := filepath.Abs(filepath.Join(s.Dir, strconv.FormatUint(seed, 10)))
	if err != nil {
		return result{}, err
	}
	if err := errors.Join(os.RemoveAll(dir), os.MkdirAll(dir, 0o755)); err != nil {
		return result{}, fmt.Errorf("make the run's directory: %w", err)
	}
	fmt.Fprintf(s.Progress, "run %d of %d: seed %d, %d nodes, %d steps\n", i+1, s.runs, seed, p.Nodes, len(p.Steps))
	r := &runner{plan: p, size: s.size, binary: s.Binary, dir: dir, keep: s.Keep, progress: s.Progress}
	r.result = result{Seed: seed, Nodes: p.Nodes}
	began := time.Now()
	if err := r.do(ctx); err != nil {
		r.result.fail("run", err.Error())
	}
	r.result.Ended, r.result.Took = time.Now(), time.Since(began)
	s.line(i, r.result, dir)
	if len(r.result.Failed) > 0 || s.Keep {
		return r.result, writeJSON(filepath.Join(dir, "result.json"), r.result)
	}
	return r.result, os.RemoveAll(dir)
}

// line prints a run's result.
func (s *series) line(i int, r result, dir string) {
	verdict := "passed"
	if len(r.Failed) > 0 {
		verdict = "FAILED"
	}
	written := r.times(func(s stepResult) time.Duration { return s.Written })
	whole := r.times(func(s stepResult) time.Duration { return s.Whole })
	fmt.Fprintf(s.out, "run %d of %d, seed %d: %s: %d nodes, %d steps, %d operations acknowledged, %d requests excused, "+
		"write after healing %s (at most %s), whole %s (at most %s), %s\n",
		i+1, s.runs, r.Seed, verdict, r.Nodes, len(r.Steps), r.Acknowledged, r.Excused,
		short(report.Median(written)), short(most(written)), short(report.Median(whole)), short(most(whole)), r.Took.Round(time.Second))
	for _, f := range r.Failed {
		fmt.Fprintf(s.out, "  %s: %s\n", f.What, f.Why)
	}
	if len(r.Failed) > 0 {
		fmt.Fprintf(s.out, "  logs and history: %s\n  again: %s\n", dir, s.again(r))
	}
}

// again returns the command that repeats a run.
func (s *series) again(r result) string {
	text := fmt.Sprintf("scripts/lab.sh %s --seed %d --nodes %d --steps %d --sessions %d",
		s.size.Name, r.Seed, r.Nodes, s.size.Steps, s.size.Sessions)
	if s.chosen {
		text += " --faults "
		for i, k := range s.kinds {
			if i > 0 {
				text += ","
			}
			text += k.Name
		}
	}
	return text
}

func (r result) times(of func(stepResult) time.Duration) []time.Duration {
	var out []time.Duration
	for _, s := range r.Steps {
		out = append(out, of(s))
	}
	return out
}

func most(all []time.Duration) time.Duration {
	var m time.Duration
	for _, d := range all {
		m = max(m, d)
	}
	return m
}

func short(d time.Duration) string { return d.Round(10 * time.Millisecond).String() }

func (s *series) file() string { return filepath.Join(s.Dir, s.size.Name+".json") }

// kept reports whether the series can be resumed. A series with custom flags neither reads nor changes the saved state.
func (s *series) kept() bool { return s.size.Name == "release" && s.whole }

// resume continues an interrupted series of this size, if it tested the same source tree.
func (s *series) resume() error {
	s.state = state{Size: s.size.Name, Tree: s.Tree, Seed: s.seed, Began: time.Now()}
	if !s.kept() || s.fresh {
		return nil
	}
	text, err := os.ReadFile(s.file())
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("read the state of the series: %w", err)
	}
	var old state
	if err := json.Unmarshal(text, &old); err != nil {
		return fmt.Errorf("read the state of the series: %s: %w; --fresh begins a new one", s.file(), err)
	}
	if old.Tree != s.Tree {
		fmt.Fprintf(s.Progress, "an interrupted series was of %s: a new one begins\n", old.Tree)
		return nil
	}
	fmt.Fprintf(s.Progress, "going on after %d runs of %s; --fresh begins a new series\n",
		len(old.Results), old.Began.Format(time.DateTime))
	s.state = old
	return nil
}

func (s *series) save() error {
	if !s.kept() {
		return nil
	}
	return writeJSON(s.file(), s.state)
}

// forget deletes the saved state of a completed series, whether or not it passed.
func (s *series) forget() error {
	if !s.kept() {
		return nil
	}
	if err := os.Remove(s.file()); err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	return nil
}

func writeJSON(name string, v any) error {
	text, err := json.MarshalIndent(v, "", " ")
	if err != nil {
		return fmt.Errorf("encode %s: %w", name, err)
	}
	if err := os.WriteFile(name+".new", text, 0o644); err != nil {
		return fmt.Errorf("write %s: %w", name, err)
	}
	if err := os.Rename(name+".new", name); err != nil {
		return fmt.Errorf("write %s: %w", name, err)
	}
	return nil
}

// report prints the summary of all runs.
func (s *series) report() error {
	facts := []string{fmt.Sprintf("size %s, begun %s", s.size.Name, s.state.Began.Format("2006-01-02 15:04 MST"))}
	skipped := map[string]bool{}
	for _, r := range s.state.Results {
		for _, line := range r.Skipped {
			skipped[line] = true
		}
	}
	for _, line := range slices.Sorted(maps.Keys(skipped)) {
		facts = append(facts, "SKIPPED: "+line)
	}
	return s.Finish(facts, []report.Table{s.runTable(), s.faultTable()})
}

func (s *series) runTable() report.Table {
	t := report.Table{Left: 2, Head: []string{
		"seed", "verdict", "nodes", "steps", "acknowledged", "write after healing, median", "at most", "longest outage of writes", "took",
	}}
	for _, r := range s.state.Results {
		written := r.times(func(s stepResult) time.Duration { return s.Written })
		verdict := "passed"
		if len(r.Failed) > 0 {
			var what []string
			for _, f := range r.Failed {
				what = append(what, f.What)
			}
			verdict = "FAILED: " + strings.Join(slices.Compact(what), ", ")
		}
		t.Rows = append(t.Rows, []string{
			fmt.Sprint(r.Seed), verdict, fmt.Sprint(r.Nodes), fmt.Sprint(len(r.Steps)), fmt.Sprint(r.Acknowledged),
			short(report.Median(written)), short(most(written)), short(most(r.Outages)), r.Took.Round(time.Second).String(),
		})
	}
	return t
}

// faultTable counts how often each fault was injected. A fault's times come from all steps that included it, alone or with another fault.
func (s *series) faultTable() report.Table {
	t := report.Table{Head: []string{"fault", "times", "write after healing, median", "at most", "whole, median", "at most"}, Left: 1}
	for _, k := range plan.Kinds() {
		times := 0
		var written, whole []time.Duration
		for _, r := range s.state.Results {
			times += r.Faults[k.Name]
			for _, step := range r.Steps {
				if step.has(k.Name) {
					written, whole = append(written, step.Written), append(whole, step.Whole)
				}
			}
		}
		if times > 0 {
			t.Rows = append(t.Rows, []string{
				k.Name, fmt.Sprint(times),
				short(report.Median(written)), short(most(written)), short(report.Median(whole)), short(most(whole)),
			})
		}
	}
	return t
}

// has reports whether the step's description names the fault.
func (s stepResult) has(fault string) bool {
	for part := range strings.SplitSeq(s.What, " with ") {
		if name, _, _ := strings.Cut(part, " "); name == fault {
			return true
		}
	}
	return false
}
