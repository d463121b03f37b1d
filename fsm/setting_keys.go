package fsm

import (
	"net/netip"
	"strconv"
	"time"
)

// A key's type determines how its setting is read, so the compiler catches a wrong key or type:
//
//	timeout := fsm.SessionIdleTimeout.In(v)
//
// Code that handles arbitrary settings converts a key from Schema, as in TextKey(spec.Key).In(v). Every setting can be read
// as a TextKey. Reading a converted key panics if the setting does not exist or its value does not parse.
type (
	// TextKey is the key of a text, enum, secret or picture setting.
	TextKey string
	// BoolKey is the key of a bool setting.
	BoolKey string
	// IntKey is the key of an int or size setting.
	IntKey string
	// DurationKey is the key of a duration setting.
	DurationKey string
	// ListKey is the key of a list setting.
	ListKey string
	// NetworksKey is the key of a networks setting.
	NetworksKey string
)

// In returns the setting's effective value in canonical form: the application's override if v came from View.For, or else the
// cluster's value, or else the default. A secret that is set reads as SealedValue.
func (k TextKey) In(v View) string {
	if value, ok := ownSetting(v.own, string(k)); ok {
		return value
	}
	if row := v.SettingRow(string(k)); row != nil {
		return row.Value
	}
	if spec, ok := settingsOf(v.txn).find(string(k)); ok {
		return spec.Default
	}
	return k.Default() // the setting is newer than the cluster's feature level
}

// In returns the setting's effective value in v.
func (k BoolKey) In(v View) bool { return TextKey(k).In(v) == "true" }

// In returns the setting's effective value in v.
func (k IntKey) In(v View) int64 { return mustParse(strconv.ParseInt(TextKey(k).In(v), 10, 64)) }

// In returns the setting's effective value in v.
func (k DurationKey) In(v View) time.Duration { return mustParse(time.ParseDuration(TextKey(k).In(v))) }

// In returns the setting's effective value in v.
func (k ListKey) In(v View) []string { return splitList(TextKey(k).In(v)) }

// In returns the setting's effective value in v.
func (k NetworksKey) In(v View) []netip.Prefix { return Networks(TextKey(k).In(v)) }

// Default returns the setting's default at the newest feature level.
func (k TextKey) Default() string {
	spec, ok := SchemaOf(string(k))
	if !ok {
		panic("unknown setting " + string(k))
	}
	return spec.Default
}

// Default returns the setting's default at the newest feature level.
func (k IntKey) Default() int64 { return mustParse(strconv.ParseInt(TextKey(k).Default(), 10, 64)) }

// Default returns the setting's default at the newest feature level.
func (k DurationKey) Default() time.Duration {
	return mustParse(time.ParseDuration(TextKey(k).Default()))
}

// mustParse panics on an error. Stored values are canonical, so only a key of the wrong type can cause one.
func mustParse[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

// The keys of all settings. Their defaults, ranges and descriptions are in specs and laterSpecs.
//
//nolint:gosec // these are names, not credentials
const (
	ACMEAcceptTerms              BoolKey     = "acme.accept_terms"
	ACMEDirectory                TextKey     = "acme.directory"
	ACMEEABID                    TextKey     = "acme.eab_id"
	ACMEEABKey                   TextKey     = "acme.eab_key"
	ACMEEmail                    TextKey     = "acme.email"
	ACMEHosts                    ListKey     = "acme.hosts"
	ACMERoot                     TextKey     = "acme.root"
	APIAllowNetworks             NetworksKey = "api.allow_networks"
	APIHost                      TextKey     = "api.host"
	AuditAccessKeep              DurationKey = "audit.access_keep"
	AuditAccessSize              IntKey      = "audit.access_size"
	ClusterAcceptSecret          BoolKey     = "cluster.accept_secret"
	ClusterHold                  BoolKey     = "cluster.hold"
	ClusterAllowNetworks         NetworksKey = "cluster.allow_networks"
	DNSNames                     ListKey     = "dns.names"
	DocumentIgnoreCase           BoolKey     = "document.ignore_case"
	DoorAccessLog                TextKey     = "door.access_log"
	DoorAccessLogFormat          TextKey     = "door.access_log_format"
	DoorAccessLogRedact          ListKey     = "door.access_log_redact"
	DoorAccessLogSample          IntKey      = "door.access_log_sample"
	DoorAllowNetworks            NetworksKey = "door.allow_networks"
	DoorAnswerIdleTimeout        DurationKey = "door.answer_idle_timeout"
	DoorBodyIdleTimeout          DurationKey = "door.body_idle_timeout"
	DoorClientKeyAddress         BoolKey     = "door.client_key_address"
	DoorClientKeyHeader          TextKey     = "door.client_key_header"
	DoorClientKeyQuery           TextKey     = "door.client_key_query"
	DoorCompress                 BoolKey     = "door.compress"
	DoorDocumentHosts            ListKey     = "door.document_hosts"
	DoorDocumentPatterns         ListKey     = "door.document_patterns"
	DoorEngineCookies            TextKey     = "door.engine_cookies"
	DoorHeadTimeout              DurationKey = "door.head_timeout"
	DoorHSTS                     DurationKey = "door.hsts"
	DoorHSTSSubdomains           BoolKey     = "door.hsts_subdomains"
	DoorHTTP2                    BoolKey     = "door.http2"
	DoorHTTPPort                 IntKey      = "door.http_port"
	DoorHTTPS                    BoolKey     = "door.https"
	DoorHTTPSPending             ListKey     = "door.https_pending"
	DoorHTTPSPort                IntKey      = "door.https_port"
	DoorIdentityHeaders          ListKey     = "door.identity_headers"
	DoorKeepAliveTimeout         DurationKey = "door.keep_alive_timeout"
	DoorMaxBodyBytes             IntKey      = "door.max_body_bytes"
	DoorMaxConnections           IntKey      = "door.max_connections"
	DoorMaxConnectionsPerAddress IntKey      = "door.max_connections_per_address"
	DoorMethods                  ListKey     = "door.methods"
	DoorOwnPath                  TextKey     = "door.own_path"
	DoorPassPreflights           BoolKey     = "door.pass_preflights"
	DoorPublicPort               IntKey      = "door.public_port"
	DoorRateBurst                IntKey      = "door.rate_burst"
	DoorRateLimit                IntKey      = "door.rate_limit"
	DoorRedirectRoot             BoolKey     = "door.redirect_root"
	DoorRewriteRedirects         BoolKey     = "door.rewrite_redirects"
	DoorShowNode                 BoolKey     = "door.show_node"
	DoorShutdownDelay            DurationKey = "door.shutdown_delay"
	DoorShutdownGrace            DurationKey = "door.shutdown_grace"
	DoorEnginePrefix             TextKey     = "door.engine_prefix"
	DoorStripPrefix              BoolKey     = "door.strip_prefix"
	DoorTrustedNetworks          NetworksKey = "door.trusted_networks"
	DoorURLHeader                TextKey     = "door.url_header"
	DoorWebSocketIdle            DurationKey = "door.websocket_idle"
	DoorWebSocketIdleWarning     DurationKey = "door.websocket_idle_warning"
	DoorWebSocketOrigins         ListKey     = "door.websocket_origins"
	DoorWebSocketPing            DurationKey = "door.websocket_ping"
	EdgeAddresses                ListKey     = "edge.addresses"
	EdgeSecret                   TextKey     = "edge.secret"
	EdgeServes                   BoolKey     = "edge.serves"
	EgressAllowNetworks          NetworksKey = "egress.allow_networks"
	EgressProxy                  TextKey     = "egress.proxy"
	EgressProxyBypass            ListKey     = "egress.proxy_bypass"
	EgressProxyPassword          TextKey     = "egress.proxy_password"
	SMTPServer                   TextKey     = "smtp.server"
	SMTPFrom                     TextKey     = "smtp.from"
	SMTPUser                     TextKey     = "smtp.user"
	SMTPPassword                 TextKey     = "smtp.password"
	EngineCertificateAuthorities ListKey     = "engine.certificate_authorities"
	EngineCertificateNames       ListKey     = "engine.certificate_names"
	EngineCircuitFailures        IntKey      = "engine.circuit_failures"
	EngineCircuitPause           DurationKey = "engine.circuit_pause"
	EngineClosed                 ListKey     = "engine.closed"
	EngineCores                  IntKey      = "engine.cores"
	EngineDocumentsMetric        TextKey     = "engine.documents_metric"
	EngineDriver                 TextKey     = "engine.driver"
	EngineFailAfter              DurationKey = "engine.fail_after"
	EngineHealthFailures         IntKey      = "engine.health_failures"
	EngineHealthInterval         DurationKey = "engine.health_interval"
	EngineHealthPasses           IntKey      = "engine.health_passes"
	EngineHealthProbe            TextKey     = "engine.health_probe"
	EngineHealthTimeout          DurationKey = "engine.health_timeout"
	EngineIdentity               TextKey     = "engine.identity"
	EngineIdentityCertificate    IntKey      = "engine.identity_certificate"
	EngineIdentityDomains        ListKey     = "engine.identity_domains"
	EngineIdentityGroups         ListKey     = "engine.identity_groups"
	EngineIdentityHeaders        ListKey     = "engine.identity_headers"
	EngineIdentityName           TextKey     = "engine.identity_name"
	EngineLoadMetric             TextKey     = "engine.load_metric"
	EngineMaxSessions            IntKey      = "engine.max_sessions"
	EngineMetricsPath            TextKey     = "engine.metrics_path"
	LicenseAliases               ListKey     = "license.aliases"
	LicenseAssign                TextKey     = "license.assign"
	LicenseAutoReturn            BoolKey     = "license.auto_return"
	LicenseDuplicate             TextKey     = "license.duplicate"
	LicenseGrace                 DurationKey = "license.grace"
	LicenseOneMachine            BoolKey     = "license.one_machine"
	LicensePeers                 ListKey     = "license.peers"
	LicenseRequired              BoolKey     = "license.required"
	LicenseTrustedKeys           ListKey     = "license.trusted_keys"
	LogArchive                   BoolKey     = "log.archive"
	LogArchiveKeep               DurationKey = "log.archive_keep"
	LogArchiveSize               IntKey      = "log.archive_size"
	LogLevel                     TextKey     = "log.level"
	NodeFailAfter                DurationKey = "node.fail_after"
	NodeReplaceAfter             DurationKey = "node.replace_after"
	PlacementAskTimeout          DurationKey = "placement.ask_timeout"
	PlacementMemoryReserve       IntKey      = "placement.memory_reserve"
	PlacementSlowStart           DurationKey = "placement.slow_start"
	PlacementStrategy            TextKey     = "placement.strategy"
	PortalAtRoot                 BoolKey     = "portal.at_root"
	PortalDocumentAddress        TextKey     = "portal.document_address"
	PortalEnabled                BoolKey     = "portal.enabled"
	PortalLibraries              ListKey     = "portal.libraries"
	RaftSnapshotRate             IntKey      = "raft.snapshot_rate"
	SchedulerHistory             IntKey      = "scheduler.history"
	SchedulerHistoryAge          DurationKey = "scheduler.history_age"
	SchedulerHistoryTotal        IntKey      = "scheduler.history_total"
	SchedulerParallel            IntKey      = "scheduler.parallel"
	SchedulerParallelCommands    IntKey      = "scheduler.parallel_commands"
	SchedulerPause               TextKey     = "scheduler.pause"
	SchedulerQueueLimit          DurationKey = "scheduler.queue_limit"
	SessionAffinity              DurationKey = "session.affinity"
	SessionHold                  DurationKey = "session.hold"
	SessionIdleTimeout           DurationKey = "session.idle_timeout"
	SessionIdleTimeoutByDocument ListKey     = "session.idle_timeout_by_document"
	SessionMaxLife               DurationKey = "session.max_life"
	SessionMaxLifeByDocument     ListKey     = "session.max_life_by_document"
	SessionSameSite              TextKey     = "session.same_site"
	SessionSaveEvery             DurationKey = "session.save_every"
	SessionScope                 TextKey     = "session.scope"
	SignInAccess                 TextKey     = "sign_in.access"
	SignInConsoles               ListKey     = "sign_in.consoles"
	SignInFrames                 ListKey     = "sign_in.frames"
	SignInHosts                  ListKey     = "sign_in.hosts"
	SignInJWT                    BoolKey     = "sign_in.jwt"
	SignInLife                   DurationKey = "sign_in.life"
	SignInProvider               TextKey     = "sign_in.provider"
	SignInRecheck                DurationKey = "sign_in.recheck"
	SignInRoles                  ListKey     = "sign_in.roles"
	SignInStrict                 BoolKey     = "sign_in.strict"
	SignInURL                    TextKey     = "sign_in.url"
	SiteColour                   TextKey     = "site.colour"
	SiteLogo                     TextKey     = "site.logo"
	SiteNotice                   TextKey     = "site.notice"
	SiteTitle                    TextKey     = "site.title"
	SnapshotInterval             DurationKey = "snapshot.interval"
	SnapshotKeep                 IntKey      = "snapshot.keep"
	SnapshotLibraries            ListKey     = "snapshot.libraries"
	UserForwardGroupsHeader      TextKey     = "user.forward_groups_header"
	UserForwardGroupsSeparator   TextKey     = "user.forward_groups_separator"
	UserForwardHeaders           ListKey     = "user.forward_headers"
	UserForwardHosts             ListKey     = "user.forward_hosts"
	UserForwardTimeout           DurationKey = "user.forward_timeout"
	UserForwardURL               TextKey     = "user.forward_url"
	UserForwardUserHeader        TextKey     = "user.forward_user_header"
	UserHeader                   TextKey     = "user.header"
	UserIgnoreCase               BoolKey     = "user.ignore_case"
	UserJWTAlgorithms            ListKey     = "user.jwt_algorithms"
	UserJWTAudience              TextKey     = "user.jwt_audience"
	UserJWTClaim                 TextKey     = "user.jwt_claim"
	UserJWTCookie                TextKey     = "user.jwt_cookie"
	UserJWTHeader                TextKey     = "user.jwt_header"
	UserJWTIssuer                TextKey     = "user.jwt_issuer"
	UserJWTKeys                  TextKey     = "user.jwt_keys"
	UserJWTSecret                TextKey     = "user.jwt_secret"
	UserSource                   TextKey     = "user.source"
)
