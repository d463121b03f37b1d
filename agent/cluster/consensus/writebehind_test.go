package consensus

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
)

// TestDisksOfAWrite checks that a write waits for the leader's disk and a follower's disk in parallel.
func TestDisksOfAWrite(t *testing.T) {
	const slow = 100 * time.Millisecond
	for _, tt := range []struct {
		name              string
		servers           int
		leader, followers time.Duration
	}{
		{"all are slow", 3, slow, slow},
		{"the leader's is", 3, slow, 0},
		{"the followers' are", 3, 0, slow},
		{"one of two", 2, slow, 0},
		{"a server alone", 1, slow, 0},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c, l := settled(t, tt.servers)
				defer c.stopAll()
				l.slow.Store(int64(tt.leader))
				for _, m := range c.others(l) {
					m.slow.Store(int64(tt.followers))
				}
				for _, value := range []string{"document", "browser"} {
					began := time.Now()
					_, err := l.store.Apply(t.Context(), set("session.scope", value))
					if took := time.Since(began); err != nil || took < slow || took > slow*3/2 {
						t.Errorf("it took %v, with disks of %v: %v", took, slow, err)
					}
				}
			})
		})
	}
}

// TestDeposedLeaderVouchesForWhatIsWritten checks that a deposed leader acknowledges an entry to its successor only once the entry
// is on its disk.
func TestDeposedLeaderVouchesForWhatIsWritten(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, l := settled(t, 3)
		defer c.stopAll()
		l.slow.Store(int64(300 * time.Millisecond))
		ended := make(chan struct{})
		go func() {
			defer close(ended)
			_, _ = l.store.Propose(t.Context(), set("session.scope", "document")) // the outcome may or may not be known
		}()
		time.Sleep(20 * time.Millisecond)
		next, st := c.others(l)[0], l.store.Status()
		if l.store.diskLog.Has(st.LastIndex, st.Term) || !next.store.diskLog.Has(st.LastIndex, st.Term) {
			t.Fatal("the entry is not with the follower alone")
		}
		var resp raft.AppendEntriesResponse
		must(t, next.store.trans.NetworkTransport.AppendEntries(raft.ServerID(l.id), raft.ServerAddress(l.id), &raft.AppendEntriesRequest{
			RPCHeader: raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(next.id), Addr: []byte(next.id)},
			Term:      st.Term + 1, PrevLogEntry: st.LastIndex, PrevLogTerm: st.Term,
		}, &resp))
		if written := l.store.diskLog.Has(st.LastIndex, st.Term); !resp.Success || !written {
			t.Errorf("it says that it has the entry: %t; it is on its disk: %t", resp.Success, written)
		}
		<-ended
	})
}

// TestHangingDiskStandsForNothing checks that a node whose disk hangs is not reelected, even if the others have no quorum without
// it.
func TestHangingDiskStandsForNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, l := settled(t, 2)
		defer c.stopAll()
		term := l.store.Status().Term
		l.slow.Store(int64(8 * time.Second))
		go func() { _, _ = l.store.Propose(t.Context(), set("log.level", "debug")) }() // it loses leadership during the call
		time.Sleep(7 * time.Second)
		if st := l.store.Status(); st.IsLeader || st.Term != term {
			t.Errorf("it leads: %t, in term %d after %d", st.IsLeader, st.Term, term)
		}
		l.slow.Store(0)
		c.leader("")
	})
}
