package clustertest

import (
	"net/http"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/cluster/doorcerts"
)

func TestAnyHostMatchesOnlyWhatNothingElseNames(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newSharedCluster(t, 1, 1)
		n := c.Node(1)
		set(t, n, "api.host", "usher.internal")
		set(t, n, "sign_in.hosts", "Old.example")
		for name, host := range map[string]string{
			"all": "*", "docs": "*/docs/", "wiki": "wiki.example", "labs": "*.labs.example", "shop": "bi.example/shop/",
		} {
			spec := api.ApplicationSpec{Hosts: []string{host}, EngineURLs: c.spec.EngineURLs, AnswerHeaders: map[string]string{"X-Name": name}}
			c.succeeds(n.API().PutApplication(t.Context(), name, spec))
		}
		time.Sleep(10 * time.Second)

		for address, want := range map[string]string{
			"other.example/": "all", "10.1.2.3:8080/": "all", "[fd00::1]/": "all", "labs.example/": "all",
			"other.example/docs/a": "docs", "10.1.2.3/docs/": "docs", "other.example/docsx": "all",
			"WIKI.example./docs/": "wiki", "a.labs.example/docs/": "labs", "bi.example/shop/": "shop",
			"bi.example/": "", "bi.example/docs/": "", "old.example/": "", "old.example/docs/": "",
			"usher.internal/": "", "usher.internal/docs/": "",
		} {
			host, path, _ := strings.Cut(address, "/")
			if got := c.NewBrowser(n).OnHost(host).Get("/" + path); got.header.Get("X-Name") != want || got.status == 0 {
				t.Errorf("%s: %v from application %q, want %q", address, got, got.header.Get("X-Name"), want)
			}
		}
	})
}

func TestAnyHostGetsNeitherASignInNorACertificate(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := safeguardSite(t, givenSignIn...)
		n := c.Node(1)
		spec := api.ApplicationSpec{Hosts: []string{"*"}, Engines: []string{"all"}, Settings: map[string]string{"door.https": "false"}}
		all, err := n.API().PutApplication(t.Context(), "all", spec)
		if err != nil || !strings.Contains(strings.Join(all.HostProblems, ";"), "continue at wiki.internal, which is not this application's") {
			t.Errorf("the problems are %q, %v; want that users cannot return from their sign-in", all.HostProblems, err)
		}
		time.Sleep(5 * time.Second)

		// A secondary host would ask the sign-in host to hand over a sign-in, which anyone could then get for a name of their own.
		got := c.NewBrowser(n).OnHost("evil.example").Navigate("/page")
		if got.status/100 != 3 || !strings.HasPrefix(got.location(), "https://wiki.internal/usher/sign-in") {
			t.Errorf("a page at another name gives %v to %q, want the form at sign_in.url", got, got.location())
		}

		spec.Settings["door.https"] = "true"
		set(t, n, "acme.accept_terms", "true")
		c.succeeds(n.API().PutApplication(t.Context(), "all", spec))
		v := n.Agent.View()
		if doorcerts.PlanOf(v).Orders("*") || slices.Contains(v.HTTPSHosts(), "*") || v.HTTPSPending(v.Application("all")) {
			t.Errorf("the cluster waits for a certificate for *; its hosts with HTTPS are %q", v.HTTPSHosts())
		}
	})
}

func TestEnginePrefixFollowsTheStrippedOneAndIsHiddenFromGrants(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newSharedCluster(t, 2, 1)
		wantRefused(c.Cluster, wikiAt(c.spec.EngineURLs[0]+"/issue/"), api.CodeInvalid, "door.engine_prefix")
		for _, bad := range []string{"issue", "/a/../b", "//a", "/a b", "/a?b", "/.well-known/"} {
			c.spec.Settings = map[string]string{"door.engine_prefix": bad}
			wantRefused(c.Cluster, c.spec, api.CodeInvalid, "write a path such as")
		}

		c.spec.Hosts = []string{"wiki.example/keys/"}
		c.spec.Settings = map[string]string{"door.engine_prefix": "/issue/", "door.strip_prefix": "true"}
		c.share()
		grant := api.GrantSpec{Application: "wiki", Path: "/open", To: []string{"anyone"}}
		c.succeeds(c.Node(1).API().PutGrant(t.Context(), "open", grant, api.Widen(api.WidenAllow)))
		c.Settle()

		for _, n := range c.Up() {
			if got := c.user(n).Get("/keys/open"); got.header.Get(issuedKeyHeader) != "open" {
				t.Errorf("at %s, the granted path gives %v, want the engine's /issue/open", n.Name, got)
			}
			if got := c.user(n).Get("/keys/other"); got.status != http.StatusForbidden {
				t.Errorf("at %s, another path gives %v, want 403", n.Name, got)
			}
		}
	})
}
