package door

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/door/signin"
)

// members records the calls to Config.Member.
type members struct {
	mu   sync.Mutex
	rows []string
}

func (l *members) at(_ *node, c *Config) {
	c.Member = func(_ context.Context, m signin.Membership) error {
		row := []string{m.User}
		for _, g := range []string{"finance", "sales", "cn=board,dc=corp"} {
			if m.In(g) {
				row = append(row, g)
			}
		}
		if m.Opens {
			row = append(row, "opens")
		}
		l.mu.Lock()
		defer l.mu.Unlock()
		l.rows = append(l.rows, strings.Join(row, " "))
		return fmt.Errorf("nobody can take note") // this error must not block any user
	}
}

func (l *members) are(t *testing.T, want ...string) {
	t.Helper()
	l.mu.Lock()
	defer l.mu.Unlock()
	if diff := cmp.Diff(want, l.rows); diff != "" {
		t.Error(diff)
	}
	l.rows = nil
}

// TestProviderTellsGroups checks that a user's groups are reported at each sign-in and when a session opens, and that a user who is
// no longer allowed is reported without groups.
func TestProviderTellsGroups(t *testing.T) {
	var told members
	signInBubbleWith(t, 1, told.at, func(s *signInSite) {
		allow := "group:finance"
		s.change(func(c *Settings) { c.SignIn = s.settings(signInURL, allow, "group:sales") })
		groups := func(names ...string) {
			s.provider.Lock()
			s.provider.User["groups"] = names
			s.provider.Unlock()
		}
		b := s.browser()
		defer b.leaveConnections()
		s.signIn(b, "ada")
		told.are(t, "ada finance", "ada finance opens")
		b.ok(s.nodes[0], "/doc/a")
		told.are(t)
		groups("sales")
		time.Sleep(time.Hour)
		s.open(b, "/doc/a", s.nodes[0])
		told.are(t, "ada sales", "ada sales opens")
		groups("other")
		time.Sleep(time.Hour)
		if a, _ := s.open(b, "/doc/a", s.nodes[0]); a.code != "sign_in_not_allowed" {
			t.Errorf("%d %s", a.status, a.code)
		}
		told.are(t, "ada")
	})
}

// TestDirectoryTellsGroups is TestProviderTellsGroups for password sign-ins and their rechecks.
func TestDirectoryTellsGroups(t *testing.T) {
	var told members
	signInBubbleWith(t, 1, told.at, func(s *signInSite) {
		people := &fakeAccounts{people: map[string]*person{"ada": {password: "p", groups: []string{"finance", "CN=Board, DC=corp"}}}}
		s.change(func(c *Settings) {
			c.SignIn.Provider, c.SignIn.Accounts = nil, people
			c.Gate = c.SignIn
		})
		b := s.browser()
		defer b.leaveConnections()
		if a := b.send(s.nodes[0], s.formAt(b, s.nodes[0], "/"), "ada", "p"); a.status != http.StatusOK {
			t.Fatal(a.body)
		}
		told.are(t, "ada finance cn=board,dc=corp")
		b.ok(s.nodes[0], "/data")
		told.are(t, "ada finance cn=board,dc=corp opens")
		people.change("ada", func(p *person) { p.groups = []string{"sales"} })
		time.Sleep(time.Hour)
		s.open(b, "/doc/a", s.nodes[0])
		told.are(t, "ada sales", "ada sales opens")
		people.change("ada", func(p *person) { p.closed = true })
		time.Sleep(time.Hour)
		if a := b.get(s.nodes[0], "/doc/a", "Accept", "text/html"); a.status != http.StatusForbidden {
			t.Errorf("%d", a.status)
		}
		told.are(t, "ada")
	})
}
