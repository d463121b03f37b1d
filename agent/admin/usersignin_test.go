package admin

import (
	"cmp"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"errors"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/admin/signin"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/auth/cookie"
	"github.com/ushercluster/usher/agent/auth/grant"
	"github.com/ushercluster/usher/agent/auth/pass"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

// ssoCluster is a test cluster whose administrators sign in through an identity provider. The test acts as the door.
type ssoCluster struct {
	*testCluster
	sealer *pass.Sealer
	groups []string
	user   string    // the user that the provider signs in; ada@corp.example by default
	at     time.Time // when the provider authenticated the user; now by default
}

func newSSOCluster(t *testing.T) *ssoCluster {
	t.Helper()
	k := &ssoCluster{groups: []string{"finance", "bi-admins"}}
	k.testCluster = newTestCluster(t, func(_ peer.ID, cfg *Config) {
		withConsole("", cfg)
		cfg.UserSealer = pass.NewSealer(func() []cookie.Key { return []cookie.Key{{ID: 1, Key: [32]byte{7}}} }, cfg.Now, rand.Reader)
		k.sealer = cfg.UserSealer
	})
	k.tr.Must(t, &fsm.PutProvider{Provider: fsm.Provider{
		Name: "corp", Issuer: "https://id.example", ClientID: "usher", NameClaim: "sub", Allow: []string{"everybody"},
	}})
	for key, value := range map[string]string{
		"sign_in.provider": "corp", "sign_in.url": "https://bi.example/",
		"sign_in.consoles": "https://Bi1.example:14748/,http://10.0.0.1,http://10.0.0.2",
		grant.SettingRoles: "group:bi-admins=admin,group:finance=viewer",
	} {
		k.tr.Must(t, &fsm.SetSetting{Key: key, Value: value})
	}
	return k
}

// answer returns the door's response to the console's sign-in request.
func (k *ssoCluster) answer(question string) string {
	k.t.Helper()
	text, ok := strings.CutPrefix(question, "https://bi.example/usher/"+pass.AskPath)
	ask, err := k.sealer.OpenAsk(text)
	if !ok || err != nil {
		k.t.Fatalf("the console redirects to %q, %v; want a sealed request to the door", question, err)
	}
	p := &pass.Pass{
		ID: 77, Host: "10.0.0.1", Provider: "corp", Subject: "u1", Name: cmp.Or(k.user, "ada@corp.example"), At: k.at,
		Revision: k.tr.FSM.View().Revision(),
	}
	if p.At.IsZero() {
		p.At = k.tr.Now()
	}
	p.NameGroups(k.groups)
	out, err := k.sealer.SealAnswer(&pass.Answer{Ask: *ask, At: k.tr.Now(), Pass: p})
	testkit.OK(k.t, err)
	return pass.ConsoleAnswerPath + out
}

// ssoBrowser is a browser with several cookies.
type ssoBrowser struct {
	k       *ssoCluster
	cookies map[string]string
}

func (j *ssoBrowser) get(id peer.ID, path string, change ...func(map[string]string)) reply {
	j.k.t.Helper()
	return j.do(id, "GET", path, "", change...)
}

func (j *ssoBrowser) do(id peer.ID, method, path, body string, change ...func(map[string]string)) reply {
	j.k.t.Helper()
	h := map[string]string{"Sec-Fetch-Site": "same-origin", "Content-Type": "application/json"}
	var all []string
	for name, value := range j.cookies {
		all = append(all, name+"="+value)
	}
	h["Cookie"] = strings.Join(all, "; ")
	for _, c := range change {
		c(h)
	}
	got := j.k.overTCP(id, request{method: method, path: path, body: body, header: h})
	for _, line := range got.header.Values("Set-Cookie") {
		c, err := http.ParseSetCookie(line)
		testkit.OK(j.k.t, err)
		if c.MaxAge < 0 {
			delete(j.cookies, c.Name)
		} else {
			j.cookies[c.Name] = c.Value
		}
	}
	return got
}

func (j *ssoBrowser) want(status int, id peer.ID, method, path, body string) {
	j.k.t.Helper()
	if got := j.do(id, method, path, body); got.status != status {
		j.k.t.Errorf("%s %s = %d, want %d: %s", method, path, got.status, status, got.body)
	}
}

// fromElsewhere marks a request as a navigation from another site, which carries no Strict cookies.
func fromElsewhere(h map[string]string) { h["Sec-Fetch-Site"] = "cross-site" }

// signIn follows the redirects of the sign-in flow.
func (k *ssoCluster) signIn(id peer.ID) *ssoBrowser {
	k.t.Helper()
	j := &ssoBrowser{k, map[string]string{}}
	begun := j.get(id, "/console/sign-in")
	got := j.get(id, k.answer(begun.header.Get("Location")), fromElsewhere)
	if got.status != http.StatusSeeOther ||
		got.header.Get("Location") != "http://"+k.node[id].host.IP()+"/console/" || j.cookies[cookie.Console] == "" {
		k.t.Fatalf("the end of the sign-in = %d %s %s, want a redirect to the console and a cookie",
			got.status, got.header.Get("Location"), got.body)
	}
	return j
}

func TestUserSignsInThroughTheIdentityProvider(t *testing.T) {
	synctest.Test(t, testUserSignsInThroughTheIdentityProvider)
}

func testUserSignsInThroughTheIdentityProvider(t *testing.T) {
	k := newSSOCluster(t)
	var offer api.SignInOffer
	mustRead(t, k.overTCP(n1, request{method: "GET", path: "/v1/sign-in"}).body, &offer)
	if offer.Provider != "corp" {
		t.Errorf("GET /v1/sign-in offers %+v, want the provider corp", offer)
	}
	if got := k.overTCP(n3, request{method: "GET", path: "/v1/sign-in"}); strings.Contains(string(got.body), "corp") {
		t.Errorf("GET /v1/sign-in at an unlisted address offers %s, want no provider", got.body)
	}
	ada := k.signIn(n1)
	var who api.Whoami
	mustRead(t, ada.get(n2, "/v1/whoami").body, &who)
	if who.Kind != "user" || who.ID != "corp/ada@corp.example" || who.Name != "ada@corp.example" || who.Role != "admin" ||
		who.Rule != "group:bi-admins=admin" {
		t.Errorf("GET /v1/whoami = %+v, want ada as an admin through bi-admins", who)
	}
	ada.want(200, n2, "PUT", "/v1/settings/log.level", `{"value": "debug"}`) // The leader checks her role again.
	ada.want(200, n2, "POST", "/v1/central/move", `{"to": "beta"}`)
	ada.want(200, n1, "PUT", "/v1/settings/log.level", `{"value": "warn"}`)
	var rows api.List[api.Audit]
	mustRead(t, k.admin(request{method: "GET", path: "/v1/audit?actor=user:corp/ada@corp.example"}).body, &rows)
	if len(rows.Items) != 2 || rows.Items[0].From != "10.0.0.100" {
		t.Errorf("the audit has %+v, want two rows by ada from her address", rows.Items)
	}
	copied := &ssoBrowser{k, map[string]string{cookie.Console: ada.cookies[cookie.Console]}}
	ada.want(200, n2, "DELETE", "/v1/sign-in", "")
	ada.want(401, n1, "GET", "/v1/status", "")
	copied.want(401, n1, "GET", "/v1/status", "")
}

func TestForeignOrReplayedSignInResponseIsRejected(t *testing.T) {
	synctest.Test(t, testForeignOrReplayedSignInResponseIsRejected)
}

func testForeignOrReplayedSignInResponseIsRejected(t *testing.T) {
	k := newSSOCluster(t)
	eve, ada := &ssoBrowser{k, map[string]string{}}, &ssoBrowser{k, map[string]string{}}
	planted := k.answer(eve.get(n1, "/console/sign-in").header.Get("Location"))
	if got := ada.get(n1, planted, fromElsewhere); ada.cookies[cookie.Console] != "" ||
		!strings.HasPrefix(got.header.Get("Location"), "https://bi.example/usher/") {
		t.Errorf("using another browser's response = %d %v, want a new sign-in and no cookie", got.status, got.header)
	}
	if got := ada.get(n1, "/console/sign-in", fromElsewhere); got.header.Get("Location") != "/console/" {
		t.Errorf("a sign-in started by another site = %d %v, want a redirect to /console/", got.status, got.header)
	}
	if got := ada.get(n1, pass.ConsoleAnswerPath+"AAAA"); got.status != http.StatusBadRequest {
		t.Errorf("a malformed response = %d, want 400", got.status)
	}
	none := &ssoBrowser{k, map[string]string{}}
	next := none.get(n1, "/console/sign-in").header.Get("Location")
	for try := 1; ; try++ {
		clear(none.cookies)
		got := none.get(n1, k.answer(next), fromElsewhere)
		if next = got.header.Get("Location"); next == "" {
			if try != signin.MaxSignInTries || !strings.Contains(string(got.body), "does not accept cookies") {
				t.Errorf("without cookies the sign-in ends after %d tries with %s, want MaxSignInTries and an explanation", try, got.body)
			}
			break
		}
	}
	late := k.answer(eve.get(n1, "/console/sign-in").header.Get("Location"))
	eve.get(n1, late, fromElsewhere)
	eve.want(200, n1, "GET", "/v1/status", "")
	eve.want(200, n1, "DELETE", "/v1/sign-in", "")
	for name, again := range map[string]string{"as it was": late, "with a line's end in it": late + "%0A"} {
		if got := eve.get(n1, again, fromElsewhere); got.status != http.StatusForbidden && got.status != http.StatusBadRequest ||
			eve.cookies[cookie.Console] != "" {
			t.Errorf("replaying a response after the sign-out (%s) = %d, want 400 or 403 and no cookie", name, got.status)
		}
	}
}

func TestLostPermissionsApplyAtOnceOnEveryNode(t *testing.T) {
	set := func(key, value string) func(*ssoCluster) {
		return func(k *ssoCluster) { k.tr.Must(k.t, &fsm.SetSetting{Key: key, Value: value}) }
	}
	do := func(c fsm.Command) func(*ssoCluster) { return func(k *ssoCluster) { k.tr.Must(k.t, c) } }
	later := func(d time.Duration) func(*ssoCluster) { return func(k *ssoCluster) { k.tr.Advance(d) } }
	for name, end := range map[string]func(*ssoCluster){
		"taken out of the setting":   set(grant.SettingRoles, "group:others=admin"),
		"the setting is empty":       set(grant.SettingRoles, ""),
		"fewer rights":               set(grant.SettingRoles, "group:finance=viewer"),
		"signed out":                 do(&fsm.SignOutUser{User: "ada@corp.example"}),
		"signed out at a door":       do(&fsm.EndPass{Node: n1, User: "ada@corp.example", Pass: 77}),
		"signed out by the provider": do(&fsm.LogOut{Node: n1, Of: pass.SubjectMark("u1")}),
		"another provider":           set("sign_in.provider", "other"),
		"the provider admits others": do(&fsm.PutProvider{Provider: fsm.Provider{
			Name: "corp", Issuer: "https://id.example", ClientID: "usher", NameClaim: "sub", Allow: []string{"group:hr"},
		}}),
		"idle":    later(signin.CookieIdleTimeout),
		"recheck": set("sign_in.recheck", "1m"),
	} {
		runInBubble(t, name, func(t *testing.T) {
			k := newSSOCluster(t)
			ada := k.signIn(n1)
			text := ada.cookies[cookie.Console]
			who, why := k.node[n1].s.CheckCredential(k.tr.FSM.View(), text, k.tr.Now())
			if why != "" || who.CheckStillValid(k.tr.FSM.View(), k.tr.Now()) != nil {
				t.Fatalf("CheckCredential of a fresh cookie = %q, want it valid", why)
			}
			end(k)
			if name == "recheck" {
				k.tr.Advance(time.Minute)
			}
			want := 401
			if name == "fewer rights" {
				want = 403
			}
			for _, id := range []peer.ID{n1, n2} {
				ada.want(want, id, "PUT", "/v1/settings/log.level", `{"value": "debug"}`)
			}
			if who.CheckStillValid(k.tr.FSM.View(), k.tr.Now()) == nil {
				t.Error("CheckStillValid succeeded after the loss, want an error")
			}
			if got := k.forward(text); got != want {
				t.Errorf("forwarding a command with the cookie = %d, want %d", got, want)
			}
			got := k.overSocket(n1, request{method: "PUT", path: "/v1/settings/" + grant.SettingRoles, body: `{"value": ""}`})
			if got.status != 200 {
				t.Errorf("a change over the socket = %d %s, want 200", got.status, got.body)
			}
		})
	}
}

func TestSignOutEndsUsersStreamsAndBlockingQueries(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		k := newSSOCluster(t)
		defer k.close()
		ada := k.signIn(n1)
		header := map[string]string{"Cookie": cookie.Console + "=" + ada.cookies[cookie.Console]}
		began, done := time.Now(), make(chan reply, 2)
		for _, path := range []string{"/v1/events", "/v1/rules?wait=60s&index=" + ada.get(n1, "/v1/rules").header.Get(api.HeaderIndex)} {
			go func() {
				done <- k.overTCP(n1, request{method: "GET", path: path, header: header})
			}()
		}
		time.Sleep(time.Second)
		k.tr.Must(t, &fsm.SignOutUser{User: "eve@corp.example"})
		time.Sleep(time.Second)
		if len(done) > 0 {
			t.Error("a request ended when another user was signed out, want both to continue")
		}
		k.tr.Must(t, &fsm.SignOutUser{User: "ada@corp.example"})
		for range 2 {
			if got := <-done; got.status != 200 && got.status != 401 || strings.Contains(string(got.body), "sales") {
				t.Errorf("the request ended with %d %s, want 200 or 401 without data", got.status, got.body)
			}
		}
		if took := time.Since(began); took > 3*time.Second {
			t.Errorf("the requests ended after %s, want at most 3s", took)
		}
	})
}

func TestOnlyAdminsSignOutOtherUsers(t *testing.T) { synctest.Test(t, testOnlyAdminsSignOutOtherUsers) }

func testOnlyAdminsSignOutOtherUsers(t *testing.T) {
	k := newSSOCluster(t)
	k.groups = []string{"finance"}
	ada := k.signIn(n1)
	ada.want(403, n2, "POST", "/v1/users/eve@corp.example/sign-out", "")
	byOperator := request{method: "POST", path: "/v1/users/ada@corp.example/sign-out", token: k.tok.Operator}
	if got := k.overTCP(n1, byOperator); got.status != 403 {
		t.Errorf("signing out a user with an operator's token = %d, want 403", got.status)
	}
	ada.want(200, n2, "POST", "/v1/users/ada@corp.example/sign-out", "")
	ada.want(401, n1, "GET", "/v1/status", "")
	if _, err := k.client(n1, k.tok.Admin).SetSetting(context.Background(), grant.SettingRoles, "finance=admin"); err == nil ||
		errors.Is(err, api.ErrUnreachable) {
		t.Errorf("SetSetting with a role for neither user nor group = %v, want a rejection", err)
	}
	k.groups = []string{"hr"}
	j := &ssoBrowser{k, map[string]string{}}
	got := j.get(n1, k.answer(j.get(n1, "/console/sign-in").header.Get("Location")), fromElsewhere)
	if got.status != 403 || !strings.Contains(string(got.body), "has no role in this cluster") || j.cookies[cookie.Console] != "" {
		t.Errorf("the sign-in of a user without a role = %d %s, want 403 and no cookie", got.status, got.body)
	}
}

func TestTerminalTokenFollowsItsUsersRights(t *testing.T) {
	synctest.Test(t, testTerminalTokenFollowsItsUsersRights)
}

func testTerminalTokenFollowsItsUsersRights(t *testing.T) {
	k := newSSOCluster(t)
	ada := k.signIn(n1)
	secret := "kept by the terminal"
	hash := sha256.Sum256([]byte(secret))
	body := `{"hash": "` + base64.RawURLEncoding.EncodeToString(hash[:]) + `"}`
	var issued api.TerminalGrant
	mustRead(t, ada.do(n1, "POST", "/v1/sign-in/terminal", body).body, &issued)
	token := api.LoginPrefix + issued.Text + "." + secret
	ask := func(id peer.ID, token, method, path, body string) int {
		return k.overTCP(id, request{method: method, path: path, token: token, body: body}).status
	}
	const debug = `{"value": "debug"}`
	for name, bad := range map[string]string{
		"without the secret": api.LoginPrefix + issued.Text, "another secret": token + "x", "as a browser's": "ushu_" + issued.Text,
	} {
		if got := ask(n1, bad, "GET", "/v1/whoami", ""); got != 401 {
			t.Errorf("GET /v1/whoami with the token %s = %d, want 401", name, got)
		}
	}
	if got := (&ssoBrowser{k, map[string]string{cookie.Console: token}}).get(n1, "/v1/whoami").status; got != 401 {
		t.Errorf("GET /v1/whoami with the token as a cookie = %d, want 401", got)
	}
	k.tr.Advance(7 * time.Hour) // The token is idle until long after sign_in.recheck.
	if got := ask(n2, token, "PUT", "/v1/settings/log.level", debug); got != 200 {
		t.Errorf("a change through a follower = %d, want 200", got)
	}
	if got := ask(n1, token, "POST", "/v1/sign-in/terminal", body); got == 200 {
		t.Error("a terminal token created another one, want a refusal, or it would never expire")
	}
	k.tr.Must(t, &fsm.SetSetting{Key: grant.SettingRoles, Value: "group:finance=viewer"})
	if got := ask(n2, token, "PUT", "/v1/settings/log.level", debug); got != 403 {
		t.Errorf("a change after losing the role = %d, want 403", got)
	}
	if got := ask(n2, token, "DELETE", "/v1/sign-in", ""); got != 200 {
		t.Errorf("DELETE /v1/sign-in = %d, want 200", got)
	}
	if got := ask(n1, token, "GET", "/v1/whoami", ""); got != 401 {
		t.Errorf("GET /v1/whoami after signing out = %d, want 401", got)
	}
	ada = k.signIn(n1)
	mustRead(t, ada.do(n1, "POST", "/v1/sign-in/terminal", body).body, &issued)
	k.tr.Advance(signin.CookieLifetime)
	if got := ask(n1, api.LoginPrefix+issued.Text+"."+secret, "GET", "/v1/whoami", ""); got != 401 {
		t.Errorf("GET /v1/whoami after CookieLifetime = %d, want 401", got)
	}
}

// TestUserWithoutARoleCanSignOut checks that a user without a role can sign out, and stays signed out after regaining the role.
func TestUserWithoutARoleCanSignOut(t *testing.T) { synctest.Test(t, testUserWithoutARoleCanSignOut) }

func testUserWithoutARoleCanSignOut(t *testing.T) {
	k := newSSOCluster(t)
	ada := k.signIn(n1)
	copied := &ssoBrowser{k, map[string]string{cookie.Console: ada.cookies[cookie.Console]}}
	roles := fsm.TextKey(fsm.SignInRoles).In(k.tr.FSM.View())
	k.tr.Must(t, &fsm.SetSetting{Key: grant.SettingRoles, Value: "group:others=admin"})
	ada.want(200, n1, "DELETE", "/v1/sign-in", "")
	k.tr.Must(t, &fsm.SetSetting{Key: grant.SettingRoles, Value: roles})
	copied.want(401, n1, "GET", "/v1/status", "")
}

func TestTerminalTokenExpiresAfterTheSignInLifetime(t *testing.T) {
	synctest.Test(t, testTerminalTokenExpiresAfterTheSignInLifetime)
}

func testTerminalTokenExpiresAfterTheSignInLifetime(t *testing.T) {
	k := newSSOCluster(t)
	k.tr.Must(t, &fsm.SetSetting{Key: "sign_in.life", Value: "2h"})
	hash := sha256.Sum256([]byte("secret"))
	var issued api.TerminalGrant
	body := `{"hash": "` + base64.RawURLEncoding.EncodeToString(hash[:]) + `"}`
	mustRead(t, k.signIn(n1).do(n1, "POST", "/v1/sign-in/terminal", body).body, &issued)
	if left := issued.Expires.Sub(k.tr.Now()); left > 2*time.Hour {
		t.Errorf("the token expires in %s, want at most 2h", left)
	}
	ask := func() int {
		token := api.LoginPrefix + issued.Text + ".secret"
		return k.overTCP(n1, request{method: "GET", path: "/v1/whoami", token: token}).status
	}
	k.tr.Advance(2*time.Hour - time.Minute)
	if got := ask(); got != 200 {
		t.Errorf("GET /v1/whoami before sign_in.life = %d, want 200", got)
	}
	k.tr.Advance(time.Minute)
	if got := ask(); got != 401 {
		t.Errorf("GET /v1/whoami after sign_in.life = %d, want 401", got)
	}
}

func TestUserCanBeSignedOutAfterNamesBecomeCaseInsensitive(t *testing.T) {
	synctest.Test(t, testUserCanBeSignedOutAfterNamesBecomeCaseInsensitive)
}

func testUserCanBeSignedOutAfterNamesBecomeCaseInsensitive(t *testing.T) {
	k := newSSOCluster(t)
	k.user = "Ada@corp.example"
	ada := k.signIn(n1)
	k.tr.Must(t, &fsm.SetSetting{Key: "user.ignore_case", Value: "true"})
	if got := k.admin(request{method: "POST", path: "/v1/users/Ada@corp.example/sign-out"}); got.status != 200 {
		t.Fatalf("signing out Ada = %d %s, want 200", got.status, got.body)
	}
	ada.want(401, n1, "GET", "/v1/status", "")
}
