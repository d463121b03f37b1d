package placement

import "github.com/ushercluster/usher/fsm/peer"

// The reasons for which a reload leaves an engine.
const (
	Overloaded Reason = "engine-overloaded"
	Failing    Reason = "engine-failing"
)

// overloadedFrom is the sustained busy time, in permille, from which the users of an engine with one worker mostly wait for each other.
const overloadedFrom = 700

// Relief returns why a user who has nothing open should leave an engine with the usage from, and which of the others are clearly
// better. It returns no engine if the user should stay. The machines' CPU use is ignored, because it may not slow down an engine at all.
func Relief(from peer.Usage, others []Candidate) (why Reason, targets []peer.EngineID) {
	isFailing := from.Failures == peer.FailuresConfirmed
	isUnfit := isFailing || from.Saturated
	if !isUnfit && sustainedLoad(from) < overloadedFrom {
		return "", nil
	}

	for i := range others {
		to := others[i].Load.Usage
		isSound := to.Measured() && !to.Saturated && to.Failures == peer.FailuresNone

		// Busy shows the users who have just moved there, which keeps the next ones from following them all.
		isLighter := 4*max(sustainedLoad(to), to.Busy) <= 3*sustainedLoad(from)
		if isSound && (isLighter || isUnfit) {
			targets = append(targets, others[i].Engine)
		}
	}

	if isFailing {
		return Failing, targets
	}
	return Overloaded, targets
}

// sustainedLoad is in permille. A wait of more than two seconds shows only in the queue until it ends, so three of them count as a full engine.
func sustainedLoad(u peer.Usage) int { return max(u.Sustained, min(u.Queue/3, 1000)) }
