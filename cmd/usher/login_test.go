package main

import (
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/node/datadir"
	"github.com/ushercluster/usher/agent/node/pki"
)

func TestLogin(t *testing.T) {
	f, fake := newFixture(t), newFakeAPI(t)
	token := ""
	destination := func(body any) func(*http.Request) answer {
		return func(r *http.Request) answer {
			token = r.Header.Get("Authorization")
			return answer{status: 200, body: body}
		}
	}
	who := api.Whoami{Kind: "user", ID: "corp/ada", Name: "ada", Role: "admin", Rule: "group:bi-admins=admin", Expires: testNow().Add(8 * time.Hour), Node: ref(id1, "bi-1")}
	fake.on("GET /v1/sign-in", api.SignInOffer{Provider: "corp"})
	fake.answers["GET /v1/whoami"], fake.answers["DELETE /v1/sign-in"] = destination(who), destination(struct{}{})
	f.stdin = strings.NewReader("sealed\n")
	code, out, messages := f.do("login", fake.URL+"/")
	if code != 0 || !strings.Contains(out, "you are ada at "+fake.URL+", with the role admin; the login expires in 8h") {
		t.Fatalf("%d %s%s", code, out, messages)
	}
	_, secret, _ := strings.Cut(strings.TrimPrefix(token, "Bearer "+api.LoginPrefix+"sealed"), ".")
	sum := sha256.Sum256([]byte(secret))
	if link := regexp.MustCompile(`/console/\?login=(\S{43})%2Cbi-1%2C2030-01-02T03%3A04%3A05Z\n`).FindStringSubmatch(messages); link == nil || link[1] != base64.RawURLEncoding.EncodeToString(sum[:]) || strings.Contains(messages, secret) {
		t.Errorf("%s, with the secret %q", messages, secret)
	}
	info, err := os.Stat(f.loginFile())
	if err != nil || runtime.GOOS != "windows" && info.Mode().Perm() != 0o600 {
		t.Errorf("%v, %v", info, err)
	}

	login := token
	for _, args := range [][]string{{"whoami"}, {"whoami", "--address", fake.URL}} {
		token = ""
		if code, out, messages := f.do(args...); code != 0 || token != login || !strings.Contains(out, "group:bi-admins=admin") {
			t.Errorf("%v: %d %s%s with %q", args, code, out, messages, token)
		}
	}
	other := newFakeAPI(t)
	other.answers["GET /v1/whoami"] = destination(who)
	if f.do("whoami", "--address", other.URL); token != "" {
		t.Errorf("another address gets %q", token)
	}
	if code, _, messages := f.do("logout"); code != 0 || token != login {
		t.Errorf("logout: %d %s with %q", code, messages, token)
	}
	if l, err := f.savedLogin(); l != nil || err != nil {
		t.Errorf("after logout: %+v, %v", l, err)
	}
}

func TestLoginRefused(t *testing.T) {
	f, fake := newFixture(t), newFakeAPI(t)
	fake.on("GET /v1/sign-in", api.SignInOffer{})
	for address, want := range map[string]string{
		"http://bi1.example:14748": "not a valid sign-in address", "unix:/run/usher.sock": "not a valid sign-in address", "https://bi1.example/x": "not a valid sign-in address",
		"": "not a valid sign-in address", fake.URL: "sign-in with a company account is not enabled",
	} {
		if code, _, messages := f.do("login", address); code == 0 || !strings.Contains(messages, want) {
			t.Errorf("%q: %d %s", address, code, messages)
		}
	}
}

// saveLogin writes a login file, as usher login does.
func (f *fixture) saveLogin(t *testing.T, text string) {
	t.Helper()
	if err := os.MkdirAll(filepath.Dir(f.loginFile()), 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(f.loginFile(), []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
}

// TestThisMachineDespiteLogin checks that commands for the local node are not sent to the cluster of a saved login.
func TestThisMachineDespiteLogin(t *testing.T) {
	f, own, other := newFixture(t), newFakeAPI(t), newFakeAPI(t)
	own.fill()
	other.fill()
	socketAt(t, filepath.Join(f.facts.UserDir, "usher", datadir.Socket), own)
	f.saveLogin(t, `{"address": "`+other.URL+`", "token": "ushl_x.y", "expires": "2031-01-01T00:00:00Z"}`)
	if code, _, messages := f.do("status"); code != 0 || own.requests() != "" || other.requests() == "" {
		t.Errorf("status does not go where the user has logged in: %d %s", code, messages)
	}
	if code, _, messages := f.do("library", "confirm", "documents", "--yes"); code != 0 || own.requests() == "" {
		t.Errorf("the folder of this machine is not confirmed: %d %s", code, messages)
	}
	if code, _, messages := f.do("leave", "--yes"); code != 0 || !strings.Contains(own.requests(), "DELETE /v1/nodes/") {
		t.Errorf("this machine has not left: %d %s", code, messages)
	}
	if received := other.requests(); received != "" {
		t.Errorf("the other node was asked: %s", received)
	}
}

// TestBrokenLogin checks that a corrupt login file does not prevent the use of the socket or a token.
func TestBrokenLogin(t *testing.T) {
	f, own := newFixture(t), newFakeAPI(t)
	own.fill()
	socket := filepath.Join(f.facts.UserDir, "usher", datadir.Socket)
	socketAt(t, socket, own)
	f.saveLogin(t, `{"address": `)
	if code, _, messages := f.do("status"); code == 0 || !strings.Contains(messages, f.loginFile()) {
		t.Errorf("nothing says where the command goes: %d %s", code, messages)
	}
	if code, _, messages := f.do("status", "--address", "unix:"+socket); code != 0 {
		t.Errorf("by the socket: %d %s", code, messages)
	}
	token, err := pki.NewAPIToken(rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	f.vars["USHER_TOKEN"] = token.Reveal()
	if code, _, messages := f.do("status"); code != 0 {
		t.Errorf("with a token: %d %s", code, messages)
	}
}

// TestEndedLogin: after a login has expired, commands fail instead of going to the local agent, which may belong to another cluster.
func TestEndedLogin(t *testing.T) {
	f, own := newFixture(t), newFakeAPI(t)
	own.fill()
	socketAt(t, filepath.Join(f.facts.UserDir, "usher", datadir.Socket), own)
	f.saveLogin(t, `{"address": "https://bi1.example", "token": "ushl_x.y", "expires": "2029-01-01T00:00:00Z"}`)
	if code, out, messages := f.do("status"); code != exitDenied || own.requests() != "" || out != "" || !strings.Contains(messages, "your login at https://bi1.example has expired") {
		t.Errorf("%d %s\n%s", code, out, messages)
	}
	if _, _, messages := f.do("library", "confirm", "documents", "--yes"); messages != "" {
		t.Errorf("what is about this machine goes there in any case: %s", messages)
	}
	f.do("logout")
	if code, _, messages := f.do("status"); code != 0 {
		t.Errorf("after usher logout: %d %s", code, messages)
	}
}
