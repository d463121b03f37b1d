package admin

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

func TestApplications(t *testing.T) { synctest.Test(t, testApplications) }

func testApplications(t *testing.T) {
	r := newTestCluster(t, func(_ peer.ID, c *Config) {
		c.ValidateApplication = func(a *fsm.Application) error {
			if len(a.Request) > 1 {
				return errors.New("header Host cannot be changed")
			}
			return nil
		}
	})
	ctx := context.Background()
	c := r.client(n1, r.tok.admin)
	spec := api.ApplicationSpec{
		Hosts: []string{"BI.example"}, Engines: []string{"built*"}, RequestHeaders: map[string]string{"X-Tenant": "bi"},
		Settings: map[string]string{"session.scope": "document", "door.head_timeout": "60s"},
	}
	a, err := c.PutApplication(ctx, "bi", spec, api.IfAbsent())
	if err != nil {
		t.Fatal(err)
	}
	want := spec
	want.Hosts, want.AnswerHeaders, want.Settings = []string{"bi.example"}, map[string]string{}, map[string]string{"session.scope": "document", "door.head_timeout": "1m"}
	if a.AnswerHeaders == nil {
		a.AnswerHeaders = map[string]string{} // The empty map was omitted from the JSON.
	}
	if diff := cmp.Diff(want, a.ApplicationSpec); diff != "" || len(a.EngineIDs) == 0 || a.EngineIDs[0].Name() != "builtin" {
		t.Errorf("engines %v, spec (-want +got):\n%s", a.EngineIDs, diff)
	}
	var p *api.Problem
	if _, err := c.PutApplication(ctx, "bi", spec, api.IfAbsent()); !errors.As(err, &p) || p.Code != api.CodePrecondition {
		t.Errorf("made twice: %v", err)
	}
	spec.RequestHeaders["Host"] = "x"
	if _, err := c.PutApplication(ctx, "bi", spec); !errors.As(err, &p) || !strings.Contains(p.Detail, "Host") {
		t.Errorf("checked by the agent: %v", err)
	}
	if _, err := c.Application(ctx, "default"); !errors.As(err, &p) || !strings.Contains(p.Next, "usher setting list") {
		t.Errorf("the default one: %v", err)
	}
	for _, c2 := range []struct {
		application, identity, user, name, problem string
	}{
		{"default", "", "ada", "", "none"}, {"bi", "grafana", "ada@corp.example", `CORP\ada`, ""}, {"bi", "grafana", "ada", "", "domain"}, {"bi", "headers", "ada", "", "engine.identity_headers"},
	} {
		if c2.identity != "" {
			spec.RequestHeaders, spec.Settings = nil, map[string]string{
				"engine.identity": c2.identity, "engine.identity_name": `{domain}\{name}`, "engine.identity_domains": "corp.example=CORP",
			}
			if _, err := c.PutApplication(ctx, "bi", spec); err != nil {
				t.Fatal(err)
			}
		}
		u, err := c.AssertedUser(ctx, c2.application, c2.user)
		if err != nil || u.Name != c2.name || (u.Problem == "") != (c2.problem == "") || !strings.Contains(u.Problem, c2.problem) {
			t.Errorf("%s, %s: %+v, %v", c2.identity, c2.user, u, err)
		}
	}
	if _, err := c.AssertedUser(ctx, "none", "ada"); !errors.As(err, &p) || p.Code != api.CodeNotFound {
		t.Errorf("of no application: %v", err)
	}
	r.node[n1].b.sessions = []api.Session{testSession("s1", n1, "bi:sales")}
	sessions, err := c.Sessions(ctx, api.SessionFilter{})
	if err != nil || len(sessions.Items) == 0 || sessions.Items[0].Application != "bi" {
		t.Errorf("sessions: %+v, %v", sessions.Items, err)
	}
	if err := c.RemoveApplication(ctx, "bi"); err != nil {
		t.Error(err)
	}
	if l, err := c.Applications(ctx); err != nil || len(l.Items) != 0 {
		t.Errorf("%+v, %v", l.Items, err)
	}
}
