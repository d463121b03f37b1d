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
	"time"

	"github.com/ushercluster/usher/agent/api"
)

// tokenSecret signs the tokens of users.
const tokenSecret = "a shared secret of 32 bytes or more"

// keyFile is a JWK with that secret.
func keyFile(t *testing.T) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "keys.json")
	b, err := json.Marshal(map[string]string{"kty": "oct", "k": base64.RawURLEncoding.EncodeToString([]byte(tokenSecret))})
	if err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(path, b, 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

// adasToken says that its bearer is ada.
func (b *bench) adasToken() string {
	return signedToken(b.T, map[string]any{"sub": "ada", "email": "ada@example.com"})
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

// known sends a request with the given header, and returns the user that the cluster identified and the status.
func (b *bench) known(n *Node, name, value string) (user string, status int) {
	app := b.name("app")
	s := b.user(n).get("/doc/"+app, name, value)
	if all := b.sessions(n, api.SessionFilter{Document: app}); len(all) == 1 {
		user = all[0].User
	}
	return user, s.status
}

// userChanges returns the test cases for the settings that identify users.
func userChanges(keys string) []change {
	jwt := map[string]string{"user.jwt_keys": keys, "user.jwt_algorithms": "HS256", "user.source": "jwt"}
	but := func(key string) map[string]string {
		with := maps.Clone(jwt)
		delete(with, key)
		return with
	}
	ada := func(name, before string) func(*bench, *Node) bool {
		return func(b *bench, n *Node) bool {
			user, _ := b.known(n, name, before+b.adasToken())
			return user == "ada"
		}
	}
	refused := func(b *bench, n *Node) bool {
		_, status := b.known(n, "Authorization", "Bearer "+b.adasToken())
		return status == http.StatusUnauthorized
	}
	return []change{
		{key: "user.header", value: "X-Remote-User", with: map[string]string{"user.source": "header", "door.trusted_networks": "10.9.9.0/24"},
			felt: func(b *bench, n *Node) bool {
				user, _ := b.known(n, "X-Remote-User", "ada")
				return user == "ada"
			}},
		{key: "user.ignore_case", value: "true", with: map[string]string{"user.source": "header", "door.trusted_networks": "10.9.9.0/24"},
			felt: func(b *bench, n *Node) bool {
				user, _ := b.known(n, "X-Forwarded-User", "Ada")
				return user == "ada"
			}},
		{key: "user.source", value: "jwt", with: but("user.source"), felt: ada("Authorization", "Bearer ")},
		{key: "user.jwt_algorithms", value: "HS256", with: but("user.jwt_algorithms"), felt: ada("Authorization", "Bearer ")},
		{key: "user.jwt_keys", value: keys, with: but("user.jwt_keys"), felt: ada("Authorization", "Bearer ")},
		{key: "user.jwt_secret", value: tokenSecret, with: but("user.jwt_keys"), felt: ada("Authorization", "Bearer ")},
		{key: "user.jwt_header", value: "X-Id-Token", with: jwt, felt: ada("X-Id-Token", "")},
		{key: "user.jwt_cookie", value: "id", with: jwt, felt: ada("Cookie", "id=")},
		{key: "user.jwt_claim", value: "email", with: jwt, felt: func(b *bench, n *Node) bool {
			user, _ := b.known(n, "Authorization", "Bearer "+b.adasToken())
			return strings.Contains(user, "@")
		}},
		{key: "user.jwt_audience", value: "bi", with: jwt, felt: refused},
		{key: "user.jwt_issuer", value: "https://id.example", with: jwt, felt: refused},
	}
}
