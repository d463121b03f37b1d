package ldap_test

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/auth/ldap"
	"github.com/ushercluster/usher/agent/auth/ldap/ldaptest"
)

const firstServer = "dc1.corp.example:636"

func twoServers(c *ldap.Config) { c.URLs = append(c.URLs, "ldaps://dc2.corp.example") }

// failures returns the ways in which the first server can fail.
func failures() map[string]func(*server) {
	all := map[string]func(*server){
		"stopped":      func(s *server) { s.Down[firstServer] = true },
		"switched off": func(s *server) { s.Dropped = map[string]bool{firstServer: true} },
		"busy":         func(s *server) { s.Busy = map[string]bool{firstServer: true} },
	}
	for request := 1; request <= 7; request++ {
		all[fmt.Sprint("hangs at request ", request)] = func(s *server) { s.Hangs = map[string]int{firstServer: request} }
	}
	return all
}

// TestSignInFailsOverToTheSecondServer checks that however the first server fails, the second signs the user in and is preferred from
// then on.
func TestSignInFailsOverToTheSecondServer(t *testing.T) {
	for name, fail := range failures() {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := openDirectory(t)
				fail(s)
				d := s.directory(twoServers)
				for attempt := range 2 {
					began, counted := time.Now(), 0
					s.Lock(func() { s.Binds = nil })
					u, err := d.SignIn(t.Context(), "ada", "ada pass", func(string) error { counted++; return nil })
					if err != nil || len(groupNames(u)) != 3 || attempt > 0 && time.Since(began) > 0 {
						t.Fatalf("SignIn %d took %v and returned %+v, %v, want ada in 3 groups, and no delay the second time",
							attempt, time.Since(began), u, err)
					}
					s.Lock(func() {
						sent := slices.DeleteFunc(s.Binds, func(dn string) bool { return dn == ldaptest.ServiceName })
						if len(sent) > counted {
							t.Errorf("%d passwords were sent and %d counted, want each one counted", len(sent), counted)
						}
					})
				}
			})
		})
	}
}

// TestRecheckFailsOverWithinTwoSeconds checks that a recheck gets past a dead server within two seconds, and that a server that hangs
// at a later step fails only one recheck.
func TestRecheckFailsOverWithinTwoSeconds(t *testing.T) {
	for name, fail := range failures() {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := openDirectory(t)
				fail(s)
				d := s.directory(twoServers)
				recheck := func() error {
					ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
					defer cancel()
					_, err := d.UserBySubject(ctx, "uuid:id of ada")
					return err
				}
				err := recheck()
				if s.Hangs[firstServer] > 2 {
					err = recheck()
				}
				if err != nil {
					t.Error(err)
				}
			})
		})
	}
}

func TestConcurrentSignInsSendAWrongServicePasswordOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := openDirectory(t)
		d := s.directory(func(c *ldap.Config) {
			c.BindPassword = "old"
			c.Dial = slowly(c.Dial)
		})
		var all sync.WaitGroup
		for range 12 {
			all.Go(func() { _, _ = d.SignIn(t.Context(), "ada", "ada pass", anyTry) })
		}
		all.Wait()
		s.Lock(func() {
			if len(s.Binds) != 1 {
				t.Errorf("12 concurrent sign-ins made %d binds, want 1", len(s.Binds))
			}
		})
	})
}

// slowly makes each connection take a moment, so that concurrent sign-ins overlap.
func slowly[Conn any](dial func(context.Context, string, string) (Conn, error)) func(context.Context, string, string) (Conn, error) {
	return func(ctx context.Context, network, address string) (Conn, error) {
		time.Sleep(time.Millisecond)
		return dial(ctx, network, address)
	}
}

func TestWatchReportsOutageAndRecoveryWithoutSignIns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := openDirectory(t)
		d := s.directory(func(c *ldap.Config) { c.URLs, c.BindPassword = []string{"ldap://localhost"}, "new" })
		s.Entries = append(s.Entries, &ldaptest.Entry{DN: "dc=corp,dc=example"})
		time.Sleep(40 * time.Minute)
		_, _ = d.SignIn(t.Context(), "ada", "ada pass", anyTry)
		if d.Watch(t.Context()); d.Fault() == "" {
			t.Fatal("Fault is empty, want it to report the refused service account")
		}
		s.Lock(func() { s.Entries[len(s.Entries)-2].Password = "new" })
		for ; d.Fault() != "" && time.Now().UTC().Hour() < 3; d.Watch(t.Context()) {
			time.Sleep(time.Minute)
		}
		if at := time.Now().UTC().Format("15:04"); at != "02:00" {
			t.Errorf("recovered at %s, want the first full hour after the lockout window: %s", at, d.Fault())
		}
	})
}

func TestOneUsersFailedLookupIsNotAFault(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := openDirectory(t)
		s.Entries = append(s.Entries, &ldaptest.Entry{DN: "dc=corp,dc=example"})
		s.Hangs = map[string]int{firstServer: 4} // The server hangs at the fourth request, which is the user's bind.
		d := s.directory(func(*ldap.Config) {})
		if _, err := d.SignIn(t.Context(), "ada", "ada pass", anyTry); err == nil || d.Fault() != "" {
			t.Errorf("Fault = %q after SignIn returned %v, want an error but no fault", d.Fault(), err)
		}
		if d.Watch(t.Context()); d.Fault() != "" {
			t.Errorf("Fault after Watch = %q, want none", d.Fault())
		}
	})
}

// TestSeveralNodesNeverLockOutTheServiceAccount checks that nodes that find the password wrong at different times never add up to a
// lockout, although users keep signing in. The directory resets its counter 30 minutes after the last wrong password.
func TestSeveralNodesNeverLockOutTheServiceAccount(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := openDirectory(t)
		var nodes []*ldap.Directory
		for range 5 {
			nodes = append(nodes, s.directory(func(c *ldap.Config) { c.URLs, c.BindPassword = []string{"ldap://localhost"}, "old" }))
		}
		count, last := 0, time.Now()
		for minute := range 8 * 60 {
			for _, d := range nodes[:min(len(nodes), 1+minute/13)] {
				_, _ = d.SignIn(t.Context(), "ada", "ada pass", anyTry)
			}
			s.Lock(func() {
				if len(s.Binds) > 0 {
					if time.Since(last) > 30*time.Minute {
						count = 0
					}
					count, last, s.Binds = count+len(s.Binds), time.Now(), nil
				}
			})
			if count >= 10 {
				t.Fatalf("the service account is locked after %d minutes", minute)
			}
			time.Sleep(time.Minute)
		}
	})
}
