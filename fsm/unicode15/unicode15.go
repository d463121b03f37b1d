// Package unicode15 treats text as Go 1.26 does, whichever compiler builds it.
//
// The standard library follows new versions of Unicode, in which further characters have another case. Nodes that were
// built with different versions of Go must still make the same decisions, and agree on the names of users and documents. Each function
// here has the results of its namesake in strings or unicode with Unicode 15.0.
package unicode15

import (
	"slices"
	"strings"
	"unicode/utf8"
)

// ToLower returns s with all letters in lowercase.
func ToLower(s string) string { return strings.Map(LowerRune, s) }

// LowerRune returns the lowercase form of r, like unicode.ToLower.
func LowerRune(r rune) rune {
	switch {
	case r >= utf8.RuneSelf:
		return lowercase.apply(r)
	case 'A' <= r && r <= 'Z':
		return r - 'A' + 'a'
	}
	return r
}

// FoldRune returns the lowest character that differs from r only in case, which may be r itself.
func FoldRune(r rune) rune {
	switch {
	case r >= utf8.RuneSelf:
		return folded.apply(r)
	case 'a' <= r && r <= 'z':
		return r - 'a' + 'A'
	}
	return r
}

// EqualFold reports whether a and b differ at most in case.
func EqualFold(a, b string) bool {
	return a == b || strings.Map(FoldRune, a) == strings.Map(FoldRune, b)
}

// IsSpace reports whether r is white space.
func IsSpace(r rune) bool {
	switch r {
	case '\t', '\n', '\v', '\f', '\r', ' ', 0x85, 0xa0, 0x1680, 0x2028, 0x2029, 0x202f, 0x205f, 0x3000:
		return true
	}
	return 0x2000 <= r && r <= 0x200a
}

// TrimSpace returns s without leading and trailing white space.
func TrimSpace(s string) string { return strings.TrimFunc(s, IsSpace) }

// Fields splits s at white space.
func Fields(s string) []string { return strings.FieldsFunc(s, IsSpace) }

// mapping is a sorted list of shifts.
type mapping []shift

// shift maps every step-th character in [first, last] to that character plus by.
type shift struct{ first, last, step, by rune }

func (m mapping) apply(r rune) rune {
	i, found := slices.BinarySearchFunc(m, r, func(s shift, r rune) int {
		switch {
		case s.last < r:
			return -1
		case s.first > r:
			return 1
		}
		return 0
	})
	if !found || (r-m[i].first)%m[i].step != 0 {
		return r
	}
	return r + m[i].by
}
