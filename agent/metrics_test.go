package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/fsm/peer"

	gocmp "github.com/google/go-cmp/cmp"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/cluster/setup"
	"github.com/ushercluster/usher/agent/engine/builtin"
	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/transport/memnet"
)

const metricsFile = "../docs/reference/metrics.md"

// family is one metric as the page shows it.
type family struct {
	name, kind, help string
	labels           []string
}

// TestMetricsPageListsEveryRegisteredMetric compares docs/reference/metrics.md with what an agent registers while it
// runs as the leader of a cluster of its own.
func TestMetricsPageListsEveryRegisteredMetric(t *testing.T) {
	var all []family
	synctest.Test(t, func(t *testing.T) {
		withAgent(t, func(a *Agent) {
			synctest.Sleep(2 * time.Second) // Some metrics appear only after the first round of the agent's loops.
			all = families(t, a.registry)
		})
	})
	for _, f := range all {
		if counts := strings.HasSuffix(f.name, "_total"); counts != (f.kind == "counter") {
			t.Errorf("%s is a %s: the names of counters, and of nothing else, end in _total", f.name, f.kind)
		}
		if f.help == "" {
			t.Errorf("%s has no help", f.name)
		}
	}
	testkit.Golden(t, metricsFile, metricsPage(t, all))
}

// newNode creates a one-node cluster with the built-in engine on an in-memory network.
func newNode(t *testing.T) (config.Config, Options) {
	t.Helper()
	dir := t.TempDir()
	cfg := config.Config{
		DataDir: filepath.Join(dir, "data"),
		Node:    config.Node{Name: "n1"},
		Cluster: config.Cluster{Bind: "10.0.0.1:14747", ElectionTimeout: 500 * time.Millisecond},
		Door:    config.Door{Listen: "10.0.0.1:8080"},
		API:     config.API{Socket: filepath.Join(dir, "run", "usher.sock")},
		Engines: []string{"builtin"},
		Engine:  config.Engine{Documents: filepath.Join(dir, "documents")},
		Stop:    config.Stop{Timeout: time.Second},
	}
	testkit.OK(t, builtin.WriteDemoDocuments(cfg.Engine.Documents, 1))
	_, err := setup.Init(t.Context(), cfg, "test", time.Now)
	testkit.OK(t, err)
	return cfg, Options{
		Network: memnet.New().Host("n1", "10.0.0.1"), Log: zerolog.Nop(), Version: "test",
		Machine:    func() Machine { return Machine{} },
		DiskUsage:  func(string) (free, total uint64) { return 50 << 30, 100 << 30 },
		SocketUser: func(net.Conn) (string, fsm.Role, error) { return "root", fsm.RoleAdmin, nil },
	}
}

// withAgent calls f with a running agent that is the leader and has the built-in engine.
func withAgent(t *testing.T, f func(*Agent)) {
	t.Helper()
	cfg, o := newNode(t)
	runAgent(t, cfg, o, f)
}

// runAgent starts an agent, calls f when it is ready, and stops it.
func runAgent(t *testing.T, cfg config.Config, o Options, f func(*Agent)) {
	t.Helper()
	a, err := New(cfg, o)
	testkit.OK(t, err)
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() { ended <- a.Run(ctx) }()
	select {
	case <-a.Ready():
		f(a)
	case err := <-ended:
		t.Fatal("the agent ended:", err)
	case <-time.After(time.Minute):
		t.Error("the agent is not ready after a minute")
	}
	cancel()
	if err := <-ended; err != nil {
		t.Error(err)
	}
}

// families lists the metrics registered in live, sorted by name.
//
// Gather omits a vector until it has a child, and most failure counters have none in this test. To get at such a vector, families
// registers its descriptor again: the resulting error contains the existing collector, to which a child can then be added. This
// does not work for collectors with several descriptors, which must always emit all of their metrics.
func families(t *testing.T, live *prometheus.Registry) []family {
	t.Helper()
	live.Unregister(collectors.NewGoCollector())
	live.Unregister(collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	descs := make(chan *prometheus.Desc, 1000)
	live.Describe(descs)
	close(descs)
	copied := prometheus.NewRegistry()
	singles, joint := 0, 0
	for d := range descs {
		var there prometheus.AlreadyRegisteredError
		if !errors.As(live.Register(described{d}), &there) {
			joint++
			continue
		}
		singles++
		addChild(t, there.ExistingCollector)
		testkit.OK(t, copied.Register(there.ExistingCollector))
	}
	alone := gather(t, copied)
	both := gather(t, live)
	if len(alone) != singles || len(both) != singles+joint {
		t.Fatalf("%d single descriptors gave %d families, and with %d joint ones %d, want one family for each descriptor",
			singles, len(alone), joint, len(both))
	}
	return both
}

// described is a collector that has a descriptor but collects nothing.
type described struct{ desc *prometheus.Desc }

func (d described) Describe(ch chan<- *prometheus.Desc) { ch <- d.desc }
func (described) Collect(chan<- prometheus.Metric)      {}

// addChild adds a child to a vector with any number of labels.
func addChild(t *testing.T, c prometheus.Collector) {
	t.Helper()
	var try func(values ...string) error
	switch v := c.(type) {
	case *prometheus.CounterVec:
		try = func(values ...string) error { _, err := v.GetMetricWithLabelValues(values...); return err }
	case *prometheus.GaugeVec:
		try = func(values ...string) error { _, err := v.GetMetricWithLabelValues(values...); return err }
	case *prometheus.HistogramVec:
		try = func(values ...string) error { _, err := v.GetMetricWithLabelValues(values...); return err }
	default:
		return
	}
	for n := range 10 {
		if try(make([]string, n)...) == nil {
			return
		}
	}
	t.Fatalf("a vector takes none of 0 to 9 labels: %v", c)
}

func gather(t *testing.T, reg *prometheus.Registry) []family {
	t.Helper()
	got, err := reg.Gather()
	testkit.OK(t, err)
	var out []family
	for _, mf := range got {
		f := family{name: mf.GetName(), kind: strings.ToLower(mf.GetType().String()), help: mf.GetHelp()}
		for _, l := range mf.GetMetric()[0].GetLabel() {
			f.labels = append(f.labels, l.GetName())
		}
		out = append(out, f)
	}
	slices.SortFunc(out, func(a, b family) int { return cmp.Compare(a.name, b.name) })
	return out
}

// parts returns the descriptions of the page's sections, keyed by the word after "usher_" in a metric's name.
func parts() map[string]string {
	return map[string]string{
		"agent":      "The agent itself, including its automatic snapshots and the nodes that are missing from its view.",
		"admin":      "The admin API, including calls from other agents.",
		"builtin":    "The built-in engine, if this node runs it.",
		"dns":        "The DNS server.",
		"door":       "The door (the reverse proxy).",
		"engine":     "This node's engines, as the agent sees them.",
		"library":    "Libraries and this node's replicas of them.",
		"recovery":   "Session recovery.",
		"license":    "The license and its seats, from the replicated state. The values are the same on every node.",
		"membership": "Gossip.",
		"port":       "The cluster port.",
		"raft":       "Consensus.",
		"pulse":      "The connections on which nodes report their replication progress to each other.",
		"seats":      "This node's requests for license seats.",
		"scheduler":  "Tasks: the central node's scheduling and this node's runs.",
		"state":      "The replicated state.",
		"upstream":   "The door's connections to engines and to other agents.",
		"warning":    "The [warnings](../operate/monitoring.md#warnings) that this node sees.",
	}
}

const metricsIntro = "# Metrics\n\n<!-- Generated by go test ./agent -run TestMetricsPageListsEveryRegisteredMetric -update; do not edit. -->\n\n" +
	"Each node serves its own metrics at `GET /metrics` on the admin API, in the Prometheus text format.\n" +
	"The socket needs no token. Over TCP, use a token with the viewer role:\n\n```\n" +
	"curl --unix-socket /run/usher/usher.sock http://localhost/metrics\n" +
	"curl -H \"Authorization: Bearer $USHER_TOKEN\" http://127.0.0.1:14748/metrics\n```\n\n" +
	"Label values come from fixed lists or from names in the configuration, so the number of series is bounded.\n" +
	"A labeled series appears after its first event. The standard `go_*` and `process_*` metrics are also exported.\n"

func metricsPage(t *testing.T, all []family) string {
	t.Helper()
	var b strings.Builder
	b.WriteString(metricsIntro)
	texts, current := parts(), ""
	for _, f := range all {
		words := strings.SplitN(f.name, "_", 3)
		if len(words) < 2 || words[0] != "usher" || texts[words[1]] == "" {
			t.Errorf("%s belongs to no part of the page: name it usher_PACKAGE_..., and add the package to parts", f.name)
			continue
		}
		if words[1] != current {
			current = words[1]
			fmt.Fprintf(&b, "\n## %s\n\n%s\n\n| metric | type | labels | meaning |\n|---|---|---|---|\n", current, texts[current])
		}
		labels := ""
		if len(f.labels) > 0 {
			labels = "`" + strings.Join(f.labels, "`, `") + "`"
		}
		fmt.Fprintf(&b, "| `%s` | %s | %s | %s |\n", f.name, f.kind, labels, strings.ReplaceAll(f.help, "|", `\|`))
	}
	return b.String()
}

func TestFailedStoppedAndUnknownMembersCountAsMissing(t *testing.T) {
	nodes := []*fsm.Node{{ID: "a"}, {ID: "b"}}
	for _, tc := range []struct {
		name  string
		peers []peer.Peer
		want  int
	}{
		{"all are there", []peer.Peer{{ID: "a", Status: peer.StatusAlive}, {ID: "b", Status: peer.StatusSuspect}}, 0},
		{"one has failed", []peer.Peer{{ID: "a", Status: peer.StatusAlive}, {ID: "b", Status: peer.StatusFailed}}, 1},
		{"one was stopped", []peer.Peer{{ID: "a", Status: peer.StatusAlive}, {ID: "b", Status: peer.StatusLeft}}, 1},
		{"gossip knows one no more", []peer.Peer{{ID: "a", Status: peer.StatusAlive}}, 1},
		{"a removed one has failed", []peer.Peer{{ID: "a", Status: peer.StatusAlive}, {ID: "b", Status: peer.StatusAlive}, {ID: "c", Status: peer.StatusFailed}}, 0},
	} {
		t.Run(tc.name, func(t *testing.T) {
			if got := countMissing(nodes, tc.peers); got != tc.want {
				t.Errorf("%d are missing, want %d", got, tc.want)
			}
		})
	}
}

func TestMetricsAndDoctorFollowTheLicenseState(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		withAgent(t, func(a *Agent) {
			now := fsm.StampOf(a.node.Now())
			propose := func(c fsm.Command) {
				t.Helper()
				r, err := a.running.Load().store.Apply(t.Context(),
					fsm.Proposal{Actor: fsm.Actor{Kind: fsm.ActorLocal, ID: "root"}, Command: c})
				if err == nil {
					err = r.Err()
				}
				testkit.OK(t, err)
			}
			if licenseFacts(a.View(), a.node.Now()) != nil {
				t.Error("licenseFacts without a license is set, want nil")
			}
			before := numbers(t, a.registry)
			row, err := a.vault.Seal(a.View(), fsm.LicenseSecret, []byte("{}"))
			testkit.OK(t, err)
			end := now.Add(10 * 24 * time.Hour)
			propose(&fsm.ApplyLicense{
				Text: "x", KeyID: row.KeyID, Sealed: row.Sealed, Until: end,
				Terms: []fsm.Term{{Kind: fsm.SeatNamed, Count: 5}, {Kind: fsm.CountTokens, Count: 2}, {Kind: fsm.CountNodes, Count: 3}},
			})
			propose(&fsm.AssignSeat{Kind: fsm.SeatNamed, User: "ada"})
			got := map[string]float64{}
			for name, n := range numbers(t, a.registry) {
				if n != before[name] {
					got[name] = n
				}
			}
			want := map[string]float64{
				"standing none": 0, "standing ending": 1, "end_timestamp_seconds": float64(end / 1e9), "nodes_limit": 3,
				"seats_owned named": 5, "seats_owned token": 2, "seats_taken named": 1,
			}
			if diff := gocmp.Diff(want, got); diff != "" {
				t.Errorf("changed (-want +got):\n%s", diff)
			}
			if f := licenseFacts(a.View(), a.node.Now()); f == nil || f.Closed || f.Standing != "ending" || len(f.Warnings) != 1 {
				t.Errorf("licenseFacts = %+v, want an open license that is ending, with 1 warning", f)
			}
			propose(&fsm.ReportTwin{Node: string(a.ID()), License: 1, Cluster: "other", Name: "lab"})
			propose(&fsm.SetSetting{Key: "license.duplicate", Value: "enforce"})
			for after, closed := range map[time.Duration]bool{0: false, fsm.TwinGrace + time.Second: true} {
				if f := licenseFacts(a.View(), a.node.Now().Add(after)); f == nil || f.Closed != closed || len(f.Warnings) != 2 {
					t.Errorf("%v after a duplicate was reported, licenseFacts = %+v, want 2 warnings and closed: %t", after, f, closed)
				}
			}
			if f := licenseFacts(a.View(), end.Time()); f == nil || !f.Closed {
				t.Errorf("licenseFacts at the license's end = %+v, want it closed", f)
			}
		})
	})
}

// numbers returns the values of the license metrics, by name and label.
func numbers(t *testing.T, reg *prometheus.Registry) map[string]float64 {
	t.Helper()
	all, err := reg.Gather()
	testkit.OK(t, err)
	out := map[string]float64{}
	for _, f := range all {
		name, ours := strings.CutPrefix(f.GetName(), "usher_license_")
		for _, m := range f.GetMetric() {
			full := name
			for _, l := range m.GetLabel() {
				full += " " + l.GetValue()
			}
			if ours {
				out[full] = m.GetGauge().GetValue()
			}
		}
	}
	return out
}
