package clustertest

import (
	"bytes"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/auth/oidc"
	"github.com/ushercluster/usher/agent/cluster/setup"
	"github.com/ushercluster/usher/fsm"
)

// TestRestoreKeepsWhoGetsIn checks that a new cluster made from a snapshot has every provider of one kind, the secret
// settings, the grants and the closed engines.
func TestRestoreKeepsWhoGetsIn(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s, ctx := newGuardedSite(t), t.Context()
		s.reset()
		for _, name := range []string{"corp", "partner"} {
			spec := api.ProviderSpec{Issuer: "https://" + name + ".example", ClientID: "usher", Allow: []string{oidc.Everybody}}
			s.must(s.api.PutProvider(ctx, name, api.ProviderChange{ProviderSpec: spec, Secret: name}))
		}
		s.must(s.api.SetSetting(ctx, "user.jwt_secret", tokenSecret))
		s.must(s.api.SetSetting(ctx, "egress.proxy_password", "for the proxy"))
		s.must(s.api.SetSetting(ctx, fsm.SettingClosed, "old*"))
		var file bytes.Buffer
		s.must(nil, s.api.Snapshot(ctx, &file))
		for _, n := range s.Up() {
			n.Stop()
		}
		n := s.Add()
		n.Config.Engines = []string{"hr=builtin"}
		s.must(setup.Restore(ctx, n.Config, setup.RestoreOptions{From: &file, Key: s.Recovery, By: "root", Now: time.Now}))
		n.Start()
		n.WaitReady()
		v := n.Agent.View()
		if len(v.Providers()) != 2 || v.Secret(fsm.ProviderSecret("partner")) == nil || len(v.Grants()) != 2 || v.Access(v.Application("hr")) != fsm.AccessGranted {
			t.Errorf("%d providers and %d grants", len(v.Providers()), len(v.Grants()))
		}
		for key, want := range map[string]string{"user.jwt_secret": fsm.SealedValue, "egress.proxy_password": fsm.SealedValue, fsm.SettingClosed: "old*"} {
			if got := fsm.TextKey(key).In(v); got != want {
				t.Errorf("%s is %q, want %q", key, got, want)
			}
		}
	})
}
