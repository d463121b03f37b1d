package files

import (
	"time"

	"github.com/ushercluster/usher/agent/admin/overview"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/excerpt"
)

// settleWithin is how long a running node may take to publish what an interrupted run has left, before a warning says so.
const settleWithin = 2 * time.Minute

// interruptionWarnings returns a warning for each node for which direct programs or apps wait.
func interruptionWarnings(s overview.State) (out []api.Warning) {
	for _, n := range s.View.Nodes() {
		isDown := !s.Alive(n.ID)
		var waiting []string
		for _, i := range s.View.InterruptionsOn(n.ID) {
			isSettling := !isDown && s.Now < i.At.Add(settleWithin)
			if !i.Released && !isSettling {
				waiting = append(waiting, "task "+i.Task+" and the direct programs of its group")
			}
		}

		next := "see usher library status on that node"
		if isDown {
			next = "start it"
			for _, h := range s.View.HomesAwaiting(n.ID) {
				waiting = append(waiting, "app "+h.Document)
			}
		}
		if len(waiting) == 0 {
			continue
		}

		out = append(out, overview.NewWarning(api.WarnDirectInterrupted, api.WarningObject{Kind: "node", Name: n.Name},
			"node "+n.Name+" may have work that is not published, so these wait for it: "+excerpt.List(waiting, 5, "; "),
			next+"; --writes none frees a program that uses no library; to go on without that work: usher node standby "+n.Name+" --abandon-work",
			api.Action{Command: "node standby --abandon-work", Name: n.Name}))
	}
	return out
}
