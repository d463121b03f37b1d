package clustertest

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
)

// tokenSecret signs the tokens of users.
const tokenSecret = "a shared secret of 32 bytes or more"

// keyFile writes a JWK with tokenSecret, and returns its path.
func keyFile(t *testing.T) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "keys.json")
	b, err := json.Marshal(map[string]string{"kty": "oct", "k": base64.RawURLEncoding.EncodeToString([]byte(tokenSecret))})
	testkit.OK(t, err)
	testkit.OK(t, os.WriteFile(path, b, 0o600))
	return path
}

// adasToken returns a JWT for ada.
func (c *clusterWithEngines) adasToken() string {
	return signedToken(c.T, map[string]any{"sub": "ada", "email": "ada@example.com"})
}

// signedToken returns a token with the given claims that is valid for an hour.
func signedToken(t testing.TB, says map[string]any) string {
	says["exp"] = time.Now().Add(time.Hour).Unix()
	claims, err := json.Marshal(says)
	if err != nil {
		t.Error(err)
	}
	input := base64.RawURLEncoding.EncodeToString([]byte(`{"alg":"HS256"}`)) + "." + base64.RawURLEncoding.EncodeToString(claims)
	mac := hmac.New(sha256.New, []byte(tokenSecret))
	mac.Write([]byte(input))
	return input + "." + base64.RawURLEncoding.EncodeToString(mac.Sum(nil))
}

// identify sends a request with the given header, and returns the user that the cluster identified and the status.
func (c *clusterWithEngines) identify(n *Node, name, value string) (user string, status int) {
	app := c.uniqueName("app")
	s := c.NewBrowser(n).Get("/doc/"+app, name, value)
	if all := c.sessions(n, api.SessionFilter{Document: app}); len(all) == 1 {
		user = all[0].User
	}
	return user, s.status
}

// userCases returns the test cases for the settings that identify users.
func userCases(keys string) []settingCase {
	jwt := map[string]string{"user.jwt_keys": keys, "user.jwt_algorithms": "HS256", "user.source": "jwt"}
	but := func(key string) map[string]string {
		with := maps.Clone(jwt)
		delete(with, key)
		return with
	}
	ada := func(name, before string) func(*clusterWithEngines, *Node) bool {
		return func(c *clusterWithEngines, n *Node) bool {
			user, _ := c.identify(n, name, before+c.adasToken())
			return user == "ada"
		}
	}
	refused := func(c *clusterWithEngines, n *Node) bool {
		_, status := c.identify(n, "Authorization", "Bearer "+c.adasToken())
		return status == http.StatusUnauthorized
	}
	return []settingCase{
		{key: "user.header", value: "X-Remote-User",
			requires: map[string]string{"user.source": "header", "door.trusted_networks": "10.9.9.0/24"},
			inEffect: func(c *clusterWithEngines, n *Node) bool {
				user, _ := c.identify(n, "X-Remote-User", "ada")
				return user == "ada"
			}},
		{key: "user.ignore_case", value: "true",
			requires: map[string]string{"user.source": "header", "door.trusted_networks": "10.9.9.0/24"},
			inEffect: func(c *clusterWithEngines, n *Node) bool {
				user, _ := c.identify(n, "X-Forwarded-User", "Ada")
				return user == "ada"
			}},
		{key: "door.pass_preflights", value: "true", requires: map[string]string{"user.source": "sign-in"},
			inEffect: func(c *clusterWithEngines, n *Node) bool {
				r := c.NewBrowser(n).Do(http.MethodOptions, "/", "", "Origin", "https://page.example", "Access-Control-Request-Method", "POST")
				return r.status == http.StatusOK
			}},
		{key: "user.source", value: "jwt", requires: but("user.source"), inEffect: ada("Authorization", "Bearer ")},
		{key: "user.jwt_algorithms", value: "HS256", requires: but("user.jwt_algorithms"), inEffect: ada("Authorization", "Bearer ")},
		{key: "user.jwt_keys", value: keys, requires: but("user.jwt_keys"), inEffect: ada("Authorization", "Bearer ")},
		{key: "user.jwt_secret", value: tokenSecret, requires: but("user.jwt_keys"), inEffect: ada("Authorization", "Bearer ")},
		{key: "user.jwt_header", value: "X-Id-Token", requires: jwt, inEffect: ada("X-Id-Token", "")},
		{key: "user.jwt_cookie", value: "id", requires: jwt, inEffect: ada("Cookie", "id=")},
		{key: "user.jwt_claim", value: "email", requires: jwt, inEffect: func(c *clusterWithEngines, n *Node) bool {
			user, _ := c.identify(n, "Authorization", "Bearer "+c.adasToken())
			return strings.Contains(user, "@")
		}},
		{key: "user.jwt_audience", value: "bi", requires: jwt, inEffect: refused},
		{key: "user.jwt_issuer", value: "https://id.example", requires: jwt, inEffect: refused},
	}
}

func TestRequestThatNamesNoUserIsRefusedUnlessAccessIsOpen(t *testing.T) {
	t.Parallel()
	for source, refusal := range map[string]int{"header": http.StatusForbidden, "jwt": http.StatusUnauthorized} {
		synctest.Test(t, func(t *testing.T) {
			c := New(t, 1)
			n := c.Node(1)
			for _, s := range [][2]string{
				{"door.trusted_networks", "10.9.9.0/24"}, {"user.jwt_keys", keyFile(t)}, {"user.jwt_algorithms", "HS256"}, {"user.source", source},
			} {
				set(t, n, s[0], s[1])
			}
			ada := []string{"X-Forwarded-User", "ada", "Authorization", "Bearer " + signedToken(t, map[string]any{"sub": "ada"})}
			expect := func(when string, anonymous int) {
				t.Helper()
				c.Settle()
				got := c.NewBrowser(n).Get("/doc/sales")
				route, err := n.API().ExplainRoute(t.Context(), api.RouteQuery{Path: "/doc/sales"}, "")
				if got.status != anonymous || err != nil || (route.Refused == "") != (anonymous == http.StatusOK) {
					t.Errorf("%s, %s: an anonymous GET gave %v, explained as %q (%v), want %d", source, when, got, route.Refused, err, anonymous)
				}
			}

			expect("by default", refusal)
			if got := c.NewBrowser(n).Get("/doc/sales", ada...); got.status != http.StatusOK {
				t.Errorf("%s: GET as ada gave %v, want 200", source, got)
			}

			set(t, n, "door.trusted_networks", "192.0.2.0/24")
			c.Settle()
			if got := c.NewBrowser(n).Get("/doc/sales", ada[:2]...); got.status != refusal {
				t.Errorf("%s: GET with the header from another network gave %v, want %d", source, got, refusal)
			}

			set(t, n, "sign_in.access", "open")
			expect("with open access", http.StatusOK)

			c.succeeds(n.API().PutGrant(t.Context(), "all", api.GrantSpec{Document: "*", To: []string{"anyone"}}))
			expect("with a grant to anyone", http.StatusOK)
		})
	}
}
