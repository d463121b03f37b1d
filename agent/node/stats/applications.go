package stats

import (
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ushercluster/usher/agent/api"
)

// Applications holds one door's responses of the last 24 hours, by application. They would not fit into gossip, so a node that is
// queried collects them from the others. The zero value is ready to use and safe for concurrent use.
type Applications struct {
	mu sync.Mutex
	of atomic.Pointer[map[string]*application] // replaced instead of changed, so that Record needs no lock
}

type application struct {
	answers  Answers
	failures atomic.Uint64

	before Count  // the counters at the start of the current minute; guarded by Applications.mu
	busy   []slot // the minutes that had requests, oldest first; guarded by Applications.mu
}

func (a *Applications) all() map[string]*application {
	if all := a.of.Load(); all != nil {
		return *all
	}
	return nil
}

// Record adds a request. It allocates only for an application that has had no request for a day.
func (a *Applications) Record(name string, took time.Duration, failed bool) {
	own := a.all()[name]
	if own == nil {
		own = a.add(name)
	}
	own.answers.Count(took)
	if failed {
		own.failures.Add(1)
	}
}

func (a *Applications) add(name string) *application {
	a.mu.Lock()
	defer a.mu.Unlock()
	all := map[string]*application{name: {}}
	maps.Copy(all, a.all()) // another request may have added it first
	a.of.Store(&all)
	return all[name]
}

// endMinute assigns the requests since the last call to a minute, and forgets what is older than a day.
func (a *Applications) endMinute(minute int64) {
	a.mu.Lock()
	defer a.mu.Unlock()
	all := map[string]*application{}
	for name, own := range a.all() {
		is := Count{Answers: own.answers.Times(), Failures: own.failures.Load()}
		if took := is.Answers.since(own.before.Answers); took.Total() > 0 {
			v := noRequests()
			v[requests], v[failures] = int32(took.Total()), int32(is.Failures-own.before.Failures) //nolint:gosec // of one minute
			v[half], v[most] = milliseconds(took.percentile(50, 0)), milliseconds(took.percentile(95, 0))
			own.before, own.busy = is, append(own.busy, slot{int32(minute), v})
		}
		if own.busy = slices.DeleteFunc(own.busy, func(s slot) bool { return int64(s.minute) <= minute-minutes }); len(own.busy) > 0 {
			all[name] = own
		}
	}
	a.of.Store(&all)
}

// noRequests returns the values of a minute in which an application was idle. Only the series of responses are known.
func noRequests() (v Values) {
	for s := range v {
		v[s] = unknown
	}
	v[requests], v[failures], v[half], v[most] = 0, 0, 0, 0
	return v
}

// OfApplication returns this door's responses for an application, like Day.Figures. The default application's name is "".
func (k *Keeper) OfApplication(name string, since, now time.Time, step time.Duration) api.Figures {
	d := new(Day)
	k.Own.mu.Lock()
	for i, s := range &k.Own.slots {
		d.slots[i] = slot{s.minute, noRequests()}
	}
	k.Own.mu.Unlock()
	a := k.cfg.Applications
	a.mu.Lock()
	defer a.mu.Unlock()
	if own := a.all()[name]; own != nil {
		for _, s := range own.busy {
			d.slots[s.minute%minutes] = s
		}
	}
	return d.Figures(since, now, step)
}

// AddDoors adds other doors' results of OfApplication to own, and returns the sum on own's time axis. Response times are those of
// the slowest door. It modifies none of its arguments.
func AddDoors(own api.Figures, others []api.Figures) api.Figures {
	for _, column := range columns(&own) {
		*column = slices.Clone(*column)
	}
	for _, f := range others {
		// Nodes record a minute at slightly different times, so their steps may be shifted.
		shift := int(f.From.Sub(own.From).Round(own.Step.D()) / own.Step.D())
		for s, column := range columns(&f) {
			sum := *columns(&own)[s]
			for i, n := range *column {
				switch at := i + shift; {
				case at < 0 || at >= len(sum) || n < 0:
				case s == requests || s == failures:
					sum[at] = max(sum[at], 0) + n
				default:
					sum[at] = max(sum[at], n)
				}
			}
		}
	}
	return own
}
