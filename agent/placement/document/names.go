// Package document knows which names are of one document.
package document

import (
	"slices"
	"unicode"
	"unicode/utf8"

	"github.com/ushercluster/usher/fsm"
)

// Names says how the names of documents are read. The zero Names takes each for a document of its own.
type Names struct {
	// IgnoreCase is for engines on Windows: names that differ in upper and lower case, or in how their folders are
	// separated, are of one document.
	IgnoreCase bool
}

// NamesIn are those of a cluster.
func NamesIn(v fsm.View) Names { return Names{IgnoreCase: v.Bool("document.ignore_case")} }

// Key is the one spelling of a document's name, or of a pattern of names, by which sessions, seats, rules, limits and
// load reports know it. Whoever takes a name from outside must use it, but for the engines: they get names as typed.
func (n Names) Key(name string) string {
	if !n.IgnoreCase {
		return name
	}
	return string(n.Fold([]byte(name), 0))
}

// Fold makes a key of what b holds from begin on, in place.
//
// A letter whose lower case takes another number of bytes stays as it is. These are the signs of Kelvin, Ångström and
// Ohm, the Turkish İ and few others, most of which Windows tells from the letters as well.
func (n Names) Fold(b []byte, begin int) []byte {
	if !n.IgnoreCase {
		return b
	}
	out := begin // what is before it is done
	for i := begin; i < len(b); {
		if b[i] >= utf8.RuneSelf {
			r, size := utf8.DecodeRune(b[i:])
			if lower := unicode.ToLower(r); r != utf8.RuneError && utf8.RuneLen(lower) == size {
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
				continue // Windows takes several for one
			}
		}
		b[out] = c
		out++
	}
	return b[:out]
}

// Keys are those of several names, sorted, each once.
func (n Names) Keys(names []string) []string {
	keys := make([]string, len(names))
	for i, name := range names {
		keys[i] = n.Key(name)
	}
	slices.Sort(keys)
	return slices.Compact(keys)
}
