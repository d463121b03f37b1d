package main

import (
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/node/pki"
	"github.com/ushercluster/usher/cmd/usher/internal/command/commandtest"
)

// tlsAPI is a fake API whose self-signed certificate can be replaced. It counts the requests with a credential.
type tlsAPI struct {
	*httptest.Server
	certificate atomic.Pointer[tls.Certificate]
	credentials atomic.Int64
}

func newTLSAPI(t *testing.T, fake *fakeAPI) *tlsAPI {
	s := new(tlsAPI)
	s.Server = httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("Authorization") != "" {
			s.credentials.Add(1)
		}
		fake.ServeHTTP(w, r)
	}))
	s.Config.ErrorLog = log.New(io.Discard, "", 0)
	s.TLS = &tls.Config{GetConfigForClient: func(*tls.ClientHelloInfo) (*tls.Config, error) {
		return &tls.Config{Certificates: []tls.Certificate{*s.certificate.Load()}}, nil
	}}
	s.StartTLS()
	t.Cleanup(s.Close)
	return s
}

// certify gives the server a new certificate, and returns its fingerprint.
func (s *tlsAPI) certify(t *testing.T, host string) string {
	pair, _ := testkit.Certificate(t, commandtest.Now().AddDate(100, 0, 0), host)
	s.certificate.Store(&pair)
	return fmt.Sprintf("%x", sha256.Sum256(pair.Leaf.Raw))
}

func TestLoginSendsNoCredentialBeforeTheRootIsTrusted(t *testing.T) {
	f, fake := newFixture(t), newFakeAPI(t)
	fake.on("GET /v1/sign-in", api.SignInOffer{})
	fake.on("GET /v1/whoami", api.Whoami{Kind: "token", Name: "ada", Role: "author"})
	s := newTLSAPI(t, fake)
	token, err := pki.NewAPIToken(rand.Reader)
	testkit.OK(t, err)
	file := commandtest.PutFile(t, filepath.Join(t.TempDir(), "token"), token.Reveal(), 0o600)
	host := strings.TrimPrefix(s.URL, "https://")
	login := []string{"login", host, "--token-file", file}
	// An empty refusal means that the command must succeed with the token.
	expect := func(when, typed, refusal string, args ...string) {
		t.Helper()
		f.Terminal.In, f.Stdin = typed != "", strings.NewReader(typed)
		code, _, said := f.Do(args...)
		if sent := s.credentials.Swap(0) > 0; (code == 0) != (refusal == "") || sent != (refusal == "") || !strings.Contains(said, refusal) {
			t.Errorf("%s: exit %d, token sent: %t, %s; want the refusal %q", when, code, sent, said, refusal)
		}
	}
	s.certify(t, "other.example")
	expect("another name", "y\n", "for another name", login...)
	first := s.certify(t, "127.0.0.1")
	expect("without a login", "", "run usher login "+host, "whoami", "--address", s.URL, "--token-file", file)
	expect("in a script", "", "add --fingerprint", login...)
	expect("with --yes", "", "add --fingerprint", append(login, "--yes")...)
	expect("declined", "n\n", first, login...)
	expect("a wrong fingerprint", "y\n", "does not have that fingerprint", append(login, "--fingerprint", strings.Repeat("0", 64))...)
	expect("a SHA-1 thumbprint", "y\n", "64 hexadecimal digits", append(login, "--fingerprint", strings.Repeat("0", 40))...)
	expect("confirmed", "y\n", "", login...)
	expect("the saved login", "", "", "whoami")
	expect("the last address", "", "", "login", "--token-file", file)
	if code, _, said := f.Do("logout"); code != 0 {
		t.Fatalf("logout: exit %d, %s", code, said)
	}
	expect("after a logout", "", "", login...)

	second := s.certify(t, "127.0.0.1")
	expect("a changed root", "", "run usher login", "whoami")
	expect("a changed root", "y\n", "has changed", login...)
	expect("its fingerprint", "", "", append(login, "--fingerprint", "sha256 Fingerprint="+strings.ToUpper(second[:2]+":"+second[2:]))...)
	expect("the new root", "", "", "whoami")
}

func TestConsoleFromALaptopNamesTheClustersAddress(t *testing.T) {
	f, fake := newFixture(t), newFakeAPI(t)
	fake.on("POST /v1/sign-in/links", refused(422, api.CodeInvalid, "a sign-in from usher login cannot be transferred", ""))
	f.saveLogin(t, `{"address": "`+fake.URL+`", "token": "ushl_x.y", "expires": "2031-01-01T00:00:00Z"}`)
	if code, out, said := f.Do("console", "--no-browser"); code != 0 || out != fake.URL+"/console/\n" {
		t.Errorf("console: exit %d, %s%s; want the console at the saved address", code, out, said)
	}
}

func TestMovingTheConsoleFromALaptopSaysToLogInAgain(t *testing.T) {
	f, fake := newFixture(t), newFakeAPI(t)
	fake.on("GET /v1/status", api.Status{OwnCertificates: true})
	fake.on("GET /v1/settings/export", api.Settings{})
	fake.on("GET /v1/certificates", api.List[api.DoorCertificate]{})
	fake.on("GET /v1/settings/api.host", api.Setting{Value: "127.0.0.1"})
	fake.on("PUT /v1/settings/api.host", api.Setting{Value: "new.internal"})
	f.saveLogin(t, `{"address": "`+fake.URL+`", "token": "ushl_x.y", "expires": "2031-01-01T00:00:00Z"}`)
	if code, out, said := f.Do("console", "--host", "new.internal"); code != 0 || !strings.Contains(out, "logged in, run usher login new.internal:") {
		t.Errorf("console --host: exit %d, %s%s; want the advice to log in at the new host", code, out, said)
	}
}
