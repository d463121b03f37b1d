package clustertest

import (
	"net/http"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
)

func TestUserTokensWorkAtEveryDoorUntilRevoked(t *testing.T) {
	t.Parallel()
	keys := keyFile(t)
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 3)
		ctx, client := t.Context(), c.Node(2).API()
		set(t, c.Node(1), "user.source", "sign-in")
		c.succeeds(client.PutGrant(ctx, "sales", api.GrantSpec{Document: "sales", To: []string{"group:finance", "user:ada"}}))
		c.succeeds(client.PutApplication(ctx, "wiki", api.ApplicationSpec{Hosts: []string{"wiki.example"}, Engines: []string{"wiki"}}))
		create := func(spec api.UserTokenSpec) api.NewUserToken {
			t.Helper()
			k, err := client.CreateUserToken(ctx, spec)
			testkit.OK(t, err)
			return k
		}
		expect := func(why, token string, want int) {
			t.Helper()
			c.Settle()
			for _, n := range c.Up() {
				if r := c.NewBrowser(n).Get("/doc/sales", "Accept", "*/*", "Authorization", "Bearer "+token); r.status != want {
					t.Errorf("GET at %s with a token (%s): %v, want %d", n.Name, why, r, want)
				}
			}
		}
		sessions := func(want int) {
			t.Helper()
			if l, err := client.Sessions(ctx, api.SessionFilter{User: "export"}); err != nil || len(l.Items) != want {
				t.Errorf("sessions: %+v, %v, want %d", l.Items, err, want)
			}
		}

		// A token is valid for its own application and groups, until it is revoked or expires.
		good := create(api.UserTokenSpec{User: "export", Groups: []string{"/Finance"}})
		expect("a good one", good.Secret, http.StatusOK)
		sessions(1)
		expect("without the group", create(api.UserTokenSpec{User: "export"}).Secret, http.StatusForbidden)
		expect("of another application", create(api.UserTokenSpec{User: "ada", Application: "wiki"}).Secret, http.StatusUnauthorized)
		expect("of the admin API", c.Token, http.StatusUnauthorized)
		c.succeeds(client.RevokeUserToken(ctx, good.ID))
		expect("revoked", good.Secret, http.StatusUnauthorized)
		sessions(0)
		short := create(api.UserTokenSpec{User: "ada", TTL: api.Duration(time.Minute)})
		expect("for a minute", short.Secret, http.StatusOK)
		time.Sleep(time.Minute)
		expect("expired", short.Secret, http.StatusUnauthorized)

		// A JWT needs sign_in.jwt and the configured audience.
		signed := signedToken(t, map[string]any{"sub": "ada", "iss": "corp", "aud": "bi"})
		for _, s := range [][2]string{
			{"user.jwt_keys", keys}, {"user.jwt_algorithms", "HS256"}, {"user.jwt_issuer", "corp"}, {"user.jwt_audience", "bi"},
		} {
			set(t, c.Node(1), s[0], s[1])
		}
		expect("a signed one without sign_in.jwt", signed, http.StatusUnauthorized)
		set(t, c.Node(1), "sign_in.jwt", "true")
		expect("a signed one", signed, http.StatusOK)
		expect("for another audience", signedToken(t, map[string]any{"sub": "ada", "iss": "corp", "aud": "mail"}), http.StatusUnauthorized)
		set(t, c.Node(1), "user.jwt_audience", "")
		expect("where any audience would do", signed, http.StatusUnauthorized)
	})
}
