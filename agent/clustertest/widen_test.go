package clustertest

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/http"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/ushercluster/usher/agent/api"
	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/fsm"
)

// accessCluster is a cluster with one engine on each node, so that X-Usher-Node shows which engine has responded. A trusted
// header names the users.
type accessCluster struct {
	*Cluster
	api     *api.Client
	client  *http.Client
	engines map[string]string // by node
}

func newAccessCluster(t *testing.T) *accessCluster {
	s := &accessCluster{engines: map[string]string{"n1": "bi", "n2": "hr"}}
	s.Cluster = New(t, 2, func(n *Node) { n.Config.Engines = []string{s.engines[n.Name] + "=builtin"} })
	transport := &http.Transport{DialContext: s.User.DialContext}
	t.Cleanup(transport.CloseIdleConnections)
	s.api, s.client = s.Node(1).API(), s.Browser()
	s.client.Transport = transport
	return s
}

// reset makes the engine bi open to all users, and protects the engine hr with grants.
func (s *accessCluster) reset() {
	s.T.Helper()
	ctx, allow, v := s.T.Context(), api.Widen(api.WidenAllow), s.Node(1).Agent.View()
	for _, g := range v.Grants() {
		testkit.OK(s.T, s.api.RemoveGrant(ctx, g.Name, allow))
	}
	for _, a := range v.Applications() {
		testkit.OK(s.T, s.api.RemoveApplication(ctx, a.Name, allow))
	}
	for _, r := range v.Rules() {
		testkit.OK(s.T, s.api.RemoveRule(ctx, r.Name, allow))
	}
	s.succeeds(s.api.UnsetSetting(ctx, "engine.closed", allow))
	s.succeeds(s.api.ImportSettings(ctx, api.Settings{Reset: true, Settings: accessSettings("sign_in.access", "signed-in")}, allow))
	s.succeeds(s.api.PutApplication(ctx, "hr", api.ApplicationSpec{Hosts: []string{"hr.example"}, Engines: []string{"hr*"}}, allow))
	s.succeeds(s.api.PutGrant(ctx, "sales", api.GrantSpec{Application: "hr", Document: "sales", To: []string{"user:ada"}}))
	s.succeeds(s.api.PutGrant(ctx, "reports", api.GrantSpec{Application: "hr", Path: "/reports/*", To: []string{"user:eve"}}))
}

// accessSettings returns the settings that these tests need, with further pairs of keys and values.
func accessSettings(more ...string) map[string]string {
	out := map[string]string{
		"door.show_node": "true", "door.trusted_networks": "10.9.9.0/24", "user.source": "header", "placement.strategy": "round-robin",
		"session.idle_timeout": "1s",
	}
	for pair := range slices.Chunk(more, 2) {
		out[pair[0]] = pair[1]
	}
	return out
}

// get returns the engine that has responded, or "" and the door's reason.
func (s *accessCluster) get(address, user string) (engine, refusal string) {
	s.T.Helper()
	host, path, _ := strings.Cut(address, "/")
	req, err := http.NewRequestWithContext(s.T.Context(), http.MethodGet, s.Node(1).Door()+"/"+path, nil)
	testkit.OK(s.T, err)
	if req.Host = host; user != "" {
		req.Header.Set("X-Forwarded-User", user)
	}
	resp, err := s.client.Do(req)
	testkit.OK(s.T, err)
	_ = resp.Body.Close()
	return s.engines[resp.Header.Get("X-Usher-Node")], resp.Header.Get("X-Usher-Error")
}

// admitted tries users and paths at every application, and returns who has reached what on which engine.
func (s *accessCluster) admitted() map[string]bool {
	s.T.Helper()
	s.Settle()
	addresses, out := []string{"other.example"}, map[string]bool{}
	for _, a := range s.Node(1).Agent.View().Applications() {
		addresses = append(addresses, strings.TrimSuffix(a.Hosts[0], "/"))
	}
	for _, address := range addresses {
		for _, path := range []string{"/doc/sales", "/doc/people", "/reports/1"} {
			for _, user := range []string{"", "ada", "eve"} {
				for range len(s.engines) { // the engines take turns, so this many requests reach each of them
					engine, _ := s.get(address+path, user)
					if engine == "" {
						break
					}
					out[fmt.Sprintf("%q opens %s on %s", user, path, engine)] = true
				}
			}
		}
	}
	return out
}

func gained(before, after map[string]bool) []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(after)), func(request string) bool { return before[request] })
}

// edit is a change of the configuration.
type edit func(context.Context, *api.Client, ...api.Option) error

func editSetting(key, value string) edit {
	return func(ctx context.Context, c *api.Client, opts ...api.Option) error {
		_, err := c.SetSetting(ctx, key, value, opts...)
		return err
	}
}

func editUnset(key string) edit {
	return func(ctx context.Context, c *api.Client, opts ...api.Option) error {
		_, err := c.UnsetSetting(ctx, key, opts...)
		return err
	}
}

// editReset is what setting import --reset and snapshot restore --over send.
func editReset(settings map[string]string) edit {
	return func(ctx context.Context, c *api.Client, opts ...api.Option) error {
		_, err := c.ImportSettings(ctx, api.Settings{Reset: true, Settings: settings}, opts...)
		return err
	}
}

func editApplication(name, host, engines string, settings ...string) edit {
	return func(ctx context.Context, c *api.Client, opts ...api.Option) error {
		spec := api.ApplicationSpec{Hosts: []string{host}, Engines: []string{engines}, Settings: map[string]string{}}
		for pair := range slices.Chunk(settings, 2) {
			spec.Settings[pair[0]] = pair[1]
		}
		_, err := c.PutApplication(ctx, name, spec, opts...)
		return err
	}
}

func editGrant(name string, g api.GrantSpec) edit {
	return func(ctx context.Context, c *api.Client, opts ...api.Option) error {
		_, err := c.PutGrant(ctx, name, g, opts...)
		return err
	}
}

func editRule(name string, priority int, condition string) edit {
	return func(ctx context.Context, c *api.Client, opts ...api.Option) error {
		_, err := c.PutRule(ctx, name, api.RuleSpec{Resource: "people", Condition: condition, Priority: &priority}, opts...)
		return err
	}
}

func editRemove(remove func(*api.Client, context.Context, string, ...api.Option) error, name string) edit {
	return func(ctx context.Context, c *api.Client, opts ...api.Option) error {
		return remove(c, ctx, name, opts...)
	}
}

// These constants say how the API must treat a change of the configuration.
const (
	staysClosed = iota // the API makes the change, which admits no one new
	onPurpose          // the change is meant to widen access, so the API refuses it only with WidenNever
	sideEffect         // the change widens access as a side effect, so the API refuses it without WidenAllow
)

type accessCase struct {
	name    string
	prepare []edit
	change  edit
	want    int
}

func accessCases() []accessCase {
	hr := func(host, engines string, settings ...string) edit {
		return editApplication("hr", host, engines, append([]string{"sign_in.access", "granted"}, settings...)...)
	}
	removeHR := editRemove((*api.Client).RemoveApplication, "hr")
	firstGrant := editGrant("bi", api.GrantSpec{Document: "sales", To: []string{"user:ada"}})
	network := editSetting("door.allow_networks", "192.0.2.0/24")
	signIn := editSetting("user.source", "sign-in")
	rule := editRule("people", 100, "user.name == 'ada'")
	provider := func(ctx context.Context, c *api.Client, _ ...api.Option) error {
		_, err := c.PutProvider(ctx, "own", api.ProviderChange{ProviderSpec: api.ProviderSpec{Kind: "local", Allow: []string{"everybody"}}})
		return err
	}
	wholeHR := []edit{
		editRemove((*api.Client).RemoveGrant, "reports"),
		editGrant("sales", api.GrantSpec{Application: "hr", Document: "*", To: []string{"user:ada"}}),
	}
	afterReading := func(change edit) edit {
		return func(ctx context.Context, c *api.Client, opts ...api.Option) error {
			a, err := c.Application(ctx, "hr")
			if err != nil {
				return err
			}
			return change(ctx, c, append(opts, api.IfMatch(a.Etag))...)
		}
	}
	return []accessCase{
		{"remove an application", nil, removeHR, staysClosed},
		{"remove one whose engines another pattern matches", []edit{editApplication("all", "all.example", "h*")}, removeHR, staysClosed},
		{"remove one that a network limit protects",
			[]edit{editApplication("hr", "hr.example", "hr*", "door.allow_networks", "192.0.2.0/24")}, removeHR, staysClosed},
		{"remove one at which users sign in",
			[]edit{editApplication("hr", "hr.example", "hr*", "user.source", "sign-in")}, removeHR, staysClosed},
		{"mistype its engines", nil, hr("hr.example", "rh*"), staysClosed},
		{"narrow its engines", nil, hr("hr.example", "hr-1"), staysClosed},
		{"change its host", nil, hr("staff.example", "hr*"), staysClosed},
		{"give it a prefix, which its grant of a path lacks", nil, hr("hr.example/hr/", "hr*"), sideEffect},
		{"give it a prefix", []edit{editRemove((*api.Client).RemoveGrant, "reports")}, hr("hr.example/hr/", "hr*"), staysClosed},
		{"give it a stripped prefix", nil, hr("hr.example/hr/", "hr*", "door.strip_prefix", "true"), staysClosed},
		{"save it without the setting that its first grant made", nil, editApplication("hr", "hr.example", "hr*"), sideEffect},
		{"unset a limit of it, having read it",
			[]edit{hr("hr.example", "hr*", "door.allow_networks", "192.0.2.0/24")}, afterReading(hr("hr.example", "hr*")), onPurpose},
		{"change its pattern while it is granted as a whole", wholeHR, hr("hr.example", "hr*", "door.document_patterns",
			"/d/{document}"), staysClosed},
		{"change its pattern while a rule guards other documents", append(wholeHR, rule), hr("hr.example", "hr*", "door.document_patterns",
			"/d/{document}"), staysClosed},
		{"take its engine with a more specific pattern", []edit{hr("hr.example", "h*")}, editApplication("wiki", "wiki.example",
			"hr"), sideEffect},
		{"take an engine by name from the default one's grants", []edit{firstGrant}, editApplication("wiki", "wiki.example",
			"bi*"), onPurpose},
		{"take the last engine from them with a wildcard", []edit{firstGrant}, editApplication("wiki", "wiki.example", "*"), sideEffect},
		{"mistype its document pattern", nil, hr("hr.example", "hr*", "door.document_patterns", "/dco/{document}"), sideEffect},
		{"mistype the cluster's document pattern", nil, editSetting("door.document_patterns", "/dco/{document}"), sideEffect},
		{"mistype the pattern that a rule needs", []edit{removeHR, rule}, editSetting("door.document_patterns",
			"/dco/{document}"), sideEffect},
		{"remove a grant of documents", nil, editRemove((*api.Client).RemoveGrant, "sales"), staysClosed},
		{"remove the last grant",
			[]edit{editRemove((*api.Client).RemoveGrant, "sales")}, editRemove((*api.Client).RemoveGrant, "reports"), staysClosed},
		{"remove a grant of a path", nil, editRemove((*api.Client).RemoveGrant, "reports"), sideEffect},
		{"mistype a grant of a path",
			nil, editGrant("reports", api.GrantSpec{Application: "hr", Path: "/reprots/*", To: []string{"user:eve"}}), sideEffect},
		{"remove a rule", []edit{rule}, editRemove((*api.Client).RemoveRule, "people"), onPurpose},
		{"override a rule", []edit{rule}, editRule("first", 1, "true"), onPurpose},
		{"unset the provider",
			[]edit{provider, editSetting("sign_in.provider", "own"), signIn}, editUnset("sign_in.provider"), staysClosed},
		{"remove the provider", []edit{provider, signIn}, editRemove((*api.Client).RemoveProvider, "own"), staysClosed},
		{"unset a network limit", []edit{network}, editUnset("door.allow_networks"), onPurpose},
		{"mistype a network limit", []edit{network}, editSetting("door.allow_networks", "0.0.2.0/2"), onPurpose},
		{"unset the source of users", []edit{signIn}, editUnset("user.source"), onPurpose},
		{"name a source for the users of grants", []edit{editUnset("user.source")}, editSetting("user.source", "header"), onPurpose},
		{"name a source for the user of a rule",
			[]edit{removeHR, rule, editUnset("user.source")}, editSetting("user.source", "header"), onPurpose},
		{"take an engine whose documents a rule guards", []edit{rule}, editApplication("wiki", "wiki.example", "bi*"), onPurpose},
		{"unset sign_in.access", []edit{firstGrant}, editUnset("sign_in.access"), onPurpose},
		{"open closed engines", []edit{editSetting("sign_in.access", "open"), removeHR}, editUnset("engine.closed"), onPurpose},
		{"claim closed engines", []edit{removeHR}, editApplication("staff", "staff.example", "hr*"), onPurpose},
		{"reset after the first grant", []edit{firstGrant}, editReset(accessSettings()), staysClosed},
		{"reset with closed engines", []edit{removeHR}, editReset(accessSettings("engine.closed", "")), staysClosed},
		{"reset a network limit", []edit{network}, editReset(accessSettings()), sideEffect},
		{"reset the allowed methods", []edit{editSetting("door.methods", "POST")}, editReset(accessSettings()), sideEffect},
	}
}

func widens(err error) bool {
	p, ok := errors.AsType[*api.Problem](err)
	return ok && p.Code == api.CodeWidensAccess && len(*p.Widens) > 0
}

// TestNoChangeWidensAccessWithoutConsent checks with real requests that a removal, restore, import or mistyped pattern admits no
// request that was refused before, unless the API has warned of that and the caller has agreed. It also checks that the API does not
// ask for consent needlessly.
func TestNoChangeWidensAccessWithoutConsent(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s, ctx := newAccessCluster(t), t.Context()
		for _, c := range accessCases() {
			s.reset()
			for _, prepare := range c.prepare {
				testkit.OK(t, prepare(ctx, s.api, api.Widen(api.WidenAllow)))
			}
			before := s.admitted()
			err := c.change(ctx, s.api, api.Widen(api.WidenNever))
			if more := gained(before, s.admitted()); len(more) > 0 {
				t.Errorf("%s: without consent, %s; want no new access", c.name, strings.Join(more, ", "))
			}
			if widens(err) != (c.want != staysClosed) || err != nil && !widens(err) {
				t.Errorf("%s with WidenNever: %v, want a refusal for widening access: %t", c.name, err, c.want != staysClosed)
			}
			if !widens(err) {
				continue
			}
			if err = c.change(ctx, s.api); widens(err) != (c.want == sideEffect) {
				t.Errorf("%s without the header: %v, want a refusal for widening access: %t", c.name, err, c.want == sideEffect)
			}
			if err != nil {
				testkit.OK(t, c.change(ctx, s.api, api.Widen(api.WidenAllow)))
			}
			if len(gained(before, s.admitted())) == 0 {
				t.Errorf("%s: the API asked for consent, but the change admits no one new", c.name)
			}
		}
	})
}

// TestRandomChangesNeverWidenAccessWithoutConsent makes the changes of the previous test and their preparations in random order.
func TestRandomChangesNeverWidenAccessWithoutConsent(t *testing.T) {
	t.Parallel()
	var cases []accessCase
	for _, c := range accessCases() {
		// Leave this case out: if an earlier step has removed the grant, the case would create it again.
		if !strings.Contains(c.name, "mistype a grant") {
			cases = append(cases, c)
		}
	}
	synctest.Test(t, func(t *testing.T) {
		s, ctx := newAccessCluster(t), t.Context()
		for seed := range uint64(testtier.Size(1, 40)) {
			s.reset()
			r := rand.New(rand.NewPCG(seed, 0))
			for step := range 10 {
				c := cases[r.IntN(len(cases))]
				for _, prepare := range c.prepare {
					if r.IntN(2) == 0 {
						// Ignore the error, because earlier steps may have made this change invalid.
						_ = prepare(ctx, s.api, api.Widen(api.WidenAllow))
					}
				}
				before := s.admitted()
				if err := c.change(ctx, s.api, api.Widen(api.WidenNever)); err != nil {
					continue
				}
				if more := gained(before, s.admitted()); len(more) > 0 {
					t.Errorf("seed %d, step %d, %s: %s; want no new access", seed, step, c.name, strings.Join(more, ", "))
				}
			}
		}
	})
}

func TestStatusReportsApplicationsThatAdmitNoOne(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s, ctx := newAccessCluster(t), t.Context()
		for _, c := range []struct {
			change          edit
			warning, reason string
		}{
			{editSetting("site.title", "Example"), "", ""},
			{editSetting("sign_in.access", "granted"), "nobody_granted/default", "has no grant"},
			{editUnset("user.source"), "nobody_granted/hr", "user.source is none"},
			{editApplication("wiki", "wiki.example", "wiki*"), "no_engine/wiki", "wiki* matches none"},
			{editApplication("hr", "hr.example", "hr*"), "grants_no_effect/hr", ""},
			{editSetting("door.document_patterns", ""), "grants_no_effect/hr", ""},
			{editRemove((*api.Client).RemoveApplication, "hr"), "engines_closed", ""},
			{editSetting(fsm.SettingClosed, "bi,hr"), "engines_closed", "all engines are closed"},
		} {
			s.reset()
			if c.reason == "all engines are closed" {
				testkit.OK(t, s.api.RemoveApplication(ctx, "hr"))
			}
			testkit.OK(t, c.change(ctx, s.api, api.Widen(api.WidenAllow)))
			s.Settle()
			s.Settle() // The reports that the first call has awaited may have been made before the change.
			for _, n := range s.Up() {
				client := n.API()
				status, err := client.Status(ctx)
				testkit.OK(t, err)
				ids := []string{}
				for _, w := range status.Alarms {
					if w.Object.Kind == "application" || w.Code == api.WarnEnginesClosed {
						ids = append(ids, w.ID)
					}
				}
				if strings.Join(ids, " ") != c.warning || status.NewUsers.Admitted != (c.reason == "") {
					t.Errorf("%s warns of %q and says %+v, want %q", n.Name, ids, status.NewUsers, c.warning)
				}
				h, err := client.Health(ctx)
				testkit.OK(t, err)
				if (h.NewUsers == api.NewUsersRefused) != (c.reason != "") || !strings.Contains(h.Reason, c.reason) {
					t.Errorf("%s: the health of %s is %+v, want the reason %q", c.warning, n.Name, h, c.reason)
				}
				if got := s.metric(n, "usher_agent_new_users_refused"); (got == 1) != (c.reason != "") {
					t.Errorf("%s: usher_agent_new_users_refused of %s is %v, want 1 only with a reason (%q)",
						c.warning, n.Name, got, c.reason)
				}
			}
		}
	})
}

// TestGrantsCannotBeBypassedUnderAPathPrefix checks that patterns and the probe follow the prefix, that no other spelling of the prefix
// gets around the grants, and that they do not apply to the same path at another host.
func TestGrantsCannotBeBypassedUnderAPathPrefix(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s, ctx := newAccessCluster(t), t.Context()
		s.succeeds(s.api.ImportSettings(ctx, api.Settings{Settings: accessSettings()}))
		hr := editApplication("hr", "apps.example/wiki/", "hr*",
			"door.document_patterns", "/lab/tree/{document}...,/wiki/old/{document}", "engine.health_probe", "/api")
		testkit.OK(t, hr(ctx, s.api))
		s.succeeds(s.api.PutGrant(ctx, "public", api.GrantSpec{Application: "hr", Document: "public/*.ipynb", To: []string{"user:ada"}}))
		s.Settle()
		for address, want := range map[string]string{
			"apps.example/wiki/lab/tree/public/q1.ipynb": "hr", "apps.example/wiki/lab/tree/finance.ipynb": "",
			"apps.example/wiki/lab/tree/public/keys.txt": "", "apps.example/wiki/old/finance": "",
			"apps.example/wiki/lab/tree/public/../finance.ipynb": "", "apps.example/wiki/lab%2Ftree/finance.ipynb": "",
			"apps.example/wiki/%6cab/tree/finance.ipynb": "", "apps.example/wiki%2Flab/tree/finance.ipynb": "",
			"apps.example/%77iki/lab/tree/finance.ipynb": "", "apps.example/x/../wiki/lab/tree/finance.ipynb": "",
			"other.example/wiki/lab/tree/finance.ipynb": "bi",
		} {
			if engine, refusal := s.get(address, "ada"); engine != want {
				t.Errorf("%s reaches %q (%s), want %q", address, engine, refusal, want)
			}
		}
		if v := s.Node(2).Agent.View(); v.HealthProbe(v.Application("hr")) != "/wiki/api" {
			t.Errorf("the probe is %q, want /wiki/api", v.HealthProbe(v.Application("hr")))
		}
	})
}

// TestApplicationDoesNotInheritPortalAsStartPage checks that an application keeps its start page unless it asks for the portal there.
func TestApplicationDoesNotInheritPortalAsStartPage(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s, ctx := newAccessCluster(t), t.Context()
		s.succeeds(s.api.ImportSettings(ctx, api.Settings{Settings: accessSettings("portal.enabled", "true", "portal.at_root", "true")}))
		for want, own := range map[string][]string{"hr": nil, "": {"portal.at_root", "true"}} {
			testkit.OK(t, editApplication("hr", "hr.example", "hr*", own...)(ctx, s.api))
			s.Settle()
			hr, _ := s.get("hr.example/", "ada")
			if rest, _ := s.get("other.example/", "ada"); hr != want || rest != "" {
				t.Errorf("with %v, / reaches %q at the application and %q at the default one; want %q and the portal", own, hr, rest, want)
			}
		}
	})
}
