package fsm

import (
	"path/filepath"
	"testing"
)

// TestLevel8CommandsGiveTheirRecordedResults compares the results with testdata/level-8/log.golden. It starts from the final
// snapshot of level 7.
func TestLevel8CommandsGiveTheirRecordedResults(t *testing.T) {
	r := newRecorder(t, filepath.Join("testdata", "level-8"))
	r.next = 1 << 34 // Start above the command IDs that level 7 has used.
	r.restore("../level-7/end.snapshot.gz")
	r.now = r.f.View().At()
	r.try(&SetSetting{Key: "engine.health_probe", Value: "tcp"})
	r.toLevel(8)
	r.ok(&SetSetting{Key: "engine.health_probe", Value: "tcp"}, &UnsetSetting{Key: "engine.health_probe"})
	r.ok(&SetSetting{Key: "engine.identity", Value: "SHINY"}, &SetSetting{Key: "engine.identity_name", Value: `{domain}\{name}`},
		&SetSetting{Key: "engine.identity_domains", Value: "corp.example=CORP, b=B"})
	r.no(&SetSetting{Key: "engine.identity", Value: "sso"}, &SetSetting{Key: "engine.identity_certificate", Value: "0"})
	r.applications()
	r.snapshot("end.snapshot.gz")
	r.compare()
}

func (r *recorder) applications() {
	grafana := Application{Name: "grafana", Hosts: []string{"Grafana.example", "*.grafana.example"}, Engines: []string{"grafana*"}}
	put := func(change func(*Application)) *PutApplication {
		return &PutApplication{Application: with(grafana, change)}
	}
	r.ok(
		&PutApplication{Application: grafana, If: Absent},
		put(func(a *Application) {
			a.Maintenance, a.Seats = "Back at noon.", true
			a.Request, a.Answer = []Pair{{"X-Tenant", "bi"}, {"X-Debug", ""}}, []Pair{{"Server", ""}}
			a.Settings = []Pair{{"session.scope", "DOCUMENT"}, {"door.head_timeout", "60s"}}
		}),
		put(func(a *Application) {
			a.Name, a.Hosts, a.Engines = "shiny", []string{"shiny.example"}, []string{"shiny-?"}
		}),
	)
	r.no(
		&PutApplication{Application: grafana, If: Absent}, &PutApplication{},
		put(func(a *Application) { a.Name = DefaultApplication }), put(func(a *Application) { a.Name = "Grafana" }),
		put(func(a *Application) { a.Hosts = nil }), put(func(a *Application) { a.Engines = nil }),
		put(func(a *Application) { a.Engines = []string{"A"} }),
		put(func(a *Application) { a.Hosts = []string{"grafana.example:80"} }), put(func(a *Application) { a.Hosts = []string{"a..b"} }),
		put(func(a *Application) { a.Hosts = []string{"*"} }), put(func(a *Application) { a.Hosts = []string{"b\u00fccher.example"} }),
		put(func(a *Application) { a.Hosts = []string{"shiny.EXAMPLE"} }), put(func(a *Application) { a.Engines = []string{"shiny-?"} }),
		put(func(a *Application) { a.Maintenance = "\xff" }), put(func(a *Application) { a.Request = []Pair{{"a b", "c"}} }),
		put(func(a *Application) { a.Answer = []Pair{{"a", "b\r\nc: d"}} }),
		put(func(a *Application) { a.Answer = []Pair{{"a", "b"}, {"A", "c"}} }),
		put(func(a *Application) { a.Settings = []Pair{{"log.level", "debug"}} }),
		put(func(a *Application) { a.Settings = []Pair{{"session.scope", "none"}} }),
		put(func(a *Application) { a.Settings = []Pair{{"session.scope", "browser"}, {"session.scope", "browser"}} }),
		put(func(a *Application) { a.Settings = []Pair{{"no.such", "1"}} }),
		&RemoveApplication{Name: "none"}, &RemoveApplication{Name: "shiny", If: 1},
	)
	r.ok(&RemoveApplication{Name: "shiny"})
}
