package projection

import (
	"cmp"
	"errors"
	"fmt"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/auth/assertion"
	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/door"
	"github.com/ushercluster/usher/agent/door/branding"
	"github.com/ushercluster/usher/agent/door/circuit"
	"github.com/ushercluster/usher/agent/engine"
	"github.com/ushercluster/usher/agent/license"
	"github.com/ushercluster/usher/agent/placement"
	"github.com/ushercluster/usher/agent/placement/document"
	"github.com/ushercluster/usher/agent/placement/rules"
	"github.com/ushercluster/usher/fsm"
)

// allSettings returns the door settings of the default application, with those of all other applications attached.
func (p *Projection) allSettings(v fsm.View) (*door.Settings, error) {
	all := v.Owners()
	p.inputs.owners = newOwners(all)
	p.readGrants(v)
	set, err := doorSettings(v, nil)
	if err != nil {
		return nil, err
	}
	set.Assertion = p.assertionSettings(v, fsm.DefaultApplication)
	set.SignIn = p.signInSettings(v, nil)
	set.Gate = p.gateSettings(v, set.SignIn)
	set.Grants = p.grantsOf(v, nil)
	if usesForwardAuth(v) {
		set.User = p.forwardAuthSettings(v)
	}
	var others []*door.Settings
	for _, a := range all {
		own, err := p.applicationSettings(v.For(a), a)
		if err != nil {
			return nil, fmt.Errorf("application %s: %w", a.Name, err)
		}
		own.Gate = set.Gate
		others = append(others, own)
	}
	set.AddApplications(others, p.inputs.owners.name)
	return set, nil
}

// applicationSettings returns the door settings of an application other than the default one. v must be the application's view.
func (p *Projection) applicationSettings(v fsm.View, a *fsm.Application) (*door.Settings, error) {
	set, err := doorSettings(v, a)
	if err != nil {
		return nil, err
	}
	set.User.Identify, set.SignIn = p.newIdentifier(v).Name, p.signInSettings(v, a)
	if usesForwardAuth(v) {
		set.User = p.forwardAuthSettings(v)
	}
	set.Assertion, set.Grants = p.assertionSettings(v, a.Name), p.grantsOf(v, a)
	set.Application = door.ApplicationSettings{
		Name: a.Name, Hosts: a.Hosts, StripPrefix: v.Bool("door.strip_prefix"), Maintenance: a.Maintenance, Request: headerChanges(a.Request), Answer: headerChanges(a.Answer),
	}
	return set, nil
}

func headerChanges(fields []fsm.Pair) []door.HeaderChange {
	var out []door.HeaderChange
	for _, f := range fields {
		out = append(out, door.ChangeHeader(f.Key, f.Value))
	}
	return out
}

// doorSettings reads the settings that the door uses. a is nil for the default application, and v must be a's view.
func doorSettings(v fsm.View, a *fsm.Application) (*door.Settings, error) {
	strategy, err := placement.ParseStrategy(v.Text("placement.strategy"))
	if err != nil {
		return nil, err
	}
	s := &door.Settings{
		User: userField(v), Identity: identityHeaders(v.List(identityHeadersKey)), Portal: portalSettings(v, a), Rewrite: rewriteSettings(v),
		Session: door.SessionSettings{
			Scope:            door.Scope(v.Text("session.scope")),
			IdleTimeout:      v.Duration("session.idle_timeout"),
			MaxLife:          v.Duration("session.max_life"),
			SameSite:         sameSite(v.Text("session.same_site")),
			ClientKeyHeader:  v.Text("door.client_key_header"),
			ClientKeyQuery:   v.Text("door.client_key_query"),
			ClientKeyAddress: v.Bool("door.client_key_address"),
			Names:            document.NamesIn(v),
		},
		Place: door.PlaceSettings{
			Strategy:             strategy,
			AskTimeout:           v.Duration("placement.ask_timeout"),
			FailAfter:            v.Duration("engine.fail_after"),
			NodeFailAfter:        v.Duration("node.fail_after"),
			MaxSessionsPerEngine: int(v.Int("engine.max_sessions")),
			SlowStart:            v.Duration("placement.slow_start"),
			MemoryReserve:        int(v.Int("placement.memory_reserve")),
			Circuit: circuit.Settings{
				Failures: int(v.Int("engine.circuit_failures")), Pause: v.Duration("engine.circuit_pause"),
			},
		},
		Traffic: door.TrafficSettings{
			HeadTimeout:              v.Duration("door.head_timeout"),
			AnswerIdle:               v.Duration("door.answer_idle_timeout"),
			BodyIdle:                 v.Duration("door.body_idle_timeout"),
			KeepAlive:                v.Duration("door.keep_alive_timeout"),
			MaxBodyBytes:             v.Int("door.max_body_bytes"),
			MaxConnections:           int(v.Int("door.max_connections")),
			MaxConnectionsPerAddress: int(v.Int("door.max_connections_per_address")),
			WebSocketPing:            v.Duration("door.websocket_ping"),
			WebSocketIdle:            v.Duration("door.websocket_idle"),
			WebSocketIdleWarning:     v.Duration("door.websocket_idle_warning"),
		},
		Look:           branding.In(v),
		OwnPath:        v.Text("door.own_path"),
		HSTS:           v.Duration("door.hsts"),
		Compress:       v.Bool("door.compress"),
		HTTP2:          v.Bool("door.http2"),
		HSTSSubdomains: v.Bool("door.hsts_subdomains"),
		PublicPort:     int(v.Int("door.public_port")),
		Guard:          door.NewGuard(v.List("door.methods"), int(v.Int("door.rate_limit")), int(v.Int("door.rate_burst"))),
		ShowNode:       v.Bool("door.show_node"),
		AccessLog:      door.Access(v.Text("door.access_log")),
		AccessFormat:   door.AccessFormat(v.Text("door.access_log_format")),
		AccessSample:   int(v.Int("door.access_log_sample")),
		ShutdownDelay:  v.Duration("door.shutdown_delay"),
		ShutdownGrace:  v.Duration("door.shutdown_grace"),
	}
	if strategy.Needs().Document { // one browser's documents may be on different engines
		s.Session.Scope = door.ScopeDocument
	}
	if s.Session.IdleByDocument, err = limitsOf(v, a, "session.idle_timeout_by_document", s.Session.Names); err != nil {
		return nil, err
	}
	if s.Session.LifeByDocument, err = limitsOf(v, a, "session.max_life_by_document", s.Session.Names); err != nil {
		return nil, err
	}
	for _, name := range v.List("door.access_log_redact") {
		s.Redact = append(s.Redact, strings.ToLower(name))
	}
	for _, text := range v.DocumentPatterns(a) {
		p, err := door.ParsePattern(text)
		if err != nil {
			return nil, fmt.Errorf("setting door.document_patterns: %w", err)
		}
		s.Session.Documents = append(s.Session.Documents, p.In(s.Session.Names))
	}
	if s.WebSocketOrigins, err = door.ParseOrigins(v.List("door.websocket_origins")); err != nil {
		return nil, fmt.Errorf("setting door.websocket_origins: %w", err)
	}
	s.TrustedNetworks, s.AllowNetworks = v.Networks("door.trusted_networks"), v.Networks("door.allow_networks")
	return s, nil
}

// limitsOf reads a list of per-document limits. The cluster's list refers to an application's documents as NAME:DOCUMENT. In the
// application's own list, the NAME: prefix is optional.
func limitsOf(v fsm.View, a *fsm.Application, key string, names document.Names) ([]door.DocumentLimit, error) {
	before := ""
	if a != nil && slices.ContainsFunc(a.Settings, func(p fsm.Pair) bool { return p.Key == key }) {
		before = a.DocumentKey("")
	}
	return documentLimits(key, v.List(key), names, before)
}

// documentLimits parses PATTERN=DURATION entries. Durations have the same range as the corresponding setting for all documents.
// before is a prefix of document keys that the patterns may omit.
func documentLimits(key string, list []string, names document.Names, before string) ([]door.DocumentLimit, error) {
	spec, _ := fsm.SchemaOf(strings.TrimSuffix(key, "_by_document"))
	var out []door.DocumentLimit
	for _, text := range list {
		at := strings.LastIndexByte(text, '=')
		if at <= 0 {
			return nil, fmt.Errorf("setting %s: %.64q is not valid; use PATTERN=DURATION, such as Kiosk*=5m", key, text)
		}
		pattern, value := strings.TrimSpace(text[:at]), strings.TrimSpace(text[at+1:])
		d, err := time.ParseDuration(value)
		if err != nil || int64(d) < spec.Min || int64(d) > spec.Max || pattern == "" || len(pattern) > rules.MaxResource {
			return nil, fmt.Errorf("setting %s: %.64q: the pattern must have 1 to %d bytes, and the limit must be %s", key, text, rules.MaxResource, spec.Range())
		}
		pattern = strings.TrimPrefix(names.Key(pattern), before)
		fits := func(document string) bool { // normalizes the key again, because it may predate document.ignore_case
			return rules.Matches(pattern, strings.TrimPrefix(names.Key(document), before))
		}
		out = append(out, door.DocumentLimit{Fits: fits, Limit: d})
	}
	return out, nil
}

// validOwnPath reports whether p is valid for door.own_path. Only lowercase is allowed, so that a case-insensitive engine cannot
// serve the same path under another spelling.
func validOwnPath(p string) bool {
	if len(p) < 3 || p[0] != '/' || p[len(p)-1] != '/' {
		return false
	}
	word := p[1 : len(p)-1]
	return word != "." && word != ".." && word != ".well-known" && strings.Trim(word, "abcdefghijklmnopqrstuvwxyz0123456789.-_~") == ""
}

// userField returns the header or cookie that identifies the user of a request.
func userField(v fsm.View) door.UserSettings {
	switch source, cookie := v.Text("user.source"), v.Text("user.jwt_cookie"); {
	case source == "header":
		return door.UserHeader(v.Text("user.header"), true)
	case source == "jwt" && cookie != "":
		return door.UserCookie(cookie)
	case source == "jwt":
		return door.UserHeader(v.Text("user.jwt_header"), false)
	}
	return door.UserSettings{}
}

// rewriteSettings returns how engines' responses are rewritten, or nil if they are not.
func rewriteSettings(v fsm.View) *door.RewriteSettings {
	s := door.RewriteSettings{Redirects: v.Bool("door.rewrite_redirects"), Cookies: door.CookieForm(v.Text("door.engine_cookies"))}
	if s.Cookies == door.CookiesKept && !s.Redirects {
		return nil
	}
	return &s
}

func sameSite(s string) http.SameSite {
	switch s {
	case "strict":
		return http.SameSiteStrictMode
	case "none":
		return http.SameSiteNoneMode
	}
	return http.SameSiteLaxMode
}

func engineTiming(v fsm.View) engine.Timing {
	return engine.Timing{
		Interval:      v.Duration("engine.health_interval"),
		Timeout:       v.Duration("engine.health_timeout"),
		FailThreshold: int(v.Int("engine.health_failures")),
		PassThreshold: int(v.Int("engine.health_passes")),
		FailAfter:     v.Duration("engine.fail_after"),
	}
}

func engineDriver(v fsm.View) engine.DriverSettings {
	return engine.DriverSettings{
		Driver: v.Text("engine.driver"), Cores: int(v.Int("engine.cores")),
		MetricsPath: v.Text("engine.metrics_path"), LoadMetric: v.Text("engine.load_metric"), DocumentsMetric: v.Text("engine.documents_metric"),
	}
}

// checkDriverSetting checks the syntax of the settings of the metrics driver.
func checkDriverSetting(key, canon string) (err error) {
	switch {
	case canon == "":
	case key == "engine.load_metric":
		_, err = engine.ParseLoadMetric(canon)
	case key == "engine.documents_metric":
		_, err = engine.ParseDocumentsMetric(canon)
	case key == "engine.metrics_path":
		err = engine.CheckMetricsPath(canon)
	}
	return err
}

// validateSetting checks a value against the schema, and checks syntax that the schema does not cover, such as patterns. Settings
// are validated before they are proposed, so that a typo never reaches a door.
func validateSetting(key, value string) error {
	canon, err := value, error(nil)
	if spec, _ := fsm.SchemaOf(key); spec.Type != fsm.TypeSecret {
		canon, err = fsm.Canonical(key, value)
	}
	if err != nil {
		return err
	}
	if err := cmp.Or(checkUserSetting(key, canon), checkForwardAuthSetting(key, canon), checkAssertionSetting(key, canon), checkPortalSetting(key, canon), checkFramesSetting(key, canon), checkProxySetting(key, canon), checkDriverSetting(key, canon), branding.Check(key, canon)); err != nil {
		return &fsm.Error{Code: fsm.CodeInvalid, Message: fmt.Sprintf("setting %s: %v", key, err)}
	}
	switch key {
	case "door.websocket_origins":
		if _, err := door.ParseOrigins(strings.FieldsFunc(canon, func(r rune) bool { return r == ',' })); err != nil {
			return &fsm.Error{Code: fsm.CodeInvalid, Message: fmt.Sprintf("setting %s: %v", key, err)}
		}
		return nil
	case "session.idle_timeout_by_document", "session.max_life_by_document":
		if canon == "" {
			return nil
		}
		if _, err := documentLimits(key, strings.Split(canon, ","), document.Names{}, ""); err != nil {
			return &fsm.Error{Code: fsm.CodeInvalid, Message: err.Error()}
		}
		return nil
	case "door.methods":
		if strings.Trim(canon, "ABCDEFGHIJKLMNOPQRSTUVWXYZ-,") != "" {
			return &fsm.Error{Code: fsm.CodeInvalid, Message: fmt.Sprintf("setting %s: %.64q: methods must be uppercase, such as GET,POST", key, canon)}
		}
		return nil
	case "engine.health_probe":
		if canon == "" {
			return nil
		}
		if _, err := engine.ParseProbe(canon); err != nil {
			return &fsm.Error{Code: fsm.CodeInvalid, Message: fmt.Sprintf("setting %s: %v", key, err)}
		}
		return nil
	case "door.own_path":
		if !validOwnPath(canon) {
			return &fsm.Error{Code: fsm.CodeInvalid, Message: fmt.Sprintf(
				"setting %s: %.64q: use one path segment between slashes, such as /usher/; it may contain a-z, 0-9 and .-_~, and "+
					"must not be /.well-known/", key, canon)}
		}
		return nil
	case "license.aliases", "license.trusted_keys":
		if err := checkLicenseSetting(key, canon); err != nil {
			return &fsm.Error{Code: fsm.CodeInvalid, Message: fmt.Sprintf("setting %s: %v", key, err)}
		}
		return nil
	case "door.document_patterns":
	default:
		return nil
	}
	for text := range strings.SplitSeq(canon, ",") {
		if text == "" {
			continue
		}
		if _, err := door.ParsePattern(text); err != nil {
			return &fsm.Error{Code: fsm.CodeInvalid, Message: fmt.Sprintf("setting %s: %v", key, err)}
		}
	}
	return nil
}

// ValidateSetting validates a setting's value, including checks that depend on the state. For example, it rejects a
// cluster.allow_networks that would lock out one of the cluster's nodes.
func (p *Projection) ValidateSetting(key, value string) error {
	if err := validateSetting(key, value); err != nil {
		return err
	}
	if name := strings.TrimSpace(value); key == signInProvider && name != "" && p.View().Provider(name) == nil {
		return &fsm.Error{Code: fsm.CodeInvalid, Message: fmt.Sprintf("setting %s: there is no provider %.64q: add it with usher provider add", key, name)}
	}
	if key != allowNetworks {
		return nil
	}
	canon, err := fsm.Canonical(key, value)
	if err != nil || canon == "" {
		return err
	}
	allowed := fsm.Networks(canon)
	for _, n := range p.View().Nodes() {
		addr, err := netip.ParseAddrPort(n.Addr)
		if err == nil && !slices.ContainsFunc(allowed, func(p netip.Prefix) bool { return p.Contains(addr.Addr().Unmap()) }) {
			return &fsm.Error{Code: fsm.CodeInvalid, Message: fmt.Sprintf(
				"setting %s: node %s would be locked out, because its address %s is not in these networks; add its network", key, n.Name, addr.Addr())}
		}
	}
	return nil
}

// ValidateApplication performs the checks that package fsm cannot. It validates the application's settings, and rejects overrides
// of headers that usher sets itself.
func (p *Projection) ValidateApplication(a *fsm.Application) error {
	for _, s := range a.Settings {
		if err := p.ValidateSetting(s.Key, s.Value); err != nil {
			return err
		}
	}
	c, err := assertion.In(p.View().For(a), a.Name)
	if err != nil {
		return &fsm.Error{Code: fsm.CodeInvalid, Message: err.Error()}
	}
	for _, f := range a.Request {
		if slices.ContainsFunc(c.Headers, func(name string) bool { return strings.EqualFold(name, f.Key) }) {
			return &fsm.Error{Code: fsm.CodeInvalid, Message: fmt.Sprintf("cannot override header %s, because engine.identity uses it to pass the user's identity to engines", f.Key)}
		}
	}
	for _, f := range slices.Concat(a.Request, a.Answer) {
		name := strings.ToLower(f.Key)
		if slices.Contains(reservedHeaders(), name) || slices.Contains([]string{"date", "set-cookie", "strict-transport-security"}, name) ||
			strings.HasPrefix(name, "x-usher-") || strings.HasPrefix(name, "sec-websocket-") || strings.HasPrefix(name, "proxy-") {
			return &fsm.Error{Code: fsm.CodeInvalid, Message: fmt.Sprintf("header %s is reserved for HTTP or for usher and cannot be changed", f.Key)}
		}
	}
	return nil
}

// allowNetworks is the setting that says from where the cluster port hears connections.
const allowNetworks = "cluster.allow_networks"

const noticeSettings = "settings"

// applySettings applies changed settings to the door (from its next request), the engines' health probes and the log level.
func (p *Projection) applySettings(v fsm.View) {
	rows, applications, providers := v.SettingRows(), v.Applications(), v.Providers()
	if p.inputs.applied && slices.Equal(rows, p.inputs.settings) && slices.Equal(applications, p.inputs.applications) && slices.Equal(providers, p.inputs.providers) &&
		slices.Equal(v.Grants(), p.inputs.grants.rows) && slices.Equal(v.SeatGroups(), p.inputs.grants.seats) {
		return
	}
	p.inputs.settings, p.inputs.applications, p.inputs.applied = rows, applications, true
	p.port.Allow(v.Networks(allowNetworks))
	p.applyEgress(v)
	p.applyUser(v) // must be done before the door starts reading a new header or cookie
	p.applyProvider(v, providers)
	if s, err := p.allSettings(v); err != nil {
		p.Log.Error().Err(err).Msg("cannot apply the settings; the previous ones stay in effect")
		p.Notices.Keep(noticeSettings, "this node cannot apply the current settings; it keeps the previous ones, but rejects all users after a restart: "+err.Error(), p.Now())
	} else {
		p.Notices.Clear(noticeSettings)
		p.settings.Store(s)
	}
	for _, e := range p.engines {
		owner := fsm.OwnerOf(applications, e.Name())
		e.SetDriver(engineDriver(v.For(owner)))
		if err := errors.Join(e.SetTiming(engineTiming(v.For(owner))), e.SetProbe(v.HealthProbe(owner))); err != nil {
			p.Log.Error().Err(err).Str(logs.Engine, e.Name()).Msg("cannot apply an engine's health check settings")
		}
	}
	// The log level that the agent was started with applies unless log.level is set for the cluster.
	if row := v.SettingRow("log.level"); row != nil && p.level != nil {
		if l, err := logs.ParseLevel(row.Value); err == nil {
			p.level.Set(l)
		}
	} else if p.level != nil {
		p.level.Set(p.startLevel)
	}
}

// checkLicenseSetting validates license.aliases or license.trusted_keys.
func checkLicenseSetting(key, canon string) error {
	if canon == "" {
		return nil
	}
	list := strings.Split(canon, ",")
	if key == "license.aliases" {
		_, err := license.ParseAliases(list)
		return err
	}
	for _, signer := range list {
		if err := license.CheckPublic(signer); err != nil {
			return err
		}
	}
	return nil
}

// LongestSession returns the maximum session lifetime across all applications and documents.
func LongestSession(v fsm.View) time.Duration {
	longest := longestSession(v)
	for _, a := range v.Applications() {
		longest = max(longest, longestSession(v.For(a)))
	}
	return longest
}

func longestSession(v fsm.View) time.Duration {
	longest := v.Duration("session.max_life")
	own, err := documentLimits("session.max_life_by_document", v.List("session.max_life_by_document"), document.Names{}, "")
	if err != nil {
		return longest
	}
	for _, l := range own {
		longest = max(longest, l.Limit)
	}
	return longest
}
