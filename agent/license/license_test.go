package license

import (
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"
	"unicode/utf16"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"github.com/ushercluster/usher/agent/base/testkit"
)

// describe formats a parsed file for a golden file.
func describe(b []byte) string {
	f, err := Parse(b)
	if err != nil {
		return "error\n" + err.Error() + "\n"
	}
	var s strings.Builder
	date := func(t time.Time) string {
		if t.IsZero() {
			return "-"
		}
		return t.Format(time.RFC3339)
	}
	fmt.Fprintf(&s, "until %s\nsigner %q\n--- text\n%s--- lines\n", date(f.Until()), f.Signer, f.Text)
	for _, l := range f.Lines {
		fmt.Fprintf(&s, "%d %s %q %s %s %q\n", l.Number, l.Tag, l.Value, date(l.From), date(l.Until), l.Raw)
	}
	s.WriteString("--- notes\n")
	for _, n := range f.Notes {
		s.WriteString(n + "\n")
	}
	s.WriteString("--- terms\n")
	terms, err := f.Terms(nil)
	if err != nil {
		s.WriteString("error\n" + err.Error() + "\n")
	}
	for _, t := range terms {
		fmt.Fprintf(&s, "%s %d %s %s\n", t.Kind, t.Count, date(t.From), date(t.Until))
	}
	return s.String()
}

func TestSampleLicensesParseToTheirExpectedTermsAndNotes(t *testing.T) {
	files, err := filepath.Glob("testdata/*.lef")
	if err != nil || len(files) < 4 {
		t.Fatalf("Glob = %q, %v; want at least four sample licenses", files, err)
	}
	for _, file := range files {
		t.Run(filepath.Base(file), func(t *testing.T) {
			b, err := os.ReadFile(file)
			testkit.OK(t, err)
			testkit.Golden(t, strings.TrimSuffix(file, ".lef")+".golden", describe(b))
		})
	}
}

func encodeUTF16(order binary.AppendByteOrder, text string) string {
	var b []byte
	for _, u := range utf16.Encode([]rune("\uFEFF" + text)) {
		b = order.AppendUint16(b, u)
	}
	return string(b)
}

func TestEncodingDoesNotChangeLicenseMeaning(t *testing.T) {
	const want = "NAME;Größe 𝄞\nTOKENS;5\n"
	for name, in := range map[string]string{
		"as it is":                want,
		"byte order mark":         "\uFEFF" + want,
		"CRLF":                    strings.ReplaceAll(want, "\n", "\r\n"),
		"blanks and blank lines":  "\n \t\nNAME;Größe 𝄞 \t\n\r\n\nTOKENS;5  \r\r\n\n",
		"no end of the last line": strings.TrimSuffix(want, "\n"),
		"UTF-16, little end":      encodeUTF16(binary.LittleEndian, want),
		"UTF-16, big end":         encodeUTF16(binary.BigEndian, strings.ReplaceAll(want, "\n", "\r\n")),
	} {
		t.Run(name, func(t *testing.T) {
			f, err := Parse([]byte(in))
			if err != nil || f.Text != want || len(f.Lines) != 2 || f.Lines[1].Tag != "TOKENS" {
				t.Errorf("Parse = %+v, %v; want the two lines of %q", f, err, want)
			}
		})
	}
}

func TestParseRejectsMalformedLicenses(t *testing.T) {
	le := encodeUTF16(binary.LittleEndian, "TOKENS;5")
	for _, c := range []struct{ name, in, want string }{
		{"empty", "", "NUMBER_OF_CLUSTER_NODES;2"},
		{"blank", "\uFEFF\r\n \n", "license lines such as"},
		{"a first line alone", "hello", "license lines such as"},
		{"too large", strings.Repeat("A;1\n", MaxBytes/4) + "\n", "the file is over 32768 bytes"},
		{"too large by its last line end", strings.Repeat("A;1\n", MaxBytes/4-1) + "A;12", "the file is over 32768 bytes"},
		{"too large in UTF-8", encodeUTF16(binary.LittleEndian, "A;"+strings.Repeat("中", 11000)), "the file is over 32768 bytes"},
		{"NUL", "A;1\nB;\x002", "line 2: it contains a control character (U+0000)"},
		{"control character in the first line", "a\x1b[2J\nA;1", "line 1: it contains a control character (U+001B)"},
		{"line separator", "A;1\u2028B;2", "(U+2028)"},
		{"second byte order mark", "\uFEFF\uFEFFA;1", "(U+FEFF)"},
		{"a carriage return within a line", "A;1\rB;2\n", "(U+000D)"},
		{"Latin-1", "A;1\nNAME;Gr\xf6\xdfe", "line 2: it is not UTF-8"},
		{"a zero byte", "A;1\x00", "(U+0000)"},
		{"half a unit", le[:len(le)-1], "truncated or damaged"},
		{"half a pair", "\xff\xfeA\x00;\x00\x00\xd8", "truncated or damaged"},
		{"no semicolon", "A;1\nB", `line 2: "B" has no semicolon`},
		{"five columns", "A;1;;;", "line 1: it has 5 columns"},
		{"no attribute", " ;1", "line 1: there is no attribute"},
		{"another date", "A;1;;31/12/2026", `VALID_TO "31/12/2026" is not a date: write 2026-12-31, or a time such as 2026-12-31T18:00:00Z`},
		{"no such day", "A;1;2026-02-30", `VALID_FROM "2026-02-30" is not a date`},
		{"no year", "A;1;;0001-01-01", "in the years 1970 to 9999"},
		{"year 10000", "A;1;9999-12-31T23:00:00-05:00", "in the years 1970 to 9999"},
		{"ends before it begins", "A;1;2026-12-31;2026-12-30", "ends before VALID_FROM"},
		{"ends when it begins", "A;1;2026-12-31T01:00:00Z;2026-12-31T02:00:00+01:00", "ends before VALID_FROM"},
		{"two files", "1600000000000123\nA;1\nAB12-CD34-EF56-GH78-JK90\n1600000000000123", "line 3: \"AB12-CD34-EF56-GH78-JK90\" is the check that ends a license file, and more lines follow"},
		{"cut off in the check line", "1600000000000123\nA;1\nAB12-CD34-EF5", "line 3: \"AB12-CD34-EF5\" is not a whole check line, which has five groups of four: the end of the file is missing"},
		{"two limits", "TIMELIMIT;2026-12-31\n\ntimelimit;30", "line 3: TIMELIMIT is already in line 1"},
	} {
		t.Run(c.name, func(t *testing.T) {
			f, err := Parse([]byte(c.in))
			if err == nil || !strings.Contains(err.Error(), c.want) {
				t.Errorf("Parse = %+v, %v; want an error with %q", f, err, c.want)
			}
		})
	}
	_, err := Parse([]byte(strings.Repeat("A;1\nB\n", 50)))
	if errs, ok := errors.AsType[Errors](err); !ok || len(errs) != 20 || errs[19].Line != 40 {
		t.Errorf("Parse of 50 malformed lines = %v, want the first 20 errors, up to line 40", err)
	}
}

func TestValidityPeriodIncludesItsLastDay(t *testing.T) {
	day := func(y, m, d int) time.Time { return time.Date(y, time.Month(m), d, 0, 0, 0, 0, time.UTC) }
	for _, c := range []struct {
		columns     string
		from, until time.Time
	}{
		{"", time.Time{}, time.Time{}},
		{";", time.Time{}, time.Time{}},
		{"2026-12-31;2026-12-31", day(2026, 12, 31), day(2027, 1, 1)},
		{" 2026-01-01 ; 2028-02-28", day(2026, 1, 1), day(2028, 2, 29)},
		{"2026-01-01T02:00:00+02:00;2027-01-01T00:00:00Z", day(2026, 1, 1), day(2027, 1, 1)},
		{";9999-12-31", time.Time{}, time.Time{}},
	} {
		f, err := Parse([]byte("A;1;" + c.columns))
		if err != nil {
			t.Errorf("Parse with the period %q = %v, want no error", c.columns, err)
			continue
		}
		if l := f.Lines[0]; l.From != c.from || l.Until != c.until {
			t.Errorf("the period %q runs from %s until %s, want from %s until %s", c.columns, l.From, l.Until, c.from, c.until)
		}
	}
}

func TestLicenseExpiresAtEarlierOfTheTwoDatesInTimeLimitLine(t *testing.T) {
	for in, want := range map[string]string{
		"A;1":                   "0001-01-01T00:00:00Z",
		"TimeLimit; 2026-12-31": "2027-01-01T00:00:00Z",
		"A;1\nTIMELIMIT;2026-12-31T18:00:00+01:00": "2026-12-31T17:00:00Z",
		"TIMELIMIT;;;2026-12-31":                   "2027-01-01T00:00:00Z",
		"TIMELIMIT;30;;2026-12-31":                 "2027-01-01T00:00:00Z",
		"TIMELIMIT;2026-12-31;;2026-11-30":         "2026-12-01T00:00:00Z",
		"TIMELIMIT;2026-11-30;;2026-12-31":         "2026-12-01T00:00:00Z",
		"TIMELIMIT;;2026-01-01;2026-12-31":         "2027-01-01T00:00:00Z",
		"TIMELIMIT;30":                             "0001-01-01T00:00:00Z",
		"TIMELIMIT;":                               "0001-01-01T00:00:00Z",
	} {
		f, err := Parse([]byte(in))
		testkit.OK(t, err)
		if got := f.Until().Format(time.RFC3339); got != want {
			t.Errorf("Until of %q = %s, want %s", in, got, want)
		}
		if noted := len(f.Notes) == 1; noted != (strings.HasPrefix(in, "TIMELIMIT;30") || in == "TIMELIMIT;") {
			t.Errorf("the notes on %q are %q, want one only if part of TIMELIMIT has no effect", in, f.Notes)
		}
		if !f.Until().IsZero() && strings.Contains(strings.Join(f.Notes, ""), "has no effect") {
			t.Errorf("the notes on %q are %q, although the line ends the license", in, f.Notes)
		}
	}
}

// FuzzParse checks that the canonical form and the export parse to the same content.
func FuzzParse(f *testing.F) {
	files, err := filepath.Glob("testdata/*.lef")
	testkit.OK(f, err)
	for _, file := range files {
		b, err := os.ReadFile(file)
		testkit.OK(f, err)
		f.Add(b)
	}
	f.Add([]byte(signed(f, sample)))
	f.Add([]byte("\xff\xfeA\x00;\x001\x00"))
	f.Add([]byte("\xfe\xff\x00A\x00;\x001"))
	f.Fuzz(func(t *testing.T, b []byte) {
		first, err := Parse(b)
		if err != nil {
			return
		}
		if len(first.Export()) > MaxBytes {
			t.Errorf("Export has %d bytes, want at most %d", len(first.Export()), MaxBytes)
		}
		terms, termsErr := first.Terms(nil)
		if accepted, err := first.Accept(nil, time.Unix(0, 0)); err == nil && (termsErr != nil || len(accepted) < len(terms)) {
			t.Errorf("Accept = %v, but Terms = %v, %v; want Terms to succeed with no more terms", accepted, terms, termsErr)
		}
		for _, text := range []string{first.Text, first.Export()} {
			again, err := Parse([]byte(text))
			if err != nil {
				t.Fatalf("Parse of the canonical form %q = %v, want no error", text, err)
			}
			// Line numbers are those of the input.
			ignored := cmp.Options{cmpopts.IgnoreFields(Line{}, "Number"), cmpopts.IgnoreFields(File{}, "Signer", "Signature")}
			if diff := cmp.Diff(first, again, ignored); diff != "" {
				t.Errorf("Parse of the canonical form %q (-want +got):\n%s", text, diff)
			}
			if text == first.Export() && (first.Signer != again.Signer || first.Signature != again.Signature) {
				t.Errorf("Parse of the export %q gives another signer or signature, want the original ones", text)
			}
			got, err := again.Terms(nil)
			if diff := cmp.Diff(terms, got); diff != "" || (err == nil) != (termsErr == nil) {
				t.Errorf("Terms of the canonical form %q = %v, want %v (-want +got):\n%s", text, err, termsErr, diff)
			}
		}
	})
}

func TestTermsRejectOverlappingLinesAndInvalidCounts(t *testing.T) {
	aliases := map[string]Kind{"NAMED_USERS": Named, "DEVICES": Named, "TOKENS": Session}
	for _, c := range []struct{ name, in, want string }{
		{"none", "PRODUCTLEVEL;10", ""},
		{"zero and the most", "NAMED_CALS;0\nSESSION_CALS; 10000000 ", "named 0, session 10000000"},
		{"an alias goes before a default", "tokens;3", "session 3"},
		{"one tag, one after the other", "NAMED_USERS;1;;2026-06-30\nNAMED_USERS;2;2026-07-01", "named 1, named 2"},
		{"three tags, one after the other", "DEVICES;3;2027-01-01\nNAMED_USERS;1;;2026-06-30\nNAMED_CALS;2;2026-07-01;2026-12-31", "named 3, named 1, named 2"},
		{"one tag twice", "A;1\nNAMED_CALS;1\nNAMED_CALS;1", "line 3: NAMED_CALS is already in line 2, for the same time"},
		{"for one day at the same time", "NAMED_CALS;1;;2026-07-01\nNAMED_CALS;2;2026-07-01", "line 2: NAMED_CALS is already in line 1"},
		{"one within the other", "NAMED_CALS;1;2026-01-01;2026-12-31\nNAMED_CALS;2;2026-07-01;2026-07-02", "line 2: NAMED_CALS is already in line 1"},
		{"two tags for one kind", "NAMED_CALS;1\nDEVICES;1", "line 2: DEVICES and NAMED_CALS in line 1 both count named for the same time, and it is not known whether they add up"},
		{"professional and analyzer users", "PROFESSIONAL;3\nANALYZER;4", "named 3, named 4"},
		{"professional users twice", "PROFESSIONAL;3\nPROFESSIONAL;4", "line 2: PROFESSIONAL is already in line 1"},
		{"professional users and named seats", "PROFESSIONAL;3\nNAMED_CALS;4", "line 2: NAMED_CALS and PROFESSIONAL in line 1 both count named"},
		{"Sense on any number of nodes", "PRODUCTLEVEL;50\nNAMED_CALS;1", "named 1, nodes 10000000"},
		{"Sense on some nodes", "PRODUCTLEVEL;50\nNUMBER_OF_CLUSTER_NODES;3", "nodes 3"},
		{"tokens that are not granted", "IGNORE_TOKENS; yes\nNAMED_CALS;1\nNUMBER_OF_CLUSTER_NODES;3", "named 1, nodes 3"},
		{"too many", "NAMED_CALS;10000001", "line 1: NAMED_CALS is \"10000001\": it must be a whole number from 0 to 10000000"},
		{"beyond all numbers", "NAMED_CALS;99999999999999999999", "whole number"},
		{"a sign", "NAMED_CALS;+1", "whole number"},
		{"a comma", "NAMED_CALS;1,000", "whole number"},
		{"an underscore", "NAMED_CALS;1_000", "whole number"},
		{"nothing", "NAMED_CALS;", "whole number"},
	} {
		t.Run(c.name, func(t *testing.T) {
			f, err := Parse([]byte(c.in))
			testkit.OK(t, err)
			terms, err := f.Terms(aliases)
			var got []string
			for _, term := range terms {
				got = append(got, string(term.Kind)+" "+strconv.Itoa(term.Count))
			}
			if err != nil && (c.want == "" || !strings.Contains(err.Error(), c.want)) || err == nil && strings.Join(got, ", ") != c.want {
				t.Errorf("Terms = %q, %v; want %q", got, err, c.want)
			}
		})
	}
}

func TestParseAliasesNormalizesTagsAndRejectsConflicts(t *testing.T) {
	got, err := ParseAliases([]string{"named_users=named", " Devices = Named ", "DEVICES=named", "SEATS=session"})
	if diff := cmp.Diff(map[string]Kind{"NAMED_USERS": Named, "DEVICES": Named, "SEATS": Session}, got); diff != "" || err != nil {
		t.Errorf("ParseAliases = %v, want no error (-want +got):\n%s", err, diff)
	}
	for in, want := range map[string]string{
		"NAMED":           "write TAG=kind",
		"=named":          "write TAG=kind",
		"A;B=named":       "write TAG=kind",
		"A\x00=named":     "write TAG=kind",
		"A=users":         `there is no kind "users": use one of nodes, named, document, session, usage, token`,
		"A=":              "there is no kind",
		"timelimit=nodes": "cannot count",
		"SEATS=usage":     "SEATS already means session",
	} {
		if _, err := ParseAliases([]string{"SEATS=session", in}); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("ParseAliases(%q) = %v, want an error with %q", in, err, want)
		}
	}
}
