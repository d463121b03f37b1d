package door

import (
	"context"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/auth/account"
	"github.com/ushercluster/usher/agent/auth/pass"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/door/signin"
)

// lockedAfter is the number of wrong passwords after which the directory locks an account.
const lockedAfter = 6

const wrongPassword = "hunter7"

// person is an account of fakeAccounts.
type person struct {
	password string
	groups   []string
	closed   bool
	wrong    int // consecutive wrong passwords
}

// fakeAccounts is a directory that locks accounts, as Active Directory does.
type fakeAccounts struct {
	mu     sync.Mutex
	people map[string]*person
	tried  int
	looked int
	slow   time.Duration
	down   bool

	withholds bool // it does not say who is disabled
}

func (f *fakeAccounts) change(name string, change func(*person)) {
	f.mu.Lock()
	defer f.mu.Unlock()
	change(f.people[name])
}

func (f *fakeAccounts) SignIn(_ context.Context, name, password string, try func(string) error) (*account.User, error) {
	if f.isDown() {
		return nil, account.Fail(account.Unreachable, "it is away")
	}
	name = strings.ToLower(strings.TrimPrefix(name, `CORP\`))
	f.mu.Lock()
	subject := "id of " + name
	if f.people[name] == nil {
		subject = account.Nobody(name)
	}
	f.mu.Unlock()
	if err := try(subject); err != nil {
		return nil, err
	}
	time.Sleep(f.slow)
	f.mu.Lock()
	defer f.mu.Unlock()
	p := f.people[name]
	f.tried++
	switch {
	case p == nil:
		return nil, account.Fail(account.Wrong, "there is no such user")
	case p.wrong >= lockedAfter:
		return nil, account.Fail(account.Locked, "the account is locked")
	case p.password != password:
		p.wrong++
		return nil, account.Fail(account.Wrong, "Incorrect user name or password")
	}
	p.wrong = 0
	return f.user(name, p)
}

func (f *fakeAccounts) user(name string, p *person) (*account.User, error) {
	if p.closed {
		return nil, account.Fail(account.Disabled, "it is closed")
	}
	return &account.User{Subject: "id of " + name, Name: name, Groups: p.groups, By: account.Everybody}, nil
}

func (f *fakeAccounts) isDown() bool { f.mu.Lock(); defer f.mu.Unlock(); return f.down }

func (f *fakeAccounts) UserBySubject(ctx context.Context, subject string) (*account.User, error) {
	f.mu.Lock()
	f.looked++
	f.mu.Unlock()
	if f.isDown() {
		<-ctx.Done()
		return nil, account.Fail(account.Unreachable, "it hangs")
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.withholds {
		return nil, account.ErrWithheld
	}
	name := strings.TrimPrefix(subject, "id of ")
	return f.user(name, f.people[name])
}

// passwordBubble runs f with three doors that use the password form.
func passwordBubble(t *testing.T, f func(*signInCluster, *fakeAccounts)) {
	t.Helper()
	var log lockedBuffer
	signInBubbleWith(t, 3, func(_ *node, c *Config) { c.Log = zerolog.New(zerolog.SyncWriter(&log)) }, func(s *signInCluster) {
		people := &fakeAccounts{people: map[string]*person{
			"ada": {password: "ada's secret", groups: []string{"finance"}}, "ben": {password: "ben's secret"},
		}}
		s.change(func(c *Settings) {
			c.AccessLog = AccessAll
			c.SignIn.Provider, c.SignIn.Accounts = nil, people
			c.Gate = c.SignIn
		})
		f(s, people)
		if told := s.access.String() + s.out.String(); strings.Contains(told, wrongPassword) || strings.Contains(told, "secret") {
			t.Errorf("the access log reveals a password: %s", told)
		}
	})
	if told := strings.Join(log.lines(), ""); strings.Contains(told, wrongPassword) || strings.Contains(told, "secret") {
		t.Errorf("the log reveals a password: %s", told)
	}
}

// formAt requests a page and follows the redirect to the password form.
func (s *signInCluster) formAt(b *browser, at *node, path string) string {
	s.t.Helper()
	a := b.get(at, path, "Accept", "text/html")
	form := strings.TrimPrefix(a.header.Get("Location"), signInURL)
	if a.status != http.StatusSeeOther || !strings.HasPrefix(form, "/usher/sign-in/password?state=") {
		s.t.Fatalf("anonymous page load = %d %v %s, want 303 to the password form", a.status, a.header, a.body)
	}
	return form
}

func (b *browser) send(at *node, form, user, password string, fields ...string) answer {
	b.s.t.Helper()
	fields = append([]string{"Content-Type", "application/x-www-form-urlencoded", "Accept", "text/html"}, fields...)
	a, err := b.do(at, http.MethodPost, form, url.Values{"username": {user}, "password": {password}}.Encode(), fields...)
	testkit.OK(b.s.t, err)
	return a
}

// TestPasswordFormSignsInAcrossDoors checks that a login works across three doors and ends on the requested page, and that a wrong
// password shows the form again.
func TestPasswordFormSignsInAcrossDoors(t *testing.T) {
	passwordBubble(t, func(s *signInCluster, people *fakeAccounts) {
		b := s.browser()
		defer b.closeConnections()
		form := s.formAt(b, s.nodes[0], "/doc/sales?x=1")
		if a := b.get(s.nodes[1], form); a.status != http.StatusOK || !strings.Contains(a.body, `autocomplete="current-password"`) ||
			strings.Contains(a.body, "alert") {
			t.Fatalf("GET of the form = %d %s, want 200 with a password field and no alert", a.status, a.body)
		}
		if a := b.send(s.nodes[2], form, "<ada>", wrongPassword); a.status != http.StatusForbidden ||
			!strings.Contains(a.body, "Incorrect user name or password") || !strings.Contains(a.body, `value="&lt;ada&gt;"`) ||
			b.cookies[passCookie] != "" {
			t.Fatalf("a wrong password = %d %s, want 403 with the message, the escaped name and no cookie", a.status, a.body)
		}
		if a := b.send(s.nodes[2], form, "ada", ""); a.status != http.StatusForbidden || people.tried != 1 {
			t.Errorf("without a password: %d after %d tries, want 403 after 1", a.status, people.tried)
		}
		a := b.send(s.nodes[2], form, "ada", "ada's secret", "Sec-Fetch-Site", "same-origin")
		if a.status != http.StatusOK || a.header.Get("Refresh") != "0; url="+signInURL+"/doc/sales?x=1" {
			t.Fatalf("the right password = %d %v %s, want 200 with a refresh to the requested page", a.status, a.header, a.body)
		}
		for _, nd := range s.nodes {
			b.ok(nd, "/doc/sales")
		}
		if got := s.users(); !slices.Equal(got, []string{"ada"}) {
			t.Errorf("sessions of %q, want only ada's", got)
		}
		if a := b.get(s.nodes[0], form); a.header.Get("Location") != signInURL+"/doc/sales?x=1" {
			t.Errorf("back at the form: %d %v, want a redirect to the requested page", a.status, a.header)
		}
	})
}

// TestPasswordFormRejectsForgedSubmissions checks that only the browser that started a login can finish it, and only from the
// door's own page.
func TestPasswordFormRejectsForgedSubmissions(t *testing.T) {
	passwordBubble(t, func(s *signInCluster, people *fakeAccounts) {
		mallory, ada := s.browser(), s.browser()
		defer mallory.closeConnections()
		defer ada.closeConnections()
		planted, own := s.formAt(mallory, s.nodes[0], "/doc/trap"), s.formAt(ada, s.nodes[0], "/")
		for _, c := range []struct {
			name, form, site string
			status           int
		}{
			{"another browser's login", planted, "same-origin", http.StatusSeeOther},
			{"another site's page", own, "cross-site", http.StatusForbidden},
			{"another host's page", own, "same-site", http.StatusForbidden},
			{"no login", "/usher/sign-in/password", "same-origin", http.StatusBadRequest},
		} {
			if a := ada.send(s.nodes[1], c.form, "ben", "ben's secret", "Sec-Fetch-Site", c.site); a.status != c.status ||
				ada.cookies[passCookie] != "" {
				t.Errorf("%s: %d %s, want %d without a sign-in cookie", c.name, a.status, a.body, c.status)
			}
		}
		if people.tried != 0 {
			t.Errorf("%d passwords were tried, want none", people.tried)
		}
		a, err := ada.do(s.nodes[0], http.MethodPost, own, strings.Repeat("a", maxForm+1), "Sec-Fetch-Site", "same-origin")
		if err != nil || a.status != http.StatusBadRequest {
			t.Errorf("a large form: %d %v, want 400", a.status, err)
		}
	})
}

// TestPasswordGuessesCannotLockTheAccount checks that the directory receives at most five wrong passwords, across all doors and
// spellings of the name. So it does not lock the account, and the right password works again later.
func TestPasswordGuessesCannotLockTheAccount(t *testing.T) {
	passwordBubble(t, func(s *signInCluster, people *fakeAccounts) {
		b := s.browser()
		defer b.closeConnections()
		form := s.formAt(b, s.nodes[0], "/")
		var all sync.WaitGroup
		for i := range 10 {
			all.Go(func() {
				b := s.browserWith(b)
				form := s.formAt(b, s.nodes[i%3], "/")
				b.send(s.nodes[i%3], form, []string{"ada", "ADA", `CORP\ada`}[i%3], wrongPassword)
			})
		}
		all.Wait()
		if people.tried != guessesAtOnce {
			t.Errorf("the directory had %d wrong passwords, want 5", people.tried)
		}
		a := b.send(s.nodes[0], form, "ada", "ada's secret")
		if a.status != http.StatusTooManyRequests || !strings.Contains(a.body, "Wait 31 minutes") || a.header.Get("Retry-After") == "" {
			t.Errorf("the right password during the pause = %d %s, want 429 with the time to wait", a.status, a.body)
		}
		if a := b.send(s.nodes[1], form, "ben", "ben's secret"); a.status != http.StatusOK { // other accounts are unaffected
			t.Errorf("another account's sign-in = %d %s, want 200", a.status, a.body)
		}
		time.Sleep(guessPause)
		c := s.browserWith(b)
		form = s.formAt(c, s.nodes[2], "/")
		if a := c.send(s.nodes[2], form, "ada", "ada's secret"); a.status != http.StatusOK {
			t.Errorf("the right password after the pause = %d %s, want 200", a.status, a.body)
		}
		c = s.browserWith(b)
		form = s.formAt(c, s.nodes[1], "/")
		for range guessesAtOnce { // the right password has reset the count
			if a := c.send(s.nodes[1], form, "ada", wrongPassword); a.status != http.StatusForbidden {
				t.Errorf("a wrong password after a sign-in = %d %s, want 403", a.status, a.body)
			}
		}
	})
}

// browserWith returns a browser without cookies that shares b's connections.
func (s *signInCluster) browserWith(b *browser) *browser {
	return &browser{s: s.testCluster, cookies: map[string]string{}, client: b.client}
}

// TestWrongPasswordCountSurvivesLossOfADoor checks that the count of wrong passwords survives the loss of one of the two doors that keep
// it. If both are lost, the directory receives one more password in total, not one from each door.
func TestWrongPasswordCountSurvivesLossOfADoor(t *testing.T) {
	passwordBubble(t, func(s *signInCluster, people *fakeAccounts) {
		b := s.browser()
		defer b.closeConnections()
		guess := func(at []*node, want int) {
			t.Helper()
			for range 4 {
				for _, nd := range at {
					c := s.browserWith(b)
					c.send(nd, s.formAt(c, nd, "/"), "ada", wrongPassword)
				}
			}
			if people.tried != want {
				t.Errorf("the directory had %d wrong passwords, want %d", people.tried, want)
			}
		}
		guess(s.nodes, guessesAtOnce)
		order, others := signin.CountingOrder(s.directory(s.nodes[0]), signin.HashAccount("corp", "id of ada")), slices.Clone(s.nodes)
		for lost, want := range []int{guessesAtOnce, guessesAtOnce + 1} {
			at := slices.IndexFunc(others, func(nd *node) bool { return nd.id == order[lost] })
			s.kill(others[at])
			others = slices.Delete(others, at, at+1)
			guess(others, want)
		}
		people.change("ada", func(p *person) { p.wrong = 0 })
		time.Sleep(guessPause)
		for _, nd := range others {
			c := s.browserWith(b)
			if a := c.send(nd, s.formAt(c, nd, "/"), "ada", "ada's secret"); a.status != http.StatusOK {
				t.Errorf("the right password after the pause = %d %s, want 200", a.status, a.body)
			}
		}
	})
}

func TestPasswordSprayingFromOneAddressIsLimited(t *testing.T) {
	passwordBubble(t, func(s *signInCluster, people *fakeAccounts) {
		b := s.browser()
		defer b.closeConnections()
		form := s.formAt(b, s.nodes[0], "/")
		last := answer{}
		for i := range 2 * failuresAtOnce {
			last = b.send(s.nodes[0], form, strings.Repeat("a", i+1), wrongPassword)
		}
		if people.tried != failuresAtOnce || last.status != http.StatusTooManyRequests {
			t.Errorf("%d passwords were tried and the last response is %d, want failuresAtOnce and 429", people.tried, last.status)
		}
	})
}

// TestRecheckLooksUpUserWithoutPassword checks that after sign_in.recheck the user is looked up without a password. That does not
// extend the sign-in, and users continue while the directory hangs.
func TestRecheckLooksUpUserWithoutPassword(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	passwordBubble(t, func(s *signInCluster, people *fakeAccounts) {
		const recheck = 2 * time.Minute // short, because simulating time for three doors is slow
		s.change(func(c *Settings) {
			own := *c.SignIn
			own.Recheck, own.Life = recheck, 10*recheck
			c.SignIn, c.Gate = &own, &own
		})
		b := s.browser()
		defer b.closeConnections()
		if a := b.send(s.nodes[0], s.formAt(b, s.nodes[0], "/"), "ada", "ada's secret"); a.status != http.StatusOK {
			t.Fatalf("the right password = %d %s, want 200", a.status, a.body)
		}
		now := func() *pass.Pass {
			plain, err := s.nodes[0].door.passes.Open(pass.SignedIn, b.cookies[passCookie])
			testkit.OK(t, err)
			p, err := pass.Decode(plain)
			testkit.OK(t, err)
			return p
		}
		// A recheck picks up changed groups.
		first := now()
		people.change("ada", func(p *person) { p.groups = []string{"sales"} })
		time.Sleep(recheck + time.Second)
		b.ok(s.nodes[1], "/data") // script requests are not rechecked
		if a := b.get(s.nodes[1], "/doc/a", "Accept", "text/html"); a.status != http.StatusSeeOther ||
			a.header.Get("Location") != signInURL+"/doc/a" {
			t.Fatalf("a page load that is due for a recheck = %d %v, want 303 to the same page", a.status, a.header)
		}
		b.ok(s.nodes[2], "/doc/a", "Accept", "text/html")
		if p := now(); p.ID != first.ID || !p.In("sales") || p.In("finance") || !p.Began().Equal(first.At) || !p.At.After(first.At) ||
			p.Revision != first.Revision {
			t.Errorf("the sign-in is %+v after %+v, want the same one with the new groups and a later check", p, first)
		}
		// While the directory hangs, the user continues.
		people.mu.Lock()
		people.down, people.looked = true, 0
		people.mu.Unlock()
		time.Sleep(recheck + time.Second)
		for range 3 {
			b.ok(s.nodes[0], "/doc/a", "Accept", "text/html")
		}
		if people.looked != 1 {
			t.Errorf("a directory that hangs was asked %d times, want once", people.looked)
		}
		people.mu.Lock()
		people.down = false
		people.mu.Unlock()
		// Rechecks do not extend sign_in.life.
		for range 7 {
			time.Sleep(recheck + time.Second)
			s.open(b, "/doc/a", s.nodes...)
		}
		if b.cookies[passCookie] == "" || now().Began() != first.At {
			t.Error("the user is signed out too soon")
		}
		time.Sleep(recheck)
		if a := b.get(s.nodes[0], "/data"); a.status != http.StatusUnauthorized {
			t.Errorf("after sign_in.life: %d, want 401", a.status)
		}
		if a := b.send(s.nodes[0], s.formAt(b, s.nodes[0], "/"), "ada", "ada's secret"); a.status != http.StatusOK {
			t.Fatalf("the right password = %d %s, want 200", a.status, a.body)
		}
		// A disabled account is signed out at its next recheck.
		people.change("ada", func(p *person) { p.closed = true })
		time.Sleep(recheck + time.Second)
		if a := b.get(s.nodes[0], "/doc/a", "Accept", "text/html"); a.status != http.StatusForbidden || b.cookies[passCookie] != "" {
			t.Errorf("a closed account: %d %s, want 403 and no sign-in cookie", a.status, a.body)
		}
	})
}

// TestSecondaryHostUsesSignInHostsPasswordForm checks that users of a secondary host enter their password on the sign-in host, and
// are rechecked without going there.
func TestSecondaryHostUsesSignInHostsPasswordForm(t *testing.T) {
	testtier.Cluster(t, "takes more than a second")
	passwordBubble(t, func(s *signInCluster, people *fakeAccounts) {
		s.change(func(c *Settings) {
			own := *c.SignIn
			own.Hosts = []string{"further.example.test"}
			c.SignIn, c.Gate = &own, &own
		})
		b := s.browser()
		defer b.closeConnections()
		further := s.browserWith(b)
		further.host = "further.example.test"
		path := func(to, host string) string {
			rest, ok := strings.CutPrefix(to, "https://"+host)
			if !ok {
				t.Fatalf("redirected to %q, want the host %s", to, host)
			}
			return rest
		}
		ask := path(further.get(s.nodes[0], "/doc/a", "Accept", "text/html").header.Get("Location"), "app.example.test")
		a := b.send(s.nodes[2], s.formAt(b, s.nodes[1], ask), "ada", "ada's secret")
		answer := b.get(s.nodes[0], path(strings.TrimPrefix(a.header.Get("Refresh"), "0; url="), "app.example.test"),
			"Accept", "text/html").header.Get("Location")
		if to := further.get(s.nodes[1], path(answer, "further.example.test")).header.Get("Location"); to != "https://further.example.test/doc/a" {
			t.Fatalf("sent to %q, want the requested page", to)
		}
		further.ok(s.nodes[2], "/doc/a", "Accept", "text/html")
		time.Sleep(time.Hour + time.Second)
		if to := further.get(s.nodes[0], "/doc/a",
			"Accept", "text/html").header.Get("Location"); to != "https://further.example.test/doc/a" || people.looked != 1 {
			t.Errorf("the recheck redirects to %q after %d lookups, want the same page after 1", to, people.looked)
		}
		further.ok(s.nodes[2], "/doc/a", "Accept", "text/html")

		// If the directory cannot say that the user is still enabled, the recheck leads to the form on the sign-in host.
		people.change("ada", func(*person) { people.withholds = true })
		time.Sleep(time.Hour + time.Second)
		s.formAt(b, s.nodes[1], path(further.get(s.nodes[0], "/doc/a", "Accept", "text/html").header.Get("Location"), "app.example.test"))

		// A frame cannot show the form. It continues only inside a page of the same site, which asks at its next load.
		for site, want := range map[string]int{"same-origin": http.StatusOK, "same-site": http.StatusUnauthorized} {
			if a := further.get(s.nodes[0], "/doc/a", "Sec-Fetch-Dest", "iframe", "Sec-Fetch-Site", site); a.status != want {
				t.Errorf("a %s frame that is due for a recheck = %d %v, want %d", site, a.status, a.header, want)
			}
		}
	})
}

func TestServiceWorkersAreRemovedFromPasswordHost(t *testing.T) {
	passwordBubble(t, func(s *signInCluster, people *fakeAccounts) {
		b := s.browser()
		defer b.closeConnections()
		if a := b.get(s.nodes[0], "/sw.js", "Service-Worker", "script"); a.status != http.StatusOK ||
			!strings.Contains(a.body, "unregister") {
			t.Errorf("GET of a service worker = %d %s, want a script that unregisters itself", a.status, a.body)
		}
		b.host = "other.example.test"
		if a := b.get(s.nodes[0], "/sw.js", "Service-Worker", "script"); strings.Contains(a.body, "unregister") {
			t.Error("the service worker of another host was replaced")
		}
	})
}

// TestTabsShareOnePasswordForm covers a browser that restores eight tabs, whose first requests all leave before it has a cookie.
func TestTabsShareOnePasswordForm(t *testing.T) {
	passwordBubble(t, func(s *signInCluster, _ *fakeAccounts) {
		b, door := s.browser(), s.nodes[0]
		var forms []string
		for i := range 8 {
			clear(b.cookies)
			forms = append(forms, s.formAt(b, door, fmt.Sprint("/doc/", i)))
		}
		forms = append(forms, s.formAt(b, door, "/doc/8")) // One more tab opens later.

		for i := range forms {
			a := b.get(door, forms[i], "Accept", "text/html")
			if a.status == http.StatusSeeOther {
				forms[i] = strings.TrimPrefix(a.header.Get("Location"), signInURL)
				a = b.get(door, forms[i], "Accept", "text/html")
			}
			if a.status != http.StatusOK || strings.Contains(a.body, "expired") {
				t.Errorf("tab %d gets %d, and a complaint: %t; want only the form", i, a.status, strings.Contains(a.body, "expired"))
			}
		}

		a := b.send(door, forms[0], "ada", "ada's secret", "Sec-Fetch-Site", "same-origin")
		if got := a.header.Get("Refresh"); got != "0; url="+signInURL+"/doc/0" {
			t.Fatalf("the password leads to %d %q, want the first tab's page", a.status, got)
		}

		for i, form := range forms {
			if got := b.get(door, form, "Accept", "text/html").header.Get("Location"); got != fmt.Sprint(signInURL, "/doc/", i) {
				t.Errorf("a reload of tab %d leads to %q, want its page", i, got)
			}
		}
	})
}

func TestSecondUsersPasswordInAnotherTabDoesNotOpenTheFirstUsersAccount(t *testing.T) {
	passwordBubble(t, func(s *signInCluster, _ *fakeAccounts) {
		b, door := s.browser(), s.nodes[0]
		first, second := s.formAt(b, door, "/doc/1"), s.formAt(b, door, "/doc/2")
		b.send(door, first, "ada", "ada's secret", "Sec-Fetch-Site", "same-origin")

		if got := b.send(door, second, "ada", "ada's secret", "Sec-Fetch-Site", "same-origin").header.Get("Location"); got != signInURL+"/doc/2" {
			t.Errorf("the same user's second form leads to %q, want its page", got)
		}

		next := b.send(door, second, "ben", "ben's secret", "Sec-Fetch-Site", "same-origin").header.Get("Location")
		if a := b.get(door, strings.TrimPrefix(next, signInURL), "Accept", "text/html"); !strings.Contains(a.body, `type="password"`) {
			t.Errorf("another user's form leads to %q with status %d, want a new password form", next, a.status)
		}
	})
}

func TestFormComplainsAboutItsCookieOnlyIfOneWasLost(t *testing.T) {
	passwordBubble(t, func(s *signInCluster, _ *fakeAccounts) {
		b, door := s.browser(), s.nodes[0]
		complains := func(redirect answer) bool {
			a := b.get(door, strings.TrimPrefix(redirect.header.Get("Location"), signInURL), "Accept", "text/html")
			if a.status != http.StatusOK {
				t.Fatalf("the form = %d %s, want 200", a.status, a.body)
			}
			return strings.Contains(a.body, "expired")
		}

		b.host = "10.0.0.1:8080"
		form := s.formAt(b, door, "/doc/1")
		b.host = ""
		clear(b.cookies) // They belong to the other host.
		if complains(b.get(door, form, "Accept", "text/html")) {
			t.Error("a first visit to a node's address is told that the page has expired")
		}

		b.host = "backend.internal" // A proxy changes the Host header, so the browser keeps its cookies.
		form = s.formAt(b, door, "/doc/1")
		clear(b.cookies)
		if !complains(b.send(door, form, "ada", "ada's secret", "Sec-Fetch-Site", "same-origin")) {
			t.Error("a password that came too late is asked for again without a reason")
		}
	})
}

func TestPasswordFormThatHasWaitedForHoursTakesTheRightPasswordAtOnce(t *testing.T) {
	testtier.Cluster(t, "is among the slowest tests of its package")
	passwordBubble(t, func(s *signInCluster, _ *fakeAccounts) {
		b := s.browser()
		defer b.closeConnections()
		form := s.formAt(b, s.nodes[0], "/doc/sales")

		time.Sleep(2 * time.Hour)
		if a := b.send(s.nodes[1], form, "ada", "ada's secret"); a.header.Get("Refresh") != "0; url="+signInURL+"/doc/sales" {
			t.Errorf("the right password = %d %v, want a refresh to the requested page", a.status, a.header)
		}
	})
}
