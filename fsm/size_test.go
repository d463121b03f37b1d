package fsm

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"runtime"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
)

// The tables that can grow large hold ended occurrences (scheduler.history for each of MaxTasks tasks), audit rows (MaxAudit) and
// tokens (MaxTokens).

// rowsFor generates the given number of rows. Audit rows and tokens are a tenth each, up to their limits. The rest are ended
// occurrences, spread over tasks.
func rowsFor(rows int, put func(table string, row any)) {
	now := StampOf(time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC))
	tokens, audit := min(MaxTokens, rows/10), min(MaxAudit, rows/10)
	for i := range tokens {
		sum := sha256.Sum256(bigEndian(uint64(i)))
		put(tableTokens, &Token{
			Meta: Meta{1, 1}, ID: fmt.Sprintf("%016x", i), Name: fmt.Sprintf("token-%d", i),
			Hash: sum[:], Role: RoleViewer, By: "local:root", Born: now,
		})
	}
	for i := range audit {
		put(tableAudit, &Audit{
			Revision: uint64(i + 1), At: now, Actor: "token:abcdefgh", Via: nodeID(1),
			Action: "setting.set", Target: "door.show_node", Detail: "true",
		})
	}
	perTask := max(100, (rows-tokens-audit)/MaxTasks+1)
	for i := range rows - tokens - audit {
		at, task := uint64(i+1), fmt.Sprintf("task-%05d", i/perTask)
		if i%perTask == 0 { // a task's own row, instead of an occurrence
			put(tableTasks, &Task{
				Meta: Meta{1, 2}, Name: task, Document: task, Every: time.Minute, Start: now,
				Attempts: 3, Timeout: time.Hour, CatchUp: time.Hour, By: "local:root",
			})
			continue
		}
		due := now.Add(time.Duration(i%perTask) * time.Minute)
		put(tableOccurrences, &Occurrence{
			Meta: Meta{at, at}, Task: task, Due: due, State: OccurrenceSucceeded, Attempt: 1, Fence: at, Node: nodeID(1), Engine: "builtin",
			Created: due, Claimed: due, Started: due, Renewed: due, Ended: due.Add(time.Second),
			Rows: 1234, Took: time.Second, Output: "1234 rows read",
		})
	}
}

func (f *FSM) fill(t testing.TB, rows int) {
	t.Helper()
	byName := map[string]*table{}
	for _, t := range tables() {
		byName[t.name] = &t
	}
	txn := f.db.Txn(true)
	rowsFor(rows, func(table string, row any) {
		testkit.OK(t, f.insert(txn, byName[table], row))
	})
	txn.Commit()
}

// filled returns a state with the given number of rows and a full result memory.
func filled(t testing.TB, rows int) *FSM {
	t.Helper()
	f := New(Options{})
	f.rev, f.now = uint64(max(rows, MemorySize)), StampOf(time.Date(2026, 1, 2, 0, 0, 0, 0, time.UTC))
	f.fill(t, rows)
	for i := range MemorySize {
		var id CommandID
		copy(id[:], fmt.Sprintf("%016d", i))
		f.mem.ids = append(f.mem.ids, id)
	}
	f.mem.reindex(f.rev)
	f.publish()
	return f
}

// snapshotOf returns the snapshot of f as bytes.
func snapshotOf(t testing.TB, f *FSM) []byte {
	t.Helper()
	s, err := f.Snapshot()
	testkit.OK(t, err)
	var buf bytes.Buffer
	_, err = s.WriteTo(&buf)
	testkit.OK(t, err)
	return buf.Bytes()
}

// BenchmarkGoalRestore checks that restoring 100,000 rows takes at most a second, or on a slow machine at most ten times
// as long as the unavoidable work: inserting the rows into tables and hashing the bytes.
func BenchmarkGoalRestore(b *testing.B) {
	const rows = 100_000
	snapshot := snapshotOf(b, filled(b, rows))
	began := time.Now()
	New(Options{}).fill(b, rows)
	sha256.Sum256(snapshot)
	least := time.Since(began)
	runtime.GC()
	for b.Loop() {
		testkit.OK(b, New(Options{}).Restore(bytes.NewReader(snapshot)))
	}
	took := b.Elapsed() / time.Duration(b.N)
	b.ReportMetric(float64(took)/float64(least), "x-minimum")
	if took > time.Second && took > 10*least {
		b.Errorf("restoring %d rows took %v, more than ten times the minimum of %v", rows, took, least)
	}
}

func TestLargeSnapshotRestoresTheSameState(t *testing.T) {
	f, g := filled(t, testtier.Size(5_000, 100_000)), New(Options{})
	testkit.OK(t, g.Restore(bytes.NewReader(snapshotOf(t, f))))
	if g.View().Hash() != f.View().Hash() || g.log.size() != f.log.size() || len(g.mem.index) != MemorySize {
		t.Errorf("the restored state differs: %d audit rows and %d commands, want %d and %d",
			g.log.size(), len(g.mem.index), f.log.size(), MemorySize)
	}
}

func TestRestoredRowsDoNotAliasTheReadBuffer(t *testing.T) {
	f, g := filled(t, 1000), New(Options{})
	testkit.OK(t, g.Restore(bytes.NewBuffer(snapshotOf(t, f))))
	if diff := cmp.Diff(f.View().Tokens(), g.View().Tokens()); diff != "" {
		t.Errorf("restored tokens (-want +got):\n%s", diff)
	}
}

// gatedWriter is a writer that blocks until its open channel is closed.
type gatedWriter struct {
	io.Writer
	reached chan struct{} // closed at the first write
	open    chan struct{}
}

func (d *gatedWriter) Write(b []byte) (int, error) {
	select {
	case <-d.reached:
	default:
		close(d.reached)
	}
	<-d.open
	return d.Writer.Write(b)
}

// TestSnapshotIgnoresConcurrentWrites pauses a snapshot halfway and applies more commands. The snapshot must contain the state from when
// it started.
func TestSnapshotIgnoresConcurrentWrites(t *testing.T) {
	r := newReplica(t)
	r.f = filled(t, testtier.Size(2_000, 20_000))
	r.next = 1 << 40
	before := r.f.View()
	s, err := r.f.Snapshot()
	testkit.OK(t, err)
	var buf bytes.Buffer
	d := &gatedWriter{Writer: &buf, reached: make(chan struct{}), open: make(chan struct{})}
	done := make(chan error, 1)
	go func() {
		_, err := s.WriteTo(d)
		done <- err
	}()
	<-d.reached
	for i := range 300 {
		r.must(&SetSetting{Key: "scheduler.history", Value: strconv.Itoa(i%100 + 1)})
	}
	task := r.f.View().Tasks()[0].Name
	r.must(&RemoveTask{Name: task})
	close(d.open)
	testkit.OK(t, <-done)
	g := New(Options{})
	testkit.OK(t, g.Restore(&buf))
	if v := g.View(); v.Revision() != before.Revision() || v.Hash() != before.Hash() {
		t.Errorf("the restored state has revision %d, want %d and the hash from before the writes", v.Revision(), before.Revision())
	}
}

// TestStartingASnapshotDoesNotCopyRows checks that a snapshot blocks writes only while it copies the result memory, regardless of the
// number of rows.
func TestStartingASnapshotDoesNotCopyRows(t *testing.T) {
	rows := testtier.Size(10_000, 100_000)
	few, many := filled(t, 100), filled(t, rows)
	allocated := func(f *FSM) uint64 {
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		s, err := f.Snapshot()
		runtime.ReadMemStats(&after)
		if err != nil || s == nil {
			t.Fatal(err)
		}
		return after.TotalAlloc - before.TotalAlloc
	}
	if a, b := allocated(few), allocated(many); b > a+10*uint64(rows) {
		t.Errorf("Snapshot allocates %d bytes for 100 rows, and for %d rows %d bytes; want about the same", a, rows, b)
	}
}

func BenchmarkSnapshot(b *testing.B) {
	f := filled(b, 100_000)
	for b.Loop() {
		_, err := f.Snapshot()
		testkit.OK(b, err)
	}
}

func BenchmarkPersist(b *testing.B) {
	s, err := filled(b, 100_000).Snapshot()
	testkit.OK(b, err)
	for b.Loop() {
		_, err := s.WriteTo(io.Discard)
		testkit.OK(b, err)
	}
}

func BenchmarkRestore(b *testing.B) {
	for _, rows := range []int{100_000, 1_000_000} {
		b.Run(strconv.Itoa(rows), func(b *testing.B) {
			s, err := filled(b, rows).Snapshot()
			testkit.OK(b, err)
			var buf bytes.Buffer
			_, err = s.WriteTo(&buf)
			testkit.OK(b, err)
			for b.Loop() {
				testkit.OK(b, New(Options{}).Restore(bytes.NewReader(buf.Bytes())))
			}
		})
	}
}

var (
	stateFile = flag.String("state-file", "", "snapshot for BenchmarkStateFile: made when it is not there, else restored")
	stateRows = flag.Int("state-rows", 1_000_000, "rows of it")
)

// Goals for a million rows.
const (
	restoreGoal = 8 * time.Second
	memoryGoal  = 1500 << 20
)

// BenchmarkStateFile implements "scripts/bench.sh state". One process writes the state and another restores it, so that the second
// one's memory use reflects only the restore.
func BenchmarkStateFile(b *testing.B) {
	switch _, err := os.Stat(*stateFile); {
	case *stateFile == "":
		b.Skip("no -state-file")
	case errors.Is(err, os.ErrNotExist):
		writeStateFile(b)
	case err != nil:
		b.Fatal(err)
	default:
		readStateFile(b)
	}
}

func writeStateFile(b *testing.B) {
	f := filled(b, *stateRows)
	out, err := os.Create(*stateFile)
	testkit.OK(b, err)
	began := time.Now()
	s, err := f.Snapshot()
	held := time.Since(began)
	testkit.OK(b, err)
	n, err := s.WriteTo(out)
	testkit.OK(b, errors.Join(err, out.Close()))
	fmt.Printf("%d rows: writes waited %.1f ms for the snapshot; %d MiB written in %.2f s beside them\n",
		*stateRows, float64(held.Microseconds())/1000, n>>20, time.Since(began).Seconds())
}

func readStateFile(b *testing.B) {
	in, err := os.Open(*stateFile)
	testkit.OK(b, err)
	defer in.Close()
	f := New(Options{})
	began := time.Now()
	testkit.OK(b, f.Restore(in))
	took, peak := time.Since(began), peakMemory(b)
	rows := 0
	for _, t := range tables() {
		for range f.View().rows(t) {
			rows++
		}
	}
	fmt.Printf("%d rows: restored in %.2f s (goal %v), at most %d MiB of memory (goal %d)\n",
		rows, took.Seconds(), restoreGoal, peak>>20, memoryGoal>>20)
	if rows != *stateRows || took > restoreGoal || peak > memoryGoal {
		b.Errorf("restored %d of %d rows in %v with %d MiB, want all within the goals", rows, *stateRows, took, peak>>20)
	}
}

// peakMemory returns the peak resident memory from proc_pid_status(5). If that file is missing, it returns the memory that Go
// obtained from the system.
func peakMemory(b *testing.B) int64 {
	text, err := os.ReadFile("/proc/self/status")
	if err != nil {
		var m runtime.MemStats
		runtime.ReadMemStats(&m)
		return int64(m.Sys)
	}
	for line := range strings.Lines(string(text)) {
		if rest, ok := strings.CutPrefix(line, "VmHWM:"); ok {
			kib, err := strconv.ParseInt(strings.Fields(rest)[0], 10, 64)
			testkit.OK(b, err)
			return kib << 10
		}
	}
	b.Fatal("no VmHWM in /proc/self/status")
	return 0
}

// applier applies entries with many commands, as Raft does.
type applier struct {
	b    *testing.B
	f    *FSM
	next uint64
}

func newApplier(b *testing.B, level uint32) *applier {
	a := &applier{b: b, f: New(Options{})}
	n := node(1)
	n.FeatureLevel = level
	a.apply(&InitCluster{UUID: "u", Name: "c", Node: n, DataKey: DataKey{ID: 1}})
	return a
}

func (a *applier) apply(cmds ...Command) {
	items := make([]Item, len(cmds))
	for i, c := range cmds {
		text, err := Encode(c)
		testkit.OK(a.b, err)
		a.next++
		items[i] = Item{Known: a.f.View().Revision(), Actor: Actor{Kind: ActorToken, ID: "admin"}, Command: text}
		if _, ok := c.(*TakeSeat); ok {
			items[i].Actor = Actor{Kind: ActorNode, ID: string(nodeID(1))}
		}
		binary.BigEndian.PutUint64(items[i].ID[:], a.next)
	}
	entry, err := EncodeEntry(Entry{Now: 1, Items: items})
	testkit.OK(a.b, err)
	results, err := a.f.Apply(entry)
	testkit.OK(a.b, err)
	for _, r := range results {
		if r.Code != "" {
			a.b.Fatal(r.Err())
		}
	}
}

// perCommand reports the time per command, given n commands per entry.
func perCommand(b *testing.B, n int) {
	b.ReportMetric(float64(b.Elapsed().Nanoseconds())/float64(b.N*n), "ns/command")
}

// BenchmarkApply applies audited entries of 64 settings each, with and without the change tracking of feature level 3.
func BenchmarkApply(b *testing.B) {
	for name, level := range map[string]uint32{"changes told": FeatureLevel, "without": 1} {
		b.Run(name, func(b *testing.B) {
			a := newApplier(b, level)
			cmds := make([]Command, 64)
			for i := range cmds {
				cmds[i] = &SetSetting{Key: "session.max_life", Value: []string{"23h", "24h"}[i%2]}
			}
			for b.Loop() {
				a.apply(cmds...)
			}
			perCommand(b, len(cmds))
		})
	}
}

// BenchmarkTakeSeat gives seats to sessions of new users, 64 in an entry.
func BenchmarkTakeSeat(b *testing.B) {
	for _, k := range []SeatKind{"", SeatNamed, SeatSession} {
		b.Run("kind="+string(k), func(b *testing.B) {
			a := newApplier(b, FeatureLevel)
			if k != "" {
				a.apply(&ApplyLicense{Text: "synthetic", Terms: []Term{{Kind: k, Count: 10_000_000}}, KeyID: 1, Sealed: []byte("s")})
			}
			n := 0
			cmds := make([]Command, 64)
			for b.Loop() {
				for i := range cmds {
					n++
					cmds[i] = &TakeSeat{
						Session: sessionID(n), Node: nodeID(1), Engine: "builtin", User: fmt.Sprintf("user-%d", n), Machine: "10.0.0.9",
					}
				}
				a.apply(cmds...)
			}
			perCommand(b, len(cmds))
		})
	}
}
