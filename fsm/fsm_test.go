package fsm

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/fsm/peer"
)

// replica is an FSM with a clock and a counter for command IDs.
type replica struct {
	t    *testing.T
	f    *FSM
	now  time.Time
	next uint64
}

func newReplica(t *testing.T) *replica {
	return &replica{t: t, f: New(Options{}), now: time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)}
}

func (r *replica) item(c Command) Item {
	r.t.Helper()
	b, err := Encode(c)
	testkit.OK(r.t, err)
	r.next++
	it := Item{Known: r.f.View().Revision(), Actor: Actor{Kind: ActorToken, ID: "admin"}, Command: b}
	binary.BigEndian.PutUint64(it.ID[:], r.next)
	return it
}

func (r *replica) apply(items ...Item) []Result {
	r.t.Helper()
	b, err := EncodeEntry(Entry{Now: StampOf(r.now), Items: items})
	testkit.OK(r.t, err)
	out, err := r.f.Apply(b)
	testkit.OK(r.t, err)
	return out
}

// do applies one command in an entry of its own.
func (r *replica) do(c Command) Result {
	r.t.Helper()
	return r.apply(r.item(c))[0]
}

func (r *replica) must(c Command) Result {
	r.t.Helper()
	res := r.do(c)
	if err := res.Err(); err != nil {
		r.t.Fatalf("applying %s = %v, want success", c.kind(), err)
	}
	return res
}

func (r *replica) refused(code Code, c Command) {
	r.t.Helper()
	if res := r.do(c); res.Code != code {
		r.t.Fatalf("applying %s: code %q (%s), want %q", c.kind(), res.Code, res.Message, code)
	}
}

func nodeID(i int) peer.ID { return peer.ID(fmt.Sprintf("aaaaaaaaaaaaaaa%c", 'a'+i)) }

func node(i int) Node {
	return Node{
		ID: nodeID(i), Name: fmt.Sprintf("n%d", i), Class: peer.ClassServer, Weight: 100, FeatureLevel: 1,
		Addr: fmt.Sprintf("10.0.0.%d:14747", i), KeyHash: bytes.Repeat([]byte{byte(i)}, 32), Engines: []string{"builtin"},
	}
}

func (r *replica) init() *replica {
	r.t.Helper()
	r.must(&InitCluster{
		UUID: "u", Name: "c", Root: []byte("ca"), Node: node(1),
		JoinToken: JoinToken{ID: "join", Uses: 2, Hash: make([]byte, 32), Expires: StampOf(r.now.Add(time.Hour))},
		Token:     Token{ID: "admin", Name: "admin", Role: RoleAdmin, Hash: make([]byte, 32)},
		DataKey:   DataKey{ID: 1, Wraps: []Wrap{{Node: nodeID(1), Sealed: []byte("w1")}}},
		Secrets:   []Secret{{Name: "ca-key", KeyID: 1, Sealed: []byte("s")}},
	})
	return r
}

func TestOnlyFirstCompareAndSetInAnEntryWins(t *testing.T) {
	r := newReplica(t).init()
	first := r.must(&SetSetting{Key: "door.show_node", Value: "true"})
	row := r.f.View().SettingRow("door.show_node")
	if row.Modified != first.Revision {
		t.Fatalf("modified %d, want the command's revision %d", row.Modified, first.Revision)
	}
	// Both commands were prepared from the same read; only the first may win.
	at := Match(row.Modified)
	res := r.apply(
		r.item(&SetSetting{Key: "door.show_node", Value: "false", If: at}),
		r.item(&SetSetting{Key: "door.show_node", Value: "true", If: at}),
	)
	if res[0].Code != "" || res[1].Code != CodeConflict {
		t.Fatalf("results %+v, want the second refused as a conflict", res)
	}
	if res[1].Revision != res[0].Revision+1 {
		t.Fatalf("the commands got the revisions %d and %d, want consecutive ones", res[0].Revision, res[1].Revision)
	}
	r.refused(CodeConflict, &SetSetting{Key: "door.show_node", Value: "true", If: Absent})
	r.must(&UnsetSetting{Key: "door.show_node"})
	r.must(&SetSetting{Key: "door.show_node", Value: "true", If: Absent})
}

func TestRepeatedCommandReturnsItsFirstResult(t *testing.T) {
	r := newReplica(t).init()
	it := r.item(&SetSetting{Key: "session.scope", Value: "document"})
	first := r.apply(it)[0]
	r.must(&SetSetting{Key: "session.scope", Value: "browser"})
	again := r.apply(it)[0]
	if !again.Repeated || again.Revision != first.Revision {
		t.Fatalf("repeat: %+v, want the first result %+v", again, first)
	}
	if got := SessionScope.In(r.f.View()); got != "browser" {
		t.Fatalf("session.scope after a repeated command = %q, want browser", got)
	}
	twice := r.item(&SetSetting{Key: "session.scope", Value: "wrong"})
	bad := r.apply(twice, twice)
	if bad[0].Code != CodeInvalid || bad[1].Code != CodeInvalid || !bad[1].Repeated || bad[1].Message != bad[0].Message {
		t.Fatalf("results of a rejected command sent twice = %+v, want the same rejection, repeated", bad)
	}
}

func TestCommandTooOldToDeduplicateIsRejectedAsExpired(t *testing.T) {
	testtier.Cluster(t, "takes more than a second")
	r := newReplica(t).init()
	old := r.item(&SetSetting{Key: "session.scope", Value: "document"})
	fresh := r.item(&SetSetting{Key: "session.scope", Value: "browser"})
	r.apply(old)
	cmd, err := Encode(&RenameCluster{Name: "c"})
	testkit.OK(t, err)
	for left := MemorySize; left > 0; {
		var items []Item
		for range min(left, MaxEntryItems) {
			r.next++
			it := Item{Known: r.f.View().Revision(), Command: cmd}
			binary.BigEndian.PutUint64(it.ID[:], r.next)
			items = append(items, it)
		}
		r.apply(items...)
		left -= len(items)
	}
	before := r.f.View().Revision()
	for _, it := range []Item{old, fresh} {
		if res := r.apply(it)[0]; res.Code != CodeExpired {
			t.Fatalf("result of a forgotten command = %+v, want CodeExpired", res)
		}
	}
	if now := r.f.View().Revision(); now != before {
		t.Fatalf("revision after an expired command = %d, want %d", now, before)
	}
	if n := len(r.f.mem.index); n != MemorySize {
		t.Fatalf("%d results remembered, want %d", n, MemorySize)
	}
	checkSameState(t, r.f, restored(t, r.f))
}

func restored(t *testing.T, f *FSM) *FSM {
	t.Helper()
	s, err := f.Snapshot()
	testkit.OK(t, err)
	var b bytes.Buffer
	_, err = s.WriteTo(&b)
	testkit.OK(t, err)
	g := New(Options{})
	testkit.OK(t, g.Restore(&b))
	return g
}

func checkSameState(t *testing.T, a, b *FSM) {
	t.Helper()
	if x, y := a.View().Hash(), b.View().Hash(); x != y {
		t.Fatalf("the states have the hashes %s and %s, want them equal", x, y)
	}
	if len(a.mem.index) != len(b.mem.index) {
		t.Fatalf("the states remember %d and %d results, want the same number", len(a.mem.index), len(b.mem.index))
	}
	for id, rev := range a.mem.index {
		if b.mem.index[id] != rev {
			t.Fatalf("the states remember command %x at the revisions %d and %d, want the same", id, rev, b.mem.index[id])
		}
	}
	if d := cmp.Diff(a.mem.refused, b.mem.refused); d != "" {
		t.Fatalf("the remembered rejections differ:\n%s", d)
	}
}

func TestSnapshotRestoresEverything(t *testing.T) {
	r := newReplica(t).init()
	r.must(&SetSetting{Key: "session.scope", Value: "document"})
	r.refused(CodeInvalid, &SetSetting{Key: "session.scope", Value: "nonsense"})
	r.must(&PutTask{Task: Task{Name: "t", Document: "sales", Every: time.Second, Attempts: 1, Timeout: time.Minute, CatchUp: time.Minute}})
	r.must(&RequestRun{Task: "t"})
	g := restored(t, r.f)
	checkSameState(t, r.f, g)
	if v := g.View(); v.Revision() != r.f.View().Revision() || v.Cluster().Name != "c" || len(v.OpenOccurrences()) != 1 {
		t.Fatal("the restored state has another revision, name or number of open runs, want the original's")
	}
	repeat := *r
	repeat.f, repeat.next = g, r.next-1
	again := repeat.item(&RequestRun{Task: "t"})
	if res := repeat.apply(again)[0]; !res.Repeated {
		t.Fatalf("result of the last command after a restore = %+v, want it recognized as repeated", res)
	}
}

func TestDamagedSnapshotChangesNothing(t *testing.T) {
	testtier.Cluster(t, "takes more than a second")
	r := newReplica(t).init()
	s, _ := r.f.Snapshot()
	var b bytes.Buffer
	_, err := s.WriteTo(&b)
	testkit.OK(t, err)
	before := r.f.View().Hash()
	good := b.Bytes()
	for i := range good {
		bad := bytes.Clone(good)
		bad[i] ^= 0x41
		if err := r.f.Restore(bytes.NewReader(bad)); err == nil {
			t.Fatalf("Restore succeeded with byte %d of %d flipped, want an error", i, len(good))
		}
		if err := r.f.Restore(bytes.NewReader(good[:i])); err == nil {
			t.Fatalf("Restore succeeded with %d of %d bytes, want an error", i, len(good))
		}
	}
	if r.f.View().Hash() != before {
		t.Fatal("a damaged snapshot changed the state")
	}
}

func TestStateCacheHoldsSettingsNodesAndSecretsButNoJoinTokens(t *testing.T) {
	r := newReplica(t).init()
	r.must(&SetSetting{Key: "session.scope", Value: "document"})
	var b bytes.Buffer
	testkit.OK(t, r.f.View().WriteCache(&b))
	v, err := ReadCache(&b)
	testkit.OK(t, err)
	if !v.Cached() || v.Revision() != r.f.View().Revision() || SessionScope.In(v) != "document" ||
		v.Node(nodeID(1)) == nil || v.Secret("ca-key") == nil || v.Cluster() == nil {
		t.Fatal("ReadCache lacks the revision, settings, nodes, secrets or cluster, want all of them")
	}
	if len(v.JoinTokens()) != 0 {
		t.Fatal("the cache holds join tokens, want none")
	}
}

func TestUnknownCommandKindHaltsTheStateMachine(t *testing.T) {
	var told error
	f := New(Options{OnHalt: func(err error) { told = err }})
	b, _ := EncodeEntry(Entry{Now: 1, Items: []Item{{Command: []byte{codecVersion, 0xff, 0xff, 0x90}}}})
	if _, err := f.Apply(b); err == nil || !strings.Contains(err.Error(), "upgrade") {
		t.Fatalf("Apply of an unknown kind = %v, want an error that says to upgrade", err)
	}
	r := &replica{t: t, f: f, now: time.Now()}
	good, _ := EncodeEntry(Entry{Now: 1, Items: []Item{r.item(&RenameCluster{Name: "x"})}})
	if _, err := f.Apply(good); err == nil {
		t.Fatal("Apply succeeded after a halt, want an error")
	}
	if _, err := f.Snapshot(); err == nil || told == nil {
		t.Fatalf("Snapshot after a halt = %v and OnHalt received %v, want errors in both", err, told)
	}
}

func TestStateClockNeverGoesBackward(t *testing.T) {
	r := newReplica(t).init()
	r.must(&SetSetting{Key: "session.scope", Value: "document"})
	at := r.f.View().At()
	r.now = r.now.Add(-time.Hour)
	r.must(&SetSetting{Key: "session.scope", Value: "browser"})
	if got := r.f.View().At(); !got.Equal(at) {
		t.Fatalf("the state's time went from %s to %s, want it unchanged", at, got)
	}
}

func TestAuditOmitsAgentCommandsAndEvictsOldestRows(t *testing.T) {
	var out []Evicted
	var f *FSM
	f = New(Options{OnEvict: func(e []Evicted) {
		if out = append(out, e...); f.View().Revision() >= e[0].Revision {
			t.Error("a view was published before OnEvict received its evicted rows, want OnEvict first")
		}
	}})
	r := &replica{t: t, f: f, now: time.Now()}
	r.init()
	quiet := r.item(&RenameCluster{Name: "quiet"})
	quiet.Actor = Actor{Kind: ActorNode, ID: "n"}
	r.apply(quiet)
	n := 0
	for a := range f.View().Audit(0) {
		n++
		if a.Detail == "name quiet" {
			t.Fatal("an agent's own command left an audit row, want none")
		}
	}
	if n != 1 {
		t.Fatalf("%d audit rows, want 1", n)
	}
	for f.log.size() < MaxAudit { // fill the journal with copies of one row
		f.log = f.log.add(f.log.rows[0])
	}
	r.must(&RenameCluster{Name: "loud"})
	if len(out) != 1 || out[0].Audit == nil || out[0].Audit.Action != "cluster.init" || f.log.size() != MaxAudit {
		t.Fatalf("evicted %+v of %d, want the oldest audit row", out, f.log.size())
	}
}

func TestExtremeTimesDoNotOverflowStamps(t *testing.T) {
	far := time.Date(9999, 12, 31, 23, 59, 59, 0, time.UTC)
	if s := StampOf(far); s < StampOf(time.Now()) {
		t.Fatalf("StampOf(year 9999) = %d, want a time after now", s)
	}
	if s := StampOf(time.Date(1, 2, 3, 0, 0, 0, 0, time.UTC)); s > 0 {
		t.Fatalf("StampOf(year 1) = %d, want a time before 1970", s)
	}
}

// TestReplicasReachTheSameHash applies the same entries to several replicas at different wall-clock times, and compares them after each
// entry. Some commands have several errors, because the choice of which error to report is part of the state.
func TestReplicasReachTheSameHash(t *testing.T) {
	lead := newReplica(t)
	others := make([]*FSM, 16)
	for i := range others {
		others[i] = New(Options{})
	}
	apply := func(items ...Item) {
		t.Helper()
		b, err := EncodeEntry(Entry{Now: StampOf(lead.now), Items: items})
		testkit.OK(t, err)
		for _, f := range append([]*FSM{lead.f}, others...) {
			_, err := f.Apply(b)
			testkit.OK(t, err)
		}
		for i, f := range others {
			if a, b := lead.f.View().Hash(), f.View().Hash(); a != b {
				t.Fatalf("revision %d: replica %d has the hash %.8s, want %.8s", lead.f.View().Revision(), i, b, a)
			}
		}
	}
	first := newReplica(t).init() // used only to encode the command
	apply(first.item(&InitCluster{
		UUID: "u", Name: "c", Root: []byte("ca"), Node: node(1),
		JoinToken: JoinToken{ID: "join", Uses: 9, Hash: make([]byte, 32), Expires: StampOf(lead.now.Add(time.Hour))},
		Token:     Token{ID: "admin", Name: "admin", Role: RoleAdmin, Hash: make([]byte, 32)},
		DataKey:   DataKey{ID: 1, Wraps: []Wrap{{Node: nodeID(1), Sealed: []byte("w")}}},
	}))
	for i := range 4 {
		apply(lead.item(&AdmitNode{TokenID: "join", Node: node(i + 2), Wraps: []KeyWrap{{KeyID: 1, Wrap: Wrap{Node: nodeID(i + 2)}}}}))
	}
	wrong := []Pair{{"session.scope", "a"}, {"door.show_node", "b"}, {"log.level", "c"}, {"no.such", "d"}, {"raft.snapshot_rate", "e"}}
	good := []Pair{{"session.scope", "document"}, {"door.show_node", "true"}, {"log.level", "debug"}}
	for range 4 {
		apply(lead.item(&ImportSettings{Pairs: wrong}), lead.item(&ImportSettings{Pairs: good, Reset: true}))
		apply(lead.item(&ImportSettings{Pairs: good[:1], Reset: true}))
	}
	tags := []string{"x", "y", "x", "w"}
	apply(lead.item(&UpdateNode{ID: nodeID(2), Tags: &tags}), lead.item(&RemoveNode{ID: nodeID(3)}), lead.item(&RemoveNode{ID: nodeID(3)}))
	task := Task{Name: "t", Document: "sales", Every: time.Second, Attempts: 2, Timeout: time.Minute, CatchUp: time.Minute}
	apply(lead.item(&PutTask{Task: task}), lead.item(&SetSetting{Key: "scheduler.history", Value: "3"}))
	for range 6 {
		lead.now = lead.now.Add(10 * time.Second)
		due := OccurrenceID{Task: "t", Due: StampOf(lead.now.Add(-time.Second))}
		claim := lead.item(&ClaimOccurrence{OccurrenceID: due, Attempt: 1, Node: nodeID(1), Engine: "builtin"})
		apply(claim, lead.item(&SkipOccurrence{OccurrenceID: due, State: OccurrenceMissed}))
		fence := lead.f.View().Occurrence(due).Fence
		apply(claim, lead.item(&StartOccurrence{OccurrenceID: due, Fence: fence, Node: nodeID(1)}))
		apply(lead.item(&FinishOccurrence{OccurrenceID: due, Fence: fence, Node: nodeID(1), Succeeded: true}))
	}
	if n := len(lead.f.View().Occurrences("t")); n != 3 {
		t.Errorf("%d runs are kept, want 3, so that the test covers eviction", n)
	}
}

func TestReplicasTakeHourlyViewAtTheSameRevision(t *testing.T) {
	a, b := newInitializedReplica(t), newInitializedReplica(t)
	var taken []uint64
	for i := range 50 {
		for _, r := range []*replica{a, b} {
			r.now = r.now.Add(7 * time.Minute)
			r.do(&RenameCluster{Name: "x"})
		}
		v, ok := a.f.TakeHourly()
		w, too := b.f.TakeHourly()
		if ok != too || ok && (v.Revision() != w.Revision() || v.WholeSum() != w.WholeSum()) {
			t.Fatalf("TakeHourly after %d commands = %v at revision %d and %v at %d, want the same on both replicas",
				i+1, ok, v.Revision(), too, w.Revision())
		}
		if ok {
			taken = append(taken, v.Revision())
		}
	}
	if len(taken) < 5 || len(taken) > 7 { // The 50 commands span 350 minutes, or about six hours.
		t.Errorf("hourly views were taken at the revisions %v, want 5 to 7 of them", taken)
	}
}

func TestChainSumIsKnownOnlyForRecentRevisions(t *testing.T) {
	r := newInitializedReplica(t)
	first := r.f.View()
	r.do(&RenameCluster{Name: "y"})
	if got := r.f.ChainSum(1); got == 0 || got != first.ChainSum() || got == r.f.ChainSum(2) || r.f.ChainSum(3) != 0 {
		t.Errorf("ChainSum(1, 2, 3) = %x, %x, %x, want two different sums and 0", r.f.ChainSum(1), r.f.ChainSum(2), r.f.ChainSum(3))
	}
	for range len(r.f.sums) {
		r.do(&RenameCluster{Name: "x"})
	}
	if got := r.f.ChainSum(1); got != 0 {
		t.Errorf("ChainSum of an old revision = %x, want 0", got)
	}
}

func TestIdempotencyKeysAreRememberedLongerThanOtherCommands(t *testing.T) {
	testtier.Cluster(t, "takes more than a second")
	r := newReplica(t).init()
	r.upgrade(6)
	keyed := func(c Command) Item {
		it := r.item(c)
		it.Known |= WithKey
		return it
	}
	done, refused := keyed(&RenameCluster{Name: "first"}), keyed(&RemoveTask{Name: "none"})
	first := r.apply(done, refused)
	r.must(&RenameCluster{Name: "second"})
	for n := 0; n <= MemorySize; n += MaxEntryItems {
		var items []Item
		for range MaxEntryItems {
			it := r.item(&RemoveTask{Name: "none"})
			it.Actor = Actor{}
			items = append(items, it)
		}
		r.apply(items...)
	}
	// The API server sets WithKey for a request that has an idempotency key.
	done.Known, refused.Known = r.f.View().Revision()|WithKey, r.f.View().Revision()|WithKey
	for i, again := range r.apply(done, refused) {
		want := first[i]
		if !again.Repeated || again.Revision != want.Revision || again.Code != want.Code || again.Message != want.Message {
			t.Errorf("result of the retry = %+v, want a repeat of %+v", again, want)
		}
	}
	if name := r.f.View().Cluster().Name; name != "second" {
		t.Errorf("the cluster's name after the retry = %s, want second", name)
	}
}

func TestLastChangeTracksEachGroupOfTables(t *testing.T) {
	r := newReplica(t).init()
	r.must(&PutTask{Task: Task{Name: "t", Document: "d", Every: 1 << 40, Attempts: 1, Timeout: 1 << 36, CatchUp: 1 << 36}})
	before := r.f.View()
	set := r.must(&SetSetting{Key: "door.show_node", Value: "true"}).Revision
	v := r.f.View()
	if got := v.LastChange(InSettings); got != set {
		t.Errorf("LastChange(settings) = %d, want %d", got, set)
	}
	if got := v.LastChange(InTokens | InTasks); got != before.LastChange(InTokens|InTasks) || got == set {
		t.Errorf("LastChange(tokens, tasks) = %d, want it unchanged by a setting", got)
	}
	if got := v.LastChange(InTasks | InSettings | InAudit); got != set {
		t.Errorf("LastChange(tasks, settings, audit) = %d, want %d", got, set)
	}
	if before.LastChange(InSettings) >= set {
		t.Error("LastChange of an older view sees the later command, want the view unchanged")
	}
	unset := r.must(&UnsetSetting{Key: "door.show_node"}).Revision
	if got := r.f.View().LastChange(InSettings); got != unset {
		t.Errorf("LastChange(settings) after UnsetSetting = %d, want %d", got, unset)
	}
	run := r.must(&RequestRun{Task: "t"}).Revision
	if v := r.f.View(); v.LastChange(InOccurrences) != run || v.LastChange(InTasks) == run {
		t.Errorf("after a run at %d, LastChange is %d for runs and %d for tasks, want only runs changed",
			run, v.LastChange(InOccurrences), v.LastChange(InTasks))
	}
	r.refused(CodeNotFound, &SetSetting{Key: "door.show_node", Value: "true", If: 1 << 40})
	if v := r.f.View(); v.LastChange(InSettings) != unset ||
		v.LastChange(Everything) != v.Revision() || v.LastChange(InAudit) != v.Revision() {
		t.Errorf("after a rejection at %d, LastChange is %d for settings and %d for everything, want only the audit log changed",
			v.Revision(), v.LastChange(InSettings), v.LastChange(Everything))
	}
	// A snapshot does not record when each table last changed, so after a restore every table counts as changed.
	s, err := r.f.Snapshot()
	testkit.OK(t, err)
	var buf bytes.Buffer
	_, err = s.WriteTo(&buf)
	testkit.OK(t, err)
	g := New(Options{})
	testkit.OK(t, g.Restore(&buf))
	if v := g.View(); v.LastChange(InTasks) != v.Revision() {
		t.Errorf("LastChange(tasks) after Restore = %d, want %d", v.LastChange(InTasks), v.Revision())
	}
}
