package builtin

import (
	"fmt"
	"math"
	"math/big"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"
)

// Numbers are stored as integers scaled by the column's decimals, so that sums are exact and independent of the row order. Each
// number's original format is stored too, so that it can be displayed as it was written.
//
//	field      point   scaled, with 2 decimals   form
//	-1.234,5   ,       -123450                   1 decimal, grouped by .
const (
	maxDigits   = 17 // integer digits and decimals together; fits in an int64
	maxDecimals = maxDigits - 1

	noNumber = math.MinInt64 // an empty field in a column of numbers
)

// numeral is a field that was read as a number.
type numeral struct {
	form     form
	integers int  // digits before the decimal point
	group    rune // thousands separator; 0 if there is none
	scaled   int64
}

// form records how a number was written: its number of decimals, plus the flags below.
type form uint8

const (
	formDecimals  form = 0x1F
	formGrouped   form = 0x20 // has thousands separators
	formMinusZero form = 0x40 // -0.00, which an integer cannot distinguish from 0.00
)

func (f form) decimals() int { return int(f & formDecimals) }

// parseNumber parses a number whose decimal point is '.' or ','. It accepts an optional '-', digits with optional thousands
// separators, and decimals. It rejects "007", which is a code whose zeros matter. A number with an exponent is treated as if it
// were written out.
func parseNumber(s string, point byte) (numeral, bool) {
	n, ok := parsePlain(s, point)
	if ok {
		return n, true
	}
	if n, exponent, ok := parseScientific(s, point); ok {
		return n.shifted(exponent)
	}
	return n, false
}

// parseScientific reads a number such as 1.25E+01. Without a decimal point the exponent needs a sign, because "12E3" is more
// often a code.
func parseScientific(s string, point byte) (mantissa numeral, exponent int, ok bool) {
	i := strings.IndexAny(s, "eE")
	if i < 1 || i == len(s)-1 {
		return mantissa, 0, false
	}
	if mantissa, ok = parsePlain(s[:i], point); !ok || mantissa.group != 0 {
		return mantissa, 0, false
	}
	e, err := strconv.ParseInt(s[i+1:], 10, 16)
	return mantissa, int(e), err == nil && (mantissa.form.decimals() > 0 || s[i+1] == '+' || s[i+1] == '-')
}

// shifted multiplies a number by a power of ten. It returns false if the result has too many digits.
func (n numeral) shifted(exponent int) (numeral, bool) {
	decimals := n.form.decimals() - exponent
	if n.integers = max(n.integers+exponent, 1); n.integers+max(decimals, 0) > maxDigits {
		return n, false
	}
	n.scaled *= powerOfTen(max(-decimals, 0))
	n.form = n.form&^formDecimals | form(max(decimals, 0)) //nolint:gosec // at most maxDecimals
	return n, true
}

// parsePlain is parseNumber without exponents.
func parsePlain(s string, point byte) (numeral, bool) {
	var n numeral
	s, negative := strings.CutPrefix(s, "-")
	whole, frac := s, ""
	if i := strings.IndexByte(s, point); i >= 0 {
		whole, frac = s[:i], s[i+1:]
		if frac == "" || len(frac) > maxDecimals {
			return n, false
		}
	}
	n.form = form(len(frac)) //nolint:gosec // at most maxDecimals
	run := 0                 // digits since the last thousands separator
	for i := 0; i < len(whole); {
		if c := whole[i]; '0' <= c && c <= '9' {
			n.scaled = n.scaled*10 + int64(c-'0')
			run++
			i++
			if n.integers++; n.integers > maxDigits {
				return n, false
			}
			continue
		}
		r, size := utf8.DecodeRuneInString(whole[i:])
		first := n.group == 0
		// All separators must be the same. The first follows one to three digits, and each later one exactly three.
		if !groups(r, point) || !first && r != n.group || run == 0 || run > 3 || !first && run != 3 {
			return n, false
		}
		n.group, n.form, run = r, n.form|formGrouped, 0
		i += size
	}
	// Reject a leading zero, an incomplete last group, and more digits than an int64 can hold.
	if n.integers == 0 || n.integers > 1 && whole[0] == '0' || n.group != 0 && run != 3 || n.integers+len(frac) > maxDigits {
		return n, false
	}
	for i := range len(frac) {
		if frac[i] < '0' || frac[i] > '9' {
			return n, false
		}
		n.scaled = n.scaled*10 + int64(frac[i]-'0')
	}
	if negative {
		if n.scaled == 0 {
			n.form |= formMinusZero
		}
		n.scaled = -n.scaled
	}
	return n, true
}

// groups reports whether sign can be a thousands separator in a number with the given decimal point.
func groups(sign rune, point byte) bool {
	switch sign {
	case '.', ',':
		return sign != rune(point)
	case ' ', '\u00A0', '\u202F', '\'', '’':
		return true
	}
	return false
}

// powerOfTen returns 10 to the power of n, which must be at most maxDigits.
func powerOfTen(n int) int64 {
	p := int64(1)
	for range n {
		p *= 10
	}
	return p
}

// format shows a scaled number of a column as it was written; noNumber gives "".
func (c *Column) format(v int64, f form) string {
	if v == noNumber {
		return ""
	}
	text := withDecimalPoint(strconv.FormatInt(v/powerOfTen(c.decimals-f.decimals()), 10), f.decimals())
	if f&formMinusZero != 0 {
		text = "-" + text
	}
	if c.point == ',' {
		text = strings.Replace(text, ".", ",", 1)
	}
	if f&formGrouped != 0 {
		text = grouped(text, string(c.group))
	}
	return text
}

// grouped inserts the thousands separator sign into a number.
func grouped(text, sign string) string {
	end := strings.IndexAny(text, ".,")
	if end < 0 {
		end = len(text)
	}
	for i := end - 3; i > 0 && text[i-1] != '-'; i -= 3 {
		text = text[:i] + sign + text[i:]
	}
	return text
}

// withDecimalPoint inserts the decimal point into a scaled integer.
func withDecimalPoint(s string, decimals int) string {
	if decimals == 0 {
		return s
	}
	sign := ""
	if s[0] == '-' {
		sign, s = "-", s[1:]
	}
	if pad := decimals + 1 - len(s); pad > 0 {
		s = strings.Repeat("0", pad) + s
	}
	return sign + s[:len(s)-decimals] + "." + s[len(s)-decimals:]
}

// total adds scaled numbers without overflow.
type total struct {
	small int64
	big   *big.Int // holds the part of the sum that does not fit in small
}

func (t *total) add(v int64) {
	sum := t.small + v
	if (sum > t.small) == (v > 0) { // The sum has not wrapped around.
		t.small = sum
		return
	}
	if t.big == nil {
		t.big = new(big.Int)
	}
	t.big.Add(t.big, big.NewInt(t.small))
	t.small = v
}

func (t *total) format(decimals int) string {
	if t.big == nil {
		return withDecimalPoint(strconv.FormatInt(t.small, 10), decimals)
	}
	return withDecimalPoint(new(big.Int).Add(t.big, big.NewInt(t.small)).String(), decimals)
}

// evidence accumulates what is needed to infer a column's type from its fields.
type evidence struct {
	inCommas bool // the file is comma-separated, which implies '.' as the decimal point

	readings [2]reading // for the decimal points '.' and ','
	any      bool       // at least one field is not empty
	marked   string     // the first field with a '.' or ','

	seen, numbers int    // non-empty fields seen, and how many of the first noteFields look like numbers
	odd           string // the first field that is not a number
	oddLine       int
}

// noteFields is the number of fields examined to decide whether a column looks numeric.
const noteFields = 100

// reading is the interpretation of a column under one choice of decimal point.
type reading struct {
	failed             bool // the column is not numeric with this decimal point
	integers, decimals int  // maximum digits before and after the point
	group              rune
	form               form // format of the first number
	mixed              bool // some numbers have a different format
}

func points() [2]byte { return [2]byte{'.', ','} }

func (e *evidence) add(field string, line int) {
	if field == "" || e.readings[0].failed && e.readings[1].failed && e.seen >= noteFields {
		return
	}
	number := false
	for i, point := range points() {
		n, ok := parseNumber(field, point)
		if number = number || ok; !number {
			// A number with too many digits to be summed still counts as a number, so that the column gets a note.
			_, _, number = parseScientific(field, point)
		}
		e.readings[i].add(n, ok, !e.any)
	}
	e.any = true
	e.seen++
	if !number && e.odd == "" {
		e.odd, e.oddLine = strings.Clone(field), line
	}
	if e.seen <= noteFields && (number || decoratedNumber(field)) {
		e.numbers++
	}
	if e.marked == "" && strings.ContainsAny(field, ".,") {
		e.marked = strings.Clone(field)
	}
}

// decoratedNumber reports whether a field is a number apart from signs such as $, % or parentheses. People expect such a column
// to be numeric, so it gets a note.
func decoratedNumber(field string) bool {
	bare := strings.TrimFunc(field, func(r rune) bool {
		return unicode.Is(unicode.Sc, r) || unicode.IsSpace(r) || strings.ContainsRune("%()+-−", r)
	})
	return isNumber(bare)
}

// isNumber reports whether a text is a number with either decimal point.
func isNumber(text string) bool {
	_, withPoint := parseNumber(text, '.')
	_, withComma := parseNumber(text, ',')
	return withPoint || withComma
}

func (r *reading) add(n numeral, ok, first bool) {
	if r.failed {
		return
	}
	r.integers, r.decimals = max(r.integers, n.integers), max(r.decimals, n.form.decimals())
	if n.group != 0 && r.group == 0 {
		r.group = n.group
	}
	if first {
		r.form = n.form
	}
	r.mixed = r.mixed || n.form != r.form
	r.failed = !ok || n.group != 0 && n.group != r.group
}

// number returns the reading and decimal point of a numeric column, or false for a text column. The column itself must make clear
// whether 1.234 means about one or over a thousand, because a wrong guess would silently produce wrong sums.
func (e *evidence) number() (reading, byte, bool) {
	r, point := &e.readings[0], byte('.')
	if r.failed {
		r, point = &e.readings[1], ','
	}
	if !e.any || r.failed || e.ambiguous() || r.integers+r.decimals > maxDigits {
		return reading{}, 0, false
	}
	return *r, point, true
}

// ambiguous reports whether all of a column's numbers can be read in two ways, with different results.
func (e *evidence) ambiguous() bool {
	return !e.inCommas && e.marked != "" && !e.readings[0].failed && !e.readings[1].failed
}

// note explains why a column that looks numeric is treated as text. It returns "" for all other columns.
func (e *evidence) note() string {
	_, _, numeric := e.number()
	switch {
	case numeric || e.numbers == 0 || 2*e.numbers < min(e.seen, noteFields):
		return ""
	case e.odd != "":
		return fmt.Sprintf("text, because line %d has %q", e.oddLine, clip(e.odd))
	case e.ambiguous():
		return fmt.Sprintf("text, because %q could contain either a decimal point or a thousands separator", clip(e.marked))
	}
	return "text, because its numbers are written in different ways, or too long"
}

// clip shortens a field for a message.
func clip(s string) string {
	if r := []rune(s); len(r) > 40 {
		return string(r[:40]) + "..."
	}
	return s
}
