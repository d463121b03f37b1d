package consensus

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/hashicorp/raft"
	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/cluster/consensus/disk"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// onDisk returns the end of the log that is recorded in stable.db (the mark), as the next start would read it.
func onDisk(t *testing.T, dir string) disk.Position {
	t.Helper()
	at, err := disk.MarkIn(dir)
	testkit.OK(t, err)
	return at
}

func TestEndOfLogIsRecordedPeriodicallyAndAtStop(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTrio(t)
		defer c.stopAll()
		l := c.leader("")
		time.Sleep(2 * 5 * time.Second)
		raftDir := filepath.Join(l.dir, "raft")
		for range 5 {
			_, err := l.store.Apply(t.Context(), set("session.scope", "document"))
			testkit.OK(t, err)
		}
		last := l.store.Status().LastIndex
		if got := onDisk(t, raftDir); got.Index >= last {
			t.Fatalf("mark = %d right after entry %d, want an earlier index, because appends do not write it", got.Index, last)
		}
		time.Sleep(5*time.Second + time.Second)
		if got := onDisk(t, raftDir); got.Index != last || got.Term != l.store.Status().Term {
			t.Fatalf("while running: mark %+v, want entry %d of term %d", got, last, l.store.Status().Term)
		}
		_, err := l.store.Apply(t.Context(), set("session.scope", "browser"))
		testkit.OK(t, err)
		last = l.store.Status().LastIndex
		c.stop(l.id)
		if got := onDisk(t, raftDir); got.Index != last {
			t.Fatalf("after a stop: mark at %d, want %d", got.Index, last)
		}
		c.start(l.id)
	})
}

// TestSnapshotPositionCountsAsEndOfEmptyLog checks that the mark points to the snapshot after a follower has installed one and has an
// empty log.
func TestSnapshotPositionCountsAsEndOfEmptyLog(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTrio(t)
		defer c.stopAll()
		m := c.nodes[c.ids[0]]
		end, err := m.stores.LogEnd()
		testkit.OK(t, err)
		testkit.OK(t, m.stores.Logs.DeleteRange(0, end.Index))
		snaps, err := m.stores.Snapshots.List()
		testkit.OK(t, err)
		if end, err = m.stores.LogEnd(); err != nil || end.Index != snaps[0].Index || end.Term != snaps[0].Term {
			t.Fatalf("LogEnd() = %+v, %v, want the snapshot's position", end, err)
		}
	})
}

// TestFollowerWithTruncatedLogDoesNotStart tests the mark end to end, by truncating acknowledged entries from the log of a stopped
// node.
func TestFollowerWithTruncatedLogDoesNotStart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newTrio(t)
		defer c.stopAll()
		l := c.leader("")
		follower := c.nodes[c.ids[1]]
		if follower == l {
			follower = c.nodes[c.ids[2]]
		}
		_, err := l.store.Apply(t.Context(), set("session.scope", "document"))
		testkit.OK(t, err)
		time.Sleep(time.Second)
		c.stop(follower.id)
		dir := filepath.Join(follower.dir, "raft")
		all, err := filepath.Glob(filepath.Join(dir, "wal", "*.wal"))
		testkit.OK(t, err)
		segment, err := os.ReadFile(all[len(all)-1])
		testkit.OK(t, err)
		clear(segment[300:])
		testkit.OK(t, os.WriteFile(all[len(all)-1], segment, 0o600))
		_, err = disk.Open(dir, zerolog.Nop())
		if _, ok := errors.AsType[*disk.DamageError](err); !ok {
			t.Fatalf("disk.Open = %v, want a DamageError", err)
		}
	})
}

// TestSoleSurvivorRecoversAsOnlyVoter recovers one of three nodes after the others are lost. It must keep all entries in its log,
// committed or not, and become the only leader.
func TestSoleSurvivorRecoversAsOnlyVoter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, l := settled(t, 3)
		defer c.stopAll()
		survivor := c.others(l)[0]
		for _, v := range []string{"document", "browser", "document"} {
			_, err := l.store.Apply(t.Context(), set("session.scope", v))
			testkit.OK(t, err)
		}
		time.Sleep(time.Second)
		term := l.store.Status().Term
		want := survivor.store.View().Hash()
		c.stopAll()

		dir := filepath.Join(survivor.dir, "raft")
		stores, err := disk.Open(dir, zerolog.Nop())
		testkit.OK(t, err)
		testkit.OK(t, stores.SetBoot(disk.Boot{Number: 7, Nonce: []byte("n")}))
		s, err := stores.ReadSurvivor()
		testkit.OK(t, err)
		testkit.OK(t, stores.Close())
		if got := s.State.View().Hash(); got != want {
			t.Errorf("ReadSurvivor: state hash = %s, want %s", got, want)
		}
		if len(s.Voters) != 3 || s.LastTerm != term || s.Term < term || s.Boot.Number != 7 {
			t.Errorf("ReadSurvivor: %d voters, last term %d, term %d, boot %d, want 3, %d, at least that term, and 7",
				len(s.Voters), s.LastTerm, s.Term, s.Boot.Number, term)
		}

		survivor.dir = t.TempDir()
		stores, err = disk.Open(filepath.Join(survivor.dir, "raft"), zerolog.Nop())
		testkit.OK(t, err)
		testkit.OK(t, stores.BootstrapFrom(survivor.id, s))
		if b, err := stores.LastBoot(); err != nil || b.Number != 7 {
			t.Errorf("LastBoot() = %d, %v, want 7", b.Number, err)
		}
		testkit.OK(t, stores.Close())
		c.start(survivor.id)
		c.within(time.Second, "the survivor leads", func() bool { return survivor.store.Status().IsLeader })
		st := survivor.store.Status()
		if d := cmp.Diff([]peer.ID{survivor.id}, st.Voters); d != "" || st.LastIndex <= s.LastIndex || st.Term <= s.Term {
			t.Errorf("after recovery: index %d, term %d, want more than %d and %d; voters (-want +got):\n%s",
				st.LastIndex, st.Term, s.LastIndex, s.Term, d)
		}
		if _, err := survivor.store.Apply(t.Context(), set("session.scope", "browser")); err != nil {
			t.Error(err)
		}
		c.stop(survivor.id)
		c.start(survivor.id) // the start fails unless the log matches its recorded end
		c.within(time.Second, "the survivor leads again", func() bool { return survivor.store.Status().IsLeader })
		if got := fsm.SessionScope.In(survivor.store.View()); got != "browser" {
			t.Errorf("session.scope = %q after a restart, want browser", got)
		}
	})
}

// TestSurvivorKeepsUncommittedEntries checks that recovery applies an entry that is only in the survivor's log, since it might have
// been acknowledged.
func TestSurvivorKeepsUncommittedEntries(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, l := settled(t, 3)
		defer c.stopAll()
		c.net.Isolate(c.hosts[l.id])
		ctx, cancel := context.WithTimeout(t.Context(), 300*time.Millisecond)
		defer cancel()
		_, _ = l.store.Propose(ctx, set("session.scope", "document")) // without a quorum, this entry stays uncommitted
		c.stop(l.id)
		stores, err := disk.Open(filepath.Join(l.dir, "raft"), zerolog.Nop())
		testkit.OK(t, err)
		defer stores.Close()
		s, err := stores.ReadSurvivor()
		testkit.OK(t, err)
		if got := fsm.SessionScope.In(s.State.View()); got != "document" {
			t.Errorf("the survivor's session.scope = %q, want document", got)
		}
	})
}

// TestLeaderWithAHangingDiskIsReplaced hangs the leader's disk during a write. Another node must take over long before the watchdog
// stops the process, and there must still be only one leader when the disk recovers.
func TestLeaderWithAHangingDiskIsReplaced(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, l := settled(t, 3)
		defer c.stopAll()
		const hang = 20 * DefaultElection // leaves time for many split votes
		l.slow.Store(int64(hang))
		began := time.Now()
		go func() { _, _ = l.store.Apply(t.Context(), set("log.level", "debug")) }()
		time.Sleep(50 * time.Millisecond)
		l.slow.Store(0)
		next := c.leader(l.id)
		_, err := next.store.Apply(t.Context(), set("log.level", "warn"))
		testkit.OK(t, err)
		if took := time.Since(began); took >= hang {
			t.Errorf("the next write succeeded after %s, want it while the disk still hangs", took)
		}
		time.Sleep(10 * time.Second)
		c.agree()
		if err := l.fatal.Load(); err != nil {
			t.Errorf("the store reported the fatal error %v, want none", *err)
		}
		leaders := 0
		for _, m := range c.nodes {
			if m.store.Status().IsLeader {
				leaders++
			}
		}
		if leaders != 1 {
			t.Errorf("%d nodes are leader, want 1", leaders)
		}
	})
}

// secret returns a 48 KiB command.
func secret(i int) fsm.Proposal {
	return fsm.Proposal{Command: &fsm.PutSecret{Name: fmt.Sprint(i), KeyID: 1, Sealed: bytes.Repeat([]byte{byte(i)}, 48<<10)}}
}

// TestSnapshotRateLimitAppliesToReceivingButNotRestoring checks that a snapshot is received at the limited rate, but then restored at full
// speed.
func TestSnapshotRateLimitAppliesToReceivingButNotRestoring(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		commands := []fsm.Proposal{set("raft.snapshot_rate", "64KiB")}
		for i := range 5 {
			commands = append(commands, secret(i))
		}
		r := newReceiver(t, commands...)
		defer r.close()
		if !r.install(3, disk.Position{Index: 50, Term: 3}) { // this snapshot contains the rate setting
			t.Fatal("the first InstallSnapshot was rejected, want success")
		}
		began := time.Now()
		if !r.install(3, disk.Position{Index: 60, Term: 3}) {
			t.Fatal("the second InstallSnapshot was rejected, want success")
		}
		if took := time.Since(began); (took - 3700*time.Millisecond).Abs() > 100*time.Millisecond {
			t.Errorf("240 KiB at 64 KiB/s received and restored in %v, want 3.7s", took)
		}
	})
}

// TestSnapshotRateLimitSlowsWritingButNotShutdownOrStartup takes one rate-limited snapshot, stops the node during a second one, and
// restarts it from the first.
func TestSnapshotRateLimitSlowsWritingButNotShutdownOrStartup(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newGroup(t, 1)
		defer c.stopAll()
		l := c.nodes[c.ids[0]]
		put := func(i int) {
			_, err := l.store.Apply(t.Context(), secret(i))
			testkit.OK(t, err)
		}
		for i := range 20 {
			put(i)
		}
		_, err := l.store.Apply(t.Context(), set("raft.snapshot_rate", "64KiB"))
		testkit.OK(t, err)
		began := time.Now()
		testkit.OK(t, l.store.raft.Snapshot().Error())
		if took := time.Since(began); (took - 14950*time.Millisecond).Abs() > 100*time.Millisecond {
			t.Errorf("Snapshot of 960 KiB at 64 KiB/s took %v, want 14.95s", took)
		}
		put(21)
		second := l.store.raft.Snapshot()
		time.Sleep(time.Second)
		began = time.Now()
		c.stop(l.id)
		if took := time.Since(began); took > time.Second {
			t.Errorf("a stop in the middle of a snapshot took %v, want at most 1s", took)
		}
		if err := second.Error(); err == nil {
			t.Error("the interrupted snapshot returned no error, want one")
		}
		began = time.Now()
		c.start(l.id)
		if took, n := time.Since(began), len(l.fsm.View().Secrets("")); took > time.Second || n < 20 {
			t.Errorf("the node started in %v with %d secrets, want at most 1s and at least 20", took, n)
		}
	})
}

func TestFewerEntriesAreKeptAfterSnapshotIfTheyAreLarge(t *testing.T) {
	for _, c := range []struct {
		room, bytes, entries int64
		want                 uint64
	}{
		{16 << 20, 64 << 20, 1000, 250},
		{16 << 20, 64 << 20, 256, trailingMin},
		{16 << 20, 64 << 20, 1 << 30, trailingMax},
		{16 << 20, 0, 0, trailingMin},
	} {
		if got := trailing(c.room, c.bytes, c.entries); got != c.want {
			t.Errorf("trailing(%d bytes in %d entries) = %d, want %d", c.bytes, c.entries, got, c.want)
		}
	}
}

func TestSnapshotIsRequestedWhenLogExceedsItsBudget(t *testing.T) {
	a := newLogGrowth(100)
	a.add([]*raft.Log{{Data: make([]byte, 40)}, {Data: make([]byte, 59)}})
	select {
	case <-a.full:
		t.Fatal("logGrowth signaled after 99 of 100 bytes, want no signal")
	default:
	}
	for range 3 { // add must not block if the signal is not received
		a.add([]*raft.Log{{Data: make([]byte, 1)}})
	}
	<-a.full
	if a.bytes.Load() != 102 || a.entries.Load() != 5 {
		t.Errorf("logGrowth counted %d bytes in %d entries, want 102 in 5", a.bytes.Load(), a.entries.Load())
	}
}

// TestLogSizeStaysBoundedUnderContinuousWrites checks that no node's log keeps growing under continuous writes, and that a follower
// that was down can still catch up.
func TestLogSizeStaysBoundedUnderContinuousWrites(t *testing.T) {
	testtier.Cluster(t, "takes more than a second")
	synctest.Test(t, func(t *testing.T) {
		c := newTrio(t)
		defer c.stopAll()
		c.stopAll()
		const budget, size = 256 << 10, 8 << 10
		c.budget = budget
		for _, i := range c.ids {
			c.start(i)
		}
		l := c.leader("")
		away := c.others(l)[0]
		text := strings.Repeat("x", size)
		write := func(n int) {
			t.Helper()
			for i := range n {
				_, err := l.store.Apply(t.Context(), putIf(fmt.Sprintf("key-%d", i%4), text, 0))
				testkit.OK(t, err)
			}
		}
		bounded := func() {
			t.Helper()
			time.Sleep(time.Second)
			for _, m := range c.nodes {
				first, err := m.stores.Logs.FirstIndex()
				last, err2 := m.stores.Logs.LastIndex()
				if err != nil || err2 != nil {
					t.Fatalf("FirstIndex and LastIndex returned %v and %v, want no errors", err, err2)
				}
				// The log holds the entries since the last snapshot plus the trailing ones before it.
				if held, most := int64(last-first+1)*size, int64(budget+trailingMin*size+budget/2); held > most {
					t.Errorf("%s holds %d KiB of log, want at most %d", m.id, held>>10, most>>10)
				}
			}
		}
		write(200)
		bounded()
		c.net.Isolate(c.hosts[away.id])
		write(300)
		c.net.HealHost(c.hosts[away.id])
		c.within(caughtUpWithin, "the follower has caught up", func() bool { return away.store.View().Revision() == l.store.View().Revision() })
		write(100)
		bounded()
		c.agree()
	})
}

func TestLeaderAndFollowersWriteToDiskInParallel(t *testing.T) {
	const slow = 100 * time.Millisecond
	for _, tt := range []struct {
		name              string
		servers           int
		leader, followers time.Duration
	}{
		{"all are slow", 3, slow, slow},
		{"the leader's disk is slow", 3, slow, 0},
		{"the followers' disks are slow", 3, 0, slow},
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
						t.Errorf("Apply = %v after %v, want success after one disk write of %v", err, took, slow)
					}
				}
			})
		})
	}
}

// TestDeposedLeaderAcknowledgesOnlyEntriesOnDisk checks that a deposed leader acknowledges an entry to its successor only once the
// entry is on its disk.
func TestDeposedLeaderAcknowledgesOnlyEntriesOnDisk(t *testing.T) {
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
			t.Fatal("the entry is not on the follower's disk alone, want it there and not yet on the leader's")
		}
		var resp raft.AppendEntriesResponse
		testkit.OK(t, next.store.trans.NetworkTransport.AppendEntries(raft.ServerID(l.id), raft.ServerAddress(l.id), &raft.AppendEntriesRequest{
			RPCHeader: raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(next.id), Addr: []byte(next.id)},
			Term:      st.Term + 1, PrevLogEntry: st.LastIndex, PrevLogTerm: st.Term,
		}, &resp))
		if written := l.store.diskLog.Has(st.LastIndex, st.Term); !resp.Success || !written {
			t.Errorf("AppendEntries: Success = %t, entry on disk = %t, want both true", resp.Success, written)
		}
		<-ended
	})
}

// TestNodeWithHungDiskIsNotReelected checks that a node whose disk hangs is not reelected, even if the others have no quorum without
// it.
func TestNodeWithHungDiskIsNotReelected(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, l := settled(t, 2)
		defer c.stopAll()
		term := l.store.Status().Term
		l.slow.Store(int64(8 * time.Second))
		// This write hangs on the disk, and the node loses leadership before it returns.
		go func() { _, _ = l.store.Propose(t.Context(), set("log.level", "debug")) }()
		time.Sleep(7 * time.Second)
		if st := l.store.Status(); st.IsLeader || st.Term != term {
			t.Errorf("leader = %t in term %d, want false in term %d", st.IsLeader, st.Term, term)
		}
		l.slow.Store(0)
		c.leader("")
	})
}

func TestLeaderWithAHangingDiskBlamesNoOtherNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, l := settled(t, 3)
		defer c.stopAll()
		l.slow.Store(int64(40 * time.Second))
		for range 3 { // The first write goes on in the background. A later one blocks Raft's loop, so that it cannot step down.
			go func() { _, _ = l.store.Apply(t.Context(), set("log.level", "debug")) }()
			time.Sleep(50 * time.Millisecond)
		}
		for second := range 30 {
			time.Sleep(time.Second)
			if got := l.store.Unreachable(func(peer.ID) FailedDials { return FailedDials{} }); len(got) > 0 {
				t.Errorf("after %d s, it reports %v as unreachable, want none", second+1, got)
			}
		}
		l.slow.Store(0)
		time.Sleep(time.Minute)
	})
}
