package builtin

import (
	"bufio"
	"bytes"
	"context"
	"encoding/csv"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"

	"github.com/ushercluster/usher/agent/base/charset"
)

const (
	maxColumns    = 1024
	maxHeader     = 64 << 10 // bytes of the first line
	maxColumnName = 256      // bytes
)

// CSVError is a malformed CSV file, with the position of the error.
type CSVError struct {
	Line   int // counted from 1
	Column int // counted from 1, in bytes
	Reason string
}

// Error implements error.
func (e *CSVError) Error() string {
	return fmt.Sprintf("line %d, column %d: %s", e.Line, e.Column, e.Reason)
}

func malformed(line, column int, format string, args ...any) *CSVError {
	return &CSVError{Line: line, Column: column, Reason: fmt.Sprintf(format, args...)}
}

// indexColumn is the name given to an unnamed first column. R and pandas write their row index without a name.
const indexColumn = "row"

// columnNames returns the column names in a header record. It drops unnamed trailing columns, because spreadsheets add extra
// separators there.
func columnNames(fields []string) []string {
	names := make([]string, len(fields))
	last := 0
	for i, f := range fields {
		if names[i] = strings.Clone(strings.TrimSpace(f)); names[i] != "" {
			last = i + 1
		}
	}
	names = names[:max(last, 1)]
	if len(names) > 1 && names[0] == "" {
		names[0] = indexColumn
		for slices.Contains(names[1:], names[0]) {
			names[0] += "_"
		}
	}
	return names
}

// checkHeader validates the column names; pos returns where a field begins.
func checkHeader(names []string, pos func(field int) (line, column int)) error {
	if len(names) > maxColumns {
		line, col := pos(maxColumns)
		return malformed(line, col, "%d columns: at most %d are allowed", len(names), maxColumns)
	}
	seen := make(map[string]int, len(names))
	for i, n := range names {
		line, col := pos(i)
		switch {
		case n == "":
			return malformed(line, col, "column %d has no name: the first line must name the columns", i+1)
		case len(n) > maxColumnName:
			return malformed(line, col, "the name of column %d is longer than %d bytes", i+1, maxColumnName)
		case !utf8.ValidString(n) || strings.ContainsFunc(n, unicode.IsControl):
			return malformed(line, col, "the name of column %d is not printable UTF-8", i+1)
		}
		if first, dup := seen[n]; dup {
			return malformed(line, col, "column %d has the same name as column %d: %q", i+1, first+1, n)
		}
		seen[n] = i
	}
	return nil
}

const (
	maxRecord = 1 << 20 // maximum bytes per record, which limits the damage of an unclosed quote

	// checkEvery is how many rows are read between two checks of the context and two
	// progress reports.
	checkEvery = 512
)

// records reads a CSV file record by record. The first one is the header.
type records struct {
	csv        *csv.Reader
	raw        *countingReader
	text       *lastByte
	encoding   charset.Encoding
	columns    int
	line       int                         // where the last record begins
	onProgress func(rows int, bytes int64) // receives the progress of the each method; may be nil
}

// openRecords reads the header from r and returns the column names. r is decoded using e and may contain at most limit bytes.
func openRecords(r io.Reader, e charset.Encoding, limit int64) (*records, []string, error) {
	raw := &countingReader{r: r, left: limit, limit: limit}
	br := bufio.NewReaderSize(e.Reader(raw), maxHeader)
	start, err := br.Peek(maxHeader)
	if err != nil && !errors.Is(err, io.EOF) {
		return nil, nil, readError(err, 1)
	}
	if len(start) == 0 {
		return nil, nil, malformed(1, 1, "the file is empty: the first line must name the columns")
	}
	text := &lastByte{r: br}
	if bytes.IndexByte(start, '\n') < 0 && bytes.IndexByte(start, '\r') >= 0 { // classic Mac OS line endings
		text.returns = true
		start = bytes.ReplaceAll(start, []byte{'\r'}, []byte{'\n'})
	}
	comma, named, err := detectSeparator(start, err != nil)
	if err != nil {
		return nil, nil, err
	}
	rs := &records{csv: newCSVReader(text, comma), raw: raw, text: text, encoding: e, line: 1}
	raw.startRecord()
	if named {
		if _, err := rs.csv.Read(); err != nil {
			return nil, nil, rs.parseError(err)
		}
	}
	fields, err := rs.csv.Read()
	if err != nil {
		return nil, nil, rs.parseError(err)
	}
	rs.line, _ = rs.csv.FieldPos(0)
	names := columnNames(fields)
	rs.columns = len(names)
	return rs, names, checkHeader(names, rs.csv.FieldPos)
}

// each calls fn for every record after the header, passing the trimmed fields and the record's line number. The slice and its
// strings are valid only until fn returns.
func (rs *records) each(ctx context.Context, fn func(fields []string, line int) error) error {
	for row := 0; ; row++ {
		if row%checkEvery == 0 {
			if ctx.Err() != nil {
				return context.Cause(ctx)
			}
			if rs.onProgress != nil {
				rs.onProgress(row, rs.raw.limit-rs.raw.left)
			}
		}
		rs.raw.startRecord()
		fields, err := rs.csv.Read()
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return rs.parseError(err)
		}
		rs.line, _ = rs.csv.FieldPos(0)
		if fields, err = rs.check(fields); err != nil {
			return err
		}
		if fields == nil {
			continue
		}
		if err := fn(fields, rs.line); err != nil {
			return err
		}
	}
}

// check validates a record and returns its trimmed fields. It returns nil for an empty spreadsheet row, which contains only
// separators and spaces.
func (rs *records) check(fields []string) ([]string, error) {
	for i, f := range fields {
		if !utf8.ValidString(f) || strings.IndexByte(f, 0) >= 0 || rs.encoding != charset.UTF8 && strings.ContainsRune(f, utf8.RuneError) {
			line, col := rs.csv.FieldPos(i)
			return nil, malformed(line, col, "the field is not %s text", rs.encoding)
		}
		fields[i] = strings.TrimSpace(f)
	}
	if rs.columns > 1 && blank(fields) {
		return nil, nil
	}
	if len(fields) > rs.columns && blank(fields[rs.columns:]) {
		fields = fields[:rs.columns]
	}
	if len(fields) != rs.columns {
		line, col := rs.csv.FieldPos(min(len(fields), rs.columns+1) - 1)
		columns, hint := "columns", ""
		if rs.columns == 1 {
			columns = "column"
		}
		if len(fields) > rs.columns {
			hint = fmt.Sprintf(": quote any text that contains %q, and remove any title above the column names", rs.csv.Comma)
		}
		return nil, malformed(line, col, "%d fields where the header has %d %s%s", len(fields), rs.columns, columns, hint)
	}
	return fields, nil
}

// cutOff returns an error if the file's last line has no line break, which may mean that it is incomplete. RFC 4180 allows such
// files, so the caller may ignore the error if the file is no longer being written.
func (rs *records) cutOff() error {
	if rs.text.last == '\n' || rs.text.last == '\r' {
		return nil
	}
	return malformed(rs.line, 1, "the last line has no line break: the file may be half written; end it with one")
}

// parseError adds a position to an error of the CSV reader.
func (rs *records) parseError(err error) error {
	var pe *csv.ParseError
	switch {
	case errors.As(err, &pe) && errors.Is(pe.Err, csv.ErrQuote):
		return malformed(pe.Line, pe.Column, "a quote is not closed, or is followed by more text")
	case errors.As(err, &pe) && errors.Is(pe.Err, csv.ErrBareQuote):
		return malformed(pe.Line, pe.Column, "a quote appears inside an unquoted field")
	case errors.As(err, &pe):
		return malformed(pe.Line, max(pe.Column, 1), "%v", pe.Err)
	case errors.Is(err, io.EOF):
		return malformed(1, 1, "the file has no content: the first line must name the columns")
	}
	return readError(err, rs.line)
}

// readError adds a position to an error of the countingReader.
func readError(err error, line int) error {
	switch {
	case errors.Is(err, errTooLong):
		return malformed(line, 1, "this record or the next is longer than %d bytes: is a quote not closed?", maxRecord)
	case errors.Is(err, errTooBig):
		return fmt.Errorf("line %d: %w", line, err)
	}
	return fmt.Errorf("read csv: %w", err)
}

var (
	errTooLong = errors.New("record too long")
	errTooBig  = errors.New("the file exceeds the size limit")
)

// countingReader counts the bytes read in total and in the current record.
type countingReader struct {
	r           io.Reader
	left, limit int64
	recordBytes int64
}

// startRecord resets the count of the current record's bytes. The readers that wrap this one read ahead, so the size limit of a record
// is approximate.
func (m *countingReader) startRecord() { m.recordBytes = 0 }

func (m *countingReader) Read(p []byte) (int, error) {
	if m.recordBytes > maxRecord {
		return 0, errTooLong
	}
	n, err := m.r.Read(p)
	m.left -= int64(n)
	m.recordBytes += int64(n)
	if m.left < 0 {
		return 0, fmt.Errorf("%w: at most %d bytes", errTooBig, m.limit)
	}
	return n, err
}

// lastByte is a reader that remembers the last byte read. If its field returns is set, it also converts carriage returns to line feeds.
type lastByte struct {
	r       io.Reader
	returns bool
	last    byte
}

func (l *lastByte) Read(p []byte) (int, error) {
	n, err := l.r.Read(p)
	if n > 0 {
		l.last = p[n-1]
	}
	for i := range p[:n] {
		if l.returns && p[i] == '\r' {
			p[i] = '\n'
		}
	}
	return n, err
}

// errChanged means that the file changed while it was read.
var errChanged = errors.New("the file changed while it was read: is it still being written?")

// Load reads a CSV file into a table. It reads the file three times: first to find its encoding, then to
// check every record and find the type of each column, then into memory of exactly the size needed. It
// stops when ctx ends. A malformed file is a *CSVError, and so is one that ends without a line break.
func Load(ctx context.Context, r io.ReadSeeker, limit int64) (*Table, error) {
	t, err := load(ctx, r, limit, nil)
	if err != nil {
		return nil, err
	}
	if t.cutOff != nil {
		return nil, t.cutOff
	}
	return t, nil
}

// load is like Load, but does not fail on a missing final line break. It records that error in Table.cutOff for the caller.
func load(ctx context.Context, r io.ReadSeeker, limit int64, p *progress) (*Table, error) {
	e, err := charset.Detect(io.LimitReader(r, limit)) // Detection stops at the limit. The next pass rejects a larger file.
	if err != nil {
		return nil, fmt.Errorf("read csv: %w", err)
	}
	rewind := func() error {
		if _, err := r.Seek(0, io.SeekStart); err != nil {
			return fmt.Errorf("rewind csv: %w", err)
		}
		return nil
	}
	if err := rewind(); err != nil {
		return nil, err
	}
	plan, rows, err := scanColumns(ctx, r, e, limit, p)
	if err != nil {
		return nil, err
	}
	if err := rewind(); err != nil {
		return nil, err
	}
	rs, names, err := openRecords(r, e, limit)
	if err != nil {
		return nil, err
	}
	if len(names) != len(plan) {
		return nil, errChanged
	}
	b := newBuilder(names, plan, rows)
	rs.onProgress = p.stepReporter("loading")
	if err := rs.each(ctx, b.add); err != nil {
		return nil, err
	}
	b.t.Encoding, b.t.Separator, b.t.cutOff = e, rs.csv.Comma, rs.cutOff()
	return b.table()
}

// scanColumns is the second pass: it checks every record and counts the rows.
func scanColumns(ctx context.Context, r io.Reader, e charset.Encoding, limit int64, p *progress) ([]evidence, int, error) {
	rs, names, err := openRecords(r, e, limit)
	if err != nil {
		return nil, 0, err
	}
	rs.onProgress = p.stepReporter("checking")
	plan := make([]evidence, len(names))
	for i := range plan {
		plan[i].inCommas = rs.csv.Comma == ',' && len(names) > 1
	}
	rows := 0
	err = rs.each(ctx, func(fields []string, line int) error {
		rows++
		for i, f := range fields {
			plan[i].add(f, line)
		}
		return nil
	})
	return plan, rows, err
}

// builder fills a table in the last pass. It returns errChanged if the data differs from what the previous pass saw.
type builder struct {
	t     *Table
	rows  int
	texts []*textsBuilder // by column; nil for numbers
}

func newBuilder(names []string, plan []evidence, rows int) *builder {
	b := &builder{t: &Table{Columns: make([]Column, len(names))}, rows: rows, texts: make([]*textsBuilder, len(names))}
	for i, n := range names {
		c := &b.t.Columns[i]
		c.Name, c.Note = n, plan[i].note()
		r, point, numeric := plan[i].number()
		if !numeric {
			c.codes, b.texts[i] = make([]uint32, 0, rows), newTextsBuilder()
			continue
		}
		c.Numeric, c.point, c.group, c.decimals, c.form = true, point, r.group, r.decimals, r.form
		c.numbers = make([]int64, 0, rows)
		if r.mixed {
			c.forms = make([]form, 0, rows)
		}
	}
	return b
}

func (b *builder) add(fields []string, _ int) error {
	if b.t.Rows == b.rows {
		return errChanged
	}
	b.t.Rows++
	for i, f := range fields {
		c := &b.t.Columns[i]
		if !c.Numeric {
			code, ok := b.texts[i].code(f)
			if !ok {
				return fmt.Errorf("column %q: %w: at most %d bytes of distinct texts", c.Name, errTooBig, int64(maxTexts))
			}
			c.codes = append(c.codes, code)
			continue
		}
		v, written := int64(noNumber), c.form
		if f != "" {
			n, ok := parseNumber(f, c.point)
			// The previous pass has chosen a format that fits every field, so a mismatch means that the file has changed.
			if !ok || n.form.decimals() > c.decimals || n.group != 0 && n.group != c.group || c.forms == nil && n.form != c.form {
				return errChanged
			}
			v, written = n.scaled*powerOfTen(c.decimals-n.form.decimals()), n.form
		}
		c.numbers = append(c.numbers, v)
		if c.forms != nil {
			c.forms = append(c.forms, written)
		}
	}
	return nil
}

func (b *builder) table() (*Table, error) {
	if b.t.Rows != b.rows {
		return nil, errChanged
	}
	for i, texts := range b.texts {
		if texts != nil {
			b.t.Columns[i].texts = texts.texts
		}
	}
	b.t.Bytes = b.t.memory()
	return b.t, nil
}
