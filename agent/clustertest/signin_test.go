package clustertest

import (
	"net/http"
	"net/url"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// TestSignInHoldsEverywhere signs a browser in on one node and uses another, which is not the
// central one, for reads and writes. The cookie goes to doors too, for browsers know no ports: an
// engine must not see it.
func TestSignInHoldsEverywhere(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		var clock later
		b := newBench(t, 3, clock.use)
		ask := func(method, url, body string, cookie *http.Cookie) *http.Response {
			req, err := http.NewRequestWithContext(t.Context(), method, url, strings.NewReader(body))
			if err != nil {
				t.Fatal(err)
			}
			req.Header.Set("Content-Type", "application/json")
			if cookie != nil {
				req.AddCookie(cookie)
			}
			resp, err := b.Browser().Do(req)
			if err != nil {
				t.Fatal(err)
			}
			resp.Body.Close()
			return resp
		}
		resp := ask("POST", "http://"+b.nodes[0].Config.API.Listen+"/v1/sign-in", `{"token": "`+b.Token+`"}`, nil)
		if resp.StatusCode != http.StatusOK || len(resp.Cookies()) != 1 {
			t.Fatalf("sign in: %s, %d cookies", resp.Status, len(resp.Cookies()))
		}
		cookie := resp.Cookies()[0]
		for _, n := range b.nodes {
			if resp := ask("PUT", "http://"+n.Config.API.Listen+"/v1/settings/log.level", `{"value": "warn"}`, cookie); resp.StatusCode != http.StatusOK {
				t.Errorf("a write on %s: %s", n.Name, resp.Status)
			}
			u := b.user(n)
			door, _ := url.Parse(n.Door()) // fails never
			u.client.Jar.SetCookies(door, []*http.Cookie{cookie, {Name: "a", Value: "b"}})
			for range 3 { // the first one opens a session, later ones take the short way
				if got := u.get("/").Header.Get("Cookie"); got != "a=b" {
					t.Errorf("the engine behind %s sees the cookies %q", n.Name, got)
				}
			}
		}
		clock.pass(time.Hour)
		if resp := ask("GET", "http://"+b.nodes[2].Config.API.Listen+"/v1/status", "", cookie); resp.StatusCode != http.StatusUnauthorized {
			t.Errorf("after an hour: %s", resp.Status)
		}
	})
}
