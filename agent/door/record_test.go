package door

import (
	"fmt"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/auth/audit"
	"github.com/ushercluster/usher/agent/auth/grant"
)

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
		l.rows = append(l.rows, strings.Join(strings.Fields(fmt.Sprint(nd.name, " ", r.Kind, " ", r.User, " ", r.Document, " ", r.Reason)), " "))
	}
}

// are checks the records since the last call.
func (l *records) are(t *testing.T, want ...string) {
	t.Helper()
	l.mu.Lock()
	defer l.mu.Unlock()
	if diff := cmp.Diff(want, l.rows); diff != "" {
		t.Error(diff)
	}
	l.rows = nil
}

// TestOpeningsAreRecorded checks that the owner records each document once per session, on both paths.
func TestOpeningsAreRecorded(t *testing.T) {
	for _, whole := range []bool{false, true} {
		var told records
		bubbleWith(t, 2, told.at, func(s *site) {
			s.byHeader()
			s.whole.Store(whole)
			get := func(b *browser, door int, path string) { b.get(s.nodes[door], path, "X-Remote-User", "ada") }
			b := s.browser()
			defer b.leaveConnections()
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
			defer monitor.leaveConnections()
			monitor.get(s.nodes[0], "/doc/sales", "User-Agent", "kube-probe/1.30")
			told.are(t)
		})
	}
}

func TestSignInsAndRefusalsAreRecorded(t *testing.T) {
	var told records
	signInBubbleWith(t, 1, told.at, func(s *signInSite) {
		b := s.browser()
		defer b.leaveConnections()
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
		defer eve.leaveConnections()
		s.provider.Lock()
		s.provider.User = map[string]any{"sub": "7", "preferred_username": "eve"}
		s.provider.Unlock()
		s.open(eve, "/", s.nodes[0])
		told.are(t, "n0 refused eve sign_in_not_allowed")
	})
}

// TestWrongPasswordsAreRecorded checks that failed attempts are recorded, but without unknown user names, which may be passwords.
func TestWrongPasswordsAreRecorded(t *testing.T) {
	var told records
	signInBubbleWith(t, 1, told.at, func(s *signInSite) {
		s.change(func(c *Settings) {
			c.SignIn.Provider, c.SignIn.Accounts = nil, &fakeAccounts{people: map[string]*person{"ada": {password: "right"}}}
			c.Gate = c.SignIn
		})
		b := s.browser()
		defer b.leaveConnections()
		form := s.formAt(b, s.nodes[0], "/")
		b.send(s.nodes[0], form, "ada", "wrong")
		b.send(s.nodes[0], form, "a password", "wrong")
		told.are(t, "n0 refused ada password", "n0 refused password")
		b.send(s.nodes[0], form, "ada", "right")
		told.are(t, "n0 signed-in ada everybody")
	})
}
