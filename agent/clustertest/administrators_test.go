package clustertest

import (
	"net/http"
	"net/url"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/auth/oidc/oidctest"
	"github.com/ushercluster/usher/agent/base/testkit"
)

// signInAtConsole follows the redirects from a node's console, through a door and the provider, back to the console. It returns
// the last response.
func (b browser) signInAtConsole(provider *oidctest.Provider, at, door *Node) response {
	b.t.Helper()
	address := consoleURL + "/console/sign-in"
	for range 10 {
		if strings.HasPrefix(address, provider.Issuer) {
			address = visitProvider(provider, address).Header().Get("Location")
			continue
		}
		var r response
		if path, ok := strings.CutPrefix(address, consoleURL); ok {
			r = b.atConsole(at).Navigate(path)
		} else {
			r = b.At(door).OnHost("localhost:8080").Navigate(strings.TrimPrefix(address, signInURL))
		}
		if address = r.redirect(); address == "" || address == consoleURL+"/console/" {
			return r
		}
	}
	b.t.Fatalf("the sign-in at the console is still redirecting after 10 steps, to %s", address)
	return response{}
}

// atConsole returns the same browser at a node's admin API, which it reaches as consoleURL.
func (b browser) atConsole(n *Node) browser {
	b = b.At(n).OnHost("localhost:14748")
	b.console = true
	return b
}

func TestConsoleRolesFollowTheProvidersGroups(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 3, func(n *Node) { n.Config.API.Listen = n.Host.IP() + ":14748" })
		provider, client := c.startProvider(), c.Node(1).API()
		c.succeeds(client.PutProvider(t.Context(), "corp", providerSpec()))
		for key, value := range map[string]string{
			"sign_in.url": signInURL, "sign_in.provider": "corp", "sign_in.consoles": consoleURL,
			"sign_in.roles": "group:finance=admin", "sign_in.recheck": "1m",
		} {
			set(t, c.Node(1), key, value)
		}
		c.Settle()

		// Ada signs in at a follower's console, and may then change settings on every node.
		central := c.WaitCentral()
		follower, other := c.Node(1), c.Node(2)
		if follower == central {
			follower, other = c.Node(2), c.Node(3)
		}
		ada := c.NewBrowser(nil)
		if r := ada.signInAtConsole(provider, follower, other); r.location() != consoleURL+"/console/" {
			t.Fatalf("sign in: %v, want a redirect to the console: %s", r, r.text)
		}
		change := func(at *Node, want int, when string) {
			t.Helper()
			r := ada.atConsole(at).With("Accept", "text/html", "Content-Type", "application/json").
				Do(http.MethodPut, "/v1/settings/log.level", `{"value": "warn"}`)
			if r.status != want {
				t.Errorf("%s: PUT of a setting at %s: %v, want %d: %s", when, at.Name, r, want, r.text)
			}
		}
		for _, n := range c.Up() {
			change(n, http.StatusOK, "signed in")
		}
		if s, err := client.Setting(t.Context(), "log.level"); err != nil || s.By != "user:corp/ada" {
			t.Errorf("the setting was changed by %q (%v), want user:corp/ada", s.By, err)
		}

		// She leaves the group, and has no rights after the next check.
		provider.Lock()
		provider.User["groups"] = []string{"hr"}
		provider.Unlock()
		time.Sleep(time.Minute) // wait for the interval of sign_in.recheck
		for _, n := range c.Up() {
			change(n, http.StatusUnauthorized, "sign_in.recheck")
		}
		if r := ada.signInAtConsole(provider, follower, other); r.status != http.StatusForbidden {
			t.Errorf("sign in after leaving the group: %v, want 403", r)
		}
		change(follower, http.StatusUnauthorized, "out of the group")

		// Her new group gets the role, until an operator signs her out.
		set(t, central, "sign_in.roles", "group:hr=admin")
		if r := ada.signInAtConsole(provider, follower, other); r.location() != consoleURL+"/console/" {
			t.Errorf("sign in with another group: %v, want a redirect to the console", r)
		}
		change(follower, http.StatusOK, "with another group")
		testkit.OK(t, client.SignOutUser(t.Context(), "ada"))
		change(follower, http.StatusUnauthorized, "signed out")
	})
}

func TestSingleSignOnReturnsToTheRequestedPageOfTheConsole(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newTeamCluster(t, "ada")
		c.succeeds(c.Node(1).API().PutUser(t.Context(), "ada", api.UserChange{Role: "viewer"}))
		c.Settle()

		tooLong := "/console/nodes?search=" + strings.Repeat("a", 2000)
		for to, want := range map[string]string{
			"/console/nodes?search=n1": "/console/nodes?search=n1", "https://other.example/": "/console/", "/v1/status": "/console/",
			tooLong: "/console/",
		} {
			last, status := c.users["ada"].follow(atConsole+"/console/sign-in?"+url.Values{"to": {to}}.Encode(), nil)
			if last != atConsole+want || status != "200" {
				t.Errorf("a sign-in for %.40s ends at %.80s with %s, want %s with 200", to, last, status, want)
			}
		}
	})
}
