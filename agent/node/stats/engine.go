package stats

import (
	"time"

	"github.com/ushercluster/usher/agent/api"
)

// Engine counts what an engine has received in the last five minutes. The zero value is ready to use and safe for concurrent use.
type Engine struct {
	Requests Recent // without WebSocket handshakes
	Sockets  Recent // WebSockets, which are judged apart, because a page whose WebSocket fails still loads its many files
	Messages Recent // the users' waits on WebSockets
}

// Tick moves the period forward. It must be called every few seconds.
func (e *Engine) Tick(now time.Time) {
	served := e.Requests.successes() + e.Sockets.successes() + e.Messages.successes()
	e.Requests.tick(now, served)
	e.Sockets.tick(now, served)
	e.Messages.tick(now, served)
}

// Count returns the sum of the period.
func (e *Engine) Count() Count {
	messages := e.Messages.Count()
	messages.Messages = messages.Answers.Total()
	return sumOf(e.Requests.Count(), e.Sockets.Count(), messages)
}

func sumOf(counts ...Count) (sum Count) {
	for _, c := range counts {
		sum.Failures += c.Failures
		sum.Messages += c.Messages
		for i, n := range c.Answers {
			sum.Answers[i] += n
		}
		sum.Slowest = max(sum.Slowest, c.Slowest)
	}
	return sum
}

// Responses sums up the counts of one or more nodes.
func Responses(counts ...Count) *api.Responses {
	sum := sumOf(counts...)

	// The times are estimated from buckets, so more than two digits would claim a false precision.
	took := func(percent uint64) api.Duration {
		d, unit := sum.Answers.percentile(percent, sum.Slowest), 100*time.Microsecond
		for d >= 100*unit {
			unit *= 10
		}
		return api.Duration(d.Round(unit))
	}
	return &api.Responses{Requests: asInt(sum.Answers.Total() - sum.Messages), Errors: asInt(sum.Failures), Median: took(50), P95: took(95)}
}
