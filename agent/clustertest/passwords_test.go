package clustertest

import (
	"io"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/auth/ldap/ldaptest"
)

// post sends the form that get has led to.
func (v *signInBrowser) post(at *Node, form, name, password string) *http.Response {
	v.c.T.Helper()
	body := url.Values{"username": {name}, "password": {password}}.Encode()
	r, err := http.NewRequestWithContext(v.c.T.Context(), http.MethodPost, at.Door()+form, strings.NewReader(body))
	if err != nil {
		v.c.T.Fatal(err)
	}
	r.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	for name, value := range v.cookies {
		r.AddCookie(&http.Cookie{Name: name, Value: value})
	}
	resp, err := v.c.Browser().Do(r)
	if err != nil {
		v.c.T.Fatal(err)
	}
	for _, c := range resp.Cookies() {
		v.cookies[c.Name] = c.Value
	}
	_, _ = io.Copy(io.Discard, resp.Body) // only the headers matter
	_ = resp.Body.Close()
	return resp
}

// form begins to sign in.
func (v *signInBrowser) form(at *Node) string {
	v.c.T.Helper()
	resp := v.get(at, "/doc/sales")
	form, ok := strings.CutPrefix(resp.Header.Get("Location"), signInURL)
	if !ok || !strings.HasPrefix(form, "/usher/sign-in/password?") {
		v.c.T.Fatalf("%s: %s %v", at.Name, resp.Status, resp.Header)
	}
	return form
}

// directoryOf starts a fake LDAP directory on each machine's loopback.
func directoryOf(t *testing.T, c *Cluster) *ldaptest.Server {
	t.Helper()
	user := func(uid string) *ldaptest.Entry {
		return &ldaptest.Entry{DN: "uid=" + uid + ",dc=corp,dc=example", Password: uid + " pass", Attrs: map[string][]string{"uid": {uid}, "entryuuid": {"id of " + uid}}}
	}
	s := ldaptest.New(t,
		&ldaptest.Entry{Attrs: map[string][]string{"namingContexts": {"dc=corp,dc=example"}}}, user("ada"), user("ben"),
		&ldaptest.Entry{DN: "cn=finance,dc=corp,dc=example", Attrs: map[string][]string{"cn": {"finance"}, "member": {"uid=ada,dc=corp,dc=example", "uid=ben,dc=corp,dc=example"}}},
	)
	for _, n := range c.Up() {
		ln, err := n.Host.Listen(t.Context(), "tcp", "127.0.0.1:389")
		if err != nil {
			t.Fatal(err)
		}
		go func() {
			for {
				nc, err := ln.Accept()
				if err != nil {
					return
				}
				go s.Serve(nc, false)
			}
		}()
		t.Cleanup(func() { _ = ln.Close() })
	}
	return s
}

// TestUsersTypePasswords gets the form from one door and submits it at another, after which all doors know the user. Of ten wrong
// passwords across three doors, only five reach the directory.
func TestUsersTypePasswords(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 3)
		directory := directoryOf(t, c)
		ctx, client := t.Context(), c.Node(2).API()
		spec := api.ProviderChange{Secret: ldaptest.ServicePassword, ProviderSpec: api.ProviderSpec{
			Kind: "ldap", URLs: []string{"ldap://127.0.0.1"}, BindName: ldaptest.ServiceName, Allow: []string{"group:finance"},
		}}
		if _, err := client.PutProvider(ctx, "corp", spec); err != nil {
			t.Fatal(err)
		}
		if got, err := client.TestProviderWith(ctx, "corp", api.ProviderTestUser{User: "ada", Password: "ada pass"}); err != nil || !got.OK || !slices.Contains(got.Steps, "the password is correct") {
			t.Errorf("%+v, %v", got, err)
		}
		set(t, c.Node(1), "sign_in.url", signInURL)
		set(t, c.Node(1), "sign_in.provider", "corp")
		set(t, c.Node(1), "user.source", "sign-in")
		c.Settle()

		v := &signInBrowser{c, map[string]string{}}
		if resp := v.post(c.Node(2), v.form(c.Node(1)), "ada", "ada pass"); resp.Header.Get("Refresh") != "0; url="+signInURL+"/doc/sales" {
			t.Fatalf("%s %v", resp.Status, resp.Header)
		}
		for _, n := range c.Up() {
			if resp := v.get(n, "/doc/sales"); resp.StatusCode != http.StatusOK {
				t.Errorf("%s: %s %s", n.Name, resp.Status, resp.Header.Get("X-Usher-Error"))
			}
		}
		c.Settle()
		if l, err := client.Sessions(ctx, api.SessionFilter{User: "ada"}); err != nil || len(l.Items) != 1 {
			t.Errorf("sessions of ada: %+v, %v", l.Items, err)
		}

		guess := func(name string) {
			t.Helper()
			for i := range 10 {
				n := c.Node(i%3 + 1)
				v := &signInBrowser{c, map[string]string{}}
				want := http.StatusForbidden
				if i >= 5 {
					want = http.StatusTooManyRequests
				}
				if resp := v.post(n, v.form(n), name, "wrong"); resp.StatusCode != want {
					t.Errorf("wrong password %d of %s, %s: %s", i+1, name, n.Name, resp.Status)
				}
			}
		}

		// Local users sign in with the same form, even while the directory is unreachable, and are signed out when removed.
		if _, err := client.PutUser(ctx, "night", api.UserChange{Groups: []string{"guests"}, Password: "night pass"}); err != nil {
			t.Fatal(err)
		}
		c.WaitSame()
		directory.Lock(func() { directory.Deaf = true })
		night := &signInBrowser{c, map[string]string{}}
		for _, try := range []struct {
			password string
			want     int
		}{{"night", http.StatusForbidden}, {"", http.StatusForbidden}, {"night pass", http.StatusOK}} {
			if resp := night.post(c.Node(2), night.form(c.Node(1)), "night", try.password); resp.StatusCode != try.want {
				t.Errorf("night with %q: %s", try.password, resp.Status)
			}
		}
		if resp := night.get(c.Node(3), "/doc/sales"); resp.StatusCode != http.StatusOK {
			t.Errorf("night: %s %s", resp.Status, resp.Header.Get("X-Usher-Error"))
		}
		guess("night")
		if err := client.RemoveUser(ctx, "night"); err != nil {
			t.Fatal(err)
		}
		c.Settle()
		if resp := night.get(c.Node(3), "/doc/sales"); resp.StatusCode != http.StatusSeeOther {
			t.Errorf("night, who was removed: %s", resp.Status)
		}
		directory.Lock(func() { directory.Deaf = false })

		guess("ben")
		directory.Lock(func() {
			wrong := slices.DeleteFunc(slices.Clone(directory.Binds), func(name string) bool { return name != "!uid=ben,dc=corp,dc=example" })
			if len(wrong) != 5 {
				t.Errorf("the directory had %d wrong passwords", len(wrong))
			}
		})
	})
}
