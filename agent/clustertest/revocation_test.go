package clustertest

import (
	"encoding/base64"
	"net/http"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/fsm"
)

// takesNoAccess lists the commands of operators after which no door and no API refuses anyone more. Only the leader accepts join tokens, and
// a provider can be removed only while no one signs in with it.
const takesNoAccess = `join-token.revoke provider.remove join-token.create token.create user-token.create rule.remove cluster.rename cluster.stage
	node.set node.state node.remove node.drain node.log node.restart node.restart-agent node.abandon-work engine.set session.move session.close
	task.put task.put-writing task.remove task.pause task.run task.run-at occurrence.cancel secret.seal secret.forget app.secret
	license.apply seat.assign seat.release seat.free-document seat.group seat.stage seat.assign-list ca.replace recovery-key.replace
	library.put library.put-writer library.put-expiring library.remove library.clean file.publish app.publish catalogue.put catalogue.remove
	warning.acknowledge warning.silence warning.test receiver.put receiver.remove certificate.put certificate.remove certificate.renew`

func TestChangesThatTakeAccessAwayNameTheNodesThatAreOutOfContact(t *testing.T) {
	withAuthorCluster(t, func(t *testing.T, s *authorCluster) {
		ctx, widen, central := t.Context(), api.Widen(api.WidenAllow), s.Central()
		var warnings []string
		c := must(api.NewClient(api.ClientConfig{
			Address: "http://" + central.Config.API.Listen, Dial: s.User.DialContext, Token: s.Token,
			Warn: func(caution api.Caution) { warnings = append(warnings, caution.Text) },
		}))
		defer c.Close()

		s.deploy(c, "sales", "main=one")
		cut := s.Node(3)
		if central == cut {
			cut = s.Node(2)
		}
		s.Net.Isolate(cut.Host)

		var token api.NewToken
		var program api.NewUserToken
		provider := func(allow string) {
			s.succeeds(c.PutProvider(ctx, "corp", api.ProviderChange{ProviderSpec: api.ProviderSpec{
				Issuer: "https://corp.example", ClientID: "usher", Allow: []string{allow},
			}}, widen))
		}
		user := func(u api.UserChange) { s.succeeds(c.PutUser(ctx, "ada", u)) }
		grant := func(to ...string) {
			s.succeeds(c.PutGrant(ctx, "sales", api.GrantSpec{Application: "apps", Document: "sales", To: to}, widen))
		}
		wiki := func(access string) {
			settings := map[string]string{"user.source": "header", "sign_in.access": access}
			s.succeeds(c.PutApplication(ctx, "wiki", api.ApplicationSpec{Hosts: []string{"wiki.example"}, Engines: []string{"wiki"}, Settings: settings}, widen))
		}
		setting := func(key, value string) { s.succeeds(c.SetSetting(ctx, key, value, widen)) }
		apply := func(file string) { s.succeeds(c.ApplyCluster(ctx, api.ClusterApply{File: []byte(file)}, widen)) }

		// The first step comes before gossip has noticed the cut. Steps without a kind take nothing away.
		tried := strings.Fields(takesNoAccess)
		for i, step := range []struct {
			kind string
			do   func()
		}{
			{"user.sign-out", func() { testkit.OK(t, c.SignOutUser(ctx, "ada")) }},
			{"", func() { token = must(c.CreateToken(ctx, api.TokenSpec{Name: "a", Role: "viewer"})) }},
			{"token.sign-out", func() { s.succeeds(c.SignOutToken(ctx, token.ID)) }},
			{"token.issue", func() { token = must(c.RotateToken(ctx, token.ID, api.TokenRotation{})) }},
			{"token.revoke", func() { s.succeeds(c.RevokeToken(ctx, token.ID)) }},
			{"", func() { program = must(c.CreateUserToken(ctx, api.UserTokenSpec{User: "export"})) }},
			{"user-token.revoke", func() { s.succeeds(c.RevokeUserToken(ctx, program.ID)) }},

			{"", func() { user(api.UserChange{Password: "a password", Groups: []string{"a"}}) }},
			{"", func() { user(api.UserChange{Groups: []string{"a", "b"}, Role: "admin"}) }},
			{"user.put", func() { user(api.UserChange{Groups: []string{"a", "b"}, Role: "viewer"}) }},
			{"user.put", func() { user(api.UserChange{}) }},
			{"user.put", func() { user(api.UserChange{Password: "another password"}) }},
			{"user.put", func() { user(api.UserChange{Disabled: new(true)}) }},
			{"", func() { apply("users: {ada: {disabled: false}}") }},
			{"cluster.apply", func() { apply("users: {ada: {disabled: true}}") }},
			{"user.remove", func() { testkit.OK(t, c.RemoveUser(ctx, "ada")) }},

			{"grant.put", func() { grant("anyone") }},
			{"", func() { grant("anyone", "user:ada") }},
			{"grant.put", func() { grant("anyone") }},
			{"grant.remove", func() { testkit.OK(t, c.RemoveGrant(ctx, "sales", widen)) }},
			{"", func() { grant("anyone") }},
			{"app.remove-grants", func() { s.succeeds(c.RemoveApp(ctx, "sales", api.AppRemoval{}, nil)) }},
			{"rule.put", func() {
				s.succeeds(c.PutRule(ctx, "r", api.RuleSpec{Resource: "*", Condition: "user.name == 'ben'"}, widen))
			}},

			{"", func() { setting("log.level", "info") }},
			{"", func() { wiki("open") }},
			{"application.put", func() { wiki("signed-in") }},
			{"application.remove", func() { testkit.OK(t, c.RemoveApplication(ctx, "wiki", widen)) }},
			{"", func() { provider("everybody"); setting("sign_in.provider", "corp") }},
			{"provider.put", func() { provider("group:staff") }},
			{"setting.set", func() { setting("door.allow_networks", "10.0.0.0/8") }},
			{"setting.set", func() { setting("sign_in.life", "1h") }},
			{"setting.seal", func() { setting("user.jwt_secret", strings.Repeat("a secret", 8)) }},
			{"", func() { setting("sign_in.roles", "user:ben=viewer") }},
			{"setting.unset", func() { s.succeeds(c.UnsetSetting(ctx, "sign_in.roles")) }},
			{"setting.import", func() {
				s.succeeds(c.ImportSettings(ctx, api.Settings{Settings: map[string]string{"door.allow_networks": "10.0.0.0/9"}}))
			}},
		} {
			warnings, tried = nil, append(tried, step.kind)
			step.do()

			names := func(text string) bool {
				return strings.Contains(text, "out of contact") && strings.HasSuffix(text, ": "+cut.Name)
			}
			if slices.ContainsFunc(warnings, names) != (step.kind != "") {
				t.Errorf("step %d (%q) warns of %q", i, step.kind, warnings)
			}
		}

		for kind := range fsm.Kind(1000) {
			if kind.Proposer() == fsm.ByOperator && kind.Role() != "" && !slices.Contains(tried, kind.String()) {
				t.Errorf("%s has no step, and is not in takesNoAccess", kind)
			}
		}

		s.Net.HealAll()
		s.Eventually(time.Minute, "a revocation without a warning", func() bool {
			warnings = nil
			return c.SignOutUser(ctx, "ada") == nil && len(warnings) == 0
		})
	})
}

func TestStartingDoorHoldsCredentialsUntilItHasCaughtUpOrTwoSecondsHavePassed(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 3)
		ctx, client, n := t.Context(), c.Node(1).API(), c.Node(3)
		set(t, c.Node(1), "user.source", "sign-in")
		revoked := must(client.CreateUserToken(ctx, api.UserTokenSpec{User: "ada"}))
		valid := must(client.CreateUserToken(ctx, api.UserTokenSpec{User: "ben"}))
		c.Settle()
		get := func(token string) (int, time.Duration) {
			began := time.Now()
			return c.NewBrowser(n).Get("/doc/sales", "Accept", "*/*", "Authorization", "Bearer "+token).status, time.Since(began)
		}

		n.Stop()
		c.WaitCentral(n)
		c.succeeds(client.RevokeUserToken(ctx, revoked.ID))
		c.Net.SetDelay(20 * time.Millisecond)
		n.Start()
		if status, took := get(revoked.Secret); status != http.StatusUnauthorized || took >= 2*time.Second {
			t.Errorf("a token that was revoked meanwhile gets %d after %s, want 401 before the wait is over", status, took)
		}

		c.Net.SetDelay(0)
		n.WaitReady()
		n.Stop()
		c.Node(1).Stop()
		c.Node(2).Stop()
		n.Start()
		if _, took := get("another"); took >= time.Second {
			t.Errorf("without a quorum, a request without a credential of the cluster takes %s", took)
		}
		for _, wait := range []time.Duration{2 * time.Second, 0} {
			if _, took := get(revoked.Secret); took < wait || took > wait+time.Second {
				t.Errorf("without a quorum, a request with a token takes %s, want %s", took, wait)
			}
		}
		if status, _ := get(valid.Secret); status != http.StatusOK {
			t.Errorf("without a quorum, a valid token gets %d", status)
		}
	})
}

func TestStartingDoorRefusesARevokedTokenHoweverItIsPresented(t *testing.T) {
	t.Parallel()
	keys := keyFile(t)
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 3)
		ctx, client, n := t.Context(), c.Node(1).API(), c.Node(3)
		for _, s := range [][2]string{
			{"user.source", "sign-in"}, {"user.jwt_keys", keys}, {"user.jwt_algorithms", "HS256"}, {"user.jwt_issuer", "corp"},
			{"user.jwt_audience", "bi"},
		} {
			set(t, c.Node(1), s[0], s[1])
		}
		signed := signedToken(t, map[string]any{"sub": "ada", "iss": "corp", "aud": "bi"})
		basic := func(pair string) string { return "Basic " + base64.StdEncoding.EncodeToString([]byte(pair)) }

		for way, header := range map[string]func(token string) (name, value string){
			"a bearer token": func(token string) (string, string) { return "Authorization", "Bearer " + token },
			"a password":     func(token string) (string, string) { return "Authorization", basic("ada:" + token) },
			"a name":         func(token string) (string, string) { return "Authorization", basic(token + ":") },
			"its own header": func(token string) (string, string) { return "X-Usher-Token", token },
			"a signed token": func(string) (string, string) { return "Authorization", "Bearer " + signed },

			"a signed token in its own header": func(string) (string, string) { return "X-Usher-Token", signed },
		} {
			set(t, c.Node(1), "sign_in.jwt", "true")
			token := must(client.CreateUserToken(ctx, api.UserTokenSpec{User: "ada"}))
			name, value := header(token.Secret)
			expect := func(want int) {
				if got := c.NewBrowser(n).Get("/doc/sales", "Accept", "*/*", name, value).status; got != want {
					t.Errorf("%s gets %d, want %d", way, got, want)
				}
			}
			c.Settle()
			expect(http.StatusOK)

			n.Stop()
			c.WaitCentral(n)
			c.succeeds(client.RevokeUserToken(ctx, token.ID))
			set(t, c.Node(1), "sign_in.jwt", "false")
			c.Net.SetDelay(20 * time.Millisecond)
			n.Start()
			expect(http.StatusUnauthorized)
			c.Net.SetDelay(0)
			n.WaitReady()
		}
	})
}
