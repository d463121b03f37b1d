package main

import (
	"strings"
	"unicode"

	"golang.org/x/text/width"
)

// The zero-width joiner and non-joiner control whether adjacent characters combine, as in family emoji and Persian words.
const (
	joiner    = '\u200D'
	nonJoiner = '\u200C'
)

// printable replaces control characters and text direction marks, so that untrusted text cannot move the cursor or disguise itself.
func printable(s string) string {
	return strings.Map(func(r rune) rune {
		if isPrintable(r) {
			return r
		}
		return '\uFFFD'
	}, s)
}

// printableLines is like printable, but keeps newlines and tabs.
func printableLines(s string) string {
	return strings.Map(func(r rune) rune {
		if r == '\n' || r == '\t' || isPrintable(r) {
			return r
		}
		if r == '\r' {
			return -1
		}
		return '\uFFFD'
	}, s)
}

func isPrintable(r rune) bool {
	return unicode.IsPrint(r) || unicode.Is(unicode.Zs, r) || r == joiner || r == nonJoiner
}

// columnsOf returns the width of s in terminal columns. Combining accents take none, Chinese characters and emoji take two, and a
// joined sequence is as wide as its first character.
func columnsOf(s string) int {
	n, last := 0, rune(0)
	for _, r := range s {
		switch {
		case last == joiner && n > 0, unicode.In(r, unicode.Mn, unicode.Me, unicode.Cf):
		case width.LookupRune(r).Kind() == width.EastAsianWide, width.LookupRune(r).Kind() == width.EastAsianFullwidth:
			n += 2
		default:
			n++
		}
		last = r
	}
	return n
}
