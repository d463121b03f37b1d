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

// specs are the settings of feature level 5. They stay as they are: a setting that is new, or is changed
// in anything but its help, has its line in laterSpecs.
var specs = []Spec{
	{"api.allow_networks", TypeNetworks, "", 0, 2 * kib, nil, "networks from which the admin API may be asked over TCP, beside the node itself; the connections of others are closed; empty: all"},
	{"cluster.allow_networks", TypeNetworks, "", 0, 2 * kib, nil, "networks from which the cluster port hears connections; empty: all"},
	{"door.access_log", TypeEnum, "off", 0, 0, []string{"off", "errors", "sampled", "all"}, "log a line for requests: those that failed, these and one in door.access_log_sample, or all"},
	{"door.access_log_format", TypeEnum, "json", 0, 0, []string{"json", "combined"}, "form of these lines: json among the agent's own log, or combined, as web servers write it, on standard output"},
	{"door.access_log_redact", TypeList, "access_token,api_key,apikey,code,id_token,key,password,qlikticket,refresh_token,secret,sig,signature,ticket,token", 0, 2 * kib, nil, "query parameters whose values are not written into combined lines, in any case"},
	{"door.access_log_sample", TypeInt, "100", 1, 1_000_000, nil, "with door.access_log sampled: of so many requests one has a line"},
	{"door.body_idle_timeout", TypeDuration, "30s", sec, hr, nil, "a client that for this long neither sends of its body nor takes of the answer ends the request"},
	{"door.client_key_address", TypeBool, "false", 0, 0, nil, "the address stands for the session of clients without cookies and key: everybody behind one NAT or untrusted proxy shares a session, browsers too"},
	{"door.client_key_header", TypeText, "", 0, 64, nil, "request header that stands for the session of clients without cookies; empty: none"},
	{"door.client_key_query", TypeText, "", 0, 64, nil, "query parameter that does the same where the header is missing; empty: none"},
	{"door.document_patterns", TypeList, "/doc/{document}", 0, 2 * kib, nil, "where a request names its document, in order: /path/{document}, ?query={document}, Header: {document}"},
	{"door.head_timeout", TypeDuration, "5m", sec, hr, nil, "how long an engine may take to begin its answer, or to go on reading the request"},
	{"door.hsts", TypeDuration, "0s", 0, 17520 * hr, nil, "tell browsers for this long to come by TLS only; 0s: say nothing"},
	{"door.max_body_bytes", TypeSize, "0", 0, tib, nil, "largest request body; 0: no limit"},
	{"door.max_connections", TypeInt, "0", 0, 10_000_000, nil, "connections of users at each door; further ones get 503, or over TLS are closed without an answer; 0: as many as file descriptors allow"},
	{"door.max_connections_per_address", TypeInt, "0", 0, 10_000_000, nil, "connections of one address at each door, trusted networks excepted; further ones get 429, or over TLS are closed without an answer; 0: no limit"},
	{"door.own_path", TypeText, "/usher/", 3, 64, nil, "path below which the door's own pages are, status and leave; what engines have there cannot be reached"},
	{"door.show_node", TypeBool, "false", 0, 0, nil, "name the node whose engine answered in the header X-Usher-Node"},
	{"door.shutdown_delay", TypeDuration, "0s", 0, 5 * minute, nil, "time between the status page saying 503 and the door closing, for load balancers"},
	{"door.shutdown_grace", TypeDuration, "0s", 0, hr, nil, "how long a node that stops waits for its sessions to end, at most until 10s before its stop.timeout; 0s: not at all, they move"},
	{"door.trusted_networks", TypeNetworks, "", 0, 2 * kib, nil, "networks whose X-Forwarded-* headers are believed"},
	{"door.websocket_idle", TypeDuration, "0s", 0, 168 * hr, nil, "end a WebSocket on which the user was silent for this long; 0s: never"},
	{"door.websocket_idle_warning", TypeDuration, "0s", 0, hr, nil, "tell of it in the log, and count it, this long before door.websocket_idle ends a WebSocket; 0s: do not"},
	{"door.websocket_ping", TypeDuration, "20s", sec, 10 * minute, nil, "interval of pings to users' WebSockets; one that is silent for three of them, and at least a minute, is ended"},
	{"egress.allow_networks", TypeNetworks, "", 0, 2 * kib, nil, "networks in which engines and keys of users may be although they are link-local or a cloud's metadata service"},
	{"engine.circuit_failures", TypeInt, "5", 0, 1000, nil, "requests in a row, of more than one session, that an engine does not answer, after which no new session goes there; 0: any number"},
	{"engine.circuit_pause", TypeDuration, "5s", 100 * ms, 10 * minute, nil, "after so long one request tries the engine again; twice as long after each that fails, up to a minute"},
	{"engine.fail_after", TypeDuration, "5s", 0, 5 * minute, nil, "sessions of a dead engine move to another after this long"},
	{"engine.health_failures", TypeInt, "3", 1, 100, nil, "failed probes in a row that make an engine unhealthy"},
	{"engine.health_interval", TypeDuration, "2s", 100 * ms, 5 * minute, nil, "interval of health probes"},
	{"engine.health_passes", TypeInt, "2", 1, 100, nil, "good probes in a row that make an engine healthy again"},
	{"engine.health_timeout", TypeDuration, "2s", 50 * ms, minute, nil, "how long a health probe may take"},
	{"engine.max_sessions", TypeInt, "0", 0, 1_000_000, nil, "most sessions on one engine; 0: no limit"},
	{"license.aliases", TypeList, "", 0, 2 * kib, nil, "tags of license files that count something, beside the known ones: TAG=KIND with named, document, session, usage, token or nodes; for files that are applied afterwards"},
	{"license.assign", TypeEnum, "both", 0, 0, []string{"both", "document", "named", "none"}, "seats that a known user who comes without one gets for good, while some are free"},
	{"license.auto_return", TypeBool, "false", 0, 0, nil, "a node that was lost and comes back takes its place again from the one that stood in; the order is by priority, then by name"},
	{"license.duplicate", TypeEnum, "warn", 0, 0, []string{"warn", "enforce"}, "when another cluster has the same license: warn, or open no new sessions in the younger one after ten minutes"},
	{"license.grace", TypeDuration, "0s", 0, 24 * hr, nil, "how long a node that reaches no majority gives out the session and usage seats that it keeps for that; 0s: not at all, and it keeps none"},
	{"license.one_machine", TypeBool, "true", 0, 0, nil, "the sessions on a named seat come from one address at a time"},
	{"license.peers", TypeList, "", 0, 2 * kib, nil, "cluster ports of other clusters, host:port, that are asked whether they have the same license"},
	{"license.required", TypeBool, "false", 0, 0, nil, "without a license no session opens"},
	{"license.trusted_keys", TypeList, "", 0, 2 * kib, nil, "public keys of those who may sign licenses, as usher license keygen prints them; where there is one, no other license is applied"},
	{"log.level", TypeEnum, "info", 0, 0, []string{"debug", "info", "warn", "error"}, "least important lines that every agent logs"},
	{"node.fail_after", TypeDuration, "1200ms", 400 * ms, minute, nil, "sessions of a node that answers neither the door that they use nor another node move after this long"},
	{"placement.ask_timeout", TypeDuration, "50ms", ms, 5 * sec, nil, "how long a door waits for the two engines that it asks"},
	{"placement.memory_reserve", TypeInt, "10", 0, 100, nil, "with placement.strategy loaded-document: percent of a machine's memory that must stay free for it to take more sessions of a document that it holds"},
	{"placement.slow_start", TypeDuration, "30s", 0, hr, nil, "until an engine that has come up gets its whole share of new sessions, from a tenth on; 0s: at once"},
	{"placement.strategy", TypeEnum, "least-loaded", 0, 0, []string{"least-loaded", "loaded-document", "random", "round-robin", "sessions", "user"}, "how an engine is chosen for a new session; loaded-document makes session.scope document"},
	{"raft.snapshot_rate", TypeSize, "67108864", 64 * kib, 10 * gib, nil, "most bytes a second at which a node writes, sends or receives snapshots of the state; a restore at start is not limited"},
	{"scheduler.history", TypeInt, "1000", 1, 100_000, nil, "ended occurrences kept for each task; older ones go to files on every server"},
	{"scheduler.history_age", TypeDuration, "0s", 0, 87600 * hr, nil, "ended occurrences that are older go to the files, too; 0s: none does for its age"},
	{"scheduler.history_total", TypeInt, "50000", 1, 1_000_000, nil, "ended occurrences kept of all tasks together"},
	{"scheduler.parallel", TypeInt, "0", 0, 1024, nil, "most tasks that run on one node at a time; 0: two less than it has cores, but one"},
	{"scheduler.pause", TypeText, "", 0, 256, nil, "while this says why, no task runs by its schedule; times that pass are not made up for"},
	{"scheduler.queue_limit", TypeDuration, "30m", minute, 720 * hr, nil, "how long a run may wait because all nodes that may run it are busy; then it is recorded as missed"},
	{"session.idle_timeout", TypeDuration, "30m", sec, 168 * hr, nil, "a session that was not used for this long ends"},
	{"session.idle_timeout_by_document", TypeList, "", 0, 2 * kib, nil, "the same for some documents: PATTERN=DURATION with * and ?, such as Kiosk*=5m; the first that fits counts, and of a session's documents the longest"},
	{"session.max_life", TypeDuration, "24h", sec, 720 * hr, nil, "a session ends this long after it began"},
	{"session.max_life_by_document", TypeList, "", 0, 2 * kib, nil, "the same for some documents: PATTERN=DURATION, as in session.idle_timeout_by_document"},
	{"session.same_site", TypeEnum, "lax", 0, 0, []string{"lax", "strict", "none"}, "SameSite attribute of the session cookie"},
	{"session.scope", TypeEnum, "browser", 0, 0, []string{"browser", "document"}, "one engine for all of a browser's documents, or one for each document (engines' HttpOnly cookies are then kept apart)"},
	{"snapshot.interval", TypeDuration, "24h", 0, 720 * hr, nil, "how often every server saves a snapshot of the state below its data directory; 0s: never"},
	{"snapshot.keep", TypeInt, "7", 1, 1000, nil, "snapshots that a server keeps of those that it saved by itself"},
	{"user.header", TypeText, "X-Forwarded-User", 1, 64, nil, "with user.source header: the request header in which a trusted network names the user"},
	{"user.ignore_case", TypeBool, "false", 0, 0, nil, "names of users that differ in upper and lower case alone are one user, whose name is in lower case then: for Windows domains"},
	{"user.jwt_algorithms", TypeList, "ES256,EdDSA,RS256", 1, 64, nil, "algorithms that tokens may be signed with: ES256, EdDSA, HS256, RS256"},
	{"user.jwt_audience", TypeText, "", 0, 256, nil, "whom tokens must be for (aud); empty: anybody"},
	{"user.jwt_claim", TypeText, "sub", 1, 64, nil, "claim of a token that names the user"},
	{"user.jwt_cookie", TypeText, "", 0, 64, nil, "cookie that holds the token, in place of user.jwt_header"},
	{"user.jwt_header", TypeText, "Authorization", 1, 64, nil, "request header that holds the token, behind Bearer or alone"},
	{"user.jwt_issuer", TypeText, "", 0, 256, nil, "whom tokens must be from (iss); empty: anybody whose key is known"},
	{"user.jwt_keys", TypeText, "", 0, 512, nil, "where the keys are that check tokens: the path of a file on every node, as PEM or JWK set, or the https address of a JWK set"},
	{"user.jwt_secret", TypeSecret, "", 0, MaxSecretBytes, nil, "shared secret of tokens that are signed by HS256, in place of a file of keys"},
	{"user.source", TypeEnum, "none", 0, 0, []string{"none", "header", "jwt"}, "how the user of a request is known: not at all, by a header of a trusted network, or by a signed token (JWT)"},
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
