package clustertest

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/cookiejar"
	"net/url"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/auth/ldap/ldaptest"
	"github.com/ushercluster/usher/agent/base/testkit"
)

const atConsole = "https://admin.example"

// bearer returns the Authorization header of a new token.
func (c *Cluster) bearer(role string) string {
	token, err := c.Node(1).API().CreateToken(c.T.Context(), api.TokenSpec{Name: role, Role: role})
	testkit.OK(c.T, err)
	return "Bearer " + token.Secret
}

func TestConsoleHostServesOnlyTheAPIAndOnlyOverHTTPS(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 2, twoEngines(t))
		n, ctx := c.Node(1), t.Context()
		v, admin := c.newVisitor(c.Node(2)), c.bearer("admin")
		expect := func(what, address, want string, header ...string) {
			t.Helper()
			if got := v.visit(address, nil, append(header, "Authorization", admin)...); got != want {
				t.Errorf("%s: GET %s: %s, want %s", what, address, got, want)
			}
		}
		refused := func(want string) func(any, error) {
			return func(_ any, err error) {
				t.Helper()
				if !strings.Contains(fmt.Sprint(err), want) {
					t.Errorf("the change returned %v, want the error %q", err, want)
				}
			}
		}
		// The engines respond to every path with 200, and the API to this one with 404.
		const tasks, probe = atConsole + "/v1/tasks", "/v1/nothing"
		expect("while it is off", tasks, "closed")
		c.putSite("wiki", "*.example", "door.https", "true")
		c.putSite("other", "other.example", "door.https", "true")
		expect("while it is off", atConsole+probe, "200")
		refused("cannot share")(n.API().SetSetting(ctx, "api.host", "other.example"))
		refused("one host name")(n.API().SetSetting(ctx, "api.host", "https://admin.example"))
		set(t, n, "api.host", "Admin.example")
		refused("cannot share")(n.API().PutApplication(ctx, "other", siteSpec("other", "admin.example/x/")))
		refused("cannot share")(n.API().SetSetting(ctx, "sign_in.hosts", "admin.example"))
		c.Settle()

		v.expect("without a credential", tasks, "401", atConsole+"/", "303 /console/", atConsole+"/console/enter", "200",
			atConsole+"/usher/status", "200", atConsole+"/usher/leave", "404", "https://other.example"+probe, "200")
		expect("with a token", tasks, "200")
		expect("despite the wildcard", atConsole+probe, "404")
		expect("another spelling", "https://ADMIN.example."+probe, "404")
		expect("cleartext", "http://admin.example/v1/tasks", "308 "+tasks)
		expect("cleartext", "http://admin.example:8080/v1/tasks", "308 "+tasks, "X-Forwarded-Proto", "https")
		expect("a forged host", "https://other.example"+probe, "200", "X-Forwarded-Host", "admin.example")
		expect("a local route", atConsole+"/v1/debug/config", "403")
		expect("an internal route", atConsole+"/v1/internal/log", "404")
		expect("a service worker", atConsole+probe, "200", "Service-Worker", "script")

		// An app's page shares the site, so browsers attach the console's cookie to its requests.
		v.Jar, _ = cookiejar.New(nil)
		if got := v.visit(atConsole+"/console/enter", url.Values{"token": {strings.TrimPrefix(admin, "Bearer ")}}); got != "303 /console/" {
			t.Fatalf("sign in with a token: %s", got)
		}
		if k := v.Jar.Cookies(&url.URL{Scheme: "https", Host: "admin.example"}); len(k) != 1 || !strings.HasPrefix(k[0].Name, "__Host-") {
			t.Errorf("the console's cookies are %v, want one with the prefix __Host-", k)
		}
		for site, want := range map[string]string{"same-origin": "200", "same-site": "401"} {
			if got := v.visit(tasks, nil, "Sec-Fetch-Site", site); got != want {
				t.Errorf("GET from a %s page: %s, want %s", site, got, want)
			}
		}
		if got := v.visit(atConsole+"/v1/ca/rotate", url.Values{}, "Sec-Fetch-Site", "same-site"); got != "403" {
			t.Errorf("POST from an app's page: %s, want 403", got)
		}

		laptop, err := api.NewClient(api.ClientConfig{Address: atConsole, Token: strings.TrimPrefix(admin, "Bearer "), Transport: v.Transport})
		testkit.OK(t, err)
		refused("lock you out")(laptop.SetSetting(ctx, "door.allow_networks", "192.0.2.0/24"))
		set(t, n, "door.allow_networks", "192.0.2.0/24")
		c.Settle()
		if _, err := laptop.Whoami(ctx); !errors.Is(err, api.ErrUnreachable) || !strings.Contains(err.Error(), "restricted") {
			t.Errorf("the door's own refusal is returned as %v, want ErrUnreachable with the door's text", err)
		}
		c.succeeds(n.API().UnsetSetting(ctx, "door.allow_networks"))

		set(t, n, "api.allow_networks", "192.0.2.0/24")
		c.Settle()
		expect("a forged address", tasks, "403", "X-Forwarded-For", "192.0.2.7")
		set(t, n, "door.trusted_networks", "10.9.9.0/24")
		c.Settle()
		expect("behind a proxy", tasks, "200", "X-Forwarded-For", "192.0.2.7")
		expect("loopback behind a proxy", tasks, "403", "X-Forwarded-For", "127.0.0.1")

		c.succeeds(n.API().UnsetSetting(ctx, "api.host"))
		c.Settle()
		expect("once it is off again", atConsole+probe, "200")
	})
}

// Laptops keep sending their credentials to a host that the console has left.
func TestEnginesNeverReceiveTheAPIsTokens(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 1, func(n *Node) {
			listen(t, n, "127.0.0.1:3000", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				w.Header().Set("Location", r.Header.Get("Authorization"))
			}))
			n.Config.Engines = []string{"wiki=http://127.0.0.1:3000"}
		})
		v := c.newVisitor(c.Node(1))
		for header, want := range map[string]string{c.bearer("admin"): "200", "bearer " + api.LoginPrefix + "a.b": "200", "Bearer own": "200 Bearer own"} {
			if got := v.visit("http://admin.example:8080/v1/tasks", nil, "Authorization", header); got != want {
				t.Errorf("the engine responds to %.12s with %q, want %q", header, got, want)
			}
		}
	})
}

func TestEdgeServesNothingAtTheConsoleHost(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 1, sharedCertificates)
		n, ctx := c.Node(1), t.Context()
		c.connectEdge()
		set(t, n, "api.host", "admin.example")
		c.putSite("builtin", "wiki.example", "edge.serves", "true")
		set(t, n, "edge.serves", "true")
		c.succeeds(n.API().PutProvider(ctx, "own", api.ProviderChange{ProviderSpec: api.ProviderSpec{Kind: "local"}}))
		c.succeeds(n.API().PutUser(ctx, "ada", api.UserChange{Password: "ada pass"}))
		if u, err := n.API().UseProvider(ctx, "own", api.ProviderUse{}); err == nil {
			t.Errorf("users sign in at %s by default, which the edge does not serve", u.URL)
		}
		c.succeeds(n.API().UseProvider(ctx, "own", api.ProviderUse{URL: atConsole}))
		c.Settle()
		n.expectWarning("with the form at the console", "sign_in_unreachable/builtin", api.SeverityWarning)
		for _, path := range []string{"/v1/sign-in", "/console/enter", "/usher/signed-out", "/usher/status"} {
			inside, _ := c.fetchAt(n.Config.Door.Listen, atConsole+path)
			if outside, _ := c.fetchAt(edgeUsers, atConsole+path); inside != http.StatusOK || outside != http.StatusNotFound {
				t.Errorf("GET %s: %d at the door and %d at the edge, want 200 and 404", path, inside, outside)
			}
		}
	})
}

// rotating makes a visitor use the doors in turn, one for each request.
func (v *visitor) rotating(c *Cluster) *visitor {
	var next atomic.Int64
	v.Transport.(*http.Transport).DialContext = func(ctx context.Context, network, addr string) (net.Conn, error) {
		_, port, _ := net.SplitHostPort(addr)
		up := c.Up()
		return c.User.DialContext(ctx, network, up[int(next.Add(1))%len(up)].Host.IP()+":"+port)
	}
	return v
}

func TestUsersSignInAtTheConsoleHostForAppsAndTheConsole(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 3, twoEngines(t))
		n, ctx := c.Node(1), t.Context()
		startDirectory(t, c)
		c.newVisitor(n)
		set(t, n, "api.host", "admin.example")
		c.putSite("wiki", "wiki.example", "door.https", "true")
		c.succeeds(n.API().PutUser(ctx, "ada", api.UserChange{Password: "ada pass", Groups: []string{"finance"}}))
		set(t, n, "sign_in.roles", "group:finance=author")
		for name, change := range map[string]api.ProviderChange{
			"own": {ProviderSpec: api.ProviderSpec{Kind: "local"}},
			"corp": {Secret: ldaptest.ServicePassword, ProviderSpec: api.ProviderSpec{
				Kind: "ldap", URLs: []string{"ldap://127.0.0.1"}, BindName: ldaptest.ServiceName, Allow: []string{"group:finance"},
			}},
		} {
			c.succeeds(n.API().PutProvider(ctx, name, change))
			if u, err := n.API().UseProvider(ctx, name, api.ProviderUse{}); err != nil || u.URL != atConsole {
				t.Fatalf("UseProvider(%s) = %+v, %v; want users to sign in at the console's host", name, u, err)
			}
			v := c.newVisitor(n).rotating(c)
			c.Settle()
			form, _ := v.follow("https://wiki.example/page", nil)
			last, status := v.follow(form, url.Values{"username": {"ada"}, "password": {"ada pass"}})
			if !strings.HasPrefix(form, atConsole+"/usher/") || last != "https://wiki.example/page" || status != "200" {
				t.Errorf("%s: the form is at %s, and leads to %s with %s; want the console's host, and then the page", name, form, last, status)
			}
			if last, status = v.follow(atConsole+"/console/sign-in", nil); last != atConsole+"/console/" || status != "200" {
				t.Errorf("%s: signing in to the console ends at %s with %s, want its start page", name, last, status)
			}
		}
		if _, err := n.API().UnsetSetting(ctx, "api.host"); !strings.Contains(fmt.Sprint(err), "users sign in at admin.example") {
			t.Errorf("unset api.host: %v, want a refusal, because users sign in there", err)
		}
		n.expectWarning("at the usual port", "sign_in_unreachable/wiki", "")
		set(t, n, "door.https_port", "8443")
		c.Settle()
		n.expectWarning("after the port has changed", "sign_in_unreachable/wiki", api.SeverityWarning)
	})
}

func TestFilesAndLinksWorkThroughAnyDoor(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 3)
		n, ctx := c.Node(1), t.Context()
		v, admin := c.newVisitor(n), c.bearer("admin")
		atFirst := v.Transport.(*http.Transport).Clone()
		v.rotating(c)
		set(t, n, "api.host", "admin.example")
		c.Node(2).tagForEdge("files")
		c.Node(3).tagForEdge("files")
		c.succeeds(n.API().PutLibrary(ctx, "documents", api.LibrarySpec{Tags: []string{"files"}}))
		time.Sleep(10 * time.Second)
		laptop := func(role string) *api.Client {
			client, err := api.NewClient(api.ClientConfig{Address: atConsole, Token: strings.TrimPrefix(c.bearer(role), "Bearer "), Transport: v.Transport})
			testkit.OK(t, err)
			return client
		}
		author, viewer := laptop("author"), laptop("viewer")
		transfer := func(when string) {
			t.Helper()
			var changes []api.FileChange
			text := func(i int) string { return strings.Repeat(fmt.Sprint(when, i), i*100_000) }
			for i := range 3 { // Each file arrives at another door.
				up, err := author.Upload(ctx, "documents", strings.NewReader(text(i)), int64(len(text(i))))
				testkit.OK(t, err)
				changes = append(changes, api.FileChange{Path: fmt.Sprint("a b/", i), Content: up.Content, Size: up.Size})
			}
			for range 3 {
				c.succeeds(author.ChangeFiles(ctx, "documents", changes, nil))
			}
			for range 3 {
				body, _, err := author.OpenFile(ctx, "documents", "a b/2", 0)
				testkit.OK(t, err)
				if b, err := io.ReadAll(body); errors.Join(err, body.Close()) != nil || string(b) != text(2) {
					t.Errorf("%s: the download has %d bytes, %v; want the file", when, len(b), err)
				}
			}
			for range 3 {
				if _, _, err := viewer.OpenFile(ctx, "documents", "a b/2", 0); !strings.Contains(fmt.Sprint(err), "needs the role") {
					t.Errorf("%s: a viewer's download: %v, want a refusal", when, err)
				}
			}
		}
		transfer("with all nodes")

		link, err := n.API().MakeSignInLink(ctx)
		testkit.OK(t, err)
		for range 3 {
			v.expect("a link from n1", link.URL, "200")
		}
		for range 3 { // Each round takes four requests, so each link is used at another door.
			link, err = n.API().MakeSignInLink(ctx)
			testkit.OK(t, err)
			v.Jar, _ = cookiejar.New(nil)
			if last, status := v.follow(link.URL, url.Values{}); last != atConsole+"/console/" || status != "200" {
				t.Errorf("using a link ends at %s with %s, want the console", last, status)
			}
			v.expect("a used link", link.URL, "404", link.URL, "404")
		}

		c.Net.Isolate(c.Node(2).Host)
		client, err := api.NewClient(api.ClientConfig{Address: atConsole, Token: strings.TrimPrefix(admin, "Bearer "), Transport: atFirst})
		testkit.OK(t, err)
		began := time.Now()
		if _, err := client.Upload(ctx, "documents", strings.NewReader("a"), 1); time.Since(began) > time.Minute {
			t.Errorf("an upload that n1 relays to a silent node ends after %s with %v, want at most a minute", time.Since(began), err)
		}

		c.Node(2).Crash()
		time.Sleep(30 * time.Second)
		transfer("without n2")
	})
}

func TestDirectoryUserDoesNotInheritTheRoleOfALocalUser(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 1)
		n, ctx := c.Node(1), t.Context()
		startDirectory(t, c)
		c.newVisitor(n)
		set(t, n, "api.host", "admin.example")
		if u, err := n.API().PutUser(ctx, "ada", api.UserChange{Password: "local pass", Role: "author"}); err != nil || u.Role != "author" {
			t.Fatalf("PutUser = %+v, %v; want an author", u, err)
		}
		c.succeeds(n.API().PutProvider(ctx, "corp", api.ProviderChange{Secret: ldaptest.ServicePassword, ProviderSpec: api.ProviderSpec{
			Kind: "ldap", URLs: []string{"ldap://127.0.0.1"}, BindName: ldaptest.ServiceName, Allow: []string{"group:finance"},
		}}))
		c.succeeds(n.API().UseProvider(ctx, "corp", api.ProviderUse{URL: atConsole}))
		expect := func(who, password string, want bool) {
			t.Helper()
			v := c.newVisitor(n)
			c.Settle()
			form, _ := v.follow(atConsole+"/console/sign-in", nil)
			last, status := v.follow(form, url.Values{"username": {"ada"}, "password": {password}})
			if admitted := last == atConsole+"/console/" && status == "200"; admitted != want {
				t.Errorf("%s ends at %s with %s, want the console: %t", who, last, status, want)
			}
		}
		expect("the local user", "local pass", true)
		testkit.OK(t, n.API().RemoveUser(ctx, "ada"))
		set(t, n, "sign_in.roles", "local:ada=author")
		expect("the directory's user", "ada pass", false)
		set(t, n, "sign_in.roles", "user:ada=author")
		expect("the directory's user with an entry by name", "ada pass", true)
	})
}
