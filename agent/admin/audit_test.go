package admin

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/cluster/rpc"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// renames applies n commands on behalf of a token, a minute apart.
func (r *testCluster) renames(actor string, n int) {
	r.t.Helper()
	for i := range n {
		r.tr.advance(time.Minute)
		p := fsm.Proposal{Actor: fsm.Actor{Kind: fsm.ActorToken, ID: actor, Via: n1}, Known: r.tr.fsm.View().Revision(), Command: &fsm.RenameCluster{Name: fmt.Sprintf("%s-%d", actor, i)}}
		if _, err := r.tr.apply(p); err != nil {
			r.t.Fatal(err)
		}
	}
}

// replica returns an independent copy of the state machine.
func (tr *sharedState) replica(t *testing.T) *fsm.FSM {
	t.Helper()
	s, err := tr.fsm.Snapshot()
	if err != nil {
		t.Fatal(err)
	}
	var b bytes.Buffer
	if _, err := s.WriteTo(&b); err != nil {
		t.Fatal(err)
	}
	f := fsm.New(fsm.Options{})
	if err := f.Restore(&b); err != nil {
		t.Fatal(err)
	}
	return f
}

func TestAuditFilters(t *testing.T) { synctest.Test(t, testAuditFilters) }

func testAuditFilters(t *testing.T) {
	r := newTestCluster(t)
	r.renames("ada", 3)
	r.renames("bob", 2)
	c := r.client(n1, r.tok.admin)
	if _, err := c.UpdateNode(context.Background(), "beta", api.NodeUpdate{Weight: new(50)}); err != nil {
		t.Fatal(err)
	}
	now := r.tr.Now()
	for name, tt := range map[string]struct {
		f    api.AuditFilter
		want int
	}{
		"all": {api.AuditFilter{}, 6}, "actor": {api.AuditFilter{Actor: "token:ada"}, 3}, "action": {api.AuditFilter{Action: "node.set"}, 1},
		"a node by name": {api.AuditFilter{Target: "beta"}, 1}, "a node by ID": {api.AuditFilter{Target: string(n2)}, 1}, "nobody": {api.AuditFilter{Target: "nobody"}, 0},
		"how long ago": {api.AuditFilter{Since: "90s"}, 3}, "a time": {api.AuditFilter{Since: now.Add(-90 * time.Second).Format(time.RFC3339), Actor: "token:bob"}, 2},
	} {
		l, err := c.Audit(context.Background(), tt.f)
		if err != nil || len(l.Items) != tt.want {
			t.Errorf("%s: %d rows, want %d, %v", name, len(l.Items), tt.want, err)
		}
	}
	got := r.admin(request{method: "GET", path: "/v1/audit?since=yesterday"})
	if p := got.problem(t); p.Status != 400 || !strings.Contains(p.Next, "2h") {
		t.Errorf("%+v", p)
	}
}

func TestAuditRowsTellWhatChanged(t *testing.T) {
	row := &fsm.Audit{
		Revision: 9, At: 1, Actor: "token:x", Via: n1, Action: "node.set", Target: string(n2), From: "192.0.2.7", Changes: []fsm.Change{{Field: "weight", Before: "100", After: "50"}},
	}
	tr := newSharedState()
	tr.seed(t)
	want := api.Audit{
		Revision: 9, At: time.Unix(0, 1).UTC(), Actor: "token:x", Via: api.Ref{ID: n1, Name: "alpha"}, Action: "node.set", Target: string(n2), Name: "beta", From: "192.0.2.7",
		Changes: []api.AuditChange{{Field: "weight", Before: "100", After: "50"}}, Result: api.AuditDone,
	}
	if diff := cmp.Diff(want, auditOf(tr.fsm.View(), row)); diff != "" {
		t.Error(diff)
	}
	row.Code = fsm.CodeInvalid
	if got := auditOf(tr.fsm.View(), row); got.Result != api.AuditRefused || got.Code != "invalid" {
		t.Errorf("%+v", got)
	}
}

// TestExportBeginsWithTheArchive checks that an export starts with the archived rows, and can be resumed where it ended.
func TestExportBeginsWithTheArchive(t *testing.T) { synctest.Test(t, testExportBeginsWithTheArchive) }

func testExportBeginsWithTheArchive(t *testing.T) {
	var asked [][2]uint64
	broken := false
	r := newTestCluster(t, func(_ peer.ID, c *Config) {
		c.ArchivedAudit = func(from, below uint64, each func(*fsm.Audit) error) error {
			asked = append(asked, [2]uint64{from, below})
			for rev := from; rev < 4; rev++ {
				if err := each(&fsm.Audit{Revision: rev, Actor: "token:old"}); err != nil {
					return err
				}
			}
			if broken {
				return errors.New("disk on fire")
			}
			return nil
		}
	})
	r.renames("ada", 3)
	first := r.tr.fsm.View().Revision() - 2
	c := r.client(n1, r.tok.operator)
	export := func(after uint64, f api.AuditFilter, opts ...api.Option) (revs []uint64, end uint64) {
		t.Helper()
		end, err := c.ExportAudit(context.Background(), f, after, func(a api.Audit) error { revs = append(revs, a.Revision); return nil }, opts...)
		if err != nil {
			t.Fatal(err)
		}
		return revs, end
	}
	revs, end := export(1, api.AuditFilter{})
	if !slices.Equal(revs, []uint64{2, 3, first, first + 1, first + 2}) || end != first+2 || !slices.Equal(asked, [][2]uint64{{2, first}}) {
		t.Errorf("revisions %d to %d, archive %d", revs, end, asked)
	}
	if revs, _ := export(1, api.AuditFilter{Actor: "token:old"}); !slices.Equal(revs, []uint64{2, 3}) {
		t.Errorf("of one actor: %d", revs)
	}
	asked = nil
	if revs, end = export(first, api.AuditFilter{}); !slices.Equal(revs, []uint64{first + 1, first + 2}) || asked != nil {
		t.Errorf("behind what is there: %d, archive %d", revs, asked)
	}
	done := make(chan []uint64)
	go func() {
		revs, _ := export(end, api.AuditFilter{}, api.WaitIndex(end, time.Minute))
		done <- revs
	}()
	r.renames("bob", 1)
	if revs := <-done; !slices.Equal(revs, []uint64{end + 1}) {
		t.Errorf("news: %d", revs)
	}
	broken = true
	if _, err := c.ExportAudit(context.Background(), api.AuditFilter{}, 0, func(api.Audit) error { return nil }); err == nil {
		t.Error("half an export is taken for a whole one")
	}
}

// TestVerifyFindsADifference gives one node a different audit row, and checks that verification finds it.
func TestVerifyFindsADifference(t *testing.T) { synctest.Test(t, testVerifyFindsADifference) }

func testVerifyFindsADifference(t *testing.T) {
	r := newTestCluster(t)
	r.renames("ada", 5)
	c := r.client(n1, r.tok.operator)
	verify := func() api.AuditCheck {
		t.Helper()
		got, err := c.VerifyAudit(context.Background())
		if err != nil {
			t.Fatal(err)
		}
		return got
	}
	if got := verify(); got.Result != api.AuditSame || len(got.Copies) != 2 || got.Copies[1].Node.Name != "beta" || got.Copies[1].Rows != 5 {
		t.Errorf("equal copies: %+v", got)
	}

	forged := r.tr.replica(t)
	other := &sharedState{fsm: forged, now: r.tr.Now()}
	lie := &testCluster{t: t, tr: other}
	lie.renames("eve", 1)
	r.renames("ada", 1)
	at := r.tr.fsm.View().Revision()
	for _, who := range []*testCluster{r, lie} {
		who.renames("bob", 3)
	}
	v := forged.View()
	r.node[n2].b.behind.Store(&v)
	if got := verify(); got.Result != api.AuditDifferent || got.Differ != at || got.Copies[0].Result != api.AuditDifferent || got.Copies[0].SHA256 == got.Copies[1].SHA256 {
		t.Errorf("revision %d differs: %+v", at, got)
	}

	r.renames("ada", 1) // The other node lacks this command.
	if got := verify(); got.Result != api.AuditIncomplete || got.Copies[1].Result != api.AuditMissing || !strings.Contains(got.Copies[1].Error, "has not reached") {
		t.Errorf("a copy that is behind: %+v", got)
	}
	r.node[n2].stop()
	if got := verify(); got.Result != api.AuditIncomplete || got.Copies[1].Error == "" || got.Copies[0].Result != api.AuditSame {
		t.Errorf("a server that is away: %+v", got)
	}
}

func TestJudgeAudit(t *testing.T) {
	sum := func(b byte) auditCopy {
		return auditCopy{AuditSum: rpc.AuditSum{AuditDigest: fsm.AuditDigest{Since: uint64(b), Sum: [32]byte{b &^ 0x80}}}}
	}
	away := auditCopy{err: errors.New("away")}
	const same, different, missing = api.AuditSame, api.AuditDifferent, api.AuditMissing
	for name, c := range map[string]struct {
		copies []auditCopy
		want   []string
		all    string
	}{
		"alike":                   {[]auditCopy{sum(1), sum(1), sum(1)}, []string{same, same, same}, same},
		"one that let rows go":    {[]auditCopy{sum(1), sum(0x81)}, []string{same, same}, same},
		"one of three":            {[]auditCopy{sum(1), sum(2), sum(1)}, []string{same, different, same}, different},
		"one of two":              {[]auditCopy{sum(1), sum(2)}, []string{different, different}, different},
		"two against two":         {[]auditCopy{sum(1), sum(2), sum(2), sum(1)}, []string{different, different, different, different}, different},
		"one away":                {[]auditCopy{sum(1), away, sum(1)}, []string{same, missing, same}, api.AuditIncomplete},
		"one away, one different": {[]auditCopy{sum(1), away, sum(2)}, []string{different, missing, different}, different},
		"all away":                {[]auditCopy{away}, []string{missing}, api.AuditIncomplete},
	} {
		got := compareAuditCopies(c.copies)
		if !slices.Equal(got, c.want) || auditResult(got) != c.all {
			t.Errorf("%s: %v, %s", name, got, auditResult(got))
		}
	}
}
