package stats

import (
	"math"
	"time"

	"github.com/ushercluster/usher/fsm/peer"
)

// Count holds a door's counters since it started.
type Count struct {
	Answers  Times
	Failures uint64
}

// Meter turns a door's cumulative counters into per-minute values. The zero value is ready to use. It is not safe for concurrent
// use.
type Meter struct {
	minute int64
	before Count
	last   peer.Minute
}

// Minute returns the values of the last complete minute. It calls count and users once when a minute ends, so it must be called
// every few seconds.
func (m *Meter) Minute(now time.Time, count func() Count, users func() int) peer.Minute {
	minute := minuteOf(now)
	if m.minute == 0 {
		m.minute = minute
	}
	if m.minute == minute {
		return m.last
	}
	is := count()
	took := is.Answers.since(m.before.Answers)
	m.last = peer.Minute{
		Requests: int(min(took.Total(), math.MaxInt32)), Failures: int(min(is.Failures-m.before.Failures, math.MaxInt32)), Users: users(),
		Half: took.percentile(50), Most: took.percentile(95),
	}
	m.minute, m.before = minute, is
	return m.last
}

func minuteOf(t time.Time) int64 { return t.Unix() / 60 }
