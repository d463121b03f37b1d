//go:build linux

package placement

import (
	"math/rand/v2"
	"slices"
	"time"

	"github.com/ushercluster/usher/scripts/bench/framework"
)

// The users of real servers. All times are real ones, and the model's are ten times as long.
const (
	serverCount = 3
	slowFactor  = 4

	minThink, maxThink   = 2 * time.Second, 8 * time.Second
	lightWork, heavyWork = 60 * time.Millisecond, 1100 * time.Millisecond
	heavyOneIn           = 5
	impatient            = 0.5             // the share of the users who reload
	patience             = 3 * time.Second // beyond the user's own work at full speed
)

// change is what happens to one server when the warm-up ends.
type change string

const (
	staysEqual  change = "equal"
	becomesSlow change = "slow"
	isAdded     change = "added"
)

// realScenario is a change to one of three servers of a framework.
type realScenario struct {
	framework      framework.Framework
	cores          float64 // the CPU time of one arm's servers, balancer and users, as measured on an AMD EPYC
	change         change
	seeds          int
	warmUp, length time.Duration
}

// realScenarios returns the scenarios with their default numbers of seeds.
func realScenarios() []realScenario {
	var all []realScenario
	add := func(f framework.Framework, cores float64, changes ...change) {
		for _, c := range changes {
			s := realScenario{framework: f, cores: cores, change: c, seeds: 3, warmUp: 20 * time.Second, length: c.meanVisit()}
			if c == becomesSlow {
				s.length = 5 * time.Minute // This outlasts nearly all users whom the server already has.
			}
			all = append(all, s)
		}
	}

	// A slow server has fewer users. R has it last, so that the CPU time of R and Streamlit does not peak at the same time.
	add(framework.Streamlit(), 0.065, becomesSlow, staysEqual, isAdded)
	add(framework.ShinyR(), 0.21, staysEqual, isAdded, becomesSlow)
	add(framework.ShinyPython(), 0.045, becomesSlow, staysEqual, isAdded)
	all[0].seeds = 10
	return all
}

func (s realScenario) name() string { return s.framework.Key + "-" + string(s.change) }

// names returns the words of --only that select the scenario.
func (s realScenario) names() []string {
	return []string{s.name(), s.framework.Key, "real-" + string(s.change), "real"}
}

// changed returns the index of the server that changes. The slow one varies with the seed, so that no balancer gains from their order.
func (c change) changed(seed int) int {
	if c == isAdded {
		return serverCount - 1
	}
	return seed % serverCount
}

// meanVisit returns how long users stay. On a slow server, that must be long enough for a reload to matter. The other scenarios depend on
// where new users go, so they need many of those.
func (c change) meanVisit() time.Duration {
	if c == becomesSlow {
		return 4 * time.Minute
	}
	return time.Minute
}

// meanUsers returns how many users are present on average. Their work takes 55 % of the three servers' capacity after the change.
func (c change) meanUsers() float64 {
	const perServer = 12
	if c == becomesSlow {
		return perServer * (serverCount - 1 + 1.0/slowFactor)
	}
	return perServer * serverCount
}

// visitor is one user of real servers. Its times count from the start of the trial.
type visitor struct {
	arrives, leaves time.Duration
	work            time.Duration   // of each action, at full speed
	patience        time.Duration   // the wait after which the user reloads the page; zero for never
	thinks          []time.Duration // the pause before each action; together they outlast the visit
}

// visitors returns the users of a trial. The same arguments give the same users.
//
// One user arrives in each slot of time, and one in each group is heavy. With independent draws, so few users would overload all servers
// in some seeds, and leave them idle in others.
func visitors(c change, seed int, warmUp, end time.Duration) []visitor {
	rng := rand.New(rand.NewPCG(uint64(seed), 0))
	between := func(least, most time.Duration) time.Duration {
		return least + time.Duration(rng.Float64()*float64(most-least))
	}
	slot := time.Duration(float64(c.meanVisit()) / c.meanUsers())

	// Arrivals begin before the trial does, so that the number of users is steady after a warm-up that is shorter than a visit.
	shortest, longest := c.meanVisit()/2, c.meanVisit()*3/2
	var all []visitor
	var heavy int
	for i := range int((longest + end) / slot) {
		if i%heavyOneIn == 0 {
			heavy = i + rng.IntN(heavyOneIn)
		}

		at := time.Duration(i)*slot + between(0, slot) - longest
		v := visitor{arrives: at, leaves: at + between(shortest, longest), work: lightWork}
		if i == heavy {
			v.work = heavyWork
		}
		if rng.Float64() < impatient {
			v.patience = v.work + patience
		}
		if at < 0 {
			v.arrives = between(0, warmUp/2)
		}

		for t := v.arrives; t < v.leaves; t += v.thinks[len(v.thinks)-1] {
			v.thinks = append(v.thinks, between(minThink, maxThink))
		}
		if v.arrives < v.leaves {
			all = append(all, v)
		}
	}
	return all
}

// demand is what the trials of one framework need.
type demand struct {
	trials int
	cores  float64 // for each trial, with all arms
}

// lanesFor returns how many trials of each framework run at once. It needs the fewest rounds that the limit of cores allows, and the
// fewest lanes for these rounds. Each framework gets one lane, even beyond the limit.
func lanesFor(demands []demand, limit float64) []int {
	for rounds := 1; ; rounds++ {
		var lanes []int
		var cores float64
		for _, d := range demands {
			needed := (d.trials + rounds - 1) / rounds
			lanes = append(lanes, needed)
			cores += float64(needed) * d.cores
		}

		if cores <= limit || slices.Max(lanes) == 1 {
			return lanes
		}
	}
}
