package door

import (
	"encoding/binary"
	"encoding/hex"
	"fmt"
	"io"
	"net/netip"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/agent/door/signin"
	"github.com/ushercluster/usher/fsm/peer"
)

// accessLine holds the access log fields of a request, except for its outcome. It holds only copies, because a WebSocket is logged
// long after the memory of its request has been reused.
type accessLine struct {
	method, host, path, request, document, user string

	client  netip.Addr
	engine  peer.EngineID
	session session.ID
	code    string

	combined *combinedLine // nil if the log format is JSON
}

// combinedLine holds the fields that only the combined log format has.
type combinedLine struct {
	target         string // the request target, with secret query values hidden
	proto          string
	referer, agent string // secret query values are hidden here too
}

// accessLine copies the access log fields out of the request.
func (r *request) accessLine(engine peer.EngineID, session session.ID) *accessLine {
	a := &accessLine{
		method: string(r.Method), path: unescapedPath(r.wholePath()), request: string(r.id), document: string(r.document),
		host: string(r.client.host), user: string(r.user), client: r.client.addr.IP, engine: engine, session: session,
	}
	if r.set.AccessFormat == AccessCombined {
		field := func(name string) string {
			v, _ := r.Get(name)
			return r.set.redacted(string(v))
		}
		a.combined = &combinedLine{
			target: r.set.redacted(string(r.prefix) + string(r.AppendTarget(nil))), proto: r.protocol(),
			referer: field("referer"), agent: field("user-agent"),
		}
	}
	return a
}

// protocol returns the client's HTTP version.
func (r *request) protocol() string {
	switch {
	case r.conn.parent != nil:
		return "HTTP/2.0"
	case r.Minor == 0:
		return "HTTP/1.0"
	}
	return "HTTP/1.1"
}

// writeAccess writes the access log line of a finished request.
func (d *Door) writeAccess(a *accessLine, status int, bytes int64, took time.Duration) {
	if a.combined != nil && d.cfg.AccessOut != nil {
		line := a.combined.format(a, d.wall().Add(-took), status, bytes)
		_, _ = d.cfg.AccessOut.Write(line) // a failure to write the log cannot be reported anywhere
		return
	}
	e := d.cfg.AccessLog.Info().Str(logs.Method, a.method).Str(logs.Path, a.path).
		Int(logs.Status, status).Int64(fieldLogBytes, bytes).Int64(logs.Duration, took.Milliseconds())
	e = e.Str(fieldLogHost, a.host).Str(fieldLogRequest, a.request)
	if a.client.IsValid() {
		e = e.Str(fieldLogClient, a.client.String())
	}
	if a.engine != "" {
		e = e.Str(logs.Engine, string(a.engine)).Str(logs.Session, a.session.Short())
	}
	if a.user != "" {
		e = e.Str(fieldLogUser, a.user)
	}
	if a.document != "" {
		e = e.Str(logs.Document, a.document)
	}
	if a.code != "" {
		e = e.Str(fieldLogCode, a.code)
	}
	e.Msg("request")
}

// format returns a line in the combined format of Apache httpd (mod_log_config), followed by the request ID and the host: client, -, user,
// [time], "request", status, bytes, "referer", "user agent", ID, host.
func (c *combinedLine) format(a *accessLine, began time.Time, status int, bytes int64) []byte {
	b := make([]byte, 0, 256)
	if a.client.IsValid() {
		b = a.client.AppendTo(b)
	} else {
		b = append(b, '-')
	}
	b = append(b, " - "...)
	b = appendWord(b, a.user)
	b = began.AppendFormat(append(b, ' '), "[02/Jan/2006:15:04:05 -0700]")
	b = append(b, ` "`...)
	b = appendLogged(b, a.method, false)
	b = appendLogged(append(b, ' '), c.target, false)
	b = appendLogged(append(b, ' '), c.proto, false)
	b = strconv.AppendInt(append(b, `" `...), int64(status), 10)
	b = strconv.AppendInt(append(b, ' '), bytes, 10)
	b = appendQuoted(append(b, ' '), c.referer)
	b = appendQuoted(append(b, ' '), c.agent)
	b = appendWord(append(b, ' '), a.request)
	b = appendWord(append(b, ' '), a.host)
	return append(b, '\n')
}

func appendQuoted(b []byte, s string) []byte {
	b = append(b, '"')
	if s == "" {
		b = append(b, '-')
	}
	return append(appendLogged(b, s, false), '"')
}

// appendWord appends a field without quotes.
func appendWord(b []byte, s string) []byte {
	if s == "" {
		return append(b, '-')
	}
	return appendLogged(b, s, true)
}

// appendLogged appends untrusted text so that it cannot end a field or a line. Like httpd, it escapes quotes, backslashes and
// everything that is not printable ASCII.
func appendLogged(b []byte, s string, word bool) []byte {
	const digits = "0123456789abcdef"
	for i := range len(s) {
		switch c := s[i]; {
		case c == '"' || c == '\\':
			b = append(b, '\\', c)
		case c < ' ' || c > '~' || c == ' ' && word:
			b = append(b, '\\', 'x', digits[c>>4], digits[c&15])
		default:
			b = append(b, c)
		}
	}
	return b
}

// hidden replaces a redacted value in the access log.
const hidden = "REDACTED"

// redacted returns a request target or URL as it may be logged. Sign-in parameters are always redacted, regardless of the settings.
func (s *Settings) redacted(text string) string {
	names := s.Redact
	// The sign-in pages get credentials in the query. The URL is decoded first, because the door accepts their paths in any spelling.
	if strings.Contains(strings.ToLower(unescapedPath([]byte(text))), s.OwnPath+signin.SignInPath) {
		names = append([]string{"answer", "ask", "code", "relaystate", "samlresponse", "state"}, names...)
	}
	return redacted(text, names)
}

// redacted returns a copy of a request target or URL in which the values of the named query parameters are hidden. names must be
// lowercase. Parameter names are compared decoded and case-insensitively, as engines may read them. All other bytes are unchanged.
func redacted(s string, names []string) string {
	before, query, found := strings.Cut(s, "?")
	if !found {
		return strings.Clone(s)
	}
	var b strings.Builder
	b.WriteString(before)
	b.WriteByte('?')
	for len(query) > 0 {
		pair, end := query, ""
		// Some engines also end a pair with a semicolon, so a secret parameter may follow one.
		if i := strings.IndexAny(query, "&;"); i >= 0 {
			pair, end = query[:i], query[i:i+1]
		}
		query = query[len(pair)+len(end):]
		if name, _, ok := strings.Cut(pair, "="); ok && slices.Contains(names, plainName(name)) {
			pair = name + "=" + hidden
		}
		b.WriteString(pair)
		b.WriteString(end)
	}
	return b.String()
}

// plainName decodes and lowercases a parameter name, as an engine might.
func plainName(name string) string {
	for range 3 { // Decode repeatedly, because some engines decode a name more than once.
		plain, err := url.QueryUnescape(name)
		if err != nil || plain == name {
			break
		}
		name = plain
	}
	return strings.ToLower(strings.TrimSpace(name))
}

// unescapedPath decodes a path for logging. It returns a malformed path unchanged.
func unescapedPath(raw []byte) string {
	path, err := url.PathUnescape(string(raw))
	if err != nil {
		return string(raw)
	}
	return path
}

// maxRequestID limits the length of an ID from a trusted proxy.
const maxRequestID = 128

// requestIDs generates request IDs from a counter and a random prefix that is chosen when the door opens.
type requestIDs struct {
	prefix string
	n      atomic.Uint32
}

func (ids *requestIDs) drawPrefix(random io.Reader) error {
	var b [6]byte
	if _, err := io.ReadFull(random, b[:]); err != nil {
		return fmt.Errorf("generate request ID prefix: %w", err)
	}
	ids.prefix = hex.EncodeToString(b[:]) + "-"
	return nil
}

// append appends the next ID. All IDs have the same length. The counter wraps after four billion.
func (ids *requestIDs) append(dst []byte) []byte {
	var n [4]byte
	binary.BigEndian.PutUint32(n[:], ids.n.Add(1))
	return hex.AppendEncode(append(dst, ids.prefix...), n[:])
}

func (ids *requestIDs) next() string { return string(ids.append(nil)) }

// validRequestID reports whether s is safe for logs and pages: visible ASCII without quotes, angle brackets, ampersands or
// backslashes.
func validRequestID(s []byte) bool {
	if len(s) == 0 || len(s) > maxRequestID {
		return false
	}
	for i := range len(s) {
		switch c := s[i]; {
		case c <= ' ', c >= 0x7f, c == '"', c == '\'', c == '<', c == '>', c == '&', c == '\\':
			return false
		}
	}
	return true
}
