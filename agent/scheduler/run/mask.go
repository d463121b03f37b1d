package run

import (
	"bytes"
	"io"
	"slices"
	"strings"
)

// masked is the replacement for a secret.
const masked = "***"

// mask is a writer that redacts secrets, because a server may echo what it received. It matches secrets literally and does not
// detect other encodings of them. The caller must call end after the last Write.
type mask struct {
	out     io.Writer
	secrets []string // the longest first
	held    []byte   // buffered bytes that may be the start of a secret
}

func newMask(out io.Writer, secrets []string) *mask {
	secrets = slices.DeleteFunc(slices.Clone(secrets), func(s string) bool { return s == "" })
	slices.SortFunc(secrets, func(a, b string) int { return len(b) - len(a) })
	return &mask{out: out, secrets: secrets}
}

// Write implements io.Writer. It returns the underlying writer's error.
func (m *mask) Write(p []byte) (int, error) {
	rest := append(m.held, p...)
	var good []byte
	for len(rest) > 0 && !m.begins(rest) {
		good, rest = m.next(good, rest)
	}
	m.held = slices.Clone(rest)
	_, err := m.out.Write(good)
	return len(p), err
}

// begins reports whether b is an incomplete prefix of a secret, so that more input is needed.
func (m *mask) begins(b []byte) bool {
	return slices.ContainsFunc(m.secrets, func(s string) bool { return len(b) < len(s) && strings.HasPrefix(s, string(b)) })
}

// next consumes one secret or one byte from rest, and appends the redacted form to good.
func (m *mask) next(good, rest []byte) (_, _ []byte) {
	for _, s := range m.secrets {
		if bytes.HasPrefix(rest, []byte(s)) {
			return append(good, masked...), rest[len(s):]
		}
	}
	return append(good, rest[0]), rest[1:]
}

// end flushes the buffered bytes. If four or more of them match the start of a secret, they are redacted as a truncated secret.
func (m *mask) end() {
	var good []byte
	for rest := m.held; len(rest) > 0; {
		if len(rest) >= 4 && m.begins(rest) {
			good = append(good, masked...)
			break
		}
		good, rest = m.next(good, rest)
	}
	m.held = nil
	_, _ = m.out.Write(good)
}

// text returns s with the secrets redacted.
func (m *mask) text(s string) string {
	var b bytes.Buffer
	other := mask{out: &b, secrets: m.secrets}
	_, _ = other.Write([]byte(s))
	other.end()
	return b.String()
}
