package clustertest

import (
	"net/http"
	"net/url"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
)

// TestSignInLastsUntilRevokedOrExpired starts a sign-in at one door and finishes it at another. All doors then know the user, until an
// operator signs them out or a node that knows the keys is removed.
func TestSignInLastsUntilRevokedOrExpired(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 3)
		provider := c.startProvider()
		ctx, client := t.Context(), c.Node(2).API()

		// The provider's test detects a wrong client secret.
		spec := providerSpec()
		spec.Secret = "other"
		_, err := client.PutProvider(ctx, "corp", spec)
		testkit.OK(t, err)
		set(t, c.Node(1), "sign_in.url", signInURL)
		set(t, c.Node(1), "sign_in.provider", "corp")
		c.WaitSame()
		if got, err := client.TestProvider(ctx, "corp"); err != nil || got.OK || !strings.Contains(got.Problem, "secret") {
			t.Errorf("TestProvider with a wrong secret = %+v, %v; want a problem with the secret", got, err)
		}
		spec.Secret = "secret"
		_, err = client.PutProvider(ctx, "corp", spec)
		testkit.OK(t, err)
		if got, err := client.TestProvider(ctx, "corp"); err != nil || !got.OK {
			t.Errorf("TestProvider with the right secret = %+v, %v; want OK", got, err)
		}
		set(t, c.Node(1), "user.source", "sign-in")
		c.Settle()

		ada := c.NewBrowser(nil)
		signIn := func() {
			t.Helper()
			ada.SignIn(provider, "/doc/sales")
			for _, n := range c.Up() {
				if r := ada.At(n).Navigate("/doc/sales"); r.status != http.StatusOK {
					t.Errorf("GET at %s after signing in: %v, want 200", n.Name, r)
				}
			}
		}
		signedOut := func(why string) {
			t.Helper()
			for _, n := range c.Up() {
				if r := ada.At(n).Navigate("/doc/sales"); r.status != http.StatusSeeOther {
					t.Errorf("%s: GET at %s: %v, want 303 to the sign-in", why, n.Name, r)
				}
			}
		}

		// Ada signs in, and has one session for all doors.
		signIn()
		got, err := client.TestProvider(ctx, "corp")
		if err != nil || !strings.Contains(strings.Join(got.Steps, "\n"), `"ada", in 1 groups (finance)`) {
			t.Errorf("TestProvider after a sign-in at this node = %+v, %v; want her name and group among the steps", got, err)
		}
		c.Settle()
		l, err := client.Sessions(ctx, api.SessionFilter{User: "ada"})
		if err != nil || len(l.Items) != 1 {
			t.Errorf("sessions of ada: %+v, %v; want one", l.Items, err)
		}

		// An operator, the provider, or a change of the allowed groups signs her out.
		testkit.OK(t, client.SignOutUser(ctx, "ada"))
		time.Sleep(2 * time.Second)
		if l, err = client.Sessions(ctx, api.SessionFilter{User: "ada"}); err != nil || len(l.Items) != 0 {
			t.Errorf("sessions of ada, who is signed out: %+v, %v; want none", l.Items, err)
		}
		signedOut("signed out by an operator")
		signIn()
		logout := url.Values{"logout_token": {provider.LogoutToken(map[string]any{"sub": "u1"})}}
		resp, err := c.Browser().PostForm(c.Node(3).Door()+"/usher/sign-in/logout", logout)
		if err != nil || resp.StatusCode != http.StatusOK {
			t.Fatalf("POST of a logout token: %v, %v; want 200", resp, err)
		}
		_ = resp.Body.Close()
		time.Sleep(2 * time.Second)
		signedOut("signed out by the provider")
		signIn()
		spec.Secret, spec.Allow = "", []string{"group:admins"}
		_, err = client.PutProvider(ctx, "corp", spec)
		testkit.OK(t, err)
		c.Settle()
		signedOut("no longer allowed")

		// The removal of a node signs her out too, because that node knows the keys of the sign-in cookies.
		spec.Allow = []string{"group:finance"}
		_, err = client.PutProvider(ctx, "corp", spec)
		testkit.OK(t, err)
		c.Settle()
		signIn()
		testkit.OK(t, c.Node(1).API().RemoveNode(ctx, "n3", false))
		_ = c.Node(3).Ended() // wait for the agent to exit; an error is expected, because it was removed
		c.Settle()
		signedOut("a node was removed")
		signIn()

		// After sign_in.recheck, pages go back to the provider. Scripts continue, unless sign_in.strict is set or sign_in.life is over.
		set(t, c.Node(1), "sign_in.recheck", "1m")
		time.Sleep(time.Minute)
		signedOut("sign_in.recheck")
		scripts := func(want int, why string) {
			t.Helper()
			for _, n := range c.Up() {
				if r := ada.At(n).IgnoringNewCookies().Get("/doc/sales"); r.status != want {
					t.Errorf("%s: a script's GET at %s: %v, want %d", why, n.Name, r, want)
				}
			}
		}
		scripts(http.StatusOK, "after sign_in.recheck")
		time.Sleep(10 * time.Minute)
		scripts(http.StatusOK, "ten minutes later")
		set(t, c.Node(1), "sign_in.strict", "true")
		c.Settle()
		scripts(http.StatusUnauthorized, "sign_in.strict")
		set(t, c.Node(1), "sign_in.strict", "false")
		signIn()
		set(t, c.Node(1), "sign_in.life", "5m")
		time.Sleep(5 * time.Minute)
		scripts(http.StatusUnauthorized, "sign_in.life")
		set(t, c.Node(1), "sign_in.access", "open")
		c.Settle()
		scripts(http.StatusOK, "sign_in.access")
	})
}
