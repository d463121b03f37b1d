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
	"github.com/ushercluster/usher/agent/base/glob"
	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/base/mail"
	"github.com/ushercluster/usher/agent/door"
	"github.com/ushercluster/usher/agent/door/balancer"
	"github.com/ushercluster/usher/agent/door/branding"
	"github.com/ushercluster/usher/agent/door/circuit"
	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/agent/engine"
	"github.com/ushercluster/usher/agent/engine/static"
	"github.com/ushercluster/usher/agent/license"
	"github.com/ushercluster/usher/agent/node/config"
	"github.com/ushercluster/usher/agent/placement"
	"github.com/ushercluster/usher/agent/placement/document"
	"github.com/ushercluster/usher/agent/placement/rules"
	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/peer"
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
	set.Application.Request = compressionOff(v, nil)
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
	set.AddConsole(v.ConsoleHost())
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
	set.Application = applicationAddresses(v, a)
	set.Application.Maintenance = a.Maintenance
	set.Application.Request = append(compressionOff(v, a), headerChanges(a.Request)...)
	set.Application.Answer = headerChanges(a.Answer)
	return set, nil
}

// applicationAddresses returns the settings that decide which requests are for an application, and with which path. v must be its view.
func applicationAddresses(v fsm.View, a *fsm.Application) door.ApplicationSettings {
	out := door.ApplicationSettings{
		Name: a.Name, Hosts: a.Hosts, StripPrefix: fsm.DoorStripPrefix.In(v), DocumentHosts: documentHosts(a),
		RedirectRoot: fsm.DoorRedirectRoot.In(v),
	}
	if library, _ := a.Library(); library != "" {
		out.IndexFile = static.IndexFile
		out.NotFoundPath = v.Prefixes(a)[0] + "/" + static.NotFoundFile // All of its hosts have the same prefix.
	}
	if a.HasAnyHost() {
		out.NamedHosts = v.NamedHosts()
	}
	return out
}

// compressionOff returns the header that turns off the compression of apps, if an operator has set door.compress to false. The default
// has the same value, but applies only to the door. v must be a's view.
func compressionOff(v fsm.View, a *fsm.Application) []door.HeaderChange {
	const key = string(fsm.DoorCompress)
	if fsm.DoorCompress.In(v) || !a.HasSetting(key) && v.SettingRow(key) == nil {
		return nil
	}
	return []door.HeaderChange{door.ChangeHeader(engine.HeaderCompress, engine.CompressOff)}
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
	strategy, err := placement.ParseStrategy(fsm.PlacementStrategy.In(v))
	if err != nil {
		return nil, err
	}
	s := &door.Settings{
		User: userField(v, a), Identity: identityHeaders(fsm.DoorIdentityHeaders.In(v)),
		Portal: portalSettings(v, a), Rewrite: rewriteSettings(v), Published: v.Published(a), EnginePrefix: v.EnginePrefix(a),
		HTTPS: v.HTTPS(a), HTTPSPending: v.HTTPSPending(a), HTTPSPort: int(fsm.DoorHTTPSPort.In(v)),
		Session: door.SessionSettings{
			Scope:            door.Scope(fsm.SessionScope.In(v)),
			IdleTimeout:      fsm.SessionIdleTimeout.In(v),
			MaxLife:          fsm.SessionMaxLife.In(v),
			SocketLife:       socketLife(v, a),
			Affinity:         fsm.SessionAffinity.In(v),
			SaveEvery:        fsm.SessionSaveEvery.In(v),
			SameSite:         sameSite(fsm.SessionSameSite.In(v)),
			LastingCookies:   v.ApplicationKind() == fsm.ServesApps,
			ServesPages:      v.ApplicationKind() == fsm.ServesPages,
			ReloadsMove:      v.ApplicationKind() == fsm.ServesPages && fsm.SessionAffinity.In(v) == 0 && strategy.Needs().Usage,
			ClientKeyHeader:  fsm.DoorClientKeyHeader.In(v),
			ClientKeyQuery:   fsm.DoorClientKeyQuery.In(v),
			ClientKeyAddress: fsm.DoorClientKeyAddress.In(v),
			Names:            document.NamesIn(v),
		},
		Place: balancer.Settings{
			Strategy:             strategy,
			AskTimeout:           fsm.PlacementAskTimeout.In(v),
			FailAfter:            fsm.EngineFailAfter.In(v),
			NodeFailAfter:        fsm.NodeFailAfter.In(v),
			Hold:                 fsm.SessionHold.In(v),
			MaxSessionsPerEngine: int(fsm.EngineMaxSessions.In(v)),
			SlowStart:            fsm.PlacementSlowStart.In(v),
			MemoryReserve:        int(fsm.PlacementMemoryReserve.In(v)),
			Circuit: circuit.Settings{
				Failures: int(fsm.EngineCircuitFailures.In(v)), Pause: fsm.EngineCircuitPause.In(v),
			},
		},
		Traffic: door.TrafficSettings{
			HeadTimeout:              fsm.DoorHeadTimeout.In(v),
			AnswerIdle:               fsm.DoorAnswerIdleTimeout.In(v),
			BodyIdle:                 fsm.DoorBodyIdleTimeout.In(v),
			OutlastsOutages:          !isSet(v, a, string(fsm.DoorBodyIdleTimeout)),
			KeepAlive:                fsm.DoorKeepAliveTimeout.In(v),
			MaxBodyBytes:             fsm.DoorMaxBodyBytes.In(v),
			MaxConnections:           int(fsm.DoorMaxConnections.In(v)),
			MaxConnectionsPerAddress: int(fsm.DoorMaxConnectionsPerAddress.In(v)),
			WebSocketPing:            fsm.DoorWebSocketPing.In(v),
			WebSocketIdle:            fsm.DoorWebSocketIdle.In(v),
			WebSocketIdleWarning:     fsm.DoorWebSocketIdleWarning.In(v),
		},
		Look:           branding.In(v),
		URLHeader:      http.CanonicalHeaderKey(fsm.DoorURLHeader.In(v)),
		OwnPath:        fsm.DoorOwnPath.In(v),
		HSTS:           fsm.DoorHSTS.In(v),
		Compress:       fsm.DoorCompress.In(v),
		HTTP2:          fsm.DoorHTTP2.In(v),
		HSTSSubdomains: fsm.DoorHSTSSubdomains.In(v),
		PassPreflights: fsm.DoorPassPreflights.In(v),
		PublicPort:     int(fsm.DoorPublicPort.In(v)),
		Guard:          door.NewGuard(fsm.DoorMethods.In(v), int(fsm.DoorRateLimit.In(v)), int(fsm.DoorRateBurst.In(v))),
		ShowNode:       fsm.DoorShowNode.In(v),
		AccessLog:      door.Access(fsm.DoorAccessLog.In(v)),
		AccessFormat:   door.AccessFormat(fsm.DoorAccessLogFormat.In(v)),
		AccessSample:   int(fsm.DoorAccessLogSample.In(v)),
		ShutdownDelay:  fsm.DoorShutdownDelay.In(v),
		ShutdownGrace:  fsm.DoorShutdownGrace.In(v),
	}
	// This strategy may place one browser's documents on different engines, so each document needs its own session.
	// Qlik Sense allows a user only five sessions, and ties each WebSocket to a token that is fetched from a URL without an app. One
	// session is enough, because Sense's proxy reaches all engines, and usher's load-balancing hook places each app.
	if strategy.Needs().Document && !isSense(v) {
		s.Session.Scope = door.ScopeDocument
	}
	if s.Session.IdleByDocument, err = limitsOf(v, a, fsm.SessionIdleTimeoutByDocument, s.Session.Names); err != nil {
		return nil, err
	}
	if s.Session.LifeByDocument, err = limitsOf(v, a, fsm.SessionMaxLifeByDocument, s.Session.Names); err != nil {
		return nil, err
	}
	for _, name := range fsm.DoorAccessLogRedact.In(v) {
		s.Redact = append(s.Redact, strings.ToLower(name))
	}
	for _, text := range v.DocumentPatterns(a) {
		p, err := door.ParsePattern(text)
		if err != nil {
			return nil, fmt.Errorf("setting door.document_patterns: %w", err)
		}
		s.Session.Documents = append(s.Session.Documents, p.In(s.Session.Names))
	}
	s.Session.Documents = door.WithQlikViewData(s.Session.Documents)
	if s.WebSocketOrigins, err = door.ParseOrigins(fsm.DoorWebSocketOrigins.In(v)); err != nil {
		return nil, fmt.Errorf("setting door.websocket_origins: %w", err)
	}
	s.TrustedNetworks, s.AllowNetworks = fsm.DoorTrustedNetworks.In(v), fsm.DoorAllowNetworks.In(v)
	return s, nil
}

// limitsOf reads a list of per-document limits. The cluster's list refers to an application's documents as NAME:DOCUMENT. In the
// application's own list, the NAME: prefix is optional.
func limitsOf(v fsm.View, a *fsm.Application, key fsm.ListKey, names document.Names) ([]session.DocumentLimit, error) {
	before := ""
	if a.HasSetting(string(key)) {
		before = a.DocumentKey("")
	}
	return documentLimits(string(key), key.In(v), names, before)
}

// documentLimits parses PATTERN=DURATION entries. Durations have the same range as the corresponding setting for all documents.
// before is a prefix of document keys that the patterns may omit.
func documentLimits(key string, list []string, names document.Names, before string) ([]session.DocumentLimit, error) {
	spec, _ := fsm.SchemaOf(strings.TrimSuffix(key, "_by_document"))
	var out []session.DocumentLimit
	for _, text := range list {
		pattern, value, ok := strings.CutLast(text, "=")
		if !ok || pattern == "" {
			return nil, fmt.Errorf("setting %s: %.64q is not valid; use PATTERN=DURATION, such as Kiosk*=5m", key, text)
		}
		pattern, value = strings.TrimSpace(pattern), strings.TrimSpace(value)
		d, err := peer.ParseDuration(value)
		if err != nil || int64(d) < spec.Min || int64(d) > spec.Max || pattern == "" || len(pattern) > rules.MaxResource {
			return nil, fmt.Errorf("setting %s: %.64q: the pattern must have 1 to %d bytes, and the limit must be %s", key,
				text, rules.MaxResource, spec.Range())
		}
		pattern = strings.TrimPrefix(names.Key(pattern), before)
		fits := func(document string) bool { // normalizes the key again, because it may predate document.ignore_case
			return glob.Matches(pattern, strings.TrimPrefix(names.Key(document), before))
		}
		out = append(out, session.DocumentLimit{Fits: fits, Limit: d})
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

// userField returns the header or cookie that identifies the users of an application (nil for the default one).
func userField(v fsm.View, a *fsm.Application) (field door.UserSettings) {
	switch source, cookie := fsm.UserSource.In(v), fsm.UserJWTCookie.In(v); {
	case source == fsm.SourceHeader:
		field = door.UserHeader(fsm.UserHeader.In(v), true)
	case source == fsm.SourceJWT && cookie != "":
		field = door.UserCookie(cookie)
	case source == fsm.SourceJWT:
		field = door.UserHeader(fsm.UserJWTHeader.In(v), false)
		field.StreamLife = fsm.SignInLife.In(v)
	default:
		return field
	}

	field.Required = v.Access(a) == fsm.ToSignedIn // Grants decide for themselves, because they may admit anyone.
	return field
}

// rewriteSettings returns how engines' responses are rewritten, or nil if they are not.
func rewriteSettings(v fsm.View) *door.RewriteSettings {
	s := door.RewriteSettings{Redirects: fsm.DoorRewriteRedirects.In(v), Cookies: door.CookieForm(fsm.DoorEngineCookies.In(v))}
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
		Interval:      fsm.EngineHealthInterval.In(v),
		Timeout:       fsm.EngineHealthTimeout.In(v),
		FailThreshold: int(fsm.EngineHealthFailures.In(v)),
		PassThreshold: int(fsm.EngineHealthPasses.In(v)),
		FailAfter:     fsm.EngineFailAfter.In(v),
		Hold:          fsm.SessionHold.In(v),
	}
}

func engineDriver(v fsm.View) engine.DriverSettings {
	return engine.DriverSettings{
		Driver: fsm.EngineDriver.In(v), Cores: int(fsm.EngineCores.In(v)),
		MetricsPath: fsm.EngineMetricsPath.In(v), LoadMetric: fsm.EngineLoadMetric.In(v), DocumentsMetric: fsm.EngineDocumentsMetric.In(v),
	}
}

// checkDriverSetting checks the syntax of the settings of the metrics driver.
func checkDriverSetting(key, canon string) (err error) {
	switch {
	case canon == "":
	case key == string(fsm.EngineLoadMetric):
		_, err = engine.ParseLoadMetric(canon)
	case key == string(fsm.EngineDocumentsMetric):
		_, err = engine.ParseDocumentsMetric(canon)
	case key == string(fsm.EngineMetricsPath):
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
		return cmp.Or(config.NotASetting(key), err)
	}
	if err := cmp.Or(
		checkUserSetting(key, canon), checkForwardAuthSetting(key, canon), checkAssertionSetting(key, canon),
		checkPortalSetting(key, canon), checkFramesSetting(key, canon), checkProxySetting(key, canon),
		checkDriverSetting(key, canon), branding.Check(key, canon), mail.CheckSetting(key, canon),
		checkACMESetting(key, canon), checkEdgeSetting(key, canon), checkDNSSetting(key, canon), checkConsoleSetting(key, canon),
		checkDocumentHostsSetting(key, canon), checkCertificateSetting(key, canon), checkURLHeaderSetting(key, canon),
		checkEnginePrefixSetting(key, canon),
	); err != nil {
		return &fsm.Error{Code: fsm.CodeInvalid, Message: fmt.Sprintf("setting %s: %v", key, err)}
	}
	switch key {
	case string(fsm.DoorWebSocketOrigins):
		if _, err := door.ParseOrigins(strings.FieldsFunc(canon, func(r rune) bool { return r == ',' })); err != nil {
			return &fsm.Error{Code: fsm.CodeInvalid, Message: fmt.Sprintf("setting %s: %v", key, err)}
		}
		return nil
	case string(fsm.SessionIdleTimeoutByDocument), string(fsm.SessionMaxLifeByDocument):
		if canon == "" {
			return nil
		}
		if _, err := documentLimits(key, strings.Split(canon, ","), document.Names{}, ""); err != nil {
			return &fsm.Error{Code: fsm.CodeInvalid, Message: err.Error()}
		}
		return nil
	case string(fsm.DoorMethods):
		if strings.Trim(canon, "ABCDEFGHIJKLMNOPQRSTUVWXYZ-,") != "" {
			return &fsm.Error{
				Code: fsm.CodeInvalid, Message: fmt.Sprintf("setting %s: %.64q: methods must be uppercase, such as GET,POST", key, canon),
			}
		}
		return nil
	case string(fsm.EngineHealthProbe):
		if canon == "" {
			return nil
		}
		if _, err := engine.ParseProbe(canon); err != nil {
			return &fsm.Error{Code: fsm.CodeInvalid, Message: fmt.Sprintf("setting %s: %v", key, err)}
		}
		return nil
	case string(fsm.DoorOwnPath):
		if !validOwnPath(canon) {
			return &fsm.Error{Code: fsm.CodeInvalid, Message: fmt.Sprintf(
				"setting %s: %.64q: use one path segment between slashes, such as /usher/; it may contain a-z, 0-9 and .-_~, and "+
					"must not be /.well-known/", key, canon)}
		}
		return nil
	case string(fsm.LicenseAliases), string(fsm.LicenseTrustedKeys):
		if err := checkLicenseSetting(key, canon); err != nil {
			return &fsm.Error{Code: fsm.CodeInvalid, Message: fmt.Sprintf("setting %s: %v", key, err)}
		}
		return nil
	case string(fsm.DoorDocumentPatterns): // checked below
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
	if key == string(fsm.DoorDocumentHosts) && value != "" {
		return &fsm.Error{Code: fsm.CodeInvalid, Message: "only an application can have " + key + "; use usher app deploy --own-host"}
	}
	return ValidateSettingIn(p.View(), key, value)
}

// ValidateSettingIn is like Projection.ValidateSetting, for any state.
func ValidateSettingIn(v fsm.View, key, value string) error {
	if err := validateSetting(key, value); err != nil {
		return err
	}
	if name := strings.TrimSpace(value); key == signInProvider && name != "" && v.Provider(name) == nil {
		return &fsm.Error{
			Code:    fsm.CodeInvalid,
			Message: fmt.Sprintf("setting %s: there is no provider %.64q: add it with usher provider add", key, name),
		}
	}
	if key != allowNetworks {
		return nil
	}
	canon, err := fsm.Canonical(key, value)
	if err != nil || canon == "" {
		return err
	}
	allowed := fsm.Networks(canon)
	for _, n := range v.Nodes() {
		addr, err := netip.ParseAddrPort(n.Addr)
		if err == nil && !slices.ContainsFunc(allowed, func(p netip.Prefix) bool { return p.Contains(addr.Addr().Unmap()) }) {
			return &fsm.Error{Code: fsm.CodeInvalid, Message: fmt.Sprintf(
				"setting %s: node %s would be locked out, because its address %s is not in these networks; add its network",
				key, n.Name, addr.Addr())}
		}
	}
	return nil
}

// ValidateApplication performs the checks that package fsm cannot. It validates the application's settings, and rejects overrides
// of headers that usher sets itself.
func (p *Projection) ValidateApplication(a *fsm.Application) error {
	return cmp.Or(ValidateEngineURLs(p.View(), a), ValidateApplicationIn(p.View(), a))
}

// ValidateApplicationIn is like Projection.ValidateApplication, for any state, but leaves out ValidateEngineURLs.
func ValidateApplicationIn(v fsm.View, a *fsm.Application) error {
	for _, host := range a.Hosts {
		if _, name, isURL := strings.Cut(host, "://"); isURL {
			name = name[:strings.IndexAny(name+"/", ":/?#")] // A port would be refused too.
			message := fmt.Sprintf("%.80q is a URL; specify only the host name, such as %.80s", host, name)
			return &fsm.Error{Code: fsm.CodeInvalid, Message: message}
		}
	}
	if err := checkNotAtConsole(v, a); err != nil {
		return err
	}
	for _, s := range a.Settings {
		if err := ValidateSettingIn(v, s.Key, s.Value); err != nil {
			return err
		}
	}
	c, err := assertion.In(v.For(a), a.Name)
	if err != nil {
		return &fsm.Error{Code: fsm.CodeInvalid, Message: err.Error()}
	}
	for _, f := range a.Request {
		if slices.ContainsFunc(c.Headers, func(name string) bool { return strings.EqualFold(name, f.Key) }) {
			return &fsm.Error{
				Code: fsm.CodeInvalid,
				Message: fmt.Sprintf("cannot override header %s, because engine.identity uses it to pass the user's identity to engines",
					f.Key),
			}
		}
	}
	for _, f := range slices.Concat(a.Request, a.Answer) {
		if isManagedHeader(f.Key) {
			return &fsm.Error{
				Code: fsm.CodeInvalid, Message: fmt.Sprintf("header %s is reserved for HTTP or for usher and cannot be changed", f.Key),
			}
		}
	}
	return nil
}

// isManagedHeader reports whether HTTP or usher itself determines a header.
func isManagedHeader(name string) bool {
	name = strings.ToLower(name)
	hasPrefix := func(prefix string) bool { return strings.HasPrefix(name, prefix) }
	return slices.Contains(append(reservedHeaders(), "date", "set-cookie", "strict-transport-security"), name) ||
		slices.ContainsFunc([]string{"x-usher-", "sec-websocket-", "proxy-"}, hasPrefix)
}

func checkURLHeaderSetting(key, canon string) error {
	switch {
	case key != string(fsm.DoorURLHeader):
	case strings.Trim(canon, "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789-") != "":
		return fmt.Errorf("%q is not the name of a header: give only the name, such as X-RSC-Request", canon)
	case isManagedHeader(canon):
		return fmt.Errorf("header %s is reserved for HTTP or for usher: choose another", canon)
	}
	return nil
}

// allowNetworks is the setting that lists the networks from which the cluster port accepts connections.
const allowNetworks = string(fsm.ClusterAllowNetworks)

const noticeSettings = "settings"

// applySettings applies changed settings to the door (from its next request), the engines' health probes and the log level.
func (p *Projection) applySettings(v fsm.View) {
	rows, applications, providers := v.SettingRows(), v.Applications(), v.Providers()
	if p.inputs.applied && slices.Equal(rows, p.inputs.settings) && slices.Equal(applications, p.inputs.applications) &&
		slices.Equal(providers, p.inputs.providers) && v.FeatureLevel() == p.inputs.level &&
		slices.Equal(v.Grants(), p.inputs.grants.rows) && slices.Equal(v.SeatGroups(), p.inputs.grants.seats) {
		return
	}
	p.inputs.settings, p.inputs.applications, p.inputs.level, p.inputs.applied = rows, applications, v.FeatureLevel(), true
	p.port.Allow(fsm.ClusterAllowNetworks.In(v))
	p.applyEgress(v)
	p.applyUser(v) // must be done before the door starts reading a new header or cookie
	p.applyProvider(v, providers)
	if s, err := p.allSettings(v); err != nil {
		p.Log.Error().Err(err).Msg("cannot apply the settings; the previous ones stay in effect")
		const text = "this node cannot apply the current settings; it keeps the previous ones, but rejects all users after a restart: "
		p.Notices.Keep(noticeSettings, text+err.Error(), p.Now())
	} else {
		p.Notices.Clear(noticeSettings)
		p.clearUnnamed()
		p.settings.Store(s)
	}
	for _, e := range p.engines {
		owner := fsm.OwnerOf(applications, e.Name())
		e.SetDriver(engineDriver(v.For(owner)))
		if err := errors.Join(e.SetTiming(engineTiming(v.For(owner))), e.SetProbe(v.HealthProbe(owner))); err != nil {
			p.Log.Error().Func(logs.Notify("health checks")).Err(err).Str(logs.Engine, e.Name()).
				Msg("cannot apply an engine's health check settings")
		}
	}
	// The log level that the agent was started with applies unless log.level is set for the cluster.
	if row := v.SettingRow(string(fsm.LogLevel)); row != nil && p.level != nil {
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
	if key == string(fsm.LicenseAliases) {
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

// socketLife returns the lifetime of a session that has a WebSocket, or 0 if it is the usual one. Shiny and others keep the user's work
// in that connection, so only an operator's own limit or the need to free a license seat may cut it.
func socketLife(v fsm.View, a *fsm.Application) time.Duration {
	const key, month = string(fsm.SessionMaxLife), 720 * time.Hour // the largest value of session.max_life
	takesSeats := a == nil || a.Seats
	hasLicense := v.License() != nil || v.SeatsLimited()
	if isSet(v, a, key) || takesSeats && hasLicense {
		return 0
	}
	return month
}

// isSet reports whether an operator has chosen the value of a setting for an application, which is nil for the default one.
func isSet(v fsm.View, a *fsm.Application, key string) bool {
	return a != nil && a.HasSetting(key) || v.SettingRow(key) != nil
}

// PageLife returns session.Limits.PageLife for an application, which is nil for the default one.
func PageLife(v fsm.View, a *fsm.Application) func(documents []string) time.Duration {
	v = v.For(a)
	limits := session.Limits{MaxLife: fsm.SessionMaxLife.In(v), SocketLife: socketLife(v, a)}
	limits.LifeByDocument, _ = limitsOf(v, a, fsm.SessionMaxLifeByDocument, document.NamesIn(v)) // An invalid list is never stored.
	return limits.PageLife
}

// LongestSession returns the maximum session lifetime across all applications and documents.
func LongestSession(v fsm.View) time.Duration {
	longest := max(longestSession(v), socketLife(v, nil))
	for _, a := range v.Applications() {
		longest = max(longest, longestSession(v.For(a)), socketLife(v.For(a), a))
	}
	return longest
}

func longestSession(v fsm.View) time.Duration {
	longest := fsm.SessionMaxLife.In(v)
	own, err := documentLimits(string(fsm.SessionMaxLifeByDocument), fsm.SessionMaxLifeByDocument.In(v), document.Names{}, "")
	if err != nil {
		return longest
	}
	for _, l := range own {
		longest = max(longest, l.Limit)
	}
	return longest
}
