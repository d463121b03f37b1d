package admin

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/admin/internal/statetest"
	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/cluster/consensus"
	"github.com/ushercluster/usher/agent/cluster/rpc"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

func TestWritesHonorIfMatchAndIfNoneMatch(t *testing.T) {
	synctest.Test(t, testWritesHonorIfMatchAndIfNoneMatch)
}

func testWritesHonorIfMatchAndIfNoneMatch(t *testing.T) {
	r := newTestCluster(t)
	set := func(value string, h map[string]string) reply {
		return r.admin(request{method: "PUT", path: "/v1/settings/log.level", body: `{"value": "` + value + `"}`, header: h})
	}
	first := set("debug", map[string]string{"If-None-Match": "*"})
	if first.status != 200 {
		t.Fatalf("PUT with If-None-Match: * = %d %s, want 200", first.status, first.body)
	}
	etag := first.header.Get("ETag")
	cases := []struct {
		name   string
		header map[string]string
		status int
		code   api.Code
	}{
		{"absent again", map[string]string{"If-None-Match": "*"}, 412, api.CodePrecondition},
		{"matches", map[string]string{"If-Match": etag}, 200, ""},
		{"outdated", map[string]string{"If-Match": etag}, 412, api.CodePrecondition},
		{"without quotes", map[string]string{"If-Match": strings.Trim(etag, `"`)}, 400, api.CodeInvalid},
		{"weak", map[string]string{"If-Match": "W/" + etag}, 400, api.CodeInvalid},
		{"any", map[string]string{"If-Match": "*"}, 200, ""},
		{"both", map[string]string{"If-Match": etag, "If-None-Match": "*"}, 400, api.CodeInvalid},
		{"zero", map[string]string{"If-Match": `"0"`}, 400, api.CodeInvalid},
		{"the highest number stands for absent", map[string]string{"If-Match": `"18446744073709551615"`}, 400, api.CodeInvalid},
	}
	for i, c := range cases {
		runStep(t, c.name, func(t *testing.T) {
			before := fsm.LogLevel.In(r.tr.FSM.View())
			got := set([]string{"warn", "error"}[i%2], c.header)
			if got.status != c.status {
				t.Fatalf("PUT = %d, want %d: %s", got.status, c.status, got.body)
			}
			if c.code == "" {
				return
			}
			if p := got.problem(t); p.Code != c.code || p.Next == "" && c.code == api.CodePrecondition {
				t.Errorf("PUT = %s, want the code %s, with a next step for a failed precondition", got.body, c.code)
			}
			if now := fsm.LogLevel.In(r.tr.FSM.View()); now != before {
				t.Errorf("the setting is %s after a rejected PUT, want %s", now, before)
			}
		})
	}
	absent := r.admin(request{
		method: "PUT", path: "/v1/settings/door.show_node", body: `{"value": "true"}`, header: map[string]string{"If-Match": `"5"`},
	})
	if absent.status != 412 {
		t.Errorf("PUT with If-Match on an unset setting = %d %s, want 412", absent.status, absent.body)
	}
	absent = r.admin(request{
		method: "PUT", path: "/v1/settings/door.show_node", body: `{"value": "true"}`, header: map[string]string{"If-Match": "*"},
	})
	if absent.status != 412 || r.tr.FSM.View().SettingRow("door.show_node") != nil {
		t.Errorf("PUT with If-Match: * on an unset setting = %d %s, want 412 and nothing stored", absent.status, absent.body)
	}
	// A route that cannot check a precondition must not ignore it.
	got := r.admin(request{
		method: "POST", path: "/v1/tokens", body: `{"name":"x","role":"viewer"}`, header: map[string]string{"If-None-Match": "*"},
	})
	if got.status != 400 || len(r.tr.FSM.View().Tokens()) != 5 {
		t.Errorf("POST /v1/tokens with a precondition = %d %s, want 400 and no new token", got.status, got.body)
	}
}

// A GET with a matching etag returns 304, except for responses that include more than the stored row and so may have changed.
func TestMatchingEtagReturnsNotModified(t *testing.T) {
	synctest.Test(t, testMatchingEtagReturnsNotModified)
}

func testMatchingEtagReturnsNotModified(t *testing.T) {
	r := newTestCluster(t)
	etag := r.admin(request{method: "PUT", path: "/v1/settings/log.level", body: `{"value": "warn"}`}).header.Get("ETag")
	for header, want := range map[string]int{etag: 304, "W/" + etag: 304, `"1", ` + etag: 304, "*": 304, `"1"`: 200, "": 200} {
		got := r.admin(request{method: "GET", path: "/v1/settings/log.level", header: map[string]string{"If-None-Match": header}})
		if got.status != want || got.header.Get("ETag") != etag || want == 304 && len(got.body) > 0 {
			t.Errorf("GET with If-None-Match: %s = %d %s, want %d with the etag", header, got.status, got.body, want)
		}
	}
	node := r.admin(request{method: "GET", path: "/v1/nodes/" + string(n1)})
	again := r.admin(request{
		method: "GET", path: "/v1/nodes/" + string(n1), header: map[string]string{"If-None-Match": node.header.Get("ETag")},
	})
	if node.header.Get("ETag") == "" || again.status != 200 {
		t.Errorf("a conditional GET of a node, whose load changes, = %d, want 200 and an etag", again.status)
	}
}

func TestEtagInTheBodyWorksInIfMatch(t *testing.T) { synctest.Test(t, testEtagInTheBodyWorksInIfMatch) }

func testEtagInTheBodyWorksInIfMatch(t *testing.T) {
	r := newTestCluster(t)
	c := r.client(n1, r.tok.Admin)
	n, err := c.Node(context.Background(), "beta")
	testkit.OK(t, err)
	weight := 50
	n, err = c.UpdateNode(context.Background(), "beta", api.NodeUpdate{Weight: &weight}, api.IfMatch(n.Etag))
	if err != nil || n.Weight != 50 {
		t.Fatalf("UpdateNode with the current etag = %+v, %v; want weight 50", n, err)
	}
	_, err = c.UpdateNode(context.Background(), "beta", api.NodeUpdate{Weight: &weight}, api.IfMatch("1"))
	if p, ok := errors.AsType[*api.Problem](err); !ok || p.Code != api.CodePrecondition || p.Status != 412 {
		t.Errorf("UpdateNode with an outdated etag = %v, want 412", err)
	}
}

func TestRepeatedWriteWithTheSameIdempotencyKeyReturnsTheFirstResult(t *testing.T) {
	testtier.Cluster(t, "takes more than a second")
	synctest.Test(t, testRepeatedWriteWithTheSameIdempotencyKeyReturnsTheFirstResult)
}

func testRepeatedWriteWithTheSameIdempotencyKeyReturnsTheFirstResult(t *testing.T) {
	r := newTestCluster(t)
	ctx := context.Background()
	c := r.client(n1, r.tok.Operator)
	a, err := c.RunTask(ctx, "sales", api.Idempotent("monday"))
	testkit.OK(t, err)
	applied := r.tr.FSM.View().Revision()
	// The repeated request goes through another node.
	b, err := r.client(n2, r.tok.Operator).RunTask(ctx, "sales", api.Idempotent("monday"))
	if err != nil || b.ID != a.ID || r.tr.FSM.View().Revision() != applied {
		t.Errorf("a repeated RunTask = %s, want %s; the revision is %d, want %d (%v)", b.ID, a.ID, r.tr.FSM.View().Revision(), applied, err)
	}
	// Another caller uses the same key, which must not return the first caller's run.
	other, err := r.client(n1, r.tok.Admin).RunTask(ctx, "sales", api.Idempotent("monday"))
	if err != nil || other.ID == a.ID {
		t.Errorf("RunTask with another caller's key = %s, %v; want a new run", other.ID, err)
	}
	r.tr.FillMemory(t)
	late, err := c.RunTask(ctx, "sales", api.Idempotent("monday"))
	if err != nil || late.ID != a.ID {
		t.Errorf("a late repeat of RunTask = %s, want %s (%v)", late.ID, a.ID, err)
	}
	for _, key := range []string{strings.Repeat("k", 129), "two words", "caf\u00e9"} {
		got := r.admin(request{method: "POST", path: "/v1/tasks/sales/run", header: map[string]string{api.HeaderIdempotency: key}})
		if got.status != 400 {
			t.Errorf("RunTask with the invalid key %.10q = %d, want 400", key, got.status)
		}
	}
}

func TestCreatingATokenTwiceWithOneIdempotencyKeyIsAConflict(t *testing.T) {
	synctest.Test(t, testCreatingATokenTwiceWithOneIdempotencyKeyIsAConflict)
}

func testCreatingATokenTwiceWithOneIdempotencyKeyIsAConflict(t *testing.T) {
	r := newTestCluster(t)
	c := r.client(n1, r.tok.Admin)
	ctx := context.Background()
	first, err := c.CreateToken(ctx, api.TokenSpec{Name: "bot", Role: "viewer", TTL: api.Duration(time.Hour)}, api.Idempotent("bot"))
	testkit.OK(t, err)
	if first.Expires != r.tr.Now().Add(time.Hour) || first.State != api.TokenValid {
		t.Errorf("CreateToken = %+v, want a valid token for an hour", first)
	}
	if _, err := r.client(n1, first.Secret).Whoami(ctx); err != nil {
		t.Errorf("Whoami with the new token = %v, want success", err)
	}
	_, err = c.CreateToken(ctx, api.TokenSpec{Name: "bot", Role: "viewer"}, api.Idempotent("bot"))
	if p, ok := errors.AsType[*api.Problem](err); !ok || p.Code != api.CodeConflict {
		t.Errorf("a repeated CreateToken = %v, want the problem conflict", err)
	}
	list, err := c.Tokens(ctx)
	if err != nil || strings.Contains(mustJSON(t, list), first.Secret) {
		t.Errorf("Tokens = %+v, %v; want a list without the secret", list, err)
	}
}

func TestInvalidRequestsGetASpecificProblem(t *testing.T) {
	synctest.Test(t, testInvalidRequestsGetASpecificProblem)
}

func testInvalidRequestsGetASpecificProblem(t *testing.T) {
	r := newTestCluster(t)
	cases := []struct {
		name, method, path, body string
		status                   int
		code                     api.Code
		detail                   string
	}{
		{"value out of range", "PUT", "/v1/settings/log.level", `{"value": "loud"}`, 422, api.CodeInvalid, "debug, info, warn, error"},
		{"unknown setting", "PUT", "/v1/settings/log.levl", `{"value": "info"}`, 404, api.CodeNotFound, "did you mean log.level?"},
		{"beyond what the state checks", "PUT", "/v1/settings/door.document_patterns", `{"value": "/doc"}`, 422, api.CodeInvalid, "needs {document}"},
		{
			"import of a bad one changes nothing", "POST", "/v1/settings/import",
			`{"settings": {"log.level": "debug", "door.max_body_bytes": "much"}}`, 422, api.CodeInvalid, "door.max_body_bytes",
		},
		{"import of none", "POST", "/v1/settings/import", `{"settings": {}}`, 422, api.CodeInvalid, ""},
		{"cron", "PUT", "/v1/tasks/t", `{"document": "d", "cron": "bad"}`, 422, api.CodeInvalid, "5 are needed"},
		{"neither cron nor interval", "PUT", "/v1/tasks/t", `{"document": "d"}`, 422, api.CodeInvalid, "either"},
		{"name", "PUT", "/v1/tasks/-no", `{"document": "d", "every": "1h"}`, 422, api.CodeInvalid, "-no"},
		{"no such task", "POST", "/v1/tasks/nope/run", ``, 404, api.CodeNotFound, "nope"},
		{"role", "POST", "/v1/tokens", `{"name": "x", "role": "god"}`, 422, api.CodeInvalid, "viewer, runner, operator"},
		{"ttl", "POST", "/v1/tokens", `{"name": "x", "role": "viewer", "ttl": "-1s"}`, 422, api.CodeInvalid, "must not be negative"},
		{"replace nobody", "POST", "/v1/join-tokens", `{"replace": "nobody"}`, 404, api.CodeNotFound, "nobody"},
		{"node", "PATCH", "/v1/nodes/delta", `{"weight": 1}`, 404, api.CodeNotFound, "delta"},
		{"weight", "PATCH", "/v1/nodes/beta", `{"weight": 0}`, 422, api.CodeInvalid, "1 to 1000"},
		{"nothing to change", "PATCH", "/v1/nodes/beta", `{}`, 422, api.CodeInvalid, ""},
		{"deadline of standby", "POST", "/v1/nodes/beta/standby", `{"deadline": "1m"}`, 422, api.CodeInvalid, "drain"},
		{"remove without majority", "DELETE", "/v1/nodes/beta", ``, 409, api.Code(fsm.CodeState), "majority"},
		{"no voter", "POST", "/v1/central/move", `{"to": "gamma"}`, 409, api.Code(fsm.CodeState), "voter"},
		{"nobody can take the role", "POST", "/v1/central/move", ``, 409, api.CodeConflict, "no other live voter"},
		{"session", "DELETE", "/v1/sessions/none", ``, 404, api.CodeNotFound, "none"},
		{"occurrence ID", "GET", "/v1/occurrences/sales", ``, 400, api.CodeInvalid, "TASK@DUE"},
		{"document with a control character", "PUT", "/v1/tasks/x", `{"document": "a\u0000b", "every": "1h"}`, 422, api.CodeInvalid, "control character"},
		{"start beyond all clocks", "PUT", "/v1/tasks/x", `{"document": "a", "every": "1h", "start": "2300-01-01T00:00:00Z"}`, 422, api.CodeInvalid, "1970 to 2200"},
		{"occurrence", "GET", "/v1/occurrences/sales@2026-01-01T00:00:00Z", ``, 404, api.CodeNotFound, "sales"},
		{"document", "GET", "/v1/documents/none", ``, 404, api.CodeNotFound, "none"},
		{"engine", "GET", "/v1/engines/alpha/none", ``, 404, api.CodeNotFound, "none"},
		{"cluster name", "POST", "/v1/cluster/rename", `{"name": "A B"}`, 422, api.CodeInvalid, "cluster name"},
	}
	for _, c := range cases {
		runStep(t, c.name, func(t *testing.T) {
			got := r.admin(request{method: c.method, path: c.path, body: c.body})
			if got.status != c.status {
				t.Fatalf("%s %s = %d, want %d: %s", c.method, c.path, got.status, c.status, got.body)
			}
			p := got.problem(t)
			if p.Code != c.code || !strings.Contains(p.Detail+p.Next, c.detail) {
				t.Errorf("%s %s = %s, want the code %q with %q", c.method, c.path, got.body, c.code, c.detail)
			}
			if strings.Count(p.Detail, "setting ") > 1 {
				t.Errorf("the detail is %q, want the setting named at most once", p.Detail)
			}
		})
	}
	if v := r.tr.FSM.View(); len(v.SettingRows()) != 0 {
		t.Errorf("the rejected requests stored the settings %v, want none", v.SettingRows())
	}
}

func TestUnknownOutcomeIs504AndInternalErrorsAreHidden(t *testing.T) {
	synctest.Test(t, testUnknownOutcomeIs504AndInternalErrorsAreHidden)
}

func testUnknownOutcomeIs504AndInternalErrorsAreHidden(t *testing.T) {
	r := newTestCluster(t)
	r.node[n1].b.onApply = func(fsm.Proposal) error { return consensus.ErrUnknown }
	got := r.admin(request{method: "POST", path: "/v1/tasks/sales/run"})
	if p := got.problem(t); got.status != 504 || p.Code != api.CodeUnknownOutcome || !strings.Contains(p.Next, "Idempotency-Key") {
		t.Errorf("a write with an unknown outcome = %d %s, want 504 that suggests Idempotency-Key", got.status, got.body)
	}
	r.node[n1].b.onApply = func(fsm.Proposal) error { return errors.New("the disk is on fire at /secret/path") }
	got = r.admin(request{method: "POST", path: "/v1/tasks/sales/run"})
	if p := got.problem(t); got.status != 500 || p.Code != api.CodeInternal || strings.Contains(string(got.body), "secret") {
		t.Errorf("a write with an internal error = %d %s, want 500 without the error's text", got.status, got.body)
	}
}

func TestCommandsRecordWhoSentThemAndWhere(t *testing.T) {
	synctest.Test(t, testCommandsRecordWhoSentThemAndWhere)
}

func testCommandsRecordWhoSentThemAndWhere(t *testing.T) {
	r := newTestCluster(t)
	ctx := context.Background()
	var seen []fsm.Actor
	r.node[n1].b.onApply = func(p fsm.Proposal) error {
		seen = append(seen, p.Actor)
		return nil
	}
	for _, c := range []*api.Client{r.client(n1, r.tok.Admin), r.client(n2, r.tok.Admin), r.local(n1), r.local(n2)} {
		_, err := c.RenameCluster(ctx, "other")
		testkit.OK(t, err)
	}
	want := []fsm.Actor{
		{Kind: fsm.ActorToken, ID: statetest.TokenID(r.tok.Admin), Via: n1, From: r.hub.IP()},
		{Kind: fsm.ActorToken, ID: statetest.TokenID(r.tok.Admin), Via: n2, From: r.hub.IP()},
		{Kind: fsm.ActorLocal, ID: "root", Via: n1}, {Kind: fsm.ActorLocal, ID: "root", Via: n2},
	}
	for i, a := range want {
		if seen[i] != a {
			t.Errorf("command %d has the actor %+v, want %+v", i, seen[i], a)
		}
	}
}

// TestWriteWaitsUntilItsNodeHasAppliedIt writes through a node whose state lags behind. When the response arrives, that node must
// have the write.
func TestWriteWaitsUntilItsNodeHasAppliedIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestCluster(t)
		defer r.close()
		b := r.node[n2].b
		news := make(chan struct{})
		old := b.View().WithNewer(news)
		b.behind.Store(&old)
		write := func(value string) <-chan reply {
			done := make(chan reply, 1)
			go func() {
				done <- r.overTCP(n2, request{
					method: "PUT", path: "/v1/settings/log.level", body: `{"value": "` + value + `"}`, token: r.tok.Admin,
				})
			}()
			return done
		}
		done := write("debug")
		time.Sleep(rest.CatchUpTimeout - time.Second)
		if fsm.LogLevel.In(r.tr.FSM.View()) != "debug" || fsm.LogLevel.In(b.View()) == "debug" {
			t.Fatal("the write is not committed or the node does not lag; the test needs both")
		}
		select {
		case got := <-done:
			t.Fatalf("the write returned %d %s before the node had applied it, want it to wait", got.status, got.body)
		default:
		}
		b.behind.Store(nil)
		close(news)
		if got := <-done; got.status != 200 || !strings.Contains(string(got.body), "debug") {
			t.Errorf("the write after the node caught up = %d %s, want 200 with debug", got.status, got.body)
		}
		old = b.View().WithNewer(make(chan struct{}))
		b.behind.Store(&old)
		if got := <-write("warn"); got.status != 503 || got.problem(t).Code != api.CodeBehind {
			t.Errorf("a write through a node that stays behind = %d %s, want 503 with the problem behind", got.status, got.body)
		}
		b.behind.Store(nil)
	})
}

func TestEveryNodeReportsAnOverloadedLeader(t *testing.T) {
	synctest.Test(t, testEveryNodeReportsAnOverloadedLeader)
}

func testEveryNodeReportsAnOverloadedLeader(t *testing.T) {
	r := newTestCluster(t)
	full := &consensus.NotSentError{Err: consensus.ErrBusy}
	r.node[n1].b.onApply = func(fsm.Proposal) error { return full }
	for _, id := range []peer.ID{n1, n2} {
		got := r.overTCP(id, request{method: "PUT", path: "/v1/settings/log.level", body: `{"value": "warn"}`, token: r.tok.Admin})
		if p := got.problem(t); got.status != 503 || p.Code != api.CodeBusy || got.header.Get("Retry-After") != "1" || p.Next == "" {
			t.Errorf("a write at %s = %d with Retry-After %q: %s; want 503 busy with Retry-After 1",
				id, got.status, got.header.Get("Retry-After"), got.body)
		}
	}
	_, err := r.node[n2].f.Apply(context.Background(), n1, localRun(1))
	var not *consensus.NotSentError
	if !errors.Is(err, consensus.ErrBusy) || !errors.As(err, &not) {
		t.Errorf("Apply from a follower = %v, want NotSentError with ErrBusy", err)
	}
}

func TestErrorSaysWhetherWriteMayHaveBeenApplied(t *testing.T) {
	synctest.Test(t, testErrorSaysWhetherWriteMayHaveBeenApplied)
}

func testErrorSaysWhetherWriteMayHaveBeenApplied(t *testing.T) {
	r := newTestCluster(t)
	alone := &consensus.QuorumError{Reachable: 1, Voters: 3}
	for _, tc := range []struct {
		err       error
		status    int
		code      api.Code
		maybeDone bool
	}{
		{alone, 503, api.CodeNoQuorum, false},
		{fmt.Errorf("%w: %w", alone, consensus.ErrUnknown), 503, api.CodeNoQuorum, true},
		{consensus.ErrUnknown, 504, api.CodeUnknownOutcome, true},
		{consensus.ErrBusy, 503, api.CodeBusy, false},
		{fmt.Errorf("%w: %w", consensus.ErrUnknown, consensus.ErrBusy), 504, api.CodeUnknownOutcome, true},
		{consensus.ErrDenied, 403, api.CodeDenied, false},
		{fmt.Errorf("%w: %w", consensus.ErrUnknown, consensus.ErrDenied), 504, api.CodeUnknownOutcome, true},
		{consensus.ErrClosed, 503, api.CodeClosing, false},
		{fmt.Errorf("%w: %w", consensus.ErrUnknown, consensus.ErrClosed), 504, api.CodeUnknownOutcome, true},
	} {
		r.node[n1].b.onApply = func(fsm.Proposal) error { return tc.err }
		got := r.admin(request{method: "PUT", path: "/v1/settings/log.level", body: `{"value": "warn"}`})
		if p := got.problem(t); got.status != tc.status || p.Code != tc.code || p.MaybeDone != tc.maybeDone {
			t.Errorf("a write that fails with %v = %d %s, want %d %s, maybe done: %t",
				tc.err, got.status, got.body, tc.status, tc.code, tc.maybeDone)
		}
	}
}

func TestMalformedRequestBodiesAreExplained(t *testing.T) {
	synctest.Test(t, testMalformedRequestBodiesAreExplained)
}

func testMalformedRequestBodiesAreExplained(t *testing.T) {
	r := newTestCluster(t)
	cases := []struct {
		name, body, contentType string
		status                  int
		says                    string
	}{
		{"empty", "", "", 400, "must be a JSON object"},
		{"white space", "  \n", "", 400, "must be a JSON object"},
		{"not JSON", "document: sales", "", 400, "not JSON"},
		{"cut off", `{"document": "sales"`, "", 400, "not JSON"},
		{"garbage behind", `{"document": "sales", "every": "1h"} x`, "", 400, "more data after"},
		{"two values", `{"document": "sales", "every": "1h"}{}`, "", 400, "more data after"},
		{"array", `[]`, "", 400, "must be a JSON object"},
		{"null", `null`, "", 400, "must be a JSON object"},
		{"text", `"x"`, "", 400, "must be a JSON object"},
		{"unknown field", `{"document": "sales", "evry": "1h"}`, "", 400, "did you mean every?"},
		{"far from any field", `{"document": "sales", "colour": "red"}`, "", 400, "valid names are: attempts, catch_up"},
		{"other case", `{"Document": "sales", "every": "1h"}`, "", 400, "did you mean document?"},
		{"twice", `{"document": "a", "document": "b", "every": "1h"}`, "", 400, "twice"},
		{"wrong type", `{"document": 5, "every": "1h"}`, "", 400, "document is a number and must be a string"},
		{"a number for a duration", `{"document": "d", "every": 3600}`, "", 400, "every is a number and must be a string such as"},
		{"a huge number", `{"document": "d", "every": "1h", "attempts": 1e99}`, "", 400, "must be a whole number"},
		{"duration as a number", `{"document": "sales", "every": 3600}`, "", 400, "every"},
		{"no duration", `{"document": "sales", "every": "hourly"}`, "", 400, `"hourly" is not a duration`},
		{"fraction", `{"document": "sales", "every": "1h", "attempts": 1.5}`, "", 400, "attempts"},
		{"of the list, not the request", `{"name": "x", "document": "sales", "every": "1h"}`, "", 400, "no field name"},
		{"deep", strings.Repeat(`{"document":`, 40) + "1" + strings.Repeat("}", 40), "", 400, "nested too deeply"},
		{"too large", `{"document": "` + strings.Repeat("x", rest.MaxBody) + `"}`, "", 413, "larger than 1048576 bytes"},
		{"form", `{"document": "sales", "every": "1h"}`, "application/x-www-form-urlencoded", 415, "application/json"},
		{"plain text, as a page of another site can send", `{"document": "sales", "every": "1h"}`, "text/plain", 415, "application/json"},
		{"with a charset", `{"document": "sales", "every": "1h"}`, "application/json; charset=utf-8", 200, ""},
	}
	for _, c := range cases {
		runStep(t, c.name, func(t *testing.T) {
			q := request{method: "PUT", path: "/v1/tasks/t", body: c.body}
			if c.contentType != "" {
				q.header = map[string]string{"Content-Type": c.contentType}
			}
			got := r.admin(q)
			if got.status != c.status {
				t.Fatalf("PUT = %d, want %d: %s", got.status, c.status, got.body)
			}
			if got.status == 200 {
				return
			}
			if p := got.problem(t); !strings.Contains(p.Detail+" "+p.Next, c.says) {
				t.Errorf("PUT = %s, want it to say %q", got.body, c.says)
			}
		})
	}
	if got := r.admin(request{method: "POST", path: "/v1/tasks/sales/resume", body: `{}`}); got.status != 400 {
		t.Errorf("a body on a route that takes none = %d, want 400", got.status)
	}
	if got := r.admin(request{method: "POST", path: "/v1/nodes/beta/drain"}); got.status != 200 {
		t.Errorf("a request without its optional body = %d %s, want 200", got.status, got.body)
	}
	if r.tr.FSM.View().Task("t") == nil {
		t.Error("the task is missing, want the valid body stored")
	}
}

// FuzzDecode checks that accepted input is exactly one object whose fields survive a round trip:
// nothing that was sent is dropped silently.
func FuzzDecode(f *testing.F) {
	for _, s := range []string{
		`{"document":"sales","every":"1h"}`, `{"weight":1,"tags":["a"]}`, `{"settings":{"a":"b"},"reset":true}`,
		`{"document":null}`, `{}`, `[]`, `{"a":{"a":{}}}`, `{"tags":[[]]}`, "{\"\xff\":1}",
	} {
		f.Add([]byte(s), true)
	}
	types := []reflect.Type{}
	seen := map[reflect.Type]bool{}
	for _, rt := range allRoutes() {
		if rt.In != nil && !seen[rt.In] && !reflect.PointerTo(rt.In).Implements(reflect.TypeFor[rpc.Body]()) {
			seen[rt.In] = true
			types = append(types, rt.In)
		}
	}
	f.Fuzz(func(t *testing.T, b []byte, closed bool) {
		if len(b) > rest.MaxBody || len(strings.TrimSpace(string(b))) == 0 {
			return
		}
		for _, typ := range types {
			v := reflect.New(typ)
			if err := rest.DecodeJSON(b, v.Interface(), closed); err != nil {
				if p, ok := err.(*api.Problem); !ok || p.Status != 400 || p.Detail == "" {
					t.Fatalf("DecodeJSON = %T %v, want a problem with status 400 and a detail", err, err)
				}
				continue
			}
			if !json.Valid(b) {
				t.Fatalf("DecodeJSON accepted %q, want an error for invalid JSON", b)
			}
			again := reflect.New(typ)
			out, err := json.Marshal(v.Interface())
			if err != nil {
				continue // RFC 3339 cannot represent this year.
			}
			if err := rest.DecodeJSON(out, again.Interface(), closed); err != nil {
				t.Fatalf("DecodeJSON into %s of %s, the encoding of %q, = %v, want success", typ, out, b, err)
			}
		}
	})
}
