package builtin

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/base/testkit"
)

// fakeDoors stands in for the demo's doors. It puts every fourth new user on node-b, and the others on node-c.
type fakeDoors struct {
	seats int    // 0 for no limit
	dead  string // a door that refuses connections
	moves bool   // later requests reach node-a

	mu       sync.Mutex
	open     map[string]string // the node of each session
	arrivals []time.Time
	clicks   int
}

func (d *fakeDoors) RoundTrip(r *http.Request) (*http.Response, error) {
	d.mu.Lock()
	defer d.mu.Unlock()

	w := httptest.NewRecorder()
	id := strings.TrimPrefix(r.Header.Get("Cookie"), "usher=")
	switch {
	case r.Context().Err() != nil:
		return nil, r.Context().Err()
	case r.URL.Port() == d.dead:
		return nil, errors.New("connection refused")
	case r.Method == http.MethodPost && r.URL.Path == "/usher/leave":
		delete(d.open, id)
		w.Header().Set("Location", "/usher/left")
		w.WriteHeader(http.StatusSeeOther)
	case r.URL.Path != "/doc/people/api/query":
		w.WriteHeader(http.StatusNotFound)
	case id != "" && d.moves:
		w.Header().Set("X-Usher-Node", "node-a")
	case id != "":
		d.clicks++
		w.Header().Set("X-Usher-Node", d.open[id])
	case d.seats > 0 && len(d.open) == d.seats:
		w.WriteHeader(http.StatusPaymentRequired)
	default:
		id = fmt.Sprint(len(d.arrivals))
		d.open[id] = []string{"node-b", "node-c", "node-c", "node-c"}[len(d.arrivals)%4]
		d.arrivals = append(d.arrivals, time.Now())
		w.Header().Set("Set-Cookie", "usher="+id+"; Path=/")
		w.Header().Set("X-Usher-Node", d.open[id])
	}
	return w.Result(), nil
}

// demoVisitor has loaded the page of an engine whose simulated users reach doors.
type demoVisitor struct {
	t      *testing.T
	s      *Server
	demo   *Demo
	cookie string
}

func newDemoVisitor(t *testing.T, doors *fakeDoors) demoVisitor {
	d := threeNodes("", "node-b")
	for i := range d.Nodes { // As in the demo, the doors share a host, and thus the cookies.
		d.Nodes[i].Door = fmt.Sprintf("http://doors.test:%d", i+1)
	}

	s, _ := newServer(t, map[string]string{"people": people}, showing(d))
	doors.open = map[string]string{}
	s.crowd.transport = doors
	return demoVisitor{t, s, d, cookieName + "=" + get(s, "/doc/people").Result().Cookies()[0].Value}
}

func (v demoVisitor) press(button string, want int) {
	v.t.Helper()
	r := httptest.NewRequest(http.MethodPost, "/doc/people/"+button, nil)
	if w := do(v.s, r, "Origin", "http://example.com", "Cookie", v.cookie); w.Code != want {
		v.t.Errorf("pressing %s = %d %s, want %d", button, w.Code, w.Body, want)
	}
}

func (v demoVisitor) sees(texts ...string) {
	v.t.Helper()
	synctest.Wait()
	page := get(v.s, "/doc/people?part=route", "Cookie", v.cookie).Body.String()
	for _, text := range texts {
		if !strings.Contains(page, text) {
			v.t.Errorf("the page lacks %q:\n%s", text, page)
		}
	}
}

func TestButtonsNeedAPostFromTheDemosOwnPage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		v := newDemoVisitor(t, &fakeDoors{})
		outside, _ := newServer(t, map[string]string{"people": people}, nil)
		const own = "http://example.com"
		for name, tt := range map[string]struct {
			s                           *Server
			method, key, origin, cookie string
			want                        int
		}{
			"outside the demo":    {outside, http.MethodPost, "people", own, v.cookie, http.StatusNotFound},
			"a GET":               {v.s, http.MethodGet, "people", own, v.cookie, http.StatusMethodNotAllowed},
			"another site":        {v.s, http.MethodPost, "people", "http://other.test", v.cookie, http.StatusForbidden},
			"another port":        {v.s, http.MethodPost, "people", own + ":81", v.cookie, http.StatusForbidden},
			"a sandboxed frame":   {v.s, http.MethodPost, "people", "null", v.cookie, http.StatusForbidden},
			"no origin":           {v.s, http.MethodPost, "people", "", v.cookie, http.StatusForbidden},
			"no session":          {v.s, http.MethodPost, "people", own, "", http.StatusForbidden},
			"an unknown document": {v.s, http.MethodPost, "absent", own, v.cookie, http.StatusNotFound},
		} {
			for _, button := range []string{"slow", "users"} {
				w := do(tt.s, httptest.NewRequest(tt.method, "/doc/"+tt.key+"/"+button, nil), "Origin", tt.origin, "Cookie", tt.cookie)
				if state := tt.s.crowd.state(); w.Code != tt.want || state.Busy || state.SlowSeconds > 0 {
					t.Errorf("%s: %s = %d and leaves %+v, want %d and no effect", name, button, w.Code, state, tt.want)
				}
			}
		}
	})
}

func TestSlowMinuteDelaysOnlyUsersRequests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		v := newDemoVisitor(t, &fakeDoors{})
		client, _, stop := listen(t, v.s)
		defer stop()
		socket := &browser{t: t, client: client}
		socket.connect("people")
		defer func() { _ = socket.ws.CloseNow() }()

		takes := func(what string, want time.Duration, request func()) {
			t.Helper()
			began := time.Now()
			request()
			if took := time.Since(began); took != want {
				t.Errorf("%s takes %s, want %s", what, took, want)
			}
		}
		check := func(delay time.Duration) {
			t.Helper()
			takes("a selection", delay, func() { socket.send("{}") })
			for target, want := range map[string]time.Duration{
				"/": delay, "/doc/people": delay, "/doc/people/api/query": delay,
				"/healthz": 0, "/.well-known/usher/load": 0, "/doc/people?part=route": 0, "/doc/people?part=data": 0,
			} {
				takes(target, want, func() { get(v.s, target) })
			}
		}

		check(0)
		end := time.Now().Add(time.Minute)
		v.press("slow", http.StatusNoContent)
		check(slowDelay)

		v.press("slow", http.StatusConflict) // It does not extend the minute.
		v.sees("slow for another 59 s")
		time.Sleep(time.Until(end))
		check(0)
	})
}

func TestPagesUpdateRespondsBeforeItReadsTheCluster(t *testing.T) {
	w := httptest.NewRecorder()
	hadBegun := false
	s, _ := newServer(t, map[string]string{"people": people}, func(o *Options) {
		o.Demo = func(context.Context, string) *Demo {
			hadBegun = w.Flushed
			return nil
		}
	})

	s.ServeHTTP(w, httptest.NewRequest(http.MethodGet, "/doc/people?part=route", nil))
	if !hadBegun || w.Result().Header.Get("Content-Security-Policy") == "" {
		t.Errorf("the response had begun: %t, with the headers %v; want it to have begun with all headers", hadBegun, w.Result().Header)
	}
}

func TestUsersArriveKeepClickingAndLeave(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		doors := &fakeDoors{}
		v := newDemoVisitor(t, doors)
		v.demo.Nodes[1].Load = "61% (requests)"
		v.demo.Nodes[1].Score = 4711
		v.press("slow", http.StatusNoContent)
		v.press("users", http.StatusNoContent)
		v.press("users", http.StatusConflict)

		synctest.Sleep(31 * time.Second)
		v.s.o.Demo = func(context.Context, string) *Demo { return threeNodes("", "node-b") } // The wave keeps its own figures.
		v.sees("while node-a was slow", `node-b</td><td class="number">9<`, `width="33%"`, "61% (requests)", "4711",
			`node-c</td><td class="number">27<`, "0 of 36 users moved to another engine. They have left.", "Wait until the slow minute is over")

		span := doors.arrivals[len(doors.arrivals)-1].Sub(doors.arrivals[0]).Round(time.Second)
		if span != 19*time.Second || doors.clicks < 10*waveUsers || len(doors.open) > 0 {
			t.Errorf("users arrived over %s, clicked %d times, and left %d sessions; want 19s, ten clicks each, and none",
				span, doors.clicks, len(doors.open))
		}

		time.Sleep(30 * time.Second)
		v.sees("You can send more users in 29 s")
		time.Sleep(29 * time.Second)
		v.sees("Send new users again")
		v.press("users", http.StatusNoContent)
		v.press("slow", http.StatusConflict)
		time.Sleep(31 * time.Second)
		v.sees("while node-a was slow", "at normal speed", `<li class="done"><details id="step-placement"`)
	})
}

func TestPageReportsWhatHappensToUsers(t *testing.T) {
	for name, tt := range map[string]struct {
		doors   *fakeDoors
		limited bool
		want    string
	}{
		"sessions that move": {doors: &fakeDoors{moves: true}, want: "36 of 36 users moved to another engine"},
		"a dead door":        {doors: &fakeDoors{dead: "2"}, want: "0 of 36 users moved to another engine. They have left."},
		"too few seats":      {doors: &fakeDoors{seats: 3}, limited: true, want: "Of 8 other users, 3 got a seat, and <b>5 were refused"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				v := newDemoVisitor(t, tt.doors)
				v.demo.Limited = tt.limited
				v.demo.Seated = tt.limited
				v.press("users", http.StatusNoContent)

				time.Sleep(31 * time.Second)
				v.sees(tt.want)
				if len(tt.doors.open) > 0 {
					t.Errorf("%d sessions remain, want none", len(tt.doors.open))
				}
			})
		})
	}
}

func TestOtherUsersWaitUntilTheVisitorHasASeat(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		doors := &fakeDoors{}
		v := newDemoVisitor(t, doors)
		v.demo.Limited = true
		v.press("users", http.StatusConflict)

		v.sees("Your session gets a seat within a few seconds")
		if len(doors.arrivals) > 0 {
			t.Errorf("%d users arrived, want none", len(doors.arrivals))
		}
	})
}

func TestUsersLeaveWhenTheEngineStops(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		doors := &fakeDoors{}
		v := newDemoVisitor(t, doors)
		v.press("users", http.StatusNoContent)
		time.Sleep(5200 * time.Millisecond)

		began := time.Now()
		testkit.OK(t, v.s.Close())
		if len(doors.arrivals) != 10 || len(doors.open) > 0 || time.Since(began) > 0 {
			t.Errorf("%d users arrived and %d remain after %s, want 10, and none at once",
				len(doors.arrivals), len(doors.open), time.Since(began))
		}
	})
}

func TestPageOffersNoKillThatWouldCostTheSession(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		v := newDemoVisitor(t, &fakeDoors{})
		check := func(when string, want int) {
			t.Helper()
			if got := strings.Count(get(v.s, "/doc/people?part=route", "Cookie", v.cookie).Body.String(), "kill -9"); got != want {
				t.Errorf("%s, the page has %d commands that kill a node, want %d", when, got, want)
			}
		}

		v.demo.Limited = true
		check("without a seat", 0)
		v.demo.Seated = true
		check("with a seat", 2)
		v.press("users", http.StatusNoContent)
		check("during a wave", 0)
	})
}

func TestPageOffersUsersOnlyIfTheyAllArriveInTheSlowMinute(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		v := newDemoVisitor(t, &fakeDoors{})
		v.press("slow", http.StatusNoContent)

		time.Sleep(40 * time.Second)
		v.sees("Send new users")
		time.Sleep(time.Second)
		v.sees("Wait until the slow minute is over")
		time.Sleep(19 * time.Second)
		v.sees("Make node-a slow")
	})
}
