package clustertest

import (
	"io"
	"net/http"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/auth/oidc"
)

// page is what a browser in German gets at a door.
func (v *signInBrowser) page(at *Node, method, path, form string) (resp *http.Response, body string) {
	v.c.T.Helper()
	r, err := http.NewRequestWithContext(v.c.T.Context(), method, at.Door()+path, strings.NewReader(form))
	if err != nil {
		v.c.T.Fatal(err)
	}
	r.Header.Set("Accept", "text/html")
	r.Header.Set("Accept-Language", "de")
	r.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	for name, value := range v.cookies {
		r.AddCookie(&http.Cookie{Name: name, Value: value})
	}
	resp, err = v.c.Browser().Do(r)
	if err != nil {
		v.c.T.Fatal(err)
	}
	defer resp.Body.Close()
	b, err := io.ReadAll(resp.Body)
	if err != nil {
		v.c.T.Fatal(err)
	}
	for _, c := range resp.Cookies() {
		v.cookies[c.Name] = c.Value
	}
	return resp, string(b)
}

// TestPortal: a user signs in at one door and finds their documents at each, opens one, and ends the session that it has.
func TestPortal(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 3)
		provider := signInProvider(t, c)
		ctx, client := t.Context(), c.Node(2).API()
		must := func(_ any, err error) {
			t.Helper()
			if err != nil {
				t.Fatal(err)
			}
		}
		c.withLibrary("documents")
		must(c.Node(1).putFile(ctx, "documents", "sales.csv", "a,b\n1,2\n"))
		must(c.Node(1).putFile(ctx, "documents", "board.csv", "a,b\n1,2\n"))
		set(t, c.Node(1), "log.archive", "true") // Archived logs are never listed, even with a grant.
		c.Eventually(time.Minute, "a log", func() bool { _, err := c.Node(1).putFile(ctx, "usher-logs", "board-log", "a"); return err == nil })
		must(client.PutGrant(ctx, "log", api.GrantSpec{Document: "board-log", To: []string{"group:finance"}}))
		must(client.PutTask(ctx, "nightly", api.TaskSpec{Document: "sales", Every: api.Duration(time.Hour)}))
		must(client.PutCatalogueEntry(ctx, "sales", api.CatalogueChange{CatalogueSpec: api.CatalogueSpec{Title: "Sales <today>", Category: "Sales"}}))
		must(client.PutCatalogueEntry(ctx, "board", api.CatalogueChange{CatalogueSpec: api.CatalogueSpec{Title: "Takeover", Category: "Board"}}))
		must(client.PutProvider(ctx, "corp", api.ProviderChange{
			ProviderSpec: api.ProviderSpec{Issuer: signInIssuer, ClientID: "usher", Allow: []string{oidc.Everybody}}, Secret: "secret",
		}))
		must(client.PutGrant(ctx, "sales", api.GrantSpec{Document: "sales", To: []string{"group:finance"}}))
		must(client.PutGrant(ctx, "board", api.GrantSpec{Document: "board", To: []string{"group:board"}}))
		for _, s := range [][2]string{{"portal.libraries", "documents/*.csv,usher-logs/*"}, {"portal.enabled", "true"}, {"sign_in.url", signInURL}, {"sign_in.provider", "corp"}, {"user.source", "sign-in"}} {
			set(t, c.Node(1), s[0], s[1])
		}
		c.Settle()

		v := &signInBrowser{c, map[string]string{}}
		v.signIn(provider, "/usher/")
		everywhere := func(when string, has, lacks []string) {
			t.Helper()
			for _, n := range c.Up() {
				resp, page := v.page(n, http.MethodGet, "/usher/?all=1", "")
				missing := slices.DeleteFunc(slices.Clone(has), func(s string) bool { return strings.Contains(page, s) })
				told := slices.DeleteFunc(slices.Clone(lacks), func(s string) bool { return !strings.Contains(page, s) })
				if resp.StatusCode != http.StatusOK || len(missing)+len(told) > 0 {
					t.Errorf("%s, %s: %s, missing %q, tells %q:\n%s", when, n.Name, resp.Status, missing, told, page)
				}
			}
		}
		secrets := []string{"Takeover", "board", "Board", "(2)"}
		everywhere("signed in", []string{"Angemeldet als ada", "Sales &lt;today&gt;", "(1)", "Wird wieder geladen: "}, secrets)
		if resp, _ := v.page(c.Node(3), http.MethodGet, "/usher/", ""); resp.Header.Get("Location") != "/doc/sales" {
			t.Errorf("the only document does not open: %s %v", resp.Status, resp.Header)
		}
		if resp, _ := v.page(c.Node(1), http.MethodGet, "/doc/sales", ""); resp.StatusCode != http.StatusOK {
			t.Errorf("it does not answer: %s", resp.Status)
		}
		everywhere("opened", []string{"Zuletzt geöffnet"}, secrets)
		for _, n := range c.Up() {
			_, page := v.page(n, http.MethodGet, "/usher/sessions", "")
			if _, rest, ok := strings.Cut(page, `name="session" value="`); !ok || !strings.Contains(page, "Sales &lt;today&gt;") {
				t.Errorf("%s shows no session:\n%s", n.Name, page)
			} else if id, _, _ := strings.Cut(rest, `"`); n == c.Node(3) {
				v.page(n, http.MethodPost, "/usher/end", "session="+strings.ReplaceAll(id, " ", "+"))
			}
		}
		if l, err := client.Sessions(ctx, api.SessionFilter{User: "ada"}); err != nil || len(l.Items) > 0 {
			t.Errorf("the session goes on: %+v, %v", l.Items, err)
		}
		for _, group := range []string{"finance", "legal"} {
			must(nil, editApplication("for-"+group, group+".example", group)(ctx, client))
			must(client.PutGrant(ctx, group, api.GrantSpec{Application: "for-" + group, Document: "*", To: []string{"group:" + group}}))
		}
		c.Settle()
		time.Sleep(time.Second) // fake time; the portal's list is cached briefly
		everywhere("other applications", []string{"Anwendungen", "for-finance"}, append(secrets, "for-legal"))
		must(nil, editApplication("for-all", "all.example", "all", "portal.libraries", "documents/sales.csv")(ctx, client))
		token, err := client.CreateUserToken(ctx, api.UserTokenSpec{User: "ada"})
		must(nil, err)
		c.Settle()
		time.Sleep(time.Second)
		for _, link := range []string{"/usher/open?document=for-all:", "/usher/open?document=for-all:sales"} {
			user, program := v.get(c.Node(1), link).Header.Get("Location"), v.get(c.Node(1), link, "X-Usher-Token", token.Secret).Header.Get("Location")
			if !strings.HasPrefix(user, "//all.example") || program != "./" {
				t.Errorf("%s leads ada to %q, and her token for another application to %q", link, user, program)
			}
		}
		for _, key := range []string{"for-all:", "for-all:sales", "for-finance:"} {
			must(client.PutCatalogueEntry(ctx, key, api.CatalogueChange{CatalogueSpec: api.CatalogueSpec{Hidden: true}}))
		}
		must(client.PutGrant(ctx, "board", api.GrantSpec{Document: "board", To: []string{"user:ada"}}))
		c.Settle()
		everywhere("granted the other one", secrets, nil)
		must(nil, client.RemoveApplication(ctx, "for-finance"))
		if err := client.RemoveGrant(ctx, "board"); err != nil {
			t.Fatal(err)
		}
		must(client.PutCatalogueEntry(ctx, "sales", api.CatalogueChange{CatalogueSpec: api.CatalogueSpec{Hidden: true}}))
		c.Settle()
		everywhere("nothing left", []string{"Für Sie wurde noch nichts freigegeben", "Sie sind angemeldet als ada."}, append(secrets, "sales"))
	})
}

// portalChanges are the settings of the portal that one request shows.
func portalChanges() []change {
	enabled := map[string]string{"portal.enabled": "true"}
	leads := func(path, to string) func(*bench, *Node) bool {
		return func(b *bench, n *Node) bool { return b.user(n).get(path).header.Get("Location") == to }
	}
	const document = "described"
	return []change{
		{key: "portal.enabled", value: "true", felt: func(b *bench, n *Node) bool { return b.user(n).get("/usher/").status == http.StatusOK }},
		{key: "portal.at_root", value: "true", with: enabled, felt: leads("/", "/usher/")},
		{
			key: "portal.document_address", value: "/open?x={document}", with: enabled, felt: leads("/usher/open?document="+document, "/open?x="+document),
			begin: func(b *bench) {
				if _, err := b.Node(1).API().PutCatalogueEntry(b.T.Context(), document, api.CatalogueChange{}); err != nil {
					b.T.Error(err)
				}
			},
		},
	}
}
