package admin

import (
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"slices"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/admin/internal/statetest"
	"github.com/ushercluster/usher/agent/admin/rest"
	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/fsm"
)

func TestClientReportsUnreachableUnlessUsherResponds(t *testing.T) {
	synctest.Test(t, testClientReportsUnreachableUnlessUsherResponds)
}

func testClientReportsUnreachableUnlessUsherResponds(t *testing.T) {
	ctx := context.Background()
	r := newTestCluster(t)
	dead, err := api.NewClient(api.ClientConfig{Address: "http://" + r.node[n1].host.IP() + ":9", Dial: r.hub.DialContext})
	testkit.OK(t, err)
	_, err = dead.Status(ctx)
	if !errors.Is(err, api.ErrUnreachable) || !errors.Is(err, syscall.ECONNREFUSED) || !strings.Contains(err.Error(), dead.Address()) {
		t.Errorf("Status without a listener = %v, want ErrUnreachable with ECONNREFUSED and the address", err)
	}
	// A service other than usher responds, with redirects or web pages.
	for name, h := range map[string]http.HandlerFunc{
		"page":          func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, "<html>") },
		"error page":    func(w http.ResponseWriter, _ *http.Request) { http.Error(w, "no", 500) },
		"redirect":      func(w http.ResponseWriter, r *http.Request) { http.Redirect(w, r, "http://evil.example/", 302) },
		"another's API": func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(404); io.WriteString(w, `{"error":"x"}`) },
	} {
		asked := 0
		ln, err := r.hub.Listen(ctx, "tcp", ":80")
		testkit.OK(t, err)
		srv := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			asked++
			h(w, r)
		})}
		go func() { _ = srv.Serve(ln) }()
		own := r.hub.IP() + ":80"
		dial := func(ctx context.Context, network, addr string) (net.Conn, error) {
			if addr != own {
				t.Errorf("%s: the client dialed %s, want only %s", name, addr, own)
			}
			return r.hub.DialContext(ctx, network, addr)
		}
		c, err := api.NewClient(api.ClientConfig{Address: "http://" + own, Token: "secret", Dial: dial})
		testkit.OK(t, err)
		if _, err := c.Status(ctx); !errors.Is(err, api.ErrUnreachable) {
			t.Errorf("%s: Status = %v, want ErrUnreachable", name, err)
		}
		c.Close()
		srv.Close()
		if asked != 1 {
			t.Errorf("%s: the client sent its token %d times, want once", name, asked)
		}
	}
	cancelled, cancel := context.WithCancel(ctx)
	cancel()
	if _, err := dead.Status(cancelled); !errors.Is(err, context.Canceled) || errors.Is(err, api.ErrUnreachable) {
		t.Errorf("Status with a canceled context = %v, want only context.Canceled", err)
	}
}

func TestClientTimesOutAfterCallTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestCluster(t)
		defer r.close()
		r.net.Cut(r.hub, r.node[n1].host)
		began := time.Now()
		_, err := r.client(n1, r.tok.Admin).Status(context.Background())
		if !errors.Is(err, api.ErrUnreachable) || !errors.Is(err, context.DeadlineExceeded) || time.Since(began) != api.CallTimeout {
			t.Errorf("Status returned after %v with %v, want ErrUnreachable after CallTimeout", time.Since(began), err)
		}
	})
}

func TestWatchDeliversEachChangeAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestCluster(t)
		defer r.close()
		c := r.client(n1, r.tok.Viewer)
		defer c.Close()
		stop := errors.New("enough")
		var values []string
		go func() {
			for _, v := range []string{"warn", "error"} {
				time.Sleep(3 * time.Minute) // longer than one blocking query waits
				r.tr.Must(t, &fsm.SetSetting{Key: "log.level", Value: v})
			}
		}()
		began := time.Now()
		err := api.Watch(context.Background(), func(ctx context.Context, opts ...api.Option) (api.Setting, error) {
			return c.Setting(ctx, "log.level", opts...)
		}, func(s api.Setting) error {
			if values = append(values, s.Value); len(values) == 3 {
				return stop
			}
			return nil
		})
		if !errors.Is(err, stop) || strings.Join(values, " ") != "info warn error" || time.Since(began) != 6*time.Minute {
			t.Errorf("Watch delivered %v in %v and returned %v, want info warn error in 6m and the callback's error",
				values, time.Since(began), err)
		}
		c.Close()
	})
}

func TestClientReturnsErrorsAsProblems(t *testing.T) {
	synctest.Test(t, testClientReturnsErrorsAsProblems)
}

func testClientReturnsErrorsAsProblems(t *testing.T) {
	r := newTestCluster(t)
	_, err := r.client(n1, r.tok.Viewer).SetSetting(context.Background(), "log.level", "warn")
	var p *api.Problem
	if !errors.As(err, &p) || p.Code != api.CodeDenied || p.Status != 403 || p.Next == "" || err.Error() != p.Detail {
		t.Errorf("SetSetting by a viewer = %v, want the problem denied with a next step", err)
	}
	r.tr.setQuorum(false)
	_, err = r.client(n1, r.tok.Admin).SetSetting(context.Background(), "log.level", "warn")
	if !errors.As(err, &p) || p.Code != api.CodeNoQuorum || p.RetryAfter != 1 || p.Revision == 0 {
		t.Errorf("SetSetting without quorum = %+v, want the problem no quorum with RetryAfter and a revision", p)
	}
	h, err := r.client(n1, "").Health(context.Background())
	if err != nil || h.Status != api.HealthNoQuorum {
		t.Errorf("Health without quorum = %+v, %v; want the status no quorum", h, err)
	}
}

func TestClientCanRequestDocumentsWhoseKeysHaveSpecialCharacters(t *testing.T) {
	synctest.Test(t, testClientCanRequestDocumentsWhoseKeysHaveSpecialCharacters)
}

func testClientCanRequestDocumentsWhoseKeysHaveSpecialCharacters(t *testing.T) {
	r := newTestCluster(t)
	ctx := context.Background()
	for _, key := range []string{"a/b", "a b", "..", ".", "50%", "?x=1", "Umsätze", "a%2Fb", "#1"} {
		r.tr.Must(t, &fsm.PutTask{Task: fsm.Task{
			Name: "k", Document: key, Every: time.Hour, Attempts: 1, Timeout: time.Minute, CatchUp: time.Minute}})
		d, err := r.client(n1, r.tok.Viewer).Document(ctx, key)
		if err != nil || d.Key != key || len(d.Tasks) != 1 {
			t.Errorf("Document(%q) = %+v, %v; want that key with one task", key, d, err)
		}
	}
	r.tr.Must(t, &fsm.PutTask{Task: fsm.Task{Name: "k", Action: fsm.ActionHTTP, Call: fsm.Call{URL: "http://x"},
		Every: time.Hour, Attempts: 1, Timeout: time.Minute, CatchUp: time.Minute}})
	all, err := r.client(n1, r.tok.Viewer).Documents(ctx)
	if err != nil || slices.ContainsFunc(all.Items, func(d api.Document) bool { return d.Key == "" }) {
		t.Errorf("Documents with an HTTP task = %+v, %v; want no empty key", all.Items, err)
	}
}

func TestEventStreamReportsChangedTablesAndCanBeResumed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestCluster(t)
		defer r.close()
		c := r.client(n1, r.tok.Viewer)
		defer c.Close()
		ctx, cancel := context.WithCancel(context.Background())
		events := make(chan api.Event, 16)
		done := make(chan error, 1)
		listen := func(after uint64) {
			go func() {
				done <- c.Events(ctx, after, func(e api.Event) error {
					events <- e
					return nil
				})
			}()
			synctest.Wait()
		}
		next := func() api.Event {
			select {
			case e := <-events:
				return e
			case <-time.After(time.Minute):
				t.Error("no event arrived within a minute, want one")
				return api.Event{}
			}
		}
		listen(0)
		start := r.tr.FSM.View().Revision()
		r.tr.Must(t, &fsm.SetSetting{Key: "log.level", Value: "warn"})
		r.tr.Must(t, &fsm.RequestRun{Task: "sales"})
		first := next()
		want := api.Event{Revision: start + 2, Since: start, Tables: []string{"settings", "occurrences"}}
		if diff := cmp.Diff(want, first); diff != "" {
			t.Errorf("the event for two changes at once differs (-want +got):\n%s", diff)
		}
		time.Sleep(5 * time.Minute) // During this time the stream sends only heartbeats, which are not events.
		if len(events) != 0 {
			t.Errorf("got the event %+v without a change, want none", <-events)
		}
		cancel()
		if err := <-done; !errors.Is(err, context.Canceled) {
			t.Errorf("Events after canceling = %v, want context.Canceled", err)
		}

		// A resumed stream reports all tables if there were changes in between.
		r.tr.Must(t, &fsm.UnsetSetting{Key: "log.level"})
		ctx, cancel = context.WithCancel(context.Background())
		listen(first.Revision)
		if e := next(); e.Revision != start+3 || e.Since != 0 || !slices.Equal(e.Tables, rest.EventTables()) {
			t.Errorf("the first event after resuming is %+v, want all tables at revision %d", e, start+3)
		}
		cancel()
		<-done

		// A stream that is resumed at the current revision reports only the nodes, whose failures change no revision.
		ctx, cancel = context.WithCancel(context.Background())
		listen(start + 3)
		time.Sleep(time.Minute)
		if e := next(); !slices.Equal(e.Tables, []string{"nodes"}) || len(events) != 0 {
			t.Errorf("got the event %+v and %d more after resuming at the newest revision, want only one for the nodes", e, len(events))
		}
		r.tr.Must(t, &fsm.RenameCluster{Name: "other"})
		if e := next(); !slices.Equal(e.Tables, []string{"cluster"}) {
			t.Errorf("the event for a rename is %+v, want the table cluster", e)
		}
		r.node[n1].stop()
		if err := <-done; !errors.Is(err, api.ErrUnreachable) {
			t.Errorf("Events after the server stopped = %v, want ErrUnreachable", err)
		}
		cancel()
		c.Close()
	})
}

func TestEventStreamEndsWhenTokenIsRevoked(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestCluster(t)
		defer r.close()
		c := r.client(n1, r.tok.Viewer)
		defer c.Close()
		var got []api.Event
		done := make(chan error, 1)
		ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
		defer cancel()
		go func() {
			done <- c.Events(ctx, 0, func(e api.Event) error {
				got = append(got, e)
				return nil
			})
		}()
		synctest.Wait()
		r.tr.Must(t, &fsm.RevokeToken{ID: statetest.TokenID(r.tok.Viewer)})
		if err := <-done; !errors.Is(err, api.ErrUnreachable) || len(got) != 0 {
			t.Errorf("Events after the revocation = %v with the events %+v, want ErrUnreachable and none", err, got)
		}
		c.Close()
	})
}

func TestEventStreamRejectsInvalidRequests(t *testing.T) {
	synctest.Test(t, testEventStreamRejectsInvalidRequests)
}

func testEventStreamRejectsInvalidRequests(t *testing.T) {
	r := newTestCluster(t)
	for _, tok := range []string{"", r.tok.Unknown} {
		got := r.overTCP(n1, request{method: "GET", path: "/v1/events", token: tok})
		if got.status != http.StatusUnauthorized {
			t.Errorf("GET /v1/events with the token %.8q = %d, want 401", tok, got.status)
		}
	}
	got := r.do(context.Background(), n1, rest.OriginPeer, request{method: "GET", path: "/v1/events", token: r.tok.Admin})
	if got.status != http.StatusNotFound {
		t.Errorf("GET /v1/events on the cluster port = %d, want 404", got.status)
	}
	bad := r.admin(request{method: "GET", path: "/v1/events", header: map[string]string{"Last-Event-ID": "x"}})
	if bad.status != http.StatusBadRequest {
		t.Errorf("GET /v1/events with Last-Event-ID x = %d, want 400", bad.status)
	}
}
