package door

import (
	"bytes"
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/auth/audit"
	"github.com/ushercluster/usher/agent/auth/grant"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/door/page"
	"github.com/ushercluster/usher/agent/node/stats"
)

func TestAccessLogHasRequestFieldsWithoutQuery(t *testing.T) {
	bubble(t, 2, func(s *testCluster) {
		b, owner := s.bound()
		defer b.closeConnections()
		if s.access.Len() != 0 {
			t.Errorf("the access log is off but has %s", s.access.String())
		}
		s.change(func(c *Settings) { c.AccessLog = AccessAll })
		owner.engine.on(func(w http.ResponseWriter, _ *http.Request) {
			time.Sleep(1500 * time.Millisecond)
			w.WriteHeader(http.StatusTeapot)
			fmt.Fprint(w, "short")
		})
		b.get(s.nodes[0], "/doc/sales/x?password=secret")
		b.get(s.nodes[0], "/.well-known/usher/load")
		lines := strings.Split(strings.TrimSpace(s.access.String()), "\n")
		if len(lines) != 2 || strings.Contains(s.access.String(), "secret") {
			t.Fatalf("the access log has %s, want two lines without the query", s.access.String())
		}
		var got map[string]any
		testkit.OK(t, json.Unmarshal([]byte(lines[0]), &got))
		want := map[string]any{
			"level": "info", "message": "request", "method": "GET", "path": "/doc/sales/x", "status": 418.0, "bytes": 5.0,
			"duration_ms": 1500.0, "client": "10.9.0.1", "host": "app.example.test",
			"engine": string(owner.engine.id), "document": "sales",
			"session": owner.door.Sessions(nil)[0].ID.Short(), "request": owner.engine.last.Header.Get(page.HeaderRequestID),
		}
		if diff := cmp.Diff(want, got); diff != "" {
			t.Errorf("line (-want +got):\n%s", diff)
		}
		if !strings.Contains(lines[1], `"code":"not_found"`) {
			t.Errorf("the refusal is logged as %s, want the code not_found", lines[1])
		}
	})
}

func TestMetricsCountRequestsPlacementsAndRefusals(t *testing.T) {
	bubble(t, 2, func(s *testCluster) {
		for range 8 {
			b := s.browser()
			b.ok(s.nodes[0], "/")
			b.closeConnections()
		}
		b := s.browser()
		b.cookies[cookieName] = "rubbish"
		b.get(s.nodes[0], "/.well-known/usher/load")
		b.ok(s.nodes[0], "/")
		b.closeConnections()
		families, err := s.registry.Gather()
		testkit.OK(t, err)
		got := map[string]float64{}
		for _, f := range families {
			if f.GetHelp() == "" {
				t.Errorf("%s has no help", f.GetName())
			}
			for _, m := range f.GetMetric() {
				name := f.GetName()
				for _, l := range m.GetLabel() {
					name += " " + l.GetName() + "=" + l.GetValue()
				}
				got[name] = m.GetCounter().GetValue() + m.GetGauge().GetValue() + float64(m.GetHistogram().GetSampleCount())
			}
		}
		for name, want := range map[string]float64{
			"usher_door_requests_total class=2xx":         9,
			"usher_door_requests_total class=4xx":         1,
			"usher_door_placements_total result=asked":    9,
			"usher_door_refused_total reason=not_found":   1,
			"usher_door_refused_total reason=bad_cookie":  1,
			"usher_door_ask_seconds":                      9,
			"usher_door_request_seconds":                  10,
			"usher_door_in_flight":                        0,
			"usher_door_moves_total":                      0,
			"usher_door_sessions engine=app":              float64(len(s.nodes[0].door.Sessions(nil))),
			"usher_door_engine_in_flight engine=app":      0,
			"usher_door_engine_requests_total engine=app": float64(s.nodes[0].engine.requests()),
		} {
			if v, there := got[name]; !there || v != want {
				t.Errorf("%s is %v (there: %v), want %v", name, v, there, want)
			}
		}
	})
}

func TestOnlyServedRequestsAreCountedForSessionAndEngine(t *testing.T) {
	onEveryPath(t, func(s *testCluster, at, owner *node) {
		b := s.severalAt(at, owner, 1)[0]
		defer b.closeConnections()
		read := func() (ofSession, ofEngine uint64) {
			synctest.Wait()
			return owner.door.Sessions(nil)[0].Requests, owner.door.owner.Engines()["app"].Served()
		}
		dropped := false
		owner.engine.on(func(w http.ResponseWriter, r *http.Request) {
			switch {
			case r.URL.Path == "/bad":
				w.WriteHeader(http.StatusInternalServerError)
			case r.URL.Path == "/hang":
				hang(w, r)
			case r.URL.Path == "/lost", r.URL.Path == "/again" && !dropped:
				dropped = true
				drop(w, r)
			}
		})
		session, engine := read()
		for _, c := range []struct {
			method, path string
			status       int
			counts       uint64
		}{
			{"GET", "/", 200, 1}, {"GET", "/", 200, 1}, {"POST", "/", 200, 1}, {"GET", "/bad", 500, 1},
			{"POST", "/lost", 502, 0}, {"GET", "/again", 200, 1}, {"GET", "/hang", 504, 0}, {"GET", ownPath + "x", 404, 0},
		} {
			a, err := b.do(at, c.method, c.path, "")
			if err != nil || a.status != c.status {
				t.Fatalf("%s %s = %d, %v; want %d", c.method, c.path, a.status, err, c.status)
			}
			session, engine = session+c.counts, engine+c.counts
			if gotSession, gotEngine := read(); gotSession != session || gotEngine != engine {
				t.Errorf("after %s %s the session has %d requests and the engine %d, want %d and %d",
					c.method, c.path, gotSession, gotEngine, session, engine)
				session, engine = gotSession, gotEngine
			}
		}
	})
}

func TestOwnerCountsEachRequestOfItsEngineOnceForFiveMinutes(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	onEveryPath(t, func(s *testCluster, at, owner *node) {
		b := s.severalAt(at, owner, 1)[0]
		defer b.closeConnections()
		time.Sleep(6 * time.Minute)
		owner.engine.on(func(w http.ResponseWriter, r *http.Request) {
			switch r.URL.Path {
			case "/bad":
				w.WriteHeader(http.StatusInternalServerError)
			case "/missing":
				w.WriteHeader(http.StatusNotFound)
			case "/starting":
				w.Header().Set("X-Usher-Waiting", "1")
				w.WriteHeader(http.StatusServiceUnavailable)
			case "/hang":
				hang(w, r)
			case "/lost":
				drop(w, r)
			}
		})
		for _, path := range []string{"/", "/", "/bad", "/missing", "/starting", "/lost", "/", "/hang", ownPath + "x"} {
			b.get(at, path)
		}
		b.client.Timeout = time.Second
		_, _ = b.do(at, http.MethodGet, "/hang", "") // A user who gives up is no error of the engine.

		time.Sleep(4*time.Minute + 45*time.Second)
		got := stats.Responses(*owner.door.Recent("app"))
		if got.Requests != 8 || got.Errors != 3 || got.Median.D() > time.Millisecond || got.P95.D() < 2*time.Second {
			t.Errorf("the owner has counted %+v, want 8 requests, 3 errors, a fast median and the timeout as P95", got)
		}
		if n := at.door.Recent("app").Answers.Total(); at != owner && n > 0 {
			t.Errorf("the entry door has counted %d requests, want none", n)
		}

		time.Sleep(30 * time.Second)
		if got := stats.Responses(*owner.door.Recent("app")); got.Requests+got.Errors > 0 {
			t.Errorf("after five minutes, the owner has %+v, want nothing", got)
		}
	})
}

func TestFastAndSlowPathsLogTheSameRequests(t *testing.T) {
	for kind, want := range map[Access]map[bool]int{ // the expected log lines, by mode and by whether the fast path is used
		AccessOff: {false: 0, true: 0}, AccessErrors: {false: 3, true: 3}, AccessSampled: {false: 3 + 3, true: 3 + 3},
		AccessAll: {false: 12, true: 12},
	} {
		for short, lines := range want {
			bubble(t, 2, func(s *testCluster) {
				s.slowPathOnly.Store(!short)
				b, owner := s.bound()
				defer b.closeConnections()
				owner.engine.on(func(w http.ResponseWriter, r *http.Request) {
					switch r.URL.Path {
					case "/bad":
						w.WriteHeader(http.StatusTeapot)
					case "/cut":
						w.Header().Set("Content-Length", "10")
						fmt.Fprint(w, "short")
					}
				})
				s.change(func(c *Settings) { c.AccessLog, c.AccessSample = kind, 4 })
				for _, path := range []string{"/", "/bad", "/", "/", "/", "/", "/cut", "/", "/", "/bad", "/", "/"} {
					_, _ = b.do(s.nodes[0], http.MethodGet, path, "") // ignore errors, because the response for /cut is truncated
				}
				time.Sleep(time.Second)
				log := s.access.String()
				if n := strings.Count(log, "\n"); n != lines || strings.Count(log, `"status":418`) != min(lines, 2) {
					t.Errorf("%s, the fast path %v: %d lines, want %d\n%s", kind, short, n, lines, log)
				}
				if n := s.fast(); (n > 5) != short {
					t.Errorf("%s: %v took the fast path, want most of them, unless it is disabled", kind, n)
				}
			})
		}
	}
}

// lockedBuffer is a log that is read while it is written.
type lockedBuffer struct {
	mu sync.Mutex
	b  bytes.Buffer
}

func (l *lockedBuffer) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.Write(p)
}

// lines returns the lines since the last call that contain all the words.
func (l *lockedBuffer) lines(words ...string) (out []string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for line := range strings.Lines(l.b.String()) {
		all := true
		for _, w := range words {
			all = all && strings.Contains(line, w)
		}
		if all {
			out = append(out, line)
		}
	}
	l.b.Reset()
	return out
}

func TestEngineFaultsAreLoggedOnceAMinute(t *testing.T) {
	for _, c := range []struct {
		name, answer, want string
		setting            func(*Settings)
		wait               time.Duration // how long a response takes
	}{
		{name: "not HTTP", answer: "HTTP/1.1 200 OK\r\nX Y: z\r\n\r\n", want: `"reason":"white space in or after a header name"`},
		{name: "a chunk", answer: "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\nzz\r\n", want: `"reason":"missing chunk size"`},
		{name: "late", want: `"setting":"door.head_timeout"`, wait: 10 * time.Second,
			setting: func(s *Settings) { s.Traffic.HeadTimeout, s.Place.Circuit.Failures = 5*time.Second, 0 }},
		{name: "a pause", answer: "HTTP/1.1 200 OK\r\nContent-Length: 5\r\n\r\nab", want: `"setting":"door.answer_idle_timeout"`,
			wait:    10 * time.Second,
			setting: func(s *Settings) { s.Traffic.AnswerIdle = 5 * time.Second }},
	} {
		t.Run(c.name, func(t *testing.T) {
			var log lockedBuffer
			bubbleWith(t, 2, func(_ *node, cfg *Config) { cfg.Log = zerolog.New(zerolog.SyncWriter(&log)).Level(zerolog.InfoLevel) },
				func(s *testCluster) {
					if c.setting != nil {
						s.change(c.setting)
					}
					b, owner := s.bound()
					defer b.closeConnections()
					owner.engine.script(t, &scripted{answer: c.answer})
					ask := func(times int) {
						for range times {
							for _, at := range s.nodes {
								b.ok(at, "/warm")
								_, _ = b.do(at, "GET", "/case", "")
							}
						}
					}
					ask(2)
					if got := log.lines(`"level":"warn"`, string(owner.engine.id), c.want); len(got) != 1 {
						t.Errorf("the log has %d warnings about the fault, want one: %q", len(got), got)
					}
					time.Sleep(time.Minute)
					ask(1)
					if got := log.lines(c.want, `"repeated":3`); len(got) != 1 {
						t.Errorf("a minute later the log has %q, want one line with 3 repetitions", got)
					}
				})
		})
	}
}

// records collects the doors' audit records.
type records struct {
	mu   sync.Mutex
	rows []string
}

// at makes a node's door write its records to l.
func (l *records) at(nd *node, c *Config) {
	c.Record = func(r audit.Record) {
		l.mu.Lock()
		defer l.mu.Unlock()
		if r.Client != "10.9.0.1" || (r.Session == "") != (r.Kind != audit.Opened) {
			l.rows = append(l.rows, fmt.Sprintf("%+v", r))
		}
		l.rows = append(l.rows, strings.Join(strings.Fields(fmt.Sprint(nd.name, " ", r.Kind, " ", r.User, " ", r.Document, " ", r.Reason)),
			" "))
	}
}

// are checks that the audit records written since its last call equal want.
func (l *records) are(t *testing.T, want ...string) {
	t.Helper()
	l.mu.Lock()
	defer l.mu.Unlock()
	if diff := cmp.Diff(want, l.rows); diff != "" {
		t.Errorf("audit records (-want +got):\n%s", diff)
	}
	l.rows = nil
}

func TestEachDocumentIsAuditedOncePerSession(t *testing.T) {
	for _, slow := range []bool{false, true} {
		var told records
		bubbleWith(t, 2, told.at, func(s *testCluster) {
			s.byHeader()
			s.slowPathOnly.Store(slow)
			get := func(b *browser, door int, path string) { b.get(s.nodes[door], path, "X-Remote-User", "ada") }
			b := s.browser()
			defer b.closeConnections()
			get(b, 0, "/")
			told.are(t)
			at := s.nodes[0].name
			if len(s.nodes[1].door.Sessions(nil)) > 0 {
				at = s.nodes[1].name
			}
			for range 2 {
				for door := range s.nodes {
					get(b, door, "/doc/sales")
				}
			}
			told.are(t, at+" opened ada sales")

			var all []string
			for i := range maxRowDocuments + 5 {
				all = append(all, fmt.Sprintf("%s opened ada %d", at, i))
				get(b, 0, fmt.Sprint("/doc/", i))
			}
			for i := range maxRowDocuments + 5 {
				get(b, 1, fmt.Sprint("/doc/", i))
			}
			told.are(t, all...)

			for _, nd := range s.nodes { // a document that the engine refuses does not count as opened
				nd.engine.on(func(w http.ResponseWriter, r *http.Request) { w.WriteHeader(http.StatusForbidden) })
			}
			get(b, 0, "/doc/people")
			get(b, 1, "/doc/people")
			told.are(t)
			for _, nd := range s.nodes {
				nd.engine.on(nil)
			}
			get(b, 1, "/doc/people")
			told.are(t, at+" opened ada people")

			monitor := s.browser()
			defer monitor.closeConnections()
			monitor.get(s.nodes[0], "/doc/sales", "User-Agent", "kube-probe/1.30")
			told.are(t)
		})
	}
}

func TestSignInsAndRefusalsAreAudited(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	var told records
	signInBubbleWith(t, 1, told.at, func(s *signInCluster) {
		b := s.browser()
		defer b.closeConnections()
		s.signIn(b, "ada")
		time.Sleep(61 * time.Minute)
		s.open(b, "/", s.nodes[0]) // triggers a recheck
		told.are(t, "n0 signed-in ada everybody")

		s.change(func(c *Settings) {
			fenced(c)
			c.Grants = grant.New(nil, "", grant.Names{})
		})
		for range 3 {
			b.get(s.nodes[0], "/doc/Finance")
		}
		told.are(t, "n0 refused ada Finance not_granted")
		time.Sleep(recordAgain)
		b.get(s.nodes[0], "/doc/Finance")
		told.are(t, "n0 refused ada Finance not_granted")
		s.change(fenced)
		time.Sleep(recordAgain)
		b.get(s.nodes[0], "/doc/Public?document=Finance")
		told.are(t, "n0 refused ada Finance not_granted")

		s.change(func(c *Settings) { c.Grants, c.SignIn = nil, s.settings(signInURL, "group:admins") })
		eve := s.browser()
		defer eve.closeConnections()
		s.provider.Lock()
		s.provider.User = map[string]any{"sub": "7", "preferred_username": "eve"}
		s.provider.Unlock()
		s.open(eve, "/", s.nodes[0])
		told.are(t, "n0 refused eve sign_in_not_allowed")
		if got := s.nodes[0].door.TurnedAway(); !slices.ContainsFunc(got, func(a TurnedAway) bool {
			return a.User == "eve" && strings.Contains(a.Reason, "the provider allows")
		}) {
			t.Errorf("TurnedAway() = %+v, want eve's refusal with its reason", got)
		}
	})
}

// TestFailedSignInsAreAuditedWithoutUnknownNames checks that failed attempts are recorded, but without unknown user names, which
// may be passwords.
func TestFailedSignInsAreAuditedWithoutUnknownNames(t *testing.T) {
	var told records
	signInBubbleWith(t, 1, told.at, func(s *signInCluster) {
		s.change(func(c *Settings) {
			c.SignIn.Provider, c.SignIn.Accounts = nil, &fakeAccounts{people: map[string]*person{"ada": {password: "right"}}}
			c.Gate = c.SignIn
		})
		b := s.browser()
		defer b.closeConnections()
		form := s.formAt(b, s.nodes[0], "/")
		b.send(s.nodes[0], form, "ada", "wrong")
		b.send(s.nodes[0], form, "a password", "wrong")
		told.are(t, "n0 refused ada password", "n0 refused password")
		b.send(s.nodes[0], form, "ada", "right")
		told.are(t, "n0 signed-in ada everybody")
	})
}

func TestRefusalListMergesRepeatsAndDropsOldEntries(t *testing.T) {
	var all turnedAway
	now := time.Date(2030, 1, 2, 3, 4, 5, 0, time.UTC)
	all.add("wiki", "ada", "sales", "no seat", now)
	all.add("wiki", "ada", "sales", "no seat", now.Add(time.Minute))
	all.add("wiki", "ada", "sales", "no engine", now)
	all.add("wiki", "bob", strings.Repeat("ü", maxTurnedText), "no seat", now.Add(time.Hour))
	got := all.list(now.Add(time.Hour))
	if len(got) != 3 || got[0].User != "bob" || len(got[0].Document) > maxTurnedText || got[1].Count != 2 || !got[1].First.Equal(now) {
		t.Errorf("list = %+v, want three rows, bob's first and shortened, and the repeated refusal counted twice", got)
	}
	if got := all.list(now.Add(turnedAwayFor + 30*time.Minute)); len(got) != 1 {
		t.Errorf("list a day later = %+v, want one row", got)
	}
	for i := range maxTurnedAway + 5 {
		all.add("wiki", fmt.Sprint("user-", i), "", "no seat", now.Add(2*time.Hour+time.Duration(i)*time.Second))
	}
	if got := all.list(now.Add(3 * time.Hour)); len(got) != maxTurnedAway || got[len(got)-1].User != "user-5" {
		t.Errorf("%d rows, the oldest %+v, want maxTurnedAway rows from user-5 on", len(got), got[len(got)-1])
	}
}
