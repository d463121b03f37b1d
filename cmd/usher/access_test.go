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
	"syscall"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/node/datadir"
	"github.com/ushercluster/usher/agent/node/pki"
	"github.com/ushercluster/usher/cmd/usher/internal/command"
	"github.com/ushercluster/usher/cmd/usher/internal/command/commandtest"
)

func TestLoginIsUsedForItsAddressUntilLogout(t *testing.T) {
	f, fake := newFixture(t), newFakeAPI(t)
	token := ""
	destination := func(body any) func(*http.Request) answer {
		return func(r *http.Request) answer {
			token = r.Header.Get("Authorization")
			return answer{status: 200, body: body}
		}
	}
	who := api.Whoami{
		Kind: "user", ID: "corp/ada", Name: "ada", Role: "admin", Rule: "group:bi-admins=admin",
		Expires: commandtest.Now().Add(8 * time.Hour), Node: ref(id1, "bi-1"),
	}
	fake.on("GET /v1/sign-in", api.SignInOffer{Provider: "corp"})
	fake.answers["GET /v1/whoami"], fake.answers["DELETE /v1/sign-in"] = destination(who), destination(struct{}{})
	f.Stdin = strings.NewReader("sealed\n")
	code, out, messages := f.Do("login", fake.URL+"/")
	if code != 0 || !strings.Contains(out, "you are ada at "+fake.URL+", with the role admin; the login expires in 8h") {
		t.Fatalf("login: exit %d, %s%s; want exit 0 and the user, role and expiry", code, out, messages)
	}
	_, secret, _ := strings.Cut(strings.TrimPrefix(token, "Bearer "+api.LoginPrefix+"sealed"), ".")
	sum := sha256.Sum256([]byte(secret))
	link := regexp.MustCompile(`/console/\?login=(\S{43})%2Cbi-1%2C2030-01-02T03%3A04%3A05Z\n`).FindStringSubmatch(messages)
	if link == nil || link[1] != base64.RawURLEncoding.EncodeToString(sum[:]) || strings.Contains(messages, secret) {
		t.Errorf("login printed %q, want a link with only the hash of the secret %q", messages, secret)
	}
	info, err := os.Stat(f.LoginFile())
	if err != nil || runtime.GOOS != "windows" && info.Mode().Perm() != 0o600 {
		t.Errorf("Stat(login file) = %v, %v, want mode 0600", info, err)
	}

	login := token
	for _, args := range [][]string{{"whoami"}, {"whoami", "--address", fake.URL}} {
		token = ""
		if code, out, messages := f.Do(args...); code != 0 || token != login || !strings.Contains(out, "group:bi-admins=admin") {
			t.Errorf("%v: exit %d, %s%s, token %q; want exit 0 with the login's token", args, code, out, messages, token)
		}
	}
	other := newFakeAPI(t)
	other.answers["GET /v1/whoami"] = destination(who)
	if f.Do("whoami", "--address", other.URL); token != "" {
		t.Errorf("whoami at another address sent the token %q, want none", token)
	}
	if code, _, messages := f.Do("logout"); code != 0 || token != login {
		t.Errorf("logout: exit %d, %s, token %q; want exit 0 with the login's token", code, messages, token)
	}
	if l, err := f.SavedLogin(); l != nil || err != nil {
		t.Errorf("SavedLogin() after logout = %+v, %v, want none", l, err)
	}
}

func TestLoginRejectsBadAddressesAndDisabledSignIn(t *testing.T) {
	f, fake := newFixture(t), newFakeAPI(t)
	fake.on("GET /v1/sign-in", api.SignInOffer{})
	for address, want := range map[string]string{
		"http://bi1.example:14748": "not a valid sign-in address",
		"unix:/run/usher.sock":     "not a valid sign-in address", "https://bi1.example/x": "not a valid sign-in address",
		"": "not a valid sign-in address", fake.URL: "usher user set USER --role ROLE",
	} {
		if code, _, messages := f.Do("login", address); code == 0 || !strings.Contains(messages, want) {
			t.Errorf("login %q: exit %d, %s; want a failure with %q", address, code, messages, want)
		}
	}
}

// saveLogin writes a login file, as usher login does.
func (f *fixture) saveLogin(t *testing.T, text string) {
	t.Helper()
	testkit.OK(t, os.MkdirAll(filepath.Dir(f.LoginFile()), 0o700))
	testkit.OK(t, os.WriteFile(f.LoginFile(), []byte(text), 0o600))
}

func TestLocalCommandsIgnoreTheSavedLogin(t *testing.T) {
	f, own, other := newFixture(t), newFakeAPI(t), newFakeAPI(t)
	own.fill()
	other.fill()
	commandtest.SocketAt(t, filepath.Join(f.Facts.UserDir, "usher", datadir.Socket), own)
	f.saveLogin(t, `{"address": "`+other.URL+`", "token": "ushl_x.y", "expires": "2031-01-01T00:00:00Z"}`)
	if code, _, messages := f.Do("status"); code != 0 || own.requests() != "" || other.requests() == "" {
		t.Errorf("status: exit %d, %s; want a request only to the login's cluster", code, messages)
	}
	if code, _, messages := f.Do("library", "confirm", "documents", "--yes"); code != 0 || own.requests() == "" {
		t.Errorf("library confirm: exit %d, %s; want a request to the local agent", code, messages)
	}
	if code, _, messages := f.Do("node", "reload"); code != 0 || own.requests() == "" {
		t.Errorf("node reload: exit %d, %s; want a request to the local agent", code, messages)
	}
	if code, _, messages := f.Do("leave", "--yes"); code != 0 || !strings.Contains(own.requests(), "DELETE /v1/nodes/") {
		t.Errorf("leave: exit %d, %s; want the local agent to remove its node", code, messages)
	}
	if received := other.requests(); received != "" {
		t.Errorf("the login's cluster received %q, want no requests", received)
	}
}

func TestCorruptLoginFileDoesNotBlockSocketOrToken(t *testing.T) {
	f, own := newFixture(t), newFakeAPI(t)
	own.fill()
	socket := filepath.Join(f.Facts.UserDir, "usher", datadir.Socket)
	commandtest.SocketAt(t, socket, own)
	f.saveLogin(t, `{"address": `)
	if code, _, messages := f.Do("status"); code == 0 || !strings.Contains(messages, f.LoginFile()) {
		t.Errorf("status: exit %d, %s; want a failure that names the login file", code, messages)
	}
	if code, _, messages := f.Do("status", "--address", "unix:"+socket); code != 0 {
		t.Errorf("status through the socket: exit %d, %s; want exit 0", code, messages)
	}
	token, err := pki.NewAPIToken(rand.Reader)
	testkit.OK(t, err)
	f.Vars["USHER_TOKEN"] = token.Reveal()
	if code, _, messages := f.Do("status"); code != 0 {
		t.Errorf("status with a token: exit %d, %s; want exit 0", code, messages)
	}
}

// The saved login has expired while a local agent is running. usher status must fail instead of asking that agent, which may belong to
// another cluster.
func TestExpiredLoginDoesNotFallBackToLocalAgent(t *testing.T) {
	f, own := newFixture(t), newFakeAPI(t)
	own.fill()
	commandtest.SocketAt(t, filepath.Join(f.Facts.UserDir, "usher", datadir.Socket), own)
	f.saveLogin(t, `{"address": "https://bi1.example", "token": "ushl_x.y", "expires": "2029-01-01T00:00:00Z"}`)
	if code, out, messages := f.Do("status"); code != command.ExitDenied || own.requests() != "" ||
		out != "" || !strings.Contains(messages, "your login at https://bi1.example has expired") {
		t.Errorf("status: exit %d, %s%s; want a denial for the expired login, and no request", code, out, messages)
	}
	if _, _, messages := f.Do("library", "confirm", "documents", "--yes"); messages != "" {
		t.Errorf("library confirm, a local command, printed %q, want no error", messages)
	}
	f.Do("logout")
	if code, _, messages := f.Do("status"); code != 0 {
		t.Errorf("status after logout: exit %d, %s; want exit 0", code, messages)
	}
}

// TestCommandsAskBeforeWideningAccess checks that commands always report when they widen access, ask for confirmation on a terminal, and
// require --yes in scripts only for side effects.
func TestCommandsAskBeforeWideningAccess(t *testing.T) {
	for _, c := range []struct {
		line, request, typed string // typed is the user's input, or "" if there is no terminal
		named, made          bool
	}{
		{"setting unset door.trusted_networks", "DELETE /v1/settings/door.trusted_networks", "", true, true},
		{"setting unset door.trusted_networks", "DELETE /v1/settings/door.trusted_networks", "n\n", true, false},
		{"setting unset door.trusted_networks", "DELETE /v1/settings/door.trusted_networks", "y\n", true, true},
		{"setting set door.document_patterns /x/{document}", "PUT /v1/settings/door.document_patterns", "", false, false},
		{"setting set door.document_patterns /x/{document} --yes", "PUT /v1/settings/door.document_patterns", "", false, true},
		{"setting import - --reset --yes", "POST /v1/settings/import", "", false, true},
		{"application add wiki --host a --engines *", "PUT /v1/applications/wiki", "", false, false},
		{"application set grafana --prefix /a/", "PUT /v1/applications/grafana", "", false, false},
		{"application set grafana --unset session.scope", "PUT /v1/applications/grafana", "", true, true},
		{"application remove grafana --yes", "DELETE /v1/applications/grafana", "", false, true},
		{"grant set finance --path /a", "PUT /v1/grants/finance", "", false, false},
		{"grant remove finance --yes", "DELETE /v1/grants/finance", "", false, true},
		{"rule add app --replace --condition true", "PUT /v1/rules/app", "n\n", true, false},
		{"rule remove app --yes", "DELETE /v1/rules/app", "", true, true},
	} {
		f, server, made := newFixture(t), newFakeAPI(t), false
		server.fill()
		server.answers[c.request] = func(r *http.Request) answer {
			if r.Header.Get(api.HeaderWiden) == api.WidenNever {
				return refusedFor(api.Widening{Text: "hr opens", Named: c.named}.Caution())
			}
			made = true
			return answer{status: 200, body: struct{}{}}
		}
		f.Vars["USHER_ADDRESS"], f.Terminal.In, f.Stdin = server.URL, c.typed != "", strings.NewReader(c.typed+"settings: {}")
		code, _, stderr := f.Do(strings.Fields(c.line)...)
		server.requests() // taking the server's lock makes it safe to read made
		if made != c.made || (code == command.ExitDone) != c.made || !strings.Contains(stderr, "warning: hr opens") {
			t.Errorf("%s, typing %q: changed: %v, exit %d, %s; want a warning and changed: %v", c.line, c.typed, made, code, stderr, c.made)
		}
	}
}

func TestGrantWithoutDocumentCoversTheWholeApplication(t *testing.T) {
	f, server := newFixture(t), newFakeAPI(t)
	server.on("PUT /v1/grants/hr", api.Grant{})
	got := runCommand(t, f, server, "grant", "add", "--application", "hr", "--to", "user:ada", "--yes")
	if !strings.Contains(got, `PUT /v1/grants/hr If-None-Match: * {"application":"hr","document":"*"`) {
		t.Errorf("grant add without --document:\n%s\nwant a request for the document *", got)
	}
	got = runCommand(t, f, server, "grant", "add", "--application", "hr", "--document", "", "--to", "user:ada", "--yes")
	if !strings.Contains(got, "exit 2") {
		t.Errorf("grant add with an empty pattern:\n%s\nwant exit 2", got)
	}
}

type brokenPipe struct{}

func (brokenPipe) Write([]byte) (int, error) {
	return 0, &os.PathError{Op: "write", Path: "/dev/stdout", Err: syscall.EPIPE}
}

func TestTokenThatCannotBeShownIsRevoked(t *testing.T) {
	for _, tt := range []struct{ command, create, revoke, says string }{
		{"token create ci --role viewer", "POST /v1/tokens", "DELETE /v1/tokens/abcdefgh", "was revoked"},
		{"token rotate oldtoken", "POST /v1/tokens/oldtoken/rotate", "DELETE /v1/tokens/abcdefgh", "oldtoken, expires within 1h"},
		{"join-token create", "POST /v1/join-tokens", "DELETE /v1/join-tokens/abcdefgh", "was revoked"},
		{"user-token create ada", "POST /v1/user-tokens", "DELETE /v1/user-tokens/abcdefgh", "was revoked"},
	} {
		f, api := newFixture(t), newFakeAPI(t)
		f.Vars["USHER_ADDRESS"], f.Stdout = api.URL, brokenPipe{}
		api.on(tt.create, map[string]string{"id": "abcdefgh"})
		api.on(tt.revoke, map[string]string{"id": "abcdefgh"})
		code, _, err := f.Do(strings.Fields(tt.command)...)
		received := api.requests()
		if code != command.ExitFailed || !strings.Contains(received, tt.revoke) || !strings.Contains(err, tt.says) {
			t.Errorf("%s: exit %d, %s%s; want a failure with %q and %s", tt.command, code, err, received, tt.says, tt.revoke)
		}
	}
}

func TestProviderListNamesTheIssuersOfAcceptedTokens(t *testing.T) {
	server := newFakeAPI(t)
	server.on("GET /v1/providers", api.List[api.Provider]{Items: []api.Provider{{Name: "corp", JWTIssuers: []string{"robots"}}}})
	if got := runCommand(t, newFixture(t), server, "provider", "list"); !strings.Contains(got, "admits tokens from robots") {
		t.Errorf("%s\nwant the issuer named", got)
	}
}

func TestGrantRefusesASecondPattern(t *testing.T) {
	for _, line := range []string{
		"grant add --path /hr/* --path /pay/* --to group:hr --yes",
		"grant add --document hr --document pay --to group:hr --yes",
		"grant set hr --path /hr/* --path /pay/*",
	} {
		f, server := newFixture(t), newFakeAPI(t)
		got := runCommand(t, f, server, strings.Fields(line)...)
		if !strings.Contains(got, "exit 2") || !strings.Contains(got, "use a separate grant") || strings.Contains(got, "--- requests") {
			t.Errorf("%s\nwant a usage error with advice, and no request", got)
		}
	}
}

func TestRepeatedGrantAddStoresItsOwnGrantAndNamesTheEqualOne(t *testing.T) {
	stored := api.Grant{Name: "people", GrantSpec: api.GrantSpec{Application: "wiki", Path: "/hr/*", Reach: "path"}}
	stored.To = []string{"user:a", "group:hr"}
	for args, warns := range map[string]bool{
		"--to group:HR --to user:a": true,
		"--to user:a":               false,
		"--to user:a --to group:hr --reach application": false,
		"--to user:a --to group:hr hr":                  false,
	} {
		f, server := newFixture(t), newFakeAPI(t)
		server.on("GET /v1/grants", api.List[api.Grant]{Items: []api.Grant{stored}})
		server.on("PUT /v1/grants/hr", api.Grant{})

		got := runCommand(t, f, server, strings.Fields("grant add --yes --application wiki --path /hr/* "+args)...)
		if !strings.Contains(got, "PUT /v1/grants/hr") || strings.Contains(got, "grant people already gives") != warns {
			t.Errorf("%s\nwant a new grant, and a warning that names an equal one: %t", got, warns)
		}
	}
}
