package fsm

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"
)

func TestEngineBelongsToTheMostSpecificApplication(t *testing.T) {
	all := []*Application{
		{Name: "a", Engines: []string{"grafana*", "any-?"}},
		{Name: "b", Engines: []string{"grafana-dev*", "*"}},
		{Name: "c", Engines: []string{"grafana-dev1"}},
	}
	for _, c := range []struct {
		all          []*Application
		engine, want string
	}{
		{nil, "grafana", ""},
		{all[:1], "grafana", "a"},
		{all[:1], "grafana2", "a"},
		{all[:1], "any-1", "a"},
		{all[:1], "any-12", ""},
		{all[:1], "shiny", ""},
		{all, "shiny", "b"},
		{all, "", ""},
		{all, "grafana", "a"},
		{all, "grafana-dev", "b"},
		{all, "grafana-dev1", "c"},
		{[]*Application{{Name: "x", Engines: []string{"a*"}}, {Name: "y", Engines: []string{"*b"}}}, "ab", "x"},
	} {
		got := ""
		if a := OwnerOf(c.all, c.engine); a != nil {
			got = a.Name
		}
		if got != c.want {
			t.Errorf("OwnerOf(%q) = %q, want %q", c.engine, got, c.want)
		}
	}
}

func TestApplicationInheritsSettingsThatItDoesNotOverride(t *testing.T) {
	r := newReplica(t).init()
	r.must(&SetSetting{Key: "session.idle_timeout", Value: "10m"})
	r.must(&SetSetting{Key: "session.max_life", Value: "2h"})
	r.must(&PutApplication{
		Application: Application{Name: "a", Hosts: []string{"a"}, Engines: []string{"a"}, Settings: []Pair{{"session.max_life", "1h"}}},
	})
	v := r.f.View()
	own := v.For(v.Application("a"))
	for _, c := range []struct {
		v    View
		key  string
		want time.Duration
	}{
		{v, "session.max_life", 2 * time.Hour}, {own, "session.max_life", time.Hour}, {own, "session.idle_timeout", 10 * time.Minute},
		{own, "door.head_timeout", 5 * time.Minute}, {own.For(nil), "session.max_life", 2 * time.Hour},
	} {
		if got := DurationKey(c.key).In(c.v); got != c.want {
			t.Errorf("setting %s = %s, want %s", c.key, got, c.want)
		}
	}
}

func TestApplicationsShareAHostAtValidPaths(t *testing.T) {
	r := newReplica(t).init()
	r.upgrade(levelSignIn)
	put := func(name, host string) Command {
		return &PutApplication{Application: Application{Name: name, Hosts: []string{host}, Engines: []string{name}}}
	}
	r.must(put("a", "BI.example/Wiki/"))
	r.must(put("b", "bi.example"))
	r.must(put("c", "bi.example/a/b-1/"))
	a := r.f.View().Application("a")
	if !slices.Equal(a.Hosts, []string{"bi.example/Wiki/"}) || !slices.Equal(a.HostNames(), []string{"bi.example"}) {
		t.Errorf("Hosts = %v and HostNames() = %v, want a lowercase host and the path as given", a.Hosts, a.HostNames())
	}
	r.refused(CodeExists, put("d", "bi.example/Wiki/"))
	for _, path := range []string{"/", "/a", "//", "/a//b/", "/../", "/.a/", "/a%20b/", "/a b/", "/a?/", "/a;b/", "/ä/"} {
		r.refused(CodeInvalid, put("d", "bi.example"+path))
	}
}

func TestOverridableSettingsExistAndAreNotSecret(t *testing.T) {
	for level, keys := range applicationSettings {
		if !slices.IsSorted(keys) {
			t.Errorf("applicationSettings[%d] is not sorted", level)
		}
		for _, key := range keys {
			if s, ok := settingsAt(level).find(key); !ok || s.Type == TypeSecret {
				t.Errorf("level %d: the overridable setting %s = %+v, want one that exists and is not a secret", level, key, s)
			}
		}
	}
}

func TestNewlyOverridableSettingNeedsItsFeatureLevel(t *testing.T) {
	const key = "scheduler.parallel"
	applicationSettings[FeatureLevel+1] = []string{key}
	defer delete(applicationSettings, FeatureLevel+1)
	c := &PutApplication{Application: Application{Name: "a", Hosts: []string{"a"}, Engines: []string{"a"}, Settings: []Pair{{key, "1"}}}}
	if c.level() != FeatureLevel+1 {
		t.Errorf("level() = %d, want %d", c.level(), FeatureLevel+1)
	}
	if err := c.Application.normalize(FeatureLevel); err == nil || err.Code != CodeInvalid {
		t.Errorf("normalize below the setting's level = %v, want it rejected as invalid", err)
	}
	if err := c.Application.normalize(FeatureLevel + 1); err != nil {
		t.Error(err)
	}
}

func TestPatternsAndProbesGetTheApplicationsPathPrefix(t *testing.T) {
	v := New(Options{}).View()
	for _, c := range []struct{ hosts, strip, patterns, probe, wantPatterns, wantProbe string }{
		{"a", "false", "/d/{document}", "/api 200", "/d/{document}", "/api 200"},
		{"a/wiki/", "false", "/d/{document},?d={document},D: {document}", "HEAD /api 200", "/wiki/d/{document},?d={document},D: {document}", "HEAD /wiki/api 200"},
		{"a/wiki/", "true", "/d/{document}", "/api 200", "/d/{document}", "/api 200"},
		{"a/wiki/", "false", "/wiki/d/{document},/*/e/{document}", "/wiki?x=1", "/wiki/d/{document},/*/e/{document}", "/wiki?x=1"},
		{"a/wiki/", "false", "/wikis/{document},/{document}", "tcp", "/wiki/wikis/{document},/wiki/{document}", "tcp"},
		{"a/x/y/", "false", "/x/{document}", "/", "/x/y/x/{document}", "/x/y/"},
		{"a,b/wiki/", "false", "/d/{document}", "/api", "/d/{document},/wiki/d/{document}", "/api"},
	} {
		a := &Application{
			Hosts:    strings.Split(c.hosts, ","),
			Settings: []Pair{{"door.document_patterns", c.patterns}, {"door.strip_prefix", c.strip}, {"engine.health_probe", c.probe}},
		}
		if patterns, probe := strings.Join(v.DocumentPatterns(a), ","), v.HealthProbe(a); patterns != c.wantPatterns ||
			probe != c.wantProbe {
			t.Errorf("hosts %s: patterns %q and probe %q, want %q and %q", c.hosts, patterns, probe, c.wantPatterns, c.wantProbe)
		}
	}
}

// Every node keeps the images in memory. A replaced image no longer counts toward the limit.
func TestCatalogueLimitsTheTotalSizeOfImages(t *testing.T) {
	r := newReplica(t).init()
	r.upgrade(levelPortal)
	picture := make([]byte, MaxPictureBytes)
	copy(picture, "\xff\xd8\xff")
	put := func(i int) *PutCatalogueEntry {
		return &PutCatalogueEntry{Entry: CatalogueEntry{Document: fmt.Sprint(i), Picture: picture}}
	}
	const most = maxPictures / MaxPictureBytes
	for i := range most {
		r.must(put(i))
	}
	r.must(put(0))
	r.refused(CodeLimit, put(most))
	r.must(&PutCatalogueEntry{Entry: CatalogueEntry{Document: fmt.Sprint(most)}})
	r.must(&PutCatalogueEntry{Entry: CatalogueEntry{Document: "0"}})
	r.must(put(most))
}
