package builtin

import (
	"bytes"
	"encoding/csv"
	"io"
	"regexp"
	"slices"
	"strings"
	"unicode"
)

// separators returns the common field separators, starting with the one least likely to occur in text.
func separators() []rune { return []rune{'\t', ';', '|', ','} }

// sampleRows is the number of records examined to detect the separator.
const sampleRows = 100

// separatorLine matches Excel's "sep=" line, which precedes the column names.
const separatorLine = `^"?sep=([^0-9A-Za-z"\r\n\x{FFFD}])"?[\r\n]`

// detectSeparator determines the field separator from the beginning of a file. If the first line is a "sep=" line, named is true
// and that line is not a record. Otherwise the separator is the one that gives all records the same number of fields. Ambiguous
// input is an error: either several separators qualify, or the first line has one field and the others have more.
func detectSeparator(start []byte, whole bool) (comma rune, named bool, err error) {
	if line := regexp.MustCompile(separatorLine).FindSubmatch(start); line != nil {
		return []rune(string(line[1]))[0], true, nil
	}
	widths := map[rune][]int{}
	var even []rune
	for _, c := range separators() {
		widths[c] = recordWidths(start, c, whole)
		if w := widths[c]; len(w) > 1 && w[0] > 1 && !slices.ContainsFunc(w, func(n int) bool { return n != w[0] }) {
			even = append(even, c)
		}
	}
	if len(even) > 1 && slices.Contains(even, ',') && commasAreText(start) {
		even = even[:len(even)-1] // The commas are part of the text, so drop that candidate, which is the last one.
	}
	switch {
	// A tab wins over the other candidates, because it is unlikely to be part of a text.
	case len(even) == 1 || len(even) > 1 && even[0] == '\t':
		return even[0], false, nil
	case len(even) > 1:
		return 0, false,
			malformed(1, 1, "%q and %q both split all lines evenly: add the line sep=%[1]c or sep=%[2]c above the column names", even[0],
				even[1])
	}
	if oneColumnOfNumbers(start, widths) {
		return ';', false, nil
	}
	best := ','
	for _, c := range separators() {
		if w := widths[c]; len(w) > 2 && w[0] == 1 && w[1] > 1 && !slices.ContainsFunc(w[1:], func(n int) bool { return n != w[1] }) {
			return 0, false, malformed(1, 1, "line 1 has one field, but the following lines have %d separated by %q: the first line "+
				"must name the columns, so remove any title, and quote any text that contains %[2]q", w[1], c)
		}
		if score(widths[c]) > score(widths[best]) {
			best = c
		}
	}
	return best, false, nil
}

// oneColumnOfNumbers reports whether a file has a single column whose commas all belong to numbers. Spreadsheets that separate
// fields with semicolons do not quote those.
func oneColumnOfNumbers(start []byte, widths map[rune][]int) bool {
	for c, w := range widths {
		if len(w) < 2 || w[0] != 1 || (slices.Max(w) > 1) != (c == ',') {
			return false
		}
	}
	lines := strings.Split(string(start), "\n")
	if len(start) == maxHeader { // Ignore the last line, because the size limit may have cut it off.
		lines = lines[:len(lines)-1]
	}
	return !slices.ContainsFunc(lines[min(1, len(lines)):], func(line string) bool {
		return strings.Contains(line, ",") && !isNumber(strings.Trim(line, " \t\r\""))
	})
}

// score ranks a separator that yields records of different widths. More records as wide as the first one rank higher; the first
// record's width breaks ties.
func score(widths []int) int {
	if len(widths) == 0 || widths[0] == 1 {
		return 0
	}
	same := 0
	for _, w := range widths {
		if w == widths[0] {
			same++
		}
	}
	return same*maxHeader + widths[0]
}

// recordWidths returns the number of fields in each of the first non-blank records. If whole is false, start is only part of the
// file, so its last record may be incomplete and is ignored.
func recordWidths(start []byte, comma rune, whole bool) []int {
	r := newCSVReader(bytes.NewReader(start), comma)
	var widths []int
	for len(widths) < sampleRows {
		fields, err := r.Read()
		if err != nil {
			break
		}
		if !blank(fields) {
			widths = append(widths, len(fields))
		}
		if !whole && r.InputOffset() == int64(len(start)) && len(widths) > 1 {
			widths = widths[:len(widths)-1]
		}
	}
	return widths
}

// commasAreText reports whether every comma could be part of a text or number, because it is followed by a space or is between
// digits.
func commasAreText(start []byte) bool {
	return !regexp.MustCompile(`(^|[^0-9]),[^ ]|,[^ 0-9]|,$`).Match(start)
}

// blank reports whether all fields of a record are empty, like the rows below a table in a spreadsheet.
func blank(fields []string) bool {
	return !slices.ContainsFunc(fields, func(f string) bool { return strings.TrimSpace(f) != "" })
}

// newCSVReader returns a reader that accepts records of any width. It trims leading spaces, so a quoted field may follow them.
func newCSVReader(r io.Reader, comma rune) *csv.Reader {
	c := csv.NewReader(r)
	c.Comma = comma
	c.TrimLeadingSpace = !unicode.IsSpace(comma)
	c.FieldsPerRecord = -1 // records.check validates the width and reports a better position
	c.ReuseRecord = true
	return c
}
