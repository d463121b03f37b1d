package projection

import (
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/rs/zerolog"

	"github.com/ushercluster/usher/agent/base/testkit"
	"github.com/ushercluster/usher/agent/base/testtier"
	"github.com/ushercluster/usher/agent/door"
	"github.com/ushercluster/usher/agent/door/branding"
	"github.com/ushercluster/usher/agent/node"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
)

func testProjection() *Projection {
	return &Projection{Node: node.New("", fsm.New(fsm.Options{}).View(), time.Now, zerolog.Nop())}
}

func TestApplicationSettingsOverrideTheClusters(t *testing.T) {
	v := viewWith(t,
		&fsm.SetSetting{Key: "session.idle_timeout", Value: "10m"}, &fsm.SetSetting{Key: "door.head_timeout", Value: "2m"},
		&fsm.SetSetting{Key: "session.max_life", Value: "24h"},
		&fsm.PutApplication{Application: fsm.Application{
			Name: "shiny", Hosts: []string{"shiny.example"}, Engines: []string{"shiny*"}, Maintenance: "Later.",
			Settings: []fsm.Pair{{Key: "door.head_timeout", Value: "1m"}, {Key: "session.max_life", Value: "100h"}, {Key: "engine.health_timeout", Value: "9s"}},
		}})
	shiny := v.Application("shiny")
	got, err := testProjection().applicationSettings(v.For(shiny), shiny)
	testkit.OK(t, err)
	if got.Application.Name != "shiny" || got.Application.Maintenance != "Later." || got.Session.IdleTimeout != 10*time.Minute ||
		got.Traffic.HeadTimeout != time.Minute {
		t.Errorf("applicationSettings = %+v, want its own name, maintenance text and head timeout, and the cluster's idle timeout", got)
	}
	cluster, err := testProjection().allSettings(v)
	if err != nil || cluster.Application.Name != "" || cluster.Traffic.HeadTimeout != 2*time.Minute {
		t.Errorf("allSettings = %+v, %v; want the cluster's head timeout of 2m", cluster, err)
	}
	if d := LongestSession(v); d != 100*time.Hour {
		t.Errorf("LongestSession = %s, want the application's 100h", d)
	}
	if own, all := engineTiming(v.For(shiny)).Timeout, engineTiming(v).Timeout; own != 9*time.Second || all != 2*time.Second {
		t.Errorf("the probe timeouts are %s for the application and %s for the cluster, want 9s and 2s", own, all)
	}
}

// TestApplicationInheritsOrOverridesBranding checks that an application inherits the cluster's branding, and that an empty
// override removes it.
func TestApplicationInheritsOrOverridesBranding(t *testing.T) {
	const logo = "data:image/png;base64,iVBORw0KGgo="
	v := viewWith(t,
		&fsm.SetSetting{Key: "site.title", Value: "Example"}, &fsm.SetSetting{Key: "site.logo", Value: logo},
		&fsm.SetSetting{Key: "site.colour", Value: "1a6b8c"},
		&fsm.PutApplication{Application: fsm.Application{
			Name: "shiny", Hosts: []string{"shiny.example"}, Engines: []string{"shiny*"},
			Settings: []fsm.Pair{{Key: "site.title", Value: "Shiny"}, {Key: "site.logo"}, {Key: "site.notice", Value: "Call 4711"}},
		}})
	all, err := testProjection().allSettings(v)
	testkit.OK(t, err)
	for host, want := range map[string]branding.Look{
		"any.example":        {Title: "Example", Logo: logo, Colour: "#1a6b8c"},
		"shiny.example:8443": {Title: "Shiny", Colour: "#1a6b8c", Notice: "Call 4711"},
	} {
		if diff := cmp.Diff(want, *all.LookAt(host)); diff != "" {
			t.Errorf("LookAt(%s) differs (-want +got):\n%s", host, diff)
		}
	}
}

func TestUnsafeApplicationHeadersAndSettingsAreRejected(t *testing.T) {
	p := testProjection()
	for _, c := range []struct {
		name string
		a    fsm.Application
		want string // in the error; "" is none
	}{
		{"nothing", fsm.Application{}, ""},
		{"headers", fsm.Application{Request: []fsm.Pair{{Key: "Authorization", Value: "Basic x"}}, Answer: []fsm.Pair{{Key: "Server"}}}, ""},
		{"a setting", fsm.Application{Settings: []fsm.Pair{{Key: "engine.health_probe", Value: "HEAD /healthz 200"}}}, ""},
		{"a bad probe", fsm.Application{Settings: []fsm.Pair{{Key: "engine.health_probe", Value: "healthz"}}}, "engine.health_probe"},
		{"a bad pattern", fsm.Application{Settings: []fsm.Pair{{Key: "door.document_patterns", Value: "/doc/"}}}, "door.document_patterns"},
		{"who the user is", fsm.Application{Settings: []fsm.Pair{{Key: "engine.identity", Value: "qliksense"}, {Key: "engine.identity_name", Value: `CORP\{name}`}}}, ""},
		{
			"no directory",
			fsm.Application{Settings: []fsm.Pair{
				{Key: "engine.identity", Value: "qliksense"}, {Key: "engine.identity_name", Value: "{name}"},
			}}, "no user directory",
		},
		{"no headers", fsm.Application{Settings: []fsm.Pair{{Key: "engine.identity", Value: "headers"}}}, "engine.identity_headers"},
		{"a header that users send", fsm.Application{Settings: []fsm.Pair{{Key: "engine.identity_headers", Value: "X-User,Authorization"}}}, "Authorization"},
		{"one name for all", fsm.Application{Settings: []fsm.Pair{{Key: "engine.identity_name", Value: "admin"}}}, "admin"},
		{"a domain without a name", fsm.Application{Settings: []fsm.Pair{{Key: "engine.identity_domains", Value: "corp.example"}}}, "corp.example=CORP"},
		{
			"everybody an admin",
			fsm.Application{
				Request:  []fsm.Pair{{Key: "X-Webauth-User", Value: "admin"}},
				Settings: []fsm.Pair{{Key: "engine.identity", Value: "grafana"}},
			}, "engine.identity",
		},
		{"the host", fsm.Application{Request: []fsm.Pair{{Key: "host", Value: "x"}}}, "header host"},
		{"cookies", fsm.Application{Answer: []fsm.Pair{{Key: "Set-Cookie", Value: "x=1"}}}, "Set-Cookie"},
		{"usher's", fsm.Application{Request: []fsm.Pair{{Key: "X-Usher-Session", Value: "x"}}}, "X-Usher-Session"},
	} {
		err := p.ValidateApplication(&c.a)
		if (err == nil) != (c.want == "") || err != nil && !strings.Contains(err.Error(), c.want) {
			t.Errorf("ValidateApplication(%s) = %v, want an error with %q, or none if that is empty", c.name, err, c.want)
		}
	}
}

func TestEngineOwnersAreMatchedOnceAndCached(t *testing.T) {
	shiny := &fsm.Application{Name: "shiny", Engines: []string{"shiny*"}}
	o := newOwners([]*fsm.Application{shiny})
	all := map[string]string{"shiny": "shiny", "shiny-later": "shiny", "builtin": "", "": ""}
	for range 2 {
		for engine, want := range all {
			if got := o.name(engine); got != want {
				t.Errorf("%q belongs to %q, want %q", engine, got, want)
			}
		}
		shiny.Engines = nil // the result is cached, so the patterns are not read again
	}
	if n := testing.AllocsPerRun(100, func() { o.name("shiny-later") }); n > 0 && !testtier.Race {
		t.Errorf("a cached lookup allocates %v times, want 0", n)
	}
}

func TestApplicationThatCannotIdentifyUsersIsReported(t *testing.T) {
	for _, c := range []struct {
		name         string
		cluster, own string // user.source of the cluster and of the application
		keys         bool
		problem      string // the beginning of the text; "" for none
	}{
		{"nobody is to be known", "none", "none", false, ""},
		{"tokens without keys", "none", "jwt", false, "user.source of application bi is jwt"},
		{"tokens with keys", "none", "jwt", true, ""},
		{"tokens of all", "jwt", "jwt", false, "user.source is jwt"},
		{"a header that nobody may send", "none", "header", false, "user.source of application bi is header"},
	} {
		v := viewWith(t, &fsm.SetSetting{Key: "user.source", Value: c.cluster}, &fsm.PutApplication{Application: fsm.Application{
			Name: "bi", Hosts: []string{"bi.example"}, Engines: []string{"bi*"}, Settings: []fsm.Pair{{Key: "user.source", Value: c.own}},
		}})
		problem := identificationProblem(v, c.keys)
		if !strings.HasPrefix(problem, c.problem) || (problem == "") != (c.problem == "") {
			t.Errorf("%s: the problem is %q, want the prefix %q", c.name, problem, c.problem)
		}
	}
}

func TestDocumentKeysHaveTheApplicationsPrefix(t *testing.T) {
	a := &fsm.Application{Name: "a"}
	if diff := cmp.Diff([]string{"a:x", "a:y"}, a.DocumentKeys([]string{"x", "y"})); diff != "" {
		t.Errorf("DocumentKeys differs (-want +got):\n%s", diff)
	}
}

// An application's own list may use plain document names, but the cluster's list must use NAME:DOCUMENT.
func TestPerDocumentLimitsNeedTheApplicationPrefixOnlyInClusterSettings(t *testing.T) {
	const key = "session.idle_timeout_by_document"
	for _, c := range []struct {
		cluster, own string
		fits         bool // whether the limit matches Kiosk-1
	}{
		{"", "Kiosk*=5m", true}, {"", "bi:Kiosk*=5m", true}, {"bi:Kiosk*=5m", "", true},
		{"Kiosk*=5m", "", false}, {"", "b*=5m", false}, {"", "*=5m", true},
	} {
		a := fsm.Application{Name: "bi", Hosts: []string{"bi.example"}, Engines: []string{"bi*"}}
		if c.own != "" {
			a.Settings = []fsm.Pair{{Key: key, Value: c.own}}
		}
		v := viewWith(t, &fsm.SetSetting{Key: key, Value: c.cluster}, &fsm.PutApplication{Application: a})
		set, err := testProjection().applicationSettings(v.For(v.Application("bi")), v.Application("bi"))
		testkit.OK(t, err)
		limits := set.Session.IdleByDocument
		if fits := len(limits) == 1 && limits[0].Fits("bi:Kiosk-1"); fits != c.fits {
			t.Errorf("with the cluster's limit %q and its own %q, bi:Kiosk-1 matches: %t, want %t", c.cluster, c.own, fits, c.fits)
		}
	}
}

func TestTaskRulesUseTheDocumentKeyAndSessionLimitOfTheEnginesApplication(t *testing.T) {
	v := viewWith(t, &fsm.SetSetting{Key: "engine.max_sessions", Value: "9"}, &fsm.PutApplication{Application: fsm.Application{
		Name: "bi", Hosts: []string{"bi.example"}, Engines: []string{"bi*"}, Settings: []fsm.Pair{{Key: "engine.max_sessions", Value: "3"}},
	}})
	p := testProjection()
	p.leader = func() peer.ID { return "" }
	set, err := p.allSettings(v)
	testkit.OK(t, err)
	p.settings.Store(set)
	load := peer.Load{Engines: []peer.EngineLoad{{Name: "app"}, {Name: "bi-1", Documents: []string{"sales"}}}}
	task := fsm.Task{Action: fsm.ActionReload, Document: "sales"}
	for engine, want := range map[string]string{"app": "sales, false, 9", "bi-1": "bi:sales, true, 3"} {
		got := p.taskTarget(&task, &fsm.Node{}, load, engine)
		if s := fmt.Sprintf("%s, %t, %d", got.Document.Key, got.Engine.HoldsDocument, got.Engine.MaxSessions); s != want {
			t.Errorf("taskTarget(%s) has the key, loaded flag and limit %s, want %s", engine, s, want)
		}
	}
	if all := enginesFor(&task, load, v.Applications()); !slices.Equal(all, []string{"app"}) {
		t.Errorf("enginesFor a task that names no engine = %q, want only app", all)
	}
}

// TestOptionalDoorFeaturesAreOffByDefault checks that optional door features are disabled unless configured, so that they cause no
// allocations. See TestFastPathAllocatesNothing in package door.
func TestOptionalDoorFeaturesAreOffByDefault(t *testing.T) {
	v := viewWith(t, &fsm.SetSetting{Key: "user.forward_url", Value: "https://auth.example"},
		&fsm.SetSetting{Key: "door.rate_burst", Value: "5"})
	s, err := testProjection().allSettings(v)
	testkit.OK(t, err)
	if s.Guard != nil || s.Rewrite != nil || s.Compress || s.HSTS != 0 || s.HSTSSubdomains || s.PublicPort != 0 ||
		!reflect.ValueOf(s.User).IsZero() {
		t.Errorf("allSettings = %+v, want all optional features off", s)
	}
}

func TestApplicationErrorsNameTheCause(t *testing.T) {
	for want, a := range map[string]fsm.Application{
		"only the host name, such as wiki.example": {Hosts: []string{"https://wiki.example/"}},
		"such as z.localhost\n":                    {Hosts: []string{"http://z.localhost:27000/a"}},
		"a key of each node's usher.yaml":          {Settings: []fsm.Pair{{Key: "door.tls", Value: "cluster"}}},
	} {
		if err := ValidateApplicationIn(viewWith(t), &a); err == nil || !strings.Contains(err.Error()+"\n", want) {
			t.Errorf("ValidateApplicationIn(%+v) = %v, want an error with %q", a, err, want)
		}
	}
}

func TestOnlyAnExplicitFalseTurnsOffTheCompressionOfApps(t *testing.T) {
	off := door.ChangeHeader("Usher-Compress", "off")
	for _, tt := range []struct {
		cluster, own         string
		wantCluster, wantOwn bool
	}{
		{"", "", false, false}, {"true", "", false, false}, {"false", "", true, true},
		{"", "false", false, true}, {"true", "false", false, true}, {"false", "true", true, false},
	} {
		put := &fsm.PutApplication{Application: fsm.Application{Name: "apps", Hosts: []string{"apps.example"}, Engines: []string{"apps"}}}
		if tt.own != "" {
			put.Application.Settings = []fsm.Pair{{Key: "door.compress", Value: tt.own}}
		}
		v := viewWith(t, put)
		if tt.cluster != "" {
			v = viewWith(t, put, &fsm.SetSetting{Key: "door.compress", Value: tt.cluster})
		}
		cluster, err := testProjection().allSettings(v)
		testkit.OK(t, err)
		own, err := testProjection().applicationSettings(v.For(v.Application("apps")), v.Application("apps"))
		testkit.OK(t, err)
		gotCluster, gotOwn := slices.Contains(cluster.Application.Request, off), slices.Contains(own.Application.Request, off)
		if gotCluster != tt.wantCluster || gotOwn != tt.wantOwn {
			t.Errorf("door.compress %q in the cluster and %q in the application: the header is sent by them: %t and %t, want %t and %t",
				tt.cluster, tt.own, gotCluster, gotOwn, tt.wantCluster, tt.wantOwn)
		}
	}
}

func TestWebSocketsExtendOnlyTheDefaultLifetimeOfSessionsWithoutSeats(t *testing.T) {
	life, required := fsm.Pair{Key: "session.max_life", Value: "24h"}, fsm.Pair{Key: string(fsm.LicenseRequired), Value: "true"}
	for _, tt := range []struct {
		cluster, own         []fsm.Pair
		seats                bool
		wantCluster, wantOwn bool
	}{
		{seats: true, wantCluster: true, wantOwn: true},
		{cluster: []fsm.Pair{life}},
		{cluster: []fsm.Pair{{Key: "session.max_life_by_document", Value: "Kiosk*=1h"}}, wantCluster: true, wantOwn: true},
		{own: []fsm.Pair{life}, wantCluster: true},
		{cluster: []fsm.Pair{required}, wantOwn: true},
		{cluster: []fsm.Pair{required}, seats: true},
	} {
		commands := []fsm.Command{&fsm.PutApplication{Application: fsm.Application{
			Name: "apps", Hosts: []string{"apps.example"}, Engines: []string{"apps"}, Settings: tt.own, Seats: tt.seats,
		}}}
		for _, s := range tt.cluster {
			commands = append(commands, &fsm.SetSetting{Key: s.Key, Value: s.Value})
		}
		v := viewWith(t, commands...)
		cluster, err := testProjection().allSettings(v)
		testkit.OK(t, err)
		own, err := testProjection().applicationSettings(v.For(v.Application("apps")), v.Application("apps"))
		testkit.OK(t, err)
		if cluster.Session.SocketLife > 0 != tt.wantCluster || own.Session.SocketLife > 0 != tt.wantOwn {
			t.Errorf("%+v: sessions with a WebSocket last %s and %s", tt, cluster.Session.SocketLife, own.Session.SocketLife)
		}
	}
}

// A stalled client blocks a server with one thread, so its operator must be able to shorten the time.
func TestOnlyTheDefaultBodyTimeoutGrowsBehindAnEdge(t *testing.T) {
	for want, commands := range map[bool][]fsm.Command{true: nil, false: {&fsm.SetSetting{Key: "door.body_idle_timeout", Value: "10s"}}} {
		set, err := testProjection().allSettings(viewWith(t, commands...))
		testkit.OK(t, err)
		if got := set.Traffic.OutlastsOutages; got != want {
			t.Errorf("after %v, OutlastsOutages is %t, want %t", commands, got, want)
		}
	}
}
