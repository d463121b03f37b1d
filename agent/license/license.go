package license

import (
	"errors"
	"fmt"
	"regexp"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/ushercluster/usher/agent/base/charset"
)

// MaxBytes is the maximum size of a license file, both as input and in canonical form.
const MaxBytes = 32 << 10

// Line is one line of the file.
type Line struct {
	Number int    // line number in the input of Parse, from 1
	Tag    string // in upper case, without surrounding spaces
	Value  string // as in the file
	From   time.Time
	Until  time.Time // exclusive: a date includes that day, in UTC; zero: no end
	Raw    string    // the whole line without trailing spaces
}

// File is a parsed license file.
type File struct {
	// Text is the canonical form: the lines, each ended by \n, without BOM, blank lines and trailing
	// spaces. It is what is stored and signed. Parsing it gives the same lines and terms.
	Text string
	// Lines are in the order of the file, including unknown tags. The serial number before them, the
	// check line after them and a line of column names are only in Text.
	Lines []Line
	// Signer is the public key that signed the file, as text; "" for a plain file.
	Signer string
	// Signature is the signature of Text, in base64url; "" for a plain file.
	Signature string
	// Notes say what was kept but not understood.
	Notes []string
}

// Parse reads a license file: UTF-8, or UTF-16 with a byte order mark. All malformed lines are
// reported at once, as Errors. The signature of a signed file is verified (ErrChanged); whether to
// trust Signer is up to the caller.
func Parse(b []byte) (*File, error) {
	if len(b) > MaxBytes {
		return nil, errTooLarge()
	}
	text, err := charset.Decode(b)
	if err != nil {
		return nil, err
	}
	body, seal, err := splitEnvelope(splitRows(text))
	if err != nil {
		return nil, err
	}
	f := &File{Text: joinRows(body)}
	if seal != nil {
		if err := f.verifySignature(seal); err != nil {
			return nil, err
		}
	}
	if err := f.readRows(body); err != nil {
		return nil, err
	}
	if len(f.Export()) > MaxBytes { // Check the size again, because a UTF-16 file can grow when it is converted to UTF-8.
		return nil, errTooLarge()
	}
	return f, nil
}

// Until returns the exclusive end of the whole license, from TIMELIMIT. Zero means that it never ends.
func (f *File) Until() time.Time {
	for _, l := range f.Lines {
		if l.Tag == tagTimeLimit {
			return l.limit()
		}
	}
	return time.Time{}
}

// limit returns the expiry that a TIMELIMIT line sets. The date is in its value or, in the vendor's files, in VALID_TO. If both are
// set, the earlier one applies.
func (l Line) limit() time.Time {
	until, _ := parseTime(l.Value, true) // limitNote reports an invalid date
	if until.IsZero() || !l.Until.IsZero() && l.Until.Before(until) {
		return l.Until
	}
	return until
}

// Export returns the file in a form that others can read and verify: Text, with the signature if there is one.
func (f *File) Export() string {
	if f.Signer == "" {
		return f.Text
	}
	return envelope(f.Text, f.Signer, f.Signature)
}

// LineError is a malformed line.
type LineError struct {
	Line   int // from 1
	Reason string
}

// Error implements error.
func (e LineError) Error() string { return fmt.Sprintf("line %d: %s", e.Line, e.Reason) }

const maxErrors = 20

// Errors are the malformed lines in order, at most 20.
type Errors []LineError

// Error returns one line per error.
func (e Errors) Error() string {
	lines := make([]string, len(e))
	for i, one := range e {
		lines[i] = one.Error()
	}
	return strings.Join(lines, "\n")
}

func (e Errors) with(line int, format string, args ...any) Errors {
	if len(e) == maxErrors {
		return e
	}
	return append(e, LineError{line, fmt.Sprintf(format, args...)})
}

// errOrNil returns e, or nil if it is empty. An empty list would otherwise become a non-nil error.
func (e Errors) errOrNil() error {
	if len(e) == 0 {
		return nil
	}
	return e
}

func errTooLarge() error {
	return fmt.Errorf("the file is over %d bytes, the maximum for a license: is it the right file?", MaxBytes)
}

func errNoLines() error {
	return errors.New("it contains no license lines such as NUMBER_OF_CLUSTER_NODES;2")
}

const (
	tagTimeLimit = "TIMELIMIT"
	maxColumns   = 4
	maxQuoted    = 60 // characters of the file in a message
)

// row is a line that is not blank, without trailing spaces, and its number in the file.
type row struct {
	number int
	text   string
}

func splitRows(text string) []row {
	var rows []row
	n := 0
	for line := range strings.SplitSeq(text, "\n") {
		n++
		if line = strings.TrimRight(line, " \t\r"); line != "" {
			rows = append(rows, row{n, line})
		}
	}
	return rows
}

func joinRows(rows []row) string {
	var b strings.Builder
	for _, r := range rows {
		b.WriteString(r.text)
		b.WriteByte('\n')
	}
	return b.String()
}

// readRows fills Lines and Notes.
func (f *File) readRows(rows []row) error {
	var errs Errors
	limit := 0 // the line number of TIMELIMIT
	for i, r := range rows {
		if reason := textProblem(r.text); reason != "" {
			errs = errs.with(r.number, "%s", reason)
			continue
		}
		switch frameOf(r.text, i == 0, i == len(rows)-1) {
		case frameKnown:
			continue
		case frameUnknown:
			const note = "the first line, %s, has no semicolon: it is kept, but its meaning is not known"
			f.Notes = append(f.Notes, fmt.Sprintf(note, quote(r.text)))
			continue
		}
		l, err := readLine(r)
		if tag, rest, ok := strings.Cut(r.text, ";"); err != nil && ok && isRemark(tag) {
			l, err = Line{Number: r.number, Tag: canonicalTag(tag), Value: rest, Raw: r.text}, nil
		}
		if err != nil {
			errs = errs.with(r.number, "%s", err)
			continue
		}
		f.Lines = append(f.Lines, l)
		if l.Tag != tagTimeLimit {
			continue
		}
		if limit > 0 {
			errs = errs.with(r.number, "%s is already in line %d, and it is not known which one counts: leave one out", l.Tag, limit)
			continue
		}
		limit = r.number
		if note := limitNote(l); note != "" {
			f.Notes = append(f.Notes, note)
		}
	}
	if len(errs) == 0 && len(f.Lines) == 0 {
		return errNoLines()
	}
	return errs.errOrNil()
}

// limitNote returns a note if part of a TIMELIMIT line has no effect, or "".
func limitNote(l Line) string {
	switch _, err := parseTime(l.Value, true); {
	case err == nil && l.limit().IsZero() && !l.From.IsZero():
		return l.Tag + " names no end: its only date is in VALID_FROM, where the license begins; an end belongs in VALID_TO"
	case err != nil && !l.Until.IsZero():
		return fmt.Sprintf("%s ends the license at the date in VALID_TO; its value %s is not a date, and is ignored", l.Tag, quote(l.Value))
	case err != nil, strings.TrimSpace(l.Value) == "" && l.Until.IsZero():
		return fmt.Sprintf("%s is %s, which is not a date such as 2026-12-31: it is kept, but has no effect", l.Tag, quote(l.Value))
	}
	return ""
}

// textProblem says why a line is not valid text; "" if it is.
func textProblem(text string) string {
	if !utf8.ValidString(text) {
		return "it is not UTF-8: save the file as UTF-8"
	}
	for _, r := range text {
		if r != '\t' && unicode.IsControl(r) || unicode.In(r, unicode.Zl, unicode.Zp) || r == '\uFEFF' {
			return fmt.Sprintf("it contains a control character (%U): save the file as plain text in UTF-8", r)
		}
	}
	return ""
}

func readLine(r row) (Line, error) {
	l := Line{Number: r.number, Raw: r.text}
	cols := strings.Split(r.text, ";")
	switch {
	case len(cols) == 1:
		return l, noSemicolon(r.text)
	case len(cols) > maxColumns:
		return l, fmt.Errorf("it has %d columns, and the maximum is %d: ATTRIBUTE;VALUE;VALID_FROM;VALID_TO", len(cols), maxColumns)
	}
	if l.Tag = canonicalTag(cols[0]); l.Tag == "" {
		return l, errors.New("there is no attribute before the first semicolon: write ATTRIBUTE;VALUE")
	}
	cols = append(cols, "", "")
	l.Value = cols[1]
	var err error
	if l.From, err = parseTime(cols[2], false); err != nil {
		return l, fmt.Errorf("VALID_FROM %w", err)
	}
	if l.Until, err = parseTime(cols[3], true); err != nil {
		return l, fmt.Errorf("VALID_TO %w", err)
	}
	if !l.Until.IsZero() && !l.Until.After(l.From) {
		return l, fmt.Errorf("VALID_TO %s ends before VALID_FROM %s begins: are they swapped?", quote(cols[3]), quote(cols[2]))
	}
	return l, nil
}

func canonicalTag(s string) string { return strings.ToUpper(strings.TrimSpace(s)) }

const (
	firstYear = 1970 // earlier dates make no sense, and year 1 is Go's zero time
	lastYear  = 9999 // the last one in RFC 3339
)

// parseTime reads a date or a time; an empty column gives the zero time. An end date includes that
// day; the last possible day means never.
func parseTime(column string, end bool) (time.Time, error) {
	text := strings.TrimSpace(column)
	if text == "" {
		return time.Time{}, nil
	}
	t, err := time.Parse(time.DateOnly, text)
	day := err == nil
	if !day {
		t, err = time.Parse(time.RFC3339, text)
	}
	if t = t.UTC(); err != nil || t.Year() < firstYear || t.Year() > lastYear {
		return time.Time{}, fmt.Errorf("%s is not a date: write 2026-12-31, or a time such as 2026-12-31T18:00:00Z (RFC 3339), "+
			"in the years %d to %d", quote(text), firstYear, lastYear)
	}
	if day && end {
		if t = t.AddDate(0, 0, 1); t.Year() > lastYear {
			return time.Time{}, nil
		}
	}
	return t, nil
}

// quote shortens and quotes a part of the file for a message.
func quote(s string) string {
	if r := []rune(s); len(r) > maxQuoted {
		s = string(r[:maxQuoted]) + "..."
	}
	return fmt.Sprintf("%q", s)
}

// Text converts a file to UTF-8 and keeps its lines, for use in formats such as JSON. Invalid UTF-8
// stays as it is: Parse reports it.
func Text(b []byte) (string, error) { return charset.Decode(b) }

// The vendor's files have extra lines before and after the attributes:
//
//	1600000000000123             the serial number, on the first line
//	PRODUCTLEVEL;50;;2026-12-31
//	AAAA-BBBB-CCCC-DDDD-EEEE     a check code, on the last line
//
// The algorithm of the check code is not public, so the code is kept but not verified.

// frame classifies the lines that surround the attributes.
type frame int

const (
	frameNone    frame = iota // an attribute line
	frameKnown                // serial number, check or column names
	frameUnknown              // an unrecognized first line
)

func frameOf(text string, first, last bool) frame {
	text = strings.TrimSpace(text)
	switch {
	case isColumnNames(text):
		return frameKnown
	case strings.Contains(text, ";"):
		return frameNone
	case last && !first && isCheck(text):
		return frameKnown
	case first && isSerial(text):
		return frameKnown
	case first:
		return frameUnknown
	}
	return frameNone
}

// isColumnNames recognizes the names of the four columns, as documentation and spreadsheets have them.
func isColumnNames(text string) bool {
	return strings.EqualFold(strings.ReplaceAll(text, " ", ""), "ATTRIBUTE;VALUE;VALID_FROM;VALID_TO")
}

// isRemark recognizes lines such as "Not for resale;see contract;;" by the spaces in their first column, which
// attributes do not have. What follows may be anything.
func isRemark(column string) bool { return strings.ContainsAny(strings.TrimSpace(column), " \u00A0") }

func isCheck(text string) bool {
	return regexp.MustCompile(`^[0-9A-Za-z]{4}(-[0-9A-Za-z]{4}){4}$`).MatchString(text)
}

func isSerial(text string) bool {
	return regexp.MustCompile(`^[0-9]{4}([ -]?[0-9]{4}){3}$`).MatchString(text)
}

// noSemicolon is the error for a line that should be an attribute.
func noSemicolon(text string) error {
	switch text = strings.TrimSpace(text); {
	case isCheck(text):
		return fmt.Errorf("%s is the check that ends a license file, and more lines follow: are these two files?", quote(text))
	case regexp.MustCompile(`^[0-9A-Z]{4}(-[0-9A-Z]{1,4}){1,3}-?$`).MatchString(text):
		return fmt.Errorf("%s is not a whole check line, which has five groups of four: the end of the file is missing", quote(text))
	}
	return fmt.Errorf("%s has no semicolon: write ATTRIBUTE;VALUE", quote(text))
}
