package fsm

import (
	"cmp"
	"fmt"
	"path"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/hashicorp/go-memdb"
	"github.com/hashicorp/go-msgpack/v2/codec"

	"github.com/ushercluster/usher/fsm/unicode15"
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
	Hosts       []string // lowercase; *.example.com matches all subdomains, bi.example.com/wiki/ only that path; see also AnyHost
	Engines     []string // engine name patterns, with * and ?
	Maintenance string   // notice shown to users instead of the application; empty if not in maintenance
	Seats       bool     // whether its sessions need license seats
	Request     []Pair   // request headers to override; an empty value removes the header
	Answer      []Pair   // response headers to override; an empty value removes the header
	Settings    []Pair   // overrides of the cluster's settings, sorted by key; see applicationSettings
	By          string   // the actor that wrote the row
	At          Stamp

	// The fields below were added at feature level 11. They define engines that every selected node runs: see Selects.
	EngineURLs  []string
	EngineNodes []string // names of nodes, sorted
	EngineTags  []string // sorted
	EngineNames []string // the name of each URL's engine; PutApplication chooses them

	// SharedURLs lists those of EngineURLs that name the same server for every node; see SharedEngine. It was added at feature level 14.
	SharedURLs []string
}

// CodecEncodeSelf implements codec.Selfer.
func (a *Application) CodecEncodeSelf(e *codec.Encoder) { packGrown(e, a, "At") }

// CodecDecodeSelf implements codec.Selfer.
func (a *Application) CodecDecodeSelf(d *codec.Decoder) {
	type plain Application
	d.MustDecode((*plain)(a))
}

// HostNames returns the application's distinct host names, without paths. Those of its documents come last. AnyHost is not a name.
func (a *Application) HostNames() []string {
	var out []string
	for _, host := range a.Hosts {
		name, _, _ := strings.Cut(host, "/")
		if name != AnyHost && !slices.Contains(out, name) {
			out = append(out, name)
		}
	}
	for _, p := range a.DocumentHosts() {
		out = append(out, p.Key)
	}
	return out
}

// Application returns an application by name, or nil.
func (v View) Application(name string) *Application {
	return get[*Application](v.txn, tableApplications, name)
}

// Applications returns all applications except the default one, sorted by name.
func (v View) Applications() []*Application { return applicationsIn(v.txn) }

// ApplicationsAndDefault returns Applications followed by nil, which stands for the default application.
func (v View) ApplicationsAndDefault() []*Application { return append(v.Applications(), nil) }

// DefaultAndApplications is like ApplicationsAndDefault, but begins with the default application.
func (v View) DefaultAndApplications() []*Application {
	return append([]*Application{nil}, v.Applications()...)
}

// ApplicationName returns the name of an application. A nil application is the default one.
func ApplicationName(a *Application) string {
	if a == nil {
		return DefaultApplication
	}
	return a.Name
}

func applicationsIn(txn *memdb.Txn) []*Application { return all[*Application](txn, tableApplications) }

// SettingClosed is the key of the setting that lists patterns of engines that no user may reach.
const SettingClosed = string(EngineClosed)

// ClosedEngines is the application name under which Owners lists closed engines. It is not a valid name for a real application.
const ClosedEngines = "(closed)"

// Owners returns the list of applications to pass to OwnerOf. If engine.closed is set, the list ends with a pseudo-application that
// owns the closed engines. It has no hosts and admits no users. A real application takes an engine from it if its pattern is at
// least as specific.
func (v View) Owners() []*Application {
	all := v.Applications()
	if closed := EngineClosed.In(v); len(closed) > 0 {
		all = append(all, &Application{
			Name: ClosedEngines, Engines: closed, Maintenance: "Closed",
			Settings: []Pair{{signInAccess, AccessGranted}, {"user.source", SourceNone}},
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

// ownSetting looks up a key in an application's sorted overrides.
func ownSetting(own []Pair, key string) (string, bool) {
	i, ok := slices.BinarySearchFunc(own, key, func(p Pair, key string) int { return strings.Compare(p.Key, key) })
	if !ok {
		return "", false
	}
	return own[i].Value, true
}

// Prefixes returns the paths below which the engines of an application receive requests, without the final slash: "/wiki"
// for the host bi.example/wiki/, and "" for a whole host or a stripped prefix. a is nil for the default application.
func (v View) Prefixes(a *Application) []string {
	if a == nil || DoorStripPrefix.In(v.For(a)) {
		return []string{""}
	}
	return PrefixesOf(a.Hosts)
}

// EnginePrefix returns an application's door.engine_prefix without the final slash. A library has none, because its URL names its folder.
func (v View) EnginePrefix(a *Application) string {
	if library, _ := a.Library(); library != "" {
		return ""
	}
	return strings.TrimSuffix(DoorEnginePrefix.In(v.For(a)), "/")
}

// PrefixesOf returns the distinct paths of some hosts, sorted and without the final slash.
func PrefixesOf(hosts []string) []string {
	out := make([]string, len(hosts))
	for i, host := range hosts {
		if at := strings.IndexByte(host, '/'); at >= 0 {
			out[i] = strings.TrimSuffix(host[at:], "/")
		}
	}
	return sortedUnique(out)
}

// CutPrefix returns what follows a prefix in a path or a pattern of paths, and reports whether it begins with that prefix.
// Case is ignored, and the segment * matches any segment.
func CutPrefix(path, prefix string) (string, bool) {
	rest := path
	for _, want := range strings.Split(prefix, "/")[1:] {
		tail, ok := strings.CutPrefix(rest, "/")
		segment := tail[:strings.IndexAny(tail+"/", "/?")]
		matches := segment == "*" || unicode15.EqualFold(segment, want)
		if !ok || !matches {
			return path, false
		}
		rest = tail[len(segment):]
	}
	return rest, true
}

// DocumentPatterns returns door.document_patterns as the door applies them to an application: a pattern of paths gets the
// application's prefix unless it already begins with it.
func (v View) DocumentPatterns(a *Application) []string {
	var out []string
	prefixes := v.Prefixes(a)
	for _, pattern := range DoorDocumentPatterns.In(v.For(a)) {
		for _, prefix := range prefixes {
			full := pattern
			if _, has := CutPrefix(pattern, prefix); !has && pattern[0] == '/' {
				full = prefix + pattern
			}
			if !slices.Contains(out, full) {
				out = append(out, full)
			}
		}
	}
	return out
}

// HealthProbe returns engine.health_probe for the engines of an application. The path of the application's own probe gets
// its prefix unless it already begins with it. The cluster's probe is meant for all engines, and stays as it is. So does a probe beside
// door.engine_prefix, because the server's health page may be outside of that path.
func (v View) HealthProbe(a *Application) string {
	probe, prefixes := EngineHealthProbe.In(v.For(a)), v.Prefixes(a)
	words := unicode15.Fields(probe)
	at := slices.IndexFunc(words, func(word string) bool { return word[0] == '/' })
	if at < 0 || !a.HasSetting(string(EngineHealthProbe)) || v.EnginePrefix(a) != "" {
		return probe
	}
	for _, prefix := range prefixes {
		if _, has := CutPrefix(words[at], prefix); has {
			return probe
		}
	}
	words[at] = prefixes[0] + words[at]
	return strings.Join(words, " ")
}

// PutApplication creates or updates an application.
type PutApplication struct {
	Application Application // Meta, By, At and EngineNames are ignored
	If          Match
}

func (*PutApplication) kind() Kind { return KindPutApplication }
func (c *PutApplication) auditSummary() (string, string) {
	a := &c.Application
	return a.Name, clip(fmt.Sprintf("hosts %s, engines %s", strings.Join(a.Hosts, ","), strings.Join(a.Engines, ",")), 256)
}

// level returns the lowest feature level that supports all of the application's settings, hosts and engines.
func (c *PutApplication) level() uint32 {
	level := uint32(0)
	for _, p := range c.Application.Settings {
		from, _ := applicationSettingLevel(p.Key)
		level = max(level, from, levelOf(p.Key, p.Value))
	}
	if slices.ContainsFunc(c.Application.Hosts, func(host string) bool { return strings.Contains(host, "/") }) {
		level = max(level, levelSignIn)
	}
	if c.Application.hasEngineFields() {
		level = max(level, LevelEngineURLs)
	}
	if len(c.Application.SharedURLs) > 0 {
		level = max(level, LevelSharedEngines)
	}
	return level
}

func (c *PutApplication) apply(t *tx) *Error {
	row := c.Application
	old := get[*Application](t.txn, tableApplications, row.Name)
	if levelIn(t.txn) < LevelEngineURLs { // An older node would not have decoded these fields.
		row.EngineURLs, row.EngineNodes, row.EngineTags = nil, nil, nil
	}
	if levelIn(t.txn) < LevelSharedEngines {
		row.SharedURLs = nil
	}
	row.SharedURLs = row.listedSharedURLs()
	if err := row.nameEngines(old); err != nil {
		return err
	}
	if err := row.normalize(levelIn(t.txn)); err != nil {
		return err
	}
	var m Meta
	if old != nil {
		m = old.Meta
	} else if count(t.txn, tableApplications) >= MaxApplications {
		return refuse(CodeLimit, "there are %d applications, which is the limit", MaxApplications)
	}
	if err := match(c.If, m, "application "+row.Name); err != nil {
		return err
	}
	if err := checkOverlap(t.txn, &row); err != nil && !t.deferred {
		return err
	}
	others := slices.DeleteFunc(applicationsIn(t.txn), func(a *Application) bool { return a.Name == row.Name })
	if err := checkSharedLimit(t.txn, t.now, append(others, &row)); err != nil && !t.deferred {
		return err
	}
	row.Meta, row.By, row.At = t.changed(m), t.actor.String(), t.now
	t.put(tableApplications, &row)
	t.delayHTTPS(old, &row)
	t.forgetReplacedEngines(old, &row)
	t.convertEngineWishes(old, &row)
	return nil
}

func checkOverlap(txn *memdb.Txn, row *Application) *Error {
	for _, other := range applicationsIn(txn) {
		if other.Name == row.Name {
			continue
		}
		if host, ok := common(row.Hosts, other.Hosts); ok {
			return refuse(CodeExists, "host %s belongs to application %s", host, other.Name)
		}
		if pattern, ok := common(row.Engines, other.Engines); ok {
			return refuse(CodeExists, "the engines %s belong to application %s", pattern, other.Name)
		}
		if err := cmp.Or(checkEngineNames(row, other), checkEngineNames(other, row)); err != nil {
			return err
		}
		if err := cmp.Or(checkDocumentHosts(row, other), checkDocumentHosts(other, row)); err != nil {
			return err
		}
	}
	return checkDocumentHosts(row, row)
}

func common(a, b []string) (string, bool) {
	i := slices.IndexFunc(a, func(s string) bool { return slices.Contains(b, s) })
	if i < 0 {
		return "", false
	}
	return a[i], true
}

// normalize validates the row and converts it to its stored form.
func (a *Application) normalize(level uint32) *Error {
	if err := checkName("application name", a.Name); err != nil {
		return err
	}
	switch {
	case a.Name == DefaultApplication:
		return refuse(CodeInvalid, "%s is the built-in application; configure it with usher setting, or choose another name",
			DefaultApplication)
	case len(a.Hosts) == 0 || len(a.Hosts) > maxApplicationHosts:
		return refuse(CodeInvalid, "application %s: specify 1 to %d hosts", a.Name, maxApplicationHosts)
	case len(a.Engines) == 0 || len(a.Engines) > maxPatterns:
		return refuse(CodeInvalid, "application %s: specify its engines with 1 to %d patterns", a.Name, maxPatterns)
	case len(a.Maintenance) > maxNoticeBytes || !utf8.ValidString(a.Maintenance):
		return refuse(CodeInvalid, "application %s: a maintenance text must be UTF-8 text of at most %d bytes", a.Name, maxNoticeBytes)
	}
	for _, host := range a.Hosts {
		name, path, below := strings.Cut(host, "/")
		if err := checkHostPath(path, level); below && err != nil {
			return err
		}
		isAny := name == AnyHost && level >= LevelAnyHost
		if !ValidHost(name) && !isAny {
			return refuse(CodeInvalid, "%q is not a valid host; use a name such as app.example.com or *.example.com, without a port, "+
				"and in the form xn--... if it has non-ASCII letters", clip(host, 64))
		}
	}
	for _, p := range a.Engines {
		if p == "" || len(p) > MaxNameBytes || strings.Trim(p, "abcdefghijklmnopqrstuvwxyz0123456789-.*?") != "" {
			return refuse(CodeInvalid, "%q is not a valid pattern of engines' names: use a-z, 0-9, '-', '.', * and ?", clip(p, 64))
		}
	}
	for _, fields := range [][]Pair{a.Request, a.Answer} {
		if err := checkHeaders(fields); err != nil {
			return err
		}
	}
	hosts := make([]string, len(a.Hosts))
	for i, host := range a.Hosts {
		name, path, below := strings.Cut(host, "/")
		hosts[i] = unicode15.ToLower(name)
		if below {
			hosts[i] += "/" + path
		}
	}
	a.Hosts, a.Engines = sortedUnique(hosts), sortedUnique(a.Engines)
	return a.normalizeSettings(level)
}

func (a *Application) normalizeSettings(level uint32) *Error {
	known := settingsAt(level)
	out := make([]Pair, 0, len(a.Settings))
	for _, p := range a.Settings {
		canon, err := known.canonical(level, p.Key, p.Value)
		from, possible := applicationSettingLevel(p.Key)
		switch {
		case err != nil:
			return err
		// Levels below levelApplications have no applications, so they are checked as if they were that level.
		case !possible || from > max(level, levelApplications):
			return refuse(CodeInvalid, "setting %s cannot be set per application: use usher setting set", p.Key)
		}
		out = append(out, Pair{p.Key, canon})
	}
	slices.SortFunc(out, func(a, b Pair) int { return strings.Compare(a.Key, b.Key) })
	for i := 1; i < len(out); i++ {
		if out[i].Key == out[i-1].Key {
			return refuse(CodeInvalid, "setting %q is listed twice", out[i].Key)
		}
	}
	a.Settings = out
	return nil
}

// checkHostPath validates what follows the first slash in an application's host.
func checkHostPath(path string, level uint32) *Error {
	checked, dots := path, ""
	if level >= LevelWellKnown {
		dots = "; only /.well-known/ may begin with a dot"
		if strings.HasPrefix(path, ".well-known/") {
			checked = path[1:]
		}
	}

	if level >= levelSignIn && ValidPrefix(checked) {
		return nil
	}
	return refuse(CodeInvalid,
		"%q: a path must begin and end with '/', and its segments may contain only letters, digits and -._~, such as /wiki/%s",
		clip("/"+path, 64), dots)
}

// ValidPrefix accepts a sequence of simple path segments, each ending in a slash. It rejects anything that engines could interpret
// in different ways.
func ValidPrefix(path string) bool {
	if len(path) > 128 || !strings.HasSuffix(path, "/") {
		return false
	}
	for word := range strings.SplitSeq(strings.TrimSuffix(path, "/"), "/") {
		// A leading dot also excludes the segments "." and "..". Trim leaves something only if the word has another character.
		if word == "" || word[0] == '.' || strings.Trim(word, "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789-._~") != "" {
			return false
		}
	}
	return true
}

// ValidHost reports whether s is a host name, optionally preceded by "*.". Uppercase letters are allowed.
func ValidHost(s string) bool {
	name := strings.TrimPrefix(s, "*.")
	return name != "" && len(name) <= 253 &&
		strings.Trim(name, "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789-._") == "" &&
		name[0] != '.' && name[len(name)-1] != '.' && !strings.Contains(name, "..")
}

func checkHeaders(fields []Pair) *Error {
	if len(fields) > maxApplicationFields {
		return refuse(CodeInvalid, "an application changes at most %d headers in each direction", maxApplicationFields)
	}

	for i, f := range fields {
		switch {
		case f.Key == "" || len(f.Key) > MaxNameBytes ||
			strings.Trim(f.Key, "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789-") != "":
			return refuse(CodeInvalid, "%q is not a valid name for a header: use letters, digits and '-'", clip(f.Key, 64))
		case len(f.Value) > maxHeaderBytes || !isTrimmedLine(f.Value):
			return refuse(CodeInvalid, "header %s: the value must be one line of at most %d bytes, without spaces around it",
				f.Key, maxHeaderBytes)
		case slices.ContainsFunc(fields[:i], func(other Pair) bool { return unicode15.EqualFold(other.Key, f.Key) }):
			return refuse(CodeInvalid, "header %s is listed twice", f.Key)
		}
	}
	return nil
}

// RemoveApplication deletes an application and its grants. Its hosts and engines return to the default application.
type RemoveApplication struct {
	Name string
	If   Match
}

func (*RemoveApplication) kind() Kind                       { return KindRemoveApplication }
func (c *RemoveApplication) auditSummary() (string, string) { return c.Name, "" }

func (c *RemoveApplication) apply(t *tx) *Error {
	old := get[*Application](t.txn, tableApplications, c.Name)
	if old == nil {
		return refuse(CodeNotFound, "there is no application %q", clip(c.Name, 64))
	}
	if err := match(c.If, old.Meta, "application "+c.Name); err != nil {
		return err
	}
	t.del(tableApplications, old)
	t.forgetReplacedEngines(old, nil)
	t.revokeUserTokens(func(k *UserToken) bool { return k.Application == c.Name })
	for _, g := range grantsIn(t.txn) {
		if g.Application == c.Name {
			t.del(tableGrants, g)
		}
	}
	return nil
}

func (a *Application) auditFields() []auditField {
	pairs := func(all []Pair) string { return joined(all, func(p Pair) string { return p.Key + "=" + p.Value }) }
	return []auditField{
		{"hosts", strings.Join(a.Hosts, ",")}, {"engines", strings.Join(a.Engines, ",")}, {"maintenance", strings.Join(unicode15.Fields(a.Maintenance), " ")}, {"seats", fmt.Sprint(a.Seats)},
		{"request_headers", pairs(a.Request)}, {"answer_headers", pairs(a.Answer)}, {"settings", joined(a.Settings, func(p Pair) string { return p.Key + "=" + settingAuditText(p.Key, p.Value) })},
		{"engine_urls", strings.Join(a.EngineURLs, ",")}, {"engine_nodes", strings.Join(a.EngineNodes, ",")},
		{"engine_tags", strings.Join(a.EngineTags, ",")},
	}
}

var _ auditedRow = (*Application)(nil)
