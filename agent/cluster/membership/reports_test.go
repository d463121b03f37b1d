package membership

import (
	"bytes"
	"errors"
	"fmt"
	"math"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/fsm/peer"
)

// Every node reports once a second, and no node ever sees a load that is more than three seconds
// old.
func TestFreshLoadReportsReachAllNodes(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	const allowed = 3 // each node's latest report must be younger than this many seconds
	for _, n := range []int{3, 5} {
		t.Run(fmt.Sprint(n), func(t *testing.T) {
			bubble(t, n, func(t *testing.T, c *cluster) {
				c.settle()
				for second := 1; second <= 60; second++ {
					for _, nd := range c.nodes {
						nd.m.Report(peer.Load{CPUPermille: second, Engines: []peer.EngineLoad{{
							Name: "shiny", Health: peer.Healthy, Sessions: second, Permille: -1, Documents: []string{"sales"}}}})
					}
					time.Sleep(time.Second)
					for _, nd := range c.nodes {
						for _, other := range c.nodes {
							p, _ := nd.m.Peer(other.id)
							e, _ := p.Load.Engine("shiny")
							switch age := second - p.Load.CPUPermille; {
							case second >= allowed && age >= allowed:
								t.Errorf("%s has a load of %s that is %d s old, want less than 3 s", nd.host.Name(), other.host.Name(), age)
							case p.Load.Seq == 0: // no report has arrived yet
							case e.Sessions != p.Load.CPUPermille || time.Since(p.Load.Received) > (allowed+1)*time.Second:
								t.Errorf("load = %+v, want matching fields, received in the last 4s", p.Load)
							}
						}
					}
				}
			})
		})
	}
}

// In a quiet cluster, changes that affect placement are picked up at the fast refresh interval, and others within a second.
func TestReportsThatAffectPlacementTakeEffectSoonerThanOthers(t *testing.T) {
	bubble(t, 2, func(t *testing.T, c *cluster) {
		c.settle()
		time.Sleep(time.Minute)
		from, to := c.nodes[0], c.nodes[1]
		l := peer.Load{Engines: []peer.EngineLoad{{Name: "shiny", Health: peer.Healthy}}}
		for i := range 30 {
			time.Sleep(time.Duration(i) * 37 * time.Millisecond)
			longest := refreshInterval
			switch l.CPUPermille = i + 1; i % 3 {
			case 0:
				l.Engines[0].Sessions++
			case 1:
				l.Refuses += "!"
			case 2:
				longest = idleInterval
			}
			from.m.Report(l)
			for _, nd := range []*node{from, to} {
				boot, _ := nd.m.Peer(from.id)
				c.spread("arrived", func() bool { return nd.m.reports.load(from.id, boot.Boot).CPUPermille == l.CPUPermille })
				c.within(longest+longest/10, "shown in Peers", func() bool {
					p, _ := nd.m.Peer(from.id)
					return p.Load.CPUPermille == l.CPUPermille
				})
			}
		}
	})
}

// The budget holds even with the largest reports every second.
func TestGossipTrafficStaysWithinBudget(t *testing.T) {
	testtier.Cluster(t, "takes more than a second")
	bubble(t, 12, func(t *testing.T, c *cluster) {
		c.settle()
		sum := func(nd *node) int { return value(t, nd.m.metrics.packetBytes.WithLabelValues(directionOut)) }
		before := make([]int, len(c.nodes))
		for i, nd := range c.nodes {
			before[i] = sum(nd)
		}
		const seconds = 90
		for range seconds {
			for _, nd := range c.nodes {
				nd.m.Report(peer.Load{Engines: engines(16, 32, 100)})
			}
			time.Sleep(time.Second)
		}
		for i, nd := range c.nodes {
			rate := (sum(nd) - before[i]) / seconds
			t.Logf("%s sent %d bytes a second", nd.host.Name(), rate)
			if rate > reportBudget*5/4 { // allow for probes and membership messages
				t.Errorf("%s sent %d bytes a second, want at most %d", nd.host.Name(), rate, reportBudget*5/4)
			}
		}
		for i, nd := range c.nodes {
			from := c.nodes[(i+1)%len(c.nodes)]
			if p, _ := nd.m.Peer(from.id); len(p.Load.Engines) != maxEngines {
				t.Errorf("%s has no complete report of %s, want one", nd.host.Name(), from.host.Name())
			}
		}
	})
}

func TestLargestReportReachesAllNodes(t *testing.T) {
	bubble(t, 3, func(t *testing.T, c *cluster) {
		c.settle()
		c.nodes[0].m.Report(peer.Load{Engines: engines(16, 32, 100)})
		c.spread("report everywhere", func() bool {
			for _, nd := range c.nodes {
				if p, _ := nd.m.Peer(c.nodes[0].id); len(p.Load.Engines) != maxEngines {
					return false
				}
			}
			return true
		})
	})
}

func TestNodeThatJoinsLateGetsEarlierLoadReports(t *testing.T) {
	bubble(t, 2, func(t *testing.T, c *cluster) {
		c.settle()
		c.nodes[0].m.Report(peer.Load{CPUPermille: 123})
		time.Sleep(10 * time.Second) // wait until gossip has stopped repeating the report
		late := c.add()
		late.start()
		c.within(idleInterval, "load known from the join", func() bool {
			p, _ := late.m.Peer(c.nodes[0].id)
			return p.Load.CPUPermille == 123
		})
	})
}

func TestLoadReportedBeforeRestartIsNotShown(t *testing.T) {
	bubble(t, 2, func(t *testing.T, c *cluster) {
		c.settle()
		c.nodes[1].m.Report(peer.Load{CPUPermille: 999})
		c.spread("load known", func() bool {
			p, _ := c.nodes[0].m.Peer(c.nodes[1].id)
			return p.Load.CPUPermille == 999
		})
		c.nodes[1].kill()
		c.nodes[1].boot++
		c.nodes[1].start()
		c.settle()
		if p, _ := c.nodes[0].m.Peer(c.nodes[1].id); p.Load.Seq != 0 {
			t.Errorf("load after the restart = %+v, want none until the new boot reports", p.Load)
		}
		c.nodes[1].m.Report(peer.Load{CPUPermille: 1}) // sequence 1 again, but of a higher boot
		c.spread("new load known", func() bool {
			p, _ := c.nodes[0].m.Peer(c.nodes[1].id)
			return p.Load.CPUPermille == 1
		})
	})
}

const someID peer.ID = "abcdefghijklmno2"

// sample is a report with something in every field.
func sample() report {
	return report{ID: someID, Boot: 7, Load: peer.Load{
		Seq: 300, CPUPermille: 250, MemFreeBytes: 3 << 30, MemTotalBytes: 16 << 30,
		Engines: []peer.EngineLoad{
			{Name: "qlik", Health: peer.Healthy, Sessions: 130, InFlight: 2, Permille: 400, Documents: []string{"finance", "sales"}},
			{Name: "shiny.2", Health: peer.Dead, Permille: -1},
		},
	}}
}

func TestLoadReportWireFormatStaysUnchanged(t *testing.T) {
	b := encodeReport(sample())
	goldenDump(t, "report", b)
	got, err := decodeReport(b)
	testkit.OK(t, err)
	if diff := cmp.Diff(sample(), got); diff != "" {
		t.Errorf("decodeReport (-want +got):\n%s", diff)
	}
}

// A busy engine has its own health code, which older versions decode as unhealthy.
func TestBusyEngineHasItsOwnHealthCode(t *testing.T) {
	r := sample()
	r.Load.Engines = []peer.EngineLoad{
		{Name: "busy", Health: peer.Unhealthy, Busy: true, Permille: -1}, {Name: "wrong", Health: peer.Unhealthy, Permille: -1},
	}
	b := encodeReport(r)
	if got, err := decodeReport(b); err != nil || !cmp.Equal(got, r) {
		t.Errorf("decodeReport = %+v, %v, want %+v", got, err, r)
	}
	if code := b[strings.Index(string(b), "busy")+len("busy")]; int(code) <= 3 {
		t.Errorf("the busy engine's code is %d, want one that older versions do not know", code)
	}
}

// The door's refusal reason is encoded after all fields that older versions read.
func TestRefusalReasonExtendsReportCompatibly(t *testing.T) {
	r := sample()
	before := encodeReport(r)
	r.Load.Refuses = "no engine takes new sessions: 3 draining"
	r.Load.Causes = peer.Causes{peer.CauseOutage + "wiki", peer.CauseDown + strings.Repeat("x", 63)}
	b := encodeReport(r)
	if got, err := decodeReport(b); err != nil || !cmp.Equal(got, r) {
		t.Errorf("decodeReport = %+v, %v, want %+v", got, err, r)
	}
	if !bytes.HasPrefix(b, before) {
		t.Errorf("encodeReport =\n%x, want it to begin with the older format\n%x", b, before)
	}
	r.Load.Refuses = strings.Repeat("ü", maxRefusal)
	if got, err := decodeReport(encodeReport(fit(r))); err != nil || len(got.Load.Refuses) != maxRefusal {
		t.Errorf("the decoded long refusal has %d bytes, error %v, want maxRefusal", len(got.Load.Refuses), err)
	}
}

// The per-minute statistics are encoded after the refusal reason, which is usually empty.
func TestMinuteStatisticsExtendReportCompatibly(t *testing.T) {
	r := sample()
	before := encodeReport(r)
	r.Load.Minute = peer.Minute{Requests: 8123, Failures: 3, Users: 412, Half: 12300 * time.Microsecond, Most: 84 * time.Millisecond}
	b := encodeReport(r)
	if got, err := decodeReport(b); err != nil || !cmp.Equal(got, r) {
		t.Errorf("decodeReport = %+v, %v, want %+v", got, err, r)
	}
	if added, ok := bytes.CutPrefix(b, before); !ok || added[0] != 0 || len(added) > 12 {
		t.Errorf("encodeReport =\n%x, want at most 12 more bytes after the older format\n%x", b, before)
	}
	r.Load.Minute = peer.Minute{Requests: 1 << 40, Failures: -1, Users: 1 << 40, Half: time.Microsecond, Most: time.Hour}
	got, err := decodeReport(encodeReport(fit(r)))
	if m := got.Load.Minute; err != nil || m.Requests != math.MaxInt32 || m.Failures != 0 || m.Half != minuteUnit || m.Most < time.Minute {
		t.Errorf("decoded extreme statistics = %+v, %v, want them clamped", m, err)
	}
}

// Alarms are encoded after the point where older versions stop reading.
func TestAlarmsExtendReportCompatibly(t *testing.T) {
	ends := time.Date(2031, 1, 2, 3, 4, 5, 0, time.UTC)
	for _, l := range []peer.Load{{CertificateEnds: ends}, {Unreachable: []peer.ID{"aaaaaaaaaaaaaaaa", "bbbbbbbbbbbbbbbb"}}} {
		for _, minute := range []peer.Minute{{}, {Requests: 7}} {
			r := sample()
			r.Load.Minute = minute
			before := encodeReport(r)
			r.Load.CertificateEnds, r.Load.Unreachable = l.CertificateEnds, l.Unreachable
			b := encodeReport(r)
			if got, err := decodeReport(b); err != nil || !cmp.Equal(got, r) || !bytes.HasPrefix(b, before) {
				t.Errorf("decodeReport = %+v, %v, want %+v, as an extension of the older format", got, err, r)
			}
		}
	}
}

func TestEdgeListExtendsReportCompatibly(t *testing.T) {
	for _, old := range []report{sample(), sampleWithUsage(), {ID: sample().ID}} {
		r := old
		r.Load.Edges = []peer.EdgeID{0, 1<<32 - 1}
		b := encodeReport(r)
		if got, err := decodeReport(b); err != nil || !cmp.Equal(got, r) || !bytes.HasPrefix(b, encodeReport(old)) || !r.hasNews(old) {
			t.Errorf("decodeReport = %+v, %v, want %+v, as news and as an extension of the older format", got, err, r)
		}
	}
}

func TestEngineFailureTriggersRefreshAndExtendsReportCompatibly(t *testing.T) {
	for i := range sample().Load.Engines {
		old, r := sample(), sample()
		old.Load.Engines[i].Usage.Signal = peer.SignalRequests
		r.Load.Engines[i].Usage = peer.Usage{Signal: peer.SignalRequests, Work: peer.Work{Failures: peer.FailuresConfirmed}}
		b := encodeReport(r)
		if got, err := decodeReport(b); err != nil || !cmp.Equal(got, r) || !bytes.HasPrefix(b, encodeReport(old)) || !r.hasNews(old) {
			t.Errorf("decoded %+v, %v; want %+v, as news and as an extension of the older format", got, err, r)
		}
	}
}

func TestReportNamesEnginesThatCannotReload(t *testing.T) {
	for i := range sample().Load.Engines {
		old, r := sample(), sample()
		r.Load.Engines[i].NoReload = true
		b := encodeReport(r)
		if got, err := decodeReport(b); err != nil || !cmp.Equal(got, r) || !bytes.HasPrefix(b, encodeReport(old)) || !r.hasNews(old) {
			t.Errorf("decoded %+v, %v; want %+v, as an extension of the older format", got, err, r)
		}
	}
}

func TestReportNamesEnginesThatApplicationsDefine(t *testing.T) {
	for i := range sample().Load.Engines {
		old, r := sample(), sample()
		r.Load.Engines[i].FromCluster = true
		b := encodeReport(r)
		if got, err := decodeReport(b); err != nil || !cmp.Equal(got, r) || !bytes.HasPrefix(b, encodeReport(old)) || !r.hasNews(old) {
			t.Errorf("decoded %+v, %v; want %+v, as an extension of the older format", got, err, r)
		}
	}
}

func TestReportNamesBuiltinEngines(t *testing.T) {
	old, r := sample(), sample()
	r.Load.Engines[1].Builtin = true
	b := encodeReport(r)
	if got, err := decodeReport(b); err != nil || !cmp.Equal(got, r) || !bytes.HasPrefix(b, encodeReport(old)) {
		t.Errorf("decoded %+v, %v; want %+v, as an extension of the older format", got, err, r)
	}
}

func TestHungDiskIsUrgentAndExtendsReportCompatibly(t *testing.T) {
	old := sample()
	r := old
	r.Load.DiskHangs = true

	b := encodeReport(r)
	if got, err := decodeReport(b); err != nil || !cmp.Equal(got, r) || !bytes.HasPrefix(b, encodeReport(old)) {
		t.Errorf("decoded %+v, %v; want %+v, as an extension of the older format", got, err, r)
	}
	if !r.hasNews(old) || !r.isUrgent(old) {
		t.Error("a hung disk is no urgent news, want it to be")
	}
}

func TestDoorFailureIsUrgentAndExtendsReportCompatibly(t *testing.T) {
	for _, old := range []report{sample(), sampleWithUsage(), {ID: sample().ID}} {
		r := old
		r.Load.DoorDown = true
		b := encodeReport(r)
		if got, err := decodeReport(b); err != nil || !cmp.Equal(got, r) || !bytes.HasPrefix(b, encodeReport(old)) {
			t.Errorf("decoded %+v, %v; want %+v, as an extension of the older format", got, err, r)
		}
		if !r.hasNews(old) || !r.isUrgent(old) {
			t.Errorf("news %v, urgent %v; want both", r.hasNews(old), r.isUrgent(old))
		}
	}
}

func TestDecodeReportAcceptsLaterVersionsAndRejectsMalformed(t *testing.T) {
	good, refusing := encodeReport(sample()), sample()
	refusing.Load.Refuses, refusing.Load.Minute = "x", peer.Minute{Requests: 1}
	refusing.Load.Edges, refusing.Load.Engines[0].NoReload = []peer.EdgeID{1}, true
	refusing.Load.Unreachable, refusing.Load.DoorDown = []peer.ID{refusing.ID}, true
	refusing.Load.Engines[0].Usage.Signal, refusing.Load.Engines[0].Usage.Failures = peer.SignalRequests, peer.FailuresSuspected
	refusing.Load.Engines[0].FromCluster, refusing.Load.Engines[0].Builtin = true, true
	refusing.Load.Engines[0].Traced, refusing.Load.Engines[0].Tripped = 7, true
	refusing.Load.Engines[0].CertificateEnds = 1 << 31
	refusing.Load.Engines[0].Outcomes = peer.NewOutcomes(91, 56, map[uint16]int{65535: 50, 0: 6})
	refusing.Load.Engines[0].Sockets = peer.NewOutcomes(9, 6, map[uint16]int{7: 6})
	refusing.Load.Engines[0].Outcomes.Commonest, refusing.Load.Engines[0].Sockets.Commonest = 503, peer.FaultDeadPage
	refusing.Load.Engines[0].Address, refusing.Load.Engines[0].Usage.Sustained = "wiki.internal:3000", 700
	refusing.Load.DiskHangs = true
	refusing.Load.Causes = peer.Causes{peer.CauseSeats}
	refusing.Load.BrokenLinks = []peer.ID{refusing.ID}
	later := append(append([]byte{200}, encodeReport(refusing)[1:]...), "what version 200 says more"...)
	if got, err := decodeReport(later); err != nil || !cmp.Equal(got, refusing) {
		t.Errorf("decodeReport of a later version = %+v, %v, want its known fields", got, err)
	}
	strange := sample()
	b := encodeReport(strange)
	b[strings.Index(string(b), "qlik")+len("qlik")] = 99
	if got, err := decodeReport(b); err != nil || got.Load.Engines[0].Health != peer.Unhealthy {
		t.Errorf("decodeReport with an unknown health code = %+v, %v, want an unhealthy engine", got, err)
	}
	for n := range good {
		if _, err := decodeReport(good[:n]); !errors.Is(err, errMalformed) {
			t.Errorf("decodeReport of the first %d bytes = %v, want errMalformed", n, err)
		}
	}
	for name, change := range map[string]func(*report){
		"id":              func(r *report) { r.ID = "abcdefghijklmno1" },
		"cpu":             func(r *report) { r.Load.CPUPermille = 1001 },
		"many edges":      func(r *report) { r.Load.Edges = make([]peer.EdgeID, 17) },
		"engine name":     func(r *report) { r.Load.Engines[0].Name = "a b" },
		"engine order":    func(r *report) { r.Load.Engines[0].Name = "zzz" },
		"engine twice":    func(r *report) { r.Load.Engines[0].Name = "shiny.2" },
		"sessions":        func(r *report) { r.Load.Engines[0].Sessions = 1 << 40 },
		"own load":        func(r *report) { r.Load.Engines[0].Permille = 1001 },
		"own load low":    func(r *report) { r.Load.Engines[0].Permille = -2 },
		"document order":  func(r *report) { r.Load.Engines[0].Documents = []string{"b", "a"} },
		"document twice":  func(r *report) { r.Load.Engines[0].Documents = []string{"a", "a"} },
		"empty document":  func(r *report) { r.Load.Engines[0].Documents = []string{""} },
		"long document":   func(r *report) { r.Load.Engines[0].Documents = []string{strings.Repeat("a", 129)} },
		"many documents":  func(r *report) { r.Load.Engines[0].Documents = names("d", 33) },
		"many engines":    func(r *report) { r.Load.Engines = engines(17, 0, 0) },
		"too many bytes":  func(r *report) { r.Load.Engines = engines(16, 32, 100) },
		"wrong version 0": func(*report) {},
	} {
		t.Run(name, func(t *testing.T) {
			r := sample()
			change(&r)
			b := encodeReport(r)
			if strings.HasSuffix(name, "version 0") {
				b[0] = 0
			}
			if got, err := decodeReport(b); !errors.Is(err, errMalformed) {
				t.Errorf("decodeReport = %+v, %v, want errMalformed", got, err)
			}
		})
	}
}

func names(prefix string, n int) []string {
	var out []string
	for i := range n {
		out = append(out, fmt.Sprintf("%s%02d", prefix, i))
	}
	return out
}

// engines returns n engines, each with documents whose names have the given size.
func engines(n, documents, size int) []peer.EngineLoad {
	var out []peer.EngineLoad
	for _, name := range names("e", n) {
		out = append(out, peer.EngineLoad{Name: name, Health: peer.Healthy, Permille: -1,
			Documents: names(strings.Repeat("x", max(0, size-2)), documents)})
	}
	return out
}

func TestReportIsSortedAndClampedToItsLimits(t *testing.T) {
	for _, tc := range []struct {
		name string
		in   []peer.EngineLoad
		want []peer.EngineLoad
	}{
		{"nothing", nil, nil},
		{"sorted", []peer.EngineLoad{{Name: "b"}, {Name: "a", Documents: []string{"y", "x"}}},
			[]peer.EngineLoad{{Name: "a", Documents: []string{"x", "y"}}, {Name: "b"}}},
		{"twice", []peer.EngineLoad{{Name: "a", Sessions: 1}, {Name: "a", Sessions: 2}}, []peer.EngineLoad{{Name: "a", Sessions: 1}}},
		{"names that are none", []peer.EngineLoad{{Name: "A"}, {Name: ""}, {Name: "ok"}}, []peer.EngineLoad{{Name: "ok"}}},
		{"numbers", []peer.EngineLoad{{Name: "a", Sessions: -1, InFlight: -5, Permille: -9}, {Name: "b", Permille: 2000}},
			[]peer.EngineLoad{{Name: "a", Permille: -1}, {Name: "b", Permille: 1000}}},
		{"documents", []peer.EngineLoad{{Name: "a", Documents: append([]string{"", strings.Repeat("a", 129), "d00"}, names("d", 40)...)}},
			[]peer.EngineLoad{{Name: "a", Documents: names("d", 32)}}},
		{"too many engines", engines(20, 0, 0), engines(16, 0, 0)},
	} {
		t.Run(tc.name, func(t *testing.T) {
			got := fit(report{ID: someID, Load: peer.Load{Engines: tc.in}})
			if diff := cmp.Diff(report{ID: someID, Load: peer.Load{Engines: tc.want}}, got); diff != "" {
				t.Errorf("fit (-want +got):\n%s", diff)
			}
		})
	}
}

func TestOversizedReportLosesDocumentsBeforeEngines(t *testing.T) {
	in := engines(16, 32, 100)
	got := fit(report{ID: someID, Load: peer.Load{CPUPermille: 5000, Engines: in}})
	b := encodeReport(got)
	if len(b) > maxReport || len(b) < maxReport-16*101 {
		t.Errorf("the fitted report has %d bytes, want just under maxReport", len(b))
	}
	if len(got.Load.Engines) != 16 || len(got.Load.Engines[15].Documents) != len(got.Load.Engines[0].Documents) {
		t.Errorf("the fitted report has %d engines, want 16 with equally many documents", len(got.Load.Engines))
	}
	if _, err := decodeReport(b); err != nil {
		t.Error(err)
	}
	if len(in[0].Documents) != 32 {
		t.Error("fit changed the caller's report, want it untouched")
	}
	worst := engines(16, 32, 128)
	for i := range worst {
		worst[i].Name += strings.Repeat("n", maxEngineName-len(worst[i].Name))
		worst[i].Sessions, worst[i].InFlight, worst[i].Permille = 1<<40, 1<<40, 1<<40
		worst[i].Traced = 1 << 40
	}
	largest := report{ID: someID, Boot: 1<<64 - 1, Load: peer.Load{Seq: 1<<64 - 1, MemFreeBytes: 1<<64 - 1, Engines: worst}}
	if b := encodeReport(fit(largest)); len(b) > maxReport {
		t.Errorf("the largest report has %d bytes, want at most maxReport", len(b))
	}
}

func FuzzReport(f *testing.F) {
	f.Add(encodeReport(sampleWithUsage()))
	f.Add(encodeReport(sample()))
	f.Add(encodeReport(report{ID: someID}))
	f.Add(encodeReport(fit(report{ID: someID, Load: peer.Load{Engines: engines(16, 32, 100)}})))
	f.Fuzz(func(t *testing.T, b []byte) {
		r, err := decodeReport(b)
		if err != nil {
			return
		}
		if fitted := fit(r); !reflect.DeepEqual(r, fitted) {
			t.Errorf("fit changed a decoded report (-decoded +fitted):\n%s", cmp.Diff(r, fitted))
		}
		again, err := decodeReport(encodeReport(r))
		if err != nil {
			t.Fatalf("decodeReport of the encoded %+v = %v, want success", r, err)
		}
		if !reflect.DeepEqual(r, again) {
			t.Errorf("report after a round trip (-want +got):\n%s", cmp.Diff(r, again))
		}
	})
}

func TestReportIntervalGrowsWithClusterAndReportSize(t *testing.T) {
	for _, tc := range []struct {
		nodes, size int
		want        time.Duration
	}{
		{1, 76, time.Second},
		{3, 76, time.Second},
		{43, 76, time.Second},
		{50, 76, 1140 * time.Millisecond},
		{100, 76, 3420 * time.Millisecond},
		{1000, 76, 45600 * time.Millisecond},
		{3, 10, time.Second},
		{3, 4096, 1843200 * time.Microsecond},
		{50, 1000, 15 * time.Second},
	} {
		if got := reportInterval(tc.nodes, tc.size); got.Round(time.Microsecond) != tc.want {
			t.Errorf("reportInterval(%d, %d) = %v, want %v", tc.nodes, tc.size, got, tc.want)
		}
	}
}

func TestOnlyNewerReportsAreStoredAndForwarded(t *testing.T) {
	d := newDelegate(t, zerolog.Nop())
	r := d.reports
	at := func(boot, seq uint64, cpu int) []byte {
		return encodeReport(report{ID: someID, Boot: boot, Load: peer.Load{Seq: seq, CPUPermille: cpu}})
	}
	for _, step := range []struct {
		name     string
		raw      []byte
		boot     uint64
		cpu      int
		passedOn bool
	}{
		{"first", at(2, 10, 1), 2, 1, true},
		{"the same", at(2, 10, 2), 2, 1, false},
		{"older", at(2, 9, 3), 2, 1, false},
		{"newer", at(2, 11, 4), 2, 4, true},
		{"earlier boot", at(1, 99, 5), 2, 4, false},
		{"later boot", at(3, 1, 6), 3, 6, true},
		{"garbage", []byte("garbage"), 3, 6, false},
		{"our own", encodeReport(report{ID: ownID, Boot: 99, Load: peer.Load{Seq: 99}}), 3, 6, false},
	} {
		d.NotifyMsg(step.raw)
		passed := len(d.GetBroadcasts(0, packetSize)) == 1
		r.queue.Reset()
		got := r.load(someID, step.boot)
		if got.CPUPermille != step.cpu || passed != step.passedOn || !got.Received.Equal(time.Unix(1000, 0)) {
			t.Errorf("%s: load = %+v, forwarded = %v, want CPU %d, forwarded = %v", step.name, got, passed, step.cpu, step.passedOn)
		}
	}
	if got := r.load(someID, 2); got.Seq != 0 {
		t.Errorf("load of an earlier boot = %+v, want none", got)
	}
	if got := value(t, r.metrics.reportsRejected); got != 1 {
		t.Errorf("%d reports were rejected, want 1", got)
	}
}

func TestReceivedReportSurvivesReuseOfMessageBuffer(t *testing.T) {
	d := newDelegate(t, zerolog.Nop())
	raw := encodeReport(sample())
	want := bytes.Clone(raw)
	d.NotifyMsg(raw)
	clear(raw)
	if got := d.GetBroadcasts(0, packetSize); len(got) != 1 || !bytes.Equal(got[0], want) {
		t.Errorf("GetBroadcasts = %x, want %x", got, want)
	}
}

func TestStateExchangeCarriesAllKnownReports(t *testing.T) {
	from, to := newDelegate(t, zerolog.Nop()), newDelegate(t, zerolog.Nop())
	from.self, from.reports.self = "yyyyyyyyyyyyyyyy", "yyyyyyyyyyyyyyyy"
	from.reports.publish(peer.Load{CPUPermille: 7})
	from.NotifyMsg(encodeReport(sample()))
	state := from.LocalState(false)
	to.MergeRemoteState(state, false)
	if got := to.reports.load("yyyyyyyyyyyyyyyy", 5); got.CPUPermille != 7 || got.Seq != 1 {
		t.Errorf("the sender's own load = %+v, want CPU 7 and sequence 1", got)
	}
	want := sample().Load
	want.Received = time.Unix(1000, 0)
	if diff := cmp.Diff(want, to.reports.load(someID, 7)); diff != "" {
		t.Errorf("the third node's load (-want +got):\n%s", diff)
	}
	if got := to.GetBroadcasts(0, packetSize); len(got) != 0 {
		t.Errorf("GetBroadcasts = %x after a state exchange, want nothing forwarded", got)
	}
	for _, bad := range [][]byte{nil, {0}, state[:len(state)-1], append([]byte{1}, 0xff, 0xff, 0xff, 0xff, 0x0f)} {
		before := value(t, to.reports.metrics.reportsRejected)
		to.MergeRemoteState(bad, false)
		if value(t, to.reports.metrics.reportsRejected) == before {
			t.Errorf("MergeRemoteState(%x) counted no rejection, want one", bad)
		}
	}
}

func TestReportsInStateExchangeAreLimitedInSize(t *testing.T) {
	d := newDelegate(t, zerolog.Nop())
	big := fit(report{Load: peer.Load{Engines: engines(16, 32, 100)}})
	for i := range 2000 {
		big.ID = peer.ID(fmt.Sprintf("%016s", strings.Map(func(r rune) rune { return r + 'a' - '0' }, fmt.Sprint(i))))
		big.ID = peer.ID(strings.ReplaceAll(string(big.ID), "0", "a"))
		raw := encodeReport(big)
		if d.reports.byNode[big.ID] = (storedReport{big, raw}); !big.ID.Valid() {
			t.Fatalf("the generated ID %q is invalid, want a valid one", big.ID)
		}
	}
	if n := len(d.LocalState(false)); n > maxLocalState || n < maxLocalState-maxReport-3 {
		t.Errorf("LocalState returned %d bytes, want just under maxLocalState", n)
	}
}

func TestOwnReportsAreSentNoFasterThanBandwidthBudgetAllows(t *testing.T) {
	d := newDelegate(t, zerolog.Nop())
	now := time.Unix(1000, 0)
	d.reports.now = func() time.Time { return now }
	sent := 0
	for range 600 { // two minutes of gossip ticks, a new report at each
		d.reports.publish(peer.Load{Engines: engines(4, 20, 40)})
		for _, b := range d.GetBroadcasts(0, packetSize) {
			if r, err := decodeReport(b); err != nil || r.ID != ownID {
				t.Fatalf("decodeReport = a report of %q, %v, want our own", r.ID, err)
			}
			sent++
		}
		d.reports.queue.Reset()
		now = now.Add(200 * time.Millisecond)
	}
	size := len(d.reports.byNode[ownID].raw)
	want := int(2*time.Minute/reportInterval(3, size)) + 1
	if sent < want-1 || sent > want {
		t.Errorf("%d reports of %d bytes in two minutes, want %d", sent, size, want)
	}
}

func TestReportsOfUnknownNodesAreForgotten(t *testing.T) {
	d := newDelegate(t, zerolog.Nop())
	now := time.Unix(1000, 0)
	d.reports.now = func() time.Time { return now }
	d.NotifyMsg(encodeReport(sample()))
	now = now.Add(time.Minute)
	d.reports.prune(nil)
	if d.reports.load(someID, 7).Seq == 0 {
		t.Error("prune removed a report that is only a minute old, want it kept")
	}
	now = now.Add(time.Second)
	d.reports.prune([]peer.Peer{{ID: someID}})
	if d.reports.load(someID, 7).Seq == 0 {
		t.Error("prune removed the report of a known node, want it kept")
	}
	d.reports.prune(nil)
	if d.reports.load(someID, 7).Seq != 0 {
		t.Error("prune kept an old report of an unknown node, want it removed")
	}
}

func sampleWithUsage() report {
	r := sample()
	r.Load.Engines = []peer.EngineLoad{
		{Name: "a", Health: peer.Healthy, Usage: peer.Usage{
			Work:     peer.Work{Busy: 1000, Queue: 5200, SessionCost: 31, Fresh: 4400},
			Pressure: 900, Signal: peer.SignalMemory, Saturated: true, Lasting: true,
		}},
		{Name: "b", Health: peer.Healthy},
		{Name: "c", Health: peer.Healthy, Usage: peer.Usage{Signal: peer.SignalRequests}},
	}
	return r
}

func TestEngineUsageSurvivesReportEncoding(t *testing.T) {
	want := sampleWithUsage()
	raw := encodeReport(fit(want))
	got, err := decodeReport(raw)
	if diff := cmp.Diff(want, got); err != nil || diff != "" {
		t.Errorf("decodeReport: error %v (-want +got):\n%s", err, diff)
	}
	raw[len(raw)-6] = signalMask
	if got, err := decodeReport(raw); err != nil || got.Load.Engines[2].Usage.Signal != peer.SignalReport {
		t.Errorf("decodeReport with an unknown signal = %+v, %v, want SignalReport", got, err)
	}
}

func TestSaturationTriggersRefreshButDriftingAveragesDoNot(t *testing.T) {
	old, r := sampleWithUsage(), sampleWithUsage()
	if r.Load.Engines[0].Usage.Pressure++; r.hasNews(old) {
		t.Error("hasNews = true for a drifting average, want false")
	}
	if r.Load.Engines[0].Usage.Saturated = false; !r.hasNews(old) {
		t.Error("hasNews = false for the end of a saturation, want true")
	}
}
