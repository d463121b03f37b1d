package builtin

import "slices"

// checklist records how far a visitor has followed the demo's page. It is saved with the session, because the steps include killing
// the session's node.
type checklist struct {
	Done    []string `json:"done"`    // the steps that have been completed
	Central string   `json:"central"` // the last central node that the visitor has seen
}

// step is one thing to try. The template has its text.
type step struct {
	Name    string
	Done    bool
	applies bool // it is possible in this demo
}

// guide lists the steps, of which the page opens only the next one.
type guide struct {
	Steps []step
	Next  string
}

// stepsOf returns the steps in their order. Done says whether r shows the step's result now.
func stepsOf(r route, p checklist) []step {
	d := r.Demo
	hasPeers := len(d.Nodes) > 1
	hasMoved := r.MovedFrom != ""
	own := d.Named(r.Node).Replica

	// The simulated users cannot sign in, so a demo with sign-in does without them.
	isOpen := r.User == ""
	hasSpread := r.Crowd.Waves[waveSlow].Over && r.Crowd.Waves[waveEven].Over
	hasSeats := r.Crowd.Waves[waveSeats].Over || !isOpen && d.Seated

	// The kill that follows the license may hit the central node by chance. That is ignored, so that the visitor is led to the schedule.
	isByChance := r.MovedFrom == p.Central && slices.Contains(p.Done, "license") && !slices.Contains(p.Done, "restart")

	// A killed node stops responding some seconds before gossip reports it.
	isCentralLost := p.Central != "" && d.Named(p.Central).Replica == nil && !isByChance
	hasSuccessor := d.Central() != "" && d.Central() != p.Central

	// A drain moves the session too, but its node keeps responding.
	isKilled := hasMoved && d.Named(r.MovedFrom).Replica == nil
	hasReturned := slices.Contains(p.Done, "kill") && d.Named(r.MovedFrom).Replica != nil
	hasRestarted := hasReturned || slices.Contains(p.Done, "central") && d.allRespond()

	return []step{
		{"select", r.Selection != "", true},
		{"grow", false, !hasPeers},
		{"door", r.Switched || hasMoved, hasPeers},
		{"placement", hasSpread, hasPeers && isOpen},
		{"license", hasSeats, true},
		{"kill", isKilled, hasPeers},
		{"setting", own != nil && own.IsSet, true},
		{"restart", hasRestarted, hasPeers},
		{"central", isCentralLost && hasSuccessor, len(d.Voters()) > 2},
		{"operate", false, true},
	}
}

// after returns the checklist of a visitor who has seen r. It does not modify p.
func (p checklist) after(r route) checklist {
	for _, s := range stepsOf(r, p) {
		if s.Done && !slices.Contains(p.Done, s.Name) {
			p.Done = append(slices.Clip(p.Done), s.Name)
		}
	}

	// During an election, the previous central node is kept.
	if r.Demo.Central() != "" {
		p.Central = r.Demo.Central()
	}
	return p
}

// guideFor returns the steps that are possible in r's demo, and chooses the next.
func guideFor(r route, p checklist) guide {
	var g guide
	isDown := len(r.Demo.Down()) > 0
	for _, s := range stepsOf(r, p) {
		if !s.applies {
			continue
		}

		// Every kill calls for another restart.
		needsRestart := s.Name == "restart" && isDown
		s.Done = slices.Contains(p.Done, s.Name) && !needsRestart
		g.Steps = append(g.Steps, s)

		// While a node is down, the steps that show it catching up come first.
		canChange := s.Name == "setting" && r.Demo.Quorum()
		isTimely := !isDown || canChange || needsRestart
		if g.Next == "" && !s.Done && isTimely {
			g.Next = s.Name
		}
	}
	return g
}

// KillObstacle returns what the visitor must do before the page offers to kill a node, or "".
func (r route) KillObstacle() string {
	switch {
	case len(r.Demo.Down()) > 0:
		return "First restart the node that is down."
	case !r.Demo.allRespond(): // It may have been killed, and a second kill would lose the quorum.
		return "Wait, because a node does not respond."
	case r.Crowd.Busy: // They would die with this node, and their abandoned sessions would take the license's seats.
		return "Wait until the simulated users have left."
	case r.Demo.Limited && !r.Demo.Seated:
		return "Your session has no seat, so it could not move. Wait for one, or remove the license."
	}
	return ""
}

// advance records what the visitor has seen in r, and returns the checklist.
func (s *session) advance(r route) checklist {
	s.mu.Lock()
	defer s.mu.Unlock()

	next := s.checklist.after(r)
	if len(next.Done) != len(s.checklist.Done) || next.Central != s.checklist.Central {
		s.checklist = next
		s.changed = s.changes.Add(1)
	}
	return next
}
