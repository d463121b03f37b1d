package admin

import (
	"bytes"
	"fmt"
	"strconv"
	"unicode/utf16"
	"unicode/utf8"

	"github.com/ushercluster/usher/agent/base/charset"
)

// utf8Body converts a JSON body to UTF-8 and rejects invalid text, which encoding/json would silently replace with U+FFFD. The body
// may have a byte order mark or be UTF-16, like many files from Windows.
func utf8Body(b []byte) ([]byte, error) {
	if !utf8.Valid(b) || b[0] == 0 || bytes.HasPrefix(b, []byte("\uFEFF")) || len(b) > 1 && b[1] == 0 {
		text, err := charset.Decode(b)
		if err != nil {
			return nil, malformed(err.Error(), "")
		}
		if line := charset.FaultyLine(text); line > 0 {
			return nil, malformed(fmt.Sprintf("line %d of the body is not UTF-8", line),
				"send it as UTF-8; in Windows PowerShell: -Body ([Text.Encoding]::UTF8.GetBytes($json))")
		}
		b = []byte(text)
	}
	if half := loneSurrogate(b); half != "" {
		return nil, malformed("the body has "+half+", which is half of a surrogate pair", "send both halves, or the character itself")
	}
	return b, nil
}

// loneSurrogate returns the first \uXXXX escape in b that is an unpaired surrogate, or "" if there is none.
func loneSurrogate(b []byte) string {
	for {
		i := bytes.IndexByte(b, '\\')
		if i < 0 || i+1 >= len(b) {
			return ""
		}
		b = b[i:]
		first, ok := escaped(b)
		switch {
		case !ok:
			b = b[2:]
		case !utf16.IsSurrogate(first):
			b = b[6:]
		default:
			second, _ := escaped(b[6:])
			if utf16.DecodeRune(first, second) == utf8.RuneError {
				return string(b[:6])
			}
			b = b[12:]
		}
	}
}

// escaped decodes the \uXXXX escape at the start of b, if there is one.
func escaped(b []byte) (rune, bool) {
	if len(b) < 6 || b[0] != '\\' || b[1] != 'u' {
		return 0, false
	}
	n, err := strconv.ParseUint(string(b[2:6]), 16, 16)
	return rune(n), err == nil //nolint:gosec // 16 bits
}
