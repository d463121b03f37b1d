package clustertest

import (
	"net/http"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
)

func TestPortalShowsGrantedDocumentsAndEndsSessions(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := New(t, 3)
		ctx, client := t.Context(), c.Node(2).API()

		// Ada's group may open one of two documents.
		c.withLibrary("documents")
		c.succeeds(c.Node(1).putFile(ctx, "documents", "sales.csv", "a,b\n1,2\n"))
		c.succeeds(c.Node(1).putFile(ctx, "documents", "board.csv", "a,b\n1,2\n"))
		set(t, c.Node(1), "log.archive", "true") // Archived logs are never listed, even with a grant.
		c.Eventually(time.Minute, "a log", func() bool {
			_, err := c.Node(1).putFile(ctx, "usher-logs", "board-log", "a")
			return err == nil
		})
		c.succeeds(client.PutGrant(ctx, "log", api.GrantSpec{Document: "board-log", To: []string{"group:finance"}}))
		c.succeeds(client.PutTask(ctx, "nightly", api.TaskSpec{Document: "sales", Every: api.Duration(time.Hour)}))
		c.succeeds(client.PutCatalogueEntry(ctx, "sales", api.CatalogueChange{
			CatalogueSpec: api.CatalogueSpec{Title: "Sales <today>", Category: "Sales"},
		}))
		c.succeeds(client.PutCatalogueEntry(ctx, "board", api.CatalogueChange{
			CatalogueSpec: api.CatalogueSpec{Title: "Takeover", Category: "Board"},
		}))
		c.succeeds(client.PutGrant(ctx, "sales", api.GrantSpec{Document: "sales", To: []string{"group:finance"}}))
		c.succeeds(client.PutGrant(ctx, "board", api.GrantSpec{Document: "board", To: []string{"group:board"}}))
		provider := c.EnableSignIn("portal.libraries", "documents/*.csv,usher-logs/*", "portal.enabled", "true")

		// Every door lists only that document, in her language, and opens it directly.
		ada := c.NewBrowser(c.Node(1)).With("Accept", "text/html", "Accept-Language", "de")
		ada.SignIn(provider, "/usher/")
		everywhere := func(when string, has, lacks []string) {
			t.Helper()
			for _, n := range c.Up() {
				r := ada.At(n).Get("/usher/?all=1")
				missing := slices.DeleteFunc(slices.Clone(has), func(s string) bool { return strings.Contains(r.text, s) })
				leaked := slices.DeleteFunc(slices.Clone(lacks), func(s string) bool { return !strings.Contains(r.text, s) })
				if r.status != http.StatusOK || len(missing)+len(leaked) > 0 {
					t.Errorf("%s: the portal at %s: %v, want 200 with %q and without %q:\n%s", when, n.Name, r, missing, leaked, r.text)
				}
			}
		}
		secrets := []string{"Takeover", "board", "Board", "(2)"}
		everywhere("signed in", []string{"Angemeldet als ada", "Sales &lt;today&gt;", "(1)", "Wird wieder geladen: "}, secrets)
		if r := ada.At(c.Node(3)).Get("/usher/"); r.location() != "/doc/sales" {
			t.Errorf("GET /usher/: %v with the headers %v, want a redirect to the only document", r, r.header)
		}
		if r := ada.Get("/doc/sales"); r.status != http.StatusOK {
			t.Errorf("GET /doc/sales: %v, want 200", r)
		}
		everywhere("opened", []string{"Zuletzt geöffnet"}, secrets)

		// Every door lists her session, and she ends it.
		for _, n := range c.Up() {
			page := ada.At(n).Get("/usher/sessions").text
			if _, rest, ok := strings.Cut(page, `name="session" value="`); !ok || !strings.Contains(page, "Sales &lt;today&gt;") {
				t.Errorf("%s lists no session, want that of the document:\n%s", n.Name, page)
			} else if id, _, _ := strings.Cut(rest, `"`); n == c.Node(3) {
				form := "session=" + strings.ReplaceAll(id, " ", "+")
				ada.At(n).Post("/usher/end", form, "Content-Type", "application/x-www-form-urlencoded")
			}
		}
		if l, err := client.Sessions(ctx, api.SessionFilter{User: "ada"}); err != nil || len(l.Items) > 0 {
			t.Errorf("after she ended her session, her sessions are %+v, %v; want none", l.Items, err)
		}

		// Other applications are listed if she may use them. Her token for this application is not valid for those.
		for _, group := range []string{"finance", "legal"} {
			testkit.OK(t, editApplication("for-"+group, group+".example", group)(ctx, client))
			c.succeeds(client.PutGrant(ctx, group, api.GrantSpec{
				Application: "for-" + group, Document: "*", To: []string{"group:" + group},
			}))
		}
		c.Settle()
		time.Sleep(time.Second) // fake time; the portal's list is cached briefly
		everywhere("other applications", []string{"Anwendungen", "for-finance"}, append(secrets, "for-legal"))
		testkit.OK(t, editApplication("for-all", "all.example", "all", "portal.libraries", "documents/sales.csv")(ctx, client))
		token, err := client.CreateUserToken(ctx, api.UserTokenSpec{User: "ada"})
		testkit.OK(t, err)
		c.Settle()
		time.Sleep(time.Second)
		for _, link := range []string{"/usher/open?document=for-all:", "/usher/open?document=for-all:sales"} {
			user, program := ada.Get(link).location(), ada.Get(link, "X-Usher-Token", token.Secret).location()
			if !strings.HasPrefix(user, "//all.example") || program != "./" {
				t.Errorf("%s leads ada to %q, and her token for another application to %q; want all.example and ./", link, user, program)
			}
		}

		// The list follows changes of grants and of the catalogue.
		for _, key := range []string{"for-all:", "for-all:sales", "for-finance:"} {
			c.succeeds(client.PutCatalogueEntry(ctx, key, api.CatalogueChange{CatalogueSpec: api.CatalogueSpec{Hidden: true}}))
		}
		c.succeeds(client.PutGrant(ctx, "board", api.GrantSpec{Document: "board", To: []string{"user:ada"}}))
		c.Settle()
		everywhere("granted the other one", secrets, nil)
		testkit.OK(t, client.RemoveApplication(ctx, "for-finance"))
		testkit.OK(t, client.RemoveGrant(ctx, "board"))
		c.succeeds(client.PutCatalogueEntry(ctx, "sales", api.CatalogueChange{CatalogueSpec: api.CatalogueSpec{Hidden: true}}))
		c.Settle()
		empty := []string{"Für Sie wurde noch nichts freigegeben", "Sie sind angemeldet als ada."}
		everywhere("nothing left", empty, append(secrets, "sales"))
	})
}

// portalCases returns the test cases for the portal's settings that one request shows.
func portalCases() []settingCase {
	enabled := map[string]string{"portal.enabled": "true"}
	leads := func(path, to string) func(*clusterWithEngines, *Node) bool {
		return func(c *clusterWithEngines, n *Node) bool {
			return c.NewBrowser(n).Get(path).header.Get("Location") == to
		}
	}
	const document = "described"
	return []settingCase{
		{key: "portal.enabled", value: "true", inEffect: func(c *clusterWithEngines, n *Node) bool {
			return c.NewBrowser(n).Get("/usher/").status == http.StatusOK
		}},
		{key: "portal.at_root", value: "true", requires: enabled, inEffect: leads("/", "/usher/")},
		{
			key: "portal.document_address", value: "/open?x={document}", requires: enabled,
			inEffect: leads("/usher/open?document="+document, "/open?x="+document),
			begin: func(c *clusterWithEngines) {
				if _, err := c.Node(1).API().PutCatalogueEntry(c.T.Context(), document, api.CatalogueChange{}); err != nil {
					c.T.Error(err)
				}
			},
		},
	}
}
