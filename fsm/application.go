package fsm

import (
	"path"
	"slices"
	"strings"

	"github.com/hashicorp/go-memdb"
)

// DefaultApplication is the name of the application that owns all hosts and engines that no other application claims. It has no
// row, and it uses the cluster's settings.
const DefaultApplication = "default"

// Limits on applications.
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
	Hosts       []string // lowercase; *.example.com matches all subdomains, bi.example.com/wiki/ only that path
	Engines     []string // engine name patterns, with * and ?
	Maintenance string   // notice shown to users instead of the application; empty if not in maintenance
	Seats       bool     // whether its sessions need license seats
	Request     []Pair   // request headers to override; an empty value removes the header
	Answer      []Pair   // response headers to override; an empty value removes the header
	Settings    []Pair   // overrides of the cluster's settings, sorted by key; see applicationSettings
	By          string   // the actor that wrote the row
	At          Stamp
}

// HostNames returns the application's distinct host names, without paths.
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

// Applications returns all applications except the default one, sorted by name.
func (v View) Applications() []*Application { return applicationsIn(v.txn) }

func applicationsIn(txn *memdb.Txn) []*Application { return all[*Application](txn, tableApplications) }

// SettingClosed is the key of the setting that lists patterns of engines that no user may reach.
const SettingClosed = string(EngineClosed)

// ClosedEngines is the application name under which Owners lists closed engines. It is not a valid name for a real application.
const ClosedEngines = "(closed)"

// Owners returns the applications for OwnerOf. If engines are closed, the last one stands for them: it has no hosts and admits
// nobody, and it loses an engine to any application whose pattern is at least as specific.
func (v View) Owners() []*Application {
	all := v.Applications()
	if closed := EngineClosed.In(v); len(closed) > 0 {
		all = append(all, &Application{
			Name: ClosedEngines, Engines: closed, Maintenance: "Closed", Settings: []Pair{{signInAccess, AccessGranted}, {"user.source", "none"}},
		})
	}
	return all
}

// HasSetting reports whether the application overrides a setting. The default application (nil) overrides none.
func (a *Application) HasSetting(key string) bool {
	return a != nil && slices.ContainsFunc(a.Settings, func(p Pair) bool { return p.Key == key })
}

// For returns a view in which the application's settings override the cluster's. A nil a is the default application.
func (v View) For(a *Application) View {
	if v.own = nil; a != nil {
		v.own = a.Settings
	}
	return v
}

// OwnerOf returns the application that owns the engines with the given name, or nil for the default application. If several
// patterns match, the one with the most literal characters wins: grafana-dev* beats grafana*. An empty name, as in a task without
// an engine, belongs to the default application.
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
			if fits, err := path.Match(p, engine); err == nil && fits { // path.Match works here because neither string contains a slash
				owner, most = a, letters
			}
		}
	}
	return owner
}

// DocumentKey returns the cluster-wide key of a document. It prefixes the name with the application's, because two applications may
// have documents with the same name. For the default application (nil), the key is the name itself.
func (a *Application) DocumentKey(name string) string {
	if a == nil {
		return name
	}
	return a.Name + ":" + name
}

// DocumentKeys returns the DocumentKey of each name.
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

// TakesSeats reports whether sessions on engines with the given name need license seats.
func (v View) TakesSeats(engine string) bool {
	a := OwnerOf(v.Applications(), engine)
	return a == nil || a.Seats
}

// applicationSettings lists the settings that an application can override, by the feature level that first allowed it. The lists of
// released levels must not change.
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

// applicationSettingLevel returns the first feature level at which applications can override a setting, or false if they cannot.
func applicationSettingLevel(key string) (uint32, bool) {
	for level, keys := range applicationSettings {
		if slices.Contains(keys, key) {
			return level, true
		}
	}
	return 0, false
}

// ownSetting looks up a key in an application's sorted overrides.
func ownSetting(own []Pair, key string) (string, bool) {
	i, ok := slices.BinarySearchFunc(own, key, func(p Pair, key string) int { return strings.Compare(p.Key, key) })
	if !ok {
		return "", false
	}
	return own[i].Value, true
}
