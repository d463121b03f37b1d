package admin

import (
	"errors"
	"io/fs"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// TestPauseIsNotConfiguration checks that exports lack the pause, and that imports neither start nor end one.
func TestPauseIsNotConfiguration(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestCluster(t)
		ctx, c := t.Context(), r.client(n1, r.tok.admin)
		for _, pause := range []string{"", "we move"} {
			for _, in := range []api.Settings{
				{Reset: true}, {Settings: map[string]string{"scheduler.pause": "other"}}, {Reset: true, Settings: map[string]string{"scheduler.pause": ""}},
			} {
				r.tr.must(t, &fsm.SetSetting{Key: "scheduler.pause", Value: pause})
				out, err := c.ImportSettings(ctx, in)
				if err != nil {
					t.Fatal(err)
				}
				s, err := c.Setting(ctx, "scheduler.pause")
				if err != nil || s.Value != pause || len(out.Warnings) == 0 && pause != "" {
					t.Errorf("after importing %+v the pause is %q, want %q; %q, %v", in, s.Value, pause, out.Warnings, err)
				}
			}
		}
		for _, all := range []bool{false, true} {
			out, err := c.ExportSettings(ctx, all)
			if _, has := out.Settings["scheduler.pause"]; has || err != nil {
				t.Errorf("the export has the pause: %v, %v", has, err)
			}
		}
	})
}

func TestPlaceholderIsNoSecret(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestCluster(t)
		_, err := r.client(n1, r.tok.admin).SetSetting(t.Context(), "user.jwt_secret", fsm.SealedValue+"\n")
		if err == nil || !strings.Contains(err.Error(), "instead of a secret") {
			t.Errorf("got %v", err)
		}
	})
}

func TestUnreadableSnapshotDirectory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestCluster(t, func(_ peer.ID, c *Config) {
			c.SavedSnapshots = func() ([]api.SavedSnapshot, error) {
				return nil, &fs.PathError{Op: "open", Path: "/backup", Err: fs.ErrPermission}
			}
		})
		l, err := r.client(n1, r.tok.viewer).SavedSnapshots(t.Context())
		if err != nil || len(l.Failures) < 2 || len(l.Failures) != len(l.Missing) || l.Failures[1] != "beta: cannot read the snapshot directory: open /backup: permission denied" {
			t.Errorf("%q, %v, %v", l.Failures, l.Missing, err)
		}
	})
}

// TestGrantsThatNeverMatch checks the warning in the response to a new grant.
func TestGrantsThatNeverMatch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestCluster(t)
		for _, c := range []struct {
			patterns, document, path string
			never                    bool
		}{
			{"", "sales", "", true}, {"", "*", "", false}, {"/doc/{document}", "a/b", "", true}, {"/doc/{document}...", "a/b", "", false}, {"?d={document}", "a/b", "", false},
			{"", "", "/reports/*", true}, {"", "", "/wikis/*", true}, {"", "", "/wi", true}, {"", "", "/wiki/reports/*", false}, {"", "", "/wiki", false}, {"", "", "/*", false},
		} {
			r.tr.must(t, &fsm.PutApplication{Application: fsm.Application{
				Name: "wiki", Hosts: []string{"bi.example/wiki/"}, Engines: []string{"wiki"}, Settings: []fsm.Pair{{Key: "door.document_patterns", Value: c.patterns}, {Key: "sign_in.access", Value: "granted"}},
			}})
			spec := api.GrantSpec{Application: "wiki", Document: c.document, Path: c.path, To: []string{"anyone"}}
			g, err := r.client(n1, r.tok.admin).PutGrant(t.Context(), "one", spec, api.Widen(api.WidenAllow))
			if err != nil || strings.Contains(strings.Join(g.Warnings, " "), "can never match") != c.never {
				t.Errorf("%+v: %q, %v", c, g.Warnings, err)
			}
		}
	})
}

// TestEnginesThatCannotBeClosed checks that the API requires consent if it cannot store the closed engines, as during an upgrade.
func TestEnginesThatCannotBeClosed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestCluster(t)
		r.tr.must(t, &fsm.SetSetting{Key: fsm.SettingClosed, Value: strings.Repeat("x", 2048)})
		r.tr.must(t, &fsm.PutApplication{Application: fsm.Application{Name: "hr", Hosts: []string{"hr.example"}, Engines: []string{"built*"}, Maintenance: "Closed"}})
		err := r.client(n1, r.tok.admin).RemoveApplication(t.Context(), "hr")
		if p, ok := errors.AsType[*api.Problem](err); !ok || p.Code != api.CodeWidensAccess || !strings.Contains(p.Detail, "engine builtin moves from application hr to default") {
			t.Errorf("got %v", err)
		}
	})
}

// TestResetByAnOlderClient checks that an older client's import with Reset succeeds on a new cluster, and keeps the limits that
// usher init has set.
func TestResetByAnOlderClient(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestCluster(t)
		r.tr.must(t, &fsm.ImportSettings{Pairs: []fsm.Pair{{Key: "door.identity_headers"}, {Key: "door.websocket_origins"}, {Key: "log.level", Value: "warn"}}})
		c := r.client(n1, r.tok.admin)
		if out, err := c.ImportSettings(t.Context(), api.Settings{Reset: true}); err != nil || len(out.Settings) != 2 || len(out.Warnings) != 2 {
			t.Errorf("got %+v, %v", out, err)
		}
		if out, err := c.ImportSettings(t.Context(), api.Settings{Reset: true}, api.Widen(api.WidenAllow)); err != nil || len(out.Settings) != 0 {
			t.Errorf("with consent: got %+v, %v", out, err)
		}
	})
}
