package output

import (
	"bytes"
	"encoding/csv"
	"fmt"
	"io"
	"strings"
	"unicode"

	"golang.org/x/text/width"

	"github.com/ushercluster/usher/agent/base/hint"
)

// The zero-width joiner and non-joiner control whether adjacent characters combine, as in family emoji and Persian words.
const (
	joiner    = '\u200D'
	nonJoiner = '\u200C'
)

// Printable replaces control characters and text direction marks, so that untrusted text cannot move the cursor or disguise itself.
func Printable(s string) string {
	return strings.Map(func(r rune) rune {
		if isPrintable(r) {
			return r
		}
		return '\uFFFD'
	}, s)
}

// PrintableLines is like Printable, but keeps newlines and tabs.
func PrintableLines(s string) string {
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

// ShellQuote quotes s as one word for any POSIX shell or, on Windows, for PowerShell.
func ShellQuote(s string) string { return hint.Local().Quote(s) }

// WriteSpreadsheet writes rows as CSV (RFC 4180) that is safe to open in a spreadsheet. It escapes formulas. If the text is not
// ASCII it adds a byte order mark, without which Excel does not recognize UTF-8.
func WriteSpreadsheet(w io.Writer, rows [][]string) error {
	var b bytes.Buffer
	out := csv.NewWriter(&b)
	for _, row := range rows {
		for i := range row {
			row[i] = withoutFormulas(row[i])
		}
		_ = out.Write(row) // writing to a buffer cannot fail
	}
	out.Flush()
	text := b.String()
	if strings.ContainsFunc(text, func(r rune) bool { return r > unicode.MaxASCII }) {
		text = "\uFEFF" + text
	}
	if _, err := io.WriteString(w, text); err != nil {
		return fmt.Errorf("print: %w", err)
	}
	return nil
}

// withoutFormulas prefixes ' to anything that a spreadsheet would run as a formula, because users control some of this text. It
// checks the start of the cell and the text after every possible delimiter, since the delimiter depends on the spreadsheet's
// locale.
func withoutFormulas(cell string) string {
	var b strings.Builder
	for cell != "" {
		if isFormula(cell) {
			b.WriteByte('\'')
		}
		end := strings.IndexAny(cell, ";,\t|\r\n") + 1
		if end == 0 {
			end = len(cell)
		}
		b.WriteString(cell[:end])
		cell = cell[end:]
	}
	return b.String()
}

// isFormula reports whether a spreadsheet might treat text as a formula. Some ignore leading spaces and quotes.
func isFormula(text string) bool {
	text = strings.TrimLeftFunc(text, func(r rune) bool { return r == '"' || unicode.IsSpace(r) || unicode.IsControl(r) })
	return text != "" && strings.ContainsRune("=+-@＝＋－＠", []rune(text)[0])
}
