package fsm

import (
	"path"
	"slices"
	"strings"

	"github.com/hashicorp/go-memdb"
)

// DefaultApplication is the name of the application that has whatever no other one claims. It is not stored: its settings
// are the cluster's.
const DefaultApplication = "default"

// Bounds of applications.
const (
	MaxApplications      = 64
	maxApplicationHosts  = 32
	maxApplicationFields = 32
	maxHeaderBytes       = 1 << 10
	maxNoticeBytes       = 2 << 10
)

// Application is a web application with hosts and engines of its own.
type Application struct {
	Meta
	Name        string
	Hosts       []string // names in lower case; *.example.com is every name below that one; bi.example.com/wiki/ is only that path
	Engines     []string // patterns of engines' names, with * and ?
	Maintenance string   // what users read in place of the application; "": it is open
	Seats       bool     // its sessions take seats of the license
	Request     []Pair   // header fields that engines get in place of the user's; an empty value removes one
	Answer      []Pair   // header fields that users get in place of the engine's; likewise
	Settings    []Pair   // in place of the cluster's, sorted by key: see applicationSettings
	By          string   // actor
	At          Stamp
}

// HostNames are the hosts without their paths, each once.
func (a *Application) HostNames() []string {
	var out []string
	for _, host := range a.Hosts {
		if name, _, _ := strings.Cut(host, "/"); !slices.Contains(out, name) {
			out = append(out, name)
		}
	}
	return out
}

// Application returns an application by name, or nil.
func (v View) Application(name string) *Application {
	return get[*Application](v.txn, tableApplications, name)
}

// Applications are all that are stored, sorted by name.
func (v View) Applications() []*Application { return applicationsIn(v.txn) }

func applicationsIn(txn *memdb.Txn) []*Application { return all[*Application](txn, tableApplications) }

// SettingClosed is the setting with the patterns of engines that no user reaches.
const SettingClosed = "engine.closed"

// ClosedEngines is the name under which Owners lists these engines. No stored application can have it.
const ClosedEngines = "(closed)"

// Owners returns the applications for OwnerOf. If engines are closed, the last one stands for them: it has no hosts and admits
// nobody, and it loses an engine to any application whose pattern is at least as specific.
func (v View) Owners() []*Application {
	all := v.Applications()
	if closed := v.List(SettingClosed); len(closed) > 0 {
		all = append(all, &Application{
			Name: ClosedEngines, Engines: closed, Maintenance: "Closed", Settings: []Pair{{signInAccess, AccessGranted}, {"user.source", "none"}},
		})
	}
	return all
}

// HasSetting reports whether an application has a value of its own. The default application, which is nil, has none.
func (a *Application) HasSetting(key string) bool {
	return a != nil && slices.ContainsFunc(a.Settings, func(p Pair) bool { return p.Key == key })
}

// For is the state as an application has it: the settings that it has of its own are in place of the cluster's. nil is
// the default application.
func (v View) For(a *Application) View {
	if v.own = nil; a != nil {
		v.own = a.Settings
	}
	return v
}

// OwnerOf is the application that the engines of that name belong to; nil is the default one. Where patterns of several
// fit, the one with the most letters counts: grafana-dev* before grafana*. A task that names no engine is the default
// application's.
func OwnerOf(all []*Application, engine string) *Application {
	if engine == "" {
		return nil
	}
	var owner *Application
	most := -1
	for _, a := range all {
		for _, p := range a.Engines {
			letters := len(p) - strings.Count(p, "*") - strings.Count(p, "?")
			if letters <= most {
				continue
			}
			if fits, err := path.Match(p, engine); err == nil && fits { // neither holds a slash
				owner, most = a, letters
			}
		}
	}
	return owner
}

// DocumentKey is the name of a document in the whole cluster, whose engines know it by name: two applications may have
// documents of the same name. Those of the default application, which is nil, keep theirs.
func (a *Application) DocumentKey(name string) string {
	if a == nil {
		return name
	}
	return a.Name + ":" + name
}

// DocumentKeys are those of several documents.
func (a *Application) DocumentKeys(names []string) []string {
	if a == nil {
		return names
	}
	keys := make([]string, len(names))
	for i, name := range names {
		keys[i] = a.DocumentKey(name)
	}
	return keys
}

// TakesSeats reports whether sessions of the engines of that name take seats of the license.
func (v View) TakesSeats(engine string) bool {
	a := OwnerOf(v.Applications(), engine)
	return a == nil || a.Seats
}

// applicationSettings are the keys of the settings that an application can have of its own, by the feature level that
// added them. A released level stays as it is.
var applicationSettings = map[uint32][]string{
	levelApplications: {
		"door.answer_idle_timeout", "door.body_idle_timeout", "door.client_key_address", "door.client_key_header", "door.client_key_query",
		"door.document_patterns", "door.head_timeout", "door.max_body_bytes", "door.websocket_idle", "door.websocket_idle_warning",
		"door.websocket_origins", "door.websocket_ping",
		"engine.fail_after", "engine.health_failures", "engine.health_interval", "engine.health_passes", "engine.health_probe",
		"engine.health_timeout", "engine.identity", "engine.identity_certificate", "engine.identity_domains", "engine.identity_headers",
		"engine.identity_name", "engine.max_sessions",
		"placement.ask_timeout", "placement.memory_reserve", "placement.slow_start", "placement.strategy",
		"session.idle_timeout", "session.idle_timeout_by_document", "session.max_life", "session.max_life_by_document",
		"session.same_site", "session.scope",
		"user.header", "user.jwt_algorithms", "user.jwt_audience", "user.jwt_claim", "user.jwt_cookie", "user.jwt_header",
		"user.jwt_issuer", "user.source",
	},
	levelSignIn: {
		"door.allow_networks", "door.compress", "door.engine_cookies", "door.hsts", "door.hsts_subdomains", "door.http2", "door.methods", "door.public_port",
		"door.rate_burst", "door.rate_limit", "door.rewrite_redirects", "door.strip_prefix", "portal.at_root", "portal.document_address", "portal.enabled", "portal.libraries", "sign_in.access", "sign_in.frames", "sign_in.jwt", "sign_in.strict", "sign_in.url",
		"site.colour", "site.logo", "site.notice", "site.title",
		"user.forward_groups_header", "user.forward_groups_separator", "user.forward_headers", "user.forward_timeout", "user.forward_url", "user.forward_user_header",
	},
	10: {"engine.cores", "engine.documents_metric", "engine.driver", "engine.load_metric", "engine.metrics_path"},
}

// applicationSettingLevel is the feature level from which on applications can have a setting of their own; false for never.
func applicationSettingLevel(key string) (uint32, bool) {
	for level, keys := range applicationSettings {
		if slices.Contains(keys, key) {
			return level, true
		}
	}
	return 0, false
}

// ownSetting is the value that an application has in place of the cluster's.
func ownSetting(own []Pair, key string) (string, bool) {
	i, ok := slices.BinarySearchFunc(own, key, func(p Pair, key string) int { return strings.Compare(p.Key, key) })
	if !ok {
		return "", false
	}
	return own[i].Value, true
}
