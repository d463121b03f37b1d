// Package charset converts text files from the encodings used on Windows to UTF-8.
package charset

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"unicode/utf16"
	"unicode/utf8"

	"golang.org/x/text/encoding/charmap"
	"golang.org/x/text/encoding/unicode"
)

// Decode returns the text of a UTF-8 or UTF-16 file without its byte order mark. Anything other than UTF-16 is returned
// unvalidated, so check it with FaultyLine. If the file has no line feeds, as on old Macs, carriage returns are converted to them.
func Decode(file []byte) (string, error) {
	var order binary.ByteOrder
	switch wide(file) {
	case UTF16LE:
		order = binary.LittleEndian
	case UTF16BE:
		order = binary.BigEndian
	default:
		return plainText(string(file)), nil
	}
	units := make([]uint16, 0, len(file)/2)
	for i := 0; i+1 < len(file); i += 2 {
		units = append(units, order.Uint16(file[i:]))
	}
	text := utf16.Decode(units)
	if len(file)%2 != 0 || !slices.Equal(utf16.Encode(text), units) {
		return "", errors.New("the file starts as UTF-16 but is truncated or damaged: copy it again, or save it as UTF-8")
	}
	return plainText(string(text)), nil
}

// Text is Decode for a file that must be valid text. Its error names the first line that is not.
func Text(file []byte) (string, error) {
	text, err := Decode(file)
	if line := FaultyLine(text); line > 0 {
		return "", fmt.Errorf("line %d is not text in UTF-8 or UTF-16: save the file as UTF-8", line)
	}
	return text, err
}

func plainText(s string) string {
	s = strings.TrimPrefix(s, bom)
	if !strings.Contains(s, "\n") {
		s = strings.ReplaceAll(s, "\r", "\n")
	}
	return s
}

// FaultyLine returns the 1-based number of the first line that has invalid UTF-8 or a zero byte, or 0 if there is none.
func FaultyLine(text string) int {
	line := 0
	for one := range strings.SplitSeq(text, "\n") {
		if line++; !utf8.ValidString(one) || strings.Contains(one, "\x00") {
			return line
		}
	}
	return 0
}

// Encoding is the character encoding of a text file.
type Encoding string

// The encodings that Detect tells apart.
const (
	UTF8        Encoding = "UTF-8"
	UTF16LE     Encoding = "UTF-16LE"
	UTF16BE     Encoding = "UTF-16BE"
	Windows1252 Encoding = "Windows-1252" // includes Latin-1
)

// Detect guesses the encoding of a file, and may read all of it. UTF-16 is recognized by its byte order mark or zero bytes. A file
// is Windows-1252 if it has more invalid UTF-8 bytes than valid multibyte characters. A damaged file is reported as UTF8, so that
// its parser finds the damage.
func Detect(r io.Reader) (Encoding, error) {
	br := bufio.NewReaderSize(r, 64<<10)
	start, err := br.Peek(2)
	if err != nil && !errors.Is(err, io.EOF) {
		return "", err
	}
	if e := wide(start); e != "" {
		return e, nil
	}
	var c counts
	for {
		b, err := br.Peek(br.Size())
		if err != nil && !errors.Is(err, io.EOF) {
			return "", err
		}
		n := c.add(b, err != nil)
		_, _ = br.Discard(n) // Discarding peeked bytes cannot fail.
		if err != nil {
			break
		}
	}
	if c.faulty > c.characters && !c.undefined {
		return Windows1252, nil
	}
	return UTF8, nil
}

// wide recognizes UTF-16 by the first two bytes. It returns "" for other encodings.
func wide(start []byte) Encoding {
	if len(start) < 2 {
		return ""
	}
	switch a, b := start[0], start[1]; {
	case a == 0xFF && b == 0xFE, a != 0 && b == 0:
		return UTF16LE
	case a == 0xFE && b == 0xFF, a == 0 && b != 0:
		return UTF16BE
	}
	return ""
}

// counts holds Detect's statistics on non-ASCII bytes.
type counts struct {
	characters int  // valid multibyte UTF-8 characters
	faulty     int  // bytes that are invalid in UTF-8
	undefined  bool // one of those is also undefined in Windows-1252
}

// add counts the characters in b and returns the number of bytes consumed. Unless end is set, it leaves an incomplete final
// character.
func (c *counts) add(b []byte, end bool) int {
	for i := 0; i < len(b); {
		if b[i] < utf8.RuneSelf {
			i++
			continue
		}
		if !end && !utf8.FullRune(b[i:]) {
			return i
		}
		r, n := utf8.DecodeRune(b[i:])
		if r == utf8.RuneError && n == 1 {
			c.faulty++
			switch b[i] {
			case 0x81, 0x8D, 0x8F, 0x90, 0x9D:
				c.undefined = true
			}
		} else {
			c.characters++
		}
		i += n
	}
	return len(b)
}

// Reader converts r to UTF-8 and removes any byte order mark. Invalid UTF-16 becomes U+FFFD, and invalid UTF-8 passes unchanged.
func (e Encoding) Reader(r io.Reader) io.Reader {
	switch e {
	case UTF16LE:
		r = unicode.UTF16(unicode.LittleEndian, unicode.IgnoreBOM).NewDecoder().Reader(r)
	case UTF16BE:
		r = unicode.UTF16(unicode.BigEndian, unicode.IgnoreBOM).NewDecoder().Reader(r)
	case Windows1252:
		return charmap.Windows1252.NewDecoder().Reader(r)
	}
	br := bufio.NewReader(r)
	if mark, _ := br.Peek(len(bom)); string(mark) == bom {
		_, _ = br.Discard(len(bom))
	}
	return br
}

// bom is the byte order mark, in UTF-8.
const bom = "\uFEFF"
