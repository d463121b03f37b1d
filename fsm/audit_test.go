package fsm

import (
	"bytes"
	"iter"
	"slices"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/base/testkit"
)

func revisions(rows iter.Seq[*Audit]) []uint64 {
	var out []uint64
	for a := range rows {
		out = append(out, a.Revision)
	}
	return out
}

func journalOf(revs ...uint64) (j journal) {
	for _, rev := range revs {
		j = j.add(&Audit{Revision: rev})
	}
	return j
}

func TestJournalIteratesFromAndBeforeARevision(t *testing.T) {
	j := journalOf(3, 5, 9)
	for name, c := range map[string]struct {
		got  iter.Seq[*Audit]
		want []uint64
	}{
		"all":                    {j.from(0), []uint64{3, 5, 9}},
		"from one that is there": {j.from(5), []uint64{5, 9}},
		"from one between":       {j.from(6), []uint64{9}},
		"from behind the end":    {j.from(10), nil},
		"before all":             {j.before(3), nil},
		"before one":             {j.before(9), []uint64{5, 3}},
		"before the end of time": {j.before(^uint64(0)), []uint64{9, 5, 3}},
		"of none":                {journal{}.from(0), nil},
		"before any of none":     {journal{}.before(7), nil},
	} {
		if got := revisions(c.got); !slices.Equal(got, c.want) {
			t.Errorf("reading %q returned the revisions %d, want %d", name, got, c.want)
		}
	}
}

func TestOldViewsOfTheJournalKeepTheirRows(t *testing.T) {
	j := journalOf(1, 2, 3)
	kept := []journal{j}
	for rev := uint64(4); rev < 200; rev++ {
		j = j.add(&Audit{Revision: rev})
		var gone *Audit
		if j, gone = j.drop(); gone.Revision != rev-3 {
			t.Fatalf("drop() returned revision %d, want %d", gone.Revision, rev-3)
		}
		kept = append(kept, j)
	}
	for i, k := range kept {
		first := uint64(i + 1)
		if got, want := revisions(k.from(0)), []uint64{first, first + 1, first + 2}; !slices.Equal(got, want) {
			t.Fatalf("journal %d holds %d, want %d", i, got, want)
		}
	}
}

func TestRestoreRejectsAuditRowsOutOfOrder(t *testing.T) {
	f := New(Options{})
	f.rev, f.log = 3, journalOf(2, 1)
	f.publish()
	s, err := f.Snapshot()
	testkit.OK(t, err)
	var b bytes.Buffer
	_, err = s.WriteTo(&b)
	testkit.OK(t, err)
	if err := New(Options{}).Restore(&b); err == nil {
		t.Fatal("Restore accepted audit rows out of order, want an error")
	}
}

// TestAuditDigestFindsADifference checks that the digests differ if one replica has a different audit row.
func TestAuditDigestFindsADifference(t *testing.T) {
	a := newReplica(t).init()
	for _, name := range []string{"one", "two", "three"} {
		a.must(&RenameCluster{Name: name})
	}
	b := restored(t, a.f)
	last := a.f.View().Revision()
	honest := a.f.View().AuditDigest(0, last)
	if diff := cmp.Diff(honest, b.View().AuditDigest(0, last)); diff != "" || honest.Rows != 4 || honest.Since != 0 {
		t.Fatalf("AuditDigest of equal replicas has %d rows, want 4 (-original +restored):\n%s", honest.Rows, diff)
	}
	forged := *b.log.rows[2]
	forged.Actor = "token:somebody"
	b.log.rows[2] = &forged
	b.publish()
	for name, c := range map[string]struct {
		from, to uint64
		same     bool
	}{
		"all": {0, last, false}, "before it": {0, forged.Revision - 1, true}, "behind it": {forged.Revision + 1, last, true},
		"it alone": {forged.Revision, forged.Revision, false}, "none": {last + 1, last + 9, true},
	} {
		if got := a.f.View().AuditDigest(c.from, c.to) == b.View().AuditDigest(c.from, c.to); got != c.same {
			t.Errorf("digests of the range %q are equal: %v, want %v", name, got, c.same)
		}
	}
}

// AuditDigest.Since lets a comparison ignore the rows that a node has evicted.
func TestAuditDigestReportsItsOldestRetainedRevision(t *testing.T) {
	f := New(Options{})
	for rev := uint64(1); rev <= MaxAudit; rev++ {
		f.log = f.log.add(&Audit{Revision: 2 * rev})
	}
	f.publish()
	if got := f.View().AuditDigest(5, 8); got.Since != 2 || got.First != 6 || got.Last != 8 || got.Rows != 2 {
		t.Errorf("AuditDigest(5, 8) = %+v, want the rows 6 and 8, complete since 2", got)
	}
}
