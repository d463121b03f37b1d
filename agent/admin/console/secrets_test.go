package console

import (
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"testing"

	"golang.org/x/net/html"

	"github.com/ushercluster/usher/agent/api"
)

// inputsOf returns the values with which a page's form is submitted unchanged, and the names of its secret fields.
func inputsOf(page string) (form url.Values, secrets []string) {
	form = url.Values{}
	doc, _ := html.Parse(strings.NewReader(page)) // It accepts any text.
	for n := range doc.Descendants() {
		name, kind := attribute(n, "name"), attribute(n, "type")
		switch {
		case n.Data == "textarea" && n.FirstChild != nil:
			form.Add(name, n.FirstChild.Data)
		case n.Data != "input" || kind == "checkbox":
		case kind == "password" || name == addressField:
			secrets = append(secrets, name)
		default:
			form.Add(name, attribute(n, "value"))
		}
	}
	return form, secrets
}

func TestReturningFormRequiresEachSecretAgainAndNeverShowsIt(t *testing.T) {
	const secret = "https://hooks.example/hunter2"
	cluster := testCluster().with(fakeAPI{"GET /v1/settings/user.jwt_secret": api.Setting{Key: "user.jwt_secret", Type: "secret"}})
	signedOut := cluster.with(fakeAPI{"GET /v1/whoami": &api.Problem{Status: http.StatusUnauthorized, Code: api.CodeUnauthenticated}})
	changesSent := 0
	refusing := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method != http.MethodGet {
			changesSent++
			fakeAPI{}.ServeHTTP(w, r)
			return
		}
		cluster.ServeHTTP(w, r)
	})

	objects := strings.NewReplacer("{user}", "ada", "{provider}", "corp", "{receiver}", "chat", "{key}", "user.jwt_secret")
	browser := newPageClient()
	var tried []string
	for _, route := range slices.Sorted(maps.Keys(changes())) {
		address := root + objects.Replace(route)
		form, secrets := inputsOf(browser.visit(t, cluster, http.MethodGet, address, "").Body.String())
		for _, name := range secrets {
			tried = append(tried, route)
			typed := maps.Clone(form)
			typed.Set(name, secret)

			for why, server := range map[string]http.Handler{"a refusal": refusing, "an expired sign-in": signedOut} {
				page := browser.visit(t, server, http.MethodPost, address, typed.Encode()).Body.String()
				returned, _ := inputsOf(page)
				if strings.Contains(page, "hunter2") || !slices.Contains(returned[againField], name) {
					t.Errorf("%s, after %s: the page has the secret, or does not ask for %s again:\n%s", route, why, name, page)
				}

				changesSent = 0
				page = browser.visit(t, refusing, http.MethodPost, address, returned.Encode()).Body.String()
				if again, _ := inputsOf(page); changesSent > 0 || !slices.Contains(again[againField], name) {
					t.Errorf("%s, after %s: a form without %s has sent %d changes, want that it asks again", route, why, name, changesSent)
				}
			}
		}
	}

	for _, route := range []string{"users/{user}/edit", "providers/{provider}/edit", "receivers/{receiver}/edit", "settings/{key}/set", "set-secret"} {
		if !slices.Contains(tried, route) {
			t.Errorf("found no secret field in %s", route)
		}
	}
}

func TestFormReturnsOnceWithABoxForEachKindOfCaution(t *testing.T) {
	cautions := []api.Caution{
		{Kind: api.CodeWidensAccess, Text: "it opens", Ask: api.AskAlways}, {Kind: api.CodeFilesStranded, Text: "it strands", Ask: api.AskAlways},
		{Kind: api.CodeNeedsConsent, Text: "a new safeguard asks", Ask: api.AskPerson}, {Kind: api.KindWarning, Text: "it warns"},
	}
	var sent http.Header
	f := testCluster().with(fakeAPI{"PATCH /v1/nodes/bi1": func(r *http.Request) any {
		sent = r.Header
		return &api.Problem{Status: http.StatusConflict, Code: api.CodeWidensAccess, Detail: "it opens", Cautions: &cautions}
	}})

	const form = "weight=100&priority=0&etag=5"
	page := visitPage(t, f, http.MethodPost, at("nodes", "bi1", "edit"), form).Body.String()
	for _, want := range []string{"It strands", "A new safeguard asks", "It warns", `name="widen"`, `name="abandon_files"`, `name="needs_consent"`} {
		if !strings.Contains(page, want) {
			t.Errorf("the form lacks %s:\n%s", want, page)
		}
	}

	visitPage(t, f, http.MethodPost, at("nodes", "bi1", "edit"), form+"&needs_consent=yes")
	if sent.Get(api.HeaderAsk) != "" || sent.Get(api.HeaderWiden) != api.WidenNever || sent.Get(api.HeaderFiles) != "" {
		t.Errorf("with one box, the headers are %v, want consent only to the questions", sent)
	}
}
