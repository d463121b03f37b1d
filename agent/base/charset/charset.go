// Package charset makes UTF-8 of the text files that Windows writes.
package charset

import (
	"encoding/binary"
	"errors"
	"slices"
	"strings"
	"unicode/utf16"
	"unicode/utf8"
)

// Decode is the text of a file in UTF-8 or UTF-16, without a byte order mark. What is not UTF-16 is
// taken as it is: whether it is UTF-8, FaultyLine says. Carriage returns become line feeds where they
// alone end lines, as on old Macs.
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
		return "", errors.New("the file begins as UTF-16 and is not: it was cut off or damaged: copy it again, or save it as UTF-8")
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

// FaultyLine is the first line of text, from 1, that is no UTF-8; 0 if all are. A zero byte
// is UTF-8, but no text.
func FaultyLine(text string) int {
	line := 0
	for one := range strings.SplitSeq(text, "\n") {
		if line++; !utf8.ValidString(one) || strings.Contains(one, "\x00") {
			return line
		}
	}
	return 0
}
