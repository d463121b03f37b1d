package engine

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/fsm/peer"
)

func TestDialOutcomeUpdatesEngineHealth(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeEngine(t)
		e := f.engine(nil) // no probes run, so only dials affect the health
		ctx := context.Background()
		if _, err := e.Dial(ctx); !Refused(err) {
			t.Fatalf("Dial = %v, want a refusal", err)
		}
		wantHealth(t, e, peer.Dead)
		if d := time.Since(start); d != refusalRetryDelay {
			t.Errorf("the engine was marked dead after %v, want %v", d, refusalRetryDelay)
		}
		if _, err := e.Dial(ctx); !Refused(err) {
			t.Fatalf("Dial of a dead engine = %v, want a refusal", err)
		}
		if d := time.Since(start); d != refusalRetryDelay {
			t.Errorf("two calls of Dial took %v, want %v, because a dead engine gets no retry", d, refusalRetryDelay)
		}
		f.serve(status(200))
		defer f.stop()
		c, err := e.Dial(ctx)
		testkit.OK(t, err)
		_ = c.Close()
		wantHealth(t, e, peer.Unhealthy)
	})
}

// A door's connection to a recovered engine triggers a probe instead of waiting for the next
// interval.
func TestDialProbesARecoveredEngine(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeEngine(t)
		e := f.engine(nil)
		tm := DefaultTiming()
		tm.Interval, tm.PassThreshold = time.Hour, 1
		testkit.OK(t, e.SetTiming(tm))
		defer run(t, e)()
		time.Sleep(time.Second)
		wantHealth(t, e, peer.Dead)
		f.serve(status(200))
		defer f.stop()
		c, err := e.Dial(context.Background())
		testkit.OK(t, err)
		_ = c.Close()
		wantHealth(t, e, peer.Healthy)
	})
}

func TestDialTimesOutIfConnectingHangs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		never := func(ctx context.Context, _, _ string) (net.Conn, error) {
			<-ctx.Done()
			return nil, ctx.Err()
		}
		cfg, _ := ParseFlag("fake=http://" + fakeAddr)
		e, err := New(cfg, Options{Dial: never})
		testkit.OK(t, err)
		if _, err := e.Dial(context.Background()); err == nil {
			t.Fatal("Dial succeeded, want a timeout")
		}
		if d := time.Since(start); d != dialTimeout {
			t.Errorf("Dial failed after %v, want %v", d, dialTimeout)
		}
	})
}

func TestTLSEngineNeedsTrustedCertificateWithExpectedName(t *testing.T) {
	for name, tc := range map[string]struct {
		certHost string
		trusted  bool
		want     peer.Health
		expected string
	}{
		"trusted":               {"engine.test", true, peer.Healthy, ""},
		"other name":            {"other.test", true, peer.Unhealthy, ""},
		"unknown root":          {"engine.test", false, peer.Unhealthy, ""},
		"expected name":         {"other.test", true, peer.Healthy, "other.test"},
		"not the expected name": {"engine.test", true, peer.Unhealthy, "other.test"},
	} {
		t.Run(name, func(t *testing.T) {
			cert, pool := testkit.Certificate(t, start.Add(time.Hour), tc.certHost)
			if !tc.trusted {
				pool = x509.NewCertPool()
			}
			synctest.Test(t, func(t *testing.T) {
				f := newFakeEngine(t)
				ln := tls.NewListener(f.listen(), &tls.Config{Certificates: []tls.Certificate{cert}})
				srv := &http.Server{Handler: status(200)}
				go func() { _ = srv.Serve(ln) }()
				defer func() { _ = srv.Close() }()
				cfg, err := ParseFlag("fake=https://engine.test:3838")
				testkit.OK(t, err)
				cfg.TLSName = tc.expected
				e, err := New(cfg, Options{Trust: Trust{Roots: pool}, Dial: func(ctx context.Context, network, _ string) (net.Conn, error) {
					return f.host.DialContext(ctx, network, fakeAddr)
				}})
				testkit.OK(t, err)
				defer run(t, e)()
				wantHealth(t, e, tc.want)
				if got, want := e.Status().Err, tc.trusted && tc.want != peer.Healthy; strings.Contains(got, "engine.tls_names") != want {
					t.Errorf("the error is %q; want advice on the name: %t", got, want)
				}
			})
		})
	}
}

func TestParseTLSNamesAcceptsOnlyPlainHostNames(t *testing.T) {
	for entry, want := range map[string]string{
		"BI.example": "map[a:BI.example b:BI.example]", "b=bi.example": "map[a: b:bi.example]", "c=bi.example": "c:bi.example",
		"a=": "give a host name", "https://bi.example": "give a host name",
		"bi.example:443": "give a host name", "*.example": "give a host name",
	} {
		if got, err := ParseTLSNames([]string{entry}, []string{"a", "b"}); !strings.Contains(fmt.Sprint(got, err), want) {
			t.Errorf("ParseTLSNames(%q) = %v, %v; want %s", entry, got, err, want)
		}
	}
}

func TestReadSecretAcceptsOnlyOnePrintableLine(t *testing.T) {
	for name, tc := range map[string]struct {
		content string
		ok      bool
	}{
		"good":       {"0123456789abcdef\r\n", true},
		"UTF-8 mark": {"\uFEFF0123456789abcdef\r\n", true},
		"UTF-16":     {"\xff\xfe0\x001\x002\x003\x004\x005\x006\x007\x008\x009\x00a\x00b\x00c\x00d\x00e\x00f\x00\r\x00\n\x00", true},
		"short":      {"0123456789abcde", false},
		"two lines":  {"0123456789abcdef\n0123456789abcdef", false},
		"space":      {"0123456789 abcdef", false},
		"long":       {strings.Repeat("x", maxSecret+1), false},
	} {
		t.Run(name, func(t *testing.T) {
			file := filepath.Join(t.TempDir(), "secret")
			testkit.OK(t, os.WriteFile(file, []byte(tc.content), 0o600))
			s, err := ReadSecret(file)
			if (err == nil) != tc.ok || tc.ok && s != "0123456789abcdef" {
				t.Errorf("ReadSecret = %q, %v; want the secret without its line break: %t", s, err, tc.ok)
			}
			// The error must not contain the secret. The file's path is removed first, because it may contain the same digits by
			// chance.
			if err != nil && strings.Contains(strings.ReplaceAll(err.Error(), file, ""), "0123") {
				t.Errorf("ReadSecret = %v, want an error without the secret", err)
			}
		})
	}
}

func TestChangeNotificationsAreRetriedUnlessUnsupported(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFakeEngine(t)
		status := http.StatusNoContent
		var calls []FilesChanged
		serve := func() {
			f.serve(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				var c FilesChanged
				if r.Method != http.MethodPost || r.URL.Path != "/.well-known/usher/changed" || json.NewDecoder(r.Body).Decode(&c) != nil {
					t.Errorf("the engine received %s %s, want POST changed with a JSON body", r.Method, r.URL.Path)
				}
				calls = append(calls, c)
				w.WriteHeader(status)
			}))
		}
		serve()
		defer func() { f.stop() }()
		e := f.engine(nil)
		go func() { _ = e.RunChanges(t.Context()) }()
		change := func(paths ...string) {
			t.Helper()
			e.FilesChanged(FilesChanged{Library: "documents", Folder: "/srv/usher/documents", Paths: paths})
		}
		want := func(paths ...[]string) {
			t.Helper()
			synctest.Wait()
			var got [][]string
			for _, c := range calls {
				got = append(got, c.Paths)
			}
			if diff := cmp.Diff(paths, got); diff != "" {
				t.Errorf("paths (-want +got):\n%s", diff)
			}
			calls = nil
		}
		change("a")
		want([]string{"a"})
		change(strings.Repeat("long", 100_000))
		want(nil) // The paths are too long for one request, so the notification lists none.

		// A failed notification is merged with later changes.
		status = http.StatusInternalServerError
		change("b")
		want([]string{"b"})
		status = http.StatusNoContent
		change("c", "b")
		want([]string{"b", "c"})

		// An engine without the call gets no more notifications until it restarts.
		status = http.StatusNotFound
		change("d")
		want([]string{"d"})
		change("e")
		want()
		f.stop()
		e.probe(t.Context())
		status = http.StatusNoContent
		serve()
		change("f")
		want([]string{"f"})

		// Changes wait while the engine is down.
		f.stop()
		change("g")
		time.Sleep(time.Second)
		change("h")
		time.Sleep(time.Second)
		serve()
		time.Sleep(changedMaxPause)
		want([]string{"g", "h"})
	})
}
