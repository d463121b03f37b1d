package clustertest

import (
	"encoding/base64"
	"net/http"
	"slices"
	"testing"
	"testing/synctest"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
)

func TestUserTokenWorksAsThePasswordOfBasicAuthentication(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newSharedCluster(t, 2, 1)
		c.spec.Settings = map[string]string{"user.source": "sign-in"}
		c.share()
		client := c.Node(1).API()
		c.succeeds(client.PutGrant(t.Context(), "ada", api.GrantSpec{Application: "wiki", Document: "*", To: []string{"user:ada"}}))
		token, err := client.CreateUserToken(t.Context(), api.UserTokenSpec{User: "ada", Application: "wiki"})
		testkit.OK(t, err)
		c.Settle()
		basic := func(password string) string {
			return "Basic " + base64.StdEncoding.EncodeToString([]byte("git:"+password))
		}

		for _, n := range c.Up() {
			b := c.user(n).With("Accept", "*/*")
			for range 2 {
				if got := b.Get("/", "Authorization", basic(token.Secret)); got.status != http.StatusOK || got.echo.Header["Authorization"] != nil {
					t.Errorf("with the token: %v, and the engine got %q; want 200 and no header", got, got.echo.Header["Authorization"])
				}
			}
			got := b.Get("/", "Authorization", basic("theirs"), "X-Usher-Token", token.Secret)
			if got.echo.Header.Get("Authorization") != basic("theirs") {
				t.Errorf("with the engine's own password: %v, and the engine got %q; want it unchanged", got, got.echo.Header["Authorization"])
			}
			if got := c.user(n).Get("/", "Authorization", basic(token.Secret+"x")); got.status != http.StatusUnauthorized {
				t.Errorf("with a wrong token: %v, want 401", got)
			}

			for _, accept := range []string{"text/html, image/gif, image/jpeg, *; q=.2, */*; q=.2", "text/html, image/gif, image/jpeg, */*; q=0.2"} {
				got := c.user(n).Get("/", "User-Agent", "Java/17", "Accept", accept)
				if !slices.Contains(got.header.Values("Www-Authenticate"), `Basic realm="usher"`) {
					t.Errorf("Java got %v, want a challenge", got)
				}
			}

			for _, tt := range []struct {
				header, value string
				isOffered     bool
			}{{"User-Agent", "git/2.39", true}, {"User-Agent", "Mozilla/5.0", false}, {"Sec-Fetch-Site", "same-origin", false}} {
				got := c.user(n).Get("/", "Accept", "*/*", tt.header, tt.value)
				offers := got.header.Values("Www-Authenticate")
				if got.status != http.StatusUnauthorized || slices.Contains(offers, `Basic realm="usher"`) != tt.isOffered {
					t.Errorf("with %s: %v offers %q; want 401, and Basic: %t", tt.value, got, offers, tt.isOffered)
				}
			}
		}
	})
}
