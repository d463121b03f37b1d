package user

import (
	"strings"
	"unicode"
	"unicode/utf8"

	"golang.org/x/text/encoding/charmap"
	"golang.org/x/text/unicode/norm"
)

// MaxName bounds a name in bytes.
const MaxName = 256

// Canonical is the one spelling of a user's name, by which sessions, seats and rules know them. It has no
// spaces around it, accents are part of their letters (Unicode's form NFC), and if case is ignored it is in
// lower case. Whoever takes a name from outside must use it.
func Canonical(name string, ignoreCase bool) string {
	if ignoreCase {
		name = strings.ToLower(name)
	}
	return norm.NFC.String(strings.TrimSpace(name))
}

// decodeName is the value of a header as text. IIS and Apache send names of Windows domains in Windows-1252.
func decodeName(value string) string {
	if utf8.ValidString(value) {
		return value
	}
	text, err := charmap.Windows1252.NewDecoder().String(value)
	if err != nil || strings.ContainsRune(text, utf8.RuneError) {
		return value // not that either
	}
	return text
}

// CheckName returns ErrName for what is no name of a user.
func CheckName(name string) error {
	if !validName(name) {
		return ErrName
	}
	return nil
}

func validName(s string) bool {
	return s != "" && len(s) <= MaxName && utf8.ValidString(s) && !strings.ContainsFunc(s, unicode.IsControl)
}
