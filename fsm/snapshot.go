package fsm

import (
	"bufio"
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"hash"
	"io"
	"maps"
	"slices"

	"github.com/hashicorp/go-memdb"
	"github.com/hashicorp/go-msgpack/v2/codec"

	"github.com/ushercluster/usher/fsm/peer"
)

// A snapshot has this format:
//
//	"USHERST" version(1) revision(8) now(8) { table(1) length(uvarint) row } 0 memory sum(32)
//
// Rows are ordered by table and key, memory is the resultMemory, and sum is the SHA-256 of everything before it. state.cache has
// the same format, with only some tables and an empty memory.
const (
	snapshotMagic   = "USHERST"
	snapshotVersion = 1
	maxRowBytes     = 1 << 20
)

// ErrSnapshot means that the input is damaged or is not a snapshot or cache.
var ErrSnapshot = errors.New("damaged state snapshot")

// Snapshot is the state at one revision, together with the remembered command results.
type Snapshot struct {
	view View
	mem  *resultMemory
}

// Snapshot captures the state, so that it can be written out while further commands are applied.
func (f *FSM) Snapshot() (*Snapshot, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.halt != nil {
		return nil, f.halt
	}
	return &Snapshot{view: f.View(), mem: f.mem.clone()}, nil
}

// View returns the state in the snapshot.
func (s *Snapshot) View() View { return s.view }

// Revision returns the snapshot's revision.
func (s *Snapshot) Revision() uint64 { return s.view.rev }

// WriteTo writes the snapshot.
func (s *Snapshot) WriteTo(w io.Writer) (int64, error) {
	return write(w, s.view, s.mem, func(table) bool { return true })
}

// WriteCache writes the part of the state that doors, handshakes and address
// look-ups need before there is a leader.
func (v View) WriteCache(w io.Writer) error {
	_, err := write(w, v, &resultMemory{chain: v.chain}, func(t table) bool { return t.cached })
	return err
}

func write(dst io.Writer, v View, mem *resultMemory, want func(table) bool) (int64, error) {
	sum := sha256.New()
	buf := bufio.NewWriterSize(dst, 64<<10)
	w := newRowWriter(io.MultiWriter(buf, sum))
	w.bytes([]byte(snapshotMagic))
	w.bytes([]byte{snapshotVersion})
	w.bytes(bigEndian(v.rev))
	w.bytes(bigEndian(uint64(v.now)))
	for _, t := range tables() {
		if !want(t) {
			continue
		}
		for row := range v.rows(t) {
			w.row(t.number, row)
		}
	}
	w.bytes([]byte{0})
	w.memory(mem)
	if w.err == nil {
		_, w.err = buf.Write(sum.Sum(nil))
	}
	if w.err == nil {
		w.err = buf.Flush()
	}
	if w.err != nil {
		return w.n, fmt.Errorf("write snapshot: %w", w.err)
	}
	return w.n + sha256.Size, nil
}

// rowWriter writes until the first error and remembers it.
type rowWriter struct {
	w   io.Writer
	n   int64
	err error
	enc *codec.Encoder
	buf []byte // reused for each row
}

func newRowWriter(w io.Writer) *rowWriter {
	return &rowWriter{w: w, enc: codec.NewEncoder(nil, msgpack)}
}

func (w *rowWriter) bytes(b []byte) {
	if w.err != nil {
		return
	}
	n, err := w.w.Write(b)
	w.n += int64(n)
	w.err = err
}

func (w *rowWriter) row(number byte, row any) {
	w.enc.ResetBytes(&w.buf)
	if err := w.enc.Encode(row); err != nil && w.err == nil {
		w.err = err
	}
	var head [1 + binary.MaxVarintLen64]byte
	head[0] = number
	w.bytes(head[:1+binary.PutUvarint(head[1:], uint64(len(w.buf)))])
	w.bytes(w.buf)
}

func (w *rowWriter) memory(m *resultMemory) {
	w.bytes(m.chain[:])
	w.bytes(binary.AppendUvarint(nil, uint64(len(m.ids))))
	for i := range m.ids {
		w.bytes(m.ids[i][:])
	}
	w.bytes(binary.AppendUvarint(nil, uint64(len(m.refused))))
	for _, rev := range sortedKeys(m.refused) {
		o := m.refused[rev]
		b := binary.AppendUvarint(nil, rev)
		b = appendBytes(b, []byte(o.Code))
		w.bytes(appendBytes(b, []byte(o.Message)))
	}
}

func sortedKeys[V any](m map[uint64]V) []uint64 { return slices.Sorted(maps.Keys(m)) }

// Restore replaces the state with a snapshot. If the snapshot is damaged, the state is unchanged.
func (f *FSM) Restore(r io.Reader) error {
	next, err := read(r)
	if err != nil {
		return err
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.db, f.mem, f.rev, f.now = next.db, next.mem, next.rev, next.now
	f.log, f.last, f.ended, f.tasks = next.log, next.last, next.ended, next.tasks
	f.publish()
	return nil
}

// ReadCache reads the output of WriteCache. The view's Cached method returns true.
func ReadCache(r io.Reader) (View, error) {
	f, err := read(r)
	if err != nil {
		return View{}, err
	}
	f.publish()
	v := f.View()
	v.cached = true
	return v, nil
}

func read(src io.Reader) (*FSM, error) {
	in := &rowReader{
		r: bufio.NewReaderSize(src, 64<<10), sum: sha256.New(),
		dec: codec.NewDecoderBytes([]byte{0}, msgpack), known: interner{},
	}
	head := in.bytes(len(snapshotMagic) + 1 + 8 + 8)
	if in.err != nil || !bytes.HasPrefix(head, []byte(snapshotMagic)) {
		return nil, fmt.Errorf("read snapshot: not a snapshot of usher's state: %w", ErrSnapshot)
	}
	if v := head[len(snapshotMagic)]; v != snapshotVersion {
		return nil, fmt.Errorf("read snapshot: format version %d is too new; upgrade usher: %w", v, ErrSnapshot)
	}
	f := New(Options{})
	f.rev = binary.BigEndian.Uint64(head[len(snapshotMagic)+1:])
	f.now = Stamp(binary.BigEndian.Uint64(head[len(snapshotMagic)+9:]))
	if err := f.readRows(in); err != nil {
		return nil, err
	}
	f.mem = in.memory()
	want := in.sum.Sum(nil)
	if got := in.bytes(sha256.Size); in.err != nil || !bytes.Equal(got, want) {
		return nil, fmt.Errorf("read snapshot: the data is truncated or its checksum is wrong: %w", ErrSnapshot)
	}
	if n := uint64(len(f.mem.ids)); n != 0 && n != min(f.rev, MemorySize) {
		return nil, fmt.Errorf("read snapshot: %d remembered commands at revision %d: %w", n, f.rev, ErrSnapshot)
	}
	f.mem.reindex(f.rev)
	f.last = allChangedAt(f.rev)
	return f, nil
}

// readRows inserts all rows in one transaction: the trees are built in place, not
// copied for each row.
func (f *FSM) readRows(in *rowReader) error {
	var byNumber [256]*table
	for _, t := range tables() {
		byNumber[t.number] = &t
	}
	txn := f.db.Txn(true)
	defer txn.Commit()
	for {
		number := in.number()
		if in.err != nil {
			return fmt.Errorf("read snapshot: %w: %w", ErrSnapshot, in.err)
		}
		if number == 0 {
			return nil
		}
		t := byNumber[number]
		if t == nil {
			return fmt.Errorf("read snapshot: table %d is unknown: upgrade usher: %w", number, ErrSnapshot)
		}
		row, err := in.row(t)
		if err == nil {
			err = f.insert(txn, t, row)
		}
		if err != nil {
			return fmt.Errorf("read snapshot: %s: %w: %w", t.name, ErrSnapshot, err)
		}
	}
}

// insert puts a row that was read into its table.
func (f *FSM) insert(txn *memdb.Txn, t *table, row any) error {
	if o, ok := row.(*Occurrence); ok && o.State.Terminal() {
		f.ended++
	}
	a, ok := row.(*Audit)
	if !ok {
		return txn.Insert(t.name, row)
	}
	if a.Revision <= f.log.last() {
		return fmt.Errorf("revision %d is out of order after revision %d", a.Revision, f.log.last())
	}
	f.log = f.log.add(a)
	return nil
}

// rowReader reads a snapshot and hashes what it reads. It stops at the first error, and limits its allocations so that a corrupt
// length cannot exhaust memory.
type rowReader struct {
	r     *bufio.Reader
	sum   hash.Hash
	err   error
	buf   []byte // reused by each read
	dec   *codec.Decoder
	known interner
}

func (r *rowReader) row(t *table) (any, error) {
	row, b := t.make(), r.bytes(r.length())
	if r.err != nil {
		return nil, r.err
	}
	if err := unpackWith(r.dec, b, row); err != nil {
		return nil, err
	}
	r.known.internRow(row)
	return row, nil
}

// bytes reads the next n bytes. The result is valid until the next call.
func (r *rowReader) bytes(n int) []byte {
	if r.err == nil && (n < 0 || n > maxRowBytes) {
		r.err = ErrSnapshot
	}
	if r.err != nil {
		return nil
	}
	if cap(r.buf) < n {
		r.buf = make([]byte, max(n, 1<<10))
	}
	b := r.buf[:n]
	_, r.err = io.ReadFull(r.r, b)
	r.sum.Write(b)
	return b
}

// ReadByte implements io.ByteReader for uvarints.
func (r *rowReader) ReadByte() (byte, error) {
	b := r.bytes(1)
	if r.err != nil {
		return 0, r.err
	}
	return b[0], nil
}

func (r *rowReader) number() byte {
	b, _ := r.ReadByte() // the error stays in r
	return b
}

func (r *rowReader) uvarint() uint64 {
	v, err := binary.ReadUvarint(r)
	if err != nil && r.err == nil {
		r.err = err
	}
	return v
}

func (r *rowReader) length() int {
	v := r.uvarint()
	if v > maxRowBytes {
		r.err = ErrSnapshot
		return 0
	}
	return int(v)
}

func (r *rowReader) memory() *resultMemory {
	m := newResultMemory()
	copy(m.chain[:], r.bytes(len(m.chain)))
	n := r.uvarint()
	if n > MemorySize {
		r.err = ErrSnapshot
	}
	for range n {
		var id CommandID
		copy(id[:], r.bytes(len(id)))
		if r.err != nil {
			return newResultMemory()
		}
		m.ids = append(m.ids, id)
	}
	for range r.uvarint() {
		rev := r.uvarint()
		// This needs two statements. In a single expression, the first result might be copied only after the second read has
		// overwritten the buffer.
		code := Code(r.bytes(r.length()))
		o := outcome{code, string(r.bytes(r.length()))}
		if r.err != nil {
			return newResultMemory()
		}
		m.refused[rev] = o
	}
	return m
}

// interner interns strings that occur in many rows.
type interner map[string]string

// maxInterned limits the number of interned strings. Further strings are not interned.
const maxInterned = 1 << 16

// internRow interns the repetitive strings in rows of large tables.
func (s interner) internRow(row any) {
	switch r := row.(type) {
	case *Occurrence:
		intern(s, &r.Task, &r.Engine)
		intern(s, &r.State)
		intern(s, &r.Node)
	case *Audit:
		intern(s, &r.Actor, &r.Action, &r.Target, &r.Detail, &r.From)
		for i := range r.Changes {
			intern(s, &r.Changes[i].Field, &r.Changes[i].Before, &r.Changes[i].After)
		}
		intern(s, &r.Via)
		intern(s, &r.Code)
	case *Token:
		intern(s, &r.By)
		intern(s, &r.Role)
	}
}

func intern[T string | OccurrenceState | peer.ID | Code | Role](s interner, texts ...*T) {
	for _, t := range texts {
		if *t == "" {
			continue
		}
		one, ok := s[string(*t)]
		if !ok && len(s) < maxInterned {
			one = string(*t)
			s[one] = one
		}
		if one != "" {
			*t = T(one)
		}
	}
}

// SkippedRevisions is the gap in the revisions after a recovery. The recovered state may lack the
// latest commands, whose revisions clients already hold as ETags, fencing tokens or indexes; no new
// command may get one of these revisions. The gap is larger than MemorySize, so that a command from
// before the recovery is refused as expired and not carried out a second time.
const SkippedRevisions = 1 << 20

// RecoverAlone turns the state into that of a single-node cluster. It permanently removes all other nodes, returns them, and skips
// SkippedRevisions. It is used after a cluster has permanently lost its quorum, while the agent is stopped.
func (f *FSM) RecoverAlone(self peer.ID, now Stamp, by Actor) ([]Node, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	var gone []Node
	until := f.rev
	err := f.changeOffline(now, by, func(t *tx) error {
		if get[*Node](t.txn, tableNodes, string(self)) == nil {
			return fmt.Errorf("this node, %s, is not in the state", self)
		}
		for _, n := range all[*Node](t.txn, tableNodes) {
			if n.ID != self {
				gone = append(gone, t.atRest(n))
				t.removeNode(n)
			}
		}
		t.keepFormer(gone, "")
		t.noteRestore(until)
		return nil
	}, "cluster.recover", string(self))
	return gone, err
}

// ReasonRestored is the Task.Reason of tasks that a restore has paused.
const ReasonRestored = "paused after a restore: the task may have run since the snapshot was taken"

// MoveToNewCluster turns a state read from a snapshot into the state of a new cluster. first initializes the new cluster and
// contains all of its secrets. Settings, tasks with their history, API tokens and the audit log are kept. Nodes, join tokens, keys
// and sessions' seats are deleted, as are secrets and secret settings that first does not contain. The nodes' configuration is
// kept for their names; see FormerNode. The tasks named in hold are paused with ReasonRestored. An older state is migrated to the
// feature level of the first node, as in an upgrade.
func (f *FSM) MoveToNewCluster(first *InitCluster, now Stamp, by Actor, hold ...string) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	until := f.rev
	return f.changeOffline(now, by, func(t *tx) error {
		old := t.cluster()
		if old == nil {
			return ErrNoState
		}

		// These steps read the feature level and the nodes' names, so they run before the old cluster's rows are deleted.
		if first.Node.FeatureLevel > old.FeatureLevel {
			t.migrate(first.Node.FeatureLevel)
		}
		t.emptySeats()
		t.noteRestore(until)

		var former []Node
		for _, n := range all[*Node](t.txn, tableNodes) {
			former = append(former, t.atRest(n))
			t.dropEngines(n.ID)
		}
		for _, name := range []string{
			tableCluster, tableNodes, tableDrains, tableRestarts, tableInterruptions, tableRemoved, tableJoinTokens, tableDataKeys,
			tableSecrets, tableUses, tableAuthority, tableCredentials,
			tableTwins, tableSeatLeases, tableCarriers,
		} {
			for _, row := range all[any](t.txn, name) {
				t.del(name, row)
			}
		}
		for _, s := range all[*Setting](t.txn, tableSettings) {
			if s.Value == SealedValue &&
				!slices.ContainsFunc(first.Secrets, func(k Secret) bool { return k.Name == SettingSecret(s.Key) }) {
				t.del(tableSettings, s)
			}
		}

		if err := first.apply(t); err != nil {
			return err
		}
		t.keepFormer(former, old.UUID)
		self := *get[*Node](t.txn, tableNodes, string(first.Node.ID))
		state, reason := self.State, self.StateReason
		t.inheritFormer(&self)
		self.State, self.StateReason = state, reason // as a standby, the only node would serve no user and run no task
		t.put(tableNodes, &self)
		for _, name := range hold {
			pause := PauseTask{Name: name, Paused: true, Reason: ReasonRestored}
			if err := pause.apply(t); err != nil {
				return err
			}
		}
		return nil
	}, "cluster.restore", first.Name)
}

// HoldForDrill makes a restored state harmless to the cluster that it came from, by setting scheduler.pause and cluster.hold.
func (f *FSM) HoldForDrill(now Stamp, by Actor) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.changeOffline(now, by, func(t *tx) error {
		// Both rows are rewritten even if they exist, to start a new pause. A pause does not stop runs that were requested while it was
		// in effect.
		for _, p := range []Pair{
			{string(SchedulerPause), "this is a restore drill, and the original runs them"}, {string(ClusterHold), "true"},
		} {
			t.putSetting(get[*Setting](t.txn, tableSettings, p.Key), p.Key, p.Value)
		}
		return nil
	}, "cluster.drill", "cluster")
}

// changeOffline changes the state without Raft, while no agent runs, and skips revisions. When change
// fails, the state stays as it was.
func (f *FSM) changeOffline(now Stamp, by Actor, change func(*tx) error, action, target string) error {
	if f.halt != nil {
		return f.halt
	}
	rev, last := f.rev+SkippedRevisions, f.last
	stamp := max(f.now, now)
	txn := f.db.Txn(true)
	t := &tx{txn: txn, rev: rev, now: stamp, actor: by, last: &last, tasks: &f.tasks}
	if err := change(t); err != nil {
		txn.Abort()
		return err
	}
	txn.Commit()
	f.mem = f.mem.skip(rev, action)
	f.rev, f.now, f.last = rev, stamp, last
	f.log = f.log.add(&Audit{Revision: rev, At: stamp, Actor: by.String(), Via: by.Via, Action: action, Target: clip(target, MaxNameBytes)})
	if f.log.size() > MaxAudit {
		f.log, _ = f.log.drop()
	}
	f.last.set(tableAudit, rev)
	f.publish()
	return nil
}

// skip returns the result memory to use after a gap of SkippedRevisions. It remembers no commands, and all its slots are zero.
func (m *resultMemory) skip(rev uint64, action string) *resultMemory {
	next := newResultMemory()
	next.ids = make([]CommandID, MemorySize)
	sum := sha256.Sum256(append(m.chain[:], action...))
	next.chain = link(sum, CommandID{}, rev, "")
	return next
}
