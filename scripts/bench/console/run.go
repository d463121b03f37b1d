//go:build linux

// Package console benchmarks the web console of a large cluster. It runs the real admin API and pages on a generated state, with
// simulated peers.
package console

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"math"
	"net"
	"net/http"
	"os"
	"runtime/pprof"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/admin"
	"github.com/ushercluster/usher/agent/admin/console"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/auth/audit"
	"github.com/ushercluster/usher/agent/base/cadence"
	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/base/scrub"
	"github.com/ushercluster/usher/agent/node/stats"
	"github.com/ushercluster/usher/agent/scheduler"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/scripts/kit/browser"
	"github.com/ushercluster/usher/scripts/kit/report"
)

type options struct {
	nodes, tasks, late, pages, rounds int
	time                              time.Duration
	profile                           string
}

// Run runs the benchmark and checks its goals. If args is "others TASK", it runs the child process instead.
func Run(ctx context.Context, args []string, out, progress io.Writer) (err error) {
	if len(args) == 2 && args[0] == "others" {
		return serveOthers(ctx, args[1])
	}
	var o options
	r, err := report.Parse(ctx, "console", args, out, progress, func(f *flag.FlagSet) {
		f.IntVar(&o.nodes, "nodes", 1000, "nodes of the cluster, each with 200 sessions")
		f.IntVar(&o.tasks, "tasks", 10_000, "tasks")
		f.IntVar(&o.late, "late", 50, "nodes that do not answer in time")
		f.IntVar(&o.pages, "pages", 50, "pages that are open at once")
		f.IntVar(&o.rounds, "rounds", 9, "how often each page is fetched")
		f.DurationVar(&o.time, "time", time.Minute, "how long open pages are measured; cluster-wide lists are refreshed every 10 s")
		f.StringVar(&o.profile, "profile", "", "write a CPU profile of the page requests to this file")
	})
	if err != nil {
		return err
	}
	r.Say("making a cluster of %d nodes with %d tasks", o.nodes, o.tasks)
	c, err := newLarge(o.nodes, o.tasks)
	if err != nil {
		return err
	}
	dir, err := os.MkdirTemp("", "usher-console-")
	if err != nil {
		return fmt.Errorf("make a directory: %w", err)
	}
	defer os.RemoveAll(dir)
	mocks, address, err := startOthers(ctx, dir, o.nodes, o.late)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, mocks.Stop(context.WithoutCancel(ctx))) }()
	peers := clientOf(address, c.View)
	defer peers.Close()
	day := stats.NewKeeper(stats.Config{Self: c.ids[0]})
	for t := time.Now().Add(-24 * time.Hour); t.Before(time.Now()); t = t.Add(time.Minute) {
		day.Cluster.Put(t, busyMinute(t, o.nodes))
	}
	s := admin.New(admin.Config{
		Backend: c, Peers: peers, Log: zerolog.Nop(), ValidateTask: func(fsm.Task) error { return nil },
		Figures: day, ConsoleSealer: open{},
		NextDue: scheduler.NewCalendar().Next, Debug: admin.Debug{Logs: fullLog(), Scrub: scrub.New().Bytes},
		Console: func(api http.Handler) http.Handler { return console.New(console.Config{API: api}) },

		WaitReason:      func(fsm.View, *fsm.Task, *fsm.Occurrence) string { return "" },
		TaskRules:       func() scheduler.BlockingRule { return nil },
		RulesLeftEmpty:  func(_ fsm.View, _, _ []*fsm.Node) []string { return nil },
		TaskPlaces:      func(fsm.View, *fsm.Task) []fsm.Place { return nil },
		TaskGroup:       func(fsm.View, *fsm.Task) *api.DirectGroup { return nil },
		HostProblems:    func(fsm.View, *fsm.Application) []api.Advice { return nil },
		Output:          func(uint64, int64) (api.OutputPage, error) { return api.OutputPage{}, os.ErrNotExist },
		Accesses:        func(audit.Query) (audit.Found, error) { return audit.Found{}, nil },
		SavedSnapshots:  func() ([]api.SavedSnapshot, error) { return nil, nil },
		TurnedAway:      func() []api.TurnedAway { return nil },
		DescribeSession: func(*api.Session) {},
	})
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return err
	}
	serving, stop := context.WithCancel(ctx)
	served := make(chan error, 1)
	go func() { served <- s.ServeTCP(serving, ln) }()
	defer func() {
		stop()
		<-served
	}()
	v, err := signIn("http://"+ln.Addr().String()+"/console/", c.token)
	if err != nil {
		return err
	}
	goals, err := measure(ctx, r, o, c, v)
	if err != nil {
		return err
	}
	setup := fmt.Sprintf("%d nodes, of which %d are late; %d tasks; %d sessions", o.nodes, o.late, o.tasks, o.nodes*rowsOfNode)
	return r.Finish([]string{setup}, nil, goals...)
}

// busyMinute returns statistics that vary over time, so that every chart on the home page has its full size.
func busyMinute(t time.Time, nodes int) stats.Values {
	var out stats.Values
	for i := range out {
		out[i] = int32(1 + (t.Unix()/600*int64(7919+i))%int64(nodes*rowsOfNode)) //nolint:gosec // below the number of sessions
	}
	return out
}

// fullLog returns a fake log with the maximum number of lines that a node keeps.
func fullLog() func() ([][]byte, uint64) {
	lines := make([][]byte, logs.RingLines)
	for i := range lines {
		at := time.Now().Add(time.Duration(i-len(lines)) * time.Second).Format(time.RFC3339)
		lines[i] = fmt.Appendf(nil, `{"level":"info","component":"scheduler","task":"task-%05d","attempt":1,"time":%q,"message":"the run has ended"}`, i, at)
	}
	return func() ([][]byte, uint64) { return lines, 0 }
}

// open is a sealer that does not encrypt.
type open struct{}

func (open) Seal(b []byte) ([]byte, error) { return b, nil }
func (open) Open(b []byte) ([]byte, error) { return b, nil }

func measure(ctx context.Context, r *report.Run, o options, c *large, v *visitor) ([]report.Goal, error) {
	var goals []report.Goal
	add := func(more ...report.Goal) {
		for _, g := range more {
			r.Say("%s: %.1f%s %s", g.Name, g.Value, g.Unit, g.Note)
		}
		goals = append(goals, more...)
	}
	files, err := sizes(ctx, v)
	if err != nil {
		return nil, err
	}
	add(files...)
	r.Say("fetching all pages")
	answers, err := answers(ctx, o, c, v)
	if err != nil {
		return nil, err
	}
	add(answers...)
	r.Say("measuring in Chromium")
	err = browser.Do(ctx, func(t browser.T) { add(inBrowser(t, v.root, c.token)...) })
	if err != nil {
		r.Say("SKIPPED: the browser measurements: %v", err)
	}
	r.Say("following %d pages", o.pages)
	homes, all := make([]string, o.pages), make([]string, o.pages)
	for i := range all {
		all[i] = []string{"", "nodes", "tasks", "settings?rows=500", "documents"}[i%5]
	}
	for _, f := range []struct {
		name  string
		pages []string
		limit float64
	}{
		{"home, open", homes[:1], 1},
		{"the list of sessions, open", []string{"sessions"}, 1},
		{"people, open", []string{"people"}, 1},
		{fmt.Sprintf("%d of one kind", o.pages), homes, float64(o.pages)},
		{fmt.Sprintf("%d of five kinds", o.pages), all, float64(o.pages)},
	} {
		percent, err := v.cost(ctx, o.time, f.pages...)
		if err != nil {
			return nil, err
		}
		add(report.Goal{Name: f.name, Value: percent, Limit: f.limit, Unit: " %", Note: "of one core"})
	}
	var slowest time.Duration
	for i := range 5 {
		value := fmt.Sprintf("%dm7s", 11+i)
		views := []string{"settings?search=session.idle_timeout", "settings?rows=500", "settings?open=session.idle_timeout&search=idle"}
		pages := slices.Repeat(views, (o.pages+2)/3)
		change := func() error { return c.apply(&fsm.SetSetting{Key: "session.idle_timeout", Value: value}) }
		took, err := v.visible(ctx, pages, value, change)
		if err != nil {
			return nil, err
		}
		slowest = max(slowest, took)
	}
	add(report.Goal{Name: "time until all pages show a change", Value: slowest.Seconds(), Limit: 1, Unit: " s", Note: "slowest of 5"})
	return goals, nil
}

// sizes measures the home page and the static files that each browser loads once.
func sizes(ctx context.Context, v *visitor) ([]report.Goal, error) {
	whole, err := v.get(ctx, "", nil)
	if err != nil {
		return nil, err
	}
	small, err := v.get(ctx, "", nil, "Accept-Encoding", "gzip")
	files := 0
	for _, name := range []string{"console.css", "console.js"} {
		text, fail := v.get(ctx, name, nil)
		files, err = files+len(text), errors.Join(err, fail)
	}
	return []report.Goal{
		{Name: "home, whole", Value: float64(len(whole)) / 1e3, Limit: 60, Unit: " KB"},
		{Name: "home, compressed", Value: float64(len(small)) / 1e3, Limit: 15, Unit: " KB"},
		{Name: "style and script, once", Value: float64(files) / 1e3, Limit: 30, Unit: " KB"},
	}, err
}

// answers measures the response time of each page. It changes a task before each request, because requests within the same second
// would otherwise share one rendering.
func answers(ctx context.Context, o options, c *large, v *visitor) ([]report.Goal, error) {
	if o.profile != "" {
		f, err := os.Create(o.profile)
		if err != nil {
			return nil, err
		}
		defer f.Close()
		if err := pprof.StartCPUProfile(f); err != nil {
			return nil, err
		}
		defer pprof.StopCPUProfile()
	}
	var out []report.Goal
	for _, page := range []string{
		"", "nodes", "nodes/" + nodeName(0), "tasks", "tasks?sort=next", "tasks?search=task-0777", "tasks/task-00777",
		"documents", "documents/document-0777", "find?search=task-0777", "sessions", "sessions?search=user-7",
		"license", "people", "applications", "libraries", "rules", "route",
		"settings", "alarms", "audit", "access", "safety", "figures", "portal",
		"nodes/" + nodeName(0) + "/log", "audit/access", "libraries/" + libraryName, "libraries/" + libraryName + "?search=0777",
		"people/may?user=ada&document=document-0777",
	} {
		var took []time.Duration
		from := processor()
		for range o.rounds {
			if err := c.changeTask(); err != nil {
				return nil, err
			}
			began := time.Now()
			if _, err := v.get(ctx, page, nil); err != nil {
				return nil, err
			}
			took = append(took, time.Since(began))
		}
		cpu := report.Milliseconds(processor()-from) / float64(o.rounds)
		out = append(out, report.Goal{
			Name: "response time of /console/" + page, Value: report.Milliseconds(report.Median(took)), Limit: 30, Unit: " ms",
			Note: fmt.Sprintf("median of %d; it takes %.0f ms of a core", o.rounds, cpu),
		})
	}
	return out, nil
}

// inBrowser measures what the home page costs a browser that navigates from another console page. For comparison, it also measures
// a trivial page, and a new tab, whose process still has to load its fonts.
func inBrowser(t browser.T, root, token string) []report.Goal {
	b := browser.Start(t)
	p := b.Open(root + "enter")
	p.Until("document.activeElement.id === 'token'")
	p.Write(token)
	p.Press("Enter")
	p.Until("document.querySelector('.frame h1')")
	p.Close()
	var home, least, fresh visits
	for range 7 {
		home.add(t, b.Open(root+"rules"), root)
		least.add(t, b.Open(root+"rules"), root+"icon.svg")
		fresh.add(t, b.Open("about:blank"), root)
	}
	goal := func(name string, home, least, fresh []float64) report.Goal {
		note := fmt.Sprintf("median of 7; an icon alone %.0f, in a new tab %.0f", report.Median(least), report.Median(fresh))
		return report.Goal{Name: name, Value: report.Median(home), Limit: 100, Unit: " ms", Note: note}
	}
	return []report.Goal{
		goal("CPU time to render the home page", home.busy, least.busy, fresh.busy),
		goal("first paint after the response starts", home.paint, least.paint, fresh.paint),
	}
}

// visits holds the CPU time and first-paint time of each page load, in milliseconds.
type visits struct{ busy, paint []float64 }

func (v *visits) add(t browser.T, p *browser.Tab, address string) {
	defer p.Close()
	_ = cadence.Sleep(t.Context(), time.Second) // until the browser is idle: it has just closed one tab and opened another
	p.Do("Performance.enable", map[string]any{"timeDomain": "threadTicks"}, nil)
	before := taskTime(p)
	p.Visit(address)
	p.Until("performance.getEntriesByType('paint').length")
	v.busy = append(v.busy, taskTime(p)-before)
	const firstPaint = "performance.getEntriesByType('paint')[0].startTime - performance.getEntriesByType('navigation')[0].responseStart"
	at, err := strconv.ParseFloat(p.Eval(firstPaint), 64)
	if err != nil {
		t.Fatalf("read the first paint: %v", err)
	}
	v.paint = append(v.paint, at)
}

// taskTime returns the CPU time that a tab's main thread has used, in milliseconds.
func taskTime(p *browser.Tab) float64 {
	var out struct {
		Metrics []struct {
			Name  string
			Value float64
		}
	}
	p.Do("Performance.getMetrics", nil, &out)
	for _, m := range out.Metrics {
		if strings.EqualFold(m.Name, "TaskDuration") {
			return 1000 * m.Value
		}
	}
	return math.NaN()
}
