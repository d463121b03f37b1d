package fsm

import (
	"slices"
)

// specs defines the settings of feature level 5, sorted by key. Only their help texts may change. New settings and all other
// changes go in laterSpecs.
var specs = []Spec{
	{"api.allow_networks", TypeNetworks, "", 0, 2 * kib, nil,
		"Networks that may connect to the admin API over TCP, in addition to the node itself. Other connections are closed. Empty " +
			"allows all."},
	{"cluster.allow_networks", TypeNetworks, "", 0, 2 * kib, nil, "Networks that may connect to the cluster port. Empty allows all."},
	{"door.access_log", TypeEnum, "off", 0, 0, []string{"off", "errors", "sampled", "all"},
		"Which requests are logged: none (off), failed requests (errors), failed requests and one in every door.access_log_sample " +
			"(sampled), or all."},
	{"door.access_log_format", TypeEnum, "json", 0, 0, []string{"json", "combined"},
		"Format of the access log: 'json' writes to the agent's log, and 'combined' writes the usual web server format to standard " +
			"output."},
	{"door.access_log_redact", TypeList, "access_token,api_key,apikey,code,id_token,key,password,qlikticket,refresh_token,secret,sig,signature,ticket,token", 0, 2 * kib, nil,
		"Query parameters whose values are left out of the combined access log. Case is ignored."},
	{"door.access_log_sample", TypeInt, "100", 1, 1_000_000, nil, "If door.access_log is sampled, one in this many requests is logged."},
	{"door.body_idle_timeout", TypeDuration, "30s", sec, hr, nil,
		"How long a client may stall while sending a request body or reading a response before the request is aborted. While this is " +
			"unset, a client behind an edge has 130 seconds."},
	{"door.client_key_address", TypeBool, "false", 0, 0, nil,
		"Identify sessions by IP address for clients that send neither a cookie nor a client key. All users behind one NAT or " +
			"untrusted proxy then share a session, including browsers."},
	{"door.client_key_header", TypeText, "", 0, 64, nil,
		"Request header that identifies the session of a client without cookies. Empty disables this."},
	{"door.client_key_query", TypeText, "", 0, 64, nil,
		"Query parameter that identifies the session of a client without cookies if the header in door.client_key_header is missing. " +
			"Empty disables this."},
	{"door.document_patterns", TypeList, "/doc/{document}", 0, 2 * kib, nil,
		"Where to find the document name in a request. Patterns are tried in order, and have the form /path/{document}, " +
			"?query={document} or Header: {document}."},
	{"door.head_timeout", TypeDuration, "5m", sec, hr, nil,
		"How long an engine may take to start its response, or may stall while reading the request, and how long either end of a " +
			"WebSocket may pause. If an engine responds to nothing for this long, and for at least a minute, users who load a page move to " +
			"another engine."},
	{"door.hsts", TypeDuration, "0s", 0, 17520 * hr, nil,
		"How long browsers are told to use only HTTPS (Strict-Transport-Security). 0s omits the header."},
	{"door.max_body_bytes", TypeSize, "0", 0, tib, nil, "Maximum size of a request body. 0 means no limit."},
	{"door.max_connections", TypeInt, "0", 0, 10_000_000, nil,
		"Maximum number of user connections per door. Further connections get status 503, or are closed without a response if they " +
			"use TLS. 0 allows as many as the file descriptor limit does."},
	{"door.max_connections_per_address", TypeInt, "0", 0, 10_000_000, nil,
		"Maximum number of connections from one IP address per door, except from trusted networks. Further connections get status " +
			"429, or are closed without a response if they use TLS. 0 means no limit."},
	{"door.own_path", TypeText, "/usher/", 3, 64, nil,
		"Path prefix of the door's own pages, such as status and leave. Engines cannot be reached under this path."},
	{"door.show_node", TypeBool, "false", 0, 0, nil,
		"Add the response header X-Usher-Node, which names the node whose engine served the request."},
	{"door.shutdown_delay", TypeDuration, "0s", 0, 5 * minute, nil,
		"How long a stopping door keeps serving after its status page starts returning 503, so that load balancers can react."},
	{"door.shutdown_grace", TypeDuration, "0s", 0, hr, nil,
		"How long a stopping node waits for its sessions to end. It stops waiting 10s before its stop.timeout. With 0s, it does not " +
			"wait, and the sessions move to other nodes."},
	{"door.trusted_networks", TypeNetworks, "", 0, 2 * kib, nil, "Networks of proxies whose X-Forwarded-* headers are trusted."},
	{"door.websocket_idle", TypeDuration, "0s", 0, 168 * hr, nil,
		"Close a WebSocket after the user has sent nothing for this long. 0s means never."},
	{"door.websocket_idle_warning", TypeDuration, "0s", 0, hr, nil,
		"Log and count an idle WebSocket this long before door.websocket_idle closes it. 0s disables this."},
	{"door.websocket_ping", TypeDuration, "20s", sec, 10 * minute, nil,
		"Interval between pings on users' WebSockets. They keep idle connections open, and clients need not respond."},
	{"egress.allow_networks", TypeNetworks, "", 0, 2 * kib, nil,
		"Link-local and cloud metadata networks that usher may connect to, for example to reach engines or JWT keys. Such addresses " +
			"are otherwise blocked."},
	{"engine.circuit_failures", TypeInt, "5", 0, 1000, nil,
		"An engine gets no new sessions after it fails to respond to this many consecutive requests, unless one client or path is at " +
			"fault. 0 disables this circuit breaker."},
	{"engine.circuit_pause", TypeDuration, "5s", 100 * ms, 10 * minute, nil,
		"How long the circuit breaker waits before one request tries the engine again. The pause doubles after each failure, up to " +
			"one minute."},
	{"engine.fail_after", TypeDuration, "5s", 0, 5 * minute, nil,
		"How long an engine must be dead before its sessions move to another engine. Their requests wait meanwhile."},
	{"engine.health_failures", TypeInt, "3", 1, 100, nil, "Number of consecutive failed health probes after which an engine is unhealthy."},
	{"engine.health_interval", TypeDuration, "2s", 100 * ms, 5 * minute, nil, "Interval between health probes."},
	{"engine.health_passes", TypeInt, "2", 1, 100, nil,
		"Number of consecutive successful health probes after which an engine is healthy again."},
	{"engine.health_timeout", TypeDuration, "2s", 50 * ms, minute, nil, "Timeout of a health probe."},
	{"engine.max_sessions", TypeInt, "0", 0, 1_000_000, nil,
		"Number of sessions at which an engine takes no new users. Those who return to their work still pass. 0 means no limit."},
	{"license.aliases", TypeList, "", 0, 2 * kib, nil,
		"Additional tags to recognize in license files, as TAG=KIND. KIND is named, document, session, usage, token or nodes. This " +
			"affects only licenses that are applied afterward."},
	{"license.assign", TypeEnum, "both", 0, 0, []string{"both", "document", "named", "none"},
		"Which kinds of seats are assigned automatically and permanently to identified users who have none, while such seats are " +
			"free."},
	{"license.auto_return", TypeBool, "false", 0, 0, nil,
		"Let a lost node that returns take over again from the standby node that replaced it. Nodes are ranked by priority, then by " +
			"name."},
	{"license.duplicate", TypeEnum, "warn", 0, 0, []string{"warn", "enforce"},
		"What happens if another cluster has the same license: 'warn' shows a warning, and 'enforce' also blocks new sessions in the " +
			"newer cluster after ten minutes."},
	{"license.grace", TypeDuration, "0s", 0, 24 * hr, nil,
		"How long a node without a quorum may hand out the session and usage seats that it has reserved for this case. With 0s, " +
			"nodes reserve no seats."},
	{"license.one_machine", TypeBool, "true", 0, 0, nil, "Allow a named seat to be used from only one address at a time."},
	{"license.peers", TypeList, "", 0, 2 * kib, nil, "Cluster ports (host:port) of other clusters to check for the same license."},
	{"license.required", TypeBool, "false", 0, 0, nil, "Reject new sessions if no license is applied."},
	{"license.trusted_keys", TypeList, "", 0, 2 * kib, nil,
		"Public keys that may sign licenses, as printed by usher license keygen. If any are set, only licenses signed with one of " +
			"them can be applied."},
	{"log.level", TypeEnum, "info", 0, 0, []string{"debug", "info", "warn", "error"}, "Minimum level of the messages that all agents log."},
	{"node.fail_after", TypeDuration, "1200ms", 400 * ms, minute, nil,
		"How long a node must be silent before doors send new users elsewhere. Its sessions wait at least this long; see session.hold."},
	{"placement.ask_timeout", TypeDuration, "50ms", ms, 5 * sec, nil,
		"How long a door waits for the current load of the two candidate engines when it places a session."},
	{"placement.memory_reserve", TypeInt, "10", 0, 100, nil, ""}, // redefined in laterSpecs
	{"placement.slow_start", TypeDuration, "30s", 0, hr, nil,
		"Time over which a newly started engine ramps up from a tenth to its full share of new sessions. 0s disables slow start."},
	{"placement.strategy", TypeEnum, "least-loaded", 0, 0, []string{"least-loaded", "loaded-document", "random", "round-robin", "sessions", "user"},
		"How an engine is chosen for a new session. With loaded-document, session.scope is document, except for Qlik Sense."},
	{"raft.snapshot_rate", TypeSize, "67108864", 64 * kib, 10 * gib, nil,
		"Maximum bytes per second at which a node writes, sends or receives state snapshots. Restoring at startup is not limited. " +
			"All transfers share it, and each times out below 26 KiB per second."},
	{"scheduler.history", TypeInt, "1000", 1, 100_000, nil,
		"Number of finished runs kept per task. Older runs move to archive files on every node."},
	{"scheduler.history_age", TypeDuration, "0s", 0, 87600 * hr, nil,
		"Finished runs older than this move to the archive files. 0s means no age limit."},
	{"scheduler.history_total", TypeInt, "50000", 1, 1_000_000, nil, "Number of finished runs kept across all tasks."},
	{"scheduler.parallel", TypeInt, "0", 0, 1024, nil,
		"Maximum number of tasks that run on one node at a time. 0 means the number of cores minus two, but at least one, " +
			"in addition to scheduler.parallel_commands."},
	{"scheduler.pause", TypeText, "", 0, 256, nil,
		"Set this to a reason to pause all task schedules. Runs that fall due during the pause are not made up later."},
	{"scheduler.queue_limit", TypeDuration, "30m", minute, 720 * hr, nil,
		"How long a run may wait while all eligible nodes are busy before it is recorded as missed."},
	{"session.idle_timeout", TypeDuration, "30m", sec, 168 * hr, nil, "A session ends after this much inactivity."},
	{"session.idle_timeout_by_document", TypeList, "", 0, 2 * kib, nil,
		"Overrides of session.idle_timeout, as PATTERN=DURATION with * and ?, such as Kiosk*=5m. The first pattern that matches a " +
			"document applies. A session with several documents gets the longest timeout."},
	{"session.max_life", TypeDuration, "24h", sec, 720 * hr, nil,
		"Maximum lifetime of a session, even if it is active. While this is unset, one with a WebSocket and no seat lasts up to 30 days."},
	{"session.max_life_by_document", TypeList, "", 0, 2 * kib, nil,
		"Overrides of session.max_life, as PATTERN=DURATION. They work like session.idle_timeout_by_document."},
	{"session.same_site", TypeEnum, "lax", 0, 0, []string{"lax", "strict", "none"}, "SameSite attribute of the session cookie."},
	{"session.scope", TypeEnum, "browser", 0, 0, []string{"browser", "document"},
		"Whether a browser uses one engine for all documents (browser) or one per document (document). With 'document', the engines' " +
			"HttpOnly cookies are kept separate."},
	{"snapshot.interval", TypeDuration, "24h", 0, 720 * hr, nil,
		"How often each node saves a snapshot of the state in its data directory. 0s means never."},
	{"snapshot.keep", TypeInt, "7", 1, 1000, nil, "Number of automatic snapshots that each node keeps."},
	{"user.header", TypeText, "X-Forwarded-User", 1, 64, nil,
		"Request header in which a trusted proxy sends the user name, if user.source is header."},
	{"user.ignore_case", TypeBool, "false", 0, 0, nil,
		"Ignore case in user names and convert them to lowercase. Use this for Windows domains."},
	{"user.jwt_algorithms", TypeList, "ES256,EdDSA,RS256", 1, 64, nil,
		"Accepted JWT signature algorithms: any of ES256, EdDSA, HS256 and RS256."},
	{"user.jwt_audience", TypeText, "", 0, 256, nil, "Required audience (aud) of JWTs. If it is empty, only tokens without an audience are accepted."},
	{"user.jwt_claim", TypeText, "sub", 1, 64, nil, "JWT claim that contains the user name."},
	{"user.jwt_cookie", TypeText, "", 0, 64, nil, "Cookie that contains the JWT. If set, it is used instead of user.jwt_header."},
	{"user.jwt_header", TypeText, "Authorization", 1, 64, nil, "Request header that contains the JWT, with or without the prefix Bearer."},
	{"user.jwt_issuer", TypeText, "", 0, 256, nil, "Required issuer (iss) of JWTs. Empty accepts any issuer whose key is known."},
	{"user.jwt_keys", TypeText, "", 0, 512, nil,
		"Location of the keys that verify JWTs: the path of a PEM or JWK set file on every node, or the https URL of a JWK set."},
	{"user.jwt_secret", TypeSecret, "", 0, MaxSecretBytes, nil,
		"Shared secret that verifies JWTs signed with HS256, as an alternative to a key file."},
	{"user.source", TypeEnum, "none", 0, 0, []string{"none", "header", "jwt"}, ""}, // redefined in laterSpecs
}

// laterSpecs lists the settings that each feature level added or changed. An entry replaces any older one with the same key. Only
// the help texts of a released level may change. Each new setting also needs a constant in setting_keys.go.
var laterSpecs = map[uint32][]Spec{
	6: {
		{"document.ignore_case", TypeBool, "false", 0, 0, nil,
			"Treat document names as equal if they differ only in case or in \\ and /. Use this for engines on Windows, such as " +
				"QlikView."},
		{"door.identity_headers", TypeList, "*", 0, 2 * kib, nil,
			"Identity headers, in addition to user.header, that are passed to engines from door.trusted_networks. * passes all of " +
				"them, even those that a user forged. They are never passed from other networks."},
		{"door.websocket_origins", TypeList, "*", 0, 2 * kib, nil,
			"Other hosts whose pages may open WebSockets, such as app.example.com or *.example.com. The door's own host always may. " +
				"* allows all."},
		{"door.keep_alive_timeout", TypeDuration, "75s", sec, hr, nil,
			"How long an idle user connection stays open. Connections from door.trusted_networks stay open for at least 11m, so that " +
				"the proxy closes them first."},
		{"door.answer_idle_timeout", TypeDuration, "0s", 0, 168 * hr, nil,
			"How long an engine may stall in the middle of a response before the request is aborted. 0s means no limit."},
	},
	8: {
		{"engine.health_probe", TypeText, "", 0, 512, nil,
			"Health probe for engines: tcp, or [METHOD] PATH [STATUS] [host=HOST]. If set, it overrides engine.health in the nodes' " +
				"configuration. Keep the path of the presets apps, shiny and streamlit: by it, drains know that closed tabs hold no " +
				"work, and doors that the cookies of apps must outlast a session."},
		{"engine.identity", TypeEnum, "none", 0, 0, []string{"none", "grafana", "grafana-jwt", "headers", "qliksense", "qlikview", "shiny"},
			"How the user's identity is passed to engines: in the header that the named product expects, in engine.identity_headers " +
				"(headers), or not at all (none). Only usher can send the selected headers."},
		{"engine.identity_certificate", TypeInt, "1", 1, 1_000_000, nil,
			"If engine.identity is qliksense, the number of the certificate that is installed on the engines. Its key signs the " +
				"user's identity."},
		{"engine.identity_domains", TypeList, "", 0, 2 * kib, nil,
			"Replacements for {domain} in engine.identity_name, such as corp.example=CORP. Other domains are unchanged."},
		{"engine.identity_headers", TypeList, "", 0, 512, nil,
			"Headers in which engines receive the user name, if engine.identity is headers."},
		{"engine.identity_name", TypeText, "", 0, 256, nil,
			"Template for the user name that engines receive. {user} is the full name, and {domain} and {name} are its parts. Empty " +
				"means {user}, or {domain}\\{name} for qliksense."},
	},
	9: {
		{"audit.access_keep", TypeDuration, "2160h", 0, 87600 * hr, nil,
			"How long nodes keep records of sign-ins, opened documents and denied access. 0s keeps no records."},
		{"audit.access_size", TypeSize, "1073741824", 8 * 1024 * kib, tib, nil,
			"Disk space for access records on each node. One day may use an eighth of it, and the oldest days are deleted first."},
		{"door.allow_networks", TypeNetworks, "", 0, 2 * kib, nil,
			"Networks from which users may connect. Others get status 403, even on the sign-in pages. Empty allows all."},
		{"door.compress", TypeBool, "false", 0, 0, nil,
			"Compress text, scripts and data of 1 KiB or more with gzip, unless the engine already has. First read about the " +
				"BREACH attack in docs/reference/applications.md#compression. The scripts and styles of apps are compressed unless you " +
				"set this to false."},
		{"door.engine_cookies", TypeEnum, "kept", 0, 0, []string{"kept", "secure", "lax", "strict", "none", "partitioned"},
			"How cookies from engines are changed over TLS: 'kept' leaves them unchanged; 'secure' adds Secure; 'lax', 'strict' and none " +
				"also set SameSite; 'partitioned' is like 'none', with separate cookies for each site that embeds this one in a frame."},
		{"door.hsts_subdomains", TypeBool, "false", 0, 0, nil, "Extend door.hsts to all subdomains of the host."},
		{"door.http2", TypeBool, "true", 0, 0, nil, "Offer HTTP/2 to browsers on TLS connections. If false, only HTTP/1.1 is used."},
		{"door.methods", TypeList, "", 0, 256, nil,
			"HTTP methods that users may send to engines, such as GET,POST. GET includes HEAD. Other methods get status 405. Empty " +
				"allows all."},
		{"door.public_port", TypeInt, "0", 0, 65535, nil,
			"HTTPS port to which door.redirect sends users. Set it if the door is behind port forwarding. 0 means 443 or the door's " +
				"own port."},
		{"door.rate_burst", TypeInt, "200", 1, 1_000_000, nil,
			"Number of requests that a user may send in a burst under door.rate_limit. One page can need dozens."},
		{"door.rate_limit", TypeInt, "0", 0, 10_000_000, nil,
			"Maximum requests per minute at each door for one user, or for one address if the user is anonymous. Further requests " +
				"get status 429. 0 means no limit."},
		{"door.rewrite_redirects", TypeBool, "false", 0, 0, nil,
			"Rewrite redirects that point to an engine's own address, or from https to http, to the same path on the host that the " +
				"user requested. Cookies for the engine's host are also changed to that host."},
		{"door.strip_prefix", TypeBool, "false", 0, 0, nil,
			"For an application served under a path, remove that path from requests and send it in X-Forwarded-Prefix. It is added " +
				"back to redirects and cookies."},
		{"portal.at_root", TypeBool, "false", 0, 0, nil,
			"Send requests for / to the portal instead of an engine. Requires portal.enabled. Other applications do not inherit this " +
				"setting."},
		{"portal.document_address", TypeText, "", 0, 512, nil,
			"URL template for the portal's document links, such as /QvAJAXZfc/opendoc.htm?document={document}. Empty uses the first " +
				"suitable pattern in door.document_patterns."},
		{"portal.enabled", TypeBool, "false", 0, 0, nil,
			"Serve a portal at door.own_path, such as /usher/, that lists the documents that each user may open."},
		{"portal.libraries", TypeList, "", 0, 2 * kib, nil,
			"Library files that the portal lists as documents, such as documents/*.csv,apps/*.qvw. A document's name is its path in " +
				"the library, without .csv."},
		{"sign_in.access", TypeEnum, "signed-in", 0, 0, []string{"signed-in", "open", AccessGranted},
			"Who may reach the engines. If user.source is sign-in, header or jwt, 'signed-in' admits all identified users, " +
				"and 'open' admits everyone. " +
				"With any user.source, 'granted' admits only the users that grants name."},
		{"sign_in.consoles", TypeList, "", 0, 2 * kib, nil,
			"URLs of the consoles whose users sign in through sign_in.url, such as https://bi1.example.com:14748."},
		{"sign_in.frames", TypeList, "", 0, 2 * kib, nil,
			"Sites that may embed the application in a frame in which users can sign in, such as https://intranet.example.com. If " +
				"set, other sites cannot embed it. Applies if user.source is sign-in."},
		{"sign_in.hosts", TypeList, "", 0, 2 * kib, nil,
			"Additional host names of the default application on which users can sign in, such as reports.example.com. On unlisted " +
				"hosts, users are sent to sign_in.url. Hosts of other applications need not be listed."},
		{"sign_in.jwt", TypeBool, "false", 0, 0, nil,
			"If user.source is sign-in, also accept a JWT in the Authorization header, for programs. The user.jwt_* settings apply, " +
				"and user.jwt_issuer and user.jwt_audience must be set."},
		{"sign_in.life", TypeDuration, "12h", 5 * minute, int64(LongestSignIn), nil,
			"A user is signed out this long after the identity provider last confirmed their sign-in. For local and LDAP users, it " +
				"counts from the password or Kerberos ticket, and rechecks do not extend it."},
		{"sign_in.provider", TypeText, "", 0, 63, nil, "Name of the identity provider to use if user.source is sign-in."},
		{"sign_in.recheck", TypeDuration, "1h", minute, int64(LongestSignIn), nil,
			"After this long, a user's next page load checks the sign-in with the identity provider again, which may sign them out " +
				"or change their groups."},
		{"sign_in.roles", TypeList, "", 0, 2 * kib, nil,
			"Administrative roles for users and groups from the identity provider, such as " +
				"group:bi-admins=admin,user:eve@corp.example=viewer. Empty assigns no roles."},
		{"sign_in.strict", TypeBool, "false", 0, 0, nil,
			"End a sign-in and its WebSockets if the identity provider has not confirmed it within ten minutes after " +
				"sign_in.recheck, even if the provider is unreachable."},
		{"sign_in.url", TypeText, "", 0, 256, nil,
			"Public URL to which the identity provider redirects users of all hosts after sign-in, such as https://bi.example.com. " +
				"Required if user.source is sign-in."},
		{"site.colour", TypeText, "", 0, 7, nil, "Optional color for usher's own pages, in hexadecimal, such as 1a6b8c."},
		{"site.logo", TypePicture, "", 0, 32 * kib, nil,
			"Optional logo on usher's own pages. Set it with: usher setting set site.logo --file logo.png."},
		{"site.notice", TypeText, "", 0, kib, nil, "Optional text on usher's own pages, such as a support contact. It is not translated."},
		{"site.title", TypeText, "", 0, 128, nil, "Optional site name on usher's own pages."},
		{"user.forward_groups_header", TypeText, "Remote-Groups", 0, 64, nil,
			"Header in the forward-auth service's response that lists the user's groups. Empty means no groups."},
		{"user.forward_groups_separator", TypeText, ",", 1, 1, nil, "Character that separates the groups in user.forward_groups_header."},
		{"user.forward_headers", TypeList, "", 0, kib, nil,
			"Headers of the forward-auth service's response that are passed to engines, such as Remote-User,Remote-Email. Clients " +
				"cannot send these headers themselves."},
		{"user.forward_hosts", TypeList, "", 0, 2 * kib, nil,
			"Host names of the default application and the host * if user.source is forward-auth, such as bi.example.com. Others " +
				"are rejected, because the service would apply another site's rules to them."},
		{"user.forward_timeout", TypeDuration, "5s", sec / 10, minute, nil,
			"How long to wait for the forward-auth service before the user gets status 503."},
		{"user.forward_url", TypeText, "", 0, 512, nil,
			"URL of the service that authorizes each request if user.source is forward-auth, such as " +
				"https://auth.example.com/api/authz/forward-auth."},
		{"user.forward_user_header", TypeText, "Remote-User", 1, 64, nil,
			"Header in the forward-auth service's response that contains the user name."},
		{"user.source", TypeEnum, "none", 0, 0, []string{"none", "header", "jwt", "sign-in", "forward-auth"},
			"How users are identified: not at all (none), by a header from a trusted proxy (header), by a signed token (jwt), by " +
				"signing in at the door (sign-in), or by an external service (forward-auth)."},
	},
	10: {
		{"dns.names", TypeList, "", 0, 2 * kib, nil,
			"Host names that nodes with --dns resolve to the healthy doors, such as bi.example.com. Each includes its subdomains."},
		{"acme.directory", TypeText, "", 0, 512, nil,
			"URL of the ACME directory from which the doors get certificates. Setting it accepts the CA's terms of service. If it " +
				"is empty, acme.accept_terms decides."},
		{"acme.eab_id", TypeText, "", 0, 512, nil, "Key ID for external account binding, if the CA requires it."},
		{"acme.eab_key", TypeSecret, "", 0, MaxSecretBytes, nil, "HMAC key that belongs to acme.eab_id, in base64."},
		{"acme.email", TypeText, "", 0, 254, nil, "E-mail address at which the CA can contact you."},
		{"acme.hosts", TypeList, "", 0, 8 * kib, nil,
			"Hosts that need certificates in addition to those of the applications, sign_in.url and sign_in.hosts."},
		{"acme.root", TypeText, "", 0, 12 * kib, nil,
			"Root certificates (PEM) to trust for acme.directory in addition to the system's. Set it with --file."},
		{"edge.addresses", TypeList, "", 0, 2 * kib, nil,
			"Inside addresses of the edges, such as 192.0.2.10:14749. The doors of nodes with the tag edge connect to them."},
		{"edge.secret", TypeSecret, "", 0, MaxSecretBytes, nil, "Secret of at least 32 random characters that doors and edges share."},
		{"edge.serves", TypeBool, "false", 0, 0, nil,
			"Serve the application to users who come through an edge. Other applications do not inherit this setting."},
		{"egress.proxy", TypeText, "", 0, 512, nil,
			"HTTP proxy for requests to task URLs, webhooks, identity providers and JWK sets, such as http://proxy.example.com:3128 or " +
				"http://USER@proxy.example.com:3128. Empty sets no proxy."},
		{"egress.proxy_bypass", TypeList, "", 0, 2 * kib, nil,
			"Domains and networks that bypass egress.proxy, such as corp.example,10.0.0.0/8. Loopback addresses always do."},
		{"egress.proxy_password", TypeSecret, "", 0, MaxSecretBytes, nil, "Password of the user in egress.proxy."},
		{"smtp.server", TypeText, "", 0, 512, nil,
			"Mail server for warnings: smtp://HOST:PORT with STARTTLS, smtps://HOST:PORT with TLS, or smtp+plain://HOST:PORT without encryption."},
		{"smtp.from", TypeText, "", 0, 256, nil, "Sender of e-mail, such as usher@example.com."},
		{"smtp.user", TypeText, "", 0, 256, nil, "User name for smtp.server, if it requires one."},
		{"smtp.password", TypeSecret, "", 0, MaxSecretBytes, nil, "Password of smtp.user."},
		{"engine.cores", TypeInt, "0", 0, 4096, nil,
			"Number of cores that an engine can use, for measuring its load with the process driver. 0 means automatic."},
		{"engine.documents_metric", TypeText, "", 0, 512, nil,
			"Optional metric and label that list the loaded documents if engine.driver is metrics, such as document_bytes by name."},
		{"engine.driver", TypeEnum, "auto", 0, 0, []string{"auto", "usher", "process", "metrics", "qliksense", "qlikview"},
			"How an engine's load is measured: by usher's load call (usher), the CPU time of its processes (process), or its " +
				"Prometheus page (metrics). With 'auto', the load call is used if it reports a load, and otherwise the processes of a " +
				"local engine. The drivers qliksense and qlikview also reload through those products' APIs."},
		{"engine.load_metric", TypeText, "", 0, 512, nil,
			"Metric selector and its value at full load if engine.driver is metrics, such as requests_in_flight / 200. Counters are " +
				"converted to rates per second."},
		{"engine.metrics_path", TypeText, "/metrics", 1, 512, nil, "Path of the engine's Prometheus page, if engine.driver is metrics."},
		{"placement.memory_reserve", TypeInt, "10", 0, 100, nil,
			"Percentage of a machine's memory that should stay free. With less free memory, its engines count as saturated and get " +
				"new sessions only as a last resort. 0 disables the reserve."},
		{"log.archive", TypeBool, "false", 0, 0, nil,
			"Copy each node's log, task output, access records and engine logs to the library usher-logs, so that they outlive the node."},
		{"log.archive_keep", TypeDuration, "720h", 5 * minute, 8784 * hr, nil, "How long archived logs are kept."},
		{"log.archive_size", TypeInt, "1073741824", 1 << 20, 1 << 40, nil,
			"Maximum bytes of archived logs, of which every node has a replica. The oldest files are deleted first."},
		{"session.save_every", TypeDuration, "0s", 0, hr, nil,
			"How often session states are copied to another node's memory, if the engine supports that, so that a moved session keeps " +
				"its state. It is rounded up to whole seconds. 0s disables session recovery."},
		{"snapshot.libraries", TypeList, "*", 0, 2 * kib, nil,
			"Patterns of the libraries that nodes with a snapshot_dir back up with each automatic snapshot. Empty backs up none."},
		{"engine.closed", TypeList, "", 0, 2 * kib, nil,
			"Patterns of engines that users cannot reach until an application claims them. When an application with restricted " +
				"access loses engines, usher adds them here."},
	},
	11: {
		{"acme.accept_terms", TypeBool, "false", 0, 0, nil,
			"Accept the terms of Let's Encrypt, and get certificates from it for the applications with door.https. It publishes their " +
				"host names. This has no effect while acme.directory is set."},
		{"door.https", TypeBool, "false", 0, 0, nil,
			"Serve the application on door.https_port, and redirect its plain requests there. Other applications do not inherit this " +
				"setting."},
		{"door.https_port", TypeInt, "443", 1, 65535, nil,
			"Port on which doors without TLS of their own serve the applications with door.https. It is closed while there are none."},
		{"door.http_port", TypeInt, "80", 0, 65535, nil,
			"Port that opens together with door.https_port, for redirects and ACME challenges. 0 opens none."},
		{"cluster.accept_secret", TypeBool, "true", 0, 0, nil,
			"Let machines join with the secret in --cluster-secret-file. usher ca rotate turns this off, so that you can change the secret."},
		{"cluster.hold", TypeBool, "false", 0, 0, nil,
			"Hold messages to receivers, ACME orders, connections to edges, license comparisons and automatic backups. usher snapshot " +
				"restore --drill sets this, together with scheduler.pause."},
		{"session.hold", TypeDuration, "10s", 0, 5 * minute, nil,
			"How long sessions wait for a silent node or a restarting agent before they move. Their requests are held meanwhile. " +
				"Lower it if the application keeps nothing in memory."},
	},
	12: {
		{"node.replace_after", TypeDuration, "30s", 0, 60 * minute, nil,
			"How long an active node may have no healthy engine before a healthy standby node replaces it. 0 disables this."},
		{"session.affinity", TypeDuration, "8h", 0, 2160 * hr, nil,
			"How long after their last request users return to the engine of a session that has expired, and at least " +
				"session.idle_timeout. Above 0s, this also applies to a restarted browser and to an identified user's other devices."},
		{"api.host", TypeText, "", 0, 116, nil,
			"Host name at which every door serves the console and the admin API over HTTPS. No application can use it. If it is empty, " +
				"the doors serve neither."},
		{"door.https_pending", TypeList, "", 0, 64 * kib, nil,
			"Applications that stay on plain HTTP until their hosts have certificates. usher maintains this list when door.https is " +
				"turned on; unset it to redirect their users now."},
		{"door.document_hosts", TypeList, "", 0, 16 * kib, nil,
			"Only for an application: host names that belong to one document each, such as sales.example=sales. The door passes " +
				"/x at that host to the engines as /sales/x. usher app deploy --own-host sets this."},
		{"door.pass_preflights", TypeBool, "false", 0, 0, nil,
			"Pass CORS preflights to the engine without a sign-in or grant, because browsers send them without credentials. Only the " +
				"status and the CORS headers of the response are returned."},
	},
	13: {
		{"scheduler.parallel_commands", TypeInt, "0", 0, 1024, nil,
			"Maximum number of programs and URL calls that run on one node at a time, besides its reloads. With 0, or if " +
				"scheduler.parallel is above 0, all tasks share that limit. New clusters start with 64."},
		{"scheduler.queue_limit", TypeDuration, "720h", minute, 720 * hr, nil,
			"How long a run may wait while all eligible nodes are busy before it is recorded as missed. By default, only the task's " +
				"catch-up limits the wait."},
	},
	14: {
		{"door.redirect_root", TypeBool, "false", 0, 0, nil,
			"For an application with a prefix: redirect / at its hosts to that prefix, unless another application has the whole host."},
		{"door.url_header", TypeText, "", 0, 64, nil,
			"Request header in which engines get the URL that the user requested, such as X-RSC-Request for Posit Connect. Empty sends none."},
		{"engine.certificate_authorities", TypeList, "", 0, 16 * kib, nil,
			"The only CAs to trust for an application's engine URLs, as base64 certificates; usher application set --engine-ca sets this " +
				"from a file. A server that presents one of them itself needs no particular name. If it is empty, each node trusts its " +
				"system's CAs and its engine.ca."},
		{"engine.certificate_names", TypeList, "", 0, 2 * kib, nil,
			"Names to expect in the certificates at an application's engine URLs: HOST for all, or ENGINE=HOST for one. By default, " +
				"that is the URL's host."},
		{"engine.identity_groups", TypeList, "", 0, 2 * kib, nil,
			"Groups whose members the engines are told of, besides those that the application's grants name. Applies if " +
				"engine.identity passes groups."},
	},
	15: {},
	16: {},
	17: {
		{"door.engine_prefix", TypeText, "", 0, 128, nil,
			"Path that engines get in front of each request's path, such as /reports/. It is added after door.strip_prefix has acted, " +
				"and is removed from redirects and cookies."},
	},
	18: {
		{"placement.slow_start", TypeDuration, "0s", 0, hr, nil,
			"Time over which a newly started engine ramps up from a tenth to its full share of new sessions. 0s disables slow start."},
	},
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
	10: {
		"edge.serves", "engine.cores", "engine.documents_metric", "engine.driver", "engine.load_metric", "engine.metrics_path", "session.save_every",
	},
	11: {"door.https", "session.hold"},
	12: {"door.document_hosts", "door.pass_preflights", "session.affinity"},
	13: {},
	14: {"door.redirect_root", "door.url_header", "engine.certificate_authorities", "engine.certificate_names", "engine.identity_groups"},
	15: {},
	16: {},
	17: {"door.engine_prefix"},
	18: {},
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

// IsApplicationSetting reports whether applications can override a setting at this binary's feature level.
func IsApplicationSetting(key string) bool {
	_, ok := applicationSettingLevel(key)
	return ok
}
