package stats

import (
	"math"
	"time"

	"github.com/ushercluster/usher/fsm/peer"
)

// Count is what a door has counted since it began.
type Count struct {
	Answers  Times
	Failures uint64
}

// Meter makes minutes of a door's counts. Its zero value is ready; it is used from one goroutine.
type Meter struct {
	minute int64
	before Count
	last   peer.Minute
}

// Minute is the last whole minute, of which users says at its end how many there were. It is to be asked every few seconds.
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
		Half: took.within(50), Most: took.within(95),
	}
	m.minute, m.before = minute, is
	return m.last
}

func minuteOf(t time.Time) int64 { return t.Unix() / 60 }
