package fsm

import (
	"encoding/base64"
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"time"
)

// Type is the type of a setting's value.
type Type string

// Types of settings.
const (
	TypeBool     Type = "bool"
	TypeInt      Type = "int"
	TypeSize     Type = "size"     // bytes; accepts 64KiB, 10MiB, 1GiB
	TypeDuration Type = "duration" // Go's form: 1h30m
	TypeEnum     Type = "enum"
	TypeText     Type = "text"
	TypeList     Type = "list"     // comma-separated
	TypeNetworks Type = "networks" // comma-separated CIDRs
	TypeSecret   Type = "secret"   // stored encrypted and never displayed
	TypePicture  Type = "picture"  // a base64 data: URL, or empty
)

// MaxSecretBytes is the maximum size of a secret setting's value.
const MaxSecretBytes = 4 << 10

// Spec describes one setting. For int, size and duration (in nanoseconds), Min and Max limit the value. For text, list and picture,
// Max limits the size in bytes.
type Spec struct {
	Key     string
	Type    Type
	Default string // in canonical form
	Min     int64
	Max     int64
	Values  []string // the allowed values of an enum
	Help    string   // one line
}

// Schema lists every setting that this binary knows, sorted by key.
func Schema() []Spec { return slices.Clone(settingsAt(FeatureLevel)) }

// SchemaOf returns the description of one setting, as this binary knows it.
func SchemaOf(key string) (Spec, bool) { return settingsAt(FeatureLevel).find(key) }

const (
	kib    = int64(1) << 10
	gib    = int64(1) << 30
	tib    = int64(1) << 40
	ms     = int64(time.Millisecond)
	sec    = int64(time.Second)
	minute = 60 * sec
	hr     = 60 * minute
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
		"Format of the access log: json writes to the agent's log, and combined writes the usual web server format to standard " +
			"output."},
	{"door.access_log_redact", TypeList, "access_token,api_key,apikey,code,id_token,key,password,qlikticket,refresh_token,secret,sig,signature,ticket,token", 0, 2 * kib, nil,
		"Query parameters whose values are left out of the combined access log. Case is ignored."},
	{"door.access_log_sample", TypeInt, "100", 1, 1_000_000, nil, "If door.access_log is sampled, one in this many requests is logged."},
	{"door.body_idle_timeout", TypeDuration, "30s", sec, hr, nil,
		"How long a client may stall while sending a request body or reading a response before the request is aborted."},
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
		"How long an engine may take to start its response, or may stall while reading the request."},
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
		"Interval between pings on users' WebSockets. A connection is closed if it is silent for three intervals and at least one " +
			"minute."},
	{"egress.allow_networks", TypeNetworks, "", 0, 2 * kib, nil,
		"Link-local and cloud metadata networks that usher may connect to, for example to reach engines or JWT keys. Such addresses " +
			"are otherwise blocked."},
	{"engine.circuit_failures", TypeInt, "5", 0, 1000, nil,
		"An engine gets no new sessions after it fails to respond to this many consecutive requests from more than one session. 0 " +
			"disables this circuit breaker."},
	{"engine.circuit_pause", TypeDuration, "5s", 100 * ms, 10 * minute, nil,
		"How long the circuit breaker waits before one request tries the engine again. The pause doubles after each failure, up to " +
			"one minute."},
	{"engine.fail_after", TypeDuration, "5s", 0, 5 * minute, nil,
		"How long an engine must be dead before its sessions move to another engine."},
	{"engine.health_failures", TypeInt, "3", 1, 100, nil, "Number of consecutive failed health probes after which an engine is unhealthy."},
	{"engine.health_interval", TypeDuration, "2s", 100 * ms, 5 * minute, nil, "Interval between health probes."},
	{"engine.health_passes", TypeInt, "2", 1, 100, nil,
		"Number of consecutive successful health probes after which an engine is healthy again."},
	{"engine.health_timeout", TypeDuration, "2s", 50 * ms, minute, nil, "Timeout of a health probe."},
	{"engine.max_sessions", TypeInt, "0", 0, 1_000_000, nil, "Maximum number of sessions per engine. 0 means no limit."},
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
		"What happens if another cluster has the same license: warn shows a warning, and enforce also blocks new sessions in the " +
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
		"How long a node must be unreachable, from both the user's door and another node, before its sessions move."},
	{"placement.ask_timeout", TypeDuration, "50ms", ms, 5 * sec, nil,
		"How long a door waits for the current load of the two candidate engines when it places a session."},
	{"placement.memory_reserve", TypeInt, "10", 0, 100, nil, ""}, // redefined in laterSpecs
	{"placement.slow_start", TypeDuration, "30s", 0, hr, nil,
		"Time over which a newly started engine ramps up from a tenth to its full share of new sessions. 0s disables slow start."},
	{"placement.strategy", TypeEnum, "least-loaded", 0, 0, []string{"least-loaded", "loaded-document", "random", "round-robin", "sessions", "user"},
		"How an engine is chosen for a new session. With loaded-document, session.scope is always document."},
	{"raft.snapshot_rate", TypeSize, "67108864", 64 * kib, 10 * gib, nil,
		"Maximum bytes per second at which a node writes, sends or receives state snapshots. Restoring at startup is not limited."},
	{"scheduler.history", TypeInt, "1000", 1, 100_000, nil,
		"Number of finished runs kept per task. Older runs move to archive files on every node."},
	{"scheduler.history_age", TypeDuration, "0s", 0, 87600 * hr, nil,
		"Finished runs older than this move to the archive files. 0s means no age limit."},
	{"scheduler.history_total", TypeInt, "50000", 1, 1_000_000, nil, "Number of finished runs kept across all tasks."},
	{"scheduler.parallel", TypeInt, "0", 0, 1024, nil,
		"Maximum number of tasks that run on one node at a time. 0 means the number of cores minus two, but at least one."},
	{"scheduler.pause", TypeText, "", 0, 256, nil,
		"Set this to a reason to pause all task schedules. Runs that fall due during the pause are not made up later."},
	{"scheduler.queue_limit", TypeDuration, "30m", minute, 720 * hr, nil,
		"How long a run may wait while all eligible nodes are busy before it is recorded as missed."},
	{"session.idle_timeout", TypeDuration, "30m", sec, 168 * hr, nil, "A session ends after this much inactivity."},
	{"session.idle_timeout_by_document", TypeList, "", 0, 2 * kib, nil,
		"Overrides of session.idle_timeout, as PATTERN=DURATION with * and ?, such as Kiosk*=5m. The first pattern that matches a " +
			"document applies. A session with several documents gets the longest timeout."},
	{"session.max_life", TypeDuration, "24h", sec, 720 * hr, nil, "Maximum lifetime of a session, even if it is active."},
	{"session.max_life_by_document", TypeList, "", 0, 2 * kib, nil,
		"Overrides of session.max_life, as PATTERN=DURATION. They work like session.idle_timeout_by_document."},
	{"session.same_site", TypeEnum, "lax", 0, 0, []string{"lax", "strict", "none"}, "SameSite attribute of the session cookie."},
	{"session.scope", TypeEnum, "browser", 0, 0, []string{"browser", "document"},
		"Whether a browser uses one engine for all documents (browser) or one per document (document). With document, the engines' " +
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
	{"user.jwt_audience", TypeText, "", 0, 256, nil, "Required audience (aud) of JWTs. Empty accepts any audience."},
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

// Canonical validates a value and returns its stored form. The error is an *Error that states the allowed range. It uses this
// binary's feature level; a cluster that is being upgraded may accept less (see LevelOf).
func Canonical(key, value string) (string, error) {
	s, err := settingsAt(FeatureLevel).canonical(key, value)
	if err != nil {
		return "", err
	}
	return s, nil
}

// Range describes the values that the setting accepts. The text is part of hashed rejections.
func (s Spec) Range() string {
	switch s.Type {
	case TypeBool:
		return "true or false"
	case TypeEnum:
		return "one of " + strings.Join(s.Values, ", ")
	case TypeDuration:
		return fmt.Sprintf("a duration from %s to %s, such as %s", shortDuration(time.Duration(s.Min)), shortDuration(time.Duration(s.Max)), s.Default)
	case TypeInt:
		return fmt.Sprintf("a number from %d to %d", s.Min, s.Max)
	case TypeSize:
		return fmt.Sprintf("a size from %d to %d bytes, such as 64KiB or 10MiB", s.Min, s.Max)
	case TypeNetworks:
		return "a comma-separated list of networks such as 10.0.0.0/8"
	case TypeSecret:
		return fmt.Sprintf("a secret of at most %d bytes", MaxSecretBytes)
	case TypeList:
		return fmt.Sprintf("a comma-separated list of at most %d bytes", s.Max)
	case TypePicture:
		return fmt.Sprintf("a PNG, JPEG or SVG picture of at most %d KiB, from a file", s.Max/kib)
	}
	return fmt.Sprintf("text of at most %d bytes", s.Max)
}

var errRange = fmt.Errorf("out of range")

func (s Spec) canonical(v string) (string, error) {
	switch s.Type {
	case TypeBool:
		b, err := strconv.ParseBool(strings.ToLower(v))
		return strconv.FormatBool(b), err
	case TypeEnum:
		if v = strings.ToLower(v); !slices.Contains(s.Values, v) {
			return "", errRange
		}
		return v, nil
	case TypeDuration:
		d, err := time.ParseDuration(v)
		if err != nil || int64(d) < s.Min || int64(d) > s.Max {
			return "", errRange
		}
		return shortDuration(d), nil
	case TypeInt, TypeSize:
		n, err := parseSize(v, s.Type == TypeSize)
		if err != nil || n < s.Min || n > s.Max {
			return "", errRange
		}
		return strconv.FormatInt(n, 10), nil
	case TypeNetworks:
		return canonicalNetworks(v, s.Max)
	case TypePicture:
		return canonicalPicture(v, s.Max)
	}
	return s.canonicalText(v)
}

func (s Spec) canonicalText(v string) (string, error) {
	if int64(len(v)) > s.Max || strings.ContainsFunc(v, func(r rune) bool { return r < 0x20 || r == 0x7f }) {
		return "", errRange
	}
	if s.Type == TypeList {
		return strings.Join(splitList(v), ","), nil
	}
	return v, nil
}

func canonicalNetworks(v string, limit int64) (string, error) {
	var out []string
	for _, part := range splitList(v) {
		p, err := netip.ParsePrefix(part)
		if err != nil {
			a, err := netip.ParseAddr(part)
			if err != nil {
				return "", err
			}
			p = netip.PrefixFrom(a, a.BitLen())
		}
		out = append(out, p.Masked().String())
	}
	s := strings.Join(out, ",")
	if int64(len(s)) > limit {
		return "", errRange
	}
	return s, nil
}

// canonicalPicture checks only the syntax of the data: URL. Agents validate the image itself before they propose the command.
func canonicalPicture(v string, limit int64) (string, error) {
	if v == "" {
		return "", nil
	}
	kind, text, ok := strings.Cut(v, ";base64,")
	if !ok || !slices.Contains([]string{"data:image/png", "data:image/jpeg", "data:image/svg+xml"}, kind) {
		return "", errRange
	}
	b, err := base64.StdEncoding.DecodeString(text)
	if err != nil || len(b) == 0 || int64(len(b)) > limit {
		return "", errRange
	}
	return kind + ";base64," + base64.StdEncoding.EncodeToString(b), nil
}

func splitList(v string) []string {
	var out []string
	for part := range strings.SplitSeq(v, ",") {
		if part = strings.TrimSpace(part); part != "" {
			out = append(out, part)
		}
	}
	return out
}

func parseSize(v string, units bool) (int64, error) {
	shift := 0
	if units {
		for suffix, s := range map[string]int{"KiB": 10, "MiB": 20, "GiB": 30, "TiB": 40} {
			if rest, ok := strings.CutSuffix(v, suffix); ok {
				v, shift = strings.TrimSpace(rest), s
			}
		}
	}
	n, err := strconv.ParseInt(v, 10, 64)
	if err != nil {
		return 0, err
	}
	if n > (1<<62)>>shift || n < 0 {
		return 0, errRange
	}
	return n << shift, nil
}

// shortDuration prints 30m0s as 30m, and 1h0m0s as 1h.
func shortDuration(d time.Duration) string {
	s := d.String()
	if strings.HasSuffix(s, "m0s") {
		s = s[:len(s)-2]
	}
	if strings.HasSuffix(s, "h0m") {
		s = s[:len(s)-2]
	}
	return s
}
