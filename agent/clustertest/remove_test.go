package clustertest

import (
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/fsm"
)

// A dead node needs no force while a quorum remains, and is refused when it comes back.
func TestDeadNodeIsRemovedWithoutForce(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 3)
		dead := c.Node(3)
		dead.Crash()
		time.Sleep(10 * time.Second)
		c.WaitCentral()
		if got := c.metric(c.Node(1), "usher_agent_missing_nodes"); got != 1 {
			t.Errorf("%v nodes are missing, want 1", got)
		}
		testkit.OK(t, c.Node(1).API().RemoveNode(t.Context(), dead.Name, false))
		c.WaitVoters(2)
		if got := c.metric(c.Node(1), "usher_agent_missing_nodes"); got != 0 {
			t.Errorf("%v nodes are missing after the dead one was removed, want 0", got)
		}
		set(t, c.Node(2), "session.scope", "document")
		dead.Start()
		if err := dead.Ended(); !errors.Is(err, agent.ErrRemoved) {
			t.Errorf("the removed node exited with %v, want ErrRemoved", err)
		}
	})
}

// Force removes a live voter even if that loses the quorum. As the command warns, writes then fail until the other node returns.
func TestForcedRemovalMayLoseTheQuorum(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 3)
		stays, goes, dead := c.Node(1), c.Node(2), c.Node(3)
		dead.Crash()
		time.Sleep(10 * time.Second)
		c.WaitCentral()
		client := stays.API()
		err := client.RemoveNode(t.Context(), goes.Name, false)
		if refused, ok := errors.AsType[*api.Problem](err); !ok || refused.Code != api.Code(fsm.CodeState) {
			t.Fatalf("RemoveNode without force: %v, want the code state", err)
		}
		testkit.OK(t, client.RemoveNode(t.Context(), goes.Name, true))
		if err := goes.Ended(); !errors.Is(err, agent.ErrRemoved) {
			t.Errorf("the removed node exited with %v, want ErrRemoved", err)
		}
		c.Eventually(15*time.Second, "loss of the quorum", func() bool { return !stays.Agent.Status().Quorum() })
		dead.Start()
		dead.WaitReady()
		set(t, stays, "session.scope", "document")
		c.WaitVoters(2)
	})
}

func TestLastNodeIsToldToPurgeInsteadOfToForce(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		n := New(t, 1).Node(1)
		for _, force := range []bool{false, true} {
			err := n.API().RemoveNode(t.Context(), n.Name, force)
			if err == nil || !strings.Contains(err.Error(), "usher leave --purge") || strings.Contains(err.Error(), "--force") {
				t.Errorf("RemoveNode(last node, force %v) = %v, want a refusal that advises leave --purge and not --force", force, err)
			}
		}
	})
}
