// Package document normalizes document names, so that different spellings of the same name compare equal.
package document

import (
	"slices"
	"unicode/utf8"

	"github.com/ushercluster/usher/fsm"
	"github.com/ushercluster/usher/fsm/unicode15"
)

// Names specifies how document names are normalized. The zero value treats every spelling as a different document.
type Names struct {
	// IgnoreCase treats names that differ only in case or in their path separators as the same document. It is meant for engines on
	// Windows.
	IgnoreCase bool
}

// NamesIn returns the normalization configured for a cluster.
func NamesIn(v fsm.View) Names { return Names{IgnoreCase: fsm.DocumentIgnoreCase.In(v)} }

// Key returns the canonical form of a document name or pattern, as used by sessions, seats, rules, limits and load reports. All
// names from external input must go through Key. Only engines receive names as they were typed.
func (n Names) Key(name string) string {
	if !n.IgnoreCase {
		return name
	}
	return string(n.Fold([]byte(name), 0))
}

// Fold converts b[begin:] to a key in place.
//
// A letter is left unchanged if its lowercase form has a different length in UTF-8. This affects the Kelvin, Ångström and Ohm
// signs, the Turkish İ and a few others, most of which Windows also treats as distinct letters.
func (n Names) Fold(b []byte, begin int) []byte {
	if !n.IgnoreCase {
		return b
	}
	out := begin // b[:out] is finished
	for i := begin; i < len(b); {
		if b[i] >= utf8.RuneSelf {
			r, size := utf8.DecodeRune(b[i:])
			if lower := unicode15.LowerRune(r); r != utf8.RuneError && utf8.RuneLen(lower) == size {
				utf8.EncodeRune(b[i:], lower)
			}
			out += copy(b[out:], b[i:i+size])
			i += size
			continue
		}
		c := b[i]
		i++
		switch {
		case 'A' <= c && c <= 'Z':
			c += 'a' - 'A'
		case c == '/' || c == '\\':
			if c = '/'; out > begin && b[out-1] == c {
				continue // Windows collapses repeated separators
			}
		}
		b[out] = c
		out++
	}
	return b[:out]
}

// Keys returns the sorted, distinct keys of the names.
func (n Names) Keys(names []string) []string {
	keys := make([]string, len(names))
	for i, name := range names {
		keys[i] = n.Key(name)
	}
	slices.Sort(keys)
	return slices.Compact(keys)
}
