package supervise

import (
	"bytes"
	"io"
	"strings"
	"testing"
	"testing/iotest"
	"unicode/utf8"

	"golang.org/x/text/encoding/charmap"
)

func decoded(from io.Reader) string {
	var out bytes.Buffer
	copyDecoded(&out, from, func(b []byte) []byte {
		text, _ := charmap.CodePage850.NewDecoder().Bytes(b)
		return text
	})
	return out.String()
}

func TestOutputInACodePageBecomesUTF8(t *testing.T) {
	long := strings.Repeat("€", maxUndecided)
	for in, want := range map[string]string{
		"":                         "",
		"M\x81nchen\r\nZürich\r\n": "München\r\nZürich\r\n",
		"no newline: gro\xe1":      "no newline: groß",
		long:                       long,
	} {
		for _, from := range []io.Reader{strings.NewReader(in), iotest.OneByteReader(strings.NewReader(in))} {
			if got := decoded(from); got != want {
				t.Errorf("copyDecoded(%.40q) = %.40q, want %.40q", in, got, want)
			}
		}
	}
	if n := decidable([]byte("50% ...")); n != 7 {
		t.Errorf("decidable of an unfinished ASCII line = %d, want all 7 bytes", n)
	}
}

func FuzzCopyDecoded(f *testing.F) {
	f.Add("M\x81nchen\rZürich\n\xe2\x82")
	f.Fuzz(func(t *testing.T, in string) {
		if got := decoded(iotest.OneByteReader(strings.NewReader(in))); !utf8.ValidString(got) || utf8.ValidString(in) && got != in {
			t.Errorf("copyDecoded(%q) = %q, want valid UTF-8, and valid input unchanged", in, got)
		}
	})
}
