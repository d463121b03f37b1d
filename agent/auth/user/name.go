package user

import (
	"strings"
	"unicode"
	"unicode/utf8"

	"golang.org/x/text/encoding/charmap"
	"golang.org/x/text/unicode/norm"
)

// MaxName is the maximum length of a name in bytes.
const MaxName = 256

// Canonical returns the form of a user's name that sessions, seats and rules use: trimmed, in Unicode NFC, and in lowercase if
// ignoreCase is set. Every name from an external source must go through it.
func Canonical(name string, ignoreCase bool) string {
	if ignoreCase {
		name = strings.ToLower(name)
	}
	return norm.NFC.String(strings.TrimSpace(name))
}

// decodeName converts a header value to UTF-8. IIS and Apache send the names of Windows domain users in Windows-1252.
func decodeName(value string) string {
	if utf8.ValidString(value) {
		return value
	}
	text, err := charmap.Windows1252.NewDecoder().String(value)
	if err != nil || strings.ContainsRune(text, utf8.RuneError) {
		return value // It is not Windows-1252 either.
	}
	return text
}

// CheckName returns ErrName if name is not a valid user name.
func CheckName(name string) error {
	if !validName(name) {
		return ErrName
	}
	return nil
}

func validName(s string) bool {
	return s != "" && len(s) <= MaxName && utf8.ValidString(s) && !strings.ContainsFunc(s, unicode.IsControl)
}
