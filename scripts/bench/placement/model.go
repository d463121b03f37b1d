//go:build linux

package placement

import (
	"math"
	"math/rand/v2"
	"slices"
	"time"
)

const (
	engineCount = 4
	doorCount   = 3

	meanLife   = 20 * time.Second
	meanThink  = time.Second
	heavyShare = 0.1 // the fraction of sessions that send heavy requests
)

// scenario describes the engines and the users' work.
type scenario struct {
	name         string
	speed        float64       // the speed of the one slow engine; the others have speed 1
	workers      int           // requests that each engine serves at once
	light, heavy time.Duration // service time of a request at speed 1
	load         float64       // offered work as a share of the total capacity
	reports      bool          // the slow engine reports its load; see engine.load
	websocket    bool
	shared       bool // the engines have no agents, and the nodes have only doors
	oneDoor      bool // all users come through one door, as with a floating address
}

func scenarios() []scenario {
	const light, heavy = 12 * time.Millisecond, 200 * time.Millisecond
	return []scenario{
		{name: "equal", speed: 1, workers: 1, light: light, heavy: heavy, load: 0.7},
		{name: "slow", speed: 0.25, workers: 1, light: light, heavy: heavy, load: 0.7},
		{name: "reload", speed: 0.3, workers: 1, light: light, heavy: heavy, load: 0.7, reports: true},
		// Longer requests keep eight workers busy at a request rate that a small machine can generate.
		{name: "workers", speed: 0.25, workers: 8, light: 4 * light, heavy: 4 * heavy, load: 0.85},
		{name: "websocket", speed: 0.25, workers: 1, light: light, heavy: heavy, load: 0.7, websocket: true},
		{name: "shared", speed: 0.25, workers: 1, light: light, heavy: heavy, load: 0.7, shared: true},
		{name: "floating", speed: 0.25, workers: 1, light: light, heavy: heavy, load: 0.7, shared: true, oneDoor: true},
	}
}

// requestRate returns the requests per second that one balancer would get if responses took no time.
func (s scenario) requestRate() float64 {
	capacity := float64(s.workers) * (engineCount - 1 + s.speed)
	return s.load * capacity / (heavyShare*s.heavy.Seconds() + (1-heavyShare)*s.light.Seconds())
}

// user is one session. Its times count from the start of the run.
type user struct {
	arrives, leaves time.Duration
	door            int
	cost            time.Duration   // the service time of each request
	thinks          []time.Duration // the pause after each response; together they outlast the session
}

// schedule returns the users who arrive within length. The same arguments give the same users.
func schedule(s scenario, seed int, length time.Duration) []user {
	rng := rand.New(rand.NewPCG(uint64(seed), 0))
	around := func(mean time.Duration) time.Duration { return time.Duration(float64(mean) * (0.5 + rng.Float64())) }
	meanGap := float64(meanLife) / (s.requestRate() * meanThink.Seconds())
	var users []user
	for at := time.Duration(0); ; {
		if at += time.Duration(rng.ExpFloat64() * meanGap); at >= length {
			return users
		}
		u := user{arrives: at, leaves: at + around(meanLife), door: rng.IntN(doorCount), cost: s.light}
		if s.oneDoor {
			u.door = 0
		}
		if rng.Float64() < heavyShare {
			u.cost = s.heavy
		}
		for t := at; t < u.leaves; t += u.thinks[len(u.thinks)-1] {
			u.thinks = append(u.thinks, around(meanThink))
		}
		users = append(users, u)
	}
}

// queue serves requests first come, first served. It computes when each request ends instead of waiting for the one
// before it, so a timer that fires late delays one response but not the following ones.
type queue struct {
	speed    float64
	freeAt   []time.Duration // when each worker becomes free
	accepted time.Duration   // the sum of all service times
}

// add queues a request that arrives now and returns when it will end.
func (q *queue) add(now, cost time.Duration) time.Duration {
	worker := slices.Index(q.freeAt, slices.Min(q.freeAt))
	service := time.Duration(float64(cost) / q.speed)
	q.accepted += service
	q.freeAt[worker] = max(now, q.freeAt[worker]) + service
	return q.freeAt[worker]
}

// worked returns for how long the average worker has been busy until now.
func (q *queue) worked(now time.Duration) time.Duration {
	done := q.accepted
	for _, at := range q.freeAt {
		done -= max(0, at-now)
	}
	return done / time.Duration(len(q.freeAt))
}

// trial is one scenario with one seed.
type trial struct {
	scenario
	seed int
}

// batches groups the trials so that each group sends roughly the same number of requests per second to a balancer, and
// on average at most limit.
func batches(trials []trial, limit float64) [][]trial {
	var total float64
	for _, t := range trials {
		total += t.requestRate()
	}
	groups := make([][]trial, min(len(trials), int(math.Ceil(total/limit))))
	rates := make([]float64, len(groups))
	for _, t := range trials {
		i := slices.Index(rates, slices.Min(rates))
		groups[i], rates[i] = append(groups[i], t), rates[i]+t.requestRate()
	}
	return groups
}
