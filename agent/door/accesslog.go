package door

import (
	"bytes"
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
	"github.com/ushercluster/usher/agent/wire/http1"
	"github.com/ushercluster/usher/fsm/peer"
)

// accessLine holds the access log fields of a request, except for its outcome.
type accessLine struct {
	method, host, path, request, document, user []byte

	client  netip.Addr
	engine  peer.EngineID
	session session.ID
	code    string

	// Only the combined format has these fields, and their secret query values are hidden. proto is empty for JSON.
	target, referer, agent []byte
	proto                  string
}

// accessLine returns the access log fields of a request that has ended with a. They are valid as long as the request is.
func (r *request) accessLine(a *result) accessLine {
	keep := func(b []byte) []byte {
		begin := len(r.scratch)
		r.scratch = b
		return r.scratchSince(begin)
	}

	line := accessLine{
		method: r.Method, host: r.client.host, request: r.id, document: r.document, user: r.user,
		client: r.client.addr.IP, engine: a.engine, session: a.session, code: a.code,
	}
	path := r.wholePath()
	line.path = keep(appendReadable(r.scratch, path))
	if r.set.AccessFormat != AccessCombined {
		return line
	}

	target := keep(r.AppendTarget(append(r.scratch, r.prefix...)))
	referer, _ := r.Get("referer")
	agent, _ := r.Get("user-agent")
	line.target = keep(r.set.appendRedacted(r.scratch, target))
	line.referer = keep(r.set.appendRedacted(r.scratch, referer))
	line.agent = keep(r.set.appendRedacted(r.scratch, agent))
	line.proto = r.protocol()
	return line
}

// clone returns a copy that outlives the request, for a WebSocket.
func (a accessLine) clone() *accessLine {
	for _, field := range []*[]byte{&a.method, &a.host, &a.path, &a.request, &a.document, &a.user, &a.target, &a.referer, &a.agent} {
		*field = bytes.Clone(*field)
	}
	return &a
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

// writeAccess writes the access log line of a finished request, whose response had a body of size bytes.
func (d *Door) writeAccess(a *accessLine, status int, size int64, took time.Duration) {
	buffer := gatherBuffers.Get().(*[gatherSize + gatherSlack]byte)
	defer gatherBuffers.Put(buffer)

	if a.proto != "" && d.cfg.AccessOut != nil {
		line := a.appendCombined(buffer[:0], d.wall().Add(-took), status, size)
		_, _ = d.cfg.AccessOut.Write(line) // a failure to write the log cannot be reported anywhere
		return
	}

	e := d.cfg.AccessLog.Info().Bytes(logs.Method, a.method).Bytes(logs.Path, a.path).
		Int(logs.Status, status).Int64(fieldLogBytes, size).Int64(logs.Duration, took.Milliseconds())
	e = e.Bytes(fieldLogHost, a.host).Bytes(fieldLogRequest, a.request)
	if a.client.IsValid() {
		e = e.Bytes(fieldLogClient, a.client.AppendTo(buffer[:0]))
	}
	if a.engine != "" {
		e = e.Str(logs.Engine, string(a.engine)).Hex(logs.Session, a.session[:8])
	}
	if len(a.user) > 0 {
		e = e.Bytes(fieldLogUser, a.user)
	}
	if len(a.document) > 0 {
		e = e.Bytes(logs.Document, a.document)
	}
	if a.code != "" {
		e = e.Str(fieldLogCode, a.code)
	}
	e.Msg("request")
}

// appendCombined appends a line in the combined format of Apache httpd (mod_log_config), followed by the request ID and the host: client,
// -, user, [time], "request", status, bytes, "referer", "user agent", ID, host.
func (a *accessLine) appendCombined(b []byte, began time.Time, status int, size int64) []byte {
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
	b = appendLogged(append(b, ' '), a.target, false)
	b = append(append(b, ' '), a.proto...)
	b = strconv.AppendInt(append(b, `" `...), int64(status), 10)
	b = strconv.AppendInt(append(b, ' '), size, 10)

	b = appendQuoted(append(b, ' '), a.referer)
	b = appendQuoted(append(b, ' '), a.agent)
	b = appendWord(append(b, ' '), a.request)
	b = appendWord(append(b, ' '), a.host)
	return append(b, '\n')
}

func appendQuoted(b, s []byte) []byte {
	b = append(b, '"')
	if len(s) == 0 {
		b = append(b, '-')
	}
	return append(appendLogged(b, s, false), '"')
}

// appendWord appends a field without quotes.
func appendWord(b, s []byte) []byte {
	if len(s) == 0 {
		return append(b, '-')
	}
	return appendLogged(b, s, true)
}

// appendLogged appends untrusted text so that it cannot end a field or a line. Like httpd, it escapes quotes, backslashes and
// everything that is not printable ASCII.
func appendLogged(b, s []byte, word bool) []byte {
	const digits = "0123456789abcdef"
	for _, c := range s {
		switch {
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

// signInSecrets are the query parameters in which the sign-in pages get credentials.
var signInSecrets = []string{"answer", "ask", "code", "relaystate", "samlresponse", "state"}

// appendRedacted appends a request target or URL as it may be logged, with the values of the query parameters in s.Redact hidden. Those
// of sign-in are always hidden. All other bytes are unchanged.
func (s *Settings) appendRedacted(dst, text []byte) []byte {
	mark := bytes.IndexByte(text, '?')
	if mark < 0 {
		return append(dst, text...)
	}

	// The URL is decoded first, because the door accepts the paths of the sign-in pages in any spelling.
	decoded := appendReadable(dst, text)
	isSignIn := http1.IndexFold(decoded[len(dst):], s.OwnPath+signin.SignInPath) >= 0

	dst = append(decoded[:len(dst)], text[:mark+1]...)
	for query := text[mark+1:]; len(query) > 0; {
		end := bytes.IndexAny(query, "&;") // Some engines also end a pair with a semicolon, so a secret parameter may follow one.
		if end < 0 {
			end = len(query)
		}

		name, _, hasValue := bytes.Cut(query[:end], []byte("="))
		isSecret := isNamed(name, s.Redact) || isSignIn && isNamed(name, signInSecrets)
		if hasValue && isSecret {
			dst = append(append(dst, name...), "="+hidden...)
		} else {
			dst = append(dst, query[:end]...)
		}

		next := min(end+1, len(query))
		dst, query = append(dst, query[end:next]...), query[next:]
	}
	return dst
}

// isNamed reports whether an engine might read a query parameter's name as one of the lowercase names.
func isNamed(name []byte, names []string) bool {
	// Most names need no decoding, which would allocate.
	if http1.IsToken(name) && !bytes.ContainsAny(name, "%+") {
		return slices.ContainsFunc(names, func(secret string) bool { return http1.EqualFold(name, secret) })
	}
	return slices.Contains(names, plainName(string(name)))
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

// appendReadable appends a path decoded, for logging. It appends a malformed one unchanged.
func appendReadable(dst, path []byte) []byte {
	if !wellEscaped(path) {
		return append(dst, path...)
	}
	return appendUnescaped(dst, path, false)
}

func unescapedPath(raw []byte) string { return string(appendReadable(nil, raw)) }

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
