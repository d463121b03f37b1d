package admin

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm"
)

// TestUsers checks that neither a password nor its hash is ever returned, that changing the groups keeps the password, and that a
// new password signs the user out.
func TestUsers(t *testing.T) { synctest.Test(t, testUsers) }

func testUsers(t *testing.T) {
	r := newTestCluster(t)
	c, ctx := r.client(n2, r.tok.admin), t.Context()
	if _, err := c.PutUser(ctx, "night", api.UserChange{Groups: []string{"b"}}); err == nil {
		t.Error("a user without a password")
	}
	if _, err := c.PutUser(ctx, "night", api.UserChange{Password: strings.Repeat("a", maxPassword+1)}); err == nil {
		t.Error("a password that the form does not take")
	}
	u, err := c.PutUser(ctx, " night ", api.UserChange{Groups: []string{"b", "a"}, Password: "canary"}, api.IfAbsent())
	if err != nil || u.Name != "night" || strings.Join(u.Groups, ",") != "a,b" {
		t.Fatalf("%+v, %v", u, err)
	}
	hash := r.tr.fsm.View().User("night").Hash
	if !strings.HasPrefix(hash, "$argon2id$") || strings.Contains(hash, "canary") {
		t.Errorf("the state has %q", hash)
	}
	if u, err = c.PutUser(ctx, "night", api.UserChange{}, api.IfMatch(u.Etag)); err != nil || len(u.Groups) != 0 || r.tr.fsm.View().User("night").Hash != hash {
		t.Errorf("%+v, %v", u, err)
	}
	if outs := r.tr.fsm.View().SignOuts(); len(outs) != 0 {
		t.Errorf("signed out: %+v", outs)
	}
	if _, err := c.PutUser(ctx, "night", api.UserChange{Password: "canary2"}); err != nil || len(r.tr.fsm.View().SignOuts()) != 1 {
		t.Errorf("%v, signed out: %+v", err, r.tr.fsm.View().SignOuts())
	}
	all, err := c.Users(ctx)
	if err != nil || len(all.Items) != 1 {
		t.Errorf("%+v, %v", all, err)
	}
	audit, err := c.Audit(ctx, api.AuditFilter{})
	if err != nil || len(audit.Items) == 0 {
		t.Fatal(audit, err)
	}
	if told := fmt.Sprintf("%+v %+v", all, audit); strings.Contains(told, "canary") || strings.Contains(told, "argon2") || !strings.Contains(told, "night") {
		t.Error(told)
	}
	if err := c.RemoveUser(ctx, "night"); err != nil || r.tr.fsm.View().User("night") != (*fsm.User)(nil) {
		t.Error(err)
	}
	if _, err := c.User(ctx, "night"); err == nil {
		t.Error("it is still there")
	}
}
