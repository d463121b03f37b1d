package admin

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/auth/account"
	"github.com/ushercluster/usher/agent/cluster/rpc"
)

// nodeAttempt is the last response of a provider at one node.
type nodeAttempt struct {
	node string
	*account.Attempt
}

// lastSignIns asks all nodes for the provider's last response, because a load balancer chooses the door at which a sign-in ends.
// It also returns the names of the nodes that did not respond.
func (c *call) lastSignIns(p api.Provider) (attempts []nodeAttempt, silent []string) {
	if !p.InUse {
		return nil, nil
	}
	v := c.s.cfg.Backend.View()
	var nodes []api.Ref
	for _, n := range v.Nodes() {
		nodes = append(nodes, refOf(v, n.ID))
	}
	var mu sync.Mutex
	fanOut(c.boundedContext(), nodes, func(ctx context.Context, n api.Ref) {
		var local rpc.Local
		var err error
		if n.ID == c.self() {
			local = c.s.cfg.Backend.Local()
		} else {
			local, err = c.s.cfg.Peers.Local(ctx, n.ID)
		}
		mu.Lock()
		defer mu.Unlock()
		if err != nil {
			silent = append(silent, n.Name)
		} else if local.SignIn != nil && local.SignIn.Provider == p.Name {
			attempts = append(attempts, nodeAttempt{n.Name, local.SignIn})
		}
	})
	return attempts, silent
}

// addLastSignIns adds the provider's last responses to a test. The newest one decides the result. An older failure at another node
// is only a warning, because the operator may have fixed its cause since.
func addLastSignIns(out *api.ProviderTest, provider string, attempts []nodeAttempt, silent []string) {
	if slices.Sort(silent); len(silent) > 0 {
		out.HostProblems = append(out.HostProblems, "sign-ins at these nodes are not included, because they do not respond: "+strings.Join(silent, ", "))
	}
	if len(attempts) == 0 {
		out.Steps = append(out.Steps, fmt.Sprintf("no node has received a response from it yet: with sign_in.provider %s, sign in at %s, then test again",
			provider, strings.TrimSuffix(out.Callback, "/callback")))
		return
	}
	slices.SortFunc(attempts, func(a, b nodeAttempt) int { return cmp.Or(cmp.Compare(a.Age, b.Age), cmp.Compare(a.node, b.node)) })
	last := attempts[0]
	out.Steps = append(out.Steps, fmt.Sprintf("its last response reached node %s %s ago", last.node, last.Age.Round(time.Second)))
	out.Steps = append(out.Steps, last.Steps...)
	if last.Problem != "" {
		out.OK, out.Problem = false, "the last sign-in failed: "+last.Problem+"; once that is fixed, sign in and test again"
	}
	for _, a := range attempts[1:] {
		if a.Problem != "" && a.Problem != last.Problem {
			out.HostProblems = append(out.HostProblems, fmt.Sprintf("the last sign-in at node %s failed %s ago: %s", a.node, a.Age.Round(time.Second), a.Problem))
		}
	}
}
