package disk

import (
	"path/filepath"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/hashicorp/raft"
	boltdb "github.com/hashicorp/raft-boltdb/v2"

	"github.com/ushercluster/usher/agent/base/testkit"
)

// earlier opens a file with the plain raft-boltdb store, as earlier versions did.
func earlier(t *testing.T, path string) *boltdb.BoltStore {
	t.Helper()
	db, err := boltdb.NewBoltStore(path)
	testkit.OK(t, err)
	return db
}

// TestCrashWhileRecordingAStartDoesNotLookLikeRollback simulates a crash before each of the writes that record a start. The result must
// not look like a rollback to nodes that know the previous start.
func TestCrashWhileRecordingAStartDoesNotLookLikeRollback(t *testing.T) {
	for writes, want := range []Boot{{7, []byte("nonce")}, {8, []byte("nonce")}, {8, []byte("next")}} {
		dir := written(t)
		s := reopened(t, dir)
		s.Stable = &dying{s.Stable, writes}
		testkit.OK(t, s.SetBoot(Boot{Number: 8, Nonce: []byte("next")}))
		testkit.OK(t, s.Close())
		s = reopened(t, dir)
		got, err := s.LastBoot()
		testkit.OK(t, err)
		testkit.OK(t, s.Close())
		if diff := cmp.Diff(want, got); diff != "" || got.RolledBack(7, []byte("nonce")) {
			t.Errorf("crash after %d writes: LastBoot() = %v, want no rollback and no difference (-want +got):\n%s", writes, got, diff)
		}
	}
}

// TestCrashNeverPairsNewTermWithOldVote simulates a crash before each write of a vote. The new term must never be stored with the
// previous candidate.
func TestCrashNeverPairsNewTermWithOldVote(t *testing.T) {
	type vote struct {
		term      uint64
		candidate string
	}
	for writes, want := range []vote{{2, "aaaa"}, {2, "cccc"}, {3, "cccc"}} {
		dir := written(t)
		s := reopened(t, dir)
		testkit.OK(t, s.Stable.SetUint64(keyVoteTerm, 2))
		testkit.OK(t, s.Stable.Set(keyVoteCand, []byte("aaaa")))
		votes := NewVoteStore(&dying{s.Stable, writes})
		testkit.OK(t, votes.SetUint64(keyVoteTerm, 3))
		testkit.OK(t, votes.Set(keyVoteCand, []byte("cccc")))
		testkit.OK(t, s.Close())
		s = reopened(t, dir)
		term, err := s.Stable.GetUint64(keyVoteTerm)
		testkit.OK(t, err)
		candidate, err := s.Stable.Get(keyVoteCand)
		testkit.OK(t, err)
		testkit.OK(t, s.Close())
		if got := (vote{term, string(candidate)}); got != want {
			t.Errorf("crash after %d writes: stored vote = %v, want %v", writes, got, want)
		}
	}
}

// TestEarlierVersionsReadStableDB writes the same values with raft-boltdb's store and with ours, and opens each file with the other
// store.
func TestEarlierVersionsReadStableDB(t *testing.T) {
	ours, theirs := filepath.Join(t.TempDir(), "ours"), filepath.Join(t.TempDir(), "theirs")
	db, err := openStable(ours)
	testkit.OK(t, err)
	old := earlier(t, theirs)
	if _, err := db.Get(keyTerm); err == nil || err.Error() != boltdb.ErrKeyNotFound.Error() {
		t.Errorf("Get of a missing key = %v, want %q, which Raft compares", err, boltdb.ErrKeyNotFound)
	}
	values := map[string][]byte{string(keyVoteTerm): {0, 0, 0, 0, 0, 0, 0, 9}, string(keyVoteCand): []byte("aaaa")}
	for k, v := range values {
		testkit.OK(t, db.Set([]byte(k), v))
		testkit.OK(t, old.Set([]byte(k), withChecksum([]byte(k), v)))
	}
	testkit.OK(t, db.Close())
	testkit.OK(t, old.Close())
	want, err := readBolt(theirs)
	testkit.OK(t, err)
	got, err := readBolt(ours)
	testkit.OK(t, err)
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("contents of stable.db (-raft-boltdb +ours):\n%s", diff)
	}

	old = earlier(t, ours)
	testkit.OK(t, old.Set(keyVoteTerm, withChecksum(keyVoteTerm, []byte{0, 0, 0, 0, 0, 0, 0, 10})))
	testkit.OK(t, old.Close())
	for path, want := range map[string]uint64{ours: 10, theirs: 9} {
		db, err := openStable(path)
		testkit.OK(t, err)
		if got, err := db.GetUint64(keyVoteTerm); err != nil || got != want {
			t.Errorf("%s: term %d, %v; want %d", filepath.Base(path), got, err, want)
		}
		testkit.OK(t, db.Close())
	}
}

// dying is a stable store that simulates a crash: after a number of writes, it silently drops all others.
type dying struct {
	raft.StableStore
	left int
}

func (d *dying) Set(key, val []byte) error {
	if d.left--; d.left < 0 {
		return nil
	}
	return d.StableStore.Set(key, val)
}

func (d *dying) SetUint64(key []byte, val uint64) error {
	if d.left--; d.left < 0 {
		return nil
	}
	return d.StableStore.SetUint64(key, val)
}
