package consensus

import (
	"bytes"
	"context"
	"io"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/cluster/consensus/disk"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// receiver is a follower for which the test plays the leader.
type receiver struct {
	t    *testing.T
	c    *group
	m    *member
	from peer.ID
	send *raft.NetworkTransport
	snap []byte // the content of the snapshots that the test sends
	conf raft.Configuration
}

// newReceiver starts a node with empty stores. The member that the test impersonates as leader is not running. The snapshot
// contains the effects of the given commands.
func newReceiver(t *testing.T, commands ...fsm.Proposal) *receiver {
	c := newTrio(t)
	l := c.leader("")
	for _, p := range commands {
		_, err := l.store.Apply(t.Context(), p)
		testkit.OK(t, err)
	}
	r := &receiver{t: t, c: c, m: c.others(l)[0], from: l.id}
	testkit.OK(t, l.store.Snapshot())
	metas, err := l.stores.Snapshots.List()
	if err != nil || len(metas) == 0 {
		t.Fatalf("List() = %v, %v, want a snapshot", metas, err)
	}
	meta, data, err := l.stores.Snapshots.Open(metas[0].ID)
	testkit.OK(t, err)
	r.snap, err = io.ReadAll(data)
	testkit.OK(t, err)
	r.conf = meta.Configuration
	data.Close()
	c.stopAll()
	r.m.dir = t.TempDir()
	c.start(r.m.id)
	r.m.store.trans.catchUp.active.Store(false) // treat it as an established member despite its empty disk
	host := c.hosts[l.id]
	ln, err := host.Listen(t.Context(), "tcp", ":999")
	testkit.OK(t, err)
	r.send = raft.NewNetworkTransport(&stream{Listener: ln, dial: func(ctx context.Context, to peer.ID) (net.Conn, error) {
		return host.DialContext(ctx, "tcp", c.hosts[to].IP()+":14747")
	}}, 1, rpcTimeout, io.Discard)
	return r
}

// newFollower returns a receiver that has installed a snapshot and the four entries after it.
func newFollower(t *testing.T) *receiver {
	r := newReceiver(t)
	r.follow(disk.Position{Index: 50, Term: 3}, 3)
	return r
}

// follow installs a snapshot, and stores four entries of a term after it.
func (r *receiver) follow(end disk.Position, term uint64) {
	r.t.Helper()
	if !r.install(term, end) || !r.entries(term, end, run(term, end.Index+1, 4)...) {
		r.t.Fatal("a snapshot or the entries after it were rejected, want both accepted")
	}
}

func (r *receiver) close() {
	r.send.Close()
	r.c.stopAll()
}

func (r *receiver) header() raft.RPCHeader {
	return raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(r.from), Addr: []byte(r.from)}
}

// run returns n entries of one term, starting at index from.
func run(term, from uint64, n int) []*raft.Log {
	var out []*raft.Log
	for i := range n {
		out = append(out, &raft.Log{Index: from + uint64(i), Term: term, Type: raft.LogNoop})
	}
	return out
}

// entries sends entries that follow prev, and reports whether they were accepted.
func (r *receiver) entries(term uint64, prev disk.Position, logs ...*raft.Log) bool {
	r.t.Helper()
	return r.commit(term, prev.Index, prev, logs...)
}

// commit is like entries, with the given leader commit index.
func (r *receiver) commit(term, committed uint64, prev disk.Position, logs ...*raft.Log) bool {
	r.t.Helper()
	req := &raft.AppendEntriesRequest{RPCHeader: r.header(), Term: term,
		PrevLogEntry: prev.Index, PrevLogTerm: prev.Term, Entries: logs, LeaderCommitIndex: committed}
	var resp raft.AppendEntriesResponse
	testkit.OK(r.t, r.send.AppendEntries(raft.ServerID(r.m.id), raft.ServerAddress(r.m.id), req, &resp))
	return resp.Success
}

// install sends a snapshot that ends at an entry.
func (r *receiver) install(term uint64, last disk.Position) bool {
	r.t.Helper()
	return r.installFrom(term, last, bytes.NewReader(r.snap))
}

func (r *receiver) installFrom(term uint64, last disk.Position, data io.Reader) bool {
	r.t.Helper()
	req := &raft.InstallSnapshotRequest{RPCHeader: r.header(), SnapshotVersion: raft.SnapshotVersionMax, Term: term,
		Leader: []byte(r.from), LastLogIndex: last.Index, LastLogTerm: last.Term,
		Configuration: raft.EncodeConfiguration(r.conf), ConfigurationIndex: 1, Size: int64(len(r.snap))}
	var resp raft.InstallSnapshotResponse
	err := r.send.InstallSnapshot(raft.ServerID(r.m.id), raft.ServerAddress(r.m.id), req, &resp, data)
	testkit.OK(r.t, err)
	return resp.Success
}

// holds checks the log's first and last index and the terms of its entries.
func (r *receiver) holds(first, last uint64, terms ...uint64) {
	r.t.Helper()
	f, _ := r.m.store.diskLog.FirstIndex()
	l, _ := r.m.store.diskLog.LastIndex()
	if f != first || l != last {
		r.t.Fatalf("the log is %d to %d, want %d to %d", f, l, first, last)
	}
	for i, term := range terms {
		if !r.m.store.diskLog.Has(first+uint64(i), term) {
			r.t.Fatalf("the log lacks entry %d of term %d, want it there", first+uint64(i), term)
		}
	}
}

func TestEntriesResentAfterSnapshotAreAccepted(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	end := disk.Position{Index: 50, Term: 3}
	for _, c := range []struct {
		name  string
		again []*raft.Log
		last  uint64
		terms []uint64
	}{
		{"the same", run(3, 51, 4), 54, []uint64{3, 3, 3, 3}},
		{"fewer", run(3, 51, 2), 54, []uint64{3, 3, 3, 3}},
		{"the same and more", run(3, 51, 7), 57, []uint64{3, 3, 3, 3, 3, 3, 3}},
		{"some conflict", append(run(3, 51, 2), run(4, 53, 3)...), 55, []uint64{3, 3, 4, 4, 4}},
		{"all conflict", run(4, 51, 2), 52, []uint64{4, 4}},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := newFollower(t)
				defer r.close()
				r.holds(51, 54, 3, 3, 3, 3)
				term := c.again[len(c.again)-1].Term
				if !r.entries(term, end, c.again...) {
					t.Fatal("the resent entries were rejected, want success")
				}
				r.holds(51, c.last, c.terms...)
				last := disk.Position{Index: c.last, Term: c.terms[len(c.terms)-1]}
				if !r.entries(term, last, run(term, c.last+1, 1)...) {
					t.Fatal("the next entry was rejected, want success")
				}
				r.holds(51, c.last+1)
				if err := r.m.fatal.Load(); err != nil {
					t.Fatalf("the store reported the fatal error %v, want none", *err)
				}
			})
		})
	}
}

func TestObsoleteSnapshotKeepsLaterEntries(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	for _, c := range []struct {
		name        string
		term        uint64
		end         disk.Position // the end of the second snapshot
		first, last uint64
	}{
		{"the same again", 3, disk.Position{Index: 50, Term: 3}, 51, 54},
		{"in the middle of the log", 3, disk.Position{Index: 52, Term: 3}, 51, 54},
		{"needed", 3, disk.Position{Index: 60, Term: 3}, 0, 0},
		{"that ends where the log does", 3, disk.Position{Index: 54, Term: 3}, 0, 0},
		{"by an older leader", 2, disk.Position{Index: 50, Term: 3}, 51, 54},
		{"older than ours", 3, disk.Position{Index: 40, Term: 3}, 51, 54},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := newFollower(t)
				defer r.close()
				if got, want := r.install(c.term, c.end), c.term == 3; got != want {
					t.Fatalf("InstallSnapshot: Success = %v, want %v", got, want)
				}
				r.holds(c.first, c.last)
				if n := r.m.store.raft.LastIndex(); n != max(c.end.Index, c.last) {
					t.Fatalf("Raft's last index = %d, want %d", n, max(c.end.Index, c.last))
				}
				next := disk.Position{Index: max(c.end.Index, c.last), Term: 3}
				if !r.entries(3, next, run(3, next.Index+1, 2)...) {
					t.Fatal("the next entries were rejected, want success")
				}
			})
		})
	}
}

func TestStalledObsoleteSnapshotDoesNotBlockAppends(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newFollower(t)
		defer r.close()
		const part = 400 << 10 // more than the sender buffers
		stall, resume := io.Pipe()
		done := make(chan error, 1)
		go func() {
			req := &raft.InstallSnapshotRequest{RPCHeader: r.header(), SnapshotVersion: raft.SnapshotVersionMax, Term: 3,
				Leader: []byte(r.from), LastLogIndex: 50, LastLogTerm: 3, Size: 2 * part}
			var resp raft.InstallSnapshotResponse
			done <- r.send.InstallSnapshot(raft.ServerID(r.m.id), raft.ServerAddress(r.m.id), req, &resp, stall)
		}()
		_, err := resume.Write(make([]byte, part))
		testkit.OK(t, err)
		synctest.Wait()
		if !r.entries(3, disk.Position{Index: 54, Term: 3}, run(3, 55, 1)...) {
			t.Fatal("AppendEntries during the stalled snapshot was rejected, want success")
		}
		_, err = resume.Write(make([]byte, part))
		testkit.OK(t, err)
		resume.Close()
		testkit.OK(t, <-done)
		r.holds(51, 55)
	})
}

// TestLateOlderSnapshotDoesNotRollBackState sends an old snapshot after a newer one that no entries follow yet.
func TestLateOlderSnapshotDoesNotRollBackState(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newReceiver(t)
		defer r.close()
		if !r.install(3, disk.Position{Index: 50, Term: 3}) || !r.install(3, disk.Position{Index: 40, Term: 3}) {
			t.Fatal("InstallSnapshot was rejected, want success for both snapshots")
		}
		if n := r.m.store.raft.AppliedIndex(); n != 50 {
			t.Errorf("applied index = %d, want 50", n)
		}
		if !r.entries(3, disk.Position{Index: 50, Term: 3}, run(3, 51, 1)...) {
			t.Error("the next entry was rejected, want success")
		}
	})
}

// TestSnapshotKeepsEntriesBeingWritten sends a snapshot that ends among the entries being written to a slow disk. It must be checked
// against the log as it is after that write.
func TestSnapshotKeepsEntriesBeingWritten(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newReceiver(t)
		defer r.close()
		end := disk.Position{Index: 50, Term: 3}
		if !r.install(3, end) {
			t.Fatal("InstallSnapshot was rejected, want success")
		}
		r.m.slow.Store(int64(200 * time.Millisecond))
		done := make(chan bool)
		go func() { done <- r.entries(3, end, run(3, 51, 4)...) }()
		time.Sleep(100 * time.Millisecond)
		if !r.install(3, disk.Position{Index: 52, Term: 3}) || !<-done {
			t.Fatal("the second snapshot or the entries were rejected, want both accepted")
		}
		r.holds(51, 54, 3, 3, 3, 3)
	})
}

// TestFollowerCommitsOnlyUpToRequestsLastEntry sends a commit index beyond the request's entries. The follower must not commit the
// rest of its own log, which may differ from the leader's.
func TestFollowerCommitsOnlyUpToRequestsLastEntry(t *testing.T) {
	for _, c := range []struct {
		name string
		prev disk.Position
		logs []*raft.Log
		want uint64
	}{
		{"entries", disk.Position{Index: 50, Term: 3}, run(3, 51, 2), 52},
		{"none", disk.Position{Index: 53, Term: 3}, nil, 53},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := newFollower(t)
				defer r.close()
				if !r.commit(4, 54, c.prev, c.logs...) {
					t.Fatal("AppendEntries was rejected, want success")
				}
				if n := r.m.store.raft.CommitIndex(); n != c.want {
					t.Errorf("commit index = %d, want %d", n, c.want)
				}
			})
		})
	}
}

// TestSnapshotReplacesDeposedLeadersEntries installs a snapshot over a deposed leader's entries, which may extend beyond the snapshot.
func TestSnapshotReplacesDeposedLeadersEntries(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	for _, c := range []struct {
		name string
		end  disk.Position
	}{
		{"amid the entries", disk.Position{Index: 52, Term: 4}},
		{"where they end", disk.Position{Index: 54, Term: 4}},
		{"beyond them", disk.Position{Index: 60, Term: 4}},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := newReceiver(t)
				defer r.close()
				r.follow(disk.Position{Index: 50, Term: 3}, 5)
				r.replaced(6, c.end)
			})
		})
	}
}

// replaced installs a snapshot and checks that Raft continues from its end.
func (r *receiver) replaced(term uint64, end disk.Position) {
	r.t.Helper()
	if !r.install(term, end) {
		r.t.Fatal("InstallSnapshot was rejected, want success")
	}
	if n := r.m.store.raft.LastIndex(); n != end.Index {
		r.t.Errorf("Raft's last index = %d after the snapshot, want %d", n, end.Index)
	}
	next := disk.Position{Index: end.Index + 3, Term: term}
	if !r.entries(term, end, run(term, end.Index+1, 3)...) || !r.entries(term, next, run(term, next.Index+1, 1)...) {
		r.t.Fatal("the entries after the snapshot were rejected, want success")
	}
	r.holds(end.Index+1, next.Index+1, term, term, term, term)
	if n := r.m.store.raft.AppliedIndex(); n != next.Index {
		r.t.Errorf("applied index = %d, want %d", n, next.Index)
	}
	if err := r.m.fatal.Load(); err != nil {
		r.t.Fatalf("the store reported the fatal error %v, want none", *err)
	}
}

// TestSnapshotReplacesStaleLogLeftByCrash simulates a crash between storing a snapshot and deleting the entries that it replaces.
func TestSnapshotReplacesStaleLogLeftByCrash(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newReceiver(t)
		defer r.close()
		r.follow(disk.Position{Index: 50, Term: 3}, 5)
		sink, err := r.m.stores.Snapshots.Create(1, 52, 4, r.conf, 1, r.send)
		testkit.OK(t, err)
		_, err = sink.Write(r.snap)
		testkit.OK(t, err)
		testkit.OK(t, sink.Close())
		r.c.stop(r.m.id)
		r.c.start(r.m.id)
		r.send.CloseStreams()   // drop the connections to the stopped node
		time.Sleep(time.Second) // snapshot names contain the time in milliseconds
		r.holds(51, 54, 5, 5, 5, 5)
		if r.entries(6, disk.Position{Index: 52, Term: 4}, run(6, 53, 1)...) {
			t.Fatal("AppendEntries succeeded on a log that conflicts with the snapshot, want a rejection")
		}
		r.replaced(6, disk.Position{Index: 52, Term: 4})
	})
}

// TestElectionWaitsUntilSnapshotIsInstalled asks a follower to start an election while a snapshot is replacing its entries. It must
// not campaign with the old entries.
func TestElectionWaitsUntilSnapshotIsInstalled(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newReceiver(t)
		defer r.close()
		r.follow(disk.Position{Index: 50, Term: 3}, 5)
		data, more := io.Pipe()
		done := make(chan bool)
		go func() { done <- r.installFrom(6, disk.Position{Index: 52, Term: 4}, data) }()
		synctest.Wait()
		stood := make(chan error)
		go func() { stood <- r.m.store.trans.stand(t.Context(), raft.ServerID(r.m.id)) }()
		synctest.Wait()
		_, err := more.Write(r.snap)
		testkit.OK(t, err)
		more.Close()
		if !<-done {
			t.Error("InstallSnapshot was rejected, want success")
		}
		if err := <-stood; err != nil {
			t.Error(err)
		}
		if n := r.m.store.raft.LastIndex(); n != 52 {
			t.Errorf("Raft's last index = %d, want 52", n)
		}
		if err := r.m.fatal.Load(); err != nil {
			t.Fatalf("the store reported the fatal error %v, want none", *err)
		}
	})
}

func TestNodeStopsIfRaftKeepsStaleLastIndexAfterSnapshot(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	for _, c := range []struct {
		name  string
		resp  raft.RPCResponse
		fatal bool
	}{
		{"done", raft.RPCResponse{Response: &raft.AppendEntriesResponse{Success: true}}, false},
		{"refused", raft.RPCResponse{Response: &raft.AppendEntriesResponse{}}, true},
		{"an error", raft.RPCResponse{Error: io.ErrUnexpectedEOF}, true},
		{"Raft ends", raft.RPCResponse{Error: raft.ErrTransportShutdown}, false},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				r := newFollower(t)
				defer r.close()
				req := &raft.InstallSnapshotRequest{LastLogIndex: 52, LastLogTerm: 4}
				r.m.store.trans.local.resetLogEnd(req, func(any) raft.RPCResponse { return c.resp })
				if err := r.m.fatal.Load(); (err != nil) != c.fatal {
					t.Errorf("resetLogEnd: fatal error = %v, want one: %t", err, c.fatal)
				}
			})
		})
	}
}

// TestNewLeadersLogContinuesFromInstalledSnapshot elects a node whose log a snapshot has replaced. Its first entry must directly
// follow the snapshot, because Raft panics on a gap.
func TestNewLeadersLogContinuesFromInstalledSnapshot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newReceiver(t)
		defer r.close()
		r.conf = raft.Configuration{Servers: []raft.Server{{ID: raft.ServerID(r.m.id), Address: raft.ServerAddress(r.m.id)}}}
		r.follow(disk.Position{Index: 50, Term: 3}, 5)
		if !r.install(6, disk.Position{Index: 52, Term: 4}) {
			t.Fatal("InstallSnapshot was rejected, want success")
		}
		r.c.stand(r.m)
		r.c.within(electedWithin, "the node leads", func() bool { return r.m.store.Status().IsLeader })
		if _, err := r.m.store.ReadHere(t.Context()); err != nil { // waits until the term's barrier is committed
			t.Fatal(err)
		}
		if f, _ := r.m.store.diskLog.FirstIndex(); f != 53 {
			t.Errorf("first index = %d, want 53", f)
		}
	})
}
