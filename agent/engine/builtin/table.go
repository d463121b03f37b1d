package builtin

import (
	"encoding/json"
	"errors"
	"fmt"
	"hash/maphash"
	"io/fs"
	"slices"
	"strings"
	"time"

	"github.com/ushercluster/usher/agent/base/charset"
)

// Table is a document in memory: columns of equal length. It is immutable.
type Table struct {
	Columns []Column
	Rows    int
	Bytes   int64     // approximate memory usage
	Loaded  time.Time // load time, according to Options.Now

	// Encoding and Separator are the file's detected format.
	Encoding  charset.Encoding
	Separator rune

	// cutOff is the error of a file whose last line has no line break. Nothing else distinguishes
	// "12" from the first half of "1234", and a sum that is silently wrong is worse than an error.
	cutOff error

	file fs.FileInfo // the source file; nil if the table is not a document
}

// Column is one column of a table: scaled numbers, or codes into a dictionary of
// strings.
type Column struct {
	Name    string
	Numeric bool
	Note    string // if the column looks numeric but is treated as text, the reason

	point    byte    // if Numeric: the decimal point
	group    rune    // thousands separator
	decimals int     // decimal places by which numbers are scaled
	numbers  []int64 // each row's value as an integer, multiplied by ten to the power of decimals
	form     form    // format of all numbers, if forms is nil
	forms    []form

	codes []uint32 // if not Numeric: indexes into texts
	texts texts
}

// Text returns the field of a row as it is in the file, without spaces around it.
func (c *Column) Text(row int) string {
	switch {
	case !c.Numeric:
		return c.texts.at(c.codes[row])
	case c.forms != nil:
		return c.format(c.numbers[row], c.forms[row])
	}
	return c.format(c.numbers[row], c.form)
}

// Kind returns "number" or "text".
func (c *Column) Kind() string {
	if c.Numeric {
		return "number"
	}
	return "text"
}

// column returns the named column.
func (t *Table) column(name string) (*Column, bool) {
	for i := range t.Columns {
		if t.Columns[i].Name == name {
			return &t.Columns[i], true
		}
	}
	return nil, false
}

// memory estimates the table's memory usage in bytes.
func (t *Table) memory() int64 {
	n := int64(0)
	for i := range t.Columns {
		c := &t.Columns[i]
		n += int64(len(c.numbers))*8 + int64(len(c.forms)) + int64(len(c.codes))*4 + c.texts.memory()
	}
	return n
}

// Selections are the selected values by column. A row matches if, for every column, its
// field is one of the values.
type Selections map[string][]string

// ErrNoColumn means that a query names a column that the document does not have.
var ErrNoColumn = errors.New("no such column")

// ErrNotNumeric means that a query sums a text column.
var ErrNotNumeric = errors.New("not a column of numbers")

// Query selects rows of a table.
type Query struct {
	Where  Selections
	Sums   []string // columns to sum over the matching rows
	Offset int
	Limit  int // rows to return; 0 returns only the count and the sums
}

// Answer is the result of a query.
type Answer struct {
	Rows int                    // all matching rows, regardless of Limit
	Sums map[string]json.Number // exact, with the decimals of the column
	Data [][]string
}

// Query evaluates q. It scans the whole table and takes no lock.
func (t *Table) Query(q Query) (Answer, error) {
	tests, err := t.columnFilters(q.Where)
	if err != nil {
		return Answer{}, err
	}
	type summed struct {
		column *Column
		total  total
	}
	sums := make([]summed, 0, len(q.Sums))
	for _, name := range q.Sums {
		c, ok := t.column(name)
		switch {
		case !ok:
			return Answer{}, fmt.Errorf("sum %q: %w", name, ErrNoColumn)
		case !c.Numeric:
			return Answer{}, notNumeric(c)
		}
		sums = append(sums, summed{column: c})
	}
	ans := Answer{Sums: make(map[string]json.Number, len(sums)), Data: [][]string{}}
	for row := range t.Rows {
		if !matchesAll(tests, row) {
			continue
		}
		if ans.Rows >= q.Offset && len(ans.Data) < q.Limit {
			ans.Data = append(ans.Data, t.row(row))
		}
		ans.Rows++
		for i := range sums {
			if v := sums[i].column.numbers[row]; v != noNumber {
				sums[i].total.add(v)
			}
		}
	}
	for i := range sums {
		ans.Sums[sums[i].column.Name] = json.Number(sums[i].total.format(sums[i].column.decimals))
	}
	return ans, nil
}

// notNumeric returns the error for summing a text column. If the column looks numeric, the error explains why it is not.
func notNumeric(c *Column) error {
	if c.Note != "" {
		return fmt.Errorf("sum %q: %w: %s", c.Name, ErrNotNumeric, c.Note)
	}
	return fmt.Errorf("sum %q: %w", c.Name, ErrNotNumeric)
}

func (t *Table) row(row int) []string {
	out := make([]string, len(t.Columns))
	for i := range t.Columns {
		out[i] = t.Columns[i].Text(row)
	}
	return out
}

// has reports whether a row has the value in the column.
func (t *Table) has(column, value string) bool {
	c, ok := t.column(column)
	if !ok {
		return false
	}
	if c.Numeric {
		n := c.filterNumbers([]string{value})
		return len(n) > 0 && slices.Contains(c.numbers, n[0])
	}
	for code := range c.texts.ends {
		if c.texts.at(uint32(code)) == value { //nolint:gosec // codes are 32 bits
			return true
		}
	}
	return false
}

// columnFilter is the selection of one column, resolved to codes or numbers.
type columnFilter struct {
	column  *Column
	codes   []bool // whether each code is selected
	numbers []int64
}

func (t *Table) columnFilters(where Selections) ([]columnFilter, error) {
	out := make([]columnFilter, 0, len(where))
	for name, values := range where {
		c, ok := t.column(name)
		if !ok {
			return nil, fmt.Errorf("filter %q: %w", name, ErrNoColumn)
		}
		ts := columnFilter{column: c}
		if c.Numeric {
			ts.numbers = c.filterNumbers(values)
		} else {
			ts.codes = make([]bool, c.texts.len())
			for code := range ts.codes {
				ts.codes[code] = slices.Contains(values, c.texts.at(uint32(code))) //nolint:gosec // codes are 32 bits
			}
		}
		out = append(out, ts)
	}
	return out, nil
}

// filterNumbers converts values into scaled numbers, without those that no row can have.
func (c *Column) filterNumbers(values []string) []int64 {
	var out []int64
	for _, v := range values {
		n, ok := parseNumber(v, c.point)
		switch {
		case v == "":
			out = append(out, noNumber)
		case ok && n.form.decimals() <= c.decimals && n.integers+c.decimals <= maxDigits:
			out = append(out, n.scaled*powerOfTen(c.decimals-n.form.decimals()))
		}
	}
	return out
}

func matchesAll(tests []columnFilter, row int) bool {
	for i := range tests {
		ts := &tests[i]
		if ts.column.Numeric {
			if !slices.Contains(ts.numbers, ts.column.numbers[row]) {
				return false
			}
		} else if !ts.codes[ts.column.codes[row]] {
			return false
		}
	}
	return true
}

// numeric returns the names of the numeric columns.
func (t *Table) numeric() []string {
	var out []string
	for i := range t.Columns {
		if t.Columns[i].Numeric {
			out = append(out, t.Columns[i].Name)
		}
	}
	return out
}

// parseFilter splits "column:value". A column name may itself contain a colon, so the longest matching name wins.
func (t *Table) parseFilter(s string) (column, value string, err error) {
	for i := range t.Columns {
		name := t.Columns[i].Name
		if rest, ok := strings.CutPrefix(s, name+":"); ok && len(name) > len(column) {
			column, value = name, rest
		}
	}
	if column == "" {
		return "", "", fmt.Errorf("filter %q: %w; write COLUMN:VALUE", s, ErrNoColumn)
	}
	return column, value, nil
}

// texts holds a column's distinct strings, indexed by code in order of first appearance. They share one allocation, because a
// column may have tens of millions.
type texts struct {
	all  string
	ends []uint32 // end offset of each string within the field all
}

func (t *texts) len() int { return len(t.ends) }

func (t *texts) at(code uint32) string {
	from := uint32(0)
	if code > 0 {
		from = t.ends[code-1]
	}
	return t.all[from:t.ends[code]]
}

// memory returns the memory usage in bytes.
func (t *texts) memory() int64 { return int64(len(t.all)) + 4*int64(len(t.ends)) }

// maxTexts is the maximum total size of a column's distinct strings in bytes.
const maxTexts = 1<<32 - 1

// textsBuilder collects distinct texts.
type textsBuilder struct {
	texts
	b     strings.Builder
	seed  maphash.Seed
	slots []uint32 // open-addressing hash table of code+1, where 0 is free; its length is a power of two
}

func newTextsBuilder() *textsBuilder {
	return &textsBuilder{seed: maphash.MakeSeed(), slots: make([]uint32, 16)}
}

// code returns the code of s, adding s if it is new. It returns false if that would exceed maxTexts.
func (t *textsBuilder) code(s string) (uint32, bool) {
	slot := t.find(s)
	if code := t.slots[slot]; code != 0 {
		return code - 1, true
	}
	if t.b.Len()+len(s) > maxTexts {
		return 0, false
	}
	t.b.WriteString(s)
	t.all = t.b.String() // strings.Builder returns its text without copying it.
	t.ends = append(t.ends, uint32(len(t.all)))
	code := uint32(len(t.ends))
	t.slots[slot] = code
	if len(t.ends) > len(t.slots)/4*3 {
		t.grow()
	}
	return code - 1, true
}

// find returns the slot that holds s, or the free slot where s belongs.
func (t *textsBuilder) find(s string) int {
	mask := len(t.slots) - 1
	i := int(maphash.String(t.seed, s)) & mask //nolint:gosec // the mask makes it a slot
	for t.slots[i] != 0 && t.at(t.slots[i]-1) != s {
		i = (i + 1) & mask
	}
	return i
}

func (t *textsBuilder) grow() {
	t.slots = make([]uint32, 2*len(t.slots))
	for code := range t.ends {
		t.slots[t.find(t.at(uint32(code)))] = uint32(code) + 1
	}
}
