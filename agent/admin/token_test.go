package admin

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm"
)

func TestTokenLifecycle(t *testing.T) { synctest.Test(t, testTokenLifecycle) }

func testTokenLifecycle(t *testing.T) {
	r := newTestCluster(t)
	ctx, c := context.Background(), r.client(n2, r.tok.admin)
	made, err := c.CreateToken(ctx, api.TokenSpec{Name: "ci", Role: "runner", Documents: []string{"sales*"}})
	if err != nil || !made.Expires.Equal(r.tr.Now().Add(90*24*time.Hour)) || !cmp.Equal(made.Documents, []string{"sales*"}) {
		t.Fatalf("%+v, %v", made.Token, err)
	}
	ever, err := c.CreateToken(ctx, api.TokenSpec{Name: "ever", Role: "viewer", NeverExpires: true})
	if err != nil || !ever.Expires.IsZero() {
		t.Errorf("a token without end: %+v, %v", ever.Token, err)
	}
	if _, err := c.CreateToken(ctx, api.TokenSpec{Name: "x", Role: "viewer", NeverExpires: true, TTL: api.Duration(time.Hour)}); err == nil {
		t.Error("a token without end has a ttl")
	}
	next, err := c.RotateToken(ctx, made.ID, api.TokenRotation{Overlap: api.Duration(time.Hour)})
	if err != nil || next.Role != "runner" || next.Name != "ci" || !cmp.Equal(next.Documents, made.Documents) || next.Secret == made.Secret {
		t.Fatalf("rotated: %+v, %v", next.Token, err)
	}
	for _, secret := range []string{made.Secret, next.Secret} {
		if who, err := r.client(n1, secret).Whoami(ctx); err != nil || !cmp.Equal(who.Documents, made.Documents) {
			t.Errorf("%+v, %v", who, err)
		}
	}
	r.tr.advance(time.Hour)
	if _, err := r.client(n1, made.Secret).Whoami(ctx); err == nil {
		t.Error("the old token is good after the overlap")
	}
	if got, err := c.Token(ctx, made.ID); err != nil || got.State != api.TokenExpired {
		t.Errorf("%+v, %v", got, err)
	}
	if now, err := c.RotateToken(ctx, next.ID, api.TokenRotation{}); err != nil || now.State != api.TokenValid {
		t.Errorf("%+v, %v", now, err)
	}
	if got, err := c.Token(ctx, next.ID); err != nil || got.State != api.TokenRevoked {
		t.Errorf("without an overlap: %+v, %v", got, err)
	}
}

func TestSignOut(t *testing.T) { synctest.Test(t, testSignOut) }

func testSignOut(t *testing.T) {
	r := newTestCluster(t)
	ctx := context.Background()
	viewer, _ := checkToken(r.tr.fsm.View(), r.tok.viewer, r.tr.Now())
	for name, c := range map[string]struct {
		by   *api.Client
		good bool
	}{
		"its own": {r.client(n1, r.tok.viewer), true}, "an admin": {r.client(n2, r.tok.admin), true}, "the socket": {r.local(n1), true},
		"an operator": {r.client(n1, r.tok.operator), false}, "an operator at a follower": {r.client(n2, r.tok.operator), false},
	} {
		r.tr.advance(time.Second)
		got, err := c.by.SignOutToken(ctx, viewer.id)
		if (err == nil) != c.good || c.good && !got.SignedOut.Equal(r.tr.Now()) {
			t.Errorf("%s: %+v, %v", name, got, err)
		}
	}
}

// TestOlderClustersGetOlderCommands checks which command creates a token while some node does not know IssueToken.
func TestOlderClustersGetOlderCommands(t *testing.T) {
	old := &fsm.Cluster{FeatureLevel: fsm.KindIssueToken.Level() - 1}
	for _, c := range []struct {
		cmd  fsm.IssueToken
		want fsm.Kind
	}{
		{fsm.IssueToken{Role: fsm.RoleOperator}, fsm.KindCreateToken}, {fsm.IssueToken{Role: "root"}, fsm.KindCreateToken},
		{fsm.IssueToken{Role: fsm.RoleRunner}, fsm.KindIssueToken}, {fsm.IssueToken{Role: fsm.RoleViewer, Tags: []string{"a"}}, fsm.KindIssueToken},
		{fsm.IssueToken{Replaces: "x"}, fsm.KindIssueToken},
	} {
		if got := fsm.KindOf(compatibleCommand(old, &c.cmd)); got != c.want {
			t.Errorf("%+v: %s, want %s", c.cmd, got, c.want)
		}
		if got := fsm.KindOf(compatibleCommand(&fsm.Cluster{FeatureLevel: fsm.FeatureLevel}, &c.cmd)); got != fsm.KindIssueToken {
			t.Errorf("%+v at the newest level: %s", c.cmd, got)
		}
	}
}

func TestWarnsThatTheTokenExpires(t *testing.T) { synctest.Test(t, testWarnsThatTheTokenExpires) }

func testWarnsThatTheTokenExpires(t *testing.T) {
	r := newTestCluster(t)
	ctx := context.Background()
	for ttl, want := range map[time.Duration]bool{api.ExpirySoon - time.Hour: true, api.ExpirySoon + time.Hour: false} {
		made, err := r.client(n1, r.tok.admin).CreateToken(ctx, api.TokenSpec{Name: "bot", Role: "viewer", TTL: api.Duration(ttl)})
		if err != nil {
			t.Fatal(err)
		}
		s, err := r.client(n1, made.Secret).Status(ctx)
		if got := strings.Contains(strings.Join(s.Warnings, "\n"), "token bot"); err != nil || got != want || made.EndsSoon(r.tr.Now()) != want {
			t.Errorf("%s before its end: %q, %v", ttl, s.Warnings, err)
		}
	}
}

// Absurd times are refused, not clamped.
func TestAbsurdTimes(t *testing.T) { synctest.Test(t, testAbsurdTimes) }

func testAbsurdTimes(t *testing.T) {
	r := newTestCluster(t)
	ctx := context.Background()
	c := r.client(n2, r.tok.admin)
	for name, call := range map[string]func(d api.Duration) error{
		"join token": func(d api.Duration) error { _, err := c.CreateJoinToken(ctx, api.JoinTokenSpec{TTL: d}); return err },
		"token": func(d api.Duration) error {
			_, err := c.CreateToken(ctx, api.TokenSpec{Name: "x", Role: "viewer", TTL: d})
			return err
		},
		"drain": func(d api.Duration) error { _, err := c.Drain(ctx, "beta", api.StateChange{Deadline: d}); return err },
	} {
		var p *api.Problem
		if err := call(api.Duration(20 * 365 * 24 * time.Hour)); !errors.As(err, &p) || p.Code != api.CodeInvalid || p.Next == "" {
			t.Errorf("%s for twenty years: %v", name, err)
		}
		if err := call(api.Duration(time.Hour)); err != nil {
			t.Errorf("%s for an hour: %v", name, err)
		}
	}
	tok, err := c.CreateJoinToken(ctx, api.JoinTokenSpec{})
	if err != nil || tok.Uses != 10 || tok.Expires.Sub(r.tr.Now()) != 24*time.Hour {
		t.Errorf("a join token without wishes: %+v, %v", tok.JoinToken, err)
	}
	if tok, err = c.CreateJoinToken(ctx, api.JoinTokenSpec{Replace: "beta"}); err != nil || tok.Uses != 1 {
		t.Errorf("a join token that replaces a node: %+v, %v", tok.JoinToken, err)
	}
}
