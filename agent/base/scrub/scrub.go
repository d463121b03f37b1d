// Package scrub removes secrets from text that leaves the machine.
//
// It finds literals that the caller supplies, such as the contents of secret files. It also finds known patterns: usher's tokens,
// recovery keys and license signing keys, PEM private keys, passwords and queries in URLs, and the values of headers and fields
// with names like "password". When in doubt, it removes too much rather than too little.
package scrub

import (
	"bytes"
	"encoding/base64"
	"encoding/hex"
	"regexp"
	"slices"
	"strings"
)

// Mark is the text that replaces a secret.
const Mark = "(secret)"

// leastLiteral is the minimum length of a literal. Shorter ones would match harmless words.
const leastLiteral = 6

// Scrubber removes secrets from text. It is immutable and safe for concurrent use.
type Scrubber struct {
	literals []string // the longest first
	forms    []form
}

type form struct {
	re    *regexp.Regexp
	to    string
	hints []string // lowercase substrings, one of which every match contains, as a fast prefilter; nil disables it
}

// New returns a Scrubber for the known patterns and the given literals, which it also finds in hex and Base64. White space around a
// literal is ignored.
func New(literals ...[]byte) *Scrubber {
	s := &Scrubber{forms: forms()}
	add := func(text string) {
		if len(text) >= leastLiteral && !slices.Contains(s.literals, text) {
			s.literals = append(s.literals, text)
		}
	}
	for _, raw := range literals {
		l := bytes.TrimSpace(raw)
		if len(l) < leastLiteral {
			continue
		}
		add(string(l))
		add(hex.EncodeToString(l))
		add(strings.ToUpper(hex.EncodeToString(l)))
		for _, enc := range []*base64.Encoding{base64.StdEncoding, base64.URLEncoding, base64.RawStdEncoding, base64.RawURLEncoding} {
			add(enc.EncodeToString(l))
			add(enc.EncodeToString(raw))
		}
		for line := range strings.Lines(string(l)) { // Single lines of a key file may appear on their own.
			if line = strings.TrimSpace(line); !strings.HasPrefix(line, "-----") {
				add(line)
			}
		}
	}
	slices.SortFunc(s.literals, func(a, b string) int { return len(b) - len(a) })
	return s
}

// secretNames matches the names of headers, fields, query parameters and flags whose values are secret.
//
//nolint:gosec // it holds names, no secret
const secretNames = `(?:[\w-]*(?:passw(?:or)?d|passphrase|secret|api[_-]?key|private[_-]?key|recovery[_-]?key|credential)[\w-]*` +
	`|[\w-]*(?:token|pwd)|authorization|cookie|set-cookie)`

func forms() []form {
	f := func(re, to string, hints ...string) form { return form{regexp.MustCompile(re), to, hints} }
	names := []string{"pass", "pwd", "secret", "key", "credential", "token", "authorization", "cookie"}
	return []form{
		f(`(?s)-----BEGIN [A-Z ]*PRIVATE KEY-----.*?(?:-----END [A-Z ]*PRIVATE KEY-----|\z)`, Mark, "-----begin"),
		f(`\bush[a-z]_[A-Za-z0-9_-]+`, Mark, "ush"), // API and join tokens
		// license signing keys
		f(`\busher-license-key-[A-Za-z0-9_-]+`, Mark, "usher-license-key-"),
		f(`(?i)\b[a-z0-8]{5}(?:[- ]?[a-z0-8]{5}){11}\b`, Mark),                                                        // recovery keys: 12 groups of 5
		f(`(?i)\b(bearer|basic)\s+[A-Za-z0-9._~+/=-]{6,}`, "$1 "+Mark, "bearer", "basic"),                             // Authorization
		f(`([a-zA-Z][a-zA-Z0-9+.-]*://)[^/\s"'@]*@`, "${1}"+Mark+"@", "://"),                                          // user and password of a URL
		f(`([a-zA-Z][a-zA-Z0-9+.-]*://[^\s"'?#<>]*)\?[^\s"'<>]+`, "${1}?"+Mark, "://"),                                // its query
		f(`(?i)(["']?`+secretNames+`\\?["']?\s*[:=]\s*\\?)"(?:[^"\\]|\\[^"])*(\\?)"`, `${1}"`+Mark+`${2}"`, names...), // "secret": "value"
		f(`(?i)(\b`+secretNames+`=)[^\s&"'\\]+`, "${1}"+Mark, names...),                                               // secret=value
	}
}

// Text returns text with its secrets replaced by Mark.
func (s *Scrubber) Text(text string) string {
	for _, l := range s.literals {
		text = strings.ReplaceAll(text, l, Mark)
	}
	lower := fold(text)
	for _, f := range s.forms {
		if f.hints != nil && !slices.ContainsFunc(f.hints, func(hint string) bool { return strings.Contains(lower, hint) }) {
			continue
		}
		if clean := f.re.ReplaceAllString(text, f.to); clean != text {
			text, lower = clean, fold(clean)
		}
	}
	return text
}

// fold lowercases text by way of uppercase, so that ſ becomes s, as it does for (?i).
func fold(text string) string { return strings.ToLower(strings.ToUpper(text)) }

// Bytes is like Text for a byte slice.
func (s *Scrubber) Bytes(b []byte) []byte { return []byte(s.Text(string(b))) }

// Found reports whether b contains one of the literals. It is meant for binary data such as profiles.
func (s *Scrubber) Found(b []byte) bool {
	return slices.ContainsFunc(s.literals, func(l string) bool { return bytes.Contains(b, []byte(l)) })
}
