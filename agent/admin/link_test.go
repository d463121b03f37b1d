package admin

import (
	"context"
	"encoding/json"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/fsm/peer"
)

func withConsoleURL(_ peer.ID, c *Config) { c.ConsoleURL = "http://127.0.0.1:14748" }

// link creates a sign-in link, over the socket or with a token.
func (r *testCluster) link(from origin, token string) string {
	r.t.Helper()
	got := r.do(context.Background(), n1, from, request{method: "POST", path: "/v1/sign-in/links", token: token})
	var link api.SignInLink
	if err := json.Unmarshal([]byte(got.body), &link); err != nil || got.status != 201 {
		r.t.Fatalf("%d %s", got.status, got.body)
	}
	code, ok := strings.CutPrefix(link.URL, "http://127.0.0.1:14748/console/link/")
	if !ok || !link.Expires.Equal(r.tr.Now().Add(linkLifetime)) {
		r.t.Errorf("link %+v", link)
	}
	return "/v1/sign-in/links/" + code
}

func TestSignInLinks(t *testing.T) { synctest.Test(t, testSignInLinks) }

func testSignInLinks(t *testing.T) {
	r := newTestCluster(t, withConsoleURL)
	for name, c := range map[string]struct {
		from  origin
		token string
		kind  string
	}{"by the socket": {originSocket, "", `"kind":"local"`}, "with a token": {originTCP, r.tok.operator, `"kind":"token"`}} {
		runStep(t, name, func(t *testing.T) {
			link, b := r.link(c.from, c.token), &browser{r: r}
			for range 2 { // A GET does not consume the link.
				if got := b.do(n1, "GET", link, ""); got.status != 200 || !strings.Contains(string(got.body), c.kind) || b.cookie != nil {
					t.Errorf("%d %s, cookie %v", got.status, got.body, b.cookie)
				}
			}
			b.want(404, n2, "POST", link, "") // n2 did not create the link.
			b.want(200, n1, "POST", link, "")
			b.want(404, n1, "POST", link, "")
			if b.cookie == nil {
				t.Fatal("the browser has no pass")
			}
			for _, id := range []peer.ID{n1, n2} {
				if got := b.do(id, "GET", "/v1/whoami", ""); got.status != 200 || !strings.Contains(string(got.body), c.kind) {
					t.Errorf("%s: %d %s", id, got.status, got.body)
				}
				b.want(200, id, "POST", "/v1/nodes/beta/drain", "{}")
				b.want(415, id, "POST", "/v1/nodes/beta/drain", "{}", func(h map[string]string) { h["Content-Type"] = "text/plain" })
			}
			b.want(422, n1, "POST", "/v1/sign-in/links", "") // A browser cannot create links.
		})
	}
}

func TestSignInLinksEnd(t *testing.T) { synctest.Test(t, testSignInLinksEnd) }

func testSignInLinksEnd(t *testing.T) {
	r := newTestCluster(t, withConsoleURL)
	late, b := r.link(originSocket, ""), &browser{r: r}
	r.tr.advance(linkLifetime)
	b.want(404, n1, "GET", late, "")
	b.want(404, n1, "POST", late, "")
	b.want(200, n1, "POST", r.link(originSocket, ""), "")
	r.tr.advance(cookieLifetime - 1)
	b.want(200, n2, "GET", "/v1/whoami", "")
	r.tr.advance(1)
	b.want(401, n2, "GET", "/v1/whoami", "")
}
