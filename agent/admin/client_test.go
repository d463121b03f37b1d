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

func TestUnreachable(t *testing.T) { synctest.Test(t, testUnreachable) }

func testUnreachable(t *testing.T) {
	ctx := context.Background()
	r := newTestCluster(t)
	dead, err := api.NewClient(api.ClientConfig{Address: "http://" + r.node[n1].host.IP() + ":9", Dial: r.hub.DialContext})
	testkit.OK(t, err)
	_, err = dead.Status(ctx)
	if !errors.Is(err, api.ErrUnreachable) || !errors.Is(err, syscall.ECONNREFUSED) || !strings.Contains(err.Error(), dead.Address()) {
		t.Errorf("nobody listens: %v", err)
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
		c, err := api.NewClient(api.ClientConfig{Address: "http://" + own, Token: "secret", Dial: func(ctx context.Context, network, addr string) (net.Conn, error) {
			if addr != own {
				t.Errorf("%s: dialled %s", name, addr)
			}
			return r.hub.DialContext(ctx, network, addr)
		}})
		testkit.OK(t, err)
		if _, err := c.Status(ctx); !errors.Is(err, api.ErrUnreachable) {
			t.Errorf("%s: %v", name, err)
		}
		c.Close()
		srv.Close()
		if asked != 1 {
			t.Errorf("%s: asked %d times, with the token", name, asked)
		}
	}
	cancelled, cancel := context.WithCancel(ctx)
	cancel()
	if _, err := dead.Status(cancelled); !errors.Is(err, context.Canceled) || errors.Is(err, api.ErrUnreachable) {
		t.Errorf("given up: %v", err)
	}
}

func TestClientGivesUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := newTestCluster(t)
		defer r.close()
		r.net.Cut(r.hub, r.node[n1].host)
		began := time.Now()
		_, err := r.client(n1, r.tok.Admin).Status(context.Background())
		if !errors.Is(err, api.ErrUnreachable) || !errors.Is(err, context.DeadlineExceeded) || time.Since(began) != api.CallTimeout {
			t.Errorf("after %v: %v", time.Since(began), err)
		}
	})
}

func TestWatch(t *testing.T) {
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
			t.Errorf("%v after %v, %v", values, time.Since(began), err)
		}
		c.Close()
	})
}

func TestTypedProblems(t *testing.T) { synctest.Test(t, testTypedProblems) }

func testTypedProblems(t *testing.T) {
	r := newTestCluster(t)
	_, err := r.client(n1, r.tok.Viewer).SetSetting(context.Background(), "log.level", "warn")
	var p *api.Problem
	if !errors.As(err, &p) || p.Code != api.CodeDenied || p.Status != 403 || p.Next == "" || err.Error() != p.Detail {
		t.Errorf("%v", err)
	}
	r.tr.setQuorum(false)
	_, err = r.client(n1, r.tok.Admin).SetSetting(context.Background(), "log.level", "warn")
	if !errors.As(err, &p) || p.Code != api.CodeNoQuorum || p.RetryAfter != 1 || p.Revision == 0 {
		t.Errorf("%+v", p)
	}
	h, err := r.client(n1, "").Health(context.Background())
	if err != nil || h.Status != api.HealthNoQuorum {
		t.Errorf("%+v, %v", h, err)
	}
}

func TestDocumentKeysSurviveURLs(t *testing.T) { synctest.Test(t, testDocumentKeysSurviveURLs) }

func testDocumentKeysSurviveURLs(t *testing.T) {
	r := newTestCluster(t)
	ctx := context.Background()
	for _, key := range []string{"a/b", "a b", "..", ".", "50%", "?x=1", "Umsätze", "a%2Fb", "#1"} {
		r.tr.Must(t, &fsm.PutTask{Task: fsm.Task{Name: "k", Document: key, Every: time.Hour, Attempts: 1, Timeout: time.Minute, CatchUp: time.Minute}})
		d, err := r.client(n1, r.tok.Viewer).Document(ctx, key)
		if err != nil || d.Key != key || len(d.Tasks) != 1 {
			t.Errorf("%q: %+v, %v", key, d, err)
		}
	}
	r.tr.Must(t, &fsm.PutTask{Task: fsm.Task{Name: "k", Action: fsm.ActionHTTP, Call: fsm.Call{URL: "http://x"}, Every: time.Hour, Attempts: 1, Timeout: time.Minute, CatchUp: time.Minute}})
	all, err := r.client(n1, r.tok.Viewer).Documents(ctx)
	if err != nil || slices.ContainsFunc(all.Items, func(d api.Document) bool { return d.Key == "" }) {
		t.Errorf("a task that calls reloads something: %+v, %v", all.Items, err)
	}
}

func TestEvents(t *testing.T) {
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
				t.Error("no event came")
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
			t.Errorf("two changes at once:\n%s", diff)
		}
		time.Sleep(5 * time.Minute) // heartbeats only
		if len(events) != 0 {
			t.Errorf("an event without a change: %+v", <-events)
		}
		cancel()
		if err := <-done; !errors.Is(err, context.Canceled) {
			t.Errorf("ended with %v", err)
		}

		// A resumed stream reports all tables if there were changes in between.
		r.tr.Must(t, &fsm.UnsetSetting{Key: "log.level"})
		ctx, cancel = context.WithCancel(context.Background())
		listen(first.Revision)
		if e := next(); e.Revision != start+3 || e.Since != 0 || !slices.Equal(e.Tables, rest.EventTables()) {
			t.Errorf("resumed with %+v", e)
		}
		cancel()
		<-done

		// Without changes nothing is reported, until the next change.
		ctx, cancel = context.WithCancel(context.Background())
		listen(start + 3)
		time.Sleep(time.Minute)
		if len(events) != 0 {
			t.Errorf("resumed at the newest revision: %+v", <-events)
		}
		r.tr.Must(t, &fsm.RenameCluster{Name: "other"})
		if e := next(); !slices.Equal(e.Tables, []string{"cluster"}) {
			t.Errorf("after that: %+v", e)
		}
		r.node[n1].stop()
		if err := <-done; !errors.Is(err, api.ErrUnreachable) {
			t.Errorf("the server stopped: %v", err)
		}
		cancel()
		c.Close()
	})
}

func TestEventsEndWithTheToken(t *testing.T) {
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
			t.Errorf("after the revocation: %v, events %+v", err, got)
		}
		c.Close()
	})
}

func TestEventsNeedARole(t *testing.T) { synctest.Test(t, testEventsNeedARole) }

func testEventsNeedARole(t *testing.T) {
	r := newTestCluster(t)
	for _, tok := range []string{"", r.tok.Unknown} {
		if got := r.do(context.Background(), n1, rest.OriginTCP, request{method: "GET", path: "/v1/events", token: tok}); got.status != http.StatusUnauthorized {
			t.Errorf("token %.8q: %d", tok, got.status)
		}
	}
	got := r.do(context.Background(), n1, rest.OriginPeer, request{method: "GET", path: "/v1/events", token: r.tok.Admin})
	if got.status != http.StatusNotFound {
		t.Errorf("on the cluster port: %d", got.status)
	}
	bad := r.admin(request{method: "GET", path: "/v1/events", header: map[string]string{"Last-Event-ID": "x"}})
	if bad.status != http.StatusBadRequest {
		t.Errorf("Last-Event-ID x: %d", bad.status)
	}
}
