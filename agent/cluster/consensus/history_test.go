package consensus

import (
	"testing"

	"github.com/hashicorp/raft"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/cluster/consensus/disk"
)

func TestOnlyRequestsThatLackCommittedEntryAreContradictions(t *testing.T) {
	entry := func(index, term uint64, data string) *raft.Log {
		return &raft.Log{Index: index, Term: term, Data: []byte(data)}
	}
	after := func(index, term uint64, entries ...*raft.Log) any {
		return &raft.AppendEntriesRequest{PrevLogEntry: index, PrevLogTerm: term, Entries: entries}
	}
	mem := raft.NewInmemStore()
	testkit.OK(t, mem.StoreLogs([]*raft.Log{entry(2, 1, "a"), entry(3, 2, "b"), entry(4, 3, "c"), entry(5, 3, "not committed")}))
	s := &history{local: &replica{stores: disk.New(mem, mem, raft.NewInmemSnapshotStore())}}
	s.local.stores.NoteCommitted(disk.Position{Index: 4, Term: 3})
	for _, tt := range []struct {
		name    string
		request any
		want    uint64
	}{
		{"a heartbeat", after(0, 0), 0},
		{"entries that we have", after(2, 1, entry(3, 2, "b"), entry(4, 3, "c")), 0},
		{"an entry that we have compacted", after(1, 1), 0},
		{"another entry after the committed ones", after(4, 3, entry(5, 4, "d")), 0},
		{"a later snapshot", &raft.InstallSnapshotRequest{LastLogIndex: 9, LastLogTerm: 4}, 0},
		{"another term at the committed index", after(3, 2, entry(4, 4, "x")), 4},
		{"another term before it", after(3, 1), 3},
		{"a later term before it", after(1, 4), 1},
		{"an earlier term after it", after(9, 2), 9},
		{"another entry in the same term", after(3, 2, entry(4, 3, "x")), 4},
		{"a snapshot of another history", &raft.InstallSnapshotRequest{LastLogIndex: 4, LastLogTerm: 5}, 4},
	} {
		if _, got := s.contradiction(tt.request); got != tt.want {
			t.Errorf("%s: the contradiction is at index %d, want %d", tt.name, got, tt.want)
		}
	}
}
