package door

import (
	"net/netip"
	"strconv"
	"time"

	"github.com/ushercluster/usher/agent/base/logs"
	"github.com/ushercluster/usher/agent/door/session"
	"github.com/ushercluster/usher/fsm/peer"
)

// accessLine holds the access log fields of a request, except for its outcome. It holds only copies, because a WebSocket is logged
// long after the memory of its request has been reused.
type accessLine struct {
	method, path, request, document, user string

	client  netip.Addr
	engine  peer.EngineID
	session session.ID
	code    string

	combined *combinedLine // nil if the log format is JSON
}

// combinedLine holds the fields that only the combined log format has.
type combinedLine struct {
	target         string // redacted
	proto          string
	referer, agent string // redacted
}

// line copies the access log fields out of the request.
func (r *request) line(engine peer.EngineID, session session.ID) *accessLine {
	a := &accessLine{
		method: string(r.Method), path: unescapedPath(r.wholePath()), request: string(r.id), document: string(r.document),
		user: string(r.user), client: r.client.addr.IP, engine: engine, session: session,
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
	case r.conn.by != nil:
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
	e = e.Str(fieldLogRequest, a.request)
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

// format returns a line in the combined format of Apache httpd (mod_log_config), followed by the request ID: host, -, user, [time],
// "request", status, bytes, "referer", "user agent", ID.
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
