package charset

import (
	"encoding/binary"
	"errors"
	"io"
	"strings"
	"testing"
	"testing/iotest"
	"unicode/utf16"
)

func utf16Text(order binary.AppendByteOrder, s string) string {
	var b []byte
	for _, u := range utf16.Encode([]rune(s)) {
		b = order.AppendUint16(b, u)
	}
	return string(b)
}

func TestDecodeReadsUTF8AndUTF16AndFindsFaults(t *testing.T) {
	const text = "Größe 𝄞\r\n二\n"
	little := utf16Text(binary.LittleEndian, "\uFEFF"+text)
	for _, tt := range []struct {
		name, file, want string
		faulty           int // number of the first invalid line; 0 for none
	}{
		{"plain", text, text, 0},
		{"UTF-8 with a mark", "\uFEFF" + text, text, 0},
		{"UTF-16, little end", little, text, 0},
		{"UTF-16, big end", utf16Text(binary.BigEndian, "\uFEFF"+text), text, 0},
		{"old Mac line ends", "a\rb\r", "a\nb\n", 0},
		{"a carriage return within a line", "a\rb\r\n", "a\rb\r\n", 0},
		{"empty", "", "", 0},
		{"a mark alone", "\xff\xfe", "", 0},
		{"Latin-1", "a\nGr\xf6\xdfe", "a\nGr\xf6\xdfe", 2},
		{"UTF-16 without a mark, little end", utf16Text(binary.LittleEndian, "a\nö"), "a\nö", 0},
		{"UTF-16 without a mark, big end", utf16Text(binary.BigEndian, "a\nö"), "a\nö", 0},
		{"a zero byte", "ab\n\x00", "ab\n\x00", 2},
	} {
		got, err := Decode([]byte(tt.file))
		if err != nil || got != tt.want || FaultyLine(got) != tt.faulty {
			t.Errorf("%s: Decode = %q with faulty line %d, %v, want %q and line %d", tt.name, got, FaultyLine(got), err, tt.want, tt.faulty)
		}
	}
	for name, file := range map[string]string{"half a unit": little[:len(little)-1], "half a character": "\xff\xfe\x34\xd8"} {
		if got, err := Decode([]byte(file)); err == nil {
			t.Errorf("%s: Decode = %q, want an error", name, got)
		}
	}
}

func TestDetectRecognizesUTF8UTF16AndWindows1252(t *testing.T) {
	const text = "Größe €\r\n"
	long := strings.Repeat("Grö", 50_000) // A multibyte character straddles each block boundary.
	for _, tt := range []struct {
		name, file string
		want       Encoding
		text       string
	}{
		{"plain", text, UTF8, text},
		{"with a mark", "\uFEFF" + text, UTF8, text},
		{"long", long, UTF8, long},
		{"UTF-16, little end", utf16Text(binary.LittleEndian, "\uFEFF"+text), UTF16LE, text},
		{"UTF-16, big end", utf16Text(binary.BigEndian, "\uFEFF"+text), UTF16BE, text},
		{"UTF-16 without a mark", utf16Text(binary.LittleEndian, text), UTF16LE, text},
		{"Windows", "Gr\xf6\xdfe \x80\r\n", Windows1252, text},
		{"a damaged byte", text + "\xff", UTF8, text + "\xff"},
		{"bytes that Windows does not have", "\x81\x8d\x8f", UTF8, "\x81\x8d\x8f"},
		{"empty", "", UTF8, ""},
		{"one byte", "a", UTF8, "a"},
	} {
		got, err := Detect(iotest.OneByteReader(strings.NewReader(tt.file)))
		if err != nil || got != tt.want {
			t.Errorf("%s: Detect = %s, %v, want %s", tt.name, got, err, tt.want)
		}
		if read, err := io.ReadAll(got.Reader(strings.NewReader(tt.file))); err != nil || string(read) != tt.text {
			t.Errorf("%s: Reader returned %.40q, %v, want %.40q", tt.name, read, err, tt.text)
		}
	}
	if _, err := Detect(iotest.ErrReader(io.ErrClosedPipe)); !errors.Is(err, io.ErrClosedPipe) {
		t.Errorf("Detect of a failing reader = %v, want its error", err)
	}
}
