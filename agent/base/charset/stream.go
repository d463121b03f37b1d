package charset

import (
	"bufio"
	"errors"
	"io"
	"unicode/utf8"

	"golang.org/x/text/encoding/charmap"
	"golang.org/x/text/encoding/unicode"
)

// Encoding is how a text file is written.
type Encoding string

// The encodings that Detect tells apart.
const (
	UTF8        Encoding = "UTF-8"
	UTF16LE     Encoding = "UTF-16LE"
	UTF16BE     Encoding = "UTF-16BE"
	Windows1252 Encoding = "Windows-1252" // with Latin-1, which is a part of it
)

// Detect tells the encoding of a file, for which it reads all of it: a byte order mark decides, or the
// zero bytes of UTF-16. Windows-1252 is what has more bytes that are no UTF-8 than characters that are.
// A damaged file is UTF8, so that its reader finds the damage.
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
		_, _ = br.Discard(n) // peeked: it is there
		if err != nil {
			break
		}
	}
	if c.faulty > c.characters && !c.undefined {
		return Windows1252, nil
	}
	return UTF8, nil
}

// wide recognizes UTF-16 by the first two bytes; "" is another encoding.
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

// counts is what Detect has seen of bytes beyond ASCII.
type counts struct {
	characters int  // UTF-8 of several bytes
	faulty     int  // bytes that are none
	undefined  bool // a byte that Windows-1252 does not have either
}

// add counts b and returns how many of its bytes it used; at the end that is all of them.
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

// Reader gives the text of a file in UTF-8, without a byte order mark. What is no UTF-16 becomes U+FFFD;
// what is no UTF-8 stays as it is.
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
