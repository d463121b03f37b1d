package fsm

import (
	"bufio"
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"hash"
	"io"

	"github.com/hashicorp/go-memdb"
	"github.com/hashicorp/go-msgpack/v2/codec"

	"github.com/ushercluster/usher/fsm/peer"
)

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
