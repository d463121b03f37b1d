package fsm

import (
	"path/filepath"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/fsm/peer"
)

// TestLevel6CommandsGiveTheirRecordedResults compares the results with testdata/level-6/log.golden. It starts from the final
// snapshot of level 5.
func TestLevel6CommandsGiveTheirRecordedResults(t *testing.T) {
	r := newRecorder(t, filepath.Join("testdata", "level-6"))
	r.next = 1 << 32 // Start above the command IDs that level 5 has used.
	r.restore("../level-5/end.snapshot.gz")
	r.now = r.f.View().At()
	r.laterSettings(6)
	r.toLevel(6)
	r.laterSettings(6)
	r.clock()
	r.warnings()
	r.names()
	r.keys()
	r.passes()
	r.spellings()
	r.snapshot("end.snapshot.gz")
	r.compare()
}

// clock sets the state's time forward and back.
func (r *recorder) clock() {
	r.no(&SetClock{To: 1})
	r.no(&SetClock{To: StampOf(r.now)})
	begin := r.now
	r.ok(
		&CreateJoinToken{ID: "jclock", Hash: make([]byte, 32), Uses: 1, Expires: StampOf(begin.Add(time.Hour))},
		&IssueToken{ID: "tclock", Name: "clock", Hash: make([]byte, 32), Role: RoleViewer, Expires: StampOf(begin.Add(time.Hour))},
		&PutTask{Task: Task{Name: "clock", Document: "d", Every: time.Minute, Attempts: 2, Timeout: time.Minute, CatchUp: time.Minute}},
		&SetClock{To: StampOf(begin.Add(2 * time.Hour))},
		&SetClock{To: StampOf(r.now)},
	)
}

// warnings acknowledges a warning twice, and sends invalid acknowledgements.
func (r *recorder) warnings() {
	r.ok(&Acknowledge{Warning: "task_failed/load"}, &Acknowledge{Warning: "task_failed/load", Note: "the source was down"})
	r.no(&Acknowledge{}, &Acknowledge{Warning: long}, &Acknowledge{Warning: "w", Note: long}, &Acknowledge{Warning: "\xff"})
}

// names exercises free-form task names.
func (r *recorder) names() {
	task := Task{Document: "d", Every: time.Hour, Attempts: 1, Timeout: time.Minute, CatchUp: time.Minute}
	named := func(name string) *PutTask { return &PutTask{Task: with(task, func(t *Task) { t.Name = name })} }
	r.ok(named("Sales Reload"), named("job_test"), named("Müller"), named("a/b @ 7"), &RequestRun{Task: "Sales Reload"})
	r.no(named(""), named(" a"), named("a\n"), named(`say "a"`), named("-a"), named("."), named("\xff"), named("a\u202eb"), named(long))
}

// keys repeats a command with an Idempotency-Key.
func (r *recorder) keys() {
	it := r.item(&RenameCluster{Name: "keyed"})
	it.Known |= WithKey
	entry, err := EncodeEntry(Entry{Now: StampOf(r.now), Items: []Item{it, it}})
	testkit.OK(r.t, err)
	r.enter(entry)
}

// passes takes seats and usage passes that license tokens pay for.
func (r *recorder) passes() {
	r.ok(license(0, Term{Kind: CountTokens, Count: 1000}), &SetSetting{Key: "license.assign", Value: "named"}, take(101, "kim", ""))
	r.ok(&LeaveSeats{Node: nodeID(1), Sessions: []SessionID{sessionID(101)}},
		&ReleaseSeat{Kind: SeatNamed, User: "kim"}, &SetSetting{Key: "license.assign", Value: "none"})
	r.ok(take(102, "lee", ""), take(103, "lee", ""), &LeaveSeats{Node: nodeID(1), Sessions: []SessionID{sessionID(102)}, Unused: true})
}

// spellings merges seats whose user and document names now normalize to the same name.
func (r *recorder) spellings() {
	counts := []Term{
		{Kind: SeatNamed, Count: 9}, {Kind: SeatDocument, Count: 9}, {Kind: SeatSession, Count: 9}, {Kind: SeatUsage, Count: 9},
	}
	r.ok(license(0, counts...), &SetSetting{Key: "license.assign", Value: "none"}, take(110, "Zoe", "Sales"),
		take(111, "zoe", "sales"), &LeaveSeats{Node: nodeID(1), Sessions: []SessionID{sessionID(110)}})
	r.ok(&SetSetting{Key: "license.assign", Value: "both"}, take(112, "Zoe", ""), take(113, "zoe", ""),
		&AssignSeat{Kind: SeatDocument, User: "zoe", Document: "Sales"}, &AssignSeat{Kind: SeatDocument, User: "zoe", Document: "sales"})
	r.no(&MergeSeats{}, &MergeSeats{Users: make([]Pair, MaxSeatItems+1)}, &MergeSeats{Users: []Pair{{"a", ""}}},
		&MergeSeats{Documents: []Pair{{"", "a"}}}, &MergeSeats{Users: []Pair{{"a", long}}}, &MergeSeats{Users: []Pair{{"a", "\x00"}}})
	r.ok(&MergeSeats{Users: []Pair{{"Zoe", "zoe"}, {"none", "nobody"}}, Documents: []Pair{{"Sales", "sales"}}}, &ApplyLicense{})
}

// toLevel upgrades all nodes and raises the cluster's feature level.
func (r *recorder) toLevel(level uint32) {
	r.no(&RaiseFeatureLevel{To: level})
	by := r.actor
	for _, n := range r.f.View().Nodes() {
		if n.Class == peer.ClassServer {
			r.actor = Actor{Kind: ActorNode, ID: string(n.ID), Via: n.ID}
			r.ok(&ReportNode{
				ID: n.ID, Addr: n.Addr, Door: n.Door, Version: "v2", FeatureLevel: level,
				Boot: n.Boot + 1, Nonce: []byte("2"), Engines: n.Engines, PublicName: n.PublicName,
			})
		}
	}
	r.actor = Actor{}
	r.ok(&RaiseFeatureLevel{To: level})
	r.actor = by
}

// laterSettings tries each setting that a level added or changed. Until the cluster reaches that level, the results
// must be those of the level before.
func (r *recorder) laterSettings(level uint32) {
	for _, s := range laterSpecs[level] {
		r.no(&SetSetting{Key: s.Key, Value: "\x01"})
		if s.Type != TypeSecret {
			r.try(&SetSetting{Key: s.Key, Value: s.Default})
			r.try(&UnsetSetting{Key: s.Key})
		}
	}
}
