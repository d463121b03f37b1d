package builtin

import (
	"bytes"
	"context"
	"encoding/csv"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/base/testkit"
)

const mib = 1 << 20

func loadText(s string) (*Table, error) {
	return Load(context.Background(), strings.NewReader(s), 64*mib)
}

// dump formats a table as lines of fields. It marks the names of numeric columns with '#'.
func dump(t *Table) string {
	var b strings.Builder
	for i := range t.Columns {
		b.WriteString(t.Columns[i].Name)
		if t.Columns[i].Numeric {
			b.WriteByte('#')
		}
		b.WriteByte('|')
	}
	for r := range t.Rows {
		b.WriteByte('\n')
		for _, f := range t.row(r) {
			b.WriteString(f + "|")
		}
	}
	return b.String()
}

func TestLoadReadsCommonCSVDialects(t *testing.T) {
	tests := map[string]struct{ in, want string }{
		"plain":               {"a,b\n1,x\n2,y\n", "a#|b|\n1|x|\n2|y|"},
		"byte order mark":     {"\uFEFFa,b\n1,x\n", "a#|b|\n1|x|"},
		"semicolon":           {"a;b\n1;x,y\n", "a#|b|\n1|x,y|"},
		"tab":                 {"a\tb\n1\tx\n", "a#|b|\n1|x|"},
		"windows line ends":   {"a,b\r\n1,x\r\n", "a#|b|\n1|x|"},
		"quoted":              {"\"a,1\",b\n\"x\"\"y\",\"p\nq\"\n", "a,1|b|\nx\"y|p\nq|"},
		"quoted separators":   {"\"a,,,,\";b\n1;2\n", "a,,,,#|b#|\n1|2|"},
		"one column":          {"a\n1\n", "a#|\n1|"},
		"header only":         {"a,b\n", "a|b|"},
		"names are trimmed":   {" a , b\n1,2\n", "a#|b#|\n1|2|"},
		"decimals as written": {"a\n1\n2.5\n-3.25\n", "a#|\n1|\n2.5|\n-3.25|"},
		"empty is no zero":    {"a,b\n1,x\n,y\n", "a#|b|\n1|x|\n|y|"},
		"all empty is text":   {"a,b\n,x\n", "a|b|\n|x|"},
		"codes stay text":     {"a\n007\n8\n", "a|\n007|\n8|"},
		"too wide is text":    {"a\n123456789012345.1\n1.123\n", "a|\n123456789012345.1|\n1.123|"},
		"one word makes text": {"a\n1\n2\nx\n", "a|\n1|\n2|\nx|"},
		"empty lines":         {"\n\na;b\n\n1;2\n\n", "a#|b#|\n1|2|"},
		"a pipe":              {"a|b\n1|x\n", "a#|b|\n1|x|"},
		"comma in all texts":  {"Umsatz, netto;Umsatz, brutto\n1234,50;1469,06\n", "Umsatz, netto#|Umsatz, brutto#|\n1234,50|1469,06|"},
		"named separator":     {"sep=;\na;b\n1,5;2\n", "a#|b#|\n1,5|2|"},
		"named and quoted":    {"\uFEFF\"sep=,\"\r\na,b\r\n1,2;3\r\n", "a#|b|\n1|2;3|"},
		"old Mac line ends":   {"a,b\r1,x\r", "a#|b|\n1|x|"},
		"unnamed first":       {",a,row\n1,x,5\n", "row_#|a|row#|\n1|x|5|"},
		"quoted unnamed":      {"\"\",\"a\"\n\"1\",\"x\"\n", "row#|a|\n1|x|"},
		"spreadsheet's edges": {"a;b;;\n1;x;;\n;;;\n2;y;;\n;;;\n", "a#|b|\n1|x|\n2|y|"},
		"separators at ends":  {"a,b\n1,x,\n2,y,\n", "a#|b|\n1|x|\n2|y|"},
		"a line of spaces":    {"a,b\n1,x\n   \n2,y\n", "a#|b|\n1|x|\n2|y|"},
		"space before quote":  {"a, b\n1, \"x, y\"\n2, z \n", "a#|b|\n1|x, y|\n2|z|"},
		"empty tab fields":    {"a\tb\tc\n\t\tx\n1\t2\ty\n", "a#|b#|c|\n||x|\n1|2|y|"},
		"Windows-1252":        {"gr\xf6\xdfe;b\n1;\x80\n", "größe#|b|\n1|€|"},
		"UTF-16":              {"\xff\xfea\x00\n\x00\xf6\x00\n\x00", "a|\nö|"},
		"not ascii":           {"größe,страна\n1,日本\n", "größe#|страна|\n1|日本|"},
	}
	for name, tc := range tests {
		t.Run(name, func(t *testing.T) {
			tab, err := loadText(tc.in)
			testkit.OK(t, err)
			if diff := cmp.Diff(tc.want, dump(tab)); diff != "" {
				t.Errorf("Load(%q) (-want +got):\n%s", tc.in, diff)
			}
		})
	}
}

func TestLoadReportsPositionOfMalformedCSV(t *testing.T) {
	wide := strings.Repeat("c,", maxColumns)
	tests := map[string]struct {
		in           string
		line, column int
		reason       string
	}{
		"empty":               {"", 1, 1, "empty"},
		"only a mark":         {"\uFEFF", 1, 1, "empty"},
		"only line breaks":    {"\n\n\n", 1, 1, "no content"},
		"no name":             {"a,,c\n1,2,3\n", 1, 3, "column 2 has no name"},
		"last name missing":   {"a,b,\n1,2,3\n", 2, 5, "3 fields where the header has 2"},
		"title":               {"Sales 2026\na;b;c\n1;2;3\n", 1, 1, `line 1 has one field, but the following lines have 3 separated by ';': the first line must name the columns, so remove any title`},
		"title with edges":    {"Sales 2026;;\n;;\na;b;c\n1;2;3\n", 3, 3, "remove any title above the column names"},
		"two separators":      {"a,b;c,d\n1,2;3,4\n", 1, 1, `';' and ',' both split all lines evenly: add the line sep=; or sep=, above`},
		"twice":               {"a,b,a\n", 1, 5, `column 3 has the same name as column 1: "a"`},
		"twice after trim":    {"a, a\n", 1, 4, "same name"},
		"name with control":   {"a,b\x01\n", 1, 3, "not printable"},
		"name not utf-8":      {"ö,\xff\n", 1, 4, "not printable"},
		"long name":           {strings.Repeat("n", 257) + "\n", 1, 1, "longer than 256"},
		"too many columns":    {wide + "d\n", 1, 2049, "1025 columns"},
		"too few fields":      {"a,b\n1,2\n3\n", 3, 1, "1 fields where the header has 2"},
		"too many fields":     {"a,b\n1,2,3\n", 2, 5, "3 fields where the header has 2"},
		"field not utf-8":     {"a,b\n1,ö\n2,\xc3\n", 3, 3, "not UTF-8"},
		"field with nul":      {"a,b\n1,x\x00\n", 2, 3, "not UTF-8"},
		"open quote":          {"a,b\n1,\"x\n2,y\n", 3, 5, "quote"},
		"text after quote":    {"a,b\n1,\"x\"y\n", 2, 5, "quote"},
		"quote within":        {"a,b\n1,x\"y\n", 2, 4, "quote"},
		"no last line break":  {"a,b\n1,2\n3,4", 3, 1, "half written"},
		"header without end":  {"a,b", 1, 1, "half written"},
		"line after newlines": {"a,b\n1,\"p\nq\"\n3\n", 4, 1, "1 fields"},
	}
	for name, tc := range tests {
		t.Run(name, func(t *testing.T) {
			tab, err := loadText(tc.in)
			var ce *CSVError
			if !errors.As(err, &ce) {
				t.Fatalf("Load = %v, %v; want a CSVError", tab, err)
			}
			if ce.Line != tc.line || ce.Column != tc.column || !strings.Contains(ce.Reason, tc.reason) {
				t.Errorf("Load = %v, want line %d, column %d and %q", ce, tc.line, tc.column, tc.reason)
			}
		})
	}
}

func TestLoadFileChecksTheSizeBeforeItParses(t *testing.T) {
	f, err := os.Create(filepath.Join(t.TempDir(), "zeros.csv"))
	testkit.OK(t, err)
	defer f.Close()
	testkit.OK(t, f.Truncate(8*mib))
	if _, err := LoadFile(t.Context(), f, 4*mib); !errors.Is(err, errTooBig) {
		t.Errorf("LoadFile of a malformed file over the limit = %v, want errTooBig", err)
	}
}

func TestLoadStopsAtSizeLimitsAndCancellation(t *testing.T) {
	if _, err := Load(context.Background(), strings.NewReader("a\n"+strings.Repeat("1\n", 100)), 100); !errors.Is(err, errTooBig) {
		t.Errorf("Load of a file over the limit = %v, want errTooBig", err)
	}
	var ce *CSVError
	open := "a\n1\n\"" + strings.Repeat("x\n", 2*mib)
	if _, err := loadText(open); !errors.As(err, &ce) || !strings.Contains(ce.Reason, "longer than") {
		t.Errorf("Load with an unclosed quote before 4 MiB = %v, want an error about the record's length", err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	if _, err := Load(ctx, strings.NewReader("a\n1\n"), mib); !errors.Is(err, context.Canceled) {
		t.Errorf("Load with a canceled context = %v, want context.Canceled", err)
	}
}

// A half-written file is detected wherever the writer is, unless it ends at the end of a record.
func TestEveryHalfWrittenFileIsRefused(t *testing.T) {
	const whole = "id,name,\"amo,unt\"\n1,\"x, y\",12.50\n2,\"p\nq\",7.00\n3,z,1234.56\n"
	ends := map[int]bool{}
	for _, end := range []string{"amo,unt\"\n", "12.50\n", "7.00\n", "1234.56\n"} {
		ends[strings.Index(whole, end)+len(end)] = true
	}
	for n := range len(whole) + 1 {
		_, err := loadText(whole[:n])
		if ends[n] != (err == nil) {
			t.Errorf("Load of the first %d bytes, up to %q = %v; want success: %t", n, whole[max(0, n-8):n], err, ends[n])
		}
	}
}

func TestSeparatorIsDetectedFromFirstRecords(t *testing.T) {
	for in, want := range map[string]rune{
		"a,b\n": ',', "a;b\n": ';', "a\tb\n": '\t', "a\n": ',', "": ',', "a;b,c\n": ',', "a;b;c,d\n": ';',
		"\"a;b;c\",d\n": ',', "a,b\n;;;;": ',', "\r\n\na;b": ';', "\"a\n;;\",b\n": ',',
		"a,b\n1,2;3\n4,5\n": ',', "a, b;c\n1;2\n": ';', "a|b\n1,5|2,5\n": '|', "a\tb,c\n1\t2,3\n": '\t',
		"id,tags\n1,x;y\n2,x;y\n": ',', "sep=|\na,b\n": '|', "a;b\n1;2\n3;4;5\n": ';', "note\n\"a;b\"\n\"c;d\"\n": ',',
	} {
		if got, _, err := detectSeparator([]byte(in), true); got != want || err != nil {
			t.Errorf("detectSeparator(%q) = %q, %v, want %q", in, got, err, want)
		}
	}
	if got, _, err := detectSeparator([]byte("a;b\n1;2\n3,5"), false); got != ';' || err != nil {
		t.Errorf("detectSeparator of a sample that ends within a record = %q, %v; want ';'", got, err)
	}
}

// changingFile returns different bytes in the last pass.
type changingFile struct {
	*strings.Reader
	then  string
	seeks int
}

func (c *changingFile) Seek(offset int64, whence int) (int64, error) {
	if c.seeks++; c.seeks == 2 {
		c.Reader = strings.NewReader(c.then)
	}
	return c.Reader.Seek(offset, whence)
}

func TestLoadFailsIfFileChangesBetweenPasses(t *testing.T) {
	for name, then := range map[string]string{
		"row more": "a\n1\n2\n", "row less": "a\n", "column more": "a,b\n1,2\n", "no number": "a\nx\n", "more decimals": "a\n1.5\n",
	} {
		file := &changingFile{Reader: strings.NewReader("a\n1\n"), then: then}
		if _, err := Load(context.Background(), file, mib); !errors.Is(err, errChanged) {
			t.Errorf("%s: Load = %v, want errChanged", name, err)
		}
	}
}

func FuzzLoad(f *testing.F) {
	for _, s := range []string{
		"a,b\n1,x\n", "\uFEFFa;b\r\n1;2,5\r\n", "a\tb\n\"x\ty\"\t-0.50\n", "a\n", "a\n\"\n", "a,a\n", "\n\na\n1\n\n",
		"a\n1,5\n2,0E+01\n", "a,b\n1.25E+01,1e-05\n", "0;,\n",
	} {
		f.Add([]byte(s))
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		tab, err := Load(context.Background(), bytes.NewReader(b), mib)
		if err != nil {
			if ce, ok := errors.AsType[*CSVError](err); ok && (ce.Line < 1 || ce.Column < 1 || ce.Reason == "") {
				t.Errorf("Load = %+v, want an error with a position and a reason", ce)
			}
			if errors.Is(err, errChanged) {
				t.Errorf("Load of unchanging bytes = %v, want any other result", err)
			}
			return
		}
		// Writing the table as CSV and loading it again must give the same table.
		var out bytes.Buffer
		out.WriteString("sep=,\n") // the writer does not quote other separators
		w := csv.NewWriter(&out)
		names := make([]string, len(tab.Columns))
		for i := range names {
			names[i] = tab.Columns[i].Name
		}
		_ = w.Write(names)
		for r := range tab.Rows {
			if row := tab.row(r); len(row) > 1 || row[0] != "" { // otherwise the line would be empty, which is not a record
				_ = w.Write(row)
			} else {
				out.WriteString("")
				w.Flush()
				out.WriteString("\"\"\n")
			}
		}
		w.Flush()
		again, err := Load(context.Background(), bytes.NewReader(out.Bytes()), mib)
		if err != nil {
			t.Fatalf("Load of %q, written again as %q = %v; want no error", b, out.Bytes(), err)
		}
		// CSV readers, including this one, convert a quoted "\r\n" to "\n" once.
		if diff := cmp.Diff(dump(tab), dump(again)); diff != "" {
			t.Errorf("Load of %q after a round trip (-want +got):\n%s", b, diff)
		}
	})
}
