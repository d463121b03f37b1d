// Package charset converts text files from the encodings used on Windows to UTF-8.
package charset

import (
	"encoding/binary"
	"errors"
	"slices"
	"strings"
	"unicode/utf16"
	"unicode/utf8"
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
