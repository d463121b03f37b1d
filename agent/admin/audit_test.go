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

	"github.com/ushercluster/usher/agent/admin/internal/statetest"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// renames renames the cluster n times, a minute apart, on behalf of the token whose ID is actor.
func (r *testCluster) renames(actor string, n int) {
	r.t.Helper()
	for i := range n {
		r.tr.Advance(time.Minute)
		p := fsm.Proposal{Actor: fsm.Actor{Kind: fsm.ActorToken, ID: actor, Via: n1}, Known: r.tr.FSM.View().Revision(),
			Command: &fsm.RenameCluster{Name: fmt.Sprintf("%s-%d", actor, i)}}
		_, err := r.tr.Apply(p)
		testkit.OK(r.t, err)
	}
}

// replica returns an independent copy of the state machine.
func (tr *sharedState) replica(t *testing.T) *fsm.FSM {
	t.Helper()
	s, err := tr.FSM.Snapshot()
	testkit.OK(t, err)
	var b bytes.Buffer
	_, err = s.WriteTo(&b)
	testkit.OK(t, err)
	f := fsm.New(fsm.Options{})
	testkit.OK(t, f.Restore(&b))
	return f
}

func TestAuditFindsAnActionUnderAllItsNames(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestCluster(t)
		c := r.client(n1, r.tok.Admin)
		_, err := c.Drain(t.Context(), "beta", api.StateChange{})
		testkit.OK(t, err)
		_, err = c.Activate(t.Context(), "beta", api.StateChange{})
		testkit.OK(t, err)
		_, err = c.CreateToken(t.Context(), api.TokenSpec{Name: "alice", Role: "viewer"})
		testkit.OK(t, err)

		for f, want := range map[api.AuditFilter]int{
			{Action: "node.drain", Variants: true}:                   1,
			{Action: "node.drain"}:                                   0,
			{Action: "node.state", Variants: true}:                   2,
			{Action: "token.create", Variants: true, Search: "Alic"}: 1,
		} {
			if l, err := c.Audit(t.Context(), f); err != nil || len(l.Items) != want {
				t.Errorf("Audit(%+v) = %d rows, %v; want %d", f, len(l.Items), err, want)
			}
		}
	})
}

func TestAuditFiltersByActorActionTargetAndTime(t *testing.T) {
	synctest.Test(t, testAuditFiltersByActorActionTargetAndTime)
}

func testAuditFiltersByActorActionTargetAndTime(t *testing.T) {
	r := newTestCluster(t)
	r.renames("ada", 3)
	r.renames("bob", 2)
	c := r.client(n1, r.tok.Admin)
	_, err := c.UpdateNode(context.Background(), "beta", api.NodeUpdate{Weight: new(50)})
	testkit.OK(t, err)
	now := r.tr.Now()
	for name, tt := range map[string]struct {
		f    api.AuditFilter
		want int
	}{
		"all":                   {api.AuditFilter{}, 6},
		"actor":                 {api.AuditFilter{Actor: "token:ada"}, 3},
		"action":                {api.AuditFilter{Action: "node.set"}, 1},
		"a node by name":        {api.AuditFilter{Target: "beta"}, 1},
		"a node by ID":          {api.AuditFilter{Target: string(n2)}, 1},
		"unknown target":        {api.AuditFilter{Target: "nobody"}, 0},
		"words in any case":     {api.AuditFilter{Search: "BET weight"}, 1},
		"a word is missing":     {api.AuditFilter{Search: "beta tags"}, 0},
		"a duration before now": {api.AuditFilter{Since: "90s"}, 3},
		"a time":                {api.AuditFilter{Since: now.Add(-90 * time.Second).Format(time.RFC3339), Actor: "token:bob"}, 2},
	} {
		l, err := c.Audit(context.Background(), tt.f)
		if err != nil || len(l.Items) != tt.want {
			t.Errorf("Audit(%s) = %d rows, %v; want %d", name, len(l.Items), err, tt.want)
		}
	}

	// An operator may not list tokens, but sees and finds their names.
	me, err := c.Whoami(t.Context())
	testkit.OK(t, err)
	_, err = c.SetSetting(t.Context(), "session.idle_timeout", "25m")
	testkit.OK(t, err)
	_, err = c.UnsetSetting(t.Context(), "session.idle_timeout")
	testkit.OK(t, err)
	l, err := r.client(n1, r.tok.Operator).Audit(t.Context(), api.AuditFilter{Actor: me.Name, Target: "session.idle_timeout"})
	testkit.OK(t, err)
	var rows []string
	for _, a := range l.Items {
		rows = append(rows, fmt.Sprint(a.ActorName, a.Changes))
	}
	if got, want := strings.Join(rows, ", "), me.Name+"[{ 25m 30m}], "+me.Name+"[{ 30m 25m}]"; got != want {
		t.Errorf("the changes by %s are %q, want %q", me.Name, got, want)
	}

	got := r.admin(request{method: "GET", path: "/v1/audit?since=yesterday"})
	if p := got.problem(t); p.Status != 400 || !strings.Contains(p.Next, "2h") {
		t.Errorf("GET /v1/audit?since=yesterday = %+v, want 400 with an example such as 2h", p)
	}
}

func TestAuditExportStartsWithArchiveAndResumes(t *testing.T) {
	synctest.Test(t, testAuditExportStartsWithArchiveAndResumes)
}

func testAuditExportStartsWithArchiveAndResumes(t *testing.T) {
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
	first := r.tr.FSM.View().Revision() - 2
	c := r.client(n1, r.tok.Operator)
	export := func(after uint64, f api.AuditFilter, opts ...api.Option) (revs []uint64, end uint64) {
		t.Helper()
		collect := func(a api.Audit) error { revs = append(revs, a.Revision); return nil }
		end, err := c.ExportAudit(context.Background(), f, after, collect, opts...)
		testkit.OK(t, err)
		return revs, end
	}
	revs, end := export(1, api.AuditFilter{})
	if !slices.Equal(revs, []uint64{2, 3, first, first + 1, first + 2}) || end != first+2 || !slices.Equal(asked, [][2]uint64{{2, first}}) {
		t.Errorf("ExportAudit = %d, ending at %d, with the archive reads %d; want 2, 3 and three rows from %d, in one read",
			revs, end, asked, first)
	}
	if revs, _ := export(1, api.AuditFilter{Actor: "token:old"}); !slices.Equal(revs, []uint64{2, 3}) {
		t.Errorf("ExportAudit of one actor = %d, want [2 3]", revs)
	}
	asked = nil
	if revs, end = export(first, api.AuditFilter{}); !slices.Equal(revs, []uint64{first + 1, first + 2}) || asked != nil {
		t.Errorf("ExportAudit after the first row in the state = %d with the archive reads %d, want two rows and no read", revs, asked)
	}
	done := make(chan []uint64)
	go func() {
		revs, _ := export(end, api.AuditFilter{}, api.WaitIndex(end, time.Minute))
		done <- revs
	}()
	r.renames("bob", 1)
	if revs := <-done; !slices.Equal(revs, []uint64{end + 1}) {
		t.Errorf("a blocking ExportAudit = %d, want only the new row %d", revs, end+1)
	}
	broken = true
	if _, err := c.ExportAudit(context.Background(), api.AuditFilter{}, 0, func(api.Audit) error { return nil }); err == nil {
		t.Error("ExportAudit succeeded although the archive failed midway, want an error")
	}
}

func TestVerifyAuditReportsDifferingAndMissingCopies(t *testing.T) {
	synctest.Test(t, testVerifyAuditReportsDifferingAndMissingCopies)
}

func testVerifyAuditReportsDifferingAndMissingCopies(t *testing.T) {
	r := newTestCluster(t)
	r.renames("ada", 5)
	c := r.client(n1, r.tok.Operator)
	verify := func() api.AuditCheck {
		t.Helper()
		got, err := c.VerifyAudit(context.Background())
		testkit.OK(t, err)
		return got
	}
	if got := verify(); got.Result != api.AuditSame || len(got.Copies) != 2 ||
		got.Copies[1].Node.Name != "beta" || got.Copies[1].Rows != 5 {
		t.Errorf("VerifyAudit of equal copies = %+v, want the result same and five rows on beta", got)
	}

	// Give beta a copy in which one row differs.
	forged := r.tr.replica(t)
	other := statetest.New()
	other.FSM = forged
	other.Advance(r.tr.Now().Sub(other.Now()))
	lie := &testCluster{t: t, tr: &sharedState{State: other}}
	lie.renames("eve", 1)
	r.renames("ada", 1)
	at := r.tr.FSM.View().Revision()
	for _, who := range []*testCluster{r, lie} {
		who.renames("bob", 3)
	}
	v := forged.View()
	r.node[n2].b.behind.Store(&v)
	if got := verify(); got.Result != api.AuditDifferent || got.Differ != at ||
		got.Copies[0].Result != api.AuditDifferent || got.Copies[0].SHA256 == got.Copies[1].SHA256 {
		t.Errorf("VerifyAudit = %+v, want a difference at revision %d", got, at)
	}

	r.renames("ada", 1) // The copy on beta does not get this command.
	if got := verify(); got.Result != api.AuditIncomplete || got.Copies[1].Result != api.AuditMissing ||
		!strings.Contains(got.Copies[1].Error, "has not reached") {
		t.Errorf("VerifyAudit with a lagging copy = %+v, want incomplete, with beta missing", got)
	}
	r.node[n2].stop()
	if got := verify(); got.Result != api.AuditIncomplete || got.Copies[1].Error == "" || got.Copies[0].Result != api.AuditSame {
		t.Errorf("VerifyAudit with an unreachable node = %+v, want incomplete, with an error for beta", got)
	}
}
