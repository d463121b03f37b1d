package membership

import (
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/fsm/peer"
)

func sampleWithUsage() report {
	r := sample()
	r.Load.Engines = []peer.EngineLoad{
		{Name: "a", Health: peer.Healthy, Usage: peer.Usage{
			Work: peer.Work{Busy: 1000, Queue: 5200, SessionCost: 31, Fresh: 4400}, Pressure: 900, Signal: peer.SignalMemory, Saturated: true, Lasting: true,
		}},
		{Name: "b", Health: peer.Healthy},
		{Name: "c", Health: peer.Healthy, Usage: peer.Usage{Signal: peer.SignalRequests}},
	}
	return r
}

func TestReportWithUsage(t *testing.T) {
	want := sampleWithUsage()
	raw := encodeReport(fit(want))
	got, err := decodeReport(raw)
	if diff := cmp.Diff(want, got); err != nil || diff != "" {
		t.Errorf("%v (-want +got):\n%s", err, diff)
	}
	raw[len(raw)-6] = signalMask
	if got, err := decodeReport(raw); err != nil || got.Load.Engines[2].Usage.Signal != peer.SignalReport {
		t.Errorf("a signal of a later version: %+v, %v", got, err)
	}
}

func TestOnlySaturationIsNews(t *testing.T) {
	old, r := sampleWithUsage(), sampleWithUsage()
	if r.Load.Engines[0].Usage.Pressure++; r.hasNews(old) {
		t.Error("a drifting average is news")
	}
	if r.Load.Engines[0].Usage.Saturated = false; !r.hasNews(old) {
		t.Error("the end of a saturation is no news")
	}
}
