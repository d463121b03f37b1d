package door

import (
	"context"
	"crypto/sha256"
	"encoding/base64"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/ushercluster/usher/agent/auth/account"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/door/page"
	"github.com/ushercluster/usher/agent/door/signin"
)

// fakeTickets accepts "ada 1" as the first ticket of ada.
type fakeTickets struct{ people *fakeAccounts }

func (f fakeTickets) ByTicket(_ context.Context, ticket []byte, once func(string) error) (*account.User, error) {
	name, _, ok := strings.Cut(string(ticket), " ")
	if !ok {
		return nil, account.Fail(account.Refused, "it is NTLM")
	}
	if err := once(string(ticket)); err != nil {
		return nil, err
	}
	f.people.mu.Lock()
	defer f.people.mu.Unlock()
	p := f.people.people[name]
	if p == nil {
		return nil, &account.Error{Kind: account.NotAllowed, User: name, Text: "the user is in no group that may come in"}
	}
	return f.people.user(name, p)
}

func ticketBubble(t *testing.T, f func(*signInCluster, *fakeAccounts)) {
	t.Helper()
	passwordBubble(t, func(s *signInCluster, people *fakeAccounts) {
		s.change(func(c *Settings) {
			own := *c.SignIn
			own.Tickets = fakeTickets{people}
			c.SignIn, c.Gate = &own, &own
		})
		f(s, people)
	})
}

// sendTicket sends a ticket as the form's script would.
func (b *browser) sendTicket(at *node, form, ticket string, fields ...string) answer {
	b.s.t.Helper()
	to := strings.Replace(form, "/password?", "/kerberos?", 1)
	if a := b.get(at, to, fields...); a.status != http.StatusUnauthorized || a.header.Get("WWW-Authenticate") != "Negotiate" {
		return a
	}
	return b.get(at, to, append(fields, "Authorization", "Negotiate "+base64.StdEncoding.EncodeToString([]byte(ticket)))...)
}

// TestKerberosTicketSignsInWithoutPrompt checks that a user with a ticket is signed in without a prompt at any door and reaches the
// requested page.
func TestKerberosTicketSignsInWithoutPrompt(t *testing.T) {
	testtier.Cluster(t, "takes more than a second")
	ticketBubble(t, func(s *signInCluster, people *fakeAccounts) {
		b := s.browser()
		defer b.closeConnections()
		form := s.formAt(b, s.nodes[0], "/doc/sales?x=1")
		a := b.get(s.nodes[1], form)
		_, script, _ := strings.Cut(a.body, "<script>")
		script, _, _ = strings.Cut(script, "</script>")
		sum := sha256.Sum256([]byte(script))
		if policy := a.header.Get(page.HeaderCSP); a.status != http.StatusOK || script == "" ||
			!strings.Contains(policy, "script-src 'sha256-"+base64.StdEncoding.EncodeToString(sum[:])+"'") {
			t.Fatalf("the form = %d %s %s, want 200 with a script that the policy allows", a.status, policy, a.body)
		}
		if a := b.sendTicket(s.nodes[2], form, "ada 1"); a.status != http.StatusOK || b.cookies[passCookie] == "" {
			t.Fatalf("sending the ticket = %d %s, want 200 and a sign-in cookie", a.status, a.body)
		}
		if a := b.get(s.nodes[1], form); a.status != http.StatusSeeOther || a.header.Get("Location") != signInURL+"/doc/sales?x=1" {
			t.Errorf("the form after signing in = %d %v, want 303 to the requested page", a.status, a.header)
		}
		for _, nd := range s.nodes {
			b.ok(nd, "/doc/sales")
		}

		// After sign_in.recheck the directory is asked again, without a ticket.
		time.Sleep(time.Hour + time.Second)
		if a := b.get(s.nodes[0], "/doc/a", "Accept", "text/html"); a.header.Get("Location") != signInURL+"/doc/a" || people.looked != 1 {
			t.Errorf("the recheck = %d %v with %d directory lookups, want a redirect to the page and 1", a.status, a.header, people.looked)
		}

		// After signing out, the user can choose another account.
		if a := b.get(s.nodes[0], "/usher/signed-out"); !strings.Contains(a.body, `href="`+signInURL+`/usher/sign-in?password"`) {
			t.Errorf("the signed-out page = %d %s, want a link to the password form", a.status, a.body)
		}
		c := s.browserWith(b)
		form = strings.TrimPrefix(c.get(s.nodes[0], "/usher/sign-in?password", "Accept", "text/html").header.Get("Location"), signInURL)
		if a := c.get(s.nodes[1], form); a.status != http.StatusOK || strings.Contains(a.body, "<script>") {
			t.Errorf("the password form = %d %s, want 200 without the ticket script", a.status, a.body)
		}
	})
}

// TestInvalidKerberosTicketFallsBackToForm checks that an invalid ticket gets no second challenge, which would make the browser
// prompt for a password, and that the form still works.
func TestInvalidKerberosTicketFallsBackToForm(t *testing.T) {
	ticketBubble(t, func(s *signInCluster, people *fakeAccounts) {
		b, other := s.browser(), s.browser()
		defer b.closeConnections()
		defer other.closeConnections()
		form, ofOther := s.formAt(b, s.nodes[0], "/"), s.formAt(other, s.nodes[0], "/")
		if a := other.sendTicket(s.nodes[0], ofOther, "ada 1"); a.status != http.StatusOK {
			t.Fatalf("sending a valid ticket = %d %s, want 200", a.status, a.body)
		}
		for _, c := range []struct {
			name, form, ticket, site string
			status                   int
		}{
			{"a copy", form, "ada 1", "same-origin", http.StatusForbidden},
			{"NTLM", form, "NTLMSSP", "same-origin", http.StatusForbidden},
			{"a user who may not come in", form, "zoe 1", "same-origin", http.StatusForbidden},
			{"another browser's login", ofOther, "ada 2", "same-origin", http.StatusBadRequest},
			{"another site's page", form, "ada 3", "cross-site", http.StatusForbidden},
			{"no login", "/usher/sign-in/password?", "ada 4", "same-origin", http.StatusBadRequest},
		} {
			for _, nd := range s.nodes {
				if a := b.sendTicket(nd, c.form, c.ticket, "Sec-Fetch-Site", c.site); a.status != c.status ||
					a.header.Get("WWW-Authenticate") != "" || b.cookies[passCookie] != "" {
					t.Errorf("%s: %d %v, want %d without a challenge or a cookie", c.name, a.status, a.header, c.status)
				}
			}
		}
		to := strings.Replace(form, "/password?", "/kerberos?", 1)
		if a := b.get(s.nodes[0], to, "Authorization", "Negotiate ?"); a.status != http.StatusBadRequest {
			t.Errorf("no base64: %d, want 400", a.status)
		}
		for range failuresAtOnce { // invalid tickets do not count as failed logins of the address
			b.sendTicket(s.nodes[0], form, "NTLMSSP")
		}
		if a := b.send(s.nodes[1], form, "ada", "ada's secret"); a.status != http.StatusOK {
			t.Errorf("the password after invalid tickets = %d %s, want 200", a.status, a.body)
		}
	})
}

// TestReplayedTicketIsDetectedWhileADoorIsDown checks that another door detects replayed tickets if the responsible one is down.
func TestReplayedTicketIsDetectedWhileADoorIsDown(t *testing.T) {
	ticketBubble(t, func(s *signInCluster, _ *fakeAccounts) {
		b := s.browser()
		defer b.closeConnections()
		who := signin.CountingOrder(s.directory(s.nodes[0]), signin.HashAccount("corp", "ticket ada 1"))[0]
		var gone *node
		for _, nd := range s.nodes {
			if nd.id == who {
				gone = nd
			}
		}
		others := s.others(gone)
		s.kill(gone)
		got := 0
		for _, nd := range others {
			c := s.browserWith(b)
			if a := c.sendTicket(nd, s.formAt(c, nd, "/"), "ada 1"); a.status == http.StatusOK {
				got++
			}
		}
		if got != 1 {
			t.Errorf("one ticket has signed in %d browsers, want 1", got)
		}
	})
}

// TestRefusedKerberosUserIsAudited checks that a refusal is recorded as with a password, and that a user who is no longer allowed
// loses group seats.
func TestRefusedKerberosUserIsAudited(t *testing.T) {
	var told members
	var rows records
	signInBubbleWith(t, 1, func(nd *node, c *Config) { told.at(nd, c); rows.at(nd, c) }, func(s *signInCluster) {
		people := &fakeAccounts{people: map[string]*person{"off": {closed: true}}}
		s.change(func(c *Settings) {
			c.SignIn.Provider, c.SignIn.Accounts, c.SignIn.Tickets = nil, people, fakeTickets{people}
			c.Gate = c.SignIn
		})
		b := s.browser()
		defer b.closeConnections()
		form := s.formAt(b, s.nodes[0], "/")
		// Computers outside the domain get the form and are not recorded as refused.
		for _, ticket := range []string{"NTLMSSP", "zoe 1", "off 1"} {
			b.sendTicket(s.nodes[0], form, ticket)
		}
		told.are(t, "zoe")
		rows.are(t, "n0 refused zoe sign_in_ticket", "n0 refused sign_in_ticket")
	})
}
