package scheduler

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// programState is a real state with three nodes that offer the program p and have a writable library. It has its own clock.
type programState struct {
	tb    testing.TB
	fsm   *fsm.FSM
	now   time.Time
	ids   uint64
	peers []peer.Peer
}

func newProgramState(tb testing.TB) *programState { return newProgramStateAt(tb, fsm.FeatureLevel) }

func newProgramStateAt(tb testing.TB, level uint32) *programState {
	s := &programState{tb: tb, fsm: fsm.New(fsm.Options{}), now: epoch}
	row := func(i int) fsm.Node {
		return fsm.Node{
			ID: nodeName(i), Name: fmt.Sprintf("n%d", i), Class: peer.ClassServer, Weight: 100, FeatureLevel: level,
			Addr: fmt.Sprintf("10.0.0.%d:14747", i), Engines: []string{"builtin"},
		}
	}
	token := fsm.JoinToken{ID: "join", Uses: 9, Hash: make([]byte, 32), Expires: at(3600)}
	s.must(&fsm.InitCluster{UUID: "u", Name: "c", Node: row(0), JoinToken: token})
	s.must(&fsm.AdmitNode{TokenID: "join", Node: row(1)})
	s.must(&fsm.AdmitNode{TokenID: "join", Node: row(2)})
	s.must(&fsm.PutLibrary{Name: "orders", Mode: fsm.ModeFolder, Copies: 2, Least: 1})

	library := s.fsm.View().Library("orders").ID()
	for i := range 3 {
		s.must(&fsm.OfferWork{ID: nodeName(i), Slots: 2, Programs: []string{"p"}})
		s.must(&fsm.ReportCarrier{Node: nodeName(i), Library: library, Disk: bytes.Repeat([]byte{byte(i + 1)}, 16), Folder: "/orders"})
		s.peers = append(s.peers, peer.Peer{ID: nodeName(i), Status: peer.StatusAlive})
	}
	return s
}

func (s *programState) must(c fsm.Command) {
	s.tb.Helper()
	body, err := fsm.Encode(c)
	testkit.OK(s.tb, err)

	s.ids++
	s.now = s.now.Add(time.Microsecond)
	item := fsm.Item{Known: s.fsm.View().Revision(), Command: body}
	binary.BigEndian.PutUint64(item.ID[:], s.ids)
	entry, err := fsm.EncodeEntry(fsm.Entry{Now: fsm.StampOf(s.now), Items: []fsm.Item{item}})
	testkit.OK(s.tb, err)

	results, err := s.fsm.Apply(entry)
	testkit.OK(s.tb, err)
	testkit.OK(s.tb, results[0].Err())
}

func hourlyProgram(name string) fsm.Task {
	return fsm.Task{
		Name: name, Action: fsm.ActionExec, Program: "p", Every: time.Hour, Start: at(0), Attempts: 3, Timeout: time.Hour, CatchUp: time.Hour,
	}
}

// program adds an hourly task.
func (s *programState) program(name, writes string) {
	s.must(&fsm.PutWritingTask{Task: hourlyProgram(name), Writes: []string{writes}})
}

// begin starts a manual run on a node.
func (s *programState) begin(task string, node int) *fsm.Occurrence {
	s.must(&fsm.RequestRun{Task: task})
	id := s.fsm.View().LastOccurrence(task).ID()
	s.must(&fsm.ClaimOccurrence{OccurrenceID: id, Attempt: 1, Node: nodeName(node)})
	s.must(&fsm.StartOccurrence{OccurrenceID: id, Fence: s.fsm.View().Occurrence(id).Fence, Node: nodeName(node)})
	return s.fsm.View().Occurrence(id)
}

// ran records a manual run that has succeeded on a node.
func (s *programState) ran(task string, node int) {
	o := s.begin(task, node)
	s.must(&fsm.FinishOccurrence{OccurrenceID: o.ID(), Fence: o.Fence, Node: o.Node, Succeeded: true})
}

// BenchmarkRound measures a leader's round from a real state with the maximum number of program tasks. Unless the round is idle, all are due.
func BenchmarkRound(b *testing.B) {
	allow := func(*fsm.Task, *fsm.Node, peer.Load, string) string { return "" }
	for _, writes := range []string{fsm.WritesNothing, fsm.WritesDirect} {
		s := newProgramState(b)
		for i := range fsm.MaxTasks {
			s.program(fmt.Sprintf("t%05d", i), writes)
			s.ran(fmt.Sprintf("t%05d", i), 0)
		}

		for _, c := range []struct {
			name      string
			now, busy int
			rule      BlockingRule
		}{{"idle", 5, 0, nil}, {"busy", 3601, 2, nil}, {"room", 3601, 0, nil}, {"rules", 3601, 0, allow}} {
			b.Run(writes+"/"+c.name, func(b *testing.B) {
				cfg := Config{Now: at(c.now).Time, Peers: func() []peer.Peer { return slices.Clone(s.peers) }}
				cfg.Rules = func() BlockingRule { return c.rule }
				l := newLeader(&Scheduler{cfg: cfg}, 1)
				round := func() {
					in := l.input(s.fsm.View())
					in.Parallel = 2
					for _, p := range s.peers {
						in.Claiming[fsm.Place{Node: p.ID}] = c.busy
					}

					d := plan(in)
					l.waited = d.Waited
					if hasRoom := c.now > 5 && c.busy == 0; hasRoom != (len(d.Batches) > 0) {
						b.Fatalf("plan returned %d batches, want some only if a slot is free", len(d.Batches))
					}
				}

				round() // It fills the leader's caches.
				b.ReportAllocs()
				for b.Loop() {
					round()
				}
			})
		}
	}
}
