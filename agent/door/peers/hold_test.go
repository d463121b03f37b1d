package peers

import (
	"context"
	"io"
	"net"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/wire/upstream"
	"github.com/ushercluster/usher/fsm/peer"
)

func TestEachCheckStartsExtendsOrEndsAnOutage(t *testing.T) {
	at := func(s int) time.Time { return time.Unix(1000+int64(s), 0) }
	no, yes := []probeResult{{"w", false}}, []probeResult{{"w", true}}
	silent := outage{Outage: Outage{Unreachable, 5 * time.Second, false}, since: at(0)}
	relayed := outage{Outage: Outage{Relayed, 5 * time.Second, false}, since: at(0)}
	for name, c := range map[string]struct {
		before outage
		check  check // the check runs from second 9 to second 10
		want   Outage
	}{
		"first check":                 {outage{}, check{reports: no}, Outage{Unreachable, time.Second, false}},
		"still silent":                {silent, check{reports: no}, Outage{Unreachable, 10 * time.Second, false}},
		"responds despite gossip":     {silent, check{responded: true, failed: true}, Outage{}},
		"no witness":                  {silent, check{}, Outage{Reachable, 10 * time.Second, false}},
		"gossip instead of a witness": {silent, check{failed: true, failedSince: at(5)}, Outage{Unreachable, 10 * time.Second, false}},
		"failed earlier":              {outage{}, check{failed: true, failedSince: at(2)}, Outage{Unreachable, 8 * time.Second, false}},
		"heard since it failed": {
			outage{}, check{failed: true, failedSince: at(2), heard: at(7)}, Outage{Unreachable, 3 * time.Second, false},
		},
		"cut off": {
			outage{since: at(0), first: at(0)}, check{failed: true, hasWitness: true, failAfter: time.Second},
			Outage{Unreachable, time.Second, false},
		},
		"slow, but sends data": {
			outage{since: at(0), first: at(0)}, check{reports: no, heard: at(7)}, Outage{Unreachable, 3 * time.Second, false},
		},
		"the last survivor": {
			outage{since: at(0), first: at(-60), excused: at(0)}, check{failed: true, hasWitness: true},
			Outage{Unreachable, 10 * time.Second, false},
		},
		"this door stalled":           {silent, check{reports: no, stalled: true}, silent.Outage},
		"a witness reached it so far": {relayed, check{reports: no}, Outage{Unreachable, time.Second, false}},
		"still relayed":               {relayed, check{reports: yes}, Outage{Relayed, 10 * time.Second, false}},
		"open connections work":       {relayed, check{reports: yes, heard: at(8)}, Outage{Relayed, 2 * time.Second, false}},
		"says that it stops":          {outage{}, check{reports: no, err: ErrAgentStopping}, Outage{Unreachable, time.Second, true}},
		"refuses, and no witness":     {silent, check{err: syscall.ECONNREFUSED}, Outage{Unreachable, 10 * time.Second, true}},
		"refuses only this door":      {relayed, check{reports: yes, err: syscall.ECONNREFUSED}, Outage{Relayed, 10 * time.Second, false}},
		"closes one connection":       {outage{}, check{reports: no, err: upstream.ErrNoAnswer}, Outage{Unreachable, time.Second, false}},
		"node.fail_after is not over": {silent, check{reports: no, failAfter: 11 * time.Second}, Outage{Unreachable, 0, false}},
		"node.fail_after has run out": {silent, check{reports: no, failAfter: 10 * time.Second}, Outage{Unreachable, 10 * time.Second, false}},
	} {
		c.check.began, c.check.ended = at(9), at(10)
		if got := c.before.after(c.check).Outage; got != c.want {
			t.Errorf("%s: %v for %v, want %v for %v", name, got.Reach, got.For, c.want.Reach, c.want.For)
		}
	}
}

// The door's process is paused while it checks a silent agent, which the test simulates by a jump of the door's clock. The pause may
// explain the silence, so the door must neither change the agent's reachability nor report on the agent as a witness.
func TestPausedDoorDoesNotDeclareOtherAgentUnreachable(t *testing.T) {
	for _, pause := range []time.Duration{0, time.Second} {
		synctest.Test(t, func(t *testing.T) {
			var paused atomic.Int64
			ps := newBurstSet(t, func(ctx context.Context) (net.Conn, error) { <-ctx.Done(); return nil, ctx.Err() })
			ps.cfg.Now = func() time.Time { return time.Now().Add(time.Duration(paused.Load())) }
			ps.cfg.OnChange, ps.cfg.OnOutage = func(Reachability) {}, func(peer.ID, Outage) {}
			go ps.Watch()
			time.Sleep(time.Second)
			time.AfterFunc(100*time.Millisecond, func() { paused.Store(int64(pause)) })
			<-ps.Check("owner")
			if got, _ := ps.Reach("owner"); (got == Reachable) != (pause > 0) {
				t.Errorf("after a pause of %v during the check, the agent is %v; want a verdict only without a pause", pause, got)
			}
			if a, err := ps.ServeReach(ReachRequest{"owner", 500}); (err != nil) != (pause > 0) {
				t.Errorf("as a witness after a pause of %v: %+v, %v; want a report only without a pause", pause, a, err)
			}
		})
	}
}

// After packet loss, TCP can delay the first probe for longer than the rest of the check.
func TestLongCheckNoticesAnAgentThatHasReturned(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		ps := newBurstSet(t, func(context.Context) (net.Conn, error) {
			if time.Since(began) < 15*time.Second {
				return deafAgent(), nil
			}
			return healthyAgent(), nil
		})
		ps.cfg.FailAfter = func() time.Duration { return 30 * time.Second }
		<-ps.Check("owner")
		if took, want := time.Since(began), 15*time.Second+probeAgain; took > want {
			t.Errorf("the check ended after %v, want at most %v", took, want)
		}
	})
}

// The door's process is paused for one second at the start of a long check of a silent agent. The result of the check must still apply.
// Otherwise a door that stalls twice a minute would never declare a dead node unreachable.
func TestResultOfLongCheckAppliesEvenIfDoorPausedEarlyInIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var paused atomic.Int64
		ps := newBurstSet(t, func(context.Context) (net.Conn, error) { return deafAgent(), nil })
		ps.cfg.Now = func() time.Time { return time.Now().Add(time.Duration(paused.Load())) }
		ps.cfg.FailAfter = func() time.Duration { return 30 * time.Second }
		ps.cfg.OnChange, ps.cfg.OnOutage = func(Reachability) {}, func(peer.ID, Outage) {}
		go ps.Watch()
		time.AfterFunc(time.Second, func() { paused.Store(int64(time.Second)) })
		<-ps.Check("owner")
		if got, _ := ps.Reach("owner"); got != Relayed {
			t.Errorf("the agent is %v, want %v", got, Relayed)
		}
	})
}

func TestRequestWaitsForNewCheckIfLastFailedCheckIsOld(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ps := newBurstSet(t, func(context.Context) (net.Conn, error) { return healthyAgent(), nil })
		ps.cfg.OnChange = func(Reachability) {}
		dir, hold := ps.cfg.Directory(), Hold{For: 10 * time.Second}
		ps.beginCheck("owner")
		ps.endCheck("owner", outage{Outage: Outage{Unreachable, hold.For, false}, since: time.Now().Add(-hold.For)}, time.Now(), time.Now())
		if ps.Holds(dir, "owner", hold) {
			t.Error("Holds right after the check that ended the hold = true, want false")
		}
		time.Sleep(time.Second)
		if !ps.Holds(dir, "owner", hold) {
			t.Error("Holds a second later = false, want true")
		}
		<-ps.Check("owner")
		if held, expired := ps.Holds(dir, "owner", hold), ps.Expired(dir, "owner", hold); held || expired {
			t.Errorf("after the agent responded: held %t, expired %t; want neither", held, expired)
		}
	})
}

func TestIdleTimeDoesNotCountAsAnOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ps := newBurstSet(t, func(context.Context) (net.Conn, error) { return deafAgent(), nil })
		ps.cfg.FailAfter = func() time.Duration { return 30 * time.Second }
		ps.cfg.HasWebSockets = func(peer.ID) bool { return true }
		ps.cfg.OnChange, ps.cfg.OnOutage = func(Reachability) {}, func(peer.ID, Outage) {}
		<-ps.Check("owner")
		if got := ps.state("owner").For; got != 0 {
			t.Errorf("the outage after one check = %v, want 0 until node.fail_after has passed", got)
		}
	})
}

// deafAgent returns a connection on which no request is answered.
func deafAgent() net.Conn {
	near, far := net.Pipe()
	go io.Copy(io.Discard, far)
	return near
}
