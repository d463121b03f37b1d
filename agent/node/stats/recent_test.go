package stats

import (
	"testing"
	"time"

	"github.com/ushercluster/usher/fsm/peer"
)

func TestResponseTimeIsNeverEstimatedAboveTheSlowestRequest(t *testing.T) {
	for took, want := range map[time.Duration]time.Duration{
		time.Minute + time.Millisecond: time.Minute, 5 * time.Minute: 5 * time.Minute, 16789 * time.Microsecond: 17 * time.Millisecond,
	} {
		var r Recent
		r.Record(took)
		r.tick(time.Now(), r.successes())
		if got := Responses(r.Count()).P95.D(); got != want {
			t.Errorf("after a request of %s, P95 is %s, want %s", took, got, want)
		}
	}
}

func TestSlowReportIsLeftOutUnlessTheEngineServesNothing(t *testing.T) {
	const report, other = 1, 2
	var r Recent
	now := time.Now()
	pass := func(d time.Duration) {
		for end := now.Add(d); now.Before(end); now = now.Add(time.Second) {
			r.tick(now, r.successes())
		}
	}
	expect := func(when string, want int) {
		t.Helper()
		if got := r.Outcomes(); got.Failures != want || got.Worst[0].Failures != want {
			t.Errorf("%s: the outcomes are %+v, want %d failures", when, got, want)
		}
	}

	r.Record(time.Millisecond)
	pass(15 * time.Second)
	for client := range uint16(4) {
		r.RecordFailure(Failure{Took: LongWait, Client: client, Path: report})
		pass(5 * time.Second)
	}
	expect("after a slow report", 0)

	r.RecordFailure(Failure{Took: time.Millisecond, Client: 1, Path: report})
	r.RecordFailure(Failure{Took: LongWait, Client: 1, Path: other})
	expect("after an error and another slow page", 2)

	pass(stuckAfter)
	r.RecordFailure(Failure{Took: LongWait, Client: 1, Path: report})
	expect("after a minute without a success", 3)

	pass(recentFor + markEvery)
	expect("five minutes later", 0)
}

func TestSlowReportIsLeftOutAfterAQuietHour(t *testing.T) {
	var r Recent
	now := time.Now()
	r.Record(time.Millisecond)
	for range 3600 {
		now = now.Add(time.Second)
		r.tick(now, r.successes())
	}

	for client := range uint16(9) {
		r.RecordFailure(Failure{Took: LongWait, Client: client, Path: 1})
		now = now.Add(5 * time.Second)
		r.tick(now, r.successes())
	}
	if got := r.Outcomes(); got.Failures != 0 {
		t.Errorf("the outcomes are %+v, want no failures", got)
	}
}

func TestRecordingAllocatesNothingForAKnownClient(t *testing.T) {
	var r Recent
	if n := testing.AllocsPerRun(100, func() { r.Record(time.Second); r.RecordFailure(Failure{Took: time.Second, Client: 1, Path: 2}) }); n > 0 {
		t.Errorf("%v allocations, want none", n)
	}
}

func TestAbandonedDataCountsOnlyWhileNothingIsServedAndHidesNoOtherFault(t *testing.T) {
	var e Engine
	now := time.Now()
	poll := func(each func()) {
		for range 8 {
			each()
			now = now.Add(15 * time.Second)
			e.Requests.RecordAbandoned(Failure{Took: LongWait, Path: 1, Fault: peer.FaultAbandonedData})
			e.Tick(now)
		}
	}

	poll(func() { e.Messages.Record(time.Millisecond) })
	if got := e.Requests.Outcomes(); got.Failures != 0 {
		t.Errorf("while a WebSocket works, the outcomes are %+v, want no failures", got)
	}

	poll(func() {})
	poll(func() {})
	if got := e.Requests.Outcomes(); got.Failures < 8 || got.Commonest != peer.FaultAbandonedData {
		t.Errorf("while nothing works, the outcomes are %+v, want abandoned data", got)
	}

	for range 3 {
		e.Requests.RecordFailure(Failure{Took: LongWait, Path: 2, Fault: peer.FaultAbandoned})
	}
	if got := e.Requests.Outcomes(); got.Commonest != peer.FaultAbandoned {
		t.Errorf("after three pages have failed too, the outcomes are %+v, want those as the commonest", got)
	}
}
