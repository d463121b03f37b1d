package door

import (
	"net/url"
	"slices"
	"strings"

	"github.com/ushercluster/usher/agent/door/signin"
)

// hidden replaces a redacted value in the access log.
const hidden = "REDACTED"

// redacted returns a request target or URL as it may be logged. Sign-in parameters are always redacted, regardless of the settings.
func (s *Settings) redacted(text string) string {
	names := s.Redact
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
		if i := strings.IndexAny(query, "&;"); i >= 0 { // some engines end a pair with a semicolon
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
	for range 3 { // some engines decode twice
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
