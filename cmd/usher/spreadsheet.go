package main

import (
	"bytes"
	"encoding/csv"
	"fmt"
	"io"
	"strings"
	"unicode"
)

// writeSpreadsheet writes rows as CSV (RFC 4180) that is safe to open in a spreadsheet. It escapes formulas. If the text is not
// ASCII it adds a byte order mark, without which Excel does not recognize UTF-8.
func writeSpreadsheet(w io.Writer, rows [][]string) error {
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
