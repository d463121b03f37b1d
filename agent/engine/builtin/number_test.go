package builtin

import (
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/ushercluster/usher/agent/base/testkit"
)

func TestNumbersAreParsedWithDecimalPointOrDecimalComma(t *testing.T) {
	for in, want := range map[string]struct {
		point, comma string // the scaled value and its decimals when parsed with each separator; empty if it is not a number
	}{
		"7.332000000000001": {"7332000000000001 15", ""}, "0": {"0 0", "0 0"}, "-5": {"-5 0", "-5 0"},
		"12.50": {"1250 2", ""}, "-0.125": {"-125 3", ""},
		"1.234": {"1234 3", "1234 0"}, "1,234": {"1234 0", "1234 3"}, "1.234,5": {"", "12345 1"}, "1,234.5": {"12345 1", ""},
		"1.234.567": {"", "1234567 0"}, "12 345,60": {"", "1234560 2"}, "1\u00a0234.5": {"12345 1", ""}, "1'234.50": {"123450 2", ""},
		"12345678901234567":  {"12345678901234567 0", "12345678901234567 0"},
		"123456789012345678": {}, "12345678901.1234567": {}, "007": {}, "": {}, "-": {}, ".5": {}, "5.": {}, "1e5": {}, "1234.567,8": {},
		"+1": {}, "0x10": {}, " 1": {}, "1 ": {}, "1_000": {}, "NaN": {}, "--1": {}, "1.2.3": {},
		"\u0661": {}, "1 23": {}, "1 234'567": {}, "0 123": {}, "1,,234": {},
	} {
		for i, want := range []string{want.point, want.comma} {
			n, ok := parseNumber(in, points()[i])
			got := ""
			if ok {
				got = strings.Join([]string{text(n.scaled), text(int64(n.form.decimals()))}, " ")
			}
			if got != want {
				t.Errorf("parseNumber(%q, %q) = %q, want %q", in, points()[i], got, want)
			}
		}
	}
}

func text(n int64) string { return (&Column{}).format(n, 0) }

func TestNumbersDisplayAsWrittenAndSumByValue(t *testing.T) {
	for _, tt := range []struct {
		name string
		rows []string
		sum  string // "" is a column of text
		note string
	}{
		{"months", []string{"2026.1", "2026.10", "2026.9"}, "6079.10", ""},
		{"versions", []string{"1.9", "1.10"}, "3.00", ""},
		{"minus zero", []string{"-0.00", "0.00", "-0", "-1"}, "-1.00", ""},
		{"whole numbers", []string{"1", "", "1200", "-3"}, "1198", ""},
		{"three decimals", []string{"0.125", "1.250"}, "1.375", ""},
		{"German", []string{"1.234,50", "-999,5", "12", "1.234"}, "1481.00", ""},
		{"Swiss", []string{"1'234.50", "12.25"}, "1246.75", ""},
		{"French", []string{"1\u202f234,50", "1\u202f234\u202f567"}, "1235801.50", ""},
		{"English", []string{"1,234.50", "2,000", "3"}, "3237.50", ""},
		{"thousands or decimals", []string{"1.234", "999", "12.000"}, "", `text, because "1.234" could contain either a decimal point or a thousands separator`},
		{"the same with a comma", []string{"1,234"}, "", `text, because "1,234" could contain either a decimal point or a thousands separator`},
		{"both", []string{"1.5", "1,5"}, "", "text, because its numbers are written in different ways, or too long"},
		{"two signs between thousands", []string{"1 234 567", "1'234"}, "", "text, because its numbers are written in different ways, or too long"},
		{"too long together", []string{"1234567890123456", "1.12"}, "", "text, because its numbers are written in different ways, or too long"},
		{"a word", []string{"12", "n/a", "13"}, "", `text, because line 3 has "n/a"`},
		{"words", []string{"north", "south"}, "", ""},
		{"a number among words", []string{"north", "7", "south"}, "", ""},
		{"codes", []string{"007", "8"}, "", `text, because line 2 has "007"`},
	} {
		t.Run(tt.name, func(t *testing.T) {
			in := "id;n\n"
			for _, r := range tt.rows {
				in += "x;" + r + "\n"
			}
			tab, err := loadText(in)
			testkit.OK(t, err)
			c, got := &tab.Columns[1], []string{}
			for row := range tab.Rows {
				got = append(got, c.Text(row))
			}
			if diff := cmp.Diff(tt.rows, got); diff != "" {
				t.Errorf("texts of the column (-want +got):\n%s", diff)
			}
			if c.Numeric != (tt.sum != "") || c.Note != tt.note {
				t.Errorf("Numeric = %t and Note = %q, want %t and %q", c.Numeric, c.Note, tt.sum != "", tt.note)
			}
			if ans, err := tab.Query(Query{Sums: tab.numeric()}); err != nil || ans.Sums["n"].String() != tt.sum {
				t.Errorf("the sum is %q, %v; want %q", ans.Sums["n"], err, tt.sum)
			}
			for _, v := range tt.rows {
				if ans, err := tab.Query(Query{Where: Selections{"n": {v}}}); err != nil || ans.Rows == 0 {
					t.Errorf("a filter for %q finds %d rows, %v; want at least one", v, ans.Rows, err)
				}
			}
		})
	}
}

func TestPeriodIsTheDecimalSeparatorInCommaSeparatedFiles(t *testing.T) {
	tab, err := loadText("latitude,people\n45.125,\"1,234\"\n44.250,999\n")
	testkit.OK(t, err)
	ans, err := tab.Query(Query{Sums: tab.numeric(), Limit: 1})
	if err != nil || ans.Sums["latitude"] != "89.375" || ans.Sums["people"] != "2233" || ans.Data[0][1] != "1,234" {
		t.Errorf("Query = %+v, %v; want the sums 89.375 and 2233, and the field 1,234", ans, err)
	}
}

func TestColumnsWithExponentsOrLocalFormatsAreSummedOrGetANote(t *testing.T) {
	for _, tt := range []struct{ name, in, sum, note string }{
		{"exponents", "id,n\nx,1.250E+01\nx,-5.0e-03\nx,2\n", "14.4950", ""},
		{"exponents with a decimal comma", "id;n\nx;1,250E+01\nx;1,5E+03\n", "1512.50", ""},
		{"exponents of R and Java", "id,n\nx,1e+05\nx,1.0E10\n", "10000100000", ""},
		{"zero with an exponent", "id,n\nx,0.00E+00\nx,0.0E+05\nx,1e-02\n", "0.01", ""},
		{"an exponent that is too large", "id,n\nx,1.5E+30\nx,2.5E-30\n", "", "text, because its numbers are written in different ways, or too long"},
		{"currency signs", "id;n\nx;$12.50\nx;3 €\n", "", `text, because line 2 has "$12.50"`},
		{"codes with an E", "id,n\nx,12E3\nx,2E10\n", "", ""},
		{"one column with decimal commas", "n\n1,5\n2,25\n", "3.75", ""},
		{"the same with one row", "n\n1,5\n", "1.5", ""},
		{"the same with whole numbers", "n\r\n3\r\n-1.234,5\r\n", "-1231.5", ""},
		{"one column with commas between thousands", "n\n1,234.50\n12\n", "1246.50", ""},
		{"one column that may be either", "n\n1,234\n2,500\n", "", `text, because "1,234" could contain either a decimal point or a thousands separator`},
	} {
		t.Run(tt.name, func(t *testing.T) {
			tab, err := loadText(tt.in)
			testkit.OK(t, err)
			c := &tab.Columns[len(tab.Columns)-1]
			ans, err := tab.Query(Query{Sums: tab.numeric()})
			if err != nil || ans.Sums["n"].String() != tt.sum || c.Note != tt.note {
				t.Errorf("the sum is %q with the note %q, %v; want %q and %q", ans.Sums["n"], c.Note, err, tt.sum, tt.note)
			}
			if ans, err := tab.Query(Query{Where: Selections{"n": {c.Text(0)}}}); err != nil || ans.Rows == 0 {
				t.Errorf("a filter for %q finds %d rows, %v; want at least one", c.Text(0), ans.Rows, err)
			}
		})
	}
}
