package yamlfile

import (
	"encoding/binary"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"
	"unicode/utf16"

	"github.com/google/go-cmp/cmp"
	"go.yaml.in/yaml/v3"

	"github.com/ushercluster/usher/agent/base/testkit"
)

// row has one field of each type that usher's files use.
type row struct {
	Text   string            `json:"text,omitempty"`
	Number int               `json:"number,omitempty"`
	Texts  []string          `json:"texts,omitempty"`
	Codes  []int             `json:"codes,omitempty"`
	Table  map[string]string `json:"table,omitempty"`
	Start  time.Time         `json:"start,omitzero"`
	Inner  *row              `json:"inner,omitempty"`
}

func berlin(t testing.TB) *time.Location {
	t.Helper()
	zone, err := time.LoadLocation("Europe/Berlin")
	testkit.OK(t, err)
	return zone
}

func decode(t testing.TB, file string) (row, error) {
	t.Helper()
	n, err := Read([]byte(file))
	if err != nil || n == nil {
		return row{}, err
	}
	var out row
	return out, Decode(n, &out, "row", berlin(t))
}

func TestStringsStayExactlyAsTyped(t *testing.T) {
	for _, text := range []string{
		"2022-11-28", "2022-11-28 06:00:00", "010", "0x1F", "0o17", "0b11", "1_000", "1e3", "1.10",
		"1.0", "+5", "-0", "007", "12345678901234567890",
		".inf", "-.inf", ".nan", "12:30", "1:30:15", "yes", "no", "on", "off", "y", "N", "true",
		"False", "00:1A:2B", "Umsätze", "a b", "=", "<",
	} {
		for _, file := range []string{
			"text: %s\ntexts: [%[1]s]\ntable: {a: %[1]s}", "text: '%s'\ntexts: [\"%[1]s\"]\ntable: {a: '%[1]s'}",
			"text: &x %s\ntexts: [*x]\ntable: {a: *x}", "text: !!str %s\ntexts: %[1]s\ntable:\n  a: %[1]s # why",
		} {
			got, err := decode(t, fmt.Sprintf(file, text))
			want := row{Text: text, Texts: []string{text}, Table: map[string]string{"a": text}}
			if diff := cmp.Diff(want, got); diff != "" || err != nil {
				t.Errorf("decode(%q) returned the error %v and this row (-want +got):\n%s", fmt.Sprintf(file, text), err, diff)
			}
		}
		if got, err := decode(t, "table: {"+text+": x}"); err != nil || got.Table[text] != "x" {
			t.Errorf("decode with the key %s = %v, %v, want that key unchanged", text, got.Table, err)
		}
	}
}

func TestAmbiguousAndFractionalNumbersAreRejected(t *testing.T) {
	for text, want := range map[string]int{
		"10": 10, "+10": 10, "-10": -10, "'10'": 10, "0": 0, "00": 0, "07": 7, "08": 8, "009": 9,
		"0x1F": 31, "0o17": 15, "0b11": 3, "1_000": 1000, "1e3": 1000, "3.0": 3,
	} {
		if got, err := decode(t, "number: "+text); err != nil || got.Number != want {
			t.Errorf("%s is %d, want %d (%v)", text, got.Number, want, err)
		}
	}
	for text, want := range map[string]string{
		"010":   "line 1: row.number: 010 is 10 to some programs and 8 to others; write 10 or 8",
		"-0100": "line 1: row.number: -0100 is -100 to some programs and -64 to others; write -100 or -64",
		"1.000": "line 1: row.number: 1.000 is ambiguous: it could mean 1 or 1000; write it without a point",
		"1,000": `line 1: row.number: "1,000" is not a whole number, or is too large; use a number such as 10`,
		"2.5":   `line 1: row.number: "2.5" is not a whole number, or is too large; use a number such as 10`,
		".inf":  `line 1: row.number: ".inf" is not a whole number, or is too large; use a number such as 10`,
		"1:30":  `line 1: row.number: "1:30" is not a whole number, or is too large; use a number such as 10`,
		"1e30":  `line 1: row.number: "1e30" is not a whole number, or is too large; use a number such as 10`,
		"yes":   `line 1: row.number: "yes" is not a whole number, or is too large; use a number such as 10`,
		"''":    `line 1: row.number: "" is not a whole number, or is too large; use a number such as 10`,
	} {
		if _, err := decode(t, "number: "+text); said(err) != want {
			t.Errorf("decode(%s) = %s\nwant %s", text, said(err), want)
		}
	}
}

// said formats an error together with its advice.
func said(err error) string {
	if fault, ok := errors.AsType[*Error](err); ok {
		return fault.Error() + "; " + fault.Next
	}
	return fmt.Sprint(err)
}

func TestTimeWithoutAnOffsetIsLocalAndAmbiguousTimesAreRejected(t *testing.T) {
	for text, want := range map[string]string{
		"2030-01-31T06:00:00Z":        "2030-01-31T06:00:00Z",
		"'2030-01-31T06:00:00+01:00'": "2030-01-31T05:00:00Z",
		"2030-01-31t06:00:00.5z":      "2030-01-31T06:00:00.5Z",
		"2030-01-31 06:00:00 +01:00":  "2030-01-31T05:00:00Z",
		"2030-01-31 06:00:00+0100":    "2030-01-31T05:00:00Z",
		"2030-1-31 6:00:00 -5":        "nothing", // ISO 8601 has no one-digit offsets
		"2030-01-31 06:00:00":         "2030-01-31T05:00:00Z",
		"2030-01-31T06:00:00":         "2030-01-31T05:00:00Z",
		"2030-07-31 06:00":            "2030-07-31T04:00:00Z",
		"2030-01-31":                  "2030-01-30T23:00:00Z",
		"2030-03-31 02:30":            "nothing", // clocks go from 02:00 to 03:00
		"2030-10-27 02:30":            "nothing", // and from 03:00 to 02:00
		"2030-10-27 01:59:59":         "2030-10-26T23:59:59Z",
		"2030-10-27 03:00":            "2030-10-27T02:00:00Z",
		"2030-10-27 02:30:00+01:00":   "2030-10-27T01:30:00Z",
		"31.01.2030":                  "nothing",
		"01/31/2030":                  "nothing",
		"2030-02-30":                  "nothing",
		"1896170400":                  "nothing",
	} {
		got, err := decode(t, "start: "+text)
		if shown := got.Start.UTC().Format(time.RFC3339Nano); (err != nil) != (want == "nothing") || err == nil && shown != want {
			t.Errorf("%s is %s, want %s (%v)", text, shown, want, err)
		}
	}
	for text, want := range map[string]string{
		"2030-03-31 02:30": "line 1: row.start: the time zone Europe/Berlin skips 2030-03-31 02:30:00 because of a clock change; write it with its offset, such as 2030-03-31T03:30:00+02:00",
		"2030-10-27 02:30": "line 1: row.start: the time zone Europe/Berlin has the time 2030-10-27 02:30:00 twice because of a clock change; write it with its offset, such as 2030-10-27T02:30:00+01:00",
		"31.01.2030":       `line 1: row.start: "31.01.2030" is not a valid time; use the form 2030-01-31T06:00:00Z, or 2030-01-31 06:00 for a local time`,
	} {
		if _, err := decode(t, "start: "+text); said(err) != want {
			t.Errorf("decode(%s) = %s\nwant %s", text, said(err), want)
		}
	}
}

func TestEncodingAndLayoutDoNotChangeTheContent(t *testing.T) {
	const text = "text: Größe 𝄞\nnumber: 3\ninner: {text: x}\n"
	want := row{Text: "Größe 𝄞", Number: 3, Inner: &row{Text: "x"}}
	for name, file := range map[string]string{
		"as it is":               text,
		"a mark":                 "\uFEFF" + text,
		"UTF-16, little end":     wide(binary.LittleEndian, text),
		"UTF-16, big end, CRLF":  wide(binary.BigEndian, strings.ReplaceAll(text, "\n", "\r\n")),
		"CRLF":                   strings.ReplaceAll(text, "\n", "\r\n"),
		"CR":                     strings.ReplaceAll(text, "\n", "\r"),
		"markers around it":      "# a\n---\n" + text + "---\n",
		"empty documents":        "---\n---\n" + text + "...\n---\n# nothing\n",
		"other letters of keys":  "Text: Größe 𝄞\nNUMBER: 3\ninner: {text: x}\n",
		"nothing said of others": text + "texts:\ncodes: ~\ntable: null\nstart:\n",
		"JSON":                   "{\n\t\"text\": \"Größe \U0001d11e\",\n\t\"number\": 3, \"inner\": {\"text\": \"x\"}}",
		"JSON in ASCII":          `{"text": "Gr\u00f6\u00dfe \ud834\udd1e", "number": 3, "inner": {"text": "x"}}`,
		"an alias":               "inner: &i {text: x}\ntext: Größe 𝄞\nnumber: 3\n",
		"a merge":                "<<: {text: y, number: 3}\ntext: Größe 𝄞\ninner: {text: x}\n",
		"merges":                 "<<: [{number: 3, text: Größe 𝄞}, {text: y}]\ninner: {text: x}\n",
		"base64":                 "text: !!binary R3LDtsOfZSDwnYSe\nnumber: 3\ninner: {text: x}\n",
	} {
		got, err := decode(t, file)
		if diff := cmp.Diff(want, got); diff != "" || err != nil {
			t.Errorf("%s: decode returned the error %v and this row (-want +got):\n%s", name, said(err), diff)
		}
	}
	if got, err := decode(t, `{"text": "\\ud834\\udd1e"}`); err != nil || got.Text != `\ud834\udd1e` {
		t.Errorf("decode of escaped backslashes = %q, %v, want them kept", got.Text, err)
	}
	for _, nothing := range []string{"", "# a\n", "---\n", "---\n~\n"} {
		if n, err := Read([]byte(nothing)); n != nil || err != nil {
			t.Errorf("Read(%q) = %v, %v, want nil and no error", nothing, n, err)
		}
	}
}

func wide(order binary.AppendByteOrder, s string) string {
	var b []byte
	for _, u := range utf16.Encode([]rune("\uFEFF" + s)) {
		b = order.AppendUint16(b, u)
	}
	return string(b)
}

func TestErrorsNameTheLineAndTheFix(t *testing.T) {
	const syntax = "; check the indentation, which must use spaces and no tabs; quote values that begin with one of *&!%@` or contain ': ' or ' #'"
	for _, tt := range []struct{ name, file, want string }{
		{"a second document", "text: a\n---\ntext: b", "line 2: a second document begins here; move its content into the first document or into a separate file"},
		{"a second document that cannot be read", "text: a\n---\ntext: [", "line 3: did not find expected node content" + syntax},
		{"a fence", "```yaml\ntext: a\n```", "line 1: this line is a code fence from a web page or chat, not YAML; remove the lines that begin with ```"},
		{"a tab", "text: a\ninner:\n\ttext: a\n", "line 3: this line begins with a tab; indent with spaces"},
		{"a no-break space", "text:\u00a0a\nnumber: 1", "line 1: a no-break space follows the colon; write a plain space there"},
		{"a comment of another language", "{\n// why\n\"text\": \"a\"}", "line 2: // does not start a comment in YAML; begin it with #"},
		{"a no-break space in the only line", "text:\u00a0a", "line 1: a no-break space follows the colon; write a plain space there"},
		{"a star", "text: a\ntexts:\n  - a\n  - * * * * *\nnumber: 1\n", "line 4: part of this text has a special meaning in YAML; put it in quotes: - '* * * * *'"},
		{"a cron expression", "inner:\n  text: */5 * * * *\n  number: 1\n", "line 2: part of this text has a special meaning in YAML; put it in quotes: text: '*/5 * * * *'"},
		{"a short form of cron", "text: @daily", "line 1: part of this text has a special meaning in YAML; put it in quotes: text: '@daily'"},
		{"a percent sign", "text: %d's\n", "line 1: part of this text has a special meaning in YAML; put it in quotes: text: '%d''s'"},
		{"a colon", "text: Authorization: Bearer x\n", "line 1: part of this text has a special meaning in YAML; put it in quotes: text: 'Authorization: Bearer x'"},
		{"an alias of nothing", "text: a\nnumber: *all\ntexts: a", "line 2: part of this text has a special meaning in YAML; put it in quotes: number: '*all'"},
		{"a bracket that is open", "text: a\ntexts: [a\nnumber: 1\ncodes: [2]\n", "line 2: did not find expected ',' or ']'" + syntax},
		{"a quote that is open", "text: a\ntexts: 'a\nnumber: 1\n", "line 2: found unexpected end of stream" + syntax},
		{"Latin-1", "text: a\ntexts: Gr\xf6\xdfe", "line 2: this line is not valid UTF-8; save the file as UTF-8, or as UTF-16 with a byte order mark"},
		{"half of UTF-16", "\xff\xfea", "the file starts as UTF-16 but is truncated or damaged: copy it again, or save it as UTF-8; save it as UTF-8"},
		{"twice", "text: a\ntext: b", "line 2: text is already set in line 1; keep one of the two"},
		{"twice in other letters", "text: a\nText: b", "line 2: row.Text is already set in line 1; keep one of the two"},
		{"no such key", "text: a\ninner:\n  txt: b", `line 3: row.inner: "txt" is not known; use one of text, number, texts, codes, table, start, inner`},
		{"a list for a text", "text: [a]", "line 1: row.text: a single value is expected here; give one value"},
		{"a text for keys", "inner: a", `line 1: keys and values are expected here; write "key: value" lines`},
		{"a key of keys", "table: {{a: b}: c}", `line 1: a key must be a plain word; write "key: value" lines`},
		{"the word null", "table:\n  a: null", `line 2: row.table.a: null means "no value" in YAML; write "null" for the text, or "" for none`},
		{"a merge of a text", "<<: a", "line 1: only keys and values can be merged; write <<: *NAME, where &NAME marks a block of keys and values"},
		{"no base64", "text: !!binary a", "line 1: this value is not valid base64; leave !!binary out, and write the text itself"},
		{"itself", "inner: &a {inner: *a}", "line 1: the alias *a refers to a value that contains it; remove the alias"},
		{"laughs", "a: &a [x,x,x,x,x,x,x,x,x,x]\nb: &b [*a,*a,*a,*a,*a,*a,*a,*a,*a,*a]\nc: &c [*b,*b,*b,*b,*b,*b,*b,*b,*b,*b]\nd: &d [*c,*c,*c,*c,*c,*c,*c,*c,*c,*c]\ne: &e [*d,*d,*d,*d,*d,*d,*d,*d,*d,*d]\nf: [*e,*e,*e,*e,*e,*e,*e,*e,*e,*e]",
			"line 5: the aliases in this file expand to too much data; replace the aliases with their values"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			if _, err := decode(t, tt.file); said(err) != tt.want {
				t.Errorf("decode = %s\nwant %s", said(err), tt.want)
			}
		})
	}
}

// FuzzRead checks that no input crashes the reader, and that strings survive a round trip.
func FuzzRead(f *testing.F) {
	for _, seed := range []string{
		"text: a\nnumber: 010\n---\n", "inner: &a {inner: *a}", "<<: [{a: b}]",
		"{\"text\": \"\\ud834\\udd1e\"}", "start: 2030-10-27 02:30", "\xff\xfea\x00",
	} {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, file string) {
		got, err := decode(t, file)
		if err != nil || got.Text == "" {
			return
		}
		again, err := yaml.Marshal(map[string]string{"text": got.Text})
		testkit.OK(t, err)
		if second, err := decode(t, string(again)); err != nil || second.Text != got.Text {
			t.Errorf("%q became %q (%v) after a round trip through %s, want it unchanged", got.Text, second.Text, err, again)
		}
	})
}
