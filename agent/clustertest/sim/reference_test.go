package sim

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"sort"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

func number(v uint64) []byte { return binary.BigEndian.AppendUint64(nil, v) }
func parse(b []byte) uint64  { return binary.BigEndian.Uint64(b) }

// reference is the committed log, assembled from all nodes' logs. It is replayed into a reference state and into a model of the
// clients' keys. Observations that contradict it are reported to fail.
type reference struct {
	mu   sync.Mutex
	fail func(format string, args ...any)

	terms   []uint64               // the terms of committed entries, by index; 0 if not known yet
	entries map[position]*raft.Log // each entry as it was first seen in any node's log
	applied uint64                 // the index of the last entry that the oracle has applied
	oracle  *fsm.FSM
	views   map[uint64]fsm.View // the oracle's latest keepViews states, by revision
	oldest  uint64              // the lowest revision in views
	each    func(fsm.View)      // is called with every state of the oracle; may be nil

	commands map[uint64]command // by revision
	ids      map[fsm.CommandID]uint64
	values   map[string]uint64      // the revision that wrote each value
	rows     map[string][]row       // by key, in the order of revisions
	hashes   map[uint64]observation // the first state that was observed at each revision
	waiting  map[uint64]bool        // revisions in hashes that the oracle has not reached
	leaders  map[uint64]peer.ID
}

type position struct{ index, term uint64 }

// command is a command that was applied or rejected.
type command struct {
	id   fsm.CommandID
	code fsm.Code
}

// row is a key's value from a revision on.
type row struct {
	modified uint64
	value    string
}

// observation is a state observed on a node.
type observation struct {
	hash string
	at   time.Time
	by   string
	set  uint64 // the revision at which the state's time was last set
}

// keepViews is how many revisions a node may be behind and still be compared.
const keepViews = 4096

// newReference begins with the state that the cluster was made with, which is a snapshot at
// index 1 in term 1.
func newReference(initial []byte, bad func(string, ...any)) (*reference, error) {
	t := &reference{
		fail: bad, oracle: fsm.New(fsm.Options{}), views: map[uint64]fsm.View{},
		terms: []uint64{0, 1}, applied: 1, entries: map[position]*raft.Log{},
		commands: map[uint64]command{}, ids: map[fsm.CommandID]uint64{}, rows: map[string][]row{}, values: map[string]uint64{},
		hashes: map[uint64]observation{}, waiting: map[uint64]bool{}, leaders: map[uint64]peer.ID{},
	}
	if err := t.oracle.Restore(bytes.NewReader(initial)); err != nil {
		return nil, fmt.Errorf("restore the initial state: %w", err)
	}
	v := t.oracle.View()
	t.oldest = v.Revision()
	t.views[v.Revision()] = v
	return t, nil
}

// wrote records entries in a node's log, and checks that entries with the same index and term are identical everywhere.
func (t *reference) wrote(by string, ls []*raft.Log) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, l := range ls {
		at := position{l.Index, l.Term}
		known := t.entries[at]
		if known == nil {
			t.entries[at] = l
			continue
		}
		if known.Type != l.Type || !bytes.Equal(known.Data, l.Data) {
			t.fail("two entries at index %d in term %d: %s has another one than was seen before", l.Index, l.Term, by)
		}
	}
}

// commit records that a node considers an entry committed.
func (t *reference) commit(by string, index, term uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for uint64(len(t.terms)) <= index {
		t.terms = append(t.terms, 0)
	}
	switch known := t.terms[index]; known {
	case term:
	case 0:
		t.terms[index] = term
	default:
		t.fail("a commit was rewritten: entry %d is of term %d, for %s of term %d", index, known, by, term)
	}
	t.advance()
}

// isCommitted reports whether the entry is known to be committed.
func (t *reference) isCommitted(index, term uint64) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return index < uint64(len(t.terms)) && t.terms[index] == term
}

// leads records that a node leads a term.
func (t *reference) leads(by peer.ID, term uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if known, ok := t.leaders[term]; ok && known != by {
		t.fail("term %d has two leaders: %s and %s", term, short(known), short(by))
	}
	t.leaders[term] = by
}

func short(id peer.ID) string { return strings.TrimLeft(string(id), "a") }

// advance applies what has been committed without a gap. The caller holds mu.
func (t *reference) advance() {
	for next := t.applied + 1; next < uint64(len(t.terms)) && t.terms[next] != 0; next++ {
		l := t.entries[position{next, t.terms[next]}]
		if l == nil {
			return // the entry has not been reported yet
		}
		t.applied = next
		if l.Type != raft.LogCommand {
			continue
		}
		e, err := fsm.DecodeEntry(l.Data)
		if err != nil {
			t.fail("entry %d: %v", next, err)
			continue
		}
		results, err := t.oracle.Apply(l.Data)
		if err != nil {
			t.fail("entry %d: %v", next, err)
			continue
		}
		for i, r := range results {
			t.applyToModel(e.Items[i], r)
		}
		t.keep(t.oracle.View())
	}
}

// applyToModel records a command's result and checks it against the model.
func (t *reference) applyToModel(it fsm.Item, r fsm.Result) {
	if before, ok := t.ids[it.ID]; ok {
		if r.Revision != before {
			t.fail("command %x was applied at revision %d and again at %d", it.ID[:4], before, r.Revision)
		}
		return
	}
	if r.Repeated || r.Code == fsm.CodeExpired {
		t.fail("command %x is new, but has the result %+v", it.ID[:4], r)
		return
	}
	t.ids[it.ID] = r.Revision
	t.commands[r.Revision] = command{it.ID, r.Code}
	cmd, err := fsm.Decode(it.Command)
	if err != nil {
		t.fail("revision %d: %v", r.Revision, err)
		return
	}
	key, value, cond := registerOf(cmd)
	if key == "" {
		return // seats are checked separately
	}
	now := t.row(key, r.Revision)
	want := fsm.Code("")
	if cond != 0 && (cond == fsm.Absent) != (now.modified == 0) || cond != 0 && cond != fsm.Absent && uint64(cond) != now.modified {
		want = fsm.CodeConflict
	}
	if r.Code != want {
		t.fail("revision %d: %s is at revision %d, the write is for %d, and the result was %q", r.Revision, key, now.modified, cond, r.Code)
	}
	if r.Code == "" {
		if before, ok := t.values[key+" "+value]; ok {
			t.fail("%s is set to %s at revision %d and again at %d, by another command", key, value, before, r.Revision)
		}
		t.values[key+" "+value] = r.Revision
		t.rows[key] = append(t.rows[key], row{r.Revision, value})
	}
}

// keep stores v as the reference state for its revision, and checks it against the model of the clients' keys.
func (t *reference) keep(v fsm.View) {
	rev := v.Revision()
	t.views[rev] = v
	if t.each != nil {
		t.each(v)
	}
	for ; t.oldest+keepViews < rev; t.oldest++ {
		delete(t.views, t.oldest)
	}
	for _, key := range keys() {
		if got, want := rowOf(v, key), t.row(key, rev); got != want {
			t.fail("at revision %d the state has %s = %+v, the log makes it %+v", rev, key, got, want)
		}
	}
	if t.waiting[rev] {
		delete(t.waiting, rev)
		t.compare(rev, observation{v.Hash(), v.At(), "the log", v.ClockSet()})
	}
}

// row returns a key's row at a revision.
func (t *reference) row(key string, rev uint64) row {
	all := t.rows[key]
	if i := sort.Search(len(all), func(i int) bool { return all[i].modified > rev }); i > 0 {
		return all[i-1]
	}
	return row{}
}

// saw records and checks a node's state.
func (t *reference) saw(by string, v fsm.View) {
	t.mu.Lock()
	defer t.mu.Unlock()
	rev := v.Revision()
	if rev == 0 {
		return // nothing has been replicated to it yet
	}
	_, known := t.hashes[rev]
	t.compare(rev, observation{v.Hash(), v.At(), by, v.ClockSet()})
	if known {
		return
	}
	if own, ok := t.views[rev]; ok {
		t.compare(rev, observation{own.Hash(), own.At(), "the log", own.ClockSet()})
	} else if rev > t.oracle.View().Revision() {
		t.waiting[rev] = true
	}
}

func (t *reference) compare(rev uint64, s observation) {
	known, ok := t.hashes[rev]
	switch {
	case !ok:
		t.hashes[rev] = s
	case known.hash != s.hash:
		t.fail("states diverge at revision %d: %s has %.8s, %s has %.8s", rev, known.by, known.hash, s.by, s.hash)
	}
}

// end runs the checks that apply once all nodes agree.
func (t *reference) end(rev uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if at := t.oracle.View().Revision(); at != rev {
		t.fail("the nodes are at revision %d, what was committed makes %d", rev, at)
	}
	for rev := range t.waiting {
		t.fail("%s had a state of revision %d, which no log made", t.hashes[rev].by, rev)
	}
	var last observation
	for r := uint64(1); r <= rev; r++ {
		if s, ok := t.hashes[r]; ok {
			if s.at.Before(last.at) && s.set == last.set {
				t.fail("the clock of the state goes back at revision %d, from %v to %v", r, last.at, s.at)
			}
			last = s
		}
	}
}

// The keys that clients write: two settings whose values are numbers, and secrets, whose
// values are anything.
func keys() []string { return []string{"door.max_body_bytes", "engine.max_sessions", "s1", "s2", "s3"} }

func isSetting(key string) bool { return strings.Contains(key, ".") }

// put returns the command that gives a key a value.
func put(key, value string, cond fsm.Match) fsm.Command {
	if isSetting(key) {
		return &fsm.SetSetting{Key: key, Value: value, If: cond}
	}
	return &fsm.PutSecret{Name: key, KeyID: 1, Sealed: []byte(value), If: cond}
}

func registerOf(c fsm.Command) (key, value string, cond fsm.Match) {
	switch c := c.(type) {
	case *fsm.SetSetting:
		return c.Key, c.Value, c.If
	case *fsm.PutSecret:
		return c.Name, string(c.Sealed), c.If
	}
	return "", "", 0
}

// rowOf returns a key's row in a state.
func rowOf(v fsm.View, key string) row {
	if isSetting(key) {
		if s := v.SettingRow(key); s != nil {
			return row{s.Modified, s.Value}
		}
	} else if s := v.Secret(key); s != nil {
		return row{s.Modified, string(s.Sealed)}
	}
	return row{}
}

// rowsOf returns the rows of all keys.
func rowsOf(v fsm.View) (out []row) {
	for _, key := range keys() {
		out = append(out, rowOf(v, key))
	}
	return out
}

func refusal(err error) (fsm.Code, bool) {
	if e, ok := errors.AsType[*fsm.Error](err); ok {
		return e.Code, true
	}
	return "", false
}
