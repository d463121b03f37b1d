package user

import (
	"context"
	"errors"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
)

func TestCheckSourceAcceptsAbsolutePathsAndSecureURLs(t *testing.T) {
	for place, ok := range map[string]bool{
		"/etc/usher/keys.json": true, "https://id.example/.well-known/jwks.json": true, "http://127.0.0.1:8080/keys": true,
		"http://localhost/keys": true, "http://[::1]/keys": true,
		"": false, "keys.json": false, "./keys": false, "http://id.example/keys": false, "ftp://id.example/keys": false,
		"https://": false, "https://user:secret@id.example/": false, "https://id.example/#x": false, "http://127.0.0.1.example/": false,
	} {
		if err := CheckSource(place); (err == nil) != ok {
			t.Errorf("CheckSource(%q) = %v, want valid: %t", place, err, ok)
		}
	}
}

// roundTripper answers without a network.
type roundTripper func(*http.Request) (*http.Response, error)

func (f roundTripper) RoundTrip(r *http.Request) (*http.Response, error) { return f(r) }

// TestKeysAreReloadedRegularlyAndWhenTokenNamesUnknownKey checks that keys are reloaded regularly, and immediately for an unknown key,
// but at most once a minute. After a failure the old keys remain.
func TestKeysAreReloadedRegularlyAndWhenTokenNamesUnknownKey(t *testing.T) {
	public := publicOnly(t)
	synctest.Test(t, func(t *testing.T) {
		var asked atomic.Int64
		var down atomic.Bool
		told := 0
		client := &http.Client{Transport: roundTripper(func(r *http.Request) (*http.Response, error) {
			asked.Add(1)
			if down.Load() {
				return nil, errors.New("connection refused")
			}
			w := httptest.NewRecorder()
			_, _ = w.Write(public) // A recorder never fails.
			return w.Result(), nil
		})}
		k := NewKeyStore(client, time.Now, func(err error) {
			if err != nil {
				told++
			}
		})
		ctx, cancel := context.WithCancel(t.Context())
		ended := make(chan error)
		go func() { ended <- k.Run(ctx) }()
		times := func(want int64, keys int, when string) {
			t.Helper()
			synctest.Wait()
			if asked.Load() != want || len(k.All()) != keys {
				t.Errorf("%s: %d fetches and %d keys, want %d and %d", when, asked.Load(), len(k.All()), want, keys)
			}
		}
		times(0, 0, "without a place")
		k.SetSource("https://id.example/keys")
		times(1, 1, "with a place")
		k.SetSource("https://id.example/keys")
		times(1, 1, "with the same")
		k.KeyNotFound()
		times(2, 1, "a key was missed")
		for range 100 {
			k.KeyNotFound()
		}
		times(2, 1, "missed in a row")
		time.Sleep(missingKeyInterval)
		k.KeyNotFound()
		times(3, 1, "missed a minute later")
		time.Sleep(fetchInterval)
		times(4, 1, "a quarter of an hour later")
		down.Store(true)
		time.Sleep(fetchInterval)
		times(5, 1, "down")
		time.Sleep(firstRetry)
		times(6, 1, "tried again")
		if told != 2 {
			t.Errorf("%d failures were reported, want 2", told)
		}
		k.Reload()
		times(7, 1, "asked to")
		k.SetSource("")
		times(7, 0, "without a place again")
		cancel()
		if err := <-ended; err != nil {
			t.Error(err)
		}
	})
}

func publicOnly(t *testing.T) []byte {
	t.Helper()
	i := newIssuer(t)
	return mustJSON(t, map[string]any{"keys": []map[string]any{{"kty": "RSA", "n": b64(i.rsa.N.Bytes()), "e": "AQAB"}}})
}

func TestKeyFileIsLoadedOrItsProblemExplained(t *testing.T) {
	path := filepath.Join(t.TempDir(), "keys.json")
	k := NewKeyStore(nil, time.Now, nil)
	for _, c := range []struct {
		name, content, want string
	}{
		{"not there", "", "no such file"},
		{"no keys", `{"keys": []}`, "there is no key"},
		{"garbage", "hello", "neither PEM nor a JWK set"},
		{"private", "-----BEGIN PRIVATE KEY-----\nAAAA\n-----END PRIVATE KEY-----\n", "is not a public key"},
		{"short secret", `{"kty": "oct", "k": "c2hvcnQ"}`, "at least 32"},
		{"large", strings.Repeat(" ", maxKeyFile+1), "the keys take more than 1 MiB"},
	} {
		if c.content != "" {
			testkit.OK(t, os.WriteFile(path, []byte(c.content), 0o600))
		}
		if err := k.load(t.Context(), path); err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s: load = %v, want an error with %q", c.name, err, c.want)
		}
	}
	testkit.OK(t, os.WriteFile(path, newIssuer(t).set(), 0o600))
	k.source = path
	if err := k.load(t.Context(), path); err != nil || len(k.All()) != 4 {
		t.Errorf("load found %d keys (%v), want 4", len(k.All()), err)
	}
}

func TestSharedSecretsFromAURLAreRejected(t *testing.T) {
	if _, err := ParseKeys(newIssuer(t).set(), false); err == nil || !strings.Contains(err.Error(), "shared secret") {
		t.Errorf("ParseKeys = %v, want an error about the shared secret", err)
	}
}

// TestBadKeyServerResponsesAreRejected covers responses that are not a key set, are too large, or redirect.
func TestBadKeyServerResponsesAreRejected(t *testing.T) {
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch r.URL.Path {
		case "/elsewhere":
			http.Redirect(w, r, "/large", http.StatusFound)
		case "/large":
			_, _ = w.Write(make([]byte, maxKeyFile+1)) // The client may disconnect before it has read everything.
		default:
			http.NotFound(w, r)
		}
	}))
	defer s.Close()
	client := s.Client()
	client.CheckRedirect = func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }
	k := NewKeyStore(client, time.Now, nil)
	for path, want := range map[string]string{"/elsewhere": "302", "/large": "1 MiB", "/none": "404"} {
		if err := k.load(t.Context(), s.URL+path); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("load(%s) = %v, want an error with %q", path, err, want)
		}
	}
}
