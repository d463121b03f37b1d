package stats

import (
	"maps"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ushercluster/usher/fsm/peer"
)

// LongWait is how long a user can be expected to wait for a page.
const LongWait = 10 * time.Second

const (
	recentFor  = 5 * time.Minute
	markEvery  = 10 * time.Second // how much longer than recentFor a request may count
	maxOrigins = 8192             // further failures count only in the totals

	// stuckAfter is how long an engine must serve nothing after a failure before its slowness is no longer put down to one page.
	stuckAfter = time.Minute
)

// Recent counts the responses of the last five minutes. The zero value is ready to use and safe for concurrent use.
type Recent struct {
	answers  Answers
	failures atomic.Uint64
	slowest  atomic.Int64 // since the last mark

	mu      sync.Mutex
	before  Count          // the counters when the period began
	marks   []mark         // the counters since, oldest first
	expired int            // the number of marks before those
	origins map[origin]int // of the period's failures

	served  uint64    // the requests without a failure, at the last tick
	wellAt  time.Time // when that last rose, or the period had no failure
	isStuck bool

	abandonedAt int // 1 + the number of marks before the last call of RecordAbandoned; 0 if a request was served since
}

// Failure describes a request that has failed.
type Failure struct {
	Took   time.Duration
	Client uint16 // a hash
	Path   uint32 // a hash
	Fault  peer.Fault
}

// mark holds the counters at one time. Slowest covers only the time since the previous mark.
type mark struct {
	at time.Time
	Count
}

// origin is where a failed request came from, as hashes, and when.
type origin struct {
	mark     int // the number of marks that were made before it
	client   uint16
	fault    peer.Fault
	slowPath uint32 // 0 unless a slow page may explain the failure
}

// Record adds a request that has succeeded. It does not allocate.
func (r *Recent) Record(took time.Duration) {
	r.answers.Count(took)
	for was := r.slowest.Load(); int64(took) > was && !r.slowest.CompareAndSwap(was, int64(took)); {
		was = r.slowest.Load()
	}
}

// RecordFailure adds a request that has failed. It allocates only for a new client or path.
func (r *Recent) RecordFailure(f Failure) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.Record(f.Took)
	r.addFailure(f)
}

// Revoke turns a request that was recorded as a success into a failure.
func (r *Recent) Revoke(f Failure) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.addFailure(f)
}

// RecordAbandoned adds a request for data whose client has left after a long wait. It may have been a long poll, so it counts only if the
// engine has served nothing for a minute since an earlier one, as in a deadlock.
func (r *Recent) RecordAbandoned(f Failure) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.abandonedAt = 1 + r.expired + len(r.marks)
	if r.isStuck {
		r.Record(f.Took)
		r.addFailure(f)
	}
}

func (r *Recent) addFailure(f Failure) {
	r.failures.Add(1)

	from := origin{mark: r.expired + len(r.marks), client: f.Client, fault: f.Fault}
	if f.Took >= LongWait && !r.isStuck {
		from.slowPath = f.Path
	}
	if r.origins == nil {
		r.origins = map[origin]int{}
	}
	if r.origins[from] > 0 || len(r.origins) < maxOrigins {
		r.origins[from]++
	}
}

func (r *Recent) successes() uint64 { return r.answers.Times().Total() - r.failures.Load() }

// tick moves the period forward. served counts all that the engine has served, which need not have been counted here.
func (r *Recent) tick(now time.Time, served uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	is := r.total()

	// An engine that serves nothing because no one asks is not stuck.
	if served != r.served {
		r.abandonedAt = 0
	}
	wasAskedInVain := is.Failures != r.before.Failures || r.abandonedAt > r.expired
	if served != r.served || !wasAskedInVain {
		r.served, r.wellAt = served, now
	}
	r.isStuck = now.Sub(r.wellAt) >= stuckAfter

	if n := len(r.marks); n == 0 || now.Sub(r.marks[n-1].at) >= markEvery {
		is.Slowest = time.Duration(r.slowest.Swap(0))
		r.marks = append(r.marks, mark{now, is})
	}
	for now.Sub(r.marks[0].at) >= recentFor {
		r.before = r.marks[0].Count
		r.marks = slices.Delete(r.marks, 0, 1)
		r.expired++
		maps.DeleteFunc(r.origins, func(from origin, _ int) bool { return from.mark < r.expired })
	}
}

func (r *Recent) total() Count { return Count{Failures: r.failures.Load(), Answers: r.answers.Times()} }

// Count returns the requests of the period.
func (r *Recent) Count() Count {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.count()
}

func (r *Recent) count() Count {
	is := r.total()
	out := Count{Answers: is.Answers.since(r.before.Answers), Failures: is.Failures - r.before.Failures}
	out.Slowest = time.Duration(r.slowest.Load())
	for i := range r.marks {
		out.Slowest = max(out.Slowest, r.marks[i].Slowest)
	}
	return out
}

// Outcomes returns the requests of the period for a load report. It leaves out the long waits for the one path that has the most, because
// a slow report is no fault of its engine.
func (r *Recent) Outcomes() peer.Outcomes {
	r.mu.Lock()
	defer r.mu.Unlock()

	byPath := map[uint32]int{}
	for from, n := range r.origins {
		byPath[from.slowPath] += n
	}
	report, waits := peer.MostFrequent(byPath)

	byClient, byFault := map[uint16]int{}, map[peer.Fault]int{}
	for from, n := range r.origins {
		if from.slowPath == 0 || from.slowPath != report {
			byClient[from.client] += n
			byFault[from.fault] += n
		}
	}

	count := r.count()
	out := peer.NewOutcomes(asInt(count.Answers.Total())-waits, asInt(count.Failures)-waits, byClient)

	// These may be polls, which must not hide the failures that are certain.
	if out.Failures-byFault[peer.FaultAbandonedData] >= len(out.Worst) {
		delete(byFault, peer.FaultAbandonedData)
	}
	out.Commonest, _ = peer.MostFrequent(byFault)
	return out
}

func asInt(n uint64) int { return int(min(n, math.MaxInt32)) }
